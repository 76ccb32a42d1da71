/* Renders what the pods of one learner need to work together, where a learner has several: names by which they find
 * each other, the variables that torchrun reads, and places near each other. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "operator/render/architecture.h"
#include "operator/render/objects_internal.h"
#include "operator/render/resources.h"

#define MASTER_PORT "29500" /* Where torchrun's processes meet: its own default. */
#define NUMBER_MAX 24
#define ADDRESS_MAX 256

static void add_number(cJSON *container, const char *name, uint32_t value)
{
    char number[NUMBER_MAX];
    snprintf(number, sizeof number, "%u", value);
    op_render_variable(container, name, number, NULL);
}

static void address_of(const struct op_render *render, const struct op_pod_id *pod, uint32_t rank, const char *service,
                       char out[ADDRESS_MAX])
{
    char host[OP_CHILD_NAME_MAX];
    op_pod_hostname(pod, rank, host);
    const char *name = rank == 0 && render->first_kept != NULL ? render->first_kept->hostname : host;
    snprintf(out, ADDRESS_MAX, "%.63s.%.63s.%.63s.svc", name, service, render->spec->namespace_name);
}

/* The hosts of a TPU slice find each other by these. GKE sets them only in the pods of an indexed Job. */
static void add_tpu_variables(const struct op_render *render, const struct op_pod_id *pod, const char *service,
                              cJSON *container)
{
    DL_AUTO_FREE char *hosts = calloc(pod->pods, ADDRESS_MAX);
    for (size_t rank = 0, used = 0; hosts != NULL && rank < pod->pods; rank++) {
        address_of(render, pod, (uint32_t)rank, service, hosts + used);
        used += strlen(hosts + used);
        hosts[used++] = rank + 1 < pod->pods ? ',' : 0;
    }
    add_number(container, "TPU_WORKER_ID", pod->rank);
    op_render_variable(container, "TPU_WORKER_HOSTNAMES", hosts, NULL);
}

enum { NNODES, NODE_RANK, MASTER_ADDR, PORT, RDZV_ID, RDZV_ENDPOINT, RENDEZVOUS_COUNT };
static const char *const rendezvous_names[RENDEZVOUS_COUNT] = {"PET_NNODES",      "PET_NODE_RANK", "PET_MASTER_ADDR",
                                                               "PET_MASTER_PORT", "PET_RDZV_ID",   "PET_RDZV_ENDPOINT"};
typedef char rendezvous_value[ADDRESS_MAX + sizeof MASTER_PORT];

static void find_rendezvous(const struct op_render *render, const struct op_pod_id *pod, const char *service,
                            rendezvous_value values[RENDEZVOUS_COUNT])
{
    char master[ADDRESS_MAX];
    address_of(render, pod, 0, service, master);
    snprintf(values[NNODES], sizeof values[0], "%u", pod->pods);
    snprintf(values[NODE_RANK], sizeof values[0], "%u", pod->rank);
    snprintf(values[MASTER_ADDR], sizeof values[0], "%s", master);
    snprintf(values[PORT], sizeof values[0], MASTER_PORT);
    snprintf(values[RDZV_ID], sizeof values[0], "%u-%" PRIu64, pod->id, pod->incarnation);
    snprintf(values[RDZV_ENDPOINT], sizeof values[0], "%s:" MASTER_PORT, master);
}

static void add_variables(const struct op_render *render, const struct op_pod_id *pod, const char *service,
                          cJSON *container)
{
    rendezvous_value values[RENDEZVOUS_COUNT];
    find_rendezvous(render, pod, service, values);
    /* The kubelet replaces the names, so that this follows an address or a port that the template sets. */
    snprintf(values[RDZV_ENDPOINT], sizeof values[0], "$(PET_MASTER_ADDR):$(PET_MASTER_PORT)");
    for (size_t i = 0; i < RENDEZVOUS_COUNT; i++) {
        op_render_variable(container, rendezvous_names[i], values[i], NULL);
    }
    if (op_container_request(container, "google.com/tpu") > 0) {
        add_tpu_variables(render, pod, service, container);
    }
}

