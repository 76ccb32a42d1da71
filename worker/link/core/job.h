/* What the syncers report about the job. Owns link->job. */
#ifndef DL_WORKER_LINK_CORE_JOB_H
#define DL_WORKER_LINK_CORE_JOB_H

#include "worker/link/core/state.h"

void wk_job_on_heartbeat(struct wk_link *link, uint32_t shard, const struct dl_wire_heartbeat *heartbeat);
void wk_job_on_marker(struct wk_link *link, const struct dl_wire_marker *marker);
void wk_job_on_main(struct wk_link *link, uint32_t shard, uint8_t main); /* enum dl_main; shard 0 decides. */
void wk_job_on_welcome(struct wk_link *link, uint32_t shard, const struct dl_wire_welcome *welcome);
void wk_job_on_pull(struct wk_link *link, const struct dl_wire_pull *pull);
void wk_job_on_verdict(struct wk_link *link, enum dl_verdict verdict);
void wk_job_on_progress(struct wk_link *link, int64_t now_ns); /* The first state has moved in either direction. */

#endif
