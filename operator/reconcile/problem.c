/* Finds what keeps a job from running, among its pods and the answers of the API server, and words it for
 * conditions and events. */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "common/merged_share.h"
#include "operator/reconcile/conditions.h"
#include "operator/reconcile/pod_start.h"
#include "operator/reconcile/storage_problem.h"

#define SECOND INT64_C(1000000000)
#define STARTING_NS (60 * SECOND)     /* From a pod's placement until it is reported, */
#define PROGRESSING_NS (900 * SECOND) /* unless it is pulling an image or running an init container. */
#define IGNORED_NS (300 * SECOND)     /* A scheduler says nothing while it provisions a pod's volumes. */
#define FIRST_ERROR_NS (20 * SECOND)  /* By then a kubelet has usually reported what a placed pod lacks. */

void op_problem_set(struct op_problem *problem, enum op_problem_kind kind, const char *fmt, ...)
{
    va_list args;
    va_start(args, fmt);
    problem->kind = kind;
    vsnprintf(problem->message, sizeof problem->message, fmt, args);
    va_end(args);
}

void op_problem_of_lost_node(const char *pod, const char *node, const char *more, struct op_problem *out)
{
    op_problem_set(out, OP_PROBLEM_SYNCER_NODE_LOST,
                   "pod %s is on a node that does not respond%s. Once the machine is certainly off, run: kubectl "
                   "taint node %s node.kubernetes.io/out-of-service=nodeshutdown:NoExecute",
                   pod, more, node);
}

void op_problem_add_risk(struct op_problem *problem)
{
    const struct op_problem cause = *problem;
    bool has_cause = cause.kind != OP_PROBLEM_NONE;
    op_problem_set(problem, has_cause ? cause.kind : OP_PROBLEM_SYNCER_FAILOVER,
                   "at risk, only learners hold the weights: %s",
                   has_cause ? cause.message : "a syncer has not stored them yet");
}

static bool has_words_of(const struct op_problem *problem, const struct op_problem *other)
{
    char start[OP_PROBLEM_ASIDE_MAX / 2];
    snprintf(start, sizeof start, "%.*s", (int)sizeof start - 1, other->message);
    return strstr(problem->message, start) != NULL;
}

bool op_problem_append(struct op_problem *problem, const struct op_problem *other)
{
    if (problem->kind == OP_PROBLEM_NONE) {
        *problem = *other;
    }
    if (other->kind == OP_PROBLEM_NONE || has_words_of(problem, other)) {
        return false;
    }
    char aside[OP_CONDITION_MESSAGE_MAX];
    size_t size = sizeof problem->message;
    snprintf(aside, sizeof aside, OP_PROBLEM_ALSO "%.40s: %.*s", op_problem_reason(other->kind), (int)size - 64,
             other->message);
    size_t used = DL_MIN(strlen(problem->message), size - 1 - DL_MIN(strlen(aside), (size_t)OP_PROBLEM_ASIDE_MAX));
    snprintf(problem->message + used, size - used, "%.*s", (int)(size - 1 - used), aside);
    return true;
}

void op_problem_of_rollout(const struct op_plan *plan, const struct op_problem *cause, const char *last_failure,
                           struct op_problem *out)
{
    const struct op_plan_rollout *rollout = &plan->rollout;
    bool is_absent = plan->absence != OP_ABSENCE_NONE && plan->absent_id == rollout->awaited_id;
    char text[128];
    const char *why = text;
    if (rollout->wait == OP_ROLLOUT_NO_STORAGE) {
        op_problem_set(out, OP_PROBLEM_ROLLOUT_HALTED,
                       "the last outdated learner has the only copy of the training state, and %s",
                       DL_NO_ROOM_FOR_STATE);
        return;
    }
    if (rollout->wait == OP_ROLLOUT_STARTING &&
        (cause->kind == OP_PROBLEM_NONE || cause->kind == OP_PROBLEM_START_SLOW)) {
        return; /* An image or a model may take any time to load. */
    }
    if (rollout->wait == OP_ROLLOUT_FAILING && last_failure[0] != 0) {
        why = last_failure;
    } else if (cause->kind != OP_PROBLEM_NONE) {
        why = cause->message;
    } else if (rollout->wait == OP_ROLLOUT_NO_ROOM) {
        why = "there is no room for a new learner";
    } else {
        snprintf(text, sizeof text, "learner %u %s (see diloco logs)", rollout->awaited_id,
                 is_absent ? "does not join the job" : "has none of its work merged, or too little");
    }
    op_problem_set(out, OP_PROBLEM_ROLLOUT_HALTED, "%u outdated and left running; fix or revert the edit: %s",
                   rollout->outdated, why);
}

