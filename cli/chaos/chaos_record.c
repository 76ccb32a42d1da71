/* Watches, by the syncers' statuses, how a job takes its disturbances. */
#include "cli/chaos/chaos_record.h"

#include <math.h>
#include <stdio.h>
#include <string.h>

#include "common/mem.h"

void op_chaos_record_begin(struct op_chaos_record *record, int64_t now_ns)
{
    memset(record, 0, sizeof *record);
    record->begin_ns = now_ns;
    record->beside_loss = record->beside_overhead = NAN;
}

void op_chaos_record_add(struct op_chaos_record *record, const struct op_chaos_action *action, bool is_of_syncer,
                         uint32_t id, const struct dl_job_status *status, int64_t now_ns)
{
    record->kinds[action->type].count++;
    bool stands_still = action->type == OP_CHAOS_PAUSE || action->type == OP_CHAOS_SLOW;
    record->still_seconds += stands_still ? action->lasts_seconds * (action->type == OP_CHAOS_SLOW ? 0.5 : 1) : 0;
    if (record->count == OP_CHAOS_RECORDED_MAX) {
        return;
    }
    struct op_disturbance *disturbance = &record->disturbances[record->count++];
    const struct dl_learner_status *learner = is_of_syncer ? NULL : dl_status_learner(status, id);
    *disturbance = (struct op_disturbance){
        .type = action->type,
        .is_of_syncer = is_of_syncer,
        .id = id,
        .seconds = (double)(now_ns - record->begin_ns) * 1e-9,
        .lasts_seconds = action->lasts_seconds,
        .end_ns = now_ns + (int64_t)(action->lasts_seconds * 1e9),
        .back_seconds = -1,
        .round = status->round,
        .admission = learner != NULL ? learner->admission : 0,
    };
    if (learner != NULL) {
        memcpy(disturbance->uid, learner->uid, sizeof disturbance->uid);
    }
}

/* Whether this is the learner as it is after the disturbance: a new process, or a new connection of the old one. Where
 * there are several shards no status says which connection it is. */
static bool is_after(const struct op_disturbance *disturbance, const struct dl_learner_status *learner)
{
    bool is_same = strcmp(disturbance->uid, learner->uid) == 0;
    switch (disturbance->type) {
    case OP_CHAOS_KILL:
    case OP_CHAOS_NODE: return !is_same;
    case OP_CHAOS_CUT: return !is_same || learner->admission == 0 || learner->admission != disturbance->admission;
    case OP_CHAOS_PAUSE:
    case OP_CHAOS_SLOW:
    case OP_CHAOS_THROTTLE:
    case OP_CHAOS_KILL_SYNCER:
    case OP_CHAOS_FULL_DISK:
    case OP_CHAOS_JOIN:
    case OP_CHAOS_LEAVE:
    case OP_CHAOS_TYPE_COUNT: break;
    }
    return true;
}

/* A syncer works again when one more round is merged, by all shards together. */
static bool syncer_works(struct op_disturbance *disturbance, const struct dl_job_status *status, int64_t now_ns)
{
    bool is_whole = status->phase != DL_STATUS_UNREACHABLE && status->shards_heard == status->shards;
    bool is_restart = disturbance->type == OP_CHAOS_KILL_SYNCER || disturbance->type == OP_CHAOS_NODE;
    if (!is_whole || (is_restart && status->uptime_seconds >= (double)(now_ns - disturbance->end_ns) * 1e-9)) {
        return false; /* It is away, or what it said before is still being shown. */
    }
    if (!disturbance->is_there) {
        disturbance->is_there = true;
        disturbance->round = status->round;
    }
    return status->round > disturbance->round;
}

static bool learner_works(struct op_disturbance *disturbance, const struct dl_job_status *status)
{
    const struct dl_learner_status *learner = dl_status_learner(status, disturbance->id);
    if (learner == NULL || learner->link != DL_LINK_CONNECTED || !is_after(disturbance, learner)) {
        return false;
    }
    if (!disturbance->is_there) {
        disturbance->is_there = true;
        disturbance->step = learner->step;
    }
    return learner->step > disturbance->step;
}

