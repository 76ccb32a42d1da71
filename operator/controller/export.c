/* Drives the final export of a job (operator/render/export_pod.h). Its progress is read from the pods alone, so a
 * new operator continues where the last one stopped. */
#include <string.h>

#include "common/mem.h"
#include "common/storage_notices.h"
#include "operator/controller/turn.h"
#include "operator/render/export_pod.h"

#define POLL_NS OP_SECOND /* Exports are rare, so a job looks at its export pods instead of being woken by them. */

bool op_export_on_pod(struct op_controller *c, const char *key, const struct op_object *object)
{
    struct op_pod pod;
    struct dl_err err;
    if (!op_export_pod_read(object->json, &pod)) {
        return false;
    }
    struct op_held_pod *held = op_map_get(&c->export_pods, key);
    if (held == NULL) {
        size_t name_size = strlen(object->name) + 1;
        held = calloc(1, sizeof *held + name_size); /* The name follows in the same allocation. */
        if (held == NULL || op_map_put(&c->export_pods, key, held, &err) != DL_OK) {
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

static struct op_held_pod *find_pod(const struct turn *t, uint32_t index)
{
    char name[OP_CHILD_NAME_MAX], key[OP_KEY_MAX];
    op_export_pod_name(t->job->name, index, t->job->wanted.shards, name);
    struct op_held_pod *held = op_key_write(key, t->job->namespace, name) ? op_map_get(&t->c->export_pods, key) : NULL;
    return held != NULL && strcmp(held->pod.job_uid, t->job->uid) == 0 ? held : NULL;
}

static void create_pod(struct turn *t, uint32_t index, const struct op_pod *const *pods)
{
    struct op_job *job = t->job;
    char name[OP_CHILD_NAME_MAX];
    struct dl_err err;
    DL_AUTO_FREE char *text = NULL;
    const struct op_render render = {.spec = t->spec,
                                     .job_uid = job->uid,
                                     .options = &t->c->options.render,
                                     .claim = op_failover_term(job->failover.core, index).fallback,
                                     .range_violations = job->syncer_violations | job->export_violations};
    op_export_pod_name(job->name, index, job->wanted.shards, name);
    job->export_due_ns = t->now_ns + POLL_NS;
    if (op_render_export_pod(&render, index, (uint64_t)job->generation, pods, &text, &err) == DL_OK) {
        op_act_export_pod(t->c, job, name, text);
    } else {
        op_problem_set(&job->export_problem, "InvalidSpec", "%s", err.text);
    }
}

/* A failure stays in the job's status during the retry. What merely keeps a pod from starting is
 * shown while it lasts. */
static void note_problem(struct turn *t, const struct op_held_pod *held)
{
    if (held->pod.phase == OP_POD_FAILED) {
        char text[OP_CONDITION_MESSAGE_MAX];
        op_turn_write_end(held, text, sizeof text);
        op_problem_set(&t->job->export_problem, "ExportFailed", "%s (the volumes are kept and it is retried)", text);
    }
    op_problem_of_pod(&held->pod, held->name, false, t->wall_ns, &t->problem);
    op_turn_note_stranded(t, held);
}

/* Empty volumes are a loss, and so a failure, if the job is known to have trained. */
static bool has_found_nothing(const struct turn *t, const struct op_pod *writer)
{
    return !t->job->has_trained && t->plan.phase != OP_JOB_SUCCEEDED &&
           strstr(writer->message, DL_EXPORT_NO_WEIGHTS) != NULL;
}

bool op_turn_export(struct turn *t)
{
    struct op_job *job = t->job;
    uint32_t shards = job->wanted.shards;
    struct op_held_pod *held[DL_SPEC_SHARDS_MAX + 1] = {NULL};
    const struct op_pod *pods[DL_SPEC_SHARDS_MAX + 1] = {NULL};
    for (uint32_t i = 0; i <= shards; i++) {
        held[i] = find_pod(t, i);
        pods[i] = held[i] != NULL ? &held[i]->pod : NULL;
    }
    t->is_exporting = true;
    const struct op_pod *writer = pods[shards];
    if (writer != NULL && writer->has_ended && !writer->is_leaving &&
        (writer->code == 0 || has_found_nothing(t, writer))) {
        if (job->export_note[0] == 0 && strstr(writer->message, DL_EXPORT_BESIDE) != NULL) {
            snprintf(job->export_note, sizeof job->export_note, "%s", writer->message);
            op_act_event(t->c, job, true, "ExportedToSubfolder", "Export", "%s", job->export_note);
        }
        return true;
    }
    bool may_create = t->now_ns >= job->export_due_ns;
    for (uint32_t i = 0; i <= shards; i++) {
        enum op_export_step step = op_export_step(pods, shards, i, (uint64_t)job->generation, t->wall_ns);
        if (held[i] != NULL) {
            note_problem(t, held[i]);
            op_turn_free_stranded(t, held[i]);
        }
        if (step == OP_EXPORT_DELETE) {
            op_act_delete_pod(t->c, job, held[i], false);
        } else if (step == OP_EXPORT_CREATE && may_create && op_turn_parse(t)) {
            create_pod(t, i, pods);
        }
    }
    t->problem = t->problem.reason[0] != 0 ? t->problem : job->export_problem;
    op_controller_wake(t->c, job->key, t->now_ns + POLL_NS);
    return false;
}

void op_turn_remove_export(struct turn *t)
{
    t->job->export_problem.reason[0] = 0;
    for (uint32_t i = 0; t->c->export_pods.count > 0 && i <= t->job->wanted.shards; i++) {
        struct op_held_pod *held = find_pod(t, i);
        if (held != NULL) {
            op_act_delete_pod(t->c, t->job, held, false);
        }
    }
}

void op_turn_export_before_end(struct turn *t)
{
    if (t->job->guest != NULL || (t->plan.phase != OP_JOB_SUCCEEDED && t->plan.phase != OP_JOB_STOPPED)) {
        op_turn_remove_export(t);
    } else if (!op_turn_export(t)) {
        t->plan.phase = OP_JOB_FINISHING;
        snprintf(t->plan.message, sizeof t->plan.message, "exporting the weights to the claim %s%s", t->job->name,
                 op_owned_kinds[OP_OWNED_OUTPUT].suffix);
    }
}
