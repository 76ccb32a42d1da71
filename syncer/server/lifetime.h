/* How far the process is from its exit, which most modules need to know. ending.c decides when it exits. */
#ifndef SY_SERVER_LIFETIME_H
#define SY_SERVER_LIFETIME_H

#include "syncer/server/process.h"

struct sy_lifetime {
    bool ended;        /* The job has ended. */
    bool leaving;      /* The process was asked to end: it saves what is under way first. */
    bool is_destroyed; /* libwebsockets is being closed down: what connections still say comes too late. */
    int64_t ended_ns, end_deadline_ns;
};

void sy_lifetime_on_job_end(struct sy_server *server);
/* Data are still moving after the job's end, which extends the deadline. */
void sy_lifetime_on_progress(struct sy_server *server);
void sy_lifetime_on_leave(struct sy_server *server);
void sy_lifetime_expire(struct sy_server *server); /* Nobody is waited for any longer. */
void sy_lifetime_on_destroy(struct sy_server *server);

#endif
