/* The remote job that `diloco join` follows, and the learner ids that this machine leases from it. */
#ifndef OP_LOCAL_GUEST_H
#define OP_LOCAL_GUEST_H

#include "cli/supervisor/context.h"
#include "operator/poller/home.h"

struct op_local_guest {
    uint64_t holder; /* Identifies this machine's lease of learner ids. */
    bool has_ids;
    bool has_answered;     /* The job was alive at some time since this process began. */
    bool may_be_displaced; /* Contact was lost, and not all learners have been seen connected since. */
    int64_t away_ns, lease_due_ns, progress_due_ns;
    enum dl_rc waits_for; /* The kind of the last warning about a wait. */
    struct op_home home;
    struct op_guest policy;
    struct dl_err full; /* Why the last request for ids failed. */
    struct dl_err end;  /* Why this machine has to leave, if it does. */
};

DL_MUST_CHECK enum dl_rc op_guest_open(struct op_supervisor *s, struct dl_err *err); /* The poller, ids and folder. */
void op_guest_turn(struct op_supervisor *s);
bool op_guest_awaits_shards(const struct op_supervisor *s); /* Some first status request is still under way. */
void op_guest_leave(struct op_supervisor *s);               /* Returns the learner ids, if there are any. */
DL_MUST_CHECK enum dl_rc op_guest_finish(struct op_supervisor *s, struct dl_err *err);

#endif
