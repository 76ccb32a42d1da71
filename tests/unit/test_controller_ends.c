/* Ends a learner again and again for each reason that the kubelet gives, before and after its first step, and checks
 * what an owner finds who looks later. The real controller runs in virtual time; SIM_SEED=1 tells the story. */
#include "common/merged_share.h"
#include "operator/reconcile/end_reasons.h"
#include "operator/reconcile/outcome.h"
#include "tests/unit/unit.h"
#include "tests/unit/virtual_cloud.h"

#define ENDS 5

enum form { /* Where the reason appears. */
            IN_STATUS,
            IN_CONDITION,
            IN_EVENT,     /* The learner exits with 0 on SIGTERM, and the pod shows no more than that. */
            IN_CONTAINER, /* The kubelet restarts it in place, with a backoff of its own. */
};
enum fault { NOBODYS, NODES_IF_EARLY, THE_NODES, ITS_OWN, EITHERS };

static const struct row {
    enum form form;
    enum fault fault;
    const char *reason, *message;
    int code;
} rows[] = {
    {IN_STATUS, ITS_OWN, "Evicted", "Pod ephemeral local storage usage exceeds the total limit of containers 1Gi.",
     137},
    {IN_STATUS, ITS_OWN, "Evicted", "Container learner exceeded its local ephemeral storage limit 1Gi.", 0},
    {IN_EVENT, ITS_OWN, "Evicted", "Usage of EmptyDir volume cache exceeds the limit 1Gi.", 0},
    {IN_STATUS, THE_NODES, "Evicted", "The node was low on resource: memory.", 137},
    {IN_CONDITION, THE_NODES, "TerminationByKubelet", "The node was low on resource: ephemeral-storage.", 0},
    {IN_STATUS, THE_NODES, "Evicted", "Pod was rejected: The node had condition: [DiskPressure].", 137},
    {IN_STATUS, THE_NODES, "TopologyAffinityError", "Pod was rejected: no NUMA node fits", 137},
    {IN_STATUS, THE_NODES, "OutOfnvidia.com/gpu", "Pod was rejected: no GPU is free", 137},
    {IN_STATUS, THE_NODES, "NodeAffinity", "", 137},
    {IN_STATUS, THE_NODES, "UnexpectedAdmissionError", "", 137},
    {IN_STATUS, THE_NODES, "OutOfcpu", "", 137},
    {IN_STATUS, THE_NODES, "OutOfmemory", "", 137},
    {IN_STATUS, THE_NODES, "OutOfpods", "", 137},
    {IN_STATUS, THE_NODES, "OutOfephemeral-storage", "", 137},
    {IN_STATUS, NODES_IF_EARLY, "DeadlineExceeded", "Pod was active on the node longer than the specified deadline",
     143},
    {IN_STATUS, NOBODYS, "Terminated", "Pod was terminated in response to imminent node shutdown.", 137},
    {IN_CONDITION, NOBODYS, "TerminationByKubelet", "Pod was terminated in response to imminent node shutdown.", 0},
    {IN_STATUS, NOBODYS, "Preempting", "", 137},
    {IN_STATUS, NOBODYS, "Preempted", "", 137},
    {IN_STATUS, NOBODYS, "NodeLost", "", 137},
    {IN_STATUS, NOBODYS, "NodeShutdown", "", 137},
    {IN_STATUS, NOBODYS, "Shutdown", "", 137},
    {IN_CONDITION, NOBODYS, "EvictionByEvictionAPI", "", 143},
    {IN_CONDITION, NOBODYS, "DeletionByTaintManager", "", 143},
    {IN_CONDITION, NOBODYS, "DeletionByDeviceTaintManager", "", 143},
    {IN_CONDITION, NOBODYS, "PreemptionByScheduler", "", 143},
    {IN_CONDITION, NOBODYS, "PreemptionByKubeScheduler", "", 143},
    {IN_CONDITION, NOBODYS, "DeletionByPodGC", "", 143},
    {IN_CONTAINER, ITS_OWN, "OOMKilled", "", 137},
    {IN_CONTAINER, EITHERS, "Error", "KeyError: labels", 1},
    {IN_CONTAINER, EITHERS, "Error", "", 139},
    {IN_CONTAINER, EITHERS, "StartError", "executable file not found", 128},
    {IN_CONTAINER, EITHERS, "ContainerCannotRun", "exec format error", 128},
    {IN_CONTAINER, NODES_IF_EARLY, "Error", "Liveness probe failed", 137},
    {IN_CONTAINER, NODES_IF_EARLY, "ContainerStatusUnknown", "The container could not be located", 137},
    {IN_CONTAINER, NODES_IF_EARLY, "Unknown", "", 255},
};

