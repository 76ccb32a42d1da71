/* Records what the syncers, a remote job and ended processes report about the job's end. */
#include "cli/supervisor/outcome.h"

#include <stdio.h>
#include <unistd.h>

#include "cli/supervisor/demand.h"
#include "common/clock.h"

void op_local_outcome_init(struct op_supervisor *s, struct op_outcome *record)
{
    s->outcome->progress.result = -1;
    s->outcome->record = record;
}

void op_local_outcome_set_progress(struct op_supervisor *s, const struct op_progress *progress)
{
    s->outcome->progress = *progress;
}

void op_local_outcome_set_failure(struct op_supervisor *s, const char *text)
{
    snprintf(s->outcome->failure, sizeof s->outcome->failure, "%s", text);
}

void op_local_outcome_on_crash(struct op_supervisor *s, const struct op_crash *crash)
{
    struct op_local_outcome *outcome = s->outcome;
    if (crash->is_evaluator_script) { /* The job goes on without it. */
        snprintf(outcome->evaluator_failure, sizeof outcome->evaluator_failure, "%s", crash->text);
    } else if (crash->is_final || !outcome->is_crash_final) {
        snprintf(outcome->crash, sizeof outcome->crash, "%s", crash->text);
        snprintf(outcome->output, sizeof outcome->output, "%s", crash->output);
        outcome->is_crash_final = crash->is_final;
    }
}

void op_local_outcome_on_loss(struct op_supervisor *s, uint32_t learner, const char *cause)
{
    char host[HOST_NAME_MAX + 1] = "";
    (void)gethostname(host, sizeof host - 1);
    snprintf(s->outcome->learner_failure, sizeof s->outcome->learner_failure, "learner-%u %s", learner, cause);
    op_outcome_add_loss(s->outcome->record, learner, host, cause, (uint64_t)(dl_wall_ns() / DL_NS_PER_SECOND));
}

void op_local_outcome_on_plan(struct op_supervisor *s)
{
    s->outcome->restarts += s->plan.restarts;
    op_flaws_on_plan(&s->outcome->flaws, &s->plan);
    if (s->plan.phase == OP_JOB_RUNNING && s->plan.connected > 0) { /* The run has survived that error. */
        s->outcome->is_crash_final = false;
    }
}

void op_local_outcome_update(struct op_supervisor *s, const struct dl_job_status *status)
{
    struct op_local_outcome *outcome = s->outcome;
    if (status->shards_heard > 0 && s->options->join == NULL) {
        op_flaws_follow(&outcome->flaws, status);
    }
    bool is_heard =
        status->shards_heard > 0 && (status->phase != DL_STATUS_UNREACHABLE || op_job_is_over(s->plan.phase));
    struct op_wanted wanted = s->demand->wanted;
    wanted.remote_learners = s->options->join == NULL ? status->remote : 0;
    struct op_problem problem = {0};
    if (s->plan.crash_looping > 0 && outcome->crash[0] != 0) {
        op_problem_set(&problem, OP_PROBLEM_CRASH_LOOP, "%s", outcome->crash);
    } else if (is_heard) {
        op_problem_of_warning(status->warning_code, status->warning, &problem);
    }
    const struct op_facts facts = {
        .job = s->spec->name,
        .wanted = &wanted,
        .plan = &s->plan,
        .view = is_heard ? status : NULL,
        .problem = &problem,
        .flaws = &outcome->flaws,
        .restarts = outcome->restarts,
        .last_failure = outcome->learner_failure,
        .evaluator_failure = outcome->evaluator_failure[0] != 0 ? outcome->evaluator_failure : NULL,
        .crash = outcome->crash,
        .crash_output = outcome->output,
        .syncer_error = outcome->failure,
        .learners_min = s->options->join == NULL ? s->spec->learners.min : 0,
        .now_ns = dl_wall_ns(),
    };
    struct op_conditions conditions = {0};
    op_conditions_update(&conditions, &facts);
    op_facts_update_outcome(&facts, &conditions, outcome->record);
    outcome->flaw_count = op_job_is_over(s->plan.phase) ? op_facts_list_flaws(&facts, outcome->flaw_texts) : 0;
}
