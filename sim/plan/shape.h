/* sim_shape: into how many learners the machines should be divided.
 *
 * A preemption stops one learner, so small learners keep the most machines busy. But each must hold the model, each
 * sends the whole model in every interval, and many learn less from the same data. Pure. */
#ifndef DL_SIM_PLAN_SHAPE_H
#define DL_SIM_PLAN_SHAPE_H

#include "sim/plan/advice.h"

struct sim_shape_costs {
    double memory_bytes;  /* Per accelerator. */
    double doubling_cost; /* Share of the tokens that is wasted by twice the learners, or by twice the interval. */
};

/* The most learners that can each hold the model with AdamW; 0: not even one. */
uint32_t sim_shape_learners_max(const struct sim_plan *plan, struct sim_shape_costs costs);

/* A decoupled row's goodput, less the work that links and preemptions without notice keep from the model, and less the
 * doubling costs. 0 if the links cannot carry the exchange. */
double sim_shape_useful(const struct sim_plan *plan, struct sim_shape_costs costs, const struct sim_row *row);

/* The decoupled row that is most useful, among those that hold the model if any does. NULL: there is none. */
const struct sim_row *sim_shape_choose(const struct sim_plan *plan, struct sim_shape_costs costs,
                                       const struct sim_row *rows, uint32_t count);

#endif
