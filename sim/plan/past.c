/* Simulates a run under the circumstances of a past one (past.h). */
#include "sim/plan/past.h"

#include <math.h>
#include <stdlib.h>

#include "common/mem.h"
#include "sim/plan/protocol.h"

#define SLICES 5000 /* The end of a run is found to this part of its length. */
#define LONGEST 4   /* A prediction ends when it has taken so many times as long as the run did. */

struct steps {
    const struct sim_past *past;
    struct dl_rng rng;
};

static double next_step(void *context, uint32_t learner)
{
    struct steps *steps = context;
    double factor = 1 + steps->past->step_spread * (double)dl_rng_normal(&steps->rng);
    return steps->past->learner[learner].step_seconds * fmax(factor, 0.1);
}

static void look(const struct sim_world *world, struct sy_core_view *view)
{
    sy_core_view(sim_world_core(world, 0), sim_world_now(world), view);
}

/* Runs until `until` seconds, or until the job is over. */
static enum dl_rc run_until(struct sim_world *world, double until, double slice, bool *ended, struct dl_err *err)
{
    bool over = false;
    enum dl_rc rc = DL_OK;
    for (double at = (double)sim_world_now(world) / 1e9; rc == DL_OK && at < until && !*ended;) {
        at = fmin(at + slice, until);
        rc = sim_world_run(world, (int64_t)(at * 1e9), &over, err);
        struct sy_core_view view;
        look(world, &view);
        *ended = view.phase == SY_ENDED;
    }
    return rc;
}

/* Losses in their order; who joined late is away from the start. */
static enum dl_rc live(struct sim_world *world, const struct sim_past *past, struct dl_err *err)
{
    double slice = past->truth.seconds / SLICES;
    bool over = false, ended = false;
    enum dl_rc rc = sim_world_run(world, 1, &over, err); /* All learners are started. */
    for (uint32_t n = 0; n < past->learners; n++) {
        if (past->learner[n].step_seconds <= 0) {
            sim_world_kill(world, n, -1);
        } else if (past->learner[n].joined_seconds > 0) {
            sim_world_kill(world, n, past->learner[n].joined_seconds);
        }
    }
    for (uint32_t i = 0; i < past->loss_count && rc == DL_OK; i++) {
        const struct sim_past_loss *loss = &past->losses[i];
        rc = run_until(world, loss->at_seconds, slice, &ended, err);
        if (!ended) {
            sim_world_kill(world, loss->learner, loss->away_seconds);
        }
    }
    return rc == DL_OK ? run_until(world, LONGEST * past->truth.seconds, slice, &ended, err) : rc;
}

enum dl_rc sim_past_predict(const struct sim_past *past, uint64_t seed, struct sim_outcome *out, struct dl_err *err)
{
    DL_AUTO_FREE struct dl_spec *spec = sim_protocol_spec(past->spec, past->learners);
    if (spec == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the simulation of a job");
    }
    spec->sync.warmup.steps = past->warmup_steps;
    spec->training.token_budget = past->tokens;
    struct steps steps = {.past = past};
    dl_rng_init(&steps.rng, seed, dl_rng_stream("steps", 0, 0));
    struct sim_config config = {.is_prediction = true,
                                .seed = seed,
                                .spec = spec,
                                .step_tokens = past->step_tokens,
                                .step_seconds = next_step,
                                .step_context = &steps};
    sim_faults_none(&config.faults);
    config.faults.takeover_seconds = 2 * past->takeover_seconds;
    config.faults.merge_seconds = 2 * past->merge_seconds; /* Both are drawn from 0 to this. */
    config.faults.commit_seconds = 2 * past->commit_seconds;
    struct sim_world *world = NULL;
    enum dl_rc rc = sim_world_new(&config, &world, err);
    if (rc == DL_OK) {
        sim_world_heal(world);
        rc = live(world, past, err);
    }
    if (rc == DL_OK) {
        struct sy_core_view view;
        look(world, &view);
        double seconds = (double)sim_world_now(world) / 1e9;
        *out = (struct sim_outcome){
            .seconds = seconds,
            .tokens_per_second = (double)view.tokens_trained / seconds,
            .goodput = view.goodput,
            .merged = view.tokens_trained > 0 ? (double)view.tokens_merged / (double)view.tokens_trained : 0,
            .rounds = (double)view.rounds_merged};
    }
    sim_world_free(world);
    return rc;
}
