/* Rolls out edited templates with the real controller in virtual time. SIM_SEED=1 tells the story. */
#include "tests/unit/unit.h"
#include "tests/unit/virtual_cloud.h"

#define POOL(name, replicas, image)                                                                                    \
    "{'name':'" name "','replicas':" #replicas                                                                         \
    ",'template':{'spec':{'nodeSelector':{'group':'spot'},'containers':[{'name':'learner','image':'" image             \
    "','command':['train']}]}}}"

static int banned;  /* A learner's id, or NONE. */
static int weakest; /* The fewest learners that trained in pass(). */

static bool has_image(const struct object *pod, const char *image)
{
    return pod != NULL && strcmp(dl_json_text(at(pod->json, "spec", "containers")->child, "image", ""), image) == 0;
}

static int count_with(const char *image)
{
    int count = 0;
    EACH_PROCESS(it)
    {
        count += it->is_up && it->age >= world.join_seconds && has_image(pod_of(it), image);
    }
    return count;
}

/* The name of an image says how its learners fail. */
static void run_images(void)
{
    EACH_OBJECT(pod, &op_res_pods)
    {
        if (has_image(pod, "too-large")) {
            op_tree_text(at(pod->json, "spec", "nodeSelector"), "group", "on-demand");
        }
    }
    run_cloud();
    EACH_PROCESS(it)
    {
        struct object *pod = pod_of(it);
        it->speedup = draw(3);
        it->is_diverged = has_image(pod, "diverges");
        it->is_spare = has_image(pod, "hangs");
        if (it->is_up && (has_image(pod, "crashes") || (has_image(pod, "crashes-later") && it->age > 15))) {
            end_process(it, "ImportError");
        } else if (it->is_up && has_image(pod, "exits")) {
            it->is_done = true;
            end_process(it, "succeeded");
        } else if (it->is_up && pod != NULL && (has_image(pod, "other-model") || it->learner == banned)) {
            end_process(it, "");
            it->is_done = it->is_reported = true;
            PATCH_WITH(pod,
                       "{'status':{'phase':'Failed','containerStatuses':[{'state':{'terminated':{'exitCode':3}}}]}}");
        } else if (has_image(pod, "missing") && it->pause < FOR_GOOD / 2) {
            it->pause = FOR_GOOD;
            PATCH_WITH(pod, "{'status':{'containerStatuses':[{'state':{'waiting':{'reason':'ImagePullBackOff'}}}]}}");
        }
    }
}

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
    world.run_more = run_images;
    banned = NONE;
    cloud.groups[SPOT].quota = gpus;
    cloud.groups[ON_DEMAND].quota = 0;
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
        WITHIN(10, learners_status("outdated") == running);
        for (int turn = 0; turn < 20; turn++) {
            pass(37);
            if (i % 2 == 1) {
                restart_operator();
            }
        }
        CU_ASSERT(count_with("new") == running && count_with("old") == 0 && learners_status("outdated") == 0);
        CU_ASSERT_EQUAL(weakest, rows[i / 2].weakest);
        CU_ASSERT_EQUAL(*recorded("OptimizerStateLost"), weakest == 0);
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
    banned = 1;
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

static void check_halt(const char *image, const char *why, int replicas, bool reverts)
{
    char pools[1024];
    unsigned failures = CU_get_number_of_failures();
    begin(replicas, 4, POOL("p", 2, "old") "," POOL("q", 0, "old"));
    snprintf(pools, sizeof pools, POOL("p", 2, "%s") "," POOL("q", 0, "%s"), image, image);
    edit(pools);
    WITHIN(2000, has_condition("Degraded", "RolloutHalted", why));
    pass(10);
    restart_operator();
    pass(UNIT_SEEDS(2100, 700)); /* Beyond the limit for joining, and a retry of those given up. */
    int left = DL_MAX(replicas - 1, 1);
    CU_ASSERT(weakest == left && learners_status("outdated") == left);
    CU_ASSERT(has_condition("Degraded", "RolloutHalted", why));
    edit(reverts ? POOL("p", 2, "old") "," POOL("q", 0, "old") : POOL("p", 2, "new") "," POOL("q", 0, "new"));
    WITHIN(600, count_with(reverts ? "old" : "new") == replicas && learners_status("outdated") == 0 &&
                    has_condition("Degraded", "AsWanted", ""));
    CU_ASSERT_EQUAL(weakest, left);
    if (CU_get_number_of_failures() > failures) {
        printf("failed: %s with %d learners\n", image, replicas);
    }
    end_world();
}

static void test_a_template_that_cannot_train_costs_one_learner(void)
{
    static const char *const rows[][2] = {{"crashes", "ImportError"},      {"crashes-later", "ImportError"},
                                          {"missing", "ImagePullBackOff"}, {"hangs", "does not join"},
                                          {"exits", "does not join"},      {"diverges", "none of its work"},
                                          {"other-model", "exit code 3"}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        check_halt(rows[i][0], rows[i][1], 4, i % 2 == 0);
        check_halt(rows[i][0], rows[i][1], 1, i % 2 == 1);
    }
    check_halt("too-large", "exceed limits", 4, true);
}

static void test_an_upgrade_restarts_nothing_and_older_jobs_opt_in(void)
{
    begin(3, 3, POOL("p", 0, "old"));
    world.worker_image = "upgraded";
    restart_operator();
    pass(300);
    stop_operator();
    PATCH_WITH(job(), "{'status':{'controllerState':'{}'}}");
    EACH_OBJECT(pod, &op_res_pods)
    {
        PATCH_WITH(pod, "{'metadata':{'annotations':{'%s':null}}}", OP_ANNOTATION_REVISION);
    }
    start_operator();
    edit(POOL("p", 0, "new"));
    pass(300);
    CU_ASSERT(weakest == 3 && count_with("old") == 3);
    PATCH_WITH(job(), "{'spec':{'learners':{'updateStrategy':'RollingUpdate'}}}");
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
          {"a template that cannot train costs one learner", test_a_template_that_cannot_train_costs_one_learner},
          {"an upgrade restarts nothing, and older jobs opt in",
           test_an_upgrade_restarts_nothing_and_older_jobs_opt_in},
          {"revisions are the same in every version", test_revisions_are_the_same_in_every_version})
