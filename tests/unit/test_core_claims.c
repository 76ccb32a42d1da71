/* What learners say they have trained counts as far as it can be true (syncer/core/trust/claims.c): nobody can end the
 * job, move the learning rate or open rounds for the others by a claim. */
#include "common/mem.h"
#include "syncer/core/state.h"
#include "tests/unit/core_rig.h"

#define LEARNERS 8
#define AT_ONCE 64 /* Steps that nobody has to explain. */

/* Steps take RIG_STEP_TOKENS tokens by the spec, too. */
static struct rig *start(uint32_t learners)
{
    struct rig *rig = rig_spec();
    rig->spec->training.batch_sequences = 1;
    rig->spec->training.model.sequence_length = RIG_STEP_TOKENS;
    rig->spec->learners.replicas = rig->spec->learners.max = LEARNERS;
    rig_start(rig);
    rig_seed(rig, learners);
    return rig;
}

static void claim(struct rig *rig, uint32_t member, uint64_t steps)
{
    rig->members[member].step += steps;
    rig->members[member].tokens += steps * RIG_STEP_TOKENS;
    rig_meta(rig, member);
}

/* So many steps of the honest learners, which are the first ones; the others claim `more` at each. Returns how many
 * rounds were opened. */
static uint32_t train(struct rig *rig, uint32_t steps, uint32_t honest, uint32_t learners, uint64_t more)
{
    uint32_t opened = 0;
    for (uint32_t i = 0; i < steps; i++) {
        rig->now_ns += rig->step_ns;
        for (uint32_t m = learners; m-- > 0;) {
            claim(rig, m, m < honest ? 1 : more);
        }
        for (uint32_t p = 0; p < rig->spec->sync.fragments; p++) {
            struct sy_fragment_view view;
            sy_core_fragment(rig->core, p, &view);
            if (view.round_open) {
                opened++;
                CU_ASSERT_EQUAL_FATAL(rig_push(rig, 0, p, view.open_round, 1), DL_VERDICT_ACCEPTED);
                rig_tick(rig, 0);
                rig_commit(rig, p);
                for (uint32_t n = 0; n < learners; n++) {
                    rig_apply(rig, n, p);
                }
            }
        }
    }
    return opened;
}

/* Whoever lies may count for as much as an honest learner, and for what nobody has to explain. */
static void test_liars_count_for_no_more_than_others(void)
{
    const uint32_t steps = 400;
    struct rig *rig = start(LEARNERS);
    uint32_t usual = train(rig, steps, LEARNERS, LEARNERS, 0);
    CU_ASSERT_EQUAL(rig_view(rig).tokens_trained, (uint64_t)steps * LEARNERS * RIG_STEP_TOKENS);
    CU_ASSERT_EQUAL(rig_view(rig).furthest_step, steps);
    rig_free(rig);
    for (uint32_t liars = 1; liars <= 3; liars++) { /* Several do not vouch for one another. */
        rig = start(LEARNERS);
        uint32_t opened = train(rig, steps, LEARNERS - liars, LEARNERS, 500);
        CU_ASSERT(rig_view(rig).tokens_trained <=
                  ((uint64_t)steps * LEARNERS + liars * (AT_ONCE + 1)) * RIG_STEP_TOKENS);
        CU_ASSERT(rig_view(rig).furthest_step <= steps + AT_ONCE + 1);
        CU_ASSERT(opened <= usual + usual * AT_ONCE / steps + rig->spec->sync.fragments);
        rig_free(rig);
    }
}

/* Before the others have reported a step, nobody knows how fast learners are. */
static void test_the_first_to_report_is_not_believed_everything(void)
{
    struct rig *rig = start(LEARNERS);
    for (uint32_t i = 0; i < 10; i++) {
        rig->now_ns += 10 * RIG_MS;
        claim(rig, 7, 1000000);
        claim(rig, 6, 1000000);
    }
    CU_ASSERT(rig_view(rig).tokens_trained <= 2 * 2 * AT_ONCE * RIG_STEP_TOKENS);
    CU_ASSERT_NOT_EQUAL(rig_view(rig).phase, SY_FINISHING);
    rig_free(rig);
}

