/* Tests the operator's controller in the virtual cluster: jobs become pods and end, refusals are told, losses
 * replaced, and a second operator takes over. */
#include "tests/unit/virtual_staged.h"

static void test_job_from_apply_to_its_end(void)
{
    begin_stage();
    put_job("\"ttlSecondsAfterFinished\":30,\"syncer\":{\"shards\":1}," TWO_LEARNERS);
    UNTIL(says("phase", "Running") && count_pods("learner") == 2 && count_pods("evaluator") == 1);
    CU_ASSERT_EQUAL(count_pods("syncer"), 1);
    CU_ASSERT_EQUAL(count_requests("POST", "/pods"), 3);
    static const char *const parts[] = {
        "configmaps/demo-spec",
        "services/demo-syncer",
        SET,
        "poddisruptionbudgets/demo-syncer",
        "networkpolicies/demo-syncer",
        "persistentvolumeclaims/demo-output",
    };
    for (size_t i = 0; i < sizeof parts / sizeof parts[0]; i++) {
        UNTIL(is_there(parts[i])); /* Requests are answered in any order. */
    }
    UNTIL(count_objects(SECRETS, "demo", "") == 4); /* The syncers' secret, and a token for each other pod. */
    CU_ASSERT_EQUAL(count_requests("GET", "/secrets/demo"), 0); /* Tokens are never read. */
    UNTIL(says("Progressing", "True/Training"));
    CU_ASSERT_EQUAL(dl_json_member(dl_json_member(dl_json_member(job()->json, "status"), "syncer"), "step")->valueint,
                    50);
    stage.syncer_says = succeeded;
    pass_seconds(10); /* The end is heard of first. */
    stage.workers_leave = true;
    UNTIL(says("phase", "Succeeded"));
    CU_ASSERT(says("Succeeded", "True/Completed"));
    UNTIL(count_pods("") == 0);
    CU_ASSERT(cJSON_IsString(dl_json_member(dl_json_member(job()->json, "status"), "completionTime")));
    UNTIL(job() == NULL); /* The ttl. */
    UNTIL(!is_there(SET));
    end_stage();
}

static void test_lost_learner_is_replaced_alone(void)
{
    begin_stage();
    put_job(TWO_LEARNERS);
    UNTIL(count_pods("learner") == 2 && says("phase", "Running"));
    erase(existing(PODS "/demo-learner-0-1"));
    UNTIL(has_pod("demo-learner-0-2"));
    CU_ASSERT(has_pod("demo-learner-1-1"));
    CU_ASSERT_EQUAL(count_requests("DELETE", ""), 0);
    patch(PODS "/demo-learner-1-1",
          "{\"status\":{\"phase\":\"Failed\",\"reason\":\"Evicted\",\"containerStatuses\":[]}}");
    UNTIL(has_pod("demo-learner-1-2") && !has_pod("demo-learner-1-1"));
    CU_ASSERT(has_pod("demo-learner-0-2"));
    end_stage();
}

#define GANGS                                                                                                          \
    "\"learners\":{\"min\":1,\"max\":4,\"replicas\":2,\"pools\":[{\"name\":\"big\",\"podsPerLearner\":2,\"template\":" \
    "{"                                                                                                                \
    "\"spec\":{\"containers\":[{\"name\":\"learner\",\"image\":\"x\",\"command\":[\"torchrun\",\"train.py\"]}]}}}]}"

