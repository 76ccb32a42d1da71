/* A learner's life: it opens its data, joins, and trains step after step until the job is over or
 * it is asked to leave. */
#include "worker/train/learner.h"

#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "common/auth/grants.h"
#include "common/clock.h"
#include "common/env.h"
#include "common/hash/hash.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/spec/settings.h"
#include "common/wire/wire.h"
#include "worker/train/session.h"
#include "worker/train/stop.h"
#include "worker/train/trainer.h"

/* So many refused pushes in a row, and it begins anew; twice as many each time that did not help. */
#define REFUSED_MAX 16
#define REFUSED_MOST 4096
#define LOG_EVERY_NS (5 * DL_NS_PER_SECOND)
/* Share of the remaining grace period that the last pushes may take; the rest is for what comes after it. */
#define LEAVE_SHARE 0.8

struct progress { /* Since the last line of the log. */
    int64_t since_ns;
    uint64_t steps, tokens, updates;
    double waited_seconds, loss_sum;
    uint64_t losses;
};

struct learner {
    uint32_t refused_max;
    bool begins_anew;
    char *settings;            /* The job's, as last heard. They outlive a new beginning. */
    uint32_t settings_changes; /* As in `info`, when they were read. */
    struct wk_session session;
    struct wk_trainer *trainer;
    struct diloco_info info;
    struct progress progress;
};

static enum dl_exit give_up(const char *doing, const struct dl_err *err)
{
    dl_error("%s failed: %s", doing, err->text);
    return wk_exit_of_rc(err->rc);
}

static enum dl_exit ended(int code, const struct diloco_error *error)
{
    if (code == DILOCO_DONE || code == DILOCO_STOPPED) {
        dl_info("over: %s", error->text);
    } else if (code == DILOCO_MISSED) {
        dl_warn("over: %s", error->text);
    } else {
        dl_error("over: %s", error->text);
    }
    return wk_exit_of_diloco(code);
}

/* In the tape, so that the run can be replayed. */
static void note(struct learner *l, const char *kind, uint64_t a, uint64_t b, uint64_t c, const char *text)
{
    struct diloco_error error;
    if (diloco_note(l->session.diloco, kind, a, b, c, text, &error) != DILOCO_CONTINUE) {
        dl_warn("not in the tape kind=%s error=\"%s\"", kind, error.text);
    }
}

/* Files may have been appended to the data since they were last changed: then what was left of them comes first. */
static void remember(struct learner *l)
{
    char text[DL_WIRE_HISTORY_MAX], ranges[WK_HISTORY_RANGES_BYTES];
    struct diloco_error error;
    struct wk_history history;
    if (diloco_data_before(l->session.diloco, text, sizeof text, &error) != DILOCO_CONTINUE) {
        return;
    }
    wk_history_read(text, wk_trainer_dataset(l->trainer), &history);
    wk_trainer_remember(l->trainer, &history);
    for (uint32_t i = 0; i < history.count; i++) {
        const struct wk_history_stage *stage = &history.stages[i];
        wk_history_write_ranges(stage, ranges);
        note(l, "before", stage->sequences, stage->taken, 0, ranges);
        dl_info("data appended to sequences=%" PRIu64 " taken=%" PRIu64 " left=%s", stage->sequences, stage->taken,
                ranges);
    }
}

/* What the first step depends on, beside the parameters. */
static void note_start(struct learner *l)
{
    char text[DL_ERR_TEXT_MAX];
    DL_AUTO_FREE char *spec = NULL;
    struct dl_err err;
    struct wk_dataset_view data;
    wk_dataset_view(wk_trainer_dataset(l->trainer), &data);
    uint64_t hash = dl_spec_to_json(l->session.spec, &spec, &err) == DL_OK ? dl_hash64(spec, strlen(spec), 0) : 0;
    snprintf(text, sizeof text,
             "spec=%016" PRIx64 " sequences=%" PRIu64 " step_tokens=%" PRIu64 " budget=%" PRIu64
             " ramp=1 zeros=1 settings=%016" PRIx64,
             hash, data.training_sequences, l->info.step_tokens, l->info.token_budget,
             dl_settings_digest(l->session.spec, DL_SETTINGS_TRAINER));
    note(l, "start", l->info.learner, l->info.tokens_all, l->info.ensemble_step, text);
}

