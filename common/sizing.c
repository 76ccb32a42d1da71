/* The model of a syncer's memory and disk (see sizing.h). */
#include "common/sizing.h"

#include <math.h>

#include "common/artifacts.h"
#include "common/checkpoint_space.h"
#include "common/mem.h"
#include "common/spec/rule.h"
#include "common/tensor/codec.h"
#include "common/tensor/layout.h"
#include "common/wire/backlog.h"

#define MIB (UINT64_C(1) << 20)
#define PROCESS_BYTES (64 * MIB) /* A syncer without a model. */
#define RCLONE_BYTES (256 * MIB)
#define SESSIONS 8             /* Remote learners whose transfers a load balancer cuts. Each keeps a backlog. */
#define TAPE_BYTES (128 * MIB) /* Its window, the history and SQLite's log. */

/* Float32 fragments beside the one that a merge writes: older versions that are still being committed or sent, and the
 * uncompressed first upload. */
#define SCRATCH_FRAGMENTS 3
/* A request has room for so many pushes, or one for each of the shard's fragments, whatever the number of learners. */
#define PUSHES_MIN 8u
/* The warm-up and the end pull all fragments at once. So many learners have room for that, and for a mirror if the job
 * needs them. Beyond its limits, a syncer defers pushes to a later round and sends updates in bf16. */
#define SERVED_LEARNERS 4u
/* The headroom also holds the deltas for an absent learner, which take up to 4 bytes per parameter. */
#define MEMORY_HEADROOM_PERCENT 25

#define LIVE_COPIES 2            /* SY_STORE_KEEP */
#define CHECKPOINTS_LEAST 3      /* On a smaller volume, thinning leaves too few to roll back. */
#define DISK_HEADROOM_PERCENT 10 /* A file system keeps about 7 % for itself. */
/* The earlier export, the new one, and the scratch file of a model that does not fit into the writer's memory. */
#define EXPORT_COPIES 3
#define EXPORT_RESULTS                                                                                                 \
    2 /* The earlier export's and the downloaded ones. Copying them reuses the scratch file's room. */
#define STORED_MOMENTS 4 /* Adam's two of a planned stop, beside those of the previous one. */

#define RELAY_BYTES_PER_PARAMETER 6                /* The model in float32, and the latest deltas. */
#define TLS_SECONDS_PER_BYTE 2e-9                  /* Measured on a 2 GHz Xeon. */
#define THREADS_PARAMETERS_MIN (UINT64_C(1) << 22) /* A smaller model crosses one thread in 30 ms. */

/* CPU seconds for one parameter in one round, on that processor: to merge, encode and commit it, and for each push. */
#define ROUND_SECONDS 5.6e-9
#define PUSH_SECONDS 0.75e-9
#define CPU_HEADROOM 1.25 /* The warm-up takes that much more. */

#define PARAMETERS_PER_STEP_SECOND 1e10

uint32_t dl_sizing_pool_learners(const struct dl_spec *spec)
{
    return DL_MAX(DL_MIN(dl_pools_reach(&spec->learners), spec->learners.max), 1u);
}

uint32_t dl_sizing_fleet(const struct dl_spec *spec)
{
    return spec->learners.has_max ? spec->learners.max : dl_sizing_pool_learners(spec);
}

double dl_sizing_step_seconds(uint64_t parameters)
{
    return fmax((double)parameters / PARAMETERS_PER_STEP_SECOND, 1);
}

double dl_sizing_round_seconds(double fragment_parameters)
{
    return ROUND_SECONDS * fragment_parameters;
}

static uint64_t with_headroom(uint64_t bytes, uint64_t percent)
{
    return bytes + bytes / 100 * percent;
}

static uint64_t float_bytes(uint64_t elements)
{
    return dl_codec_bytes(DL_CODEC_NONE, elements);
}

