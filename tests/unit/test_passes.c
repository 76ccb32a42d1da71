/* Runs the real cores in virtual time, and checks that jobs train on each item once per pass. Every second learner
 * prefetches three batches. PASS_SEEDS=n runs that many seeds, and the large job with a million items. */
#include <math.h>
#include <stdlib.h>

#include "common/hash/rng.h"
#include "common/mem.h"
#include "sim/world.h"
#include "syncer/core/data/passes.h"
#include "tests/unit/unit.h"

#define SECOND INT64_C(1000000000)
#define BATCH 4 /* As in the simulation. */
#define STEP_TOKENS 100
#define STEP_SECONDS 0.1

static const char manifest[] = "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: sim}\n"
                               "spec:\n  training: {tokenBudget: 1000000, data: {paths: [x]}}\n"
                               "  learners: {min: 1, replicas: 4, max: 16}\n  sync: {fragments: 4}\n";

enum trouble { NONE, SLOWS_DOWN, KILLED, KILLED_FOR_GOOD, SYNCER_RESTARTS };

struct job {
    uint64_t seed, items;
    uint32_t learners, passes;
    enum trouble trouble; /* For learner 1, after a third of the last pass. */
    bool is_stream;       /* The length of a pass is unknown until a learner reaches its end. */
    uint32_t read_ahead;
};

struct outcome {
    uint64_t missed, repeated; /* Against `passes` times each item. */
    struct sim_counts counts;
};

static void cause(struct sim_world *world, enum trouble trouble)
{
    switch (trouble) {
    case NONE: break;
    case SLOWS_DOWN: sim_world_set_speed(world, 1, 30); break;
    case KILLED: sim_world_kill(world, 1, 2); break;
    case KILLED_FOR_GOOD: sim_world_kill(world, 1, 600); break; /* After the end. */
    case SYNCER_RESTARTS: sim_world_crash(world, 0, 0.2); break;
    }
}

/* Learners are up to ten times as slow as the fastest. */
static struct outcome run(struct job job)
{
    struct dl_spec *spec = NULL;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(manifest, sizeof manifest - 1, "sim", &spec, NULL, &err), DL_OK);
    spec->learners.replicas = job.learners;
    spec->training.token_budget = job.passes * job.items * STEP_TOKENS / BATCH;
    struct sim_config config = {.seed = job.seed,
                                .spec = spec,
                                .step_tokens = STEP_TOKENS,
                                .pass = job.items,
                                .finds_pass = job.is_stream,
                                .read_ahead = job.read_ahead,
                                .is_prediction = job.items * job.learners > 4000 && job.trouble == NONE};
    sim_faults_none(&config.faults);
    config.faults.step_seconds = STEP_SECONDS;
    config.faults.step_jitter = 0.2;
    struct sim_world *world = NULL;
    CU_ASSERT_EQUAL_FATAL(sim_world_new(&config, &world, &err), DL_OK);
    struct dl_rng rng;
    dl_rng_init(&rng, job.seed, dl_rng_stream("speeds", 0, 0));
    for (uint32_t n = 0; n < job.learners; n++) {
        sim_world_set_speed(world, n, job.trouble == NONE ? pow(10, (double)dl_rng_below(&rng, 101) / 100) : 1);
    }
    bool is_over = false;
    enum dl_rc rc = DL_OK;
    while (rc == DL_OK && !is_over && sim_world_now(world) < 3600 * SECOND && job.trouble != NONE &&
           sim_world_counts(world)->sequences < job.passes * job.items - 2 * job.items / 3) {
        rc = sim_world_run(world, sim_world_now(world) + SECOND / 10, &is_over, &err);
    }
    cause(world, job.trouble);
    rc = rc == DL_OK ? sim_world_run(world, 20000 * SECOND, &is_over, &err) : rc;
    if (rc != DL_OK) {
        printf("%s\n", err.text);
    }
    CU_ASSERT(rc == DL_OK && is_over);
    struct outcome outcome = {.counts = *sim_world_counts(world)};
    uint32_t *times = calloc(job.items, sizeof *times);
    CU_ASSERT_PTR_NOT_NULL_FATAL(times);
    sim_world_coverage(world, times);
    for (uint64_t i = 0; i < job.items; i++) {
        outcome.missed += job.passes - DL_MIN(times[i], job.passes);
        outcome.repeated += times[i] - DL_MIN(times[i], job.passes);
    }
    printf("seed %llu, %u x %llu items, %u learners, trouble %d: %llu missed, %llu repeated, %llu leases, %.0f s\n",
           (unsigned long long)job.seed, job.passes, (unsigned long long)job.items, job.learners, job.trouble,
           (unsigned long long)outcome.missed, (unsigned long long)outcome.repeated,
           (unsigned long long)outcome.counts.leases, (double)sim_world_now(world) / SECOND);
    free(times);
    sim_world_free(world);
    dl_spec_free(spec);
    return outcome;
}

