/* Finds out why the StatefulSet has not created a syncer's pod, by submitting that pod as a dry run. The StatefulSet's
 * controller reports its own failures only as events, and retries with a backoff of up to 16 minutes. */
#include "operator/reconcile/admission.h"
#include "common/mem.h"
#include "operator/controller/turn.h"

#define DRY_RUN_NS (2 * OP_SECOND) /* Before the first one, and between those that decide whether learners go. */
#define DOUBLINGS_MAX 4u

void op_admission_on_answer(struct op_controller *c, struct op_job *job, const struct op_result *result)
{
    struct op_admission *admission = &job->admission;
    if (admission->due_ns != INT64_MAX) {
        return; /* The pod has appeared meanwhile. */
    }
    if (result == NULL) {
        admission->due_ns = op_loop_now_ns(c->loop) + DRY_RUN_NS;
        op_controller_wake(c, job->key, 0);
        return;
    }
    bool exceeds_quota = op_result_is_quota(result);
    admission->holds_starts = admission->holds_starts || exceeds_quota;
    admission->needs_quota = exceeds_quota && op_quota_can_fit(result->message);
    if (result->rc == DL_EDENIED || result->rc == DL_EINVAL) {
        op_act_problem(result, "a syncer's pod", &admission->problem);
    } else if (result->rc == DL_OK && admission->problem.reason[0] != 0) {
        admission->problem.reason[0] = 0;
        op_act_wake_set(c, job);
    }
    bool withdraws = admission->needs_quota && op_store_bucket(c, job->uid) != NULL;
    admission->attempts = withdraws ? 0 : admission->attempts + 1;
    admission->due_ns = op_loop_now_ns(c->loop) + (DRY_RUN_NS << DL_MIN(admission->attempts, DOUBLINGS_MAX));
    op_controller_wake(c, job->key, 0);
}

static void dry_run(struct turn *t)
{
    struct op_job *job = t->job;
    struct dl_err err;
    DL_AUTO_FREE char *text = NULL;
    const struct op_render render = {.spec = t->spec,
                                     .job_uid = job->uid,
                                     .options = &t->c->options.render,
                                     .range_violations = job->syncer_violations};
    job->admission.due_ns = INT64_MAX;
    if (op_render_syncer_pod(&render, &text, &err) != DL_OK || !op_act_dry_run(t->c, job, text)) {
        job->admission.due_ns = t->now_ns + DRY_RUN_NS;
    }
}

void op_turn_check_admission(struct turn *t, uint32_t syncers)
{
    struct op_job *job = t->job;
    struct op_admission *admission = &job->admission;
    if (syncers >= t->plan.syncers_wanted || job->owned_done[OP_OWNED_SET] == 0) {
        *admission = (struct op_admission){0};
        return;
    }
    if (admission->due_ns == INT64_MAX) {
        return;
    }
    if (admission->generation != job->generation) { /* The pod is newly missing, or an edit may have fixed it. */
        admission->generation = job->generation;
        admission->attempts = 0;
        admission->needs_quota = false;
        admission->due_ns = t->now_ns + DRY_RUN_NS;
    }
    if (t->now_ns >= admission->due_ns && op_turn_parse(t)) {
        dry_run(t);
    }
    if (admission->due_ns != INT64_MAX) {
        op_controller_wake(t->c, job->key, admission->due_ns);
    }
}
