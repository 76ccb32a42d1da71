/* Shares updates among the learners of a site, and follows the model by its deltas (cache.h). */
#include "syncer/site/core/cache.h"

#include <assert.h>
#include <inttypes.h>
#include <string.h>

#include "common/mem.h"
#include "common/tensor/packing.h"
#include "common/wire/relay.h"

#define DELTA_BYTES_PER_BLOCK 544 /* Kept for learners that are behind: four deltas at 4 bits, or two at 8. */
#define FLOAT_BLOCK_BYTES (DL_BLOCK * sizeof(float))

static bool is_delta(const struct dl_wire_update *update)
{
    return update->base_version != 0;
}

static uint64_t blocks_of(const struct dl_wire_update *update)
{
    uint64_t head_bytes = update->bytes - update->tail_blocks * FLOAT_BLOCK_BYTES;
    return head_bytes / dl_codec_block_bytes((enum dl_codec)update->codec) + update->tail_blocks;
}

/* --- blobs --- */

static bool is_complete(const struct sy_blob *blob)
{
    return blob->filled == blob->update.bytes;
}

static struct sy_blob *keep(struct sy_blob *blob)
{
    blob->references++;
    return blob;
}

static struct sy_blob *new_blob(struct sy_cache *cache, const struct dl_wire_update *update)
{
    if (!sy_cache_has_room(cache, update->bytes)) {
        return NULL;
    }
    struct sy_blob *blob = calloc(1, sizeof *blob);
    uint8_t *data = malloc(update->bytes);
    if (blob == NULL || data == NULL) {
        free(blob);
        free(data);
        return NULL;
    }
    *blob = (struct sy_blob){.references = 1, .update = *update, .data = data};
    cache->bytes += update->bytes;
    return blob;
}

/* For a blob that is not being computed. */
static void drop_source(struct sy_cache *cache, struct sy_blob *blob)
{
    if (blob != NULL && --blob->references == 0) {
        cache->bytes -= blob->update.bytes;
        free(blob->data);
        free(blob);
    }
}

static void end_computing(struct sy_cache *cache, struct sy_blob *blob)
{
    LIST_REMOVE(blob, computing);
    drop_source(cache, dl_take(blob->base));
    drop_source(cache, dl_take(blob->delta));
}

static void drop(struct sy_cache *cache, struct sy_blob *blob)
{
    if (blob != NULL && blob->references == 1 && blob->delta != NULL) {
        end_computing(cache, blob);
    }
    drop_source(cache, blob);
}

static bool is_same(const struct dl_wire_update *held, const struct dl_wire_update *wanted)
{
    return held->version == wanted->version && held->base_version == wanted->base_version &&
           held->codec == wanted->codec && held->bytes == wanted->bytes && held->tail_blocks == wanted->tail_blocks &&
           ((held->content_hash == 0 && !is_delta(held)) || held->content_hash == wanted->content_hash);
}

static bool holds(const struct sy_blob *blob, const struct dl_wire_update *update)
{
    return blob != NULL && is_same(&blob->update, update);
}

static struct sy_blob *find(const struct sy_cached_fragment *fragment, const struct dl_wire_update *update)
{
    struct sy_blob *kept = is_delta(update) ? fragment->deltas[update->version % SY_CACHE_DELTAS] : fragment->whole;
    return holds(kept, update) ? kept : holds(fragment->arriving, update) ? fragment->arriving : NULL;
}

static void share(struct sy_cached_fragment *fragment, struct sy_blob *blob)
{
    for (struct sy_claim *claim = LIST_FIRST(&fragment->claims); claim != NULL; claim = LIST_NEXT(claim, others)) {
        if (claim->blob == NULL && holds(blob, &claim->update)) {
            claim->blob = keep(blob);
            claim->has_waited = blob == fragment->arriving;
        }
    }
}

/* --- following the model --- */

/* Begins the next version if its delta is here. A version that is still being sent to a joiner is left as it is. */
static void advance(struct sy_cache *cache, struct sy_cached_fragment *fragment)
{
    struct sy_blob *whole = fragment->whole;
    if (whole == NULL || !is_complete(whole) || whole->update.codec != DL_CODEC_NONE) {
        return;
    }
    struct sy_blob *delta = fragment->deltas[(whole->update.version + 1) % SY_CACHE_DELTAS];
    if (delta == NULL || !is_complete(delta) || delta->update.base_version != whole->update.version) {
        return;
    }
    bool fits = blocks_of(&delta->update) == blocks_of(&whole->update);
    struct sy_blob *next = !fits ? NULL : whole->references == 1 ? whole : new_blob(cache, &whole->update);
    fragment->whole = next;
    if (next == NULL) {
        drop(cache, whole);
        return;
    }
    next->base = next != whole ? whole : NULL;
    next->delta = keep(delta);
    next->update.version++;
    next->update.content_hash = 0;
    next->filled = 0;
    LIST_INSERT_HEAD(&cache->computing, next, computing);
    share(fragment, next);
}

