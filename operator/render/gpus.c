/* Counts a container's GPUs, and lowers them to one (see gpus.h). */
#include "operator/render/gpus.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/text/json.h"
#include "operator/reconcile/devices.h"
#include "operator/render/objects_internal.h"
#include "operator/render/resources.h"

/* Accelerators for which torchrun should start a process each. */
static const char *const resources[] = {
    "nvidia.com/gpu", "amd.com/gpu", "gpu.intel.com/i915", "gpu.intel.com/xe", "habana.ai/gaudi",
};
static const char *const drivers[] = {"gpu.nvidia.com", "gpu.amd.com", "gpu.intel.com"};

static bool is_listed(const char *name, const char *const *names, size_t count)
{
    bool is = false;
    for (size_t i = 0; i < count; i++) {
        is = is || strcmp(name, names[i]) == 0;
    }
    return is;
}

/* An administrator's own class names the driver in its selector. A process can use only one MIG device. */
static bool is_gpu_class(const struct op_device_catalog *catalog, const char *name)
{
    const cJSON *class = dl_json_member(catalog->classes, name);
    DL_AUTO_FREE char *selectors = cJSON_PrintUnformatted(dl_json_member(class, "selectors"));
    bool has_driver = false;
    for (size_t i = 0; selectors != NULL && i < DL_COUNT_OF(drivers); i++) {
        has_driver = has_driver || strstr(selectors, drivers[i]) != NULL;
    }
    return strncmp(name, "gpu.", strlen("gpu.")) == 0 ||
           (has_driver && strstr(selectors, "'mig'") == NULL && strstr(selectors, "\\\"mig\\\"") == NULL);
}

static bool is_gpu_resource(const struct op_device_catalog *catalog, const char *name)
{
    const cJSON *class;
    bool is = strncmp(name, OP_CLASS_RESOURCE, strlen(OP_CLASS_RESOURCE)) == 0
                  ? is_gpu_class(catalog, name + strlen(OP_CLASS_RESOURCE))
                  : is_listed(name, resources, DL_COUNT_OF(resources));
    cJSON_ArrayForEach(class, catalog->classes)
    {
        is = is || (dl_json_is(class, "extendedResourceName", name) && is_gpu_class(catalog, class->string));
    }
    return is;
}

static struct op_gpus count_choice(const struct op_device_catalog *catalog, const cJSON *choice)
{
    bool is_gpu = is_gpu_class(catalog, dl_json_text(choice, "deviceClassName", ""));
    return (struct op_gpus){.count =
                                is_gpu ? (uint32_t)DL_MIN(dl_json_double(choice, "count", 1), (double)UINT16_MAX) : 0,
                            .is_open = is_gpu && dl_json_is(choice, "allocationMode", "All")};
}

static struct op_gpus count_request(const struct op_device_catalog *catalog, const cJSON *request)
{
    const cJSON *choices = dl_json_member(request, "firstAvailable"), *choice;
    struct op_gpus fewest =
        count_choice(catalog, choices != NULL ? choices->child : dl_json_member(request, "exactly"));
    cJSON_ArrayForEach(choice, choices)
    {
        struct op_gpus one = count_choice(catalog, choice);
        fewest.is_open = fewest.is_open || one.is_open || one.count != fewest.count;
        fewest.count = DL_MIN(fewest.count, one.count);
    }
    return fewest;
}

/* `use` is an entry of a container's resources.claims. */
static cJSON *claim_of(const cJSON *pod_spec, const cJSON *use)
{
    return op_tree_named(dl_json_member(pod_spec, "resourceClaims"), dl_json_text(use, "name", ""));
}

static const cJSON *template_of(const struct op_device_catalog *catalog, const cJSON *pod_spec, const cJSON *use)
{
    return dl_json_member(catalog->templates, dl_json_text(claim_of(pod_spec, use), "resourceClaimTemplateName", ""));
}

static const cJSON *requests_of(const cJSON *template)
{
    return dl_json_member(dl_json_member(template, "devices"), "requests");
}

static bool is_used(const cJSON *use, const cJSON *request)
{
    return dl_json_member(use, "request") == NULL || dl_json_is(use, "request", dl_json_text(request, "name", ""));
}

struct op_gpus op_gpus_of(const struct op_device_catalog *catalog, const cJSON *pod_spec, const cJSON *container)
{
    const cJSON *all = dl_json_member(container, "resources"), *item, *request;
    struct op_gpus gpus = {};
    bool is_unknown = false;
    cJSON_ArrayForEach(item, dl_json_member(all, "limits")) /* Kubernetes requires a limit for each device. */
    {
        const char *name = item->string != NULL ? item->string : "";
        double amount = op_container_request(container, name);
        gpus.has_devices = gpus.has_devices || (amount > 0 && strchr(name, '/') != NULL);
        gpus.count += amount > 0 && amount < UINT16_MAX && is_gpu_resource(catalog, name) ? (uint32_t)amount : 0;
    }
    cJSON_ArrayForEach(item, dl_json_member(all, "claims"))
    {
        gpus.has_devices = true;
        is_unknown = is_unknown || template_of(catalog, pod_spec, item) == NULL;
        cJSON_ArrayForEach(request, requests_of(template_of(catalog, pod_spec, item)))
        {
            struct op_gpus one = is_used(item, request) ? count_request(catalog, request) : (struct op_gpus){};
            gpus.count += one.count;
            gpus.is_open = gpus.is_open || one.is_open;
        }
    }
    if (is_unknown && gpus.count == 0) {
        const cJSON *processes = op_tree_named(dl_json_member(container, "env"), OP_ENV_PROCESSES);
        gpus.count =
            (uint32_t)DL_MIN(strtoul(dl_json_text(processes, "value", ""), NULL, 10), (unsigned long)UINT16_MAX);
        gpus.is_open = gpus.count == 0;
    }
    return gpus;
}

