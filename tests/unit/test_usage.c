/* Tests the count of GPU hours. test_controller_devices.c compares it with the lifetimes of pods. */
#include "common/mem.h"
#include "operator/reconcile/usage.h"
#include "tests/unit/unit.h"

#define HOUR_NS INT64_C(3600000000000)
#define IS(value, right) CU_ASSERT_DOUBLE_EQUAL(value, right, 1e-6)

static struct op_usage usage;
static struct dl_learner_status learners[2];
static struct dl_job_status view;

/* The pools have 8 and 2 GPUs from the first hour on. Each GPU computes one token an hour. */
static void count(int hour)
{
    op_usage_begin(&usage, hour * HOUR_NS);
    for (size_t i = 0; i < DL_COUNT_OF(learners); i++) {
        const struct op_gpu_holder holder = {learners[i].pool, learners[i].tokens_per_second, HOUR_NS, true, true,
                                             &learners[i]};
        op_usage_add(&usage, &holder, &view);
    }
    op_usage_end(&usage, &view);
}

static void begin(void)
{
    usage = (struct op_usage){};
    learners[0] = (struct dl_learner_status){.pool = "spot", .link = DL_LINK_CONNECTED, .tokens_per_second = 8};
    learners[1] = (struct dl_learner_status){.pool = "steady", .link = DL_LINK_CONNECTED, .tokens_per_second = 2};
    view = (struct dl_job_status){
        .shards = 1, .shards_heard = 1, .phase = DL_STATUS_TRAINING, .learner_count = 2, .learners = learners};
    count(2);
    learners[0].step = learners[1].step = 1;
    view.tokens_merged = 100;
    count(12);
}

static void test_lost_work_goes_to_its_pool(void)
{
    begin();
    learners[0].tokens_lost = view.tokens_lost = 8;
    view.tokens_merged += 2;
    count(13);
    IS(usage.pools[0].held, 96);
    IS(usage.pools[0].starting, 8);
    IS(usage.pools[0].training, 80);
    IS(usage.pools[0].lost, 8);
    IS(usage.pools[1].training, 22);
    IS(usage.pools[1].lost, 0);
}

static void test_a_rollback_loses_the_hours_after_its_checkpoint(void)
{
    begin();
    view.phase = DL_STATUS_SEEDING; /* A syncer that has yet to load its totals undoes nothing. */
    view.tokens_merged = 0;
    count(12);
    view.phase = DL_STATUS_TRAINING;
    view.tokens_merged = 75;
    count(12);
    IS(usage.pools[0].lost, 20);
    IS(usage.pools[1].lost, 5);
    IS(usage.pools[1].training, 15);
}

static void test_a_restart_catches_up(void)
{
    struct dl_json_out out;
    begin();
    dl_json_out_init(&out);
    op_usage_put(&usage, NULL, &out);
    DL_AUTO_FREE char *text = dl_json_finish(&out);
    DL_AUTO_JSON cJSON *stored = cJSON_Parse(text);
    op_usage_parse(stored, &usage);
    learners[0].tokens_per_second = 0; /* Nobody knows when its pod has gone. */
    count(22);
    IS(usage.pools[0].held, 88);
    IS(usage.pools[1].held, 42);
}

static void test_a_job_without_gpus_changes_nothing(void)
{
    begin();
    learners[0].tokens_per_second = learners[1].tokens_per_second = 0;
    count(13);
    count(20);
    IS(usage.pools[0].held, 96);
    IS(usage.counted_until, 13 * 3600);
}

UNIT_MAIN("usage", {"lost work goes to its pool", test_lost_work_goes_to_its_pool},
          {"a rollback loses the hours after its checkpoint", test_a_rollback_loses_the_hours_after_its_checkpoint},
          {"a restart catches up", test_a_restart_catches_up},
          {"a job without GPUs changes nothing", test_a_job_without_gpus_changes_nothing})
