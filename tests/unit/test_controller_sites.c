/* Tests jobs that span clusters: publishing one, counting its remote learners, and joining it by invitation. */
#include "tests/unit/controller_rig.h"

#define SERVICE "/api/v1/namespaces/a/services/demo-public"
#define INGRESS "/apis/networking.k8s.io/v1/namespaces/a/ingresses/demo-public"
#define ROUTE "/apis/gateway.networking.k8s.io/v1/namespaces/a/httproutes/demo-public"
#define POLICY "/apis/networking.k8s.io/v1/namespaces/a/networkpolicies/demo-syncer"
#define JOB_FILE "/api/v1/namespaces/a/configmaps/demo-spec"
#define EXPOSE(members) "\"syncer\":{\"expose\":{" members "}}"
#define EDIT(members) "{\"spec\":{" members "}}"

static void test_exposure_follows_the_spec(void)
{
    struct world w;
    world_start(&w);
    put_job(&w, EXPOSE("\"type\":\"Ingress\",\"host\":\"h\",\"tlsSecretName\":\"cert\",\"annotations\":{\"k\":\"v\"}"));
    UNTIL(&w, contains(&w, JOB, "\"url\":\"https://h\"") && contains(&w, JOB, "\\\"Ingress\\\":true"));
    CU_ASSERT(contains(&w, INGRESS, "\"tls\":[{\"hosts\":[\"h\"],\"secretName\":\"cert\"}]"));
    CU_ASSERT(contains(&w, INGRESS, "\"k\":\"v\"") && contains(&w, INGRESS, "\"port\":{\"number\":80}"));
    UNTIL(&w, contains(&w, SERVICE, "\"port\":80,\"targetPort\":7003") && contains(&w, POLICY, "\"port\":7003") &&
                  contains(&w, SET, "DILOCO_GATEWAY_SHARDS") && is_there(&w, JOB_FILE));
    CU_ASSERT(contains(&w, SERVICE, "\"k\":\"v\""));
    CU_ASSERT(contains(&w, SERVICE, "\"publishNotReadyAddresses\":true"));
    CU_ASSERT_FALSE(contains(&w, JOB_FILE, "expose")); /* Older learners would reject the field. */

    op_controller_free(w.controller);
    fake_api_patch(w.rig.api, JOB, EDIT(EXPOSE("\"type\":\"Gateway\",\"gateway\":\"infra/edge\"")));
    start_controller(&w);
    UNTIL(&w, !is_there(&w, INGRESS) && contains(&w, ROUTE, "{\"namespace\":\"infra\",\"name\":\"edge\"}"));

    fake_api_patch(w.rig.api, JOB, EDIT(EXPOSE("\"type\":\"LoadBalancer\",\"host\":null")));
    UNTIL(&w, !is_there(&w, ROUTE) && says(&w, "Degraded", "True/AddressPending"));
    fake_api_patch(w.rig.api, SERVICE, "{\"status\":{\"loadBalancer\":{\"ingress\":[{\"ip\":\"2001:db8::1\"}]}}}");
    UNTIL(&w, contains(&w, JOB, "\"url\":\"https://[2001:db8::1]\""));

    w.syncer_says = succeeded;
    w.workers_leave = true;
    UNTIL(&w, says(&w, "phase", "Succeeded"));
    w.syncer_says = training;
    w.workers_leave = false;
    fake_api_patch(w.rig.api, JOB, EDIT("\"training\":{\"tokenBudget\":2000000000}"));
    UNTIL(&w, !says(&w, "phase", "Succeeded") && contains(&w, JOB, "\"url\":\"https://[2001:db8::1]\""));
    world_stop(&w);
}

