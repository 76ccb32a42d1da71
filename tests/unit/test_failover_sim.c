/* Fails syncers over under virtual time, with partitions, an old syncer that returns, and the usual network faults.
 * sim/world.h lists what must hold meanwhile. Afterwards the job must finish. SIM_SEED=n runs one seed alone, and
 * SIM_SEEDS=n that many. */
#include <stdlib.h>

#include "common/hash/rng.h"
#include "sim/world.h"
#include "syncer/failover/election.h"
#include "tests/unit/unit.h"

#define STEP_TOKENS 100
#define STEP_SECONDS 0.5
#define TRAINING_SECONDS 240
#define SEEDS UNIT_SEEDS(200, 30)

static const char manifest[] = "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: sim}\n"
                               "spec:\n  training: {tokenBudget: 1, data: {paths: [x]}}\n"
                               "  sync: {interval: 8, heartbeatSeconds: 1, timeoutSeconds: 4, warmup: {steps: 0}}\n"
                               "  learners: {min: 1, replicas: 4, max: 8}\n";

struct run {
    struct dl_rng rng;
    struct dl_spec *spec;
    struct sim_world *world;
    bool is_over;
    struct dl_err err;
};

static bool draw(struct run *run, uint64_t one_in)
{
    return dl_rng_below(&run->rng, one_in) == 0;
}

static void start(struct run *run, uint64_t seed, bool has_faults, uint32_t warmup_steps)
{
    *run = (struct run){0};
    dl_rng_init(&run->rng, seed, dl_rng_stream("failover", 0, 0));
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(manifest, sizeof manifest - 1, "sim", &run->spec, NULL, &run->err), DL_OK);
    struct dl_spec *spec = run->spec;
    spec->learners.replicas = 2 + (uint32_t)dl_rng_below(&run->rng, 3);
    spec->sync.fragments = 2 + (uint32_t)dl_rng_below(&run->rng, 3);
    spec->syncer.shards = 1 + (uint32_t)dl_rng_below(&run->rng, 2);
    spec->sync.warmup.steps = warmup_steps;
    spec->sync.tuned.apply = !has_faults || !draw(run, 4);
    spec->training.data.lease_sequences = (uint32_t)dl_rng_below(&run->rng, 100);
    spec->training.token_budget = (uint64_t)(TRAINING_SECONDS / STEP_SECONDS) * STEP_TOKENS * spec->learners.replicas;
    if (spec->sync.tuned.apply && draw(run, 3)) {
        spec->sync.broadcast_compression = DL_CODEC_INT2;
        spec->sync.tuned.broadcast_compression = false;
    }
    struct sim_config config = {.seed = seed, .spec = spec, .step_tokens = STEP_TOKENS, .may_fail_over = true};
    sim_faults_none(&config.faults);
    config.faults.step_seconds = STEP_SECONDS;
    if (has_faults) {
        config.faults.cut_mean_seconds = config.faults.block_mean_seconds = 15;
        config.faults.crash_mean_seconds = config.faults.pause_mean_seconds = draw(run, 2) ? 25 : 0;
        config.faults.block_seconds = config.faults.pause_seconds = config.faults.restart_seconds = 3;
        config.faults.half_open_share = 0.3;
        config.faults.commit_seconds = 0.3;
    }
    CU_ASSERT_EQUAL_FATAL(sim_world_new(&config, &run->world, &run->err), DL_OK);
}

static bool pass(struct run *run, double seconds)
{
    int64_t until_ns = sim_world_now(run->world) + (int64_t)(seconds * 1e9);
    return sim_world_run(run->world, until_ns, &run->is_over, &run->err) == DL_OK;
}

static void stop(struct run *run)
{
    sim_world_free(run->world);
    dl_spec_free(run->spec);
}

static bool has_everyone_trained(const struct run *run)
{
    for (uint32_t n = 0; n < run->spec->learners.replicas; n++) {
        struct sim_learner_view view;
        sim_world_learner(run->world, n, &view);
        if (view.step == 0) {
            return false;
        }
    }
    return true;
}

static void fail_over(struct run *run, uint32_t shard)
{
    bool is_frozen = draw(run, 2);
    struct sim_outage outage = {.frozen_seconds = is_frozen ? sim_uniform(&run->rng, 0, 30) : 0,
                                .lifetime_seconds = sim_uniform(&run->rng, 30, 60),
                                .partition = is_frozen ? 0 : dl_rng_below(&run->rng, 16),
                                .stale_share = 0.4};
    sim_world_fail_over(run->world, shard, &outage);
}

