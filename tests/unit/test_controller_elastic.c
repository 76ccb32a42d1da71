/* Tests elastic learners in the virtual cluster: the pods of each size, spare pods, gang schedulers and status.
 * A spare stays pending until a test places it. */
#include "common/mem.h"
#include "tests/unit/virtual_staged.h"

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
#define GROUPS "podgroups"

#define RUNNING "\"phase\":\"Running\""

static void run_job(const char *spec, size_t pods)
{
    begin_stage();
    stage.options.limits.settle_ns = 3600 * DL_NS_PER_SECOND;
    stage.options.render.scavenge_priority_class = "low";
    restart_operator();
    put_job(spec);
    UNTIL(count_objects(PODS, "learner", RUNNING) == pods && says("phase", "Running"));
}

/* From now on the syncer hears learner 0 from this pod. */
static void connect_pod(const char *path, char status[512])
{
    const cJSON *pod = existing(path)->json;
    snprintf(status, 512,
             "{\"job\":\"demo\",\"phase\":\"Training\",\"round\":3,\"connected\":1,\"learners\":[{\"learner\":0,"
             "\"uid\":\"%s\",\"admission\":1,\"state\":\"connected\"}]}",
             dl_json_text(dl_json_member(pod, "metadata"), "uid", ""));
    stage.syncer_says = status;
}

static void test_a_learner_shrinks_on_its_nodes_and_grows_onto_its_spare(void)
{
    char status[512];
    run_job(POOL(2, ""), 6);
    patch(PODS "/demo-learner-0-1-2", RUNS_ON("n3"));
    patch(PODS "/demo-learner-0-1-1", RUNS_ON("n3"));
    patch(PODS "/demo-learner-0-1-0", EVICTED);
    UNTIL(has_pod("demo-spare-0-2-0") && count_pods("learner-0") == 2);
    CU_ASSERT(contains(PODS "/demo-learner-0-2-1", PREFERS("n3")));
    CU_ASSERT(contains(PODS "/demo-learner-0-2-1", "\"PET_NNODES\",\"value\":\"2\""));
    const char *spare = PODS "/demo-spare-0-2-0";
    CU_ASSERT(contains(spare, "\"command\":[\"sleep\"") && contains(spare, "\"nvidia.com/gpu\":\"8\""));
    CU_ASSERT(contains(spare, "\"priorityClassName\":\"low\"") && contains(spare, "role\":\"spare\""));
    CU_ASSERT(!contains(spare, "train.py") && !contains(spare, "Probe") && !contains(spare, "secretName"));
    UNTIL(contains(JOB, "\"pods\":5,\"shrunk\":1"));
    UNTIL(count_events("Shrunk: learner 0 starts with 2 of 3 pods") == 1);

    stage.options.limits.settle_ns = 0;
    restart_operator();
    connect_pod(PODS "/demo-learner-0-2-0", status);
    patch(spare, RUNS_ON("n2"));
    UNTIL(count_objects(PODS, "learner", RUNNING) == 6 && count_pods("spare") == 0);
    CU_ASSERT_EQUAL(count_objects(PODS, "learner", PREFERS("n2")), 1);
    CU_ASSERT_EQUAL(count_pods("learner-1-1-"), 3);
    UNTIL(count_events("Resize: demo-learner-0-2-0") == 1);
    end_stage();
}

/* --- resizing in place --- */

#define FIRST(rank) PODS "/demo-learner-0-1-" #rank
#define RUNS_WITH_AGENT                                                                                                \
    "{\"spec\":{\"nodeName\":\"n1\"},\"status\":{\"phase\":\"Running\",\"podIP\":\"127.0.0.1\","                       \
    "\"containerStatuses\":[{\"state\":{\"running\":{\"startedAt\":\"2026-01-01T00:00:00Z\"}}}]}}"

static unsigned agent_polls;
static bool are_trainers_stuck;

static enum dl_rc answer_for_agents(const char *name, char *body, size_t size)
{
    const struct object *pod = find(&op_res_pods, name);
    if (pod == NULL || has_role(pod, "syncer")) {
        return answer_as_staged(name, body, size);
    }
    const char *order = dl_json_text(at(pod->json, "metadata", "annotations"), "diloco.dev/order", "run 0");
    snprintf(body, size, "u%d %ld %s", pod->id, strtol(strchr(order, ' '), NULL, 10),
             order[0] == 's' && !are_trainers_stuck ? "idle" : "running");
    agent_polls++;
    return DL_OK;
}