/* This edit may start a rollout, whose condition would hide that of the address in the test above. */
static void test_syncers_hear_of_a_custom_trainer(void)
{
    struct world w;
    world_start(&w);
    put_job(&w, EXPOSE("\"type\":\"Ingress\",\"host\":\"h\""));
    UNTIL(&w, contains(&w, SET, "DILOCO_GATEWAY_SHARDS"));
    CU_ASSERT_FALSE(contains(&w, SET, "DILOCO_CUSTOM_TRAINER"));
    UNTIL(&w, contains(&w, JOB, "pool-replicas")); /* A pool may omit its replicas once the job has a number. */
    fake_api_patch(w.rig.api, JOB,
                   EDIT("\"learners\":{\"pools\":[{\"name\":\"default\",\"template\":{\"spec\":{\"containers\":"
                        "[{\"name\":\"learner\",\"command\":[\"train\"]}]}}}]}"));
    UNTIL(&w, contains(&w, SET, "DILOCO_CUSTOM_TRAINER"));
    world_stop(&w);
}

static void test_rejected_exposure(void)
{
    struct world w;
    world_start(&w);
    fake_api_fault(w.rig.api, (struct fake_fault){.method = "PATCH", .part = "ingresses", .times = 999, .status = 403});
    put_job(&w, EXPOSE("\"type\":\"Ingress\",\"host\":\"h\""));
    UNTIL(&w, says(&w, "Degraded", "True/ExposeFailed") && has_pod(&w, "demo-learner-0-1"));
    CU_ASSERT(contains(&w, JOB, "exposeTypes"));
    fake_api_patch(w.rig.api, JOB, EDIT(EXPOSE("\"type\":\"None\"")));
    UNTIL(&w, !is_there(&w, SERVICE) && !contains(&w, POLICY, "\"port\":7003") && !contains(&w, JOB, "ExposeFailed"));
    world_stop(&w);
}

