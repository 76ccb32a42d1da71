/* The public functions from diloco_join on: the hand-over between the caller's thread and the network thread. */
#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/env.h"
#include "common/mem.h"
#include "common/os/compat.h"
#include "common/wire/table.h"
#include "worker/link/core/recover_handover.h"
#include "worker/link/core/tasks.h"
#include "worker/link/diloco_internal.h"
#include "worker/link/net/channel.h"

/* When diloco_close has to say goodbye by itself it waits no longer than this. */
#define CLOSE_GOODBYE_S 1.0
/* After GOODBYE is out: how long the peer may take to close first, so that no reset overtakes it. */
#define AFTER_GOODBYE_NS (DL_NS_PER_SECOND / 2)
#define ABSENT_MS 120000              /* Long enough to start learners first and the syncers after them, by hand. */
#define DEFER_ELEMENTS_MIN (1u << 20) /* A smaller fragment takes under a millisecond on the trainer's thread. */
#define YIELD_NS (10 * DL_NS_PER_MS)

/* --- a boundary -------------------------------------------------------------------------------------------------- */

static struct timespec timespec_of(int64_t at_ns)
{
    return (struct timespec){.tv_sec = at_ns / DL_NS_PER_SECOND, .tv_nsec = at_ns % DL_NS_PER_SECOND};
}

void wk_wait_until(struct wk_hub *hub, int64_t until_ns)
{
    wk_net_wake(hub);
    if (until_ns == INT64_MAX) {
        pthread_cond_wait(&hub->changed, &hub->lock);
    } else {
        struct timespec until = timespec_of(until_ns);
        pthread_cond_timedwait(&hub->changed, &hub->lock, &until);
    }
}

/* The ensemble begins with this learner's values: makes them, where the caller said how, and fragment `p` its base. */
static enum dl_rc seed(struct diloco *d, uint32_t p, struct dl_err *err)
{
    struct wk_store *store = d->hub.store;
    if (d->fill != NULL && d->phase == WK_PHASE_OPEN) {
        int result = d->fill(d->fill_context);
        d->fill = NULL;
        if (result < 0) {
            return dl_err_set(err, DL_EIO, "join: the caller's function has failed to make the first parameters");
        }
        wk_store_restore(store); /* Other shards may have had a state, which was here already. */
    }
    return wk_store_seed(store, p, err);
}

/* Does one thing that the link asked for on the tensors. DL_AGAIN: a copy that it may leave under way is. */
static enum dl_rc do_step(struct diloco *d, const struct dl_layout *layout, const struct wk_step *step,
                          struct dl_err *err)
{
    struct wk_hub *hub = &d->hub;
    switch (step->type) {
    case WK_STEP_PREPARE: wk_store_prepare(hub->store, layout); break;
    case WK_STEP_SEED: return seed(d, step->fragment, err);
    case WK_STEP_APPLY: wk_store_apply(hub->store, step); break;
    case WK_STEP_SNAPSHOT: return wk_store_snapshot(hub->store, step, err);
    case WK_STEP_ENCODE: return wk_store_encode(hub->store, step, err);
    case WK_STEP_FETCH: return wk_recovery_fetch(&d->recovery, hub, err);
    case WK_STEP_YIELD:
    case WK_STEP_WAIT:
    case WK_STEP_GO:
    case WK_STEP_DONE: break;
    }
    return DL_OK;
}

static void tell_link(struct wk_hub *hub, const struct wk_step *step, bool is_copying)
{
    switch (step->type) {
    case WK_STEP_PREPARE: wk_link_on_prepared(hub->link); break;
    case WK_STEP_APPLY:
        wk_link_on_applied(hub->link, step->fragment);
        if (wk_link_push_is_over(hub->link, step->fragment)) {
            wk_store_push_over(hub->store, step->fragment);
        }
        break;
    case WK_STEP_SEED:
        wk_link_on_seed(hub->link, step->fragment);
        wk_net_wake(hub); /* It can be on its way while the next one is made. */
        break;
    case WK_STEP_SNAPSHOT:
    case WK_STEP_ENCODE:
        if (is_copying) {
            wk_link_on_copying(hub->link, step->fragment);
            break;
        }
        wk_link_on_snapshot(hub->link, step->fragment);
        wk_net_wake(hub);
        break;
    case WK_STEP_FETCH:
    case WK_STEP_YIELD:
    case WK_STEP_WAIT:
    case WK_STEP_GO:
    case WK_STEP_DONE: break;
    }
}

