/* Tests that a job recovers once its user has corrected a mistake, and that the operator's own objects are not what
 * stands in the way. */
#include "common/mem.h"
#include "operator/reconcile/admission.h"
#include "tests/unit/virtual_staged.h"

#define CLAIMS "persistentvolumeclaims"
#define STATE CLAIMS "/state-demo-syncer-0"
#define SYNCER PODS "/demo-syncer-0"
#define ROUTE "httproutes/demo-public"
#define CUSTOM(image, pool)                                                                                            \
    "\"learners\":{\"replicas\":2,\"pools\":[{\"name\":\"p\"," pool "\"template\":{\"spec\":{\"containers\":[{"        \
    "\"name\":\"learner\",\"image\":\"" image "\",\"command\":[\"x\"]}]}}}]}"
#define EDIT(members) "{\"spec\":{" members "}}"
#define PENDING "{\"spec\":{\"nodeName\":\"n1\"},\"status\":{\"phase\":\"Pending\"}}"
#define QUOTA(requested)                                                                                               \
    "pods is forbidden: exceeded quota: team, requested: pods=1,requests.memory=" requested                            \
    ", used: pods=3,requests.memory=768Mi, limited: pods=3,requests.memory=1Gi"
#define BELOW_RANGE "pods is forbidden: minimum memory usage per Container is 128Mi, but request is 64Mi"

/* Like UNTIL, while the StatefulSet's controller creates nothing. */
#define UNTIL_WITHOUT_SET(condition)                                                                                   \
    do {                                                                                                               \
        world.is_set_stuck = true;                                                                                     \
        UNTIL(condition);                                                                                              \
        world.is_set_stuck = false;                                                                                    \
    } while (0)

static void run_job(const char *spec)
{
    begin_stage();
    put_job(spec);
    UNTIL(says("phase", "Running") && contains(PODS "/demo-learner-0-1", "Running") &&
          contains(PODS "/demo-learner-1-1", "Running"));
}

static void reject_dry_runs(const char *message)
{
    refuse("DRY_RUN", "", DL_EDENIED, message);
}

static void test_admission_messages(void)
{
    CU_ASSERT(op_quota_can_fit(QUOTA("300Mi")) && op_quota_can_fit(QUOTA("1Gi")));
    CU_ASSERT(!op_quota_can_fit(QUOTA("300Gi")) && !op_quota_can_fit("exceeded quota: small"));
    CU_ASSERT_EQUAL(op_range_violations(BELOW_RANGE), OP_RANGE_MEMORY_TOO_SMALL | OP_RANGE_ANY);
    CU_ASSERT_EQUAL(op_range_violations("cpu max limit to request ratio per Container is 2, but provided ratio is 10"),
                    OP_RANGE_CPU_TOO_SMALL | OP_RANGE_ANY);
    CU_ASSERT_EQUAL(op_range_violations("maximum memory usage per Pod is 256Mi, but limit is 512Mi"), OP_RANGE_ANY);
    CU_ASSERT_EQUAL(op_range_violations(QUOTA("1Gi")), 0);
}

static void test_a_learner_gives_its_quota_to_the_syncer(void)
{
    run_job(CUSTOM("x", ""));
    reject_dry_runs(QUOTA("300Gi"));
    erase(existing(SYNCER));
    UNTIL_WITHOUT_SET(says("Degraded", "True/QuotaExceeded"));
    CU_ASSERT_EQUAL(count_requests("DELETE", ""), 0); /* It would not fit even alone. */
    reject_dry_runs(QUOTA("300Mi"));
    UNTIL_WITHOUT_SET(count_pods("learner") < 2);
    stop_refusing();
    UNTIL_WITHOUT_SET(contains(SET, "admitted-at"));
    CU_ASSERT_FALSE(has_pod("demo-learner-1-2"));
    UNTIL(has_pod("demo-learner-1-2"));
    end_stage();
}

static const struct refusal limit_range = {"", "/pods", DL_EDENIED, BELOW_RANGE, "\"memory\":\"64Mi\""};

static void finish(void)
{
    stage.syncer_says = succeeded;
    stage.workers_leave = true;
    UNTIL(says("phase", "Succeeded"));
}

static void test_default_requests_yield_to_a_limit_range(void)
{
    begin_stage();
    stage.refusal = limit_range;
    put_job(CUSTOM("x", ""));
    UNTIL_WITHOUT_SET(contains(JOB, "limitRange\\\":6") && !contains(SET, "64Mi"));
    UNTIL(count_pods("learner") == 2 && says("phase", "Running"));
    CU_ASSERT(contains(SET, "100m"));
    restart_operator();
    size_t applies = count_requests("PATCH", "statefulsets");
    UNTIL(count_requests("PATCH", "statefulsets") > applies);
    CU_ASSERT_FALSE(contains(SET, "64Mi"));
    finish();
    end_stage();
}

