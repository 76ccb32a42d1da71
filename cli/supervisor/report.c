/* What is left of a run for people (report.md, validation.svg) and for programs (report.json, --results). */
#include "cli/supervisor/report.h"

#include <errno.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cli/chaos/chaos_report.h"
#include "cli/run_folder/estimate.h"
#include "cli/supervisor/children.h"
#include "cli/supervisor/demand.h"
#include "cli/supervisor/disturb.h"
#include "cli/supervisor/outcome.h"
#include "cli/supervisor/watch.h"
#include "cli/view/evaluations.h"
#include "cli/view/measure.h"
#include "cli/view/render.h"
#include "cli/view/report_chart.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/merged_share.h"
#include "common/spec/unit.h"
#include "common/text/json.h"
#include "common/text/quote.h"
#include "common/text/time_text.h"

#define TIMELINE_MAX 200

struct summary {
    struct op_estimate estimate;
    struct op_view_point *points; /* From evaluations.jsonl where the evaluator has written it, else as polled. */
    uint32_t point_count;
    double wall_seconds, training_seconds;
    uint64_t tokens;
    double tokens_per_second;
    const struct op_drill *drill; /* The first one that could be measured, or NULL. */
};

/* --- gathering --- */

static bool gather(struct op_supervisor *s, struct summary *summary)
{
    *summary = (struct summary){.tokens = s->watch->view->status.tokens};
    op_estimate_make(s->spec, &summary->estimate);
    if (!op_evaluations_read(s->dir.path, &summary->points, &summary->point_count)) {
        summary->points = calloc(s->watch->view->point_count + 1, sizeof *summary->points);
        if (summary->points == NULL) {
            return false;
        }
        memcpy(summary->points, s->watch->view->points, s->watch->view->point_count * sizeof *summary->points);
        summary->point_count = s->watch->view->point_count;
    }
    summary->wall_seconds = (double)(s->watch->end_ns - s->start_ns) * 1e-9;
    summary->training_seconds =
        s->watch->first_step_ns != 0 ? (double)(s->watch->end_ns - s->watch->first_step_ns) * 1e-9 : 0;
    summary->tokens_per_second = op_watch_mean_rate(s);
    for (uint32_t i = 0; i < s->disturb->drill_count && summary->drill == NULL; i++) {
        summary->drill = s->disturb->drills[i].change.learners > 0 ? &s->disturb->drills[i] : NULL;
    }
    return true;
}

static double first_loss(const struct summary *summary)
{
    return summary->point_count > 0 ? summary->points[0].loss : NAN;
}

static double last_loss(const struct summary *summary)
{
    return summary->point_count > 0 ? summary->points[summary->point_count - 1].loss : NAN;
}

static uint64_t steps_of(const struct op_work *work)
{
    return work->steps + work->current.step;
}

static uint64_t tokens_of(const struct op_work *work)
{
    return work->tokens + work->current.tokens;
}

static uint64_t merged_of(const struct op_work *work)
{
    return work->merged + work->current.pushes_merged;
}

/* --- report.md --- */