/* In warm-up and at the end all fragments are pushed at once. With shards, those that are sent make room. Lock held. */
static void release_sent_pushes(struct wk_hub *hub, const struct dl_layout *layout)
{
    for (uint32_t p = 0; p < layout->fragment_count; p++) {
        if (wk_link_push_is_over(hub->link, p)) {
            wk_store_push_over(hub->store, p);
        }
    }
}

/* Work on the tensors: without the lock, so that the network goes on. The link has handed this memory to us alone. */
static enum dl_rc work(struct diloco *d, const struct wk_step *step, struct dl_err *err)
{
    struct wk_hub *hub = &d->hub;
    const struct dl_layout *layout = wk_link_layout(hub->link);
    if (step->type == WK_STEP_SNAPSHOT && d->shards.begin != NULL) {
        release_sent_pushes(hub, layout);
    }
    pthread_mutex_unlock(&hub->lock);
    enum dl_rc rc = do_step(d, layout, step, err);
    const struct dl_err *fault = wk_store_fault(hub->store);
    pthread_mutex_lock(&hub->lock);
    if (fault != NULL) {
        *err = *fault;
        return fault->rc;
    }
    if (rc == DL_OK && wk_store_has_deferred(hub->store, step)) {
        wk_link_on_deferred(hub->link, step);
        wk_background_add(&d->background, hub, step);
    } else if (rc >= DL_OK) {
        tell_link(hub, step, rc == DL_AGAIN);
    }
    return rc >= DL_OK ? DL_OK : rc;
}

/* Completes what the trainer's own copies left under way when the last call returned. Lock held. */
static enum dl_rc finish_copies(struct diloco *d, struct dl_err *err)
{
    struct wk_hub *hub = &d->hub;
    pthread_mutex_unlock(&hub->lock);
    wk_store_finish(hub->store);
    pthread_mutex_lock(&hub->lock);
    const struct dl_err *fault = wk_store_fault(hub->store);
    if (fault != NULL) {
        *err = *fault;
    }
    return fault == NULL ? DL_OK : fault->rc;
}

/* The join timeout counts from the last progress of the first state, or from when the job's own replaced the assumed
 * one. Lock held. */
static int64_t extend_join(struct diloco *d, int64_t now_ns, int64_t until_ns)
{
    if (d->phase != WK_PHASE_OPEN) {
        return until_ns;
    }
    size_t length;
    const char *text =
        d->has_own_join_timeout ? NULL : wk_link_setting(d->hub.link, "sync.joinTimeoutSeconds", &length);
    /* The whole seconds, since strtod would depend on the caller's locale. */
    double told = text != NULL ? DL_MIN((double)strtoul(text, NULL, 10), WK_TIMEOUT_MAX_S) : 0;
    if (told > 0 && told != d->join_timeout_seconds) {
        d->join_timeout_seconds = told;
        until_ns = now_ns + (int64_t)told * DL_NS_PER_SECOND;
    }
    struct wk_link_view view;
    wk_link_view(d->hub.link, &view);
    return DL_MAX(until_ns, view.progress_ns + (int64_t)(d->join_timeout_seconds * (double)DL_NS_PER_SECOND));
}

/* Does what the link says until it says GO or DONE, or until the time is up (DL_ETIMEOUT). Lock held. */
static enum dl_rc boundary(struct diloco *d, int64_t until_ns, bool *done, struct dl_err *err)
{
    struct wk_hub *hub = &d->hub;
    enum dl_rc begun = finish_copies(d, err);
    if (begun != DL_OK) {
        return begun;
    }
    for (;;) {
        if (d->background.fault.rc != DL_OK) {
            *err = d->background.fault;
            return err->rc;
        }
        struct wk_step step;
        int64_t now_ns = dl_now_ns();
        wk_link_next_step(hub->link, now_ns, &step);
        switch (step.type) {
        case WK_STEP_PREPARE:
        case WK_STEP_SEED:
        case WK_STEP_APPLY:
        case WK_STEP_ENCODE:
        case WK_STEP_FETCH: /* Has bounds of its own: bytes that flow are never cut short. */
        case WK_STEP_SNAPSHOT: {
            enum dl_rc rc = work(d, &step, err);
            if (rc != DL_OK) {
                return rc;
            }
            break;
        }
        case WK_STEP_YIELD: wk_wait_until(hub, now_ns + YIELD_NS); break;
        case WK_STEP_WAIT:
            until_ns = extend_join(d, now_ns, until_ns);
            if (now_ns >= until_ns) {
                return DL_ETIMEOUT;
            }
            if (!wk_recovery_boundary(&d->recovery, hub)) {
                d->watchdog.waits_for_job = true;
                wk_wait_until(hub, DL_MIN(step.until_ns, until_ns));
                d->watchdog.waits_for_job = false;
            }
            break;
        case WK_STEP_GO:
            (void)wk_recovery_boundary(&d->recovery, hub);
            *done = false;
            return DL_OK;
        case WK_STEP_DONE: *done = true; return DL_OK;
        }
    }
}

