/* Keeps, stores and words the record of a job's outcome (see outcome.h). */
#include "operator/reconcile/outcome.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/spec/job_names.h"

#define ERROR_MATCH_BYTES 48 /* A message may quote only the beginning of an error. */
#define SET_TEXT(array, text) snprintf(array, sizeof(array), "%.*s", (int)sizeof(array) - 1, text)

/* clang-format off */
#define DL_RECORD struct op_outcome
static const struct dl_record_field outcome_record = DL_TABLE(
    DL_VALUE("phase", phase), DL_VALUE("atRest", is_at_rest), DL_VALUE("failed", has_failed),
    DL_VALUE("degraded", is_degraded), DL_VALUE("reason", reason), DL_VALUE("message", message),
    DL_VALUE("error", error), DL_VALUE("output", output), DL_VALUE("restarts", restarts), DL_VALUE("audit", audit));
#undef DL_RECORD

#define DL_RECORD struct op_loss
static const struct dl_record_field loss_record = DL_TABLE(
    DL_VALUE("learner", learner), DL_VALUE("time", time), DL_VALUE("node", node), DL_VALUE("cause", cause));
#undef DL_RECORD
/* clang-format on */

void op_outcome_release(struct op_outcome *outcome)
{
    free(outcome->warnings.items);
    free(outcome->losses);
    *outcome = (struct op_outcome){0};
}

void op_outcome_set_phase(struct op_outcome *outcome, enum op_job_phase phase)
{
    SET_TEXT(outcome->phase, op_job_phase_name(phase));
    outcome->is_at_rest = op_job_is_over(phase) || phase == OP_JOB_SUSPENDED;
    outcome->has_failed = phase == OP_JOB_FAILED;
}

void op_outcome_set_error(struct op_outcome *outcome, const char *error, const char *output)
{
    size_t length = strlen(output);
    if (length >= sizeof outcome->output) {
        output += length - (sizeof outcome->output - 1);
        const char *line = strchr(output, '\n');
        output = line != NULL && line[1] != 0 ? line + 1 : output;
    }
    SET_TEXT(outcome->error, error);
    SET_TEXT(outcome->output, output);
    for (length = strlen(outcome->output); length > 0 && outcome->output[length - 1] == '\n'; length--) {
        outcome->output[length - 1] = 0;
    }
    dl_text_make_plain(outcome->error, false);
    dl_text_make_plain(outcome->output, true);
}

/* --- losses --- */

static uint32_t first_superseded(const struct op_outcome *outcome, uint32_t learner)
{
    for (uint32_t i = 0; i < outcome->loss_count; i++) {
        bool has_later = outcome->losses[i].learner == learner;
        for (uint32_t later = i + 1; later < outcome->loss_count; later++) {
            has_later = has_later || outcome->losses[later].learner == outcome->losses[i].learner;
        }
        if (has_later) {
            return i;
        }
    }
    return 0;
}

void op_outcome_add_loss(struct op_outcome *outcome, uint32_t learner, const char *node, const char *cause,
                         uint64_t time)
{
    if (outcome->loss_count == OP_OUTCOME_LOSSES_MAX) {
        uint32_t gap = first_superseded(outcome, learner);
        memmove(&outcome->losses[gap], &outcome->losses[gap + 1],
                (--outcome->loss_count - gap) * sizeof *outcome->losses);
    }
    struct op_loss *losses = realloc(outcome->losses, (outcome->loss_count + 1) * sizeof *losses);
    if (losses == NULL) {
        return;
    }
    outcome->losses = losses;
    struct op_loss *loss = &losses[outcome->loss_count++];
    *loss = (struct op_loss){.learner = learner, .time = time};
    SET_TEXT(loss->node, node);
    SET_TEXT(loss->cause, cause);
    dl_text_make_plain(loss->node, false);
    dl_text_make_plain(loss->cause, false);
}

/* --- warnings --- */

/* A warning that the syncers still list would only come back, so it never gives way. Of the others, a site's goes
 * first, and then the newest, because those of the start matter most. */
