/* Checks the messages and chunks that arrive on a connection, and hands them to the modules that own their state. */
#include "worker/link/core/inbound.h"

#include <assert.h>

#include "common/tensor/codec.h"
#include "common/wire/peer.h"
#include "worker/link/core/adaptive.h"
#include "worker/link/core/bookmarks.h"
#include "worker/link/core/conn.h"
#include "worker/link/core/ending.h"
#include "worker/link/core/failover.h"
#include "worker/link/core/flush.h"
#include "worker/link/core/fragment.h"
#include "worker/link/core/job.h"
#include "worker/link/core/lease.h"
#include "worker/link/core/missed.h"
#include "worker/link/core/notes.h"
#include "worker/link/core/push.h"
#include "worker/link/core/recover_handover.h"
#include "worker/link/core/recover_internal.h"
#include "worker/link/core/tape.h"
#include "worker/link/core/update.h"
#include "worker/link/core/waits.h"
#include "worker/link/core/welcome.h"

/* --- messages ---------------------------------------------------------------------------------------------------- */

static void on_refuse(struct wk_link *link, int64_t now_ns, uint32_t shard, const struct dl_wire_refuse *refuse)
{
    if (dl_refusal_is_temporary((enum dl_refusal)refuse->code)) {
        if (strcmp(refuse->fields, DL_REFUSED_CODE) == 0) {
            wk_job_on_progress(link, now_ns);
        }
        wk_close(link, shard, "not admitted for now: %.200s", refuse->text);
        return;
    }
    if (refuse->code == DL_REFUSE_FINISHED) {
        wk_conn_on_too_late(link, shard, refuse->text);
        wk_note(link, 1, "shard %u: the job is over: %s", shard, refuse->text);
        wk_close(link, shard, "the job is over");
        return;
    }
    wk_end_refused(link, shard, refuse);
}

/* NULL: not of this shard, which breaks the protocol. */
static const struct wk_fragment *own_fragment(struct wk_link *link, uint32_t shard, uint32_t p)
{
    if (p >= wk_fragment_count(link) || wk_shard_of(link, p) != shard) {
        wk_close(link, shard, "protocol error: fragment %u is not of this shard", p);
        return NULL;
    }
    return &link->fragments[p];
}

static void on_update(struct wk_link *link, uint32_t shard, const struct dl_wire_update *update)
{
    const struct wk_fragment *fragment = own_fragment(link, shard, update->fragment);
    if (fragment == NULL) {
        return;
    }
    const struct dl_fragment *shape = &link->terms.layout->fragments[update->fragment];
    bool may_have_tail = (link->conns[shard].features & DL_FEATURE_TAILS) != 0;
    if (update->tail_blocks != 0 && (!may_have_tail || update->tail_blocks != dl_fragment_tail(shape) / DL_BLOCK)) {
        wk_close(link, shard, "protocol error: update of fragment %u has an unexpected tail", update->fragment);
        return;
    }
    uint64_t expected = dl_packing_bytes(dl_wire_update_packing(update, shape->padded_elements));
    if (update->bytes != expected) {
        wk_close(link, shard, "protocol error: update of fragment %u has %llu bytes, %llu were expected",
                 update->fragment, (unsigned long long)update->bytes, (unsigned long long)expected);
        return;
    }
    dl_meter_stamp(&link->in[shard].down, link->conns[shard].heard_ns, update->sent_ns);
    wk_update_on_head(link, shard, update);
}

/* False: the link has ended. */
static bool is_supported(struct wk_link *link, const struct dl_wire_welcome *welcome)
{
    char why[DL_WIRE_TEXT_MAX];
    const char *self = link->identity.role == DL_ROLE_LEARNER ? "learner" : "evaluator";
    if (!dl_peer_is_supported(welcome->features, welcome->version, "syncer", self, why)) {
        wk_end(link, WK_END_REFUSED, "%s", why);
        return false;
    }
    return true;
}

