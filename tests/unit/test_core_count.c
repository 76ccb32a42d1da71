/* Tests that the budget counts the work that is in the model, and that lost work returns to it
 * (syncer/core/budget/count.h). The learners train 100 tokens in a step. */
#include "tests/unit/core_rig.h"

enum { BUDGET = 2000 * RIG_STEP_TOKENS };

struct job {
    struct rig *rig;
    uint32_t count, member[4]; /* The learners that step. */
    bool is_disk_full, is_merging;
    uint64_t merged; /* The tokens of all committed pushes. */
};

/* This shard has one fragment. */
static struct job start(uint32_t learners, uint32_t shards, uint32_t features)
{
    struct rig *rig = rig_spec();
    rig->features = features;
    rig->spec->sync.fragments = rig->spec->syncer.shards = shards;
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = learners};
    rig->spec->learners.replicas = learners;
    rig->spec->training.token_budget = BUDGET;
    rig_start(rig);
    for (uint32_t id = 0; id < learners; id++) {
        CU_ASSERT_EQUAL_FATAL(rig_join(rig, (int32_t)id), id);
    }
    CU_ASSERT_EQUAL_FATAL(rig_push(rig, 0, 0, 1, 1), DL_VERDICT_ACCEPTED);
    rig_commit(rig, 0);
    return (struct job){.rig = rig, .count = learners, .member = {0, 1, 2, 3}};
}

static void apply(struct rig *rig, uint32_t m)
{
    rig->members[m].version[0] = rig_version(rig, 0);
    rig->members[m].applied_step[0] = rig->members[m].step;
    rig->members[m].applied_tokens[0] = rig->members[m].tokens;
    rig_meta(rig, m);
}

static void push_all(struct job *job)
{
    struct rig *rig = job->rig;
    struct sy_fragment_view round;
    for (uint32_t k = 0; k < job->count && !job->is_merging; k++) {
        const struct rig_member *own = &rig->members[job->member[k]];
        if (sy_core_fragment(rig->core, 0, &round) && round.round_open && own->step > own->applied_step[0]) {
            rig_push(rig, job->member[k], 0, round.open_round, sqrt((double)(own->step - own->applied_step[0])));
            job->is_merging = rig_count(rig, SY_ACT_MERGE) > 0;
        }
    }
}

static void commit(struct job *job)
{
    const struct sy_participant *who = NULL;
    if (job->is_merging && job->is_disk_full) {
        sy_core_on_commit_delayed(job->rig->core, job->rig->now_ns, 0, "no space left");
        rig_event(job->rig);
    } else if (job->is_merging) {
        for (uint32_t k = sy_core_participants(job->rig->core, 0, &who); k-- > 0;) {
            job->merged += who[k].facts.tokens;
        }
        rig_commit(job->rig, 0);
        job->is_merging = false;
    }
}

static void train(struct job *job, uint32_t steps)
{
    struct rig *rig = job->rig;
    for (uint32_t i = 0; i < steps && rig_view(rig).phase != SY_ENDED; i++) {
        rig_tick(rig, rig->step_ns);
        for (uint32_t k = 0; k < job->count; k++) {
            if (rig->members[job->member[k]].version[0] != rig_version(rig, 0)) {
                apply(rig, job->member[k]);
            }
            rig_step(rig, job->member[k]);
        }
        push_all(job);
        commit(job);
    }
}

static void replace(struct job *job, uint32_t id)
{
    static uint64_t nonce = 1000;
    struct dl_wire_hello hello = rig_hello_of(job->rig, (int32_t)id, ++nonce);
    sy_core_on_leave(job->rig->core, job->rig->now_ns, job->member[id], SY_LEAVE_LOST);
    rig_event(job->rig);
    CU_ASSERT_FATAL(rig_hello(job->rig, &hello, &job->member[id]) == DL_OK && job->member[id] < RIG_MEMBERS_MAX);
    job->rig->members[job->member[id]] = (struct rig_member){.pull_within = DL_UNBOUNDED};
}

/* `change` may edit the stored totals. */
static void restart(struct job *job, void (*change)(struct sy_core_totals *totals))
{
    static uint8_t guard[SY_GUARD_FRAGMENT_BYTES];
    struct rig *rig = job->rig;
    struct sy_core *old = rig->core;
    struct sy_core_totals totals;
    struct sy_core_incarnation process;
    uint64_t version = rig_version(rig, 0);
    sy_core_get_totals(old, &totals);
    if (change != NULL) {
        change(&totals);
    }
    rig_start(rig);
    sy_core_restore_fragment(rig->core, 0, version, totals.next_round - 1);
    sy_core_restore_totals(rig->core, &totals);
    CU_ASSERT(sy_core_restore_guard(rig->core, 0, guard, sy_core_guard_save(old, 0, guard)));
    for (uint32_t k = 0; k < job->count && sy_core_incarnation(old, job->member[k], &process); k++) {
        sy_core_restore_incarnation(rig->core, &process);
    }
    sy_core_free(old);
    job->is_merging = false;
    rig_tick(rig, 0);
}

