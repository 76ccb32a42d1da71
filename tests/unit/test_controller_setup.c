/* Runs the real controller in virtual time from a job's creation until it trains (virtual_setup.h): it chooses the
 * shards and volumes, holds learners back, and leaves an unchanged manifest alone.
 *
 * SIM_SEEDS=2000 runs more seeds, and SIM_SEED=1 tells the story. */
#include "common/sizing.h"
#include "common/spec/document.h"
#include "operator/render/resources.h"
#include "tests/unit/unit.h"
#include "tests/unit/virtual_setup.h"

#define GIB 0x1p30
#define BILLION UINT64_C(1000000000)
#define CHART                                                                                                          \
    {                                                                                                                  \
        .memory_bytes = 32 * GIB, .volume_bytes = 500 * GIB, .cores = 2                                                \
    }
#define SEEDS 40

static cJSON *manifest(const char *more)
{
    return json_of("{'spec':{'training':{'tokenBudget':1000000000},'learners':{'replicas':4,'pools':[{'name':'p',"
                   "'template':{'spec':{'containers':[{'name':'learner','image':'i','command':['train']}]}}}]}%s}}",
                   more);
}

static void begin(uint64_t parameters, const char *more)
{
    begin_setup(1, &(struct setup){.parameters = parameters, .caps = CHART}, manifest(more));
}

static void pass(int seconds)
{
    pass_turns(seconds * TURNS_PER_SECOND);
}

static void end(void)
{
    CU_ASSERT_EQUAL(setup.violations, 0);
    end_world();
}

static int count_pods(const char *role)
{
    int count = 0;
    EACH_OBJECT(pod, &op_res_pods)
    {
        count += has_role(pod, role) ? 1 : 0;
    }
    return count;
}

/* 0: the spec omits it. */
static int in_spec(const char *section, const char *key)
{
    const cJSON *item = at(dl_json_member(job()->json, "spec"), section, key);
    return item != NULL ? item->valueint : 0;
}

static const cJSON *syncer_status(const char *key)
{
    return at(dl_json_member(job()->json, "status"), "syncer", key);
}

static bool says(const char *part)
{
    return strstr(text_at(job()->json, "status", "message"), part) != NULL;
}

static bool is_in(const char *phase)
{
    return strcmp(text_at(job()->json, "status", "phase"), phase) == 0;
}

static bool trains(int shards)
{
    bool does = count_pods("syncer") == shards && is_in("Running") && cJSON_IsFalse(syncer_status("sizing"));
    for (int i = 0; i < shards && does; i++) {
        const struct object *claim = of_shard(&op_res_claims, "state-", i);
        does = claim != NULL && thing_of(claim)->round > 0 && thing_of(claim)->shards == shards;
    }
    return does && DL_MAX(in_spec("syncer", "shards"), 1) == shards;
}

static bool comes_to_train(int shards)
{
    for (int i = 0; i < 400 && !trains(shards); i++) {
        pass(1);
    }
    if (!trains(shards)) {
        printf("no training on %d shards, with %d syncers: %s\n", shards, count_pods("syncer"),
               text_at(job()->json, "status", "message"));
    }
    return trains(shards);
}

static double volume_gib(int shard)
{
    return thing_of(of_shard(&op_res_claims, "state-", shard))->bytes / GIB;
}

static void replace_spec(const char *more)
{
    DL_AUTO_JSON cJSON *object = manifest(more);
    change(job(), object, true);
}

/* --- choosing --- */