static void test_joining_anew_earns_nothing(void)
{
    struct rig *rig = start(2);
    (void)train(rig, 10, 2, 2, 0);
    uint64_t before = rig_view(rig).tokens_trained;
    for (uint32_t i = 0; i < 200; i++) {
        struct dl_wire_hello hello = rig_hello_of(rig, 5, 1000 + i);
        hello.incarnation = 1 + i;
        hello.step = 1000000;
        hello.tokens = hello.step * RIG_STEP_TOKENS;
        uint32_t member;
        CU_ASSERT_EQUAL_FATAL(rig_hello(rig, &hello, &member), DL_OK);
        sy_core_on_leave(rig->core, rig->now_ns, member, SY_LEAVE_GOODBYE);
        rig_event(rig);
    }
    CU_ASSERT(rig_view(rig).tokens_trained - before <= AT_ONCE * RIG_STEP_TOKENS);
    CU_ASSERT(rig_view(rig).furthest_step <= 10 + AT_ONCE);
    rig_free(rig);
}

/* A learner that was cut off has trained on, and that counts as soon as it is back. */
static void test_a_learner_that_was_away_counts_in_full(void)
{
    struct rig *rig = start(3);
    (void)train(rig, 100, 3, 3, 0);
    sy_core_on_leave(rig->core, rig->now_ns, 2, SY_LEAVE_LOST);
    rig_event(rig);
    (void)train(rig, 1000, 2, 2, 0);
    rig->members[2].step += 1000;
    rig->members[2].tokens += 1000 * RIG_STEP_TOKENS;
    uint32_t member;
    CU_ASSERT_EQUAL(rig_rejoin(rig, 2, 2, &member), DL_OK);
    CU_ASSERT_EQUAL(rig_view(rig).tokens_trained, 3 * 1100 * RIG_STEP_TOKENS);
    rig_free(rig);
}

/* The same after a time without a syncer. */
static void test_what_was_trained_without_a_syncer_counts(void)
{
    struct rig *rig = rig_spec();
    rig->spec->training.batch_sequences = 1;
    rig->spec->training.model.sequence_length = RIG_STEP_TOKENS;
    rig_start(rig);
    struct sy_core_totals totals = {
        .tokens = 100000, .step = 1000, .possible_ns = (uint64_t)(1000 * rig->step_ns), .away_ns = 5000 * rig->step_ns};
    for (uint32_t p = 0; p < rig->spec->sync.fragments; p++) {
        sy_core_restore_fragment(rig->core, p, 9, 30);
    }
    sy_core_restore_totals(rig->core, &totals);
    struct sy_core_incarnation known = {
        .learner = 0, .nonce = 100, .born = 4, .step = 1000, .tokens = 100000, .uid = "pod-0"};
    sy_core_restore_incarnation(rig->core, &known);
    rig->members[0] = (struct rig_member){.step = 6000, .tokens = 600000, .version = {9, 9, 9, 9}};
    uint32_t member;
    CU_ASSERT_EQUAL(rig_rejoin(rig, 0, 0, &member), DL_OK);
    CU_ASSERT_EQUAL(rig_view(rig).tokens_trained, 600000);
    CU_ASSERT_EQUAL(rig_view(rig).furthest_step, 6000);
    rig_free(rig);
}

static uint32_t count_pulls(const struct rig *rig, uint8_t flags)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < rig->count; i++) {
        const struct sy_action *action = &rig->actions[i];
        count += action->type == SY_ACT_PULL && action->member != 3 && (action->as.pull.flags & flags) == flags ? 1 : 0;
    }
    return count;
}

/* Everybody pushes in every round; learner 3 is a site's, and says that it makes so many steps at a time. Returns how
 * often the owner is advised to trust it. */
static uint32_t train_and_merge(struct rig *rig, uint32_t turns, uint64_t more, double norm)
{
    uint32_t told = 0;
    sy_core_set_remote(rig->core, 3, true);
    for (uint32_t i = 0; i < turns; i++) {
        rig->now_ns += rig->step_ns;
        for (uint32_t m = 0; m < 4; m++) {
            claim(rig, m, m < 3 ? 1 : more);
        }
        for (uint32_t p = 0; p < rig->spec->sync.fragments; p++) {
            struct sy_fragment_view view;
            sy_core_fragment(rig->core, p, &view);
            if (view.round_open) {
                for (uint32_t m = 0; m < 4; m++) {
                    (void)rig_push(rig, m, p, view.open_round, m < 3 ? 1 : norm);
                    told += rig_warns(rig, "diloco vouch") ? 1 : 0;
                }
                rig_tick(rig, 0);
                rig_commit(rig, p);
                for (uint32_t m = 0; m < 4; m++) {
                    rig_apply(rig, m, p);
                }
            }
        }
    }
    return told;
}

