/* Stands in for operator/kube's client, watches, loop and the system clock, so that the real controller runs in virtual
 * time against an API server in memory. Requests arrive late or lose their answers, and each watch lags by itself.
 * The linker takes these definitions instead of the archive's. */
#ifndef DL_TESTS_UNIT_VIRTUAL_API_H
#define DL_TESTS_UNIT_VIRTUAL_API_H

#include <stdarg.h>
#include <stdio.h>

#include "common/clock.h"
#include "common/hash/rng.h"
#include "common/mem.h"
#include "common/text/time_text.h"
#include "operator/controller/controller.h"
#include "operator/kube/api.h"
#include "operator/kube/events.h"
#include "operator/kube/reflector.h"
#include "operator/reconcile/quantity.h"
#include "operator/render/objects_internal.h"

#define S DL_NS_PER_SECOND
#define OBJECTS_MAX 1024
#define REASONS_MAX 64
#define CALLS_MAX 256

struct object {
    const struct op_resource *resource;
    char name[OP_CHILD_NAME_MAX];
    cJSON *json;    /* NULL: it is gone. */
    int id;         /* Its uid as a number. */
    bool is_unseen; /* The operator's watch has not shown its last change. */
    int changes;    /* The value of api.changes after that. */
};

enum verb { GET, CREATE, DRY_RUN, APPLY, PATCH, DELETE, FETCH };

struct call {
    uint64_t id; /* 0: the slot is free. */
    enum verb verb;
    const struct op_resource *resource;
    char name[OP_CHILD_NAME_MAX], uid[40], version[32];
    cJSON *body;
    bool is_status;
    int64_t grace_seconds; /* -1: the object's own. */
    const char *message;   /* Why it has failed. */
    int64_t due_ns;
    struct op_reply_to to;
};

struct op_reflector {
    struct op_reflector_options options;
    bool is_synced;
    bool is_second; /* Another watch has the same resource. This one ignores its selectors too. */
    int shown;      /* For such a watch, the changes that it has shown. */
    int64_t due_ns;
};

static struct api {
    struct dl_rng rng;
    int64_t now_ns;
    struct object objects[OBJECTS_MAX];
    int object_count, serial, changes;
    struct call calls[CALLS_MAX];
    struct op_reflector reflectors[16];
    int reflector_count;
    struct op_timer *timer;
    bool is_down, is_slow, has_full_quota, tells;
    bool stores_secrets;                    /* Otherwise they are dropped, and the signing key is a constant. */
    enum dl_rc (*admit)(struct call *call); /* May fail a request before it has any effect; NULL is fine. */
    void (*on_event)(const char *reason, const char *note); /* NULL is fine. */
    void (*after_pass)(void);             /* Called when the operator has looked at its jobs; NULL is fine. */
    void (*take_order)(const char *url);  /* Gets the orders to the syncers; NULL is fine. */
    bool (*is_invalid)(const cJSON *pod); /* NULL: every pod is valid. */
    struct {
        char name[48];
        int count;
    } reasons[REASONS_MAX]; /* They come from the events that the operator has recorded. */
} api;

/* The cluster around the API server defines these. */
bool is_protected(const struct object *object);
void on_deletion_by_operator(const struct object *object);
enum dl_rc ask_syncer(const char *pod, char *body, size_t size);

static int draw(int bound)
{
    return (int)dl_rng_below(&api.rng, (uint64_t)bound);
}

static void DL_PRINTF(1, 2) tell(const char *fmt, ...)
{
    va_list args;
    va_start(args, fmt);
    if (api.tells) {
        printf("%8.1f s  ", (double)(api.now_ns % (1000000 * S)) / 1e9);
        vprintf(fmt, args);
        printf("\n");
    }
    va_end(args);
}

/* How many events of this reason the operator has recorded. */
static int *recorded(const char *reason)
{
    int i = 0;
    while (api.reasons[i].name[0] != 0 && strcmp(api.reasons[i].name, reason) != 0) {
        if (++i == REASONS_MAX) {
            abort();
        }
    }
    snprintf(api.reasons[i].name, sizeof api.reasons[i].name, "%s", reason);
    return &api.reasons[i].count;
}

/* For a test that has a function pass(seconds). */
#define WITHIN(seconds, condition)                                                                                     \
    do {                                                                                                               \
        for (int left_ = (seconds); left_ > 0 && !(condition); left_--) {                                              \
            pass(1);                                                                                                   \
        }                                                                                                              \
        CU_ASSERT(condition);                                                                                          \
    } while (0)

/* --- objects --- */

