/* syncer_rig: a real diloco-syncer and learners that train nothing, for the benches of whole rounds.
 *
 * Learners are threads of the bench that do nothing but call diloco_step: each round moves every learner's encoded
 * fragment in and the new version out to all. Rounds follow each other without a pause, with the default outer step,
 * its usual codecs and a disk. For tests/bench alone; a failure ends the program. */
#ifndef DL_TESTS_BENCH_SYNCER_RIG_H
#define DL_TESTS_BENCH_SYNCER_RIG_H

#include <arpa/inet.h>
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "common/mem.h"
#include "common/net/socket.h"
#include "tests/bench/bench.h"
#include "worker/link/diloco.h"

#define RIG_LEARNERS_MAX 64
#define RIG_FRAGMENTS_MAX 8
#define RIG_SHARDS_MAX 4
#define RIG_TEXT_BYTES 262144
#define RIG_ROUND_SECONDS_MAX 180

struct rig_setup {
    const char *program;                         /* diloco-syncer */
    uint32_t learners, fragments, rows, columns; /* A fragment is one tensor of rows x columns. */
    uint32_t pause_us;                           /* Between two steps. */
    uint32_t shards;                             /* 0 is 1. */
};

struct rig { /* One at a time. */
    struct rig_setup setup;
    char folder[64], address[64];
    pid_t pid; /* Shard 0's, and so is the address. */
    struct rig_shard {
        char address[64];
        pid_t pid;
    } more[RIG_SHARDS_MAX - 1]; /* The other ones. */
    atomic_bool stop;
    _Atomic uint64_t last_round;
    uint32_t started;
    pthread_t threads[RIG_LEARNERS_MAX];
    struct rig_learner {
        struct rig *rig;
        int number;
        _Atomic uint64_t updates;
    } learners[RIG_LEARNERS_MAX];
};

static inline void rig_fail(const char *what)
{
    perror(what);
    exit(1);
}

static inline uint64_t rig_fragment_bytes(const struct rig_setup *setup)
{
    return (uint64_t)setup->rows * setup->columns * sizeof(float);
}

/* Returns a fragment's weights, in large pages as the built-in trainer's are. Steps move them so little against their
 * norm that they are not orthogonalized. */
static inline float *rig_weights(const struct rig_setup *setup)
{
    float *weights = dl_alloc_large(rig_fragment_bytes(setup));
    if (weights == NULL) {
        rig_fail("bench: memory");
    }
    for (uint64_t i = 0; i < rig_fragment_bytes(setup) / sizeof *weights; i++) {
        weights[i] = 1;
    }
    return weights;
}

/* build/VARIANT/bench/NAME stands beside build/VARIANT/bin. */
static inline void rig_find_program(const char *argv0, const char *name, char *path, size_t size)
{
    const char *slash = strrchr(argv0, '/');
    snprintf(path, size, "%.*s/../bin/%s", slash == NULL ? 1 : (int)(slash - argv0), slash == NULL ? "." : argv0, name);
}

/* --- the syncer --------------------------------------------------------------------------------------------------- */

static inline void rig_write_file(const struct rig *rig, const char *name, const char *text)
{
    char path[128];
    snprintf(path, sizeof path, "%s/%s", rig->folder, name);
    FILE *file = fopen(path, "w");
    if (file == NULL || fputs(text, file) < 0 || fclose(file) != 0) {
        rig_fail(path);
    }
}

static inline void rig_write_job(const struct rig *rig)
{
    const struct rig_setup *s = &rig->setup;
    uint32_t learners = DL_MAX(s->learners, 1u), interval = DL_MAX(s->fragments, 2u);
    char text[2048];
    snprintf(
        text, sizeof text,
        "{\"apiVersion\":\"diloco.dev/v1alpha1\",\"kind\":\"DecoupledDiLoCoJob\",\"metadata\":{\"name\":\"bench\"},"
        "\"spec\":{\"training\":{\"tokenBudget\":1000000000000,\"data\":{\"paths\":[\"/dev/null\"]}},"
        "\"sync\":{\"fragments\":%u,\"interval\":%u,\"overlap\":1,\"warmup\":{\"steps\":0},\"quorum\":%u,"
        "\"compression\":\"int4\",\"broadcastCompression\":\"int4\",\"grace\":{\"mode\":\"none\"}},"
        "\"learners\":{\"min\":1,\"max\":%u,\"replicas\":%u},\"syncer\":{\"shards\":%u}}}",
        s->fragments, interval, learners, learners, learners, DL_MAX(s->shards, 1u));
    rig_write_file(rig, "job.json", text);
    rig_write_file(rig, "token", "bench\n");
}

