/* diloco-agent: the first process in each pod of an elastic learner. It restarts the trainer with another rank and
 * world size when the operator says so, and the pod keeps its devices and caches. common/agent.h has the contract.
 *
 *     diloco-agent install PATH
 *     diloco-agent run ORDER_FILE PORT LINGER_SECONDS COMMAND...
 *
 * It runs in the user's image, so it is linked statically and uses nothing but libc. */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <netinet/in.h>
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/sendfile.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "common/agent.h"
#include "common/env.h"
#include "common/exit_codes.h"

#define TICK_MS 100
#define IDLE_MS_MAX 600000 /* The operator assigns or deletes an idle pod long before. */
#define CLIENTS_MAX 8      /* A further connection replaces the oldest. */
#define EXIT_NOT_STARTED 127
#define EXIT_SIGNAL 128

enum state { IDLE, RUNNING, STOPPING, ENDED };
enum { SIGNALS, LISTENER, CLIENTS }; /* Indexes into `watched`. */

struct agent {
    const char *order_file;
    char **command;
    int64_t linger_ms;
    char order[DL_AGENT_ORDER_MAX];
    uint64_t incarnation;
    bool wants_start, is_terminating;
    enum state state;
    int64_t until_ms; /* When STOPPING kills, and IDLE and ENDED exit. */
    pid_t child;      /* 0: it has ended, with `code`. */
    int code;
    struct pollfd watched[CLIENTS + CLIENTS_MAX];
    unsigned accepted;
};

static int64_t now_ms(void)
{
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * INT64_C(1000) + time.tv_nsec / 1000000;
}

static void complain(const char *what, const char *about)
{
    fprintf(stderr, "error diloco-agent: %s %s: %s\n", what, about, strerror(errno));
}

/* Returns false if the file cannot be read. */
static bool read_text(const char *path, char *text, size_t size)
{
    int file = open(path, O_RDONLY | O_CLOEXEC);
    if (file < 0) {
        return false;
    }
    ssize_t length = read(file, text, size - 1);
    close(file);
    text[length > 0 ? length : 0] = 0;
    return length >= 0;
}

/* --- the command --- */

static void enter(struct agent *agent, enum state state, int64_t for_ms)
{
    agent->state = state;
    agent->until_ms = now_ms() + for_ms;
}

static void become_command(struct agent *agent)
{
    sigset_t none;
    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);
    char *rest = agent->order;
    for (char *word = strsep(&rest, " "); word != NULL; word = strsep(&rest, " ")) {
        if (strchr(word, '=') != NULL) {
            putenv(word);
        }
    }
    execvp(agent->command[0], agent->command);
    complain("cannot run", agent->command[0]);
    _exit(EXIT_NOT_STARTED);
}

static void start(struct agent *agent)
{
    agent->wants_start = false;
    agent->child = fork();
    if (agent->child == 0) {
        become_command(agent);
    }
    if (agent->child < 0) {
        complain("cannot start", agent->command[0]);
        exit(EXIT_NOT_STARTED);
    }
    agent->state = RUNNING;
}

/* Orphans become our children, so repeating this reaches all descendants, and nothing else in a shared namespace. */
static void kill_children(void)
{
    DIR *processes = opendir("/proc");
    for (struct dirent *entry; processes != NULL && (entry = readdir(processes)) != NULL;) {
        char path[32], stat[512];
        long pid = strtol(entry->d_name, NULL, 10);
        snprintf(path, sizeof path, "/proc/%ld/stat", pid);
        const char *name_end = pid > 0 && read_text(path, stat, sizeof stat) ? strrchr(stat, ')') : NULL;
        const size_t parent_offset = strlen(") S ");
        if (name_end != NULL && strlen(name_end) > parent_offset &&
            strtol(name_end + parent_offset, NULL, 10) == getpid()) {
            kill((pid_t)pid, SIGKILL);
        }
    }
    if (processes != NULL) {
        closedir(processes);
    }
}

/* Returns whether any descendant is left. */
static bool reap(struct agent *agent)
{
    int status = 0;
    pid_t ended = 0;
    while ((ended = waitpid(-1, &status, WNOHANG)) > 0) {
        if (ended == agent->child) {
            agent->child = 0;
            agent->code = WIFEXITED(status) ? WEXITSTATUS(status) : EXIT_SIGNAL + WTERMSIG(status);
        }
    }
    return ended == 0;
}

