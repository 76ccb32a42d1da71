/* op_pod_start: limits how long a learner's pod may hold a node without running its trainer.
 *
 * The kubelet retries forever, and never moves a pod. These are the states in which it can keep one:
 *
 *     State                        How it shows                                        Limit
 *     Image, config, hook, create  A waiting reason such as ErrImagePull               10 minutes
 *     Sandbox, volume, device      Only warning events such as FailedAttachVolume      10 minutes
 *     Slow pull, init container,   ContainerCreating, PodInitializing, or no status    An hour
 *       hook or kubelet
 *     Cannot be killed             A deletion that is overdue                          5 minutes
 *
 * A pod beyond a limit on starting counts as ended, and its node is avoided. Those limits double with each failed start
 * of the learner, so that one which is merely slow succeeds in the end. A pod that cannot be killed counts as lost.
 * Pods that keep ending instead, because they crash or the kubelet rejects or evicts them, are backed off (pod.c).
 *
 * Times are of the wall clock. Pure; any thread. */
#ifndef OP_RECONCILE_POD_START_H
#define OP_RECONCILE_POD_START_H

#include "operator/reconcile/pod_events.h"

struct op_pod_start {         /* Zero: nothing has been observed. */
    int64_t failing_since_ns; /* When the kubelet was first seen to fail; 0: it does not. */
    bool is_stuck;            /* The pod has passed its limit. This is final. */
};

/* Applies the limits to the result of op_pod_instance. `failed_starts` is op_planner_failed_starts. Returns when to
 * call again, or INT64_MAX. */
int64_t op_pod_start_judge(struct op_pod_start *start, const struct op_pod *pod, const struct op_pod_events *events,
                           uint32_t failed_starts, int64_t now_ns, struct op_instance *instance);

/* Whether the kubelet or another controller reports an error, as opposed to progress or nothing. */
bool op_pod_start_is_failing(const struct op_pod *pod, const struct op_pod_events *events, int64_t now_ns);

/* Whether the pod should be gone by now. */
bool op_pod_is_overdue(const struct op_pod *pod, int64_t now_ns);

/* Writes the pod's name, its node, and the reported reason why it does not run. */
void op_pod_start_explain(const struct op_pod *pod, const struct op_pod_events *events, const char *name,
                          int64_t now_ns, char *out, size_t size);

#endif
