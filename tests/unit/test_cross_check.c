/* Tests whom the learners' losses put in doubt and blame (syncer/core/loss/cross_check.h), over generated fleets,
 * intervals and amounts of noise. The losses are made up here, in the shapes that real runs have shown. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "syncer/core/trust/guard.h"
#include "tests/unit/unit.h"

enum { LEARNERS_MAX = 8, ONSET = 60, SEEDS = 4 };

struct fleet {
    uint32_t count, heavy; /* The first `heavy` learners have 96 % of the weight, and an eighth of the variance. */
    uint32_t interval, slowness; /* The others take a step in the time of so many. */
    double noise;                /* The others' standard deviation per step, as a share of the loss. */
};

static const struct fleet fleets[] = {{2, 1, 12, 1, 0.18},  {2, 1, 4, 1, 0.18},  {2, 1, 12, 4, 0.09},
                                      {2, 1, 100, 1, 0.01}, {6, 2, 12, 1, 0.18}, {6, 2, 4, 1, 0.02},
                                      {5, 3, 24, 1, 0.1},   {4, 1, 24, 2, 0.1}};

/* A learner's expected loss at a time in syncs. */
typedef double (*course_fn)(bool is_heavy, double time);

struct run {
    struct sy_guard guard;
    struct fleet fleet;
    uint64_t random;
    uint32_t syncs, absent;                /* The first `absent` learners do not train. */
    uint32_t limited, blamed, first_blame; /* Syncs. */
    uint32_t blamed_ever;                  /* A bit for each learner. */
};

static double uniform(struct run *run)
{
    run->random = run->random * 6364136223846793005u + 1442695040888963407u;
    return ((double)(run->random >> 11) + 0.5) / 0x1p53;
}

/* Log-normal with a mean of 1, which has the long tail of a small batch's loss. */
static double noise_factor(struct run *run, double deviation)
{
    double variance = log1p(deviation * deviation), radius = sqrt(-2 * log(uniform(run)));
    return exp(sqrt(variance) * radius * cos(2 * M_PI * uniform(run)) - variance / 2);
}

static struct run *start(struct fleet fleet, uint64_t seed)
{
    struct dl_err err;
    struct run *run = calloc(1, sizeof *run);
    CU_ASSERT_PTR_NOT_NULL_FATAL(run);
    CU_ASSERT_EQUAL_FATAL(sy_guard_init(&run->guard, 1, 0, &err), DL_OK);
    run->fleet = fleet;
    run->random = seed * 0x9e3779b97f4a7c15u;
    return run;
}

static void finish(struct run *run)
{
    sy_guard_release(&run->guard);
    free(run);
}

static void train(struct run *run, course_fn course, uint32_t until)
{
    const struct fleet *fleet = &run->fleet;
    struct sy_cross_check *check = &run->guard.cross_check;
    static double shares[DL_SPEC_LEARNERS_MAX];
    for (; run->syncs < until; run->syncs++) {
        for (uint32_t id = 0; id < LEARNERS_MAX; id++) {
            bool is_heavy = id < fleet->heavy, trains = id >= run->absent && id < fleet->count;
            shares[id] = !trains ? -1 : is_heavy ? 0.96 / fleet->heavy : 0.04 / (fleet->count - fleet->heavy);
            for (uint32_t step = 0; trains && step < fleet->interval; step += is_heavy ? 1 : fleet->slowness) {
                double loss = course(is_heavy, run->syncs + (double)step / fleet->interval);
                sy_cross_check_on_loss(check, id, loss * noise_factor(run, fleet->noise / (is_heavy ? sqrt(8) : 1)));
            }
        }
        sy_cross_check_on_sync(check, shares, run->syncs + 1);
        run->limited += sy_cross_check_limits_all(check);
        run->first_blame = run->blamed == 0 ? run->syncs : run->first_blame;
        run->blamed += sy_cross_check_blames(check);
        for (uint32_t id = 0; id < fleet->count; id++) {
            run->blamed_ever |= check->learners[id].is_blamed ? 1u << id : 0;
        }
    }
}

