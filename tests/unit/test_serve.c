/* The server for probes and metrics: what it answers, and that it does so while others hold connections open. */
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/wait.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/net/serve.h"
#include "tests/unit/unit.h"

struct rig {
    struct dl_serve *serve;
    uint16_t port;
    int calls;
};

static bool handle(void *context, const char *path, struct dl_answer *answer)
{
    struct rig *rig = context;
    rig->calls++;
    if (strcmp(path, "/healthz") == 0) {
        dl_buf_puts(&answer->body, "ok\n");
    } else if (strcmp(path, "/big") == 0) {
        for (int i = 0; i < 400000; i++) {
            dl_buf_puts(&answer->body, "0123456789");
        }
    } else if (strcmp(path, "/echo") == 0) {
        char value[16], missing[16];
        dl_http_header(answer->request, "X-Asked", value, sizeof value);
        dl_http_header(answer->request, "X-Ask", missing, sizeof missing);
        answer->headers = "X-Said: yes\r\n";
        dl_buf_printf(&answer->body, "%s|%s|%s", answer->query, value, missing);
    } else if (strcmp(path, "/later") == 0) {
        return false;
    } else {
        answer->status = 404;
    }
    return true;
}

static void open_rig(struct rig *rig)
{
    struct dl_err err;
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    CU_ASSERT_EQUAL_FATAL(bind(fd, (struct sockaddr *)&address, size), 0);
    CU_ASSERT_EQUAL_FATAL(listen(fd, 512), 0);
    CU_ASSERT_EQUAL_FATAL(getsockname(fd, (struct sockaddr *)&address, &size), 0);
    *rig = (struct rig){.port = ntohs(address.sin_port)};
    CU_ASSERT_EQUAL_FATAL(dl_serve_new(fd, handle, rig, &rig->serve, &err), DL_OK);
    CU_ASSERT_EQUAL(dl_serve_listener(rig->serve), fd);
}

static int dial(const struct rig *rig)
{
    struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK), .sin_port = htons(rig->port)};
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    CU_ASSERT_EQUAL_FATAL(connect(fd, (struct sockaddr *)&address, sizeof address), 0);
    CU_ASSERT_EQUAL(fcntl(fd, F_SETFL, O_NONBLOCK), 0);
    return fd;
}

/* Waits as an owner does: a turn is due exactly when the descriptor is readable. */
static void turn(const struct rig *rig, int wait_ms)
{
    struct pollfd fd = {.fd = dl_serve_fd(rig->serve), .events = POLLIN};
    if (poll(&fd, 1, wait_ms) == 1) {
        dl_serve_turn(rig->serve);
    }
}

/* Takes what has come. Returns false when the connection is at its end, and closes it. */
static bool take(int fd, struct dl_buf *answer)
{
    char bytes[65536];
    ssize_t got;
    while ((got = recv(fd, bytes, sizeof bytes, 0)) > 0) {
        dl_buf_append(answer, bytes, (size_t)got);
    }
    if (got < 0 && (errno == EAGAIN || errno == EINTR)) {
        return true;
    }
    close(fd);
    return false;
}

/* Everything that comes until the end; false when the end does not come. */
static bool converse(const struct rig *rig, int fd, const char *request, struct dl_buf *answer)
{
    dl_buf_init(answer, 8 << 20);
    size_t size = strlen(request);
    CU_ASSERT_EQUAL(send(fd, request, size, MSG_NOSIGNAL), (ssize_t)size);
    int64_t until_ns = dl_now_ns() + 20 * DL_NS_PER_SECOND;
    while (dl_now_ns() < until_ns) {
        turn(rig, 1);
        if (!take(fd, answer)) {
            return true;
        }
    }
    close(fd);
    return false;
}

