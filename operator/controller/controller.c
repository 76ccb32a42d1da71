/* The controller's frame: its watches, the loop over the jobs that are due, and its metrics. */
#include "operator/controller/controller.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "operator/controller/cache.h"
#include "operator/controller/context.h"
#include "operator/controller/devices.h"
#include "operator/controller/intake.h"
#include "operator/controller/job.h"
#include "operator/controller/life.h"
#include "operator/controller/options.h"
#include "operator/controller/owned.h"
#include "operator/controller/progress.h"
#include "operator/controller/reclaim.h"
#include "operator/controller/reconcile.h"
#include "operator/controller/request.h"
#include "operator/controller/status.h"
#include "operator/controller/token.h"
#include "operator/controller/usage.h"
#include "operator/kube/events.h"
#include "operator/kube/queue.h"
#include "operator/kube/reconcile_metrics.h"
#include "operator/kube/reflector.h"

#define TURNS_MAX 64 /* So many jobs are looked at before the network gets its turn again. */

struct op_watches {
    struct op_reflector *reflectors[OP_SPACES_MAX * 7 + 1];
    uint32_t reflector_count;
    uint32_t needed_synced; /* The first ones, without which nothing is planned. */
    uint32_t first_of_claims;
    struct op_reconcile_metrics counts;
};

struct whole_controller { /* One allocation holds a controller and the state of its modules. */
    struct op_controller controller;
    struct op_cache cache;
    struct op_devices devices;
    struct op_reclaim reclaim;
    struct op_key key;
    struct op_watches watches;
};

/* --- the queue --- */

static void on_pump(void *context, int64_t now_ns)
{
    struct op_controller *c = context;
    for (int i = 0; i < TURNS_MAX && op_client_backlog(c->client) < OP_BACKLOG_MAX; i++) {
        const char *next = op_queue_take(c->queue, now_ns);
        if (next == NULL) {
            break;
        }
        char key[OP_KEY_MAX];
        snprintf(key, sizeof key, "%s", next);
        int64_t started_ns = dl_now_ns();
        c->watches->counts.active_workers = 1;
        if (strcmp(key, OP_RECLAIM_KEY) == 0) {
            op_reclaim_pass(c);
        } else {
            op_reconcile(c, key);
        }
        c->watches->counts.active_workers = 0;
        op_reconcile_count(&c->watches->counts, OP_RECONCILE_SUCCESS, (double)(dl_now_ns() - started_ns) / 1e9);
        op_queue_done(c->queue, key, now_ns);
    }
    op_controller_schedule(c);
}

/* --- watches --- */

static void on_job(void *context, const struct op_object *object)
{
    op_intake_on_job(context, object);
}

static void on_job_gone(void *context, const char *namespace, const char *name)
{
    op_intake_on_job_gone(context, namespace, name);
}

static void on_pod(void *context, const struct op_object *object)
{
    op_cache_on_pod(context, object);
}

static void on_pod_gone(void *context, const char *namespace, const char *name)
{
    op_cache_on_pod_gone(context, namespace, name);
}

static void on_event(void *context, const struct op_object *object)
{
    op_cache_on_event(context, object);
}

static void on_event_gone(void *context, const char *namespace, const char *name)
{
    (void)context; /* Events expire, but what they said stays with the pod. */
    (void)namespace;
    (void)name;
}

static void on_node(void *context, const struct op_object *object)
{
    op_cache_on_node(context, object);
}

static void on_node_gone(void *context, const char *namespace, const char *name)
{
    (void)namespace;
    op_cache_on_node_gone(context, name);
}

static void on_claim(void *context, const struct op_object *object)
{
    op_cache_on_claim(context, object);
}

static void on_claim_gone(void *context, const char *namespace, const char *name)
{
    op_cache_on_claim_gone(context, namespace, name);
}

static void on_owned(void *context, const struct op_object *object)
{
    (void)context; /* Only the disappearance of these objects matters. */
    (void)object;
}

static void on_set(void *context, const struct op_object *object)
{
    op_cache_on_set(context, object);
}

static void on_set_gone(void *context, const char *namespace, const char *name)
{
    op_cache_on_set_gone(context, namespace, name);
    op_owned_on_gone(context, OP_OWNED_SET, namespace, name);
}

static void on_service(void *context, const struct op_object *object)
{
    op_cache_on_service(context, object->namespace, object->name, object->json);
}

static void on_service_gone(void *context, const char *namespace, const char *name)
{
    op_owned_on_gone(context, OP_OWNED_SERVICE, namespace, name); /* Their names say which one it was. */
    op_owned_on_gone(context, OP_OWNED_PEERS, namespace, name);
    op_owned_on_gone(context, OP_OWNED_PUBLIC, namespace, name);
    op_cache_on_service(context, namespace, name, NULL);
}

static void on_spec_gone(void *context, const char *namespace, const char *name)
{
    op_owned_on_gone(context, OP_OWNED_SPEC, namespace, name);
}

