/* Reads a job in a cluster: its object, and its syncers' pages through the API server. */
#include "cli/cluster/cluster.h"

#include <assert.h>
#include <openssl/crypto.h>
#include <openssl/evp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/text/json.h"
#include "common/text/quote.h"
#include "operator/controller/options.h"
#include "operator/kube/api.h"
#include "operator/kube/events.h"
#include "operator/reconcile/poll.h"
#include "operator/render/objects.h"

#define ANSWER_MS 5000
#define WAIT_NS (15 * DL_NS_PER_SECOND)
#define START_NS (300 * DL_NS_PER_SECOND)
#define START_POLL_US 500000
#define FOLLOW_MS 300000  /* A dead connection is noticed no later. */
#define ORDER_SECONDS 300 /* Clocks may differ by so much. */

/* How a port of the job's pods has been reached so far. */
enum route { ROUTE_UNKNOWN, ROUTE_PROXY, ROUTE_FORWARD };

struct op_cluster {
    struct op_loop *loop;
    struct op_client *client;
    char namespace[DL_SPEC_NAME_MAX], job[DL_SPEC_NAME_MAX];
    char uid[OP_POD_UID_MAX];     /* The job's, once it was read. */
    struct op_recorder *recorder; /* NULL until something is noted. */
    enum route health_route, export_route;
};

struct answer {
    bool is_there;
    bool is_from_pod;
    enum dl_rc rc;
    struct dl_err err;
    char *text; /* Owned. */
    size_t size;
};

const char *op_cluster_job_name(const char *text)
{
    static const char *const kinds[] = {"ddj/", "decoupleddilocojob/", "decoupleddilocojobs/",
                                        "decoupleddilocojob.diloco.dev/"};
    for (size_t i = 0; text != NULL && i < DL_COUNT_OF(kinds); i++) {
        size_t length = strlen(kinds[i]);
        if (strncmp(text, kinds[i], length) == 0 && text[length] != 0) {
            return text + length;
        }
    }
    return NULL;
}

void op_cluster_place_print(const struct op_cluster_place *place, FILE *out)
{
    const char *const options[][2] = {
        {"-n", place->namespace}, {"--context", place->context}, {"--kubeconfig", place->kubeconfig}};
    for (size_t i = 0; i < DL_COUNT_OF(options); i++) {
        if (options[i][1] != NULL) {
            fprintf(out, " %s %s", options[i][0], DL_SHELL_WORD(options[i][1]));
        }
    }
}

enum dl_rc op_cluster_open(const struct op_config *config, const char *namespace, const char *job,
                           struct op_cluster **out, struct dl_err *err)
{
    struct op_cluster *cluster = calloc(1, sizeof *cluster);
    if (cluster == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory");
    }
    const struct op_client_options options = {.user_agent = "kubectl-diloco"};
    snprintf(cluster->job, sizeof cluster->job, "%s", job);
    enum dl_rc rc = op_loop_new(&cluster->loop, err);
    rc = rc == DL_OK ? op_client_new(cluster->loop, config, &options, &cluster->client, err) : rc;
    if (rc != DL_OK) {
        op_cluster_close(cluster);
        return rc;
    }
    snprintf(cluster->namespace, sizeof cluster->namespace, "%s",
             namespace != NULL ? namespace : op_client_namespace(cluster->client));
    *out = cluster;
    return DL_OK;
}

enum dl_rc op_cluster_open_at(const struct op_cluster_place *place, const char *job, struct op_cluster **out,
                              struct dl_err *err)
{
    struct op_config config;
    enum dl_rc rc = op_config_load(place->kubeconfig, place->context, &config, err);
    if (rc == DL_OK) {
        rc = op_cluster_open(&config, place->namespace, job, out, err);
        op_config_release(&config);
    }
    return rc;
}

void op_cluster_close(struct op_cluster *cluster)
{
    if (cluster != NULL) {
        op_recorder_free(cluster->recorder);
        op_client_free(cluster->client);
        op_loop_free(cluster->loop);
        free(cluster);
    }
}

void op_cluster_select(struct op_cluster *cluster, const char *job)
{
    snprintf(cluster->job, sizeof cluster->job, "%s", job);
    cluster->uid[0] = 0;
    cluster->health_route = cluster->export_route = ROUTE_UNKNOWN;
}

const char *op_cluster_namespace(const struct op_cluster *cluster)
{
    return cluster->namespace;
}

