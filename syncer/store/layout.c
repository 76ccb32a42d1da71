/* Stores the job's tensor table, which carries the model's description (common/tensor/description.h).
 *
 * `layout` has the table of the newest versions. A resumed job may describe its model differently, and the checkpoints
 * from before must keep their description. So a table that is replaced moves to `earlier_layouts`, under the newest
 * checkpoint's id. A checkpoint has the first table at or after its id, or else the current one. */
#include "common/tape_db.h"
#include "syncer/store/internal.h"
#include "syncer/store/sql.h"

/* Keeps the current table if a checkpoint needs it, and drops the tables whose checkpoints are all gone. */
static const char retire_table[] =
    "INSERT INTO earlier_layouts SELECT newest, tensors FROM layout, (SELECT max(id) AS newest FROM checkpoints)"
    " WHERE newest > (SELECT coalesce(max(last_checkpoint), 0) FROM earlier_layouts);"
    "DELETE FROM earlier_layouts WHERE last_checkpoint NOT IN (SELECT coalesce((SELECT min(last_checkpoint)"
    " FROM earlier_layouts WHERE last_checkpoint >= id), 0) FROM checkpoints);";

enum dl_rc sy_store_layout_read(struct sy_store *store, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store, "SELECT kind, fragments, hash, tensors FROM layout", &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    int code = sqlite3_step(statement);
    if (code == SQLITE_DONE) {
        return DL_OK;
    }
    if (code != SQLITE_ROW) {
        return db_fail(store, "reading the layout", err);
    }
    int bytes = sqlite3_column_bytes(statement, 3);
    uint8_t *tensors = malloc(bytes == 0 ? 1 : (size_t)bytes);
    if (tensors == NULL) {
        return dl_err_set(err, DL_ENOMEM, "reading the layout: no memory");
    }
    free(store->tensors);
    store->tensors = tensors;
    memcpy(store->tensors, sqlite3_column_blob(statement, 3), (size_t)bytes);
    store->layout = (struct sy_store_layout){.kind = (enum dl_layout_kind)sqlite3_column_int(statement, 0),
                                             .fragments = (uint32_t)sqlite3_column_int(statement, 1),
                                             .hash = column_hex(statement, 2),
                                             .tensors = store->tensors,
                                             .tensors_bytes = (size_t)bytes};
    store->has_layout = true;
    store->layout_is_durable = true;
    return DL_OK;
}

enum dl_rc sy_store_layout_write(struct sy_store *store, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = exec(store, retire_table, "keeping the checkpoints' layout", err);
    rc = rc == DL_OK ? prepare(store, "INSERT OR REPLACE INTO layout VALUES(1, ?, ?, ?, ?)", &statement, err) : rc;
    if (rc == DL_OK) {
        SQL_BIND(statement, SQL_INT(store->layout.kind), SQL_INT(store->layout.fragments), SQL_HEX(store->layout.hash),
                 SQL_BLOB(store->layout.tensors, store->layout.tensors_bytes));
        rc = run(store, statement, "writing the layout", err);
    }
    return rc;
}

enum dl_rc sy_store_layout_roll_back(struct sy_store *store, uint64_t checkpoint, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = exec(store, retire_table, "keeping the checkpoints' layout", err);
    rc = rc == DL_OK ? prepare(store, "UPDATE layout SET tensors = " DL_TAPE_CHECKPOINT_TENSORS, &statement, err) : rc;
    if (rc == DL_OK) {
        SQL_BIND(statement, SQL_INT(checkpoint));
        rc = run(store, statement, "restoring the layout", err);
    }
    return rc == DL_OK ? sy_store_layout_read(store, err) : rc;
}
