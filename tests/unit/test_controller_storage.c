/* Tests that the operator never lets trained weights go: the final export, Failed jobs, and lost volumes. */
#include "common/mem.h"
#include "common/storage_notices.h"
#include "operator/render/export_pod.h"
#include "tests/unit/controller_rig.h"

#define OUTPUT "/api/v1/namespaces/a/persistentvolumeclaims/demo-output"
#define POLICIES "/apis/networking.k8s.io/v1/namespaces/a/networkpolicies"
#define CUSTOM_LEARNER                                                                                                 \
    "\"learners\":{\"replicas\":1,\"pools\":[{\"name\":\"p\",\"template\":{\"spec\":{\"containers\":["                 \
    "{\"name\":\"learner\",\"command\":[\"train\"]}]}}}]}"
#define NODE "/api/v1/nodes/n2"
#define PINNED_SYNCER                                                                                                  \
    "\"syncer\":{\"template\":{\"spec\":{\"containers\":["                                                             \
    "{\"name\":\"syncer\",\"image\":\"pinned:0\",\"imagePullPolicy\":\"Never\"}]}}},"
#define DISK_FULL                                                                                                      \
    POD_ENDED("Failed", "\"exitCode\":1,\"message\":\"disk full\",\"finishedAt\":\"2100-01-01T00:00:00Z\"")

/* The policy neither blocks a bucket nor overrides a default-deny namespace. */
static bool leaves_egress_alone(struct world *w, const char *policy)
{
    return contains(w, policy, "\"policyTypes\":[\"Ingress\"]") && !contains(w, policy, "egress");
}

static void start_training(struct world *w, const char *spec)
{
    world_start(w);
    put_job(w, spec);
    UNTIL(w, contains(w, "/api/v1/namespaces/a/configmaps/demo-spec", "\"trained\"") &&
                 contains(w, PODS "/demo-learner-0-1", "Running"));
}

static void test_success_waits_for_the_export(void)
{
    struct world w;
    start_training(
        &w, "\"ttlSecondsAfterFinished\":0,\"bucket\":{\"url\":\"s3://b\",\"secretName\":\"keys\"}," CUSTOM_LEARNER);
    CU_ASSERT(contains(&w, SET, "\"keys\"") && !contains(&w, PODS "/demo-learner-0-1", "\"keys\""));
    UNTIL(&w, leaves_egress_alone(&w, POLICIES "/demo-syncer") && leaves_egress_alone(&w, POLICIES "/demo-export"));
    w.writer_status = DISK_FULL;
    w.syncer_says = succeeded;
    UNTIL(&w, says(&w, "phase", "Finishing"));
    fake_api_patch(w.rig.api, PODS "/demo-learner-0-1", POD_ENDED("Failed", "\"exitCode\":1"));
    UNTIL(&w, says(&w, "Degraded", "True/ExportFailed") && contains(&w, JOB, "disk full"));
    CU_ASSERT(contains(&w, PODS "/demo-reader-0", "state-demo-syncer-0"));
    CU_ASSERT(contains(&w, PODS "/demo-export", "\"--from\",\"[::1]:7002\",\"--upload\""));
    restart_operator(&w);
    fake_api_remove(w.rig.api, PODS "/demo-reader-0");
    UNTIL(&w, has_pod(&w, "demo-reader-0"));
    CU_ASSERT(says(&w, "phase", "Finishing") && count_pods(&w, "learner") + count_pods(&w, "syncer") == 0);
    w.writer_status = NULL;
    fake_api_patch(w.rig.api, JOB, "{\"spec\":{\"syncer\":{\"storage\":{\"size\":\"40Gi\"}}}}");
    UNTIL(&w, !is_there(&w, JOB));
    CU_ASSERT(is_there(&w, OUTPUT));
    world_stop(&w);
}

