/* op_occupancy: a snapshot of the nodes that have DRA devices, with the pods of ours that hold some and could give way.
 *
 * It points into the controller's caches, so it lasts for one pass. Called by the loop's thread. */
#ifndef OP_CONTROLLER_OCCUPANCY_H
#define OP_CONTROLLER_OCCUPANCY_H

#include "operator/controller/cache.h"
#include "operator/controller/job.h"
#include "operator/reconcile/victims.h"

struct op_job_reclaim {                 /* As of the job's last plan. */
    uint32_t surplus[OP_POOL_NONE + 1]; /* By pool: the learners with a node beyond the regular ones. */
    uint32_t learners, placed;
    bool has_unshared; /* A learner began before fair shares were turned on, and has the lowest class. */
};

struct op_tenant { /* One pod of ours on such a node. */
    struct op_job *job;
    struct op_held_pod *held;
    int32_t occupant; /* Its index in the node's room. */
};

struct op_occupied_node {
    const char *name;
    struct op_node_room room; /* Its amounts are zero. */
    struct op_tenant *tenants;
    uint32_t tenant_count;
    uint32_t model;   /* A digest of its zone and of the models of its devices. */
    bool has_leavers; /* Some device is about to be freed. */
};

struct op_occupancy {
    struct op_occupied_node *nodes; /* By name. The name "" has the devices of no single node. */
    uint32_t node_count;
    struct op_node_device *devices; /* The nodes point into these. */
    struct op_occupant *occupants;
    struct op_tenant *tenants;
    struct op_map served; /* The uids of the pods for which devices are reserved. */
};

/* `leavers` has the uids of pods that were asked to go, and whose claims may outlive them. False: no memory. */
bool op_occupancy_take(const struct op_controller *c, const struct op_map *leavers, struct op_occupancy *out);
void op_occupancy_release(struct op_occupancy *occupancy);
struct op_occupied_node *op_occupancy_find(const struct op_occupancy *occupancy, const char *node);
/* The identity of a job's pool in an op_occupant. */
const void *op_occupancy_pool(const struct op_job *job, uint32_t pool);

#endif
