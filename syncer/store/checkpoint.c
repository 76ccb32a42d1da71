/* Checkpoints in the store: versions that are kept until the checkpoint is deleted, where learners were, and which
 * pushes were on their way. */
#include "syncer/store/checkpoint.h"

#include <inttypes.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "syncer/store/internal.h"
#include "syncer/store/sql.h"

/* Runs `body` in a transaction of its own. */
static enum dl_rc in_transaction(struct sy_store *store,
                                 enum dl_rc (*body)(struct sy_store *store, const void *arg, struct dl_err *err),
                                 const void *arg, struct dl_err *err)
{
    sy_store_remove_dropped(store); /* Files that an earlier commit left. */
    enum dl_rc rc = exec(store, "BEGIN IMMEDIATE", "starting a transaction", err);
    if (rc == DL_OK) {
        rc = sy_store_db_check_epoch(store, err);
        rc = sy_store_db_end(store, rc == DL_OK ? body(store, arg, err) : rc, err);
    }
    store->dropped_count = rc == DL_OK ? store->dropped_count : 0;
    return rc;
}

/* --- pinning versions --------------------------------------------------------------------------------------------- */

static enum dl_rc pin_fragments(struct sy_store *store, const struct sy_store_checkpoint *checkpoint,
                                struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store,
                            "INSERT OR REPLACE INTO checkpoint_fragments SELECT ?1, fragment, version FROM commits"
                            " WHERE fragment = ?2 AND version = ?3 AND kept = 1",
                            &statement, err);
    for (uint32_t i = 0; rc == DL_OK && i < checkpoint->fragment_count; i++) {
        SQL_BIND(statement, SQL_INT(checkpoint->id), SQL_INT(checkpoint->fragments[i].fragment),
                 SQL_INT(checkpoint->fragments[i].version));
        rc = run(store, statement, "pinning a version", err);
        if (rc == DL_OK && sqlite3_changes(store->db) == 0) {
            rc = dl_err_set(err, DL_ENOTFOUND, "fragment %" PRIu32 " version %" PRIu64 " is not kept any more",
                            checkpoint->fragments[i].fragment, checkpoint->fragments[i].version);
        }
    }
    return rc;
}

/* Records a checkpoint's loss. When there is one already, the higher one stays. */
static enum dl_rc judge_body(struct sy_store *store, const void *arg, struct dl_err *err)
{
    const struct sy_store_checkpoint *checkpoint = arg;
    return run_each(store,
                    "INSERT INTO checkpoint_losses VALUES(?, ?)"
                    " ON CONFLICT(id) DO UPDATE SET loss = max(loss, excluded.loss)",
                    SQL_VALUES(SQL_INT(checkpoint->id), SQL_REAL(checkpoint->loss)), "judging a checkpoint", err);
}

/* Keeps what the outer step's schedule depends on, as of the last commit. */
static enum dl_rc pin_stage(struct sy_store *store, uint64_t id, struct dl_err *err)
{
    return run_each(store, "INSERT OR REPLACE INTO checkpoint_stages VALUES(?, ?, ?)",
                    SQL_VALUES(SQL_INT(id), SQL_INT(store->totals.stage), SQL_REAL(store->totals.job_steps)),
                    "writing a checkpoint's stage", err);
}

static enum dl_rc pin_body(struct sy_store *store, const void *arg, struct dl_err *err)
{
    const struct sy_store_checkpoint *checkpoint = arg;
    enum dl_rc rc =
        run_each(store, "INSERT OR REPLACE INTO checkpoints VALUES(?, ?, ?, ?, ?, ?, 0)",
                 SQL_VALUES(SQL_INT(checkpoint->id), SQL_TEXT(checkpoint->name), SQL_INT(checkpoint->wall_ns),
                            SQL_INT(store->epoch), SQL_INT(checkpoint->rounds_merged), SQL_INT(checkpoint->tokens)),
                 "writing a checkpoint", err);
    rc = rc == DL_OK ? pin_fragments(store, checkpoint, err) : rc;
    rc = rc == DL_OK ? pin_stage(store, checkpoint->id, err) : rc;
    rc = rc == DL_OK ? sy_store_bookmarks_hold(store, checkpoint->id, err) : rc;
    return rc == DL_OK && !isnan(checkpoint->loss) ? judge_body(store, checkpoint, err) : rc;
}

enum dl_rc sy_store_pin(struct sy_store *store, const struct sy_store_checkpoint *checkpoint, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = in_transaction(store, pin_body, checkpoint, err);
    pthread_mutex_unlock(&store->lock);
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "pinning a checkpoint");
}

enum dl_rc sy_store_judge(struct sy_store *store, uint64_t id, double loss, struct dl_err *err)
{
    DL_AUTO_FREE struct sy_store_checkpoint *judged = calloc(1, sizeof *judged);
    if (judged == NULL) {
        return dl_err_set(err, DL_ENOMEM, "judging a checkpoint: no memory");
    }
    judged->id = id;
    judged->loss = loss;
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = in_transaction(store, judge_body, judged, err);
    pthread_mutex_unlock(&store->lock);
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "judging a checkpoint");
}

