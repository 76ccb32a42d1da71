/* A weight that no learner changes stays as it is, bit for bit. Each seed draws tensors, masks, codecs and an outer
 * optimizer, and runs rounds of the learners' real arithmetic against the real merge. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "common/hash/rng.h"
#include "common/mem.h"
#include "common/spec/rule.h"
#include "common/tensor/mirror.h"
#include "syncer/merge/merge.h"
#include "tests/unit/unit.h"
#include "worker/link/core/store.h"

#define SEEDS 150
#define ROUNDS 8
#define TENSORS 3
#define LEARNERS_MAX 3
#define ROOM 8192 /* Elements of the one fragment. */

enum mask { MASK_COLUMNS, MASK_ROWS, MASK_TWO_OF_FOUR, MASK_RANDOM, MASK_ALL, MASKS };
/* A mirror that restarts sends the weights in 8 bits, so that only the syncer has them exactly. */
enum updates { WHOLE, STREAM, MIRROR, RESTARTING_MIRROR };

struct learner {
    struct wk_store *store;
    float theta[ROOM], mirror[ROOM]; /* Padded, like the fragment. */
    double squares[TENSORS];
};

struct world {
    _Alignas(64) float global[ROOM], scratch[ROOM], state[2 * ROOM + SY_OUTER_TRAILER_BYTES], residual[ROOM];
    float initial[ROOM];
    bool is_trained[ROOM];
    uint8_t delta[sizeof(float) * ROOM];
    struct learner learners[LEARNERS_MAX];
    uint32_t learner_count;
    struct dl_rng rng;
    struct dl_layout *layout;
    uint64_t padded;
    struct dl_sync_spec sync;
    struct sy_outer_state outer;
    enum updates updates;
    float alpha; /* Above 0: the basic exchange mixes. */
};

static struct world world;

static uint32_t draw(uint32_t low, uint32_t high)
{
    return low + (uint32_t)dl_rng_below(&world.rng, high - low + 1);
}

static bool is_masked(enum mask mask, uint64_t row, uint64_t column, uint32_t every)
{
    switch (mask) {
    case MASK_COLUMNS: return column % every == 0;
    case MASK_ROWS: return row % every == 0;
    case MASK_TWO_OF_FOUR: return (column + row) % 4 < 2;
    case MASK_RANDOM: return draw(1, every * every) == 1;
    case MASK_ALL:
    case MASKS: break;
    }
    return true;
}

/* Untouched weights are frozen at their values, or pruned to zero. */
static void draw_model(void)
{
    struct dl_tensor tensors[TENSORS] = {
        {.name = "embedding", .rank = 2, .shape = {draw(4, 60), draw(4, 30)}, .role = DL_TENSOR_EMBEDDING},
        {.name = "matrix", .rank = 2, .shape = {draw(4, 60), draw(4, 60)}},
        {.name = "experts", .rank = 3, .shape = {3, draw(2, 12), draw(2, 12)}, .experts = 3}};
    CU_ASSERT_EQUAL_FATAL(dl_layout_new(tensors, TENSORS, 1, DL_LAYOUT_TENSOR, &world.layout, NULL), DL_OK);
    world.padded = world.layout->fragments[0].padded_elements;
    for (uint32_t s = 0; s < TENSORS; s++) {
        const struct dl_slice *slice = &world.layout->slices[s];
        uint64_t columns = tensors[slice->tensor].shape[tensors[slice->tensor].rank - 1];
        enum mask mask = (enum mask)draw(0, slice->tensor == 1 ? MASK_RANDOM : MASK_ALL);
        uint32_t every = draw(2, 9), is_pruned = draw(0, 1);
        for (uint64_t i = 0, at = slice->fragment_offset; i < slice->count; i++, at++) {
            world.is_trained[at] = !is_masked(mask, i / columns, i % columns, every);
            world.initial[at] = world.is_trained[at] || !is_pruned ? 0.1f * dl_rng_normal(&world.rng) : 0;
        }
    }
    memcpy(world.global, world.initial, sizeof world.global);
}

