/* sy_peers: whom a joiner may take its state from, and what of it the syncer has still to send.
 *
 * A joiner that asks for peers gets their addresses. Each fragment is held back until it has said (HELD) what a peer
 * could give it: what equals the syncer's version to the bit it takes from there, and everything else is sent. Until
 * then broadcasts pass it by, because its link is busy with optimizer state and it needs only the last version. */
#ifndef DL_SYNCER_CORE_PEERS_H
#define DL_SYNCER_CORE_PEERS_H

#include "syncer/core/exchange.h"

enum sy_hold {
    SY_HOLD_NONE,
    SY_HOLD_UNTOLD,  /* The joiner has yet to say whether a peer has the current version. */
    SY_HOLD_CLAIMED, /* One has, and the joiner is fetching it. */
};

struct sy_peer {
    char address[DL_WIRE_ADDRESS_MAX]; /* Where it serves its state; empty: nowhere. */
    char fingerprint[DL_FINGERPRINT_BYTES];
    bool recovered; /* It took over the state of learner `recovered_from`. */
    uint32_t recovered_from;
    bool is_paused; /* Its last heartbeat said so, at `paused_step`. A later step ends the pause. */
    uint64_t paused_step;
    uint8_t holds[DL_SPEC_FRAGMENTS_MAX]; /* enum sy_hold */
};

struct sy_peers {
    struct sy_exchange *exchange;
    struct sy_peer *members;
    uint64_t recoveries;
};

/* Answers a HELLO's wish for peers. Returns whether its fragments are held back. */
bool sy_peers_offer(struct sy_peers *peers, uint32_t m, const struct dl_wire_hello *hello);
void sy_peers_heartbeat(struct sy_peers *peers, uint32_t m, const struct dl_wire_heartbeat *heartbeat);
void sy_peers_list(const struct sy_peers *peers, uint32_t asker, struct dl_wire_peers *out);
void sy_peers_committed(struct sy_peers *peers, uint32_t local); /* What joiners are fetching is outdated. */
/* Both return false if the message changes nothing. */
bool sy_peers_held(struct sy_peers *peers, uint32_t local, uint32_t m, bool same);
bool sy_peers_recovered(struct sy_peers *peers, uint32_t m, const struct dl_wire_recovered *recovered);

#endif