void op_render_rendezvous(const struct op_render *render, const struct op_pod_id *pod, char *out, size_t size)
{
    char service[OP_CHILD_NAME_MAX];
    rendezvous_value values[RENDEZVOUS_COUNT];
    op_owned_name(OP_OWNED_PEERS, render->spec->name, render->job_uid, service);
    find_rendezvous(render, pod, service, values);
    for (size_t i = 0, used = 0; i < RENDEZVOUS_COUNT && used < size; i++) {
        used += (size_t)snprintf(out + used, size - used, "%s%s=%s", i > 0 ? " " : "", rendezvous_names[i], values[i]);
    }
}

/* The pods of one incarnation exchange much, so they have to be in one domain where the pool names its label, and else
 * on one node if possible. */
static void place_together(const struct op_render *render, const struct op_pod_id *pod, const char *topology_key,
                           cJSON *spec)
{
    cJSON *affinity = op_tree_object(op_tree_object(spec, "affinity"), "podAffinity"), *term = NULL;
    if (topology_key[0] != 0) {
        term = op_tree_append(op_tree_array(affinity, "requiredDuringSchedulingIgnoredDuringExecution"));
    } else {
        cJSON *wish = op_tree_append(op_tree_array(affinity, "preferredDuringSchedulingIgnoredDuringExecution"));
        op_tree_number(wish, "weight", 100);
        term = op_tree_object(wish, "podAffinityTerm");
    }
    char number[NUMBER_MAX];
    op_tree_text(term, "topologyKey", topology_key[0] != 0 ? topology_key : "kubernetes.io/hostname");
    cJSON *labels = op_tree_object(op_tree_object(term, "labelSelector"), "matchLabels");
    op_tree_text(labels, OP_LABEL_JOB_UID, render->job_uid);
    snprintf(number, sizeof number, "%u", pod->id);
    op_tree_text(labels, OP_LABEL_LEARNER, number);
    snprintf(number, sizeof number, "%" PRIu64, pod->incarnation);
    op_tree_text(labels, OP_LABEL_INCARNATION, number);
}

/* --- schedulers that place all pods of a learner or none --- */

const struct op_group_kind op_group_kinds[DL_GANG_SCHEDULER_COUNT] = {
    [DL_GANG_KUBERNETES] = {"scheduling.k8s.io", {"v1beta1", "v1alpha2"}},
    [DL_GANG_VOLCANO] = {"scheduling.volcano.sh", {"v1beta1"}},
    [DL_GANG_COSCHEDULING] = {"scheduling.x-k8s.io", {"v1alpha1"}},
};

#define VOLCANO_GROUP "scheduling.k8s.io/group-name"
#define VOLCANO_QUEUE "scheduling.volcano.sh/queue-name"
#define VOLCANO_PREFIX "volcano.sh/"

/* Kueue admits a single pod by itself. Volcano would put all such pods of a job into one PodGroup, with the queue and
 * the priority of the first. A template may name a group of its own. */
bool op_pool_groups_single_pods(const struct dl_pool_spec *pool)
{
    DL_AUTO_JSON cJSON *template = pool->gang.scheduler == DL_GANG_VOLCANO ? cJSON_Parse(pool->template_json) : NULL;
    const cJSON *annotations = dl_json_member(dl_json_member(template, "metadata"), "annotations");
    return pool->gang.scheduler == DL_GANG_VOLCANO && dl_json_member(annotations, VOLCANO_GROUP) == NULL;
}

void op_render_queue(const struct dl_pool_spec *pool, cJSON *root)
{
    cJSON *metadata = op_tree_object(root, "metadata");
    bool has_queue = pool->gang.queue[0] != 0;
    if (pool->gang.scheduler == DL_GANG_KUEUE && has_queue) {
        op_tree_text(op_tree_object(metadata, "labels"), "kueue.x-k8s.io/queue-name", pool->gang.queue);
    } else if (pool->gang.scheduler == DL_GANG_VOLCANO) {
        op_tree_text_if_missing(op_tree_object(root, "spec"), "schedulerName", "volcano");
        if (has_queue) {
            op_tree_text(op_tree_object(metadata, "annotations"), VOLCANO_QUEUE, pool->gang.queue);
        }
    }
}

