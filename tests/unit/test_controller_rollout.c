/* Rolls out edited templates with the real controller in virtual time. SIM_SEED=1 tells the story. */
#include "tests/unit/unit.h"
#include "tests/unit/virtual_scripts.h"

#define POOL(name, replicas, image)                                                                                    \
    "{'name':'" name "','replicas':" #replicas                                                                         \
    ",'template':{'spec':{'nodeSelector':{'group':'spot'},'containers':[{'name':'learner','image':'" image             \
    "','command':['train']}]}}}"

static int weakest; /* The fewest learners that trained in pass(). */

static void pass(int seconds)
{
    for (int i = 0; i < seconds; i++) {
        pass_seconds(1);
        weakest = DL_MIN(weakest, count_with("old") + count_with("new"));
    }
}

static void begin(int replicas, int gpus, const char *pools)
{
    begin_world(1,
                &(struct world){
                    .shards = 1, .replicas = replicas, .budget = FOR_GOOD, .join_seconds = 10, .rolls_syncers = true});
    begin_cloud(KARPENTER, 20, 5);
    begin_scripts();
    cloud.groups[SPOT].quota = gpus;
    create_job(32, pools);
    pass(120);
    weakest = count_with("old");
    CU_ASSERT_EQUAL(weakest, DL_MIN(replicas, gpus));
}

static void edit(const char *pools)
{
    PATCH_WITH(job(), "{'spec':{'learners':{'pools':[%s]}}}", pools);
}

static void restart_operator(void)
{
    stop_operator();
    start_operator();
}

static void test_learners_are_replaced_a_few_at_a_time(void)
{
    static const struct {
        int replicas, gpus, weakest;
        const char *pools;
    } rows[] = {
        {3, 3, 2, POOL("p", 0, "new")},       {16, 16, 12, POOL("p", 0, "new")},
        {6, 3, 2, POOL("p", 0, "new")}, /* Three never have a node. */
        {3, 3, 2, POOL("renamed", 0, "new")}, {3, 3, 2, POOL("p", 0, "old") "," POOL("q", 3, "new")},
        {1, 2, 1, POOL("p", 0, "new")},       {1, 2, 1, POOL("renamed", 0, "new")},
        {1, 1, 0, POOL("p", 0, "new")},
    };
    for (size_t i = 0; i < 2 * DL_COUNT_OF(rows); i++) {
        begin(rows[i / 2].replicas, rows[i / 2].gpus, POOL("p", 0, "old"));
        int running = weakest;
        edit(rows[i / 2].pools);
        WITHIN(10, learners_status("outdated") == rows[i / 2].replicas);
        for (int turn = 0; turn < 20; turn++) {
            pass(37);
            if (i % 2 == 1) {
                restart_operator();
            }
        }
        CU_ASSERT(count_with("new") == running && count_with("old") == 0 && learners_status("outdated") == 0);
        CU_ASSERT_EQUAL(weakest, rows[i / 2].weakest);
        CU_ASSERT(*recorded("OptimizerStateLost") == 0 && scripts.fresh_starts == 1);
        CU_ASSERT(*recorded("RolloutHalted") == 0 && (i % 2 == 1 || learners_status("restarts") == 0));
        end_world();
    }
}

static void test_a_quorum_and_unmerged_work_are_kept(void)
{
    begin(3, 4, POOL("p", 1, "old") "," POOL("q", 0, "old"));
    world.load_seconds = 60;
    PATCH_WITH(job(), "{'spec':{'sync':{'quorum':3},'learners':{'pools':[%s]}}}",
               POOL("p", 1, "new") "," POOL("q", 0, "new"));
    WITHIN(600, count_with("new") == 3 && count_with("old") == 0);
    CU_ASSERT(weakest == 3 && world.longest_stopped == 0 && *recorded("ScaleDown") == 0);
    end_world();
}

static void test_a_banned_learner_halts_nothing(void)
{
    begin(4, 4, POOL("p", 0, "old"));
    scripts.banned = 1;
    pass(60);
    edit(POOL("p", 0, "new"));
    WITHIN(600, count_with("new") == 3 && count_with("old") == 0);
    CU_ASSERT(weakest == 2 && *recorded("RolloutHalted") == 0);
    end_world();
}