/* Replaces the manifest's settings by the job's current ones. Sets `begins_anew` if they need another trainer. */
static enum dl_rc follow_settings(struct learner *l, struct dl_err *err)
{
    struct dl_spec *own = l->session.spec, job = *own;
    l->settings_changes = l->info.settings_changes;
    if (l->session.args->own_settings ||
        diloco_setting(l->session.diloco, NULL, l->settings, DL_SETTINGS_BYTES, NULL) != DILOCO_CONTINUE) {
        return DL_OK;
    }
    enum dl_rc rc = dl_settings_apply(l->settings, DL_SETTINGS_TRAINER, &job, err);
    uint64_t digest = dl_settings_digest(&job, DL_SETTINGS_TRAINER);
    if (rc != DL_OK || digest == dl_settings_digest(own, DL_SETTINGS_TRAINER)) {
        return rc;
    }
    l->begins_anew = dl_settings_digest(&job, DL_SETTINGS_SHAPE) != dl_settings_digest(own, DL_SETTINGS_SHAPE);
    dl_info("%s the job's settings peak_rate=%g batch_sequences=%u", l->begins_anew ? "restarting with" : "taking",
            job.training.inner.learning_rate, job.training.batch_sequences);
    if (!l->begins_anew) {
        own->training.inner = job.training.inner;
        wk_trainer_set_optimizer(l->trainer, &job.training.inner);
    }
    if (!l->begins_anew && l->info.step > 0) { /* Earlier changes are in the entry `start`. */
        note(l, "settings", digest, 0, 0, NULL);
    }
    return DL_OK;
}

static enum dl_rc prepare(struct learner *l, struct dl_err *err)
{
    const struct dl_spec *spec = l->session.spec;
    uint32_t threads = wk_session_threads(&l->session);
    uint64_t bytes;
    /* The planner uses higher ids while other learners leave, and after the maximum was lowered. */
    bool is_planned = getenv(DL_ENV_INCARNATION) != NULL;
    if (!is_planned && l->session.args->learner >= (int32_t)spec->learners.max &&
        l->session.args->learner < DL_GRANT_IDS_FIRST) {
        return dl_err_set(err, DL_EINVAL, "--learner %d: ids are below spec.learners.max %u", l->session.args->learner,
                          spec->learners.max);
    }
    enum dl_rc rc = dl_settings_apply(l->settings, DL_SETTINGS_TRAINER, l->session.spec, err);
    rc = rc == DL_OK ? wk_trainer_plan(spec, threads, &bytes, err) : rc;
    if (rc == DL_OK) {
        rc = wk_trainer_new(spec, threads, &l->trainer, err);
    }
    if (rc != DL_OK) {
        return rc;
    }
    struct wk_dataset_view data;
    wk_dataset_view(wk_trainer_dataset(l->trainer), &data);
    dl_info("data files=%u tokens=%" PRIu64 " training_sequences=%" PRIu64 " held_out_tokens=%" PRIu64
            " unpacked_mib=%" PRIu64,
            data.files, data.tokens, data.training_sequences, data.validation_tokens, data.unpacked_bytes >> 20);
    dl_info("model parameters=%" PRIu64 " batch_tokens=%u threads=%u memory_mib=%" PRIu64,
            wk_model_elements(wk_trainer_model(l->trainer)),
            spec->training.batch_sequences * spec->training.model.sequence_length, threads, bytes >> 20);
    return DL_OK;
}

