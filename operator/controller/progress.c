/* Asks the syncers of a job for their status, and tells them when the job is to end. */
#include "operator/controller/progress.h"

#include <curl/curl.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/auth/credential.h"
#include "common/curl.h"
#include "common/hash/hash.h"
#include "common/log.h"
#include "common/mem.h"
#include "operator/controller/life.h"
#include "operator/controller/request.h"
#include "operator/controller/token.h"

#define POLL_NS (2 * OP_SECOND)
#define POLL_JOBS 100 /* For every so many jobs a second is added between two polls. */
#define POLL_BACKOFF_MAX_NS (30 * OP_SECOND)
#define POLL_TIMEOUT_MS 3000
#define POLL_BYTES_MAX (8u << 20)
#define ORDER_NS (2 * OP_SECOND)
#define ORDER_TIMEOUT_MS 3000L
#define FIRST_POLLS 2 /* So many may fail before a stop goes ahead without word of the optimizer state. */
#define URL_MAX 160   /* Without the table of zones. */

/* --- asking --- */

void op_progress_forget(struct op_job *job)
{
    op_poll_free(job->progress->poll);
    job->progress->pending = 0;
    job->progress->poll = NULL;
}

/* Counts shards that have ended. The set starts such a syncer again, and then it has little to say. */
static uint32_t count_ended(const struct op_job *job)
{
    uint32_t ended = 0;
    for (uint32_t i = 0; i < job->wanted.shards; i++) {
        ended += job->progress->shards[i].result != DL_STATUS_RESULT_NONE ? 1 : 0;
    }
    return ended;
}

static bool is_uploading(const struct op_job *job)
{
    bool is = false;
    for (uint32_t i = 0; i < job->wanted.shards; i++) {
        is = is || job->progress->shards[i].upload == DL_FINAL_UPLOAD_DUE ||
             job->progress->shards[i].upload == DL_FINAL_UPLOAD_RUNNING;
    }
    return is;
}

static void write_url(const char *scheme, const struct op_pod *pod, int port, const char *path, char out[URL_MAX])
{
    bool is_v6 = strchr(pod->address, ':') != NULL;
    snprintf(out, URL_MAX, "%s://%s%s%s:%d/%s", scheme, is_v6 ? "[" : "", pod->address, is_v6 ? "]" : "", port, path);
}

static bool is_reachable(const struct op_held_pod *held, const struct op_job *job)
{
    return held->pod.kind == OP_SYNCER && held->pod.id < job->wanted.shards && held->pod.is_up &&
           held->pod.address[0] != 0;
}

enum dl_rc op_progress_fetch(struct op_controller *c, const struct op_job *job, const struct op_held_pod *held,
                             const struct op_pod_page *page, struct op_pending *action, struct dl_err *err)
{
    char url[URL_MAX];
    struct op_reply_to to = op_request_reply_to(action);
    write_url("http", &held->pod, page->port, page->path, url);
    return c->options.via_proxy ? op_api_pod_proxy(c->client, job->namespace, held->name, page->port, page->path,
                                                   page->timeout_ms, to, err)
                                : op_fetch(c->client, url, page->timeout_ms, page->bytes_max, to, err);
}

static op_answer_fn after_poll;

static void ask(struct op_controller *c, struct op_job *job, const struct op_held_pod *held)
{
    struct dl_err err;
    struct op_pending *action = op_request_new(c, job, after_poll);
    if (action == NULL) {
        return;
    }
    action->shard = held->pod.id;
    action->digest = job->progress->poll_number;
    snprintf(action->name, sizeof action->name, "%s", held->pod.uid);
    struct op_pod_page page = {OP_HEALTH_PORT, "status", POLL_TIMEOUT_MS, POLL_BYTES_MAX};
    if (op_progress_fetch(c, job, held, &page, action, &err) != DL_OK) {
        op_request_free(action);
        return;
    }
    job->progress->pending++;
}