/* --- learners, and pushes on their way ---------------------------------------------------------------------------- */

static enum dl_rc write_learners(struct sy_store *store, const struct sy_store_cut *cut, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc =
        prepare(store, "INSERT OR REPLACE INTO checkpoint_learners VALUES(?, ?, ?, ?, ?, ?)", &statement, err);
    for (uint32_t i = 0; rc == DL_OK && i < cut->learner_count; i++) {
        const struct sy_store_cut_learner *learner = &cut->learners[i];
        SQL_BIND(statement, SQL_INT(cut->id), SQL_TEXT(learner->uid), SQL_HEX(learner->nonce),
                 SQL_INT(learner->learner), SQL_INT(learner->step), SQL_INT(learner->tokens));
        rc = run(store, statement, "writing a checkpoint's learners", err);
    }
    return rc;
}

static enum dl_rc write_channels(struct sy_store *store, const struct sy_store_cut *cut, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc =
        prepare(store, "INSERT OR REPLACE INTO checkpoint_channels VALUES(?, ?, ?, ?, ?, ?, ?)", &statement, err);
    for (uint32_t i = 0; rc == DL_OK && i < cut->push_count; i++) {
        const struct sy_store_cut_push *push = &cut->pushes[i];
        SQL_BIND(statement, SQL_INT(cut->id), SQL_TEXT(push->uid), SQL_HEX(push->nonce), SQL_INT(push->fragment),
                 SQL_INT(push->round), SQL_INT(push->facts.base_version), SQL_INT(push->facts.tokens));
        rc = run(store, statement, "writing a checkpoint's channels", err);
    }
    return rc;
}

static enum dl_rc complete_body(struct sy_store *store, const void *arg, struct dl_err *err)
{
    const struct sy_store_cut *cut = arg;
    enum dl_rc rc = run_each(store, "UPDATE checkpoints SET complete = 1 WHERE id = ?", SQL_VALUES(SQL_INT(cut->id)),
                             "completing a checkpoint", err);
    if (rc != DL_OK || sqlite3_changes(store->db) == 0) {
        return rc; /* The checkpoint was deleted meanwhile. */
    }
    rc = write_learners(store, cut, err);
    return rc == DL_OK ? write_channels(store, cut, err) : rc;
}

enum dl_rc sy_store_complete(struct sy_store *store, const struct sy_store_cut *cut, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = in_transaction(store, complete_body, cut, err);
    pthread_mutex_unlock(&store->lock);
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "completing a checkpoint");
}

/* --- deleting ----------------------------------------------------------------------------------------------------- */

static enum dl_rc delete_rows(struct sy_store *store, const char *sql, uint64_t id, struct dl_err *err)
{
    return run_each(store, sql, SQL_VALUES(SQL_INT(id)), "removing a checkpoint", err);
}

static enum dl_rc unpin_body(struct sy_store *store, const void *arg, struct dl_err *err)
{
    static const char *const deletions[] = {
        "DELETE FROM checkpoint_fragments WHERE id = ?", "DELETE FROM checkpoint_learners WHERE id = ?",
        "DELETE FROM checkpoint_channels WHERE id = ?",  "DELETE FROM checkpoint_losses WHERE id = ?",
        "DELETE FROM checkpoint_unseen WHERE id = ?",    "DELETE FROM good_checkpoints WHERE id = ?",
        "DELETE FROM checkpoint_stages WHERE id = ?",    "DELETE FROM checkpoints WHERE id = ?"};
    uint64_t id = *(const uint64_t *)arg;
    enum dl_rc rc = DL_OK;
    for (size_t i = 0; rc == DL_OK && i < DL_COUNT_OF(deletions); i++) {
        rc = delete_rows(store, deletions[i], id, err);
    }
    if (rc == DL_OK && sqlite3_changes(store->db) == 0) {
        rc = dl_err_set(err, DL_ENOTFOUND, "there is no such checkpoint");
    }
    return rc == DL_OK ? sy_store_db_drop_old(store, SY_STORE_EVERY_FRAGMENT, err) : rc;
}

enum dl_rc sy_store_unpin(struct sy_store *store, uint64_t id, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = in_transaction(store, unpin_body, &id, err);
    if (rc == DL_OK) {
        sy_store_remove_dropped(store);
    }
    pthread_mutex_unlock(&store->lock);
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "removing a checkpoint");
}

/* --- retention ---------------------------------------------------------------------------------------------------- */

static enum dl_rc confirm_body(struct sy_store *store, const void *arg, struct dl_err *err)
{
    return run_each(store, "INSERT OR IGNORE INTO good_checkpoints SELECT id FROM checkpoints WHERE id = ?1",
                    SQL_VALUES(SQL_INT(*(const uint64_t *)arg)), "confirming a checkpoint", err);
}

