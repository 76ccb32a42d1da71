/* Decides when a learner's pod is stuck on its node; pod_start.h has the rules. */
#include "operator/reconcile/pod_start.h"

#include <stdio.h>
#include <string.h>

#include "common/mem.h"

#define SECOND INT64_C(1000000000)
#define FAILING_NS (600 * SECOND) /* Detaching a volume from a lost node takes Kubernetes six minutes. */
#define SLOW_NS (3600 * SECOND)
#define OVERDUE_NS (300 * SECOND)
#define WARNING_NS (360 * SECOND) /* The kubelet's rate limit lets a repeated event through every five minutes. */
#define DOUBLINGS_MAX 5u

/* The kubelet has only two waiting reasons that are not errors. */
static bool waits_with_error(const struct op_pod *pod)
{
    return pod->waiting[0] != 0 && strcmp(pod->waiting, "ContainerCreating") != 0 &&
           strcmp(pod->waiting, "PodInitializing") != 0;
}

/* A warning is outdated by any later progress. One of them reports progress itself. */
static bool has_warning(const struct op_pod *pod, const struct op_pod_events *events, int64_t now_ns)
{
    return events->warning_ns != 0 && now_ns - events->warning_ns < WARNING_NS && !pod->runs_init &&
           events->warning_ns >= DL_MAX(events->pulling_ns, events->pulled_ns) &&
           strcmp(events->warning_reason, "VolumePermissionChangeInProgress") != 0;
}

/* What failed before the pod had a node was put right, or it would have none. */
static bool has_other(const struct op_pod *pod, const struct op_pod_events *events)
{
    return op_pod_events_has_other(events) && events->other_ns >= pod->placed_ns && !pod->runs_init && !pod->has_ended;
}

static bool has_other_failure(const struct op_pod *pod, const struct op_pod_events *events)
{
    return has_other(pod, events) && op_pod_events_has_other_failure(events);
}

bool op_pod_start_is_failing(const struct op_pod *pod, const struct op_pod_events *events, int64_t now_ns)
{
    return !op_pod_events_is_pulling(events) &&
           (waits_with_error(pod) || has_warning(pod, events, now_ns) || has_other_failure(pod, events));
}

bool op_pod_is_overdue(const struct op_pod *pod, int64_t now_ns)
{
    return pod->leave_due_ns != 0 && now_ns - pod->leave_due_ns >= OVERDUE_NS;
}

static int64_t due_ns(struct op_pod_start *start, const struct op_pod *pod, const struct op_pod_events *events,
                      uint32_t failed_starts, int64_t now_ns)
{
    int64_t factor = INT64_C(1) << DL_MIN(failed_starts, DOUBLINGS_MAX);
    if (op_pod_start_is_failing(pod, events, now_ns)) {
        start->failing_since_ns = start->failing_since_ns != 0 ? start->failing_since_ns : now_ns;
        return start->failing_since_ns + factor * FAILING_NS;
    }
    if (!op_pod_events_is_pulling(events)) { /* Another attempt to pull is not progress yet. */
        start->failing_since_ns = 0;
    }
    if (pod->placed_ns == 0 || pod->join_seconds == 0) {
        return INT64_MAX;
    }
    /* A template that allows more time for joining allows it here too, for example for a download. */
    return DL_MAX(pod->placed_ns, pod->since_ns) + factor * DL_MAX(SLOW_NS, pod->join_seconds * SECOND);
}

int64_t op_pod_start_judge(struct op_pod_start *start, const struct op_pod *pod, const struct op_pod_events *events,
                           uint32_t failed_starts, int64_t now_ns, struct op_instance *instance)
{
    if (pod->kind != OP_LEARNER) {
        return INT64_MAX;
    }
    if (instance->state == OP_TERMINATING && pod->leave_due_ns != 0 && !instance->connected) {
        instance->state = op_pod_is_overdue(pod, now_ns) ? OP_LOST : OP_TERMINATING;
        return instance->state == OP_LOST ? INT64_MAX : pod->leave_due_ns + OVERDUE_NS;
    }
    if (instance->state != OP_STARTING) {
        start->failing_since_ns = 0;
        return INT64_MAX;
    }
    /* A pod keeps its waiting reason during another attempt to pull. */
    instance->is_failing = waits_with_error(pod) || op_pod_start_is_failing(pod, events, now_ns);
    int64_t until_ns = due_ns(start, pod, events, failed_starts, now_ns);
    start->is_stuck = start->is_stuck || now_ns >= until_ns;
    if (!start->is_stuck) {
        return until_ns;
    }
    instance->state = OP_ENDED;
    instance->end = OP_END_STUCK;
    instance->has_start_error = start->failing_since_ns != 0;
    instance->since_ns = now_ns;
    instance->may_return = true;
    instance->room = 0;
    return INT64_MAX;
}

void op_pod_start_explain(const struct op_pod *pod, const struct op_pod_events *events, const char *name,
                          int64_t now_ns, char *out, size_t size)
{
    char code[32];
    const char *reason = "the kubelet reports no error", *detail = pod->message;
    if (pod->phase == OP_POD_FAILED && pod->reason[0] != 0) {
        reason = pod->reason;
    } else if (pod->has_ended && !waits_with_error(pod)) {
        snprintf(code, sizeof code, "ended with %d", pod->code);
        reason = code;
    } else if (waits_with_error(pod)) {
        reason = pod->waiting;
    } else if (op_pod_events_is_pulling(events)) {
        reason = "an image is being pulled";
    } else if (has_other_failure(pod, events) || (!has_warning(pod, events, now_ns) && has_other(pod, events))) {
        reason = events->other_reason; /* For such a volume, the kubelet reports only a timeout. */
        detail = events->other;
    } else if (has_warning(pod, events, now_ns)) {
        reason = events->warning_reason;
        detail = events->warning;
    } else if (pod->runs_init) {
        reason = "still running";
    }
    snprintf(out, size, "pod %s on node %s: %s%s%s", name, pod->node, reason, detail[0] != 0 ? ": " : "", detail);
}
