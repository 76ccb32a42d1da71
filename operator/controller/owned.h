/* Applies the objects that a job owns besides its pods, and deletes those that publish it once it no longer needs them:
 * a load balancer costs money. A suspended or Failed job keeps the address in its invitations.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_OWNED_H
#define OP_CONTROLLER_OWNED_H

#include "operator/controller/context.h"
#include "operator/controller/job.h"
#include "operator/controller/turn.h"

/* The API server may still carry out a request of the previous operator for so long. */
#define OP_LATE_REQUEST_NS (60 * OP_SECOND)

struct op_job_owned {
    uint64_t hash;                 /* What the objects were last rendered from; 0: render them again. */
    uint64_t done[OP_OWNED_COUNT]; /* Digest of the object that the server has. */
    uint64_t sent[OP_OWNED_COUNT]; /* Digest of the object that is being sent; 0: none. */
    int64_t applied_ns;            /* Monotonic. */
    int64_t first_turn_ns;         /* When this process first looked after them. */
    uint32_t refused;              /* A bit for each object that was refused. */
    uint32_t exposed;              /* A bit for each object of spec.syncer.expose that was created and not deleted. */
    uint32_t announced, recorded;  /* Likewise for those about to be created, and those that the status records. */
    bool has_set;                  /* The StatefulSet was created, by this process or an earlier one. */
};

/* Whether the job needs this object to be reachable from outside. */
bool op_owned_exposes(const struct turn *t, enum op_owned owned);
void op_owned_keep(struct turn *t);
/* An owned object has vanished: it is created again at once. */
void op_owned_on_gone(struct op_controller *c, enum op_owned owned, const char *namespace, const char *name);
void op_owned_on_spec(struct op_job *job);
/* Creates the job's Secret again, unless it exists. */
void op_owned_renew_token(struct op_job *job);
/* Returns what op_owned_save would record. Pass it to op_owned_on_saved once that status is written. */
uint32_t op_owned_to_save(const struct op_job *job);
void op_owned_on_saved(struct op_job *job, uint32_t saved);
void op_owned_save(const struct op_job *job, struct dl_json_out *out);
void op_owned_restore(struct op_job *job, const cJSON *saved);

#endif