/* --- courses --- */

static double healthy(bool is_heavy, double time)
{
    (void)is_heavy;
    return 2 + 3.5 * exp(-time / 3) + 0.3 * exp(-time / 100);
}

/* Syncs since the fault began, which is amid a sync; negative before. */
static double since(double time)
{
    return time - ONSET - 0.7;
}

static double damaged(double time)
{
    return healthy(false, time) + 2.5 * (1 - exp(-fmax(since(time), 0) / 25));
}

static double new_data(double time)
{
    return healthy(true, time) + (since(time) < 0 ? 0 : 3 * exp(-since(time) / 2) + 1.5 * exp(-since(time) / 20));
}

static double other_tokenizer(bool is_heavy, double time)
{
    return is_heavy ? new_data(time) : damaged(time);
}

static double random_bytes(bool is_heavy, double time)
{
    return !is_heavy ? damaged(time) : since(time) < 0 ? healthy(true, time) : 5.6;
}

static double one_batch(bool is_heavy, double time)
{
    return is_heavy ? healthy(true, time) * exp(-fmax(since(time), 0) / 4) : damaged(time);
}

static double few_batches(bool is_heavy, double time)
{
    return is_heavy ? healthy(true, time) * exp(-fmax(since(time), 0) / 200) : damaged(time);
}

static double new_data_for_all(bool is_heavy, double time)
{
    (void)is_heavy;
    return new_data(time);
}

static double harder_data_for_all(bool is_heavy, double time)
{
    return healthy(is_heavy, time) * (since(time) < 0 ? 1 : 2);
}

static double easier_data_for_all(bool is_heavy, double time)
{
    return healthy(is_heavy, time) * (since(time) < 0 ? 1 : 0.3);
}

/* A higher rate costs small batches more. */
static double higher_rate(bool is_heavy, double time)
{
    return healthy(is_heavy, time) * (1 + (is_heavy ? 0.2 : 0.45) * fmin(fmax(since(time), 0) / 3, 1));
}

/* The loss of a model that has exploded jumps up and down, for each learner at another time. */
static double explosion(bool is_heavy, double time)
{
    bool is_high = since(time) > 20 && fmod(since(time) + (is_heavy ? 0 : 9), 17) < 4;
    return since(time) < 0 ? healthy(is_heavy, time) : is_high ? 30 : 12;
}

static double different_data(bool is_heavy, double time)
{
    return healthy(is_heavy, time) + (is_heavy ? 0 : (1 - exp(-time / 3)) * (1.2 + 1.5 * (1 - exp(-time / 50))));
}

static double light_learners_break(bool is_heavy, double time)
{
    return is_heavy || since(time) < 0 ? healthy(true, time) : damaged(time) + 1.5 + 5 * exp(-since(time) / 2);
}

static double harmless_new_data(bool is_heavy, double time)
{
    return is_heavy ? new_data(time) : healthy(false, time);
}

static double around_zero(bool is_heavy, double time)
{
    return time < 3 ? -0.1 : sin(time / (is_heavy ? 7 : 5));
}

/* --- tests --- */

#define FOR_RUNS(run, courses, course)                                                                                 \
    for (size_t i = 0; i < DL_COUNT_OF(courses) * DL_COUNT_OF(fleets) * SEEDS; i++)                                    \
        for (course_fn course = (courses)[i / SEEDS / DL_COUNT_OF(fleets)]; course != NULL; course = NULL)             \
            for (struct run *run = start(fleets[i / SEEDS % DL_COUNT_OF(fleets)], i + 1); run != NULL;                 \
                 finish(run), run = NULL)

