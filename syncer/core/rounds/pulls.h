/* Opens rounds when they are due, and asks learners for their pushes. */
#ifndef DL_SYNCER_CORE_PULLS_H
#define DL_SYNCER_CORE_PULLS_H

#include "syncer/core/state.h"

/* Whether the fragment is idle and `need` learners have something to push. */
bool sy_round_is_ready(const struct sy_core *core, uint32_t local, uint32_t need);
/* `warm_need` is the quorum of a warm-up round, or 0 for an ordinary one. */
void sy_round_open(struct sy_core *core, uint32_t local, uint32_t warm_need);
/* Outside a round only for an adaptive learner, whose push is then carried into the next one. */
void sy_round_ask(struct sy_core *core, uint32_t local, uint32_t m);
void sy_pulls_ask(struct sy_core *core, uint32_t m); /* In the open rounds that it has become able to answer. */
void sy_pulls_tune(struct sy_core *core);            /* Replans the links if that is due. */
void sy_pulls_run(struct sy_core *core);             /* Opens the rounds that are due. */
struct sy_limits sy_pulls_limits(struct sy_core *core, uint32_t m); /* SY_NO_MEMBER stands for a joiner. */

#endif
