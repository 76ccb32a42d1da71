/* What the watches show of pods, nodes, StatefulSets, claims and public addresses, as projections (see cache.h). */
#include "operator/controller/cache.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/array.h"
#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "operator/controller/devices.h"
#include "operator/controller/job.h"
#include "operator/controller/life.h"
#include "operator/render/export_pod.h"
#include "operator/render/objects_internal.h"

/* Events that came before their pod are kept for this long. Most of them are about pods that are gone. */
#define EARLY_EVENTS_NS (600 * OP_SECOND)
#define EARLY_EVENTS_MAX 4096

struct op_bucket *op_cache_bucket(const struct op_controller *c, const char *job_uid)
{
    return op_map_get(&c->cache->buckets, job_uid);
}

struct op_held_pod *op_cache_pod(const struct op_controller *c, const char *namespace, const char *name)
{
    char key[OP_KEY_MAX];
    return op_key_write(key, namespace, name) ? op_map_get(&c->cache->pods, key) : NULL;
}

void op_cache_write_end(const struct op_held_pod *held, char *out, size_t size)
{
    const struct op_pod *pod = &held->pod;
    const char *colon = pod->message[0] != 0 ? ": " : "";
    snprintf(out, size, "%s ended%s with %d%s%s", held->name, pod->is_out_of_memory ? " out of memory" : "", pod->code,
             colon, pod->message);
}

/* --- pods --- */

static void bucket_remove(struct op_controller *c, struct op_held_pod *held)
{
    struct op_bucket *bucket = held->bucket;
    bucket->pods[held->index] = bucket->pods[--bucket->count];
    bucket->pods[held->index]->index = held->index;
    if (bucket->count == 0) {
        op_map_remove(bucket->has_spares ? &c->cache->spares : &c->cache->buckets, bucket->job_uid);
        free(bucket->pods);
        free(bucket);
    }
}

static bool bucket_add(struct op_controller *c, struct op_held_pod *held, const char *namespace, const char *job_name)
{
    struct dl_err err;
    const char *uid = held->pod.job_uid;
    struct op_map *buckets = held->pod.is_spare ? &c->cache->spares : &c->cache->buckets;
    struct op_bucket *bucket = op_map_get(buckets, uid);
    if (bucket == NULL) {
        bucket = calloc(1, sizeof *bucket);
        if (bucket == NULL || op_map_put(buckets, uid, bucket, &err) != DL_OK) {
            free(bucket);
            return false;
        }
        bucket->has_spares = held->pod.is_spare;
        snprintf(bucket->job_uid, sizeof bucket->job_uid, "%s", uid);
        if (!op_key_write(bucket->job_key, namespace, job_name)) {
            bucket->job_key[0] = 0;
        }
    }
    if (!dl_array_reserve(bucket->pods, bucket->capacity, bucket->count + 1)) {
        return false;
    }
    held->bucket = bucket;
    held->index = bucket->count;
    bucket->pods[bucket->count++] = held;
    return true;
}

static void pod_free(struct op_held_pod *held)
{
    free(held->key);
    free(held->output);
    free(held);
}

static void remove_pod(struct op_controller *c, const char *key)
{
    struct op_held_pod *held = op_map_remove(&c->cache->pods, key);
    if (held == NULL) {
        return;
    }
    char job_key[OP_KEY_MAX];
    snprintf(job_key, sizeof job_key, "%s", held->bucket->job_key);
    struct op_job *job = op_job_find(c, job_key);
    if (job != NULL && job->planner != NULL && !held->pod.is_spare && strcmp(job->uid, held->pod.job_uid) == 0) {
        op_plan_on_gone(job->planner, held->pod.kind, held->pod.id, held->pod.incarnation, dl_wall_ns());
    }
    bucket_remove(c, held);
    pod_free(held);
    op_controller_wake(c, job_key, 0);
}

