/* op_gpus: counts a container's GPUs, whether it requests them as an extended resource, by a device class's name, or
 * through a resource claim.
 *
 * Pure; any thread. */
#ifndef OP_RENDER_GPUS_H
#define OP_RENDER_GPUS_H

#include <cjson/cJSON.h>
#include <stdint.h>

#define OP_ENV_PROCESSES "PET_NPROC_PER_NODE"

struct op_device_catalog {  /* Either may be NULL. */
    const cJSON *templates; /* The claim's spec of each ResourceClaimTemplate in the namespace, by name. */
    const cJSON *classes;   /* The spec of each DeviceClass, by name. */
};

struct op_gpus {
    uint32_t count;   /* The fewest that it can get. */
    bool is_open;     /* Only the scheduler knows how many it gets. */
    bool has_devices; /* It requests some device, which may be another one or a part of a GPU. */
};

/* A claim that the catalog lacks counts as many GPUs as OP_ENV_PROCESSES says. */
struct op_gpus op_gpus_of(const struct op_device_catalog *catalog, const cJSON *pod_spec, const cJSON *container);

/* Lowers a container's request to one GPU. If that needs another ResourceClaimTemplate, the pod then names one that
 * begins with `prefix`, and this returns its metadata.name and spec. The caller frees them. */
cJSON *op_gpus_keep_one(const struct op_device_catalog *catalog, const char *prefix, cJSON *pod_spec, cJSON *container);

#endif
