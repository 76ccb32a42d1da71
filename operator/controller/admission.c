/* Finds out why the StatefulSet has not created a syncer's pod, by submitting that pod as a dry run. The StatefulSet's
 * controller reports its own failures only as events, and retries with a backoff of up to 16 minutes. */
#include "operator/controller/admission.h"

#include <inttypes.h>
#include <stdio.h>

#include "common/clock.h"
#include "common/mem.h"
#include "operator/controller/cache.h"
#include "operator/controller/context.h"
#include "operator/controller/job.h"
#include "operator/controller/owned.h"
#include "operator/controller/request.h"
#include "operator/controller/sizing.h"
#include "operator/kube/api.h"
#include "operator/reconcile/admission.h"

#define DRY_RUN_NS (2 * OP_SECOND) /* Before the first one, and between those that decide whether learners go. */
#define DOUBLINGS_MAX 4u

/* Touches the StatefulSet, so that its controller does not wait out the backoff of its failed attempts. */
static void wake_set(struct op_controller *c, struct op_job *job)
{
    char text[128];
    struct dl_err err;
    struct op_pending *action = op_request_new(c, job, NULL);
    if (action == NULL) {
        return;
    }
    snprintf(text, sizeof text, "{\"metadata\":{\"annotations\":{\"" OP_ANNOTATION_ADMITTED "\":\"%" PRId64 "\"}}}",
             dl_wall_ns() / OP_SECOND);
    op_owned_name(OP_OWNED_SET, job->name, job->uid, action->name);
    struct op_ref ref = {.resource = &op_res_stateful_sets, .namespace = job->namespace, .name = action->name};
    op_request_settle(action, op_api_merge_patch(c->client, &ref, text, op_request_reply_to(action), &err), &err);
}

static void after_dry_run(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                          const struct op_result *result)
{
    bool is_void = op_sizing_learn(job, false, action, result); /* The pod will be rendered differently. */
    struct op_job_admission *admission = job->admission;
    if (admission->due_ns != INT64_MAX) {
        return; /* The pod has appeared meanwhile. */
    }
    if (is_void) {
        admission->due_ns = op_loop_now_ns(c->loop) + DRY_RUN_NS;
        op_controller_wake(c, job->key, 0);
        return;
    }
    bool exceeds_quota = op_result_is_quota(result);
    admission->holds_starts = admission->holds_starts || exceeds_quota;
    admission->needs_quota = exceeds_quota && op_quota_can_fit(result->message);
    if (result->rc == DL_EDENIED || result->rc == DL_EINVAL) {
        op_request_problem(result, "a syncer's pod", &admission->problem);
    } else if (result->rc == DL_OK && admission->problem.reason[0] != 0) {
        admission->problem.reason[0] = 0;
        wake_set(c, job);
    }
    bool withdraws = admission->needs_quota && op_cache_bucket(c, job->uid) != NULL;
    admission->attempts = withdraws ? 0 : admission->attempts + 1;
    admission->due_ns = op_loop_now_ns(c->loop) + (DRY_RUN_NS << DL_MIN(admission->attempts, DOUBLINGS_MAX));
    op_controller_wake(c, job->key, 0);
}

static bool send_dry_run(struct op_controller *c, struct op_job *job, const char *pod)
{
    struct dl_err err;
    struct op_pending *action = op_request_new(c, job, after_dry_run);
    if (action == NULL) {
        return false;
    }
    action->known_violations = job->sizing->syncer_violations;
    op_request_settle(action, op_api_dry_run_pod(c->client, job->namespace, pod, op_request_reply_to(action), &err),
                      &err);
    return true;
}

static void dry_run(struct turn *t)
{
    struct op_job *job = t->job;
    struct dl_err err;
    DL_AUTO_FREE char *text = NULL;
    const struct op_render render = {.spec = t->spec,
                                     .job_uid = job->uid,
                                     .options = &t->c->options.render,
                                     .range_violations = job->sizing->syncer_violations};
    job->admission->due_ns = INT64_MAX;
    if (op_render_syncer_pod(&render, &text, &err) != DL_OK || !send_dry_run(t->c, job, text)) {
        job->admission->due_ns = t->now_ns + DRY_RUN_NS;
    }
}

void op_admission_check(struct turn *t, uint32_t syncers)
{
    struct op_job *job = t->job;
    struct op_job_admission *admission = job->admission;
    if (syncers >= t->plan.syncers_wanted || job->owned->done[OP_OWNED_SET] == 0) {
        *admission = (struct op_job_admission){0};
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
    if (t->now_ns >= admission->due_ns && op_sizing_parse(t)) {
        dry_run(t);
    }
    if (admission->due_ns != INT64_MAX) {
        op_controller_wake(t->c, job->key, admission->due_ns);
    }
}