void op_progress_poll(struct op_controller *c, struct op_job *job, int64_t now_ns, op_shard_fn *on_shard)
{
    job->progress->on_shard = on_shard;
    const struct op_bucket *bucket = op_cache_bucket(c, job->uid);
    uint32_t ended = count_ended(job);
    if (job->progress->poll != NULL || bucket == NULL || now_ns < job->progress->poll_due_ns ||
        (ended == job->wanted.shards && !is_uploading(job) && !job->progress->keeping.known)) {
        return;
    }
    for (uint32_t i = 0; i < bucket->count; i++) {
        const struct op_held_pod *held = bucket->pods[i];
        if (!is_reachable(held, job)) {
            continue;
        }
        if (job->progress->poll == NULL) {
            job->progress->poll = op_poll_new(job->wanted.shards);
            job->progress->poll_shards = job->wanted.shards;
            job->progress->poll_number++;
            job->progress->is_late = ended > 0 && job->progress->view.shards_heard > 0;
        }
        if (job->progress->poll != NULL) {
            ask(c, job, held);
        }
    }
    int64_t interval_ns =
        c->options.poll_ns != 0 ? c->options.poll_ns : POLL_NS + (int64_t)c->jobs.count * OP_SECOND / POLL_JOBS;
    interval_ns <<= DL_MIN(job->progress->poll_failures, 4u);
    job->progress->poll_due_ns = now_ns + DL_MIN(interval_ns, DL_MAX(POLL_BACKOFF_MAX_NS, c->options.poll_ns));
    if (job->progress->poll != NULL && job->progress->pending == 0) {
        op_progress_forget(job);
    }
}

void op_progress_tell_state_loss(struct op_controller *c, struct op_job *job, const char *cause)
{
    op_job_event(c, job, true, "OptimizerStateLost", "Stop",
                 "the job keeps its weights, but not the optimizer state, because %s", cause);
}

static uint64_t digest_of_kept(const char *ids)
{
    return dl_hash64(ids, strlen(ids), 0) | 1;
}

static void take_shard(struct op_controller *c, struct op_job *job, uint32_t shard, const struct dl_job_status *view)
{
    struct op_shard *own = &job->progress->shards[shard];
    if (view->result != DL_STATUS_RESULT_NONE) {
        own->result = view->result;
    }
    if (view->result > DL_STOP_REQUESTED && view->message[0] != 0) {
        memcpy(job->record.attempt.syncer_error, view->message, sizeof job->record.attempt.syncer_error);
    }
    /* A syncer that started before the job got its bucket uploads nothing at a stop. */
    bool lacks_bucket = job->has_bucket && view->final_upload == DL_FINAL_UPLOAD_NONE;
    own->upload = lacks_bucket ? DL_FINAL_UPLOAD_FAILED : job->has_bucket ? view->final_upload : DL_FINAL_UPLOAD_NONE;
    own->zones_digest = view->zones_digest;
    own->kept_digest = view->keeps_checkpoints ? digest_of_kept(view->kept_checkpoints) : 0;
    memcpy(own->lost_checkpoint, view->lost_checkpoint, sizeof own->lost_checkpoint);
    own->tokens = view->tokens;
    own->main = op_final_main_of(view);
    own->is_finishing = view->phase >= DL_STATUS_FINISHING;
    if (shard == 0) {
        if (view->keeping.phase == DL_KEEPING_FAILED && job->progress->keeping.phase != DL_KEEPING_FAILED) {
            op_progress_tell_state_loss(c, job, DL_STATE_NOT_STORED);
        }
        job->progress->keeping = view->keeping;
    }
}

static void tell_scale(struct op_controller *c, struct op_job *job, int64_t now_ns)
{
    char order[OP_POLL_ORDER_MAX];
    for (uint32_t i = 0; i < job->progress->poll_shards; i++) {
        if (op_poll_needs_scale(op_poll_view(job->progress->poll, i, OP_POLL_ANY_TIME), &job->wanted, job->replicas,
                                order)) {
            op_progress_order(c, job, order, now_ns);
            return; /* It goes to all shards. */
        }
    }
}

