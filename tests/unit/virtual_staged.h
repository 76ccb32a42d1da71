/* Containers for virtual_cluster.h that only do what a test tells them: it writes their status and the syncers'
 * answers. All pods are placed on node n1, except spares, which stay pending. Objects are named as for kubectl:
 * "pods/demo-syncer-0". Requests and events are logged, and a test can have requests refused. */
#ifndef DL_TESTS_UNIT_VIRTUAL_STAGED_H
#define DL_TESTS_UNIT_VIRTUAL_STAGED_H

#include "tests/unit/unit.h"
#include "tests/unit/virtual_cluster.h"

#define JOB "decoupleddilocojobs/demo"
#define SECRETS "secrets"
#define PODS "pods"
#define SET "statefulsets/demo-syncer"
#define TWO_LEARNERS "\"learners\":{\"min\":1,\"max\":4,\"replicas\":2}"
#define POD_ENDED(phase, terminated)                                                                                   \
    "{\"status\":{\"phase\":\"" phase "\",\"containerStatuses\":[{\"state\":{\"terminated\":{" terminated "}}}]}}"
#define UNTIL_SECONDS 300

struct refusal {
    const char *method, *part; /* They match a request's line. A NULL `part` matches none. */
    enum dl_rc rc;
    const char *message;
    const char *body_part; /* NULL: any body. */
};

static struct stage {
    struct op_controller_options options;
    const char *syncer_says;   /* The body of /status; NULL: nobody answers. */
    bool workers_leave;        /* With 0, as they do when the job has ended. */
    const char *worker_status; /* The patch for a learner or evaluator that starts; NULL: it has run for long. */
    const char *writer_status; /* The patch for the pod demo-export; NULL: it succeeds. */
    bool is_cut_short;         /* A pod was deleted with a second of grace. */
    struct refusal refusal;
    struct dl_buf requests, events; /* Lines of "METHOD /GROUP/VERSION/RESOURCE/NAME" and of "Reason: note". */
} stage;

static const char training[] =
    "{\"job\":\"demo\",\"shard\":0,\"phase\":\"Training\",\"round\":3,\"step\":50,\"tokens\":900,"
    "\"tokenBudget\":1000,\"loss\":2.5,\"quorum\":{\"have\":2,\"need\":1},\"connected\":2}";
static const char succeeded[] =
    "{\"job\":\"demo\",\"shard\":0,\"phase\":\"Ended\",\"result\":\"succeeded\",\"round\":9,"
    "\"step\":99,\"tokens\":1000,\"tokenBudget\":1000,\"quorum\":{\"have\":0,\"need\":1}}";

/* --- objects --- */

static inline bool is_of(const struct object *object, const char *path)
{
    size_t size = strcspn(path, "/");
    return object->json != NULL && strlen(object->resource->plural) == size &&
           strncmp(object->resource->plural, path, size) == 0 &&
           (path[size] == 0 || strcmp(path + size + 1, object->name) == 0);
}

static inline struct object *lookup(const char *path)
{
    for (struct object *it = api.objects; it < api.objects + api.object_count; it++) {
        if (is_of(it, path)) {
            return it;
        }
    }
    return NULL;
}

static inline bool is_there(const char *path)
{
    return lookup(path) != NULL;
}

static inline struct object *existing(const char *path)
{
    struct object *object = lookup(path);
    if (object == NULL) {
        printf("\nthere is no %s\n", path);
    }
    CU_ASSERT_PTR_NOT_NULL_FATAL(object);
    return object;
}

static inline void patch(const char *path, const char *text)
{
    patch_and_free(existing(path), cJSON_Parse(text));
}

static inline bool json_contains(const cJSON *json, const char *part)
{
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(json);
    return text != NULL && strstr(text, part) != NULL;
}

static inline bool contains(const char *path, const char *part)
{
    const struct object *object = lookup(path);
    return object != NULL && json_contains(object->json, part);
}

/* Counts the objects of a resource that have these parts in their name and in their JSON. */
static inline size_t count_objects(const char *resource, const char *name, const char *part)
{
    size_t count = 0;
    for (const struct object *it = api.objects; it < api.objects + api.object_count; it++) {
        count += is_of(it, resource) && strstr(it->name, name) != NULL && json_contains(it->json, part);
    }
    return count;
}

static inline size_t count_pods(const char *name)
{
    return count_objects(PODS, name, "");
}

static inline bool has_pod(const char *name)
{
    return find(&op_res_pods, name) != NULL;
}

/* A text of the job's status, or the "status/reason" of a condition. */
static inline void look(const char *what, char out[256])
{
    const cJSON *status = dl_json_member(existing(JOB)->json, "status"), *item;
    snprintf(out, 256, "%s", dl_json_text(status, what, ""));
    cJSON_ArrayForEach(item, dl_json_member(status, "conditions"))
    {
        if (strcmp(dl_json_text(item, "type", ""), what) == 0) {
            snprintf(out, 256, "%s/%s", dl_json_text(item, "status", ""), dl_json_text(item, "reason", ""));
        }
    }
}

static inline bool says(const char *what, const char *value)
{
    char text[256];
    look(what, text);
    return strcmp(text, value) == 0;
}

/* --- requests and events --- */

static size_t count_lines(const char *lines, const char *start, const char *part)
{
    size_t count = 0;
    for (const char *line = lines, *end; line != NULL && (end = strchr(line, '\n')) != NULL; line = end + 1) {
        count += strncmp(line, start, strlen(start)) == 0 && memmem(line, (size_t)(end - line), part, strlen(part));
    }
    return count;
}

static inline size_t count_requests(const char *method, const char *part)
{
    return count_lines(stage.requests.data, method, part);
}

