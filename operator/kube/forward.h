/* op_forward: one GET to a port of a pod through pods/portforward, which needs no route from the API server to the pod.
 *
 * The API server and the kubelet pass a WebSocket with the subprotocol v4.channel.k8s.io on to the container runtime,
 * which connects to the port from inside the pod. The first byte of each message names a channel: 0 carries the TCP
 * stream and 1 an error text. The server begins both channels with the port number, in two bytes.
 *
 * This is the protocol alone: bytes go in and out, and client_forward.c moves them. Owner's thread. */
#ifndef OP_KUBE_FORWARD_H
#define OP_KUBE_FORWARD_H

#include "common/buf.h"
#include "common/wire/ws.h"

#define OP_FORWARD_PROTOCOL "v4.channel.k8s.io"
#define OP_FORWARD_RANDOM_BYTES 20 /* The handshake's key, and a mask. */

struct op_forward_options {
    const char *host, *target; /* They address the API server. */
    const char *headers;       /* More lines for it, each with "\r\n". */
    const char *page;          /* The target of the request to the pod. Borrowed until the release. */
    size_t body_bytes_max;
    uint8_t random[OP_FORWARD_RANDOM_BYTES];
};

struct op_forward {
    struct dl_buf out; /* Bytes to send. The caller clears it once they are sent. */
    bool is_upgraded;  /* The API server and the kubelet have accepted the WebSocket. */
    /* After DL_OK: the pod's response, or the one with which they refused. `body` is zero-terminated. */
    unsigned status;
    const char *body;
    size_t body_bytes;
    /* Private. */
    const char *page;
    uint8_t mask[4];
    struct dl_ws_parser parser;
    int channel;             /* The current message's; -1 between messages. */
    struct dl_buf handshake; /* The API server's response. */
    struct dl_buf channels[2];
};

void op_forward_init(struct op_forward *forward, const struct op_forward_options *options);
void op_forward_release(struct op_forward *forward);

/* Takes received bytes, which it may change; `size` 0 says that the connection has ended. DL_AGAIN: the response is not
 * complete yet. DL_ENET: it never will be. DL_EPROTO: it is malformed or too large. */
DL_MUST_CHECK enum dl_rc op_forward_take(struct op_forward *forward, uint8_t *bytes, size_t size, struct dl_err *err);

#endif
