/* Serves the live page on this machine, and asks syncers and run folders for what it shows. */
#include "operator/cli/dashboard.h"

#include <assert.h>
#include <openssl/crypto.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/page/page.h"
#include "common/text/json.h"
#include "operator/cli/download.h"
#include "operator/cli/phase.h"
#include "operator/kube/loop.h"
#include "operator/kube/serve.h"
#include "operator/run/control.h"
#include "operator/run/shards.h"

#define TOKEN_BYTES 16
#define TOKEN_TEXT (2 * TOKEN_BYTES + 1)
#define FRESH_NS DL_NS_PER_SECOND /* However many look at a job, it is asked only so often. */
#define RECENT_SECONDS 30.0       /* As far back the syncers' recent history reaches for sure. */
#define CAREFUL_HEADERS                                                                                                \
    "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\nX-Frame-Options: deny\r\n"                          \
    "Referrer-Policy: no-referrer\r\n"

struct job {
    struct op_dashboard_job source;
    char *texts[2]; /* Whole, recent; as they were told last. */
    int64_t made_ns[2];
    char *rebuilt; /* The history of a run that kept none; reconstructing it reads the whole tape. */
    /* The outcome of reading the volume of a job at rest, which takes a pod, and the job's generation then. */
    char *stored;
    struct dl_err stored_err;
    uint64_t stored_generation;
};

struct op_dashboard {
    struct op_loop *loop;
    struct op_serve *serve;
    char token[TOKEN_TEXT], address[128];
    char headers[DL_PAGE_POLICY_MAX + 256];
    uint32_t count;
    struct job jobs[OP_DASHBOARD_JOBS_MAX];
};

/* --- where the history comes from --------------------------------------------------------------------------------- */

static bool is_over(const struct op_rundir *dir)
{
    struct dl_err err;
    DL_AUTO_FREE char *text = NULL;
    return op_control_ask(dir, "status", &text, &err) == DL_ENOTFOUND;
}

static enum dl_rc rebuild(struct job *job, char **text, struct dl_err *err)
{
    enum dl_rc rc = job->rebuilt == NULL ? op_rundir_rebuild_history(&job->source.dir, &job->rebuilt, err) : DL_OK;
    if (rc != DL_OK) {
        return rc;
    }
    assert(job->rebuilt != NULL);
    *text = strdup(job->rebuilt);
    return *text != NULL ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for the history");
}

static void mark_ended(char *history)
{
    static const char unfinished[] = "\"ended\":false";
    char *ended = strstr(history, unfinished);
    if (ended != NULL) {
        memcpy(ended, "\"ended\":true ", sizeof unfinished - 1);
    }
}

/* The syncer has written it last when the run ended, or before it was killed. */
static enum dl_rc read_left(struct job *job, char **text, struct dl_err *err)
{
    const struct op_rundir *dir = &job->source.dir;
    char path[OP_PATH_MAX];
    size_t size = 0;
    op_rundir_path(dir, "state/shard-0/" OP_HISTORY_FILE, path);
    enum dl_rc rc = dl_file_read(path, DL_JSON_BYTES_MAX, text, &size, err);
    if (rc == DL_ENOTFOUND) {
        op_rundir_path(dir, OP_HISTORY_FILE, path);
        rc = dl_file_read(path, DL_JSON_BYTES_MAX, text, &size, err);
    }
    if (rc == DL_ENOTFOUND && is_over(dir)) {
        rc = rebuild(job, text, err);
    }
    if (rc == DL_ENOTFOUND) {
        return dl_err_set(err, rc, "%s has no history yet: the run has only begun", dir->path);
    }
    if (rc == DL_OK && is_over(dir)) {
        mark_ended(*text);
    }
    return rc;
}

