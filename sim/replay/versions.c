/* The replay's memory for versions, and what it reads from the state folders: versions and kept pushes. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "sim/replay/state.h"
#include "syncer/store/store.h"

/* --- memory for versions ------------------------------------------------------------------------------------------ */

static void *take_array(struct sim_replay *replay, uint64_t bytes)
{
    void *array = dl_alloc_aligned(bytes);
    if (array != NULL) {
        replay->bytes += bytes;
        replay->result->bytes_peak = DL_MAX(replay->result->bytes_peak, replay->bytes);
    }
    return array;
}

static void give_array(struct sim_replay *replay, void *array, uint64_t bytes)
{
    replay->bytes -= array != NULL ? bytes : 0;
    free(array);
}

void sim_replay_drop_unused(struct sim_replay *replay, uint32_t index)
{
    struct sim_version *version = &replay->versions[index];
    uint64_t elements = sim_replay_padded(replay, replay->record->commits[index].fragment);
    if (version->made && version->uses == 0) {
        give_array(replay, dl_take(version->values), elements * sizeof(float));
        free(dl_take(version->delta));
    }
    if (version->made && version->state_uses == 0) {
        give_array(replay, dl_take(version->state), version->state_bytes);
        give_array(replay, dl_take(version->residual), version->residual_bytes);
    }
}

void sim_replay_use(struct sim_replay *replay, uint32_t index, bool state)
{
    struct sim_version *version = &replay->versions[index];
    version->uses--;
    version->state_uses -= state ? 1 : 0;
    sim_replay_drop_unused(replay, index);
}

enum dl_rc sim_replay_new_version(struct sim_replay *replay, uint32_t index, const struct dl_sync_spec *sync,
                                  struct dl_err *err)
{
    struct sim_version *version = &replay->versions[index];
    uint64_t elements = sim_replay_padded(replay, replay->record->commits[index].fragment);
    version->state_bytes = sy_outer_state_bytes(sync, elements);
    version->residual_bytes = sy_outer_residual_bytes(sync, elements);
    version->values = take_array(replay, elements * sizeof(float));
    version->state = take_array(replay, version->state_bytes);
    if (version->values == NULL || version->state == NULL) {
        return dl_err_set(err, DL_ENOMEM, "replay: no memory for a version of %" PRIu64 " parameters", elements);
    }
    return DL_OK;
}

/* --- what the syncer kept ----------------------------------------------------------------------------------------- */

enum dl_rc sim_replay_load(struct sim_replay *replay, uint32_t index, struct dl_err *err)
{
    const struct sim_commit *commit = &replay->record->commits[index];
    struct sim_version *version = &replay->versions[index];
    const struct dl_sync_spec *sync = &sim_record_spec(replay->record, commit->shard, commit->epoch)->sync;
    if (!commit->is_kept) {
        return dl_err_set(err, DL_ENOTFOUND, "fragment %u, version %" PRIu64 ": its file is not kept", commit->fragment,
                          commit->version);
    }
    enum dl_rc rc = sim_replay_new_version(replay, index, sync, err);
    return rc == DL_OK
               ? sim_record_load(replay->record, commit, version->values, version->state, version->state_bytes, err)
               : rc;
}

static enum dl_rc read_residual(const struct sim_replay *replay, const struct sim_commit *commit, uint8_t *residual,
                                uint64_t bytes, struct dl_err *err)
{
    DL_AUTO_FREE struct sy_store_kept_push *kept = NULL;
    uint32_t count = 0;
    enum dl_rc rc = sy_store_read_pushes(replay->record->folders[commit->shard], commit->fragment, commit->version,
                                         &kept, &count, err);
    if (rc != DL_OK || count == 0 || kept[count - 1].codec != SY_STORE_KEPT_RESIDUAL ||
        kept[count - 1].bytes != bytes) {
        return dl_err_set(err, replay->options->verify_only ? DL_ENOTFOUND : DL_EINVAL,
                          "fragment %u, version %" PRIu64 ": its quantization error is only kept with "
                          "syncer.keepPushes. Replay from the start, without --from",
                          commit->fragment, commit->version);
    }
    memcpy(residual, kept[count - 1].encoded, bytes);
    return DL_OK;
}

/* A syncer begins without a residual, and one whose merge fails keeps what it has. */
enum dl_rc sim_replay_carry_residual(struct sim_replay *replay, uint32_t index, struct dl_err *err)
{
    const struct sim_commit *commit = &replay->record->commits[index], *before = commit - 1;
    const uint8_t *source = replay->versions[index - 1].residual;
    uint64_t elements = sim_replay_padded(replay, commit->fragment), bytes = replay->versions[index].residual_bytes;
    bool is_carried = before->epoch == commit->epoch && !commit->momentum.drops_residual &&
                      (source != NULL || before->codec != DL_CODEC_NONE);
    if (!is_carried && commit->codec == DL_CODEC_NONE) {
        return DL_OK;
    }
    uint8_t *residual = replay->versions[index].residual = take_array(replay, bytes);
    if (residual == NULL) {
        return dl_err_set(err, DL_ENOMEM, "replay: no memory for a version of %" PRIu64 " parameters", elements);
    }
    if (is_carried && source != NULL) {
        memcpy(residual, source, bytes);
    }
    return is_carried && source == NULL ? read_residual(replay, before, residual, bytes, err) : DL_OK;
}

enum dl_rc sim_replay_read_pushes(struct sim_replay *replay, const struct sim_commit *commit, struct dl_err *err)
{
    DL_AUTO_FREE struct sy_store_kept_push *kept = NULL;
    uint32_t count = 0;
    enum dl_rc rc = sy_store_read_pushes(replay->record->folders[commit->shard], commit->fragment, commit->version,
                                         &kept, &count, err);
    if (rc != DL_OK) {
        err->rc = rc == DL_ECORRUPT ? DL_ENOTFOUND : rc;
        return err->rc;
    }
    for (uint32_t i = 0; i < commit->push_count; i++) {
        struct sim_push *push = &replay->record->pushes[commit->first_push + i];
        const struct sim_incarnation_record *who = &replay->record->incarnations[push->incarnation];
        uint64_t nonce = who->nonce;
        uint32_t k = 0;
        if (!replay->options->verify_only && !who->left_out) {
            continue; /* The push is computed, not read. */
        }
        while (k < count && (kept[k].nonce != nonce || kept[k].codec == SY_STORE_KEPT_RESIDUAL)) {
            k++;
        }
        push->encoded = k < count ? malloc(kept[k].bytes) : NULL;
        if (push->encoded == NULL) {
            return dl_err_set(err, k < count ? DL_ENOMEM : DL_ENOTFOUND, "the push of learner %u was not kept",
                              push->learner);
        }
        push->is_as_sent = true;
        push->codec = kept[k].codec;
        push->encoded_bytes = kept[k].bytes;
        memcpy(push->encoded, kept[k].encoded, kept[k].bytes);
    }
    return DL_OK;
}
