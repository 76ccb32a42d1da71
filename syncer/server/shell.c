/* Runs the syncer's process around libwebsockets: starts and ends everything, and passes on what wakes the event loop
 * (connections, sockets, signals, timers, results of the pipeline). */
#include <errno.h>
#include <inttypes.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/env.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/os/stop_signals.h"
#include "syncer/gateway/gateway.h"
#include "syncer/net/listen.h"
#include "syncer/net/turn.h"
#include "syncer/server/access.h"
#include "syncer/server/admission.h"
#include "syncer/server/artifacts.h"
#include "syncer/server/audit.h"
#include "syncer/server/checkpoint.h"
#include "syncer/server/conn.h"
#include "syncer/server/cpu.h"
#include "syncer/server/ending.h"
#include "syncer/server/files.h"
#include "syncer/server/final_upload.h"
#include "syncer/server/fragments.h"
#include "syncer/server/health.h"
#include "syncer/server/history.h"
#include "syncer/server/http.h"
#include "syncer/server/inbound.h"
#include "syncer/server/incoming.h"
#include "syncer/server/lifetime.h"
#include "syncer/server/orders.h"
#include "syncer/server/pages.h"
#include "syncer/server/process.h"
#include "syncer/server/quantize.h"
#include "syncer/server/reader.h"
#include "syncer/server/replicate.h"
#include "syncer/server/resume.h"
#include "syncer/server/rounds.h"
#include "syncer/server/site_code.h"
#include "syncer/server/sites.h"
#include "syncer/server/socket.h"
#include "syncer/server/state.h"
#include "syncer/server/status.h"
#include "syncer/server/takeover.h"
#include "syncer/server/tape.h"
#include "syncer/server/timer.h"
#include "syncer/server/times.h"
#include "syncer/server/tls.h"
#include "syncer/server/totals.h"
#include "syncer/server/transmit.h"
#include "syncer/server/watchdog.h"
#include "syncer/server/writer.h"

/* Buffer for HTTP requests, and for what comes before an upgrade is answered; everything later is read by reader.c. */
#define RECEIVE_BYTES 16384
#define TRANSMIT_BYTES (2 * 1024 * 1024)
#define PROGRESS_REPORTS 1000 /* Extra heartbeats over a job's token budget, at most. */
#define TICK_NS (250 * DL_NS_PER_MS)
#define SY_SUMMARY_SECONDS 5 /* Seconds between two summary lines in the log, at level info. */
#define PING_SECONDS 20
/* For connections that never said HELLO; for members the core's own timeout is shorter. */
#define PING_HANGUP_SECONDS 120
#define FILES_MIN 4096
#define ACCEPTED_A_TURN 64
/* With TLS each connection costs a millisecond, whoever opens it: a crowd must not take all turns of the learners. */
#define ACCEPTED_A_TURN_SECURE 2
/* Connections that are no WebSockets: at most, and at least when descriptors are scarce. */
#define VISITORS_MAX 1024
#define VISITORS_MIN 64

struct sy_shell {
    struct lws_vhost *vhost;
    struct sy_gateway *gateway;
    int listen_fd, signal_fd;
    char address[SY_ADDRESS_MAX], health_address[SY_ADDRESS_MAX];
    struct sy_turn turn;
    uint64_t heartbeat_tokens; /* The token count that the last heartbeat carried, */
    uint8_t heartbeat_lead;    /* and its enum dl_lead_state. */
    int64_t heartbeat_due_ns, summary_due_ns;
    uint64_t summary_rounds;
};

/* One allocation for the server and the states that it points to. The other modules allocate theirs when opened. */
struct process {
    struct sy_server server;
    struct sy_conns conns;
    struct sy_access access;
    struct sy_http http;
    struct sy_fragments fragments;
    struct sy_lifetime lifetime;
    struct sy_timer timer;
    struct sy_cpu_sample cpu;
    struct sy_files files;
    struct sy_times times;
    struct sy_totals totals;
    struct sy_allowances tape;
    struct sy_tls tls;
    struct sy_push_memory incoming;
    struct sy_final_upload final_upload;
    struct sy_transmit transmit;
    struct sy_admitted admission;
    struct sy_site_code site_code;
    struct sy_inbound inbound;
    struct sy_dispatch rounds;
    struct sy_ending ending;
    struct sy_page_cache pages;
    struct sy_shell shell;
};

