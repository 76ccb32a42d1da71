/* The syncers' resources (see sizing.h). */
#include "operator/controller/sizing.h"

#include <inttypes.h>
#include <string.h>

#include "common/mem.h"
#include "operator/controller/life.h"
#include "operator/controller/shape.h"
#include "operator/reconcile/admission.h"

#define RELAY_PARAMETERS_MAX (UINT64_C(1) << 44) /* A remote job may report any number. */

/* An earlier version may have requested more memory than this one would. */
static void inherit_memory(struct op_job *job)
{
    struct op_autosize *autosize = &job->sizing->autosize;
    if (job->sizing->is_inherited && job->set.observed != NULL) {
        autosize->memory_mib = autosize->omits_memory ? job->set.observed->memory_mib : 0;
        job->sizing->is_inherited = false;
    }
}

bool op_sizing_parse(struct turn *t)
{
    struct dl_err err;
    if (t->spec != NULL) {
        return true;
    }
    if (op_shape_parse(t->job, &t->spec, &err) != DL_OK) {
        op_problem_set(&t->job->spec_problem, OP_PROBLEM_INVALID_SPEC, "%s", err.text);
        return false;
    }
    inherit_memory(t->job);
    /* An export pod has the syncers' resources, and may be the first to meet a LimitRange's default limit. */
    uint32_t violations =
        t->job->record.job.syncer_violations |
        (t->job->sizing->export_violations & (OP_RANGE_CPU_ABOVE_LIMIT | OP_RANGE_MEMORY_ABOVE_LIMIT));
    if (!op_autosize_apply(&t->job->sizing->autosize, &t->c->options.render.caps, violations, t->spec)) {
        dl_spec_free(dl_take(t->spec));
        op_controller_wake(t->c, t->job->key, t->now_ns + OP_SECOND);
        return false;
    }
    return true;
}

static uint64_t known_parameters(const struct op_job *job)
{
    /* The StatefulSet may be newer than the saved state. */
    uint64_t known = DL_MAX(job->record.job.parameters, job->set.observed != NULL ? job->set.observed->sized_for : 0);
    return job->built_in_parameters != 0 ? job->built_in_parameters : DL_MAX(known, job->sizing->autosize.parameters);
}

static bool update_relay(struct turn *t, uint64_t reported)
{
    struct op_job *job = t->job;
    struct dl_relay_load load = {.parameters = DL_MIN(reported, RELAY_PARAMETERS_MAX), .shards = 1};
    bool grows = false;
    if (job->guest->endpoints != NULL && reported != job->sizing->parameters_checked && op_sizing_parse(t)) {
        for (const char *at = job->guest->endpoints; *at != 0 && load.shards < DL_SPEC_SHARDS_MAX; at++) {
            load.shards += *at == ',';
        }
        load.learners = DL_MIN(job->guest->learners, t->spec->learners.max);
        job->sizing->parameters_checked = reported;
        grows = op_autosize_grow_relay(&job->sizing->autosize, &t->c->options.render.caps, t->spec, load);
    }
    if (grows) {
        op_job_event(t->c, job, false, "SyncersSized", "Reconcile", "sizing the relay for %" PRIu64 " parameters",
                     load.parameters);
        job->record.job.syncer_violations = 0;
        dl_spec_free(dl_take(t->spec));
        (void)op_sizing_parse(t);
    }
    job->set.sized_for = job->sizing->autosize.parameters;
    return grows;
}

static const char *zone_of(const struct turn *t, uint32_t index, enum op_kind kind)
{
    const struct op_pod *pod = &t->bucket->pods[index]->pod;
    const struct op_node *node = pod->kind == kind ? op_map_get(&t->c->cache->nodes, pod->node) : NULL;
    return node != NULL ? node->zone : "";
}

