/* The planner of both operators on a simulated cluster under virtual time (cluster_sim.h): requests that fail or whose
 * answer is lost, late and repeated events, lists that replace what was on its way, nodes that come and go, operators
 * that start anew, learners of one pod or several, fixed or elastic. First safety after every step; then nothing breaks
 * any more, and the job must become what was asked for, stay so, and end. SIM_SEED=n runs one seed alone, SIM_SEEDS=n
 * that many from 1 or SIM_SEED on. */
#include <errno.h>

#include "common/wire/wire.h"
#include "tests/unit/cluster_sim.h"

#define CALM_SECONDS                                                                                                   \
    900 /* After the last trouble: a backoff of 120 s, and time to be asked again, fit in several times. */
#define STILL_SECONDS 60
#define SEEDS UNIT_SEEDS(5000, 1000) /* Some mistakes show only after two troubles in a row. */
#define NODE_AWAY_SECONDS 300
#define OPERATOR_AWAY_SECONDS 60
#define SAVE_NS (30 * S) /* Status writes lag, so a new operator usually finds stale state. */

/* --- what the operator sees --------------------------------------------------------------------------------------- */

static void see(struct cluster *c, const struct sight *sight)
{
    struct sight *known = &c->seen[sight->number];
    if (sight->changes < known->changes) {
        return; /* A repeat of an older state never comes after a newer one: versions of one object are in order. */
    }
    if (known->exists && !sight->exists) {
        op_plan_on_gone(c->planner, known->pod.kind, known->pod.id, known->pod.incarnation, c->now_ns);
    }
    *known = *sight;
    cluster_wake(c, c->now_ns);
}

static void see_all(struct cluster *c, const struct sight *all)
{
    for (uint32_t p = 0; p < PODS_MAX; p++) {
        if (all[p].changes > 0) {
            see(c, &all[p]);
        }
    }
}

static bool is_syncer_up(const struct cluster *c)
{
    for (uint32_t p = 0; p < c->pod_count; p++) {
        if (c->pods[p].pod.kind == OP_SYNCER && cluster_runs(c, p)) {
            return true;
        }
    }
    return false;
}

static bool is_reachable(const struct cluster *c, uint32_t p)
{
    uint32_t node = c->pods[p].node;
    return node == 0 || (c->nodes[node - 1].is_ready && c->nodes[node - 1].seen.is_ready);
}

/* Whatever is said of its node, a learner that talks to the syncers lives. */
static bool is_known_to_work(const struct cluster *c, uint32_t p)
{
    return cluster_runs(c, p) && (is_reachable(c, p) || (c->pods[p].pod.kind == OP_LEARNER && is_syncer_up(c)));
}

static uint32_t observe(struct cluster *c, struct op_instance *out)
{
    uint32_t count = 0;
    c->heard_ns = is_syncer_up(c) ? c->now_ns : c->heard_ns;
    for (uint32_t p = 0; p < PODS_MAX; p++) {
        const struct sight *sight = &c->seen[p];
        if (!sight->exists) {
            continue;
        }
        struct dl_learner_status learner = {.link = cluster_runs(c, p) ? DL_LINK_CONNECTED : DL_LINK_LOST};
        uint32_t node = c->pods[p].node;
        struct op_pod_context context = {.node = node != 0 && sight->pod.node[0] != 0 ? &c->nodes[node - 1].seen : NULL,
                                         .learner = sight->pod.is_up && sight->pod.kind == OP_LEARNER ? &learner : NULL,
                                         .syncers_heard = c->now_ns - c->heard_ns < HEARD_NS};
        op_pod_instance(&sight->pod, &context, &out[count]);
        bool seems_gone = out[count].state == OP_LOST || out[count].state == OP_ENDED;
        c->is_given_up[p] = c->is_given_up[p] || (seems_gone && (!is_known_to_work(c, p) || !sight->pod.is_up));
        count++;
    }
    count = op_instances_join(out, count, c->now_ns);
    /* Free places stand in for spare pods. Nothing reserves them, so a growth may find them taken. */
    uint32_t spare = 0;
    for (uint32_t n = 0; n < NODES && c->wanted.pools[0].sizes.min < c->pods_of_a_learner; n++) {
        spare += cluster_room(c, n);
    }
    for (uint32_t i = 0; i < count; i++) {
        out[i].room += out[i].kind == OP_LEARNER && out[i].state == OP_RUNNING ? spare : 0;
    }
    return count;
}

