/* Batches of transfers: when they get threads, and that each task runs once. */
#include <pthread.h>
#include <unistd.h>

#include "common/clock.h"
#include "syncer/net/bulk.h"
#include "tests/unit/unit.h"

#define MIB (UINT64_C(1) << 20)

struct job {
    uint32_t runs; /* Not atomic: the thread sanitizer checks that a batch orders its tasks. */
    pthread_t thread;
    bool has_limit;
};

static uint64_t run_job(void *context, int64_t until_ns)
{
    struct job *job = context;
    job->runs++;
    job->thread = pthread_self();
    job->has_limit = until_ns <= dl_now_ns() + SY_BULK_TASK_NS;
    return 0;
}

/* Returns whether a pool was started for `count` tasks of `bytes` each. */
static bool starts_pool(uint32_t threads, uint32_t count, uint64_t bytes)
{
    struct sy_bulk bulk = {.threads = threads, .ns_per_byte = 2, .bytes = MIB};
    struct job jobs[SY_BULK_TASKS_MAX] = {0};
    struct sy_bulk_task tasks[SY_BULK_TASKS_MAX];
    for (uint32_t i = 0; i < count; i++) {
        tasks[i] = (struct sy_bulk_task){&jobs[i], bytes};
    }
    for (uint32_t batch = 1; batch <= 50; batch++) {
        sy_bulk_run(&bulk, run_job, tasks, count);
        for (uint32_t i = 0; i < count; i++) {
            CU_ASSERT(jobs[i].runs == batch && jobs[i].has_limit);
            CU_ASSERT(bulk.pool != NULL || pthread_equal(jobs[i].thread, pthread_self()));
        }
    }
    bool has_pool = bulk.pool != NULL;
    CU_ASSERT(has_pool || bulk.waited_ns == 0);
    sy_bulk_release(&bulk);
    return has_pool;
}

static void test_only_large_batches_get_threads(void)
{
    for (uint32_t threads = 1; threads <= SY_BULK_THREADS_MAX; threads++) {
        for (uint32_t count = 0; count <= 2 * threads; count++) {
            CU_ASSERT_EQUAL(starts_pool(threads, count, MIB), threads > 1 && count > 1);
            CU_ASSERT_FALSE(starts_pool(threads, count, 16384));
        }
    }
    CU_ASSERT_FALSE(starts_pool(2, 2, 124999));
    CU_ASSERT_TRUE(starts_pool(2, 2, 125000));
}

/* Each batch is small, and its thread loses the processor for far longer than waking another one takes. */
static uint64_t stall(void *context, int64_t until_ns)
{
    (void)until_ns;
    usleep(20000);
    return *(const uint64_t *)context;
}

static void test_a_stalled_task_starts_no_pool(void)
{
    for (uint64_t moved = 16384; moved <= MIB; moved *= 64) {
        struct sy_bulk bulk = {.threads = 2};
        const struct sy_bulk_task tasks[] = {{&moved, 16384}, {&moved, 16384}};
        for (uint32_t batch = 0; batch < 3; batch++) {
            sy_bulk_run(&bulk, stall, tasks, 2);
        }
        CU_ASSERT_PTR_NULL(bulk.pool);
        sy_bulk_release(&bulk);
    }
}

UNIT_MAIN("bulk", {"only large batches get threads", test_only_large_batches_get_threads},
          {"a stalled task starts no pool", test_a_stalled_task_starts_no_pool})
