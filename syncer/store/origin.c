/* Copies the rows of tape.db that only change when the folder is opened, as JSON, into the new folder of a replacement
 * syncer (syncer/failover/import.h). */
#include "common/mem.h"
#include "syncer/store/sql.h"

_Static_assert(SY_RETENTION_ROLLBACKS_MAX == 32, "the query below exports the rollbacks that retention reads");

/* Older epochs are only needed to recognize checkpoints and exports that were written then. */
static const char export_sql[] =
    "SELECT json_object("
    " 'meta', json((SELECT json_group_object(key, value) FROM (SELECT key, value FROM meta"
    "  WHERE key IN ('warmup_steps', 'step_tokens', 'rolled_back', 'abandoned_code', 'finished_checkpoint')"
    "  UNION SELECT kind, '1' FROM events WHERE kind = 'rolled_back'))),"
    " 'epochs', json((SELECT json_group_array(json_array(epoch, opened_ns))"
    "  FROM (SELECT * FROM epochs ORDER BY epoch DESC LIMIT 256))),"
    " 'data', json((SELECT json_group_array(json_array(revision, first, epoch, identity)) FROM data)),"
    " 'rollbacks', json((SELECT json_group_array(json_array(seq, target, newest))"
    "  FROM (SELECT * FROM rollbacks ORDER BY seq DESC LIMIT 32))),"
    " 'dropped', json((SELECT json_group_array(json_array(first, count)) FROM dropped)))";

/* The record lists only the data that is not counted yet. The gaps between those ranges become leases without a
 * holder, so that every position is in one place again. */
#define ITEM(index) "json_extract(value, '$[" #index "]')"
static const char import_sql[] =
    "DELETE FROM epochs;"
    "INSERT INTO rollbacks SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]'),"
    " json_extract(value, '$[2]') FROM json_each(?1, '$.rollbacks');"
    "INSERT INTO epochs SELECT " ITEM(0) ", " ITEM(
        1) ", 0 FROM json_each(?1, '$.epochs');"
           "INSERT INTO data SELECT " ITEM(0) ", " ITEM(1) ", " ITEM(2) ", " ITEM(
               3) " FROM json_each(?1, '$.data');"
                  "UPDATE data SET identity = ?2 WHERE revision = (SELECT max(revision) FROM data);"
                  "INSERT INTO dropped SELECT " ITEM(0) ", " ITEM(
                      1) " FROM json_each(?1, '$.dropped');"
                         "INSERT INTO meta SELECT key, value FROM json_each(?1, '$.meta');"
                         "INSERT INTO meta SELECT 'run', ?3 WHERE ?3 > 0;"
                         "INSERT INTO meta SELECT 'merged_before', value FROM counters WHERE name = "
                         "'tokens_merged_sum';"
                         "UPDATE meta SET value = ?4 WHERE key = 'epoch';"
                         "INSERT INTO leases SELECT ?5, ?6, 0, 0, 'counted', 0, 0, '', '0' WHERE "
                         "?6 > 0;"
                         "INSERT INTO leases SELECT NULL, first, count, count, 'counted', 0, 0, '', '0' FROM "
                         "coverage_faults"
                         " WHERE fault = 'lost';";

enum dl_rc sy_store_export_origin(struct sy_store *store, char **out, struct dl_err *err)
{
    sqlite3_stmt *statement = NULL;
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = prepare(store, export_sql, &statement, err);
    if (rc == DL_OK && sqlite3_step(statement) != SQLITE_ROW) {
        rc = db_fail(store, "reading the job's origin", err);
    }
    if (rc == DL_OK && (*out = strdup((const char *)sqlite3_column_text(statement, 0))) == NULL) {
        rc = dl_err_set(err, DL_ENOMEM, "reading the job's origin: no memory");
    }
    sqlite3_finalize(statement);
    pthread_mutex_unlock(&store->lock);
    return rc;
}

static enum dl_rc import(struct sy_store *store, const struct sy_store_origin *origin, struct dl_err *err)
{
    return run_each(store, import_sql,
                    SQL_VALUES(SQL_TEXT(origin->json), SQL_TEXT(origin->data), SQL_INT(origin->run),
                               SQL_INT(origin->epoch), SQL_INT(origin->next_lease), SQL_INT(origin->positions)),
                    "importing the job's origin", err);
}

enum dl_rc sy_store_import_origin(struct sy_store *store, const struct sy_store_origin *origin, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = exec(store, "BEGIN IMMEDIATE", "starting a transaction", err);
    rc = rc == DL_OK ? sy_store_db_end(store, import(store, origin, err), err) : rc;
    pthread_mutex_unlock(&store->lock);
    return rc;
}
