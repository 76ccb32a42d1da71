/* Tests the quantized outer step, and versions that are stored as its deltas. */
#include "common/hash/content.h"
#include "common/hash/rng.h"
#include "tests/unit/store_rig.h"

#define BLOCKS (ELEMENTS / DL_BLOCK)
#define VERSIONS 12

static const struct sy_stream_step step = {.codec = DL_CODEC_INT4, .scale = 1.5f, .release = 0.3f, .decay = 0.8f};
static const struct sy_stream_part parts[] = {{1, {DL_CODEC_INT4, 1.5f, 0.3f, 0.8f}},
                                              {BLOCKS - 1, {DL_CODEC_INT4, 2.5f, 0.1f, 0.95f}}};

struct model {
    float theta[ELEMENTS], momentum[STATE_BYTES / sizeof(float)];
};
static struct model history[VERSIONS + 1];
static float residual[ELEMENTS];
static uint8_t delta[ELEMENTS * sizeof(float)];

static void draw(uint64_t version, float *gradient)
{
    struct dl_rng rng;
    dl_rng_init(&rng, 7, version);
    for (size_t i = 0; i < ELEMENTS; i++) {
        gradient[i] = dl_rng_normal(&rng);
    }
}

static void advance(struct model *model, const struct sy_stream_part *with, size_t count, uint64_t version)
{
    float values[ELEMENTS];
    draw(version, values);
    for (size_t i = 0, at = 0; i < count; at += with[i++].blocks * DL_BLOCK) {
        const struct sy_stream_arrays arrays = {model->theta + at, model->momentum + at, residual + at, with[i].blocks,
                                                false};
        sy_stream_encode(&with[i].step, &arrays, values + at, delta + dl_codec_bytes(with[i].step.codec, at));
    }
    memcpy(model->theta, values, sizeof values);
}

/* Error feedback: after many steps the parameters are as close to the unquantized ones as after one. */
static void test_quantization_errors_do_not_add_up(void)
{
    for (enum dl_codec codec = DL_CODEC_INT8; codec <= DL_CODEC_INT2; codec++) {
        struct sy_stream_step with = step;
        with.codec = codec;
        struct model model = {0}, exact = {0}, follower = {0};
        memset(residual, 0, sizeof residual);
        double errors[2] = {0};
        for (uint64_t version = 1; version <= 400; version++) {
            float gradient[ELEMENTS];
            draw(version, gradient);
            advance(&model, &(struct sy_stream_part){BLOCKS, with}, 1, version);
            sy_stream_apply(&with, delta, BLOCKS, follower.theta, follower.momentum);
            for (size_t i = 0; i < ELEMENTS; i++) {
                exact.theta[i] -= with.scale * gradient[i] + with.release * exact.momentum[i];
                exact.momentum[i] = with.decay * (exact.momentum[i] + gradient[i]);
                errors[0] += version > 10 && version <= 20 ? pow((double)(model.theta[i] - exact.theta[i]), 2) : 0;
                errors[1] += version > 390 ? pow((double)(model.theta[i] - exact.theta[i]), 2) : 0;
            }
        }
        CU_ASSERT(same_bytes(&model, &follower, sizeof model));
        CU_ASSERT(errors[0] > 0 && errors[1] < 1.5 * errors[0]);
    }
}

static struct sy_store_draft *draft_of(struct sy_store *store, uint64_t version, bool is_delta)
{
    const struct model *model = &history[version];
    struct sy_store_content content = {.version = version, .round = version, .hash_is_given = is_delta};
    content.parameters_bytes = is_delta ? 0 : sizeof model->theta;
    content.state_bytes = is_delta ? dl_codec_bytes(step.codec, ELEMENTS) : sizeof model->momentum;
    content.codec = is_delta ? step.codec : DL_CODEC_NONE;
    content.parts = parts;
    content.part_count = is_delta ? DL_COUNT_OF(parts) : 0;
    struct sy_store_draft *draft = NULL;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(sy_store_begin(store, &content, &draft, &err), DL_OK);
    if (is_delta) {
        sy_store_give_hash(draft, dl_content_hash(model->theta, sizeof model->theta));
    } else {
        CU_ASSERT_EQUAL(sy_store_append(draft, model->theta, sizeof model->theta, &err), DL_OK);
    }
    const void *rest = is_delta ? (const void *)delta : model->momentum;
    CU_ASSERT_EQUAL(sy_store_append(draft, rest, content.state_bytes, &err), DL_OK);
    return draft;
}

/* Versions 1, 5, 7 and 9 are stored whole, and a checkpoint pins version 3. */
static struct sy_store *write_history(void)
{
    static const struct sy_store_checkpoint third = {.id = 2, .fragment_count = 1, .fragments = {{0, 3}}};
    struct dl_err err;
    new_dir();
    struct sy_store *store = reopen(NULL);
    for (uint64_t version = 1; version <= VERSIONS; version++) {
        history[version] = history[version - 1];
        advance(&history[version], parts, DL_COUNT_OF(parts), version);
        memcpy(&history[version].momentum[ELEMENTS], &version, sizeof version); /* The count of outer steps. */
        struct sy_store_commit what = {.version = version, .round = version};
        what.draft = draft_of(store, version, version > 1);
        CU_ASSERT_EQUAL(commit_and_tidy(store, &what, 1, &err), DL_OK);
        CU_ASSERT(version != 3 || sy_store_pin(store, &third, &err) == DL_OK);
        if (version == 5 || version == 7 || version == 9) {
            CU_ASSERT_EQUAL(sy_store_commit_snapshot(store, draft_of(store, version, false), &err), DL_OK);
        }
    }
    return reopen(store);
}

