/* Prints the planner's answer as text and as JSON (answer.h). */
#include <math.h>
#include <stddef.h>
#include <stdlib.h>

#include "common/mem.h"
#include "common/spec/table.h"
#include "common/text/json.h"
#include "sim/forecast/answer.h"

#define LITTLE 1.02 /* Not worth a change of form. */

/* --- what was asked ----------------------------------------------------------------------------------------------- */

static void print_pool(const struct sim_question *question, uint32_t i)
{
    const struct sim_pool *pool = &question->plan.pools[i];
    char a[DL_QUANTITY_MAX], b[DL_QUANTITY_MAX];
    if (question->pool_count > 0) {
        printf("%s: ", question->pools[i].name);
    }
    printf("%s accelerators in %u machines; one of them is interrupted every %s", dl_count_text(pool->chips.chips, a),
           pool->chips.slices, dl_seconds_text(pool->chips.between_seconds / pool->chips.chips, b));
    if (pool->chips.capacity_count > 0) {
        printf("; %.0f %% of them are there on average",
               100 * sim_capacity_mean(&pool->chips, question->plan.seconds, false));
    }
    printf("%s\n", pool->chips.is_elastic ? "; learners shrink and grow" : "");
}

/* Lists the numbers for which `holds` is true, in a line of their own. */
static void print_numbers(const struct sim_question *question, const char *title,
                          bool (*holds)(const struct sim_question *question, enum sim_field field))
{
    char text[DL_QUANTITY_MAX];
    const char *before = title;
    for (int field = 0; field < SIM_FIELDS; field++) {
        if (sim_fields[field].is_told && holds(question, (enum sim_field)field)) {
            printf("%s --%s %s", before, sim_fields[field].name,
                   sim_question_text(question, 0, (enum sim_field)field, text));
            before = ",";
        }
    }
    printf("%s", before == title ? "" : "\n");
}

static void print_question(const struct sim_question *question)
{
    char text[DL_QUANTITY_MAX];
    for (uint32_t i = 0; i < question->plan.pool_count; i++) {
        print_pool(question, i);
    }
    if (question->run_name != NULL) {
        printf("as measured in %s", question->run_name);
        print_numbers(question, ":", sim_question_is_measured);
    }
    print_numbers(question, "assumed, since you did not say it:", sim_question_is_assumed);
    printf("simulated time: %s%s\n", dl_seconds_text(question->plan.seconds, text),
           question->is_shortened ? " (shortened, because the plan has too many events)" : "");
    if (sim_question_is_rough(question)) {
        printf("that is too short to reach a steady state, so the figures are optimistic\n");
    }
    printf("\n");
}

/* --- what comes out ----------------------------------------------------------------------------------------------- */

static void print_table(const struct sim_answer *answer)
{
    bool has_price = sim_price_a_day(answer) > 0;
    printf("%-22s %8s %8s %8s %8s %7s %7s %15s%s\n", "method", "learners", "goodput", "uptime", "waiting", "merged",
           "useful", "a learner sends", has_price ? "  a useful hour" : "");
    for (uint32_t i = 0; i < answer->count; i++) {
        const struct sim_row *row = &answer->rows[i];
        char learners[16] = "1", merged[16] = "", useful[16] = "", rate[DL_QUANTITY_MAX];
        if (sim_form_has_learners(row->form)) {
            snprintf(learners, sizeof learners, "%u", row->learners);
        }
        if (row->form == SIM_DECOUPLED) {
            snprintf(merged, sizeof merged, isnan(row->result.merged) ? "?" : "%.0f %%", 100 * row->result.merged);
            snprintf(useful, sizeof useful, "%.0f %%", 100 * sim_useful_share(answer, row));
        }
        printf("%-22s %8s %6.1f %% %6.1f %% %6.1f %% %7s %7s %15s", sim_form_name(row->form), learners,
               100 * row->result.goodput, 100 * row->result.uptime, 100 * row->result.waited, merged, useful,
               sim_rate_text(row->result.traffic_bits, rate));
        if (has_price) {
            printf(" %14.2f", sim_useful_price(answer, row));
        }
        printf("\n");
    }
    if (answer->alone.is_asked) {
        printf("%-22s %8s %6.1f %%   with nothing but %s\n", sim_form_name(SIM_ELASTIC), "1",
               100 * answer->alone.goodput, answer->question->pools[answer->alone.pool].name);
    }
}

