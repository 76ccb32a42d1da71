/* op_controller: makes the cluster hold what DecoupledDiLoCoJobs say. It watches jobs, their pods, sets and nodes,
 * asks the syncers for progress, lets operator/reconcile decide, and carries that out.
 *
 * It is level-triggered: everything that it does may be done again, and what it must not forget stands in the objects
 * themselves. It keeps only projections: a few KB a job, under 1 KB a pod.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_CONTROLLER_H
#define OP_CONTROLLER_CONTROLLER_H

#include "operator/controller/options.h"

struct op_controller; /* Opaque. */

/* Starts the watches. All texts in `options` are borrowed for the controller's life. */
DL_MUST_CHECK enum dl_rc op_controller_new(struct op_client *client, const struct op_controller_options *options,
                                           struct op_controller **out, struct dl_err *err);
void op_controller_free(struct op_controller *controller); /* NULL is fine. Requests under way are cancelled. */

/* Whether all lists that planning needs have been read. */
bool op_controller_is_synced(const struct op_controller *controller);

/* Adds metrics under the names that controller-runtime and client-go use, and diloco_jobs{phase}, diloco_pods. */
void op_controller_metrics(const struct op_controller *controller, struct dl_metrics *metrics);

#endif
