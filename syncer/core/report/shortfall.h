/* Explains a low merged share (common/merged_share.h): which learner loses its work, over what link, and what to do.
 *
 * Part of sy_core: pure, and owned by its thread. */
#ifndef DL_SYNCER_CORE_SHORTFALL_H
#define DL_SYNCER_CORE_SHORTFALL_H

#include "syncer/core/core.h"

/* A constant text for a connected learner whose merged share is low; NULL for every other member. */
const char *sy_shortfall_remedy(const struct sy_core *core, uint32_t member);
/* Describes the worst such learner, or else a low share of the whole job. False: there is nothing to report. */
bool sy_shortfall_text(const struct sy_core *core, char *text, size_t size);
/* The same for a link that cannot carry the job. Its work is merged too rarely, although none is lost. */
bool sy_shortfall_link_text(const struct sy_core *core, char *text, size_t size);
/* The same for the syncer's own disk or CPU. Returns DL_DEGRADED_DISK, DL_DEGRADED_CPU or NULL. */
const char *sy_shortfall_syncer_text(const struct sy_core *core, char *text, size_t size);

#endif
