/* Overlaps the events that replace learners, with the real controller in virtual time: good and bad edits, preemptions,
 * crashes, pauses, scaling, failovers, suspensions, rollbacks and restarts of the operator.
 *
 * At all times, the operator must not stop the last holder of the training state without storing it or saying so, nor
 * start code that a rollback has abandoned. Once the events end, the job must train at full strength on a template that
 * works. SIM_SEEDS=N draws more, from SIM_FIRST on; SIM_SEED=N runs one seed and tells its story. */
#include "tests/unit/unit.h"
#include "tests/unit/virtual_scripts.h"

#define EVENTS 14
#define SETTLE_SECONDS_MAX 4000 /* A missing image takes half an hour to fail twice. */
#define STEADY_SECONDS 90
#define UNNOTICED_SECONDS 20 /* Polls, requests and watches lag, so the operator may act on a view this old. */

/* The last two never start, and are never condemned, so each pool's trial may keep its place. */
static const char *const bad_kinds[] = {"crashes",  "crashes-later", "exits",   "other-model", "invalid",  "diverges",
                                        "diverges", "high-loss",     "missing", "hangs",       "too-large"};

static struct owner {
    int pools, version, good_version; /* The spec has `version`, of `kind`. */
    const char *kind;
    bool is_suspended, is_rolling_back;
    int first_allowed; /* A rollback has abandoned the earlier versions. */
    int newest_pod;
    bool is_unprotected; /* It was rolled back in the middle of a rollout, so it may have no proven template. */
    int steady_seconds;
    int last_upset; /* When a holder of the state, or a syncer, last ended without the operator's doing. */
    int reported_losses, passes_left;
} owner;
static char fault[400];

#define FAULT(...) ((void)(fault[0] == 0 && snprintf(fault, sizeof fault, __VA_ARGS__) > 0 && (tell("FAULT"), true)))

static bool is_good(void)
{
    return strcmp(owner.kind, "good") == 0;
}

static bool never_starts(void)
{
    return strcmp(owner.kind, "hangs") == 0 || strcmp(owner.kind, "too-large") == 0;
}

static int strength(void)
{
    return DL_MIN(world.replicas, cloud.groups[SPOT].quota);
}

static bool is_halted(void)
{
    return has_condition("Degraded", "RolloutHalted", "");
}

static bool is_as_wanted(void)
{
    char image[32];
    snprintf(image, sizeof image, "good:%d", owner.version);
    if (controller == NULL || !is_in("Running") || owner.is_suspended) {
        return false;
    }
    if (is_good()) {
        return count_with(image) == strength() && learners_status("outdated") == 0 && !is_halted();
    }
    if (never_starts()) {
        return !has_condition("Degraded", "AsWanted", "") && count_with("good") >= strength() - owner.pools;
    }
    return is_halted() && count_with("good") == strength() && count_with(owner.kind) == 0;
}

/* --- safety --- */

static void on_stop(struct process *process)
{
    int others = 0;
    EACH_PROCESS(it)
    {
        others += it != process && is_holder(it) && !is_leaving(it->pod);
    }
    bool is_stored = scripts.stored_age != NONE && scripts.stored_age <= STORED_STEPS_MAX;
    bool is_reported = *recorded("OptimizerStateLost") > owner.reported_losses;
    bool is_excused = cloud.second - owner.last_upset < UNNOTICED_SECONDS || owner.is_unprotected ||
                      owner.is_rolling_back || script_of(process)->steps < UNNOTICED_SECONDS;
    if (!is_holder(process) || others > 0 || is_stored || is_excused) {
        return;
    }
    if (!is_reported) {
        FAULT("%s had the only copy of the state, and was stopped", process->name);
    } else if (script_of(process)->paused > 0) {
        FAULT("%s had the only copy of the state, and was stopped during a pause", process->name);
    }
    owner.reported_losses = *recorded("OptimizerStateLost");
}

static void check_pods(void)
{
    int newest = owner.newest_pod;
    EACH_OBJECT(pod, &op_res_pods)
    {
        const char *version = strchr(image_of(pod->json), ':');
        if (pod->id > newest && version != NULL && strtol(version + 1, NULL, 10) < owner.first_allowed) {
            FAULT("%s has %s, which a rollback has abandoned", pod->name, image_of(pod->json));
        }
        owner.newest_pod = DL_MAX(owner.newest_pod, pod->id);
    }
}

/* As `diloco rollback` does it. */
static void continue_rollback(void)
{
    const cJSON *seen = at(job()->json, "status", "observedGeneration");
    if (!is_in("Suspended") || seen->valueint != at(job()->json, "metadata", "generation")->valueint) {
        return;
    }
    tell("the job is rolled back");
    scripts.stored_age = NONE;
    owner.is_rolling_back = owner.is_suspended = false;
    owner.first_allowed = is_good() ? owner.version : owner.first_allowed;
    suspend(false);
}

