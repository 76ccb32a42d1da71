/* A cluster under virtual time, for the planner: an API server that refuses, forgets and answers late, a scheduler,
 * nodes that come and go with their kubelets, and what the operator sees of them through its watch. One seed decides
 * everything. The planner and the meaning of pods (operator/reconcile) are the real ones. */
#ifndef DL_TESTS_UNIT_CLUSTER_SIM_H
#define DL_TESTS_UNIT_CLUSTER_SIM_H

#include <inttypes.h>
#include <stdarg.h>

#include "common/hash/rng.h"
#include "common/mem.h"
#include "operator/reconcile/pod.h"
#include "sim/faults.h"
#include "sim/queue.h"
#include "tests/unit/plan_rig.h"

#define PODS_MAX 384
#define IDS_MAX 64
#define NODES 6
#define NODE_ROOM 4
#define ASK_AGAIN_NS (10 * S) /* As operator/controller has them. */
#define HEARD_NS (30 * S)

enum cluster_event {
    EV_CREATE,  /* A request to create a pod arrives; a: it is refused; b: its rank; payload: struct op_change. */
    EV_REFUSED, /* The operator hears that it was refused; payload: struct op_change. */
    EV_DELETE,  /* A request to delete pod number a arrives; b: at once. */
    EV_PLACE,   /* The scheduler looks at pod a. */
    EV_BEGIN,   /* The kubelet starts the container of pod a. */
    EV_END,     /* The container of pod a ends once more. */
    EV_GONE,    /* Pod a has ended, and its object is removed. */
    EV_WATCH,   /* The operator sees a change; payload: struct sight. */
    EV_LIST,    /* It lists anew (after a 410), and sees everything; payload: struct sight[PODS_MAX]. */
    EV_NODE,    /* It sees node a. */
    EV_SILENCE, /* The API server finds node a silent. */
    EV_EVICT,   /* It takes the pods of node a away. */
    EV_BACK,    /* Node a is back. */
    EV_SET,     /* The StatefulSet's controller looks at the syncers. */
    EV_TROUBLE, /* Something breaks. */
    EV_ANEW,    /* The next process of the operator starts. */
    EV_PLAN,
};

struct cluster_pod {
    bool exists;
    struct op_pod pod; /* As the API server shows it. */
    uint32_t node;     /* 0: none; else its number + 1. */
    uint64_t changes;
    bool is_late; /* When it was created, the operator that had asked for it was gone, or a sibling pod was. */
};

struct sight { /* What the operator knows of a pod. */
    bool exists;
    uint32_t number;
    uint64_t changes;
    struct op_pod pod;
};

struct cluster_node {
    bool is_dead, is_silent; /* The machine is gone with its pods; only the kubelet is. */
    bool is_ready;           /* As the API server says. */
    struct op_node seen;     /* As the operator knows it. */
};

struct cluster {
    uint64_t seed;
    struct dl_rng rng;
    struct sim_queue queue;
    int64_t now_ns;
    struct cluster_pod pods[PODS_MAX];
    uint32_t pod_count;         /* Numbers are not used again. */
    uint32_t pods_of_a_learner; /* More than one: they are placed, started and replaced together. */
    struct cluster_node nodes[NODES];
    struct sight seen[PODS_MAX];
    int64_t deleted_ns[PODS_MAX]; /* When the operator asked for it last. */
    bool is_given_up[PODS_MAX];   /* It took the pod for lost, or asked when it did not work: that is not taken back. */
    uint64_t newest[OP_EVALUATOR + 1][IDS_MAX]; /* The incarnation that this process of the operator started last. */
    uint64_t life;                              /* How often the operator was started. */
    uint64_t watch; /* Changes with every list: what was under way before is not delivered. */
    int64_t watch_clear_ns, plan_ns, heard_ns;
    struct op_planner *planner;
    char *saved; /* The planner's memory as last written to the job's status; NULL: never. */
    int64_t saved_ns;
    struct op_wanted wanted;
    struct op_progress progress;
    struct op_plan plan;
    uint32_t changes, troubles, crashes, resizes;
    struct op_change last;
    bool is_away, is_new;      /* The operator does not run; it has not listed yet, so it plans nothing. */
    bool is_healed, is_steady; /* Nothing breaks any more; nobody changes what is wanted. */
    double error_share, slow_seconds, trouble_seconds;
    bool tells;      /* Prints what happens. */
    char fault[256]; /* What does not hold; "": all does. */
};