static void await_agents(void)
{
    unsigned before = agent_polls;
    UNTIL(agent_polls > before + 12);
}

static void run_agents(void)
{
    run_job(POOL(1, ""), 3);
    are_trainers_stuck = false;
    world.ask_syncer = answer_for_agents;
    stage.worker_status = RUNS_WITH_AGENT;
    patch(FIRST(0), RUNS_WITH_AGENT);
    patch(FIRST(1), RUNS_WITH_AGENT);
    patch(FIRST(2), RUNS_WITH_AGENT);
    await_agents();
}

static void test_pods_stay_when_a_learner_shrinks_and_grows(void)
{
    char status[512];
    run_agents();
    CU_ASSERT(contains(FIRST(0), "agent\",\"run\",\"/etc/diloco/agent/order\",\"7004\",\"45\",\"torchrun\"]"));
    are_trainers_stuck = true;
    patch(FIRST(0), EVICTED);
    UNTIL(contains(FIRST(1), "\"stop 1 15\"") && contains(FIRST(2), "\"stop 1 15\""));
    await_agents();
    CU_ASSERT(count_pods("learner") == 2 && contains(FIRST(1), "\"stop 1 15\""));
    are_trainers_stuck = false;
    UNTIL(has_pod("demo-spare-0-2-0") && count_pods("learner") == 2);
    CU_ASSERT(contains(FIRST(1), "\"run 2 DILOCO_INCARNATION=2 PET_NNODES=2 PET_NODE_RANK=0 "));
    CU_ASSERT(contains(FIRST(2), " PET_NODE_RANK=1 PET_MASTER_ADDR=learner-0-1-1.demo-learner.a.svc "));
    UNTIL(count_events("Resized: learner 0 restarts with 2 pods, of which 2 stay") == 1);

    stage.options.limits.settle_ns = 0;
    restart_operator();
    await_agents();
    connect_pod(FIRST(1), status);
    patch(PODS "/demo-spare-0-2-0", RUNS_ON("n2"));
    UNTIL(count_objects(PODS, "learner", RUNNING) == 3 && count_pods("spare") == 0);
    CU_ASSERT(contains(FIRST(2), " PET_NNODES=3 PET_NODE_RANK=1 "));
    CU_ASSERT_EQUAL(count_objects(PODS, "learner", PREFERS("n2")), 1);
    CU_ASSERT_EQUAL(count_objects(PODS, "learner", "learner-0-1-1.demo-learner.a.svc"), 3);
    CU_ASSERT_EQUAL(count_objects(PODS, "learner", "\"diloco.dev/token-generation\":\"1\""), 3);
    end_stage();
}

static void test_pods_that_cannot_stay_are_replaced(void)
{
    enum { REFUSED_STOP, REFUSED_RUN, NEW_OPERATOR, CAUSES };
    const struct refusal refusal = {"PATCH", "/pods/", DL_EDENIED, "no", NULL};
    for (int cause = 0; cause < CAUSES; cause++) {
        run_agents();
        are_trainers_stuck = true;
        if (cause == REFUSED_STOP) {
            stage.refusal = refusal;
        }
        patch(FIRST(0), EVICTED);
        if (cause != REFUSED_STOP) {
            UNTIL(contains(FIRST(1), "\"stop 1") && contains(FIRST(2), "\"stop 1"));
        }
        if (cause == REFUSED_RUN) {
            stage.refusal = refusal;
        } else if (cause == NEW_OPERATOR) {
            restart_operator();
        }
        are_trainers_stuck = cause == NEW_OPERATOR;
        UNTIL(count_pods("learner-0-1-") == 0 && count_objects(PODS, "learner", RUNNING) > 0);
        end_stage();
    }
}

/* An older operator's pods have no agent, whatever answers on its port. */
static void test_pods_from_before_an_upgrade_are_replaced(void)
{
    static const char without_agent[] = "{\"metadata\":{\"annotations\":{\"diloco.dev/order\":null}}}";
    run_agents();
    patch(FIRST(0), without_agent);
    patch(FIRST(1), without_agent);
    patch(FIRST(2), without_agent);
    restart_operator();
    patch(FIRST(0), EVICTED);
    UNTIL(count_pods("learner-0-1-") == 0 && count_objects(PODS, "learner", RUNNING) == 2);
    CU_ASSERT_EQUAL(count_objects(PODS, "learner", "\"diloco.dev/order\":\"run "), 2);
    end_stage();
}

