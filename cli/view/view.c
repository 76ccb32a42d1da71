/* Gathers what is known of a run into one view, for people, status.json and the report. */
#include "cli/view/view.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"

enum dl_rc op_view_new(struct op_view **out, struct dl_err *err)
{
    struct op_view *view = calloc(1, sizeof *view);
    if (view == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the view of a run");
    }
    dl_status_init(&view->status);
    view->progress = NAN;
    *out = view;
    return DL_OK;
}

void op_view_free(struct op_view *view)
{
    if (view != NULL) {
        dl_status_release(&view->status);
        op_outcome_release(&view->outcome);
        free(view);
    }
}

bool op_view_add_point(struct op_view *view, const struct dl_validation *validation, double seconds)
{
    if (!validation->known) {
        return false;
    }
    if (view->point_count > 0) {
        const struct op_view_point *last = &view->points[view->point_count - 1];
        /* A shard that returns changes the weights without raising the job's round. */
        bool is_same = last->tokens == validation->tokens && last->round == validation->round &&
                       !islessgreater(last->loss, validation->loss);
        if (is_same || validation->tokens < last->tokens) {
            return false;
        }
    }
    if (view->point_count == OP_VIEW_POINTS_MAX) {
        /* The first one stays: it is what the last one is compared with. */
        for (uint32_t i = 1; i < OP_VIEW_POINTS_MAX / 2; i++) {
            view->points[i] = view->points[2 * i];
        }
        view->point_count = OP_VIEW_POINTS_MAX / 2;
    }
    view->points[view->point_count++] = (struct op_view_point){
        .seconds = seconds, .tokens = validation->tokens, .round = validation->round, .loss = validation->loss};
    return true;
}

void op_view_interrupt(struct op_view *view)
{
    static const char why[] =
        "the supervisor was killed, the disk was full, or the machine went down; resume with `diloco run --resume RUN`";
    struct op_outcome *outcome = &view->outcome;
    snprintf(view->phase, sizeof view->phase, "Interrupted");
    snprintf(view->message, sizeof view->message, "%s", why);
    memcpy(outcome->phase, view->phase, sizeof outcome->phase);
    snprintf(outcome->reason, sizeof outcome->reason, "%s", view->phase);
    snprintf(outcome->message, sizeof outcome->message, "%s", why);
    op_outcome_set_error(outcome, "", "");
    outcome->is_at_rest = outcome->has_failed = true;
    outcome->is_degraded = false;
    view->is_over = true;
    view->tokens_per_second = 0;
    view->status.connected = view->status.quorum_have = 0;
    for (uint32_t i = 0; i < view->learner_count; i++) {
        view->learners[i].tokens_per_second = 0;
        view->learners[i].pid = 0;
        snprintf(view->learners[i].state, sizeof view->learners[i].state, "gone");
    }
}

/* clang-format off */
#define DL_RECORD struct op_view
static const struct dl_record_field run_record = DL_TABLE(
    DL_VALUE("job", job), DL_VALUE("dir", dir), DL_VALUE("phase", phase), DL_VALUE("message", message),
    DL_VALUE("over", is_over), DL_VALUE("seconds", seconds), DL_VALUE("progress", progress, .preset = NAN),
    DL_VALUE("tokensPerSecond", tokens_per_second));
#undef DL_RECORD

#define DL_RECORD struct op_view_learner
static const struct dl_record_field learner_record = DL_TABLE(
    DL_VALUE("learner", learner), DL_VALUE("incarnation", incarnation), DL_VALUE("restarts", restarts),
    DL_VALUE("pid", pid), DL_VALUE("state", state), DL_VALUE("step", step), DL_VALUE("tokens", tokens),
    DL_VALUE("behind", behind), DL_VALUE("merged", merged), DL_VALUE("tokensPerSecond", tokens_per_second),
    DL_VALUE("loss", loss, .preset = NAN));
#undef DL_RECORD

#define DL_RECORD struct op_view_point
static const struct dl_record_field point_record = DL_TABLE(
    DL_VALUE("seconds", seconds), DL_VALUE("tokens", tokens), DL_VALUE("round", round),
    DL_VALUE("loss", loss, .preset = NAN));
#undef DL_RECORD

#define DL_RECORD struct op_event
static const struct dl_record_field event_record = DL_TABLE(
    DL_VALUE("seconds", seconds), DL_VALUE("event", kind), DL_VALUE("who", who), DL_VALUE("text", text));
/* clang-format on */

char *op_view_to_json(const struct op_view *view)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_status_put(&view->status, &out);
    dl_json_object_begin(&out, "run");
    dl_record_put(&run_record, view, DL_FORM_JOB, &out);
    dl_record_put_array(&learner_record, "learners", view->learners, view->learner_count, DL_FORM_JOB, &out);
    dl_record_put_array(&point_record, "validations", view->points, view->point_count, DL_FORM_JOB, &out);
    dl_record_put_array(&event_record, "events", view->events, view->event_count, DL_FORM_JOB, &out);
    dl_json_object_end(&out);
    op_outcome_put(&view->outcome, "outcome", &out);
    dl_json_object_end(&out);
    return dl_json_finish(&out);
}

static void read_run(struct op_view *view, const cJSON *run)
{
    dl_record_parse(&run_record, run, view);
    view->learner_count = dl_record_parse_array(&learner_record, run, "learners", view->learners, OP_VIEW_LEARNERS_MAX);
    view->point_count = dl_record_parse_array(&point_record, run, "validations", view->points, OP_VIEW_POINTS_MAX);
    view->event_count = dl_record_parse_array(&event_record, run, "events", view->events, OP_VIEW_EVENTS_MAX);
}

