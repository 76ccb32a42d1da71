/* sy_holds: the fragments that the syncer does not send to a joiner while it copies state from a peer (peers.h).
 *
 * A fragment that the joiner lacks is held back until it has said (HELD) what a peer can give it. What equals the
 * syncer's version to the bit it takes from there, and everything else is sent. Until then broadcasts pass it by,
 * because its link is busy with optimizer state and it needs only the last version.
 *
 * A hold only saves traffic, so none depends on the joiner's word alone. All of them end with RECOVERED, or at a
 * deadline that counts from the process's first hold and that reconnecting does not extend. */
#ifndef DL_SYNCER_CORE_HOLDS_H
#define DL_SYNCER_CORE_HOLDS_H

#include "syncer/core/exchange/exchange.h"

enum sy_hold_state {
    SY_HOLD_NONE,
    SY_HOLD_UNTOLD,  /* The joiner has yet to say whether a peer has the current version. */
    SY_HOLD_CLAIMED, /* One has, and the joiner is fetching it. */
};

struct sy_member_holds {
    int64_t until_ns;                         /* 0: nothing was ever held back from this process. */
    uint32_t count;                           /* Fragments whose state is not SY_HOLD_NONE. */
    uint8_t fragments[DL_SPEC_FRAGMENTS_MAX]; /* enum sy_hold_state */
};

struct sy_holds {
    struct sy_exchange *exchange;
    struct sy_member_holds *members;
};

void sy_holds_assign(struct sy_holds *holds, uint32_t m);
/* Call for every HELLO, once its versions are recorded. `has_peers`: the answer names a peer. */
void sy_holds_hello(struct sy_holds *holds, uint32_t m, bool has_peers);
void sy_holds_committed(struct sy_holds *holds, uint32_t local); /* What joiners are fetching is outdated. */
/* HELD. Returns false if it changes nothing. */
bool sy_holds_told(struct sy_holds *holds, uint32_t local, uint32_t m, bool same);
void sy_holds_recovered(struct sy_holds *holds, uint32_t m);
void sy_holds_run(struct sy_holds *holds); /* Sends what is past its deadline. */
int64_t sy_holds_deadline(const struct sy_holds *holds);

static inline bool sy_holds_back(const struct sy_holds *holds, uint32_t local, uint32_t m)
{
    return holds->members[m].fragments[local] == SY_HOLD_UNTOLD;
}

#endif