/* No further step is expected. Lock held. */
static void set_over(struct diloco *d)
{
    d->phase = WK_PHASE_OVER;
    d->watchdog.stops = true;
}

/* Work on the tensors has failed: they are in an unknown state, so the handle is of no use any more. Lock held. */
static int fail(struct diloco *d, const struct dl_err *err, struct diloco_error *error)
{
    wk_background_drain(&d->background);
    wk_link_on_failed(d->hub.link);
    set_over(d);
    wk_set_error(&d->failure, err->rc == DL_EIO ? DILOCO_ECOPY : DILOCO_ENOMEM, "%s", err->text);
    return wk_set_error(error, d->failure.code, "%s", d->failure.text);
}

/* The last versions come one by one, and steps are taken between them: at the end each tensor is given its last version
 * once more, without what was trained on it since. Lock held. */
static void take_final_state(struct diloco *d)
{
    struct wk_hub *hub = &d->hub;
    wk_background_drain(&d->background);
    struct wk_outcome outcome;
    wk_link_outcome(hub->link, &outcome);
    bool is_over = outcome.end == WK_END_SUCCEEDED || outcome.end == WK_END_STOPPED || outcome.end == WK_END_MISSED;
    if (is_over && wk_link_is_joined(hub->link)) {
        pthread_mutex_unlock(&hub->lock);
        wk_store_restore(hub->store);
        wk_store_finish(hub->store);
        pthread_mutex_lock(&hub->lock);
    }
}

/* An exit code cannot tell a supervisor how the job ended, because the program is the user's. Without the file the
 * supervisor still has the job's status, so an error is ignored. */
static void report_result(const struct wk_outcome *outcome)
{
    const char *path = outcome->has_result ? getenv(DL_ENV_RESULT_FILE) : NULL;
    DL_AUTO_FILE FILE *file = path != NULL ? fopen(path, "we") : NULL;
    if (file != NULL) {
        fprintf(file, "%s\n%s\n", dl_stop_result_names[outcome->result], outcome->text);
    }
}

static int end_of(struct diloco *d, struct diloco_error *error)
{
    if (d->failure.code != 0) {
        return wk_set_error(error, d->failure.code, "%s", d->failure.text);
    }
    struct wk_outcome outcome;
    wk_link_outcome(d->hub.link, &outcome);
    if (d->phase != WK_PHASE_OVER) {
        report_result(&outcome);
        if (outcome.end == WK_END_SUCCEEDED) {
            wk_watchdog_outlast(&d->watchdog);
        }
    }
    set_over(d);
    switch (outcome.end) {
    case WK_END_SUCCEEDED: return wk_set_error(error, DILOCO_DONE, "%s", outcome.text);
    case WK_END_STOPPED: return wk_set_error(error, DILOCO_STOPPED, "%s", outcome.text);
    case WK_END_MISSED: return wk_set_error(error, DILOCO_MISSED, "%s", outcome.text);
    case WK_END_ABSENT: return wk_set_error(error, DILOCO_EABSENT, "%s", outcome.text);
    case WK_END_FAILED: return wk_set_error(error, DILOCO_EFAILED, "%s", outcome.text);
    case WK_END_REFUSED: return wk_set_error(error, DILOCO_EREFUSED, "%s", outcome.text);
    case WK_END_NONE: break;
    }
    return wk_set_error(error, DILOCO_STOPPED, "this learner has left job %s", d->job);
}

static void remember(struct diloco *d)
{
    struct wk_link_view view;
    wk_link_view(d->hub.link, &view);
    d->waited_before_ns = view.waited_ns;
    d->updates_before = view.updates_applied;
}

