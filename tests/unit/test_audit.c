/* The audit's rules, its coverage against a count of every position, and its way through the status. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/status/status.h"
#include "syncer/core/data/coverage.h"
#include "syncer/core/report/audit.h"
#include "tests/unit/unit.h"

enum { BUDGET = 1000, POSITIONS_MAX = 4096 };

static struct sy_audit audit;

static void begin(void)
{
    memset(&audit, 0, sizeof audit);
    sy_audit_on_join(&audit, 0, 10);
    sy_audit_on_join(&audit, 1, UINT64_MAX - 1);
}

static struct dl_audit verdict(uint64_t tokens)
{
    struct dl_audit out;
    sy_audit_judge(&audit, &(struct sy_audit_job){tokens, BUDGET, tokens >= BUDGET, false, false, 0, false},
                   &(struct dl_coverage){0}, &out);
    return out;
}

static void report(uint32_t learner, uint64_t tokens, struct dl_tape_entry entry)
{
    sy_audit_on_entry(&audit, &(struct sy_audit_job){.tokens = tokens, .token_budget = BUDGET}, learner, &entry);
}

static void restart(void)
{
    struct dl_err err;
    DL_AUTO_FREE char *saved = sy_audit_save(&audit);
    DL_AUTO_JSON cJSON *tree = NULL;
    CU_ASSERT_EQUAL_FATAL(dl_json_parse(saved, strlen(saved), &tree, &err), DL_OK);
    memset(&audit, 0, sizeof audit);
    sy_audit_restore(&audit, tree);
}

static unsigned warned(struct dl_audit of)
{
    unsigned topics = 0;
    for (unsigned topic = 0; topic < DL_AUDIT_TOPICS; topic++) {
        topics |= of.warnings[topic][0] != 0 ? 1u << topic : 0;
        CU_ASSERT(strlen(of.warnings[topic]) < DL_AUDIT_TEXT_MAX - 1); /* The fix comes last, and is not cut off. */
    }
    return topics;
}

/* A cosine from 1 to `floor`, of which the job runs the share `length`; beyond its end it stays there. */
static struct dl_audit run_cosine(double length, double floor, bool is_adrift)
{
    begin();
    uint64_t zero_steps = 0;
    for (uint64_t step = 1; step <= BUDGET; step++) {
        double at = fmin(length * (double)step / BUDGET, 1);
        const float rates[2] = {(float)(floor + (1 - floor) * (1 + cos(M_PI * at)) / 2), 1};
        zero_steps += rates[0] == 0;
        struct dl_tape_entry entry = {.kind = "audit_rate", .b = step, .c = zero_steps};
        memcpy(&entry.a, rates, sizeof rates);
        snprintf(entry.text, sizeof entry.text, "%s", is_adrift ? "adrift" : "");
        report(0, step, entry);
        report(0, step, entry); /* Entries may arrive twice. */
    }
    return verdict(BUDGET);
}

static void test_only_a_schedule_that_misses_the_budget_is_warned_of(void)
{
    CU_ASSERT_EQUAL(warned(run_cosine(1, 0, false)), 0);
    CU_ASSERT_EQUAL(warned(run_cosine(1, 0.1, false)), 0);
    CU_ASSERT_EQUAL(warned(run_cosine(1, 1, false)), 0);
    CU_ASSERT_EQUAL(warned(run_cosine(2, 0.5, false)), 0);
    CU_ASSERT_EQUAL(warned(run_cosine(1, 0.5, false)), 0);
    struct dl_audit half = run_cosine(0.5, 0, true);
    CU_ASSERT_EQUAL(warned(half), 1u << DL_AUDIT_RATE);
    CU_ASSERT_DOUBLE_EQUAL(half.final_rate, 0.5, 1e-6);
    struct dl_audit twice = run_cosine(2, 0, false);
    CU_ASSERT_EQUAL(warned(twice), 1u << DL_AUDIT_ZERO_RATE);
    CU_ASSERT_EQUAL(twice.zero_rate_steps, 501);
}

