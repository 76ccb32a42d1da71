/* What a job's conditions and its status say, from the facts that the controller has gathered (conditions.h). */
#include "operator/reconcile/conditions.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/merged_share.h"
#include "common/text/json.h"
#include "common/text/time_text.h"

#define FAILURES_TO_REPORT 2
#define FLAW_BYTES_MIN 96 /* A long flaw leaves so much of a message to each later one. */

static const char *const truths[] = {"Unknown", "False", "True"};

static enum op_truth truth_of(const char *text)
{
    for (size_t i = 0; i < DL_COUNT_OF(truths); i++) {
        if (strcmp(text, truths[i]) == 0) {
            return (enum op_truth)i;
        }
    }
    return OP_UNKNOWN;
}

void op_conditions_read(const cJSON *status, struct op_conditions *out)
{
    *out = (struct op_conditions){0};
    const cJSON *list = cJSON_IsObject(status) ? cJSON_GetObjectItemCaseSensitive(status, "conditions") : NULL, *item;
    cJSON_ArrayForEach(item, list)
    {
        const char *type = dl_json_text(item, "type", "");
        for (int i = 0; i < DL_CONDITION_COUNT; i++) {
            struct op_condition *condition = &out->items[i];
            if (strcmp(type, dl_condition_names[i]) != 0) {
                continue;
            }
            condition->status = truth_of(dl_json_text(item, "status", ""));
            condition->since_ns = dl_time_or_zero(dl_json_text(item, "lastTransitionTime", ""));
            snprintf(condition->reason, sizeof condition->reason, "%s", dl_json_text(item, "reason", ""));
            snprintf(condition->message, sizeof condition->message, "%s", dl_json_text(item, "message", ""));
        }
    }
}

/* --- what is the case --- */

enum op_job_phase op_facts_phase(const struct op_facts *facts)
{
    enum op_job_phase phase = facts->plan->phase;
    return phase == OP_JOB_SUSPENDED && facts->active > 0 ? OP_JOB_SUSPENDING : phase;
}

static bool is_running(enum op_job_phase phase)
{
    return phase == OP_JOB_PENDING || phase == OP_JOB_RUNNING || phase == OP_JOB_FINISHING;
}

static bool has_problem(const struct op_facts *facts)
{
    return facts->problem != NULL && facts->problem->kind != OP_PROBLEM_NONE;
}

/* Whether the job has a problem although it is meant to train. That includes a guest that waits for its home. */
static bool is_hindered(const struct op_facts *facts, enum op_job_phase phase)
{
    bool awaits_syncer = phase == OP_JOB_SUSPENDING && facts->lacks_syncer;
    return has_problem(facts) &&
           (is_running(phase) || awaits_syncer || (facts->wanted->keeps_syncers && !op_job_is_over(phase)));
}

static bool has_quorum(const struct op_facts *facts)
{
    return facts->view != NULL && facts->view->quorum_have >= facts->view->quorum_need;
}

/* The syncers report that training does not reach the model. */
static bool loses_work(const struct op_facts *facts)
{
    return facts->view != NULL && facts->view->degraded[0] != 0;
}

static bool has_stopped_merging(const struct op_facts *facts)
{
    return loses_work(facts) && strcmp(facts->view->degraded, DL_DEGRADED_STALLED) == 0;
}

static bool gets_worse(const struct op_facts *facts)
{
    return loses_work(facts) && strcmp(facts->view->degraded, DL_DEGRADED_WORSE) == 0;
}

/* A warning, and the command that follows its advice. */
static const char *with_rollback(const struct op_facts *facts, const char *warning, const char *checkpoint,
                                 char out[OP_CONDITION_MESSAGE_MAX])
{
    char command[OP_CONDITION_MESSAGE_MAX - 100] = "";
    if (checkpoint[0] != 0 && facts->namespace != NULL) {
        snprintf(command, sizeof command, ": kubectl diloco rollback ddj/%.63s -n %.63s --checkpoint %s", facts->job,
                 facts->namespace, checkpoint);
    }
    size_t length = (size_t)snprintf(out, OP_CONDITION_MESSAGE_MAX, "%.*s",
                                     (int)(OP_CONDITION_MESSAGE_MAX - 1 - strlen(command)), warning);
    memcpy(out + length, command, strlen(command) + 1);
    return out;
}

static const char *advice_of(const struct op_facts *facts, char out[OP_CONDITION_MESSAGE_MAX])
{
    return with_rollback(facts, facts->view->warning, facts->view->roll_back_to, out);
}

