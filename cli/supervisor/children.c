/* The processes of a run: started, watched, ended. */
#include "cli/supervisor/children.h"

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "cli/process/strays.h"
#include "cli/run_folder/last_words.h"
#include "cli/supervisor/demand.h"
#include "cli/supervisor/endpoints.h"
#include "cli/supervisor/failures.h"
#include "cli/supervisor/launch.h"
#include "cli/supervisor/listen.h"
#include "cli/supervisor/outcome.h"
#include "cli/supervisor/ranks.h"
#include "common/clock.h"
#include "common/env.h"
#include "common/exit_codes.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/os/compat.h"

#define LATER_STATUS_NS (DL_NS_PER_SECOND / 2) /* An earlier answer may have been on its way. */
#define NO_STATUS_NS (5 * DL_NS_PER_SECOND)

static struct op_child *free_place(struct op_supervisor *s)
{
    for (uint32_t i = 0; i < s->children->capacity; i++) {
        if (!s->children->items[i].is_used) {
            return &s->children->items[i];
        }
    }
    return NULL;
}

static void name_child(const struct op_supervisor *s, struct op_child *child)
{
    if (child->kind == OP_EVALUATOR) {
        snprintf(child->name, sizeof child->name, "evaluator");
    } else {
        snprintf(child->name, sizeof child->name, "%s-%u", op_kind_name(child->kind), child->id);
    }
    if (s->life > 1) {
        snprintf(child->uid, sizeof child->uid, "%s.%u.%llu", child->name, s->life,
                 (unsigned long long)child->incarnation);
    } else {
        snprintf(child->uid, sizeof child->uid, "%s.%llu", child->name, (unsigned long long)child->incarnation);
    }
}

bool op_children_is_of_this_life(const struct op_supervisor *s, const struct dl_learner_status *learner)
{
    char prefix[48];
    snprintf(prefix, sizeof prefix, "%s-%u.%u.", op_kind_name(OP_LEARNER), learner->learner, s->life);
    return s->life == 1 || strncmp(learner->uid, prefix, strlen(prefix)) == 0;
}

static void start(struct op_supervisor *s, const struct op_change *change)
{
    struct op_child *child = free_place(s);
    struct dl_err err = {.text = "too many processes"};
    struct op_child started = {.is_used = true,
                               .kind = change->kind,
                               .pool = change->pool,
                               .id = s->first_id + change->id,
                               .incarnation = change->incarnation,
                               .rank_count = DL_MAX(change->size, 1u),
                               .state = OP_RUNNING,
                               .since_ns = s->now_ns,
                               .started_ns = s->now_ns};
    name_child(s, &started);
    enum dl_rc rc = child != NULL ? op_launch(s, &started, &err) : DL_ENOMEM;
    if (rc != DL_OK) {
        op_events_add(&s->events, s->now_ns, "note", started.name, "cannot be started: %s", err.text);
        op_plan_on_start_failed(s->planner, &s->demand->wanted, change, s->now_ns);
        return;
    }
    *child = started;
    const char *what = change->reason != OP_REASON_REPLACEMENT ? "started" : "started again";
    if (child->kind == OP_LEARNER && s->children->tallies[child->id].ended_itself) {
        what = "started again, since it ended before the job was over";
    }
    char devices[OP_DEVICES_TEXT_MAX], ranks[40] = "";
    struct op_sizes sizes = s->demand->wanted.pools[change->pool].sizes;
    if (child->kind == OP_LEARNER && sizes.min < sizes.max) {
        snprintf(ranks, sizeof ranks, ", %u of %u ranks", child->rank_count, sizes.max);
    }
    bool has_devices = op_launch_devices(s, child, devices);
    op_events_add(&s->events, s->now_ns, "started", child->name, "%s (incarnation %llu, pid %d%s%s%s)", what,
                  (unsigned long long)child->incarnation, (int)child->pid, ranks, has_devices ? ", GPU " : "",
                  has_devices ? devices : "");
    if (child->kind == OP_LEARNER) {
        s->children->tallies[child->id].starts++;
    }
}

