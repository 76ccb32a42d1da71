/* Reads Pods and Nodes into the projections of pod.h, and translates them into what the planner understands. */
#include "operator/reconcile/pod.h"

#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/agent.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/terms.h"
#include "common/text/json.h"
#include "common/text/quantity.h"
#include "common/text/time_text.h"
#include "operator/reconcile/claim.h"
#include "operator/reconcile/end_reasons.h"

#define HANG_SECONDS 90 /* The default of DILOCO_HANG_SECONDS, which scales the limit for joining too. */
#define JOIN_FACTOR 20
#define HANG_SECONDS_MAX 1e6

/* --- reading --- */

static const char *text_of(const cJSON *object, const char *key)
{
    return dl_json_text(object, key, "");
}

static void copy(char *out, size_t size, const char *text)
{
    snprintf(out, size, "%s", text);
}

static bool starts_with(const char *text, const char *start)
{
    return strncmp(text, start, strlen(start)) == 0;
}

static bool number_of(const cJSON *labels, const char *key, uint64_t *out)
{
    return dl_whole_parse(text_of(labels, key), UINT64_MAX, out);
}

static const cJSON *condition_of(const cJSON *status, const char *type)
{
    const cJSON *item;
    cJSON_ArrayForEach(item, dl_json_member(status, "conditions"))
    {
        if (strcmp(text_of(item, "type"), type) == 0) {
            return item;
        }
    }
    return NULL;
}

static bool is_true(const cJSON *condition)
{
    return strcmp(text_of(condition, "status"), "True") == 0;
}

/* Reads which of its learner's pods it is. A pod without these labels is alone. */
static bool read_rank(const cJSON *labels, struct op_pod *out)
{
    uint64_t rank = 0, pods = 1;
    out->is_gang = dl_json_member(labels, OP_LABEL_PODS) != NULL;
    if (out->is_spare) {
        bool is_valid = number_of(labels, OP_LABEL_RANK, &rank) && rank < DL_SPEC_PODS_MAX;
        out->rank = (uint32_t)rank;
        return is_valid;
    }
    if (out->is_gang && (!number_of(labels, OP_LABEL_RANK, &rank) || !number_of(labels, OP_LABEL_PODS, &pods))) {
        return false;
    }
    out->rank = (uint32_t)rank;
    out->pods = (uint32_t)pods;
    return rank < pods && pods <= DL_SPEC_PODS_MAX;
}

static bool read_identity(const cJSON *metadata, struct op_pod *out)
{
    const cJSON *labels = dl_json_member(metadata, "labels");
    const char *role = text_of(labels, OP_LABEL_ROLE);
    uint64_t id = 0;
    out->incarnation = 1;
    copy(out->job_uid, sizeof out->job_uid, text_of(labels, OP_LABEL_JOB_UID));
    copy(out->uid, sizeof out->uid, text_of(metadata, "uid"));
    copy(out->pool, sizeof out->pool, text_of(labels, OP_LABEL_POOL));
    if (out->is_spare != (strcmp(role, OP_ROLE_SPARE) == 0)) {
        return false;
    }
    if (strcmp(role, "syncer") == 0) { /* A StatefulSet's pod has its shard at the end of its name. */
        const char *dash = strrchr(text_of(metadata, "name"), '-');
        out->kind = OP_SYNCER;
        id = dash != NULL && dash[1] >= '0' && dash[1] <= '9' ? strtoull(dash + 1, NULL, 10) : UINT64_MAX;
    } else if (strcmp(role, "learner") == 0 || out->is_spare) {
        out->kind = OP_LEARNER;
        if (!number_of(labels, OP_LABEL_LEARNER, &id) || !number_of(labels, OP_LABEL_INCARNATION, &out->incarnation) ||
            !read_rank(labels, out)) {
            return false;
        }
    } else if (strcmp(role, "evaluator") == 0) {
        out->kind = OP_EVALUATOR;
        if (!number_of(labels, OP_LABEL_INCARNATION, &out->incarnation)) {
            return false;
        }
    } else {
        return false;
    }
    out->id = (uint32_t)id;
    return id < DL_SPEC_LEARNERS_MAX && out->incarnation > 0 && out->job_uid[0] != 0;
}

static enum op_pod_phase phase_of(const char *name)
{
    static const char *const names[] = {"Pending", "Running", "Succeeded", "Failed", "Unknown"};
    for (size_t i = 0; i < DL_COUNT_OF(names); i++) {
        if (strcmp(name, names[i]) == 0) {
            return (enum op_pod_phase)i;
        }
    }
    return OP_POD_PENDING; /* The pod was just created and has no status yet. */
}