static void check(bool holds, size_t draw, const struct run *run)
{
    if (!holds) {
        printf("course %zu, fleet %zu: limited for %u syncs, blamed %#x for %u from sync %u\n",
               draw / SEEDS / DL_COUNT_OF(fleets), draw / SEEDS % DL_COUNT_OF(fleets), run->limited, run->blamed_ever,
               run->blamed, run->first_blame);
    }
    CU_ASSERT(holds);
}

static void test_heavy_learners_with_wrong_data_are_blamed_and_nobody_else(void)
{
    static const course_fn courses[] = {other_tokenizer, random_bytes, one_batch};
    FOR_RUNS(run, courses, course)
    {
        train(run, course, ONSET + 60);
        const struct sy_cross_check *verdicts = &run->guard.cross_check;
        check(run->blamed_ever == (1u << run->fleet.heavy) - 1 && run->first_blame <= ONSET + 20, i, run);
        check(sy_cross_check_limits_all(verdicts) && sy_cross_check_blames(verdicts) &&
                  sy_cross_check_questions_model(verdicts),
              i, run);
        check(verdicts->good_tokens <= ONSET + 1 && verdicts->good_tokens >= ONSET - 16, i, run);
    }
}

static bool is_blamed_at_end(const struct run *run)
{
    static struct sy_cross_check ended;
    ended = run->guard.cross_check;
    sy_cross_check_conclude(&ended);
    for (uint32_t id = run->fleet.heavy; id < run->fleet.count; id++) {
        CU_ASSERT(!ended.learners[id].is_blamed);
    }
    return sy_cross_check_blames(&ended) && ended.to > ended.from;
}

static void test_a_job_that_ends_just_before_the_doubt_blames_its_suspects(void)
{
    static const course_fn courses[] = {other_tokenizer, random_bytes};
    FOR_RUNS(run, courses, course)
    {
        bool was_blamed = false;
        for (train(run, course, ONSET); run->limited == 0 && run->syncs < 400; train(run, course, run->syncs + 1)) {
            was_blamed = is_blamed_at_end(run);
        }
        check(was_blamed && is_blamed_at_end(run), i, run);
    }
}

enum { ENDINGS = 140 };

/* Counts the syncs from the onset on after which the job's end would blame somebody. */
static uint32_t count_blamed_endings(struct run *run, course_fn course)
{
    uint32_t blamed = 0;
    for (uint32_t until = ONSET; until < ONSET + ENDINGS; until++) {
        train(run, course, until);
        blamed += is_blamed_at_end(run);
    }
    return blamed;
}

static void test_a_healthy_job_may_end_after_any_sync(void)
{
    static const course_fn courses[] = {
        healthy,     different_data,     light_learners_break, new_data_for_all, harder_data_for_all,
        higher_rate, easier_data_for_all};
    FOR_RUNS(run, courses, course)
    {
        check(count_blamed_endings(run, course) == 0, i, run);
    }
}

/* With a heavy suspect, a very noisy learner's loss can look like a rise of 2 % for a few syncs. */
static void test_harmless_new_data_is_blamed_in_under_one_ending_in_a_thousand(void)
{
    static const course_fn courses[] = {harmless_new_data, harmless_new_data, harmless_new_data, harmless_new_data};
    uint32_t blamed = 0, endings = 0;
    FOR_RUNS(run, courses, course)
    {
        uint32_t count = count_blamed_endings(run, course);
        double sync_noise = run->fleet.noise / sqrt((double)run->fleet.interval / run->fleet.slowness);
        check(count == 0 || sync_noise > 0.05, i, run);
        blamed += count;
        endings += ENDINGS;
    }
    CU_ASSERT(1000 * blamed < endings);
}

static double fault_syncs;

/* A small model's loss falls so steeply at first that it seems to jump. */
static double breaks_early(bool is_heavy, double time)
{
    double loss = 0.7 + 4.8 * exp(-time / 5), after = time - fault_syncs;
    return after < 0 ? loss : is_heavy ? 1 + 7 * exp(-after / 8) : loss + 2 * (1 - exp(-after / 25));
}

