/* Carries out a job's plan, tells why by events, and remembers how pods have failed.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_PODS_H
#define OP_CONTROLLER_PODS_H

#include "operator/controller/job.h"
#include "operator/controller/turn.h"

struct op_job_pods {
    /* The last words of a failed pod: of one that no restart can help, else of the one that failed last. */
    char last_words[OP_CONDITION_MESSAGE_MAX];
    bool is_last_word_final;
    char failed_start[OP_CONDITION_MESSAGE_MAX]; /* Why the last learner that was stuck or rejected did not train. */
};

/* Applies the limits of pod_start.h to `instance`, and keeps the reason for a failed start. */
void op_pods_limit_start(const struct turn *t, struct op_held_pod *held, struct op_instance *instance);
void op_pods_carry_out(struct turn *t);
/* Keeps the last words of pods that failed. Pods that ended in order, by a signal from outside, or as syncers that
 * saved and left (exit code 5) say nothing of what is wrong. */
void op_pods_note_last_words(const struct turn *t);
/* `saved` NULL forgets them. */
void op_pods_restore_last_words(struct op_job *job, const cJSON *saved);

#endif
