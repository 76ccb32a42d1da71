/* sy_index: what a job knows about its results and logs, and the rules by which two such accounts are reconciled.
 *
 * Each name has up to three entries: its file, a newer version that is known but lost, and a refusal. An entry is never
 * changed, only replaced by one with a later `stored_ns`, and a deletion leaves a tombstone. So the accounts of pods,
 * of the bucket and of a new volume can be merged in any order, and the latest entry wins.
 *
 * As text, an entry is one line of tab-separated fields: its kind (F, L or R; in lower case for a tombstone), then the
 * fields of struct sy_entry in their order. Later lines replace earlier ones. Pure; one thread per index. */
#ifndef SY_ARTIFACTS_INDEX_H
#define SY_ARTIFACTS_INDEX_H

#include "common/buf.h"
#include "syncer/artifacts/names.h"

#define SY_HASH_TEXT_MAX 65
#define SY_WRITER_MAX 48
#define SY_REASON_MAX 200
#define SY_INDEX_FILES_MAX 100000 /* In one area. Only the folder of a local run can have so many. */
#define SY_INDEX_RECENT 256
#define SY_INDEX_BYTES_MAX ((size_t)256 << 20)

enum sy_entry_kind { SY_ENTRY_FILE, SY_ENTRY_LOST, SY_ENTRY_REFUSED, SY_ENTRY_KINDS };

struct sy_entry {
    enum sy_entry_kind kind;
    bool is_gone;
    int64_t stored_ns;           /* Orders the versions of a name. It stays when a lost version is stored again. */
    int64_t born_ns;             /* `stored_ns` of the oldest version that this one descends from. */
    int64_t written_ns;          /* When the script wrote it, on the syncer's clock. */
    uint64_t round;              /* The shard's merged rounds when it was stored. */
    uint64_t size;               /* In a refusal: not 0 if it only stands for an upload that has not finished. */
    uint64_t version;            /* Identifies the file on this volume (sy_artifact_version). */
    char hash[SY_HASH_TEXT_MAX]; /* SHA-256 */
    char writer[SY_WRITER_MAX];
    char reason[SY_REASON_MAX]; /* Why it was refused or set aside, or why a result may be incomplete. */
    char name[SY_ARTIFACT_NAME_MAX];
    uint64_t serial; /* The change of the index that made it. Not in the text. */
};

struct sy_index { /* Zeroed at first. A change invalidates pointers to entries, but not their positions. */
    struct sy_entry *entries;
    uint32_t count, capacity, gone;
    uint32_t *slots, slot_count; /* A hash table of positions plus 1. */
    uint64_t bytes[SY_AREA_COUNT], files[SY_AREA_COUNT];
    uint64_t serial;
    uint32_t
        recent[SY_INDEX_RECENT]; /* The positions of the latest changes, by serial, so that a save needs no walk. */
    uint64_t moved;              /* The serial up to which those positions are outdated. */
    uint64_t trimmed;            /* Whoever has seen less than this serial may have missed a tombstone. */
    uint64_t problems;           /* Changes with every lost or refused entry. */
    bool failed;                 /* A change was dropped for lack of memory. */
};
void sy_index_release(struct sy_index *index);

/* These return NULL if there is none. The first also returns tombstones. */
const struct sy_entry *sy_index_slot(const struct sy_index *index, enum sy_entry_kind kind, const char *name);
const struct sy_entry *sy_index_find(const struct sy_index *index, enum sy_entry_kind kind, const char *name);
bool sy_entry_is_file(const struct sy_entry *entry);
/* Replaces the entry of this kind and name, without any rule. */
void sy_index_put(struct sy_index *index, const struct sy_entry *entry);
/* Forgets the older tombstones if there are too many. This moves the entries. */
void sy_index_trim(struct sy_index *index);

void sy_entry_format(const struct sy_entry *entry, struct dl_buf *out);
/* Cuts the next line off `*text`, and skips invalid ones. False: no whole line is left. */
bool sy_entry_parse_next(char **text, struct sy_entry *out);
/* Appends the entries that changed after `serial`, and returns their number. */
uint32_t sy_index_format(const struct sy_index *index, uint64_t serial, struct dl_buf *out);

/* --- rules.c --- */

/* Returns a time for the name's next entry, which is later than all of its entries even if the clock went back. */
int64_t sy_index_next_time(const struct sy_index *index, const char *name, int64_t now_ns);
/* Records a file or its tombstone, which settles the name's losses and refusals up to then. */
void sy_index_record(struct sy_index *index, const struct sy_entry *file);
/* Records a refusal, unless it is known. An empty reason withdraws the writer's own. */
void sy_index_refuse(struct sy_index *index, const struct sy_entry *refusal, int64_t now_ns);
/* Merges an entry of another account, without its content: a newer file counts as lost. Returns true if the entry is a
 * tombstone for the stored file, which the caller must then remove. */
bool sy_index_recall(struct sy_index *index, const struct sy_entry *theirs);
/* Returns a file that has the name of one of `name`'s folders, or that lies in a folder of this name; or NULL. */
const struct sy_entry *sy_index_obstacle(const struct sy_index *index, const char *name, bool is_folder);
/* Returns the area's oldest file other than `but`, or NULL. */
const struct sy_entry *sy_index_oldest(const struct sy_index *index, enum sy_area area, const char *but);
/* Writes a sentence for the owner. False: this entry needs none. */
bool sy_entry_describe(const struct sy_index *index, const struct sy_entry *entry, char *out, size_t size);
/* Changes with the content of the index, whatever the order of its changes; 0: it is empty. */
uint64_t sy_index_digest(const struct sy_index *index);

#endif
