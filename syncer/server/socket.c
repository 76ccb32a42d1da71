/* Owns the sockets of upgraded connections: which ones the network thread watches, and which are lent to receiver
 * threads. reader.c reads them. */
#include "syncer/server/socket.h"

#include <assert.h>
#include <errno.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>

#include "common/clock.h"
#include "common/mem.h"

struct sy_sockets {
    /* Set of all sockets that are read here. libwebsockets closes it once it has adopted it. */
    int epoll_fd;
    struct sy_intake *intake; /* NULL: the network thread receives everything. */
    struct sy_bulk bulk;      /* For TLS. */
};

enum dl_rc sy_sockets_open(struct sy_server *server, int *fd, struct dl_err *err)
{
    server->sockets = dl_alloc_aligned(sizeof *server->sockets);
    if (server->sockets == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting: no memory to receive with");
    }
    struct sy_sockets *sockets = server->sockets;
    sockets->intake = NULL;
    sockets->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    if (sockets->epoll_fd < 0) {
        return dl_err_errno(err, DL_EIO, errno, "making an epoll descriptor");
    }
    *fd = sockets->epoll_fd;
    uint32_t threads = sy_server_threads(server->options);
    sockets->bulk = (struct sy_bulk){.threads = DL_MIN(threads, (uint32_t)SY_BULK_THREADS_MAX)};
    if (threads == 1 || server->options->is_secure) {
        return DL_OK;
    }
    enum dl_rc rc = sy_intake_new(DL_MIN(threads - 1, (uint32_t)SY_INTAKE_THREADS_MAX), &sockets->intake, err);
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = NULL};
    if (rc == DL_OK && epoll_ctl(sockets->epoll_fd, EPOLL_CTL_ADD, sy_intake_fd(sockets->intake), &event) != 0) {
        return dl_err_errno(err, DL_EIO, errno, "waiting for threads that receive");
    }
    return rc;
}

void sy_sockets_stop(struct sy_server *server)
{
    if (server->sockets != NULL && server->sockets->intake != NULL) {
        sy_intake_stop(server->sockets->intake);
    }
}

void sy_sockets_close(struct sy_server *server)
{
    if (server->sockets != NULL) {
        sy_intake_free(server->sockets->intake);
        sy_bulk_release(&server->sockets->bulk);
    }
    free(dl_take(server->sockets));
}

/* Adds the connection to the sockets that wake the loop when bytes come. */
static bool watch(struct sy_conn *conn)
{
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = conn};
    return epoll_ctl(conn->server->sockets->epoll_fd, EPOLL_CTL_ADD, conn->fd, &event) == 0;
}

static void unwatch(const struct sy_conn *conn)
{
    epoll_ctl(conn->server->sockets->epoll_fd, EPOLL_CTL_DEL, conn->fd, NULL);
}

bool sy_socket_take(struct sy_conn *conn)
{
    if (conn->is_read || conn->is_over) {
        return true;
    }
    conn->fd = lws_get_socket_fd(conn->wsi);
    conn->ssl = lws_get_ssl(conn->wsi);
    if (conn->ssl != NULL) { /* A write may stop after any record, and go on from a copy. */
        SSL_set_mode(conn->ssl, SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER);
    }
    conn->loan.fd = conn->fd;
    conn->loan.parser = &conn->parser;
    conn->loan.receive = &conn->receive;
    conn->loan.owner = conn;
    lws_rx_flow_control(conn->wsi, 0);
    conn->is_read = conn->is_watched = watch(conn);
    return conn->is_read;
}

static void stop_reading(struct sy_conn *conn)
{
    if (conn->server->sockets->intake != NULL) {
        sy_intake_forget(conn->server->sockets->intake, &conn->loan);
    }
    if (conn->is_watched) {
        unwatch(conn);
    }
    conn->is_read = conn->is_watched = conn->is_lent = false;
    conn->is_over = true;
}

void sy_socket_finish(struct sy_conn *conn)
{
    stop_reading(conn);
    if (conn->wsi != NULL) {
        if (conn->ssl != NULL && conn->close_sent) {
            ERR_clear_error();
            /* Tells the peer's TLS that this is the end; it does not matter whether that arrives. */
            (void)SSL_shutdown(conn->ssl);
        }
        lws_set_timeout(conn->wsi, PENDING_TIMEOUT_USER_REASON_BASE, LWS_TO_KILL_ASYNC);
    }
}

