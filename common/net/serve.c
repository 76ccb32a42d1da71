/* A small HTTP server for probes and metrics that stays reachable when others hold connections open (see serve.h). */
#include "common/net/serve.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/random.h>
#include <sys/socket.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/net/conn_limit.h"

#define EVENTS 64
#define ACCEPTED_A_TURN 32 /* Less than may be open, so that each of them is read before it has to go. */
#define TICK_MS 250        /* So often deadlines are looked at while connections are open. */

enum state {
    READING, /* The request's head. */
    WAITING, /* For dl_serve_finish. */
    SENDING,
};

struct connection {
    struct dl_limited limited; /* First, so that one is the other. */
    int fd;
    enum state state;
    int64_t deadline_ns;
    bool is_head;                 /* The request is HEAD: the answer has no body. */
    char path[DL_SERVE_HEAD_MAX]; /* Followed by the query. */
    char head[DL_SERVE_HEAD_MAX];
    size_t head_size;
    struct dl_buf out; /* The whole answer. */
    size_t sent;
};

struct dl_serve {
    dl_serve_handler handler;
    void *context;
    int listener, epoll_fd, timer_fd;
    struct dl_conn_limit limit; /* Holds all connections. */
    size_t out_bytes;           /* Sum over all answers that count. */
    bool is_paused;             /* No descriptor is free: nothing is accepted until the next tick. */
};

static size_t counted(size_t bytes)
{
    return bytes > DL_SERVE_SMALL_MAX ? bytes : 0;
}

/* The timer ticks only while there are connections. */
static void set_timer(const struct dl_serve *serve, bool is_on)
{
    struct itimerspec every = {0};
    every.it_value.tv_nsec = every.it_interval.tv_nsec = is_on ? TICK_MS * DL_NS_PER_MS : 0;
    (void)timerfd_settime(serve->timer_fd, 0, &every, NULL);
}

static void hang_up(struct dl_serve *serve, struct connection *connection)
{
    dl_conn_limit_remove(&serve->limit, &connection->limited);
    if (serve->limit.count == 0 && !serve->is_paused) {
        set_timer(serve, false);
    }
    serve->out_bytes -= counted(connection->out.size);
    /* close() removes it from the epoll set only if no child process holds a copy, as one does until its exec. */
    (void)epoll_ctl(serve->epoll_fd, EPOLL_CTL_DEL, connection->fd, NULL);
    close(connection->fd);
    dl_buf_release(&connection->out);
    free(connection);
}

static const char *status_text(int status)
{
    switch (status) {
    case 200: return "OK";
    case 400: return "Bad Request";
    case 401: return "Unauthorized";
    case 404: return "Not Found";
    case 405: return "Method Not Allowed";
    case 431: return "Request Header Fields Too Large";
    case 503: return "Service Unavailable";
    default: return "Error";
    }
}

/* Returns false when the connection is over, as it is once all is sent. */
static bool write_answer(struct connection *connection)
{
    struct dl_buf *out = &connection->out;
    while (!out->failed && connection->sent < out->size) {
        ssize_t put = send(connection->fd, out->data + connection->sent, out->size - connection->sent, MSG_NOSIGNAL);
        if (put < 0) {
            return errno == EAGAIN || errno == EINTR;
        }
        connection->sent += (size_t)put;
    }
    shutdown(connection->fd, SHUT_WR);
    return false;
}

/* Begins to send an answer. Returns false when the connection is over. */
static bool reply_with(struct dl_serve *serve, struct connection *connection, int status, const char *type,
                       const char *headers, const char *body, size_t body_bytes)
{
    bool is_too_much = counted(body_bytes) > 0 && serve->out_bytes + body_bytes > DL_SERVE_BYTES_MAX;
    status = is_too_much ? 503 : status;
    body_bytes = is_too_much ? 0 : body_bytes;
    struct dl_buf *out = &connection->out;
    dl_buf_printf(out, "HTTP/1.1 %d %s\r\nContent-Type: %s\r\nContent-Length: %zu\r\nConnection: close\r\n%s\r\n",
                  status, status_text(status), type, body_bytes, headers);
    if (!connection->is_head && body_bytes > 0) {
        dl_buf_append(out, body, body_bytes);
    }
    serve->out_bytes += counted(out->size);
    connection->state = SENDING;
    connection->deadline_ns = dl_now_ns() + DL_SERVE_ANSWER_MS * DL_NS_PER_MS;
    struct epoll_event event = {.events = EPOLLOUT, .data.ptr = connection};
    return write_answer(connection) && epoll_ctl(serve->epoll_fd, EPOLL_CTL_MOD, connection->fd, &event) == 0;
}

static bool reply(struct dl_serve *serve, struct connection *connection, int status, const char *type, const char *body,
                  size_t body_bytes)
{
    return reply_with(serve, connection, status, type, "", body, body_bytes);
}

