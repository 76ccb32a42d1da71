/* Decides when the process exits: after the end of the job, or after it has saved on request. */
#ifndef SY_SERVER_ENDING_H
#define SY_SERVER_ENDING_H

#include "syncer/server/process.h"

struct sy_ending {
    struct sy_server_end end;
    int64_t leave_deadline_ns;
    bool reopens;     /* It leaves only to start again in the same process, with the next data revision. */
    int64_t saved_ns; /* When everything was saved; 0: not yet. */
};

/* Saves and ends the process. A second call ends it at once. */
void sy_server_leave(struct sy_server *server);
/* Saves and reopens the state if a learner waits for the job's data revision, which only begins at a start. */
void sy_server_check_revision(struct sy_server *server);
void sy_server_check_end(struct sy_server *server, const struct sy_core_view *view);
bool sy_server_is_over(struct sy_server *server);

#endif
