/* Tests when the operator gives up a syncer: the decision in virtual time, and its steps against a fake API server. */
#include "operator/reconcile/failover.h"
#include "tests/unit/controller_rig.h"

#define SECOND DL_NS_PER_SECOND
#define DAY_SECONDS 86400

/* --- the decision --- */

struct watched {
    struct op_pod pod;
    struct op_node node;
    struct op_failover_shard shard;
    struct op_failover_facts facts;
};

static void watch(struct watched *w)
{
    *w = (struct watched){.pod = {.kind = OP_SYNCER, .has_term = true, .is_up = true, .address = "10.0.0.1"},
                          .node = {.is_ready = true}};
    w->facts = (struct op_failover_facts){.pod = &w->pod,
                                          .node = &w->node,
                                          .is_enabled = true,
                                          .has_witness = true,
                                          .has_other_node = true,
                                          .is_term_applied = true,
                                          .learner_patience_ns = 1800 * SECOND,
                                          .now_ns = INT64_C(1000000) * SECOND};
}

/* One second passes, with one poll. A failover takes no time. Returns whether there was one. */
static bool tick(struct watched *w, bool is_node_ready, bool answers)
{
    w->node.is_ready = is_node_ready;
    w->facts.now_ns += SECOND;
    w->facts.silent_ns = answers ? 0 : w->facts.silent_ns + SECOND;
    w->facts.unanswered = answers ? 0 : w->facts.unanswered + 1;
    if (op_failover_next(&w->shard, &w->facts) != OP_FAILOVER_RAISE_TERM) {
        return false;
    }
    op_failover_raise_term(&w->shard, w->facts.now_ns);
    w->pod.term = w->shard.term;
    w->facts.silent_ns = w->facts.unanswered = 0;
    return true;
}

static int seconds_until_failover(struct watched *w)
{
    int seconds = 1;
    while (seconds < DAY_SECONDS && !tick(w, false, false)) {
        seconds++;
    }
    return seconds;
}

static void test_slow_syncer_is_never_failed_over(void)
{
    struct watched w;
    watch(&w);
    for (int t = 0; t < DAY_SECONDS; t++) {
        tick(&w, true, false); /* It is too busy for any poll, but its node is well. */
    }
    for (int t = 0; t < DAY_SECONDS; t++) {
        tick(&w, false, t % 10 == 0); /* Its kubelet is down, and most polls time out. */
    }
    CU_ASSERT_EQUAL(w.shard.term, 0);
    CU_ASSERT(seconds_until_failover(&w) <= 15);
}

static void test_stalls_that_follow_the_syncer_stop_causing_failovers(void)
{
    struct watched w;
    watch(&w);
    for (int t = 0; t < 3600; t++) { /* Wherever it runs, its node stalls for 50 s of every 2 minutes. */
        tick(&w, t % 120 >= 50, t % 120 >= 50);
    }
    CU_ASSERT_EQUAL(w.shard.term, 2);
    for (int t = 0; t < 3600; t++) {
        tick(&w, true, true);
    }
    CU_ASSERT_EQUAL(seconds_until_failover(&w), 15);
    CU_ASSERT_EQUAL(seconds_until_failover(&w), 30);
}

static void test_only_copy_of_the_weights_is_kept(void)
{
    struct watched w;
    watch(&w);
    w.facts.has_witness = false;
    CU_ASSERT_EQUAL(seconds_until_failover(&w), DAY_SECONDS);
    CU_ASSERT_EQUAL(op_failover_next(&w.shard, &w.facts), OP_FAILOVER_NO_SOURCE);
    w.shard.has_checkpoint = true;
    CU_ASSERT_EQUAL(op_failover_next(&w.shard, &w.facts), OP_FAILOVER_RAISE_TERM);
    w.facts.is_finishing = true;
    CU_ASSERT_EQUAL(op_failover_next(&w.shard, &w.facts), OP_FAILOVER_NO_SOURCE);
    w.shard.has_remote_standby = true;
    CU_ASSERT_EQUAL(op_failover_next(&w.shard, &w.facts), OP_FAILOVER_RAISE_TERM);
    w.facts.has_other_node = false; /* The control plane may have lost all nodes at once. */
    CU_ASSERT_EQUAL(op_failover_next(&w.shard, &w.facts), OP_FAILOVER_WATCH);
}

static void test_syncer_that_returns_in_time_keeps_its_volume(void)
{
    struct watched w;
    watch(&w);
    seconds_until_failover(&w);
    w.pod.term = 0;
    w.facts.is_term_applied = false;
    CU_ASSERT_EQUAL(op_failover_next(&w.shard, &w.facts), OP_FAILOVER_AWAIT_TERM);
    w.facts.is_term_applied = w.node.is_ready = true;
    CU_ASSERT_EQUAL(op_failover_next(&w.shard, &w.facts), OP_FAILOVER_RESTART);
    w.facts.is_claim_deleted = true;
    CU_ASSERT_EQUAL(op_failover_next(&w.shard, &w.facts), OP_FAILOVER_DELETE_POD);
}

/* --- the steps --- */

#define SYNCER PODS "/demo-syncer-0"
#define LEARNER PODS "/demo-learner-0-1"
#define CLAIM "/api/v1/namespaces/a/persistentvolumeclaims/state-demo-syncer-0"
#define TERMS(terms) "\"diloco.dev/terms\":\"" terms "\""

