/* dl_bucket_secret: reads the current variables for rclone from a mounted Secret, so that rotated keys need no restart.
 * Does I/O; any thread. */
#ifndef DL_COMMON_BUCKET_SECRET_H
#define DL_COMMON_BUCKET_SECRET_H

#include "common/buf.h"

/* The operator sets these: a folder with one file per variable, and, separated by commas, the variables for which the
 * environment wins. */
#define DL_ENV_BUCKET_SECRET "DILOCO_BUCKET_SECRET_DIR"
#define DL_ENV_BUCKET_OVERRIDES "DILOCO_BUCKET_OVERRIDES"

/* Appends "NAME=value" and a zero byte for each file in the folder that DL_ENV_BUCKET_SECRET names, if there is one,
 * and returns their number. A file that cannot be read is skipped, which leaves its variable as the process got it. */
size_t dl_bucket_secret_read(struct dl_buf *out);

#endif
