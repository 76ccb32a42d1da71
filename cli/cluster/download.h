/* op_download: `diloco export` for a job in a cluster, in any phase.
 *
 * It reads each shard through the API server: from its syncer if that is ready, and otherwise from a reader pod
 * on its volume (operator/render/export_pod.h). Once the job is gone, a reader on its output claim serves
 * the final weights. It never changes the job. One thread. */
#ifndef OP_CLIENT_DOWNLOAD_H
#define OP_CLIENT_DOWNLOAD_H

#include "cli/cluster/cluster.h"
#include "syncer/export/fetch.h"

struct op_download_options {
    const char *job, *folder;
    enum dl_export_policy policy;
    const char *checkpoint; /* NULL: the newest versions. */
    bool is_from_claim;     /* Copies a finished export from the output claim, as is done when the job is gone. */
    uint64_t run;           /* That export's subfolder; 0: the top folder. */
};

/* Writes the weights to the folder, and prints progress. Blocks SIGINT and SIGTERM, so that its pods are deleted after
 * an interruption too. It resumes an earlier download into the same folder. */
DL_MUST_CHECK enum dl_rc op_download(struct op_cluster *cluster, const struct op_download_options *options,
                                     struct dl_err *err);

bool op_job_has_bucket(const struct op_job_object *job);

/* Creates a private folder, which the caller removes. */
DL_MUST_CHECK enum dl_rc op_download_scratch(char out[PATH_MAX], struct dl_err *err);

/* Reads checkpoints, logs or the history from the first shard, in the same way. `checkpoint` may be NULL.
 * DL_ENOTFOUND comes only from the shard: it has no such checkpoint, or no state. */
DL_MUST_CHECK enum dl_rc op_download_metadata(struct op_cluster *cluster, const char *checkpoint,
                                              struct sy_fetch_metadata *metadata, struct dl_err *err);
/* Reads the list of checkpoints from the first `shards` shards. */
DL_MUST_CHECK enum dl_rc op_download_list(struct op_cluster *cluster, uint32_t shards,
                                          struct sy_fetch_metadata *metadata, struct dl_err *err);

#endif