static struct op_child *find_exact(struct op_supervisor *s, const struct op_change *change)
{
    for (uint32_t i = 0; i < s->children->capacity; i++) {
        struct op_child *child = &s->children->items[i];
        if (child->is_used && child->kind == change->kind && child->id == s->first_id + change->id &&
            child->incarnation == change->incarnation) {
            return child;
        }
    }
    return NULL;
}

static struct op_child *find(const struct op_supervisor *s, enum op_kind kind, uint32_t id)
{
    for (uint32_t i = 0; i < s->children->capacity; i++) {
        struct op_child *child = &s->children->items[i];
        if (child->is_used && child->kind == kind && child->id == id && child->state != OP_ENDED) {
            return child;
        }
    }
    return NULL;
}

const struct op_child *op_children_find(const struct op_supervisor *s, enum op_kind kind, uint32_t id)
{
    return find(s, kind, id);
}

void op_children_signal(struct op_supervisor *s, const struct op_child *child, int number)
{
    for (uint32_t i = 0; s->options->trainer != NULL && child->kind != OP_SYNCER && i < child->rank_count; i++) {
        if (child->ranks[i].pid != 0) {
            op_failures_before_signal(s, child->uid, child->ranks[i].pid);
        }
    }
    op_ranks_signal(child, number);
}

static void stop(struct op_supervisor *s, struct op_child *child, enum op_reason reason)
{
    if (child == NULL || child->state != OP_RUNNING) {
        return;
    }
    child->state = OP_TERMINATING;
    child->since_ns = s->now_ns;
    op_children_signal(s, child, SIGTERM);
    op_events_add(&s->events, s->now_ns, "stop", child->name, "asked to stop (%s)", op_reason_name(reason));
}

void op_children_stop_all(struct op_supervisor *s)
{
    for (uint32_t i = 0; i < s->children->capacity; i++) {
        stop(s, s->children->items[i].is_used ? &s->children->items[i] : NULL, OP_REASON_STOP_REQUESTED);
    }
}

static void kill_child(struct op_supervisor *s, struct op_child *child)
{
    if (child == NULL || child->state == OP_ENDED) {
        return;
    }
    op_ranks_kill(child);
    if (child->state != OP_TERMINATING) {
        child->state = OP_TERMINATING;
        child->since_ns = s->now_ns;
    }
}

static void command_syncers(struct op_supervisor *s, const char *command, enum op_reason reason)
{
    for (uint32_t i = 0; i < s->children->capacity; i++) {
        struct op_child *child = &s->children->items[i];
        if (child->is_used && child->kind == OP_SYNCER && child->state == OP_RUNNING &&
            op_poller_command(s->poller, child->id, command, s->now_ns) && !child->was_told) {
            child->was_told = true;
            op_events_add(&s->events, s->now_ns, "stop", child->name, "told to %.*s the job (%s)",
                          (int)strcspn(command, "?"), command, op_reason_name(reason));
        }
    }
}

static void ask_to_finish(struct op_supervisor *s, enum op_reason reason)
{
    char command[48];
    uint64_t tokens = 0;
    for (uint32_t shard = 0; shard < s->spec->syncer.shards; shard++) {
        const struct dl_job_status *last = op_poller_view(s->poller, shard, s->now_ns, true);
        tokens = last != NULL ? DL_MAX(tokens, last->tokens) : tokens;
    }
    snprintf(command, sizeof command, "finish?tokens=%llu", (unsigned long long)tokens);
    command_syncers(s, command, reason);
}

static void ask_for_upload(struct op_supervisor *s)
{
    for (uint32_t shard = 0; shard < s->spec->syncer.shards; shard++) {
        (void)op_poller_command(s->poller, shard, "upload", s->now_ns);
    }
}

