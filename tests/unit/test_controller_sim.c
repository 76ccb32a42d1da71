/* Runs the real controller through failovers in virtual time (virtual_cluster.h): drawn faults, and known incidents.
 * SIM_SEEDS=N draws more; SIM_SEED=N runs one seed and tells its story. */
#include "operator/reconcile/failover.h"
#include "tests/unit/unit.h"
#include "tests/unit/virtual_cloud.h"

#define FIRST_CLAIM "state-demo-syncer-0"
/* Requests and watches lag, so the operator may act on an outage this late, or miss one this short. */
#define UNNOTICED_SECONDS 20

static char fault[256];
static bool was_watched; /* Neither the operator nor the API server has been down. */

static bool is_in(const char *phase)
{
    return strcmp(text_at(job()->json, "status", "phase"), phase) == 0;
}

static bool is_degraded(const char *reason, const char *part)
{
    return has_condition("Degraded", reason, part);
}

static int lost_seconds(void)
{
    const cJSON *lost = at(dl_json_member(job()->json, "status"), "learners", "lostSeconds");
    return lost != NULL ? lost->valueint : 0;
}

static int count_claims(int shard)
{
    char prefix[32];
    int count = 0, length = snprintf(prefix, sizeof prefix, "state-demo-syncer-%d", shard);
    EACH_OBJECT(claim, &op_res_claims)
    {
        count += strncmp(claim->name, prefix, (size_t)length) == 0 ? 1 : 0;
    }
    return count;
}

/* Only the operator deletes claims here, so a missing copy is its doing. */
static void check_safety(void)
{
    for (int shard = 0; shard < world.shards && fault[0] == 0; shard++) {
        int kept = DL_MAX(world.checkpoints[shard], world.exported[shard]);
        EACH_OBJECT(claim, &op_res_claims)
        {
            const struct volume *volume = is_leaving(claim) ? NULL : volume_of(claim);
            kept = volume != NULL && volume->shard == shard ? DL_MAX(kept, volume->round) : kept;
        }
        if (kept < world.newest[shard]) {
            snprintf(fault, sizeof fault, "shard %d had %d rounds, and the newest copy has %d", shard,
                     world.newest[shard], kept);
        } else if (count_claims(shard) > OP_SHARD_CLAIMS_MAX + 1) { /* The watch may lag by one. */
            snprintf(fault, sizeof fault, "shard %d has %d claims", shard, count_claims(shard));
        } else if (world.longest_stopped > UNNOTICED_SECONDS) {
            snprintf(fault, sizeof fault, "a learner was stopped with %d s of unmerged work", world.longest_stopped);
        }
        if (fault[0] != 0) {
            tell("FAULT: %s", fault);
        }
    }
}

static void pass(int seconds)
{
    for (int turn = 0; turn < seconds * TURNS_PER_SECOND; turn++) {
        pass_turn(turn);
        check_safety();
    }
}

static void begin(uint64_t seed, struct world settings)
{
    begin_world(seed, &settings);
    fault[0] = 0;
    was_watched = true;
    create_job(4, "{'name':'p','replicas':1," PLAIN_TEMPLATE "}");
}

static void suspend(bool is_suspended)
{
    PATCH_WITH(job(), "{'spec':{'suspend':%s}}", is_suspended ? "true" : "false");
}

static void let_syncers_onto_all_nodes(void)
{
    for (int i = 0; i < NODES; i++) {
        world.nodes[i].takes_syncers = true;
    }
}

/* Lets the job finish, and returns whether all was well. */
static bool finish(void)
{
    for (int left = 4 * 3600; left > 0 && !is_in("Succeeded") && !is_in("Failed") && fault[0] == 0; left--) {
        pass(1);
    }
    for (int s = 0; s < world.shards && fault[0] == 0; s++) {
        if (!is_in("Succeeded") || world.exported[s] == NONE) {
            snprintf(fault, sizeof fault, "the job is %s (%s), and has exported %d rounds",
                     text_at(job()->json, "status", "phase"), text_at(job()->json, "status", "message"),
                     world.exported[s]);
        }
    }
    if (fault[0] == 0 && was_watched && world.longest_lost > 3 * UNNOTICED_SECONDS && lost_seconds() == 0) {
        snprintf(fault, sizeof fault, "%d s of work were lost, and the status does not say so", world.longest_lost);
    }
    if (fault[0] != 0) {
        printf("\n%s\n", fault);
    }
    end_world();
    return fault[0] == 0;
}