static void pass(int seconds)
{
    for (int i = 0; i < seconds && fault[0] == 0; i++) {
        int holders = count_holders(false);
        pass_seconds(1);
        owner.last_upset = count_holders(false) < holders ? cloud.second : owner.last_upset;
        check_pods();
        if (owner.is_rolling_back) {
            continue_rollback();
        }
        owner.steady_seconds = is_as_wanted() ? owner.steady_seconds + 1 : 0;
        owner.is_unprotected = owner.is_unprotected && !(is_good() && owner.steady_seconds >= STEADY_SECONDS);
        if (is_in("Failed") && !owner.is_unprotected) {
            FAULT("the job has failed: %s", text_at(job()->json, "status", "message"));
        }
    }
}

/* --- events --- */

static void write_pools(char *out, size_t size)
{
    size_t used = 0;
    for (int i = 0; i < owner.pools; i++) {
        used += (size_t)snprintf(out + used, size - used,
                                 "%s{'name':'p%d','replicas':1,'template':{'spec':{'nodeSelector':{'group':'spot'},'"
                                 "containers':[{'name':'learner','image':'%s:%d','command':['train']}]}}}",
                                 i > 0 ? "," : "", i, owner.kind, owner.version);
    }
}

static void edit(const char *kind, int version)
{
    char pools[1024];
    owner.kind = kind;
    owner.version = version;
    owner.good_version = is_good() ? version : owner.good_version;
    owner.steady_seconds = 0;
    tell("the owner applies %s:%d", kind, version);
    write_pools(pools, sizeof pools);
    PATCH_WITH(job(), "{'spec':{'learners':{'pools':[%s]}}}", pools);
}

static struct process *draw_learner(void)
{
    struct process *chosen = NULL;
    int count = 0;
    EACH_PROCESS(it)
    {
        chosen = !it->is_syncer && it->is_up && pod_of(it) != NULL && draw(++count) == 0 ? it : chosen;
    }
    return chosen;
}

static void preempt(int one_in)
{
    EACH_MACHINE(it)
    {
        if (draw(one_in) == 0) {
            take_away(it);
            owner.last_upset = cloud.second;
        }
    }
}

static void fail_syncer(void)
{
    int shard = draw(world.shards);
    EACH_PROCESS(it)
    {
        if (it->is_syncer && it->is_up && it->shard == shard) {
            tell("node %d of %s goes down", it->node, it->name);
            world.nodes[it->node].down = 20 + draw(300);
            owner.last_upset = cloud.second;
        }
    }
}

static void begin_rollback(void)
{
    tell("the owner begins a rollback");
    owner.is_rolling_back = owner.is_suspended = true;
    bool may_be_on_trial = never_starts() || strcmp(owner.kind, "missing") == 0; /* Although the job reports a halt. */
    owner.is_unprotected = owner.is_unprotected || owner.steady_seconds < STEADY_SECONDS || may_be_on_trial;
    annotate(OP_ANNOTATION_ROLLED_BACK);
    suspend(true);
}

enum event {
    GOOD_EDIT,
    BAD_EDIT,
    REVERT,
    PREEMPT,
    PREEMPT_ALL,
    CRASH,
    PAUSE,
    SCALE,
    FAILOVER,
    SUSPEND,
    ROLL_BACK,
    OPERATOR
};

static void disturb(enum event event, int version)
{
    struct process *learner = draw_learner();
    if (owner.is_rolling_back && (event <= REVERT || event == SUSPEND || event == ROLL_BACK)) {
        return; /* The owner is waiting for the command. */
    }
    switch (event) {
    case GOOD_EDIT: edit("good", version); break;
    case BAD_EDIT: edit(bad_kinds[draw((int)DL_COUNT_OF(bad_kinds))], version); break;
    case REVERT: edit("good", owner.good_version); break;
    case PREEMPT: preempt(3); break;
    case PREEMPT_ALL: preempt(1); break;
    case CRASH:
        if (learner != NULL) {
            tell("%s crashes", learner->name);
            end_process(learner, "CUDA error");
            owner.last_upset = cloud.second;
        }
        break;
    case PAUSE:
        if (learner != NULL && script_of(learner)->has_begun && scripts.phase != DL_KEEPING_STORING) {
            script_of(learner)->paused = 30 + draw(600);
            tell("%s pauses for %d s", learner->name, script_of(learner)->paused);
        }
        break;
    case SCALE:
        world.replicas = 1 + draw(4);
        tell("the owner scales to %d", world.replicas);
        PATCH_WITH(job(), "{'spec':{'learners':{'replicas':%d}}}", world.replicas);
        break;
    case FAILOVER: fail_syncer(); break;
    case SUSPEND:
        owner.is_suspended = !owner.is_suspended;
        tell("the owner sets suspend to %d", owner.is_suspended);
        suspend(owner.is_suspended);
        break;
    case ROLL_BACK:
        if (is_in("Running")) {
            begin_rollback();
        }
        break;
    case OPERATOR:
        tell("the operator restarts");
        stop_operator();
        pass(draw(3) == 0 ? draw(40) : 0);
        start_operator();
        break;
    }
}

