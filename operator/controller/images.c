/* Sets, shares and releases a job's pins, and tells each pod which image it runs (see images.h). */
#include "operator/controller/images.h"

#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "operator/controller/proven.h"
#include "operator/controller/request.h"

static bool have_all_nodes(const struct op_map *nodes, const char *architecture)
{
    const char *key;
    void *node;
    for (size_t place = 0; op_map_next(nodes, &place, &key, &node);) {
        if (strcmp(((const struct op_node *)node)->architecture, architecture) != 0) {
            return false;
        }
    }
    return nodes->count > 0;
}

const struct op_image *op_images_find(const struct turn *t, uint64_t template)
{
    const struct op_pin *pin = op_pins_find(t->job->images, template);
    bool fits = pin != NULL &&
                (pin->image.origin != OP_IMAGE_PLATFORM || have_all_nodes(&t->c->cache->nodes, pin->architecture));
    return fits ? &pin->image : NULL;
}

void op_images_observe(const struct turn *t, const struct op_pod *pod, const struct op_instance *instance)
{
    struct op_job *job = t->job;
    if (!instance->connected || !instance->has_merged || !pod->is_up || job->wanted.suspend) {
        return;
    }
    bool is_current = instance->pool != OP_POOL_NONE && pod->revision == job->revisions[instance->pool];
    const struct op_node *node = op_map_get(&t->c->cache->nodes, pod->node);
    struct op_pin pin = {.template = is_current ? job->wanted.pools[instance->pool].template : pod->unpinned_template,
                         .edit = job->wanted.edit,
                         .image = pod->image};
    snprintf(pin.architecture, sizeof pin.architecture, "%s", node != NULL ? node->architecture : "");
    if (is_current || op_proven_matches(job, pod)) {
        op_pins_add(job->images, pin);
    }
}

bool op_images_differs(const struct turn *t, const struct op_pod *pod)
{
    bool is_evaluator = pod->is_evaluator_script && pod->revision == t->job->evaluator_revision;
    uint64_t template = is_evaluator ? t->job->wanted.pools[0].template : pod->unpinned_template;
    const struct op_pin *pin = op_pins_find(t->job->images, template);
    return pin != NULL && pin->image.origin != OP_IMAGE_ON_NODE && pod->image.origin != OP_IMAGE_UNKNOWN &&
           strcmp(pod->image.digest, pin->image.digest) != 0 && op_images_find(t, template) != NULL;
}

/* A pool that has yet to train, such as a fallback, runs the image of another pool with the same program. An edit
 * of one pool must still take the tag anew, so that pool gets only what has trained since the edit. */
static void share(struct op_job *job)
{
    const struct op_wanted *wanted = &job->wanted;
    for (uint32_t from = 0; from < wanted->pool_count; from++) {
        const struct op_pin *pin = op_pins_find(job->images, wanted->pools[from].template);
        for (uint32_t to = 0; pin != NULL && to < wanted->pool_count; to++) {
            if (job->proven->programs[to] == job->proven->programs[from] &&
                (!wanted->pools[to].has_proven || pin->edit == wanted->edit)) {
                struct op_pin copy = *pin;
                copy.template = wanted->pools[to].template;
                op_pins_add(job->images, copy);
            }
        }
    }
}

static void release(const struct turn *t)
{
    const struct op_wanted *wanted = &t->job->wanted;
    bool is_at_rest = op_job_is_over(t->plan.phase) || (wanted->suspend && t->plan.phase == OP_JOB_SUSPENDED);
    uint64_t templates[OP_PINS_MAX];
    uint32_t count = 0;
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        if (wanted->pools[i].has_proven) {
            templates[count++] = t->job->proven->template_digests[i];
        }
        if (!is_at_rest) {
            templates[count++] = wanted->pools[i].template;
        }
    }
    op_pins_keep(t->job->images, templates, count);
}

static void after_note(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                       const struct op_result *result)
{
    struct op_held_pod *held = op_cache_pod(c, job->namespace, action->name);
    if (held != NULL) {
        held->image_note_ns = op_loop_now_ns(c->loop) + (result->rc == DL_OK ? 1 : 30) * OP_SECOND;
    }
}

/* A container cannot see its image's digest, which the export names. */
static void note_digests(const struct turn *t)
{
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        struct op_held_pod *held = t->bucket->pods[i];
        const struct op_pod *pod = &held->pod;
        if (pod->lacks_image_note && pod->is_up && !pod->is_leaving && t->now_ns >= held->image_note_ns) {
            DL_AUTO_FREE char *text = op_render_image_note(pod);
            held->image_note_ns = INT64_MAX;
            op_request(t->c, t->job, OP_PATCH, &op_res_pods, held->name, text, (struct op_pending){.done = after_note});
        }
    }
}

void op_images_follow(const struct turn *t)
{
    release(t);
    share(t->job);
    note_digests(t);
}