/* A syncer that has exited is not waited for. If its upload has failed, the others' cannot make a whole checkpoint. */
static enum dl_final_upload observe_upload(struct op_supervisor *s)
{
    enum dl_final_upload all = DL_FINAL_UPLOAD_NONE;
    for (uint32_t shard = 0; s->options->join == NULL && shard < s->spec->syncer.shards; shard++) {
        const struct dl_job_status *last = op_poller_view(s->poller, shard, s->now_ns, true);
        if (last != NULL &&
            (op_children_find(s, OP_SYNCER, shard) != NULL || last->final_upload == DL_FINAL_UPLOAD_FAILED)) {
            all = DL_MAX(all, last->final_upload);
        }
    }
    return all;
}

void op_children_apply(struct op_supervisor *s)
{
    for (uint32_t i = 0; i < s->plan.change_count; i++) {
        const struct op_change *change = &s->plan.changes[i];
        struct op_child *child = find_exact(s, change);
        switch (change->type) {
        case OP_START: start(s, change); break;
        case OP_STOP: stop(s, child, change->reason); break;
        case OP_KILL: kill_child(s, child); break;
        case OP_STOP_JOB: command_syncers(s, "stop", change->reason); break;
        case OP_FINISH_JOB: ask_to_finish(s, change->reason); break;
        case OP_KEEP_STATE: break; /* Local learners write to the run folder. */
        case OP_UPLOAD: ask_for_upload(s); break;
        case OP_FORGET:
            if (child != NULL) {
                child->is_used = false;
            }
            break;
        }
    }
}

static bool runs_trainer(const struct op_supervisor *s, const struct op_child *child)
{
    return s->options->trainer != NULL && child->kind != OP_SYNCER;
}

/* What a warning or error in a log of ours says, without its time, level, job and process; NULL: it is none. */
static const char *message_of(const char *line)
{
    const char *at = strchr(line, ' ');
    if (at == NULL || (strncmp(at, " error ", 7) != 0 && strncmp(at, " warn ", 6) != 0)) {
        return NULL;
    }
    for (int word = 0; word < 3; word++) {
        at += strspn(at, " ");
        at += strcspn(at, " ");
    }
    return *at != 0 ? at + 1 : NULL;
}

/* Why a process ended, as far as it said so; may be empty. Only a custom trainer has output. */
static void find_reason(const struct op_supervisor *s, const struct op_child *child, struct op_last_words *out)
{
    char log[OP_PATH_MAX], line[OP_LAST_ERROR_MAX];
    op_launch_log(s, child, child->failed_rank, log);
    if (runs_trainer(s, child)) {
        op_last_words_read(log, child->ranks[child->failed_rank].log_from, out);
        return;
    }
    op_log_last_complaint(log, line, sizeof line);
    const char *message = message_of(line);
    snprintf(out->error, sizeof out->error, "%s", message != NULL ? message : "");
}

/* What a crashed program of the user's own wrote last, such as the end of a Python traceback, becomes events. Learners
 * that fail alike are shown once. */
static void note_crash(struct op_supervisor *s, const struct op_child *child, const char *cause, char *words)
{
    char text[DL_ERR_TEXT_MAX];
    snprintf(text, sizeof text, "%.31s %s", child->name, cause);
    const struct op_crash crash = {.text = text,
                                   .output = words,
                                   .is_final = child->end == OP_END_EXIT &&
                                               (child->code == DL_EXIT_USAGE || child->code == DL_EXIT_REFUSED),
                                   .is_evaluator_script = runs_trainer(s, child) && child->kind == OP_EVALUATOR};
    op_local_outcome_on_crash(s, &crash);
    uint64_t hash = dl_hash64(words, strlen(words), 0);
    if (words[0] == 0 || hash == s->children->shown_words) {
        return;
    }
    s->children->shown_words = hash;
    char *rest = words;
    for (char *line; (line = strsep(&rest, "\n")) != NULL;) {
        op_events_add(&s->events, s->now_ns, "output", "", "  | %s", line);
    }
}

