/* sy_cut: this shard's part of a checkpoint, a consistent cut over shards and learner channels.
 *
 * It follows Chandy and Lamport. On the first marker of a cut, from wherever, the shard takes its own part (the current
 * version of every fragment) and sends the marker to all learners before any later version. Each learner passes it on
 * to the other shards before it pushes anything that depends on a later version. A learner's channel is closed by its
 * marker or by its end; what comes from it before then was on its way when the cut was made. */
#ifndef DL_SYNCER_CORE_CUT_H
#define DL_SYNCER_CORE_CUT_H

#include "syncer/core/members/roster.h"

struct sy_cut {
    const struct sy_roster *roster;
    uint64_t id;     /* The last checkpoint's; 0: none. */
    uint64_t tokens; /* Those of another shard's part of it; 0: unknown. */
    uint64_t versions[DL_SPEC_FRAGMENTS_MAX];
    bool *is_open; /* By member: its marker is awaited. */
    uint32_t open_count;
};

bool sy_cut_make(struct sy_cut *cut, uint64_t id); /* False: there was this cut, or a later one, already. */
void sy_cut_marker(struct sy_cut *cut, uint32_t m, const struct dl_wire_marker *marker);
void sy_cut_joined(struct sy_cut *cut, uint32_t m);
void sy_cut_left(struct sy_cut *cut, uint32_t m);

#endif