static bool succeeds_with_the_budget_merged(struct job *job)
{
    train(job, 10000);
    const struct sy_core_view view = rig_view(job->rig);
    bool is_right = view.phase == SY_ENDED && view.stop_result == DL_STOP_SUCCEEDED && job->merged >= BUDGET &&
                    job->merged <= BUDGET + 2 * job->count * RIG_STEP_TOKENS && view.tokens >= BUDGET;
    rig_free(job->rig);
    return is_right;
}

static void tell(struct job *job, uint32_t id, uint64_t surplus, enum dl_lead_state state)
{
    const struct dl_wire_heartbeat heartbeat = {.lead = {.surplus = surplus, .state = (uint8_t)state}};
    sy_core_on_heartbeat(job->rig->core, job->rig->now_ns, job->member[id], &heartbeat);
    rig_event(job->rig);
}

/* --- one shard --- */

static void test_an_undisturbed_job_counts_every_token_at_once(void)
{
    for (uint32_t features = 0; features <= DL_FEATURE_ADAPTIVE; features += DL_FEATURE_ADAPTIVE) {
        struct job job = start(2, 1, features);
        for (uint64_t step = 1; step <= 100; step++) {
            train(&job, 1);
            CU_ASSERT_EQUAL(rig_view(job.rig).tokens, 2 * step * RIG_STEP_TOKENS);
        }
        CU_ASSERT(succeeds_with_the_budget_merged(&job));
    }
}

static void test_the_steps_that_an_update_overwrites_count_if_the_job_chose_that(void)
{
    for (uint32_t features = 0; features <= DL_FEATURE_ADAPTIVE; features += DL_FEATURE_ADAPTIVE) {
        struct job job = start(1, 1, features);
        train(&job, 100);
        job.is_disk_full = true;
        while (!job.is_merging) {
            train(&job, 1);
        }
        train(&job, 1);
        job.is_disk_full = false;
        train(&job, 2); /* The learner drops the two steps since its snapshot. */
        const struct sy_core_view view = rig_view(job.rig);
        CU_ASSERT_EQUAL(view.tokens_trained - view.tokens, features == 0 ? 0 : 2 * RIG_STEP_TOKENS);
        rig_free(job.rig);
    }
}

static void test_the_work_of_preempted_learners_is_trained_again(void)
{
    struct job job = start(2, 1, DL_FEATURE_ADAPTIVE);
    for (uint32_t i = 0; i < 40; i++) {
        train(&job, 13);
        replace(&job, i % 2);
    }
    CU_ASSERT(rig_view(job.rig).tokens_trained > rig_view(job.rig).tokens + 100 * RIG_STEP_TOKENS);
    CU_ASSERT(succeeds_with_the_budget_merged(&job));
}

static void test_work_that_a_full_disk_has_cost_is_trained_again(void)
{
    struct job job = start(2, 1, DL_FEATURE_ADAPTIVE);
    train(&job, 30);
    job.is_disk_full = true;
    train(&job, 820);
    CU_ASSERT_EQUAL(rig_view(job.rig).tokens, 1700 * RIG_STEP_TOKENS);
    CU_ASSERT(rig_view(job.rig).tokens_held < 300 * RIG_STEP_TOKENS);
    replace(&job, 0);
    replace(&job, 1);
    CU_ASSERT(job.rig->welcome.tokens <= 80 * RIG_STEP_TOKENS);
    job.is_disk_full = false;
    CU_ASSERT(succeeds_with_the_budget_merged(&job));
}

static void test_a_disk_that_stays_full_fails_the_job_and_a_resume_completes_it(void)
{
    struct job job = start(2, 1, DL_FEATURE_ADAPTIVE);
    train(&job, 30);
    job.is_disk_full = true;
    train(&job, 970 + 440);
    CU_ASSERT_EQUAL(rig_view(job.rig).phase, SY_TRAINING);
    train(&job, 20); /* sync.timeoutSeconds and sync.finishSeconds have passed since the budget. */
    CU_ASSERT(rig_view(job.rig).phase == SY_ENDED && rig_view(job.rig).stop_result == DL_STOP_FAILED);
    CU_ASSERT_PTR_NOT_NULL(strstr(rig_view(job.rig).message, "no space left"));
    restart(&job, NULL);
    CU_ASSERT_EQUAL(rig_view(job.rig).tokens, job.merged);
    replace(&job, 0);
    replace(&job, 1);
    job.is_disk_full = false;
    CU_ASSERT(succeeds_with_the_budget_merged(&job));
}

