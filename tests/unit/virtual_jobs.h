/* A cluster for several jobs around virtual_api.h: the GPU nodes of virtual_teams.h, and a node for syncers.
 *
 * The scheduler reads the pods as they are rendered. It takes them by priority and age, prefers the emptiest node
 * unless a pod has an affinity, and evicts pods of the lowest classes that it can. A quota may limit GPUs and pods. */
#ifndef DL_TESTS_UNIT_VIRTUAL_JOBS_H
#define DL_TESTS_UNIT_VIRTUAL_JOBS_H

#include "common/log.h"
#include "tests/unit/virtual_api.h"
#include "tests/unit/virtual_teams.h"

#define NO_NODE (-1)
#define CPU_NODE SHARED_NODES
#define LOADING_SECONDS 120
#define GRACE_SECONDS 15
#define LOW_CLASS "low"
#define LOWEST (-10)

struct pod { /* What the cluster knows of the object with the same index. */
    int id, node, nominated, gpus, priority, learner, size;
    int only_node;    /* Its nodeSelector; NO_NODE: it has none. */
    int age, leaving; /* Seconds since it got its node, and since its deletion. */
    bool is_syncer, is_learner, preempts, fills, is_gated, is_marked;
    const char *job;
};

static struct cluster {
    struct pod pods[OBJECTS_MAX];
    char names[16][32];
    struct op_controller *controller;
    struct op_controller_options options;
    int gpu_quota, pod_quota;  /* 0: there is none. */
    bool exempts_low;          /* The quota leaves out the pods of low classes. */
    const char *gated;         /* This job's new learners get a scheduling gate; NULL: none. */
    const char *remote;        /* This job has a learner at another site. */
    void (*run_devices)(void); /* Set if GPUs are DRA devices (virtual_devices.h). */
    int evictions;             /* By the scheduler, for our own pods. */
} cluster;

#define EACH_POD(it)                                                                                                   \
    for (struct pod *it = cluster.pods; it < cluster.pods + api.object_count; it++)                                    \
        if (is_there(it))

static struct object *object_of(const struct pod *pod)
{
    return &api.objects[pod - cluster.pods];
}

static bool is_there(const struct pod *pod)
{
    return pod->id != 0 && pod->id == object_of(pod)->id && object_of(pod)->json != NULL;
}

static const char *label_in(const cJSON *json, const char *key)
{
    return text_at(dl_json_member(json, "metadata"), "labels", key);
}

static const char *job_named(const char *name)
{
    char(*it)[32] = cluster.names;
    while ((*it)[0] != 0 && strcmp(*it, name) != 0) {
        it++;
    }
    return (*it)[0] != 0 ? *it : strncpy(*it, name, sizeof *it - 1);
}

/* The classes are those of the chart, and "owner" of -5, which preempts. */
static struct pod read_pod(const cJSON *json)
{
    const cJSON *spec = dl_json_member(json, "spec"),
                *container = cJSON_GetArrayItem(dl_json_member(spec, "containers"), 0);
    const char *class = dl_json_text(spec, "priorityClassName", ""), *role = label_in(json, OP_LABEL_ROLE);
    const cJSON *gpus = at(dl_json_member(container, "resources"), "limits", "nvidia.com/gpu");
    bool is_low = strcmp(class, LOW_CLASS) == 0, is_step = !is_low && strncmp(class, LOW_CLASS, strlen(LOW_CLASS)) == 0;
    return (struct pod){.node = NO_NODE,
                        .nominated = NO_NODE,
                        .only_node =
                            (int)strtol(dl_json_text(dl_json_member(spec, "nodeSelector"), "node", "-1"), NULL, 10),
                        .gpus = cJSON_IsString(gpus)   ? (int)op_quantity(cJSON_GetStringValue(gpus))
                                : cJSON_IsNumber(gpus) ? (int)cJSON_GetNumberValue(gpus)
                                                       : 0,
                        .priority = is_low          ? LOWEST
                                    : is_step       ? (int)strtol(class + strlen(LOW_CLASS), NULL, 10)
                                    : class[0] != 0 ? -5
                                                    : 0,
                        .preempts = !is_low && strstr(class, "-waits") == NULL,
                        .fills = label_in(json, OP_LABEL_FILLS)[0] != 0,
                        .learner = (int)strtol(label_in(json, OP_LABEL_LEARNER), NULL, 10),
                        .size = DL_MAX((int)strtol(label_in(json, OP_LABEL_PODS), NULL, 10), 1),
                        .is_syncer = strcmp(role, "syncer") == 0,
                        .is_learner = strcmp(role, "learner") == 0,
                        .job = job_named(label_in(json, OP_LABEL_JOB))};
}

