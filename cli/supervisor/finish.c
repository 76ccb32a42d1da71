/* What is left to do once all processes of a run are gone: a sample, the weights, the report, and the last words. */
#include "cli/supervisor/finish.h"

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>

#include "cli/process/process.h"
#include "cli/run_folder/exporter.h"
#include "cli/supervisor/demand.h"
#include "cli/supervisor/display.h"
#include "cli/supervisor/outcome.h"
#include "cli/supervisor/report.h"
#include "cli/supervisor/signals.h"
#include "cli/supervisor/watch.h"
#include "cli/view/outcome_text.h"
#include "common/bucket/bucket.h"
#include "common/clock.h"
#include "common/env.h"
#include "common/exit_codes.h"
#include "common/export_folder.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/storage_notices.h"
#include "common/text/quote.h"

#define SAMPLE_SECONDS_MAX 120

int op_finish_code(const struct op_supervisor *s)
{
    if (s->plan.phase == OP_JOB_SUCCEEDED) {
        return DL_EXIT_OK;
    }
    if (s->plan.phase == OP_JOB_STOPPED) {
        return DL_EXIT_SAVED; /* Killed or not: what was merged is on disk. */
    }
    switch (s->plan.reason) {
    case OP_REASON_BAD_INPUT: return DL_EXIT_USAGE;
    case OP_REASON_REFUSED: return DL_EXIT_REFUSED;
    case OP_REASON_DEADLINE_EXCEEDED:
    case OP_REASON_TIMED_OUT: return DL_EXIT_TIMEOUT;
    case OP_REASON_NONE:
    case OP_REASON_WANTED:
    case OP_REASON_REPLACEMENT:
    case OP_REASON_SCALE_DOWN:
    case OP_REASON_UNSCHEDULABLE:
    case OP_REASON_NODE_LOST:
    case OP_REASON_SUSPENDED:
    case OP_REASON_COMPLETED:
    case OP_REASON_STOP_REQUESTED:
    case OP_REASON_SYNCER_FAILED:
    case OP_REASON_CRASH_LOOP:
    case OP_REASON_EVALUATOR_FAILED:
    case OP_REASON_GANG_BROKEN:
    case OP_REASON_WAITING:
    case OP_REASON_TEMPLATE_CHANGED:
    case OP_REASON_NOT_JOINED:
    case OP_REASON_NODE_TERMINATING:
    case OP_REASON_RESIZE:
    case OP_REASON_SYNCER_NEEDS_QUOTA:
    case OP_REASON_LEARNER_NEEDS_ROOM:
    case OP_REASON_EVALUATOR_NEEDS_ROOM:
    case OP_REASON_OTHER_JOB_NEEDS_QUOTA:
    case OP_REASON_NOTHING_TO_EVALUATE:
    case OP_REASON_IMAGE_DIFFERS:
    case OP_REASON_OTHER_POD_NEEDS_DEVICES:
    case OP_REASON_GPU_BROKEN:
    case OP_REASON_CLAIM_OVER_QUOTA:
    case OP_REASON_SYNCER_AWAY:
    case OP_REASON_SCRIPT_FAILED:
    case OP_REASON_EXPORT_FAILED:
    case OP_REASON_COUNT: break;
    }
    return DL_EXIT_FAILED;
}

/* Text that the final weights generate from the prompt, or NULL. Waits, with a bound. */
static char *make_sample(struct op_supervisor *s)
{
    char weights[OP_PATH_MAX], out[OP_PATH_MAX], log[OP_PATH_MAX];
    op_rundir_path(&s->dir, "final", weights);
    op_rundir_path(&s->dir, "sample.txt", out);
    op_rundir_path(&s->dir, "logs/generate.log", log);
    const char *argv[] = {s->options->programs->worker,
                          "generate",
                          "--weights",
                          weights,
                          "--prompt",
                          s->options->sample,
                          "--tokens",
                          "240",
                          "--temperature",
                          "0.7",
                          "--seed",
                          "1",
                          NULL};
    pid_t pid = 0;
    struct dl_err err;
    const struct op_process generate = {.argv = (char *const *)argv, .out_path = out, .err_path = log};
    if (op_process_start(&generate, &pid, &err) != DL_OK) {
        fprintf(stderr, "diloco run: no sample: %s\n", err.text);
        return NULL;
    }
    int64_t until_ns = dl_now_ns() + SAMPLE_SECONDS_MAX * DL_NS_PER_SECOND;
    int status = 0;
    while (waitpid(pid, &status, WNOHANG) != pid) {
        struct curl_waitfd fds[1] = {{.fd = s->signals->fd, .events = CURL_WAIT_POLLIN}};
        op_poller_wait(s->poller, fds, 1, 100);
        if (op_signals_read(s)) {
            op_display_on_resize(s);
        }
        if (dl_now_ns() >= until_ns || s->signals->interrupts > 0) {
            kill(pid, SIGKILL);
        }
    }
    char *text = NULL;
    size_t size = 0;
    bool is_fine = WIFEXITED(status) && WEXITSTATUS(status) == 0;
    if (!is_fine || dl_file_read(out, 1024 * 1024, &text, &size, &err) != DL_OK) {
        fprintf(stderr, "diloco run: no sample; see %s\n", log);
        return NULL;
    }
    return text;
}

