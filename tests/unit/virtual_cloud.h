/* A cloud for virtual_cluster.h: groups of nodes that an autoscaler orders for pending pods, one pod to a node.
 *
 * A pod asks for a group with the node selector {group: NAME}. Nodes take minutes to boot and to pull the image, a
 * group may be out of stock or at its quota, empty nodes are removed, and a node may be broken. The autoscalers have
 * their default settings, and report as much and as little as the real ones:
 *
 *     Cluster Autoscaler  TriggeredScaleUp once, for all pods that asked, even if fewer nodes come. Nothing for a pod
 *                         that fits a booting node. After a stock-out it leaves the group alone for 5 to 30 minutes,
 *                         with NotTriggerScaleUp at each scan, thinned by client-go's spam filter.
 *     Karpenter           Nominated, at most every 2 minutes per pod and for 10 pods at once, even if the launch then
 *                         fails. After a stock-out it leaves the group alone for 3 minutes, with FailedScheduling at
 *                         most every 5 minutes per pod. It refuses pods with required matchFields, and labels the nodes
 *                         that it launches for learners. */
#ifndef DL_TESTS_UNIT_VIRTUAL_CLOUD_H
#define DL_TESTS_UNIT_VIRTUAL_CLOUD_H

#include "tests/unit/virtual_cluster.h"

#define SCAN_SECONDS 10
#define LAUNCH_FAILS_SECONDS 30 /* Until Cluster Autoscaler sees that an instance cannot be created. */
#define SPAM_BURST 25
#define SPAM_REFILL_SECONDS 300

enum autoscaler { CLUSTER_AUTOSCALER, KARPENTER };
enum group_index { SPOT, ON_DEMAND, GROUPS };
static const char *const group_names[GROUPS] = {"spot", "on-demand"};

struct group {
    int stock, quota;      /* Machines that the cloud has, and that we may have. */
    int failing, fails_at; /* Launches that look like booting nodes until then. */
    int resting_until, rest, failed_at;
    int pending; /* Pods without a node, now. */
    int ordered; /* Nodes, in total. */
    long paid, idle, used,
        waited; /* Seconds of ready nodes, of those without a pod, of running pods, of pending ones. */
};

struct machine {
    enum { OFF, BOOTING, READY } state;
    enum group_index group;
    char name[24];
    int boot_left, pull_left, empty_for;
    struct object *pod;
    int pod_id;
    bool is_broken;  /* It is Ready, but creates no pod sandbox. */
    bool is_labeled; /* It has OP_LABEL_NODE, with its name as the value. */
    bool is_shared;  /* Other workloads keep it from being removed. */
};

struct asker { /* What an autoscaler remembers about a pod. */
    int pod_id, nominated_at, refused_at, events, event_at;
};

static struct cloud {
    enum autoscaler autoscaler;
    int boot_seconds, boot_spread, pull_seconds; /* A boot takes up to `boot_spread` seconds more. */
    int broken;                                  /* So many of the next nodes are broken. */
    struct group groups[GROUPS];
    int second, first_refusal_at;
    struct machine machines[NODES_MAX];
    struct asker askers[OBJECTS_MAX];
} cloud;

#define EACH_MACHINE(it)                                                                                               \
    for (struct machine *it = cloud.machines + NODES; it < cloud.machines + NODES_MAX; it++)                           \
        if (it->state != OFF)

/* --- events --- */

static void record_event(const struct object *pod, const char *component, const char *type, const char *reason,
                         const char *message)
{
    char name[OP_CHILD_NAME_MAX];
    snprintf(name, sizeof name, "%d.%s", pod->id, reason);
    struct object *event = find(&op_res_core_events, name);
    PATCH_WITH(event != NULL ? event : create(&op_res_core_events, name, cJSON_CreateObject()),
               "{'involvedObject':{'kind':'Pod','name':'%s','uid':'u%d'},'source':{'component':'%s'},'type':'%s',"
               "'reason':'%s','message':'%s','lastTimestamp':'%s'}",
               pod->name, pod->id, component, type, reason, message, now_text());
}

