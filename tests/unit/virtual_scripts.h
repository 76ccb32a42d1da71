/* Training scripts for virtual_cloud.h. A pod's image is "KIND" or "KIND:VERSION", and the kind says how its learner
 * behaves. Learners report losses and refused pushes, pause, and hand the job's training state to each other and to
 * the syncers, as the Python package does. */
#ifndef DL_TESTS_UNIT_VIRTUAL_SCRIPTS_H
#define DL_TESTS_UNIT_VIRTUAL_SCRIPTS_H

#include "tests/unit/virtual_cloud.h"

#define GOOD_LOSS 3.0
#define STORE_SECONDS 20
#define OFFER_SECONDS 4     /* From a learner's offer until the syncer names it as the keeper. */
#define STORED_STEPS_MAX 60 /* A stored copy is useless once a learner has trained so much further. */

struct script {           /* One process of a learner. */
    int pod_id, restarts; /* Identify that process. */
    int steps, merged, refused;
    int waited, paused; /* Seconds that it has waited for the state, and that its pause will still last. */
    bool has_state, has_begun;
};

static struct scripts {
    struct script of[PROCESSES_MAX];
    int patience; /* Seconds after which a joiner trains without the state. */
    int banned;   /* A learner's id, or NONE. */
    const struct process *keeper, *keepers_syncer;
    int keeper_id; /* It stays known after the keeper has left. */
    enum dl_keeping_phase phase;
    int offered, stored, stored_age; /* Seconds of offering and of storing; steps since the stored copy, or NONE. */
    bool is_asked, has_no_room;
    int fresh_starts; /* Times that a learner began the state anew. */
} scripts;

static const char *image_of(const cJSON *pod)
{
    return dl_json_text(cJSON_GetArrayItem(at(pod, "spec", "containers"), 0), "image", "");
}

static bool is_kind(const char *image, const char *kind)
{
    return strncmp(image, kind, strlen(kind)) == 0 && strchr(":", image[strlen(kind)]) != NULL;
}

static bool runs(const struct process *process, const char *kind)
{
    return pod_of(process) != NULL && is_kind(image_of(process->pod->json), kind);
}

static struct script *script_of(const struct process *process)
{
    struct script *script = &scripts.of[process - world.processes];
    if (script->pod_id != process->pod_id || script->restarts != process->restarts || !process->is_up) {
        *script = (struct script){.pod_id = process->pod_id, .restarts = process->restarts};
    }
    return script;
}

static bool is_holder(const struct process *process)
{
    return process != NULL && process->pod_id != 0 && pod_of(process) != NULL && script_of(process)->has_state;
}

static int count_holders(bool only_unpaused)
{
    int count = 0;
    EACH_PROCESS(it)
    {
        count += is_holder(it) && !(only_unpaused && script_of(it)->paused > 0);
    }
    return count;
}

/* Learners of this kind or image that have taken a step. */
static int count_with(const char *kind)
{
    int count = 0;
    EACH_PROCESS(it)
    {
        count += runs(it, kind) && script_of(it)->has_begun;
    }
    return count;
}

static void exit_with(struct process *process, int code)
{
    end_process(process, "");
    process->is_done = process->is_reported = true;
    PATCH_WITH(process->pod, "{'status':{'phase':'%s','containerStatuses':[{'state':{'terminated':{'exitCode':%d}}}]}}",
               code == 0 ? "Succeeded" : "Failed", code);
}

/* --- the state --- */

static void join(struct script *script)
{
    bool is_stored = scripts.stored_age != NONE && scripts.stored_age <= STORED_STEPS_MAX;
    bool is_lost = count_holders(false) == 0 && !is_stored;
    script->has_state = is_lost || is_stored || count_holders(true) > 0;
    script->has_begun = script->has_state || ++script->waited > scripts.patience;
    scripts.fresh_starts += is_lost;
}

static void take_order(const char *url)
{
    const char *order = strstr(url, "keep-state?learner=");
    scripts.is_asked = scripts.is_asked || (order != NULL && scripts.phase == DL_KEEPING_READY &&
                                            strtol(strchr(order, '=') + 1, NULL, 10) == scripts.keeper->learner);
}

static void choose_keeper(void)
{
    scripts.keeper = NULL;
    scripts.is_asked = false;
    scripts.phase = scripts.phase == DL_KEEPING_STORED ? DL_KEEPING_STORED : DL_KEEPING_NONE;
    EACH_PROCESS(it)
    {
        if (scripts.keeper == NULL && is_holder(it) && it->syncers[0] != NULL && ++scripts.offered > OFFER_SECONDS) {
            scripts.keeper = it;
            scripts.keeper_id = it->learner;
            scripts.keepers_syncer = it->syncers[0];
            scripts.phase = scripts.has_no_room ? DL_KEEPING_NO_ROOM : DL_KEEPING_READY;
            scripts.offered = scripts.stored = 0;
        }
    }
}

static void run_keeper(void)
{
    const struct process *keeper = scripts.keeper;
    if (!is_holder(keeper) || keeper->syncers[0] != scripts.keepers_syncer) {
        choose_keeper();
    } else if (scripts.is_asked && script_of(keeper)->paused == 0) {
        scripts.phase = ++scripts.stored < STORE_SECONDS ? DL_KEEPING_STORING : DL_KEEPING_STORED;
    }
    if (scripts.phase != DL_KEEPING_STORED || scripts.keeper == NULL) {
        return;
    }
    tell("%s has stored the state", keeper->name);
    scripts.stored_age = 0;
    EACH_PROCESS(it)
    {
        if (pod_of(it) != NULL && (it == keeper || (script_of(it)->has_begun && !script_of(it)->has_state))) {
            exit_with(it, 0); /* Those without the state load it at their next start. */
        }
    }
}

