/* Tests the syncer's core in its special phases: the first state, interval warm-up, synchronous rounds, commits that
 * are delayed, and what it estimates. */
#include "common/spec/warmup.h"
#include "tests/unit/core_rig.h"

/* --- seeding ------------------------------------------------------------------------------------------------------ */

static void test_seeding_from_one_learner(void)
{
    struct rig *rig = rig_start(rig_spec());
    CU_ASSERT_EQUAL(rig_view(rig).phase, SY_WAITING_FOR_LEARNERS);
    rig_join(rig, 3);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_PULL), 4);
    CU_ASSERT_EQUAL(rig_view(rig).phase, SY_SEEDING);
    struct dl_wire_pull pulls[4];
    for (uint32_t p = 0; p < 4; p++) {
        pulls[p] = *rig_pull(rig, 0, p);
        CU_ASSERT_EQUAL(pulls[p].flags, DL_PULL_SEED);
        CU_ASSERT_EQUAL(pulls[p].version, 0);
    }
    rig_join(rig, 1);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_PULL), 0); /* One is enough. */
    struct dl_wire_push push = rig_push_of(rig, 1, 0, pulls[0].round);
    CU_ASSERT_EQUAL(rig_announce(rig, 1, &push), DL_VERDICT_UNKNOWN_ROUND);
    for (uint32_t p = 0; p < 4; p++) {
        CU_ASSERT_EQUAL(rig_push(rig, 0, p, pulls[p].round, 5), DL_VERDICT_ACCEPTED);
        CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_SEED_STORE), 1);
        CU_ASSERT_EQUAL(rig_action(rig, SY_ACT_SEED_STORE, 0)->version, 1);
        rig_commit(rig, p);
        CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_BROADCAST), p == 3 ? 4 : 0); /* All of it, or nothing. */
    }
    CU_ASSERT_EQUAL(rig_view(rig).phase, SY_TRAINING);
    CU_ASSERT_EQUAL(rig_view(rig).rounds_merged, 0);
    rig_free(rig);
}

/* The learner with the newest weights was elected. Another one seeds only if that stays away. */
static void test_a_takeover_waits_for_the_elected_seeder(void)
{
    for (int32_t last = 0; last < 2; last++) {
        struct rig *rig = rig_spec();
        const struct sy_core_config config = {
            .spec = rig->spec, .epoch = 7, .term = 1, .takeover = {.first_version = 1000, .seeder_nonce = 101}};
        uint32_t member;
        CU_ASSERT_EQUAL_FATAL(sy_core_new(&config, &rig->core, NULL), DL_OK);
        for (int32_t learner = 0; learner <= last; learner++) {
            rig->members[learner] = (struct rig_member){.version = {5, 5, 5, 5}};
            CU_ASSERT_EQUAL_FATAL(rig_rejoin(rig, (uint32_t)learner, learner, &member), DL_OK);
            CU_ASSERT_EQUAL(rig_pull(rig, member, 0) != NULL, learner == 1);
        }
        if (last == 0) {
            rig_tick(rig, (int64_t)(rig->spec->sync.timeout_seconds * 0.5e9));
            CU_ASSERT_PTR_NULL(rig_pull(rig, 0, 0));
            rig_meta(rig, 0);
            rig_tick(rig, (int64_t)(rig->spec->sync.timeout_seconds * 0.6e9));
            CU_ASSERT_PTR_NOT_NULL(rig_pull(rig, 0, 0));
        }
        rig_free(rig);
    }
}

static void test_lost_seeder_is_replaced_for_all_fragments(void)
{
    struct rig *rig = rig_start(rig_spec());
    struct dl_wire_pull pulls[4];
    rig_join(rig, 0);
    for (uint32_t p = 0; p < 4; p++) {
        pulls[p] = *rig_pull(rig, 0, p);
    }
    rig_join(rig, 1);
    rig_push(rig, 0, 2, pulls[2].round, 1);
    rig_commit(rig, 2);
    rig_push(rig, 0, 1, pulls[1].round, 1); /* Being stored when the seeder is lost. */
    sy_core_on_leave(rig->core, rig->now_ns, 0, SY_LEAVE_LOST);
    rig_event(rig);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_PULL), 0); /* Not before that is done. */
    rig_commit(rig, 1);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_PULL), 4);
    for (uint32_t p = 0; p < 4; p++) {
        const struct dl_wire_pull *pull = rig_pull(rig, 1, p);
        CU_ASSERT_PTR_NOT_NULL_FATAL(pull);
        pulls[p] = *pull;
        CU_ASSERT_EQUAL(pulls[p].version, p == 1 || p == 2 ? 1 : 0);
    }
    rig_push(rig, 1, 0, pulls[0].round, 1);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_SEED_STORE), 0); /* First those that hold the lost one's state. */
    rig_push(rig, 1, 3, pulls[3].round, 1);
    rig_push(rig, 1, 1, pulls[1].round, 1);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_SEED_STORE), 1);
    CU_ASSERT_EQUAL(rig_action(rig, SY_ACT_SEED_STORE, 0)->version, 2);
    rig_push(rig, 1, 2, pulls[2].round, 1);
    rig_commit(rig, 1);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_SEED_STORE), 0);
    rig_commit(rig, 2);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_SEED_STORE), 2);
    rig_commit(rig, 0);
    rig_commit(rig, 3);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_BROADCAST), 4);
    CU_ASSERT_EQUAL(rig_version(rig, 1), 2);
    CU_ASSERT_EQUAL(rig_version(rig, 0), 1);
    rig_free(rig);
}

