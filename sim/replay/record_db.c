/* Reads one shard's tape.db, table by table, into a sim_record. */
#include "sim/replay/record_db.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/spec/recorded.h"
#include "common/spec/rule.h"
#include "common/tape_db.h"
#include "syncer/store/chain.h"

/* The tape that is being read. */
struct tape {
    struct sim_record *record;
    struct dl_tape_db db;
    uint32_t shard;
    uint64_t last_filling_epoch; /* See sim_commit.fills_zeros. */
    uint32_t *incarnations;      /* Maps the ids of this tape to indices of the record. */
    uint64_t incarnation_rows;
};

static enum dl_rc no_memory(const struct tape *tape, struct dl_err *err)
{
    return dl_err_set(err, DL_ENOMEM, "reading %s/tape.db: no memory", tape->db.folder);
}

static uint64_t u64(sqlite3_stmt *row, int column)
{
    return (uint64_t)sqlite3_column_int64(row, column);
}
static uint32_t u32(sqlite3_stmt *row, int column)
{
    return (uint32_t)sqlite3_column_int64(row, column);
}
static const char *text(sqlite3_stmt *row, int column)
{
    const char *value = (const char *)sqlite3_column_text(row, column);
    return value == NULL ? "" : value;
}
static uint64_t hex(sqlite3_stmt *row, int column)
{
    return strtoull(text(row, column), NULL, 16);
}

void *sim_record_grow(void **array, uint32_t *count, size_t size)
{
    if ((*count & (*count - 1)) == 0) { /* The array is full whenever its count is a power of two. */
        uint32_t capacity = *count == 0 ? 1 : 2 * *count;
        void *grown = realloc(*array, capacity * size);
        if (grown == NULL) {
            return NULL;
        }
        *array = grown;
    }
    void *at = (uint8_t *)*array + *count * size;
    memset(at, 0, size);
    (*count)++;
    return at;
}

/* --- job, shard, layout ------------------------------------------------------------------------------------------- */

static enum dl_rc read_meta(struct tape *tape, struct dl_err *err)
{
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc = dl_tape_db_query(&tape->db,
                                     "SELECT value, (SELECT value FROM meta WHERE key = 'last_epoch_before_10')"
                                     " FROM meta WHERE key = 'shard'",
                                     &row, err);
    if (rc != DL_OK) {
        return rc;
    }
    if (sqlite3_step(row) != SQLITE_ROW) {
        return dl_tape_db_fail(&tape->db, "meta", err);
    }
    tape->shard = u32(row, 0);
    tape->last_filling_epoch = sqlite3_column_type(row, 1) == SQLITE_NULL ? UINT64_MAX : u64(row, 1);
    return DL_OK;
}

static enum dl_rc read_specs(struct tape *tape, struct dl_err *err)
{
    struct sim_record *record = tape->record;
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc = dl_tape_db_query(&tape->db, "SELECT epoch, spec FROM specs ORDER BY epoch", &row, err);
    int code = rc == DL_OK ? sqlite3_step(row) : SQLITE_DONE;
    for (; rc == DL_OK && code == SQLITE_ROW; code = sqlite3_step(row)) {
        struct sim_spec_record *spec =
            sim_record_grow((void **)&record->specs, &record->spec_count, sizeof *record->specs);
        if (spec == NULL) {
            return no_memory(tape, err);
        }
        spec->shard = tape->shard;
        spec->epoch = u64(row, 0);
        DL_AUTO_FREE char *shared = strdup(text(row, 1));
        if (shared == NULL) {
            return no_memory(tape, err);
        }
        dl_rule_untape(shared); /* Learners name the job by the hash of their own copy. */
        spec->hash = dl_hash64(shared, strlen(shared), 0);
        rc = dl_spec_parse_recorded(text(row, 1), strlen(text(row, 1)), "the job in the tape", &spec->spec, err);
        if (rc == DL_OK) {
            spec->spec->sync.rule = dl_rule_of_tape(text(row, 1), &spec->spec->sync);
        }
    }
    if (rc == DL_OK && code != SQLITE_DONE) {
        rc = dl_tape_db_fail(&tape->db, "specs", err);
    }
    if (rc == DL_OK && (record->spec_count == 0 || record->specs[record->spec_count - 1].shard != tape->shard)) {
        rc = dl_err_set(err, DL_EINVAL, "%s/tape.db does not hold the job", tape->db.folder);
    }
    return rc;
}

