/* Simulates every step and every learner of a job without failures, and counts the bytes between its sites. */
#ifndef DL_TESTS_WHOLE_RUN_H
#define DL_TESTS_WHOLE_RUN_H

#include <stdio.h>

#include "common/mem.h"
#include "sim/plan/traffic.h"
#include "sim/world.h"

struct whole_job {
    const char *stage, *sync; /* The value of training.stage, and the fields of sync. */
    uint32_t learners, remote, shards, steps;
    double parameters, step_seconds, latency_seconds;
    double link_bits; /* Each learner's, or the site's with a relay; 0: no limit. */
    bool has_relay;
    bool merges_at_once; /* The syncers take next to no time, so the warm-up merges as often as the links allow. */
};

struct whole_run {
    double seconds, remote_bytes;
    uint64_t tokens_merged, tokens;
};

/* The caller frees the spec. Each step has 100 tokens. */
static inline enum dl_rc whole_spec(const struct whole_job *job, struct dl_spec **spec, struct dl_err *err)
{
    char text[768];
    int size = snprintf(text, sizeof text,
                        "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: sim}\nspec:\n"
                        "  training: {tokenBudget: %llu, stage: %s, batchSequences: 4, model: {sequenceLength: 25}}\n"
                        "  learners: {replicas: %u}\n"
                        "  syncer: {shards: %u}\n  sync: {timeoutSeconds: 3600, finishSeconds: 3600, %s}\n",
                        100ULL * job->steps * job->learners, job->stage, job->learners, job->shards, job->sync);
    return dl_spec_parse(text, (size_t)size, "sim", spec, NULL, err);
}

/* The last learners are the remote ones. They join a moment later, so that the initial weights come from home. */
static inline enum dl_rc whole_run(const struct whole_job *job, uint64_t seed, struct whole_run *out,
                                   struct dl_err *err)
{
    struct dl_spec *spec = NULL;
    struct sim_world *world = NULL;
    enum dl_rc rc = whole_spec(job, &spec, err);
    if (rc != DL_OK) {
        return rc;
    }
    uint32_t first_remote = job->learners - job->remote;
    struct sim_config config = {
        .seed = seed, .spec = spec, .step_tokens = 100, .parameters = job->parameters, .is_prediction = true};
    config.sites[0] = job->has_relay ? ((UINT64_C(1) << job->remote) - 1) << first_remote : 0;
    sim_faults_none(&config.faults);
    config.faults.step_seconds = job->step_seconds;
    config.faults.step_jitter = 0.02;
    config.faults.delay_seconds += job->latency_seconds / 1.5;
    if (!job->merges_at_once) {
        config.faults.merge_seconds = sim_traffic_round_seconds(&spec->sync, job->parameters, job->step_seconds);
        config.faults.commit_seconds = config.faults.merge_seconds;
    }
    rc = sim_world_new(&config, &world, err);
    for (uint32_t n = 0; n < job->learners && rc == DL_OK; n++) {
        sim_world_set_bandwidth(world, n, job->link_bits / 8, job->link_bits / 8);
        sim_world_set_remote(world, n, n >= first_remote);
        sim_world_stall(world, n, n >= first_remote ? 0.02 + 20 * job->latency_seconds : 0);
    }
    if (rc == DL_OK && job->has_relay) {
        sim_world_set_site_link(world, 0, job->link_bits / 8);
    }
    bool is_over = false;
    rc = rc == DL_OK ? sim_world_run(world, (int64_t)(20e9 * job->steps * job->step_seconds), &is_over, err) : rc;
    rc = rc == DL_OK && !is_over ? dl_err_set(err, DL_ETIMEOUT, "the simulated job does not end") : rc;
    if (rc == DL_OK) {
        struct sy_core_view view;
        sy_core_view(sim_world_core(world, 0), sim_world_now(world), &view);
        *out = (struct whole_run){.seconds = (double)sim_world_now(world) / 1e9,
                                  .remote_bytes = (double)sim_world_counts(world)->remote_bytes,
                                  .tokens_merged = view.tokens_merged,
                                  .tokens = view.tokens_trained};
    }
    sim_world_free(world);
    dl_spec_free(spec);
    return rc;
}

#endif
