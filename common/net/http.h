/* dl_http: parses the head of an HTTP/1 request or response with llhttp. Pure; any thread; no allocation. */
#ifndef DL_COMMON_NET_HTTP_H
#define DL_COMMON_NET_HTTP_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/err.h"

#define DL_HTTP_SWITCHING 101 /* The status that accepts a WebSocket. */

enum dl_http_kind { DL_HTTP_REQUEST, DL_HTTP_RESPONSE };

struct dl_http_head {
    enum dl_http_kind kind;
    const char *text; /* Borrowed from the caller, like `target`. */
    size_t bytes;     /* With the empty line that ends it. */
    const char *method, *target;
    size_t target_bytes;
    unsigned status;
    bool is_1_1;
    bool has_length, has_encoding; /* Content-Length, Transfer-Encoding. */
    uint64_t length;               /* 0 without Content-Length. */
    bool closes, upgrades;         /* The tokens of Connection. */
};

/* The size of the head that `text` begins with; 0: it is not complete yet. */
size_t dl_http_head_bytes(const char *text, size_t size);

/* DL_AGAIN: the head is not complete. DL_EPROTO: it is malformed; `bytes`, and `status` if it was reached, are set. */
DL_MUST_CHECK enum dl_rc dl_http_parse(enum dl_http_kind kind, const char *text, size_t size, struct dl_http_head *out);

/* Returns whether the header is there, and copies its first value without surrounding blanks. `out` is empty if the
 * value does not fit or is not printable ASCII. */
bool dl_http_header(const struct dl_http_head *head, const char *name, char *out, size_t size);
bool dl_http_header_is(const struct dl_http_head *head, const char *name, const char *expected); /* Ignores case. */

#endif
