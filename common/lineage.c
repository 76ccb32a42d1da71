/* The queries that derive a state folder's lineage from its event tape (see lineage.h). */
#include "common/lineage.h"

/* Runs a query for one integer, with `argument` as its parameter if it has one. NULL counts as 0. */
static enum dl_rc query_number(const struct dl_tape_db *tape, const char *sql, uint64_t argument, uint64_t *out,
                               struct dl_err *err)
{
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc = dl_tape_db_query(tape, sql, &row, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(row, SQL_INT(argument));
    if (sqlite3_step(row) != SQLITE_ROW) {
        return dl_tape_db_fail(tape, "the lineage", err);
    }
    *out = (uint64_t)sqlite3_column_int64(row, 0);
    return DL_OK;
}

/* Epochs are consecutive, except that a restore skips some. A failover does too, so it records the run. */
enum dl_rc dl_lineage_run(const struct dl_tape_db *tape, uint64_t *out, struct dl_err *err)
{
    return query_number(tape,
                        "SELECT coalesce((SELECT CAST(value AS INTEGER) FROM meta WHERE key = 'run'),"
                        " (SELECT opened_ns FROM epochs WHERE epoch - 1 NOT IN (SELECT epoch FROM epochs)"
                        " ORDER BY epoch DESC LIMIT 1))",
                        0, out, err);
}

enum dl_rc dl_lineage_latest(const struct dl_tape_db *tape, uint64_t *out, struct dl_err *err)
{
    return query_number(tape, "SELECT (SELECT opened_ns FROM epochs ORDER BY epoch DESC LIMIT 1)", 0, out, err);
}

enum dl_rc dl_lineage_includes(const struct dl_tape_db *tape, uint64_t opening, bool *out, struct dl_err *err)
{
    uint64_t found = 0;
    enum dl_rc rc = query_number(tape, "SELECT EXISTS(SELECT 1 FROM epochs WHERE opened_ns = ?)", opening, &found, err);
    *out = found != 0;
    return rc;
}

enum dl_rc dl_lineage_was_rolled_back(const struct dl_tape_db *tape, bool *out, struct dl_err *err)
{
    uint64_t found = 0;
    enum dl_rc rc = query_number(tape,
                                 "SELECT EXISTS(SELECT 1 FROM events WHERE kind = 'rolled_back')"
                                 " OR EXISTS(SELECT 1 FROM meta WHERE key = 'rolled_back')",
                                 0, &found, err);
    *out = found != 0;
    return rc;
}
