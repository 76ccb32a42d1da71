/* What one vote can do to the model (syncer/core/trust/guard.h): made-up learners whose pushes share a direction,
 * and liars among them. */
#include <math.h>
#include <string.h>

#include "common/hash/rng.h"
#include "common/mem.h"
#include "syncer/core/trust/guard.h"
#include "syncer/merge/buffers.h"
#include "tests/unit/unit.h"

#define LEARNERS 8
#define FLEET 40 /* More learners than the history has pushes. */
#define STEPS 8

static struct world {
    struct sy_guard guard;
    struct dl_rng rng;
    bool is_present[DL_SPEC_LEARNERS_MAX];
    enum dl_trust trust;
    enum dl_weighting weighting;
    enum dl_merge_rule rule;
    struct sy_direction directions[FLEET];
    struct sy_candidate pushes[FLEET];
    uint32_t refused[FLEET], merged[FLEET];
    double trimmed[FLEET];
} world;

static void start_with(uint32_t learners, uint32_t fragments)
{
    struct dl_err err;
    sy_guard_release(&world.guard);
    memset(&world, 0, sizeof world);
    dl_rng_init(&world.rng, 5, 0);
    CU_ASSERT_EQUAL_FATAL(sy_guard_init(&world.guard, fragments, 7, &err), DL_OK);
    for (uint32_t i = 0; i < learners; i++) {
        world.is_present[i] = true;
    }
}

static void start(uint32_t learners)
{
    start_with(learners, 2);
}

static double noise(void)
{
    return (double)dl_rng_normal(&world.rng);
}

/* A push of which `shared` (-1 .. 1) is what all honest learners have in common. */
static void push(uint32_t at, uint32_t learner, double shared, double norm, uint32_t steps)
{
    struct sy_direction *direction = &world.directions[at];
    for (uint32_t k = 0; k < SY_DIRECTION; k++) {
        double value = 24 * (shared * (k % 2 == 0 ? 1 : -1) + sqrt(1 - shared * shared) * noise());
        direction->values[k] = (int8_t)fmin(fmax(rint(value), -127), 127);
    }
    world.pushes[at] = (struct sy_candidate){
        .learner = learner, .steps = steps, .peer_steps = STEPS, .norm = norm, .weight = steps, .direction = direction};
}

static void close_round(uint32_t count)
{
    const struct dl_sync_spec sync = {
        .trust = world.trust, .rule = world.rule, .merge = {.norm_limit = 20, .weighting = world.weighting}};
    sy_guard_judge(&world.guard, 0, world.pushes, count, world.is_present, &sync);
    uint32_t left = 0;
    for (uint32_t i = 0; i < count; i++) {
        const struct sy_candidate *one = &world.pushes[i];
        bool is_fine = one->finding == SY_GUARD_FINE;
        world.refused[one->learner] += is_fine ? 0 : 1;
        world.merged[one->learner] += is_fine ? 1 : 0;
        world.trimmed[one->learner] += one->trimmed;
        if (is_fine) {
            world.pushes[left++] = *one;
        }
    }
    sy_guard_remember(&world.guard, 0, world.pushes, left);
}

static double usual_norm(void)
{
    return 1 + 0.1 * noise();
}

/* Rounds of all, or of one learner alone, as it comes; learners from `liars` on push the opposite. */
static void train(uint32_t learners, uint32_t liars, double shared, uint32_t rounds)
{
    for (uint32_t r = 0; r < rounds; r++) {
        bool alone = dl_rng_uniform(&world.rng) < 0.3f;
        uint32_t first = alone ? (uint32_t)dl_rng_below(&world.rng, learners) : 0, count = 0;
        for (uint32_t id = first; id < (alone ? first + 1 : learners); id++) {
            push(count++, id, id >= liars ? -shared : shared, usual_norm(), STEPS);
        }
        close_round(count);
    }
}

static void test_healthy_learners_lose_nothing(void)
{
    static const double shared[] = {0.8, 0.5, 0.3, 0.1}; /* Cosines between pushes of 0.64 to 0.01. */
    for (uint32_t learners = 1; learners <= LEARNERS; learners *= 2) {
        for (size_t s = 0; s < DL_COUNT_OF(shared); s++) {
            start(learners);
            world.trust = learners == 4 ? DL_TRUST_OPEN : DL_TRUST_KNOWN;
            train(learners, learners, shared[s], 1000);
            for (uint32_t id = 0; id < learners; id++) {
                CU_ASSERT_EQUAL(world.refused[id], 0);
                CU_ASSERT_TRUE(world.merged[id] > 50);
                CU_ASSERT_TRUE(world.trimmed[id] < 0.01 * world.merged[id]);
            }
        }
    }
}

