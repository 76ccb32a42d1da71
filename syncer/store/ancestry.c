/* Follows a checkpoint's versions back through earlier rollbacks (see ancestry.h). */
#include "syncer/store/ancestry.h"

#include "common/mem.h"
#include "syncer/store/sql.h"

static enum dl_rc add_stretch(struct sy_store *store, uint32_t fragment, uint64_t low, uint64_t high,
                              struct dl_err *err)
{
    return run_each(store, "INSERT INTO temp.surviving VALUES(?, ?, ?)",
                    SQL_VALUES(SQL_INT(fragment), SQL_INT(low), SQL_INT(high)), "noting what survives", err);
}

/* Some versions repeat an older one, because a file was damaged or the job was rolled back. Finds the newest of these
 * up to `version` (`*made`) and the version that it repeats (`*source`). 0: there is none. */
static enum dl_rc find_source(struct sy_store *store, uint32_t fragment, uint64_t version, uint64_t *made,
                              uint64_t *source, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    *made = *source = 0;
    enum dl_rc rc =
        prepare(store,
                "SELECT r.version, coalesce((SELECT max(o.version) FROM commits o WHERE o.fragment = r.fragment"
                " AND o.version < r.version AND o.hash = r.hash AND o.round = r.round), 0)"
                " FROM commits r WHERE r.fragment = ? AND r.version <= ? AND r.recovered = 1"
                " ORDER BY r.version DESC LIMIT 1",
                &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(statement, SQL_INT(fragment), SQL_INT(version));
    int code = sqlite3_step(statement);
    if (code == SQLITE_ROW) {
        *made = column_u64(statement, 0);
        *source = column_u64(statement, 1);
    }
    return code == SQLITE_ROW || code == SQLITE_DONE ? DL_OK : db_fail(store, "following a version back", err);
}

/* Notes the versions from which this one came. These are not simply all older ones: an earlier roll-back has left some
 * behind. For example, after version 5 a roll-back repeated version 3 as version 6:
 *
 *   1 - 2 - 3 - 4 - 5
 *           |
 *           6 - 7        the history of 7 is 1 to 3, 6 and 7 */
static enum dl_rc note_history(struct sy_store *store, uint32_t fragment, uint64_t version, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    while (rc == DL_OK && version > 0) {
        uint64_t made = 0, source = 0;
        rc = find_source(store, fragment, version, &made, &source, err);
        if (rc == DL_OK) {
            rc = add_stretch(store, fragment, DL_MAX(made, UINT64_C(1)), version, err);
        }
        version = source;
    }
    return rc;
}

enum dl_rc sy_store_note_ancestors(struct sy_store *store, uint64_t checkpoint, struct dl_err *err)
{
    AUTO_STATEMENT *pinned = NULL;
    enum dl_rc rc = exec(store,
                         "CREATE TEMP TABLE IF NOT EXISTS surviving(fragment INTEGER, low INTEGER, high INTEGER);"
                         "DELETE FROM temp.surviving;",
                         "noting what survives", err);
    rc = rc == DL_OK ? prepare(store, "SELECT fragment, version FROM checkpoint_fragments WHERE id = ?", &pinned, err)
                     : rc;
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(pinned, SQL_INT(checkpoint));
    int code = sqlite3_step(pinned);
    for (; rc == DL_OK && code == SQLITE_ROW; code = sqlite3_step(pinned)) {
        rc = note_history(store, (uint32_t)column_u64(pinned, 0), column_u64(pinned, 1), err);
    }
    return rc != DL_OK || code == SQLITE_DONE ? rc : db_fail(store, "reading a checkpoint", err);
}