/* --- asking --- */

static void on_answer(void *context, const struct op_result *result)
{
    struct answer *answer = context;
    answer->is_there = true;
    answer->is_from_pod = op_result_is_from_pod(result);
    answer->rc = result->rc;
    answer->err = result->err;
    if (result->rc == DL_OK) {
        answer->text = malloc(result->size + 1); /* The body may be binary, and is zero-terminated. */
        if (answer->text != NULL) {
            memcpy(answer->text, result->body, result->size + 1);
        }
        answer->size = result->size;
        answer->rc = answer->text != NULL ? DL_OK : DL_ENOMEM;
    }
}

/* Waits until all requests are answered, and cancels those in `ids` that are not by the end of the bound. */
static void wait_for(struct op_cluster *cluster, struct answer *answers, const uint64_t *ids, uint32_t count)
{
    int64_t until_ns = dl_now_ns() + WAIT_NS;
    for (uint32_t i = 0; i < count; i++) {
        while (!answers[i].is_there && dl_now_ns() < until_ns) {
            op_loop_turn(cluster->loop, 50);
        }
        if (!answers[i].is_there) {
            op_client_cancel(cluster->client, ids[i]);
            answers[i].is_there = true;
            answers[i].rc =
                dl_err_set(&answers[i].err, DL_ETIMEOUT, "no answer from %s", op_client_server(cluster->client));
        }
    }
}

/* Waits for the answer to a request that was sent, or could not be (`sent`). */
static enum dl_rc settle(struct op_cluster *cluster, enum dl_rc sent, struct answer *answer, const uint64_t *id,
                         struct dl_err *err)
{
    if (sent != DL_OK) {
        return sent;
    }
    wait_for(cluster, answer, id, 1);
    if (answer->rc != DL_OK) {
        *err = answer->err;
    }
    return answer->rc;
}

enum dl_rc op_cluster_get_text(struct op_cluster *cluster, const struct op_resource *resource, const char *name,
                               char **out, struct dl_err *err)
{
    struct answer answer = {.rc = DL_AGAIN};
    uint64_t id = 0;
    struct op_ref ref = {.resource = resource, .namespace = cluster->namespace, .name = name};
    struct op_reply_to to = {.done = on_answer, .context = &answer, .id = &id};
    enum dl_rc rc = settle(cluster, op_api_get(cluster->client, &ref, to, err), &answer, &id, err);
    if (rc == DL_OK) {
        *out = answer.text;
    }
    return rc;
}

enum dl_rc op_cluster_get(struct op_cluster *cluster, const struct op_resource *resource, const char *name, cJSON **out,
                          struct dl_err *err)
{
    char *text = NULL;
    enum dl_rc rc = op_cluster_get_text(cluster, resource, name, &text, err);
    if (rc == DL_OK) {
        rc = dl_json_parse(text, strlen(text), out, err);
        OPENSSL_cleanse(text, strlen(text)); /* It may have been a Secret. */
    }
    free(text);
    return rc;
}

enum dl_rc op_cluster_job(struct op_cluster *cluster, struct op_job_object *out, struct dl_err *err)
{
    char *text = NULL;
    enum dl_rc rc = op_cluster_get_text(cluster, &op_res_jobs, cluster->job, &text, err);
    rc = op_job_object_parse(text, out, err) == DL_OK ? rc : err->rc;
    if (rc == DL_OK) {
        snprintf(cluster->uid, sizeof cluster->uid, "%s", out->uid);
    }
    return rc != DL_ENOTFOUND
               ? rc
               : dl_err_set(err, rc,
                            "there is no job %s in namespace %s (kubectl get ddj -A; -n names another namespace)",
                            cluster->job, cluster->namespace);
}

enum dl_rc op_cluster_patch_job(struct op_cluster *cluster, const char *patch, struct dl_err *err)
{
    struct answer answer = {.rc = DL_AGAIN};
    uint64_t id = 0;
    struct op_ref ref = {.resource = &op_res_jobs, .namespace = cluster->namespace, .name = cluster->job};
    struct op_reply_to to = {.done = on_answer, .context = &answer, .id = &id};
    enum dl_rc rc = settle(cluster, op_api_merge_patch(cluster->client, &ref, patch, to, err), &answer, &id, err);
    free(answer.text);
    return rc;
}