static cJSON *at(const cJSON *json, const char *outer, const char *inner)
{
    return cJSON_GetObjectItemCaseSensitive(cJSON_GetObjectItemCaseSensitive(json, outer), inner);
}

static const char *text_at(const cJSON *json, const char *outer, const char *inner)
{
    const char *text = cJSON_GetStringValue(at(json, outer, inner));
    return text != NULL ? text : "";
}

static const char *now_text(void)
{
    static char text[DL_TIME_TEXT_MAX];
    return dl_time_text(api.now_ns, 0, text);
}

#define EACH_OBJECT(it, kind)                                                                                          \
    for (struct object *it = api.objects; it < api.objects + api.object_count; it++)                                   \
        if (it->resource == (kind) && it->json != NULL)

static struct object *find(const struct op_resource *resource, const char *name)
{
    EACH_OBJECT(it, resource)
    {
        if (strcmp(it->name, name) == 0) {
            return it;
        }
    }
    return NULL;
}

static bool is_leaving(const struct object *object)
{
    return at(object->json, "metadata", "deletionTimestamp") != NULL;
}

static void touch(struct object *object)
{
    char version[16];
    snprintf(version, sizeof version, "%d", ++api.serial);
    op_tree_text(op_tree_object(object->json, "metadata"), "resourceVersion", version);
    object->is_unseen = true;
    object->changes = ++api.changes;
}

/* The place of an earlier object of this name, or else of one whose end the watches have shown, or else a new one. */
static struct object *find_place(const struct op_resource *resource, const char *name)
{
    struct object *unused = NULL;
    for (struct object *it = api.objects; it < api.objects + api.object_count; it++) {
        if (it->resource == resource && strcmp(it->name, name) == 0) {
            return it;
        }
        unused = unused == NULL && it->json == NULL && (!it->is_unseen || api.reflector_count == 0) ? it : unused;
    }
    if (unused == NULL && api.object_count == OBJECTS_MAX) {
        abort();
    }
    return unused != NULL ? unused : &api.objects[api.object_count++];
}

static struct object *create(const struct op_resource *resource, const char *name, cJSON *json)
{
    struct object *object = find_place(resource, name);
    char uid[16];
    *object = (struct object){.resource = resource, .json = json, .id = ++api.serial};
    snprintf(object->name, sizeof object->name, "%s", name);
    snprintf(uid, sizeof uid, "u%d", object->id);
    cJSON *metadata = op_tree_object(json, "metadata");
    op_tree_text(metadata, "name", name);
    op_tree_text(metadata, "uid", uid);
    op_tree_text(metadata, "creationTimestamp", now_text());
    op_tree_number(metadata, "generation", 1);
    touch(object);
    return object;
}

static void merge(cJSON *into, const cJSON *changes)
{
    for (const cJSON *item = changes->child; item != NULL; item = item->next) {
        if (cJSON_IsNull(item)) {
            cJSON_DeleteItemFromObjectCaseSensitive(into, item->string);
        } else if (cJSON_IsObject(item)) {
            merge(op_tree_object(into, item->string), item);
        } else {
            op_tree_set(into, item->string, cJSON_Duplicate(item, true));
        }
    }
}

static void change(struct object *object, const cJSON *changes, bool replaces_spec)
{
    const cJSON *spec = cJSON_GetObjectItemCaseSensitive(changes, "spec");
    if (spec != NULL && !cJSON_Compare(spec, cJSON_GetObjectItemCaseSensitive(object->json, "spec"), true)) {
        cJSON *generation = at(object->json, "metadata", "generation");
        cJSON_SetNumberValue(generation, generation->valueint + 1);
    }
    if (replaces_spec) {
        cJSON_DeleteItemFromObjectCaseSensitive(object->json, "spec");
    }
    merge(object->json, changes);
    touch(object);
}

/* Parses JSON that is written with single quotes. */
static cJSON *DL_PRINTF(1, 2) json_of(const char *fmt, ...)
{
    char text[2048];
    va_list args;
    va_start(args, fmt);
    vsnprintf(text, sizeof text, fmt, args);
    va_end(args);
    for (char *quote = text; (quote = strchr(quote, '\'')) != NULL;) {
        *quote = '"';
    }
    return cJSON_Parse(text);
}

static void patch_and_free(struct object *object, cJSON *changes)
{
    change(object, changes, false);
    cJSON_Delete(changes);
}
#define PATCH_WITH(object, ...) patch_and_free(object, json_of(__VA_ARGS__))

static void erase(struct object *object)
{
    cJSON_Delete(dl_take(object->json));
    object->is_unseen = true;
    object->changes = ++api.changes;
}

