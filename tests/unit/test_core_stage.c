/* Tests the job's count of steps (syncer/core/rounds/steps.h), and how its stage is decided
 * (syncer/core/rounds/stage.h). */
#include "common/mem.h"
#include "tests/unit/core_rig.h"

#define MATRIX(tensor, rows, columns)                                                                                  \
    {                                                                                                                  \
        .name = tensor, .rank = 2, .shape = { rows, columns }                                                          \
    }
static const struct dl_tensor whole[] = {MATRIX("qkv", 192, 64), MATRIX("out", 64, 64), MATRIX("up", 256, 64),
                                         MATRIX("down", 64, 256)};
static const struct dl_tensor adapters[] = {MATRIX("k.a", 24, 64), MATRIX("k.b", 32, 24), MATRIX("q.a", 24, 64),
                                            MATRIX("q.b", 64, 24)};
/* The larger matrix is fragment 0. */
static const struct dl_tensor decided_elsewhere[] = {MATRIX("small", 64, 64), MATRIX("large", 192, 64)};

static const struct sy_squares slow = {.weights = 1, .matrices = 1, .pushes = 1e-5};
static const struct sy_squares fast = {.weights = 1, .matrices = 1, .pushes = 0.1};

struct job {
    struct rig *rig;
    uint32_t learners;
    struct sy_squares squares; /* What each merge measures. */
    uint8_t repeated[4];       /* The stage in each learner's pushes. */
    struct dl_wire_pull pull;  /* The last one. */
};

/* This shard has fragment 0, and nothing else. */
static struct job start(struct rig *rig, const struct dl_tensor *tensors, uint32_t count, uint32_t shards,
                        uint32_t learners)
{
    struct dl_layout *layout = NULL;
    rig->spec->sync.fragments = rig->spec->syncer.shards = shards;
    rig->spec->learners.replicas = 1;
    rig_start(rig);
    CU_ASSERT_EQUAL_FATAL(dl_layout_new(tensors, count, shards, DL_LAYOUT_TENSOR, &layout, NULL), DL_OK);
    sy_core_set_layout(rig->core, layout, 0);
    dl_layout_free(layout);
    rig->spec->sync.fragments = 1; /* The rig's learners know no others. */
    rig_seed(rig, learners);
    return (struct job){.rig = rig, .learners = learners, .squares = slow};
}

static void train(struct job *job, uint32_t steps)
{
    struct rig *rig = job->rig;
    for (uint64_t end = rig->members[0].step + steps; rig->members[0].step < end;) {
        job->pull = rig_open_round(rig, job->learners);
        for (uint32_t m = 0; m < job->learners; m++) {
            struct dl_wire_push push = rig_push_of(rig, m, 0, job->pull.round);
            push.stage = job->repeated[m];
            CU_ASSERT_EQUAL_FATAL(rig_announce(rig, m, &push), DL_VERDICT_ACCEPTED);
        }
        for (uint32_t m = 0; m < job->learners; m++) {
            rig_received(rig, m, 0, job->pull.round, 1);
        }
        sy_core_on_squares(rig->core, 0, job->squares);
        rig_commit(rig, 0);
        for (uint32_t m = 0; m < job->learners; m++) {
            rig_apply(rig, m, 0);
        }
    }
}

static struct rig *waiting_for_all(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.grace.mode = DL_GRACE_FIXED;
    return rig;
}

static void test_steps_do_not_depend_on_the_number_of_learners(void)
{
    struct job job = start(waiting_for_all(), whole, 4, 1, 1);
    struct rig *rig = job.rig;
    train(&job, 400);
    for (uint32_t m = 1; m < 4; m++) { /* They come from a site, so the job still wants one. */
        CU_ASSERT_EQUAL(rig_join(rig, (int32_t)m), m);
        CU_ASSERT_EQUAL(rig->welcome.job_steps, 400);
        rig_apply(rig, m, 0);
        rig_meta(rig, m);
    }
    job.learners = 4;
    train(&job, 400);
    CU_ASSERT_EQUAL(job.pull.training, 4);
    CU_ASSERT_DOUBLE_EQUAL(rig_view(rig).job_steps, (double)rig->members[0].step, 8);
    sy_core_on_scale(rig->core, rig->now_ns, 8);
    rig_event(rig);
    train(&job, 80);
    CU_ASSERT_DOUBLE_EQUAL(job.pull.job_steps, (double)rig->members[0].step, 16);

    struct sy_core_totals totals;
    sy_core_get_totals(rig->core, &totals);
    struct rig *restarted = rig_start(rig_spec());
    sy_core_restore_totals(restarted->core, &totals);
    CU_ASSERT_EQUAL(rig_view(restarted).job_steps, rig_view(rig).job_steps);
    rig_free(restarted);
    rig_free(rig);
}

