/* Checkpoints in the store: versions that are kept until the checkpoint is deleted, where learners were, and which
 * pushes were on their way. */
#include "syncer/store/checkpoint.h"

#include <ctype.h>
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

static enum dl_rc judge_body(struct sy_store *store, const void *arg, struct dl_err *err)
{
    const struct sy_store_verdict *verdict = arg;
    return run_each(store,
                    "DELETE FROM checkpoint_losses WHERE id = ?1; DELETE FROM good_checkpoints WHERE id = ?1;"
                    "INSERT INTO checkpoint_losses SELECT id, ?2 FROM checkpoints WHERE id = ?1 AND ?2 IS NOT NULL;"
                    "INSERT INTO good_checkpoints SELECT id FROM checkpoints WHERE id = ?1 AND ?3",
                    SQL_VALUES(SQL_INT(verdict->id), isnan(verdict->loss) ? SQL_NULL : SQL_REAL(verdict->loss),
                               SQL_INT(verdict->is_sound)),
                    "judging a checkpoint", err);
}

/* Keeps what the outer step's schedule depends on, as of the last commit. */
static enum dl_rc pin_stage(struct sy_store *store, uint64_t id, struct dl_err *err)
{
    return run_each(store, "INSERT OR REPLACE INTO checkpoint_stages VALUES(?, ?, ?)",
                    SQL_VALUES(SQL_INT(id), SQL_INT(store->totals.stage), SQL_REAL(store->totals.job_steps)),
                    "writing a checkpoint's stage", err);
}

enum dl_rc sy_store_checkpoint_write(struct sy_store *store, const struct sy_store_checkpoint *checkpoint,
                                     struct dl_err *err)
{
    const struct sy_store_verdict verdict = {.id = checkpoint->id, .loss = checkpoint->loss};
    enum dl_rc rc =
        run_each(store, "INSERT OR REPLACE INTO checkpoints VALUES(?, ?, ?, ?, ?, ?, 0)",
                 SQL_VALUES(SQL_INT(checkpoint->id), SQL_TEXT(checkpoint->name), SQL_INT(checkpoint->wall_ns),
                            SQL_INT(store->epoch), SQL_INT(checkpoint->rounds_merged), SQL_INT(checkpoint->tokens)),
                 "writing a checkpoint", err);
    rc = rc == DL_OK ? pin_fragments(store, checkpoint, err) : rc;
    rc = rc == DL_OK ? pin_stage(store, checkpoint->id, err) : rc;
    rc = rc == DL_OK ? sy_store_bookmarks_hold(store, checkpoint->id, err) : rc;
    return rc == DL_OK && !isnan(checkpoint->loss) ? judge_body(store, &verdict, err) : rc;
}

static enum dl_rc pin_body(struct sy_store *store, const void *arg, struct dl_err *err)
{
    return sy_store_checkpoint_write(store, arg, err);
}

enum dl_rc sy_store_pin(struct sy_store *store, const struct sy_store_checkpoint *checkpoint, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = in_transaction(store, pin_body, checkpoint, err);
    pthread_mutex_unlock(&store->lock);
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "pinning a checkpoint");
}

static enum dl_rc pin_newest_body(struct sy_store *store, const void *arg, struct dl_err *err)
{
    const struct sy_store_checkpoint *checkpoint = arg;
    enum dl_rc rc = sy_store_checkpoint_write(store, checkpoint, err);
    rc = rc == DL_OK ? run_each(store,
                                "UPDATE checkpoints SET complete = 1 WHERE id = ?1; INSERT INTO checkpoint_fragments"
                                " SELECT ?1, fragment, max(version) FROM commits WHERE kept = 1 GROUP BY fragment",
                                SQL_VALUES(SQL_INT(checkpoint->id)), "pinning the newest versions", err)
                     : rc;
    return rc == DL_OK && sqlite3_changes(store->db) == 0
               ? dl_err_set(err, DL_ENOTFOUND, "%s has no committed version yet", store->dir)
               : rc;
}

enum dl_rc sy_store_pin_newest(struct sy_store *store, uint64_t id, const char *name, struct dl_err *err)
{
    struct sy_store_checkpoint checkpoint = {.id = id, .loss = NAN, .wall_ns = dl_wall_ns()};
    snprintf(checkpoint.name, sizeof checkpoint.name, "%s", name);
    pthread_mutex_lock(&store->lock);
    checkpoint.rounds_merged = store->totals.rounds_merged;
    checkpoint.tokens = store->totals.tokens;
    enum dl_rc rc = in_transaction(store, pin_newest_body, &checkpoint, err);
    pthread_mutex_unlock(&store->lock);
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "pinning a checkpoint");
}