static void log_progress(struct learner *l, const struct wk_trainer_step *step)
{
    struct progress *p = &l->progress;
    int64_t now_ns = dl_now_ns();
    double seconds = (double)(now_ns - p->since_ns) / (double)DL_NS_PER_SECOND;
    if (now_ns - p->since_ns < LOG_EVERY_NS || p->steps == 0) {
        return;
    }
    dl_info("training step=%" PRIu64
            " loss=%.4f tokens_per_second=%.0f step_ms=%.1f rate=%.3g norm=%.3g updates=%" PRIu64
            " waited_s=%.2f tokens_all=%" PRIu64 " shards=%u/%u",
            l->info.step, p->losses > 0 ? p->loss_sum / (double)p->losses : NAN, (double)p->tokens / seconds,
            seconds * 1e3 / (double)p->steps, step->learning_rate, step->gradient_norm, p->updates, p->waited_seconds,
            l->info.tokens_all, l->info.connected_shards, l->info.shards);
    *p = (struct progress){.since_ns = now_ns};
}

static struct wk_progress progress_of(const struct diloco_info *info)
{
    return (struct wk_progress){
        .tokens_all = info->tokens_all, .budget = info->token_budget, .step_tokens = info->step_tokens};
}

static void count(struct learner *l, const struct wk_trainer_step *step)
{
    struct progress *p = &l->progress;
    p->steps++;
    p->tokens += step->tokens;
    p->updates += l->info.updates_applied;
    p->waited_seconds += l->info.waited_seconds;
    if (step->skipped) {
        dl_warn("step skipped step=%" PRIu64 " because=loss_or_gradient_not_finite skipped=%" PRIu64, l->info.step,
                wk_trainer_skipped(l->trainer));
    } else {
        p->loss_sum += step->loss;
        p->losses++;
    }
    struct wk_progress progress = progress_of(&l->info);
    if (wk_trainer_hear(l->trainer, &progress)) {
        note(l, "schedule", wk_trainer_place(l->trainer), l->info.tokens_all, l->info.token_budget, NULL);
        dl_debug("schedule moved step=%" PRIu64 " place=%" PRIu64 " tokens_all=%" PRIu64, l->info.step,
                 wk_trainer_place(l->trainer), l->info.tokens_all);
    }
}

static enum dl_exit leave(struct learner *l)
{
    struct diloco_error error;
    dl_info("asked to leave step=%" PRIu64, l->info.step);
    if (diloco_leave(l->session.diloco, 1, wk_stop_seconds_left() * LEAVE_SHARE, "signal", &error) < 0) {
        dl_warn("goodbye incomplete: %s", error.text);
    }
    return DL_EXIT_OK;
}

/* The batch of the coming step, from the job's data: leased where possible. */
static enum dl_rc feed(struct learner *l, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    for (uint32_t lacks = wk_trainer_lacks(l->trainer); rc == DL_OK && lacks > 0;
         lacks = wk_trainer_lacks(l->trainer)) {
        struct diloco_range range;
        struct diloco_error error;
        if (diloco_data(l->session.diloco, lacks, &range, &error) != DILOCO_CONTINUE) {
            return dl_err_set(err, DL_EINVAL, "%s", error.text);
        }
        rc = wk_trainer_feed(l->trainer, range.first, (uint32_t)range.count, err);
    }
    return rc;
}

static enum dl_exit train(struct learner *l)
{
    int64_t step_ns = (int64_t)(l->session.args->step_seconds * (double)DL_NS_PER_SECOND);
    l->progress.since_ns = dl_now_ns();
    for (;;) {
        struct wk_trainer_step step = {0};
        struct dl_err err;
        int64_t start_ns = dl_now_ns();
        enum dl_rc rc = feed(l, &err);
        rc = rc == DL_OK ? wk_trainer_step(l->trainer, &step, &err) : rc;
        if (rc < 0) {
            return give_up("training", &err);
        }
        bool must_leave = wk_stop_wait_until(start_ns + step_ns);
        if (must_leave && rc != DL_OK) {
            return leave(l); /* The step was given up before it changed the parameters. */
        }
        struct diloco_error error;
        float loss = rc == DL_OK ? (float)step.loss : NAN; /* A step that was given up has none. */
        int code = diloco_step(l->session.diloco, step.tokens, loss, &l->info, &error);
        if (code != DILOCO_CONTINUE) {
            return ended(code, &error);
        }
        count(l, &step);
        log_progress(l, &step);
        if (must_leave) {
            return leave(l);
        }
        if (l->info.refused >= l->refused_max) {
            dl_warn("beginning anew with the ensemble's parameters: the last %u pushes were refused step=%" PRIu64
                    " rate=%.3g loss=%.4f",
                    l->info.refused, l->info.step, step.learning_rate, step.loss);
            l->begins_anew = true;
            l->refused_max = DL_MIN(2 * l->refused_max, (uint32_t)REFUSED_MOST);
        } else if (l->info.settings_changes != l->settings_changes && follow_settings(l, &err) != DL_OK) {
            return give_up("training", &err);
        }
        if (l->begins_anew) {
            return DL_EXIT_OK;
        }
    }
}

