/* Tests the work that overlaps the trainer's steps: what the link core allows meanwhile, and the background thread. */
#include "tests/unit/link_rig.h"
#include "worker/link/background.h"

static void pull_adaptive(uint64_t base)
{
    make_pull(&in, 0, base, 10 * base);
    in.as.pull.flags = DL_PULL_ADAPTIVE;
    in.as.pull.codec = DL_CODEC_INT8;
    in.as.pull.min_base = base;
    say(0);
}

static void update_adaptive(uint64_t version, uint8_t flags)
{
    announce(0, 0, version, 10);
    in.as.update.flags = flags;
    say(0);
    CU_ASSERT_EQUAL_FATAL(deliver(0, 0), WK_PLACE_STORE);
}

/* Takes a step whose boundary defers work of this type, and returns that work. */
static struct wk_step defer(enum wk_step_type type)
{
    wk_link_on_step(link_, now, 100, 1.0f);
    CU_ASSERT_FATAL(next_step() == type && step_.later);
    const struct wk_step deferred = step_;
    wk_link_on_deferred(link_, &deferred);
    CU_ASSERT_EQUAL(boundary(), WK_STEP_GO);
    CU_ASSERT_TRUE(sends(0, DL_WIRE_META));
    return deferred;
}

static struct wk_step begin_encoding(void)
{
    begin(1);
    join(1);
    pull_adaptive(1);
    return defer(WK_STEP_SNAPSHOT);
}

static void begin_staging(void)
{
    begin_encoding();
    CU_ASSERT_EQUAL(train(), WK_STEP_GO);
    CU_ASSERT(sends(0, DL_WIRE_META) && next_act(0) == WK_ACT_NONE);
    wk_link_on_snapshot(link_, 0);
    expect_push(0, 0, 10, 1, 1); /* Without a boundary, and with the steps up to the snapshot. */
    update_adaptive(2, DL_UPDATE_REBASE);
    defer(WK_STEP_APPLY);
}

static void test_an_update_counts_once_it_is_placed(void)
{
    begin_staging();
    pull_adaptive(2);
    CU_ASSERT(train() == WK_STEP_GO && applied + snapshots == 0);
    wk_link_on_staged(link_, 0);
    CU_ASSERT_EQUAL(state_of(0).version, 1);
    CU_ASSERT(train() == WK_STEP_GO && applied == 1 && snapshots == 1);
    CU_ASSERT_TRUE(sends(0, DL_WIRE_META));
    expect_push(0, 0, 20, 2, 4); /* All steps since the first snapshot. */
    end();
}

static void test_nothing_overtakes_deferred_work(void)
{
    begin_staging();
    update_adaptive(3, DL_UPDATE_RESET);
    CU_ASSERT_EQUAL(train(), WK_STEP_YIELD);
    wk_link_on_staged(link_, 0);
    CU_ASSERT(boundary() == WK_STEP_GO && applied == 2 && state_of(0).version == 3);
    end();

    begin_staging();
    wk_link_leave(link_, now, true, "");
    CU_ASSERT_EQUAL(boundary(), WK_STEP_YIELD);
    end();

    begin_encoding();
    update_adaptive(2, DL_UPDATE_RESET);
    CU_ASSERT_EQUAL(train(), WK_STEP_YIELD);
    wk_link_on_snapshot(link_, 0);
    CU_ASSERT(next_step() == WK_STEP_APPLY && !step_.later); /* It overwrites, so further steps would be wasted. */
    end();
}

static int wait_for_task(void *context, uint32_t fragment)
{
    (void)fragment;
    return *(int *)context;
}

static int begin_task(void *context, const struct diloco_task *task)
{
    (void)context;
    CU_ASSERT(task->kind == DILOCO_TASK_PUSH && task->flags == DILOCO_TASK_OVERLAPS && task->codec == DILOCO_INT8);
    return DILOCO_COPYING;
}