void wk_fill_info(struct diloco *d, struct diloco_info *into)
{
    if (into == NULL) {
        return;
    }
    struct wk_link_view view;
    const struct dl_wire_recovered *report = wk_recovery_report(&d->recovery);
    wk_link_view(d->hub.link, &view);
    const struct diloco_info info = {
        .recovered_from = report == NULL ? -1 : (int32_t)report->learner,
        .recovered_step = report == NULL ? 0 : report->step,
        .learner = view.learner,
        .step = view.step,
        .ensemble_step = DL_MAX(view.ensemble_step, view.step),
        .tokens_all = view.tokens_all,
        .token_budget = view.token_budget,
        .learners = view.learners,
        .learners_training = view.learners_training,
        .loss = view.loss,
        .validation_loss = view.validation_loss,
        .job_steps = view.job_steps,
        .step_tokens = view.step_tokens,
        .run = view.run,
        .refused = view.refused,
        .step_scale = 1,
        .is_main = view.is_main,
        .settings_changes = view.settings_changes,
        .connected_shards = view.connected,
        .shards = view.shards,
        .updates_applied = (uint32_t)(view.updates_applied - d->updates_before),
        .updates_total = view.updates_applied,
        .pushes_total = view.pushes_sent,
        .last_round = view.last_round,
        .bytes_sent = __atomic_load_n(&d->hub.bytes_sent, __ATOMIC_RELAXED),
        .bytes_received = __atomic_load_n(&d->hub.bytes_received, __ATOMIC_RELAXED),
        .waited_seconds = (double)(view.waited_ns - d->waited_before_ns) / (double)DL_NS_PER_SECOND,
    };
    memcpy(into, &info, d->info_size);
}

/* Runs a boundary and turns its end into a result. Lock held. */
static int finish_call(struct diloco *d, int64_t until_ns, struct diloco_info *info, struct diloco_error *error)
{
    struct dl_err err;
    bool done = false;
    enum dl_rc rc = boundary(d, until_ns, &done, &err);
    wk_fill_info(d, info);
    wk_net_wake(&d->hub);
    if (rc == DL_ETIMEOUT) {
        struct wk_link_view view;
        wk_link_view(d->hub.link, &view);
        const char *trouble = wk_link_trouble(d->hub.link);
        return wk_set_error(
            error, DILOCO_ETIMEOUT, "join job %s: no first state within %g s, %u of %u shards connected%s%s", d->job,
            d->join_timeout_seconds, view.connected, view.shards, trouble[0] == 0 ? "" : "; last: ", trouble);
    }
    if (rc != DL_OK) {
        return fail(d, &err, error);
    }
    if (!done) {
        return DILOCO_CONTINUE;
    }
    take_final_state(d);
    const struct dl_err *fault = wk_store_fault(d->hub.store);
    return fault != NULL ? fail(d, fault, error) : end_of(d, error);
}

/* --- joining ----------------------------------------------------------------------------------------------------- */

static enum dl_rc make_link(struct diloco *d, struct dl_err *err)
{
    struct wk_hub *hub = &d->hub;
    uint64_t nonce = 0;
    ssize_t got = getrandom(&nonce, sizeof nonce, 0);
    assert(got == (ssize_t)sizeof nonce);
    const char *revision = getenv(DL_ENV_DATA_REVISION);
    struct wk_link_config config = {
        .role = d->role == DILOCO_EVALUATOR ? DL_ROLE_EVALUATOR : DL_ROLE_LEARNER,
        .learner = d->learner,
        .nonce = nonce,
        .incarnation = d->incarnation,
        .uid = d->uid,
        .job = d->job,
        .trainer = d->trainer,
        .data = d->data_identity,
        .data_revision = revision != NULL ? (uint32_t)strtoul(revision, NULL, 10) : 0,
        .pool = getenv(DL_ENV_POOL),
        .site = getenv(DL_ENV_SITE),
        .shards = hub->shards,
        .tensors = d->tensors,
        .tensor_count = d->tensor_count,
        .description = d->description,
        .batch = d->batch,
        .recover = d->role == DILOCO_LEARNER && hub->token != NULL,
        .keep_missed = true,
        .is_sharded = d->shards.begin != NULL,
        .lacks = d->shards.begin != NULL ? wk_tasks_lacking(&d->shards) : 0,
        .absent_ms = d->incarnation == 0 ? ABSENT_MS : 0,
    };
    enum dl_rc rc = wk_link_new(&config, &hub->link, err);
    if (rc != DL_OK) {
        return rc;
    }
    wk_handover_confirm(hub->link, d->handover);
    if (d->is_paced) {
        wk_link_pace_data(hub->link, d->pass);
    }
    hub->store = wk_store_new(d->data, d->tensor_count);
    if (hub->store == NULL) {
        return dl_err_set(err, DL_ENOMEM, "join: no memory for the table of tensors");
    }
    if (d->memory.struct_size != 0) {
        wk_store_use_memory(hub->store, &d->memory);
    }
    if (config.is_sharded) {
        wk_store_use_shards(hub->store, &d->shards, d->role == DILOCO_EVALUATOR);
    }
    /* Other work on tensors in host memory takes about as long as the copy that the background would need. */
    wk_store_defer_from(hub->store, DEFER_ELEMENTS_MIN, d->memory.struct_size == 0);
    hub->out_bytes = DL_WS_HEAD_MAX + (size_t)wk_link_message_bytes_max(hub->link);
    return wk_net_start(hub, &d->net, err);
}