static void test_seeder_that_stands_still_is_replaced(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.join_timeout_seconds = 20;
    rig->spec->sync.timeout_seconds = 1000;
    rig_start(rig);
    rig_join(rig, 0);
    rig_tick(rig, 100 * RIG_SECOND);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_PULL), 0); /* Nobody else is there. */
    rig_join(rig, 1);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_PULL), 4);
    CU_ASSERT_PTR_NOT_NULL(rig_pull(rig, 1, 0));
    rig_tick(rig, 10 * RIG_SECOND); /* Half of joinTimeoutSeconds: it is the first one's turn again. */
    CU_ASSERT_PTR_NOT_NULL(rig_pull(rig, 0, 0));
    rig_free(rig);
}

/* By default it takes half a minute, not half of what learners wait for their first state: silence, and
 * values that are none. */
static void test_a_useless_seeder_holds_nobody_up(void)
{
    for (int says_nonsense = 0; says_nonsense < 2; says_nonsense++) {
        struct rig *rig = rig_start(rig_spec());
        rig_join(rig, 0);
        uint64_t round = rig_pull(rig, 0, 2)->round;
        rig_join(rig, 1);
        int64_t begun_ns = rig->now_ns;
        while (rig_pull(rig, 1, 0) == NULL) {
            if (says_nonsense != 0) {
                (void)rig_push(rig, 0, 2, round, (double)NAN);
            }
            rig->now_ns += RIG_SECOND;
            sy_core_on_heard(rig->core, rig->now_ns, 0);
            sy_core_on_heard(rig->core, rig->now_ns, 1);
            rig_event(rig);
            rig_tick(rig, 0);
            CU_ASSERT_FATAL(rig->now_ns - begun_ns < 60 * RIG_SECOND);
        }
        CU_ASSERT(rig->now_ns - begun_ns >= 30 * RIG_SECOND);
        CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_SEED_STORE), 0);
        rig_free(rig);
    }
}

/* A lone learner has brought its first state, which waits 10 s for a second one. */
static void hold_first_state(struct rig *rig)
{
    const struct sy_core_config config = {.spec = rig->spec, .epoch = 7, .first_state_ns = 10 * RIG_SECOND};
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(sy_core_new(&config, &rig->core, &err), DL_OK);
    rig_join(rig, 0);
    for (uint32_t p = 0; p < 4; p++) {
        CU_ASSERT_EQUAL(rig_push(rig, 0, p, p + 1, 1), DL_VERDICT_ACCEPTED);
        CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_SEED_STORE), 0);
    }
}

/* In a job of three learners or more the first one settles nothing alone, for a while. */
static void test_the_first_state_waits_for_a_second_learner(void)
{
    for (int comes = 0; comes < 2; comes++) {
        struct rig *rig = rig_spec();
        hold_first_state(rig);
        if (comes != 0) {
            rig_join(rig, 1);
        } else {
            int64_t until_ns = rig->now_ns + 10 * RIG_SECOND;
            CU_ASSERT_EQUAL(sy_core_next_deadline(rig->core), until_ns);
            rig->now_ns = until_ns + 1; /* A heartbeat comes before the tick, which is due all the same. */
            sy_core_on_heard(rig->core, rig->now_ns, 0);
            CU_ASSERT_EQUAL(sy_core_next_deadline(rig->core), until_ns);
            rig_tick(rig, 1);
        }
        CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_SEED_STORE), 4);
        rig_free(rig);
    }
}

/* Where most learners may be strangers, the job begins with those of its owner. */
static void test_an_open_job_begins_with_learner_0(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.trust = DL_TRUST_OPEN;
    rig_start(rig);
    rig_join(rig, 2);
    rig_join(rig, 1);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_PULL), 0);
    struct sy_core_view view;
    sy_core_view(rig->core, rig->now_ns, &view);
    CU_ASSERT_EQUAL(view.phase, SY_WAITING_FOR_LEARNERS);
    CU_ASSERT_PTR_NOT_NULL(strstr(view.message, "begins with what learner 0 brings"));
    uint32_t owner = rig_join(rig, 0);
    for (uint32_t p = 0; p < 4; p++) {
        CU_ASSERT_PTR_NOT_NULL_FATAL(rig_pull(rig, owner, p));
    }
    rig_free(rig);
}