static void test_the_thread_sends_only_complete_pushes(void)
{
    for (int answer = -1; answer <= 0; answer++) {
        static float *const nothing[TENSORS];
        const struct wk_step step = begin_encoding();
        struct wk_hub hub = {.lock = PTHREAD_MUTEX_INITIALIZER,
                             .changed = PTHREAD_COND_INITIALIZER,
                             .link = link_,
                             .store = wk_store_new(nothing, TENSORS),
                             .wake_fd = -1};
        const struct diloco_shards shards = {.context = &answer, .begin = begin_task, .wait = wait_for_task};
        wk_store_use_shards(hub.store, &shards, false);
        wk_store_prepare(hub.store, layout);
        CU_ASSERT(wk_store_snapshot(hub.store, &step, NULL) == DL_OK && wk_store_has_deferred(hub.store, &step));
        struct wk_background background = {.hub = NULL};
        pthread_mutex_lock(&hub.lock);
        wk_background_add(&background, &hub, &step);
        wk_background_drain(&background);
        CU_ASSERT_EQUAL(background.fault.rc, answer == 0 ? DL_OK : DL_EIO);
        CU_ASSERT_EQUAL(sends(0, DL_WIRE_PUSH), answer == 0);
        pthread_mutex_unlock(&hub.lock);
        wk_background_release(&background);
        wk_store_free(hub.store);
        end();
    }
}

static void test_a_sharded_learner_reads_its_base_copy_for_a_seed(void)
{
    is_sharded = true;
    begin(1);
    join(1);
    pull_flags(0, 0, 0, 1, DL_PULL_SEED);
    CU_ASSERT_EQUAL(next_act(0), WK_ACT_NONE);
    CU_ASSERT_EQUAL_FATAL(next_step(), WK_STEP_SEED);
    wk_link_on_seed(link_, 0);
    CU_ASSERT(sends(0, DL_WIRE_PUSH) && next_act(0) == WK_ACT_CHUNK && act.chunk.seed);
    CU_ASSERT_EQUAL(wk_link_on_chunk_sent(link_, now, 0), 0); /* Its memory is freed. */
    end();
    is_sharded = false;
}

static void test_a_backlog_pauses_input_while_it_is_applied(void)
{
    is_sharded = true;
    columns = WK_BACKLOG_BYTES / 4 / 100;
    begin(1);
    join(1);
    update(0, 0, 2, 1);
    update(0, 1, 2, 2);
    CU_ASSERT_FALSE(wk_link_pauses_input(link_, now));
    CU_ASSERT_EQUAL_FATAL(next_step(), WK_STEP_APPLY);
    now += 60 * SECOND;
    CU_ASSERT_TRUE(wk_link_pauses_input(link_, now));
    wk_link_tick(link_, now);
    CU_ASSERT_FALSE(wk_link_wants_close(link_, 0));
    wk_link_on_applied(link_, 0);
    CU_ASSERT(next_step() == WK_STEP_APPLY && !wk_link_pauses_input(link_, now));
    end();
    is_sharded = false;
    columns = 100;
}

static void test_a_download_goes_on_into_the_room_of_an_applied_fragment(void)
{
    is_sharded = true;
    columns = WK_BACKLOG_BYTES / 4 / 100;
    begin(1);
    join(1);
    update(0, 0, 2, 1);
    update(0, 1, 2, 2);
    CU_ASSERT_EQUAL_FATAL(next_step(), WK_STEP_APPLY);
    announce(0, 2, 2, 3);
    CU_ASSERT_FALSE(wk_link_pauses_input(link_, now));
    CU_ASSERT_EQUAL_FATAL(deliver(0, 2), WK_PLACE_STORE);
    CU_ASSERT_TRUE(wk_link_pauses_input(link_, now));
    end();
    is_sharded = false;
    columns = 100;
}

UNIT_MAIN("link_deferred", {"an update counts once it is placed", test_an_update_counts_once_it_is_placed},
          {"nothing overtakes deferred work", test_nothing_overtakes_deferred_work},
          {"the thread sends only complete pushes", test_the_thread_sends_only_complete_pushes},
          {"a sharded learner reads its base copy for a seed", test_a_sharded_learner_reads_its_base_copy_for_a_seed},
          {"a download goes on into the room of an applied fragment",
           test_a_download_goes_on_into_the_room_of_an_applied_fragment},
          {"a backlog pauses input while it is applied", test_a_backlog_pauses_input_while_it_is_applied})
