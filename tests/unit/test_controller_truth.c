/* Compares a job's status with what is so, with the real controller in virtual time.
 *
 * The owner edits single pools and all of them, copies and renames pools, applies invalid specs, suspends, accepts, and
 * at last stops the job or lets it finish. One pool rarely has nodes, uploads fail, and the operator restarts. The
 * simulation knows which pods run and which template made each merged push. Whenever nothing has changed for a while,
 * the conditions, counts, metrics and outcome must agree with that.
 *
 * SIM_SEEDS=N draws more, from SIM_FIRST on; SIM_SEED=N runs one seed and tells its story. */
#include "common/env.h"
#include "tests/unit/unit.h"
#include "tests/unit/virtual_scripts.h"

#define EVENTS 12
#define POOLS 4
#define VERSIONS (EVENTS + 2)
#define SETTLED_SECONDS 16 /* Polls, watches and writes of the status lag by less. */
#define UNSEEN_PUSHES 8    /* So many may be merged between the last poll and the end of a pod. */
#define CHECKPOINT_SECONDS 20
#define UPLOAD_ERROR DL_WARNING_UPLOAD "access denied"

/* A "fades" passes its trial, and its later starts crash while the rollout lasts. */
static const char *const bad_kinds[] = {"crashes", "invalid", "high-loss", "high-loss", "diverges", "fades", "fades"};

struct pool {
    char name[8];
    enum group_index group;
    int replicas, version;
    int edited_at; /* When the operator can first have seen its version. */
};

struct version { /* Each edit is a new one. */
    const char *kind;
    int merged, merged_unwatched; /* Pushes; those while the operator could not look. */
    int clean_checkpoint;         /* The last one before the first of them. */
    int failed_at[GROUPS];        /* When the job first said so of a pool in this group; 0: it has not. */
};

static struct truth {
    struct pool pools[POOLS];
    struct version versions[VERSIONS];
    int pool_count, version_count, names;
    int steps, pushes, checkpoint;
    bool is_suspended, is_invalid, uploads_fail;
    char kept[DL_KEPT_CHECKPOINTS_TEXT_MAX]; /* The checkpoints that the syncer was told to keep. */
    char lost[16];                           /* One of them that it lacks. */
    int announced_edits;
    char ended_attempt[128]; /* The syncer has stopped the job in this attempt. */
    int ended_for, pushes_at_stop;
    bool is_stopped;
    bool may_be_held; /* The operator may have seen the last edit together with an earlier one. */
    int newest_pod, accepted_at;
    uint64_t state;
    int calm_seconds, differences;
} truth;
static char fault[1600];

#define FAULT(...) ((void)(fault[0] == 0 && snprintf(fault, sizeof fault, __VA_ARGS__) > 0 && (tell("FAULT"), true)))

static int version_of(const struct object *pod)
{
    const char *colon = strchr(image_of(pod->json), ':');
    return colon != NULL && has_role(pod, "learner") ? (int)strtol(colon + 1, NULL, 10) : NONE;
}

static bool is_good(int version)
{
    return strcmp(truth.versions[version].kind, "good") == 0;
}

static struct pool *find_pool(const char *name)
{
    for (int i = 0; i < truth.pool_count; i++) {
        if (strcmp(truth.pools[i].name, name) == 0) {
            return &truth.pools[i];
        }
    }
    return NULL;
}

/* --- the syncer --- */

static const char *attempt_of(const struct process *syncer)
{
    const cJSON *container = op_tree_named(at(syncer->pod->json, "spec", "containers"), "syncer");
    return dl_json_text(op_tree_named(dl_json_member(container, "env"), DL_ENV_ATTEMPT), "value", "");
}

/* As syncer/server/orders.c has it: a restarted syncer knows of the end only by the job's attempt. */
static bool has_ended(const struct process *syncer)
{
    return truth.ended_for > 0 || (attempt_of(syncer)[0] != 0 && strcmp(attempt_of(syncer), truth.ended_attempt) == 0);
}

static struct process *find_syncer(void)
{
    EACH_PROCESS(it)
    {
        if (it->is_syncer && it->is_up && pod_of(it) != NULL) {
            return it;
        }
    }
    return NULL;
}