int diloco_join(struct diloco *d, struct diloco_info *info, struct diloco_error *error)
{
    if (d == NULL || d->phase != WK_PHASE_OPEN || d->net != NULL) {
        return wk_set_error(error, DILOCO_EINVAL, "join: once a handle, after diloco_open and diloco_register");
    }
    if (d->tensor_count == 0) {
        return wk_set_error(error, DILOCO_EINVAL, "join: no tensor was registered");
    }
    struct dl_err err;
    if (wk_check_capacity(d, &err) != DL_OK || make_link(d, &err) != DL_OK) {
        return wk_from_err(error, &err);
    }
    int64_t until_ns = dl_now_ns() + (int64_t)(d->join_timeout_seconds * (double)DL_NS_PER_SECOND);
    pthread_mutex_lock(&d->hub.lock);
    int code = finish_call(d, until_ns, info, error);
    bool is_over = code == DILOCO_DONE || code == DILOCO_STOPPED;
    if (is_over && d->role == DILOCO_EVALUATOR && wk_link_is_joined(d->hub.link)) {
        /* The last state came with the job's end: it is there to be used, diloco_poll says the rest. */
        code = DILOCO_CONTINUE;
    } else if (code == DILOCO_CONTINUE) {
        d->phase = WK_PHASE_JOINED;
        wk_recovery_joined(&d->recovery, &d->hub);
        if (d->role == DILOCO_LEARNER) {
            wk_confirm_by_default(d);
            wk_watchdog_start(&d->watchdog, &d->hub);
        }
    }
    pthread_mutex_unlock(&d->hub.lock);
    return code;
}

int diloco_step(struct diloco *d, uint64_t tokens, float loss, struct diloco_info *info, struct diloco_error *error)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN || d->role != DILOCO_LEARNER) {
        return wk_set_error(error, DILOCO_EINVAL, "step: only for a learner that has joined");
    }
    pthread_mutex_lock(&d->hub.lock);
    remember(d);
    int code;
    if (d->phase == WK_PHASE_OVER) {
        wk_fill_info(d, info);
        code = end_of(d, error);
    } else if (!wk_running_total_check(&d->running_total, &tokens)) {
        code = wk_set_error(error, DILOCO_EINVAL,
                            "step: `tokens` has grown by a batch in each of the last %d steps, to %llu: pass the "
                            "tokens of that one step, not a running total",
                            WK_RUNNING_TOTAL_STEPS, (unsigned long long)tokens);
    } else {
        d->watchdog.trainer = dl_thread_id();
        wk_serve_pause(d->recovery.serve, 0, 0);
        wk_link_on_step(d->hub.link, dl_now_ns(), tokens, loss);
        code = finish_call(d, INT64_MAX, info, error);
    }
    pthread_mutex_unlock(&d->hub.lock);
    return code;
}

int diloco_will_wait(struct diloco *d, struct diloco_error *error)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN || d->role != DILOCO_LEARNER) {
        return wk_set_error(error, DILOCO_EINVAL, "will_wait: only for a learner that has joined");
    }
    pthread_mutex_lock(&d->hub.lock);
    bool waits = wk_link_will_wait(d->hub.link);
    pthread_mutex_unlock(&d->hub.lock);
    return waits;
}

int diloco_look(struct diloco *d, struct diloco_info *info, struct diloco_error *error)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN) {
        return wk_set_error(error, DILOCO_EINVAL, "look: only after joining");
    }
    pthread_mutex_lock(&d->hub.lock);
    wk_fill_info(d, info);
    pthread_mutex_unlock(&d->hub.lock);
    return DILOCO_CONTINUE;
}

int diloco_rest(struct diloco *d, struct diloco_error *error)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN || d->role != DILOCO_LEARNER) {
        return wk_set_error(error, DILOCO_EINVAL, "rest: only for a learner that has joined");
    }
    pthread_mutex_lock(&d->hub.lock);
    if (d->phase != WK_PHASE_OVER) {
        wk_link_rest(d->hub.link);
        (void)wk_recovery_boundary(&d->recovery, &d->hub);
    }
    pthread_mutex_unlock(&d->hub.lock);
    wk_net_wake(&d->hub);
    return DILOCO_CONTINUE;
}

