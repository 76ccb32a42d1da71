/* Sends the states of the trainer's data iterators to shard 0, and asks for those of other learners. Owns
 * link->bookmarks. Pure except for malloc; the thread rule is that of link.h. */
#ifndef DL_WORKER_LINK_CORE_BOOKMARKS_H
#define DL_WORKER_LINK_CORE_BOOKMARKS_H

#include "worker/link/core/link.h"

#define WK_BOOKMARKS_BYTES_MAX (32u << 20) /* Beyond so many unsent bytes, the oldest bookmarks are dropped. */

/* Copies `state`, which has 1 to DL_WIRE_RECORD_MAX characters. False: no memory. */
bool wk_bookmarks_keep(struct wk_link *link, uint64_t key, uint64_t position, const char *state);
/* Asks for the bookmark of `key` that is nearest at or before `position`, in place of any earlier request. */
void wk_bookmarks_ask(struct wk_link *link, uint64_t key, uint64_t position);
/* Returns its state, valid until the next request. It is empty if there is none, and NULL until that is known. */
const char *wk_bookmarks_answer(const struct wk_link *link);

/* For the other modules of this folder. */
bool wk_bookmarks_send(struct wk_link *link, uint32_t shard, struct dl_wire_message *out); /* False: nothing is due. */
void wk_bookmarks_on_message(struct wk_link *link, uint32_t shard, const struct dl_wire_bookmark *bookmark);
void wk_bookmarks_on_lost(struct wk_link *link, uint32_t shard);
void wk_bookmarks_release(struct wk_link *link);

#endif