/* As syncer/merge/state.h lays it out. */
static uint64_t optimizer_bytes(const struct dl_sync_spec *sync, uint64_t elements)
{
    return sync->rule >= DL_RULE_ORTHOGONAL ? dl_codec_bytes(DL_CODEC_BF16, elements)
                                            : dl_outer_arrays(sync) * float_bytes(elements);
}

uint64_t dl_sizing_arrays(const struct dl_sync_spec *sync, uint64_t elements, uint64_t largest)
{
    enum dl_codec residual = sync->rule >= DL_RULE_ORTHOGONAL ? DL_CODEC_INT8 : DL_CODEC_NONE;
    enum dl_codec broadcast = dl_sync_version_codec(sync); /* Float32 is sent from where the parameters lie. */
    return float_bytes(elements + largest) + optimizer_bytes(sync, elements) +
           (dl_sync_streams(sync) ? dl_codec_bytes(residual, elements) : 0) +
           (broadcast != DL_CODEC_NONE ? dl_codec_bytes(broadcast, elements) : 0);
}

/* One version on the volume. With the update stream, a whole file is written once its deltas are as large as the
 * parameters. */
static uint64_t copy_bytes(const struct dl_sync_spec *sync, uint64_t elements)
{
    return float_bytes(elements) + optimizer_bytes(sync, elements) +
           (dl_sync_streams(sync) ? float_bytes(elements) : 0);
}

struct shard {                   /* The one with the most fragments. */
    uint64_t fragment, elements; /* Elements of one fragment, and of all. The rest is in bytes. */
    uint64_t resident;           /* Arrays, scratch, and one delta of each fragment. */
    uint64_t push;               /* One push. */
    uint64_t pushes, mirrors;    /* What a request counts for them. */
};

/* Without the update stream, only a mirror lets a learner have quantized updates. The syncer chooses those unless
 * float32 takes less than a quarter of the interval, which few links achieve with a large model. */
static bool needs_mirrors(const struct dl_sync_spec *sync)
{
    return !dl_sync_streams(sync) &&
           (sync->tuned.broadcast_compression || sync->broadcast_compression >= DL_CODEC_INT8);
}

static struct shard shard_of(const struct dl_spec *spec, uint64_t parameters, uint32_t learners)
{
    const struct dl_sync_spec *sync = &spec->sync;
    uint64_t fragments = DL_MAX(sync->fragments, 1u), shards = DL_MAX(spec->syncer.shards, 1u);
    uint64_t fragment = (parameters / fragments + DL_BLOCK - 1) / DL_BLOCK * DL_BLOCK;
    uint64_t held = (fragments + shards - 1) / shards, elements = held * fragment;
    uint64_t served = DL_MIN(learners, SERVED_LEARNERS);
    /* Learners come and go, and the fewest have the longest interval and so the finest codec. */
    const struct dl_exchange finest = dl_exchange_at(spec, sync->interval);
    uint64_t push = dl_codec_bytes(finest.up, fragment);
    return (struct shard){
        .fragment = fragment,
        .elements = elements,
        .resident = dl_sizing_arrays(sync, elements, fragment) + SCRATCH_FRAGMENTS * float_bytes(fragment) +
                    (dl_sync_streams(sync) ? dl_codec_bytes(finest.down, elements) : 0),
        .push = push,
        .pushes = DL_MAX(held * DL_MAX(served, UINT64_C(1)), (uint64_t)DL_MAX(learners, PUSHES_MIN)) * push,
        .mirrors = needs_mirrors(sync) ? served * float_bytes(elements) : 0,
    };
}

static uint64_t process_bytes(const struct dl_spec *spec)
{
    return PROCESS_BYTES + (spec->bucket.url[0] != 0 ? RCLONE_BYTES : 0) +
           (spec->syncer.expose.type != DL_EXPOSE_NONE ? SESSIONS * (uint64_t)DL_BACKLOG_BYTES : 0);
}

/* Pushes come first, then the mirrors that the request counts, and the two share the rest. A syncer that is too small
 * still accepts pushes, since it could not merge otherwise. */
