/* Decides when a leaving learner has pushed all its unmerged work (docs/protocol.md).
 *
 * It tells the syncers that it has taken its last step, and stays at that boundary. They pull every fragment, and it
 * answers as it does any pull. So codecs, the tape and replay need to know nothing of this. */
#include "worker/link/core/flush.h"

#include "worker/link/core/conn.h"
#include "worker/link/core/ending.h"

static bool can_flush(const struct wk_link *link, uint32_t shard)
{
    const struct wk_conn *conn = &link->conns[shard];
    return conn->state == WK_CONN_READY && !conn->stopped && !link->out[shard].goodbye_sent && wk_is_adaptive(conn);
}

bool wk_link_flush(struct wk_link *link)
{
    for (uint32_t i = 0; i < link->shards && link->boundary.joined && link->identity.role == DL_ROLE_LEARNER; i++) {
        if (can_flush(link, i)) {
            wk_ending_set_flushes(link, true);
            wk_conn_set_meta_due(link, i, true);
        }
    }
    return link->ending.flushes;
}

bool wk_flush_is_on(const struct wk_link *link, uint32_t shard)
{
    return link->ending.flushes && link->ending.outcome.end == WK_END_NONE && can_flush(link, shard);
}

/* A syncer asks once, so a push that was taken for the flush is enough whatever its verdict. */
static bool is_flushed(const struct wk_link *link, const struct wk_fragment *fragment)
{
    const struct wk_push *push = &fragment->push;
    bool has_last_step = fragment->is_flushed || (push->pending && push->head.facts.step == link->boundary.step);
    return push->state == WK_PUSH_NONE &&
           (fragment->steps == 0 || (!fragment->pulled && (has_last_step || fragment->is_final)));
}

bool wk_flush_is_pending(const struct wk_link *link, uint32_t shard)
{
    WK_FOR_SHARD(link, shard, p)
    {
        if (wk_flush_is_on(link, shard) && !is_flushed(link, &link->fragments[p])) {
            return true;
        }
    }
    return false;
}

uint32_t wk_flush_first(const struct wk_link *link)
{
    uint32_t first = 0, most = 0;
    for (uint32_t p = 0; link->ending.flushes && p < wk_fragment_count(link); p++) {
        if (link->fragments[p].pulled && link->fragments[p].steps > most) {
            first = p;
            most = link->fragments[p].steps;
        }
    }
    return first;
}
