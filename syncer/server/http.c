/* Answers HTTP requests: probes, metrics, status and commands; and decides which connections may become WebSockets, and
 * which have to go when too many are open that are none. */
#include "syncer/server/http.h"

#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/random.h>

#include "common/log.h"
#include "common/mem.h"
#include "common/net/serve.h"
#include "common/text/quantity.h"
#include "syncer/server/access.h"
#include "syncer/server/arguments.h"
#include "syncer/server/audit.h"
#include "syncer/server/checkpoint.h"
#include "syncer/server/ending.h"
#include "syncer/server/final_upload.h"
#include "syncer/server/history.h"
#include "syncer/server/orders.h"
#include "syncer/server/pages.h"
#include "syncer/server/rounds.h"
#include "syncer/server/sites.h"
#include "syncer/server/tls.h"
#include "syncer/server/totals.h"

#define HEADER_BYTES 2048
#define PIECE_BYTES 16384
#define CONNECT_PATH "/v1/connect"
#define PATH_MAX_BYTES 64

/* --- connections that are no WebSockets: anybody can open them ---------------------------------------------------- */

struct visitor {
    struct dl_limited limited; /* First, so that one is the other. */
    struct lws *wsi;
};

void sy_visitor_came(struct sy_server *server, struct lws *wsi)
{
    struct sockaddr_storage peer = {0};
    socklen_t size = sizeof peer;
    (void)getpeername(lws_get_socket_fd(wsi), (struct sockaddr *)&peer, &size);
    struct visitor *visitor = calloc(1, sizeof *visitor);
    if (visitor == NULL) {
        lws_set_timeout(wsi, PENDING_TIMEOUT_USER_REASON_BASE, LWS_TO_KILL_ASYNC);
        return;
    }
    visitor->wsi = wsi;
    lws_set_opaque_user_data(wsi, visitor);
    struct dl_limited *victim = dl_conn_limit_add(&server->http->visitors, &visitor->limited, (struct sockaddr *)&peer);
    if (victim != NULL) {
        server->counters.visitors_closed++;
        lws_set_timeout(((struct visitor *)victim)->wsi, PENDING_TIMEOUT_USER_REASON_BASE, LWS_TO_KILL_ASYNC);
    }
}

static void visitor_spoke(struct sy_server *server, struct lws *wsi)
{
    struct visitor *visitor = lws_get_opaque_user_data(wsi);
    if (visitor != NULL) {
        dl_conn_limit_touch(&server->http->visitors, &visitor->limited);
    }
}

