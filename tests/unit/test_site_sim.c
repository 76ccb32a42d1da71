/* Jobs with remote sites in virtual time, each site behind the real core of a relay and one shared link. Beside the
 * simulation's invariants this checks cost: once the faults stop, traffic and interval return to those of a run that
 * had none. SIM_SEED=n runs one seed and prints its course, and SIM_SEEDS=n that many from 1 or SIM_SEED on. */
#include <math.h>
#include <stdlib.h>

#include "common/mem.h"
#include "sim/world.h"
#include "syncer/core/exchange/sharing.h"
#include "tests/unit/unit.h"

#define SEEDS UNIT_SEEDS(16, 2)
#define INTERVAL_SECONDS 12.0                         /* The default of 24 steps. */
#define MODEL_BYTES (SIM_SITE_PARAMETERS * 4.125 / 8) /* At 4 bits. */
/* Bytes per second that carry this interval at 2 bits, and those of a learner's control messages to one shard. */
#define NEEDED (MODEL_BYTES / 2 / INTERVAL_SECONDS)
#define CONTROL 700.0
#define TOLERANCE 1.25

struct shape {
    uint32_t home, at_site, sites, shards, fragments, buffers, lacks;
    uint64_t sharded;
    double link; /* Times NEEDED. */
};

struct job {
    struct shape shape;
    struct dl_spec *spec;
    struct sim_world *world;
    bool has_faults, is_over;
    struct dl_err err;
};

struct cost {        /* The traffic is that of the first site. */
    double up, down; /* Bytes per round, over those of one learner at 4 bits. */
    double pushes;   /* Merged per second, from all learners. */
    double interval;
};

static bool is_verbose;

static bool may_break(void *context, int64_t at_ns, const char *what, uint32_t whom)
{
    const struct job *job = context;
    if (job->has_faults && is_verbose) {
        printf("  %8.1f s  %s (%u)\n", (double)at_ns * 1e-9, what, whom);
    }
    return job->has_faults;
}

static void set_link(struct job *job, uint32_t site, double link)
{
    sim_world_set_site_link(job->world, site, link * NEEDED + CONTROL * job->shape.at_site * job->shape.shards);
}

/* `faults` may be NULL. Its processes and connections break only while `has_faults` is set. */
static void start(struct job *job, struct shape shape, uint64_t seed, const struct sim_faults *faults)
{
    char text[512];
    uint32_t learners = shape.home + shape.sites * shape.at_site;
    *job = (struct job){.shape = shape};
    int size = snprintf(text, sizeof text,
                        "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: sim}\nspec:\n"
                        "  training: {tokenBudget: 1G, batchSequences: 4, model: {sequenceLength: 32}}\n"
                        "  learners: {replicas: %u, max: %u}\n  syncer: {shards: %u}\n"
                        "  sync: {fragments: %u, warmup: {steps: 0}}\n",
                        learners, learners, shape.shards, shape.fragments);
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(text, (size_t)size, "sim", &job->spec, NULL, &job->err), DL_OK);
    struct sim_config config = {.seed = seed,
                                .spec = job->spec,
                                .step_tokens = 128,
                                .is_prediction = faults == NULL,
                                .buffers = shape.buffers,
                                .lacks = shape.lacks,
                                .sharded_learners = shape.sharded,
                                .may_break = may_break,
                                .break_context = job};
    for (uint32_t site = 0; site < shape.sites; site++) {
        config.sites[site] = ((UINT64_C(1) << shape.at_site) - 1) << (shape.home + site * shape.at_site);
    }
    sim_faults_none(&config.faults);
    config.faults = faults != NULL ? *faults : config.faults;
    config.faults.step_seconds = 0.5;
    config.faults.step_jitter = 0.03;
    config.faults.delay_seconds = 0.02;
    CU_ASSERT_EQUAL_FATAL(sim_world_new(&config, &job->world, &job->err), DL_OK);
    for (uint32_t site = 0; site < shape.sites; site++) {
        set_link(job, site, shape.link);
    }
}

