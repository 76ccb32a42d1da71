/* The learner's part in a syncer failover (docs/protocol.md). It keeps each shard's latest failover record, hands it to
 * a replacement syncer that asks, and never returns to a syncer that has been replaced. */
#include "worker/link/core/failover.h"

#include "common/wire/parts.h"
#include "worker/link/core/conn.h"
#include "worker/link/core/notes.h"

bool wk_failover_admits(struct wk_link *link, uint32_t shard, const struct dl_wire_welcome *welcome)
{
    struct wk_failover *failover = &link->failover[shard];
    if (welcome->term < failover->term) { /* Its address may still be cached, so the next attempt can succeed. */
        if (failover->warned_term != failover->term) {
            failover->warned_term = failover->term;
            wk_note(link, 2, "shard %u: reached a syncer that has been replaced, and will not use it", shard);
        }
        wk_close(link, shard, "this syncer has been replaced: its term is %u, and the job is at term %u", welcome->term,
                 failover->term);
        return false;
    }
    failover->term = welcome->term;
    return true;
}

void wk_failover_on_record(struct wk_link *link, uint32_t shard, const struct dl_wire_record *part)
{
    struct wk_failover *failover = &link->failover[shard];
    if (link->conns[shard].state == WK_CONN_GREETING) {
        failover->is_asked = true;
        failover->sent = 0;
        /* The syncer closes the connection when it is ready, and then waits for this learner. */
        wk_conn_reset_backoff(link, shard);
        wk_note(link, 1, "shard %u is taking over from a lost syncer", shard);
        return;
    }
    struct dl_err err;
    enum dl_rc rc = dl_parts_join(&failover->arriving, part, &err);
    if (rc == DL_OK) {
        dl_buf_release(&failover->record);
        failover->record = failover->arriving;
        failover->arriving = (struct dl_buf){0};
    } else if (rc != DL_AGAIN) {
        wk_close(link, shard, "%s%.200s", rc == DL_EPROTO ? "protocol error: " : "", err.text);
    }
}

bool wk_failover_send(struct wk_link *link, uint32_t shard, struct dl_wire_message *out)
{
    struct wk_failover *failover = &link->failover[shard];
    if (!failover->is_asked) {
        return false;
    }
    const struct dl_buf *record = &failover->record;
    out->type = DL_WIRE_RECORD;
    failover->sent = dl_parts_split(record->data, record->size, failover->sent, &out->as.record);
    failover->is_asked = failover->sent < record->size;
    return true;
}

void wk_failover_on_lost(struct wk_link *link, uint32_t shard)
{
    link->failover[shard].is_asked = false;
}
