/* Whether learners train at full speed in every stage of a run: whole ensembles under virtual time, with random
 * offsets, speeds, stage lengths, joins and losses. A step takes about a second, so that seconds waited are steps lost.
 * The seed of a case that fails is printed: PACE_SEED=n runs it alone and says what each learner did.
 * SIM_SEEDS=n runs that many. */
#include <math.h>
#include <stdlib.h>

#include "common/hash/rng.h"
#include "common/mem.h"
#include "sim/world.h"
#include "tests/unit/unit.h"

#define SECOND INT64_C(1000000000)
#define WINDOW 50 /* Seconds over which a share of waiting is measured. */
#define WINDOWS 8
#define SEEDS UNIT_SEEDS(30, 5)

static const char manifest[] = "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: sim}\n"
                               "spec:\n  training: {tokenBudget: 1000000000, data: {paths: [x]}}\n"
                               "  learners: {min: 1, replicas: 4, max: 12}\n";

struct scenario {
    double speed_spread; /* Learners' steps take up to so many times longer, each its own. */
    double jitter;       /* Each step varies by this share. */
    bool joins, losses;
    uint32_t warm_interval;     /* 0: drawn. */
    double merge_seconds;       /* At most, of a fragment. */
    double waited, waited_most; /* Limits: mean over learners and worst learner, of any window. */
};

static struct dl_spec *draw_spec(struct dl_rng *rng, const struct scenario *scenario)
{
    struct dl_spec *spec = NULL;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(manifest, sizeof manifest - 1, "sim", &spec, NULL, &err), DL_OK);
    spec->learners.replicas = 2 + (uint32_t)dl_rng_below(rng, 7);
    spec->sync.fragments = 1 + (uint32_t)dl_rng_below(rng, 6);
    spec->sync.interval = 24;
    spec->sync.warmup.steps = 60 + (uint32_t)dl_rng_below(rng, 200);
    spec->sync.warmup.interval = 1 + (uint32_t)dl_rng_below(rng, 8);
    if (scenario->warm_interval > 0) {
        spec->sync.warmup.interval = scenario->warm_interval;
    }
    spec->syncer.shards = dl_rng_below(rng, 3) == 0 && spec->sync.fragments > 1 ? 2 : 1;
    return spec;
}

static struct sim_world *draw_world(struct dl_rng *rng, uint64_t seed, const struct dl_spec *spec,
                                    const struct scenario *scenario)
{
    struct sim_config config = {.seed = seed, .spec = spec, .step_tokens = 100};
    sim_faults_none(&config.faults);
    config.faults.step_seconds = 1;
    config.faults.step_jitter = scenario->jitter;
    config.faults.late_share = scenario->joins ? 0.5 : 0;
    config.faults.late_seconds = sim_uniform(rng, 0.5, 20);
    config.faults.merge_seconds = scenario->merge_seconds > 0 ? scenario->merge_seconds : config.faults.merge_seconds;
    struct sim_world *world = NULL;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(sim_world_new(&config, &world, &err), DL_OK);
    for (uint32_t n = 0; n < spec->learners.replicas; n++) {
        sim_world_set_speed(world, n, sim_uniform(rng, 1, 1 + scenario->speed_spread));
    }
    return world;
}

/* Runs one seed; false when learners waited for more than the limits. */
static bool run(uint64_t seed, const struct scenario *scenario, bool talks)
{
    struct dl_rng rng;
    dl_rng_init(&rng, seed, dl_rng_stream("pace", 0, 0));
    struct dl_spec *spec = draw_spec(&rng, scenario);
    struct sim_world *world = draw_world(&rng, seed, spec, scenario);
    struct dl_err err;
    bool over = false;
    uint32_t count = spec->learners.replicas, lost = (uint32_t)dl_rng_below(&rng, count);
    struct sim_learner_view before[16] = {0}, after[16] = {0};
    double worst_mean = 0, worst = 0;
    for (int window = 0; window < WINDOWS; window++) {
        if (scenario->losses && window == 2) {
            sim_world_kill(world, lost, dl_rng_below(&rng, 2) == 0 ? sim_uniform(&rng, 1, 40) : -1);
        }
        CU_ASSERT_EQUAL_FATAL(sim_world_run(world, (int64_t)(window + 1) * WINDOW * SECOND, &over, &err), DL_OK);
        double sum = 0;
        for (uint32_t n = 0; n < count; n++) {
            sim_world_learner(world, n, &after[n]);
            double share = after[n].incarnations == before[n].incarnations && after[n].alive
                               ? (after[n].waited_seconds - before[n].waited_seconds) / WINDOW
                               : 0;
            if (talks) {
                printf("\n  %3d s: learner %u step %llu, of the last %d s %.2f waited", (window + 1) * WINDOW, n,
                       (unsigned long long)after[n].step, WINDOW, share);
            }
            sum += share;
            worst = window > 0 ? fmax(worst, share) : 0; /* Some joined within the first one. */
            before[n] = after[n];
        }
        worst_mean = window > 0 ? fmax(worst_mean, sum / count) : 0;
    }
    bool fine = worst_mean <= scenario->waited && worst <= scenario->waited_most;
    if (!fine || talks) {
        printf("\n  PACE_SEED=%llu: %u learners, %u fragments, %u shards, warm-up of %lld steps by %u: waited %.3f, "
               "one %.3f\n",
               (unsigned long long)seed, count, spec->sync.fragments, spec->syncer.shards,
               (long long)spec->sync.warmup.steps, spec->sync.warmup.interval, worst_mean, worst);
    }
    sim_world_free(world);
    dl_spec_free(spec);
    return fine;
}

