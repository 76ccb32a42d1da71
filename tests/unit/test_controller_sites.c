/* Tests jobs that span clusters: publishing one, counting its remote learners, and joining it by invitation. */
#include "tests/unit/virtual_staged.h"

#define SERVICE "services/demo-public"
#define INGRESS "ingresses/demo-public"
#define ROUTE "httproutes/demo-public"
#define POLICY "networkpolicies/demo-syncer"
#define SPEC_MAP "configmaps/demo-spec"
#define EXPOSE(members) "\"syncer\":{\"expose\":{" members "}}"
#define EDIT(members) "{\"spec\":{" members "}}"

static void test_exposure_follows_the_spec(void)
{
    begin_stage();
    put_job(EXPOSE("\"type\":\"Ingress\",\"host\":\"h\",\"tlsSecretName\":\"cert\",\"annotations\":{\"k\":\"v\"}"));
    UNTIL(contains(JOB, "\"url\":\"https://h\"") && contains(JOB, "\\\"Ingress\\\":true"));
    CU_ASSERT(contains(INGRESS, "\"tls\":[{\"hosts\":[\"h\"],\"secretName\":\"cert\"}]"));
    CU_ASSERT(contains(INGRESS, "\"k\":\"v\"") && contains(INGRESS, "\"port\":{\"number\":80}"));
    UNTIL(contains(SERVICE, "\"port\":80,\"targetPort\":7003") && contains(POLICY, "\"port\":7003") &&
          contains(SET, "DILOCO_GATEWAY_SHARDS") && is_there(SPEC_MAP));
    CU_ASSERT(contains(SERVICE, "\"k\":\"v\""));
    CU_ASSERT(contains(SERVICE, "\"publishNotReadyAddresses\":true"));
    CU_ASSERT_FALSE(contains(SPEC_MAP, "expose")); /* Older learners would reject the field. */

    stop_operator();
    patch(JOB, EDIT(EXPOSE("\"type\":\"Gateway\",\"gateway\":\"infra/edge\"")));
    start_operator();
    UNTIL(!is_there(INGRESS) && contains(ROUTE, "{\"namespace\":\"infra\",\"name\":\"edge\"}"));

    patch(JOB, EDIT(EXPOSE("\"type\":\"LoadBalancer\",\"host\":null")));
    UNTIL(!is_there(ROUTE) && says("Degraded", "True/AddressPending"));
    patch(SERVICE, "{\"status\":{\"loadBalancer\":{\"ingress\":[{\"ip\":\"2001:db8::1\"}]}}}");
    UNTIL(contains(JOB, "\"url\":\"https://[2001:db8::1]\""));

    stage.syncer_says = succeeded;
    stage.workers_leave = true;
    UNTIL(says("phase", "Succeeded"));
    stage.syncer_says = training;
    stage.workers_leave = false;
    patch(JOB, EDIT("\"training\":{\"tokenBudget\":2000000000}"));
    UNTIL(!says("phase", "Succeeded") && contains(JOB, "\"url\":\"https://[2001:db8::1]\""));
    end_stage();
}

/* This edit may start a rollout, whose condition would hide that of the address in the test above. */
static void test_syncers_hear_of_a_custom_trainer(void)
{
    begin_stage();
    put_job(EXPOSE("\"type\":\"Ingress\",\"host\":\"h\""));
    UNTIL(contains(SET, "DILOCO_GATEWAY_SHARDS"));
    CU_ASSERT_FALSE(contains(SET, "DILOCO_CUSTOM_TRAINER"));
    UNTIL(contains(JOB, "pool-replicas")); /* A pool may omit its replicas once the job has a number. */
    patch(JOB, EDIT("\"learners\":{\"pools\":[{\"name\":\"default\",\"template\":{\"spec\":{\"containers\":"
                    "[{\"name\":\"learner\",\"command\":[\"train\"]}]}}}]}"));
    UNTIL(contains(SET, "DILOCO_CUSTOM_TRAINER"));
    end_stage();
}

static void test_rejected_exposure(void)
{
    begin_stage();
    refuse("PATCH", "ingresses", DL_EDENIED, "no");
    put_job(EXPOSE("\"type\":\"Ingress\",\"host\":\"h\""));
    UNTIL(says("Degraded", "True/ExposeFailed") && has_pod("demo-learner-0-1"));
    CU_ASSERT(contains(JOB, "exposeTypes"));
    patch(JOB, EDIT(EXPOSE("\"type\":\"None\"")));
    UNTIL(!is_there(SERVICE) && !contains(POLICY, "\"port\":7003") && !contains(JOB, "ExposeFailed"));
    end_stage();
}

