/* Opens the event tape of a state folder, and asks it (tape_db.h). */
#include "common/tape_db.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/spec/recorded.h"
#include "common/tape_schema.h"

#define PATH_BYTES_MAX 4096
#define BUSY_MS 5000

/* Readers never migrate a folder: it may be read-only, or in use by the version that wrote it. */
static enum dl_rc switch_to_migrated_copy(struct dl_tape_db *tape, struct dl_err *err)
{
    sqlite3 *original = dl_take(tape->db);
    /* An empty name gives a private database that spills to a temporary file. */
    bool is_open = sqlite3_open("", &tape->db) == SQLITE_OK;
    sqlite3_backup *backup = is_open ? sqlite3_backup_init(tape->db, "main", original, "main") : NULL;
    bool is_copied = backup != NULL && sqlite3_backup_step(backup, -1) == SQLITE_DONE;
    sqlite3_backup_finish(backup);
    sqlite3_close(original);
    int schema = DL_TAPE_SCHEMA_NONE; /* Read it again: a syncer may have migrated the original before the copy. */
    if (!is_copied || dl_tape_schema_read(tape->db, &schema) != SQLITE_OK ||
        dl_tape_schema_migrate(tape->db, schema) != SQLITE_OK) {
        return dl_tape_db_fail(tape, "a temporary copy (in TMPDIR)", err);
    }
    return DL_OK;
}

/* Lets queries read a table that an older tape lacks as an empty one. */
static enum dl_rc stand_in_for(const struct dl_tape_db *tape, const char *table, const char *columns,
                               struct dl_err *err)
{
    char sql[128];
    snprintf(sql, sizeof sql, "CREATE TEMP TABLE %s(%s)", table, columns);
    bool exists =
        sqlite3_table_column_metadata(tape->db, "main", table, NULL, NULL, NULL, NULL, NULL, NULL) == SQLITE_OK;
    return exists || sqlite3_exec(tape->db, sql, NULL, NULL, NULL) == SQLITE_OK
               ? DL_OK
               : dl_tape_db_fail(tape, "the schema", err);
}

/* On a full disk, SQLite cannot create the index of the write-ahead log. Then nobody else has the database open, and a
 * connection that keeps it to itself has that index in memory. */
static int read_schema_alone(struct dl_tape_db *tape, const char *path, int *schema)
{
    sqlite3_close(dl_take(tape->db));
    int code = sqlite3_open_v2(path, &tape->db, SQLITE_OPEN_READWRITE, NULL);
    code = code == SQLITE_OK ? sqlite3_busy_timeout(tape->db, BUSY_MS) : code;
    code = code == SQLITE_OK ? sqlite3_exec(tape->db, "PRAGMA locking_mode = EXCLUSIVE", NULL, NULL, NULL) : code;
    return code == SQLITE_OK ? dl_tape_schema_read(tape->db, schema) : code;
}

static enum dl_rc open_from(struct dl_tape_db *tape, const char *folder, int least_schema, struct dl_err *err)
{
    char path[PATH_BYTES_MAX];
    *tape = (struct dl_tape_db){.folder = folder};
    snprintf(path, sizeof path, "%s/tape.db", folder);
    /* The database is opened for writing, although nothing is written: SQLite must be able to create the index of a
     * write-ahead log that nobody has open. Where writing is not allowed, it opens the file for reading. */
    if (sqlite3_open_v2(path, &tape->db, SQLITE_OPEN_READWRITE, NULL) != SQLITE_OK) {
        return dl_err_set(err, DL_ENOTFOUND, "%s holds no state of a syncer (tape.db: %s)", folder,
                          tape->db == NULL ? "no memory" : sqlite3_errmsg(tape->db));
    }
    sqlite3_busy_timeout(tape->db, BUSY_MS);
    int schema = DL_TAPE_SCHEMA_NONE;
    if (dl_tape_schema_read(tape->db, &schema) != SQLITE_OK &&
        (sqlite3_extended_errcode(tape->db) != SQLITE_IOERR_SHMSIZE ||
         read_schema_alone(tape, path, &schema) != SQLITE_OK)) {
        return dl_tape_db_fail(tape, "the schema", err);
    }
    if (schema == DL_TAPE_SCHEMA_NONE) {
        return dl_err_set(err, DL_ENOTFOUND, "%s holds no state of a syncer (tape.db is empty)", folder);
    }
    enum dl_rc rc = dl_tape_schema_check(schema, folder, err);
    rc = rc == DL_OK && schema < least_schema ? switch_to_migrated_copy(tape, err) : rc;
    rc = rc == DL_OK ? stand_in_for(tape, "pruned", "fragment, version, tokens, step", err) : rc;
    return rc == DL_OK ? stand_in_for(tape, "earlier_layouts", "last_checkpoint, tensors", err) : rc;
}

enum dl_rc dl_tape_db_open(struct dl_tape_db *tape, const char *folder, struct dl_err *err)
{
    return open_from(tape, folder, DL_TAPE_SCHEMA_READABLE, err);
}

enum dl_rc dl_tape_db_open_current(struct dl_tape_db *tape, const char *folder, struct dl_err *err)
{
    return open_from(tape, folder, DL_TAPE_SCHEMA, err);
}

void dl_tape_db_close(struct dl_tape_db *tape)
{
    sqlite3_close(dl_take(tape->db));
}

enum dl_rc dl_tape_db_fail(const struct dl_tape_db *tape, const char *what, struct dl_err *err)
{
    return dl_err_set(err, DL_EIO, "reading %s of %s/tape.db: %s", what, tape->folder, sqlite3_errmsg(tape->db));
}

