/* From the syncers' statuses to what is shown, said and done about it. */
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/spec/unit.h"
#include "operator/local/supervisor_internal.h"

#define FIGURES_NS (5 * DL_NS_PER_SECOND)   /* Between two entries for TensorBoard. */
#define LINGERING_NS (8 * DL_NS_PER_SECOND) /* Programs that go on for so long after the job are told of. */

/* --- what each learner did --- */

static void note_remote(struct op_supervisor *s, const struct dl_learner_status *before,
                        const struct dl_learner_status *now)
{
    char who[32];
    bool is_connected = now->link == DL_LINK_CONNECTED;
    if (s->gateway == NULL || !now->is_remote || is_connected == (before->link == DL_LINK_CONNECTED)) {
        return;
    }
    snprintf(who, sizeof who, "learner-%u", now->learner);
    op_events_add(&s->events, s->now_ns, "remote", who, "of site %s: %s", is_connected ? now->site : before->site,
                  dl_learner_link_name(now->link));
    op_children_trust(s);
}

static void tally_learners(struct op_supervisor *s)
{
    const struct dl_job_status *status = &s->view->status;
    for (uint32_t i = 0; i < status->learner_count; i++) {
        const struct dl_learner_status *learner = &status->learners[i];
        bool is_newest = i == 0 || status->learners[i - 1].learner != learner->learner;
        if (!is_newest || learner->learner >= DL_SPEC_LEARNERS_MAX) {
            continue;
        }
        struct op_tally *tally = &s->tallies[learner->learner];
        if (strcmp(tally->current.uid, learner->uid) != 0) {
            tally->steps += tally->current.step;
            tally->tokens += tally->current.tokens;
            tally->merged += tally->current.pushes_merged;
        }
        note_remote(s, &tally->current, learner);
        tally->current = *learner;
        tally->tokens_per_second =
            learner->tokens_per_second > 0 ? learner->tokens_per_second : tally->tokens_per_second;
        if (learner->step > 0 && s->first_step_ns == 0) {
            s->first_step_ns = s->now_ns;
        }
    }
}

static void note_back(struct op_supervisor *s, const struct op_child *child)
{
    for (uint32_t i = 0; i < s->drill_count; i++) {
        struct op_drill *drill = &s->drills[i];
        if (drill->victim == child->id && drill->back_seconds <= 0) {
            drill->back_seconds = (double)(s->now_ns - drill->event_ns) * 1e-9;
        }
    }
}

static void note_joined(struct op_supervisor *s, const struct op_child *child, bool was_there)
{
    if (was_there) {
        op_events_add(&s->events, s->now_ns, "joined", child->name, "is connected again");
    } else {
        op_events_add(&s->events, s->now_ns, "joined", child->name, "joined %.1f s after its start",
                      (double)(s->now_ns - child->started_ns) * 1e-9);
    }
}

static void connect_learners(struct op_supervisor *s)
{
    for (uint32_t i = 0; i < s->child_capacity; i++) {
        struct op_child *child = &s->children[i];
        if (!child->is_used || child->kind != OP_LEARNER || child->state == OP_ENDED) {
            continue;
        }
        const struct dl_learner_status *seen = dl_status_learner(&s->view->status, child->id);
        if (seen != NULL && seen->state_from > 0 && !child->has_state && strcmp(seen->uid, child->uid) == 0) {
            child->has_state = true;
            op_events_add(&s->events, s->now_ns, "recovered", child->name, "took over the state of learner %u",
                          seen->state_from - 1);
        }
        bool is_connected = seen != NULL && seen->link == DL_LINK_CONNECTED && strcmp(seen->uid, child->uid) == 0;
        if (is_connected == child->is_connected) {
            continue;
        }
        bool was_there = child->has_joined;
        child->is_connected = is_connected;
        child->has_joined = was_there || is_connected;
        if (is_connected) {
            op_children_trust(s);
            note_joined(s, child, was_there);
            note_back(s, child);
        } else if (child->state == OP_RUNNING && s->plan.phase == OP_JOB_RUNNING) {
            op_events_add(&s->events, s->now_ns, "lost", child->name, "is not connected any more");
        }
    }
}