enum dl_rc op_cluster_secret(struct op_cluster *cluster, char out[DL_SECRET_BYTES_MAX], struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    cJSON *secret = NULL;
    char name[OP_CHILD_NAME_MAX];
    unsigned char plain[DL_SECRET_BYTES_MAX + 3];
    enum dl_rc rc = op_cluster_job(cluster, &job, err);
    if (rc != DL_OK) {
        return rc;
    }
    op_owned_name(OP_OWNED_TOKEN, cluster->job, job.uid, name);
    rc = op_job_require_home(&job, err);
    rc = rc == DL_OK ? op_cluster_get(cluster, &op_res_secrets, name, &secret, err) : rc;
    if (rc != DL_OK) {
        return rc == DL_ENOTFOUND
                   ? dl_err_set(err, rc, "job %s has no secret yet: it has never run, or no operator is running",
                                cluster->job)
                   : rc;
    }
    const char *coded = dl_json_text(cJSON_GetObjectItemCaseSensitive(secret, "data"), "token", "");
    size_t size = strlen(coded), filling = size - strcspn(coded, "=");
    int decoded =
        size > 0 && size / 4 * 3 < sizeof plain ? EVP_DecodeBlock(plain, (const unsigned char *)coded, (int)size) : -1;
    if (decoded <= (int)filling || (size_t)decoded - filling >= DL_SECRET_BYTES_MAX) {
        rc = dl_err_set(err, DL_EINVAL, "Secret %s holds no token", name);
    } else {
        memcpy(out, plain, (size_t)decoded - filling);
        out[(size_t)decoded - filling] = 0;
    }
    OPENSSL_cleanse(plain, sizeof plain);
    cJSON_Delete(secret);
    return rc;
}

/* --- pages of pods --- */

struct question {
    const char *pod; /* NULL: the syncers from `first_shard` on. */
    uint32_t first_shard, count;
    uint16_t port;
    const char *page;
    const char *const *pages; /* In place of `page`: one for each request. */
    int64_t timeout_ms;
    bool is_once; /* It has an effect, so it is not sent the other way when its fate is unknown. */
};

/* Asks, by one route, all pods whose answer is not there yet. */
static void ask_by(struct op_cluster *cluster, enum route route, const struct question *question,
                   struct answer *answers)
{
    uint64_t ids[DL_SPEC_SHARDS_MAX] = {0};
    for (uint32_t i = 0; i < question->count; i++) {
        char syncer[OP_CHILD_NAME_MAX];
        struct answer *answer = &answers[i];
        struct op_reply_to to = {.done = on_answer, .context = answer, .id = &ids[i]};
        if (!answer->is_there) {
            snprintf(syncer, sizeof syncer, "%s-syncer-%u", cluster->job, question->first_shard + i);
            answer->rc = (route == ROUTE_FORWARD ? op_api_pod_forward : op_api_pod_proxy)(
                cluster->client, cluster->namespace, question->pod != NULL ? question->pod : syncer, question->port,
                question->pages != NULL ? question->pages[i] : question->page, question->timeout_ms, to, &answer->err);
            answer->is_there = answer->rc != DL_OK;
        }
    }
    wait_for(cluster, answers, ids, question->count);
}

/* A firewall in front of the nodes looks like this, and so does a role without pods/proxy. */
static bool may_be_blocked(const struct answer *answer)
{
    return !answer->is_from_pod && (answer->rc == DL_ENET || answer->rc == DL_ETIMEOUT || answer->rc == DL_EDENIED);
}

/* A denial says less than a failure of the other route, which may pass. */
static void explain_both(const struct question *question, struct answer *proxied, const struct answer *forwarded)
{
    const struct dl_err first = proxied->err;
    if (forwarded->rc == DL_EDENIED && proxied->rc != DL_EDENIED) {
        dl_err_set(&proxied->err, proxied->rc,
                   "%.250s. If a firewall is the cause, open port %u to the API server, or grant get and create on "
                   "pods/portforward",
                   first.text, question->port);
    } else {
        proxied->rc = proxied->rc == DL_EDENIED && may_be_blocked(forwarded) ? forwarded->rc : proxied->rc;
        dl_err_set(&proxied->err, proxied->rc, "%.220s; and %.250s", first.text, forwarded->err.text);
    }
}

/* pods/proxy comes first, because it keeps its connection. Port forwarding is tried where that fails, and becomes the
 * only route if the proxy has never worked. */