static bool is_syncer_struck(const struct op_chaos_record *record)
{
    for (uint32_t i = 0; i < record->count; i++) {
        if (record->disturbances[i].is_of_syncer && record->disturbances[i].back_seconds < 0) {
            return true;
        }
    }
    return false;
}

/* Tokens are counted as learners report steps. While a syncer is away learners train on, but nobody says so. */
static void watch_steps(struct op_chaos_record *record, const struct dl_job_status *status, int64_t now_ns)
{
    if (status->phase == DL_STATUS_UNREACHABLE || is_syncer_struck(record)) {
        record->stepped_ns = 0;
        return;
    }
    if (record->stepped_ns != 0) {
        double still = (double)(now_ns - record->stepped_ns) * 1e-9;
        record->still_seconds_max = fmax(record->still_seconds_max, still);
    }
    if (record->stepped_ns == 0 || (double)DL_MAX(status->tokens_trained, status->tokens) > record->last.tokens) {
        record->stepped_ns = now_ns;
    }
}

static void take_times(struct op_chaos_record *record, const struct dl_job_status *status)
{
    record->last = (struct op_chaos_times){.computed = status->computed_seconds,
                                           .possible = status->possible_seconds,
                                           .tokens = (double)DL_MAX(status->tokens_trained, status->tokens),
                                           .merged = status->tokens_merged};
    if (!record->has_first) {
        record->first = record->last;
        record->has_first = true;
    }
    record->learners = status->learners_wanted;
    record->validation = status->validation_last.known ? status->validation_last : record->validation;
}

const struct op_disturbance *op_chaos_record_status(struct op_chaos_record *record, const struct dl_job_status *status,
                                                    int64_t now_ns)
{
    bool goes_on = record->end_ns == 0 && status->phase < DL_STATUS_FINISHING;
    if (goes_on && status->phase >= DL_STATUS_WARMUP) {
        watch_steps(record, status, now_ns);
    }
    if (goes_on && status->phase != DL_STATUS_UNREACHABLE) {
        take_times(record, status);
    }
    for (uint32_t i = 0; i < record->count; i++) {
        struct op_disturbance *disturbance = &record->disturbances[i];
        if (disturbance->back_seconds >= 0 || now_ns < disturbance->end_ns) {
            continue;
        }
        if (!(disturbance->is_of_syncer ? syncer_works(disturbance, status, now_ns)
                                        : learner_works(disturbance, status))) {
            continue;
        }
        struct op_chaos_kind *kind = &record->kinds[disturbance->type];
        disturbance->back_seconds = (double)(now_ns - disturbance->end_ns) * 1e-9;
        kind->back++;
        kind->seconds_sum += disturbance->back_seconds;
        kind->seconds_max = fmax(kind->seconds_max, disturbance->back_seconds);
        return disturbance;
    }
    return NULL;
}

bool op_chaos_record_is_quiet(const struct op_chaos_record *record)
{
    for (uint32_t i = 0; i < record->count; i++) {
        if (record->disturbances[i].back_seconds < 0) {
            return false;
        }
    }
    return true;
}

double op_chaos_goodput(const struct op_chaos_record *record)
{
    double possible = record->last.possible - record->first.possible;
    double computed = record->last.computed - record->first.computed - record->still_seconds;
    return possible > 0 ? fmin(fmax(computed, 0) / possible, 1) : NAN;
}

double op_chaos_overhead(const struct op_chaos_record *record)
{
    if (isfinite(record->beside_overhead)) {
        return record->beside_overhead;
    }
    /* In a job that has just begun, learners have spent much of their time on coming up. */
    bool is_settled =
        record->first.possible > 0 && record->first.possible >= record->last.possible - record->first.possible;
    return is_settled ? fmax(1 - record->first.computed / record->first.possible, 0) : NAN;
}