static void edit_scavenging(const char *pool)
{
    edit(pool);
    op_tree_set(at(dl_json_member(job()->json, "spec"), "learners", "pools")->child, "scavenge", json_of("{'max':5}"));
}

static void test_scavenged_learners_are_rolled_too(void)
{
    static const char *const rows[][2] = {{POOL("p", 0, "too-large"), POOL("p", 0, "new")},
                                          {POOL("q", 0, "too-large"), POOL("q", 0, "new")}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        begin(1, 5, POOL("p", 0, "old"));
        edit_scavenging(POOL("p", 0, "old"));
        pass(600);
        weakest = 5;
        edit_scavenging(rows[i][0]);
        pass(1200);
        WITHIN(30, has_condition("Degraded", "RolloutHalted", "4 outdated"));
        edit_scavenging(rows[i][1]);
        WITHIN(900, count_with("new") == 5);
        CU_ASSERT_EQUAL(weakest, 4);
        end_world();
    }
}

#define BOTH(image) POOL("p", 2, image) "," POOL("q", 0, image)

static void edit_both(const char *image)
{
    char pools[1024];
    snprintf(pools, sizeof pools, BOTH("%s"), image, image);
    edit(pools);
}

static void preempt_all(void)
{
    EACH_MACHINE(it)
    {
        take_away(it);
    }
}

struct bad_template {
    const char *image, *why;
    bool keeps_trial; /* It may still be starting, so it is never stopped. */
};

static void check_halt(const struct bad_template *bad, int replicas, bool reverts)
{
    unsigned failures = CU_get_number_of_failures();
    const char *reason = is_kind(bad->image, "hangs") ? "NotJoined" : "RolloutHalted"; /* It may be loading. */
    begin(replicas, 4, BOTH("old"));
    edit_both(bad->image);
    WITHIN(2000, has_condition("Degraded", reason, bad->why));
    pass(10);
    restart_operator();
    pass(UNIT_SEEDS(2100, 700)); /* Beyond the limit for joining, and a retry of those given up. */
    int left = DL_MAX(replicas - 1, 1), kept = bad->keeps_trial ? left : replicas;
    WITHIN(1500, count_with("old") == kept && learners_status("outdated") == kept);
    CU_ASSERT(weakest == left && count_with(bad->image) == 0 && scripts.fresh_starts == 1);
    CU_ASSERT(has_condition("Degraded", reason, bad->why));
    preempt_all();
    pass(5);
    WITHIN(200, count_with("old") == kept);
    weakest = kept;
    edit_both(reverts ? "old" : "new");
    WITHIN(600, count_with(reverts ? "old" : "new") == replicas && learners_status("outdated") == 0 &&
                    has_condition("Degraded", "AsWanted", ""));
    CU_ASSERT(weakest >= left);
    if (CU_get_number_of_failures() > failures) {
        printf("failed: %s with %d learners\n", bad->image, replicas);
    }
    end_world();
}

static void test_a_template_that_cannot_train_costs_one_learner_at_most(void)
{
    static const struct bad_template rows[] = {
        {"crashes", "ImportError", false},      {"crashes-later", "ImportError", false},
        {"missing", "ImagePullBackOff", false}, {"hangs", "without joining", true},
        {"exits", "does not join", false},      {"diverges", "rejected the outer gradients of learner", false},
        {"other-model", "exit code 3", false},  {"invalid", "Pod demo-learner-", false},
        {"high-loss", "had a loss of", false}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        check_halt(&rows[i], 4, i % 2 == 0);
        check_halt(&rows[i], 1, i % 2 == 1);
    }
    check_halt(&(struct bad_template){"too-large", "exceed limits", true}, 4, true);
}

/* Without a spare GPU, the trial has nobody beside it. */
static void test_an_only_learner_returns_to_its_proven_template(void)
{
    static const char *const rows[][2] = {{"crashes", "ImportError"},
                                          {"diverges", "had a loss of"},
                                          {"nan", "had a loss of inf"},
                                          {"too-large", "exceed limits"}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        begin(1, 1, BOTH("old"));
        edit_both(rows[i][0]);
        WITHIN(300, count_with("old") == 0);
        WITHIN(900, count_with("old") == 1 && has_condition("Degraded", "RolloutHalted", rows[i][1]));
        pass(900);
        CU_ASSERT(count_with("old") == 1 && count_with(rows[i][0]) == 0);
        end_world();
    }
}

