/* Passes a learner's messages on, turns the syncer's announcements into the updates that it expects, and leaves its
 * pushes to gather.c (forwarder.h). */
#include "syncer/site/core/forwarder.h"

#include <inttypes.h>
#include <string.h>

#include "common/mem.h"
#include "common/tensor/codec.h"
#include "common/wire/relay.h"

#define CHUNK_HEAD_BYTES (DL_WIRE_HEADER_BYTES + DL_WIRE_CHUNK_PREFIX_BYTES)
#define GROWTH_BYTES 256 /* More than a message grows when it is encoded again. */

struct delivery { /* An announced update that the learner has not been sent completely. */
    struct dl_content content;
    struct sy_claim claim;
    bool has_begun;
    uint64_t sent;
    /* A supply for which the cache has no room. Meanwhile the claim is not in the cache. */
    uint64_t uncached_transfer, uncached_bytes; /* The bytes that are still to come. */
    TAILQ_ENTRY(delivery) others;
};

struct sy_forwarder {
    struct sy_cache *cache;
    sy_forwarder_send *send;
    void *context;
    bool is_relayed; /* The syncer announces updates. An older one sends them, and they pass like other messages. */
    uint64_t epoch;
    struct sy_forwarder_terms terms;
    TAILQ_HEAD(delivery_list, delivery) deliveries; /* Oldest first, and at most one per fragment. */
    struct sy_gather *gather;
    struct sy_sender sender;
    uint8_t *tensors; /* Those of HELLO, until WELCOME. */
    size_t tensors_bytes;
    bool has_gathered, is_parting;
    struct dl_wire_goodbye goodbye;
    struct dl_wire_update arriving; /* The last update whose data come over this connection. */
    struct dl_wire_message message;
};

struct sy_forwarder *sy_forwarder_new(struct sy_gather *gather, sy_forwarder_send *send, void *context)
{
    struct sy_forwarder *forwarder = calloc(1, sizeof *forwarder);
    if (forwarder != NULL) {
        forwarder->gather = gather;
        forwarder->cache = gather->cache;
        forwarder->send = send;
        forwarder->context = context;
        TAILQ_INIT(&forwarder->deliveries);
    }
    return forwarder;
}

static void end_delivery(struct sy_forwarder *forwarder, struct delivery *delivery)
{
    if (delivery->uncached_bytes == 0) {
        sy_cache_remove(forwarder->cache, &delivery->claim);
    }
    TAILQ_REMOVE(&forwarder->deliveries, delivery, others);
    free(delivery);
}

void sy_forwarder_free(struct sy_forwarder *forwarder)
{
    if (forwarder == NULL) {
        return;
    }
    for (struct delivery *delivery = TAILQ_FIRST(&forwarder->deliveries), *next; delivery != NULL; delivery = next) {
        next = TAILQ_NEXT(delivery, others);
        end_delivery(forwarder, delivery);
    }
    sy_gather_leave(&forwarder->sender);
    free(forwarder->tensors);
    free(forwarder);
}

struct sy_forwarder_terms sy_forwarder_terms(const struct sy_forwarder *forwarder)
{
    return forwarder->terms;
}

static enum dl_rc check_epoch(const struct sy_forwarder *forwarder, struct dl_err *err)
{
    if (forwarder->has_gathered && forwarder->sender.gather == NULL) {
        return dl_err_set(err, DL_EGONE, "another connection has taken this one's place");
    }
    return !forwarder->is_relayed || forwarder->epoch == forwarder->cache->epoch
               ? DL_OK
               : dl_err_set(err, DL_EGONE, "the syncer has restarted");
}

/* Sends `forwarder->message`, which took `size` bytes before it was changed. */
static enum dl_rc send_message(struct sy_forwarder *forwarder, enum sy_toward toward, size_t size, struct dl_err *err)
{
    size_t used = 0;
    DL_AUTO_FREE uint8_t *bytes = malloc(size + GROWTH_BYTES);
    enum dl_rc rc = bytes != NULL ? dl_wire_encode(&forwarder->message, bytes, size + GROWTH_BYTES, &used, err)
                                  : dl_err_set(err, DL_ENOMEM, "no memory for a message");
    if (rc == DL_OK) {
        forwarder->send(forwarder->context, toward, (struct sy_message_parts){.head = bytes, .head_bytes = used});
    }
    return rc;
}

