/* Tests a script that never joins against the fake API server, from its pods' status to the job's. */
#include "tests/unit/controller_rig.h"

#define SCRIPT                                                                                                         \
    "\"learners\":{\"replicas\":1,\"pools\":[{\"name\":\"p\",\"template\":{\"spec\":{\"containers\":[{"                \
    "\"name\":\"learner\",\"image\":\"x\",\"command\":[\"python3\"],"                                                  \
    "\"env\":[{\"name\":\"DILOCO_HANG_SECONDS\",\"value\":\"0.1\"}]}]}}}]}"

static void test_a_blocked_script_is_restarted_at_the_templates_limit(void)
{
    struct world w;
    world_start(&w);
    w.syncer_says = "{\"job\":\"demo\",\"phase\":\"WaitingForLearners\",\"learners\":[]}";
    put_job(&w, SCRIPT);
    UNTIL(&w, has_pod(&w, "demo-learner-0-2"));
    UNTIL(&w, count_if(&w, EVENTS, is_event, "NotJoined: demo-learner-0-1") == 1);
    world_stop(&w);
}

UNIT_MAIN("controller_join", {"a blocked script is restarted at the template's limit",
                              test_a_blocked_script_is_restarted_at_the_templates_limit})
