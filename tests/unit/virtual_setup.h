/* A cluster around virtual_api.h for a job's first minutes: any number of shards, volumes that cannot expand, garbage
 * collection, syncers that refuse a model above their limit, and learners that know the shards of their pod. It counts
 * each step that would lose work or mix two sets of shards as a violation. */
#ifndef DL_TESTS_UNIT_VIRTUAL_SETUP_H
#define DL_TESTS_UNIT_VIRTUAL_SETUP_H

#include <math.h>

#include "common/env.h"
#include "common/hash/hash.h"
#include "common/log.h"
#include "common/storage_notices.h"
#include "operator/reconcile/storage_problem.h"
#include "tests/unit/virtual_api.h"

#define TURNS_PER_SECOND 3
#define START_SECONDS 3 /* Until a container runs. */

struct thing { /* What the cluster knows of a pod or a claim, beside its object. */
    int id, set_id, age;
    bool is_up, has_ended;
    int shards, fragments; /* A learner's pod names them, and a volume records them. */
    int round;             /* On a volume. */
    double bytes;
    uint64_t parameters_max, reported;
};

static struct world {
    uint64_t parameters;
    struct op_autosize_caps caps;
    struct op_stored_shape bucket; /* Its checkpoint, if it has shards. */
    bool lacks_class, is_crashing;
    const char *syncer_waits; /* The reason with which a syncer's container does not start, or NULL. */
    int violations, learners_started, sets_deleted;
    struct thing things[OBJECTS_MAX];
} world;

static struct op_controller *controller;

static struct thing *thing_of(const struct object *object)
{
    struct thing *thing = &world.things[object - api.objects];
    if (thing->id != object->id) {
        *thing = (struct thing){.id = object->id};
    }
    return thing;
}

static void violate(const char *what)
{
    printf("violation: %s\n", what);
    world.violations++;
}

static struct object *job(void)
{
    return find(&op_res_jobs, "demo");
}

static struct object *syncer_set(void)
{
    return find(&op_res_stateful_sets, "demo-syncer");
}

/* `prefix` is "state-" for a claim. */
static struct object *of_shard(const struct op_resource *resource, const char *prefix, int shard)
{
    char name[48];
    snprintf(name, sizeof name, "%sdemo-syncer-%d", prefix, shard);
    return find(resource, name);
}

static struct object *claim_of(const struct object *pod)
{
    char name[OP_CHILD_NAME_MAX + 8];
    snprintf(name, sizeof name, "state-%s", pod->name);
    return find(&op_res_claims, name);
}

static bool has_role(const struct object *pod, const char *role)
{
    return strcmp(text_at(dl_json_member(pod->json, "metadata"), "labels", OP_LABEL_ROLE), role) == 0;
}

static bool is_placed(const struct object *pod)
{
    return pod != NULL && at(pod->json, "spec", "nodeName") != NULL;
}

bool is_protected(const struct object *object)
{
    return object->resource == &op_res_claims ? is_placed(find(&op_res_pods, object->name + strlen("state-")))
                                              : object->resource == &op_res_pods && is_placed(object);
}

void on_deletion_by_operator(const struct object *object)
{
    world.sets_deleted += object->resource == &op_res_stateful_sets ? 1 : 0;
}

/* --- the control plane --- */

static void collect_garbage(const struct op_resource *resource)
{
    EACH_OBJECT(it, resource)
    {
        struct thing *thing = thing_of(it);
        if (thing->set_id != 0 && (syncer_set() == NULL || syncer_set()->id != thing->set_id)) {
            if (thing->round > 0) {
                violate("a volume with weights is deleted");
            }
            delete_object(it, false);
        }
    }
}

