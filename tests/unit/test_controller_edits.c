/* Checks the rule for edits with the real controller in virtual time: once it has settled, an edited job has the pods
 * and objects of a new job with the same manifest, its status describes them, and no other learner was restarted.
 *
 * A seed first sets, changes and removes one field of a running job. Consecutive seeds go through all fields. It then
 * makes several edits in some phase, among preemptions and restarts of the operator.
 *
 * SIM_SEEDS=2000 runs more seeds, and SIM_SEED=7 tells the story of one. */
#include "operator/reconcile/quantity.h"
#include "tests/unit/cluster_snapshot.h"
#include "tests/unit/drawn_edits.h"
#include "tests/unit/unit.h"

#define QUIET_SECONDS 75 /* Longer than a scavenging pool's cooldown. */
#define SETTLE_SECONDS_MAX 3000
#define OUTCOMES 4

static struct outcome {
    cJSON *spec;
    struct snapshot snapshot;
} outcomes[OUTCOMES];
static int outcome_count;
static uint64_t seed;
static cJSON *applied; /* The spec of the manifest. */
static bool is_crashing;

#define EXPECT(condition) expect(condition, #condition)
static void expect(bool holds, const char *what)
{
    CU_ASSERT(holds);
    if (!holds) {
        printf("SIM_SEED=%d: %s does not hold; the status says: %s\n", (int)seed, what,
               text_at(job()->json, "status", "message"));
    }
}

static void run_more(void)
{
    struct object *service = find(&op_res_services, "demo-public");
    if (service != NULL && at(service->json, "spec", "clusterIP") == NULL) {
        PATCH_WITH(service,
                   "{'spec':{'clusterIP':'address'},'status':{'loadBalancer':{'ingress':[{'ip':'address'}]}}}");
    }
    EACH_PROCESS(it)
    {
        if (is_crashing && it->is_up && !it->is_syncer && !it->is_spare && pod_of(it) != NULL) {
            end_process(it, "error");
            it->is_done = it->is_reported = true;
            PATCH_WITH(it->pod,
                       "{'status':{'phase':'Failed','containerStatuses':[{'state':{'terminated':{'exitCode':3}}}]}}");
        }
    }
}

/* Like `kubectl apply`, this leaves learners.replicas alone unless this manifest or the last one has it. */
static void apply(const cJSON *spec)
{
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(spec);
    tell("applying %s", text);
    bool has_replicas = at(spec, "learners", "replicas") != NULL;
    cJSON *changes =
        json_of("{'metadata':{'managedFields':[%s]}}",
                has_replicas ? "{'manager':'kubectl','fieldsV1':{'f:spec':{'f:learners':{'f:replicas':{}}}}}" : "");
    op_tree_set(changes, "spec", cJSON_Duplicate(spec, true));
    if (!has_replicas && at(applied, "learners", "replicas") == NULL) {
        op_tree_set(at(changes, "spec", "learners"), "replicas",
                    cJSON_Duplicate(at(dl_json_member(job()->json, "spec"), "learners", "replicas"), true));
    }
    change(job(), changes, true);
    cJSON_Delete(changes);
    cJSON_Delete(applied);
    applied = cJSON_Duplicate(spec, true);
}

static void apply_field(const char *path, cJSON *value)
{
    cJSON *spec = cJSON_Duplicate(applied, true);
    set_path(spec, path, value);
    apply(spec);
    cJSON_Delete(spec);
}

static void begin(void)
{
    begin_world(seed, &(struct world){.shards = 1,
                                      .budget = FOR_GOOD,
                                      .join_seconds = 5,
                                      .learner_node = NONE,
                                      .rolls_syncers = true,
                                      .poll_seconds = 5,
                                      .run_more = run_more});
    create(&op_res_jobs, "demo", cJSON_CreateObject());
    start_operator();
}

static void end(void)
{
    end_world();
    cJSON_Delete(dl_take(applied));
}