/* --- what it does ------------------------------------------------------------------------------------------------- */

/* Whether it holds for all pods of this one's learner: with some of them it does nothing. */
static bool is_whole(const struct cluster *c, uint32_t p, bool (*holds)(const struct cluster *c, uint32_t p))
{
    const struct op_pod *pod = &c->pods[p].pod;
    uint32_t count = 0;
    for (uint32_t k = 0; k < c->pod_count; k++) {
        const struct op_pod *other = &c->pods[k].pod;
        bool is_same = other->kind == pod->kind && other->id == pod->id && other->incarnation == pod->incarnation;
        count += is_same && holds(c, k) ? 1 : 0;
    }
    return count == pod->pods;
}

static bool runs_in_reach(const struct cluster *c, uint32_t p)
{
    return cluster_runs(c, p) && is_reachable(c, p);
}

/* A learner of several pods may have become whole without the operator's having seen it. */
static bool works(const struct cluster *c, uint32_t p)
{
    const struct sight *sight = &c->seen[p];
    bool is_seen = c->pods[p].pod.pods == 1 || (sight->exists && sight->pod.is_up);
    return is_known_to_work(c, p) && is_seen && !c->pods[p].pod.is_leaving && !c->is_given_up[p];
}

/* Nobody starts a second process of a learner that lives where the cluster can reach it. What an earlier process of the
 * operator has asked for may appear late: nobody can know of it before. */
static void check_start(struct cluster *c, const struct op_change *change)
{
    for (uint32_t p = 0; p < c->pod_count; p++) {
        const struct op_pod *pod = &c->pods[p].pod;
        bool can_know = c->seen[p].exists || !c->pods[p].is_late;
        if (pod->kind == change->kind && pod->id == change->id && pod->incarnation != change->incarnation && can_know &&
            is_whole(c, p, runs_in_reach)) {
            cluster_fail(c, "%s %u is started as incarnation %llu while %llu runs", op_kind_name(change->kind),
                         change->id, (unsigned long long)change->incarnation, (unsigned long long)pod->incarnation);
        }
        if (pod->kind == change->kind && pod->id == change->id && pod->incarnation > change->incarnation) {
            cluster_fail(c, "%s %u: incarnation %llu comes after %llu", op_kind_name(change->kind), change->id,
                         (unsigned long long)change->incarnation, (unsigned long long)pod->incarnation);
        }
    }
}

/* While as many learners are wanted as before, none that works is taken away. */
static void check_stop(struct cluster *c, const struct op_change *change, uint32_t p)
{
    bool is_old = change->incarnation < c->newest[change->kind][change->id % IDS_MAX]; /* It is being replaced. */
    for (uint32_t k = 0; k < c->pod_count; k++) {
        const struct op_pod *other = &c->pods[k].pod;
        is_old = is_old ||
                 (other->kind == change->kind && other->id == change->id && other->incarnation > change->incarnation);
    }
    bool grows = change->reason == OP_REASON_RESIZE && c->pods[p].pod.pods < c->pods_of_a_learner;
    c->is_given_up[p] = c->is_given_up[p] || grows;
    if (c->is_steady && !is_old && c->progress.result < 0 && is_whole(c, p, works)) {
        cluster_fail(c, "%s %u, which works, is taken away (%s)", op_kind_name(change->kind), change->id,
                     op_reason_name(change->reason));
    }
}

static void request_start(struct cluster *c, const struct op_change *change)
{
    check_start(c, change);
    c->newest[change->kind][change->id % IDS_MAX] = change->incarnation;
    for (uint32_t rank = 0; rank < DL_MAX(change->size, 1u); rank++) {
        if (!cluster_chance(c, c->error_share)) { /* 429 and 5xx to the end: nobody knows, and nothing was done. */
            bool is_refused = cluster_chance(c, c->error_share / 4); /* 403: a quota, or an admission policy. */
            cluster_at(c, cluster_delay(c), EV_CREATE, is_refused, rank, c->life, cluster_copy(change, sizeof *change));
        }
    }
}