static void run_shard(const struct object *set, int shard)
{
    char name[48];
    snprintf(name, sizeof name, "state-demo-syncer-%d", shard);
    struct object *pod = of_shard(&op_res_pods, "", shard), *claim = find(&op_res_claims, name);
    const char *revision = text_at(set->json, "status", "updateRevision");
    bool is_wanted = shard < at(set->json, "spec", "replicas")->valueint;
    if (pod != NULL) {
        bool is_rolled =
            strcmp(dl_json_text(at(set->json, "spec", "updateStrategy"), "type", ""), "RollingUpdate") == 0 &&
            strcmp(text_at(dl_json_member(pod->json, "metadata"), "labels", OP_LABEL_REVISION), revision) != 0;
        if (!is_wanted || is_rolled) {
            delete_object(pod, false);
        }
    } else if (is_wanted && claim == NULL) {
        claim =
            create(&op_res_claims, name, cJSON_Duplicate(at(set->json, "spec", "volumeClaimTemplates")->child, true));
        PATCH_WITH(claim, "{'metadata':{'labels':{'diloco.dev/job':'demo','diloco.dev/role':'syncer'}}}");
        thing_of(claim)->set_id = set->id;
    } else if (is_wanted && !is_leaving(claim)) {
        pod = create(&op_res_pods, name + strlen("state-"), cJSON_Duplicate(at(set->json, "spec", "template"), true));
        PATCH_WITH(pod,
                   "{'metadata':{'labels':{'controller-revision-hash':'%s'}},'spec':{'volumes':[{'name':'state',"
                   "'persistentVolumeClaim':{'claimName':'%s'}}]}}",
                   revision, name);
        thing_of(pod)->set_id = set->id;
        /* The StatefulSet's controller adopts a claim that it finds. */
        thing_of(claim)->set_id = thing_of(claim)->set_id != 0 ? thing_of(claim)->set_id : set->id;
    }
}

static void run_set(struct object *set)
{
    const cJSON *observed = at(set->json, "status", "observedGeneration");
    int generation = at(set->json, "metadata", "generation")->valueint;
    double bytes = storage_of(at(set->json, "spec", "volumeClaimTemplates")->child);
    if (observed == NULL || observed->valueint != generation) {
        DL_AUTO_FREE char *text = cJSON_PrintUnformatted(at(set->json, "spec", "template"));
        unsigned revision = (unsigned)dl_hash64(text, strlen(text), 0);
        PATCH_WITH(set, "{'status':{'observedGeneration':%d,'updateRevision':'%x','currentRevision':'%x'}}", generation,
                   revision, revision);
        if (thing_of(set)->bytes > 0 && fabs(thing_of(set)->bytes - bytes) > 0) {
            violate("a claim template changes");
        }
        thing_of(set)->bytes = bytes;
    }
    for (int shard = 0; shard < DL_SPEC_SHARDS_MAX; shard++) {
        run_shard(set, shard);
    }
}

static void schedule_pod(struct object *pod)
{
    struct object *claim = claim_of(pod);
    if (claim != NULL && world.lacks_class) {
        if (at(pod->json, "status", "conditions") == NULL) {
            PATCH_WITH(pod,
                       "{'status':{'conditions':[{'type':'PodScheduled','status':'False','reason':'Unschedulable',"
                       "'lastTransitionTime':'%s','message':'pod has unbound immediate PersistentVolumeClaims.'}]}}",
                       now_text());
        }
        return;
    }
    if (claim != NULL && thing_of(claim)->bytes <= 0) {
        thing_of(claim)->bytes = storage_of(claim->json);
        PATCH_WITH(claim, "{'spec':{'volumeName':'v'},'status':{'capacity':{'storage':'%.0f'}}}",
                   thing_of(claim)->bytes);
    }
    PATCH_WITH(pod, "{'spec':{'nodeName':'%s'},'status':{'conditions':[]}}", claim != NULL ? "n" : "gpu");
}

/* --- containers --- */

