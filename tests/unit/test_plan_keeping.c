/* Tests that every planned stop waits for the optimizer state while its upload advances, and no longer. */
#include "common/wire/wire.h"
#include "tests/unit/plan_rig.h"

enum stop { SUSPEND, SCALE_TO_ZERO, ROLL_OUT, STOP, SUCCEED, STOP_COUNT };

static bool runs(struct world *w, enum op_kind kind, uint32_t id)
{
    const struct op_instance *it = world_find(w, kind, id);
    return it != NULL && it->state == OP_RUNNING;
}

/* Returns whether a plan has reported a loss. */
static bool pass(struct world *w, int seconds)
{
    bool is_lost = false;
    for (int i = 0; i < seconds; i += 5) {
        w->now += 5 * S;
        world_step(w);
        is_lost = is_lost || w->plan.state_loss != NULL;
    }
    return is_lost;
}

static void begin(struct world *w, enum stop stop, enum dl_keeping_phase phase)
{
    uint32_t learners = stop == ROLL_OUT ? 1 : 2;
    world_init(w, 1, learners, learners);
    w->wanted.evaluator = false;
    w->wanted.rolls = true;
    w->wanted.quorum = 1;
    w->wanted.limits.grace_ns = 0;
    w->wanted.limits.linger_ns = 60 * S;
    w->progress.keeping = (struct dl_keeping){.known = true, .phase = phase, .bytes = 1000};
    pass(w, 10);
    w->wanted.suspend = stop == SUSPEND;
    w->wanted.pools[0].replicas = stop == SCALE_TO_ZERO ? 0 : learners;
    world_get(w, OP_LEARNER, 0)->is_edited = stop == ROLL_OUT;
    w->progress.result = stop == STOP ? DL_STOP_REQUESTED : stop == SUCCEED ? DL_STOP_SUCCEEDED : -1;
}

static void upload(struct world *w, int seconds)
{
    world_get(w, OP_LEARNER, 0)->connected = false;
    w->progress.keeping.phase = DL_KEEPING_STORING;
    for (int i = 0; i < seconds; i += 10) {
        w->progress.keeping.stored++;
        CU_ASSERT_FALSE(pass(w, 10));
    }
}

static void test_an_hour_of_progress_is_waited_for(void)
{
    for (enum stop stop = 0; stop < STOP_COUNT; stop++) {
        struct world w;
        begin(&w, stop, DL_KEEPING_READY);
        pass(&w, 10);
        CU_ASSERT_EQUAL(w.keeps > 0, stop < STOP);
        upload(&w, 1800);
        const struct op_progress heard = w.progress;
        char *saved = planner_save(w.planner, &w.wanted);
        planner_restart(&w.planner, &w.wanted, saved);
        free(saved);
        w.progress = (struct op_progress){.result = -1, .is_keeping_unknown = true};
        pass(&w, 5);
        w.progress = heard;
        upload(&w, 1800);
        CU_ASSERT(runs(&w, OP_LEARNER, 0) && runs(&w, OP_SYNCER, 0) && !runs(&w, OP_LEARNER, 1));
        CU_ASSERT_STRING_EQUAL(w.plan.message, "learner 0 is storing the optimizer state: 36%");
        w.progress.keeping.phase = DL_KEEPING_STORED;
        CU_ASSERT(!pass(&w, stop == SUCCEED ? 60 : 10) && runs(&w, OP_LEARNER, 0));
        CU_ASSERT(!pass(&w, 20) && !runs(&w, OP_LEARNER, 0) && runs(&w, OP_SYNCER, 0));
        world_release(&w);
    }
}

static void test_a_rollback_waits_for_no_upload(void)
{
    for (int is_under_way = 0; is_under_way < 2; is_under_way++) {
        struct world w;
        begin(&w, SUSPEND, DL_KEEPING_READY);
        if (is_under_way) {
            pass(&w, 10);
            upload(&w, 100);
        }
        w.wanted.rolls_back = true;
        CU_ASSERT(!pass(&w, 5) && w.keeps == 0 && !runs(&w, OP_LEARNER, 0));
        world_release(&w);
    }
}

static void test_a_stalled_upload_is_given_up(void)
{
    for (enum stop stop = 0; stop < STOP_COUNT; stop++) {
        struct world w;
        begin(&w, stop, DL_KEEPING_READY);
        pass(&w, 10);
        upload(&w, 100);
        CU_ASSERT(pass(&w, 125) && !runs(&w, OP_LEARNER, 0));
        world_release(&w);
    }
}

static void test_lack_of_room_is_reported_and_halts_only_a_rollout(void)
{
    for (enum stop stop = 0; stop < STOP; stop++) {
        struct world w;
        begin(&w, stop, DL_KEEPING_NO_ROOM);
        if (stop == ROLL_OUT) {
            CU_ASSERT(!pass(&w, 3600) && runs(&w, OP_LEARNER, 0) && w.plan.rollout.wait == OP_ROLLOUT_NO_STORAGE);
            w.wanted.acceptance = 1;
        }
        CU_ASSERT(pass(&w, 10) && !runs(&w, OP_LEARNER, 0));
        world_release(&w);
    }
}

