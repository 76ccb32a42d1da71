/* What the status, the metrics and the log show of the core. */
#include <assert.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "common/merged_share.h"
#include "syncer/core/loss/blame.h"
#include "syncer/core/members/peers_state.h"
#include "syncer/core/report/lost_work.h"
#include "syncer/core/report/shortfall.h"
#include "syncer/core/rounds/outage.h"
#include "syncer/core/trust/influence.h"

#define REFUSED_TOLD 4 /* Pushes in a row, since a single refusal can happen to anybody. */

uint32_t sy_core_fragment_count(const struct sy_core *core)
{
    return core->shard.fragment_count;
}

uint32_t sy_core_members(const struct sy_core *core)
{
    return core->shard.slots;
}

bool sy_core_member(const struct sy_core *core, uint32_t m, struct sy_member_view *view)
{
    assert(m < core->shard.slots);
    const struct sy_member *member = &core->roster.members[m];
    const struct sy_report *report = &core->reports.members[m];
    const struct sy_member_link *link = &core->links.members[m];
    const struct sy_peer *peer = &core->peers.members[m];
    if (!member->used) {
        return false;
    }
    *view = (struct sy_member_view){
        .connected = member->connected,
        .role = member->role,
        .learner = member->learner,
        .admission = member->admission,
        .pool = member->pool,
        .site = member->site,
        .is_billed = link->measured.is_billed,
        .step = report->step,
        .tokens = core->claims.members[m].tokens,
        .loss = report->loss,
        .is_loss_infinite = report->is_loss_infinite,
        .step_seconds = fmax(report->step_seconds, 0),
        .tokens_per_second = member->connected ? sy_reports_tokens_per_second(&core->reports, m) : 0,
        .heard_ns = member->heard_ns,
        .refused = core->guard.learners[member->learner].refused,
        .refused_total = core->conduct[m].refused,
        .refused_as = core->conduct[m].refused_as,
        .agreement = core->guard.learners[member->learner].agreement,
        .weight_share = sy_influence_share(core, m),
        .waited_ns = report->waited_ns,
        .trains = sy_is_training(member),
        .serves = peer->address[0] != 0,
        .recovered_from = peer->recovered ? (int32_t)peer->recovered_from : -1,
        .handover = peer->handover,
        .holds_state = sy_peers_holds_state(&core->peers, m),
        .lacks_state = sy_peers_lacks_state(&core->peers, m, core->claims.tokens > 0),
        .is_paused = sy_peers_is_idle(&core->peers, m),
        .up_bytes_per_second = link->measured.up_bytes_per_second,
        .down_bytes_per_second = link->measured.down_bytes_per_second,
        .rtt_seconds = link->measured.rtt_seconds,
        .link_too_slow = link->plan.is_too_slow,
        .codec = link->plan.up,
        .down_codec = link->plan.down,
        .interval = link->plan.stride * core->links.tuning.interval,
    };
    if (sy_is_adaptive(member) && report->step_seconds > 0 && core->links.work.step_seconds > 0) {
        view->needed_bytes_per_second = sy_tune_needed_bandwidth(&core->shard.spec->sync, &core->links.work);
    }
    sy_lost_work_of_member(core, m, view);
    memcpy(view->uid, member->uid, sizeof view->uid);
    for (uint32_t i = 0; i < core->shard.fragment_count && member->role == DL_ROLE_LEARNER; i++) {
        uint64_t behind =
            core->shard.fragments[i].version - DL_MIN(report->copies[i].version, core->shard.fragments[i].version);
        view->versions_behind = DL_MAX(view->versions_behind, behind);
    }
    return true;
}

bool sy_core_fragment(const struct sy_core *core, uint32_t fragment, struct sy_fragment_view *view)
{
    uint32_t i = sy_fragment_local(&core->shard, fragment);
    if (i == UINT32_MAX) {
        return false;
    }
    const struct sy_round *round = &core->rounds.at[i];
    *view = (struct sy_fragment_view){
        .version = core->shard.fragments[i].version,
        .round = core->shard.fragments[i].made_round,
        .round_open = round->state != SY_ROUND_IDLE,
        .open_round = round->state != SY_ROUND_IDLE ? round->number : 0,
        .have = round->have,
        .need = round->state == SY_ROUND_IDLE ? core->roster.quorum : round->need,
        .asked = round->asked,
        .grace_seconds = fmax(sy_seconds(round->closed_ns - round->quorum_ns), 0),
    };
    return true;
}

static void share_waits(const struct sy_core *core, struct sy_core_view *view)
{
    double all = 0, others = 0, merges = 0;
    for (uint32_t m = 0; m < core->roster.end; m++) {
        const struct sy_report *report = &core->reports.members[m];
        uint64_t pull_ns = DL_MIN(report->waited_pull_ns, report->waited_ns);
        if (core->roster.members[m].role == DL_ROLE_LEARNER) {
            double said = (double)report->busy_ns + (double)report->waited_ns;
            double most = (double)sy_reports_lifetime_ns(&core->reports, m), share = said > most ? most / said : 1;
            all += share * said;
            others += share * (double)pull_ns;
            merges += share * (double)(report->waited_ns - pull_ns);
        }
    }
    view->waiting_others = all > 0 ? others / all : 0;
    view->waiting_merges = all > 0 ? merges / all : 0;
}

