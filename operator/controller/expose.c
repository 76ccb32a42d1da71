/* Tracks the public address of jobs with spec.syncer.expose, and deletes the objects that publish a job once it no
 * longer needs them: a load balancer costs money. A suspended or Failed job keeps the address in its invitations. */
#include <stdio.h>
#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "operator/controller/turn.h"

#define ROUTE_DOUBLINGS_MAX 6u /* The route is read after 1, 2, 4 ... 64 seconds. */

static const char *address_of(const cJSON *service)
{
    const cJSON *spec = cJSON_GetObjectItemCaseSensitive(service, "spec");
    if (strcmp(dl_json_text(spec, "type", ""), "LoadBalancer") != 0) {
        return dl_json_text(spec, "clusterIP", "");
    }
    const cJSON *status = cJSON_GetObjectItemCaseSensitive(service, "status");
    const cJSON *balancer = cJSON_GetObjectItemCaseSensitive(status, "loadBalancer");
    const cJSON *first = cJSON_GetArrayItem(cJSON_GetObjectItemCaseSensitive(balancer, "ingress"), 0);
    return dl_json_text(first, "hostname", dl_json_text(first, "ip", ""));
}

void op_expose_on_service(struct op_controller *c, const char *namespace, const char *name, const cJSON *service)
{
    char key[OP_KEY_MAX];
    struct dl_err err;
    if (!op_owner_key_write(key, OP_OWNED_PUBLIC, namespace, name)) {
        return;
    }
    free(op_map_remove(&c->addresses, key));
    char *address = service != NULL ? strdup(address_of(service)) : NULL;
    if (address != NULL && op_map_put(&c->addresses, key, address, &err) != DL_OK) {
        free(address);
        dl_error("address cannot be held job=%s error=\"%s\"", key, err.text);
    }
    op_controller_wake(c, key, 0);
}

bool op_turn_exposes(const struct turn *t, enum op_owned owned)
{
    return !t->is_exporting && op_expose_needs(t->job->expose.type, owned);
}

void op_turn_unexpose(struct turn *t, enum op_owned owned)
{
    struct op_job *job = t->job;
    bool is_watched = owned == OP_OWNED_PUBLIC && op_map_get(&t->c->addresses, job->key) != NULL;
    if (job->owned_sent[owned] != 0) {
        job->objects_hash = 0; /* Look again after the answer. */
    } else if ((job->expose.existing & 1u << owned) != 0 || is_watched) {
        op_act_owned(t->c, job, owned, NULL, OP_OWNED_DELETED);
    } else if ((job->owned_refused & 1u << owned) != 0) {
        op_act_forget_refusal(job, owned); /* The request was under way when the spec changed. */
    }
}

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

void op_expose_on_route(struct op_controller *c, struct op_job *job, const struct op_result *result)
{
    cJSON *route = NULL;
    struct dl_err err;
    if (result->rc == DL_OK && dl_json_parse(result->body, result->size, &route, &err) == DL_OK) {
        const cJSON *rejection = rejection_of(route);
        job->expose.route_problem.reason[0] = 0;
        if (rejection != NULL) {
            op_problem_set(&job->expose.route_problem, "ExposeFailed",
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
    job->expose.route_due_ns =
        op_loop_now_ns(c->loop) + (OP_SECOND << DL_MIN(job->expose.route_reads, ROUTE_DOUBLINGS_MAX));
    job->expose.route_reads++;
    op_controller_wake(c, job->key, 0);
}

/* Routes are polled, because most clusters have no Gateway API to watch. */
void op_turn_check_route(struct turn *t)
{
    struct op_job *job = t->job;
    if (!op_turn_exposes(t, OP_OWNED_ROUTE) || job->owned_done[OP_OWNED_ROUTE] == 0) {
        job->expose.route_problem.reason[0] = 0;
        return;
    }
    if (t->now_ns >= job->expose.route_due_ns) {
        job->expose.route_due_ns = INT64_MAX;
        if (!op_act_read_route(t->c, job)) {
            job->expose.route_due_ns = t->now_ns + OP_SECOND;
        }
    }
    if (job->expose.route_due_ns != INT64_MAX) {
        op_controller_wake(t->c, job->key, job->expose.route_due_ns);
    }
}

bool op_turn_write_url(struct turn *t, char out[OP_URL_MAX])
{
    const struct op_job *job = t->job;
    if (!op_turn_exposes(t, OP_OWNED_PUBLIC)) {
        return false;
    }
    if (job->expose.route_problem.reason[0] != 0) {
        t->problem = t->problem.reason[0] != 0 ? t->problem : job->expose.route_problem;
        return false;
    }
    const char *address = op_map_get(&t->c->addresses, job->key);
    if (address != NULL && address[0] == 0 && t->problem.reason[0] == 0) {
        op_problem_set(&t->problem, "AddressPending",
                       "the load balancer has no address yet (kubectl describe service %s%s)", job->name,
                       op_owned_kinds[OP_OWNED_PUBLIC].suffix);
    }
    const char *host = job->expose.host[0] != 0 ? job->expose.host : address;
    if (host == NULL || host[0] == 0) {
        return false;
    }
    bool is_ipv6 = strchr(host, ':') != strrchr(host, ':');
    snprintf(out, OP_URL_MAX, is_ipv6 ? "https://[%s]" : "https://%s", host);
    return true;
}
