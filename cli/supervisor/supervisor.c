/* Runs a job on this machine: one poll loop that starts, watches and replaces its processes as the planner says. */
#include "cli/supervisor/supervisor.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cli/run_folder/control.h"
#include "cli/run_folder/exporter.h"
#include "cli/run_folder/resume.h"
#include "cli/supervisor/children.h"
#include "cli/supervisor/commands.h"
#include "cli/supervisor/demand.h"
#include "cli/supervisor/display.h"
#include "cli/supervisor/disturb.h"
#include "cli/supervisor/endpoints.h"
#include "cli/supervisor/failures.h"
#include "cli/supervisor/faults.h"
#include "cli/supervisor/finish.h"
#include "cli/supervisor/guest.h"
#include "cli/supervisor/launch.h"
#include "cli/supervisor/listen.h"
#include "cli/supervisor/outcome.h"
#include "cli/supervisor/relay.h"
#include "cli/supervisor/signals.h"
#include "cli/supervisor/usage.h"
#include "cli/supervisor/watch.h"
#include "common/clock.h"
#include "common/env.h"
#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/os/file.h"

#define MS DL_NS_PER_MS
#define PORT_POLL_NS (4 * MS) /* While a syncer starts: its port file is looked for this often. */
#define STATUS_INTERVAL_NS (250 * MS)
#define STATUS_BUSY_INTERVAL_NS (100 * MS) /* At the start, at the end, and when disturbances are measured. */
#define PLANS_A_TURN_MAX 4

struct run { /* The memory of all modules, and what only the loop uses. */
    struct op_supervisor supervisor;
    struct op_local_demand demand;
    struct op_local_outcome outcome;
    struct op_local_endpoints endpoints;
    struct op_local_listen listen;
    struct op_local_relay relay;
    struct op_local_launch launch;
    struct op_local_children children;
    struct op_local_faults faults;
    struct op_local_watch watch;
    struct op_local_disturb disturb;
    struct op_local_guest guest;
    struct op_local_signals signals;
    struct op_local_display display;
    struct op_control control;
    struct op_resume_backup *backup; /* Files from before this life; NULL in the first. */
};

/* --- setting up --- */

static struct run *run_new(const struct op_run_options *options)
{
    struct run *run = calloc(1, sizeof *run);
    if (run == NULL) {
        return NULL;
    }
    int64_t now_ns = dl_now_ns();
    run->supervisor = (struct op_supervisor){
        .options = options,
        .spec = options->spec,
        .events.fd = -1,
        .lock_fd = -1,
        .failures_fd = -1,
        .start_ns = now_ns,
        .now_ns = now_ns,
        .demand = &run->demand,
        .outcome = &run->outcome,
        .endpoints = &run->endpoints,
        .listen = &run->listen,
        .relay = &run->relay,
        .launch = &run->launch,
        .children = &run->children,
        .faults = &run->faults,
        .watch = &run->watch,
        .disturb = &run->disturb,
        .guest = &run->guest,
        .signals = &run->signals,
        .display = &run->display,
    };
    run->signals.fd = run->launch.guard_fd = -1;
    return run;
}

/* A resume whose syncers never came up has trained nothing, so the run keeps its settings, status and report. One that
 * fails later on bad input gets its job back, since the changed job may be the cause. */
static void undo_failed_resume(struct run *run, int exit_code)
{
    struct op_supervisor *s = &run->supervisor;
    struct dl_err err;
    bool never_started = s->plan.phase == OP_JOB_FAILED && !s->watch->has_heard_all_shards;
    if (run->backup == NULL || (!never_started && exit_code != DL_EXIT_USAGE)) {
        return;
    }
    if (op_resume_restore(run->backup, &s->dir, never_started ? OP_RESUME_ALL : OP_RESUME_JOB, &err) != DL_OK) {
        fprintf(stderr, "diloco run: %s\n", err.text);
    } else if (never_started) {
        fputs("diloco run: the run was not resumed, and keeps its previous settings and report\n", stderr);
    }
}