/* Returns the line of a log without its time, where it has one. */
static const char *after_time(const char *line)
{
    size_t time = strcspn(line, " \r\n");
    bool has_time = time > 19 && line[4] == '-' && line[10] == 'T' && line[time] == ' ';
    return has_time ? line + time + 1 : line;
}

/* Copies the line at the end of a log that says most: the last one that reports an error, else the last one. */
static void copy_last_words(char *out, size_t size, const char *text)
{
    const char *best = "";
    bool has_error = false;
    for (const char *line = text; *line != 0; line += strcspn(line, "\r\n"), line += strspn(line, "\r\n")) {
        const char *words = after_time(line);
        bool is_error = strncmp(words, "error ", 6) == 0;
        if (strcspn(words, "\r\n") > 0 && (is_error || !has_error)) {
            best = words;
            has_error = is_error;
        }
    }
    snprintf(out, size, "%.*s", (int)DL_MIN(strcspn(best, "\r\n"), size - 1), best);
}

static void read_end(const cJSON *terminated, struct op_pod *out)
{
    out->has_ended = true;
    out->code = (int)dl_json_u32(terminated, "exitCode", 0);
    copy(out->exit_reason, sizeof out->exit_reason, text_of(terminated, "reason"));
    out->is_out_of_memory = strcmp(out->exit_reason, "OOMKilled") == 0;
    const char *message = text_of(terminated, "message");
    copy_last_words(out->message, sizeof out->message, message);
    if (!out->has_failed_init) {
        size_t length = strcspn(message, "\r\n");
        snprintf(out->last_word, sizeof out->last_word, "%.*s", (int)DL_MIN(length, sizeof out->last_word - 1),
                 message);
    }
}

/* Finds the status of our container: the one with this name, else the first. */
static const cJSON *container_status(const cJSON *status, const char *name)
{
    const cJSON *statuses = dl_json_member(status, "containerStatuses"), *item;
    cJSON_ArrayForEach(item, statuses)
    {
        if (strcmp(text_of(item, "name"), name) == 0) {
            return item;
        }
    }
    return cJSON_IsArray(statuses) ? statuses->child : NULL;
}

const char *op_pod_output(const cJSON *object, const struct op_pod *pod)
{
    const char *name = op_kind_name(pod->is_evaluator_script ? OP_LEARNER : pod->kind);
    const cJSON *container = container_status(dl_json_member(object, "status"), name);
    const cJSON *ended = dl_json_member(dl_json_member(container, "state"), "terminated");
    ended = ended != NULL ? ended : dl_json_member(dl_json_member(container, "lastState"), "terminated");
    return pod->has_failed_init ? "" : text_of(ended, "message");
}

static void read_container(const cJSON *container, struct op_pod *out)
{
    const cJSON *state = dl_json_member(container, "state"), *last = dl_json_member(container, "lastState");
    const cJSON *running = dl_json_member(state, "running"), *waiting = dl_json_member(state, "waiting");
    const cJSON *ended = dl_json_member(state, "terminated");
    out->restarts = dl_json_u32(container, "restartCount", 0);
    if (dl_json_member(last, "terminated") != NULL) {
        read_end(dl_json_member(last, "terminated"), out);
    }
    if (ended != NULL) {
        read_end(ended, out);
        /* The restart policy is Never for the pods of a gang, OnFailure for other workers, and Always for syncers. */
        out->is_done = out->kind != OP_SYNCER && (out->is_gang || out->code == 0);
        out->started_ns = dl_time_or_zero(text_of(ended, "startedAt"));
        out->since_ns = dl_time_or_zero(text_of(ended, "finishedAt"));
    } else if (running != NULL) {
        out->is_up = true;
        out->started_ns = dl_time_or_zero(text_of(running, "startedAt"));
        out->since_ns = out->started_ns;
    } else if (waiting != NULL) {
        copy(out->waiting, sizeof out->waiting, text_of(waiting, "reason"));
        if (!out->has_ended || out->message[0] == 0) {
            copy(out->message, sizeof out->message, text_of(waiting, "message"));
        }
        const cJSON *before = dl_json_member(last, "terminated");
        out->started_ns = dl_time_or_zero(text_of(before, "startedAt"));
        out->since_ns = dl_time_or_zero(text_of(before, "finishedAt"));
    }
}

static bool has_failed_in(const cJSON *container, const char *state)
{
    return dl_json_u32(dl_json_member(dl_json_member(container, state), "terminated"), "exitCode", 0) != 0;
}

/* Whether a container is waiting only for the init containers before it. */
static bool awaits_init(const cJSON *container)
{
    return strcmp(text_of(dl_json_member(dl_json_member(container, "state"), "waiting"), "reason"),
                  "PodInitializing") == 0;
}

