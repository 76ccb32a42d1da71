/* Turns the queued actions into those of the public interface. */
#include <stdio.h>
#include <string.h>

#include "syncer/core/members/peers_state.h"
#include "syncer/core/rounds/momentum.h"
#include "syncer/core/state.h"

static void describe_disconnect(const struct sy_core *core, enum sy_leave why, char *text, size_t size)
{
    switch (why) {
    case SY_LEAVE_LOST:
        snprintf(text, size, "nothing was heard for %g s (sync.timeoutSeconds)",
                 core->shard.spec->sync.timeout_seconds);
        break;
    case SY_LEAVE_SUPERSEDED: snprintf(text, size, "a newer incarnation of this learner has joined"); break;
    case SY_LEAVE_GOODBYE:
    case SY_LEAVE_PREEMPTED:
    case SY_LEAVE_PROTOCOL: snprintf(text, size, "no longer a member"); break;
    }
}

bool sy_core_next_action(struct sy_core *core, struct sy_action *action)
{
    const struct sy_queued *queued = sy_queue_take(&core->queue);
    if (queued == NULL) {
        return false;
    }
    action->type = (enum sy_action_type)queued->type;
    action->member = queued->member;
    action->fragment = queued->fragment;
    action->round = queued->round;
    action->version = queued->version;
    action->warn = false;
    action->text[0] = 0;
    switch (action->type) {
    case SY_ACT_PULL:
        action->as.pull = (struct dl_wire_pull){.round = queued->round,
                                                .fragment = queued->fragment,
                                                .version = queued->version,
                                                .flags = queued->flags,
                                                .codec = queued->codec,
                                                .min_base = queued->tokens,
                                                .is_faithful = sy_core_is_faithful(core),
                                                .stage = sy_stage_announced(&core->stage),
                                                .job_steps = (uint64_t)llround(core->steps.merged),
                                                .training = core->steps.training,
                                                .pull_within_steps = queued->pull_within_steps,
                                                .update_within_steps = queued->update_within_steps,
                                                .wait_ms = queued->wait_ms};
        break;
    case SY_ACT_RESULT:
        action->as.result = (struct dl_wire_result){
            .round = queued->round, .fragment = queued->fragment, .verdict = queued->verdict, .carried = queued->flags};
        break;
    case SY_ACT_STOP:
        action->as.stop.main = (uint8_t)sy_roster_final_main(&core->roster, queued->member);
        action->as.stop.result = (uint8_t)core->shard.stop_result;
        memcpy(action->as.stop.text, core->shard.stop_text, sizeof action->as.stop.text);
        break;
    case SY_ACT_PEERS:
        (queued->flags != 0 ? sy_peers_answer : sy_peers_list)(&core->peers, queued->member, &action->as.peers);
        break;
    case SY_ACT_DISCONNECT:
        describe_disconnect(core, (enum sy_leave)queued->why, action->text, sizeof action->text);
        break;
    case SY_ACT_NOTE: {
        const struct sy_note *note = sy_queue_take_note(&core->queue);
        action->warn = note->warn;
        action->kind = note->kind;
        memcpy(action->text, note->text, sizeof action->text);
        break;
    }
    case SY_ACT_LEASE:
        action->as.lease = (struct dl_wire_lease){.lease = queued->round,
                                                  .first = queued->version,
                                                  .count = queued->pull_within_steps,
                                                  .revoked = queued->flags,
                                                  .keep = (uint32_t)queued->tokens,
                                                  .stop_lease = core->leases.members[queued->member].stop.lease,
                                                  .stop_cursor = core->leases.members[queued->member].stop.cursor};
        break;
    case SY_ACT_LEDGER:
    case SY_ACT_MARKER:
    case SY_ACT_CUT_LEARNER:
        action->as.marker =
            (struct dl_wire_marker){.id = queued->version, .step = queued->round, .tokens = queued->tokens};
        break;
    case SY_ACT_CUT:
    case SY_ACT_CUT_CLOSED:
    case SY_ACT_MERGE:
    case SY_ACT_SEED_STORE:
    case SY_ACT_BROADCAST:
    case SY_ACT_SEND: break;
    }
    return true;
}