static enum dl_rc answer(struct sy_forwarder *forwarder, struct dl_wire_held held, struct dl_err *err)
{
    forwarder->message.type = DL_WIRE_HELD;
    forwarder->message.as.held = held;
    forwarder->message.as.held.lacks_memory = forwarder->gather->now_ns < forwarder->gather->shortage_ns;
    return send_message(forwarder, SY_TOWARD_SYNCER, 0, err);
}

/* The learner measures its link by `sent_ns`, which is 0 for data that were here already. */
static enum dl_rc begin_delivery(struct sy_forwarder *forwarder, struct delivery *delivery, uint64_t sent_ns,
                                 struct dl_err *err)
{
    struct dl_wire_update *update = &forwarder->message.as.update;
    delivery->has_begun = true;
    forwarder->message.type = DL_WIRE_UPDATE;
    *update = delivery->claim.update;
    update->relayed = 0;
    update->sent_ns = sent_ns;
    update->content_hash = update->base_version == 0 ? update->content_hash : 0;
    return send_message(forwarder, SY_TOWARD_LEARNER, 0, err);
}

static enum dl_rc complete_delivery(struct sy_forwarder *forwarder, struct delivery *delivery, struct dl_err *err)
{
    struct dl_wire_held done = {.fragment = delivery->claim.update.fragment, .relayed = DL_RELAYED_DONE};
    end_delivery(forwarder, delivery);
    return answer(forwarder, done, err);
}

/* --- supplies that do not fit the cache --------------------------------------------------------------------------- */

/* The announced data go on to the learner as they come. A delta that only led towards them is dropped. */
static enum dl_rc begin_uncached(struct sy_forwarder *forwarder, struct delivery *delivery,
                                 struct dl_wire_update supply, struct dl_err *err)
{
    sy_cache_remove(forwarder->cache, &delivery->claim);
    sy_gather_on_shortage(forwarder->gather);
    delivery->uncached_transfer = supply.transfer;
    delivery->uncached_bytes = supply.bytes;
    return supply.base_version == delivery->claim.update.base_version
               ? begin_delivery(forwarder, delivery, supply.sent_ns, err)
               : DL_OK;
}

static enum dl_rc on_uncached_chunk(struct sy_forwarder *forwarder, struct delivery *delivery,
                                    struct sy_message_parts chunk, struct dl_err *err)
{
    if (chunk.rest_bytes > delivery->uncached_bytes) {
        return dl_err_set(err, DL_EPROTO, "a chunk of fragment %u exceeds its transfer",
                          delivery->claim.update.fragment);
    }
    if (delivery->has_begun) {
        forwarder->send(forwarder->context, SY_TOWARD_LEARNER, chunk);
    }
    if (delivery->has_begun && chunk.rest_bytes == delivery->uncached_bytes) {
        return complete_delivery(forwarder, delivery, err);
    }
    delivery->uncached_bytes -= chunk.rest_bytes;
    if (delivery->uncached_bytes == 0) {
        sy_cache_add(forwarder->cache, &delivery->claim);
    }
    return DL_OK;
}

/* --- messages that arrive ----------------------------------------------------------------------------------------- */

/* Each of these returns DL_AGAIN if the message is to pass unchanged. */

/* The fields of features that this program does not know would be lost here, so those features are not offered. */
static enum dl_rc on_hello(struct sy_forwarder *forwarder, size_t size, struct dl_err *err)
{
    struct dl_wire_hello *hello = &forwarder->message.as.hello;
    free(forwarder->tensors);
    forwarder->tensors = hello->tensors_bytes > 0 ? malloc(hello->tensors_bytes) : NULL;
    forwarder->tensors_bytes = forwarder->tensors != NULL ? hello->tensors_bytes : 0;
    if (forwarder->tensors != NULL) {
        memcpy(forwarder->tensors, hello->tensors, hello->tensors_bytes);
    }
    hello->features = (hello->features & DL_FEATURES) | DL_FEATURES_OF_RELAY;
    hello->relay = forwarder->gather->relay;
    return send_message(forwarder, SY_TOWARD_SYNCER, size, err);
}

