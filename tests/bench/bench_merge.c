/* Measures the CPU time of a default job's merge, beside the time to read as many bytes from memory.
 *
 *     merge [MILLION-PARAMETERS [REPEATS [portable | avx2 | avx512]]]
 *
 * A merge includes all that the syncer computes in a round: the norms of four pushes, the outer step, the quantized
 * delta and the checksums. The fragment is that of a model with 1 B parameters, and the pipeline has one thread. */
#include <semaphore.h>

#include "common/hash/rng.h"
#include "common/mem.h"
#include "common/tensor/codec.h"
#include "syncer/versions/pipeline.h"
#include "tests/bench/bench.h"

#define LEARNERS 4
#define WIDTH 2048
#define TENSORS_MAX 512
#define NOISE_BLOCKS 251
#define PARAMETER_BYTES 14 /* Weight, momentum and residual are each read and written. */

static const char job[] = "{apiVersion: diloco.dev/v1alpha1, kind: DecoupledDiLoCoJob, metadata: {name: merge},"
                          " spec: {training: {tokenBudget: 1T}, sync: {fragments: 1}, learners: {replicas: 4}}}";

struct bench {
    struct dl_layout *layout;
    struct sy_pipeline *pipeline;
    sem_t results;
    enum dl_codec codec;
    uint8_t *pushes[LEARNERS];
    double squares[LEARNERS][TENSORS_MAX];
    uint64_t padded, version, hash, sum;
};

static void must(enum dl_rc rc, const struct dl_err *err)
{
    if (rc != DL_OK) {
        fprintf(stderr, "bench_merge: %s\n", err->text);
        exit(1);
    }
}

static void *allocated(void *memory)
{
    must(memory == NULL ? DL_ENOMEM : DL_OK, &(struct dl_err){.text = "no memory"});
    return memory;
}

static void wake(void *context)
{
    sem_post(context);
}

static void run_round(struct bench *bench, bool is_seed)
{
    struct sy_task *task = allocated(sy_task_new(is_seed ? 1 : LEARNERS));
    for (uint32_t m = 0; m < task->input_count; m++) {
        for (uint32_t s = 0; s < bench->layout->slice_count; s++) {
            const struct dl_slice *slice = &bench->layout->slices[s];
            bench->squares[m][s] = dl_codec_sum_squares(
                bench->codec, bench->pushes[m] + dl_codec_bytes(bench->codec, slice->fragment_offset),
                sy_slice_blocks(slice), 0);
        }
        task->inputs[m] = (struct sy_task_push){.who.weight = 1.0 + m,
                                                .codec = bench->codec,
                                                .encoded = bench->pushes[m],
                                                .slice_squares = bench->squares[m]};
    }
    task->seed = is_seed;
    task->version = ++bench->version;
    task->delta_codec = bench->codec;
    task->momentum = (struct sy_momentum){.boost = 0.1, .gain = 1.3, .decay = 0.6};
    sy_pipeline_submit(bench->pipeline, task);
    sem_wait(&bench->results);
    task = sy_pipeline_result(bench->pipeline);
    must(task->error.rc, &task->error);
    bench->hash = task->frames->content_hash;
    sy_task_free(task);
}

static void run_merge(void *context)
{
    run_round(context, false);
}

static void run_read(void *context)
{
    struct bench *bench = context;
    uint64_t bytes = PARAMETER_BYTES * bench->padded + (LEARNERS + 1) * dl_codec_bytes(bench->codec, bench->padded);
    bench->sum += bench_read((const uint8_t *const *)bench->pushes, LEARNERS, 0, bytes / LEARNERS / 4096 * 4096, 1024);
}

static void fill_pushes(struct bench *bench, enum dl_codec codec)
{
    static float noise[NOISE_BLOCKS * DL_BLOCK];
    bench->codec = codec;
    for (uint32_t m = 0; m < LEARNERS; m++) {
        struct dl_rng rng;
        dl_rng_init(&rng, 1, m);
        for (size_t i = 0; i < DL_COUNT_OF(noise); i++) {
            noise[i] = 1e-3f * dl_rng_normal(&rng);
        }
        for (uint64_t at = 0; at < bench->padded; at += DL_COUNT_OF(noise)) {
            dl_codec_encode(codec, noise, DL_MIN(bench->padded - at, DL_COUNT_OF(noise)) / DL_BLOCK,
                            bench->pushes[m] + dl_codec_bytes(codec, at));
        }
    }
}