static void request_removal(struct cluster *c, const struct op_change *change)
{
    for (uint32_t p = 0; p < PODS_MAX; p++) {
        const struct op_pod *pod = &c->seen[p].pod;
        bool is_meant = c->seen[p].exists && pod->kind == change->kind && pod->id == change->id &&
                        pod->incarnation == change->incarnation;
        bool is_asked = c->deleted_ns[p] != 0 && c->now_ns - c->deleted_ns[p] < ASK_AGAIN_NS;
        if (is_meant && is_asked) {
            cluster_wake(c, c->deleted_ns[p] + ASK_AGAIN_NS);
        }
        if (!is_meant || is_asked || pod->is_leaving) {
            continue;
        }
        c->is_given_up[p] = c->is_given_up[p] || !is_known_to_work(c, p) || (pod->pods > 1 && !is_whole(c, p, works));
        if (change->type != OP_FORGET) {
            check_stop(c, change, p);
        }
        c->deleted_ns[p] = c->now_ns;
        bool has_ended = pod->phase == OP_POD_SUCCEEDED || pod->phase == OP_POD_FAILED;
        if (!cluster_chance(c, c->error_share)) {
            cluster_at(c, cluster_delay(c), EV_DELETE, p, has_ended, 0, NULL);
        }
    }
}

static bool is_replaced(const struct cluster *c, uint32_t p)
{
    const struct op_pod *pod = &c->pods[p].pod;
    for (uint32_t k = 0; k < c->pod_count; k++) {
        const struct op_pod *other = &c->pods[k].pod;
        if (other->kind == pod->kind && other->id == pod->id && other->incarnation > pod->incarnation) {
            return true;
        }
    }
    return false;
}

/* One whose node was lost may come back beside its replacement, and leaves then. So does one that appears late. */
static void check_count(struct cluster *c)
{
    uint32_t pods = 0;
    for (uint32_t p = 0; p < c->pod_count; p++) {
        const struct op_pod *pod = &c->pods[p].pod;
        bool is_over = pod->phase == OP_POD_FAILED || pod->phase == OP_POD_SUCCEEDED;
        pods += c->pods[p].exists && pod->kind == OP_LEARNER && !is_over && is_reachable(c, p) && !is_replaced(c, p) &&
                        !c->is_given_up[p] && !c->pods[p].is_late
                    ? 1
                    : 0;
    }
    if (pods > c->wanted.learners_max * c->pods_of_a_learner) {
        cluster_fail(c, "%u pods of learners, and at most %u learners may be there", pods, c->wanted.learners_max);
    }
}

static const char *const change_names[] = {
    "start", "stop", "kill", "forget", "stop the job of", "finish the job of", "upload the state of"};

static void plan(struct cluster *c)
{
    static struct op_instance instances[PODS_MAX];
    uint32_t count = observe(c, instances);
    op_plan_make(c->planner, &c->wanted, &c->progress, instances, count, c->now_ns, &c->plan);
    for (uint32_t i = 0; i < c->plan.change_count; i++) {
        const struct op_change *change = &c->plan.changes[i];
        cluster_tell(c, "the operator wants to %s %s %u.%" PRIu64 " (%s)", change_names[change->type],
                     op_kind_name(change->kind), change->id, change->incarnation, op_reason_name(change->reason));
        if (change->type == OP_START) {
            request_start(c, change);
        } else if (change->type != OP_STOP_JOB && change->type != OP_FINISH_JOB) {
            request_removal(c, change);
        }
        c->changes++;
        c->resizes += change->reason == OP_REASON_RESIZE ? 1 : 0;
        c->last = *change;
    }
    if (c->now_ns - c->saved_ns >= SAVE_NS && !cluster_chance(c, c->error_share)) {
        free(c->saved);
        c->saved = planner_save(c->planner, &c->wanted);
        c->saved_ns = c->now_ns;
    }
    if (c->plan.next_ns != INT64_MAX) {
        cluster_wake(c, c->plan.next_ns);
    }
    cluster_at(c, cluster_delay(c), EV_SET, 0, 0, 0, NULL);
}

/* A new process knows what is listed, and when the job was created. */
static void start_operator(struct cluster *c)
{
    cluster_tell(c, "the operator starts anew");
    c->wanted.incarnation_base = (uint64_t)((c->now_ns - 1000 * S) / S);
    c->is_away = false;
    cluster_relist(c);
}