static void test_requests_are_answered(void)
{
    struct rig rig;
    struct dl_buf answer;
    open_rig(&rig);
    static const struct {
        const char *request, *status, *end;
        int calls;
    } rows[] = {
        {"GET /healthz?verbose HTTP/1.1\r\nHost: x\r\n\r\n", "HTTP/1.1 200 OK\r\n", "\r\n\r\nok\n", 1},
        {"GET /echo?a=1&b HTTP/1.1\r\nHost: x\r\nx-asked:  this \r\n\r\n", "HTTP/1.1 200 OK\r\n",
         "X-Said: yes\r\n\r\na=1&b|this|", 1},
        {"GET /echo HTTP/1.1\r\nX-Asked: longer than there is room\r\n\r\n", "HTTP/1.1 200 OK\r\n", "\r\n\r\n||", 1},
        {"HEAD /healthz HTTP/1.1\r\n\r\n", "HTTP/1.1 200 OK\r\n", "\r\n\r\n", 1},
        {"GET /nothing HTTP/1.1\r\n\r\n", "HTTP/1.1 404 Not Found\r\n", "\r\n\r\n", 1},
        {"POST /healthz HTTP/1.1\r\nContent-Length: 0\r\n\r\n", "HTTP/1.1 405 ", "\r\n\r\n", 0},
        {"nonsense\r\n\r\n", "HTTP/1.1 400 ", "\r\n\r\n", 0},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        rig.calls = 0;
        CU_ASSERT_TRUE(converse(&rig, dial(&rig), rows[i].request, &answer));
        CU_ASSERT_PTR_NOT_NULL_FATAL(answer.data);
        CU_ASSERT_EQUAL(strncmp(answer.data, rows[i].status, strlen(rows[i].status)), 0);
        CU_ASSERT(answer.size > strlen(rows[i].end));
        CU_ASSERT_STRING_EQUAL(answer.data + answer.size - strlen(rows[i].end), rows[i].end);
        CU_ASSERT_EQUAL(rig.calls, rows[i].calls);
        dl_buf_release(&answer);
    }
    CU_ASSERT_TRUE(converse(&rig, dial(&rig), "GET /big HTTP/1.1\r\n\r\n", &answer));
    CU_ASSERT(answer.size > 4000000);
    dl_buf_release(&answer);

    static char large[DL_SERVE_HEAD_MAX + 1];
    memset(large, 'h', sizeof large - 1);
    memcpy(large, "GET /healthz HTTP/1.1\r\n", 23);
    CU_ASSERT_TRUE(converse(&rig, dial(&rig), large, &answer));
    CU_ASSERT_EQUAL(strncmp(answer.data, "HTTP/1.1 431", 12), 0);
    dl_buf_release(&answer);

    int open_one = dial(&rig);
    turn(&rig, 1000);
    dl_serve_free(rig.serve); /* With a connection open. */
    close(open_one);
}

static void test_answers_that_take_time(void)
{
    struct rig rig;
    struct dl_buf first, second;
    open_rig(&rig);
    dl_buf_init(&first, 1 << 20);
    dl_buf_init(&second, 1 << 20);
    int fds[3];
    for (size_t i = 0; i < DL_COUNT_OF(fds); i++) {
        fds[i] = dial(&rig);
        CU_ASSERT_EQUAL(send(fds[i], "GET /later HTTP/1.1\r\n\r\n", 23, MSG_NOSIGNAL), 23);
    }
    close(fds[2]); /* It did not want to wait. */
    int64_t until_ns = dl_now_ns() + 20 * DL_NS_PER_SECOND;
    while (rig.calls < 3 && dl_now_ns() < until_ns) {
        turn(&rig, 1);
    }
    CU_ASSERT_EQUAL(rig.calls, 3);
    dl_serve_finish(rig.serve, "/other", "text/plain", "not for them");
    CU_ASSERT_TRUE(take(fds[0], &first) && first.size == 0);
    dl_serve_finish(rig.serve, "/later", "text/plain", "here it is");
    CU_ASSERT_FALSE(take(fds[0], &first));
    CU_ASSERT_FALSE(take(fds[1], &second));
    CU_ASSERT_PTR_NOT_NULL(strstr(first.data, "\r\n\r\nhere it is"));
    CU_ASSERT_STRING_EQUAL(first.data, second.data);
    dl_buf_release(&first);
    dl_buf_release(&second);
    dl_serve_free(rig.serve);
}

/* Far more connections than there are places: they say nothing, or a byte now and then. */
static void test_silent_connections_keep_nobody_out(void)
{
    struct rig rig;
    struct dl_buf answer;
    int idle[3 * DL_SERVE_CONNECTIONS_MAX];
    open_rig(&rig);
    for (size_t i = 0; i < DL_COUNT_OF(idle); i++) {
        idle[i] = dial(&rig);
        if (i % 50 == 0) {
            int64_t begun_ns = dl_now_ns();
            CU_ASSERT_TRUE(converse(&rig, dial(&rig), "GET /healthz HTTP/1.1\r\n\r\n", &answer));
            CU_ASSERT(dl_now_ns() - begun_ns < unit_slowness() * DL_NS_PER_SECOND);
            CU_ASSERT_EQUAL(strncmp(answer.data, "HTTP/1.1 200", 12), 0);
            dl_buf_release(&answer);
        }
    }
    /* Those that are left are closed when their time is over, though a byte comes now and then. */
    size_t open_ones = DL_COUNT_OF(idle);
    int64_t begun_ns = dl_now_ns(), until_ns = begun_ns + 20 * DL_NS_PER_SECOND;
    while (open_ones > 0 && dl_now_ns() < until_ns) {
        turn(&rig, 100);
        open_ones = 0;
        for (size_t i = 0; i < DL_COUNT_OF(idle); i++) {
            open_ones += idle[i] >= 0 && send(idle[i], "G", 1, MSG_NOSIGNAL) == 1 ? 1 : 0;
        }
    }
    CU_ASSERT_EQUAL(open_ones, 0);
    CU_ASSERT(dl_now_ns() - begun_ns >= DL_SERVE_HEAD_MS * DL_NS_PER_MS / 2);
    for (size_t i = 0; i < DL_COUNT_OF(idle); i++) {
        close(idle[i]);
    }
    dl_serve_free(rig.serve);
}

