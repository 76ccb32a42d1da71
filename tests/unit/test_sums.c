/* Tests a site's sums: their arithmetic (syncer/merge/sum.h), and that the core merges all of one or none. */
#include "common/hash/rng.h"
#include "common/mem.h"
#include "common/spec/rule.h"
#include "common/tensor/codec.h"
#include "syncer/merge/sample.h"
#include "syncer/merge/sum.h"
#include "tests/unit/core_rig.h"

#define BLOCKS 40
#define ELEMENTS ((size_t)BLOCKS * DL_BLOCK)
#define PUSHES 11 /* More than the kernels add at once. */

static struct dl_rng rng;
static uint8_t encoded[PUSHES + 1][ELEMENTS * sizeof(float)];
static struct sy_push pushes[PUSHES + 1];

static float noise(void)
{
    float sum = 0;
    for (int i = 0; i < 4; i++) {
        sum += (float)dl_rng_below(&rng, 2001) / 1000 - 1;
    }
    return sum;
}

/* Pushes that share a part of relative size `common`. Every seventh element is zero in all. */
static void draw(enum dl_codec codec, uint32_t count, float common)
{
    static float shared[ELEMENTS], values[ELEMENTS];
    for (size_t i = 0; i < ELEMENTS; i++) {
        shared[i] = common * noise();
    }
    for (uint32_t m = 0; m < count; m++) {
        for (size_t i = 0; i < ELEMENTS; i++) {
            values[i] = i % 7 == 0 && i < ELEMENTS / 2 ? 0 : shared[i] + noise();
        }
        dl_codec_encode(codec, values, BLOCKS, encoded[m]);
        pushes[m] = (struct sy_push){.learner = m, .codec = codec, .encoded = encoded[m], .weight = 1 + m % 2};
    }
}

static void test_a_sum_is_the_weighted_mean(void)
{
    static const double error_max[] = {[DL_CODEC_NONE] = 1e-12,
                                       [DL_CODEC_BF16] = 1e-5,
                                       [DL_CODEC_INT8] = 1e-4,
                                       [DL_CODEC_INT4] = 0.02,
                                       [DL_CODEC_INT2] = 0.35};
    for (enum dl_codec codec = DL_CODEC_NONE; codec <= DL_CODEC_INT2; codec++) {
        static float mean[ELEMENTS], values[ELEMENTS];
        draw(codec, PUSHES, 0.5f);
        memset(mean, 0, sizeof mean);
        for (uint32_t m = 0; m < PUSHES; m++) {
            dl_codec_decode(codec, encoded[m], BLOCKS, values);
            for (size_t i = 0; i < ELEMENTS; i++) {
                mean[i] += (float)pushes[m].weight / 16 * values[i];
            }
        }
        static uint8_t whole[sizeof encoded[0]];
        sy_sum_encode(pushes, PUSHES, (struct sy_blocks){0, BLOCKS}, whole);
        dl_codec_decode(codec, whole, BLOCKS, values);
        double along = 0, squares = 0, error = 0;
        uint32_t filled = 0;
        for (size_t i = 0; i < ELEMENTS; i++) {
            along += (double)(values[i] * mean[i]);
            squares += (double)(mean[i] * mean[i]);
            error += (double)((values[i] - mean[i]) * (values[i] - mean[i]));
            filled += i % 7 == 0 && i < ELEMENTS / 2 && values[i] != 0;
        }
        CU_ASSERT_DOUBLE_EQUAL(along / squares, 1, 0.01); /* Two bits alone would give 0.88 or less. */
        CU_ASSERT(error / squares < error_max[codec]);
        CU_ASSERT_EQUAL(filled, 0);

        /* Replay makes it in one piece, and the relay chunk by chunk. */
        sy_sum_encode(pushes, PUSHES, (struct sy_blocks){0, 13}, encoded[PUSHES]);
        sy_sum_encode(pushes, PUSHES, (struct sy_blocks){13, BLOCKS - 13},
                      encoded[PUSHES] + 13 * dl_codec_block_bytes(codec));
        CU_ASSERT(memcmp(whole, encoded[PUSHES], dl_codec_bytes(codec, ELEMENTS)) == 0);
    }
}

static struct dl_slice slice = {.count = ELEMENTS};
static struct dl_fragment fragment = {.slice_count = 1, .padded_elements = ELEMENTS};
static const struct dl_layout layout = {
    .tensors = &(struct dl_tensor){.role = DL_TENSOR_WEIGHT}, .slices = &slice, .fragments = &fragment};