/* The place of the oldest delta, or NULL. `*count` and `*bytes` are of all. */
static struct sy_blob **oldest_delta(struct sy_cached_fragment *fragment, uint32_t *count, uint64_t *bytes)
{
    struct sy_blob **oldest = NULL;
    *count = 0;
    *bytes = 0;
    for (struct sy_blob **at = fragment->deltas; at < fragment->deltas + SY_CACHE_DELTAS; at++) {
        if (*at != NULL) {
            oldest = oldest == NULL || (*at)->update.version < (*oldest)->update.version ? at : oldest;
            *count += 1;
            *bytes += (*at)->update.bytes;
        }
    }
    return oldest;
}

/* The newest delta goes last, since it saves traffic in every round. */
static void trim(struct sy_cache *cache, struct sy_cached_fragment *fragment)
{
    uint32_t count;
    uint64_t bytes;
    struct sy_blob **oldest;
    while ((oldest = oldest_delta(fragment, &count, &bytes)) != NULL && count > 1 &&
           (cache->bytes > cache->bytes_max || bytes > blocks_of(&(*oldest)->update) * DELTA_BYTES_PER_BLOCK)) {
        drop(cache, dl_take(*oldest));
    }
    if (cache->bytes > cache->bytes_max && LIST_EMPTY(&fragment->claims)) {
        drop(cache, dl_take(fragment->whole));
    }
    if (cache->bytes > cache->bytes_max && LIST_EMPTY(&fragment->claims) && oldest != NULL) {
        drop(cache, dl_take(*oldest));
    }
}

bool sy_cache_compute(struct sy_cache *cache)
{
    struct sy_blob *blob = LIST_FIRST(&cache->computing);
    if (blob == NULL) {
        return false;
    }
    const struct dl_wire_update *update = &blob->delta->update;
    const struct dl_packed delta = {dl_wire_update_packing(update, blocks_of(update) * DL_BLOCK), blob->delta->data};
    size_t bytes = DL_MIN(blob->update.bytes - blob->filled, (uint64_t)DL_WIRE_CHUNK_DATA_MAX);
    if (blob->base != NULL) {
        memcpy(blob->data + blob->filled, blob->base->data + blob->filled, bytes);
    }
    dl_packed_advance(delta, true, blob->filled / sizeof(float), bytes / sizeof(float), (float *)(void *)blob->data);
    blob->filled += bytes;
    if (is_complete(blob)) {
        end_computing(cache, blob);
        advance(cache, &cache->fragments[blob->update.fragment]);
        cache->changes++;
    }
    return true;
}

/* --- claims --- */

void sy_cache_add(struct sy_cache *cache, struct sy_claim *claim)
{
    struct sy_cached_fragment *fragment = &cache->fragments[claim->update.fragment];
    struct sy_blob *blob = find(fragment, &claim->update);
    LIST_INSERT_HEAD(&fragment->claims, claim, others);
    if (blob != NULL) {
        share(fragment, blob);
    }
}

static void end_fetch(struct sy_cache *cache, struct sy_cached_fragment *fragment)
{
    fragment->fetcher = NULL;
    drop(cache, dl_take(fragment->arriving));
    cache->changes++;
}

void sy_cache_remove(struct sy_cache *cache, struct sy_claim *claim)
{
    struct sy_cached_fragment *fragment = &cache->fragments[claim->update.fragment];
    if (fragment->fetcher == claim) {
        end_fetch(cache, fragment); /* What has come stays, and the next claim goes on from there. */
    }
    if (claim->blob != NULL && !is_complete(claim->blob)) {
        cache->changes++; /* Others may have waited for this claim to complete it. */
    }
    LIST_REMOVE(claim, others);
    drop(cache, dl_take(claim->blob));
    trim(cache, fragment);
}

bool sy_cache_must_fetch(struct sy_cache *cache, const struct sy_claim *claim, struct dl_wire_held *request)
{
    const struct dl_wire_update *update = &claim->update;
    struct sy_cached_fragment *fragment = &cache->fragments[update->fragment];
    const struct sy_blob *blob = claim->blob, *whole = fragment->whole;
    if (fragment->fetcher != NULL || (blob != NULL && (is_complete(blob) || blob->delta != NULL))) {
        return false;
    }
    bool is_behind = blob == NULL && !is_delta(update) && update->codec == DL_CODEC_NONE && whole != NULL &&
                     whole->update.codec == DL_CODEC_NONE && whole->update.version < update->version;
    if (is_behind && !is_complete(whole) && (whole->delta != NULL || whole->references > 1)) {
        return false; /* The older version is on its way, and deltas may lead on from it. */
    }
    *request = (struct dl_wire_held){.fragment = update->fragment,
                                     .version = is_behind && is_complete(whole) ? whole->update.version : 0,
                                     .relayed = DL_RELAYED_WANTS,
                                     .offset = blob != NULL ? blob->filled : 0};
    fragment->fetcher = claim;
    return true;
}

