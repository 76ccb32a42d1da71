/* Expands a job's claims to spec.syncer.storage.size, which their StatefulSet does not do.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_RESIZE_H
#define OP_CONTROLLER_RESIZE_H

#include "operator/controller/cache.h"
#include "operator/controller/job.h"
#include "operator/controller/turn.h"

struct op_job_resize {
    int64_t generation; /* The generation for which requests were last sent. */
    uint32_t refused;
    bool is_needed; /* The spec's storage differs from the StatefulSet's claim template. */
};

/* Compares the claims with the spec again. */
void op_resize_check_again(struct op_job *job);
/* A lost claim is created again from the immutable claim template, at its first size. It can be expanded once it is
 * bound, which it is when its pod has a node. */
void op_resize_notice_pod(struct turn *t, struct op_held_pod *held);
void op_resize_claims(struct turn *t);

#endif
