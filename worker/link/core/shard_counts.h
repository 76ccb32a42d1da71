/* Compares the shards' counts of tokens, and tells each shard the result (syncer/core/budget/other_shards.h). Owns
 * link->counts.
 *
 * A shard that was away lacks the work of learners that ended meanwhile, and the job's count is the lowest of all. The
 * counts are heard at different times. But they grow, so a shard lags by at least as much as its count is below one
 * that was heard before it. In a job that loses nothing, no shard lags. */
#ifndef DL_WORKER_LINK_CORE_SHARD_COUNTS_H
#define DL_WORKER_LINK_CORE_SHARD_COUNTS_H

#include "worker/link/core/state.h"

/* Each takes a shard's count of the job's `tokens`, and what the shard adds about its own. */
void wk_counts_on_welcome(struct wk_link *link, uint32_t shard, uint64_t tokens, struct dl_wire_lead lead);
void wk_counts_on_heartbeat(struct wk_link *link, uint32_t shard, uint64_t tokens, struct dl_wire_lead lead);

/* Whether a shard other than `except` is out of reach, or cannot confirm its count. */
bool wk_counts_await_shard(const struct wk_link *link, int64_t now_ns, uint32_t except);
struct dl_wire_lead wk_counts_report(const struct wk_link *link, int64_t now_ns, uint32_t shard);
/* Whether the job's budget is spent by now, if every learner has gone on like this one since the last report. */
bool wk_budget_is_spent(const struct wk_link *link);

#endif
