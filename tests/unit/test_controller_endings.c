/* Ends jobs while a syncer is away, with the real controller in virtual time. The simulation knows how much of the
 * training each shard has merged, and checks that the job's last word is true: a job that has succeeded has a whole
 * model, and one that was stopped never succeeds. It also checks what the wait for the syncer costs.
 *
 * SIM_SEEDS=N draws more; SIM_SEED=N runs one seed and tells its story. */
#include "common/merged_share.h"
#include "tests/unit/unit.h"
#include "tests/unit/virtual_cluster.h"

#define BUDGET 600 /* In steps. The fleet takes one each second. */
#define WHOLE (BUDGET * 9 / 10)
#define CHECKPOINT_STEPS 40
#define WAIT_SECONDS 900
#define LAG_SECONDS 90        /* Polls, watches and deletions lag by less. */
#define PATIENCE_SECONDS 1800 /* sync.joinTimeoutSeconds */
#define WORSE "the model gets worse"
#define MISSED "up to 9 of 10 items were never trained on"

struct shard {
    int merged, merged_until; /* Steps, and the job's step at its last merge. */
    int told_to_finish;       /* Seconds since that order; 0: there was none. */
    int job_tokens, checkpoint, ended_for;
    const char *result;
    char kept[DL_KEPT_CHECKPOINTS_TEXT_MAX];
};

struct learner {
    int pod_id, joined_at; /* The job's step then; NONE: it has not joined. */
    bool is_stopped[SHARDS];
};

static struct endings {
    struct shard shards[SHARDS];
    struct learner learners[PROCESSES_MAX];
    int step, spent_for, absent, main_pod;
    bool is_script, is_far_from_volume, is_stopped, is_flawed, lacks_learner_room;
    bool awaits_shards; /* No syncer ends while another is away. With learners of 0.8.0 they do. */
} endings;
static char fault[1600];

#define FAULT(...) ((void)(fault[0] == 0 && snprintf(fault, sizeof fault, __VA_ARGS__) > 0 && (tell("FAULT"), true)))

/* --- syncers and learners --- */

static struct learner *learner_of(const struct process *process)
{
    struct learner *learner = &endings.learners[process - world.processes];
    if (learner->pod_id != process->pod_id || !process->is_up) {
        *learner = (struct learner){.pod_id = process->pod_id, .joined_at = NONE};
    }
    return learner;
}

static bool holds_work(const struct process *process)
{
    return !process->is_syncer && !process->is_spare && pod_of(process) != NULL &&
           learner_of(process)->joined_at != NONE;
}

static int count_holders(void)
{
    int count = 0;
    EACH_PROCESS(it)
    {
        count += holds_work(it);
    }
    return count;
}

static void take_work(struct process *syncer, struct shard *shard)
{
    int from = FOR_GOOD;
    EACH_PROCESS(it)
    {
        if (is_following(it, syncer) && holds_work(it)) {
            from = DL_MIN(from, learner_of(it)->joined_at);
        }
    }
    if (from != FOR_GOOD) {
        shard->merged += endings.step - DL_MAX(from, shard->merged_until);
        shard->merged_until = endings.step;
        shard->checkpoint = DL_MIN(endings.step, BUDGET - 1) / CHECKPOINT_STEPS;
    }
    if (shard->merged >= BUDGET && !(endings.awaits_shards && endings.absent != NONE)) {
        shard->result = "succeeded";
    } else if (shard->told_to_finish > 0 && ++shard->told_to_finish > 20) {
        shard->result = shard->merged * world.replicas >= shard->job_tokens * 9 / 10 ? "succeeded" : "failed";
    }
}

static void run_own_syncer(struct process *syncer)
{
    struct shard *shard = &endings.shards[syncer->shard];
    if (syncer->volume->round == NONE) {
        find_weights(syncer);
        return;
    }
    if (shard->result == NULL) {
        take_work(syncer, shard);
    }
    syncer->volume->round = shard->merged;
    EACH_PROCESS(it)
    {
        if (is_following(it, syncer)) {
            it->rounds[syncer->shard] = shard->merged;
            it->terms[syncer->shard] = syncer->term;
            learner_of(it)->is_stopped[syncer->shard] = shard->result != NULL;
        }
    }
    /* The syncers of a script stay for its results. */
    bool exits = shard->result != NULL && (!endings.is_script || strcmp(shard->result, "failed") == 0);
    if (exits && ++shard->ended_for > 8) {
        shard->ended_for = 0;
        end_process(syncer, shard->result);
    }
}