static double spread_of(uint32_t count)
{
    const struct sy_merge_job job = {.pushes = pushes, .push_count = count};
    float factors[PUSHES];
    double total = 0;
    for (uint32_t m = 0; m < count; m++) {
        total += pushes[m].weight;
    }
    for (uint32_t m = 0; m < count; m++) {
        factors[m] = (float)(pushes[m].weight / total);
    }
    return sy_sample_spread(&(struct sy_sample){&job, &slice, DL_RULE_FAITHFUL, 0}, factors, NULL).ratio;
}

/* Without the site's spread, eight learners of ten would look like one, and the gain would fall by half. */
static void test_the_merge_measures_the_same_spread(void)
{
    static const float commons[] = {0, 0.3f, 3};
    for (size_t i = 0; i < DL_COUNT_OF(commons); i++) {
        char spread[DL_WIRE_SPREAD_MAX];
        draw(DL_CODEC_INT8, 10, commons[i]);
        double apart = spread_of(10);
        sy_sum_spread(&layout, 0, pushes, 8, spread);
        CU_ASSERT(sy_sum_is_possible(spread, 1, 8));
        sy_sum_encode(pushes, 8, (struct sy_blocks){0, BLOCKS}, encoded[PUSHES]);
        for (uint32_t m = 0; m < 8; m++) {
            pushes[m].encoded = encoded[PUSHES];
            pushes[m].spread = spread;
        }
        CU_ASSERT_DOUBLE_EQUAL(spread_of(10) / apart, 1, 0.025);
    }
}

static void test_a_claimed_spread_is_bounded(void)
{
    char spread[] = {SY_SPREAD_LEAST, SY_SPREAD_LEAST + (int)SY_SPREAD_STEPS, 0};
    double squares[] = {3, 3};
    sy_sum_scale_squares(spread, squares);
    CU_ASSERT(squares[0] == 3 && squares[1] == 12);
    CU_ASSERT_TRUE(sy_sum_is_possible(spread, 2, 4));
    CU_ASSERT_FALSE(sy_sum_is_possible(spread, 2, 3));
    CU_ASSERT_FALSE(sy_sum_is_possible(spread, 1, 4) || sy_sum_is_possible(spread, 3, 4));
    CU_ASSERT_FALSE(sy_sum_is_possible("! ", 2, 4) || sy_sum_is_possible("!\xff", 2, 4));
    CU_ASSERT(sy_sum_is_possible("", 2, 1) && !sy_sum_is_possible("!!", 2, 1) && !sy_sum_is_possible("", 2, 2));
}

/* --- the core: learners 0 and 1 are at home, and 2 and 3 behind a relay --- */

#define LEARNERS 4

static struct rig *start(uint32_t quorum)
{
    struct rig *rig = rig_spec();
    rig->features = DL_FEATURES | DL_FEATURES_OF_RELAY;
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = quorum};
    rig->spec->sync.fragments = 1;
    rig_start(rig);
    rig_seed(rig, LEARNERS);
    return rig;
}

static struct sy_sum announce_site(struct rig *rig, uint64_t round)
{
    struct sy_sum sum = {0};
    for (uint32_t m = 2; m < LEARNERS; m++) {
        const struct dl_wire_push push = rig_push_of(rig, m, 0, round);
        CU_ASSERT_EQUAL_FATAL(rig_announce(rig, m, &push), DL_VERDICT_ACCEPTED);
        sum.summands[sum.count++] = (struct sy_summand){.member = m, .round = round};
    }
    return sum;
}

static void deliver(struct rig *rig, const struct sy_sum *sum, const struct sy_direction *direction)
{
    sy_core_on_sum_received(rig->core, rig->now_ns, sum, true, (struct sy_measured){.norm = 1, .direction = direction});
    rig_event(rig);
}

static void push_alone(struct rig *rig, uint32_t m, uint64_t round, const struct sy_direction *direction)
{
    const struct dl_wire_push push = rig_push_of(rig, m, 0, round);
    CU_ASSERT_EQUAL_FATAL(rig_announce(rig, m, &push), DL_VERDICT_ACCEPTED);
    deliver(rig, &(struct sy_sum){.count = 1, .summands = {{.member = m, .round = round}}}, direction);
}

/* If the round has closed. */
static void commit(struct rig *rig)
{
    if (rig_count(rig, SY_ACT_MERGE) == 1) {
        rig_commit(rig, 0);
        for (uint32_t m = 0; m < LEARNERS; m++) {
            rig_apply(rig, m, 0);
        }
    }
}