/* A learner that has been merged for long is believed to be as fast as its pushes are long, and not more. In the second
 * half it may claim what it could have claimed in the first. If it is trusted, its pushes vouch for twice 64 steps. */
static void test_long_service_ends_no_job(void)
{
    static const struct {
        double norm, least, most;
        enum dl_trust trust;
    } cases[] = {{1, 1, 2 * SY_SPEED_LEAST - 0.9, DL_TRUST_KNOWN},
                 {8, 7, 17, DL_TRUST_KNOWN},
                 {8, 60, 3 * 64 + 2, DL_TRUST_FULL}};
    for (size_t i = 0; i < DL_COUNT_OF(cases); i++) {
        struct rig *rig = start(4);
        rig->spec->sync.grace.mode = DL_GRACE_FIXED; /* Rounds wait for everybody. */
        rig->spec->sync.grace.max_seconds = 5;
        rig->spec->sync.trust = cases[i].trust;
        uint32_t told = train_and_merge(rig, 1000, i == 0 ? 1 : 64, cases[i].norm);
        uint64_t before = rig_view(rig).tokens_trained;
        told += train_and_merge(rig, 1000, 1000, cases[i].norm);
        CU_ASSERT_EQUAL(told, cases[i].trust == DL_TRUST_KNOWN ? 1 : 0);
        double own = (double)(rig_view(rig).tokens_trained - before) / (1000 * RIG_STEP_TOKENS) - 3;
        CU_ASSERT(own >= cases[i].least && own <= cases[i].most);
        rig_free(rig);
    }
}

static void test_large_pushes_at_the_usual_speed_raise_no_warning(void)
{
    struct rig *rig = start(4);
    rig->spec->sync.grace.mode = DL_GRACE_FIXED; /* Rounds wait for everybody. */
    rig->spec->sync.grace.max_seconds = 5;
    CU_ASSERT_EQUAL(train_and_merge(rig, 200, 1, 1), 0);
    rig->core->guard.learners[3].reach = 8; /* As after an outage. */
    CU_ASSERT_EQUAL(train_and_merge(rig, 50, 1, 1), 0);
    CU_ASSERT_EQUAL(train_and_merge(rig, 200, 64, 8), 1);
    rig_free(rig);
}

/* Learner 3 looks as fast as a push can say: long, of many steps, and of so few tokens that it weighs next to nothing.
 * So it moves no model, and nobody contradicts it. Then it claims a thousand steps at a time. */
static void test_weightless_pushes_earn_no_speed(void)
{
    struct rig *rig = start(4);
    rig->spec->sync.grace.mode = DL_GRACE_FIXED; /* Rounds wait for everybody. */
    rig->spec->sync.grace.max_seconds = 5;
    sy_core_set_remote(rig->core, 3, true);
    uint64_t before = 0;
    for (uint32_t turn = 0; turn < 2000; turn++) {
        rig->now_ns += rig->step_ns;
        for (uint32_t m = 0; m < 4; m++) {
            claim(rig, m, m < 3 ? 1 : turn < 1000 ? 64 : 1000);
        }
        for (uint32_t p = 0; p < rig->spec->sync.fragments; p++) {
            struct sy_fragment_view view;
            sy_core_fragment(rig->core, p, &view);
            if (!view.round_open) {
                continue;
            }
            struct dl_wire_push push = rig_push_of(rig, 3, p, view.open_round);
            push.facts.tokens = 1;
            if (rig_announce(rig, 3, &push) == DL_VERDICT_ACCEPTED) {
                rig_received(rig, 3, p, view.open_round, 8);
            }
            for (uint32_t m = 0; m < 3; m++) {
                (void)rig_push(rig, m, p, view.open_round, 1);
            }
            rig_tick(rig, 0);
            rig_commit(rig, p);
            for (uint32_t m = 0; m < 4; m++) {
                rig_apply(rig, m, p);
            }
        }
        before = turn == 999 ? rig_view(rig).tokens_trained : before;
    }
    double own = (double)(rig_view(rig).tokens_trained - before) / (1000 * RIG_STEP_TOKENS) - 3;
    CU_ASSERT(own <= SY_SPEED_LEAST + 0.1);
    rig_free(rig);
}

