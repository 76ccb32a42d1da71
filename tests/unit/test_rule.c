/* Tests the default merge rule: who gets it, its layouts, its outer step and the momentum's schedule. */
#include <math.h>
#include <stdio.h>

#include "common/spec/recorded.h"
#include "common/spec/rule.h"
#include "tests/unit/merge_world.h"

static struct dl_spec *job(const char *metadata, const char *sync, struct dl_err *err)
{
    char text[512];
    snprintf(text, sizeof text,
             "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: a%s}\n"
             "spec: {training: {tokenBudget: 100000}, sync: {%s}}\n",
             metadata, sync);
    struct dl_spec *spec = NULL;
    return dl_spec_parse(text, strlen(text), "test", &spec, NULL, err) == DL_OK ? spec : NULL;
}

static void test_explicit_fields_win(void)
{
    static const struct {
        const char *sync;
        enum dl_merge_rule rule;
    } cases[] = {{"", DL_RULE_TRUSTING},
                 {"interval: 96, compression: int2, merge: {method: mean}", DL_RULE_TRUSTING},
                 {"outerOptimizer: {type: sgd}", DL_RULE_IDLE_EXPERTS},
                 {"merge: {method: rda}", DL_RULE_IDLE_EXPERTS},
                 {"mode: synchronous", DL_RULE_IDLE_EXPERTS},
                 {"interval: 24, overlap: 2, apply: overwrite, compression: int8, broadcastCompression: none",
                  DL_RULE_IDLE_EXPERTS}};
    for (size_t i = 0; i < DL_COUNT_OF(cases); i++) {
        struct dl_err err;
        struct dl_spec *spec = must(job("", cases[i].sync, &err)), *again = NULL;
        DL_AUTO_FREE char *json = NULL;
        CU_ASSERT_EQUAL_FATAL(dl_spec_to_json(spec, &json, &err), DL_OK);
        CU_ASSERT_EQUAL_FATAL(dl_spec_parse(json, strlen(json), "again", &again, NULL, &err), DL_OK);
        bool is_new = cases[i].rule == DL_RULE_TRUSTING;
        CU_ASSERT(spec->sync.rule == cases[i].rule && again->sync.rule == cases[i].rule);
        CU_ASSERT_EQUAL(strstr(json, DL_RULE_ANNOTATION) != NULL, is_new);
        CU_ASSERT_EQUAL(strstr(json, "\"type\":\"sgd\"") == NULL, is_new);
        CU_ASSERT_EQUAL(dl_outer_arrays(&spec->sync), is_new ? 1 : 0);
        dl_spec_free(spec);
        dl_spec_free(again);
    }
}

static void test_nesterov_gets_a_rate_for_its_momentum(void)
{
    static const struct {
        const char *sync;
        double rate;
    } cases[] = {{"outerOptimizer: {type: nesterov}", 0.2},
                 {"outerOptimizer: {type: nesterov}, merge: {method: mean}", 0.3},
                 {"outerOptimizer: {type: nesterov, momentum: 0.3}", 1},
                 {"outerOptimizer: {type: sgd}", 1},
                 {"", 1},
                 {"outerOptimizer: {type: nesterov, learningRate: 1}", 1}};
    for (size_t i = 0; i < DL_COUNT_OF(cases); i++) {
        struct dl_err err;
        struct dl_spec *spec = must(job("", cases[i].sync, &err)), *stored = NULL;
        struct dl_spec *restored = must(job("", "", &err));
        DL_AUTO_FREE char *taped = NULL;
        CU_ASSERT_EQUAL_FATAL(dl_spec_to_tape_json(spec, &taped, &err), DL_OK);
        CU_ASSERT_EQUAL_FATAL(dl_spec_parse_recorded(taped, strlen(taped), "tape", &stored, &err), DL_OK);
        CU_ASSERT_DOUBLE_EQUAL(spec->sync.outer.learning_rate, cases[i].rate, 1e-12);
        CU_ASSERT_EQUAL(stored->sync.outer.learning_rate, spec->sync.outer.learning_rate);
        restored->sync.outer.momentum = spec->sync.outer.momentum; /* The last case is what older jobs have stored. */
        CU_ASSERT_EQUAL(dl_rule_adopt(restored, stored, &err), DL_OK);
        CU_ASSERT_EQUAL(restored->sync.outer.learning_rate, spec->sync.outer.learning_rate);
        dl_spec_free(spec);
        dl_spec_free(stored);
        dl_spec_free(restored);
    }
}

