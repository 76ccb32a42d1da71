/* What diloco_step costs a trainer of 100 million parameters: a step in which nothing is due, and the exchange of
 * one fragment (its push and its update), for tensors in memory and for a trainer that copies them by itself, at
 * once or while it trains on.
 *
 * A learner trains nothing. An idle step is the median of those without a push or an update, and what all steps took
 * beyond that, divided by the updates, is what an exchange costs the trainer. Times are processor time of the
 * trainer's thread, so that other work on the machine does not count.
 */
#include "tests/bench/syncer_rig.h"

#define FRAGMENTS 8
#define ROWS 3125
#define COLUMNS 4000 /* 12.5 million parameters a fragment. */
#define UPDATES (8 * FRAGMENTS)
#define STEPS_MAX 100000
#define IDLE_STEPS_MIN 16
#define PAUSE_US 3000

enum way { IN_MEMORY, COPIED, COPYING };

/* A trainer's own copies. With COPYING a thread makes them while the next step computes, as a device would. */
struct copier {
    enum way way;
    float *tensors[FRAGMENTS];
    uint64_t bytes;
    pthread_t thread;
    bool under_way;
    struct diloco_piece piece;
};

static void copy_piece(struct copier *copier, const struct diloco_piece *piece, bool writes)
{
    float *tensor = copier->tensors[piece->tensor] + piece->first;
    memcpy(writes ? tensor : piece->values, writes ? piece->values : tensor, piece->count * sizeof(float));
}

static void *copy_beside(void *context)
{
    struct copier *copier = context;
    copy_piece(copier, &copier->piece, false);
    return NULL;
}

static int read_tensors(void *context, uint32_t fragment, const struct diloco_piece *pieces, uint32_t count)
{
    struct copier *copier = context;
    (void)fragment;
    for (uint32_t i = 0; i < count; i++) {
        copier->bytes += pieces[i].count * sizeof(float);
    }
    if (copier->way == COPYING && count == 1 && !copier->under_way) {
        copier->piece = pieces[0];
        copier->under_way = pthread_create(&copier->thread, NULL, copy_beside, copier) == 0;
        return copier->under_way ? DILOCO_COPYING : -1;
    }
    for (uint32_t i = 0; i < count; i++) {
        copy_piece(copier, &pieces[i], false);
    }
    return DILOCO_COPIED;
}

static int write_tensors(void *context, uint32_t fragment, const struct diloco_piece *pieces, uint32_t count)
{
    struct copier *copier = context;
    (void)fragment;
    for (uint32_t i = 0; i < count; i++) {
        copier->bytes += pieces[i].count * sizeof(float);
        copy_piece(copier, &pieces[i], true);
    }
    return DILOCO_COPIED;
}

static int finish_copies(void *context)
{
    struct copier *copier = context;
    if (copier->under_way) {
        copier->under_way = false;
        return pthread_join(copier->thread, NULL);
    }
    return 0;
}

struct cost {
    double idle_us, exchange_ms, exchange_mb; /* MB: copied by the trainer. */
    double memory_mb;                         /* What the library holds beside the tensors. */
};

static struct diloco *open_learner(const struct rig *rig, struct copier *copier)
{
    char endpoint[80];
    struct diloco_error error;
    struct diloco *d = NULL;
    snprintf(endpoint, sizeof endpoint, "ws://%s", rig->address);
    const struct diloco_options options = {
        .struct_size = sizeof options, .job = "bench", .endpoints = endpoint, .token = "bench", .learner = 0};
    const struct diloco_memory memory = {.struct_size = sizeof memory,
                                         .context = copier,
                                         .read = read_tensors,
                                         .write = write_tensors,
                                         .finish = finish_copies};
    rig_must(diloco_open(&options, &d, &error), &error);
    if (copier->way != IN_MEMORY) {
        rig_must(diloco_use_memory(d, &memory, &error), &error);
    }
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        const uint64_t shape[2] = {ROWS, COLUMNS};
        char name[8] = {(char)('a' + p), '\0'};
        copier->tensors[p] = rig_weights(&rig->setup);
        float *data = copier->way == IN_MEMORY ? copier->tensors[p] : NULL;
        rig_must(diloco_register(d, name, data, 2, shape, DILOCO_WEIGHT, 0, &error), &error);
    }
    return d;
}