/* A trainer may have started processes that are in none of the groups which are known here. */
static void end_strays(const struct op_supervisor *s, const struct op_child *child)
{
    char run[OP_PATH_MAX + 16], uid[DL_WIRE_UID_MAX + 16];
    snprintf(run, sizeof run, DL_ENV_RUN "=%s", s->dir.path);
    snprintf(uid, sizeof uid, DL_ENV_UID "=%s", child->uid);
    (void)op_strays_kill((const char *const[]){run, uid, NULL});
}

/* A script may use the CPU, or put several ranks on one GPU. So too many ranks are refused only once one of them has
 * failed for want of a GPU of its own. Another start could not help then. */
static void refuse_surplus_ranks(const struct op_supervisor *s, struct op_child *child, const char *output, char *how,
                                 size_t size)
{
    uint32_t devices = op_launch_too_few_devices(s, child);
    if (devices > 0 && !s->demand->has_any_joined && op_devices_is_rejection(output)) {
        child->end = OP_END_EXIT;
        child->code = DL_EXIT_USAGE;
        snprintf(how, size, "has more ranks than GPUs, so lower --nproc to %u. Rank %u failed", devices,
                 child->failed_rank);
    }
}

static void on_end(struct op_supervisor *s, struct op_child *child)
{
    int status = child->status;
    char how[80];
    bool was_asked = child->state == OP_TERMINATING || s->plan.phase == OP_JOB_FINISHING;
    child->state = OP_ENDED;
    child->since_ns = s->now_ns;
    child->is_ready = child->is_connected = false;
    if (WIFSIGNALED(status)) {
        child->end = OP_END_SIGNAL;
        child->code = WTERMSIG(status);
        const char *name = dl_signal_name(child->code);
        snprintf(how, sizeof how, "was killed by SIG%s", name != NULL ? name : "?");
    } else {
        child->end = OP_END_EXIT;
        child->code = WEXITSTATUS(status);
        snprintf(how, sizeof how, child->code == 0 ? "ended" : "ended with exit code %d", child->code);
    }
    bool is_trainer = runs_trainer(s, child);
    if (is_trainer) {
        end_strays(s, child);
        op_failures_after_end(s, child->uid);
    }
    if (is_trainer && child->kind == OP_LEARNER && !child->has_joined && !was_asked && child->end == OP_END_EXIT &&
        child->code == DL_EXIT_OK) {
        child->code = DL_EXIT_FAILED; /* Else it would be started for ever. */
        child->is_absent_exit = true;
        snprintf(how, sizeof how, "ended without having joined the job");
    }
    bool is_clean = child->end == OP_END_EXIT && child->code == 0;
    if (is_trainer && !is_clean && child->code != 128 + SIGTERM) { /* That code ends an orderly leave. */
        op_failures_record(s, true);
    }
    if (child->kind == OP_LEARNER) {
        s->children->tallies[child->id].ended_itself = is_clean && !was_asked;
    }
    struct op_last_words words = {0};
    const char *reason = words.error;
    char cause[sizeof how + 2 + sizeof words.error];
    bool is_crash = op_end_is_crash(child->end, child->code);
    if (is_crash) {
        find_reason(s, child, &words);
        refuse_surplus_ranks(s, child, words.output, how, sizeof how);
    }
    snprintf(cause, sizeof cause, "%s%s%s", how, reason[0] != 0 ? ": " : "", reason);
    if (child->kind == OP_LEARNER && !was_asked && !is_clean) {
        struct op_tally *tally = &s->children->tallies[child->id];
        tally->crashes += is_crash ? 1 : 0;
        tally->disruptions += is_crash ? 0 : 1;
        op_local_outcome_on_loss(s, child->id, cause);
    }
    bool is_told = reason[0] != 0 && !is_trainer && child->end == OP_END_EXIT; /* A program's last words follow. */
    op_events_add(&s->events, s->now_ns, "exited", child->name, "%s (pid %d)%s%s", how, (int)child->pid,
                  is_told ? ": " : "", is_told ? reason : "");
    if (is_crash) {
        note_crash(s, child, cause, words.output);
    }
}