/* The wait for the seeder is over before that for a second learner, and does not hide its end. */
static void test_a_wait_that_is_over_hides_no_later_one(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.timeout_seconds = 3;
    hold_first_state(rig);
    int64_t until_ns = rig->now_ns + 10 * RIG_SECOND;
    rig->now_ns += 8 * RIG_SECOND;
    sy_core_on_heard(rig->core, rig->now_ns, 0);
    rig_tick(rig, 0);
    CU_ASSERT_EQUAL(sy_core_next_deadline(rig->core), until_ns);
    rig_free(rig);
}

/* A first state that cannot be the job's costs no time: the next learner is asked at once. */
static void test_a_wrong_first_state_is_replaced_at_once(void)
{
    struct rig *rig = rig_start(rig_spec());
    rig_join(rig, 0);
    uint64_t round = rig_pull(rig, 0, 2)->round;
    rig_join(rig, 1);
    struct dl_wire_push push = rig_push_of(rig, 0, 2, round);
    CU_ASSERT_EQUAL(rig_announce(rig, 0, &push), DL_VERDICT_ACCEPTED);
    sy_core_on_push_received(rig->core, rig->now_ns, 0, round, 2, true,
                             (struct sy_measured){.norm = 1, .is_no_start = true});
    rig_event(rig);
    CU_ASSERT_PTR_NOT_NULL(rig_pull(rig, 1, 2));
    rig_free(rig);
}

static void test_damaged_seed_is_asked_for_again(void)
{
    struct rig *rig = rig_start(rig_spec());
    rig_join(rig, 0);
    struct dl_wire_pull pull = *rig_pull(rig, 0, 2);
    struct dl_wire_push push = rig_push_of(rig, 0, 2, pull.round);
    rig_announce(rig, 0, &push);
    sy_core_on_push_received(rig->core, rig->now_ns, 0, pull.round, 2, false, (struct sy_measured){.norm = 1});
    rig_event(rig);
    CU_ASSERT_EQUAL(rig_result(rig, 0), DL_VERDICT_CHECKSUM);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_SEED_STORE), 0);
    rig->now_ns = sy_core_next_deadline(rig->core);
    rig_tick(rig, 0);
    CU_ASSERT_PTR_NOT_NULL(rig_pull(rig, 0, 2));
    CU_ASSERT_EQUAL(rig_push(rig, 0, 2, pull.round, 1), DL_VERDICT_ACCEPTED);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_SEED_STORE), 1);
    rig_free(rig);
}

/* --- warm-up ------------------------------------------------------------------------------------------------------ */

static struct rig *warm_rig(uint32_t learners)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.warmup.steps = 6;
    rig->spec->sync.warmup.interval = 2;
    rig->spec->sync.warmup.quorum = (struct dl_count_or_percent){.value = 75, .is_percent = true};
    rig->spec->sync.grace.mode = DL_GRACE_ADAPTIVE;
    rig->spec->sync.grace.margin = 0.5;
    rig->spec->sync.grace.max_seconds = 5;
    rig_start(rig);
    rig_seed(rig, learners);
    return rig;
}

static void warm_sync(struct rig *rig, uint32_t learners, uint32_t pulls_within)
{
    rig->now_ns += rig->step_ns;
    for (uint32_t n = 0; n < learners; n++) {
        rig_step(rig, n);
        CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_PULL), 0);
    }
    rig->now_ns += rig->step_ns;
    uint64_t rounds[4] = {0};
    uint32_t opened_at = 99;
    for (uint32_t n = 0; n < learners; n++) {
        rig_step(rig, n);
        for (uint32_t p = 0; p < 4; p++) {
            for (uint32_t m = 0; m < learners; m++) {
                const struct dl_wire_pull *pull = rig_pull(rig, m, p);
                if (pull != NULL) {
                    opened_at = opened_at == 99 ? n : opened_at;
                    rounds[p] = pull->round;
                    CU_ASSERT_EQUAL(pull->flags, DL_PULL_WARMUP);
                    CU_ASSERT_EQUAL(pull->pull_within_steps, pulls_within);
                    CU_ASSERT_EQUAL(pull->update_within_steps, 0);
                    CU_ASSERT(pull->wait_ms > 0 && pull->wait_ms <= 15000);
                }
            }
        }
    }
    CU_ASSERT_EQUAL(opened_at, 2); /* The third of four is 75 %. */
    for (uint32_t p = 0; p < 4; p++) {
        for (uint32_t n = 0; n < learners; n++) {
            CU_ASSERT_EQUAL(rig_push(rig, n, p, rounds[p], 1), DL_VERDICT_ACCEPTED);
            CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_MERGE), n == learners - 1 ? 1 : 0);
        }
        rig_commit(rig, p);
    }
    for (uint32_t n = 0; n < learners; n++) {
        for (uint32_t p = 0; p < 4; p++) {
            rig_apply(rig, n, p);
        }
        rig_meta(rig, n);
    }
}

