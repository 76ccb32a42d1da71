/* Adds up Kubernetes resource requests, and finds a syncer's memory (see resources.h). */
#include "operator/render/resources.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/sizing.h"
#include "operator/render/objects_internal.h"

/* `kind` is "requests" or "limits". */
static const cJSON *resource_list(const cJSON *container, const char *kind)
{
    return cJSON_GetObjectItemCaseSensitive(cJSON_GetObjectItemCaseSensitive(container, "resources"), kind);
}

static double amount(const cJSON *container, const char *kind, const char *resource, double otherwise)
{
    const cJSON *item = cJSON_GetObjectItemCaseSensitive(resource_list(container, kind), resource);
    if (cJSON_IsString(item)) {
        return op_quantity(item->valuestring);
    }
    return cJSON_IsNumber(item) ? item->valuedouble : otherwise;
}

double op_container_request(const cJSON *container, const char *resource)
{
    return amount(container, "requests", resource, amount(container, "limits", resource, 0));
}

/* Init containers run one at a time, beside the sidecars that were started before them. */
static double pod_request(const cJSON *pod_spec, const char *resource)
{
    double running = 0, peak = 0;
    const cJSON *container;
    cJSON_ArrayForEach(container, cJSON_GetObjectItemCaseSensitive(pod_spec, "initContainers"))
    {
        double request = op_container_request(container, resource);
        peak = fmax(peak, running + request);
        running += strcmp(dl_json_text(container, "restartPolicy", ""), "Always") == 0 ? request : 0;
    }
    cJSON_ArrayForEach(container, cJSON_GetObjectItemCaseSensitive(pod_spec, "containers"))
    {
        running += op_container_request(container, resource);
    }
    return fmax(peak, running);
}

static void put_totals(const cJSON *pod_spec, const cJSON *resources, uint32_t pods, cJSON *out)
{
    for (const cJSON *item = cJSON_IsObject(resources) ? resources->child : NULL; item != NULL; item = item->next) {
        char text[48];
        bool is_cpu = strcmp(item->string, "cpu") == 0;
        snprintf(text, sizeof text, "%.0f%s", pod_request(pod_spec, item->string) * pods * (is_cpu ? 1000 : 1),
                 is_cpu ? "m" : "");
        op_tree_text(out, item->string, text);
    }
}

void op_pod_requests(const cJSON *pod_spec, uint32_t pods, cJSON *out)
{
    static const char *const lists[] = {"initContainers", "containers"};
    for (size_t i = 0; i < DL_COUNT_OF(lists); i++) {
        const cJSON *container;
        cJSON_ArrayForEach(container, cJSON_GetObjectItemCaseSensitive(pod_spec, lists[i]))
        {
            put_totals(pod_spec, resource_list(container, "requests"), pods, out);
            put_totals(pod_spec, resource_list(container, "limits"), pods, out);
        }
    }
}

double op_syncer_memory(const struct dl_spec *spec)
{
    DL_AUTO_JSON cJSON *template = cJSON_Parse(spec->syncer.template_json);
    const cJSON *container = op_tree_named(dl_json_member(dl_json_member(template, "spec"), "containers"), "syncer");
    return amount(container, "limits", "memory", amount(container, "requests", "memory", 0));
}

uint64_t op_syncer_default_request_bytes(const struct dl_spec *spec, uint64_t parameters)
{
    return dl_sizing_of(spec, parameters, 0).memory_request;
}
