/* Tests what the simulation makes of a past run's circumstances: losses cost what they should, and slow
 * learners do less. */
#include <math.h>

#include "common/mem.h"
#include "sim/plan/past.h"
#include "tests/unit/unit.h"

#define STEP_SECONDS 0.5
#define STEP_TOKENS 100

static const char manifest[] = "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: past}\n"
                               "spec: {training: {tokenBudget: 1000000, data: {paths: [x]}}}\n";

/* Four learners that made 200 steps each. */
static struct sim_past new_past(struct dl_spec **spec)
{
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(manifest, sizeof manifest - 1, "past", spec, NULL, &err), DL_OK);
    struct sim_past past = {.spec = *spec,
                            .learners = 4,
                            .step_tokens = STEP_TOKENS,
                            .tokens = 4 * 200 * STEP_TOKENS,
                            .truth = {.seconds = 200 * STEP_SECONDS}};
    for (uint32_t n = 0; n < past.learners; n++) {
        past.learner[n].step_seconds = STEP_SECONDS;
    }
    return past;
}

static struct sim_outcome predict(const struct sim_past *past)
{
    struct sim_outcome out = {0};
    struct dl_err err = {.text = ""};
    enum dl_rc rc = sim_past_predict(past, 1, &out, &err);
    if (rc != DL_OK) {
        printf("%s\n", err.text);
    }
    CU_ASSERT_EQUAL_FATAL(rc, DL_OK);
    printf("%.1f s, goodput %.3f, merged %.3f; ", out.seconds, out.goodput, out.merged);
    return out;
}

static void test_nothing_lost_without_losses(void)
{
    struct dl_spec *spec = NULL;
    struct sim_past past = new_past(&spec);
    struct sim_outcome out = predict(&past), again = predict(&past);
    CU_ASSERT_DOUBLE_EQUAL(out.seconds, past.truth.seconds, 3);
    CU_ASSERT(out.goodput > 0.97);
    CU_ASSERT(out.merged > 0.85);
    CU_ASSERT_EQUAL(memcmp(&out, &again, sizeof out), 0);
    dl_spec_free(spec);
}

/* Two of four learners are away for 20 s each, which is a tenth of what all could have done. Their unmerged
 * steps, half an interval each, take another 3 s. */
static void test_a_learner_that_is_away(void)
{
    struct dl_spec *spec = NULL;
    struct sim_past past = new_past(&spec);
    struct sim_past_loss losses[] = {{.at_seconds = 30, .away_seconds = 20, .learner = 1},
                                     {.at_seconds = 60, .away_seconds = 20, .learner = 2}};
    past.losses = losses;
    past.loss_count = 2;
    struct sim_outcome out = predict(&past);
    CU_ASSERT_DOUBLE_EQUAL(out.seconds, past.truth.seconds + 10 + 3, 3);
    CU_ASSERT_DOUBLE_EQUAL(out.goodput, 0.91, 0.03);
    losses[1].away_seconds = -1; /* It never comes back. */
    CU_ASSERT(predict(&past).seconds > out.seconds + 5);
    dl_spec_free(spec);
}

static void test_a_slow_learner(void)
{
    struct dl_spec *spec = NULL;
    struct sim_past past = new_past(&spec);
    past.learner[3].step_seconds *= 4;
    CU_ASSERT_DOUBLE_EQUAL(predict(&past).seconds, past.truth.seconds * 4 / 3.25, 4);
    dl_spec_free(spec);
}

UNIT_MAIN("past", {"no losses", test_nothing_lost_without_losses}, {"losses", test_a_learner_that_is_away},
          {"a slow learner", test_a_slow_learner})