static void test_a_drift_is_warned_of_while_the_learner_reports_it(void)
{
    begin();
    const float rates[2] = {1, 1};
    struct dl_tape_entry entry = {.kind = "audit_rate", .b = 1, .text = "adrift"};
    memcpy(&entry.a, rates, sizeof rates);
    report(1, 10, entry);
    struct dl_audit out = verdict(10);
    CU_ASSERT_PTR_NOT_NULL(strstr(out.warnings[DL_AUDIT_RATE], "learner 1 does not follow the job"));
    entry.b++;
    entry.text[0] = 0;
    report(1, 20, entry);
    CU_ASSERT_EQUAL(warned(verdict(20)), 0);
}

/* The learner that lags has the highest rate, and may never get far enough to judge it. */
static void test_a_lagging_learner_does_not_hide_a_drift(void)
{
    begin();
    const float ahead[2] = {0.5f, 1}, behind[2] = {0.6f, 1};
    struct dl_tape_entry adrift = {.kind = "audit_rate", .b = 1, .text = "adrift"};
    struct dl_tape_entry lagging = {.kind = "audit_rate", .b = 1};
    memcpy(&adrift.a, ahead, sizeof ahead);
    memcpy(&lagging.a, behind, sizeof behind);
    report(1, 10, adrift);
    report(0, 10, lagging);
    struct dl_audit out = verdict(10);
    CU_ASSERT_PTR_NOT_NULL(strstr(out.warnings[DL_AUDIT_RATE], "learner 1 does not follow the job"));
    lagging.b++;
    report(0, BUDGET, lagging); /* Learner 1 is long gone. */
    CU_ASSERT_EQUAL(warned(verdict(BUDGET)), 0);
}

static uint32_t after_score(uint32_t learner, uint64_t scores, float factor)
{
    struct dl_tape_entry entry = {.kind = "audit_plateau", .b = scores};
    memcpy(&entry.a, &factor, sizeof factor);
    report(learner, 1, entry);
    return warned(verdict(1));
}

static void test_plateaus_are_compared_after_equally_many_scores(void)
{
    (void)run_cosine(1, 1, false);
    CU_ASSERT_EQUAL(after_score(0, 1, 1), 0);
    CU_ASSERT_EQUAL(after_score(1, 2, 0.5f), 0);
    CU_ASSERT_EQUAL(after_score(0, 2, 0.5f), 0);
    CU_ASSERT_EQUAL(after_score(0, 3, 0.25f), 0);
    CU_ASSERT_EQUAL(after_score(1, 3, 0.5f), 1u << DL_AUDIT_RATE);
}

static void test_learners_that_report_nothing_or_nonsense_give_one_line(void)
{
    begin();
    report(0, 1, (struct dl_tape_entry){.kind = "audit_rate", .a = UINT64_MAX, .b = 5});
    report(0, 1, (struct dl_tape_entry){.kind = "audit_rate", .b = 5, .c = 600});
    sy_audit_on_join(&audit, 0, 10); /* The same process connects again. */
    sy_audit_on_join(&audit, 1, 12);
    struct dl_audit out = verdict(BUDGET);
    CU_ASSERT_EQUAL(warned(out), 0);
    CU_ASSERT_STRING_EQUAL(out.summary, "coverage not checked; learning rate unknown; 1 rejoin");
}

static void test_a_file_is_shared_unless_one_learner_or_the_main_role_writes_it(void)
{
    begin();
    for (uint32_t learner = 0; learner < 2; learner++) {
        report(0, 1, (struct dl_tape_entry){.kind = "audit_file", .a = 1, .text = "own"});
        report(learner, 1, (struct dl_tape_entry){.kind = "audit_file", .a = 2, .b = 1, .text = "main"});
    }
    CU_ASSERT_EQUAL(warned(verdict(1)), 0);
    for (int again = 0; again < 2; again++) {
        report(0, 1, (struct dl_tape_entry){.kind = "audit_file", .a = 2, .text = "a\033[2J<b>\"\n`\xff.pt"});
    }
    struct dl_audit out = verdict(1);
    CU_ASSERT_EQUAL(out.shared_files, 1);
    CU_ASSERT_PTR_NOT_NULL(strstr(out.warnings[DL_AUDIT_FILES], "0 and 1 wrote the same file, a??2J?b?????.pt:"));
}

