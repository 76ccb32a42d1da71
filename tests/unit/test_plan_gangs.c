/* Tests learners of several pods: whatever happens to one pod of a learner, all its pods are replaced together and
 * nobody else's, and half a learner never holds room for long. A small cluster plays scheduler, kubelets and faults. */
#include <inttypes.h>

#include "tests/unit/plan_rig.h"

#define PODS_MAX 128
#define LEAVING_NS (2 * S) /* So long a pod takes to stop. */

struct pod {
    struct op_instance seen;
    int64_t until_ns; /* When it has stopped, or when its container runs. */
    bool is_deleted;
};

struct cluster {
    struct world w; /* Its instances are not used: those here are pods. */
    struct pod pods[PODS_MAX];
    uint32_t count, size, room; /* Pods; pods of a learner; pods that the nodes have room for. */
    uint32_t starts, removals;  /* Learners started, and pods removed that had not ended, in all. */
    uint32_t refused_rank;      /* A quota refuses this pod of each learner; UINT32_MAX: none. */
};

static void cluster_init(struct cluster *c, uint32_t size, uint32_t replicas, uint32_t max)
{
    memset(c, 0, sizeof *c);
    world_init(&c->w, 1, replicas, max);
    c->w.wanted.evaluator = false;
    c->w.wanted.syncers_by_set = true;
    c->w.wanted.shards = 0;
    c->w.wanted.pools[0].gang_pending_ns = 60 * S;
    c->w.wanted.limits.grace_ns = 0;
    c->size = size;
    c->room = PODS_MAX;
    c->refused_rank = UINT32_MAX;
}

static bool is_up(const struct pod *pod)
{
    return pod->seen.state != OP_ENDED && pod->seen.state != OP_LOST;
}

static bool is_placed(const struct pod *pod)
{
    return is_up(pod) && pod->seen.state != OP_PENDING;
}

static void drop(struct cluster *c, uint32_t index)
{
    const struct op_instance gone = c->pods[index].seen;
    c->pods[index] = c->pods[--c->count];
    op_plan_on_gone(c->w.planner, gone.kind, gone.id, gone.incarnation, c->w.now);
}

/* Asks a pod to stop, as a deletion does. One that has ended or was never placed is gone at once. Returns whether it is
 * still in its place of the list. */
static bool delete_pod(struct cluster *c, uint32_t index)
{
    struct pod *pod = &c->pods[index];
    pod->is_deleted = true;
    if (pod->seen.state == OP_ENDED || pod->seen.state == OP_PENDING) {
        drop(c, index);
        return false;
    }
    if (pod->seen.state != OP_TERMINATING && pod->seen.state != OP_LOST) {
        pod->seen.state = OP_TERMINATING;
        pod->until_ns = c->w.now + LEAVING_NS;
    }
    return true;
}

static void start_learner(struct cluster *c, const struct op_change *change)
{
    c->starts++;
    for (uint32_t rank = 0; rank < c->size; rank++) {
        if (rank == c->refused_rank) {
            op_plan_on_start_failed(c->w.planner, &c->w.wanted, change, c->w.now);
            continue;
        }
        CU_ASSERT_FATAL(c->count < PODS_MAX);
        c->pods[c->count++] = (struct pod){.seen = {.kind = OP_LEARNER,
                                                    .pool = change->pool,
                                                    .id = change->id,
                                                    .incarnation = change->incarnation,
                                                    .pods = c->size,
                                                    .since_ns = c->w.now,
                                                    .started_ns = c->w.now}};
    }
}

static void apply(struct cluster *c, const struct op_change *change)
{
    if (change->type == OP_START) {
        start_learner(c, change);
        return;
    }
    for (uint32_t i = 0; i < c->count;) {
        const struct op_instance *it = &c->pods[i].seen;
        bool is_meant = it->id == change->id && it->incarnation == change->incarnation;
        c->removals += is_meant && is_up(&c->pods[i]) && it->state != OP_TERMINATING ? 1 : 0;
        i += !is_meant || delete_pod(c, i) ? 1 : 0;
    }
}

