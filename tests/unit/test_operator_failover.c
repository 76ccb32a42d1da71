/* Tests the requests of a failover against a fake API server. test_controller_sim.c tests its decisions. */
#include "tests/unit/controller_rig.h"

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
    fake_api_put(w->rig.api, CLAIM,
                 "{\"metadata\":{\"labels\":{\"diloco.dev/job\":\"demo\",\"diloco.dev/role\":\"syncer\"}}}");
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

static void test_new_operator_records_the_term_before_it_acts(void)
{
    struct world w;
    run_with_standby(&w, TWO_LEARNERS);
    CU_ASSERT(contains(&w, SYNCER, TERMS("0")));
    op_controller_free(w.controller);
    lose_zone(&w);
    start_controller(&w);
    UNTIL(&w, contains(&w, SET, TERMS("1")) && says(&w, "Degraded", "True/VolumePending"));
    CU_ASSERT(contains(&w, SET, "OnDelete") && contains(&w, SET, "{\"name\":\"DILOCO_TERMS\",\"value\":\"1\"}"));
    CU_ASSERT(!is_there(&w, CLAIM "-term-1") && contains(&w, SYNCER, TERMS("0")));
    restart_operator(&w);
    observe_set(&w);
    CU_ASSERT(RIG_UNTIL(&w.rig, contains(&w, SYNCER, "state-demo-syncer-0-term-1")));
    CU_ASSERT(contains(&w, SYNCER, TERMS("1")) && contains(&w, SYNCER, "\"hostname\":\"demo-syncer-0\""));
    CU_ASSERT(is_there(&w, CLAIM "-term-1") && contains(&w, SET, "\"replicas\":0"));
    CU_ASSERT_EQUAL(fake_api_requests(w.rig.api, "DELETE", "persistentvolumeclaims"), 0);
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

UNIT_MAIN("operator_failover",
          {"a new operator records the term before it acts", test_new_operator_records_the_term_before_it_acts},
          {"a restarted learner is no witness", test_restarted_learner_is_no_witness},
          {"earlier jobs keep their volumes", test_earlier_jobs_keep_their_volumes})