static void test_a_slow_start_is_waited_for(void)
{
    begin(2, 2, POOL("p", 0, "old"));
    edit(POOL("p", 0, "slow"));
    WITHIN(3300, count_with("slow") == 2 && learners_status("outdated") == 0);
    CU_ASSERT(learners_status("restarts") == 0 && *recorded("RolloutHalted") == 0);
    end_world();
}

static void test_each_pool_is_compared_with_itself(void)
{
    for (int restarts = 0; restarts < 2; restarts++) {
        begin(2, 2, POOL("p", 1, "old") "," POOL("q", 1, "old"));
        edit(POOL("p", 1, "old") "," POOL("q", 1, "easy-data"));
        pass(300);
        edit(POOL("p", 1, "new") "," POOL("q", 1, "easy-data:2"));
        WITHIN(100, count_with("old") == 0);
        if (restarts > 0) {
            restart_operator();
        }
        pass(400);
        CU_ASSERT(count_with("new") == 1 && count_with("easy-data:2") == 1 && *recorded("RolloutHalted") == 0);
        edit(POOL("p", 1, "new") "," POOL("q", 1, "new"));
        WITHIN(300, has_condition("Degraded", "RolloutHalted", "had a loss of"));
        end_world();
    }
}

static void test_the_owner_accepts_another_loss(void)
{
    enum { AFTER_THE_HALT, WITH_THE_EDIT, BY_NEW_DATA, WAYS };
    for (int way = 0; way < WAYS; way++) {
        begin(3, 3, POOL("p", 0, "old"));
        edit(POOL("p", 0, "high-loss"));
        if (way == AFTER_THE_HALT) {
            WITHIN(300,
                   has_condition("Degraded", "RolloutHalted", "annotate ddj/demo --overwrite " OP_ANNOTATION_ACCEPT));
            WITHIN(300, count_with("old") == 3);
        }
        if (way == BY_NEW_DATA) {
            PATCH_WITH(job(), "{'spec':{'training':{'data':{'revision':2}}}}");
        } else {
            annotate(OP_ANNOTATION_ACCEPT);
        }
        pass(20);
        restart_operator();
        WITHIN(600, count_with("high-loss") == 3 && has_condition("Degraded", "AsWanted", ""));
        pass(60);
        edit(POOL("p", 0, "higher-loss")); /* The acceptance was for one edit. */
        WITHIN(600, has_condition("Degraded", "RolloutHalted", "had a loss of"));
        WITHIN(300, count_with("high-loss") == 3);
        end_world();
    }
}

static void test_an_acceptance_revives_no_earlier_edit(void)
{
    for (int waits = 0; waits < 2; waits++) {
        begin(4, 4, POOL("p", 2, "old") "," POOL("q", 2, "old"));
        edit(POOL("p", 2, "higher-loss") "," POOL("q", 2, "old"));
        WITHIN(300, has_condition("Degraded", "RolloutHalted", "of pool p"));
        WITHIN(300, count_with("old") == 4);
        edit(POOL("p", 2, "higher-loss") "," POOL("q", 2, "high-loss"));
        WITHIN(300, waits == 0 || has_condition("Degraded", "RolloutHalted", "of pool q"));
        annotate(OP_ANNOTATION_ACCEPT);
        WITHIN(600, count_with("high-loss") == 2 && has_condition("Degraded", "RolloutHalted", "of pool p"));
        pass(60);
        CU_ASSERT_EQUAL(count_with("old"), 2);
        annotate(OP_ANNOTATION_ACCEPT);
        WITHIN(600, count_with("higher-loss") == 2 && has_condition("Degraded", "AsWanted", ""));
        end_world();
    }
}

/* Leaves what 0.6.0 saves: one verdict for the job, and the halt's message. Parsing would round the digests. */
static void restart_from_shared_verdict(void)
{
    stop_operator();
    DL_AUTO_FREE char *saved = strdup(text_at(job()->json, "status", "controllerState"));
    int hidden = 0;
    for (char *key; (key = strstr(saved, "\"edit\":{")) != NULL; hidden++) {
        key[1] = '_';
    }
    CU_ASSERT(hidden > 0);
    op_tree_text(cJSON_GetObjectItemCaseSensitive(job()->json, "status"), "controllerState", saved);
    start_operator();
}