static struct sy_sharing sharing(const struct job *job)
{
    return sy_core_sharing(sim_world_core(job->world, 0), sim_site_name(0));
}

static struct cost run(struct job *job, uint32_t intervals)
{
    const struct sim_counts before = *sim_world_counts(job->world), *after = sim_world_counts(job->world);
    struct cost cost = {0};
    for (uint32_t i = 0; i < intervals && job->err.rc == DL_OK; i++) {
        struct sy_core_view view = {0};
        int64_t until_ns = sim_world_now(job->world) + (int64_t)(INTERVAL_SECONDS * 1e9);
        if (sim_world_run(job->world, until_ns, &job->is_over, &job->err) == DL_OK &&
            sim_world_core(job->world, 0) != NULL) {
            sy_core_view(sim_world_core(job->world, 0), until_ns, &view);
        }
        cost.interval += (double)view.tuning.interval / intervals;
    }
    double one = (double)(after->merges - before.merges) * MODEL_BYTES / job->shape.fragments;
    cost.up = (double)(after->site_up[0] - before.site_up[0]) / one;
    cost.down = (double)(after->site_down[0] - before.site_down[0]) / one;
    cost.pushes = (double)(after->pushes_merged - before.pushes_merged) / (intervals * INTERVAL_SECONDS);
    if (is_verbose) {
        printf("  %8.1f s  up %.2f down %.2f pushes %.2f interval %.1f\n", (double)sim_world_now(job->world) * 1e-9,
               cost.up, cost.down, cost.pushes, cost.interval);
    }
    return cost;
}

static void end(struct job *job)
{
    if (job->err.rc != DL_OK) {
        printf("  %s\n", job->err.text);
    }
    CU_ASSERT_EQUAL(job->err.rc, DL_OK);
    sim_world_free(job->world);
    dl_spec_free(job->spec);
}

/* --- seeds --- */

static uint32_t below(struct dl_rng *rng, uint32_t count)
{
    return (uint32_t)dl_rng_below(rng, count);
}

static struct shape draw_shape(struct dl_rng *rng)
{
    struct shape shape = {.home = 1 + below(rng, 4)};
    shape.at_site = 2 + below(rng, 3);
    shape.sites = below(rng, 4) == 0 ? 2 : 1;
    shape.shards = below(rng, 4) == 0 ? 2 : 1;
    shape.fragments = below(rng, 2) == 0 ? 4 : 6;
    shape.buffers = below(rng, 4) == 0 ? shape.fragments : 0;
    shape.sharded = below(rng, 2) == 0 ? UINT64_MAX : 0;
    shape.link = 3 * pow(10, sim_uniform(rng, 0, 1.5)) * shape.shards;
    return shape;
}

/* Only faults that `may_break` can hold back, and that leave the learners' speeds as they are. */
static struct sim_faults draw_faults(struct dl_rng *rng)
{
    struct sim_faults faults, none;
    sim_faults_draw(&faults, rng);
    sim_faults_none(&none);
    faults.slow_share = faults.late_share = faults.nan_share = faults.absurd_share = faults.full_disk_share = 0;
    faults.damage_share /= 20;
    faults.chunk_seconds = none.chunk_seconds;
    faults.merge_seconds = faults.commit_seconds = none.merge_seconds;
    return faults;
}

static void disturb(struct job *job, struct dl_rng *rng)
{
    uint32_t site = below(rng, job->shape.sites), kind = below(rng, 8), intervals = 1 + below(rng, 3);
    if (is_verbose) {
        printf("  disturbance %u at site %u\n", kind, site);
    }
    job->has_faults = kind == 0;
    if (kind == 1) {
        sim_world_pause(job->world, below(rng, job->spec->learners.replicas), intervals * INTERVAL_SECONDS);
    } else if (kind == 2) {
        sim_world_set_relay(job->world, site, false);
    } else if (kind == 3) {
        sim_world_set_relay_memory(job->world, site, below(rng, 4 * SIM_SITE_PARAMETERS));
    } else if (kind == 4) {
        sim_world_roll_back(job->world);
    } else if (kind > 4) {
        set_link(job, site, sim_uniform(rng, 0.3, 1.5));
        intervals *= 4;
    }
    (void)run(job, intervals);
}

