/* Forks while another thread checks a joiner's ticket, as when a DataLoader starts its workers
 * (common/transport/fork_guard.h). */
#include <openssl/hmac.h>
#include <pthread.h>
#include <stdatomic.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tests/unit/unit.h"
#include "worker/link/peers/serve_http.h"

enum { TRIALS = 20, FORKS_MAX = 32, PAUSE_US = 100, HANG_SECONDS = 60 };

static const char request[] = "GET /v1/state HTTP/1.1\r\nAuthorization: Bearer 1.2."
                              "0000000000000000000000000000000000000000000000000000000000000000\r\n\r\n";
static pthread_barrier_t started;
static atomic_int status;

/* The thread neither starts nor ends during a fork, since a sanitizer takes locks of its own then. */
static void *check_ticket(void *unused)
{
    struct wk_http_request parsed;
    pthread_barrier_wait(&started);
    atomic_store(&status, wk_http_request_parse(request, strlen(request), "key", 0, &parsed));
    pause();
    return unused;
}

static bool succeeds(pid_t child)
{
    int result = -1;
    return child > 0 && waitpid(child, &result, 0) == child && result == 0;
}

/* Python's multiprocessing computes this before a worker hands over its first tensor. */
static _Noreturn void authenticate(void)
{
    unsigned char mac[EVP_MAX_MD_SIZE];
    alarm(HANG_SECONDS);
    _exit(HMAC(EVP_md5(), "key", 3, (const unsigned char *)"challenge", 9, mac, NULL) != NULL ? 0 : 1);
}

static _Noreturn void fork_during_a_check(void)
{
    pthread_t thread;
    pid_t children[FORKS_MAX];
    size_t count = 0;
    if (pthread_barrier_init(&started, NULL, 2) != 0 || pthread_create(&thread, NULL, check_ticket, NULL) != 0) {
        _exit(1);
    }
    pthread_barrier_wait(&started);
    do {
        usleep(PAUSE_US); /* Spreads the forks over the check. */
        children[count] = fork();
        if (children[count++] == 0) {
            authenticate();
        }
    } while (count < FORKS_MAX && atomic_load(&status) == 0);
    bool is_fine = true;
    for (size_t i = 0; i < count; i++) {
        is_fine = succeeds(children[i]) && is_fine;
    }
    while (atomic_load(&status) == 0) {
        usleep(PAUSE_US);
    }
    _exit(is_fine && atomic_load(&status) == 401 ? 0 : 1);
}

/* A process's first HMAC holds OpenSSL's locks longest, so each trial has a new process. */
static void test_a_child_inherits_no_lock(void)
{
    for (int trial = 0; trial < TRIALS; trial++) {
        pid_t learner = fork();
        if (learner == 0) {
            fork_during_a_check();
        }
        CU_ASSERT_TRUE_FATAL(succeeds(learner));
    }
}

UNIT_MAIN("fork_guard", {"a child inherits no lock", test_a_child_inherits_no_lock})
