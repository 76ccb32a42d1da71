/* From the syncers' statuses to what is shown, said and done about it. */
#include "cli/supervisor/watch.h"

#include <math.h>
#include <stdio.h>
#include <string.h>

#include "cli/supervisor/children.h"
#include "cli/supervisor/demand.h"
#include "cli/supervisor/listen.h"
#include "cli/supervisor/outcome.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/spec/unit.h"
#include "common/spec/warmup.h"
#include "common/text/quote.h"
#include "operator/reconcile/poll.h"

#define FIGURES_NS (5 * DL_NS_PER_SECOND)   /* Between two entries for TensorBoard. */
#define LINGERING_NS (8 * DL_NS_PER_SECOND) /* Programs that go on for so long after the job are told of. */

/* --- what each learner did --- */

static void note_remote(struct op_supervisor *s, const struct dl_learner_status *before,
                        const struct dl_learner_status *now)
{
    char who[32];
    bool is_connected = now->link == DL_LINK_CONNECTED;
    if (s->listen->gateway == NULL || !now->is_remote || is_connected == (before->link == DL_LINK_CONNECTED)) {
        return;
    }
    snprintf(who, sizeof who, "learner-%u", now->learner);
    op_events_add(&s->events, s->now_ns, "remote", who, "of site %s: %s", is_connected ? now->site : before->site,
                  dl_learner_link_name(now->link));
    op_demand_trust(s);
}

/* After a resume, the syncers still list the learners from before. */
static bool is_from_before(const struct op_supervisor *s, const struct dl_learner_status *learner)
{
    return s->options->join == NULL && learner->link != DL_LINK_CONNECTED && !op_children_is_of_this_life(s, learner) &&
           strcmp(s->watch->work[learner->learner].current.uid, learner->uid) != 0;
}

static void tally_learners(struct op_supervisor *s)
{
    const struct dl_job_status *status = &s->watch->view->status;
    uint32_t last_id = DL_SPEC_LEARNERS_MAX; /* The newest incarnation of each id comes first. */
    for (uint32_t i = 0; i < status->learner_count; i++) {
        const struct dl_learner_status *learner = &status->learners[i];
        if (learner->learner == last_id || learner->learner >= DL_SPEC_LEARNERS_MAX || is_from_before(s, learner)) {
            continue;
        }
        last_id = learner->learner;
        struct op_work *work = &s->watch->work[learner->learner];
        if (strcmp(work->current.uid, learner->uid) != 0) {
            work->steps += work->current.step;
            work->tokens += work->current.tokens;
            work->merged += work->current.pushes_merged;
        }
        note_remote(s, &work->current, learner);
        work->current = *learner;
        work->tokens_per_second = learner->tokens_per_second > 0 ? learner->tokens_per_second : work->tokens_per_second;
        if (learner->step > 0 && s->watch->first_step_ns == 0) {
            s->watch->first_step_ns = s->now_ns;
        }
    }
}

static double progress_of(const struct op_supervisor *s)
{
    const struct dl_training_spec *training = &s->spec->training;
    double share = NAN;
    /* The owner of a remote job may have changed its budgets since the invitation was written. */
    bool is_remote = s->options->join != NULL;
    uint64_t budget = is_remote ? s->watch->view->status.token_budget : training->token_budget;
    if (budget > 0) {
        share = (double)s->watch->view->status.tokens / (double)budget;
    }
    if (training->round_budget > 0) {
        share = fmax(isnan(share) ? 0 : share, (double)s->watch->view->status.round / (double)training->round_budget);
    }
    return isnan(share) ? NAN : fmin(1, share);
}

/* The end is known from every shard's last word, even when some are gone by now. */
static void follow_progress(struct op_supervisor *s)
{
    struct op_progress progress = s->outcome->progress;
    progress.result = DL_STOP_SUCCEEDED;
    progress.silent = 0;
    for (uint32_t i = 0; i < s->spec->syncer.shards; i++) {
        const struct dl_job_status *last = op_poller_view(s->poller, i, s->now_ns, true);
        progress.silent |=
            last != NULL && op_poller_view(s->poller, i, s->now_ns, false) == NULL ? UINT64_C(1) << i : 0;
        op_poll_add_end(&progress, i, last != NULL ? last->result : DL_STATUS_RESULT_NONE,
                        last != NULL && last->phase >= DL_STATUS_FINISHING);
        progress.main = i == 0 && last != NULL ? op_final_main_of(last) : progress.main;
        if (last != NULL && last->result > DL_STOP_REQUESTED) {
            op_local_outcome_set_failure(s, last->message);
        }
    }
    progress.result = DL_MAX(progress.result, s->outcome->progress.result); /* A restarted syncer has forgotten it. */
    progress.is_spent = s->watch->view->progress >= 1;
    progress.heard_ns = op_poller_heard_ns(s->poller);
    if (s->watch->has_heard_all_shards && !progress.finishing) { /* A finished run has more to train. */
        op_demand_set_script_finished(s, false);
    }
    op_local_outcome_set_progress(s, &progress);
}