/* API servers quote the whole object that they refuse before they say why. */
#define QUOTED_MAX 48

static size_t quoted(const char *text)
{
    size_t depth = 0, i = 0;
    do {
        depth += text[i] == '{' ? 1 : 0;
        depth -= text[i] == '}' ? 1 : 0;
        i++;
    } while (depth > 0 && text[i] != 0);
    return i;
}

/* Puts a message on one line and cuts quoted objects short, so that the reason itself is not cut off. */
static void tidy(const char *text, char *out, size_t size)
{
    size_t used = 0;
    for (size_t i = 0; text[i] != 0 && used + 1 < size;) {
        bool is_space = strchr(" \t\r\n", text[i]) != NULL;
        size_t object = text[i] == '{' ? quoted(text + i) : 0;
        if (object > QUOTED_MAX) {
            used += (size_t)snprintf(out + used, size - used, "{...}");
            used = DL_MIN(used, size - 1);
            i += object;
            continue;
        }
        if (!is_space || (used > 0 && out[used - 1] != ' ')) {
            out[used++] = is_space ? ' ' : text[i];
        }
        i++;
    }
    while (used > 0 && out[used - 1] == ' ') {
        used--;
    }
    out[used] = 0;
}

void op_problem_of_refusal(enum op_refusal refusal, const char *what, const char *text, struct op_problem *out)
{
    static const struct {
        enum op_problem_kind kind;
        const char *advice;
    } table[] = {
        [OP_REFUSED_QUOTA] = {OP_PROBLEM_QUOTA_EXCEEDED, "raise the namespace's ResourceQuota or ask for less"},
        [OP_REFUSED_FORBIDDEN] = {OP_PROBLEM_FORBIDDEN,
                                  "give the operator's service account this right, or see the admission "
                                  "policy named"},
        [OP_REFUSED_CONFLICT] = {OP_PROBLEM_CONFLICT, "an object of that name stands in the way; it is tried again"},
        [OP_REFUSED_INVALID] = {OP_PROBLEM_INVALID_OBJECT, "correct the job's templates or fields"},
        [OP_REFUSED_OTHER] = {OP_PROBLEM_REQUEST_FAILED, "it is tried again"},
    };
    char said[OP_CONDITION_MESSAGE_MAX];
    tidy(text, said, sizeof said);
    if (strstr(said, "failed quota") != NULL && strstr(said, "must specify") != NULL) {
        op_problem_set(out, OP_PROBLEM_QUOTA_EXCEEDED, "%s: %s (set these under resources in the job's templates)",
                       what, said);
        return;
    }
    bool is_missing = refusal == OP_REFUSED_FORBIDDEN && strstr(said, " not found") != NULL;
    const char *advice = is_missing ? "make it, or correct the template that names it" : table[refusal].advice;
    op_problem_set(out, table[refusal].kind, "%s: %s (%s)", what, said, advice);
}

static const struct {
    const char *waiting;
    enum op_problem_kind kind;
    const char *advice;
} waits[] = {
    {"ErrImagePull", OP_PROBLEM_IMAGE_PULL_FAILED, "check the image's name and pull secrets"},
    {"ImagePullBackOff", OP_PROBLEM_IMAGE_PULL_FAILED, "check the image's name and pull secrets"},
    {"ErrImageNeverPull", OP_PROBLEM_IMAGE_PULL_FAILED, "the image is not on the node and must not be pulled"},
    {"ImageInspectError", OP_PROBLEM_IMAGE_PULL_FAILED, "check the node's container runtime"},
    {"InvalidImageName", OP_PROBLEM_IMAGE_PULL_FAILED, "correct the image's name"},
    {"CreateContainerConfigError", OP_PROBLEM_CONTAINER_CONFIG_ERROR,
     "check user, secrets and config maps of the template"},
    {"CreateContainerError", OP_PROBLEM_CONTAINER_CONFIG_ERROR, "check command and mounts of the template"},
    {"RunContainerError", OP_PROBLEM_CONTAINER_CONFIG_ERROR, "check command and mounts of the template"},
    {"CrashLoopBackOff", OP_PROBLEM_CRASH_LOOP, "see the pod's log"},
};

