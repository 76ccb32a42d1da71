/* dl_bucket: a folder in object storage, accessed through rclone. Credentials come from the environment.
 *
 * Every call blocks until rclone has exited; any thread may make it. A `path` is relative to the folder. Errors:
 * DL_ENET and DL_ETIMEOUT (try again later), DL_ENOTFOUND, DL_EUNSUPPORTED (no rclone), DL_EGONE (cancelled). */
#ifndef DL_COMMON_BUCKET_BUCKET_H
#define DL_COMMON_BUCKET_BUCKET_H

#include <limits.h>

#include "common/buf.h"
#include "common/spec/spec.h"

#define DL_BUCKET_PATH_MAX 1280

struct dl_bucket {
    char url[DL_BUCKET_PATH_MAX];        /* For messages. */
    char remote[DL_BUCKET_PATH_MAX];     /* The same in rclone's notation. */
    size_t root_size;                    /* The length of the part of `remote` that must exist beforehand. */
    const char *endpoint;                /* Borrowed; "" means the provider's own. */
    bool (*is_cancelled)(void *context); /* Polled while rclone runs. NULL: a blocked SIGINT or SIGTERM cancels. */
    void *context;
};

/* Neither function makes a request. A job's folder is spec.bucket.url followed by the job's name. */
DL_MUST_CHECK enum dl_rc dl_bucket_init(struct dl_bucket *bucket, const char *url, const char *endpoint,
                                        struct dl_err *err);
DL_MUST_CHECK enum dl_rc dl_bucket_init_job(struct dl_bucket *bucket, const struct dl_spec *spec, struct dl_err *err);

/* DL_ENOTFOUND if the bucket or container does not exist; for rclone://, the first folder of the URL. */
DL_MUST_CHECK enum dl_rc dl_bucket_check_exists(const struct dl_bucket *bucket, struct dl_err *err);

/* Lists the files in `path` and its direct subfolders, one per line. A missing folder is empty. */
DL_MUST_CHECK enum dl_rc dl_bucket_list(const struct dl_bucket *bucket, const char *path, struct dl_buf *out,
                                        struct dl_err *err);
DL_MUST_CHECK enum dl_rc dl_bucket_upload(const struct dl_bucket *bucket, const char *folder, const char *path,
                                          struct dl_err *err);
DL_MUST_CHECK enum dl_rc dl_bucket_download(const struct dl_bucket *bucket, const char *path, const char *folder,
                                            struct dl_err *err);
/* The same, but files take no more room than has arrived, so that `is_cancelled` can measure the progress. */
DL_MUST_CHECK enum dl_rc dl_bucket_download_sparse(const struct dl_bucket *bucket, const char *path, const char *folder,
                                                   struct dl_err *err);
/* Sums the sizes of the files directly in `path`. */
DL_MUST_CHECK enum dl_rc dl_bucket_measure(const struct dl_bucket *bucket, const char *path, uint64_t *bytes,
                                           struct dl_err *err);
/* Together, these make the subfolders of `path` equal those of `folder`. The first uploads, and moves what it
 * overwrites or finds in its way to the folder `aside`, outside `path`. The second only deletes, but the names in
 * `kept`, one per line, are left alone; it may be NULL. */
DL_MUST_CHECK enum dl_rc dl_bucket_copy_subfolders(const struct dl_bucket *bucket, const char *folder, const char *path,
                                                   const char *aside, struct dl_err *err);
DL_MUST_CHECK enum dl_rc dl_bucket_prune_subfolders(const struct dl_bucket *bucket, const char *folder,
                                                    const char *path, const char *kept, struct dl_err *err);
/* Deletes all that is below `path`. It is no error if there is nothing. */
DL_MUST_CHECK enum dl_rc dl_bucket_clear(const struct dl_bucket *bucket, const char *path, struct dl_err *err);
/* Copies one file in either direction, whatever is at the target. */
DL_MUST_CHECK enum dl_rc dl_bucket_put(const struct dl_bucket *bucket, const char *file, const char *path,
                                       struct dl_err *err);
DL_MUST_CHECK enum dl_rc dl_bucket_get(const struct dl_bucket *bucket, const char *path, const char *file,
                                       struct dl_err *err);
/* Reads a small object into the empty buffer `out`. A missing one is empty. */
DL_MUST_CHECK enum dl_rc dl_bucket_read(const struct dl_bucket *bucket, const char *path, struct dl_buf *out,
                                        struct dl_err *err);
DL_MUST_CHECK enum dl_rc dl_bucket_move(const struct dl_bucket *bucket, const char *from, const char *to,
                                        struct dl_err *err);
/* Creates an empty object. */
DL_MUST_CHECK enum dl_rc dl_bucket_touch(const struct dl_bucket *bucket, const char *path, struct dl_err *err);
/* Deletes the files below `path` that match an rclone filter pattern. It is no error if there are none. */
DL_MUST_CHECK enum dl_rc dl_bucket_delete(const struct dl_bucket *bucket, const char *path, const char *pattern,
                                          struct dl_err *err);

struct dl_bucket_final { /* Where an upload went. */
    bool is_subfolder;
    char url[DL_BUCKET_PATH_MAX + 80];
};
/* Uploads an exported model to the job's final/, which is shared between runs (common/export_folder.h). The file that
 * readers open first goes last, so an interrupted upload cannot be mistaken for a model. */
DL_MUST_CHECK enum dl_rc dl_bucket_upload_final(const struct dl_spec *spec, const char *folder,
                                                struct dl_bucket_final *out, struct dl_err *err);
/* Downloads the model that the bucket's URL itself names: a .safetensors file or a folder in Hugging Face layout. */
DL_MUST_CHECK enum dl_rc dl_bucket_download_model(const struct dl_bucket *bucket, const char *folder,
                                                  struct dl_err *err);

/* Looks for a finished export that has had at least the spec's budget, and returns its `folder` in the bucket.
 * DL_AGAIN: there is none. */
DL_MUST_CHECK enum dl_rc dl_bucket_find_finished(const struct dl_bucket *bucket, const struct dl_spec *spec,
                                                 char folder[PATH_MAX], struct dl_err *err);

#endif
