/* Tells the owner why pods have ended: by events, and by what the status keeps after those have expired.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_ENDS_H
#define OP_CONTROLLER_ENDS_H

#include "operator/controller/turn.h"

struct op_job_ends {
    char *last_output; /* The termination message that goes with the record's error, or NULL. */
    char last_end
        [OP_CONDITION_MESSAGE_MAX]; /* The last end of a learner that the operator did not plan, with its time. */
    uint64_t restarts;
    struct op_outcome outcome;
    struct op_told told; /* The warnings that have become events. */
};

/* Continues from the status that an earlier process wrote. */
void op_ends_init(struct op_job *job, const cJSON *status);
void op_ends_release(struct op_job *job);
struct op_usage *op_ends_usage(const struct op_job *job);

/* Call for every pod before the plan, with what the planner will be told. */
void op_ends_observe(const struct turn *t, const struct op_held_pod *held, const struct op_instance *instance);
/* Keeps the last words of pods that failed. Pods that ended in order, by a signal from outside, or as syncers that
 * saved and left (exit code 5) say nothing of what is wrong. */
void op_ends_note_last_words(const struct turn *t);
/* Call after the plan. Reports restarts in place, and pods that something else removes. */
void op_ends_tell(const struct turn *t);
/* Reports why the operator removes this pod. */
void op_ends_tell_removal(const struct turn *t, const struct op_change *change, const struct op_held_pod *held);
/* Updates the record of the outcome, and reports the learners' new warnings. */
void op_ends_update_outcome(const struct turn *t, const struct op_facts *facts, const struct op_conditions *conditions);

#endif
