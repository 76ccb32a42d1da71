/* diloco-agent: the first process in a custom trainer's pods. It reaps orphans and delivers the termination notice.
 * In an elastic learner it also restarts the trainer with another rank and world size when the operator says so, and
 * the pod keeps its devices and caches. common/agent.h has the contract.
 *
 *     diloco-agent install PATH
 *     diloco-agent supervise COMMAND...
 *     diloco-agent run ORDER_FILE PORT LINGER_SECONDS COMMAND...
 *
 * Forwarding SIGTERM to the command is not enough: a shell dies without passing it on, and torchrun kills its workers
 * soon after. Sending it to all processes would end `tee` under the trainer, and a wrapper that does pass it on would
 * deliver a second one, which ends a trainer at once. So the diloco package registers each process that trains. These
 * get the notice first, and all others once they have left. If none has registered, the command gets it, and then each
 * process whose parent has died.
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
#include "worker/agent/recorder.h"

#define TICK_MS 100
#define IDLE_MS_MAX 600000 /* The operator assigns or deletes an idle pod long before. */
#define CLIENTS_MAX 8      /* A further connection replaces the oldest. */
#define FLUSH_MS 2000      /* For a wrapper to end by itself, and a pipe to deliver the trainer's last lines. */
#define TOLD_MAX 1024      /* Living processes that have had SIGTERM. Further ones wait until some have ended. */
#define DEPTH_MAX 256      /* The deepest process tree that is searched. */
#define STAT_MAX 512
#define EXIT_NOT_STARTED 127
#define EXIT_SIGNAL 128

enum state { IDLE, RUNNING, STOPPING, ENDED };
enum { SIGNALS, LISTENER, CLIENTS }; /* Indexes into `watched`. */

enum notice { NO_NOTICE, TO_TRAINERS, TO_ALL, TO_CHILDREN }; /* Who gets SIGTERM now. */