static void test_warmup_syncs_all_fragments_every_interval(void)
{
    struct rig *rig = warm_rig(4);
    CU_ASSERT_EQUAL(rig_view(rig).phase, SY_WARMUP);
    warm_sync(rig, 4, 2);
    warm_sync(rig, 4, DL_UNBOUNDED); /* The next step reaches warmup.steps: no further warm-up pull comes. */
    rig_step(rig, 0);
    rig_step(rig, 0);
    CU_ASSERT_EQUAL(rig_view(rig).phase, SY_TRAINING);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_PULL), 4); /* From here on one fragment every H / 4 steps, of all four. */
    CU_ASSERT_PTR_NOT_NULL(rig_pull(rig, 3, rig_action(rig, SY_ACT_PULL, 0)->fragment));
    CU_ASSERT_EQUAL(rig_action(rig, SY_ACT_PULL, 0)->as.pull.flags, 0);
    CU_ASSERT_EQUAL(rig_action(rig, SY_ACT_PULL, 0)->as.pull.pull_within_steps, DL_UNBOUNDED);
    rig_free(rig);
}

/* The others go on without a learner that is much slower or stands still, after the stall bound at the latest. */
static void test_warmup_waits_for_nobody_long(void)
{
    struct rig *rig = warm_rig(2); /* 75 % of 2: both. */
    rig->now_ns += rig->step_ns;
    rig_step(rig, 0);
    rig_step(rig, 1);
    rig->now_ns += rig->step_ns;
    rig_step(rig, 0);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_PULL), 0); /* The other one stands still from here on. */
    int64_t begin_ns = rig->now_ns;
    while (rig_count(rig, SY_ACT_PULL) == 0 && rig->now_ns < begin_ns + 10 * RIG_SECOND) {
        rig->now_ns = sy_core_next_deadline(rig->core);
        rig_tick(rig, 0);
    }
    CU_ASSERT(rig->now_ns - begin_ns <= 4 * rig->step_ns); /* Two intervals. */
    uint64_t rounds[4];
    for (uint32_t p = 0; p < 4; p++) {
        CU_ASSERT_PTR_NOT_NULL_FATAL(rig_pull(rig, 0, p));
        rounds[p] = rig_pull(rig, 0, p)->round;
    }
    begin_ns = rig->now_ns;
    for (uint32_t p = 0; p < 4; p++) {
        rig_push(rig, 0, p, rounds[p], 1);
    }
    uint32_t merges = rig_count(rig, SY_ACT_MERGE);
    while (merges < 4 && rig->now_ns < begin_ns + 10 * RIG_SECOND) {
        rig->now_ns = sy_core_next_deadline(rig->core);
        rig_tick(rig, 0);
        merges += rig_count(rig, SY_ACT_MERGE);
    }
    CU_ASSERT_EQUAL(merges, 4);
    CU_ASSERT(rig->now_ns - begin_ns <= 5 * rig->step_ns + RIG_SECOND / 10);
    rig_free(rig);
}

/* One of three says at every turn that it is there, and makes no step: the others are merged all the same. */
static void test_warmup_waits_for_nobody_who_only_talks(void)
{
    struct rig *rig = warm_rig(3); /* 75 % of 3: all. */
    uint32_t merges = 0;
    for (uint32_t i = 0; i < 100; i++) {
        rig_tick(rig, rig->step_ns / 2);
        merges += rig_count(rig, SY_ACT_MERGE);
        for (uint32_t n = 0; n < 3; n++) {
            const struct rig_member *one = &rig->members[n];
            bool waits = one->pull_by > 0 && one->step >= one->pull_by;
            (n < 2 && i % 2 == 0 && !waits ? rig_step : rig_meta)(rig, n);
            merges += rig_count(rig, SY_ACT_MERGE);
        }
        for (uint32_t p = 0; p < 4; p++) {
            struct sy_fragment_view view;
            CU_ASSERT_TRUE_FATAL(sy_core_fragment(rig->core, p, &view));
            for (uint32_t n = 0; n < 2 && view.round_open; n++) {
                (void)rig_push(rig, n, p, view.open_round, 1);
                merges += rig_count(rig, SY_ACT_MERGE);
            }
        }
    }
    CU_ASSERT_EQUAL(merges, 4); /* None of them is committed. */
    rig_free(rig);
}

