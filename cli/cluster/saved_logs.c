/* Keeps one log request open for each learner's pod, and appends what arrives to its file (see saved_logs.h). */
#include "cli/cluster/saved_logs.h"

#include <errno.h>
#include <string.h>

#include "cli/cluster/pod_log.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/os/file.h"

#define PODS_MAX 256 /* Each takes two of the usual 1,024 file descriptors. */
#define DRAIN_NS (5 * DL_NS_PER_SECOND)
#define DRAIN_TURN_MS 50
#define TAIL_LINES 20
#define JOB_UID_FILE "logs/job-uid"
#define END_FILE "logs/.end"
#define POSITION_FILE "logs/.position-" /* With a pod's UID: the last saved timestamp, for the next attach. */

struct stream {
    char pod_uid[OP_POD_UID_MAX]; /* Empty: this place is free. */
    char path[OP_PATH_MAX];
    struct op_pod_log log;
    struct op_log_request request;
    uint32_t restarts; /* The container's restart count at the last request. */
    bool has_ended;    /* The container had ended before the last request. */
};

struct op_saved_logs {
    struct op_cluster *cluster;
    struct op_rundir dir;
    bool has_folder;
    struct stream streams[PODS_MAX];
};

enum dl_rc op_saved_logs_new(struct op_cluster *cluster, const char *folder, struct op_saved_logs **out,
                             struct dl_err *err)
{
    DL_AUTO_FREE struct op_saved_logs *logs = calloc(1, sizeof *logs);
    if (logs == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the learners' output");
    }
    logs->cluster = cluster;
    enum dl_rc rc = op_rundir_open(folder, &logs->dir, err);
    if (rc == DL_OK) {
        *out = dl_take(logs);
    }
    return rc;
}

static void close_stream(struct op_saved_logs *logs, struct stream *stream)
{
    if (stream->pod_uid[0] != 0) {
        op_cluster_cancel_log(logs->cluster, &stream->request);
        fclose(stream->log.file);
        stream->pod_uid[0] = 0;
    }
}

void op_saved_logs_free(struct op_saved_logs *logs)
{
    for (size_t i = 0; logs != NULL && i < PODS_MAX; i++) {
        struct stream *stream = &logs->streams[i];
        if (stream->pod_uid[0] != 0) {
            char name[sizeof POSITION_FILE + OP_POD_UID_MAX];
            struct dl_err ignored; /* Without the file, lines are saved twice. */
            snprintf(name, sizeof name, POSITION_FILE "%.*s", OP_POD_UID_MAX, stream->pod_uid);
            (void)!op_rundir_write(&logs->dir, name, stream->log.written, 0644, &ignored);
        }
        close_stream(logs, stream);
    }
    free(logs);
}

static struct stream *find_stream(struct op_saved_logs *logs, const char *pod_uid)
{
    for (size_t i = 0; i < PODS_MAX; i++) {
        if (strcmp(logs->streams[i].pod_uid, pod_uid) == 0) {
            return &logs->streams[i];
        }
    }
    return NULL;
}

static void log_path(const struct op_saved_logs *logs, const struct op_pod *pod, char out[OP_PATH_MAX])
{
    char name[32];
    snprintf(name, sizeof name, "%s-%u", op_kind_name(OP_LEARNER), pod->id);
    op_rundir_log(&logs->dir, pod->is_evaluator_script ? op_kind_name(OP_EVALUATOR) : name, pod->rank, out);
}

/* A job that never starts a learner leaves its run folder empty. */
static enum dl_rc make_folder(struct op_saved_logs *logs, const char *job_uid, struct dl_err *err)
{
    char path[OP_PATH_MAX];
    op_rundir_path(&logs->dir, "logs", path);
    enum dl_rc rc = dl_make_folders(path, 0777) == 0 ? op_rundir_write(&logs->dir, JOB_UID_FILE, job_uid, 0644, err)
                                                     : dl_err_errno(err, dl_file_rc(errno), errno, "create %s", path);
    logs->has_folder = rc == DL_OK;
    return rc;
}

void op_saved_logs_mark(struct op_cluster *cluster, const char *folder)
{
    struct op_saved_logs *logs = NULL;
    struct dl_err ignored; /* Without the mark, the next attach takes another folder. */
    OP_AUTO_JOB job = {0};
    if (op_cluster_job(cluster, &job, &ignored) == DL_OK &&
        op_saved_logs_new(cluster, folder, &logs, &ignored) == DL_OK && logs != NULL) {
        (void)make_folder(logs, job.uid, &ignored);
    }
    op_saved_logs_free(logs);
}