static void run_ended_syncer(struct process *syncer)
{
    EACH_PROCESS(it)
    {
        if (is_following(it, syncer) && pod_of(it) != NULL) {
            exit_with(it, 0);
        }
    }
    if (++truth.ended_for > 4) {
        truth.ended_for = 0;
        end_process(syncer, "requested");
    }
}

static void describe_job(const struct process *syncer, cJSON *status)
{
    char id[16];
    complete_status(syncer, status);
    snprintf(id, sizeof id, "1.%d", truth.checkpoint);
    op_tree_number(status, "tokens", truth.pushes);
    op_tree_number(status, "step", truth.steps);
    op_tree_number(status, "jobSteps", truth.steps);
    op_tree_text(status, "warning", truth.uploads_fail ? UPLOAD_ERROR : "");
    op_tree_text(status, "storageWarning", truth.uploads_fail ? UPLOAD_ERROR : "");
    op_tree_text(status, "lastCheckpoint", truth.checkpoint > 0 ? id : "");
    op_tree_text(status, "keptCheckpoints", truth.kept);
    op_tree_text(status, "lostCheckpoint", truth.lost);
    op_tree_bool(status, "keepsCheckpoints", true);
    if (has_ended(syncer)) {
        op_tree_text(status, "phase", "Ended");
        op_tree_text(status, "result", "requested");
    }
}

static void obey(const char *url)
{
    const char *order = strstr(url, "keep-checkpoints?ids=");
    take_order(url);
    truth.announced_edits += strstr(url, "/before-edit") != NULL;
    if (order != NULL) {
        snprintf(truth.kept, sizeof truth.kept, "%s", strchr(order, '=') + 1);
    }
}

static void count_push(struct version *version)
{
    version->clean_checkpoint = version->merged++ == 0 ? truth.checkpoint : version->clean_checkpoint;
    version->merged_unwatched += controller == NULL || truth.is_invalid;
    truth.pushes++;
}

static bool has_faded(const struct object *starting)
{
    const struct pool *pool = find_pool(label_of(starting, OP_LABEL_POOL));
    bool is_rolling = false;
    EACH_OBJECT(pod, &op_res_pods)
    {
        is_rolling = is_rolling || (pool != NULL && find_pool(label_of(pod, OP_LABEL_POOL)) == pool &&
                                    version_of(pod) != NONE && version_of(pod) != pool->version);
    }
    return is_rolling && version_of(starting) == pool->version && truth.versions[pool->version].merged > 30;
}

static void run_and_count(void)
{
    int before[PROCESSES_MAX] = {0}, pushes = truth.pushes;
    struct process *syncer = find_syncer();
    truth.ended_for = syncer != NULL ? truth.ended_for : 0;
    if (syncer != NULL && has_ended(syncer)) {
        run_ended_syncer(syncer);
    }
    EACH_PROCESS(it)
    {
        if (it->is_up && runs(it, "fades") && !script_of(it)->has_begun && has_faded(it->pod)) {
            end_process(it, "ImportError");
        }
        before[it - world.processes] = script_of(it)->merged;
    }
    run_scripts();
    EACH_PROCESS(it)
    {
        if (pod_of(it) != NULL && script_of(it)->merged > before[it - world.processes]) {
            count_push(&truth.versions[version_of(it->pod)]);
        }
    }
    if (truth.pushes > pushes && ++truth.steps % CHECKPOINT_SECONDS == 0) {
        truth.checkpoint++;
    }
}

/* --- what the job says --- */

static const char *degraded(const char *key)
{
    const cJSON *item;
    cJSON_ArrayForEach(item, at(job()->json, "status", "conditions"))
    {
        if (strcmp(dl_json_text(item, "type", ""), "Degraded") == 0) {
            return dl_json_text(item, key, "");
        }
    }
    return "";
}

static int said_number(const char *outer, const char *key)
{
    const cJSON *item = at(dl_json_member(job()->json, "status"), outer, key);
    return item != NULL ? item->valueint : NONE;
}

static bool says(const char *part)
{
    return strstr(degraded("message"), part) != NULL;
}

static struct pool *find_halted_pool(void)
{
    char name[8];
    const char *words = strstr(degraded("message"), "learners of pool ");
    return words != NULL && sscanf(words, "learners of pool %7s", name) == 1 ? find_pool(name) : NULL;
}

