/* sleepers COUNT PARAMETERS STEP-SECONDS: many learners in one process, which sleep instead of computing. A step moves
 * a 16th of the parameters in a direction that all share. Reads DILOCO_JOB, DILOCO_ENDPOINTS and DILOCO_TOKEN.
 * The first learner prints the CPU time that all have spent on that mock training, for benchmarks to subtract. */
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "common/hash/rng.h"
#include "common/mem.h"
#include "worker/link/diloco.h"

enum { TENSORS = 24, TOKENS = 1024, SEQUENCES = 8, LINE = 16, STRIDE = 16 };

struct sleeper {
    pthread_t thread;
    struct diloco_options options;
    uint64_t each; /* Elements of a tensor. */
    double step_seconds;
};

static _Atomic int64_t training_ns;

static int64_t thread_ns(void)
{
    struct timespec time;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time);
    return time.tv_sec * INT64_C(1000000000) + time.tv_nsec;
}

static void print(void *context, int level, const char *line)
{
    if (level >= 2) {
        fprintf(stderr, "learner %d: %s\n", ((const struct sleeper *)context)->options.learner, line);
    }
}

static int step(const struct sleeper *self, struct diloco *d, float *values, struct dl_rng *rng,
                struct diloco_error *error)
{
    struct diloco_info info;
    struct diloco_range range;
    for (uint64_t left = SEQUENCES; left > 0 && diloco_data(d, left, &range, error) == 0;) {
        left -= range.count;
    }
    usleep((useconds_t)(1e6 * self->step_seconds * (0.98 + 0.04 * (double)dl_rng_uniform(rng))));
    int64_t began_ns = thread_ns();
    float size = 1e-5f * (1 + 0.2f * dl_rng_uniform(rng));
    for (uint64_t i = 0; i + LINE <= TENSORS * self->each; i += (uint64_t)LINE * STRIDE) {
        for (uint64_t k = i; k < i + LINE; k++) {
            values[k] += k % 2 == 0 ? size : -size;
        }
    }
    training_ns += thread_ns() - began_ns;
    if (self->options.learner == 0) {
        fprintf(stderr, "mock training: %.4f CPU s\n", 1e-9 * (double)training_ns);
    }
    return diloco_step(d, TOKENS, 1, &info, error);
}

static void *learn(void *context)
{
    struct sleeper *self = context;
    struct diloco *d = NULL;
    struct diloco_error error = {.text = "no memory"};
    struct diloco_info info;
    struct dl_rng rng;
    char name[40], uid[40]; /* As long as a pod's. */
    snprintf(uid, sizeof uid, "%08x-0000-4000-8000-%012x", (unsigned)self->options.learner, (unsigned)getpid());
    self->options.uid = uid;
    dl_rng_init(&rng, 1, (uint64_t)self->options.learner);
    DL_AUTO_FREE float *values = malloc(TENSORS * self->each * sizeof *values);
    for (uint64_t i = 0; values != NULL && i < TENSORS * self->each; i++) {
        values[i] = (float)(i * 2654435761u % 1000) * 1e-4f;
    }
    int rc = values != NULL ? diloco_open(&self->options, &d, &error) : -1;
    for (int t = 0; t < TENSORS && rc == 0; t++) {
        snprintf(name, sizeof name, "layer%d.weight", t);
        rc = diloco_register(d, name, values + (uint64_t)t * self->each, 1, &self->each, DILOCO_WEIGHT, (uint32_t)t,
                             &error);
    }
    rc = rc == 0 ? diloco_lease_data(d, SEQUENCES, &error) : rc;
    rc = rc == 0 ? diloco_join(d, &info, &error) : rc;
    while (rc == DILOCO_CONTINUE) {
        rc = step(self, d, values, &rng, &error);
    }
    if (rc < 0) {
        print(self, 3, error.text);
    }
    diloco_close(d);
    self->options.uid = NULL;
    return NULL;
}

int main(int argc, char **argv)
{
    long count = argc == 4 ? strtol(argv[1], NULL, 10) : 0, started = 0;
    DL_AUTO_FREE struct sleeper *all = count > 0 ? calloc((size_t)count, sizeof *all) : NULL;
    if (all == NULL) {
        fprintf(stderr, "usage: sleepers COUNT PARAMETERS STEP-SECONDS\n");
        return 2;
    }
    for (; started < count; started++) {
        struct sleeper *one = &all[started];
        one->each = strtoull(argv[2], NULL, 10) / TENSORS;
        one->step_seconds = strtod(argv[3], NULL);
        one->options = (struct diloco_options){.struct_size = sizeof one->options,
                                               .info_size = sizeof(struct diloco_info),
                                               .job = secure_getenv("DILOCO_JOB"),
                                               .endpoints = secure_getenv("DILOCO_ENDPOINTS"),
                                               .token = secure_getenv("DILOCO_TOKEN"),
                                               .learner = (int32_t)started,
                                               .log = print,
                                               .log_context = one,
                                               .serve_listen = "off"};
        if (pthread_create(&one->thread, NULL, learn, one) != 0) {
            break;
        }
    }
    for (long i = 0; i < started; i++) {
        pthread_join(all[i].thread, NULL);
    }
    return started == count ? 0 : 1;
}