static bool take_export_pod(struct op_controller *c, const char *key, const struct op_object *object)
{
    struct op_pod pod;
    struct dl_err err;
    if (!op_export_pod_read(object->json, &pod)) {
        return false;
    }
    struct op_held_pod *held = op_map_get(&c->cache->export_pods, key);
    if (held == NULL) {
        size_t name_size = strlen(object->name) + 1;
        held = calloc(1, sizeof *held + name_size); /* The name follows in the same allocation. */
        if (held == NULL || op_map_put(&c->cache->export_pods, key, held, &err) != DL_OK) {
            free(held);
            return true;
        }
        held->name = memcpy(held + 1, object->name, name_size);
    }
    if (strcmp(held->pod.uid, pod.uid) != 0) { /* After a relist, a successor may appear without a deletion. */
        held->is_forced = false;
        held->deleted_ns = 0;
    }
    held->pod = pod;
    return true;
}

static uint32_t gpus_of(const struct op_controller *c, const struct op_object *object)
{
    const struct op_device_catalog catalog = op_devices_catalog(c, object->namespace);
    const cJSON *spec = dl_json_member(object->json, "spec");
    const cJSON *container = op_tree_named(dl_json_member(spec, "containers"), op_kind_name(OP_LEARNER)), *status;
    struct op_gpus gpus = op_gpus_of(&catalog, spec, container);
    uint32_t allocated = 0;
    cJSON_ArrayForEach(status, dl_json_member(dl_json_member(object->json, "status"), "resourceClaimStatuses"))
    {
        char key[OP_KEY_MAX];
        bool has_key = op_key_write(key, object->namespace, dl_json_text(status, "resourceClaimName", ""));
        const struct op_device_claim *claim = has_key ? op_map_get(&c->devices->claims, key) : NULL;
        allocated += claim != NULL ? claim->gpu_count : 0;
    }
    return gpus.is_open ? DL_MAX(allocated, gpus.count) : gpus.count;
}

void op_cache_on_pod(struct op_controller *c, const struct op_object *object)
{
    char key[OP_KEY_MAX];
    struct op_pod pod;
    struct dl_err err;
    if (!op_key_write(key, object->namespace, object->name) || take_export_pod(c, key, object)) {
        return;
    }
    struct op_held_pod *held = op_map_get(&c->cache->pods, key);
    bool is_ours = op_pod_read(object->json, &pod) || op_spare_read(object->json, &pod);
    if (held != NULL && (!is_ours || strcmp(held->pod.uid, pod.uid) != 0 || held->pod.is_spare != pod.is_spare)) {
        remove_pod(c, key);
        held = NULL;
    }
    if (!is_ours) {
        return;
    }
    if (held == NULL) {
        held = calloc(1, sizeof *held);
        char *copy = held != NULL ? strdup(key) : NULL;
        if (copy == NULL) {
            free(held);
            return;
        }
        held->key = copy;
        held->name = copy + strlen(object->namespace) + 1;
        held->pod = pod;
        held->restarts_told = pod.restarts;
        DL_AUTO_FREE struct op_pod_events *early = op_map_remove(&c->cache->early_events, pod.uid);
        held->events = early != NULL ? *early : held->events;
        const char *job_name =
            dl_json_text(dl_json_member(dl_json_member(object->json, "metadata"), "labels"), OP_LABEL_JOB, "");
        if (!bucket_add(c, held, object->namespace, job_name)) {
            pod_free(held);
            return;
        }
        if (op_map_put(&c->cache->pods, key, held, &err) != DL_OK) {
            bucket_remove(c, held);
            pod_free(held);
            return;
        }
    }
    held->pod = pod;
    held->gpus = gpus_of(c, object);
    op_pod_wait_follow(&held->wait, &held->pod, dl_wall_ns());
    free(held->output);
    held->output = pod.has_ended && pod.code != 0 ? strdup(op_pod_output(object->json, &pod)) : NULL;
    op_pod_events_restore_reason(&held->events, &held->pod);
    op_controller_wake(c, held->bucket->job_key, 0);
}

