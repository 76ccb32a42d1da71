/* wk_link, the network side: what goes out next on a connection, and when. */
#include "worker/link/core/send.h"

#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "common/tensor/codec.h"
#include "common/version.h"
#include "worker/link/core/bookmarks.h"
#include "worker/link/core/conn.h"
#include "worker/link/core/failover.h"
#include "worker/link/core/flush.h"
#include "worker/link/core/fragment.h"
#include "worker/link/core/lease.h"
#include "worker/link/core/push.h"
#include "worker/link/core/recover_handover.h"
#include "worker/link/core/recover_internal.h"
#include "worker/link/core/shard_counts.h"
#include "worker/link/core/tape.h"
#include "worker/link/core/waits.h"

static bool holds_quantized(const struct wk_fragment *fragment)
{
    bool any = fragment->quantized;
    for (uint32_t i = 0; i < WK_SLOTS; i++) {
        const struct wk_slot *slot = &fragment->slots[i];
        any = any || (slot->state != WK_SLOT_FREE && dl_wire_update_is_lossy(&slot->update));
    }
    return any;
}

static void make_hello(const struct wk_link *link, uint32_t shard, struct dl_wire_message *out)
{
    out->type = DL_WIRE_HELLO;
    struct dl_wire_hello *hello = &out->as.hello;
    hello->role = (uint8_t)link->identity.role;
    hello->learner = link->terms.learner;
    hello->nonce = link->identity.nonce;
    hello->incarnation = link->identity.incarnation;
    memcpy(hello->uid, link->identity.uid, sizeof hello->uid);
    memcpy(hello->job, link->identity.job, sizeof hello->job);
    memcpy(hello->trainer, link->identity.trainer, sizeof hello->trainer);
    memcpy(hello->data, link->identity.data, sizeof hello->data);
    memcpy(hello->pool, link->identity.pool, sizeof hello->pool);
    memcpy(hello->site, link->identity.site, sizeof hello->site);
    hello->data_revision = link->identity.data_revision;
    hello->shard = shard;
    hello->cut_epoch = link->conns[shard].cut_epoch;
    hello->step = link->boundary.step;
    hello->tokens = link->boundary.tokens;
    hello->recover = wk_recover_asks(link);
    hello->handover = wk_handover_confirmed(link);
    memcpy(hello->serve, link->recover.serve, sizeof hello->serve);
    memcpy(hello->serve_fingerprint, link->recover.serve_fingerprint, sizeof hello->serve_fingerprint);
    hello->fragment_count = hello->quantized = 0;
    WK_FOR_SHARD(link, shard, p)
    {
        struct dl_wire_fragment *held = &hello->fragments[hello->fragment_count++];
        wk_fragment_wire(link, p, held);
        held->version = wk_version_held(&link->fragments[p]);
        hello->quantized |= holds_quantized(&link->fragments[p]);
    }
    hello->features = DL_FEATURES & ~link->identity.lacks;
    memcpy(hello->version, DL_VERSION, sizeof DL_VERSION);
    hello->tensors = link->identity.tensors_wire;
    hello->tensors_bytes = link->identity.tensors_bytes;
}

static void make_meta(struct wk_link *link, uint32_t shard, struct dl_wire_message *out)
{
    out->type = DL_WIRE_META;
    struct dl_wire_meta *meta = &out->as.meta;
    meta->step = link->boundary.step;
    meta->tokens = link->boundary.tokens;
    meta->loss = link->boundary.loss;
    meta->step_ns = link->boundary.step_ns;
    meta->busy_ns = link->boundary.busy_ns;
    meta->waited_ns = link->waits.waited_ns;
    meta->waited_pull_ns = link->waits.waited_pull_ns;
    meta->awaits_pull = wk_stands_for_pull(link) ? 1 : 0;
    meta->is_leaving = wk_flush_is_on(link, shard) ? 1 : 0;
    wk_lease_report(link, shard, meta);
    meta->fragment_count = 0;
    WK_FOR_SHARD(link, shard, p)
    {
        if (!link->fragments[p].reported) {
            wk_fragment_wire(link, p, &meta->fragments[meta->fragment_count++]);
        }
        wk_fragment_on_reported(link, p);
    }
}