static void test_remote_learners_count(void)
{
    begin_stage();
    stage.syncer_says =
        "{\"phase\":\"Training\",\"remote\":2,\"sites\":[{\"name\":\"lab\",\"remote\":true,\"connected\":2,"
        "\"tokensMerged\":3,\"tokensLost\":1}]}";
    put_job("\"learners\":{\"min\":0,\"max\":3,\"replicas\":0}");
    UNTIL(says("Ready", "True/Training"));
    CU_ASSERT(contains(JOB, "\"remote\":2") && contains(JOB, "\"mergedShare\":\"0.750\""));
    patch(JOB, EDIT("\"learners\":{\"replicas\":3}"));
    UNTIL(contains(PODS "/demo-learner-0-1", "Running"));
    CU_ASSERT_EQUAL(count_pods("learner"), 1);
    stage.syncer_says = training;
    UNTIL(count_pods("learner") == 3);
    end_stage();
}

#define RELAY(status, home) RELAY_WITH(status, home, "")
#define RELAY_WITH(status, home, more)                                                                                 \
    "{" status ",\"parameters\":7000000000,\"relay\":{" more "\"home\":\"" home                                        \
    "\",\"error\":\"because\",\"job\":\"big\","                                                                        \
    "\"endpoints\":\"wss://h:443/shards/0,wss://h:443/shards/"                                                         \
    "1\",\"firstLearner\":500,\"learners\":2,\"hasCa\":true,\"manifest\":\""                                           \
    "{apiVersion: diloco.dev/v1alpha1, kind: DecoupledDiLoCoJob, metadata: {name: big},"                               \
    " spec: {training: {tokenBudget: 424242, data: {paths: [/theirs]}}}}\"}}"
#define TRAINING "\"phase\":\"Training\""

static void test_guest_follows_its_home(void)
{
    begin_stage();
    stage.syncer_says = RELAY(TRAINING, "connected");
    put_job("\"invitation\":\"big-lab\",\"learners\":{\"replicas\":4}");
    UNTIL(count_pods("learner") == 2);
    CU_ASSERT(contains(SET, "diloco-relay") && !contains(SET, "volumeClaimTemplates"));
    CU_ASSERT(contains(SPEC_MAP, "424242") && contains(SPEC_MAP, "/data/x") && !contains(SPEC_MAP, "theirs"));
    CU_ASSERT_EQUAL(count_objects(PODS, "", "\"secretName\":\"big-lab\""), 3);
    CU_ASSERT_EQUAL(count_objects(PODS, "", "\"DILOCO_JOB\",\"value\":\"big\""), 2);
    CU_ASSERT_EQUAL(count_objects(PODS, "", "/etc/diloco/token/ca.pem"), 2);
    CU_ASSERT_EQUAL(count_objects(PODS, "", "\"DILOCO_RESULT_FILE\",\"value\":\"/dev/termination-log\""), 2);
    CU_ASSERT_EQUAL(count_objects(PODS, "", "\"DILOCO_LEARNER\",\"value\":\"501\""), 1);
    CU_ASSERT_EQUAL(count_objects(PODS, "", "\"DILOCO_RELAY\",\"value\":\"wss://demo-syncer-0.demo-syncer."), 2);
    CU_ASSERT(contains(SET, "\"DILOCO_RELAY_LISTEN\",\"value\":\"*:7000\""));

    stage.syncer_says = RELAY(TRAINING, "unknown");
    restart_operator();
    size_t polls = count_requests("FETCH", "syncer");
    UNTIL(count_requests("FETCH", "syncer") > polls + 3);
    CU_ASSERT(count_pods("learner") == 2 && count_requests("DELETE", "/pods") == 0);

    stage.syncer_says = RELAY(TRAINING, "unreachable");
    UNTIL(says("phase", "Suspended") && says("Degraded", "True/HomeUnreachable"));
    CU_ASSERT(count_pods("learner") == 0 && has_pod("demo-syncer-0"));
    stage.syncer_says = RELAY(TRAINING, "refused");
    restart_operator();
    UNTIL(says("Degraded", "True/InvitationRefused") && contains(JOB, "because"));
    stage.syncer_says = RELAY(TRAINING, "connected");
    UNTIL(count_pods("learner") == 2 && says("phase", "Running"));
    CU_ASSERT_FALSE(contains(JOB, "SyncerTooSmall"));

    stage.syncer_says = RELAY("\"phase\":\"Ended\",\"result\":\"succeeded\"", "connected");
    stage.workers_leave = true;
    UNTIL(says("phase", "Succeeded") && count_pods("demo") == 0);
    CU_ASSERT_EQUAL(count_objects(SECRETS, "demo", ""), 0);
    CU_ASSERT_EQUAL(count_objects("persistentvolumeclaims", "demo", ""), 0);
    end_stage();
}

