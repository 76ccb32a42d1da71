/* Finds room for waiting pods, and has scavenged learners give it up (see reclaim.h). */
#include "operator/controller/reclaim.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "operator/controller/deletion.h"
#include "operator/controller/devices.h"
#include "operator/controller/waiter.h"
#include "operator/render/node_match.h"
#include "operator/render/objects_internal.h"
#include "operator/render/resources.h"

#define WAITERS_MAX 10000
#define SEARCHES_MAX 16               /* In one pass. */
#define PASS_NS (OP_SECOND / 2)       /* While some waiter is due. */
#define SETTLE_NS (3 * OP_SECOND)     /* Until the watches agree on what has just happened. */
#define MISS_NS (10 * OP_SECOND)      /* Until the next search, times the misses so far, up to three. */
#define LIST_NS (10 * OP_SECOND)      /* For the list of a node's pods. */
#define BINDING_NS (20 * OP_SECOND)   /* The scheduler tries a pod again within ten seconds. */
#define LEAVING_NS (300 * OP_SECOND)  /* For victims to end. */
#define FULL_NS (60 * OP_SECOND)      /* A node that lacked CPU or memory is left alone for so long. */
#define HOPELESS_NS (600 * OP_SECOND) /* Likewise for a kind of node on which room was of no use. It doubles. */
#define DOUBLINGS_MAX 6u
#define FREE_EVICTIONS 3u /* Further ones for the same pod back off, since others keep taking its room. */

/* --- waiters --- */

void op_reclaim_on_pod_gone(void *context, const char *namespace, const char *name)
{
    char key[OP_KEY_MAX];
    struct op_controller *c = context;
    op_waiter_free(op_key_write(key, namespace, name) ? op_map_remove(&c->reclaim->waiters, key) : NULL);
}

void op_reclaim_on_pod(void *context, const struct op_object *object)
{
    char key[OP_KEY_MAX];
    struct dl_err err;
    struct op_controller *c = context;
    struct op_map *waiters = &c->reclaim->waiters;
    struct op_waiter *waiter = op_key_write(key, object->namespace, object->name) ? op_map_remove(waiters, key) : NULL;
    if (waiter == NULL || strcmp(waiter->uid, object->uid) != 0) {
        op_waiter_free(waiter);
        if (waiters->count >= WAITERS_MAX || (waiter = calloc(1, sizeof *waiter)) == NULL) {
            return;
        }
        waiter->due_ns = op_loop_now_ns(c->loop) + SETTLE_NS;
    }
    if (op_waiter_read(object, waiter) && op_map_put(waiters, waiter->key, waiter, &err) == DL_OK) {
        op_controller_wake(c, OP_RECLAIM_KEY, waiter->due_ns);
    } else {
        op_waiter_free(waiter);
    }
}

static uint32_t digest_of_node(const struct op_occupied_node *node)
{
    return (uint32_t)dl_hash64(node->name, strlen(node->name), 0);
}

/* That free room of one kind was of no use must not keep the pod from nodes where learners are in its way. */
static uint32_t digest_of_kind(const struct op_occupied_node *node, bool has_victims)
{
    return node->model + has_victims;
}

static void mark(struct op_waiter *waiter, uint32_t digest, int64_t until_ns)
{
    waiter->marks[waiter->mark_count++ % OP_WAITER_MARKS] = (struct op_mark){digest, until_ns};
}

static bool is_marked(const struct op_waiter *waiter, uint32_t digest, int64_t now_ns)
{
    bool is = false;
    for (uint32_t i = 0; i < DL_MIN(waiter->mark_count, (uint32_t)OP_WAITER_MARKS); i++) {
        is = is || (waiter->marks[i].digest == digest && now_ns < waiter->marks[i].until_ns);
    }
    return is;
}

/* --- one node --- */

struct pass {
    struct op_controller *c;
    int64_t now_ns;
    struct op_occupancy occupancy;
    struct op_waiter **promised; /* Those that have a node, and no devices yet. */
    uint32_t promised_count;
};

static bool begin_pass(struct op_controller *c, struct pass *pass)
{
    const char *key;
    void *value;
    *pass = (struct pass){.c = c, .now_ns = op_loop_now_ns(c->loop)};
    bool has_memory = op_occupancy_take(c, &c->reclaim->leavers, &pass->occupancy);
    pass->promised = (struct op_waiter **)calloc(c->reclaim->waiters.count + 1, sizeof *pass->promised);
    for (size_t place = 0; pass->promised != NULL && op_map_next(&c->reclaim->waiters, &place, &key, &value);) {
        struct op_waiter *waiter = value;
        if (waiter->node[0] != 0 && op_map_get(&pass->occupancy.served, waiter->uid) == NULL) {
            pass->promised[pass->promised_count++] = waiter;
        }
    }
    return has_memory && pass->promised != NULL;
}

