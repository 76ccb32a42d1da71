/* Decides which checkpoints to upload, restore and delete (see catalog.h). */
#include "syncer/backup/catalog.h"

#include <inttypes.h>
#include <string.h>

#include "common/mem.h"
#include "syncer/store/store.h"

_Static_assert(DL_SPEC_SHARDS_MAX <= 64, "an entry has one bit per shard");

const char *sy_catalog_folder(uint64_t id, char out[SY_CATALOG_PATH_MAX])
{
    snprintf(out, SY_CATALOG_PATH_MAX, SY_CATALOG_FOLDER "/%" PRIu64 ".%" PRIu64, id >> SY_CHECKPOINT_COUNTER_BITS,
             id & ((UINT64_C(1) << SY_CHECKPOINT_COUNTER_BITS) - 1));
    return out;
}

const char *sy_catalog_path(const struct sy_catalog *catalog, uint64_t id, uint32_t shard, const char *mark,
                            char out[SY_CATALOG_PATH_MAX])
{
    size_t used = strlen(sy_catalog_folder(id, out));
    snprintf(out + used, SY_CATALOG_PATH_MAX - used, "/shard-%u-of-%u%s", shard, catalog->shards, mark);
    return out;
}

const char *sy_catalog_started(uint64_t job, uint64_t opening, char out[SY_CATALOG_MARK_MAX])
{
    snprintf(out, SY_CATALOG_MARK_MAX, ".%" PRIx64 "-%" PRIu64 SY_MARK_STARTED, job, opening);
    return out;
}

/* Finds or inserts an entry. Returns NULL if the catalog is full of newer ones. */
static struct sy_catalog_entry *entry_of(struct sy_catalog *catalog, uint64_t id)
{
    uint32_t at = 0;
    while (at < catalog->count && catalog->entries[at].id > id) {
        at++;
    }
    if (at == SY_CATALOG_MAX) {
        return NULL;
    }
    struct sy_catalog_entry *entry = &catalog->entries[at];
    if (at == catalog->count || entry->id != id) {
        catalog->count = DL_MIN(catalog->count + 1, SY_CATALOG_MAX);
        memmove(entry + 1, entry, (catalog->count - at - 1) * sizeof *entry);
        *entry = (struct sy_catalog_entry){.id = id};
    }
    return entry;
}

static void add_path(struct sy_catalog *catalog, const char *path)
{
    char canonical[SY_CATALOG_PATH_MAX], mark[SY_CATALOG_MARK_MAX], started[SY_CATALOG_MARK_MAX];
    uint64_t epoch = 0, number = 0, job = 0, opening = 0;
    uint32_t shard = 0, shards = 0;
    int fields = sscanf(path, SY_CATALOG_FOLDER "/%12" SCNu64 ".%7" SCNu64 "/shard-%2" SCNu32 "-of-%2" SCNu32 "%47s",
                        &epoch, &number, &shard, &shards, mark);
    if (fields != 5 || epoch == 0 || shard >= shards) {
        return;
    }
    catalog->foreign_shards = shards != catalog->shards ? shards : catalog->foreign_shards;
    uint64_t id = epoch << SY_CHECKPOINT_COUNTER_BITS | number;
    bool is_done = strcmp(mark, SY_MARK_DONE) == 0, is_skipped = strcmp(mark, SY_MARK_SKIPPED) == 0;
    bool names_writer = sscanf(mark, ".%16" SCNx64 "-%19" SCNu64, &job, &opening) == 2 &&
                        strcmp(mark, sy_catalog_started(job, opening, started)) == 0;
    bool is_marker = (is_done || is_skipped || names_writer || strcmp(mark, SY_MARK_STARTED) == 0) &&
                     strcmp(path, sy_catalog_path(catalog, id, shard, mark, canonical)) == 0;
    struct sy_catalog_entry *entry = is_marker ? entry_of(catalog, id) : NULL;
    if (entry != NULL) {
        entry->done |= (uint64_t)is_done << shard;
        entry->is_skipped = entry->is_skipped || is_skipped;
    }
    if (entry != NULL && names_writer) {
        entry->is_mixed = entry->is_mixed || (job != 0 && entry->job != 0 && job != entry->job);
        entry->job = job != 0 ? job : entry->job;
        entry->opening = shard == catalog->shard ? DL_MAX(entry->opening, opening) : entry->opening;
    }
}