/* Returns false if the syncer has ended at once, to report the bucket's checkpoint. */
static bool start_syncer(struct object *pod)
{
    const cJSON *data = dl_json_member(find(&op_res_config_maps, "demo-spec")->json, "data");
    DL_AUTO_JSON cJSON *file = cJSON_Parse(dl_json_text(data, "job.json", ""));
    const cJSON *spec = dl_json_member(file, "spec"), *fragments = at(spec, "sync", "fragments");
    const cJSON *variables = dl_json_member(op_tree_named(at(pod->json, "spec", "containers"), "syncer"), "env");
    const char *most = dl_json_text(op_tree_named(variables, DL_ENV_PARAMETERS_MAX), "value", NULL);
    struct thing *syncer = thing_of(pod), *volume = thing_of(claim_of(pod));
    const struct op_stored_shape *stored = &world.bucket;
    syncer->parameters_max = most != NULL ? strtoull(most, NULL, 10) : UINT64_MAX;
    syncer->shards = at(spec, "syncer", "shards")->valueint;
    if (stored->shards != 0 && volume->shards == 0 && dl_json_member(data, DL_PROVISIONAL_FILE) != NULL &&
        ((int)stored->shards != syncer->shards || stored->parameters > syncer->parameters_max)) {
        PATCH_WITH(pod,
                   "{'status':{'phase':'Running','containerStatuses':[{'restartCount':1,'state':{'waiting':{'reason':"
                   "'CrashLoopBackOff'}},'lastState':{'terminated':{'exitCode':1,'message':'" DL_RESULT_NEEDS_SIZING
                   "\\nthe bucket\\u0027s checkpoint has %u shards, %u fragments and %llu parameters'}}}]}}",
                   stored->shards, stored->fragments, (unsigned long long)stored->parameters);
        return false;
    }
    if ((volume->shards != 0 && volume->shards != syncer->shards) ||
        (stored->shards != 0 && (int)stored->shards != syncer->shards)) {
        violate("a syncer finds the state of another number of shards");
    }
    volume->shards = syncer->shards;
    volume->fragments = fragments != NULL ? fragments->valueint : 0;
    return true;
}

static void start_learner(const struct object *pod)
{
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(pod->json);
    char name[32] = "demo-syncer-0.";
    struct thing *learner = thing_of(pod);
    while (strstr(text, name) != NULL) {
        snprintf(name, sizeof name, "demo-syncer-%d.", ++learner->shards);
    }
    world.learners_started++;
}

static void run_pod(struct object *pod)
{
    struct thing *thing = thing_of(pod);
    bool is_syncer = has_role(pod, "syncer");
    if (is_leaving(pod)) {
        erase(pod);
    } else if (thing->has_ended || find(&op_res_config_maps, "demo-spec") == NULL || ++thing->age < START_SECONDS) {
        return;
    } else if (is_syncer && !thing->is_up && world.syncer_waits != NULL) {
        PATCH_WITH(pod, "{'status':{'containerStatuses':[{'state':{'waiting':{'reason':'%s'}}}]}}", world.syncer_waits);
    } else if (!thing->is_up && is_syncer && !start_syncer(pod)) {
        thing->has_ended = true;
    } else if (!thing->is_up) {
        thing->is_up = true;
        if (has_role(pod, "learner")) {
            start_learner(pod);
        }
        PATCH_WITH(pod,
                   "{'status':{'phase':'Running','podIP':'%s','conditions':[{'type':'Ready','status':'True'}],"
                   "'containerStatuses':[{'state':{'running':{'startedAt':'%s'}}}]}}",
                   pod->name, now_text());
    } else if (!is_syncer && world.is_crashing) {
        *thing = (struct thing){.id = pod->id, .has_ended = true};
        PATCH_WITH(pod, "{'status':{'phase':'Failed','containerStatuses':[{'state':{'terminated':{'exitCode':3}}}]}}");
    }
}

static bool is_training(const struct object *pod)
{
    return has_role(pod, "learner") && thing_of(pod)->is_up;
}

