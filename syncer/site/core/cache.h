/* sy_cache: what a site's relay holds of one shard: the newest version of each fragment, and its last few deltas.
 *
 * Each update that the syncer announces to a learner becomes a claim. Claims on the same data share one blob, and only
 * one of them at a time fetches for a fragment. The cache adds every delta to its copy of the fragment, as learners
 * do, so it can also serve the whole versions that a joiner is announced.
 *
 * Pure except for malloc; one thread at a time. No call touches more than about a chunk of data. */
#ifndef DL_SYNCER_SITE_CORE_CACHE_H
#define DL_SYNCER_SITE_CORE_CACHE_H

#include <sys/queue.h>

#include "common/wire/wire.h"

#define SY_CACHE_DELTAS 8

/* The data of a whole version or a delta. They are valid up to `filled`, and can be passed on while that grows. */
struct sy_blob {
    uint32_t references;
    struct dl_wire_update update; /* A version that was computed here has no content hash. */
    uint64_t filled;
    uint8_t *data;
    /* While the version is being computed. Without `base`, the delta is added in place. */
    struct sy_blob *base, *delta;
    LIST_ENTRY(sy_blob) computing;
};

struct sy_claim {
    struct dl_wire_update update;
    struct sy_blob *blob; /* NULL: the cache has nothing of it yet. */
    bool has_waited;      /* The data were still crossing the long link, so their timing measures it. */
    LIST_ENTRY(sy_claim) others;
};

struct sy_cached_fragment {
    struct sy_blob *whole;
    struct sy_blob *deltas[SY_CACHE_DELTAS]; /* By version, modulo the length. */
    LIST_HEAD(sy_claim_list, sy_claim) claims;
    const struct sy_claim *fetcher; /* Its connection has asked the syncer for data. */
    struct sy_blob *arriving;       /* The answer, once it has begun. */
};

struct sy_cache {       /* Zeroed but for `bytes_max`: empty. */
    uint64_t bytes_max; /* Beyond this, only data that are claimed stay. Beyond twice this, none are taken. */
    uint64_t bytes;
    uint64_t reserved; /* For pushes that are held (gather.h). They count towards the second limit. */
    uint64_t epoch;    /* The syncer's. */
    uint64_t changes;  /* Grows whenever another claim may be able to proceed. */
    LIST_HEAD(sy_blob_list, sy_blob) computing;
    struct sy_cached_fragment fragments[DL_SPEC_FRAGMENTS_MAX];
};

void sy_cache_release(struct sy_cache *cache); /* Call when no claim is left. */

static inline bool sy_cache_has_room(const struct sy_cache *cache, uint64_t bytes)
{
    return (cache->bytes + cache->reserved + bytes) / 2 <= cache->bytes_max;
}

/* After a rollback or a failover, a version number can stand for other data. So a new epoch drops the deltas, and the
 * versions that the syncer no longer has. The others stay: they are checked against the content hash when served. */
void sy_cache_on_welcome(struct sy_cache *cache, const struct dl_wire_welcome *welcome);

/* `claim->update` is set, and the rest is zeroed. The claim stays where it is until it is removed. */
void sy_cache_add(struct sy_cache *cache, struct sy_claim *claim);
void sy_cache_remove(struct sy_cache *cache, struct sy_claim *claim);
/* Returns whether the claim's connection has to send `request` to the syncer now. */
bool sy_cache_must_fetch(struct sy_cache *cache, const struct sy_claim *claim, struct dl_wire_held *request);

/* The answer to the request of a claim that is fetching. DL_EFULL: there is no room for its data, and the fetch is
 * over. DL_EPROTO. */
DL_MUST_CHECK enum dl_rc sy_cache_on_supply(struct sy_cache *cache, const struct sy_claim *claim,
                                            const struct dl_wire_update *update, struct dl_err *err);
bool sy_cache_expects(const struct sy_cache *cache, const struct sy_claim *claim, uint64_t transfer);
DL_MUST_CHECK enum dl_rc sy_cache_on_chunk(struct sy_cache *cache, const struct sy_claim *claim, uint64_t offset,
                                           const uint8_t *data, uint32_t bytes, struct dl_err *err);

/* Adds the next part of a delta to its fragment. False: there is none to add. */
bool sy_cache_compute(struct sy_cache *cache);
/* The claim's version does not match its content hash, and must not be served again. */
void sy_cache_discard(struct sy_cache *cache, const struct sy_claim *claim);

#endif