/* Another process takes over at once, or after it has found out that this one is gone. */
static void end_operator(struct cluster *c, double away_seconds)
{
    cluster_tell(c, "the operator ends");
    planner_restart(&c->planner, &c->wanted,
                    cluster_chance(c, 0.2) ? NULL : c->saved); /* Older versions save nothing. */
    memset(c->seen, 0, sizeof c->seen);
    memset(c->deleted_ns, 0, sizeof c->deleted_ns);
    memset(c->newest, 0, sizeof c->newest);
    c->is_new = c->is_away = true;
    c->life++;
    cluster_at(c, away_seconds, EV_ANEW, 0, 0, c->life, NULL);
}

/* --- what breaks -------------------------------------------------------------------------------------------------- */

static void strike_pod(struct cluster *c, uint32_t what)
{
    uint32_t p = (uint32_t)dl_rng_below(&c->rng, DL_MAX(c->pod_count, 1u));
    struct cluster_pod *pod = &c->pods[p];
    if (!cluster_runs(c, p) || pod->pod.is_leaving) {
        return;
    }
    cluster_tell(c, "%s %u.%" PRIu64 " is %s", op_kind_name(pod->pod.kind), pod->pod.id, pod->pod.incarnation,
                 what == 0                                 ? "taken away"
                 : what == 1 && pod->pod.kind != OP_SYNCER ? "evicted"
                                                           : "at its end");
    if (what == 0) { /* Somebody deletes it. */
        cluster_delete(c, p, false);
    } else if (what == 1 && pod->pod.kind != OP_SYNCER) {
        pod->pod.is_up = pod->pod.is_ready = false;
        pod->pod.phase = OP_POD_FAILED;
        snprintf(pod->pod.reason, sizeof pod->pod.reason, "Evicted");
        pod->pod.since_ns = c->now_ns;
        cluster_changed(c, p);
    } else { /* Its process ends. Real crashes are few: many would fail the job. */
        bool is_crash = c->crashes < 3;
        c->crashes += is_crash ? 1 : 0;
        cluster_end_container(c, p, is_crash ? 1 : 137);
    }
}

static void strike_node(struct cluster *c, uint32_t what)
{
    uint32_t n = (uint32_t)dl_rng_below(&c->rng, NODES);
    struct cluster_node *node = &c->nodes[n];
    if (node->is_dead || node->is_silent) {
        return;
    }
    cluster_tell(c, "node %u %s", n, what == 0 ? "is lost with its pods" : "falls silent");
    node->is_dead = what == 0;
    node->is_silent = what != 0;
    cluster_at(c, 40, EV_SILENCE, n, 0, 0, NULL);
    cluster_at(c, 70, EV_EVICT, n, 0, 0, NULL);
    cluster_at(c, sim_uniform(&c->rng, 1, NODE_AWAY_SECONDS), EV_BACK, n, 0, 0, NULL);
}

static void wish(struct cluster *c)
{
    if (!c->is_steady) {
        c->wanted.pools[0].replicas = (uint32_t)dl_rng_below(&c->rng, c->wanted.learners_max + 1);
        c->wanted.suspend = dl_rng_below(&c->rng, 6) == 0;
        cluster_tell(c, "%u learners are wanted%s", c->wanted.pools[0].replicas,
                     c->wanted.suspend ? ", and the job is suspended" : "");
        cluster_wake(c, c->now_ns);
    }
}

static void trouble(struct cluster *c)
{
    if (c->is_healed) {
        return;
    }
    c->troubles++;
    uint32_t what = (uint32_t)dl_rng_below(&c->rng, 12);
    switch (what) {
    case 0:
    case 1: strike_node(c, what); break;
    case 2: end_operator(c, dl_rng_below(&c->rng, 2) == 0 ? 0 : sim_uniform(&c->rng, 0, OPERATOR_AWAY_SECONDS)); break;
    case 3:
        if (!c->is_away) {
            cluster_relist(c);
        }
        break;
    case 4:
    case 5: wish(c); break;
    default: strike_pod(c, what % 3); break;
    }
    cluster_at(c, sim_exponential(&c->rng, c->trouble_seconds), EV_TROUBLE, 0, 0, 0, NULL);
}

