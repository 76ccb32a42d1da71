/* Stores the bookmarks that learners send, and answers their requests. What fails here only makes a learner reread
 * data, so it is a warning. */
#include "syncer/server/bookmarks.h"

#include "common/wire/parts.h"
#include "syncer/server/admission.h"
#include "syncer/server/transmit.h"
#include "syncer/store/bookmarks.h"

#define QUEUED_BYTES_MAX (128u << 10) /* A connection with a longer queue is told that there is no bookmark. */

_Static_assert(DL_WIRE_RECORD_MAX + QUEUED_BYTES_MAX < SY_CONTROL_QUEUE_BYTES_MAX, "a bookmark fits the queue");

static void answer(struct sy_conn *conn, const struct dl_wire_bookmark *request)
{
    struct sy_server *server = conn->server;
    uint64_t position = server->admission->data.first + request->position;
    struct dl_buf state;
    struct dl_err err;
    dl_buf_init(&state, DL_WIRE_RECORD_MAX + 1);
    if (server->store != NULL && conn->control_bytes <= QUEUED_BYTES_MAX &&
        sy_store_find_bookmark(server->store, request->key, position, &state, &err) != DL_OK) {
        dl_warn_some("a learner rereads data learner=%u error=\"%s\"", conn->learner, err.text);
    }
    static struct dl_wire_message message; /* Static because it is large. Only the network thread uses it. */
    message.type = DL_WIRE_BOOKMARK;
    message.as.bookmark.key = request->key;
    message.as.bookmark.position = request->position;
    size_t sent = 0;
    do {
        sent = dl_parts_split(state.data, state.size, sent, &message.as.bookmark.part);
        sy_conn_send(conn, &message);
    } while (sent < state.size);
    dl_buf_release(&state);
}

/* Other learners hand the state to their loaders, which may unpickle it or open the files that it names. */
static bool is_trusted(const struct sy_conn *conn)
{
    return conn->server->spec->sync.trust == DL_TRUST_OPEN ? conn->learner == DL_OWNERS_LEARNER
                                                           : conn->credential.holder != DL_HOLDER_SITE;
}

enum dl_rc sy_bookmarks_on_message(struct sy_conn *conn, const struct dl_wire_bookmark *bookmark, struct dl_err *err)
{
    struct sy_server *server = conn->server;
    if (server->options->shard != 0) {
        return dl_err_set(err, DL_EPROTO, "bookmark: only for shard 0");
    }
    if (bookmark->part.size == 0) {
        answer(conn, bookmark);
        return DL_OK;
    }
    enum dl_rc rc = dl_parts_join(&conn->bookmark, &bookmark->part, err);
    if (rc != DL_OK) {
        return rc == DL_AGAIN ? DL_OK : rc;
    }
    uint64_t position = server->admission->data.first + bookmark->position;
    if (server->store != NULL && is_trusted(conn) &&
        sy_store_keep_bookmark(server->store, bookmark->key, position, &conn->bookmark, err) != DL_OK) {
        dl_warn_some("a replacement may reread data learner=%u error=\"%s\"", conn->learner, err->text);
    }
    dl_buf_release(&conn->bookmark);
    return DL_OK;
}