struct ws_session {
    struct sy_conn *conn;
};

static struct sy_server *server_of(struct lws *wsi)
{
    return lws_context_user(lws_get_context(wsi));
}

/* --- WebSocket connections ---------------------------------------------------------------------------------------- */

/* Tells whether the connection may write now. Control messages always may; a chunk waits for a later turn of the loop
 * when this one has sent enough. */
static bool is_its_turn(struct sy_conn *conn)
{
    struct sy_server *server = conn->server;
    if (conn->pong_due || conn->first != NULL || conn->sending == NULL ||
        sy_turn_may_send(&server->shell->turn, &conn->turn_sent, server->now_ns)) {
        return true;
    }
    /* It is the syncer that makes the data wait, so the time does not count as a slow reader's. */
    conn->blocked_ns = server->now_ns;
    lws_callback_on_writable(conn->wsi);
    return false;
}

static bool on_writeable(struct ws_session *session)
{
    struct sy_conn *resumed = sy_resume_find(session->conn);
    if (resumed != NULL) {
        if (resumed->wsi != NULL) {
            ((struct ws_session *)lws_wsi_user(resumed->wsi))->conn = NULL;
        }
        sy_resume_take_over(resumed, session->conn);
        session->conn = resumed;
    }
    struct sy_conn *conn = session->conn;
    return sy_socket_take(conn) && (!is_its_turn(conn) || sy_conn_writeable(conn));
}

/* Tells the learner, in the answer to its upgrade, that HELLO may carry optional fields. */
static bool offer_options(struct lws *wsi, struct lws_process_html_args *headers)
{
    unsigned char *at = (unsigned char *)headers->p;
    int failed = lws_add_http_header_by_name(wsi, (const unsigned char *)DL_WIRE_OPTIONS_HEADER ":",
                                             (const unsigned char *)"1", 1, &at, at + headers->max_len);
    headers->p = (char *)at;
    return failed == 0;
}

static int ws_callback(struct lws *wsi, enum lws_callback_reasons reason, void *user, void *in, size_t size)
{
    struct sy_server *server = server_of(wsi);
    struct ws_session *session = user;
    struct dl_err err;
    bool alive = true;
    (void)size;
    switch ((int)reason) {
    case LWS_CALLBACK_ADD_HEADERS: alive = offer_options(wsi, in); break;
    case LWS_CALLBACK_ESTABLISHED:
        server->now_ns = dl_now_ns();
        session->conn = sy_conn_new(server, wsi);
        alive = session->conn != NULL && sy_access_check(server, wsi, &session->conn->credential, &err) == DL_OK;
        sy_visitor_gone(server, wsi);
        /* By then libwebsockets has handled what came together with the request, and sy_socket_take can take over. */
        lws_callback_on_writable(wsi);
        break;
    case LWS_CALLBACK_RECEIVE:
        server->now_ns = dl_now_ns();
        if (session->conn == NULL) {
            return -1;
        }
        session->conn->is_deaf = true;
        sy_conn_end(session->conn, SY_LEAVE_PROTOCOL, LWS_CLOSE_STATUS_PROTOCOL_ERR,
                    "frames came before the upgrade was answered");
        sy_server_actions(server);
        break;
    case LWS_CALLBACK_SERVER_WRITEABLE:
        server->now_ns = dl_now_ns();
        alive = session->conn == NULL || on_writeable(session);
        break;
    case LWS_CALLBACK_CLOSED:
        server->now_ns = dl_now_ns();
        if (session->conn != NULL) {
            session->conn->wsi = NULL;
            sy_socket_drain(session->conn);
            struct sy_conn *conn = dl_take(session->conn);
            if (!sy_resume_suspend(conn)) {
                sy_conn_closed(conn);
            }
            sy_server_actions(server);
        }
        break;
    default: break;
    }
    return alive ? 0 : -1;
}

/* --- our own descriptors: listening sockets, signals, connections that have bytes --------------------------------- */