static bool is_in(enum op_job_phase phase)
{
    return strcmp(text_at(job()->json, "status", "phase"), op_job_phase_name(phase)) == 0;
}

static void settle(void)
{
    int quiet = 0, before = 0;
    for (int second = 0; second < SETTLE_SECONDS_MAX && quiet < QUIET_SECONDS; second++) {
        int pods = 0;
        pass_seconds(1);
        EACH_OBJECT(pod, &op_res_pods)
        {
            pods += pod->id;
        }
        quiet = pods == before ? quiet + 1 : 0;
        before = pods;
    }
    EXPECT(quiet == QUIET_SECONDS);
}

static void check_status(void)
{
    const cJSON *pool;
    int total = 0;
    cJSON_ArrayForEach(pool, at(dl_json_member(job()->json, "status"), "learners", "pools"))
    {
        int pods = 0, learners = 0;
        EACH_OBJECT(pod, &op_res_pods)
        {
            if (has_role(pod, "learner") && strcmp(label_of(pod, OP_LABEL_POOL), dl_json_text(pool, "name", "")) == 0) {
                pods++;
                learners += strcmp(label_of(pod, OP_LABEL_RANK), "0") == 0;
            }
        }
        EXPECT(dl_json_member(pool, "pods")->valueint == pods);
        EXPECT(dl_json_member(pool, "connected")->valueint == learners);
        EXPECT(dl_json_member(pool, "desired")->valueint == learners);
        total += learners;
    }
    EXPECT(learners_status("running") == total && learners_status("outdated") == 0);
    EXPECT(at(job()->json, "status", "observedGeneration")->valueint ==
           at(job()->json, "metadata", "generation")->valueint);
}

/* Claims are the exception: they cannot shrink or change their class, and a condition has to say so. */
static void check_claims(const struct dl_spec *spec)
{
    const cJSON *claim = dl_json_member(find(&op_res_claims, "state-demo-syncer-0")->json, "spec");
    bool is_as_written = strcmp(dl_json_text(claim, "storageClassName", ""), spec->syncer.storage_class) == 0 &&
                         op_quantity(dl_json_text(at(claim, "resources", "requests"), "storage", "")) ==
                             op_quantity(spec->syncer.storage_size);
    EXPECT(has_condition("Degraded", is_as_written ? "AsWanted" : "VolumeResizeFailed", ""));
}

static const struct snapshot *record_outcome(void)
{
    settle();
    struct dl_spec *spec = parse_spec(applied);
    if (spec->learners.update_strategy == DL_UPDATE_ON_DELETE && learners_status("outdated") > 0) {
        EACH_OBJECT(pod, &op_res_pods)
        {
            if (has_role(pod, "learner")) {
                delete_object(pod, false);
            }
        }
        settle();
    }
    check_status();
    EXPECT(at(dl_json_member(job()->json, "spec"), "learners", "replicas")->valueint == (int)spec->learners.replicas);
    EXPECT(is_in(spec->suspend ? OP_JOB_SUSPENDED : OP_JOB_RUNNING));
    if (!spec->suspend) {
        check_claims(spec);
    }
    dl_spec_free(spec);
    outcomes[outcome_count].spec = cJSON_Duplicate(applied, true);
    take_snapshot(&outcomes[outcome_count].snapshot);
    return &outcomes[outcome_count++].snapshot;
}

/* Learners read these fields from the job's file when they start, so their pods look the same afterwards. */
static bool is_read_at_start(struct target target)
{
    return target.field != NULL && (strstr(target.field->path, "training.data.") != NULL ||
                                    strcmp(target.field->path, "training.threads") == 0);
}

