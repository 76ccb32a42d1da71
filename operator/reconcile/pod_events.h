/* op_pod_events: what node autoscalers, the kubelet and other controllers report about a pod that does not run yet.
 *
 * A pod's status looks the same whether its node is booting or will never come, and whether its image is being pulled
 * or its volume is missing. Only Kubernetes events tell these apart:
 *
 *                          a node is coming     no node is coming
 *     Cluster Autoscaler   TriggeredScaleUp     NotTriggerScaleUp, and on GKE FailedScaleUp
 *     Karpenter            Nominated            FailedScheduling (the scheduler uses that reason too)
 *
 * Events are best effort, so every wait that they extend keeps its timer for clusters that report nothing. They may
 * arrive twice and in any order. Times are of the wall clock. Pure; any thread. */
#ifndef OP_RECONCILE_POD_EVENTS_H
#define OP_RECONCILE_POD_EVENTS_H

#include "operator/reconcile/pod.h"

/* Both autoscalers give up on a node after 15 minutes. One more lets them say so. */
#define OP_NODE_PROVISION_NS INT64_C(960000000000)
/* A pull reports no progress, so one that takes longer than this no longer counts as under way. */
#define OP_PULL_NS INT64_C(1800000000000)

struct op_pod_events {                    /* Zero: nothing was reported. */
    int64_t first_promise_ns, promise_ns; /* The first promise of a node since the last refusal, and the latest. */
    int64_t refusal_ns;
    char refusal[OP_POD_MESSAGE_MAX];
    int64_t pulling_ns, pulled_ns;                /* When the last image pull began, and when one last ended. */
    uint64_t pulling_container, pulled_container; /* Digests, since times have whole seconds. */
    int64_t warning_ns;                           /* The kubelet's last warning. */
    char warning_reason[OP_POD_REASON_MAX], warning[OP_POD_MESSAGE_MAX];
    /* Another controller's last warning, such as FailedAttachVolume. It may be sent only once. */
    int64_t other_ns;
    char other_reason[OP_POD_REASON_MAX], other[OP_POD_MESSAGE_MAX + 80]; /* A quota names its resource three times. */
    int64_t attached_ns; /* When the volume that this warning names was attached after all. */
};

/* Takes in a core/v1 Event about the pod. False: it is of no interest. */
bool op_pod_events_add(struct op_pod_events *events, const cJSON *event);

/* Until when a promised node may take; 0: none is promised. A repeated promise does not extend it. */
int64_t op_pod_events_node_due_ns(const struct op_pod_events *events);
/* Whether an autoscaler's last word was that it adds no node. */
bool op_pod_events_is_refused(const struct op_pod_events *events);
bool op_pod_events_is_pulling(const struct op_pod_events *events);
/* Whether another controller's warning stands: nothing has made progress since. */
bool op_pod_events_has_other(const struct op_pod_events *events);
/* Whether that is a failure, as opposed to a remark such as that of a policy engine. */
bool op_pod_events_has_other_failure(const struct op_pod_events *events);
/* If a resource claim could not be created, returns the message from `words` on. NULL: it has no such words. */
const char *op_pod_events_claim_failure(const struct op_pod_events *events, const char *words);
/* Whether the pod's node is on its way, or its image is being pulled. */
bool op_pod_is_coming(const struct op_pod *pod, const struct op_pod_events *events, int64_t now_ns);

/* An evicted pod whose containers exit with 0 can be Succeeded, without a reason. This takes it from the event. */
void op_pod_events_restore_reason(const struct op_pod_events *events, struct op_pod *pod);
/* Adds this knowledge to the result of op_pod_instance. */
void op_pod_events_apply(const struct op_pod_events *events, struct op_instance *instance);
/* Call for all of a job's pods, before op_instances_join. A pending learner without an answer of its own gets the
 * promise of its pool: Cluster Autoscaler says nothing about a pod that fits a node that is already booting, and
 * Karpenter drops nominations beyond ten at a time. Both do report refusals. */
void op_instances_share_promises(struct op_instance *instances, uint32_t count);

#endif