static void check_sample(const char *path, uint64_t parameters, int shards, int fragments)
{
    static struct dl_spec_warnings warnings;
    struct dl_buf document;
    struct dl_spec *spec = NULL;
    struct dl_err err;
    dl_buf_init(&document, DL_JSON_BYTES_MAX);
    CU_ASSERT_EQUAL_FATAL(dl_spec_load_document(path, &document, &spec, &warnings, &err), DL_OK);
    begin_setup(1, &(struct setup){.parameters = parameters, .caps = CHART}, cJSON_Parse(document.data));
    /* This is what `diloco check` recommends. */
    const struct dl_shard_limits limits = {.memory = (uint64_t)op_quantity(DL_SIZING_MEMORY_MAX),
                                           .volume = (uint64_t)op_quantity(DL_SIZING_VOLUME_MAX),
                                           .step_seconds = dl_sizing_step_seconds(parameters)};
    CU_ASSERT(dl_sizing_choose_shards(spec, parameters, &limits));
    CU_ASSERT((int)spec->syncer.shards == shards && (int)spec->sync.fragments == DL_MAX(fragments, 24));
    const struct dl_sizing needs = dl_sizing_of(spec, parameters, 14); /* With scavenging and a fallback. */
    CU_ASSERT_FATAL(comes_to_train((int)spec->syncer.shards));
    pass(20);
    CU_ASSERT(in_spec("sync", "fragments") == fragments && !says("Syncer") && !says("Volume"));
    for (int i = 0; i < (int)spec->syncer.shards; i++) {
        const cJSON *containers = at(of_shard(&op_res_pods, "", i)->json, "spec", "containers");
        double memory = op_container_request(op_tree_named(containers, "syncer"), "memory");
        CU_ASSERT(fabs(memory - (double)needs.memory_request) <= 0x1p20 && memory <= 32 * GIB);
        CU_ASSERT_DOUBLE_EQUAL(op_container_request(op_tree_named(containers, "syncer"), "cpu"),
                               dl_sizing_traffic(spec, parameters, limits.step_seconds).shard_cores, 1e-3);
        CU_ASSERT(volume_gib(i) * GIB >= (double)needs.volume_request && volume_gib(i) <= 500);
        CU_ASSERT_EQUAL(thing_of(of_shard(&op_res_claims, "state-", i))->fragments, DL_MAX(fragments, 24));
    }
    dl_spec_free(spec);
    dl_buf_release(&document);
    end();
}

static void test_the_cloud_samples_get_what_check_recommends(void)
{
    static const char *const samples[] = {"crds/samples/gke-spot.yaml", "crds/samples/eks-karpenter-spot.yaml",
                                          "crds/samples/aks-spot.yaml"};
    for (size_t i = 0; i < DL_COUNT_OF(samples); i++) {
        check_sample(samples[i], BILLION, 2, 0);
        check_sample(samples[i], 8 * BILLION, 15, 72);
        check_sample(samples[i], 70 * BILLION, 32, 192);
    }
}

static void test_only_what_must_change_is_replaced(void)
{
    static const struct {
        uint64_t parameters;
        const char *more;
        int shards, sets_deleted, learners_started;
    } rows[] = {
        {2000000, "", 1, 0, 4},
        {2000001, "", 1, 0, 4},
        {BILLION, "", 1, 1, 4},
        {7 * BILLION, "", 4, 1, 8},
        {7 * BILLION, ",'syncer':{'shards':4}", 4, 1, 4},
        {7 * BILLION, ",'syncer':{'shards':4,'storage':{'size':'400Gi'}}", 4, 0, 4},
        {7 * BILLION, ",'syncer':{'storage':{'size':'450Gi'}}", 4, 1, 8},
        {7 * BILLION,
         ",'syncer':{'storage':{'size':'2Ti'},'template':{'spec':{'containers':[{'name':'syncer','resources':{'"
         "requests':"
         "{'memory':'100Gi'}}}]}}}",
         4, 1, 8},
        {7 * BILLION, ",'sync':{'fragments':8}", 8, 1, 8},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        begin(rows[i].parameters, rows[i].more);
        CU_ASSERT(comes_to_train(rows[i].shards));
        pass(60);
        if (world.sets_deleted != rows[i].sets_deleted || setup.learners_started != rows[i].learners_started) {
            printf("row %zu: %d StatefulSets deleted, %d learners\n", i, world.sets_deleted, setup.learners_started);
            CU_FAIL("too much or too little is replaced");
        }
        CU_ASSERT(trains(rows[i].shards) && !says("SyncerTooSmall"));
        end();
    }
}

static enum dl_rc refuse_expansion(struct call *call)
{
    return call->verb == PATCH && call->resource == &op_res_claims ? DL_EDENIED : DL_OK;
}

