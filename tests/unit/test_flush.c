/* Tests that a learner with notice loses no step: whole jobs in virtual time, with all invariants checked. */
#include "common/mem.h"
#include "sim/world.h"
#include "tests/unit/unit.h"

#define SECOND INT64_C(1000000000)
#define STEP_TOKENS 128
#define GRACE 5.0 /* Seconds; a step takes half of one. */
#define NEVER (-1.0)

struct shape {
    uint32_t learners, shards;
    const char *sync;
    uint64_t pass;
};

struct job {
    struct dl_spec *spec;
    struct sim_world *world;
};

static struct job start(struct shape shape, uint64_t seed)
{
    struct job job = {0};
    char text[512];
    int size = snprintf(text, sizeof text,
                        "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: sim}\nspec:\n"
                        "  training: {tokenBudget: %u, batchSequences: 4, model: {sequenceLength: 32}}\n"
                        "  learners: {min: 1, replicas: %u, max: %u}\n  syncer: {shards: %u}\n"
                        "  sync: {fragments: 6, %s}\n",
                        200 * STEP_TOKENS * shape.learners, shape.learners, shape.learners, shape.shards, shape.sync);
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(text, (size_t)size, "sim", &job.spec, NULL, &err), DL_OK);
    struct sim_config config = {
        .seed = seed, .spec = job.spec, .step_tokens = STEP_TOKENS, .copy_share = 0.5, .pass = shape.pass};
    sim_faults_none(&config.faults);
    config.faults.step_seconds = 0.5;
    config.faults.delay_seconds = 0.02;
    config.faults.takeover_seconds = 0.2;
    CU_ASSERT_EQUAL_FATAL(sim_world_new(&config, &job.world, &err), DL_OK);
    return job;
}

static bool run_for(struct job *job, double seconds)
{
    struct dl_err err;
    bool over = false;
    enum dl_rc rc = sim_world_run(job->world, sim_world_now(job->world) + (int64_t)(seconds * SECOND), &over, &err);
    if (rc != DL_OK) {
        printf("%s\n", err.text);
    }
    CU_ASSERT_EQUAL_FATAL(rc, DL_OK);
    return over;
}

static struct sy_core_view view_of(const struct job *job)
{
    struct sy_core_view view;
    sy_core_view(sim_world_core(job->world, 0), sim_world_now(job->world), &view);
    return view;
}

static void release(struct job *job)
{
    sim_world_free(job->world);
    dl_spec_free(job->spec);
}

/* The seeds spread the notice over the warm-up and all phases of the rounds. */
static void test_no_step_is_lost(void)
{
    static const struct shape shapes[] = {
        {4, 1, "", 0},
        {4, 2, "warmup: {steps: 0}", 0},
        {2, 1, "quorum: 2", 0},
        {8, 1, "interval: 4", 0},
        {3, 1, "grace: {mode: none}, warmup: {steps: 0}", 0}, /* Most pushes are late. */
        {1, 1, "", 0},
    };
    for (size_t i = 0; i < DL_COUNT_OF(shapes); i++) {
        for (uint64_t seed = 1; seed <= 6; seed++) {
            struct job job = start(shapes[i], seed);
            run_for(&job, 6.7 * (double)seed - 3);
            sim_world_preempt(job.world, 0, GRACE, 0); /* Its successor joins while the pushes wait. */
            CU_ASSERT(run_for(&job, 1000));
            CU_ASSERT_EQUAL(view_of(&job).stop_result, DL_STOP_SUCCEEDED);
            if (sim_world_unmerged(job.world) != 0) {
                printf("shape %zu, seed %llu\n", i, (unsigned long long)seed);
                CU_FAIL("steps were lost");
            }
            release(&job);
        }
    }
}

static void test_a_kill_loses_steps(void)
{
    struct job job = start((struct shape){4, 1, "warmup: {steps: 0}", 0}, 1);
    run_for(&job, 30);
    sim_world_kill(job.world, 0, 0);
    CU_ASSERT(run_for(&job, 1000));
    CU_ASSERT(sim_world_unmerged(job.world) > 6 * 6 * STEP_TOKENS);
    release(&job);
}

static void test_learners_that_all_leave_are_merged_without_a_successor(void)
{
    for (uint64_t seed = 1; seed <= 8; seed++) {
        struct job job = start((struct shape){4, 2, "", 0}, seed);
        run_for(&job, 7.3 * (double)seed);
        for (uint32_t n = 0; n < 4; n++) {
            sim_world_preempt(job.world, n, GRACE, NEVER);
        }
        run_for(&job, GRACE + 1);
        struct sy_core_view view = view_of(&job);
        CU_ASSERT_EQUAL(sim_world_unmerged(job.world), 0);
        CU_ASSERT(view.tokens > 0 && view.tokens_lost == 0 && view.tokens_merged == view.tokens);
        CU_ASSERT_EQUAL(sim_world_counts(job.world)->counted, view.tokens / (STEP_TOKENS / 4));
        release(&job);
    }
}

