/* Tests the planner: the published goodput of ensembles whose chips fail, and what each form of data parallelism makes
 * of the same failures. */
#include <math.h>

#include "common/mem.h"
#include "common/text/quantity.h"
#include "sim/plan/advice.h"
#include "tests/unit/unit.h"

#define YEAR (365.25 * 86400)
#define DAYS 5.0 /* `make bench ONLY=sim` looks at 30, and at the whole published table. */

static const char manifest[] = "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: plan}\n"
                               "spec: {training: {tokenBudget: 1000000, data: {paths: [x]}}}\n";
static struct dl_spec *spec;

static struct sim_plan new_plan(double chips)
{
    if (spec == NULL) {
        struct dl_err err;
        CU_ASSERT_EQUAL_FATAL(dl_spec_parse(manifest, sizeof manifest - 1, "plan", &spec, NULL, &err), DL_OK);
    }
    /* Step, rescaling, return and slices as fitted to the published figures of one learner alone. */
    return (struct sim_plan){.pools = {{.chips = {.chips = chips,
                                                  .slices = 84,
                                                  .between_seconds = YEAR,
                                                  .step_seconds = 8.5,
                                                  .rescale_seconds = 12.3,
                                                  .return_seconds = 68,
                                                  .return_shape = 1,
                                                  .is_elastic = true}}},
                             .pool_count = 1,
                             .seconds = DAYS * 86400,
                             .spec = spec,
                             .seed = 1};
}

/* The same job with every sync setting spelled out, so that nothing is tuned. */
static const struct dl_spec *fixed_spec(void)
{
    static struct dl_spec fixed;
    fixed = *spec;
    fixed.sync.tuned = (struct dl_sync_tuned){0};
    fixed.sync.apply = DL_APPLY_OVERWRITE;
    return &fixed;
}

static struct sim_result run(const struct sim_plan *plan, enum sim_form form, uint32_t learners)
{
    struct sim_result result = {0};
    struct dl_err err;
    enum dl_rc rc = sim_plan_run(plan, form, learners, &result, &err);
    if (rc != DL_OK) {
        printf("%s\n", err.text);
    }
    CU_ASSERT_EQUAL_FATAL(rc, DL_OK);
    return result;
}

/* Table of arXiv 2604.21428: goodput and uptime in percent, one interruption a chip and year. */
static void test_published_goodput(void)
{
    static const double chips[] = {150e3, 1.2e6, 2.4e6};
    static const struct {
        uint32_t learners;
        double goodput[3], uptime[3];
    } published[] = {{2, {94, 70, 54}, {100, 90, 80}}, {8, {98, 88, 80}, {100, 100, 99}}};
    for (size_t row = 0; row < DL_COUNT_OF(published); row++) {
        printf("\n    M=%-2u", published[row].learners);
        for (size_t c = 0; c < DL_COUNT_OF(chips); c++) {
            struct sim_plan plan = new_plan(chips[c]);
            struct sim_result result = run(&plan, SIM_DECOUPLED, published[row].learners);
            double goodput = 100 * result.goodput, uptime = 100 * result.uptime;
            printf("  %.1f (%g) merged %.2f", goodput, published[row].goodput[c], result.merged);
            CU_ASSERT(fabs(goodput - published[row].goodput[c]) < 3);
            CU_ASSERT(fabs(uptime - published[row].uptime[c]) < 2.6);
            CU_ASSERT(result.merged > 0.8);
        }
    }
    printf("\n    ");
}

static void test_forms_in_their_order(void)
{
    struct sim_plan plan = new_plan(600e3);
    struct sim_result forms[SIM_FORMS];
    for (int form = 0; form < SIM_FORMS; form++) {
        forms[form] = run(&plan, (enum sim_form)form, 8);
        printf("\n    %-22s %.3f up %.3f waited %.3f", sim_form_name((enum sim_form)form), forms[form].goodput,
               forms[form].uptime, forms[form].waited);
    }
    printf("\n    ");
    CU_ASSERT(forms[SIM_DATA_PARALLEL].goodput < forms[SIM_ELASTIC].goodput);
    CU_ASSERT(forms[SIM_DILOCO].goodput < forms[SIM_DECOUPLED].goodput);
    CU_ASSERT(forms[SIM_STREAMING].goodput < forms[SIM_DECOUPLED].goodput);
    CU_ASSERT_EQUAL(forms[SIM_DECOUPLED].waited, 0);
    CU_ASSERT(forms[SIM_DILOCO].waited > 0.05);
    plan.pools[0].chips.between_seconds = 0; /* Nothing ever fails: nothing is lost. */
    for (int form = 0; form < SIM_FORMS; form++) {
        CU_ASSERT_DOUBLE_EQUAL(run(&plan, (enum sim_form)form, 8).goodput, 1, 1e-9);
    }
}