static void test_provided_volumes_that_suffice_are_not_expanded(void)
{
    static const char *const shapes[] = {"", ",'syncer':{'shards':2}"};
    for (int i = 0; i < 2; i++) {
        begin_setup(1, &(struct setup){.parameters = BILLION, .caps = CHART, .provided_bytes = 400 * GIB},
                    manifest(shapes[i]));
        api.admit = refuse_expansion;
        CU_ASSERT(comes_to_train(i + 1) && world.sets_deleted == 0);
        for (int restarts = 0; restarts < 2; restarts++) {
            pass(90);
            CU_ASSERT_FALSE(says("keeps its size"));
            restart_operator();
        }
        PATCH_WITH(job(), "{'spec':{'syncer':{'storage':{'size':'%dGi'}}}}", 401);
        pass(10);
        CU_ASSERT(says("keeps its size"));
        end();
    }
}

/* The maximum that the syncers are told, after an edit of the pool and a restart of the operator. */
static int max_with_scavenging(int learners)
{
    PATCH_WITH(job(),
               "{'spec':{'learners':{'pools':[{'name':'p','scavenge':{'max':%d},'template':{'spec':{'containers':[{'"
               "name':'learner','image':'i','command':['train']}]}}}]}}}",
               learners);
    pass(20);
    restart_operator();
    pass(20);
    int max = 0;
    EACH_OBJECT(map, &op_res_config_maps)
    {
        DL_AUTO_JSON cJSON *told = cJSON_Parse(text_at(map->json, "data", "job.json"));
        max = (int)cJSON_GetNumberValue(at(dl_json_member(told, "spec"), "learners", "max"));
    }
    return max;
}

static void test_an_omitted_maximum_covers_the_pools(void)
{
    for (int is_older = 0; is_older < 2; is_older++) {
        begin(2000000, "");
        CU_ASSERT_FATAL(comes_to_train(1));
        if (is_older) {
            DL_AUTO_JSON cJSON *saved = cJSON_Parse(text_at(job()->json, "status", "controllerState"));
            cJSON_DeleteItemFromObject(saved, "learnersMax");
            DL_AUTO_FREE char *text = cJSON_PrintUnformatted(saved);
            op_tree_text(op_tree_object(job()->json, "status"), "controllerState", text);
            PATCH_WITH(job(), "{'metadata':{'labels':{'older':'%d'}}}", is_older);
            restart_operator();
        }
        CU_ASSERT_EQUAL(max_with_scavenging(8), 16);
        CU_ASSERT_EQUAL(max_with_scavenging(20), 20);
        CU_ASSERT_EQUAL(max_with_scavenging(18), 20);
        end();
    }
}

static void set_zone(const char *node, const char *zone)
{
    PATCH_WITH(find(&op_res_nodes, node), "{'metadata':{'labels':{'" OP_LABEL_ZONE "':'%s'}}}", zone);
}

static void test_the_syncers_move_to_the_zone_of_the_gpus(void)
{
    for (int i = 0; i < 16; i++) {
        bool is_apart = i % 2 == 1, is_large = i / 2 % 2 == 1;
        begin(is_large ? 7 * BILLION : 3000000, "");
        set_zone("n0", is_apart ? "cpu-zone" : "gpu-zone");
        set_zone("n2", "gpu-zone");
        pass(i / 4 * 7);
        restart_operator();
        CU_ASSERT_FATAL(comes_to_train(is_large ? 4 : 1));
        CU_ASSERT_EQUAL(world.sets_deleted, is_apart || is_large);
        EACH_OBJECT(pod, &op_res_pods)
        {
            DL_AUTO_FREE char *text = cJSON_PrintUnformatted(at(pod->json, "spec", "affinity"));
            CU_ASSERT(strstr(text, is_large || has_role(pod, "syncer") ? "gpu-zone" : OP_LABEL_ZONE) != NULL);
        }
        end();
    }
}

static void test_the_operator_may_restart_at_any_moment(void)
{
    begin(7 * BILLION, "");
    int turns = 0;
    for (; !trains(4) && turns < 600; turns++) {
        pass_turns(1);
    }
    end();
    for (int turn = 0; turn <= turns; turn++) {
        begin(7 * BILLION, "");
        pass_turns(turn);
        restart_operator();
        CU_ASSERT(comes_to_train(4) && volume_gib(3) > 316 && world.sets_deleted == 1);
        end();
    }
}