static const struct wk_push *next_push(struct wk_link *link, uint32_t shard, uint32_t *p_out)
{
    const struct wk_push *best = NULL;
    WK_FOR_SHARD(link, shard, p)
    {
        const struct wk_push *push = &link->fragments[p].push;
        bool waits = push->state == WK_PUSH_READY || push->state == WK_PUSH_SENDING;
        if (waits && (best == NULL || push->order < best->order)) {
            best = push;
            *p_out = p;
        }
    }
    return best;
}

static enum wk_act_type send_push(struct wk_link *link, int64_t now_ns, uint32_t shard, struct dl_wire_message *out,
                                  struct wk_chunk *chunk)
{
    struct wk_outgoing *sender = &link->out[shard];
    uint32_t p = 0;
    const struct wk_push *push = next_push(link, shard, &p);
    if (push == NULL || sender->chunk_busy) {
        return WK_ACT_NONE;
    }
    if (push->state == WK_PUSH_READY && wk_tape_send(link, shard, push->head.tape, out)) {
        return WK_ACT_SEND; /* What the snapshot depends on goes before it. */
    }
    if (push->state == WK_PUSH_READY) {
        wk_push_on_head_sent(link, p, ++sender->transfers);
        out->type = DL_WIRE_PUSH;
        out->as.push = push->head;
        out->as.push.sent_ns = wk_is_adaptive(&link->conns[shard]) ? (uint64_t)now_ns : 0;
        return WK_ACT_SEND;
    }
    uint32_t chunk_bytes = dl_wire_chunk_data_bytes((enum dl_codec)push->head.codec);
    if (push->adaptive && push->head.codec > DL_CODEC_INT8) {
        chunk_bytes = DL_WIRE_QUANTIZED_BLOCKS * (uint32_t)dl_codec_block_bytes((enum dl_codec)push->head.codec);
    }
    *chunk = (struct wk_chunk){
        .fragment = p,
        .seed = push->seed,
        .transfer = push->head.transfer,
        .offset = push->offset,
        .bytes = (uint32_t)DL_MIN((uint64_t)chunk_bytes, push->head.bytes - push->offset),
    };
    wk_push_on_chunk(link, p, chunk->bytes);
    sender->chunk_busy = true;
    sender->chunk_fragment = p;
    sender->chunk_bytes = chunk->bytes;
    return WK_ACT_CHUNK;
}

int32_t wk_link_on_chunk_sent(struct wk_link *link, int64_t now_ns, uint32_t shard)
{
    struct wk_outgoing *sender = &link->out[shard];
    assert(sender->chunk_busy);
    sender->chunk_busy = false;
    sender->sent_ns = now_ns;
    return wk_push_on_chunk_sent(link, sender->chunk_fragment, sender->chunk_bytes);
}

static bool send_none(struct wk_link *link, uint32_t shard, struct dl_wire_message *out)
{
    WK_FOR_SHARD(link, shard, p)
    {
        const struct wk_fragment *fragment = &link->fragments[p];
        if (fragment->none_due) {
            wk_push_on_none_sent(link, p);
            out->type = DL_WIRE_PUSH_NONE;
            out->as.push_none = fragment->none;
            return true;
        }
    }
    return false;
}

static bool send_evaluation(struct wk_link *link, uint32_t shard, struct dl_wire_message *out)
{
    struct wk_outgoing *sender = &link->out[shard];
    if (link->evaluations.made - sender->evaluations_sent > WK_EVALUATIONS_MAX) {
        sender->evaluations_sent = link->evaluations.made - WK_EVALUATIONS_MAX;
    }
    if (sender->evaluations_sent == link->evaluations.made) {
        return false;
    }
    out->type = DL_WIRE_EVALUATION;
    out->as.evaluation = link->evaluations.newest[sender->evaluations_sent++ % WK_EVALUATIONS_MAX];
    return true;
}

static bool has_pushes(const struct wk_link *link, uint32_t shard)
{
    WK_FOR_SHARD(link, shard, p)
    {
        enum wk_push_state state = link->fragments[p].push.state;
        if (state != WK_PUSH_NONE && state != WK_PUSH_MISSED) {
            return true;
        }
    }
    return false;
}