/* A line of the story that is told of a seed that failed. */
static inline void DL_PRINTF(2, 3) cluster_tell(const struct cluster *c, const char *fmt, ...)
{
    if (c->tells) {
        va_list args;
        va_start(args, fmt);
        printf("  %10.3f s  ", (double)c->now_ns * 1e-9);
        vprintf(fmt, args);
        printf("\n");
        va_end(args);
    }
}

static inline void cluster_fail(struct cluster *c, const char *fmt, ...)
{
    va_list args;
    char text[200];
    va_start(args, fmt);
    vsnprintf(text, sizeof text, fmt, args);
    va_end(args);
    if (c->fault[0] == 0) {
        snprintf(c->fault, sizeof c->fault, "%.3f s: %s", (double)c->now_ns * 1e-9, text);
    }
}

static inline void cluster_at(struct cluster *c, double after, enum cluster_event kind, uint32_t a, uint32_t b,
                              uint64_t generation, void *payload)
{
    const struct sim_event event = {.at_ns = c->now_ns + (int64_t)(after * 1e9 + 0.5), /* Exactly when it was meant. */
                                    .kind = (uint32_t)kind,
                                    .a = a,
                                    .b = b,
                                    .generation = generation,
                                    .payload = payload};
    struct dl_err err;
    if (sim_queue_add(&c->queue, &event, &err) != DL_OK) {
        cluster_fail(c, "%s", err.text);
    }
}

static inline bool cluster_chance(struct cluster *c, double share)
{
    return !c->is_healed && (double)dl_rng_uniform(&c->rng) < share;
}

/* How long a message takes: mostly little, now and then long. */
static inline double cluster_delay(struct cluster *c)
{
    return cluster_chance(c, 0.1) ? sim_uniform(&c->rng, 0, c->slow_seconds) : sim_uniform(&c->rng, 0.001, 0.1);
}

static inline void *cluster_copy(const void *from, size_t size)
{
    void *copy = malloc(size);
    if (copy == NULL) {
        abort();
    }
    return memcpy(copy, from, size);
}

static inline void cluster_wake(struct cluster *c, int64_t at_ns)
{
    at_ns = DL_MAX(at_ns, c->now_ns + 1);
    if (at_ns < c->plan_ns) {
        c->plan_ns = at_ns;
        cluster_at(c, (double)(at_ns - c->now_ns) * 1e-9, EV_PLAN, 0, 0, 0, NULL);
    }
}

/* --- the API server --------------------------------------------------------------------------------------------- */

/* The watch delivers in order. Some events come twice; once in a while the operator has to list anew. */
static inline void cluster_changed(struct cluster *c, uint32_t p)
{
    struct cluster_pod *pod = &c->pods[p];
    pod->changes++;
    struct sight sight = {.exists = pod->exists, .number = p, .changes = pod->changes, .pod = pod->pod};
    int64_t soon_ns = c->now_ns + (int64_t)(cluster_delay(c) * 1e9);
    int64_t at_ns = DL_MAX(soon_ns, c->watch_clear_ns);
    c->watch_clear_ns = at_ns;
    for (int i = cluster_chance(c, 0.1) ? 0 : 1; i < 2; i++) {
        cluster_at(c, (double)(at_ns - c->now_ns) * 1e-9, EV_WATCH, p, 0, c->watch, cluster_copy(&sight, sizeof sight));
    }
}

/* 410: events are lost, and the present is listed. */
static inline void cluster_relist(struct cluster *c)
{
    struct sight *all = calloc(PODS_MAX, sizeof *all);
    if (all == NULL) {
        abort();
    }
    for (uint32_t p = 0; p < c->pod_count; p++) {
        const struct cluster_pod *pod = &c->pods[p];
        all[p] = (struct sight){.exists = pod->exists, .number = p, .changes = pod->changes, .pod = pod->pod};
    }
    double after = cluster_delay(c);
    c->watch++;
    c->watch_clear_ns = c->now_ns + (int64_t)(after * 1e9);
    cluster_at(c, after, EV_LIST, 0, 0, c->watch, all);
}