static void write_figures(FILE *out, const struct op_supervisor *s, const struct summary *summary)
{
    const struct dl_job_status *status = &s->watch->view->status;
    char wall[32], parameters[32], tokens[32], rate[32], moved_in[32], moved_out[32];
    op_format_seconds(summary->wall_seconds, wall, sizeof wall);
    op_format_count((double)summary->estimate.parameters, parameters, sizeof parameters);
    op_format_count((double)summary->tokens, tokens, sizeof tokens);
    op_format_count(summary->tokens_per_second, rate, sizeof rate);
    op_format_size((double)status->bytes_in, moved_in, sizeof moved_in);
    op_format_size((double)status->bytes_out, moved_out, sizeof moved_out);
    fprintf(out, "| | |\n| --- | --- |\n");
    fprintf(out, "| result | %s (%s) |\n", s->outcome->record->phase, s->outcome->record->reason);
    fprintf(out, "| restarts | %llu |\n", (unsigned long long)s->outcome->record->restarts);
    for (uint32_t i = 0; i < s->outcome->flaw_count; i++) {
        fprintf(out, "| warning | %s |\n", s->outcome->flaw_texts[i]);
    }
    if (summary->point_count > 0) {
        fprintf(out, "| validation loss (nats per token) | %.4f at first, **%.4f** at last, %u evaluations |\n",
                first_loss(summary), last_loss(summary), summary->point_count);
    }
    fprintf(out, "| wall time | %s (%.1f s) |\n", wall, summary->wall_seconds);
    fprintf(out, "| %s | %s (%llu of a budget of %llu), %s per second |\n", dl_unit_name(s->spec->training.unit),
            tokens, (unsigned long long)summary->tokens, (unsigned long long)s->spec->training.token_budget, rate);
    if (s->options->trainer == NULL) { /* Another trainer's model is not known here. */
        fprintf(out, "| model | %s parameters (%llu) |\n", parameters,
                (unsigned long long)summary->estimate.parameters);
    }
    fprintf(out, "| learners | %u wanted at the end, quorum %u, %llu joins (of learners and the evaluator) |\n",
            s->demand->replicas, status->quorum_need, (unsigned long long)status->joins);
    fprintf(out, "| rounds merged | %llu on %u syncer shard%s, %s%u fragments |\n", (unsigned long long)status->round,
            s->spec->syncer.shards, s->spec->syncer.shards == 1 ? "" : "s",
            s->spec->sync.tuned.fragments ? "up to " : "", s->spec->sync.fragments);
    if (isfinite(status->goodput)) {
        fprintf(out, "| goodput (learner time spent computing, of learners.replicas) | %.1f %% |\n",
                100 * status->goodput);
    }
    double share = dl_merged_share(status->tokens_merged, status->tokens_lost);
    if (isfinite(share)) {
        fprintf(out, "| merged share (trained tokens that reached the model) | %.1f %% |\n", 100 * share);
    }
    if (isfinite(status->waiting_others + status->waiting_merges)) {
        fprintf(out, "| learner time spent waiting | %.1f %% for merges, %.1f %% until others had come as far |\n",
                100 * status->waiting_merges, 100 * status->waiting_others);
    }
    fprintf(out, "| bytes pushed, broadcast | %sB, %sB |\n\n", moved_in, moved_out);
}

static void write_learners(FILE *out, const struct op_supervisor *s)
{
    fprintf(out,
            "## Learners\n\n| learner | starts | disruptions | crashes | steps | %s | %s/s at last | "
            "pushes merged | merged share | weight |\n"
            "| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |\n",
            dl_unit_name(s->spec->training.unit), dl_unit_name(s->spec->training.unit));
    for (uint32_t id = 0; id < DL_SPEC_LEARNERS_MAX; id++) {
        const struct op_tally *tally = &s->children->tallies[id];
        const struct op_work *work = &s->watch->work[id];
        if (tally->starts == 0 && work->tokens_per_second <= 0) {
            continue;
        }
        char share[16], weight[16];
        op_format_share(dl_status_learner_share(&s->watch->view->status, id), share, sizeof share);
        op_format_share(dl_status_learner_weight(&s->watch->view->status, id), weight, sizeof weight);
        fprintf(out, "| %u | %u | %u | %u | %llu | %llu | %.0f | %llu | %s | %s |\n", id, tally->starts,
                tally->disruptions, tally->crashes, (unsigned long long)steps_of(work),
                (unsigned long long)tokens_of(work), work->tokens_per_second, (unsigned long long)merged_of(work),
                share, weight);
    }
    fprintf(out, "\nPushes:");
    const char *before = "";
    for (int i = 0; i < DL_VERDICT_COUNT; i++) {
        if (s->watch->view->status.verdicts[i] > 0) {
            fprintf(out, "%s %llu %s", before, (unsigned long long)s->watch->view->status.verdicts[i],
                    i == DL_VERDICT_NOTHING ? "empty" : dl_verdict_name((enum dl_verdict)i));
            before = ",";
        }
    }
    fprintf(out, "%s\n\n", before[0] == 0 ? " none" : "");
}