/* What the syncers last found wrong with the model. They may be gone by now. */
static struct op_problem known_harm(const struct op_facts *facts)
{
    struct op_problem harm = {.kind =
                                  facts->flaws != NULL ? op_problem_kind_of(facts->flaws->reason) : OP_PROBLEM_NONE};
    if (harm.kind != OP_PROBLEM_NONE) {
        (void)with_rollback(facts, facts->flaws->warning, facts->flaws->roll_back_to, harm.message);
    }
    return harm;
}

static const char *describe_failure(const struct op_facts *facts, char out[OP_CONDITION_MESSAGE_MAX])
{
    /* A syncer may exit before its last status is read. */
    const char *error = facts->syncer_error != NULL && facts->syncer_error[0] != 0
                            ? facts->syncer_error
                            : "a syncer ended the job because the training did not reach the model";
    error = has_stopped_merging(facts) ? facts->view->warning : error;
    bool lacks_shard = strstr(error, DL_WARNING_SHARD_WAS_DOWN) != NULL; /* That also explains a worse model. */
    if (gets_worse(facts) && !lacks_shard) {
        return advice_of(facts, out);
    }
    const char *checkpoint = facts->flaws != NULL ? facts->flaws->whole_checkpoint : "";
    if (!lacks_shard || checkpoint[0] == 0) {
        return error;
    }
    char text[OP_CONDITION_MESSAGE_MAX];
    snprintf(text, sizeof text, "%.600s; all shards have checkpoint %s", error, checkpoint);
    return with_rollback(facts, text, checkpoint, out);
}

uint32_t op_facts_list_flaws(const struct op_facts *facts, char out[OP_FACTS_FLAWS_MAX][OP_CONDITION_MESSAGE_MAX])
{
    const struct op_plan *plan = facts->plan;
    const struct op_problem harm = known_harm(facts);
    uint32_t count = 0;
    /* At its end, each shard checks that it has merged the training. */
    bool is_judged = plan->reason == OP_REASON_SYNCER_FAILED ||
                     (strstr(harm.message, DL_WARNING_STALLED) != NULL && plan->phase == OP_JOB_SUCCEEDED);
    if (harm.kind != OP_PROBLEM_NONE && !is_judged) {
        memcpy(out[count++], harm.message, OP_CONDITION_MESSAGE_MAX);
    }
    if (plan->absent_shards != 0 && (plan->phase == OP_JOB_STOPPED || plan->reason == OP_REASON_DEADLINE_EXCEEDED)) {
        const char *checkpoint = facts->flaws != NULL ? facts->flaws->whole_checkpoint : "";
        snprintf(out[count++], OP_CONDITION_MESSAGE_MAX,
                 "syncer %d was away at the end, so its part of the model may lack the training since it left%s%s",
                 __builtin_ctzll(plan->absent_shards), checkpoint[0] != 0 ? "; all shards have checkpoint " : "",
                 checkpoint);
    }
    if ((plan->phase == OP_JOB_SUCCEEDED || plan->reason == OP_REASON_SCRIPT_FAILED) && plan->unfinished[0] != 0) {
        snprintf(out[count++], OP_CONDITION_MESSAGE_MAX, "%s", plan->unfinished);
    }
    if (facts->flaws != NULL && facts->flaws->missed_data[0] != 0) {
        snprintf(out[count++], OP_CONDITION_MESSAGE_MAX, "%s", facts->flaws->missed_data);
    }
    return count;
}

#define EXITED_ABSENT                                                                                                  \
    "exited with 0 without joining the job: it must create a diloco.Learner, and a wrapper must pass on its exit code"

static const char *describe_reason(const struct op_facts *facts, char out[OP_CONDITION_MESSAGE_MAX])
{
    if (facts->plan->reason == OP_REASON_NOT_JOINED) {
        snprintf(out, OP_CONDITION_MESSAGE_MAX, "the script of learner %u " EXITED_ABSENT, facts->plan->absent_id);
        return out;
    }
    return facts->plan->reason == OP_REASON_SYNCER_FAILED ? describe_failure(facts, out) : facts->plan->message;
}

/* The last message of a job also says all that is known to be wrong with its model. */
static const char *plan_message(const struct op_facts *facts, char out[OP_CONDITION_MESSAGE_MAX])
{
    char reason[OP_CONDITION_MESSAGE_MAX], flaws[OP_FACTS_FLAWS_MAX][OP_CONDITION_MESSAGE_MAX];
    uint32_t count = op_job_is_over(facts->plan->phase) ? op_facts_list_flaws(facts, flaws) : 0;
    snprintf(out, OP_CONDITION_MESSAGE_MAX, "%s", describe_reason(facts, reason));
    for (uint32_t i = 0; i < count; i++) {
        size_t used = strlen(out), reserved = (size_t)(count - 1 - i) * FLAW_BYTES_MIN + sizeof "; ";
        size_t room = OP_CONDITION_MESSAGE_MAX - DL_MIN(used + reserved, (size_t)OP_CONDITION_MESSAGE_MAX);
        snprintf(out + used, OP_CONDITION_MESSAGE_MAX - used, "; %.*s", (int)room, flaws[i]);
    }
    return out;
}