int diloco_pause(struct diloco *d, double seconds, struct diloco_error *error)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN || d->role != DILOCO_LEARNER || !(seconds >= 0)) {
        return wk_set_error(error, DILOCO_EINVAL, "pause: 0 or more seconds, for a learner that has joined");
    }
    struct wk_link_view view;
    pthread_mutex_lock(&d->hub.lock);
    wk_link_view(d->hub.link, &view);
    int64_t now_ns = dl_now_ns(), pause_ns = (int64_t)(DL_MIN(seconds, WK_TIMEOUT_MAX_S) * 1e9);
    wk_watchdog_declare(&d->watchdog, view.step, pause_ns);
    wk_serve_pause(d->recovery.serve, now_ns, now_ns + pause_ns);
    wk_link_on_pause(d->hub.link, now_ns + WK_SERVE_PAUSE_NS, now_ns + pause_ns);
    pthread_mutex_unlock(&d->hub.lock);
    return DILOCO_CONTINUE;
}

int diloco_waits_for_device(struct diloco *d, int waits)
{
    if (d != NULL) {
        pthread_mutex_lock(&d->hub.lock);
        wk_watchdog_set_device_wait(&d->watchdog, waits != 0);
        pthread_mutex_unlock(&d->hub.lock);
    }
    return 0;
}

int diloco_restore(struct diloco *d, struct diloco_error *error)
{
    if (d == NULL || d->phase != WK_PHASE_OVER) {
        return wk_set_error(error, DILOCO_EINVAL, "restore: only after the end of the job");
    }
    pthread_mutex_lock(&d->hub.lock);
    take_final_state(d);
    const struct dl_err *fault = wk_store_fault(d->hub.store);
    int code = fault != NULL ? fail(d, fault, error) : end_of(d, error);
    pthread_mutex_unlock(&d->hub.lock);
    return code;
}

int diloco_data_before(struct diloco *d, char *out, uint32_t size, struct diloco_error *error)
{
    if (d == NULL || out == NULL || size == 0 || d->phase == WK_PHASE_OPEN) {
        return wk_set_error(error, DILOCO_EINVAL, "data before: room for the text is needed, after diloco_join");
    }
    pthread_mutex_lock(&d->hub.lock);
    int length = snprintf(out, size, "%s", wk_link_data_before(d->hub.link));
    pthread_mutex_unlock(&d->hub.lock);
    return length < (int)size ? DILOCO_CONTINUE
                              : wk_set_error(error, DILOCO_EINVAL, "data before: %d bytes are needed", length + 1);
}

int diloco_setting(struct diloco *d, const char *path, char *out, uint32_t size, struct diloco_error *error)
{
    static_assert(DILOCO_SETTINGS_MAX == DL_SETTINGS_BYTES, "the public limit is that of the wire");
    if (d == NULL || out == NULL || size == 0 || d->net == NULL) {
        return wk_set_error(error, DILOCO_EINVAL, "setting: room for the text is needed, after diloco_join");
    }
    size_t length = 0;
    pthread_mutex_lock(&d->hub.lock);
    const char *value = wk_link_setting(d->hub.link, path, &length);
    snprintf(out, size, "%.*s", (int)length, value != NULL ? value : "");
    pthread_mutex_unlock(&d->hub.lock);
    return length < size ? DILOCO_CONTINUE
                         : wk_set_error(error, DILOCO_EINVAL, "setting: %zu bytes are needed", length + 1);
}

int diloco_note(struct diloco *d, const char *kind, uint64_t a, uint64_t b, uint64_t c, const char *text,
                struct diloco_error *error)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN || d->role != DILOCO_LEARNER) {
        return wk_set_error(error, DILOCO_EINVAL, "note: only for a learner that has joined");
    }
    if (kind == NULL || kind[0] == 0 || strlen(kind) >= DL_TAPE_KIND_MAX) {
        return wk_set_error(error, DILOCO_EINVAL, "note: the kind must have 1 to %d characters", DL_TAPE_KIND_MAX - 1);
    }
    for (const char *at = kind; *at != 0; at++) {
        if (!((*at >= 'a' && *at <= 'z') || (*at >= '0' && *at <= '9') || *at == '_')) {
            return wk_set_error(error, DILOCO_EINVAL, "note: the kind \"%s\" may hold a to z, 0 to 9 and _", kind);
        }
    }
    pthread_mutex_lock(&d->hub.lock);
    wk_link_tape(d->hub.link, kind, DL_TAPE_NO_FRAGMENT, a, b, c, text);
    pthread_mutex_unlock(&d->hub.lock);
    return DILOCO_CONTINUE;
}

int diloco_warn(struct diloco *d, const char *text, struct diloco_error *error)
{
    if (d == NULL || d->net == NULL || text == NULL) {
        return wk_set_error(error, DILOCO_EINVAL, "warn: a text is needed, after diloco_join");
    }
    pthread_mutex_lock(&d->hub.lock);
    wk_link_warn_owner(d->hub.link, text);
    pthread_mutex_unlock(&d->hub.lock);
    wk_net_wake(&d->hub);
    return DILOCO_CONTINUE;
}

