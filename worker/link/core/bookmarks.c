/* Queues the trainer's bookmarks for shard 0, and keeps its one request for another learner's (bookmarks.h). */
#include "worker/link/core/bookmarks.h"

#include <stdlib.h>
#include <string.h>

#include "common/wire/parts.h"
#include "worker/link/core/conn.h"

struct wk_bookmark {
    struct wk_bookmark *next;
    uint64_t key, position;
    size_t size;
    char state[];
};

static void drop_oldest(struct wk_bookmarks *all)
{
    struct wk_bookmark *oldest = all->first;
    all->first = oldest->next;
    all->bytes -= sizeof *oldest + oldest->size;
    all->sent = 0;
    free(oldest);
}

bool wk_bookmarks_keep(struct wk_link *link, uint64_t key, uint64_t position, const char *state)
{
    struct wk_bookmarks *all = &link->bookmarks;
    size_t size = strlen(state);
    struct wk_bookmark *bookmark = malloc(sizeof *bookmark + size);
    if (bookmark == NULL) {
        return false;
    }
    *bookmark = (struct wk_bookmark){.key = key, .position = position, .size = size};
    memcpy(bookmark->state, state, size); /* NOLINT(bugprone-not-null-terminated-result): `size` is kept. */
    while (all->first != NULL && all->bytes + sizeof *bookmark + size > WK_BOOKMARKS_BYTES_MAX) {
        drop_oldest(all);
    }
    *(all->first == NULL ? &all->first : &all->last->next) = bookmark;
    all->last = bookmark;
    all->bytes += sizeof *bookmark + size;
    return true;
}

void wk_bookmarks_ask(struct wk_link *link, uint64_t key, uint64_t position)
{
    struct wk_bookmarks *all = &link->bookmarks;
    dl_buf_release(&all->answer);
    all->request = WK_REQUEST_DUE;
    all->key = key;
    all->position = position;
}

const char *wk_bookmarks_answer(const struct wk_link *link)
{
    const struct wk_bookmarks *all = &link->bookmarks;
    if (all->request == WK_REQUEST_NONE) {
        return all->answer.data != NULL ? all->answer.data : "";
    }
    bool is_over = link->conns[0].stopped || link->ending.leaving || link->ending.outcome.end != WK_END_NONE;
    return is_over ? "" : NULL;
}

bool wk_bookmarks_send(struct wk_link *link, uint32_t shard, struct dl_wire_message *out)
{
    struct wk_bookmarks *all = &link->bookmarks;
    if (shard != 0 || (all->request != WK_REQUEST_DUE && all->first == NULL)) {
        return false;
    }
    out->type = DL_WIRE_BOOKMARK;
    if (all->request == WK_REQUEST_DUE) {
        all->request = WK_REQUEST_SENT;
        out->as.bookmark = (struct dl_wire_bookmark){.key = all->key, .position = all->position};
        return true;
    }
    out->as.bookmark.key = all->first->key;
    out->as.bookmark.position = all->first->position;
    all->sent = dl_parts_split(all->first->state, all->first->size, all->sent, &out->as.bookmark.part);
    if (all->sent == all->first->size) {
        drop_oldest(all);
    }
    return true;
}

void wk_bookmarks_on_message(struct wk_link *link, uint32_t shard, const struct dl_wire_bookmark *bookmark)
{
    struct wk_bookmarks *all = &link->bookmarks;
    if (shard != 0 || all->request != WK_REQUEST_SENT || bookmark->key != all->key ||
        bookmark->position != all->position || bookmark->part.offset != all->answer.size) {
        return; /* It answers a request that the trainer has given up. */
    }
    struct dl_err err;
    enum dl_rc rc = dl_parts_join(&all->answer, &bookmark->part, &err);
    if (rc == DL_OK) {
        all->request = WK_REQUEST_NONE;
    } else if (rc != DL_AGAIN) {
        wk_close(link, shard, "%s%.200s", rc == DL_EPROTO ? "protocol error: " : "", err.text);
    }
}

void wk_bookmarks_on_lost(struct wk_link *link, uint32_t shard)
{
    struct wk_bookmarks *all = &link->bookmarks;
    if (shard != 0) {
        return;
    }
    all->sent = 0;
    if (all->request == WK_REQUEST_SENT) {
        wk_bookmarks_ask(link, all->key, all->position);
    }
}

void wk_bookmarks_release(struct wk_link *link)
{
    while (link->bookmarks.first != NULL) {
        drop_oldest(&link->bookmarks);
    }
    dl_buf_release(&link->bookmarks.answer);
}