static void test_a_job_whose_learners_never_deliver_fails(void)
{
    struct job job = start(1, 1, DL_FEATURE_ADAPTIVE);
    train(&job, 1500);
    for (uint32_t i = 0; i < 40 && rig_view(job.rig).phase != SY_ENDED; i++) {
        replace(&job, 0);
        apply(job.rig, job.member[0]);
        for (uint32_t step = 0; step < 50; step++) {
            rig_tick(job.rig, job.rig->step_ns);
            rig_step(job.rig, job.member[0]);
        }
    }
    const struct sy_core_view view = rig_view(job.rig);
    CU_ASSERT(view.phase == SY_ENDED && view.stop_result == DL_STOP_FAILED && view.tokens == job.merged);
    CU_ASSERT(view.tokens_trained <= BUDGET + 510 * RIG_STEP_TOKENS && strstr(view.message, "merging has stopped"));
    rig_free(job.rig);
}

static void test_a_restart_counts_pending_work_once_and_only_if_it_returns(void)
{
    struct job job = start(2, 1, DL_FEATURE_ADAPTIVE);
    train(&job, 101);
    uint64_t before = rig_view(job.rig).tokens;
    CU_ASSERT(before > job.merged);
    restart(&job, NULL);
    CU_ASSERT_EQUAL(rig_view(job.rig).tokens, job.merged);
    CU_ASSERT_EQUAL_FATAL(rig_rejoin(job.rig, 0, 0, &job.member[0]), DL_OK);
    CU_ASSERT_EQUAL(rig_view(job.rig).tokens, (job.merged + before) / 2);
    replace(&job, 1);
    CU_ASSERT(succeeds_with_the_budget_merged(&job));
}

static void as_format_12(struct sy_core_totals *totals)
{
    totals->tokens = totals->tokens_trained;
    totals->tokens_trained = 0;
    totals->has_fragment_tokens = false;
}

static void test_a_stored_job_keeps_its_progress_but_not_a_stall(void)
{
    for (uint32_t stalled_steps = 0; stalled_steps <= 500; stalled_steps += 500) {
        struct job job = start(1, 1, DL_FEATURE_ADAPTIVE);
        train(&job, 101);
        replace(&job, 0);
        train(&job, 100);
        job.is_disk_full = true;
        train(&job, stalled_steps);
        restart(&job, as_format_12);
        uint64_t steps = rig_view(job.rig).tokens / RIG_STEP_TOKENS;
        CU_ASSERT(stalled_steps == 0 ? steps == 201 : steps >= 201 && steps <= 209);
        rig_free(job.rig);
    }
}

/* With a quorum of both, nothing is merged while learner 1 hangs. */
static void test_a_learner_that_has_hung_does_not_outvote_the_work_of_that_time(void)
{
    struct job job = start(2, 1, DL_FEATURE_ADAPTIVE);
    struct rig *rig = job.rig;
    rig->spec->training.token_budget *= 10;
    train(&job, 201);
    apply(rig, 0);
    for (uint32_t step = 0; step < 1000; step++) {
        rig_tick(rig, rig->step_ns / 5);
        rig_step(rig, 0);
    }
    CU_ASSERT_EQUAL_FATAL(rig_rejoin(rig, 1, 1, &job.member[1]), DL_OK);
    job.is_disk_full = true;
    train(&job, 20);
    const struct sy_participant *who = NULL;
    CU_ASSERT_EQUAL_FATAL(sy_core_participants(rig->core, 0, &who), 2);
    CU_ASSERT(who[0].facts.steps > 1000 && who[0].trimmed == 0 && who[0].weight > 30 * who[1].weight);
    CU_ASSERT(who[0].counted_tokens == who[0].facts.tokens && who[1].counted_tokens == who[1].facts.tokens);
    rig_free(rig);
}

/* --- several shards --- */

static void test_the_lowest_shard_decides_the_end(void)
{
    struct job job = start(3, 2, DL_FEATURE_ADAPTIVE);
    train(&job, 300);
    tell(&job, 0, 0, DL_LEAD_CONFIRMED);
    tell(&job, 1, 5 * RIG_STEP_TOKENS, DL_LEAD_CONFIRMED);
    tell(&job, 2, BUDGET, DL_LEAD_UNCONFIRMED);
    CU_ASSERT(rig_view(job.rig).tokens == 900 * RIG_STEP_TOKENS && !rig_view(job.rig).awaits_shard);
    tell(&job, 1, BUDGET / 4, DL_LEAD_CONFIRMED);
    CU_ASSERT_EQUAL(rig_view(job.rig).tokens, 400 * RIG_STEP_TOKENS);
    CU_ASSERT_EQUAL(rig_view(job.rig).lead.surplus, BUDGET / 4);
    train(&job, 1000);
    CU_ASSERT(rig_view(job.rig).phase == SY_ENDED && rig_view(job.rig).stop_result == DL_STOP_SUCCEEDED);
    CU_ASSERT(job.merged >= BUDGET + BUDGET / 4 && job.merged <= BUDGET + BUDGET / 4 + 6 * RIG_STEP_TOKENS);
    rig_free(job.rig);
}