/* The scheduler places what it finds in the order in which it was made; kubelets start and stop containers. */
static void run_nodes(struct cluster *c)
{
    uint32_t used = 0;
    for (uint32_t i = 0; i < c->count; i++) {
        used += is_placed(&c->pods[i]) ? 1 : 0;
    }
    for (uint32_t i = 0; i < c->count;) {
        struct pod *pod = &c->pods[i];
        struct op_instance *it = &pod->seen;
        if (it->state == OP_TERMINATING && c->w.now >= pod->until_ns) {
            drop(c, i);
            continue;
        }
        if (it->state == OP_STARTING && c->w.now >= pod->until_ns) {
            it->state = OP_RUNNING;
            it->ready = it->connected = true;
            it->since_ns = it->started_ns = c->w.now;
        } else if (it->state == OP_PENDING && used < c->room) {
            used++;
            it->state = OP_STARTING;
            it->unschedulable = false;
            pod->until_ns = c->w.now + S;
        } else if (it->state == OP_PENDING && !it->unschedulable) {
            it->unschedulable = true;
            it->since_ns = c->w.now;
        }
        i++;
    }
}

/* One second passes: nodes work, then the planner looks and is obeyed. */
static void second(struct cluster *c)
{
    struct op_instance seen[PODS_MAX];
    c->w.now += S;
    run_nodes(c);
    for (uint32_t i = 0; i < c->count; i++) {
        seen[i] = c->pods[i].seen;
    }
    uint32_t count = op_instances_join(seen, c->count, c->w.now);
    op_plan_make(c->w.planner, &c->w.wanted, &c->w.progress, seen, count, c->w.now, &c->w.plan);
    for (uint32_t i = 0; i < c->w.plan.change_count; i++) {
        apply(c, &c->w.plan.changes[i]);
    }
}

static void seconds(struct cluster *c, int count)
{
    for (int i = 0; i < count; i++) {
        second(c);
    }
}

/* Returns a pod of the learner's newest incarnation. */
static struct pod *pod_of(struct cluster *c, uint32_t id)
{
    struct pod *found = NULL;
    for (uint32_t i = 0; i < c->count; i++) {
        struct pod *pod = &c->pods[i];
        if (pod->seen.id == id && (found == NULL || pod->seen.incarnation > found->seen.incarnation)) {
            found = pod;
        }
    }
    CU_ASSERT_PTR_NOT_NULL_FATAL(found);
    if (found == NULL) {
        abort(); /* Static analysis does not know that the assertion ends the test. */
    }
    return found;
}

static uint32_t count_pods(const struct cluster *c, uint32_t id, uint64_t incarnation, enum op_instance_state state)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < c->count; i++) {
        const struct op_instance *it = &c->pods[i].seen;
        count += it->id == id && it->incarnation == incarnation && it->state == state ? 1 : 0;
    }
    return count;
}

/* --- one fault --- */

enum fault { FAULT_EXIT, FAULT_DELETED, FAULT_VANISHED, FAULT_LOST };

struct fault_row {
    const char *name;
    enum fault fault;
    enum op_end end;
    int code;
    bool counts; /* Towards the restart budget. */
};

static const struct fault_row fault_rows[] = {
    {"a pod crashes", FAULT_EXIT, OP_END_EXIT, 1, true},
    {"a pod runs out of memory", FAULT_EXIT, OP_END_OUT_OF_MEMORY, 137, true},
    {"a pod is evicted", FAULT_EXIT, OP_END_EVICTED, 0, false},
    {"a pod is preempted", FAULT_EXIT, OP_END_PREEMPTED, 0, false},
    {"a pod's node shuts down", FAULT_EXIT, OP_END_NODE_SHUTDOWN, 0, false},
    {"a pod is deleted", FAULT_DELETED, OP_END_DELETED, 0, false},
    {"a pod vanishes unseen", FAULT_VANISHED, OP_END_DELETED, 0, false},
    {"a pod's node is lost", FAULT_LOST, OP_END_NODE_LOST, 0, false},
};