/* Accepts connections that wait. The others come in the next turn, since those that were accepted are read first. */
static void accept_some(struct sy_server *server, int fd)
{
    int most = server->options->is_secure ? ACCEPTED_A_TURN_SECURE : ACCEPTED_A_TURN;
    /* If TLS is allowed, libwebsockets 4.0 waits for a handshake even on a server without it. */
    lws_adoption_type type = LWS_ADOPT_SOCKET | LWS_ADOPT_HTTP | (server->options->is_secure ? LWS_ADOPT_ALLOW_SSL : 0);
    for (int i = 0; i < most; i++) {
        int accepted = -1;
        struct dl_err err;
        enum dl_rc rc = sy_listen_accept(fd, &accepted, &err);
        if (rc == DL_AGAIN) {
            return;
        }
        if (rc != DL_OK) {
            dl_warn("connection refused error=\"%s\"", err.text);
            return;
        }
        server->now_ns = dl_now_ns();
        /* libwebsockets closes the descriptor when this fails. */
        struct lws *wsi = lws_adopt_descriptor_vhost(server->shell->vhost, type,
                                                     (lws_sock_file_fd_type){.sockfd = accepted}, NULL, NULL);
        if (wsi != NULL) {
            sy_visitor_came(server, wsi);
        }
    }
}

static void on_signal(struct sy_server *server)
{
    struct signalfd_siginfo info;
    while (read(server->shell->signal_fd, &info, sizeof info) == (ssize_t)sizeof info) {
        server->now_ns = dl_now_ns();
        dl_info("signal received signal=%u leaving=%s", info.ssi_signo, server->lifetime->leaving ? "already" : "now");
        sy_server_leave(server);
    }
}

static int file_callback(struct lws *wsi, enum lws_callback_reasons reason, void *user, void *in, size_t size)
{
    struct sy_server *server = server_of(wsi);
    (void)user;
    (void)in;
    (void)size;
    if (reason == LWS_CALLBACK_RAW_RX_FILE) {
        int fd = lws_get_socket_fd(wsi);
        if (fd == server->shell->listen_fd) {
            accept_some(server, fd);
        } else if (fd == server->shell->signal_fd) {
            on_signal(server);
        } else {
            sy_sockets_ready(server);
        }
    } else if (reason == LWS_CALLBACK_EVENT_WAIT_CANCELLED && lws_get_vhost(wsi) == server->shell->vhost) {
        server->now_ns = dl_now_ns();
        sy_server_take_results(server);
        sy_artifacts_take_results(server);
        sy_server_actions(server);
    }
    return 0;
}

static const struct lws_protocols protocols[] = {
    {.name = "http",
     .callback = sy_http_callback,
     .per_session_data_size = sizeof(struct sy_http_session),
     .rx_buffer_size = 4096,
     /* Otherwise libwebsockets holds back all but 4096 bytes of a write, and loses them if the process exits. */
     .tx_packet_size = TRANSMIT_BYTES},
    {.name = DL_WIRE_SUBPROTOCOL,
     .callback = ws_callback,
     .per_session_data_size = sizeof(struct ws_session),
     .rx_buffer_size = RECEIVE_BYTES,
     .tx_packet_size = TRANSMIT_BYTES},
    {.name = "files", .callback = file_callback},
    {0},
};

/* --- the timer ---------------------------------------------------------------------------------------------------- */

static void log_summary(struct sy_server *server, const struct sy_core_view *view)
{
    if (view->rounds_merged == server->shell->summary_rounds) {
        return;
    }
    server->shell->summary_rounds = view->rounds_merged;
    dl_info("training phase=%s rounds=%" PRIu64 " round=%" PRIu64
            " fragment=%u have=%u need=%u learners=%u step=%" PRIu64 " tokens=%" PRIu64 " loss=%.4f goodput=%.3f",
            sy_phase_name(view->phase), view->rounds_merged, server->times->last_round, server->times->last_fragment,
            server->times->last_have, view->quorum_need, view->connected, view->step, view->tokens, (double)view->loss,
            view->goodput);
}

static void save_access(struct sy_server *server)
{
    struct dl_err err;
    if (sy_access_save(server, &err) != DL_OK) {
        dl_warn("which tokens were replaced is not saved; it is tried again error=\"%s\"", err.text);
    }
}