struct dl_memory_limits dl_sizing_limits(const struct dl_spec *spec, uint64_t parameters, uint64_t available)
{
    uint32_t learners = DL_MAX(spec->learners.replicas, 1u);
    const struct shard shard = shard_of(spec, parameters, learners);
    uint64_t spare = dl_left_after(available, shard.resident);
    uint64_t one_round = learners * dl_codec_bytes(spec->sync.compression, shard.fragment); /* At the finest codec. */
    uint64_t mirrors = DL_MIN(shard.mirrors, dl_left_after(spare, shard.pushes));
    mirrors += dl_left_after(spare, shard.pushes + mirrors) / 2;
    return (struct dl_memory_limits){.pushes = DL_MAX(spare - mirrors, DL_MIN(one_round, available / 2)),
                                     .mirrors = mirrors};
}

struct dl_sizing dl_sizing_of(const struct dl_spec *spec, uint64_t parameters, uint32_t learners)
{
    const struct shard shard = shard_of(spec, parameters, learners);
    uint64_t copy = copy_bytes(&spec->sync, shard.elements);
    bool has_checkpoints = spec->syncer.checkpoint_seconds > 0;
    uint64_t kept = LIVE_COPIES + DL_CHECKPOINT_FREE_COPIES + (has_checkpoints ? DL_CHECKPOINTS_KEPT : 0u);
    uint64_t weights = parameters * sizeof(float);
    uint64_t results = DL_ARTIFACTS_BYTES_PER_PARAMETER * parameters;
    uint64_t artifacts =
        with_headroom(DL_ARTIFACTS_BYTES + STORED_MOMENTS * float_bytes(shard.elements), DISK_HEADROOM_PERCENT);
    return (struct dl_sizing){
        .memory_least = shard.resident + learners * shard.push,
        .memory_request =
            process_bytes(spec) + shard.mirrors + with_headroom(shard.resident + shard.pushes, MEMORY_HEADROOM_PERCENT),
        .memory_mirrors = shard.mirrors,
        .volume_live = LIVE_COPIES * copy,
        .volume_least = (LIVE_COPIES + (has_checkpoints ? DL_CHECKPOINT_FREE_COPIES + CHECKPOINTS_LEAST : 0u)) * copy,
        .volume_request = TAPE_BYTES + with_headroom(kept * copy, DISK_HEADROOM_PERCENT) + artifacts,
        .volume_artifacts = artifacts,
        .volume_results = with_headroom(results + results / 2, DISK_HEADROOM_PERCENT), /* One is being replaced. */
        .weights = weights,
        .output_request = with_headroom(
            EXPORT_COPIES * weights + EXPORT_RESULTS * results + float_bytes(shard.fragment), DISK_HEADROOM_PERCENT),
    };
}

uint64_t dl_sizing_reserve(const struct dl_spec *spec, uint64_t parameters, uint64_t used)
{
    /* Checkpoints fill a small volume until DL_CHECKPOINT_FREE_COPIES are left, and logs must still fit then. */
    uint64_t copy = copy_bytes(&spec->sync, shard_of(spec, parameters, 0).elements);
    return TAPE_BYTES + DL_MAX(dl_left_after(dl_sizing_of(spec, parameters, 0).volume_least, used), copy);
}

uint32_t dl_sizing_learner_threads(uint64_t parameters, uint32_t shards, uint32_t processors)
{
    return parameters >= THREADS_PARAMETERS_MIN ? DL_MIN(DL_MIN(shards, processors), DL_SIZING_LEARNER_THREADS) : 1;
}

/* Unlike a fragment, a model need not end with a whole block. */
static uint64_t encoded_model_bytes(enum dl_codec codec, uint64_t parameters)
{
    return dl_codec_bytes(codec, (parameters + DL_BLOCK - 1) / DL_BLOCK * DL_BLOCK);
}

static uint64_t relay_cache_bytes(uint64_t parameters)
{
    return RELAY_BYTES_PER_PARAMETER * parameters;
}

