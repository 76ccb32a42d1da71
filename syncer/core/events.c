/* The events and queries that one module answers, or nearly so. */
#include <assert.h>
#include <stdio.h>

#include "syncer/core/budget/finish.h"
#include "syncer/core/rounds/closing.h"
#include "syncer/core/rounds/outage.h"
#include "syncer/core/rounds/seed.h"
#include "syncer/core/settle.h"

/* --- members --- */

void sy_core_on_heard(struct sy_core *core, int64_t now_ns, uint32_t member)
{
    sy_event(core, now_ns);
    sy_roster_heard(&core->roster, member);
}

void sy_core_on_heartbeat(struct sy_core *core, int64_t now_ns, uint32_t m, const struct dl_wire_heartbeat *heartbeat)
{
    sy_event(core, now_ns);
    assert(m < core->shard.slots);
    sy_peers_heartbeat(&core->peers, m, heartbeat);
    if (!sy_is_learner(&core->roster.members[m])) {
        return;
    }
    if (sy_rules_of(&core->exchange, m)->keeps_work) {
        sy_links_heartbeat(&core->links, m, heartbeat);
    }
    sy_other_shards_report(&core->others, m, heartbeat->lead, sy_count_interval_tokens(&core->count));
    sy_outage_hear_lag(core, heartbeat->lead.lag);
    sy_settle(core);
}

void sy_core_on_evaluation(struct sy_core *core, int64_t now_ns, uint32_t member,
                           const struct dl_wire_evaluation *evaluation)
{
    sy_core_on_heard(core, now_ns, member);
    sy_losses_evaluated(&core->losses, member, evaluation);
}

void sy_core_on_batches(struct sy_core *core, uint32_t m, uint64_t digest)
{
    sy_batches_report(&core->batches, m, digest);
}

void sy_core_on_held(struct sy_core *core, int64_t now_ns, uint32_t m, uint32_t fragment, bool same)
{
    sy_event(core, now_ns);
    uint32_t local = sy_fragment_local(&core->shard, fragment);
    if (local != UINT32_MAX && sy_is_learner(&core->roster.members[m]) && sy_holds_told(&core->holds, local, m, same)) {
        sy_settle(core);
    }
}

void sy_core_on_recovered(struct sy_core *core, int64_t now_ns, uint32_t m, const struct dl_wire_recovered *recovered)
{
    sy_event(core, now_ns);
    if (sy_is_learner(&core->roster.members[m]) && sy_peers_recovered(&core->peers, m, recovered)) {
        sy_holds_recovered(&core->holds, m);
        sy_settle(core);
    }
}

void sy_core_set_remote(struct sy_core *core, uint32_t learner, bool is_remote)
{
    sy_roster_set_remote(&core->roster, learner, is_remote);
}

void sy_core_on_zones(struct sy_core *core, int64_t now_ns, const struct dl_zones *zones)
{
    sy_event(core, now_ns);
    sy_roster_set_zones(&core->roster, zones);
    sy_links_find_billed(&core->links);
    sy_links_invalidate(&core->links);
    sy_settle(core);
}

bool sy_core_is_job_billed(const struct sy_core *core)
{
    return core->links.billing.is_any_billed;
}

void sy_core_on_scale(struct sy_core *core, int64_t now_ns, uint32_t learners)
{
    sy_event(core, now_ns);
    uint32_t before = core->roster.wanted;
    sy_roster_want(&core->roster, learners);
    if (core->roster.wanted != before) {
        sy_queue_note(&core->queue, false, "scaled learners=%u before=%u need=%u", core->roster.wanted, before,
                      core->roster.quorum);
        sy_pace_forgive(&core->pace);
    }
    sy_settle(core);
}

/* --- commits --- */

static struct sy_round *committing(struct sy_core *core, uint32_t local)
{
    assert(local != UINT32_MAX);
    struct sy_round *round = &core->rounds.at[local];
    assert(round->state == SY_ROUND_MERGING || round->state == SY_ROUND_STORING);
    return round;
}

