/* Time, phases and deadlines (settle.h). */
#include "syncer/core/settle.h"

#include "common/mem.h"
#include "syncer/core/budget/finish.h"
#include "syncer/core/loss/blame.h"
#include "syncer/core/rounds/closing.h"
#include "syncer/core/rounds/flush.h"
#include "syncer/core/rounds/outage.h"
#include "syncer/core/rounds/pulls.h"
#include "syncer/core/rounds/seed.h"

/* State format 12 has no count by fragment, but it shows a stall by the tokens at each fragment's last merge. */
static void deduct_stall(struct sy_core *core)
{
    uint64_t budget = core->shard.spec->training.token_budget, trained = core->claims.tokens;
    for (uint32_t i = 0; i < core->shard.fragment_count && core->has_estimated_count && !core->was_rolled_back; i++) {
        uint64_t merged_at = core->guard.fragments[i].merged_at_tokens;
        if (sy_minus(budget > 0 ? DL_MIN(trained, budget) : trained, merged_at) > sy_count_tolerance(&core->count)) {
            sy_count_deduct(&core->count, i, trained - merged_at);
        }
    }
}

void sy_event(struct sy_core *core, int64_t now_ns)
{
    struct sy_shard *shard = &core->shard;
    if (!shard->started) {
        shard->started = true;
        shard->started_ns = shard->now_ns = now_ns;
        sy_lease_start(&core->leases);
        sy_claims_start(&core->claims);
        sy_stall_start(&core->stall);
        deduct_stall(core);
        sy_blame_start(core);
        sy_warm_check_end(&core->warmup);
    }
    sy_reports_advance(&core->reports, now_ns);
    shard->now_ns = DL_MAX(shard->now_ns, now_ns);
}

static enum sy_phase phase_of(const struct sy_core *core)
{
    if (core->shard.finishing) {
        return core->shard.phase == SY_ENDED ? SY_ENDED : SY_FINISHING;
    }
    if (!sy_shard_is_seeded(&core->shard)) {
        return core->seed.member == SY_NO_MEMBER ? SY_WAITING_FOR_LEARNERS : SY_SEEDING;
    }
    if (core->roster.connected < core->roster.quorum) {
        return SY_WAITING_FOR_QUORUM;
    }
    return core->warmup.is_over ? SY_TRAINING : SY_WARMUP;
}

void sy_settle(struct sy_core *core)
{
    struct sy_shard *shard = &core->shard;
    shard->settled_ns = shard->now_ns;
    if (sy_roster_count_remote(&core->roster)) {
        sy_pace_forgive(&core->pace);
    }
    sy_count_update_absent(&core->count);
    sy_finish_check_model(core);
    if (shard->phase != SY_ENDED && !shard->draining) {
        sy_lease_plan(&core->leases);
        sy_finish_check_budget(core);
        sy_stall_run(&core->stall);
        sy_holds_run(&core->holds);
        sy_seed_run(core);
        sy_pulls_tune(core);
        sy_flush_run(core);
        sy_rounds_check(core);
        if (shard->finishing) {
            sy_finish_run(core);
        } else if (sy_shard_is_seeded(shard) && shard->now_ns >= sy_outage_wait_end(core)) {
            sy_pulls_run(core);
        }
        sy_lease_run(&core->leases);
    }
    sy_enter_phase(core, phase_of(core));
}

int64_t sy_core_next_deadline(const struct sy_core *core)
{
    const struct sy_shard *shard = &core->shard;
    int64_t deadline_ns = INT64_MAX, heard_ns = INT64_MAX;
    for (uint32_t m = 0; m < core->roster.end; m++) {
        const struct sy_member *member = &core->roster.members[m];
        heard_ns = member->connected ? DL_MIN(heard_ns, member->heard_ns) : heard_ns;
    }
    if (heard_ns != INT64_MAX) { /* A member that is already overdue is for the next tick, however late that comes. */
        sy_consider(shard, &deadline_ns,
                    DL_MAX(heard_ns + sy_ns(shard->spec->sync.timeout_seconds), shard->now_ns + 1));
    }
    if (shard->phase == SY_ENDED || shard->draining) {
        return deadline_ns;
    }
    for (uint32_t i = 0; i < shard->fragment_count; i++) {
        if (sy_round_is_open(&core->rounds.at[i])) {
            sy_consider(shard, &deadline_ns, core->rounds.at[i].deadline_ns);
            sy_consider(shard, &deadline_ns, core->rounds.at[i].soften_ns);
        }
    }
    sy_consider(shard, &deadline_ns, sy_holds_deadline(&core->holds));
    sy_consider(shard, &deadline_ns, sy_lease_deadline(&core->leases));
    sy_consider(shard, &deadline_ns, sy_warm_deadline(&core->warmup));
    sy_consider(shard, &deadline_ns, sy_seed_deadline(core));
    sy_consider(shard, &deadline_ns, sy_outage_wait_end(core));
    sy_consider(shard, &deadline_ns, sy_finish_deadline(core));
    return deadline_ns;
}
