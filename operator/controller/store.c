/* Keeps what the watches show of jobs, pods and nodes, as projections, and wakes the job that a change concerns. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/array.h"
#include "common/clock.h"
#include "common/hash/hash.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/spec/model_config.h"
#include "common/text/json.h"
#include "common/text/time_text.h"
#include "operator/controller/internal.h"
#include "operator/kube/slice.h"

bool op_key_write(char out[OP_KEY_MAX], const char *namespace, const char *name)
{
    int length = snprintf(out, OP_KEY_MAX, "%s/%s", namespace, name);
    return length > 0 && length < OP_KEY_MAX;
}

struct op_job *op_store_job(const struct op_controller *c, const char *key)
{
    return op_map_get(&c->jobs, key);
}

struct op_bucket *op_store_bucket(const struct op_controller *c, const char *job_uid)
{
    return op_map_get(&c->buckets, job_uid);
}

/* --- jobs --- */

static void job_free(struct op_job *job)
{
    op_kept_nodes_release(job);
    op_progress_forget(job);
    op_planner_free(job->planner);
    op_failover_free(job->failover.core);
    dl_status_release(&job->view);
    if (job->guest != NULL) {
        op_guest_release(job->guest);
        free(job->guest);
    }
    free(job->saved_state);
    free(job->manifest);
    free(job);
}

/* Writes the manifest as dl_spec reads it, without what the server has added to the object. */
static char *make_manifest(const struct op_object *object, size_t *size)
{
    struct op_slice whole = {object->text, object->size}, spec = {0};
    if (!op_slice_member(whole, "spec", &spec)) {
        return NULL;
    }
    struct dl_buf buf;
    dl_buf_init(&buf, DL_SPEC_BYTES_MAX);
    dl_buf_printf(&buf,
                  "{\"apiVersion\":\"" DL_SPEC_API_VERSION "\",\"kind\":\"" DL_SPEC_KIND
                  "\",\"metadata\":{\"name\":\"%s\",\"namespace\":\"%s\"},\"spec\":",
                  object->name, object->namespace);
    dl_buf_append(&buf, spec.text, spec.size);
    dl_buf_puts(&buf, "}");
    *size = buf.size;
    return dl_buf_take(&buf);
}

/* A digest of everything that a user may edit to fix a crash. A change resets the crash budgets. */
static uint64_t crash_digest(const struct dl_spec *spec, uint64_t syncer_template_digest)
{
    uint64_t digest = syncer_template_digest; /* It includes op_spec_digest. */
    for (uint32_t i = 0; i < spec->learners.pool_count; i++) {
        const char *template = spec->learners.pools[i].template_json;
        digest = template != NULL ? dl_hash64(template, strlen(template), digest) : digest;
    }
    return digest;
}

static void take_spec(const struct op_controller *c, struct op_job *job, const struct dl_spec *spec)
{
    op_wanted_from_spec(spec, spec->learners.replicas, &job->wanted);
    job->wanted.syncers_by_set = true;
    job->wanted.incarnation_base = job->incarnation_base;
    struct op_render render = {.spec = spec, .job_uid = job->uid, .options = &c->options.render};
    uint64_t template_digest = op_syncer_template_digest(&render);
    if (template_digest != job->set.template_digest) {
        job->syncer_violations = 0; /* They may have been the previous template's. */
    }
    op_syncer_set_on_spec(&job->set, job->generation, template_digest);
    job->wanted.generation = crash_digest(spec, job->set.template_digest);
    job->has_evaluator = op_spec_has_evaluator(spec);
    job->built_in_parameters = job->has_evaluator ? dl_model_parameters(&spec->training.model) : 0;
    job->parameters_checked = UINT64_MAX;
    job->wanted.evaluator = job->has_evaluator;
    job->wanted.evaluator_is_optional = true; /* The weights come from the syncers' volumes. */
    job->has_gangs = op_spec_has_gangs(spec);
    for (uint32_t i = 0; i < spec->learners.pool_count; i++) {
        job->pool_digests[i] = op_pool_digest(&render, i);
        job->gangs[i].scheduler = spec->learners.pools[i].gang.scheduler;
    }
    if (c->options.limits.expect_ns != 0) {
        job->wanted.limits = c->options.limits;
    }
    job->wanted.limits.linger_ns = job->has_evaluator ? 0 : OP_TRAINER_LINGER_NS;
    job->wanted.limits.retry_ns = OP_CLUSTER_RETRY_NS;
    job->expose.type = spec->syncer.expose.type;
    job->expose.route_reads = 0;
    job->expose.route_due_ns = 0;
    memcpy(job->expose.host, spec->syncer.expose.host, sizeof job->expose.host);
    job->replicas = spec->learners.replicas;
    job->learners_min = spec->learners.min;
    job->budget = (struct op_budget){.tokens = spec->training.token_budget, .rounds = spec->training.round_budget};
    job->has_bucket = spec->bucket.url[0] != 0 && spec->invitation[0] == 0;
    job->ttl_seconds = spec->ttl_seconds_after_finished;
    job->failover.mode = spec->syncer.failover;
    job->failover.learner_patience_ns = (int64_t)(spec->sync.join_timeout_seconds * 1e9);
}