static bool send_goodbye(struct wk_link *link, uint32_t shard, struct dl_wire_message *out)
{
    struct wk_outgoing *sender = &link->out[shard];
    if (!link->ending.leaving || sender->goodbye_sent || has_pushes(link, shard) || wk_flush_is_pending(link, shard) ||
        (link->ending.flushes && link->conns[shard].meta_due)) {
        return false;
    }
    sender->goodbye_sent = true;
    out->type = DL_WIRE_GOODBYE;
    out->as.goodbye.preempted = link->ending.preempted;
    memcpy(out->as.goodbye.text, link->ending.leave_text, sizeof link->ending.leave_text);
    return true;
}

static bool has_warning(const struct wk_link *link, uint32_t shard)
{
    return shard == 0 && link->out[shard].warnings_sent < link->warnings.made;
}

static void add_warning(struct wk_link *link, struct dl_wire_heartbeat *heartbeat)
{
    struct wk_outgoing *sender = &link->out[0];
    if (link->warnings.made - sender->warnings_sent > WK_WARNINGS_MAX) {
        sender->warnings_sent = link->warnings.made - WK_WARNINGS_MAX;
    }
    memcpy(heartbeat->warning, link->warnings.newest[sender->warnings_sent++ % WK_WARNINGS_MAX], DL_WIRE_WARNING_MAX);
}

static bool has_news(const struct wk_link *link, int64_t now_ns, uint32_t shard)
{
    struct dl_wire_lead lead = wk_counts_report(link, now_ns, shard), sent = link->out[shard].lead_sent;
    return lead.state != sent.state || lead.surplus != sent.surplus || lead.lag != sent.lag ||
           link->conns[shard].report_due || wk_handover_is_due(link, shard) || has_warning(link, shard);
}

static bool send_heartbeat(struct wk_link *link, int64_t now_ns, uint32_t shard, struct dl_wire_message *out)
{
    struct wk_outgoing *sender = &link->out[shard];
    if (!has_news(link, now_ns, shard) &&
        now_ns - sender->sent_ns < (int64_t)link->conns[shard].heartbeat_ms * WK_NS_PER_MS) {
        return false;
    }
    out->type = DL_WIRE_HEARTBEAT;
    out->as.heartbeat = (struct dl_wire_heartbeat){.sequence = ++sender->heartbeats,
                                                   .step = link->boundary.step,
                                                   .tokens = link->boundary.tokens,
                                                   .is_paused = now_ns >= link->boundary.idle_from_ns &&
                                                                now_ns < link->boundary.idle_until_ns};
    if (wk_is_adaptive(&link->conns[shard])) {
        struct dl_wire_heartbeat *report = &out->as.heartbeat;
        report->sent_ns = (uint64_t)now_ns;
        report->down_bytes_per_second = (uint64_t)link->in[shard].down.bytes_per_second;
        report->down_offset_ns = dl_meter_offset_ns(&link->in[shard].down);
        report->exchange_ns = link->boundary.exchange_ns;
    }
    out->as.heartbeat.lead = sender->lead_sent = wk_counts_report(link, now_ns, shard);
    wk_handover_fill(link, shard, &out->as.heartbeat);
    if (has_warning(link, shard)) {
        add_warning(link, &out->as.heartbeat);
    }
    wk_conn_set_report_due(link, shard, false);
    return true;
}

static bool send_meta(struct wk_link *link, uint32_t shard, struct dl_wire_message *out)
{
    if (!link->conns[shard].meta_due) {
        return false;
    }
    wk_conn_set_meta_due(link, shard, false);
    make_meta(link, shard, out);
    return true;
}

/* Before anything else: no later message may depend on what came after the marker and arrive before it. */
static bool send_marker(struct wk_link *link, uint32_t shard, struct dl_wire_message *out)
{
    struct wk_outgoing *sender = &link->out[shard];
    if (sender->marker_sent == link->job.marker.id || link->identity.role != DL_ROLE_LEARNER) {
        return false;
    }
    sender->marker_sent = link->job.marker.id;
    out->type = DL_WIRE_MARKER;
    out->as.marker = link->job.marker;
    return true;
}

