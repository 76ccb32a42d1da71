/* The public address of a job with spec.syncer.expose, and whether a Gateway accepts its route (see expose.h). */
#include "operator/controller/expose.h"

#include <stdio.h>
#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "operator/controller/cache.h"
#include "operator/controller/context.h"
#include "operator/controller/owned.h"
#include "operator/controller/request.h"
#include "operator/kube/api.h"

#define ROUTE_DOUBLINGS_MAX 6u /* The route is read after 1, 2, 4 ... 64 seconds. */

/* Returns the condition with which a Gateway rejects the current generation of a route, or NULL. */
static const cJSON *rejection_of(const cJSON *route)
{
    uint64_t generation = dl_json_u64(cJSON_GetObjectItemCaseSensitive(route, "metadata"), "generation", 0);
    const cJSON *status = cJSON_GetObjectItemCaseSensitive(route, "status"), *parent, *condition;
    cJSON_ArrayForEach(parent, cJSON_GetObjectItemCaseSensitive(status, "parents"))
    {
        cJSON_ArrayForEach(condition, cJSON_GetObjectItemCaseSensitive(parent, "conditions"))
        {
            const char *type = dl_json_text(condition, "type", "");
            if ((strcmp(type, "Accepted") == 0 || strcmp(type, "ResolvedRefs") == 0) &&
                strcmp(dl_json_text(condition, "status", ""), "False") == 0 &&
                dl_json_u64(condition, "observedGeneration", generation) == generation) {
                return condition;
            }
        }
    }
    return NULL;
}

static void after_route(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                        const struct op_result *result)
{
    (void)action;
    cJSON *route = NULL;
    struct dl_err err;
    if (result->rc == DL_OK && dl_json_parse(result->body, result->size, &route, &err) == DL_OK) {
        const cJSON *rejection = rejection_of(route);
        job->expose->route_problem.reason[0] = 0;
        if (rejection != NULL) {
            op_problem_set(&job->expose->route_problem, "ExposeFailed",
                           "the Gateway rejects HTTPRoute %s%s: %.48s: %.140s (check spec.syncer.expose, and that "
                           "the Gateway's allowedRoutes admit this namespace)",
                           job->name, op_owned_kinds[OP_OWNED_ROUTE].suffix, dl_json_text(rejection, "reason", ""),
                           dl_json_text(rejection, "message", ""));
        }
    } else {
        dl_warn("route status not read job=%s error=\"%s\"", job->key,
                result->rc == DL_OK ? err.text : result->err.text);
    }
    cJSON_Delete(route);
    job->expose->route_due_ns =
        op_loop_now_ns(c->loop) + (OP_SECOND << DL_MIN(job->expose->route_reads, ROUTE_DOUBLINGS_MAX));
    job->expose->route_reads++;
    op_controller_wake(c, job->key, 0);
}

static bool read_route(struct op_controller *c, struct op_job *job)
{
    struct dl_err err;
    struct op_pending *action = op_request_new(c, job, after_route);
    if (action == NULL) {
        return false;
    }
    op_owned_name(OP_OWNED_ROUTE, job->name, job->uid, action->name);
    struct op_ref ref = {.resource = &op_res_http_routes, .namespace = job->namespace, .name = action->name};
    op_request_settle(action, op_api_get(c->client, &ref, op_request_reply_to(action), &err), &err);
    return true;
}

void op_expose_on_spec(struct op_job *job)
{
    job->expose->route_reads = 0;
    job->expose->route_due_ns = 0;
}

/* Routes are polled, because most clusters have no Gateway API to watch. */
void op_expose_check_route(struct turn *t)
{
    struct op_job *job = t->job;
    if (!op_owned_exposes(t, OP_OWNED_ROUTE) || job->owned->done[OP_OWNED_ROUTE] == 0) {
        job->expose->route_problem.reason[0] = 0;
        return;
    }
    if (t->now_ns >= job->expose->route_due_ns) {
        job->expose->route_due_ns = INT64_MAX;
        if (!read_route(t->c, job)) {
            job->expose->route_due_ns = t->now_ns + OP_SECOND;
        }
    }
    if (job->expose->route_due_ns != INT64_MAX) {
        op_controller_wake(t->c, job->key, job->expose->route_due_ns);
    }
}

bool op_expose_write_url(struct turn *t, char out[OP_URL_MAX])
{
    const struct op_job *job = t->job;
    if (!op_owned_exposes(t, OP_OWNED_PUBLIC)) {
        return false;
    }
    if (job->expose->route_problem.reason[0] != 0) {
        t->problem = t->problem.reason[0] != 0 ? t->problem : job->expose->route_problem;
        return false;
    }
    const char *address = op_map_get(&t->c->cache->addresses, job->key);
    if (address != NULL && address[0] == 0 && t->problem.reason[0] == 0) {
        op_problem_set(&t->problem, "AddressPending",
                       "the load balancer has no address yet (kubectl describe service %s%s)", job->name,
                       op_owned_kinds[OP_OWNED_PUBLIC].suffix);
    }
    const char *host = job->expose_host[0] != 0 ? job->expose_host : address;
    if (host == NULL || host[0] == 0) {
        return false;
    }
    bool is_ipv6 = strchr(host, ':') != strrchr(host, ':');
    snprintf(out, OP_URL_MAX, is_ipv6 ? "https://[%s]" : "https://%s", host);
    return true;
}
