/* The store's database tape.db: opening it for a new epoch, and the transactions that make versions, events
 * and counters durable. */
#include <inttypes.h>
#include <string.h>
#include <unistd.h>

#include "common/array.h"
#include "common/clock.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/tape_db.h"
#include "common/tape_schema.h"
#include "syncer/store/internal.h"
#include "syncer/store/sql.h"

#define BUSY_MS 5000 /* How long a locked database is waited for. */

#define LEARNERS_PART (-1) /* Stands for the learners in table `guard`, whose other rows are numbered by fragment. */

enum dl_rc sy_store_db_open(struct sy_store *store, const char *vfs, struct dl_err *err)
{
    char path[SY_STORE_PATH_MAX];
    snprintf(path, sizeof path, "%s/tape.db", store->dir);
    int flags = SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE | SQLITE_OPEN_FULLMUTEX;
    if (sqlite3_open_v2(path, &store->db, flags, vfs) != SQLITE_OK) {
        return store->db == NULL ? dl_err_set(err, DL_ENOMEM, "opening %s: no memory", path)
                                 : db_fail(store, "opening the database", err);
    }
    sqlite3_extended_result_codes(store->db, 1);
    sqlite3_busy_timeout(store->db, BUSY_MS);
    enum dl_rc rc = exec(store, "PRAGMA journal_mode = WAL", "switching to a write-ahead log", err);
    if (rc == DL_OK) {
        rc = exec(store, "PRAGMA synchronous = FULL; PRAGMA temp_store = MEMORY", "setting synchronous", err);
    }
    return rc;
}

static enum dl_rc read_meta(struct sy_store *store, const char *key, char *out, size_t size, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store, "SELECT value FROM meta WHERE key = ?", &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(statement, SQL_TEXT(key));
    out[0] = '\0';
    int code = sqlite3_step(statement);
    if (code == SQLITE_ROW) {
        snprintf(out, size, "%s", (const char *)sqlite3_column_text(statement, 0));
    }
    return code == SQLITE_ROW || code == SQLITE_DONE ? DL_OK : db_fail(store, "reading meta", err);
}

static enum dl_rc write_meta(struct sy_store *store, const char *key, const char *value, struct dl_err *err)
{
    return run_each(store, "INSERT OR REPLACE INTO meta VALUES(?, ?)", SQL_VALUES(SQL_TEXT(key), SQL_TEXT(value)),
                    "writing meta", err);
}

/* Checks that `key` (job or shard) has our value, or writes it in a new folder: a folder belongs to one job
 * and shard for good. */
static enum dl_rc claim(struct sy_store *store, const char *key, const char *ours, struct dl_err *err)
{
    char theirs[DL_SPEC_NAME_MAX] = "";
    enum dl_rc rc = read_meta(store, key, theirs, sizeof theirs, err);
    if (rc != DL_OK) {
        return rc;
    }
    if (theirs[0] == '\0') {
        return write_meta(store, key, ours, err);
    }
    return dl_tape_check_owner(store->dir, key, theirs, ours, err);
}

/* Counts this opening, so that an older process notices that it has a successor. */
static enum dl_rc raise_epoch(struct sy_store *store, struct dl_err *err)
{
    char text[24] = "";
    enum dl_rc rc = read_meta(store, "epoch", text, sizeof text, err);
    if (rc != DL_OK) {
        return rc;
    }
    store->epoch = strtoull(text, NULL, 10) + 1;
    snprintf(text, sizeof text, "%" PRIu64, store->epoch);
    rc = write_meta(store, "epoch", text, err);
    AUTO_STATEMENT *statement = NULL;
    if (rc == DL_OK) {
        rc = prepare(store, "INSERT INTO epochs VALUES(?, ?, ?)", &statement, err);
    }
    if (rc == DL_OK) {
        SQL_BIND(statement, SQL_INT(store->epoch), SQL_INT(dl_wall_ns()), SQL_INT(getpid()));
        rc = run(store, statement, "writing the epoch", err);
    }
    return rc;
}

