/* Draws the planner's answer as one HTML file that needs nothing else: colours and type are those of the dashboard of a
 * job (common/page/index.html), figures are SVG (answer.h). */
#include <errno.h>
#include <math.h>
#include <string.h>

#include "common/mem.h"
#include "common/spec/table.h"
#include "sim/forecast/answer.h"

#define CHART_WIDTH 560.0
#define CHART_HEIGHT 260.0
#define LEFT 44.0 /* Room for the axes' text. */
#define RIGHT 12.0
#define TOP 12.0
#define BOTTOM 40.0

static const char head[] =
    "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n"
    "<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n"
    "<meta name=\"color-scheme\" content=\"light dark\">\n<title>DiLoCo plan</title>\n<style>\n"
    ":root { --paper: #ffffff; --ink: #15191e; --soft: #5b6570; --line: #e5e8ec; --track: #eceff3;\n"
    "  --blue: #2f6fd8; --bar: #6b9bea; --amber: #d98a1f; --violet: #8462c9; --grey: #c3cad3; }\n"
    "@media (prefers-color-scheme: dark) { :root { --paper: #0f1317; --ink: #e9ecf0; --soft: #9aa5b1; --line: "
    "#252c34;\n"
    "  --track: #1b2128; --blue: #6aa2f7; --bar: #4678c8; --amber: #e0a243; --violet: #a78be6; --grey: #46505c; } }\n"
    "* { box-sizing: border-box; }\n"
    "html { background: var(--paper); color: var(--ink); }\n"
    "body { margin: 0 auto; max-width: 1240px; padding: 28px 32px 64px; font: 14px/1.5 Inter, system-ui, "
    "-apple-system,\n"
    "  \"Segoe UI\", Roboto, \"Helvetica Neue\", \"Noto Sans\", sans-serif; font-variant-numeric: tabular-nums; }\n"
    "h1 { font-size: 24px; line-height: 1.25; font-weight: 650; letter-spacing: -0.015em; margin: 0; }\n"
    "h2 { font-size: 15px; font-weight: 650; margin: 0 0 8px; }\n"
    "p { margin: 0 0 10px; }\n"
    ".soft { color: var(--soft); }\n"
    "dl { display: grid; grid-template-columns: repeat(auto-fit, minmax(190px, 1fr)); gap: 20px 24px; margin: 24px 0 "
    "34px; }\n"
    "dt { color: var(--soft); }\ndd { margin: 0; }\n"
    ".value { font-size: 25px; line-height: 1.3; font-weight: 600; letter-spacing: -0.02em; white-space: nowrap; }\n"
    ".note { color: var(--soft); font-size: 13px; }\n"
    ".pair { display: grid; grid-template-columns: 1fr 1fr; gap: 34px 40px; margin: 38px 0; }\n"
    ".pair > * { min-width: 0; }\n"
    ".legend { display: flex; flex-wrap: wrap; gap: 2px 16px; color: var(--soft); font-size: 13px; margin-bottom: 8px; "
    "}\n"
    ".legend i { display: inline-block; width: 10px; height: 10px; border-radius: 2px; margin-right: 6px; }\n"
    ".bars { display: grid; grid-template-columns: max-content 1fr max-content; gap: 7px 14px; align-items: center; }\n"
    ".bars svg { width: 100%; height: 16px; border-radius: 3px; background: var(--track); display: block; }\n"
    ".bars b { font-weight: 600; }\n"
    ".chart { width: 100%; height: auto; font-size: 12px; }\n"
    ".chart text { fill: var(--soft); }\n.chart .grid { stroke: var(--line); }\n"
    ".chart polyline { fill: none; stroke-width: 2; stroke-linejoin: round; }\n"
    ".scroll { overflow-x: auto; }\n"
    "table { border-collapse: collapse; width: 100%; }\n"
    "th, td { text-align: right; padding: 5px 0 5px 14px; border-bottom: 1px solid var(--line); font-weight: 400; }\n"
    "th { color: var(--soft); font-size: 13px; }\n"
    "th:first-child, td:first-child { text-align: left; padding-left: 0; }\n.foot { margin-top: 24px; }\n"
    "code { font: 13px ui-monospace, \"DejaVu Sans Mono\", monospace; overflow-wrap: anywhere; }\n"
    "@media (max-width: 760px) { body { padding: 18px 16px 48px; } .pair { grid-template-columns: minmax(0, 1fr); }\n"
    "  .value { font-size: 22px; } }\n"
    "</style>\n</head>\n<body>\n";

