/* Learners' entries of the event tape. */
#ifndef SY_SERVER_TAPE_H
#define SY_SERVER_TAPE_H

#include "syncer/server/process.h"

struct sy_tape_allowance { /* How much a learner may still add to the event tape. */
    double left;
    int64_t at_ns;  /* When `left` was last brought up to date; 0: never. */
    uint64_t round; /* The last round that had been closed by then. */
};

struct sy_allowances {
    struct sy_tape_allowance entries[DL_SPEC_LEARNERS_MAX];         /* By learner id: entries that it delivers. */
    struct sy_tape_allowance notes[SY_ROLES][DL_SPEC_LEARNERS_MAX]; /* By role and id: its joins and leaves. */
};

/* False: this learner id joins and leaves all the time. Each process leaves rows in the state folder, which
 * is not to be filled. */
bool sy_tape_may_join(struct sy_server *server, enum dl_role role, uint32_t learner);
/* Notes in the tape what has become of a member: "join", "lost", ... Returns false when that was left out, because the
 * same learner id joins and leaves all the time: then it is not worth a line of the log, either. */
bool sy_tape_note(struct sy_conn *conn, const char *kind, uint64_t step, const char *text);
/* Records the settings that the tuner has chosen for a learner, if they have changed. */
void sy_tape_tuning(struct sy_conn *conn, const struct sy_tuning *tuning);
/* A learner was admitted: tells it in `welcome` which of its entries are durable. */
void sy_tape_join(struct sy_conn *conn, const struct dl_wire_hello *hello, struct dl_wire_welcome *welcome);
/* Its connection has ended. */
void sy_tape_leave(struct sy_conn *conn);
/* Takes entries that a learner delivers. DL_EFULL: too many wait for a commit, the learner has to come again.
 * DL_EPROTO: the message makes no sense. */
DL_MUST_CHECK enum dl_rc sy_tape_take(struct sy_conn *conn, const struct dl_wire_tape *tape, struct dl_err *err);
/* Position up to which the learner's entries are durable. */
uint64_t sy_tape_acked(const struct sy_conn *conn);

#endif
