/* How files, deletions, losses and refusals change an index (see index.h). */
#include <inttypes.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "syncer/artifacts/index.h"

static int64_t time_of(const struct sy_index *index, enum sy_entry_kind kind, const char *name)
{
    const struct sy_entry *entry = sy_index_slot(index, kind, name);
    return entry != NULL ? entry->stored_ns : 0;
}

int64_t sy_index_next_time(const struct sy_index *index, const char *name, int64_t now_ns)
{
    for (enum sy_entry_kind kind = 0; kind < SY_ENTRY_KINDS; kind++) {
        now_ns = DL_MAX(now_ns, time_of(index, kind, name) + 1);
    }
    return now_ns;
}

void sy_index_record(struct sy_index *index, const struct sy_entry *file)
{
    struct sy_entry recorded = *file;
    recorded.kind = SY_ENTRY_FILE;
    sy_index_put(index, &recorded);
    for (enum sy_entry_kind kind = SY_ENTRY_LOST; kind < SY_ENTRY_KINDS; kind++) {
        const struct sy_entry *problem = sy_index_find(index, kind, recorded.name);
        if (problem != NULL && problem->stored_ns <= recorded.stored_ns) {
            struct sy_entry settled = *problem;
            settled.is_gone = true;
            sy_index_put(index, &settled);
        }
    }
}

void sy_index_refuse(struct sy_index *index, const struct sy_entry *refusal, int64_t now_ns)
{
    const struct sy_entry *known = sy_index_find(index, SY_ENTRY_REFUSED, refusal->name);
    bool is_own = known != NULL && strcmp(known->writer, refusal->writer) == 0;
    struct sy_entry entry = *refusal;
    entry.kind = SY_ENTRY_REFUSED;
    entry.is_gone = entry.reason[0] == 0;
    entry.stored_ns = entry.written_ns = sy_index_next_time(index, entry.name, now_ns);
    if (is_own ? strcmp(known->reason, entry.reason) != 0 : !entry.is_gone) {
        sy_index_put(index, &entry);
    }
}

bool sy_index_recall(struct sy_index *index, const struct sy_entry *theirs)
{
    struct sy_entry entry = *theirs;
    const struct sy_entry *file = sy_index_find(index, SY_ENTRY_FILE, entry.name);
    if (entry.stored_ns <= time_of(index, SY_ENTRY_FILE, entry.name)) {
        return false;
    }
    if (entry.kind == SY_ENTRY_REFUSED) {
        if (entry.stored_ns > time_of(index, SY_ENTRY_REFUSED, entry.name)) {
            sy_index_put(index, &entry);
        }
    } else if (entry.is_gone) {
        if (entry.kind == SY_ENTRY_FILE && file == NULL) {
            sy_index_record(index, &entry);
        }
        return entry.kind == SY_ENTRY_FILE && file != NULL;
    } else if (file != NULL && strcmp(file->hash, entry.hash) == 0) {
        entry.version = file->version;
        sy_index_record(index, &entry);
    } else if (entry.stored_ns > time_of(index, SY_ENTRY_LOST, entry.name)) {
        entry.kind = SY_ENTRY_LOST;
        sy_index_put(index, &entry);
    }
    return false;
}

const struct sy_entry *sy_index_obstacle(const struct sy_index *index, const char *name, bool is_folder)
{
    char parent[SY_ARTIFACT_NAME_MAX];
    size_t length = strlen(name);
    for (const char *slash = strchr(name, '/'); slash != NULL; slash = strchr(slash + 1, '/')) {
        snprintf(parent, sizeof parent, "%.*s", (int)(slash - name), name);
        const struct sy_entry *file = sy_index_find(index, SY_ENTRY_FILE, parent);
        if (file != NULL) {
            return file;
        }
    }
    for (uint32_t i = 0; is_folder && i < index->count; i++) {
        const struct sy_entry *entry = &index->entries[i];
        if (sy_entry_is_file(entry) && strncmp(entry->name, name, length) == 0 && entry->name[length] == '/') {
            return entry;
        }
    }
    return NULL;
}

const struct sy_entry *sy_index_oldest(const struct sy_index *index, enum sy_area area, const char *but)
{
    const struct sy_entry *oldest = NULL;
    for (uint32_t i = 0; i < index->count; i++) {
        const struct sy_entry *entry = &index->entries[i];
        if (sy_entry_is_file(entry) && (oldest == NULL || entry->stored_ns < oldest->stored_ns) &&
            sy_area_of(entry->name) == area && strcmp(entry->name, but) != 0) {
            oldest = entry;
        }
    }
    return oldest;
}

bool sy_entry_describe(const struct sy_index *index, const struct sy_entry *entry, char *out, size_t size)
{
    if (entry->is_gone) {
        return false;
    }
    const char *older = sy_index_find(index, SY_ENTRY_FILE, entry->name) != NULL ? " (an earlier version is kept)" : "";
    if (entry->kind == SY_ENTRY_REFUSED) {
        snprintf(out, size, "%s was not stored%s: %s", entry->name, older, entry->reason);
    } else if (entry->kind == SY_ENTRY_LOST) {
        snprintf(out, size,
                 "%s of round %" PRIu64 " was lost with the syncer's volume%s: no running pod has stored it again. "
                 "After a failover, the old volume may still have it",
                 entry->name, entry->round, older);
    } else if (sy_area_of(entry->name) == SY_AREA_REPLACED) {
        snprintf(out, size, "%s was set aside: %s", entry->name,
                 entry->reason[0] != 0 ? entry->reason : "a pod overwrote it without having seen it");
    } else if (entry->reason[0] != 0) {
        snprintf(out, size, "%s may be incomplete: %s", entry->name, entry->reason);
    } else if (strstr(entry->name, DL_ARTIFACTS_REFUSALS) != NULL && sy_area_of(entry->name) == SY_AREA_CRASHES) {
        snprintf(out, size, "some results were not stored: see %s", entry->name);
    } else {
        return false;
    }
    return true;
}

uint64_t sy_index_digest(const struct sy_index *index)
{
    uint64_t digest = 0;
    for (uint32_t i = 0; i < index->count; i++) {
        const struct sy_entry *entry = &index->entries[i];
        const int64_t facts[] = {entry->kind, entry->is_gone, entry->stored_ns, entry->reason[0]};
        digest += dl_hash64(entry->name, strlen(entry->name), dl_hash64(facts, sizeof facts, 0));
    }
    return digest;
}