static void test_a_failure_between_two_polls_keeps_its_cause(void)
{
    static const struct {
        const char *status, *message;
    } rows[] = {
        {POD_ENDED("Running", "\"exitCode\":1,\"message\":\"failed\\nthe model gives NaN\""), "the model gives NaN"},
        {POD_ENDED("Running", "\"exitCode\":1,\"message\":\"failed\\n\""), /* As from a syncer of 0.4.0. */
         "a syncer ended the job because the training did not reach the model"},
    };
    for (size_t i = 0; i < 2 * DL_COUNT_OF(rows); i++) {
        struct world w;
        start_training(&w, CUSTOM_LEARNER);
        w.syncer_says = NULL;
        fake_api_patch(w.rig.api, PODS "/demo-syncer-0", rows[i / 2].status);
        UNTIL(&w, says(&w, "phase", "Finishing"));
        if (i % 2 == 1) {
            fake_api_remove(w.rig.api, PODS "/demo-syncer-0");
            restart_operator(&w);
        }
        w.workers_leave = true;
        UNTIL(&w, says(&w, "Failed", "True/SyncerFailed"));
        CU_ASSERT(says(&w, "message", rows[i / 2].message));
        world_stop(&w);
    }
}

static void test_success_needs_no_evaluator(void)
{
    static const char *const fates[] = {
        POD_ENDED("Failed", "\"exitCode\":2"),
        ("{\"spec\":{\"nodeName\":null},\"status\":{\"phase\":\"Pending\",\"containerStatuses\":[],\"conditions\":["
         "{\"type\":\"PodScheduled\",\"status\":\"False\",\"reason\":\"Unschedulable\"}]}}"),
    };
    for (size_t i = 0; i < DL_COUNT_OF(fates); i++) {
        struct world w;
        start_training(&w, TWO_LEARNERS);
        UNTIL(&w, contains(&w, PODS "/demo-evaluator-1", "Running"));
        fake_api_patch(w.rig.api, PODS "/demo-evaluator-1", fates[i]);
        w.syncer_says = succeeded;
        UNTIL(&w, has_pod(&w, "demo-export"));
        UNTIL(&w, says(&w, "Succeeded", "True/Completed") && fake_api_count(w.rig.api, PODS, NULL) == 0);
        world_stop(&w);
    }
}

static void finish_training(struct world *w)
{
    w->syncer_says = succeeded;
    UNTIL(w, says(w, "phase", "Finishing"));
    w->workers_leave = true;
    UNTIL(w, has_pod(w, "demo-export"));
}

static bool download_contains(struct world *w, const char *part)
{
    struct dl_err err;
    const struct op_download_pod pod = {.job = "demo", .name = "demo-download-0", .node = "", .shards = 1};
    cJSON *object = fake_api_get(w->rig.api, SET);
    DL_AUTO_FREE char *set = cJSON_PrintUnformatted(object), *text = NULL;
    cJSON_Delete(object);
    return op_render_download_pod(&pod, set, &text, &err) == DL_OK && strstr(text, part) != NULL;
}

static void test_export_image_after_an_upgrade(void)
{
    static const struct {
        const char *spec, *syncer, *export;
    } rows[] = {
        {CUSTOM_LEARNER, "syncer:1", "syncer:2"},
        {PINNED_SYNCER CUSTOM_LEARNER, "pinned:0", "syncer:2"},
        {"\"bucket\":{\"url\":\"s3://b\"}," PINNED_SYNCER CUSTOM_LEARNER, "pinned:0", "pinned:0"},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct world w;
        start_training(&w, rows[i].spec);
        w.options.render.syncer_image = "syncer:2";
        restart_operator(&w);
        UNTIL(&w, download_contains(&w, rows[i].export));
        CU_ASSERT(contains(&w, PODS "/demo-syncer-0", rows[i].syncer));
        w.writer_status = "{\"status\":{\"phase\":\"Pending\"}}";
        finish_training(&w);
        CU_ASSERT(contains(&w, PODS "/demo-reader-0", rows[i].export) &&
                  contains(&w, PODS "/demo-export", rows[i].export));
        CU_ASSERT_EQUAL(contains(&w, PODS "/demo-export", "\"imagePullPolicy\":\"Never\""),
                        strcmp(rows[i].export, "pinned:0") == 0);
        fake_api_patch(w.rig.api, PODS "/demo-export", POD_ENDED("Succeeded", "\"exitCode\":0"));
        UNTIL(&w, says(&w, "Succeeded", "True/Completed"));
        world_stop(&w);
    }
}