static double progress_of(const struct op_supervisor *s)
{
    const struct dl_training_spec *training = &s->spec->training;
    double share = NAN;
    /* The owner of a remote job may have changed its budgets since the invitation was written. */
    bool is_remote = s->options->join != NULL;
    uint64_t budget = is_remote ? s->view->status.token_budget : training->token_budget;
    if (budget > 0) {
        share = (double)s->view->status.tokens / (double)budget;
    }
    if (training->round_budget > 0) {
        share = fmax(isnan(share) ? 0 : share, (double)s->view->status.round / (double)training->round_budget);
    }
    return isnan(share) ? NAN : fmin(1, share);
}

/* The end is known from every shard's last word, even when some are gone by now. */
static void follow_progress(struct op_supervisor *s)
{
    int result = DL_STOP_SUCCEEDED;
    for (uint32_t i = 0; i < s->spec->syncer.shards; i++) {
        const struct dl_job_status *last = op_poller_view(s->poller, i, s->now_ns, true);
        int own = last == NULL || last->result == DL_STATUS_RESULT_NONE ? -1 : last->result;
        s->progress.succeeded = s->progress.succeeded || own == DL_STOP_SUCCEEDED;
        result = own < 0 || result < 0 ? -1 : DL_MAX(result, own);
        if (own == DL_STOP_FAILED) { /* One failed shard spoils the model, whatever the others report. */
            s->progress.result = own;
            snprintf(s->failure, sizeof s->failure, "%s", last->message);
        }
    }
    s->progress.result = s->progress.result >= 0 ? s->progress.result : result;
    enum dl_status_phase phase = s->view->status.phase;
    bool is_last = phase == DL_STATUS_FINISHING || phase == DL_STATUS_ENDED || s->view->progress >= 1;
    s->progress.finishing = s->progress.finishing || is_last;
}

/* A quorum in percent, and goodput, are of the learners wanted now. A syncer that was started again may
 * know an older number. */
static void tell_scale(struct op_supervisor *s)
{
    char command[32];
    snprintf(command, sizeof command, "scale?learners=%u", s->replicas);
    bool goes_on = s->wanted.wish == OP_WISH_NONE && !s->progress.finishing && s->progress.result < 0;
    for (uint32_t i = 0; i < s->spec->syncer.shards && goes_on; i++) {
        const struct dl_job_status *shard = op_poller_view(s->poller, i, s->now_ns, false);
        if (shard != NULL && shard->learners_wanted != s->replicas) {
            op_poller_command(s->poller, i, command, s->now_ns);
        }
    }
}

/* Warnings that come with the job's end are left to the run's last lines. */
static void note_audit(struct op_supervisor *s)
{
    const struct dl_job_status *status = &s->view->status;
    for (int topic = 0; topic < DL_AUDIT_TOPICS && status->phase < DL_STATUS_FINISHING; topic++) {
        if (status->audit.warnings[topic][0] != 0 && !s->has_shown_audit[topic]) {
            s->has_shown_audit[topic] = true;
            op_events_add(&s->events, s->now_ns, "warning", "", "%s", status->audit.warnings[topic]);
        }
    }
}

/* What a loss is at changes all the time, what is wrong does not: the text up to its first figure says
 * whether it is news. */
static void note_warning(struct op_supervisor *s)
{
    const char *warning = s->view->status.warning;
    size_t same = strcspn(warning, "0123456789");
    bool is_news = warning[0] != 0 && (strncmp(warning, s->last_warning, same) != 0 || s->last_warning[0] == 0);
    if (is_news) {
        op_events_add(&s->events, s->now_ns, "warning", "", "%s", warning);
    }
    if (is_news || warning[0] == 0) {
        snprintf(s->last_warning, sizeof s->last_warning, "%s", warning);
    }
}

static double rate_of_job(const struct dl_job_status *status)
{
    double tokens_per_second = 0;
    for (uint32_t i = 0; i < status->learner_count; i++) {
        tokens_per_second += status->learners[i].link == DL_LINK_CONNECTED ? status->learners[i].tokens_per_second : 0;
    }
    return tokens_per_second;
}

/* Adds what is known now to the run's file for TensorBoard, every few seconds and after each evaluation. Without room
 * for it the run goes on without. */
