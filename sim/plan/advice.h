/* sim_advice: how learners should exchange what they learn over the links that there are.
 * Pure. */
#ifndef DL_SIM_PLAN_ADVICE_H
#define DL_SIM_PLAN_ADVICE_H

#include "sim/plan/plan.h"

#define SIM_REASON_MAX 320

struct sim_row { /* What a form gets done with so many learners. */
    enum sim_form form;
    uint32_t learners;
    struct sim_result result;
};

struct sim_advice {
    uint32_t interval, fragments, overlap;
    enum dl_codec compression, broadcast;
    double exchange_seconds; /* For a fragment to go there and come back over the slowest link; 0: none is slow. */
    double link_share;       /* So much of that link it takes, on average. */
    bool is_tuned;           /* The syncer chooses these settings itself. */
    bool is_changed;         /* It differs from what the plan's job says. */
    bool is_possible;        /* False: the links are too slow for every setting that there is. */
    char reason[SIM_REASON_MAX];
};

/* Changes the plan's job as little as the links allow: first the compression, then the overlap, then the interval.
 * For a job that leaves its settings to the syncer, reports what that will choose. */
void sim_advise_exchange(const struct sim_plan *plan, uint32_t learners, struct sim_advice *out);

#endif
