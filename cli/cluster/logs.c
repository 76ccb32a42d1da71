/* Follows one learner's output through its restarts, in files or in pods (see logs.h). */
#include "cli/cluster/logs.h"

#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>

#include "cli/cluster/job_folder.h"
#include "cli/cluster/pod_log.h"
#include "cli/cluster/saved_logs.h"
#include "cli/run_folder/control.h"
#include "common/clock.h"
#include "common/mem.h"

#define FILE_POLL_US 250000
#define POD_POLL_US 1000000
#define OUTAGE_NS (300 * DL_NS_PER_SECOND)

/* --- a local run --- */

/* Prints what the file has beyond `*offset`. The supervisor truncates a log that has grown large. */
static bool print_rest(const char *path, off_t *offset)
{
    char bytes[65536];
    struct stat info;
    DL_AUTO_FD int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0 || fstat(fd, &info) != 0) {
        return false;
    }
    *offset = info.st_size < *offset ? 0 : *offset;
    for (ssize_t got; (got = pread(fd, bytes, sizeof bytes, *offset)) > 0; *offset += got) {
        fwrite(bytes, 1, (size_t)got, stdout);
    }
    fflush(stdout);
    return true;
}

enum dl_rc op_logs_of_folder(const char *run, const struct op_logs_query *wanted, struct dl_err *err)
{
    struct op_rundir dir;
    char name[32], path[OP_PATH_MAX];
    enum dl_rc rc = op_rundir_open(run, &dir, err);
    if (rc != DL_OK) {
        return rc;
    }
    snprintf(name, sizeof name, "%s-%u", op_kind_name(OP_LEARNER), wanted->learner);
    op_rundir_log(&dir, name, wanted->rank, path);
    off_t offset = 0;
    for (bool is_told = false;; usleep(FILE_POLL_US)) {
        bool goes_on =
            wanted->follows && op_control_is_running(&dir); /* Asked first, so that the last lines are not missed. */
        bool exists = print_rest(path, &offset);
        if (!goes_on) {
            return exists ? DL_OK : dl_err_set(err, DL_ENOTFOUND, "there is no %s: check --learner and --rank", path);
        }
        if (!exists && !is_told) {
            fprintf(stderr, "waiting for %s\n", path);
            is_told = true;
        }
    }
}

/* --- a job in a cluster --- */

struct stream {
    char pod_uid[OP_POD_UID_MAX];
    struct op_pod_log log;
};

static uint32_t lowest_learner(const struct op_cluster_pod *pods, uint32_t count)
{
    uint32_t lowest = UINT32_MAX;
    for (uint32_t i = 0; i < count; i++) {
        lowest = pods[i].pod.kind == OP_LEARNER && !pods[i].pod.is_spare ? DL_MIN(lowest, pods[i].pod.id) : lowest;
    }
    return lowest;
}

/* Prints the log of the learner's newest pod. DL_AGAIN: it has none that has started. */
static enum dl_rc print_pod(struct op_cluster *cluster, const struct op_logs_query *wanted, struct stream *stream,
                            struct dl_err *err)
{
    DL_AUTO_FREE struct op_cluster_pod *pods = NULL;
    const struct op_cluster_pod *newest = NULL;
    uint32_t count = 0;
    enum dl_rc rc = op_cluster_pods(cluster, &pods, &count, err);
    uint32_t learner = wanted->is_any ? lowest_learner(pods, count) : wanted->learner;
    for (uint32_t i = 0; rc == DL_OK && i < count; i++) {
        const struct op_pod *pod = &pods[i].pod;
        if (pod->kind == OP_LEARNER && op_pod_has_log(pod) && pod->id == learner && pod->rank == wanted->rank &&
            (newest == NULL || pod->incarnation > newest->pod.incarnation)) {
            newest = &pods[i];
        }
    }
    if (newest == NULL) {
        return rc != DL_OK ? rc : DL_AGAIN;
    }
    if (strcmp(stream->pod_uid, newest->pod.uid) != 0) {
        *stream = (struct stream){.log = {.file = stdout}};
        memcpy(stream->pod_uid, newest->pod.uid, sizeof stream->pod_uid);
        fprintf(stderr, "pod %s:\n", newest->name);
    }
    struct op_log_query query = op_pod_log_resume(&stream->log, newest->name);
    query.follows = wanted->follows;
    rc = op_cluster_learner_log(cluster, &query, err);
    return rc == DL_ENOTFOUND || rc == DL_EINVAL ? DL_AGAIN : rc; /* The pod is gone, or its container is restarting. */
}