static void test_a_suspension_deletes_released_pods(void)
{
    run_agents();
    are_trainers_stuck = true;
    patch(FIRST(0), EVICTED);
    UNTIL(contains(FIRST(1), "\"stop 1"));
    patch(JOB, "{\"spec\":{\"suspend\":true}}");
    UNTIL(count_pods("learner") == 0 && says("phase", "Suspended"));
    end_stage();
}

/* --- gang schedulers and spares --- */

static void test_kueue_is_asked_for_the_full_size(void)
{
    run_job(POOL(1, "\"gang\":{\"scheduler\":\"kueue\",\"queue\":\"q\"},"), 3);
    patch(PODS "/demo-learner-0-1-0", EVICTED);
    UNTIL(count_pods("learner-0-2-") == 3);
    CU_ASSERT(contains(PODS "/demo-learner-0-2-0", "pod-group-total-count\":\"3\""));
    CU_ASSERT_EQUAL(count_pods("spare"), 0);
    end_stage();
}

static void test_a_learner_shrinks_to_one_pod_and_its_spares_end_with_the_job(void)
{
    run_job(POOL(1, ""), 3);
    patch(PODS "/demo-learner-0-1-0", EVICTED);
    UNTIL(has_pod("demo-spare-0-2-0"));
    patch(PODS "/demo-learner-0-2-0", EVICTED);
    UNTIL(count_pods("spare-0-3-") == 2 && count_pods("spare") == 2);
    CU_ASSERT(contains(PODS "/demo-learner-0-3", "\"PET_NNODES\",\"value\":\"1\""));
    patch(JOB, "{\"spec\":{\"suspend\":true}}");
    UNTIL(count_pods("spare") == 0);
    end_stage();
}

static void test_volcano_groups_follow_the_size(void)
{
    run_job(POOL(1, "\"gang\":{\"scheduler\":\"volcano\"},"), 3);
    patch(PODS "/demo-learner-0-1-0", EVICTED);
    UNTIL(has_pod("demo-spare-0-2-0"));
    CU_ASSERT(contains(GROUPS "/demo-0-2", "\"minMember\":2"));
    CU_ASSERT(contains(GROUPS "/demo-0-2", "\"nvidia.com/gpu\":\"16\""));
    end_stage();
}

static void test_pending_spares_make_way_for_a_resize(void)
{
    run_job(POOL(2, ""), 6);
    patch(PODS "/demo-learner-0-1-0", EVICTED);
    UNTIL(has_pod("demo-spare-0-2-0"));
    stage.worker_status = "{\"status\":{\"phase\":\"Pending\"}}";
    patch(PODS "/demo-learner-1-1-0", EVICTED);
    UNTIL(count_pods("learner-1-2-") == 2 && count_pods("spare") == 0);
    patch(PODS "/demo-learner-1-2-0", RUNS_ON("n1"));
    patch(PODS "/demo-learner-1-2-1", RUNS_ON("n1"));
    UNTIL(has_pod("demo-spare-0-2-0") && has_pod("demo-spare-1-2-0"));
    end_stage();
}

static void test_refusals_and_excluded_sizes_are_events(void)
{
    run_job(POOL(1, ""), 3);
    patch(PODS "/demo-learner-0-1-0", EVICTED);
    UNTIL(has_pod("demo-spare-0-2-0"));
    refuse("POST", "/pods/demo-spare", DL_EDENIED, "exceeded quota");
    erase(existing(PODS "/demo-spare-0-2-0"));
    UNTIL(count_events("CannotGrow: spare pod demo-spare-0-2-0 was refused") == 1);
    patch(PODS "/demo-learner-0-2-0", POD_ENDED("Failed", "\"exitCode\":137,\"reason\":\"OOMKilled\""));
    UNTIL(count_pods("learner-0-3-") == 3);
    UNTIL(count_events("SizeExcluded: learners of pool big fail with 2 pods") == 1);
    end_stage();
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