static void on_pull(struct wk_link *link, uint32_t shard, const struct dl_wire_pull *pull)
{
    const struct wk_fragment *fragment = own_fragment(link, shard, pull->fragment);
    if (fragment == NULL || (link->ending.leaving && !wk_flush_is_on(link, shard)) ||
        link->identity.role != DL_ROLE_LEARNER) {
        return;
    }
    wk_tape_acked(link, shard, pull->tape_acked);
    wk_job_on_pull(link, pull);
    if ((pull->flags & DL_PULL_ADAPTIVE) != 0) {
        wk_adaptive_on_pull(link, pull);
        return;
    }
    wk_push_on_pull(link, pull);
}

/* 1, 10, 100, ...: what happens again and again is worth a line in the log so often. */
static bool is_round_number(uint64_t count)
{
    while (count >= 10 && count % 10 == 0) {
        count /= 10;
    }
    return count == 1;
}

static void on_result(struct wk_link *link, uint32_t shard, const struct dl_wire_result *result)
{
    const struct wk_fragment *fragment = own_fragment(link, shard, result->fragment);
    if (fragment == NULL) {
        return;
    }
    wk_job_on_verdict(link, (enum dl_verdict)result->verdict);
    if (result->verdict == DL_VERDICT_ACCEPTED) {
        if (!fragment->adopted) {
            wk_job_on_progress(link, link->conns[shard].heard_ns);
        }
        return;
    }
    if (result->verdict == DL_VERDICT_LEASE_LOST) {
        wk_lease_lost(link);
        return;
    }
    bool adaptive = fragment->push.adaptive;
    if (adaptive) {
        wk_adaptive_on_result(link, result);
    }
    if (result->carried != 0 ||
        (!adaptive && result->verdict == DL_VERDICT_LATE && wk_missed_late(link, result->fragment, result->round))) {
        wk_note(link, 0, "push is late round=%llu fragment=%u: it is kept for the next round",
                (unsigned long long)result->round, result->fragment);
        return;
    }
    uint64_t count = link->job.verdicts[result->verdict];
    bool ordinary = result->verdict == DL_VERDICT_LATE || result->verdict == DL_VERDICT_NOTHING ||
                    (result->verdict == DL_VERDICT_BELOW_QUORUM && link->ending.flushes);
    wk_note(link, !ordinary && is_round_number(count) ? 2 : 0,
            "push not merged round=%llu fragment=%u reason=%s so_far=%llu", (unsigned long long)result->round,
            result->fragment, dl_verdict_name((enum dl_verdict)result->verdict), (unsigned long long)count);
    if (!adaptive && fragment->push.state != WK_PUSH_NONE && fragment->push.head.round == result->round) {
        wk_push_drop(link, result->fragment);
    }
}

static void on_stop(struct wk_link *link, uint32_t shard, const struct dl_wire_stop *stop)
{
    wk_job_on_main(link, shard, stop->main);
    wk_conn_on_stop(link, shard, (enum dl_stop_result)stop->result);
    wk_note(link, 1, "shard %u says stop result=%u text=%s", shard, stop->result, stop->text);
    if (stop->result == DL_STOP_FAILED) {
        wk_end_failed(link, stop->text);
        return;
    }
    wk_waits_end_shard(link, shard);
}