/* --- safety, at all times --- */

static void check_new_pod(const struct object *pod)
{
    const struct pool *pool = find_pool(label_of(pod, OP_LABEL_POOL));
    int number = version_of(pod);
    if (pool == NULL || number == NONE || truth.is_invalid || cloud.second - pool->edited_at < SETTLED_SECONDS) {
        return;
    }
    const struct version *version = &truth.versions[number];
    if (number == pool->version && version->failed_at[pool->group] != 0) {
        FAULT("%s has %s, which has failed", pod->name, image_of(pod->json));
    }
    if (number != pool->version && version->merged == 0) {
        FAULT("%s has %s as a proven template, which has never trained", pod->name, image_of(pod->json));
    }
}

static void check_always(void)
{
    int newest = truth.newest_pod;
    EACH_OBJECT(pod, &op_res_pods)
    {
        if (pod->id > newest) {
            check_new_pod(pod);
        }
        truth.newest_pod = DL_MAX(truth.newest_pod, pod->id);
    }
    if (truth.is_stopped && truth.pushes > truth.pushes_at_stop) {
        FAULT("a push was merged after the stop");
    }
}

/* --- the status, once nothing has changed for a while --- */

struct counts {
    int running, connected, outdated;
};

static struct counts count_learners(void)
{
    struct counts counts = {0};
    EACH_PROCESS(it)
    {
        bool is_running = pod_of(it) != NULL && version_of(it->pod) != NONE && it->is_up && !is_leaving(it->pod);
        counts.running += is_running;
        counts.connected += is_running && it->syncers[0] != NULL;
    }
    EACH_OBJECT(pod, &op_res_pods)
    {
        const struct pool *pool = find_pool(label_of(pod, OP_LABEL_POOL));
        counts.outdated += version_of(pod) != NONE && (pool == NULL || pool->version != version_of(pod));
    }
    return counts;
}

static uint64_t digest_state(void)
{
    const int facts[] = {at(job()->json, "metadata", "generation")->valueint, truth.uploads_fail, truth.accepted_at,
                         controller != NULL};
    uint64_t digest = dl_hash64(facts, sizeof facts, 0);
    EACH_OBJECT(pod, &op_res_pods)
    {
        const int own[] = {pod->id, is_leaving(pod)};
        digest = dl_hash64(own, sizeof own, digest);
    }
    EACH_PROCESS(it)
    {
        const int own[] = {it->pod_id, it->restarts, it->is_up, it->syncers[0] != NULL, script_of(it)->merged > 0};
        digest = dl_hash64(own, sizeof own, digest);
    }
    return digest;
}

static void check_counts(void)
{
    struct counts counts = count_learners();
    if (said_number("learners", "running") != counts.running ||
        said_number("learners", "connected") != counts.connected) {
        FAULT("%d learners run and %d are connected, but the status says %d and %d", counts.running, counts.connected,
              said_number("learners", "running"), said_number("learners", "connected"));
    }
    if (!truth.is_invalid && said_number("learners", "outdated") < counts.outdated) {
        FAULT("%d learners are outdated, but the status says %d", counts.outdated, said_number("learners", "outdated"));
    }
    int in_pools = 0;
    const cJSON *pool;
    cJSON_ArrayForEach(pool, at(dl_json_member(job()->json, "status"), "learners", "pools"))
    {
        in_pools += dl_json_member(pool, "running")->valueint;
    }
    if (!truth.is_invalid && in_pools < counts.running - 1) { /* One may only be waiting for its replacement. */
        FAULT("%d learners run, but the pools count %d", counts.running, in_pools);
    }
    int lag = truth.steps - said_number("syncer", "step");
    if (find_syncer() != NULL && (lag < 0 || lag > SETTLED_SECONDS)) {
        FAULT("the job has taken %d steps, but the status says %d", truth.steps, said_number("syncer", "step"));
    }
}

static bool is_kept(const char *id)
{
    char list[sizeof truth.kept + 2], entry[24];
    snprintf(list, sizeof list, ",%s,", truth.kept);
    snprintf(entry, sizeof entry, ",%s,", id);
    return strstr(list, entry) != NULL;
}