static void run_own_learner(struct process *process)
{
    struct learner *learner = learner_of(process);
    bool may_join = true, is_over = true;
    run_learner(process);
    for (int s = 0; s < world.shards; s++) {
        may_join = may_join && process->rounds[s] != NONE && endings.shards[s].result == NULL;
        is_over = is_over && learner->is_stopped[s];
    }
    if (may_join && learner->joined_at == NONE) {
        learner->joined_at = endings.step;
    }
    if (is_over) {
        process->is_done = true;
        end_process(process, "succeeded");
    }
}

static void run_own_process(struct process *process)
{
    process->is_syncer ? run_own_syncer(process) : run_own_learner(process);
}

/* Learners pause once the budget is used, unless all shards ask for more. */
static void train(void)
{
    const struct process *oldest = NULL;
    bool asks = true, has_main = false;
    EACH_PROCESS(it)
    {
        oldest = holds_work(it) && (oldest == NULL || it->age >= oldest->age) ? it : oldest;
        has_main = has_main || (holds_work(it) && it->pod_id == endings.main_pod);
    }
    for (int s = 0; s < world.shards; s++) {
        asks = asks && endings.shards[s].result == NULL && oldest != NULL && oldest->syncers[s] != NULL;
    }
    endings.step += oldest != NULL && (asks || endings.step < BUDGET);
    endings.spent_for += endings.step >= BUDGET;
    if (!has_main && oldest != NULL && endings.shards[0].result == NULL) {
        endings.main_pod = oldest->pod_id;
    }
}

static void describe(const struct process *syncer, cJSON *status)
{
    const struct shard *shard = &endings.shards[syncer->shard];
    char text[24];
    cJSON *learner;
    snprintf(text, sizeof text, "1.%d", shard->checkpoint);
    op_tree_text(status, "lastCheckpoint", shard->checkpoint > 0 ? text : "");
    op_tree_bool(status, "keepsCheckpoints", true);
    op_tree_text(status, "keptCheckpoints", shard->kept);
    op_tree_number(status, "tokens", shard->merged * world.replicas);
    op_tree_number(status, "tokenBudget", BUDGET * world.replicas);
    snprintf(text, sizeof text, "u%d", endings.main_pod);
    cJSON_ArrayForEach(learner, dl_json_member(status, "learners"))
    {
        op_tree_bool(learner, "main", syncer->shard == 0 && dl_json_is(learner, "uid", text));
    }
    if (shard->result != NULL) {
        op_tree_text(status, "phase", "Ended");
        op_tree_text(status, "result", shard->result);
        op_tree_text(status, "message", "merging has stopped: " DL_WARNING_SHARD_WAS_DOWN);
    }
    if (endings.is_flawed && syncer->shard == 0) {
        op_tree_text(status, "degraded", DL_DEGRADED_WORSE);
        op_tree_text(status, "warning", WORSE);
        op_tree_text(status, "rollBackTo", "1.1");
        cJSON_AddItemToObject(status, "audit", json_of("{'summary':'s','warnings':{'data':'" MISSED "'}}"));
    }
}

static struct process *syncer_of(int shard)
{
    EACH_PROCESS(it)
    {
        if (it->is_syncer && it->shard == shard && it->is_up && pod_of(it) != NULL && it->volume->round != NONE) {
            return it;
        }
    }
    return NULL;
}

static bool stop_shard(int index)
{
    bool accepts = syncer_of(index) != NULL && endings.shards[index].result == NULL;
    endings.shards[index].result = accepts ? "requested" : endings.shards[index].result;
    return accepts;
}

static void obey(const char *url)
{
    int index = (int)strtol(strstr(url, "syncer-") + strlen("syncer-"), NULL, 10);
    struct shard *shard = &endings.shards[index];
    if (strstr(url, "/stop") != NULL) {
        stop_shard(index);
    } else if (strstr(url, "/finish") != NULL && shard->told_to_finish == 0) {
        shard->told_to_finish = 1;
        shard->job_tokens = (int)strtol(strchr(url, '=') + 1, NULL, 10);
    } else if (strstr(url, "/keep-checkpoints") != NULL) {
        snprintf(shard->kept, sizeof shard->kept, "%s", strchr(url, '=') + 1);
    }
}

