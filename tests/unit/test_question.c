/* Tests what a finished run puts into a plan, and that what somebody says goes before it. */
#include <math.h>

#include "common/mem.h"
#include "sim/forecast/question.h"
#include "tests/unit/unit.h"

static const char manifest[] = "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: trial}\n"
                               "spec: {training: {tokenBudget: 1000000, data: {paths: [x]}},\n"
                               "  sync: {fragments: 10, compression: bf16}}\n";

/* Four learners for ten minutes, of which the last one is four times slower. Two were lost, and one
 * of them came back. */
static void name_run(struct sim_question *question)
{
    static const struct sim_past_loss losses[] = {{.at_seconds = 100, .away_seconds = 30, .learner = 0},
                                                  {.at_seconds = 500, .away_seconds = -1, .learner = 1}};
    struct sim_past_run *run = &question->run;
    struct dl_err err;
    sim_question_init(question);
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(manifest, sizeof manifest - 1, "trial", &run->spec, NULL, &err), DL_OK);
    question->run_name = "trial";
    run->parameters = 5120000;
    run->push_seconds = 0.1;
    run->alive_seconds = 2400;
    run->past = (struct sim_past){.spec = run->spec,
                                  .learners = 4,
                                  .step_tokens = 256,
                                  .takeover_seconds = 2,
                                  .losses = malloc(sizeof losses),
                                  .loss_count = DL_COUNT_OF(losses)};
    CU_ASSERT_PTR_NOT_NULL_FATAL(run->past.losses);
    memcpy(run->past.losses, losses, sizeof losses);
    for (uint32_t n = 0; n < 4; n++) {
        run->past.learner[n].step_seconds = n < 3 ? 0.5 : 2;
    }
}

static void make(struct sim_question *question)
{
    struct dl_err err = {.text = ""};
    enum dl_rc rc = sim_question_make(question, &err);
    printf("%s", err.text);
    CU_ASSERT_EQUAL_FATAL(rc, DL_OK);
}

static void test_measured_numbers_hold(void)
{
    struct sim_question question;
    name_run(&question);
    CU_ASSERT(sim_question_say_learners(&question, "64"));
    make(&question);
    const struct sim_plan *plan = &question.plan;
    CU_ASSERT_EQUAL_FATAL(plan->pool_count, 2); /* One learner in four is slow, so is one machine in four. */
    CU_ASSERT(plan->pools[0].chips.chips == 48 && plan->pools[1].chips.chips == 16);
    CU_ASSERT(plan->pools[0].chips.slices == 48 && plan->pools[0].speed == 1);
    CU_ASSERT_DOUBLE_EQUAL(plan->pools[1].speed, 0.25, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(plan->pools[0].chips.step_seconds, 0.5, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(plan->pools[1].chips.step_seconds, 2, 1e-9);
    /* Who never came back was not wanted any more. */
    CU_ASSERT_DOUBLE_EQUAL(plan->pools[0].chips.between_seconds, 2400, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(plan->pools[0].chips.return_seconds, 30, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(plan->pools[0].chips.rescale_seconds, 2, 1e-9);
    /* A tenth of the parameters, 2 bytes each, in 0.1 s. */
    CU_ASSERT_DOUBLE_EQUAL(plan->pools[0].link_bits, 512000 * 16 / 0.1, 1);
    CU_ASSERT_EQUAL(plan->parameters, 5120000);
    CU_ASSERT(sim_question_is_measured(&question, SIM_STEP) && !sim_question_is_assumed(&question, SIM_STEP));
    sim_question_release(&question);
}

static void test_what_is_said_goes_first(void)
{
    struct sim_question question;
    name_run(&question);
    CU_ASSERT(sim_question_say(&question, SIM_CHIPS, "32") && sim_question_say(&question, SIM_MTBI, "8h"));
    CU_ASSERT(sim_question_say(&question, SIM_SPEED, "2") && sim_question_say(&question, SIM_PARAMETERS, "7B"));
    make(&question);
    const struct sim_pool *pool = &question.plan.pools[0];
    CU_ASSERT(question.plan.pool_count == 1 && question.learner_count == 1 && question.learners[0] == 32);
    CU_ASSERT(pool->chips.chips == 32 && pool->chips.between_seconds == 8 * 3600.0 && pool->speed == 2);
    CU_ASSERT_EQUAL(pool->link_bits, 0); /* Small pushes say nothing of a link for 7 billion parameters. */
    CU_ASSERT(!sim_question_is_measured(&question, SIM_MTBI) && sim_question_is_assumed(&question, SIM_LINK));
    sim_question_release(&question);
}

UNIT_MAIN("question", {"what a run measured holds", test_measured_numbers_hold},
          {"what is said goes first", test_what_is_said_goes_first})