static inline uint32_t cluster_add(struct cluster *c, const struct op_change *start, uint32_t rank)
{
    if (c->pod_count == PODS_MAX) {
        cluster_fail(c, "%d pods were made", PODS_MAX);
        return 0;
    }
    uint32_t p = c->pod_count++;
    c->pods[p] = (struct cluster_pod){.exists = true,
                                      .pod = {.kind = start->kind,
                                              .id = start->id,
                                              .incarnation = start->incarnation,
                                              .pods = DL_MAX(start->size, 1u),
                                              .is_gang = start->kind == OP_LEARNER && c->pods_of_a_learner > 1,
                                              .rank = rank,
                                              .phase = OP_POD_PENDING,
                                              .created_ns = c->now_ns,
                                              .started_ns = c->now_ns,
                                              .since_ns = c->now_ns}};
    snprintf(c->pods[p].pod.uid, sizeof c->pods[p].pod.uid, "uid-%u", p);
    cluster_changed(c, p);
    cluster_at(c, cluster_delay(c), EV_PLACE, p, 0, 0, NULL);
    return p;
}

/* `life` names the operator's process that has asked. */
static inline void cluster_create(struct cluster *c, const struct op_change *change, uint32_t rank, bool is_refused,
                                  uint64_t life)
{
    bool is_late = life != c->life;
    for (uint32_t p = 0; p < c->pod_count; p++) {
        const struct op_pod *pod = &c->pods[p].pod;
        bool is_same = pod->kind == change->kind && pod->id == change->id && pod->incarnation == change->incarnation;
        is_late = is_late || (is_same && pod->rank != rank && !c->pods[p].exists);
        if (c->pods[p].exists && is_same && pod->rank == rank) {
            cluster_tell(c, "%s %u.%" PRIu64 " is there already", op_kind_name(pod->kind), pod->id, pod->incarnation);
            return; /* 409 */
        }
    }
    cluster_tell(c, "%s %u.%" PRIu64 " is %s", op_kind_name(change->kind), change->id, change->incarnation,
                 is_refused ? "refused" : "created");
    if (is_refused) {
        cluster_at(c, cluster_delay(c), EV_REFUSED, 0, 0, life, cluster_copy(change, sizeof *change));
    } else {
        c->pods[cluster_add(c, change, rank)].is_late = is_late;
    }
}

static inline bool cluster_runs(const struct cluster *c, uint32_t p)
{
    const struct cluster_pod *pod = &c->pods[p];
    return pod->exists && pod->pod.is_up && (pod->node == 0 || !c->nodes[pod->node - 1].is_dead);
}

static inline void cluster_delete(struct cluster *c, uint32_t p, bool at_once)
{
    struct cluster_pod *pod = &c->pods[p];
    bool has_kubelet = pod->node != 0 && !c->nodes[pod->node - 1].is_dead && !c->nodes[pod->node - 1].is_silent;
    if (!pod->exists) {
        return; /* 404 */
    }
    cluster_tell(c, "%s %u.%" PRIu64 " is deleted", op_kind_name(pod->pod.kind), pod->pod.id, pod->pod.incarnation);
    if (at_once || pod->node == 0 || pod->pod.phase == OP_POD_FAILED || pod->pod.phase == OP_POD_SUCCEEDED) {
        pod->exists = false;
        cluster_changed(c, p);
    } else if (!pod->pod.is_leaving) {
        pod->pod.is_leaving = true;
        pod->pod.since_ns = c->now_ns;
        cluster_changed(c, p);
        if (has_kubelet) {
            cluster_at(c, sim_uniform(&c->rng, 0.1, 15), EV_GONE, p, 0, 0, NULL);
        }
    }
}

/* --- nodes -------------------------------------------------------------------------------------------------------- */

static inline uint32_t cluster_room(const struct cluster *c, uint32_t n)
{
    uint32_t used = 0;
    for (uint32_t k = 0; k < c->pod_count; k++) {
        bool is_over = c->pods[k].pod.phase == OP_POD_FAILED || c->pods[k].pod.phase == OP_POD_SUCCEEDED;
        used += c->pods[k].exists && !is_over && c->pods[k].node == n + 1 ? 1 : 0;
    }
    return c->nodes[n].is_ready ? NODE_ROOM - used : 0;
}