static void delete_object(struct object *object, bool is_forced)
{
    tell("%s is deleted%s", object->name, is_forced ? " by force" : "");
    if (is_forced || !is_protected(object)) {
        erase(object);
    } else if (!is_leaving(object)) {
        PATCH_WITH(object, "{'metadata':{'deletionTimestamp':'%s'}}", now_text());
    }
}

/* --- requests and watches --- */

static double storage_of(const cJSON *claim)
{
    return op_quantity(text_at(at(claim, "spec", "resources"), "requests", "storage"));
}

static enum dl_rc execute(struct call *call)
{
    struct object *object = find(call->resource, call->name);
    if (call->verb == DRY_RUN || (call->resource == &op_res_secrets && !api.stores_secrets)) {
        return DL_OK;
    }
    if (object == NULL && (call->verb == CREATE || call->verb == APPLY)) {
        if (call->resource == &op_res_claims && api.has_full_quota) {
            return DL_EDENIED;
        }
        if (call->resource == &op_res_pods && api.is_invalid != NULL && api.is_invalid(call->body)) {
            return DL_EINVAL;
        }
        tell("%s is created", call->name);
        create(call->resource, call->name, dl_take(call->body));
        return DL_OK;
    }
    if (object == NULL || call->verb == CREATE) {
        return object == NULL ? DL_ENOTFOUND : DL_EEXISTS;
    }
    const char *uid = call->verb == DELETE ? call->uid : text_at(call->body, "metadata", "uid");
    const char *version = call->verb == DELETE ? call->version : text_at(call->body, "metadata", "resourceVersion");
    if ((uid[0] != 0 && strcmp(uid, text_at(object->json, "metadata", "uid")) != 0) ||
        (version[0] != 0 && strcmp(version, text_at(object->json, "metadata", "resourceVersion")) != 0)) {
        return DL_ECONFLICT;
    }
    if (storage_of(call->body) > 0 && storage_of(call->body) < storage_of(object->json)) {
        return DL_EINVAL;
    }
    if (call->verb == DELETE) {
        on_deletion_by_operator(object);
        delete_object(object, call->grace_seconds == 0);
    } else if (call->body != NULL) {
        if (call->verb == APPLY) { /* It removes the annotations that it no longer has. */
            cJSON_DeleteItemFromObjectCaseSensitive(op_tree_object(object->json, "metadata"), "annotations");
        }
        change(object, call->body, call->verb == APPLY && call->resource != &op_res_claims);
    }
    return DL_OK;
}

static void write_answer(const struct call *call, char *body, size_t size)
{
    struct object *object = find(call->resource, call->name);
    if (call->verb == GET && object == NULL) { /* The operator's signing key. */
        snprintf(body, size, "{\"data\":{\"key\":\"%043d=\"}}", 0);
    } else if (call->verb == GET && !cJSON_PrintPreallocated(object->json, body, (int)size, false)) {
        abort();
    } else if (call->verb == CREATE && call->resource == &op_res_pods) { /* Kueue admits every pod. */
        snprintf(body, size, "{\"metadata\":{\"uid\":\"u%d\",\"labels\":{\"kueue.x-k8s.io/managed\":\"true\"}}}",
                 object->id);
    }
}

static void answer(struct call *slot)
{
    static char body[32768];
    body[0] = 0;
    struct call call = *slot;
    slot->id = 0;
    enum dl_rc rc = api.admit != NULL ? api.admit(&call) : DL_OK;
    if (rc == DL_OK) {
        rc = call.verb == FETCH ? ask_syncer(call.name, body, sizeof body) : api.is_down ? DL_ENET : execute(&call);
    }
    rc = api.is_slow && call.verb != FETCH && draw(20) == 0 ? DL_ETIMEOUT : rc;
    cJSON_Delete(call.body);
    if (rc == DL_OK) {
        write_answer(&call, body, sizeof body);
    }
    if (call.to.done != NULL) {
        const char *message = call.message != NULL ? call.message
                              : rc == DL_EDENIED   ? "exceeded quota"
                              : rc == DL_EINVAL    ? "field can not be less than previous value"
                                                   : "";
        call.to.done(
            call.to.context,
            &(struct op_result){.rc = rc, .body = body, .size = strlen(body), .reason = "", .message = message});
    }
}

