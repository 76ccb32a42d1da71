/* What a syncer and a site's relay add to a learner's connection (docs/protocol.md, "Through a relay").
 *
 *     relay                              syncer
 *                                 <-     UPDATE, announced: no chunks follow
 *     HELD, wants                 ->     (only if the relay lacks the data)
 *                                 <-     UPDATE, supplied, and its CHUNKs
 *     HELD, done                  ->     (the learner has been sent the update)
 *
 * In both UPDATEs a delta has a `content_hash`, too. Version and epoch do not identify it: two restores from one
 * checkpoint repeat both.
 *
 *     PUSH, `is_held`             ->     (each on its learner's connection; the relay keeps the CHUNKs)
 *                                 <-     HOLD, awaited, alone or dropped
 *     SUM and CHUNKs              ->     (on one of those connections, as the data of its push)
 *                                 <-     HOLD, received
 *
 * A sum is merged for all of its pushes or for none. The learner sees none of this. */
#ifndef DL_COMMON_WIRE_RELAY_H
#define DL_COMMON_WIRE_RELAY_H

#include "common/le.h"

/* The relay adds these bits to HELLO, and removes them from WELCOME. They are not among a learner's DL_FEATURES. */
#define DL_FEATURE_RELAY 0x10000u
#define DL_FEATURE_SUMS 0x20000u
#define DL_FEATURES_OF_RELAY (DL_FEATURE_RELAY | DL_FEATURE_SUMS)

/* Updates of smaller fragments are sent at once: a delta fits TCP's first window, like an announcement. */
#define DL_RELAY_ELEMENTS_MIN 32768
/* Pushes of smaller fragments are not held: they take about one packet. */
#define DL_SUM_ELEMENTS_MIN 4096

/* In the relay's answer to the upgrade: its address on the way to the job. A learner that reaches the relay over
 * loopback serves its state there. */
#define DL_RELAY_SOURCE_HEADER "Diloco-Source"

/* `relayed` of UPDATE. */
#define DL_RELAYED_ANNOUNCED 1u /* The syncer keeps the data until the relay is done. */
#define DL_RELAYED_SUPPLIED 2u  /* For the relay's cache: the announced data, or a delta that leads to them. */

/* `relayed` of HELD. */
/* Asks for the delta on `version`. If that is 0 or the delta is gone, asks for the announced data from `offset` on. */
#define DL_RELAYED_WANTS 1u
#define DL_RELAYED_DONE 2u

/* `state` of HOLD. Only the last one is the relay's. */
#define DL_HOLD_AWAITED 1u
#define DL_HOLD_ALONE 2u /* Awaited, but the guard wants to see it by itself. */
#define DL_HOLD_RECEIVED 3u
#define DL_HOLD_DROPPED 4u
#define DL_HOLD_WITHDRAWN 5u /* No data will come. The learner keeps its work, as after any lost push. */

#define DL_SUMMANDS_MAX 32
#define DL_SUMMAND_BYTES 16
#define DL_SUMMANDS_BYTES_MAX (DL_SUMMANDS_MAX * DL_SUMMAND_BYTES)

struct dl_summand {
    uint64_t ticket;
    uint64_t held_ns; /* From its PUSH until SUM, which says nothing about the link. */
};

static inline void dl_summand_put(uint8_t *summands, uint32_t index, struct dl_summand summand)
{
    dl_le_put(summands + (size_t)index * DL_SUMMAND_BYTES, summand.ticket, 8);
    dl_le_put(summands + (size_t)index * DL_SUMMAND_BYTES + 8, summand.held_ns, 8);
}

static inline struct dl_summand dl_summand_get(const uint8_t *summands, uint32_t index)
{
    const uint8_t *at = summands + (size_t)index * DL_SUMMAND_BYTES;
    return (struct dl_summand){dl_le_get(at, 8), dl_le_get(at + 8, 8)};
}

#endif