static void strike(struct cluster *c, uint32_t id, const struct fault_row *row)
{
    struct pod *pod = pod_of(c, id);
    uint32_t index = (uint32_t)(pod - c->pods);
    switch (row->fault) {
    case FAULT_EXIT:
        pod->seen.state = OP_ENDED;
        pod->seen.end = row->end;
        pod->seen.code = row->code;
        pod->seen.since_ns = c->w.now;
        return;
    case FAULT_DELETED: delete_pod(c, index); return;
    case FAULT_VANISHED: drop(c, index); return;
    case FAULT_LOST: pod->seen.state = OP_LOST; return;
    }
}

/* The same fault again and again: only crashes use up the budget, and the other learners stay as they are. */
static void test_one_fault_replaces_the_whole_learner_and_nobody_else(void)
{
    for (size_t r = 0; r < sizeof fault_rows / sizeof fault_rows[0]; r++) {
        const struct fault_row *row = &fault_rows[r];
        struct cluster c;
        cluster_init(&c, 3, 3, 3);
        seconds(&c, 4);
        CU_ASSERT_EQUAL(c.w.plan.running, 3);
        uint32_t rounds = c.w.wanted.limits.learner_crashes_max + 1;
        for (uint32_t round = 1; round <= rounds; round++) {
            strike(&c, 1, row);
            second(&c);
            CU_ASSERT_EQUAL(count_pods(&c, 1, round, OP_RUNNING), 0); /* The others go at once. */
            seconds(&c, 20);
        }
        bool is_given_up = op_planner_given_up(c.w.planner, OP_LEARNER, 1) == OP_REASON_CRASH_LOOP;
        CU_ASSERT_EQUAL(is_given_up, row->counts);
        if (is_given_up != row->counts || (!row->counts && count_pods(&c, 1, rounds + 1, OP_RUNNING) != 3)) {
            printf("\n%s: given up %d, %u pods of incarnation %u\n", row->name, is_given_up,
                   count_pods(&c, 1, rounds + 1, OP_RUNNING), rounds + 1);
        }
        CU_ASSERT_EQUAL(count_pods(&c, 1, rounds + 1, OP_RUNNING), row->counts ? 0 : 3);
        CU_ASSERT_EQUAL(count_pods(&c, 0, 1, OP_RUNNING), 3);
        CU_ASSERT_EQUAL(count_pods(&c, 2, 1, OP_RUNNING), 3);
        world_release(&c.w);
    }
}

/* A pod is taken away, and the others crash since they miss it: that is one disruption, no crash. */
static void test_crashes_that_follow_a_disruption_do_not_count(void)
{
    struct cluster c;
    cluster_init(&c, 2, 1, 1);
    seconds(&c, 4);
    for (uint32_t round = 0; round < 10; round++) {
        c.pods[0].seen.state = OP_TERMINATING;
        c.pods[0].until_ns = c.w.now + LEAVING_NS;
        c.pods[1].seen.state = OP_ENDED;
        c.pods[1].seen.code = 1;
        c.pods[1].seen.since_ns = c.w.now;
        seconds(&c, 20);
        CU_ASSERT_EQUAL_FATAL(c.w.plan.running, 1);
    }
    CU_ASSERT_EQUAL(op_planner_given_up(c.w.planner, OP_LEARNER, 0), OP_REASON_NONE);
    world_release(&c.w);
}

/* --- starts and ends --- */

static void test_pods_may_end_in_order_one_after_the_other(void)
{
    struct cluster c;
    cluster_init(&c, 2, 1, 1);
    seconds(&c, 4);
    struct pod *pod = pod_of(&c, 0);
    pod->seen.state = OP_ENDED;
    pod->seen.end = OP_END_EXIT;
    pod->seen.since_ns = c.w.now;
    seconds(&c, 19);
    CU_ASSERT_EQUAL(c.removals, 0); /* It may still write a checkpoint. */
    seconds(&c, 2);
    CU_ASSERT_EQUAL(c.removals, 1);
    world_release(&c.w);
}