static bool refuse(struct dl_serve *serve, struct connection *connection, int status)
{
    return reply(serve, connection, status, "text/plain; charset=utf-8", NULL, 0);
}

/* The request is complete, and its answer is not there yet. Only that the peer hangs up is still waited for. */
static bool wait_for_answer(const struct dl_serve *serve, struct connection *connection)
{
    struct epoll_event event = {.events = EPOLLRDHUP, .data.ptr = connection};
    connection->state = WAITING;
    connection->deadline_ns = dl_now_ns() + DL_SERVE_ANSWER_MS * DL_NS_PER_MS;
    return epoll_ctl(serve->epoll_fd, EPOLL_CTL_MOD, connection->fd, &event) == 0;
}

static bool answer_head(struct dl_serve *serve, struct connection *connection, const struct dl_http_head *head)
{
    connection->is_head = strcmp(head->method, "HEAD") == 0;
    if (!connection->is_head && strcmp(head->method, "GET") != 0) {
        return refuse(serve, connection, 405);
    }
    char *query = connection->path;
    snprintf(connection->path, sizeof connection->path, "%.*s", (int)head->target_bytes, head->target);
    const char *path = strsep(&query, "?");
    struct dl_answer answer = {.status = 200,
                               .content_type = "text/plain; charset=utf-8",
                               .headers = "",
                               .query = query != NULL ? query : "",
                               .request = head};
    dl_buf_init(&answer.body, DL_SERVE_BODY_MAX);
    bool is_answered = serve->handler(serve->context, path, &answer);
    bool goes_on = !is_answered         ? wait_for_answer(serve, connection)
                   : answer.body.failed ? refuse(serve, connection, 503)
                                        : reply_with(serve, connection, answer.status, answer.content_type,
                                                     answer.headers, answer.body.data, answer.body.size);
    dl_buf_release(&answer.body);
    return goes_on;
}

/* Returns false when the connection is over. */
static bool read_head(struct dl_serve *serve, struct connection *connection)
{
    size_t room = DL_SERVE_HEAD_MAX - connection->head_size;
    ssize_t got = read(connection->fd, connection->head + connection->head_size, room);
    if (got <= 0) {
        return got < 0 && (errno == EAGAIN || errno == EINTR);
    }
    connection->head_size += (size_t)got;
    struct dl_http_head head;
    enum dl_rc rc = dl_http_parse(DL_HTTP_REQUEST, connection->head, connection->head_size, &head);
    if (rc == DL_AGAIN) {
        return connection->head_size < DL_SERVE_HEAD_MAX || refuse(serve, connection, 431);
    }
    return rc == DL_OK && head.target[0] == '/' ? answer_head(serve, connection, &head)
                                                : refuse(serve, connection, 400);
}

static void on_connection(struct dl_serve *serve, struct connection *connection)
{
    bool goes_on = false; /* Whoever waits hears only that the peer has hung up. */
    switch (connection->state) {
    case READING: goes_on = read_head(serve, connection); break;
    case WAITING: break;
    case SENDING: goes_on = write_answer(connection); break;
    }
    if (!goes_on) {
        hang_up(serve, connection);
    }
}

/* Takes up one connection that waits. Returns false when there is none. */
static bool accept_one(struct dl_serve *serve)
{
    struct sockaddr_storage peer = {0};
    socklen_t size = sizeof peer;
    int fd = accept4(serve->listener, (struct sockaddr *)&peer, &size, SOCK_NONBLOCK | SOCK_CLOEXEC);
    if (fd < 0) {
        if (errno == EMFILE || errno == ENFILE) {
            serve->is_paused = epoll_ctl(serve->epoll_fd, EPOLL_CTL_DEL, serve->listener, NULL) == 0;
            set_timer(serve, true);
        }
        return false;
    }
    struct connection *connection = calloc(1, sizeof *connection);
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = connection};
    if (connection == NULL || epoll_ctl(serve->epoll_fd, EPOLL_CTL_ADD, fd, &event) != 0) {
        close(fd);
        free(connection);
        return true;
    }
    connection->fd = fd;
    connection->deadline_ns = dl_now_ns() + DL_SERVE_HEAD_MS * DL_NS_PER_MS;
    dl_buf_init(&connection->out, DL_SERVE_BODY_MAX + DL_SERVE_HEAD_MAX);
    if (serve->limit.count == 0) {
        set_timer(serve, true);
    }
    struct dl_limited *victim = dl_conn_limit_add(&serve->limit, &connection->limited, (struct sockaddr *)&peer);
    if (victim != NULL) {
        hang_up(serve, (struct connection *)victim);
    }
    return true;
}

static bool watch(const struct dl_serve *serve, const int *fd)
{
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = (void *)fd};
    return epoll_ctl(serve->epoll_fd, EPOLL_CTL_ADD, *fd, &event) == 0;
}