static enum dl_rc ask_cluster(struct job *job, const char *page, char **text, struct dl_err *err)
{
    DL_AUTO_JSON cJSON *object = NULL;
    enum dl_rc rc = op_cluster_ask(job->source.cluster, page, text, err);
    if (rc == DL_OK) {
        return rc;
    }
    if (op_cluster_job(job->source.cluster, &object, err) != DL_OK || op_phase_require_home(object, err) != DL_OK ||
        !op_phase_is_at_rest(object)) {
        return err->rc;
    }
    uint64_t generation = dl_json_u64(dl_json_member(object, "status"), "observedGeneration", 1);
    if (generation != job->stored_generation) {
        struct sy_fetch_metadata found = {.wants_history = true};
        if (op_download_metadata(job->source.cluster, NULL, &found, &job->stored_err) == DL_OK) {
            mark_ended(found.history);
        }
        free(job->stored);
        job->stored = found.history;
        job->stored_generation = generation;
    }
    if (job->stored == NULL) {
        *err = job->stored_err;
        return err->rc;
    }
    *text = strdup(job->stored);
    return *text != NULL ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for the history");
}

static enum dl_rc ask(struct job *job, bool recent, char **text, struct dl_err *err)
{
    const char *path = recent ? "/history-recent" : "/history";
    if (job->source.cluster != NULL) {
        return ask_cluster(job, path + 1, text, err);
    }
    return op_shard_ask(&job->source.dir, 0, false, path, text, err) == DL_OK ? DL_OK : read_left(job, text, err);
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

/* The number behind `name` (with its `=`) in a query, or `otherwise`. */
static double argument(const char *query, const char *name, double otherwise)
{
    for (const char *at = query; at != NULL && *at != 0; at = strchr(at, '&')) {
        at += *at == '&' ? 1 : 0;
        if (strncmp(at, name, strlen(name)) == 0) {
            return strtod(at + strlen(name), NULL);
        }
    }
    return otherwise;
}

static void answer_history(struct op_dashboard *dashboard, struct dl_answer *answer)
{
    struct dl_err err = {.text = "there is no such run: see /runs"};
    double run = argument(answer->query, "run=", 0), after = argument(answer->query, "after=", 0);
    if (!(run >= 0 && run < dashboard->count)) {
        answer->status = 404;
        dl_buf_puts(&answer->body, err.text);
        return;
    }
    struct job *job = &dashboard->jobs[(uint32_t)run];
    int64_t now_ns = dl_now_ns();
    int recent = after > (double)dl_wall_ns() / 1e9 - RECENT_SECONDS ? 1 : 0;
    char *text = NULL;
    if (job->texts[recent] == NULL || now_ns - job->made_ns[recent] >= FRESH_NS) {
        if (ask(job, recent == 1, &text, &err) != DL_OK) {
            answer->status = 503;
            dl_buf_puts(&answer->body, err.text);
            return;
        }
        free(job->texts[recent]);
        job->texts[recent] = text;
        job->made_ns[recent] = now_ns;
    }
    answer->content_type = "application/json";
    dl_buf_puts(&answer->body, job->texts[recent]);
}

static void answer_runs(const struct op_dashboard *dashboard, struct dl_answer *answer)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_json_array_begin(&out, "runs");
    for (uint32_t i = 0; i < dashboard->count; i++) {
        dl_json_object_begin(&out, NULL);
        dl_json_put_u64(&out, "run", i);
        dl_json_put_text(&out, "name", dashboard->jobs[i].source.name);
        dl_json_object_end(&out);
    }
    dl_json_array_end(&out);
    dl_json_object_end(&out);
    DL_AUTO_FREE char *text = dl_json_finish(&out);
    answer->content_type = "application/json";
    dl_buf_puts(&answer->body, text != NULL ? text : "{\"runs\":[]}");
}

static bool is_allowed(const struct op_dashboard *dashboard, const struct dl_answer *answer)
{
    char given[TOKEN_TEXT + 8], wanted[TOKEN_TEXT + 8];
    dl_http_header(answer->request, "Authorization", given, sizeof given);
    snprintf(wanted, sizeof wanted, "Bearer %s", dashboard->token);
    return strlen(given) == strlen(wanted) && CRYPTO_memcmp(given, wanted, strlen(wanted)) == 0;
}

