/* The durations of the stages of rounds. */
#ifndef SY_SERVER_TIMES_H
#define SY_SERVER_TIMES_H

#include "common/status/status.h"
#include "syncer/server/process.h"

/* All but the last chunk of a version can be sent (offered), and some connection has sent that much (parked). */
void sy_times_offered(struct sy_server *server, uint32_t local);
void sy_times_parked(struct sy_server *server, uint32_t local);
/* A version is committed: all of it can be sent. */
void sy_times_merged(struct sy_server *server, const struct sy_task *task);
/* A connection has sent the last byte of a version. */
void sy_times_sent(struct sy_server *server, const struct sy_frames *frames);
/* The times of the last SY_RECENT_ROUNDS rounds. False: there was none. */
bool sy_times_recent(const struct sy_server *server, enum sy_stage stage, struct dl_spread *out);

#endif