static inline void cluster_place(struct cluster *c, uint32_t p)
{
    struct cluster_pod *pod = &c->pods[p];
    if (!pod->exists || pod->node != 0 || pod->pod.is_leaving) {
        return;
    }
    uint32_t first = (uint32_t)dl_rng_below(&c->rng, NODES);
    for (uint32_t i = 0; i < NODES; i++) {
        uint32_t n = (first + i) % NODES;
        if (cluster_room(c, n) > 0) {
            pod->node = n + 1;
            snprintf(pod->pod.node, sizeof pod->pod.node, "node-%u", n);
            pod->pod.is_unschedulable = false;
            cluster_changed(c, p);
            cluster_at(c, sim_uniform(&c->rng, 0.5, 5), EV_BEGIN, p, 0, 0, NULL);
            return;
        }
    }
    if (!pod->pod.is_unschedulable) {
        pod->pod.is_unschedulable = true;
        cluster_changed(c, p);
    }
    cluster_at(c, 2, EV_PLACE, p, 0, 0, NULL);
}

static inline void cluster_begin(struct cluster *c, uint32_t p)
{
    struct cluster_pod *pod = &c->pods[p];
    const struct cluster_node *node = pod->node != 0 ? &c->nodes[pod->node - 1] : NULL;
    bool is_over = pod->pod.phase == OP_POD_FAILED || pod->pod.phase == OP_POD_SUCCEEDED;
    if (!pod->exists || pod->pod.is_up || pod->pod.is_leaving || is_over || node == NULL || node->is_dead ||
        node->is_silent) {
        return;
    }
    pod->pod.is_up = pod->pod.is_ready = true;
    pod->pod.phase = OP_POD_RUNNING;
    pod->pod.started_ns = pod->pod.since_ns = c->now_ns;
    cluster_changed(c, p);
}

/* A container ends. It starts anew in its place, unless it is one of several of a learner: alone it is of no use. */
static inline void cluster_end_container(struct cluster *c, uint32_t p, int code)
{
    struct op_pod *pod = &c->pods[p].pod;
    pod->is_up = pod->is_ready = false;
    pod->has_ended = true;
    pod->code = code;
    if (pod->is_gang) {
        pod->phase = OP_POD_FAILED;
        pod->since_ns = c->now_ns;
    } else {
        pod->restarts++;
        cluster_at(c, 1, EV_BEGIN, p, 0, 0, NULL);
        if (cluster_chance(c, 0.3)) { /* What ended it is often still there. */
            cluster_at(c, sim_uniform(&c->rng, 2, 10), EV_END, p, 0, 0, NULL);
        }
    }
    cluster_changed(c, p);
}

/* The API server's view of a node, and the operator's a little later. */
static inline void cluster_judge_node(struct cluster *c, uint32_t n, bool is_ready)
{
    cluster_tell(c, "node %u is %s", n, is_ready ? "ready" : "not ready");
    c->nodes[n].is_ready = is_ready;
    cluster_at(c, cluster_delay(c), EV_NODE, n, 0, 0, NULL);
}

static inline void cluster_back(struct cluster *c, uint32_t n)
{
    struct cluster_node *node = &c->nodes[n];
    bool was_dead = node->is_dead;
    node->is_dead = node->is_silent = false;
    cluster_judge_node(c, n, true);
    for (uint32_t p = 0; p < c->pod_count; p++) {
        struct cluster_pod *pod = &c->pods[p];
        if (!pod->exists || pod->node != n + 1) {
            continue;
        }
        if (pod->pod.is_leaving) {
            cluster_at(c, sim_uniform(&c->rng, 0.1, 5), EV_GONE, p, 0, 0, NULL);
        } else if (was_dead && pod->pod.phase == OP_POD_RUNNING) {
            cluster_end_container(c, p, 137);
        } else if (!pod->pod.is_up) {
            cluster_at(c, 1, EV_BEGIN, p, 0, 0, NULL);
        }
    }
}

static inline void cluster_init(struct cluster *c, uint64_t seed)
{
    memset(c, 0, sizeof *c);
    c->seed = seed;
    c->now_ns = 1000 * S;
    c->plan_ns = INT64_MAX;
    dl_rng_init(&c->rng, seed, dl_rng_stream("cluster", 0, 0));
    sim_queue_init(&c->queue);
    for (uint32_t n = 0; n < NODES; n++) {
        c->nodes[n].is_ready = true;
        c->nodes[n].seen = (struct op_node){.is_ready = true, .is_usable = true};
        snprintf(c->nodes[n].seen.name, sizeof c->nodes[n].seen.name, "node-%u", n);
    }
}

static inline void cluster_release(struct cluster *c)
{
    op_planner_free(c->planner);
    free(c->saved);
    sim_queue_release(&c->queue);
}

#endif
