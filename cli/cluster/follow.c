/* Polls a job in a cluster and shows what `diloco run` would show (see follow.h). */
#include "cli/cluster/follow.h"

#include <poll.h>
#include <signal.h>
#include <string.h>
#include <sys/signalfd.h>

#include "cli/cluster/saved_logs.h"
#include "cli/run_folder/rundir.h"
#include "cli/view/outcome_text.h"
#include "common/clock.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/os/stop_signals.h"
#include "common/text/json.h"
#include "operator/reconcile/conditions.h"

#define FRAME_MS 500
#define PODS_NS DL_NS_PER_SECOND /* Pods are listed no more often, or ten times as long as that took. */
#define LINE_NS (5 * DL_NS_PER_SECOND)
#define PROBLEM_NS (60 * DL_NS_PER_SECOND) /* The figures in a problem's message change all the time. */
#define UNCLAIMED_NS (20 * DL_NS_PER_SECOND)
#define OUTAGE_NS (300 * DL_NS_PER_SECOND)
#define TRACEBACK_LINES 80 /* torchrun prints some 40 lines after the script's traceback. */
#define TRACEBACK_BYTES_MAX (256 * 1024)
#define CRASHES_KEPT 64
#define TAIL_BYTES 4096
#define TURN_MS 50
#define DOWNLOAD_TRIES 3

struct follow {
    struct op_cluster *cluster;
    struct op_terminal terminal;
    struct op_view *view;
    struct op_saved_logs *logs;
    bool has_told_unsaved, has_shown_absent;
    int64_t started_ns, pods_due_ns, line_due_ns, problem_due_ns;
    enum op_job_phase phase;
    bool has_script_failed;
    char shown_phase[24], problem[DL_MAX(OP_CONDITION_MESSAGE_MAX, DL_ERR_TEXT_MAX) + 96];
    uint64_t crashes[CRASHES_KEPT]; /* Hashes of the errors that were shown, so that each is shown once. */
    uint32_t crash_count;
    struct op_told told;
    bool has_weights; /* False for a job that joins another one. */
    uint32_t download_tries, outdated;
};

int op_follow_open_signals(void)
{
    sigset_t set = dl_stop_signals_block();
    sigaddset(&set, SIGWINCH);
    sigprocmask(SIG_BLOCK, &set, NULL);
    return signalfd(-1, &set, SFD_CLOEXEC | SFD_NONBLOCK);
}

/* True: the user wants to leave. */
static bool take_signals(int signals, struct op_terminal *terminal)
{
    struct signalfd_siginfo info;
    bool leave = false;
    while (read(signals, &info, sizeof info) == (ssize_t)sizeof info) {
        if (info.ssi_signo == SIGWINCH) {
            op_terminal_on_resize(terminal);
        } else {
            leave = true;
        }
    }
    return leave;
}

bool op_follow_wait(int signals, struct op_terminal *terminal)
{
    struct pollfd fd = {.fd = signals, .events = POLLIN};
    poll(&fd, 1, FRAME_MS);
    return take_signals(signals, terminal);
}

/* As op_follow_wait, while the learners' output keeps arriving. */
static bool wait_for_frame(struct follow *follow, int signals)
{
    bool leaves = false;
    for (int64_t until_ns = dl_now_ns() + FRAME_MS * DL_NS_PER_MS; !leaves && dl_now_ns() < until_ns;) {
        op_cluster_turn(follow->cluster, TURN_MS);
        leaves = take_signals(signals, &follow->terminal);
    }
    return leaves;
}

/* A learner that does not join has no traceback, so its last lines are the only clue. */
static void show_absent(struct follow *follow, const char *message)
{
    const char *named = strstr(message, "learner ");
    if (follow->has_shown_absent || named == NULL) {
        return;
    }
    char tail[TAIL_BYTES], text[TAIL_BYTES + 64];
    uint32_t id = (uint32_t)strtoul(named + strlen("learner "), NULL, 10);
    op_saved_logs_tail(follow->logs, id, tail, sizeof tail);
    snprintf(text, sizeof text, "The last output of learner %u:\n%s", id, tail[0] != 0 ? tail : "(none)");
    op_terminal_say(&follow->terminal, text);
    follow->has_shown_absent = true;
}

static void say_problem(struct follow *follow, const char *reason, const char *message)
{
    char line[sizeof follow->problem];
    snprintf(line, sizeof line, "%s: %s", reason, message);
    op_log_make_plain(line);
    bool is_same_reason = strncmp(line, follow->problem, strlen(reason) + 1) == 0;
    if (strcmp(line, follow->problem) != 0 && (!is_same_reason || dl_now_ns() >= follow->problem_due_ns)) {
        follow->problem_due_ns = dl_now_ns() + PROBLEM_NS;
        memcpy(follow->problem, line, sizeof line);
        op_terminal_say(&follow->terminal, line);
    }
}

