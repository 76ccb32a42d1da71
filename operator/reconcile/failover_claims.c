/* Decides which of a shard's claims are created, kept and deleted (see failover.h).
 *
 * A claim that is left behind holds the event tape and local checkpoints of its terms, so it is kept for a while. It is
 * deleted only while the shard's syncer reports more rounds than that claim can have. A full quota deletes nothing. */
#include "common/mem.h"
#include "operator/reconcile/failover_internal.h"

static bool is_left_behind(const struct op_failover_facts *facts, const struct op_claim *claim)
{
    struct op_term at = facts->shard->at;
    return claim->shard == facts->index && !claim->is_leaving && claim->number <= at.term &&
           claim->number != at.claim && claim->number != at.fallback &&
           (facts->pod == NULL || facts->pod->claim != claim->number);
}

static bool is_empty(const struct op_failover_facts *facts, const struct op_claim *claim)
{
    return !claim->is_bound || (claim->number != 0 && claim->number == facts->shard->empty);
}

static uint32_t count_newer(const struct op_failover_facts *facts, const struct op_claim *than)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < facts->sight->claim_count; i++) {
        const struct op_claim *claim = &facts->sight->claims[i];
        count += is_left_behind(facts, claim) && !is_empty(facts, claim) && claim->number > than->number ? 1 : 0;
    }
    return count;
}

/* A job that has succeeded has exported its weights. */
static bool is_superseded(const struct op_failover_facts *facts)
{
    const struct op_failover_shard *shard = facts->shard;
    bool is_ahead = facts->pod != NULL && facts->pod->claim == shard->at.claim && shard->is_serving &&
                    !facts->is_suspect && shard->pod_round >= shard->floor;
    return !op_term_is_trial(shard->at) && facts->claim != NULL && !facts->claim->is_leaving &&
           (is_ahead || facts->sight->phase == OP_JOB_SUCCEEDED);
}

void op_failover_plan_claims(const struct op_failover_facts *facts, bool is_direct, struct op_failover_plan *plan)
{
    const struct op_failover_sight *sight = facts->sight;
    if (!sight->knows_claims) {
        return;
    }
    if (is_direct && facts->claim == NULL && sight->wants_syncers) {
        op_failover_add(plan, (struct op_failover_step){.type = OP_STEP_CREATE_CLAIM,
                                                        .shard = facts->index,
                                                        .number = facts->shard->at.claim});
    }
    for (const struct op_claim *claim = sight->claims; claim < sight->claims + sight->claim_count; claim++) {
        if (!is_left_behind(facts, claim)) {
            continue;
        }
        struct op_failover_step step = {.type = OP_STEP_DELETE_CLAIM, .shard = facts->index, .claim = claim};
        bool has_expired = claim->keep_until_ns != 0 && sight->wall_ns >= claim->keep_until_ns;
        bool is_surplus = count_newer(facts, claim) >= OP_KEPT_CLAIMS;
        if (is_empty(facts, claim) || ((has_expired || is_surplus) && is_superseded(facts))) {
            op_failover_add(plan, step);
        } else if (claim->keep_until_ns == 0) {
            step.type = OP_STEP_KEEP_CLAIM;
            op_failover_add(plan, step);
        } else if (!has_expired) {
            plan->next_ns = DL_MIN(plan->next_ns, claim->keep_until_ns);
        }
    }
}
