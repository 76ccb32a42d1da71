/* Simulates learners with right and wrong tensors, frozen weights and data that join the core in random order
 * (syncer/core/members/admission.h). */
#include "common/hash/rng.h"
#include "common/mem.h"
#include "syncer/core/members/admission.h"
#include "tests/unit/core_rig.h"

enum { RIGHT = 0, TENSORS = 1, FROZEN = 2, DATA = 4, SEED = 8, BUILT_IN = 16, CUT = 32 }; /* How a learner differs. */
enum { ADMITTED = 0, LEARNERS = 8, LAYOUT = 70, SEEDS = 300 };

static uint32_t members[LEARNERS]; /* By learner id; SY_NO_MEMBER: not connected. */

static struct rig *start(uint32_t wanted, enum dl_trust trust)
{
    struct rig *rig = rig_spec();
    rig->spec->learners.replicas = wanted;
    rig->spec->sync.trust = trust;
    memset(members, 0xff, sizeof members);
    return rig_start(rig);
}

static void leave(struct rig *rig, uint32_t id)
{
    if (members[id] != SY_NO_MEMBER) {
        sy_core_on_leave(rig->core, rig->now_ns, members[id], SY_LEAVE_LOST);
        rig_event(rig);
        members[id] = SY_NO_MEMBER;
    }
}

/* Acts as the shell. Returns ADMITTED or the refusal's code. */
static int apply_with(struct rig *rig, uint32_t id, unsigned kind, const char *data)
{
    struct dl_wire_hello hello = rig_hello_of(rig, (int32_t)id, id + 100);
    snprintf(hello.trainer, sizeof hello.trainer, "%s frozen=f%u", (kind & BUILT_IN) != 0 ? "builtin" : "torch",
             kind & FROZEN);
    snprintf(hello.data, sizeof hello.data, "%s", data);
    const struct sy_application application = {.hello = &hello, .layout_hash = LAYOUT + (kind & TENSORS)};
    struct sy_ruling ruling;
    if (sy_core_on_application(rig->core, &application, &ruling, &rig->refuse) != DL_OK) {
        return rig->refuse.code;
    }
    for (uint32_t other = 0; other < LEARNERS && ruling.dismissal != NULL; other++) {
        leave(rig, other);
    }
    CU_ASSERT_EQUAL_FATAL(rig_hello(rig, &hello, &members[id]), DL_OK);
    return ADMITTED;
}

static int apply(struct rig *rig, uint32_t id, unsigned kind)
{
    char data[DL_WIRE_DATA_MAX];
    snprintf(data, sizeof data, "files=%u sequence=128 seed=%u layout=%s", kind & DATA, 1 + (kind & SEED),
             (kind & CUT) != 0 ? "32x1x4 span=4096" : "8x4x2");
    return apply_with(rig, id, kind, data);
}

/* Starts a new core from what the shell would have stored. */
static void restart(struct rig *rig)
{
    static uint8_t guard[SY_GUARD_BYTES_MAX];
    struct sy_core *old = rig->core;
    struct sy_core_totals totals;
    sy_core_get_totals(old, &totals);
    size_t size = sy_core_guard_save(old, SY_GUARD_LEARNERS, guard);
    rig_start(rig);
    sy_core_restore_totals(rig->core, &totals);
    CU_ASSERT_TRUE(sy_core_restore_guard(rig->core, SY_GUARD_LEARNERS, guard, size));
    sy_core_restore_admission(rig->core, LAYOUT, sy_core_data_identity(old));
    sy_core_free(old);
    memset(members, 0xff, sizeof members);
}