static void test_readers_fit_a_limit_range(void)
{
    begin_stage();
    stage.refusal = limit_range;
    put_job(CUSTOM("x", "") ",\"syncer\":{\"template\":{\"spec\":{\"containers\":[{\"name\":\"syncer\","
                            "\"resources\":{\"requests\":{\"memory\":\"128Mi\"}}}]}}}");
    UNTIL(count_pods("learner") == 2 && says("phase", "Running"));
    finish();
    end_stage();
}

static void test_pods_that_never_ran_follow_the_template(void)
{
    static char status[512];
    run_job(CUSTOM("x", ""));
    snprintf(status, sizeof status,
             "%.*s,\"learners\":[{\"learner\":0,\"uid\":\"%s\",\"state\":\"connected\",\"step\":9}]}",
             (int)strlen(training) - 1, training, text_at(existing(PODS "/demo-learner-0-1")->json, "metadata", "uid"));
    stage.syncer_says = status;
    UNTIL(contains(JOB, "\"connected\":1"));
    stage.worker_status = PENDING;
    erase(existing(PODS "/demo-learner-1-1"));
    UNTIL(contains(PODS "/demo-learner-1-2", "Pending"));
    stage.worker_status = NULL;
    patch(JOB, EDIT(CUSTOM("corrected", "")));
    UNTIL(contains(PODS "/demo-learner-1-3", "corrected") && !has_pod("demo-learner-1-2"));
    CU_ASSERT(has_pod("demo-learner-0-1"));

    patch(SYNCER,
          "{\"metadata\":{\"creationTimestamp\":\"2020-01-01T00:00:00Z\",\"labels\":{"
          "\"controller-revision-hash\":\"old\"}},\"status\":{\"phase\":\"Pending\",\"containerStatuses\":[]}}");
    patch(SET, "{\"status\":{\"updateRevision\":\"new\"}}");
    UNTIL(count_requests("DELETE", "demo-syncer-0") > 0);
    end_stage();
}

static void test_a_replaced_claim_is_expanded(void)
{
    run_job(CUSTOM("x", ""));
    create(&op_res_claims, "demo-output", json_of("{'spec':{}}")); /* A missing one would cause a retry. */
    patch(JOB, EDIT("\"syncer\":{\"storage\":{\"size\":\"50Gi\"}}"));
    UNTIL(contains(STATE, "50Gi") && contains(CLAIMS "/demo-output", "50Gi"));
    erase(existing(STATE));
    erase(existing(SYNCER));
    UNTIL(contains(STATE, "50Gi"));
    end_stage();
}

static void test_no_output_claim_before_the_class_has_worked(void)
{
    begin_stage();
    put_job(TWO_LEARNERS);
    UNTIL_WITHOUT_SET(is_there(SET) && count_requests("DRY_RUN", "") > 0);
    CU_ASSERT(count_objects(CLAIMS, "demo", "") == 0 && count_pods("evaluator") == 0);
    UNTIL(is_there(CLAIMS "/demo-output") && count_pods("evaluator") == 1);
    CU_ASSERT(contains("poddisruptionbudgets/demo-syncer", "AlwaysAllow"));
    end_stage();
}

static void test_a_changed_key_is_named_with_a_way_out(void)
{
    run_job(CUSTOM("x", ""));
    UNTIL(contains(JOB, "keyId") && !contains(JOB, "keyId\\\":\\\"\\\""));
    erase(existing("secrets/operator-key"));
    restart_operator();
    UNTIL(says("Degraded", "True/KeyChanged"));
    char message[256], secret[128];
    look("message", message);
    const char *name = strstr(message, "demo-token-");
    CU_ASSERT_PTR_NOT_NULL_FATAL(name);
    snprintf(secret, sizeof secret, SECRETS "/%.*s", (int)strcspn(name, "`"), name);
    patch(JOB, EDIT("\"suspend\":true"));
    UNTIL(says("phase", "Suspended"));
    erase(existing(secret));
    patch(JOB, EDIT("\"suspend\":false"));
    UNTIL(is_there(secret) && count_pods("learner") == 2 && says("phase", "Running") && !contains(JOB, "KeyChanged"));
    end_stage();
}

#define ROUTE_STATUS(status)                                                                                           \
    "{\"status\":{\"parents\":[{\"conditions\":[{\"type\":\"Accepted\",\"status\":\"" status                           \
    "\",\"reason\":\"NotAllowedByListeners\"}]}]}}"