/* Reads the init container that keeps ours from starting. They start in order, so it is the last one that was tried. */
static void read_init_containers(const cJSON *status, struct op_pod *out)
{
    const cJSON *item, *blocking = NULL;
    cJSON_ArrayForEach(item, dl_json_member(status, "initContainerStatuses"))
    {
        blocking = awaits_init(item) ? blocking : item;
    }
    const cJSON *state = dl_json_member(blocking, "state");
    out->has_failed_init = has_failed_in(blocking, dl_json_member(state, "terminated") != NULL ? "state" : "lastState");
    out->runs_init = dl_json_member(state, "running") != NULL;
    if (!out->has_failed_init && dl_json_member(state, "waiting") == NULL) {
        if (out->runs_init) {
            snprintf(out->message, sizeof out->message, "init container %.48s", text_of(blocking, "name"));
        }
        return;
    }
    char message[OP_POD_MESSAGE_MAX];
    read_container(blocking, out);
    out->is_retrying_init = out->is_up;
    out->is_up = out->is_done = false;
    copy(message, sizeof message, out->message);
    snprintf(out->message, sizeof out->message, "init container %.48s%s%.170s", text_of(blocking, "name"),
             message[0] != 0 ? ": " : "", message);
}

/* A sidecar that is not ready makes the pod unready, but says nothing about our container. */
static bool is_ready(const cJSON *status, const cJSON *container)
{
    const cJSON *ready = condition_of(status, "Ready");
    return is_true(ready) || (strcmp(text_of(ready, "reason"), "ContainersNotReady") == 0 &&
                              cJSON_IsTrue(dl_json_member(container, "ready")));
}

static void read_gates(const cJSON *spec, struct op_pod *out)
{
    const cJSON *gate = cJSON_GetArrayItem(dl_json_member(spec, "schedulingGates"), 0);
    if (gate != NULL) {
        out->is_gated = true;
        copy(out->message, sizeof out->message, text_of(gate, "name"));
    }
}

static void read_placement(const cJSON *status, struct op_pod *out)
{
    const cJSON *scheduled = condition_of(status, "PodScheduled");
    out->placed_ns = is_true(scheduled) ? dl_time_or_zero(text_of(scheduled, "lastTransitionTime")) : 0;
    if (scheduled == NULL || is_true(scheduled) || strcmp(text_of(scheduled, "reason"), "Unschedulable") != 0) {
        return;
    }
    out->is_unschedulable = true;
    out->is_nominated = text_of(status, "nominatedNodeName")[0] != 0;
    out->since_ns = dl_time_or_zero(text_of(scheduled, "lastTransitionTime"));
    const char *message = text_of(scheduled, "message");
    copy(out->message, sizeof out->message, message);
    /* The scheduler names each node's first obstacle. It checks resources, then affinity, and then devices. */
    out->has_unmet_affinity = strstr(message, "didn't match pod affinity") != NULL &&
                              strstr(message, "Insufficient") == NULL && strstr(message, "cannot allocate") == NULL;
    /* The scheduler has used both wordings. */
    out->is_far_from_volume = strstr(message, "volume node affinity conflict") != NULL ||
                              strstr(message, "didn't match PersistentVolume's node affinity") != NULL;
}