static bool are_synced(const struct op_controller *c, uint32_t first, uint32_t count)
{
    for (uint32_t i = first; i < first + count; i++) {
        if (!op_reflector_is_synced(c->watches->reflectors[i])) {
            return false;
        }
    }
    return true;
}

static void on_synced(void *context)
{
    struct op_controller *c = context;
    c->is_synced = are_synced(c, 0, c->watches->needed_synced);
    c->knows_claims = are_synced(c, c->watches->first_of_claims, DL_MAX(c->options.space_count, 1u));
    op_controller_schedule(c);
}

static void on_failed(void *context, const struct dl_err *err)
{
    (void)context;
    dl_warn("watch error=\"%s\"", err->text);
}

bool op_controller_is_synced(const struct op_controller *c)
{
    return c->is_synced;
}

struct watch {
    const struct op_resource *resource;
    bool is_needed;
    const char *selector;
    void (*changed)(void *context, const struct op_object *object);
    void (*gone)(void *context, const char *namespace, const char *name);
};

#define OURS OP_LABEL_MANAGED_BY "=" OP_MANAGER
/* Events have no labels. This leaves out the most frequent ones that say nothing new. */
#define POD_EVENTS "involvedObject.kind=Pod,reason!=Scheduled,reason!=Created,reason!=Started,reason!=Killing"

static const struct watch watches[] = {
    {&op_res_jobs, true, NULL, on_job, on_job_gone},
    {&op_res_pods, true, OURS, on_pod, on_pod_gone},
    {&op_res_stateful_sets, true, OURS, on_set, on_set_gone},
    {&op_res_services, false, OURS, on_service, on_service_gone},
    {&op_res_config_maps, false, OURS, on_owned, on_spec_gone},
    /* A StatefulSet gives its claims only the labels of its selector. */
    {&op_res_claims, false, OP_LABEL_ROLE "=syncer", on_claim, on_claim_gone},
    {&op_res_core_events, false, NULL, on_event, on_event_gone},
};

static enum dl_rc add_watch(struct op_controller *c, const struct watch *watch, const char *namespace,
                            struct dl_err *err)
{
    struct op_reflector_options options = {
        .resource = watch->resource,
        .namespace = namespace,
        .label_selector = watch->selector,
        .field_selector = watch->resource == &op_res_core_events ? POD_EVENTS : NULL,
        .context = c,
        .changed = watch->changed,
        .gone = watch->gone,
        .synced = on_synced,
        .failed = on_failed,
    };
    enum dl_rc rc = op_reflector_new(c->client, &options, &c->watches->reflectors[c->watches->reflector_count], err);
    c->watches->reflector_count += rc == DL_OK ? 1 : 0;
    return rc;
}

/* Starts watches: first, with `needed`, those without which nothing can be planned. */
static enum dl_rc add_watches(struct op_controller *c, bool needed, struct dl_err *err)
{
    uint32_t spaces = DL_MAX(c->options.space_count, 1u);
    for (size_t i = 0; i < DL_COUNT_OF(watches); i++) {
        for (uint32_t s = 0; s < spaces && watches[i].is_needed == needed; s++) {
            c->watches->first_of_claims = watches[i].resource == &op_res_claims && s == 0 ? c->watches->reflector_count
                                                                                          : c->watches->first_of_claims;
            const char *namespace = c->options.space_count > 0 ? c->options.spaces[s] : NULL;
            enum dl_rc rc = add_watch(c, &watches[i], namespace, err);
            if (rc != DL_OK) {
                return rc;
            }
        }
    }
    return DL_OK;
}

/* --- life --- */

static enum dl_rc start(struct op_controller *c, struct dl_err *err)
{
    static const struct watch nodes = {&op_res_nodes, false, NULL, on_node, on_node_gone};
    enum dl_rc rc = op_queue_new("decoupleddilocojob", &c->queue, err);
    if (rc == DL_OK) {
        rc = op_recorder_new(c->client, "diloco.dev/operator", c->options.instance, &c->recorder, err);
    }
    if (rc == DL_OK) {
        rc = add_watches(c, true, err);
    }
    c->watches->needed_synced = c->watches->reflector_count;
    if (rc == DL_OK) {
        rc = add_watches(c, false, err);
    }
    rc = rc == DL_OK ? add_watch(c, &nodes, NULL, err) : rc;
    const struct op_reflector_options waiting_pods = {.resource = &op_res_pods,
                                                      .field_selector = "spec.nodeName=,status.phase=Pending",
                                                      .changed = op_reclaim_on_pod,
                                                      .gone = op_reclaim_on_pod_gone};
    return rc == DL_OK ? op_devices_start(c, waiting_pods, err) : rc;
}

