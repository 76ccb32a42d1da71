/* Checks a job against this machine before anything is started: data, memory, disk, ports, programs. */
#include "cli/run_folder/preflight.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "cli/run_folder/estimate.h"
#include "common/mem.h"
#include "common/net/listen.h"
#include "common/os/disk.h"
#include "common/os/machine.h"
#include "common/sizing.h"
#include "common/tensor/safetensors.h"

#define MIB (1024.0 * 1024.0)
#define FILES_MIN 60 /* What a syncer has open beside its learners' connections, with room to spare. */
#define RECORD_BYTES (UINT64_C(1) << 20) /* What a short run writes into its event tape. */

/* --- programs --- */

static enum dl_rc find_program(const char *folder, const char *name, char out[OP_PATH_MAX], struct dl_err *err)
{
    int length = snprintf(out, OP_PATH_MAX, "%s/%s", folder, name);
    if (length < 0 || length >= OP_PATH_MAX) {
        return dl_err_set(err, DL_EINVAL, "the path of %s is too long", name);
    }
    struct stat info;
    if (stat(out, &info) != 0 || !S_ISREG(info.st_mode)) {
        return dl_err_set(err, DL_ENOTFOUND,
                          "the program %s is missing: build it (`make`), or name its folder with --bin-dir", out);
    }
    if (access(out, X_OK) != 0) {
        return dl_err_errno(err, DL_EDENIED, errno, "execute %s", out);
    }
    return DL_OK;
}

static enum dl_rc own_folder(char out[OP_PATH_MAX], struct dl_err *err)
{
    ssize_t length = readlink("/proc/self/exe", out, OP_PATH_MAX - 1);
    if (length < 0) {
        return dl_err_errno(err, DL_EIO, errno, "find this program's folder (name it with --bin-dir)");
    }
    out[length] = 0;
    char *slash = strrchr(out, '/');
    if (slash != NULL) {
        *slash = 0;
    }
    return DL_OK;
}

enum dl_rc op_program_find(const char *name, char out[OP_PATH_MAX], struct dl_err *err)
{
    char self[OP_PATH_MAX];
    enum dl_rc rc = own_folder(self, err);
    return rc == DL_OK ? find_program(self, name, out, err) : rc;
}

enum dl_rc op_programs_find(const char *bin_dir, struct op_programs *out, struct dl_err *err)
{
    char self[OP_PATH_MAX];
    if (bin_dir != NULL && realpath(bin_dir, self) == NULL) {
        return dl_err_errno(err, DL_ENOTFOUND, errno, "find the folder --bin-dir %s", bin_dir);
    }
    enum dl_rc rc = bin_dir == NULL ? own_folder(self, err) : DL_OK;
    if (rc != DL_OK) {
        return rc;
    }
    rc = find_program(self, "diloco-syncer", out->syncer, err);
    return rc == DL_OK ? find_program(self, "diloco-worker", out->worker, err) : rc;
}

/* --- memory --- */

uint32_t op_threads_of(const struct dl_spec *spec, uint32_t learners)
{
    uint32_t share = dl_machine_processors() / DL_MAX(learners, 1u);
    return spec->training.threads != 0 ? spec->training.threads : DL_MAX(share, 1u);
}

static enum dl_rc check_memory(const struct dl_spec *spec, struct dl_err *err)
{
    struct op_estimate estimate;
    op_estimate_make(spec, &estimate);
    uint64_t available = dl_machine_memory();
    if (estimate.total_bytes_least <= available) {
        return DL_OK;
    }
    return dl_err_set(
        err, DL_EINVAL,
        "the job does not fit into memory: %llu parameters need at least %.0f MiB a learner, %.0f MiB with %u "
        "learners, evaluator and syncers; %.0f MiB are available. Make training.model smaller or "
        "learners.replicas fewer",
        (unsigned long long)estimate.parameters, (double)estimate.learner_bytes_least / MIB,
        (double)estimate.total_bytes_least / MIB, spec->learners.replicas, (double)available / MIB);
}

/* --- the rest --- */

static enum dl_rc check_data(const char *worker, const struct dl_spec *spec, struct op_data *data, struct dl_err *err)
{
    if (spec->training.data.paths.count == 0) {
        return dl_err_set(err, DL_EINVAL,
                          "training.data.paths is empty: name the files with the text or tokens; or name a program of "
                          "your own that trains: `diloco run job.yaml -- python3 train.py`");
    }
    return op_data_check(worker, spec, data, err);
}

static enum dl_rc check_ports(const struct dl_spec *spec, struct dl_err *err)
{
    for (uint32_t i = 0; spec->syncer.port != 0 && i < spec->syncer.shards; i++) {
        uint32_t port = spec->syncer.port + i;
        if (port > UINT16_MAX) {
            return dl_err_set(err, DL_EINVAL, "syncer.port: shard %u would need port %u, which does not exist", i,
                              port);
        }
        DL_AUTO_FD int fd = -1;
        struct dl_address address = {.host = "127.0.0.1"};
        snprintf(address.port, sizeof address.port, "%u", port);
        if (dl_listen(&address, DL_LISTEN_NUMERIC, &fd, err) != DL_OK) {
            err->rc = DL_EEXISTS;
            return dl_err_wrap(err, "syncer.port: shard %u cannot have port %u", i, port);
        }
    }
    return DL_OK;
}