/* Most images of PyTorch run as root, which a job's pods may not: whoever uses one reads this first. */
static const char *advice_on(size_t wait, const char *message)
{
    if (strstr(message, "exec format error") != NULL) {
        return "the image is for another CPU architecture: select nodes by kubernetes.io/arch, or build it for theirs";
    }
    return strstr(message, "runAsNonRoot") != NULL ? "end the image's Dockerfile with USER 1000, or set "
                                                     "spec.securityContext.runAsUser: 1000 in the template"
                                                   : waits[wait].advice;
}

static const char *advice_on_gate(const struct op_pod *pod)
{
    if (strstr(pod->message, "kueue.x-k8s.io/") != pod->message) {
        return "the controller that set the gate has to remove it";
    }
    return pod->pods > 1 ? "Kueue admits a learner only at its full size, so too small a quota waits forever: see "
                           "kubectl describe workloads, and raise the quota or lower podsPerLearner"
                         : "Kueue has not admitted it, and too small a quota waits forever: see kubectl describe "
                           "workloads, and raise the quota or request less";
}

bool op_pod_waits_for_volume(const struct op_pod *pod)
{
    return pod->is_far_from_volume || strstr(pod->message, "PersistentVolumeClaim") != NULL ||
           strstr(pod->message, "persistentvolumeclaim") != NULL ||
           strstr(pod->message, "persistent volumes to bind") != NULL;
}

static void find_unplaced(const struct op_pod *pod, const struct op_pod_events *events, const char *name,
                          int64_t now_ns, struct op_problem *found)
{
    if (pod->is_unschedulable && now_ns >= op_pod_events_node_due_ns(events)) {
        bool is_refused = op_pod_events_is_refused(events);
        const char *advice = pod->kind == OP_SYNCER && strstr(pod->message, "unbound immediate") != NULL
                                 ? " (mark a storage class as the default, or create the job with a "
                                   "syncer.storage.storageClassName that exists)"
                                 : "";
        bool has_cause = op_pod_events_has_other_failure(events); /* Such as a claim that cannot be created. */
        op_problem_set(found, op_pod_waits_for_volume(pod) ? OP_PROBLEM_VOLUME_PENDING : OP_PROBLEM_UNSCHEDULABLE,
                       "pod %s: %s%s%s%s", name, pod->message, advice,
                       has_cause    ? " The cause: "
                       : is_refused ? " The autoscaler says: "
                                    : "",
                       has_cause    ? events->other
                       : is_refused ? events->refusal
                                    : "");
        return;
    }
    if (pod->is_unschedulable || pod->is_gated || pod->node[0] != 0 || pod->waiting[0] != 0 || pod->created_ns == 0) {
        return;
    }
    if (op_pod_events_has_other_failure(events) && now_ns - pod->since_ns >= STARTING_NS) {
        op_problem_set(found, OP_PROBLEM_UNSCHEDULABLE, "pod %s: %s: %s", name, events->other_reason, events->other);
    } else if (now_ns - pod->since_ns >= IGNORED_NS) {
        op_problem_set(found, OP_PROBLEM_UNSCHEDULABLE,
                       "pod %s: no scheduler has placed or refused it (check schedulerName)", name);
    }
}

static void find_slow_start(const struct op_pod *pod, const struct op_pod_events *events, const char *name,
                            int64_t now_ns, struct op_problem *found)
{
    char text[OP_CONDITION_MESSAGE_MAX];
    bool is_placed = pod->node[0] != 0 || pod->waiting[0] != 0;
    bool is_progressing = pod->runs_init || op_pod_events_is_pulling(events);
    int64_t since_ns = DL_MAX(pod->created_ns, pod->placed_ns);
    /* A container that has ended is between two starts, unless the kubelet cannot create the next one. */
    bool is_restarting = pod->has_ended && (pod->waiting[0] == 0 || strcmp(pod->waiting, "CrashLoopBackOff") == 0);
    if (is_placed && !is_restarting &&
        now_ns - DL_MAX(since_ns, pod->since_ns) >= (is_progressing ? PROGRESSING_NS : STARTING_NS)) {
        op_pod_start_explain(pod, events, name, now_ns, text, sizeof text);
        op_problem_set(found, OP_PROBLEM_START_SLOW, "%s (kubectl describe pod %s)", text, name);
    }
}