/* A learner of two pods that loses one gets two others; the other learner keeps its own. */
static void test_learner_of_several_pods_is_replaced_as_one(void)
{
    begin_stage();
    put_job(GANGS);
    UNTIL(count_pods("learner") == 4 && says("phase", "Running"));
    CU_ASSERT(has_pod("demo-learner-0-1-0") && has_pod("demo-learner-0-1-1"));
    UNTIL(is_there("services/demo-learner"));
    erase(existing("services/demo-learner"));
    UNTIL(is_there("services/demo-learner"));
    erase(existing(PODS "/demo-learner-0-1-1"));
    UNTIL(has_pod("demo-learner-0-2-0") && has_pod("demo-learner-0-2-1"));
    CU_ASSERT(!has_pod("demo-learner-0-1-0"));
    CU_ASSERT(has_pod("demo-learner-1-1-0") && has_pod("demo-learner-1-1-1"));
    CU_ASSERT_EQUAL(count_pods("learner"), 4);
    UNTIL(count_events("GangBroken: demo-learner-0-1-0 is asked to stop") == 1);
    CU_ASSERT(!stage.is_cut_short);
    patch(PODS "/demo-learner-1-1-1", "{\"status\":{\"phase\":\"Unknown\"}}");
    UNTIL(has_pod("demo-learner-1-2-0"));
    CU_ASSERT(stage.is_cut_short); /* The other process is stuck, waiting for the lost one. */
    CU_ASSERT_EQUAL(
        dl_json_member(dl_json_member(dl_json_member(job()->json, "status"), "learners"), "desired")->valueint, 2);
    end_stage();
}

#define SCHEDULED_BY(name)                                                                                             \
    "\"learners\":{\"min\":1,\"max\":4,\"replicas\":1,\"pools\":[{\"name\":\"big\",\"podsPerLearner\":2,\"gang\":{"    \
    "\"scheduler\":\"" name                                                                                            \
    "\",\"queue\":\"research\"},\"template\":{\"spec\":{\"containers\":[{\"name\":\"learner\","                        \
    "\"image\":\"x\",\"command\":[\"torchrun\",\"train.py\"]}]}}}]}"
#define GROUPS "podgroups"

static bool is_owned_by_pod(const char *path)
{
    const cJSON *object = existing(path)->json;
    const cJSON *owner = cJSON_GetArrayItem(dl_json_member(dl_json_member(object, "metadata"), "ownerReferences"), 0);
    const char *kind = cJSON_GetStringValue(dl_json_member(owner, "kind"));
    bool is_owned = kind != NULL && strcmp(kind, "Pod") == 0;
    return is_owned;
}

/* A scheduler gets to know the group before its pods. One that is not there is told, and waited for. */
static void test_gang_scheduler(void)
{
    begin_stage();
    refuse("POST", "/podgroups", DL_ENOTFOUND, "the server could not find the requested resource");
    put_job(SCHEDULED_BY("volcano"));
    UNTIL(says("Degraded", "True/GangSchedulerMissing"));
    CU_ASSERT_EQUAL(count_pods("learner"), 0);
    stop_refusing();
    UNTIL(count_pods("learner") == 2 && says("phase", "Running"));
    CU_ASSERT_EQUAL(count_objects(GROUPS, "", "scheduling.volcano.sh/v1beta1"), 1);
    UNTIL(is_owned_by_pod(GROUPS)); /* It goes with the pod. */
    const cJSON *group = existing(GROUPS)->json;
    CU_ASSERT_EQUAL(dl_json_member(dl_json_member(group, "spec"), "minMember")->valueint, 2);
    CU_ASSERT_STRING_EQUAL(dl_json_member(dl_json_member(group, "spec"), "queue")->valuestring, "research");
    end_stage();
}

#define VOLCANO_POOL(name, gang, more, annotations)                                                                    \
    "{\"name\":\"" name "\",\"replicas\":1,\"gang\":{\"scheduler\":\"volcano\"" gang "}," more                         \
    "\"template\":{\"metadata\":{\"annotations\":{" annotations                                                        \
    "}},\"spec\":{\"containers\":[{\"name\":\"learner\",\"image\":\"x\",\"command\":[\"x\"]}]}}}"
#define GROUP_NAME "scheduling.k8s.io/group-name"

static void put_volcano_job(void)
{
    static const char steady[] = VOLCANO_POOL("steady", ",\"queue\":\"team\"", "", "");
    static const char idle[] =
        VOLCANO_POOL("idle", "", "\"scavenge\":{\"max\":1},",
                     "\"scheduling.volcano.sh/queue-name\":\"spare\",\"volcano.sh/preemptable\":\"true\"");
    static const char own[] = VOLCANO_POOL("own", "", "", "\"" GROUP_NAME "\":\"mine\"");
    char text[1536];
    snprintf(text, sizeof text, "\"learners\":{\"replicas\":3,\"pools\":[%s,%s,%s]}", steady, idle, own);
    stop_operator();
    stage.options.render.scavenge_priority_class = "low";
    start_operator();
    put_job(text);
}

