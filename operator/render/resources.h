/* Resource arithmetic: what a pod requests from Kubernetes, and the memory that a syncer has.
 *
 * Pure; any thread. */
#ifndef OP_RENDER_RESOURCES_H
#define OP_RENDER_RESOURCES_H

#include <cjson/cJSON.h>

#include "common/spec/spec.h"
#include "operator/reconcile/quantity.h"

/* A container's request for a resource, which defaults to its limit. 0: it has neither. */
double op_container_request(const cJSON *container, const char *resource);

/* Fills the ResourceList `out` with what the scheduler reserves for `pods` pods of this spec. */
void op_pod_requests(const cJSON *pod_spec, uint32_t pods, cJSON *out);

/* The memory that the syncers' template lets them count on: its limit, or else its request. 0: it has neither. */
double op_syncer_memory(const struct dl_spec *spec);

/* The memory request of a syncer whose template sets none. `parameters` 0: the model is unknown. */
uint64_t op_syncer_default_request_bytes(const struct dl_spec *spec, uint64_t parameters);

#endif