enum dl_rc sy_known_check_name(const struct sy_known *known, const char *name, struct dl_err *err)
{
    uint64_t as_id;
    bool is_name = strlen(name) < SY_STORE_NAME_MAX;
    for (const char *at = name; *at != 0; at++) {
        is_name = is_name && (isalnum((unsigned char)*at) || strchr("._-", *at) != NULL);
    }
    if (!is_name) {
        return dl_err_set(err, DL_EINVAL, "a name has at most %d of A-Z a-z 0-9 . _ -", SY_STORE_NAME_MAX - 1);
    }
    if (sy_checkpoint_id_parse(name, &as_id)) {
        return dl_err_set(err, DL_EINVAL, "'%s' looks like a checkpoint's id; choose another name", name);
    }
    if (strcmp(name, "good") == 0) {
        return dl_err_set(err, DL_EINVAL, "'good' stands for the newest undamaged checkpoint; choose another name");
    }
    for (uint32_t i = 0; known != NULL && i < known->count && name[0] != 0; i++) {
        if (strcmp(known->items[i].name, name) == 0) {
            return dl_err_set(err, DL_EINVAL, "there is a checkpoint of this name; choose another, or remove it first");
        }
    }
    return DL_OK;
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

static enum dl_rc remove_body(struct sy_store *store, const void *arg, struct dl_err *err)
{
    enum dl_rc rc = unpin_body(store, arg, err);
    if (rc != DL_OK && rc != DL_ENOTFOUND) {
        return rc;
    }
    return run_each(store,
                    "INSERT OR REPLACE INTO meta VALUES(?1 || ?2, ?3); DELETE FROM meta WHERE key IN"
                    " (SELECT key FROM meta WHERE key LIKE ?1 || '%' ORDER BY value DESC LIMIT -1 OFFSET ?4)",
                    SQL_VALUES(SQL_TEXT(SY_META_REMOVED), SQL_INT(*(const uint64_t *)arg), SQL_INT(dl_wall_ns()),
                               SQL_INT(SY_RETENTION_REMOVED_MAX)),
                    "removing a checkpoint", err);
}

enum dl_rc sy_store_remove(struct sy_store *store, uint64_t id, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = in_transaction(store, remove_body, &id, err);
    sy_store_remove_dropped(store);
    pthread_mutex_unlock(&store->lock);
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "removing a checkpoint");
}

/* --- verdicts and retention --------------------------------------------------------------------------------------- */

enum dl_rc sy_store_judge(struct sy_store *store, const struct sy_store_verdict *verdict, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = in_transaction(store, judge_body, verdict, err);
    pthread_mutex_unlock(&store->lock);
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "judging a checkpoint");
}

static enum dl_rc mark_body(struct sy_store *store, const void *arg, struct dl_err *err)
{
    return run_each(store, "INSERT OR REPLACE INTO meta VALUES(?, ?)", arg, "marking a checkpoint", err);
}

enum dl_rc sy_store_mark(struct sy_store *store, const char *key, uint64_t id, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = in_transaction(store, mark_body, SQL_VALUES(SQL_TEXT(key), SQL_INT(id)), err);
    pthread_mutex_unlock(&store->lock);
    return rc;
}

static enum dl_rc upgrade_body(struct sy_store *store, const void *arg, struct dl_err *err)
{
    const struct sy_known *known = arg;
    struct sy_store_totals totals = store->totals;
    totals.evidence = known->evidence;
    enum dl_rc rc = mark_body(store, SQL_VALUES(SQL_TEXT(SY_META_CONFIRMED), SQL_INT(known->retention.confirmed)), err);
    for (const struct sy_known_checkpoint *one = known->items; rc == DL_OK && one < known->items + known->count;
         one++) {
        rc = judge_body(store, &(struct sy_store_verdict){one->id, one->loss, one->is_sound}, err);
    }
    return rc == DL_OK ? sy_store_totals_write(store, &totals, err) : rc;
}

enum dl_rc sy_store_known(struct sy_store *store, struct sy_known *out, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = sy_known_read(store->db, store->dir, out, err);
    if (rc == DL_OK && store->totals.evidence.is_kept == 0 && out->count > 0) {
        rc = in_transaction(store, upgrade_body, out, err);
        store->totals.evidence = rc == DL_OK ? out->evidence : store->totals.evidence;
    }
    pthread_mutex_unlock(&store->lock);
    return rc;
}

uint64_t sy_store_requested_bytes(struct sy_store *store)
{
    static const char sql[] =
        "WITH chains AS (SELECT fragment, version AS high, (SELECT max(version) FROM commits INDEXED BY"
        " commits_kept_versions WHERE kept = 1 AND fragment = p.fragment AND version <= p.version AND file <> '')"
        " AS low FROM checkpoint_fragments p WHERE id % 2 = 0)"
        " SELECT DISTINCT CASE version WHEN low THEN file ELSE delta END FROM chains JOIN commits USING(fragment)"
        " WHERE version BETWEEN low AND high";
    AUTO_STATEMENT *files = NULL;
    struct dl_err ignored;
    uint64_t bytes = 0;
    pthread_mutex_lock(&store->lock);
    for (enum dl_rc rc = prepare(store, sql, &files, &ignored); rc == DL_OK && sqlite3_step(files) == SQLITE_ROW;) {
        bytes += sy_store_file_bytes(store, (const char *)sqlite3_column_text(files, 0));
    }
    pthread_mutex_unlock(&store->lock);
    return bytes;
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