static struct process *syncer_of(int shard)
{
    EACH_PROCESS(it)
    {
        if (it->is_syncer && it->shard == shard && it->is_up && pod_of(it) != NULL) {
            return it;
        }
    }
    return NULL;
}

static void preempt_learners(int one_in)
{
    EACH_OBJECT(pod, &op_res_pods)
    {
        if (strcmp(label_of(pod, OP_LABEL_ROLE), "learner") == 0 && draw(one_in) == 0) {
            delete_object(pod, false);
        }
    }
}

/* --- drawn faults --- */

enum trouble {
    REBOOT,
    NODE_OUTAGE,
    ZONE_OUTAGE,
    PARTITION,
    API_OUTAGE,
    PREEMPTION,
    SUSPENSION,
    RESIZE,
    NO_PLACE,
    BUCKET,
    QUOTA,
    OPERATOR,
    SLOW_RESTART,
    TROUBLES
};

/* What lasts is ended by a later draw of the same kind, or soon by itself. */
static void cause(enum trouble trouble)
{
    const struct process *syncer = syncer_of(draw(world.shards));
    int node = syncer != NULL && draw(3) > 0 ? syncer->node : draw(NODES);
    tell("trouble %d, node %d", trouble, node);
    was_watched = was_watched && trouble != API_OUTAGE && trouble != OPERATOR;
    switch (trouble) {
    case REBOOT: world.nodes[node].down = 30 + draw(120); break;
    case NODE_OUTAGE: world.nodes[node].down = 100 + draw(900); break;
    case ZONE_OUTAGE: world.nodes[node].down = world.nodes[node ^ 1].down = 50 + draw(600); break;
    case PARTITION: world.nodes[node].cut = 30 + draw(400); break;
    case API_OUTAGE: api.is_down = true; break;
    case PREEMPTION: preempt_learners(1 + draw(2)); break;
    case SUSPENSION: suspend(true); break;
    case RESIZE: PATCH_WITH(job(), "{'spec':{'learners':{'replicas':%d}}}", world.replicas = 1 + draw(3)); break;
    case NO_PLACE:
        for (int i = 0; i < NODES; i++) {
            world.nodes[i].takes_syncers = i == node;
        }
        break;
    case BUCKET: world.is_bucket_down = !world.is_bucket_down; break;
    case QUOTA: api.has_full_quota = true; break;
    case OPERATOR: stop_operator(); break;
    case SLOW_RESTART:
        world.load_seconds = 30 + draw(200);
        if (syncer != NULL) {
            delete_object(syncer->pod, false);
        }
        pass(draw(100));
        cause((enum trouble)(PREEMPTION + draw(NO_PLACE - PREEMPTION)));
        break;
    case TROUBLES: break;
    }
}

static void mend(int one_in)
{
    api.is_down = api.is_down && draw(DL_MIN(one_in, 2)) > 0;
    api.has_full_quota = api.has_full_quota && draw(one_in) > 0;
    if (draw(DL_MIN(one_in, 2)) == 0) {
        start_operator();
    }
    if (draw(one_in) == 0 && cJSON_IsTrue(at(job()->json, "spec", "suspend"))) {
        suspend(false);
    }
    if (draw(one_in) == 0) {
        let_syncers_onto_all_nodes();
    }
}