static void write_sites(FILE *out, const struct dl_sites *sites)
{
    if (sites->count == 0) {
        return;
    }
    fprintf(out, "## Sites\n\n| site | learners invited | bit/s up | bit/s down | round trip (ms) | bytes sent | "
                 "bytes received | merged share |\n| --- | --- | --- | --- | --- | --- | --- | --- |\n");
    for (uint32_t i = 0; i < sites->count; i++) {
        struct op_site_cells cells;
        op_format_site(&sites->items[i], &cells);
        fputs("| ", out);
        dl_markdown_text(out, sites->items[i].name);
        fprintf(out, " | %s | %s | %s | %s | %s | %s | %s |\n", cells.invited, cells.up, cells.down, cells.rtt,
                cells.sent, cells.received, cells.merged);
    }
    fprintf(out, "\n");
}

static void write_drills(FILE *out, const struct op_supervisor *s)
{
    if (s->disturb->drill_count == 0) {
        return;
    }
    fprintf(out, "## Learners killed on purpose\n\n");
    for (uint32_t i = 0; i < s->disturb->drill_count; i++) {
        const struct op_drill *drill = &s->disturb->drills[i];
        fprintf(out, "- learner %u at %.1f s", drill->victim, drill->at_seconds);
        if (drill->change.learners > 0) {
            fprintf(
                out,
                ": the other learners (%u) made %.2f steps a second in the %.1f s before and %.2f in the %.1f s after, "
                "**%.3f of before** (worst single learner %.3f)",
                drill->change.learners, drill->change.before, drill->change.before_seconds, drill->change.after,
                drill->change.after_seconds, drill->change.ratio, drill->change.worst);
        } else {
            fprintf(out, ": too few steps around it to compare the others' step rates");
        }
        if (drill->back_seconds > 0) {
            fprintf(out, "; its replacement was connected %.1f s after the kill", drill->back_seconds);
        }
        fprintf(out, "\n");
    }
    fprintf(out, "\n");
}

static void write_chaos(FILE *out, const struct op_supervisor *s)
{
    if (s->disturb->record.begin_ns != 0) {
        fprintf(out, "## Injected faults\n\n```\n");
        op_chaos_report_text(&s->disturb->record, &s->disturb->chaos, out);
        fprintf(out, "```\n\n");
    }
}

static void write_timeline(FILE *out, const struct op_supervisor *s)
{
    struct dl_buf text;
    dl_buf_init(&text, TIMELINE_MAX * 2 * sizeof(struct op_event));
    uint64_t first = op_events_first(&s->events);
    uint32_t written = 0;
    for (uint64_t i = first; i < s->events.count; i++) {
        const struct op_event *event = op_events_get(&s->events, i);
        if (strcmp(event->kind, "validation") == 0) {
            continue;
        }
        if (written++ == TIMELINE_MAX) {
            dl_buf_puts(&text, "... (the rest is in events.jsonl)\n");
            break;
        }
        dl_buf_printf(&text, "%8.2f s  %s%s%s\n", event->seconds, event->who, event->who[0] != 0 ? " " : "",
                      event->text);
    }
    fprintf(out, "## Timeline\n\n");
    dl_markdown_block(out, text.data != NULL ? text.data : "");
    dl_buf_release(&text);
}

static void write_files(FILE *out, const struct op_supervisor *s)
{
    const char *dir = s->dir.path;
    fprintf(out, "## Files\n\n- weights: ");
    if (s->options->trainer != NULL) {
        dl_markdown_code(out, "%s/final", dir);
        fprintf(out, "; the program's command line: `trainer.json`");
    } else {
        dl_markdown_code(out, "%s/final/model.safetensors", dir);
        fprintf(out, ", architecture: ");
        dl_markdown_code(out, "%s/final/config.json", dir);
        fprintf(out, " (opens in transformers)\n- a sample: ");
        dl_markdown_code(out, "diloco generate %s --prompt \"The word \"", DL_SHELL_WORD(dir));
    }
    fprintf(out, "\n- the whole run in a browser: ");
    dl_markdown_code(out, "diloco dashboard %s", DL_SHELL_WORD(dir));
    fprintf(out, "\n- the job as run: `job.json`; validation losses: `final/evaluations.jsonl`; logs: `logs/`; events: "
                 "`events.jsonl`; this report for programs: `report.json`\n\n");
}