/* Returns a number above every incarnation that an earlier process may have given, whose pods may be gone. A learner
 * gets less than one incarnation a second, so the seconds of the job's life are above all of them. */
static uint64_t incarnation_base(const struct op_job *job)
{
    if (job->guest != NULL) { /* The home also remembers earlier jobs that used this invitation. */
        return (uint64_t)(dl_wall_ns() / OP_SECOND);
    }
    int64_t created_ns = job->created_ns;
    return job->has_phase && created_ns != 0 ? (uint64_t)DL_MAX((dl_wall_ns() - created_ns) / OP_SECOND, INT64_C(0))
                                             : 0;
}

static void read_spec(const struct op_controller *c, struct op_job *job, const struct op_object *object)
{
    struct dl_spec *spec = NULL;
    struct dl_err err = {.text = "it has no spec"};
    free(job->manifest);
    job->manifest = make_manifest(object, &job->manifest_size);
    job->manifest_hash = job->manifest != NULL ? dl_hash64(job->manifest, job->manifest_size, 0) : 0;
    const cJSON *learners = dl_json_member(dl_json_member(object->json, "spec"), "learners");
    job->has_replicas = dl_json_member(learners, "replicas") != NULL;
    job->objects_due_ns = 0;
    job->owned_failures = job->owned_refused = 0;
    job->owned_problem.reason[0] = 0;
    job->spec_problem.reason[0] = 0;
    if (job->manifest == NULL ||
        dl_spec_parse_stored(job->manifest, job->manifest_size, "the job", &spec, &err) != DL_OK) {
        op_problem_set(&job->spec_problem, "InvalidSpec", "%s", err.text);
        dl_warn("job refused job=%s error=\"%s\"", job->key, err.text);
        return;
    }
    if (spec->invitation[0] != 0 && job->guest == NULL) {
        job->guest = calloc(1, sizeof *job->guest);
        job->incarnation_base = incarnation_base(job);
        if (job->guest == NULL) {
            op_problem_set(&job->spec_problem, "InvalidSpec", "no memory for the job's invitation");
        }
    }
    take_spec(c, job, spec);
    const cJSON *storage = dl_json_member(dl_json_member(dl_json_member(object->json, "spec"), "syncer"), "storage");
    op_autosize_on_spec(&job->sizing, spec, dl_json_member(storage, "size") == NULL);
    dl_spec_free(spec);
}

static bool phase_read(const char *name, enum op_job_phase *out)
{
    for (int i = 0; i < DL_JOB_PHASE_COUNT; i++) {
        if (strcmp(name, op_job_phase_name((enum op_job_phase)i)) == 0) {
            *out = (enum op_job_phase)i;
            return true;
        }
    }
    return false;
}

