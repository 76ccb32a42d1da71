/* dl_tape_db: the event tape of a syncer's state folder (docs/tape.md), for programs that look at a run from outside.
 * The syncer may write to it meanwhile. Reads files; one thread. */
#ifndef DL_COMMON_TAPE_DB_H
#define DL_COMMON_TAPE_DB_H

#include <sqlite3.h>

#include "common/err.h"
#include "common/spec/spec.h"
#include "common/sql.h"
#include "common/tensor/layout.h"

struct dl_tape_db {
    const char *folder; /* Borrowed: it holds tape.db. */
    sqlite3 *db;
};

/* Opens a tape of any supported schema without changing it. DL_ENOTFOUND: the folder has no tape; DL_EINVAL: its
 * schema is not supported. Whatever comes out, the tape may be closed afterwards. */
DL_MUST_CHECK enum dl_rc dl_tape_db_open(struct dl_tape_db *tape, const char *folder, struct dl_err *err);
/* The same with all of today's columns. That costs an older tape a copy, and needs a whole tape, not a snapshot. */
DL_MUST_CHECK enum dl_rc dl_tape_db_open_current(struct dl_tape_db *tape, const char *folder, struct dl_err *err);
void dl_tape_db_close(struct dl_tape_db *tape);

/* Prepares a query; sqlite3_step gives its rows. */
DL_MUST_CHECK enum dl_rc dl_tape_db_query(const struct dl_tape_db *tape, const char *sql, sqlite3_stmt **out,
                                          struct dl_err *err);
/* Turns the database's last error into ours. `what` says what was read, such as "events". */
enum dl_rc dl_tape_db_fail(const struct dl_tape_db *tape, const char *what, struct dl_err *err);

/* The job, as it was when the syncer last opened the folder. */
DL_MUST_CHECK enum dl_rc dl_tape_db_job(const struct dl_tape_db *tape, struct dl_spec **out, struct dl_err *err);
/* How the model's tensors are cut. DL_ENOTFOUND: nothing was committed yet; DL_EINVAL: this program
 * cuts them otherwise. */
DL_MUST_CHECK enum dl_rc dl_tape_db_layout(const struct dl_tape_db *tape, struct dl_layout **out, struct dl_err *err);

/* DL_EINVAL if shard `shard` of `spec` cannot continue from this tape. Opening the store writes to the folder, so
 * callers check first. */
DL_MUST_CHECK enum dl_rc dl_tape_db_check_job(const struct dl_tape_db *tape, const struct dl_spec *spec, uint32_t shard,
                                              struct dl_err *err);
/* Two of its rules, which the store applies again under its lock. `key` is "job" or "shard". */
DL_MUST_CHECK enum dl_rc dl_tape_check_owner(const char *folder, const char *key, const char *stored,
                                             const char *wanted, struct dl_err *err);
DL_MUST_CHECK enum dl_rc dl_tape_check_revision(uint32_t stored, uint32_t wanted, struct dl_err *err);

/* In a query of `layout`: the tensor table of the checkpoint whose id is bound to ?1 (syncer/store/layout.c). */
#define DL_TAPE_CHECKPOINT_TENSORS                                                                                     \
    "coalesce((SELECT e.tensors FROM earlier_layouts e WHERE last_checkpoint >= ?1 ORDER BY last_checkpoint), "        \
    "tensors)"

/* A query that finalizes itself at the end of its scope: DL_AUTO_QUERY *row = NULL; */
#define DL_AUTO_QUERY __attribute__((cleanup(dl_tape_db_finalize))) sqlite3_stmt
void dl_tape_db_finalize(sqlite3_stmt **query);

#endif