void op_pod_read_state(const cJSON *object, struct op_pod *out)
{
    const cJSON *metadata = dl_json_member(object, "metadata"), *status = dl_json_member(object, "status");
    copy(out->node, sizeof out->node, text_of(dl_json_member(object, "spec"), "nodeName"));
    copy(out->address, sizeof out->address, text_of(status, "podIP"));
    out->phase = phase_of(text_of(status, "phase"));
    out->created_ns = dl_time_or_zero(text_of(metadata, "creationTimestamp"));
    out->is_leaving = cJSON_IsString(dl_json_member(metadata, "deletionTimestamp"));
    out->leave_due_ns = dl_time_or_zero(text_of(metadata, "deletionTimestamp"));
    out->avoids_nodes = dl_json_member(dl_json_member(metadata, "annotations"), OP_ANNOTATION_AVOIDS) != NULL;
    const cJSON *disruption = condition_of(status, "DisruptionTarget");
    out->is_disrupted = is_true(disruption);
    read_placement(status, out);
    read_gates(dl_json_member(object, "spec"), out);
    out->may_have_been_gated = dl_json_member(dl_json_member(metadata, "labels"), OP_LABEL_KUEUE_MANAGED) != NULL ||
                               dl_json_u64(metadata, "generation", 1) > 1;
    bool is_export = strcmp(text_of(dl_json_member(metadata, "labels"), OP_LABEL_COMPONENT), OP_COMPONENT_EXPORT) == 0;
    const char *learner = op_kind_name(OP_LEARNER);
    out->is_evaluator_script =
        out->kind == OP_EVALUATOR && strcmp(text_of(container_status(status, learner), "name"), learner) == 0;
    const cJSON *container = container_status(status, is_export                  ? OP_COMPONENT_EXPORT
                                                      : out->is_evaluator_script ? learner
                                                                                 : op_kind_name(out->kind));
    if (container != NULL) {
        read_container(container, out);
    }
    if (container == NULL || awaits_init(container)) {
        read_init_containers(status, out);
    }
    out->is_ready = is_ready(status, container);
    copy(out->reason, sizeof out->reason, text_of(status, "reason"));
    if (out->reason[0] == 0 && out->is_disrupted) {
        copy(out->reason, sizeof out->reason, text_of(disruption, "reason"));
    }
    /* The reasons for a refusal are many, and include one for each kind of resource. */
    out->was_refused = out->phase == OP_POD_FAILED && starts_with(text_of(status, "message"), "Pod was rejected");
    const char *verdict = dl_json_text(status, "message", out->is_disrupted ? text_of(disruption, "message") : "");
    if ((out->phase == OP_POD_FAILED || out->is_done) && verdict[0] != 0 &&
        (out->message[0] == 0 || out->reason[0] != 0)) {
        copy(out->message, sizeof out->message, verdict);
    }
    out->since_ns = out->since_ns != 0 ? out->since_ns : out->created_ns;
    out->started_ns = out->started_ns != 0 ? out->started_ns : out->created_ns;
}

static uint32_t read_join_seconds(const cJSON *spec)
{
    double seconds = HANG_SECONDS;
    const cJSON *container, *variable;
    cJSON_ArrayForEach(container, dl_json_member(spec, "containers"))
    {
        cJSON_ArrayForEach(variable, dl_json_member(container, "env"))
        {
            if (strcmp(text_of(variable, "name"), "DILOCO_HANG_SECONDS") == 0) {
                seconds = strtod(text_of(variable, "value"), NULL);
            }
        }
    }
    return seconds > 0 ? (uint32_t)(JOIN_FACTOR * DL_MIN(seconds, HANG_SECONDS_MAX)) : 0;
}

static void read_syncer(const cJSON *object, struct op_pod *out)
{
    const cJSON *item;
    cJSON_ArrayForEach(item, dl_json_member(dl_json_member(object, "spec"), "volumes"))
    {
        if (strcmp(text_of(item, "name"), OP_STATE_VOLUME) == 0) {
            out->claim = op_claim_number(text_of(dl_json_member(item, "persistentVolumeClaim"), "claimName"));
        }
    }
    cJSON_ArrayForEach(item, dl_json_member(dl_json_member(object, "metadata"), "ownerReferences"))
    {
        out->is_direct = out->is_direct || strcmp(text_of(item, "kind"), DL_SPEC_KIND) == 0;
    }
}

static void read_agent(const cJSON *object, struct op_pod *out)
{
    const cJSON *spec = dl_json_member(object, "spec");
    const cJSON *annotations = dl_json_member(dl_json_member(object, "metadata"), "annotations");
    const char *order = text_of(annotations, OP_ANNOTATION_ORDER);
    out->has_agent = out->is_gang && order[0] != 0;
    out->is_released = out->has_agent && strncmp(order, DL_AGENT_STOP, strlen(DL_AGENT_STOP)) == 0;
    if (!out->has_agent || !number_of(annotations, OP_ANNOTATION_TOKEN, &out->token_generation)) {
        out->token_generation = out->incarnation;
    }
    out->grace_seconds = dl_json_u32(spec, "terminationGracePeriodSeconds", 0);
    copy(out->hostname, sizeof out->hostname, text_of(spec, "hostname"));
    int64_t assigned_ns = dl_time_or_zero(text_of(annotations, OP_ANNOTATION_ASSIGNED));
    out->started_ns = DL_MAX(out->started_ns, assigned_ns);
    out->since_ns = DL_MAX(out->since_ns, assigned_ns);
}

