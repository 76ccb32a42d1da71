/* Records in tape.db which data the job is trained on: for each revision the position in the ledger at which it began,
 * and the identity that its first learner gave. */
#include "common/buf.h"
#include "common/tape_db.h"
#include "syncer/store/sql.h"

/* A new revision begins at the first position that was never leased. Nobody will train on data of an older revision any
 * more, so what is not counted of them leaves the queue for table `dropped`; the record then still has every position.
 * This runs at each opening, since going back to a checkpoint may have put such ranges into the queue again. */
static const char drop_sql[] =
    "INSERT INTO dropped SELECT first + counted, count - counted FROM leases"
    " WHERE state = 'held' AND first < ?1 AND count > counted;"
    "UPDATE leases SET state = 'returned' WHERE state = 'held' AND first < ?1;"
    "INSERT INTO dropped SELECT first, min(count, ?1 - first) FROM returned WHERE first < ?1;"
    "INSERT INTO returned SELECT ?1, first + count - ?1 FROM returned WHERE first < ?1 AND first + count > ?1;"
    "DELETE FROM returned WHERE first < ?1;";

static enum dl_rc read_newest(struct sy_store *store, struct sy_store_data *out, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    *out = (struct sy_store_data){0};
    enum dl_rc rc =
        prepare(store, "SELECT revision, first, identity FROM data ORDER BY revision DESC LIMIT 1", &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    int code = sqlite3_step(statement);
    if (code == SQLITE_ROW) {
        out->revision = (uint32_t)column_u64(statement, 0);
        out->first = column_u64(statement, 1);
        snprintf(out->identity, sizeof out->identity, "%s", (const char *)sqlite3_column_text(statement, 2));
    }
    return code == SQLITE_ROW || code == SQLITE_DONE ? DL_OK : db_fail(store, "reading the data's identity", err);
}

static enum dl_rc write_row(struct sy_store *store, const struct sy_store_data *data, struct dl_err *err)
{
    return run_each(
        store, "INSERT OR REPLACE INTO data VALUES(?, ?, ?, ?)",
        SQL_VALUES(SQL_INT(data->revision), SQL_INT(data->first), SQL_INT(store->epoch), SQL_TEXT(data->identity)),
        "writing the data's identity", err);
}

/* Begins a new revision of the data. A job's first one begins at position 0, whatever its number. */
static enum dl_rc begin_revision(struct sy_store *store, uint32_t revision, struct sy_store_data *data,
                                 struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    bool is_first = data->revision == 0;
    enum dl_rc rc = prepare(store, "SELECT coalesce(max(first + count), 0) FROM leases", &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    if (sqlite3_step(statement) != SQLITE_ROW) {
        return db_fail(store, "reading the ledger", err);
    }
    *data = (struct sy_store_data){.revision = revision, .first = is_first ? 0 : column_u64(statement, 0)};
    return write_row(store, data, err);
}

static enum dl_rc open_data(struct sy_store *store, uint32_t revision, struct sy_store_data *out, struct dl_err *err)
{
    enum dl_rc rc = sy_store_db_check_epoch(store, err);
    if (rc == DL_OK) {
        rc = read_newest(store, out, err);
    }
    if (rc == DL_OK) {
        rc = dl_tape_check_revision(out->revision, revision, err);
    }
    if (rc == DL_OK && revision > out->revision) {
        rc = begin_revision(store, revision, out, err);
    }
    return rc == DL_OK && out->first > 0
               ? run_each(store, drop_sql, SQL_VALUES(SQL_INT(out->first)), "leaving data of an older revision", err)
               : rc;
}

enum dl_rc sy_store_open_data(struct sy_store *store, uint32_t revision, struct sy_store_data *out, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = exec(store, "BEGIN IMMEDIATE", "starting a transaction", err);
    if (rc == DL_OK) {
        rc = sy_store_db_end(store, open_data(store, revision, out, err), err);
    }
    pthread_mutex_unlock(&store->lock);
    return rc;
}

enum dl_rc sy_store_keep_data(struct sy_store *store, const struct sy_store_data *data, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = write_row(store, data, err);
    pthread_mutex_unlock(&store->lock);
    return rc;
}

static enum dl_rc read_revisions(struct sy_store *store, struct sy_revisions *out, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    *out = (struct sy_revisions){0};
    enum dl_rc rc = prepare(store,
                            "SELECT revision, lead(first) OVER (ORDER BY revision) - first, identity FROM data"
                            " ORDER BY revision DESC",
                            &statement, err);
    int code = SQLITE_DONE;
    while (rc == DL_OK && out->count < SY_REVISIONS_MAX && (code = sqlite3_step(statement)) == SQLITE_ROW) {
        struct sy_revision row = {.number = (uint32_t)column_u64(statement, 0), .positions = column_u64(statement, 1)};
        snprintf(row.identity, sizeof row.identity, "%s", (const char *)sqlite3_column_text(statement, 2));
        if (sqlite3_column_type(statement, 1) == SQLITE_NULL) {
            out->current = row.identity[0] != 0 ? row.number : 0;
        } else {
            out->earlier[out->count++] = row;
        }
    }
    return code == SQLITE_ROW || code == SQLITE_DONE ? rc : db_fail(store, "reading the data's revisions", err);
}

enum dl_rc sy_store_read_revisions(struct sy_store *store, struct sy_revisions *out, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = read_revisions(store, out, err);
    pthread_mutex_unlock(&store->lock);
    return rc;
}

/* --- what was trained on before ---------------------------------------------------------------------------------- */

/* Ranges as text: a learner notes them in the tape. Those beyond come in the next pass. */
#define LEFT_BYTES_MAX 100
#define REVISIONS_MAX 8

/* "FIRST+COUNT,..", seen from where the revision began. */
static enum dl_rc write_left(struct sy_store *store, uint64_t first, uint64_t end, struct dl_buf *out,
                             struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc =
        prepare(store, "SELECT first, count FROM dropped WHERE first >= ? AND first < ? AND count > 0 ORDER BY first",
                &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(statement, SQL_INT(first), SQL_INT(end));
    size_t before = out->size;
    while (sqlite3_step(statement) == SQLITE_ROW && out->size - before < LEFT_BYTES_MAX - 32) {
        dl_buf_printf(out, "%s%" PRIu64 "+%" PRIu64, out->size > before ? "," : "", column_u64(statement, 0) - first,
                      column_u64(statement, 1));
    }
    return DL_OK;
}

static enum dl_rc write_history(struct sy_store *store, uint32_t revision, struct dl_buf *out, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    uint32_t count = 0;
    enum dl_rc rc = prepare(store,
                            "SELECT identity, first, lead(first) OVER (ORDER BY revision), revision FROM data"
                            " ORDER BY revision",
                            &statement, err);
    while (rc == DL_OK && sqlite3_step(statement) == SQLITE_ROW && column_u64(statement, 3) < revision) {
        uint64_t first = column_u64(statement, 1), end = column_u64(statement, 2);
        if (end > first) { /* Else nobody trained on it. */
            dl_buf_printf(out, "%s taken=%" PRIu64 " left=", (const char *)sqlite3_column_text(statement, 0),
                          end - first);
            rc = write_left(store, first, end, out, err);
            dl_buf_puts(out, ";");
            count++;
        }
    }
    if (count > REVISIONS_MAX) {
        dl_buf_clear(out);
    }
    return rc;
}

enum dl_rc sy_store_read_history(struct sy_store *store, uint32_t revision, char *out, size_t size, struct dl_err *err)
{
    struct dl_buf text;
    dl_buf_init(&text, size);
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = write_history(store, revision, &text, err);
    pthread_mutex_unlock(&store->lock);
    snprintf(out, size, "%s", text.failed || text.data == NULL ? "" : text.data);
    dl_buf_release(&text);
    return rc;
}
