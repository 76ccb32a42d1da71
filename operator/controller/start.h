/* Creates the pods of a learner or the evaluator, after the PodGroup that their scheduler needs.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_START_H
#define OP_CONTROLLER_START_H

#include "operator/controller/turn.h"

/* Starts a learner or the evaluator. Some schedulers want to know first which pods belong together. */
void op_start(struct turn *t, const struct op_change *change);

/* The steps of a start, for one that keeps some pods (assign.h). */
bool op_start_needs_group(const struct turn *t, const struct op_change *change);
struct op_pod_id op_start_first_pod(const struct op_change *change);
/* Returns false when the pod cannot even be rendered. */
bool op_start_pod(struct turn *t, const struct op_change *change, const struct op_pod_id *pod,
                  const struct op_pod *first_kept);
void op_start_tell_shrunk(struct op_controller *c, struct op_job *job, const struct op_change *change);
void op_start_refused(struct op_controller *c, struct op_job *job, const struct op_change *change);

/* Reports `instance->claim_refusal` as it would a quota's refusal of the pod. */
void op_start_note_claim_refusal(const struct turn *t, const struct op_held_pod *held,
                                 const struct op_instance *instance);

#endif