/* The syncer has stood still for a moment, and then reads two reports of each learner at once. */
static void test_a_hiccup_ends_no_job(void)
{
    struct rig *rig = start(4);
    (void)train(rig, 2000, 3, 4, 0);
    for (uint32_t m = 0; m < 3; m++) { /* After a break of the network, nothing is known of their rates. */
        uint32_t member;
        CU_ASSERT_EQUAL(rig_rejoin(rig, m, (int32_t)m, &member), DL_OK);
    }
    uint64_t before = rig_view(rig).tokens_trained;
    for (uint32_t i = 0; i < 4; i++) {
        rig->now_ns += RIG_MS / 100;
        for (uint32_t m = 0; m < 4; m++) {
            claim(rig, m, m < 3 ? 1 : 1000000);
        }
    }
    CU_ASSERT(rig_view(rig).tokens_trained - before < 2 * 2000 * 2 * RIG_STEP_TOKENS);
    rig_free(rig);
}

/* Loss and times of a liar do not hide those of the others. */
static void test_what_is_shown_is_that_of_most(void)
{
    static const float losses[] = {0, -1e30f, 3e38f, 1e-30f};
    for (size_t i = 0; i < DL_COUNT_OF(losses); i++) {
        struct rig *rig = start(3);
        (void)train(rig, 20, 3, 3, 0);
        struct dl_wire_meta meta = {.step = 1000,
                                    .tokens = UINT64_C(1) << 61,
                                    .loss = losses[i],
                                    .step_ns = 1,
                                    .busy_ns = UINT64_C(1) << 61,
                                    .waited_ns = UINT64_C(1) << 61};
        for (uint64_t n = 1; n <= 3; n++) { /* Its counters grow at each report. */
            meta.step += n;
            meta.busy_ns += n << 58;
            sy_core_on_meta(rig->core, rig->now_ns, 2, &meta);
            rig_event(rig);
        }
        struct sy_core_view view = rig_view(rig);
        CU_ASSERT_DOUBLE_EQUAL(view.loss, 2, 1e-6);
        CU_ASSERT(view.computed_seconds + view.waited_merges_seconds < 60);
        CU_ASSERT(view.waiting_merges < 0.5);
        rig_free(rig);
    }
}

/* With a quorum of one the fastest learner sets the pace. One that says its steps take less than the others' must not
 * make all of those slow: who is slow is asked for what missed a round, instead of its newest work. */
static void test_a_fast_learner_makes_nobody_slow(void)
{
    struct rig *rig = start(4);
    const int64_t honest_ns = rig->step_ns, fast_ns[] = {1, honest_ns / 2};
    rig->spec->sync.grace.mode = DL_GRACE_FIXED; /* Rounds wait for everybody. */
    rig->spec->sync.grace.max_seconds = 5;
    uint32_t pulls = 0, missed = 0, merged = 0;
    for (uint32_t i = 0; i < 200; i++) {
        rig->now_ns += honest_ns;
        for (uint32_t m = 0; m < 4; m++) {
            rig->step_ns = m == 3 ? fast_ns[i % 2] : honest_ns;
            claim(rig, m, 1);
            pulls += count_pulls(rig, 0);
            missed += count_pulls(rig, DL_PULL_MISSED);
        }
        for (uint32_t p = 0; p < rig->spec->sync.fragments; p++) {
            struct sy_fragment_view view;
            sy_core_fragment(rig->core, p, &view);
            if (view.round_open) {
                const struct dl_wire_pull pull = {.round = view.open_round, .fragment = p};
                rig_merge_all(rig, 4, &pull);
                merged++;
            }
        }
    }
    CU_ASSERT(pulls > 100 && merged > 50);
    CU_ASSERT_EQUAL(missed, 0);
    rig_free(rig);
}

static void test_a_lone_learner_counts_in_full_after_a_restart(void)
{
    struct rig *rig = rig_spec();
    rig->spec->training.batch_sequences = 1;
    rig->spec->training.model.sequence_length = RIG_STEP_TOKENS;
    rig->spec->learners.replicas = 1;
    rig_start(rig);
    for (uint32_t p = 0; p < rig->spec->sync.fragments; p++) {
        sy_core_restore_fragment(rig->core, p, 5, 5);
    }
    /* The job has mostly waited so far, so its average speed says nothing about the learner's. */
    sy_core_restore_totals(rig->core, &(struct sy_core_totals){.tokens = 1, .possible_ns = 100 * RIG_SECOND});
    uint32_t member = rig_join(rig, 0);
    for (uint32_t p = 0; p < rig->spec->sync.fragments; p++) {
        rig_apply(rig, member, p);
    }
    for (int step = 0; step < 10 * AT_ONCE; step++) {
        rig->now_ns += rig->step_ns;
        claim(rig, member, 1);
    }
    CU_ASSERT_EQUAL(rig_view(rig).tokens_trained, 1 + 10 * AT_ONCE * RIG_STEP_TOKENS);
    rig_free(rig);
}