static void note_figures(struct op_supervisor *s, bool is_evaluated)
{
    const struct dl_job_status *status = &s->view->status;
    if (status->tokens == 0 || (s->now_ns < s->board.due_ns && !is_evaluated)) {
        return;
    }
    struct dl_err err;
    enum dl_rc rc = DL_OK;
    if (s->board.due_ns == 0) {
        char folder[OP_PATH_MAX];
        op_rundir_path(&s->dir, "tensorboard", folder);
        rc = op_tensorboard_open(&s->board, folder, dl_wall_ns(), &err);
    }
    s->board.due_ns = s->now_ns + FIGURES_NS;
    const struct op_scalar figures[] = {
        {"loss/training", status->loss > 0 ? (double)status->loss : NAN},
        {"loss/validation", is_evaluated ? status->validation_last.loss : NAN},
        {"speed/tokens_per_second", rate_of_job(status)},
        {"speed/goodput", status->goodput},
        {"ensemble/learners", status->connected},
        {"ensemble/rounds", (double)status->round},
    };
    if (rc == DL_OK) {
        rc = op_tensorboard_add(&s->board, dl_wall_ns(), status->tokens, figures, DL_COUNT_OF(figures), &err);
    }
    if (rc != DL_OK) {
        op_events_add(&s->events, s->now_ns, "warning", "", "no more figures for TensorBoard: %s", err.text);
    }
}

void op_watch_status(struct op_supervisor *s)
{
    const struct dl_job_status *shards[DL_SPEC_SHARDS_MAX];
    struct dl_err err;
    for (uint32_t i = 0; i < s->spec->syncer.shards; i++) {
        /* At the end shards leave one after the other: their last words stand. */
        shards[i] = op_poller_view(s->poller, i, s->now_ns, s->progress.finishing || s->plan.phase == OP_JOB_FINISHING);
    }
    bool had_any = s->view->status.shards_heard > 0;
    struct dl_job_status combined;
    dl_status_init(&combined);
    if (dl_status_combine(shards, s->spec->syncer.shards, &combined, &err) != DL_OK) {
        return; /* No memory: the last view stands. */
    }
    s->has_heard_all_shards = s->has_heard_all_shards || combined.shards_heard == s->spec->syncer.shards;
    if (combined.shards_heard == 0 && had_any) {
        /* Keeps the figures on show while syncers restart; only says so. */
        s->view->status.phase = DL_STATUS_UNREACHABLE;
        s->view->status.connected = 0;
        snprintf(s->view->status.message, sizeof s->view->status.message, "no syncer answers");
        dl_status_release(&combined);
    } else {
        dl_status_release(&s->view->status);
        s->view->status = combined;
        tally_learners(s);
        op_pace_sample(s->pace, &s->view->status, s->now_ns);
        op_stages_sample(&s->stages, &s->view->status, s->now_ns);
    }
    connect_learners(s);
    s->view->progress = progress_of(s);
    double seconds = (double)(s->now_ns - s->start_ns) * 1e-9;
    if (s->options->join == NULL) {
        tell_scale(s);
        s->view->status.learners_wanted = s->replicas;
    }
    if (s->view->point_count == 0) {
        op_view_add_point(s->view, &s->view->status.validation_first, seconds);
    }
    bool is_evaluated = op_view_add_point(s->view, &s->view->status.validation_last, seconds);
    if (is_evaluated) {
        op_events_add(&s->events, s->now_ns, "validation", "", "validation loss %.4f after %llu %s",
                      s->view->status.validation_last.loss, (unsigned long long)s->view->status.validation_last.tokens,
                      dl_unit_name(s->spec->training.unit));
    }
    note_figures(s, is_evaluated);
    note_warning(s);
    note_audit(s);
    if (s->options->join == NULL) { /* A remote job's end is for op_guest_turn to judge. */
        follow_progress(s);
    }
    op_disturb_status(s);
}

/* --- the view --- */

static const char *state_of(const struct op_supervisor *s, const struct op_child *child)
{
    if (child->state == OP_TERMINATING) {
        return "stopping";
    }
    if (child->is_connected) {
        return s->tallies[child->id].current.step > 0 ? "training" : "joining";
    }
    bool was_seen = strcmp(s->tallies[child->id].current.uid, child->uid) == 0;
    return was_seen ? "cut off" : "starting";
}