/* Fewer learners run than the job's minimum. None at all is below any minimum. */
static bool is_below_minimum(const struct op_facts *facts)
{
    return facts->plan->connected + facts->wanted->remote_learners < DL_MAX(facts->learners_min, 1u);
}

/* Returns the first pool that waits for room, or OP_POOL_NONE. */
static uint32_t find_waiting_pool(const struct op_facts *facts)
{
    for (uint32_t i = 0; i < facts->wanted->pool_count; i++) {
        if (facts->waits[i] != NULL) {
            return i;
        }
    }
    return OP_POOL_NONE;
}

/* Whether a job on a cluster may be without a quorum: it has its learners.min, and none or no room for more. */
static bool may_wait(const struct op_facts *facts)
{
    uint32_t connected = facts->plan->connected + facts->wanted->remote_learners;
    return facts->namespace != NULL && connected >= facts->learners_min &&
           (connected == 0 || find_waiting_pool(facts) != OP_POOL_NONE);
}

/* Continues a message that counts learners. */
static const char *describe_wait(const struct op_facts *facts, char out[OP_CONDITION_MESSAGE_MAX])
{
    uint32_t pool = find_waiting_pool(facts);
    out[0] = 0;
    if (pool != OP_POOL_NONE) {
        snprintf(out, OP_CONDITION_MESSAGE_MAX, "; pool %.63s waits: %.270s", facts->wanted->pools[pool].name,
                 facts->waits[pool]);
    }
    return out;
}

struct verdict {
    enum op_truth status;
    const char *reason;
    char message[OP_CONDITION_MESSAGE_MAX];
};

static struct verdict verdict(enum op_truth status, const char *reason, const char *fmt, ...) DL_PRINTF(3, 4);
static struct verdict verdict(enum op_truth status, const char *reason, const char *fmt, ...)
{
    struct verdict out = {.status = status, .reason = reason};
    va_list args;
    va_start(args, fmt);
    vsnprintf(out.message, sizeof out.message, fmt, args);
    va_end(args);
    return out;
}

static struct verdict not_running(enum op_job_phase phase, const struct op_facts *facts)
{
    return verdict(OP_FALSE, op_job_phase_name(phase), "%s", facts->plan->message);
}

static struct verdict of_ready(const struct op_facts *facts, enum op_job_phase phase)
{
    const struct op_plan *plan = facts->plan;
    if (!is_running(phase)) {
        return not_running(phase, facts);
    }
    if (plan->syncers_ready < facts->wanted->shards) {
        return verdict(OP_FALSE, "WaitingForSyncers", "%u/%u syncers ready", plan->syncers_ready,
                       facts->wanted->shards);
    }
    if (is_below_minimum(facts)) {
        return verdict(OP_FALSE, "WaitingForLearners", "%u/%u learners connected, at least %u wanted", plan->connected,
                       plan->desired, DL_MAX(facts->learners_min, 1u));
    }
    if (facts->lacks_weights || (facts->view != NULL && facts->view->phase == DL_STATUS_SEEDING)) {
        return verdict(OP_FALSE, "WaitingForWeights", "a syncer has no weights yet, so nothing is merged");
    }
    return verdict(OP_TRUE, "Training", "%u/%u learners connected", plan->connected, plan->desired);
}

static struct verdict of_progressing(const struct op_facts *facts, enum op_job_phase phase)
{
    const struct dl_job_status *view = facts->view;
    if (!is_running(phase)) {
        return not_running(phase, facts);
    }
    if (phase == OP_JOB_FINISHING) {
        return verdict(OP_TRUE, "Finishing", "%s", facts->plan->message);
    }
    if (facts->plan->absent_shards != 0 && !has_problem(facts)) {
        return verdict(OP_FALSE, "WaitingForSyncers", "%s", facts->plan->message);
    }
    if (view == NULL || facts->plan->absent_shards != 0) {
        return has_problem(facts)
                   ? verdict(OP_FALSE, op_problem_reason(facts->problem->kind), "%s", facts->problem->message)
                   : verdict(OP_TRUE, "Starting", "%s", facts->plan->message);
    }
    if (!has_quorum(facts)) {
        return verdict(OP_FALSE, "WaitingForQuorum", "%u/%u learners", view->quorum_have, view->quorum_need);
    }
    if (has_stopped_merging(facts)) {
        return verdict(OP_FALSE, DL_DEGRADED_STALLED, "%s", view->warning);
    }
    bool is_training = view->phase >= DL_STATUS_WARMUP;
    return verdict(OP_TRUE, dl_status_phase_name(view->phase), "%s", is_training ? "rounds are merged" : view->message);
}

