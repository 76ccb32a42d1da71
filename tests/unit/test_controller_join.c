/* Tests a script that never joins in the virtual cluster, from its pods' status to the job's. */
#include "tests/unit/virtual_staged.h"

#define SCRIPT                                                                                                         \
    "\"learners\":{\"replicas\":1,\"pools\":[{\"name\":\"p\",\"template\":{\"spec\":{\"containers\":[{"                \
    "\"name\":\"learner\",\"image\":\"x\",\"command\":[\"python3\"],"                                                  \
    "\"env\":[{\"name\":\"DILOCO_HANG_SECONDS\",\"value\":\"0.1\"}]}]}}}]}"

static void test_a_blocked_script_is_restarted_at_the_templates_limit(void)
{
    begin_stage();
    stage.syncer_says = "{\"job\":\"demo\",\"phase\":\"WaitingForLearners\",\"learners\":[]}";
    put_job(SCRIPT);
    UNTIL(has_pod("demo-learner-0-2"));
    UNTIL(count_events("NotJoined: demo-learner-0-1") == 1);
    end_stage();
}

UNIT_MAIN("controller_join", {"a blocked script is restarted at the template's limit",
                              test_a_blocked_script_is_restarted_at_the_templates_limit})
