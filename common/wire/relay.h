/* What a syncer and a site's relay add to a learner's connection (docs/protocol.md, "Through a relay").
 *
 *     relay                              syncer
 *                                 <-     UPDATE, announced: no chunks follow
 *     HELD, wants                 ->     (only if the relay lacks the data)
 *                                 <-     UPDATE, supplied, and its CHUNKs
 *     HELD, done                  ->     (the learner has been sent the update)
 *
 * In both UPDATEs a delta has a `content_hash`, too. Version and epoch do not identify it: two restores from one
 * checkpoint repeat both. The learner sees none of this. */
#ifndef DL_COMMON_WIRE_RELAY_H
#define DL_COMMON_WIRE_RELAY_H

/* The relay adds this bit to HELLO, and removes it from WELCOME. It is not among a learner's DL_FEATURES. */
#define DL_FEATURE_RELAY 0x10000u

/* Updates of smaller fragments are sent at once: a delta fits TCP's first window, like an announcement. */
#define DL_RELAY_ELEMENTS_MIN 32768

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

#endif