const char *op_view_joining_state(const struct dl_learner_status *learner)
{
    return learner->step > 0 ? NULL : learner->download < 1 ? "joining" : "first step";
}

void op_view_set_starting(struct op_view *view, uint32_t learner, const char *state)
{
    uint32_t at = 0;
    while (at < view->learner_count && view->learners[at].learner < learner) {
        at++;
    }
    if (at == view->learner_count || view->learners[at].learner != learner) {
        if (view->learner_count == OP_VIEW_LEARNERS_MAX) {
            return;
        }
        memmove(&view->learners[at + 1], &view->learners[at], (view->learner_count++ - at) * sizeof *view->learners);
    }
    view->learners[at] = (struct op_view_learner){.learner = learner, .loss = NAN};
    snprintf(view->learners[at].state, sizeof view->learners[at].state, "%s", state);
}

void op_view_add_learner(struct op_view *view, const struct dl_learner_status *from)
{
    if (view->learner_count == OP_VIEW_LEARNERS_MAX) {
        return;
    }
    struct op_view_learner *learner = &view->learners[view->learner_count++];
    *learner = (struct op_view_learner){
        .learner = from->learner,
        .incarnation = from->admission,
        .step = from->step,
        .tokens = from->tokens,
        .behind = from->behind,
        .merged = from->pushes_merged,
        .tokens_per_second = from->link == DL_LINK_CONNECTED ? from->tokens_per_second : 0,
        .loss = from->loss,
    };
    const char *joining = from->link == DL_LINK_CONNECTED ? op_view_joining_state(from) : NULL;
    snprintf(learner->state, sizeof learner->state, "%s", joining != NULL ? joining : dl_learner_link_name(from->link));
    view->tokens_per_second += learner->tokens_per_second;
}

/* Fills learners from the status alone. */
static void learners_from_status(struct op_view *view)
{
    const struct dl_job_status *status = &view->status;
    view->learner_count = 0;
    view->tokens_per_second = 0;
    for (uint32_t i = 0; i < status->learner_count && view->learner_count < OP_VIEW_LEARNERS_MAX; i++) {
        const struct dl_learner_status *from = &status->learners[i];
        if (i > 0 && status->learners[i - 1].learner == from->learner) {
            view->learners[view->learner_count - 1].restarts++;
            continue; /* An older incarnation. */
        }
        op_view_add_learner(view, from);
    }
}

/* Syncers know only their own result, and a run of an earlier version has only its phase and message. */
static void infer_outcome(struct op_view *view, bool is_run)
{
    static const enum op_job_phase phases[] = {[DL_STOP_SUCCEEDED] = OP_JOB_SUCCEEDED,
                                               [DL_STOP_REQUESTED] = OP_JOB_STOPPED,
                                               [DL_STOP_TIMEOUT] = OP_JOB_FAILED,
                                               [DL_STOP_FAILED] = OP_JOB_FAILED};
    enum op_job_phase phase =
        is_run || view->status.result == DL_STATUS_RESULT_NONE ? OP_JOB_RUNNING : phases[view->status.result];
    for (int over = OP_JOB_SUCCEEDED; is_run && over <= OP_JOB_FAILED; over++) {
        phase = strcmp(view->phase, op_job_phase_name((enum op_job_phase)over)) == 0 ? (enum op_job_phase)over : phase;
    }
    op_outcome_release(&view->outcome);
    op_outcome_set_phase(&view->outcome, phase);
    snprintf(view->outcome.message, sizeof view->outcome.message, "%s", view->outcome.is_at_rest ? view->message : "");
    dl_text_make_plain(view->outcome.message, false);
    op_outcome_take_status(&view->outcome, &view->status, 0);
}

enum dl_rc op_view_from_json(struct op_view *view, const char *text, size_t size, struct dl_err *err)
{
    cJSON *tree = NULL;
    enum dl_rc rc = dl_json_parse(text, size, &tree, err);
    if (rc == DL_OK) {
        rc = dl_status_parse_tree(tree, &view->status, err);
    }
    const cJSON *run = rc == DL_OK ? cJSON_GetObjectItemCaseSensitive(tree, "run") : NULL;
    if (run != NULL) {
        read_run(view, run);
    } else if (rc == DL_OK) {
        const struct dl_job_status *status = &view->status;
        snprintf(view->job, sizeof view->job, "%s", status->job);
        snprintf(view->phase, sizeof view->phase, "%s", dl_status_phase_name(status->phase));
        snprintf(view->message, sizeof view->message, "%.*s", DL_WIRE_TEXT_MAX - 1,
                 status->warning[0] != 0 ? status->warning : status->message);
        view->is_over = status->phase == DL_STATUS_ENDED;
        view->seconds = status->uptime_seconds;
        view->progress =
            status->token_budget > 0 ? fmin(1, (double)status->tokens / (double)status->token_budget) : NAN;
        learners_from_status(view);
        view->point_count = 0;
        op_view_add_point(view, &status->validation_first, 0);
        op_view_add_point(view, &status->validation_last, status->uptime_seconds);
    }
    if (rc == DL_OK && dl_json_member(tree, "outcome") != NULL) {
        op_outcome_parse(dl_json_member(tree, "outcome"), &view->outcome);
    } else if (rc == DL_OK) {
        infer_outcome(view, run != NULL);
    }
    cJSON_Delete(tree);
    return rc;
}

enum dl_rc op_view_from_status(struct op_view *view, const struct dl_job_status *status, struct dl_err *err)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_status_put(status, &out);
    dl_json_object_end(&out);
    DL_AUTO_FREE char *text = dl_json_finish(&out);
    return text != NULL ? op_view_from_json(view, text, strlen(text), err) : dl_err_set(err, DL_ENOMEM, "no memory");
}