static void test_a_fault_is_found_while_the_loss_still_falls_steeply(void)
{
    static const course_fn courses[] = {breaks_early, breaks_early, breaks_early, breaks_early};
    FOR_RUNS(run, courses, course)
    {
        fault_syncs = 12.3 + (double)(i % 13);
        train(run, course, 60);
        check(run->blamed_ever == (1u << run->fleet.heavy) - 1, i, run);
    }
}

/* With one fragment, a single merge can make the others' losses jump too. */
static double ruins_at_once(bool is_heavy, double time)
{
    return is_heavy ? new_data(time) : healthy(false, time) + (since(time) < fault_syncs ? 0 : 4.5);
}

static void test_sudden_damage_brings_the_limits_even_if_it_looks_planned(void)
{
    static const course_fn courses[] = {ruins_at_once, ruins_at_once};
    FOR_RUNS(run, courses, course)
    {
        fault_syncs = (double)(i % 7);
        train(run, course, ONSET + 40);
        check(sy_cross_check_limits_all(&run->guard.cross_check) || 2 * run->fleet.heavy > run->fleet.count, i, run);
        check(run->blamed_ever < 1u << run->fleet.heavy, i, run);
    }
}

static double falls_steeply(bool is_heavy, double time)
{
    (void)is_heavy;
    return 0.7 + 4.8 * exp(-time / 8);
}

static void test_learners_that_join_during_a_steep_fall_make_no_suspects(void)
{
    static const course_fn courses[] = {falls_steeply, falls_steeply};
    FOR_RUNS(run, courses, course)
    {
        run->absent = run->fleet.heavy;
        train(run, course, 4 + (uint32_t)i % 17);
        run->absent = 0;
        bool has_suspects = false;
        while (run->syncs < 80) {
            train(run, course, run->syncs + 1);
            for (uint32_t id = 0; id < run->fleet.count; id++) {
                has_suspects = has_suspects || run->guard.cross_check.learners[id].suspect_syncs > 0;
            }
        }
        check(!has_suspects, i, run);
    }
}

static double light_learners_break_early(bool is_heavy, double time)
{
    return 0.7 + 4.8 * exp(-time / 5) + (is_heavy || time < fault_syncs ? 0 : 6 + (time - fault_syncs) / 20);
}

static void test_light_learners_that_break_early_put_no_suspicion_on_the_others(void)
{
    static const course_fn courses[] = {light_learners_break_early, light_learners_break_early};
    FOR_RUNS(run, courses, course)
    {
        fault_syncs = 12.3 + (double)(i % 13);
        train(run, course, 60);
        check(!run->guard.cross_check.has_heavy_suspects, i, run);
        train(run, course, 200);
        check(run->limited == 0, i, run);
    }
}

static void test_damage_without_a_jump_is_found_by_half_of_the_learners(void)
{
    static const course_fn courses[] = {few_batches};
    FOR_RUNS(run, courses, course)
    {
        train(run, course, ONSET + 50);
        bool is_half = 2 * run->fleet.heavy <= run->fleet.count;
        check(run->blamed_ever == (is_half ? (1u << run->fleet.heavy) - 1 : 0), i, run);
        check(sy_cross_check_limits_all(&run->guard.cross_check) == is_half, i, run);
    }
}

static void test_healthy_fleets_and_broken_light_learners_bring_no_limits(void)
{
    static const course_fn courses[] = {healthy,           different_data, light_learners_break,
                                        harmless_new_data, around_zero,    easier_data_for_all};
    FOR_RUNS(run, courses, course)
    {
        train(run, course, 400);
        check(run->limited == 0 && run->blamed == 0, i, run);
    }
}

/* As for a classifier with two items in a batch. */
static void test_noise_as_large_as_the_loss_brings_no_limits(void)
{
    for (uint32_t seed = 0; seed < 40; seed++) {
        struct run *run =
            start((struct fleet){2 + seed % 2, 1, seed % 4 < 2 ? 4 : 24, 1, seed % 8 < 4 ? 1 : 0.5}, seed);
        train(run, healthy, 2000);
        check(run->limited == 0 && run->blamed == 0, seed, run);
        finish(run);
    }
}