/* How they compare with exchanging gradients in every step. */
static void print_gain(const struct sim_answer *answer)
{
    double gain = sim_gain(answer);
    bool is_alone = sim_rival_is_alone(answer);
    char rival[2 * SIM_POOL_NAME_MAX], more[DL_QUANTITY_MAX];
    snprintf(rival, sizeof rival, "%s%s%s", sim_form_name(is_alone ? SIM_ELASTIC : answer->rival->form),
             is_alone ? " with nothing but " : "", is_alone ? answer->question->pools[answer->alone.pool].name : "");
    if (!answer->advice.is_possible) {
        printf("Learners would train past each other.\n");
    } else if (isnan(gain)) {
        printf("No method that exchanges gradients in every step makes progress.\n");
    } else if (gain < 1 / LITTLE) {
        printf(
            "They get only %.2f times as much done as %s. Smaller learners or a shorter --return\n  would lose less.\n",
            gain, rival);
    } else if (gain < LITTLE) {
        printf("They get about as much done as %s.\nWhat speaks for them then is the traffic, "
               "which is less by a factor of the interval.\n",
               rival);
    } else {
        printf("They get %.2f times as much done as %s, the best form that exchanges gradients in every step:\n  as if "
               "you "
               "had %s more accelerators.\n",
               gain, rival, dl_count_text((gain - 1) * answer->chosen->result.capacity, more));
    }
}

/* A run has told how many tokens a step is. */
static void print_tokens(const struct sim_answer *answer)
{
    const struct sim_question *question = answer->question;
    double tokens = sim_tokens_per_second(answer, answer->chosen);
    char rate[DL_QUANTITY_MAX], before[DL_QUANTITY_MAX], budget[DL_QUANTITY_MAX], time[DL_QUANTITY_MAX];
    if (tokens > 0) {
        double all = (double)question->plan.spec->training.token_budget;
        printf("They train on %s tokens a second (%s: %s). The job's %s tokens take %s.\n", dl_count_text(tokens, rate),
               question->run_name, dl_count_text(question->run.past.truth.tokens_per_second, before),
               dl_count_text(all, budget), dl_seconds_text(all / tokens, time));
    }
}

static void print_advice(const struct sim_answer *answer)
{
    const struct sim_row *chosen = answer->chosen;
    const struct sim_advice *advice = &answer->advice;
    if (chosen->result.goodput < SIM_GOODPUT_MIN) {
        printf("\nThese learners make almost no progress. Try more --learners, or a shorter --return or --rescale.\n");
        return;
    }
    char shape[SIM_REASON_MAX], rate[DL_QUANTITY_MAX];
    sim_shape_text(answer, shape);
    printf("\nMake %s: the most useful of these numbers (--learners tries others).\nThe syncers together receive %s.\n",
           shape, sim_rate_text(sim_syncer_bits(answer), rate));
    printf("sync: {interval: %u, fragments: %u, overlap: %u, compression: %s, broadcastCompression: %s}:\n  %s.\n",
           advice->interval, advice->fragments, advice->overlap,
           dl_spec_enum_name("sync.compression", (int)advice->compression),
           dl_spec_enum_name("sync.compression", (int)advice->broadcast), advice->reason);
    if (advice->is_changed && !isnan(answer->advised_merged + chosen->result.merged)) {
        printf("  %.0f %% of what is trained is merged then, instead of %.0f %%.\n", 100 * answer->advised_merged,
               100 * chosen->result.merged);
    }
    print_gain(answer);
    print_tokens(answer);
    if (sim_price_a_day(answer) > 0) {
        char day[DL_QUANTITY_MAX];
        printf("A day costs %s, whatever the form.\n", dl_count_text(sim_price_a_day(answer), day));
    }
}

void sim_answer_print(const struct sim_answer *answer)
{
    print_question(answer->question);
    print_table(answer);
    print_advice(answer);
}

enum dl_rc sim_answer_explain(const struct sim_answer *answer, struct dl_err *err)
{
    static const struct {
        const char *name;
        size_t offset;
    } assumptions[] = {{"time between interruptions", offsetof(struct sim_chips_plan, between_seconds)},
                       {"time until a machine is back", offsetof(struct sim_chips_plan, return_seconds)},
                       {"time that a learner stands still", offsetof(struct sim_chips_plan, rescale_seconds)},
                       {"time of a step", offsetof(struct sim_chips_plan, step_seconds)}};
    printf("\nHow much that depends on what was assumed (%u learners, goodput %.1f %%):\n%-34s %8s %8s\n",
           answer->chosen->learners, 100 * answer->chosen->result.goodput, "", "half", "twice");
    for (size_t i = 0; i < DL_COUNT_OF(assumptions); i++) {
        printf("%-34s", assumptions[i].name);
        for (double factor = 0.5; factor <= 2; factor *= 4) {
            struct sim_plan plan = answer->question->plan;
            struct sim_result result;
            plan.skips_protocol = true;
            for (uint32_t p = 0; p < plan.pool_count; p++) {
                *(double *)(void *)((char *)&plan.pools[p].chips + assumptions[i].offset) *= factor;
            }
            enum dl_rc rc = sim_plan_run(&plan, SIM_DECOUPLED, answer->chosen->learners, &result, err);
            if (rc != DL_OK) {
                return rc;
            }
            printf(" %6.1f %%", 100 * result.goodput);
        }
        printf("\n");
    }
    return DL_OK;
}