/* --- what the syncer supplies --- */

static void store(struct sy_cache *cache, struct sy_cached_fragment *fragment, struct sy_blob *blob)
{
    bool is_whole = !is_delta(&blob->update);
    struct sy_blob **place = is_whole ? &fragment->whole : &fragment->deltas[blob->update.version % SY_CACHE_DELTAS];
    if (!is_whole || *place == NULL || (*place)->update.version <= blob->update.version) {
        drop(cache, *place);
        *place = keep(blob);
    }
}

enum dl_rc sy_cache_on_supply(struct sy_cache *cache, const struct sy_claim *claim, const struct dl_wire_update *update,
                              struct dl_err *err)
{
    struct sy_cached_fragment *fragment = &cache->fragments[claim->update.fragment];
    bool is_step = is_delta(update) && update->base_version + 1 == update->version;
    if (fragment->fetcher != claim || fragment->arriving != NULL || update->bytes > claim->update.bytes ||
        !(is_step || is_same(update, &claim->update)) || (claim->blob != NULL && !holds(claim->blob, update))) {
        return dl_err_set(err, DL_EPROTO, "version %" PRIu64 " of fragment %u was not asked for", update->version,
                          update->fragment);
    }
    struct sy_blob *blob = claim->blob != NULL ? keep(claim->blob) : new_blob(cache, update);
    if (blob == NULL) {
        if (is_delta(update) && !is_delta(&claim->update)) {
            drop(cache, dl_take(fragment->whole)); /* It cannot catch up, so the next request is for the version. */
        }
        end_fetch(cache, fragment);
        return DL_EFULL;
    }
    blob->update = *update;
    fragment->arriving = blob;
    store(cache, fragment, blob);
    share(fragment, blob);
    cache->changes++;
    return DL_OK;
}

bool sy_cache_expects(const struct sy_cache *cache, const struct sy_claim *claim, uint64_t transfer)
{
    const struct sy_cached_fragment *fragment = &cache->fragments[claim->update.fragment];
    return fragment->fetcher == claim && fragment->arriving != NULL && fragment->arriving->update.transfer == transfer;
}

enum dl_rc sy_cache_on_chunk(struct sy_cache *cache, const struct sy_claim *claim, uint64_t offset, const uint8_t *data,
                             uint32_t bytes, struct dl_err *err)
{
    struct sy_cached_fragment *fragment = &cache->fragments[claim->update.fragment];
    struct sy_blob *blob = fragment->arriving;
    assert(fragment->fetcher == claim && blob != NULL);
    if (offset != blob->filled || bytes > blob->update.bytes - offset) {
        return dl_err_set(err, DL_EPROTO, "a chunk of fragment %u does not continue its transfer",
                          claim->update.fragment);
    }
    memcpy(blob->data + offset, data, bytes);
    blob->filled += bytes;
    cache->changes++;
    if (is_complete(blob)) {
        end_fetch(cache, fragment);
        advance(cache, fragment);
        trim(cache, fragment);
    }
    return DL_OK;
}

/* --- forgetting --- */

static void drop_deltas(struct sy_cache *cache, struct sy_cached_fragment *fragment)
{
    for (uint32_t i = 0; i < SY_CACHE_DELTAS; i++) {
        drop(cache, dl_take(fragment->deltas[i]));
    }
}

void sy_cache_discard(struct sy_cache *cache, const struct sy_claim *claim)
{
    /* A later version may have been computed from the wrong one, and any delta may be the cause. */
    drop_deltas(cache, &cache->fragments[claim->update.fragment]);
    drop(cache, dl_take(cache->fragments[claim->update.fragment].whole));
    cache->changes++;
}

void sy_cache_on_welcome(struct sy_cache *cache, const struct dl_wire_welcome *welcome)
{
    if (welcome->epoch == cache->epoch) {
        return;
    }
    cache->epoch = welcome->epoch;
    cache->changes++;
    for (uint32_t i = 0; i < welcome->fragment_count; i++) {
        struct sy_cached_fragment *fragment = &cache->fragments[welcome->fragments[i].fragment];
        const struct sy_blob *whole = fragment->whole;
        end_fetch(cache, fragment);
        drop_deltas(cache, fragment);
        if (whole != NULL && (whole->update.version > welcome->fragments[i].version || !is_complete(whole))) {
            drop(cache, dl_take(fragment->whole));
        }
    }
}

void sy_cache_release(struct sy_cache *cache)
{
    for (uint32_t i = 0; i < DL_SPEC_FRAGMENTS_MAX; i++) {
        assert(LIST_EMPTY(&cache->fragments[i].claims));
        drop_deltas(cache, &cache->fragments[i]);
        drop(cache, dl_take(cache->fragments[i].whole));
    }
    assert(cache->bytes == 0);
}
