/* Bookmarks in tape.db: the states of learners' data iterators, so that one learner continues where another was lost.
 *
 * A bookmark is what the reader `key` needs to open its data at a position of the ledger. That holds whoever trains on
 * the position and however often, so a rollback changes no bookmark. The store only decides which to keep: for every
 * position that is not counted, now or in a checkpoint, the nearest one at or before it. A missing bookmark makes a
 * learner reread data, and changes no result.
 *
 * Any thread may call these functions, and neither waits for a commit. */
#ifndef SY_STORE_BOOKMARKS_H
#define SY_STORE_BOOKMARKS_H

#include "common/buf.h"
#include "syncer/store/store.h"

#define SY_BOOKMARKS_WAITING_BYTES (32u << 20)

/* Copies a bookmark, which becomes durable with the next commit. DL_EFULL: too many wait for that. DL_ENOMEM. */
DL_MUST_CHECK enum dl_rc sy_store_keep_bookmark(struct sy_store *store, uint64_t key, uint64_t position,
                                                const struct dl_buf *state, struct dl_err *err);

/* Appends to `state` the durable bookmark of `key` that is nearest at or before `position`, if the job's present data
 * have one. */
DL_MUST_CHECK enum dl_rc sy_store_find_bookmark(struct sy_store *store, uint64_t key, uint64_t position,
                                                struct dl_buf *state, struct dl_err *err);

#endif