/* The failure may quote anything that the trainer printed. */
static void write_failure(FILE *out, const struct op_outcome *outcome)
{
    fprintf(out, "**Failed: ");
    dl_markdown_text(out, outcome->message);
    fprintf(out, ".**\n\n");
    if (outcome->error[0] != 0) {
        dl_markdown_block(out, outcome->error);
    }
    if (outcome->output[0] != 0) {
        dl_markdown_block(out, outcome->output);
    }
}

/* The audit's text is our own, so only that of the learners is escaped. */
static void write_warnings(FILE *out, const struct op_outcome *outcome)
{
    char line[DL_WARNING_LINE_MAX];
    const char *heading = "## Warnings of the learners\n\n";
    for (uint32_t i = 0; i < outcome->warnings.count; i++) {
        const struct dl_warning *warning = &outcome->warnings.items[i];
        if (!warning->is_audit) {
            fprintf(out, "%s- warning: ", heading);
            dl_markdown_text(out, dl_warning_line(warning->site, warning->text, line));
            fputs("\n", out);
            heading = "";
        }
    }
    fputs(heading[0] == 0 ? "\n" : "", out);
    if (outcome->audit[0] == 0) {
        return;
    }
    fprintf(out, "## Audit\n\n- audit: %s\n", outcome->audit);
    for (uint32_t i = 0; i < outcome->warnings.count; i++) {
        if (outcome->warnings.items[i].is_audit) {
            fprintf(out, "- warning: %s\n", outcome->warnings.items[i].text);
        }
    }
    fputs("\n", out);
}

static void write_losses(FILE *out, const struct op_outcome *outcome)
{
    char time[DL_TIME_TEXT_MAX];
    fputs(outcome->loss_count > 0 ? "## Lost learners\n\n| time | learner | node | cause |\n| --- | --- | --- | --- |\n"
                                  : "",
          out);
    for (uint32_t i = 0; i < outcome->loss_count; i++) {
        const struct op_loss *loss = &outcome->losses[i];
        fprintf(out, "| %s | %u | ", dl_time_text((int64_t)loss->time * DL_NS_PER_SECOND, 0, time), loss->learner);
        dl_markdown_text(out, loss->node);
        fputs(" | ", out);
        dl_markdown_text(out, loss->cause);
        fputs(i + 1 < outcome->loss_count ? " |\n" : " |\n\n", out);
    }
}

static void write_usage(FILE *out, const struct op_usage *usage)
{
    fputs(usage->count > 0
              ? "## GPU hours\n\n| pool | held | training | starting | lost |\n| --- | --- | --- | --- | --- |\n"
              : "",
          out);
    for (uint32_t i = 0; i < usage->count; i++) {
        const struct op_pool_usage *it = &usage->pools[i];
        fprintf(out, "| %s | %.2f | %.2f | %.2f | %.2f |\n%s", it->pool, it->held, it->training, it->starting, it->lost,
                i + 1 < usage->count ? "" : "\n");
    }
}

static void write_markdown(FILE *out, const struct op_supervisor *s, const struct summary *summary, const char *sample)
{
    fprintf(out, "# Run of job %s\n\n", s->spec->name);
    if (s->plan.phase == OP_JOB_FAILED) {
        write_failure(out, s->outcome->record);
    }
    write_figures(out, s, summary);
    if (summary->point_count > 1) {
        fprintf(out, "![validation loss over tokens](validation.svg)\n\n```\n");
        op_chart_text(out, summary->points, summary->point_count);
        fprintf(out, "```\n\n");
    }
    write_warnings(out, s->outcome->record);
    write_chaos(out, s);
    write_drills(out, s);
    write_sites(out, &s->watch->view->status.sites);
    write_learners(out, s);
    write_usage(out, &s->outcome->record->usage);
    write_losses(out, s->outcome->record);
    uint32_t warnings = s->options->warnings != NULL ? s->options->warnings->count : 0;
    fprintf(out, "%s", warnings > 0 ? "## Warnings about the job\n\n" : "");
    for (uint32_t i = 0; i < warnings; i++) {
        fprintf(out, "- warning: ");
        dl_markdown_text(out, s->options->warnings->text[i]);
        fprintf(out, "\n");
    }
    fprintf(out, "%s", warnings > 0 ? "\n" : "");
    if (sample != NULL) {
        fprintf(out, "## Sample\n\n");
        dl_markdown_block(out, sample);
    }
    write_timeline(out, s);
    write_files(out, s);
}