/* Returns the number that the first opening wrote, or writes ours. A later opening may have another budget or other
 * learners, from which another number would follow. */
static enum dl_rc keep_first(struct sy_store *store, const char *key, uint64_t *number, struct dl_err *err)
{
    char text[24] = "";
    enum dl_rc rc = read_meta(store, key, text, sizeof text, err);
    if (rc != DL_OK || text[0] != '\0') {
        *number = strtoull(text, NULL, 10);
        return rc;
    }
    if (store->spec == NULL) {
        return DL_OK;
    }
    snprintf(text, sizeof text, "%" PRIu64, *number);
    return write_meta(store, key, text, err);
}

static enum dl_rc keep_schedule(struct sy_store *store, struct dl_err *err)
{
    uint64_t steps = store->warmup_steps;
    enum dl_rc rc = keep_first(store, "warmup_steps", &steps, err);
    store->warmup_steps = (uint32_t)steps;
    return rc == DL_OK ? keep_first(store, "step_tokens", &store->step_tokens, err) : rc;
}

/* An upgrade must not delete history that an earlier release promised to keep. */
static enum dl_rc limit_window(struct sy_store *store, struct dl_err *err)
{
    char text[24] = "";
    enum dl_rc rc = read_meta(store, "keeps_history", text, sizeof text, err);
    store->window_bytes = strcmp(text, "1") == 0 ? 0 : store->window_bytes;
    return rc;
}

/* Runs inside the opening's transaction, so a later refusal rolls the migration back too. */
static enum dl_rc migrate(struct sy_store *store, struct dl_err *err)
{
    int schema = DL_TAPE_SCHEMA_NONE;
    errno = 0;
    if (dl_tape_schema_read(store->db, &schema) != SQLITE_OK) {
        return db_fail(store, "reading the schema", err);
    }
    enum dl_rc rc = dl_tape_schema_check(schema, store->dir, err);
    if (rc == DL_OK && dl_tape_schema_migrate(store->db, schema) != SQLITE_OK) {
        rc = db_fail(store, schema == DL_TAPE_SCHEMA_NONE ? "creating tables" : "migrating tables", err);
    }
    return rc;
}

static enum dl_rc begin_epoch_in_transaction(struct sy_store *store, struct dl_err *err)
{
    char text[24] = "";
    enum dl_rc rc = migrate(store, err);
    if (rc == DL_OK) {
        rc = claim(store, "job", store->job, err);
    }
    if (rc == DL_OK) {
        snprintf(text, sizeof text, "%" PRIu32, store->shard);
        rc = claim(store, "shard", text, err);
    }
    rc = rc == DL_OK ? raise_epoch(store, err) : rc;
    rc = rc == DL_OK ? limit_window(store, err) : rc;
    if (rc == DL_OK) {
        rc = keep_schedule(store, err);
    }
    if (rc == DL_OK) {
        rc = sy_store_tape_spec(store, err);
    }
    return rc;
}

enum dl_rc sy_store_db_end(struct sy_store *store, enum dl_rc rc, struct dl_err *err)
{
    if (rc == DL_OK) {
        rc = exec(store, "COMMIT", "committing", err);
    }
    if (rc != DL_OK && !sqlite3_get_autocommit(store->db)) {
        sqlite3_exec(store->db, "ROLLBACK", NULL, NULL, NULL);
    }
    return rc;
}

enum dl_rc sy_store_db_begin_epoch(struct sy_store *store, struct dl_err *err)
{
    enum dl_rc rc = exec(store, "BEGIN IMMEDIATE", "starting", err);
    if (rc == DL_OK) {
        rc = sy_store_db_end(store, begin_epoch_in_transaction(store, err), err);
    }
    if (rc == DL_OK) {
        rc = sy_store_layout_read(store, err);
    }
    if (rc == DL_OK) {
        rc = sy_store_totals_read(store, err);
    }
    if (rc == DL_OK) {
        rc = sy_store_tape_open(store, err);
    }
    return rc;
}