static void edit_calmly(const cJSON *spec, struct target target)
{
    struct snapshot before;
    int newest = api.serial;
    take_snapshot(&before);
    apply(spec);
    const struct snapshot *after = record_outcome();
    for (const struct entry *it = before.entries; it < before.entries + before.count; it++) {
        int needed = DL_MIN(count_alike(&before, it->text, newest), count_alike(after, it->text, INT32_MAX));
        bool keeps_running = count_alike(after, it->text, newest) == needed;
        /* A scavenging pool gives up the replicas that it loses, and then grows again. */
        bool may_regrow = strstr(it->text, "gke-spot") != NULL &&
                          (target.field == NULL || strstr(target.field->path, "replicas") != NULL);
        EXPECT(!it->is_learner || keeps_running || may_regrow || is_read_at_start(target));
    }
    release_snapshot(&before);
}

static void edit_one_target(struct target target)
{
    cJSON *specs[4] = {NULL};
    for (int i = 0; i < DRAWS_MAX && specs[3] == NULL; i++) {
        for (int k = 0; k < 4; k++) {
            bool removes = k == 3 && target.field != NULL && (target.field->flags & DL_FIELD_REQUIRED) == 0;
            cJSON_Delete(specs[k]);
            specs[k] = k == 0 ? draw_spec() : draw_edit(specs[k - 1], target, removes);
        }
    }
    CU_ASSERT_PTR_NOT_NULL_FATAL(specs[3]); /* Teach draw_value a valid value of the new field. */
    apply(specs[0]);
    settle();
    for (int k = 1; k < 4; k++) {
        edit_calmly(specs[k], target);
    }
    for (int k = 0; k < 4; k++) {
        cJSON_Delete(specs[k]);
    }
}

/* This cluster's evaluator scripts never end, so they use all of learners.afterTrainingSeconds. */
static void outlast_evaluator(void)
{
    for (int left = 3 * 3600; left > 0 && is_in(OP_JOB_FINISHING); left -= 100) {
        pass_seconds(100);
    }
}

static void await_phase(enum op_job_phase phase)
{
    for (int turn = 0; turn < SETTLE_SECONDS_MAX * TURNS_PER_SECOND && !is_in(phase); turn++) {
        pass_turn(turn);
    }
    EXPECT(is_in(phase));
}

static void reach(enum op_job_phase phase)
{
    is_crashing = phase == OP_JOB_FAILED;
    world.budget = phase == OP_JOB_FINISHING || phase == OP_JOB_SUCCEEDED ? 1 : FOR_GOOD;
    if (phase == OP_JOB_SUSPENDING || phase == OP_JOB_SUSPENDED) {
        apply_field("suspend", cJSON_CreateTrue());
    }
    EACH_PROCESS(it)
    {
        if (it->is_syncer && phase == OP_JOB_STOPPED) {
            end_process(it, "stopped");
        }
    }
    if (phase == OP_JOB_SUCCEEDED) {
        for (int left = SETTLE_SECONDS_MAX; left > 0 && !is_in(OP_JOB_FINISHING) && !is_in(phase); left--) {
            pass_seconds(1);
        }
        outlast_evaluator();
    }
    await_phase(phase);
    is_crashing = false;
}

static void disturb(void)
{
    draw(3) == 0 ? stop_operator() : start_operator();
    EACH_OBJECT(pod, &op_res_pods)
    {
        if (has_role(pod, "learner") && draw(12) == 0) {
            delete_object(pod, false);
        }
    }
    pass_seconds(draw(2) == 0 ? draw(3) : draw(40));
}

static void edit_in_phase(enum op_job_phase phase)
{
    if (phase == OP_JOB_PENDING) {
        end();
        begin();
        apply(outcomes[0].spec);
        apply_field("suspend", NULL);
    }
    reach(phase);
    api.is_slow = true;
    for (int edits = 1 + draw(5); edits > 0;) {
        cJSON *spec = draw_edit(applied, draw_target(), draw(4) == 0);
        if (spec != NULL) {
            apply(spec);
            disturb();
            edits--;
        }
        cJSON_Delete(spec);
    }
    api.is_slow = false;
    start_operator();
    if (phase == OP_JOB_SUSPENDING || phase == OP_JOB_SUSPENDED) {
        apply_field("suspend", NULL);
    } else if (phase >= OP_JOB_FINISHING && phase != OP_JOB_FAILED) { /* Its edits apply once it continues. */
        pass_seconds(700);
        outlast_evaluator();
        world.budget = FOR_GOOD;
        world.volumes[0].is_finished = false;
        apply_field("training.tokenBudget", cJSON_CreateNumber(FOR_GOOD));
    }
    (void)record_outcome();
}

