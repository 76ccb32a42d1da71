/* The events of a member's life: HELLO, META, leaving and silence. Each module gets its part of them. */
#include <assert.h>

#include "common/mem.h"
#include "syncer/core/budget/finish.h"
#include "syncer/core/members/admission.h"
#include "syncer/core/rounds/outage.h"
#include "syncer/core/rounds/pulls.h"
#include "syncer/core/rounds/seed.h"
#include "syncer/core/settle.h"
#include "syncer/core/trust/influence.h"

/* --- leaving --- */

/* A complete push stays in its round. A superseded incarnation's pushes give way to those of its successor, because a
 * merge takes one push per learner id. A learner that has announced its end never returns, even if its time ran out
 * before GOODBYE. */
static void leave(struct sy_core *core, uint32_t m, enum sy_leave why)
{
    why = core->roster.members[m].is_leaving ? SY_LEAVE_PREEMPTED : why;
    sy_roster_leave(&core->roster, m, why);
    if (core->roster.members[m].role == DL_ROLE_LEARNER) {
        sy_links_invalidate(&core->links);
        sy_exchange_drop(&core->exchange, m, why == SY_LEAVE_SUPERSEDED);
        sy_lease_leave(&core->leases, m, why);
        sy_cut_left(&core->cut, m);
        sy_pace_forgive(&core->pace);
        sy_seed_left(core, m);
    }
}

static void dismiss(struct sy_core *core, uint32_t m, enum sy_leave why)
{
    sy_queue_add(&core->queue, &(struct sy_queued){.type = SY_ACT_DISCONNECT, .member = m, .why = (uint8_t)why});
    leave(core, m, why);
}

void sy_core_on_leave(struct sy_core *core, int64_t now_ns, uint32_t member, enum sy_leave why)
{
    sy_event(core, now_ns);
    assert(member < core->shard.slots);
    if (core->roster.members[member].connected) {
        leave(core, member, why);
        sy_settle(core);
    }
}

void sy_core_tick(struct sy_core *core, int64_t now_ns)
{
    sy_event(core, now_ns);
    int64_t timeout_ns = sy_ns(core->shard.spec->sync.timeout_seconds);
    for (uint32_t m = 0; m < core->roster.end; m++) {
        const struct sy_member *member = &core->roster.members[m];
        if (member->connected && core->shard.now_ns - member->heard_ns >= timeout_ns) {
            dismiss(core, m, SY_LEAVE_LOST);
        }
    }
    sy_settle(core);
}

/* --- HELLO --- */

static void assign(struct sy_core *core, const struct sy_place *place, const struct dl_wire_hello *hello)
{
    uint32_t m = place->slot;
    bool is_learner = hello->role == DL_ROLE_LEARNER;
    /* A rollback forgets all processes, so an unknown one that has trained comes from the discarded history. Its tokens
     * are either in the checkpoint's total or undone, and its local progress must not reach the model. */
    uint64_t undone_tokens = is_learner && core->was_rolled_back ? hello->tokens : 0;
    sy_roster_assign(&core->roster, place, hello);
    sy_reports_assign(&core->reports, m, hello->step);
    sy_idleness_assign(&core->idleness, m);
    sy_links_assign(&core->links, m);
    sy_rounds_assign(&core->rounds, m);
    sy_exchange_assign(&core->exchange, m, undone_tokens > 0);
    sy_claims_assign(&core->claims, m, hello->step, undone_tokens);
    sy_count_assign(&core->count, m, undone_tokens);
    if (is_learner && core->shard.first_version != 0) {
        sy_count_unrecorded(&core->count, m, hello->tokens - undone_tokens);
    }
    sy_lease_assign(&core->leases, m);
    sy_steps_assign(&core->steps, m, hello->step);
    core->stage.repeated[m] = 0;
    sy_pace_clear(&core->pace, m);
    sy_warm_assign(&core->warmup, m);
    core->peers.members[m] = (struct sy_peer){0};
    sy_holds_assign(&core->holds, m);
    sy_batches_assign(&core->batches, m);
    core->conduct[m] = (struct sy_conduct){0};
    if (!is_learner) {
        return;
    }
    sy_influence_succeed(core, m);
    sy_claims_join(&core->claims, m);
    sy_exchange_succeed(&core->exchange, m);
}

/* Returns how many more of the learner's tokens are believed. */
static uint64_t count_tokens(struct sy_core *core, uint32_t m, uint64_t tokens)
{
    bool is_idle = sy_is_idle(&core->idleness, m);
    sy_count_idle(&core->count, m, is_idle, is_idle ? sy_claims_forgo_tokens(&core->claims, m, tokens) : 0);
    return sy_claims_count_tokens(&core->claims, m, tokens);
}

