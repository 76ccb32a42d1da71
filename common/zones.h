/* dl_zones: the zone of each shard and learner of a job. The operator reads them from the nodes and tells the syncers.
 *
 * The text is NAMES:SHARDS:LEARNERS, with one letter for each shard and learner id. "east,west:aab:a_b" has shards 0
 * and 1 and learner 0 in east, shard 2 and learner 2 in west, and learner 1 in an unknown zone. Nodes without a zone
 * are in the one with the empty name.
 *
 * Pure; any thread. */
#ifndef DL_COMMON_ZONES_H
#define DL_COMMON_ZONES_H

#include "common/spec/spec.h"

#define DL_ZONES_MAX 26
#define DL_ZONES_TEXT_MAX (DL_ZONES_MAX * DL_SPEC_NAME_MAX + DL_SPEC_SHARDS_MAX + DL_SPEC_LEARNERS_MAX + 2)
#define DL_ZONE_UNKNOWN 0
#define DL_ZONES_UNTOLD 1 /* The digest that a syncer reports until it is told any. Older syncers report none. */

struct dl_zones { /* Zeroed: all are unknown. A zone's number is its index in `names` plus 1. */
    uint32_t count;
    char names[DL_ZONES_MAX][DL_SPEC_NAME_MAX];
    uint8_t shards[DL_SPEC_SHARDS_MAX], learners[DL_SPEC_LEARNERS_MAX];
};

/* Returns the zone's number, and adds it if it is new. DL_ZONE_UNKNOWN: no room, or no valid label. */
uint8_t dl_zones_add(struct dl_zones *zones, const char *name);
const char *dl_zones_name(const struct dl_zones *zones, uint8_t zone); /* Empty if it is unknown. */

void dl_zones_write(const struct dl_zones *zones, char out[DL_ZONES_TEXT_MAX]);
DL_MUST_CHECK enum dl_rc dl_zones_parse(const char *text, struct dl_zones *out, struct dl_err *err);
uint32_t dl_zones_digest(const char *text); /* Above DL_ZONES_UNTOLD. */

#endif