static uint32_t stored(const struct sy_core *core)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        count += core->shard.fragments[i].version > 0 ? 1 : 0;
    }
    return count;
}

static void describe(const struct sy_core *core, char *text, size_t size)
{
    const char *delay = sy_rounds_delay(&core->rounds);
    uint32_t left = 0;
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        left += core->shard.fragments[i].is_final ? 0 : 1;
    }
    if (delay != NULL || core->shard.draining) {
        snprintf(text, size, "%s", delay != NULL ? delay : "saving: the syncer was asked to leave");
        return;
    }
    if (core->shard.phase == SY_WAITING_FOR_LEARNERS && core->roster.connected > 0 &&
        core->shard.spec->sync.trust == DL_TRUST_OPEN) {
        snprintf(text, size, "an open job begins with what learner %u brings, which has yet to join",
                 DL_OWNERS_LEARNER);
        return;
    }
    if (core->others.is_awaited && !core->shard.finishing && core->roster.connected > 0) {
        snprintf(text, size, "another shard is away or catches up, and the job does not end without it");
        return;
    }
    switch (core->shard.phase) {
    case SY_WAITING_FOR_LEARNERS:
    case SY_TRAINING:
    case SY_WAITING_FOR_QUORUM:
        snprintf(text, size, "%u learner%s connected, %u needed", core->roster.connected,
                 core->roster.connected == 1 ? "" : "s", core->roster.quorum);
        break;
    case SY_SEEDING:
        snprintf(text, size, "first state from learner %u: %u/%u fragments",
                 core->roster.members[core->seed.member].learner, stored(core), core->shard.fragment_count);
        break;
    case SY_WARMUP:
        if (core->warmup.is_provisional) {
            snprintf(text, size, "warm-up, whose length is measured at the first sync");
        } else {
            snprintf(text, size, "warm-up step %llu of %llu", (unsigned long long)sy_warm_step(&core->warmup),
                     (unsigned long long)dl_warmup_end(&core->warmup.plan));
        }
        break;
    case SY_FINISHING: snprintf(text, size, "%.200s; last rounds left: %u", core->shard.stop_text, left); break;
    case SY_ENDED: snprintf(text, size, "%s", core->shard.stop_text); break;
    }
}

static const char *reason_of(enum dl_verdict verdict)
{
    return verdict == DL_VERDICT_NORM         ? "far longer than usual"
           : verdict == DL_VERDICT_DIRECTION  ? "against the others'"
           : verdict == DL_VERDICT_NOT_FINITE ? "not finite"
                                              : "malformed";
}

static void append(char *text, size_t size, const char *more)
{
    size_t at = strlen(text);
    size_t room = size - at;
    snprintf(text + at, room, "%s%.*s", at > 0 ? "; " : "", (int)room, more);
}

static void describe_training(const struct sy_core *core, char *text, size_t size)
{
    if (!sy_blame_text(core, text, size)) {
        sy_losses_text(&core->losses, text, size);
    }
    for (uint32_t m = 0; m < core->roster.end; m++) {
        const struct sy_member *member = &core->roster.members[m];
        uint32_t refused = core->guard.learners[member->learner].refused;
        size_t at = strlen(text);
        if (sy_is_learner(member) && refused >= REFUSED_TOLD && at + 1 < size) {
            snprintf(text + at, size - at, "%spushes of learner %u are refused: %s", at > 0 ? "; " : "",
                     member->learner, reason_of((enum dl_verdict)core->conduct[m].refused_as));
        }
    }
}

/* Describes what is wrong although the training goes on. Returns sy_core_view.degraded. */
static const char *describe_trouble(const struct sy_core *core, char *text, size_t size, bool *has_stopped)
{
    bool has_failed = core->shard.phase == SY_ENDED && core->shard.stop_result == DL_STOP_FAILED;
    bool gives_nan = !core->stall.is_reported && sy_nans_spoil_result(&core->losses.nans);
    if (gives_nan || (has_failed && sy_losses_spoil_result(&core->losses))) {
        sy_losses_failure_text(&core->losses, text, size);
        return DL_DEGRADED_WORSE;
    }
    if (core->stall.is_reported) {
        sy_stall_text(&core->stall, text, size);
        return DL_DEGRADED_STALLED;
    }
    describe_training(core, text, size);
    bool is_worse = sy_losses_have_collapsed(&core->losses) || sy_blame_is_shown(core);
    if (core->idleness.has_stopped && text[0] == 0) { /* With several shards, dl_status_combine decides. */
        snprintf(text, size,
                 DL_WARNING_STOPPED ", so the budget is spent on nothing: check the learners' logs for "
                                    "gradients that are not finite, and their learning rate");
        *has_stopped = true;
        return core->shard.spec->syncer.shards == 1 ? DL_DEGRADED_STALLED : NULL;
    }
    char shortfall[DL_WIRE_TEXT_MAX];
    const char *reason = sy_idleness_idle_text(&core->idleness, shortfall, sizeof shortfall)
                             ? DL_DEGRADED_LOW_SHARE
                             : sy_shortfall_syncer_text(core, shortfall, sizeof shortfall);
    reason = reason == NULL && sy_shortfall_text(core, shortfall, sizeof shortfall) ? DL_DEGRADED_LOW_SHARE : reason;
    if (reason != NULL || sy_shortfall_link_text(core, shortfall, sizeof shortfall)) {
        append(text, size, shortfall);
    }
    return is_worse ? DL_DEGRADED_WORSE : reason;
}