static void test_kept_versions_are_read_to_the_bit(void)
{
    struct sy_store *store = write_history();
    for (uint64_t version = 1; version <= VERSIONS; version++) {
        struct model read = {0};
        struct dl_err err;
        struct sy_chain_target target = {0,           version, read.theta, read.momentum, sizeof read.theta,
                                         STATE_BYTES, 0,       false};
        bool is_kept = version <= 3 || version >= 7;
        CU_ASSERT_EQUAL(sy_store_read(store, &target, &err), is_kept ? DL_OK : DL_ECORRUPT);
        CU_ASSERT(!is_kept || same_bytes(&read, &history[version], sizeof read));
    }
    CU_ASSERT_EQUAL(count_versions(store), 3 + 6 + 2);
    sy_store_close(store);
    remove_dir();
}

static void damage(const struct sy_store *store, uint64_t version, off_t offset)
{
    SY_AUTO_CHAIN chain = {0};
    struct dl_err err;
    char path[SY_STORE_PATH_MAX];
    CU_ASSERT_EQUAL_FATAL(sy_chain_find(store->db, 0, version, 0, &chain, &err), DL_OK);
    sy_store_file_path(store, chain.links[chain.count - 1].file, path);
    DL_AUTO_FD int fd = open(path, O_WRONLY | O_CLOEXEC);
    CU_ASSERT_EQUAL(pwrite(fd, "damage", 6, offset), 6);
}

static void test_damage_loses_as_little_as_it_can(void)
{
    const off_t steps_at = SY_STORE_HEADER_BYTES + (off_t)dl_codec_bytes(step.codec, ELEMENTS) + 8;
    const struct {
        uint64_t damaged, survives;
        off_t offset;
    } rows[] = {{9, VERSIONS, SY_STORE_BLOCK_BYTES}, {11, 10, SY_STORE_HEADER_BYTES}, {11, 10, steps_at}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct sy_store *store = write_history();
        damage(store, rows[i].damaged, rows[i].offset);
        struct model read = {0};
        struct sy_store_version found;
        struct dl_err err;
        char text[DL_ERR_TEXT_MAX];
        CU_ASSERT_EQUAL(
            sy_store_load(store, 0, read.theta, sizeof read.theta, read.momentum, STATE_BYTES, &found, text, &err),
            DL_OK);
        CU_ASSERT(same_bytes(&read, &history[rows[i].survives], sizeof read));
        CU_ASSERT_EQUAL(found.version, VERSIONS + (rows[i].survives < VERSIONS));
        CU_ASSERT_EQUAL(text[0] != 0, rows[i].survives < VERSIONS);
        sy_store_close(store);
        remove_dir();
    }
}

/* The newest version is a whole file and three deltas. Only the first load converts and commits it. */
static void test_a_float_momentum_is_rounded_once(void)
{
    const struct model *newest = &history[VERSIONS];
    struct sy_store *store = write_history();
    for (int start = 0; start < 2; start++) {
        float theta[ELEMENTS], momentum[ELEMENTS];
        alignas(uint64_t) uint8_t compact[2 * ELEMENTS + SY_OUTER_TRAILER_BYTES] = {0};
        char damage[DL_ERR_TEXT_MAX];
        struct sy_store_version loaded;
        struct dl_err err;
        CU_ASSERT_EQUAL_FATAL(
            sy_store_load(store, 0, theta, sizeof theta, compact, sizeof compact, &loaded, damage, &err), DL_OK);
        CU_ASSERT(loaded.version == VERSIONS + 1 && loaded.round == VERSIONS && damage[0] == 0);
        CU_ASSERT(same_bytes(theta, newest->theta, sizeof theta));
        CU_ASSERT(same_bytes(compact + sizeof compact - SY_OUTER_TRAILER_BYTES, newest->momentum + ELEMENTS,
                             SY_OUTER_TRAILER_BYTES));
        dl_codec_decode(DL_CODEC_BF16, compact, BLOCKS, momentum);
        for (size_t i = 0; i < ELEMENTS; i++) {
            CU_ASSERT_DOUBLE_EQUAL(momentum[i], newest->momentum[i], fabsf(newest->momentum[i]) / 256);
        }
        store = reopen(store);
    }
    sy_store_close(store);
    remove_dir();
}

UNIT_MAIN("store_chain", {"a float momentum is rounded once", test_a_float_momentum_is_rounded_once},
          {"quantization errors do not add up", test_quantization_errors_do_not_add_up},
          {"kept versions are read to the bit", test_kept_versions_are_read_to_the_bit},
          {"damage loses as little as it can", test_damage_loses_as_little_as_it_can})