void op_render_membership(const struct op_render *render, const struct op_pod_id *pod, const struct dl_pool_spec *pool,
                          cJSON *root)
{
    char name[OP_CHILD_NAME_MAX], number[NUMBER_MAX];
    cJSON *spec = op_tree_object(root, "spec"), *metadata = op_tree_object(root, "metadata");
    cJSON *labels = op_tree_object(metadata, "labels"), *annotations = op_tree_object(metadata, "annotations");
    op_group_name(render->spec->name, pod->id, pod->incarnation, name);
    switch (pool->gang.scheduler) {
    case DL_GANG_KUBERNETES: op_tree_text(op_tree_object(spec, "schedulingGroup"), "podGroupName", name); break;
    case DL_GANG_VOLCANO: op_tree_text(annotations, VOLCANO_GROUP, name); break;
    case DL_GANG_COSCHEDULING: op_tree_text(labels, "scheduling.x-k8s.io/pod-group", name); break;
    case DL_GANG_KUEUE:
        snprintf(number, sizeof number, "%u", pod->pods);
        op_tree_text(labels, "kueue.x-k8s.io/pod-group-name", name);
        op_tree_text(annotations, "kueue.x-k8s.io/pod-group-total-count", number);
        /* A pod that fails ends its group: the replacement is another incarnation, and so another group. */
        op_tree_text(annotations, "kueue.x-k8s.io/retriable-in-group", "false");
        break;
    case DL_GANG_NONE:
    case DL_GANG_SCHEDULER_COUNT: break;
    }
}

static void describe_group(const struct dl_pool_spec *pool, const struct op_pod_id *pod, const cJSON *pod_spec,
                           cJSON *spec)
{
    switch (pool->gang.scheduler) {
    case DL_GANG_KUBERNETES:
        op_tree_number(op_tree_object(op_tree_object(spec, "schedulingPolicy"), "gang"), "minCount", pod->pods);
        break;
    case DL_GANG_VOLCANO:
        op_tree_number(spec, "minMember", pod->pods);
        /* Volcano admits and preempts by the group's resources and priority, not by those of its pods. */
        op_pod_requests(pod_spec, pod->pods, op_tree_object(spec, "minResources"));
        op_tree_set(spec, "priorityClassName",
                    cJSON_Duplicate(cJSON_GetObjectItemCaseSensitive(pod_spec, "priorityClassName"), false));
        if (pool->gang.queue[0] != 0) {
            op_tree_text(spec, "queue", pool->gang.queue);
        }
        break;
    case DL_GANG_COSCHEDULING:
        op_tree_number(spec, "minMember", pod->pods);
        op_tree_number(spec, "scheduleTimeoutSeconds", pool->gang.pending_seconds);
        break;
    case DL_GANG_KUEUE:
    case DL_GANG_NONE:
    case DL_GANG_SCHEDULER_COUNT: break;
    }
}

/* Volcano copies these from a single pod to a group that it creates, such as volcano.sh/preemptable. */
static void inherit_from_pod(const cJSON *member, cJSON *group)
{
    static const char *const kinds[] = {"labels", "annotations"};
    const cJSON *metadata = dl_json_member(member, "metadata"), *item;
    for (size_t i = 0; i < DL_COUNT_OF(kinds); i++) {
        cJSON_ArrayForEach(item, dl_json_member(metadata, kinds[i]))
        {
            if (item->string != NULL && strncmp(item->string, VOLCANO_PREFIX, strlen(VOLCANO_PREFIX)) == 0) {
                op_tree_set(op_tree_object(op_tree_object(group, "metadata"), kinds[i]), item->string,
                            cJSON_Duplicate(item, false));
            }
        }
    }
    const char *queue = dl_json_text(dl_json_member(metadata, "annotations"), VOLCANO_QUEUE, "");
    if (queue[0] != 0) {
        op_tree_text(op_tree_object(group, "spec"), "queue", queue);
    }
}

