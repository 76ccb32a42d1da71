/* Folds Kubernetes events into what is known about a pod's start (see pod_events.h). */
#include "operator/reconcile/pod_events.h"

#include <stdio.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/text/time_text.h"

/* Reporters use either the older fields of an Event or the newer ones. */
static int64_t time_of(const cJSON *event)
{
    int64_t older_ns = dl_time_or_zero(dl_json_text(event, "lastTimestamp", ""));
    int64_t newer_ns = dl_time_or_zero(dl_json_text(dl_json_member(event, "series"), "lastObservedTime", ""));
    newer_ns = newer_ns != 0 ? newer_ns : dl_time_or_zero(dl_json_text(event, "eventTime", ""));
    return DL_MAX(older_ns, newer_ns);
}

static bool is_from(const cJSON *event, const char *part)
{
    return strstr(dl_json_text(dl_json_member(event, "source"), "component", ""), part) != NULL ||
           strstr(dl_json_text(event, "reportingComponent", ""), part) != NULL;
}

/* Karpenter's consolidation simulates pending pods too, and reports one that fits a booting node as a failure. */
static bool is_promise(const cJSON *event, const char *message)
{
    return dl_json_is(event, "reason", "TriggeredScaleUp") || dl_json_is(event, "reason", "Nominated") ||
           (dl_json_is(event, "reason", "FailedScheduling") &&
            strstr(message, "would schedule against uninitialized") != NULL);
}

/* Managed builds of Karpenter have other names, but the same wording. */
static bool is_refusal(const cJSON *event, const char *message)
{
    static const char karpenter[] = "Failed to schedule pod";
    return dl_json_is(event, "reason", "NotTriggerScaleUp") || dl_json_is(event, "reason", "FailedScaleUp") ||
           (dl_json_is(event, "reason", "FailedScheduling") && strncmp(message, karpenter, strlen(karpenter)) == 0);
}

static void add_promise(struct op_pod_events *events, int64_t at_ns)
{
    bool is_first = events->first_promise_ns <= events->refusal_ns || at_ns < events->first_promise_ns;
    events->first_promise_ns = is_first && at_ns > events->refusal_ns ? at_ns : events->first_promise_ns;
    events->promise_ns = DL_MAX(events->promise_ns, at_ns);
}

static void add_refusal(struct op_pod_events *events, int64_t at_ns, const char *message)
{
    if (at_ns >= events->refusal_ns) {
        events->refusal_ns = at_ns;
        events->first_promise_ns = events->first_promise_ns > at_ns ? events->first_promise_ns : events->promise_ns;
        snprintf(events->refusal, sizeof events->refusal, "%s", message);
    }
}

static bool is_evicted(const struct op_pod_events *events)
{
    return strcmp(events->warning_reason, "Evicted") == 0;
}

void op_pod_events_restore_reason(const struct op_pod_events *events, struct op_pod *pod)
{
    if (is_evicted(events) && pod->kind != OP_SYNCER && pod->reason[0] == 0) {
        memcpy(pod->reason, events->warning_reason, sizeof pod->reason);
        memcpy(pod->message, events->warning, sizeof pod->message);
    }
}

static bool add_kubelets(struct op_pod_events *events, const cJSON *event, int64_t at_ns)
{
    const char *path = dl_json_text(dl_json_member(event, "involvedObject"), "fieldPath", "");
    uint64_t container = dl_hash64(path, strlen(path), 0);
    bool is_warning = dl_json_is(event, "type", "Warning");
    bool begins_pull = dl_json_is(event, "reason", "Pulling");
    bool ends_pull = dl_json_is(event, "reason", "Pulled") || (is_warning && dl_json_is(event, "reason", "Failed"));
    if (begins_pull && at_ns >= events->pulling_ns) {
        events->pulling_ns = at_ns;
        events->pulling_container = container;
    }
    if (ends_pull && at_ns >= events->pulled_ns) {
        events->pulled_ns = at_ns;
        events->pulled_container = container;
    }
    /* An eviction is final, and the warnings that follow are its effects. */
    if (is_warning && !is_evicted(events) && (at_ns >= events->warning_ns || dl_json_is(event, "reason", "Evicted"))) {
        events->warning_ns = at_ns;
        snprintf(events->warning_reason, sizeof events->warning_reason, "%s", dl_json_text(event, "reason", ""));
        snprintf(events->warning, sizeof events->warning, "%s", dl_json_text(event, "message", ""));
    }
    return begins_pull || ends_pull || is_warning;
}

/* Kubernetes' controllers name their failures so. */
static bool is_failure(const char *reason)
{
    return strncmp(reason, "Failed", strlen("Failed")) == 0;
}