static void on_tick(lws_sorted_usec_list_t *timer)
{
    struct process *process = lws_container_of(timer, struct process, timer.entry);
    struct sy_server *server = &process->server;
    server->now_ns = dl_now_ns();
    if (server->now_ns >= sy_core_next_deadline(server->core)) {
        sy_core_tick(server->core, server->now_ns);
        sy_server_actions(server);
    }
    if (server->now_ns >= server->timer->conns_due_ns) {
        struct sy_core_view view;
        sy_core_view(server->core, server->now_ns, &view);
        /* Schedules follow the token count in heartbeats, so a short job needs them more often. */
        uint64_t budget = server->spec->training.token_budget;
        uint64_t told = server->shell->heartbeat_tokens;
        bool has_moved =
            budget > 0 && DL_MAX(view.tokens, told) - DL_MIN(view.tokens, told) > budget / PROGRESS_REPORTS;
        bool beat = has_moved || view.lead.state != server->shell->heartbeat_lead ||
                    server->now_ns >= server->shell->heartbeat_due_ns;
        if (beat) {
            server->shell->heartbeat_tokens = view.tokens;
            server->shell->heartbeat_lead = view.lead.state;
            server->shell->heartbeat_due_ns = server->now_ns + (int64_t)(server->spec->sync.heartbeat_seconds * 1e9);
        }
        sy_resume_expire(server, server->now_ns);
        for (struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
            sy_conn_tick(conn, server->now_ns, beat ? &view : NULL);
        }
        if (server->now_ns >= server->shell->summary_due_ns) {
            server->shell->summary_due_ns = server->now_ns + SY_SUMMARY_SECONDS * DL_NS_PER_SECOND;
            log_summary(server, &view);
            save_access(server);
            sy_mirrors_trim(server);
            sy_buffers_trim(server->buffers, server->now_ns);
        }
        sy_server_check_end(server, &view);
        sy_checkpoints_tick(server, &view);
        sy_final_upload_tick(server, &view);
        sy_past_tick(server, &view);
        sy_auditor_tick(server, &view);
        sy_replicate_tick(server, &view);
        if (!server->lifetime->leaving && sy_takeover_is_stuck(server)) {
            dl_warn("the learners with weights have left during the takeover, which begins anew after a restart");
            sy_server_leave(server);
        }
        sy_server_check_revision(server);
        sy_site_code_tick(server, view.tokens);
        sy_sites_tick(server);
        sy_tls_tick(server);
        sy_cpu_tick(server);
        sy_timer_set_conns_due(server,
                               server->now_ns + DL_MIN(TICK_NS, (int64_t)(server->spec->sync.heartbeat_seconds * 5e8)));
        sy_server_actions(server);
    }
    sy_server_schedule_tick(server);
}

/* --- start and end ------------------------------------------------------------------------------------------------ */

static void log_lws(int level, const char *line)
{
    size_t length = strcspn(line, "\n");
    dl_log(level == LLL_ERR ? DL_LOG_WARN : DL_LOG_DEBUG, "libwebsockets text=\"%.*s\"", (int)length, line);
}

/* Asks for enough descriptors for all connections, but not for more, since libwebsockets allocates
 * memory by this limit. Connections that are no WebSockets get half of what the others leave;
 * returns how many that is. */
static uint32_t limit_files(struct sy_server *server)
{
    struct rlimit limit;
    uint32_t visitors_max = VISITORS_MIN;
    if (getrlimit(RLIMIT_NOFILE, &limit) == 0) {
        rlim_t for_gateway = server->options->gateway_listen != NULL ? SY_GATEWAY_FILES_MAX : 0;
        limit.rlim_cur = DL_MIN(limit.rlim_max, for_gateway + (rlim_t)DL_MAX(FILES_MIN, server->conns->max * 2 + 256));
        (void)setrlimit(RLIMIT_NOFILE, &limit);
        rlim_t left = limit.rlim_cur > server->conns->max ? limit.rlim_cur - server->conns->max : 0;
        visitors_max = (uint32_t)DL_MIN(DL_MAX(left / 2, (rlim_t)VISITORS_MIN), (rlim_t)VISITORS_MAX);
    }
    return visitors_max;
}

static const lws_retry_bo_t idle_policy = {.secs_since_valid_ping = PING_SECONDS,
                                           .secs_since_valid_hangup = PING_HANGUP_SECONDS};