static void test_faults_lose_no_weights_and_then_the_job_finishes(void)
{
    const char *one = getenv("SIM_SEED"), *many = getenv("SIM_SEEDS");
    uint64_t first = one != NULL ? strtoull(one, NULL, 10) : 1;
    uint64_t count = one != NULL ? 1 : many != NULL ? strtoull(many, NULL, 10) : UNIT_SEEDS(60, 16);
    int replaced = 0, lost = 0;
    for (uint64_t seed = first; seed < first + count; seed++) {
        begin(seed, (struct world){.shards = 1 + (int)(seed % 2),
                                   .has_bucket = seed / 2 % 2,
                                   .has_local_volumes = seed / 4 % 2,
                                   .replicas = 1 + (int)(seed % 3),
                                   .budget = 150 + (int)(seed % 7) * 60,
                                   .syncer_node = NONE,
                                   .learner_node = NONE});
        pass(70);
        api.is_slow = true;
        for (int left = 4 + draw(16); left > 0 && fault[0] == 0; left--) {
            cause((enum trouble)(draw(3) == 0 ? draw(API_OUTAGE) : draw(TROUBLES)));
            pass(draw(3) == 0 ? draw(10) : draw(130));
            mend(3);
        }
        mend(1);
        api.is_slow = world.is_bucket_down = false;
        bool holds = finish();
        lost += was_watched && world.longest_lost > 3 * UNNOTICED_SECONDS ? 1 : 0;
        replaced += world.volume_count > world.shards ? 1 : 0;
        if (!holds) {
            printf("repeat with SIM_SEED=%llu CASE=then\n", (unsigned long long)seed);
        }
        CU_ASSERT(holds);
    }
    printf("(%d of %d seeds started a replacement, and %d lost work) ", replaced, (int)count, lost);
    CU_ASSERT(count < 10 || replaced > (int)count / 5);
}

/* --- known incidents: the syncers start on node 0, and the learners in the other zone --- */

static void train(int shards, int learner_node, bool has_bucket)
{
    begin(1, (struct world){.shards = shards,
                            .replicas = 2,
                            .budget = 600,
                            .has_local_volumes = true,
                            .has_bucket = has_bucket,
                            .learner_node = learner_node});
    WITHIN(300, world.newest[0] >= 50);
}

static bool is_on_first_claim(void)
{
    return syncer_of(0) != NULL && syncer_of(0)->volume == volume_of(find(&op_res_claims, FIRST_CLAIM));
}

static bool has_passed(int round)
{
    return syncer_of(0) != NULL && syncer_of(0)->volume->round > round;
}

static void test_a_lost_node_costs_no_round_and_its_claim_is_kept_for_a_day(void)
{
    train(2, 2, false);
    world.budget = 1000000;
    int round = world.newest[0];
    world.nodes[0].down = FOR_GOOD;
    WITHIN(world.nodes[0].grace + 20, has_passed(round));
    WITHIN(30, at(cJSON_GetObjectItem(find(&op_res_claims, FIRST_CLAIM)->json, "metadata"), "annotations",
                  OP_ANNOTATION_KEEP_UNTIL) != NULL);
    pass(300);
    api.now_ns += OP_KEEP_CLAIM_NS - 600 * S;
    pass(200);
    CU_ASSERT_EQUAL(count_claims(0), 2);
    WITHIN(200, count_claims(0) == 1);
    world.budget = 0;
    CU_ASSERT(finish());
}

static void test_the_other_shard_keeps_running_and_kept_claims_are_bounded(void)
{
    begin(1, (struct world){.shards = 2,
                            .replicas = 1,
                            .budget = 1000000,
                            .has_local_volumes = true,
                            .syncer_node = 3,
                            .learner_node = 3});
    WITHIN(10, find(&op_res_pods, "demo-syncer-1") != NULL);
    stop_operator();
    erase(find(&op_res_pods, "demo-syncer-0"));
    erase(find(&op_res_claims, FIRST_CLAIM));
    world.syncer_node = 0;
    start_operator();
    WITHIN(100, world.newest[0] > 20);
    int other = syncer_of(1)->pod_id;
    for (int failovers = 1; failovers <= 4; failovers++) {
        int round = world.newest[0], node = syncer_of(0)->node;
        world.nodes[node].down = FOR_GOOD;
        WITHIN(500, has_passed(round + 100));
        world.nodes[node].down = 0;
        pass(10);
        CU_ASSERT_EQUAL(count_claims(0), 1 + DL_MIN(failovers, OP_KEPT_CLAIMS));
    }
    CU_ASSERT(syncer_of(1)->pod_id == other && count_claims(1) == 1);
    world.budget = 0;
    CU_ASSERT(finish());
}

