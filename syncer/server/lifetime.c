/* The steps of the process toward its exit. */
#include "syncer/server/lifetime.h"

void sy_lifetime_on_job_end(struct sy_server *server)
{
    server->lifetime->ended = true;
    server->lifetime->ended_ns = server->now_ns;
    server->lifetime->end_deadline_ns = server->now_ns + (int64_t)(server->spec->sync.finish_seconds * 1e9);
}

void sy_lifetime_on_progress(struct sy_server *server)
{
    const struct dl_sync_spec *sync = &server->spec->sync;
    if (server->lifetime->ended && server->now_ns < server->lifetime->end_deadline_ns &&
        server->now_ns - server->lifetime->ended_ns < (int64_t)(sync->join_timeout_seconds * 1e9)) {
        server->lifetime->end_deadline_ns = server->now_ns + (int64_t)(sync->finish_seconds * 1e9);
    }
}

void sy_lifetime_on_leave(struct sy_server *server)
{
    server->lifetime->leaving = true;
}

void sy_lifetime_expire(struct sy_server *server)
{
    server->lifetime->end_deadline_ns = server->now_ns;
}

void sy_lifetime_on_destroy(struct sy_server *server)
{
    server->lifetime->is_destroyed = true;
}
