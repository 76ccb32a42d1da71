/* The transitions of a connection to one shard. Owns link->conns and link->contact. */
#ifndef DL_WORKER_LINK_CORE_CONN_H
#define DL_WORKER_LINK_CORE_CONN_H

#include "worker/link/core/state.h"

void wk_conn_on_connecting(struct wk_link *link, int64_t now_ns, uint32_t shard);
void wk_conn_on_connected(struct wk_link *link, int64_t now_ns, uint32_t shard);
void wk_conn_on_welcome(struct wk_link *link, int64_t now_ns, uint32_t shard, const struct dl_wire_welcome *welcome);
void wk_conn_on_stop(struct wk_link *link, uint32_t shard, enum dl_stop_result result);
/* The shard refused this learner because the job is over. */
void wk_conn_on_too_late(struct wk_link *link, uint32_t shard, const char *why);
/* Makes the next act of the connection a CLOSE. */
void wk_close(struct wk_link *link, uint32_t shard, const char *fmt, ...) DL_PRINTF(3, 4);
/* The connection is gone: it is tried again after a pause, or never. */
void wk_conn_retry(struct wk_link *link, int64_t now_ns, uint32_t shard, const char *why);
void wk_conn_end(struct wk_link *link, int64_t now_ns, uint32_t shard);

void wk_conn_set_meta_due(struct wk_link *link, uint32_t shard, bool is_due); /* Evaluators never send META. */
void wk_conn_set_report_due(struct wk_link *link, uint32_t shard, bool is_due);
void wk_conn_on_transfer_cut(struct wk_link *link, uint32_t shard); /* The next HELLO asks for a session. */
void wk_conn_reset_backoff(struct wk_link *link, uint32_t shard);
/* A shard that was never reached counts as lost from the first call on. */
void wk_conn_start_clock(struct wk_link *link, int64_t now_ns, uint32_t shard);

#endif