static void test_a_syncer_that_answers_or_whose_node_is_ready_stays(void)
{
    train(1, 2, false);
    int pod = syncer_of(0)->pod_id;
    world.nodes[0].grace = FOR_GOOD;
    world.nodes[0].cut = 200;
    pass(210);
    world.nodes[0].grace = 0; /* Only its heartbeat is missing. */
    pass(200);
    world.nodes[0].grace = 40;
    CU_ASSERT(syncer_of(0)->pod_id == pod && count_claims(0) == 1);
    CU_ASSERT(finish());
}

static void test_a_zone_outage_goes_back_to_the_volume(void)
{
    train(1, 1, false);
    int budget = world.budget;
    world.budget = 1000000;
    world.nodes[0].grace = 40;
    world.nodes[1].grace = 55;
    world.nodes[0].down = world.nodes[1].down = 400;
    world.syncer_node = 2;
    WITHIN(300, count_claims(0) == 2 && is_degraded("SyncerNodeLost", "found no weights"));
    for (int second = 0; second < 400; second++) { /* The way back raises no false alarm. */
        pass(1);
        CU_ASSERT(!is_degraded("StateLost", "") && !is_degraded("SyncersMissing", ""));
        CU_ASSERT(!is_on_first_claim() || !is_degraded("SyncersUnreachable", ""));
    }
    CU_ASSERT(is_on_first_claim() && count_claims(0) == 1);
    world.budget = budget;
    CU_ASSERT(finish());
}

static void test_learners_with_the_only_copy_are_held(void)
{
    train(1, 2, false);
    int round = world.newest[0];
    world.nodes[1].takes_syncers = world.nodes[2].takes_syncers = world.nodes[3].takes_syncers = false;
    world.nodes[0].down = FOR_GOOD;
    pass(10);
    PATCH_WITH(job(), "{'spec':{'learners':{'replicas':%d}}}", world.replicas = 1);
    WITHIN(100, is_degraded("Unschedulable", "at risk"));
    suspend(true);
    pass(300);
    CU_ASSERT(find(&op_res_pods, "demo-learner-0-1") != NULL && find(&op_res_pods, "demo-learner-1-1") != NULL);
    let_syncers_onto_all_nodes();
    WITHIN(60, is_in("Suspended"));
    suspend(false);
    WITHIN(60, has_passed(round));
    CU_ASSERT(finish());
}

static void test_a_full_quota_waits_and_deletes_nothing(void)
{
    train(1, 2, false);
    int round = world.newest[0], pod = syncer_of(0)->pod_id;
    api.has_full_quota = true;
    world.nodes[0].down = FOR_GOOD;
    pass(200);
    CU_ASSERT(is_degraded("QuotaExceeded", "at risk") && find(&op_res_pods, "demo-syncer-0")->id == pod);
    api.has_full_quota = false;
    WITHIN(40, has_passed(round));
    CU_ASSERT(finish());
}

static void test_an_older_checkpoint_yields_to_the_volume(void)
{
    train(1, 0, true);
    world.is_bucket_down = true;
    stop_operator(); /* So its count of rounds is older than the volume's. */
    pass(400);
    world.nodes[0].down = 650;
    world.is_bucket_down = false;
    start_operator();
    pass(2);
    int round = world.newest[0];
    WITHIN(640, syncer_of(0) != NULL && !is_on_first_claim() && has_passed(60));
    WITHIN(300, is_on_first_claim() && has_passed(round));
    CU_ASSERT(finish());
}

