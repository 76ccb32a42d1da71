/* Joins the checkpoints of tape.db with the file that lists those of the bucket (see known.h). */
#include "syncer/store/known.h"

#include <math.h>

#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "common/tape_db.h"
#include "common/text/record.h"
#include "syncer/store/sql.h"

/* clang-format off */
#define DL_RECORD struct sy_known_checkpoint
static const struct dl_record_field checkpoint_record = DL_TABLE(
    DL_VALUE("id", id), DL_VALUE("name", name), DL_VALUE("time", wall_ns), DL_VALUE("rounds", rounds),
    DL_VALUE("tokens", tokens), DL_VALUE("bytes", bucket_bytes), DL_VALUE("loss", loss, .preset = NAN),
    DL_VALUE("sound", is_sound));
#undef DL_RECORD
/* clang-format on */

/* --- the bucket --- */

static char *read_file(const char *dir)
{
    char path[PATH_MAX], *text = NULL;
    size_t size = 0;
    struct dl_err ignored;
    return dl_file_read(dl_path_join(dir, SY_KNOWN_FILE, path), DL_JSON_BYTES_MAX, &text, &size, &ignored) == DL_OK
               ? text
               : NULL;
}

/* Returns NULL if the list is missing or damaged. The bucket can replace it in both cases. */
static cJSON *read_list(const char *dir)
{
    DL_AUTO_FREE char *text = read_file(dir);
    cJSON *root = NULL;
    struct dl_err ignored;
    return text != NULL && dl_json_parse(text, strlen(text), &root, &ignored) == DL_OK ? root : NULL;
}

bool sy_known_is_listed(const char *dir)
{
    DL_AUTO_JSON cJSON *root = read_list(dir);
    return root != NULL && cJSON_IsArray(dl_json_member(root, "checkpoints"));
}

/* What is known already is newer than the file. */
static void add_from_bucket(const cJSON *object, struct sy_known *known)
{
    struct sy_known_checkpoint listed = {0};
    dl_record_parse(&checkpoint_record, object, &listed);
    if (listed.id == 0 || sy_retention_is_removed(&known->retention, listed.id)) {
        return;
    }
    bool is_new = sy_known_find(known, listed.id) == NULL;
    struct sy_known_checkpoint *one = sy_known_add(known, listed.id);
    if (one != NULL) {
        *one = is_new ? listed : *one;
        one->is_in_bucket = true;
        one->bucket_bytes = listed.bucket_bytes;
    }
}

void sy_known_read_bucket(const char *dir, struct sy_known *known)
{
    DL_AUTO_JSON cJSON *root = read_list(dir);
    const cJSON *object;
    for (uint32_t i = 0; i < known->count; i++) {
        known->items[i].is_in_bucket = false;
    }
    if (root != NULL) {
        cJSON_ArrayForEach(object, dl_json_member(root, "checkpoints"))
        {
            add_from_bucket(object, known);
        }
    }
}

enum dl_rc sy_known_write_bucket(const char *dir, const struct sy_known *known, bool *has_changed, struct dl_err *err)
{
    char path[PATH_MAX];
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_json_array_begin(&out, "checkpoints");
    for (uint32_t i = 0; i < known->count; i++) {
        if (known->items[i].is_in_bucket) {
            dl_record_put_object(&checkpoint_record, NULL, &known->items[i], DL_FORM_JOB, &out);
        }
    }
    dl_json_array_end(&out);
    dl_json_object_end(&out);
    DL_AUTO_FREE char *text = dl_json_finish(&out), *before = read_file(dir);
    if (text == NULL) {
        return dl_err_set(err, DL_ENOMEM, "listing the bucket's checkpoints: no memory");
    }
    *has_changed = before == NULL || strcmp(before, text) != 0;
    return *has_changed ? dl_atomic_file_put(dl_path_join(dir, SY_KNOWN_FILE, path), text, strlen(text), err) : DL_OK;
}

/* --- the tape --- */

struct reading {
    struct sy_known *known;
    struct sy_divergence divergence;
    uint32_t revision;
};

static void take_checkpoint(sqlite3_stmt *row, struct reading *reading)
{
    struct sy_known_checkpoint *one = sy_known_add(reading->known, column_u64(row, 0));
    if (one != NULL) {
        snprintf(one->name, sizeof one->name, "%s", (const char *)sqlite3_column_text(row, 1));
        one->wall_ns = sqlite3_column_int64(row, 2);
        one->rounds = column_u64(row, 3);
        one->tokens = column_u64(row, 4);
        one->is_complete = sqlite3_column_int(row, 5) != 0;
        one->is_local = true;
    }
}

static void take_loss(sqlite3_stmt *row, struct reading *reading)
{
    struct sy_known_checkpoint *one = sy_known_find(reading->known, column_u64(row, 0));
    if (one != NULL) {
        one->loss = sqlite3_column_double(row, 1);
    }
}

/* Up to 0.7.0, a checkpoint got the loss of the last evaluation before it, however old that was. */
static void drop_stale_losses(sqlite3_stmt *row, struct reading *reading)
{
    struct sy_known *known = reading->known;
    for (struct sy_known_checkpoint *one = known->items; one < known->items + known->count; one++) {
        bool is_stale = one->loss == sqlite3_column_double(row, 0) && one->tokens > column_u64(row, 1);
        one->loss = is_stale && known->evidence.is_kept == 0 ? (double)NAN : one->loss;
    }
}

