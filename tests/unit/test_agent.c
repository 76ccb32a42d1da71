/* Tests when the operator takes an elastic learner's pod for silent, when it dismisses an agent, and which pools get
 * one. */
#include "common/mem.h"
#include "operator/reconcile/agent.h"
#include "tests/unit/objects_rig.h"

#define S INT64_C(1000000000)

struct pair {
    struct op_agent a, b;
    int64_t now;
};

/* One poll per second. NULL: no answer. */
static struct op_agent_peers poll_for(struct pair *p, int seconds, const char *a, const char *b)
{
    for (int i = 0; i < seconds; i++) {
        p->now += S;
        op_agent_hear(&p->a, "a", a, p->now);
        op_agent_hear(&p->b, "b", b, p->now);
    }
    struct op_agent_peers peers = {0};
    op_agent_peers_add(&peers, &p->a);
    op_agent_peers_add(&peers, &p->b);
    return peers;
}

static bool is_b_silent_after(struct pair *p, int seconds, const char *a)
{
    struct op_agent_peers peers = poll_for(p, seconds, a, NULL);
    return op_agent_is_silent(&p->b, &peers);
}

static bool is_a_dismissed_after(struct pair *p, int seconds, const char *a, const char *b)
{
    struct op_agent_peers peers = poll_for(p, seconds, a, b);
    return op_agent_is_dismissed(&p->a, &peers);
}

static struct pair running(void)
{
    struct pair p = {0};
    poll_for(&p, 1, "a 1 running", "b 1 running");
    return p;
}

static void test_a_pod_is_silent_after_ten_seconds(void)
{
    struct pair p = running();
    CU_ASSERT(!is_b_silent_after(&p, 9, "a 1 running") && !op_agent_answers(&p.b));
    CU_ASSERT(is_b_silent_after(&p, 1, "a 1 running"));
    poll_for(&p, 1, "a 1 running", "b 1 running");
    CU_ASSERT(!is_b_silent_after(&p, 1, "a 1 running") && op_agent_answers(&p.b));
}

static void test_the_operators_own_trouble_silences_nobody(void)
{
    struct pair never_reached = {0}, cut_off = running(), paused = running(), training = running();
    CU_ASSERT(!is_b_silent_after(&never_reached, 100, "a 1 running"));
    CU_ASSERT(!is_b_silent_after(&cut_off, 100, NULL));
    paused.now += 100 * S;
    CU_ASSERT(!is_b_silent_after(&paused, 1, "a 1 running"));
    for (uint64_t step = 1; step < 10; step++) {
        op_agent_see_step(&training.a, step, training.now);
        CU_ASSERT(!is_b_silent_after(&training, 9, "a 1 running"));
    }
    op_agent_see_step(&training.a, 9, training.now);
    CU_ASSERT(is_b_silent_after(&training, 1, "a 1 running"));
}

static void test_an_ended_trainer_waits_for_word_of_the_other_pods(void)
{
    struct pair crashed = running(), bereft = running();
    CU_ASSERT(!is_a_dismissed_after(&crashed, 5, "a 1 running", "b 1 ended"));
    CU_ASSERT(!is_a_dismissed_after(&crashed, 2, "a 1 ended", "b 1 running"));
    CU_ASSERT(is_a_dismissed_after(&crashed, 1, "a 1 ended", "b 1 running"));
    CU_ASSERT(!is_a_dismissed_after(&crashed, 1, "a 2 ended", "b 2 running"));
    CU_ASSERT(!is_a_dismissed_after(&bereft, 100, "a 1 ended", NULL));
}

static void test_only_the_pods_own_answer_counts(void)
{
    static const char *const wrong[] = {"", "a", "a ", "ab 1 idle", "b 1 idle", "a 1", "a 1 idle ", "<html>"};
    struct op_agent agent = {0};
    for (size_t i = 0; i < DL_COUNT_OF(wrong); i++) {
        op_agent_hear(&agent, "a", wrong[i], S);
    }
    CU_ASSERT(agent.misses == DL_COUNT_OF(wrong) && !op_agent_answers(&agent));
    op_agent_hear(&agent, "a", "a 7 idle", S);
    CU_ASSERT(op_agent_is_in(&agent, 7, OP_AGENT_IDLE) && !op_agent_is_in(&agent, 8, OP_AGENT_IDLE));
}

static void test_a_pod_that_cannot_follow_a_resize_gets_no_orders(void)
{
    static const struct {
        const char *pool, *container;
        bool takes_orders;
    } rows[] = {
        {"minPodsPerLearner: 1", "command: [torchrun, a.py]", true},
        {"minPodsPerLearner: 1", "command: [sh, -c, 'run $PET_NNODES ${PET_NODE_RANK}']", true},
        {"minPodsPerLearner: 1", "command: [run, '$(PET_NPROC_PER_NODE)']", true},
        {"replicas: 1", "command: [torchrun, a.py]", false},
        {"minPodsPerLearner: 1, gang: {scheduler: volcano}", "command: [torchrun, a.py]", false},
        {"minPodsPerLearner: 1", "args: [a.py]", false},
        {"minPodsPerLearner: 1", "command: [run, '--nodes=$(PET_NNODES)']", false},
        {"minPodsPerLearner: 1", "command: [run], env: [{name: PET_MASTER_PORT, value: '1'}]", false},
        {"minPodsPerLearner: 1",
         "command: [run], env: [{name: R, valueFrom: {fieldRef: {fieldPath: \"metadata.labels['diloco.dev/rank']\"}}}]",
         false},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        char text[1024];
        snprintf(text, sizeof text,
                 "  learners: {replicas: 1, pools: [{name: p, podsPerLearner: 2, %s, template: {spec: {containers: "
                 "[{name: learner, image: x, %s}]}}}]}\n",
                 rows[i].pool, rows[i].container);
        struct dl_spec *spec = parse(text);
        struct op_render render = {.spec = spec, .job_uid = "uid", .options = &options};
        struct op_pod_id pod = {.kind = OP_LEARNER, .incarnation = 1, .pods = 2};
        DL_AUTO_FREE char *rendered = NULL;
        CU_ASSERT_EQUAL_FATAL(op_render_pod(&render, &pod, 0, &rendered, NULL), DL_OK);
        bool has_command = strstr(rows[i].container, "command") != NULL;
        if ((strstr(rendered, "diloco-agent\",\"run\"") != NULL) != rows[i].takes_orders ||
            (strstr(rendered, OP_ANNOTATION_ORDER) != NULL) != rows[i].takes_orders ||
            (strstr(rendered, "diloco-agent\",\"supervise\"") != NULL) != (has_command && !rows[i].takes_orders)) {
            printf("\n%s; %s\n", rows[i].pool, rows[i].container);
            CU_FAIL("the wrong pods have an agent");
        }
        dl_spec_free(spec);
    }
}

UNIT_MAIN("agent", {"a pod is silent after ten seconds", test_a_pod_is_silent_after_ten_seconds},
          {"the operator's own trouble silences nobody", test_the_operators_own_trouble_silences_nobody},
          {"an ended trainer waits for word of the other pods", test_an_ended_trainer_waits_for_word_of_the_other_pods},
          {"only the pod's own answer counts", test_only_the_pods_own_answer_counts},
          {"a pod that cannot follow a resize gets no orders", test_a_pod_that_cannot_follow_a_resize_gets_no_orders})
