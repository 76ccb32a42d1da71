/* sy_receive: turns the bytes of a connection into checked protocol messages.
 *
 * The WebSocket parser (common/wire/ws.h) delivers messages in pieces that may end anywhere. Control messages are
 * collected in a buffer, verified and decoded; the type in a message's header limits its size before memory is
 * allocated for it. The data of a CHUNK go to a place that the sink names. They can be received there without a
 * copy (see placed.h) and are hashed piece by piece while they are in the cache. One WebSocket message must hold
 * exactly one protocol message.
 *
 * Pure except for malloc; one thread at a time. */
#ifndef DL_SYNCER_NET_RECEIVE_H
#define DL_SYNCER_NET_RECEIVE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/err.h"
#include "common/hash/content.h"
#include "common/wire/wire.h"

/* What is done with the messages. A callback that fails ends the connection; DL_EPROTO when it is the peer's fault. */
struct sy_receive_sink {
    void *context;
    /* The header and prefix of a CHUNK are there. The callback sets `*into` to the place for `bytes` bytes of data, or
     * to NULL to drop them. */
    enum dl_rc (*chunk_begin)(void *context, uint64_t transfer, uint64_t offset, uint32_t bytes, uint8_t **into,
                              struct dl_err *err);
    /* All data of the chunk are in place; `data` is NULL when they were dropped. `intact`: the checksum matches (always
     * true for dropped data). */
    enum dl_rc (*chunk_end)(void *context, uint64_t transfer, const uint8_t *data, uint32_t bytes, bool intact,
                            struct dl_err *err);
    /* A control message was verified and decoded. `message` is valid during the call only. */
    enum dl_rc (*control)(void *context, const struct dl_wire_message *message, struct dl_err *err);
    /* The header of a message is there, and nothing has been allocated for it yet. DL_OK accepts the message. */
    enum dl_rc (*admit)(void *context, enum dl_wire_type type, struct dl_err *err);
};

struct sy_receive {          /* Needs the alignment of dl_leaves. */
    struct dl_leaves leaves; /* Hash state of the chunk under way. */
    uint8_t header[DL_WIRE_HEADER_BYTES];
    uint32_t header_have;
    struct dl_wire_header decoded;
    uint8_t prefix[DL_WIRE_CHUNK_PREFIX_BYTES];
    uint32_t prefix_have;
    uint32_t body_have; /* Bytes of the control payload, or of the chunk's data, that are there so far. */
    bool chunk_begun;
    uint8_t *into;          /* Where the chunk's data go, as the sink said; NULL: they are dropped. */
    uint8_t *payload;       /* Buffer for control messages, owned. */
    uint32_t payload_bytes; /* Allocated size of `payload`. */
};

void sy_receive_init(struct sy_receive *receive); /* Before the first message. */
void sy_receive_release(struct sy_receive *receive);

/* Takes the next `size` bytes of a message; `last` tells that they end the WebSocket message. Control
 * messages are decoded to `scratch`. DL_EPROTO: the text says what the peer did wrong. After any failure
 * the connection must be closed. */
DL_MUST_CHECK enum dl_rc sy_receive_feed(struct sy_receive *receive, const struct sy_receive_sink *sink,
                                         struct dl_wire_message *scratch, const uint8_t *bytes, size_t size, bool last,
                                         struct dl_err *err);

/* Returns how many data bytes of the current chunk are still to come; 0: no chunk's data come next. The caller may
 * receive them to `*at` itself instead of feeding them (NULL: they are to be dropped), and then reports them with
 * sy_receive_placed. */
size_t sy_receive_direct(const struct sy_receive *receive, uint8_t **at);
void sy_receive_placed(struct sy_receive *receive, size_t bytes);

/* Drops the rest of the current chunk, because its buffer is about to be freed. */
void sy_receive_drop_chunk(struct sy_receive *receive);
bool sy_receive_is_in_transfer(const struct sy_receive *receive, uint64_t transfer); /* The current chunk is of it. */

#endif