/* --- training --- */

/* The guard refuses outliers, unless they are the majority. */
static bool is_refused(const struct process *process)
{
    int trained = 0;
    EACH_PROCESS(it)
    {
        trained += pod_of(it) != NULL && script_of(it)->has_begun;
    }
    return runs(process, "diverges") && 2 * count_with("diverges") <= trained;
}

static void train(struct process *process)
{
    struct script *script = script_of(process);
    bool is_storing = process == scripts.keeper && scripts.phase == DL_KEEPING_STORING;
    int start_seconds = runs(process, "slow") ? 1500 : world.join_seconds;
    if (script->paused > 0) {
        script->paused--;
    } else if (!script->has_begun && process->age >= start_seconds && process->syncers[0] != NULL) {
        join(script);
    } else if (script->has_begun && !is_storing) {
        script->steps++;
        *(is_refused(process) ? &script->refused : &script->merged) += process->syncers[0] != NULL;
        scripts.stored_age += scripts.stored_age != NONE && process == scripts.keeper;
    }
}

static void run_script(struct process *it)
{
    it->speedup = draw(3);
    it->is_spare = it->is_spare || runs(it, "hangs");
    if (runs(it, "missing") && it->pause < FOR_GOOD / 2) {
        it->pause = FOR_GOOD;
        PATCH_WITH(it->pod, "{'status':{'containerStatuses':[{'state':{'waiting':{'reason':'ImagePullBackOff'}}}]}}");
    } else if (!it->is_up || it->is_spare) {
        return;
    } else if (runs(it, "crashes") || (runs(it, "crashes-later") && it->age > 15)) {
        end_process(it, "ImportError");
    } else if (runs(it, "typo")) {
        exit_with(it, 2);
    } else if (runs(it, "exits")) {
        exit_with(it, 0);
    } else if (runs(it, "other-model") || it->learner == scripts.banned) {
        exit_with(it, 3);
    } else {
        train(it);
    }
}

static void run_scripts(void)
{
    EACH_OBJECT(pod, &op_res_pods)
    {
        if (is_kind(image_of(pod->json), "too-large")) { /* That group has no quota. */
            op_tree_text(at(pod->json, "spec", "nodeSelector"), "group", "on-demand");
        }
    }
    run_cloud();
    EACH_PROCESS(it)
    {
        if (!it->is_syncer && pod_of(it) != NULL) {
            run_script(it);
        }
    }
    run_keeper();
}

static void describe_learner(const struct process *process, cJSON *row)
{
    const struct script *script = script_of(process);
    double loss = runs(process, "diverges") || runs(process, "high-loss") ? 3 * GOOD_LOSS
                  : runs(process, "higher-loss")                          ? 9 * GOOD_LOSS
                  : runs(process, "easy-data")                            ? 0.1 * GOOD_LOSS
                                                                          : GOOD_LOSS;
    op_tree_number(row, "step", script->steps);
    op_tree_number(row, "pushesMerged", script->merged);
    op_tree_number(row, "pushesRefused", script->refused);
    op_tree_number(row, "loss", loss + (draw(41) - 20) / 100.0);
    op_tree_bool(row, "lacksState", !script->has_state && (count_holders(false) > 0 || scripts.stored_age != NONE));
    if (runs(process, "nan")) {
        op_tree_bool(row, "lossNotFinite", true);
    }
    op_tree_bool(row, "paused", script->paused > 0);
}

static void complete_status(const struct process *syncer, cJSON *status)
{
    static const char *const phases[] = {"none", "noRoom", "ready", "storing", "failed", "stored"};
    cJSON *row = cJSON_GetArrayItem(dl_json_member(status, "learners"), 0);
    EACH_PROCESS(it)
    {
        if (is_following(it, syncer)) {
            describe_learner(it, row);
            row = row->next;
        }
    }
    op_tree_set(status, "optimizerState",
                json_of("{'phase':'%s','learner':%d,'bytes':%d,'storedBytes':%d}", phases[scripts.phase],
                        scripts.keeper_id, STORE_SECONDS, scripts.stored));
}

static bool is_invalid(const cJSON *pod)
{
    return is_kind(image_of(pod), "invalid");
}

/* Call after begin_cloud. */
static void begin_scripts(void)
{
    scripts = (struct scripts){.patience = 600, .banned = NONE, .stored_age = NONE};
    cloud.groups[ON_DEMAND].quota = 0;
    world.run_more = run_scripts;
    world.complete_status = complete_status;
    api.take_order = take_order;
    api.is_invalid = is_invalid;
}

static inline void annotate(const char *key)
{
    PATCH_WITH(job(), "{'metadata':{'annotations':{'%s':'%d'}}}", key, api.serial);
}

static inline void suspend(bool is_suspended)
{
    PATCH_WITH(job(), "{'spec':{'suspend':%s}}", is_suspended ? "true" : "false");
}

static inline bool is_in(const char *phase)
{
    return strcmp(text_at(job()->json, "status", "phase"), phase) == 0;
}

#endif