/* Reads the status that an earlier process wrote: this one goes on from there. */
static void read_status(struct op_job *job, const cJSON *status)
{
    op_conditions_read(status, &job->conditions);
    job->started_ns = dl_time_or_zero(dl_json_text(status, "startTime", ""));
    job->completed_ns = dl_time_or_zero(dl_json_text(status, "completionTime", ""));
    job->has_phase = phase_read(dl_json_text(status, "phase", ""), &job->phase);
    job->is_settled = job->has_phase && job->completed_ns != 0 && op_job_is_over(job->phase);
    job->has_set = job->started_ns != 0;
    job->failover.reported_rounds = dl_json_u64(dl_json_member(status, "syncer"), "round", 0);
    job->has_trained = job->failover.reported_rounds > 0;
    /* Older operators did not record it. */
    job->has_started_syncers =
        dl_json_bool(dl_json_member(status, "syncer"), "started", job->has_set || job->has_trained);
    job->ended_generation = (int64_t)dl_json_u64(status, "observedGeneration", 0);
    bool is_running = job->has_phase && job->phase == OP_JOB_RUNNING;
    job->set.reported_generation = (int64_t)dl_json_u64(status, "observedGeneration", 0);
    job->told_generation = is_running ? job->set.reported_generation : 0;
    const char *saved = dl_json_text(status, "controllerState", NULL);
    job->saved_state = saved != NULL ? strdup(saved) : NULL;
}

static void reset_progress(struct op_job *job)
{
    for (uint32_t i = 0; i < DL_SPEC_SHARDS_MAX; i++) {
        job->shards[i] = (struct op_shard){.result = DL_STATUS_RESULT_NONE};
    }
    dl_status_init(&job->view);
}

/* A Failed job keeps its start time, so an edit does not get it past its activeDeadlineSeconds. */
void op_store_reopen(struct op_job *job)
{
    op_planner_free(dl_take(job->planner));
    dl_status_release(&job->view);
    reset_progress(job);
    job->is_settled = job->is_last_word_final = false;
    job->completed_ns = job->heard_ns = 0;
    job->started_ns = job->phase == OP_JOB_FAILED ? job->started_ns : 0;
    job->trained_budget = job->budget;
    job->export_note[0] = job->last_words[0] = job->pod_problem.reason[0] = 0;
    job->wanted.incarnation_base = job->incarnation_base = incarnation_base(job);
}

static struct op_job *job_new(struct op_controller *c, const struct op_object *object, const char *key)
{
    struct op_job *job = calloc(1, sizeof *job);
    struct dl_err err;
    struct op_failover *failover = op_failover_new();
    if (job == NULL || failover == NULL || op_map_put(&c->jobs, key, job, &err) != DL_OK) {
        op_failover_free(failover);
        free(job);
        dl_error("job cannot be held job=%s error=\"no memory\"", key);
        return NULL;
    }
    job->failover.core = failover;
    snprintf(job->key, sizeof job->key, "%s", key);
    snprintf(job->namespace, sizeof job->namespace, "%s", object->namespace);
    snprintf(job->name, sizeof job->name, "%s", object->name);
    snprintf(job->uid, sizeof job->uid, "%s", object->uid);
    reset_progress(job);
    read_status(job, dl_json_member(object->json, "status"));
    job->created_ns = dl_time_or_zero(dl_json_text(dl_json_member(object->json, "metadata"), "creationTimestamp", ""));
    job->incarnation_base = incarnation_base(job);
    return job;
}

void op_store_on_job(struct op_controller *c, const struct op_object *object)
{
    char key[OP_KEY_MAX];
    if (!op_key_write(key, object->namespace, object->name)) {
        return;
    }
    struct op_job *job = op_store_job(c, key);
    if (job != NULL && strcmp(job->uid, object->uid) != 0) { /* Another job has taken the name. */
        op_map_remove(&c->jobs, key);
        job_free(job);
        job = NULL;
    }
    const cJSON *metadata = dl_json_member(object->json, "metadata");
    int64_t generation = (int64_t)dl_json_u64(metadata, "generation", 0);
    bool is_leaving = dl_json_member(metadata, "deletionTimestamp") != NULL;
    bool is_new = job == NULL;
    if (is_new) {
        job = job_new(c, object, key);
        if (job == NULL) {
            return;
        }
    }
    if (!is_new && job->generation == generation && job->is_leaving == is_leaving) {
        return; /* The spec is the same: most likely this is our own write of the status. */
    }
    if (is_new || job->generation != generation) {
        job->generation = generation;
        read_spec(c, job, object);
    }
    if (is_new) {
        op_saved_load_lasting(job);
        job->sizing.is_enabled = job->sizing.is_enabled && c->options.render.caps.memory_bytes > 0;
    }
    job->is_leaving = is_leaving;
    op_controller_wake(c, key, 0);
}