static void test_the_advice_fits_the_lost_state(void)
{
    (void)run_cosine(1, 0, false);
    report(0, 1, (struct dl_tape_entry){.kind = "audit_lost", .text = "AdamW"});
    struct dl_audit found = verdict(BUDGET);
    const char *text = found.warnings[DL_AUDIT_STATE];
    CU_ASSERT(strstr(text, "A rollback") != NULL && strstr(text, "state=") == NULL);
    report(0, 1, (struct dl_tape_entry){.kind = "audit_lost", .text = "a copy of the weights"});
    found = verdict(BUDGET);
    CU_ASSERT(strstr(found.warnings[DL_AUDIT_STATE], "state=") != NULL);
}

static void test_findings_survive_a_restart_and_the_combining_of_shards(void)
{
    (void)run_cosine(0.5, 0, true);
    struct dl_tape_entry lost = {.kind = "audit_lost"}, file = {.kind = "audit_file"};
    memset(lost.text, 'x', sizeof lost.text - 1);
    memset(file.text, 'x', sizeof file.text - 1);
    sy_audit_on_join(&audit, 1023, 1);
    report(1023, 1, lost);
    report(1023, 1, (struct dl_tape_entry){.kind = "audit_lost", .text = "ema"});
    report(0, 1, file);
    report(1023, 1, file);
    struct dl_audit before = verdict(BUDGET);
    CU_ASSERT_EQUAL(warned(before), 1u << DL_AUDIT_RATE | 1u << DL_AUDIT_STATE | 1u << DL_AUDIT_FILES);

    struct dl_err err;
    restart();
    sy_audit_on_join(&audit, 1, UINT64_MAX - 1);

    struct dl_job_status shards[2], parsed, all;
    dl_status_init(&shards[0]);
    dl_status_init(&shards[1]);
    dl_status_init(&parsed);
    dl_status_init(&all);
    shards[0].audit = verdict(BUDGET);
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_status_put_as(&shards[0], DL_FORM_SHARD, &out);
    dl_json_object_end(&out);
    DL_AUTO_FREE char *text = dl_json_finish(&out);
    CU_ASSERT_EQUAL_FATAL(dl_status_parse(text, strlen(text), &parsed, &err), DL_OK);
    CU_ASSERT_EQUAL(dl_status_combine((const struct dl_job_status *[]){&shards[1], &parsed}, 2, &all, &err), DL_OK);
    CU_ASSERT_STRING_EQUAL(all.audit.summary, before.summary);
    for (int topic = 0; topic < DL_AUDIT_TOPICS; topic++) {
        CU_ASSERT_STRING_EQUAL(all.audit.warnings[topic], before.warnings[topic]);
    }
    dl_status_release(&parsed);
    dl_status_release(&all);
}

static uint64_t draw(uint64_t *seed, uint64_t below)
{
    *seed = *seed * 6364136223846793005u + 1442695040888963407u;
    return (*seed >> 33) % below;
}

static uint64_t count_from(const bool *is_counted, uint64_t first, uint64_t end)
{
    uint64_t count = 0;
    for (uint64_t at = first; at < DL_MIN(end, (uint64_t)POSITIONS_MAX); at++) {
        count += is_counted[at];
    }
    return count;
}