static void notice_pods(void)
{
    EACH_OBJECT(object, &op_res_pods)
    {
        struct pod *pod = &cluster.pods[object - api.objects];
        if (pod->id == object->id) {
            continue;
        }
        *pod = read_pod(object->json);
        pod->id = object->id;
        if (cluster.run_devices != NULL) { /* As the admission of priorities does. */
            PATCH_WITH(object, "{'spec':{'priority':%d,'preemptionPolicy':'%s'}}", pod->priority,
                       pod->preempts ? "PreemptLowerPriority" : "Never");
        }
        pod->is_gated = pod->is_learner && cluster.gated != NULL && strcmp(cluster.gated, pod->job) == 0;
        if (pod->is_gated) {
            PATCH_WITH(object,
                       "{'spec':{'schedulingGates':[{'name':'queue'}]},'status':{'conditions':[{'type':'PodScheduled',"
                       "'status':'False','reason':'SchedulingGated'}]}}");
        }
    }
}

bool is_protected(const struct object *object)
{
    const struct pod *pod = &cluster.pods[object - api.objects];
    return is_there(pod) && pod->node != NO_NODE;
}

void on_deletion_by_operator(const struct object *object)
{
    (void)object;
}

/* --- the quota --- */

static bool is_counted(const struct pod *pod)
{
    return !cluster.exempts_low || pod->priority == 0;
}

/* Returns NULL if the pod is admitted. */
static const char *refusal_of(const cJSON *json)
{
    static char message[160];
    struct pod asked = read_pod(json);
    int gpus = 0, pods = 0;
    notice_pods();
    EACH_POD(it)
    {
        gpus += is_counted(it) ? it->gpus : 0;
        pods += is_counted(it);
    }
    bool lacks_gpus = cluster.gpu_quota > 0 && asked.gpus > 0 && gpus + asked.gpus > cluster.gpu_quota;
    snprintf(message, sizeof message, "exceeded quota: team, requested: it=%d, used: it=%d, limited: it=%d",
             lacks_gpus ? asked.gpus : 1, lacks_gpus ? gpus : pods, lacks_gpus ? cluster.gpu_quota : cluster.pod_quota);
    return is_counted(&asked) && (lacks_gpus || (cluster.pod_quota > 0 && pods >= cluster.pod_quota)) ? message : NULL;
}

static enum dl_rc apply_quota(struct call *call)
{
    if (call->resource == &op_res_pods && (call->verb == CREATE || call->verb == DRY_RUN)) {
        call->message = refusal_of(call->body);
    }
    return call->message != NULL ? DL_EDENIED : DL_OK;
}

/* --- the scheduler --- */

/* The GPUs that a pod would find if those up to this priority left. Leavers count as gone if any do. */
static int room_for(const struct pod *pod, int node, int up_to)
{
    int room = NODE_GPUS - (cluster.run_devices == NULL ? shared.theirs[node] : 0);
    EACH_POD(it)
    {
        bool is_ahead = it != pod && it->node == NO_NODE && it->nominated == node && it->priority >= pod->priority;
        bool stays = it->node == node && it->priority > up_to && (up_to < LOWEST || it->leaving == 0);
        room -= is_ahead || stays ? it->gpus : 0;
    }
    return room;
}