static char status[512];

/* Runs a job until the operator has saved that learner 0, on another node than the syncer, is a standby. */
static void run_with_standby(struct world *w, const char *spec)
{
    world_start(w);
    put_job(w, spec);
    UNTIL(w, says(w, "phase", "Running") && contains(w, LEARNER, "Running"));
    fake_api_put(w->rig.api, CLAIM, "{}");
    fake_api_patch(w->rig.api, LEARNER, "{\"spec\":{\"nodeName\":\"n2\"}}");
    cJSON *pod = fake_api_get(w->rig.api, LEARNER);
    snprintf(status, sizeof status,
             "{\"job\":\"demo\",\"shard\":0,\"phase\":\"Training\",\"round\":3,\"failover\":{\"term\":0},"
             "\"learners\":[{\"learner\":0,\"uid\":\"%s\",\"state\":\"connected\",\"standby\":true}]}",
             dl_json_text(member(pod, "metadata"), "uid", ""));
    cJSON_Delete(pod);
    w->syncer_says = status;
    UNTIL(w, contains(w, JOB, "witness0"));
}

static void lose_zone(struct world *w)
{
    w->syncer_says = NULL;
    fake_api_patch(w->rig.api, SYNCER,
                   "{\"spec\":{\"nodeName\":null},\"status\":{\"phase\":\"Pending\",\"containerStatuses\":null,"
                   "\"conditions\":[{\"type\":\"PodScheduled\",\"status\":\"False\",\"reason\":\"Unschedulable\","
                   "\"lastTransitionTime\":\"2026-01-01T00:00:00Z\","
                   "\"message\":\"0/1 nodes are available: 1 node(s) had volume node affinity conflict.\"}]}}");
}

static void observe_set(struct world *w)
{
    fake_api_patch(w->rig.api, SET, "{\"status\":{\"observedGeneration\":1000}}");
}

static void test_new_operator_fences_before_it_deletes(void)
{
    struct world w;
    run_with_standby(&w, TWO_LEARNERS);
    CU_ASSERT(contains(&w, SYNCER, TERMS("0")));
    op_controller_free(w.controller);
    lose_zone(&w);
    start_controller(&w);
    UNTIL(&w, contains(&w, SET, TERMS("1")) && says(&w, "Degraded", "True/SyncerFailover"));
    CU_ASSERT(contains(&w, SET, "OnDelete") && contains(&w, SET, "{\"name\":\"DILOCO_TERMS\",\"value\":\"1\"}"));
    CU_ASSERT(is_there(&w, CLAIM) && contains(&w, SYNCER, TERMS("0")));
    restart_operator(&w);
    observe_set(&w);
    UNTIL(&w, contains(&w, SYNCER, TERMS("1")));
    CU_ASSERT_FALSE(is_there(&w, CLAIM));
    w.syncer_says = training;
    UNTIL(&w, !says(&w, "Degraded", "True/SyncerFailover"));
    CU_ASSERT_EQUAL(fake_api_requests(w.rig.api, "DELETE", "state-demo-syncer-0"), 1);
    CU_ASSERT(contains(&w, SET, TERMS("1")));
    world_stop(&w);
}

static void expect_no_failover(struct world *w)
{
    observe_set(w);
    lose_zone(w);
    UNTIL(w, says(w, "Degraded", "True/VolumePending"));
    CU_ASSERT(is_there(w, CLAIM) && !contains(w, SET, TERMS("1")));
    world_stop(w);
}

static void test_restarted_learner_is_no_witness(void)
{
    struct world w;
    run_with_standby(&w, TWO_LEARNERS);
    op_controller_free(w.controller);
    w.syncer_says = NULL;
    fake_api_patch(w.rig.api, LEARNER,
                   "{\"status\":{\"containerStatuses\":[{\"restartCount\":1,\"state\":{\"running\":{}}}]}}");
    start_controller(&w);
    expect_no_failover(&w);
}

static void test_earlier_jobs_keep_their_volumes(void)
{
    struct world w;
    run_with_standby(&w, "\"syncer\":{\"failover\":\"Never\"}," TWO_LEARNERS);
    CU_ASSERT_FALSE(contains(&w, SET, "DILOCO_TERMS"));
    op_controller_free(w.controller);
    fake_api_patch(w.rig.api, JOB, "{\"spec\":{\"syncer\":null},\"status\":{\"controllerState\":\"{}\"}}");
    start_controller(&w);
    UNTIL(&w, contains(&w, JOB, "witness0"));
    CU_ASSERT_FALSE(contains(&w, SET, "DILOCO_TERMS"));
    expect_no_failover(&w);
}

UNIT_MAIN("operator_failover", {"a slow syncer is never failed over", test_slow_syncer_is_never_failed_over},
          {"stalls that follow the syncer stop causing failovers",
           test_stalls_that_follow_the_syncer_stop_causing_failovers},
          {"the only copy of the weights is kept", test_only_copy_of_the_weights_is_kept},
          {"a syncer that returns in time keeps its volume", test_syncer_that_returns_in_time_keeps_its_volume},
          {"a new operator fences before it deletes", test_new_operator_fences_before_it_deletes},
          {"a restarted learner is no witness", test_restarted_learner_is_no_witness},
          {"earlier jobs keep their volumes", test_earlier_jobs_keep_their_volumes})