static void compare_with_new_job(struct outcome *edited)
{
    struct snapshot fresh;
    begin();
    api.tells = false;
    apply(edited->spec);
    settle();
    take_snapshot(&fresh);
    EXPECT(includes(&edited->snapshot, &fresh, "the edited job lacks"));
    EXPECT(includes(&fresh, &edited->snapshot, "the edited job has another"));
    end();
    release_snapshot(&fresh);
    release_snapshot(&edited->snapshot);
    cJSON_Delete(edited->spec);
}

static void test_an_edited_job_settles_as_a_new_one(void)
{
    list_targets();
    const char *one = getenv("SIM_SEED"), *many = getenv("SIM_SEEDS");
    uint64_t first = one != NULL ? strtoul(one, NULL, 10) : 0;
    uint64_t count = one != NULL ? 1 : many != NULL ? strtoul(many, NULL, 10) : UNIT_SEEDS((uint64_t)target_count, 16);
    for (seed = first; seed < first + count && CU_get_number_of_failures() == 0; seed++) {
        begin();
        edit_one_target(targets[target_count - 1 - (int)(seed % (uint64_t)target_count)]);
        edit_in_phase((enum op_job_phase)draw(OP_JOB_FAILED + 1));
        end();
        while (outcome_count > 0) {
            compare_with_new_job(&outcomes[--outcome_count]);
        }
    }
}

static void test_only_a_fix_resumes_a_failing_job_across_a_restart(void)
{
    for (int is_fixed = 0; is_fixed < 2; is_fixed++) {
        begin_world(1, &(struct world){.shards = 1, .replicas = 1, .budget = FOR_GOOD, .run_more = run_more});
        create_job(4, "{'name':'p'," PLAIN_TEMPLATE "}");
        is_crashing = true;
        await_phase(OP_JOB_FINISHING);
        is_crashing = false;
        stop_operator();
        if (is_fixed) {
            PATCH_WITH(job(), "{'spec':{'learners':{'pools':[{'name':'p','template':{'spec':{'containers':["
                              "{'name':'learner','image':'fixed','command':['train']}]}}}]}}}");
        }
        start_operator();
        pass_seconds(900);
        EXPECT(is_in(is_fixed ? OP_JOB_RUNNING : OP_JOB_FAILED));
        end_world();
    }
}

static void test_an_ingress_goes_whenever_the_operator_was_restarted(void)
{
    for (int turns = 1; turns < 12; turns++) {
        begin_world(1, &(struct world){.shards = 1, .replicas = 1, .budget = FOR_GOOD, .run_more = run_more});
        create_job(4, "{'name':'p'," PLAIN_TEMPLATE "}");
        pass_seconds(30);
        PATCH_WITH(job(), "{'spec':{'syncer':{'expose':{'type':'Ingress','host':'h'}}}}");
        for (int turn = 0; turn < turns; turn++) {
            pass_turn(turn);
        }
        CU_ASSERT(turns < 6 || find(&op_res_ingresses, "demo-public") != NULL);
        stop_operator();
        PATCH_WITH(job(), "{'spec':{'syncer':{'expose':null}}}");
        start_operator();
        pass_seconds(30);
        CU_ASSERT_PTR_NULL(find(&op_res_ingresses, "demo-public"));
        end_world();
    }
}

UNIT_MAIN("controller_edits",
          {"only a fix resumes a failing job across a restart", test_only_a_fix_resumes_a_failing_job_across_a_restart},
          {"an Ingress goes whenever the operator was restarted",
           test_an_ingress_goes_whenever_the_operator_was_restarted},
          {"a job is edited, then settles as a new one", test_an_edited_job_settles_as_a_new_one})
