/* Tests the record of a job's outcome: its bounds, its warnings, and the rules that both backends share. */
#include <stdlib.h>
#include <string.h>

#include "cli/view/outcome_text.h"
#include "common/mem.h"
#include "operator/reconcile/outcome.h"
#include "operator/reconcile/poll.h"
#include "syncer/core/report/warnings.h"
#include "tests/unit/unit.h"

/* Returns one of 676 warnings that differ in more than their digits. */
static struct dl_warning numbered(const char *site, int number, uint64_t time)
{
    char text[16];
    snprintf(text, sizeof text, "warning %c%c", 'a' + number / 26, 'a' + number % 26);
    return dl_warning_of(site, text, time, false);
}

static bool take(struct dl_warnings *list, struct dl_warning warning)
{
    return sy_warnings_take(list, &warning);
}

static void test_a_warning_counts_once_for_each_site(void)
{
    struct dl_warnings list = {0};
    CU_ASSERT(take(&list, dl_warning_of("", "learner 0 has a rate of 0.1", 1, false)));
    CU_ASSERT_FALSE(take(&list, dl_warning_of("", "learner 12 has a rate of 3", 2, false)));
    CU_ASSERT(take(&list, dl_warning_of("lab1", "learner 0 has a rate of 0.1", 3, false)));
    CU_ASSERT(take(&list, dl_warning_of("lab2", "learner 0 has a rate of 0.1", 3, false)));
    free(list.items);
}

static void test_a_site_cannot_push_out_the_owners_warnings(void)
{
    struct dl_warnings list = {0};
    int taken = 0;
    for (int i = 0; i < 8; i++) {
        CU_ASSERT(take(&list, numbered("", i, 0)));
    }
    for (int second = 0; second < 600; second++) {
        taken += take(&list, numbered("lab", second, (uint64_t)second)) ? 1 : 0;
    }
    CU_ASSERT(list.count == DL_WARNINGS_MAX && taken <= DL_WARNINGS_MAX - 8 + 600 / SY_WARNINGS_PAUSE_SECONDS);
    CU_ASSERT(take(&list, numbered("", 8, 600)));
    for (int i = 0; i <= 8; i++) {
        CU_ASSERT_PTR_NOT_NULL(dl_warnings_find(&list, numbered("", i, 0).key));
    }
    CU_ASSERT_PTR_NOT_NULL(dl_warnings_find(&list, numbered("lab", 0, 0).key));
    free(list.items);
}

static void test_a_sites_text_stays_text(void)
{
    char line[DL_WARNING_LINE_MAX];
    const struct dl_warning warning = dl_warning_of("lab",
                                                    "a\nb\033[2J\xc2\x9b"
                                                    "c\xe2\x80\xae"
                                                    "d",
                                                    0, false);
    CU_ASSERT_STRING_EQUAL(dl_warning_line(warning.site, warning.text, line), "site lab says: \"a b [2J??c???d\"");
}

static void test_each_warning_is_announced_once(void)
{
    struct op_outcome outcome = {0};
    struct op_told told = {{0}};
    struct dl_job_status status;
    dl_status_init(&status);
    for (int i = 0; i < 200; i++) {
        CU_ASSERT(take(&status.learner_warnings, numbered("", i, (uint64_t)i * SY_WARNINGS_PAUSE_SECONDS)));
        op_outcome_take_status(&outcome, &status, 0);
        op_outcome_take_status(&outcome, &status, 0);
        const struct dl_warning *news = op_outcome_next_warning(&outcome, &told);
        CU_ASSERT(news != NULL && news->key == numbered("", i, 0).key);
        CU_ASSERT_PTR_NULL(op_outcome_next_warning(&outcome, &told));
    }
    CU_ASSERT(outcome.warnings.count == OP_OUTCOME_WARNINGS_MAX && outcome.warnings.items[0].time == 0);
    dl_status_release(&status);
    op_outcome_release(&outcome);
}

static void test_a_finding_of_the_audit_passes_and_a_warning_stays(void)
{
    struct op_outcome outcome = {0};
    struct dl_job_status status;
    dl_status_init(&status);
    status.audit.known = true;
    snprintf(status.audit.warnings[0], sizeof status.audit.warnings[0], "a finding");
    CU_ASSERT(take(&status.learner_warnings, numbered("", 0, 0)));
    op_outcome_take_status(&outcome, &status, 0);
    CU_ASSERT_EQUAL(outcome.warnings.count, 2);
    status.audit.warnings[0][0] = 0;
    status.learner_warnings.count = 0; /* The syncer has restarted. */
    op_outcome_take_status(&outcome, &status, 0);
    CU_ASSERT(outcome.warnings.count == 1 && !outcome.warnings.items[0].is_audit);
    dl_status_release(&status);
    op_outcome_release(&outcome);
}

static void test_a_crash_loop_hides_no_other_loss(void)
{
    struct op_outcome outcome = {0};
    op_outcome_add_loss(&outcome, 7, "node-a", "Evicted", 1);
    for (uint64_t time = 2; time <= 100; time++) {
        op_outcome_add_loss(&outcome, 0, "node-b", "exit code 1", time);
    }
    CU_ASSERT_EQUAL_FATAL(outcome.loss_count, OP_OUTCOME_LOSSES_MAX);
    CU_ASSERT(outcome.losses[0].learner == 7 && outcome.losses[OP_OUTCOME_LOSSES_MAX - 1].time == 100);
    op_outcome_release(&outcome);
}

