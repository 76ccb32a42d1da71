/* Joins slices, claims and our pods by node (see occupancy.h). */
#include "operator/controller/occupancy.h"

#include <stdlib.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "operator/controller/devices.h"

struct allocation {
    uint64_t device;
    const struct op_device_claim *claim;
};

struct sources { /* Each is sorted. */
    const struct op_device_slice **slices;
    struct allocation *allocations;
    size_t slice_count, allocation_count, device_count, tenant_count;
};

static int by_device(const void *a, const void *b)
{
    uint64_t one = ((const struct allocation *)a)->device, other = ((const struct allocation *)b)->device;
    return (one > other) - (one < other);
}

static int slices_by_node(const void *a, const void *b)
{
    return strcmp((*(const struct op_device_slice *const *)a)->node, (*(const struct op_device_slice *const *)b)->node);
}

static int tenants_by_node(const void *a, const void *b)
{
    return strcmp(((const struct op_tenant *)a)->held->pod.node, ((const struct op_tenant *)b)->held->pod.node);
}

static bool list_devices(const struct op_devices *devices, struct sources *out, struct op_map *served)
{
    const char *key;
    void *value;
    struct dl_err err;
    size_t count = 0;
    for (size_t place = 0; op_map_next(&devices->claims, &place, &key, &value);) {
        count += ((const struct op_device_claim *)value)->device_count;
    }
    out->allocations = calloc(count + 1, sizeof *out->allocations);
    out->slices = (const struct op_device_slice **)calloc(devices->slices.count + 1, sizeof *out->slices);
    bool has_memory = out->allocations != NULL && out->slices != NULL;
    for (size_t place = 0; has_memory && op_map_next(&devices->claims, &place, &key, &value);) {
        const struct op_device_claim *claim = value;
        for (uint32_t i = 0; i < claim->device_count; i++) {
            out->allocations[out->allocation_count++] = (struct allocation){claim->devices[i], claim};
        }
        has_memory = claim->pod[0] == 0 || op_map_put(served, claim->pod, value, &err) == DL_OK;
    }
    for (size_t place = 0; has_memory && op_map_next(&devices->slices, &place, &key, &value);) {
        out->slices[out->slice_count++] = value;
        out->device_count += ((const struct op_device_slice *)value)->count;
    }
    if (has_memory) {
        qsort(out->allocations, out->allocation_count, sizeof *out->allocations, by_device);
        qsort((void *)out->slices, out->slice_count, sizeof *out->slices, slices_by_node);
    }
    return has_memory;
}

static size_t add_tenants(const struct op_bucket *bucket, struct op_job *job, struct op_tenant *out)
{
    size_t count = 0;
    for (uint32_t i = 0; bucket != NULL && i < bucket->count; i++) {
        struct op_held_pod *held = bucket->pods[i];
        if (held->pod.kind != OP_SYNCER && held->pod.node[0] != 0) {
            if (out != NULL) {
                out[count] = (struct op_tenant){.job = job, .held = held};
            }
            count++;
        }
    }
    return count;
}

/* `out` NULL: only counts them. */
static size_t list_tenants(const struct op_controller *c, struct op_tenant *out)
{
    const char *key;
    void *value;
    size_t count = 0;
    for (size_t place = 0; op_map_next(&c->jobs, &place, &key, &value);) {
        struct op_job *job = value;
        count += add_tenants(op_cache_bucket(c, job->uid), job, out != NULL ? out + count : NULL);
        count += add_tenants(op_map_get(&c->cache->spares, job->uid), job, out != NULL ? out + count : NULL);
    }
    return count;
}

const void *op_occupancy_pool(const struct op_job *job, uint32_t pool)
{
    return &job->reclaim->surplus[pool];
}

static struct op_occupant occupant_of(const struct op_tenant *tenant, const struct op_map *leavers)
{
    const struct op_job *job = tenant->job;
    const struct op_pod *pod = &tenant->held->pod;
    struct op_occupant occupant = {.priority = pod->priority,
                                   .pods = 1,
                                   .pool = pod,
                                   .surplus = pod->is_spare || (pod->kind == OP_EVALUATOR && pod->priority < 0),
                                   .tier = pod->is_spare ? OP_TIER_NONE : OP_TIER_EVALUATOR,
                                   .is_leaving = pod->is_leaving || tenant->held->deleted_ns != 0 ||
                                                 op_map_get(leavers, pod->uid) != NULL};
    if (pod->kind == OP_LEARNER && !pod->is_spare) {
        uint32_t pool = op_wanted_pool_index(&job->wanted, pod->pool);
        occupant.pods = pod->pods;
        occupant.pool = op_occupancy_pool(job, pool);
        occupant.surplus = job->reclaim->surplus[pool];
        occupant.tier = job->reclaim->placed > 1 ? OP_TIER_FURTHER : OP_TIER_FIRST;
    }
    return occupant;
}