/* Schedulers say the same in the pod's status. */
static bool add_others(struct op_pod_events *events, const cJSON *event, int64_t at_ns)
{
    const char *reason = dl_json_text(event, "reason", "");
    if (strcmp(reason, "SuccessfulAttachVolume") == 0) {
        /* Both events quote the volume's name. A volume that is attached may not be the one that has failed. */
        const char *volume = strchr(dl_json_text(event, "message", ""), '"');
        char quoted[OP_POD_MESSAGE_MAX];
        snprintf(quoted, sizeof quoted, "\"%.*s\"", volume != NULL ? (int)strcspn(volume + 1, "\"") : 0,
                 volume != NULL ? volume + 1 : "");
        bool is_same = strstr(events->other, quoted) != NULL;
        events->attached_ns = is_same ? DL_MAX(events->attached_ns, at_ns) : events->attached_ns;
        return is_same;
    }
    if (!dl_json_is(event, "type", "Warning") || strcmp(reason, "FailedScheduling") == 0 ||
        strcmp(reason, "Unschedulable") == 0) {
        return false;
    }
    if (is_failure(reason) == is_failure(events->other_reason) ? at_ns >= events->other_ns : is_failure(reason)) {
        events->other_ns = at_ns;
        snprintf(events->other_reason, sizeof events->other_reason, "%s", reason);
        const char *message = dl_json_text(event, "message", ""), *quota = strstr(message, "exceeded quota");
        snprintf(events->other, sizeof events->other, "%s", quota != NULL ? quota : message);
    }
    return true;
}

bool op_pod_events_add(struct op_pod_events *events, const cJSON *event)
{
    const char *message = dl_json_text(event, "message", "");
    int64_t at_ns = time_of(event);
    if (is_promise(event, message)) {
        add_promise(events, at_ns);
        return true;
    }
    if (is_refusal(event, message)) {
        add_refusal(events, at_ns, message);
        return true;
    }
    return is_from(event, "kubelet") ? add_kubelets(events, event, at_ns) : add_others(events, event, at_ns);
}

/* The kubelet turns to images only once all volumes are mounted. */
bool op_pod_events_has_other(const struct op_pod_events *events)
{
    return events->other_ns > DL_MAX(events->pulling_ns, events->pulled_ns) && events->other_ns > events->attached_ns;
}

bool op_pod_events_has_other_failure(const struct op_pod_events *events)
{
    return op_pod_events_has_other(events) && is_failure(events->other_reason);
}

int64_t op_pod_events_node_due_ns(const struct op_pod_events *events)
{
    return events->promise_ns > events->refusal_ns ? events->first_promise_ns + OP_NODE_PROVISION_NS : 0;
}

bool op_pod_events_is_refused(const struct op_pod_events *events)
{
    return events->refusal_ns != 0 && events->refusal_ns >= events->promise_ns;
}

bool op_pod_events_is_pulling(const struct op_pod_events *events)
{
    return events->pulling_ns > events->pulled_ns ||
           (events->pulling_ns == events->pulled_ns && events->pulling_container != events->pulled_container);
}

bool op_pod_is_coming(const struct op_pod *pod, const struct op_pod_events *events, int64_t now_ns)
{
    if (pod->node[0] == 0) {
        return now_ns < op_pod_events_node_due_ns(events);
    }
    return pod->phase == OP_POD_PENDING && op_pod_events_is_pulling(events) && now_ns < events->pulling_ns + OP_PULL_NS;
}

const char *op_pod_events_claim_failure(const struct op_pod_events *events, const char *words)
{
    return strcmp(events->other_reason, "FailedResourceClaimCreation") == 0 ? strstr(events->other, words) : NULL;
}

void op_pod_events_apply(const struct op_pod_events *events, struct op_instance *instance)
{
    instance->claim_refusal = instance->awaits_claim ? op_pod_events_claim_failure(events, "exceeded quota") : NULL;
    instance->node_due_ns = op_pod_events_node_due_ns(events);
    instance->is_refused = instance->state == OP_PENDING && op_pod_events_is_refused(events);
    instance->is_unsupported = instance->is_refused && strstr(events->refusal, "matchFields") != NULL;
    instance->is_pulling = instance->state == OP_STARTING && op_pod_events_is_pulling(events);
}

void op_instances_share_promises(struct op_instance *instances, uint32_t count)
{
    int64_t due_ns[OP_POOL_NONE + 1] = {0};
    for (const struct op_instance *it = instances; it < instances + count; it++) {
        if (it->kind == OP_LEARNER) {
            due_ns[it->pool] = DL_MAX(due_ns[it->pool], it->node_due_ns);
        }
    }
    for (struct op_instance *it = instances; it < instances + count; it++) {
        if (it->state != OP_PENDING) {
            it->node_due_ns = 0;
        } else if (it->kind == OP_LEARNER && it->node_due_ns == 0 && !it->is_refused) {
            it->node_due_ns = due_ns[it->pool];
        }
    }
}