#define WITH_SIDECARS(code)                                                                                            \
    "{\"status\":{\"phase\":\"Running\",\"containerStatuses\":["                                                       \
    "{\"name\":\"agent\",\"state\":{\"terminated\":{\"exitCode\":0}}},"                                                \
    "{\"name\":\"export\",\"state\":{\"terminated\":{\"exitCode\":" code "}}},"                                        \
    "{\"name\":\"proxy\",\"state\":{\"running\":{}}}]}}"

static void test_export_is_judged_without_sidecars(void)
{
    struct world w;
    start_training(&w, CUSTOM_LEARNER);
    w.writer_status = WITH_SIDECARS("1");
    finish_training(&w);
    UNTIL(&w, says(&w, "Degraded", "True/ExportFailed"));
    w.writer_status = WITH_SIDECARS("0");
    fake_api_patch(w.rig.api, JOB, "{\"spec\":{\"ttlSecondsAfterFinished\":600}}"); /* An edit retries at once. */
    UNTIL(&w, says(&w, "Succeeded", "True/Completed"));
    world_stop(&w);
}

static void test_export_leaves_a_dead_node(void)
{
    struct world w;
    start_training(&w, CUSTOM_LEARNER);
    w.writer_status = "{\"spec\":{\"nodeName\":\"n2\"},\"status\":{\"phase\":\"Running\"}}";
    finish_training(&w);
    fake_api_put(w.rig.api, NODE, "{\"status\":{\"conditions\":[{\"type\":\"Ready\",\"status\":\"Unknown\"}]}}");
    UNTIL(&w, says(&w, "Degraded", "True/SyncerNodeLost") && contains(&w, JOB, "pod demo-export is on a node"));
    CU_ASSERT_EQUAL(fake_api_requests(w.rig.api, "DELETE", "demo-export"), 0);
    w.writer_status = NULL;
    fake_api_patch(w.rig.api, NODE,
                   "{\"spec\":{\"taints\":[{\"key\":\"node.cloudprovider.kubernetes.io/shutdown\"}]}}");
    UNTIL(&w, says(&w, "Succeeded", "True/Completed"));
    world_stop(&w);
}

static void run_out_of_memory(struct world *w)
{
    fake_api_patch(w->rig.api, PODS "/demo-syncer-0",
                   "{\"status\":{\"containerStatuses\":[{\"name\":\"syncer\",\"restartCount\":7,\"state\":{"
                   "\"terminated\":{\"exitCode\":137,\"reason\":\"OOMKilled\"}}}]}}");
    UNTIL(w, says(w, "Failed", "True/CrashLoop"));
}

static void test_unexplained_restart(void)
{
    struct world w;
    start_training(&w, CUSTOM_LEARNER);
    fake_api_patch(w.rig.api, PODS "/demo-syncer-0",
                   "{\"status\":{\"containerStatuses\":[{\"restartCount\":1,\"state\":{\"running\":{}}}]}}");
    fake_api_remove(w.rig.api, PODS "/demo-learner-0-1");
    UNTIL(&w, has_pod(&w, "demo-learner-0-2")); /* A job that is ending replaces no learner. */
    world_stop(&w);
}

static void test_failed_job_resumes(void)
{
    for (int is_restarted = 0; is_restarted < 2; is_restarted++) {
        struct world w;
        start_training(&w, CUSTOM_LEARNER);
        run_out_of_memory(&w);
        if (is_restarted) {
            restart_operator(&w);
        }
        let_pass(&w, DL_NS_PER_SECOND / 4);
        CU_ASSERT(says(&w, "phase", "Failed") && fake_api_count(w.rig.api, PODS, NULL) == 0);
        fake_api_patch(w.rig.api, JOB,
                       "{\"spec\":{\"syncer\":{\"template\":{\"spec\":{\"containers\":[{\"name\":\"syncer\","
                       "\"resources\":{\"limits\":{\"memory\":\"9Gi\"}}}]}}}}}");
        UNTIL(&w, says(&w, "phase", "Running") && count_pods(&w, "learner") == 1);
        CU_ASSERT(says(&w, "Failed", "False/NotFinished") && says(&w, "completionTime", ""));
        CU_ASSERT(contains(&w, PODS "/demo-syncer-0", "9Gi"));
        world_stop(&w);
    }
}