static void test_late_requests_restarts_and_edits_overlap(void)
{
    const char *wanted = getenv("SIM_SEEDS");
    uint64_t seeds = wanted != NULL ? strtoull(wanted, NULL, 10) : SEEDS;
    for (uint64_t seed = 1; seed <= seeds; seed++) {
        uint64_t parameters = seed % 2 == 0 ? 7 * BILLION : BILLION;
        begin_setup(seed, &(struct setup){.parameters = parameters, .caps = CHART}, manifest(""));
        api.is_slow = true;
        for (int i = 0; i < 10; i++) {
            pass_turns(draw(40));
            int what = draw(5);
            if (what == 0) {
                replace_spec("");
            } else if (what == 1) {
                PATCH_WITH(job(), "{'spec':{'suspend':%s}}", draw(2) == 0 ? "true" : "false");
            } else {
                restart_operator();
            }
        }
        PATCH_WITH(job(), "{'spec':{'suspend':false}}");
        int shards = seed % 2 == 0 ? 4 : 1;
        if (!comes_to_train(shards) || volume_gib(0) < 181 || setup.violations != 0) {
            printf("seed %d\n", (int)seed);
            CU_FAIL("the job does not train on volumes of its size");
        }
        end();
    }
}

static void test_a_model_beyond_the_limits_runs_nothing(void)
{
    begin(70 * BILLION, ",'syncer':{'shards':2}");
    pass(90);
    CU_ASSERT(says("SyncerTooSmall") && says("maxMemory") && says("shards") && is_in("Pending"));
    restart_operator();
    pass(600);
    CU_ASSERT(says("SyncerTooSmall") && count_pods("learner") + count_pods("syncer") == 0);
    CU_ASSERT_EQUAL(setup.learners_started, 4);
    world.caps = (struct op_autosize_caps){.memory_bytes = 1000 * GIB, .volume_bytes = 10000 * GIB, .cores = 2};
    restart_operator();
    CU_ASSERT(comes_to_train(2) && volume_gib(1) > 6000);
    end();

    begin(3000 * BILLION, "");
    pass(90);
    CU_ASSERT(says("do not fit even 64 shards") && count_pods("learner") == 0);
    setup.parameters = 7 * BILLION;
    replace_spec(",'activeDeadlineSeconds':100000");
    CU_ASSERT(comes_to_train(4));
    end();
}

static void test_stored_jobs_and_claims_stay(void)
{
    /* An operator without sizing has started the job. */
    begin_setup(1, &(struct setup){.parameters = 7 * BILLION}, manifest(""));
    CU_ASSERT(comes_to_train(1));
    world.caps = (struct op_autosize_caps)CHART;
    restart_operator();
    pass(120);
    CU_ASSERT(trains(1) && world.sets_deleted == 0);
    end();

    begin(2 * BILLION, "");
    create(&op_res_claims, "state-demo-syncer-0", json_of("{'spec':{'resources':{'requests':{'storage':'1Ti'}}}}"));
    int id = of_shard(&op_res_claims, "state-", 0)->id;
    CU_ASSERT(comes_to_train(1) && world.sets_deleted == 0 && of_shard(&op_res_claims, "state-", 0)->id == id);
    end();
}

static void test_a_checkpoint_in_the_bucket_decides(void)
{
    static const struct op_stored_shape rows[] = {{5, 48, 7 * BILLION}, {1, 0, BILLION}, {2, 24, 1000}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        const struct setup settings = {.parameters = rows[i].parameters, .caps = CHART, .bucket = rows[i]};
        begin_setup(1, &settings, manifest(",'bucket':{'url':'s3://b/f'}"));
        CU_ASSERT(comes_to_train((int)rows[i].shards) && setup.learners_started == 4);
        CU_ASSERT(in_spec("sync", "fragments") == (i == 0 ? 48 : 0));
        end();
    }
}

static bool has_no_gpus(struct object *pod)
{
    return !has_role(pod, "learner");
}

static int count_syncers_preferring(const char *zone)
{
    int count = 0;
    EACH_OBJECT(pod, &op_res_pods)
    {
        DL_AUTO_FREE char *text = cJSON_PrintUnformatted(at(pod->json, "spec", "affinity"));
        count += has_role(pod, "syncer") && strstr(text, zone) != NULL;
    }
    return count;
}

