/* sy_peers: whom a joiner may take its state from. A joiner that asks for peers gets their addresses, and the syncer
 * holds its fragments back meanwhile (holds.h). */
#ifndef DL_SYNCER_CORE_PEERS_H
#define DL_SYNCER_CORE_PEERS_H

#include "syncer/core/exchange/exchange.h"

struct sy_peer {
    char address[DL_WIRE_ADDRESS_MAX]; /* Where it serves its state; empty: nowhere. */
    char fingerprint[DL_FINGERPRINT_BYTES];
    bool recovered; /* It took over the state of learner `recovered_from`. */
    uint32_t recovered_from;
    struct dl_handover handover;
    bool is_paused; /* Its last heartbeat said so, at `paused_step`. A later step ends the pause. */
    uint64_t paused_step;
};

struct sy_peers {
    struct sy_exchange *exchange;
    struct sy_peer *members;
    uint64_t recoveries;
};

/* Answers a HELLO's wish for peers. Returns whether the answer names one. */
bool sy_peers_offer(struct sy_peers *peers, uint32_t m, const struct dl_wire_hello *hello);
void sy_peers_heartbeat(struct sy_peers *peers, uint32_t m, const struct dl_wire_heartbeat *heartbeat);
void sy_peers_list(const struct sy_peers *peers, uint32_t asker, struct dl_wire_peers *out);
/* Returns false if the message changes nothing. */
bool sy_peers_recovered(struct sy_peers *peers, uint32_t m, const struct dl_wire_recovered *recovered);

/* For peers_state.c. */
bool sy_peers_can_reach(const struct sy_peers *peers, uint32_t asker, uint32_t m);
bool sy_peers_can_serve(const struct sy_peers *peers, uint32_t asker, uint32_t m);
bool sy_peers_is_paused(const struct sy_peers *peers, uint32_t m); /* It has declared that. */
void sy_peers_describe(const struct sy_peers *peers, uint32_t m, struct dl_wire_peer *peer);

#endif