static void describe_vhost(struct sy_server *server, struct lws_context_creation_info *info)
{
    const struct sy_server_options *options = server->options;
    memset(info, 0, sizeof *info);
    info->port = CONTEXT_PORT_NO_LISTEN_SERVER;
    info->protocols = protocols;
    info->vhost_name = "main";
    info->options = LWS_SERVER_OPTION_EXPLICIT_VHOSTS; /* http.c adds the headers of a careful server. */
    info->pt_serv_buf_size = RECEIVE_BYTES;
    /* Each connection that is no WebSocket gets its own buffer for headers (`max_http_header_pool` stays 0): those who
     * say nothing would keep a smaller pool from everybody else. sy_visitor_came bounds how many there are. */
    info->timeout_secs = 10;
    info->keepalive_timeout = 15;
    info->retry_and_idle_policy = &idle_policy;
    info->user = server;
    if (options->is_secure) {
        /* The callback LWS_CALLBACK_OPENSSL_LOAD_EXTRA_SERVER_VERIFY_CERTS brings the certificate (tls.c). */
        info->options |= LWS_SERVER_OPTION_DO_SSL_GLOBAL_INIT | LWS_SERVER_OPTION_CREATE_VHOST_SSL_CTX;
        info->ssl_options_set = SSL_OP_NO_SSLv3 | SSL_OP_NO_TLSv1 | SSL_OP_NO_TLSv1_1 | SSL_OP_NO_TLSv1_2;
        info->alpn = "http/1.1";
        if (options->tls_ca != NULL) {
            info->ssl_ca_filepath = options->tls_ca;
            info->options |= LWS_SERVER_OPTION_REQUIRE_VALID_OPENSSL_CLIENT_CERT;
        }
    }
}

static enum dl_rc adopt_file(struct sy_server *server, int fd, struct dl_err *err)
{
    lws_sock_file_fd_type descriptor = {.filefd = fd};
    return lws_adopt_descriptor_vhost(server->shell->vhost, LWS_ADOPT_RAW_FILE_DESC, descriptor, "files", NULL) != NULL
               ? DL_OK
               : dl_err_set(err, DL_ENOMEM, "handing a descriptor to libwebsockets: no memory");
}

static enum dl_rc start_lws(struct sy_server *server, struct dl_err *err)
{
    struct lws_context_creation_info info;
    bool tls = server->options->is_secure;
    lws_set_log_level(LLL_ERR | LLL_WARN, log_lws);
    describe_vhost(server, &info);
    server->context = lws_create_context(&info);
    if (server->context == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting libwebsockets");
    }
    server->shell->vhost = lws_create_vhost(server->context, &info);
    if (server->fatal.rc != DL_OK) {
        *err = server->fatal;
        return err->rc;
    }
    if (server->shell->vhost == NULL) {
        return dl_err_set(err, DL_EINVAL, "starting %s: see the lines above", tls ? "TLS" : "the server");
    }
    enum dl_rc rc = adopt_file(server, server->shell->listen_fd, err);
    if (rc == DL_OK) {
        rc = adopt_file(server, server->shell->signal_fd, err);
    }
    int sockets_fd = -1;
    if (rc == DL_OK) {
        rc = sy_sockets_open(server, &sockets_fd, err);
    }
    return rc == DL_OK ? adopt_file(server, sockets_fd, err) : rc;
}

/* Has signals delivered to a descriptor. Call before any thread is started, so that all threads have them blocked. */
static enum dl_rc take_signals(struct sy_server *server, struct dl_err *err)
{
    sigset_t set = dl_stop_signals_block();
    signal(SIGPIPE, SIG_IGN);
    /* A write beyond the limit on file sizes then fails like one on a full disk, and does not end the process. */
    signal(SIGXFSZ, SIG_IGN);
    server->shell->signal_fd = signalfd(-1, &set, SFD_NONBLOCK | SFD_CLOEXEC);
    return server->shell->signal_fd >= 0 ? DL_OK : dl_err_errno(err, DL_EIO, errno, "making a signal descriptor");
}

static enum dl_rc start_listening(struct sy_server *server, struct dl_err *err)
{
    const struct sy_server_options *options = server->options;
    enum dl_rc rc = sy_listen(options->listen, &server->shell->listen_fd, server->shell->address, err);
    if (rc == DL_OK && options->health_listen != NULL) {
        int fd = -1;
        rc = sy_listen(options->health_listen, &fd, server->shell->health_address, err);
        if (rc == DL_OK) {
            rc = sy_health_start(server, fd, err);
        }
    }
    return rc;
}