static uint32_t count_in_zone(const struct turn *t, enum op_kind kind, const char *zone)
{
    uint32_t count = 0;
    for (uint32_t i = 0; zone[0] != 0 && i < t->bucket->count; i++) {
        count += strcmp(zone_of(t, i, kind), zone) == 0;
    }
    return count;
}

bool op_sizing_choose_zone(struct turn *t)
{
    struct dl_zone *zone = &t->job->sizing->autosize.zone;
    uint32_t most = 0;
    for (uint32_t i = 0; zone->is_preferred && t->bucket != NULL && i < t->bucket->count; i++) {
        const char *name = zone_of(t, i, OP_LEARNER);
        uint32_t count = strcmp(name, zone->name) != 0 || most == 0 ? count_in_zone(t, OP_LEARNER, name) : 0;
        if (count > most) {
            most = count;
            snprintf(zone->name, sizeof zone->name, "%s", name);
        }
    }
    return most > 0 && count_in_zone(t, OP_SYNCER, zone->name) < op_turn_count_syncers(t);
}

bool op_sizing_lacks_zone(const struct turn *t)
{
    bool has_zones = false, has_learner = false;
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_pod *pod = &t->bucket->pods[i]->pod;
        has_zones = has_zones || zone_of(t, i, OP_SYNCER)[0] != 0;
        has_learner = has_learner || (pod->kind == OP_LEARNER && op_map_get(&t->c->cache->nodes, pod->node) != NULL);
    }
    return t->job->sizing->autosize.zone.is_preferred && has_zones && !has_learner;
}

void op_sizing_grow(struct turn *t, uint64_t parameters)
{
    struct op_job *job = t->job;
    struct dl_spec *written = NULL;
    struct dl_err err;
    if (op_shape_parse(job, &written, &err) != DL_OK) {
        return;
    }
    op_autosize_grow(&job->sizing->autosize, &t->c->options.render.caps, written, parameters);
    char totals[OP_TOTALS_TEXT_MAX];
    (void)!op_autosize_apply(&job->sizing->autosize, &t->c->options.render.caps, 0, written);
    op_job_event(t->c, job, false, "SyncersSized", "Reconcile",
                 "sizing the syncers for %" PRIu64 " parameters in %u shard%s: %s in all", parameters,
                 written->syncer.shards, written->syncer.shards == 1 ? "" : "s", op_autosize_totals(written, totals));
    job->record.job.parameters = DL_MAX(job->record.job.parameters, parameters);
    job->record.job.syncer_violations = 0; /* They were about the previous requests. */
    dl_spec_free(written);
    dl_spec_free(dl_take(t->spec));
}

bool op_sizing_update(struct turn *t, uint64_t reported)
{
    if (t->job->guest != NULL) {
        return update_relay(t, reported);
    }
    struct op_job *job = t->job;
    const struct op_autosize_caps *caps = &t->c->options.render.caps;
    job->record.job.parameters = reported != 0 ? reported : job->record.job.parameters;
    uint64_t parameters = known_parameters(job);
    inherit_memory(job);
    if (parameters == job->sizing->parameters_checked) {
        return false;
    }
    bool grows = op_autosize_is_due(&job->sizing->autosize, parameters);
    if (grows) {
        op_sizing_grow(t, parameters);
    }
    job->set.sized_for = job->sizing->autosize.is_enabled ? job->sizing->autosize.parameters : 0;
    if (op_sizing_parse(t)) {
        job->sizing->parameters_checked = parameters;
        op_autosize_problem(&job->sizing->autosize, caps, t->spec, parameters, &job->sizing->problem);
    }
    return grows;
}