static void pass(int seconds)
{
    pass_seconds(seconds);
}

static struct process *victim(void)
{
    EACH_PROCESS(it)
    {
        if (!it->is_syncer && it->learner == 1 && it->is_up && pod_of(it) != NULL) {
            return it;
        }
    }
    return NULL;
}

static void end_container(const struct row *row, struct process *process)
{
    struct object *pod = process->pod;
    bool is_probe = strstr(row->message, "probe") != NULL;
    char end[256];
    snprintf(end, sizeof end, "{'terminated':{'reason':'%s','exitCode':%d,'message':'%s'}}", row->reason, row->code,
             is_probe ? "" : row->message);
    if (is_probe) {
        record_event(pod, "kubelet", "Warning", "Unhealthy", row->message);
    }
    PATCH_WITH(pod, "{'status':{'containerStatuses':[{'restartCount':%d,'state':%s}]}}", process->restarts, end);
    pass(5);
    if (pod_of(process) == pod && !process->is_up && process->last_word != NULL) {
        start_container(pod, process);
        process->is_reported = true;
        PATCH_WITH(pod,
                   "{'status':{'containerStatuses':[{'restartCount':%d,'lastState':%s,'state':{'running':{'startedAt':'"
                   "%s'}}}]}}",
                   process->restarts, end, now_text());
    }
}

/* Returns the seconds until the learner runs again. */
static int end_victim(const struct row *row)
{
    struct process *process = victim();
    CU_ASSERT_PTR_NOT_NULL_FATAL(process);
    struct object *pod = process->pod;
    end_process(process, "");
    process->is_reported = true;
    switch (row->form) {
    case IN_STATUS: PATCH_WITH(pod, "{'status':{'reason':'%s','message':'%s'}}", row->reason, row->message); break;
    case IN_CONDITION:
        PATCH_WITH(
            pod, "{'status':{'conditions':[{'type':'DisruptionTarget','status':'True','reason':'%s','message':'%s'}]}}",
            row->reason, row->message);
        break;
    case IN_EVENT: record_event(pod, "kubelet", "Warning", row->reason, row->message); break;
    case IN_CONTAINER: end_container(row, process); break;
    }
    if (row->form != IN_CONTAINER) {
        PATCH_WITH(pod,
                   "{'status':{'phase':'%s','containerStatuses':[{'state':{'terminated':{'exitCode':%d,'finishedAt':'%"
                   "s'}}}]}}",
                   row->code == 0 && row->form != IN_STATUS ? "Succeeded" : "Failed", row->code, now_text());
    }
    int seconds = 0;
    for (; seconds < 200 && victim() == NULL; seconds++) {
        pass(1);
    }
    return seconds;
}

static void begin(void)
{
    begin_world(1, &(struct world){.shards = 1, .replicas = 2, .budget = FOR_GOOD, .join_seconds = 30});
    create_job(4, "{'name':'p'," PLAIN_TEMPLATE "}");
    WITHIN(30, victim() != NULL);
}

/* Records read only the exact numbers of dl_json_parse, which the virtual API server does not use. */
static void read_outcome(struct op_outcome *outcome)
{
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(dl_json_member(dl_json_member(job()->json, "status"), "outcome"));
    DL_AUTO_JSON cJSON *tree = NULL;
    struct dl_err err;
    CU_ASSERT_FATAL(text != NULL && dl_json_parse(text, strlen(text), &tree, &err) == DL_OK);
    op_outcome_parse(tree, outcome);
}

static void check_outcome(const struct row *row, bool is_degraded)
{
    struct op_outcome outcome = {0};
    read_outcome(&outcome);
    CU_ASSERT(outcome.restarts == ENDS && outcome.loss_count == ENDS && outcome.is_degraded == is_degraded);
    CU_ASSERT(has_condition("Degraded", is_degraded ? outcome.reason : "AsWanted", outcome.message));
    for (uint32_t i = 0; i < outcome.loss_count; i++) {
        const struct op_loss *loss = &outcome.losses[i];
        CU_ASSERT(loss->learner == 1 && loss->node[0] != 0);
        CU_ASSERT(strstr(loss->cause, row->reason) != NULL && strstr(loss->cause, row->message) != NULL);
    }
    op_outcome_release(&outcome);
}