/* The schedule follows from the job's tokens, so the moments are all that this trainer takes over. */
static int take_moments(struct learner *l, struct diloco_error *error)
{
    int search = l->info.tokens_all > 0 ? DILOCO_STATE_AWAITED : DILOCO_STATE_NOWHERE;
    while (search == DILOCO_STATE_AWAITED && !wk_stop_asked()) {
        search = diloco_seek_state(l->session.diloco, &l->info, error);
    }
    if (search < 0) {
        return search;
    }
    enum diloco_origin moments = l->info.tokens_all > 0 ? DILOCO_FRESH : DILOCO_NOTHING;
    if (l->info.recovered_from >= 0) {
        moments = wk_trainer_take_state(l->trainer) ? DILOCO_FROM_PEER : DILOCO_FRESH;
    }
    if (l->info.recovered_from >= 0 && moments == DILOCO_FRESH) {
        dl_warn(
            "the optimiser state of learner %d is thrown away, since no gradients can have made it: beginning with a "
            "new one",
            l->info.recovered_from);
    }
    int code = diloco_confirm_state(l->session.diloco, DILOCO_STATE_HELD, moments, DILOCO_NOTHING, error);
    if (code == DILOCO_CONTINUE && error->text[0] != 0) {
        dl_info("this learner %s", error->text);
    }
    return code;
}

static enum dl_exit run(struct learner *l)
{
    struct dl_err err;
    struct diloco_error error;
    if (prepare(l, &err) != DL_OK) {
        return give_up("start", &err);
    }
    int code = wk_session_join(&l->session, DILOCO_LEARNER, wk_trainer_model(l->trainer),
                               wk_trainer_dataset(l->trainer), l->trainer, &l->info, &error);
    if (l->session.weights.rc != DL_OK) {
        return give_up("start", &l->session.weights);
    }
    if (code != DILOCO_CONTINUE) {
        return ended(code, &error);
    }
    if (follow_settings(l, &err) != DL_OK) {
        return give_up("start", &err);
    }
    if (l->begins_anew) {
        return DL_EXIT_OK;
    }
    code = take_moments(l, &error);
    if (code != DILOCO_CONTINUE) {
        return ended(code, &error);
    }
    remember(l);
    struct wk_progress progress = progress_of(&l->info);
    wk_trainer_start(l->trainer, &progress);
    dl_info("joined learner=%u ensemble_step=%" PRIu64 " tokens_all=%" PRIu64, l->info.learner, l->info.ensemble_step,
            l->info.tokens_all);
    note_start(l);
    wk_model_set_patience(wk_trainer_model(l->trainer), wk_session_is_over, &l->session);
    enum dl_exit result = train(l);
    dl_info("trained steps=%" PRIu64, l->info.step);
    return result;
}

enum dl_exit wk_learn(const struct wk_args *args)
{
    enum dl_exit code = DL_EXIT_OK;
    char settings[DL_SETTINGS_BYTES] = "";
    uint32_t refused_max = REFUSED_MAX;
    for (bool again = true; again;) {
        struct learner l = {.refused_max = refused_max, .settings = settings};
        struct dl_err err;
        code = wk_session_load(&l.session, args, &err) != DL_OK ? give_up("start", &err) : run(&l);
        wk_session_close(&l.session); /* Before the tensors go that it works on. */
        wk_trainer_free(l.trainer);
        again = l.begins_anew;
        refused_max = l.refused_max;
    }
    return code;
}
