/* Orders that outlast the process, as small files in the state folder: that the job has ended, and which checkpoints to
 * keep. A kubelet restarts a syncer that has ended, and it must neither merge again nor thin out those checkpoints. */
#ifndef SY_SERVER_ORDERS_H
#define SY_SERVER_ORDERS_H

#include "syncer/server/process.h"

/* A success lasts until the budget is raised. Another end lasts for the job's attempt, if the syncer was told that. */
void sy_orders_save_end(const struct sy_server *server, enum dl_stop_result result, const char *message);
/* Ends the job again if an earlier process has ended this attempt. Call before any learner can join. */
void sy_orders_repeat_end(struct sy_server *server);

DL_MUST_CHECK enum dl_rc sy_orders_save_kept(const struct sy_server *server, const char *ids, struct dl_err *err);
void sy_orders_read_kept(const struct sy_server *server, char *ids, size_t size); /* Empty: there are none. */

#endif