/* --- report.json and results --- */

static void put_learners(struct dl_json_out *out, const struct op_supervisor *s)
{
    dl_json_array_begin(out, "learners");
    for (uint32_t id = 0; id < DL_SPEC_LEARNERS_MAX; id++) {
        const struct op_tally *tally = &s->children->tallies[id];
        const struct op_work *work = &s->watch->work[id];
        if (tally->starts == 0 && work->tokens_per_second <= 0) {
            continue;
        }
        dl_json_object_begin(out, NULL);
        dl_json_put_u64(out, "learner", id);
        dl_json_put_u64(out, "starts", tally->starts);
        dl_json_put_u64(out, "disruptions", tally->disruptions);
        dl_json_put_u64(out, "crashes", tally->crashes);
        dl_json_put_u64(out, "steps", steps_of(work));
        dl_json_put_u64(out, "tokens", tokens_of(work));
        dl_json_put_u64(out, "pushesMerged", merged_of(work));
        dl_json_put_double(out, "mergedShare", dl_status_learner_share(&s->watch->view->status, id));
        dl_json_put_double(out, "weightShare", dl_status_learner_weight(&s->watch->view->status, id));
        dl_json_object_end(out);
    }
    dl_json_array_end(out);
}

static void put_drills(struct dl_json_out *out, const struct op_supervisor *s)
{
    dl_json_array_begin(out, "kills");
    for (uint32_t i = 0; i < s->disturb->drill_count; i++) {
        const struct op_drill *drill = &s->disturb->drills[i];
        bool is_known = drill->change.learners > 0;
        dl_json_object_begin(out, NULL);
        dl_json_put_u64(out, "learner", drill->victim);
        dl_json_put_double(out, "seconds", drill->at_seconds);
        dl_json_put_u64(out, "learnersCompared", drill->change.learners);
        dl_json_put_double(out, "stepsPerSecondBefore", is_known ? drill->change.before : NAN);
        dl_json_put_double(out, "stepsPerSecondAfter", is_known ? drill->change.after : NAN);
        dl_json_put_double(out, "ratio", is_known ? drill->change.ratio : NAN);
        dl_json_put_double(out, "worstRatio", is_known ? drill->change.worst : NAN);
        dl_json_put_double(out, "replacedAfterSeconds", drill->back_seconds > 0 ? drill->back_seconds : NAN);
        dl_json_object_end(out);
    }
    dl_json_array_end(out);
}

static char *report_json(const struct op_supervisor *s, const struct summary *summary)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_json_put_text(&out, "job", s->spec->name);
    dl_json_put_text(&out, "phase", op_job_phase_name(s->plan.phase));
    dl_json_put_text(&out, "reason", op_reason_name(s->plan.reason));
    const char *failure = s->outcome->failure[0] != 0 ? s->outcome->failure
                          : s->outcome->crash[0] != 0 ? s->outcome->crash
                                                      : s->outcome->evaluator_failure;
    dl_json_put_text(&out, "failure", failure[0] != 0 ? failure : NULL);
    op_outcome_put(s->outcome->record, "outcome", &out);
    dl_json_put_double(&out, "wallSeconds", summary->wall_seconds);
    dl_json_put_double(&out, "secondsFromFirstStep", summary->training_seconds);
    if (s->options->trainer == NULL) {
        dl_json_put_u64(&out, "parameters", summary->estimate.parameters);
    }
    dl_json_put_u64(&out, "tokens", summary->tokens);
    dl_json_put_double(&out, "tokensPerSecond", summary->tokens_per_second);
    dl_json_put_double(&out, "validationLossFirst", first_loss(summary));
    dl_json_put_double(&out, "validationLossLast", last_loss(summary));
    dl_json_put_u64(&out, "evaluations", summary->point_count);
    put_learners(&out, s);
    put_drills(&out, s);
    dl_json_object_begin(&out, "status");
    dl_status_put(&s->watch->view->status, &out);
    dl_json_object_end(&out);
    dl_json_object_end(&out);
    return dl_json_finish(&out);
}