static void check_undo(const struct version *version)
{
    int named = 0;
    const char *command = strstr(degraded("message"), "--checkpoint 1.");
    bool is_told = says("work was merged");
    if (is_told ? version->merged == 0 : version->merged - version->merged_unwatched > UNSEEN_PUSHES) {
        FAULT("%d pushes of the edit were merged, and the job says: %s", version->merged, degraded("message"));
    }
    if (!is_told) {
        return;
    }
    char id[16];
    named = command != NULL ? (int)strtol(strchr(command, '.') + 1, NULL, 10) : 0;
    snprintf(id, sizeof id, "1.%d", named);
    bool is_exact = version->merged_unwatched == 0; /* One may also be made between the last poll and that push. */
    if (named > version->clean_checkpoint || named < version->clean_checkpoint - (is_exact ? 1 : 3)) {
        FAULT("checkpoint 1.%d is the last before the edit, and the job says: %s", version->clean_checkpoint,
              degraded("message"));
    }
    if (!truth.is_invalid && find_syncer() != NULL && !is_kept(id)) {
        FAULT("the job names checkpoint %s, but the syncer keeps '%s'", id, truth.kept);
    }
}

static void check_halt(void)
{
    const struct pool *pool = find_halted_pool();
    bool has_failed = false;
    for (int i = 0; i < truth.pool_count; i++) {
        has_failed = has_failed || truth.versions[truth.pools[i].version].failed_at[truth.pools[i].group] != 0;
    }
    if (truth.is_invalid) {
        return; /* The operator goes by the last valid spec. */
    }
    if (pool == NULL) {
        if (has_failed) {
            FAULT("a failed template is still in the spec, but the job says %s: %s", degraded("reason"),
                  degraded("message"));
        }
        return;
    }
    struct version *version = &truth.versions[pool->version];
    if (is_good(pool->version) || !says(OP_ANNOTATION_ACCEPT)) {
        FAULT("pool %s has %s:%d, and the job says: %s", pool->name, version->kind, pool->version, degraded("message"));
    }
    version->failed_at[pool->group] = cloud.second;
    check_undo(version);
}

static void check_problems(void)
{
    if (find_syncer() != NULL && says("access denied") != truth.uploads_fail) {
        FAULT("uploads %s, and the job says %s: %s", truth.uploads_fail ? "fail" : "work", degraded("reason"),
              degraded("message"));
    }
    if ((strcmp(degraded("reason"), "InvalidSpec") == 0) != truth.is_invalid) {
        FAULT("the spec is %s, and the job says %s", truth.is_invalid ? "invalid" : "valid", degraded("reason"));
    }
}

static void check_other_views(void)
{
    struct dl_metrics metrics;
    struct dl_buf out;
    char series[160];
    dl_buf_init(&out, 1 << 20);
    dl_metrics_begin(&metrics, &out);
    op_controller_metrics(controller, &metrics);
    DL_AUTO_FREE char *text = dl_buf_take(&out);
    bool is_degraded = strcmp(degraded("status"), "True") == 0;
    snprintf(series, sizeof series, "diloco_job=\"demo\",reason=\"%s\"} 1", degraded("reason"));
    bool differs = is_degraded ? strstr(text, series) == NULL : strstr(text, "diloco_job_degraded{") != NULL;
    truth.differences = differs ? truth.differences + 1 : 0;
    if (truth.differences > 2) { /* The metrics change before the status is written. */
        FAULT("the metrics disagree with Degraded: %s", degraded("reason"));
    }
    const cJSON *outcome = at(job()->json, "status", "outcome");
    if (is_degraded && strcmp(dl_json_text(outcome, "reason", ""), degraded("reason")) != 0) {
        FAULT("the outcome says %s, and Degraded %s", dl_json_text(outcome, "reason", ""), degraded("reason"));
    }
}