static enum dl_rc on_welcome(struct sy_forwarder *forwarder, size_t size, struct dl_err *err)
{
    struct dl_wire_welcome *welcome = &forwarder->message.as.welcome;
    forwarder->terms = (struct sy_forwarder_terms){.session = welcome->session, .timeout_ms = welcome->timeout_ms};
    forwarder->is_relayed = (welcome->features & DL_FEATURE_RELAY) != 0;
    forwarder->epoch = welcome->epoch;
    if (forwarder->is_relayed) {
        if (welcome->epoch != forwarder->cache->epoch) {
            forwarder->gather->down = (struct dl_meter){0}; /* The new process may have another clock. */
        }
        sy_cache_on_welcome(forwarder->cache, welcome);
    }
    if (forwarder->is_relayed && (welcome->features & DL_FEATURE_SUMS) != 0) {
        /* If this fails, the learner's pushes pass. It reports another layout itself. */
        const struct dl_bytes_view tensors = {forwarder->tensors, forwarder->tensors_bytes};
        if (sy_gather_join(forwarder->gather, &forwarder->sender, welcome, tensors, err) == DL_ENOMEM) {
            return DL_ENOMEM;
        }
        forwarder->has_gathered = forwarder->sender.gather != NULL;
    }
    free(dl_take(forwarder->tensors));
    forwarder->tensors_bytes = 0;
    welcome->features &= ~DL_FEATURES_OF_RELAY;
    welcome->session = 0;
    return send_message(forwarder, SY_TOWARD_LEARNER, size, err);
}

static enum dl_rc on_heartbeat(struct sy_forwarder *forwarder, enum sy_toward toward, size_t size, struct dl_err *err)
{
    struct dl_wire_heartbeat *heartbeat = &forwarder->message.as.heartbeat;
    struct sy_gather *gather = forwarder->gather;
    if (toward == SY_TOWARD_LEARNER) {
        dl_meter_stamp(&gather->down, gather->now_ns, heartbeat->sent_ns);
        return DL_AGAIN;
    }
    heartbeat->relay_bytes_per_second = (uint64_t)gather->down.bytes_per_second;
    return send_message(forwarder, SY_TOWARD_SYNCER, size, err);
}

static void measure_chunk(struct sy_forwarder *forwarder, struct sy_chunk chunk)
{
    const struct dl_wire_update *update = &forwarder->arriving;
    if (chunk.transfer == update->transfer) {
        (void)dl_meter_transfer(&forwarder->gather->down, forwarder->gather->now_ns, update->sent_ns,
                                dl_wire_chunk_may_have_waited(update, chunk.offset, chunk.bytes) ? 0 : chunk.bytes);
    }
}

static enum dl_rc on_update(struct sy_forwarder *forwarder, struct dl_err *err)
{
    const struct dl_wire_update *update = &forwarder->message.as.update;
    struct delivery *delivery = TAILQ_FIRST(&forwarder->deliveries);
    while (delivery != NULL && delivery->claim.update.fragment != update->fragment) {
        delivery = TAILQ_NEXT(delivery, others);
    }
    if (forwarder->is_relayed) {
        dl_meter_stamp(&forwarder->gather->down, forwarder->gather->now_ns, update->sent_ns);
        forwarder->arriving = update->relayed != DL_RELAYED_ANNOUNCED ? *update : forwarder->arriving;
    }
    if (!forwarder->is_relayed || (update->relayed == 0 && delivery == NULL)) {
        return DL_AGAIN;
    }
    if ((update->relayed == DL_RELAYED_SUPPLIED) != (delivery != NULL) || dl_wire_update_is_lossy(update) ||
        update->bytes % dl_codec_block_bytes((enum dl_codec)update->codec) != 0 ||
        update->bytes <= update->tail_blocks * dl_codec_block_bytes(DL_CODEC_NONE)) {
        return dl_err_set(err, DL_EPROTO, "an update of fragment %u is malformed or out of turn", update->fragment);
    }
    if (delivery != NULL) {
        enum dl_rc rc = sy_cache_on_supply(forwarder->cache, &delivery->claim, update, err);
        return rc == DL_EFULL ? begin_uncached(forwarder, delivery, *update, err) : rc;
    }
    delivery = dl_alloc_aligned(sizeof *delivery);
    if (delivery == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for an update");
    }
    delivery->claim.update = *update;
    dl_content_begin(&delivery->content);
    TAILQ_INSERT_TAIL(&forwarder->deliveries, delivery, others);
    sy_cache_add(forwarder->cache, &delivery->claim);
    return DL_OK;
}