static void read_image(const cJSON *object, struct op_pod *out)
{
    const cJSON *annotations = dl_json_member(dl_json_member(object, "metadata"), "annotations"), *item, *own = NULL;
    cJSON_ArrayForEach(item, dl_json_member(dl_json_member(object, "spec"), "containers"))
    {
        own = strcmp(text_of(item, "name"), op_kind_name(OP_LEARNER)) == 0 ? item : own;
    }
    out->image = op_image_read(own, container_status(dl_json_member(object, "status"), op_kind_name(OP_LEARNER)));
    const cJSON *resources = dl_json_member(own, "resources");
    out->has_devices = cJSON_GetArraySize(dl_json_member(resources, "claims")) > 0;
    cJSON_ArrayForEach(item, dl_json_member(resources, "limits"))
    {
        out->has_devices = out->has_devices || (item->string != NULL && strchr(item->string, '/') != NULL);
    }
    out->names_digest = strchr(text_of(own, "image"), '@') != NULL;
    out->unpinned_template = strtoull(text_of(annotations, OP_ANNOTATION_UNPINNED), NULL, 16);
    out->lacks_image_note = out->unpinned_template != 0 && out->image.origin != OP_IMAGE_UNKNOWN &&
                            strcmp(text_of(annotations, OP_ANNOTATION_IMAGE), out->image.digest) != 0;
}

int32_t op_pod_priority(const cJSON *pod_spec)
{
    return (int32_t)dl_json_double(pod_spec, "priority", 0);
}

static enum op_gpu_fault read_gpu_fault(const cJSON *container)
{
    enum op_gpu_fault fault = OP_GPU_SOUND;
    const cJSON *resource, *device;
    cJSON_ArrayForEach(resource, dl_json_member(container, "allocatedResourcesStatus"))
    {
        bool is_claimed = starts_with(text_of(resource, "name"), "claim:");
        cJSON_ArrayForEach(device, dl_json_member(resource, "resources"))
        {
            if (dl_json_is(device, "health", "Unhealthy")) {
                fault = DL_MAX(fault, is_claimed ? OP_GPU_BROKEN : OP_GPU_RETIRED);
            }
        }
    }
    return fault;
}

static void read_devices(const cJSON *object, struct op_pod *out)
{
    const cJSON *spec = dl_json_member(object, "spec"), *status = dl_json_member(object, "status"), *item;
    const char *class = text_of(spec, "priorityClassName");
    int templated = 0;
    out->priority = op_pod_priority(spec);
    out->priority_class = dl_hash64(class, strlen(class), 0);
    out->gpu_fault = read_gpu_fault(container_status(status, op_kind_name(OP_LEARNER)));
    cJSON_ArrayForEach(item, dl_json_member(spec, "resourceClaims"))
    {
        templated += dl_json_member(item, "resourceClaimTemplateName") != NULL;
    }
    out->awaits_claim =
        out->node[0] == 0 && cJSON_GetArraySize(dl_json_member(status, "resourceClaimStatuses")) < templated;
}

static bool read_pod(const cJSON *object, bool is_spare, struct op_pod *out)
{
    *out = (struct op_pod){.is_spare = is_spare};
    if (!read_identity(dl_json_member(object, "metadata"), out)) {
        return false;
    }
    const cJSON *metadata = dl_json_member(object, "metadata");
    out->template_digest =
        out->kind == OP_SYNCER
            ? op_revision_digest(text_of(dl_json_member(metadata, "labels"), OP_LABEL_REVISION))
            : strtoull(text_of(dl_json_member(metadata, "annotations"), OP_ANNOTATION_TEMPLATE), NULL, 16);
    out->revision = strtoull(text_of(dl_json_member(metadata, "annotations"), OP_ANNOTATION_REVISION), NULL, 16);
    out->has_term =
        out->kind == OP_SYNCER &&
        dl_terms_read(text_of(dl_json_member(metadata, "annotations"), OP_ANNOTATION_TERMS), out->id, &out->term);
    out->join_seconds = read_join_seconds(dl_json_member(object, "spec"));
    if (out->kind == OP_SYNCER) {
        read_syncer(object, out);
    }
    op_pod_read_state(object, out);
    read_agent(object, out);
    read_image(object, out);
    read_devices(object, out);
    return true;
}

bool op_pod_read(const cJSON *object, struct op_pod *out)
{
    return read_pod(object, false, out);
}

bool op_spare_read(const cJSON *object, struct op_pod *out)
{
    return read_pod(object, true, out);
}

uint64_t op_revision_digest(const char *revision)
{
    return revision[0] != 0 ? dl_hash64(revision, strlen(revision), 0) : 0;
}

bool op_pod_is_outdated(const struct op_pod *pod, uint64_t template_digest)
{
    bool is_known = pod->template_digest != 0 && template_digest != 0;
    return is_known && pod->template_digest != template_digest && pod->phase == OP_POD_PENDING && !pod->is_up;
}

/* --- nodes --- */

