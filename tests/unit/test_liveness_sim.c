/* Cuts connections at each stage of joins, moves of a relay and failovers, which overlap, in virtual time. Afterwards
 * every learner must train and have its work merged; sim/world.h lists what must hold meanwhile. SIM_SEED=n runs one
 * seed alone, and SIM_SEEDS=n that many from 1 or SIM_SEED on. */
#include <stdlib.h>

#include "common/mem.h"
#include "sim/world.h"
#include "tests/unit/unit.h"

#define SEEDS UNIT_SEEDS(60, 6)
#define STEP_TOKENS 128
#define CALM_SECONDS 40.0 /* Twenty intervals, after which a stuck fragment breaks the liveness invariant. */

static const char manifest[] = "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: sim}\n"
                               "spec:\n  training: {tokenBudget: 1G, batchSequences: 4, model: {sequenceLength: 32}}\n"
                               "  sync: {interval: 4, heartbeatSeconds: 1, timeoutSeconds: 4, warmup: {steps: 0}}\n"
                               "  learners: {min: 1, replicas: 4, max: 8}\n";

struct run {
    struct dl_rng rng;
    struct dl_spec *spec;
    struct sim_world *world;
    bool has_site;
    struct dl_err err;
};

static uint32_t below(struct run *run, uint32_t count)
{
    return (uint32_t)dl_rng_below(&run->rng, count);
}

static void start(struct run *run, uint64_t seed)
{
    *run = (struct run){.has_site = seed % 2 == 0};
    dl_rng_init(&run->rng, seed, dl_rng_stream("liveness", 0, 0));
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(manifest, sizeof manifest - 1, "sim", &run->spec, NULL, &run->err), DL_OK);
    run->spec->sync.fragments = 3 + below(run, 2);
    run->spec->syncer.shards = 1 + below(run, 3);
    struct sim_config config = {.seed = seed,
                                .spec = run->spec,
                                .step_tokens = STEP_TOKENS,
                                .may_fail_over = true,
                                .sites = {run->has_site ? 0xe : 0},
                                .sharded_learners = below(run, 3) == 0 ? below(run, 16) : 0};
    sim_faults_none(&config.faults);
    config.faults.step_seconds = 0.5;
    config.faults.delay_seconds = sim_uniform(&run->rng, 0.001, 0.05);
    config.faults.notice_seconds = sim_uniform(&run->rng, 0, 0.3);
    config.faults.half_open_share = 0.1;
    config.faults.fragment_seconds = sim_uniform(&run->rng, 0.5, 3); /* A reconnect fits between two. */
    config.faults.stage_cut_share = sim_uniform(&run->rng, 0.03, 0.15);
    CU_ASSERT_EQUAL_FATAL(sim_world_new(&config, &run->world, &run->err), DL_OK);
}

static void pass(struct run *run, double seconds)
{
    bool is_over = false;
    if (run->err.rc == DL_OK) {
        (void)!sim_world_run(run->world, sim_world_now(run->world) + (int64_t)(seconds * 1e9), &is_over, &run->err);
    }
}

/* Learner 0 stays, so that a failover finds the weights. */
static void disturb(struct run *run)
{
    uint32_t kind = below(run, 4);
    if (kind == 0) {
        const struct sim_outage outage = {.frozen_seconds = 30, .lifetime_seconds = 20};
        sim_world_fail_over(run->world, below(run, run->spec->syncer.shards), &outage);
    } else if (kind == 1 && run->has_site) {
        sim_world_set_relay(run->world, 0, false);
        pass(run, sim_uniform(&run->rng, 0, 2));
        sim_world_set_relay(run->world, 0, true);
    } else {
        sim_world_kill(run->world, 1 + below(run, 3), sim_uniform(&run->rng, 0, 2));
    }
}

static bool has_stepped(const struct run *run, uint32_t n)
{
    struct sim_learner_view view;
    sim_world_learner(run->world, n, &view);
    return view.step > 0;
}