enum dl_rc sy_store_db_check_epoch(struct sy_store *store, struct dl_err *err)
{
    char text[24] = "";
    enum dl_rc rc = read_meta(store, "epoch", text, sizeof text, err);
    if (rc == DL_OK && strtoull(text, NULL, 10) != store->epoch) {
        rc = dl_err_set(err, DL_ECONFLICT,
                        "state folder %s was opened by a later syncer (epoch %s, ours is %" PRIu64
                        "): this process must end",
                        store->dir, text, store->epoch);
    }
    return rc;
}

static enum dl_rc write_participants(struct sy_store *store, const struct sy_store_commit *commit, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(
        store, "INSERT OR REPLACE INTO participants VALUES(?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
        &statement, err);
    for (uint32_t i = 0; rc == DL_OK && i < commit->participant_count; i++) {
        const struct sy_store_participant *who = &commit->participants[i];
        SQL_BIND(statement, SQL_INT(commit->fragment), SQL_INT(commit->version), SQL_INT(who->learner),
                 SQL_INT(who->admission), SQL_TEXT(who->uid), SQL_HEX(who->nonce), SQL_INT(who->facts.step),
                 SQL_INT(who->facts.base_version), SQL_INT(who->facts.steps), SQL_INT(who->facts.tokens),
                 SQL_REAL(who->weight), SQL_REAL(who->norm), SQL_INT(who->facts.lease), SQL_INT(who->facts.cursor),
                 SQL_REAL(who->trimmed), SQL_INT(who->skips_buffers), SQL_INT(who->sum),
                 SQL_TEXT(who->spread != NULL ? who->spread : ""));
        rc = run(store, statement, "writing participants", err);
    }
    return rc;
}

/* Writes the events that are there now. New ones may be noted meanwhile: they go behind these, which do not change. */
static enum dl_rc write_events(struct sy_store *store, struct dl_err *err)
{
    pthread_mutex_lock(&store->events_lock);
    store->events_writing = store->event_count;
    pthread_mutex_unlock(&store->events_lock);
    if (store->events_writing == 0) {
        return DL_OK;
    }
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store,
                            "INSERT INTO events(epoch, wall_ns, kind, learner, admission, uid, step, text)"
                            " VALUES(?, ?, ?, ?, ?, ?, ?, ?)",
                            &statement, err);
    for (uint32_t i = 0; rc == DL_OK && i < store->events_writing; i++) {
        const struct sy_store_event *event = &store->events[i];
        SQL_BIND(statement, SQL_INT(store->epoch), SQL_INT(event->wall_ns), SQL_TEXT(event->kind),
                 SQL_INT(event->learner), SQL_INT(event->admission), SQL_TEXT(event->uid), SQL_INT(event->step),
                 SQL_TEXT(event->text));
        rc = run(store, statement, "writing events", err);
    }
    return rc;
}

static void note_dropped(struct sy_store *store, const char *file)
{
    if (!dl_array_reserve(store->dropped, store->dropped_capacity, store->dropped_count + 1)) {
        return;
    }
    if (file != NULL && file[0] != '\0') {
        snprintf(store->dropped[store->dropped_count++], SY_STORE_FILE_MAX, "%s", file);
    }
}

/* Runs `query`, which returns `file` and `delta`, and then `change`, which drops the same rows. Both take `values` as
 * parameters. Once the transaction is durable, the files can be removed. RHEL 9's SQLite has no RETURNING clause. */
static enum dl_rc drop_files(struct sy_store *store, const char *query, const char *change,
                             const struct dl_sql_value *values, struct dl_err *err)
{
    AUTO_STATEMENT *rows = NULL;
    enum dl_rc rc = prepare(store, query, &rows, err);
    dl_sql_bind(rows, values);
    int code = rc == DL_OK ? sqlite3_step(rows) : SQLITE_DONE;
    if (code == SQLITE_DONE) {
        return rc;
    }
    for (; code == SQLITE_ROW; code = sqlite3_step(rows)) {
        note_dropped(store, (const char *)sqlite3_column_text(rows, 0));
        note_dropped(store, (const char *)sqlite3_column_text(rows, 1));
    }
    return code == SQLITE_DONE ? run_each(store, change, values, "dropping old versions", err)
                               : db_fail(store, "finding old versions", err);
}