static void admit_learner(struct sy_core *core, uint32_t m, const struct dl_wire_hello *hello)
{
    sy_admission_joined(core, m, hello);
    sy_lease_admit(&core->leases, m);
    sy_cut_joined(&core->cut, m);
    core->conduct[m].joined_untrained |= hello->step == 0;
    bool has_stepped = hello->step > core->reports.members[m].step;
    sy_count_hello(&core->count, m, hello);
    sy_reports_progress(&core->reports, m, hello->step, hello->tokens);
    sy_count_offline(&core->count, m, count_tokens(core, m, hello->tokens));
    uint64_t steps = sy_claims_count_steps(&core->claims, m, hello->step);
    sy_pace_advance(&core->pace, m, has_stepped ? steps : 0);
}

/* Sends the versions that differ from the member's, which may also be ahead of a syncer that was restored. */
static void take_versions(struct sy_core *core, uint32_t m, const struct dl_wire_hello *hello)
{
    bool holds_all = sy_reports_hello_copies(&core->reports, m, hello);
    sy_roster_set_trained(&core->roster, m, holds_all && hello->role == DL_ROLE_LEARNER);
    sy_holds_hello(&core->holds, m, sy_peers_offer(&core->peers, m, hello));
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        /* Nobody gets a part of the initial weights before all of them are stored. */
        bool may_send = !sy_holds_back(&core->holds, i, m) && sy_shard_is_seeded(&core->shard);
        if (sy_exchange_hello(&core->exchange, i, m, hello->quantized != 0) && may_send) {
            sy_update_send(&core->exchange, i, m);
        }
    }
}

enum dl_main sy_core_main(const struct sy_core *core, uint32_t m)
{
    return m == SY_NO_MEMBER ? DL_MAIN_UNKNOWN : sy_roster_main(&core->roster, m);
}

static void fill_welcome(struct sy_core *core, const struct sy_member *member, struct dl_wire_welcome *welcome)
{
    const struct sy_shard *shard = &core->shard;
    const struct dl_sync_spec *sync = &shard->spec->sync;
    struct sy_limits limits = sy_pulls_limits(core, SY_NO_MEMBER);
    welcome->learner = member->learner;
    welcome->admission = member->admission;
    welcome->features = member->features;
    welcome->epoch = core->epoch;
    welcome->term = core->term;
    welcome->main = (uint8_t)sy_core_main(core, (uint32_t)(member - core->roster.members));
    welcome->shard = shard->index;
    welcome->shards = shard->spec->syncer.shards;
    welcome->compression = (uint8_t)dl_sync_push_codec(sync);
    welcome->broadcast_compression = (uint8_t)dl_sync_version_codec(sync);
    welcome->apply = (uint8_t)sync->apply;
    welcome->apply_alpha = (float)sync->apply_alpha;
    welcome->heartbeat_ms = (uint32_t)(sync->heartbeat_seconds * 1000);
    welcome->timeout_ms = (uint32_t)(sync->timeout_seconds * 1000);
    welcome->step = core->claims.step;
    welcome->tokens = sy_count_job(&core->count);
    welcome->lead = sy_outage_lead(core);
    welcome->token_budget = shard->spec->training.token_budget;
    welcome->learners = core->roster.wanted;
    welcome->job_steps = sy_steps_now(&core->steps);
    welcome->training = sy_roster_training(&core->roster);
    welcome->step_tokens = core->step_tokens;
    welcome->pull_within_steps = limits.pull_within_steps;
    welcome->update_within_steps = limits.update_within_steps;
    welcome->wait_ms = limits.wait_ms;
    welcome->fragment_count = shard->fragment_count;
    for (uint32_t i = 0; i < shard->fragment_count; i++) {
        /* A learner discards versions that are newer than this, and a takeover needs them. */
        uint64_t version = DL_MAX(shard->fragments[i].version, shard->first_version);
        welcome->fragments[i] = (struct dl_wire_fragment){.fragment = sy_fragment_index(shard, i), .version = version};
    }
}