static void test_a_refused_pod_takes_the_others_back(void)
{
    struct cluster c;
    cluster_init(&c, 3, 1, 1);
    c.refused_rank = 2;
    seconds(&c, 30);
    CU_ASSERT(c.starts > 1 && c.starts < 8);
    c.refused_rank = UINT32_MAX;
    seconds(&c, 20);
    CU_ASSERT_EQUAL(c.w.plan.running, 1);
    CU_ASSERT_EQUAL(c.count, 3);
    world_release(&c.w);
}

static void test_a_new_planner_takes_over_whole_learners_only(void)
{
    struct cluster c;
    cluster_init(&c, 2, 2, 2);
    seconds(&c, 4);
    op_planner_free(c.w.planner);
    CU_ASSERT_EQUAL_FATAL(op_planner_new(&c.w.planner, NULL), DL_OK);
    seconds(&c, 40);
    CU_ASSERT_EQUAL(c.starts, 2);
    CU_ASSERT_EQUAL(c.w.plan.running, 2);
    /* A pod goes while nobody looks. */
    op_planner_free(c.w.planner);
    CU_ASSERT_EQUAL_FATAL(op_planner_new(&c.w.planner, NULL), DL_OK);
    drop(&c, (uint32_t)(pod_of(&c, 1) - c.pods));
    seconds(&c, 10);
    CU_ASSERT_EQUAL(c.starts, 3);
    CU_ASSERT_EQUAL(count_pods(&c, 0, 1, OP_RUNNING), 2);
    CU_ASSERT_EQUAL(count_pods(&c, 1, 2, OP_RUNNING), 2);
    world_release(&c.w);
}

/* --- room --- */

static void test_half_a_learner_is_withdrawn_and_tried_again(void)
{
    struct cluster c;
    cluster_init(&c, 2, 2, 2);
    c.room = 3;
    seconds(&c, 30);
    CU_ASSERT_EQUAL(c.count, 4);
    CU_ASSERT_EQUAL(c.w.plan.running, 1);
    seconds(&c, 40);
    CU_ASSERT_EQUAL(c.count, 2); /* What it held is free for others. */
    CU_ASSERT_EQUAL(c.starts, 2);
    seconds(&c, 100);
    CU_ASSERT_EQUAL(c.starts, 3);
    seconds(&c, 60);
    c.room = 4;
    c.w.wanted.capacity_changes++;
    seconds(&c, 10);
    CU_ASSERT_EQUAL(c.starts, 4);
    CU_ASSERT_EQUAL(c.w.plan.running, 2);
    world_release(&c.w);
}

static void test_half_a_learner_leaves_the_zone_once_and_at_once(void)
{
    struct cluster c;
    cluster_init(&c, 2, 2, 2);
    c.w.wanted.pools[0].is_tied_to_zone = true;
    c.w.wanted.limits.settle_ns = 15 * S;
    c.room = 3;
    seconds(&c, 10);
    CU_ASSERT_EQUAL(c.starts, 2);
    seconds(&c, 20);
    CU_ASSERT_EQUAL(c.starts, 3);
    seconds(&c, 60); /* Without the preference, it waits and backs off as any other. */
    CU_ASSERT(c.starts == 3 && c.count == 2 && c.w.plan.running == 1);
    world_release(&c.w);
}

static void test_a_learner_without_any_room_waits(void)
{
    struct cluster c;
    cluster_init(&c, 2, 2, 2);
    c.room = 2;
    seconds(&c, 600);
    CU_ASSERT_EQUAL(c.starts, 2);
    c.room = 4;
    seconds(&c, 5);
    CU_ASSERT_EQUAL(c.w.plan.running, 2);
    world_release(&c.w);
}