static void test_a_later_rule_is_refused(void)
{
    struct dl_err err;
    CU_ASSERT_PTR_NULL(job(", annotations: {" DL_RULE_ANNOTATION ": '8'}", "", &err));
    CU_ASSERT_PTR_NOT_NULL(strstr(err.text, "use the version that created the job"));
}

/* A changed job file would restart the pods. */
static void test_only_the_tape_names_the_measured_rule(void)
{
    for (enum dl_merge_rule rule = DL_RULE_ORTHOGONAL; rule <= DL_RULE_DEFAULT; rule++) {
        struct dl_err err;
        struct dl_spec *spec = must(job("", "", &err)), *resumed = must(job("", "", &err)), *stored = NULL;
        DL_AUTO_FREE char *shared = NULL, *taped = NULL;
        spec->sync.rule = rule;
        CU_ASSERT_EQUAL_FATAL(dl_spec_to_json(spec, &shared, &err), DL_OK);
        CU_ASSERT_PTR_NOT_NULL(strstr(shared, DL_RULE_ANNOTATION "\":\"3\""));
        CU_ASSERT_EQUAL_FATAL(dl_spec_to_tape_json(spec, &taped, &err), DL_OK);
        CU_ASSERT_EQUAL_FATAL(dl_spec_parse_recorded(taped, strlen(taped), "tape", &stored, &err), DL_OK);
        CU_ASSERT_EQUAL(dl_rule_adopt(resumed, stored, &err), DL_OK);
        CU_ASSERT(dl_rule_of_tape(taped, &stored->sync) == rule && resumed->sync.rule == DL_RULE_DEFAULT);
        dl_spec_free(spec);
        dl_spec_free(resumed);
        dl_spec_free(stored);
    }
}

static void test_a_tape_tells_the_plain_rule_from_a_job_that_sets_every_field(void)
{
    struct dl_err err;
    struct dl_spec *spec = must(job("",
                                    "interval: 24, overlap: 2, apply: rebase, compression: int8, broadcastCompression: "
                                    "none, outerOptimizer: {type: nesterov}",
                                    &err)),
                   *stored = NULL;
    DL_AUTO_FREE char *shared = NULL, *taped = NULL;
    CU_ASSERT_EQUAL_FATAL(dl_spec_to_json(spec, &shared, &err), DL_OK);
    CU_ASSERT_EQUAL_FATAL(dl_spec_to_tape_json(spec, &taped, &err), DL_OK);
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse_recorded(taped, strlen(taped), "tape", &stored, &err), DL_OK);
    CU_ASSERT_EQUAL(dl_rule_of_tape(taped, &stored->sync), DL_RULE_IDLE_EXPERTS);
    CU_ASSERT_EQUAL(dl_rule_of_tape(shared, &stored->sync), DL_RULE_PLAIN); /* Old tapes have this text. */
    CU_ASSERT_PTR_NOT_NULL(strstr(shared, "\"namespace\":\"default\"},\"spec\":"));
    dl_spec_free(spec);
    dl_spec_free(stored);
}

static void test_a_restored_job_keeps_its_rule(void)
{
    struct dl_err err;
    struct dl_spec *old = must(job("", "outerOptimizer: {type: sgd}", &err)), *new = must(job("", "", &err));
    struct dl_spec *restored = must(job("", "", &err));
    CU_ASSERT_EQUAL(dl_rule_adopt(restored, old, &err), DL_OK);
    CU_ASSERT(restored->sync.rule == DL_RULE_IDLE_EXPERTS && restored->sync.merge.method == DL_MERGE_RDA);
    CU_ASSERT(!restored->sync.tuned.layout && !restored->sync.tuned.fragments);
    CU_ASSERT_EQUAL(dl_spec_check_frozen(old, restored, &err), DL_OK);
    CU_ASSERT_EQUAL(dl_rule_adopt(old, new, &err), DL_EINVAL);
    dl_spec_free(old);
    dl_spec_free(new);
    dl_spec_free(restored);
}