/* The problem may be the same warning without its command, followed by further problems. */
static void add_what_else(struct op_problem *shown, const struct op_problem *problem)
{
    const char *rest = strstr(problem->message, OP_PROBLEM_ALSO);
    if (!op_problem_append(shown, problem) && rest != NULL) {
        size_t used = strlen(shown->message);
        snprintf(shown->message + used, sizeof shown->message - used, "%s", rest);
    }
}

static struct verdict of_degraded(const struct op_facts *facts, enum op_job_phase phase)
{
    const struct op_plan *plan = facts->plan;
    char advice[OP_CONDITION_MESSAGE_MAX];
    if (phase == OP_JOB_RUNNING && gets_worse(facts) && plan->syncers_ready == facts->wanted->shards) {
        struct op_problem worse;
        op_problem_set(&worse, OP_PROBLEM_MODEL_GETS_WORSE, "%s", advice_of(facts, advice));
        if (has_problem(facts)) {
            add_what_else(&worse, facts->problem);
        }
        return verdict(OP_TRUE, DL_DEGRADED_WORSE, "%s", worse.message);
    }
    if (is_hindered(facts, phase)) {
        return verdict(OP_TRUE, op_problem_reason(facts->problem->kind), "%s", facts->problem->message);
    }
    if (phase == OP_JOB_SUSPENDING || phase == OP_JOB_SUSPENDED) {
        struct op_problem known = known_harm(facts), halt = {0};
        if (facts->halt != NULL && facts->halt[0] != 0) {
            op_problem_set(&halt, OP_PROBLEM_ROLLOUT_HALTED, "%s", facts->halt);
        }
        (void)op_problem_append(&known, &halt);
        if (known.kind != OP_PROBLEM_NONE) {
            return verdict(OP_TRUE, op_problem_reason(known.kind), "%s", known.message);
        }
    }
    if (!is_running(phase)) {
        return verdict(OP_FALSE, op_job_phase_name(phase), "nothing has to run");
    }
    if (phase == OP_JOB_FINISHING) {
        return verdict(OP_FALSE, "Finishing", "%s", plan->message);
    }
    bool is_ending = facts->view != NULL && facts->view->phase >= DL_STATUS_FINISHING; /* So learners leave. */
    if (plan->is_waiting) {
        return verdict(OP_TRUE, "SyncersNotReady", "%s", plan->message);
    }
    if (plan->syncers_ready < facts->wanted->shards) {
        return verdict(OP_TRUE, "SyncersNotReady", "%u/%u syncers ready", plan->syncers_ready, facts->wanted->shards);
    }
    if (plan->absence == OP_ABSENCE_EXITS) {
        return verdict(OP_TRUE, op_reason_name(OP_REASON_NOT_JOINED), "the script of learner %u " EXITED_ABSENT,
                       plan->absent_id);
    }
    if (plan->absence == OP_ABSENCE_RUNS) {
        return verdict(OP_TRUE, op_reason_name(OP_REASON_NOT_JOINED),
                       "learner %u has run for minutes without joining the job: it is slow or blocked before "
                       "diloco.Learner, or cannot reach the syncers (see diloco logs)",
                       plan->absent_id);
    }
    bool lacks_quorum = facts->view != NULL && !has_quorum(facts) && !is_ending, waits = may_wait(facts);
    if (lacks_quorum && !waits) {
        return verdict(OP_TRUE, "WaitingForQuorum", "%u/%u learners", facts->view->quorum_have,
                       facts->view->quorum_need);
    }
    if (is_below_minimum(facts) && !is_ending && !waits) {
        return verdict(OP_TRUE, "BelowMinimum", "%u learners connected, learners.min is %u",
                       plan->connected + facts->wanted->remote_learners, facts->learners_min);
    }
    if (loses_work(facts)) {
        return verdict(OP_TRUE, op_problem_reason(op_problem_kind_of_degraded(facts->view->degraded)), "%s",
                       facts->view->warning);
    }
    const char *failure = facts->last_failure != NULL ? facts->last_failure : "";
    const char *lead = failure[0] != 0 ? "; the job's last failure: " : "";
    if (plan->given_up > 0) {
        return verdict(OP_TRUE, "LearnersGivenUp", "%u not started again, such as learner %u (%s)%s%s", plan->given_up,
                       plan->given_up_id, op_reason_name(plan->given_up_reason), lead, failure);
    }
    if (plan->failures >= FAILURES_TO_REPORT) {
        return verdict(OP_TRUE, "RepeatedFailures", "learner %u has failed %u times%s%s", plan->failing_id,
                       plan->failures, lead, failure);
    }
    if (plan->is_evaluator_given_up) {
        return verdict(OP_TRUE, op_reason_name(OP_REASON_EVALUATOR_FAILED),
                       "training continues without a validation loss: %s",
                       facts->evaluator_failure != NULL ? facts->evaluator_failure : "the evaluator was given up");
    }
    if (facts->crossing != NULL && facts->crossing->kind != OP_PROBLEM_NONE) {
        return verdict(OP_TRUE, op_problem_reason(facts->crossing->kind), "%s", facts->crossing->message);
    }
    if (waits && (lacks_quorum || (is_below_minimum(facts) && !is_ending))) {
        return verdict(OP_FALSE, OP_REASON_WAITS_FOR_ROOM, "%u/%u learners connected%s", plan->connected, plan->desired,
                       describe_wait(facts, advice));
    }
    if (facts->evaluator_wait != NULL) {
        return verdict(OP_FALSE, OP_REASON_WAITS_FOR_ROOM, "%u/%u learners connected; the evaluator waits: %s",
                       plan->connected, plan->desired, facts->evaluator_wait);
    }
    return verdict(OP_FALSE, "AsWanted", "%u/%u learners connected", plan->connected, plan->desired);
}

