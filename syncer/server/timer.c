/* Wakes the event loop at the next deadline of the core or of the connections. */
#include "syncer/server/timer.h"

#include "common/clock.h"
#include "common/mem.h"

void sy_server_schedule_tick(struct sy_server *server)
{
    int64_t due = DL_MIN(sy_core_next_deadline(server->core), server->timer->conns_due_ns);
    int64_t wait = DL_MAX(due - dl_now_ns(), DL_NS_PER_MS / 10);
    server->timer->due_ns = due;
    lws_sul_schedule(server->context, 0, &server->timer->entry, server->timer->on_tick, (lws_usec_t)(wait / 1000 + 1));
}

void sy_server_reschedule(struct sy_server *server)
{
    if (server->context != NULL && sy_core_next_deadline(server->core) < server->timer->due_ns) {
        sy_server_schedule_tick(server);
    }
}

void sy_timer_set_conns_due(struct sy_server *server, int64_t due_ns)
{
    server->timer->conns_due_ns = due_ns;
}