/* Square matrices with a vector after each, as in a transformer. */
static struct dl_layout *make_layout(double parameters)
{
    static struct dl_tensor tensors[TENSORS_MAX];
    uint32_t count = 0;
    for (uint64_t left = (uint64_t)parameters; left >= WIDTH && count < TENSORS_MAX; count += 2) {
        uint64_t rows = DL_MIN(left / WIDTH, WIDTH);
        left -= rows * WIDTH;
        tensors[count] = (struct dl_tensor){.rank = 2, .shape = {rows, WIDTH}};
        tensors[count + 1] = (struct dl_tensor){.rank = 1, .shape = {WIDTH}};
        snprintf(tensors[count].name, DL_TENSOR_NAME_MAX, "weight.%u", count);
        snprintf(tensors[count + 1].name, DL_TENSOR_NAME_MAX, "norm.%u", count);
    }
    struct dl_layout *layout = NULL;
    struct dl_err err;
    must(dl_layout_new(tensors, count, 1, DL_LAYOUT_TENSOR, &layout, &err), &err);
    return layout;
}

int main(int argc, char **argv)
{
    static struct bench bench;
    static struct bench_report report;
    struct dl_spec *spec = NULL;
    struct dl_err err;
    uint32_t repeats = argc > 2 ? (uint32_t)strtoul(argv[2], NULL, 10) : 9;
    bench_use_isa(argc > 3 ? argv[3] : NULL);
    bench.layout = make_layout(1e6 * (argc > 1 ? strtod(argv[1], NULL) : 42));
    bench.padded = bench.layout->fragments[0].padded_elements;
    must(dl_spec_parse(job, sizeof job - 1, "job", &spec, NULL, &err), &err);
    const struct sy_pipeline_options options = {
        .spec = spec, .fragment_count = 1, .threads = 1, .buffers = allocated(sy_buffers_new())};
    for (uint32_t m = 0; m < LEARNERS; m++) {
        size_t bytes = 5 * bench.padded; /* Enough for the first weights, and for run_read. */
        bench.pushes[m] = memset(allocated(sy_buffers_take(options.buffers, bytes)), 0, bytes);
    }
    sem_init(&bench.results, 0, 0);
    must(sy_pipeline_new(&options, &bench.pipeline, &err), &err);
    must(sy_pipeline_set_layout(bench.pipeline, bench.layout, &err), &err);
    must(sy_pipeline_start(bench.pipeline, wake, &bench.results, &err), &err);
    fill_pushes(&bench, DL_CODEC_NONE);
    run_round(&bench, true);
    for (int codec = DL_CODEC_INT4; codec <= DL_CODEC_INT2; codec++) {
        struct bench_stats read, merge;
        fill_pushes(&bench, (enum dl_codec)codec);
        bench_measure_pair(bench_processor_seconds, run_read, run_merge, &bench, repeats, &read, &merge);
        bench_add_spread(&report, codec == DL_CODEC_INT4 ? "merge_int4" : "merge_int2",
                         bench_scale(merge, 1e9 / (double)bench.padded), "CPU ns per parameter", "reading its bytes",
                         merge.median / read.median);
    }
    printf("kernels %s; the weights' hash is %016llx\n", dl_isa_name(dl_isa_current()), (unsigned long long)bench.hash);
    sy_pipeline_stop(bench.pipeline);
    for (uint32_t m = 0; m < LEARNERS; m++) {
        sy_buffers_give(options.buffers, bench.pushes[m]);
    }
    sy_buffers_free(options.buffers);
    dl_layout_free(bench.layout);
    dl_spec_free(spec);
    return bench_write(&report, "build/results/merge.json");
}
