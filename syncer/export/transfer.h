/* sy_transfer: the messages with which an export reads a snapshot over HTTP (serve.h answers, fetch.h asks).
 *
 * From outside a cluster, pods are reached through the API server. Its proxy drops the Authorization header and does
 * not verify the pod, so TLS and bearer tokens cannot protect the weights end to end. Instead each request is signed
 * with the job's secret (HMAC-SHA256), and each response is encrypted (AES-256-GCM) under a key that is derived from
 * the secret and the request:
 *
 *   GET /export?request=MAC.VERB.SESSION.EXPIRES.OFFSET.SIZE.NAME
 *   200 nonce (12 bytes), encrypted payload, encrypted status (1 byte), tag (16 bytes)
 *
 * Any thread. */
#ifndef SY_EXPORT_TRANSFER_H
#define SY_EXPORT_TRANSFER_H

#include "common/buf.h"

#define SY_TRANSFER_HISTORY "history.json" /* The dashboard's data, which a snapshot may include. */
#define SY_TRANSFER_NO_WEIGHTS 1 /* As the offset of OPEN: the snapshot has only artifacts (syncer/artifacts/pack.h). */
#define SY_TRANSFER_PAGE "export"
#define SY_TRANSFER_STAMP "# "
#define SY_TRANSFER_QUERY_MAX 240
#define SY_TRANSFER_NAME_MAX 64
#define SY_TRANSFER_CHUNK_MAX (4u << 20)
#define SY_TRANSFER_BODY_MAX (SY_TRANSFER_CHUNK_MAX + 64)

enum sy_transfer_verb {
    SY_TRANSFER_OPEN,  /* Makes a snapshot of checkpoint `name` ("": the newest versions) and returns its id. */
    SY_TRANSFER_READ,  /* Returns up to `size` bytes of the snapshot's file `name`; fewer only at its end. */
    SY_TRANSFER_CLOSE, /* Removes the snapshot. */
};

/* While the server downloads a checkpoint from the bucket, it answers OPEN with DL_AGAIN and a line of progress.
 *
 * A server of finished exports has no sessions. There `session` is the run whose subfolder is meant, or 0 for the top
 * folder, and OPEN returns up to `size` bytes of its listing: a name per line, with "/" after those of subfolders. The
 * model's files in subfolders follow with their paths, which older clients skip. A last line that begins with
 * SY_TRANSFER_STAMP changes whenever a file does. */
struct sy_transfer_request {
    enum sy_transfer_verb verb;
    uint64_t session; /* Chosen at random by the client. Every request may be repeated. */
    uint64_t expires; /* Seconds since 1970. */
    uint64_t offset;
    uint32_t size;
    char name[SY_TRANSFER_NAME_MAX];
};

/* Whether a request can carry this name, which is no path. */
bool sy_transfer_is_name(const char *name);
/* Whether it can carry this name, or this is the path of a model's file in a subfolder (dl_export_is_nested). */
bool sy_transfer_is_file(const char *name);

void sy_transfer_sign(const char *secret, const struct sy_transfer_request *request, char query[SY_TRANSFER_QUERY_MAX]);
/* Returns false if the query is malformed, expired at `now`, or signed with another secret. */
bool sy_transfer_verify(const char *secret, const char *query, uint64_t now, struct sy_transfer_request *out);

/* Fills the empty `body` with the response to `query`, or marks it as failed. The payload of an error is its text. */
void sy_transfer_seal(const char *secret, const char *query, enum dl_rc status, const void *payload, size_t size,
                      struct dl_buf *body);
/* Replaces a response by its payload, or returns the server's error. DL_EPROTO: the response is not authentic. */
DL_MUST_CHECK enum dl_rc sy_transfer_unseal(const char *secret, const char *query, struct dl_buf *body,
                                            struct dl_err *err);

#endif