/* A second SIGTERM would end a trainer before it has pushed its last work. */
static void ask_to_stop(struct agent *agent)
{
    if (agent->state == RUNNING && agent->child > 0 && !agent->is_terminating) {
        kill(agent->child, SIGTERM);
    }
}

static void read_order(struct agent *agent)
{
    char order[DL_AGENT_ORDER_MAX], *rest = NULL;
    if (!read_text(agent->order_file, order, sizeof order) || strcmp(order, agent->order) == 0) {
        return;
    }
    bool is_run = strncmp(order, DL_AGENT_RUN " ", strlen(DL_AGENT_RUN " ")) == 0;
    if (!is_run && strncmp(order, DL_AGENT_STOP " ", strlen(DL_AGENT_STOP " ")) != 0) {
        return;
    }
    if (agent->order[0] != 0) {
        fprintf(stderr, "diloco-agent: the learner is resized: %s\n", order);
    }
    memcpy(agent->order, order, sizeof order);
    agent->incarnation = strtoull(order + strcspn(order, " "), &rest, 10);
    agent->wants_start = is_run;
    ask_to_stop(agent);
    enter(agent, STOPPING, strtol(rest, NULL, 10) * INT64_C(1000));
}

/* Returns false when it is time to exit. */
static bool advance(struct agent *agent)
{
    bool has_descendants = reap(agent), is_due = now_ms() >= agent->until_ms;
    if (agent->is_terminating && agent->child == 0) {
        return false;
    }
    if (agent->state == RUNNING && agent->child == 0) {
        enter(agent, ENDED, agent->linger_ms);
    } else if (agent->state == STOPPING && !has_descendants) {
        agent->code = EXIT_SIGNAL + SIGTERM;
        enter(agent, IDLE, IDLE_MS_MAX);
    } else if (agent->state == STOPPING && (is_due || agent->child == 0)) {
        kill_children();
    } else if (is_due && (agent->state == IDLE || agent->state == ENDED)) {
        return false;
    }
    if (agent->state == IDLE && agent->wants_start) {
        start(agent);
    }
    return true;
}

/* --- signals --- */

static int watch_signals(void)
{
    static const int numbers[] = {SIGCHLD, SIGTERM, SIGHUP, SIGINT, SIGQUIT, SIGUSR1, SIGUSR2};
    sigset_t set;
    sigemptyset(&set);
    for (size_t i = 0; i < sizeof numbers / sizeof numbers[0]; i++) {
        sigaddset(&set, numbers[i]);
    }
    sigprocmask(SIG_BLOCK, &set, NULL);
    return signalfd(-1, &set, SFD_CLOEXEC | SFD_NONBLOCK);
}

static void take_signals(struct agent *agent)
{
    struct signalfd_siginfo signal;
    while (read(agent->watched[SIGNALS].fd, &signal, sizeof signal) == (ssize_t)sizeof signal) {
        int number = (int)signal.ssi_signo;
        if (number == SIGTERM) {
            ask_to_stop(agent);
        } else if (number != SIGCHLD && agent->child > 0) {
            kill(agent->child, number);
        }
        /* An image may name one of the others as its stop signal. */
        agent->is_terminating = agent->is_terminating || number == SIGTERM || number == SIGINT || number == SIGQUIT;
    }
}

/* --- heartbeats --- */

/* Returns -1 if the port is taken. The operator then never hears this agent, and replaces its pod to resize. */
static int listen_at(const char *port)
{
    uint16_t number = htons((uint16_t)strtol(port, NULL, 10));
    struct sockaddr_in6 both = {.sin6_family = AF_INET6, .sin6_port = number};
    struct sockaddr_in old = {.sin_family = AF_INET, .sin_port = number};
    int type = SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, yes = 1, no = 0;
    int listener = socket(AF_INET6, type, 0);
    bool has_v6 = listener >= 0 && setsockopt(listener, IPPROTO_IPV6, IPV6_V6ONLY, &no, sizeof no) == 0;
    listener = listener >= 0 ? listener : socket(AF_INET, type, 0);
    const struct sockaddr *address = has_v6 ? (struct sockaddr *)&both : (struct sockaddr *)&old;
    if (listener >= 0 && setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes) == 0 &&
        bind(listener, address, has_v6 ? sizeof both : sizeof old) == 0 && listen(listener, CLIENTS_MAX) == 0) {
        return listener;
    }
    fprintf(stderr, "diloco-agent: a resize will replace this pod, since port %s is not available: %s\n", port,
            strerror(errno));
    if (listener >= 0) {
        close(listener);
    }
    return -1;
}