static inline size_t count_events(const char *start)
{
    return count_lines(stage.events.data, start, "");
}

static void log_event(const char *reason, const char *note)
{
    dl_buf_printf(&stage.events, "%s: %s\n", reason, note);
}

static enum dl_rc log_and_admit(struct call *call)
{
    static const char *const methods[] = {"GET", "POST", "DRY_RUN", "PATCH", "PATCH", "DELETE", "FETCH"};
    const struct refusal *refusal = &stage.refusal;
    char line[512];
    snprintf(line, sizeof line, "%s /%s/%s/%s/%s%s\n", methods[call->verb], call->resource->group,
             call->resource->version, call->resource->plural, call->name, call->is_status ? "/status" : "");
    dl_buf_puts(&stage.requests, line);
    stage.is_cut_short = stage.is_cut_short || call->grace_seconds == 1;
    if (refusal->part == NULL || count_lines(line, refusal->method, refusal->part) == 0 ||
        (refusal->body_part != NULL && !json_contains(call->body, refusal->body_part))) {
        return DL_OK;
    }
    call->message = refusal->message;
    return refusal->rc;
}

static inline void refuse(const char *method, const char *part, enum dl_rc rc, const char *message)
{
    stage.refusal = (struct refusal){method, part, rc, message, NULL};
}

static inline void stop_refusing(void)
{
    stage.refusal.part = NULL;
}

/* --- containers --- */

static enum dl_rc answer_as_staged(const char *pod, char *body, size_t size)
{
    bool answers = strstr(pod, "syncer") != NULL && stage.syncer_says != NULL;
    snprintf(body, size, "%s", answers ? stage.syncer_says : "");
    return answers ? DL_OK : DL_ENET;
}

static bool is_new(struct object *pod)
{
    return at(pod->json, "status", "phase") == NULL && !has_role(pod, "spare");
}

/* A learner or an evaluator starts once its token is there. NULL: it waits. */
static const char *first_status(const struct object *pod)
{
#define RUNS(address)                                                                                                  \
    "{\"status\":{\"phase\":\"Running\",\"podIP\":\"" address "\",\"conditions\":[{\"type\":\"Ready\",\"status\":"     \
    "\"True\"}],\"containerStatuses\":[{\"state\":{\"running\":{\"startedAt\":\"2026-01-01T00:00:00Z\"}}}]}}"
    if (has_role(pod, "syncer") || strstr(pod->name, "-reader-") != NULL) {
        return RUNS("::1");
    }
    if (has_role(pod, "")) {
        return stage.writer_status != NULL ? stage.writer_status : POD_ENDED("Succeeded", "\"exitCode\":0");
    }
    return find(&op_res_secrets, pod->name) == NULL ? NULL
           : stage.worker_status != NULL            ? stage.worker_status
                                                    : RUNS("");
}

static void run_staged_pod(struct object *pod)
{
    if (is_new(pod) && first_status(pod) != NULL) {
        patch_and_free(pod, cJSON_Parse(first_status(pod)));
    }
    if (stage.workers_leave && !has_role(pod, "") && !has_role(pod, "syncer")) {
        patch_and_free(pod, cJSON_Parse(POD_ENDED("Succeeded", "\"exitCode\":0")));
    }
}

static void delete_orphans(void)
{
    const struct object *end = api.objects + api.object_count;
    for (struct object *it = api.objects; it < end; it++) {
        const char *uid = dl_json_text(cJSON_GetArrayItem(at(it->json, "metadata", "ownerReferences"), 0), "uid", "");
        bool is_orphan = uid[0] != 0;
        for (const struct object *owner = api.objects; is_orphan && owner < end; owner++) {
            is_orphan = strcmp(text_at(owner->json, "metadata", "uid"), uid) != 0;
        }
        if (is_orphan) {
            delete_object(it, false);
        }
    }
}

/* --- a test --- */

static inline void begin_stage(void)
{
    stop_operator(); /* A fatal assertion leaves it running. */
    stage = (struct stage){.syncer_says = training,
                           .options = {.render = {.syncer_image = "syncer:1", .worker_image = "worker:1"},
                                       .via_proxy = true,
                                       .key_namespace = "diloco-system",
                                       .key_name = "operator-key",
                                       .limits = op_limits_default,
                                       .poll_ns = S}};
    dl_buf_init(&stage.requests, 1 << 22);
    dl_buf_init(&stage.events, 1 << 22);
    begin_world(1, &(struct world){.syncer_node = 1,
                                   .learner_node = 1,
                                   .options = &stage.options,
                                   .may_place = is_new,
                                   .run_pod = run_staged_pod,
                                   .ask_syncer = answer_as_staged,
                                   .run_more = delete_orphans});
    api.stores_secrets = true;
    api.admit = log_and_admit;
    api.on_event = log_event;
    start_operator();
}

static inline void end_stage(void)
{
    end_world();
    dl_buf_release(&stage.requests);
    dl_buf_release(&stage.events);
}

static inline void put_job(const char *more)
{
    create(&op_res_jobs, "demo",
           json_of("{'apiVersion':'diloco.dev/v1alpha1','kind':'DecoupledDiLoCoJob','metadata':{'namespace':'a'},"
                   "'spec':{'training':{'tokenBudget':1000,'data':{'paths':['x']}},%s}}",
                   more));
}

static inline void restart_operator(void)
{
    stop_operator();
    start_operator();
}

#define UNTIL(condition)                                                                                               \
    do {                                                                                                               \
        for (int turn_ = 0; turn_ < UNTIL_SECONDS * TURNS_PER_SECOND && !(condition); turn_++) {                       \
            pass_turn(turn_);                                                                                          \
        }                                                                                                              \
        CU_ASSERT(condition);                                                                                          \
    } while (0)

#endif