static void test_raised_budget_continues_a_finished_job(void)
{
    for (int is_restarted = 0; is_restarted < 2; is_restarted++) {
        struct world w;
        start_training(&w, CUSTOM_LEARNER);
        w.writer_status = POD_ENDED("Succeeded", "\"exitCode\":0,\"message\":\"" DL_EXPORT_BESIDE "/output/run-7\"");
        w.syncer_says = succeeded;
        w.workers_leave = true;
        UNTIL(&w, says(&w, "phase", "Succeeded") && fake_api_count(w.rig.api, PODS, NULL) == 0);
        CU_ASSERT(contains(&w, JOB, "are in /output/run-7") && contains(&w, OUTPUT, "syncer:1"));
        fake_api_patch(w.rig.api, JOB, "{\"spec\":{\"ttlSecondsAfterFinished\":600}}");
        let_pass(&w, DL_NS_PER_SECOND / 4);
        CU_ASSERT(says(&w, "phase", "Succeeded") && fake_api_count(w.rig.api, PODS, NULL) == 0);
        w.syncer_says = training;
        w.workers_leave = false;
        fake_api_patch(w.rig.api, JOB, "{\"spec\":{\"training\":{\"tokenBudget\":2000000000}}}");
        if (is_restarted) {
            restart_operator(&w);
        }
        UNTIL(&w, says(&w, "phase", "Running") && count_pods(&w, "learner") == 1);
        CU_ASSERT(says(&w, "completionTime", ""));
        world_stop(&w);
    }
}

static void test_suspension_waits_for_the_upload(void)
{
    struct world w;
    start_training(&w, "\"bucket\":{\"url\":\"s3://b\"}," CUSTOM_LEARNER);
    w.syncer_says = "{\"phase\":\"Training\",\"round\":4,\"finalUpload\":\"running\"}";
    UNTIL(&w, contains(&w, JOB, "\"round\":4"));
    fake_api_patch(w.rig.api, JOB, "{\"spec\":{\"suspend\":true}}");
    UNTIL(&w, count_pods(&w, "learner") == 0 && contains(&w, JOB, "uploading the last checkpoint"));
    restart_operator(&w);
    let_pass(&w, DL_NS_PER_SECOND / 4);
    CU_ASSERT_EQUAL(count_pods(&w, "syncer"), 1);
    w.syncer_says = "{\"phase\":\"Training\",\"round\":4,\"finalUpload\":\"done\"}";
    UNTIL(&w, says(&w, "phase", "Suspended") && contains(&w, JOB, "suspended as asked"));
    world_stop(&w);
}

static void test_failed_job_exports_before_it_expires(void)
{
    struct world w;
    start_training(&w, "\"ttlSecondsAfterFinished\":0," CUSTOM_LEARNER);
    w.writer_status = DISK_FULL;
    run_out_of_memory(&w);
    UNTIL(&w, count_if(&w, EVENTS, is_event, "ExportFailed: demo-export ended with 1: disk full") == 1);
    CU_ASSERT(is_there(&w, JOB));
    w.writer_status = NULL;
    fake_api_remove(w.rig.api, PODS "/demo-export");
    UNTIL(&w, !is_there(&w, JOB));
    CU_ASSERT(is_there(&w, OUTPUT));
    world_stop(&w);
}

static void test_unobserved_job_exports_before_it_expires(void)
{
    struct world w;
    world_start(&w);
    w.syncer_says = NULL;
    w.writer_status = DISK_FULL;
    put_job(&w, "\"ttlSecondsAfterFinished\":0," CUSTOM_LEARNER);
    UNTIL(&w, says(&w, "phase", "Running"));
    run_out_of_memory(&w);
    restart_operator(&w);
    UNTIL(&w, count_if(&w, EVENTS, is_event, "ExportFailed: demo-export ended with 1: disk full") == 1);
    CU_ASSERT(is_there(&w, JOB));
    w.writer_status = POD_ENDED("Failed", "\"exitCode\":1,\"message\":\"shard 0: " DL_EXPORT_NO_WEIGHTS "\"");
    fake_api_remove(w.rig.api, PODS "/demo-export");
    UNTIL(&w, !is_there(&w, JOB));
    world_stop(&w);
}