static void end_pass(struct pass *pass)
{
    op_occupancy_release(&pass->occupancy);
    free((void *)pass->promised);
}

static double amount_of(const cJSON *list, const char *resource)
{
    return op_quantity(dl_json_text(list, resource, "0"));
}

static void count_amounts(struct op_occupied_node *node, const struct op_demands *demands, const cJSON *allocatable,
                          const cJSON *pods)
{
    for (uint32_t kind = 0; kind < demands->resource_count; kind++) {
        const char *resource = demands->resources[kind];
        const cJSON *pod;
        node->room.free[kind] = amount_of(allocatable, resource);
        cJSON_ArrayForEach(pod, pods)
        {
            node->room.free[kind] -= amount_of(pod, resource);
        }
        for (uint32_t i = 0; i < node->room.occupant_count; i++) {
            node->room.occupants[i].amounts[kind] = 0;
        }
        for (const struct op_tenant *it = node->tenants; it < node->tenants + node->tenant_count; it++) {
            node->room.occupants[it->occupant].amounts[kind] +=
                amount_of(dl_json_member(pods, it->held->pod.uid), resource);
        }
    }
}

/* Chooses the victims for the waiter, beside the others that have this node. With `object` NULL, only devices count.
 * With `pods` NULL, the node's other resources count as unused. */
static bool fit(const struct pass *pass, const struct op_waiter *waiter, struct op_occupied_node *node,
                const cJSON *object, const cJSON *pods, struct op_cost *cost)
{
    static struct op_demands demands; /* Too large to be set up for each of thousands of nodes. */
    const cJSON *allocatable = dl_json_member(object, "allocatable");
    const struct op_job *job = op_job_find(pass->c, waiter->job_key);
    demands.resource_count = 0;
    demands.demand = (struct op_demand){
        .priority = waiter->priority,
        .own_pool = job != NULL ? op_occupancy_pool(job, op_wanted_pool_index(&job->wanted, waiter->pool)) : NULL};
    for (uint32_t i = 0; i < pass->promised_count; i++) {
        if (pass->promised[i] != waiter && strcmp(pass->promised[i]->node, node->name) == 0) {
            (void)op_demands_add(&demands, pass->c, &pass->occupancy, pass->promised[i], allocatable);
        }
    }
    if (!op_demands_add(&demands, pass->c, &pass->occupancy, waiter, allocatable)) {
        return false;
    }
    if (object != NULL) {
        count_amounts(node, &demands, allocatable, pods);
    } else {
        memset(demands.demand.amounts, 0, sizeof demands.demand.amounts);
    }
    return op_victims_choose(&node->room, &demands.demand, cost);
}

static cJSON *read_node(const struct pass *pass, const char *name)
{
    return cJSON_Parse(op_map_get(&pass->c->devices->nodes, name));
}

/* --- making room --- */

static void withdraw(const struct pass *pass, const struct op_tenant *tenant, const struct op_waiter *waiter)
{
    struct dl_err err;
    struct op_map *leavers = &pass->c->reclaim->leavers;
    int64_t *until_ns = malloc(sizeof *until_ns);
    if (until_ns == NULL || op_map_put(leavers, tenant->held->pod.uid, until_ns, &err) != DL_OK) {
        free(until_ns);
        return;
    }
    *until_ns = pass->now_ns + LEAVING_NS;
    tenant->held->yields_until_ns = pass->now_ns + BINDING_NS;
    /* Its owner may not be allowed to know the other team's pods. */
    bool is_neighbor = strncmp(waiter->key, tenant->job->key, strlen(tenant->job->namespace) + 1) == 0;
    op_job_event(pass->c, tenant->job, false, "GivingWay", "Stop", "%s gives its devices on node %s to %s%s",
                 tenant->held->name, tenant->held->pod.node, is_neighbor ? "pod " : "a pod of another namespace",
                 is_neighbor ? strchr(waiter->key, '/') + 1 : "");
    if (tenant->held->pod.is_spare) {
        op_deletion_ask(pass->c, tenant->job, tenant->held, false);
    }
    op_controller_wake(pass->c, tenant->job->key, 0);
}

