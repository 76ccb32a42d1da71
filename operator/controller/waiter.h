/* op_waiter: a pod of any team that the scheduler cannot place, and what it needs on a node with DRA devices.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_WAITER_H
#define OP_CONTROLLER_WAITER_H

#include "operator/controller/context.h"
#include "operator/controller/occupancy.h"

#define OP_NEEDS_MAX 128   /* For all waiters that share a node. */
#define OP_WAITER_MARKS 64 /* One more replaces the oldest. */

struct op_waiter {
    char key[OP_KEY_MAX], uid[OP_POD_UID_MAX];
    char job_key[OP_KEY_MAX], pool[DL_SPEC_NAME_MAX]; /* Set for a learner of ours. */
    int32_t priority;
    cJSON *placement; /* The members of its spec that select nodes. */
    cJSON *requests;  /* A ResourceList. */
    cJSON *claims;    /* The keys of its ResourceClaims. */

    /* reclaim.c */
    int64_t due_ns;
    uint32_t misses;             /* Searches in a row that found no node. */
    uint32_t evictions;          /* Times that learners have left for it. */
    char node[OP_NODE_NAME_MAX]; /* Where room is being made for it; "": nowhere. */
    bool has_victims;
    int64_t promised_ns, ready_ns; /* When it got that node, and since when the room should be there. */
    struct op_mark {
        uint32_t digest; /* Names a node, or a kind of nodes, that is of no use to it. */
        int64_t until_ns;
    } marks[OP_WAITER_MARKS];
    uint32_t mark_count;
};

/* Updates all but the last group of members. False: the operator should free nothing for this pod. */
bool op_waiter_read(const struct op_object *object, struct op_waiter *waiter);
void op_waiter_free(struct op_waiter *waiter); /* NULL is fine. */

struct op_demands { /* What several waiters need of one node. Zero at first. */
    struct op_demand demand;
    struct op_device_need needs[OP_NEEDS_MAX];
    const char *resources[OP_AMOUNTS_MAX]; /* The names of demand.amounts. They point into the waiters. */
    uint32_t resource_count;
};

/* Adds what the waiter needs on a node. `allocatable` is that node's, or NULL to assume that no device plugin runs
 * there. False: it needs no DRA device there, or its claims are not known yet. */
bool op_demands_add(struct op_demands *demands, const struct op_controller *c, const struct op_occupancy *occupancy,
                    const struct op_waiter *waiter, const cJSON *allocatable);

#endif