static void test_a_verdict_of_an_earlier_release_stays(void)
{
    static const char *const rows[][2] = {{"crashes", "ImportError"}, {"high-loss", "work was merged"}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        begin(3, 3, BOTH("old"));
        edit_both(rows[i][0]);
        WITHIN(600, has_condition("Degraded", "RolloutHalted", "previous template"));
        WITHIN(300, count_with("old") == 3);
        pass(10);
        restart_from_shared_verdict();
        weakest = 3;
        pass(300);
        CU_ASSERT(weakest == 3 && has_condition("Degraded", "RolloutHalted", rows[i][1]));
        end_world();
    }
    begin(3, 3, POOL("p", 0, "old"));
    edit(POOL("p", 0, "new"));
    WITHIN(300, count_with("old") == 1);
    pass(6);
    restart_from_shared_verdict();
    preempt_all(); /* The trial has passed, so no start goes back. */
    pass(5);
    WITHIN(200, count_with("old") + count_with("new") == 3);
    CU_ASSERT_EQUAL(count_with("new"), 3);
    end_world();
}

static bool says(const char *key, const char *part)
{
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(at(job()->json, "status", key));
    return text != NULL && strstr(text, part) != NULL;
}

static void run_out_of_memory(void)
{
    EACH_PROCESS(it)
    {
        if (it->is_up && !it->is_syncer) {
            end_process(it, "OutOfMemoryError");
        }
    }
    run_scripts();
}

static void test_a_job_names_the_error_that_ended_it(void)
{
    static const char *const next[] = {"new", "old", "typo"}; /* The typo is corrected, reverted or left. */
    for (size_t i = 0; i < DL_COUNT_OF(next); i++) {
        begin(2, 2, BOTH("old"));
        edit_both("typo");
        WITHIN(300, has_condition("Degraded", "RolloutHalted", "exit code 2"));
        edit_both(next[i]);
        pass(300);
        world.run_more = run_out_of_memory;
        WITHIN(900, is_in("Failed"));
        CU_ASSERT(says("message", "OutOfMemoryError") && !says("message", "code 2"));
        end_world();
    }
}

static void test_an_ended_job_says_which_template_trained(void)
{
    static const char *const rows[][3] = {{"high-loss", "high-loss", "rollout halted"},
                                          {"slow", "slow", "rollout did not finish"},
                                          {"high-loss", "old", NULL},
                                          {"high-loss", "new", NULL}};
    static const char *const views[] = {"message", "conditions", "outcome"};
    for (size_t i = 0; i < 2 * DL_COUNT_OF(rows); i++) {
        const char *const *row = rows[i / 2];
        begin(2, 2, BOTH("old"));
        edit_both(row[0]);
        pass(150);
        edit_both(row[1]);
        pass(250);
        if (i % 2 == 0) {
            world.budget = 0;
        } else {
            PATCH_WITH(job(), "{'spec':{'activeDeadlineSeconds':1}}");
        }
        pass(2);
        restart_operator();
        WITHIN(4000, is_in(i % 2 == 0 ? "Succeeded" : "Failed"));
        for (size_t k = 0; k < DL_COUNT_OF(views); k++) {
            CU_ASSERT(row[2] != NULL ? says(views[k], row[2]) : !says(views[k], "rollout"));
        }
        end_world();
    }
}

#define SHAPED(name, group, more, image)                                                                               \
    "{'name':'" name "'," more "'template':{'spec':{'nodeSelector':{'group':'" group                                   \
    "'},'containers':[{'name':'learner','image':'" image "','command':['train']}]}}}"
#define WITH_FALLBACK(image)                                                                                           \
    SHAPED("f", "on-demand", "", image) "," SHAPED("p", "spot", "'fallback':{'pool':'f','max':4},", image)

