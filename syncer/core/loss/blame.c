/* Passes the learners' shares to sy_cross_check, and words its verdicts (blame.h). */
#include "syncer/core/loss/blame.h"

#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "common/merged_share.h"
#include "syncer/core/rounds/outage.h"
#include "syncer/core/trust/influence.h"

#define NAMED_MAX 4 /* More ids would not fit the warning. */

static void forget(struct sy_core *core)
{
    memset(&core->guard.cross_check, 0, sizeof core->guard.cross_check);
}

/* A rollback resets the divergence, and the losses that were stored with the guard are then of discarded weights. */
void sy_blame_start(struct sy_core *core)
{
    if (core->losses.divergence.syncs == 0) {
        forget(core);
    }
}

/* The owner has announced new data, and the learners' losses are not comparable until all train on it. */
static bool is_data_changing(const struct sy_core *core)
{
    const struct sy_divergence *divergence = &core->losses.divergence;
    bool is_changing = divergence->syncs < divergence->rebase_syncs;
    for (uint32_t m = 0; m < core->roster.end; m++) {
        is_changing =
            is_changing || (sy_is_training(&core->roster.members[m]) && core->leases.members[m].outdated != NULL);
    }
    return is_changing;
}

static void log_changes(struct sy_core *core, bool had_limits, bool had_blame)
{
    const struct sy_cross_check *check = &core->guard.cross_check;
    char text[DL_WIRE_TEXT_MAX];
    if (!had_limits && sy_cross_check_limits_all(check)) {
        sy_queue_note(&core->queue, false,
                      "half of the learners' losses have risen, so nobody is trusted for now: loss=%.4f before=%.4f",
                      (double)check->to, (double)check->from);
    } else if (had_limits && !sy_cross_check_limits_all(check)) {
        sy_queue_note(&core->queue, false, "learners are trusted again");
    }
    if (!had_blame && sy_cross_check_blames(check)) {
        core->losses.is_good_outdated = core->losses.good_checkpoint[0] != 0;
        core->losses.is_blame_untold = true;
    }
    if (core->losses.is_blame_untold && sy_blame_text(core, text, sizeof text)) {
        core->losses.is_blame_untold = false;
        sy_queue_note(&core->queue, true, "%s", text);
    }
}

void sy_blame_run(struct sy_core *core)
{
    struct sy_cross_check *check = &core->guard.cross_check;
    if (core->others.is_awaited || sy_outage_lead(core).state == DL_LEAD_UNCONFIRMED) {
        sy_cross_check_on_outage(check);
    }
    if (++core->unheard_merges < core->shard.fragment_count || core->shard.finishing) {
        return;
    }
    core->unheard_merges = 0;
    bool had_limits = sy_cross_check_limits_all(check), had_blame = sy_cross_check_blames(check);
    double shares[DL_SPEC_LEARNERS_MAX];
    for (uint32_t id = 0; id < DL_SPEC_LEARNERS_MAX; id++) {
        shares[id] = -1;
    }
    for (uint32_t m = 0; m < core->roster.end; m++) {
        if (sy_is_training(&core->roster.members[m])) {
            shares[core->roster.members[m].learner] = fmax(sy_influence_share(core, m), 0);
        }
    }
    if (is_data_changing(core)) {
        forget(core);
    } else {
        check->is_model_ruined = sy_divergence_is_ruined(&core->losses.divergence);
        sy_cross_check_on_sync(check, shares, sy_count_held(&core->count));
    }
    log_changes(core, had_limits, had_blame);
}

bool sy_blame_is_shown(const struct sy_core *core)
{
    return sy_cross_check_blames(&core->guard.cross_check) && !core->losses.is_good_outdated;
}

bool sy_blame_text(const struct sy_core *core, char *text, size_t size)
{
    const struct sy_cross_check *check = &core->guard.cross_check;
    char ids[64] = "";
    uint32_t count = 0, first = 0;
    for (uint32_t id = 0; id < check->ids && check->has_heavy_suspects; id++) {
        if (check->learners[id].is_blamed && ++count <= NAMED_MAX) {
            first = count == 1 ? id : first;
            snprintf(ids + strlen(ids), sizeof ids - strlen(ids), "%s%u", count > 1 ? ", " : "", id);
        }
    }
    if (!sy_blame_is_shown(core)) {
        return false;
    }
    if (count > NAMED_MAX) {
        snprintf(ids + strlen(ids), sizeof ids - strlen(ids), " and %u more", count - NAMED_MAX);
    }
    const char *checkpoint = core->losses.good_checkpoint;
    const char *way_back = core->losses.is_good_unknown ? ", and `diloco rollback` to `good` if the bucket has it"
                           : checkpoint[0] != 0         ? ", and `diloco rollback` to checkpoint "
                                                        : ". No checkpoint is from before the damage";
    snprintf(text, size,
             "learner%s %s " DL_WARNING_PULLED ": the others' loss rose from %.3g to %.3g. Check %s data; "
             "unless that is intended, run `diloco ban RUN|ddj/JOB %u`%s%s%s",
             count > 1 ? "s" : "", ids, (double)check->from, (double)check->to, count > 1 ? "their" : "its", first,
             count > 1 ? " and so on" : "", way_back, checkpoint);
    return true;
}
