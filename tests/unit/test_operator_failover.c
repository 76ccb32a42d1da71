/* Tests the requests of a failover in the virtual cluster. test_controller_sim.c tests its decisions. */
#include "tests/unit/virtual_staged.h"

#define SYNCER PODS "/demo-syncer-0"
#define LEARNER PODS "/demo-learner-0-1"
#define CLAIM "persistentvolumeclaims/state-demo-syncer-0"
#define TERMS(terms) "\"diloco.dev/terms\":\"" terms "\""

static char status[512];

/* Runs a job until the operator has saved that learner 0, on another node than the syncer, is a standby. */
static void run_with_standby(const char *spec)
{
    begin_stage();
    put_job(spec);
    UNTIL(says("phase", "Running") && contains(LEARNER, "Running"));
    patch(LEARNER, "{\"spec\":{\"nodeName\":\"n2\"}}");
    const cJSON *pod = existing(LEARNER)->json;
    snprintf(status, sizeof status,
             "{\"job\":\"demo\",\"shard\":0,\"phase\":\"Training\",\"round\":3,\"failover\":{\"term\":0},"
             "\"learners\":[{\"learner\":0,\"uid\":\"%s\",\"state\":\"connected\",\"standby\":true}]}",
             dl_json_text(dl_json_member(pod, "metadata"), "uid", ""));
    stage.syncer_says = status;
    UNTIL(contains(JOB, "witness0"));
}

static void lose_zone(void)
{
    stage.syncer_says = NULL;
    patch(SYNCER, "{\"spec\":{\"nodeName\":null},\"status\":{\"phase\":\"Pending\",\"containerStatuses\":null,"
                  "\"conditions\":[{\"type\":\"PodScheduled\",\"status\":\"False\",\"reason\":\"Unschedulable\","
                  "\"lastTransitionTime\":\"2026-01-01T00:00:00Z\","
                  "\"message\":\"0/1 nodes are available: 1 node(s) had volume node affinity conflict.\"}]}}");
}

static void observe_set(void)
{
    patch(SET, "{\"status\":{\"observedGeneration\":1000}}");
}

static void test_new_operator_records_the_term_before_it_acts(void)
{
    run_with_standby(TWO_LEARNERS);
    CU_ASSERT(contains(SYNCER, TERMS("0")));
    stop_operator();
    world.is_set_stuck = true;
    lose_zone();
    start_operator();
    UNTIL(contains(SET, TERMS("1")) && says("Degraded", "True/VolumePending"));
    CU_ASSERT(contains(SET, "OnDelete") && contains(SET, "{\"name\":\"DILOCO_TERMS\",\"value\":\"1\"}"));
    CU_ASSERT(!is_there(CLAIM "-term-1") && contains(SYNCER, TERMS("0")));
    restart_operator();
    observe_set();
    UNTIL(contains(SYNCER, "state-demo-syncer-0-term-1"));
    CU_ASSERT(contains(SYNCER, TERMS("1")) && contains(SYNCER, "\"hostname\":\"demo-syncer-0\""));
    CU_ASSERT(is_there(CLAIM "-term-1") && contains(SET, "\"replicas\":0"));
    CU_ASSERT_EQUAL(count_requests("DELETE", "persistentvolumeclaims"), 0);
    end_stage();
}

static void expect_no_failover(void)
{
    observe_set();
    lose_zone();
    UNTIL(says("Degraded", "True/VolumePending"));
    CU_ASSERT(is_there(CLAIM) && !contains(SET, TERMS("1")));
    end_stage();
}

static void test_restarted_learner_is_no_witness(void)
{
    run_with_standby(TWO_LEARNERS);
    stop_operator();
    stage.syncer_says = NULL;
    patch(LEARNER, "{\"status\":{\"containerStatuses\":[{\"restartCount\":1,\"state\":{\"running\":{}}}]}}");
    start_operator();
    expect_no_failover();
}

static void test_only_a_job_that_opts_out_keeps_its_volumes(void)
{
    run_with_standby("\"syncer\":{\"failover\":\"Never\"}," TWO_LEARNERS);
    CU_ASSERT_FALSE(contains(SET, "DILOCO_TERMS"));
    expect_no_failover();

    run_with_standby("\"syncer\":{\"failover\":\"Never\"}," TWO_LEARNERS);
    stop_operator();
    patch(JOB, "{\"spec\":{\"syncer\":null},\"status\":{\"controllerState\":\"{}\"}}");
    start_operator();
    UNTIL(contains(SET, "DILOCO_TERMS"));
    end_stage();
}

UNIT_MAIN("operator_failover",
          {"a new operator records the term before it acts", test_new_operator_records_the_term_before_it_acts},
          {"a restarted learner is no witness", test_restarted_learner_is_no_witness},
          {"only a job that opts out keeps its volumes", test_only_a_job_that_opts_out_keeps_its_volumes})
