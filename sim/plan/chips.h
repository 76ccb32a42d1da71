/* sim_chips: the accelerators of one learner over time, while some of them fail and come back.
 *
 * Chips fail one by one, each of them a slice with it: the machines that leave and return together. An elastic learner
 * goes on with the slices that are left, and stands still for a moment whenever their number changes. Any other learner
 * waits until all of them are back. The limits on resizing are those of operator/reconcile/size.h.
 *
 * Pure; one thread. The same plan and generator give the same times on every machine. */
#ifndef DL_SIM_PLAN_CHIPS_H
#define DL_SIM_PLAN_CHIPS_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"
#include "common/hash/rng.h"

/* From `at` on (seconds) so much of the capacity is there: machines that are lent, or taken back by their owner. */
struct sim_capacity {
    double at;
    double share; /* 0 to 1. */
};

struct sim_chips_plan {
    double chips;
    uint32_t slices;           /* At least 1, at most as many as chips. */
    double between_seconds;    /* Mean time between two interruptions of one chip; 0: never any. */
    double step_seconds;       /* An inner step with all slices; with fewer it takes as long, and does less. */
    double step_spread;        /* Standard deviation of a step's time, as a share of it. */
    double rescale_seconds;    /* How long the learner stands still when slices have left or returned. */
    double return_seconds;     /* Mean time until a slice, or another in its place, is there again. */
    double return_shape;       /* Shape of that time's Weibull distribution; 1: exponential. */
    bool is_elastic;           /* Goes on with fewer slices. */
    bool fails_while_standing; /* Chips fail also while the learner stands still. */
    const struct sim_capacity *capacity; /* Borrowed, in order of time, the first at 0. NULL: all is there always. */
    uint32_t capacity_count;
    /* An elastic learner trains on `slices` less a multiple of `slices_step`, and on `slices_min` at least. 0: 1. */
    uint32_t slices_min, slices_step;
    /* An elastic learner leaves a returned slice idle for this long, and grows only after it has trained for as long as
     * its restart took. 0: it grows at once, as in the paper. */
    double settle_seconds;
    /* When its part of the capacity is too small to train on, some learners get their smallest size and the others
     * nothing. This one gets it while the capacity reaches this share. 0: its size follows the capacity. */
    double share_needed;
};

struct sim_chips {
    const struct sim_chips_plan *plan; /* Borrowed. */
    struct dl_rng rng;
    double now;           /* Virtual seconds since the start. */
    double end;           /* Waiting stops here, since a learner may never be able to step again. */
    double until_failure; /* Seconds of exposure until the next chip fails. */
    double *back_at;      /* When each missing slice is there again; a min-heap. */
    double grows_at;      /* No returned slice is taken in before this time. */
    uint32_t away;        /* How many are missing. */
    uint32_t withheld;    /* How many slices are not lent at this time. */
    uint32_t period;      /* Index of the capacity that holds now. */
    bool has_lost;        /* Slices have left since the learner last stood still for that. */
    double worked;        /* Seconds of steps, each counted by the share of slices that took part. */
    double stepped;       /* Seconds of steps. */
    uint64_t steps, failures;
};

/* `stream` names the learner: each has failures of its own. DL_ENOMEM. */
DL_MUST_CHECK enum dl_rc sim_chips_init(struct sim_chips *chips, const struct sim_chips_plan *plan, double end,
                                        uint64_t seed, uint64_t stream, struct dl_err *err);
void sim_chips_release(struct sim_chips *chips);

/* Makes one inner step, with all the standing still before it. Returns false, without a step, once `end` is reached or
 * no slice is lent. */
bool sim_chips_step(struct sim_chips *chips);
/* The same, but waits for slices to be lent again. */
bool sim_chips_step_when_lent(struct sim_chips *chips);
/* Steps until `end`. The cost depends on the number of failures and capacity changes, not of steps. */
void sim_chips_run(struct sim_chips *chips);
/* The learner waits for others until `at`, if that is in the future. */
void sim_chips_wait(struct sim_chips *chips, double at);
/* Whether any slice is lent at this time, be it broken or not. */
bool sim_chips_are_lent(struct sim_chips *chips);

/* The fewest slices on which a learner trains. */
uint32_t sim_chips_smallest(const struct sim_chips_plan *plan);

/* Mean share of the capacity that is there from the start until then; `is_any`: share of the time in which any is. */
double sim_capacity_mean(const struct sim_chips_plan *plan, double until, bool is_any);

#endif