static struct verdict of_suspended(const struct op_facts *facts, enum op_job_phase phase)
{
    if (phase == OP_JOB_SUSPENDED) {
        return verdict(OP_TRUE, "Suspended", "%s",
                       facts->wanted->keeps_syncers ? "only the relay is left" : "no pod is left; the state is kept");
    }
    if (phase == OP_JOB_SUSPENDING) {
        return verdict(OP_FALSE, "Suspending", "%u pods are still there", facts->active);
    }
    return verdict(OP_FALSE, "NotSuspended", "suspend is %s", facts->wanted->suspend ? "true" : "false");
}

static struct verdict of_end(const struct op_facts *facts, enum op_job_phase phase, enum dl_condition which)
{
    bool is_success = phase == OP_JOB_SUCCEEDED || phase == OP_JOB_STOPPED; /* Stopped as asked is no failure. */
    if (!op_job_is_over(phase)) {
        return verdict(OP_FALSE, "NotFinished", "the job is %s", op_job_phase_name(phase));
    }
    return verdict((which == DL_CONDITION_SUCCEEDED) == is_success ? OP_TRUE : OP_FALSE,
                   op_reason_name(facts->plan->reason), "%s", plan_message(facts, (char[OP_CONDITION_MESSAGE_MAX]){0}));
}

static struct verdict judge(const struct op_facts *facts, enum op_job_phase phase, enum dl_condition which)
{
    switch (which) {
    case DL_CONDITION_READY: return of_ready(facts, phase);
    case DL_CONDITION_PROGRESSING: return of_progressing(facts, phase);
    case DL_CONDITION_DEGRADED: return of_degraded(facts, phase);
    case DL_CONDITION_SUSPENDED: return of_suspended(facts, phase);
    case DL_CONDITION_SUCCEEDED:
    case DL_CONDITION_FAILED: break;
    }
    return of_end(facts, phase, which);
}

void op_conditions_update(struct op_conditions *conditions, const struct op_facts *facts)
{
    enum op_job_phase phase = op_facts_phase(facts);
    for (int i = 0; i < DL_CONDITION_COUNT; i++) {
        struct op_condition *condition = &conditions->items[i];
        struct verdict now = judge(facts, phase, (enum dl_condition)i);
        if (condition->since_ns == 0 || condition->status != now.status) {
            condition->since_ns = facts->now_ns;
        }
        condition->status = now.status;
        snprintf(condition->reason, sizeof condition->reason, "%s", now.reason);
        snprintf(condition->message, sizeof condition->message, "%s", now.message);
    }
}

/* --- the outcome --- */

static bool is_failing(const struct op_plan *plan)
{
    return plan->phase == OP_JOB_FINISHING && plan->reason != OP_REASON_COMPLETED &&
           plan->reason != OP_REASON_STOP_REQUESTED;
}

/* Whether the trouble is a kubelet's backoff for the pod that has crashed last. A crash begins with its pod's name. */
static bool is_backoff_of(const char *crash, const struct op_outcome *outcome)
{
    char pod[OP_CONDITION_MESSAGE_MAX];
    snprintf(pod, sizeof pod, "pod %.*s: ", (int)DL_MIN(strcspn(crash, " "), sizeof pod / 2), crash);
    return strcmp(outcome->reason, op_reason_name(OP_REASON_CRASH_LOOP)) == 0 && strstr(outcome->message, pod) != NULL;
}