/* A link that takes longer than the interval allows is what others wait for, and what the decoupled form merges less
 * through. */
static void test_slow_links(void)
{
    struct sim_plan plan = new_plan(1000);
    plan.pools[0].chips.between_seconds = 0;
    plan.parameters = 7e9;
    plan.pools[0].link_bits = 200e9;
    double free_share = run(&plan, SIM_DECOUPLED, 4).merged;
    CU_ASSERT(run(&plan, SIM_DILOCO, 4).goodput > 0.99);
    plan.pools[0].link_bits = 0.2e9;
    CU_ASSERT(run(&plan, SIM_DECOUPLED, 4).merged > 0.95);
    plan.spec = fixed_spec();
    struct sim_result decoupled = run(&plan, SIM_DECOUPLED, 4);
    printf("merged %.3f and %.3f ", free_share, decoupled.merged);
    CU_ASSERT_DOUBLE_EQUAL(decoupled.goodput, 1, 1e-9);
    CU_ASSERT(decoupled.merged < 0.8 * free_share);
    CU_ASSERT(run(&plan, SIM_DILOCO, 4).goodput < 0.5);
    CU_ASSERT(run(&plan, SIM_FAULT_TOLERANT, 4).goodput < 0.05);
}

/* The same paper's bandwidth for 90 % utilisation with steps of 1 s and gradients exchanged in every step. Its model
 * has 5 billion parameters (sim/forecast/README.md has the arithmetic). */
static void test_published_bandwidth(void)
{
    static const struct {
        uint32_t sites;
        double gigabits;
    } published[] = {{2, 104}, {8, 183}};
    struct sim_plan plan = new_plan(1000);
    plan.pools[0].chips.between_seconds = 0;
    plan.pools[0].chips.step_seconds = 1;
    plan.seconds = 3600;
    plan.parameters = 5e9;
    for (size_t i = 0; i < DL_COUNT_OF(published); i++) {
        plan.pools[0].link_bits = published[i].gigabits * 1e9;
        double goodput = run(&plan, SIM_FAULT_TOLERANT, published[i].sites).goodput;
        printf("%u sites: %.3f ", published[i].sites, goodput);
        CU_ASSERT_DOUBLE_EQUAL(goodput, 0.9, 0.012);
    }
}

/* A learner of a single machine has nothing to go on with when that is lost, so it begins anew once, not twice. */
static void test_learners_of_one_machine(void)
{
    struct sim_plan plan = new_plan(4);
    plan.pools[0].chips.slices = 4;
    plan.pools[0].chips.between_seconds = 3600;
    plan.pools[0].chips.return_seconds = 1;
    plan.pools[0].chips.rescale_seconds = 60;
    CU_ASSERT_DOUBLE_EQUAL(run(&plan, SIM_DECOUPLED, 4).goodput, 3600.0 / (3600 + 61), 0.005);
}

/* Each of four machines is there with probability 0.8, so exactly 4, 3 and 2 are with 0.41, 0.41 and 0.154. */
static void test_limits_of_elastic_learners(void)
{
    static const struct {
        uint32_t min, step;
        double settle_seconds, goodput;
    } cases[] = {{1, 1, 0, 0.8},
                 {3, 1, 0, 0.41 + 0.41 * 3 / 4},
                 {9, 1, 0, 0.41},
                 {1, 2, 0, 0.41 + (0.41 + 0.154) * 2 / 4},
                 {1, 1, 100, 400.0 / (400 + 100 + 100)}};
    struct sim_plan plan = new_plan(8);
    struct sim_chips_plan *chips = &plan.pools[0].chips;
    plan.skips_protocol = true;
    chips->slices = 8;
    chips->step_seconds = 1;
    chips->between_seconds = 400;
    chips->return_seconds = 100;
    chips->rescale_seconds = 0;
    chips->fails_while_standing = true;
    for (size_t i = 0; i < DL_COUNT_OF(cases); i++) {
        chips->slices_min = cases[i].min;
        chips->slices_step = cases[i].step;
        chips->settle_seconds = cases[i].settle_seconds;
        plan.seconds = 1e7;
        CU_ASSERT_DOUBLE_EQUAL(run(&plan, SIM_DECOUPLED, 2).goodput, cases[i].goodput, 0.01);
        plan.seconds = 4e5;
        CU_ASSERT_DOUBLE_EQUAL(run(&plan, SIM_ELASTIC, 1).goodput, 0.8, 0.015);
    }
}