static void draw_job(void)
{
    bool is_default = draw(0, 1) == 1;
    world.sync = (struct dl_sync_spec){.rule = is_default ? DL_RULE_FAITHFUL : DL_RULE_IDLE_EXPERTS};
    world.sync.outer.type = is_default ? DL_OUTER_SGD : (enum dl_outer_type)draw(0, 3);
    world.sync.outer.learning_rate = is_default ? 1 : 0.01 * draw(1, 5);
    world.sync.outer.momentum = 0.9;
    world.sync.outer.beta2 = 0.99;
    world.sync.outer.epsilon = 1e-8;
    world.sync.merge.method = is_default || draw(0, 1) == 0 ? DL_MERGE_MEAN : DL_MERGE_RDA;
    world.sync.merge.embedding = DL_MERGE_MEAN;
    world.outer = sy_outer_state_in(&world.sync, world.padded, world.state, world.residual);
    world.updates = (enum updates)draw(WHOLE, RESTARTING_MIRROR);
    if (world.updates == STREAM && !is_default) {
        world.updates = WHOLE;
        world.alpha = 0.1f * (float)draw(1, 9);
    }
    world.learner_count = draw(1, LEARNERS_MAX);
}

static void start_learner(struct learner *learner)
{
    float *tensors[TENSORS];
    for (uint32_t s = 0; s < TENSORS; s++) {
        tensors[world.layout->slices[s].tensor] = learner->theta + world.layout->slices[s].fragment_offset;
    }
    memcpy(learner->theta, world.initial, sizeof world.initial);
    memcpy(learner->mirror, world.initial, sizeof world.initial);
    learner->store = wk_store_new(tensors, TENSORS);
    CU_ASSERT_PTR_NOT_NULL_FATAL(learner->store);
    wk_store_prepare(learner->store, world.layout);
    CU_ASSERT_EQUAL_FATAL(wk_store_seed(learner->store, 0, NULL), DL_OK);
}

static void train(struct learner *learner)
{
    for (uint64_t i = 0; i < world.padded; i++) {
        if (world.is_trained[i]) {
            learner->theta[i] = 0.99f * learner->theta[i] + 0.01f * (dl_rng_uniform(&world.rng) - 0.4f);
        }
    }
}

static struct sy_push push(uint32_t m)
{
    struct learner *learner = &world.learners[m];
    bool is_faithful = world.sync.rule == DL_RULE_FAITHFUL;
    enum dl_codec finest = world.updates == RESTARTING_MIRROR ? DL_CODEC_INT8 : DL_CODEC_NONE;
    const struct wk_step step = {.type = WK_STEP_SNAPSHOT,
                                 .codec = (enum dl_codec)draw(finest, DL_CODEC_INT2),
                                 .side = is_faithful && draw(0, 3) > 0 ? 16 * draw(1, 4) : 0,
                                 .is_faithful = is_faithful};
    train(learner);
    CU_ASSERT_EQUAL_FATAL(wk_store_snapshot(learner->store, &step, NULL), DL_OK);
    const uint8_t *encoded = wk_store_push(learner->store, 0, false);
    for (uint32_t s = 0; s < TENSORS; s++) {
        const struct dl_slice *slice = &world.layout->slices[s];
        learner->squares[s] = dl_codec_sum_squares(
            step.codec, encoded + dl_codec_bytes(step.codec, slice->fragment_offset), sy_slice_blocks(slice), 0);
    }
    return (struct sy_push){
        .learner = m, .codec = step.codec, .encoded = encoded, .weight = draw(1, 3), .sum_squares = learner->squares};
}

static void keep_delta(void *context, uint64_t offset, const uint8_t *encoded, size_t blocks)
{
    const struct sy_merge_job *job = context;
    memcpy(world.delta + dl_codec_bytes(job->delta_codec, offset), encoded,
           blocks * dl_codec_block_bytes(job->delta_codec));
}

static void update(struct learner *learner, enum dl_codec push_codec, enum dl_codec codec)
{
    bool restarts = world.updates == RESTARTING_MIRROR && draw(0, 2) == 0;
    codec = restarts ? DL_CODEC_INT8 : codec;
    const struct wk_step step = {.type = WK_STEP_APPLY,
                                 .codec = world.updates == WHOLE ? DL_CODEC_NONE : codec,
                                 .push_codec = push_codec,
                                 .alpha = world.alpha,
                                 .keeps = world.alpha == 0,
                                 .rebase = world.alpha == 0,
                                 .quantized = world.updates != WHOLE,
                                 .is_difference = world.updates != WHOLE && !restarts};
    size_t bytes = dl_codec_bytes(step.codec, world.padded), blocks = world.padded / DL_BLOCK;
    uint8_t *slot = wk_store_slot(learner->store, 0, 0, bytes);
    CU_ASSERT_PTR_NOT_NULL_FATAL(slot);
    if (world.updates >= MIRROR) {
        dl_mirror_encode((struct dl_encoder){.codec = codec}, world.global, restarts ? NULL : learner->mirror, blocks,
                         slot);
        dl_mirror_advance((struct dl_encoded){codec, slot}, !restarts, blocks, learner->mirror);
    } else {
        memcpy(slot, world.updates == STREAM ? world.delta : (const void *)world.global, bytes);
    }
    train(learner);
    wk_store_apply(learner->store, &step);
}