/* The StatefulSet's controller: one syncer while one is wanted. */
static void keep_syncer(struct cluster *c)
{
    bool is_there = false;
    for (uint32_t p = 0; p < c->pod_count; p++) {
        if (c->pods[p].exists && c->pods[p].pod.kind == OP_SYNCER) {
            is_there = true;
            if (c->plan.syncers_wanted == 0) {
                cluster_delete(c, p, false);
            }
        }
    }
    if (!is_there && c->plan.syncers_wanted > 0) {
        (void)cluster_add(c, &(struct op_change){.kind = OP_SYNCER, .incarnation = 1}, 0);
    }
}

/* --- the loop ----------------------------------------------------------------------------------------------------- */

static void evict(struct cluster *c, uint32_t n)
{
    for (uint32_t p = 0; p < c->pod_count && !c->nodes[n].is_ready; p++) {
        if (c->pods[p].exists && c->pods[p].node == n + 1) {
            cluster_delete(c, p, false);
        }
    }
}

static void dispatch(struct cluster *c, const struct sim_event *event)
{
    uint32_t a = event->a;
    switch ((enum cluster_event)event->kind) {
    case EV_CREATE:
        /* When the operator ends, what it had yet to send goes with it. What is on its way arrives all the same, maybe
         * after the next process has listed the pods. */
        if (event->generation == c->life || cluster_chance(c, 0.5)) {
            cluster_create(c, event->payload, event->b, a != 0, event->generation);
        }
        break;
    case EV_REFUSED:
        if (event->generation == c->life) { /* Nobody else hears the answer. */
            op_plan_on_start_failed(c->planner, &c->wanted, event->payload, c->now_ns);
        }
        break;
    case EV_DELETE: cluster_delete(c, a, event->b != 0); break;
    case EV_PLACE: cluster_place(c, a); break;
    case EV_BEGIN: cluster_begin(c, a); break;
    case EV_END:
        if (cluster_runs(c, a) && !c->pods[a].pod.is_leaving) {
            cluster_end_container(c, a, 137);
        }
        break;
    case EV_GONE:
        if (c->pods[a].exists) {
            c->pods[a].exists = c->pods[a].pod.is_up = false;
            cluster_changed(c, a);
        }
        break;
    case EV_WATCH:
        if (event->generation == c->watch && !c->is_away) {
            see(c, event->payload);
        }
        break;
    case EV_LIST:
        if (event->generation == c->watch && !c->is_away) {
            c->is_new = false;
            see_all(c, event->payload);
            cluster_wake(c, c->now_ns);
        }
        break;
    case EV_NODE:
        c->nodes[a].seen.is_ready = c->nodes[a].seen.is_usable = c->nodes[a].is_ready; /* The latest state is last. */
        c->wanted.capacity_changes++;
        cluster_wake(c, c->now_ns);
        break;
    case EV_SILENCE:
        if (c->nodes[a].is_dead || c->nodes[a].is_silent) {
            cluster_judge_node(c, a, false);
        }
        break;
    case EV_EVICT: evict(c, a); break;
    case EV_BACK: cluster_back(c, a); break;
    case EV_SET: keep_syncer(c); break;
    case EV_TROUBLE: trouble(c); break;
    case EV_ANEW:
        if (event->generation == c->life) {
            start_operator(c);
        }
        break;
    case EV_PLAN:
        if (c->now_ns >= c->plan_ns) {
            c->plan_ns = INT64_MAX;
            if (!c->is_new) {
                plan(c);
            }
        }
        break;
    }
}

static void run_for(struct cluster *c, double seconds, bool (*is_enough)(const struct cluster *c))
{
    int64_t until_ns = c->now_ns + (int64_t)(seconds * 1e9);
    while (c->fault[0] == 0 && sim_queue_next_ns(&c->queue) <= until_ns && (is_enough == NULL || !is_enough(c))) {
        struct sim_event event;
        (void)sim_queue_take(&c->queue, &event);
        c->now_ns = event.at_ns;
        dispatch(c, &event);
        free(event.payload);
        check_count(c);
    }
    c->now_ns = is_enough != NULL && is_enough(c) ? c->now_ns : DL_MAX(c->now_ns, until_ns);
}

/* --- seeds -------------------------------------------------------------------------------------------------------- */

