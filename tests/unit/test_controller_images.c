/* Moves the tag of a running job's image, with the real controller in virtual time. SIM_SEED=1 tells the story. */
#include "tests/unit/unit.h"
#include "tests/unit/virtual_scripts.h"

#define NAMED_POOL(name, replicas, image, note)                                                                        \
    "{'name':'" name "','replicas':" #replicas ",'template':{'metadata':{'annotations':{'note':'" note                 \
    "'}},'spec':{'nodeSelector':{'group':'spot'},'containers':[{'name':'learner','image':'" image                      \
    ":latest','command':['train']}]}}}"
#define POOL(image, note) NAMED_POOL("p", 0, image, note)

static struct registry {
    char tag;         /* The digit of which the tag's digest consists. */
    int stale;        /* This learner's node holds the digest of zeros under the tag; or NONE. */
    bool is_imported; /* No registry has the image. */
    const char *runtime;
    struct start {
        int pod_id, restarts;
        char digit;
    } starts[PROCESSES_MAX];
} registry;

static void run_kubelets(void)
{
    run_scripts();
    EACH_PROCESS(it)
    {
        if (it->is_syncer || pod_of(it) == NULL || !it->is_up || !it->is_reported) {
            continue;
        }
        struct start *start = &registry.starts[it - world.processes];
        const char *image = image_of(it->pod->json), *pin = strstr(image, "@sha256:");
        if (start->pod_id != it->pod_id || start->restarts != it->restarts) {
            char digit = pin != NULL ? pin[strlen("@sha256:")] : it->learner == registry.stale ? '0' : registry.tag;
            *start = (struct start){it->pod_id, it->restarts, digit};
        }
        cJSON *status = cJSON_GetArrayItem(at(it->pod->json, "status", "containerStatuses"), 0);
        if (dl_json_member(status, "imageID") == NULL) {
            char id[160], digest[65] = "";
            memset(digest, start->digit, 64);
            snprintf(id, sizeof id, "docker.io/library/%.*s@sha256:%s", (int)strcspn(image, ":"), image, digest);
            op_tree_text(status, "imageID", registry.is_imported ? strchr(id, '@') + 1 : id);
            op_tree_text(status, "containerID", registry.runtime);
            PATCH_WITH(it->pod, "{'status':{'qosClass':'Burstable'}}");
        }
    }
}

/* Learners that have taken a step with this digest. */
static int count_running(char digit)
{
    int count = 0;
    EACH_PROCESS(it)
    {
        const struct start *start = &registry.starts[it - world.processes];
        count += !it->is_syncer && pod_of(it) != NULL && script_of(it)->has_begun && start->pod_id == it->pod_id &&
                 start->restarts == it->restarts && start->digit == digit;
    }
    return count;
}

static int count_pods_with(const char *text)
{
    int count = 0;
    EACH_OBJECT(pod, &op_res_pods)
    {
        DL_AUTO_FREE char *json = cJSON_PrintUnformatted(pod->json);
        count += strstr(pod->name, "learner") != NULL && strstr(json, text) != NULL;
    }
    return count;
}

static void begin(int replicas, const char *pools, struct registry first)
{
    begin_world(1,
                &(struct world){
                    .shards = 1, .replicas = replicas, .budget = FOR_GOOD, .join_seconds = 10, .rolls_syncers = true});
    begin_cloud(KARPENTER, 20, 5);
    begin_scripts();
    registry = first;
    world.run_more = run_kubelets;
    cloud.groups[SPOT].quota = 8;
    create_job(32, pools);
    pass_seconds(120);
}

static const struct registry usual = {.tag = '1', .stale = NONE, .runtime = "containerd://a"};

static void pass(int seconds)
{
    pass_seconds(seconds);
}

static void edit(const char *pools)
{
    PATCH_WITH(job(), "{'spec':{'learners':{'pools':[%s]}}}", pools);
}

static void preempt_all(void)
{
    EACH_MACHINE(it)
    {
        take_away(it);
    }
    pass(300);
}

