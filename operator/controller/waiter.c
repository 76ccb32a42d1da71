/* Reads a waiting pod, and translates its requests into needs for devices (see waiter.h). */
#include "operator/controller/waiter.h"

#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "operator/controller/devices.h"
#include "operator/reconcile/conditions.h"
#include "operator/render/objects_internal.h"
#include "operator/render/resources.h"

/* Another scheduler has its own rules for preemption, and a nominated pod is being served. */
static bool wants_room(const cJSON *object)
{
    const cJSON *spec = dl_json_member(object, "spec");
    struct op_pod pod = {};
    op_pod_read_state(object, &pod);
    return pod.is_unschedulable && !pod.is_nominated && !pod.has_unmet_affinity && !pod.is_leaving &&
           pod.node[0] == 0 && (pod.is_far_from_volume || !op_pod_waits_for_volume(&pod)) &&
           !dl_json_is(spec, "preemptionPolicy", "Never") &&
           strcmp(dl_json_text(spec, "schedulerName", "default-scheduler"), "default-scheduler") == 0;
}

/* A claim from a template has the name that the pod's status gives it. Until then its key matches no claim. */
static cJSON *list_claims(const struct op_object *object)
{
    const cJSON *statuses = dl_json_member(dl_json_member(object->json, "status"), "resourceClaimStatuses"), *claim;
    cJSON *keys = cJSON_CreateArray();
    cJSON_ArrayForEach(claim, dl_json_member(dl_json_member(object->json, "spec"), "resourceClaims"))
    {
        char key[OP_KEY_MAX];
        const cJSON *status = op_tree_named(statuses, dl_json_text(claim, "name", ""));
        const char *name = dl_json_text(claim, "resourceClaimName", dl_json_text(status, "resourceClaimName", ""));
        cJSON_AddItemToArray(keys, cJSON_CreateString(op_key_write(key, object->namespace, name) ? key : ""));
    }
    return keys;
}

static void release(struct op_waiter *waiter)
{
    cJSON_Delete(dl_take(waiter->placement));
    cJSON_Delete(dl_take(waiter->requests));
    cJSON_Delete(dl_take(waiter->claims));
}

bool op_waiter_read(const struct op_object *object, struct op_waiter *waiter)
{
    static const char *const placing[] = {"nodeSelector", "affinity", "tolerations"};
    const cJSON *spec = dl_json_member(object->json, "spec"), *request;
    const cJSON *labels = dl_json_member(dl_json_member(object->json, "metadata"), "labels");
    release(waiter);
    if (!wants_room(object->json) || !op_key_write(waiter->key, object->namespace, object->name)) {
        return false;
    }
    snprintf(waiter->uid, sizeof waiter->uid, "%s", object->uid);
    snprintf(waiter->pool, sizeof waiter->pool, "%s", dl_json_text(labels, OP_LABEL_POOL, ""));
    (void)op_key_write(waiter->job_key, object->namespace, dl_json_text(labels, OP_LABEL_JOB, ""));
    waiter->priority = op_pod_priority(spec);
    waiter->claims = list_claims(object);
    waiter->requests = cJSON_CreateObject();
    waiter->placement = cJSON_CreateObject();
    op_pod_requests(spec, 1, waiter->requests);
    for (size_t i = 0; i < DL_COUNT_OF(placing); i++) {
        cJSON_AddItemToObject(waiter->placement, placing[i], cJSON_Duplicate(dl_json_member(spec, placing[i]), true));
    }
    bool may_need_devices = cJSON_GetArraySize(waiter->claims) > 0;
    cJSON_ArrayForEach(request, waiter->requests)
    {
        may_need_devices = may_need_devices || strchr(request->string, '/') != NULL;
    }
    return may_need_devices;
}

void op_waiter_free(struct op_waiter *waiter)
{
    if (waiter != NULL) {
        release(waiter);
        free(waiter);
    }
}

/* --- needs --- */

static const struct op_device_class *class_of_resource(const struct op_devices *devices, const char *resource)
{
    const char *key;
    void *class;
    if (strncmp(resource, OP_CLASS_RESOURCE, strlen(OP_CLASS_RESOURCE)) == 0) {
        return op_map_get(&devices->classes, resource + strlen(OP_CLASS_RESOURCE));
    }
    for (size_t place = 0; op_map_next(&devices->classes, &place, &key, &class);) {
        if (strcmp(((const struct op_device_class *)class)->resource, resource) == 0) {
            return class;
        }
    }
    return NULL;
}

/* Whether a device that belongs to no single node may serve. Nothing on this node is then in the way. */
static bool is_met_elsewhere(const struct op_occupancy *occupancy, const struct op_device_need *need)
{
    const struct op_occupied_node *shared = op_occupancy_find(occupancy, "");
    bool is = false;
    for (uint32_t i = 0; shared != NULL && i < shared->room.device_count && !is; i++) {
        is = op_filter_matches(&need->filter, shared->room.devices[i].device);
    }
    return is;
}

static bool add_need(struct op_demands *demands, const struct op_occupancy *occupancy,
                     const struct op_device_class *class, struct op_device_need need)
{
    if (class == NULL || demands->demand.need_count == OP_NEEDS_MAX) {
        return false;
    }
    for (uint32_t i = 0; i < class->filter.count && need.filter.count < OP_FILTER_FACTS_MAX; i++) {
        need.filter.facts[need.filter.count++] = class->filter.facts[i];
    }
    if (!is_met_elsewhere(occupancy, &need)) {
        demands->needs[demands->demand.need_count++] = need;
    }
    return true;
}

static void add_amount(struct op_demands *demands, const char *resource, double amount)
{
    uint32_t at = 0;
    while (at < demands->resource_count && strcmp(demands->resources[at], resource) != 0) {
        at++;
    }
    if (at < OP_AMOUNTS_MAX) {
        demands->resources[at] = resource;
        demands->resource_count = DL_MAX(demands->resource_count, at + 1);
        demands->demand.amounts[at] += amount;
    }
}

bool op_demands_add(struct op_demands *demands, const struct op_controller *c, const struct op_occupancy *occupancy,
                    const struct op_waiter *waiter, const cJSON *allocatable)
{
    const struct op_devices *devices = c->devices;
    uint32_t before = demands->demand.need_count;
    const cJSON *item;
    bool is_known = true;
    demands->demand.needs = demands->needs;
    cJSON_ArrayForEach(item, waiter->claims)
    {
        const struct op_device_claim *claim = op_map_get(&devices->claims, item->valuestring);
        is_known = is_known && claim != NULL;
        for (uint32_t i = 0; is_known && i < claim->request_count; i++) {
            is_known = add_need(demands, occupancy, op_map_get(&devices->classes, claim->requests[i].class_name),
                                claim->requests[i].need);
        }
    }
    cJSON_ArrayForEach(item, waiter->requests)
    {
        const struct op_device_class *class = class_of_resource(devices, item->string);
        double amount = op_quantity(item->valuestring);
        if (class == NULL || op_quantity(dl_json_text(allocatable, item->string, "0")) > 0) {
            add_amount(demands, item->string, amount);
        } else if (amount > 0) {
            struct op_device_need need = {.count = (uint32_t)DL_MIN(amount, (double)UINT16_MAX)};
            is_known = is_known && add_need(demands, occupancy, class, need);
        }
    }
    return is_known && demands->demand.need_count > before;
}
