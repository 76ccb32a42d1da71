/* Tests that the outer step of DL_RULE_FAITHFUL applies weight decay once, and still amplifies what was learned. */
#include <math.h>

#include "syncer/merge/decay.h"
#include "tests/unit/merge_world.h"

#define DECAY 0.002f /* Per round. */
#define LEARNERS 4

enum { EMBEDDING, ATTENTION, SQUARE = 3 };
#define UNUSED_FROM (12 * DL_BLOCK) /* The embedding's further elements only decay, and its first ones grow. */

/* Every 16th element of "attention" is frozen. "square" grows. */
static float push_of(uint32_t tensor, uint64_t i, float weight, uint64_t *own)
{
    float learned = 0.01f * noise(own);
    switch (tensor) {
    case EMBEDDING: return DECAY * weight + (i < UNUSED_FROM ? learned - 3 * DECAY * weight : 0);
    case ATTENTION: return i % 16 == 0 ? 0 : DECAY * weight + learned;
    case SQUARE: return learned - DECAY * weight;
    default: return DECAY * weight + learned;
    }
}

/* Leaves the first weights in `scratch`, and the last in `theta`. */
static void train(struct world *world, enum dl_merge_rule rule, uint32_t rounds)
{
    world_init(world);
    DL_AUTO_FREE uint16_t *momentum = must(dl_alloc_aligned(world->padded * sizeof *momentum));
    uint64_t state = 5;
    world->sync.rule = rule;
    world->sync.outer.learning_rate = 1;
    world->sync.merge.method = world->sync.merge.embedding = DL_MERGE_MEAN;
    world->outer.compact_momentum = momentum;
    world->job.push_count = LEARNERS;
    world->job.momentum = (struct sy_momentum){.boost = 0.5, .gain = 1.3, .decay = 0.5, .slow_decay = 0.8};
    for (uint64_t i = 0; i < world->padded; i++) {
        world->theta[i] = world->scratch[i] = noise(&state);
    }
    DL_AUTO_FREE float *push = floats(world->padded);
    for (uint32_t round = 0; round < rounds; round++) {
        for (uint32_t m = 0; m < LEARNERS; m++) {
            for (const struct dl_slice *slice = world->layout->slices; slice < world->layout->slices + SLICES;
                 slice++) {
                for (uint64_t i = 0, at = slice->fragment_offset; i < slice->count; i++, at++) {
                    push[at] = push_of(slice->tensor, i, world->theta[at], &state);
                }
            }
            set_push(world, m, DL_CODEC_NONE, 1, push);
        }
        CU_ASSERT_EQUAL_FATAL(sy_merge_run(world->merge, &world->sync, &world->job, &world->stats, NULL), DL_OK);
        memcpy(world->theta, world->theta_out, world->padded * sizeof(float));
    }
}

/* How many times DECAY has acted in each round on a tensor's elements from `first` on. */
static double times(const struct world *world, uint32_t tensor, uint64_t first, uint32_t rounds)
{
    const struct dl_slice *slice = &world->layout->slices[tensor];
    double along = 0, squares = 0;
    for (uint64_t i = slice->fragment_offset + first; i < slice->fragment_offset + slice->count; i++) {
        along += (double)(world->theta[i] * world->scratch[i]);
        squares += (double)(world->scratch[i] * world->scratch[i]);
    }
    return log(along / squares) / (rounds * log(1 - (double)DECAY));
}

static void test_decay_acts_once(void)
{
    enum { ROUNDS = 20 };
    struct world world;
    train(&world, DL_RULE_FAITHFUL, ROUNDS);
    CU_ASSERT_DOUBLE_EQUAL(times(&world, EMBEDDING, UNUSED_FROM, ROUNDS), 1, 0.01);
    CU_ASSERT_DOUBLE_EQUAL(times(&world, ATTENTION, 0, ROUNDS), 15.0 / 16, 0.08);
    CU_ASSERT(times(&world, SQUARE, 0, ROUNDS) < -2.5);
    const struct dl_slice *attention = &world.layout->slices[ATTENTION];
    uint64_t changed = 0;
    for (uint64_t i = attention->fragment_offset; i < attention->fragment_offset + attention->count; i += 16) {
        changed += world.theta[i] != world.scratch[i];
    }
    CU_ASSERT_EQUAL(changed, 0);
    world_release(&world);

    train(&world, DL_RULE_COMPACT, ROUNDS);
    CU_ASSERT(times(&world, EMBEDDING, UNUSED_FROM, ROUNDS) > 2 && times(&world, ATTENTION, 0, ROUNDS) > 2);
    world_release(&world);
}

/* A sample of tiny weights must not let the correction blow up the large ones elsewhere. */
static void test_a_block_gives_up_its_own_norm_at_most(void)
{
    static const uint16_t momentum[DL_BLOCK];
    const struct sy_decay decay =
        sy_decay_plan((struct sy_radial){.count = 1000, .gradient = 1, .weights = 1, .along = 1},
                      (struct sy_momentum){.gain = 3, .decay = 0.5});
    float theta[DL_BLOCK], gradient[DL_BLOCK];
    for (size_t i = 0; i < DL_BLOCK; i++) {
        theta[i] = 1000;
        gradient[i] = i % 2 == 0 ? 1 : -1;
    }
    CU_ASSERT_EQUAL(decay.excess, 0.75);
    sy_decay_correct(&decay, theta, momentum, DL_BLOCK, gradient);
    CU_ASSERT_DOUBLE_EQUAL(gradient[1], -2, 1e-5);
}

UNIT_MAIN("decay", {"decay acts once", test_decay_acts_once},
          {"a block gives up its own norm at most", test_a_block_gives_up_its_own_norm_at_most})
