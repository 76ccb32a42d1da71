/* Does for the syncers what their StatefulSet does not: expands their claims, sizes them for the model,
 * and recovers them from nodes that are shut down. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "operator/controller/turn.h"
#include "operator/render/resources.h"

#define RESIZE_RETRY_NS (60 * OP_SECOND)
#define OUTDATED_NS (10 * OP_SECOND) /* The watch may show a pod of a new revision before the revision itself. */

void op_syncers_on_set(struct op_controller *c, const struct op_object *object)
{
    char key[OP_KEY_MAX];
    struct dl_err err;
    if (!op_key_write(key, object->namespace, object->name)) {
        return;
    }
    struct op_observed_set *set = op_map_get(&c->sets, key);
    if (set == NULL) {
        set = calloc(1, sizeof *set);
        if (set == NULL || op_map_put(&c->sets, key, set, &err) != DL_OK) {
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

void op_syncers_on_set_gone(struct op_controller *c, const char *namespace, const char *name)
{
    char key[OP_KEY_MAX];
    if (op_key_write(key, namespace, name)) {
        free(op_map_remove(&c->sets, key));
    }
}

void op_turn_find_set(struct turn *t)
{
    char name[OP_CHILD_NAME_MAX], key[OP_KEY_MAX];
    op_owned_name(OP_OWNED_SET, t->job->name, t->job->uid, name);
    const struct op_observed_set *set =
        op_key_write(key, t->job->namespace, name) ? op_map_get(&t->c->sets, key) : NULL;
    /* A deleted job of the same name may have left its StatefulSet behind. */
    t->job->set.observed = set != NULL && strcmp(set->job_uid, t->job->uid) == 0 ? set : NULL;
}

void op_syncers_on_resized(struct op_controller *c, struct op_job *job, const char *claim,
                           const struct op_result *result)
{
    struct op_resize *resize = &job->resize;
    resize->pending--;
    if (result->rc != DL_OK) {
        resize->retry_ns = op_loop_now_ns(c->loop) + RESIZE_RETRY_NS;
    }
    if (result->rc != DL_OK && result->rc != DL_ENOTFOUND) { /* A missing claim is expanded once it exists. */
        resize->refused++;
        op_problem_set(&resize->problem, "VolumeResizeFailed",
                       "claim %s keeps its size: %.200s (use a storage class with allowVolumeExpansion, or restore "
                       "spec.syncer.storage.size)",
                       claim, result->message[0] != 0 ? result->message : result->err.text);
    } else if (resize->pending == 0 && resize->refused == 0) {
        resize->problem.reason[0] = 0;
    }
    op_controller_wake(c, job->key, 0);
}

/* A lost claim is created again from the immutable claim template, at its first size. It can be expanded once it is
 * bound, which it is when its pod has a node. */
static void notice_new_claim(struct turn *t, struct op_held_pod *held)
{
    if (held->pod.kind == OP_SYNCER && held->pod.node[0] != 0 && !held->is_resized) {
        held->is_resized = true;
        t->job->resize.generation = t->job->resize.is_needed ? 0 : t->job->resize.generation;
    }
}

/* A StatefulSet leaves such a pod with the strategy OnDelete, and while a rolling update waits for another shard. */
static void replace_if_outdated(struct turn *t, struct op_held_pod *held)
{
    const struct op_observed_set *set = t->job->set.observed;
    /* A failover has its own order of steps, and deleting a pod releases a claim that is being deleted. */
    struct op_term at = op_failover_term(t->job->failover.core, held->pod.id);
    bool is_on_its_claim = held->pod.claim == at.claim && held->pod.term == at.term;
    if (held->pod.kind != OP_SYNCER || set == NULL || !is_on_its_claim ||
        !op_pod_is_outdated(&held->pod, set->revision)) {
        return;
    }
    int64_t left_ns = held->pod.created_ns + OUTDATED_NS - t->wall_ns;
    if (left_ns > 0) {
        op_controller_wake(t->c, t->job->key, t->now_ns + left_ns);
    } else {
        op_act_delete_pod(t->c, t->job, held, false);
    }
}

static void resize_claims(struct turn *t)
{
    struct op_job *job = t->job;
    struct op_resize *resize = &job->resize;
    const struct op_observed_set *set = job->set.observed;
    if (t->now_ns < resize->retry_ns) {
        op_controller_wake(t->c, job->key, resize->retry_ns);
    }
    bool is_due = resize->generation != job->generation || (resize->retry_ns != 0 && t->now_ns >= resize->retry_ns);
    if (set == NULL || job->guest != NULL || !is_due || resize->pending > 0 || !op_turn_parse(t)) {
        return;
    }
    const char *size = t->spec->syncer.storage_size;
    bool is_other_class = strcmp(t->spec->syncer.storage_class, set->storage_class) != 0;
    resize->generation = job->generation;
    resize->retry_ns = 0;
    resize->refused = 0;
    resize->is_needed = is_other_class || op_quantity(size) != op_quantity(set->size);
    if (!resize->is_needed) {
        resize->problem.reason[0] = 0;
        return;
    }
    if (is_other_class) {
        op_problem_set(
            &resize->problem, "VolumeResizeFailed",
            "existing claims cannot change their storage class (set spec.syncer.storage.storageClassName back to '%s')",
            set->storage_class);
        return;
    }
    char claim[OP_CHILD_NAME_MAX];
    for (uint32_t shard = 0; shard < job->wanted.shards; shard++) {
        op_state_claim_name(job->name, shard, op_failover_term(job->failover.core, shard).claim, claim);
        op_act_resize(t->c, job, claim, size);
    }
    op_owned_name(OP_OWNED_OUTPUT, job->name, job->uid, claim);
    op_act_resize(t->c, job, claim, size);
}

/* A syncer may only move with its volume when its machine is known to be off. A node that is merely unreachable may
 * still run it, and two syncers must never write one state. */
void op_turn_free_stranded(struct turn *t, struct op_held_pod *held)
{
    const struct op_node *node = held->pod.kind == OP_SYNCER ? op_map_get(&t->c->nodes, held->pod.node) : NULL;
    if (node == NULL || !node->is_shut_down) {
        return;
    }
    if (!held->is_forced) {
        op_act_event(t->c, t->job, true, "NodeShutdown", "Replace", "%s is replaced because node %s is shut down",
                     held->name, node->name);
    }
    held->is_forced = true;
    op_act_delete_pod(t->c, t->job, held, true);
}

bool op_turn_note_stranded(struct turn *t, const struct op_held_pod *held)
{
    if (!op_syncer_is_stranded(&held->pod, op_map_get(&t->c->nodes, held->pod.node))) {
        return false;
    }
    op_problem_of_lost_node(held->name, held->pod.node, "", &t->problem);
    return true;
}

/* Grows the syncers if the model needs it, and reports if they are still too small. */
static void size_syncers(struct turn *t)
{
    struct op_job *job = t->job;
    const struct op_autosize_caps *caps = &t->c->options.render.caps;
    job->parameters = job->view.parameters != 0 ? job->view.parameters : job->parameters;
    /* The StatefulSet may be newer than the saved state. */
    uint64_t known = DL_MAX(job->parameters, job->set.observed != NULL ? job->set.observed->sized_for : 0);
    uint64_t parameters = job->built_in_parameters != 0 ? job->built_in_parameters : known;
    struct dl_spec *written = NULL;
    struct dl_err err;
    if (parameters == job->parameters_checked ||
        dl_spec_parse_stored(job->manifest, job->manifest_size, "the job", &written, &err) != DL_OK) {
        return;
    }
    if (op_autosize_is_due(&job->sizing, parameters)) {
        op_autosize_grow(&job->sizing, caps, written, parameters);
        op_act_event(t->c, job, false, "SyncersSized", "Reconcile", "sizing the syncers for %" PRIu64 " parameters",
                     parameters);
        job->syncer_violations = 0; /* They were about the previous requests. */
        job->resize.generation = 0;
        dl_spec_free(dl_take(t->spec));
    }
    job->set.sized_for = job->sizing.is_enabled ? job->sizing.parameters : 0;
    if (op_turn_parse(t)) {
        job->parameters_checked = parameters;
        op_problem_of_syncer_size(t->spec, parameters, &job->size_problem);
        op_autosize_problem(&job->sizing, caps, written, &job->size_problem);
    }
    dl_spec_free(written);
}

void op_turn_maintain_syncers(struct turn *t)
{
    if (t->job->guest == NULL) {
        size_syncers(t);
    }
    op_turn_fail_over(t);
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        notice_new_claim(t, t->bucket->pods[i]);
        replace_if_outdated(t, t->bucket->pods[i]);
        op_turn_free_stranded(t, t->bucket->pods[i]);
    }
    resize_claims(t);
}

void op_turn_find_syncer_problem(struct turn *t)
{
    if (t->failover.reason[0] != 0 && !(t->is_failover_underway && t->problem.reason[0] != 0)) {
        t->problem = t->failover;
        return;
    }
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_held_pod *held = t->bucket->pods[i];
        const struct op_pod *pod = &held->pod;
        if (t->job->guest != NULL && op_turn_note_stranded(t, held)) { /* A relay has no failover. */
            return;
        }
        if (pod->kind == OP_SYNCER && pod->is_out_of_memory && !pod->is_up && t->job->size_problem.reason[0] != 0) {
            t->problem = t->job->size_problem;
        }
    }
}