static void heal(struct job *job)
{
    sim_world_heal(job->world);
    for (uint32_t site = 0; site < job->shape.sites; site++) {
        set_link(job, site, job->shape.link);
        sim_world_set_relay(job->world, site, true);
        sim_world_set_relay_memory(job->world, site, UINT32_MAX);
    }
}

/* The choice between 2 and 4 bits has hysteresis, so either is right. */
static bool is_as_cheap(struct cost cost, struct cost calm)
{
    return cost.up <= TOLERANCE * fmax(calm.up, 1) && cost.down <= TOLERANCE * fmax(calm.down, 1) &&
           cost.interval <= TOLERANCE * calm.interval && TOLERANCE * cost.pushes >= calm.pushes;
}

static bool recovers(struct job *job, struct cost calm)
{
    uint32_t in_a_row = 0;
    for (uint32_t i = 0; i < 10 && in_a_row < 2; i++) {
        in_a_row = is_as_cheap(run(job, 8), calm) ? in_a_row + 1 : 0;
    }
    return in_a_row == 2;
}

static void play(uint64_t seed, struct sim_counts *sum)
{
    struct dl_rng rng;
    struct job job;
    dl_rng_init(&rng, seed, dl_rng_stream("sites", 0, 0));
    const struct shape shape = draw_shape(&rng);
    const struct sim_faults faults = draw_faults(&rng);
    if (is_verbose) {
        printf("\n  %u at home, %u at each of %u sites, %u shards, %u fragments, %u buffers, sharded %d, link %.1f\n",
               shape.home, shape.at_site, shape.sites, shape.shards, shape.fragments, shape.buffers, shape.sharded != 0,
               shape.link);
    }
    start(&job, shape, seed, NULL);
    (void)run(&job, 20);
    const struct cost calm = run(&job, 8);
    end(&job);

    start(&job, shape, seed, &faults);
    (void)run(&job, 12);
    sim_world_mark(job.world);
    for (uint32_t left = 1 + below(&rng, 4); left > 0; left--) {
        disturb(&job, &rng);
    }
    heal(&job);
    bool has_recovered = recovers(&job, calm);
    sim_world_stop(job.world, DL_STOP_SUCCEEDED);
    (void)run(&job, 30);
    if (job.err.rc == DL_OK && !(has_recovered && job.is_over)) {
        dl_err_set(&job.err, DL_ECORRUPT, "seed %llu: %s", (unsigned long long)seed,
                   has_recovered ? "the job did not finish" : "the cost stays above that of an undisturbed run");
    }
    sum->sums += sim_world_counts(job.world)->sums;
    sum->cache_hits += sim_world_counts(job.world)->cache_hits;
    end(&job);
}

static void test_seeds(void)
{
    const char *one = getenv("SIM_SEED"), *many = getenv("SIM_SEEDS");
    uint64_t first = one != NULL ? strtoull(one, NULL, 10) : 1;
    uint64_t count = many != NULL ? strtoull(many, NULL, 10) : one != NULL ? 1 : SEEDS;
    struct sim_counts sum = {0};
    is_verbose = count == 1;
    for (uint64_t seed = first; seed < first + count; seed++) {
        play(seed, &sum);
    }
    CU_ASSERT(sum.sums > 0 && sum.cache_hits > 0);
}

/* --- situations --- */

static const struct shape four = {.home = 1, .at_site = 4, .sites = 1, .shards = 1, .fragments = 6, .link = 100};