enum dl_rc sy_core_on_hello(struct sy_core *core, int64_t now_ns, const struct dl_wire_hello *hello, uint32_t *member,
                            struct dl_wire_welcome *welcome, struct dl_wire_refuse *refuse)
{
    sy_event(core, now_ns);
    struct sy_place place;
    enum dl_rc rc = sy_roster_place(&core->roster, hello, core->rounds.pushes_held, &place, refuse);
    if (rc != DL_OK) {
        return rc;
    }
    uint32_t m = *member = place.slot;
    if (place.replaced == m) {
        /* The same process over a new connection. The shell closes the old one, and what was on its way is gone. */
        sy_exchange_drop(&core->exchange, m, false);
        sy_roster_disconnect(&core->roster, m);
        sy_seed_left(core, m);
    } else if (place.replaced != SY_NO_MEMBER) {
        dismiss(core, place.replaced, SY_LEAVE_SUPERSEDED);
    }
    if (!place.is_known) {
        assign(core, &place, hello);
    }
    sy_roster_connect(&core->roster, m, hello);
    sy_reports_connect(&core->reports, m);
    sy_links_connect(&core->links, m, hello->relay);
    sy_warm_connect(&core->warmup, m);
    core->others.reports[m] = (struct dl_wire_lead){0};
    if (hello->role == DL_ROLE_LEARNER) {
        admit_learner(core, m, hello);
    }
    take_versions(core, m, hello);
    sy_count_update(&core->count, m);
    fill_welcome(core, &core->roster.members[m], welcome);
    if (core->shard.phase == SY_ENDED) { /* It comes late, and only gets the last versions. */
        sy_updates_finish(&core->exchange, m);
        sy_queue_add(&core->queue, &(struct sy_queued){.type = SY_ACT_STOP, .member = m});
        return DL_OK;
    }
    sy_pulls_tune(core);
    sy_pulls_ask(core, m);
    sy_settle(core);
    return DL_OK;
}

/* --- META --- */

/* Returns whether the learner has a newer version than before. */
static bool take_copies(struct sy_core *core, uint32_t m, const struct dl_wire_meta *meta)
{
    bool is_newer = false;
    if (sy_rules_of(&core->exchange, m)->keeps_work) { /* Such a learner reports only the fragments that changed. */
        sy_reports_age_copies(&core->reports, m, meta->step);
    }
    sy_count_meta(&core->count, m, meta);
    for (uint32_t k = 0; k < meta->fragment_count; k++) {
        uint32_t i = sy_fragment_local(&core->shard, meta->fragments[k].fragment);
        if (i == UINT32_MAX) {
            continue;
        }
        if (sy_reports_copy(&core->reports, m, i, &meta->fragments[k])) {
            is_newer = true;
            sy_finish_progress(core, i, m);
            sy_stream_reported(&core->exchange, i, m);
        }
        sy_rounds_applied(&core->rounds, i, meta->fragments[k].version);
    }
    return is_newer;
}

static void take_step(struct sy_core *core, uint32_t m, const struct dl_wire_meta *meta)
{
    if (sy_reports_step_time(&core->reports, m, meta->step_ns)) {
        sy_links_invalidate(&core->links);
    }
    sy_reports_token_rate(&core->reports, m, meta, sy_warm_wait_share(&core->warmup, m));
    if (meta->step > SY_STEPS_MAX) {
        return;
    }
    sy_reports_step(&core->reports, m, meta);
    if (isfinite(meta->loss)) {
        sy_cross_check_on_loss(&core->guard.cross_check, core->roster.members[m].learner, (double)meta->loss);
    }
    uint64_t steps = sy_claims_count_steps(&core->claims, m, meta->step);
    sy_pace_advance(&core->pace, m, steps);
    if (steps > 0) {
        sy_reports_moved(&core->reports, m);
    }
}

void sy_core_on_meta(struct sy_core *core, int64_t now_ns, uint32_t m, const struct dl_wire_meta *meta)
{
    sy_event(core, now_ns);
    assert(m < core->shard.slots);
    const struct sy_member *member = &core->roster.members[m];
    if (!sy_is_learner(member)) {
        return;
    }
    sy_roster_heard(&core->roster, m);
    sy_reports_boundary(&core->reports, m);
    sy_lease_progress(&core->leases, m, meta);
    sy_pace_set_waiting(&core->pace, m, meta->awaits_pull == 1);
    /* A report is no progress by itself: nobody waits for a learner that only talks. */
    if (take_copies(core, m, meta) || meta->awaits_pull == 1) {
        sy_reports_moved(&core->reports, m);
    }
    bool had_trained = member->trained;
    sy_roster_set_trained(&core->roster, m, sy_reports_holds_all(&core->reports, m));
    if (member->trained && !had_trained) {
        sy_claims_train(&core->claims, m);
    }
    if (member->trained) {
        if (meta->step > core->reports.members[m].step) {
            take_step(core, m, meta);
        }
        sy_reports_time_use(&core->reports, m, meta);
        sy_reports_progress(&core->reports, m, 0, meta->tokens);
        (void)count_tokens(core, m, meta->tokens);
        if (meta->is_leaving == 1) {
            sy_roster_set_leaving(&core->roster, m);
        }
        sy_count_update(&core->count, m);
        sy_pulls_ask(core, m);
    }
    sy_settle(core);
}