/* Returns the stage after so many steps with the first measurements, and 400 with the second. */
static enum dl_stage stage_after(struct rig *rig, const struct dl_tensor *tensors, struct sy_squares first,
                                 uint32_t steps, struct sy_squares second)
{
    struct job job = start(rig, tensors, 4, 1, 1);
    job.squares = first;
    train(&job, steps);
    job.squares = second;
    train(&job, 400);
    enum dl_stage stage = rig_view(rig).stage;
    rig_free(rig);
    return stage;
}

static void test_the_stage_is_decided_once(void)
{
    struct sy_squares trained = slow, trained_fast = fast, zero = fast;
    trained.trained = trained_fast.trained = zero.zeros = 1;
    CU_ASSERT_EQUAL(stage_after(rig_spec(), whole, slow, 8, slow), DL_STAGE_AUTO);
    CU_ASSERT_EQUAL(stage_after(rig_spec(), whole, fast, 24, trained), DL_STAGE_PRETRAINING);
    CU_ASSERT_EQUAL(stage_after(rig_spec(), whole, trained, 240, trained_fast), DL_STAGE_FINE_TUNING);
    CU_ASSERT_EQUAL(stage_after(rig_spec(), whole, trained_fast, 8, trained_fast), DL_STAGE_PRETRAINING);
    CU_ASSERT_EQUAL(stage_after(rig_spec(), whole, slow, 240, trained), DL_STAGE_AUTO); /* A long warm-up. */
    CU_ASSERT_EQUAL(stage_after(rig_spec(), whole, slow, 2000, fast), DL_STAGE_PRETRAINING);
    CU_ASSERT_EQUAL(stage_after(rig_spec(), whole, slow, 10100, fast), DL_STAGE_FINE_TUNING);
    CU_ASSERT_EQUAL(stage_after(rig_spec(), adapters, zero, 8, fast), DL_STAGE_FINE_TUNING);
    CU_ASSERT_EQUAL(stage_after(rig_spec(), whole, zero, 8, fast), DL_STAGE_PRETRAINING); /* Its "down" is zero. */
}

/* Each pair appears twice in a model, and one of its tensors begins at zero. */
static void test_stacked_adapters_are_adapters(void)
{
    static const struct {
        uint32_t rank;
        uint64_t first[4], second[4];
        enum dl_stage stage;
    } rows[] = {
        {3, {2, 64, 4}, {2, 4, 64}, DL_STAGE_FINE_TUNING},       /* Declared in experts=. */
        {3, {2, 16, 64}, {2, 96, 16}, DL_STAGE_FINE_TUNING},     /* PyTorch has the outputs first. */
        {4, {2, 3, 64, 4}, {2, 3, 4, 64}, DL_STAGE_FINE_TUNING}, /* Layers of experts. */
        {2, {8 * 64, 16}, {8 * 16, 64}, DL_STAGE_FINE_TUNING},   /* Undeclared, so registered as kernels. */
        {3, {2, 64, 17}, {2, 17, 64}, DL_STAGE_PRETRAINING},     /* Narrow experts. */
        {3, {2, 64, 4}, {3, 4, 64}, DL_STAGE_PRETRAINING},
        {3, {64, 64, 3}, {64, 64, 3}, DL_STAGE_PRETRAINING}, /* Convolutions. */
        {4, {32, 32, 3, 3}, {32, 32, 3, 3}, DL_STAGE_PRETRAINING},
        {2, {9 * 32, 32}, {9 * 32, 32}, DL_STAGE_PRETRAINING},
    };
    struct sy_squares zero = fast;
    zero.zeros = 1;
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct dl_tensor tensors[] = {{.name = "k.a"}, {.name = "k.b"}, {.name = "q.a"}, {.name = "q.b"}};
        for (size_t t = 0; t < DL_COUNT_OF(tensors); t++) {
            tensors[t].rank = rows[i].rank;
            memcpy(tensors[t].shape, t % 2 == 0 ? rows[i].first : rows[i].second, sizeof rows[i].first);
        }
        CU_ASSERT_EQUAL(stage_after(rig_spec(), tensors, zero, 8, fast), rows[i].stage);
    }
}