/* Names come from files that people send each other. */
static void put_text(FILE *out, const char *text)
{
    for (; *text != 0; text++) {
        switch (*text) {
        case '<': fputs("&lt;", out); break;
        case '>': fputs("&gt;", out); break;
        case '&': fputs("&amp;", out); break;
        case '"': fputs("&quot;", out); break;
        default: fputc(*text, out); break;
        }
    }
}

static void put_figure(FILE *out, const char *title, const char *value, const char *note)
{
    fprintf(out, "<div><dt>%s</dt><dd class=\"value\">%s</dd><dd class=\"note\">", title, value);
    put_text(out, note);
    fputs("</dd></div>\n", out);
}

/* --- the answer in figures ---------------------------------------------------------------------------------------- */

static void put_head(FILE *out, const struct sim_answer *answer)
{
    const struct sim_plan *plan = &answer->question->plan;
    double chips = 0;
    char a[DL_QUANTITY_MAX], b[DL_QUANTITY_MAX];
    for (uint32_t i = 0; i < plan->pool_count; i++) {
        chips += plan->pools[i].chips.chips;
    }
    fprintf(out, "<h1>Make %u learners of %s accelerators</h1>\n<p class=\"soft\">", answer->chosen->learners,
            dl_count_text(chips, a));
    for (uint32_t i = 0; i < plan->pool_count; i++) {
        const struct sim_chips_plan *pool = &plan->pools[i].chips;
        put_text(out, i > 0 ? "; " : "");
        put_text(out, answer->question->pools[i].name);
        fprintf(out, "%s%s in %u machines, one accelerator interrupted every %s",
                answer->question->pools[i].name[0] != 0 ? ": " : "", dl_count_text(pool->chips, a), pool->slices,
                dl_seconds_text(pool->between_seconds / pool->chips, b));
    }
    fputs("</p>\n", out);
}

static void put_figures(FILE *out, const struct sim_answer *answer)
{
    const struct sim_result *result = &answer->chosen->result;
    const struct sim_advice *advice = &answer->advice;
    double gain = sim_gain(answer), price = sim_price_a_day(answer);
    char value[64], note[160], text[DL_QUANTITY_MAX];
    fputs("<dl>\n", out);
    snprintf(value, sizeof value, "%.1f %%", 100 * result->goodput);
    put_figure(out, "Goodput", value, "of the accelerators' time goes into steps that count");
    snprintf(value, sizeof value, "%.2f ×", gain);
    snprintf(note, sizeof note, "%s the best with gradients in every step: %s more accelerators",
             gain > 1 ? "as much done as" : "beside", dl_count_text(fmax(gain - 1, 0) * result->capacity, text));
    put_figure(out, "Gain", isnan(gain) ? "–" : value, isnan(gain) ? "no synchronous method makes progress" : note);
    snprintf(value, sizeof value, "%u steps", advice->interval);
    snprintf(note, sizeof note, "between two exchanges of a fragment; %u fragments, overlap %u, %s", advice->fragments,
             advice->overlap, dl_spec_enum_name("sync.compression", (int)advice->compression));
    put_figure(out, "Interval", value, note);
    snprintf(note, sizeof note, "each learner; with gradients in every step %s",
             sim_rate_text(answer->rival->result.traffic_bits, text));
    put_figure(out, "A learner sends", sim_rate_text(result->traffic_bits, value), note);
    if (price > 0) {
        snprintf(note, sizeof note, "%.2f for an hour of useful work of an accelerator",
                 sim_useful_price(answer, answer->chosen));
        put_figure(out, "Cost a day", dl_count_text(price, value), note);
    }
    fputs("</dl>\n", out);
}

/* --- bars of all forms -------------------------------------------------------------------------------------------- */

static void put_bar(FILE *out, const char *name, double goodput, double waited, const char *colour, bool is_chosen)
{
    const char *begin = is_chosen ? "<b>" : "<span>", *finish = is_chosen ? "</b>" : "</span>";
    fputs(begin, out);
    put_text(out, name);
    fprintf(out,
            "%s<svg role=\"img\" aria-label=\"%.1f %%\"><rect width=\"%.2f%%\" height=\"16\" fill=\"var(--%s)\"/>"
            "<rect x=\"%.2f%%\" width=\"%.2f%%\" height=\"16\" fill=\"var(--amber)\"/></svg>%s%.1f %%%s\n",
            finish, 100 * goodput, 100 * goodput, colour, 100 * goodput, 100 * fmin(waited, 1 - goodput), begin,
            100 * goodput, finish);
}

