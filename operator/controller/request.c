/* A request to the API server or a syncer that is under way, and what a refusal means (see request.h). */
#include "operator/controller/request.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "operator/reconcile/admission.h"

struct op_pending *op_request_new(struct op_controller *c, const struct op_job *job, op_answer_fn *done)
{
    struct op_pending *action = calloc(1, sizeof *action);
    if (action == NULL) {
        return NULL;
    }
    action->controller = c;
    action->done = done;
    if (job != NULL) {
        snprintf(action->job_key, sizeof action->job_key, "%s", job->key);
        snprintf(action->job_uid, sizeof action->job_uid, "%s", job->uid);
        action->generation = job->generation;
    }
    LIST_INSERT_HEAD(&c->actions, action, all);
    return action;
}

void op_request_note_change(struct op_pending *action, const struct op_job *job, const struct op_change *change)
{
    action->change = *change;
    if (change->pool != OP_POOL_NONE) {
        memcpy(action->pool, job->wanted.pools[change->pool].name, sizeof action->pool);
    }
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

struct op_reply_to op_request_reply_to(struct op_pending *action)
{
    return (struct op_reply_to){.done = op_request_done, .context = action, .id = &action->id};
}

void op_request_done(void *context, const struct op_result *result)
{
    struct op_pending *action = context;
    struct op_job *job = op_job_find(action->controller, action->job_key);
    bool is_wanted = action->job_key[0] == 0 || (job != NULL && strcmp(job->uid, action->job_uid) == 0);
    if (job != NULL && action->pool[0] != 0) {
        action->change.pool = op_wanted_pool_index(&job->wanted, action->pool);
    }
    if (is_wanted && action->done != NULL) {
        action->done(action->controller, job, action, result);
    }
    op_request_free(action);
}

void op_request_settle(struct op_pending *action, enum dl_rc rc, const struct dl_err *err)
{
    if (rc != DL_OK) {
        struct op_result result = {.rc = rc, .body = "", .reason = "", .message = err->text, .err = *err};
        op_request_done(action, &result);
    }
}

void op_request_patch_pod(struct op_pending *action, const char *namespace, const char *name, const char *patch)
{
    struct dl_err err;
    struct op_client *client = action->controller->client;
    snprintf(action->name, sizeof action->name, "%s", name);
    struct op_ref ref = {.resource = &op_res_pods, .namespace = namespace, .name = action->name};
    op_request_settle(action, op_api_merge_patch(client, &ref, patch, op_request_reply_to(action), &err), &err);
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