static inline void rig_start_shard(struct rig *rig, uint32_t shard, pid_t *pid, char address[64])
{
    char job[128], token[128], port[128], state[128], number[16];
    snprintf(number, sizeof number, "%u", shard);
    snprintf(job, sizeof job, "%s/job.json", rig->folder);
    snprintf(token, sizeof token, "%s/token", rig->folder);
    snprintf(port, sizeof port, "%s/port-%u", rig->folder, shard);
    snprintf(state, sizeof state, shard == 0 ? "%s/state" : "%s/state-%u", rig->folder, shard);
    *pid = fork();
    if (*pid == 0) {
        execl(rig->setup.program, rig->setup.program, "--job", job, "--shard", number, "--listen", "127.0.0.1:0",
              "--token-file", token, "--port-file", port, "--state-dir", state, "--log-level", "error", (char *)NULL);
        _exit(127);
    }
    for (int i = 0; i < 500; i++) {
        FILE *file = fopen(port, "r");
        bool got = file != NULL && fgets(address, 64, file) != NULL;
        if (file != NULL) {
            fclose(file);
        }
        if (got) {
            address[strcspn(address, "\n")] = '\0';
            return;
        }
        usleep(20000);
    }
    rig_fail("bench: the syncer did not start");
}

/* A line of /proc/PID/status in MB: "VmRSS:", "VmHWM:". */
static inline double rig_memory_mb(pid_t pid, const char *key)
{
    char path[64], line[256];
    double kib = 0;
    snprintf(path, sizeof path, "/proc/%d/status", (int)pid);
    FILE *file = fopen(path, "r");
    if (file == NULL) {
        rig_fail(path);
    }
    while (fgets(line, sizeof line, file) != NULL) {
        if (strncmp(line, key, strlen(key)) == 0) {
            kib = strtod(line + strlen(key), NULL);
        }
    }
    fclose(file);
    return kib * 1024e-6;
}

/* Connects with the socket options of learners (dl_socket_prepare). */
static inline int rig_connect(const char *where)
{
    char host[64];
    snprintf(host, sizeof host, "%s", where);
    char *colon = strrchr(host, ':');
    struct sockaddr_in peer = {.sin_family = AF_INET};
    *colon = '\0';
    peer.sin_port = htons((uint16_t)strtoul(colon + 1, NULL, 10));
    inet_pton(AF_INET, host, &peer.sin_addr);
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    dl_socket_prepare(fd, (const struct sockaddr *)&peer);
    if (connect(fd, (struct sockaddr *)&peer, sizeof peer) != 0) {
        rig_fail("bench: connect");
    }
    return fd;
}

/* GET `path`; the whole answer in `text`. */
static inline void rig_get(const struct rig *rig, const char *path, char *text, size_t size)
{
    char request[128];
    snprintf(request, sizeof request, "GET %s HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n", path);
    int fd = rig_connect(rig->address);
    size_t used = 0;
    ssize_t got = send(fd, request, strlen(request), 0);
    while (got > 0 && used < size - 1) {
        got = recv(fd, text + used, size - 1 - used, 0);
        used += got > 0 ? (size_t)got : 0;
    }
    text[used] = '\0';
    close(fd);
}

static inline double rig_number_after(const char *text, const char *key)
{
    const char *at = strstr(text, key);
    return at == NULL ? 0 : strtod(at + strlen(key), NULL);
}

/* --- learners ----------------------------------------------------------------------------------------------------- */

static inline void rig_must(int code, const struct diloco_error *error)
{
    if (code < 0) {
        fprintf(stderr, "bench: %s\n", error->text);
        exit(1);
    }
}