static void test_every_other_start_has_the_proven_template(void)
{
    enum start { CRASH, SCALE_UP, SCAVENGE, FALLBACK, SUSPENSION, RENAME, OTHER_SIZE, STARTS };
    static const char *const edits[STARTS] = {
        [SCAVENGE] = SHAPED("p", "spot", "'scavenge':{'max':5},", "crashes"),
        [RENAME] = POOL("q", 0, "crashes"),
        [OTHER_SIZE] = SHAPED("p", "spot", "'podsPerLearner':2,", "crashes"),
    };
    for (int i = 0; i < 2 * STARTS; i++) {
        enum start start = (enum start)(i / 2);
        int wanted = start == SCALE_UP || start == SCAVENGE ? 5 : 3;
        begin(3, 8, edits[start] != NULL ? POOL("p", 0, "old") : WITH_FALLBACK("old"));
        edit(edits[start] != NULL ? edits[start] : WITH_FALLBACK("crashes"));
        pass(i % 2 == 0 ? 35 : 400); /* During the trial, and after it. */
        restart_operator();
        cloud.groups[ON_DEMAND].quota = 8;
        if (start == SCALE_UP) {
            PATCH_WITH(job(), "{'spec':{'learners':{'replicas':5}}}");
        } else if (start == FALLBACK) {
            set_stock(SPOT, 0);
        } else if (start == SUSPENSION) {
            suspend(true);
            WITHIN(120, is_in("Suspended"));
            restart_operator();
            suspend(false);
        } else if (start == CRASH) {
            EACH_PROCESS(it)
            {
                if (it->is_up && runs(it, "old")) {
                    exit_with(it, 1);
                }
            }
        } else {
            preempt_all();
        }
        pass(5);
        WITHIN(1200, count_with("old") == wanted && has_condition("Degraded", "RolloutHalted", "ImportError"));
        CU_ASSERT_EQUAL(count_training(start == FALLBACK ? "on-demand" : "spot"), wanted);
        end_world();
    }
}

/* The owner edits a job because its template has stopped working, and rounds need all learners. */
static void test_a_fix_replaces_learners_that_cannot_run(void)
{
    begin(3, 3, POOL("p", 0, "old"));
    PATCH_WITH(job(), "{'spec':{'sync':{'quorum':3}}}");
    pass(60);
    set_stock(SPOT, 0);
    cloud.groups[ON_DEMAND].quota = 3;
    edit(SHAPED("p", "on-demand", "", "new"));
    WITHIN(600, count_with("new") == 3);
    end_world();
}

static void test_code_that_the_owner_replaces_at_rest_does_not_run_again(void)
{
    enum { SUSPENDED, ROLLED_BACK, ROLLED_BACK_BY_0_4, WAYS };
    for (int i = 0; i < 2 * WAYS; i++) {
        bool is_broken = i % 2 == 1;
        begin(3, 3, POOL("p", 0, "old"));
        suspend(true);
        if (i / 2 != SUSPENDED) {
            annotate(i / 2 == ROLLED_BACK ? OP_ANNOTATION_ROLLED_BACK : "diloco.dev/rollback");
        }
        WITHIN(120, is_in("Suspended"));
        CU_ASSERT_EQUAL(scripts.stored > 0, i / 2 != ROLLED_BACK_BY_0_4); /* Only that one is still to roll back. */
        PATCH_WITH(job(), "{'metadata':{'annotations':{'diloco.dev/rollback':null}}}");
        stop_operator();
        edit(is_broken ? POOL("p", 0, "crashes") : POOL("p", 0, "new"));
        suspend(false);
        start_operator();
        bool falls_back = is_broken && i / 2 == SUSPENDED;
        WITHIN(900, count_with("old") > 0 || count_with("new") == 3 || is_in("Failed"));
        CU_ASSERT(count_with("old") > 0 ? falls_back : !falls_back && is_in("Failed") == is_broken);
        end_world();
    }
}

static void test_a_template_that_resumes_from_a_rollback_stays_proven(void)
{
    begin(3, 3, POOL("p", 0, "old"));
    suspend(true);
    annotate(OP_ANNOTATION_ROLLED_BACK);
    WITHIN(120, is_in("Suspended"));
    restart_operator();
    suspend(false);
    pass(3);
    CU_ASSERT_EQUAL(count_with("old"), 0);
    edit(POOL("p", 0, "crashes"));
    WITHIN(900, count_with("old") == 3 && has_condition("Degraded", "RolloutHalted", "ImportError"));
    end_world();
}

static void test_a_resumed_job_falls_back_from_an_edit_that_never_starts(void)
{
    static const char *const pools[] = {POOL("p", 0, "too-large"), POOL("p", 0, "hangs")};
    for (int i = 0; i < 4; i++) {
        int replicas = i / 2 == 0 ? 3 : 1;
        begin(replicas, 3, POOL("p", 0, "old"));
        suspend(true);
        WITHIN(120, is_in("Suspended"));
        edit(pools[i % 2]);
        suspend(false);
        pass(i % 2 == 1 ? 1500 : 0); /* A large model may load for so long. */
        CU_ASSERT_EQUAL(count_with("old"), 0);
        WITHIN(900, count_with("old") == DL_MAX(replicas - 1, 1));
        end_world();
    }
}