static void test_no_round_closes_within_a_sum(void)
{
    struct rig *rig = start(1);
    struct sy_sum sum = announce_site(rig, rig_open_round(rig, LEARNERS).round);
    deliver(rig, &sum, NULL);
    const struct sy_participant *who;
    CU_ASSERT_EQUAL_FATAL(sy_core_participants(rig->core, 0, &who), 2);
    CU_ASSERT(who[0].learner == 2 && who[1].learner == 3 && who[0].sum != 0 && who[1].sum == who[0].sum);
    CU_ASSERT(who[1].facts.tokens == rig->members[3].tokens);
    rig_free(rig);
}

static void test_a_sum_with_a_lost_push_is_not_merged(void)
{
    struct rig *rig = start(1);
    struct sy_sum sum = announce_site(rig, rig_open_round(rig, LEARNERS).round);
    sy_core_on_leave(rig->core, rig->now_ns, 3, SY_LEAVE_LOST);
    rig_event(rig);
    deliver(rig, &sum, NULL);
    CU_ASSERT(rig_count(rig, SY_ACT_MERGE) == 0 && rig_result(rig, 2) == DL_VERDICT_ABORTED);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_SEND), 0); /* It keeps its work, */
    rig_step(rig, 2);
    CU_ASSERT_PTR_NOT_NULL(rig_pull(rig, 2, 0)); /* and is asked for it again. */
    rig_free(rig);
}

/* The successor trains the same data again, which the sum would then bring into the model twice. */
static void test_a_waiting_sum_falls_with_a_replaced_learner(void)
{
    struct rig *rig = start(3);
    struct sy_sum sum = announce_site(rig, rig_open_round(rig, LEARNERS).round);
    deliver(rig, &sum, NULL);
    sy_core_on_leave(rig->core, rig->now_ns, 3, SY_LEAVE_LOST);
    rig_event(rig);
    CU_ASSERT_EQUAL(rig_view(rig).verdicts[DL_VERDICT_ABORTED], 0);
    uint32_t successor;
    const struct dl_wire_hello hello = rig_hello_of(rig, 3, 999);
    CU_ASSERT_EQUAL_FATAL(rig_hello(rig, &hello, &successor), DL_OK);
    CU_ASSERT(rig_result(rig, 2) == DL_VERDICT_ABORTED && rig_view(rig).verdicts[DL_VERDICT_ABORTED] == 2);
    rig_free(rig);
}

/* Eight learners have a part in common, and the ninth opposes it. Judges them until it is refused, with or without a
 * sum of the eight. Returns the rounds that this took. */
static uint32_t judge_majority(bool is_summed, double *agreement)
{
    enum { SITE = 8 };
    static struct sy_guard guard;
    static struct sy_direction directions[SITE + 2];
    const struct dl_sync_spec sync = {.trust = DL_TRUST_KNOWN, .merge.norm_limit = 20};
    bool is_present[DL_SPEC_LEARNERS_MAX] = {false};
    struct sy_candidate round[SITE + 1] = {0};
    struct dl_err err;
    uint32_t rounds = 0;
    dl_rng_init(&rng, 7, 0);
    CU_ASSERT_EQUAL_FATAL(sy_guard_init(&guard, 1, 1, &err), DL_OK);
    for (; rounds < 50 && round[SITE].finding == SY_GUARD_FINE; rounds++) {
        double squares = 0, mean_squares = 0;
        for (uint32_t k = 0; k < SY_DIRECTION; k++) {
            float common = 10 * noise(), mean = 0;
            for (uint32_t m = 0; m <= SITE; m++) {
                int8_t value = directions[m].values[k] = (int8_t)((m < SITE ? common : -common) + 20 * noise());
                mean += m < SITE ? (float)value / SITE : 0;
                squares += m < SITE ? (double)value * value / SITE : 0;
            }
            directions[SITE + 1].values[k] = (int8_t)lrintf(mean);
            mean_squares += (double)(mean * mean);
        }
        for (uint32_t m = 0; m <= SITE; m++) {
            bool is_in_sum = is_summed && m < SITE;
            is_present[m] = true;
            round[m] = (struct sy_candidate){.learner = m,
                                             .steps = 8,
                                             .peer_steps = 8,
                                             .norm = 1,
                                             .weight = 1,
                                             .direction = &directions[is_in_sum ? SITE + 1 : m],
                                             .spread = is_in_sum ? sqrt(squares / mean_squares) : 0};
        }
        sy_guard_judge(&guard, 0, round, SITE + 1, is_present, &sync);
        CU_ASSERT_EQUAL(round[0].finding, SY_GUARD_FINE);
    }
    *agreement = guard.learners[0].agreement;
    sy_guard_release(&guard);
    return rounds;
}