void sy_catalog_parse(const char *listing, struct sy_catalog *catalog)
{
    catalog->count = 0;
    catalog->foreign_shards = 0;
    while (*listing != 0) {
        char path[SY_CATALOG_PATH_MAX];
        size_t length = strcspn(listing, "\n");
        snprintf(path, sizeof path, SY_CATALOG_FOLDER "/%.*s", (int)length, listing);
        add_path(catalog, path);
        listing += length + strspn(listing + length, "\n");
    }
}

bool sy_catalog_is_complete(const struct sy_catalog *catalog, const struct sy_catalog_entry *entry)
{
    return (uint32_t)__builtin_popcountll(entry->done) == catalog->shards && !entry->is_mixed;
}

static bool is_of_other_job(const struct sy_catalog *catalog, const struct sy_catalog_entry *entry)
{
    return entry->is_mixed || (entry->job != 0 && entry->job != catalog->job);
}

bool sy_catalog_is_ours(const struct sy_catalog *catalog, const struct sy_catalog_entry *entry)
{
    return entry->is_in_lineage || (!sy_catalog_is_complete(catalog, entry) && !is_of_other_job(catalog, entry));
}

static const struct sy_catalog_entry *newest_complete(const struct sy_catalog *catalog)
{
    for (uint32_t i = 0; i < catalog->count; i++) {
        if (sy_catalog_is_complete(catalog, &catalog->entries[i])) {
            return &catalog->entries[i];
        }
    }
    return NULL;
}

bool sy_catalog_has(const struct sy_catalog *catalog, uint64_t id)
{
    for (uint32_t i = 0; i < catalog->count; i++) {
        if (catalog->entries[i].id == id) {
            return true;
        }
    }
    return false;
}

uint64_t sy_catalog_complete(const struct sy_catalog *catalog)
{
    const struct sy_catalog_entry *entry = newest_complete(catalog);
    return entry != NULL ? entry->id : 0;
}

bool sy_catalog_is_taken(const struct sy_catalog *catalog)
{
    const struct sy_catalog_entry *entry = newest_complete(catalog);
    return entry != NULL && !entry->is_in_lineage;
}

static bool is_newest_of_its_job(const struct sy_catalog *catalog, const struct sy_catalog_entry *entry)
{
    for (const struct sy_catalog_entry *newer = catalog->entries; newer < entry; newer++) {
        if (newer->job == entry->job && sy_catalog_is_complete(catalog, newer)) {
            return false;
        }
    }
    return true;
}

uint64_t sy_catalog_mark(struct sy_catalog *catalog, struct sy_known *known)
{
    uint64_t unknown = 0;
    for (uint32_t i = 0; i < known->count; i++) {
        known->items[i].is_in_bucket = false;
    }
    for (struct sy_catalog_entry *entry = catalog->entries; entry < catalog->entries + catalog->count; entry++) {
        const struct sy_known_checkpoint *local = sy_known_find(known, entry->id);
        entry->is_named = local != NULL && local->is_local && local->name[0] != 0;
        if (!entry->is_in_lineage || !sy_catalog_is_complete(catalog, entry) ||
            sy_retention_is_removed(&known->retention, entry->id)) {
            continue;
        }
        struct sy_known_checkpoint *one = sy_known_find(known, entry->id);
        if (one != NULL) {
            one->is_in_bucket = true;
            entry->is_named = one->name[0] != 0;
        } else {
            unknown = DL_MAX(unknown, entry->id);
        }
    }
    known->retention.good = sy_good_newest(known, SY_IN_BUCKET);
    return unknown;
}