static void test_scaling_moves_whole_learners(void)
{
    struct cluster c;
    cluster_init(&c, 2, 2, 4);
    seconds(&c, 4);
    c.w.wanted.pools[0].replicas = 3;
    seconds(&c, 4);
    CU_ASSERT_EQUAL(c.count, 6);
    CU_ASSERT_EQUAL(c.w.plan.running, 3);
    pod_of(&c, 0)->seen.behind = 7; /* One pod's word counts for all of them. */
    c.w.wanted.pools[0].replicas = 1;
    seconds(&c, 5);
    CU_ASSERT_EQUAL(c.count, 2);
    CU_ASSERT_EQUAL(count_pods(&c, 1, 1, OP_RUNNING), 2);
    c.w.wanted.suspend = true;
    second(&c);
    CU_ASSERT_EQUAL(c.w.plan.phase, OP_JOB_SUSPENDING);
    seconds(&c, 4);
    CU_ASSERT_EQUAL(c.w.plan.phase, OP_JOB_SUSPENDED);
    CU_ASSERT_EQUAL(c.count, 0);
    c.w.wanted.suspend = false;
    seconds(&c, 4);
    CU_ASSERT_EQUAL(c.w.plan.running, 1);
    world_release(&c.w);
}

static void test_scavenged_learners_come_and_go_whole(void)
{
    struct cluster c;
    cluster_init(&c, 2, 1, 8);
    c.w.wanted.pools[0].scavenges = true;
    c.w.wanted.pools[0].scavenge_max = 4;
    c.w.wanted.pools[0].pending_ns = c.w.wanted.pools[0].cooldown_ns = 5 * S;
    c.room = 5;
    seconds(&c, 60);
    CU_ASSERT_EQUAL(c.w.plan.running, 2);
    seconds(&c, 60);
    CU_ASSERT_EQUAL(count_pods(&c, 0, 1, OP_RUNNING) + count_pods(&c, 1, 1, OP_RUNNING), 4);
    CU_ASSERT_EQUAL(c.w.plan.running, 2);
    world_release(&c.w);
}

/* --- anything at any time --- */

static uint32_t next_random(uint64_t *state)
{
    *state = *state * UINT64_C(6364136223846793005) + UINT64_C(1442695040888963407);
    return (uint32_t)(*state >> 33);
}

struct gang { /* What the pods of one incarnation are, taken together. */
    uint32_t living, placed;
    uint32_t hurt; /* They ended, leave, or are lost. */
};

static struct gang gang_of(const struct cluster *c, uint32_t id, uint64_t incarnation)
{
    struct gang gang = {0};
    for (uint32_t i = 0; i < c->count; i++) {
        const struct op_instance *it = &c->pods[i].seen;
        if (it->id == id && it->incarnation == incarnation) {
            bool is_hurt = it->state == OP_ENDED || it->state == OP_LOST || it->state == OP_TERMINATING;
            gang.hurt += is_hurt ? 1 : 0;
            gang.living += is_hurt ? 0 : 1;
            gang.placed += is_placed(&c->pods[i]) ? 1 : 0;
        }
    }
    return gang;
}

/* Whether all learners that were whole before the planner looked are so afterwards. */
static bool are_survivors_untouched(struct cluster *c, const struct pod *before, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        struct cluster was = {.count = count};
        memcpy(was.pods, before, count * sizeof *before);
        const struct op_instance *it = &before[i].seen;
        struct gang then = gang_of(&was, it->id, it->incarnation), now = gang_of(c, it->id, it->incarnation);
        if (then.living == c->size && then.placed == c->size) {
            if (now.living != c->size) {
                return false;
            }
        }
    }
    return true;
}

/* Whether no learner holds room for some of its pods for too long, and there are no more learners than the maximum. */
static bool is_within_bounds(const struct cluster *c, int64_t half_since[16])
{
    uint32_t learners = 0;
    for (uint32_t id = 0; id < 16; id++) {
        bool is_there = false, is_half = false;
        for (uint32_t i = 0; i < c->count; i++) {
            const struct op_instance *it = &c->pods[i].seen;
            if (it->id == id && is_up(&c->pods[i])) {
                struct gang gang = gang_of(c, id, it->incarnation);
                is_there = true;
                is_half = is_half || (gang.placed > 0 && gang.placed < c->size);
            }
        }
        learners += is_there ? 1 : 0;
        half_since[id] = !is_half ? 0 : (half_since[id] != 0 ? half_since[id] : c->w.now);
        int64_t bound_ns = c->w.wanted.pools[0].gang_pending_ns + LEAVING_NS + 2 * S;
        if (half_since[id] != 0 && c->w.now - half_since[id] > bound_ns) {
            return false;
        }
    }
    return learners <= c->w.wanted.learners_max;
}