/* Wrong learners are at most half of the job, or in an open job anybody but learner 0. */
static bool simulate(uint64_t seed)
{
    struct dl_rng rng;
    dl_rng_init(&rng, seed, 0);
    bool is_open = seed % 4 == 0, is_right = true;
    uint32_t count = 2 + (uint32_t)dl_rng_below(&rng, LEARNERS - 1);
    uint32_t wrong = 1 + (uint32_t)dl_rng_below(&rng, is_open ? count - 1 : count / 2);
    uint32_t first_wrong = is_open || 2 * wrong == count ? 1 : 0;
    unsigned kinds[LEARNERS] = {RIGHT}, fault = 1 + (unsigned)dl_rng_below(&rng, TENSORS | FROZEN | DATA);
    for (uint32_t i = 0; i < wrong; i++) {
        kinds[first_wrong + i] = fault;
    }
    struct rig *rig = start(count, is_open ? DL_TRUST_OPEN : DL_TRUST_KNOWN);
    for (uint32_t event = 0; event < 40 + 3 * count; event++) {
        bool has_faults = event < 40;
        uint32_t id = has_faults ? (uint32_t)dl_rng_below(&rng, count) : event % count;
        if (has_faults && dl_rng_below(&rng, 30) == 0) {
            restart(rig);
        } else if (members[id] == SY_NO_MEMBER) {
            int code = apply(rig, id, kinds[id]);
            is_right = is_right && (kinds[id] != RIGHT || code == ADMITTED || code == DL_REFUSE_BUSY);
        } else if (has_faults) {
            leave(rig, id);
        }
        for (uint32_t other = 0; other < count && members[id] != SY_NO_MEMBER; other++) {
            is_right = is_right && (members[other] == SY_NO_MEMBER || kinds[other] == kinds[id]);
        }
    }
    for (uint32_t id = 0; id < count; id++) {
        is_right = is_right && (members[id] != SY_NO_MEMBER) == (kinds[id] == RIGHT);
    }
    rig_free(rig);
    return is_right;
}

static void test_the_order_of_arrival_does_not_matter(void)
{
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        if (!simulate(seed)) {
            printf("seed %llu\n", (unsigned long long)seed);
            CU_FAIL_FATAL("a right learner was refused, or a wrong one was admitted beside it");
        }
    }
}

static void test_the_manifest_decides_the_seed(void)
{
    struct rig *rig = start(2, DL_TRUST_KNOWN);
    CU_ASSERT_EQUAL(apply(rig, 0, BUILT_IN | SEED), DL_REFUSE_DATA);
    CU_ASSERT_PTR_NOT_NULL(strstr(rig->refuse.text, "spec.training.seed 1, here 9"));
    CU_ASSERT_STRING_EQUAL(sy_core_data_identity(rig->core), "");
    CU_ASSERT_EQUAL(apply(rig, 1, BUILT_IN), ADMITTED);
    CU_ASSERT_TRUE(sy_core_expects_drawn_weights(rig->core, members[1]));
    rig_free(rig);
}

static void test_a_built_in_learner_does_not_take_over_a_custom_job(void)
{
    for (unsigned row = 0; row < 4; row++) {
        struct rig *rig = start(3, (row & 1) != 0 ? DL_TRUST_OPEN : DL_TRUST_KNOWN);
        unsigned intruder = BUILT_IN | ((row & 2) != 0 ? TENSORS : RIGHT);
        rig->spec->training.data.paths.count = 0;
        CU_ASSERT_EQUAL(apply(rig, 0, RIGHT), ADMITTED);
        CU_ASSERT_EQUAL(apply(rig, 2, intruder), DL_REFUSE_BUSY);
        CU_ASSERT_PTR_NOT_NULL(strstr(rig->refuse.text, "its own training program"));
        rig_seed(rig, 1);
        CU_ASSERT_EQUAL(apply(rig, 2, intruder), (row & 2) != 0 ? DL_REFUSE_LAYOUT : ADMITTED);
        CU_ASSERT_FALSE(sy_core_expects_drawn_weights(rig->core, members[0]));
        rig_free(rig);
    }
}

static void test_a_built_in_learner_has_one_vote(void)
{
    char path[] = "text", *paths[] = {path};
    struct rig *rig = start(3, DL_TRUST_KNOWN);
    struct dl_path_list before = rig->spec->training.data.paths;
    rig->spec->training.data.paths = (struct dl_path_list){.count = 1, .items = paths};
    CU_ASSERT_EQUAL(apply(rig, 1, TENSORS), ADMITTED);
    CU_ASSERT_EQUAL(apply(rig, 0, BUILT_IN), DL_REFUSE_BUSY);
    CU_ASSERT_NOT_EQUAL(members[1], SY_NO_MEMBER);
    CU_ASSERT_EQUAL(apply(rig, 2, BUILT_IN), ADMITTED);
    CU_ASSERT(members[1] == SY_NO_MEMBER && sy_core_expects_drawn_weights(rig->core, members[2]));
    rig->spec->training.data.paths = before;
    rig_free(rig);
}