struct uneven {
    uint32_t learners;
    uint32_t full_steps; /* The others take so many steps beside learner 0, */
    uint32_t every;      /* and then one in so many; 0: none. */
    uint64_t claims;     /* Learner 0 reports so many steps for each. */
    enum dl_trust trust;
};

/* Only learner 0, a site's, pushes. Returns the tokens that count of its 4000 steps, in steps. */
static double count_beside_slow_peers(const struct uneven *job, bool *is_told)
{
    struct rig *rig = start(job->learners);
    rig->spec->sync.trust = job->trust;
    sy_core_set_remote(rig->core, 0, true);
    uint64_t others = 0;
    for (uint32_t i = 0; i < 4000; i++) {
        const int64_t step_ns = rig->step_ns;
        rig->now_ns += step_ns;
        bool is_slow = i >= job->full_steps;
        rig->step_ns = step_ns * (is_slow ? job->every : 1);
        for (uint32_t m = 1; m < job->learners; m++) {
            sy_core_on_heard(rig->core, rig->now_ns, m);
            if (!is_slow || (job->every > 0 && (i + 1) % job->every == 0)) {
                claim(rig, m, 1);
                others++;
            }
        }
        rig->step_ns = step_ns;
        claim(rig, 0, job->claims);
        for (uint32_t p = 0; p < rig->spec->sync.fragments; p++) {
            struct sy_fragment_view view;
            sy_core_fragment(rig->core, p, &view);
            if (view.round_open) {
                rig->core->guard.learners[0].reach = 8; /* The pushes of a learner that is left alone look large. */
                (void)rig_push(rig, 0, p, view.open_round, 1);
                *is_told = *is_told || rig_warns(rig, "diloco vouch");
                rig_tick(rig, 0);
                rig_commit(rig, p);
                rig_apply(rig, 0, p);
            }
        }
    }
    double counted = (double)rig_view(rig).tokens_trained / RIG_STEP_TOKENS - (double)others;
    rig_free(rig);
    return counted;
}

static void test_stalled_and_slow_peers_cost_no_tokens(void)
{
    static const struct uneven jobs[] = {
        {2, 40, 0, 1, DL_TRUST_KNOWN}, {4, 40, 0, 1, DL_TRUST_KNOWN},  {2, 1, 0, 1, DL_TRUST_KNOWN},
        {2, 0, 0, 1, DL_TRUST_KNOWN},  {2, 0, 100, 1, DL_TRUST_KNOWN}, {4, 2000, 100, 1, DL_TRUST_KNOWN},
    };
    for (size_t i = 0; i < DL_COUNT_OF(jobs); i++) {
        bool is_told = false;
        double counted = count_beside_slow_peers(&jobs[i], &is_told);
        CU_ASSERT_DOUBLE_EQUAL(counted, 4000, 0.5);
        CU_ASSERT(!is_told || jobs[i].every == 100);
    }
}

static void test_a_liar_gains_little_from_slow_peers(void)
{
    bool is_told = false;
    /* Stalled peers keep their speed, at most 8 times of which counts. */
    double counted = count_beside_slow_peers(&(struct uneven){4, 400, 0, 1000, DL_TRUST_KNOWN}, &is_told);
    CU_ASSERT(counted <= 8 * 4000 + AT_ONCE);
    /* Beside one peer it has to deliver: at most one push per fragment and step here, which earns 2 intervals of 8. */
    counted = count_beside_slow_peers(&(struct uneven){2, 4000, 0, 1000, DL_TRUST_KNOWN}, &is_told);
    CU_ASSERT(counted <= 2 * 8 * 4000 + AT_ONCE);
    counted = count_beside_slow_peers(&(struct uneven){2, 4000, 0, 1000, DL_TRUST_OPEN}, &is_told);
    CU_ASSERT(counted <= 2 * 4000 + AT_ONCE);
}

struct gang {
    uint32_t member, ranks;
};