static void pass(int seconds)
{
    for (int i = 0; i < seconds && fault[0] == 0; i++) {
        pass_seconds(1);
        for (int k = 0; k < truth.pool_count && (controller == NULL || truth.is_invalid); k++) {
            truth.pools[k].edited_at = cloud.second;
        }
        check_always();
        uint64_t state = digest_state();
        truth.calm_seconds = state == truth.state && controller != NULL ? truth.calm_seconds + 1 : 0;
        truth.state = state;
        if (truth.calm_seconds >= SETTLED_SECONDS && truth.calm_seconds % 4 == 0 && is_in("Running")) {
            check_counts();
            check_problems();
            check_halt();
            check_other_views();
        }
    }
}

/* --- events --- */

static int write_pools(char *out, size_t size)
{
    size_t used = 0;
    int replicas = 0;
    for (const struct pool *pool = truth.pools; pool < truth.pools + truth.pool_count; pool++) {
        used += (size_t)snprintf(out + used, size - used,
                                 "%s{'name':'%s','replicas':%d,'template':{'spec':{'nodeSelector':{'group':'%s'},"
                                 "'containers':[{'name':'learner','image':'%s:%d','command':['train']}]}}}",
                                 used > 0 ? "," : "", pool->name, pool->replicas, group_names[pool->group],
                                 truth.versions[pool->version].kind, pool->version);
        replicas += pool->replicas;
    }
    return replicas;
}

static void apply(void)
{
    char pools[1024];
    world.replicas = write_pools(pools, sizeof pools);
    tell("the owner applies %s", pools);
    PATCH_WITH(job(), "{'spec':{'learners':{'replicas':%d,'pools':[%s]}}}", world.replicas, pools);
}

static struct pool *draw_pool(void)
{
    return &truth.pools[draw(truth.pool_count)];
}

/* A verdict ends when no pool has its template any more. */
static void edit(const char *kind, struct pool *only)
{
    truth.versions[truth.version_count].kind = kind;
    truth.may_be_held = truth.is_invalid;
    for (int i = 0; i < truth.pool_count; i++) {
        truth.may_be_held = truth.may_be_held || cloud.second - truth.pools[i].edited_at < SETTLED_SECONDS;
    }
    for (struct pool *pool = truth.pools; pool < truth.pools + truth.pool_count; pool++) {
        if (only == NULL || pool == only) {
            pool->version = truth.version_count;
            pool->edited_at = cloud.second;
        }
    }
    truth.version_count++;
    apply();
}

static void name_anew(struct pool *pool)
{
    snprintf(pool->name, sizeof pool->name, "n%d", ++truth.names % 1000);
    pool->edited_at = cloud.second;
}

/* Other new pools have a first template, which nothing can replace if it is bad. */
static bool can_copy(const struct pool *pool)
{
    return is_good(pool->version) || truth.versions[pool->version].failed_at[pool->group] != 0;
}

/* Only a template that cannot train is tried again here. Accepting a higher loss would make that the standard. */
static void try_again(void)
{
    const struct pool *pool = find_halted_pool();
    if (pool != NULL && truth.calm_seconds >= SETTLED_SECONDS && !truth.is_invalid && says("To try again")) {
        tell("the owner tries again");
        annotate(OP_ANNOTATION_ACCEPT);
        truth.accepted_at = cloud.second;
        memset(truth.versions[pool->version].failed_at, 0, sizeof truth.versions[0].failed_at);
    }
}

static void set_suspended(bool is_suspended)
{
    tell("the owner sets suspend to %d", is_suspended);
    truth.is_suspended = is_suspended;
    suspend(is_suspended);
}

static void set_invalid(bool is_invalid)
{
    tell("the spec becomes %s", is_invalid ? "invalid" : "valid");
    truth.is_invalid = is_invalid;
    PATCH_WITH(job(), "{'spec':{'learners':{'min':%d}}}", is_invalid ? 99 : 1);
}

static void restart_operator(void)
{
    tell("the operator restarts");
    stop_operator();
    pass(draw(3) == 0 ? draw(30) : 0);
    truth.calm_seconds = 0;
    start_operator();
}

static void preempt(void)
{
    EACH_MACHINE(it)
    {
        if (draw(2) == 0) {
            take_away(it);
        }
    }
}