static enum event draw_event(void)
{
    static const enum event events[] = {GOOD_EDIT,   GOOD_EDIT, GOOD_EDIT, BAD_EDIT, BAD_EDIT, BAD_EDIT,
                                        BAD_EDIT,    REVERT,    PREEMPT,   PREEMPT,  PREEMPT,  PREEMPT,
                                        PREEMPT_ALL, CRASH,     PAUSE,     PAUSE,    PAUSE,    SCALE,
                                        SCALE,       FAILOVER,  SUSPEND,   SUSPEND,  OPERATOR, OPERATOR};
    if (owner.is_suspended && draw(2) == 0) {
        return SUSPEND;
    }
    return draw(40) == 0 ? ROLL_BACK : events[draw((int)DL_COUNT_OF(events))];
}

/* --- a run --- */

static void begin(uint64_t seed)
{
    char pools[1024];
    begin_world(seed, &(struct world){.budget = FOR_GOOD, .rolls_syncers = true, .on_stop = on_stop});
    world.shards = 1 + (draw(4) == 0);
    world.replicas = 1 + draw(4);
    world.join_seconds = 5 + draw(20);
    begin_cloud(draw(2) == 0 ? KARPENTER : CLUSTER_AUTOSCALER, 10 + draw(60), 5);
    begin_scripts();
    scripts.patience = draw(2) == 0 ? 20 : 600;
    cloud.groups[SPOT].quota = draw(3) == 0 ? 1 + draw(4) : 8;
    fault[0] = 0;
    owner = (struct owner){.pools = 1 + (draw(4) == 0), .kind = "good"};
    write_pools(pools, sizeof pools);
    create_job(8, pools);
    pass(150);
}

static void settle(void)
{
    for (int left = SETTLE_SECONDS_MAX; left > 0 && owner.steady_seconds < STEADY_SECONDS && fault[0] == 0; left--) {
        pass(1);
    }
    if (owner.steady_seconds < STEADY_SECONDS) {
        FAULT("%d of %d learners train on a good template, and the spec has %s:%d; the job is %s: %s",
              count_with("good"), strength(), owner.kind, owner.version, text_at(job()->json, "status", "phase"),
              text_at(job()->json, "status", "message"));
    }
}

/* An operator with one pass never hears an answer, so it starts nothing. The job advances under longer-lived ones
 * between such series, which therefore begin at any point of its work. */
static void restart_after_pass(void)
{
    if (--owner.passes_left < 0) {
        stop_operator();
        start_operator();
        owner.passes_left = draw(8) == 0 ? draw(60) : 0;
    }
}

static void restart_after_every_pass(void)
{
    stop_operator();
    start_operator();
}

static bool run_seed(uint64_t seed, void (*after_pass)(void))
{
    begin(seed);
    api.after_pass = after_pass;
    api.is_slow = draw(3) == 0;
    for (int i = 1; i <= EVENTS; i++) {
        disturb(draw_event(), i);
        pass(draw(2) == 0 ? draw(15) : draw(120));
    }
    api.after_pass = NULL;
    api.is_slow = false;
    tell("the events are over");
    for (int left = SETTLE_SECONDS_MAX; left > 0 && owner.is_rolling_back; left--) {
        pass(1);
    }
    if (owner.is_suspended) {
        disturb(SUSPEND, 0);
    }
    if (owner.is_unprotected) { /* The job may have come to train on a bad template, so a good one differs from it. */
        pass(30);
        edit("good", EVENTS + 1);
        annotate(OP_ANNOTATION_ACCEPT);
    }
    owner.steady_seconds = 0;
    settle();
    if (fault[0] != 0) {
        printf("\nSIM_SEED=%llu: %s\n", (unsigned long long)seed, fault);
    }
    end_world();
    return fault[0] == 0;
}

static void run_seeds(uint64_t usual, void (*after_pass)(void))
{
    const char *one = getenv("SIM_SEED"), *many = getenv("SIM_SEEDS"), *from = getenv("SIM_FIRST");
    uint64_t first = one != NULL ? strtoul(one, NULL, 10) : from != NULL ? strtoul(from, NULL, 10) : 0;
    uint64_t count = one != NULL ? 1 : many != NULL ? strtoul(many, NULL, 10) : usual;
    for (uint64_t seed = first; seed < first + count; seed++) {
        CU_ASSERT(run_seed(seed, after_pass));
    }
}

static void test_overlapping_events(void)
{
    run_seeds(UNIT_SEEDS(100, 10), NULL);
}

static void test_restarts_after_every_pass(void)
{
    run_seeds(2, restart_after_every_pass);
}

static void test_series_of_restarts(void)
{
    run_seeds(4, restart_after_pass);
}

static void test_seeds_that_have_failed(void)
{
    CU_ASSERT(run_seed(617, NULL));  /* The owner's fix comes while the job is failing. */
    CU_ASSERT(run_seed(782, NULL));  /* The job is suspended while no syncer can store its state. */
    CU_ASSERT(run_seed(1769, NULL)); /* Trials fail while no operator runs. */
}

UNIT_MAIN("controller_overlap", {"events overlap, then the job trains on", test_overlapping_events},
          {"the operator restarts after every pass", test_restarts_after_every_pass},
          {"the operator restarts in series", test_series_of_restarts},
          {"seeds that have failed", test_seeds_that_have_failed})