/* --- where the run is to be kept --- */

/* The live versions of all shards, and the weights at the end. */
static uint64_t disk_bytes_least(const struct dl_spec *spec)
{
    struct op_estimate estimate;
    op_estimate_make(spec, &estimate);
    const struct dl_sizing needs = dl_sizing_of(spec, estimate.parameters, 0);
    return spec->syncer.shards * needs.volume_live + needs.weights;
}

/* Where a limit is too low no program ends: its writes fail, it waits, and the run would stand still. */
static enum dl_rc check_limits(const struct dl_spec *spec, struct dl_err *err)
{
    struct op_estimate estimate;
    struct rlimit size, files;
    op_estimate_make(spec, &estimate);
    uint64_t weights = estimate.parameters * sizeof(float);
    uint64_t largest = DL_MIN(weights, DL_SAFETENSORS_FILE_BYTES_MAX) + RECORD_BYTES;
    if (getrlimit(RLIMIT_FSIZE, &size) == 0 && size.rlim_cur < largest) {
        return dl_err_set(err, DL_EINVAL,
                          "files may have at most %.1f MiB here, and the run writes one of %.1f MiB: raise the limit "
                          "(ulimit -f unlimited)",
                          (double)size.rlim_cur / MIB, (double)largest / MIB);
    }
    uint64_t needed = FILES_MIN + 2 * (uint64_t)spec->learners.replicas; /* The syncer raises its soft limit itself. */
    if (getrlimit(RLIMIT_NOFILE, &files) == 0 && files.rlim_max < needed) {
        return dl_err_set(err, DL_EINVAL,
                          "a process may have at most %llu files open here, and a syncer of %u learners needs %llu: "
                          "raise the limit (ulimit -Hn)",
                          (unsigned long long)files.rlim_max, spec->learners.replicas, (unsigned long long)needed);
    }
    return DL_OK;
}

/* `folder` may have yet to be made: then what counts is the nearest one above it that is there. `needed`: bytes. */
static enum dl_rc check_place(const char *folder, uint64_t needed, struct dl_err *err)
{
    char path[OP_PATH_MAX];
    struct stat info;
    if (snprintf(path, sizeof path, "%s", folder) >= (int)sizeof path) {
        return dl_err_set(err, DL_EINVAL, "the path of the run folder is too long");
    }
    while (stat(path, &info) != 0 && errno == ENOENT && strcmp(path, ".") != 0) {
        char *slash = strrchr(path, '/');
        if (slash == NULL) {
            memcpy(path, ".", 2);
        } else {
            slash[slash == path] = 0;
        }
    }
    if (access(path, W_OK | X_OK) != 0) {
        return dl_err_errno(err, DL_EDENIED, errno, "the run cannot be kept in %s (choose another folder with --dir)",
                            path);
    }
    enum dl_rc rc = dl_disk_check_locks(path, err);
    char job[OP_PATH_MAX + 16];
    snprintf(job, sizeof job, "%s/job.json", path);
    struct statvfs disk;
    if (rc != DL_OK || access(job, F_OK) == 0 || statvfs(path, &disk) != 0) {
        return rc; /* A run that is resumed has most of its room already. */
    }
    uint64_t room = (uint64_t)disk.f_bavail * disk.f_frsize;
    return needed <= room || disk.f_blocks == 0 /* No disk at all, such as /proc. */
               ? DL_OK
               : dl_err_set(err, DL_EINVAL,
                            "the run needs at least %.1f MiB of disk, and %.1f MiB are free in %s: make room, or "
                            "choose another folder with --dir",
                            (double)needed / MIB, (double)room / MIB, path);
}

static enum dl_rc check_job(const struct dl_spec *spec, struct dl_err *err)
{
    if (spec->invitation[0] != 0) {
        return dl_err_set(err, DL_EINVAL, "spec.invitation is for clusters; on one machine, use `diloco join FILE`");
    }
    if (spec->suspend) {
        return dl_err_set(err, DL_EINVAL,
                          "spec.suspend is true: nothing would be started; set it to false to run the job");
    }
    if (!spec->sync.quorum.is_percent && spec->sync.quorum.value > spec->learners.max) {
        return dl_err_set(err, DL_EINVAL, "sync.quorum is %u but learners.max is %u: no round could ever be merged",
                          spec->sync.quorum.value, spec->learners.max);
    }
    return DL_OK;
}

enum dl_rc op_preflight_trainer(const struct dl_spec *spec, const char *folder, struct dl_err *err)
{
    enum dl_rc rc = check_job(spec, err);
    rc = rc == DL_OK ? check_place(folder, 0, err) : rc;
    return rc == DL_OK ? check_ports(spec, err) : rc;
}

enum dl_rc op_preflight(const struct dl_spec *spec, const struct op_programs *programs, const char *folder,
                        struct op_data *data, struct dl_err *err)
{
    enum dl_rc rc = check_job(spec, err);
    rc = rc == DL_OK ? check_data(programs->worker, spec, data, err) : rc;
    rc = rc == DL_OK ? check_memory(spec, err) : rc;
    rc = rc == DL_OK ? check_limits(spec, err) : rc;
    rc = rc == DL_OK ? check_place(folder, disk_bytes_least(spec), err) : rc;
    return rc == DL_OK ? check_ports(spec, err) : rc;
}