bool sy_core_is_degraded(const struct sy_core_view *view, const char *reason)
{
    return view->degraded != NULL && strcmp(view->degraded, reason) == 0;
}

void sy_core_view(const struct sy_core *core, int64_t now_ns, struct sy_core_view *view)
{
    double possible_ns = (double)sy_reports_possible_ns(&core->reports, now_ns);
    *view = (struct sy_core_view){
        .phase = core->shard.phase,
        .stop_result = core->shard.stop_result,
        .connected = core->roster.connected,
        .wanted = core->roster.wanted,
        .job_steps = (uint64_t)llround(core->steps.merged),
        .has_stage = core->shard.spec->sync.rule >= DL_RULE_ORTHOGONAL && core->shard.has_matrices,
        .stage = sy_stage_in_force(&core->stage),
        .is_stage_ambiguous = sy_stage_is_ambiguous(&core->stage, core->steps.merged, core->warmup.run_steps),
        .is_warm = core->warmup.is_over,
        .quorum_have = core->roster.connected,
        .quorum_need = core->roster.quorum,
        .step = DL_MAX(core->claims.step, sy_steps_now(&core->steps)), /* Only the first survives a restart exactly. */
        .furthest_step = core->claims.step,
        .rounds_merged = core->rounds.merged,
        .tokens = sy_count_job(&core->count),
        .lead = sy_outage_lead(core),
        .awaits_shard = core->others.is_awaited && !core->shard.finishing,
        .tokens_held = sy_count_held(&core->count),
        .tokens_trained = core->claims.tokens,
        .tokens_merged = core->count.tokens_merged / core->shard.fragment_count,
        .tokens_lost = sy_lost_work(core),
        .tuning = core->links.tuning,
        .goodput = possible_ns > 0 ? fmin((double)core->reports.busy_ns / possible_ns, 1) : 0,
        .computed_seconds = (double)core->reports.busy_ns * 1e-9,
        .possible_seconds = possible_ns * 1e-9,
        .waited_others_seconds = sy_seconds((int64_t)core->reports.waited_pull_ns),
        .waited_merges_seconds = sy_seconds((int64_t)(core->reports.waited_ns - core->reports.waited_pull_ns)),
        .reported_seconds = sy_seconds((int64_t)core->reports.reported_ns),
        .loss = sy_mean_loss(&core->reports),
        .evaluated = core->losses.evaluated,
        .first_evaluation = core->losses.first_evaluation,
        .last_evaluation = core->losses.last_evaluation,
        .has_diverged = sy_losses_have_diverged(&core->losses),
        .is_spoiled = sy_losses_spoil_result(&core->losses),
        .proven_tokens = (uint64_t)core->losses.divergence.proven_tokens,
        .good_tokens = sy_losses_good_tokens(&core->losses),
        .joins = core->roster.joins,
        .refusals = core->roster.refusals,
        .recoveries = core->peers.recoveries,
        .times = {.wait = fmax(core->rounds.means.wait, 0),
                  .transfer = fmax(core->rounds.means.transfer, 0),
                  .grace = fmax(core->rounds.means.grace, 0),
                  .merge = fmax(core->rounds.means.merge, 0),
                  .commit = fmax(core->rounds.means.commit, 0),
                  .total = fmax(core->rounds.means.total, 0)},
        .grace_seconds = core->rounds.grace_seconds,
        .data = {.positions = core->leases.ledger.positions,
                 .counted = core->leases.ledger.counted,
                 .leased = sy_ledger_leased(&core->leases.ledger),
                 .queued = sy_ledger_queued(&core->leases.ledger)},
    };
    share_waits(core, view);
    memcpy(view->verdicts, core->rounds.verdicts, sizeof view->verdicts);
    memcpy(view->leaves, core->roster.leaves, sizeof view->leaves);
    describe(core, view->message, sizeof view->message);
    describe_training(core, view->model_warning, sizeof view->model_warning);
    const char *delay = sy_rounds_delay(&core->rounds); /* Comes first: nothing that is learnt meanwhile is safe. */
    if (delay != NULL) {
        snprintf(view->warning, sizeof view->warning, "%s", delay);
    } else {
        view->degraded = describe_trouble(core, view->warning, sizeof view->warning, &view->has_stopped);
        sy_batches_warning(&core->batches, view->warning, sizeof view->warning);
    }
    if (sy_core_is_degraded(view, DL_DEGRADED_WORSE)) {
        memcpy(view->roll_back_to, core->losses.good_checkpoint, sizeof view->roll_back_to);
    }
}