void op_store_on_job_gone(struct op_controller *c, const char *namespace, const char *name)
{
    char key[OP_KEY_MAX];
    struct op_job *job = op_key_write(key, namespace, name) ? op_map_remove(&c->jobs, key) : NULL;
    if (job != NULL) {
        dl_info("job gone job=%s", key);
        job_free(job);
    }
}

bool op_owner_key_write(char out[OP_KEY_MAX], enum op_owned owned, const char *namespace, const char *name)
{
    char job_name[OP_CHILD_NAME_MAX];
    const char *suffix = op_owned_kinds[owned].suffix;
    size_t length = strlen(name), end = strlen(suffix);
    if (length <= end || strcmp(name + length - end, suffix) != 0) {
        return false;
    }
    snprintf(job_name, sizeof job_name, "%.*s", (int)DL_MIN(length - end, sizeof job_name - 1), name);
    return op_key_write(out, namespace, job_name);
}

/* An owned object has vanished: it is created again at once. */
void op_store_on_owned_gone(struct op_controller *c, enum op_owned owned, const char *namespace, const char *name)
{
    char key[OP_KEY_MAX];
    struct op_job *job = op_owner_key_write(key, owned, namespace, name) ? op_store_job(c, key) : NULL;
    if (job != NULL) {
        job->owned_done[owned] = 0;
        /* It may have vanished after that request. */
        job->owned_sent[owned] = job->owned_sent[owned] != 0 ? OP_OWNED_STALE : 0;
        job->objects_hash = 0;
        op_controller_wake(c, key, 0);
    }
}

/* --- pods --- */

static void bucket_remove(struct op_controller *c, struct op_held_pod *held)
{
    struct op_bucket *bucket = held->bucket;
    bucket->pods[held->index] = bucket->pods[--bucket->count];
    bucket->pods[held->index]->index = held->index;
    if (bucket->count == 0) {
        op_map_remove(bucket->has_spares ? &c->spares : &c->buckets, bucket->job_uid);
        free(bucket->pods);
        free(bucket);
    }
}

static bool bucket_add(struct op_controller *c, struct op_held_pod *held, const char *namespace, const char *job_name)
{
    struct dl_err err;
    const char *uid = held->pod.job_uid;
    struct op_map *buckets = held->pod.is_spare ? &c->spares : &c->buckets;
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
    free(held);
}

static void remove_pod(struct op_controller *c, const char *key)
{
    struct op_held_pod *held = op_map_remove(&c->pods, key);
    if (held == NULL) {
        return;
    }
    char job_key[OP_KEY_MAX];
    snprintf(job_key, sizeof job_key, "%s", held->bucket->job_key);
    struct op_job *job = op_store_job(c, job_key);
    if (job != NULL && job->planner != NULL && !held->pod.is_spare && strcmp(job->uid, held->pod.job_uid) == 0) {
        op_plan_on_gone(job->planner, held->pod.kind, held->pod.id, held->pod.incarnation, dl_wall_ns());
    }
    bucket_remove(c, held);
    pod_free(held);
    op_controller_wake(c, job_key, 0);
}

void op_store_on_pod(struct op_controller *c, const struct op_object *object)
{
    char key[OP_KEY_MAX];
    struct op_pod pod;
    struct dl_err err;
    if (!op_key_write(key, object->namespace, object->name) || op_export_on_pod(c, key, object)) {
        return;
    }
    struct op_held_pod *held = op_map_get(&c->pods, key);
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
        const char *job_name =
            dl_json_text(dl_json_member(dl_json_member(object->json, "metadata"), "labels"), OP_LABEL_JOB, "");
        if (!bucket_add(c, held, object->namespace, job_name)) {
            pod_free(held);
            return;
        }
        if (op_map_put(&c->pods, key, held, &err) != DL_OK) {
            bucket_remove(c, held);
            pod_free(held);
            return;
        }
    }
    held->pod = pod;
    op_controller_wake(c, held->bucket->job_key, 0);
}

void op_store_on_pod_gone(struct op_controller *c, const char *namespace, const char *name)
{
    char key[OP_KEY_MAX];
    if (op_key_write(key, namespace, name)) {
        free(op_map_remove(&c->export_pods, key));
        remove_pod(c, key);
    }
}

/* --- nodes --- */

