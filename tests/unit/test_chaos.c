/* Tests disturbances on purpose: plans as text, what the random ones draw, and the record of how a job takes them. */
#include <math.h>
#include <stdlib.h>

#include "cli/chaos/chaos_report.h"
#include "cli/view/evaluations.h"
#include "common/mem.h"
#include "tests/unit/unit.h"

#define S INT64_C(1000000000)

static const struct dl_spec chaos_spec = {
    .training = {.token_budget = 1000}, .learners = {.max = 4, .replicas = 2}, .syncer = {.shards = 2}};

static void test_chaos_in_order_of_progress(void)
{
    struct op_chaos chaos;
    struct dl_err err = {.text = ""};
    CU_ASSERT_EQUAL_FATAL(op_chaos_parse("join@55%,kill@35%:2,kill@35.5%,kill-syncer@90%:1,leave@100%:3", &chaos_spec,
                                         OP_CHAOS_ON_PROCESSES, &chaos, &err),
                          DL_OK);
    static const struct {
        enum op_chaos_type type;
        double at;
        bool has_argument;
        uint32_t argument;
    } rows[] = {{OP_CHAOS_KILL, 0.35, true, 2},
                {OP_CHAOS_KILL, 0.355, false, 0},
                {OP_CHAOS_JOIN, 0.55, false, 0},
                {OP_CHAOS_KILL_SYNCER, 0.9, true, 1},
                {OP_CHAOS_LEAVE, 1, true, 3}};
    CU_ASSERT_EQUAL_FATAL(chaos.count, 5);
    CU_ASSERT_PTR_NULL(op_chaos_take(&chaos, 0.3, 0));
    for (size_t i = 0; i < 5; i++) {
        CU_ASSERT_PTR_NULL(op_chaos_take(&chaos, rows[i].at - 0.001, 0));
        const struct op_chaos_action *action = op_chaos_take(&chaos, rows[i].at, 0);
        CU_ASSERT_PTR_NOT_NULL_FATAL(action);
        if (action == NULL) {
            abort(); /* Static analysis does not know that the assertion ends the test. */
        }
        CU_ASSERT_EQUAL(action->type, rows[i].type);
        CU_ASSERT_EQUAL(action->has_argument, rows[i].has_argument);
        CU_ASSERT_EQUAL(action->argument, rows[i].argument);
    }
    CU_ASSERT_PTR_NULL(op_chaos_take(&chaos, 1, 0));
}

static void test_chaos_refuses(void)
{
    static const char *const bad[] = {"",
                                      "kill",
                                      "kill@",
                                      "kill@35",
                                      "kill@35%:",
                                      "kill@35%:x",
                                      "kill@101%",
                                      "kill@-1%",
                                      "kill@nan%",
                                      "kill@35%:4",
                                      "join@5%:0",
                                      "leave@5%:5",
                                      "burn@5%",
                                      "kill@5%,",
                                      "kill@5%:99999999999",
                                      "kill-syncer@5%:2",
                                      "kill@5%:1x",
                                      "@5%",
                                      "node@5%",
                                      "mtbi=",
                                      "mtbi=0s",
                                      "mtbi=10s,for=ever",
                                      "mtbi=10s,seed=x",
                                      "mtbi=10s,kinds=",
                                      "mtbi=10s,kinds=kill+node",
                                      "mtbi=10s,kinds=join",
                                      "mtbi=10s,often"};
    for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
        struct op_chaos chaos;
        struct dl_err err = {.text = ""};
        enum dl_rc rc = op_chaos_parse(bad[i], &chaos_spec, OP_CHAOS_ON_PROCESSES, &chaos, &err);
        if (rc != DL_EINVAL) {
            fprintf(stderr, "'%s' was taken\n", bad[i]);
        }
        CU_ASSERT_EQUAL(rc, DL_EINVAL);
        CU_ASSERT_NOT_EQUAL(err.text[0], 0);
    }
    struct dl_spec endless = chaos_spec;
    endless.training.token_budget = 0;
    struct op_chaos chaos;
    CU_ASSERT_EQUAL(op_chaos_parse("kill@5%", &endless, OP_CHAOS_ON_PROCESSES, &chaos, NULL), DL_EINVAL);
    char many[OP_CHAOS_MAX * 8 + 16] = "kill@5%";
    size_t used = strlen(many);
    for (int i = 0; i < OP_CHAOS_MAX; i++) {
        used += (size_t)snprintf(many + used, sizeof many - used, ",kill@5%%");
    }
    CU_ASSERT_EQUAL(op_chaos_parse(many, &chaos_spec, OP_CHAOS_ON_PROCESSES, &chaos, NULL), DL_EINVAL);
}