int diloco_pace_data(struct diloco *d, uint64_t pass, struct diloco_error *error)
{
    if (d == NULL || d->batch == 0 || pass > DL_WIRE_COUNTER_MAX) {
        return wk_set_error(error, DILOCO_EINVAL, "pace data: after diloco_lease_data, with fewer than 2^62 positions");
    }
    d->is_paced = true;
    d->pass = pass;
    if (d->phase != WK_PHASE_OPEN) {
        pthread_mutex_lock(&d->hub.lock);
        wk_link_pace_data(d->hub.link, pass);
        pthread_mutex_unlock(&d->hub.lock);
    }
    return DILOCO_CONTINUE;
}

int diloco_data(struct diloco *d, uint64_t count, struct diloco_range *range, struct diloco_error *error)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN || d->batch == 0) {
        return wk_set_error(error, DILOCO_EINVAL, "data: only for a learner that has joined after diloco_lease_data");
    }
    if (range == NULL || count == 0) {
        return wk_set_error(error, DILOCO_EINVAL, "data: a range for the answer and a count of at least 1 are needed");
    }
    struct wk_range got;
    pthread_mutex_lock(&d->hub.lock);
    for (int64_t until_ns = 0; wk_link_awaits_data(d->hub.link, dl_now_ns(), count, &until_ns);) {
        wk_wait_until(&d->hub, until_ns);
    }
    wk_link_data(d->hub.link, count, &got);
    bool asks = wk_link_asks_for_data(d->hub.link);
    pthread_mutex_unlock(&d->hub.lock);
    if (got.lease == 0 || (asks && d->is_paced)) {
        wk_net_wake(&d->hub); /* The lease is needed soon, so the request cannot wait for the next step. */
    }
    *range = (struct diloco_range){.lease = got.lease, .first = got.first, .count = got.count};
    return DILOCO_CONTINUE;
}

int diloco_trained(struct diloco *d, uint64_t sequences, struct diloco_error *error)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN || d->batch == 0) {
        return wk_set_error(error, DILOCO_EINVAL,
                            "trained: only for a learner that has joined after diloco_lease_data");
    }
    pthread_mutex_lock(&d->hub.lock);
    uint64_t ahead = wk_link_trained(d->hub.link, sequences);
    pthread_mutex_unlock(&d->hub.lock);
    return ahead >= sequences ? DILOCO_CONTINUE
                              : wk_set_error(error, DILOCO_EINVAL,
                                             "trained: %llu sequences, but only %llu were taken and not yet trained on",
                                             (unsigned long long)sequences, (unsigned long long)ahead);
}

/* --- evaluators -------------------------------------------------------------------------------------------------- */

static int64_t after_seconds(double seconds)
{
    return dl_now_ns() + (int64_t)(DL_MAX(0.0, DL_MIN(seconds, WK_TIMEOUT_MAX_S)) * (double)DL_NS_PER_SECOND);
}

int diloco_poll(struct diloco *d, double timeout_seconds, struct diloco_info *info, struct diloco_error *error)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN || d->role != DILOCO_EVALUATOR) {
        return wk_set_error(error, DILOCO_EINVAL, "poll: only for an evaluator that has joined");
    }
    int64_t until_ns = after_seconds(timeout_seconds);
    pthread_mutex_lock(&d->hub.lock);
    remember(d);
    int code;
    for (;;) {
        if (d->phase == WK_PHASE_OVER) {
            wk_fill_info(d, info);
            code = end_of(d, error);
            break;
        }
        struct wk_link_view now;
        wk_link_on_poll(d->hub.link, dl_now_ns());
        code = finish_call(d, INT64_MAX, info, error);
        wk_link_view(d->hub.link, &now);
        if (code != DILOCO_CONTINUE || now.updates_applied > d->updates_before || dl_now_ns() >= until_ns) {
            break;
        }
        wk_wait_until(&d->hub, until_ns);
    }
    pthread_mutex_unlock(&d->hub.lock);
    return code;
}

int diloco_report(struct diloco *d, double loss, uint32_t sequences, struct diloco_error *error)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN || d->role != DILOCO_EVALUATOR) {
        return wk_set_error(error, DILOCO_EINVAL, "report: only for an evaluator that has joined");
    }
    uint64_t hash = wk_store_hash(d->hub.store);
    pthread_mutex_lock(&d->hub.lock);
    wk_link_report(d->hub.link, loss, sequences, hash);
    pthread_mutex_unlock(&d->hub.lock);
    wk_net_wake(&d->hub);
    return DILOCO_CONTINUE;
}

