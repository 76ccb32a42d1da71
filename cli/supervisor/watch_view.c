/* Fills the view's rows, phase and events from the processes and the last status. */
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "cli/supervisor/children.h"
#include "cli/supervisor/outcome.h"
#include "cli/supervisor/usage.h"
#include "cli/supervisor/watch.h"

static const char *state_of(const struct op_supervisor *s, const struct op_child *child)
{
    if (child->state == OP_TERMINATING) {
        return "stopping";
    }
    if (child->is_connected) {
        const char *joining = op_view_joining_state(&s->watch->work[child->id].current);
        return joining != NULL ? joining : "training";
    }
    bool was_seen = strcmp(s->watch->work[child->id].current.uid, child->uid) == 0;
    return was_seen ? "cut off" : "starting";
}

static const char *state_without_process(const struct op_supervisor *s, uint32_t id)
{
    bool is_given_up = op_planner_given_up(s->planner, OP_LEARNER, id - s->first_id) != OP_REASON_NONE;
    return is_given_up ? "given up" : (s->watch->view->is_over ? "ended" : "waiting");
}

static void fill_learner(struct op_supervisor *s, uint32_t id, const struct op_child *child)
{
    struct op_view *view = s->watch->view;
    if (view->learner_count == OP_VIEW_LEARNERS_MAX) {
        return;
    }
    struct op_view_learner *row = &view->learners[view->learner_count++];
    const struct op_tally *tally = &s->children->tallies[id];
    const struct op_work *work = &s->watch->work[id];
    *row = (struct op_view_learner){.learner = id, .restarts = tally->starts > 0 ? tally->starts - 1 : 0, .loss = NAN};
    snprintf(row->state, sizeof row->state, "%s", child != NULL ? state_of(s, child) : state_without_process(s, id));
    if (child == NULL && !view->is_over) {
        return;
    }
    row->pid = child != NULL ? child->pid : 0;
    row->incarnation = child != NULL ? child->incarnation : tally->starts;
    if (child == NULL || strcmp(work->current.uid, child->uid) == 0) {
        row->step = work->current.step;
        row->tokens = work->current.tokens;
        row->behind = work->current.behind;
        row->merged = work->current.pushes_merged;
        row->loss = work->current.loss;
        row->tokens_per_second = child != NULL && child->is_connected ? work->current.tokens_per_second : 0;
        view->tokens_per_second += row->tokens_per_second;
    }
}

static void fill_events(struct op_supervisor *s)
{
    struct op_view *view = s->watch->view;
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
    struct op_view *view = s->watch->view;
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
    if (strcmp(view->phase, s->watch->last_phase) != 0) {
        snprintf(s->watch->last_phase, sizeof s->watch->last_phase, "%s", view->phase);
        op_events_add(&s->events, s->now_ns, "phase", "", "%s%s%s", view->phase, view->message[0] != 0 ? ": " : "",
                      view->message);
    }
}

/* For an id without a process of ours. The syncers also list the learners of the run before a resume. */
static bool is_started_by_hand(const struct op_tally *tally, const struct op_work *work)
{
    return tally->starts == 0 && (work->current.link == DL_LINK_CONNECTED || work->tokens_per_second > 0);
}

void op_watch_view(struct op_supervisor *s)
{
    struct op_view *view = s->watch->view;
    int64_t until_ns = s->watch->end_ns != 0 ? s->watch->end_ns : s->now_ns;
    view->seconds = (double)(until_ns - s->start_ns) * 1e-9;
    view->learner_count = 0;
    view->tokens_per_second = 0;
    for (uint32_t id = 0; id < DL_SPEC_LEARNERS_MAX; id++) {
        const struct op_child *child = op_children_find(s, OP_LEARNER, id);
        bool will_be_back =
            op_planner_wants(s->planner, OP_LEARNER, id - s->first_id) && s->plan.phase == OP_JOB_RUNNING;
        if (child != NULL || will_be_back || (s->children->tallies[id].starts > 0 && view->is_over)) {
            fill_learner(s, id, child);
        } else if (s->options->join == NULL && is_started_by_hand(&s->children->tallies[id], &s->watch->work[id])) {
            op_view_add_learner(view, &s->watch->work[id].current);
        }
        enum op_reason reason = op_planner_given_up(s->planner, OP_LEARNER, id - s->first_id);
        if (reason != OP_REASON_NONE && !s->watch->work[id].is_given_up) {
            char who[32];
            snprintf(who, sizeof who, "learner-%u", id);
            op_events_add(&s->events, s->now_ns, "note", who, "will not be started again (%s)", op_reason_name(reason));
        }
        s->watch->work[id].is_given_up = reason != OP_REASON_NONE;
    }
    enum op_reason reason = op_planner_given_up(s->planner, OP_EVALUATOR, 0);
    if (reason != OP_REASON_NONE && !s->watch->is_evaluator_given_up) {
        s->watch->is_evaluator_given_up = true;
        op_events_add(&s->events, s->now_ns, "note", "evaluator", "will not be started again (%s)",
                      op_reason_name(reason));
    }
    if (s->options->join != NULL) { /* The rows are this machine's, but the progress is the whole job's. */
        view->tokens_per_second = op_watch_rate(&view->status);
    } else if (view->is_over) {
        view->tokens_per_second = op_watch_mean_rate(s);
    }
    fill_phase(s);
    op_local_outcome_update(s, &view->status);
    op_local_usage_count(s, &view->status, &view->outcome.usage);
    fill_events(s);
}
