/* op_outcome: how a job stands or has ended, and why.
 *
 * The controller and `diloco run` both keep this record with op_facts_update_outcome (conditions.h). It is stored as
 * `status.outcome` of a job, and in a run's status.json and report.json. The terminal, `diloco status`, the report and
 * the dashboard only show it. All its text is plain.
 *
 * Pure; any thread. Zeroed memory is an empty record. */
#ifndef OP_RECONCILE_OUTCOME_H
#define OP_RECONCILE_OUTCOME_H

#include "common/status/status.h"
#include "operator/reconcile/plan.h"
#include "operator/reconcile/usage.h"

#define OP_CONDITION_REASON_MAX 48
#define OP_CONDITION_MESSAGE_MAX 1024
#define OP_OUTCOME_OUTPUT_MAX 2048
#define OP_OUTCOME_LINE_MAX (2 * OP_CONDITION_MESSAGE_MAX + 256)
#define OP_OUTCOME_WARNINGS_MAX (DL_WARNINGS_MAX + DL_AUDIT_TOPICS)
#define OP_OUTCOME_LOSSES_MAX 32

struct op_loss { /* An end of a learner that was not planned. */
    uint32_t learner;
    uint64_t time; /* Seconds since 1970. */
    char node[OP_NODE_NAME_MAX];
    char cause[OP_CONDITION_MESSAGE_MAX];
};

struct op_outcome {
    char phase[24];   /* A job's phase, or "Interrupted" for a run whose supervisor is gone. */
    bool is_at_rest;  /* It is over or suspended. */
    bool has_failed;  /* Also while a failed job is still Finishing. */
    bool is_degraded; /* As the condition of that name. */
    /* Those of the condition that explains the phase or the trouble. Empty: the job runs, and all is well. */
    char reason[OP_CONDITION_REASON_MAX], message[OP_CONDITION_MESSAGE_MAX];
    char error[DL_ERR_TEXT_MAX];        /* The end of a process that is the cause; empty: there is none. */
    char output[OP_OUTCOME_OUTPUT_MAX]; /* What it printed last, such as the end of a traceback. */
    uint64_t restarts;                  /* Learners that were started again after failures and disruptions. */
    char audit[DL_AUDIT_SUMMARY_MAX];
    struct dl_warnings warnings;
    uint32_t loss_count;
    struct op_loss *losses; /* Oldest first. */
    struct op_usage usage;
};

void op_outcome_release(struct op_outcome *outcome); /* Makes it empty. */

void op_outcome_put(const struct op_outcome *outcome, const char *key, struct dl_json_out *out);
char *op_outcome_to_json(const struct op_outcome *outcome); /* The caller frees. NULL: no memory. */
/* Replaces `outcome`. Without memory, lists are incomplete. */
void op_outcome_parse(const cJSON *object, struct op_outcome *outcome);
/* The same from a job's `.status`, also of an operator that writes no such record. */
void op_outcome_of_status(const cJSON *status, struct op_outcome *outcome);

void op_outcome_set_phase(struct op_outcome *outcome, enum op_job_phase phase);
/* Keeps the end of `output` if that is too long. */
void op_outcome_set_error(struct op_outcome *outcome, const char *error, const char *output);
/* When the list is full, a learner's earlier losses go first. */
void op_outcome_add_loss(struct op_outcome *outcome, uint32_t learner, const char *node, const char *cause,
                         uint64_t time);
/* Adds the learners' new warnings, which stay, and takes over the audit, whose findings may pass. */
void op_outcome_take_status(struct op_outcome *outcome, const struct dl_job_status *status, uint64_t time);
/* Adds a warning that has not come through the syncers. */
void op_outcome_add_warning(struct op_outcome *outcome, const struct dl_warning *warning);
void op_outcome_forget_warnings(struct op_outcome *outcome);

struct op_told { /* The warnings that one view has announced. Zeroed: none. */
    uint64_t keys[OP_OUTCOME_WARNINGS_MAX];
};
/* Returns a warning that is new to `told`, and notes it there. NULL: there is none. */
const struct dl_warning *op_outcome_next_warning(const struct op_outcome *outcome, struct op_told *told);

/* Whether there is an error that the message does not quote. */
bool op_outcome_error_adds(const struct op_outcome *outcome);
/* Returns `out`: the phase or the trouble with its reason, as in "Failed: CrashLoop: learner-0 ended ...". It is empty
 * if there is no reason. */
const char *op_outcome_headline(const struct op_outcome *outcome, char out[OP_OUTCOME_LINE_MAX]);

#endif
