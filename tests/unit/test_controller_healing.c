/* Tests how the controller survives restarts and upgrades, and how it names and heals failures. */
#include "common/mem.h"
#include "tests/unit/controller_rig.h"

#define NODE "/api/v1/nodes/n1"
#define CLAIM "/api/v1/namespaces/a/persistentvolumeclaims/state-demo-syncer-0"
#define CUSTOM(pool)                                                                                                   \
    "\"learners\":{\"max\":6,\"replicas\":1,\"pools\":[{\"name\":\"p\"," pool                                          \
    "\"template\":{\"spec\":{\"containers\":[{\"name\":\"learner\",\"image\":\"x\",\"command\":[\"x\"]}]}}}]}"

static void run_job(struct world *w, const char *spec)
{
    world_start(w);
    put_job(w, spec);
    UNTIL(w, says(w, "phase", "Running") && count_pods(w, "learner") > 0);
}

static void restart(struct world *w)
{
    op_controller_free(w->controller);
    start_controller(w);
}

static void test_only_edits_restart_syncers(void)
{
    struct world w;
    run_job(&w, TWO_LEARNERS);
    fake_api_patch(w.rig.api, SET, "{\"metadata\":{\"annotations\":null}}"); /* As older operators wrote it. */
    w.options.render.syncer_image = "syncer:2";
    restart(&w);
    UNTIL(&w, contains(&w, SET, "syncer:2"));
    CU_ASSERT(contains(&w, SET, "OnDelete"));
    restart(&w);
    fake_api_patch(w.rig.api, JOB, "{\"spec\":{\"learners\":{\"replicas\":3}}}");
    UNTIL(&w, contains(&w, SET, "job-generation\":\"2\""));
    CU_ASSERT(contains(&w, SET, "OnDelete"));
    op_controller_free(w.controller);
    fake_api_patch(w.rig.api, JOB, "{\"spec\":{\"training\":{\"tokenBudget\":2000}}}");
    start_controller(&w);
    UNTIL(&w, contains(&w, SET, "RollingUpdate"));
    w.options.render.syncer_image = "syncer:3";
    restart(&w);
    UNTIL(&w, contains(&w, SET, "syncer:3") && contains(&w, SET, "OnDelete"));
    fake_api_patch(w.rig.api, JOB, "{\"spec\":{\"training\":{\"tokenBudget\":3000}}}");
    UNTIL(&w, contains(&w, SET, "RollingUpdate"));
    CU_ASSERT_EQUAL(fake_api_requests(w.rig.api, "DELETE", NULL), 0);
    world_stop(&w);
}

static void test_unreadable_key_is_not_replaced(void)
{
    struct world w;
    world_start(&w);
    fake_api_fault(w.rig.api, (struct fake_fault){.method = "GET",
                                                  .part = "operator-key",
                                                  .times = -1,
                                                  .status = 403,
                                                  .reason = "Forbidden",
                                                  .message = "no"});
    put_job(&w, TWO_LEARNERS);
    UNTIL(&w, says(&w, "Degraded", "True/KeyUnavailable"));
    CU_ASSERT_EQUAL(fake_api_count(w.rig.api, SECRETS, NULL), 0);
    fake_api_clear_faults(w.rig.api);
    UNTIL(&w, count_pods(&w, "learner") == 2 && !says(&w, "Degraded", "True/KeyUnavailable"));
    world_stop(&w);
}