const struct op_spot_label op_spot_labels[] = {
    {"cloud.google.com/gke-spot", "true", false},         {"cloud.google.com/gke-preemptible", "true", false},
    {"cloud.google.com/gke-provisioning", "spot", false}, {"eks.amazonaws.com/capacityType", "SPOT", false},
    {"karpenter.sh/capacity-type", "spot", false},        {"kubernetes.azure.com/scalesetpriority", "spot", true},
};
const uint32_t op_spot_label_count = DL_COUNT_OF(op_spot_labels);

/* Taints that come shortly before a node goes. A `*` at the end stands for anything. */
static const char *const vanishing_taints[] = {
    "cloud.google.com/impending-node-termination",   /* GKE: spot and preemptible VMs. */
    "karpenter.sh/disrupted",                        /* Karpenter 1. */
    "karpenter.sh/disruption",                       /* Karpenter before. */
    "aws-node-termination-handler/*",                /* EKS without Karpenter. */
    "remediator.kubernetes.azure.com/unschedulable", /* AKS. */
    "kubernetes.azure.com/scheduled-event*",
    "ToBeDeletedByClusterAutoscaler",
};

/* The others of these taints can be taken back, or come long before the node goes. */
static bool is_termination_taint(const char *key)
{
    return strcmp(key, "cloud.google.com/impending-node-termination") == 0 ||
           strcmp(key, "aws-node-termination-handler/spot-itn") == 0 ||
           strcmp(key, "aws-node-termination-handler/asg-lifecycle-termination") == 0;
}

static bool is_shutdown_taint(const char *key)
{
    return strcmp(key, "node.cloudprovider.kubernetes.io/shutdown") == 0 ||
           strcmp(key, "node.kubernetes.io/out-of-service") == 0;
}

static bool is_vanishing_taint(const char *key)
{
    for (size_t i = 0; i < DL_COUNT_OF(vanishing_taints); i++) {
        size_t length = strlen(vanishing_taints[i]);
        bool is_prefix = vanishing_taints[i][length - 1] == '*';
        if (is_prefix ? strncmp(key, vanishing_taints[i], length - 1) == 0 : strcmp(key, vanishing_taints[i]) == 0) {
            return true;
        }
    }
    return false;
}

/* AKS announces a preemption in a node condition, and its own drain often comes too late. One condition covers all of
 * Azure's scheduled events, with the kind first in its message. A freeze lasts seconds, and AKS has minutes to drain
 * the node before a reboot or redeployment. */
static bool has_azure_notice(const cJSON *status)
{
    static const char *const types[] = {"PreemptionScheduled", "PreemptScheduled", "TerminateScheduled"};
    const cJSON *any = condition_of(status, "VMEventScheduled");
    const char *message = is_true(any) ? text_of(any, "message") : "";
    bool has = starts_with(message, "Preempt") || starts_with(message, "Terminate");
    for (size_t i = 0; i < DL_COUNT_OF(types); i++) {
        has = has || is_true(condition_of(status, types[i]));
    }
    return has;
}

bool op_node_read(const cJSON *object, struct op_node *out)
{
    const cJSON *metadata = dl_json_member(object, "metadata"), *spec = dl_json_member(object, "spec"), *item;
    const cJSON *status = dl_json_member(object, "status"), *labels = dl_json_member(metadata, "labels");
    *out = (struct op_node){.is_ready = is_true(condition_of(status, "Ready"))};
    copy(out->name, sizeof out->name, text_of(metadata, "name"));
    out->since_ns = dl_time_or_zero(text_of(condition_of(status, "Ready"), "lastTransitionTime"));
    for (uint32_t i = 0; i < op_spot_label_count; i++) {
        out->is_spot = out->is_spot || strcmp(text_of(labels, op_spot_labels[i].key), op_spot_labels[i].value) == 0;
    }
    copy(out->mark, sizeof out->mark, text_of(labels, OP_LABEL_NODE));
    copy(out->zone, sizeof out->zone, text_of(labels, OP_LABEL_ZONE));
    copy(out->architecture, sizeof out->architecture, text_of(labels, "kubernetes.io/arch"));
    copy(out->host, sizeof out->host, text_of(labels, "kubernetes.io/hostname"));
    out->has_broken_gpu = dl_json_is(condition_of(status, "AcceleratedHardwareReady"), "status", "False"); /* EKS. */
    out->is_terminating = out->is_vanishing = has_azure_notice(status);
    cJSON_ArrayForEach(item, dl_json_member(spec, "taints"))
    {
        const char *key = text_of(item, "key");
        out->is_vanishing = out->is_vanishing || is_vanishing_taint(key) || is_shutdown_taint(key);
        out->is_terminating = out->is_terminating || is_termination_taint(key);
        out->is_shut_down = out->is_shut_down || (is_shutdown_taint(key) && !out->is_ready);
    }
    bool is_cordoned = cJSON_IsTrue(dl_json_member(spec, "unschedulable"));
    out->is_usable = out->is_ready && !is_cordoned && !out->is_vanishing;
    cJSON_ArrayForEach(item, dl_json_member(status, "allocatable"))
    {
        /* The digests are added up, since the order of the members means nothing. */
        const char *amount = cJSON_IsString(item) ? item->valuestring : "";
        const char *name = item->string != NULL ? item->string : ""; /* In a list they have none. */
        out->capacity += dl_hash64(amount, strlen(amount), dl_hash64(name, strlen(name), 0));
    }
    return out->name[0] != 0;
}

