/* sy_describers: decides whose description of the model (common/tensor/description.h) the job stores.
 *
 * A learner's tensor table carries its description. Only the owner's learners may change the stored one:
 *
 *   - One that only adds files replaces it at once.
 *   - One that only lacks files agrees with it.
 *   - Any other is proposed, and replaces it when more connected learners have brought the proposal than agree with
 *     the stored one. So it does at once in a resumed job, and halfway through a rolling update.
 *
 * Pure; owned by the network thread. All zeros at first. */
#ifndef DL_SYNCER_CORE_ADMISSION_DESCRIBERS_H
#define DL_SYNCER_CORE_ADMISSION_DESCRIBERS_H

#include "common/spec/spec.h"
#include "common/tensor/layout.h"

enum sy_stance { SY_STANCE_NONE, SY_STANCE_AGREES, SY_STANCE_PROPOSES };

struct sy_describers {
    uint8_t stances[DL_SPEC_LEARNERS_MAX]; /* enum sy_stance, by learner id. */
    uint8_t *proposal;                     /* A tensor table; NULL: there is none. */
    size_t proposal_bytes;
    bool only_adds;
};

struct sy_describer {
    uint32_t learner;
    bool is_owners;
    struct dl_bytes_view table;
};

/* Notes a learner that has joined. `stored` is the job's table. Returns the name of a file in which the two contradict
 * each other, borrowed from them, or NULL. */
const char *sy_describers_join(struct sy_describers *all, const struct sy_describer *who, struct dl_bytes_view stored);
/* Whether the proposal is to be stored now. `connected` has an entry for each learner id. */
bool sy_describers_is_decided(const struct sy_describers *all, const bool *connected);
/* Call once the proposal is stored. */
void sy_describers_adopted(struct sy_describers *all);
void sy_describers_release(struct sy_describers *all);

#endif