static void expire_events(void)
{
    EACH_OBJECT(event, &op_res_core_events)
    {
        const struct object *pod = find(&op_res_pods, text_at(event->json, "involvedObject", "name"));
        if (pod == NULL || strcmp(text_at(pod->json, "status", "phase"), "Running") == 0) {
            erase(event);
        }
    }
}

static struct asker *asker_of(const struct object *pod)
{
    struct asker *asker = &cloud.askers[pod - api.objects];
    if (asker->pod_id != pod->id) {
        *asker = (struct asker){.pod_id = pod->id, .nominated_at = -FOR_GOOD, .refused_at = -FOR_GOOD};
    }
    return asker;
}

static bool passes_spam_filter(const struct object *pod)
{
    struct asker *asker = asker_of(pod);
    bool passes = asker->events < SPAM_BURST || cloud.second - asker->event_at >= SPAM_REFILL_SECONDS;
    asker->events += passes ? 1 : 0;
    asker->event_at = passes ? cloud.second : asker->event_at;
    return passes;
}

static void refuse(const struct object *pod, bool is_at_quota)
{
    struct asker *asker = asker_of(pod);
    cloud.first_refusal_at = cloud.first_refusal_at != 0 ? cloud.first_refusal_at : cloud.second;
    if (cloud.autoscaler == CLUSTER_AUTOSCALER && passes_spam_filter(pod)) {
        record_event(pod, "cluster-autoscaler", "Normal", "NotTriggerScaleUp",
                     is_at_quota ? "pod did not trigger scale-up: 1 max node group size reached"
                                 : "pod did not trigger scale-up: 1 in backoff after failed scale-up");
    } else if (cloud.autoscaler == KARPENTER && cloud.second - asker->refused_at >= 300) {
        asker->refused_at = cloud.second;
        record_event(pod, "karpenter", "Warning", "FailedScheduling",
                     is_at_quota ? "Failed to schedule pod, all available instance types exceed limits for nodepool"
                                 : "Failed to schedule pod, no instance type has the required offering");
    }
}

/* Karpenter notes a nomination as sent before its rate limit drops it. */
static void nominate(const struct object *pod, int *allowance)
{
    struct asker *asker = asker_of(pod);
    if (cloud.second - asker->nominated_at >= 120) {
        asker->nominated_at = cloud.second;
        if ((*allowance)-- > 0) {
            record_event(pod, "karpenter", "Normal", "Nominated", "Pod should schedule on: nodeclaim/x");
        }
    }
}

/* --- machines --- */

static int count_machines(enum group_index group, bool only_ready)
{
    int count = 0;
    EACH_MACHINE(it)
    {
        count += it->group == group && (!only_ready || it->state == READY) ? 1 : 0;
    }
    return count;
}

static struct object *pod_on(const struct machine *machine)
{
    return machine->pod != NULL && machine->pod->json != NULL && machine->pod->id == machine->pod_id ? machine->pod
                                                                                                     : NULL;
}

static struct machine *launch(enum group_index group)
{
    struct machine *machine = cloud.machines + NODES;
    while (machine->state != OFF) {
        if (++machine == cloud.machines + NODES_MAX) {
            abort();
        }
    }
    *machine = (struct machine){.state = BOOTING,
                                .group = group,
                                .boot_left = cloud.boot_seconds + draw(cloud.boot_spread + 1),
                                .pull_left = cloud.pull_seconds,
                                .is_broken = cloud.broken-- > 0,
                                .is_labeled = cloud.autoscaler == KARPENTER};
    snprintf(machine->name, sizeof machine->name, "n%d-%d", (int)(machine - cloud.machines), ++api.serial);
    cloud.groups[group].ordered++;
    return machine;
}

/* As in a preemption or a consolidation: the pod is evicted, and the node goes with it. */
static inline void take_away(struct machine *machine)
{
    tell("node %s is taken away", machine->name);
    if (pod_on(machine) != NULL) {
        erase(machine->pod);
    }
    if (machine->state == READY) {
        erase(find(&op_res_nodes, machine->name));
    }
    machine->state = OFF;
}

/* The cloud takes back machines at random until the rest are in stock. */
static inline void set_stock(enum group_index group, int stock)
{
    cloud.groups[group].stock = stock;
    for (int count = count_machines(group, false); count > stock; count--) {
        int victim = draw(count);
        EACH_MACHINE(it)
        {
            if (it->group == group && victim-- == 0) {
                take_away(it);
            }
        }
    }
}