static void ask_pods(struct op_cluster *cluster, const struct question *question, struct answer *answers)
{
    enum route *route = question->port == OP_EXPORT_PORT ? &cluster->export_route : &cluster->health_route;
    ask_by(cluster, *route, question, answers);
    if (*route == ROUTE_FORWARD || question->is_once) {
        return;
    }
    struct answer forwarded[DL_SPEC_SHARDS_MAX];
    for (uint32_t i = 0; i < question->count; i++) {
        *route = answers[i].is_from_pod ? ROUTE_PROXY : *route;
        forwarded[i] = (struct answer){.is_there = !may_be_blocked(&answers[i])};
    }
    ask_by(cluster, ROUTE_FORWARD, question, forwarded);
    for (uint32_t i = 0; i < question->count; i++) {
        if (forwarded[i].is_from_pod) {
            answers[i] = forwarded[i];
            *route = *route == ROUTE_UNKNOWN ? ROUTE_FORWARD : *route;
        } else if (may_be_blocked(&answers[i])) {
            explain_both(question, &answers[i], &forwarded[i]);
        }
    }
}

static struct question to_syncers(uint32_t first_shard, uint32_t count, const char *page)
{
    return (struct question){
        .first_shard = first_shard, .count = count, .port = OP_HEALTH_PORT, .page = page, .timeout_ms = ANSWER_MS};
}

static void ask_shards(struct op_cluster *cluster, uint32_t shards, const char *page, struct answer *answers)
{
    const struct question question = to_syncers(0, shards, page);
    ask_pods(cluster, &question, answers);
}

/* DL_OK: the job's syncers should be up, now or soon. */
static enum dl_rc expect_syncers(struct op_cluster *cluster, struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    enum dl_rc rc = op_cluster_job(cluster, &job, err);
    return rc == DL_OK ? op_job_require_syncers(&job, err) : rc;
}

