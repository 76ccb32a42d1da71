/* Opens and restores the parts of the process. */
#ifndef SY_SERVER_STATE_H
#define SY_SERVER_STATE_H

#include "syncer/server/process.h"

/* Opens the state folder, and restores the job from it if it was running before. */
DL_MUST_CHECK enum dl_rc sy_server_open_state(struct sy_server *server, struct dl_err *err);
void sy_server_close_state(struct sy_server *server);

#endif