static bool may_place(struct object *pod)
{
    bool is_syncer = has_role(pod, "syncer");
    if (is_syncer ? pod->name[strlen(pod->name) - 1] - '0' != endings.absent : !endings.lacks_learner_room) {
        return true;
    }
    mark_unschedulable(pod, is_syncer && endings.is_far_from_volume && volume_of(claim_of(pod)) != NULL
                                ? "didn\\u0027t match PersistentVolume\\u0027s node affinity"
                                : "no node matches");
    return false;
}

/* --- the owner --- */

static const char *said(const char *key)
{
    return text_at(job()->json, "status", key);
}

static bool is_in(const char *phase)
{
    return strcmp(said("phase"), phase) == 0;
}

static bool is_over(void)
{
    return is_in("Succeeded") || is_in("Stopped") || is_in("Failed");
}

static void pass(int seconds)
{
    for (int i = 0; i < seconds && fault[0] == 0 && !is_over(); i++) {
        pass_seconds(1);
    }
}

static void begin(uint64_t seed, int shards, int replicas, bool is_script)
{
    begin_world(seed, &(struct world){.shards = shards,
                                      .replicas = replicas,
                                      .syncer_node = 0,
                                      .learner_node = 2,
                                      .run_process = run_own_process,
                                      .run_more = train,
                                      .complete_status = describe,
                                      .may_place = may_place});
    api.take_order = obey;
    endings = (struct endings){.absent = NONE, .is_script = is_script};
    fault[0] = 0;
    create_job(8, is_script ? "{'name':'p','replicas':1," PLAIN_TEMPLATE "}" : "{'name':'p','replicas':1}");
    WITHIN(200, endings.step > 2 * CHECKPOINT_STEPS + 10);
}

static void take_away(int shard)
{
    tell("syncer %d is evicted, and finds no node", shard);
    endings.absent = shard;
    delete_object(syncer_of(shard)->pod, false);
}

static int count_learner_pods(void)
{
    int count = 0;
    EACH_OBJECT(pod, &op_res_pods)
    {
        count += has_role(pod, "learner");
    }
    return count;
}

static void preempt_all(void)
{
    tell("all learners are preempted");
    EACH_OBJECT(pod, &op_res_pods)
    {
        if (has_role(pod, "learner")) {
            delete_object(pod, false);
        }
    }
}

static void restart_operator(void)
{
    tell("the operator restarts");
    stop_operator();
    start_operator();
}

static bool has_main(void)
{
    EACH_PROCESS(it)
    {
        if (holds_work(it) && it->pod_id == endings.main_pod) {
            return true;
        }
    }
    return false;
}

static void check_wait(void)
{
    int holders = count_holders(), most = endings.is_far_from_volume ? 2 : 1;
    if (endings.spent_for < WAIT_SECONDS - LAG_SECONDS && holders < world.replicas) {
        FAULT("only %d learners are left after %d s of waiting", holders, endings.spent_for);
    }
    if (endings.spent_for > WAIT_SECONDS + LAG_SECONDS && (count_learner_pods() > most || holders == 0)) {
        FAULT("%d pods and %d holders after %d s of waiting", count_learner_pods(), holders, endings.spent_for);
    }
    if (endings.absent != 0 && !has_main()) {
        FAULT("the main learner, which writes the results, was stopped");
    }
}

static void check_last_word(bool may_fail)
{
    const char *named = strstr(said("message"), "--checkpoint ");
    for (int s = 0; s < world.shards && is_in("Succeeded"); s++) {
        if (world.exported[s] < WHOLE) {
            FAULT("the job has succeeded with %d of %d steps in shard %d", world.exported[s], BUDGET, s);
        }
    }
    if (!(endings.is_stopped ? is_in("Stopped") : is_in("Succeeded") || (may_fail && is_in("Failed")))) {
        FAULT("the job was%s stopped, and is %s: %s", endings.is_stopped ? "" : " not", said("phase"), said("message"));
    }
    for (int s = 0; s < world.shards && is_in("Stopped"); s++) {
        if (world.exported[s] < endings.step - LAG_SECONDS && strstr(said("message"), "was away") == NULL) {
            FAULT("shard %d has %d of %d steps, and the job says: %s", s, world.exported[s], endings.step,
                  said("message"));
        }
    }
    for (int s = 0; s < world.shards && is_in("Failed"); s++) {
        const struct shard *shard = &endings.shards[s];
        const char *id = named != NULL ? named + strlen("--checkpoint ") : "none";
        if (named == NULL || (shard->checkpoint != strtol(id + 2, NULL, 10) && strcmp(shard->kept, id) != 0)) {
            FAULT("shard %d has 1.%d and keeps '%s', and the job says: %s", s, shard->checkpoint, shard->kept,
                  said("message"));
        }
    }
}