/* An old crash does not explain a deadline, or a learner that is evicted again and again. */
static void update_error(const struct op_facts *facts, struct op_outcome *outcome)
{
    const struct op_plan *plan = facts->plan;
    const char *error = NULL, *output = NULL;
    /* Between its crashes a learner runs for a moment, which must not hide the cause. */
    bool is_crashing = plan->crash_looping > 0 || plan->given_up > 0 || outcome->error[0] != 0 ||
                       (facts->crash != NULL && is_backoff_of(facts->crash, outcome));
    if (outcome->has_failed && (plan->reason == OP_REASON_SYNCER_FAILED || plan->reason == OP_REASON_TIMED_OUT)) {
        error = facts->syncer_error;
    } else if (outcome->has_failed
                   ? plan->reason != OP_REASON_DEADLINE_EXCEEDED && plan->reason != OP_REASON_EXPORT_FAILED
                   : outcome->is_degraded && is_crashing) {
        error = facts->crash;
        output = facts->crash_output;
    }
    op_outcome_set_error(outcome, error != NULL ? error : "", output != NULL ? output : "");
}

void op_facts_update_outcome(const struct op_facts *facts, const struct op_conditions *conditions,
                             struct op_outcome *outcome)
{
    const struct op_plan *plan = facts->plan;
    enum op_job_phase phase = op_facts_phase(facts);
    const struct op_condition *degraded = &conditions->items[DL_CONDITION_DEGRADED];
    op_outcome_set_phase(outcome, phase);
    outcome->has_failed = outcome->has_failed || is_failing(plan);
    outcome->is_degraded = degraded->status == OP_TRUE && !outcome->has_failed;
    outcome->restarts = facts->restarts;
    struct verdict why = verdict(OP_FALSE, "", "%s", "");
    if (outcome->is_degraded) {
        why = verdict(OP_TRUE, degraded->reason, "%s", degraded->message);
    } else if (phase != OP_JOB_PENDING && phase != OP_JOB_RUNNING) {
        why = verdict(OP_TRUE, op_reason_name(plan->reason), "%s",
                      plan_message(facts, (char[OP_CONDITION_MESSAGE_MAX]){0}));
    }
    snprintf(outcome->reason, sizeof outcome->reason, "%s", why.reason);
    memcpy(outcome->message, why.message, sizeof outcome->message);
    dl_text_make_plain(outcome->message, false);
    update_error(facts, outcome);
    if (facts->view != NULL) {
        op_outcome_take_status(outcome, facts->view, (uint64_t)(facts->now_ns / INT64_C(1000000000)));
    }
}

/* --- .status --- */

static void put_time(struct dl_json_out *out, const char *key, int64_t wall_ns)
{
    char text[DL_TIME_TEXT_MAX];
    dl_json_put_text(out, key, wall_ns != 0 ? dl_time_text(wall_ns, 0, text) : NULL);
}

static void put_number_text(struct dl_json_out *out, const char *key, double value, int digits)
{
    char text[32];
    snprintf(text, sizeof text, "%.*f", digits, value);
    dl_json_put_text(out, key, isfinite(value) ? text : NULL);
}

static void put_fallback(const struct op_facts *facts, uint32_t pool, struct dl_json_out *out)
{
    const char *why = facts->shortages[pool];
    char text[OP_CONDITION_MESSAGE_MAX];
    uint32_t lent = facts->plan->pools[pool].lent;
    dl_json_put_u64(out, "fallback", lent);
    if (lent > 0) {
        snprintf(text, sizeof text, "pool %s has %u of its learners: %s",
                 facts->wanted->pools[facts->wanted->pools[pool].fallback_pool].name, lent,
                 why != NULL ? why : "they return as their replacements begin to train");
        dl_json_put_text(out, "message", text);
    } else if (facts->waits[pool] != NULL) {
        snprintf(text, sizeof text, "waits: %.370s", facts->waits[pool]);
        dl_json_put_text(out, "message", text);
    }
}