/* A version goes when SY_STORE_KEEP later ones are whole, unless a checkpoint's chain passes through it. */
enum dl_rc sy_store_db_drop_old(struct sy_store *store, uint32_t fragment, struct dl_err *err)
{
#define LATER_WHOLE                                                                                                    \
    " FROM commits later INDEXED BY commits_kept_versions WHERE later.kept = 1 AND later.fragment = commits.fragment"  \
    " AND later.version > commits.version AND later.file <> ''"
#define WHERE_OLD                                                                                                      \
    " WHERE kept = 1 AND fragment BETWEEN ?1 AND ?2 AND (SELECT count(*)" LATER_WHOLE ") >= ?3"                        \
    " AND NOT EXISTS (SELECT 1 FROM checkpoint_fragments pinned"                                                       \
    "  WHERE pinned.fragment = commits.fragment AND pinned.version >= commits.version"                                 \
    "  AND pinned.version < (SELECT min(later.version)" LATER_WHOLE "))"
    uint32_t first = fragment == SY_STORE_EVERY_FRAGMENT ? 0 : fragment;
    return drop_files(store, "SELECT file, delta FROM commits INDEXED BY commits_kept_versions" WHERE_OLD,
                      "UPDATE commits INDEXED BY commits_kept_versions SET kept = 0" WHERE_OLD,
                      SQL_VALUES(SQL_INT(first), SQL_INT(fragment), SQL_INT(SY_STORE_KEEP)), err);
}

static enum dl_rc snapshot_in_transaction(struct sy_store *store, const struct sy_store_content *content,
                                          const char *file, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = sy_store_db_check_epoch(store, err);
    if (rc == DL_OK) {
        rc = prepare(store, "UPDATE commits SET file = ? WHERE fragment = ? AND version = ? AND kept = 1 AND file = ''",
                     &statement, err);
    }
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(statement, SQL_TEXT(file), SQL_INT(content->fragment), SQL_INT(content->version));
    rc = run(store, statement, "writing a snapshot", err);
    if (rc == DL_OK && sqlite3_changes(store->db) == 0) {
        note_dropped(store, file);
    }
    return rc == DL_OK ? sy_store_db_drop_old(store, content->fragment, err) : rc;
}

enum dl_rc sy_store_db_snapshot(struct sy_store *store, const struct sy_store_content *content, const char *file,
                                struct dl_err *err)
{
    enum dl_rc rc = exec(store, "BEGIN IMMEDIATE", "starting a transaction", err);
    return rc == DL_OK ? sy_store_db_end(store, snapshot_in_transaction(store, content, file, err), err) : rc;
}

/* When a version is committed again it has a new file, and the first one is removed. */
static enum dl_rc drop_replaced(struct sy_store *store, const struct sy_store_commit *commit, struct dl_err *err)
{
    return drop_files(store, "SELECT file, delta FROM commits WHERE fragment = ? AND version = ?",
                      "DELETE FROM commits WHERE fragment = ? AND version = ?",
                      SQL_VALUES(SQL_INT(commit->fragment), SQL_INT(commit->version)), err);
}

static void forget_written_events(struct sy_store *store)
{
    pthread_mutex_lock(&store->events_lock);
    store->event_count -= store->events_writing;
    memmove(store->events, store->events + store->events_writing, store->event_count * sizeof store->events[0]);
    store->events_writing = 0;
    pthread_mutex_unlock(&store->events_lock);
}

static enum dl_rc write_commit(struct sy_store *store, const struct sy_store_commit *commit,
                               const struct sy_store_written *written, struct dl_err *err)
{
    return run_each(store, "INSERT OR REPLACE INTO commits VALUES(?, ?, ?, ?, ?, ?, ?, 1, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
                    SQL_VALUES(SQL_INT(commit->fragment), SQL_INT(commit->version), SQL_INT(commit->round),
                               SQL_INT(store->epoch), SQL_INT(dl_wall_ns()), SQL_HEX(written->hash),
                               SQL_TEXT(written->codec == DL_CODEC_NONE ? written->file : ""),
                               SQL_INT(commit->recovered), SQL_REAL(commit->momentum.boost),
                               SQL_REAL(commit->momentum.gain), SQL_REAL(commit->momentum.decay),
                               SQL_INT(written->codec), SQL_TEXT(written->codec == DL_CODEC_NONE ? "" : written->file),
                               SQL_INT(commit->momentum.drops_residual), SQL_REAL(commit->momentum.raw),
                               SQL_REAL(commit->momentum.slow_decay)),
                    "writing the commit", err);
}

