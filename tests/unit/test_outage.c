/* Tests in virtual time that a long outage of a syncer neither wastes training nor loses it. */
#include "common/mem.h"
#include "sim/world.h"
#include "tests/unit/unit.h"

#define SECOND INT64_C(1000000000)
#define BUDGET 150000
#define STEP_TOKENS 128

static struct sim_world *start(uint32_t shards, struct dl_spec **spec)
{
    char text[512];
    int size = snprintf(text, sizeof text,
                        "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: sim}\nspec:\n"
                        "  training: {tokenBudget: %d, batchSequences: 4, model: {sequenceLength: 32}}\n"
                        "  learners: {replicas: 2, max: 2}\n  syncer: {shards: %u}\n  sync: {warmup: {steps: 0}}\n",
                        BUDGET, shards);
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(text, (size_t)size, "sim", spec, NULL, &err), DL_OK);
    struct sim_config config = {.seed = 1, .spec = *spec, .step_tokens = STEP_TOKENS};
    sim_faults_none(&config.faults);
    config.faults.step_seconds = 0.5;    /* The job would take five minutes. */
    config.faults.restart_seconds = 1e6; /* Otherwise the syncer restarts by itself, earlier than asked. */
    struct sim_world *world = NULL;
    CU_ASSERT_EQUAL_FATAL(sim_world_new(&config, &world, &err), DL_OK);
    return world;
}

static void run_outage(uint32_t shards)
{
    struct dl_spec *spec = NULL;
    struct dl_err err;
    struct sim_world *world = start(shards, &spec);
    bool over = false;
    CU_ASSERT_EQUAL_FATAL(sim_world_run(world, 30 * SECOND, &over, &err), DL_OK);
    sim_world_crash(world, 0, 900);
    CU_ASSERT_EQUAL_FATAL(sim_world_run(world, 900 * SECOND, &over, &err), DL_OK);
    CU_ASSERT_PTR_NULL(sim_world_core(world, 0));
    CU_ASSERT_EQUAL_FATAL(sim_world_run(world, 1100 * SECOND, &over, &err), DL_OK);
    struct sy_core_view view;
    sy_core_view(sim_world_core(world, 0), sim_world_now(world), &view);
    CU_ASSERT(view.phase == SY_ENDED && view.stop_result == DL_STOP_SUCCEEDED);
    CU_ASSERT(view.tokens >= BUDGET && view.tokens <= BUDGET + BUDGET / 10);
    CU_ASSERT(view.tokens_merged >= BUDGET);
    sim_world_free(world);
    dl_spec_free(spec);
}

/* Shard 1 is away from second 15 until `back_seconds`, and both learners are killed just before it returns. */
static void run_lost_work(int64_t back_seconds)
{
    struct dl_spec *spec = NULL;
    struct dl_err err;
    struct sim_world *world = start(2, &spec);
    bool over = false;
    CU_ASSERT_EQUAL_FATAL(sim_world_run(world, 15 * SECOND, &over, &err), DL_OK);
    sim_world_crash(world, 1, (double)back_seconds - 15);
    CU_ASSERT_EQUAL_FATAL(sim_world_run(world, (back_seconds - 1) * SECOND, &over, &err), DL_OK);
    sim_world_kill(world, 0, 2);
    sim_world_kill(world, 1, 2);
    CU_ASSERT_EQUAL_FATAL(sim_world_run(world, (back_seconds + 400) * SECOND, &over, &err), DL_OK);
    for (uint32_t shard = 0; shard < 2; shard++) {
        struct sy_core_view view;
        sy_core_view(sim_world_core(world, shard), sim_world_now(world), &view);
        CU_ASSERT(view.phase == SY_ENDED && view.stop_result == DL_STOP_SUCCEEDED);
        /* The simulated syncers report their counts only every five seconds. */
        CU_ASSERT(view.tokens_merged >= BUDGET - BUDGET / 40);
        CU_ASSERT(shard == 0 || view.tokens_merged <= BUDGET + BUDGET / 40);
    }
    sim_world_free(world);
    dl_spec_free(spec);
}

static uint64_t merged_by(struct sim_world *world, uint32_t shard, int64_t seconds)
{
    struct dl_err err;
    bool over = false;
    CU_ASSERT_EQUAL_FATAL(sim_world_run(world, seconds * SECOND, &over, &err), DL_OK);
    struct sy_core_view view;
    sy_core_view(sim_world_core(world, shard), sim_world_now(world), &view);
    return view.tokens_merged;
}

/* Shard 1 is away from second 15 to 115. Learner 1 is replaced just before it returns, and learner 0 is cut off. */
static void run_newcomer(double cut_seconds, int64_t merges_seconds)
{
    struct dl_spec *spec = NULL;
    struct sim_world *world = start(2, &spec);
    merged_by(world, 0, 15);
    sim_world_crash(world, 1, 100);
    merged_by(world, 0, 114);
    sim_world_kill(world, 1, 2);
    sim_world_isolate(world, 0, cut_seconds);
    uint64_t stored = merged_by(world, 1, 116);
    CU_ASSERT_EQUAL(merged_by(world, 1, 126), stored);
    struct sim_learner_view newcomer;
    sim_world_learner(world, 1, &newcomer);
    CU_ASSERT(newcomer.incarnations == 2 && newcomer.step > 10);
    CU_ASSERT(merged_by(world, 1, merges_seconds) > stored);
    sim_world_free(world);
    dl_spec_free(spec);
}

static void test_a_shard_waits_for_a_survivor_that_a_newcomer_overtakes(void)
{
    run_newcomer(14, 135);
    run_newcomer(1000, 145); /* The wait has a limit. */
}

static void test_the_job_trains_again_what_a_shard_has_missed(void)
{
    run_lost_work(80);
    run_lost_work(900);
}

static void test_learners_pause_at_the_budget_and_keep_their_work(void)
{
    run_outage(1);
    run_outage(2);
}

UNIT_MAIN("outage", {"the job trains again what a shard has missed", test_the_job_trains_again_what_a_shard_has_missed},
          {"a shard waits for a survivor that a newcomer overtakes",
           test_a_shard_waits_for_a_survivor_that_a_newcomer_overtakes},
          {"learners pause at the budget and keep their work", test_learners_pause_at_the_budget_and_keep_their_work})
