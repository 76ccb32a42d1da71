/* Follows each shard's count of tokens, and derives the job's (shard_counts.h). */
#include "worker/link/core/shard_counts.h"

#include "common/mem.h"

#define SILENT_HEARTBEATS 3 /* A frozen machine closes no connection. */

static uint64_t excess(uint64_t a, uint64_t b)
{
    return a > b ? a - b : 0;
}

static uint64_t surplus_of(const struct wk_link *link, uint32_t shard)
{
    uint64_t lag_max = 0;
    for (uint32_t i = 0; i < link->shards; i++) {
        lag_max = link->conns[i].stopped ? lag_max : DL_MAX(lag_max, link->counts.shards[i].lag);
    }
    return excess(lag_max, link->counts.shards[shard].lag);
}

/* Updates the lags, and returns the job's count as far as this report shows it. */
static uint64_t take(struct wk_link *link, uint32_t shard, uint64_t tokens, struct dl_wire_lead lead, bool is_joining)
{
    struct wk_shard_count *counts = link->counts.shards;
    uint64_t own = tokens + lead.surplus, highest = own;
    for (uint32_t i = 0; i < link->shards; i++) {
        highest = i != shard && link->conns[i].state == WK_CONN_READY ? DL_MAX(highest, counts[i].own) : highest;
    }
    counts[shard] = (struct wk_shard_count){
        .job = tokens, .own = own, .lag = highest - own, .is_unconfirmed = lead.state == DL_LEAD_UNCONFIRMED};
    /* A lag shrinks when all counts fall together. A joiner cannot wait for new reports, and uses the old ones. */
    for (uint32_t i = 0; i < link->shards; i++) {
        uint64_t most = excess(highest, counts[i].own);
        counts[i].lag = is_joining && link->conns[i].state == WK_CONN_READY ? most : DL_MIN(counts[i].lag, most);
    }
    link->counts.heard_tokens = link->boundary.tokens;
    return DL_MIN(tokens, excess(own, surplus_of(link, shard)));
}

void wk_counts_on_welcome(struct wk_link *link, uint32_t shard, uint64_t tokens, struct dl_wire_lead lead)
{
    link->counts.tokens = take(link, shard, tokens, lead, !link->boundary.joined);
}

/* Reports of different shards overtake each other, so the count falls only with that of one shard. */
void wk_counts_on_heartbeat(struct wk_link *link, uint32_t shard, uint64_t tokens, struct dl_wire_lead lead)
{
    bool has_fallen = tokens < link->counts.shards[shard].job;
    uint64_t job = take(link, shard, tokens, lead, false);
    link->counts.tokens = has_fallen ? job : DL_MAX(link->counts.tokens, job);
}

bool wk_counts_await_shard(const struct wk_link *link, int64_t now_ns, uint32_t except)
{
    for (uint32_t i = 0; i < link->shards; i++) {
        const struct wk_conn *conn = &link->conns[i];
        int64_t silence_ns = SILENT_HEARTBEATS * (int64_t)conn->heartbeat_ms * WK_NS_PER_MS;
        bool is_silent = conn->state != WK_CONN_READY || now_ns - conn->heard_ns > silence_ns;
        if (i != except && !conn->stopped && (is_silent || link->counts.shards[i].is_unconfirmed)) {
            return true;
        }
    }
    return false;
}

struct dl_wire_lead wk_counts_report(const struct wk_link *link, int64_t now_ns, uint32_t shard)
{
    if (link->shards == 1 || link->identity.role != DL_ROLE_LEARNER) {
        return (struct dl_wire_lead){0};
    }
    bool is_awaited = wk_counts_await_shard(link, now_ns, shard);
    if (is_awaited && !link->boundary.joined) { /* It may only be connecting. */
        return (struct dl_wire_lead){0};
    }
    return (struct dl_wire_lead){.surplus = surplus_of(link, shard),
                                 .state = is_awaited ? DL_LEAD_UNCONFIRMED : DL_LEAD_CONFIRMED,
                                 .lag = link->counts.shards[shard].lag};
}

bool wk_budget_is_spent(const struct wk_link *link)
{
    uint64_t since = (link->boundary.tokens - link->counts.heard_tokens) * DL_MAX(link->terms.learners, 1u);
    return link->boundary.joined && link->terms.token_budget > 0 &&
           link->counts.tokens + since >= link->terms.token_budget;
}
