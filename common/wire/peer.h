/* dl_peer: which releases may talk to this one. Only the previous release may, as it must during a rolling upgrade.
 *
 * Pure; any thread. */
#ifndef DL_COMMON_WIRE_PEER_H
#define DL_COMMON_WIRE_PEER_H

#include "common/wire/wire.h"

/* Judges the `features` and `version` of a HELLO or WELCOME. If the peer is too old, returns false and writes the
 * reason. `peer` and `self` say what the two are, such as "syncer".
 *
 * An empty version is accepted if the features are complete: 0.8.0 sends none, and its relays drop the field. */
bool dl_peer_is_supported(uint32_t features, const char *version, const char *peer, const char *self,
                          char why[DL_WIRE_TEXT_MAX]);

#endif