void op_cache_on_pod_gone(struct op_controller *c, const char *namespace, const char *name)
{
    char key[OP_KEY_MAX];
    if (op_key_write(key, namespace, name)) {
        free(op_map_remove(&c->cache->export_pods, key));
        remove_pod(c, key);
    }
}

/* --- events --- */

static void free_values(struct op_map *map)
{
    size_t place = 0;
    const char *key;
    void *value;
    while (op_map_next(map, &place, &key, &value)) {
        free(value);
    }
    op_map_release(map);
}

static bool may_be_ours(const char *pod)
{
    return strstr(pod, "-learner-") != NULL || strstr(pod, "-syncer-") != NULL || strstr(pod, "-spare-") != NULL ||
           strstr(pod, "-evaluator-") != NULL;
}

static void keep_early_event(struct op_controller *c, const char *uid, const cJSON *event)
{
    struct op_map *early = &c->cache->early_events;
    struct dl_err err;
    int64_t now_ns = op_loop_now_ns(c->loop);
    if (now_ns - c->cache->early_events_ns > EARLY_EVENTS_NS || early->count >= EARLY_EVENTS_MAX) {
        free_values(early);
    }
    c->cache->early_events_ns = early->count == 0 ? now_ns : c->cache->early_events_ns;
    struct op_pod_events *events = op_map_get(early, uid);
    if (events != NULL) {
        (void)op_pod_events_add(events, event);
        return;
    }
    events = calloc(1, sizeof *events);
    if (events == NULL || !op_pod_events_add(events, event) || op_map_put(early, uid, events, &err) != DL_OK) {
        free(events);
    }
}

void op_cache_on_event(struct op_controller *c, const struct op_object *object)
{
    const cJSON *about = dl_json_member(object->json, "involvedObject");
    const char *name = dl_json_text(about, "name", ""), *uid = dl_json_text(about, "uid", "");
    struct op_held_pod *held = op_cache_pod(c, object->namespace, name);
    if (held != NULL && strcmp(held->pod.uid, uid) == 0) {
        if (op_pod_events_add(&held->events, object->json)) {
            op_pod_events_restore_reason(&held->events, &held->pod);
            op_controller_wake(c, held->bucket->job_key, 0);
        }
    } else if (may_be_ours(name)) {
        keep_early_event(c, uid, object->json);
    }
}

/* --- StatefulSets and Services --- */

void op_cache_on_set(struct op_controller *c, const struct op_object *object)
{
    char key[OP_KEY_MAX];
    struct dl_err err;
    if (!op_key_write(key, object->namespace, object->name)) {
        return;
    }
    struct op_observed_set *set = op_map_get(&c->cache->sets, key);
    if (set == NULL) {
        set = calloc(1, sizeof *set);
        if (set == NULL || op_map_put(&c->cache->sets, key, set, &err) != DL_OK) {
            free(set);
            dl_error("StatefulSet cannot be held name=%s error=\"no memory\"", key);
            return;
        }
    }
    const struct op_observed_set before = *set;
    op_observed_set_read(object->json, set);
    const cJSON *metadata = cJSON_GetObjectItemCaseSensitive(object->json, "metadata");
    const char *job = dl_json_text(cJSON_GetObjectItemCaseSensitive(metadata, "labels"), OP_LABEL_JOB, "");
    bool has_changed = before.replicas != set->replicas || before.template_digest != set->template_digest ||
                       memcmp(before.shards, set->shards, sizeof set->shards) != 0 || before.rolls != set->rolls ||
                       before.revision != set->revision || before.is_observed != set->is_observed;
    if (has_changed && op_key_write(key, object->namespace, job)) {
        op_controller_wake(c, key, 0);
    }
}

void op_cache_on_set_gone(struct op_controller *c, const char *namespace, const char *name)
{
    char key[OP_KEY_MAX];
    if (op_key_write(key, namespace, name)) {
        free(op_map_remove(&c->cache->sets, key));
    }
}