/* A learner can join and finish between two polls. So a later status decides whether it has joined. */
static bool awaits_status(const struct op_supervisor *s, struct op_child *child)
{
    child->reaped_ns = child->reaped_ns != 0 ? child->reaped_ns : s->now_ns;
    return child->kind == OP_LEARNER && child->state == OP_RUNNING && !child->has_joined && child->status == 0 &&
           op_poller_heard_ns(s->poller) < child->reaped_ns + LATER_STATUS_NS &&
           s->now_ns < child->reaped_ns + NO_STATUS_NS;
}

const struct op_child *op_children_reap(struct op_supervisor *s, uint32_t *cursor)
{
    while (*cursor < s->children->capacity) {
        struct op_child *child = &s->children->items[(*cursor)++];
        if (child->is_used && child->state != OP_ENDED && op_ranks_reap(child, WNOHANG) && !awaits_status(s, child)) {
            on_end(s, child);
            return child;
        }
    }
    return NULL;
}

uint32_t op_children_observe(struct op_supervisor *s, const struct dl_job_status *status)
{
    uint32_t count = 0;
    struct op_progress progress = s->outcome->progress;
    progress.upload = observe_upload(s);
    op_local_outcome_set_progress(s, &progress);
    for (uint32_t i = 0; i < s->children->capacity; i++) {
        const struct op_child *child = &s->children->items[i];
        if (!child->is_used) {
            continue;
        }
        struct op_instance *instance = &s->children->instances[count++];
        *instance = (struct op_instance){
            .kind = child->kind,
            .pool = child->pool,
            .id = child->id - s->first_id,
            .incarnation = child->incarnation,
            .state = child->state,
            .since_ns = child->since_ns,
            .started_ns = child->started_ns,
            .ready = child->kind != OP_SYNCER || child->is_ready,
            .connected = child->is_connected,
            .is_watched = child->kind == OP_LEARNER,
            .end = child->end,
            .code = child->code,
            .size = child->rank_count,
        };
        const struct dl_learner_status *seen = child->kind == OP_LEARNER ? dl_status_learner(status, child->id) : NULL;
        if (seen != NULL && strcmp(seen->uid, child->uid) == 0) {
            instance->behind = seen->behind;
            instance->step = seen->step;
            instance->is_main = seen->is_main;
            instance->tokens_per_second = seen->tokens_per_second;
        }
        /* The planner gives up a script with which nobody has joined. A site has no syncers that would tell. */
        if (child->is_absent_exit && status->learner_count == 0 && s->demand->wanted.shards > 0) {
            instance->is_absent = true;
            instance->code = DL_EXIT_OK;
        }
    }
    return count;
}

bool op_children_awaiting_port(const struct op_supervisor *s)
{
    for (uint32_t i = 0; i < s->children->capacity; i++) {
        const struct op_child *child = &s->children->items[i];
        if (child->is_used && child->kind == OP_SYNCER && child->state == OP_RUNNING && !child->is_ready) {
            return true;
        }
    }
    return false;
}

void op_children_find_ports(struct op_supervisor *s)
{
    for (uint32_t i = 0; i < s->children->capacity; i++) {
        struct op_child *child = &s->children->items[i];
        if (child->is_used && child->kind == OP_SYNCER && child->state != OP_ENDED && !child->is_ready) {
            child->is_ready = op_endpoints_read_port(s, child->id);
        }
    }
    bool are_known = op_endpoints_are_known(s);
    if (are_known && !s->demand->wanted.endpoints_known) {
        op_listen_route(s);
    }
    op_demand_set_endpoints_known(s, are_known);
}

static void note_joined(struct op_supervisor *s, const struct op_child *child, bool was_there)
{
    if (was_there) {
        op_events_add(&s->events, s->now_ns, "joined", child->name, "is connected again");
    } else {
        op_events_add(&s->events, s->now_ns, "joined", child->name, "joined %.1f s after its start",
                      (double)(s->now_ns - child->started_ns) * 1e-9);
    }
}