/* Each shard merges by itself, as soon as it accepts the model. */
static void run_syncer(const struct object *pod)
{
    struct thing *syncer = thing_of(pod);
    EACH_OBJECT(learner, &op_res_pods)
    {
        if (is_training(learner) && thing_of(learner)->shards != syncer->shards) {
            violate("a learner meets syncers of another number of shards");
        } else if (is_training(learner)) {
            syncer->reported = world.parameters;
            thing_of(claim_of(pod))->round += world.parameters <= syncer->parameters_max ? 1 : 0;
        }
    }
}

enum dl_rc ask_syncer(const char *name, char *body, size_t size)
{
    const struct object *pod = find(&op_res_pods, name);
    if (pod == NULL || !thing_of(pod)->is_up) {
        return DL_ETIMEOUT;
    }
    int round = thing_of(claim_of(pod))->round;
    DL_AUTO_JSON cJSON *status =
        json_of("{'job':'demo','shard':%s,'shards':%d,'phase':'%s','round':%d,'parameters':%llu,'tokensMerged':%d}",
                strrchr(name, '-') + 1, thing_of(pod)->shards, round > 0 ? "Training" : "WaitingForLearners", round,
                (unsigned long long)(round > 0 ? world.parameters : thing_of(pod)->reported), round);
    EACH_OBJECT(learner, &op_res_pods)
    {
        if (round > 0 && is_training(learner)) {
            cJSON_AddItemToArray(op_tree_array(status, "learners"),
                                 json_of("{'learner':%s,'uid':'u%d','state':'connected','tokensPerSecond':1,'step':%d}",
                                         text_at(dl_json_member(learner->json, "metadata"), "labels", OP_LABEL_LEARNER),
                                         learner->id, thing_of(learner)->age));
        }
    }
    return cJSON_PrintPreallocated(status, body, (int)size, false) ? DL_OK : DL_EPROTO;
}

static void run_world(void)
{
    collect_garbage(&op_res_pods);
    collect_garbage(&op_res_claims);
    if (syncer_set() != NULL) {
        run_set(syncer_set());
    }
    EACH_OBJECT(pod, &op_res_pods)
    {
        is_placed(pod) ? run_pod(pod) : schedule_pod(pod);
    }
    EACH_OBJECT(pod, &op_res_pods)
    {
        if (has_role(pod, "syncer") && thing_of(pod)->is_up) {
            run_syncer(pod);
        }
    }
}

/* --- a run --- */

static void start_operator(void)
{
    const struct op_controller_options options = {
        .render = {.syncer_image = "s", .worker_image = "w", .caps = world.caps},
        .key_namespace = "a",
        .key_name = "key"};
    struct dl_err err;
    if (op_controller_new(NULL, &options, &controller, &err) != DL_OK) {
        abort();
    }
}

static void restart_operator(void)
{
    op_controller_free(dl_take(controller));
    start_operator();
}

/* Takes over the job's object. With SIM_SEED in the environment, the run tells its story. */
static void begin_world(uint64_t seed, const struct world *settings, cJSON *object)
{
    dl_log_init("demo", "operator", DL_LOG_ERROR);
    api = (struct api){.now_ns = 1800000000 * S, .tells = getenv("SIM_SEED") != NULL};
    dl_rng_init(&api.rng, seed, 0);
    world = *settings;
    create(&op_res_jobs, "demo", object);
    start_operator();
}

static void end_world(void)
{
    op_controller_free(dl_take(controller));
    for (int i = 0; i < api.object_count; i++) {
        cJSON_Delete(api.objects[i].json);
    }
    for (int i = 0; i < CALLS_MAX; i++) {
        cJSON_Delete(api.calls[i].id != 0 ? api.calls[i].body : NULL);
    }
}

static void pass_turns(int turns)
{
    for (int i = 0; i < turns; i++) {
        int64_t second = api.now_ns / S;
        api.now_ns += S / TURNS_PER_SECOND + 1;
        api_turn();
        if (api.now_ns / S != second) {
            run_world();
        }
    }
}

#endif
