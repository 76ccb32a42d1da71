/* How many of the trained tokens are lost, for the merged share in the status (common/merged_share.h). These are means
 * over the fragments. Unlike the budget's count, they give an absent learner time to return. */
#ifndef DL_SYNCER_CORE_LOST_WORK_H
#define DL_SYNCER_CORE_LOST_WORK_H

#include "syncer/core/state.h"

void sy_lost_work_of_member(const struct sy_core *core, uint32_t m, struct sy_member_view *view);
uint64_t sy_lost_work(const struct sy_core *core);

#endif