/* At a constant learning rate a loss settles, and each push takes back some of the ones before it. */
static void test_learners_of_a_settled_loss_lose_nothing(void)
{
    for (uint32_t learners = 2; learners <= LEARNERS; learners *= 2) {
        double last[SY_DIRECTION] = {0};
        start(learners);
        for (uint32_t r = 0; r < 2000; r++) {
            uint32_t id = r % learners;
            push(0, id, 0, usual_norm(), STEPS);
            for (uint32_t k = 0; k < SY_DIRECTION; k++) {
                double value = world.directions[0].values[k] - 0.08 * last[k];
                last[k] = value;
                world.directions[0].values[k] = (int8_t)fmin(fmax(rint(value), -127), 127);
            }
            close_round(1);
        }
        for (uint32_t id = 0; id < learners; id++) {
            CU_ASSERT_EQUAL(world.refused[id], 0);
        }
    }
}

/* Around a settled loss the few steps of a slow learner take back a little of what the others did, at a mean cosine of
 * -0.05. */
static void test_a_slow_learner_is_heard_to_the_end(void)
{
    start(LEARNERS);
    for (uint32_t r = 0; r < 2000; r++) {
        for (uint32_t id = 0; id + 1 < LEARNERS; id++) {
            push(id, id, 0.3, usual_norm(), STEPS);
        }
        push(LEARNERS - 1, LEARNERS - 1, -0.08, usual_norm() / 2, STEPS / 4);
        close_round(LEARNERS);
    }
    CU_ASSERT_EQUAL(world.refused[LEARNERS - 1], 0);
}

/* On a plateau, two joiners with fresh optimizers share a lasting direction, and learner 0 has `opposed` of it. It
 * shares `reaction` with them in each round, which the next round takes back. The cosines are those of a real run. */
static void train_beside_joiners(double opposed, double reaction, uint32_t rounds)
{
    for (uint32_t r = 0; r < rounds; r++) {
        for (uint32_t id = 0; id < 3; id++) {
            push(id, id, id == 0 ? opposed : 0.6, usual_norm(), STEPS);
            for (uint32_t k = 0; k < SY_DIRECTION; k++) {
                double value = world.directions[id].values[k], sign = (k / 2 + r) % 2 == 0 ? 1 : -1;
                value += 24 * sign * (id == 0 ? reaction : 0.33);
                world.directions[id].values[k] = (int8_t)fmin(fmax(rint(value), -127), 127);
            }
        }
        close_round(3);
    }
}

static void test_agreement_leaves_no_credit_for_noise(void)
{
    start(3);
    train(3, 3, 0.8, 200);
    for (uint32_t r = 0; r < 60; r++) {
        for (uint32_t id = 0; id < 3; id++) {
            push(id, id, id == 0 ? 0 : 0.8, usual_norm(), STEPS);
        }
        close_round(3);
    }
    CU_ASSERT_TRUE(world.refused[0] > 15);
}

static void test_joiners_do_not_outvote_an_earlier_learner(void)
{
    start(3);
    train_beside_joiners(0.05, 0.3, 50);
    train_beside_joiners(-0.06, 0, 300); /* The joiners take the model away from it. */
    CU_ASSERT_EQUAL(world.refused[0], 0);
    train_beside_joiners(-0.4, 0, 50); /* Clear opposition ends its allowance. */
    uint32_t merged = world.merged[0];
    train_beside_joiners(0, 0, 300);
    CU_ASSERT_TRUE(world.refused[0] > 300 && world.merged[0] < merged + 25);
    CU_ASSERT_EQUAL(world.refused[1] + world.refused[2], 0);
}

/* Syncs all fragments after each of `steps` steps. The last learner has `shared` in common with the others. */
static void sync_every_step(uint32_t learners, double shared, uint32_t steps)
{
    for (uint32_t r = 0; r < steps * world.guard.fragment_count; r++) {
        for (uint32_t id = 0; id < learners; id++) {
            push(id, id, id + 1 < learners ? 0.5 : shared, usual_norm(), 1);
            world.pushes[id].peer_steps = 1;
        }
        close_round(learners);
    }
}