static void test_a_restored_job_waits_for_its_zone(void)
{
    enum { GPUS_COME, GPUS_NEVER_COME, ONLY_EXPORTS };
    for (int row = GPUS_COME; row <= ONLY_EXPORTS; row++) {
        const struct setup settings = {.parameters = 7 * BILLION, .caps = CHART, .bucket = {5, 48, 7 * BILLION}};
        begin_setup(1, &settings, manifest(",'bucket':{'url':'s3://b/f'}"));
        set_zone("n0", "cpu-zone");
        set_zone("n2", "gpu-zone");
        world.may_place = has_no_gpus;
        if (row == ONLY_EXPORTS) {
            PATCH_WITH(job(), "{'spec':{'learners':{'min':0,'replicas':0}}}");
        }
        pass(300);
        restart_operator();
        pass(300);
        CU_ASSERT_EQUAL(count_pods("syncer"), row == ONLY_EXPORTS ? 5 : 1);
        CU_ASSERT(row == ONLY_EXPORTS || (is_in("Pending") && count_pods("learner") == 4 && !says("CrashLoop")));
        world.may_place = row == GPUS_COME ? NULL : has_no_gpus;
        pass(row == GPUS_COME ? 120 : 900);
        CU_ASSERT(count_pods("syncer") == 5 && count_syncers_preferring("gpu-zone") == (row == GPUS_COME ? 5 : 0));
        CU_ASSERT(row != GPUS_COME || comes_to_train(5));
        end();
    }
}

/* --- learners --- */

static void test_no_learner_starts_while_the_syncer_is_blocked(void)
{
    begin_setup(1, &(struct setup){.parameters = 1000, .caps = CHART, .lacks_class = true}, manifest(""));
    pass(3600);
    CU_ASSERT(count_pods("learner") == 0 && says("VolumePending") && says("storage class"));
    world.lacks_class = false;
    CU_ASSERT(comes_to_train(1));
    end();

    static const char *const errors[] = {"ImagePullBackOff", "CreateContainerConfigError"};
    for (size_t i = 0; i < DL_COUNT_OF(errors); i++) {
        begin_setup(1, &(struct setup){.parameters = 1000, .caps = CHART, .syncer_waits = errors[i]}, manifest(""));
        pass(600);
        CU_ASSERT_EQUAL(count_pods("learner"), 0);
        setup.syncer_waits = NULL;
        CU_ASSERT(comes_to_train(1));
        end();
    }

    begin_setup(1, &(struct setup){.caps = CHART, .syncer_waits = "ContainerCreating"}, manifest(""));
    pass(30);
    CU_ASSERT_EQUAL(count_pods("learner"), 4);
    end();
}

static void test_learners_leave_while_the_sized_syncer_is_blocked(void)
{
    static const uint64_t sizes[] = {10000000, BILLION}; /* The first syncer is restarted, or replaced. */
    for (size_t i = 0; i < 2 * DL_COUNT_OF(sizes); i++) {
        begin(sizes[i / 2], "");
        for (int left = 60; left > 0 && setup.learners_started == 0; left--) {
            pass(1);
        }
        world.lacks_class = i % 2 == 0;
        setup.syncer_waits = i % 2 == 1 ? "ImagePullBackOff" : NULL;
        pass(240);
        CU_ASSERT(setup.learners_started == 4 && count_pods("learner") == 0);
        world.lacks_class = false;
        setup.syncer_waits = NULL;
        CU_ASSERT(comes_to_train(1));
        end();
    }
}

static long incarnation_of(const struct object *pod)
{
    return has_role(pod, "learner") ? strtol(strrchr(pod->name, '-') + 1, NULL, 10) : 0;
}

static void test_a_job_around_old_claims_has_higher_incarnations(void)
{
    long highest = 0;
    begin(1000, "");
    for (int round = 0; round < 5; round++) {
        long before = highest;
        pass(60);
        CU_ASSERT(trains(1) && count_pods("learner") == 4);
        EACH_OBJECT(pod, &op_res_pods)
        {
            CU_ASSERT(!has_role(pod, "learner") || incarnation_of(pod) > before);
            highest = DL_MAX(highest, incarnation_of(pod));
            erase(pod);
        }
        if (round % 2 == 0) {
            thing_of(of_shard(&op_res_claims, "state-", 0))->set_id = 0;
            erase(syncer_set());
            erase(job());
            create(&op_res_jobs, "demo", manifest(""));
        } else {
            restart_operator();
        }
    }
    end();
}