/* --- one GPU --- */

static void ask_for_one(cJSON *choice)
{
    op_tree_text(choice, "allocationMode", "ExactCount");
    op_tree_number(choice, "count", 1);
}

/* Constraints relate several devices, so they go. A configuration stays if it applies to this request. */
static cJSON *claim_for_one(const cJSON *template, const cJSON *request)
{
    cJSON *spec = cJSON_CreateObject(), *devices = op_tree_object(spec, "devices"), *choice;
    cJSON *own = cJSON_Duplicate(request, true);
    const cJSON *config, *name;
    cJSON_AddItemToArray(op_tree_array(devices, "requests"), own);
    ask_for_one(cJSON_GetObjectItemCaseSensitive(own, "exactly"));
    cJSON_ArrayForEach(choice, cJSON_GetObjectItemCaseSensitive(own, "firstAvailable"))
    {
        ask_for_one(choice);
    }
    cJSON_ArrayForEach(config, dl_json_member(dl_json_member(template, "devices"), "config"))
    {
        bool applies = cJSON_GetArraySize(dl_json_member(config, "requests")) == 0;
        cJSON_ArrayForEach(name, dl_json_member(config, "requests"))
        {
            applies = applies || (cJSON_IsString(name) && dl_json_is(request, "name", name->valuestring));
        }
        if (applies) {
            cJSON *copy = cJSON_Duplicate(config, true);
            cJSON_DeleteItemFromObjectCaseSensitive(copy, "requests");
            cJSON_AddItemToArray(op_tree_array(devices, "config"), copy);
        }
    }
    return spec;
}

/* A template cannot be changed, so its name has a digest of its content. */
static cJSON *replace_claims(cJSON *claim, const char *prefix, cJSON *pod_spec, cJSON *container)
{
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(claim);
    char name[OP_CHILD_NAME_MAX];
    snprintf(name, sizeof name, "%s-%08x", prefix, text != NULL ? (uint32_t)dl_hash64(text, strlen(text), 0) : 0);
    op_tree_set(pod_spec, "resourceClaims", cJSON_CreateArray());
    op_tree_set(op_tree_object(container, "resources"), "claims", cJSON_CreateArray());
    cJSON *entry = op_tree_append(op_tree_array(pod_spec, "resourceClaims")), *template = cJSON_CreateObject();
    op_tree_text(entry, "name", "gpu");
    op_tree_text(entry, "resourceClaimTemplateName", name);
    op_tree_text(op_tree_append(op_tree_array(op_tree_object(container, "resources"), "claims")), "name", "gpu");
    op_tree_text(op_tree_object(template, "metadata"), "name", name);
    op_tree_set(op_tree_object(template, "spec"), "spec", claim);
    return template;
}

cJSON *op_gpus_keep_one(const struct op_device_catalog *catalog, const char *prefix, cJSON *pod_spec, cJSON *container)
{
    struct op_gpus gpus = op_gpus_of(catalog, pod_spec, container);
    cJSON *all = cJSON_GetObjectItemCaseSensitive(container, "resources");
    cJSON *limits = cJSON_GetObjectItemCaseSensitive(all, "limits");
    const cJSON *use, *request;
    if (gpus.count <= 1 && !gpus.is_open) {
        return NULL;
    }
    for (cJSON *limit = cJSON_IsObject(limits) ? limits->child : NULL, *next; limit != NULL; limit = next) {
        char name[OP_NODE_NAME_MAX + 64];
        next = limit->next;
        snprintf(name, sizeof name, "%s", limit->string);
        if (is_gpu_resource(catalog, name) && op_container_request(container, name) > 1) {
            cJSON_DeleteItemFromObjectCaseSensitive(cJSON_GetObjectItemCaseSensitive(all, "requests"), name);
            op_tree_number(limits, name, 1);
        }
    }
    cJSON_ArrayForEach(use, dl_json_member(all, "claims"))
    {
        const cJSON *template = template_of(catalog, pod_spec, use);
        cJSON_ArrayForEach(request, requests_of(template))
        {
            struct op_gpus one = count_request(catalog, request);
            if (is_used(use, request) && (one.count > 0 || one.is_open)) {
                return replace_claims(claim_for_one(template, request), prefix, pod_spec, container);
            }
        }
    }
    return NULL;
}