static void disturb(void)
{
    struct pool *pool = draw_pool();
    int event = truth.is_invalid && draw(2) == 0 ? 0 : truth.is_suspended && draw(2) == 0 ? 1 + draw(3) : draw(18);
    switch (event) {
    case 0: set_invalid(!truth.is_invalid); break;
    case 1:
    case 2: set_suspended(!truth.is_suspended); break;
    case 3:
        if (truth.pool_count < POOLS && can_copy(pool)) {
            truth.pools[truth.pool_count] = *pool;
            truth.pools[truth.pool_count].replicas = draw(2);
            name_anew(&truth.pools[truth.pool_count++]);
            apply();
        }
        break;
    case 4:
        name_anew(pool);
        apply();
        break;
    case 5:
    case 6: edit("good", draw(3) == 0 ? NULL : pool); break;
    case 7:
    case 8:
    case 9:
    case 10:
        pass(truth.names > 0 && !truth.is_suspended ? 200 : 0); /* A new pool first needs a proven template. */
        edit(bad_kinds[draw((int)DL_COUNT_OF(bad_kinds))], draw(3) == 0 ? NULL : pool);
        pass(draw(2) == 0 ? 300 : 0);
        break;
    case 11:
        cloud.groups[ON_DEMAND].quota = cloud.groups[ON_DEMAND].quota == 0 ? 2 : 0;
        tell("on-demand nodes have a quota of %d", cloud.groups[ON_DEMAND].quota);
        break;
    case 12:
    case 13:
        truth.uploads_fail = !truth.uploads_fail;
        tell("uploads %s", truth.uploads_fail ? "fail" : "work");
        break;
    case 14: preempt(); break;
    case 15: try_again(); break;
    default: restart_operator(); break;
    }
}

/* --- a run --- */

static void begin(uint64_t seed)
{
    char pools[1024];
    begin_world(seed, &(struct world){.shards = 1, .budget = FOR_GOOD, .rolls_syncers = true});
    world.join_seconds = 5 + draw(15);
    begin_cloud(KARPENTER, 10 + draw(20), 5);
    begin_scripts();
    world.run_more = run_and_count;
    world.complete_status = describe_job;
    api.take_order = obey;
    cloud.groups[SPOT].quota = 8;
    fault[0] = 0;
    truth = (struct truth){.pool_count = 2 + draw(2), .version_count = 1, .versions[0].kind = "good"};
    truth.pools[0] = (struct pool){.name = "a", .group = SPOT, .replicas = 1 + draw(3)};
    truth.pools[1] = (struct pool){.name = "b", .group = ON_DEMAND, .replicas = draw(3)};
    truth.pools[2] = (struct pool){.name = "c", .group = SPOT, .replicas = 1};
    world.replicas = write_pools(pools, sizeof pools);
    create_job(12, pools);
    pass(150);
}

/* Whatever has failed elsewhere, each pool with nodes trains, and does so with its own template if that is good. */
static bool does_each_pool_train(void)
{
    for (const struct pool *pool = truth.pools; pool < truth.pools + truth.pool_count; pool++) {
        int training = 0;
        EACH_PROCESS(it)
        {
            training += pod_of(it) != NULL && version_of(it->pod) == pool->version && script_of(it)->merged > 0 &&
                        strcmp(label_of(it->pod, OP_LABEL_POOL), pool->name) == 0;
        }
        if (pool->group == SPOT && pool->version == truth.version_count - 1 && is_good(pool->version) &&
            !truth.may_be_held && training < pool->replicas) {
            return false;
        }
    }
    return count_learners().connected > 0;
}

static void await(bool (*holds)(void), const char *what)
{
    for (int left = 3000; !holds() && fault[0] == 0; left--) {
        pass(1);
        if (left == 0) {
            FAULT("waited in vain until %s; the job is %s: %s", what, text_at(job()->json, "status", "phase"),
                  text_at(job()->json, "status", "message"));
        }
    }
}

static bool is_over(void)
{
    return is_in("Stopped") || is_in("Succeeded");
}

static bool has_syncer(void)
{
    return find_syncer() != NULL && !is_loading(find_syncer()) && is_in("Running");
}

static void stop(void)
{
    truth.pools[0].replicas++; /* This learner is still starting at the stop. */
    apply();
    pass(draw(40));
    await(has_syncer, "a syncer runs");
    if (fault[0] == 0) {
        tell("the owner stops the job");
        snprintf(truth.ended_attempt, sizeof truth.ended_attempt, "%s", attempt_of(find_syncer()));
        truth.ended_for = 1;
        truth.is_stopped = true;
        truth.pushes_at_stop = truth.pushes;
    }
    if (draw(2) == 0) { /* Nobody stops that learner. */
        stop_operator();
        pass(90);
        start_operator();
    }
}