static void note_state(struct op_supervisor *s, struct op_child *child, const struct dl_learner_status *seen)
{
    char text[DL_HANDOVER_TEXT_MAX];
    dl_handover_text(seen->moments, seen->essential, (int32_t)seen->state_from - 1, text);
    child->has_state = text[0] != 0;
    if (child->has_state) {
        op_events_add(&s->events, s->now_ns, "recovered", child->name, "%s", text);
    }
}

void op_children_on_status(struct op_supervisor *s, const struct dl_job_status *status)
{
    for (uint32_t i = 0; i < s->children->capacity; i++) {
        struct op_child *child = &s->children->items[i];
        if (!child->is_used || child->kind != OP_LEARNER || child->state == OP_ENDED) {
            continue;
        }
        const struct dl_learner_status *seen = dl_status_learner(status, child->id);
        if (seen != NULL && !child->has_state && strcmp(seen->uid, child->uid) == 0) {
            note_state(s, child, seen);
        }
        bool is_connected = seen != NULL && seen->link == DL_LINK_CONNECTED && strcmp(seen->uid, child->uid) == 0;
        child->has_joined |= !is_connected && seen != NULL && strcmp(seen->uid, child->uid) == 0;
        if (is_connected == child->is_connected) {
            continue;
        }
        bool was_there = child->has_joined;
        child->is_connected = is_connected;
        child->has_joined = was_there || is_connected;
        if (is_connected) {
            op_demand_trust(s);
            note_joined(s, child, was_there);
            child->connected_ns = s->now_ns;
        } else if (child->state == OP_RUNNING && s->plan.phase == OP_JOB_RUNNING &&
                   status->phase < DL_STATUS_FINISHING && !s->outcome->progress.finishing) {
            op_events_add(&s->events, s->now_ns, "lost", child->name, "is not connected any more");
        }
    }
}

void op_children_on_download(struct op_supervisor *s, uint32_t id, uint32_t tenths)
{
    struct op_child *child = find(s, OP_LEARNER, id);
    if (child != NULL && !child->has_state && tenths != child->download_tenths) {
        child->download_tenths = tenths;
        op_events_add(&s->events, s->now_ns, "download", child->name, "has downloaded %u %% of the model", 10 * tenths);
    }
}

void op_children_bound_logs(struct op_supervisor *s)
{
    char path[OP_PATH_MAX];
    for (uint32_t i = 0; i < s->children->capacity; i++) {
        const struct op_child *child = &s->children->items[i];
        for (uint32_t rank = 0; child->is_used && rank < child->rank_count; rank++) {
            op_launch_log(s, child, rank, path);
            op_log_bound(path, OP_LOG_BYTES_MAX);
        }
    }
}

static void kill_all(struct op_supervisor *s)
{
    for (uint32_t i = 0; i < s->children->capacity; i++) {
        if (s->children->items[i].is_used) {
            kill_child(s, &s->children->items[i]);
        }
    }
    for (uint32_t i = 0; i < s->children->capacity; i++) {
        struct op_child *child = &s->children->items[i];
        if (child->is_used && child->state != OP_ENDED) {
            while (!op_ranks_reap(child, 0)) {
            }
            child->state = OP_ENDED;
        }
    }
}

enum dl_rc op_children_init(struct op_supervisor *s, struct dl_err *err)
{
    /* Ended ones wait to be forgotten beside their successors. */
    uint32_t capacity = 2 * (s->spec->syncer.shards + s->spec->learners.max + 1);
    s->children->items = calloc(capacity, sizeof *s->children->items);
    s->children->instances = calloc(capacity, sizeof *s->children->instances);
    if (s->children->items == NULL || s->children->instances == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory to supervise %u learners", s->spec->learners.max);
    }
    s->children->capacity = capacity;
    return DL_OK;
}

void op_children_release(struct op_supervisor *s)
{
    kill_all(s);
    free(s->children->instances);
    free(s->children->items);
}