static uint64_t seed_count(void)
{
    const char *many = getenv("SIM_SEEDS");
    return many != NULL ? strtoull(many, NULL, 10) : SEEDS;
}

static void check(const struct scenario *scenario)
{
    const char *one = getenv("PACE_SEED");
    uint64_t first = one != NULL ? strtoull(one, NULL, 10) : 1, count = one != NULL ? 1 : seed_count(), failed = 0;
    for (uint64_t seed = first; seed < first + count; seed++) {
        failed += run(seed, scenario, one != NULL) ? 0 : 1;
    }
    CU_ASSERT_EQUAL(failed, 0);
}

static void test_equal_learners(void)
{
    check(&(struct scenario){.jitter = 0.02, .waited = 0.1, .waited_most = 0.1});
}

static void test_joins_and_losses(void)
{
    check(&(struct scenario){.jitter = 0.02, .joins = true, .losses = true, .waited = 0.1, .waited_most = 0.1});
}

/* The last of eight learners whose steps vary by an eighth comes 9 % later than the mean one, after each single
 * step. */
static void test_steps_that_vary(void)
{
    check(&(struct scenario){.jitter = 0.125, .joins = true, .waited = 0.14, .waited_most = 0.16});
}

/* Steps of up to twice the time: each learner takes as many as fit, within a tenth. */
static void test_different_speeds(void)
{
    check(&(struct scenario){.jitter = 0.02, .speed_spread = 1, .joins = true, .waited = 0.14, .waited_most = 0.25});
}

/* A merge after each step would take as long as the step: there are fewer, and none where even those cost too much. */
static void test_merges_that_cost_much(void)
{
    static const double seconds[] = {0.05, 0.2, 1};
    for (size_t i = 0; i < DL_COUNT_OF(seconds); i++) {
        check(&(struct scenario){
            .jitter = 0.01, .warm_interval = 1, .merge_seconds = seconds[i], .waited = 0.1, .waited_most = 0.1});
    }
}

/* Tokens a second of all learners, as status shows them. */
static double shown_rate(const struct sim_world *world, uint32_t learners)
{
    double rate = 0;
    for (uint32_t m = 0; m < learners; m++) {
        struct sy_member_view view;
        rate += sy_core_member(sim_world_core(world, 0), m, &view) ? view.tokens_per_second : 0;
    }
    return rate;
}

struct progress {
    double rate;   /* As shown. */
    uint64_t step; /* The hindmost learner's. */
    uint64_t tokens;
};

static struct progress look(const struct sim_world *world, uint32_t learners)
{
    struct progress progress = {.rate = shown_rate(world, learners), .step = UINT64_MAX};
    for (uint32_t n = 0; n < learners; n++) {
        struct sim_learner_view view;
        sim_world_learner(world, n, &view);
        progress.step = DL_MIN(progress.step, view.step);
        progress.tokens += view.tokens;
    }
    return progress;
}

/* What is shown from the third step on foretells what is trained, though a learner stands still for merges after one
 * step at first, and then after several. */
static void test_shown_rate(void)
{
    enum { LOOKS_A_SECOND = 4, SECONDS = 40 };
    for (uint64_t seed = 1; seed <= seed_count(); seed++) {
        const struct scenario scenario = {
            .jitter = 0.02, .warm_interval = 1, .merge_seconds = seed % 2 == 0 ? 0.3 : 0.5};
        struct dl_rng rng;
        dl_rng_init(&rng, seed, dl_rng_stream("pace", 0, 0));
        struct dl_spec *spec = draw_spec(&rng, &scenario);
        struct sim_world *world = draw_world(&rng, seed, spec, &scenario);
        struct progress looks[LOOKS_A_SECOND * SECONDS];
        size_t count = 0;
        for (int i = 1; i <= LOOKS_A_SECOND * SECONDS; i++) {
            struct dl_err err;
            bool over = false;
            CU_ASSERT_EQUAL_FATAL(sim_world_run(world, i * SECOND / LOOKS_A_SECOND, &over, &err), DL_OK);
            looks[count] = look(world, spec->learners.replicas);
            count += looks[count].step >= 3 ? 1 : 0;
        }
        CU_ASSERT_FATAL(count > LOOKS_A_SECOND);
        double trained = (double)(looks[count - 1].tokens - looks[0].tokens) / (double)(count - 1) * LOOKS_A_SECOND;
        double least = trained, most = trained;
        for (size_t i = 0; i < count; i++) {
            least = fmin(least, looks[i].rate);
            most = fmax(most, looks[i].rate);
        }
        if (least < 0.9 * trained || most > 1.1 * trained) {
            printf("\n  seed %llu: %.1f tokens a second, shown as %.1f to %.1f\n", (unsigned long long)seed, trained,
                   least, most);
            CU_FAIL("the shown rate is wrong by more than a tenth");
        }
        sim_world_free(world);
        dl_spec_free(spec);
    }
}

UNIT_MAIN("core_pace", {"merges that cost much", test_merges_that_cost_much}, {"equal learners", test_equal_learners},
          {"joins and losses", test_joins_and_losses}, {"steps that vary", test_steps_that_vary},
          {"different speeds", test_different_speeds}, {"shown rate", test_shown_rate})