static enum dl_rc on_chunk(struct sy_forwarder *forwarder, const uint8_t *message, size_t size, struct dl_err *err)
{
    uint64_t transfer, offset;
    const uint8_t *prefix = message + DL_WIRE_HEADER_BYTES, *data = message + CHUNK_HEAD_BYTES;
    uint32_t bytes = (uint32_t)(size - CHUNK_HEAD_BYTES);
    dl_wire_chunk_prefix(prefix, &transfer, &offset);
    measure_chunk(forwarder, (struct sy_chunk){transfer, offset, data, bytes});
    for (struct delivery *at = TAILQ_FIRST(&forwarder->deliveries); at != NULL; at = TAILQ_NEXT(at, others)) {
        if (at->uncached_bytes > 0 && at->uncached_transfer == transfer) {
            return on_uncached_chunk(forwarder, at, (struct sy_message_parts){message, data, CHUNK_HEAD_BYTES, bytes},
                                     err);
        }
        if (sy_cache_expects(forwarder->cache, &at->claim, transfer)) {
            enum dl_rc rc = dl_wire_chunk_verify(message, prefix, data, bytes, err);
            return rc == DL_OK ? sy_cache_on_chunk(forwarder->cache, &at->claim, offset, data, bytes, err) : rc;
        }
    }
    return DL_AGAIN;
}

static enum dl_rc on_push_chunk(struct sy_forwarder *forwarder, const uint8_t *message, size_t size, struct dl_err *err)
{
    const uint8_t *prefix = message + DL_WIRE_HEADER_BYTES;
    struct sy_chunk chunk = {.data = message + CHUNK_HEAD_BYTES, .bytes = (uint32_t)(size - CHUNK_HEAD_BYTES)};
    dl_wire_chunk_prefix(prefix, &chunk.transfer, &chunk.offset);
    if (!sy_gather_holds(&forwarder->sender, chunk.transfer)) {
        return DL_AGAIN;
    }
    enum dl_rc rc = dl_wire_chunk_verify(message, prefix, chunk.data, chunk.bytes, err);
    return rc == DL_OK ? sy_gather_on_chunk(&forwarder->sender, chunk, err) : rc;
}

static enum dl_rc on_push_message(struct sy_forwarder *forwarder, size_t size, struct dl_err *err)
{
    struct dl_wire_message *message = &forwarder->message;
    if (message->type == DL_WIRE_HOLD) {
        sy_gather_on_hold(&forwarder->sender, &message->as.hold);
        return DL_OK;
    }
    if (message->type == DL_WIRE_PUSH) {
        message->as.push.is_held = sy_gather_on_push(&forwarder->sender, &message->as.push);
        return message->as.push.is_held != 0 ? send_message(forwarder, SY_TOWARD_SYNCER, size, err) : DL_AGAIN;
    }
    sy_gather_observe(&forwarder->sender, message);
    forwarder->is_parting |= message->type == DL_WIRE_GOODBYE;
    forwarder->goodbye = message->type == DL_WIRE_GOODBYE ? message->as.goodbye : forwarder->goodbye;
    return message->type == DL_WIRE_GOODBYE ? DL_OK : DL_AGAIN;
}