/* In the warm-up, one unusual batch is in the pushes of all fragments. That is one piece of evidence. */
static void test_an_unusual_batch_counts_once(void)
{
    start_with(4, 24);
    for (uint32_t i = 0; i < 5; i++) {
        sync_every_step(4, 0.5, 10);
        sync_every_step(4, -0.3, 1);
    }
    CU_ASSERT_EQUAL(world.refused[3], 0);
    sync_every_step(4, -0.5, 16);
    CU_ASSERT_TRUE(world.guard.learners[3].distrusted);
    CU_ASSERT_EQUAL(world.refused[0] + world.refused[1] + world.refused[2], 0);
}

static void test_who_pulls_the_other_way_is_refused(void)
{
    for (uint32_t learners = 2; learners <= LEARNERS; learners *= 2) {
        start(learners);
        train(learners, learners - 1, 0.6, 400);
        for (uint32_t id = 0; id + 1 < learners; id++) {
            CU_ASSERT_EQUAL(world.refused[id], 0);
        }
        CU_ASSERT_TRUE(world.merged[learners - 1] <= 8);
        CU_ASSERT_TRUE(world.refused[learners - 1] > 50);
        /* Once it is well again, it is merged again. */
        uint32_t before = world.merged[learners - 1];
        train(learners, learners, 0.6, 200);
        CU_ASSERT_TRUE(world.merged[learners - 1] > before + 50);
    }
}

/* Three of eight send the same push against the others. Their sum is longer than that of five honest ones, which have
 * less in common with each other. */
static void test_liars_who_agree_do_not_win_open_training(void)
{
    enum { honest = 5 };
    start(LEARNERS);
    world.trust = DL_TRUST_OPEN;
    for (uint32_t r = 0; r < 200; r++) {
        for (uint32_t id = 0; id < LEARNERS; id++) {
            push(id, id, id < honest ? 0.5 : -0.7, usual_norm(), STEPS);
            if (id > honest) {
                world.directions[id] = world.directions[honest];
            }
            world.pushes[id].weight = id < honest ? STEPS : 1e9;
        }
        close_round(LEARNERS);
    }
    for (uint32_t id = 0; id < LEARNERS; id++) {
        CU_ASSERT_EQUAL(world.refused[id] > 0, id >= honest);
        CU_ASSERT_TRUE(id < honest || world.merged[id] <= 4);
    }
}

static void test_who_turns_round_loses_its_standing(void)
{
    start(2);
    for (uint32_t r = 0; r < 100; r++) { /* Learner 0 is the only one at first. */
        push(0, 0, 0.6, usual_norm(), STEPS);
        close_round(1);
    }
    train(2, 2, 0.6, 20);
    for (uint32_t r = 0; r < 100; r++) {
        push(0, 0, -0.6, usual_norm(), STEPS);
        push(1, 1, 0.6, usual_norm(), STEPS);
        close_round(2);
    }
    CU_ASSERT_TRUE(world.refused[0] > 60);
    CU_ASSERT_TRUE(world.refused[1] < 20);
}

/* What is merged of learner 0's push of so many steps, in what is usual; `*weight`: beside three others. */
static double push_beside_others(double shared, double norm, uint32_t steps, double *weight)
{
    push(0, 0, shared, norm, steps);
    world.pushes[0].weight = 1e9;
    for (uint32_t id = 1; id < 4; id++) {
        push(id, id, 0.6, 1, STEPS);
    }
    close_round(4);
    bool is_merged = world.pushes[0].learner == 0;
    *weight = is_merged ? world.pushes[0].weight / STEPS : 0;
    return is_merged ? norm * (1 - world.pushes[0].trimmed) : 0;
}

/* For long it is like the others. Then it says that it has made a thousand times the steps, and pushes back. */
static void test_standing_gives_nobody_one_decisive_push(void)
{
    double weight;
    start(4);
    train(4, 4, 0.6, 1000);
    CU_ASSERT_TRUE(world.merged[0] > 500);
    CU_ASSERT_TRUE(push_beside_others(-0.6, 15, 1000 * STEPS, &weight) <= 6.5);
    CU_ASSERT_TRUE(weight <= 2);
}

