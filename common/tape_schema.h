/* dl_tape_schema: the tables of tape.db (docs/tape.md), defined by an ordered list of migrations. A new database runs
 * the whole list and an old one runs the rest of it, so both end up with the same tables. Does I/O; one thread. */
#ifndef DL_COMMON_TAPE_SCHEMA_H
#define DL_COMMON_TAPE_SCHEMA_H

#include <sqlite3.h>

#include "common/err.h"

/* The schema number versions the whole state folder, including the files and blobs that the database refers to. */
#define DL_TAPE_SCHEMA 13
#define DL_TAPE_SCHEMA_OLDEST 3 /* Earlier schemas used another content hash. */
/* The oldest schema that has everything that readers (tape_db.h) query. They read older tapes from a migrated copy. */
#define DL_TAPE_SCHEMA_READABLE 4
#define DL_TAPE_SCHEMA_NONE 0 /* The database has no tables yet. */

/* Reads the schema number; -1 if it is missing or malformed. Returns an SQLite result code. */
DL_MUST_CHECK int dl_tape_schema_read(sqlite3 *db, int *schema);

/* DL_EINVAL if this program cannot open `schema`. `folder` is for the message. */
DL_MUST_CHECK enum dl_rc dl_tape_schema_check(int schema, const char *folder, struct dl_err *err);

/* Migrates from `schema`, which has passed the check, to DL_TAPE_SCHEMA. Call it inside a transaction: a kill then
 * leaves either the old database or the new one. Returns an SQLite result code. */
DL_MUST_CHECK int dl_tape_schema_migrate(sqlite3 *db, int schema);
/* The same, but stops at the schema `target`. Tests make the database of an earlier version with it. */
DL_MUST_CHECK int dl_tape_schema_migrate_to(sqlite3 *db, int schema, int target);

#endif