/* Replaces one row of table `guard`. */
static enum dl_rc write_guard_part(struct sy_store *store, sqlite3_stmt *statement, int64_t part, const uint8_t *state,
                                   size_t bytes, struct dl_err *err)
{
    SQL_BIND(statement, SQL_INT(part), SQL_BLOB(state, bytes));
    return run(store, statement, "writing what pushes were like", err);
}

static enum dl_rc write_guard(struct sy_store *store, const struct sy_store_commit *commit, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    if (commit->guard == NULL) {
        return DL_OK;
    }
    enum dl_rc rc = prepare(store, "INSERT OR REPLACE INTO guard VALUES(?, ?)", &statement, err);
    if (rc == DL_OK) {
        rc = write_guard_part(store, statement, commit->fragment, commit->guard, commit->guard_bytes, err);
    }
    if (rc == DL_OK) {
        rc = write_guard_part(store, statement, LEARNERS_PART, commit->guard + commit->guard_bytes,
                              commit->guard_learners_bytes, err);
    }
    return rc;
}

enum dl_rc sy_store_get_guard(struct sy_store *store, uint32_t fragment, uint8_t *out, size_t *size, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = prepare(store, "SELECT state FROM guard WHERE part = ?", &statement, err);
    if (rc == DL_OK) {
        SQL_BIND(statement, SQL_INT(fragment == UINT32_MAX ? LEARNERS_PART : (int64_t)fragment));
        int code = sqlite3_step(statement);
        size_t bytes = code == SQLITE_ROW ? (size_t)sqlite3_column_bytes(statement, 0) : 0;
        if (code == SQLITE_ROW && bytes <= *size) {
            memcpy(out, sqlite3_column_blob(statement, 0), bytes);
            *size = bytes;
        } else {
            rc = code == SQLITE_ROW || code == SQLITE_DONE ? DL_ENOTFOUND : db_fail(store, "reading the guard", err);
        }
    }
    pthread_mutex_unlock(&store->lock);
    return rc;
}

static enum dl_rc commit_one(struct sy_store *store, const struct sy_store_commit *commit,
                             const struct sy_store_written *written, struct dl_err *err)
{
    enum dl_rc rc = drop_replaced(store, commit, err);
    if (rc == DL_OK) {
        rc = write_commit(store, commit, written, err);
    }
    if (rc == DL_OK && written->codec == DL_CODEC_NONE) {
        rc = sy_store_db_drop_old(store, commit->fragment, err);
    }
    if (rc == DL_OK) {
        rc = write_participants(store, commit, err);
    }
    if (rc == DL_OK) {
        rc = write_guard(store, commit, err);
    }
    if (rc == DL_OK) {
        rc = sy_store_members_write(store, commit->members, commit->member_count, err);
    }
    if (rc == DL_OK) {
        rc = sy_store_ledger_count(store, commit, err);
    }
    return rc;
}

static enum dl_rc commit_in_transaction(struct sy_store *store, const struct sy_store_commit *commits,
                                        const struct sy_store_written *written, uint32_t count, struct dl_err *err)
{
    enum dl_rc rc = sy_store_db_check_epoch(store, err);
    if (rc == DL_OK && !store->layout_is_durable && store->has_layout) {
        rc = sy_store_layout_write(store, err);
    }
    for (uint32_t i = 0; rc == DL_OK && i < count; i++) {
        rc = commit_one(store, &commits[i], &written[i], err);
    }
    if (rc == DL_OK) {
        rc = sy_store_totals_write(store, &commits[count - 1].totals, err);
    }
    if (rc == DL_OK) {
        rc = write_events(store, err);
    }
    if (rc == DL_OK) {
        rc = sy_store_tape_write(store, err);
    }
    return rc == DL_OK ? sy_store_bookmarks_write(store, err) : rc;
}