/* Replaces the API server's error for a pod that is missing or shutting down with what the job's status says. */
static enum dl_rc explain_silence(struct op_cluster *cluster, uint32_t shard, const struct answer *answer,
                                  struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    bool is_absent = answer->rc == DL_ENOTFOUND || answer->rc == DL_EINVAL;
    enum dl_rc rc = answer->is_from_pod || answer->rc == DL_EDENIED ? DL_AGAIN : op_cluster_job(cluster, &job, err);
    if (rc != DL_ENOTFOUND && (rc != DL_OK || !(is_absent || job.is_at_rest || job.phase == OP_JOB_FINISHING))) {
        *err = answer->err;
        return dl_err_wrap(err, "syncer %u of job %s", shard, cluster->job);
    }
    rc = rc == DL_OK ? op_job_require_syncers(&job, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    return dl_err_set(
        err, DL_EINVAL,
        "syncer %u of job %s is not running (%s: %.200s); try again later, or see `kubectl describe ddj %s`", shard,
        cluster->job, job.phase_name, dl_json_text(job.status, "message", "no operator has taken it"), cluster->job);
}

static enum dl_rc ask_syncer(struct op_cluster *cluster, struct question question, char **text, struct dl_err *err)
{
    struct answer answer = {.rc = DL_AGAIN};
    ask_pods(cluster, &question, &answer);
    if (answer.rc == DL_ENOTFOUND && answer.is_from_pod) {
        return dl_err_set(err, DL_EUNSUPPORTED, "the image of syncer %u of job %s is too old for this command",
                          question.first_shard, cluster->job);
    }
    if (answer.rc != DL_OK) {
        return explain_silence(cluster, question.first_shard, &answer, err);
    }
    *text = answer.text;
    return DL_OK;
}

enum dl_rc op_cluster_ask(struct op_cluster *cluster, uint32_t shard, const char *page, char **text, struct dl_err *err)
{
    return ask_syncer(cluster, to_syncers(shard, 1, page), text, err);
}

enum dl_rc op_cluster_await_shard(struct op_cluster *cluster, uint32_t shard, const char *page, char **text,
                                  struct dl_err *err)
{
    const struct question question = to_syncers(shard, 1, page);
    int64_t until_ns = dl_now_ns() + START_NS;
    for (bool has_told = false;; has_told = true) {
        enum dl_rc rc = ask_syncer(cluster, question, text, err);
        if (rc == DL_OK || rc == DL_EDENIED || rc == DL_EUNSUPPORTED || dl_now_ns() > until_ns) {
            return rc;
        }
        const struct dl_err unheard = *err;
        if (expect_syncers(cluster, err) != DL_OK) {
            return err->rc;
        }
        if (!has_told) {
            fprintf(stderr, "waiting for the syncers: %s\n", unheard.text);
        }
        usleep(START_POLL_US);
    }
}

enum dl_rc op_cluster_download(struct op_cluster *cluster, const char *pod, const char *const *pages,
                               struct dl_buf *bodies, uint32_t count, struct dl_err *err)
{
    assert(count <= DL_SPEC_SHARDS_MAX);
    struct answer answers[DL_SPEC_SHARDS_MAX] = {{0}};
    const struct question question = {
        .pod = pod, .count = count, .port = OP_EXPORT_PORT, .pages = pages, .timeout_ms = WAIT_NS / DL_NS_PER_MS};
    ask_pods(cluster, &question, answers);
    enum dl_rc rc = DL_OK;
    for (uint32_t i = 0; i < count; i++) {
        if (answers[i].rc == DL_OK) {
            dl_buf_append(&bodies[i], answers[i].text, answers[i].size);
        } else if (rc == DL_OK) {
            rc = answers[i].rc;
            *err = answers[i].err;
        }
        free(answers[i].text);
    }
    return rc;
}

enum dl_rc op_cluster_try_download(struct op_cluster *cluster, struct dl_err *err)
{
    struct answer answer = {.rc = DL_AGAIN};
    const struct question question = {.count = 1, .port = OP_EXPORT_PORT, .page = "healthz", .timeout_ms = ANSWER_MS};
    ask_pods(cluster, &question, &answer); /* Its refusal shows that it was reached. */
    free(answer.text);
    *err = answer.err;
    return answer.is_from_pod ? DL_OK : answer.rc;
}

enum dl_rc op_cluster_ban(struct op_cluster *cluster, bool is_evaluator, uint32_t id, struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    char secret[DL_SECRET_BYTES_MAX], order[DL_BAN_BYTES], page[DL_BAN_BYTES + 16];
    struct answer answers[DL_SPEC_SHARDS_MAX] = {{0}};
    enum dl_rc rc = op_cluster_job(cluster, &job, err);
    rc = rc == DL_OK ? op_cluster_secret(cluster, secret, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    const struct dl_ban ban = {
        .is_evaluator = is_evaluator, .id = id, .expires = (uint64_t)(dl_wall_ns() / DL_NS_PER_SECOND) + ORDER_SECONDS};
    dl_ban_make(secret, &ban, order);
    OPENSSL_cleanse(secret, sizeof secret);
    snprintf(page, sizeof page, "ban?order=%s", order);
    ask_shards(cluster, job.shards, page, answers);
    for (uint32_t i = 0; i < job.shards; i++) {
        if (answers[i].rc != DL_OK && rc == DL_OK) {
            explain_silence(cluster, i, &answers[i], err);
            rc = dl_err_wrap(err, "the ban is incomplete");
        }
        free(answers[i].text);
    }
    return rc;
}

enum dl_rc op_cluster_command(struct op_cluster *cluster, uint32_t shard, struct dl_command command, char **response,
                              struct dl_err *err)
{
    char secret[DL_SECRET_BYTES_MAX], order[DL_COMMAND_BYTES], page[DL_COMMAND_BYTES + 32];
    DL_AUTO_FREE char *text = NULL;
    enum dl_rc rc = op_cluster_secret(cluster, secret, err);
    if (rc != DL_OK) {
        return rc;
    }
    command.expires = dl_credential_now() + ORDER_SECONDS;
    bool is_signed = dl_command_sign(secret, &command, order);
    OPENSSL_cleanse(secret, sizeof secret);
    if (!is_signed) {
        return dl_err_set(err, DL_EINVAL, "a name has only the characters A-Z a-z 0-9 . _ -");
    }
    snprintf(page, sizeof page, DL_COMMAND_PAGE "?order=%s", order);
    DL_AUTO_FREE char *health = NULL;
    struct question question = to_syncers(shard, 1, page);
    question.is_once = true; /* So a harmless request finds the route first. */
    rc = cluster->health_route == ROUTE_UNKNOWN ? op_cluster_ask(cluster, shard, "healthz", &health, err) : DL_OK;
    rc = rc == DL_OK ? ask_syncer(cluster, question, &text, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    assert(text != NULL);
    char *body = NULL;
    unsigned long status = strtoul(text, &body, 10);
    body += strspn(body, " ");
    if (status / 100 != 2) {
        return dl_err_set(err, DL_EINVAL, "shard %u says: %.*s", shard, (int)strcspn(body, "\n"), body);
    }
    memmove(text, body, strlen(body) + 1);
    *response = dl_take(text);
    return DL_OK;
}

/* --- what it means --- */

/* Fills the view from the status that the operator wrote last. `why` says why the syncers did not answer; it is shown
 * for a job whose syncers should run. */
static enum dl_rc view_of_object(const struct op_job_object *job, const char *why, struct op_view *view,
                                 struct dl_err *err)
{
    const cJSON *status = job->status;
    const cJSON *syncer = cJSON_GetObjectItemCaseSensitive(status, "syncer");
    const cJSON *learners = cJSON_GetObjectItemCaseSensitive(status, "learners");
    struct dl_job_status said;
    dl_status_init(&said);
    said.round = dl_json_u64(syncer, "round", 0);
    said.step = dl_json_u64(syncer, "step", 0);
    said.tokens = dl_json_u64(syncer, "tokens", 0);
    said.learners_wanted = dl_json_u32(learners, "desired", 0);
    const char *loss = dl_json_text(syncer, "loss", "");
    said.loss = loss[0] != 0 ? strtod(loss, NULL) : said.loss;
    enum dl_rc rc = op_view_from_status(view, &said, err);
    dl_status_release(&said);
    if (rc != DL_OK) {
        return rc;
    }
    bool is_silent = !job->is_at_rest;
    view->is_over = job->is_over;
    snprintf(view->phase, sizeof view->phase, "%s", job->phase_name);
    snprintf(view->message, sizeof view->message, "%s%s%.120s", dl_json_text(status, "message", ""),
             is_silent ? "; no syncer answers: " : "", is_silent ? why : "");
    return DL_OK;
}

/* Syncers do not know why they are told to end, and a job can still fail after they have. */
static void take_phase(const struct op_job_object *job, struct op_view *view)
{
    view->is_over = job->is_over;
    if (job->phase != OP_JOB_PENDING && job->phase != OP_JOB_RUNNING) {
        snprintf(view->phase, sizeof view->phase, "%s", job->phase_name);
        snprintf(view->message, sizeof view->message, "%s", dl_json_text(job->status, "message", ""));
    }
}

static enum dl_rc combine(const struct answer *answers, uint32_t shards, struct dl_job_status *out, struct dl_err *err)
{
    struct op_poll *poll = op_poll_new(shards);
    if (poll == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory");
    }
    for (uint32_t i = 0; i < shards; i++) {
        if (answers[i].rc == DL_OK) { /* A shard that cannot be understood counts as not heard. */
            (void)!op_poll_take(poll, i, answers[i].text, answers[i].size, 0, err);
        }
    }
    enum dl_rc rc = op_poll_combine(poll, out, err);
    op_poll_free(poll);
    return rc;
}

enum dl_rc op_cluster_read(struct op_cluster *cluster, struct op_view *view, struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    enum dl_rc rc = op_cluster_job(cluster, &job, err);
    if (rc != DL_OK) {
        return rc;
    }
    struct answer answers[DL_SPEC_SHARDS_MAX] = {{0}};
    struct dl_job_status combined;
    dl_status_init(&combined);
    ask_shards(cluster, job.shards, "status", answers);
    rc = combine(answers, job.shards, &combined, err);
    if (rc == DL_OK && combined.shards_heard > 0) {
        rc = op_view_from_status(view, &combined, err);
        take_phase(&job, view);
    } else if (rc == DL_OK) {
        rc = view_of_object(
            &job, answers[0].rc == DL_ENOTFOUND || answers[0].rc == DL_EINVAL ? "none is running" : answers[0].err.text,
            view, err);
    }
    snprintf(view->job, sizeof view->job, "%s", cluster->job);
    op_outcome_of_status(job.status, &view->outcome);
    op_outcome_take_status(&view->outcome, &combined, 0); /* The operator writes only every few seconds. */
    for (uint32_t i = 0; i < job.shards; i++) {
        free(answers[i].text);
    }
    dl_status_release(&combined);
    return rc;
}

/* --- pods --- */

enum dl_rc op_cluster_list(struct op_cluster *cluster, const struct op_resource *resource, char **text,
                           struct dl_err *err)
{
    struct answer answer = {.rc = DL_AGAIN};
    struct op_path path;
    char selector[DL_SPEC_NAME_MAX + 32];
    uint64_t id = 0;
    struct op_request request = {.method = "GET", .done = on_answer, .context = &answer};
    snprintf(selector, sizeof selector, OP_LABEL_JOB "=%s", cluster->job);
    op_path_init(&path);
    op_path_collection(&path, resource, cluster->namespace);
    op_path_query(&path, "labelSelector", resource == &op_res_pods ? selector : NULL);
    enum dl_rc rc = op_path_text(&path, &request.path, err);
    rc = rc == DL_OK ? op_client_send(cluster->client, &request, &id, err) : rc;
    op_path_release(&path);
    rc = settle(cluster, rc, &answer, &id, err);
    *text = answer.text;
    return rc;
}

enum dl_rc op_cluster_pods(struct op_cluster *cluster, struct op_cluster_pod **out, uint32_t *count, struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    cJSON *tree = NULL;
    *out = NULL;
    *count = 0;
    enum dl_rc rc = op_cluster_list(cluster, &op_res_pods, &text, err);
    rc = rc == DL_OK ? dl_json_parse(text, strlen(text), &tree, err) : rc;
    const cJSON *items = cJSON_GetObjectItemCaseSensitive(tree, "items"), *item;
    int size = cJSON_GetArraySize(items);
    if (rc == DL_OK && size > 0) {
        *out = calloc((size_t)size, sizeof **out);
        rc = *out != NULL ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for %d pods", size);
    }
    cJSON_ArrayForEach(item, items)
    {
        struct op_cluster_pod *pod = rc == DL_OK ? &(*out)[*count] : NULL;
        if (pod != NULL && op_pod_read(item, &pod->pod) && strcmp(pod->pod.job_uid, cluster->uid) == 0) {
            const cJSON *metadata = cJSON_GetObjectItemCaseSensitive(item, "metadata");
            snprintf(pod->name, sizeof pod->name, "%s", dl_json_text(metadata, "name", ""));
            (*count)++;
        }
    }
    cJSON_Delete(tree);
    return rc;
}

static enum dl_rc delete_object(struct op_cluster *cluster, const struct op_resource *resource, const char *name,
                                const struct op_delete_options *options, struct dl_err *err)
{
    struct answer answer = {.rc = DL_AGAIN};
    uint64_t id = 0;
    const struct op_ref ref = {.resource = resource, .namespace = cluster->namespace, .name = name};
    struct op_reply_to to = {.done = on_answer, .context = &answer, .id = &id};
    enum dl_rc rc = settle(cluster, op_api_delete(cluster->client, &ref, options, to, err), &answer, &id, err);
    free(answer.text);
    return rc;
}

enum dl_rc op_cluster_delete_at_once(struct op_cluster *cluster, const char *pod, struct dl_err *err)
{
    return delete_object(cluster, &op_res_pods, pod, &(struct op_delete_options){.grace_seconds = 0}, err);
}

enum dl_rc op_cluster_delete_pod(struct op_cluster *cluster, const struct op_cluster_pod *pod, struct dl_err *err)
{
    return delete_object(cluster, &op_res_pods, pod->name,
                         &(struct op_delete_options){.uid = pod->pod.uid, .grace_seconds = 0}, err);
}

enum dl_rc op_cluster_delete(struct op_cluster *cluster, const struct op_resource *resource, const char *name,
                             struct dl_err *err)
{
    return delete_object(cluster, resource, name, NULL, err);
}

enum dl_rc op_cluster_delete_job(struct op_cluster *cluster, const char *uid, struct dl_err *err)
{
    return delete_object(cluster, &op_res_jobs, cluster->job,
                         &(struct op_delete_options){.uid = uid, .grace_seconds = -1}, err);
}

enum dl_rc op_cluster_create(struct op_cluster *cluster, const struct op_resource *resource, const char *name,
                             const char *text, char uid[OP_POD_UID_MAX], struct dl_err *err)
{
    struct answer answer = {.rc = DL_AGAIN};
    uint64_t id = 0;
    const struct op_ref ref = {.resource = resource, .namespace = cluster->namespace, .name = name};
    struct op_reply_to to = {.done = on_answer, .context = &answer, .id = &id};
    enum dl_rc rc = settle(cluster, op_api_create(cluster->client, &ref, text, to, err), &answer, &id, err);
    if (rc == DL_OK && uid != NULL) {
        DL_AUTO_JSON cJSON *created = cJSON_Parse(answer.text);
        snprintf(uid, OP_POD_UID_MAX, "%s", dl_json_text(dl_json_member(created, "metadata"), "uid", ""));
    }
    free(answer.text);
    return rc;
}

enum dl_rc op_cluster_log(struct op_cluster *cluster, const char *pod, const char *container, char **text,
                          struct dl_err *err)
{
    struct answer answer = {.rc = DL_AGAIN};
    struct op_path path;
    uint64_t id = 0;
    struct op_request request = {.method = "GET", .done = on_answer, .context = &answer};
    op_path_init(&path);
    op_path_object(&path, &op_res_pods, cluster->namespace, pod);
    op_path_segment(&path, "log");
    op_path_query(&path, "container", container);
    enum dl_rc rc = op_path_text(&path, &request.path, err);
    rc = rc == DL_OK ? op_client_send(cluster->client, &request, &id, err) : rc;
    op_path_release(&path);
    rc = settle(cluster, rc, &answer, &id, err);
    if (rc == DL_OK) {
        *text = answer.text;
    }
    return rc;
}

static bool on_log(void *context, const char *bytes, size_t size)
{
    const struct op_log_query *query = &((const struct op_log_request *)context)->query;
    return query->write(query->context, bytes, size);
}

static void on_log_end(void *context, const struct op_result *result)
{
    struct op_log_request *log = context;
    log->is_open = false;
    log->rc = result->rc;
    log->err = result->err;
}

enum dl_rc op_cluster_start_log(struct op_cluster *cluster, const struct op_log_query *query,
                                struct op_log_request *log, struct dl_err *err)
{
    *log = (struct op_log_request){.query = *query};
    struct op_request request = {.method = "GET",
                                 .timeout_ms = query->lines > 0 ? ANSWER_MS : FOLLOW_MS,
                                 .done = on_log_end,
                                 .stream = on_log,
                                 .context = log};
    struct op_path path;
    char lines[16];
    snprintf(lines, sizeof lines, "%u", query->lines);
    op_path_init(&path);
    op_path_object(&path, &op_res_pods, cluster->namespace, query->pod);
    op_path_segment(&path, "log");
    op_path_query(&path, "container", op_kind_name(OP_LEARNER));
    op_path_query(&path, "tailLines", query->lines > 0 ? lines : NULL);
    op_path_query(&path, "previous", query->is_previous ? "true" : NULL);
    op_path_query(&path, "follow", query->follows ? "true" : NULL);
    op_path_query(&path, "timestamps", query->since != NULL ? "true" : NULL);
    op_path_query(&path, "sinceTime", query->since);
    enum dl_rc rc = op_path_text(&path, &request.path, err);
    rc = rc == DL_OK ? op_client_send(cluster->client, &request, &log->id, err) : rc;
    op_path_release(&path);
    log->is_open = rc == DL_OK;
    log->rc = rc;
    return rc;
}

void op_cluster_cancel_log(struct op_cluster *cluster, struct op_log_request *request)
{
    op_client_cancel(cluster->client, request->id);
    request->is_open = false;
}

void op_cluster_turn(struct op_cluster *cluster, int wait_ms)
{
    op_loop_turn(cluster->loop, wait_ms);
}

enum dl_rc op_cluster_learner_log(struct op_cluster *cluster, const struct op_log_query *query, struct dl_err *err)
{
    struct op_log_request log;
    enum dl_rc rc = op_cluster_start_log(cluster, query, &log, err);
    while (log.is_open) { /* The request's timeout bounds this. */
        op_cluster_turn(cluster, OP_LOOP_WAIT_MAX_MS);
    }
    if (rc == DL_OK && log.rc != DL_OK) {
        *err = log.err;
    }
    return log.rc;
}

void op_cluster_note(struct op_cluster *cluster, const char *text)
{
    struct dl_err err;
    if (cluster->recorder == NULL &&
        op_recorder_new(cluster->client, "diloco.dev/chaos", cluster->job, &cluster->recorder, &err) != DL_OK) {
        return;
    }
    const struct op_subject job = {.api_version = "diloco.dev/v1alpha1",
                                   .kind = "DecoupledDiLoCoJob",
                                   .namespace = cluster->namespace,
                                   .name = cluster->job,
                                   .uid = cluster->uid};
    op_record(cluster->recorder, &job, "Normal", "Chaos", "Disturb", "%s", text);
}
