/* Turns a learner's template into the pod of the built-in evaluator, or into that of a user's evaluator script. */
#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "common/text/json.h"
#include "operator/render/objects_internal.h"

/* Removes extended resources and dynamic resource claims. */
static void drop_accelerators(cJSON *container)
{
    static const char *const amounts[] = {"requests", "limits"};
    for (size_t i = 0; i < DL_COUNT_OF(amounts); i++) {
        cJSON *amount = cJSON_GetObjectItemCaseSensitive(dl_json_member(container, "resources"), amounts[i]);
        for (cJSON *item = amount != NULL ? amount->child : NULL, *next; item != NULL; item = next) {
            next = item->next;
            if (item->string != NULL && strchr(item->string, '/') != NULL) { /* Extended resources have a domain. */
                cJSON_Delete(cJSON_DetachItemViaPointer(amount, item));
            }
        }
    }
    cJSON_DeleteItemFromObjectCaseSensitive(cJSON_GetObjectItemCaseSensitive(container, "resources"), "claims");
}

/* Keeps the data volumes and drops accelerators, probes and helpers. */
void op_render_built_in_evaluator(const struct op_render *render, cJSON *spec)
{
    cJSON *container = op_render_container(spec, "learner");
    op_tree_text(container, "name", "evaluator");
    cJSON *kept = cJSON_DetachItemViaPointer(op_tree_array(spec, "containers"), container);
    cJSON_DeleteItemFromObjectCaseSensitive(spec, "containers");
    if (kept != NULL && !cJSON_AddItemToArray(op_tree_array(spec, "containers"), kept)) {
        cJSON_Delete(kept);
        return;
    }
    op_render_drop_hooks(container);
    cJSON_DeleteItemFromObjectCaseSensitive(container, "ports");
    drop_accelerators(container);
    cJSON *init;
    cJSON_ArrayForEach(init, dl_json_member(spec, "initContainers"))
    {
        drop_accelerators(init);
    }
    cJSON_DeleteItemFromObjectCaseSensitive(spec, "resourceClaims");
    op_render_output(render->spec->name, spec, container, false);
}

static bool is_word(const cJSON *item, const char *word)
{
    return item != NULL && cJSON_IsString(item) && strcmp(item->valuestring, word) == 0;
}

/* A submitted command keeps its launcher, which provides the code and the requirements. */
static void replace_command(const struct dl_path_list *words, cJSON *container)
{
    const cJSON *before = dl_json_member(container, "command"), *word;
    cJSON *command = cJSON_CreateArray();
    if (is_word(cJSON_GetArrayItem(before, 1), OP_START_SCRIPT)) {
        cJSON_ArrayForEach(word, before)
        {
            cJSON_AddItemToArray(command, cJSON_Duplicate(word, false));
            if (is_word(word, "--")) {
                break;
            }
        }
    }
    for (uint32_t i = 0; i < words->count; i++) {
        cJSON_AddItemToArray(command, cJSON_CreateString(words->items[i]));
    }
    op_tree_set(container, "command", command);
    cJSON_DeleteItemFromObjectCaseSensitive(container, "args");
}

static bool has_claims(const cJSON *container)
{
    return cJSON_GetArraySize(dl_json_member(dl_json_member(container, "resources"), "claims")) > 0;
}

static bool has_devices(const cJSON *container)
{
    return op_gpus_of(&(struct op_device_catalog){}, NULL, container).has_devices;
}

/* CUDA images set this to "all", so under NVIDIA's runtime class the container would see other pods' GPUs. */
static void hide_gpus(cJSON *container)
{
    cJSON *variables = op_tree_array(container, "env");
    cJSON_Delete(cJSON_DetachItemViaPointer(variables, op_tree_named(variables, "NVIDIA_VISIBLE_DEVICES")));
    op_render_variable(container, "NVIDIA_VISIBLE_DEVICES", "void", NULL);
}

/* A pod reserves the devices of all its containers and claims, so the helpers must not keep the learner's. Returns
 * what op_gpus_keep_one does. */