struct dl_traffic dl_sizing_traffic(const struct dl_spec *spec, uint64_t parameters, double step_seconds)
{
    const struct dl_exchange exchange = dl_exchange_at(spec, spec->sync.interval);
    uint32_t shards = DL_MAX(spec->syncer.shards, 1u);
    struct dl_traffic traffic = {.up = encoded_model_bytes(exchange.up, parameters),
                                 .down = encoded_model_bytes(exchange.down, parameters),
                                 .relay_cache = relay_cache_bytes(parameters),
                                 .learner_threads = dl_sizing_learner_threads(parameters, shards, UINT32_MAX)};
    if (step_seconds > 0 && parameters > 0) {
        double share = (double)shard_of(spec, parameters, 0).elements / (double)parameters;
        uint32_t shards_of_thread = (shards + traffic.learner_threads - 1) / traffic.learner_threads;
        traffic.learner_cores =
            (double)(traffic.up + traffic.down) * TLS_SECONDS_PER_BYTE / (exchange.interval * step_seconds);
        traffic.learner_load = traffic.learner_cores * fmin(share * shards_of_thread, 1);
        traffic.shard_load = traffic.learner_cores * share * dl_sizing_fleet(spec);
        double round = share * (double)parameters * (ROUND_SECONDS + PUSH_SECONDS * dl_sizing_fleet(spec));
        traffic.shard_cores = CPU_HEADROOM * (traffic.shard_load + round / (exchange.interval * step_seconds));
    }
    return traffic;
}

/* Held pushes get half of the cache's limit, and the warm-up pulls all fragments at once. */
uint64_t dl_sizing_relay(const struct dl_spec *spec, struct dl_relay_load load, uint32_t pods)
{
    uint64_t push = encoded_model_bytes(dl_exchange_at(spec, spec->sync.interval).up, load.parameters);
    uint64_t cache = DL_MAX(relay_cache_bytes(load.parameters), 2 * push * load.learners);
    uint32_t held = (load.shards + pods - 1) / pods;
    return PROCESS_BYTES + (uint64_t)((double)cache * held / load.shards / DL_SIZING_RELAY_CACHE_SHARE);
}

bool dl_sizing_fits(const struct dl_spec *spec, uint64_t parameters, const struct dl_shard_limits *limits)
{
    const struct dl_sizing needs =
        dl_sizing_of(spec, parameters, DL_MAX(dl_sizing_fleet(spec), spec->learners.replicas));
    return needs.memory_request - (limits->omits_mirrors ? needs.memory_mirrors : 0) <= limits->memory &&
           needs.volume_request <= limits->volume &&
           dl_sizing_traffic(spec, parameters, limits->step_seconds).shard_load <= DL_SIZING_LOAD_MAX;
}

static bool find_shards(struct dl_spec *trial, uint32_t own, uint64_t parameters, const struct dl_shard_limits *limits)
{
    for (trial->syncer.shards = 1; trial->syncer.shards <= DL_SPEC_SHARDS_MAX; trial->syncer.shards++) {
        uint32_t most = limits->keeps_fragments ? own : DL_MAX(dl_shards_fragments_max(trial->syncer.shards), own);
        for (trial->sync.fragments = own; trial->sync.fragments <= most; trial->sync.fragments += own) {
            if (dl_sizing_fits(trial, parameters, limits)) {
                return true;
            }
        }
    }
    return false;
}

bool dl_sizing_choose_shards(struct dl_spec *spec, uint64_t parameters, const struct dl_shard_limits *limits)
{
    struct dl_spec trial = *spec;
    trial.learners.has_max = true;
    trial.learners.max = dl_sizing_fleet(spec);
    while (!find_shards(&trial, DL_MAX(spec->sync.fragments, 1u), parameters, limits)) {
        if (trial.learners.max == 0) {
            return false;
        }
        trial.learners.max = trial.learners.max * 7 / 8;
    }
    spec->syncer.shards = trial.syncer.shards;
    spec->sync.fragments = trial.sync.fragments;
    return true;
}
