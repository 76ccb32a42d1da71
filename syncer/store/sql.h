/* Small helpers for SQLite, for the sources of this folder that write or read tape.db. */
#ifndef SY_STORE_SQL_H
#define SY_STORE_SQL_H

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/os/disk.h"
#include "common/sql.h"
#include "syncer/store/internal.h"

/* Turns the database's last error into ours. `what` says what was attempted. DL_EFULL alone promises that nothing was
 * written: a sync may fail for lack of room, too, and what it was for may turn up after a crash. Of a transaction that
 * could not be committed SQLite does not tell the system's error, so callers set errno to 0 first. */
static inline enum dl_rc db_fail(struct sy_store *store, const char *what, struct dl_err *err)
{
    int reason = errno;
    int code = sqlite3_errcode(store->db);
    enum dl_rc rc = DL_EIO;
    if ((code & 0xff) == SQLITE_FULL) {
        rc = DL_EFULL;
    } else if ((code & 0xff) == SQLITE_CORRUPT || (code & 0xff) == SQLITE_NOTADB) {
        rc = DL_ECORRUPT;
    } else if ((code & 0xff) == SQLITE_NOMEM) {
        rc = DL_ENOMEM;
    }
    if (((code & 0xff) == SQLITE_IOERR || (code & 0xff) == SQLITE_FULL) && dl_disk_is_full(reason)) {
        return dl_err_errno(err, rc, reason, "%s in %s/tape.db", what, store->dir);
    }
    const char *hint =
        (code & 0xff) == SQLITE_BUSY ? " (another syncer has this folder locked and does not go on)" : "";
    return dl_err_set(err, rc, "%s in %s/tape.db: %s%s", what, store->dir, sqlite3_errmsg(store->db), hint);
}

static inline enum dl_rc exec(struct sy_store *store, const char *sql, const char *what, struct dl_err *err)
{
    errno = 0;
    return sqlite3_exec(store->db, sql, NULL, NULL, NULL) == SQLITE_OK ? DL_OK : db_fail(store, what, err);
}

static inline void finalize(sqlite3_stmt **statement)
{
    sqlite3_finalize(*statement);
}
/* A statement that finalizes itself at the end of its scope. */
#define AUTO_STATEMENT __attribute__((cleanup(finalize))) sqlite3_stmt

static inline uint64_t column_hex(sqlite3_stmt *statement, int column)
{
    const char *text = (const char *)sqlite3_column_text(statement, column);
    return text == NULL ? 0 : strtoull(text, NULL, 16);
}

static inline uint64_t column_u64(sqlite3_stmt *statement, int column)
{
    return (uint64_t)sqlite3_column_int64(statement, column);
}

static inline enum dl_rc prepare(struct sy_store *store, const char *sql, sqlite3_stmt **out, struct dl_err *err)
{
    return sqlite3_prepare_v2(store->db, sql, -1, out, NULL) == SQLITE_OK ? DL_OK
                                                                          : db_fail(store, "preparing a query", err);
}

/* Runs a statement that returns no rows, and makes it ready to be bound again. */
static inline enum dl_rc run(struct sy_store *store, sqlite3_stmt *statement, const char *what, struct dl_err *err)
{
    errno = 0;
    int code = sqlite3_step(statement);
    enum dl_rc rc = code == SQLITE_DONE ? DL_OK : db_fail(store, what, err);
    sqlite3_reset(statement);
    return rc;
}

/* Runs statements that are separated by semicolons, each with these values. */
static inline enum dl_rc run_each(struct sy_store *store, const char *sql, const struct dl_sql_value *values,
                                  const char *what, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    while (rc == DL_OK && *sql != 0) {
        AUTO_STATEMENT *statement = NULL;
        if (sqlite3_prepare_v2(store->db, sql, -1, &statement, &sql) != SQLITE_OK) {
            return db_fail(store, "preparing a query", err);
        }
        dl_sql_bind(statement, values);
        rc = run(store, statement, what, err);
    }
    return rc;
}

static inline enum dl_rc read_number(struct sy_store *store, const char *sql, uint64_t *out, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store, sql, &statement, err);
    if (rc == DL_OK && sqlite3_step(statement) != SQLITE_ROW) {
        rc = db_fail(store, "reading a sum", err);
    }
    if (rc == DL_OK) {
        *out = column_u64(statement, 0);
    }
    return rc;
}

#endif