bool op_node_changes_capacity(const struct op_node *before, const struct op_node *after)
{
    bool was = before != NULL && before->is_usable, is = after != NULL && after->is_usable;
    return was != is || (was && before->capacity != after->capacity);
}

bool op_syncer_is_stranded(const struct op_pod *pod, const struct op_node *node)
{
    bool is_evicted_in_vain = pod->is_up && !pod->is_ready && strcmp(pod->reason, "DeletionByTaintManager") == 0;
    return pod->kind == OP_SYNCER && (node != NULL ? !node->is_ready : is_evicted_in_vain);
}

/* --- what it means --- */

/* The pod's reason says more than its container's. A learner exits with 0 on SIGTERM, so that code proves nothing. */
static const struct op_end_reason *find_end_reason(const struct op_pod *pod)
{
    bool is_over = pod->phase == OP_POD_FAILED || pod->is_done;
    const struct op_end_reason *found = is_over ? op_end_reason_find(pod->reason, pod->message) : NULL;
    return found != NULL ? found : op_end_reason_find(pod->exit_reason, "");
}

static void set_end(const struct op_pod *pod, struct op_instance *out)
{
    out->end = OP_END_EXIT;
    /* Our exit codes mean nothing to an init container: any failure of its own is an ordinary crash. */
    out->code = pod->has_failed_init && pod->code < 128 ? 1 : pod->code;
    bool has_failed = pod->phase == OP_POD_FAILED || (pod->is_done && pod->code != 0);
    const struct op_end_reason *known = find_end_reason(pod);
    if (known != NULL) {
        out->end = known->end;
    } else if (has_failed && (pod->is_disrupted || pod->was_refused || !pod->has_ended)) {
        out->end = OP_END_EVICTED; /* It was ended from outside, for a reason that this table does not know. */
    } else if (pod->is_released) {
        out->end = OP_END_DELETED;
    } else if (pod->restarts > 0 && !pod->has_ended) {
        /* The kubelet may drop lastState along with the dead container. An unknown end is no exit with 0, which from
         * a syncer would end the job. */
        out->end = OP_END_DELETED;
    }
}

enum op_gpu_fault op_pod_gpu_fault(const struct op_pod *pod, const struct op_node *node)
{
    return pod->has_devices && node != NULL && node->has_broken_gpu ? OP_GPU_BROKEN : pod->gpu_fault;
}

bool op_pod_keeps_node(const struct op_pod *pod, const struct op_node *node)
{
    return op_end_reason_find(pod->reason, "") == NULL && pod->node[0] != 0 && !pod->was_refused && !pod->is_leaving &&
           !pod->is_disrupted && pod->phase != OP_POD_UNKNOWN && op_pod_gpu_fault(pod, node) == OP_GPU_SOUND &&
           (node == NULL || node->is_usable);
}

/* Whether a pod is lost with its node. While the learner still talks to the syncers it lives, whatever is said of its
 * node. One that never talked shares the fate of its node. */
static bool is_lost(const struct op_pod *pod, const struct op_pod_context *context)
{
    bool is_silent = context->is_silent || pod->phase == OP_POD_UNKNOWN || strcmp(pod->reason, "NodeLost") == 0 ||
                     (context->node != NULL && !context->node->is_ready && pod->node[0] != 0);
    bool is_heard = context->learner != NULL && context->learner->link == DL_LINK_CONNECTED;
    if (!is_silent || (context->syncers_heard && is_heard)) {
        return false;
    }
    /* When the syncers cannot be heard, only the cluster's own verdict counts: it removes the pod. */
    return context->syncers_heard || pod->is_leaving || pod->phase == OP_POD_UNKNOWN;
}

/* Whether the container has failed in its place too often, or for a reason that no restart removes. */
static bool is_beyond_restarts(const struct op_pod *pod)
{
    if (pod->has_failed_init) {
        return pod->kind != OP_SYNCER && !pod->is_retrying_init && pod->restarts >= OP_IN_PLACE_RESTARTS_MAX;
    }
    bool is_final = pod->has_ended && (pod->code == 2 || pod->code == 3) && !pod->is_out_of_memory;
    return pod->kind != OP_SYNCER && !pod->is_up && pod->has_ended && pod->phase == OP_POD_RUNNING &&
           (is_final || pod->restarts >= OP_IN_PLACE_RESTARTS_MAX);
}