static void promise(const struct pass *pass, struct op_waiter *waiter, const struct op_occupied_node *node,
                    const struct op_cost *cost)
{
    for (const struct op_tenant *it = node->tenants; it < node->tenants + node->tenant_count; it++) {
        if (node->room.occupants[it->occupant].goes) {
            withdraw(pass, it, waiter);
            uint32_t pool = op_wanted_pool_index(&it->job->wanted, it->held->pod.pool);
            bool is_learner = node->room.occupants[it->occupant].pool == op_occupancy_pool(it->job, pool);
            it->job->reclaim->surplus[pool] -= is_learner && it->job->reclaim->surplus[pool] > 0;
        }
    }
    snprintf(waiter->node, sizeof waiter->node, "%s", node->name);
    waiter->has_victims = cost->pods > 0 || node->has_leavers;
    waiter->evictions += cost->pods > 0;
    waiter->promised_ns = waiter->ready_ns = pass->now_ns;
    waiter->due_ns = pass->now_ns + SETTLE_NS;
    waiter->misses = 0;
}

static void stop_listing(struct op_reclaim *reclaim)
{
    op_reflector_free(dl_take(reclaim->lister));
    cJSON_Delete(dl_take(reclaim->listed_pods));
}

static void on_listed_pod(void *context, const struct op_object *object)
{
    struct op_reclaim *reclaim = ((struct op_controller *)context)->reclaim;
    const cJSON *spec = dl_json_member(object->json, "spec");
    if (dl_json_is(spec, "nodeName", reclaim->listed_node)) {
        op_pod_requests(spec, 1, op_tree_object(reclaim->listed_pods, object->uid));
    }
}

static void on_listed_pod_gone(void *, const char *, const char *)
{
}

static void on_listed(void *context)
{
    struct op_controller *c = context;
    struct op_waiter *waiter = op_map_get(&c->reclaim->waiters, c->reclaim->listed_for);
    struct pass pass;
    struct op_cost cost;
    if (begin_pass(c, &pass) && waiter != NULL && op_map_get(&pass.occupancy.served, waiter->uid) == NULL) {
        struct op_occupied_node *node = op_occupancy_find(&pass.occupancy, c->reclaim->listed_node);
        DL_AUTO_JSON cJSON *object = read_node(&pass, c->reclaim->listed_node);
        if (node != NULL && object != NULL && fit(&pass, waiter, node, object, c->reclaim->listed_pods, &cost) &&
            !is_marked(waiter, digest_of_kind(node, cost.pods > 0 || node->has_leavers), pass.now_ns)) {
            promise(&pass, waiter, node, &cost);
        } else if (node != NULL) {
            mark(waiter, digest_of_node(node), pass.now_ns + FULL_NS);
            waiter->misses += waiter->mark_count % (OP_WAITER_MARKS / 2) == 0; /* So that others get their turn. */
        }
    }
    end_pass(&pass);
    stop_listing(c->reclaim);
    op_controller_wake(c, OP_RECLAIM_KEY, 0);
}

static void list_pods(const struct pass *pass, const struct op_waiter *waiter, const char *node)
{
    struct op_reclaim *reclaim = pass->c->reclaim;
    char selector[OP_NODE_NAME_MAX + 80];
    struct dl_err err;
    snprintf(selector, sizeof selector, "spec.nodeName=%s,status.phase!=Succeeded,status.phase!=Failed", node);
    snprintf(reclaim->listed_node, sizeof reclaim->listed_node, "%s", node);
    memcpy(reclaim->listed_for, waiter->key, sizeof reclaim->listed_for);
    reclaim->listed_ns = pass->now_ns;
    reclaim->listed_pods = cJSON_CreateObject();
    const struct op_reflector_options options = {.resource = &op_res_pods,
                                                 .field_selector = selector,
                                                 .context = pass->c,
                                                 .changed = on_listed_pod,
                                                 .gone = on_listed_pod_gone,
                                                 .synced = on_listed};
    if (op_reflector_new(pass->c->client, &options, &reclaim->lister, &err) != DL_OK) {
        stop_listing(reclaim);
    }
}

/* A pod that keeps failing on nodes with free devices but too little else must get to the nodes with learners too. */
static bool is_worth_a_look(const struct pass *pass, const struct op_waiter *waiter,
                            const struct op_occupied_node *node, const struct op_cost *cost)
{
    bool has_victims = cost->pods > 0 || node->has_leavers;
    return !is_marked(waiter, digest_of_node(node), pass->now_ns) &&
           !is_marked(waiter, digest_of_kind(node, has_victims), pass->now_ns) &&
           (has_victims || waiter->mark_count < OP_WAITER_MARKS / 2);
}

