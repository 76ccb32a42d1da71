/* The job's counters in the store. */
#ifndef SY_SERVER_TOTALS_H
#define SY_SERVER_TOTALS_H

#include "syncer/server/process.h"

/* The totals as they will be when everything is committed that the pipeline has. */
void sy_server_totals(const struct sy_server *server, struct sy_store_totals *out);
/* The learner processes whose counters have changed since the last call. The caller frees the array. */
uint32_t sy_server_changed_members(struct sy_server *server, struct sy_store_member **out);
/* The same for all learner processes that have not said goodbye. */
uint32_t sy_server_present_members(const struct sy_server *server, struct sy_store_member **out);
DL_MUST_CHECK enum dl_rc sy_server_restore_totals(struct sy_server *server, struct dl_err *err);
/* Saves the counters that changed since the last commit. Call before the process ends, where it can. */
void sy_server_save(struct sy_server *server);

#endif
