/* Tests how the events of autoscalers and the kubelet are read (operator/reconcile/pod_events.h). */
#include <stdio.h>

#include "common/text/time_text.h"
#include "operator/reconcile/pod_events.h"
#include "tests/unit/unit.h"

#define SECOND INT64_C(1000000000)
#define START (1800000000 * SECOND)

struct event {
    int second;
    const char *component, *type, *reason, *message, *container;
};

static bool add(struct op_pod_events *events, struct event event)
{
    char text[512], time[DL_TIME_TEXT_MAX];
    snprintf(text, sizeof text,
             "{\"lastTimestamp\":\"%s\",\"source\":{\"component\":\"%s\"},\"type\":\"%s\",\"reason\":\"%s\","
             "\"message\":\"%s\",\"involvedObject\":{\"fieldPath\":\"%s\"}}",
             dl_time_text(START + event.second * SECOND, 0, time), event.component, event.type, event.reason,
             event.message, event.container);
    cJSON *json = cJSON_Parse(text);
    bool is_taken = op_pod_events_add(events, json);
    cJSON_Delete(json);
    return is_taken;
}

#define NOMINATED(second) ((struct event){second, "karpenter", "Normal", "Nominated", "Pod should schedule on: x", ""})
#define NO_OFFER(second)                                                                                               \
    ((struct event){second, "karpenter", "Warning", "FailedScheduling", "Failed to schedule pod, no offering", ""})
#define KUBELET(second, type, reason, container) ((struct event){second, "kubelet", type, reason, "why", container})

static void test_the_last_answer_counts_in_any_order(void)
{
    const struct event story[] = {NOMINATED(0), NO_OFFER(10), NOMINATED(200)};
    static const int orders[][3] = {{0, 1, 2}, {0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}};
    for (int i = 0; i < 6; i++) {
        struct op_pod_events events = {0};
        for (int k = 0; k < 3; k++) {
            CU_ASSERT(add(&events, story[orders[i][k]]));
        }
        CU_ASSERT(add(&events, NOMINATED(320)) && !op_pod_events_is_refused(&events));
        CU_ASSERT_EQUAL(op_pod_events_node_due_ns(&events), START + 200 * SECOND + OP_NODE_PROVISION_NS);
        CU_ASSERT(add(&events, NO_OFFER(330)) && op_pod_events_is_refused(&events));
        CU_ASSERT_EQUAL(op_pod_events_node_due_ns(&events), 0);
    }
}

static void test_consolidation_refuses_no_pod(void)
{
    static const char message[] = "Failed to schedule pod, would schedule against uninitialized nodeclaim/x";
    struct op_pod_events events = {0};
    CU_ASSERT(add(&events, NOMINATED(0)));
    CU_ASSERT(add(&events, (struct event){120, "karpenter", "Warning", "FailedScheduling", message, ""}));
    CU_ASSERT_FALSE(op_pod_events_is_refused(&events));
    CU_ASSERT_EQUAL(op_pod_events_node_due_ns(&events), START + OP_NODE_PROVISION_NS);
}

static void test_the_scheduler_is_no_autoscaler(void)
{
    struct op_pod_events events = {0};
    CU_ASSERT(add(&events, (struct event){0, "cluster-autoscaler", "Normal", "TriggeredScaleUp", "", ""}));
    CU_ASSERT(!add(&events, (struct event){5, "default-scheduler", "Warning", "FailedScheduling", "0/3 nodes", ""}));
    CU_ASSERT(op_pod_events_node_due_ns(&events) != 0 && events.warning_ns == 0);
    CU_ASSERT(add(&events, (struct event){9, "cluster-autoscaler", "Normal", "NotTriggerScaleUp", "in backoff", ""}));
    CU_ASSERT(op_pod_events_is_refused(&events));
    CU_ASSERT_STRING_EQUAL(events.refusal, "in backoff");
}

static void test_a_pull_lasts_until_its_own_container_is_done(void)
{
    struct op_pod_events events = {0};
    CU_ASSERT_FALSE(op_pod_events_is_pulling(&events));
    CU_ASSERT(add(&events, KUBELET(1, "Normal", "Pulling", "init")) && op_pod_events_is_pulling(&events));
    CU_ASSERT(add(&events, KUBELET(1, "Normal", "Pulled", "init")) && !op_pod_events_is_pulling(&events));
    CU_ASSERT(add(&events, KUBELET(1, "Normal", "Pulling", "learner")) && op_pod_events_is_pulling(&events));
    CU_ASSERT(add(&events, KUBELET(90, "Warning", "Failed", "learner")) && !op_pod_events_is_pulling(&events));
    CU_ASSERT_STRING_EQUAL(events.warning_reason, "Failed");
}

static void test_a_pod_without_an_answer_shares_its_pools_promise(void)
{
    struct op_instance pods[] = {
        {.kind = OP_LEARNER, .state = OP_RUNNING, .node_due_ns = 7},
        {.kind = OP_LEARNER, .state = OP_PENDING},
        {.kind = OP_LEARNER, .state = OP_PENDING, .is_refused = true},
        {.kind = OP_LEARNER, .state = OP_PENDING, .pool = 1},
        {.kind = OP_SYNCER, .state = OP_PENDING},
    };
    op_instances_share_promises(pods, 5);
    for (int i = 0; i < 5; i++) {
        CU_ASSERT_EQUAL(pods[i].node_due_ns, i == 1 ? 7 : 0);
    }
}

UNIT_MAIN("pod_events", {"the last answer counts, in any order", test_the_last_answer_counts_in_any_order},
          {"the scheduler is no autoscaler", test_the_scheduler_is_no_autoscaler},
          {"a pull lasts until its own container is done", test_a_pull_lasts_until_its_own_container_is_done},
          {"a pod without an answer shares its pool's promise", test_a_pod_without_an_answer_shares_its_pools_promise},
          {"consolidation refuses no pod", test_consolidation_refuses_no_pod})
