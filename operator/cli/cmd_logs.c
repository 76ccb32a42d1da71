/* The command `diloco logs`: follows one learner's output through its restarts, locally or in a cluster. */
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>

#include "common/clock.h"
#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/text/json.h"
#include "operator/cli/cli.h"
#include "operator/cli/job_folder.h"
#include "operator/cli/options.h"
#include "operator/cli/phase.h"
#include "operator/cli/pod_log.h"
#include "operator/cli/saved_logs.h"
#include "operator/cli/stored_logs.h"
#include "operator/run/control.h"

#define FILE_POLL_US 250000
#define POD_POLL_US 1000000
#define OUTAGE_NS (300 * DL_NS_PER_SECOND)

static const char help[] =
    "usage: diloco logs [RUN|ddj/JOB] [options]\n"
    "\n"
    "Print a learner's output, and follow it through restarts until the job ends. RUN is a run folder (default:\n"
    "the newest one in ./runs). In a cluster, a job stores the end of each script's output, which is printed\n"
    "once its pods are gone. That needs the permissions of `diloco export`.\n"
    "\n"
    "  --learner N   the learner's ID (default: 0, or in a cluster the lowest one that has a pod)\n"
    "  --rank N      one of its processes, or in a cluster one of its pods (default: 0)\n"
    "  --no-follow   print what is there, and exit\n"
    "  --previous    in a cluster, print the stored ends of all its starts (default: the learner that failed last)\n"
    "\n" OP_CLUSTER_HELP;

struct wanted {
    uint32_t learner, rank;
    bool follows, is_previous;
    bool is_any; /* No learner was named. A rollout can leave a job without learner 0. */
};

/* --- a local run --- */

static bool is_running(const struct op_rundir *dir)
{
    DL_AUTO_FREE char *answer = NULL;
    struct dl_err err;
    return op_control_ask(dir, "status", &answer, &err) != DL_ENOTFOUND;
}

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

static enum dl_rc follow_run(const char *run, const struct wanted *wanted, struct dl_err *err)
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
        bool goes_on = wanted->follows && is_running(&dir); /* Asked first, so that the last lines are not missed. */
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
static enum dl_rc print_pod(struct op_cluster *cluster, const struct wanted *wanted, struct stream *stream,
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

static enum dl_rc print_stored(struct op_cluster *cluster, const struct wanted *wanted, bool prefers_crash,
                               struct dl_err *err)
{
    const struct op_stored_logs_query query = {wanted->learner, wanted->rank, wanted->is_any, prefers_crash};
    return op_stored_logs_print(cluster, query, err);
}

/* The copy of an attached `submit` is whole, but may end early. DL_AGAIN: there is neither that nor a stored log. */
static enum dl_rc print_at_rest(struct op_cluster *cluster, const cJSON *job, const struct wanted *wanted,
                                struct dl_err *err)
{
    char folder[OP_JOB_FOLDER_MAX];
    bool has_copy =
        op_saved_logs_are_of(op_job_folder(job, folder), dl_json_text(dl_json_member(job, "metadata"), "uid", ""));
    if (has_copy && op_saved_logs_reach(folder, dl_json_text(dl_json_member(job, "status"), "completionTime", "")) &&
        follow_run(folder, wanted, err) == DL_OK) {
        return DL_OK;
    }
    enum dl_rc rc =
        op_phase_has_scripts(job) ? print_stored(cluster, wanted, op_phase_is(job, "Failed"), err) : DL_ENOTFOUND;
    if (rc == DL_OK) {
        return DL_OK;
    }
    if (rc != DL_ENOTFOUND) {
        fprintf(stderr, "warning: the stored logs cannot be read: %s\n", err->text);
    }
    rc = has_copy ? follow_run(folder, wanted, err) : DL_AGAIN;
    if (rc == DL_OK) {
        fprintf(stderr,
                "warning: this is the copy in %s, which ends where `diloco submit` detached. The job is now %s and its "
                "pods are gone; `diloco status` says why\n",
                folder, op_phase_of(job));
    }
    return rc;
}

static enum dl_rc follow_job(struct op_cluster *cluster, const struct wanted *wanted, struct dl_err *err)
{
    struct stream stream = {.pod_uid = ""};
    int64_t heard_ns = dl_now_ns();
    for (bool is_first = true;; is_first = false, usleep(POD_POLL_US)) {
        DL_AUTO_JSON cJSON *job = NULL;
        enum dl_rc rc = op_cluster_job(cluster, &job, err);
        bool is_over = op_cluster_is_over(op_phase_of(job));
        bool may_be_saved = is_first && (is_over || (op_phase_is_at_rest(job) && !wanted->follows));
        enum dl_rc saved = may_be_saved ? print_at_rest(cluster, job, wanted, err) : DL_AGAIN;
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
        if (is_over || !wanted->follows) {
            return rc == DL_OK || (wanted->follows && stream.pod_uid[0] != 0)
                       ? DL_OK
                       : dl_err_set(err, DL_ENOTFOUND,
                                    "learner %u has no pod with a log, and the job is %s: `diloco status` says why, "
                                    "and `diloco submit` saves the output while it is attached",
                                    wanted->learner, op_phase_of(job));
        }
        if (rc == DL_AGAIN && is_first) {
            fprintf(stderr, "waiting for learner %u to start; the job is %s\n", wanted->learner, op_phase_of(job));
        }
    }
}

static bool parse_index(const char *text, uint32_t count, uint32_t *out)
{
    *out = 0;
    return strcmp(text, "0") == 0 || op_cli_count(text, count - 1, out);
}

int op_cmd_logs(int argc, char **argv)
{
    struct op_cluster_place place = {0};
    struct wanted wanted = {.follows = true};
    const char *learner = NULL, *rank = "0";
    const struct dl_option options[] = {
        {"learner", .text = &learner},
        {"rank", .text = &rank},
        {"no-follow", .flag = &wanted.follows, .clears = true},
        {"previous", .flag = &wanted.is_previous},
        {0},
    };
    const struct op_syntax syntax = {.command = "logs",
                                     .help = help,
                                     .options = options,
                                     .place = &place,
                                     .operands_min = op_cli_is_kubectl ? 1 : 0,
                                     .operands_max = 1,
                                     .usage = "name one run or job, and choose the learner with --learner"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    wanted.is_any = learner == NULL;
    wanted.follows = wanted.follows && !wanted.is_previous;
    learner = learner != NULL ? learner : "0";
    const char *wrong = !parse_index(learner, DL_SPEC_LEARNERS_MAX, &wanted.learner) ? learner
                        : !parse_index(rank, DL_SPEC_LEARNERS_MAX, &wanted.rank)     ? rank
                                                                                     : NULL;
    if (wrong != NULL) {
        return op_cli_usage("logs", "'%s' is not a number from 0 to %d", wrong, DL_SPEC_LEARNERS_MAX - 1);
    }
    const char *what = parsed.first, *job = op_cli_job(what);
    struct op_cluster *cluster = NULL;
    struct dl_err err = {.text = ""};
    enum dl_rc rc = op_cluster_place_check(&place, job, &err);
    rc = rc == DL_OK && job != NULL ? op_cluster_open_at(&place, job, &cluster, &err) : rc;
    if (rc == DL_OK) {
        rc = cluster == NULL      ? follow_run(what, &wanted, &err)
             : wanted.is_previous ? print_stored(cluster, &wanted, true, &err)
                                  : follow_job(cluster, &wanted, &err);
    }
    op_cluster_close(cluster);
    return rc == DL_OK ? DL_EXIT_OK : op_cli_fail("logs", &err);
}