static void test_remote_learners_count(void)
{
    struct world w;
    world_start(&w);
    w.syncer_says = "{\"phase\":\"Training\",\"remote\":2,\"sites\":[{\"name\":\"lab\",\"remote\":true,\"connected\":2,"
                    "\"tokensMerged\":3,\"tokensLost\":1}]}";
    put_job(&w, "\"learners\":{\"min\":0,\"max\":3,\"replicas\":0}");
    UNTIL(&w, says(&w, "Ready", "True/Training"));
    CU_ASSERT(contains(&w, JOB, "\"remote\":2") && contains(&w, JOB, "\"mergedShare\":\"0.750\""));
    fake_api_patch(w.rig.api, JOB, EDIT("\"learners\":{\"replicas\":3}"));
    UNTIL(&w, contains(&w, PODS "/demo-learner-0-1", "Running"));
    CU_ASSERT_EQUAL(count_pods(&w, "learner"), 1);
    w.syncer_says = training;
    UNTIL(&w, count_pods(&w, "learner") == 3);
    world_stop(&w);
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

static bool pod_contains(struct world *w, const char *name, const char *part)
{
    char path[256];
    snprintf(path, sizeof path, PODS "/%s", name);
    return contains(w, path, part);
}

static void test_guest_follows_its_home(void)
{
    struct world w;
    world_start(&w);
    w.syncer_says = RELAY(TRAINING, "connected");
    put_job(&w, "\"invitation\":\"big-lab\",\"learners\":{\"replicas\":4}");
    UNTIL(&w, count_pods(&w, "learner") == 2);
    CU_ASSERT(contains(&w, SET, "diloco-relay") && !contains(&w, SET, "volumeClaimTemplates"));
    CU_ASSERT(contains(&w, JOB_FILE, "424242") && contains(&w, JOB_FILE, "/data/x") &&
              !contains(&w, JOB_FILE, "theirs"));
    CU_ASSERT_EQUAL(count_if(&w, PODS, pod_contains, "\"secretName\":\"big-lab\""), 3);
    CU_ASSERT_EQUAL(count_if(&w, PODS, pod_contains, "\"DILOCO_JOB\",\"value\":\"big\""), 2);
    CU_ASSERT_EQUAL(count_if(&w, PODS, pod_contains, "/etc/diloco/token/ca.pem"), 2);
    CU_ASSERT_EQUAL(count_if(&w, PODS, pod_contains, "\"DILOCO_RESULT_FILE\",\"value\":\"/dev/termination-log\""), 2);
    CU_ASSERT_EQUAL(count_if(&w, PODS, pod_contains, "\"DILOCO_LEARNER\",\"value\":\"501\""), 1);
    CU_ASSERT_EQUAL(count_if(&w, PODS, pod_contains, "\"DILOCO_RELAY\",\"value\":\"wss://demo-syncer-0.demo-syncer."),
                    2);
    CU_ASSERT(contains(&w, SET, "\"DILOCO_RELAY_LISTEN\",\"value\":\"*:7000\""));

    w.syncer_says = RELAY(TRAINING, "unknown");
    restart_operator(&w);
    size_t polls = fake_api_requests(w.rig.api, "GET", "/proxy/status");
    UNTIL(&w, fake_api_requests(w.rig.api, "GET", "/proxy/status") > polls + 3);
    CU_ASSERT(count_pods(&w, "learner") == 2 && fake_api_requests(w.rig.api, "DELETE", "/pods") == 0);

    w.syncer_says = RELAY(TRAINING, "unreachable");
    UNTIL(&w, says(&w, "phase", "Suspended") && says(&w, "Degraded", "True/HomeUnreachable"));
    CU_ASSERT(count_pods(&w, "learner") == 0 && has_pod(&w, "demo-syncer-0"));
    w.syncer_says = RELAY(TRAINING, "refused");
    restart_operator(&w);
    UNTIL(&w, says(&w, "Degraded", "True/InvitationRefused") && contains(&w, JOB, "because"));
    w.syncer_says = RELAY(TRAINING, "connected");
    UNTIL(&w, count_pods(&w, "learner") == 2 && says(&w, "phase", "Running"));
    CU_ASSERT_FALSE(contains(&w, JOB, "SyncerTooSmall"));

    w.syncer_says = RELAY("\"phase\":\"Ended\",\"result\":\"succeeded\"", "connected");
    w.workers_leave = true;
    UNTIL(&w, says(&w, "phase", "Succeeded") && count_pods(&w, "demo") == 0);
    CU_ASSERT_EQUAL(fake_api_count(w.rig.api, SECRETS, NULL), 0);
    CU_ASSERT_EQUAL(fake_api_count(w.rig.api, "/api/v1/namespaces/a/persistentvolumeclaims", NULL), 0);
    world_stop(&w);
}

static void test_guest_misses_the_result(void)
{
    struct world w;
    world_start(&w);
    w.syncer_says = RELAY(TRAINING, "connected");
    w.workers_leave = true;
    put_job(&w, "\"invitation\":\"big-lab\"");
    UNTIL(&w, count_if(&w, EVENTS, is_event, "Replaced") > 0);
    CU_ASSERT(says(&w, "Succeeded", "False/NotFinished"));
    w.syncer_says = RELAY(TRAINING, "unreachable"); /* Learners also exit with 0 when the home is stopped. */
    UNTIL(&w, says(&w, "phase", "Suspended"));
    w.syncer_says = RELAY_WITH(TRAINING, "unreachable", "\"budgetSpent\":true,\"stopped\":true,");
    UNTIL(&w, contains(&w, JOB, "job big was stopped by its owner"));
    CU_ASSERT(says(&w, "phase", "Suspended"));
    w.syncer_says = RELAY_WITH(TRAINING, "unreachable", "\"budgetSpent\":true,");
    UNTIL(&w, says(&w, "phase", "Succeeded"));
    world_stop(&w);
}

static void test_guest_explains_its_wait_and_resumes(void)
{
    struct world w;
    world_start(&w);
    w.syncer_says = RELAY(TRAINING, "unknown");
    put_job(&w, "\"invitation\":\"big-lab\"");
    UNTIL(&w, says(&w, "Degraded", "True/HomeUnreachable") && contains(&w, JOB, "connect to job big: because"));
    w.syncer_says = RELAY("\"phase\":\"Ended\",\"result\":\"succeeded\"", "connected");
    w.workers_leave = true;
    UNTIL(&w, says(&w, "phase", "Succeeded") && count_pods(&w, "demo") == 0);
    w.syncer_says = RELAY(TRAINING, "connected");
    w.workers_leave = false;
    fake_api_patch(w.rig.api, JOB, EDIT("\"suspend\":true"));
    UNTIL(&w, says(&w, "phase", "Suspended"));
    fake_api_patch(w.rig.api, JOB, EDIT("\"suspend\":false"));
    UNTIL(&w, says(&w, "phase", "Running") && count_pods(&w, "learner") == 1);
    UNTIL(&w, !says(&w, "Degraded", "True/HomeUnreachable"));
    world_stop(&w);
}

static bool end_learner(struct world *w, const char *name, const char *status)
{
    char path[256];
    snprintf(path, sizeof path, PODS "/%s", name);
    bool is_learner = strstr(name, "learner") != NULL;
    if (is_learner) {
        fake_api_patch(w->rig.api, path, status);
    }
    return is_learner;
}

static void test_guest_hears_the_result_from_a_learner(void)
{
    static const char ended[] =
        POD_ENDED("Succeeded", "\"exitCode\":0,\"message\":\"succeeded\\nthe job has succeeded\\n\"");
    struct world w;
    world_start(&w);
    w.syncer_says = RELAY(TRAINING, "connected");
    put_job(&w, "\"invitation\":\"big-lab\",\"learners\":{\"replicas\":1}");
    UNTIL(&w, count_pods(&w, "learner") == 1);
    CU_ASSERT_EQUAL(count_if(&w, PODS, end_learner, ended), 1);
    UNTIL(&w, says(&w, "phase", "Succeeded"));
    world_stop(&w);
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
        struct world w;
        world_start(&w);
        w.options.render.caps = (struct op_autosize_caps){.memory_bytes = rows[i].cap_gib * 0x1p30, .cores = 2};
        restart_operator(&w);
        w.syncer_says = RELAY(TRAINING, "connected");
        put_job(&w, "\"invitation\":\"big-lab\",\"learners\":{\"replicas\":2}");
        UNTIL(&w, contains(&w, SET, rows[i].memory) && contains(&w, JOB, "sizedFor\\\":7000000000"));
        restart_operator(&w);
        UNTIL(&w, count_pods(&w, "syncer") == rows[i].pods && count_pods(&w, "learner") == 2 &&
                      says(&w, "phase", "Running"));
        CU_ASSERT_EQUAL(contains(&w, SET, "wss://demo-syncer-1."), rows[i].pods > 1);
        CU_ASSERT(contains(&w, SET, rows[i].memory) && !contains(&w, SET, "DILOCO_PARAMETERS_MAX"));
        w.syncer_says = RELAY("\"phase\":\"Ended\",\"result\":\"succeeded\"", "connected");
        w.workers_leave = true;
        UNTIL(&w, says(&w, "phase", "Succeeded") && count_pods(&w, "demo") == 0);
        world_stop(&w);
    }
}

UNIT_MAIN("controller_sites",
          {"the relay is sized for the model, and split by shard", test_the_relay_is_sized_and_split},
          {"a job is published as its spec says, and keeps its address", test_exposure_follows_the_spec},
          {"an exposed job's syncers hear of a custom trainer", test_syncers_hear_of_a_custom_trainer},
          {"a rejected Ingress is named and blocks no training", test_rejected_exposure},
          {"remote learners count towards min and max", test_remote_learners_count},
          {"a guest whose home is gone succeeds only if the budget was used", test_guest_misses_the_result},
          {"a guest says why it cannot connect, and resumes after its end", test_guest_explains_its_wait_and_resumes},
          {"a guest hears the result from a learner", test_guest_hears_the_result_from_a_learner},
          {"a guest starts, pauses, resumes and ends with its home", test_guest_follows_its_home})