/* A machine that is soon back costs two restarts of 100 s, and idles for the 100 s between them. */
static void test_a_learner_holds_its_size_after_a_restart(void)
{
    struct sim_plan plan = new_plan(2);
    struct sim_chips_plan *chips = &plan.pools[0].chips;
    plan.skips_protocol = true;
    plan.seconds = 1e8;
    chips->slices = 2;
    chips->step_seconds = 1;
    chips->between_seconds = 1e5;
    chips->return_seconds = 0;
    chips->settle_seconds = 10;
    chips->rescale_seconds = 100;
    struct sim_result result = run(&plan, SIM_DECOUPLED, 1);
    CU_ASSERT_DOUBLE_EQUAL((1 - result.goodput) * plan.seconds / (double)result.failures, 200 + 100 / 2.0, 5);
}

/* A quarter of the capacity is one machine for each of four learners, but two of them can train on two. */
static void test_scarce_capacity_goes_to_fewer_learners(void)
{
    static const struct sim_capacity lent[] = {{0, 0.25}};
    struct sim_plan plan = new_plan(16);
    struct sim_chips_plan *chips = &plan.pools[0].chips;
    plan.skips_protocol = true;
    chips->slices = 16;
    chips->slices_min = 2;
    chips->between_seconds = 0;
    chips->capacity = lent;
    chips->capacity_count = 1;
    CU_ASSERT_DOUBLE_EQUAL(run(&plan, SIM_DECOUPLED, 4).goodput, 1, 1e-3);
}

