/* Tests which weights still count as good when a model diverges after earlier rises of its loss. */
#include "common/mem.h"
#include "tests/unit/core_rig.h"

#define LEVEL_SYNCS 80 /* A higher loss is accepted in less. */
#define STEPS_MAX 100000

struct level {
    double training, validation; /* A validation loss of 0: none is measured. */
    double norm;
};

static void evaluate(struct rig *rig, double loss)
{
    if (loss > 0) {
        const struct dl_wire_evaluation evaluation = {.loss = loss, .tokens = rig_view(rig).tokens};
        sy_core_on_evaluation(rig->core, rig->now_ns, 0, &evaluation);
    }
}

/* The evaluation comes late, when a higher loss has already been accepted. */
static void hold(struct rig *rig, struct level level)
{
    uint64_t last_round = rig_view(rig).rounds_merged + LEVEL_SYNCS;
    rig->loss = (float)level.training;
    for (uint32_t step = 0; rig_view(rig).rounds_merged < last_round && rig_view(rig).phase != SY_ENDED; step++) {
        struct sy_fragment_view fragment;
        CU_ASSERT_FATAL(step < STEPS_MAX);
        rig_tick(rig, rig->step_ns);
        rig_apply(rig, 0, 0);
        rig_step(rig, 0);
        if (sy_core_fragment(rig->core, 0, &fragment) && fragment.round_open) {
            rig_push(rig, 0, 0, fragment.open_round, 1);
        }
        if (rig_count(rig, SY_ACT_MERGE) > 0) {
            sy_core_on_squares(rig->core, 0, (struct sy_squares){.weights = level.norm * level.norm});
            rig_commit(rig, 0);
        }
    }
    evaluate(rig, level.validation);
}

static void test_a_rise_counts_as_intended_unless_the_validation_loss_has_risen(void)
{
    static const struct {
        struct level levels[4];
        size_t last_good;
    } rows[] = {
        {{{2, 2, 1}, {8, 8, 2}, {30, 30, 4}, {90, 90, 8}}, 0}, /* A slow divergence. */
        {{{2, 2, 1}, {8, 0, 2}, {30, 0, 4}, {90, 90, 8}}, 0},  /* The same with few evaluations. */
        {{{2, 2, 1}, {4, 2, 2}, {30, 30, 4}, {90, 90, 8}}, 1}, /* Harder data, and then a slow divergence. */
        {{{2, 2, 1}, {8, 8, 2}, {8, 2, 2}, {8, 2, 2}}, 3},     /* The validation loss recovers. */
        {{{2, 2, 1}, {2, 0, 1}, {2, 0, 1}, {2, 0, 1}}, 3},     /* The only rise is sudden, long after an evaluation. */
        {{{2, 2, 1}, {4, 2, 2}, {7, 2, 4}, {7, 2, 4}}, 3},     /* A curriculum. */
        {{{2, 0, 1}, {8, 0, 2}, {30, 0, 4}, {90, 0, 8}}, 3},   /* The values of reinforcement learning grow. */
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct rig *rig = rig_spec();
        rig->spec->sync.fragments = rig->spec->learners.replicas = 1;
        rig_seed(rig_start(rig), 1);
        uint64_t tokens[5] = {0};
        for (size_t level = 0; level < DL_COUNT_OF(rows[i].levels); level++) {
            hold(rig, rows[i].levels[level]);
            tokens[level + 1] = rig_view(rig).tokens;
        }
        CU_ASSERT_EQUAL(rig_view(rig).phase, SY_TRAINING);
        evaluate(rig, rows[i].levels[0].validation * 500);
        hold(rig, (struct level){1000, 0, 40});
        struct sy_core_view view = rig_view(rig);
        CU_ASSERT_PTR_NOT_NULL(strstr(view.message, "the model has diverged"));
        uint64_t begin = tokens[rows[i].last_good], end = tokens[rows[i].last_good + 1];
        CU_ASSERT(view.good_tokens > (begin + end) / 2 && view.good_tokens <= end);
        rig_free(rig);
    }
}

UNIT_MAIN("core_divergence", {"a rise counts as intended unless the validation loss has risen",
                              test_a_rise_counts_as_intended_unless_the_validation_loss_has_risen})