static void test_a_planned_rise_blames_nobody_and_its_limits_end(void)
{
    static const course_fn courses[] = {new_data_for_all, harder_data_for_all, higher_rate};
    FOR_RUNS(run, courses, course)
    {
        train(run, course, 400);
        check(run->blamed == 0 && run->limited <= 64 && !sy_cross_check_limits_all(&run->guard.cross_check), i, run);
    }
}

/* The light learners' noise hides at first that their losses have risen too. */
static void test_a_planned_rise_blames_nobody_beside_very_noisy_learners(void)
{
    static const course_fn courses[] = {new_data_for_all, harder_data_for_all};
    for (uint32_t seed = 0; seed < 80; seed++) {
        struct run *run =
            start((struct fleet){2 + seed % 2, 1, seed % 4 < 2 ? 4 : 24, 1, seed % 8 < 4 ? 1 : 0.5}, seed);
        train(run, courses[seed / 40], 400);
        check(run->blamed == 0 && !sy_cross_check_limits_all(&run->guard.cross_check), seed, run);
        finish(run);
    }
}

static void test_jumps_after_an_explosion_blame_nobody(void)
{
    static const course_fn courses[] = {explosion};
    FOR_RUNS(run, courses, course)
    {
        train(run, course, ONSET + 60);
        check(run->blamed == 0 && sy_cross_check_limits_all(&run->guard.cross_check), i, run);
    }
}

static void test_trust_returns_with_the_losses(void)
{
    static const course_fn courses[] = {other_tokenizer, random_bytes, one_batch};
    FOR_RUNS(run, courses, course)
    {
        train(run, course, ONSET + 25);
        train(run, healthy, ONSET + 55);
        check(run->limited > 0 && !sy_cross_check_limits_all(&run->guard.cross_check), i, run);
        train(run, healthy, ONSET + 75);
        check(!sy_cross_check_blames(&run->guard.cross_check), i, run);
    }
}

static double stays_damaged(bool is_heavy, double time)
{
    (void)is_heavy;
    return damaged(time);
}

static void test_the_blame_outlasts_a_restart_and_the_culprit_until_the_damage_is_gone(void)
{
    static const course_fn courses[] = {other_tokenizer};
    static uint8_t bytes[SY_GUARD_BYTES_MAX];
    FOR_RUNS(run, courses, course)
    {
        train(run, course, ONSET + 25);
        uint64_t good_tokens = run->guard.cross_check.good_tokens;
        size_t size = sy_guard_save(&run->guard, SY_GUARD_LEARNERS, bytes);
        memset(&run->guard.cross_check, 0, sizeof run->guard.cross_check);
        CU_ASSERT(sy_guard_restore(&run->guard, SY_GUARD_LEARNERS, bytes, size));
        run->absent = run->fleet.heavy;
        train(run, stays_damaged, 400);
        check(run->blamed == 400 - run->first_blame && run->guard.cross_check.good_tokens == good_tokens, i, run);
        train(run, healthy, 460);
        check(!sy_cross_check_blames(&run->guard.cross_check) && !sy_cross_check_limits_all(&run->guard.cross_check), i,
              run);
    }
}

static void test_a_heavy_newcomer_with_wrong_data_is_blamed(void)
{
    static const course_fn courses[] = {other_tokenizer, random_bytes};
    FOR_RUNS(run, courses, course)
    {
        run->absent = run->fleet.heavy;
        train(run, course, ONSET + 1);
        run->absent = 0;
        train(run, course, ONSET + 40);
        check(run->blamed_ever == (2 * run->fleet.heavy <= run->fleet.count ? (1u << run->fleet.heavy) - 1 : 0), i,
              run);
    }
}