static void test_storage_problems_are_named(void)
{
    struct world w;
    start_training(&w, CUSTOM_LEARNER);
    w.syncer_says = "{\"job\":\"demo\",\"shard\":0,\"phase\":\"Training\",\"warning\":\"checkpoint upload failed: x\"}";
    UNTIL(&w, says(&w, "Degraded", "True/BucketUnavailable"));
    fake_api_patch(w.rig.api, PODS "/demo-syncer-0",
                   "{\"status\":{\"containerStatuses\":[{\"name\":\"syncer\",\"restartCount\":20,\"state\":{"
                   "\"terminated\":{\"exitCode\":5,\"message\":\"state-lost\\nput the volume back\"}}}]}}");
    UNTIL(&w, says(&w, "Degraded", "True/StateLost") && contains(&w, JOB, "put the volume back"));
    CU_ASSERT(says(&w, "phase", "Running") && has_pod(&w, "demo-learner-0-1")); /* It may hold the last copy. */
    world_stop(&w);
}

static void test_export_steps(void)
{
    const struct op_pod up = {.phase = OP_POD_RUNNING, .is_up = true, .address = "::1", .incarnation = 1};
    const struct op_pod pending = {.phase = OP_POD_PENDING, .incarnation = 1};
    const struct op_pod failed = {.phase = OP_POD_FAILED, .incarnation = 1};
    const struct {
        const struct op_pod *pods[3];
        uint64_t generation;
        int64_t now_ns;
        enum op_export_step writer;
    } rows[] = {
        {{&up, NULL, NULL}, 1, 0, OP_EXPORT_KEEP},
        {{&up, &pending, NULL}, 1, 0, OP_EXPORT_KEEP},
        {{&up, &up, NULL}, 1, 0, OP_EXPORT_CREATE},
        {{&up, &up, &failed}, 1, OP_EXPORT_RETRY_NS - 1, OP_EXPORT_KEEP},
        {{&up, &up, &failed}, 1, OP_EXPORT_RETRY_NS, OP_EXPORT_DELETE},
        {{&up, &up, &pending}, 2, 0, OP_EXPORT_DELETE},
        {{&up, &up, &up}, 2, OP_EXPORT_RETRY_NS, OP_EXPORT_KEEP},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        CU_ASSERT_EQUAL(op_export_step(rows[i].pods, 2, 2, rows[i].generation, rows[i].now_ns), rows[i].writer);
    }
}

UNIT_MAIN("controller_storage",
          {"a failure between two polls keeps its cause", test_a_failure_between_two_polls_keeps_its_cause},
          {"a raised budget continues a finished job", test_raised_budget_continues_a_finished_job},
          {"a suspension waits for the upload", test_suspension_waits_for_the_upload},
          {"a job neither succeeds nor expires before its export", test_success_waits_for_the_export},
          {"a job succeeds without its evaluator", test_success_needs_no_evaluator},
          {"a job with older syncers exports with the operator's image", test_export_image_after_an_upgrade},
          {"an export is judged without injected sidecars", test_export_is_judged_without_sidecars},
          {"an export pod on a dead node is named and replaced", test_export_leaves_a_dead_node},
          {"a syncer that restarts without a last state has not ended the job", test_unexplained_restart},
          {"an edit resumes a Failed job", test_failed_job_resumes},
          {"a Failed job exports before it expires", test_failed_job_exports_before_it_expires},
          {"so does one whose rounds were never seen, unless it has no weights",
           test_unobserved_job_exports_before_it_expires},
          {"a lost volume and an unavailable bucket are named", test_storage_problems_are_named},
          {"export pods are created in order and replaced", test_export_steps})