void sy_visitor_gone(struct sy_server *server, struct lws *wsi)
{
    struct visitor *visitor = lws_get_opaque_user_data(wsi);
    if (visitor != NULL) {
        lws_set_opaque_user_data(wsi, NULL);
        dl_conn_limit_remove(&server->http->visitors, &visitor->limited);
        free(visitor);
    }
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

static struct sy_server *server_of(struct lws *wsi)
{
    return lws_context_user(lws_get_context(wsi));
}

struct body {
    char *bytes;
    size_t size;
};

static struct body text_body(char *text)
{
    return (struct body){text, text == NULL ? 0 : strlen(text)};
}

/* Small answers are not worth counting. */
static bool is_long(const struct sy_http_session *session)
{
    return session->size > DL_SERVE_SMALL_MAX;
}

/* The answer is sent, or its connection is gone. */
static void drop_body(struct sy_server *server, struct sy_http_session *session)
{
    if (session->body == NULL) {
        return;
    }
    if (is_long(session)) {
        server->http->answer_bytes -= session->size;
        TAILQ_REMOVE(&server->http->answers, session, others);
    }
    server->http->answers_pending--;
    free(dl_take(session->body));
}

/* Whoever asks and does not read the answer makes the syncer keep it. When all of them are too long together, those who
 * have had theirs for longest lose it, and their connections. */
static void take_body(struct sy_server *server, struct lws *wsi, struct sy_http_session *session, struct body body)
{
    drop_body(server, session);
    session->wsi = wsi;
    session->body = body.bytes;
    session->sent = 0;
    session->size = body.size;
    if (body.bytes == NULL) {
        return;
    }
    server->http->answers_pending++;
    if (is_long(session)) {
        server->http->answer_bytes += session->size;
        TAILQ_INSERT_TAIL(&server->http->answers, session, others);
    }
    struct sy_http_session *oldest;
    while (server->http->answer_bytes > DL_SERVE_BYTES_MAX &&
           (oldest = TAILQ_FIRST(&server->http->answers)) != session) {
        drop_body(server, oldest);
        server->counters.visitors_closed++;
        lws_set_timeout(oldest->wsi, PENDING_TIMEOUT_USER_REASON_BASE, LWS_TO_KILL_ASYNC);
    }
}

static bool add_header(struct lws *wsi, const char *name, const char *value, uint8_t **at, uint8_t *end)
{
    return lws_add_http_header_by_name(wsi, (const unsigned char *)name, (const unsigned char *)value,
                                       (int)strlen(value), at, end) == 0;
}

/* Nothing is kept by browsers and proxies, guessed to be something else, or shown within another page. */
static bool add_careful_headers(struct lws *wsi, const char *policy, uint8_t **at, uint8_t *end)
{
    return add_header(wsi, "cache-control:", "no-store", at, end) &&
           add_header(wsi, "content-security-policy:", policy, at, end) &&
           add_header(wsi, "x-content-type-options:", "nosniff", at, end) &&
           add_header(wsi, "x-frame-options:", "deny", at, end) &&
           add_header(wsi, "referrer-policy:", "no-referrer", at, end);
}

/* Sends the headers of an answer; the body follows piece by piece. `body` is allocated with malloc and freed here.
 * NULL: no memory, the connection is closed. */
static int answer_with_policy(struct lws *wsi, struct sy_http_session *session, unsigned status, const char *type,
                              const char *policy, struct body body)
{
    uint8_t header[LWS_PRE + HEADER_BYTES];
    uint8_t *start = header + LWS_PRE;
    uint8_t *at = start;
    uint8_t *end = header + sizeof header - 1;
    struct sy_server *server = server_of(wsi);
    take_body(server, wsi, session, body);
    if (session->body == NULL || lws_add_http_common_headers(wsi, status, type, session->size, &at, end) != 0 ||
        !add_careful_headers(wsi, policy, &at, end) || lws_finalize_write_http_header(wsi, start, &at, end) != 0) {
        return -1;
    }
    lws_callback_on_writable(wsi);
    return 0;
}

static int answer(struct lws *wsi, struct sy_http_session *session, unsigned status, const char *type, char *body)
{
    return answer_with_policy(wsi, session, status, type, DL_PAGE_POLICY_NOTHING, text_body(body));
}

static int answer_text(struct lws *wsi, struct sy_http_session *session, unsigned status, const char *text)
{
    return answer(wsi, session, status, "text/plain; charset=utf-8", strdup(text));
}

static int write_body(struct lws *wsi, struct sy_http_session *session)
{
    uint8_t piece[LWS_PRE + PIECE_BYTES];
    size_t count = DL_MIN(session->size - session->sent, sizeof piece - LWS_PRE);
    bool last = session->sent + count == session->size;
    memcpy(piece + LWS_PRE, session->body + session->sent, count);
    session->sent += count;
    if (lws_write(wsi, piece + LWS_PRE, count, last ? LWS_WRITE_HTTP_FINAL : LWS_WRITE_HTTP) < (int)count) {
        return -1;
    }
    if (!last) {
        lws_callback_on_writable(wsi);
        return 0;
    }
    drop_body(server_of(wsi), session);
    if (is_long(session)) { /* Stored files may be waiting for that memory. */
        lws_cancel_service(lws_get_context(wsi));
    }
    return lws_http_transaction_completed(wsi) ? -1 : 0;
}

/* The number that an argument holds; `otherwise` when there is none. False: it is something else. */
static bool take_number(const char *text, uint64_t most, uint64_t otherwise, uint64_t *out)
{
    *out = otherwise;
    return text[0] == 0 || dl_whole_parse(text, most, out);
}

static int get_invitations(struct sy_server *server, struct lws *wsi, struct sy_http_session *session)
{
    char order[DL_GRANT_ORDER_BYTES];
    struct dl_grant grant;
    sy_take_argument(wsi, "order=", order, sizeof order);
    if (!dl_grant_order_check(server->options->token, order, dl_credential_now(), &grant)) {
        return answer_text(wsi, session, HTTP_STATUS_FORBIDDEN, "the order's signature is wrong or has expired\n");
    }
    sy_sites_order(server, &grant);
    return answer(wsi, session, HTTP_STATUS_OK, "application/json", sy_sites_invitations_json(server));
}

/* GET /seats leases learner ids to a remote machine, and GET /status with the same arguments renews them. */
static int get_for_site(struct sy_server *server, struct lws *wsi, struct sy_http_session *session,
                        const struct dl_grant *grant, bool is_status)
{
    char first[16];
    struct dl_err err;
    struct sy_id_claim claim = {.holder = sy_number_argument(wsi, "holder=", UINT64_MAX),
                                .learners = (uint32_t)sy_number_argument(wsi, "learners=", DL_GRANT_IDS_MAX),
                                .first = (uint32_t)sy_number_argument(wsi, "first=", DL_GRANT_IDS_MAX)};
    sy_take_argument(wsi, DL_RELAY_OFFER_ARGUMENT, claim.relay, sizeof claim.relay);
    sy_take_argument(wsi, DL_RELAY_FAILED_ARGUMENT, claim.failed, sizeof claim.failed);
    if (sy_sites_poll(server, grant, &claim, &err) != DL_OK) {
        return answer_text(wsi, session, HTTP_STATUS_CONFLICT, err.text);
    }
    snprintf(first, sizeof first, "%u\n", claim.first);
    char *status = is_status ? sy_auditor_for_site(server, grant->site, sy_status_page(server)) : NULL;
    char *body = is_status ? sy_sites_name_relay(server, grant, claim.first, status) : strdup(first);
    return answer(wsi, session, HTTP_STATUS_OK, "application/json", body);
}

static int get(struct sy_server *server, struct lws *wsi, struct sy_http_session *session, const char *path)
{
    if (strcmp(path, "/healthz") == 0) {
        return answer_text(wsi, session, HTTP_STATUS_OK, "ok\n");
    }
    struct dl_credential credential;
    struct dl_err err;
    bool has_token = sy_access_check(server, wsi, &credential, &err) == DL_OK;
    /* Even for open pages, because the gateway forwards every request whose token has a valid signature. */
    const char *withdrawn = has_token ? sy_access_withdrawn(server, &credential) : NULL;
    if (withdrawn != NULL) {
        return answer_text(wsi, session, HTTP_STATUS_UNAUTHORIZED, withdrawn);
    }
    if (strcmp(path, "/readyz") == 0) {
        const char *unready = sy_unready_text(server);
        return answer_text(wsi, session, unready == NULL ? HTTP_STATUS_OK : HTTP_STATUS_SERVICE_UNAVAILABLE,
                           unready == NULL ? "ready\n" : unready);
    }
    if (server->is_electing) {
        return answer_text(wsi, session, HTTP_STATUS_SERVICE_UNAVAILABLE, SY_ELECTING_TEXT);
    }
    if (strcmp(path, "/") == 0) { /* The dashboard holds no data: its scripts show a credential when they ask. */
        return answer_with_policy(wsi, session, HTTP_STATUS_OK, DL_PAGE_TYPE, server->http->page_policy,
                                  text_body(strdup(dl_page_html)));
    }
    if (strcmp(path, "/runs") == 0) { /* `diloco dashboard` has several; here is one, at /history. */
        return answer(wsi, session, HTTP_STATUS_OK, "application/json", strdup("{\"runs\":[]}"));
    }
    if (strcmp(path, SY_INVITATIONS_PATH) == 0) {
        return get_invitations(server, wsi, session);
    }
    int page = sy_page_find(path);
    if (!has_token && page >= 0 && (server->options->is_private || sy_pages[page].is_guarded)) {
        return answer_text(wsi, session, HTTP_STATUS_UNAUTHORIZED, err.text);
    }
    bool is_status = strcmp(path, "/status") == 0;
    if (has_token && credential.holder == DL_HOLDER_SITE && (is_status || strcmp(path, "/seats") == 0)) {
        const struct dl_grant *grant = dl_grants_find(sy_sites_grants(server), credential.generation);
        return get_for_site(server, wsi, session, grant, is_status);
    }
    char after[24];
    sy_take_argument(wsi, "after=", after, sizeof after);
    if (page >= 0) {
        char *text = sy_pages[page].make == sy_past_whole && sy_past_is_recent(after) ? sy_past_recent(server)
                                                                                      : sy_pages[page].make(server);
        text = has_token && credential.holder == DL_HOLDER_SITE ? sy_auditor_for_site(server, "", text) : text;
        return answer(wsi, session, HTTP_STATUS_OK, sy_pages[page].type, text);
    }
    if (strcmp(path, CONNECT_PATH) == 0) {
        return answer_text(wsi, session, 426,
                           "this is a WebSocket: connect with subprotocol " DL_WIRE_SUBPROTOCOL "\n");
    }
    return answer_text(wsi, session, HTTP_STATUS_NOT_FOUND,
                       "nothing here; try / /healthz /readyz /status /history /metrics /checkpoints, or POST /stop "
                       "/finish /drain /checkpoint\n");
}

/* --- commands: POST, for administrators --------------------------------------------------------------------------- */

struct reply {
    unsigned status;
    char *body; /* Allocated with malloc. */
};

static struct reply accepted(const char *text)
{
    return (struct reply){202, strdup(text)};
}

static struct reply refused(enum dl_rc rc, const struct dl_err *err)
{
    char *text = NULL;
    unsigned status = rc == DL_ENOTFOUND ? HTTP_STATUS_NOT_FOUND : HTTP_STATUS_CONFLICT;
    return (struct reply){status, asprintf(&text, "%s\n", err->text) < 0 ? NULL : text};
}

static struct reply stop(struct sy_server *server, const struct sy_http_session *session)
{
    (void)session;
    sy_core_on_stop_request(server->core, server->now_ns, DL_STOP_REQUESTED, "a stop was requested");
    sy_server_actions(server);
    struct sy_core_view view;
    sy_core_view(server->core, server->now_ns, &view);
    if (view.phase != SY_FINISHING && view.phase != SY_ENDED) {
        struct dl_err err;
        return refused(dl_err_set(&err, DL_EINVAL, "the syncer is starting or leaving; try again later"), &err);
    }
    if (view.stop_result == DL_STOP_SUCCEEDED) {
        return accepted(DL_COMMAND_TOO_LATE_TO_STOP "\n");
    }
    if (view.phase == SY_FINISHING) { /* The process may die before the last rounds are over. */
        sy_orders_save_end(server, view.stop_result, "a stop was requested");
    }
    return accepted("stopping: fragments are merged once more\n");
}

static struct reply finish(struct sy_server *server, const struct sy_http_session *session)
{
    sy_core_set_job_tokens(server->core, session->tokens);
    sy_core_on_stop_request(server->core, server->now_ns, DL_STOP_SUCCEEDED,
                            session->tokens > 0 ? "another shard has finished" : "finished early on request");
    sy_server_actions(server);
    return accepted("finishing: fragments are merged once more\n");
}

static struct reply drain(struct sy_server *server, const struct sy_http_session *session)
{
    (void)session;
    sy_server_leave(server);
    return accepted("saving: this process ends, the job does not\n");
}

static struct reply upload(struct sy_server *server, const struct sy_http_session *session)
{
    struct dl_err err;
    (void)session;
    sy_final_upload_request(server);
    return sy_final_upload_state(server) != DL_FINAL_UPLOAD_NONE
               ? accepted("uploading: see finalUpload in /status\n")
               : refused(dl_err_set(&err, DL_EINVAL, "the job has no bucket"), &err);
}

static struct reply keep_state(struct sy_server *server, const struct sy_http_session *session)
{
    struct dl_err err;
    uint64_t learner = 0;
    if (!dl_whole_parse(session->learner, DL_SPEC_LEARNERS_MAX - 1, &learner)) {
        return refused(dl_err_set(&err, DL_EINVAL, "say which learner: POST /keep-state?learner=N"), &err);
    }
    sy_artifacts_ask_keeper(server, (uint32_t)learner);
    return accepted("asked: see optimizerState in /status\n");
}

static struct reply scale(struct sy_server *server, const struct sy_http_session *session)
{
    struct dl_err err;
    uint64_t learners = 0;
    if (!dl_whole_parse(session->learners, server->spec->learners.max, &learners)) {
        return refused(dl_err_set(&err, DL_EINVAL, "'%s' learners: say how many, POST /scale?learners=N, up to %u",
                                  session->learners, server->spec->learners.max),
                       &err);
    }
    sy_core_on_scale(server->core, server->now_ns, (uint32_t)learners);
    sy_server_actions(server);
    sy_server_save(server); /* Else the next commit does. */
    return accepted("scaled\n");
}

static struct reply zones(struct sy_server *server, const struct sy_http_session *session)
{
    struct dl_err err;
    struct dl_zones table;
    if (dl_zones_parse(session->zones, &table, &err) != DL_OK) {
        return refused(err.rc, &err);
    }
    server->http->zones_digest = dl_zones_digest(session->zones);
    sy_core_on_zones(server->core, server->now_ns, &table);
    sy_server_actions(server);
    return accepted("taken\n");
}

static struct reply checkpoint(struct sy_server *server, const struct sy_http_session *session)
{
    struct dl_err err;
    uint64_t id = 0;
    if (session->id[0] != 0 && !sy_checkpoint_id_parse(session->id, &id)) {
        return refused(dl_err_set(&err, DL_EINVAL, "'%s' is no checkpoint's id: those look like 3.1", session->id),
                       &err);
    }
    enum dl_rc rc = sy_checkpoint_begin(server, session->name, &id, &err);
    char text[SY_CHECKPOINT_ID_MAX];
    sy_checkpoint_id_text(id, text);
    return rc == DL_OK ? accepted(text) : refused(rc, &err);
}

static struct reply unpin(struct sy_server *server, const struct sy_http_session *session)
{
    struct dl_err err;
    uint64_t id = 0;
    enum dl_rc rc = sy_checkpoint_id_parse(session->id, &id)
                        ? sy_checkpoint_remove(server, id, &err)
                        : dl_err_set(&err, DL_EINVAL, "say which checkpoint: POST /unpin?id=3.1");
    return rc == DL_OK ? accepted("removing it\n") : refused(rc, &err);
}

static struct reply keep_checkpoints(struct sy_server *server, const struct sy_http_session *session)
{
    struct dl_err err;
    enum dl_rc rc = sy_checkpoints_keep(server, session->ids, &err);
    return rc == DL_OK ? accepted("keeping them\n") : refused(rc, &err);
}

static struct reply before_edit(struct sy_server *server, const struct sy_http_session *session)
{
    (void)session;
    sy_checkpoint_before_edit(server);
    return accepted("see lastCheckpoint in /status\n");
}

static struct reply ban(struct sy_server *server, const struct sy_http_session *session)
{
    struct dl_err err;
    uint64_t id = 0, generation = 0;
    bool is_learner = session->learner[0] != 0;
    const char *text = is_learner ? session->learner : session->evaluator;
    if (text[0] == 0 || !take_number(text, DL_SPEC_LEARNERS_MAX - 1, 0, &id) ||
        !take_number(session->generation, UINT64_MAX - 1, SY_GENERATION_NOW, &generation)) {
        return refused(dl_err_set(&err, DL_EINVAL,
                                  "say whose token: POST /ban?learner=N or ?evaluator=N, and &generation=G "
                                  "for those up to G"),
                       &err);
    }
    enum dl_rc rc =
        sy_access_ban(server, is_learner ? DL_ROLE_LEARNER : DL_ROLE_EVALUATOR, (uint32_t)id, generation, &err);
    sy_server_actions(server);
    return rc == DL_OK ? accepted("banned\n") : refused(rc, &err);
}

static const struct sy_http_command {
    const char *path;
    struct reply (*run)(struct sy_server *server, const struct sy_http_session *session);
} commands[] = {
    {"/stop", stop},
    {"/finish", finish},
    {"/drain", drain},
    {"/scale", scale},
    {"/checkpoint", checkpoint},
    {"/unpin", unpin},
    {"/ban", ban},
    {"/upload", upload},
    {"/keep-state", keep_state},
    {"/zones", zones},
    {"/keep-checkpoints", keep_checkpoints},
    {"/before-edit", before_edit},
};

static struct reply execute(struct sy_server *server, const struct sy_http_command *command,
                            const struct sy_http_session *session)
{
    dl_info("command over http path=%s id=%s name=%s", command->path, session->id, session->name);
    struct reply reply = command->run(server, session);
    sy_pages_forget_checkpoints(server); /* Whoever asks next sees what the command has changed. */
    return reply;
}

static int run_command(struct sy_server *server, struct lws *wsi, struct sy_http_session *session)
{
    struct reply reply = execute(server, dl_take(session->command), session);
    return answer(wsi, session, reply.status, "text/plain; charset=utf-8", reply.body);
}

char *sy_http_run_signed(struct sy_server *server, const struct dl_command *command)
{
    struct sy_http_session session = {0};
    struct reply reply = {HTTP_STATUS_NOT_FOUND, NULL};
    char *text = NULL;
    snprintf(session.id, sizeof session.id, "%s", command->id);
    snprintf(session.name, sizeof session.name, "%s", command->name);
    for (size_t i = 0; i < DL_COUNT_OF(commands); i++) {
        reply = strcmp(command->verb, commands[i].path + 1) == 0 ? execute(server, &commands[i], &session) : reply;
    }
    int length = asprintf(&text, "%u %s", reply.status, reply.body != NULL ? reply.body : "");
    free(reply.body);
    return length < 0 ? NULL : text;
}

/* Returns the status to refuse a command with, 0 when it may be run. */
static unsigned deny_command(const struct sy_server *server, struct lws *wsi, struct dl_err *err, const char **reason)
{
    struct dl_credential credential;
    if (server->is_electing) {
        *reason = SY_ELECTING_TEXT;
        return HTTP_STATUS_SERVICE_UNAVAILABLE;
    }
    if (sy_access_check(server, wsi, &credential, err) != DL_OK) {
        *reason = err->text;
        return HTTP_STATUS_UNAUTHORIZED;
    }
    if (credential.holder != DL_HOLDER_OWNER && credential.holder != DL_HOLDER_ADMIN) {
        *reason = "commands need an administrator's token (diloco token --admin)\n";
        return HTTP_STATUS_FORBIDDEN;
    }
    return 0;
}

static int on_post(struct sy_server *server, struct lws *wsi, struct sy_http_session *session, const char *path)
{
    struct dl_err err;
    if (strncmp(path, SY_ARTIFACTS_PATH, strlen(SY_ARTIFACTS_PATH)) == 0) {
        sy_artifacts_on_request(server, wsi, path + strlen(SY_ARTIFACTS_PATH), &session->artifact);
        return 0;
    }
    for (size_t i = 0; i < DL_COUNT_OF(commands); i++) {
        session->command = strcmp(path, commands[i].path) == 0 ? &commands[i] : session->command;
    }
    if (session->command == NULL) {
        return answer_text(wsi, session, HTTP_STATUS_NOT_FOUND,
                           "POST is for /stop /finish /drain /scale /checkpoint /unpin /ban /upload /zones\n");
    }
    const char *reason = NULL;
    unsigned status = deny_command(server, wsi, &err, &reason);
    if (status != 0) {
        session->command = NULL;
        server->counters.upgrades_denied++;
        dl_warn_few(&server->refusals, "command denied path=%s status=%u reason=\"%s\"", path, status, reason);
        return answer_text(wsi, session, status, reason);
    }
    sy_take_argument(wsi, "id=", session->id, sizeof session->id);
    sy_take_argument(wsi, "ids=", session->ids, sizeof session->ids);
    sy_take_argument(wsi, "name=", session->name, sizeof session->name);
    sy_take_argument(wsi, "learners=", session->learners, sizeof session->learners);
    sy_take_argument(wsi, "learner=", session->learner, sizeof session->learner);
    sy_take_argument(wsi, "evaluator=", session->evaluator, sizeof session->evaluator);
    sy_take_argument(wsi, "generation=", session->generation, sizeof session->generation);
    sy_take_argument(wsi, "table=", session->zones, sizeof session->zones);
    session->tokens = sy_number_argument(wsi, "tokens=", UINT64_MAX);
    return sy_content_length(wsi) > 0 ? 0 : run_command(server, wsi, session); /* A body is read but not used. */
}

static int on_request(struct sy_server *server, struct lws *wsi, struct sy_http_session *session, const char *path)
{
    if (lws_hdr_total_length(wsi, WSI_TOKEN_POST_URI) > 0) {
        return on_post(server, wsi, session, path);
    }
    if (lws_hdr_total_length(wsi, WSI_TOKEN_GET_URI) > 0) {
        return get(server, wsi, session, path);
    }
    return answer_text(wsi, session, HTTP_STATUS_METHOD_NOT_ALLOWED, "use GET or POST\n");
}

/* Refuses an upgrade in plain text, which learners show; libwebsockets' own response is HTML. */
static int deny_site(struct lws *wsi, const char *text)
{
    uint8_t response[LWS_PRE + HEADER_BYTES];
    int size = snprintf((char *)response + LWS_PRE, HEADER_BYTES,
                        "HTTP/1.1 401 Unauthorized\r\nContent-Type: text/plain\r\nContent-Length: %zu\r\n\r\n%s\n",
                        strlen(text) + 1, text);
    return lws_write(wsi, response + LWS_PRE, (size_t)size, LWS_WRITE_HTTP) == size ? 1 : -1;
}

/* Checks whether a connection may become a WebSocket. Returns 0 if so, 1 when it was refused and answered, -1 to close
 * it. `to`: what the client wants it to become; libwebsockets knows HTTP/2, too. */
static int on_upgrade(struct sy_server *server, struct lws *wsi, const char *to)
{
    char path[PATH_MAX_BYTES] = "";
    char protocol[PATH_MAX_BYTES] = "";
    unsigned status = 0;
    const char *text = NULL;
    struct dl_credential credential;
    struct dl_err err;
    lws_hdr_copy(wsi, path, sizeof path, WSI_TOKEN_GET_URI);
    lws_hdr_copy(wsi, protocol, sizeof protocol, WSI_TOKEN_PROTOCOL);
    if (to == NULL || strcasecmp(to, "websocket") != 0) {
        status = HTTP_STATUS_BAD_REQUEST;
        text = "a connection can only become a WebSocket";
    } else if (strcmp(path, CONNECT_PATH) != 0) {
        status = HTTP_STATUS_NOT_FOUND;
        text = "no WebSocket here; it is at " CONNECT_PATH;
    } else if (sy_access_check(server, wsi, &credential, &err) != DL_OK) {
        status = HTTP_STATUS_UNAUTHORIZED;
        text = err.text;
    } else if (credential.holder == DL_HOLDER_SITE && (text = sy_access_withdrawn(server, &credential)) != NULL) {
        server->counters.upgrades_denied++;
        return deny_site(wsi, text);
    } else if (strcmp(protocol, DL_WIRE_SUBPROTOCOL) != 0) {
        status = HTTP_STATUS_BAD_REQUEST;
        text = "the subprotocol must be " DL_WIRE_SUBPROTOCOL;
    } else if (server->conns->count >= server->conns->max) {
        status = HTTP_STATUS_SERVICE_UNAVAILABLE;
        text = "too many connections";
    } else if ((text = sy_access_upgrade(server, &credential)) != NULL) {
        bool is_member = credential.holder != DL_HOLDER_ADMIN && credential.holder != DL_HOLDER_READER;
        status = is_member ? HTTP_STATUS_SERVICE_UNAVAILABLE : HTTP_STATUS_FORBIDDEN;
    }
    if (text == NULL) {
        return 0;
    }
    char peer[64] = "";
    lws_get_peer_simple(wsi, peer, sizeof peer);
    server->counters.upgrades_denied++;
    dl_warn_few(&server->refusals, "upgrade denied peer=%s status=%u reason=\"%s\"", peer, status, text);
    return lws_return_http_status(wsi, status, text) != 0 ? -1 : 1;
}

static int on_writable(struct sy_server *server, struct lws *wsi, struct sy_http_session *session)
{
    struct sy_artifact_call *call = &session->artifact;
    if (call->status == 0 || call->bytes_left > 0) {
        return session->body == NULL ? 0 : write_body(wsi, session);
    }
    char *bytes = dl_take(call->body);
    int result = answer_with_policy(wsi, session, call->status, "application/octet-stream", DL_PAGE_POLICY_NOTHING,
                                    (struct body){bytes, call->size});
    sy_artifacts_end_call(server, call);
    if (result != 0 || session->size > 0) {
        return result;
    }
    drop_body(server, session); /* The client has its whole response, and may send the next request at once. */
    return lws_http_transaction_completed(wsi) ? -1 : 0;
}

int sy_http_callback(struct lws *wsi, enum lws_callback_reasons reason, void *user, void *in, size_t size)
{
    if (reason == LWS_CALLBACK_OPENSSL_PERFORM_CLIENT_CERT_VERIFICATION) {
        /* `size` says what OpenSSL has found; libwebsockets leaves the decision to this callback. */
        return size == 1 ? 0 : 1;
    }
    struct sy_server *server = server_of(wsi);
    struct sy_http_session *session = user;
    switch ((int)reason) {
    case LWS_CALLBACK_OPENSSL_LOAD_EXTRA_SERVER_VERIFY_CERTS:
        return sy_tls_load(server, user, &server->fatal) == DL_OK ? 0 : 1;
    case LWS_CALLBACK_HTTP_CONFIRM_UPGRADE: return on_upgrade(server, wsi, in);
    case LWS_CALLBACK_WSI_DESTROY: sy_visitor_gone(server, wsi); return 0;
    case LWS_CALLBACK_HTTP:
        visitor_spoke(server, wsi);
        return on_request(server, wsi, session, in == NULL ? "" : (const char *)in);
    case LWS_CALLBACK_HTTP_BODY_COMPLETION: return session->command != NULL ? run_command(server, wsi, session) : 0;
    case LWS_CALLBACK_HTTP_BODY:
        if (session != NULL) {
            sy_artifacts_on_body(server, &session->artifact, in, size);
        }
        return 0;
    case LWS_CALLBACK_HTTP_WRITEABLE: return session == NULL ? 0 : on_writable(server, wsi, session);
    case LWS_CALLBACK_CLOSED_HTTP:
    case LWS_CALLBACK_HTTP_DROP_PROTOCOL:
        if (session != NULL) {
            drop_body(server, session);
            sy_artifacts_end_call(server, &session->artifact);
        }
        return 0;
    default: return 0;
    }
}

enum dl_rc sy_http_open(struct sy_server *server, uint32_t visitors_max, struct dl_err *err)
{
    uint64_t salt = 0;
    (void)!getrandom(&salt, sizeof salt, 0);
    dl_conn_limit_init(&server->http->visitors, visitors_max, salt);
    TAILQ_INIT(&server->http->answers);
    return dl_page_policy(dl_page_html, server->http->page_policy, err);
}