static enum dl_rc read_layout(struct tape *tape, struct dl_err *err)
{
    struct dl_layout *layout = NULL, **ours = &tape->record->layout;
    enum dl_rc rc = dl_tape_db_layout(&tape->db, &layout, err);
    if (rc == DL_OK && *ours != NULL && (*ours)->hash != layout->hash) {
        rc = dl_err_set(err, DL_EINVAL, "%s/tape.db is of another model than the other shards'", tape->db.folder);
    }
    if (rc == DL_OK && *ours == NULL) {
        *ours = dl_take(layout);
    }
    dl_layout_free(layout);
    return rc;
}

/* --- learner processes -------------------------------------------------------------------------------------------- */

static uint32_t find_incarnation(const struct sim_record *record, const char *uid, uint64_t nonce)
{
    for (uint32_t i = record->incarnation_count; i-- > 0;) {
        if (record->incarnations[i].nonce == nonce && strcmp(record->incarnations[i].uid, uid) == 0) {
            return i;
        }
    }
    return SIM_NO_INCARNATION;
}

static uint32_t add_incarnation(struct sim_record *record, const char *uid, uint64_t nonce)
{
    uint32_t known = find_incarnation(record, uid, nonce);
    if (known != SIM_NO_INCARNATION) {
        return known;
    }
    struct sim_incarnation_record *who =
        sim_record_grow((void **)&record->incarnations, &record->incarnation_count, sizeof *who);
    if (who == NULL) {
        return SIM_NO_INCARNATION;
    }
    snprintf(who->uid, sizeof who->uid, "%s", uid);
    who->nonce = nonce;
    who->learner = -1;
    return record->incarnation_count - 1;
}

static enum dl_rc read_incarnations(struct tape *tape, struct dl_err *err)
{
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc = dl_tape_db_query(&tape->db,
                                     "SELECT id, uid, nonce, coalesce(learner, -1), trainer,"
                                     " (SELECT max(id) FROM incarnations) FROM incarnations ORDER BY id",
                                     &row, err);
    int code = rc == DL_OK ? sqlite3_step(row) : SQLITE_DONE;
    for (; rc == DL_OK && code == SQLITE_ROW; code = sqlite3_step(row)) {
        if (tape->incarnations == NULL) {
            tape->incarnation_rows = u64(row, 5) + 1;
            tape->incarnations = calloc(tape->incarnation_rows, sizeof *tape->incarnations);
        }
        uint32_t place = add_incarnation(tape->record, text(row, 1), hex(row, 2));
        if (tape->incarnations == NULL || place == SIM_NO_INCARNATION) {
            return no_memory(tape, err);
        }
        tape->incarnations[u64(row, 0)] = place;
        struct sim_incarnation_record *who = &tape->record->incarnations[place];
        if (sqlite3_column_int64(row, 3) >= 0) {
            who->learner = sqlite3_column_int64(row, 3);
            snprintf(who->trainer, sizeof who->trainer, "%s", text(row, 4));
        }
    }
    return rc == DL_OK && code != SQLITE_DONE ? dl_tape_db_fail(&tape->db, "incarnations", err) : rc;
}