int diloco_refusal(struct diloco *d, char *out, uint32_t size, struct diloco_error *error)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN || d->hub.link == NULL || out == NULL || size == 0) {
        return wk_set_error(error, DILOCO_EINVAL, "refusal: pass a buffer, after diloco_join");
    }
    struct wk_outcome outcome;
    pthread_mutex_lock(&d->hub.lock);
    wk_link_outcome(d->hub.link, &outcome);
    pthread_mutex_unlock(&d->hub.lock);
    snprintf(out, size, "%s", outcome.refusal);
    return DILOCO_CONTINUE;
}

int diloco_is_ending(struct diloco *d)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN) {
        return 0;
    }
    struct wk_link_view view;
    pthread_mutex_lock(&d->hub.lock);
    wk_link_view(d->hub.link, &view);
    pthread_mutex_unlock(&d->hub.lock);
    return view.is_ending;
}

/* --- leaving ----------------------------------------------------------------------------------------------------- */

/* True when GOODBYE is out on every connection. After a flush, socket buffers may still hold pushes, and only a
 * syncer's close shows that it has them. Lock held. */
static bool wait_for_goodbye(struct diloco *d, int64_t until_ns, bool has_flushed)
{
    struct wk_hub *hub = &d->hub;
    while (!wk_link_has_left(hub->link) || hub->unsent > 0) {
        if (dl_now_ns() >= until_ns) {
            return false;
        }
        wk_wait_until(hub, until_ns);
    }
    int64_t closed_by_ns = has_flushed ? until_ns : DL_MIN(until_ns, dl_now_ns() + AFTER_GOODBYE_NS);
    for (;;) {
        struct wk_link_view view;
        wk_link_view(hub->link, &view);
        if (view.connected == 0 || dl_now_ns() >= closed_by_ns) {
            return true;
        }
        wk_wait_until(hub, closed_by_ns);
    }
}

int diloco_leave(struct diloco *d, int preempted, double timeout_seconds, const char *why, struct diloco_error *error)
{
    if (d == NULL || d->net == NULL) {
        return wk_set_error(error, DILOCO_EINVAL, "leave: only after diloco_join");
    }
    int64_t until_ns = after_seconds(timeout_seconds);
    pthread_mutex_lock(&d->hub.lock);
    int code = DILOCO_CONTINUE;
    struct dl_err err;
    bool flushes = false;
    if (d->phase == WK_PHASE_JOINED) {
        /* What a pull has asked for goes first, as of now; whether or not that works, the goodbye is said. */
        bool done = false;
        wk_link_on_poll(d->hub.link, dl_now_ns());
        wk_link_leave(d->hub.link, dl_now_ns(), preempted != 0, why == NULL ? "" : why);
        flushes = preempted != 0 && wk_link_flush(d->hub.link);
        enum dl_rc rc = boundary(d, until_ns, &done, &err);
        if (rc != DL_OK && rc != DL_ETIMEOUT) {
            code = fail(d, &err, error);
        }
    } else {
        wk_link_leave(d->hub.link, dl_now_ns(), preempted != 0, why == NULL ? "" : why);
    }
    if (!wait_for_goodbye(d, until_ns, flushes) && code == DILOCO_CONTINUE) {
        code = wk_set_error(error, DILOCO_ETIMEOUT, "leave job %s: not everything was sent within %g s", d->job,
                            timeout_seconds);
    }
    set_over(d);
    d->said_goodbye = true;
    pthread_mutex_unlock(&d->hub.lock);
    return code;
}

void diloco_close(struct diloco *d)
{
    if (d == NULL) {
        return;
    }
    if (d->net != NULL && !d->said_goodbye) {
        const char *why = d->phase == WK_PHASE_JOINED ? "its program has ended" : "it is done";
        (void)diloco_leave(d, 0, CLOSE_GOODBYE_S, why, NULL);
    }
    struct wk_hub *hub = &d->hub;
    wk_background_release(&d->background);
    wk_watchdog_stop(&d->watchdog);
    wk_net_stop(d->net);
    wk_recovery_release(&d->recovery);
    wk_link_free(hub->link);
    wk_store_free(hub->store);
    SSL_CTX_free(hub->tls);
    if (hub->wake_fd > 0) {
        close(hub->wake_fd);
    }
    pthread_cond_destroy(&hub->changed);
    pthread_mutex_destroy(&hub->lock);
    free(hub->token);
    free(hub->ca_file);
    free(hub->cert_file);
    free(hub->key_file);
    free(d->tensors);
    free(d->data);
    free(d);
}
