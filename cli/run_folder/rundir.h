/* op_rundir: the folder of one run on this machine, and small files in it.
 *
 * job.json token tokens/ tls/ logs/ ports/ cache/ state/shard-I/ final/ status.json events.jsonl report.md
 * report.json control.sock
 *
 * Does file I/O; one thread. Layer cli. */
#ifndef OP_LOCAL_RUNDIR_H
#define OP_LOCAL_RUNDIR_H

#include <limits.h>
#include <stdint.h>
#include <sys/types.h>

#include "common/auth/credential.h"
#include "common/err.h"

#define OP_RUNDIR_NUMBER_MAX 100000 /* runs/<job>-N */
#define OP_RUNDIR_BYTES_MAX 1000    /* The path; state folders of syncers, below it, may have 1023. */
#define OP_PATH_MAX 4096
#define OP_LOG_BYTES_MAX (8 * 1024 * 1024) /* A process may have twice as much: its log and the one before. */
/* What the dashboard shows: the first syncer writes it in its state, and `diloco run` keeps a copy at the run's end. */
#define OP_HISTORY_FILE "history.json"

struct op_rundir {
    char path[OP_PATH_MAX - 256]; /* Absolute. */
};

/* Makes a new folder with all that a job of `shards` shards needs. `wanted` NULL: runs/<job>-<n> below the working
 * folder, n the next free number. A wanted folder must be empty or missing; nothing is ever overwritten. DL_EEXISTS,
 * DL_EDENIED, DL_EIO, DL_EINVAL (path too long). */
DL_MUST_CHECK enum dl_rc op_rundir_create(const char *wanted, const char *job, uint32_t shards, struct op_rundir *out,
                                          struct dl_err *err);

/* Finds the folder of a run to resume, without changing it. DL_ENOTFOUND: it holds no run. */
DL_MUST_CHECK enum dl_rc op_rundir_resume(const char *wanted, struct op_rundir *out, struct dl_err *err);

/* Creates what a new run, or one of an older version, lacks: subfolders, .gitignore and the history file. */
DL_MUST_CHECK enum dl_rc op_rundir_complete(const struct op_rundir *dir, uint32_t shards, struct dl_err *err);

/* Holds the folder against another supervisor for as long as `*fd` is open. DL_EEXISTS: one has it. */
DL_MUST_CHECK enum dl_rc op_rundir_lock(const struct op_rundir *dir, int *fd, struct dl_err *err);
bool op_rundir_is_locked(const struct op_rundir *dir);

/* The run folder that status, top, scale, kill and generate mean: `wanted`, here or in runs/, or else the newest
 * there. DL_ENOTFOUND. */
DL_MUST_CHECK enum dl_rc op_rundir_open(const char *wanted, struct op_rundir *out, struct dl_err *err);

/* Joins "<run folder>/<name>" into `out`; the folder's length leaves room for every name used here. */
void op_rundir_path(const struct op_rundir *dir, const char *name, char out[OP_PATH_MAX]);

/* Replaces a file of the folder as a whole: readers see the old or the new one. Not synced: after a crash of the
 * machine it may be missing. */
DL_MUST_CHECK enum dl_rc op_rundir_write(const struct op_rundir *dir, const char *name, const char *text, mode_t mode,
                                         struct dl_err *err);

/* A new secret of 256 random bits in hexadecimal, into file `token` (mode 0600). */
DL_MUST_CHECK enum dl_rc op_rundir_make_token(const struct op_rundir *dir, struct dl_err *err);
DL_MUST_CHECK enum dl_rc op_rundir_read_token(const struct op_rundir *dir, char token[DL_SECRET_BYTES_MAX],
                                              struct dl_err *err);
/* Makes a credential with the run's secret. */
DL_MUST_CHECK enum dl_rc op_rundir_credential(const struct op_rundir *dir, const struct dl_credential *credential,
                                              char out[DL_SECRET_BYTES_MAX], struct dl_err *err);

/* Reconstructs the history of a run that has no history file (common/tape_history.h). The caller frees it. */
DL_MUST_CHECK enum dl_rc op_rundir_rebuild_history(const struct op_rundir *dir, char **out, struct dl_err *err);

/* Removes what workers of the run shared (folder cache/): once they are gone it is of no use. */
void op_rundir_clear_cache(const struct op_rundir *dir);

/* Writes the path of the log of one rank of a process such as "learner-0". */
void op_rundir_log(const struct op_rundir *dir, const char *process, uint32_t rank, char out[OP_PATH_MAX]);

/* Removes escape sequences and control characters, and keeps only the last state of a progress bar. */
void op_log_make_plain(char *text);

/* Keeps a log that others append to bounded: beyond `most` bytes its content moves to <path>.1 and it starts anew. */
void op_log_bound(const char *path, int64_t most);

/* Returns the offset at which the last `lines` lines of a text begin. */
size_t op_log_lines_start(const char *text, size_t size, uint32_t lines);

/* The last `lines` lines of a log that were written behind its byte `from`, as far as they fit, without what steers a
 * terminal; "" when there are none. */
void op_log_tail(const char *path, int64_t from, uint32_t lines, char *out, size_t out_bytes);

/* The last line of a log that holds " error " or " warn ", else its last line; "" when there is none. */
void op_log_last_complaint(const char *path, char *out, size_t out_bytes);

#endif
