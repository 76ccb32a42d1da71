/* Decides when to connect to a shard and when to give a connection up, and tells the other modules of its loss. */
#include "worker/link/core/connect.h"

#include <string.h>

#include "common/mem.h"
#include "worker/link/core/bookmarks.h"
#include "worker/link/core/conn.h"
#include "worker/link/core/ending.h"
#include "worker/link/core/failover.h"
#include "worker/link/core/fragment.h"
#include "worker/link/core/inbound.h"
#include "worker/link/core/job.h"
#include "worker/link/core/lease.h"
#include "worker/link/core/recover_internal.h"
#include "worker/link/core/send.h"
#include "worker/link/core/waits.h"

static bool is_transferring(const struct wk_link *link, uint32_t shard)
{
    bool any = false;
    WK_FOR_SHARD(link, shard, p)
    {
        const struct wk_fragment *fragment = &link->fragments[p];
        any |= fragment->push.state == WK_PUSH_SENDING;
        for (uint32_t i = 0; i < WK_SLOTS; i++) {
            any |= fragment->slots[i].state == WK_SLOT_RECEIVING;
        }
    }
    return any;
}

bool wk_link_may_reconnect(const struct wk_link *link, uint32_t shard)
{
    return link->conns[shard].state == WK_CONN_READY && !link->conns[shard].stopped && !link->ending.leaving &&
           link->ending.outcome.end == WK_END_NONE && !is_transferring(link, shard);
}

/* Everything that lived on the connection ends with it: pulls, waits and partial transfers. */
static void lose(struct wk_link *link, int64_t now_ns, uint32_t shard, const char *why)
{
    if (is_transferring(link, shard)) {
        wk_conn_on_transfer_cut(link, shard);
    }
    wk_send_on_lost(link, shard); /* First, because the shell no longer reads the bytes of any push. */
    wk_inbound_on_lost(link, shard);
    wk_recover_forget(link, shard);
    wk_fragments_on_lost(link, shard);
    wk_waits_end_shard(link, shard);
    wk_failover_on_lost(link, shard);
    wk_bookmarks_on_lost(link, shard);
    if (link->conns[shard].stopped || link->out[shard].goodbye_sent || link->ending.leaving ||
        link->ending.outcome.end != WK_END_NONE) {
        wk_conn_end(link, now_ns, shard);
        return;
    }
    if (link->job.main == DL_MAIN_YES) {
        wk_job_on_main(link, shard, DL_MAIN_NO); /* The syncer chooses another one. */
    }
    wk_conn_retry(link, now_ns, shard, why);
}

void wk_link_on_connected(struct wk_link *link, int64_t now_ns, uint32_t shard)
{
    wk_conn_on_connected(link, now_ns, shard);
    wk_send_on_connected(link, now_ns, shard);
}

void wk_link_on_disconnected(struct wk_link *link, int64_t now_ns, uint32_t shard, const char *why)
{
    const struct wk_conn *conn = &link->conns[shard];
    if (conn->state != WK_CONN_IDLE && conn->state != WK_CONN_OVER) {
        lose(link, now_ns, shard, conn->close_wanted ? conn->close_text : why);
    }
}

void wk_link_on_denied(struct wk_link *link, int64_t now_ns, uint32_t shard, const char *why)
{
    wk_end(link, WK_END_REFUSED, "shard %u: %s", shard, why);
    wk_link_on_disconnected(link, now_ns, shard, why);
}

static bool may_connect(const struct wk_link *link, uint32_t shard)
{
    /* Shard 0 says first who this learner is, or that its place is taken: then no other shard has given it away. */
    bool known = link->terms.welcomed || link->identity.role == DL_ROLE_EVALUATOR;
    return link->ending.outcome.end == WK_END_NONE && !link->ending.leaving && (shard == 0 || known);
}

bool wk_link_wants_close(const struct wk_link *link, uint32_t shard)
{
    return link->conns[shard].close_wanted;
}

void wk_link_next_act(struct wk_link *link, int64_t now_ns, uint32_t shard, struct wk_act *act)
{
    const struct wk_conn *conn = &link->conns[shard];
    act->type = WK_ACT_NONE;
    act->message = &link->message;
    if (conn->close_wanted) {
        act->type = WK_ACT_CLOSE;
        memcpy(act->text, conn->close_text, sizeof act->text);
        lose(link, now_ns, shard, act->text);
    } else if (conn->state == WK_CONN_IDLE && may_connect(link, shard) && now_ns >= conn->retry_ns) {
        wk_conn_on_connecting(link, now_ns, shard);
        act->type = WK_ACT_CONNECT;
    } else {
        act->type = wk_send_next(link, now_ns, shard, &link->message, &act->chunk);
    }
}

void wk_link_tick_shard(struct wk_link *link, int64_t now_ns, uint32_t shard)
{
    const struct wk_conn *conn = &link->conns[shard];
    bool greeting = conn->state == WK_CONN_CONNECTING || conn->state == WK_CONN_GREETING;
    if (greeting && now_ns - conn->since_ns >= (int64_t)WK_GREETING_MS * WK_NS_PER_MS) {
        wk_close(link, shard, "no WELCOME within %d s of connecting", WK_GREETING_MS / 1000);
    }
    if (conn->state == WK_CONN_READY && now_ns - conn->heard_ns >= (int64_t)conn->timeout_ms * WK_NS_PER_MS) {
        wk_close(link, shard, "nothing was heard for %u ms", conn->timeout_ms);
    }
}

void wk_link_tick(struct wk_link *link, int64_t now_ns)
{
    for (uint32_t i = 0; i < link->shards; i++) {
        wk_link_tick_shard(link, now_ns, i);
    }
}

int64_t wk_link_shard_deadline(const struct wk_link *link, uint32_t shard)
{
    const struct wk_conn *conn = &link->conns[shard];
    int64_t at_ns = INT64_MAX;
    switch (conn->state) {
    case WK_CONN_IDLE: at_ns = may_connect(link, shard) ? conn->retry_ns : INT64_MAX; break;
    case WK_CONN_CONNECTING:
    case WK_CONN_GREETING: at_ns = conn->since_ns + (int64_t)WK_GREETING_MS * WK_NS_PER_MS; break;
    case WK_CONN_READY:
        at_ns = conn->heard_ns + (int64_t)conn->timeout_ms * WK_NS_PER_MS;
        if (!link->out[shard].goodbye_sent) {
            at_ns = DL_MIN(at_ns, link->out[shard].sent_ns + (int64_t)conn->heartbeat_ms * WK_NS_PER_MS);
        }
        break;
    case WK_CONN_OVER:
    case WK_CONN_STATES: break;
    }
    return shard == 0 ? DL_MIN(at_ns, wk_lease_deadline(link)) : at_ns; /* Shard 0 leases the data. */
}

int64_t wk_link_deadline(const struct wk_link *link)
{
    int64_t deadline_ns = INT64_MAX;
    for (uint32_t i = 0; i < link->shards; i++) {
        deadline_ns = DL_MIN(deadline_ns, wk_link_shard_deadline(link, i));
    }
    return deadline_ns;
}

uint64_t wk_link_parameters(const struct wk_link *link)
{
    uint64_t parameters = 0;
    for (uint32_t i = 0; i < link->identity.tensor_count; i++) {
        parameters += dl_tensor_elements(&link->identity.tensors[i]);
    }
    return parameters;
}