/* Creates a new folder, or checks an existing one without changing it. */
static enum dl_rc open_folder(struct run *run, struct dl_err *err)
{
    struct op_supervisor *s = &run->supervisor;
    const struct op_run_options *options = s->options;
    enum dl_rc rc = options->resume != NULL
                        ? op_rundir_resume(options->resume, &s->dir, err)
                        : op_rundir_create(options->dir, s->spec->name, s->spec->syncer.shards, &s->dir, err);
    rc = rc == DL_OK ? op_rundir_lock(&s->dir, &s->lock_fd, err) : rc;
    if (options->resume == NULL) {
        return rc == DL_OK ? op_rundir_make_token(&s->dir, err) : rc;
    }
    op_local_usage_resume(s, &s->outcome->record->usage);
    rc = rc == DL_OK ? op_resume_check(&s->dir, s->spec, err) : rc;
    return rc == DL_OK ? op_resume_backup_new(&s->dir, &run->backup, err) : rc;
}

/* Whatever names a process of an earlier life must not name one of this. */
static enum dl_rc begin_life(struct op_supervisor *s, struct dl_err *err)
{
    const struct op_run_options *options = s->options;
    char path[OP_PATH_MAX], text[16];
    DL_AUTO_FREE char *before = NULL;
    size_t size = 0;
    op_rundir_path(&s->dir, "lives", path);
    bool is_known = dl_file_read(path, sizeof text - 1, &before, &size, err) == DL_OK;
    s->life = (is_known ? (uint32_t)strtoul(before, NULL, 10) : options->resume != NULL ? 1 : 0) + 1;
    snprintf(text, sizeof text, "%u\n", s->life);
    return op_rundir_write(&s->dir, "lives", text, 0666, err);
}

static enum dl_rc roll_back(struct op_supervisor *s, struct dl_err *err)
{
    char to[OP_CHECKPOINT_BYTES_MAX] = "";
    enum dl_rc rc = s->options->resume == NULL ? DL_OK : op_export_roll_back(&s->dir, s->options->checkpoint, to, err);
    if (rc == DL_OK && to[0] != 0) {
        op_events_add(&s->events, s->now_ns, "rolled_back", "", "to checkpoint %s", to);
    }
    return rc;
}

/* Workers inherit it. */
static enum dl_rc share_cache(const struct op_supervisor *s, struct dl_err *err)
{
    char path[OP_PATH_MAX];
    op_rundir_path(&s->dir, "cache", path);
    return setenv(DL_ENV_CACHE, path, 1) == 0 ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for the environment");
}

static enum dl_rc show_token(struct op_supervisor *s, struct dl_err *err)
{
    char token[DL_SECRET_BYTES_MAX];
    enum dl_rc rc = op_rundir_credential(&s->dir, &(struct dl_credential){.holder = DL_HOLDER_ADMIN}, token, err);
    return rc == DL_OK ? op_poller_set_token(s->poller, token, err) : rc;
}

/* What people may not expect of a run with a program of their own. */
static void note_trainer(struct op_supervisor *s)
{
    char unheeded[OP_UNHEEDED_MAX];
    if (s->options->trainer == NULL || s->options->join != NULL) {
        return;
    }
    if (s->options->trainer->evaluator == NULL) {
        op_events_add(&s->events, s->now_ns, "note", "",
                      "no evaluator: for a validation loss, name a program with --evaluator");
    }
    op_trainer_unheeded(s->spec, unheeded);
    if (unheeded[0] != 0) {
        op_events_add(&s->events, s->now_ns, "note", "",
                      "without effect, unless your program reads them from DILOCO_JOB_FILE: %s", unheeded);
    }
}

static enum dl_rc prepare_syncers(struct op_supervisor *s, struct dl_err *err)
{
    enum dl_rc rc = op_poller_new(s->spec->syncer.shards, &s->poller, err);
    rc = rc == DL_OK ? roll_back(s, err) : rc;
    rc = rc == DL_OK ? op_rundir_complete(&s->dir, s->spec->syncer.shards, err) : rc;
    rc = rc == DL_OK ? begin_life(s, err) : rc;
    rc = rc == DL_OK ? op_endpoints_secure(s, err) : rc;
    rc = rc == DL_OK ? show_token(s, err) : rc;
    return rc == DL_OK ? op_listen_start(s, err) : rc;
}

