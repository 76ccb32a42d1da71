/* op_size: the sizing policy of elastic learners. A size counts pods on a cluster and ranks on one machine, and a
 * learner's room is the size for which it has capacity now.
 *
 * Every resize restarts the learner, so the policy is asymmetric. A learner shrinks at once, because it cannot train
 * with a rank missing. It grows only when the room has lasted, and when it has trained for as long as its start took.
 * A growth that is soon undone doubles the next wait.
 *
 * On a cluster, room is held by spare pods, which cost as much as training. So a learner has none while it waits, and
 * gives up those that have not led to a growth in time. That doubles the wait too.
 *
 * Fewer ranks hold larger shards, so a small size may not fit in memory. A device's allocation failure looks like any
 * other crash. So a size that has never run well is excluded, together with all smaller ones, after an out-of-memory
 * kill, a rejection of its arguments, or two crashes. The full size is never excluded.
 *
 * Pure: no I/O, no clock. Owned by the planner. */
#ifndef OP_RECONCILE_SIZE_H
#define OP_RECONCILE_SIZE_H

#include <stdbool.h>
#include <stdint.h>

struct op_sizes { /* min, min + step, ... max. */
    uint32_t min, max, step;
};

bool op_sizes_are_valid(struct op_sizes sizes);

struct op_size_record { /* What the learners of one pool have shown about its sizes. */
    uint32_t proven;    /* The smallest size that has run well; 0: none. */
    uint32_t excluded;  /* This size and all smaller ones are not used before `until_ns`. */
    uint32_t exclusions;
    int64_t until_ns;
};

/* The largest usable size for this room; 0: there is none. */
uint32_t op_size_fit(struct op_sizes sizes, const struct op_size_record *record, uint32_t room, int64_t now_ns);
/* The smallest usable size. */
uint32_t op_size_least(struct op_sizes sizes, const struct op_size_record *record, int64_t now_ns);
/* A learner has run well at this size. */
void op_size_prove(struct op_size_record *record, uint32_t size);

struct op_sizing { /* One learner. All zero at first. */
    uint32_t size; /* The size of its newest incarnation. */
    uint32_t crashes, flaps;
    bool is_growing, has_grown; /* The next incarnation is a growth; the newest one is a growth that may yet flap. */
    int64_t connected_ns;       /* When the newest incarnation was first seen connected; 0: not yet. */
    int64_t start_ns;           /* How long its last successful start took. */
    int64_t room_since_ns;      /* Since when there has been room for a larger size; 0: there is none. */
    int64_t spares_since_ns;    /* Since when spare pods have held room; 0: none does. */
    int64_t paused_until_ns;    /* It neither grows nor has spare pods before. */
};

void op_sizing_on_start(struct op_sizing *sizing, uint32_t size);

struct op_size_sight { /* A learner that is connected. */
    uint32_t fit;      /* op_size_fit of its room. */
    int64_t started_ns, now_ns;
    int64_t settle_ns; /* How long room has to last. */
    bool has_spares;   /* Some of its spare pods have a node. */
    int64_t spare_ns_max;
};
/* Returns when the learner should grow to `sight->fit`; INT64_MAX: it should not. Set `is_growing` when it does. */
int64_t op_sizing_on_connected(struct op_sizing *sizing, const struct op_size_sight *sight);
/* From when the learner may have spare pods. */
int64_t op_sizing_spares_due(const struct op_sizing *sizing);

/* The newest incarnation has lost some of its room, or never got it. */
void op_sizing_on_loss(struct op_sizing *sizing);

/* The newest incarnation has crashed; `is_certain`: a second try would, too. True: its size is excluded now. */
bool op_sizing_on_crash(struct op_sizing *sizing, struct op_sizes sizes, struct op_size_record *record, bool is_certain,
                        int64_t now_ns);

#endif