/* Whether everything that was asked for is there, and nothing else. */
static bool is_as_wanted(const struct cluster *c)
{
    uint32_t learners = 0, others = 0, more = 0;
    for (uint32_t p = 0; p < c->pod_count; p++) {
        if (c->pods[p].exists) {
            bool works = cluster_runs(c, p) && !c->pods[p].pod.is_leaving;
            learners += works && c->pods[p].pod.kind == OP_LEARNER ? 1 : 0;
            others += works && c->pods[p].pod.kind != OP_LEARNER ? 1 : 0;
            more += works ? 0 : 1;
        }
    }
    uint32_t wanted = c->wanted.pools[0].scavenges ? c->wanted.learners_max : c->wanted.pools[0].replicas;
    return learners == wanted * c->pods_of_a_learner && others == 2 && more == 0 && c->plan.connected == wanted &&
           c->plan.phase == OP_JOB_RUNNING;
}

static bool is_over(const struct cluster *c)
{
    return c->plan.phase == OP_JOB_SUCCEEDED;
}

static void draw(struct cluster *c)
{
    uint32_t max = 1 + (uint32_t)dl_rng_below(&c->rng, 8);
    if (dl_rng_below(&c->rng, 2) == 0) { /* All of them find room when every node is there. */
        c->pods_of_a_learner = 2 + (uint32_t)dl_rng_below(&c->rng, 2);
        max = DL_MIN(max, (NODES * NODE_ROOM - 2) / c->pods_of_a_learner);
    } else {
        c->pods_of_a_learner = 1;
    }
    c->wanted = (struct op_wanted){
        .shards = 1,
        .syncers_by_set = true,
        .evaluator = true,
        .learners_max = max,
        .pool_count = 1,
        .pools = {{.name = "default", .replicas = 1 + (uint32_t)dl_rng_below(&c->rng, max), .gang_pending_ns = 60 * S}},
        .endpoints_known = true,
        .limits = op_limits_default,
    };
    c->progress.result = -1;
    c->is_steady = dl_rng_below(&c->rng, 2) == 0;
    c->error_share = dl_rng_below(&c->rng, 2) == 0 ? 0 : sim_uniform(&c->rng, 0, 0.5);
    c->slow_seconds = dl_rng_below(&c->rng, 2) == 0 ? 0.1 : sim_uniform(&c->rng, 0.1, 20);
    c->trouble_seconds = sim_uniform(&c->rng, 5, 60);
    struct op_wanted_pool *pool = &c->wanted.pools[0];
    pool->scavenges = dl_rng_below(&c->rng, 3) == 0;
    pool->scavenge_max = max;
    pool->cooldown_ns = 10 * S;
    pool->pending_ns = 60 * S;
    bool is_elastic = dl_rng_below(&c->rng, 2) == 0;
    pool->sizes =
        (struct op_sizes){.min = is_elastic ? 1 : c->pods_of_a_learner, .max = c->pods_of_a_learner, .step = 1};
}

/* The trainers have heard that the job is over, and end by themselves. */
static void finish(struct cluster *c)
{
    c->progress.result = DL_STOP_SUCCEEDED;
    for (uint32_t p = 0; p < c->pod_count; p++) {
        struct op_pod *pod = &c->pods[p].pod;
        if (c->pods[p].exists && pod->is_up) {
            pod->is_up = pod->is_ready = false;
            pod->has_ended = true;
            pod->code = 0;
            pod->phase = OP_POD_SUCCEEDED;
            pod->since_ns = c->now_ns;
            cluster_changed(c, p);
        }
    }
    cluster_wake(c, c->now_ns);
}

static void describe(const struct cluster *c)
{
    printf("  wanted %u of at most %u, %s; phase %s: %s\n", c->wanted.pools[0].replicas, c->wanted.learners_max,
           c->is_steady ? "all the time" : "changed", op_job_phase_name(c->plan.phase), c->plan.message);
    printf("  last change: type %d of %s %u.%llu (%s)\n", (int)c->last.type, op_kind_name(c->last.kind), c->last.id,
           (unsigned long long)c->last.incarnation, op_reason_name(c->last.reason));
    for (uint32_t p = 0; p < c->pod_count; p++) {
        const struct op_pod *pod = &c->pods[p].pod;
        if (c->pods[p].exists) {
            printf("  %s %u.%llu phase %d up %d leaving %d node %u restarts %u\n", op_kind_name(pod->kind), pod->id,
                   (unsigned long long)pod->incarnation, (int)pod->phase, pod->is_up, pod->is_leaving, c->pods[p].node,
                   pod->restarts);
        }
    }
}