static void tick(struct dl_serve *serve)
{
    uint64_t ticks;
    int64_t now_ns = dl_now_ns();
    (void)!read(serve->timer_fd, &ticks, sizeof ticks);
    if (serve->is_paused) {
        serve->is_paused = !watch(serve, &serve->listener);
    }
    if (serve->limit.count == 0 && !serve->is_paused) {
        set_timer(serve, false);
    }
    struct dl_limited *one = TAILQ_FIRST(&serve->limit.all);
    while (one != NULL) {
        struct connection *connection = (struct connection *)one;
        one = TAILQ_NEXT(one, all);
        if (now_ns >= connection->deadline_ns) {
            hang_up(serve, connection);
        }
    }
}

void dl_serve_turn(struct dl_serve *serve)
{
    struct epoll_event events[EVENTS];
    int count = epoll_wait(serve->epoll_fd, events, EVENTS, 0);
    bool is_called = false, is_time = false;
    /* Others are closed only after all that have events were served: an event must not outlive its connection. */
    for (int i = 0; i < count; i++) {
        if (events[i].data.ptr == &serve->listener) {
            is_called = true;
        } else if (events[i].data.ptr == &serve->timer_fd) {
            is_time = true;
        } else {
            on_connection(serve, events[i].data.ptr);
        }
    }
    if (is_time) {
        tick(serve);
    }
    for (int i = 0; is_called && i < ACCEPTED_A_TURN && accept_one(serve); i++) {
    }
}

/* Makes room for one more long answer: those who have had theirs for longest lose it. Otherwise a few connections that
 * read nothing would keep such answers from everybody else. */
static void make_room(struct dl_serve *serve, size_t bytes)
{
    struct dl_limited *one = TAILQ_FIRST(&serve->limit.all);
    while (one != NULL && bytes <= DL_SERVE_BYTES_MAX && serve->out_bytes + bytes > DL_SERVE_BYTES_MAX) {
        struct connection *connection = (struct connection *)one;
        one = TAILQ_NEXT(one, all);
        if (counted(connection->out.size) > 0) {
            hang_up(serve, connection);
        }
    }
}

static struct connection *next_waiting(const struct dl_serve *serve, const char *path)
{
    struct dl_limited *one = NULL;
    TAILQ_FOREACH(one, &serve->limit.all, all)
    {
        struct connection *connection = (struct connection *)one;
        if (connection->state == WAITING && strcmp(connection->path, path) == 0) {
            return connection;
        }
    }
    return NULL;
}

void dl_serve_finish(struct dl_serve *serve, const char *path, const char *content_type, const char *body)
{
    struct connection *connection;
    while ((connection = next_waiting(serve, path)) != NULL) {
        size_t bytes = body == NULL ? 0 : strlen(body);
        make_room(serve, counted(bytes));
        bool goes_on =
            body == NULL ? refuse(serve, connection, 503) : reply(serve, connection, 200, content_type, body, bytes);
        if (!goes_on) {
            hang_up(serve, connection);
        }
    }
}

enum dl_rc dl_serve_new(int listener, dl_serve_handler handler, void *context, struct dl_serve **out,
                        struct dl_err *err)
{
    struct dl_serve *serve = calloc(1, sizeof *serve);
    if (serve == NULL) {
        close(listener);
        return dl_err_set(err, DL_ENOMEM, "serving HTTP: no memory");
    }
    uint64_t salt = 0;
    (void)!getrandom(&salt, sizeof salt, 0); /* Without it, a neighbour's connections may count as one's own. */
    dl_conn_limit_init(&serve->limit, DL_SERVE_CONNECTIONS_MAX, salt);
    serve->handler = handler;
    serve->context = context;
    serve->listener = listener;
    serve->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    serve->timer_fd = timerfd_create(CLOCK_MONOTONIC, TFD_NONBLOCK | TFD_CLOEXEC);
    if (serve->epoll_fd < 0 || serve->timer_fd < 0 || !watch(serve, &serve->listener) ||
        !watch(serve, &serve->timer_fd)) {
        int error = errno;
        dl_serve_free(serve);
        return dl_err_errno(err, DL_EIO, error, "serving HTTP");
    }
    *out = serve;
    return DL_OK;
}

void dl_serve_free(struct dl_serve *serve)
{
    if (serve == NULL) {
        return;
    }
    while (!TAILQ_EMPTY(&serve->limit.all)) {
        hang_up(serve, (struct connection *)TAILQ_FIRST(&serve->limit.all));
    }
    const int fds[] = {serve->listener, serve->epoll_fd, serve->timer_fd};
    for (size_t i = 0; i < DL_COUNT_OF(fds); i++) {
        if (fds[i] >= 0) {
            close(fds[i]);
        }
    }
    free(serve);
}

int dl_serve_fd(const struct dl_serve *serve)
{
    return serve->epoll_fd;
}

int dl_serve_listener(const struct dl_serve *serve)
{
    return serve->listener;
}