static void check_end(const struct pool *halted)
{
    const char *message = text_at(job()->json, "status", "message");
    const struct version *version = halted != NULL ? &truth.versions[halted->version] : NULL;
    if (version != NULL && strstr(message, "so the previous template trained the model") != NULL &&
        version->merged - version->merged_unwatched > UNSEEN_PUSHES) {
        FAULT("%d pushes of the edit were merged, and the job says: %s", version->merged, message);
    }
    if (version != NULL && strstr(message, "halted") == NULL) {
        FAULT("the rollout had halted, and the job says: %s", message);
    }
}

/* A failed template stays failed, and the stop does not outlast the resumption. */
static void resume(void)
{
    tell("the owner resumes the job");
    truth.is_stopped = false;
    suspend(true);
    pass(20);
    suspend(false);
    for (int left = 600; left > 0 && truth.pushes == truth.pushes_at_stop; left--) {
        pass(1);
    }
    if (truth.pushes == truth.pushes_at_stop) {
        FAULT("the resumed job merges nothing; it is %s", text_at(job()->json, "status", "phase"));
    }
    pass(100);
}

static bool run_seed(uint64_t seed)
{
    begin(seed);
    for (int i = 0; i < EVENTS; i++) {
        disturb();
        pass(draw(2) == 0 ? draw(20) : draw(150));
    }
    tell("the events are over");
    set_invalid(false);
    set_suspended(false);
    pass(400);
    if (draw(2) == 0) {
        edit("good", &truth.pools[0]);
    }
    await(does_each_pool_train, "each pool trains");
    pass(60);
    const struct pool *halted = truth.calm_seconds >= SETTLED_SECONDS ? find_halted_pool() : NULL;
    bool stops = draw(2) == 0;
    if (stops) {
        stop();
    } else {
        world.budget = 0;
    }
    await(is_over, "the job has ended");
    check_end(halted);
    if (stops && (halted == &truth.pools[0] || is_good(truth.pools[0].version))) {
        resume();
    }
    if (fault[0] != 0) {
        printf("\nSIM_SEED=%llu: %s\n", (unsigned long long)seed, fault);
    }
    end_world();
    return fault[0] == 0;
}

static void test_drawn_events(void)
{
    const char *one = getenv("SIM_SEED"), *many = getenv("SIM_SEEDS"), *from = getenv("SIM_FIRST");
    uint64_t first = one != NULL ? strtoul(one, NULL, 10) : from != NULL ? strtoul(from, NULL, 10) : 0;
    uint64_t count = one != NULL ? 1 : many != NULL ? strtoul(many, NULL, 10) : UNIT_SEEDS(40, 6);
    for (uint64_t seed = first; seed < first + count; seed++) {
        CU_ASSERT(run_seed(seed));
    }
}

static bool advises_rollback(void)
{
    return says("--checkpoint 1.");
}

static void test_checkpoint_before_an_edit(void)
{
    begin(1);
    await(does_each_pool_train, "each pool trains");
    pass(100);
    int before = truth.announced_edits;
    edit("high-loss", NULL);
    while (truth.versions[1].merged == 0 && truth.announced_edits == before && cloud.second < 3000) {
        pass(1);
    }
    CU_ASSERT(truth.versions[1].merged == 0 && truth.announced_edits == before + 1);
    await(advises_rollback, "the job advises a rollback");
    pass(60);
    CU_ASSERT_EQUAL(truth.announced_edits, before + 1);
    CU_ASSERT_STRING_EQUAL(fault, "");

    snprintf(truth.lost, sizeof truth.lost, "%.15s", truth.kept);
    pass_seconds(60);
    CU_ASSERT(says("work was merged") && !advises_rollback());
    end_world();
}

UNIT_MAIN("controller_truth", {"the status says what is so", test_drawn_events},
          {"an edit gets one checkpoint, which is advised until it is lost", test_checkpoint_before_an_edit})
