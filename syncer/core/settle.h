/* What happens before and after every event. */
#ifndef DL_SYNCER_CORE_SETTLE_H
#define DL_SYNCER_CORE_SETTLE_H

#include "syncer/core/state.h"

void sy_event(struct sy_core *core, int64_t now_ns); /* Advances the time. */
void sy_settle(struct sy_core *core);                /* Does whatever has become possible. */

#endif
