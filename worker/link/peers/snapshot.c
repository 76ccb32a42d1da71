/* Takes memory for a snapshot, lets the trainer fill it at a boundary, and seals it with hashes. */
#include "worker/link/peers/snapshot.h"

#include <stdlib.h>
#include <string.h>

#include "common/copy.h"
#include "common/hash/content.h"
#include "common/mem.h"
#include "common/tensor/codec.h"
#include "worker/link/peers/spare.h"

#define OPTIONAL_PREFIX "optional/"

bool wk_state_is_optional(const struct wk_state *state)
{
    return strncmp(state->name, OPTIONAL_PREFIX, strlen(OPTIONAL_PREFIX)) == 0;
}

static enum dl_rc plan(const struct wk_snapshot_source *source, struct wk_manifest *manifest, struct dl_err *err)
{
    const struct dl_layout *layout = source->layout;
    manifest->learner = source->learner;
    manifest->nonce = source->nonce;
    manifest->layout_hash = layout->hash;
    manifest->codec = source->codec;
    memcpy(manifest->uid, source->uid, strlen(source->uid) + 1);
    manifest->fragments = calloc(layout->fragment_count, sizeof *manifest->fragments);
    manifest->states = calloc(DL_MAX(source->state_count, 1u), sizeof *manifest->states);
    if (manifest->fragments == NULL || manifest->states == NULL) {
        return dl_err_set(err, DL_ENOMEM, "serve state: no memory for its manifest");
    }
    manifest->fragment_count = layout->fragment_count;
    manifest->state_count = source->state_count;
    for (uint32_t p = 0; p < layout->fragment_count; p++) {
        manifest->fragments[p].bytes = dl_codec_bytes(source->codec, layout->fragments[p].padded_elements);
    }
    for (uint32_t i = 0; i < source->state_count; i++) {
        memcpy(manifest->states[i].name, source->states[i].name, sizeof manifest->states[i].name);
        manifest->states[i].bytes = source->states[i].bytes;
    }
    return DL_OK;
}

enum dl_rc wk_snapshot_describe_stream(const struct wk_snapshot_source *source, uint64_t window_limit, uint8_t **out,
                                       size_t *size, struct dl_err *err)
{
    struct wk_manifest manifest = {.window_limit = window_limit};
    enum dl_rc rc = plan(source, &manifest, err);
    rc = rc == DL_OK ? wk_manifest_encode(&manifest, out, size, err) : rc;
    wk_manifest_release(&manifest);
    return rc;
}

static bool has_buffers(const struct dl_layout *layout)
{
    bool has = false;
    for (uint32_t i = 0; i < layout->tensor_count; i++) {
        has = has || dl_tensor_is_buffer(&layout->tensors[i]);
    }
    return has;
}

enum dl_rc wk_snapshot_new(const struct wk_snapshot_source *source, uint64_t id, struct wk_snapshot **out,
                           struct dl_err *err)
{
    struct wk_snapshot *snapshot = calloc(1, sizeof *snapshot);
    if (snapshot == NULL) {
        return dl_err_set(err, DL_ENOMEM, "serve state: no memory");
    }
    snapshot->manifest.id = id;
    enum dl_rc rc = plan(source, &snapshot->manifest, err);
    if (rc != DL_OK) {
        wk_snapshot_free(snapshot);
        return rc;
    }
    uint64_t total = wk_manifest_total(&snapshot->manifest);
    snapshot->has_fragments = source->stream == NULL && !has_buffers(source->layout) && wk_spare_fits(total);
    snapshot->data_bytes =
        snapshot->has_fragments ? total : DL_MAX(total - wk_manifest_states_offset(&snapshot->manifest), 1u);
    rc = wk_spare_map(snapshot->data_bytes, &snapshot->data, err);
    if (rc != DL_OK) {
        wk_snapshot_free(snapshot);
        return rc;
    }
    *out = snapshot;
    return DL_OK;
}

int64_t wk_snapshot_allowance_ns(uint64_t bytes)
{
    return (int64_t)((double)bytes / WK_PREPARE_RATE * 1e9);
}

void wk_snapshot_free(struct wk_snapshot *snapshot)
{
    if (snapshot != NULL) {
        wk_spare_unmap(snapshot->data, snapshot->data_bytes);
        wk_manifest_release(&snapshot->manifest);
        free(snapshot->tape);
        free(snapshot->head);
        free(snapshot);
    }
}

bool wk_snapshot_fill(struct wk_snapshot *snapshot, const struct wk_snapshot_source *source,
                      const struct wk_offer *offers, uint64_t step, uint8_t *tape, uint64_t tape_bytes)
{
    struct wk_manifest *manifest = &snapshot->manifest;
    uint8_t *at = snapshot->data;
    for (uint32_t p = 0; snapshot->has_fragments && p < manifest->fragment_count; p++) {
        manifest->fragments[p].version = offers[p].version;
        manifest->fragments[p].round = offers[p].round;
        wk_store_encode_base(source->store, p, manifest->codec, at);
        at += manifest->fragments[p].bytes;
    }
    bool is_whole = true;
    for (uint32_t i = 0; is_whole && i < manifest->state_count; i++) {
        if (source->states[i].data != NULL) {
            dl_copy_past(at, source->states[i].data, source->states[i].bytes);
        } else {
            is_whole = wk_store_state(source->store, false, i, at);
        }
        at += source->states[i].bytes;
    }
    manifest->step = step;
    snapshot->tape = tape;
    manifest->tape_bytes = tape == NULL ? 0 : tape_bytes;
    return is_whole;
}

enum dl_rc wk_snapshot_seal(struct wk_snapshot *snapshot, struct dl_err *err)
{
    struct wk_manifest *manifest = &snapshot->manifest;
    const uint8_t *at = snapshot->data;
    for (uint32_t p = 0; snapshot->has_fragments && p < manifest->fragment_count; p++) {
        manifest->fragments[p].hash = dl_content_hash(at, manifest->fragments[p].bytes);
        at += manifest->fragments[p].bytes;
    }
    for (uint32_t i = 0; i < manifest->state_count; i++) {
        manifest->states[i].hash = dl_content_hash(at, manifest->states[i].bytes);
        at += manifest->states[i].bytes;
    }
    manifest->tape_hash = dl_content_hash(snapshot->tape, manifest->tape_bytes);
    return wk_manifest_encode(manifest, &snapshot->head, &snapshot->head_bytes, err);
}
