/* Deadlines and heartbeats of connections. */
#ifndef SY_SERVER_WATCHDOG_H
#define SY_SERVER_WATCHDOG_H

#include "syncer/server/process.h"

/* Checks the connection's deadlines. Sends a heartbeat when `heartbeat` is given. */
void sy_conn_tick(struct sy_conn *conn, int64_t now_ns, const struct sy_core_view *heartbeat);

/* Call before STOP. Sends a last heartbeat if the learner has not heard that the budget is spent. */
void sy_conn_report_spent_budget(struct sy_conn *conn);

#endif