/* Every shard's tape has the learners' entries. The last ones may be missing on one tape and be on another. */
static enum dl_rc read_entries(struct tape *tape, struct dl_err *err)
{
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc =
        dl_tape_db_query(&tape->db,
                         "SELECT incarnation, seq, step, kind, coalesce(fragment, 4294967295), a, b, c, text"
                         " FROM entries ORDER BY incarnation, seq",
                         &row, err);
    int code = rc == DL_OK ? sqlite3_step(row) : SQLITE_DONE;
    for (; rc == DL_OK && code == SQLITE_ROW; code = sqlite3_step(row)) {
        if (u64(row, 0) >= tape->incarnation_rows) {
            return dl_err_set(err, DL_ECORRUPT, "%s/tape.db: an entry belongs to no learner process", tape->db.folder);
        }
        struct sim_incarnation_record *who = &tape->record->incarnations[tape->incarnations[u64(row, 0)]];
        if (who->count > 0 && who->entries[who->count - 1].seq >= u64(row, 1)) {
            continue; /* Another shard's tape had this entry. */
        }
        struct sim_entry *entry = sim_record_grow((void **)&who->entries, &who->count, sizeof *entry);
        if (entry == NULL) {
            return no_memory(tape, err);
        }
        *entry = (struct sim_entry){.seq = u64(row, 1),
                                    .step = u64(row, 2),
                                    .fragment = u32(row, 4),
                                    .a = u64(row, 5),
                                    .b = u64(row, 6),
                                    .c = u64(row, 7),
                                    .commit = SIM_NO_ENTRY,
                                    .push = SIM_NO_ENTRY};
        snprintf(entry->kind, sizeof entry->kind, "%s", text(row, 3));
        entry->text = text(row, 8)[0] == 0 ? NULL : strdup(text(row, 8));
    }
    return rc == DL_OK && code != SQLITE_DONE ? dl_tape_db_fail(&tape->db, "tape", err) : rc;
}

/* --- versions ----------------------------------------------------------------------------------------------------- */

static enum dl_rc read_pushes(struct tape *tape, struct sim_commit *commit, sqlite3_stmt *row, struct dl_err *err)
{
    struct sim_record *record = tape->record;
    sqlite3_reset(row);
    SQL_BIND(row, SQL_INT(commit->fragment), SQL_INT(commit->version));
    commit->first_push = record->push_count;
    int code = sqlite3_step(row);
    for (; code == SQLITE_ROW; code = sqlite3_step(row)) {
        struct sim_push *push = sim_record_grow((void **)&record->pushes, &record->push_count, sizeof *push);
        if (push == NULL) {
            return no_memory(tape, err);
        }
        *push = (struct sim_push){
            .learner = u32(row, 0),
            .incarnation = add_incarnation(record, text(row, 1), hex(row, 2)),
            .entry = SIM_NO_ENTRY,
            .facts = {.step = u64(row, 3), .base_version = u64(row, 4), .steps = u32(row, 5), .tokens = u64(row, 6)},
            .weight = sqlite3_column_double(row, 7),
            .norm = sqlite3_column_double(row, 8),
            .trimmed = sqlite3_column_double(row, 9),
            .skips_buffers = u32(row, 10) != 0,
            .sum = u64(row, 11),
            .spread = u64(row, 11) != 0 ? strdup(text(row, 12)) : NULL};
        if (push->incarnation == SIM_NO_INCARNATION || (push->sum != 0 && push->spread == NULL)) {
            return no_memory(tape, err);
        }
        commit->push_count++;
    }
    return code == SQLITE_DONE ? DL_OK : dl_tape_db_fail(&tape->db, "participants", err);
}

static const char pushes_sql[] =
    "SELECT learner, uid, nonce, step, base_version, steps, tokens, weight, norm, trimmed, skips_buffers, sum, spread"
    " FROM participants WHERE fragment = ? AND version = ? ORDER BY learner, admission";

static const char commits_sql[] =
    "SELECT fragment, version, round, epoch, wall_ns, hash, kept, recovered,"
    " boost, gain, decay, codec, drops_residual, raw, slow_decay"
    " FROM commits c WHERE version > coalesce((SELECT max(version) FROM pruned WHERE fragment = c.fragment), 0)"
    " ORDER BY fragment, version";