static void put_learners(const struct op_facts *facts, struct dl_json_out *out)
{
    const struct op_plan *plan = facts->plan;
    dl_json_object_begin(out, "learners");
    dl_json_put_u64(out, "desired", plan->desired);
    dl_json_put_u64(out, "running", plan->running);
    dl_json_put_u64(out, "connected", plan->connected);
    dl_json_put_u64(out, "remote", facts->wanted->remote_learners);
    dl_json_put_u64(out, "outdated", plan->rollout.outdated);
    dl_json_put_u64(out, "restarts", facts->restarts);
    if (facts->last_end != NULL && facts->last_end[0] != 0) {
        dl_json_put_text(out, "lastEnd", facts->last_end);
    }
    if (facts->lost_seconds > 0) {
        dl_json_put_u64(out, "lostSeconds", (uint64_t)ceil(facts->lost_seconds));
    }
    dl_json_array_begin(out, "pools");
    for (uint32_t i = 0; i < facts->wanted->pool_count; i++) {
        dl_json_object_begin(out, NULL);
        dl_json_put_text(out, "name", facts->wanted->pools[i].name);
        dl_json_put_u64(out, "desired", plan->pools[i].desired);
        dl_json_put_u64(out, "running", plan->pools[i].running);
        dl_json_put_u64(out, "connected", plan->pools[i].connected);
        dl_json_put_u64(out, "scavenged", plan->pools[i].scavenged);
        dl_json_put_u64(out, "pods", plan->pools[i].size);
        dl_json_put_u64(out, "shrunk", plan->pools[i].shrunk);
        put_fallback(facts, i, out);
        dl_json_object_end(out);
    }
    dl_json_array_end(out);
    dl_json_object_end(out);
}

static void put_sites(const struct dl_sites *sites, struct dl_json_out *out)
{
    dl_json_array_begin(out, "sites");
    for (uint32_t i = 0; i < sites->count; i++) {
        const struct dl_site *site = &sites->items[i];
        dl_json_object_begin(out, NULL);
        dl_json_put_text(out, "name", site->name);
        dl_json_put_u64(out, "connected", site->connected);
        dl_json_put_rounded(out, "upBytesPerSecond", round(site->up_bytes_per_second));
        dl_json_put_u64(out, "bytesIn", site->bytes_in);
        dl_json_put_u64(out, "bytesOut", site->bytes_out);
        put_number_text(out, "mergedShare", dl_merged_share(site->tokens_merged, site->tokens_lost), 3);
        dl_json_object_end(out);
    }
    dl_json_array_end(out);
}

static void put_audit(const struct dl_audit *audit, struct dl_json_out *out)
{
    if (!audit->known) {
        return;
    }
    dl_json_put_text(out, "audit", audit->summary);
    dl_json_array_begin(out, "auditWarnings");
    for (int topic = 0; topic < DL_AUDIT_TOPICS; topic++) {
        if (audit->warnings[topic][0] != 0) {
            dl_json_put_text(out, NULL, audit->warnings[topic]);
        }
    }
    dl_json_array_end(out);
}

/* A null removes the member. */
static void put_unless_zero(struct dl_json_out *out, const char *key, uint32_t value)
{
    if (value != 0) {
        dl_json_put_u64(out, key, value);
    } else {
        dl_json_put_text(out, key, NULL);
    }
}

static void put_syncer(const struct op_facts *facts, struct dl_json_out *out)
{
    const struct dl_job_status *view = facts->view;
    char quorum[32];
    dl_json_object_begin(out, "syncer");
    dl_json_put_u64(out, "readyShards", facts->plan->syncers_ready);
    dl_json_put_bool(out, "started", facts->has_started_syncers);
    dl_json_put_bool(out, "sizing", facts->is_sizing);
    put_unless_zero(out, "chosenShards", facts->chosen_shards);
    put_unless_zero(out, "chosenFragments", facts->chosen_fragments);
    /* An invitation names the shards, and is stored on their volumes. */
    dl_json_put_text(out, "url", facts->is_sizing ? NULL : facts->url);
    if (view != NULL) { /* When no syncer answers, the status keeps what they said last. */
        dl_json_put_u64(out, "round", view->round);
        dl_json_put_u64(out, "step", view->step);
        dl_json_put_u64(out, "tokens", view->tokens);
        put_number_text(out, "loss", view->loss, 4);
        put_number_text(out, "validationLoss", view->validation_last.known ? view->validation_last.loss : NAN, 4);
        put_number_text(out, "goodput", view->goodput, 3);
        snprintf(quorum, sizeof quorum, "%u/%u", view->quorum_have, view->quorum_need);
        dl_json_put_text(out, "quorum", quorum);
        dl_json_put_u64(out, "billedBytesPerHour", (uint64_t)fmin(dl_sites_billed(&view->sites, true), 0x1p62));
        put_audit(&view->audit, out);
    }
    /* Without its syncer nothing is merged, so the last share would mislead. */
    bool should_merge = facts->plan->phase == OP_JOB_RUNNING || facts->plan->phase == OP_JOB_PENDING;
    if (should_merge && facts->plan->syncers_ready < facts->wanted->shards) {
        dl_json_put_text(out, "mergedShare", NULL);
    } else if (view != NULL) {
        double lost = view->tokens_lost + facts->lost_tokens;
        put_number_text(out, "mergedShare", dl_merged_share(view->tokens_merged, lost), 3);
    }
    dl_json_object_end(out);
}

