/* What a push does in a merge: its weight, the part of its length that is applied, and the tokens that it brings.
 * All follow from the push's standing (standing.h) and its age. docs/algorithm.md has the formulas. */
#ifndef DL_SYNCER_CORE_WEIGHT_H
#define DL_SYNCER_CORE_WEIGHT_H

#include "syncer/core/state.h"

/* Describes the member's push in the fragment's round as a part of the merge, if it is judged like this. */
struct sy_participant sy_weigh_push(const struct sy_core *core, uint32_t local, uint32_t m,
                                    struct sy_judgement judgement);

#endif