uint64_t sy_catalog_expired(const struct sy_catalog *catalog, const struct sy_retention *retention, uint32_t keep,
                            bool is_model_bad)
{
    uint64_t ids[SY_CATALOG_MAX], partial = 0;
    uint32_t count = 0, complete = 0;
    struct sy_retention_room room = sy_retention_bucket_room(keep);
    for (const struct sy_catalog_entry *entry = catalog->entries; entry < catalog->entries + catalog->count; entry++) {
        if (!sy_catalog_is_ours(catalog, entry)) {
            continue;
        }
        if (!sy_catalog_is_complete(catalog, entry)) {
            partial = complete > 0 && !entry->is_named ? entry->id : partial;
            continue;
        }
        bool is_newest = complete++ == 0;
        if (!is_newest && is_newest_of_its_job(catalog, entry)) {
            continue;
        }
        if (!is_newest && sy_retention_is_removed(retention, entry->id)) {
            return entry->id;
        }
        /* Retention would take a requested checkpoint for a spare. It stays on top while it is among
         * the newest `keep`. */
        bool is_asked_for =
            !sy_checkpoint_is_automatic(entry->id) && complete <= keep && room.needed >= DL_CHECKPOINTS_KEPT;
        if (is_newest || !(entry->is_named || is_asked_for)) {
            ids[SY_CATALOG_MAX - ++count] = entry->id;
        }
    }
    const uint64_t *ascending = ids + SY_CATALOG_MAX - count;
    struct sy_retention wary = *retention;
    if (count > 0 && (is_model_bad || sy_retention_is_abandoned(retention, ascending[count - 1]))) {
        room = sy_retention_bucket_room(DL_MAX(keep, 2u));
        wary.confirmed = DL_MAX(wary.confirmed, ascending[0]); /* If that one is gone, the oldest is closest to it. */
    }
    uint64_t victim = sy_retention_victim(&wary, ascending, count, room);
    return victim != 0 ? victim : partial;
}

/* Returns the oldest requested checkpoint that is newer than all uploads, or else the newest checkpoint. */
static uint64_t next_local(const struct sy_catalog *catalog, const uint64_t *local, uint32_t local_count)
{
    uint64_t after = sy_catalog_complete(catalog), next = local_count > 0 ? local[0] : 0;
    for (uint32_t i = 0; i < catalog->count; i++) {
        after = is_of_other_job(catalog, &catalog->entries[i]) ? after : DL_MAX(after, catalog->entries[i].id);
    }
    for (uint32_t i = 0; i < local_count && local[i] > after; i++) {
        next = sy_checkpoint_is_automatic(local[i]) || sy_catalog_has(catalog, local[i]) ? next : local[i];
    }
    return next;
}

enum sy_catalog_step sy_catalog_next(const struct sy_catalog *catalog, const uint64_t *local, uint32_t local_count,
                                     uint64_t *id)
{
    const struct sy_catalog_entry *open = NULL;
    uint64_t newest = local_count > 0 ? local[0] : 0;
    bool is_new = newest > sy_catalog_complete(catalog);
    for (uint32_t i = 0; i < catalog->count && !sy_catalog_is_complete(catalog, &catalog->entries[i]); i++) {
        const struct sy_catalog_entry *entry = &catalog->entries[i];
        if (is_of_other_job(catalog, entry)) { /* An abandoned upload only blocks its own id. */
            is_new = is_new && newest != entry->id;
        } else {
            is_new = is_new && newest > entry->id;
            open = entry->is_skipped ? open : entry;
        }
    }
    if (open == NULL) {
        *id = next_local(catalog, local, local_count);
        is_new = is_new || *id != newest;
        return is_new ? SY_CATALOG_UPLOAD : SY_CATALOG_IDLE;
    }
    *id = open->id;
    if ((open->done >> catalog->shard & 1) != 0) {
        return SY_CATALOG_WAIT;
    }
    for (uint32_t i = 0; i < local_count; i++) {
        if (local[i] == open->id) {
            return SY_CATALOG_UPLOAD;
        }
    }
    /* Checkpoints reach a shard in order, so one that is newer than all of its own may still come. */
    return newest > open->id ? SY_CATALOG_SKIP : SY_CATALOG_IDLE;
}

uint64_t sy_catalog_missing(const struct sy_catalog *catalog, const struct sy_known *known)
{
    for (const struct sy_known_checkpoint *one = known->items; one < known->items + known->count; one++) {
        const struct sy_catalog_entry *entry = catalog->entries, *end = entry + catalog->count;
        while (entry < end && entry->id != one->id) {
            entry++;
        }
        bool is_open = entry < end && !entry->is_skipped && !is_of_other_job(catalog, entry) &&
                       (entry->done >> catalog->shard & 1) == 0;
        bool is_due = catalog->shard == 0 ? one->name[0] != 0 && (entry == end || is_open)
                                          : is_open && (entry->done & 1) != 0 && !sy_checkpoint_is_automatic(one->id);
        if (is_due && one->is_local && one->id < sy_catalog_complete(catalog)) {
            return one->id;
        }
    }
    return 0;
}