static void test_no_shard_ends_while_another_is_away_even_after_a_restart(void)
{
    struct job job = start(1, 2, DL_FEATURE_ADAPTIVE);
    train(&job, 100);
    tell(&job, 0, 0, DL_LEAD_UNCONFIRMED);
    train(&job, 3000);
    CU_ASSERT(rig_view(job.rig).phase == SY_TRAINING && rig_view(job.rig).tokens > BUDGET);
    restart(&job, NULL);
    CU_ASSERT(rig_view(job.rig).phase != SY_ENDED && rig_view(job.rig).phase != SY_FINISHING);
    replace(&job, 0);
    tell(&job, 0, 0, DL_LEAD_CONFIRMED);
    CU_ASSERT(rig_view(job.rig).phase == SY_FINISHING);
    rig_free(job.rig);
}

static bool joins(struct job *job, uint64_t id, uint64_t tokens)
{
    const struct dl_wire_marker marker = {.id = id, .checkpoint_tokens = tokens};
    sy_core_on_marker(job->rig->core, job->rig->now_ns, job->member[0], &marker);
    rig_event(job->rig);
    return sy_core_joins_checkpoint(job->rig->core);
}

static void test_no_shard_ends_while_the_learners_find_another_one_by_one(void)
{
    struct job job = start(2, 2, DL_FEATURE_ADAPTIVE);
    tell(&job, 0, 0, DL_LEAD_UNCONFIRMED);
    tell(&job, 1, 0, DL_LEAD_UNCONFIRMED);
    train(&job, 1010);
    tell(&job, 1, BUDGET / 2, DL_LEAD_CONFIRMED);
    train(&job, 10);
    CU_ASSERT_EQUAL(rig_view(job.rig).phase, SY_TRAINING);
    tell(&job, 0, 0, DL_LEAD_CONFIRMED); /* It has brought the work. One report alone holds up nothing. */
    train(&job, 100);
    CU_ASSERT(rig_view(job.rig).phase == SY_ENDED && rig_view(job.rig).stop_result == DL_STOP_SUCCEEDED);
    rig_free(job.rig);
}

static void test_a_shard_joins_no_checkpoint_of_work_that_it_has_missed(void)
{
    struct job job = start(1, 2, DL_FEATURE_ADAPTIVE);
    train(&job, 100);
    CU_ASSERT(joins(&job, 1, 100 * RIG_STEP_TOKENS));
    restart(&job, NULL);
    replace(&job, 0); /* It knows nothing of the 900 steps that the other shard has merged. */
    CU_ASSERT_FALSE(joins(&job, 2, 1000 * RIG_STEP_TOKENS));
    CU_ASSERT_FALSE(joins(&job, 3, 1001 * RIG_STEP_TOKENS));
    train(&job, 200);
    CU_ASSERT(joins(&job, 4, 1200 * RIG_STEP_TOKENS));
    CU_ASSERT_FALSE(joins(&job, 5, 1500 * RIG_STEP_TOKENS));
    rig_free(job.rig);
}

UNIT_MAIN("core_count",
          {"no shard ends while the learners find another one by one",
           test_no_shard_ends_while_the_learners_find_another_one_by_one},
          {"an undisturbed job counts every token at once", test_an_undisturbed_job_counts_every_token_at_once},
          {"the steps that an update overwrites count if the job chose that",
           test_the_steps_that_an_update_overwrites_count_if_the_job_chose_that},
          {"the work of preempted learners is trained again", test_the_work_of_preempted_learners_is_trained_again},
          {"work that a full disk has cost is trained again", test_work_that_a_full_disk_has_cost_is_trained_again},
          {"a disk that stays full fails the job and a resume completes it",
           test_a_disk_that_stays_full_fails_the_job_and_a_resume_completes_it},
          {"a job whose learners never deliver fails", test_a_job_whose_learners_never_deliver_fails},
          {"a restart counts pending work once and only if it returns",
           test_a_restart_counts_pending_work_once_and_only_if_it_returns},
          {"a stored job keeps its progress but not a stall", test_a_stored_job_keeps_its_progress_but_not_a_stall},
          {"a learner that has hung does not outvote the work of that time",
           test_a_learner_that_has_hung_does_not_outvote_the_work_of_that_time},
          {"the lowest shard decides the end", test_the_lowest_shard_decides_the_end},
          {"no shard ends while another is away even after a restart",
           test_no_shard_ends_while_another_is_away_even_after_a_restart},
          {"a shard joins no checkpoint of work that it has missed",
           test_a_shard_joins_no_checkpoint_of_work_that_it_has_missed})