static void test_a_declared_stage_wins(void)
{
    for (enum dl_stage stage = DL_STAGE_PRETRAINING; stage <= DL_STAGE_FINE_TUNING; stage++) {
        struct rig *rig = rig_spec();
        struct sy_squares opposite = stage == DL_STAGE_PRETRAINING ? slow : fast;
        rig->spec->training.stage = stage;
        CU_ASSERT_EQUAL(stage_after(rig, whole, opposite, 8, opposite), stage);
    }
}

static void test_only_long_runs_from_pretrained_weights_are_ambiguous(void)
{
    struct sy_squares trained = slow, trained_fast = fast;
    trained.trained = trained_fast.trained = 1;
    const struct {
        const struct dl_tensor *tensors;
        struct sy_squares squares;
        uint64_t run_steps;
        enum dl_stage declared;
        bool at_start, later;
    } rows[] = {
        {whole, trained, 1000, DL_STAGE_AUTO, true, true},
        {whole, trained_fast, 1000, DL_STAGE_AUTO, true, false},
        {whole, trained, 400, DL_STAGE_AUTO, false, false},
        {whole, trained, 1000, DL_STAGE_PRETRAINING, false, false},
        {whole, trained, 1000, DL_STAGE_FINE_TUNING, false, false},
        {whole, slow, 1000, DL_STAGE_AUTO, false, false},
        {adapters, trained, 1000, DL_STAGE_AUTO, false, false},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct rig *rig = rig_spec();
        rig->spec->training.stage = rows[i].declared;
        rig->spec->training.token_budget = rows[i].run_steps * RIG_STEP_TOKENS;
        struct job job = start(rig, rows[i].tensors, 4, 1, 1);
        job.squares = rows[i].squares;
        train(&job, 16);
        CU_ASSERT_EQUAL(rig_view(rig).is_stage_ambiguous, rows[i].at_start);
        train(&job, 240);
        CU_ASSERT_EQUAL(rig_view(rig).is_stage_ambiguous, rows[i].later);
        rig_free(rig);
    }
}

static void test_other_shards_follow_most_learners(void)
{
    struct job job = start(waiting_for_all(), decided_elsewhere, 2, 2, 3);
    job.squares = fast;
    job.repeated[0] = 1 + DL_STAGE_PRETRAINING;
    job.repeated[1] = job.repeated[2] = 1 + DL_STAGE_AUTO;
    train(&job, 80);
    CU_ASSERT(rig_view(job.rig).stage == DL_STAGE_AUTO && job.pull.stage == 0);
    job.squares = slow;
    job.repeated[1] = 1 + DL_STAGE_PRETRAINING;
    train(&job, 8);
    CU_ASSERT_EQUAL(rig_view(job.rig).stage, DL_STAGE_PRETRAINING);
    rig_free(job.rig);

    job = start(rig_spec(), whole, 4, 1, 1); /* The deciding shard does not listen to them. */
    job.repeated[0] = 1 + DL_STAGE_PRETRAINING;
    train(&job, 80);
    CU_ASSERT(rig_view(job.rig).stage == DL_STAGE_AUTO && job.pull.stage == 1 + DL_STAGE_AUTO);
    rig_free(job.rig);
}

UNIT_MAIN("core_stage",
          {"steps do not depend on the number of learners", test_steps_do_not_depend_on_the_number_of_learners},
          {"the stage is decided once", test_the_stage_is_decided_once},
          {"stacked adapters are adapters", test_stacked_adapters_are_adapters},
          {"a declared stage wins", test_a_declared_stage_wins},
          {"only long runs from pretrained weights are ambiguous",
           test_only_long_runs_from_pretrained_weights_are_ambiguous},
          {"other shards follow most learners", test_other_shards_follow_most_learners})
