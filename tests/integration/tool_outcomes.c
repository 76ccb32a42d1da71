/* Prints the status that the operator writes for each way in which a job ends or degrades, as one merge patch per line.
 * The arguments are further problems, by their reasons. test_views.py serves the results to every command. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/merged_share.h"
#include "operator/reconcile/conditions.h"

#define CRASH "pod mine-1-learner-0-3 ended with exit code 1: KeyError: '<b>labels</b>'"
#define TRACEBACK "  File \"train.py\", line 7, in <module>\n    batch[\"labels\"]\nKeyError: '<b>labels</b>'\n"

struct scene {
    struct op_wanted wanted;
    struct op_plan plan;
    struct dl_job_status view;
    struct op_problem problem;
    struct op_facts facts;
};

/* Returns Running for a reason that explains only a change of pods. A new reason does not compile until it is here. */
static enum op_job_phase phase_of(enum op_reason reason)
{
    switch (reason) {
    case OP_REASON_COMPLETED: return OP_JOB_SUCCEEDED;
    case OP_REASON_STOP_REQUESTED: return OP_JOB_STOPPED;
    case OP_REASON_SUSPENDED: return OP_JOB_SUSPENDED;
    case OP_REASON_DEADLINE_EXCEEDED:
    case OP_REASON_TIMED_OUT:
    case OP_REASON_SYNCER_FAILED:
    case OP_REASON_BAD_INPUT:
    case OP_REASON_REFUSED:
    case OP_REASON_CRASH_LOOP:
    case OP_REASON_EVALUATOR_FAILED:
    case OP_REASON_SCRIPT_FAILED:
    case OP_REASON_EXPORT_FAILED:
    case OP_REASON_NOT_JOINED: return OP_JOB_FAILED;
    case OP_REASON_NONE:
    case OP_REASON_WANTED:
    case OP_REASON_REPLACEMENT:
    case OP_REASON_SCALE_DOWN:
    case OP_REASON_UNSCHEDULABLE:
    case OP_REASON_NODE_LOST:
    case OP_REASON_GANG_BROKEN:
    case OP_REASON_WAITING:
    case OP_REASON_TEMPLATE_CHANGED:
    case OP_REASON_SYNCER_NEEDS_QUOTA:
    case OP_REASON_LEARNER_NEEDS_ROOM:
    case OP_REASON_EVALUATOR_NEEDS_ROOM:
    case OP_REASON_OTHER_JOB_NEEDS_QUOTA:
    case OP_REASON_IMAGE_DIFFERS:
    case OP_REASON_OTHER_POD_NEEDS_DEVICES:
    case OP_REASON_GPU_BROKEN:
    case OP_REASON_CLAIM_OVER_QUOTA:
    case OP_REASON_NOTHING_TO_EVALUATE:
    case OP_REASON_SYNCER_AWAY:
    case OP_REASON_RESIZE:
    case OP_REASON_NODE_TERMINATING:
    case OP_REASON_COUNT: break;
    }
    return OP_JOB_RUNNING;
}

/* Begins a job whose four learners train, after one of them has crashed and another was evicted. */
static struct scene *begin(void)
{
    static struct scene s;
    s = (struct scene){
        .wanted.shards = 1,
        .plan = {.phase = OP_JOB_RUNNING, .desired = 4, .running = 4, .connected = 4, .syncers_ready = 1}};
    dl_status_init(&s.view);
    s.view.phase = DL_STATUS_TRAINING;
    s.view.quorum_have = 4;
    s.view.quorum_need = 2;
    s.facts = (struct op_facts){.job = "mine-1",
                                .namespace = "one",
                                .wanted = &s.wanted,
                                .plan = &s.plan,
                                .view = &s.view,
                                .problem = &s.problem,
                                .restarts = 2,
                                .crash = CRASH,
                                .crash_output = TRACEBACK,
                                .syncer_error = "no learner came for 600 s",
                                .learners_min = 2,
                                .generation = 1,
                                .now_ns = dl_wall_ns()};
    return &s;
}

static void print(struct scene *s)
{
    struct op_conditions conditions = {0};
    struct op_outcome outcome = {0};
    struct dl_err err;
    DL_AUTO_FREE char *patch = NULL;
    uint64_t now = (uint64_t)(s->facts.now_ns / DL_NS_PER_SECOND);
    const struct dl_warning own = dl_warning_of("", "the learning rate never changes", now, false);
    const struct dl_warning foreign = dl_warning_of("north", "\033[2J<i>run</i> `this`", now, false);
    op_outcome_add_warning(&outcome, &own);
    op_outcome_add_warning(&outcome, &foreign);
    op_outcome_add_loss(&outcome, 0, "node-a", "exit code 1: KeyError: '<b>labels</b>'", now - 60);
    op_outcome_add_loss(&outcome, 3, "node-b", "Evicted: The node was low on resource: memory.", now);
    op_conditions_update(&conditions, &s->facts);
    op_facts_update_outcome(&s->facts, &conditions, &outcome);
    s->facts.outcome = &outcome;
    if (op_status_patch(&s->facts, &conditions, "uid", &patch, &err) != DL_OK) {
        fprintf(stderr, "%s\n", err.text);
        exit(1);
    }
    puts(patch);
    s->facts.outcome = NULL;
    op_outcome_release(&outcome);
}

static void print_ends(void)
{
    for (int reason = 0; reason < OP_REASON_COUNT; reason++) {
        struct scene *s = begin();
        s->plan.reason = (enum op_reason)reason;
        s->plan.phase = phase_of(s->plan.reason);
        snprintf(s->plan.message, sizeof s->plan.message, "%s", op_reason_name(s->plan.reason));
        if (s->plan.phase != OP_JOB_RUNNING) {
            print(s);
        }
    }
}

static void print_troubles(void)
{
    static const char *const of_syncers[] = {DL_DEGRADED_LOW_SHARE, DL_DEGRADED_STALLED, DL_DEGRADED_WORSE,
                                             DL_DEGRADED_DISK, DL_DEGRADED_CPU};
    struct scene *s;
    for (size_t i = 0; i < DL_COUNT_OF(of_syncers); i++) {
        s = begin();
        snprintf(s->view.degraded, sizeof s->view.degraded, "%s", of_syncers[i]);
        snprintf(s->view.warning, sizeof s->view.warning, "the syncers say why");
        print(s);
    }
    (s = begin())->plan.syncers_ready = 0;
    print(s);
    (s = begin())->plan.absence = OP_ABSENCE_RUNS;
    print(s);
    (s = begin())->view.quorum_have = 1;
    print(s);
    (s = begin())->plan.connected = 1;
    print(s);
    (s = begin())->plan.given_up = 1;
    s->plan.given_up_reason = OP_REASON_CRASH_LOOP;
    print(s);
    (s = begin())->plan.failures = 2;
    print(s);
    (s = begin())->plan.is_evaluator_given_up = true;
    print(s);
}

int main(int argc, char **argv)
{
    print_ends();
    print_troubles();
    for (int i = 1; i < argc; i++) {
        struct scene *s = begin();
        op_problem_set(&s->problem, op_problem_kind_of(argv[i]), "the operator says why");
        if (s->problem.kind != OP_PROBLEM_NONE) { /* The others follow from a plan, and are among the troubles. */
            print(s);
        }
    }
    return 0;
}
