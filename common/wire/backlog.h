/* dl_backlog: the newest messages that one side of a session has sent, so that it can send them again after a cut
 * (docs/protocol.md, "Resuming a session").
 *
 * Nothing is acknowledged while the connection lasts. The backlog simply keeps more than the sockets and proxies on the
 * way hold. Pure except for malloc; one thread at a time. */
#ifndef DL_COMMON_WIRE_BACKLOG_H
#define DL_COMMON_WIRE_BACKLOG_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define DL_BACKLOG_BYTES (16u << 20) /* Linux's default send and receive buffers of one hop add up to 10 MiB. */
#define DL_BACKLOG_ROOM 16           /* Before each message, for a WebSocket header. */

struct dl_kept_message {
    struct dl_kept_message *next;
    size_t size;
    uint8_t bytes[]; /* DL_BACKLOG_ROOM bytes, then the message. */
};

struct dl_backlog { /* Zeroed: it counts messages, and keeps none. */
    bool keeps;
    uint64_t sent, kept; /* Messages ever added, and how many of the newest are here. */
    size_t bytes;
    struct dl_kept_message *first, *last;
    struct dl_kept_message *again; /* The next one to send again; NULL: none. */
};

void dl_backlog_release(struct dl_backlog *backlog); /* It is as if zeroed afterwards. */
/* Adds a message that lies in two pieces. Not while messages are to be sent again. Without memory it forgets all. */
void dl_backlog_add(struct dl_backlog *backlog, const uint8_t *head, size_t head_bytes, const uint8_t *rest,
                    size_t rest_bytes);
/* The peer has received so many messages; the others are to be sent again. False: they are not all here. */
bool dl_backlog_rewind(struct dl_backlog *backlog, uint64_t received);
/* The next message to send again, valid until the backlog is added to or rewound; NULL: none. */
uint8_t *dl_backlog_next(struct dl_backlog *backlog, size_t *size);

#endif