static enum dl_rc set_up(struct run *run, struct dl_err *err)
{
    struct op_supervisor *s = &run->supervisor;
    const struct op_run_options *options = s->options;
    op_disturb_init(s);
    enum dl_rc rc = op_children_init(s, err);
    rc = rc == DL_OK ? op_planner_new(&s->planner, err) : rc;
    rc = rc == DL_OK ? op_watch_init(s, err) : rc;
    op_local_outcome_init(s, rc == DL_OK ? &s->watch->view->outcome : NULL);
    rc = rc == DL_OK ? op_display_init(s, err) : rc;
    rc = rc == DL_OK && options->join != NULL ? op_guest_open(s, err) : rc; /* Ctrl-C still interrupts its request. */
    rc = rc == DL_OK ? op_signals_open(s, err) : rc;
    rc = rc == DL_OK && options->join == NULL ? open_folder(run, err) : rc;
    rc = rc == DL_OK ? share_cache(s, err) : rc;
    rc = rc == DL_OK ? op_events_open(&s->events, &s->dir, s->start_ns, err) : rc;
    if (rc == DL_OK) {
        op_display_reset_warnings(s);
    }
    rc = rc == DL_OK && options->join == NULL ? prepare_syncers(s, err) : rc;
    rc = rc == DL_OK ? op_supervisor_write_job(s, err) : rc;
    rc = rc == DL_OK && options->trainer != NULL ? op_launch_prepare_trainer(s, err) : rc;
    rc = rc == DL_OK ? op_control_open(&run->control, &s->dir, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    if (options->resume != NULL) {
        op_events_add(&s->events, s->now_ns, "resumed", "", "resumed (start %u of this run)", s->life);
    }
    op_relay_start(s);
    op_demand_init(s, s->listen->gateway != NULL);
    op_demand_set_script_finished(s, options->trainer != NULL && run->backup != NULL && op_resume_is_complete(&s->dir));
    op_watch_begin(s);
    note_trainer(s);
    if (options->trainer != NULL) {
        op_launch_divide_devices(s);
    }
    return DL_OK;
}

static void release(struct run *run)
{
    struct op_supervisor *s = &run->supervisor;
    op_children_release(s);
    if (run->control.listener > 0) {
        op_control_close(&run->control, &s->dir);
    }
    op_listen_stop(s);
    op_events_close(&s->events);
    op_poller_free(s->poller);
    op_planner_free(s->planner);
    op_watch_release(s);
    op_terminal_release(&s->display->terminal);
    if (s->signals->fd >= 0) {
        close(s->signals->fd);
    }
    if (s->launch->guard_fd >= 0) {
        close(s->launch->guard_fd);
    }
    if (s->lock_fd >= 0) {
        op_rundir_clear_cache(&s->dir); /* The folder is ours. */
        close(s->lock_fd);
    }
    op_resume_backup_free(run->backup);
    free(run);
}

/* --- one turn of the loop --- */

static void take_status(struct op_supervisor *s)
{
    if (op_watch_status(s)) {
        op_disturb_status(s);
    }
}

static void reap(struct op_supervisor *s)
{
    uint32_t cursor = 0;
    for (const struct op_child *ended; (ended = op_children_reap(s, &cursor)) != NULL;) {
        if (ended->kind == OP_SYNCER && op_watch_read_last_status(s, ended->id)) {
            take_status(s);
        }
    }
}

static void plan(struct op_supervisor *s)
{
    for (int i = 0; i < PLANS_A_TURN_MAX; i++) {
        uint32_t count = op_children_observe(s, &s->watch->view->status);
        op_plan_make(s->planner, &s->demand->wanted, &s->outcome->progress, s->children->instances, count, s->now_ns,
                     &s->plan);
        op_local_outcome_on_plan(s);
        op_demand_tell_excluded(s);
        op_children_apply(s);
        if (s->plan.change_count == 0) {
            break;
        }
    }
}

static void wait_for_something(struct run *run)
{
    struct op_supervisor *s = &run->supervisor;
    struct curl_waitfd fds[2 + OP_CONTROL_CLIENTS_MAX];
    fds[0] = (struct curl_waitfd){.fd = s->signals->fd, .events = CURL_WAIT_POLLIN};
    unsigned int count = 1 + op_control_fds(&run->control, fds + 1);
    int64_t until_ns = DL_MIN(s->plan.next_ns, op_poller_next_ns(s->poller));
    until_ns =
        DL_MIN(until_ns, s->now_ns + (s->display->terminal.is_terminal ? OP_DRAW_INTERVAL_NS : STATUS_INTERVAL_NS));
    until_ns = DL_MIN(until_ns, op_faults_next_ns(s));
    if (op_children_awaiting_port(s)) {
        until_ns = DL_MIN(until_ns, s->now_ns + PORT_POLL_NS);
    }
    int64_t wait_ns = DL_MAX(until_ns - dl_now_ns(), 0);
    op_poller_wait(s->poller, fds, count, (int)((wait_ns + MS - 1) / MS));
}

static void turn(struct run *run)
{
    struct op_supervisor *s = &run->supervisor;
    s->now_ns = dl_now_ns();
    if (op_signals_read(s)) {
        op_display_on_resize(s);
    }
    reap(s);
    op_failures_record(s, false);
    op_control_turn(&run->control, s->now_ns, op_commands_answer, s);
    if (s->options->join == NULL) {
        op_children_find_ports(s);
        op_display_tell_page(s);
        bool is_busy = s->watch->first_step_ns == 0 || s->outcome->progress.finishing || s->disturb->chaos.count > 0 ||
                       s->disturb->is_disturbed;
        op_poller_set_interval(s->poller, is_busy ? STATUS_BUSY_INTERVAL_NS : STATUS_INTERVAL_NS);
    }
    if (op_poller_turn(s->poller, s->now_ns) && (s->options->join == NULL || !op_guest_awaits_shards(s))) {
        take_status(s);
    }
    if (s->options->join != NULL) {
        op_guest_turn(s);
        op_relay_turn(s);
    }
    op_display_read_warnings(s);
    op_disturb_turn(s);
    plan(s);
    op_watch_lingering(s);
}

/* The stored status says Finishing until the export is durable, so a run that is killed meanwhile is Interrupted. */
static void export(struct op_supervisor *s)
{
    const struct op_plan ended = s->plan;
    char problem[OP_PLAN_TEXT_MAX];
    s->plan.phase = OP_JOB_FINISHING;
    snprintf(s->plan.message, sizeof s->plan.message, "exporting the weights");
    op_display_now(s);
    bool is_exported = op_finish_export(s, ended.phase == OP_JOB_SUCCEEDED, problem);
    s->plan = ended;
    if (!is_exported && ended.phase == OP_JOB_SUCCEEDED) {
        s->plan.phase = OP_JOB_FAILED;
        s->plan.reason = OP_REASON_EXPORT_FAILED;
        memcpy(s->plan.message, problem, sizeof problem);
    }
}

enum dl_rc op_supervise(const struct op_run_options *options, int *exit_code, struct dl_err *err)
{
    struct run *run = run_new(options);
    if (run == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for a supervisor");
    }
    struct op_supervisor *s = &run->supervisor;
    enum dl_rc rc = set_up(run, err);
    if (rc == DL_OK) {
        if (!s->display->terminal.is_terminal) {
            printf("run folder: %s%s\n", s->dir.path, options->resume != NULL ? " (resumed)" : "");
        }
        turn(run);
        while (!op_job_is_over(s->plan.phase)) {
            op_display_turn(s);
            wait_for_something(run);
            turn(run);
        }
        op_failures_close(s);
        op_control_close(&run->control, &s->dir);
        if (options->join == NULL && op_finish_needs_export(s)) {
            export(s);
        }
        op_watch_final(s);
        op_disturb_final(s);
        op_watch_view(s);
        op_display_final(s);
        if (options->join != NULL) {
            op_relay_flush(s);
            rc = op_guest_finish(s, err);
            op_relay_stop(s);
        } else {
            op_finish(s);
        }
        op_finish_tell_flaws(s);
        *exit_code = op_finish_code(s);
        undo_failed_resume(run, *exit_code);
    } else {
        op_guest_leave(s);
    }
    release(run);
    return rc;
}
