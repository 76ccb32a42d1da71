/* Chooses a job's merge rule (rule.h). */
#include "common/spec/rule.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"

#define INT4_STEPS 8       /* At shorter intervals 2 bits are enough, because the next round soon corrects them. */
#define LEARNER_STEPS 128u /* The learners' count times the interval, above which they drift too far apart. */
#define RUN_SYNCS 16u      /* In a shorter run, too much would depend on the last round, which is a plain mean. */
#define INTERVAL_MIN 4u
/* How often Nesterov applies a merged gradient where its rate is left open. This is near the default step's gain with
 * four to eight learners, of which RDA already supplies a part. Tapes omit such a rate, and so depend on these. */
#define NESTEROV_GAIN_RDA 2.0
#define NESTEROV_GAIN_MEAN 3.0

static bool leaves_merge_open(const struct dl_sync_spec *sync)
{
    return dl_sync_is_adaptive(sync) && sync->tuned.outer &&
           (sync->tuned.method || sync->merge.method == DL_MERGE_MEAN);
}

double dl_outer_default_rate(const struct dl_sync_spec *sync)
{
    double gain = sync->merge.method == DL_MERGE_RDA ? NESTEROV_GAIN_RDA : NESTEROV_GAIN_MEAN;
    return sync->outer.type == DL_OUTER_NESTEROV ? fmin(gain * (1 - sync->outer.momentum), 1) : 1;
}

double dl_outer_gain(const struct dl_sync_spec *sync)
{
    return sync->outer.learning_rate / (sync->outer.type == DL_OUTER_NESTEROV ? 1 - sync->outer.momentum : 1);
}

enum dl_rc dl_rule_resolve(struct dl_spec *spec, const char *annotation, const struct dl_spec *before,
                           struct dl_err *err)
{
    struct dl_sync_spec *sync = &spec->sync;
    unsigned long named = annotation != NULL ? strtoul(annotation, NULL, 10) : DL_RULE_DEFAULT;
    bool is_orthogonal = leaves_merge_open(sync);
    enum dl_merge_rule least = is_orthogonal ? DL_RULE_ORTHOGONAL : DL_RULE_IDLE_EXPERTS;
    if (named < least || named > DL_RULE_DEFAULT) {
        return dl_err_set(err, DL_EINVAL,
                          "metadata.annotations: " DL_RULE_ANNOTATION
                          " is '%.20s', but this program knows only %d to %d: "
                          "use the version that created the job",
                          annotation, least, DL_RULE_DEFAULT);
    }
    if (before != NULL && is_orthogonal != (before->sync.rule >= DL_RULE_ORTHOGONAL)) {
        return dl_err_set(err, DL_EINVAL,
                          "spec.sync: the merge rule cannot change once the job exists: put outerOptimizer.type, "
                          "merge.method, mode and apply back, or start a new run");
    }
    sync->outer.learning_rate = sync->tuned.outer_rate ? dl_outer_default_rate(sync) : sync->outer.learning_rate;
    if (!is_orthogonal) {
        sync->rule = DL_RULE_IDLE_EXPERTS;
        sync->tuned.outer = sync->tuned.method = sync->tuned.fragments = sync->tuned.layout = false;
        return DL_OK;
    }
    sync->rule = DL_RULE_DEFAULT;
    sync->merge.method = DL_MERGE_MEAN;
    /* Shards must agree on the count whichever learner reaches them first, and a budget of rounds depends on it. */
    sync->tuned.fragments &= spec->syncer.shards == 1 && spec->training.round_budget == 0;
    return DL_OK;
}

enum dl_rc dl_rule_adopt(struct dl_spec *spec, const struct dl_spec *stored, struct dl_err *err)
{
    struct dl_sync_spec *sync = &spec->sync;
    const struct dl_sync_spec *kept = &stored->sync;
    sync->outer.type = sync->tuned.outer ? kept->outer.type : sync->outer.type;
    sync->merge.method = sync->tuned.method ? kept->merge.method : sync->merge.method;
    sync->fragments = sync->tuned.fragments ? kept->fragments : sync->fragments;
    sync->layout = sync->tuned.layout ? kept->layout : sync->layout;
    if (sync->tuned.outer_rate && !kept->tuned.outer_rate && kept->outer.learning_rate > 0) { /* 0: not recorded. */
        sync->outer.learning_rate = kept->outer.learning_rate;
        sync->tuned.outer_rate = false;
    }
    sync->tuned.outer &= kept->tuned.outer;
    sync->tuned.fragments &= kept->tuned.fragments;
    sync->tuned.layout &= kept->tuned.layout;
    return dl_rule_resolve(spec, NULL, stored, err);
}

enum dl_merge_rule dl_rule_of_tape(const char *json, const struct dl_sync_spec *sync)
{
    const char *found = strstr(json, DL_RULE_MEMBER);
    if (found != NULL && sync->rule == DL_RULE_DEFAULT) {
        return (enum dl_merge_rule)strtoul(found + strlen(DL_RULE_MEMBER), NULL, 10);
    }
    const struct dl_sync_tuned *tuned = &sync->tuned;
    bool omits =
        tuned->interval || tuned->overlap || tuned->compression || tuned->broadcast_compression || tuned->apply;
    return omits || found != NULL ? sync->rule : DL_RULE_PLAIN;
}