static const char *address_of(const cJSON *service)
{
    const cJSON *spec = cJSON_GetObjectItemCaseSensitive(service, "spec");
    if (strcmp(dl_json_text(spec, "type", ""), "LoadBalancer") != 0) {
        return dl_json_text(spec, "clusterIP", "");
    }
    const cJSON *status = cJSON_GetObjectItemCaseSensitive(service, "status");
    const cJSON *balancer = cJSON_GetObjectItemCaseSensitive(status, "loadBalancer");
    const cJSON *first = cJSON_GetArrayItem(cJSON_GetObjectItemCaseSensitive(balancer, "ingress"), 0);
    return dl_json_text(first, "hostname", dl_json_text(first, "ip", ""));
}

void op_cache_on_service(struct op_controller *c, const char *namespace, const char *name, const cJSON *service)
{
    char key[OP_KEY_MAX];
    struct dl_err err;
    if (!op_owner_key_write(key, OP_OWNED_PUBLIC, namespace, name)) {
        return;
    }
    free(op_map_remove(&c->cache->addresses, key));
    char *address = service != NULL ? strdup(address_of(service)) : NULL;
    if (address != NULL && op_map_put(&c->cache->addresses, key, address, &err) != DL_OK) {
        free(address);
        dl_error("address cannot be held job=%s error=\"%s\"", key, err.text);
    }
    op_controller_wake(c, key, 0);
}

/* --- nodes --- */

static void wake_those_on(struct op_controller *c, const char *node)
{
    size_t place = 0;
    const char *key;
    void *value;
    while (op_map_next(&c->cache->pods, &place, &key, &value)) {
        const struct op_held_pod *held = value;
        if (strcmp(held->pod.node, node) == 0) {
            op_controller_wake(c, held->bucket->job_key, 0);
        }
    }
}

static void wake_those_that_want_room(struct op_controller *c)
{
    size_t place = 0;
    const char *key;
    void *value;
    c->cache->capacity_changes++;
    while (op_map_next(&c->jobs, &place, &key, &value)) {
        const struct op_job *job = value;
        for (uint32_t i = 0; i < job->wanted.pool_count; i++) {
            if ((job->wanted.pools[i].scavenges || job->has_gangs) && !job->life->is_settled) {
                op_controller_wake(c, key, 0);
                break;
            }
        }
    }
}

void op_cache_on_node(struct op_controller *c, const struct op_object *object)
{
    struct op_node node;
    struct dl_err err;
    if (!op_node_read(object->json, &node)) {
        return;
    }
    struct op_node *held = op_map_get(&c->cache->nodes, node.name), before = {0};
    bool was_there = held != NULL;
    if (!was_there) {
        held = malloc(sizeof *held);
        if (held == NULL || op_map_put(&c->cache->nodes, node.name, held, &err) != DL_OK) {
            free(held);
            return;
        }
    } else {
        before = *held;
    }
    node.notice_ns = before.is_terminating ? before.notice_ns : dl_wall_ns();
    *held = node;
    if (op_node_changes_capacity(was_there ? &before : NULL, &node)) {
        wake_those_that_want_room(c);
    }
    if (was_there ? before.is_ready != node.is_ready || before.is_vanishing != node.is_vanishing ||
                        before.is_shut_down != node.is_shut_down || before.has_broken_gpu != node.has_broken_gpu ||
                        before.is_terminating != node.is_terminating
                  : !node.is_ready || node.is_terminating) {
        dl_info("node changed node=%s ready=%s vanishing=%s", node.name, node.is_ready ? "yes" : "no",
                node.is_vanishing ? "yes" : "no");
        wake_those_on(c, node.name);
    }
}