/* The built-in evaluator has exported weights too, but it may have left before it had the last ones. */
bool op_finish_needs_export(const struct op_supervisor *s)
{
    /* A short run is trained before a poll sees a learner. */
    bool is_trained = s->plan.phase == OP_JOB_SUCCEEDED || s->plan.reason == OP_REASON_SCRIPT_FAILED;
    bool was_killed = s->demand->wanted.wish == OP_WISH_KILL;
    bool has_script = s->options->trainer != NULL;
    bool has_work =
        has_script ? s->demand->has_any_joined : s->plan.phase == OP_JOB_STOPPED && s->watch->view->status.tokens > 0;
    return (has_script || s->demand->wanted.evaluator) && (is_trained || (has_work && !was_killed));
}

static bool export_weights(const struct op_supervisor *s, bool has_succeeded, char problem[OP_PLAN_TEXT_MAX])
{
    char out[OP_PATH_MAX];
    struct dl_err err = {.text = ""};
    op_rundir_path(&s->dir, "final", out);
    setenv(DL_ENV_EXPORT_FOLDER, "owned", 1);
    op_export_set_finished(has_succeeded);
    int code = op_export_run(&s->dir, (const char *const[]){"--out", out, NULL}, &err);
    if (code != DL_EXIT_OK) {
        fprintf(stderr, "diloco run: the weights are not written%s%s; `diloco export %s --out DIR` does it later\n",
                err.text[0] != 0 ? ": " : "", err.text, DL_SHELL_WORD(s->dir.path));
        snprintf(problem, OP_PLAN_TEXT_MAX,
                 "training is complete, but final/ does not have its weights: run `diloco export RUN --out DIR`, or "
                 "`diloco run --resume RUN`");
    }
    return code == DL_EXIT_OK;
}

static bool upload_weights(const struct op_supervisor *s, char problem[OP_PLAN_TEXT_MAX])
{
    char folder[OP_PATH_MAX];
    struct dl_bucket_final made;
    struct dl_err err;
    op_rundir_path(&s->dir, "final", folder);
    printf("uploading the weights to %s\n", s->spec->bucket.url);
    fflush(stdout);
    if (dl_bucket_upload_final(s->spec, folder, &made, &err) != DL_OK) {
        fprintf(stderr, "diloco run: %s\nThe weights are in %s; `diloco run --resume %s` retries the upload.\n",
                err.text, folder, DL_SHELL_WORD(s->dir.path));
        snprintf(
            problem, OP_PLAN_TEXT_MAX,
            "the weights are in final/, but their upload to the bucket failed: `diloco run --resume RUN` retries it");
        return false;
    }
    if (made.is_subfolder) {
        printf(DL_EXPORT_BESIDE "%s\n", made.url);
    }
    return true;
}

bool op_finish_export(const struct op_supervisor *s, bool has_succeeded, char problem[OP_PLAN_TEXT_MAX])
{
    return export_weights(s, has_succeeded, problem) &&
           (!has_succeeded || s->spec->bucket.url[0] == 0 || upload_weights(s, problem));
}

