/* dl_stream: bytes over a non-blocking TCP connection, plain or TLS 1.3. Owned by the network thread. */
#ifndef DL_COMMON_TRANSPORT_STREAM_H
#define DL_COMMON_TRANSPORT_STREAM_H

#include <netdb.h>
#include <openssl/ssl.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#include "common/auth/server_key.h"
#include "common/err.h"

struct dl_stream {
    int fd;           /* -1: closed. Owned. */
    SSL *ssl;         /* NULL: plain. Owned. */
    bool wants_write; /* TLS cannot go on before the socket takes bytes. */
    int low_water;    /* Bytes that must have come before the socket counts as readable; 0: one. */
};

/* Certificates for wss: `ca_file` NULL: the system's authorities; `cert_file`, `key_file` NULL: no client certificate.
 */
DL_MUST_CHECK enum dl_rc dl_tls_new(const char *ca_file, const char *cert_file, const char *key_file, SSL_CTX **out,
                                    struct dl_err *err);

/* For the side that is connected to: it shows the key that `seed` makes. */
DL_MUST_CHECK enum dl_rc dl_tls_server_new(const uint8_t seed[DL_SERVER_SEED_BYTES], SSL_CTX **out, struct dl_err *err);

/* Begins to connect to the first address from `*next` on for which that can begin, and moves `*next` behind it. DL_OK:
 * the socket is writable once there is an answer, for dl_stream_connected. DL_ENET: none is left, and `err` says why
 * the last one failed, or what it said before. `host`, `port`: for errors. */
DL_MUST_CHECK enum dl_rc dl_stream_connect(struct dl_stream *stream, struct addrinfo **next, const char *host,
                                           const char *port, struct dl_err *err);
/* Reads the answer to dl_stream_connect. DL_ENET: it was no, and the stream is closed. */
DL_MUST_CHECK enum dl_rc dl_stream_connected(struct dl_stream *stream, const char *host, const char *port,
                                             struct dl_err *err);

/* Sets options on a connected socket and takes it over; with `tls`, prepares a handshake that checks for `server`
 * (borrowed until the stream is closed), else for a certificate of `host`. */
DL_MUST_CHECK enum dl_rc dl_stream_open(struct dl_stream *stream, int fd, SSL_CTX *tls, const char *host,
                                        const struct dl_expected_server *server, struct dl_err *err);
/* Does the same for a connection that was accepted. */
DL_MUST_CHECK enum dl_rc dl_stream_accept(struct dl_stream *stream, int fd, SSL_CTX *tls, struct dl_err *err);
void dl_stream_close(struct dl_stream *stream);

/* DL_OK: done (at once when plain). DL_AGAIN: wait for the socket. */
DL_MUST_CHECK enum dl_rc dl_stream_handshake(struct dl_stream *stream, struct dl_err *err);

/* Reads up to `first_bytes` into `first` and what comes beyond into `second`; `first_bytes` may be 0. DL_OK: `*got` >
 * 0. DL_AGAIN: nothing now. DL_ENET: the connection is gone. */
DL_MUST_CHECK enum dl_rc dl_stream_read(struct dl_stream *stream, uint8_t *first, size_t first_bytes, uint8_t *second,
                                        size_t second_bytes, size_t *got, struct dl_err *err);
/* From now on the socket is readable when `bytes` >= 1 have come, or the peer has ended: so many must be certain to
 * come. A wish; the system takes less where its buffers are small. */
void dl_stream_wake_at(struct dl_stream *stream, size_t bytes);
/* Writes what the socket takes of `first`, then of `second`; either may have no bytes, not both. With TLS, of one of
 * them. What is offered again after DL_AGAIN begins with the same bytes, wherever they lie. */
DL_MUST_CHECK enum dl_rc dl_stream_write_two(struct dl_stream *stream, const uint8_t *first, size_t first_bytes,
                                             const uint8_t *second, size_t second_bytes, size_t *sent,
                                             struct dl_err *err);
DL_MUST_CHECK enum dl_rc dl_stream_write(struct dl_stream *stream, const uint8_t *bytes, size_t size, size_t *sent,
                                         struct dl_err *err);

#endif
