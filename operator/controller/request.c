/* A request to the API server or a syncer that is under way, and what a refusal means (see request.h). */
#include "operator/controller/request.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "operator/reconcile/admission.h"

static void note_sender(struct op_pending *action, struct op_controller *c, const struct op_job *job)
{
    action->controller = c;
    if (job != NULL) {
        snprintf(action->job_key, sizeof action->job_key, "%s", job->key);
        snprintf(action->job_uid, sizeof action->job_uid, "%s", job->uid);
        action->generation = job->generation;
        if (action->change.incarnation != 0 && action->change.pool != OP_POOL_NONE) {
            memcpy(action->pool, job->wanted.pools[action->change.pool].name, sizeof action->pool);
        }
    }
}

static struct op_pending *hold(const struct op_pending *notes)
{
    struct op_pending *action = malloc(sizeof *action);
    if (action != NULL) {
        *action = *notes;
        LIST_INSERT_HEAD(&notes->controller->actions, action, all);
    }
    return action;
}

struct op_pending *op_request_new(struct op_controller *c, const struct op_job *job, op_answer_fn *done)
{
    struct op_pending notes = {.done = done};
    note_sender(&notes, c, job);
    return hold(&notes);
}

void op_request_free(struct op_pending *action)
{
    LIST_REMOVE(action, all);
    free(action);
}

void op_request_release(struct op_controller *c)
{
    struct op_pending *action = LIST_FIRST(&c->actions);
    while (action != NULL) {
        struct op_pending *next = LIST_NEXT(action, all);
        op_client_cancel(c->client, action->id);
        op_request_free(action);
        action = next;
    }
}

static void answer(struct op_pending *action, const struct op_result *result)
{
    struct op_job *job = op_job_find(action->controller, action->job_key);
    if (action->job_key[0] != 0 && (job == NULL || strcmp(job->uid, action->job_uid) != 0)) {
        return;
    }
    if (job != NULL && action->pool[0] != 0) {
        action->change.pool = op_wanted_pool_index(&job->wanted, action->pool);
    }
    /* A job that has left the watch and returned has not counted its earlier requests. */
    if (job != NULL && action->retry != OP_RETRY_NONE && job->retries[action->retry].pending > 0) {
        job->retries[action->retry].pending--;
        op_controller_wake(action->controller, job->key, 0);
    }
    if (action->done != NULL) {
        action->done(action->controller, job, action, result);
    }
}

static void on_result(void *action, const struct op_result *result)
{
    answer(action, result);
    op_request_free(action);
}

struct op_reply_to op_request_reply_to(struct op_pending *action)
{
    return (struct op_reply_to){.done = on_result, .context = action, .id = &action->id};
}

void op_request_settle(struct op_pending *action, enum dl_rc rc, const struct dl_err *err)
{
    if (rc != DL_OK) {
        struct op_result result = {.rc = rc, .body = "", .reason = "", .message = err->text, .err = *err};
        on_result(action, &result);
    }
}

void op_request(struct op_controller *c, struct op_job *job, enum op_verb verb, const struct op_resource *resource,
                const char *name, const char *text, struct op_pending notes)
{
    note_sender(&notes, c, job);
    snprintf(notes.name, sizeof notes.name, "%s", name);
    if (job != NULL && notes.retry != OP_RETRY_NONE) {
        job->retries[notes.retry].pending++;
    }
    struct op_pending *action = text != NULL || verb <= OP_DELETE ? hold(&notes) : NULL;
    if (action == NULL) {
        answer(&notes, &(struct op_result){.rc = DL_ENOMEM, .body = "", .reason = "", .message = "no memory"});
        return;
    }
    const struct op_ref ref = {resource, job != NULL ? job->namespace : c->options.key_namespace, name,
                               verb == OP_PATCH_STATUS ? "status" : NULL};
    struct op_reply_to to = op_request_reply_to(action);
    struct dl_err err;
    enum dl_rc rc = DL_OK;
    switch (verb) {
    case OP_GET: rc = op_api_get(c->client, &ref, to, &err); break;
    case OP_DELETE: rc = op_api_delete(c->client, &ref, notes.deletion, to, &err); break;
    case OP_CREATE: rc = op_api_create(c->client, &ref, text, to, &err); break;
    case OP_DRY_RUN: rc = op_api_dry_run_pod(c->client, ref.namespace, text, to, &err); break;
    case OP_APPLY: rc = op_api_apply(c->client, &ref, text, to, &err); break;
    case OP_PATCH:
    case OP_PATCH_STATUS: rc = op_api_merge_patch(c->client, &ref, text, to, &err); break;
    }
    op_request_settle(action, rc, &err);
}

bool op_retry_take(struct op_controller *c, struct op_job *job, enum op_retry_kind kind, int64_t wait_ns)
{
    struct op_retry *retry = &job->retries[kind];
    if (retry->pending > 0) {
        return false;
    }
    bool is_due = op_loop_now_ns(c->loop) >= retry->due_ns;
    retry->due_ns = is_due ? op_loop_now_ns(c->loop) + wait_ns : retry->due_ns;
    op_controller_wake(c, job->key, retry->due_ns);
    return is_due;
}

void op_retry_back_off(const struct op_controller *c, struct op_retry *retry, int64_t first_ns, int64_t max_ns)
{
    int64_t wait_ns = first_ns << retry->attempts;
    retry->attempts += wait_ns < max_ns ? 1 : 0;
    retry->due_ns = op_loop_now_ns(c->loop) + DL_MIN(wait_ns, max_ns);
}

void op_retry_reset(struct op_retry *retry)
{
    *retry = (struct op_retry){.pending = retry->pending};
}

static enum op_refusal refusal_of(const struct op_result *result)
{
    if (op_result_is_quota(result)) {
        return OP_REFUSED_QUOTA;
    }
    switch (result->rc) {
    case DL_EDENIED: return OP_REFUSED_FORBIDDEN;
    case DL_EEXISTS:
    case DL_ECONFLICT: return OP_REFUSED_CONFLICT;
    case DL_EINVAL: return OP_REFUSED_INVALID;
    case DL_OK:
    case DL_AGAIN:
    case DL_ENOMEM:
    case DL_EIO:
    case DL_ENET:
    case DL_ETIMEOUT:
    case DL_ENOTFOUND:
    case DL_EGONE:
    case DL_EPROTO:
    case DL_ECORRUPT:
    case DL_EFULL:
    case DL_EUNSUPPORTED: break;
    }
    return OP_REFUSED_OTHER;
}

const char *op_request_text(const struct op_result *result)
{
    return result->message[0] != 0 ? result->message : result->err.text;
}

void op_request_problem(const struct op_result *result, const char *what, struct op_problem *out)
{
    op_problem_of_refusal(refusal_of(result), what, op_request_text(result), out);
}

bool op_request_learn_violations(const struct op_pending *action, const struct op_result *result, uint32_t *violations)
{
    uint32_t found = result->rc == DL_EDENIED || result->rc == DL_EINVAL ? op_range_violations(result->message) : 0;
    *violations |= found;
    return (found & ~action->known_violations) != 0;
}