enum dl_rc op_render_group(const struct op_render *render, const struct op_pod_id *pod, uint32_t pool,
                           const char *version, char **out, struct dl_err *err)
{
    DL_AUTO_FREE char *pod_text = NULL;
    enum dl_rc rc = op_render_pod(render, pod, pool, &pod_text, err);
    if (rc != DL_OK) {
        return rc;
    }
    const struct dl_pool_spec *from = &render->spec->learners.pools[pool];
    char name[OP_CHILD_NAME_MAX], api[NUMBER_MAX * 2];
    cJSON *root = cJSON_CreateObject(), *metadata = op_tree_object(root, "metadata");
    snprintf(api, sizeof api, "%s/%s", op_group_kinds[from->gang.scheduler].group, version);
    op_tree_text(root, "apiVersion", api);
    op_tree_text(root, "kind", "PodGroup");
    op_group_name(render->spec->name, pod->id, pod->incarnation, name);
    op_tree_text(metadata, "name", name);
    op_tree_text(metadata, "namespace", render->spec->namespace_name);
    op_render_labels(render, op_tree_object(metadata, "labels"), op_kind_name(OP_LEARNER));
    op_render_owner(render, metadata);
    cJSON *member = cJSON_Parse(pod_text);
    describe_group(from, pod, op_tree_object(member, "spec"), op_tree_object(root, "spec"));
    if (pod->pods == 1) {
        inherit_from_pod(member, root);
    }
    cJSON_Delete(member);
    char *text = root != NULL ? cJSON_PrintUnformatted(root) : NULL;
    cJSON_Delete(root);
    if (text == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the PodGroup %s", name);
    }
    *out = text;
    return DL_OK;
}

void op_render_gang(const struct op_render *render, const struct op_pod_id *pod, const struct dl_pool_spec *pool,
                    cJSON *root, cJSON *container)
{
    char name[OP_CHILD_NAME_MAX];
    cJSON *spec = op_tree_object(root, "spec");
    /* Alone, a restarted container would wait for the others in vain: they have to start anew as well. */
    op_tree_text(spec, "restartPolicy", "Never");
    op_pod_hostname(pod, pod->rank, name);
    op_tree_text(spec, "hostname", name);
    op_owned_name(OP_OWNED_PEERS, render->spec->name, render->job_uid, name);
    op_tree_text(spec, "subdomain", name);
    add_variables(render, pod, name, container);
    if (render->kept_node == NULL || pool->gang.topology_key[0] != 0) { /* Two preferences would compete. */
        place_together(render, pod, pool->gang.topology_key, spec);
    }
}

void op_render_spare(const struct op_render *render, const struct op_pod_id *pod, const struct dl_pool_spec *pool,
                     cJSON *root, cJSON *container)
{
    cJSON *spec = op_tree_object(root, "spec");
    if (op_render_needs_agent(render, pod, pool, spec, container)) { /* Its node must suit the pod that replaces it. */
        op_architecture_select(spec, op_architecture_only(render->options));
    }
    op_tree_set(container, "command", cJSON_CreateStringArray((const char *const[]){"sleep", "2147483647"}, 2));
    cJSON_DeleteItemFromObjectCaseSensitive(container, "args");
    op_render_drop_hooks(container);
    op_tree_text(spec, "restartPolicy", "Always"); /* It holds its place even if the image has no `sleep`. */
    op_tree_number(spec, "terminationGracePeriodSeconds", 1);
    cJSON *token = op_render_volume(spec, "diloco-token");
    cJSON_DeleteItemFromObjectCaseSensitive(token, "secret");
    op_tree_object(token, "emptyDir");
    op_render_low_priority(render, spec);
    place_together(render, pod, pool->gang.topology_key, spec);
}