static void test_an_upgrade_restarts_nothing_and_older_jobs_roll_too(void)
{
    begin(3, 3, POOL("p", 0, "old"));
    world.worker_image = "upgraded";
    restart_operator();
    pass(300);
    CU_ASSERT_EQUAL(weakest, 3);
    stop_operator();
    PATCH_WITH(job(), "{'status':{'controllerState':'{}'}}");
    EACH_OBJECT(pod, &op_res_pods)
    {
        PATCH_WITH(pod, "{'metadata':{'annotations':{'%s':null}}}", OP_ANNOTATION_REVISION);
    }
    start_operator();
    edit(POOL("p", 0, "new"));
    WITHIN(300, count_with("new") == 3);
    PATCH_WITH(job(), "{'spec':{'learners':{'updateStrategy':'OnDelete'}}}");
    edit(POOL("p", 0, "old"));
    pass(300);
    CU_ASSERT(weakest == 2 && count_with("new") == 3 && learners_status("outdated") == 3);
    end_world();
}

/* A change of these values would restart every learner at the next upgrade. */
static void test_revisions_are_the_same_in_every_version(void)
{
    static const char *const rows[][2] = {{"demo-learner-0-1", "ca5d2a6aa9302641"},
                                          {"demo-learner-1-1-0", "b98bd7c21358be64"}};
    begin_world(1, &(struct world){.shards = 1, .replicas = 2, .budget = FOR_GOOD});
    create_job(4, "{'name':'a','replicas':1},{'name':'b','podsPerLearner':2," PLAIN_TEMPLATE "}");
    pass(30);
    world.worker_image = "upgraded";
    restart_operator();
    pass(300);
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        const struct object *pod = find(&op_res_pods, rows[i][0]);
        CU_ASSERT_PTR_NOT_NULL_FATAL(pod);
        const char *revision = text_at(dl_json_member(pod->json, "metadata"), "annotations", OP_ANNOTATION_REVISION);
        printf("%s has revision %s\n", pod->name, revision);
        CU_ASSERT_STRING_EQUAL(revision, rows[i][1]);
    }
    end_world();
}

UNIT_MAIN("controller_rollout", {"learners are replaced a few at a time", test_learners_are_replaced_a_few_at_a_time},
          {"a banned learner halts nothing", test_a_banned_learner_halts_nothing},
          {"scavenged learners are rolled too", test_scavenged_learners_are_rolled_too},
          {"a quorum and unmerged work are kept", test_a_quorum_and_unmerged_work_are_kept},
          {"a template that cannot train costs one learner at most",
           test_a_template_that_cannot_train_costs_one_learner_at_most},
          {"an only learner returns to its proven template", test_an_only_learner_returns_to_its_proven_template},
          {"each pool is compared with itself", test_each_pool_is_compared_with_itself},
          {"a job names the error that ended it", test_a_job_names_the_error_that_ended_it},
          {"an ended job says which template trained", test_an_ended_job_says_which_template_trained},
          {"a slow start is waited for", test_a_slow_start_is_waited_for},
          {"the owner accepts another loss", test_the_owner_accepts_another_loss},
          {"an acceptance revives no earlier edit", test_an_acceptance_revives_no_earlier_edit},
          {"a verdict of an earlier release stays", test_a_verdict_of_an_earlier_release_stays},
          {"every other start has the proven template", test_every_other_start_has_the_proven_template},
          {"a fix replaces learners that cannot run", test_a_fix_replaces_learners_that_cannot_run},
          {"code that the owner replaces at rest does not run again",
           test_code_that_the_owner_replaces_at_rest_does_not_run_again},
          {"a job resumes from a rollback, then keeps its proven template",
           test_a_template_that_resumes_from_a_rollback_stays_proven},
          {"a resumed job falls back from an edit that never starts",
           test_a_resumed_job_falls_back_from_an_edit_that_never_starts},
          {"an upgrade restarts nothing, and older jobs roll too",
           test_an_upgrade_restarts_nothing_and_older_jobs_roll_too},
          {"revisions are the same in every version", test_revisions_are_the_same_in_every_version})
