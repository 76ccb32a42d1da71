/* The keys of a job's record, and when its parts are reset (see record.h). */
#include "operator/reconcile/record.h"

static const char *const stage_names[] = {"done", "open", "held", "replacing", NULL};

/* clang-format off */
#define OPTIONAL .optional = DL_FORM_BOTH
#define DL_RECORD struct op_job_record
const struct dl_record_field op_job_record_table = DL_TABLE(
    DL_VALUE("choosesShards", job.chooses_shards, OPTIONAL), DL_VALUE("chosenShards", job.shards, OPTIONAL),
    DL_VALUE("chosenFragments", job.fragments, OPTIONAL), DL_VALUE("learnersMax", job.learners_max, OPTIONAL),
    DL_GROUP("setup", DL_FIELDS(
        DL_TYPED("stage", job.setup.stage, ENUM, .names = stage_names), DL_VALUE("parameters", job.setup.parameters),
        DL_VALUE("heldFor", job.setup.held_for), DL_VALUE("message", job.setup.message)), OPTIONAL),
    DL_VALUE("parameters", job.parameters), DL_VALUE("limitRange", job.syncer_violations),
    DL_VALUE("tokenBudget", job.trained_budget.tokens), DL_VALUE("roundBudget", job.trained_budget.rounds),
    DL_VALUE("keyId", job.key_id), DL_VALUE("foundClaims", job.has_found_claims, OPTIONAL),
    DL_GROUP("outage", DL_FIELDS(
        DL_VALUE("holders", job.outage.holders), DL_VALUE("tokensPerSecond", job.outage.tokens_per_second),
        DL_VALUE("since", job.outage.since_ns), DL_VALUE("lostSeconds", job.outage.lost_seconds),
        DL_VALUE("lostTokens", job.outage.lost_tokens), DL_VALUE("secondsLeft", job.outage.seconds_left, OPTIONAL))),
    DL_GROUP("flaws", DL_FIELDS(
        DL_VALUE("reason", job.flaws.reason, OPTIONAL), DL_VALUE("warning", job.flaws.warning, OPTIONAL),
        DL_VALUE("rollBackTo", job.flaws.roll_back_to, OPTIONAL), DL_VALUE("missedData", job.flaws.missed_data, OPTIONAL),
        DL_VALUE("wholeCheckpoint", job.flaws.whole_checkpoint, OPTIONAL), DL_VALUE("kept", job.flaws.is_kept, OPTIONAL))),
    DL_VALUE("reopened", job.reopened, OPTIONAL),
    DL_VALUE("triedEdit", attempt.tried_edit), DL_VALUE("endedSpec", attempt.ended_digest, OPTIONAL),
    DL_VALUE("syncerError", attempt.syncer_error, OPTIONAL),
    DL_VALUE("evaluatorFailure", edit.last.evaluator_failure, OPTIONAL),
    DL_VALUE("lastError", edit.last.error, OPTIONAL), DL_VALUE("lastErrorIsFinal", edit.last.is_error_final, OPTIONAL),
    DL_VALUE("lastFailure", edit.last.failure, OPTIONAL), DL_VALUE("editPending", edit.is_pending, OPTIONAL));

const struct dl_record_field op_job_record_proven_table = DL_TABLE(
    DL_VALUE("rollback", job.rollback), DL_VALUE("rolledBack", job.is_rolled_back, OPTIONAL),
    DL_VALUE("edit", edit.digest), DL_VALUE("halt", edit.halt, OPTIONAL),
    DL_TYPED("work", edit.work, ENUM, .names = op_edit_work_names, OPTIONAL),
    DL_VALUE("lastCheckpoint", job.last_checkpoint, OPTIONAL));
#undef DL_RECORD
/* clang-format on */

void op_job_record_on_edit(struct op_job_record *record, uint64_t digest, bool has_trained)
{
    if (record->edit.digest != 0 && record->edit.digest != digest) {
        record->edit = (struct op_for_edit){.is_pending = has_trained};
    }
    record->edit.digest = digest;
}

void op_job_record_on_plan(struct op_job_record *record, const struct op_wanted *wanted, const struct op_plan *plan)
{
    struct op_for_edit *edit = &record->edit;
    bool trains = plan->phase == OP_JOB_RUNNING && plan->connected > 0, is_proven = true, has_proven = false;
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        is_proven = is_proven && wanted->pools[i].is_proven;
        has_proven = has_proven || (wanted->pools[i].has_proven && plan->pools[i].desired > 0);
    }
    bool is_complete = is_proven || (trains && (!has_proven || plan->connected >= plan->desired));
    if (plan->phase < OP_JOB_FINISHING) {
        edit->is_pending = plan->rollout.outdated > 0 ? edit->is_pending || trains : edit->is_pending && !is_complete;
    }
    edit->last.is_error_final = edit->last.is_error_final && !trains; /* The job has survived that error. */
}

const char *op_job_record_provenance(const struct op_job_record *record)
{
    static const char *const halts[] = {
        [OP_WORK_NONE] = "the last edit's rollout halted, so the previous template trained the model",
        [OP_WORK_MERGED] = "the last edit's rollout halted after some of its work was merged, so both templates "
                           "trained the model",
        [OP_WORK_ROLLED_BACK] = "the last edit's rollout halted, and the job was rolled back",
    };
    if (record->edit.halt[0] != 0) {
        return halts[record->edit.work];
    }
    if (record->edit.is_pending && record->edit.work == OP_WORK_MERGED) {
        return "the last edit's rollout did not finish, so both templates trained the model";
    }
    return record->edit.is_pending
               ? "the last edit's rollout did not finish, so the previous template trained all or part of the model"
               : NULL;
}

void op_job_record_reopen(struct op_job_record *record, struct op_budget budget, int64_t generation)
{
    record->job.reopened = (uint64_t)generation;
    record->job.trained_budget = budget;
    record->attempt = (struct op_for_attempt){0};
    record->edit.last = (struct op_errors){0};
}

void op_job_record_restrict(const struct op_job_record *record, struct op_wanted *wanted, struct op_progress *progress)
{
    const struct op_for_job *job = &record->job;
    bool is_held = job->setup.stage == OP_SETUP_HELD;
    if (!is_held && job->setup.stage != OP_SETUP_REPLACING) {
        return;
    }
    wanted->setup_wait =
        is_held ? "the syncers cannot hold the model" : "replacing the first syncers and their claims by larger ones";
    /* A learner's pod names all shards, so none of the first ones may meet the new syncers. */
    if (is_held || job->shards != 0 || job->fragments != 0) {
        wanted->withdraws_all = wanted->stops_syncers = true;
        *progress = (struct op_progress){.result = -1}; /* There is nothing to store or upload. */
    }
}

static bool is_raised(uint64_t before, uint64_t now)
{
    return before != 0 && (now == 0 || now > before);
}

bool op_job_record_resumes(const struct op_job_record *record, const struct op_resumption *job)
{
    if (job->phase == OP_JOB_FAILED) {
        return job->is_edited;
    }
    const struct op_budget *before = &record->job.trained_budget;
    bool has_more = is_raised(before->tokens, job->budget.tokens) || is_raised(before->rounds, job->budget.rounds);
    /* A site cannot see that the inviting job's budget was raised, so it resumes as a stopped job does. */
    bool may_have_work = job->phase == OP_JOB_STOPPED || job->is_guest;
    return job->is_valid && (may_have_work ? job->is_edited && (has_more || job->is_suspended) : has_more);
}
