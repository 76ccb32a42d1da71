/* Takes in the jobs that the watch shows (see intake.h). */
#include "operator/controller/intake.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/sizing.h"
#include "common/spec/model_config.h"
#include "operator/controller/admission.h"
#include "operator/controller/ends.h"
#include "operator/controller/export.h"
#include "operator/controller/life.h"
#include "operator/controller/neighbors.h"
#include "operator/controller/owned.h"
#include "operator/controller/progress.h"
#include "operator/controller/proven.h"
#include "operator/controller/reclaim.h"
#include "operator/controller/resize.h"
#include "operator/controller/saved.h"
#include "operator/controller/setup.h"
#include "operator/controller/shape.h"
#include "operator/controller/sizing.h"
#include "operator/controller/spares.h"
#include "operator/controller/status.h"
#include "operator/controller/syncers.h"
#include "operator/controller/token.h"
#include "operator/controller/unchanged.h"
#include "operator/controller/waits.h"
#include "operator/controller/workers.h"
#include "operator/controller/zones.h"
#include "operator/kube/slice.h"
#include "operator/render/node_match.h"

struct whole_job { /* One allocation holds a job and the state of its modules. */
    struct op_job job;
    struct op_job_life life;
    struct op_job_shape shape;
    struct op_job_sizing sizing;
    struct op_job_proven proven;
    struct op_pins images;
    struct op_job_token token;
    struct op_job_progress progress;
    struct op_job_resize resize;
    struct op_job_owned owned;
    struct op_job_setup setup;
    struct op_job_admission admission;
    struct op_job_workers workers;
    struct op_job_waits waits;
    struct op_job_neighbors neighbors;
    struct op_job_spares spares;
    struct op_job_ends ends;
    struct op_job_syncers syncers;
    struct op_job_export export;
    struct op_job_status status;
    struct op_job_unchanged unchanged;
    struct op_job_zones zones;
    struct op_job_reclaim reclaim;
};

static void job_free(struct op_job *job)
{
    op_spares_release(job);
    op_proven_release(job);
    op_ends_release(job);
    op_progress_forget(job);
    op_planner_free(job->planner);
    op_failover_free(job->failover_core);
    op_progress_drop_view(job);
    if (job->guest != NULL) {
        op_guest_release(job->guest);
        free(job->guest);
    }
    cJSON_Delete(job->inherited);
    free(job->manifest);
    free(job);
}

/* Writes the manifest as dl_spec reads it, without what the server has added to the object. */
static char *make_manifest(const struct op_object *object, struct op_replicas replicas, size_t *size)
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
    struct op_slice learners, stale;
    if (replicas.step == OP_REPLICAS_DERIVE && op_slice_member(spec, "learners", &learners) &&
        op_slice_member(learners, "replicas", &stale)) {
        size_t before = (size_t)(stale.text - spec.text);
        dl_buf_append(&buf, spec.text, before);
        dl_buf_printf(&buf, "%u", replicas.pool_sum);
        spec = (struct op_slice){stale.text + stale.size, spec.size - before - stale.size};
    }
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
        digest += op_pod_revision(spec, OP_LEARNER, i); /* The order of the pools does not matter. */
    }
    return digest + (spec->evaluator.command.count > 0 ? op_pod_revision(spec, OP_EVALUATOR, 0) : 0);
}