static void test_a_rejected_route_is_not_published(void)
{
    run_job(CUSTOM("x", "") ",\"syncer\":{\"expose\":{\"type\":\"Gateway\",\"host\":\"h\",\"gateway\":\"a/b\"}}");
    UNTIL(is_there(ROUTE));
    patch(ROUTE, ROUTE_STATUS("False"));
    UNTIL(says("Degraded", "True/ExposeFailed"));
    CU_ASSERT(contains(JOB, "NotAllowedByListeners") && !contains(JOB, "https://h"));
    patch(ROUTE, ROUTE_STATUS("True"));
    UNTIL(contains(JOB, "https://h") && !contains(JOB, "ExposeFailed"));
    end_stage();
}

static void test_a_restart_in_place_is_an_event(void)
{
    run_job(CUSTOM("x", ""));
    patch(PODS "/demo-learner-1-1",
          "{\"status\":{\"containerStatuses\":[{\"restartCount\":1,\"state\":{\"running\":{}},\"lastState\":{"
          "\"terminated\":{\"exitCode\":4,\"message\":\"a stack\\nlearner 1 is hung\"}}}]}}");
    UNTIL(count_events("Restarted: demo-learner-1-1 ended with 4: learner 1 is hung") == 1);
    end_stage();
}

static bool has_metric(const char *series)
{
    struct dl_metrics metrics;
    struct dl_buf out;
    dl_buf_init(&out, 1 << 20);
    dl_metrics_begin(&metrics, &out);
    op_controller_metrics(controller, &metrics);
    DL_AUTO_FREE char *text = dl_buf_take(&out);
    return text != NULL && strstr(text, series) != NULL;
}

static void test_a_dead_syncer_is_visible(void)
{
    run_job(CUSTOM("x", ""));
    stage.syncer_says = "{\"phase\":\"Training\",\"fragments\":[{}],\"tokensMerged\":5,\"tokensLost\":0}";
    UNTIL(contains(JOB, "\"mergedShare\":\"1.000\""));
    CU_ASSERT_FALSE(has_metric("diloco_job_syncer_down{"));
    patch("nodes/n1", "{\"status\":null}");
    patch(SYNCER, "{\"status\":{\"conditions\":[]}}");
    UNTIL(says("Degraded", "True/SyncerNodeLost"));
    CU_ASSERT(has_metric("diloco_job_syncer_down{job_namespace=\"a\",diloco_job=\"demo\""));
    CU_ASSERT(has_metric("diloco_job_degraded{job_namespace=\"a\",diloco_job=\"demo\",reason=\"SyncerNodeLost\"} 1"));
    CU_ASSERT_FALSE(contains(JOB, "\"mergedShare\":\"1.000\""));
    end_stage();
}

static void test_the_final_status_has_totals_that_no_poll_saw(void)
{
    run_job(CUSTOM("x", ""));
    stage.syncer_says = NULL;
    stage.workers_leave = true;
    patch(SYNCER, "{\"status\":{\"containerStatuses\":[{\"state\":{\"terminated\":{\"exitCode\":0,\"message\":"
                  "\"succeeded\\n{\\\"tokens\\\":1024,\\\"step\\\":64,\\\"round\\\":7,\\\"loss\\\":1.25}\"}}}]}}");
    UNTIL(says("message", "Completed after 1024 tokens, 7 rounds, step 64"));
    CU_ASSERT(contains(JOB, "\"tokens\":1024") && contains(JOB, "\"loss\":\"1.2500\""));
    end_stage();
}

UNIT_MAIN("controller_obstacles", {"admission messages are understood", test_admission_messages},
          {"a learner gives its quota to the syncer", test_a_learner_gives_its_quota_to_the_syncer},
          {"default requests yield to a LimitRange", test_default_requests_yield_to_a_limit_range},
          {"readers fit a LimitRange", test_readers_fit_a_limit_range},
          {"pods that never ran follow the template", test_pods_that_never_ran_follow_the_template},
          {"a replaced claim is expanded", test_a_replaced_claim_is_expanded},
          {"no output claim before the class has worked", test_no_output_claim_before_the_class_has_worked},
          {"a changed key is named, with a way out", test_a_changed_key_is_named_with_a_way_out},
          {"a rejected route is not published", test_a_rejected_route_is_not_published},
          {"a dead syncer is visible", test_a_dead_syncer_is_visible},
          {"the final status has totals that no poll saw", test_the_final_status_has_totals_that_no_poll_saw},
          {"a restart in place is an event", test_a_restart_in_place_is_an_event})