/* Small messages go before and between chunks; META does not go twice before a chunk that waits. */
static enum wk_act_type send_when_ready(struct wk_link *link, int64_t now_ns, uint32_t shard,
                                        struct dl_wire_message *out, struct wk_chunk *chunk)
{
    struct wk_outgoing *sender = &link->out[shard];
    bool meta_first = !sender->meta_was_last;
    sender->meta_was_last = false;
    if (send_marker(link, shard, out) || wk_lease_send(link, now_ns, shard, out) ||
        (has_news(link, now_ns, shard) && send_heartbeat(link, now_ns, shard, out))) {
        return WK_ACT_SEND;
    }
    if (meta_first && send_meta(link, shard, out)) {
        sender->meta_was_last = true;
        return WK_ACT_SEND;
    }
    if (wk_recover_send(link, shard, out) || send_none(link, shard, out) || send_evaluation(link, shard, out)) {
        return WK_ACT_SEND;
    }
    /* Bookmarks and pushes take turns, since either can fill a slow link. */
    enum wk_act_type type = sender->is_push_due ? send_push(link, now_ns, shard, out, chunk) : WK_ACT_NONE;
    sender->is_push_due = type == WK_ACT_NONE && wk_bookmarks_send(link, shard, out);
    if (sender->is_push_due) {
        return WK_ACT_SEND;
    }
    type = type == WK_ACT_NONE ? send_push(link, now_ns, shard, out, chunk) : type;
    if (type == WK_ACT_NONE &&
        (send_goodbye(link, shard, out) || send_meta(link, shard, out) || send_heartbeat(link, now_ns, shard, out))) {
        return WK_ACT_SEND;
    }
    return type;
}

enum wk_act_type wk_send_next(struct wk_link *link, int64_t now_ns, uint32_t shard, struct dl_wire_message *out,
                              struct wk_chunk *chunk)
{
    struct wk_outgoing *sender = &link->out[shard];
    enum wk_conn_state state = link->conns[shard].state;
    enum wk_act_type type = WK_ACT_NONE;
    if (state == WK_CONN_GREETING && !sender->hello_sent) {
        sender->hello_sent = true;
        make_hello(link, shard, out);
        type = WK_ACT_SEND;
    } else if (state == WK_CONN_GREETING && wk_failover_send(link, shard, out)) {
        type = WK_ACT_SEND;
    } else if (state == WK_CONN_READY && !sender->goodbye_sent) {
        type = send_when_ready(link, now_ns, shard, out, chunk);
    }
    if (type == WK_ACT_SEND) {
        sender->sent_ns = now_ns;
    }
    return type;
}

void wk_send_on_connected(struct wk_link *link, int64_t now_ns, uint32_t shard)
{
    link->out[shard].sent_ns = now_ns;
}

void wk_send_on_lost(struct wk_link *link, uint32_t shard)
{
    struct wk_outgoing *sender = &link->out[shard];
    sender->chunk_busy = sender->hello_sent = sender->meta_was_last = false;
    sender->marker_sent = sender->warnings_sent = 0;
    sender->lead_sent = (struct dl_wire_lead){0};
}

void wk_link_warn_owner(struct wk_link *link, const char *text)
{
    snprintf(link->warnings.newest[link->warnings.made++ % WK_WARNINGS_MAX], DL_WIRE_WARNING_MAX, "%s", text);
}

/* While only some shards send versions, the evaluator holds new weights beside old ones. No learner has that model. */
static bool has_mixed_weights(const struct wk_link *link)
{
    uint32_t current = 0;
    for (uint32_t i = 0; i < link->shards; i++) {
        current += link->conns[i].state == WK_CONN_READY || link->conns[i].stopped;
    }
    return current > 0 && current < link->shards;
}

void wk_link_report(struct wk_link *link, double loss, uint32_t sequences, uint64_t parameter_hash)
{
    if (has_mixed_weights(link)) {
        return;
    }
    link->evaluations.newest[link->evaluations.made % WK_EVALUATIONS_MAX] = (struct dl_wire_evaluation){
        .round = link->boundary.last_round,
        .tokens = link->counts.tokens,
        .loss = loss,
        .sequences = sequences,
        .parameter_hash = parameter_hash,
    };
    link->evaluations.made++;
}

uint64_t wk_link_message_bytes_max(const struct wk_link *link)
{
    return (uint64_t)DL_WIRE_HEADER_BYTES + DL_WIRE_CONTROL_PAYLOAD_MAX + link->identity.tensors_bytes;
}

bool wk_link_wants_memory(const struct wk_link *link, uint32_t shard)
{
    const struct wk_outgoing *sender = &link->out[shard];
    if (!sender->chunk_busy) {
        return false;
    }
    const struct wk_push *push = &link->fragments[sender->chunk_fragment].push;
    return push->dropped || push->state != WK_PUSH_SENDING;
}