static void show_rollout(struct follow *follow, const cJSON *learners)
{
    char line[64];
    uint32_t outdated = dl_json_u32(learners, "outdated", 0);
    if (outdated != follow->outdated && follow->phase == OP_JOB_RUNNING) {
        snprintf(line, sizeof line, "rollout: %u outdated learner%s left", outdated, outdated == 1 ? "" : "s");
        op_terminal_say(&follow->terminal, line);
    }
    follow->outdated = outdated;
}

static void show_end(struct follow *follow)
{
    const struct op_outcome *outcome = &follow->view->outcome;
    char headline[OP_OUTCOME_LINE_MAX];
    op_terminal_say(&follow->terminal, op_outcome_headline(outcome, headline));
    if (outcome->has_failed) {
        op_outcome_print_causes(outcome, stdout);
    }
    op_outcome_print_usage(outcome, stdout);
    op_outcome_print_warnings(outcome, true, stdout);
    fflush(stdout);
}

static enum dl_rc read_job(struct follow *follow, struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    enum dl_rc rc = op_cluster_job(follow->cluster, &job, err);
    if (rc != DL_OK) {
        return rc;
    }
    struct op_outcome *outcome = &follow->view->outcome;
    op_outcome_of_status(job.status, outcome); /* The job may have ended since the view was read. */
    op_outcome_take_status(outcome, &follow->view->status, 0);
    follow->phase = job.phase;
    follow->has_script_failed = strcmp(dl_json_text(dl_json_member(job.status, "outcome"), "reason", ""),
                                       op_reason_name(OP_REASON_SCRIPT_FAILED)) == 0;
    follow->has_weights = !job.is_site;
    op_outcome_announce(outcome, &follow->told, &follow->terminal);
    if (job.is_over) {
        show_end(follow);
        op_saved_logs_finish(follow->logs, job.completion_time);
    } else if (job.status == NULL && dl_now_ns() - follow->started_ns > UNCLAIMED_NS) {
        say_problem(follow, "Pending",
                    "no operator has taken the job; is one running, and does it serve this namespace?");
    } else if (outcome->is_degraded) {
        say_problem(follow, outcome->reason, outcome->message);
    }
    if (strcmp(outcome->reason, op_reason_name(OP_REASON_NOT_JOINED)) == 0) {
        show_absent(follow, outcome->message);
    }
    show_rollout(follow, dl_json_member(job.status, "learners"));
    return DL_OK;
}

static bool collect(void *context, const char *bytes, size_t size)
{
    dl_buf_append(context, bytes, size);
    return true;
}

static void show_crash(struct follow *follow, const struct op_cluster_pod *pod)
{
    uint64_t hash = dl_hash64(pod->pod.message, strlen(pod->pod.message), (uint64_t)pod->pod.code);
    for (uint32_t i = 0; i < DL_MIN(follow->crash_count, (uint32_t)CRASHES_KEPT); i++) {
        if (follow->crashes[i] == hash) {
            return;
        }
    }
    follow->crashes[follow->crash_count++ % CRASHES_KEPT] = hash;
    struct dl_buf text;
    struct dl_err err;
    dl_buf_init(&text, TRACEBACK_BYTES_MAX);
    char learner[32];
    snprintf(learner, sizeof learner, "learner %u", pod->pod.id);
    dl_buf_printf(&text, "%s exited with code %d%s. The last output of pod %s:\n",
                  pod->pod.is_evaluator_script ? "the evaluator" : learner, pod->pod.code,
                  pod->pod.is_out_of_memory ? " (out of memory)" : "", pod->name);
    size_t heading = text.size;
    const struct op_log_query query = {
        .pod = pod->name, .lines = TRACEBACK_LINES, .is_previous = pod->pod.is_up, .write = collect, .context = &text};
    if (op_cluster_learner_log(follow->cluster, &query, &err) != DL_OK || text.size == heading) {
        dl_buf_puts(&text, pod->pod.message); /* The pod is gone, or the user may not read logs. */
    }
    if (text.data != NULL) {
        op_log_make_plain(text.data);
        op_terminal_say(&follow->terminal, text.data);
    }
    dl_buf_release(&text);
}