static void put_bars(FILE *out, const struct sim_answer *answer)
{
    char name[2 * SIM_POOL_NAME_MAX];
    fputs("<section><h2>What the accelerators' time goes into</h2>\n<div class=\"legend\">"
          "<span><i style=\"background:var(--blue)\"></i>steps that count</span>"
          "<span><i style=\"background:var(--amber)\"></i>waiting for others or for links</span>"
          "<span><i style=\"background:var(--track)\"></i>broken, or standing still for a change</span></div>\n"
          "<div class=\"bars\">\n",
          out);
    for (uint32_t i = 0; i < answer->count; i++) {
        const struct sim_row *row = &answer->rows[i];
        bool is_chosen = row == answer->chosen;
        snprintf(name, sizeof name, "%s", sim_form_name(row->form));
        if (sim_form_has_learners(row->form)) {
            snprintf(name, sizeof name, "%s, %u learners", sim_form_name(row->form), row->learners);
        }
        put_bar(out, name, row->result.goodput, row->result.waited, is_chosen ? "blue" : "bar", is_chosen);
    }
    if (answer->alone.is_asked) {
        snprintf(name, sizeof name, "%s, %s alone", sim_form_name(SIM_ELASTIC),
                 answer->question->pools[answer->alone.pool].name);
        put_bar(out, name, answer->alone.goodput, 0, "bar", false);
    }
    fputs("</div></section>\n", out);
}

/* --- goodput over failure rates ----------------------------------------------------------------------------------- */

static double x_of(int rate)
{
    return LEFT + (CHART_WIDTH - LEFT - RIGHT) * rate / (SIM_RATES - 1);
}

static double y_of(double share)
{
    return TOP + (CHART_HEIGHT - TOP - BOTTOM) * (1 - share);
}

static void put_chart(FILE *out, const struct sim_curve *curves, const struct sim_answer *answer)
{
    static const char *const colours[SIM_CURVES] = {"blue", "violet", "grey"};
    fputs("<section><h2>If machines fail more often, or less</h2>\n<div class=\"legend\">", out);
    for (int c = 0; c < SIM_CURVES; c++) {
        fprintf(out, "<span><i style=\"background:var(--%s)\"></i>%s", colours[c], curves[c].name);
        if (sim_form_has_learners(curves[c].form)) {
            fprintf(out, ", %u learners", answer->chosen->learners);
        } else if (curves[c].form == SIM_ELASTIC && sim_rival_is_alone(answer)) {
            fputs(", ", out);
            put_text(out, answer->question->pools[answer->alone.pool].name);
            fputs(" alone", out);
        }
        fputs("</span>", out);
    }
    fprintf(
        out,
        "</div>\n<svg class=\"chart\" viewBox=\"0 0 %g %g\" role=\"img\" aria-label=\"Goodput over failure rates\">",
        CHART_WIDTH, CHART_HEIGHT);
    for (int tick = 0; tick <= 4; tick++) {
        double y = y_of(tick / 4.0);
        fprintf(out,
                "<line class=\"grid\" x1=\"%g\" x2=\"%g\" y1=\"%.1f\" y2=\"%.1f\"/><text x=\"%g\" y=\"%.1f\" "
                "text-anchor=\"end\">%d %%</text>",
                LEFT, CHART_WIDTH - RIGHT, y, y, LEFT - 6, y + 4, 25 * tick);
    }
    for (int r = 0; r < SIM_RATES; r++) {
        bool is_ours = sim_rate_factors[r] == 1;
        fprintf(out, "<text x=\"%.1f\" y=\"%g\" text-anchor=\"%s\"%s>", x_of(r), CHART_HEIGHT - 22,
                r == SIM_RATES - 1 ? "end" : "middle", is_ours ? " style=\"fill:var(--ink);font-weight:600\"" : "");
        fprintf(out, sim_rate_factors[r] < 1 ? "1/%g" : "%g ×",
                sim_rate_factors[r] < 1 ? 1 / sim_rate_factors[r] : sim_rate_factors[r]);
        fputs("</text>", out);
    }
    fprintf(out, "<text x=\"%g\" y=\"%g\" text-anchor=\"middle\">interruptions, beside what you said</text>",
            (LEFT + CHART_WIDTH - RIGHT) / 2, CHART_HEIGHT - 4);
    for (int c = SIM_CURVES - 1; c >= 0; c--) {
        fprintf(out, "<polyline stroke=\"var(--%s)\" points=\"", colours[c]);
        for (int r = 0; r < SIM_RATES; r++) {
            fprintf(out, "%.1f,%.1f ", x_of(r), y_of(curves[c].goodput[r]));
        }
        fputs("\"/>", out);
    }
    fputs("</svg></section>\n", out);
}