static bool concerns_pushes(enum sy_toward toward, enum dl_wire_type type)
{
    return toward == SY_TOWARD_LEARNER
               ? type == DL_WIRE_PULL || type == DL_WIRE_HOLD
               : type == DL_WIRE_META || type == DL_WIRE_PUSH || type == DL_WIRE_PUSH_NONE || type == DL_WIRE_GOODBYE;
}

static enum dl_rc inspect(struct sy_forwarder *forwarder, enum sy_toward toward, const uint8_t *message, size_t size,
                          struct dl_err *err)
{
    struct dl_wire_header header;
    /* What cannot be read here is left to the receiver, which can say what is wrong. */
    if (size < DL_WIRE_HEADER_BYTES || dl_wire_header_decode(message, &header, err) != DL_OK ||
        header.payload_bytes != size - DL_WIRE_HEADER_BYTES) {
        return DL_AGAIN;
    }
    bool gathers = forwarder->sender.gather != NULL, is_about_pushes = gathers && concerns_pushes(toward, header.type);
    if (header.type == DL_WIRE_CHUNK) {
        return toward == SY_TOWARD_LEARNER ? on_chunk(forwarder, message, size, err)
               : gathers                   ? on_push_chunk(forwarder, message, size, err)
                                           : DL_AGAIN;
    }
    bool is_heartbeat = forwarder->is_relayed && header.type == DL_WIRE_HEARTBEAT;
    if (!is_about_pushes && !is_heartbeat &&
        (toward == SY_TOWARD_SYNCER ? header.type != DL_WIRE_HELLO
                                    : header.type != DL_WIRE_WELCOME && header.type != DL_WIRE_UPDATE)) {
        return DL_AGAIN;
    }
    const uint8_t *payload = message + DL_WIRE_HEADER_BYTES;
    enum dl_rc rc = dl_wire_verify(message, payload, header.payload_bytes, err);
    rc = rc == DL_OK ? dl_wire_decode(header.type, payload, header.payload_bytes, &forwarder->message, err) : rc;
    return rc != DL_OK                      ? rc
           : is_about_pushes                ? on_push_message(forwarder, size, err)
           : is_heartbeat                   ? on_heartbeat(forwarder, toward, size, err)
           : header.type == DL_WIRE_HELLO   ? on_hello(forwarder, size, err)
           : header.type == DL_WIRE_WELCOME ? on_welcome(forwarder, size, err)
                                            : on_update(forwarder, err);
}

enum dl_rc sy_forwarder_receive(struct sy_forwarder *forwarder, enum sy_toward toward, const uint8_t *message,
                                size_t size, struct dl_err *err)
{
    enum dl_rc rc = check_epoch(forwarder, err);
    rc = rc == DL_OK ? inspect(forwarder, toward, message, size, err) : rc;
    if (rc != DL_AGAIN) {
        return rc;
    }
    forwarder->send(forwarder->context, toward, (struct sy_message_parts){.head = message, .head_bytes = size});
    return DL_OK;
}

/* --- serving updates ---------------------------------------------------------------------------------------------- */

/* The size of the next chunk: whole leaves of a version, or whole blocks of a delta. 0: its data are not here yet. */
static uint32_t next_bytes(const struct delivery *delivery)
{
    const struct dl_wire_update *update = &delivery->claim.update;
    uint64_t bytes = DL_MIN(delivery->claim.blob->filled - delivery->sent, (uint64_t)DL_WIRE_CHUNK_DATA_MAX);
    uint64_t unit = update->base_version != 0 ? dl_codec_block_bytes((enum dl_codec)update->codec) : DL_LEAF_BYTES;
    return (uint32_t)(delivery->sent + bytes == update->bytes ? bytes : bytes / unit * unit);
}