static void check(const struct row *row, bool is_early)
{
    int waits[ENDS];
    unsigned failures = CU_get_number_of_failures();
    begin();
    for (int i = 0; i < ENDS; i++) {
        pass(is_early ? 15 : 400); /* The latter is long enough to count as healthy. */
        waits[i] = end_victim(row);
    }
    pass(10);
    stop_operator();
    start_operator();
    pass(600);

    bool is_failure = row->fault >= THE_NODES || (row->fault == NODES_IF_EARLY && is_early);
    const char *last_end = text_at(dl_json_member(job()->json, "status"), "learners", "lastEnd");
    CU_ASSERT(strstr(last_end, row->reason) != NULL && strstr(last_end, row->message) != NULL);
    CU_ASSERT_EQUAL(learners_status("restarts"), ENDS);
    CU_ASSERT_EQUAL(*recorded("NodeAvoided") > 0, is_failure && row->fault != ITS_OWN);
    if (row->form == IN_CONTAINER) {
        CU_ASSERT(*recorded("Restarted") == ENDS - 1 && *recorded("Ended") == 1);
    } else {
        CU_ASSERT_EQUAL(*recorded(row->reason), ENDS);
        CU_ASSERT(is_failure ? waits[ENDS - 1] >= waits[0] + 6 : waits[ENDS - 1] <= waits[0] + 1);
    }
    if (is_failure || row->form == IN_CONTAINER) {
        CU_ASSERT(has_condition("Degraded", "RepeatedFailures", row->reason));
        CU_ASSERT(has_condition("Degraded", "RepeatedFailures", row->message));
    } else {
        CU_ASSERT(has_condition("Degraded", "AsWanted", ""));
    }
    check_outcome(row, is_failure || row->form == IN_CONTAINER);
    if (CU_get_number_of_failures() > failures) {
        printf("%s %s its first step: %s\n", row->reason, is_early ? "before" : "after", last_end);
    }
    end_world();
}

static void test_every_end_has_a_visible_cause(void)
{
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        check(&rows[i], true);
        check(&rows[i], false);
    }
    for (size_t known = 0; known < op_end_reason_count; known++) {
        bool is_covered = false;
        for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
            is_covered = is_covered || op_end_reason_find(rows[i].reason, rows[i].message) == &op_end_reasons[known];
        }
        CU_ASSERT(is_covered);
    }
}

static void test_exceeding_a_limit_uses_up_the_crash_budget(void)
{
    begin();
    for (uint32_t i = 0; i <= op_limits_default.learner_crashes_max; i++) {
        pass(60);
        (void)end_victim(&rows[0]);
    }
    CU_ASSERT(victim() == NULL && has_condition("Degraded", "LearnersGivenUp", rows[0].message));
    WITHIN(600, victim() != NULL);
    WITHIN(3600, has_condition("Degraded", "AsWanted", ""));
    end_world();
}

static void test_different_data_is_no_failure(void)
{
    begin();
    world.warning = DL_WARNING_DISSENT;
    pass(120);
    CU_ASSERT(*recorded("LearnersDisagree") == 1 && has_condition("Degraded", "AsWanted", ""));
    end_world();
}

static void test_a_learners_warning_is_one_event_and_stays(void)
{
    struct op_outcome outcome = {0};
    begin();
    world.learner_warning = "the rate never changes";
    pass(60);
    stop_operator();
    start_operator();
    pass(60);
    world.learner_warning = NULL;
    pass(60);
    read_outcome(&outcome);
    CU_ASSERT(*recorded("LearnerWarning") == 1 && outcome.warnings.count == 1 && !outcome.is_degraded);
    op_outcome_release(&outcome);
    end_world();
}

/* A runtime that is stopped while it starts a container can exit with 2, which otherwise means a usage error. */
static void test_a_deleted_pod_hides_no_later_error(void)
{
    begin();
    pass(60);
    struct process *process = victim();
    end_process(process, "");
    process->is_reported = true;
    PATCH_WITH(process->pod,
               "{'metadata':{'deletionTimestamp':'%s'},'status':{'containerStatuses':[{'restartCount':0,'state':{"
               "'terminated':{'reason':'Error','exitCode':2}}}]}}",
               now_text());
    WITHIN(300, victim() != NULL);
    end_process(victim(), "KeyError: labels");
    pass(8);
    DL_AUTO_JSON cJSON *state = cJSON_Parse(text_at(job()->json, "status", "controllerState"));
    CU_ASSERT_PTR_NOT_NULL(strstr(dl_json_text(state, "lastError", ""), "KeyError"));
    end_world();
}

UNIT_MAIN("controller_ends", {"a deleted pod hides no later error", test_a_deleted_pod_hides_no_later_error},
          {"a learner's warning is one event and stays", test_a_learners_warning_is_one_event_and_stays},
          {"different data is no failure", test_different_data_is_no_failure},
          {"every end has a visible cause", test_every_end_has_a_visible_cause},
          {"exceeding a limit uses up the crash budget", test_exceeding_a_limit_uses_up_the_crash_budget})