static const char *state_without_process(const struct op_supervisor *s, uint32_t id)
{
    bool is_given_up = op_planner_given_up(s->planner, OP_LEARNER, id - s->first_id) != OP_REASON_NONE;
    return is_given_up ? "given up" : (s->view->is_over ? "ended" : "waiting");
}

static void fill_learner(struct op_supervisor *s, uint32_t id, struct op_child *child)
{
    struct op_view *view = s->view;
    if (view->learner_count == OP_VIEW_LEARNERS_MAX) {
        return;
    }
    struct op_view_learner *row = &view->learners[view->learner_count++];
    const struct op_tally *tally = &s->tallies[id];
    *row = (struct op_view_learner){.learner = id, .restarts = tally->starts > 0 ? tally->starts - 1 : 0, .loss = NAN};
    snprintf(row->state, sizeof row->state, "%s", child != NULL ? state_of(s, child) : state_without_process(s, id));
    if (child == NULL && !view->is_over) {
        return;
    }
    row->pid = child != NULL ? child->pid : 0;
    row->incarnation = child != NULL ? child->incarnation : tally->starts;
    if (child == NULL || strcmp(tally->current.uid, child->uid) == 0) {
        row->step = tally->current.step;
        row->tokens = tally->current.tokens;
        row->behind = tally->current.behind;
        row->merged = tally->current.pushes_merged;
        row->loss = tally->current.loss;
        row->tokens_per_second = child != NULL && child->is_connected ? tally->current.tokens_per_second : 0;
        view->tokens_per_second += row->tokens_per_second;
    }
}

static void fill_events(struct op_supervisor *s)
{
    struct op_view *view = s->view;
    const struct op_event *newest[OP_VIEW_EVENTS_MAX];
    uint32_t count = 0;
    for (uint64_t i = s->events.count; i-- > op_events_first(&s->events) && count < OP_VIEW_EVENTS_MAX;) {
        const struct op_event *event = op_events_get(&s->events, i);
        if (strcmp(event->kind, "validation") != 0) {
            newest[count++] = event;
        }
    }
    view->event_count = count;
    for (uint32_t i = 0; i < count; i++) {
        view->events[i] = *newest[count - 1 - i];
    }
}

static void fill_phase(struct op_supervisor *s)
{
    struct op_view *view = s->view;
    bool has_syncers = view->status.shards_heard > 0;
    if (s->plan.phase == OP_JOB_RUNNING && has_syncers) {
        snprintf(view->phase, sizeof view->phase, "%s", dl_status_phase_name(view->status.phase));
        const struct dl_job_status *status = &view->status;
        snprintf(view->message, sizeof view->message, "%.*s", DL_WIRE_TEXT_MAX - 1,
                 status->warning[0] != 0 ? status->warning : status->message);
    } else {
        snprintf(view->phase, sizeof view->phase, "%s",
                 s->plan.phase == OP_JOB_RUNNING || s->plan.phase == OP_JOB_PENDING ? "Starting"
                                                                                    : op_job_phase_name(s->plan.phase));
        bool says_why = s->plan.phase == OP_JOB_SUCCEEDED && has_syncers && view->status.phase == DL_STATUS_ENDED;
        const char *planned = s->plan.reason == OP_REASON_SUSPENDED ? "until the job answers again" : s->plan.message;
        snprintf(view->message, sizeof view->message, "%s", says_why ? view->status.message : planned);
    }
    if (strcmp(view->phase, s->last_phase) != 0) {
        snprintf(s->last_phase, sizeof s->last_phase, "%s", view->phase);
        op_events_add(&s->events, s->now_ns, "phase", "", "%s%s%s", view->phase, view->message[0] != 0 ? ": " : "",
                      view->message);
    }
}

/* For an id without a process of ours. The syncers also list the learners of the run before a resume. */
static bool is_started_by_hand(const struct op_tally *tally)
{
    return tally->starts == 0 && (tally->current.link == DL_LINK_CONNECTED || tally->tokens_per_second > 0);
}