static void test_nobody_is_asked_who_has_an_heir_or_unmerged_work(void)
{
    struct world w;
    begin(&w, SCALE_TO_ZERO, DL_KEEPING_READY);
    w.wanted.pools[0].replicas = w.progress.keeping.learner = 1;
    CU_ASSERT(!pass(&w, 5) && w.keeps == 0 && !runs(&w, OP_LEARNER, 1));
    w.progress.keeping.learner = 0;
    w.wanted.suspend = w.wanted.holds_work = true;
    CU_ASSERT(!pass(&w, 300) && w.keeps == 0 && runs(&w, OP_LEARNER, 0));
    world_release(&w);
}

static void test_a_learner_without_the_state_is_no_heir(void)
{
    struct world w;
    begin(&w, SCALE_TO_ZERO, DL_KEEPING_READY);
    w.wanted.pools[0].replicas = w.progress.keeping.learner = 1;
    world_get(&w, OP_LEARNER, 0)->lacks_state = true;
    CU_ASSERT(!pass(&w, 60) && w.keeps > 0 && runs(&w, OP_LEARNER, 1));
    world_get(&w, OP_LEARNER, 0)->lacks_state = false;
    CU_ASSERT(!pass(&w, 5) && !runs(&w, OP_LEARNER, 1));
    world_release(&w);
}

/* The keeper is named or not, as after a restart of the syncer. Only a rollout waits for more than an hour. */
static void test_an_evaluation_is_waited_for(void)
{
    for (int i = 0; i < 2 * STOP; i++) {
        struct world w;
        begin(&w, (enum stop)(i / 2), DL_KEEPING_READY);
        w.progress.keeping.phase = i % 2 == 0 ? DL_KEEPING_READY : DL_KEEPING_NONE;
        world_get(&w, OP_LEARNER, 0)->is_paused = true;
        if (i / 2 != ROLL_OUT) {
            world_get(&w, OP_LEARNER, 1)->lacks_state = true;
        }
        CU_ASSERT(!pass(&w, 3500) && runs(&w, OP_LEARNER, 0));
        CU_ASSERT(pass(&w, 300) == (i / 2 != ROLL_OUT) && runs(&w, OP_LEARNER, 0) == (i / 2 == ROLL_OUT));
        world_release(&w);
    }
}

static void test_an_only_learner_stores_the_state_before_it_grows(void)
{
    struct world w;
    world_init(&w, 1, 1, 1);
    w.wanted.evaluator = false;
    w.wanted.pools[0].sizes = (struct op_sizes){.min = 1, .max = 2, .step = 1};
    w.wanted.pools[0].gang_pending_ns = 600 * S;
    w.progress.keeping = (struct dl_keeping){.known = true, .phase = DL_KEEPING_READY, .bytes = 1000};
    pass(&w, 10);
    struct op_instance *learner = world_get(&w, OP_LEARNER, 0);
    uint64_t incarnation = learner->incarnation;
    learner->size = 1;
    learner->room = 2;
    CU_ASSERT(!pass(&w, 100) && w.keeps > 0 && runs(&w, OP_LEARNER, 0));
    CU_ASSERT_EQUAL(world_get(&w, OP_LEARNER, 0)->incarnation, incarnation);
    world_release(&w);
}

static void test_one_stopped_shard_stops_the_others(void)
{
    struct world w;
    begin(&w, STOP_COUNT, DL_KEEPING_READY);
    w.progress.stopped = w.progress.finishing = true;
    pass(&w, 5);
    CU_ASSERT(w.stop_jobs > 0 && w.plan.reason == OP_REASON_STOP_REQUESTED);
    world_release(&w);
}

UNIT_MAIN("plan_keeping", {"an hour of progress is waited for", test_an_hour_of_progress_is_waited_for},
          {"a rollback waits for no upload", test_a_rollback_waits_for_no_upload},
          {"a stalled upload is given up", test_a_stalled_upload_is_given_up},
          {"lack of room is reported, and halts only a rollout",
           test_lack_of_room_is_reported_and_halts_only_a_rollout},
          {"a learner without the state is no heir", test_a_learner_without_the_state_is_no_heir},
          {"an evaluation is waited for", test_an_evaluation_is_waited_for},
          {"an only learner stores the state before it grows", test_an_only_learner_stores_the_state_before_it_grows},
          {"nobody is asked who has an heir or unmerged work", test_nobody_is_asked_who_has_an_heir_or_unmerged_work},
          {"one stopped shard stops the others", test_one_stopped_shard_stops_the_others})