/* The successor cannot be pulled while its predecessor's pushes wait, and nobody's steps make their rounds due. */
static void test_a_successor_that_leaves_at_once_loses_no_step(void)
{
    for (uint64_t seed = 1; seed <= 24; seed++) {
        struct job job = start((struct shape){2, 1 + seed % 2, "warmup: {steps: 0}", 0}, seed);
        run_for(&job, 20 + 0.7 * (double)seed);
        sim_world_preempt(job.world, 1, GRACE / 2, 0);
        run_for(&job, GRACE / 2 + 0.25 * (double)(1 + seed % 12));
        sim_world_preempt(job.world, 0, GRACE, NEVER);
        sim_world_preempt(job.world, 1, GRACE, NEVER);
        run_for(&job, 2 * GRACE);
        CU_ASSERT_EQUAL(sim_world_unmerged(job.world), 0);
        release(&job);
    }
}

static void test_pushes_below_the_quorum_wait_for_successors(void)
{
    for (uint64_t seed = 1; seed <= 4; seed++) {
        struct job job = start((struct shape){4, 1, "quorum: 3", 0}, seed);
        run_for(&job, 13.7 * (double)seed);
        for (uint32_t n = 0; n < 4; n++) {
            sim_world_preempt(job.world, n, GRACE, 10);
        }
        CU_ASSERT(run_for(&job, 1000) && sim_world_unmerged(job.world) == 0);
        release(&job);
    }
}

static void test_pushes_that_wait_do_not_count_as_lost(void)
{
    struct job job = start((struct shape){4, 1, "warmup: {steps: 0}", 0}, 1);
    run_for(&job, 30);
    uint64_t rounds = sim_world_counts(job.world)->merges;
    sim_world_preempt(job.world, 0, 2, NEVER);
    run_for(&job, 2.5);
    CU_ASSERT(sim_world_unmerged(job.world) > 0 && view_of(&job).tokens_lost == 0);
    CU_ASSERT(sim_world_counts(job.world)->merges <= rounds + 2); /* The others keep their pace. */
    release(&job);
}

/* The others pause at the end of the last pass, for data that come back only once those pushes are merged. */
static void test_the_last_pass_is_completed_without_the_learner(void)
{
    enum { PASS = 4 * 200 * 4 };
    for (uint64_t seed = 1; seed <= 6; seed++) {
        struct job job = start((struct shape){4, 1, "", PASS}, seed);
        while (view_of(&job).tokens < (PASS - 24 * seed) * (STEP_TOKENS / 4)) {
            run_for(&job, 0.2);
        }
        sim_world_preempt(job.world, 0, GRACE, NEVER);
        run_for(&job, 40);
        CU_ASSERT_EQUAL(view_of(&job).phase, SY_ENDED);
        uint32_t times[PASS], missed = 0;
        sim_world_coverage(job.world, times);
        for (uint32_t i = 0; i < PASS; i++) {
            missed += times[i] == 0;
        }
        CU_ASSERT(missed == 0 && sim_world_unmerged(job.world) == 0);
        release(&job);
    }
}

static void test_a_slow_link_carries_what_it_can(void)
{
    uint64_t lost[2];
    for (uint32_t has_notice = 0; has_notice < 2; has_notice++) {
        struct job job = start((struct shape){4, 1, "warmup: {steps: 0}, compression: int4", 0}, 1);
        run_for(&job, 30);
        sim_world_set_bandwidth(job.world, 0, 1e6, 0); /* The model takes four seconds. */
        sim_world_preempt(job.world, 0, has_notice ? 2.5 : 0, 0);
        CU_ASSERT(run_for(&job, 1000));
        lost[has_notice] = sim_world_unmerged(job.world);
        release(&job);
    }
    CU_ASSERT(lost[1] > 0 && lost[1] < 2 * lost[0] / 3);
}

UNIT_MAIN("flush", {"no_step_is_lost", test_no_step_is_lost}, {"a_kill_loses_steps", test_a_kill_loses_steps},
          {"learners_that_all_leave_are_merged_without_a_successor",
           test_learners_that_all_leave_are_merged_without_a_successor},
          {"a_successor_that_leaves_at_once_loses_no_step", test_a_successor_that_leaves_at_once_loses_no_step},
          {"pushes_below_the_quorum_wait_for_successors", test_pushes_below_the_quorum_wait_for_successors},
          {"pushes_that_wait_do_not_count_as_lost", test_pushes_that_wait_do_not_count_as_lost},
          {"the_last_pass_is_completed_without_the_learner", test_the_last_pass_is_completed_without_the_learner},
          {"a_slow_link_carries_what_it_can", test_a_slow_link_carries_what_it_can})