static void check_merged(struct run *run, uint64_t seed)
{
    struct sim_learner_view before[4], after;
    for (uint32_t n = 0; n < DL_COUNT_OF(before); n++) {
        sim_world_learner(run->world, n, &before[n]);
    }
    pass(run, CALM_SECONDS);
    for (uint32_t n = 0; n < DL_COUNT_OF(before) && run->err.rc == DL_OK; n++) {
        sim_world_learner(run->world, n, &after);
        double merged = (double)(after.merged_tokens - before[n].merged_tokens) / run->spec->sync.fragments;
        double steps = (double)(after.step - before[n].step);
        if (steps < CALM_SECONDS || merged < 0.3 * steps * STEP_TOKENS) {
            dl_err_set(&run->err, DL_ECORRUPT, "seed %llu: learner %u took %.0f steps, and %.0f were merged",
                       (unsigned long long)seed, n, steps, merged / STEP_TOKENS);
        }
    }
}

static void play(uint64_t seed, struct sim_counts *sum)
{
    struct run run;
    start(&run, seed);
    for (int i = 0; i < 200 && (i < 10 || !has_stepped(&run, 0)); i++) {
        pass(&run, 1);
    }
    for (uint32_t left = 2 + below(&run, 3); left > 0; left--) {
        disturb(&run);
        pass(&run, sim_uniform(&run.rng, 0, 10));
    }
    for (uint32_t n = 2; n < 4; n++) { /* No later event makes these joiners reconnect. */
        sim_world_kill(run.world, n, sim_uniform(&run.rng, 0, 2));
    }
    pass(&run, 20);
    sim_world_heal(run.world);
    pass(&run, CALM_SECONDS);
    check_merged(&run, seed);
    if (run.err.rc != DL_OK) {
        printf("\n%s\n", run.err.text);
    }
    CU_ASSERT_EQUAL(run.err.rc, DL_OK);
    for (uint32_t i = 0; i < SIM_TRANSITIONS * SIM_STAGES; i++) {
        sum->stage_cuts[i / SIM_STAGES][i % SIM_STAGES] +=
            sim_world_counts(run.world)->stage_cuts[i / SIM_STAGES][i % SIM_STAGES];
    }
    sim_world_free(run.world);
    dl_spec_free(run.spec);
}

static void check_stages(const struct sim_counts *sum)
{
    static const uint32_t common[] = {DL_WIRE_HELLO,
                                      DL_WIRE_PUSH,
                                      DL_WIRE_META,
                                      SIM_STAGE_DOWN + DL_WIRE_WELCOME,
                                      SIM_STAGE_DOWN + DL_WIRE_PULL,
                                      SIM_STAGE_DOWN + DL_WIRE_UPDATE,
                                      SIM_STAGE_DOWN + DL_WIRE_CHUNK};
    static const uint32_t own[][2] = {{SIM_JOIN, SIM_STAGE_DOWN + DL_WIRE_PEERS},
                                      {SIM_JOIN, DL_WIRE_HELD},
                                      {SIM_JOIN, SIM_STAGE_DOWN + DL_WIRE_HELD},
                                      {SIM_JOIN, SIM_STAGE_ADOPTED},
                                      {SIM_JOIN, DL_WIRE_RECOVERED},
                                      {SIM_MOVE, DL_WIRE_HELD},
                                      {SIM_MOVE, DL_WIRE_SUM},
                                      {SIM_FAILOVER, DL_WIRE_RECORD},
                                      {SIM_FAILOVER, SIM_STAGE_DOWN + DL_WIRE_RECORD}};
    for (size_t i = 0; i < SIM_TRANSITIONS * DL_COUNT_OF(common); i++) {
        CU_ASSERT(sum->stage_cuts[i % SIM_TRANSITIONS][common[i / SIM_TRANSITIONS]] > 0);
    }
    for (size_t i = 0; i < DL_COUNT_OF(own); i++) {
        CU_ASSERT(sum->stage_cuts[own[i][0]][own[i][1]] > 0);
    }
}

static void test_cuts_then_everyone_delivers(void)
{
    const char *one = getenv("SIM_SEED"), *many = getenv("SIM_SEEDS");
    uint64_t first = one != NULL ? strtoull(one, NULL, 10) : 1;
    uint64_t count = many != NULL ? strtoull(many, NULL, 10) : one != NULL ? 1 : SEEDS;
    struct sim_counts sum = {0};
    for (uint64_t seed = first; seed < first + count; seed++) {
        play(seed, &sum);
    }
    if (count >= 60) {
        check_stages(&sum);
    }
}

UNIT_MAIN("liveness_sim", {"cuts at each stage, then everyone delivers", test_cuts_then_everyone_delivers})
