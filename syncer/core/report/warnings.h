/* sy_warnings: decides which of the learners' warnings a syncer keeps.
 *
 * When the list is full, the site with the most warnings loses its middle one. So the warnings of the start stay, so do
 * the newest, and a site cannot push out those of the owner. Pure. */
#ifndef DL_SYNCER_CORE_WARNINGS_H
#define DL_SYNCER_CORE_WARNINGS_H

#include "common/status/warnings.h"

/* Whoever has the most may replace one of its own only this often, so that it cannot flood the owner's terminal. */
#define SY_WARNINGS_PAUSE_SECONDS 60

/* Returns whether the warning is new and was kept. */
bool sy_warnings_take(struct dl_warnings *list, const struct dl_warning *warning);

#endif