/* The dashboard is to show the run also when its state, which is large, has been removed. */
static void keep_history(const struct op_supervisor *s)
{
    char path[OP_PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err err;
    op_rundir_path(&s->dir, "state/shard-0/" OP_HISTORY_FILE, path);
    enum dl_rc rc = dl_file_read(path, DL_JSON_BYTES_MAX, &text, &size, &err);
    rc = rc == DL_OK ? op_rundir_write(&s->dir, OP_HISTORY_FILE, text, 0666, &err) : rc;
    if (rc != DL_OK && rc != DL_ENOTFOUND) {
        fprintf(stderr, "diloco run: the history is not kept beside the report: %s\n", err.text);
    }
}

static void explain_failure(const struct op_supervisor *s)
{
    const struct op_outcome *outcome = s->outcome->record;
    const char *message = strcmp(outcome->message, outcome->reason) != 0 ? outcome->message : "";
    const char *error = op_outcome_error_adds(outcome) ? outcome->error : "";
    fprintf(stderr, "diloco run: the job failed (%s)%s%s%s%s\n", outcome->reason, message[0] != 0 ? ": " : "", message,
            error[0] != 0 ? ": " : "", error);
    if (strstr(outcome->error, outcome->output) == NULL) {
        fprintf(stderr, "\n%s\n\n", outcome->output);
    }
    if (outcome->restarts > 0) {
        fprintf(stderr, "  restarts: %llu\n", (unsigned long long)outcome->restarts);
    }
    fprintf(stderr, "  logs: %s/logs/\n", s->dir.path);
    if (s->plan.reason == OP_REASON_SCRIPT_FAILED) {
        fprintf(stderr, "  to run the script's last lines again: diloco run --resume %s\n", DL_SHELL_WORD(s->dir.path));
        return;
    }
    char weights[OP_PATH_MAX];
    struct dl_export_label label;
    op_rundir_path(&s->dir, "final", weights);
    if (dl_export_label_read(weights, &label) && label.is_finished) {
        op_rundir_path(&s->dir, "final/" DL_EXPORT_UNFINISHED, weights);
    }
    /* Without a step, they are as the last start left them. */
    if (s->watch->first_step_ns != 0 && s->plan.reason != OP_REASON_EXPORT_FAILED &&
        dl_export_label_read(weights, &label) && !label.is_finished) {
        fprintf(stderr, "  unfinished weights, which may be damaged: %s\n", weights);
    }
}

static void explain_upload(const struct op_supervisor *s)
{
    const struct dl_job_status *last = op_poller_view(s->poller, 0, s->now_ns, true);
    if (last != NULL && last->final_upload > DL_FINAL_UPLOAD_DONE) {
        fprintf(stderr, "diloco run: " DL_UPLOAD_MISSED ", so keep %s%s%s\n", s->dir.path,
                last->warning[0] != 0 ? ": " : "", last->warning);
    }
}

static void advise_rollback(const struct op_supervisor *s)
{
    for (uint32_t shard = 0; shard < s->spec->syncer.shards; shard++) {
        const struct dl_job_status *last = op_poller_view(s->poller, shard, s->now_ns, true);
        if (last != NULL && last->roll_back_to[0] != 0) {
            printf("roll back: diloco run --resume %s --checkpoint %s\n", DL_SHELL_WORD(s->dir.path),
                   DL_SHELL_WORD(last->roll_back_to));
            return;
        }
    }
}

static bool is_in_audit(const struct op_outcome *outcome, const char *text)
{
    for (uint32_t i = 0; i < outcome->warnings.count; i++) {
        const struct dl_warning *it = &outcome->warnings.items[i];
        if (it->is_audit && strncmp(text, it->text, strlen(it->text)) == 0) {
            return true;
        }
    }
    return false;
}

void op_finish_tell_flaws(const struct op_supervisor *s)
{
    /* The message of a failure lists the flaws already. */
    for (uint32_t i = 0; i < s->outcome->flaw_count && s->plan.phase != OP_JOB_FAILED; i++) {
        if (!is_in_audit(s->outcome->record, s->outcome->flaw_texts[i])) {
            fprintf(stderr, "warning: %s\n", s->outcome->flaw_texts[i]);
        }
    }
}

void op_finish(struct op_supervisor *s)
{
    DL_AUTO_FREE char *sample = NULL;
    if (s->plan.phase == OP_JOB_SUCCEEDED && s->options->sample != NULL) {
        sample = make_sample(s);
    }
    keep_history(s);
    struct dl_err err = {.text = ""};
    if (op_report_write(s, sample, &err) != DL_OK) {
        fprintf(stderr, "diloco run: %s\n", err.text);
    }
    if (s->plan.phase == OP_JOB_FAILED) {
        explain_failure(s);
    } else {
        explain_upload(s);
    }
    if (sample != NULL) {
        printf("\nsample:\n%s\n", sample);
    }
    op_outcome_print_warnings(s->outcome->record, true, stdout);
    printf("report: %s/report.md\n", s->dir.path);
    advise_rollback(s);
    if (s->plan.phase == OP_JOB_STOPPED) {
        printf("resume with: diloco run --resume %s\n", DL_SHELL_WORD(s->dir.path));
    }
    fflush(stdout);
}
