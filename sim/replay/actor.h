/* sim_actor: one learner process of a recorded run, executed again with the real trainer and the real link.
 *
 * The tape says what happened to the learner from outside, entry by entry: which version it applied after which step,
 * when it took a snapshot, which data it got. Everything else it computes itself. The entries that its link writes
 * while doing so are compared with those of the tape.
 *
 * One thread uses an actor; its trainer has a pool of its own. */
#ifndef DL_REPLAY_ACTOR_H
#define DL_REPLAY_ACTOR_H

#include "common/tensor/codec.h"
#include "common/wire/wire.h"
#include "sim/replay/difference.h"
#include "sim/replay/record.h"

struct sim_actor; /* Opaque. */

struct sim_update {
    const float *values;
    struct dl_encoded delta; /* That made the version; no bytes if there is none. */
};

/* What an actor needs from the replay. */
struct sim_actor_host {
    void *context;
    /* Returns the values of a version as the syncer had them, borrowed until the next call. DL_ECONFLICT: a difference
     * was found on the way to it. */
    enum dl_rc (*version)(void *context, uint32_t fragment, uint64_t version, struct sim_update *out,
                          struct dl_err *err);
    /* The actor has applied the version and does not need it any more. */
    void (*done_with)(void *context, uint32_t fragment, uint64_t version);
    /* Executes a peer until the record holds its optimiser state after `step` of its steps. */
    enum dl_rc (*peer)(void *context, uint32_t incarnation, uint64_t step, struct dl_err *err);
    struct sim_difference *difference;
};

/* `record` and `host` are borrowed until the actor is freed. */
DL_MUST_CHECK enum dl_rc sim_actor_new(struct sim_record *record, uint32_t incarnation, uint32_t threads,
                                       const struct sim_actor_host *host, struct sim_actor **out, struct dl_err *err);
void sim_actor_free(struct sim_actor *actor); /* NULL is fine. */

/* Executes everything up to and including this entry. Pushes that were merged are left in the record. DL_ECONFLICT:
 * `host->difference` says what differs. */
DL_MUST_CHECK enum dl_rc sim_actor_advance(struct sim_actor *actor, uint32_t entry, struct dl_err *err);

/* Executes until `step` steps are done, without the entries that follow at that boundary. */
DL_MUST_CHECK enum dl_rc sim_actor_reach(struct sim_actor *actor, uint64_t step, struct dl_err *err);

/* Whether everything has been executed that some version needs. */
bool sim_actor_is_done(const struct sim_actor *actor);

/* `*values`: the parameters that the learner would give as a first state, borrowed until the next call. */
DL_MUST_CHECK enum dl_rc sim_actor_seed(struct sim_actor *actor, uint32_t fragment, const float **values,
                                        struct dl_err *err);

uint64_t sim_actor_steps(const struct sim_actor *actor); /* Number of steps that were executed. */

#endif