static void conclude(struct op_controller *c, struct op_job *job, int64_t now_ns)
{
    struct dl_err err;
    uint32_t heard = op_poll_count_heard(job->progress->poll);
    job->progress->poll_failures = heard > 0 ? 0 : job->progress->poll_failures + 1;
    bool is_current = job->progress->keeping.known && heard == job->progress->poll_shards; /* These do not restart. */
    double loss = job->progress->view.loss;
    for (uint32_t i = 0; i < job->progress->poll_shards; i++) {
        struct op_shard *shard = &job->progress->shards[i];
        shard->silent_polls =
            op_poll_view(job->progress->poll, i, OP_POLL_ANY_TIME) == NULL ? shard->silent_polls + 1 : 0;
    }
    if (heard > 0 && job->progress->is_late && !is_current) {
        job->progress->heard_ns = now_ns; /* Once a shard has ended, the view from before stays. */
    } else if (heard > 0 && op_poll_combine(job->progress->poll, &job->progress->view, &err) == DL_OK) {
        job->progress->heard_ns = now_ns;
        if (!job->record.job.is_rolled_back) {
            op_flaws_follow(&job->record.job.flaws, &job->progress->view);
        }
        job->progress->fragments = job->progress->view.fragment_count;
        free(job->progress->view.fragments); /* The operator does not read the fragments. */
        job->progress->view.fragments = NULL;
        job->progress->view.fragment_count = 0;
        if (count_ended(job) > 0 && isnan(job->progress->view.loss)) { /* The learners have left. */
            job->progress->view.loss = loss;
        }
    }
    if (heard > 0 && !job->progress->is_late && job->spec_problem.kind == OP_PROBLEM_NONE) {
        tell_scale(c, job, now_ns);
    }
    op_progress_forget(job);
    op_controller_wake(c, job->key, 0);
    op_controller_wake(c, job->key, job->progress->poll_due_ns);
}

/* A relay adds what it knows of the job's home. */
static void read_relay(struct op_job *job, const struct op_result *result)
{
    struct dl_err err;
    cJSON *tree = NULL;
    if (job->guest != NULL && dl_json_parse(result->body, result->size, &tree, &err) == DL_OK) {
        op_guest_read(job->guest, tree);
    }
    cJSON_Delete(tree);
}

static void after_poll(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                       const struct op_result *result)
{
    struct dl_err err;
    struct op_poll *poll = job->progress->poll;
    if (poll == NULL || action->digest != job->progress->poll_number || action->shard >= job->progress->poll_shards) {
        return;
    }
    if (result->rc == DL_OK) {
        if (op_poll_take(poll, action->shard, result->body, result->size, op_loop_now_ns(c->loop), &err) == DL_OK) {
            read_relay(job, result);
            take_shard(c, job, action->shard, op_poll_view(poll, action->shard, OP_POLL_ANY_TIME));
        } else {
            dl_warn("status not understood job=%s shard=%u error=\"%s\"", job->key, action->shard, err.text);
        }
    }
    job->progress->on_shard(c, job, action->name, op_poll_view(poll, action->shard, OP_POLL_ANY_TIME), result);
    if (result->rc != DL_OK) {
        bool is_said = result->message[0] != 0;
        snprintf(job->progress->poll_error, sizeof job->progress->poll_error, "%.*s",
                 (int)sizeof job->progress->poll_error - 1, is_said ? result->message : result->err.text);
    }
    if (--job->progress->pending == 0) {
        conclude(c, job, op_loop_now_ns(c->loop));
    }
}

/* A shard whose process has ended the job is through with its upload, and one that does not answer cannot make it. */
static enum dl_final_upload read_upload(const struct op_job *job, const struct op_bucket *bucket)
{
    uint32_t answering = 0, exited = 0;
    enum dl_final_upload all = DL_FINAL_UPLOAD_DONE;
    for (uint32_t i = 0; bucket != NULL && i < bucket->count; i++) {
        const struct op_pod *pod = &bucket->pods[i]->pod;
        if (pod->kind != OP_SYNCER || pod->id >= job->wanted.shards) {
            continue;
        }
        enum dl_final_upload upload = job->progress->shards[pod->id].upload;
        if (pod->has_ended && dl_status_result_parse(pod->last_word) != DL_STATUS_RESULT_NONE) {
            exited++;
        } else if (is_reachable(bucket->pods[i], job) && job->progress->poll_failures < OP_SILENT_POLLS) {
            answering++;
            all = DL_MAX(all, upload == DL_FINAL_UPLOAD_NONE ? DL_FINAL_UPLOAD_DUE : upload);
        }
    }
    return answering + exited == job->wanted.shards ? all : DL_FINAL_UPLOAD_FAILED;
}

/* A syncer may end between two polls, so its termination message has the final totals. One that is started again
 * afterwards trains nothing and repeats them without a loss. */
