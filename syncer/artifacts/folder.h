/* sy_folder: a folder of artifacts together with its index, which is the journal DL_ARTIFACTS_INDEX_FILE in it.
 *
 * The files stay plain files under their names. A file changes first and the journal second, and a scan makes the index
 * agree with the files again. That one step recovers from a crash, takes in a folder of 0.4.0 or from a bucket, and
 * follows a *live* folder, to which the scripts of a local run write directly.
 *
 * Threads and processes each have their own struct, and exclude each other with its lock. Does I/O. */
#ifndef SY_ARTIFACTS_FOLDER_H
#define SY_ARTIFACTS_FOLDER_H

#include "syncer/artifacts/files.h"
#include "syncer/artifacts/index.h"

#define SY_WRITER_SCAN "scan" /* The writer of what a scan finds. */
#define SY_CHANGING                                                                                                    \
    "it is still being written, or was when its script failed: write it under another name, and rename it"

struct sy_folder {
    char path[PATH_MAX];
    char results[PATH_MAX]; /* Where that area is. */
    bool is_live;
    int lock;
    struct sy_index index;
    uint64_t session;      /* Changes whenever the index is read anew; 0: it has to be read. */
    uint64_t journal;      /* The journal's version when it was last read or written. */
    uint64_t saved, lines; /* The serial up to which it has the index, and its length. */
    int64_t now_ns;        /* The time for new entries. Locking sets it. */
};

void sy_folder_init(struct sy_folder *folder, const char *path);
void sy_folder_release(struct sy_folder *folder);
#define SY_AUTO_FOLDER __attribute__((cleanup(sy_folder_release))) struct sy_folder
const char *sy_folder_path(const struct sy_folder *folder, const char *name, char out[PATH_MAX]);

/* Waits for the lock, and reads the index if another has changed it. A missing folder is empty, and has no lock. */
DL_MUST_CHECK enum dl_rc sy_folder_lock(struct sy_folder *folder, int64_t now_ns, struct dl_err *err);
/* Makes the changes of the index durable. */
DL_MUST_CHECK enum dl_rc sy_folder_save(struct sy_folder *folder, struct dl_err *err);
void sy_folder_unlock(struct sy_folder *folder);

/* Moves the durable file `from` to the entry's name, and records it. Files in its way are set aside, or with
 * `removes_obstacles` removed. DL_ECONFLICT: one of them is newer. */
DL_MUST_CHECK enum dl_rc sy_folder_place(struct sy_folder *folder, const char *from, struct sy_entry entry,
                                         bool removes_obstacles, struct dl_err *err);
/* Removes the entry's file if there is one, and records a tombstone of that time. 0: now. */
DL_MUST_CHECK enum dl_rc sy_folder_remove(struct sy_folder *folder, struct sy_entry entry, int64_t gone_ns,
                                          struct dl_err *err);
/* Gives the result at `path` a second name, replaced/TIME/PATH, so that it outlasts its replacement or removal. */
DL_MUST_CHECK enum dl_rc sy_folder_set_aside(struct sy_folder *folder, const char *path, struct sy_entry entry,
                                             const char *reason, struct dl_err *err);
/* Merges another account's entry (sy_index_recall), and removes the file that it has deleted. */
DL_MUST_CHECK enum dl_rc sy_folder_recall(struct sy_folder *folder, const struct sy_entry *theirs, struct dl_err *err);

/* --- scan.c --- */

/* Makes the index agree with the files, and hashes those that have changed. What cannot be taken in becomes a
 * refusal. A missing result counts as deleted in a live folder, and as lost in any other. */
void sy_folder_scan(struct sy_folder *folder);
/* The same for one existing file. */
DL_MUST_CHECK enum dl_rc sy_folder_observe(struct sy_folder *folder, const char *name, struct dl_err *err);
/* Copies a file as it is now to the new file `to`, durably and with its time, and returns its entry.
 * DL_ECONFLICT: it keeps changing. */
DL_MUST_CHECK enum dl_rc sy_folder_copy(struct sy_folder *folder, const char *name, const char *to,
                                        struct sy_entry *out, struct dl_err *err);
/* DL_ECONFLICT: the unfinished file at `path` would replace a whole version that it does not extend. One that was
 * only written near a failure may be another learner's, so it must also be smaller. */
DL_MUST_CHECK enum dl_rc sy_file_check_unfinished(const char *path, const struct sy_entry *found,
                                                  const struct sy_entry *known, struct dl_err *err);
/* Hashes the first `size` bytes of a file, and writes them to `copy` unless that is -1. DL_ECONFLICT: it is shorter. */
DL_MUST_CHECK enum dl_rc sy_file_hash(int fd, uint64_t size, int copy, char out[SY_HASH_TEXT_MAX], struct dl_err *err);

#endif
