/* op_pool_edit: what is known of a pool's template while it is not proven, and what its owner is told if it fails.
 *
 * Pure; any thread. */
#ifndef OP_RECONCILE_POOL_EDIT_H
#define OP_RECONCILE_POOL_EDIT_H

#include "common/text/record.h"
#include "operator/reconcile/conditions.h"

#define OP_EDIT_FAILURE_MAX 336 /* The commands in a halt's message must always fit after it. */

struct op_pool_edit {
    uint64_t template; /* As in op_wanted_pool. */
    struct op_pool_trial trial;
    char failure[OP_EDIT_FAILURE_MAX];   /* Why it has failed. */
    char checkpoint[DL_STATUS_WORD_MAX]; /* The last one without any of the edit's work; empty: unknown. */
};

extern const struct dl_record_field op_pool_edit_record;

struct op_pool_edit op_pool_edit_new(uint64_t template, const char checkpoint[DL_STATUS_WORD_MAX]);

struct op_edit_news {
    const char *checkpoint;          /* The syncers' last one, as of the plan's view; NULL: they were not heard. */
    const char *rejection, *failure; /* Why a learner's pod was last rejected, and how one last failed. */
    const char *earlier_halt;        /* The message of the job's halt so far. */
};
void op_pool_edit_follow(struct op_pool_edit *edit, const struct op_pool_trial *trial, const struct op_edit_news *news);

/* `pool` is NULL in a job with one pool. */
void op_pool_edit_describe_halt(const struct op_pool_edit *edit, const char *pool, const char *job,
                                const char *namespace, struct op_problem *out);

#endif