static bool group_of_pod_has(const char *pod, const char *part)
{
    char path[OP_CHILD_NAME_MAX + sizeof GROUPS];
    snprintf(path, sizeof path, GROUPS "/%s",
             text_at(dl_json_member(existing(pod)->json, "metadata"), "annotations", GROUP_NAME));
    return contains(path, part);
}

static void test_volcano_gets_a_group_for_each_learner(void)
{
    const char *steady = PODS "/demo-learner-0-1", *idle = PODS "/demo-learner-1-1";
    begin_stage();
    put_volcano_job();
    UNTIL(count_pods("learner") == 3 && count_objects(GROUPS, "", "\"kind\":\"Pod\"") == 2);
    CU_ASSERT(group_of_pod_has(steady, "\"queue\":\"team\"") && !group_of_pod_has(steady, "priorityClassName"));
    CU_ASSERT(group_of_pod_has(idle, "\"queue\":\"spare\"") && group_of_pod_has(idle, "\"priorityClassName\":\"low\""));
    CU_ASSERT(group_of_pod_has(idle, "volcano.sh/preemptable") && group_of_pod_has(idle, "\"minMember\":1"));
    CU_ASSERT(contains(PODS "/demo-learner-2-1", "\"mine\"") && count_events("PodGroupShared") == 0);

    refuse("POST", "/pods", DL_EDENIED, "exceeded quota");
    erase(existing(steady));
    UNTIL(count_requests("POST", "podgroups") >= 6 && count_objects(GROUPS, "", "") == 1);
    end_stage();
}

static void test_single_pods_run_without_the_right_to_create_groups(void)
{
    for (int i = 0; i < 2; i++) {
        begin_stage();
        refuse("POST", "/podgroups", i == 0 ? DL_EDENIED : DL_ENOTFOUND, "podgroups is forbidden");
        put_volcano_job();
        UNTIL(count_pods("learner") == 3 && says("phase", "Running") && count_events("PodGroupShared") > 0);
        CU_ASSERT(count_objects(PODS, "", GROUP_NAME) == 1 && !contains(JOB, "podgroups"));
        end_stage();
    }
}

/* Kubernetes' own PodGroups have changed their version, and a cluster has one of them only. */
static void test_older_version_of_pod_groups(void)
{
    begin_stage();
    refuse("POST", "/scheduling.k8s.io/v1beta1/", DL_ENOTFOUND, "the server could not find the requested resource");
    put_job(SCHEDULED_BY("kubernetes"));
    UNTIL(count_pods("learner") == 2 && says("phase", "Running"));
    CU_ASSERT_EQUAL(count_objects(GROUPS, "", "scheduling.k8s.io/v1alpha2"), 1);
    UNTIL(count_requests("PATCH", "/scheduling.k8s.io/v1alpha2/") == 1);
    end_stage();
}

/* Who takes a pod away is told while it leaves. */
static void test_pods_that_are_taken_away(void)
{
    begin_stage();
    world.stop_seconds = FOR_GOOD;
    put_job(TWO_LEARNERS);
    UNTIL(count_pods("learner") == 2 && says("phase", "Running") && count_objects(PODS, "", "\"nodeName\"") == 4);
    patch(PODS "/demo-learner-0-1", "{\"metadata\":{\"deletionTimestamp\":\"2026-01-01T00:00:00Z\"}}");
    patch(PODS "/demo-learner-1-1",
          "{\"metadata\":{\"deletionTimestamp\":\"2026-01-01T00:00:00Z\"},\"status\":{\"conditions\":[{\"type\":"
          "\"DisruptionTarget\",\"status\":\"True\",\"reason\":\"DeletionByTaintManager\"}]}}");
    UNTIL(count_events("Deleted: demo-learner-0-1 is taken away from node n1: somebody") == 1 &&
          count_events("DeletionByTaintManager: demo-learner-1-1 is taken away from node n1") == 1);
    end_stage();
}