static void test_guest_misses_the_result(void)
{
    begin_stage();
    stage.syncer_says = RELAY(TRAINING, "connected");
    stage.workers_leave = true;
    put_job("\"invitation\":\"big-lab\"");
    UNTIL(count_events("Replaced") > 0);
    CU_ASSERT(says("Succeeded", "False/NotFinished"));
    stage.syncer_says = RELAY(TRAINING, "unreachable"); /* Learners also exit with 0 when the home is stopped. */
    UNTIL(says("phase", "Suspended"));
    stage.syncer_says = RELAY_WITH(TRAINING, "unreachable", "\"stopped\":true,");
    UNTIL(contains(JOB, "job big was stopped by its owner"));
    CU_ASSERT(says("phase", "Suspended"));
    end_stage();
}

static void test_guest_explains_its_wait_and_resumes(void)
{
    begin_stage();
    stage.syncer_says = RELAY(TRAINING, "unknown");
    put_job("\"invitation\":\"big-lab\"");
    UNTIL(says("Degraded", "True/HomeUnreachable") && contains(JOB, "connect to job big: because"));
    stage.syncer_says = RELAY("\"phase\":\"Ended\",\"result\":\"succeeded\"", "connected");
    stage.workers_leave = true;
    UNTIL(says("phase", "Succeeded") && count_pods("demo") == 0);
    stage.syncer_says = RELAY(TRAINING, "connected");
    stage.workers_leave = false;
    patch(JOB, EDIT("\"suspend\":true"));
    UNTIL(says("phase", "Suspended"));
    patch(JOB, EDIT("\"suspend\":false"));
    UNTIL(says("phase", "Running") && count_pods("learner") == 1);
    UNTIL(!says("Degraded", "True/HomeUnreachable"));
    end_stage();
}

static void test_guest_hears_the_result_from_a_learner(void)
{
    static const char ended[] =
        POD_ENDED("Succeeded", "\"exitCode\":0,\"message\":\"succeeded\\nthe job has succeeded\\n\"");
    begin_stage();
    stage.syncer_says = RELAY(TRAINING, "connected");
    put_job("\"invitation\":\"big-lab\",\"learners\":{\"replicas\":1}");
    UNTIL(count_pods("learner") == 1);
    EACH_OBJECT(pod, &op_res_pods)
    {
        if (has_role(pod, "learner")) {
            patch_and_free(pod, cJSON_Parse(ended));
        }
    }
    UNTIL(says("phase", "Succeeded"));
    end_stage();
}

/* 7 B parameters need 87 GiB. */
static void test_the_relay_is_sized_and_split(void)
{
    static const struct {
        double cap_gib;
        const char *memory;
        size_t pods;
    } rows[] = {{128, "89073Mi", 1}, {64, "44568Mi", 2}, {32, "32768Mi", 2}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        begin_stage();
        stage.options.render.caps = (struct op_autosize_caps){.memory_bytes = rows[i].cap_gib * 0x1p30, .cores = 2};
        restart_operator();
        stage.syncer_says = RELAY(TRAINING, "connected");
        put_job("\"invitation\":\"big-lab\",\"learners\":{\"replicas\":2}");
        UNTIL(contains(SET, rows[i].memory) && contains(JOB, "sizedFor\\\":7000000000"));
        restart_operator();
        UNTIL(count_pods("syncer") == rows[i].pods && count_pods("learner") == 2 && says("phase", "Running"));
        CU_ASSERT_EQUAL(contains(SET, "wss://demo-syncer-1."), rows[i].pods > 1);
        CU_ASSERT(contains(SET, rows[i].memory) && !contains(SET, "DILOCO_PARAMETERS_MAX"));
        stage.syncer_says = RELAY("\"phase\":\"Ended\",\"result\":\"succeeded\"", "connected");
        stage.workers_leave = true;
        UNTIL(says("phase", "Succeeded") && count_pods("demo") == 0);
        end_stage();
    }
}

UNIT_MAIN("controller_sites",
          {"the relay is sized for the model, and split by shard", test_the_relay_is_sized_and_split},
          {"a job is published as its spec says, and keeps its address", test_exposure_follows_the_spec},
          {"an exposed job's syncers hear of a custom trainer", test_syncers_hear_of_a_custom_trainer},
          {"a rejected Ingress is named and blocks no training", test_rejected_exposure},
          {"remote learners count towards min and max", test_remote_learners_count},
          {"a guest whose home is gone does not succeed without a result", test_guest_misses_the_result},
          {"a guest says why it cannot connect, and resumes after its end", test_guest_explains_its_wait_and_resumes},
          {"a guest hears the result from a learner", test_guest_hears_the_result_from_a_learner},
          {"a guest starts, pauses, resumes and ends with its home", test_guest_follows_its_home})