static void test_coverage_agrees_with_a_count_of_every_position(void)
{
    uint32_t with_gaps = 0;
    for (uint64_t run = 0; run < 300; run++) {
        uint64_t seed = run, items = 20 + draw(&seed, 200);
        bool is_counted[POSITIONS_MAX] = {0};
        struct sy_ledger ledger;
        struct dl_err err;
        CU_ASSERT_EQUAL_FATAL(sy_ledger_init(&ledger, 8, &err), DL_OK);
        for (uint32_t learner = 0; learner < 8; learner++) {
            uint32_t holder = sy_ledger_add(&ledger, "uid", learner + 1, learner);
            const struct sy_open open = *sy_ledger_grant(&ledger, holder, 1 + draw(&seed, 100), 1);
            ledger.holders[holder].open[0].told = true; /* As if it were durable. */
            uint64_t cursor = draw(&seed, 2) ? open.count : draw(&seed, open.count + 1);
            sy_ledger_count(&ledger, holder, open.lease, cursor);
            memset(is_counted + open.first, true, cursor);
            CU_ASSERT(draw(&seed, 3) > 0 || sy_ledger_give_back(&ledger, holder));
        }
        uint64_t pass = 0, never = items;
        while (count_from(is_counted, pass * items, (pass + 1) * items) == items) {
            pass++;
        }
        for (uint64_t first = 0; first < POSITIONS_MAX; first += items) {
            never = DL_MIN(never, items - count_from(is_counted, first, first + items));
        }
        uint64_t later = count_from(is_counted, (pass + 1) * items, POSITIONS_MAX);
        struct dl_coverage coverage = sy_coverage_of(&ledger, (struct sy_pass_shape){.length = items, .block = 1});
        CU_ASSERT_EQUAL(coverage.pass, pass + 1);
        CU_ASSERT_EQUAL(coverage.repeated, later);
        CU_ASSERT_EQUAL(coverage.missed,
                        DL_MIN(later, items - count_from(is_counted, pass * items, (pass + 1) * items)));
        CU_ASSERT_EQUAL(coverage.never_trained, DL_MIN(never, later));
        with_gaps += coverage.never_trained > 0;
        sy_ledger_release(&ledger);
    }
    CU_ASSERT(with_gaps > 30);
}

/* A pass has two parts of 10 blocks. One learner has trained on 4 blocks of the first part, and the other on the whole
 * second part and 5 blocks of the next pass. */
static void test_a_stream_is_counted_without_the_empty_rest_of_its_parts(void)
{
    enum { SPAN = 1 << 24 };
    struct sy_ledger ledger;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(sy_ledger_init(&ledger, 8, &err), DL_OK);
    ledger.span = SPAN;
    const uint64_t cursors[] = {4, SPAN, 5};
    for (uint32_t learner = 0; learner < DL_COUNT_OF(cursors); learner++) {
        uint32_t holder = sy_ledger_add(&ledger, "uid", learner + 1, learner);
        uint64_t lease = sy_ledger_grant(&ledger, holder, SPAN, 1)->lease;
        ledger.holders[holder].open[0].told = true;
        sy_ledger_count(&ledger, holder, lease, cursors[learner]);
    }
    uint64_t block = sy_coverage_block("layout=2x1x8 shards=2 seed=0");
    struct dl_coverage coverage =
        sy_coverage_of(&ledger, (struct sy_pass_shape){.length = UINT64_C(2) * SPAN, .part = 10, .block = block});
    struct dl_audit out;
    begin();
    sy_audit_judge(&audit, &(struct sy_audit_job){.has_succeeded = true, .is_stream = true}, &coverage, &out);
    CU_ASSERT_PTR_NOT_NULL(strstr(out.summary, "0.95 passes over up to 160 items, pass 1 lacks 40 with 40 repeated"));
    CU_ASSERT_EQUAL(warned(out), 1u << DL_AUDIT_DATA);
    CU_ASSERT_PTR_NOT_NULL(strstr(out.warnings[DL_AUDIT_DATA], "never trained on"));
    CU_ASSERT_EQUAL(sy_coverage_block("parts=4 batch_size=8 num_workers=1 ranks=2 seed=0"), 16);
    CU_ASSERT_EQUAL(sy_coverage_block("items=7 seed=1") + sy_coverage_block("layout=2x1"), 0);
    sy_ledger_release(&ledger);
}

