/* sy_described: finds the description of a job's model (common/tensor/description.h) and applies it to an export.
 *
 * The event tape has the description that a learner sent, for the newest versions and for each checkpoint. It is
 * limited in size. A learner that shares a file system with the syncers also leaves a complete one, with the frozen
 * weights, beside their state folders. That one may be from another stage of the job, so its files count only where its
 * learner had sent the tape's. Does I/O. */
#ifndef DL_SYNCER_EXPORT_DESCRIBED_H
#define DL_SYNCER_EXPORT_DESCRIBED_H

#include "common/tape_db.h"
#include "common/tensor/description.h"
#include "syncer/export/adapter.h"

struct sy_described {
    struct dl_description model; /* Without tensors when the job has no usable description. */
    struct dl_described_files files;
    struct sy_adapter adapter;
    sqlite3_stmt *row; /* `model` and `files` borrow from this row and from the mapped file. */
    void *mapped;
    size_t mapped_bytes;
};

/* `checkpoint` 0 stands for the newest versions. A malformed description is logged and skipped, so that it cannot
 * prevent the export. Release `out` in any case. */
DL_MUST_CHECK enum dl_rc sy_described_init(const struct dl_tape_db *tape, uint64_t checkpoint,
                                           const struct dl_layout *layout, const float *const *values,
                                           struct sy_described *out, struct dl_err *err);
void sy_described_release(struct sy_described *described);

#endif