static cJSON *set_resources(const struct op_render *render, cJSON *spec, cJSON *container)
{
    static const char *const lists[] = {"containers", "initContainers"};
    const char *resources_json = render->spec->evaluator.resources_json;
    bool had_devices = has_devices(container);
    char prefix[OP_CHILD_NAME_MAX];
    cJSON *template = NULL;
    snprintf(prefix, sizeof prefix, "%.45s-evaluator-%.8s", render->spec->name, render->job_uid);
    if (resources_json != NULL) {
        op_tree_set(container, "resources", cJSON_Parse(resources_json));
        cJSON_DeleteItemFromObjectCaseSensitive(spec, "resources");
    } else {
        template = op_gpus_keep_one(&render->catalog, prefix, spec, container);
    }
    for (size_t i = 0; i < DL_COUNT_OF(lists); i++) {
        cJSON *other;
        cJSON_ArrayForEach(other, dl_json_member(spec, lists[i]))
        {
            if (other != container && has_devices(other)) {
                drop_accelerators(other);
                hide_gpus(other);
            }
        }
    }
    if (had_devices && !has_devices(container)) {
        hide_gpus(container);
    }
    if (!has_claims(container) || template != NULL) { /* The number of processes then follows from the accelerators. */
        cJSON *variables = op_tree_array(container, "env");
        cJSON_Delete(cJSON_DetachItemViaPointer(variables, op_tree_named(variables, OP_ENV_PROCESSES)));
    }
    if (template != NULL) { /* The catalog may not have it yet. */
        op_render_variable(container, OP_ENV_PROCESSES, "1", NULL);
    } else if (!has_claims(container)) {
        cJSON_DeleteItemFromObjectCaseSensitive(spec, "resourceClaims");
    }
    return template;
}

char *op_render_evaluator_claim(const struct op_render *render, char name[OP_CHILD_NAME_MAX])
{
    DL_AUTO_JSON cJSON *pool = cJSON_Parse(render->spec->learners.pools[0].template_json);
    cJSON *spec = op_tree_object(pool, "spec");
    DL_AUTO_JSON cJSON *template = render->spec->evaluator.command.count > 0
                                       ? set_resources(render, spec, op_render_container(spec, "learner"))
                                       : NULL;
    if (template == NULL) {
        return NULL;
    }
    cJSON *metadata = op_tree_object(template, "metadata");
    snprintf(name, OP_CHILD_NAME_MAX, "%s", dl_json_text(metadata, "name", ""));
    op_tree_text(template, "apiVersion", "resource.k8s.io/v1");
    op_tree_text(template, "kind", "ResourceClaimTemplate");
    op_render_labels(render, op_tree_object(metadata, "labels"), op_kind_name(OP_EVALUATOR));
    op_render_owner(render, metadata);
    return cJSON_PrintUnformatted(template);
}

/* The container keeps the name "learner", to which the rest of the template may refer. */
void op_render_script_evaluator(const struct op_render *render, cJSON *root)
{
    const struct dl_pool_spec *pool = &render->spec->learners.pools[0];
    cJSON *spec = op_tree_object(root, "spec"), *container = op_render_container(spec, "learner");
    replace_command(&render->spec->evaluator.command, container);
    cJSON_Delete(set_resources(render, spec, container));
    op_render_drop_hooks(container);
    cJSON_DeleteItemFromObjectCaseSensitive(container, "ports");
    op_render_spot_tolerations(spec, pool->scavenge.enabled);
    op_render_evaluator_placement(render, root);
    op_render_queue(pool, root);
}

enum dl_rc op_render_check_evaluator(const struct dl_spec *spec, struct dl_err *err)
{
    if (spec->evaluator.command.count == 0) {
        return DL_OK;
    }
    if (spec->invitation[0] != 0) {
        return dl_err_set(err, DL_EINVAL,
                          "spec.evaluator: a site's job cannot have an evaluator; give one to the inviting job");
    }
    if (!op_template_is_custom(spec->learners.pools[0].template_json)) {
        return dl_err_set(err, DL_EINVAL,
                          "spec.evaluator: the first pool, %s, runs the built-in trainer; give its container a "
                          "command, or remove spec.evaluator",
                          spec->learners.pools[0].name);
    }
    return DL_OK;
}
