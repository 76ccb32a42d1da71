/* The durations of the stages of rounds. */
#ifndef SY_SERVER_TIMES_H
#define SY_SERVER_TIMES_H

#include "common/status/status.h"
#include "common/text/metrics.h"
#include "syncer/server/fragments.h"
#include "syncer/server/process.h"

#define SY_RECENT_ROUNDS 64

struct sy_recent {
    uint64_t count; /* So many were ever added; the last SY_RECENT_ROUNDS are kept. */
    double seconds[SY_RECENT_ROUNDS];
};

struct sy_times {
    uint64_t last_round; /* The last round that was closed. */
    uint32_t last_fragment, last_have;
    double agreement; /* How much the last merge's pushes agreed: see sy_merge_stats. */
    struct {          /* Durations per round; `push` per push, from its announcement to its last byte. */
        struct dl_histogram collect, merge, commit, total, push;
    } seconds;
    struct sy_recent recent[SY_STAGE_COUNT];
};

/* A push that was announced at `begun_ns` is complete. */
void sy_times_pushed(struct sy_server *server, int64_t begun_ns);
void sy_times_closed(struct sy_server *server, const struct sy_task *task);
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
