/* weightless LEARNER PARAMETERS STEP-SECONDS [GLOO-SECONDS]: a learner that holds no weights, so that a syncer
 * of a large model can be measured on one machine. It sleeps instead of computing, pushes the same noise in every
 * round and ignores updates, except that each byte to or from its ranks takes GLOO-SECONDS. Reads DILOCO_JOB,
 * DILOCO_ENDPOINTS and DILOCO_TOKEN. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/hash/rng.h"
#include "common/mem.h"
#include "common/spec/spec.h"
#include "worker/link/diloco.h"

enum { WIDTH = 2048, TOKENS = 65536, SEQUENCES = 8, NOISE_BLOCKS = 256, CODECS = DILOCO_INT2 + 1 };

/* Repeated to fill a fragment. */
static uint8_t weights[CODECS][NOISE_BLOCKS * DILOCO_BLOCK * sizeof(float)];
static uint8_t pushes[CODECS][sizeof weights[0]];
static double gloo_seconds;
static _Atomic int64_t done_ns[DL_SPEC_FRAGMENTS_MAX]; /* When the transfer of each fragment ends. */
static const size_t block_bytes[CODECS] = {1024, 512, 260, 132, 68};

/* A third of a push is the same on all learners. */
static int draw_noise(uint64_t learner, struct diloco_error *error)
{
    static float weight[NOISE_BLOCKS * DILOCO_BLOCK], push[DL_COUNT_OF(weight)];
    struct dl_rng shared, own;
    dl_rng_init(&shared, 1, 0);
    dl_rng_init(&own, 2, learner);
    for (size_t i = 0; i < DL_COUNT_OF(weight); i++) {
        weight[i] = 0.02f * dl_rng_normal(&shared);
        push[i] = 0.001f * (dl_rng_normal(&shared) + 2 * dl_rng_normal(&own));
    }
    int rc = 0;
    for (enum diloco_codec codec = DILOCO_FLOAT32; codec <= DILOCO_INT2 && rc == 0; codec++) {
        rc = diloco_encode(codec, weight, NOISE_BLOCKS, weights[codec], error);
        rc = rc == 0 ? diloco_encode(codec, push, NOISE_BLOCKS, pushes[codec], error) : rc;
    }
    return rc;
}

static int wait_for(void *context, uint32_t fragment)
{
    (void)context;
    int64_t left_ns = done_ns[fragment] - dl_now_ns();
    usleep(left_ns > 0 ? (useconds_t)(left_ns / 1000) : 0);
    return 0;
}

/* As in the Python package, transfers take turns, and run beside training where the task allows it. */
static int begin(void *context, const struct diloco_task *task)
{
    static int64_t busy_ns;
    if (task->kind == DILOCO_TASK_PUSH || task->kind == DILOCO_TASK_READ) {
        const uint8_t *noise = task->kind == DILOCO_TASK_PUSH ? pushes[task->codec] : weights[task->codec];
        size_t period = NOISE_BLOCKS * block_bytes[task->codec];
        for (uint64_t at = 0; at < task->size; at += period) {
            memcpy((uint8_t *)task->bytes + at, noise, DL_MIN(period, task->size - at));
        }
    }
    if (gloo_seconds == 0 || task->bytes == NULL) {
        return DILOCO_COPIED;
    }
    int64_t now_ns = dl_now_ns();
    done_ns[task->fragment] = busy_ns = DL_MAX(busy_ns, now_ns) + (int64_t)(1e9 * gloo_seconds * (double)task->size);
    if ((task->flags & DILOCO_TASK_OVERLAPS) != 0) {
        return DILOCO_COPYING;
    }
    (void)wait_for(context, task->fragment);
    return DILOCO_COPIED;
}

static void print(void *context, int level, const char *line)
{
    (void)context;
    if (level >= 1) {
        fprintf(stderr, "%s\n", line);
    }
}

static int join(struct diloco *d, uint64_t parameters, struct diloco_info *info, struct diloco_error *error)
{
    static const struct diloco_shards shards = {
        .struct_size = sizeof shards, .begin = begin, .wait = wait_for, .abilities = DILOCO_ORTHOGONALIZES};
    static const uint64_t shape[] = {WIDTH, WIDTH};
    int rc = diloco_use_shards(d, &shards, error);
    for (uint32_t t = 0; (uint64_t)t * WIDTH * WIDTH < parameters && rc == 0; t++) {
        char name[40];
        snprintf(name, sizeof name, "matrix%u.weight", t);
        rc = diloco_register(d, name, NULL, 2, shape, DILOCO_WEIGHT, t, error);
    }
    rc = rc == 0 ? diloco_lease_data(d, SEQUENCES, error) : rc;
    return rc == 0 ? diloco_join(d, info, error) : rc;
}

int main(int argc, char **argv)
{
    if (argc != 4 && argc != 5) {
        fprintf(stderr, "usage: weightless LEARNER PARAMETERS STEP-SECONDS [GLOO-SECONDS]\n");
        return 2;
    }
    gloo_seconds = argc == 5 ? strtod(argv[4], NULL) : 0;
    const struct diloco_options options = {.struct_size = sizeof options,
                                           .info_size = sizeof(struct diloco_info),
                                           .job = secure_getenv("DILOCO_JOB"),
                                           .endpoints = secure_getenv("DILOCO_ENDPOINTS"),
                                           .token = secure_getenv("DILOCO_TOKEN"),
                                           .learner = (int32_t)strtol(argv[1], NULL, 10),
                                           .log = print,
                                           .serve_listen = "off"};
    struct diloco *d = NULL;
    struct diloco_error error;
    struct diloco_info info;
    int rc = draw_noise((uint64_t)options.learner, &error);
    rc = rc == 0 ? diloco_open(&options, &d, &error) : rc;
    rc = rc == 0 ? join(d, strtoull(argv[2], NULL, 10), &info, &error) : rc;
    while (rc == DILOCO_CONTINUE) {
        struct diloco_range range;
        for (uint64_t left = SEQUENCES; left > 0 && diloco_data(d, left, &range, &error) == 0;) {
            left -= range.count;
        }
        usleep((useconds_t)(1e6 * strtod(argv[3], NULL)));
        rc = diloco_step(d, TOKENS, 1, &info, &error);
    }
    if (rc < 0) {
        print(NULL, 3, error.text);
    }
    diloco_close(d);
    return rc < 0;
}