void op_problem_of_pod(const struct op_pod *pod, const struct op_pod_events *events, const char *name, bool is_extra,
                       int64_t now_ns, struct op_problem *worst)
{
    struct op_problem found = {0};
    if (op_pod_is_overdue(pod, now_ns) && strcmp(events->warning_reason, "FailedKillPod") == 0 &&
        worst->kind == OP_PROBLEM_NONE) {
        op_problem_set(worst, OP_PROBLEM_STOP_SLOW,
                       "pod %s on node %s cannot be stopped: %s (restart or remove the node)", name, pod->node,
                       events->warning);
    }
    if (pod->is_leaving || pod->phase == OP_POD_SUCCEEDED || pod->phase == OP_POD_FAILED || pod->is_up) {
        return;
    }
    if (!is_extra) {
        find_unplaced(pod, events, name, now_ns, &found);
    }
    if (pod->kind == OP_LEARNER && pod->awaits_claim && op_pod_events_claim_failure(events, "not found") != NULL) {
        op_problem_set(&found, OP_PROBLEM_UNSCHEDULABLE, "pod %s: %s (create that ResourceClaimTemplate)", name,
                       events->other);
    }
    if (pod->is_gated && !is_extra) {
        op_problem_set(&found, OP_PROBLEM_QUEUED, "pod %s waits at scheduling gate %s (%s)", name, pod->message,
                       advice_on_gate(pod));
    }
    /* A syncer that has ended with its job, even with a failure, is started again until its StatefulSet is gone. */
    bool has_result = pod->kind == OP_SYNCER && dl_status_result_parse(pod->last_word) != DL_STATUS_RESULT_NONE;
    bool is_backing_off = strcmp(pod->waiting, "CrashLoopBackOff") == 0;
    bool is_done = pod->has_ended && (pod->code == 0 || has_result) && is_backing_off;
    for (size_t i = 0; i < DL_COUNT_OF(waits) && !is_done; i++) {
        if (strcmp(pod->waiting, waits[i].waiting) == 0) {
            bool lacks_digest = waits[i].kind == OP_PROBLEM_IMAGE_PULL_FAILED && pod->names_digest;
            op_problem_set(&found, waits[i].kind, "pod %s: %s: %s (%s%s)", name, pod->waiting, pod->message,
                           advice_on(i, pod->message),
                           lacks_digest ? "; if the registry has deleted that digest, edit the template" : "");
        }
    }
    /* The kernel leaves a process no last words, so the end of its log would mislead. */
    if (pod->is_out_of_memory && (is_backing_off || (pod->kind == OP_SYNCER && pod->waiting[0] == 0))) {
        op_problem_set(
            &found, OP_PROBLEM_CRASH_LOOP,
            "pod %s: it ran out of memory (OOMKilled; raise the memory that its template requests and allows)", name);
    }
    if (found.kind == OP_PROBLEM_NONE) {
        find_slow_start(pod, events, name, now_ns, &found);
    }
    if (found.kind > worst->kind) {
        *worst = found;
    }
}

int64_t op_syncer_expected_from_ns(const struct op_pod *pod, const struct op_pod_events *events, bool is_booting,
                                   int64_t now_ns)
{
    if (pod->is_leaving || pod->is_up) {
        return pod->is_leaving ? INT64_MAX : now_ns;
    }
    if (pod->node[0] == 0) {
        /* Cluster Autoscaler says nothing about a pod that fits a node which is booting already. */
        bool may_fit = is_booting && !op_pod_waits_for_volume(pod) && !op_pod_events_is_refused(events);
        return may_fit || now_ns < op_pod_events_node_due_ns(events) ? now_ns : INT64_MAX;
    }
    bool has_failed = pod->has_ended || op_pod_events_has_other_failure(events) ||
                      (events->warning_ns > events->pulling_ns && events->warning_ns > events->pulled_ns);
    for (size_t i = 0; i < DL_COUNT_OF(waits); i++) {
        has_failed = has_failed || strcmp(pod->waiting, waits[i].waiting) == 0;
    }
    return has_failed ? INT64_MAX : DL_MAX(pod->created_ns, pod->placed_ns) + FIRST_ERROR_NS;
}

void op_problem_of_warning(enum dl_warning_code code, const char *warning, struct op_problem *out)
{
    enum op_problem_kind kind = op_warning_kind(code);
    if (kind != OP_PROBLEM_NONE) {
        op_problem_set(out, kind, "%s", warning);
    }
}