void op_watch_view(struct op_supervisor *s)
{
    struct op_view *view = s->view;
    int64_t until_ns = s->end_ns != 0 ? s->end_ns : s->now_ns;
    view->seconds = (double)(until_ns - s->start_ns) * 1e-9;
    view->learner_count = 0;
    view->tokens_per_second = 0;
    for (uint32_t id = 0; id < DL_SPEC_LEARNERS_MAX; id++) {
        struct op_child *child = op_children_find(s, OP_LEARNER, id);
        bool will_be_back =
            op_planner_wants(s->planner, OP_LEARNER, id - s->first_id) && s->plan.phase == OP_JOB_RUNNING;
        if (child != NULL || will_be_back || (s->tallies[id].starts > 0 && view->is_over)) {
            fill_learner(s, id, child);
        } else if (s->options->join == NULL && is_started_by_hand(&s->tallies[id])) {
            op_view_add_learner(view, &s->tallies[id].current);
        }
        enum op_reason reason = op_planner_given_up(s->planner, OP_LEARNER, id - s->first_id);
        if (reason != OP_REASON_NONE && !s->tallies[id].is_given_up) {
            char who[32];
            snprintf(who, sizeof who, "learner-%u", id);
            op_events_add(&s->events, s->now_ns, "note", who, "will not be started again (%s)", op_reason_name(reason));
        }
        s->tallies[id].is_given_up = reason != OP_REASON_NONE;
    }
    enum op_reason reason = op_planner_given_up(s->planner, OP_EVALUATOR, 0);
    if (reason != OP_REASON_NONE && !s->is_evaluator_given_up) {
        s->is_evaluator_given_up = true;
        op_events_add(&s->events, s->now_ns, "note", "evaluator", "will not be started again (%s)",
                      op_reason_name(reason));
    }
    if (s->options->join != NULL) { /* The rows are this machine's, but the progress is the whole job's. */
        view->tokens_per_second = rate_of_job(&view->status);
    } else if (view->is_over && view->seconds > 0) {
        view->tokens_per_second = (double)view->status.tokens / view->seconds; /* The mean over the whole run. */
    }
    fill_phase(s);
    fill_events(s);
}

/* --- scaling --- */

void op_watch_scale(struct op_supervisor *s, uint32_t replicas, const char *why)
{
    uint32_t before = s->replicas;
    s->replicas = replicas;
    struct op_limits limits = s->wanted.limits;
    bool endpoints_known = s->wanted.endpoints_known;
    enum op_stop_wish wish = s->wanted.wish;
    uint64_t generation = s->wanted.generation;
    op_wanted_from_spec(s->spec, replicas, &s->wanted);
    s->wanted.limits = limits;
    s->wanted.endpoints_known = endpoints_known;
    s->wanted.wish = wish;
    s->wanted.generation = generation + 1;
    for (uint32_t i = 0; i < s->wanted.pool_count; i++) {
        s->wanted.pools[i].scavenges = false; /* One machine has no capacity that comes and goes. */
    }
    op_capacity_describe(s);
    const struct op_trainer *trainer = s->options->trainer;
    s->wanted.evaluator = trainer == NULL || trainer->evaluator != NULL;
    s->wanted.evaluator_is_optional = trainer != NULL;
    if (s->options->join != NULL) {
        s->wanted.shards = 0;
        s->wanted.evaluator = false;
    }
    if (before != replicas) {
        op_events_add(&s->events, s->now_ns, "scale", "", "%u learners wanted, %u before (%s)", replicas, before, why);
    }
}

void op_watch_lingering(struct op_supervisor *s)
{
    bool is_ending = s->plan.phase == OP_JOB_FINISHING && s->progress.result == DL_STOP_SUCCEEDED;
    if (s->options->trainer == NULL || !is_ending || s->is_lingering || s->plan.running == 0) {
        return;
    }
    s->finishing_ns = s->finishing_ns != 0 ? s->finishing_ns : s->now_ns;
    if (s->now_ns - s->finishing_ns >= LINGERING_NS) {
        s->is_lingering = true;
        op_events_add(&s->events, s->now_ns, "note", "",
                      "%u learner%s still at work after the job's end, and may be for %d minutes; Ctrl-C ends this",
                      s->plan.running, s->plan.running == 1 ? " is" : "s are",
                      (int)(OP_TRAINER_LINGER_NS / DL_NS_PER_SECOND / 60));
    }
}

void op_watch_final(struct op_supervisor *s)
{
    s->end_ns = s->now_ns;
    s->view->is_over = true;
    op_disturb_final(s);
    op_watch_view(s);
}