/* A learner may take a step before it hears of the last pass, and two while the last rounds begin. */
static uint64_t margin(struct job job)
{
    return UINT64_C(3) * BATCH * job.learners;
}

static struct job draw(uint64_t seed, double least_items, enum trouble trouble)
{
    struct dl_rng rng;
    dl_rng_init(&rng, seed, dl_rng_stream("job", 0, 0));
    uint32_t least = trouble == NONE ? 1 : 2;
    struct job job = {.seed = seed, .trouble = trouble};
    job.items = (uint64_t)(least_items * pow(10000 / least_items, (double)dl_rng_below(&rng, 101) / 100));
    job.learners = least + (uint32_t)dl_rng_below(&rng, 17 - least);
    job.passes = dl_rng_below(&rng, 3) == 0 ? 3 : 1;
    return job;
}

static void test_unequal_learners_miss_nothing(void)
{
    const char *text = getenv("PASS_SEEDS");
    for (uint64_t seed = 1; seed <= (text == NULL ? UNIT_SEEDS(24, 6) : strtoull(text, NULL, 10)); seed++) {
        struct job job = seed == 1 ? (struct job){1, 200, 16, 1, NONE, false, 0} : draw(seed, 200, NONE);
        struct outcome outcome = run(job);
        CU_ASSERT(outcome.missed == 0 && outcome.repeated <= margin(job) && outcome.counts.unleased == 0);
    }
}

static void test_a_stream_of_unknown_length_repeats_as_little(void)
{
    for (uint64_t seed = 1; seed <= UNIT_SEEDS(24, 6); seed++) {
        struct job job = {seed, 200 + 37 * seed, 2 + (uint32_t)(seed % 3), 1, NONE, true, 0};
        struct outcome outcome = run(job);
        CU_ASSERT(outcome.missed == 0 && outcome.repeated <= margin(job));
    }
}

static void test_a_large_job_needs_few_more_leases(void)
{
    struct job job = {1, getenv("PASS_SEEDS") == NULL ? 100000 : 1000000, 16, 1, NONE, false, 0};
    struct outcome outcome = run(job);
    CU_ASSERT(outcome.missed == 0 && outcome.repeated <= margin(job));
    CU_ASSERT(outcome.counts.leases < job.items / SY_LEASE_STEPS / BATCH + UINT64_C(32) * job.learners);
}

static void test_the_rest_of_a_slow_learner_goes_to_the_others(void)
{
    for (uint64_t seed = 1; seed <= 6; seed++) {
        struct job job = draw(seed, 4000, SLOWS_DOWN);
        struct outcome outcome = run(job);
        CU_ASSERT(outcome.missed == 0 && outcome.repeated <= 3 * margin(job) && outcome.counts.shortened > 0);
    }
}