static void add_warning(struct dl_warnings *warnings, const struct dl_warning *warning,
                        const struct dl_warnings *listed)
{
    if (dl_warnings_find(warnings, warning->key) != NULL) {
        return;
    }
    uint32_t victim = UINT32_MAX;
    for (uint32_t i = 0; warnings->count == OP_OUTCOME_WARNINGS_MAX && i < warnings->count; i++) {
        const struct dl_warning *one = &warnings->items[i];
        bool has_site = victim != UINT32_MAX && warnings->items[victim].site[0] != 0;
        victim =
            !has_site && !one->is_audit && listed != NULL && dl_warnings_find(listed, one->key) == NULL ? i : victim;
    }
    if (victim != UINT32_MAX) {
        dl_warnings_remove(warnings, victim);
    }
    if (warnings->count < OP_OUTCOME_WARNINGS_MAX) {
        (void)dl_warnings_append(warnings, warning); /* Without memory it is still in the learner's log. */
    }
}

void op_outcome_add_warning(struct op_outcome *outcome, const struct dl_warning *warning)
{
    add_warning(&outcome->warnings, warning, NULL);
}

static void take_audit(struct op_outcome *outcome, const struct dl_job_status *status, uint64_t time)
{
    struct dl_warning items[DL_AUDIT_TOPICS];
    struct dl_warnings found = {.items = items};
    for (int topic = 0; topic < DL_AUDIT_TOPICS; topic++) {
        if (status->audit.warnings[topic][0] != 0) {
            items[found.count++] = dl_warning_of("", status->audit.warnings[topic], time, true);
        }
    }
    for (uint32_t i = outcome->warnings.count; i-- > 0;) {
        struct dl_warning *kept = &outcome->warnings.items[i];
        const struct dl_warning *now = dl_warnings_find(&found, kept->key);
        if (now != NULL) {
            memcpy(kept->text, now->text, sizeof kept->text); /* Its figures may have changed. */
        } else if (kept->is_audit) {
            dl_warnings_remove(&outcome->warnings, i);
        }
    }
    for (uint32_t i = 0; i < found.count; i++) {
        add_warning(&outcome->warnings, &items[i], &status->learner_warnings);
    }
    SET_TEXT(outcome->audit, status->audit.summary);
}

void op_outcome_take_status(struct op_outcome *outcome, const struct dl_job_status *status, uint64_t time)
{
    for (uint32_t i = 0; i < status->learner_warnings.count; i++) {
        add_warning(&outcome->warnings, &status->learner_warnings.items[i], &status->learner_warnings);
    }
    if (status->audit.known) {
        take_audit(outcome, status, time);
    }
}

void op_outcome_forget_warnings(struct op_outcome *outcome)
{
    outcome->warnings.count = 0;
}

const struct dl_warning *op_outcome_next_warning(const struct op_outcome *outcome, struct op_told *told)
{
    for (uint32_t i = 0; i < outcome->warnings.count; i++) {
        const struct dl_warning *warning = &outcome->warnings.items[i];
        bool is_told = false;
        for (size_t k = 0; k < DL_COUNT_OF(told->keys); k++) {
            is_told = is_told || told->keys[k] == warning->key;
        }
        for (size_t k = 0; !is_told && k < DL_COUNT_OF(told->keys); k++) {
            if (dl_warnings_find(&outcome->warnings, told->keys[k]) == NULL) {
                told->keys[k] = warning->key;
                return warning;
            }
        }
    }
    return NULL;
}

/* --- JSON --- */

void op_outcome_put(const struct op_outcome *outcome, const char *key, struct dl_json_out *out)
{
    dl_json_object_begin(out, key);
    dl_record_put(&outcome_record, outcome, DL_FORM_JOB, out);
    dl_warnings_put(&outcome->warnings, "warnings", out);
    dl_record_put_array(&loss_record, "lost", outcome->losses, outcome->loss_count, DL_FORM_JOB, out);
    op_usage_put(&outcome->usage, "gpuHours", out);
    dl_json_object_end(out);
}

char *op_outcome_to_json(const struct op_outcome *outcome)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    op_outcome_put(outcome, NULL, &out);
    return dl_json_finish(&out);
}

static void make_plain(struct op_outcome *outcome)
{
    char *const lines[] = {outcome->phase, outcome->reason, outcome->message, outcome->error, outcome->audit};
    for (size_t i = 0; i < DL_COUNT_OF(lines); i++) {
        dl_text_make_plain(lines[i], false);
    }
    dl_text_make_plain(outcome->output, true);
}