static void test_undersized_syncer_is_named_and_its_claim_grows(void)
{
    struct world w;
    run_job(&w, CUSTOM(""));
    fake_api_put(w.rig.api, CLAIM, "{\"spec\":{}}");
    w.syncer_says = "{\"phase\":\"Seeding\",\"parameters\":7000000000}";
    UNTIL(&w, says(&w, "Degraded", "True/SyncerTooSmall"));
    CU_ASSERT(contains(&w, JOB, "set spec.syncer.storage.size"));
    w.syncer_says = training; /* From here on, only the saved state knows the model's size. */
    restart(&w);
    fake_api_fault(w.rig.api, (struct fake_fault){.method = "PATCH",
                                                  .part = "persistentvolumeclaims",
                                                  .times = -1,
                                                  .status = 403,
                                                  .reason = "Forbidden",
                                                  .message = "no expansion"});
    fake_api_patch(w.rig.api, JOB, "{\"spec\":{\"syncer\":{\"storage\":{\"size\":\"1Ti\"}}}}");
    UNTIL(&w, says(&w, "Degraded", "True/VolumeResizeFailed"));
    fake_api_clear_faults(w.rig.api);
    fake_api_patch(w.rig.api, JOB, "{\"spec\":{\"syncer\":{\"storage\":{\"size\":\"2Ti\"}}}}");
    UNTIL(&w, contains(&w, CLAIM, "2Ti") && says(&w, "Degraded", "True/SyncerTooSmall"));
    UNTIL(&w, contains(&w, SET, "\"DILOCO_VOLUME_BYTES\",\"value\":\"2199023255552\""));
    CU_ASSERT(contains(&w, SET, "20Gi") && !contains(&w, JOB, "set spec.syncer.storage.size"));
    world_stop(&w);
}

static const struct op_autosize_caps caps = {.memory_bytes = 0x1p35, .cores = 2, .volume_bytes = 500 * 0x1p30};

static void test_syncers_are_sized_once_for_the_reported_model(void)
{
    struct world w;
    world_start(&w);
    w.options.render.caps = caps;
    restart(&w);
    put_job(&w, CUSTOM(""));
    UNTIL(&w, says(&w, "phase", "Running") && contains(&w, SET, "\"DILOCO_PARAMETERS_MAX\",\"value\":\"2000000\""));
    fake_api_put(w.rig.api, CLAIM, "{\"spec\":{}}");
    w.options.render.syncer_image = "syncer:2"; /* After an upgrade, only edits would restart the syncers. */
    restart(&w);
    UNTIL(&w, contains(&w, SET, "syncer:2") && contains(&w, SET, "OnDelete"));
    w.syncer_says = "{\"phase\":\"WaitingForLearners\",\"parameters\":1000000000}";
    UNTIL(&w, contains(&w, SET, "\"DILOCO_PARAMETERS_MAX\",\"value\":\"1000000000\"") && contains(&w, CLAIM, "Gi"));
    CU_ASSERT(contains(&w, SET, "RollingUpdate") && contains(&w, SET, "2000m"));
    UNTIL(&w, contains(&w, JOB, "sizedFor\\\":1000000000"));
    CU_ASSERT_FALSE(contains(&w, JOB, "SyncerTooSmall"));

    w.syncer_says = training; /* From here on, only the saved state knows the model's size. */
    w.options.render.caps.memory_bytes = 0x1p32;
    restart(&w);
    UNTIL(&w, says(&w, "Degraded", "True/SyncerTooSmall") && contains(&w, SET, "4096Mi"));
    CU_ASSERT(contains(&w, JOB, "spec.syncer.shards: 4") && contains(&w, SET, "OnDelete"));
    world_stop(&w);
}

/* Makes the job look as the previous version left it, and starts this version with the same images. */
static void upgrade(struct world *w, const char *saved, const char *memory)
{
    char text[1024];
    op_controller_free(w->controller);
    struct dl_spec *spec = NULL;
    struct dl_err err;
    DL_AUTO_JSON cJSON *job = fake_api_get(w->rig.api, JOB);
    DL_AUTO_FREE char *manifest = cJSON_PrintUnformatted(job);
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse_stored(manifest, strlen(manifest), "the job", &spec, &err), DL_OK);
    const struct op_render render = {.spec = spec,
                                     .job_uid = dl_json_text(dl_json_member(job, "metadata"), "uid", ""),
                                     .options = &w->options.render};
    unsigned long long digest = op_syncer_template_digest(&render);
    dl_spec_free(spec);
    snprintf(text, sizeof text,
             "{\"metadata\":{\"annotations\":{\"" OP_ANNOTATION_TEMPLATE "\":\"%016llx\"}},\"spec\":{\"template\":{"
             "\"spec\":{\"containers\":[{\"name\":\"syncer\",\"resources\":{\"requests\":{\"memory\":\"%s\"}}}]}}}}",
             digest, memory);
    fake_api_patch(w->rig.api, SET, text);
    snprintf(text, sizeof text, "{\"status\":{\"syncer\":{\"round\":9},\"controllerState\":\"%s\"}}", saved);
    fake_api_patch(w->rig.api, JOB, text);
    start_controller(w);
    UNTIL(w, contains(w, SET, "OnDelete") && contains(w, SET, "DILOCO_SHARD") && contains(w, JOB, "memoryMi"));
}

