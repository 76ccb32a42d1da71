/* op_devices: what the operator keeps of the objects of Dynamic Resource Allocation (DRA).
 *
 * Selectors are CEL programs, which only the scheduler can run. A filter keeps their comparisons of the driver or of an
 * attribute with a text. So it matches every device that the selectors match, and perhaps more.
 *
 * Pure; any thread. */
#ifndef OP_RECONCILE_DEVICES_H
#define OP_RECONCILE_DEVICES_H

#include <cjson/cJSON.h>

#include "operator/reconcile/pod.h"

#define OP_CLASS_RESOURCE "deviceclass.resource.kubernetes.io/" /* With a class's name, this requests its devices. */
#define OP_FILTER_FACTS_MAX 8
#define OP_DEVICE_FACTS_MAX 33 /* The driver, and all attributes that the API allows. */
#define OP_CLAIM_REQUESTS_MAX 32

struct op_filter {
    uint32_t facts[OP_FILTER_FACTS_MAX]; /* Digests of a name and its value. */
    uint32_t count;
};

struct op_device {
    uint64_t id;
    uint32_t model; /* Devices of one driver, product and capacity share it. */
    uint32_t fact_count, facts[OP_DEVICE_FACTS_MAX];
};

/* Adds the comparisons of a list of selectors. */
void op_filter_add(struct op_filter *filter, const cJSON *selectors);
bool op_filter_matches(const struct op_filter *filter, const struct op_device *device);

struct op_device_slice {
    char node[OP_NODE_NAME_MAX]; /* Empty: the devices belong to no single node. */
    uint32_t count;
    struct op_device devices[]; /* Without those that a taint keeps from being allocated. */
};

struct op_device_class {
    struct op_filter filter;
    char resource[OP_NODE_NAME_MAX]; /* The extended resource that it serves, or "". */
};

struct op_device_need {
    struct op_filter filter;
    uint32_t count;      /* 0: all devices that match. */
    bool is_alternative; /* It takes the place of the need before it, if that cannot be met. */
};

struct op_device_request {
    char class_name[OP_NODE_NAME_MAX];
    struct op_device_need need; /* Without the class's filter. */
};

struct op_device_claim {
    char pod[OP_POD_UID_MAX]; /* The only pod for which it is reserved; "": there is none, or there are several. */
    bool is_allocated, is_reserved;
    uint32_t device_count, gpu_count, request_count;
    uint64_t *devices;                  /* The ids of those that no other claim can get. */
    struct op_device_request *requests; /* Only while it is not allocated. */
};

/* Each returns one allocation, which the caller frees. NULL: no memory. */
struct op_device_slice *op_device_slice_read(const cJSON *object);
struct op_device_class *op_device_class_read(const cJSON *object);
struct op_device_claim *op_device_claim_read(const cJSON *object);

#endif
