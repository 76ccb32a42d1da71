/* Tests elastic learners against the fake API server: the pods of each size, spare pods, gang schedulers and status.
 * The rig starts only pods that have a token, so a spare stays pending until a test places it. */
#include "common/mem.h"
#include "tests/unit/controller_rig.h"

#define POOL(replicas, more)                                                                                           \
    "\"learners\":{\"min\":1,\"max\":4,\"replicas\":" #replicas ",\"pools\":[{\"name\":\"big\",\"podsPerLearner\":3,"  \
    "\"minPodsPerLearner\":1," more "\"template\":{\"spec\":{\"containers\":[{\"name\":\"learner\",\"image\":\"x\","   \
    "\"command\":[\"torchrun\"],\"args\":[\"train.py\"],\"readinessProbe\":{},"                                        \
    "\"resources\":{\"limits\":{\"nvidia.com/gpu\":\"8\"}}}]}}}]}"
#define RUNS_ON(node)                                                                                                  \
    "{\"spec\":{\"nodeName\":\"" node "\"},\"status\":{\"phase\":\"Running\",\"containerStatuses\":[{\"state\":{"      \
    "\"running\":{\"startedAt\":\"2026-01-01T00:00:00Z\"}}}]}}"
#define EVICTED "{\"status\":{\"phase\":\"Failed\",\"reason\":\"Evicted\"}}"
#define PREFERS(node) "\"operator\":\"In\",\"values\":[\"" node "\"]"
#define GROUPS "/apis/scheduling.volcano.sh/v1beta1/namespaces/a/podgroups"

#define RUNNING "\"phase\":\"Running\""

static bool is_learner_with(struct world *w, const char *name, const char *text)
{
    char path[256];
    snprintf(path, sizeof path, PODS "/%s", name);
    return strstr(name, "learner") != NULL && contains(w, path, text);
}

static void run_job(struct world *w, const char *spec, size_t pods)
{
    world_start(w);
    w->options.limits.settle_ns = 3600 * DL_NS_PER_SECOND;
    w->options.render.scavenge_priority_class = "low";
    restart_operator(w);
    put_job(w, spec);
    UNTIL(w, count_if(w, PODS, is_learner_with, RUNNING) == pods && says(w, "phase", "Running"));
}

/* From now on the syncer hears learner 0 from this pod. */
static void connect_pod(struct world *w, const char *path, char status[512])
{
    cJSON *pod = fake_api_get(w->rig.api, path);
    snprintf(status, 512,
             "{\"job\":\"demo\",\"phase\":\"Training\",\"round\":3,\"connected\":1,\"learners\":[{\"learner\":0,"
             "\"uid\":\"%s\",\"admission\":1,\"state\":\"connected\"}]}",
             dl_json_text(member(pod, "metadata"), "uid", ""));
    cJSON_Delete(pod);
    w->syncer_says = status;
}

static void test_a_learner_shrinks_on_its_nodes_and_grows_onto_its_spare(void)
{
    struct world w;
    char status[512];
    run_job(&w, POOL(2, ""), 6);
    fake_api_patch(w.rig.api, PODS "/demo-learner-0-1-2", RUNS_ON("n3"));
    fake_api_patch(w.rig.api, PODS "/demo-learner-0-1-1", RUNS_ON("n3"));
    fake_api_patch(w.rig.api, PODS "/demo-learner-0-1-0", EVICTED);
    UNTIL(&w, has_pod(&w, "demo-spare-0-2-0") && count_pods(&w, "learner-0") == 2);
    CU_ASSERT(contains(&w, PODS "/demo-learner-0-2-1", PREFERS("n3")));
    CU_ASSERT(contains(&w, PODS "/demo-learner-0-2-1", "\"PET_NNODES\",\"value\":\"2\""));
    const char *spare = PODS "/demo-spare-0-2-0";
    CU_ASSERT(contains(&w, spare, "\"command\":[\"sleep\"") && contains(&w, spare, "\"nvidia.com/gpu\":\"8\""));
    CU_ASSERT(contains(&w, spare, "\"priorityClassName\":\"low\"") && contains(&w, spare, "role\":\"spare\""));
    CU_ASSERT(!contains(&w, spare, "train.py") && !contains(&w, spare, "Probe") && !contains(&w, spare, "secretName"));
    UNTIL(&w, contains(&w, JOB, "\"pods\":5,\"shrunk\":1"));
    UNTIL(&w, count_if(&w, EVENTS, is_event, "Shrunk: learner 0 starts with 2 of 3 pods") == 1);

    w.options.limits.settle_ns = 0;
    restart_operator(&w);
    connect_pod(&w, PODS "/demo-learner-0-2-0", status);
    fake_api_patch(w.rig.api, spare, RUNS_ON("n4"));
    UNTIL(&w, count_if(&w, PODS, is_learner_with, RUNNING) == 6 && count_pods(&w, "spare") == 0);
    CU_ASSERT_EQUAL(count_if(&w, PODS, is_learner_with, PREFERS("n4")), 1);
    CU_ASSERT_EQUAL(count_pods(&w, "learner-1-1-"), 3);
    UNTIL(&w, count_if(&w, EVENTS, is_event, "Resize: demo-learner-0-2-") == 1);
    world_stop(&w);
}