struct agent {
    const char *order_file; /* NULL: the command runs once. */
    char trainers[32];      /* The folder in which trainers register; "": there is none. */
    enum notice notice;
    int64_t flushed_ms; /* When TO_ALL begins to send. */
    pid_t told[TOLD_MAX];
    size_t told_count;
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

/* --- processes --- */

/* Returns the part of /proc/PID/stat that begins "STATE PARENT", or NULL if the process is gone. */
static const char *read_stat(pid_t pid, char stat[STAT_MAX])
{
    char path[32];
    snprintf(path, sizeof path, "/proc/%d/stat", (int)pid);
    const char *name_end = read_text(path, stat, STAT_MAX) ? strrchr(stat, ')') : NULL;
    return name_end != NULL && strlen(name_end) > strlen(") S ") ? name_end + strlen(") ") : NULL;
}

static bool has_ended(pid_t pid)
{
    char stat[STAT_MAX];
    const char *fields = read_stat(pid, stat);
    return fields == NULL || fields[0] == 'Z';
}

static bool is_descendant(pid_t pid, int depth)
{
    for (; depth > 0 && pid > 0; depth--) {
        char stat[STAT_MAX];
        const char *fields = read_stat(pid, stat);
        pid = fields != NULL ? (pid_t)strtol(fields + 1, NULL, 10) : 0;
        if (pid == getpid()) {
            return true;
        }
    }
    return false;
}

/* Visits the descendants down to `depth` that have an entry in `folder`. A pod may share its process namespace. */
static void for_each_process(struct agent *agent, const char *folder, int depth, void (*visit)(struct agent *, pid_t))
{
    DIR *entries = opendir(folder);
    for (struct dirent *entry; entries != NULL && (entry = readdir(entries)) != NULL;) {
        pid_t pid = (pid_t)strtol(entry->d_name, NULL, 10);
        if (is_descendant(pid, depth)) {
            visit(agent, pid);
        }
    }
    if (entries != NULL) {
        closedir(entries);
    }
}

static void kill_process(struct agent *agent, pid_t pid)
{
    (void)agent;
    kill(pid, SIGKILL);
}

/* --- the notice --- */

static void open_registry(struct agent *agent)
{
    snprintf(agent->trainers, sizeof agent->trainers, "/tmp/diloco-trainers-XXXXXX");
    if (mkdtemp(agent->trainers) == NULL || setenv(DL_AGENT_TRAINERS, agent->trainers, 1) != 0) {
        fprintf(stderr, "diloco-agent: SIGTERM will go to the command first, since /tmp is not writable: %s\n",
                strerror(errno));
        agent->trainers[0] = 0;
    }
}

static void clear_registry(const struct agent *agent)
{
    DIR *entries = opendir(agent->trainers);
    for (struct dirent *entry; entries != NULL && (entry = readdir(entries)) != NULL;) {
        unlinkat(dirfd(entries), entry->d_name, 0);
    }
    if (entries != NULL) {
        closedir(entries);
    }
}

static void tell_once(struct agent *agent, pid_t pid)
{
    for (size_t i = 0; i < agent->told_count; i++) {
        if (agent->told[i] == pid) {
            return;
        }
    }
    if (agent->told_count < TOLD_MAX) {
        agent->told[agent->told_count++] = pid;
        kill(pid, SIGTERM);
    }
}

static void give_notice(struct agent *agent)
{
    if (agent->notice == NO_NOTICE) {
        for_each_process(agent, agent->trainers, DEPTH_MAX, tell_once);
        agent->notice = agent->told_count > 0 ? TO_TRAINERS : TO_CHILDREN;
    }
}

static void pass_on_notice(struct agent *agent)
{
    for (size_t i = agent->told_count; i-- > 0;) {
        if (has_ended(agent->told[i])) {
            agent->told[i] = agent->told[--agent->told_count];
        }
    }
    if (agent->notice == TO_TRAINERS && agent->told_count == 0) {
        agent->notice = TO_ALL;
        agent->flushed_ms = now_ms() + FLUSH_MS;
    } else if (agent->notice == TO_ALL && now_ms() >= agent->flushed_ms) {
        for_each_process(agent, "/proc", DEPTH_MAX, tell_once);
    } else if (agent->notice == TO_CHILDREN) {
        for_each_process(agent, "/proc", 1, tell_once);
    }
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
    agent->notice = NO_NOTICE;
    agent->told_count = 0;
    clear_registry(agent);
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

static void read_order(struct agent *agent)
{
    char order[DL_AGENT_ORDER_MAX], *rest = NULL;
    if (agent->order_file == NULL || !read_text(agent->order_file, order, sizeof order) ||
        strcmp(order, agent->order) == 0) {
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
    give_notice(agent);
    enter(agent, STOPPING, strtol(rest, NULL, 10) * INT64_C(1000));
}

/* Returns false when it is time to exit. */
static bool advance(struct agent *agent)
{
    bool has_descendants = reap(agent), is_due = now_ms() >= agent->until_ms;
    /* After a notice a trainer may outlive its wrapper. The kubelet's grace period limits the wait. */
    if (agent->is_terminating && agent->child == 0 && (!has_descendants || agent->notice == NO_NOTICE)) {
        return false;
    }
    pass_on_notice(agent);
    if (agent->state == RUNNING && agent->child == 0 && !agent->is_terminating) {
        if (agent->order_file == NULL) {
            return false;
        }
        enter(agent, ENDED, agent->linger_ms);
    } else if (agent->state == STOPPING && !has_descendants) {
        agent->code = EXIT_SIGNAL + SIGTERM;
        enter(agent, IDLE, IDLE_MS_MAX);
    } else if (agent->state == STOPPING && is_due) {
        for_each_process(agent, "/proc", DEPTH_MAX, kill_process);
    } else if (is_due && !agent->is_terminating && (agent->state == IDLE || agent->state == ENDED)) {
        return false;
    }
    if (agent->state == IDLE && agent->wants_start && !agent->is_terminating) {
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
            give_notice(agent);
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

static int supervise(struct agent *agent, const char *port)
{
    for (size_t i = 0; i < CLIENTS + CLIENTS_MAX; i++) {
        agent->watched[i] = (struct pollfd){.fd = -1, .events = POLLIN};
    }
    agent->watched[SIGNALS].fd = watch_signals();
    if (agent->watched[SIGNALS].fd >= 0) {
        record(agent->command[0], agent->watched[SIGNALS].fd);
    }
    if (agent->watched[SIGNALS].fd < 0 || prctl(PR_SET_CHILD_SUBREAPER, 1UL) != 0) {
        complain("cannot supervise", agent->command[0]);
        return EXIT_FAILURE;
    }
    agent->watched[LISTENER].fd = port != NULL ? listen_at(port) : -1;
    read_order(agent);
    if (agent->order_file != NULL && agent->order[0] == 0) {
        fprintf(stderr, "error diloco-agent: %s has no order; the pod's annotations must not be removed\n",
                agent->order_file);
        return DL_EXIT_USAGE;
    }
    open_registry(agent);
    if (agent->order_file == NULL) {
        start(agent);
    }
    while (advance(agent)) {
        bool awaits_signal = agent->order_file == NULL && agent->notice == NO_NOTICE;
        if (poll(agent->watched, CLIENTS + CLIENTS_MAX, awaits_signal ? -1 : TICK_MS) > 0) {
            take_signals(agent);
            serve(agent);
        }
        read_order(agent);
    }
    clear_registry(agent);
    rmdir(agent->trainers);
    return agent->code;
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
    if (argc > 2 && strcmp(argv[1], "supervise") == 0) {
        return supervise(&(struct agent){.command = argv + 2}, NULL);
    }
    if (argc > 5 && strcmp(argv[1], "run") == 0) {
        int64_t linger_ms = strtol(argv[4], NULL, 10) * INT64_C(1000);
        return supervise(&(struct agent){.order_file = argv[2], .linger_ms = linger_ms, .command = argv + 5}, argv[3]);
    }
    fprintf(
        stderr,
        "usage: diloco-agent install PATH | supervise COMMAND... | run ORDER_FILE PORT LINGER_SECONDS COMMAND...\n");
    return DL_EXIT_USAGE;
}