static void test_less_than_one_pass_says_how_much_was_read(void)
{
    static const struct {
        double passes;
        const char *text;
    } rows[] = {{0.13, "trained on 13 % of 5120 items;"},
                {0.004, "trained on 0.4 % of 5120 items;"},
                {0.999, "trained on 99 % of 5120 items;"},
                {1, "1.00 passes over 5120 items, none missed;"}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct dl_audit out;
        begin();
        sy_audit_judge(&audit, &(struct sy_audit_job){0},
                       &(struct dl_coverage){.items = 5120, .passes = rows[i].passes, .pass = 1}, &out);
        CU_ASSERT(strncmp(out.summary, rows[i].text, strlen(rows[i].text)) == 0);
    }
}

static void test_missed_items_are_warned_of_when_the_job_has_succeeded(void)
{
    struct dl_coverage coverage = {.items = 5120, .pass = 1, .missed = 52, .repeated = 60, .never_trained = 52};
    struct dl_audit out;
    begin();
    sy_audit_judge(&audit, &(struct sy_audit_job){.has_succeeded = true}, &coverage, &out);
    CU_ASSERT_EQUAL(warned(out), 1u << DL_AUDIT_DATA);
    sy_audit_judge(&audit, &(struct sy_audit_job){0}, &coverage, &out);
    CU_ASSERT_EQUAL(warned(out), 0);
    coverage.never_trained = 51;
    sy_audit_judge(&audit, &(struct sy_audit_job){.has_succeeded = true}, &coverage, &out);
    CU_ASSERT_EQUAL(warned(out), 0);
    CU_ASSERT_EQUAL(sy_coverage_items("revision=1 files=1 tokens=1100 content=0 held_out=100 sequence=9 seed=1"), 100);
    CU_ASSERT_EQUAL(sy_coverage_items("items=7 seed=1"), 7);
}

static void report_trained(uint32_t learner, uint64_t trained, uint64_t counted, bool has_outdated_data)
{
    const struct sy_audit_job job = {.counted = counted, .has_outdated_data = has_outdated_data};
    for (int repeat = 0; repeat < 2; repeat++) {
        sy_audit_on_entry(&audit, &job, learner, &(struct dl_tape_entry){.kind = "audit_trained", .a = trained});
    }
}

static struct dl_audit verdict_on_count(uint64_t counted, bool has_succeeded)
{
    struct dl_audit out;
    sy_audit_judge(&audit, &(struct sy_audit_job){.has_succeeded = has_succeeded, .counted = counted},
                   &(struct dl_coverage){0}, &out);
    return out;
}

static void test_far_fewer_counted_than_trained_positions_are_warned_of(void)
{
    begin();
    report_trained(0, 800, 60, false);
    report_trained(1, 400, 100, false);
    sy_audit_on_join(&audit, 1, 7);
    restart();
    report_trained(1, 400, 120, false);
    struct dl_audit out = verdict_on_count(128, true);
    CU_ASSERT(warned(out) == 1u << DL_AUDIT_DATA && strstr(out.warnings[DL_AUDIT_DATA], "only 8 %") != NULL);
    CU_ASSERT_PTR_NOT_NULL(strstr(out.summary, "coverage not checked, 8 % of the trained data counted"));
    CU_ASSERT(warned(verdict_on_count(128, false)) == 0 && warned(verdict_on_count(1200, true)) == 0);
}

static void test_a_rollback_and_outdated_data_leave_nothing_uncounted(void)
{
    begin();
    report_trained(0, 1000, 990, false);
    restart();
    sy_audit_on_join(&audit, 0, 11);
    report_trained(0, 10, 100, false); /* The job is back at its checkpoint. */
    report_trained(1, 5000, 100, true);
    report_trained(0, 900, 990, false);
    struct dl_audit out = verdict_on_count(1010, true);
    CU_ASSERT(warned(out) == 0 && strstr(out.summary, " 100 % of the trained data counted") != NULL);
}

