/* sy_fetch: exports a job's weights from the export servers of its shards (serve.h).
 *
 * It downloads one fragment at a time, without the optimizer state, and hands it to sy_export_weights, so the result
 * equals a local export. Progress goes to standard error. Blocks; one thread.
 *
 * Through port forwarding, each chunk has a new connection, whose handshakes and slow start take about 12 round trips.
 * So a window of several chunks is requested at once. A server gives each response only a few seconds, and the window
 * therefore adapts to the link. */
#ifndef SY_EXPORT_FETCH_H
#define SY_EXPORT_FETCH_H

#include "common/buf.h"
#include "syncer/export/export.h"

#define SY_FETCH_PAGES_MAX 8

/* Sends GET requests for `count` pages to a shard, at the same time if it can, and appends each response to its body.
 * Fails if any of them does. DL_ENET and DL_ETIMEOUT are retried. */
typedef enum dl_rc sy_fetch_get_fn(void *context, uint32_t shard, const char *const *pages, struct dl_buf *bodies,
                                   uint32_t count, struct dl_err *err);

/* The transport for servers that are reachable directly. Its context is an array with each shard's "HOST:PORT". */
sy_fetch_get_fn sy_fetch_get_direct;

struct sy_fetch_options {
    uint32_t shards;
    const char *secret;
    const char *checkpoint; /* An id, a name or "good"; NULL: the newest versions. */
    const char *out;
    enum dl_export_policy policy;
    bool has_succeeded; /* As in sy_export_options. */
    bool resumes; /* Keeps what has arrived in a hidden folder of `out` after a failure, and continues from there. */
    sy_fetch_get_fn *get;
    void *context;
};

/* Stops with DL_EGONE if the caller has blocked SIGINT or SIGTERM and one of them arrives. Otherwise like
 * sy_export_weights. */
DL_MUST_CHECK enum dl_rc sy_fetch_weights(const struct sy_fetch_options *options, struct sy_exported *out,
                                          struct dl_err *err);

struct sy_fetch_metadata {
    bool wants_list, wants_history;
    const char *logs; /* If set, only the stored logs are read, into a folder of artifacts below this one. */
    char checkpoint[SY_EXPORT_TEXT_MAX]; /* The id of `options->checkpoint`. */
    struct sy_export_checkpoint *list;   /* The caller frees it with sy_export_free. */
    uint32_t count;
    bool lacks_bucket; /* The bucket could not be read, so the list has only the checkpoints on the volumes. */
    char *history;     /* The dashboard's JSON. The caller frees it. */
};

/* Reads what the first shard knows about the run, without any weights. Only a list covers all `shards`. `options->out`
 * is a folder for temporary files. DL_ENOTFOUND: there is no such checkpoint, or no state. */
DL_MUST_CHECK enum dl_rc sy_fetch_metadata(const struct sy_fetch_options *options, struct sy_fetch_metadata *metadata,
                                           struct dl_err *err);

/* Copies a finished export from a server of exports (`shards` is 1): that of `run`, or with 0 the one in the top
 * folder. It names the other runs there on standard error. DL_ENOTFOUND: there are no weights. DL_EEXISTS: `out`
 * holds another run's. */
DL_MUST_CHECK enum dl_rc sy_fetch_export(const struct sy_fetch_options *options, const char *job, uint64_t run,
                                         struct dl_err *err);

#endif