enum dl_rc op_controller_new(struct op_client *client, const struct op_controller_options *options,
                             struct op_controller **out, struct dl_err *err)
{
    struct whole_controller *whole = calloc(1, sizeof *whole);
    if (whole == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the controller");
    }
    struct op_controller *c = &whole->controller;
    c->cache = &whole->cache;
    c->devices = &whole->devices;
    c->reclaim = &whole->reclaim;
    c->key = &whole->key;
    c->watches = &whole->watches;
    c->client = client;
    c->loop = op_client_loop(client);
    c->options = *options;
    c->pump = (struct op_timer){.fire = on_pump, .context = c};
    c->watches->counts.controller = "decoupleddilocojob";
    c->watches->counts.max_workers = 1;
    LIST_INIT(&c->actions);
    LIST_INIT(&c->orders);
    enum dl_rc rc = start(c, err);
    if (rc != DL_OK) {
        op_controller_free(c);
        return rc;
    }
    *out = c;
    return DL_OK;
}

void op_controller_free(struct op_controller *c)
{
    if (c == NULL) {
        return;
    }
    op_timer_stop(c->loop, &c->pump);
    for (uint32_t i = 0; i < c->watches->reflector_count; i++) {
        op_reflector_free(c->watches->reflectors[i]);
    }
    op_reclaim_release(c);
    op_devices_release(c);
    op_request_release(c);
    op_progress_release(c);
    op_recorder_free(c->recorder);
    op_queue_free(c->queue);
    op_intake_release(c);
    op_cache_release(c);
    free(c);
}

static bool is_degraded(const struct op_job *job)
{
    return job->status->conditions.items[DL_CONDITION_DEGRADED].status == OP_TRUE;
}

static bool is_waiting(const struct op_job *job)
{
    return strcmp(job->status->conditions.items[DL_CONDITION_DEGRADED].reason, OP_REASON_WAITS_FOR_ROOM) == 0;
}

static bool has_failed(const struct op_job *job)
{
    return job->life->has_phase && job->life->phase == OP_JOB_FAILED;
}

static bool has_lost_a_syncer(const struct op_job *job)
{
    return job->progress->has_started_syncers &&
           (job->life->phase == OP_JOB_RUNNING || job->life->phase == OP_JOB_PENDING) &&
           strcmp(job->status->conditions.items[DL_CONDITION_READY].reason, "WaitingForSyncers") == 0;
}

/* Only jobs in trouble have a series. The label `namespace` would be overwritten with the operator's own. */
static void write_troubled(const struct op_controller *c, struct dl_metrics *metrics,
                           bool (*is_troubled)(const struct op_job *job), int condition)
{
    size_t place = 0;
    const char *key;
    void *value;
    while (op_map_next(&c->jobs, &place, &key, &value)) {
        const struct op_job *job = value;
        if (is_troubled(job)) {
            dl_metrics_value(metrics, 1, "job_namespace", job->namespace, "diloco_job", job->name, "reason",
                             job->status->conditions.items[condition].reason, (char *)NULL);
        }
    }
}

void op_controller_metrics(const struct op_controller *c, struct dl_metrics *metrics)
{
    uint64_t phases[DL_JOB_PHASE_COUNT] = {0};
    size_t place = 0;
    const char *key;
    void *value;
    while (op_map_next(&c->jobs, &place, &key, &value)) {
        const struct op_job *job = value;
        phases[job->life->has_phase ? job->life->phase : OP_JOB_PENDING]++;
    }
    dl_metrics_family(metrics, "diloco_jobs", "gauge", "Jobs by phase.");
    for (int i = 0; i < DL_JOB_PHASE_COUNT; i++) {
        dl_metrics_value(metrics, (double)phases[i], "phase", op_job_phase_name((enum op_job_phase)i), (char *)NULL);
    }
    dl_metrics_family(metrics, "diloco_job_degraded", "gauge", "1 for each job whose condition Degraded is True.");
    write_troubled(c, metrics, is_degraded, DL_CONDITION_DEGRADED);
    dl_metrics_family(metrics, "diloco_job_waiting", "gauge",
                      "1 for each job that lacks a quorum but not its learners.min, and waits for capacity.");
    write_troubled(c, metrics, is_waiting, DL_CONDITION_DEGRADED);
    dl_metrics_family(metrics, "diloco_job_syncer_down", "gauge",
                      "1 for each job that has run and now lacks a syncer.");
    write_troubled(c, metrics, has_lost_a_syncer, DL_CONDITION_DEGRADED);
    dl_metrics_family(metrics, "diloco_job_failed", "gauge", "1 for each job whose phase is Failed.");
    write_troubled(c, metrics, has_failed, DL_CONDITION_FAILED);
    op_usage_write_metrics(c, metrics);
    dl_metrics_family(metrics, "diloco_pods", "gauge", "Pods of jobs.");
    dl_metrics_value(metrics, (double)c->cache->pods.count, (char *)NULL);
    op_reconcile_metrics_write(&c->watches->counts, metrics);
    op_queue_metrics(c->queue, op_loop_now_ns(c->loop), metrics);
    op_reflector_metrics(c->watches->reflectors, c->watches->reflector_count, metrics);
    op_recorder_metrics(c->recorder, metrics);
}