void sy_socket_detach(struct sy_conn *conn)
{
    stop_reading(conn);
    conn->wsi = NULL;
    conn->ssl = NULL;
    conn->fd = -1;
    conn->is_over = conn->pong_due = false;
    conn->blocked_ns = 0;
    conn->loan.rc = DL_OK;
    conn->loan.beside_bytes = 0;
    conn->parser = (struct dl_ws_parser){.message_max = conn->parser.message_max, .from_client = true};
    sy_receive_release(&conn->receive);
    sy_receive_init(&conn->receive);
}

/* Lends the connection to another thread, which receives the rest of the chunk's data. Returns false
 * when it stays here. */
bool sy_socket_lend(struct sy_conn *conn)
{
    struct sy_intake *intake = conn->server->sockets->intake;
    if (intake == NULL || conn->wsi == NULL || conn->is_deaf || conn->state != SY_CONN_JOINED ||
        !sy_intake_lend(intake, &conn->loan)) {
        return false;
    }
    conn->is_lent = true;
    if (conn->is_watched) {
        unwatch(conn);
        conn->is_watched = false;
    }
    return true;
}

bool sy_socket_hear(struct sy_conn *conn)
{
    uint64_t bytes = atomic_load_explicit(&conn->loan.bytes, memory_order_relaxed);
    bool some = bytes != conn->loan_seen;
    sy_count_traffic(conn, (struct sy_traffic){.bytes_in = bytes - conn->loan_seen});
    conn->loan_seen = bytes;
    return some;
}

/* The peer has ended its side. If it sent a close frame before, it may still wait for ours. */
static void lost(struct sy_conn *conn)
{
    if (conn->close_received && !conn->close_sent) {
        stop_reading(conn);
    } else {
        sy_socket_finish(conn);
    }
}

/* Finds the next connection to read: first one that comes back from another thread, since nobody reads its socket
 * meanwhile, then the one that has waited longest. After it was served it is last again. */
struct sy_conn *sy_sockets_next(struct sy_sockets *sockets)
{
    struct epoll_event event;
    struct sy_loan *loan = sockets->intake == NULL ? NULL : sy_intake_take(sockets->intake);
    struct sy_conn *conn = NULL;
    if (loan == NULL && epoll_wait(sockets->epoll_fd, &event, 1, 0) == 1) {
        conn = event.data.ptr;
        loan = conn == NULL ? sy_intake_take(sockets->intake) : NULL; /* The loan came back after the first look. */
    }
    if (loan != NULL) {
        conn = loan->owner;
        conn->is_lent = false;
    }
    return conn;
}

uint32_t sy_sockets_next_batch(struct sy_sockets *sockets, struct sy_conn *conns[SY_BULK_TASKS_MAX])
{
    assert(sockets->intake == NULL);
    struct epoll_event events[SY_BULK_TASKS_MAX];
    int count = epoll_wait(sockets->epoll_fd, events, (int)sy_bulk_batch_size(&sockets->bulk), 0);
    for (int i = 0; i < count; i++) {
        conns[i] = events[i].data.ptr;
    }
    return count > 0 ? (uint32_t)count : 0;
}

struct sy_bulk *sy_sockets_bulk(struct sy_sockets *sockets)
{
    return &sockets->bulk;
}

void sy_socket_drop_chunk(struct sy_conn *conn, const struct sy_transfer *transfer)
{
    if (conn->server->sockets->intake != NULL) {
        sy_intake_recall(conn->server->sockets->intake, &conn->loan);
    }
    if (transfer == NULL || sy_receive_is_in_transfer(&conn->receive, transfer->id)) {
        sy_receive_drop_chunk(&conn->receive);
    }
}

void sy_socket_served(struct sy_conn *conn, enum dl_rc rc)
{
    bool is_lost = rc != DL_OK && rc != DL_AGAIN;
    if (!is_lost && conn->is_read && !conn->is_watched && !conn->is_lent) {
        conn->is_watched = watch(conn);
        is_lost = !conn->is_watched;
    }
    if (is_lost) {
        lost(conn);
    }
}

void sy_socket_end_loan(struct sy_conn *conn)
{
    if (conn->server->sockets->intake != NULL) {
        sy_intake_forget(conn->server->sockets->intake, &conn->loan);
        conn->is_lent = false;
    }
}