/* --- resizing in place --- */

#define FIRST(rank) PODS "/demo-learner-0-1-" #rank
#define RUNS_WITH_AGENT                                                                                                \
    "{\"spec\":{\"nodeName\":\"n1\"},\"status\":{\"phase\":\"Running\",\"podIP\":\"127.0.0.1\","                       \
    "\"containerStatuses\":[{\"state\":{\"running\":{\"startedAt\":\"2026-01-01T00:00:00Z\"}}}]}}"

static _Atomic unsigned agent_polls;
static _Atomic bool are_trainers_stuck;

static bool answer_for_agents(void *context, struct fake_conn *conn, const struct fake_request *request)
{
    struct world *w = context;
    const char *port = strstr(request->path, "7004/proxy/");
    if (port == NULL) {
        return answer_for_syncers(context, conn, request);
    }
    char path[256], answer[128];
    snprintf(path, sizeof path, "%.*s", (int)strcspn(request->path, ":%"), request->path);
    cJSON *pod = fake_api_get(w->rig.api, path);
    const cJSON *metadata = member(pod, "metadata");
    const char *order = dl_json_text(member(metadata, "annotations"), "diloco.dev/order", "run 0");
    snprintf(answer, sizeof answer, "%s %ld %s", dl_json_text(metadata, "uid", ""),
             strtol(strchr(order, ' '), NULL, 10), order[0] == 's' && !are_trainers_stuck ? "idle" : "running");
    cJSON_Delete(pod);
    agent_polls++;
    return fake_answer(conn, 200, answer, 0);
}

static void await_agents(struct world *w)
{
    unsigned before = agent_polls;
    UNTIL(w, agent_polls > before + 12);
}

static void run_agents(struct world *w)
{
    run_job(w, POOL(1, ""), 3);
    are_trainers_stuck = false;
    w->rig.api->hook = answer_for_agents;
    w->worker_status = RUNS_WITH_AGENT;
    fake_api_patch(w->rig.api, FIRST(0), RUNS_WITH_AGENT);
    fake_api_patch(w->rig.api, FIRST(1), RUNS_WITH_AGENT);
    fake_api_patch(w->rig.api, FIRST(2), RUNS_WITH_AGENT);
    await_agents(w);
}

static void test_pods_stay_when_a_learner_shrinks_and_grows(void)
{
    struct world w;
    char status[512];
    run_agents(&w);
    CU_ASSERT(contains(&w, FIRST(0), "agent\",\"run\",\"/etc/diloco/agent/order\",\"7004\",\"45\",\"torchrun\"]"));
    are_trainers_stuck = true;
    fake_api_patch(w.rig.api, FIRST(0), EVICTED);
    UNTIL(&w, contains(&w, FIRST(1), "\"stop 1 15\"") && contains(&w, FIRST(2), "\"stop 1 15\""));
    await_agents(&w);
    CU_ASSERT(count_pods(&w, "learner") == 2 && contains(&w, FIRST(1), "\"stop 1 15\""));
    are_trainers_stuck = false;
    UNTIL(&w, has_pod(&w, "demo-spare-0-2-0") && count_pods(&w, "learner") == 2);
    CU_ASSERT(contains(&w, FIRST(1), "\"run 2 DILOCO_INCARNATION=2 PET_NNODES=2 PET_NODE_RANK=0 "));
    CU_ASSERT(contains(&w, FIRST(2), " PET_NODE_RANK=1 PET_MASTER_ADDR=learner-0-1-1.demo-learner.a.svc "));
    UNTIL(&w, count_if(&w, EVENTS, is_event, "Resized: learner 0 restarts with 2 pods, of which 2 stay") == 1);

    w.options.limits.settle_ns = 0;
    restart_operator(&w);
    await_agents(&w);
    connect_pod(&w, FIRST(1), status);
    fake_api_patch(w.rig.api, PODS "/demo-spare-0-2-0", RUNS_ON("n4"));
    UNTIL(&w, count_if(&w, PODS, is_learner_with, RUNNING) == 3 && count_pods(&w, "spare") == 0);
    CU_ASSERT(contains(&w, FIRST(2), " PET_NNODES=3 PET_NODE_RANK=1 "));
    CU_ASSERT_EQUAL(count_if(&w, PODS, is_learner_with, PREFERS("n4")), 1);
    CU_ASSERT_EQUAL(count_if(&w, PODS, is_learner_with, "learner-0-1-1.demo-learner.a.svc"), 3);
    CU_ASSERT_EQUAL(count_if(&w, PODS, is_learner_with, "\"diloco.dev/token-generation\":\"1\""), 3);
    world_stop(&w);
}