static void test_replacements_keep_the_image_that_has_trained(void)
{
    for (int restarts_operator = 0; restarts_operator < 2; restarts_operator++) {
        begin(3, POOL("old", ""), usual);
        CU_ASSERT(count_running('1') == 3 && count_pods_with(OP_ANNOTATION_IMAGE "\":\"sha256:111") == 3);
        CU_ASSERT(learners_status("restarts") == 0 && *recorded("ImageDiffers") == 0);
        registry.tag = '2';
        EACH_MACHINE(it)
        {
            take_away(it);
        }
        pass_seconds(3);
        if (restarts_operator) {
            stop_operator();
            start_operator();
        }
        pass_seconds(300);
        CU_ASSERT(count_running('1') == 3 && count_pods_with("\"value\":\"old:latest@sha256:111") == 3);
        end_world();
    }
}

static void test_the_image_outlasts_the_operator_and_all_learners(void)
{
    begin(3, POOL("old", ""), usual);
    registry.tag = '2';
    stop_operator();
    preempt_all();
    CU_ASSERT_EQUAL(count_running('1'), 0);
    start_operator();
    pass(300);
    CU_ASSERT(count_running('1') == 3 && count_running('2') == 0);
    end_world();
}

static void test_a_learner_with_another_image_is_replaced(void)
{
    struct registry stale = usual;
    stale.stale = 2;
    begin(3, POOL("old", ""), stale);
    WITHIN(200, count_running('1') == 3 || count_running('0') == 3);
    CU_ASSERT(*recorded("ImageDiffers") != 0);
    end_world();

    begin(3, POOL("old", ""), usual);
    registry.tag = '2';
    EACH_PROCESS(it)
    {
        if (!it->is_syncer && pod_of(it) != NULL && it->learner == 1) {
            end_process(it, "Segmentation fault"); /* The kubelet pulls `latest` again for the restart. */
        }
    }
    for (int second = 0; second < 200; second++) {
        pass_seconds(1);
        CU_ASSERT_EQUAL_FATAL(count_running('2'), 0);
    }
    CU_ASSERT_EQUAL(count_running('1'), 3);
    end_world();
}

static void test_a_rollout_and_a_resume_take_the_tag_anew(void)
{
    begin(3, POOL("old", ""), usual);
    registry.tag = '2';
    edit(POOL("old", "again"));
    WITHIN(200, count_running('2') == 1 && count_running('1') == 2);
    pass(5);
    registry.tag = '3';
    WITHIN(600, count_running('2') == 3);
    suspend(true);
    WITHIN(200, is_in("Suspended"));
    suspend(false);
    WITHIN(300, count_running('3') == 3);
    end_world();
}

static void test_a_failed_trial_falls_back_to_the_proven_image(void)
{
    begin(3, POOL("old", ""), usual);
    registry.tag = '2';
    edit(POOL("typo", ""));
    WITHIN(600, has_condition("Degraded", "RolloutHalted", ""));
    suspend(true);
    WITHIN(200, is_in("Suspended"));
    suspend(false);
    WITHIN(400, count_running('1') == 3);
    end_world();
}

static void test_a_pool_that_starts_later_gets_the_same_image(void)
{
    begin(2, NAMED_POOL("p", 2, "old", "") "," NAMED_POOL("q", 0, "old", "other"), usual);
    registry.tag = '2';
    PATCH_WITH(job(), "{'spec':{'learners':{'replicas':3}}}");
    WITHIN(300, count_running('1') == 3);
    pass(60);
    edit(NAMED_POOL("p", 2, "old", "") "," NAMED_POOL("q", 0, "old", "again"));
    WITHIN(600, count_running('1') == 2 && count_running('2') == 1);
    end_world();
}

static void test_an_image_on_the_nodes_is_not_pulled(void)
{
    struct registry imported = usual;
    imported.is_imported = true;
    imported.stale = 1; /* As on a node of another architecture. */
    begin(3, POOL("old", ""), imported);
    preempt_all();
    CU_ASSERT(count_running('1') == 2 && count_running('0') == 1 && *recorded("ImageDiffers") == 0);
    CU_ASSERT(count_pods_with("latest@") == 0 && count_pods_with("IfNotPresent") == 3);
    end_world();
}