static void parse_random(const char *text, struct op_chaos *chaos)
{
    struct dl_err err = {.text = ""};
    CU_ASSERT_EQUAL_FATAL(op_chaos_parse(text, NULL, OP_CHAOS_ON_PROCESSES, chaos, &err), DL_OK);
}

static void test_equal_seeds_disturb_alike(void)
{
    static struct op_chaos one, other;
    static char text[OP_CHAOS_TEXT_MAX];
    parse_random("mtbi=10s,for=2h,seed=7", &one);
    op_chaos_text(&one, text);
    parse_random(text, &other);
    uint32_t count = 0, kinds = 0, differ = 0;
    double before = 0;
    for (double now = 0; now < 7200; now += 0.5) {
        for (const struct op_chaos_action *a; (a = op_chaos_take(&one, NAN, now)) != NULL; count++) {
            const struct op_chaos_action *b = op_chaos_take(&other, NAN, now);
            CU_ASSERT_PTR_NOT_NULL_FATAL(b);
            CU_ASSERT(a->at > before && a->at <= now);
            CU_ASSERT_EQUAL(a->lasts_seconds > 0, op_chaos_is(a->type, OP_CHAOS_LASTING));
            differ += a->type != b->type || a->choice != b->choice || a->at != b->at ? 1 : 0;
            kinds |= 1u << a->type;
            before = a->at;
        }
    }
    CU_ASSERT_EQUAL(differ, 0);
    CU_ASSERT_EQUAL(kinds, OP_CHAOS_ON_PROCESSES);
    CU_ASSERT(count > 640 && count < 800); /* 720 are expected, and the standard deviation is 27. */
    CU_ASSERT_FALSE(op_chaos_is_over(&one, 7199));
    CU_ASSERT_TRUE(op_chaos_is_over(&one, 7200));
    CU_ASSERT_PTR_NULL(op_chaos_take(&one, NAN, 1e9));
}

static void test_chosen_kinds_and_a_folder_with_commas(void)
{
    static struct op_chaos chaos;
    parse_random("mtbi=500ms,kinds=kill-syncer+cut,beside=/a,b=c", &chaos);
    CU_ASSERT_EQUAL(chaos.kinds, 1u << OP_CHAOS_KILL_SYNCER | 1u << OP_CHAOS_CUT);
    CU_ASSERT_STRING_EQUAL(chaos.beside, "/a,b=c");
    CU_ASSERT_DOUBLE_EQUAL(chaos.mtbi_seconds, 0.5, 1e-9);
}

/* --- the record --- */

struct job { /* Two learners and a syncer, as a status shows them. */
    struct dl_learner_status learners[2];
    struct dl_job_status status;
};

static void make_job(struct job *job)
{
    *job =
        (struct job){.learners = {{.learner = 0, .uid = "a", .admission = 1, .link = DL_LINK_CONNECTED, .step = 10},
                                  {.learner = 1, .uid = "b", .admission = 2, .link = DL_LINK_CONNECTED, .step = 10}}};
    job->status = (struct dl_job_status){.shards = 1,
                                         .shards_heard = 1,
                                         .phase = DL_STATUS_TRAINING,
                                         .round = 5,
                                         .tokens = 100,
                                         .uptime_seconds = 50,
                                         .learners_wanted = 2,
                                         .learner_count = 2,
                                         .learners = job->learners};
}

static void strike(struct op_chaos_record *record, const struct job *job, enum op_chaos_type type, int64_t now_ns)
{
    const struct op_chaos_action action = {.type = type, .lasts_seconds = op_chaos_is(type, OP_CHAOS_LASTING) ? 2 : 0};
    op_chaos_record_add(record, &action, op_chaos_is(type, OP_CHAOS_OF_SYNCERS), 0, &job->status, now_ns);
}

static void test_a_killed_learner_is_back_when_its_replacement_steps(void)
{
    static struct op_chaos_record record;
    struct job job;
    make_job(&job);
    op_chaos_record_begin(&record, 0);
    strike(&record, &job, OP_CHAOS_KILL, S);
    job.learners[0].step = 11; /* The last word of the old process. */
    CU_ASSERT_PTR_NULL(op_chaos_record_status(&record, &job.status, S + S / 10));
    job.learners[0].link = DL_LINK_LOST;
    CU_ASSERT_PTR_NULL(op_chaos_record_status(&record, &job.status, 2 * S));
    job.learners[0] = (struct dl_learner_status){.uid = "a2", .admission = 3, .link = DL_LINK_CONNECTED, .step = 12};
    CU_ASSERT_PTR_NULL(op_chaos_record_status(&record, &job.status, 3 * S)); /* It has joined. */
    CU_ASSERT_FALSE(op_chaos_record_is_quiet(&record));
    job.learners[0].step = 13;
    const struct op_disturbance *back = op_chaos_record_status(&record, &job.status, 4 * S);
    CU_ASSERT_PTR_NOT_NULL_FATAL(back);
    CU_ASSERT_DOUBLE_EQUAL(back->back_seconds, 3, 1e-9);
    CU_ASSERT_TRUE(op_chaos_record_is_quiet(&record));
}