static void test_a_replacement_requests_what_the_first_pod_did(void)
{
    for (uint64_t billions = 1; billions < 70; billions *= 4) {
        begin(billions * BILLION, "");
        PATCH_WITH(job(),
                   "{'spec':{'learners':{'pools':[{'name':'p','template':{'spec':{'containers':[{'name':'learner',"
                   "'image':'i','command':['t'],'resources':{'requests':{'ephemeral-storage':'4Gi'}}}]}}}]}}}");
        for (int preemptions = 0; preemptions < 2; preemptions++) {
            pass(120);
            CU_ASSERT_EQUAL(count_pods("learner"), 4);
            EACH_OBJECT(pod, &op_res_pods)
            {
                if (has_role(pod, "learner")) {
                    const cJSON *container = at(pod->json, "spec", "containers")->child;
                    CU_ASSERT(op_container_request(container, "ephemeral-storage") == 4 * GIB);
                    delete_object(pod, false);
                }
            }
        }
        end();
    }
}

/* --- an unchanged manifest --- */

static void test_replacing_an_unchanged_manifest_changes_nothing(void)
{
    begin(70 * BILLION, "");
    pass(120);
    int shards = in_spec("syncer", "shards"), fragments = in_spec("sync", "fragments");
    CU_ASSERT_FATAL(shards > 1 && fragments > 24 && trains(shards));
    int learners = setup.learners_started, syncer = of_shard(&op_res_pods, "", 0)->id;
    for (int restarts = 0; restarts < 2; restarts++) {
        replace_spec("");
        if (restarts > 0) {
            restart_operator();
        }
        pass(90);
        CU_ASSERT(trains(shards) && in_spec("sync", "fragments") == fragments);
        CU_ASSERT(setup.learners_started == learners && of_shard(&op_res_pods, "", 0)->id == syncer);
    }
    setup.is_crashing = true;
    pass(120);
    CU_ASSERT_FATAL(is_in("Failed"));
    setup.is_crashing = false;
    for (int turns = 0; turns < 8; turns++) {
        replace_spec("");
        pass_turns(turns);
        restart_operator();
        pass(30);
        CU_ASSERT(is_in("Failed") && *recorded("Resumed") == 0 && in_spec("syncer", "shards") == shards);
        CU_ASSERT(cJSON_Compare(at(job()->json, "status", "observedGeneration"),
                                at(job()->json, "metadata", "generation"), true));
    }
    replace_spec(",'activeDeadlineSeconds':100000");
    CU_ASSERT(comes_to_train(shards));
    end();
}

UNIT_MAIN("controller_setup",
          {"the cloud samples get what check recommends", test_the_cloud_samples_get_what_check_recommends},
          {"only what must change is replaced", test_only_what_must_change_is_replaced},
          {"provided volumes that suffice are not expanded", test_provided_volumes_that_suffice_are_not_expanded},
          {"an omitted maximum covers the pools", test_an_omitted_maximum_covers_the_pools},
          {"the syncers move to the zone of the GPUs", test_the_syncers_move_to_the_zone_of_the_gpus},
          {"the operator may restart at any moment", test_the_operator_may_restart_at_any_moment},
          {"late requests, restarts and edits overlap", test_late_requests_restarts_and_edits_overlap},
          {"a model beyond the limits runs nothing", test_a_model_beyond_the_limits_runs_nothing},
          {"stored jobs and claims stay", test_stored_jobs_and_claims_stay},
          {"a restored job waits for its zone", test_a_restored_job_waits_for_its_zone},
          {"a checkpoint in the bucket decides", test_a_checkpoint_in_the_bucket_decides},
          {"no learner starts while the syncer is blocked", test_no_learner_starts_while_the_syncer_is_blocked},
          {"a replacement requests what the first pod did", test_a_replacement_requests_what_the_first_pod_did},
          {"learners leave while the sized syncer is blocked", test_learners_leave_while_the_sized_syncer_is_blocked},
          {"a job around old claims has higher incarnations", test_a_job_around_old_claims_has_higher_incarnations},
          {"replacing an unchanged manifest changes nothing", test_replacing_an_unchanged_manifest_changes_nothing})