static void hang_up(struct pollfd *client)
{
    if (client->fd >= 0) {
        close(client->fd);
    }
    *client = (struct pollfd){.fd = -1, .events = POLLIN};
}

static void answer(struct agent *agent, int connection)
{
    static const char *const names[] = {
        [IDLE] = DL_AGENT_IDLE, [RUNNING] = DL_AGENT_RUNNING, [STOPPING] = DL_AGENT_RUNNING, [ENDED] = DL_AGENT_ENDED};
    static const char exit_request[] = "GET /" DL_AGENT_EXIT " ";
    const char *uid = getenv(DL_ENV_UID);
    char request[4096] = "", response[256];
    if (recv(connection, request, sizeof request - 1, 0) <= 0) {
        return;
    }
    int length = snprintf(response, sizeof response, "HTTP/1.0 200 OK\r\n\r\n%.64s %" PRIu64 " %s",
                          uid != NULL ? uid : "", agent->incarnation, names[agent->state]);
    (void)send(connection, response, (size_t)length, MSG_NOSIGNAL);
    if (agent->state == ENDED && strncmp(request, exit_request, strlen(exit_request)) == 0) {
        agent->until_ms = 0;
    }
}

static void serve(struct agent *agent)
{
    struct pollfd *clients = &agent->watched[CLIENTS];
    for (struct pollfd *client = clients; client < clients + CLIENTS_MAX; client++) {
        if (client->revents != 0) {
            answer(agent, client->fd);
            hang_up(client);
        }
    }
    const struct pollfd *listener = &agent->watched[LISTENER];
    int connection = listener->revents != 0 ? accept4(listener->fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK) : -1;
    if (connection >= 0) {
        struct pollfd *client = &clients[agent->accepted++ % CLIENTS_MAX];
        hang_up(client);
        client->fd = connection;
    }
}

/* --- commands --- */

static int run(char **arguments)
{
    struct agent agent = {.order_file = arguments[0],
                          .linger_ms = strtol(arguments[2], NULL, 10) * INT64_C(1000),
                          .command = arguments + 3};
    for (size_t i = 0; i < CLIENTS + CLIENTS_MAX; i++) {
        agent.watched[i] = (struct pollfd){.fd = -1, .events = POLLIN};
    }
    agent.watched[SIGNALS].fd = watch_signals();
    if (agent.watched[SIGNALS].fd < 0 || prctl(PR_SET_CHILD_SUBREAPER, 1UL) != 0) {
        complain("cannot supervise", agent.command[0]);
        return EXIT_FAILURE;
    }
    agent.watched[LISTENER].fd = listen_at(arguments[1]);
    read_order(&agent);
    if (agent.order[0] == 0) {
        fprintf(stderr, "error diloco-agent: %s has no order; the pod's annotations must not be removed\n",
                agent.order_file);
        return DL_EXIT_USAGE;
    }
    while (advance(&agent)) {
        if (poll(agent.watched, CLIENTS + CLIENTS_MAX, TICK_MS) > 0) {
            take_signals(&agent);
            serve(&agent);
        }
        read_order(&agent);
    }
    return agent.code;
}

static int install(const char *path)
{
    int from = open("/proc/self/exe", O_RDONLY | O_CLOEXEC);
    int to = open(path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0755);
    ssize_t copied = -1;
    while (from >= 0 && to >= 0 && (copied = sendfile(to, from, NULL, 1 << 20)) > 0) {
    }
    if (copied != 0 || close(to) != 0) {
        complain("cannot write", path);
        return EXIT_FAILURE;
    }
    return EXIT_SUCCESS;
}

int main(int argc, char **argv)
{
    if (argc == 3 && strcmp(argv[1], "install") == 0) {
        return install(argv[2]);
    }
    if (argc > 5 && strcmp(argv[1], "run") == 0) {
        return run(argv + 2);
    }
    fprintf(stderr, "usage: diloco-agent install PATH | run ORDER_FILE PORT LINGER_SECONDS COMMAND...\n");
    return DL_EXIT_USAGE;
}