void dl_rule_untape(char *json)
{
    char *found = strstr(json, DL_RULE_MEMBER);
    if (found == NULL) {
        return;
    }
    char *digit = found + strlen(DL_RULE_MEMBER), *end = strchr(digit, '}');
    if (*digit >= '0' + DL_RULE_ORTHOGONAL) {
        *digit = '0' + DL_RULE_ORTHOGONAL;
    } else if (end != NULL) {
        memmove(found, end + 1, strlen(end));
    }
}

bool dl_sync_streams(const struct dl_sync_spec *sync)
{
    return sync->rule >= DL_RULE_ORTHOGONAL && sync->outer.weight_decay == 0 && sync->outer.learning_rate > 0 &&
           (sync->tuned.broadcast_compression || sync->broadcast_compression >= DL_CODEC_INT8);
}

/* Only the default rule merges by the mean. Among untrusted learners, each one's vote needs its own push. */
bool dl_sync_allows_sums(const struct dl_sync_spec *sync)
{
    return dl_sync_is_adaptive(sync) && sync->rule >= DL_RULE_ORTHOGONAL && sync->trust != DL_TRUST_OPEN;
}

uint32_t dl_sync_interval_for(const struct dl_sync_spec *sync, uint32_t learners)
{
    return dl_sync_interval_in_run(sync, learners, 0);
}

uint32_t dl_sync_interval_in_run(const struct dl_sync_spec *sync, uint32_t learners, uint64_t steps)
{
    uint64_t most = DL_MIN((uint64_t)LEARNER_STEPS / DL_MAX(learners, 1u), steps > 0 ? steps / RUN_SYNCS : UINT64_MAX);
    bool is_open = sync->rule >= DL_RULE_ORTHOGONAL && sync->tuned.interval;
    return is_open ? DL_MIN(sync->interval, DL_MAX((uint32_t)most, INTERVAL_MIN)) : sync->interval;
}

uint32_t dl_outer_arrays(const struct dl_sync_spec *sync)
{
    switch (sync->outer.type) {
    case DL_OUTER_SGD: return sync->rule >= DL_RULE_ORTHOGONAL ? 1 : 0;
    case DL_OUTER_NESTEROV:
    case DL_OUTER_LION: return 1;
    case DL_OUTER_ADAMW: break;
    }
    return 2;
}

enum dl_codec dl_metered_codec(uint32_t interval)
{
    return interval >= INT4_STEPS ? DL_CODEC_INT4 : DL_CODEC_INT2;
}

enum dl_codec dl_fast_update_codec(const struct dl_sync_spec *sync, uint32_t interval)
{
    bool is_open = dl_sync_streams(sync) && sync->tuned.broadcast_compression;
    return is_open ? dl_metered_codec(interval) : sync->broadcast_compression;
}

enum dl_codec dl_fast_push_codec(const struct dl_sync_spec *sync, uint32_t interval, enum dl_codec updates)
{
    bool is_open = dl_sync_streams(sync) && sync->tuned.compression;
    return is_open ? DL_MAX(dl_metered_codec(interval), updates) : sync->compression;
}

bool dl_sync_may_be_fine_tuning(const struct dl_sync_spec *sync, enum dl_stage stage)
{
    return sync->rule >= DL_RULE_ORTHOGONAL && stage != DL_STAGE_PRETRAINING;
}

uint32_t dl_codec_interval(uint32_t interval, bool may_be_fine_tuning)
{
    return may_be_fine_tuning ? UINT32_MAX : interval;
}

static bool is_built_in(const struct dl_spec *spec)
{
    return spec->training.data.paths.count > 0;
}

/* Where the stage is open, only the built-in trainer is known to start from random weights. */
enum dl_stage dl_expected_stage(const struct dl_spec *spec)
{
    const struct dl_training_spec *training = &spec->training;
    bool is_from_scratch = training->stage == DL_STAGE_AUTO && is_built_in(spec) && training->initial_weights[0] == 0;
    return is_from_scratch ? DL_STAGE_PRETRAINING : training->stage;
}

struct dl_exchange dl_exchange_at(const struct dl_spec *spec, uint32_t interval)
{
    uint32_t deciding = dl_codec_interval(interval, dl_sync_may_be_fine_tuning(&spec->sync, dl_expected_stage(spec)));
    enum dl_codec down = dl_fast_update_codec(&spec->sync, deciding);
    return (struct dl_exchange){.interval = interval,
                                .up = dl_fast_push_codec(&spec->sync, deciding, down),
                                .down = down,
                                .metered = dl_metered_codec(deciding)};
}

/* A custom trainer's steps are unknown. */
struct dl_exchange dl_expected_exchange(const struct dl_spec *spec)
{
    uint64_t steps = is_built_in(spec) ? dl_training_steps(&spec->training, spec->learners.replicas) : 0;
    return dl_exchange_at(spec, DL_MAX(dl_sync_interval_in_run(&spec->sync, spec->learners.replicas, steps), 1u));
}