static void prepare_pod(struct machine *machine)
{
    if (machine->is_broken && cloud.second % SCAN_SECONDS == 0 && passes_spam_filter(machine->pod)) {
        record_event(machine->pod, "kubelet", "Warning", "FailedCreatePodSandBox", "Failed to create pod sandbox");
    } else if (!machine->is_broken && machine->pull_left > 0 && --machine->pull_left == 0) {
        record_event(machine->pod, "kubelet", "Normal", "Pulled", "Successfully pulled image");
    }
}

static void run_machine(struct machine *machine)
{
    struct group *group = &cloud.groups[machine->group];
    if (machine->state == BOOTING) {
        if (--machine->boot_left <= 0) {
            machine->state = READY;
            create(&op_res_nodes, machine->name,
                   json_of("{'metadata':{'labels':{'%s':'%s'}},'status':{'conditions':[{'type':'Ready','status':'True',"
                           "'lastTransitionTime':'%s'}]}}",
                           machine->is_labeled ? OP_LABEL_NODE : "kubernetes.io/hostname", machine->name, now_text()));
        }
        return;
    }
    bool has_pod = pod_on(machine) != NULL;
    if (has_pod) {
        prepare_pod(machine);
    }
    bool is_preparing = machine->is_broken || machine->pull_left > 0;
    world.nodes[machine - cloud.machines].is_preparing = is_preparing;
    machine->empty_for = has_pod || machine->is_shared ? 0 : machine->empty_for + 1;
    group->paid++;
    group->idle += has_pod ? 0 : 1;
    group->used += has_pod && !is_preparing ? 1 : 0;
    if (machine->empty_for > (cloud.autoscaler == KARPENTER ? 30 : 600)) {
        take_away(machine);
    }
}

/* --- the scheduler --- */

static const cJSON *required_rules(const struct object *pod, const char *kind)
{
    const cJSON *required =
        at(at(pod->json, "spec", "affinity"), "nodeAffinity", "requiredDuringSchedulingIgnoredDuringExecution");
    return dl_json_member(cJSON_GetArrayItem(dl_json_member(required, "nodeSelectorTerms"), 0), kind);
}

static bool lists(const cJSON *rule, const struct machine *machine)
{
    const cJSON *value = cJSON_GetArrayItem(dl_json_member(rule, "values"), 0);
    return value != NULL && strcmp(value->valuestring, machine->name) == 0;
}

/* A learner's rules are about the node's name and OP_LABEL_NODE. */
static bool excludes(const struct object *pod, const struct machine *machine)
{
    const cJSON *rule;
    bool does = false;
    cJSON_ArrayForEach(rule, required_rules(pod, "matchFields"))
    {
        does = does || lists(rule, machine);
    }
    cJSON_ArrayForEach(rule, required_rules(pod, "matchExpressions"))
    {
        bool needs_label = strcmp(dl_json_text(rule, "operator", ""), "Exists") == 0;
        does = does || (machine->is_labeled ? lists(rule, machine) : needs_label);
    }
    return does;
}

/* Any pending pod may get a new node, not only the one for which it was ordered. */
static bool place(struct object *pod, enum group_index group)
{
    EACH_MACHINE(it)
    {
        if (it->group != group || it->state != READY || pod_on(it) != NULL || excludes(pod, it)) {
            continue;
        }
        it->pod = pod;
        it->pod_id = pod->id;
        world.nodes[it - cloud.machines].is_preparing = it->is_broken || it->pull_left > 0;
        PATCH_WITH(pod,
                   "{'spec':{'nodeName':'%s'},'status':{'conditions':[{'type':'PodScheduled','status':'True','"
                   "lastTransitionTime':'%s'}],'containerStatuses':[{'state':{'waiting':{'reason':'"
                   "ContainerCreating'}}}]}}",
                   it->name, now_text());
        if (!it->is_broken && it->pull_left > 0) {
            record_event(pod, "kubelet", "Normal", "Pulling", "Pulling image");
        }
        tell("%s is placed on node %s", pod->name, it->name);
        return true;
    }
    mark_unschedulable(pod, "no node matches");
    return false;
}