/* Its pods and their logs are gone by the time that somebody looks: the job itself says what was wrong. */
static void test_a_job_that_failed_says_why(void)
{
    char text[256];
    begin_stage();
    put_job(TWO_LEARNERS);
    UNTIL(count_pods("learner") == 2 && says("phase", "Running"));
    for (int i = 0; i < 2; i++) {
        char path[128];
        snprintf(path, sizeof path, PODS "/demo-learner-%d-1", i);
        patch(path, "{\"status\":{\"phase\":\"Failed\",\"containerStatuses\":[{\"name\":\"learner\",\"state\":{"
                    "\"running\":null,\"terminated\":{\"exitCode\":2,\"message\":\"2026-11-30T08:22:31.709Z error "
                    "data file /data/x cannot be opened\\n\"}}}]}}");
    }
    UNTIL(count_pods("learner") == 0);
    stage.workers_leave = true;
    UNTIL(says("phase", "Failed") && count_pods("learner") == 0);
    CU_ASSERT(says("Failed", "True/BadInput"));
    look("message", text);
    CU_ASSERT_PTR_NOT_NULL(strstr(text, "ended with 2: error data file /data/x cannot be opened"));
    end_stage();
}

/* What the server refuses is a condition and an event at once, and is tried again. */
static void test_refusals(void)
{
    static const struct {
        const char *method, *part;
        enum dl_rc rc;
        const char *message, *reason;
    } rows[] = {
        {"POST", "/pods", DL_EDENIED, "exceeded quota: small", "QuotaExceeded"},
        {"POST", "/pods", DL_EDENIED, "pods is forbidden", "Forbidden"},
        {"POST", "/pods", DL_EINVAL, "spec.containers: Required", "InvalidObject"},
        {"PATCH", "/statefulsets", DL_EDENIED, "forbidden", "Forbidden"},
        {"PATCH", "/statefulsets", DL_EINVAL, "forbidden field", "InvalidObject"},
        {"PATCH", "/services", DL_ECONFLICT, "conflict", "Conflict"},
        {"PATCH", "/persistentvolumeclaims", DL_EDENIED, "exceeded quota: gi", "QuotaExceeded"},
        {"POST", "/secrets/demo", DL_EDENIED, "no", "Forbidden"},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        begin_stage();
        refuse(rows[i].method, rows[i].part, rows[i].rc, rows[i].message);
        put_job(TWO_LEARNERS);
        UNTIL(has_condition("Degraded", rows[i].reason, rows[i].message) && count_events(rows[i].reason) > 0);
        stop_refusing();
        UNTIL(says("phase", "Running") && count_pods("learner") == 2);
        end_stage();
    }
}

/* Syncers that are ready and cannot be asked are a problem of their own, not learners that do not connect. */
static void test_syncers_that_cannot_be_asked(void)
{
    char text[256];
    begin_stage();
    refuse("FETCH", "syncer", DL_ENET, "no endpoints");
    put_job(TWO_LEARNERS);
    UNTIL(says("Degraded", "True/SyncersUnreachable"));
    look("message", text);
    CU_ASSERT_PTR_NOT_NULL(strstr(text, "no endpoints"));
    stop_refusing();
    UNTIL(says("Progressing", "True/Training") && !says("Degraded", "True/SyncersUnreachable"));
    end_stage();
}

/* A model that gets worse is told where people look at a job, by a condition and an event, until it is over. */
static void test_trouble_of_the_training_is_told(void)
{
    char text[256], troubled[sizeof training + 64];
    snprintf(troubled, sizeof troubled, "%.*s,\"warning\":\"the model gets worse\"}", (int)sizeof training - 2,
             training);
    begin_stage();
    stage.syncer_says = troubled;
    put_job(TWO_LEARNERS);
    UNTIL(says("Degraded", "True/TrainingTrouble"));
    look("message", text);
    CU_ASSERT_PTR_NOT_NULL(strstr(text, "the model gets worse"));
    CU_ASSERT(says("Progressing", "True/Training"));
    stage.syncer_says = training;
    UNTIL(says("Progressing", "True/Training") && !says("Degraded", "True/TrainingTrouble"));
    end_stage();
}