static inline void *rig_learn(void *argument)
{
    struct rig_learner *self = argument;
    struct rig *rig = self->rig;
    const struct rig_setup *s = &rig->setup;
    struct diloco_error error;
    struct diloco_info info = {0};
    char endpoints[RIG_SHARDS_MAX * 80], uid[32];
    int used = snprintf(endpoints, sizeof endpoints, "ws://%s", rig->address);
    for (uint32_t i = 1; i < s->shards; i++) {
        used += snprintf(endpoints + used, sizeof endpoints - (size_t)used, ",ws://%s", rig->more[i - 1].address);
    }
    snprintf(uid, sizeof uid, "bench:%d", self->number);
    struct diloco_options options = {.struct_size = sizeof options,
                                     .job = "bench",
                                     .endpoints = endpoints,
                                     .token = "bench",
                                     .learner = self->number,
                                     .uid = uid};
    struct diloco *d = NULL;
    float *values[RIG_FRAGMENTS_MAX];
    rig_must(diloco_open(&options, &d, &error), &error);
    for (uint32_t p = 0; p < s->fragments; p++) {
        const uint64_t shape[2] = {s->rows, s->columns};
        char name[8] = {(char)('a' + p), '\0'};
        values[p] = rig_weights(s);
        rig_must(diloco_register(d, name, values[p], 2, shape, DILOCO_WEIGHT, 0, &error), &error);
    }
    rig_must(diloco_join(d, &info, &error), &error);
    atomic_store(&self->updates, info.updates_total);
    while (!atomic_load(&rig->stop)) {
        for (uint32_t p = 0; p < s->fragments; p++) {
            values[p][info.step % 1000] += 1e-3f;
        }
        rig_must(diloco_step(d, 32, 1.0f, &info, &error), &error);
        atomic_store(&self->updates, info.updates_total);
        uint64_t seen = atomic_load(&rig->last_round);
        while (info.last_round > seen && !atomic_compare_exchange_weak(&rig->last_round, &seen, info.last_round)) {
        }
        usleep(s->pause_us);
    }
    diloco_close(d);
    for (uint32_t p = 0; p < s->fragments; p++) {
        free(values[p]);
    }
    return NULL;
}

static inline void rig_wait_for_round(const struct rig *rig, uint64_t round)
{
    int64_t since_ns = dl_now_ns();
    uint64_t seen = 0;
    for (uint64_t now = 0; now < round; now = atomic_load(&rig->last_round)) {
        if (now > seen) {
            seen = now;
            since_ns = dl_now_ns();
        }
        if (dl_now_ns() - since_ns > RIG_ROUND_SECONDS_MAX * DL_NS_PER_SECOND) {
            fprintf(stderr, "bench: no round within %d seconds\n", RIG_ROUND_SECONDS_MAX);
            exit(1);
        }
        usleep(1000);
    }
}

static inline void rig_start(struct rig *rig, const struct rig_setup *setup)
{
    *rig = (struct rig){.setup = *setup, .folder = "/tmp/diloco-bench-XXXXXX"};
    if (mkdtemp(rig->folder) == NULL) {
        rig_fail(rig->folder);
    }
    rig_write_job(rig);
    rig_start_shard(rig, 0, &rig->pid, rig->address);
    for (uint32_t i = 1; i < setup->shards; i++) {
        rig_start_shard(rig, i, &rig->more[i - 1].pid, rig->more[i - 1].address);
    }
    for (uint32_t i = 0; i < setup->learners; i++) {
        rig->learners[i].rig = rig;
        rig->learners[i].number = (int)i;
        if (pthread_create(&rig->threads[i], NULL, rig_learn, &rig->learners[i]) != 0) {
            rig_fail("bench: thread");
        }
    }
    rig->started = setup->learners;
}

/* Ends learners and syncer and removes the folder. */
static inline void rig_stop(struct rig *rig)
{
    atomic_store(&rig->stop, true);
    for (uint32_t i = 0; i < rig->started; i++) {
        pthread_join(rig->threads[i], NULL);
    }
    kill(rig->pid, SIGTERM);
    waitpid(rig->pid, NULL, 0);
    for (uint32_t i = 1; i < rig->setup.shards; i++) {
        kill(rig->more[i - 1].pid, SIGTERM);
        waitpid(rig->more[i - 1].pid, NULL, 0);
    }
    char command[128];
    snprintf(command, sizeof command, "rm -rf '%s'", rig->folder);
    if (system(command) != 0) {
        rig_fail(rig->folder);
    }
}

#endif