static enum dl_rc start_gateway(struct sy_server *server, struct dl_err *err)
{
    const struct sy_server_options *options = server->options;
    if (options->gateway_listen == NULL) {
        return DL_OK;
    }
    if (options->gateway_shards == NULL || options->tls_cert != NULL || options->tls_ca != NULL) {
        return dl_err_set(err, DL_EINVAL,
                          DL_ENV_GATEWAY_LISTEN " needs " DL_ENV_GATEWAY_SHARDS
                                                ", and cannot be combined with --tls-cert or --tls-ca");
    }
    enum dl_rc rc = sy_gateway_start(options->gateway_listen, options->token, &server->shell->gateway, err);
    if (rc != DL_OK) {
        return rc;
    }
    sy_gateway_set_loading(server->shell->gateway, options->shard, sy_health_describe_restoring, server->health);
    dl_info("gateway started on=%s", sy_gateway_address(server->shell->gateway));
    return sy_gateway_set_shards(server->shell->gateway, options->gateway_shards, err);
}

/* The pipeline's threads call this when they have posted a result. It is the only function of libwebsockets that
 * other threads may call. */
static void wake(void *context)
{
    lws_cancel_service(context);
}

static enum dl_rc start(struct sy_server *server, bool is_reopened, struct dl_err *err)
{
    enum dl_rc rc = take_signals(server, err);
    if (rc == DL_OK) {
        rc = start_listening(server, err);
    }
    rc = rc == DL_OK ? start_gateway(server, err) : rc;
    rc = rc == DL_OK ? sy_backup_prepare(server->options->backup, err) : rc;
    rc = rc == DL_OK ? sy_server_open_state(server, err) : rc;
    rc = rc == DL_OK && !is_reopened ? sy_backup_start(server->options->backup, err) : rc; /* It runs on. */
    rc = rc == DL_OK ? sy_http_open(server, limit_files(server), err) : rc;
    rc = rc == DL_OK ? start_lws(server, err) : rc;
    rc = rc == DL_OK ? sy_artifacts_open(server, wake, err) : rc;
    if (rc == DL_OK) {
        rc = sy_pipeline_start(server->pipeline, wake, server->context, err);
    }
    if (server->shell->gateway != NULL) {
        sy_gateway_set_loading(server->shell->gateway, server->options->shard, NULL, NULL);
    }
    if (rc == DL_OK && server->options->port_file != NULL) {
        rc = sy_write_port_file(server->options->port_file, server->shell->address, err);
    }
    return rc;
}

static void loop(struct sy_server *server)
{
    server->shell->summary_due_ns = dl_now_ns() + SY_SUMMARY_SECONDS * DL_NS_PER_SECOND;
    dl_info("listening address=%s health=%s tls=%s state=%s epoch=%" PRIu64 " fragments=%u", server->shell->address,
            server->health != NULL ? server->shell->health_address : "-", server->options->is_secure ? "1.3" : "off",
            server->store != NULL ? server->options->state_dir : "memory-only", server->epoch,
            server->fragments->count);
    server->now_ns = dl_now_ns();
    sy_server_actions(server);
    sy_orders_repeat_end(server);
    sy_server_actions(server);
    sy_server_schedule_tick(server);
    while (server->fatal.rc == DL_OK && !sy_server_is_over(server)) {
        sy_health_turn(server);
        sy_turn_begin(&server->shell->turn);
        if (lws_service(server->context, 0) < 0) {
            dl_err_set(&server->fatal, DL_EIO, "the network loop failed");
        }
        sy_write_batches(server);
    }
    sy_health_leave(server);
}

static void release(struct sy_server *server, bool has_run)
{
    sy_pipeline_stop(server->pipeline);
    if (has_run) {
        sy_past_leave(server);
        sy_auditor_leave(server);
    }
    sy_artifacts_stop(server);
    sy_sockets_stop(server);
    sy_health_stop(server);
    if (server->context != NULL) {
        sy_lifetime_on_destroy(server);
        sy_resume_expire(server, INT64_MAX);
        /* Also closes the connections, and the descriptors that it has adopted. */
        lws_context_destroy(server->context);
    }
    sy_artifacts_close(server);
    sy_sockets_close(server);
    sy_mirrors_free(server);
    sy_server_release_admission(server);
    sy_server_close_state(server);
    /* Other shards may still be sending their final versions through this gateway. */
    sy_gateway_stop(server->shell->gateway,
                    server->lifetime->ended ? (int64_t)(server->spec->sync.finish_seconds * 1e9) : 0);
}

