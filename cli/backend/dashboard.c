/* Serves the dashboard on this machine, and asks syncers and run folders for what it shows. */
#include "cli/backend/dashboard.h"

#include <openssl/crypto.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/outcome_file.h"
#include "common/page/page.h"
#include "common/text/json.h"
#include "operator/kube/loop.h"
#include "operator/kube/serve.h"

#define TOKEN_BYTES 16
#define TOKEN_TEXT (2 * TOKEN_BYTES + 1)
#define FRESH_NS DL_NS_PER_SECOND        /* However many look at a job, it is asked only so often. */
#define SITES_NS (10 * DL_NS_PER_SECOND) /* All shards are asked for these. */
#define RECENT_SECONDS 30.0              /* As far back the syncers' recent history reaches for sure. */
#define CAREFUL_HEADERS                                                                                                \
    "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\nX-Frame-Options: deny\r\n"                          \
    "Referrer-Policy: no-referrer\r\n"

struct job {
    struct op_target *target;
    char *texts[2]; /* Whole, recent; as they were told last. */
    int64_t made_ns[2];
    char *sites; /* A JSON object with the sums over all shards; NULL: there are none. */
    int64_t sites_ns;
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

static void mark_ended(char *history)
{
    static const char unfinished[] = "\"ended\":false";
    char *ended = strstr(history, unfinished);
    if (ended != NULL) {
        memcpy(ended, "\"ended\":true ", sizeof unfinished - 1);
    }
}

/* Returns NULL if the outcome cannot be read. */
static char *ask_outcome(struct op_target *target, bool *is_at_rest, struct dl_err *err)
{
    struct op_outcome outcome = {0};
    char *text = target->ops->outcome(target, &outcome, err) == DL_OK ? op_outcome_to_json(&outcome) : NULL;
    *is_at_rest = outcome.is_at_rest;
    op_outcome_release(&outcome);
    return text;
}

static enum dl_rc ask(struct op_target *target, bool recent, char **text, struct dl_err *err)
{
    enum dl_rc asked = target->ops->ask(target, 0, recent ? "history-recent" : "history", false, text, err);
    enum dl_rc rc = asked != DL_OK ? target->ops->stored_history(target, text, err) : DL_OK;
    if (rc != DL_OK) {
        return rc == DL_AGAIN ? asked : rc;
    }
    bool is_at_rest = false;
    DL_AUTO_FREE char *outcome = ask_outcome(target, &is_at_rest, err);
    if (is_at_rest || (asked != DL_OK && outcome == NULL && err->rc == DL_ENOTFOUND)) { /* Only a history is left. */
        mark_ended(*text);
    }
    if (outcome != NULL) {
        dl_outcome_attach(text, outcome);
    }
    return DL_OK;
}

static char *ask_sites(struct op_target *target)
{
    struct dl_err ignored;
    uint32_t shards = 0;
    char *text = NULL;
    if (target->ops->shards(target, &shards, &ignored) != DL_OK || shards == 1) {
        return NULL;
    }
    struct op_view *view = NULL;
    if (op_view_new(&view, &ignored) == DL_OK && target->ops->view(target, view, &ignored) == DL_OK &&
        view->status.shards_heard == shards) {
        struct dl_json_out out;
        dl_json_out_init(&out);
        dl_json_object_begin(&out, NULL);
        dl_record_put_array(&dl_site_record, "jobSites", view->status.sites.items, view->status.sites.count,
                            DL_FORM_JOB, &out);
        dl_json_object_end(&out);
        text = dl_json_finish(&out);
    }
    op_view_free(view);
    return text;
}

/* The history is shard 0's, but the bill is the sum over all shards. */
static void add_job_sites(struct job *job, int64_t now_ns, char **history)
{
    if (job->sites_ns == 0 || now_ns - job->sites_ns >= SITES_NS) {
        free(job->sites);
        job->sites = ask_sites(job->target);
        job->sites_ns = now_ns;
    }
    char *joined = NULL;
    if (job->sites != NULL && **history == '{' &&
        asprintf(&joined, "%.*s,%s", (int)strlen(job->sites) - 1, job->sites, *history + 1) >= 0) {
        free(*history);
        *history = joined;
    }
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

/* A job can fail before it has any history. */
static void answer_outcome(struct job *job, struct dl_answer *answer)
{
    struct dl_err err = {.text = "no memory"};
    bool is_at_rest = false;
    DL_AUTO_FREE char *text = ask_outcome(job->target, &is_at_rest, &err);
    if (text == NULL) {
        answer->status = 503;
        dl_buf_puts(&answer->body, err.text);
        return;
    }
    answer->content_type = "application/json";
    dl_buf_puts(&answer->body, text);
}

static void answer_history(struct job *job, struct dl_answer *answer)
{
    struct dl_err err = {.text = ""};
    double after = argument(answer->query, "after=", 0);
    int64_t now_ns = dl_now_ns();
    int recent = after > (double)dl_wall_ns() / 1e9 - RECENT_SECONDS ? 1 : 0;
    char *text = NULL;
    if (job->texts[recent] == NULL || now_ns - job->made_ns[recent] >= FRESH_NS) {
        if (ask(job->target, recent == 1, &text, &err) != DL_OK) {
            answer->status = 503;
            dl_buf_puts(&answer->body, err.text);
            return;
        }
        add_job_sites(job, now_ns, &text);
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
        dl_json_put_text(&out, "name", dashboard->jobs[i].target->name);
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
    double run = argument(answer->query, "run=", 0);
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
    } else if (strcmp(path, "/history") != 0 && strcmp(path, "/outcome") != 0) {
        answer->status = 404;
        dl_buf_puts(&answer->body, "nothing here; try / /runs /history /outcome");
    } else if (run >= 0 && run < dashboard->count) {
        (strcmp(path, "/history") == 0 ? answer_history : answer_outcome)(&dashboard->jobs[(uint32_t)run], answer);
    } else {
        answer->status = 404;
        dl_buf_puts(&answer->body, "there is no such run: see /runs");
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
    if (!job->target->ops->is_local && ask(job->target, true, &text, &err) != DL_OK) {
        fprintf(stderr, "warning: %s\n", err.text);
    }
}

enum dl_rc op_dashboard_new(struct op_target *targets, uint32_t count, const char *address, struct op_dashboard **out,
                            struct dl_err *err)
{
    char policy[DL_PAGE_POLICY_MAX];
    struct op_dashboard *dashboard = calloc(1, sizeof *dashboard);
    if (dashboard == NULL || count > OP_DASHBOARD_JOBS_MAX) {
        free(dashboard);
        return dl_err_set(err, DL_EINVAL, "at most %d runs can be shown at once", OP_DASHBOARD_JOBS_MAX);
    }
    for (dashboard->count = 0; dashboard->count < count; dashboard->count++) {
        dashboard->jobs[dashboard->count].target = &targets[dashboard->count];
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
        free(dashboard->jobs[i].sites);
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