static void test_a_job_that_finishes_across_a_partition_succeeds(void)
{
    train(1, 2, false);
    world.budget = world.newest[0] + 60;
    world.nodes[0].cut = 400;
    WITHIN(600, is_in("Succeeded") && world.exported[0] == world.budget);
    CU_ASSERT(finish());
}

/* The only learner has one of its two pods. The node for the other comes while no syncer runs. */
static void test_a_resize_waits_until_the_returning_syncer_has_merged(void)
{
    begin_world(1, &(struct world){.shards = 1, .replicas = 1, .budget = FOR_GOOD, .has_local_volumes = true});
    begin_cloud(KARPENTER, 20, 0);
    cloud.groups[SPOT].quota = 1;
    fault[0] = 0;
    create_job(4, "{'name':'p','replicas':1,'podsPerLearner':2,'minPodsPerLearner':1," IN_GROUP("spot") "}");
    WITHIN(300, world.newest[0] >= 50);
    int resizes = *recorded("Resize");
    world.nodes[1].takes_syncers = world.nodes[2].takes_syncers = world.nodes[3].takes_syncers = false;
    world.nodes[0].down = FOR_GOOD;
    WITHIN(100, *recorded("TermRaised") == 1);
    cloud.groups[SPOT].quota = 2;
    pass(120);
    world.nodes[0].down = 0;
    WITHIN(30, *recorded("FailoverReverted") == 1);
    int round = world.newest[0];
    WITHIN(60, *recorded("Resize") > resizes);
    CU_ASSERT(world.newest[0] > round);
    WITHIN(60, count_training("spot") == 2);
    CU_ASSERT(world.longest_lost == 0 && lost_seconds() == 0);
    world.budget = 0;
    CU_ASSERT(finish());
}

static void test_a_syncer_that_loads_for_minutes_is_waited_for_and_lost_work_is_reported(void)
{
    train(1, 2, false);
    world.load_seconds = 13 * 60;
    delete_object(pod_of(syncer_of(0)), false);
    WITHIN(30, is_degraded("SyncerLoading", "1 of 2 fragments"));
    PATCH_WITH(job(), "{'spec':{'learners':{'replicas':%d}}}", world.replicas = 1);
    pass(300);
    stop_operator();
    start_operator();
    pass(100);
    CU_ASSERT(count_claims(0) == 1 && find(&op_res_pods, "demo-learner-1-1") != NULL && lost_seconds() == 0);
    CU_ASSERT(!has_condition("Ready", "Training", ""));
    delete_object(find(&op_res_pods, "demo-learner-0-1"), false);
    WITHIN(20, *recorded("WorkLost") == 1 && abs(lost_seconds() - world.longest_lost) <= 5);
    WITHIN(450, find(&op_res_pods, "demo-learner-1-1") == NULL);
    pass(10);
    double share = strtod(text_at(dl_json_member(job()->json, "status"), "syncer", "mergedShare"), NULL);
    CU_ASSERT(share > 0.1 && share < 0.5 && *recorded("WorkLost") == 1);
    CU_ASSERT(finish());
}

static void test_a_failover_waits_for_a_node_that_comes_to_the_volume(void)
{
    train(1, 2, false);
    world.nodes[0].takes_syncers = false;
    delete_object(pod_of(syncer_of(0)), false);
    pass(10);
    record_event(find(&op_res_pods, "demo-syncer-0"), "cluster-autoscaler", "Normal", "TriggeredScaleUp", "");
    pass(600);
    world.nodes[0].takes_syncers = true;
    WITHIN(30, is_on_first_claim());
    CU_ASSERT_EQUAL(*recorded("TermRaised"), 0);
    CU_ASSERT(finish());
}

/* Leaves the job as an older operator did after so many steps of a failover: raising the term, deleting the claim, and
 * deleting the pod. That operator may have given up the last durable copy. */
