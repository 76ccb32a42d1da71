/* The table of an index, and its text (see index.h). */
#include "syncer/artifacts/index.h"

#include <inttypes.h>
#include <string.h>

#include "common/array.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/text/quantity.h"

#define SLOTS_MIN 64u
#define GONE_MAX (2 * DL_ARTIFACTS_FILES_MAX)

static const char kind_letters[] = "FLRflr";

void sy_index_release(struct sy_index *index)
{
    free(index->entries);
    free(index->slots);
    *index = (struct sy_index){0};
}

static uint32_t *slot_of(const struct sy_index *index, enum sy_entry_kind kind, const char *name)
{
    for (uint64_t at = dl_hash64(name, strlen(name), kind);; at++) {
        uint32_t *slot = &index->slots[at & (index->slot_count - 1)];
        if (*slot == 0 ||
            (index->entries[*slot - 1].kind == kind && strcmp(index->entries[*slot - 1].name, name) == 0)) {
            return slot;
        }
    }
}

static void fill_slots(struct sy_index *index)
{
    memset(index->slots, 0, index->slot_count * sizeof *index->slots);
    for (uint32_t i = 0; i < index->count; i++) {
        *slot_of(index, index->entries[i].kind, index->entries[i].name) = i + 1;
    }
}

static bool reserve(struct sy_index *index)
{
    if (2 * index->count >= index->slot_count) {
        uint32_t count = DL_MAX(2 * index->slot_count, SLOTS_MIN), *slots = calloc(count, sizeof *slots);
        if (slots == NULL) {
            return false;
        }
        free(index->slots);
        index->slots = slots;
        index->slot_count = count;
        fill_slots(index);
    }
    return dl_array_reserve(index->entries, index->capacity, index->count + 1);
}

const struct sy_entry *sy_index_slot(const struct sy_index *index, enum sy_entry_kind kind, const char *name)
{
    uint32_t position = index->count > 0 ? *slot_of(index, kind, name) : 0;
    return position != 0 ? &index->entries[position - 1] : NULL;
}

const struct sy_entry *sy_index_find(const struct sy_index *index, enum sy_entry_kind kind, const char *name)
{
    const struct sy_entry *entry = sy_index_slot(index, kind, name);
    return entry != NULL && !entry->is_gone ? entry : NULL;
}

bool sy_entry_is_file(const struct sy_entry *entry)
{
    return entry->kind == SY_ENTRY_FILE && !entry->is_gone;
}

static void count_entry(struct sy_index *index, const struct sy_entry *entry, bool is_added)
{
    enum sy_area area = sy_area_of(entry->name);
    if (entry->is_gone) {
        index->gone = is_added ? index->gone + 1 : index->gone - 1;
    } else if (entry->kind == SY_ENTRY_FILE && area != SY_AREA_COUNT) {
        index->files[area] = is_added ? index->files[area] + 1 : index->files[area] - 1;
        index->bytes[area] = is_added ? index->bytes[area] + entry->size : index->bytes[area] - entry->size;
    }
}

void sy_index_put(struct sy_index *index, const struct sy_entry *entry)
{
    struct sy_entry copy = *entry; /* It may lie in the array that grows. */
    if (!reserve(index)) {
        index->failed = true;
        return;
    }
    uint32_t *slot = slot_of(index, copy.kind, copy.name);
    if (*slot != 0) {
        count_entry(index, &index->entries[*slot - 1], false);
    } else {
        *slot = ++index->count;
    }
    copy.serial = ++index->serial;
    index->entries[*slot - 1] = copy;
    index->recent[copy.serial % SY_INDEX_RECENT] = *slot - 1;
    index->problems += copy.kind != SY_ENTRY_FILE;
    count_entry(index, &copy, true);
}

static int by_time(const void *a, const void *b)
{
    int64_t first_ns = ((const struct sy_entry *)a)->stored_ns, second_ns = ((const struct sy_entry *)b)->stored_ns;
    return (first_ns > second_ns) - (first_ns < second_ns);
}