/* --- the autoscalers --- */

static void rest_after_stock_out(struct group *group)
{
    bool is_recent = group->rest > 0 && cloud.second - group->failed_at < 3 * 3600;
    group->rest = cloud.autoscaler == KARPENTER ? 180 : is_recent ? DL_MIN(2 * group->rest, 1800) : 300;
    group->failed_at = cloud.second;
    group->resting_until = cloud.second + group->rest;
    group->failing = 0;
}

static int drop_unsupported(struct object **pods, int count)
{
    int kept = 0;
    for (int i = 0; i < count; i++) {
        if (cloud.autoscaler == KARPENTER && required_rules(pods[i], "matchFields") != NULL) {
            record_event(pods[i], "karpenter", "Warning", "FailedScheduling",
                         "Failed to schedule pod, node selector term with matchFields is not supported");
        } else {
            pods[kept++] = pods[i];
        }
    }
    return kept;
}

static void scan(enum group_index index, struct object *const *pods, int count)
{
    struct group *group = &cloud.groups[index];
    if (group->failing > 0 && cloud.second >= group->fails_at) {
        rest_after_stock_out(group);
    }
    int machines = count_machines(index, false), allowance = 10;
    int covered = DL_MIN(machines - count_machines(index, true) + group->failing, count);
    bool is_resting = cloud.second < group->resting_until;
    int asked = is_resting ? 0 : DL_MAX(DL_MIN(count - covered, group->quota - machines - group->failing), 0);
    int launched = DL_MIN(asked, DL_MAX(group->stock - machines, 0));
    for (int i = 0; i < count; i++) {
        if (cloud.autoscaler == KARPENTER && i < covered + asked) {
            nominate(pods[i], &allowance);
        } else if (i >= covered && (cloud.autoscaler == KARPENTER || asked == 0)) {
            refuse(pods[i], !is_resting);
        } else if (i >= covered && passes_spam_filter(pods[i])) {
            record_event(pods[i], "cluster-autoscaler", "Normal", "TriggeredScaleUp", "pod triggered scale-up");
        }
    }
    for (int i = 0; i < launched; i++) {
        launch(index);
    }
    if (launched < asked) {
        group->fails_at = group->failing > 0
                              ? group->fails_at
                              : cloud.second + (cloud.autoscaler == KARPENTER ? 0 : LAUNCH_FAILS_SECONDS);
        group->failing += asked - launched;
    }
}

static void run_group(enum group_index index)
{
    static struct object *pending[OBJECTS_MAX];
    struct group *group = &cloud.groups[index];
    group->pending = 0;
    EACH_OBJECT(pod, &op_res_pods)
    {
        if (node_of(pod) == NONE && strcmp(group_of(pod), group_names[index]) == 0 && !place(pod, index)) {
            pending[group->pending++] = pod;
        }
    }
    group->waited += group->pending;
    if (cloud.second % SCAN_SECONDS == 0) {
        scan(index, pending, drop_unsupported(pending, group->pending));
    }
}

static void run_cloud(void)
{
    cloud.second++;
    EACH_MACHINE(it)
    {
        run_machine(it);
    }
    for (int group = 0; group < GROUPS; group++) {
        run_group((enum group_index)group);
    }
    if (cloud.second % 60 == 0) {
        expire_events();
    }
}

/* Call after begin_world. Each group has room for 128 nodes. */
static inline void begin_cloud(enum autoscaler autoscaler, int boot_seconds, int pull_seconds)
{
    cloud = (struct cloud){.autoscaler = autoscaler, .boot_seconds = boot_seconds, .pull_seconds = pull_seconds};
    for (int group = 0; group < GROUPS; group++) {
        cloud.groups[group].stock = cloud.groups[group].quota = NODES_MAX - NODES;
    }
    world.run_more = run_cloud;
}

/* A pool's template for create_job, on nodes of this group. */
#define IN_GROUP(group)                                                                                                \
    "'template':{'spec':{'nodeSelector':{'group':'" group "'},'containers':[{'name':'learner','image':'i','command':[" \
    "'train']}]}}"

#endif