/* A new process of learner 0, which counts from step 0. */
static uint32_t restart_learner(struct rig *rig, uint32_t member, uint64_t nonce)
{
    sy_core_on_leave(rig->core, rig->now_ns, member, SY_LEAVE_GOODBYE);
    rig_event(rig);
    struct dl_wire_hello hello = rig_hello_of(rig, 0, nonce);
    CU_ASSERT_EQUAL_FATAL(rig_hello(rig, &hello, &member), DL_OK);
    rig->members[member] = (struct rig_member){.pull_within = DL_UNBOUNDED};
    for (uint32_t p = 0; p < 4; p++) {
        rig_apply(rig, member, p);
    }
    rig_meta(rig, member);
    return member;
}

/* Waiting stretches the interval, so the rounds do not end the warm-up in time either. */
static void test_warmup_ends_although_learners_restart(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.warmup.steps = 90;
    rig->spec->sync.warmup.interval = 1;
    rig_start(rig);
    rig_seed(rig, 1);
    struct dl_warmup plan;
    dl_warmup_plan(&rig->spec->sync, 90, &plan);
    uint32_t member = 0, steps = 0;
    for (; rig_view(rig).phase != SY_TRAINING && steps < 1000; steps++) {
        rig->now_ns += rig->step_ns;
        rig_step(rig, member);
        bool has_synced = false;
        for (uint32_t p = 0; p < 4; p++) {
            struct sy_fragment_view view;
            CU_ASSERT_TRUE_FATAL(sy_core_fragment(rig->core, p, &view));
            if (view.round_open) {
                CU_ASSERT_EQUAL(rig_push(rig, member, p, view.open_round, 1), DL_VERDICT_ACCEPTED);
                rig_commit(rig, p);
                rig_apply(rig, member, p);
                has_synced = true;
            }
        }
        rig->members[member].waited_ns += has_synced ? (uint64_t)rig->step_ns / 7 : 0;
        if (has_synced && rig->members[member].step >= 40) {
            member = restart_learner(rig, member, 1000 + steps);
        }
    }
    CU_ASSERT(steps >= dl_warmup_end(&plan) - 8 && steps <= dl_warmup_end(&plan) + 8);
    rig_free(rig);
}

static void test_no_second_warmup_after_a_restart(void)
{
    static const struct {
        uint64_t version;
        enum sy_phase phase;
    } table[] = {{1, SY_WARMUP}, {3, SY_WARMUP}, {4, SY_TRAINING}, {500, SY_TRAINING}};
    for (size_t i = 0; i < sizeof table / sizeof table[0]; i++) {
        struct rig *rig = rig_spec();
        rig->spec->sync.warmup.steps = 6;
        rig->spec->sync.warmup.interval = 2; /* Three rounds: version 4 is the end. */
        rig_start(rig);
        for (uint32_t p = 0; p < 4; p++) {
            sy_core_restore_fragment(rig->core, p, table[i].version, 5);
        }
        rig_join(rig, 0); /* All learners are new, too, and start at step 0. */
        CU_ASSERT_EQUAL(rig_view(rig).phase, table[i].phase);
        CU_ASSERT_EQUAL(rig->welcome.pull_within_steps, table[i].phase == SY_WARMUP ? 2 : DL_UNBOUNDED);
        rig_free(rig);
    }
}

/* The interval doubles on the way from everybody at every step to everybody at their own pace. */
static void test_warmup_lets_go_by_stages(void)
{
    static const struct {
        uint64_t step;
        uint32_t pulls_within;
        enum sy_phase phase;
    } table[] = {
        {0, 1, SY_WARMUP},
        {89, 1, SY_WARMUP},
        {90, 2, SY_WARMUP},
        {109, 2, SY_WARMUP},
        {110, 4, SY_WARMUP},
        {130, 8, SY_WARMUP},
        {141, 8, SY_WARMUP},
        {142, DL_UNBOUNDED, SY_WARMUP},
        {150, DL_UNBOUNDED, SY_TRAINING},
    };
    for (size_t i = 0; i < sizeof table / sizeof table[0]; i++) {
        struct rig *rig = rig_spec();
        rig->spec->sync.warmup.steps = 90;
        rig->spec->sync.warmup.interval = 1;
        rig->spec->sync.interval = 24;
        rig_start(rig);
        for (uint32_t p = 0; p < 4; p++) {
            sy_core_restore_fragment(rig->core, p, 2, 5);
        }
        sy_core_restore_totals(rig->core, &(struct sy_core_totals){.step = table[i].step});
        rig_join(rig, 0);
        CU_ASSERT_EQUAL(rig_view(rig).phase, table[i].phase);
        CU_ASSERT_EQUAL(rig->welcome.pull_within_steps, table[i].pulls_within);
        rig_free(rig);
    }
}

