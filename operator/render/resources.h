/* Resource arithmetic: what a pod requests from Kubernetes, and what a syncer needs for a model.
 *
 * Pure; any thread. */
#ifndef OP_RENDER_RESOURCES_H
#define OP_RENDER_RESOURCES_H

#include <cjson/cJSON.h>

#include "common/spec/spec.h"
#include "operator/reconcile/conditions.h"
#include "operator/reconcile/quantity.h"

/* A container's request for a resource, which defaults to its limit. 0: it has neither. */
double op_container_request(const cJSON *container, const char *resource);

/* Fills the ResourceList `out` with what the scheduler reserves for `pods` pods of this spec. */
void op_pod_requests(const cJSON *pod_spec, uint32_t pods, cJSON *out);

struct op_syncer_needs { /* Estimates for one shard, by the formulas of docs/capacity-planning.md. */
    uint64_t memory_bytes, disk_bytes;
};
struct op_syncer_needs op_syncer_needs(const struct dl_spec *spec, uint64_t parameters, uint32_t learners);

/* The memory request of a syncer whose template sets none. `parameters` 0: the model is unknown. */
uint64_t op_syncer_default_request_bytes(const struct dl_spec *spec, uint64_t parameters);

/* Sets `*out` to SyncerTooSmall if the syncers' memory or volumes cannot hold the model, and clears it otherwise.
 * `parameters` is what the syncers report, or 0; the size of the built-in model follows from the spec. */
void op_problem_of_syncer_size(const struct dl_spec *spec, uint64_t parameters, struct op_problem *out);

#endif
