/* sy_stage: whether the job is pretraining, whose outer gradients are orthogonalized, or fine-tuning.
 *
 * training.stage declares it. Otherwise the merges' measurements decide, once: a run that is not found to be
 * pretraining by a deadline is fine-tuning for good, however long it lasts. Shards do not talk to each other, so one of
 * them decides and tells the learners in its pulls. The others follow what most learners repeat in their pushes. */
#ifndef DL_SYNCER_CORE_STAGE_H
#define DL_SYNCER_CORE_STAGE_H

#include "syncer/core/members/roster.h"

struct sy_stage {
    const struct sy_roster *roster;
    uint8_t *repeated;     /* By member: the `stage` of its last push. */
    enum dl_stage decided; /* DL_STAGE_AUTO: not yet. */
    double judged_steps;   /* The job's steps when the measurements were last judged. */
    bool is_decider;
    bool has_factors; /* Nearly all of the model's matrices are pairs of low-rank factors. */
};

void sy_stage_set_layout(struct sy_stage *stage, const struct dl_layout *layout);
enum dl_stage sy_stage_in_force(const struct sy_stage *stage);
uint8_t sy_stage_announced(const struct sy_stage *stage); /* The `stage` of this shard's pulls. */
/* Whether a job after `steps` of its `run_steps` (0: unknown) is treated as fine-tuning, but could be continued
 * pretraining. Measurements do not tell them apart, and either loses several percent with the other's outer step. */
bool sy_stage_is_ambiguous(const struct sy_stage *stage, double steps, double run_steps);
/* Call after a merge, whose pushes cover `interval` of the job's `steps`. */
void sy_stage_update(struct sy_stage *stage, double steps, double interval);

#endif
