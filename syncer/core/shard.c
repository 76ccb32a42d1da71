/* The shard's fragments and the phases of the job (shard.h). */
#include "syncer/core/shard.h"

#include <assert.h>

void sy_shard_set_layout(struct sy_shard *shard, const struct dl_layout *layout)
{
    assert(layout->fragment_count <= shard->spec->sync.fragments);
    shard->fragment_count = dl_layout_shard_fragments(layout, shard->index, shard->spec->syncer.shards);
    for (uint32_t i = 0; i < shard->fragment_count; i++) {
        shard->fragments[i].shape = layout->fragments[sy_fragment_index(shard, i)];
    }
    shard->has_matrices = false;
    for (uint32_t i = 0; i < layout->tensor_count; i++) {
        shard->has_matrices |= dl_tensor_is_matrix(&layout->tensors[i]);
    }
}

bool sy_shard_is_seeded(const struct sy_shard *shard)
{
    for (uint32_t i = 0; i < shard->fragment_count; i++) {
        if (shard->fragments[i].version == 0) {
            return false;
        }
    }
    return true;
}

bool sy_shard_is_taking_over(const struct sy_shard *shard)
{
    return shard->first_version != 0 && !sy_shard_is_seeded(shard);
}

const char *sy_phase_name(enum sy_phase phase)
{
    switch (phase) {
    case SY_WAITING_FOR_LEARNERS: return "WaitingForLearners";
    case SY_SEEDING: return "Seeding";
    case SY_WARMUP: return "Warmup";
    case SY_TRAINING: return "Training";
    case SY_WAITING_FOR_QUORUM: return "WaitingForQuorum";
    case SY_FINISHING: return "Finishing";
    case SY_ENDED: return "Ended";
    }
    return "Unknown";
}

struct sy_squares sy_shard_squares(const struct sy_shard *shard)
{
    struct sy_squares sum = {0};
    for (uint32_t i = 0; i < shard->fragment_count; i++) {
        const struct sy_fragment *fragment = &shard->fragments[i];
        if (!fragment->is_measured) {
            return (struct sy_squares){0};
        }
        sum.weights += fragment->squares.weights;
        sum.matrices += fragment->squares.matrices;
        sum.pushes += fragment->squares.pushes;
        sum.trained += fragment->squares.trained;
        sum.zeros += fragment->squares.zeros;
    }
    return sum;
}

void sy_phase_move(struct sy_shard *shard, enum sy_phase to)
{
    static const bool allowed[SY_ENDED + 1][SY_ENDED + 1] = {
        [SY_WAITING_FOR_LEARNERS] = {[SY_SEEDING] = true,
                                     [SY_WARMUP] = true,
                                     [SY_TRAINING] = true,
                                     [SY_WAITING_FOR_QUORUM] = true,
                                     [SY_FINISHING] = true,
                                     [SY_ENDED] = true},
        [SY_SEEDING] = {[SY_WAITING_FOR_LEARNERS] = true,
                        [SY_WARMUP] = true,
                        [SY_TRAINING] = true,
                        [SY_WAITING_FOR_QUORUM] = true,
                        [SY_FINISHING] = true,
                        [SY_ENDED] = true},
        [SY_WARMUP] = {[SY_TRAINING] = true, [SY_WAITING_FOR_QUORUM] = true, [SY_FINISHING] = true, [SY_ENDED] = true},
        [SY_TRAINING] = {[SY_WAITING_FOR_QUORUM] = true, [SY_FINISHING] = true, [SY_ENDED] = true},
        [SY_WAITING_FOR_QUORUM] = {[SY_WARMUP] = true, [SY_TRAINING] = true, [SY_FINISHING] = true, [SY_ENDED] = true},
        [SY_FINISHING] = {[SY_ENDED] = true},
    };
    assert(allowed[shard->phase][to]);
    shard->phase = to;
}

void sy_consider(const struct sy_shard *shard, int64_t *deadline_ns, int64_t at_ns)
{
    if (at_ns > shard->settled_ns && at_ns < *deadline_ns) {
        *deadline_ns = at_ns;
    }
}
