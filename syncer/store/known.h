/* Reads what a state folder knows of the job's checkpoints (good.h): those in its tape.db, and those in the bucket.
 *
 * The uploader describes the bucket's checkpoints in a file of the state folder, so that a list or a verdict needs no
 * request. The file goes along with every upload, which is how a replacement syncer learns of older checkpoints.
 * Works on any connection, also to an older schema. Does I/O. */
#ifndef SY_STORE_KNOWN_H
#define SY_STORE_KNOWN_H

#include <sqlite3.h>

#include "common/err.h"
#include "syncer/store/good.h"

#define SY_KNOWN_FILE "bucket-checkpoints.json"

/* Keys of the table `meta`. The last one is followed by the id of a checkpoint that a user has removed. */
#define SY_META_CONFIRMED "confirmed_checkpoint"
#define SY_META_FINISHED "finished_checkpoint"
#define SY_META_REMOVED "removed_checkpoint."

/* `db` is the database of the state folder `dir`. The verdicts are current, and `retention.good` is left at 0. */
DL_MUST_CHECK enum dl_rc sy_known_read(sqlite3 *db, const char *dir, struct sy_known *out, struct dl_err *err);
/* The same with a connection of its own. DL_ENOTFOUND: the folder has no state. */
DL_MUST_CHECK enum dl_rc sy_known_read_folder(const char *dir, struct sy_known *out, struct dl_err *err);
/* Whether the folder has the file, undamaged. A new volume has none until its bucket has been read. */
bool sy_known_is_listed(const char *dir);
/* Reads again which checkpoints the bucket has. A file that is missing or damaged lists none. */
void sy_known_read_bucket(const char *dir, struct sy_known *known);
/* Replaces the file if it differs. */
DL_MUST_CHECK enum dl_rc sy_known_write_bucket(const char *dir, const struct sy_known *known, bool *has_changed,
                                               struct dl_err *err);

#endif
