/* The settings of a controller, and the resource that it serves.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_OPTIONS_H
#define OP_CONTROLLER_OPTIONS_H

#include "operator/kube/client.h"
#include "operator/kube/path.h"
#include "operator/reconcile/plan.h"
#include "operator/render/objects.h"

#define OP_SPACES_MAX 64

extern const struct op_resource op_res_jobs;

struct op_controller_options {
    const char *spaces[OP_SPACES_MAX]; /* Namespaces to serve. */
    uint32_t space_count;              /* 0: all. */
    struct op_object_options render;
    bool via_proxy; /* Syncers are asked through the API server, not at their addresses. */
    /* The Secret that holds the key from which jobs' tokens are made. NULL: the key is in memory only, and the jobs of
     * an earlier process cannot be told to end before their time. */
    const char *key_namespace, *key_name;
    const char *instance;    /* Names this process in events. */
    struct op_limits limits; /* All zero: op_limits_default. */
    /* Time between two requests for the status of a job's syncers; 0: 2 s, more with many jobs. */
    int64_t poll_ns;
};

#endif