enum dl_rc dl_tape_db_query(const struct dl_tape_db *tape, const char *sql, sqlite3_stmt **out, struct dl_err *err)
{
    return sqlite3_prepare_v2(tape->db, sql, -1, out, NULL) == SQLITE_OK ? DL_OK
                                                                         : dl_tape_db_fail(tape, "a table", err);
}

void dl_tape_db_finalize(sqlite3_stmt **query)
{
    sqlite3_finalize(*query);
}

enum dl_rc dl_tape_db_job(const struct dl_tape_db *tape, struct dl_spec **out, struct dl_err *err)
{
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc = dl_tape_db_query(tape, "SELECT spec FROM specs ORDER BY epoch DESC LIMIT 1", &row, err);
    if (rc != DL_OK) {
        return rc;
    }
    if (sqlite3_step(row) != SQLITE_ROW) {
        return dl_err_set(err, DL_ENOTFOUND, "%s/tape.db does not hold the job", tape->folder);
    }
    const char *text = (const char *)sqlite3_column_text(row, 0);
    return dl_spec_parse_recorded(text, (size_t)sqlite3_column_bytes(row, 0), "the job in tape.db", out, err);
}

enum dl_rc dl_tape_db_layout(const struct dl_tape_db *tape, struct dl_layout **out, struct dl_err *err)
{
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc = dl_tape_db_query(tape, "SELECT kind, fragments, hash, tensors FROM layout", &row, err);
    if (rc != DL_OK) {
        return rc;
    }
    if (sqlite3_step(row) != SQLITE_ROW) {
        return dl_err_set(err, DL_ENOTFOUND, "%s/tape.db has no committed version yet", tape->folder);
    }
    struct dl_tensor *tensors = NULL;
    uint32_t count = 0;
    struct dl_layout *layout = NULL;
    rc = dl_tensors_decode(sqlite3_column_blob(row, 3), (size_t)sqlite3_column_bytes(row, 3), &tensors, &count, err);
    if (rc == DL_OK) {
        rc = dl_layout_new(tensors, count, (uint32_t)sqlite3_column_int(row, 1),
                           (enum dl_layout_kind)sqlite3_column_int(row, 0), &layout, err);
    }
    free(tensors);
    const char *hash = (const char *)sqlite3_column_text(row, 2);
    if (rc == DL_OK && (hash == NULL || strtoull(hash, NULL, 16) != layout->hash)) {
        dl_layout_free(layout);
        return dl_err_set(err, DL_EINVAL, "%s/tape.db: this program cuts the same tensors into other fragments",
                          tape->folder);
    }
    if (rc == DL_OK) {
        *out = layout;
    }
    return rc;
}

enum dl_rc dl_tape_check_owner(const char *folder, const char *key, const char *stored, const char *wanted,
                               struct dl_err *err)
{
    if (stored == NULL || strcmp(stored, wanted) == 0) {
        return DL_OK;
    }
    return dl_err_set(err, DL_EINVAL, "state folder %s belongs to %s %s, not %s: use another folder", folder, key,
                      stored, wanted);
}

enum dl_rc dl_tape_check_revision(uint32_t stored, uint32_t wanted, struct dl_err *err)
{
    if (wanted >= stored) {
        return DL_OK;
    }
    return dl_err_set(err, DL_EINVAL,
                      "spec.training.data.revision is %u, but the job's data are at revision %u already: set it to %u, "
                      "or higher if they have changed again",
                      wanted, stored, stored);
}

static enum dl_rc check_layout(const struct dl_tape_db *tape, const struct dl_sync_spec *sync, struct dl_err *err)
{
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc = dl_tape_db_query(tape, "SELECT fragments, kind FROM layout", &row, err);
    if (rc != DL_OK || sqlite3_step(row) != SQLITE_ROW) {
        return rc;
    }
    uint32_t fragments = (uint32_t)sqlite3_column_int(row, 0);
    bool has_kind = sync->tuned.layout || sqlite3_column_int(row, 1) == (int)sync->layout;
    if (has_kind && (fragments == sync->fragments || (sync->tuned.layout && sync->tuned.fragments))) {
        return DL_OK;
    }
    return dl_err_set(err, DL_EINVAL,
                      "state folder %s was made with another sync.fragments (%u, the job says %u) or sync.layout: "
                      "these cannot change; use an empty folder",
                      tape->folder, fragments, sync->fragments);
}

enum dl_rc dl_tape_db_check_job(const struct dl_tape_db *tape, const struct dl_spec *spec, uint32_t shard,
                                struct dl_err *err)
{
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc = dl_tape_db_query(tape,
                                     "SELECT (SELECT value FROM meta WHERE key = 'job'),"
                                     " (SELECT value FROM meta WHERE key = 'shard'), (SELECT max(revision) FROM data)",
                                     &row, err);
    if (rc != DL_OK) {
        return rc;
    }
    if (sqlite3_step(row) != SQLITE_ROW) {
        return dl_tape_db_fail(tape, "meta", err);
    }
    char number[16];
    snprintf(number, sizeof number, "%u", shard);
    rc = dl_tape_check_owner(tape->folder, "job", (const char *)sqlite3_column_text(row, 0), spec->name, err);
    if (rc == DL_OK) {
        rc = dl_tape_check_owner(tape->folder, "shard", (const char *)sqlite3_column_text(row, 1), number, err);
    }
    if (rc == DL_OK) {
        rc = dl_tape_check_revision((uint32_t)sqlite3_column_int(row, 2), spec->training.data.revision, err);
    }
    return rc == DL_OK ? check_layout(tape, &spec->sync, err) : rc;
}