static void test_the_guard_judges_a_sum_like_its_pushes(void)
{
    double apart, summed;
    uint32_t rounds = judge_majority(false, &apart);
    CU_ASSERT_EQUAL(judge_majority(true, &summed), rounds);
    CU_ASSERT(rounds <= 4);
    CU_ASSERT(apart > 0.25 && fabs(summed - apart) < 0.06); /* Equal pushes would agree at over 0.9. */
}

static void test_the_last_rounds_take_no_sums(void)
{
    struct rig *rig = start(1);
    CU_ASSERT_TRUE(sy_core_may_sum(rig->core, 2));
    sy_core_on_stop_request(rig->core, rig->now_ns, DL_STOP_REQUESTED, "");
    rig_event(rig);
    CU_ASSERT_FALSE(sy_core_may_sum(rig->core, 2));
    rig_free(rig);
}

/* Learner 3 is new, so three bad pushes decide about it. Learner 2 has a good record. */
static void test_a_refused_push_takes_its_sum_but_not_the_others_work(void)
{
    struct rig *rig = start(3);
    sy_core_set_remote(rig->core, 2, true);
    sy_core_set_remote(rig->core, 3, true);
    static struct sy_direction directions[2];
    for (uint32_t k = 0; k < SY_DIRECTION; k++) {
        directions[0].values[k] = (int8_t)(20 * noise());
        directions[1].values[k] = (int8_t)-directions[0].values[k];
    }
    for (uint32_t i = 0; i < 40 && rig_view(rig).verdicts[DL_VERDICT_DIRECTION] == 0; i++) {
        uint64_t round = rig_open_round(rig, LEARNERS).round;
        for (uint32_t m = 0; m < (i < 20 ? 3u : 2u); m++) {
            push_alone(rig, m, round, &directions[0]);
        }
        if (i >= 20) {
            struct sy_sum sum = announce_site(rig, round);
            deliver(rig, &sum, &directions[1]);
        }
        commit(rig);
    }
    CU_ASSERT(rig_result(rig, 3) == DL_VERDICT_DIRECTION && rig_result(rig, 2) == DL_VERDICT_ABORTED);
    CU_ASSERT(rig_count(rig, SY_ACT_MERGE) == 0 && sy_core_may_sum(rig->core, 2) && !sy_core_may_sum(rig->core, 3));
    rig_free(rig);
}

static void test_only_trusted_jobs_with_the_default_rule_take_sums(void)
{
    for (uint32_t variant = 0; variant < 4; variant++) {
        struct rig *rig = rig_spec();
        rig->features = (DL_FEATURES | DL_FEATURES_OF_RELAY) & ~(variant == 1 ? DL_FEATURE_ADAPTIVE : 0);
        rig->spec->sync.trust = variant == 2 ? DL_TRUST_OPEN : DL_TRUST_KNOWN;
        rig->spec->sync.rule = variant == 3 ? DL_RULE_IDLE_EXPERTS : DL_RULE_DEFAULT;
        (void)rig_join(rig_start(rig), 500);
        CU_ASSERT_EQUAL((rig->welcome.features & DL_FEATURE_SUMS) != 0, variant == 0);
        rig_free(rig);
    }
}

UNIT_MAIN("sums", {"a sum is the weighted mean", test_a_sum_is_the_weighted_mean},
          {"the merge measures the same spread", test_the_merge_measures_the_same_spread},
          {"a claimed spread is bounded", test_a_claimed_spread_is_bounded},
          {"no round closes within a sum", test_no_round_closes_within_a_sum},
          {"a sum with a lost push is not merged", test_a_sum_with_a_lost_push_is_not_merged},
          {"a waiting sum falls with a replaced learner", test_a_waiting_sum_falls_with_a_replaced_learner},
          {"the guard judges a sum like its pushes", test_the_guard_judges_a_sum_like_its_pushes},
          {"the last rounds take no sums", test_the_last_rounds_take_no_sums},
          {"a refused push takes its sum, but not the others' work",
           test_a_refused_push_takes_its_sum_but_not_the_others_work},
          {"only trusted jobs with the default rule take sums", test_only_trusted_jobs_with_the_default_rule_take_sums})