static enum op_instance_state state_of(const struct op_pod *pod, const struct op_pod_context *context)
{
    if (pod->phase == OP_POD_SUCCEEDED || pod->phase == OP_POD_FAILED) {
        return OP_ENDED;
    }
    if (is_lost(pod, context)) {
        return OP_LOST;
    }
    if (pod->is_leaving) {
        return OP_TERMINATING;
    }
    if (pod->is_done || is_beyond_restarts(pod)) {
        return OP_ENDED;
    }
    if (pod->is_released) {
        return context->is_idle ? OP_ENDED : OP_TERMINATING;
    }
    if (pod->is_up) {
        return OP_RUNNING;
    }
    return pod->node[0] == 0 ? OP_PENDING : OP_STARTING;
}

/* A later pod tolerates the taint, so its replacement could land on the same node again and again. */
static bool has_notice(const struct op_pod *pod, const struct op_node *node)
{
    return node != NULL && node->is_terminating && pod->created_ns <= node->notice_ns;
}

/* Whether the pod's own node has ended it, as it may do to every replacement: at admission, under pressure, or after a
 * failed probe. */
static bool is_rejected(const struct op_pod *pod, const struct op_instance *instance)
{
    const struct op_end_reason *known = find_end_reason(pod);
    bool is_killed =
        instance->end == OP_END_EXIT && instance->code > 128 && !op_end_is_crash(OP_END_EXIT, instance->code);
    enum op_node_blame blame = known != NULL ? known->blame : is_killed ? OP_BLAME_BEFORE_FIRST_STEP : OP_BLAME_NEVER;
    bool is_early = instance->state == OP_ENDED && instance->step == 0 && !pod->is_leaving;
    return pod->was_refused || blame == OP_BLAME_ALWAYS || (blame == OP_BLAME_BEFORE_FIRST_STEP && is_early);
}

void op_pod_instance(const struct op_pod *pod, const struct op_pod_context *context, struct op_instance *out)
{
    *out = (struct op_instance){
        .kind = pod->kind,
        .pool = context->pool,
        .id = pod->id,
        .incarnation = pod->incarnation,
        .state = state_of(pod, context),
        .since_ns = pod->since_ns,
        .started_ns = pod->started_ns,
        .ready = pod->is_ready,
        .has_joined = context->learner != NULL,
        .is_absent = pod->kind == OP_LEARNER && context->syncers_heard && context->learner == NULL,
        .is_watched = pod->kind == OP_LEARNER && context->syncers_heard,
        .step = context->learner != NULL ? context->learner->step : 0,
        .join_ns = pod->join_seconds * INT64_C(1000000000),
        .disrupted = pod->is_disrupted || (context->node != NULL && context->node->is_vanishing),
        .has_notice = has_notice(pod, context->node),
        .unschedulable = pod->is_unschedulable,
        .awaits_claim = pod->awaits_claim && !pod->is_leaving,
        .gpu_fault = op_pod_gpu_fault(pod, context->node),
        .faulty_node = pod->node,
        .restarts = pod->restarts,
        .may_return = is_beyond_restarts(pod) || (pod->is_done && pod->phase == OP_POD_RUNNING),
        .node = pod->node,
        .avoids_nodes = pod->avoids_nodes,
        .is_outdated = pod->kind != OP_SYNCER && op_pod_is_outdated(pod, context->template_digest),
        .pods = pod->pods,
        .size = pod->pods,
        .room = op_pod_keeps_node(pod, context->node) && !context->is_silent ? 1 : 0,
    };
    set_end(pod, out);
    out->is_rejected = is_rejected(pod, out);
    const struct dl_learner_status *learner = context->learner;
    if (learner != NULL) {
        out->connected = learner->link == DL_LINK_CONNECTED;
        out->has_merged = learner->pushes_merged > 0;
        out->delivery = (struct op_delivery){.merged = learner->pushes_merged,
                                             .refused = learner->pushes_refused,
                                             .has_loss = learner->is_loss_infinite || !isnan(learner->loss),
                                             .loss = learner->is_loss_infinite ? INFINITY : learner->loss};
        out->lacks_state = learner->lacks_state;
        out->is_main = learner->is_main;
        out->is_paused = learner->is_paused;
        out->behind = learner->behind;
        out->tokens_per_second = learner->tokens_per_second;
    }
}