/* Where there is room for few pods, those without which the others are of no use come first. */
static void test_syncers_come_first(void)
{
    begin_stage();
    put_job(TWO_LEARNERS);
    world.is_set_stuck = true;
    UNTIL(is_there(SET));
    pass_seconds(10);
    CU_ASSERT_EQUAL(count_pods(""), 0);
    CU_ASSERT(count_requests("DRY_RUN", "") > 0); /* It asks what keeps the set from its pods. */
    world.is_set_stuck = false;
    UNTIL(count_pods("learner") == 2 && count_pods("evaluator") == 1);
    end_stage();
}

static void test_suspend_and_resume(void)
{
    begin_stage();
    put_job("\"suspend\":true," TWO_LEARNERS);
    UNTIL(says("phase", "Suspended"));
    CU_ASSERT_EQUAL(count_pods(""), 0);
    CU_ASSERT_EQUAL(count_requests("PATCH", "/statefulsets"), 0);
    patch(JOB, "{\"spec\":{\"suspend\":false}}");
    UNTIL(says("phase", "Running") && count_pods("learner") == 2 && count_pods("syncer") == 1);
    patch(JOB, "{\"spec\":{\"suspend\":true}}");
    UNTIL(says("Suspended", "True/Suspended"));
    CU_ASSERT_EQUAL(dl_json_member(dl_json_member(job()->json, "status"), "active")->valueint, 0);
    CU_ASSERT(dl_json_member(dl_json_member(job()->json, "status"), "startTime") == NULL ||
              cJSON_IsNull(dl_json_member(dl_json_member(job()->json, "status"), "startTime")));
    CU_ASSERT_EQUAL(count_pods(""), 0);
    CU_ASSERT_EQUAL(count_objects("statefulsets", "demo", ""), 1);
    patch(JOB, "{\"spec\":{\"suspend\":false}}");
    UNTIL(says("phase", "Running") && count_pods("learner") == 2 && count_pods("syncer") == 1);
    end_stage();
}

static void test_scaling(void)
{
    begin_stage();
    put_job("\"learners\":{\"min\":1,\"max\":4,\"pools\":[{\"name\":\"p\",\"replicas\":3}]}");
    UNTIL(count_pods("learner") == 3 && contains(JOB, "pool-replicas")); /* These come in any order. */
    const cJSON *replicas = dl_json_member(dl_json_member(dl_json_member(job()->json, "spec"), "learners"), "replicas");
    CU_ASSERT(cJSON_IsNumber(replicas) && replicas->valueint == 3); /* The scale subresource reads it. */
    patch(JOB, "{\"spec\":{\"learners\":{\"replicas\":1}}}");
    UNTIL(count_pods("learner") == 1);
    patch(JOB, "{\"spec\":{\"learners\":{\"replicas\":4}}}");
    UNTIL(count_pods("learner") == 4);
    CU_ASSERT(says("selector", "diloco.dev/job=demo,diloco.dev/role=learner,diloco.dev/rank=0"));
    end_stage();
}

static void test_another_operator_takes_over(void)
{
    begin_stage();
    put_job(TWO_LEARNERS);
    UNTIL(count_pods("learner") == 2 && says("phase", "Running"));
    UNTIL(count_pods("evaluator") == 1 && says("Progressing", "True/Training"));
    stop_operator();
    size_t applied = count_requests("PATCH", "/statefulsets/");
    size_t made = count_requests("POST", "/pods"), gone = count_requests("DELETE", "");
    erase(existing(PODS "/demo-learner-1-1")); /* While nobody looked. */
    start_operator();
    for (int turn = 0; turn < UNTIL_SECONDS && count_pods("demo-learner-1-") == 0; turn++) {
        pass_turn(turn);
        bool is_steady = says("Progressing", "True/Training"); /* It asks before it speaks. */
        CU_ASSERT(is_steady);
    }
    UNTIL(count_pods("demo-learner-1-") == 1);
    CU_ASSERT_FALSE(has_pod("demo-learner-1-1")); /* A name is not given twice, even by one who knows of none. */
    pass_seconds(10);
    CU_ASSERT_EQUAL(count_requests("POST", "/pods"), made + 1);
    CU_ASSERT_EQUAL(count_requests("DELETE", ""), gone);
    CU_ASSERT(has_pod("demo-learner-0-1"));
    /* What the job consists of is applied once more, a little later. */
    UNTIL(count_requests("PATCH", "/statefulsets/") > applied);
    end_stage();
}