static void test_an_upgrade_shrinks_and_restarts_nothing(void)
{
    struct world w;
    world_start(&w);
    w.options.render.caps = caps;
    w.syncer_says = "{\"phase\":\"Training\",\"round\":9,\"parameters\":1000000000}";
    restart(&w);
    put_job(&w, CUSTOM(""));
    UNTIL(&w, contains(&w, SET, "2000m") && contains(&w, JOB, "sizedFor\\\":1000000000"));
    upgrade(&w, "{\\\"sizing\\\":true,\\\"sizedFor\\\":1000000000,\\\"volumeGi\\\":98}", "25Gi");
    CU_ASSERT(contains(&w, SET, "25600Mi") && contains(&w, JOB, "volumeGi\\\":98") &&
              contains(&w, JOB, "outputGi\\\":98"));
    CU_ASSERT_FALSE(contains(&w, JOB, "SyncerTooSmall"));
    world_stop(&w);

    world_start(&w); /* The default volume used to be enough for this model. */
    w.options.render.caps = caps;
    restart(&w);
    put_job(&w, CUSTOM("") ",\"syncer\":{\"template\":{\"spec\":{\"containers\":[{\"name\":\"syncer\",\"resources\":{"
                           "\"requests\":{\"memory\":\"4Gi\"}}}]}}}");
    UNTIL(&w, says(&w, "phase", "Running"));
    w.syncer_says = "{\"phase\":\"Training\",\"round\":9,\"parameters\":200000000}";
    upgrade(&w, "{\\\"sizing\\\":true,\\\"sizedFor\\\":0,\\\"parameters\\\":200000000}", "4Gi");
    UNTIL(&w, contains(&w, JOB, "parameters\\\":200000000"));
    CU_ASSERT_FALSE(contains(&w, SET, OP_ANNOTATION_SIZED_FOR) || contains(&w, JOB, "SyncerTooSmall"));
    world_stop(&w);
}

static void test_older_jobs_are_not_sized(void)
{
    struct world w;
    run_job(&w, CUSTOM(""));
    fake_api_patch(w.rig.api, JOB, "{\"status\":{\"controllerState\":\"{}\"}}");
    w.options.render.caps = caps;
    w.options.render.syncer_image = "syncer:2";
    w.syncer_says = "{\"phase\":\"Training\",\"parameters\":1000000000}";
    restart(&w);
    UNTIL(&w, says(&w, "Degraded", "True/SyncerTooSmall") && contains(&w, SET, "syncer:2"));
    CU_ASSERT(contains(&w, SET, "\"64Mi\"") && !contains(&w, SET, "DILOCO_PARAMETERS_MAX"));
    world_stop(&w);
}

static void test_syncer_leaves_only_a_node_that_is_off(void)
{
    struct world w;
    run_job(&w, CUSTOM(""));
    fake_api_put(w.rig.api, NODE, "{\"status\":{\"conditions\":[{\"type\":\"Ready\",\"status\":\"Unknown\"}]}}");
    UNTIL(&w, says(&w, "Degraded", "True/SyncerNodeLost"));
    CU_ASSERT(contains(&w, JOB, "kubectl taint node n1 node.kubernetes.io/out-of-service"));
    CU_ASSERT_EQUAL(fake_api_requests(w.rig.api, "DELETE", "demo-syncer-0"), 0);
    fake_api_patch(w.rig.api, NODE,
                   "{\"spec\":{\"taints\":[{\"key\":\"node.cloudprovider.kubernetes.io/shutdown\"}]}}");
    UNTIL(&w, fake_api_requests(w.rig.api, "DELETE", "demo-syncer-0") > 0);
    world_stop(&w);
}