static void wake_those_on(struct op_controller *c, const char *node)
{
    size_t place = 0;
    const char *key;
    void *value;
    while (op_map_next(&c->pods, &place, &key, &value)) {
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
    c->capacity_changes++;
    while (op_map_next(&c->jobs, &place, &key, &value)) {
        const struct op_job *job = value;
        for (uint32_t i = 0; i < job->wanted.pool_count; i++) {
            if ((job->wanted.pools[i].scavenges || job->has_gangs) && !job->is_settled) {
                op_controller_wake(c, key, 0);
                break;
            }
        }
    }
}

void op_store_on_node(struct op_controller *c, const struct op_object *object)
{
    struct op_node node;
    struct dl_err err;
    if (!op_node_read(object->json, &node)) {
        return;
    }
    struct op_node *held = op_map_get(&c->nodes, node.name), before;
    bool was_there = held != NULL;
    if (!was_there) {
        held = malloc(sizeof *held);
        if (held == NULL || op_map_put(&c->nodes, node.name, held, &err) != DL_OK) {
            free(held);
            return;
        }
    } else {
        before = *held;
    }
    *held = node;
    if (op_node_changes_capacity(was_there ? &before : NULL, &node)) {
        wake_those_that_want_room(c);
    }
    if (was_there ? before.is_ready != node.is_ready || before.is_vanishing != node.is_vanishing ||
                        before.is_shut_down != node.is_shut_down
                  : !node.is_ready) {
        dl_info("node changed node=%s ready=%s vanishing=%s", node.name, node.is_ready ? "yes" : "no",
                node.is_vanishing ? "yes" : "no");
        wake_those_on(c, node.name);
    }
}

void op_store_on_node_gone(struct op_controller *c, const char *name)
{
    struct op_node *held = op_map_remove(&c->nodes, name);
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

void op_store_on_claim(struct op_controller *c, const struct op_object *object)
{
    char key[OP_KEY_MAX];
    struct op_claim claim;
    struct dl_err err;
    if (!op_claim_read(object->json, &claim) || !write_job_of_claim(key, object->namespace, object->name)) {
        return;
    }
    struct op_job_claims *claims = op_map_get(&c->claims, key);
    if (claims == NULL) {
        claims = calloc(1, sizeof *claims);
        if (claims == NULL || op_map_put(&c->claims, key, claims, &err) != DL_OK) {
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

void op_store_on_claim_gone(struct op_controller *c, const char *namespace, const char *name)
{
    char key[OP_KEY_MAX];
    struct op_job_claims *claims = write_job_of_claim(key, namespace, name) ? op_map_get(&c->claims, key) : NULL;
    uint32_t index = claims != NULL ? index_of_claim(claims, name) : 0;
    if (claims == NULL || index == claims->count) {
        return;
    }
    claims->items[index] = claims->items[--claims->count];
    if (claims->count == 0) {
        claims_free(op_map_remove(&c->claims, key));
    }
    op_controller_wake(c, key, 0);
}

/* --- all --- */

void op_store_release(struct op_controller *c)
{
    size_t place = 0;
    const char *key;
    void *value;
    while (op_map_next(&c->jobs, &place, &key, &value)) {
        job_free(value);
    }
    place = 0;
    while (op_map_next(&c->pods, &place, &key, &value)) {
        pod_free(value);
    }
    struct op_map *buckets[] = {&c->buckets, &c->spares};
    for (size_t i = 0; i < DL_COUNT_OF(buckets); i++) {
        for (place = 0; op_map_next(buckets[i], &place, &key, &value);) {
            struct op_bucket *bucket = value;
            free(bucket->pods);
            free(bucket);
        }
        op_map_release(buckets[i]);
    }
    struct op_map *plain[] = {&c->nodes, &c->sets, &c->export_pods, &c->addresses};
    for (size_t i = 0; i < DL_COUNT_OF(plain); i++) {
        for (place = 0; op_map_next(plain[i], &place, &key, &value);) {
            free(value);
        }
        op_map_release(plain[i]);
    }
    for (place = 0; op_map_next(&c->claims, &place, &key, &value);) {
        claims_free(value);
    }
    op_map_release(&c->claims);
    op_map_release(&c->jobs);
    op_map_release(&c->pods);
}
