/* The grace window: how long a round that has its quorum waits for more pushes. */
#ifndef DL_SYNCER_CORE_GRACE_H
#define DL_SYNCER_CORE_GRACE_H

#include "syncer/core/rounds/warmup.h"

double sy_grace_window(const struct sy_warmup *warmup, const struct sy_round *round); /* In seconds. */

#endif
