/* The model of a syncer's memory and disk (see sizing.h). */
#include "common/sizing.h"

#include "common/checkpoint_space.h"
#include "common/mem.h"
#include "common/spec/rule.h"
#include "common/tensor/codec.h"
#include "common/tensor/layout.h"

#define MIB (UINT64_C(1) << 20)
#define PROCESS_BYTES (64 * MIB) /* A syncer without a model. */
#define RCLONE_BYTES (256 * MIB)
#define TAPE_BYTES (128 * MIB) /* Its window, the history and SQLite's log. */

/* Float32 fragments beside the one that a merge writes: older versions that are still being committed or sent, and the
 * uncompressed first upload. */
#define SCRATCH_FRAGMENTS 3
/* A request has room for so many pushes, or one for each of the shard's fragments, whatever the number of learners. */
#define PUSHES_MIN 8
#define MEMORY_HEADROOM_PERCENT 25

#define LIVE_COPIES 2            /* SY_STORE_KEEP */
#define CHECKPOINTS_LEAST 3      /* On a smaller volume, thinning leaves too few to roll back. */
#define DISK_HEADROOM_PERCENT 10 /* A file system keeps about 7 % for itself. */
/* The earlier export, the new one, and the scratch file of a model that does not fit into the writer's memory. */
#define EXPORT_COPIES 3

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
    return sync->rule >= DL_RULE_COMPACT ? dl_codec_bytes(DL_CODEC_BF16, elements)
                                         : dl_outer_arrays(sync) * float_bytes(elements);
}

uint64_t dl_sizing_arrays(const struct dl_sync_spec *sync, uint64_t elements, uint64_t largest)
{
    enum dl_codec residual = sync->rule >= DL_RULE_COMPACT ? DL_CODEC_INT8 : DL_CODEC_NONE;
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

struct dl_sizing dl_sizing_of(const struct dl_spec *spec, uint64_t parameters, uint32_t learners)
{
    const struct dl_sync_spec *sync = &spec->sync;
    uint64_t fragments = DL_MAX(sync->fragments, 1u), shards = DL_MAX(spec->syncer.shards, 1u);
    uint64_t fragment = (parameters / fragments + DL_BLOCK - 1) / DL_BLOCK * DL_BLOCK;
    uint64_t held = (fragments + shards - 1) / shards, elements = held * fragment;

    enum dl_codec updates = dl_fast_update_codec(sync, sync->interval);
    uint64_t push = dl_codec_bytes(dl_fast_push_codec(sync, sync->interval, updates), fragment);
    uint64_t resident = dl_sizing_arrays(sync, elements, fragment) + SCRATCH_FRAGMENTS * float_bytes(fragment) +
                        (dl_sync_streams(sync) ? dl_codec_bytes(updates, elements) : 0);
    uint64_t pushes = DL_MAX(DL_MAX(held, (uint64_t)learners), (uint64_t)PUSHES_MIN);

    uint64_t copy = copy_bytes(sync, elements);
    bool has_checkpoints = spec->syncer.checkpoint_seconds > 0;
    uint64_t kept = LIVE_COPIES + DL_CHECKPOINT_FREE_COPIES + (has_checkpoints ? DL_CHECKPOINTS_KEPT : 0u);
    uint64_t weights = parameters * sizeof(float);
    return (struct dl_sizing){
        .memory_least = resident + learners * push,
        .memory_request = PROCESS_BYTES + (spec->bucket.url[0] != 0 ? RCLONE_BYTES : 0) +
                          with_headroom(resident + pushes * push, MEMORY_HEADROOM_PERCENT),
        .volume_live = LIVE_COPIES * copy,
        .volume_least = (LIVE_COPIES + (has_checkpoints ? DL_CHECKPOINT_FREE_COPIES + CHECKPOINTS_LEAST : 0u)) * copy,
        .volume_request = TAPE_BYTES + with_headroom(kept * copy, DISK_HEADROOM_PERCENT),
        .weights = weights,
        .output_request = with_headroom(EXPORT_COPIES * weights + float_bytes(fragment), DISK_HEADROOM_PERCENT),
    };
}