uint32_t sy_core_participants(const struct sy_core *core, uint32_t fragment, const struct sy_participant **out)
{
    uint32_t local = sy_fragment_local(&core->shard, fragment);
    assert(local != UINT32_MAX);
    *out = core->rounds.at[local].participants;
    return core->rounds.at[local].participant_count;
}

enum dl_codec sy_core_delta_codec(const struct sy_core *core, uint32_t fragment)
{
    return sy_stream_codec(&core->exchange, sy_fragment_local(&core->shard, fragment));
}

void sy_core_on_delta(struct sy_core *core, uint32_t fragment, enum dl_codec codec)
{
    core->exchange.streams[sy_fragment_local(&core->shard, fragment)].made = codec;
}

uint32_t sy_core_deltas_kept(const struct sy_core *core, uint32_t fragment)
{
    return core->exchange.streams[sy_fragment_local(&core->shard, fragment)].count;
}

void sy_core_on_write(struct sy_core *core, uint64_t bytes, int64_t ns)
{
    sy_load_write(&core->links.load, bytes, ns);
}

void sy_core_on_cpu(struct sy_core *core, struct sy_cpu_use use)
{
    uint32_t interval_max = (uint32_t)sy_links_longest_interval(&core->links);
    sy_load_cpu(&core->links.load, use, core->links.tuning.interval, interval_max, core->links.work.step_seconds);
}

void sy_core_set_good_checkpoint(struct sy_core *core, const char *id)
{
    snprintf(core->losses.good_checkpoint, sizeof core->losses.good_checkpoint, "%s", id != NULL ? id : "");
    core->losses.is_good_unknown = id == NULL;
    core->losses.is_good_outdated = false;
}

void sy_core_on_committed(struct sy_core *core, int64_t now_ns, uint32_t fragment, int64_t merge_ns, int64_t commit_ns)
{
    sy_event(core, now_ns);
    uint32_t local = sy_fragment_local(&core->shard, fragment);
    struct sy_round *round = committing(core, local);
    core->shard.fragments[local].version++;
    sy_stream_committed(&core->exchange, local, core->exchange.streams[local].made);
    core->exchange.streams[local].made = DL_CODEC_NONE;
    round->committed_ns = core->shard.now_ns;
    round->delayed = false;
    if (round->state == SY_ROUND_STORING) {
        sy_seed_stored(core, local);
    } else {
        sy_mean_add(&core->rounds.means.merge, sy_seconds(merge_ns));
        sy_mean_add(&core->rounds.means.commit, sy_seconds(commit_ns));
        sy_round_committed(core, local);
    }
    sy_settle(core);
}

void sy_core_on_commit_delayed(struct sy_core *core, int64_t now_ns, uint32_t fragment, const char *reason)
{
    sy_event(core, now_ns);
    struct sy_round *round = committing(core, sy_fragment_local(&core->shard, fragment));
    if (!round->delayed) {
        sy_queue_note(&core->queue, true, "commit delayed round=%llu fragment=%u reason=\"%.160s\"",
                      (unsigned long long)round->number, fragment, reason);
    }
    round->delayed = true;
    snprintf(core->rounds.delay_text, sizeof core->rounds.delay_text, "fragment %u cannot be stored: %.200s", fragment,
             reason);
    sy_settle(core);
}

/* --- updates --- */

bool sy_core_holds_back(const struct sy_core *core, uint32_t m, uint32_t fragment)
{
    uint32_t local = sy_fragment_local(&core->shard, fragment);
    return m < core->shard.slots && local != UINT32_MAX &&
           (sy_holds_back(&core->holds, local, m) ||
            !sy_rules_of(&core->exchange, m)->wants_version(&core->exchange, local, m));
}

bool sy_core_may_send_early(const struct sy_core *core, uint32_t m, uint32_t fragment)
{
    uint32_t local = sy_fragment_local(&core->shard, fragment);
    return m >= core->shard.slots || (!sy_holds_back(&core->holds, local, m) &&
                                      sy_rules_of(&core->exchange, m)->may_send_early(&core->exchange, local, m));
}