static void test_pods_that_cannot_stay_are_replaced(void)
{
    enum { REFUSED_STOP, REFUSED_RUN, NEW_OPERATOR, CAUSES };
    struct fake_fault refusal = {
        .method = "PATCH", .part = "/pods/", .times = 1000, .status = 403, .reason = "Forbidden", .message = "no"};
    for (int cause = 0; cause < CAUSES; cause++) {
        struct world w;
        run_agents(&w);
        are_trainers_stuck = true;
        if (cause == REFUSED_STOP) {
            fake_api_fault(w.rig.api, refusal);
        }
        fake_api_patch(w.rig.api, FIRST(0), EVICTED);
        if (cause != REFUSED_STOP) {
            UNTIL(&w, contains(&w, FIRST(1), "\"stop 1") && contains(&w, FIRST(2), "\"stop 1"));
        }
        if (cause == REFUSED_RUN) {
            fake_api_fault(w.rig.api, refusal);
        } else if (cause == NEW_OPERATOR) {
            restart_operator(&w);
        }
        are_trainers_stuck = cause == NEW_OPERATOR;
        UNTIL(&w, count_pods(&w, "learner-0-1-") == 0 && count_if(&w, PODS, is_learner_with, RUNNING) > 0);
        world_stop(&w);
    }
}

/* An older operator's pods have no agent, whatever answers on its port. */
static void test_pods_from_before_an_upgrade_are_replaced(void)
{
    static const char without_agent[] = "{\"metadata\":{\"annotations\":{\"diloco.dev/order\":null}}}";
    struct world w;
    run_agents(&w);
    fake_api_patch(w.rig.api, FIRST(0), without_agent);
    fake_api_patch(w.rig.api, FIRST(1), without_agent);
    fake_api_patch(w.rig.api, FIRST(2), without_agent);
    restart_operator(&w);
    fake_api_patch(w.rig.api, FIRST(0), EVICTED);
    UNTIL(&w, count_pods(&w, "learner-0-1-") == 0 && count_if(&w, PODS, is_learner_with, RUNNING) == 2);
    CU_ASSERT_EQUAL(count_if(&w, PODS, is_learner_with, "\"diloco.dev/order\":\"run "), 2);
    world_stop(&w);
}

static void test_a_suspension_deletes_released_pods(void)
{
    struct world w;
    run_agents(&w);
    are_trainers_stuck = true;
    fake_api_patch(w.rig.api, FIRST(0), EVICTED);
    UNTIL(&w, contains(&w, FIRST(1), "\"stop 1"));
    fake_api_patch(w.rig.api, JOB, "{\"spec\":{\"suspend\":true}}");
    UNTIL(&w, count_pods(&w, "learner") == 0 && says(&w, "phase", "Suspended"));
    world_stop(&w);
}

/* --- gang schedulers and spares --- */

static void test_kueue_is_asked_for_the_full_size(void)
{
    struct world w;
    run_job(&w, POOL(1, "\"gang\":{\"scheduler\":\"kueue\",\"queue\":\"q\"},"), 3);
    fake_api_patch(w.rig.api, PODS "/demo-learner-0-1-0", EVICTED);
    UNTIL(&w, count_pods(&w, "learner-0-2-") == 3);
    CU_ASSERT(contains(&w, PODS "/demo-learner-0-2-0", "pod-group-total-count\":\"3\""));
    CU_ASSERT_EQUAL(count_pods(&w, "spare"), 0);
    world_stop(&w);
}

