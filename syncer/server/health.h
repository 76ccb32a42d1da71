/* The health port and its thread. */
#ifndef SY_SERVER_HEALTH_H
#define SY_SERVER_HEALTH_H

#include "syncer/server/process.h"

/* Serves the health port from now on, and owns `listener`. Call before the state is restored. */
DL_MUST_CHECK enum dl_rc sy_health_start(struct sy_server *server, int listener, struct dl_err *err);
/* Call while the state is read. Until the loop runs, /status and /readyz answer with this progress. */
void sy_health_restoring(struct sy_server *server, uint32_t fragments_done);
/* Writes that progress. `health` is the server's, and may be NULL. Any thread. */
void sy_health_describe_restoring(void *health, char *out, size_t size);
/* Call in every turn of the event loop: shows that it turns, and makes the pages that were asked for. */
void sy_health_turn(struct sy_server *server);
void sy_health_leave(struct sy_server *server); /* The event loop has ended. */
void sy_health_stop(struct sy_server *server);  /* Call before libwebsockets is closed down. */

#endif