static void take_spec(const struct op_controller *c, struct op_job *job, const struct dl_spec *spec, bool omits_volume)
{
    uint64_t crash_digest_before = job->wanted.generation;
    op_wanted_from_spec(spec, spec->learners.replicas, &job->wanted);
    if (job->planner != NULL) {
        op_planner_follow_pools(job->planner, &job->wanted);
    }
    job->wanted.syncers_by_set = true;
    struct op_render render = {.spec = spec, .job_uid = job->uid, .options = &c->options.render};
    uint64_t template_digest = op_syncer_template_digest(&render) + DL_SIZING_VERSION;
    op_sizing_on_spec(job, spec, template_digest, omits_volume);
    op_syncer_set_on_spec(&job->set, job->generation, template_digest);
    job->wanted.generation = crash_digest(spec, job->set.template_digest);
    if (job->wanted.generation != crash_digest_before) {
        op_workers_on_new_templates(job);
        job->pod_problem.kind = OP_PROBLEM_NONE;
    }
    job->update_strategy = spec->learners.update_strategy;
    job->evaluator_revision = op_pod_revision(spec, OP_EVALUATOR, 0);
    job->is_built_in = op_spec_is_built_in(spec);
    job->built_in_parameters = job->is_built_in ? dl_model_parameters(&spec->training.model) : 0;
    job->wanted.evaluator = job->is_built_in || spec->evaluator.command.count > 0;
    job->wanted.evaluator_is_optional = true; /* The weights come from the syncers' volumes. */
    job->wanted.evaluator_yields = spec->evaluator.command.count > 0;
    const char *low_priority = c->options.render.scavenge_priority_class;
    job->wanted.evaluator_displaces = op_pools_sharing_nodes(spec, 0);
    job->has_gangs = op_spec_has_gangs(spec);
    for (uint32_t i = 0; i < spec->learners.pool_count; i++) {
        job->pool_digests[i] = op_pool_digest(&render, i);
        job->revisions[i] = op_pod_revision(spec, OP_LEARNER, i);
        job->wanted.pools[i].displaces = op_pools_displaced_by(spec, i, low_priority != NULL && low_priority[0] != 0);
        job->wanted.pools[i].is_tied_to_zone =
            job->sizing->autosize.zone.is_preferred && op_pool_is_tied_to_zone(&spec->learners.pools[i]);
        job->gangs[i].scheduler = spec->learners.pools[i].gang.scheduler;
    }
    op_zones_on_spec(job, spec);
    op_proven_on_spec(c, job, spec);
    op_job_record_on_edit(&job->record, job->wanted.edit, job->progress->has_trained);
    if (c->options.limits.expect_ns != 0) {
        job->wanted.limits = c->options.limits;
    }
    job->wanted.limits.linger_ns = job->is_built_in ? 0 : spec->learners.after_training_seconds * OP_SECOND;
    job->wanted.limits.retry_ns = OP_CLUSTER_RETRY_NS;
    job->expose_type = spec->syncer.expose.type;
    op_retry_reset(&job->retries[OP_RETRY_ROUTE]);
    memcpy(job->expose_host, spec->syncer.expose.host, sizeof job->expose_host);
    job->replicas = spec->learners.replicas;
    job->learners_min = spec->learners.min;
    if (!spec->learners.has_max && spec->learners.max > DL_LEARNERS_MAX_PRESET) {
        job->record.job.learners_max = spec->learners.max;
    }
    job->budget = (struct op_budget){.tokens = spec->training.token_budget, .rounds = spec->training.round_budget};
    job->has_bucket = spec->bucket.url[0] != 0 && spec->invitation[0] == 0;
    job->ttl_seconds = spec->ttl_seconds_after_finished;
    job->failover_mode = spec->syncer.failover;
    job->learner_patience_ns = (int64_t)(spec->sync.join_timeout_seconds * 1e9);
}

static void read_spec(const struct op_controller *c, struct op_job *job, const struct op_object *object)
{
    struct dl_spec *spec = NULL;
    struct dl_err err = {.text = "it has no spec"};
    free(job->manifest);
    op_life_on_spec(job, object->json);
    op_shape_on_spec(job, object->json);
    job->manifest = make_manifest(object, job->life->replicas, &job->manifest_size);
    job->manifest_hash = job->manifest != NULL ? dl_hash64(job->manifest, job->manifest_size, 0) : 0;
    op_owned_on_spec(job);
    job->spec_problem.kind = OP_PROBLEM_NONE;
    job->spec_digest = job->manifest_hash;
    if (job->manifest == NULL || op_shape_parse(job, &spec, &err) != DL_OK) {
        op_problem_set(&job->spec_problem, OP_PROBLEM_INVALID_SPEC, "%s", err.text);
        dl_warn("job refused job=%s error=\"%s\"", job->key, err.text);
        return;
    }
    if (spec->invitation[0] != 0 && job->guest == NULL) {
        job->guest = calloc(1, sizeof *job->guest);
        op_life_choose_incarnations(job);
        if (job->guest == NULL) {
            op_problem_set(&job->spec_problem, OP_PROBLEM_INVALID_SPEC, "no memory for the job's invitation");
        }
    }
    const cJSON *storage = dl_json_member(dl_json_member(dl_json_member(object->json, "spec"), "syncer"), "storage");
    take_spec(c, job, spec, dl_json_member(storage, "size") == NULL);
    DL_AUTO_FREE char *complete = NULL;
    if (dl_spec_to_json(spec, &complete, &err) == DL_OK) {
        job->spec_digest = dl_hash64(complete, strlen(complete), 0);
    }
    op_life_skip_unchanged(job);
    dl_spec_free(spec);
}

