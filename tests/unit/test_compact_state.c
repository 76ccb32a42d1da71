/* Tests DL_RULE_COMPACT's 16-bit momentum and 8-bit residual against those in float32. */
#include <math.h>

#include "common/hash/content.h"
#include "common/isa.h"
#include "tests/unit/merge_world.h"

#define ROUNDS 60
#define EDGE_BLOCKS 6

struct trained { /* A world whose merges follow one another. */
    struct world world;
    struct sy_outer_state outer;
    struct sy_stream_part parts[SLICES];
    uint8_t *state, *residual, *delta;
};

static void keep_delta(void *context, uint64_t offset, const uint8_t *encoded, size_t blocks)
{
    const struct trained *one = context;
    enum dl_codec codec = one->world.job.delta_codec;
    memcpy(one->delta + dl_codec_bytes(codec, offset), encoded, blocks * dl_codec_block_bytes(codec));
}

static void begin(struct trained *one, enum dl_merge_rule rule, enum dl_codec codec)
{
    struct world *world = &one->world;
    world_init(world);
    world->sync.rule = rule;
    world->sync.merge.method = DL_MERGE_MEAN;
    one->state = must(dl_alloc_aligned(sy_outer_state_bytes(&world->sync, world->padded)));
    one->residual = must(dl_alloc_aligned(sy_outer_residual_bytes(&world->sync, world->padded)));
    one->delta = must(malloc(dl_codec_bytes(codec, world->padded)));
    one->outer = sy_outer_state_in(&world->sync, world->padded, one->state, one->residual);
    world->job.outer = &one->outer;
    world->job.theta_out = world->theta;
    world->job.momentum = (struct sy_momentum){.boost = 0.1, .gain = 1.5, .decay = 0.9};
    world->job.delta_codec = codec;
    world->job.parts = one->parts;
    world->job.emit_delta = keep_delta;
    world->job.context = one;
    fill_pushes(world, 3, DL_CODEC_INT4);
}

static void end(struct trained *one)
{
    free(one->state);
    free(one->residual);
    free(one->delta);
    world_release(&one->world);
}

static double distance(const struct world *a, const struct world *b)
{
    double difference = 0, size = 0;
    for (uint64_t i = 0; i < a->padded; i++) {
        difference += pow((double)(a->theta[i] - b->theta[i]), 2);
        size += pow((double)b->theta[i], 2);
    }
    return sqrt(difference / size);
}

/* Without error feedback, the same pushes in every round would leave a tenth of the distance to 4-bit errors. */
static void test_the_parameters_follow_those_of_float32(void)
{
    static const enum dl_codec codecs[] = {DL_CODEC_NONE, DL_CODEC_INT8, DL_CODEC_INT4};
    struct trained exact, compact;
    begin(&exact, DL_RULE_MEASURED, DL_CODEC_NONE);
    for (int round = 0; round < ROUNDS; round++) {
        run(&exact.world);
    }
    for (size_t i = 0; i < DL_COUNT_OF(codecs); i++) {
        begin(&compact, DL_RULE_COMPACT, codecs[i]);
        for (int round = 0; round < ROUNDS; round++) {
            run(&compact.world);
        }
        double apart = distance(&compact.world, &exact.world);
        CU_ASSERT(apart > 0 && apart < 0.005);
        end(&compact);
    }
    end(&exact);
}

static void test_the_momentum_follows_from_the_deltas(void)
{
    struct trained one;
    begin(&one, DL_RULE_COMPACT, DL_CODEC_INT2);
    uint64_t padded = one.world.padded;
    DL_AUTO_FREE float *theta = floats(padded);
    DL_AUTO_FREE uint16_t *momentum = must(calloc(padded, sizeof *momentum));
    for (uint64_t round = 0; round < 5; round++) {
        run(&one.world);
        for (uint64_t s = 0, at = 0; s < SLICES; at += one.parts[s++].blocks * DL_BLOCK) {
            sy_stream_apply_compact(&one.parts[s].step, one.delta + dl_codec_bytes(DL_CODEC_INT2, at),
                                    one.parts[s].blocks, theta + at, momentum + at, round);
        }
    }
    CU_ASSERT(memcmp((const uint8_t *)theta, (const uint8_t *)one.world.theta, padded * sizeof *theta) == 0);
    CU_ASSERT(momentum[0] != 0 && memcmp(momentum, one.state, padded * sizeof *momentum) == 0);
    end(&one);
}