static void put_conditions(const struct op_conditions *conditions, int64_t generation, struct dl_json_out *out)
{
    dl_json_array_begin(out, "conditions");
    for (int i = 0; i < DL_CONDITION_COUNT; i++) {
        const struct op_condition *condition = &conditions->items[i];
        if (condition->reason[0] == 0) { /* An earlier version has written the status, without this one. */
            continue;
        }
        dl_json_object_begin(out, NULL);
        dl_json_put_text(out, "type", dl_condition_names[i]);
        dl_json_put_text(out, "status", truths[condition->status]);
        dl_json_put_text(out, "reason", condition->reason);
        dl_json_put_text(out, "message", condition->message);
        put_time(out, "lastTransitionTime", condition->since_ns);
        dl_json_put_i64(out, "observedGeneration", generation);
        dl_json_object_end(out);
    }
    dl_json_array_end(out);
}

static void put_message(const struct op_facts *facts, struct dl_json_out *out)
{
    enum op_job_phase phase = op_facts_phase(facts);
    char text[OP_CONDITION_MESSAGE_MAX];
    if (is_hindered(facts, phase) && facts->plan->is_waiting) {
        snprintf(text, sizeof text, "%.40s: %.*s; %s", op_problem_reason(facts->problem->kind),
                 OP_CONDITION_MESSAGE_MAX - 64 - OP_PLAN_TEXT_MAX, facts->problem->message, facts->plan->message);
    } else if (is_hindered(facts, phase)) {
        snprintf(text, sizeof text, "%.40s: %.*s", op_problem_reason(facts->problem->kind),
                 OP_CONDITION_MESSAGE_MAX - 64, facts->problem->message);
    } else if (phase == OP_JOB_RUNNING && facts->view != NULL && !has_quorum(facts)) {
        snprintf(text, sizeof text, "WaitingForQuorum %u/%u learners%.340s", facts->view->quorum_have,
                 facts->view->quorum_need, describe_wait(facts, (char[OP_CONDITION_MESSAGE_MAX]){0}));
    } else if (phase == OP_JOB_SUSPENDING) {
        snprintf(text, sizeof text, "%u pods are still there", facts->active);
    } else if (phase == OP_JOB_RUNNING && loses_work(facts)) {
        snprintf(text, sizeof text, "%.320s", facts->view->warning);
    } else {
        snprintf(text, sizeof text, "%s", plan_message(facts, (char[OP_CONDITION_MESSAGE_MAX]){0}));
    }
    dl_json_put_text(out, "message", text);
}

enum dl_rc op_status_patch(const struct op_facts *facts, const struct op_conditions *conditions, const char *job_uid,
                           char **out, struct dl_err *err)
{
    struct dl_json_out json;
    char selector[160];
    op_learner_selector(facts->job, selector, sizeof selector);
    dl_json_out_init(&json);
    dl_json_object_begin(&json, NULL);
    dl_json_object_begin(&json, "metadata");
    dl_json_put_text(&json, "uid", job_uid);
    dl_json_object_end(&json);
    dl_json_object_begin(&json, "status");
    dl_json_put_text(&json, "phase", op_job_phase_name(op_facts_phase(facts)));
    put_message(facts, &json);
    dl_json_put_i64(&json, "observedGeneration", facts->generation);
    put_time(&json, "startTime", facts->started_ns);
    put_time(&json, "completionTime", facts->completed_ns);
    dl_json_put_text(&json, "selector", selector);
    dl_json_put_u64(&json, "active", facts->active);
    if (facts->saved_state != NULL) {
        dl_json_put_text(&json, "controllerState", facts->saved_state);
    }
    put_learners(facts, &json);
    if (facts->view != NULL) {
        put_sites(&facts->view->sites, &json);
    }
    put_syncer(facts, &json);
    if (facts->outcome != NULL) {
        op_outcome_put(facts->outcome, "outcome", &json);
    }
    put_conditions(conditions, facts->generation, &json);
    dl_json_object_end(&json);
    dl_json_object_end(&json);
    char *text = dl_json_finish(&json);
    if (text == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the status of job %s", facts->job);
    }
    *out = text;
    return DL_OK;
}

char *op_status_patch_generation(const struct op_conditions *conditions, int64_t generation,
                                 const char *resource_version)
{
    struct dl_json_out json;
    dl_json_out_init(&json);
    dl_json_object_begin(&json, NULL);
    dl_json_object_begin(&json, "metadata");
    dl_json_put_text(&json, "resourceVersion", resource_version);
    dl_json_object_end(&json);
    dl_json_object_begin(&json, "status");
    dl_json_put_i64(&json, "observedGeneration", generation);
    put_conditions(conditions, generation, &json);
    dl_json_object_end(&json);
    dl_json_object_end(&json);
    return dl_json_finish(&json);
}
