/* The public address of a job with spec.syncer.expose, and whether a Gateway accepts its route.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_EXPOSE_H
#define OP_CONTROLLER_EXPOSE_H

#include "operator/controller/job.h"
#include "operator/controller/turn.h"

#define OP_URL_MAX (DL_SPEC_TEXT_MAX + 16)

/* Reads the status of the job's HTTPRoute now and then. */
void op_expose_check_route(struct turn *t);
/* False: the job has no public address. Sets `t->problem` while a load balancer is pending, or a Gateway
 * rejects the route. */
bool op_expose_write_url(struct turn *t, char out[OP_URL_MAX]);

#endif