enum dl_rc sy_store_db_commit(struct sy_store *store, const struct sy_store_commit *commits,
                              const struct sy_store_written *written, uint32_t count, struct dl_err *err)
{
    store->dropped_count = 0;
    enum dl_rc rc = exec(store, "BEGIN IMMEDIATE", "starting a transaction", err);
    if (rc == DL_OK) {
        rc = sy_store_db_end(store, commit_in_transaction(store, commits, written, count, err), err);
    }
    if (rc == DL_OK) {
        store->layout_is_durable = store->has_layout;
        store->totals = commits[count - 1].totals;
        forget_written_events(store);
    }
    sy_store_tape_end(store, rc == DL_OK);
    return rc;
}

static enum dl_rc save_in_transaction(struct sy_store *store, const struct sy_store_totals *totals,
                                      const struct sy_store_member *members, uint32_t count, struct dl_err *err)
{
    enum dl_rc rc = sy_store_db_check_epoch(store, err);
    if (rc == DL_OK && totals != NULL) {
        rc = sy_store_totals_write(store, totals, err);
    }
    if (rc == DL_OK) {
        rc = sy_store_members_write(store, members, count, err);
    }
    if (rc == DL_OK) {
        rc = write_events(store, err);
    }
    if (rc == DL_OK) {
        rc = sy_store_tape_write(store, err);
    }
    return rc == DL_OK ? sy_store_bookmarks_write(store, err) : rc;
}

enum dl_rc sy_store_db_save(struct sy_store *store, const struct sy_store_totals *totals,
                            const struct sy_store_member *members, uint32_t count, struct dl_err *err)
{
    enum dl_rc rc = exec(store, "BEGIN IMMEDIATE", "starting a transaction", err);
    if (rc == DL_OK) {
        rc = sy_store_db_end(store, save_in_transaction(store, totals, members, count, err), err);
    }
    if (rc == DL_OK) {
        store->totals = totals != NULL ? *totals : store->totals;
        forget_written_events(store);
    }
    sy_store_tape_end(store, rc == DL_OK);
    return rc;
}

enum dl_rc sy_store_db_version(struct sy_store *store, uint32_t fragment, uint32_t skip, struct sy_store_version *out,
                               struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc =
        prepare(store,
                "SELECT version, round, hash,"
                " (SELECT count(*) FROM participants p WHERE p.fragment = c.fragment AND p.version = c.version)"
                " FROM commits c WHERE fragment = ? AND kept = 1 ORDER BY version DESC LIMIT 1 OFFSET ?",
                &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(statement, SQL_INT(fragment), SQL_INT(skip));
    int code = sqlite3_step(statement);
    if (code == SQLITE_DONE) {
        return dl_err_set(err, DL_ENOTFOUND, "fragment %" PRIu32 " has no committed version", fragment);
    }
    if (code != SQLITE_ROW) {
        return db_fail(store, "reading a commit", err);
    }
    *out = (struct sy_store_version){.version = column_u64(statement, 0),
                                     .round = column_u64(statement, 1),
                                     .hash = column_hex(statement, 2),
                                     .participants = (uint32_t)sqlite3_column_int(statement, 3)};
    return DL_OK;
}

bool sy_store_db_names(struct sy_store *store, const char *file)
{
    AUTO_STATEMENT *statement = NULL;
    struct dl_err err;
    if (prepare(store,
                "SELECT 1 FROM commits WHERE file = ?1 AND kept = 1"
                " UNION ALL SELECT 1 FROM commits WHERE delta = ?1 AND kept = 1",
                &statement, &err) != DL_OK) {
        return true; /* When in doubt, keep the file. */
    }
    SQL_BIND(statement, SQL_TEXT(file));
    return sqlite3_step(statement) != SQLITE_DONE;
}