enum action { WAITS, WAITS_LONG, LOSES_LEARNERS, STOPS, ACTIONS };

static void run_seed(uint64_t seed, int phases[3])
{
    begin(seed, 1 + (seed % 5 > 0), 1 + (int)(seed / 5 % 4), seed / 20 % 2 == 0);
    enum action action = (enum action)draw(ACTIONS);
    endings.awaits_shards = seed % 3 > 0;
    pass(draw(300));
    endings.is_far_from_volume = action == WAITS_LONG && draw(2) == 0;
    take_away(draw(world.shards));
    pass(60);
    if (!has_condition("Degraded", endings.is_far_from_volume ? "VolumePending" : "Unschedulable", "demo-syncer-") ||
        has_condition("Progressing", "Unreachable", "")) {
        FAULT("a syncer is away, and the job says: %s", said("message"));
    }
    int seconds = action == WAITS_LONG ? BUDGET + WAIT_SECONDS + 200 : draw(BUDGET + 200);
    for (int i = 0; i < seconds && fault[0] == 0 && !is_over(); i++) {
        pass(1);
        check_wait();
        if (draw(500) == 0) {
            restart_operator();
        }
    }
    if (action == LOSES_LEARNERS) {
        preempt_all();
    } else if (action == STOPS) { /* An older command, or a race, reaches only the shard that runs. */
        endings.is_stopped = world.shards > 1 && stop_shard(1 - endings.absent);
    }
    pass(draw(3) == 0 ? draw(20) : draw(300));
    tell("the syncer gets a node");
    endings.absent = NONE;
    pass(2 * BUDGET + 600);
    check_last_word(action == LOSES_LEARNERS);
    phases[is_in("Succeeded") ? 0 : is_in("Stopped") ? 1 : 2]++;
    if (fault[0] != 0) {
        printf("\nSIM_SEED=%llu: %s\n", (unsigned long long)seed, fault);
    }
    CU_ASSERT(fault[0] == 0);
    end_world();
}

static void test_drawn_absences(void)
{
    const char *one = getenv("SIM_SEED"), *many = getenv("SIM_SEEDS");
    uint64_t first = one != NULL ? strtoull(one, NULL, 10) : 0;
    uint64_t count = one != NULL ? 1 : many != NULL ? strtoull(many, NULL, 10) : UNIT_SEEDS(120, 40);
    int phases[3] = {0};
    for (uint64_t seed = first; seed < first + count; seed++) {
        run_seed(seed, phases);
    }
    printf("(%d succeeded, %d stopped, %d failed) ", phases[0], phases[1], phases[2]);
    CU_ASSERT(count < 40 || (phases[0] > 0 && phases[1] > 0 && phases[2] > 0));
}

/* --- single situations --- */

static void suspend(bool is_suspended)
{
    PATCH_WITH(job(), "{'spec':{'suspend':%s}}", is_suspended ? "true" : "false");
}

static void test_a_suspension_and_a_deadline_free_the_nodes(void)
{
    for (int variant = 0; variant < 4; variant++) {
        begin(1, 2, 3, variant % 2 == 0);
        take_away(1);
        pass(BUDGET);
        if (variant < 2) {
            suspend(true);
            pass(30);
            CU_ASSERT(is_in("Suspending") && has_condition("Degraded", "Unschedulable", "demo-syncer-1"));
            WITHIN(PATIENCE_SECONDS - BUDGET + LAG_SECONDS, is_in("Suspended"));
        } else {
            PATCH_WITH(job(), "{'spec':{'activeDeadlineSeconds':%d}}", BUDGET);
            WITHIN(2 * LAG_SECONDS, is_in("Failed") && strstr(said("message"), "syncer 1 was away") != NULL);
        }
        CU_ASSERT_EQUAL(count_learner_pods(), 0);
        end_world();
    }
}