/* A longer budget would give a longer warm-up: what the job began with holds, so that it does not begin again. */
static void test_no_second_warmup_with_a_longer_budget(void)
{
    for (int restored = 0; restored <= 1; restored++) {
        struct rig *rig = rig_spec();
        rig->spec->sync.warmup.steps = DL_WARMUP_BY_LENGTH; /* 1000 steps by this budget. */
        rig_start(rig);
        if (restored) {
            sy_core_restore_warmup(rig->core, 150);
        }
        for (uint32_t p = 0; p < 4; p++) {
            sy_core_restore_fragment(rig->core, p, 190, 5); /* That of 150 steps has 181 rounds. */
        }
        rig_join(rig, 0);
        CU_ASSERT_EQUAL(rig_view(rig).phase, restored ? SY_TRAINING : SY_WARMUP);
        rig_free(rig);
    }
}

static void test_synchronous_form(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.mode = DL_SYNC_SYNCHRONOUS;
    rig->spec->sync.fragments = 1;
    rig->spec->sync.overlap = 0;
    rig->spec->sync.timeout_seconds = 9;
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = 100, .is_percent = true};
    rig->spec->learners.replicas = 2;
    rig_start(rig);
    rig_seed(rig, 2);
    CU_ASSERT_EQUAL(rig->welcome.pull_within_steps, 8);
    for (uint32_t s = 0; s < 8; s++) {
        rig_step(rig, 0);
        CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_PULL), 0);
    }
    for (uint32_t s = 0; s < 8; s++) {
        rig_step(rig, 1);
    }
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_PULL), 2);
    const struct dl_wire_pull *pull = rig_pull(rig, 1, 0);
    CU_ASSERT_PTR_NOT_NULL_FATAL(pull);
    CU_ASSERT_EQUAL(pull->pull_within_steps, 8);
    CU_ASSERT_EQUAL(pull->update_within_steps, 0);
    CU_ASSERT_EQUAL(pull->wait_ms, 9000);
    rig_free(rig);
}

/* Otherwise it trains on between the last pulls, and the fragments of the result are from different steps. */
static void test_a_sole_synchronous_learner_waits_in_the_last_round(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.mode = DL_SYNC_SYNCHRONOUS;
    rig->spec->sync.overlap = 0;
    rig->spec->training.token_budget = 1;
    rig_start(rig);
    rig_seed(rig, 1);
    rig_step(rig, 0);
    const struct dl_wire_pull *pull = rig_pull(rig, 0, 0);
    CU_ASSERT_PTR_NOT_NULL_FATAL(pull);
    CU_ASSERT_EQUAL(pull->pull_within_steps, DL_UNBOUNDED);
    CU_ASSERT_EQUAL(pull->update_within_steps, 0);
    CU_ASSERT(pull->wait_ms > 0);
    rig_free(rig);
}

/* --- what is shown ------------------------------------------------------------------------------------------------ */

/* A commit that cannot be made (full disk) is shown, told to nobody, holds no other fragment, and
 * ends when it is made. */
static void test_delayed_commit(void)
{
    struct rig *rig = rig_start(rig_spec());
    rig_seed(rig, 1);
    rig_step(rig, 0);
    rig_step(rig, 0);
    struct dl_wire_pull pull = rig_action(rig, SY_ACT_PULL, 0)->as.pull;
    rig_push(rig, 0, pull.fragment, pull.round, 1);
    sy_core_on_commit_delayed(rig->core, rig->now_ns, pull.fragment, "no space left");
    rig_event(rig);
    CU_ASSERT_PTR_NOT_NULL(strstr(rig_view(rig).message, "no space left"));
    CU_ASSERT_TRUE(rig_warns(rig, "commit delayed"));
    CU_ASSERT_PTR_NOT_NULL(strstr(rig_view(rig).warning, "cannot be stored: no space left"));
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_BROADCAST), 0);
    rig_step(rig, 0);
    rig_step(rig, 0);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_PULL), 1); /* The next fragment. */
    rig_commit(rig, pull.fragment);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_BROADCAST), 1);
    CU_ASSERT_STRING_EQUAL(rig_view(rig).message, "1 learner connected, 1 needed");
    rig_free(rig);
}

/* Returns how many rounds open while none is committed, and checks that a commit lets the next one open. */
static uint32_t rounds_without_commit(uint64_t rows)
{
    const struct dl_tensor tensors[] = {{.name = "a", .rank = 2, .shape = {rows, 256}},
                                        {.name = "b", .rank = 2, .shape = {rows, 256}},
                                        {.name = "c", .rank = 2, .shape = {rows, 256}},
                                        {.name = "d", .rank = 2, .shape = {rows, 256}}};
    struct dl_layout *layout = NULL;
    CU_ASSERT_EQUAL_FATAL(dl_layout_new(tensors, 4, 4, DL_LAYOUT_TENSOR, &layout, NULL), DL_OK);
    struct rig *rig = rig_start(rig_spec());
    sy_core_set_layout(rig->core, layout, 0);
    rig_seed(rig, 1);
    uint32_t opened = 0;
    for (uint32_t step = 0; step < 20; step++) {
        rig->now_ns += rig->step_ns;
        rig_step(rig, 0);
        if (rig_count(rig, SY_ACT_PULL) > 0) {
            struct dl_wire_pull pull = rig_action(rig, SY_ACT_PULL, 0)->as.pull;
            opened += rig_push(rig, 0, pull.fragment, pull.round, 1) == DL_VERDICT_ACCEPTED;
        }
    }
    rig_commit(rig, 0);
    CU_ASSERT(opened == 4 || rig_pull(rig, 0, opened) != NULL);
    if (opened < 4) { /* The deferred rounds are not made up for in a burst. */
        rig_push(rig, 0, opened, rig_pull(rig, 0, opened)->round, 1);
        for (uint32_t fragment = 1; fragment < 4; fragment++) {
            rig_commit(rig, fragment);
        }
        for (uint32_t fragment = 0; fragment < 4; fragment++) {
            rig_apply(rig, 0, fragment);
        }
        for (uint32_t step = 0; step < 4; step++) {
            rig->now_ns += rig->step_ns;
            rig_step(rig, 0);
            CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_PULL), step % 2);
        }
    }
    rig_free(rig);
    dl_layout_free(layout);
    return opened;
}