/* The rig puts every pod on n1, as a scheduler may if the pod tolerates all taints. */
static void test_learner_leaves_a_terminating_node(void)
{
    struct world w;
    run_job(&w, CUSTOM(""));
    UNTIL(&w, contains(&w, PODS "/demo-learner-0-1", "Running"));
    fake_api_put(w.rig.api, NODE,
                 "{\"spec\":{\"taints\":[{\"key\":\"aws-node-termination-handler/spot-itn\"}]},"
                 "\"status\":{\"conditions\":[{\"type\":\"Ready\",\"status\":\"True\"}]}}");
    UNTIL(&w, count_if(&w, EVENTS, is_event, "NodeTerminating: demo-learner-0-1 ") == 1);
    UNTIL(&w, !has_pod(&w, "demo-learner-0-1") && count_pods(&w, "learner") == 1);
    CU_ASSERT_EQUAL(fake_api_requests(w.rig.api, "DELETE", "demo-syncer-0"), 0);
    world_stop(&w);
}

#define INIT_FAILED(phase, restarts)                                                                                   \
    "{\"status\":{\"phase\":\"" phase                                                                                  \
    "\",\"containerStatuses\":[{\"name\":\"learner\",\"state\":{\"waiting\":{\"reason\":\"PodInitializing\"}}}],"      \
    "\"initContainerStatuses\":[{\"name\":\"download\",\"restartCount\":" restarts                                     \
    ",\"state\":{\"terminated\":{\"exitCode\":2,\"message\":\"no such bucket\"}}}]}}"

static void fail_init_until_given_up(const char *spec, const char *rank, const char *status)
{
    struct world w;
    run_job(&w, spec);
    /* If these pods seemed to have run for long, the operator would rightly forget the earlier crashes. */
    w.worker_status = "{\"spec\":{\"nodeName\":\"n1\"},\"status\":{\"phase\":\"Pending\"}}";
    for (int incarnation = 1; incarnation <= 7; incarnation++) {
        char path[128];
        snprintf(path, sizeof path, PODS "/demo-learner-0-%d%s", incarnation, rank);
        UNTIL(&w, contains(&w, path, "\"phase\""));
        let_pass(&w, 100 * DL_NS_PER_MS); /* The outcome must not depend on the operator missing this state. */
        CU_ASSERT(incarnation <= 3 || contains(&w, path, "matchFields"));
        fake_api_patch(w.rig.api, path, status);
    }
    UNTIL(&w, says(&w, "Failed", "True/CrashLoop"));
    CU_ASSERT(contains(&w, JOB, "ended with 2: init container download: no such bucket"));
    UNTIL(&w, count_if(&w, EVENTS, is_event, "CrashLoop: demo-learner-0-") > 0);
    world_stop(&w);
}

static void test_failing_init_container_fails_the_job(void)
{
    fail_init_until_given_up(CUSTOM("\"podsPerLearner\":2,"), "-1", INIT_FAILED("Failed", "0"));
    fail_init_until_given_up(CUSTOM(""), "", INIT_FAILED("Pending", "3"));
}

UNIT_MAIN("controller_healing", {"only edits restart syncers", test_only_edits_restart_syncers},
          {"an unreadable key is not replaced", test_unreadable_key_is_not_replaced},
          {"an undersized syncer is named, and its claim grows", test_undersized_syncer_is_named_and_its_claim_grows},
          {"syncers are sized once for the reported model", test_syncers_are_sized_once_for_the_reported_model},
          {"an upgrade shrinks and restarts nothing", test_an_upgrade_shrinks_and_restarts_nothing},
          {"older jobs are not sized", test_older_jobs_are_not_sized},
          {"a syncer leaves only a node that is off", test_syncer_leaves_only_a_node_that_is_off},
          {"a learner leaves a terminating node", test_learner_leaves_a_terminating_node},
          {"a failing init container fails the job", test_failing_init_container_fails_the_job})