static void check_layout(const char *sync, uint64_t rows, uint32_t least, enum dl_layout_kind kind, uint32_t fragments)
{
    struct dl_tensor model[SLICES];
    memcpy(model, tensors, sizeof model);
    model[SLICES - 1].shape[0] = rows;
    struct dl_err err;
    struct dl_spec *spec = must(job("", sync, &err));
    struct dl_layout *layout = NULL;
    CU_ASSERT_EQUAL_FATAL(dl_layout_for_job(&spec->sync, model, SLICES, least, &layout, &err), DL_OK);
    CU_ASSERT(layout->kind == kind && layout->fragment_count == fragments);
    dl_layout_free(layout);
    dl_spec_free(spec);
}

static void test_small_tensors_stay_whole(void)
{
    check_layout("", 10, 1, DL_LAYOUT_TENSOR, 2);
    check_layout("", 10, 4, DL_LAYOUT_TENSOR, 4);
    check_layout("fragments: 5", 10, 1, DL_LAYOUT_TENSOR, 5);
    check_layout("fragments: 6", 10, 1, DL_LAYOUT_BALANCED, 6);
    check_layout("", 2000, 1, DL_LAYOUT_BALANCED, 24);
    check_layout("layout: balanced", 10, 1, DL_LAYOUT_BALANCED, 24);
    check_layout("outerOptimizer: {type: sgd}", 10, 1, DL_LAYOUT_BALANCED, 24);
}

static void test_a_push_is_applied_as_often_as_the_gains_say(void)
{
    struct world world;
    world_init(&world);
    world.sync.rule = DL_RULE_ORTHOGONAL;
    world.job.momentum = (struct sy_momentum){.boost = 0.25, .gain = 3, .decay = 0.5};
    fill_pushes(&world, 1, DL_CODEC_NONE);
    double push = (double)world.deltas[0][5];
    for (int round = 0; round < 30; round++) {
        CU_ASSERT_EQUAL_FATAL(sy_merge_run(world.merge, &world.sync, &world.job, &world.stats, NULL), DL_OK);
        CU_ASSERT_DOUBLE_EQUAL((double)world.theta_out[5] / -push, 1.25 + 3 * (1 - pow(0.5, round + 1)), 1e-5);
        memcpy(world.theta, world.theta_out, world.padded * sizeof(float));
        set_push(&world, 0, DL_CODEC_NONE, 1, world.scratch); /* Zeros from now on. */
    }
    world_release(&world);
}

static void test_the_schedule(void)
{
    const struct sy_momentum_round usual = {
        .merges = 100, .orthogonal = 1, .capable = 1, .steps = 24, .elapsed_steps = 2700, .progress = 0.5};
    struct sy_momentum step = sy_momentum_schedule(&usual);
    CU_ASSERT_DOUBLE_EQUAL(step.gain, 1, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(step.boost, 0.1, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(step.decay, exp(-24.0 / 106), 1e-9);
    struct sy_momentum_round cases[] = {usual, usual, usual};
    static const double gains[] = {0, 0, 1.0 / 12};
    cases[0].capable = 0; /* Momentum on plain pushes would overshoot. */
    cases[1].progress = 1.01;
    cases[2].merges = 1;
    for (size_t i = 0; i < DL_COUNT_OF(cases); i++) {
        CU_ASSERT_DOUBLE_EQUAL(sy_momentum_schedule(&cases[i]).gain, gains[i], 1e-9);
    }
}

UNIT_MAIN("rule", {"nesterov gets a rate for its momentum", test_nesterov_gets_a_rate_for_its_momentum},
          {"explicit fields win", test_explicit_fields_win}, {"a later rule is refused", test_a_later_rule_is_refused},
          {"a tape tells the plain rule from a job that sets every field",
           test_a_tape_tells_the_plain_rule_from_a_job_that_sets_every_field},
          {"a restored job keeps its rule", test_a_restored_job_keeps_its_rule},
          {"only the tape names the measured rule", test_only_the_tape_names_the_measured_rule},
          {"small tensors stay whole", test_small_tensors_stay_whole},
          {"a push is applied as often as the gains say", test_a_push_is_applied_as_often_as_the_gains_say},
          {"the schedule", test_the_schedule})