static void tell_scale(struct op_supervisor *s)
{
    char order[OP_POLL_ORDER_MAX];
    for (uint32_t i = 0; i < s->spec->syncer.shards && !s->outcome->progress.finishing; i++) {
        if (op_poll_needs_scale(op_poller_view(s->poller, i, s->now_ns, false), &s->demand->wanted, s->demand->replicas,
                                order)) {
            op_poller_command(s->poller, i, order, s->now_ns);
        }
    }
}

static void tell_kept(struct op_supervisor *s)
{
    char order[48];
    const char *id = op_flaws_kept_checkpoint(&s->outcome->flaws);
    snprintf(order, sizeof order, "keep-checkpoints?ids=%s", id);
    for (uint32_t i = 0; i < s->spec->syncer.shards && !s->outcome->progress.finishing; i++) {
        const struct dl_job_status *shard = op_poller_view(s->poller, i, s->now_ns, false);
        if (shard != NULL && s->plan.phase == OP_JOB_RUNNING && strcmp(shard->kept_checkpoints, id) != 0) {
            op_poller_command(s->poller, i, order, s->now_ns);
        }
    }
}

static void note_warning(struct op_supervisor *s)
{
    const char *warning = s->watch->view->status.warning;
    if (op_status_warning_is_news(&s->watch->warnings, warning)) {
        op_events_add(&s->events, s->now_ns, "warning", "", "%s", warning);
    }
}

double op_watch_rate(const struct dl_job_status *status)
{
    double tokens_per_second = 0;
    for (uint32_t i = 0; i < status->learner_count; i++) {
        tokens_per_second += status->learners[i].link == DL_LINK_CONNECTED ? status->learners[i].tokens_per_second : 0;
    }
    return tokens_per_second;
}

double op_watch_mean_rate(const struct op_supervisor *s)
{
    double tokens = (double)s->watch->view->status.tokens - (double)s->watch->earlier_tokens;
    double seconds = (double)(s->watch->end_ns - s->start_ns) * 1e-9;
    return tokens > 0 && seconds > 0 ? tokens / seconds : 0;
}

/* Adds what is known now to the run's file for TensorBoard, every few seconds and after each evaluation. Without room
 * for it the run goes on without. */
static void note_figures(struct op_supervisor *s, bool is_evaluated)
{
    const struct dl_job_status *status = &s->watch->view->status;
    if (status->tokens == 0 || (s->now_ns < s->watch->board.due_ns && !is_evaluated)) {
        return;
    }
    struct dl_err err;
    enum dl_rc rc = DL_OK;
    if (s->watch->board.due_ns == 0) {
        char folder[OP_PATH_MAX];
        op_rundir_path(&s->dir, "tensorboard", folder);
        rc = op_tensorboard_open(&s->watch->board, folder, dl_wall_ns(), &err);
    }
    s->watch->board.due_ns = s->now_ns + FIGURES_NS;
    const struct op_scalar figures[] = {
        {"loss/training", status->loss > 0 ? (double)status->loss : NAN},
        {"loss/validation", is_evaluated ? status->validation_last.loss : NAN},
        {"speed/tokens_per_second", op_watch_rate(status)},
        {"speed/goodput", status->goodput},
        {"ensemble/learners", status->connected},
        {"ensemble/rounds", (double)status->round},
    };
    if (rc == DL_OK) {
        rc = op_tensorboard_add(&s->watch->board, dl_wall_ns(), status->tokens, figures, DL_COUNT_OF(figures), &err);
    }
    if (rc != DL_OK) {
        op_events_add(&s->events, s->now_ns, "warning", "", "no more figures for TensorBoard: %s", err.text);
    }
}

