/* dl_curl: the one setup of libcurl requests, and which servers they accept. Any thread. */
#ifndef DL_COMMON_CURL_H
#define DL_COMMON_CURL_H

#include <curl/curl.h>

#include "common/buf.h"

struct dl_curl_options {
    const char *url;     /* NULL: the caller sets it later. */
    const char *token;   /* Sent as a bearer token, or NULL. */
    long timeout_ms;     /* 0: none. */
    bool is_post;        /* With an empty body. */
    bool uses_proxy;     /* That of the environment. Syncers of the same machine or cluster are reached directly. */
    struct dl_buf *body; /* Gets the response, and fails the transfer when full. NULL discards it. */
    char *error;         /* CURL_ERROR_SIZE bytes, or NULL. */
};

/* Returns a handle for HTTP and HTTPS that raises no signals and trusts this machine's CAs. `body` and `error` must
 * outlive it. NULL or false: no memory. */
CURL *dl_curl_new(const struct dl_curl_options *options);
bool dl_curl_set_token(CURL *easy, const char *token);
/* Replaces the machine's CA bundle with the certificates in `pem`, which is copied. */
bool dl_curl_set_ca(CURL *easy, const char *pem);

/* Accepts the server by its key alone: a syncer that makes its own TLS key (common/auth/server_key.h) has no name that
 * a certificate could show. `token` is a credential of the job, or its secret. */
bool dl_curl_trust(CURL *easy, const char *token);

/* Sends one request and waits. `ca` replaces the machine's CAs unless it is NULL. DL_ENET: no complete response. */
DL_MUST_CHECK enum dl_rc dl_curl_perform(struct dl_curl_options options, const char *ca, long *status,
                                         struct dl_err *err);

#endif