/* Whether our pods are in the waiter's way anywhere. That spares most waiters a search through all other nodes. */
static bool is_hindered(const struct pass *pass, const struct op_waiter *waiter)
{
    struct op_cost cost;
    for (uint32_t i = 0; i < pass->occupancy.node_count; i++) {
        struct op_occupied_node *node = &pass->occupancy.nodes[i];
        if ((node->tenant_count > 0 || node->has_leavers) && node->name[0] != 0 &&
            fit(pass, waiter, node, NULL, NULL, &cost) && (cost.pods > 0 || node->has_leavers)) {
            return true;
        }
    }
    return false;
}

static void search(const struct pass *pass, struct op_waiter *waiter)
{
    const struct op_occupied_node *best = NULL;
    struct op_cost least = {}, cost;
    uint32_t count = is_hindered(pass, waiter) ? pass->occupancy.node_count : 0;
    for (uint32_t i = 0; i < count; i++) {
        struct op_occupied_node *node = &pass->occupancy.nodes[i];
        if (node->name[0] == 0 || !fit(pass, waiter, node, NULL, NULL, &cost)) {
            continue;
        }
        if ((best != NULL && !op_cost_is_less(&cost, &least)) || !is_worth_a_look(pass, waiter, node, &cost)) {
            continue;
        }
        DL_AUTO_JSON cJSON *object = read_node(pass, node->name);
        if (object != NULL && op_node_admits(object, waiter->placement) &&
            fit(pass, waiter, node, object, NULL, &cost)) {
            best = node;
            least = cost;
        }
    }
    if (best != NULL) {
        list_pods(pass, waiter, best->name);
    } else {
        waiter->misses++;
        waiter->due_ns = pass->now_ns + MISS_NS * DL_MIN(waiter->misses, 3u);
    }
}

/* Follows a waiter that has a node, until it starts there, loses the room to another pod, or cannot use it. */
static void follow(const struct pass *pass, struct op_waiter *waiter)
{
    struct op_occupied_node *node = op_occupancy_find(&pass->occupancy, waiter->node);
    struct op_cost cost;
    bool has_room = node != NULL && fit(pass, waiter, node, NULL, NULL, &cost) && cost.pods == 0;
    waiter->due_ns = pass->now_ns + SETTLE_NS;
    if (has_room && node->has_leavers && pass->now_ns < waiter->promised_ns + LEAVING_NS) {
        waiter->ready_ns = pass->now_ns;
    }
    if (has_room && pass->now_ns < waiter->ready_ns + BINDING_NS) {
        return;
    }
    uint64_t doublings =
        DL_MIN(dl_left_after(waiter->evictions, has_room ? 1 : FREE_EVICTIONS), (uint64_t)DOUBLINGS_MAX);
    if (has_room) {
        mark(waiter, digest_of_kind(node, waiter->has_victims), pass->now_ns + (HOPELESS_NS << doublings));
    } else if (doublings > 0) {
        waiter->due_ns += MISS_NS << doublings;
    }
    waiter->node[0] = 0;
}

/* A pod whose job has not withdrawn it after all, or that has long gone, no longer counts as leaving. */
static void forget_leavers(struct op_controller *c, int64_t now_ns)
{
    struct op_map *leavers = &c->reclaim->leavers;
    const char *key;
    void *value;
    for (size_t place = 0; op_map_next(&c->cache->pods, &place, &key, &value) && leavers->count > 0;) {
        const struct op_held_pod *held = value;
        if (held->yields_until_ns != 0 && now_ns > held->yields_until_ns && held->deleted_ns == 0) {
            free(op_map_remove(leavers, held->pod.uid));
        }
    }
    for (size_t place = 0; op_map_next(leavers, &place, &key, &value);) {
        if (now_ns > *(int64_t *)value) {
            free(op_map_remove(leavers, key));
            place = 0;
        }
    }
}

/* New waiters come first, so that thousands of hopeless ones delay nobody. */
static bool comes_before(const struct op_waiter *a, const struct op_waiter *b)
{
    if ((a->misses == 0) != (b->misses == 0)) {
        return a->misses == 0;
    }
    return a->misses == 0 && a->priority != b->priority ? a->priority > b->priority : a->due_ns < b->due_ns;
}

static struct op_waiter *next_due(const struct op_reclaim *reclaim, int64_t now_ns, int64_t *next_ns)
{
    struct op_waiter *next = NULL;
    const char *key;
    void *value;
    *next_ns = INT64_MAX;
    for (size_t place = 0; op_map_next(&reclaim->waiters, &place, &key, &value);) {
        struct op_waiter *waiter = value;
        *next_ns = DL_MIN(*next_ns, waiter->due_ns);
        next = waiter->due_ns <= now_ns && (next == NULL || comes_before(waiter, next)) ? waiter : next;
    }
    return next;
}