/* The others lose a little when the model is no longer theirs alone. */
static double shared_with_other_data(bool is_heavy, double time)
{
    return is_heavy ? (time < 10 ? 4 : 1.2) : healthy(false, time) * (since(time) < 0 ? 1 : 1.1);
}

static void test_a_heavy_learner_with_other_data_may_join_or_return(void)
{
    static const course_fn courses[] = {shared_with_other_data, shared_with_other_data};
    FOR_RUNS(run, courses, course)
    {
        train(run, course, i < DL_COUNT_OF(fleets) * SEEDS ? 0 : 9);
        run->absent = run->fleet.heavy;
        train(run, course, ONSET);
        run->absent = 0;
        train(run, course, ONSET + 100);
        check(run->limited == 0 && run->blamed == 0, i, run);
    }
}

static const struct sy_cross_check *watched;

/* The limits keep the others' loss near its best. */
static double harms_while_trusted(bool is_heavy, double time)
{
    return is_heavy ? other_tokenizer(true, time) : since(time) < 0 || sy_cross_check_limits_all(watched) ? 2.2 : 2.6;
}

static void test_a_fault_that_lasts_is_trusted_ever_more_seldom(void)
{
    struct run *run = start(fleets[3], 1);
    watched = &run->guard.cross_check;
    train(run, harms_while_trusted, 400);
    uint32_t limited = run->limited, blamed = run->blamed;
    train(run, harms_while_trusted, 2400);
    CU_ASSERT(run->limited - limited > 1900 && run->limited - limited < 2000 && run->blamed - blamed == 2000);
    finish(run);
}

UNIT_MAIN("cross_check",
          {"a job that ends just before the doubt blames its suspects",
           test_a_job_that_ends_just_before_the_doubt_blames_its_suspects},
          {"a healthy job may end after any sync", test_a_healthy_job_may_end_after_any_sync},
          {"harmless new data is blamed in under one ending in a thousand",
           test_harmless_new_data_is_blamed_in_under_one_ending_in_a_thousand},
          {"heavy learners with wrong data are blamed, and nobody else",
           test_heavy_learners_with_wrong_data_are_blamed_and_nobody_else},
          {"a fault is found while the loss still falls steeply",
           test_a_fault_is_found_while_the_loss_still_falls_steeply},
          {"sudden damage brings the limits even if it looks planned",
           test_sudden_damage_brings_the_limits_even_if_it_looks_planned},
          {"light learners that break early put no suspicion on the others",
           test_light_learners_that_break_early_put_no_suspicion_on_the_others},
          {"learners that join during a steep fall make no suspects",
           test_learners_that_join_during_a_steep_fall_make_no_suspects},
          {"damage without a jump is found by half of the learners",
           test_damage_without_a_jump_is_found_by_half_of_the_learners},
          {"healthy fleets and broken light learners bring no limits",
           test_healthy_fleets_and_broken_light_learners_bring_no_limits},
          {"noise as large as the loss brings no limits", test_noise_as_large_as_the_loss_brings_no_limits},
          {"a planned rise blames nobody, and its limits end", test_a_planned_rise_blames_nobody_and_its_limits_end},
          {"a planned rise blames nobody beside very noisy learners",
           test_a_planned_rise_blames_nobody_beside_very_noisy_learners},
          {"jumps after an explosion blame nobody", test_jumps_after_an_explosion_blame_nobody},
          {"trust returns with the losses", test_trust_returns_with_the_losses},
          {"the blame outlasts a restart and the culprit, until the damage is gone",
           test_the_blame_outlasts_a_restart_and_the_culprit_until_the_damage_is_gone},
          {"a heavy newcomer with wrong data is blamed", test_a_heavy_newcomer_with_wrong_data_is_blamed},
          {"a heavy learner with other data may join or return",
           test_a_heavy_learner_with_other_data_may_join_or_return},
          {"a fault that lasts is trusted ever more seldom", test_a_fault_that_lasts_is_trusted_ever_more_seldom})