static void take_rollback(sqlite3_stmt *row, struct reading *reading)
{
    struct sy_retention *retention = &reading->known->retention;
    if (retention->rollback_count < SY_RETENTION_ROLLBACKS_MAX) {
        retention->rollbacks[retention->rollback_count++] =
            (struct sy_rollback){column_u64(row, 0), column_u64(row, 1)};
    }
}

/* Up to 0.7.0, the newest of them was the confirmed one. */
static void take_verdict(sqlite3_stmt *row, struct reading *reading)
{
    struct sy_known *known = reading->known;
    struct sy_known_checkpoint *one = sy_known_find(known, column_u64(row, 0));
    if (one != NULL) {
        one->is_sound = true;
        known->retention.confirmed = sy_good_is(known, one) ? one->id : known->retention.confirmed;
    }
}

static void take_meta(sqlite3_stmt *row, struct reading *reading)
{
    struct sy_retention *retention = &reading->known->retention;
    const char *key = (const char *)sqlite3_column_text(row, 0);
    if (strcmp(key, SY_META_CONFIRMED) == 0) {
        retention->confirmed = column_u64(row, 1);
    } else if (strcmp(key, SY_META_FINISHED) == 0) {
        retention->finished = column_u64(row, 1);
    } else if (strncmp(key, SY_META_REMOVED, strlen(SY_META_REMOVED)) == 0) {
        sy_retention_note_removed(retention, strtoull(key + strlen(SY_META_REMOVED), NULL, 10));
    }
}

static void take_counter(sqlite3_stmt *row, struct reading *reading)
{
    struct sy_store_totals totals = {.divergence = reading->divergence, .evidence = reading->known->evidence};
    sy_store_totals_set(&totals, (const char *)sqlite3_column_text(row, 0), column_u64(row, 1));
    reading->divergence = totals.divergence;
    reading->known->evidence = totals.evidence;
}

static void take_revision(sqlite3_stmt *row, struct reading *reading)
{
    reading->revision = (uint32_t)DL_MAX(column_u64(row, 0), UINT64_C(1));
}

static const struct query {
    const char *table, *sql;
    void (*take)(sqlite3_stmt *row, struct reading *reading);
} queries[] = {
    {"checkpoints", "SELECT id, name, wall_ns, rounds_merged, tokens, complete FROM checkpoints ORDER BY id DESC",
     take_checkpoint},
    {"counters", "SELECT name, value FROM counters WHERE name LIKE '%.%'", take_counter},
    {"checkpoint_losses", "SELECT id, loss FROM checkpoint_losses", take_loss},
    {"evaluations", "SELECT loss, tokens FROM evaluations WHERE which = 'last'", drop_stale_losses},
    {"rollbacks", "SELECT target, newest FROM rollbacks ORDER BY seq DESC", take_rollback},
    {"good_checkpoints", "SELECT id FROM good_checkpoints ORDER BY id", take_verdict},
    {"meta", "SELECT key, value FROM meta WHERE key LIKE '%checkpoint%' ORDER BY value", take_meta},
    {"data", "SELECT max(revision) FROM data", take_revision},
};

/* Older schemas, and the snapshots of older syncers, lack some of the tables. */
static int run_query(sqlite3 *db, const struct query *query, struct reading *reading)
{
    AUTO_STATEMENT *row = NULL;
    if (sqlite3_table_column_metadata(db, "main", query->table, NULL, NULL, NULL, NULL, NULL, NULL) == SQLITE_ERROR) {
        return SQLITE_DONE;
    }
    int code = sqlite3_prepare_v2(db, query->sql, -1, &row, NULL);
    for (code = code == SQLITE_OK ? sqlite3_step(row) : code; code == SQLITE_ROW; code = sqlite3_step(row)) {
        query->take(row, reading);
    }
    return code;
}

enum dl_rc sy_known_read(sqlite3 *db, const char *dir, struct sy_known *out, struct dl_err *err)
{
    struct reading reading = {.known = out, .revision = 1};
    out->evidence = (struct sy_evidence){0};
    out->retention = (struct sy_retention){0};
    out->count = 0;
    /* The savepoint gives all queries one view, while a syncer writes. */
    int code = sqlite3_exec(db, "SAVEPOINT known", NULL, NULL, NULL) == SQLITE_OK ? SQLITE_DONE : SQLITE_ERROR;
    for (size_t i = 0; code == SQLITE_DONE && i < DL_COUNT_OF(queries); i++) {
        code = run_query(db, &queries[i], &reading);
    }
    enum dl_rc rc = code == SQLITE_DONE
                        ? DL_OK
                        : dl_err_set(err, DL_EIO, "reading the checkpoints of %s/tape.db: %s", dir, sqlite3_errmsg(db));
    (void)sqlite3_exec(db, "RELEASE known", NULL, NULL, NULL);
    sy_known_read_bucket(dir, out);
    if (out->evidence.is_kept == 0) {
        sy_good_upgrade(out, sy_divergence_good_tokens(&reading.divergence), reading.revision);
    }
    sy_good_apply(out);
    return rc;
}

enum dl_rc sy_known_read_folder(const char *dir, struct sy_known *out, struct dl_err *err)
{
    struct dl_tape_db tape;
    enum dl_rc rc = dl_tape_db_open(&tape, dir, err);
    rc = rc == DL_OK ? sy_known_read(tape.db, dir, out, err) : rc;
    dl_tape_db_close(&tape);
    return rc;
}
