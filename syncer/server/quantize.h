/* Quantized updates: the deltas that learners share, and the mirrors of those on slow links. */
#ifndef SY_SERVER_QUANTIZE_H
#define SY_SERVER_QUANTIZE_H

#include "syncer/server/fragments.h"
#include "syncer/server/process.h"

/* Adapts the announcement of a version to the connection. Returns the frames to send, which may be a delta's, or NULL
 * when the update is no longer wanted. */
struct sy_frames *sy_quantize_begin(struct sy_conn *conn, struct sy_frames *frames, struct dl_wire_update *update);
/* Drops all deltas of a fragment but those of its newest `count` versions. */
void sy_deltas_keep(struct sy_held_fragment *fragment, uint32_t count);
/* Encodes chunk `sending_chunk` of a lossy update, after LWS_PRE bytes of room. Valid until the next call. */
uint8_t *sy_quantize_chunk(struct sy_conn *conn, size_t *size, bool *is_last);
void sy_mirrors_trim(struct sy_server *server); /* Frees the mirrors that are no longer needed. */
void sy_mirrors_free(struct sy_server *server);

#endif