static bool is_same_learner(const struct op_tenant *a, const struct op_tenant *b)
{
    const struct op_pod *one = &a->held->pod, *other = &b->held->pod;
    return a->job == b->job && one->kind == OP_LEARNER && other->kind == OP_LEARNER && !one->is_spare &&
           !other->is_spare && one->id == other->id && one->incarnation == other->incarnation;
}

static void seat_tenants(struct op_occupied_node *node, const struct op_map *leavers)
{
    for (struct op_tenant *it = node->tenants; it < node->tenants + node->tenant_count; it++) {
        const struct op_tenant *first = node->tenants;
        while (first < it && !is_same_learner(first, it)) {
            first++;
        }
        it->occupant = first < it ? first->occupant : (int32_t)node->room.occupant_count;
        if (first == it) {
            node->room.occupants[node->room.occupant_count++] = occupant_of(it, leavers);
        }
    }
}

static int32_t holder_of(struct op_occupied_node *node, const struct op_device_claim *claim,
                         const struct op_map *leavers)
{
    for (const struct op_tenant *it = node->tenants; it < node->tenants + node->tenant_count; it++) {
        if (strcmp(it->held->pod.uid, claim->pod) == 0) {
            node->has_leavers = node->has_leavers || node->room.occupants[it->occupant].is_leaving;
            return it->occupant;
        }
    }
    bool is_freed = !claim->is_reserved || op_map_get(leavers, claim->pod) != NULL;
    node->has_leavers = node->has_leavers || is_freed;
    return is_freed ? OP_DEVICE_FREE : OP_DEVICE_TAKEN;
}

static void add_slice(struct op_occupied_node *node, const struct op_device_slice *slice, const struct sources *sources,
                      const struct op_map *leavers)
{
    for (const struct op_device *device = slice->devices; device < slice->devices + slice->count; device++) {
        const struct allocation *found = bsearch(&(struct allocation){.device = device->id}, sources->allocations,
                                                 sources->allocation_count, sizeof *found, by_device);
        node->room.devices[node->room.device_count++] = (struct op_node_device){
            .device = device, .occupant = found != NULL ? holder_of(node, found->claim, leavers) : OP_DEVICE_FREE};
        node->model += device->model;
    }
}

static void join(const struct op_controller *c, const struct sources *sources, const struct op_map *leavers,
                 struct op_occupancy *out)
{
    struct op_tenant *tenant = out->tenants, *tenants_end = out->tenants + sources->tenant_count;
    struct op_node_device *device = out->devices;
    for (size_t i = 0; i < sources->slice_count;) {
        const char *name = sources->slices[i]->node;
        const struct op_node *known = op_map_get(&c->cache->nodes, name);
        while (tenant < tenants_end && strcmp(tenant->held->pod.node, name) < 0) {
            tenant++;
        }
        struct op_occupied_node *node = &out->nodes[out->node_count++];
        *node = (struct op_occupied_node){
            .name = name,
            .room = {.devices = device, .occupants = out->occupants + (tenant - out->tenants)},
            .tenants = tenant,
            .model = known != NULL ? (uint32_t)dl_hash64(known->zone, strlen(known->zone), 0) : 0};
        for (; tenant < tenants_end && strcmp(tenant->held->pod.node, name) == 0; tenant++) {
            node->tenant_count++;
        }
        seat_tenants(node, leavers);
        for (; i < sources->slice_count && strcmp(sources->slices[i]->node, name) == 0; i++) {
            add_slice(node, sources->slices[i], sources, leavers);
        }
        device += node->room.device_count;
    }
}

bool op_occupancy_take(const struct op_controller *c, const struct op_map *leavers, struct op_occupancy *out)
{
    struct sources sources = {.tenant_count = list_tenants(c, NULL)};
    *out = (struct op_occupancy){};
    bool has_memory = list_devices(c->devices, &sources, &out->served);
    out->nodes = calloc(sources.slice_count + 1, sizeof *out->nodes);
    out->devices = calloc(sources.device_count + 1, sizeof *out->devices);
    out->occupants = calloc(sources.tenant_count + 1, sizeof *out->occupants);
    out->tenants = calloc(sources.tenant_count + 1, sizeof *out->tenants);
    has_memory =
        has_memory && out->nodes != NULL && out->devices != NULL && out->occupants != NULL && out->tenants != NULL;
    if (has_memory) {
        qsort(out->tenants, list_tenants(c, out->tenants), sizeof *out->tenants, tenants_by_node);
        join(c, &sources, leavers, out);
    }
    free((void *)sources.slices);
    free(sources.allocations);
    return has_memory;
}

void op_occupancy_release(struct op_occupancy *occupancy)
{
    free(occupancy->nodes);
    free(occupancy->devices);
    free(occupancy->occupants);
    free(occupancy->tenants);
    op_map_release(&occupancy->served);
}

static int by_name(const void *name, const void *node)
{
    return strcmp(name, ((const struct op_occupied_node *)node)->name);
}

struct op_occupied_node *op_occupancy_find(const struct op_occupancy *occupancy, const char *node)
{
    return bsearch(node, occupancy->nodes, occupancy->node_count, sizeof *occupancy->nodes, by_name);
}