static char *results_json(const struct op_supervisor *s, const struct summary *summary)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_array_begin(&out, NULL);
    double first = first_loss(summary), last = last_loss(summary);
    op_measure_put(&out, "val_loss_first", first, "nats/token", NULL, 0);
    op_measure_put(&out, "val_loss_last", last, "nats/token", "val_loss_first", last / first);
    op_measure_put(&out, "wall_seconds", summary->wall_seconds, "s", NULL, 0);
    if (summary->drill != NULL) {
        op_measure_put(&out, "kill_step_rate_ratio", summary->drill->change.ratio, "ratio",
                       "the other learners' step rate before the kill", summary->drill->change.ratio);
    }
    double warmup_pace = 0;
    if (op_stages_least(&s->watch->stages, &warmup_pace)) {
        op_measure_put(&out, "warmup_pace_min", warmup_pace, "ratio", "steps a second after the warm-up", warmup_pace);
    }
    op_measure_put(&out, "tokens_per_second", summary->tokens_per_second, "tokens/s", NULL, 0);
    op_measure_put(&out, "rounds", (double)s->watch->view->status.round, "rounds", NULL, 0);
    dl_json_array_end(&out);
    return dl_json_finish(&out);
}

/* --- all of it --- */

static enum dl_rc write_results(const struct op_supervisor *s, const struct summary *summary, struct dl_err *err)
{
    DL_AUTO_FREE char *text = results_json(s, summary);
    DL_AUTO_FILE FILE *file = text != NULL ? fopen(s->options->results, "we") : NULL;
    if (file == NULL || fprintf(file, "%s\n", text) < 0 || fflush(file) != 0) {
        return dl_err_errno(err, DL_EIO, errno, "write the results to %s", s->options->results);
    }
    return DL_OK;
}

static enum dl_rc write_report_files(struct op_supervisor *s, const struct summary *summary, const char *sample,
                                     struct dl_err *err)
{
    char path[OP_PATH_MAX];
    op_rundir_path(&s->dir, "report.md", path);
    DL_AUTO_FILE FILE *report = fopen(path, "we");
    if (report == NULL) {
        return dl_err_errno(err, DL_EIO, errno, "write %s", path);
    }
    write_markdown(report, s, summary, sample);
    if (ferror(report) || fflush(report) != 0) {
        return dl_err_errno(err, DL_EIO, errno, "write %s", path);
    }
    if (summary->point_count > 1) {
        op_rundir_path(&s->dir, "validation.svg", path);
        DL_AUTO_FILE FILE *chart = fopen(path, "we");
        if (chart == NULL) {
            return dl_err_errno(err, DL_EIO, errno, "write %s", path);
        }
        op_chart_svg(chart, summary->points, summary->point_count);
    }
    DL_AUTO_FREE char *json = report_json(s, summary);
    if (json == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for report.json");
    }
    return op_rundir_write(&s->dir, "report.json", json, 0666, err);
}

enum dl_rc op_report_write(struct op_supervisor *s, const char *sample, struct dl_err *err)
{
    struct summary summary;
    if (!gather(s, &summary)) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the report");
    }
    enum dl_rc rc = write_report_files(s, &summary, sample, err);
    if (rc == DL_OK && s->options->results != NULL) {
        rc = write_results(s, &summary, err);
    }
    free(summary.points);
    return rc;
}