static enum dl_rc read_commits(struct tape *tape, struct dl_err *err)
{
    struct sim_record *record = tape->record;
    DL_AUTO_QUERY *row = NULL, *pushes = NULL;
    enum dl_rc rc = dl_tape_db_query(&tape->db, commits_sql, &row, err);
    rc = rc == DL_OK ? dl_tape_db_query(&tape->db, pushes_sql, &pushes, err) : rc;
    int code = rc == DL_OK ? sqlite3_step(row) : SQLITE_DONE;
    for (; rc == DL_OK && code == SQLITE_ROW; code = sqlite3_step(row)) {
        uint32_t fragment = u32(row, 0);
        if (fragment >= record->layout->fragment_count) {
            return dl_err_set(err, DL_ECORRUPT, "%s/tape.db: there is no fragment %u", tape->db.folder, fragment);
        }
        struct sim_commit *commit = sim_record_grow((void **)&record->commits, &record->commit_count, sizeof *commit);
        if (commit == NULL) {
            return no_memory(tape, err);
        }
        *commit = (struct sim_commit){.shard = tape->shard,
                                      .fragment = fragment,
                                      .version = u64(row, 1),
                                      .round = u64(row, 2),
                                      .epoch = u64(row, 3),
                                      .wall_ns = sqlite3_column_int64(row, 4),
                                      .hash = hex(row, 5),
                                      .is_kept = u32(row, 6) != 0,
                                      .codec = (enum dl_codec)DL_MIN(u32(row, 11), (uint32_t)DL_CODEC_INT2),
                                      .recovered = sqlite3_column_int(row, 7) != 0,
                                      .fills_zeros = u64(row, 3) <= tape->last_filling_epoch,
                                      .momentum = {.boost = sqlite3_column_double(row, 8),
                                                   .gain = sqlite3_column_double(row, 9),
                                                   .decay = sqlite3_column_double(row, 10),
                                                   .raw = sqlite3_column_double(row, 13),
                                                   .slow_decay = sqlite3_column_double(row, 14),
                                                   .drops_residual = u32(row, 12) != 0}};
        if (record->version_count[fragment]++ == 0) {
            record->first_commit[fragment] = record->commit_count - 1;
        }
        rc = read_pushes(tape, commit, pushes, err);
    }
    return rc == DL_OK && code != SQLITE_DONE ? dl_tape_db_fail(&tape->db, "commits", err) : rc;
}

static enum dl_rc read_all(struct tape *tape, struct dl_err *err)
{
    /* The transaction shows one moment of a tape that may still grow. */
    if (sqlite3_exec(tape->db.db, "BEGIN", NULL, NULL, NULL) != SQLITE_OK) {
        return dl_tape_db_fail(&tape->db, "the database", err);
    }
    enum dl_rc rc = read_meta(tape, err);
    if (rc == DL_OK && tape->shard >= tape->record->shards) {
        return dl_err_set(err, DL_EINVAL, "%s is shard %u, %u folders were given: give every shard's", tape->db.folder,
                          tape->shard, tape->record->shards);
    }
    if (rc == DL_OK && tape->record->folders[tape->shard][0] != 0) {
        return dl_err_set(err, DL_EINVAL, "%s and %s are both shard %u", tape->record->folders[tape->shard],
                          tape->db.folder, tape->shard);
    }
    if (rc == DL_OK) {
        snprintf(tape->record->folders[tape->shard], SIM_PATH_MAX, "%s", tape->db.folder);
        rc = read_specs(tape, err);
    }
    if (rc == DL_OK) {
        rc = read_layout(tape, err);
    }
    if (rc == DL_OK) {
        rc = read_incarnations(tape, err);
    }
    if (rc == DL_OK) {
        rc = read_entries(tape, err);
    }
    return rc == DL_OK ? read_commits(tape, err) : rc;
}

