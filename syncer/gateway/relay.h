/* sy_relay: the I/O of one gateway connection, between a client and a shard. Each side is plain or TLS.
 *
 * Calls block the connection's own thread. They return false when the connection broke or its deadline passed. */
#ifndef SY_GATEWAY_RELAY_H
#define SY_GATEWAY_RELAY_H

#include <stdbool.h>
#include <stdint.h>

#include "common/auth/server_key.h"
#include "common/net/http.h"
#include "syncer/gateway/bond.h"

#define SY_SIDE_BYTES 65536

struct sy_side {
    int fd;               /* Non-blocking; -1: none. */
    int spare_fd;         /* See sy_side_reserve; -1: none. */
    int cancel_fd;        /* Ends every wait once it is readable. */
    struct sy_bond *bond; /* Not NULL: it has taken the connection over, and `fd` only refers to the same socket. */
    SSL *ssl;             /* NULL: plain. */
    int64_t deadline_ns;
    short events; /* What the blocked reads and writes wait for. */
    bool has_ended;
    size_t sent, size; /* `bytes` came from this side, and the other side has taken `sent` of them. */
    char bytes[SY_SIDE_BYTES + 1];
};

/* Performs the TLS handshake if the client begins one. */
bool sy_side_accept(struct sy_side *client, SSL_CTX *tls);
/* `tls` NULL: plain. */
bool sy_side_connect(struct sy_side *shard, const char *host, const char *port, SSL_CTX *tls,
                     const struct dl_expected_server *expected);
/* Reads until `bytes`, which is then zero-terminated, holds an HTTP head. */
bool sy_side_read_head(struct sy_side *side);
bool sy_side_write(struct sy_side *side, const char *bytes, size_t size);
/* Gets the descriptor for sy_side_hand_over, which then cannot fail for lack of one. */
bool sy_side_reserve(struct sy_side *client);
/* Makes the connection a member of the bond. The client has sent nothing beyond its request. */
bool sy_side_hand_over(struct sy_side *client, struct sy_bond *bond);
/* Waits briefly for the peer to close, because closing with unread input would discard unsent output. */
void sy_side_finish(struct sy_side *side);
void sy_side_close(struct sy_side *side);

/* Forwards the response whose head the shard has sent. After an upgrade it copies both ways until one side ends. */
void sy_relay(struct sy_side *client, struct sy_side *shard, const struct dl_http_head *head);

#endif
