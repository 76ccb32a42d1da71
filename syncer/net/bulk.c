/* Runs batches of TLS transfers, on a pool if that pays (see bulk.h). */
#include "syncer/net/bulk.h"

#include <assert.h>
#include <openssl/err.h>
#include <openssl/ssl.h>

#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"

#define SHARED_NS_MIN 250000.0         /* The work that other threads would take over. Waking one takes about 50 us. */
#define MEASURED_BYTES_MIN (16u << 10) /* With less than a record, the time is that of the calls. */
#define TRUSTED_BYTES_MIN (1u << 20)   /* The first tasks also pay for page faults. */

struct batch {
    sy_bulk_fn *fn;
    const struct sy_bulk_task *tasks;
    struct {
        uint64_t bytes;
        int64_t ns, cpu_ns;
        uint32_t thread;
    } results[SY_BULK_TASKS_MAX];
};

static void run_task(void *context, uint32_t task, uint32_t thread)
{
    struct batch *batch = context;
    int64_t began_ns = dl_now_ns(), began_cpu_ns = dl_clock_ns(CLOCK_THREAD_CPUTIME_ID);
    batch->results[task].bytes = batch->fn(batch->tasks[task].context, began_ns + SY_BULK_TASK_NS);
    batch->results[task].cpu_ns = dl_clock_ns(CLOCK_THREAD_CPUTIME_ID) - began_cpu_ns;
    batch->results[task].ns = dl_now_ns() - began_ns;
    batch->results[task].thread = thread;
}

static bool pays_for_threads(const struct sy_bulk *bulk, const struct sy_bulk_task *tasks, uint32_t count)
{
    uint64_t total = 0, largest = 0;
    for (uint32_t i = 0; i < count; i++) {
        total += tasks[i].bytes;
        largest = DL_MAX(largest, tasks[i].bytes);
    }
    return bulk->threads > 1 && bulk->bytes >= TRUSTED_BYTES_MIN &&
           (double)(total - largest) * bulk->ns_per_byte >= SHARED_NS_MIN;
}

static bool has_pool(struct sy_bulk *bulk)
{
    struct dl_err err;
    if (bulk->pool != NULL) {
        return true;
    }
    if (dl_pool_new(bulk->threads, DL_POOL_SLEEP, &bulk->pool, &err) != DL_OK) {
        dl_warn("one thread carries all transfers error=\"%s\"", err.text);
        bulk->threads = 1;
    } else {
        dl_info("large transfers use several threads threads=%u", bulk->threads);
    }
    return bulk->pool != NULL;
}

/* A task can be delayed but not hastened, so the estimate falls at once and rises slowly. It counts CPU time,
 * because more threads do not help one that waits for a processor. */
static void measure(struct sy_bulk *bulk, uint64_t bytes, int64_t ns, int64_t cpu_ns)
{
    if (bytes >= MEASURED_BYTES_MIN) {
        bulk->bytes += bytes;
        bulk->task_ns += ns;
        double cost = (double)cpu_ns / (double)bytes;
        bulk->ns_per_byte = bulk->ns_per_byte > 0 ? DL_MIN(cost, 1.05 * bulk->ns_per_byte) : cost;
    }
}

uint32_t sy_bulk_batch_size(const struct sy_bulk *bulk)
{
    return 2 * bulk->threads;
}

void sy_bulk_run(struct sy_bulk *bulk, sy_bulk_fn *fn, const struct sy_bulk_task *tasks, uint32_t count)
{
    assert(count <= SY_BULK_TASKS_MAX);
    bulk->batches++;
    struct batch batch = {.fn = fn, .tasks = tasks};
    if (pays_for_threads(bulk, tasks, count) && has_pool(bulk)) {
        int64_t began_ns = dl_now_ns();
        dl_pool_run(bulk->pool, run_task, &batch, count);
        bulk->waited_ns += dl_now_ns() - began_ns;
        for (uint32_t i = 0; i < count; i++) {
            bulk->waited_ns -= batch.results[i].thread == 0 ? batch.results[i].ns : 0;
        }
    } else {
        for (uint32_t i = 0; i < count; i++) {
            run_task(&batch, i, 0);
        }
    }
    for (uint32_t i = 0; i < count; i++) {
        measure(bulk, batch.results[i].bytes, batch.results[i].ns, batch.results[i].cpu_ns);
    }
}

void sy_bulk_release(struct sy_bulk *bulk)
{
    dl_pool_free(dl_take(bulk->pool));
}

static enum dl_rc failure_of(const SSL *ssl)
{
    int why = SSL_get_error(ssl, 0);
    ERR_clear_error();
    return why == SSL_ERROR_WANT_READ || why == SSL_ERROR_WANT_WRITE ? DL_AGAIN : DL_ENET;
}

enum dl_rc sy_bulk_read(struct ssl_st *ssl, uint8_t *into, size_t size, size_t *got)
{
    ERR_clear_error();
    return SSL_read_ex(ssl, into, size, got) == 1 ? DL_OK : failure_of(ssl);
}

bool sy_bulk_write(struct ssl_st *ssl, const uint8_t *bytes, size_t size, int64_t until_ns, size_t *sent)
{
    ERR_clear_error();
    *sent = 0;
    do {
        size_t written = 0;
        if (SSL_write_ex(ssl, bytes + *sent, size - *sent, &written) != 1) {
            return failure_of(ssl) == DL_AGAIN;
        }
        *sent += written;
    } while (*sent < size && dl_now_ns() < until_ns);
    return true;
}