bool op_watch_status(struct op_supervisor *s)
{
    const struct dl_job_status *shards[DL_SPEC_SHARDS_MAX];
    struct dl_err err;
    for (uint32_t i = 0; i < s->spec->syncer.shards; i++) {
        /* At the end shards leave one after the other: their last words stand. */
        shards[i] = op_poller_view(s->poller, i, s->now_ns,
                                   s->outcome->progress.finishing || s->plan.phase == OP_JOB_FINISHING);
    }
    bool had_any = s->watch->view->status.shards_heard > 0;
    struct dl_job_status combined;
    dl_status_init(&combined);
    if (dl_status_combine(shards, s->spec->syncer.shards, &combined, &err) != DL_OK) {
        return false; /* No memory: the last view stands. */
    }
    s->watch->has_heard_all_shards = s->watch->has_heard_all_shards || combined.shards_heard == s->spec->syncer.shards;
    if (combined.shards_heard == 0 && had_any) {
        /* Keeps the figures on show while syncers restart; only says so. */
        s->watch->view->status.phase = DL_STATUS_UNREACHABLE;
        s->watch->view->status.connected = 0;
        snprintf(s->watch->view->status.message, sizeof s->watch->view->status.message, "no syncer answers");
        dl_status_release(&combined);
    } else {
        dl_status_release(&s->watch->view->status);
        s->watch->view->status = combined;
        tally_learners(s);
        if (!had_any || s->watch->first_step_ns == 0) {
            s->watch->earlier_tokens = combined.tokens;
        }
        op_pace_sample(&s->watch->pace, &s->watch->view->status, s->now_ns);
        op_stages_sample(&s->watch->stages, &s->watch->view->status, s->now_ns);
    }
    op_children_on_status(s, &s->watch->view->status);
    s->watch->view->progress = progress_of(s);
    double seconds = (double)(s->now_ns - s->start_ns) * 1e-9;
    if (s->options->join == NULL) {
        tell_scale(s);
        tell_kept(s);
        s->watch->view->status.learners_wanted = s->demand->replicas;
    }
    if (s->watch->view->point_count == 0) {
        op_view_add_point(s->watch->view, &s->watch->view->status.validation_first, seconds);
    }
    bool is_evaluated = op_view_add_point(s->watch->view, &s->watch->view->status.validation_last, seconds);
    if (is_evaluated) {
        op_events_add(&s->events, s->now_ns, "validation", "", "validation loss %.4f after %llu %s",
                      s->watch->view->status.validation_last.loss,
                      (unsigned long long)s->watch->view->status.validation_last.tokens,
                      dl_unit_name(s->spec->training.unit));
    }
    note_figures(s, is_evaluated);
    note_warning(s);
    if (s->options->join == NULL) { /* A remote job's end is for op_guest_turn to judge. */
        follow_progress(s);
    }
    return true;
}

/* A syncer leaves its last status beside its state; polling may have missed how the job ended. */
bool op_watch_read_last_status(struct op_supervisor *s, uint32_t shard)
{
    char name[64], path[OP_PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err err;
    snprintf(name, sizeof name, "state/shard-%u/status.json", shard);
    op_rundir_path(&s->dir, name, path);
    return dl_file_read(path, DL_JSON_BYTES_MAX, &text, &size, &err) == DL_OK &&
           op_poller_put(s->poller, shard, text, size, s->now_ns, &err) == DL_OK;
}

void op_watch_lingering(struct op_supervisor *s)
{
    bool is_ending = s->plan.phase == OP_JOB_FINISHING && s->outcome->progress.result == DL_STOP_SUCCEEDED;
    if (s->options->trainer == NULL || !is_ending || s->watch->is_lingering || s->plan.running == 0) {
        return;
    }
    s->watch->finishing_ns = s->watch->finishing_ns != 0 ? s->watch->finishing_ns : s->now_ns;
    if (s->now_ns - s->watch->finishing_ns >= LINGERING_NS) {
        s->watch->is_lingering = true;
        op_events_add(&s->events, s->now_ns, "note", "", "%u learner%s still at work after training; Ctrl-C ends this",
                      s->plan.running, s->plan.running == 1 ? " is" : "s are");
    }
}

void op_watch_final(struct op_supervisor *s)
{
    s->watch->end_ns = s->now_ns;
    s->watch->view->is_over = true;
}

enum dl_rc op_watch_init(struct op_supervisor *s, struct dl_err *err)
{
    dl_warmup_plan(&s->spec->sync, dl_warmup_is_measured(s->spec) ? 0 : dl_warmup_steps(s->spec),
                   &s->watch->stages.plan);
    return op_view_new(&s->watch->view, err);
}

void op_watch_begin(struct op_supervisor *s)
{
    snprintf(s->watch->view->job, sizeof s->watch->view->job, "%s", s->spec->name);
    snprintf(s->watch->view->dir, sizeof s->watch->view->dir, "%s", s->dir.path);
    if (s->options->join == NULL) { /* The address that the run prints first scrolls away. */
        DL_AUTO_FREE char *here = getcwd(NULL, 0);
        size_t length = here != NULL ? strlen(here) : 0;
        bool is_below = length > 0 && strncmp(s->dir.path, here, length) == 0 && s->dir.path[length] == '/';
        snprintf(s->watch->view->footer, sizeof s->watch->view->footer, "in a browser: diloco dashboard %.200s",
                 DL_SHELL_WORD(s->dir.path + (is_below ? length + 1 : 0)));
    }
}

void op_watch_release(struct op_supervisor *s)
{
    op_view_free(s->watch->view);
    op_tensorboard_close(&s->watch->board);
}