void op_reclaim_pass(struct op_controller *c)
{
    struct op_reclaim *reclaim = c->reclaim;
    int64_t now_ns = op_loop_now_ns(c->loop), next_ns;
    if (reclaim->lister != NULL && now_ns > reclaim->listed_ns + LIST_NS) {
        stop_listing(reclaim);
    }
    if (next_due(reclaim, now_ns, &next_ns) != NULL && reclaim->lister == NULL && op_devices_are_known(c)) {
        struct pass pass;
        forget_leavers(c, now_ns);
        bool has_memory = begin_pass(c, &pass);
        struct op_waiter *waiter;
        for (int i = 0; has_memory && i < SEARCHES_MAX && reclaim->lister == NULL &&
                        (waiter = next_due(reclaim, now_ns, &next_ns)) != NULL;
             i++) {
            if (op_map_get(&pass.occupancy.served, waiter->uid) != NULL) { /* The scheduler is binding it. */
                waiter->due_ns = now_ns + MISS_NS;
            } else {
                (waiter->node[0] != 0 ? follow : search)(&pass, waiter);
            }
        }
        end_pass(&pass);
    }
    if (next_ns != INT64_MAX) {
        op_controller_wake(c, OP_RECLAIM_KEY, DL_MAX(next_ns, now_ns + PASS_NS));
    }
}

void op_reclaim_release(struct op_controller *c)
{
    const char *key;
    void *value;
    stop_listing(c->reclaim);
    for (size_t place = 0; op_map_next(&c->reclaim->waiters, &place, &key, &value);) {
        op_waiter_free(value);
    }
    for (size_t place = 0; op_map_next(&c->reclaim->leavers, &place, &key, &value);) {
        free(value);
    }
    op_map_release(&c->reclaim->waiters);
    op_map_release(&c->reclaim->leavers);
}

/* --- jobs --- */

/* The planner would otherwise withdraw learners one by one for a regular learner with claims. */
void op_reclaim_restrict(struct turn *t)
{
    const char *low = t->c->options.render.scavenge_priority_class;
    for (uint32_t i = 0; i < t->wanted.pool_count && low != NULL && low[0] != 0 && op_devices_are_known(t->c); i++) {
        t->wanted.pools[i].displaces = t->wanted.pools[i].scavenges ? t->wanted.pools[i].displaces : 0;
    }
}

void op_reclaim_on_plan(const struct turn *t)
{
    struct op_job_reclaim *own = t->job->reclaim;
    const struct op_object_options *options = &t->c->options.render;
    *own = (struct op_job_reclaim){};
    for (uint32_t i = 0; i < t->wanted.pool_count; i++) {
        own->surplus[i] = t->plan.pools[i].surplus;
    }
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_pod *pod = &t->bucket->pods[i]->pod;
        bool is_learner = pod->kind == OP_LEARNER && pod->rank == 0 && !pod->is_leaving;
        own->learners += is_learner;
        if (is_learner && pod->node[0] != 0) {
            own->placed++;
            own->has_unshared = own->has_unshared || op_pod_predates_shares(options, pod);
        }
    }
}

/* Includes those that are leaving, whose successors have no node yet. */
static uint32_t count_seated(const struct op_bucket *bucket)
{
    uint32_t count = 0;
    for (uint32_t i = 0; bucket != NULL && i < bucket->count; i++) {
        const struct op_pod *pod = &bucket->pods[i]->pod;
        count += pod->kind == OP_LEARNER && pod->rank == 0 && pod->node[0] != 0;
    }
    return count;
}

void op_reclaim_rank(const struct turn *t, uint32_t learner, struct op_render *render)
{
    const struct op_job_reclaim *own = t->job->reclaim;
    const char *key;
    void *value;
    uint32_t most = 0;
    bool has_rival = false;
    for (size_t place = 0; t->c->options.render.has_fair_shares && op_map_next(&t->c->jobs, &place, &key, &value);) {
        const struct op_job *job = value;
        if (job->planner != NULL) {
            most = job->reclaim->has_unshared ? DL_MAX(most, count_seated(op_cache_bucket(t->c, job->uid))) : most;
            has_rival = has_rival || (job != t->job && job->reclaim->learners > 0);
        }
    }
    /* Each earlier learner that still waits will take one of them too. */
    render->may_not_preempt =
        most > 0 && (own->has_unshared || learner + 1 + dl_left_after(learner, count_seated(t->bucket)) >= most);
    /* With the class of its low number, a replacement would take the room that is being made for the rival. */
    render->least_share = own->has_unshared && has_rival ? own->placed : 0;
}
