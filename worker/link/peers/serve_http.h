/* wk_serve_http: the little of HTTP/1.1 that a learner's state server speaks: GET of three resources,
 * with a range of bytes.
 *
 *     GET /v1/state              the manifest (manifest.h) of a snapshot, made when it is asked for
 *     GET /v1/state/<id>         its data; <id> in 16 hexadecimal digits; `Range: bytes=first-last` or `first-`
 *     GET /v1/state/<limit>/<n>  window <n> (window.h, decimal) for a size limit in 16 hexadecimal digits
 *
 * With `Diloco-Windows: 1`, a learner that streams its state answers with a manifest of windows, and makes no snapshot.
 *
 * Pure. */
#ifndef DL_WORKER_LINK_PEERS_SERVE_HTTP_H
#define DL_WORKER_LINK_PEERS_SERVE_HTTP_H

#include "common/net/http.h"

#define WK_HTTP_HEAD_MAX 4096            /* Bytes of a request's or an answer's head. */
#define WK_HTTP_OPTIONS "Diloco-Options" /* Without it, a peer of 0.8.0 omits the optional part of its state. */
#define WK_HTTP_WINDOWS "Diloco-Windows"
#define WK_HTTP_STREAM_SECONDS 7200 /* How long a stream of windows may last. */

struct wk_http_request {
    bool manifest; /* Else the data of snapshot `id`. */
    uint64_t id;
    bool is_window; /* Window number `window` for the size limit `id`. */
    uint64_t window;
    bool ranged, open; /* `open`: to the end; `last` is then UINT64_MAX. */
    uint64_t first, last;
    bool close;         /* Connection: close. */
    bool takes_windows; /* WK_HTTP_WINDOWS is set. */
    uint64_t joiner;    /* Whom its ticket is for. */
};

/* Reads a head of `size` bytes. 200: `*out` says what is wanted; otherwise the status to refuse it with. `key` checks
 * the ticket that the request shows (common/auth/ticket.h); `now` is in seconds since 1970. */
int wk_http_request_parse(const char *text, size_t size, const char *key, uint64_t now, struct wk_http_request *out);

struct wk_http_answer {
    int status;
    uint64_t length;       /* Content-Length */
    uint64_t first, total; /* Content-Range, of status 206. */
    bool close;
};

/* Reads an answer's head. False: it is none that this client can use. */
bool wk_http_answer_parse(const char *text, size_t size, struct wk_http_answer *out);

#endif