static void take_totals(struct op_job *job, const struct op_pod *pod, int64_t now_ns)
{
    struct dl_job_status *view = &job->progress->view;
    cJSON *totals = NULL;
    struct dl_err err;
    if (job->progress->shards[pod->id].final_round != 0 ||
        dl_json_parse(pod->message, strlen(pod->message), &totals, &err) != DL_OK) {
        return;
    }
    job->progress->shards[pod->id].final_round = dl_json_u64(totals, "round", 0);
    uint64_t rounds = 0;
    for (uint32_t i = 0; i < job->wanted.shards; i++) {
        rounds += job->progress->shards[i].final_round;
    }
    view->round = DL_MAX(view->round, rounds);
    double validation_loss = dl_json_double(totals, "validationLoss", NAN);
    if (pod->id == 0 && !isnan(validation_loss)) {
        view->validation_last.known = true;
        view->validation_last.loss = validation_loss;
    }
    if (dl_json_u64(totals, "tokens", 0) > view->tokens) {
        view->tokens = dl_json_u64(totals, "tokens", 0);
        view->step = dl_json_u64(totals, "step", view->step);
        view->tokens_merged = dl_json_double(totals, "tokensMerged", view->tokens_merged);
        view->tokens_lost = dl_json_double(totals, "tokensLost", view->tokens_lost);
        view->loss = dl_json_double(totals, "loss", view->loss);
        view->shards_heard = DL_MAX(view->shards_heard, 1u);
        job->progress->heard_ns = now_ns;
    }
    cJSON_Delete(totals);
}

/* A failing syncer exits at once, often before a poll. The line after its result has the cause. */
static void take_failure(struct op_job *job, const struct op_held_pod *held)
{
    const char *cause = held->output != NULL ? strchr(held->output, '\n') : NULL;
    if (cause != NULL && cause[1] != '{' && job->record.attempt.syncer_error[0] == 0) { /* The others leave totals. */
        snprintf(job->record.attempt.syncer_error, sizeof job->record.attempt.syncer_error, "%.*s",
                 (int)DL_MIN(strcspn(cause + 1, "\n"), sizeof job->record.attempt.syncer_error - 1), cause + 1);
    }
}

static bool awaits_first_answer(const struct op_job *job, const struct op_bucket *bucket)
{
    bool has_syncer = false;
    for (uint32_t i = 0; bucket != NULL && i < bucket->count; i++) {
        has_syncer = has_syncer || is_reachable(bucket->pods[i], job);
    }
    return has_syncer && !job->is_built_in && job->guest == NULL && count_ended(job) < job->wanted.shards &&
           job->progress->heard_ns == 0 && job->progress->poll_failures < FIRST_POLLS;
}

void op_progress_read(struct op_job *job, const struct op_bucket *bucket, int64_t now_ns, struct op_progress *out)
{
    for (uint32_t i = 0; bucket != NULL && i < bucket->count; i++) {
        const struct op_pod *pod = &bucket->pods[i]->pod;
        int result =
            pod->kind == OP_SYNCER && pod->has_ended ? dl_status_result_parse(pod->last_word) : DL_STATUS_RESULT_NONE;
        if (result != DL_STATUS_RESULT_NONE && pod->id < job->wanted.shards) {
            job->progress->shards[pod->id].result = result;
            take_totals(job, pod, now_ns);
            take_failure(job, bucket->pods[i]);
        }
    }
    *out = (struct op_progress){.result = DL_STOP_SUCCEEDED,
                                .fragments = job->progress->fragments,
                                .heard_ns = job->progress->heard_ns,
                                .main = job->progress->shards[0].main,
                                .keeping = job->progress->keeping,
                                .is_keeping_unknown = awaits_first_answer(job, bucket)};
    uint64_t budget = job->progress->view.token_budget;
    out->is_spent = budget > 0 && op_progress_tokens(job) >= budget;
    bool has_state = job->progress->has_started_syncers && job->has_bucket;
    out->upload = has_state ? read_upload(job, bucket) : DL_FINAL_UPLOAD_NONE;
    for (uint32_t i = 0; i < job->wanted.shards; i++) {
        op_poll_add_end(out, i, job->progress->shards[i].result, job->progress->shards[i].is_finishing);
        out->silent |= job->progress->shards[i].silent_polls >= OP_SILENT_POLLS ? UINT64_C(1) << i : 0;
    }
}