/* Returns whether all held. */
static bool play(uint64_t seed, struct cluster *c, bool tells)
{
    cluster_init(c, seed);
    c->tells = tells;
    draw(c);
    CU_ASSERT_EQUAL_FATAL(op_planner_new(&c->planner, NULL), DL_OK);
    cluster_wake(c, c->now_ns);
    cluster_at(c, sim_exponential(&c->rng, c->trouble_seconds), EV_TROUBLE, 0, 0, 0, NULL);
    run_for(c, 600, NULL);
    c->is_healed = true;
    c->wanted.suspend = false;
    cluster_wake(c, c->now_ns);
    run_for(c, NODE_AWAY_SECONDS, NULL); /* The last nodes come back. */
    run_for(c, CALM_SECONDS, is_as_wanted);
    if (c->fault[0] == 0 && !is_as_wanted(c)) {
        cluster_fail(c, "the job did not become what was asked for");
    }
    c->is_steady = true;
    uint32_t changes = c->changes;
    run_for(c, STILL_SECONDS, NULL);
    if (c->fault[0] == 0 && (!is_as_wanted(c) || c->changes != changes)) {
        cluster_fail(c, "the job did not stay as it was asked for");
    }
    if (c->fault[0] == 0) {
        finish(c);
        run_for(c, CALM_SECONDS, is_over);
    }
    if (c->fault[0] == 0 && !is_over(c)) {
        cluster_fail(c, "the job did not end");
    }
    if (c->fault[0] != 0 && tells) {
        describe(c);
    }
    cluster_release(c);
    return c->fault[0] == 0;
}

/* A seed that fails is played again, and its story is told. */
static bool run_seed(uint64_t seed, struct cluster *c)
{
    if (play(seed, c, false)) {
        return true;
    }
    printf("\nseed %" PRIu64 " at %s\n", seed, c->fault);
    (void)play(seed, c, true);
    printf("  again: SIM_SEED=%" PRIu64 " %s\n", seed, program_invocation_name);
    return false;
}

static void test_troubles_then_as_wanted(void)
{
    const char *one = getenv("SIM_SEED"), *many = getenv("SIM_SEEDS");
    uint64_t first = one != NULL ? strtoull(one, NULL, 10) : 1;
    uint64_t count = many != NULL ? strtoull(many, NULL, 10) : one != NULL ? 1 : SEEDS;
    uint64_t troubles = 0, changes = 0, resizes = 0, failed = 0;
    static struct cluster c;
    printf("seeds %llu to %llu ", (unsigned long long)first, (unsigned long long)(first + count - 1));
    for (uint64_t seed = first; seed < first + count && failed < 5; seed++) {
        failed += run_seed(seed, &c) ? 0 : 1;
        troubles += c.troubles;
        changes += c.changes;
        resizes += c.resizes;
    }
    CU_ASSERT_EQUAL(failed, 0);
    printf("troubles %llu changes %llu ", (unsigned long long)troubles, (unsigned long long)changes);
    CU_ASSERT(troubles >= count && changes > count && resizes >= count / 10);
}

/* --- what seeds have found ---------------------------------------------------------------------------------------- */

/* Two learners that run, on a cluster where nothing breaks by itself. */
static void begin_calm(struct cluster *c)
{
    cluster_init(c, 1);
    draw(c);
    c->wanted.learners_max = c->wanted.pools[0].replicas = 2;
    c->pods_of_a_learner = c->wanted.pools[0].sizes.min = c->wanted.pools[0].sizes.max = 1;
    c->wanted.pools[0].scavenges = false;
    c->slow_seconds = 0.1;
    c->is_steady = c->is_healed = true;
    CU_ASSERT_EQUAL_FATAL(op_planner_new(&c->planner, NULL), DL_OK);
    cluster_wake(c, c->now_ns);
    run_for(c, CALM_SECONDS, is_as_wanted);
    CU_ASSERT_FATAL(is_as_wanted(c));
}

static void end_calm(struct cluster *c)
{
    run_for(c, CALM_SECONDS, is_as_wanted);
    run_for(c, STILL_SECONDS, NULL);
    CU_ASSERT_STRING_EQUAL(c->fault, "");
    CU_ASSERT(is_as_wanted(c));
    cluster_release(c);
}