static void test_parts_that_vanish_come_back(void)
{
    begin_stage();
    put_job(TWO_LEARNERS);
    UNTIL(says("phase", "Running"));
    size_t services = count_objects("services", "demo", "");
    erase(existing("services/demo-syncer"));
    UNTIL(count_objects("services", "demo", "") == services);
    erase(existing(SET));
    UNTIL(count_objects("statefulsets", "demo", "") == 1);
    end_stage();
}

static void test_lost_watches_lose_nothing(void)
{
    begin_stage();
    put_job(TWO_LEARNERS);
    UNTIL(count_pods("learner") == 2 && says("phase", "Running"));
    pass_seconds(10); /* Both pods have been seen. */
    api.is_down = true;
    erase(existing(PODS "/demo-learner-0-1"));
    pass_seconds(10);
    api.is_down = false;
    UNTIL(has_pod("demo-learner-0-2"));
    CU_ASSERT(has_pod("demo-learner-1-1"));
    end_stage();
}

static void test_deadline_orders_the_end(void)
{
    begin_stage();
    put_job("\"activeDeadlineSeconds\":30," TWO_LEARNERS);
    UNTIL(count_pods("learner") == 2);
    UNTIL(says("phase", "Failed"));
    CU_ASSERT(says("Failed", "True/DeadlineExceeded"));
    CU_ASSERT_EQUAL(count_pods(""), 0);
    end_stage();
}

static void test_status_is_written_sparingly(void)
{
    begin_stage();
    put_job(TWO_LEARNERS);
    UNTIL(says("phase", "Running") && count_pods("learner") == 2);
    size_t before = count_requests("PATCH", "/demo/status");
    stage.syncer_says = "{\"phase\":\"Training\",\"step\":51,\"quorum\":{\"have\":2,\"need\":1}}";
    pass_seconds(4); /* At most one write in 5 s. */
    CU_ASSERT(count_requests("PATCH", "/demo/status") - before <= 1);
    end_stage();
}

/* A spec that is accepted and will disappoint: each field is an event, once, and again only for a changed spec. */
static void test_advice_is_told_once_for_each_spec(void)
{
    begin_stage();
    put_job("\"sync\":{\"overlap\":9,\"apply\":\"overwrite\"}," TWO_LEARNERS);
    UNTIL(says("phase", "Running") && count_events("Advice: spec.sync.overlap 9") == 1 &&
          count_events("Advice: spec.training.tokenBudget") == 1);
    pass_seconds(10);
    CU_ASSERT_EQUAL(count_events("Advice: spec.sync.overlap"), 1);
    CU_ASSERT_EQUAL(count_events("Advice: spec.sync.quorum"), 0);
    end_stage();
}

UNIT_MAIN("controller", {"job from apply to its end", test_job_from_apply_to_its_end},
          {"lost learner is replaced alone", test_lost_learner_is_replaced_alone},
          {"learner of several pods", test_learner_of_several_pods_is_replaced_as_one},
          {"gang scheduler", test_gang_scheduler}, {"older PodGroups for gangs", test_older_version_of_pod_groups},
          {"Volcano gets a group for each learner", test_volcano_gets_a_group_for_each_learner},
          {"single pods run without the right to create groups",
           test_single_pods_run_without_the_right_to_create_groups},
          {"pods that are taken away", test_pods_that_are_taken_away},
          {"a job that failed says why", test_a_job_that_failed_says_why}, {"refusals", test_refusals},
          {"syncers that cannot be asked", test_syncers_that_cannot_be_asked},
          {"trouble of the training is told", test_trouble_of_the_training_is_told},
          {"syncers come first", test_syncers_come_first}, {"suspend and resume", test_suspend_and_resume},
          {"scaling", test_scaling}, {"another operator takes over", test_another_operator_takes_over},
          {"parts that vanish", test_parts_that_vanish_come_back}, {"lost watches", test_lost_watches_lose_nothing},
          {"deadline", test_deadline_orders_the_end}, {"status sparingly", test_status_is_written_sparingly},
          {"advice", test_advice_is_told_once_for_each_spec})
