/* Decides whether a peer's release may run beside this one (peer.h). */
#include "common/wire/peer.h"

#include <stdio.h>
#include <string.h>

#include "common/version.h"

bool dl_peer_is_supported(uint32_t features, const char *version, const char *peer, const char *self,
                          char why[DL_WIRE_TEXT_MAX])
{
    bool has_features = (features & DL_FEATURES_REQUIRED) == DL_FEATURES_REQUIRED;
    if (has_features && (version[0] == 0 || strverscmp(version, DL_VERSION_OLDEST_PEER) >= 0)) {
        return true;
    }
    snprintf(why, DL_WIRE_TEXT_MAX,
             "the %s has version %s, and the %s has " DL_VERSION ", which works with " DL_VERSION_OLDEST_PEER
             " or later: upgrade the older one",
             peer, version[0] != 0 ? version : "0.4.0 or earlier", self);
    return false;
}
