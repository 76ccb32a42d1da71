/* Tests DL_RULE_MEASURED: the gain of each slice, when learners orthogonalize, and the interval for many learners. */
#include <math.h>

#include "common/spec/rule.h"
#include "syncer/merge/sample.h"
#include "tests/unit/merge_world.h"

static const struct sy_momentum unit = {.boost = 0.5, .gain = 1.25, .decay = 0.4096};

/* Four pushes that are equal in the slice "attention", opposed in "square", and unrelated in the others. */
static void merge_four(struct world *world, struct sy_stream_part *parts)
{
    world->sync.rule = DL_RULE_MEASURED;
    world->sync.merge.method = world->sync.merge.embedding = DL_MERGE_MEAN;
    for (uint32_t m = 0; m < 4; m++) {
        uint64_t own = 1000 + m, shared = 1;
        for (uint32_t s = 0; s < SLICES; s++) {
            const struct dl_slice *slice = &world->layout->slices[s];
            for (uint64_t i = 0; i < slice->count; i++) {
                float value = noise(slice->tensor == 1 || slice->tensor == 3 ? &shared : &own);
                world->scratch[slice->fragment_offset + i] = slice->tensor == 3 && m % 2 == 1 ? -value : value;
            }
        }
        set_push(world, m, DL_CODEC_NONE, 3, world->scratch);
    }
    world->job.push_count = 4;
    world->job.momentum = unit;
    world->job.parts = parts;
    CU_ASSERT_EQUAL_FATAL(sy_merge_run(world->merge, &world->sync, &world->job, &world->stats, NULL), DL_OK);
}

static void test_each_tensor_gets_the_gain_of_its_own_spread(void)
{
    static const double spreads[] = {2, 1, 2, 2, 2}, decays[] = {0.8, 0.4096, 0.8, 0.4096, 0.4096};
    struct world world;
    struct sy_stream_part parts[SLICES];
    world_init(&world);
    merge_four(&world, parts);
    uint64_t blocks = 0;
    for (uint32_t s = 0; s < SLICES; s++) {
        const struct dl_slice *slice = &world.layout->slices[s];
        const struct sy_stream_step *step = &parts[s].step;
        double spread = (double)step->release / (unit.gain * (1 - (double)step->decay));
        CU_ASSERT_DOUBLE_EQUAL(spread, spreads[slice->tensor], slice->count < DL_BLOCK ? 0.3 : 0.05);
        CU_ASSERT(spread < 2.0001);
        CU_ASSERT_DOUBLE_EQUAL(step->decay, decays[slice->tensor], 1e-6);
        uint64_t at = slice->fragment_offset + 5;
        double mean =
            (double)(world.deltas[0][at] + world.deltas[1][at] + world.deltas[2][at] + world.deltas[3][at]) / 4;
        CU_ASSERT_DOUBLE_EQUAL(world.theta[at] - world.theta_out[at], (double)step->scale * mean, 1e-5);
        CU_ASSERT_EQUAL(slice->fragment_offset, blocks * DL_BLOCK);
        blocks += parts[s].blocks;
    }
    CU_ASSERT_EQUAL(blocks * DL_BLOCK, world.padded);
    world_release(&world);
}

static void test_only_slow_learners_stretch_the_mean(void)
{
    static const struct {
        uint32_t steps[4];
        double weights[4], squared;
    } rows[] = {{{8, 8, 8, 8}, {8, 8, 8, 8}, 1},          {{5, 4, 4, 4}, {5, 4, 4, 4}, 1},
                {{8, 8, 8, 8}, {512, 8, 8, 8}, 1},        /* A larger batch. */
                {{32, 8, 8, 8}, {8.1, 8, 8, 8}, 1},       /* A late push. */
                {{9999, 8, 8, 8}, {12, 8, 8, 8}, 1},      /* An untrusted claim. */
                {{2, 8, 8, 8}, {128, 8, 8, 8}, 1},        /* A slow learner with a large batch. */
                {{8, 32, 2, 2}, {8, 2, 2, 2}, 14 / 11.0}, /* Slow learners beside a late push. */
                {{8, 2, 2, 2}, {8, 2, 2, 2}, 14 / 9.5},   {{8, 2, 2, 2}, {8, 0, 0, 0}, 1}};
    struct sy_push pushes[128];
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        for (uint32_t m = 0; m < 4; m++) {
            pushes[m] = (struct sy_push){.steps = rows[i].steps[m], .weight = rows[i].weights[m]};
        }
        CU_ASSERT_EQUAL(sy_merge_stretch(pushes, 4), sqrt(rows[i].squared));
    }
    for (uint32_t m = 0; m < 128; m++) {
        pushes[m] = (struct sy_push){.steps = m == 5 ? 8 : 1, .weight = m == 5 ? 8 : 1};
    }
    CU_ASSERT_EQUAL(sy_merge_stretch(pushes, 128), 2);
}