static void test_lasting_ones_recover_after_their_end(void)
{
    static struct op_chaos_record record;
    struct job job;
    make_job(&job);
    op_chaos_record_begin(&record, 0);
    strike(&record, &job, OP_CHAOS_SLOW, S);
    job.learners[0].step = 15;
    CU_ASSERT_PTR_NULL(op_chaos_record_status(&record, &job.status, 2 * S));
    CU_ASSERT_PTR_NULL(op_chaos_record_status(&record, &job.status, 3 * S));
    job.learners[0].step = 16;
    CU_ASSERT_PTR_NOT_NULL(op_chaos_record_status(&record, &job.status, 4 * S));
    strike(&record, &job, OP_CHAOS_KILL_SYNCER, 5 * S);
    job.status.round = 6; /* A status of before. */
    CU_ASSERT_PTR_NULL(op_chaos_record_status(&record, &job.status, 5 * S + S / 10));
    job.status.uptime_seconds = 0.5;
    CU_ASSERT_PTR_NULL(op_chaos_record_status(&record, &job.status, 6 * S));
    job.status.round = 7;
    CU_ASSERT_PTR_NOT_NULL(op_chaos_record_status(&record, &job.status, 7 * S));
}

static void test_goodput_and_the_longest_stillness(void)
{
    static struct op_chaos_record record;
    struct job job;
    make_job(&job);
    job.status.computed_seconds = 90;
    job.status.possible_seconds = 100;
    op_chaos_record_begin(&record, 0);
    CU_ASSERT(isnan(op_chaos_goodput(&record)));
    op_chaos_record_status(&record, &job.status, S);
    strike(&record, &job, OP_CHAOS_PAUSE, S); /* For 2 seconds, which count as work in what learners report. */
    job.status.tokens++;
    op_chaos_record_status(&record, &job.status, 2 * S);
    op_chaos_record_status(&record, &job.status, 4 * S);
    job.status.tokens++;
    job.status.computed_seconds += 12;
    job.status.possible_seconds += 20;
    op_chaos_record_status(&record, &job.status, 5 * S);
    CU_ASSERT_DOUBLE_EQUAL(op_chaos_goodput(&record), 0.5, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(op_chaos_overhead(&record), 0.1, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(record.still_seconds_max, 3, 1e-9);
    record.first.possible = 19; /* That is not long enough to know how the job does without failures. */
    record.last.possible = 39;
    CU_ASSERT(isnan(op_chaos_overhead(&record)));
    record.first.possible = 100;
    record.last.possible = 120;
    static const struct op_chaos plan = {.count = 0};
    DL_AUTO_FREE char *json = op_chaos_report_json(&record, &plan, true);
    CU_ASSERT_PTR_NOT_NULL_FATAL(json);
    CU_ASSERT_PTR_NOT_NULL(strstr(json, "\"name\":\"goodput\",\"value\":0.5,"));
    CU_ASSERT_PTR_NOT_NULL(strstr(json, "learners computed in 50.0 % of the time that 2 of them had"));
}

static void test_losses_at_equal_tokens(void)
{
    static const struct op_view_point points[] = {
        {.tokens = 0, .loss = 5}, {.tokens = 100, .loss = 3}, {.tokens = 200, .loss = 2}};
    CU_ASSERT_DOUBLE_EQUAL(op_evaluations_at(points, 3, 0), 5, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(op_evaluations_at(points, 3, 150), 2.5, 1e-9);
    CU_ASSERT_DOUBLE_EQUAL(op_evaluations_at(points, 3, 203), 2, 1e-9); /* It ended a step earlier. */
    CU_ASSERT(isnan(op_evaluations_at(points, 3, 300)));
}

UNIT_MAIN("chaos", {"in order of progress", test_chaos_in_order_of_progress}, {"refusals", test_chaos_refuses},
          {"equal seeds disturb alike", test_equal_seeds_disturb_alike},
          {"chosen kinds", test_chosen_kinds_and_a_folder_with_commas},
          {"a killed learner is back when its replacement steps",
           test_a_killed_learner_is_back_when_its_replacement_steps},
          {"lasting ones recover after their end", test_lasting_ones_recover_after_their_end},
          {"goodput and the longest stillness", test_goodput_and_the_longest_stillness},
          {"losses at equal tokens", test_losses_at_equal_tokens})