static enum dl_rc open_stream(struct op_saved_logs *logs, const struct op_pod *pod, struct dl_err *err)
{
    struct stream *stream = find_stream(logs, "");
    if (stream == NULL) {
        return dl_err_set(err, DL_EFULL, "the job has more than %d pods", PODS_MAX);
    }
    if (!logs->has_folder && make_folder(logs, pod->job_uid, err) != DL_OK) {
        return err->rc;
    }
    *stream = (struct stream){.restarts = 0};
    char name[sizeof POSITION_FILE + OP_POD_UID_MAX], position[OP_PATH_MAX];
    snprintf(name, sizeof name, POSITION_FILE "%s", pod->uid);
    op_rundir_path(&logs->dir, name, position);
    dl_file_peek(AT_FDCWD, position, stream->log.written, sizeof stream->log.written);
    log_path(logs, pod, stream->path);
    stream->log.file = fopen(stream->path, "ae");
    if (stream->log.file == NULL) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "write %s", stream->path);
    }
    memcpy(stream->pod_uid, pod->uid, sizeof stream->pod_uid);
    return DL_OK;
}

/* A request ends with its container, or after some minutes. After a restart, the rest of the previous container's log
 * comes first. */
static enum dl_rc continue_stream(struct op_saved_logs *logs, struct stream *stream, const struct op_cluster_pod *pod,
                                  struct dl_err *err)
{
    op_log_bound(stream->path, OP_LOG_BYTES_MAX);
    if (ferror(stream->log.file)) {
        return dl_err_set(err, DL_EIO, "%.200s cannot be written", stream->path);
    }
    if (stream->request.is_open) {
        return DL_OK;
    }
    if (stream->request.rc == DL_EDENIED) {
        *err = stream->request.err;
        return stream->request.rc;
    }
    bool has_restarted = pod->pod.restarts != stream->restarts;
    if (stream->has_ended && stream->request.rc == DL_OK && !has_restarted) {
        return DL_OK;
    }
    struct op_log_query query = op_pod_log_resume(&stream->log, pod->name);
    query.is_previous = has_restarted;
    query.follows = !has_restarted;
    stream->restarts = pod->pod.restarts;
    stream->has_ended = !pod->pod.is_up && !has_restarted;
    return op_cluster_start_log(logs->cluster, &query, &stream->request, err);
}

static bool is_listed(const struct stream *stream, const struct op_cluster_pod *pods, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        if (strcmp(pods[i].pod.uid, stream->pod_uid) == 0) {
            return true;
        }
    }
    return false;
}

enum dl_rc op_saved_logs_update(struct op_saved_logs *logs, const struct op_cluster_pod *pods, uint32_t count,
                                struct dl_err *err)
{
    for (struct stream *stream = logs->streams; stream < logs->streams + PODS_MAX; stream++) {
        if (stream->pod_uid[0] != 0 && !stream->request.is_open && !is_listed(stream, pods, count)) {
            close_stream(logs, stream);
        }
    }
    enum dl_rc worst = DL_OK;
    for (const struct op_cluster_pod *pod = pods; pod < pods + count; pod++) {
        if (op_pod_has_log(&pod->pod)) {
            enum dl_rc rc = find_stream(logs, pod->pod.uid) == NULL ? open_stream(logs, &pod->pod, err) : DL_OK;
            rc = rc == DL_OK ? continue_stream(logs, find_stream(logs, pod->pod.uid), pod, err) : rc;
            worst = rc != DL_OK ? rc : worst;
        }
    }
    return worst;
}

void op_saved_logs_finish(struct op_saved_logs *logs, const char *completion_time)
{
    int64_t until_ns = dl_now_ns() + DRAIN_NS;
    for (size_t i = 0; i < PODS_MAX; i++) {
        while (logs->streams[i].request.is_open && dl_now_ns() < until_ns) {
            op_cluster_turn(logs->cluster, DRAIN_TURN_MS);
        }
    }
    struct dl_err ignored; /* Without the file, the copy counts as partial. */
    if (logs->has_folder) {
        (void)!op_rundir_write(&logs->dir, END_FILE, completion_time, 0644, &ignored);
    }
}

bool op_saved_logs_reach(const char *folder, const char *completion_time)
{
    char path[OP_PATH_MAX], found[OP_POD_LOG_STAMP_BYTES];
    snprintf(path, sizeof path, "%s/" END_FILE, folder);
    return access(path, F_OK) == 0 && strcmp(dl_file_peek(AT_FDCWD, path, found, sizeof found), completion_time) == 0;
}

void op_saved_logs_tail(const struct op_saved_logs *logs, uint32_t learner, char *out, size_t size)
{
    char path[OP_PATH_MAX];
    log_path(logs, &(struct op_pod){.id = learner}, path);
    op_log_tail(path, 0, TAIL_LINES, out, size);
}

bool op_saved_logs_are_of(const char *folder, const char *job_uid)
{
    char path[OP_PATH_MAX], found[OP_POD_UID_MAX];
    snprintf(path, sizeof path, "%s/" JOB_UID_FILE, folder);
    return job_uid[0] != 0 && strcmp(dl_file_peek(AT_FDCWD, path, found, sizeof found), job_uid) == 0;
}