/* Long answers that nobody reads fill the memory that there is for them. Whoever asks next still gets one. */
static void test_unread_answers_keep_nobody_out(void)
{
    enum { UNREAD = 20, BYTES = 8 << 20 };
    struct rig rig;
    struct dl_buf answer;
    int fds[UNREAD + 1];
    char *body = malloc(BYTES + 1);
    CU_ASSERT_PTR_NOT_NULL_FATAL(body);
    memset(body, 'x', BYTES);
    body[BYTES] = 0;
    open_rig(&rig);
    for (int i = 0; i <= UNREAD; i++) {
        fds[i] = dial(&rig);
        CU_ASSERT_EQUAL(send(fds[i], "GET /later HTTP/1.1\r\n\r\n", 23, MSG_NOSIGNAL), 23);
        int64_t until_ns = dl_now_ns() + 20 * DL_NS_PER_SECOND;
        while (rig.calls <= i && dl_now_ns() < until_ns) {
            turn(&rig, 1);
        }
        dl_serve_finish(rig.serve, "/later", "text/plain", body);
    }
    dl_buf_init(&answer, 2 * BYTES);
    int64_t until_ns = dl_now_ns() + 20 * DL_NS_PER_SECOND;
    while (take(fds[UNREAD], &answer) && dl_now_ns() < until_ns) {
        turn(&rig, 1);
    }
    CU_ASSERT_PTR_NOT_NULL_FATAL(answer.data);
    CU_ASSERT_EQUAL(strncmp(answer.data, "HTTP/1.1 200", 12), 0);
    CU_ASSERT(answer.size > BYTES);
    for (int i = 0; i < UNREAD; i++) {
        close(fds[i]);
    }
    dl_buf_release(&answer);
    free(body);
    dl_serve_free(rig.serve);
}

/* Without a free descriptor nothing can be accepted. The server does not spin, and goes on when there is one. */
static void test_descriptors_run_out(void)
{
    struct rig rig;
    struct dl_buf answer;
    struct rlimit limit, low;
    open_rig(&rig);
    int fd = dial(&rig);
    CU_ASSERT_EQUAL_FATAL(getrlimit(RLIMIT_NOFILE, &limit), 0);
    low = (struct rlimit){.rlim_cur = 3, .rlim_max = limit.rlim_max};
    CU_ASSERT_EQUAL_FATAL(setrlimit(RLIMIT_NOFILE, &low), 0);
    int turns = 0;
    int64_t until_ns = dl_now_ns() + DL_NS_PER_SECOND;
    while (dl_now_ns() < until_ns) {
        struct pollfd wait = {.fd = dl_serve_fd(rig.serve), .events = POLLIN};
        turns += poll(&wait, 1, 50) == 1 ? 1 : 0;
        dl_serve_turn(rig.serve);
    }
    CU_ASSERT(turns > 0 && turns < 20);
    CU_ASSERT_EQUAL_FATAL(setrlimit(RLIMIT_NOFILE, &limit), 0);
    CU_ASSERT_TRUE(converse(&rig, fd, "GET /healthz HTTP/1.1\r\n\r\n", &answer));
    CU_ASSERT_EQUAL(strncmp(answer.data, "HTTP/1.1 200", 12), 0);
    dl_buf_release(&answer);
    dl_serve_free(rig.serve);
}

/* A child process holds copies of all descriptors until it calls exec, so close() alone does not end their events. */
static void test_a_closed_connection_has_no_events(void)
{
    struct rig rig;
    struct dl_buf answer;
    int hold[2];
    open_rig(&rig);
    int fd = dial(&rig);
    turn(&rig, 20000); /* Accepts. */
    CU_ASSERT_EQUAL_FATAL(pipe2(hold, O_CLOEXEC), 0);
    pid_t child = fork();
    CU_ASSERT_FATAL(child >= 0);
    if (child == 0) {
        char byte;
        close(fd);
        close(hold[1]);
        _exit((int)read(hold[0], &byte, 1));
    }
    CU_ASSERT_TRUE(converse(&rig, fd, "GET /healthz HTTP/1.1\r\n\r\n", &answer));
    struct pollfd events = {.fd = dl_serve_fd(rig.serve), .events = POLLIN};
    CU_ASSERT_EQUAL(poll(&events, 1, 200), 0);
    close(hold[0]);
    close(hold[1]);
    CU_ASSERT_EQUAL(waitpid(child, NULL, 0), child);
    dl_buf_release(&answer);
    dl_serve_free(rig.serve);
}

UNIT_MAIN("serve", {"requests are answered", test_requests_are_answered},
          {"answers that take time", test_answers_that_take_time},
          {"silent connections keep nobody out", test_silent_connections_keep_nobody_out},
          {"unread answers keep nobody out", test_unread_answers_keep_nobody_out},
          {"descriptors run out", test_descriptors_run_out},
          {"a closed connection has no events", test_a_closed_connection_has_no_events})
