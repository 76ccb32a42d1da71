/* Builds the layout, which partitions the job's tensors into fragments, and checks initial weights against it.
 * syncer/core/members/admission.h decides whose tensors the job uses. */
#include "syncer/server/layout.h"

#include <inttypes.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/os/machine.h"
#include "common/sizing.h"
#include "common/spec/model_config.h"
#include "common/tensor/packing.h"
#include "syncer/core/members/admission.h"
#include "syncer/server/fragments.h"
#include "syncer/server/incoming.h"

/* Makes the layout from a tensor table, as a HELLO or the state folder has it. */
enum dl_rc sy_server_build_layout(const struct sy_server *server, const uint8_t *tensors, size_t bytes,
                                  uint32_t fragments_min, struct dl_layout **out, struct dl_err *err)
{
    struct dl_tensor *table = NULL;
    uint32_t count = 0;
    enum dl_rc rc = dl_tensors_decode(tensors, bytes, &table, &count, err);
    if (rc != DL_OK) {
        return dl_err_wrap(err, "the tensor table");
    }
    rc = dl_layout_for_job(&server->spec->sync, table, count, fragments_min, out, err);
    free(table);
    return rc;
}

/* How much memory all pushes together may use. By default there is room for one push of every learner for every
 * fragment at once, if there is `room` for that. */
static uint64_t push_limit(const struct sy_server *server, uint64_t room, uint64_t available)
{
    if (server->options->push_bytes_max != 0) {
        return server->options->push_bytes_max;
    }
    uint64_t shard_bytes = 0;
    for (uint32_t i = 0; i < server->fragments->count; i++) {
        uint64_t elements = server->fragments->layout->fragments[server->fragments->held[i].fragment].padded_elements;
        /* The first state, from one learner, comes without compression. */
        shard_bytes +=
            dl_codec_bytes(dl_buffer_codec(server->spec->sync.compression), elements) * server->spec->learners.max +
            dl_codec_bytes(DL_CODEC_NONE, elements);
    }
    /* `room` is for fragments of the mean size, and the round of the largest must fill too. */
    uint64_t round =
        DL_MAX(server->spec->learners.replicas, 1u) *
        dl_codec_bytes(dl_buffer_codec(server->spec->sync.compression), server->fragments->layout->padded_elements_max);
    return DL_MIN(shard_bytes, DL_MAX(room, DL_MIN(round, available / 2)));
}

/* Counts what every merge needs. Pushes and mirrors adapt to the memory that is left. */
enum dl_rc sy_server_check_memory(const struct sy_server *server, const struct dl_layout *layout, struct dl_err *err)
{
    uint64_t elements = 0, left = dl_machine_memory();
    for (uint32_t p = server->options->shard; p < layout->fragment_count; p += server->spec->syncer.shards) {
        elements += layout->fragments[p].padded_elements;
    }
    uint64_t needed = dl_sizing_arrays(&server->spec->sync, elements, layout->padded_elements_max);
    if (needed <= left) {
        return DL_OK;
    }
    return dl_err_set(err, DL_ENOMEM,
                      "syncer %u needs at least %.2f GB of memory for a model of %" PRIu64 " parameters and has "
                      "%.2f GB: raise its memory limit (spec.syncer.template), or use more spec.syncer.shards",
                      server->options->shard, (double)needed / 1e9, layout->elements, (double)left / 1e9);
}

enum dl_rc sy_server_use_layout(struct sy_server *server, struct dl_layout *layout, struct dl_err *err)
{
    uint64_t available = dl_machine_memory();
    const struct dl_memory_limits limits = dl_sizing_limits(server->spec, layout->elements, available);
    enum dl_rc rc = sy_pipeline_set_layout(server->pipeline, layout, err);
    if (rc != DL_OK) {
        dl_layout_free(layout);
        sy_fragments_set_layout(server, NULL); /* The pipeline has given up what it had for that one. */
        return rc;
    }
    sy_fragments_set_layout(server, layout);
    sy_incoming_set_limit(server, push_limit(server, limits.pushes, available));
    sy_core_set_layout(server->core, layout, limits.mirrors);
    dl_info("layout tensors=%u parameters=%" PRIu64 " fragments=%u largest=%" PRIu64 " hash=%016" PRIx64
            " push_bytes_max=%" PRIu64,
            layout->tensor_count, layout->elements, layout->fragment_count, layout->padded_elements_max, layout->hash,
            server->incoming->bytes_max);
    return DL_OK;
}

/* --- what the first learner begins with --------------------------------------------------------------------------- */

/* No model begins with larger values, whatever its trainer: root mean square of a tensor. */
#define FIRST_RMS_MAX 1e3
#define SAMPLES 32
#define LAST_BITS 1e-4 /* How far mathematical libraries may differ, as a share of the deviation. */

/* Compares some elements, at places that nobody can know, with what the built-in trainer begins with. */
static bool is_as_drawn(const struct sy_server *server, const struct dl_slice *slice, const float *values)
{
    const struct dl_model_spec *model = &server->spec->training.model;
    const struct dl_tensor *tensor = &server->fragments->layout->tensors[slice->tensor];
    uint64_t seed = sy_core_seed(server->core);
    for (uint64_t k = 0; k < SAMPLES; k++) {
        uint64_t at = dl_hash64(&k, sizeof k, seed ^ slice->fragment_offset) % slice->count;
        float drawn;
        dl_model_first_values(model, server->spec->training.seed, tensor, slice->tensor_offset + at, 1, &drawn);
        if (!(fabs((double)values[at] - (double)drawn) <= LAST_BITS * model->init_std)) {
            return false;
        }
    }
    return true;
}

bool sy_server_may_begin_with(const struct sy_server *server, const struct sy_incoming *push)
{
    const struct dl_fragment *fragment = &server->fragments->layout->fragments[push->fragment];
    const float *values = (const void *)push->encoded;
    bool is_known = sy_core_expects_drawn_weights(server->core, push->member);
    for (uint32_t i = 0; i < fragment->slice_count; i++) {
        const struct dl_slice *slice = &server->fragments->layout->slices[fragment->first_slice + i];
        if (dl_tensor_is_buffer(&server->fragments->layout->tensors[slice->tensor])) {
            continue; /* Counters and variances can have any size. */
        }
        const char *name = server->fragments->layout->tensors[slice->tensor].name;
        double rms = sqrt(push->slice_squares[i] / (double)slice->count);
        if (rms > FIRST_RMS_MAX || (is_known && !is_as_drawn(server, slice, values + slice->fragment_offset))) {
            dl_warn_some("no first state for this job uid=%s fragment=%u tensor=%s rms=%g: %s", push->uid,
                         push->fragment, name, rms,
                         rms > FIRST_RMS_MAX ? "far too large" : "not what the manifest's seed gives");
            return false;
        }
    }
    return true;
}
