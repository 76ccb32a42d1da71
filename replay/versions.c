/* The replay's memory for versions, and what it reads from the state folders: versions and kept pushes. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/spec/rule.h"
#include "replay/state.h"
#include "syncer/store/store.h"

/* --- memory for versions ------------------------------------------------------------------------------------------ */

static float *take_array(struct sim_replay *replay, uint64_t elements)
{
    float *array = dl_alloc_aligned(elements * sizeof *array);
    if (array != NULL) {
        replay->bytes += elements * sizeof *array;
        replay->result->bytes_peak = DL_MAX(replay->result->bytes_peak, replay->bytes);
    }
    return array;
}

static void give_array(struct sim_replay *replay, float **array, uint64_t elements)
{
    if (*array != NULL) {
        replay->bytes -= elements * sizeof **array;
        free(*array);
        *array = NULL;
    }
}

void sim_replay_drop_unused(struct sim_replay *replay, uint32_t index)
{
    struct sim_version *version = &replay->versions[index];
    uint64_t elements = sim_replay_padded(replay, replay->record->commits[index].fragment);
    if (version->made && version->uses == 0) {
        give_array(replay, &version->values, elements);
        free(dl_take(version->delta));
    }
    if (version->made && version->state_uses == 0) {
        give_array(replay, &version->first, elements);
        give_array(replay, &version->second, elements);
        give_array(replay, &version->residual, elements);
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
    uint32_t arrays = dl_outer_arrays(sync);
    version->values = take_array(replay, elements);
    version->first = arrays > 0 ? take_array(replay, elements) : NULL;
    version->second = arrays > 1 ? take_array(replay, elements) : NULL;
    if (version->values == NULL || (arrays > 0 && version->first == NULL) || (arrays > 1 && version->second == NULL)) {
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
    uint64_t bytes = sim_replay_padded(replay, commit->fragment) * sizeof(float);
    uint64_t state_bytes = dl_outer_arrays(sync) * bytes + SY_OUTER_TRAILER_BYTES;
    if (!commit->is_kept) {
        return dl_err_set(err, DL_ENOTFOUND, "fragment %u, version %" PRIu64 ": its file is not kept", commit->fragment,
                          commit->version);
    }
    DL_AUTO_FREE uint8_t *state = malloc(state_bytes);
    if (state == NULL) {
        return dl_err_set(err, DL_ENOMEM, "replay: no memory for an optimiser's state");
    }
    enum dl_rc rc = sim_replay_new_version(replay, index, sync, err);
    if (rc == DL_OK) {
        rc = sim_record_load(replay->record, commit, version->values, state, state_bytes, err);
    }
    if (rc != DL_OK) {
        return rc;
    }
    if (version->first != NULL) {
        memcpy(version->first, state, bytes);
    }
    if (version->second != NULL) {
        memcpy(version->second, state + bytes, bytes);
    }
    memcpy(&version->outer_steps, state + state_bytes - SY_OUTER_TRAILER_BYTES, sizeof version->outer_steps);
    return DL_OK;
}

static enum dl_rc read_residual(const struct sim_replay *replay, const struct sim_commit *commit, float *residual,
                                struct dl_err *err)
{
    DL_AUTO_FREE struct sy_store_kept_push *kept = NULL;
    uint32_t count = 0;
    uint64_t bytes = sim_replay_padded(replay, commit->fragment) * sizeof(float);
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
    const float *source = replay->versions[index - 1].residual;
    uint64_t elements = sim_replay_padded(replay, commit->fragment);
    bool is_carried = before->epoch == commit->epoch && !commit->momentum.drops_residual &&
                      (source != NULL || before->codec != DL_CODEC_NONE);
    if (!is_carried && commit->codec == DL_CODEC_NONE) {
        return DL_OK;
    }
    float *residual = replay->versions[index].residual = take_array(replay, elements);
    if (residual == NULL) {
        return dl_err_set(err, DL_ENOMEM, "replay: no memory for a version of %" PRIu64 " parameters", elements);
    }
    if (is_carried && source != NULL) {
        memcpy(residual, source, elements * sizeof *residual);
    }
    return is_carried && source == NULL ? read_residual(replay, before, residual, err) : DL_OK;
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
        push->codec = kept[k].codec;
        push->encoded_bytes = kept[k].bytes;
        memcpy(push->encoded, kept[k].encoded, kept[k].bytes);
    }
    return DL_OK;
}