static void run_round(struct sy_merge *merge)
{
    struct sy_push pushes[LEARNERS_MAX];
    struct sy_merge_stats stats;
    for (uint32_t m = 0; m < world.learner_count; m++) {
        pushes[m] = push(m);
    }
    enum dl_codec codec = (enum dl_codec)draw(DL_CODEC_INT8, DL_CODEC_INT2);
    struct sy_merge_job job = {.pushes = pushes,
                               .push_count = world.learner_count,
                               .theta = world.global,
                               .theta_out = world.global,
                               .scratch = world.scratch,
                               .outer = &world.outer,
                               .momentum = {.boost = 0.3, .gain = 1.3, .decay = 0.8},
                               .delta_codec = world.updates == STREAM ? codec : DL_CODEC_NONE,
                               .emit_delta = keep_delta,
                               .context = &job};
    CU_ASSERT_EQUAL_FATAL(sy_merge_run(merge, &world.sync, &job, &stats, NULL), DL_OK);
    for (uint32_t m = 0; m < world.learner_count; m++) {
        update(&world.learners[m], pushes[m].codec, codec);
    }
}

/* Also checks that training has reached these weights. Many of Lion's steps cancel out exactly. */
static bool keeps_untouched(const float *weights)
{
    uint64_t trained = 0, moved = 0, drifted = 0;
    for (uint64_t i = 0; i < world.padded; i++) {
        bool has_changed = !unit_same_bits(&weights[i], &world.initial[i], sizeof(float));
        trained += world.is_trained[i];
        moved += world.is_trained[i] && has_changed;
        drifted += !world.is_trained[i] && has_changed;
    }
    return drifted == 0 && moved > trained / 10;
}

/* `fills_zeros`: the learners have the arithmetic of older versions. */
static bool run_seed(uint64_t seed, bool fills_zeros)
{
    struct sy_pool *pool = NULL;
    struct sy_merge *merge = NULL;
    memset(&world, 0, sizeof world);
    dl_rng_init(&world.rng, seed, 0);
    draw_model();
    draw_job();
    CU_ASSERT_EQUAL_FATAL(sy_pool_new(1, &pool, NULL), DL_OK);
    CU_ASSERT_EQUAL_FATAL(sy_merge_new(world.layout, pool, LEARNERS_MAX, &merge, NULL), DL_OK);
    for (uint32_t m = 0; m < world.learner_count; m++) {
        start_learner(&world.learners[m]);
        wk_store_fill_zeros(world.learners[m].store, fills_zeros);
    }
    for (int round = 0; round < ROUNDS; round++) {
        run_round(merge);
    }
    bool is_kept = keeps_untouched(world.global);
    for (uint32_t m = 0; m < world.learner_count; m++) {
        is_kept = is_kept && (world.updates == RESTARTING_MIRROR || keeps_untouched(world.learners[m].theta));
        wk_store_free(world.learners[m].store);
    }
    sy_merge_free(merge);
    sy_pool_free(pool);
    dl_layout_free(world.layout);
    return is_kept;
}

static void test_untouched_weights_keep_their_bits(void)
{
    for (uint64_t seed = 0; seed < SEEDS; seed++) {
        if (!run_seed(seed, false)) {
            fprintf(stderr, "seed %llu\n", (unsigned long long)seed);
            CU_FAIL_FATAL("an untouched weight has changed, or too few others have");
        }
    }
}

static void test_the_arithmetic_of_older_tapes_changes_them(void)
{
    uint32_t changed = 0;
    for (uint64_t seed = 0; seed < 10; seed++) {
        changed += !run_seed(seed, true);
    }
    CU_ASSERT(changed > 5);
}

UNIT_MAIN("untouched", {"untouched weights keep their bits", test_untouched_weights_keep_their_bits},
          {"the arithmetic of older tapes changes them", test_the_arithmetic_of_older_tapes_changes_them})