static struct sy_server *compose(struct process *process)
{
    process->server = (struct sy_server){
        .conns = &process->conns,
        .access = &process->access,
        .http = &process->http,
        .fragments = &process->fragments,
        .lifetime = &process->lifetime,
        .timer = &process->timer,
        .cpu = &process->cpu,
        .files = &process->files,
        .times = &process->times,
        .totals = &process->totals,
        .tape = &process->tape,
        .tls = &process->tls,
        .incoming = &process->incoming,
        .final_upload = &process->final_upload,
        .transmit = &process->transmit,
        .admission = &process->admission,
        .site_code = &process->site_code,
        .inbound = &process->inbound,
        .rounds = &process->rounds,
        .ending = &process->ending,
        .pages = &process->pages,
        .shell = &process->shell,
    };
    process->timer.on_tick = on_tick;
    process->ending.end.result = DL_STOP_FAILED;
    return &process->server;
}

struct reopening { /* What one run of the server leaves for the next one in this process. */
    bool is_due;
    char address[SY_ADDRESS_MAX], health_address[SY_ADDRESS_MAX];
};

static enum dl_rc serve(const struct sy_server_options *options, struct sy_takeover *takeover, bool is_electing,
                        struct reopening *reopening, struct sy_server_end *end, struct dl_err *err)
{
    DL_AUTO_FREE struct process *process = calloc(1, sizeof *process);
    if (process == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting: no memory");
    }
    struct sy_server *server = compose(process);
    server->options = options;
    server->spec = options->spec;
    server->takeover = takeover;
    server->is_electing = is_electing;
    server->run_actions = sy_server_actions;
    server->shell->listen_fd = server->shell->signal_fd = -1;
    server->started_ns = dl_now_ns();
    enum dl_rc rc = start(server, reopening->is_due, err);
    bool has_run = rc == DL_OK;
    if (has_run) {
        loop(server);
        if (server->fatal.rc != DL_OK) {
            *err = server->fatal;
            rc = err->rc;
        }
        *end = server->ending->end;
        reopening->is_due = server->ending->reopens && end->is_saved;
        memcpy(reopening->address, server->shell->address, sizeof reopening->address);
        memcpy(reopening->health_address, server->shell->health_address, sizeof reopening->health_address);
        sy_checkpoints_leave(server);
        sy_server_save(server);
        sy_server_leave_status(server);
    }
    release(server, has_run);
    return rc;
}

/* A port that the system has chosen stays, since learners have its number. */
static const char *same_port(const char *wanted, const char *bound)
{
    const char *port = wanted != NULL ? strrchr(wanted, ':') : NULL;
    return port != NULL && strcmp(port, ":0") == 0 ? bound : wanted;
}

enum dl_rc sy_server_run(const struct sy_server_options *options, struct sy_server_end *end, struct dl_err *err)
{
    struct sy_takeover *takeover = NULL;
    struct reopening reopening = {0};
    enum dl_rc rc = sy_takeover_new(options, &takeover, err);
    end->is_saved = false;
    if (takeover != NULL) {
        struct sy_server_options stateless = *options;
        stateless.state_dir = NULL;
        stateless.backup = NULL;
        rc = serve(&stateless, takeover, true, &reopening, end, err);
        rc = rc == DL_OK && !end->is_saved ? sy_takeover_import(takeover, err) : rc;
    }
    rc = rc == DL_OK && !end->is_saved ? serve(options, takeover, false, &reopening, end, err) : rc;
    if (rc == DL_OK && reopening.is_due) {
        struct sy_server_options again = *options;
        again.begins_revision = true;
        again.listen = same_port(options->listen, reopening.address);
        again.health_listen = same_port(options->health_listen, reopening.health_address);
        rc = serve(&again, takeover, false, &reopening, end, err);
    }
    sy_takeover_free(takeover);
    return rc;
}