void sy_index_trim(struct sy_index *index)
{
    uint32_t kept = 0;
    if (index->gone <= GONE_MAX) {
        return;
    }
    qsort(index->entries, index->count, sizeof *index->entries, by_time);
    for (uint32_t i = 0; i < index->count; i++) {
        if (index->entries[i].is_gone && index->gone > GONE_MAX / 2) {
            index->gone--;
            index->trimmed = DL_MAX(index->trimmed, index->entries[i].serial);
        } else {
            index->entries[kept++] = index->entries[i];
        }
    }
    index->count = kept;
    index->moved = index->serial;
    fill_slots(index);
}

void sy_entry_format(const struct sy_entry *entry, struct dl_buf *out)
{
    dl_buf_printf(out,
                  "%c\t%" PRId64 "\t%" PRId64 "\t%" PRId64 "\t%" PRIu64 "\t%" PRIu64 "\t%" PRIu64 "\t%s\t%s\t%s\t%s\n",
                  kind_letters[entry->kind + (entry->is_gone ? SY_ENTRY_KINDS : 0)], entry->stored_ns, entry->born_ns,
                  entry->written_ns, entry->round, entry->size, entry->version, entry->hash, entry->writer,
                  entry->reason, entry->name);
}

static bool parse_line(char *line, struct sy_entry *out)
{
    char *fields[11];
    uint64_t numbers[6];
    enum sy_area area = SY_AREA_COUNT;
    for (size_t i = 0; i < DL_COUNT_OF(fields); i++) {
        if ((fields[i] = strsep(&line, "\t")) == NULL) {
            return false;
        }
    }
    for (size_t i = 0; i < DL_COUNT_OF(numbers); i++) { /* Times leave room for later ones. */
        if (!dl_whole_parse(fields[1 + i], i < 3 ? INT64_MAX / 4 * 3 : UINT64_MAX, &numbers[i])) {
            return false;
        }
    }
    const char *letter = strlen(fields[0]) == 1 ? strchr(kind_letters, fields[0][0]) : NULL;
    if (letter == NULL || line != NULL) {
        return false;
    }
    *out = (struct sy_entry){.kind = (enum sy_entry_kind)((letter - kind_letters) % SY_ENTRY_KINDS),
                             .is_gone = letter - kind_letters >= SY_ENTRY_KINDS,
                             .stored_ns = (int64_t)numbers[0],
                             .born_ns = (int64_t)numbers[1],
                             .written_ns = (int64_t)numbers[2],
                             .round = numbers[3],
                             .size = numbers[4],
                             .version = numbers[5]};
    sy_artifact_printable(fields[7], out->hash, sizeof out->hash);
    sy_artifact_printable(fields[8], out->writer, sizeof out->writer);
    sy_artifact_printable(fields[9], out->reason, sizeof out->reason);
    sy_artifact_printable(fields[10], out->name, sizeof out->name);
    return out->kind == SY_ENTRY_REFUSED ||
           (sy_artifact_area(fields[10], &area, NULL) == DL_OK && sy_area_is_indexed(area));
}

bool sy_entry_parse_next(char **text, struct sy_entry *out)
{
    while (*text != NULL && strchr(*text, '\n') != NULL) {
        if (parse_line(strsep(text, "\n"), out)) {
            return true;
        }
    }
    return false;
}

uint32_t sy_index_format(const struct sy_index *index, uint64_t serial, struct dl_buf *out)
{
    uint32_t count = 0;
    bool is_recent = serial >= index->moved && serial + SY_INDEX_RECENT >= index->serial;
    for (uint64_t next = serial + 1; is_recent && next <= index->serial; next++) {
        const struct sy_entry *entry = &index->entries[index->recent[next % SY_INDEX_RECENT]];
        if (entry->serial == next) {
            sy_entry_format(entry, out);
            count++;
        }
    }
    for (uint32_t i = 0; !is_recent && i < index->count; i++) {
        if (index->entries[i].serial > serial) {
            sy_entry_format(&index->entries[i], out);
            count++;
        }
    }
    return count;
}
