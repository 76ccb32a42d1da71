/* The lines that show the record of a job's outcome (see outcome_text.h). */
#include "cli/view/outcome_text.h"

#include <inttypes.h>
#include <string.h>

#include "common/clock.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/merged_share.h"
#include "common/text/time_text.h"

#define LOSSES_SHOWN 5u

void op_outcome_print_causes(const struct op_outcome *outcome, FILE *out)
{
    char headline[OP_OUTCOME_LINE_MAX], time[DL_TIME_TEXT_MAX];
    if (strstr(op_outcome_headline(outcome, headline), outcome->error) == NULL) {
        fprintf(out, "error: %s\n", outcome->error);
    }
    for (const char *line = outcome->output; *line != 0; line += *line == '\n' ? 1 : 0) {
        size_t length = strcspn(line, "\n");
        fprintf(out, "  | %.*s\n", (int)length, line);
        line += length;
    }
    if (outcome->restarts > 0) {
        fprintf(out, "restarts: %" PRIu64 "\n", outcome->restarts);
    }
    for (uint32_t i = outcome->loss_count - DL_MIN(outcome->loss_count, LOSSES_SHOWN); i < outcome->loss_count; i++) {
        const struct op_loss *loss = &outcome->losses[i];
        fprintf(out, "lost: learner %u%s%s at %s: %s\n", loss->learner, loss->node[0] != 0 ? " on " : "", loss->node,
                dl_time_text((int64_t)(uint32_t)loss->time * DL_NS_PER_SECOND, 0, time), loss->cause);
    }
}

void op_outcome_print_usage(const struct op_outcome *outcome, FILE *out)
{
    for (const struct op_pool_usage *it = outcome->usage.pools; it < outcome->usage.pools + outcome->usage.count;
         it++) {
        if (strcmp(it->pool, OP_USAGE_EVALUATOR) == 0) {
            fprintf(out, "GPU hours of the evaluator: %.2f held\n", it->held);
        } else {
            fprintf(out, "GPU hours of pool %s: %.2f held, of which %.2f training, %.2f starting and %.2f lost\n",
                    it->pool, it->held, it->training, it->starting, it->lost);
        }
    }
}

void op_outcome_print_warnings(const struct op_outcome *outcome, bool of_audit, FILE *out)
{
    char line[DL_WARNING_LINE_MAX];
    if (of_audit && outcome->audit[0] != 0) {
        fprintf(out, "audit: %s\n", outcome->audit);
    }
    for (uint32_t i = 0; i < outcome->warnings.count; i++) {
        const struct dl_warning *warning = &outcome->warnings.items[i];
        if (warning->is_audit == of_audit) {
            fprintf(out, "warning: %s\n", dl_warning_line(warning->site, warning->text, line));
        }
    }
}

void op_outcome_say_warning(const struct dl_warning *warning, struct op_terminal *terminal)
{
    char text[DL_WARNING_LINE_MAX], line[DL_WARNING_LINE_MAX + 16];
    snprintf(line, sizeof line, "warning: %s", dl_warning_line(warning->site, warning->text, text));
    op_terminal_say(terminal, line);
}

void op_outcome_announce(const struct op_outcome *outcome, struct op_told *told, struct op_terminal *terminal)
{
    bool is_ending = (outcome->is_at_rest && strcmp(outcome->phase, op_job_phase_name(OP_JOB_SUSPENDED)) != 0) ||
                     strcmp(outcome->phase, op_job_phase_name(OP_JOB_FINISHING)) == 0;
    for (const struct dl_warning *warning; (warning = op_outcome_next_warning(outcome, told)) != NULL;) {
        if (!warning->is_audit || !is_ending) {
            op_outcome_say_warning(warning, terminal);
        }
    }
}

/* A warning's figures change all the time, so its kind is the text before the first one. A refusal begins with a
 * numbered name, so its kind is its reason. */
static uint64_t kind_of(const char *warning)
{
    const char *reason = strstr(warning, DL_WARNING_REFUSED);
    if (reason != NULL && reason < warning + strcspn(warning, ";")) {
        return dl_hash64(reason, strcspn(reason, ";"), 0);
    }
    return dl_hash64(warning, strcspn(warning, "0123456789"), 0);
}

bool op_status_warning_is_news(struct op_status_warnings *seen, const char *warning)
{
    if (warning[0] == 0) {
        seen->count = 0;
        return false;
    }
    uint64_t kind = kind_of(warning);
    for (uint32_t i = 0; i < DL_MIN(seen->count, OP_WARNING_KINDS_MAX); i++) {
        if (seen->kinds[i] == kind) {
            return false;
        }
    }
    seen->kinds[seen->count++ % OP_WARNING_KINDS_MAX] = kind;
    return true;
}