static void show(struct op_reflector *reflector)
{
    const struct op_reflector_options *to = &reflector->options;
    for (struct object *it = api.objects; it < api.objects + api.object_count; it++) {
        bool is_new = reflector->is_second ? it->changes > reflector->shown : it->is_unseen;
        if (it->resource != to->resource || (reflector->is_synced && !is_new)) {
            continue;
        }
        it->is_unseen = it->is_unseen && reflector->is_second;
        if (it->json == NULL) {
            to->gone(to->context, "a", it->name);
            continue;
        }
        struct dl_err err;
        cJSON *json = NULL;
        DL_AUTO_FREE char *text = cJSON_PrintUnformatted(it->json);
        if (dl_json_parse(text, strlen(text), &json, &err) != DL_OK) {
            abort();
        }
        to->changed(to->context, &(struct op_object){.namespace = "a",
                                                     .name = it->name,
                                                     .uid = text_at(json, "metadata", "uid"),
                                                     .text = text,
                                                     .size = strlen(text),
                                                     .json = json});
        cJSON_Delete(json);
    }
    reflector->shown = api.changes;
    if (!reflector->is_synced) {
        reflector->is_synced = true;
        to->synced(to->context);
    }
}

static int64_t delay_ns(void)
{
    return api.is_slow && draw(8) == 0 ? draw(8) * S : 0;
}

static void api_turn(void)
{
    for (struct call *call = api.calls; call < api.calls + CALLS_MAX; call++) {
        if (call->id != 0 && api.now_ns >= call->due_ns) {
            answer(call);
        }
    }
    for (struct op_reflector *it = api.reflectors; it < api.reflectors + api.reflector_count && !api.is_down; it++) {
        if (api.now_ns >= it->due_ns) {
            show(it);
            it->due_ns = api.now_ns + delay_ns();
        }
    }
    if (api.timer != NULL && api.timer->is_running && api.now_ns >= api.timer->due_ns) {
        api.timer->is_running = false;
        api.timer->fire(api.timer->context, api.now_ns);
        if (api.after_pass != NULL) {
            api.after_pass();
        }
    }
}

/* The controller describes PodGroups on its stack. A cluster has one kind of them. */
static const struct op_resource *lasting(const struct op_resource *resource)
{
    static struct op_resource groups;
    if (strcmp(resource->plural, "podgroups") != 0) {
        return resource;
    }
    groups = *resource;
    return &groups;
}

static struct call *send_call(enum verb verb, const struct op_ref *ref, const char *text, struct op_reply_to to)
{
    struct call *call = api.calls;
    while (call->id != 0) {
        if (++call == api.calls + CALLS_MAX) {
            abort();
        }
    }
    *call = (struct call){.id = (uint64_t)++api.serial,
                          .verb = verb,
                          .resource = lasting(ref->resource),
                          .is_status = ref->subresource != NULL,
                          .grace_seconds = -1,
                          .body = cJSON_Parse(text),
                          .to = to};
    call->due_ns = api.now_ns + (verb == FETCH ? 0 : api.is_down ? 5 * S : delay_ns()) + 1;
    snprintf(call->name, sizeof call->name, "%s", ref->name);
    *to.id = call->id;
    return call;
}

/* --- what the controller calls --- */

#pragma GCC diagnostic ignored "-Wunused-parameter"
// NOLINTBEGIN(misc-unused-parameters,readability-inconsistent-declaration-parameter-name)

int clock_gettime(clockid_t clock, struct timespec *now)
{
    *now = (struct timespec){.tv_sec = api.now_ns / S, .tv_nsec = api.now_ns % S};
    return 0;
}

#define SENDS(function, verb)                                                                                          \
    enum dl_rc function(struct op_client *client, const struct op_ref *ref, const char *text, struct op_reply_to to,   \
                        struct dl_err *err)                                                                            \
    {                                                                                                                  \
        send_call(verb, ref, text, to);                                                                                \
        return DL_OK;                                                                                                  \
    }
SENDS(op_api_create, CREATE)
SENDS(op_api_apply, APPLY)
SENDS(op_api_merge_patch, PATCH)

enum dl_rc op_api_get(struct op_client *client, const struct op_ref *ref, struct op_reply_to to, struct dl_err *err)
{
    send_call(GET, ref, NULL, to);
    return DL_OK;
}

enum dl_rc op_api_dry_run_pod(struct op_client *client, const char *namespace, const char *text, struct op_reply_to to,
                              struct dl_err *err)
{
    send_call(DRY_RUN, &(struct op_ref){.resource = &op_res_pods, .name = ""}, text, to);
    return DL_OK;
}