static void fail_over_as_before(int steps, bool has_finalizer)
{
    train(1, 2, false);
    stop_operator();
    world.nodes[0].down = FOR_GOOD;
    pass(60);
    cJSON *saved = cJSON_Parse(text_at(job()->json, "status", "controllerState"));
    cJSON *shard = cJSON_GetArrayItem(cJSON_GetObjectItem(saved, "failover"), 0);
    static const char *const added[] = {"stored", "round", "heard", "roundsPerHour", "node"};
    for (size_t i = 0; i < DL_COUNT_OF(added); i++) {
        cJSON_DeleteItemFromObject(shard, added[i]);
    }
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(saved);
    cJSON_Delete(saved);
    op_tree_text(op_tree_object(job()->json, "status"), "controllerState", text);
    PATCH_WITH(find(&op_res_stateful_sets, "demo-syncer"),
               "{'spec':{'template':{'metadata':{'annotations':{'diloco.dev/terms':'%d'}}}}}", steps > 0);
    if (has_finalizer) {
        PATCH_WITH(find(&op_res_claims, FIRST_CLAIM), "{'metadata':{'finalizers':['backup']}}");
    }
    if (steps >= 2) {
        delete_object(find(&op_res_claims, FIRST_CLAIM), false);
        world.newest[0] = NONE;
    }
    if (steps >= 3) {
        delete_object(find(&op_res_pods, "demo-syncer-0"), true);
    }
}

static void test_an_older_operators_failover_is_completed(void)
{
    for (int variant = 0; variant < 8; variant++) {
        fail_over_as_before(variant / 2, variant % 2);
        int round = world.volumes[0].round;
        suspend(true);
        start_operator();
        WITHIN(200, is_in("Suspended"));
        suspend(false);
        WITHIN(60, has_passed(round));
        CU_ASSERT(finish());
    }
}

static void test_the_status_names_a_claim_that_is_stuck_and_lost_state(void)
{
    fail_over_as_before(3, true);
    preempt_learners(1);
    start_operator();
    WITHIN(30, is_degraded("ClaimTerminating", FIRST_CLAIM));
    PATCH_WITH(find(&op_res_claims, FIRST_CLAIM), "{'metadata':{'finalizers':null}}");
    WITHIN(30, is_degraded("SyncerFailover", "waiting for a learner"));
    WITHIN(200, is_degraded("StateLost", ""));
    for (int second = 0; second < 300; second++) {
        pass(1);
        CU_ASSERT(is_degraded("StateLost", ""));
    }
    syncer_of(0)->volume->round = 0; /* As with allowEmpty. */
    CU_ASSERT(finish());
}

UNIT_MAIN(
    "controller_sim",
    {"faults lose no weights, and then the job finishes", test_faults_lose_no_weights_and_then_the_job_finishes},
    {"a lost node costs no round, and its claim is kept for a day",
     test_a_lost_node_costs_no_round_and_its_claim_is_kept_for_a_day},
    {"the other shard keeps running, and kept claims are bounded",
     test_the_other_shard_keeps_running_and_kept_claims_are_bounded},
    {"a syncer that answers, or whose node is ready, stays", test_a_syncer_that_answers_or_whose_node_is_ready_stays},
    {"a zone outage goes back to the volume", test_a_zone_outage_goes_back_to_the_volume},
    {"learners with the only copy are held", test_learners_with_the_only_copy_are_held},
    {"a full quota waits and deletes nothing", test_a_full_quota_waits_and_deletes_nothing},
    {"an older checkpoint yields to the volume", test_an_older_checkpoint_yields_to_the_volume},
    {"a job that finishes across a partition succeeds", test_a_job_that_finishes_across_a_partition_succeeds},
    {"a resize waits until the returning syncer has merged", test_a_resize_waits_until_the_returning_syncer_has_merged},
    {"a syncer that loads for minutes is waited for, and lost work is reported",
     test_a_syncer_that_loads_for_minutes_is_waited_for_and_lost_work_is_reported},
    {"a failover waits for a node that comes to the volume", test_a_failover_waits_for_a_node_that_comes_to_the_volume},
    {"an older operator's failover is completed", test_an_older_operators_failover_is_completed},
    {"the status names a claim that is stuck, and lost state",
     test_the_status_names_a_claim_that_is_stuck_and_lost_state})