/* Evicts the youngest pod of the lowest class, and returns its GPUs. */
static int evict_from(int node)
{
    struct pod *victim = NULL;
    EACH_POD(it)
    {
        if (it->node == node && it->leaving == 0 &&
            (victim == NULL || it->priority < victim->priority ||
             (it->priority == victim->priority && it->id > victim->id))) {
            victim = it;
        }
    }
    if (victim == NULL) {
        abort();
    }
    PATCH_WITH(object_of(victim), "{'status':{'conditions':[{'type':'DisruptionTarget','status':'True','reason':'"
                                  "PreemptionByScheduler'}]}}");
    delete_object(object_of(victim), false);
    victim->leaving = 1;
    return victim->gpus;
}

static int held_on(int node, bool only_staying)
{
    int held = 0;
    EACH_POD(it)
    {
        held += it->node == node && (!only_staying || it->leaving == 0) ? it->gpus : 0;
    }
    return held;
}

static void nominate(struct pod *pod)
{
    if (pod->nominated != NO_NODE && room_for(pod, pod->nominated, LOWEST) >= pod->gpus &&
        held_on(pod->nominated, false) > held_on(pod->nominated, true)) {
        return;
    }
    pod->nominated = NO_NODE;
    for (int level = LOWEST; level < pod->priority && pod->nominated == NO_NODE; level++) {
        for (int node = 0; node < SHARED_NODES && pod->nominated == NO_NODE; node++) {
            pod->nominated = room_for(pod, node, level) >= pod->gpus ? node : NO_NODE;
        }
    }
    int node = pod->nominated;
    while (node != NO_NODE &&
           room_for(pod, node, LOWEST - 1) + held_on(node, false) - held_on(node, true) < pod->gpus) {
        cluster.evictions += evict_from(node) > 0;
    }
}

static int score_of(const struct pod *pod, int node)
{
    int room = room_for(pod, node, LOWEST - 1), peers = 0;
    EACH_POD(it)
    {
        peers += pod->fills && it->fills && it->node == node;
    }
    return room >= pod->gpus && (pod->only_node == NO_NODE || pod->only_node == node) ? room + NODE_GPUS * peers : 0;
}

static void schedule(struct pod *pod)
{
    struct object *object = object_of(pod);
    int best = pod->gpus == 0 ? CPU_NODE : NO_NODE, before = pod->nominated;
    for (int node = 0, most = 0; node < SHARED_NODES && pod->gpus > 0; node++) {
        int score = score_of(pod, node);
        best = score > most ? node : best;
        most = DL_MAX(most, score);
    }
    if (best != NO_NODE) {
        pod->node = best;
        PATCH_WITH(object,
                   "{'spec':{'nodeName':'n%d'},'status':{'nominatedNodeName':null,'conditions':[{'type':'PodScheduled',"
                   "'status':'True','lastTransitionTime':'%s'}]}}",
                   best, now_text());
        tell("%s is placed on node %d", object->name, best);
        return;
    }
    if (pod->preempts && cluster.run_devices == NULL) {
        nominate(pod);
    }
    if (!pod->is_marked || pod->nominated != before) { /* The condition has been False since the pod's creation. */
        pod->is_marked = true;
        PATCH_WITH(object,
                   "{'status':{'nominatedNodeName':'%s','conditions':[{'type':'PodScheduled','status':'False','reason':"
                   "'Unschedulable','lastTransitionTime':'%s','message':'Insufficient nvidia.com/gpu'}]}}",
                   pod->nominated != NO_NODE ? "n" : "", text_at(object->json, "metadata", "creationTimestamp"));
    }
}

static int compare_turns(const void *left, const void *right)
{
    const struct pod *a = *(struct pod *const *)left, *b = *(struct pod *const *)right;
    return a->priority != b->priority ? b->priority - a->priority : a->id - b->id;
}

