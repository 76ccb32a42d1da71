/* Decides which syncer pods are created and deleted (see failover.h).
 *
 * A StatefulSet gives each pod a claim of a fixed name. So at a job's first failover the operator adopts the running
 * pods, which do not restart, and scales the StatefulSet to zero. From then on it runs the pods directly, under the
 * same names and by the same rules. The StatefulSet remains as their template and as the record of the terms. */
#include "operator/reconcile/failover_internal.h"

/* A rolling update goes from the last shard to the first, and waits for each to be ready. */
static bool is_next_to_roll(const struct op_failover_facts *facts)
{
    const struct op_failover_sight *sight = facts->sight;
    uint32_t ready = 0;
    if (!sight->set->rolls || !sight->is_set_current || facts->pod->template_digest == sight->set->revision ||
        facts->is_suspect || (op_term_is_trial(facts->shard->at) && !facts->shard->has_weights)) {
        return false;
    }
    for (uint32_t i = 0; i < sight->pod_count; i++) {
        const struct op_pod *pod = sight->pods[i];
        bool is_updated = pod->template_digest == sight->set->revision && pod->is_ready && !pod->is_leaving;
        ready += pod->kind == OP_SYNCER && pod->id > facts->index && is_updated ? 1 : 0;
    }
    return facts->index + ready + 1 == sight->shards;
}

void op_failover_plan_pod(const struct op_failover_facts *facts, bool is_direct, struct op_failover_plan *plan)
{
    const struct op_failover_sight *sight = facts->sight;
    const struct op_pod *pod = facts->pod;
    struct op_term at = facts->shard->at;
    struct op_failover_step step = {.type = OP_STEP_DELETE_POD, .shard = facts->index, .number = at.claim, .pod = pod};
    bool is_ours = is_direct && sight->set->replicas == 0; /* Otherwise the StatefulSet would replace the pod. */
    bool has_claim = facts->claim != NULL ? !facts->claim->is_leaving : !sight->knows_claims;
    if (pod == NULL) {
        step.type = OP_STEP_CREATE_POD;
        if (is_ours && has_claim && sight->wants_syncers && sight->is_set_current) {
            op_failover_add(plan, step);
        }
    } else if (is_direct && !is_ours && !pod->is_direct) {
        step.type = OP_STEP_ADOPT_POD;
        op_failover_add(plan, step);
    } else if (pod->claim != at.claim) { /* The pod goes only once its successor has a claim. */
        step.type = op_syncer_is_stranded(pod, facts->node) ? OP_STEP_FORCE_DELETE_POD : OP_STEP_DELETE_POD;
        if (is_ours && (has_claim || !sight->wants_syncers)) {
            op_failover_add(plan, step);
        }
    } else if (!facts->is_doomed && !pod->is_leaving) {
        bool is_fenced = pod->has_term && pod->term < at.term && !facts->is_suspect && is_ours == is_direct;
        bool has_ended = pod->phase == OP_POD_FAILED || pod->phase == OP_POD_SUCCEEDED;
        if (is_fenced || (is_ours && (!sight->wants_syncers || has_ended || is_next_to_roll(facts)))) {
            op_failover_add(plan, step);
        }
    }
}
