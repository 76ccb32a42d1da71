/* The transitions of the connection to one shard. connect.c decides when they happen. */
#include "worker/link/core/conn.h"

#include <assert.h>
#include <stdarg.h>
#include <stdio.h>

#include "common/mem.h"
#include "worker/link/core/notes.h"

static void move(struct wk_link *link, uint32_t shard, enum wk_conn_state to)
{
    static const bool allowed[WK_CONN_STATES][WK_CONN_STATES] = {
        [WK_CONN_IDLE] = {[WK_CONN_CONNECTING] = true, [WK_CONN_OVER] = true},
        [WK_CONN_CONNECTING] = {[WK_CONN_IDLE] = true, [WK_CONN_GREETING] = true, [WK_CONN_OVER] = true},
        [WK_CONN_GREETING] = {[WK_CONN_IDLE] = true, [WK_CONN_READY] = true, [WK_CONN_OVER] = true},
        [WK_CONN_READY] = {[WK_CONN_IDLE] = true, [WK_CONN_OVER] = true},
    };
    struct wk_conn *conn = &link->conns[shard];
    assert(allowed[conn->state][to]);
    conn->state = to;
}

void wk_close(struct wk_link *link, uint32_t shard, const char *fmt, ...)
{
    struct wk_conn *conn = &link->conns[shard];
    if (conn->state == WK_CONN_IDLE || conn->state == WK_CONN_OVER || conn->close_wanted) {
        return;
    }
    va_list args;
    va_start(args, fmt);
    vsnprintf(conn->close_text, sizeof conn->close_text, fmt, args);
    va_end(args);
    conn->close_wanted = true;
}

void wk_conn_on_connecting(struct wk_link *link, int64_t now_ns, uint32_t shard)
{
    move(link, shard, WK_CONN_CONNECTING);
    link->conns[shard].since_ns = now_ns;
}

void wk_conn_on_connected(struct wk_link *link, int64_t now_ns, uint32_t shard)
{
    move(link, shard, WK_CONN_GREETING);
    link->contact.answered = true;
    link->conns[shard].heard_ns = now_ns;
}

void wk_link_on_heard(struct wk_link *link, int64_t now_ns, uint32_t shard)
{
    link->conns[shard].heard_ns = now_ns;
}

void wk_conn_on_welcome(struct wk_link *link, int64_t now_ns, uint32_t shard, const struct dl_wire_welcome *welcome)
{
    struct wk_conn *conn = &link->conns[shard];
    move(link, shard, WK_CONN_READY);
    conn->attempts = 0;
    conn->features = welcome->features;
    conn->report_due = wk_is_adaptive(conn);
    conn->heartbeat_ms = welcome->heartbeat_ms;
    conn->timeout_ms = welcome->timeout_ms;
    conn->epoch = welcome->epoch;
    conn->heard_ns = now_ns;
}

void wk_conn_on_stop(struct wk_link *link, uint32_t shard, enum dl_stop_result result)
{
    link->conns[shard].stopped = true;
    link->conns[shard].stop_result = result;
}

void wk_conn_on_too_late(struct wk_link *link, uint32_t shard, const char *why)
{
    wk_conn_on_stop(link, shard, DL_STOP_REQUESTED);
    link->conns[shard].missed_end = true;
    snprintf(link->contact.trouble, sizeof link->contact.trouble, "shard %u: %s", shard, why);
}

void wk_conn_set_meta_due(struct wk_link *link, uint32_t shard, bool is_due)
{
    link->conns[shard].meta_due = is_due && link->identity.role == DL_ROLE_LEARNER;
}

void wk_conn_set_report_due(struct wk_link *link, uint32_t shard, bool is_due)
{
    link->conns[shard].report_due = is_due;
}

void wk_conn_on_transfer_cut(struct wk_link *link, uint32_t shard)
{
    link->conns[shard].cut_epoch = link->conns[shard].epoch;
}

void wk_conn_reset_backoff(struct wk_link *link, uint32_t shard)
{
    link->conns[shard].attempts = 0;
}

void wk_conn_start_clock(struct wk_link *link, int64_t now_ns, uint32_t shard)
{
    if (link->conns[shard].lost_ns == INT64_MIN) {
        link->conns[shard].lost_ns = now_ns;
    }
}

void wk_conn_end(struct wk_link *link, int64_t now_ns, uint32_t shard)
{
    struct wk_conn *conn = &link->conns[shard];
    conn->meta_due = conn->close_wanted = false;
    conn->lost_ns = now_ns;
    move(link, shard, WK_CONN_OVER);
}

static int64_t backoff_ns(struct wk_link *link, const struct wk_conn *conn)
{
    uint32_t doublings = DL_MIN(conn->attempts, 16u);
    uint64_t most_ms = DL_MIN((uint64_t)(DL_BACKOFF_SHARE * conn->timeout_ms) + 1, (uint64_t)WK_BACKOFF_MAX_MS);
    uint64_t pause_ms = DL_MIN((uint64_t)WK_BACKOFF_MIN_MS << doublings, most_ms);
    return (int64_t)(pause_ms / 2 + dl_rng_below(&link->contact.rng, pause_ms / 2 + 1)) * WK_NS_PER_MS;
}

void wk_conn_retry(struct wk_link *link, int64_t now_ns, uint32_t shard, const char *why)
{
    struct wk_conn *conn = &link->conns[shard];
    bool was_ready = conn->state == WK_CONN_READY;
    conn->meta_due = conn->close_wanted = false;
    snprintf(link->contact.trouble, sizeof link->contact.trouble, "shard %u: %s", shard, why);
    int64_t pause_ns = backoff_ns(link, conn);
    if (was_ready) {
        conn->lost_ns = now_ns;
        link->contact.reconnects++;
    }
    if (was_ready || (conn->attempts & (conn->attempts - 1)) == 0) {
        /* The first failure and then ever rarer ones: a syncer that is down for an hour does not flood the log. */
        wk_note(link, was_ready || !link->terms.welcomed ? 2 : 1, "%sshard %u: %s; trying again in %lld ms attempts=%u",
                link->terms.welcomed ? "" : "waiting to join: ", shard, why, (long long)(pause_ns / WK_NS_PER_MS),
                conn->attempts);
    }
    conn->attempts++;
    conn->retry_ns = now_ns + pause_ns;
    move(link, shard, WK_CONN_IDLE);
}
