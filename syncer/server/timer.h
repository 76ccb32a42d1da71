/* Wakes the event loop at the next deadline of the core or of a connection. */
#ifndef SY_SERVER_TIMER_H
#define SY_SERVER_TIMER_H

#include "syncer/server/process.h"

struct sy_timer {
    lws_sorted_usec_list_t entry;
    sul_cb_t on_tick;
    int64_t due_ns;
    int64_t conns_due_ns; /* When the connections and the other modules are looked after next. */
};

/* The core's next deadline may have changed: sets the timer. */
void sy_server_reschedule(struct sy_server *server);
void sy_server_schedule_tick(struct sy_server *server);
void sy_timer_set_conns_due(struct sy_server *server, int64_t due_ns);

#endif