/* Returns whether everything held, and the replacement has finished the job. */
static bool play(struct run *run)
{
    uint32_t shard = (uint32_t)dl_rng_below(&run->rng, run->spec->syncer.shards);
    bool holds = pass(run, sim_uniform(&run->rng, 10, 20));
    for (int i = 0; holds && i < 100 && !has_everyone_trained(run); i++) {
        holds = pass(run, 1);
    }
    fail_over(run, shard);
    holds = holds && pass(run, sim_uniform(&run->rng, 0, 15));
    if (draw(run, 3)) { /* It may be the elected one. */
        sim_world_kill(run->world, 0, 1);
    }
    if (draw(run, 3)) {
        fail_over(run, (uint32_t)dl_rng_below(&run->rng, run->spec->syncer.shards));
    }
    holds = holds && pass(run, 70);
    sim_world_heal(run->world);
    holds = holds && pass(run, 3 * TRAINING_SECONDS);
    struct sy_fragment_view view = {0};
    const struct sy_core *core = sim_world_core(run->world, shard);
    if (holds && !(run->is_over && sy_core_fragment(core, shard, &view) && view.version > SY_FAILOVER_VERSION_GAP)) {
        dl_err_set(&run->err, DL_ETIMEOUT, "the replacement did not finish the job");
        return false;
    }
    return holds;
}

static uint64_t setting(const char *name, uint64_t otherwise)
{
    return getenv(name) != NULL ? strtoull(getenv(name), NULL, 10) : otherwise;
}

static void test_failovers_then_the_job_finishes(void)
{
    uint64_t first = setting("SIM_SEED", 1), seeds = setting("SIM_SEEDS", getenv("SIM_SEED") != NULL ? 1 : SEEDS);
    uint64_t takeovers = 0, stale_routes = 0;
    for (uint64_t seed = first; seed < first + seeds; seed++) {
        struct run run;
        start(&run, seed, true, seed % 4 == 0 ? 100 : 0);
        bool holds = play(&run);
        if (!holds) {
            printf("\nSIM_SEED=%llu: %s\n", (unsigned long long)seed, run.err.text);
        }
        takeovers += sim_world_counts(run.world)->takeovers;
        stale_routes += sim_world_counts(run.world)->stale_routes;
        stop(&run);
        CU_ASSERT_FATAL(holds);
    }
    printf("%llu takeovers, %llu connections to a replaced syncer\n", (unsigned long long)takeovers,
           (unsigned long long)stale_routes);
    CU_ASSERT(takeovers >= seeds && (seeds < SEEDS || stale_routes >= seeds));
}

static void test_a_failover_keeps_the_work_and_the_data(void)
{
    for (uint64_t seed = 1; seed <= 10; seed++) {
        struct run run;
        struct sy_core_view view;
        start(&run, seed, false, 0);
        CU_ASSERT(pass(&run, 60));
        sim_world_fail_over(run.world, 0, &(struct sim_outage){.frozen_seconds = 30, .lifetime_seconds = 60});
        CU_ASSERT(pass(&run, 3 * TRAINING_SECONDS) && run.is_over);
        sy_core_view(sim_world_core(run.world, 0), sim_world_now(run.world), &view);
        CU_ASSERT_EQUAL(view.stop_result, DL_STOP_SUCCEEDED);
        CU_ASSERT((double)view.tokens_merged >= 0.95 * (double)view.tokens_trained);
        for (uint32_t n = 0; n < run.spec->learners.replicas; n++) {
            struct sim_learner_view learner;
            sim_world_learner(run.world, n, &learner);
            CU_ASSERT_EQUAL(learner.leases_lost, 0);
        }
        stop(&run);
    }
}

static void test_a_failover_does_not_end_the_warmup(void)
{
    struct run run;
    struct sy_core_view view;
    start(&run, 1, false, 400);
    CU_ASSERT(pass(&run, 20));
    sim_world_fail_over(run.world, 0, &(struct sim_outage){.frozen_seconds = 30});
    CU_ASSERT(pass(&run, 40));
    sy_core_view(sim_world_core(run.world, 0), sim_world_now(run.world), &view);
    CU_ASSERT(sim_world_counts(run.world)->takeovers == 1 && view.phase == SY_WARMUP);
    stop(&run);
}

UNIT_MAIN("failover_sim", {"failovers, then the job finishes", test_failovers_then_the_job_finishes},
          {"a failover keeps the work and the data", test_a_failover_keeps_the_work_and_the_data},
          {"a failover does not end the warm-up", test_a_failover_does_not_end_the_warmup})