enum dl_rc sy_store_confirm(struct sy_store *store, uint64_t id, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = in_transaction(store, confirm_body, &id, err);
    pthread_mutex_unlock(&store->lock);
    return rc;
}

enum dl_rc sy_retention_read(sqlite3 *db, struct sy_retention *out, struct dl_err *err)
{
    AUTO_STATEMENT *rollbacks = NULL;
    AUTO_STATEMENT *good = NULL;
    *out = (struct sy_retention){0};
    if (sqlite3_table_column_metadata(db, "main", "rollbacks", "seq", NULL, NULL, NULL, NULL, NULL) == SQLITE_ERROR) {
        return DL_OK;
    }
    int code =
        sqlite3_prepare_v2(db, "SELECT target, newest FROM rollbacks ORDER BY seq DESC LIMIT ?", -1, &rollbacks, NULL);
    SQL_BIND(rollbacks, SQL_INT(SY_RETENTION_ROLLBACKS_MAX));
    for (code = code == SQLITE_OK ? sqlite3_step(rollbacks) : code; code == SQLITE_ROW;
         code = sqlite3_step(rollbacks)) {
        out->rollbacks[out->rollback_count++] =
            (struct sy_rollback){column_u64(rollbacks, 0), column_u64(rollbacks, 1)};
    }
    code = code == SQLITE_DONE ? sqlite3_prepare_v2(db, "SELECT id FROM good_checkpoints ORDER BY id", -1, &good, NULL)
                               : code;
    for (code = code == SQLITE_OK ? sqlite3_step(good) : code; code == SQLITE_ROW; code = sqlite3_step(good)) {
        out->good = sy_retention_is_abandoned(out, column_u64(good, 0)) ? out->good : column_u64(good, 0);
    }
    return code == SQLITE_DONE ? DL_OK
                               : dl_err_set(err, DL_EIO, "reading which checkpoints are good: %s", sqlite3_errmsg(db));
}

enum dl_rc sy_store_retention(struct sy_store *store, struct sy_retention *out, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = sy_retention_read(store->db, out, err);
    pthread_mutex_unlock(&store->lock);
    return rc;
}

/* --- listing ------------------------------------------------------------------------------------------------------ */

static enum dl_rc read_versions(struct sy_store *store, struct sy_store_checkpoint *checkpoint, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store, "SELECT fragment, version FROM checkpoint_fragments WHERE id = ? ORDER BY fragment",
                            &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(statement, SQL_INT(checkpoint->id));
    int code = sqlite3_step(statement);
    for (; code == SQLITE_ROW && checkpoint->fragment_count < DL_SPEC_FRAGMENTS_MAX; code = sqlite3_step(statement)) {
        checkpoint->fragments[checkpoint->fragment_count++] = (struct sy_store_pinned){
            .fragment = (uint32_t)column_u64(statement, 0), .version = column_u64(statement, 1)};
    }
    return code == SQLITE_DONE || code == SQLITE_ROW ? DL_OK : db_fail(store, "reading a checkpoint", err);
}

static enum dl_rc list(struct sy_store *store, struct sy_store_checkpoint *out, uint32_t most, uint32_t *count,
                       struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store,
                            "SELECT id, name, wall_ns, rounds_merged, tokens, complete, loss FROM checkpoints LEFT "
                            "JOIN checkpoint_losses USING(id)"
                            " ORDER BY id DESC LIMIT ?",
                            &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(statement, SQL_INT(most));
    int code = sqlite3_step(statement);
    for (; rc == DL_OK && code == SQLITE_ROW && *count < most; code = sqlite3_step(statement)) {
        struct sy_store_checkpoint *checkpoint = &out[(*count)++];
        *checkpoint = (struct sy_store_checkpoint){
            .id = column_u64(statement, 0),
            .wall_ns = sqlite3_column_int64(statement, 2),
            .rounds_merged = column_u64(statement, 3),
            .tokens = column_u64(statement, 4),
            .is_complete = sqlite3_column_int(statement, 5) != 0,
            .loss = sqlite3_column_type(statement, 6) == SQLITE_NULL ? NAN : sqlite3_column_double(statement, 6),
            .is_automatic = sy_checkpoint_is_automatic(column_u64(statement, 0))};
        snprintf(checkpoint->name, sizeof checkpoint->name, "%s", (const char *)sqlite3_column_text(statement, 1));
        rc = read_versions(store, checkpoint, err);
    }
    return rc != DL_OK || code == SQLITE_DONE || code == SQLITE_ROW ? rc : db_fail(store, "reading checkpoints", err);
}

enum dl_rc sy_store_checkpoints(struct sy_store *store, struct sy_store_checkpoint *out, uint32_t most, uint32_t *count,
                                struct dl_err *err)
{
    *count = 0;
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = list(store, out, most, count, err);
    pthread_mutex_unlock(&store->lock);
    return rc;
}