void op_outcome_parse(const cJSON *object, struct op_outcome *outcome)
{
    const cJSON *item;
    op_outcome_release(outcome);
    dl_record_parse(&outcome_record, object, outcome);
    make_plain(outcome);
    op_usage_parse(dl_json_member(object, "gpuHours"), &outcome->usage);
    (void)dl_warnings_parse(object, "warnings", OP_OUTCOME_WARNINGS_MAX, &outcome->warnings);
    cJSON_ArrayForEach(item, dl_json_member(object, "lost"))
    {
        struct op_loss loss;
        dl_record_parse(&loss_record, item, &loss);
        op_outcome_add_loss(outcome, loss.learner, loss.node, loss.cause, loss.time);
    }
}

/* Stands in for the record with an operator up to 0.4.0, or under its CRD. */
static void reconstruct(const cJSON *status, const char *phase, struct op_outcome *outcome)
{
    const cJSON *syncer = dl_json_member(status, "syncer"), *item;
    op_outcome_release(outcome);
    for (int i = 0; i < DL_JOB_PHASE_COUNT; i++) {
        if (i == OP_JOB_PENDING || strcmp(phase, dl_job_phase_names[i]) == 0) {
            op_outcome_set_phase(outcome, (enum op_job_phase)i);
        }
    }
    SET_TEXT(outcome->message, outcome->is_at_rest ? dl_json_text(status, "message", "") : "");
    cJSON_ArrayForEach(item, dl_json_member(status, "conditions"))
    {
        int type = DL_CONDITION_DEGRADED;
        while (type < DL_CONDITION_COUNT && strcmp(dl_json_text(item, "type", ""), dl_condition_names[type]) != 0) {
            type++;
        }
        if (type < DL_CONDITION_COUNT && strcmp(dl_json_text(item, "status", ""), "True") == 0 &&
            !outcome->is_degraded) {
            outcome->is_degraded = type == DL_CONDITION_DEGRADED;
            SET_TEXT(outcome->reason, dl_json_text(item, "reason", ""));
            SET_TEXT(outcome->message, dl_json_text(item, "message", ""));
        }
    }
    outcome->restarts = dl_json_u64(dl_json_member(status, "learners"), "restarts", 0);
    SET_TEXT(outcome->audit, dl_json_text(syncer, "audit", ""));
    cJSON_ArrayForEach(item, dl_json_member(syncer, "auditWarnings"))
    {
        const struct dl_warning warning = dl_warning_of("", cJSON_IsString(item) ? item->valuestring : "", 0, true);
        op_outcome_add_warning(outcome, &warning);
    }
    make_plain(outcome);
}

void op_outcome_of_status(const cJSON *status, struct op_outcome *outcome)
{
    const cJSON *record = dl_json_member(status, "outcome");
    const char *phase = dl_json_text(status, "phase", "");
    if (phase[0] != 0 && strcmp(dl_json_text(record, "phase", ""), phase) == 0) { /* A downgrade leaves an old one. */
        op_outcome_parse(record, outcome);
    } else {
        reconstruct(status, phase, outcome);
    }
}

/* --- words --- */

bool op_outcome_error_adds(const struct op_outcome *outcome)
{
    /* Several shards may report the same failure, each with its own numbers after the colon. */
    size_t topic = strcspn(outcome->error, ":") + 1;
    bool is_repeated = strcmp(outcome->reason, op_reason_name(OP_REASON_SYNCER_FAILED)) == 0 &&
                       strncmp(outcome->message, outcome->error, topic) == 0;
    return !is_repeated && memmem(outcome->message, strlen(outcome->message), outcome->error,
                                  strnlen(outcome->error, ERROR_MATCH_BYTES)) == NULL;
}

const char *op_outcome_headline(const struct op_outcome *outcome, char out[OP_OUTCOME_LINE_MAX])
{
    const char *reason = outcome->reason, *message = outcome->message;
    bool names_reason = strncmp(message, reason, strlen(reason)) == 0 || strcmp(reason, outcome->phase) == 0;
    bool adds_error = outcome->has_failed && op_outcome_error_adds(outcome);
    out[0] = 0;
    if (reason[0] != 0 || outcome->is_at_rest) {
        snprintf(out, OP_OUTCOME_LINE_MAX, "%s: %s%s%s%s%s", outcome->is_degraded ? "Degraded" : outcome->phase,
                 names_reason ? "" : reason, names_reason ? "" : ": ", message, adds_error ? ": " : "",
                 adds_error ? outcome->error : "");
    }
    return out;
}