static void test_a_learner_that_left_without_training_decides_nothing(void)
{
    struct rig *rig = start(1, DL_TRUST_KNOWN);
    CU_ASSERT_EQUAL(apply(rig, 0, TENSORS | FROZEN | DATA), ADMITTED);
    leave(rig, 0);
    CU_ASSERT_EQUAL(apply(rig, 1, SEED), ADMITTED);
    restart(rig);
    CU_ASSERT_EQUAL(apply(rig, 2, RIGHT), ADMITTED);
    rig_free(rig);
}

static void test_merged_work_settles_the_job(void)
{
    struct rig *rig = start(2, DL_TRUST_KNOWN);
    CU_ASSERT_EQUAL(apply(rig, 0, RIGHT), ADMITTED);
    rig_seed(rig, 1);
    struct dl_wire_pull pull = rig_open_round(rig, 1);
    rig_merge_all(rig, 1, &pull);
    leave(rig, 0);
    for (int life = 0; life < 2; life++) {
        for (uint32_t id = 0; id < 3; id++) {
            CU_ASSERT_EQUAL(apply(rig, id, TENSORS), DL_REFUSE_LAYOUT);
            CU_ASSERT_EQUAL(apply(rig, id, DATA), DL_REFUSE_DATA);
            CU_ASSERT_EQUAL(apply(rig, id, FROZEN), DL_REFUSE_LAYOUT);
            CU_ASSERT_PTR_NOT_NULL(strstr(rig->refuse.text, "frozen weights"));
        }
        restart(rig);
    }
    CU_ASSERT_EQUAL(apply(rig, 1, RIGHT), ADMITTED);
    rig_free(rig);
}

static void test_the_first_layout_of_a_stream_needs_no_vote(void)
{
    struct rig *rig = start(LEARNERS, DL_TRUST_KNOWN);
    CU_ASSERT_EQUAL(apply(rig, 3, RIGHT), ADMITTED);
    for (uint32_t id = 0; id < 3; id++) {
        CU_ASSERT_EQUAL(apply(rig, id, CUT), DL_REFUSE_DATA);
        CU_ASSERT_PTR_NOT_NULL(strstr(rig->refuse.text, "layout 8x4x2, here 32x1x4"));
    }
    CU_ASSERT_EQUAL(apply(rig, 4, CUT | DATA), DL_REFUSE_BUSY);
    rig_free(rig);

    rig = start(LEARNERS, DL_TRUST_OPEN);
    CU_ASSERT_EQUAL(apply(rig, 3, RIGHT), ADMITTED);
    CU_ASSERT_EQUAL(apply(rig, DL_OWNERS_LEARNER, CUT), ADMITTED);
    CU_ASSERT_EQUAL(apply(rig, 3, RIGHT), DL_REFUSE_DATA);
    rig_free(rig);
}

static const char blocks[] = "layout=4096x64x128 shards=262144 seed=0 content=1a span=16777216";
static const char batches[] = "parts=4096 batch_size=128 num_workers=8 ranks=8 seed=0 content=2b span=16777216";

static void test_newer_learners_do_not_outvote_a_stream_in_batches(void)
{
    struct rig *rig = start(LEARNERS, DL_TRUST_KNOWN);
    CU_ASSERT_EQUAL(apply_with(rig, 7, RIGHT, batches), ADMITTED);
    for (uint32_t id = 0; id < 7; id++) {
        CU_ASSERT_EQUAL(apply_with(rig, id, RIGHT, blocks), DL_REFUSE_DATA);
        CU_ASSERT_PTR_NOT_NULL(strstr(rig->refuse.text, "num_workers 8, here none"));
    }
    CU_ASSERT_STRING_EQUAL(sy_core_data_identity(rig->core), batches);
    rig_free(rig);
}

UNIT_MAIN("core_admission", {"the order of arrival does not matter", test_the_order_of_arrival_does_not_matter},
          {"the manifest decides the seed", test_the_manifest_decides_the_seed},
          {"a built-in learner does not take over a custom job",
           test_a_built_in_learner_does_not_take_over_a_custom_job},
          {"a built-in learner has one vote", test_a_built_in_learner_has_one_vote},
          {"a learner that left without training decides nothing",
           test_a_learner_that_left_without_training_decides_nothing},
          {"the first layout of a stream needs no vote", test_the_first_layout_of_a_stream_needs_no_vote},
          {"newer learners do not outvote a stream in batches", test_newer_learners_do_not_outvote_a_stream_in_batches},
          {"merged work settles the job", test_merged_work_settles_the_job})