/* --- why, and on what ground -------------------------------------------------------------------------------------- */

static void put_reasons(FILE *out, const struct sim_answer *answer)
{
    const struct sim_advice *advice = &answer->advice;
    fprintf(out,
            "<section><h2>Settings for the job</h2>\n<p><code>sync: {interval: %u, fragments: %u, overlap: %u, "
            "compression: %s, broadcastCompression: %s}</code></p>\n<p>Why: ",
            advice->interval, advice->fragments, advice->overlap,
            dl_spec_enum_name("sync.compression", (int)advice->compression),
            dl_spec_enum_name("sync.compression", (int)advice->broadcast));
    put_text(out, advice->reason);
    if (!isnan(answer->advised_merged)) {
        fprintf(out, ". %.0f %% of what is trained is merged", 100 * answer->advised_merged);
    }
    fputs(".</p>\n", out);
    fputs("</section>\n", out);
}

/* Every number that counted, by pool, and whether somebody said it. */
static void put_grounds(FILE *out, const struct sim_answer *answer)
{
    const struct sim_question *question = answer->question;
    fputs("<section><h2>What this stands on</h2>\n<div class=\"scroll\"><table><tr><th></th>", out);
    for (uint32_t i = 0; i < question->plan.pool_count; i++) {
        fputs("<th>", out);
        put_text(out, question->pools[i].name);
        fputs("</th>", out);
    }
    fputs("</tr>\n", out);
    for (int field = 0; field < SIM_FIELDS; field++) {
        bool is_assumed = sim_question_is_assumed(question, (enum sim_field)field);
        if (!sim_fields[field].is_told && is_assumed) {
            continue;
        }
        uint32_t columns = field < SIM_POOL_FIELDS && !is_assumed ? question->plan.pool_count : 1;
        fprintf(out, "<tr><td>%s</td>", sim_fields[field].text);
        for (uint32_t i = 0; i < columns; i++) {
            char text[DL_QUANTITY_MAX];
            fprintf(out, "<td colspan=\"%u\">%s%s</td>", question->plan.pool_count / columns,
                    sim_question_text(question, i, (enum sim_field)field, text),
                    is_assumed ? " <span class=\"soft\">(assumed)</span>"
                    : sim_question_is_measured(question, (enum sim_field)field)
                        ? " <span class=\"soft\">(measured)</span>"
                        : "");
        }
        fputs("</tr>\n", out);
    }
    fputs("</table></div></section>\n", out);
}

enum dl_rc sim_answer_write_page(const struct sim_answer *answer, const char *path, struct dl_err *err)
{
    struct sim_curve curves[SIM_CURVES];
    enum dl_rc rc = sim_answer_curves(answer, curves, err);
    if (rc != DL_OK) {
        return rc;
    }
    FILE *out = fopen(path, "w");
    if (out == NULL) {
        return dl_err_errno(err, DL_EIO, errno, "writing %s", path);
    }
    fputs(head, out);
    put_head(out, answer);
    put_figures(out, answer);
    put_bars(out, answer);
    fputs("<div class=\"pair\">\n", out);
    put_chart(out, curves, answer);
    put_reasons(out, answer);
    fputs("</div>\n", out);
    put_grounds(out, answer);
    fputs("<p class=\"soft foot\">Chips, links and pauses are models; rounds are decided by the code of a real run. "
          "Made by <code>diloco sim</code>.</p>\n</body>\n</html>\n",
          out);
    bool is_written = ferror(out) == 0;
    return fclose(out) == 0 && is_written ? DL_OK : dl_err_errno(err, DL_EIO, errno, "writing %s", path);
}