static void follow_pods(struct follow *follow)
{
    DL_AUTO_FREE struct op_cluster_pod *pods = NULL;
    uint32_t count = 0;
    struct dl_err err;
    int64_t before_ns = dl_now_ns();
    if (before_ns < follow->pods_due_ns || op_cluster_pods(follow->cluster, &pods, &count, &err) != DL_OK) {
        return;
    }
    follow->pods_due_ns = before_ns + DL_MAX(PODS_NS, 10 * (dl_now_ns() - before_ns));
    if (op_saved_logs_update(follow->logs, pods, count, &err) != DL_OK && !follow->has_told_unsaved) {
        follow->has_told_unsaved = true;
        say_problem(follow, "some of the learners' output is not saved", err.text);
    }
    for (uint32_t i = 0; i < count; i++) {
        const struct op_pod *pod = &pods[i].pod;
        if ((pod->kind == OP_LEARNER || pod->is_evaluator_script) && pod->has_ended && !pod->has_failed_init &&
            (pod->is_out_of_memory || op_end_is_crash(OP_END_EXIT, pod->code))) {
            show_crash(follow, &pods[i]);
        }
    }
}

/* Tries the path of the final download as soon as the syncers run, while there is time to repair it. */
static void try_download(struct follow *follow)
{
    struct dl_err err;
    if (follow->download_tries == DOWNLOAD_TRIES || !follow->has_weights || follow->phase != OP_JOB_RUNNING) {
        return;
    }
    if (op_cluster_try_download(follow->cluster, &err) == DL_OK) {
        follow->download_tries = DOWNLOAD_TRIES;
    } else if (++follow->download_tries == DOWNLOAD_TRIES) {
        say_problem(follow, "warning: the job trains, but its weights cannot be downloaded from here", err.text);
    }
}

static void show_progress(struct follow *follow)
{
    struct op_view *view = follow->view;
    int64_t now_ns = dl_now_ns();
    view->seconds = (double)(now_ns - follow->started_ns) / 1e9;
    if (follow->terminal.is_terminal) {
        op_terminal_draw(&follow->terminal, view);
    } else if (now_ns >= follow->line_due_ns || strcmp(view->phase, follow->shown_phase) != 0) {
        char line[512];
        op_render_line(view, line, sizeof line);
        op_terminal_say(&follow->terminal, line);
        memcpy(follow->shown_phase, view->phase, sizeof follow->shown_phase);
        follow->line_due_ns = now_ns + LINE_NS;
    }
}

static enum dl_rc watch(struct follow *follow, int signals, enum op_follow_end *out, struct dl_err *err)
{
    int64_t heard_ns = dl_now_ns();
    do {
        enum dl_rc rc = op_cluster_read(follow->cluster, follow->view, err);
        if (rc == DL_OK) {
            heard_ns = dl_now_ns();
            follow_pods(follow);
            rc = read_job(follow, err);
        }
        if (rc == DL_ENOTFOUND) {
            *out = OP_FOLLOW_DELETED;
            return DL_OK;
        }
        if (rc == DL_OK && op_job_is_over(follow->phase)) {
            *out = follow->phase == OP_JOB_SUCCEEDED ? OP_FOLLOW_SUCCEEDED
                   : follow->phase == OP_JOB_STOPPED ? OP_FOLLOW_STOPPED
                   : follow->has_script_failed       ? OP_FOLLOW_SCRIPT_FAILED
                                                     : OP_FOLLOW_FAILED;
            return DL_OK;
        }
        if (rc == DL_OK) {
            show_progress(follow);
            try_download(follow);
        } else if ((rc == DL_ENET || rc == DL_ETIMEOUT) && dl_now_ns() - heard_ns < OUTAGE_NS) {
            say_problem(follow, "retrying", err->text);
        } else {
            return rc;
        }
    } while (!wait_for_frame(follow, signals));
    *out = OP_FOLLOW_DETACHED;
    return DL_OK;
}

enum dl_rc op_follow_job(struct op_cluster *cluster, const char *folder, bool is_plain, enum op_follow_end *out,
                         struct dl_err *err)
{
    struct follow follow = {.cluster = cluster, .terminal = {.fd = -1}, .started_ns = dl_now_ns()};
    DL_AUTO_FD int signals = op_follow_open_signals();
    enum dl_rc rc = op_view_new(&follow.view, err);
    rc = rc == DL_OK ? op_saved_logs_new(cluster, folder, &follow.logs, err) : rc;
    rc = rc == DL_OK ? op_terminal_init(&follow.terminal, STDOUT_FILENO, !is_plain, err) : rc;
    rc = rc == DL_OK ? watch(&follow, signals, out, err) : rc;
    op_terminal_release(&follow.terminal);
    op_saved_logs_free(follow.logs);
    op_view_free(follow.view);
    return rc;
}
