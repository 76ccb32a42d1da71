/* Writes the JSON of /status, which shows the job as this shard sees it. */
#ifndef SY_SERVER_STATUS_H
#define SY_SERVER_STATUS_H

#include "common/status/status.h"
#include "syncer/server/process.h"

/* Writes the status's warning: the core's or else `other`, together with the notice of a failover; each may be empty.
 * The operator names the problem by the first words, so that notice leads unless merging has stopped. */
enum dl_warning_code sy_status_warning(const struct sy_core_view *view, const char *other,
                                       enum dl_warning_code other_code, const char *failover,
                                       char out[DL_STATUS_WARNING_MAX]);

/* False: no memory. Otherwise the caller releases `status`. */
bool sy_status_gather(const struct sy_server *server, struct dl_job_status *status);
char *sy_status_json(struct sy_server *server); /* The caller frees the text. NULL: no memory. */
/* Writes the status to status.json in the state folder, since a process that is gone cannot be asked how it ended. */
void sy_server_leave_status(struct sy_server *server);

#endif