static void test_a_digest_of_one_architecture_needs_nodes_of_one(void)
{
    for (int is_mixed = 0; is_mixed < 2; is_mixed++) {
        struct registry cri_o = usual;
        cri_o.runtime = "cri-o://a";
        begin(3, POOL("old", ""), cri_o);
        if (is_mixed) {
            EACH_OBJECT(node, &op_res_nodes)
            {
                PATCH_WITH(node, "{'metadata':{'labels':{'kubernetes.io/arch':'arm64'}}}");
                break;
            }
        }
        preempt_all();
        CU_ASSERT(count_running('1') == 3 && count_pods_with("latest@") == (is_mixed ? 0 : 3));
        end_world();
    }
}

static void test_a_fix_reaches_learners_that_have_never_trained_at_once(void)
{
    begin(3, POOL("slow", ""), usual); /* They join, and take no step. */
    edit(POOL("old", ""));
    WITHIN(3, count_pods_with("\"slow:latest") == count_pods_with("deletionTimestamp"));
    WITHIN(120, count_running('1') == 3);
    end_world();
}

static void test_digests_are_read_as_runtimes_report_them(void)
{
#define SHA "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
    static const struct {
        const char *image, *policy, *id;
        enum op_image_origin origin;
    } rows[] = {
        {"python:3", "", "docker.io/library/python@" SHA, OP_IMAGE_REGISTRY},
        {"docker.io/python", "", "docker.io/library/python@" SHA, OP_IMAGE_REGISTRY},
        {"team/model", "", "docker-pullable://team/model@" SHA, OP_IMAGE_REGISTRY},
        {"host:5000/model:v1", "Always", "host:5000/model@" SHA, OP_IMAGE_REGISTRY},
        {"host:5000/model:v1", "Never", "host:5000/model@" SHA, OP_IMAGE_ON_NODE},
        {"model", "", "docker.io/library/my-model@" SHA, OP_IMAGE_ON_NODE},
        {"model:v1", "", "docker.io/library/import-2027-01-01@" SHA, OP_IMAGE_ON_NODE},
        {"model:v1", "", SHA, OP_IMAGE_ON_NODE},
        {"model:v1", "", "model@" SHA "0", OP_IMAGE_UNKNOWN},
        {"model:v1", "", "", OP_IMAGE_UNKNOWN},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        DL_AUTO_JSON cJSON *container = json_of("{'image':'%s','imagePullPolicy':'%s'}", rows[i].image, rows[i].policy);
        DL_AUTO_JSON cJSON *status = json_of("{'imageID':'%s'}", rows[i].id);
        struct op_image image = op_image_read(container, status);
        CU_ASSERT_EQUAL(image.origin, rows[i].origin);
        CU_ASSERT_STRING_EQUAL(image.digest, rows[i].origin == OP_IMAGE_UNKNOWN ? "" : SHA);
    }
}

UNIT_MAIN("controller_images",
          {"the image outlasts the operator and all learners", test_the_image_outlasts_the_operator_and_all_learners},
          {"replacements keep the image that has trained", test_replacements_keep_the_image_that_has_trained},
          {"a learner with another image is replaced", test_a_learner_with_another_image_is_replaced},
          {"a rollout and a resume take the tag anew", test_a_rollout_and_a_resume_take_the_tag_anew},
          {"a failed trial falls back to the proven image", test_a_failed_trial_falls_back_to_the_proven_image},
          {"a pool that starts later gets the same image", test_a_pool_that_starts_later_gets_the_same_image},
          {"an image on the nodes is not pulled", test_an_image_on_the_nodes_is_not_pulled},
          {"a digest of one architecture needs nodes of one", test_a_digest_of_one_architecture_needs_nodes_of_one},
          {"a fix reaches learners that have never trained at once",
           test_a_fix_reaches_learners_that_have_never_trained_at_once},
          {"digests are read as runtimes report them", test_digests_are_read_as_runtimes_report_them})