static enum dl_rc send_chunk(struct sy_forwarder *forwarder, struct delivery *delivery, uint32_t bytes,
                             struct dl_err *err)
{
    const struct dl_wire_update *update = &delivery->claim.update;
    const uint8_t *data = delivery->claim.blob->data + delivery->sent;
    uint8_t head[CHUNK_HEAD_BYTES];
    struct dl_leaves leaves;
    dl_wire_chunk_begin(update->transfer, delivery->sent, bytes, head);
    dl_leaves_begin(&leaves);
    dl_leaves_add(&leaves, data, bytes);
    dl_wire_chunk_end(&leaves, head);
    delivery->sent += bytes;
    bool is_last = delivery->sent == update->bytes;
    if (update->base_version == 0) {
        dl_content_add_leaves(&delivery->content, &leaves);
        if (is_last && dl_content_result(&delivery->content) != update->content_hash) {
            sy_cache_discard(forwarder->cache, &delivery->claim);
            return dl_err_set(err, DL_ECORRUPT, "the cached version %" PRIu64 " of fragment %u is not the syncer's",
                              update->version, update->fragment);
        }
    }
    forwarder->send(forwarder->context, SY_TOWARD_LEARNER, (struct sy_message_parts){head, data, sizeof head, bytes});
    return is_last ? complete_delivery(forwarder, delivery, err) : DL_OK;
}

enum dl_rc sy_forwarder_turn(struct sy_forwarder *forwarder, bool has_room, struct dl_err *err)
{
    struct dl_wire_held request;
    if (check_epoch(forwarder, err) != DL_OK) {
        return DL_EGONE;
    }
    for (struct delivery *at = TAILQ_FIRST(&forwarder->deliveries); at != NULL; at = TAILQ_NEXT(at, others)) {
        if (at->uncached_bytes == 0 && sy_cache_must_fetch(forwarder->cache, &at->claim, &request)) {
            return answer(forwarder, request, err);
        }
    }
    bool has_computed = sy_cache_compute(forwarder->cache);
    for (struct delivery *at = TAILQ_FIRST(&forwarder->deliveries); has_room && at != NULL;
         at = TAILQ_NEXT(at, others)) {
        if (at->claim.blob == NULL) {
            continue;
        }
        if (!at->has_begun) {
            return begin_delivery(forwarder, at, at->claim.has_waited ? at->claim.blob->update.sent_ns : 0, err);
        }
        uint32_t bytes = next_bytes(at);
        if (bytes > 0) {
            return send_chunk(forwarder, at, bytes, err);
        }
    }
    return has_computed ? DL_OK : DL_AGAIN;
}

/* --- sending pushes ----------------------------------------------------------------------------------------------- */

enum dl_rc sy_forwarder_turn_up(struct sy_forwarder *forwarder, bool has_room, struct dl_err *err)
{
    struct sy_chunk chunk;
    uint8_t head[CHUNK_HEAD_BYTES];
    if (check_epoch(forwarder, err) != DL_OK) {
        return DL_EGONE;
    }
    switch (forwarder->has_gathered ? sy_gather_next(&forwarder->sender, has_room, &forwarder->message, &chunk)
                                    : SY_OUT_NOTHING) {
    case SY_OUT_MESSAGE:
        return send_message(forwarder, SY_TOWARD_SYNCER, DL_SUMMANDS_BYTES_MAX + sizeof forwarder->message.as.sum, err);
    case SY_OUT_CHUNK:
        dl_wire_chunk_head(chunk.transfer, chunk.offset, chunk.data, chunk.bytes, head);
        forwarder->send(forwarder->context, SY_TOWARD_SYNCER,
                        (struct sy_message_parts){head, chunk.data, sizeof head, chunk.bytes});
        return DL_OK;
    case SY_OUT_NOTHING: break;
    }
    if (!forwarder->is_parting || !sy_gather_is_settled(&forwarder->sender)) {
        return DL_AGAIN;
    }
    forwarder->is_parting = false;
    forwarder->message.type = DL_WIRE_GOODBYE;
    forwarder->message.as.goodbye = forwarder->goodbye;
    return send_message(forwarder, SY_TOWARD_SYNCER, sizeof forwarder->goodbye, err);
}

bool sy_forwarder_is_parting(const struct sy_forwarder *forwarder)
{
    return forwarder->is_parting;
}