uint64_t op_progress_tokens(const struct op_job *job)
{
    uint64_t tokens = job->progress->view.tokens;
    for (uint32_t i = 0; i < job->wanted.shards; i++) {
        tokens = DL_MAX(tokens, job->progress->shards[i].tokens);
    }
    return tokens;
}

bool op_progress_is_heard(const struct turn *t)
{
    bool is_cut_off = t->job->guest != NULL && t->job->guest->state != OP_HOME_CONNECTED;
    return !is_cut_off && t->job->progress->heard_ns != 0 && t->now_ns - t->job->progress->heard_ns < OP_HEARD_NS;
}

void op_progress_observe(const struct turn *t)
{
    struct op_job_progress *progress = t->job->progress;
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_pod *pod = &t->bucket->pods[i]->pod;
        if (pod->kind == OP_SYNCER && (pod->is_up || (pod->has_ended && !pod->has_failed_init))) {
            progress->has_started_syncers = true;
        }
        progress->has_volumes = progress->has_volumes || (pod->kind == OP_SYNCER && pod->node[0] != 0);
    }
    progress->has_volumes = progress->has_volumes || progress->has_started_syncers;
    progress->has_trained = progress->has_trained || progress->view.round > 0;
}

void op_progress_hurry(struct op_job *job, int64_t due_ns)
{
    job->progress->poll_due_ns = DL_MIN(job->progress->poll_due_ns, due_ns);
}

void op_progress_drop_view(struct op_job *job)
{
    dl_status_release(&job->progress->view);
}

void op_progress_reset(struct op_job *job)
{
    for (uint32_t i = 0; i < DL_SPEC_SHARDS_MAX; i++) {
        job->progress->shards[i] = (struct op_shard){.result = DL_STATUS_RESULT_NONE};
    }
    op_progress_drop_view(job);
    job->progress->heard_ns = 0;
    job->progress->keeping = (struct dl_keeping){.known = false};
}

void op_progress_start_over(struct op_job *job)
{
    op_progress_forget(job);
    op_progress_reset(job);
    job->progress->has_started_syncers = false;
    job->progress->poll_failures = 0;
}

void op_progress_init(struct op_job *job, const cJSON *status)
{
    op_progress_reset(job);
    job->progress->has_trained = job->life->reported_rounds > 0;
    /* Older operators did not record it. */
    job->progress->has_started_syncers = dl_json_bool(dl_json_member(status, "syncer"), "started",
                                                      job->life->started_ns != 0 || job->progress->has_trained);
}

/* --- telling --- */

struct op_order {
    LIST_ENTRY(op_order) all;
    struct op_controller *controller;
    struct op_transfer transfer;
    char url[URL_MAX]; /* For the log. */
};

static void order_free(struct op_order *order)
{
    op_transfer_remove(order->controller->loop, &order->transfer);
    curl_easy_cleanup(order->transfer.easy);
    LIST_REMOVE(order, all);
    free(order);
}

static void order_done(void *context, CURLcode code, int64_t now_ns)
{
    struct op_order *order = context;
    (void)now_ns;
    long status = 0;
    curl_easy_getinfo(order->transfer.easy, CURLINFO_RESPONSE_CODE, &status);
    if (code != CURLE_OK || status / 100 != 2) {
        dl_warn("order not taken url=%s status=%ld error=\"%s\"", order->url, status, curl_easy_strerror(code));
    } else {
        dl_info("order taken url=%s", order->url);
    }
    order_free(order);
}

static void send_order(struct op_controller *c, const struct op_pod *pod, const char *name, const char *argument,
                       const char *token)
{
    char url[URL_MAX + DL_ZONES_TEXT_MAX];
    struct dl_err err = {.text = "no memory"};
    struct op_order *order = calloc(1, sizeof *order);
    if (order == NULL) {
        return;
    }
    write_url("https", pod, OP_SYNCER_PORT, name, order->url);
    snprintf(url, sizeof url, "%s%s", order->url, argument);
    CURL *easy = dl_curl_new(
        &(struct dl_curl_options){.url = url, .token = token, .timeout_ms = ORDER_TIMEOUT_MS, .is_post = true});
    order->controller = c;
    order->transfer = (struct op_transfer){.easy = easy, .done = order_done, .context = order};
    LIST_INSERT_HEAD(&c->orders, order, all);
    if (easy == NULL || !dl_curl_trust(easy, token) || op_transfer_add(c->loop, &order->transfer, &err) != DL_OK) {
        dl_warn("order not sent url=%s error=\"%s\"", order->url, err.text);
        order_free(order);
    }
}