static bool on_request(void *context, const char *path, struct dl_answer *answer)
{
    struct op_dashboard *dashboard = context;
    answer->headers = dashboard->headers;
    if (strcmp(path, "/") == 0) {
        answer->content_type = DL_PAGE_TYPE;
        dl_buf_puts(&answer->body, dl_page_html);
    } else if (!is_allowed(dashboard, answer)) {
        answer->status = 401;
        dl_buf_puts(&answer->body,
                    "the bearer token is missing or wrong: open the address that `diloco dashboard` said");
    } else if (strcmp(path, "/runs") == 0) {
        answer_runs(dashboard, answer);
    } else if (strcmp(path, "/history") == 0) {
        answer_history(dashboard, answer);
    } else {
        answer->status = 404;
        dl_buf_puts(&answer->body, "nothing here; try / /runs /history");
    }
    return true;
}

/* --- start and end ------------------------------------------------------------------------------------------------ */

static enum dl_rc make_token(char out[TOKEN_TEXT], struct dl_err *err)
{
    uint8_t bytes[TOKEN_BYTES];
    if (getrandom(bytes, sizeof bytes, 0) != (ssize_t)sizeof bytes) {
        return dl_err_set(err, DL_EIO, "drawing a token for the browser");
    }
    for (size_t i = 0; i < sizeof bytes; i++) {
        snprintf(out + 2 * i, 3, "%02x", bytes[i]);
    }
    return DL_OK;
}

/* Reading a volume takes longer than a request may. The page keeps asking, so a failure is only reported. */
static void preload(struct job *job)
{
    DL_AUTO_FREE char *text = NULL;
    struct dl_err err;
    if (job->source.cluster != NULL && ask_cluster(job, "history-recent", &text, &err) != DL_OK) {
        fprintf(stderr, "warning: %s\n", err.text);
    }
}

enum dl_rc op_dashboard_new(const struct op_dashboard_job *jobs, uint32_t count, const char *address,
                            struct op_dashboard **out, struct dl_err *err)
{
    char policy[DL_PAGE_POLICY_MAX];
    struct op_dashboard *dashboard = calloc(1, sizeof *dashboard);
    if (dashboard == NULL || count > OP_DASHBOARD_JOBS_MAX) {
        free(dashboard);
        return dl_err_set(err, DL_EINVAL, "at most %d runs can be shown at once", OP_DASHBOARD_JOBS_MAX);
    }
    for (dashboard->count = 0; dashboard->count < count; dashboard->count++) {
        dashboard->jobs[dashboard->count].source = jobs[dashboard->count];
        preload(&dashboard->jobs[dashboard->count]);
    }
    enum dl_rc rc = make_token(dashboard->token, err);
    rc = rc == DL_OK ? dl_page_policy(dl_page_html, policy, err) : rc;
    rc = rc == DL_OK ? op_loop_new(&dashboard->loop, err) : rc;
    rc = rc == DL_OK ? op_serve_new(dashboard->loop, address, on_request, dashboard, &dashboard->serve, err) : rc;
    if (rc != DL_OK) {
        op_dashboard_free(dashboard);
        return rc;
    }
    snprintf(dashboard->headers, sizeof dashboard->headers, CAREFUL_HEADERS "Content-Security-Policy: %s\r\n", policy);
    if (address[0] == ':' || strncmp(address, "0.0.0.0:", strlen("0.0.0.0:")) == 0) {
        address = "127.0.0.1:"; /* Not every browser opens the wildcard address. */
    }
    snprintf(dashboard->address, sizeof dashboard->address, "http://%.*s:%u/#token=%s",
             (int)(strrchr(address, ':') - address), address, op_serve_port(dashboard->serve), dashboard->token);
    *out = dashboard;
    return DL_OK;
}

void op_dashboard_free(struct op_dashboard *dashboard)
{
    if (dashboard == NULL) {
        return;
    }
    op_serve_free(dashboard->serve);
    op_loop_free(dashboard->loop);
    for (uint32_t i = 0; i < dashboard->count; i++) {
        free(dashboard->jobs[i].texts[0]);
        free(dashboard->jobs[i].texts[1]);
        free(dashboard->jobs[i].rebuilt);
        free(dashboard->jobs[i].stored);
    }
    free(dashboard);
}

const char *op_dashboard_address(const struct op_dashboard *dashboard)
{
    return dashboard->address;
}

void op_dashboard_turn(struct op_dashboard *dashboard, int milliseconds)
{
    op_loop_turn(dashboard->loop, milliseconds);
}