/* They are most of a round of three, and two of the job's eight learners. */
static void test_two_that_pretend_together_weigh_little_more(void)
{
    start(8);
    train(8, 8, 0.6, 50);
    push(0, 0, 0.6, 1, STEPS);
    world.pushes[0].share = 1;
    for (uint32_t id = 1; id < 3; id++) {
        push(id, id, 0.6, 8, 64 * STEPS);
        world.pushes[id].share = 64;
    }
    close_round(3);
    CU_ASSERT_DOUBLE_EQUAL(world.pushes[0].weight, STEPS, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(world.pushes[1].weight, 1.5 * STEPS, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(world.pushes[2].weight, 1.5 * STEPS, 1e-9);
    /* Where all learners count alike nobody can claim a weight, and a fast one has a vote like the others. */
    world.weighting = DL_WEIGHT_EQUAL;
    push(0, 0, 0.6, 1, STEPS);
    push(1, 1, 0.6, 2, 4 * STEPS);
    world.pushes[0].weight = world.pushes[1].weight = 1;
    world.pushes[1].share = 4;
    close_round(2);
    CU_ASSERT_EQUAL(world.pushes[1].weight, 1);
}

/* Long pushes that weigh next to nothing move no model. So nobody contradicts them, and they must earn no standing. */
static void test_weightless_pushes_earn_no_standing(void)
{
    double weight;
    start(4);
    train(4, 4, 0.6, 50);
    for (uint32_t r = 0; r < 1000; r++) {
        push(0, 0, 0.6, 8, 64 * STEPS);
        world.pushes[0].weight = world.pushes[0].share = 1e-9;
        for (uint32_t id = 1; id < 4; id++) {
            push(id, id, 0.6, 1, STEPS);
        }
        close_round(4);
    }
    CU_ASSERT_TRUE(push_beside_others(-0.6, 15, 1000 * STEPS, &weight) <= 6.5);
    CU_ASSERT_TRUE(weight <= 2);
}

/* A learner that is much faster than the others soon counts in full: its pushes are as long as that explains. */
static void test_a_fast_learner_counts_in_full(void)
{
    static const struct {
        enum dl_trust trust;
        double length; /* The root of its speed. */
        double weight;
    } cases[] = {{DL_TRUST_KNOWN, 2.8, 1.5}, {DL_TRUST_FULL, 8, 30}};
    for (size_t i = 0; i < DL_COUNT_OF(cases); i++) {
        double weight = 0, merged = 0, length = cases[i].length, speed = length * length;
        start(4);
        world.trust = cases[i].trust;
        train(4, 4, 0.6, 50);
        for (uint32_t r = 0; r < 300; r++) {
            merged = push_beside_others(0.6, length, (uint32_t)ceil(speed * STEPS), &weight);
        }
        CU_ASSERT_DOUBLE_EQUAL(merged, length, 0.01);
        CU_ASSERT_TRUE(weight >= cases[i].weight);
    }
}

static void test_length_is_held_against_what_was(void)
{
    start(2);
    train(2, 2, 0.6, 50);
    push(0, 1, 0.6, 1e15, STEPS); /* Alone in its round. */
    close_round(1);
    CU_ASSERT_EQUAL(world.refused[1], 1);
    push(0, 1, 0.6, 10, STEPS);
    close_round(1);
    CU_ASSERT_EQUAL(world.refused[1], 1);
    CU_ASSERT_DOUBLE_EQUAL(world.pushes[0].norm * (1 - world.pushes[0].trimmed), 1.5, 0.2);
    push(0, 1, 0.6, 1, 1); /* A single step may be as long as its noise. */
    close_round(1);
    CU_ASSERT_EQUAL(world.refused[1], 1);
    push(0, 0, 0.6, 3, 3 * STEPS); /* Three times the steps, three times the way. */
    close_round(1);
    CU_ASSERT_EQUAL(world.pushes[0].trimmed, 0);
    push(0, 0, 0.6, 1, STEPS);
    push(1, 1, 0.6, 1, STEPS);
    world.pushes[1].weight = 1e24;
    close_round(2);
    CU_ASSERT_TRUE(world.pushes[1].weight <= 16 * STEPS);
}

static void test_the_first_pushes_are_bounded_too(void)
{
    start(3);
    push(0, 2, 0.6, 1e6, STEPS);
    world.pushes[0].first_norm = 5;
    close_round(1);
    CU_ASSERT_EQUAL(world.refused[2], 1);
    push(0, 0, 0.6, 1, STEPS);
    push(1, 2, 0.6, 1e6, STEPS);
    close_round(2);
    CU_ASSERT_EQUAL(world.refused[2], 2);
    CU_ASSERT_EQUAL(world.merged[0], 1);
}

/* Two of three that push together are liars, in the first round as in a later one. */
static void test_a_round_does_not_decide_what_is_usual(void)
{
    start(LEARNERS);
    for (uint32_t r = 0; r < 2; r++) {
        for (uint32_t i = 0; i < 3; i++) {
            push(i, i, 0.6, i == 0 ? 1 : 1e15, STEPS);
            world.pushes[i].first_norm = 20;
        }
        close_round(3);
        CU_ASSERT_EQUAL(world.merged[0], r + 1);
        CU_ASSERT_EQUAL(world.refused[1], r + 1);
        CU_ASSERT_EQUAL(world.refused[2], r + 1);
    }
}

static void test_a_restart_changes_nothing(void)
{
    static uint8_t fragment[2][SY_GUARD_FRAGMENT_BYTES], learners[2][SY_GUARD_BYTES_MAX];
    start(4);
    train(4, 3, 0.5, 60);
    size_t bytes = sy_guard_save(&world.guard, 0, fragment[0]);
    size_t learner_bytes = sy_guard_save(&world.guard, SY_GUARD_LEARNERS, learners[0]);
    CU_ASSERT_EQUAL(bytes, SY_GUARD_HISTORY_BYTES + SY_GUARD_VOTES_HEAD_BYTES + (4 + 1) * SY_GUARD_VOTE_BYTES);
    struct dl_rng rng = world.rng;
    train(4, 3, 0.5, 60);
    (void)sy_guard_save(&world.guard, 0, fragment[1]);
    size_t after = sy_guard_save(&world.guard, SY_GUARD_LEARNERS, learners[1]);
    start(4);
    world.rng = rng;
    CU_ASSERT_TRUE(sy_guard_restore(&world.guard, 0, fragment[0], bytes));
    CU_ASSERT_TRUE(sy_guard_restore(&world.guard, SY_GUARD_LEARNERS, learners[0], learner_bytes));
    CU_ASSERT_FALSE(sy_guard_restore(&world.guard, 0, fragment[0], bytes - 1));
    train(4, 3, 0.5, 60);
    (void)sy_guard_save(&world.guard, 0, fragment[0]);
    CU_ASSERT_EQUAL(sy_guard_save(&world.guard, SY_GUARD_LEARNERS, learners[0]), after);
    CU_ASSERT_EQUAL(memcmp(fragment[0], fragment[1], bytes), 0);
    CU_ASSERT_EQUAL(memcmp(learners[0], learners[1], after), 0);
}

/* Learners `first` to `end` - 1 push this norm in one round. Returns the merged norm of the first merged push. */
static double push_together(uint32_t first, uint32_t end, double norm)
{
    for (uint32_t id = first; id < end; id++) {
        push(id - first, id, 0.6, norm, STEPS);
        world.pushes[id - first].first_norm = 200;
    }
    close_round(end - first);
    return world.pushes[0].finding == SY_GUARD_FINE ? norm * (1 - world.pushes[0].trimmed) : 0;
}

static void test_a_majority_moves_the_baseline_by_any_factor(void)
{
    for (uint32_t learners = 1; learners <= LEARNERS; learners++) {
        start(learners);
        train(learners, learners, 0.6, 50);
        for (uint32_t id = 0; id < 2 * learners; id++) {
            CU_ASSERT_EQUAL(push_together(id % learners, id % learners + 1, 1e6), id >= learners / 2 ? 1e6 : 0);
        }
    }
}

static void test_a_minority_cannot_raise_the_baseline(void)
{
    double merged = 1;
    start(LEARNERS);
    train(LEARNERS, LEARNERS, 0.6, 50);
    for (uint32_t r = 0; r < 200; r++) { /* Three of eight win every round. */
        merged = push_together(0, 3, 10 * merged);
        CU_ASSERT_TRUE(merged > 0 && merged < 2.5);
    }
}

static void test_an_outlier_is_clipped_until_it_is_outvoted(void)
{
    start(4);
    world.guard.fragment_count = 1;
    train(4, 4, 0.6, 50);
    for (uint32_t r = 0; r < 10; r++) {
        CU_ASSERT_DOUBLE_EQUAL(push_together(0, 1, 100), 1.5, 0.3);
    }
    (void)push_together(1, 3, 1);
    CU_ASSERT_EQUAL(push_together(0, 1, 100), 0);
    CU_ASSERT_EQUAL(push_together(0, 1, 1), 1);
}

/* The norms of a diverged learner scatter around the largest plausible one, which is 200 here. */
static void test_a_rejected_learners_outliers_stay_rejected(void)
{
    static const enum dl_trust trusts[] = {DL_TRUST_KNOWN, DL_TRUST_FULL, DL_TRUST_OPEN};
    for (size_t t = 0; t < DL_COUNT_OF(trusts); t++) {
        for (uint32_t learners = 2; learners <= LEARNERS; learners++) {
            start(learners);
            world.trust = trusts[t];
            train(learners, learners, 0.6, 50);
            CU_ASSERT_EQUAL(push_together(0, 1, 300), 0);
            CU_ASSERT_EQUAL(push_together(0, 1, 100), 0);
            CU_ASSERT_EQUAL(world.guard.learners[0].refused, 2);
            /* A normal push clears it. */
            CU_ASSERT_EQUAL(push_together(0, 1, 1), 1);
            CU_ASSERT(push_together(0, 1, 100) > 0);
            /* So does a majority that follows it. */
            CU_ASSERT_EQUAL(push_together(0, 1, 300), 0);
            (void)push_together(1, learners, 300);
            CU_ASSERT_EQUAL(push_together(0, 1, 300), 300);
        }
    }
}

static void test_a_burst_that_most_learners_have_had_is_not_clipped(void)
{
    start(4);
    train(4, 4, 0.6, 50);
    for (uint32_t id = 0; id < 4; id++) {
        CU_ASSERT_EQUAL(push_together(id, id + 1, 10) == 10, id == 3);
        (void)push_together(0, 4, 1);
    }
}

static void test_missing_learners_count_for_a_while(void)
{
    start(4);
    sy_guard_update_electorate(&world.guard, 4, 0, 60);
    train(4, 4, 0.6, 50);
    memset(world.is_present + 1, false, 3);
    for (int64_t now = 100; now <= 160; now += 10) {
        sy_guard_update_electorate(&world.guard, 1, now, 60);
        CU_ASSERT_EQUAL(push_together(0, 1, 1e6), now < 160 ? 0 : 1e6);
    }
}

static void test_a_late_push_need_not_agree(void)
{
    for (uint32_t is_late = 0; is_late < 2; is_late++) {
        start(4);
        for (uint32_t r = 0; r < 100; r++) {
            for (uint32_t id = 0; id < 4; id++) {
                push(id, id, id == 0 ? -0.03 : 0.8, 1, STEPS);
            }
            world.pushes[0].is_late = is_late == 1;
            close_round(4);
        }
        CU_ASSERT_EQUAL(world.refused[0] == 0, is_late == 1);
    }
}

/* State format 4 stored the first 2524 bytes: the history without votes. */
static void test_a_fragment_without_votes_restores(void)
{
    static uint8_t stored[SY_GUARD_FRAGMENT_BYTES];
    start(4);
    train(4, 4, 0.6, 50);
    (void)sy_guard_save(&world.guard, 0, stored);
    start(4);
    CU_ASSERT_TRUE(sy_guard_restore(&world.guard, 0, stored, 2524));
    CU_ASSERT_DOUBLE_EQUAL(push_together(0, 1, 10), 1.5, 0.2);
    CU_ASSERT_EQUAL(push_together(0, 4, 1000), 1000);
}

static double cosine_of(const struct sy_direction *a, const struct sy_direction *b)
{
    double dot = 0, aa = 0, bb = 0;
    for (uint32_t k = 0; k < SY_DIRECTION; k++) {
        dot += a->values[k] * b->values[k];
        aa += a->values[k] * a->values[k];
        bb += b->values[k] * b->values[k];
    }
    return dot / sqrt(aa * bb);
}

static void test_directions_are_those_of_the_pushes(void)
{
    enum { BLOCKS = 40 };
    static float values[2][BLOCKS * DL_BLOCK];
    static uint8_t encoded[BLOCKS * DL_BLOCK * 4];
    start(1);
    for (uint32_t i = 0; i < BLOCKS * DL_BLOCK; i++) {
        values[0][i] = (float)(1e-3 * noise());
        values[1][i] = -7 * values[0][i];
    }
    const struct dl_tensor tensors[] = {{.name = "a", .rank = 2, .shape = {BLOCKS / 2, DL_BLOCK}},
                                        {.name = "b", .rank = 2, .shape = {BLOCKS / 2, DL_BLOCK}}};
    struct dl_layout *layout = NULL;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_layout_new(tensors, 2, 1, DL_LAYOUT_BALANCED, &layout, &err), DL_OK);
    struct sy_direction first, other;
    dl_codec_encode(DL_CODEC_NONE, values[0], BLOCKS, encoded);
    sy_direction_take(DL_CODEC_NONE, encoded, layout, 0, 3, &first);
    for (int codec = DL_CODEC_NONE; codec <= DL_CODEC_INT4; codec++) {
        dl_codec_encode((enum dl_codec)codec, values[1], BLOCKS, encoded);
        sy_direction_take((enum dl_codec)codec, encoded, layout, 0, 3, &other);
        CU_ASSERT_TRUE(cosine_of(&first, &other) < -0.97);
    }
    sy_direction_take(DL_CODEC_INT4, encoded, layout, 0, 4, &other); /* Other places. */
    CU_ASSERT_TRUE(fabs(cosine_of(&first, &other)) < 0.25);
    layout->tensors[layout->slices[1].tensor].role = DL_TENSOR_BUFFER; /* The second half no longer counts. */
    sy_direction_take(DL_CODEC_INT4, encoded, layout, 0, 3, &other);
    CU_ASSERT_DOUBLE_EQUAL(cosine_of(&first, &other), -sqrt(0.5), 0.08);
    CU_ASSERT_EQUAL(sy_norm_without_buffers(layout, 0, (const double[]){9, 1e12}), 3);
    bool is_nan = isnan(sy_norm_without_buffers(layout, 0, (const double[]){9, INFINITY}));
    CU_ASSERT_TRUE(is_nan);
    memset(encoded, 0, sizeof encoded);
    sy_direction_take(DL_CODEC_BF16, encoded, layout, 0, 3, &other);
    CU_ASSERT_EQUAL(other.values[0], 0);
    dl_layout_free(layout);
    sy_guard_release(&world.guard);
}

/* Returns how long a push is merged that claims four times the others' steps, and is three times as long as theirs. */
static double merged_length_of_a_fast_push(enum dl_merge_rule rule, enum dl_trust trust, bool is_late, bool has_missed)
{
    start(4);
    world.rule = rule;
    world.trust = trust;
    for (int round = 0; round < 10; round++) {
        for (uint32_t i = 0; i < 4; i++) {
            bool is_fast = round == 9 && i == 3;
            push(i, i, 0.5, is_fast ? 3 : 1, is_fast ? 4 * STEPS : STEPS);
            world.pushes[i].share = is_fast ? 4 : 1;
            world.pushes[i].is_late = is_fast && is_late;
            world.pushes[i].has_missed = is_fast && has_missed;
        }
        close_round(4);
    }
    CU_ASSERT(world.merged[3] == 10 && world.trimmed[0] == 0);
    return 3 * (1 - world.trimmed[3]);
}

static void test_claimed_steps_do_not_steer_the_momentum(void)
{
    CU_ASSERT_DOUBLE_EQUAL(merged_length_of_a_fast_push(DL_RULE_ORTHOGONAL, DL_TRUST_KNOWN, false, false), 1, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(merged_length_of_a_fast_push(DL_RULE_ORTHOGONAL, DL_TRUST_FULL, false, false), 3, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(merged_length_of_a_fast_push(DL_RULE_IDLE_EXPERTS, DL_TRUST_KNOWN, false, false), 3, 1e-9);
    /* Claiming an old base in every round does not earn the allowance of a missed round. */
    CU_ASSERT(merged_length_of_a_fast_push(DL_RULE_ORTHOGONAL, DL_TRUST_KNOWN, true, false) <
              merged_length_of_a_fast_push(DL_RULE_ORTHOGONAL, DL_TRUST_KNOWN, true, true));
}

/* The syncer restarts, from its own state or from that of version 0.6.0, which ends with the votes. */
static void restart(uint32_t learners, bool is_old)
{
    static uint8_t stored[SY_GUARD_FRAGMENT_BYTES];
    size_t bytes = sy_guard_save(&world.guard, 0, stored);
    bytes = is_old ? SY_GUARD_HISTORY_BYTES + SY_GUARD_VOTES_HEAD_BYTES + learners * SY_GUARD_VOTE_BYTES : bytes;
    memset(world.guard.fragments, 0, sizeof *world.guard.fragments);
    CU_ASSERT_TRUE(sy_guard_restore(&world.guard, 0, stored, bytes));
}

/* Learner 0 is away while the others converge on their data. The syncer restarts before and after its return. */
static uint32_t refusals_after_return(uint32_t learners, bool is_exempt, double norm)
{
    start_with(learners, 1);
    train(learners, learners, 0.5, 40);
    for (int round = 0; round < 200; round++) {
        uint32_t count = 0;
        if (round == 50 || round == 150) {
            restart(learners, round == 50 && learners % 2 == 0);
        }
        world.is_present[0] = round >= 100;
        for (uint32_t id = world.is_present[0] ? 0 : 1; id < learners; id++) {
            push(count, id, 0.5, usual_norm() * (id == 0 ? norm : fmax(pow(0.9, round), 0.02)), STEPS);
            world.pushes[count++].is_exempt = is_exempt;
        }
        close_round(count);
    }
    return world.refused[0];
}

static void test_a_returning_learner_is_compared_with_itself(void)
{
    for (uint32_t learners = 2; learners <= FLEET; learners += learners < 6 ? 1 : 11) {
        CU_ASSERT_EQUAL(refusals_after_return(learners, true, 3), 0);
        CU_ASSERT(world.trimmed[0] > 90);
        CU_ASSERT(refusals_after_return(learners, true, 100) > 90);
        CU_ASSERT(refusals_after_return(learners, false, 3) > 90);
    }
}

UNIT_MAIN("guard", {"a settled loss", test_learners_of_a_settled_loss_lose_nothing},
          {"healthy learners lose nothing", test_healthy_learners_lose_nothing},
          {"a slow learner is heard to the end", test_a_slow_learner_is_heard_to_the_end},
          {"joiners do not outvote an earlier learner", test_joiners_do_not_outvote_an_earlier_learner},
          {"agreement leaves no credit for noise", test_agreement_leaves_no_credit_for_noise},
          {"an unusual batch counts once", test_an_unusual_batch_counts_once},
          {"who pulls the other way is refused", test_who_pulls_the_other_way_is_refused},
          {"liars who agree do not win open training", test_liars_who_agree_do_not_win_open_training},
          {"who turns round loses its standing", test_who_turns_round_loses_its_standing},
          {"standing gives nobody one decisive push", test_standing_gives_nobody_one_decisive_push},
          {"weightless pushes earn no standing", test_weightless_pushes_earn_no_standing},
          {"two that pretend together weigh little more", test_two_that_pretend_together_weigh_little_more},
          {"a fast learner counts in full", test_a_fast_learner_counts_in_full},
          {"length is held against what was", test_length_is_held_against_what_was},
          {"the first pushes are bounded, too", test_the_first_pushes_are_bounded_too},
          {"a round does not decide what is usual", test_a_round_does_not_decide_what_is_usual},
          {"a restart changes nothing", test_a_restart_changes_nothing},
          {"a majority moves the baseline by any factor", test_a_majority_moves_the_baseline_by_any_factor},
          {"a minority cannot raise the baseline", test_a_minority_cannot_raise_the_baseline},
          {"an outlier is clipped until it is outvoted", test_an_outlier_is_clipped_until_it_is_outvoted},
          {"a rejected learner's outliers stay rejected", test_a_rejected_learners_outliers_stay_rejected},
          {"a burst that most learners have had is not clipped",
           test_a_burst_that_most_learners_have_had_is_not_clipped},
          {"claimed steps do not steer the momentum", test_claimed_steps_do_not_steer_the_momentum},
          {"missing learners count for a while", test_missing_learners_count_for_a_while},
          {"a returning learner is compared with itself", test_a_returning_learner_is_compared_with_itself},
          {"a late push need not agree", test_a_late_push_need_not_agree},
          {"a fragment without votes restores", test_a_fragment_without_votes_restores},
          {"directions are those of the pushes", test_directions_are_those_of_the_pushes})