/* The momentum of an embedding whose token no longer occurs. */
static void test_a_slow_decay_is_not_lost_to_rounding(void)
{
    float values[DL_BLOCK];
    uint16_t rounded[DL_BLOCK];
    for (size_t i = 0; i < DL_BLOCK; i++) {
        values[i] = (float)i - 127.5f;
    }
    for (uint64_t step = 0; step < 1000; step++) {
        for (size_t i = 0; i < DL_BLOCK; i++) {
            values[i] *= 0.999f;
        }
        sy_stream_round_momentum(values, 1, step, rounded);
        dl_codec_decode(DL_CODEC_BF16, (const uint8_t *)rounded, 1, values);
    }
    for (size_t i = 0; i < DL_BLOCK; i++) {
        CU_ASSERT_DOUBLE_EQUAL((double)values[i] / ((double)i - 127.5), exp(-1), 0.04);
    }
}

struct blocks { /* Everything that a step reads and writes. */
    float theta[EDGE_BLOCKS * DL_BLOCK], values[EDGE_BLOCKS * DL_BLOCK];
    uint16_t momentum[EDGE_BLOCKS * DL_BLOCK];
    uint8_t residual[EDGE_BLOCKS * (4 + DL_BLOCK)], delta[EDGE_BLOCKS * (4 + DL_BLOCK / 2)];
};

/* Three steps on blocks of very different sizes. The last one overflows. */
static void step_edge_cases(struct blocks *blocks)
{
    static const float sizes[EDGE_BLOCKS] = {1, 0, 1e-33f, 1e-3f, 1e20f, 3e38f};
    const struct sy_stream_step step = {.codec = DL_CODEC_INT4, .scale = 1.7f, .release = 0.2f, .decay = 0.9f};
    memset(blocks, 0, sizeof *blocks);
    for (uint64_t steps = 0; steps < 3; steps++) {
        for (size_t i = 0; i < EDGE_BLOCKS * DL_BLOCK; i++) {
            blocks->theta[i] = blocks->values[i];
            blocks->values[i] = sizes[i / DL_BLOCK] * sinf((float)(i * (steps + 1)));
        }
        sy_stream_encode_compact(
            &step,
            &(struct sy_stream_compact){blocks->theta, blocks->momentum, blocks->residual, EDGE_BLOCKS, steps, false},
            blocks->values, blocks->delta);
    }
}

static void test_every_instruction_set_takes_the_same_step(void)
{
    static struct blocks portable, other;
    const size_t finite = (EDGE_BLOCKS - 1) * DL_BLOCK;
    enum dl_isa best = dl_isa_current();
    CU_ASSERT_TRUE_FATAL(dl_isa_force(DL_ISA_PORTABLE));
    step_edge_cases(&portable);
    for (int isa = DL_ISA_AVX2; isa <= (int)best; isa++) {
        CU_ASSERT_TRUE_FATAL(dl_isa_force((enum dl_isa)isa));
        step_edge_cases(&other);
        CU_ASSERT_EQUAL(memcmp(other.delta, portable.delta, sizeof other.delta), 0);
        CU_ASSERT_EQUAL(memcmp(other.residual, portable.residual, sizeof other.residual), 0);
        CU_ASSERT_EQUAL(memcmp(other.momentum, portable.momentum, finite * sizeof *other.momentum), 0);
        CU_ASSERT_EQUAL(dl_hash64(other.values, finite * sizeof(float), 0),
                        dl_hash64(portable.values, finite * sizeof(float), 0));
        CU_ASSERT_TRUE(isnan(other.values[finite]) && isfinite(other.values[finite - 1]));
    }
}

UNIT_MAIN("compact_state", {"the parameters follow those of float32", test_the_parameters_follow_those_of_float32},
          {"the momentum follows from the deltas", test_the_momentum_follows_from_the_deltas},
          {"a slow decay is not lost to rounding", test_a_slow_decay_is_not_lost_to_rounding},
          {"every instruction set takes the same step", test_every_instruction_set_takes_the_same_step})