static void test_a_learner_shrinks_to_one_pod_and_its_spares_end_with_the_job(void)
{
    struct world w;
    run_job(&w, POOL(1, ""), 3);
    fake_api_patch(w.rig.api, PODS "/demo-learner-0-1-0", EVICTED);
    UNTIL(&w, has_pod(&w, "demo-spare-0-2-0"));
    fake_api_patch(w.rig.api, PODS "/demo-learner-0-2-0", EVICTED);
    UNTIL(&w, count_pods(&w, "spare-0-3-") == 2 && count_pods(&w, "spare") == 2);
    CU_ASSERT(contains(&w, PODS "/demo-learner-0-3", "\"PET_NNODES\",\"value\":\"1\""));
    fake_api_patch(w.rig.api, JOB, "{\"spec\":{\"suspend\":true}}");
    UNTIL(&w, count_pods(&w, "spare") == 0);
    world_stop(&w);
}

static void test_volcano_groups_follow_the_size(void)
{
    struct world w;
    run_job(&w, POOL(1, "\"gang\":{\"scheduler\":\"volcano\"},"), 3);
    fake_api_patch(w.rig.api, PODS "/demo-learner-0-1-0", EVICTED);
    UNTIL(&w, has_pod(&w, "demo-spare-0-2-0"));
    CU_ASSERT(contains(&w, GROUPS "/demo-0-2", "\"minMember\":2"));
    CU_ASSERT(contains(&w, GROUPS "/demo-0-2", "\"nvidia.com/gpu\":\"16\""));
    world_stop(&w);
}

static void test_pending_spares_make_way_for_a_resize(void)
{
    struct world w;
    run_job(&w, POOL(2, ""), 6);
    fake_api_patch(w.rig.api, PODS "/demo-learner-0-1-0", EVICTED);
    UNTIL(&w, has_pod(&w, "demo-spare-0-2-0"));
    w.worker_status = "{\"status\":{\"phase\":\"Pending\"}}";
    fake_api_patch(w.rig.api, PODS "/demo-learner-1-1-0", EVICTED);
    UNTIL(&w, count_pods(&w, "learner-1-2-") == 2 && count_pods(&w, "spare") == 0);
    fake_api_patch(w.rig.api, PODS "/demo-learner-1-2-0", RUNS_ON("n1"));
    fake_api_patch(w.rig.api, PODS "/demo-learner-1-2-1", RUNS_ON("n1"));
    UNTIL(&w, has_pod(&w, "demo-spare-0-2-0") && has_pod(&w, "demo-spare-1-2-0"));
    world_stop(&w);
}

static void test_refusals_and_excluded_sizes_are_events(void)
{
    struct world w;
    run_job(&w, POOL(1, ""), 3);
    fake_api_patch(w.rig.api, PODS "/demo-learner-0-1-0", EVICTED);
    UNTIL(&w, has_pod(&w, "demo-spare-0-2-0"));
    struct fake_fault quota = {.method = "POST",
                               .part = "/pods",
                               .times = 1,
                               .status = 403,
                               .reason = "Forbidden",
                               .message = "exceeded quota"};
    fake_api_fault(w.rig.api, quota);
    fake_api_remove(w.rig.api, PODS "/demo-spare-0-2-0");
    UNTIL(&w, count_if(&w, EVENTS, is_event, "CannotGrow: spare pod demo-spare-0-2-0 was refused") == 1);
    fake_api_patch(w.rig.api, PODS "/demo-learner-0-2-0",
                   POD_ENDED("Failed", "\"exitCode\":137,\"reason\":\"OOMKilled\""));
    UNTIL(&w, count_pods(&w, "learner-0-3-") == 3);
    UNTIL(&w, count_if(&w, EVENTS, is_event, "SizeExcluded: learners of pool big fail with 2 pods") == 1);
    world_stop(&w);
}

UNIT_MAIN("controller_elastic",
          {"a learner shrinks on its nodes and grows onto its spare",
           test_a_learner_shrinks_on_its_nodes_and_grows_onto_its_spare},
          {"pods stay when a learner shrinks and grows", test_pods_stay_when_a_learner_shrinks_and_grows},
          {"pods that cannot stay are replaced", test_pods_that_cannot_stay_are_replaced},
          {"pods from before an upgrade are replaced", test_pods_from_before_an_upgrade_are_replaced},
          {"a suspension deletes released pods", test_a_suspension_deletes_released_pods},
          {"Kueue is asked for the full size", test_kueue_is_asked_for_the_full_size},
          {"a learner shrinks to one pod, and its spares end with the job",
           test_a_learner_shrinks_to_one_pod_and_its_spares_end_with_the_job},
          {"Volcano's groups follow the size", test_volcano_groups_follow_the_size},
          {"pending spares make way for a resize", test_pending_spares_make_way_for_a_resize},
          {"refusals and excluded sizes are events", test_refusals_and_excluded_sizes_are_events})
