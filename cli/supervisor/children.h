/* The syncers, learners and evaluator of a run: the plan's changes become processes, and their ends become the
 * planner's input. */
#ifndef OP_LOCAL_CHILDREN_H
#define OP_LOCAL_CHILDREN_H

#include "cli/supervisor/context.h"
#include "cli/supervisor/ranks.h"
#include "common/status/status.h"

struct op_tally { /* How the processes of one learner id have started and ended. */
    uint32_t starts, disruptions, crashes;
    bool ended_itself; /* Its last incarnation ended with 0, though nobody had asked it to. */
};

struct op_local_children {
    uint32_t capacity;
    struct op_child *items;
    struct op_instance *instances;
    struct op_tally tallies[DL_SPEC_LEARNERS_MAX]; /* By learner id. */
    uint64_t shown_words;                          /* A hash of the last output that has become events. */
};

DL_MUST_CHECK enum dl_rc op_children_init(struct op_supervisor *s, struct dl_err *err);
void op_children_release(struct op_supervisor *s); /* Kills those that are left, and waits for them. */

/* Returns the child that runs under this id, or NULL. */
const struct op_child *op_children_find(const struct op_supervisor *s, enum op_kind kind, uint32_t id);
/* After a resume, this holds only for the learners that this command has started. */
bool op_children_is_of_this_life(const struct op_supervisor *s, const struct dl_learner_status *learner);
bool op_children_awaiting_port(const struct op_supervisor *s);
/* Fills `instances`, and returns their number. */
uint32_t op_children_observe(struct op_supervisor *s, const struct dl_job_status *status);
void op_children_apply(struct op_supervisor *s); /* The plan's changes. */
void op_children_signal(struct op_supervisor *s, const struct op_child *child, int number);
void op_children_stop_all(struct op_supervisor *s);
/* Returns the next child that has just ended, or NULL. Start with `*cursor` at 0. */
const struct op_child *op_children_reap(struct op_supervisor *s, uint32_t *cursor);
void op_children_find_ports(struct op_supervisor *s);
void op_children_on_status(struct op_supervisor *s, const struct dl_job_status *status);
void op_children_on_download(struct op_supervisor *s, uint32_t id, uint32_t tenths);
void op_children_bound_logs(struct op_supervisor *s);

#endif