/* As the real one, it tries a pod again only after some change. */
static void run_scheduler(void)
{
    static struct pod *pending[OBJECTS_MAX];
    static uint64_t last;
    uint64_t state = 0;
    size_t count = 0;
    int staying[SHARED_NODES + 1] = {0};
    EACH_POD(it)
    {
        state = state * 1000003 + (uint64_t)(it->id * 64 + (it->node + 1) * 4 + it->is_gated * 2 + (it->leaving > 0));
        if (it->node == NO_NODE && !it->is_gated) {
            pending[count++] = it;
        } else if (it->node != NO_NODE && it->leaving == 0) {
            staying[it->node] += it->gpus;
        }
    }
    for (int node = 0; node < SHARED_NODES; node++) {
        state = state * 1000003 + (uint64_t)shared.theirs[node];
        while (cluster.run_devices == NULL && shared.theirs[node] + staying[node] > NODE_GPUS) {
            staying[node] -= evict_from(node);
        }
    }
    qsort(pending, count, sizeof(struct pod *), compare_turns);
    for (size_t i = 0; i < count && state != last; i++) {
        schedule(pending[i]);
    }
    last = state;
}

/* --- StatefulSets, kubelets and syncers --- */

static void run_sets(void)
{
    EACH_OBJECT(set, &op_res_stateful_sets)
    {
        char name[OP_CHILD_NAME_MAX + 2];
        snprintf(name, sizeof name, "%s-0", set->name);
        struct object *pod = find(&op_res_pods, name);
        const cJSON *template = at(set->json, "spec", "template");
        bool is_wanted = at(set->json, "spec", "replicas")->valueint > 0;
        if (pod == NULL && is_wanted && refusal_of(template) == NULL) {
            create(&op_res_pods, name, cJSON_Duplicate(template, true));
        } else if (pod != NULL && !is_wanted && !is_leaving(pod)) {
            delete_object(pod, false);
        }
    }
}

static void run_kubelets(void)
{
    EACH_POD(it)
    {
        struct object *object = object_of(it);
        it->leaving += it->leaving > 0 || is_leaving(object);
        if (it->leaving > GRACE_SECONDS) {
            erase(object);
        } else if (it->node != NO_NODE && it->leaving == 0 && ++it->age == 3) {
            PATCH_WITH(object,
                       "{'status':{'phase':'Running','podIP':'%s','conditions':[{'type':'Ready','status':'True'}],'"
                       "containerStatuses':[{'state':{'running':{'startedAt':'%s'}}}]}}",
                       object->name, now_text());
        }
    }
}

/* A learner trains when all its pods have loaded, and none is being evicted. */
static bool trains(const struct pod *pod)
{
    int loaded = pod->is_learner && pod->leaving == 0 && pod->age >= LOADING_SECONDS;
    for (const struct pod *it = cluster.pods; it < cluster.pods + api.object_count && pod->size > 1 && loaded > 0;
         it++) {
        loaded += it != pod && is_there(it) && it->is_learner && it->job == pod->job && it->learner == pod->learner &&
                  it->leaving == 0 && it->age >= LOADING_SECONDS;
    }
    return loaded == pod->size;
}

enum dl_rc ask_syncer(const char *pod, char *body, size_t size)
{
    const struct object *object = find(&op_res_pods, pod);
    if (object == NULL) {
        return DL_ETIMEOUT;
    }
    const struct pod *syncer = &cluster.pods[object - api.objects];
    bool has_remote = cluster.remote != NULL && strcmp(cluster.remote, syncer->job) == 0;
    size_t used = (size_t)snprintf(body, size,
                                   "{\"job\":\"%s\",\"shard\":0,\"shards\":1,\"phase\":\"Training\",\"round\":%d,"
                                   "\"fragments\":[{\"fragment\":0,\"version\":1}],\"remote\":%d,\"learners\":[ ",
                                   syncer->job, syncer->age, has_remote);
    EACH_POD(it)
    {
        if (it->job == syncer->job && trains(it) && label_in(object_of(it)->json, OP_LABEL_RANK)[0] == '0') {
            used += (size_t)snprintf(body + used, size - used,
                                     "{\"learner\":%d,\"uid\":\"u%d\",\"state\":\"connected\",\"tokensPerSecond\":1,"
                                     "\"step\":%d,\"pushesMerged\":%d},",
                                     it->learner, it->id, it->age, it->age);
        }
    }
    snprintf(body + used - 1, size - used + 1, "]}");
    return DL_OK;
}

