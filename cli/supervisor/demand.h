/* What the run should consist of: how many learners, with how many ranks each, and whether it should stop. */
#ifndef OP_LOCAL_DEMAND_H
#define OP_LOCAL_DEMAND_H

#include "cli/supervisor/context.h"

struct op_local_demand {
    struct op_wanted wanted;
    uint32_t replicas, threads;
    uint32_t rooms[DL_SPEC_LEARNERS_MAX]; /* For op_wanted.rooms. */
    bool has_any_joined;                  /* A custom trainer was connected once. */
};

void op_demand_init(struct op_supervisor *s, bool has_remote_learners);
void op_demand_scale(struct op_supervisor *s, uint32_t replicas, const char *why);
void op_demand_trust(struct op_supervisor *s); /* A learner has joined, so the trainer works. */
void op_demand_retry(struct op_supervisor *s); /* Learners that were given up get another try. */
void op_demand_set_room(struct op_supervisor *s, uint32_t id, uint32_t ranks);
void op_demand_set_all_rooms(struct op_supervisor *s, uint32_t ranks);
void op_demand_set_wish(struct op_supervisor *s, enum op_stop_wish wish);
void op_demand_set_suspended(struct op_supervisor *s, bool is_suspended);
void op_demand_set_script_finished(struct op_supervisor *s, bool has_finished);
void op_demand_set_endpoints_known(struct op_supervisor *s, bool are_known);
void op_demand_tell_excluded(struct op_supervisor *s); /* Call after each plan. */

#endif