static void report_field(uint32_t learner, uint64_t key, uint64_t digest, float sum)
{
    struct dl_tape_entry entry = {.kind = "audit_field", .a = key, .b = digest};
    memcpy(&entry.c, &sum, sizeof sum);
    memset(entry.text, 'x', sizeof entry.text - 1);
    report(learner, 1, entry);
}

static void test_fields_may_differ_only_by_rounding(void)
{
    for (int is_float = 0; is_float < 2; is_float++) {
        begin();
        for (uint64_t key = 1; key <= SY_AUDIT_FIELDS_MAX + 3; key++) {
            report_field(0, key << 48 | 1, UINT64_C(1) << 55 | key, 100);
        }
        restart();
        report_field(1, 99, 5, 0); /* Another field, or another revision of the data. */
        report_field(1, UINT64_C(9) << 48 | 1, UINT64_C(1) << 55 | 9, 101);
        CU_ASSERT_EQUAL(warned(verdict(1)), 0);
        report_field(1023, UINT64_C(8) << 48 | 1, UINT64_C(1) << 55 | (is_float ? 8 : 7), is_float ? 103 : 100);
        restart();
        struct dl_audit out = verdict(1);
        CU_ASSERT(warned(out) == 1u << DL_AUDIT_DATA && strstr(out.warnings[DL_AUDIT_DATA], "learner 1023") != NULL);
    }
}

static void test_an_ambiguous_stage_names_its_field(void)
{
    struct dl_audit out;
    begin();
    sy_audit_judge(&audit, &(struct sy_audit_job){.is_stage_ambiguous = true}, &(struct dl_coverage){0}, &out);
    CU_ASSERT_EQUAL(warned(out), 1u << DL_AUDIT_STAGE);
    CU_ASSERT_PTR_NOT_NULL(strstr(out.warnings[DL_AUDIT_STAGE], "training.stage: pretraining"));
}

UNIT_MAIN("audit", {"an ambiguous stage names its field", test_an_ambiguous_stage_names_its_field},
          {"the advice fits the lost state", test_the_advice_fits_the_lost_state},
          {"only a schedule that misses the budget is warned of",
           test_only_a_schedule_that_misses_the_budget_is_warned_of},
          {"a drift is warned of while the learner reports it", test_a_drift_is_warned_of_while_the_learner_reports_it},
          {"a lagging learner does not hide a drift", test_a_lagging_learner_does_not_hide_a_drift},
          {"far fewer counted than trained positions are warned of",
           test_far_fewer_counted_than_trained_positions_are_warned_of},
          {"a rollback and outdated data leave nothing uncounted",
           test_a_rollback_and_outdated_data_leave_nothing_uncounted},
          {"fields may differ only by rounding", test_fields_may_differ_only_by_rounding},
          {"plateaus", test_plateaus_are_compared_after_equally_many_scores},
          {"learners that report nothing or nonsense give one line",
           test_learners_that_report_nothing_or_nonsense_give_one_line},
          {"a file is shared unless one learner or the main role writes it",
           test_a_file_is_shared_unless_one_learner_or_the_main_role_writes_it},
          {"findings survive a restart and the combining of shards",
           test_findings_survive_a_restart_and_the_combining_of_shards},
          {"coverage agrees with a count of every position", test_coverage_agrees_with_a_count_of_every_position},
          {"a stream is counted without the empty rest of its parts",
           test_a_stream_is_counted_without_the_empty_rest_of_its_parts},
          {"less than one pass says how much was read", test_less_than_one_pass_says_how_much_was_read},
          {"missed items are warned of when the job has succeeded",
           test_missed_items_are_warned_of_when_the_job_has_succeeded})
