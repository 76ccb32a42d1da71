/* Turns the spec and later requests into the planner's input. */
#include "cli/supervisor/demand.h"

#include "common/clock.h"
#include "common/mem.h"

#define LEARNER_CRASHES_MAX 5  /* In a row. */
#define UNPROVEN_CRASHES_MAX 1 /* A learner's, while none has ever joined: see op_demand_trust. */

static const struct op_limits local_limits = {
    .learner_crashes_max = LEARNER_CRASHES_MAX,
    .syncer_crashes_max = 5,
    .evaluator_crashes_max = 5,
    .backoff_first_ns = DL_NS_PER_SECOND / 2,
    .backoff_max_ns = 30 * DL_NS_PER_SECOND,
    .healthy_ns = 60 * DL_NS_PER_SECOND,
    .clean_exit_ns = DL_NS_PER_SECOND,
    .expect_ns = 5 * DL_NS_PER_SECOND,
    .finish_ns = 20 * DL_NS_PER_SECOND, /* Beside sync.finishSeconds. */
    .grace_ns = 5 * DL_NS_PER_SECOND,
    .settle_ns = DL_NS_PER_SECOND,
};

static void describe_sizes(struct op_supervisor *s)
{
    const struct op_trainer *trainer = s->options->trainer;
    bool has_ranks = trainer != NULL && trainer->ranks.max > 0;
    for (uint32_t i = 0; i < s->demand->wanted.pool_count; i++) {
        s->demand->wanted.pools[i].sizes =
            has_ranks ? trainer->ranks : (struct op_sizes){.min = 1, .max = 1, .step = 1};
    }
    s->demand->wanted.rooms = s->demand->rooms;
}

void op_demand_scale(struct op_supervisor *s, uint32_t replicas, const char *why)
{
    uint32_t before = s->demand->replicas;
    s->demand->replicas = replicas;
    struct op_limits limits = s->demand->wanted.limits;
    bool endpoints_known = s->demand->wanted.endpoints_known;
    enum op_stop_wish wish = s->demand->wanted.wish;
    uint64_t retries = s->demand->wanted.learner_retries;
    bool has_script_finished = s->demand->wanted.has_script_finished;
    op_wanted_from_spec(s->spec, replicas, &s->demand->wanted);
    s->demand->wanted.has_script_finished = has_script_finished;
    s->demand->wanted.limits = limits;
    s->demand->wanted.endpoints_known = endpoints_known;
    s->demand->wanted.wish = wish;
    s->demand->wanted.learner_retries = retries + 1;
    for (uint32_t i = 0; i < s->demand->wanted.pool_count; i++) {
        s->demand->wanted.pools[i].scavenges = false; /* One machine has no capacity that comes and goes. */
    }
    describe_sizes(s);
    const struct op_trainer *trainer = s->options->trainer;
    s->demand->wanted.evaluator = trainer == NULL || trainer->evaluator != NULL;
    s->demand->wanted.evaluator_is_optional = trainer != NULL;
    if (s->options->join != NULL) {
        s->demand->wanted.shards = 0;
        s->demand->wanted.evaluator = false;
    }
    if (before != replicas) {
        op_events_add(&s->events, s->now_ns, "scale", "", "%u learners wanted, %u before (%s)", replicas, before, why);
    }
}

void op_demand_init(struct op_supervisor *s, bool has_remote_learners)
{
    const struct op_run_options *options = s->options;
    s->demand->wanted.limits = local_limits;
    s->demand->wanted.limits.finish_ns += (int64_t)(s->spec->sync.finish_seconds * 1e9);
    if (options->trainer != NULL) {
        s->demand->wanted.limits.learner_crashes_max = UNPROVEN_CRASHES_MAX;
        s->demand->wanted.limits.linger_ns = s->spec->learners.after_training_seconds * DL_NS_PER_SECOND;
    }
    if (options->join != NULL && options->join->grace_seconds > 0) {
        s->demand->wanted.limits.grace_ns = (int64_t)(options->join->grace_seconds * 1e9);
    }
    if (has_remote_learners) { /* A syncer that is asked to exit first lets remote learners finish. */
        s->demand->wanted.limits.grace_ns += (int64_t)(s->spec->sync.finish_seconds * 1e9);
    }
    s->demand->replicas = options->join != NULL ? options->join->learners : s->spec->learners.replicas;
    op_demand_set_all_rooms(s, OP_RANKS_MAX);
    op_demand_scale(s, s->demand->replicas, "");
    s->demand->threads = op_threads_of(s->spec, s->demand->replicas);
}

/* Until a learner has joined, a program of the user's own is likely to fail each time: then two tries are enough. From
 * now on it gets as many as any other, and those that were given up get another chance. */
void op_demand_trust(struct op_supervisor *s)
{
    if (s->options->trainer != NULL && !s->demand->has_any_joined) {
        s->demand->has_any_joined = true;
        s->demand->wanted.limits.learner_crashes_max = LEARNER_CRASHES_MAX;
        s->demand->wanted.learner_retries++;
    }
}

void op_demand_retry(struct op_supervisor *s)
{
    s->demand->wanted.learner_retries++;
}

void op_demand_set_room(struct op_supervisor *s, uint32_t id, uint32_t ranks)
{
    s->demand->rooms[id - s->first_id] = ranks;
}

void op_demand_set_all_rooms(struct op_supervisor *s, uint32_t ranks)
{
    for (size_t i = 0; i < DL_COUNT_OF(s->demand->rooms); i++) {
        s->demand->rooms[i] = ranks;
    }
}

void op_demand_set_wish(struct op_supervisor *s, enum op_stop_wish wish)
{
    s->demand->wanted.wish = wish;
}

void op_demand_set_suspended(struct op_supervisor *s, bool is_suspended)
{
    s->demand->wanted.suspend = is_suspended;
}

void op_demand_set_script_finished(struct op_supervisor *s, bool has_finished)
{
    s->demand->wanted.has_script_finished = has_finished;
}

void op_demand_set_endpoints_known(struct op_supervisor *s, bool are_known)
{
    s->demand->wanted.endpoints_known = are_known;
}

void op_demand_tell_excluded(struct op_supervisor *s)
{
    for (uint32_t i = 0; i < s->demand->wanted.pool_count; i++) {
        const struct op_plan_pool *pool = &s->plan.pools[i];
        if (pool->excluded > 0) {
            op_events_add(&s->events, s->now_ns, "warning", "",
                          "learners fail with %u ranks, so they wait for more for the next %.0f minutes; if the model "
                          "does not fit, raise the minimum of --nproc",
                          pool->excluded, (double)pool->excluded_ns / 60e9);
        }
    }
}