/* Makes a job that is over run again from its volumes. */
void op_intake_reopen(struct op_job *job)
{
    op_planner_free(dl_take(job->planner));
    op_progress_reset(job);
    op_job_record_reopen(&job->record, job->budget, job->generation);
    op_export_forget(job);
    op_life_reopen(job);
    if (job->guest != NULL) { /* What the last relay reported would end the job again. */
        op_guest_release(job->guest);
        *job->guest = (struct op_guest){.state = OP_HOME_UNKNOWN};
    }
    job->pod_problem.kind = OP_PROBLEM_NONE;
}

static struct op_job *job_new(struct op_controller *c, const struct op_object *object, const char *key)
{
    struct dl_err err;
    struct whole_job *whole = calloc(1, sizeof *whole);
    struct op_failover *failover = op_failover_new();
    if (whole == NULL || failover == NULL || op_map_put(&c->jobs, key, &whole->job, &err) != DL_OK) {
        op_failover_free(failover);
        free(whole);
        dl_error("job cannot be held job=%s error=\"no memory\"", key);
        return NULL;
    }
    struct op_job *job = &whole->job;
    *job = (struct op_job){.failover_core = failover,
                           .life = &whole->life,
                           .shape = &whole->shape,
                           .sizing = &whole->sizing,
                           .proven = &whole->proven,
                           .images = &whole->images,
                           .token = &whole->token,
                           .progress = &whole->progress,
                           .resize = &whole->resize,
                           .owned = &whole->owned,
                           .setup = &whole->setup,
                           .admission = &whole->admission,
                           .workers = &whole->workers,
                           .waits = &whole->waits,
                           .neighbors = &whole->neighbors,
                           .spares = &whole->spares,
                           .ends = &whole->ends,
                           .syncers = &whole->syncers,
                           .export = &whole->export,
                           .status = &whole->status,
                           .unchanged = &whole->unchanged,
                           .zones = &whole->zones,
                           .reclaim = &whole->reclaim};
    snprintf(job->key, sizeof job->key, "%s", key);
    snprintf(job->namespace, sizeof job->namespace, "%s", object->namespace);
    snprintf(job->name, sizeof job->name, "%s", object->name);
    snprintf(job->uid, sizeof job->uid, "%s", object->uid);
    const cJSON *status = dl_json_member(object->json, "status");
    job->set.reported_generation = (int64_t)dl_json_u64(status, "observedGeneration", 0);
    op_life_read(job, object->json);
    op_saved_load(c, job, status);
    op_life_choose_incarnations(job);
    op_setup_init(c, job);
    op_progress_init(job, status);
    op_status_init(job, status);
    op_ends_init(job, status);
    return job;
}

void op_intake_on_job(struct op_controller *c, const struct op_object *object)
{
    char key[OP_KEY_MAX];
    if (!op_key_write(key, object->namespace, object->name)) {
        return;
    }
    struct op_job *job = op_job_find(c, key);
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
    snprintf(job->resource_version, sizeof job->resource_version, "%s", dl_json_text(metadata, "resourceVersion", ""));
    bool is_edited = is_new || job->generation != generation;
    if (is_edited) {
        job->generation = generation;
        read_spec(c, job, object);
    }
    bool is_annotated = op_proven_on_annotations(job, dl_json_member(metadata, "annotations"));
    const cJSON *status = dl_json_member(object->json, "status");
    bool is_awaited = op_setup_on_status(job, status);
    is_awaited = op_unchanged_on_status(job, status) || is_awaited;
    if (!is_edited && !is_annotated && !is_awaited && job->is_leaving == is_leaving) {
        return; /* Most likely this is our own write of the status. */
    }
    if (is_new) {
        op_saved_complete(job);
    }
    job->is_leaving = is_leaving;
    op_controller_wake(c, key, 0);
}

void op_intake_on_job_gone(struct op_controller *c, const char *namespace, const char *name)
{
    char key[OP_KEY_MAX];
    struct op_job *job = op_key_write(key, namespace, name) ? op_map_remove(&c->jobs, key) : NULL;
    if (job != NULL) {
        dl_info("job gone job=%s", key);
        job_free(job);
    }
}

void op_intake_release(struct op_controller *c)
{
    size_t place = 0;
    const char *key;
    void *value;
    while (op_map_next(&c->jobs, &place, &key, &value)) {
        job_free(value);
    }
    op_map_release(&c->jobs);
}