/* The copy of an attached `submit` is whole, but may end early. DL_AGAIN: there is neither that nor a stored log. */
static enum dl_rc print_at_rest(struct op_cluster *cluster, const struct op_job_object *job,
                                const struct op_logs_query *wanted, struct dl_err *err)
{
    char folder[OP_JOB_FOLDER_MAX];
    bool has_copy = op_saved_logs_are_of(op_job_folder(job, folder), job->uid);
    if (has_copy && op_saved_logs_reach(folder, job->completion_time) &&
        op_logs_of_folder(folder, wanted, err) == DL_OK) {
        return DL_OK;
    }
    enum dl_rc rc =
        job->has_scripts ? op_stored_logs_print(cluster, wanted, job->phase == OP_JOB_FAILED, err) : DL_ENOTFOUND;
    if (rc == DL_OK) {
        return DL_OK;
    }
    if (rc != DL_ENOTFOUND) {
        fprintf(stderr, "warning: the stored logs cannot be read: %s\n", err->text);
    }
    rc = has_copy ? op_logs_of_folder(folder, wanted, err) : DL_AGAIN;
    if (rc == DL_OK) {
        fprintf(stderr,
                "warning: this is the copy in %s, which ends where `diloco submit` detached. The job is now %s and its "
                "pods are gone; `diloco status` says why\n",
                folder, job->phase_name);
    }
    return rc;
}

enum dl_rc op_logs_of_job(struct op_cluster *cluster, const struct op_logs_query *wanted, struct dl_err *err)
{
    if (wanted->is_previous) {
        return op_stored_logs_print(cluster, wanted, true, err);
    }
    struct stream stream = {.pod_uid = ""};
    int64_t heard_ns = dl_now_ns();
    for (bool is_first = true;; is_first = false, usleep(POD_POLL_US)) {
        OP_AUTO_JOB job = {0};
        enum dl_rc rc = op_cluster_job(cluster, &job, err);
        bool may_be_saved = is_first && (job.is_over || (job.is_at_rest && !wanted->follows));
        enum dl_rc saved = may_be_saved ? print_at_rest(cluster, &job, wanted, err) : DL_AGAIN;
        if (saved != DL_AGAIN) {
            return saved;
        }
        if (rc == DL_ENOTFOUND && !is_first) {
            return DL_OK;
        }
        if (rc == DL_OK) {
            rc = print_pod(cluster, wanted, &stream, err);
            heard_ns = dl_now_ns();
        }
        bool is_outage = (rc == DL_ENET || rc == DL_ETIMEOUT) && wanted->follows && !ferror(stdout) &&
                         (!is_first || stream.pod_uid[0] != 0) && dl_now_ns() - heard_ns < OUTAGE_NS;
        if (rc < DL_OK && !is_outage) {
            return rc;
        }
        if (job.is_over || !wanted->follows) {
            return rc == DL_OK || (wanted->follows && stream.pod_uid[0] != 0)
                       ? DL_OK
                       : dl_err_set(err, DL_ENOTFOUND,
                                    "learner %u has no pod with a log, and the job is %s: `diloco status` says why, "
                                    "and `diloco submit` saves the output while it is attached",
                                    wanted->learner, job.phase_name);
        }
        if (rc == DL_AGAIN && is_first) {
            fprintf(stderr, "waiting for learner %u to start; the job is %s\n", wanted->learner, job.phase_name);
        }
    }
}
