/* Plays torchrun for the tests: `launch PROGRAM ARGUMENT...` in each pod of a learner. It reads the same variables. The
 * pod of rank 0 waits until all others have connected, and then runs the program. When one pod goes, all fail, as the
 * ranks of a sharded model do. */
#include <netdb.h>
#include <netinet/in.h>
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define PODS_MAX 64
#define MEET_SECONDS 120 /* A pod's name may be unknown for the first seconds, and its image may have to be fetched. */

static volatile sig_atomic_t is_asked_to_stop;

static void on_term(int number)
{
    (void)number;
    is_asked_to_stop = 1;
}

static void fail(const char *what, const char *about)
{
    printf("error launch: %s %s\n", what, about);
    exit(1);
}

static const char *variable(const char *name)
{
    const char *value = getenv(name);
    if (value == NULL) {
        fail("this variable is not set:", name);
    }
    return value;
}

static int number(const char *name)
{
    return (int)strtol(variable(name), NULL, 10);
}

static time_t now(void)
{
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec;
}

/* Connects to the pod of rank 0 by its name, again and again until it answers. */
static int reach_first(void)
{
    struct addrinfo hints = {.ai_family = AF_INET, .ai_socktype = SOCK_STREAM}, *found = NULL;
    for (time_t until = now() + MEET_SECONDS; now() < until && !is_asked_to_stop; sleep(1)) {
        if (getaddrinfo(variable("PET_MASTER_ADDR"), variable("PET_MASTER_PORT"), &hints, &found) != 0) {
            continue;
        }
        int connection = socket(AF_INET, SOCK_STREAM, 0);
        int failed = connect(connection, found->ai_addr, found->ai_addrlen);
        freeaddrinfo(found);
        if (failed == 0) {
            return connection;
        }
        close(connection);
    }
    fail("cannot reach", getenv("PET_MASTER_ADDR"));
    return -1;
}

/* Ranks above 0: the byte that comes is the exit code of all. */
static int follow(int rank)
{
    unsigned char byte = (unsigned char)rank;
    int connection = reach_first();
    if (write(connection, &byte, 1) != 1) {
        fail("cannot write to", "rank 0");
    }
    printf("rank %d has joined\n", rank);
    return read(connection, &byte, 1) == 1 ? byte : 1;
}

/* Rank 0: waits for each of the others once. */
static void gather(int pods, struct pollfd *others)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)number("PET_MASTER_PORT"))};
    int listener = socket(AF_INET, SOCK_STREAM, 0), yes = 1;
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) != 0 || listen(listener, PODS_MAX) != 0) {
        fail("cannot listen at port", getenv("PET_MASTER_PORT"));
    }
    struct pollfd entrance = {.fd = listener, .events = POLLIN};
    time_t until = now() + MEET_SECONDS;
    for (int met = 1; met < pods;) {
        if (now() >= until || is_asked_to_stop) {
            fail("not all pods have come to", "rank 0");
        }
        if (poll(&entrance, 1, 1000) != 1) {
            continue;
        }
        unsigned char rank = 0;
        int connection = accept(listener, NULL, NULL);
        if (read(connection, &rank, 1) != 1 || rank == 0 || rank >= pods || others[rank].fd >= 0) {
            fail("a pod came twice, or with a wrong rank, to", "rank 0");
        }
        others[rank] = (struct pollfd){.fd = connection, .events = POLLIN};
        met++;
    }
    close(listener);
    printf("all %d pods are here\n", pods);
}

/* Runs the program until it ends, or until another pod is gone. */
static int lead(int pods, char **program)
{
    struct pollfd others[PODS_MAX];
    for (int i = 0; i < PODS_MAX; i++) {
        others[i].fd = -1; /* poll() passes over these. */
    }
    gather(pods, others);
    fflush(stdout);
    pid_t child = fork();
    if (child == 0) {
        execv(program[0], program);
        _exit(127);
    }
    int status = 0;
    bool is_told = false;
    while (waitpid(child, &status, WNOHANG) == 0) {
        if (poll(others, PODS_MAX, 100) > 0) {
            kill(child, SIGKILL);
            waitpid(child, &status, 0);
            fail("another pod is gone, so this one fails as well:", "rank 0");
        }
        if (is_asked_to_stop && !is_told) {
            kill(child, SIGTERM);
            is_told = true;
        }
    }
    unsigned char code = WIFEXITED(status) ? (unsigned char)WEXITSTATUS(status) : 1;
    for (int i = 1; i < pods; i++) {
        if (write(others[i].fd, &code, 1) != 1) {
            printf("rank %d is gone already\n", i);
        }
    }
    return code;
}

int main(int argc, char **argv)
{
    int pods = number("PET_NNODES"), rank = number("PET_NODE_RANK");
    setvbuf(stdout, NULL, _IOLBF, 0);
    if (argc < 2 || pods < 1 || pods > PODS_MAX || rank < 0 || rank >= pods) {
        fail("wrong arguments or variables", "");
    }
    sigaction(SIGTERM, &(struct sigaction){.sa_handler = on_term}, NULL);
    signal(SIGPIPE, SIG_IGN);
    return rank == 0 ? lead(pods, argv + 1) : follow(rank);
}
