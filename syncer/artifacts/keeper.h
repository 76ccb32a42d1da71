/* Chooses the keeper: the one learner that stores its optimizer state for the job.
 *
 * Learners that train offer themselves every few seconds, and the first stays the keeper while it does. Before a
 * suspension the operator asks it to leave. A learner that leaves claims the right to store, and gets it if it was
 * asked, or if no learner is left that holds the state. One that lacks the state never stores while another may have
 * it, and is told to leave once that one has stored it, so that its next start loads the copy. Pure. */
#ifndef SY_ARTIFACTS_KEEPER_H
#define SY_ARTIFACTS_KEEPER_H

#include <stdbool.h>
#include <stdint.h>

#include "common/storage_notices.h"

struct sy_keeper { /* Zeroed at first. */
    struct dl_keeping state;
    uint64_t process;
    int64_t heard_ns, asked_ns; /* 0: it was not asked. */
};

struct sy_applicant {
    uint32_t learner;
    uint64_t process;  /* Chosen at random by each process. */
    uint64_t bytes;    /* Its state's share for this shard. */
    bool lacks_state;  /* It trains without the job's state, */
    bool is_outranked; /* and another learner has it or may. */
};

enum sy_keeper_order { SY_KEEPER_WAIT, SY_KEEPER_KEEP, SY_KEEPER_LEAVE };

enum sy_keeper_order sy_keeper_on_offer(struct sy_keeper *keeper, struct sy_applicant from, bool is_keeper_connected,
                                        int64_t now_ns);
/* Does nothing unless that learner is the keeper. */
void sy_keeper_on_ask(struct sy_keeper *keeper, uint32_t learner, int64_t now_ns);
/* Returns whether the applicant is to store. `is_last`: the job ends, or has no other learner of its own. */
bool sy_keeper_on_claim(struct sy_keeper *keeper, struct sy_applicant from, bool is_last, int64_t now_ns);
/* `stored` of the applicant's bytes are durable. This also resumes an upload after a restart of the syncer. */
void sy_keeper_on_progress(struct sy_keeper *keeper, struct sy_applicant from, uint64_t stored, int64_t now_ns);
void sy_keeper_on_release(struct sy_keeper *keeper, uint64_t process, bool is_stored);
/* `room`: the bytes that the volume has for it. */
struct dl_keeping sy_keeper_view(const struct sy_keeper *keeper, uint64_t room, int64_t now_ns);

#endif