static void test_backlog(void)
{
    CU_ASSERT_EQUAL(rounds_without_commit(1024), 4);
    CU_ASSERT_EQUAL(rounds_without_commit(1024 * 1024), 3);
}

static void test_estimates_and_goodput(void)
{
    struct rig *rig = rig_spec();
    rig->spec->learners.replicas = 2;
    rig_start(rig);
    rig_seed(rig, 1);
    for (uint32_t s = 0; s < 40; s++) {
        rig->now_ns += rig->step_ns;
        rig_step(rig, 0);
    }
    struct sy_core_view view = rig_view(rig);
    CU_ASSERT_DOUBLE_EQUAL(view.goodput, 0.5, 1e-6); /* One of two learners computes all the time. */
    CU_ASSERT_EQUAL(view.loss, 2.0f);
    CU_ASSERT_EQUAL(view.furthest_step, 40);
    struct sy_member_view member;
    CU_ASSERT_TRUE(sy_core_member(rig->core, 0, &member));
    CU_ASSERT_DOUBLE_EQUAL(member.step_seconds, 0.1, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(member.tokens_per_second, 10 * RIG_STEP_TOKENS, 1);
    struct sy_core_totals totals;
    sy_core_get_totals(rig->core, &totals);
    CU_ASSERT_EQUAL(totals.busy_ns, 4 * RIG_SECOND);
    CU_ASSERT_EQUAL(totals.possible_ns, 8 * RIG_SECOND); /* Two learners were wanted, whoever was there. */
    rig->now_ns += 4 * RIG_SECOND;                       /* As long again without a step. */
    CU_ASSERT_DOUBLE_EQUAL(rig_view(rig).goodput, 0.25, 1e-6);
    rig_free(rig);
}

static double shown_rate(struct rig *rig)
{
    struct sy_member_view member;
    CU_ASSERT_TRUE_FATAL(sy_core_member(rig->core, 0, &member));
    return member.tokens_per_second;
}

/* Steps of 8 s, and 1.2 s for the merge after each, with reports in between. The first two steps take much longer. From
 * the third step on what is shown is what is trained. */
static void test_token_rate_with_long_steps(void)
{
    struct rig *rig = rig_start(rig_spec());
    double truth = RIG_STEP_TOKENS / 9.2;
    rig_seed(rig, 1);
    rig->now_ns += 60 * RIG_SECOND; /* Before the first step, the learner has loaded its data. */
    for (int step = 1; step <= 40; step++) {
        rig->step_ns = (step < 3 ? 20 : 8) * RIG_SECOND;
        rig->now_ns += rig->step_ns;
        rig_step(rig, 0);
        rig->now_ns += RIG_SECOND * 12 / 10;
        rig_meta(rig, 0);
        CU_ASSERT(step <= 3 || fabs(shown_rate(rig) - truth) < 0.1 * truth);
    }
    rig_free(rig);
}

/* A learner stands still in the middle of a step: what is shown falls long before the step ends. */
static void test_token_rate_of_a_learner_that_stands_still(void)
{
    struct rig *rig = rig_start(rig_spec());
    rig_seed(rig, 1);
    for (int step = 1; step <= 40; step++) {
        rig->now_ns += rig->step_ns;
        rig_step(rig, 0);
    }
    double before = shown_rate(rig);
    CU_ASSERT_DOUBLE_EQUAL(before, 10 * RIG_STEP_TOKENS, 1);
    rig->now_ns += 4 * rig->step_ns; /* One long step says nothing yet. */
    sy_core_tick(rig->core, rig->now_ns);
    CU_ASSERT_DOUBLE_EQUAL(shown_rate(rig), before, 1);
    rig->now_ns += 100 * rig->step_ns;
    sy_core_tick(rig->core, rig->now_ns);
    CU_ASSERT(shown_rate(rig) < 0.6 * before);
    rig_free(rig);
}

/* Every second report is late by a third of a step. */
static void test_late_reports_cover_no_more_than_the_time(void)
{
    struct rig *rig = rig_start(rig_spec());
    rig_seed(rig, 1);
    for (int step = 1; step <= 100; step++) {
        rig->now_ns += step % 2 == 0 ? rig->step_ns * 2 / 3 : rig->step_ns * 4 / 3;
        rig_step(rig, 0);
    }
    struct sy_core_view view = rig_view(rig);
    CU_ASSERT_DOUBLE_EQUAL(view.computed_seconds, 10, 1e-6);
    CU_ASSERT(view.reported_seconds >= 10 - 1e-6 && view.reported_seconds < 10.1);
    rig_free(rig);
}

/* Returns the steps that the learner may take between two syncs, after 60 steps. It waits only in its first syncs. */
static uint32_t warm_interval_with(int64_t exchange_ns, int slow_syncs)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.fragments = 1;
    rig->spec->sync.warmup.steps = 1000;
    rig->features = DL_FEATURE_ADAPTIVE;
    rig_seed(rig_start(rig), 1);
    sy_core_on_heartbeat(rig->core, rig->now_ns, 0, &(struct dl_wire_heartbeat){.exchange_ns = (uint64_t)exchange_ns});
    for (int step = 0; step < 60; step++) {
        rig_tick(rig, rig->step_ns);
        rig_step(rig, 0);
        const struct dl_wire_pull *pull = rig_pull(rig, 0, 0);
        if (pull != NULL) {
            rig_push(rig, 0, 0, pull->round, 1);
            rig_commit(rig, 0);
            rig_apply(rig, 0, 0);
            rig->members[0].waited_ns += slow_syncs-- > 0 ? 5 * RIG_SECOND : 0;
        }
    }
    uint32_t interval = rig->members[0].pull_within;
    rig_free(rig);
    return interval;
}