static double now_of_thread(void)
{
    struct timespec now;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return (double)now.tv_sec + (double)now.tv_nsec * 1e-9;
}

static struct cost measure(const char *program, enum way way)
{
    static double seconds[STEPS_MAX];
    struct rig rig;
    struct copier copier = {.way = way};
    struct diloco_error error;
    struct diloco_info info = {0};
    const struct rig_setup setup = {.program = program, .fragments = FRAGMENTS, .rows = ROWS, .columns = COLUMNS};
    rig_start(&rig, &setup);
    double memory_mb = rig_memory_mb(getpid(), "VmRSS:");
    struct diloco *d = open_learner(&rig, &copier);
    rig_must(diloco_join(d, &info, &error), &error);
    uint64_t from = info.updates_total + FRAGMENTS; /* The first exchange of each takes its memory. */
    uint64_t bytes = 0;
    uint32_t steps = 0, idle_steps = 0;
    double sum = 0;
    while (info.updates_total < from + UPDATES && steps < STEPS_MAX) {
        usleep(PAUSE_US);
        uint64_t exchanges = info.pushes_total + info.updates_total;
        double start = now_of_thread();
        rig_must(diloco_step(d, 32, 1.0f, &info, &error), &error);
        if (info.updates_total < from) {
            bytes = copier.bytes;
            continue;
        }
        double took = now_of_thread() - start;
        sum += took;
        steps++;
        if (info.pushes_total + info.updates_total == exchanges) {
            seconds[idle_steps++] = took;
        }
    }
    bytes = copier.bytes - bytes;
    memory_mb = rig_memory_mb(getpid(), "VmRSS:") - memory_mb - FRAGMENTS * (double)rig_fragment_bytes(&setup) * 1e-6;
    double updates = (double)(info.updates_total - from);
    diloco_close(d);
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        free(copier.tensors[p]);
    }
    rig_stop(&rig);
    if (idle_steps < IDLE_STEPS_MIN) {
        rig_fail("bench: too few steps were idle to take their median: lower PAUSE_US");
    }
    struct bench_stats stats = bench_stats_of(seconds, idle_steps);
    return (struct cost){.idle_us = stats.median * 1e6,
                         .exchange_ms = (sum - stats.median * steps) / updates * 1e3,
                         .exchange_mb = (double)bytes * 1e-6 / updates,
                         .memory_mb = memory_mb};
}

int main(int argc, char **argv)
{
    static char path[512];
    struct bench_report report = {0};
    setvbuf(stdout, NULL, _IOLBF, 0);
    rig_find_program(argv[0], "diloco-syncer", path, sizeof path);
    const char *program = argc > 1 ? argv[1] : path;
    struct cost in_memory = measure(program, IN_MEMORY), copied = measure(program, COPIED),
                copying = measure(program, COPYING);
    printf("copied by the trainer for one exchange of %.0f MB in float32: %.1f MB\n", ROWS * COLUMNS * 4e-6,
           copied.exchange_mb);
    /* As worker/link/diloco.h has it: int4 both ways, one fragment in flight, and background work. */
    double fragment = ROWS * COLUMNS * 1e-6,
           formula_mb = 4 * FRAGMENTS * fragment + (2 * 0.5 + 2 * 0.5 + 8 + 4) * fragment;
    bench_add(&report, "learner_memory", copied.memory_mb, "MB", "formula", copied.memory_mb / formula_mb);
    bench_add(&report, "step_idle", in_memory.idle_us, "us", "limit_100_us", in_memory.idle_us / 100);
    bench_add(&report, "step_idle_copies", copied.idle_us, "us", "limit_100_us", copied.idle_us / 100);
    bench_add(&report, "step_exchange", in_memory.exchange_ms, "ms", NULL, 0);
    bench_add(&report, "step_exchange_copied", copied.exchange_ms, "ms", "step_exchange",
              copied.exchange_ms / in_memory.exchange_ms);
    bench_add(&report, "step_exchange_copying", copying.exchange_ms, "ms", "step_exchange",
              copying.exchange_ms / in_memory.exchange_ms);
    return bench_write(&report, "build/results/step.json");
}