/* --- JSON --------------------------------------------------------------------------------------------------------- */

static void put_numbers(struct dl_json_out *out, const struct sim_question *question, const char *name,
                        bool (*holds)(const struct sim_question *question, enum sim_field field))
{
    dl_json_object_begin(out, name);
    for (int field = 0; field < SIM_FIELDS; field++) {
        if (sim_fields[field].is_told && holds(question, (enum sim_field)field)) {
            dl_json_put_double(out, sim_fields[field].name, sim_question_value(question, 0, (enum sim_field)field));
        }
    }
    dl_json_object_end(out);
}

static void put_advice(struct dl_json_out *out, const struct sim_answer *answer)
{
    const struct sim_advice *advice = &answer->advice;
    dl_json_object_begin(out, "sync");
    dl_json_put_u64(out, "interval", advice->interval);
    dl_json_put_u64(out, "fragments", advice->fragments);
    dl_json_put_u64(out, "overlap", advice->overlap);
    dl_json_put_text(out, "compression", dl_spec_enum_name("sync.compression", (int)advice->compression));
    dl_json_put_text(out, "broadcastCompression", dl_spec_enum_name("sync.compression", (int)advice->broadcast));
    dl_json_object_end(out);
    dl_json_put_bool(out, "linksSuffice", advice->is_possible);
    dl_json_put_text(out, "reason", advice->reason);
    dl_json_put_double(out, "merged", answer->advised_merged);
}

static void put_row(struct dl_json_out *out, const struct sim_answer *answer, const struct sim_row *row)
{
    const struct sim_result *result = &row->result;
    dl_json_object_begin(out, NULL);
    dl_json_put_text(out, "form", sim_form_name(row->form));
    dl_json_put_u64(out, "learners", sim_form_has_learners(row->form) ? row->learners : 1);
    dl_json_put_double(out, "goodput", result->goodput);
    dl_json_put_double(out, "uptime", result->uptime);
    dl_json_put_double(out, "waited", result->waited);
    dl_json_put_double(out, "merged", result->merged);
    if (row->form == SIM_DECOUPLED) {
        dl_json_put_double(out, "useful", sim_useful_share(answer, row));
    }
    dl_json_put_double(out, "accelerators", result->capacity);
    dl_json_put_double(out, "trafficBitsPerSecond", result->traffic_bits);
    dl_json_put_u64(out, "failures", result->failures);
    if (sim_tokens_per_second(answer, row) > 0) {
        dl_json_put_double(out, "tokensPerSecond", sim_tokens_per_second(answer, row));
    }
    if (sim_price_a_day(answer) > 0) {
        dl_json_put_double(out, "usefulHourPrice", sim_useful_price(answer, row));
    }
    dl_json_object_end(out);
}

void sim_answer_print_json(const struct sim_answer *answer)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_json_put_u64(&out, "learners", answer->chosen->learners);
    dl_json_put_double(&out, "syncerBitsPerSecond", sim_syncer_bits(answer));
    dl_json_put_double(&out, "simulatedSeconds", answer->question->plan.seconds);
    dl_json_put_bool(&out, "steadyState", !sim_question_is_rough(answer->question));
    put_advice(&out, answer);
    put_numbers(&out, answer->question, "assumed", sim_question_is_assumed);
    if (answer->question->run_name != NULL) {
        put_numbers(&out, answer->question, "measured", sim_question_is_measured);
    }
    dl_json_array_begin(&out, "forms");
    for (uint32_t i = 0; i < answer->count; i++) {
        put_row(&out, answer, &answer->rows[i]);
    }
    dl_json_array_end(&out);
    dl_json_object_end(&out);
    DL_AUTO_FREE char *text = dl_json_finish(&out);
    printf("%s\n", text == NULL ? "{}" : text);
}
