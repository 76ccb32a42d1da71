/* dl_serve: a small HTTP server for probes and metrics: GET and HEAD, one answer a connection.
 *
 * It answers however many others connect and say nothing, or read nothing: at most DL_SERVE_CONNECTIONS_MAX connections
 * are open (conn_limit.h chooses who has to go), a request's head has DL_SERVE_HEAD_MS to arrive, an answer
 * DL_SERVE_ANSWER_MS to be taken, and all answers together DL_SERVE_BYTES_MAX: for those of dl_serve_finish the oldest
 * ones make room.
 *
 * It has no thread of its own: its owner waits until dl_serve_fd is readable and then calls dl_serve_turn. */
#ifndef DL_COMMON_SERVE_H
#define DL_COMMON_SERVE_H

#include "common/buf.h"
#include "common/net/http.h"

#define DL_SERVE_CONNECTIONS_MAX 128
#define DL_SERVE_HEAD_MAX 8192 /* Bytes of a request's head. */
#define DL_SERVE_HEAD_MS 2000
#define DL_SERVE_ANSWER_MS 10000
#define DL_SERVE_BODY_MAX (16u << 20)
#define DL_SERVE_BYTES_MAX (64u << 20)
#define DL_SERVE_SMALL_MAX 4096 /* Answers up to this size do not count for DL_SERVE_BYTES_MAX. */

struct dl_answer {
    int status;               /* 200 at first. */
    const char *content_type; /* "text/plain; charset=utf-8" at first; a constant. */
    const char *headers; /* More lines of the head, each with "\r\n"; "" at first. They stay until it is answered. */
    struct dl_buf body;  /* Empty at first; the server's. */
    const char *query;   /* What follows the `?` of the request's target; "": nothing. */
    const struct dl_http_head *request;
};

/* Answers a request for `path` (without its query), within dl_serve_turn. Returns false when the answer takes time: the
 * owner then calls dl_serve_finish. */
typedef bool (*dl_serve_handler)(void *context, const char *path, struct dl_answer *answer);

struct dl_serve; /* Opaque. */

/* Serves connections of `listener`, a non-blocking socket that listens, and owns it from now on, also on failure.
 * DL_ENOMEM, or DL_EIO: no descriptors. */
DL_MUST_CHECK enum dl_rc dl_serve_new(int listener, dl_serve_handler handler, void *context, struct dl_serve **out,
                                      struct dl_err *err);
void dl_serve_free(struct dl_serve *serve); /* NULL is fine. */
int dl_serve_fd(const struct dl_serve *serve);
int dl_serve_listener(const struct dl_serve *serve);
void dl_serve_turn(struct dl_serve *serve);
/* Answers all requests for `path` that wait. `body` is copied; NULL: there is none, and the answer is 503. */
void dl_serve_finish(struct dl_serve *serve, const char *path, const char *content_type, const char *body);

#endif