void wk_link_on_message(struct wk_link *link, int64_t now_ns, uint32_t shard, const struct dl_wire_message *message)
{
    const struct wk_conn *conn = &link->conns[shard];
    wk_link_on_heard(link, now_ns, shard);
    if (conn->close_wanted || (conn->state != WK_CONN_GREETING && conn->state != WK_CONN_READY)) {
        return;
    }
    bool greeting = conn->state == WK_CONN_GREETING;
    bool early = message->type == DL_WIRE_WELCOME || message->type == DL_WIRE_REFUSE || message->type == DL_WIRE_STOP ||
                 message->type == DL_WIRE_HEARTBEAT || message->type == DL_WIRE_RECORD;
    if (greeting && (!early || !link->out[shard].hello_sent)) {
        wk_close(link, shard, "protocol error: %s before WELCOME", dl_wire_type_name(message->type));
        return;
    }
    switch (message->type) {
    case DL_WIRE_WELCOME:
        if (!greeting) {
            wk_close(link, shard, "protocol error: WELCOME twice");
        } else if (is_supported(link, &message->as.welcome) && wk_failover_admits(link, shard, &message->as.welcome)) {
            wk_job_on_welcome(link, shard, &message->as.welcome);
            wk_on_welcome(link, now_ns, shard, &message->as.welcome);
            wk_handover_on_welcome(link, shard);
        }
        break;
    case DL_WIRE_REFUSE: on_refuse(link, now_ns, shard, &message->as.refuse); break;
    case DL_WIRE_PULL: on_pull(link, shard, &message->as.pull); break;
    case DL_WIRE_RESULT: on_result(link, shard, &message->as.result); break;
    case DL_WIRE_UPDATE: on_update(link, shard, &message->as.update); break;
    case DL_WIRE_HEARTBEAT:
        dl_meter_stamp(&link->in[shard].down, now_ns, message->as.heartbeat.sent_ns);
        wk_job_on_heartbeat(link, shard, &message->as.heartbeat);
        break;
    case DL_WIRE_STOP: on_stop(link, shard, &message->as.stop); break;
    case DL_WIRE_LEASE:
        if (shard != 0 || link->data.batch == 0) {
            wk_close(link, shard, "protocol error: a lease that nobody asked for");
        } else {
            wk_lease_received(link, now_ns, &message->as.lease);
        }
        break;
    case DL_WIRE_PEERS:
        if (message->as.peers.outlook == DL_OUTLOOK_NONE) {
            wk_recover_on_peers(link, now_ns, shard, &message->as.peers);
        } else {
            wk_handover_on_peers(link, &message->as.peers);
        }
        break;
    case DL_WIRE_HELD:
        if (own_fragment(link, shard, message->as.held.fragment) != NULL) {
            wk_recover_on_held(link, &message->as.held);
        }
        break;
    case DL_WIRE_MARKER: wk_job_on_marker(link, &message->as.marker); break;
    case DL_WIRE_RECORD: wk_failover_on_record(link, shard, &message->as.record); break;
    case DL_WIRE_BOOKMARK: wk_bookmarks_on_message(link, shard, &message->as.bookmark); break;
    case DL_WIRE_RESUME: break; /* The shell resumes sessions by itself. */
    case DL_WIRE_HELLO:
    case DL_WIRE_RECOVERED:
    case DL_WIRE_META:
    case DL_WIRE_PUSH:
    case DL_WIRE_PUSH_NONE:
    case DL_WIRE_CHUNK:
    case DL_WIRE_EVALUATION:
    case DL_WIRE_GOODBYE:
    case DL_WIRE_TAPE:
    case DL_WIRE_LEASE_REQUEST:
    case DL_WIRE_HOLD:
    case DL_WIRE_SUM:
        wk_close(link, shard, "protocol error: %s is not for learners", dl_wire_type_name(message->type));
        break;
    }
}

/* --- chunks that come in ----------------------------------------------------------------------------------------- */

/* At a join and at the end all fragments come at once, and the process that relays for a sharded model has no room for
 * them. It has room for one from each shard, so whatever is applied lets as much arrive, and the two overlap. Input
 * pauses only while the trainer is exchanging, so a long step never keeps the syncer waiting. */
bool wk_link_pauses_input(struct wk_link *link, int64_t now_ns)
{
    uint64_t backlog = 0, room = WK_BACKLOG_BYTES;
    bool is_exchanging = link->boundary.work == WK_STEP_APPLY || link->boundary.work == WK_STEP_SNAPSHOT;
    for (uint32_t p = 0; link->identity.is_sharded && is_exchanging && p < wk_fragment_count(link); p++) {
        for (uint32_t i = 0; i < WK_SLOTS; i++) {
            const struct wk_slot *slot = &link->fragments[p].slots[i];
            backlog += slot->state == WK_SLOT_COMPLETE ? slot->update.bytes : 0;
            room += slot->state == WK_SLOT_RECEIVING ? slot->update.bytes - slot->received : 0;
        }
    }
    for (uint32_t i = 0; backlog >= room && i < link->shards; i++) {
        wk_link_on_heard(link, now_ns, i);
    }
    return backlog >= room;
}

static const struct wk_slot *slot_of_transfer(struct wk_link *link, uint32_t shard, uint64_t transfer, uint32_t *p_out,
                                              uint32_t *slot_out)
{
    WK_FOR_SHARD(link, shard, p)
    {
        for (uint32_t i = 0; i < WK_SLOTS; i++) {
            const struct wk_slot *slot = &link->fragments[p].slots[i];
            if (slot->state == WK_SLOT_RECEIVING && slot->update.transfer == transfer) {
                *p_out = p;
                *slot_out = i;
                return slot;
            }
        }
    }
    return NULL;
}