enum dl_rc sim_record_read(struct sim_record *record, const char *folder, struct dl_err *err)
{
    struct tape tape = {.record = record};
    enum dl_rc rc = dl_tape_db_open_current(&tape.db, folder, err);
    if (rc == DL_OK) {
        rc = read_all(&tape, err);
    }
    dl_tape_db_close(&tape.db);
    free(tape.incarnations);
    return rc;
}

enum dl_rc sim_record_load(const struct sim_record *record, const struct sim_commit *commit, float *values, void *state,
                           uint64_t state_bytes, struct dl_err *err)
{
    struct dl_tape_db tape;
    struct sy_chain_target target = {.fragment = commit->fragment,
                                     .version = commit->version,
                                     .parameters = values,
                                     .parameters_bytes =
                                         record->layout->fragments[commit->fragment].padded_elements * sizeof(float),
                                     .state = state,
                                     .state_bytes = state_bytes};
    enum dl_rc rc = dl_tape_db_open(&tape, record->folders[commit->shard], err);
    if (rc == DL_OK) {
        rc = sy_chain_read(&(struct sy_chain_source){.db = tape.db, .dir = tape.folder}, &target, err);
    }
    dl_tape_db_close(&tape);
    return rc;
}

/* --- checkpoints -------------------------------------------------------------------------------------------------- */

/* Finds the newest checkpoint of this name, or the one with this id. Only some shards know the name. `*id` stays as it
 * is when this tape has neither. */
static enum dl_rc find_checkpoint(struct tape *tape, const char *name, uint64_t *id, struct dl_err *err)
{
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc = dl_tape_db_query(&tape->db,
                                     "SELECT max(id) FROM checkpoints"
                                     " WHERE name = ?1 OR (id >> ?2) || '.' || (id & ((1 << ?2) - 1)) = ?1",
                                     &row, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(row, SQL_TEXT(name), SQL_INT(SY_CHECKPOINT_COUNTER_BITS));
    if (sqlite3_step(row) != SQLITE_ROW) {
        return dl_tape_db_fail(&tape->db, "checkpoints", err);
    }
    *id = DL_MAX(*id, u64(row, 0));
    return DL_OK;
}

static enum dl_rc read_checkpoint(struct tape *tape, uint64_t id, uint64_t *versions, struct dl_err *err)
{
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc =
        dl_tape_db_query(&tape->db, "SELECT fragment, version FROM checkpoint_fragments WHERE id = ?", &row, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(row, SQL_INT(id));
    int code = sqlite3_step(row);
    for (; code == SQLITE_ROW; code = sqlite3_step(row)) {
        if (u32(row, 0) < tape->record->layout->fragment_count) {
            versions[u32(row, 0)] = u64(row, 1);
        }
    }
    return code == SQLITE_DONE ? DL_OK : dl_tape_db_fail(&tape->db, "checkpoints", err);
}

enum dl_rc sim_record_checkpoint(struct sim_record *record, const char *name, uint64_t *versions, struct dl_err *err)
{
    uint64_t id = 0;
    const uint32_t shards = record->shards;
    assert(shards > 0);
    memset(versions, 0, record->layout->fragment_count * sizeof *versions);
    for (uint32_t i = 0; i < 2 * shards; i++) {
        /* The first half finds the checkpoint's id on any tape, the second half reads each shard's versions. */
        struct tape tape = {.record = record};
        enum dl_rc rc = dl_tape_db_open(&tape.db, record->folders[i % shards], err);
        if (rc == DL_OK) {
            rc = i < shards ? find_checkpoint(&tape, name, &id, err) : read_checkpoint(&tape, id, versions, err);
        }
        dl_tape_db_close(&tape.db);
        if (rc != DL_OK) {
            return rc;
        }
    }
    for (uint32_t f = 0; f < record->layout->fragment_count; f++) {
        if (sim_record_commit(record, f, versions[f]) == NULL) {
            return dl_err_set(err, DL_ENOTFOUND, "%s %s (fragment %u is not in it)",
                              versions[f] == 0 ? "there is no checkpoint" : "the tape was pruned beyond checkpoint",
                              name, f);
        }
    }
    return DL_OK;
}
