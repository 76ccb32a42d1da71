/* op_victims: chooses the fewest and least important learners of one node that must leave so that waiting pods fit.
 *
 * As the scheduler does, it first removes all that may go, and then takes back as many as it can, the most important
 * first.
 *
 * Pure; any thread. */
#ifndef OP_RECONCILE_VICTIMS_H
#define OP_RECONCILE_VICTIMS_H

#include "operator/reconcile/devices.h"

#define OP_AMOUNTS_MAX 8 /* Ordinary resources, such as CPU and memory. The caller decides which is which. */
#define OP_DEVICE_FREE (-1)
#define OP_DEVICE_TAKEN (-2) /* By a pod that is not among the occupants. */

/* The pods on this node of one learner, evaluator or spare. */
struct op_occupant {
    int32_t priority;
    enum op_tier tier;
    uint32_t pods;    /* On all nodes. */
    const void *pool; /* Identifies its pool. */
    uint32_t surplus; /* So many of that pool may leave. */
    bool is_leaving;
    double amounts[OP_AMOUNTS_MAX];
    bool goes; /* The result. It is false for one that is leaving already. */
};

struct op_node_device {
    const struct op_device *device;
    int32_t occupant; /* An index, or one of the two values above. */
    bool is_used;     /* Scratch. */
};

struct op_node_room {
    struct op_node_device *devices;
    struct op_occupant *occupants;
    uint32_t device_count, occupant_count;
    double free[OP_AMOUNTS_MAX]; /* Beside all pods, including the occupants. */
};

struct op_demand {
    int32_t priority;     /* Only occupants below it may go, */
    const void *own_pool; /* and none of this pool, unless it is NULL. */
    const struct op_device_need *needs;
    uint32_t need_count;
    double amounts[OP_AMOUNTS_MAX];
};

struct op_cost {
    uint32_t pods; /* 0: nobody has to go. */
    int32_t priority;
    enum op_tier tier;
};

/* Sets each occupant's `goes`. False: the demand does not fit, whoever goes. */
bool op_victims_choose(struct op_node_room *room, const struct op_demand *demand, struct op_cost *cost);
bool op_cost_is_less(const struct op_cost *a, const struct op_cost *b);

#endif