void op_sizing_explain_wait(struct turn *t)
{
    uint32_t waiting = 0;
    const char *refusal = NULL;
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_held_pod *held = t->bucket->pods[i];
        if (held->pod.kind == OP_SYNCER && held->pod.is_unschedulable && !held->pod.is_far_from_volume &&
            t->wall_ns >= op_pod_events_node_due_ns(&held->events) &&
            strstr(held->pod.message, "Insufficient ") != NULL) {
            waiting++;
            refusal = held->pod.message;
        }
    }
    if (waiting > 0 && t->problem.kind == OP_PROBLEM_UNSCHEDULABLE && t->job->guest == NULL &&
        t->job->sizing->autosize.parameters != 0 && op_sizing_parse(t)) {
        op_autosize_no_room(t->spec, waiting, refusal, &t->problem);
    }
}

void op_sizing_on_spec(struct op_job *job, const struct dl_spec *spec, uint64_t template_digest, bool omits_volume)
{
    if (job->set.first_generation != 0 && template_digest != job->set.template_digest) {
        job->record.job.syncer_violations = 0; /* They may have been the previous template's. */
    }
    job->sizing->parameters_checked = UINT64_MAX;
    job->sizing->autosize.chooses_shards = job->record.job.chooses_shards;
    op_autosize_on_spec(&job->sizing->autosize, spec, omits_volume);
}

bool op_sizing_learn(struct op_job *job, bool is_export, const struct op_pending *action,
                     const struct op_result *result)
{
    return op_request_learn_violations(
        action, result, is_export ? &job->sizing->export_violations : &job->record.job.syncer_violations);
}

void op_sizing_output(const struct turn *t, char out[sizeof t->spec->syncer.storage_size])
{
    op_autosize_output(&t->job->sizing->autosize, t->spec, known_parameters(t->job), out);
}

void op_sizing_save(const struct op_job *job, struct dl_json_out *out)
{
    const struct op_autosize *autosize = &job->sizing->autosize;
    dl_json_put_bool(out, "sizing", autosize->is_enabled);
    dl_json_put_u64(out, "sizedFor", autosize->parameters);
    dl_json_put_u64(out, "sizedLearners", autosize->learners);
    if (autosize->zone.is_preferred) {
        dl_json_put_text(out, "zone", autosize->zone.name);
    }
    dl_json_put_u64(out, "volumeGi", autosize->volume_gib);
    dl_json_put_u64(out, "outputGi", autosize->output_gib);
    if (job->guest != NULL) {
        dl_json_put_u64(out, "relayPods", autosize->relay_pods);
    }
    if (!job->sizing->is_inherited) {
        dl_json_put_u64(out, "memoryMi", autosize->memory_mib);
    }
}

void op_sizing_restore(const struct op_controller *c, struct op_job *job, const cJSON *saved)
{
    struct op_autosize *autosize = &job->sizing->autosize;
    job->sizing->is_inherited = job->life->has_phase && dl_json_member(saved, "memoryMi") == NULL;
    autosize->parameters = dl_json_u64(saved, "sizedFor", 0);
    autosize->learners = dl_json_u32(saved, "sizedLearners", 0);
    autosize->zone.is_preferred = !job->life->has_phase || dl_json_member(saved, "zone") != NULL;
    snprintf(autosize->zone.name, sizeof autosize->zone.name, "%s", dl_json_text(saved, "zone", ""));
    autosize->relay_pods = DL_MIN(DL_MAX(dl_json_u32(saved, "relayPods", 1), 1u), (uint32_t)DL_SPEC_SHARDS_MAX);
    autosize->memory_mib = dl_json_u64(saved, "memoryMi", 0);
    autosize->volume_gib = dl_json_u64(saved, "volumeGi", 0);
    autosize->output_gib = dl_json_u64(saved, "outputGi", autosize->volume_gib); /* They used to be the same. */
    /* An earlier version found that this job's model needs no sizing, which would restart its syncers. */
    bool is_settled = job->sizing->is_inherited && autosize->parameters == 0 && job->life->reported_rounds > 0;
    autosize->is_enabled =
        dl_json_bool(saved, "sizing", !job->life->has_phase) && c->options.render.caps.memory_bytes > 0 && !is_settled;
}