static void test_a_site_costs_one_copy(void)
{
    for (uint32_t i = 0; i < 4; i++) {
        struct job job;
        struct shape shape = four;
        uint64_t sharded = i % 2;
        shape.buffers = i / 2 * shape.fragments;
        shape.sharded = sharded * UINT64_MAX;
        start(&job, shape, 1, NULL);
        (void)run(&job, 4);
        struct cost cost = run(&job, 10);
        CU_ASSERT(cost.up > 0.9 && cost.up < 1.1 && cost.down > 0.9 && cost.down < 1.1);
        CU_ASSERT_DOUBLE_EQUAL(sharing(&job).copies, cost.up, 0.2);
        CU_ASSERT_EQUAL(sharing(&job).cause, SY_UNSHARED_NONE);
        CU_ASSERT_EQUAL(sim_world_counts(job.world)->deferred > 0, sharded);
        end(&job);
    }
}

/* The learners at home set the pace, so the site cannot follow the stream while its link is full. */
static void test_mirrors_end_with_the_congestion(void)
{
    struct job job;
    struct shape shape = four;
    shape.home = 5;
    shape.link = 3.5;
    start(&job, shape, 1, NULL);
    (void)run(&job, 20);
    const struct cost calm = run(&job, 8);
    set_link(&job, 0, 0.5);
    (void)run(&job, 70);
    CU_ASSERT_EQUAL(sharing(&job).cause, SY_UNSHARED_MIRRORS);
    heal(&job);
    CU_ASSERT(recovers(&job, calm));
    CU_ASSERT(run(&job, 8).down < TOLERANCE * calm.down);
    CU_ASSERT_EQUAL(sharing(&job).cause, SY_UNSHARED_NONE);
    end(&job);
}

static void test_the_cause_of_more_copies_is_named(void)
{
    static const enum sy_unshared causes[] = {SY_UNSHARED_UNEVEN, SY_UNSHARED_BUFFERS, SY_UNSHARED_DIRECT,
                                              SY_UNSHARED_MEMORY};
    for (size_t i = 0; i < DL_COUNT_OF(causes); i++) {
        struct job job;
        struct shape shape = four;
        shape.buffers = causes[i] == SY_UNSHARED_BUFFERS ? 3 : 0;
        shape.lacks = DL_FEATURE_TAILS;
        shape.link = 1000;
        start(&job, shape, 1, NULL);
        sim_world_set_relay(job.world, 0, causes[i] != SY_UNSHARED_DIRECT);
        sim_world_set_relay_memory(job.world, 0, causes[i] == SY_UNSHARED_MEMORY ? 1000 : UINT32_MAX);
        for (uint32_t n = 1; n <= 4 && causes[i] == SY_UNSHARED_UNEVEN; n++) {
            sim_world_set_speed(job.world, n, pow(2, n - 1));
        }
        (void)run(&job, 14);
        CU_ASSERT_EQUAL(sharing(&job).cause, causes[i]);
        CU_ASSERT(sharing(&job).copies > 1.6 && sharing(&job).copies < 4.2);
        end(&job);
    }
}

static void test_a_paused_learner_is_no_source(void)
{
    struct job job;
    struct shape shape = four;
    shape.at_site = 2;
    start(&job, shape, 1, NULL);
    (void)run(&job, 3);
    const struct sim_counts *counts = sim_world_counts(job.world);
    uint64_t before = counts->peers_offered;
    sim_world_pause(job.world, 1, 2 * INTERVAL_SECONDS);
    sim_world_kill(job.world, 2, 8);
    (void)run(&job, 4);
    CU_ASSERT_EQUAL(counts->peers_offered, before);
    sim_world_kill(job.world, 2, 1);
    (void)run(&job, 1);
    CU_ASSERT_EQUAL(counts->peers_offered, before + 1);
    end(&job);
}

UNIT_MAIN("site_sim", {"seeds: faults, then costs return", test_seeds},
          {"a site costs one copy", test_a_site_costs_one_copy},
          {"congestion, then the mirrors end", test_mirrors_end_with_the_congestion},
          {"the cause of more copies is named", test_the_cause_of_more_copies_is_named},
          {"a paused learner is no source", test_a_paused_learner_is_no_source})