/* Stored jobs and the last rounds take the mean as it is. */
static void test_the_stretch_lengthens_the_step_of_new_jobs(void)
{
    struct world world;
    struct sy_stream_part parts[SLICES];
    world_init(&world);
    merge_four(&world, parts);
    for (uint32_t m = 0; m < 4; m++) {
        world.pushes[m].weight = world.pushes[m].steps = m == 0 ? 8 : 2;
    }
    for (int i = 0; i < 4; i++) {
        bool is_new = i % 2 == 1, is_last = i / 2 == 1;
        world.sync.rule = is_new ? DL_RULE_DEFAULT : DL_RULE_FAITHFUL;
        world.job.momentum = (struct sy_momentum){.decay = is_last ? 0 : 0.5};
        CU_ASSERT_EQUAL_FATAL(sy_merge_run(world.merge, &world.sync, &world.job, &world.stats, NULL), DL_OK);
        double mean =
            (double)(4 * world.deltas[0][5] + world.deltas[1][5] + world.deltas[2][5] + world.deltas[3][5]) / 7;
        CU_ASSERT_DOUBLE_EQUAL(world.theta[5] - world.theta_out[5], mean * (is_new && !is_last ? sqrt(14 / 9.5) : 1),
                               1e-5);
    }
    world_release(&world);
}

static void test_a_large_slice_is_sampled_from_end_to_end(void)
{
    const struct dl_slice slice = {.count = 10 * SY_SAMPLE_BLOCKS * DL_BLOCK};
    DL_AUTO_FREE float *theta = floats(slice.count);
    for (uint64_t i = slice.count / 2; i < slice.count; i++) {
        theta[i] = 2;
    }
    const struct sy_sample sample = {&(struct sy_merge_job){.theta = theta}, &slice, DL_RULE_DEFAULT, 0};
    CU_ASSERT_DOUBLE_EQUAL(sy_sample_parameters(&sample), 2.0 * (double)slice.count, 1);
}

/* Evenly spaced blocks of this matrix all lie in its first 256 columns. */
static void test_the_sample_reads_all_columns(void)
{
    enum { COLUMNS = 4 * DL_BLOCK };
    const struct dl_slice slice = {.count = SY_SAMPLE_BLOCKS * COLUMNS};
    DL_AUTO_FREE float *theta = floats(slice.count);
    for (uint64_t i = 0; i < slice.count; i++) {
        theta[i] = i % COLUMNS < DL_BLOCK ? 0 : 2;
    }
    struct sy_sample sample = {&(struct sy_merge_job){.theta = theta}, &slice, DL_RULE_FAITHFUL, 0};
    CU_ASSERT_DOUBLE_EQUAL(sy_sample_parameters(&sample) / (double)slice.count, 3, 0.3);
    sample.rule = DL_RULE_COMPACT; /* Its tapes must still replay. */
    CU_ASSERT_EQUAL(sy_sample_parameters(&sample), 0);
}

static const struct sy_momentum_round fine_tuning = {
    .merges = 100, .capable = 1, .steps = 24, .elapsed_steps = 2700, .progress = 0.5};