enum dl_rc op_api_delete(struct op_client *client, const struct op_ref *ref, const struct op_delete_options *options,
                         struct op_reply_to to, struct dl_err *err)
{
    struct call *call = send_call(DELETE, ref, NULL, to);
    if (options != NULL) {
        snprintf(call->uid, sizeof call->uid, "%s", options->uid);
        snprintf(call->version, sizeof call->version, "%s",
                 options->resource_version != NULL ? options->resource_version : "");
        call->grace_seconds = options->grace_seconds;
    }
    return DL_OK;
}

/* A pod's address is its name here. */
enum dl_rc op_fetch(struct op_client *client, const char *url, int64_t timeout_ms, size_t bytes_max,
                    struct op_reply_to to, struct dl_err *err)
{
    char pod[OP_CHILD_NAME_MAX];
    url += strlen("http://");
    snprintf(pod, sizeof pod, "%.*s", (int)strcspn(url, ":"), url);
    send_call(FETCH, &(struct op_ref){.resource = &op_res_pods, .name = pod}, NULL, to);
    return DL_OK;
}

enum dl_rc op_api_pod_proxy(struct op_client *client, const char *namespace, const char *pod, uint16_t port,
                            const char *path, int64_t timeout_ms, struct op_reply_to to, struct dl_err *err)
{
    send_call(FETCH, &(struct op_ref){.resource = &op_res_pods, .name = pod}, NULL, to);
    return DL_OK;
}

/* The request may still reach the server. */
void op_client_cancel(struct op_client *client, uint64_t id)
{
    for (struct call *call = api.calls; call < api.calls + CALLS_MAX; call++) {
        call->to.done = call->id == id ? NULL : call->to.done;
    }
}

bool op_result_is_quota(const struct op_result *result)
{
    return result->rc == DL_EDENIED && strstr(result->message, "exceeded quota") != NULL;
}

struct op_loop *op_client_loop(const struct op_client *client)
{
    return NULL;
}

uint32_t op_client_backlog(const struct op_client *client)
{
    return 0;
}

int64_t op_loop_now_ns(const struct op_loop *loop)
{
    return api.now_ns;
}

void op_timer_start(struct op_loop *loop, struct op_timer *timer, int64_t due_ns)
{
    api.timer = timer;
    timer->due_ns = due_ns;
    timer->is_running = true;
}

void op_timer_stop(struct op_loop *loop, struct op_timer *timer)
{
    timer->is_running = false;
    api.timer = NULL;
}

enum dl_rc op_transfer_add(struct op_loop *loop, struct op_transfer *transfer, struct dl_err *err)
{
    char *url = NULL;
    if (api.take_order != NULL && curl_easy_getinfo(transfer->easy, CURLINFO_EFFECTIVE_URL, &url) == CURLE_OK) {
        api.take_order(url);
    }
    return dl_err_set(err, DL_ENET, "simulated syncers do not answer orders");
}

void op_transfer_remove(struct op_loop *loop, struct op_transfer *transfer)
{
}

enum dl_rc op_reflector_new(struct op_client *client, const struct op_reflector_options *options,
                            struct op_reflector **out, struct dl_err *err)
{
    *out = &api.reflectors[api.reflector_count++];
    **out = (struct op_reflector){.options = *options, .due_ns = api.now_ns + delay_ns()};
    for (const struct op_reflector *it = api.reflectors; it < *out; it++) {
        (*out)->is_second = (*out)->is_second || it->options.resource == options->resource;
    }
    return DL_OK;
}

void op_reflector_free(struct op_reflector *reflector)
{
    api.reflector_count -= reflector != NULL;
}

bool op_reflector_is_synced(const struct op_reflector *reflector)
{
    return reflector->is_synced;
}

void op_reflector_metrics(struct op_reflector *const *reflectors, size_t count, struct dl_metrics *metrics)
{
}

enum dl_rc op_recorder_new(struct op_client *client, const char *controller, const char *instance,
                           struct op_recorder **out, struct dl_err *err)
{
    return DL_OK;
}

void op_recorder_free(struct op_recorder *recorder)
{
}
void op_recorder_metrics(const struct op_recorder *recorder, struct dl_metrics *metrics)
{
}

void op_record(struct op_recorder *recorder, const struct op_subject *about, const char *type, const char *reason,
               const char *action, const char *note_format, ...)
{
    char note[512];
    va_list args;
    va_start(args, note_format);
    vsnprintf(note, sizeof note, note_format, args);
    va_end(args);
    tell("%s: %s", reason, note);
    ++*recorded(reason);
    if (api.on_event != NULL) {
        api.on_event(reason, note);
    }
}
// NOLINTEND(misc-unused-parameters,readability-inconsistent-declaration-parameter-name)

#endif