/* The simulation fails if a position that a learner has taken goes to another one. */
static void test_what_a_loader_has_read_ahead_is_not_leased_again(void)
{
    uint64_t shortened = 0;
    for (uint64_t seed = 1; seed <= UNIT_SEEDS(27, 9); seed++) {
        struct job job = draw(seed, 4000, seed % 2 == 0 ? NONE : SLOWS_DOWN);
        job.learners = 2 + job.learners % 3;
        job.read_ahead = UINT32_C(1) << seed % 9;
        struct outcome outcome = run(job);
        CU_ASSERT(outcome.counts.unleased == 0);
        shortened += outcome.counts.shortened;
    }
    CU_ASSERT(shortened > 0);
}

/* The killed learner's unmerged steps repeat, and so do those that others had prefetched before its data came back. */
static void test_a_failure_repeats_only_the_margin(void)
{
    for (uint64_t seed = 1; seed <= UNIT_SEEDS(18, 6); seed++) {
        struct job job = draw(seed, 2000, (enum trouble)(KILLED + seed % 3));
        struct outcome outcome = run(job);
        CU_ASSERT(outcome.missed * 100 <= job.items && outcome.repeated <= 24 * BATCH + 3 * margin(job));
    }
}

/* The second report covers one step inside a shortened lease and one past its end. */
static void test_steps_past_a_shortened_lease_do_not_raise_the_price_of_a_position(void)
{
    static struct sy_holder holder = {
        .has_reported = true, .open_count = 1, .open = {{.lease = 1, .count = UINT64_C(2) * BATCH, .granted = 40}}};
    const struct sy_ledger ledger = {0};
    struct sy_passes passes = {.ledger = &ledger};
    static struct dl_wire_meta meta = {.lease = 1, .taken_lease = 1};
    meta.cursor = meta.taken_cursor = BATCH;
    sy_passes_progress(&passes, &holder, &meta, STEP_TOKENS);
    meta.cursor = meta.taken_cursor = UINT64_C(3) * BATCH;
    sy_passes_progress(&passes, &holder, &meta, UINT64_C(2) * STEP_TOKENS);
    CU_ASSERT_DOUBLE_EQUAL(passes.tokens / passes.positions, (double)STEP_TOKENS / BATCH, 1e-9);
}

static struct sy_report after_steps(int64_t first_ns, int64_t second_ns)
{
    struct sy_report report = {.step_seconds = -1};
    struct sy_reports reports = {.members = &report};
    (void)sy_reports_step_time(&reports, 0, (uint64_t)first_ns);
    (void)sy_reports_step_time(&reports, 0, (uint64_t)second_ns);
    return report;
}

/* Leases are sized by speed, so the others would get the share of a learner that has compiled its model. */
static void test_a_long_first_step_does_not_count_for_the_speed(void)
{
    struct sy_report compiled = after_steps(120 * SECOND, SECOND), uneven = after_steps(2 * SECOND, SECOND);
    CU_ASSERT(compiled.step_seconds == 1 && compiled.speed_seconds == 1);
    CU_ASSERT(uneven.step_seconds > 1.5 && uneven.speed_seconds == 1.5);
}

UNIT_MAIN("passes",
          {"steps past a shortened lease do not raise the price of a position",
           test_steps_past_a_shortened_lease_do_not_raise_the_price_of_a_position},
          {"unequal learners miss nothing", test_unequal_learners_miss_nothing},
          {"a long first step does not count for the speed", test_a_long_first_step_does_not_count_for_the_speed},
          {"a stream of unknown length repeats as little", test_a_stream_of_unknown_length_repeats_as_little},
          {"a large job needs few more leases", test_a_large_job_needs_few_more_leases},
          {"the rest of a slow learner goes to the others", test_the_rest_of_a_slow_learner_goes_to_the_others},
          {"what a loader has read ahead is not leased again", test_what_a_loader_has_read_ahead_is_not_leased_again},
          {"a failure repeats only the margin", test_a_failure_repeats_only_the_margin})
