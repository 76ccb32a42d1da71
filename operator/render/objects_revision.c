/* Computes the digests by which the operator recognizes pods of an earlier spec.
 *
 * A running learner is replaced when its revision changes, so the revision of an existing spec must be the same in
 * every later version. Hash a new field only where it differs from its default. */
#include <string.h>

#include "common/bucket/url.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "operator/render/objects_internal.h"

uint64_t op_pool_digest(const struct op_render *render, uint32_t pool)
{
    const struct dl_pool_spec *from = &render->spec->learners.pools[pool];
    cJSON *tree = cJSON_Parse(from->template_json);
    const cJSON *container = op_tree_named(dl_json_member(dl_json_member(tree, "spec"), "containers"), "learner");
    bool uses_worker_image =
        dl_json_member(container, "image") == NULL || op_render_package_container(dl_json_member(tree, "spec")) != NULL;
    const char *texts[] = {from->template_json,           from->gang.queue,
                           from->gang.topology_key,       render->options->pull_policy,
                           render->options->pull_secrets, uses_worker_image ? render->options->worker_image : NULL};
    const uint32_t numbers[] = {from->pods_per_learner, (uint32_t)from->gang.scheduler};
    uint64_t digest = dl_hash64(numbers, sizeof numbers, 0);
    for (size_t i = 0; i < DL_COUNT_OF(texts); i++) {
        digest = texts[i] != NULL ? dl_hash64(texts[i], strlen(texts[i]), digest) : digest;
    }
    cJSON_Delete(tree);
    return digest;
}

static uint64_t add_text(uint64_t digest, const char *text)
{
    return dl_hash64(text, strlen(text) + 1, digest);
}

static uint64_t add_number(uint64_t digest, double number)
{
    return dl_hash64(&number, sizeof number, digest);
}

static uint64_t add_paths(uint64_t digest, const struct dl_path_list *paths)
{
    for (uint32_t i = 0; i < paths->count; i++) {
        digest = add_text(digest, paths->items[i]);
    }
    return add_number(digest, paths->count);
}

/* The built-in trainer gets its other settings from the syncers while it runs. */
static uint64_t add_built_in(uint64_t digest, const struct dl_spec *spec)
{
    const struct dl_training_spec *training = &spec->training;
    digest = add_number(digest, training->threads);
    digest = add_paths(digest, &training->data.paths);
    digest = add_paths(digest, &training->data.validation_paths);
    digest = add_number(digest, training->data.validation_fraction);
    digest = add_number(digest, training->data.format);
    digest = add_text(digest, training->data.text_field);
    return add_text(digest, dl_is_bucket_url(training->initial_weights) ? spec->bucket.secret_name : "");
}

static uint64_t add_scheduling(uint64_t digest, const struct dl_pool_spec *pool)
{
    enum dl_gang_scheduler scheduler = pool->gang.scheduler;
    digest = add_number(digest, pool->scavenge.enabled);
    if (scheduler == DL_GANG_VOLCANO || (scheduler == DL_GANG_KUEUE && pool->gang.queue[0] != 0)) {
        digest = add_text(add_number(digest, scheduler), pool->gang.queue);
    }
    return digest;
}

/* A field counts only where it shapes the pod. */
static uint64_t add_pool(uint64_t digest, const struct dl_pool_spec *pool)
{
    enum dl_gang_scheduler scheduler = pool->gang.scheduler;
    digest = add_scheduling(add_text(digest, pool->site), pool);
    if (pool->pods_per_learner > 1) {
        digest = add_number(add_number(digest, pool->pods_per_learner), scheduler);
        digest = add_number(digest, scheduler == DL_GANG_NONE && pool->min_pods != 0 &&
                                        pool->min_pods < pool->pods_per_learner);
        digest = add_text(digest, pool->gang.topology_key);
    }
    return digest;
}

static uint64_t revision_of(const struct dl_spec *spec, enum op_kind kind, const struct dl_pool_spec *from,
                            const char *name)
{
    uint64_t digest = add_text(add_text(0, name), from->template_json != NULL ? from->template_json : "");
    digest = add_number(digest, spec->training.data.revision);
    digest = op_template_is_custom(from->template_json) ? digest : add_built_in(digest, spec);
    if (kind == OP_EVALUATOR && spec->evaluator.command.count > 0) {
        const char *resources = spec->evaluator.resources_json;
        digest = add_text(add_paths(digest, &spec->evaluator.command), resources != NULL ? resources : "");
        return add_scheduling(digest, from);
    }
    if (kind == OP_EVALUATOR) {
        return add_number(add_number(digest, spec->training.evaluation_seconds),
                          spec->training.data.validation_sequences);
    }
    return add_pool(digest, from);
}

uint64_t op_pod_revision(const struct dl_spec *spec, enum op_kind kind, uint32_t pool)
{
    return revision_of(spec, kind, &spec->learners.pools[pool], spec->learners.pools[pool].name);
}

uint64_t op_template_revision(const struct dl_spec *spec, uint32_t pool)
{
    return revision_of(spec, OP_LEARNER, &spec->learners.pools[pool], "") | 1;
}

uint64_t op_program_digest(const char *template_json)
{
    static const char *const keys[] = {"image", "command", "args"};
    DL_AUTO_JSON cJSON *tree = template_json != NULL ? cJSON_Parse(template_json) : NULL;
    const cJSON *container = op_tree_named(dl_json_member(dl_json_member(tree, "spec"), "containers"), "learner");
    uint64_t digest = 0;
    for (size_t i = 0; i < DL_COUNT_OF(keys); i++) {
        DL_AUTO_FREE char *text = cJSON_PrintUnformatted(dl_json_member(container, keys[i]));
        digest = add_text(digest, text != NULL ? text : "");
    }
    return digest;
}