static void test_a_quorum_waits(void)
{
    begin(1, 2, 4, true);
    PATCH_WITH(job(), "{'spec':{'sync':{'quorum':2}}}");
    take_away(1);
    pass(BUDGET + WAIT_SECONDS + LAG_SECONDS);
    CU_ASSERT(count_holders() == 2 && has_main() && strstr(said("message"), "waits for syncer 1") != NULL);
    end_world();
}

static void test_learners_stay_while_they_train(void)
{
    begin(1, 2, 3, true);
    take_away(1);
    for (int i = 0; i < 3 * WAIT_SECONDS; i++) { /* The budget lasts. */
        endings.step = endings.shards[0].merged = endings.shards[0].merged_until = BUDGET / 2;
        pass(1);
    }
    CU_ASSERT_EQUAL(count_holders(), 3);
    end_world();
}

static void test_an_absent_syncer_is_named_before_a_learner(void)
{
    begin(1, 2, 2, true);
    take_away(1);
    pass(20);
    endings.lacks_learner_room = true;
    preempt_all();
    pass(60);
    EACH_OBJECT(pod, &op_res_pods)
    {
        if (has_role(pod, "learner")) {
            PATCH_WITH(pod, "{'status':{'containerStatuses':[{'state':{'waiting':{'reason':'ErrImagePull'}}}]}}");
        }
    }
    pass(20);
    CU_ASSERT(has_condition("Degraded", "Unschedulable", "demo-syncer-1"));
    CU_ASSERT(has_condition("Degraded", "Unschedulable", OP_PROBLEM_ALSO "ImagePullFailed"));
    end_world();
}

static bool says_both(const char *message)
{
    return strstr(message, WORSE) != NULL && strstr(message, "--checkpoint 1.1") != NULL &&
           strstr(message, MISSED) != NULL;
}

static void test_flaws_outlast_the_syncers(void)
{
    for (int variant = 0; variant < 4; variant++) {
        begin(1, 1 + variant % 2, 2, true);
        endings.is_flawed = true;
        pass(10);
        suspend(true);
        WITHIN(60, is_in("Suspended"));
        restart_operator();
        pass(120);
        CU_ASSERT(has_condition("Degraded", DL_DEGRADED_WORSE, "--checkpoint 1.1"));
        suspend(false);
        pass(60);
        endings.is_stopped = variant >= 2 && stop_shard(0);
        endings.lacks_learner_room = true; /* The export finds no node either. */
        WITHIN(BUDGET, find(&op_res_pods, "demo-reader-0") != NULL);
        restart_operator();
        pass(120);
        endings.lacks_learner_room = false;
        WITHIN(60, is_in(endings.is_stopped ? "Stopped" : "Succeeded"));
        CU_ASSERT(says_both(said("message")));
        CU_ASSERT(says_both(text_at(dl_json_member(job()->json, "status"), "outcome", "message")));
        end_world();
    }
}

static void test_a_flaw_that_has_passed_is_not_repeated(void)
{
    for (int rolls_back = 0; rolls_back < 2; rolls_back++) {
        begin(1, 2, 2, true);
        endings.is_flawed = true;
        pass(10);
        endings.is_flawed = rolls_back;
        pass(10);
        suspend(true);
        WITHIN(60, is_in("Suspended"));
        if (rolls_back) {
            PATCH_WITH(job(), "{'metadata':{'annotations':{'" OP_ANNOTATION_ROLLED_BACK "':'now'}}}");
        }
        pass(20);
        CU_ASSERT(has_condition("Degraded", "Suspended", "nothing has to run"));
        end_world();
    }
}

UNIT_MAIN("controller_endings", {"a syncer is away, then the job's last word is true", test_drawn_absences},
          {"a suspension and a deadline free the nodes without that syncer",
           test_a_suspension_and_a_deadline_free_the_nodes},
          {"as many learners wait as a round needs", test_a_quorum_waits},
          {"learners stay while they train", test_learners_stay_while_they_train},
          {"an absent syncer is named before a learner's problem", test_an_absent_syncer_is_named_before_a_learner},
          {"flaws outlast the syncers", test_flaws_outlast_the_syncers},
          {"a flaw that has passed is not repeated", test_a_flaw_that_has_passed_is_not_repeated})
