/* The `sync` fields that are tuned when a manifest omits them. They have no default in the CRD and are left out of the
 * job's JSON, so that their absence survives. Jobs that were stored with all defaults spelled out stay as they were. */
#include <string.h>

#include "common/mem.h"
#include "common/spec/table.h"

static const struct {
    const char *path;
    size_t offset;
} flags[] = {
    {"sync.interval", offsetof(struct dl_sync_tuned, interval)},
    {"sync.overlap", offsetof(struct dl_sync_tuned, overlap)},
    {"sync.compression", offsetof(struct dl_sync_tuned, compression)},
    {"sync.broadcastCompression", offsetof(struct dl_sync_tuned, broadcast_compression)},
    {"sync.apply", offsetof(struct dl_sync_tuned, apply)},
    {"sync.merge.stalenessMax", offsetof(struct dl_sync_tuned, staleness_max)},
    {"sync.outerOptimizer.type", offsetof(struct dl_sync_tuned, outer)},
    {"sync.outerOptimizer.learningRate", offsetof(struct dl_sync_tuned, outer_rate)},
    {"sync.merge.method", offsetof(struct dl_sync_tuned, method)},
    {"sync.fragments", offsetof(struct dl_sync_tuned, fragments)},
    {"sync.layout", offsetof(struct dl_sync_tuned, layout)},
};

static size_t flag_offset(const struct dl_field *field)
{
    for (size_t i = 0; i < DL_COUNT_OF(flags); i++) {
        if (strcmp(flags[i].path, field->path) == 0) {
            return flags[i].offset;
        }
    }
    return SIZE_MAX;
}

bool dl_field_is_tunable(const struct dl_field *field)
{
    return flag_offset(field) != SIZE_MAX;
}

bool dl_field_is_tuned(const struct dl_field *field, const struct dl_spec *spec)
{
    return dl_field_is_tunable(field) && *(const bool *)((const char *)&spec->sync.tuned + flag_offset(field));
}

void dl_field_omit(const struct dl_field *field, struct dl_spec *spec)
{
    if (dl_field_is_tunable(field)) {
        *(bool *)((char *)&spec->sync.tuned + flag_offset(field)) = true;
    }
}

bool dl_sync_is_adaptive(const struct dl_sync_spec *sync)
{
    return sync->mode == DL_SYNC_DECOUPLED && sync->apply_alpha == 0 &&
           (sync->tuned.apply || sync->apply == DL_APPLY_REBASE);
}

enum dl_codec dl_sync_push_codec(const struct dl_sync_spec *sync)
{
    return sync->compression == DL_CODEC_INT2 ? DL_CODEC_INT4 : sync->compression;
}

enum dl_codec dl_sync_version_codec(const struct dl_sync_spec *sync)
{
    return sync->broadcast_compression == DL_CODEC_BF16 ? DL_CODEC_BF16 : DL_CODEC_NONE;
}
