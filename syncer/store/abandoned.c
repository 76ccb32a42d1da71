/* Keeps the list of abandoned code (syncer/core/members/abandoned.h) in the table `meta`, and adds to it in a
 * rollback. */
#include "common/mem.h"
#include "syncer/store/internal.h"
#include "syncer/store/sql.h"

static enum dl_rc read_list(struct sy_store *store, struct sy_abandoned *out, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc =
        prepare(store, "SELECT coalesce(max(value), '') FROM meta WHERE key = 'abandoned_code'", &statement, err);
    if (rc == DL_OK && sqlite3_step(statement) != SQLITE_ROW) {
        rc = db_fail(store, "reading the abandoned code", err);
    }
    if (rc == DL_OK) {
        sy_abandoned_read((const char *)sqlite3_column_text(statement, 0), out);
    }
    return rc;
}

static enum dl_rc write_list(struct sy_store *store, const struct sy_abandoned *list, struct dl_err *err)
{
    char text[SY_ABANDONED_TEXT_BYTES];
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store, "INSERT OR REPLACE INTO meta VALUES('abandoned_code', ?)", &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    sy_abandoned_write(list, text);
    SQL_BIND(statement, SQL_TEXT(text));
    return run(store, statement, "writing the abandoned code", err);
}

enum dl_rc sy_store_read_abandoned(struct sy_store *store, struct sy_abandoned *out, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = read_list(store, out, err);
    pthread_mutex_unlock(&store->lock);
    return rc;
}

enum dl_rc sy_store_keep_abandoned(struct sy_store *store, const struct sy_abandoned *list, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = write_list(store, list, err);
    pthread_mutex_unlock(&store->lock);
    return rc;
}

enum dl_rc sy_store_abandon_code(struct sy_store *store, uint64_t checkpoint, struct dl_err *err)
{
    static const char sql[] = "SELECT trainer FROM incarnations WHERE (uid, nonce) IN (SELECT p.uid, p.nonce"
                              " FROM checkpoint_fragments c JOIN participants p USING(fragment)"
                              " WHERE c.id = ? AND p.version > c.version AND p.learner < ?) ORDER BY id";
    struct sy_abandoned list;
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = read_list(store, &list, err);
    rc = rc == DL_OK ? prepare(store, sql, &statement, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(statement, SQL_INT(checkpoint), SQL_INT(DL_GRANT_IDS_FIRST));
    int code;
    while ((code = sqlite3_step(statement)) == SQLITE_ROW) {
        sy_abandoned_add(&list, sy_code_digest((const char *)sqlite3_column_text(statement, 0)), store->totals.tokens);
    }
    if (code != SQLITE_DONE) {
        return db_fail(store, "finding the code of the discarded work", err);
    }
    return list.count > 0 ? write_list(store, &list, err) : DL_OK;
}