bool sy_core_plan_update(struct sy_core *core, int64_t now_ns, uint32_t m, uint64_t mirrored,
                         struct dl_wire_update *update)
{
    if (m >= core->shard.slots) {
        return true;
    }
    const struct sy_exchange_rules *rules = sy_rules_of(&core->exchange, m);
    update->sent_ns = rules->keeps_work ? (uint64_t)now_ns : 0;
    return rules->plan_update(&core->exchange, m, mirrored, update);
}

int64_t sy_core_outage_ns(const struct sy_core *core, uint32_t m)
{
    return sy_links_outage_ns(&core->links, m);
}

bool sy_core_has_mirror(const struct sy_core *core, uint32_t m)
{
    return sy_links_has_mirror(&core->links, m);
}

/* --- data --- */

void sy_core_on_lease_request(struct sy_core *core, int64_t now_ns, uint32_t m,
                              const struct dl_wire_lease_request *request)
{
    sy_core_on_heard(core, now_ns, m);
    sy_lease_request(&core->leases, m, request);
    if (request->least > 0) { /* Its grant may have been the last of a pass. */
        sy_settle(core);
    }
}

void sy_core_ledger_changes(struct sy_core *core, struct sy_ledger_changes *changes)
{
    sy_lease_changes(&core->leases, changes);
}

void sy_core_on_ledger_durable(struct sy_core *core, int64_t now_ns, uint64_t serial)
{
    sy_event(core, now_ns);
    sy_lease_durable(&core->leases, serial);
}

/* --- checkpoints --- */

bool sy_core_on_cut(struct sy_core *core, int64_t now_ns, uint64_t id)
{
    sy_event(core, now_ns);
    bool is_new = sy_cut_make(&core->cut, id);
    sy_settle(core);
    return is_new;
}

void sy_core_on_marker(struct sy_core *core, int64_t now_ns, uint32_t m, const struct dl_wire_marker *marker)
{
    sy_core_on_heard(core, now_ns, m);
    sy_cut_marker(&core->cut, m, marker);
    sy_settle(core);
}

bool sy_core_is_channel_open(const struct sy_core *core, uint32_t m)
{
    return core->cut.is_open[m];
}

uint64_t sy_core_cut_version(const struct sy_core *core, uint32_t fragment)
{
    uint32_t local = sy_fragment_local(&core->shard, fragment);
    assert(local != UINT32_MAX);
    return core->cut.versions[local];
}

/* --- the end of the job, or of this process --- */

void sy_core_on_stop_request(struct sy_core *core, int64_t now_ns, enum dl_stop_result result, const char *text)
{
    sy_event(core, now_ns);
    sy_finish_begin(core, result, text);
    sy_settle(core);
}

void sy_core_set_job_tokens(struct sy_core *core, uint64_t tokens)
{
    sy_stall_set_target(&core->stall, tokens);
}

void sy_core_on_progress(struct sy_core *core, int64_t now_ns, uint32_t m, uint32_t fragment)
{
    uint32_t local = sy_fragment_local(&core->shard, fragment);
    if (core->shard.phase == SY_FINISHING && m < core->shard.slots && local != UINT32_MAX) {
        sy_event(core, now_ns);
        sy_finish_progress(core, local, m);
    }
}

/* A round without its quorum is given up. The learners keep that work, so the next process's pull covers it. */
void sy_core_on_drain(struct sy_core *core, int64_t now_ns)
{
    sy_event(core, now_ns);
    if (!core->shard.draining && core->shard.phase != SY_ENDED) {
        core->shard.draining = true;
        sy_seed_left(core, core->seed.member);
        for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
            sy_round_hurry(core, i);
            sy_exchange_abandon_late(&core->exchange, i);
        }
        sy_queue_note(&core->queue, false, "saving: no round is opened any more");
    }
    sy_settle(core);
}

bool sy_core_is_drained(const struct sy_core *core)
{
    bool is_drained = core->shard.draining;
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        is_drained = is_drained && core->rounds.at[i].state == SY_ROUND_IDLE;
    }
    return is_drained;
}