static void test_matrices_that_are_not_orthogonalized_keep_their_norm(void)
{
    const struct sy_spread spread = {1.25, 4};
    struct sy_momentum_round round = fine_tuning;
    struct sy_momentum step = sy_momentum_fit(sy_momentum_schedule(&round), spread, true);
    CU_ASSERT_DOUBLE_EQUAL(step.boost, 0.25, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(step.gain, 1.25, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(step.decay, exp(-24.0 / 206), 1e-9);
    round.restraint = 1;
    step = sy_momentum_fit(sy_momentum_schedule(&round), spread, true);
    CU_ASSERT(step.gain == 0 && step.boost == 0.25);
    step = sy_momentum_fit((struct sy_momentum){0}, spread, true); /* The last round. */
    CU_ASSERT(step.gain == 0 && step.boost == 0 && step.decay == 0);
}

static void test_fine_tuning_gets_no_gain_for_noise(void)
{
    const struct sy_spread unrelated = {2, 4}, alone = {1, 1}, cosine_of_a_fifth = {sqrt(2.5), 4};
    struct sy_momentum_round round = fine_tuning;
    struct sy_momentum raw = sy_momentum_schedule(&round);
    CU_ASSERT(sy_momentum_fit(raw, unrelated, true).gain == 0 && sy_momentum_fit(raw, alone, true).gain == 0);
    CU_ASSERT_DOUBLE_EQUAL(sy_momentum_fit(raw, cosine_of_a_fifth, true).gain, sqrt(2.5) / 4, 1e-9);
    round.orthogonal = 1;
    CU_ASSERT_DOUBLE_EQUAL(sy_momentum_fit(sy_momentum_schedule(&round), unrelated, true).gain, 2, 1e-9);
}

static void test_the_slow_momentum_lags_by_at_most_100_steps_more(void)
{
    static const double elapsed[] = {0, 1000, 10000}, horizons[] = {100, 155, 425};
    for (size_t i = 0; i < DL_COUNT_OF(elapsed); i++) {
        const struct sy_momentum_round round = {.capable = 1, .steps = 4, .elapsed_steps = elapsed[i]};
        struct sy_momentum step = sy_momentum_fit(sy_momentum_schedule(&round), (struct sy_spread){2, 4}, false);
        CU_ASSERT_DOUBLE_EQUAL(-4 / log(step.decay), horizons[i], 1e-6);
    }
}

static void test_a_long_run_keeps_its_gain_until_five_horizons_before_its_end(void)
{
    static const struct {
        double steps, of, gain;
    } cases[] = {{320, 400, 0.5}, {8000, 10000, 1}, {1e6 - 1250, 1e6, 0.5}, {8000, INFINITY, 1}};
    for (size_t i = 0; i < DL_COUNT_OF(cases); i++) {
        const struct sy_momentum_round round = {.merges = 100,
                                                .capable = 1,
                                                .steps = 24,
                                                .elapsed_steps = cases[i].steps,
                                                .progress = cases[i].steps / cases[i].of};
        CU_ASSERT_DOUBLE_EQUAL(sy_momentum_schedule(&round).gain, cases[i].gain, 1e-9);
    }
}

static void test_long_intervals_get_up_to_twice_the_gain_in_long_runs(void)
{
    static const struct {
        double interval, steps, gain;
    } cases[] = {{8, 1e6, 1},     {24, 1e6, 1},   {72, 0, 1},    {72, 1000, 1.25},
                 {72, 2000, 1.5}, {72, 1e6, 1.5}, {1e9, 1e12, 2}};
    for (size_t i = 0; i < DL_COUNT_OF(cases); i++) {
        const struct sy_momentum_round round = {
            .merges = 100, .capable = 1, .steps = cases[i].interval, .elapsed_steps = cases[i].steps};
        CU_ASSERT_DOUBLE_EQUAL(sy_momentum_schedule(&round).gain, cases[i].gain, 1e-6);
    }
}

static void test_only_weights_that_move_far_are_orthogonalized(void)
{
    const struct sy_squares one_percent = {.matrices = 1e4, .pushes = 1};
    const struct sy_squares nine_percent = {.matrices = 1e4, .pushes = 81};
    CU_ASSERT_FALSE(sy_momentum_is_pretraining(one_percent, 400 * 24, 24));
    CU_ASSERT_TRUE(sy_momentum_is_pretraining(one_percent, 2500 * 24, 24));
    CU_ASSERT_TRUE(sy_momentum_is_pretraining(nine_percent, 4 * 3, 3));
    for (int interval = 1; interval <= 8; interval *= 2) { /* One percent per step, however often it is pushed. */
        const struct sy_squares straight = {.matrices = 1e4, .pushes = interval * interval};
        CU_ASSERT_FALSE(sy_momentum_is_pretraining(straight, 100, interval));
        CU_ASSERT_TRUE(sy_momentum_is_pretraining(straight, 120, interval));
    }
    CU_ASSERT_FALSE(sy_momentum_is_pretraining(nine_percent, 4 * 24, 24)); /* As far, but slowly. */
    CU_ASSERT_FALSE(sy_momentum_is_pretraining((struct sy_squares){0}, 2500, 24));
}

static void test_pretrained_weights_must_keep_moving(void)
{
    const struct dl_slice slice = {.count = 40 * DL_BLOCK + 7};
    DL_AUTO_FREE float *theta = floats(41 * DL_BLOCK);
    const struct sy_merge_job job = {.theta = theta};
    const struct sy_sample sample = {&job, &slice, DL_RULE_DEFAULT, 0};
    uint64_t state = 1;
    CU_ASSERT_FALSE(sy_sample_looks_trained(&sample)); /* Zeros. */
    for (uint64_t i = 0; i < slice.count; i++) {
        for (int term = 0; term < 12; term++) { /* Nearly normal. */
            theta[i] += noise(&state);
        }
    }
    CU_ASSERT_FALSE(sy_sample_looks_trained(&sample));
    for (uint64_t i = 0; i < slice.count; i += 4) {
        theta[i] *= 2;
    }
    CU_ASSERT_TRUE(sy_sample_looks_trained(&sample));

    const struct sy_squares fast = {.matrices = 1e4, .pushes = 81, .trained = 1};
    CU_ASSERT_FALSE(sy_momentum_is_pretraining(fast, 100, 4));
    CU_ASSERT_TRUE(sy_momentum_is_pretraining(fast, 200, 12));
}

static void test_many_learners_sync_more_often(void)
{
    static const uint32_t learners[] = {0, 4, 8, 16, 32, 1000}, intervals[] = {24, 24, 16, 8, 4, 4};
    for (size_t i = 0; i < DL_COUNT_OF(learners); i++) {
        struct dl_sync_spec sync = {.rule = DL_RULE_DEFAULT, .interval = 24, .tuned.interval = true};
        CU_ASSERT_EQUAL(dl_sync_interval_for(&sync, learners[i]), intervals[i]);
        sync.rule = DL_RULE_IDLE_EXPERTS;
        CU_ASSERT_EQUAL(dl_sync_interval_for(&sync, learners[i]), 24);
        sync = (struct dl_sync_spec){.rule = DL_RULE_DEFAULT, .interval = 24};
        CU_ASSERT_EQUAL(dl_sync_interval_for(&sync, learners[i]), 24);
    }
}

static void test_short_runs_sync_more_often(void)
{
    static const uint32_t steps[] = {0, 1, 60, 100, 200, 400, 100000}, intervals[] = {24, 4, 4, 6, 12, 24, 24};
    for (size_t i = 0; i < DL_COUNT_OF(steps); i++) {
        struct dl_sync_spec sync = {.rule = DL_RULE_DEFAULT, .interval = 24, .tuned.interval = true};
        CU_ASSERT_EQUAL(dl_sync_interval_in_run(&sync, 4, steps[i]), intervals[i]);
        sync.tuned.interval = false;
        CU_ASSERT_EQUAL(dl_sync_interval_in_run(&sync, 4, steps[i]), 24);
    }
}

/* The fragment has three matrices, and only "ffn" has an adapter's shape. */
static void test_adapters_are_no_evidence_of_pretraining(void)
{
    struct world world;
    struct sy_stream_part parts[SLICES];
    world_init(&world);
    for (uint64_t i = 0; i < world.padded; i++) {
        world.theta[i] = 1;
    }
    merge_four(&world, parts);
    CU_ASSERT_DOUBLE_EQUAL(world.stats.squares.matrices, 100 * 100 + 64 * 256, DL_BLOCK);
    CU_ASSERT(sy_is_adapter(&(struct dl_tensor){.rank = 2, .shape = {2304, 8}}));
    CU_ASSERT_FALSE(sy_is_adapter(&(struct dl_tensor){.rank = 2, .shape = {1024, 8192}}));
    CU_ASSERT_FALSE(sy_is_adapter(&(struct dl_tensor){.rank = 3, .shape = {8, 512, 512}})); /* Fused experts. */
    world_release(&world);
}

UNIT_MAIN("measured_rule", {"only slow learners stretch the mean", test_only_slow_learners_stretch_the_mean},
          {"the stretch lengthens the step of new jobs", test_the_stretch_lengthens_the_step_of_new_jobs},
          {"each tensor gets the gain of its own spread", test_each_tensor_gets_the_gain_of_its_own_spread},
          {"a large slice is sampled from end to end", test_a_large_slice_is_sampled_from_end_to_end},
          {"the sample reads all columns", test_the_sample_reads_all_columns},
          {"matrices that are not orthogonalized keep their norm",
           test_matrices_that_are_not_orthogonalized_keep_their_norm},
          {"fine-tuning gets no gain for noise", test_fine_tuning_gets_no_gain_for_noise},
          {"the slow momentum lags by at most 100 steps more", test_the_slow_momentum_lags_by_at_most_100_steps_more},
          {"a long run keeps its gain until five horizons before its end",
           test_a_long_run_keeps_its_gain_until_five_horizons_before_its_end},
          {"long intervals get up to twice the gain in long runs",
           test_long_intervals_get_up_to_twice_the_gain_in_long_runs},
          {"only weights that move far are orthogonalized", test_only_weights_that_move_far_are_orthogonalized},
          {"pretrained weights must keep moving", test_pretrained_weights_must_keep_moving},
          {"short runs sync more often", test_short_runs_sync_more_often},
          {"adapters are no evidence of pretraining", test_adapters_are_no_evidence_of_pretraining},
          {"many learners sync more often", test_many_learners_sync_more_often})