static void strike_at_random(struct cluster *c, uint64_t *random)
{
    for (uint32_t i = 0; i < c->count; i++) {
        struct pod *pod = &c->pods[i];
        if (pod->seen.state == OP_LOST && next_random(random) % 20 == 0) {
            /* The node is back: what was deleted meanwhile goes, the others are as they were. */
            pod->seen.state = pod->is_deleted ? OP_TERMINATING : OP_RUNNING;
            pod->until_ns = c->w.now;
        } else if (is_placed(pod) && pod->seen.state != OP_TERMINATING && next_random(random) % 150 == 0) {
            const struct fault_row *row = &fault_rows[next_random(random) % (sizeof fault_rows / sizeof fault_rows[0])];
            strike(c, pod->seen.id, row);
        }
    }
    c->room = next_random(random) % 50 == 0 ? 4 + next_random(random) % 12 : c->room;
}

static void test_any_faults_in_any_order(void)
{
    uint32_t starts = 0;
    for (uint64_t seed = 1; seed <= 40; seed++) {
        struct cluster c;
        int64_t half_since[16] = {0};
        uint64_t random = seed;
        cluster_init(&c, (uint32_t)(2 + seed % 3), 3, 4);
        c.w.wanted.limits.learner_crashes_max = 1000000;
        for (int i = 0; i < 1500; i++) {
            struct pod before[PODS_MAX];
            strike_at_random(&c, &random);
            c.w.now += S;
            run_nodes(&c);
            uint32_t count = c.count;
            memcpy(before, c.pods, count * sizeof *before);
            c.w.now -= S; /* `second` adds it again, and nothing is due in between. */
            second(&c);
            bool is_untouched = are_survivors_untouched(&c, before, count), is_bound = is_within_bounds(&c, half_since);
            if (!is_untouched || !is_bound) {
                printf("\nseed %" PRIu64 ", second %d: survivors untouched %d, within bounds %d\n", seed, i,
                       is_untouched, is_bound);
                CU_FAIL_FATAL("an invariant does not hold");
            }
        }
        starts += c.starts;
        /* Faults stop, and there is room: everybody runs soon. */
        for (uint32_t i = 0; i < c.count; i++) {
            c.pods[i].seen.state = c.pods[i].seen.state == OP_LOST ? OP_TERMINATING : c.pods[i].seen.state;
        }
        c.room = PODS_MAX;
        c.w.wanted.capacity_changes++;
        seconds(&c, 40);
        CU_ASSERT_EQUAL(c.w.plan.running, 3);
        CU_ASSERT_EQUAL(c.count, 3 * c.size);
        world_release(&c.w);
    }
    CU_ASSERT(starts > 1000);
}

UNIT_MAIN("plan_gangs", {"one fault", test_one_fault_replaces_the_whole_learner_and_nobody_else},
          {"crashes after a disruption", test_crashes_that_follow_a_disruption_do_not_count},
          {"pods end in order", test_pods_may_end_in_order_one_after_the_other},
          {"a refused pod", test_a_refused_pod_takes_the_others_back},
          {"a new planner", test_a_new_planner_takes_over_whole_learners_only},
          {"half a learner", test_half_a_learner_is_withdrawn_and_tried_again},
          {"half a learner leaves the zone once and at once", test_half_a_learner_leaves_the_zone_once_and_at_once},
          {"no room at all", test_a_learner_without_any_room_waits}, {"scaling", test_scaling_moves_whole_learners},
          {"scavenging", test_scavenged_learners_come_and_go_whole}, {"any faults", test_any_faults_in_any_order})