static void test_a_long_output_keeps_its_end_and_survives_json(void)
{
    static const char end[] = "\n  File \"a\"\nKeyError\n";
    char output[3 * OP_OUTCOME_OUTPUT_MAX];
    struct op_outcome outcome = {0}, copy = {0};
    memset(output, 'x', sizeof output);
    memcpy(output + sizeof output - sizeof end, end, sizeof end);
    op_outcome_set_phase(&outcome, OP_JOB_FAILED);
    op_outcome_set_error(&outcome, "KeyError", output);
    CU_ASSERT_STRING_EQUAL(outcome.output, "  File \"a\"\nKeyError");
    DL_AUTO_FREE char *text = op_outcome_to_json(&outcome);
    DL_AUTO_JSON cJSON *tree = cJSON_Parse(text);
    op_outcome_parse(tree, &copy);
    CU_ASSERT(copy.has_failed && copy.is_at_rest && strcmp(copy.output, outcome.output) == 0);
    op_outcome_release(&outcome);
    op_outcome_release(&copy);
}

static void test_a_record_that_a_downgrade_left_is_not_believed(void)
{
    struct op_outcome outcome = {0};
    DL_AUTO_JSON cJSON *status = cJSON_Parse("{\"phase\":\"Failed\",\"outcome\":{\"phase\":\"Running\"}}");
    op_outcome_of_status(status, &outcome);
    CU_ASSERT(outcome.has_failed);
    op_outcome_release(&outcome);
}

static void test_the_result_needs_all_shards_unless_one_has_failed(void)
{
    enum { NONE = DL_STATUS_RESULT_NONE };
    static const int rows[][3] = {
        {DL_STOP_SUCCEEDED, DL_STOP_SUCCEEDED, DL_STOP_SUCCEEDED},
        {DL_STOP_SUCCEEDED, DL_STOP_REQUESTED, DL_STOP_REQUESTED},
        {DL_STOP_SUCCEEDED, NONE, NONE},
        {DL_STOP_TIMEOUT, NONE, NONE},
        {DL_STOP_FAILED, NONE, DL_STOP_FAILED},
    };
    for (size_t i = 0; i < 2 * DL_COUNT_OF(rows); i++) {
        struct op_progress progress = {.result = DL_STOP_SUCCEEDED};
        op_poll_add_end(&progress, 0, rows[i / 2][i % 2], false);
        op_poll_add_end(&progress, 1, rows[i / 2][1 - i % 2], false);
        CU_ASSERT_EQUAL(progress.result, rows[i / 2][2]);
    }
}

static void test_a_displaced_warning_is_no_news(void)
{
    static const struct {
        const char *warning;
        bool is_news;
    } statuses[] = {{"only 75 % is merged", true},
                    {"only 70 % is merged", false},
                    {"learner 0 is refused", true},
                    {"only 65 % is merged", false},
                    {"learner 0 is refused", false},
                    {"", false},
                    {"only 60 % is merged", true},
                    {"learner-500.1 was refused: site lab1 waits for the owner", true},
                    {"learner-501.2 was refused: site lab1 waits for the owner; only 50 % is merged", false},
                    {"learner-500.1 was refused: site lab1 has abandoned code", true},
                    {"learner-502.1 was refused: site lab2 has abandoned code", true}};
    struct op_status_warnings seen = {0};
    for (size_t i = 0; i < DL_COUNT_OF(statuses); i++) {
        CU_ASSERT_EQUAL(op_status_warning_is_news(&seen, statuses[i].warning), statuses[i].is_news);
    }
}

static void test_a_failure_of_several_shards_is_told_once(void)
{
    static const struct {
        const char *reason, *message, *error;
        bool adds;
    } rows[] = {
        {"SyncerFailed", "the model has diverged: training loss 418", "the model has diverged: training loss 391",
         false},
        {"SyncerFailed", "the model has diverged: training loss 418", "the model gives NaN: its validation loss", true},
        {"SyncerFailed", "the disk is full, and syncer 1 ended", "the disk is gone", true},
        {"CrashLoop", "ValueError: the first", "ValueError: the second", true},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        static struct op_outcome outcome;
        snprintf(outcome.reason, sizeof outcome.reason, "%s", rows[i].reason);
        snprintf(outcome.message, sizeof outcome.message, "%s", rows[i].message);
        snprintf(outcome.error, sizeof outcome.error, "%s", rows[i].error);
        CU_ASSERT_EQUAL(op_outcome_error_adds(&outcome), rows[i].adds);
    }
}

UNIT_MAIN("outcome", {"a failure of several shards is told once", test_a_failure_of_several_shards_is_told_once},
          {"a warning counts once for each site", test_a_warning_counts_once_for_each_site},
          {"a site cannot push out the owner's warnings", test_a_site_cannot_push_out_the_owners_warnings},
          {"a site's text stays text", test_a_sites_text_stays_text},
          {"each warning is announced once", test_each_warning_is_announced_once},
          {"a displaced warning is no news", test_a_displaced_warning_is_no_news},
          {"a finding of the audit passes and a warning stays", test_a_finding_of_the_audit_passes_and_a_warning_stays},
          {"a crash loop hides no other loss", test_a_crash_loop_hides_no_other_loss},
          {"a long output keeps its end and survives JSON", test_a_long_output_keeps_its_end_and_survives_json},
          {"a record that a downgrade left is not believed", test_a_record_that_a_downgrade_left_is_not_believed},
          {"the result needs all shards unless one has failed", test_the_result_needs_all_shards_unless_one_has_failed})
