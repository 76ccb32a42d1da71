/* Writes the names and selectors that labels.h describes. */
#include "operator/reconcile/labels.h"

#include <inttypes.h>
#include <stdio.h>

const struct op_owned_kind op_owned_kinds[OP_OWNED_COUNT] = {
    [OP_OWNED_TOKEN] = {"v1", "secrets", "Secret", "-token-"},
    [OP_OWNED_SPEC] = {"v1", "configmaps", "ConfigMap", "-spec"},
    [OP_OWNED_SERVICE] = {"v1", "services", "Service", "-syncer"},
    [OP_OWNED_SET] = {"apps/v1", "statefulsets", "StatefulSet", "-syncer"},
    [OP_OWNED_BUDGET] = {"policy/v1", "poddisruptionbudgets", "PodDisruptionBudget", "-syncer"},
    [OP_OWNED_POLICY] = {"networking.k8s.io/v1", "networkpolicies", "NetworkPolicy", "-syncer"},
    [OP_OWNED_OUTPUT] = {"v1", "persistentvolumeclaims", "PersistentVolumeClaim", "-output"},
    [OP_OWNED_PEERS] = {"v1", "services", "Service", "-learner"},
    [OP_OWNED_EXPORT_POLICY] = {"networking.k8s.io/v1", "networkpolicies", "NetworkPolicy", "-export"},
    [OP_OWNED_PUBLIC] = {"v1", "services", "Service", "-public"},
    [OP_OWNED_INGRESS] = {"networking.k8s.io/v1", "ingresses", "Ingress", "-public"},
    [OP_OWNED_ROUTE] = {"gateway.networking.k8s.io/v1", "httproutes", "HTTPRoute", "-public"},
};

void op_owned_name(enum op_owned owned, const char *job, const char *job_uid, char out[OP_CHILD_NAME_MAX])
{
    snprintf(out, OP_CHILD_NAME_MAX, "%s%s%.8s", job, op_owned_kinds[owned].suffix,
             owned == OP_OWNED_TOKEN ? job_uid : "");
}

void op_state_claim_name(const char *job, uint32_t shard, uint32_t number, char out[OP_CHILD_NAME_MAX])
{
    snprintf(out, OP_CHILD_NAME_MAX, number == 0 ? "%s-%s%s-%u" : "%s-%s%s-%u" OP_CLAIM_TERM "%u", OP_STATE_VOLUME, job,
             op_owned_kinds[OP_OWNED_SET].suffix, shard, number);
}

void op_pod_name(const char *job, const struct op_pod_id *pod, char out[OP_CHILD_NAME_MAX])
{
    char host[OP_CHILD_NAME_MAX];
    switch (pod->kind) {
    case OP_SYNCER: snprintf(out, OP_CHILD_NAME_MAX, "%s-syncer-%u", job, pod->id); return;
    case OP_EVALUATOR: snprintf(out, OP_CHILD_NAME_MAX, "%s-evaluator-%" PRIu64, job, pod->incarnation); return;
    case OP_LEARNER: break;
    }
    if (pod->is_spare) {
        snprintf(out, OP_CHILD_NAME_MAX, "%s-spare-%u-%" PRIu64 "-%u", job, pod->id, pod->incarnation, pod->rank);
    } else if (pod->pods > 1) {
        op_pod_hostname(pod, pod->rank, host);
        snprintf(out, OP_CHILD_NAME_MAX, "%.45s-%.48s", job, host);
    } else {
        snprintf(out, OP_CHILD_NAME_MAX, "%s-learner-%u-%" PRIu64, job, pod->id, pod->incarnation);
    }
}

void op_pod_hostname(const struct op_pod_id *pod, uint32_t rank, char out[OP_CHILD_NAME_MAX])
{
    snprintf(out, OP_CHILD_NAME_MAX, "learner-%u-%" PRIu64 "-%u", pod->id, pod->incarnation, rank);
}

void op_group_name(const char *job, uint32_t learner, uint64_t incarnation, char out[OP_CHILD_NAME_MAX])
{
    snprintf(out, OP_CHILD_NAME_MAX, "%s-%u-%" PRIu64, job, learner, incarnation);
}

void op_learner_selector(const char *job, char *out, size_t size)
{
    snprintf(out, size, OP_LABEL_JOB "=%s," OP_LABEL_ROLE "=learner," OP_LABEL_RANK "=0", job);
}