/* --- a run --- */

static inline void start_operator(void)
{
    struct dl_err err;
    op_controller_free(dl_take(cluster.controller));
    if (op_controller_new(NULL, &cluster.options, &cluster.controller, &err) != DL_OK) {
        abort();
    }
}

/* With SIM_SEED in the environment, the run tells its story. */
static inline void begin_cluster(uint64_t seed, int load_percent, bool has_fair_shares)
{
    dl_log_init("demo", "operator", DL_LOG_ERROR);
    api = (struct api){.now_ns = 1800000000 * S, .tells = getenv("SIM_SEED") != NULL, .admit = apply_quota};
    shared = (struct shared){.load = load_percent / 100.0};
    cluster = (struct cluster){.options = {.render = {.syncer_image = "s",
                                                      .worker_image = "w",
                                                      .scavenge_priority_class = LOW_CLASS,
                                                      .has_fair_shares = has_fair_shares},
                                           .key_namespace = "a",
                                           .key_name = "key",
                                           .poll_ns = 20 * S}};
    dl_rng_init(&api.rng, seed, 0);
    dl_rng_init(&shared.rng, seed, 1);
    for (int node = 0; node <= CPU_NODE; node++) {
        char name[] = {'n', (char)('0' + node), 0};
        create(&op_res_nodes, name, json_of("{'status':{'conditions':[{'type':'Ready','status':'True'}]}}"));
    }
    start_operator();
}

static inline void end_cluster(void)
{
    op_controller_free(dl_take(cluster.controller));
    for (int i = 0; i < api.object_count; i++) {
        cJSON_Delete(api.objects[i].json);
    }
    for (int i = 0; i < CALLS_MAX; i++) {
        cJSON_Delete(api.calls[i].id != 0 ? api.calls[i].body : NULL);
    }
}

static inline void pass(int seconds)
{
    for (int i = 0; i < seconds; i++) {
        for (int turn = 0; turn < 2; turn++) {
            api.now_ns += S / 2 + 1;
            api_turn();
        }
        run_teams();
        run_sets();
        notice_pods();
        run_kubelets();
        run_scheduler();
        if (cluster.run_devices != NULL) {
            cluster.run_devices();
        }
    }
}

#define TEMPLATE_WITH(gpus, more)                                                                                      \
    "'template':{'spec':{" more "'containers':[{'name':'learner','image':'i','command':['train'],'resources':{"        \
    "'limits':{'nvidia.com/gpu':'" gpus "'}}}]}}"
#define WITH_EVALUATOR "'evaluator':{'command':['evaluate']},"

/* `fields` go into the spec, each with its comma. `pools` is the content of that list. */
static inline void add_job(const char *name, const char *fields, int replicas, const char *pools)
{
    create(&op_res_jobs, name,
           json_of("{'spec':{%s'training':{'tokenBudget':1000000000},'syncer':{'shards':1},'learners':{'min':0,"
                   "'max':64,'replicas':%d,'pools':[%s]}}}",
                   fields, replicas, pools));
}

static inline int training_gpus(const char *job)
{
    int gpus = 0;
    job = job_named(job);
    EACH_POD(it)
    {
        gpus += it->job == job && trains(it) ? it->gpus : 0;
    }
    return gpus;
}

#endif