enum wk_place wk_link_place(struct wk_link *link, int64_t now_ns, uint32_t shard, uint64_t transfer, uint64_t offset,
                            uint32_t bytes, struct wk_spot *spot)
{
    const struct wk_conn *conn = &link->conns[shard];
    struct wk_incoming *in = &link->in[shard];
    wk_link_on_heard(link, now_ns, shard);
    in->placed = false;
    if (conn->state != WK_CONN_READY || conn->close_wanted) {
        wk_close(link, shard, "protocol error: a chunk before WELCOME");
        return WK_PLACE_BROKEN;
    }
    const struct wk_slot *slot = slot_of_transfer(link, shard, transfer, &spot->fragment, &spot->slot);
    if (slot == NULL) {
        return WK_PLACE_SKIP;
    }
    if (offset != slot->received || bytes > slot->update.bytes - slot->received) {
        wk_close(link, shard, "protocol error: a chunk of fragment %u does not continue its transfer", spot->fragment);
        return WK_PLACE_BROKEN;
    }
    spot->has_hash = (slot->update.flags & DL_UPDATE_QUANTIZED) == 0;
    if (spot->has_hash && offset % DL_LEAF_BYTES != 0) {
        wk_close(link, shard, "protocol error: a chunk of fragment %u begins at byte %llu, not at a multiple of %u",
                 spot->fragment, (unsigned long long)offset, DL_LEAF_BYTES);
        return WK_PLACE_BROKEN;
    }
    spot->offset = offset;
    spot->total_bytes = slot->update.bytes;
    in->placed = true;
    in->placed_fragment = spot->fragment;
    in->placed_slot = spot->slot;
    in->placed_bytes = bytes;
    return WK_PLACE_STORE;
}

bool wk_link_on_chunk(struct wk_link *link, int64_t now_ns, uint32_t shard, bool intact, uint64_t *content_hash)
{
    struct wk_incoming *in = &link->in[shard];
    assert(in->placed);
    wk_link_on_heard(link, now_ns, shard);
    if (!intact) {
        in->placed = false;
        wk_close(link, shard, "a chunk of fragment %u was damaged on the way", in->placed_fragment);
        return false;
    }
    const struct wk_slot *slot = &link->fragments[in->placed_fragment].slots[in->placed_slot];
    assert(slot->state == WK_SLOT_RECEIVING);
    wk_update_on_chunk(link, in->placed_fragment, in->placed_slot, in->placed_bytes);
    bool last = slot->received == slot->update.bytes;
    bool was_held = dl_wire_chunk_may_have_waited(&slot->update, slot->received - in->placed_bytes, in->placed_bytes);
    if (dl_meter_transfer(&in->down, now_ns, slot->update.sent_ns, was_held ? 0 : in->placed_bytes)) {
        wk_conn_set_report_due(link, shard, true);
    }
    if (!link->fragments[in->placed_fragment].adopted) {
        wk_job_on_progress(link, now_ns);
    }
    in->placed = last; /* wk_link_on_update still needs it. */
    *content_hash = slot->update.content_hash;
    return last;
}

void wk_link_on_update(struct wk_link *link, int64_t now_ns, uint32_t shard, bool intact)
{
    struct wk_incoming *in = &link->in[shard];
    assert(in->placed);
    in->placed = false;
    wk_link_on_heard(link, now_ns, shard);
    uint64_t version = link->fragments[in->placed_fragment].slots[in->placed_slot].update.version;
    wk_update_on_received(link, in->placed_fragment, in->placed_slot, intact);
    if (!intact) {
        wk_close(link, shard, "update of fragment %u version %llu does not match its content hash", in->placed_fragment,
                 (unsigned long long)version);
    }
}

void wk_inbound_on_lost(struct wk_link *link, uint32_t shard)
{
    struct wk_incoming *in = &link->in[shard];
    in->placed = false;
    in->down =
        (struct dl_meter){.bytes_per_second = in->down.bytes_per_second}; /* The next syncer may have another clock. */
}