static uint32_t find_learner(const struct cluster *c, uint32_t id)
{
    uint32_t p = 0;
    while (p < c->pod_count && (!c->pods[p].exists || c->pods[p].pod.kind != OP_LEARNER || c->pods[p].pod.id != id)) {
        p++;
    }
    CU_ASSERT_FATAL(p < c->pod_count);
    return p;
}

/* The answer is for a process that is gone, and must not make the next one believe that its own start has failed. */
static void test_refusal_for_an_earlier_operator(void)
{
    static struct cluster c;
    begin_calm(&c);
    cluster_delete(&c, find_learner(&c, 0), true);
    end_operator(&c, 0);
    run_for(&c, 0, NULL); /* The next process is there. */
    const struct op_change start = {
        .type = OP_START, .kind = OP_LEARNER, .id = 0, .incarnation = c.wanted.incarnation_base + 1};
    for (uint32_t i = 1; i < 50; i++) {
        cluster_at(&c, 0.01 * i, EV_REFUSED, 0, 0, c.life - 1, cluster_copy(&start, sizeof start));
    }
    end_calm(&c);
    CU_ASSERT_EQUAL(c.pods[find_learner(&c, 0)].pod.incarnation, start.incarnation);
}

/* The pod was asked for by an operator that is gone, and is created after the next one has started a replacement. */
static void test_pod_that_appears_late_leaves(void)
{
    static struct cluster c;
    begin_calm(&c);
    cluster_delete(&c, find_learner(&c, 1), true);
    end_operator(&c, 0);
    run_for(&c, 10, is_as_wanted);
    const struct op_change start = {.type = OP_START, .kind = OP_LEARNER, .id = 1, .incarnation = 2};
    CU_ASSERT(c.pods[find_learner(&c, 1)].pod.incarnation > start.incarnation);
    cluster_create(&c, &start, 0, false, c.life - 1);
    uint32_t late = c.pod_count - 1;
    run_for(&c, 10, NULL);
    CU_ASSERT(!c.pods[late].exists || c.pods[late].pod.is_leaving);
    end_calm(&c);
}

/* A learner has ended in its place too often, so another pod is to take over. The request to remove it is lost, and its
 * kubelet starts it once more. */
static void test_pod_that_ended_too_often_is_replaced_all_the_same(void)
{
    static struct cluster c;
    begin_calm(&c);
    uint32_t p = find_learner(&c, 0);
    struct op_pod *pod = &c.pods[p].pod;
    pod->restarts = OP_IN_PLACE_RESTARTS_MAX;
    pod->has_ended = true;
    pod->code = 137;
    pod->is_up = false;
    cluster_changed(&c, p);
    pod->is_up = true; /* The operator hears of that later. */
    c.is_healed = false;
    c.error_share = 1;
    run_for(&c, 1, NULL);
    c.is_healed = true;
    CU_ASSERT(c.pods[p].exists && !pod->is_leaving && c.deleted_ns[p] != 0);
    cluster_changed(&c, p);
    run_for(&c, 30, NULL);
    CU_ASSERT(!c.pods[p].exists);
    end_calm(&c);
}

/* A new operator finds a learner twice, the older one first, and nothing happens after that: it must not need a second
 * look. */
static void test_older_pod_is_stopped_at_the_first_look(void)
{
    static struct cluster c;
    begin_calm(&c);
    const struct op_change start = {.type = OP_START, .kind = OP_LEARNER, .id = 1, .incarnation = 9};
    end_operator(&c, 30);
    cluster_create(&c, &start, 0, false, c.life);
    end_calm(&c);
    CU_ASSERT_EQUAL(c.pods[find_learner(&c, 1)].pod.incarnation, start.incarnation);
}

UNIT_MAIN("plan_seeds", {"troubles, then as wanted", test_troubles_then_as_wanted},
          {"a refusal for an earlier operator is heard by nobody", test_refusal_for_an_earlier_operator},
          {"a pod that appears late leaves", test_pod_that_appears_late_leaves},
          {"a pod that ended too often is replaced all the same",
           test_pod_that_ended_too_often_is_replaced_all_the_same},
          {"an older pod is stopped at the first look", test_older_pod_is_stopped_at_the_first_look})
