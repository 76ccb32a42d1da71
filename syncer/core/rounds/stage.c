/* Decides between pretraining and fine-tuning (stage.h). */
#include "syncer/core/rounds/stage.h"

#include <math.h>

#include "common/mem.h"

/* Random weights may still be in a warm-up of their learning rate, the longest of which last about 8,000 steps. */
#define RANDOM_STEPS 10000.0
#define STACKED_ASPECT 4          /* Rank 256 at width 1,024. */
#define CONTINUED_STEPS_MIN 500.0 /* A shorter run from pretrained weights is assumed to be fine-tuning. */

static uint64_t columns_of(const struct dl_tensor *matrix)
{
    return dl_tensor_elements(matrix) / matrix->shape[0];
}

/* Whether `left` and `right` hold the two factors of each of several layers, as for jax.lax.scan. The layers have a
 * dimension of their own, or are folded into the rows. Stacks of experts have such shapes too, but are far wider. */
static bool is_stacked_low_rank(const struct dl_tensor *left, const struct dl_tensor *right)
{
    if (left->rank != right->rank) {
        return false;
    }
    uint32_t last = left->rank - 1;
    uint64_t rank = left->shape[last], columns = right->shape[last];
    uint64_t layers = dl_tensor_elements(right) / columns / rank, rows = dl_tensor_elements(left) / rank;
    bool has_layers = layers > 1 && layers * rank * columns == dl_tensor_elements(right) && rows % layers == 0 &&
                      (last == 1 || (right->shape[last - 1] == rank && left->shape[last - 1] == rows / layers));
    return has_layers && STACKED_ASPECT * rank <= DL_MIN(rows / layers, columns);
}

/* Whether `left` times `right` is a product through a narrower dimension. */
static bool is_low_rank(const struct dl_tensor *left, const struct dl_tensor *right)
{
    uint64_t rank = right->shape[0];
    return (columns_of(left) == rank && rank < left->shape[0] && rank < columns_of(right)) ||
           is_stacked_low_rank(left, right);
}

/* The deciding shard holds the start of the first matrix. With factors it is the second, which begins at zero. */
void sy_stage_set_layout(struct sy_stage *stage, const struct dl_layout *layout)
{
    const struct dl_tensor *first = NULL, *first_factor = NULL, *unpaired = NULL;
    uint32_t matrices = 0, factors = 0;
    for (const struct dl_tensor *one = layout->tensors; one < layout->tensors + layout->tensor_count; one++) {
        if (!dl_tensor_is_matrix(one)) {
            continue;
        }
        bool is_second = unpaired != NULL && (is_low_rank(unpaired, one) || is_low_rank(one, unpaired));
        first = first != NULL ? first : one;
        first_factor = first_factor == NULL && is_second ? one : first_factor;
        unpaired = is_second ? NULL : one;
        factors += is_second ? 2 : 0;
        matrices++;
    }
    /* A transformer's feed-forward layers have such shapes too, but are half of its matrices at most. */
    stage->has_factors = 2 * factors > matrices;
    const struct dl_tensor *witness = stage->has_factors ? first_factor : first;
    stage->is_decider = false;
    for (uint32_t i = 0; i < stage->roster->shard->fragment_count; i++) {
        const struct dl_fragment *fragment = &layout->fragments[sy_fragment_index(stage->roster->shard, i)];
        for (uint32_t s = fragment->first_slice; s < fragment->first_slice + fragment->slice_count; s++) {
            const struct dl_slice *slice = &layout->slices[s];
            stage->is_decider |= &layout->tensors[slice->tensor] == witness && slice->tensor_offset == 0;
        }
    }
}

enum dl_stage sy_stage_in_force(const struct sy_stage *stage)
{
    enum dl_stage declared = stage->roster->shard->spec->training.stage;
    return declared != DL_STAGE_AUTO ? declared : stage->decided;
}

static bool has_stage(const struct sy_stage *stage)
{
    return stage->roster->shard->spec->sync.rule >= DL_RULE_ORTHOGONAL;
}

uint8_t sy_stage_announced(const struct sy_stage *stage)
{
    return has_stage(stage) && stage->is_decider ? (uint8_t)(1 + stage->decided) : 0;
}

bool sy_stage_is_ambiguous(const struct sy_stage *stage, double steps, double run_steps)
{
    const struct sy_shard *shard = stage->roster->shard;
    bool is_fine_tuning =
        stage->decided == DL_STAGE_FINE_TUNING || (stage->decided == DL_STAGE_AUTO && steps < SY_TRAINED_STEPS);
    return is_fine_tuning && has_stage(stage) && shard->spec->training.stage == DL_STAGE_AUTO && !stage->has_factors &&
           fmax(steps, run_steps) >= CONTINUED_STEPS_MIN && sy_shard_squares(shard).trained > 0;
}

/* Takes the stage that most learners repeat. */
static void follow(const struct sy_stage *stage, enum dl_stage *found)
{
    const struct sy_roster *roster = stage->roster;
    uint32_t voters = 0, votes[2 + DL_STAGE_FINE_TUNING] = {0};
    for (uint32_t m = 0; m < roster->end; m++) {
        if (sy_is_training(&roster->members[m])) {
            voters++;
            votes[stage->repeated[m]]++;
        }
    }
    for (enum dl_stage one = DL_STAGE_AUTO; one <= DL_STAGE_FINE_TUNING; one++) {
        *found = 2 * votes[1 + one] > voters ? one : *found;
    }
}

/* An adapter adds to frozen weights that the syncer does not have, so its own norm says nothing about how far the model
 * has moved. It is known by a factor that begins at zero, whatever its rank. */
static enum dl_stage judge(struct sy_stage *stage, double steps, double interval)
{
    struct sy_squares squares = sy_shard_squares(stage->roster->shard);
    if (stage->has_factors && squares.zeros > 0) {
        return DL_STAGE_FINE_TUNING;
    }
    if (sy_momentum_is_pretraining(squares, steps, interval)) {
        return DL_STAGE_PRETRAINING;
    }
    if (!(squares.weights > 0)) {
        return DL_STAGE_AUTO;
    }
    /* Weights that were random at that deadline come to look trained later on. */
    bool was_trained = squares.trained > 0 && stage->judged_steps < SY_TRAINED_STEPS;
    stage->judged_steps = steps;
    return steps >= (was_trained ? SY_TRAINED_STEPS : RANDOM_STEPS) ? DL_STAGE_FINE_TUNING : DL_STAGE_AUTO;
}

void sy_stage_update(struct sy_stage *stage, double steps, double interval)
{
    const struct sy_shard *shard = stage->roster->shard;
    if (!has_stage(stage) || !shard->has_matrices || shard->spec->training.stage != DL_STAGE_AUTO) {
        return;
    }
    enum dl_stage found = stage->decided;
    if (!stage->is_decider) {
        follow(stage, &found);
    } else if (found == DL_STAGE_AUTO) {
        found = judge(stage, steps, interval);
    }
    if (found != stage->decided && found == DL_STAGE_PRETRAINING) {
        sy_queue_note(shard->queue, false, "outer gradients are orthogonalized from now on step=%.0f", steps);
    } else if (found != stage->decided && found == DL_STAGE_FINE_TUNING) {
        sy_queue_note(shard->queue, false, "the job is taken for fine-tuning; training.stage overrides that step=%.0f",
                      steps);
    }
    stage->decided = found;
}