/* Starts another process of a learner, with so many ranks. */
static void resize(struct rig *rig, struct gang *gangs, int32_t learner, uint32_t ranks)
{
    struct gang *gang = &gangs[learner];
    sy_core_on_leave(rig->core, rig->now_ns, gang->member, SY_LEAVE_GOODBYE);
    rig_event(rig);
    struct dl_wire_hello hello = rig_hello_of(rig, learner, (uint64_t)rig->now_ns + (uint64_t)learner);
    CU_ASSERT_EQUAL_FATAL(rig_hello(rig, &hello, &gang->member), DL_OK);
    gang->ranks = ranks;
    rig->members[gang->member] = (struct rig_member){.pull_within = DL_UNBOUNDED};
    for (uint32_t p = 0; p < rig->spec->sync.fragments; p++) {
        rig_apply(rig, gang->member, p);
    }
}

/* Four learners push in every round, all with the same norm. Returns the tokens that they train. */
static uint64_t train_gangs(struct rig *rig, const struct gang *gangs, uint32_t steps)
{
    uint64_t tokens = 0;
    for (uint32_t i = 0; i < steps; i++) {
        rig->now_ns += rig->step_ns;
        for (uint32_t g = 0; g < 4; g++) {
            tokens += (uint64_t)gangs[g].ranks * RIG_STEP_TOKENS;
            rig->members[gangs[g].member].tokens += (uint64_t)(gangs[g].ranks - 1) * RIG_STEP_TOKENS;
            claim(rig, gangs[g].member, 1);
        }
        for (uint32_t p = 0; p < rig->spec->sync.fragments; p++) {
            struct sy_fragment_view view;
            sy_core_fragment(rig->core, p, &view);
            for (uint32_t g = 0; g < 4 && view.round_open; g++) {
                CU_ASSERT_EQUAL(rig_push(rig, gangs[g].member, p, view.open_round, 1), DL_VERDICT_ACCEPTED);
            }
            if (view.round_open) {
                rig_tick(rig, 0);
                rig_commit(rig, p);
            }
            for (uint32_t g = 0; g < 4 && view.round_open; g++) {
                rig_apply(rig, gangs[g].member, p);
            }
        }
    }
    return tokens;
}

static void test_resized_learners_count_in_full(void)
{
    struct rig *rig = start(4);
    rig->spec->sync.grace.mode = DL_GRACE_FIXED; /* Rounds wait for everybody. */
    rig->spec->sync.grace.max_seconds = 5;
    struct gang gangs[4] = {{0, 4}, {1, 4}, {2, 4}, {3, 4}};
    uint64_t tokens = train_gangs(rig, gangs, 200);
    for (int32_t learner = 0; learner < 3; learner++) {
        resize(rig, gangs, learner, 1);
    }
    tokens += train_gangs(rig, gangs, 200);
    CU_ASSERT_EQUAL(rig_view(rig).tokens_trained, tokens);
    resize(rig, gangs, 3, 1);
    resize(rig, gangs, 0, 6);
    tokens += train_gangs(rig, gangs, 200);
    CU_ASSERT_EQUAL(rig_view(rig).tokens_trained, tokens);
    for (uint32_t g = 0; g < 4; g++) {
        CU_ASSERT_EQUAL(rig->core->conduct[gangs[g].member].refused, 0);
    }
    rig_free(rig);
}

UNIT_MAIN("core_claims", {"stalled and slow peers cost no tokens", test_stalled_and_slow_peers_cost_no_tokens},
          {"resized learners count in full", test_resized_learners_count_in_full},
          {"a liar gains little from slow peers", test_a_liar_gains_little_from_slow_peers},
          {"liars count for no more than others", test_liars_count_for_no_more_than_others},
          {"the first to report", test_the_first_to_report_is_not_believed_everything},
          {"joining anew earns nothing", test_joining_anew_earns_nothing},
          {"a learner that was away counts in full", test_a_learner_that_was_away_counts_in_full},
          {"what was trained without a syncer counts", test_what_was_trained_without_a_syncer_counts},
          {"a lone learner counts in full after a restart", test_a_lone_learner_counts_in_full_after_a_restart},
          {"a hiccup ends no job", test_a_hiccup_ends_no_job},
          {"long service ends no job", test_long_service_ends_no_job},
          {"large pushes at the usual speed", test_large_pushes_at_the_usual_speed_raise_no_warning},
          {"weightless pushes earn no speed", test_weightless_pushes_earn_no_speed},
          {"what is shown is that of most", test_what_is_shown_is_that_of_most},
          {"a fast learner makes nobody slow", test_a_fast_learner_makes_nobody_slow})