/* Half of the accelerators are half as fast: in lock-step the others wait for half of their time. */
static void test_mixed_speeds(void)
{
    struct sim_plan plan = new_plan(1000);
    plan.pools[0].chips.between_seconds = 0;
    plan.pools[0].speed = 1;
    plan.pools[1] = plan.pools[0];
    plan.pools[1].speed = 0.5;
    plan.pools[1].chips.step_seconds *= 2;
    plan.pool_count = 2;
    struct sim_result decoupled = run(&plan, SIM_DECOUPLED, 4);
    CU_ASSERT_DOUBLE_EQUAL(decoupled.goodput, 1, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(decoupled.capacity, 1500, 1e-6);
    CU_ASSERT(decoupled.merged > 0.8);
    CU_ASSERT_DOUBLE_EQUAL(run(&plan, SIM_ELASTIC, 4).goodput, 2.0 / 3, 0.01);
    uint32_t of_pool[SIM_POOLS_MAX];
    CU_ASSERT(sim_plan_share(&plan, 6, of_pool));
    CU_ASSERT(of_pool[0] == 4 && of_pool[1] == 2);
    CU_ASSERT_FALSE(sim_plan_share(&plan, 1, of_pool));
}

/* What is taken back by its owner is no loss, but what it takes to adapt is. */
static void test_capacity_that_comes_and_goes(void)
{
    static const struct sim_capacity lent[] = {{0, 1}, {86400, 0.5}, {2 * 86400, 0}, {3 * 86400, 1}};
    struct sim_plan plan = new_plan(1000);
    plan.pools[0].chips.between_seconds = 0;
    plan.pools[0].chips.capacity = lent;
    plan.pools[0].chips.capacity_count = DL_COUNT_OF(lent);
    CU_ASSERT_DOUBLE_EQUAL(sim_capacity_mean(&plan.pools[0].chips, plan.seconds, false), 3.5 / 5, 1e-9);
    struct sim_result result = run(&plan, SIM_DECOUPLED, 2);
    CU_ASSERT_DOUBLE_EQUAL(result.capacity, 700, 1);
    CU_ASSERT(result.goodput > 0.99 && result.goodput < 1);
    CU_ASSERT_DOUBLE_EQUAL(result.uptime, 0.8, 0.01);
    CU_ASSERT(run(&plan, SIM_DATA_PARALLEL, 1).goodput > 0.99);
    plan.pools[0].chips.capacity_count = 3; /* From the third day on it never comes back. */
    CU_ASSERT_DOUBLE_EQUAL(run(&plan, SIM_DECOUPLED, 2).capacity, 1000 * 1.5 / 5, 1);
    CU_ASSERT(run(&plan, SIM_ELASTIC, 1).goodput > 0.99);
}

static void test_advice_fits_the_links(void)
{
    struct sim_plan plan = new_plan(1000);
    struct sim_advice advice;
    plan.spec = fixed_spec();
    plan.parameters = 7e9;
    sim_advise_exchange(&plan, 4, &advice);
    CU_ASSERT(advice.is_possible && !advice.is_changed);
    plan.pools[0].link_bits = 1e9;
    sim_advise_exchange(&plan, 4, &advice);
    printf("%s ", advice.reason);
    CU_ASSERT(advice.is_possible && advice.is_changed);
    CU_ASSERT(advice.exchange_seconds <= advice.overlap * 8.5 && advice.link_share <= 0.8);
    plan.pools[0].link_bits = 1e6;
    sim_advise_exchange(&plan, 4, &advice);
    CU_ASSERT_FALSE(advice.is_possible);
}

static void test_what_cannot_be_is_refused(void)
{
    struct dl_err err;
    struct sim_result result;
    struct sim_plan plan = new_plan(10);
    CU_ASSERT_EQUAL(sim_plan_check(&plan, &err), DL_EINVAL);
    CU_ASSERT_PTR_NOT_NULL(strstr(err.text, "slices: 84"));
    plan = new_plan(1000);
    CU_ASSERT_EQUAL(sim_plan_check(&plan, &err), DL_OK);
    CU_ASSERT_EQUAL(sim_plan_run(&plan, SIM_DECOUPLED, 85, &result, &err), DL_EINVAL);
    plan.pools[0].chips.step_seconds = 0;
    CU_ASSERT_EQUAL(sim_plan_check(&plan, &err), DL_EINVAL);
    CU_ASSERT_PTR_NOT_NULL(strstr(err.text, "step"));
}

static void test_numbers_as_people_write_them(void)
{
    static const struct {
        const char *text;
        double count, seconds; /* < 0: it is none. */
    } table[] = {{"4096", 4096, 4096}, {"2.4M", 2.4e6, -1}, {"7B", 7e9, -1}, {"100G", 1e11, -1},
                 {"2y", -1, 2 * YEAR}, {"5min", -1, 300},   {"5m", -1, 300}, {"50ms", -1, 0.05},
                 {"1.5 h", -1, 5400},  {"90s", -1, 90},     {"", -1, -1},    {"-3", -1, -1},
                 {"inf", -1, -1},      {"3 days", -1, -1},  {"0x", -1, -1}};
    for (size_t i = 0; i < DL_COUNT_OF(table); i++) {
        double count = -1, seconds = -1;
        CU_ASSERT_EQUAL(dl_count_parse(table[i].text, &count), table[i].count >= 0);
        CU_ASSERT_EQUAL(dl_seconds_parse(table[i].text, &seconds), table[i].seconds >= 0);
        CU_ASSERT_DOUBLE_EQUAL(count, table[i].count, 1e-3);
        CU_ASSERT_DOUBLE_EQUAL(seconds, table[i].seconds, 1e-3);
    }
    char text[DL_QUANTITY_MAX];
    CU_ASSERT_STRING_EQUAL(dl_count_text(2.4e6, text), "2.4M");
    CU_ASSERT_STRING_EQUAL(dl_count_text(7e9, text), "7B");
    CU_ASSERT_STRING_EQUAL(dl_seconds_text(30 * 86400, text), "30 d");
    CU_ASSERT_STRING_EQUAL(dl_seconds_text(0.5, text), "0.5 s");
}

UNIT_MAIN("goodput", {"numbers", test_numbers_as_people_write_them}, {"published figures", test_published_goodput},
          {"forms", test_forms_in_their_order}, {"slow links", test_slow_links},
          {"published bandwidth", test_published_bandwidth}, {"learners of one machine", test_learners_of_one_machine},
          {"limits of elastic learners", test_limits_of_elastic_learners},
          {"holding a size", test_a_learner_holds_its_size_after_a_restart},
          {"scarce capacity", test_scarce_capacity_goes_to_fewer_learners}, {"mixed speeds", test_mixed_speeds},
          {"capacity", test_capacity_that_comes_and_goes}, {"advice", test_advice_fits_the_links},
          {"refusals", test_what_cannot_be_is_refused})