void op_cache_on_node_gone(struct op_controller *c, const char *name)
{
    struct op_node *held = op_map_remove(&c->cache->nodes, name);
    if (held == NULL) {
        return;
    }
    if (op_node_changes_capacity(held, NULL)) {
        wake_those_that_want_room(c);
    }
    free(held);
    wake_those_on(c, name);
}

/* --- claims --- */

/* A claim is held under its job's key, which its name contains: "state-<job>-syncer-<shard>...". */
static bool write_job_of_claim(char key[OP_KEY_MAX], const char *namespace, const char *claim)
{
    const char *suffix = op_owned_kinds[OP_OWNED_SET].suffix, *end = NULL;
    size_t start = strlen(OP_STATE_VOLUME "-");
    for (const char *at = strlen(claim) > start ? claim + start : ""; (at = strstr(at, suffix)) != NULL; at++) {
        end = at;
    }
    return end != NULL && snprintf(key, OP_KEY_MAX, "%s/%.*s", namespace, (int)(end - claim - (ptrdiff_t)start),
                                   claim + start) < OP_KEY_MAX;
}

static void claims_free(struct op_job_claims *claims)
{
    free(claims->items);
    free(claims);
}

static uint32_t index_of_claim(const struct op_job_claims *claims, const char *name)
{
    uint32_t index = 0;
    while (index < claims->count && strcmp(claims->items[index].name, name) != 0) {
        index++;
    }
    return index;
}

void op_cache_on_claim(struct op_controller *c, const struct op_object *object)
{
    char key[OP_KEY_MAX];
    struct op_claim claim;
    struct dl_err err;
    if (!op_claim_read(object->json, &claim) || !write_job_of_claim(key, object->namespace, object->name)) {
        return;
    }
    struct op_job_claims *claims = op_map_get(&c->cache->claims, key);
    if (claims == NULL) {
        claims = calloc(1, sizeof *claims);
        if (claims == NULL || op_map_put(&c->cache->claims, key, claims, &err) != DL_OK) {
            free(claims);
            return;
        }
    }
    uint32_t index = index_of_claim(claims, claim.name);
    if (dl_array_reserve(claims->items, claims->capacity, index + 1)) {
        claims->items[index] = claim;
        claims->count = DL_MAX(claims->count, index + 1);
        op_controller_wake(c, key, 0);
    }
}

void op_cache_on_claim_gone(struct op_controller *c, const char *namespace, const char *name)
{
    char key[OP_KEY_MAX];
    struct op_job_claims *claims = write_job_of_claim(key, namespace, name) ? op_map_get(&c->cache->claims, key) : NULL;
    uint32_t index = claims != NULL ? index_of_claim(claims, name) : 0;
    if (claims == NULL || index == claims->count) {
        return;
    }
    claims->items[index] = claims->items[--claims->count];
    if (claims->count == 0) {
        claims_free(op_map_remove(&c->cache->claims, key));
    }
    op_controller_wake(c, key, 0);
}

/* --- all --- */

void op_cache_release(struct op_controller *c)
{
    size_t place = 0;
    const char *key;
    void *value;
    while (op_map_next(&c->cache->pods, &place, &key, &value)) {
        pod_free(value);
    }
    struct op_map *buckets[] = {&c->cache->buckets, &c->cache->spares};
    for (size_t i = 0; i < DL_COUNT_OF(buckets); i++) {
        for (place = 0; op_map_next(buckets[i], &place, &key, &value);) {
            struct op_bucket *bucket = value;
            free(bucket->pods);
            free(bucket);
        }
        op_map_release(buckets[i]);
    }
    struct op_map *plain[] = {&c->cache->nodes, &c->cache->sets, &c->cache->export_pods, &c->cache->addresses,
                              &c->cache->early_events};
    for (size_t i = 0; i < DL_COUNT_OF(plain); i++) {
        free_values(plain[i]);
    }
    for (place = 0; op_map_next(&c->cache->claims, &place, &key, &value);) {
        claims_free(value);
    }
    op_map_release(&c->cache->claims);
    op_map_release(&c->cache->pods);
}