static void test_slow_snapshots_count_against_the_wait_share(void)
{
    CU_ASSERT_EQUAL(warm_interval_with(0, 0), 1);
    CU_ASSERT_EQUAL(warm_interval_with(20 * RIG_MS, 0), 4); /* A fifth of a step, of which 5 % are allowed. */
    CU_ASSERT_EQUAL(warm_interval_with(INT64_MAX, 0), warm_interval_with(60000 * RIG_MS, 0));
}

static void test_compiling_in_the_first_syncs_does_not_end_the_waiting(void)
{
    CU_ASSERT_EQUAL(warm_interval_with(0, 2), 1);
    CU_ASSERT_EQUAL(warm_interval_with(0, 60), DL_UNBOUNDED);
}

UNIT_MAIN(
    "core_phases", {"slow snapshots count against the wait share", test_slow_snapshots_count_against_the_wait_share},
    {"compiling does not end the waiting", test_compiling_in_the_first_syncs_does_not_end_the_waiting},
    {"late reports cover no more than the time", test_late_reports_cover_no_more_than_the_time},
    {"token rate with long steps", test_token_rate_with_long_steps},
    {"token rate of a learner that stands still", test_token_rate_of_a_learner_that_stands_still},
    {"seeding", test_seeding_from_one_learner}, {"lost seeder", test_lost_seeder_is_replaced_for_all_fragments},
    {"a takeover waits for the elected seeder", test_a_takeover_waits_for_the_elected_seeder},
    {"seeder stands still", test_seeder_that_stands_still_is_replaced},
    {"a useless seeder", test_a_useless_seeder_holds_nobody_up},
    {"the first state waits", test_the_first_state_waits_for_a_second_learner},
    {"a wait that is over", test_a_wait_that_is_over_hides_no_later_one},
    {"an open job begins with learner 0", test_an_open_job_begins_with_learner_0},
    {"a wrong first state", test_a_wrong_first_state_is_replaced_at_once},
    {"damaged seed", test_damaged_seed_is_asked_for_again}, {"warm-up", test_warmup_syncs_all_fragments_every_interval},
    {"warm-up waits for nobody", test_warmup_waits_for_nobody_long},
    {"warm-up does not wait for talk", test_warmup_waits_for_nobody_who_only_talks},
    {"warm-up lets go by stages", test_warmup_lets_go_by_stages},
    {"warm-up ends although learners restart", test_warmup_ends_although_learners_restart},
    {"no second warm-up", test_no_second_warmup_after_a_restart},
    {"no second warm-up with a longer budget", test_no_second_warmup_with_a_longer_budget},
    {"synchronous", test_synchronous_form},
    {"a sole synchronous learner waits in the last round", test_a_sole_synchronous_learner_waits_in_the_last_round},
    {"delayed commit", test_delayed_commit}, {"a backlog of large rounds defers pulls", test_backlog},
    {"estimates", test_estimates_and_goodput})