void op_progress_order(struct op_controller *c, struct op_job *job, const char *name, int64_t now_ns)
{
    char token[DL_SECRET_BYTES_MAX];
    const struct dl_credential own = {.holder = DL_HOLDER_ADMIN};
    const struct op_bucket *bucket = op_cache_bucket(c, job->uid);
    if (bucket == NULL || job->guest != NULL || now_ns < job->progress->order_due_ns ||
        !op_token_credential(c, job->uid, &own, token)) {
        return;
    }
    job->progress->order_due_ns = now_ns + ORDER_NS;
    for (uint32_t i = 0; i < bucket->count; i++) {
        if (is_reachable(bucket->pods[i], job)) {
            send_order(c, &bucket->pods[i]->pod, name, "", token);
        }
    }
}

void op_progress_tell_zones(const struct turn *t, const struct dl_zones *zones)
{
    struct op_job *job = t->job;
    char table[DL_ZONES_TEXT_MAX], token[DL_SECRET_BYTES_MAX];
    const struct dl_credential own = {.holder = DL_HOLDER_ADMIN};
    dl_zones_write(zones, table);
    uint32_t digest = dl_zones_digest(table);
    for (uint32_t i = 0; zones->count > 0 && i < t->bucket->count; i++) {
        const struct op_held_pod *held = t->bucket->pods[i];
        uint32_t *known = is_reachable(held, job) ? &job->progress->shards[held->pod.id].zones_digest : NULL;
        if (known != NULL && *known != 0 && *known != digest && op_token_credential(t->c, job->uid, &own, token)) {
            *known = 0; /* Until the next poll. */
            send_order(t->c, &held->pod, "zones?table=", table, token);
        }
    }
}

void op_progress_tell_kept(const struct turn *t, const char *ids)
{
    struct op_job *job = t->job;
    char token[DL_SECRET_BYTES_MAX];
    const struct dl_credential own = {.holder = DL_HOLDER_ADMIN};
    uint64_t digest = digest_of_kept(ids);
    for (uint32_t i = 0; t->bucket != NULL && job->guest == NULL && i < t->bucket->count; i++) {
        const struct op_held_pod *held = t->bucket->pods[i];
        uint64_t *known = is_reachable(held, job) ? &job->progress->shards[held->pod.id].kept_digest : NULL;
        if (known != NULL && *known != 0 && *known != digest && op_token_credential(t->c, job->uid, &own, token)) {
            *known = 0; /* Until the next poll. */
            send_order(t->c, &held->pod, "keep-checkpoints?ids=", ids, token);
        }
    }
}

void op_progress_announce_edit(const struct turn *t)
{
    struct op_job *job = t->job;
    char token[DL_SECRET_BYTES_MAX];
    const struct dl_credential own = {.holder = DL_HOLDER_ADMIN};
    bool is_due = job->progress->announced_edit != job->wanted.edit && job->guest == NULL && op_progress_is_heard(t);
    for (uint32_t i = 0; is_due && t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_held_pod *held = t->bucket->pods[i];
        if (is_reachable(held, job) && held->pod.id == 0 && held->pod.is_ready &&
            op_token_credential(t->c, job->uid, &own, token)) {
            job->progress->announced_edit = job->wanted.edit;
            send_order(t->c, &held->pod, "before-edit", "", token);
        }
    }
}

bool op_progress_has_lost(const struct op_job *job, const char *checkpoint)
{
    bool has_lost = false;
    for (uint32_t i = 0; i < job->wanted.shards; i++) {
        has_lost = has_lost || strcmp(job->progress->shards[i].lost_checkpoint, checkpoint) == 0;
    }
    return has_lost;
}

void op_progress_release(struct op_controller *c)
{
    struct op_order *order = LIST_FIRST(&c->orders);
    while (order != NULL) {
        struct op_order *next = LIST_NEXT(order, all);
        order_free(order);
        order = next;
    }
}
