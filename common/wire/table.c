/* The table of all messages and their fields, in the order in which they stand on the wire. */
#include "common/wire/table.h"

#include <assert.h>

#include "common/mem.h"
#include "common/tensor/layout.h"
#include "common/wire/relay.h"

#define BYTES_MAX (DL_TENSOR_ELEMENTS_MAX * sizeof(float))
#define MILLISECONDS_MAX (24u * 3600 * 1000)

#define AT(message, member) ((uint32_t)offsetof(struct dl_wire_message, as.message.member))
#define SIZE(message, member) ((uint32_t)sizeof(((struct dl_wire_message *)0)->as.message.member))

/* One line a macro reads as the table it is. */
/* clang-format off */
#define U8(m, f, least, most) {#f, DL_WIRE_KIND_U8, AT(m, f), 0, least, most}
#define U16(m, f, least, most) {#f, DL_WIRE_KIND_U16, AT(m, f), 0, least, most}
#define U32(m, f, least, most) {#f, DL_WIRE_KIND_U32, AT(m, f), 0, least, most}
#define I32(m, f, least, most) {#f, DL_WIRE_KIND_I32, AT(m, f), 0, least, most}
#define U64(m, f, least, most) {#f, DL_WIRE_KIND_U64, AT(m, f), 0, least, most}
#define COUNTER(m, f) {#f, DL_WIRE_KIND_U64, AT(m, f), 0, 0, DL_WIRE_COUNTER_MAX}
#define FACT(f) {#f, DL_WIRE_KIND_U64, AT(push, facts.f), 0, 0, DL_WIRE_COUNTER_MAX}
#define F32(m, f, most) {#f, DL_WIRE_KIND_F32, AT(m, f), 0, 0, most}
#define F64(m, f) {#f, DL_WIRE_KIND_F64, AT(m, f), 0, 0, 0}
#define NAME(m, f) {#f, DL_WIRE_KIND_NAME, AT(m, f), SIZE(m, f), 0, 0}
#define TEXT(m, f) {#f, DL_WIRE_KIND_TEXT, AT(m, f), SIZE(m, f), 0, 0}
#define FRAGMENTS(m) \
    {"fragments", DL_WIRE_KIND_FRAGMENTS, AT(m, fragments), AT(m, fragment_count), 0, DL_SPEC_FRAGMENTS_MAX}
#define BYTES(m, f, most) {#f, DL_WIRE_KIND_BYTES, AT(m, f), AT(m, f##_bytes), 0, most}
#define TAPE(m) {"entries", DL_WIRE_KIND_TAPE, AT(m, entries), AT(m, count), 0, DL_WIRE_TAPE_MAX}
#define HANDOVER(m) U8(m, handover.holding, 0, DL_HOLDING_HAS), U8(m, handover.moments, 0, DL_ORIGIN_SKIPPED), \
    U8(m, handover.essential, 0, DL_ORIGIN_FRESH)
#define LEAD(m) COUNTER(m, lead.surplus), U8(m, lead.state, 0, DL_LEAD_UNCONFIRMED)
#define FRAGMENT(m) U32(m, fragment, 0, DL_SPEC_FRAGMENTS_MAX - 1)
#define CONTROL(name, fields) {name, fields, DL_COUNT_OF(fields), DL_WIRE_CONTROL_PAYLOAD_MAX, NULL, 0}
#define EXTENDED(name, fields, options) \
    {name, fields, DL_COUNT_OF(fields), DL_WIRE_CONTROL_PAYLOAD_MAX, options, DL_COUNT_OF(options)}
/* clang-format on */

static const struct dl_wire_field hello_fields[] = {
    U8(hello, role, 0, DL_ROLE_EVALUATOR),
    I32(hello, learner, -1, DL_SPEC_LEARNERS_MAX - 1),
    U64(hello, nonce, 0, UINT64_MAX),
    COUNTER(hello, incarnation),
    NAME(hello, uid),
    NAME(hello, job),
    TEXT(hello, trainer),
    TEXT(hello, data),
    TEXT(hello, pool),
    TEXT(hello, site),
    U32(hello, shard, 0, DL_SPEC_SHARDS_MAX - 1),
    COUNTER(hello, step),
    COUNTER(hello, tokens),
    U8(hello, recover, 0, 1),
    TEXT(hello, serve),
    TEXT(hello, serve_fingerprint),
    FRAGMENTS(hello),
    BYTES(hello, tensors, DL_WIRE_HELLO_PAYLOAD_MAX),
};

static const struct dl_wire_field hello_options[] = {
    U32(hello, features, 0, UINT32_MAX),
    U8(hello, quantized, 0, 1),
    U64(hello, cut_epoch, 0, UINT64_MAX),
    U64(hello, relay, 0, UINT64_MAX),
    HANDOVER(hello),
    U32(hello, data_revision, 0, UINT32_MAX),
    TEXT(hello, version),
};

static const struct dl_wire_field welcome_fields[] = {
    U32(welcome, learner, 0, DL_SPEC_LEARNERS_MAX - 1),
    COUNTER(welcome, admission),
    U64(welcome, epoch, 0, UINT64_MAX),
    U32(welcome, shard, 0, DL_SPEC_SHARDS_MAX - 1),
    U32(welcome, shards, 1, DL_SPEC_SHARDS_MAX),
    U32(welcome, fragments_total, 1, DL_SPEC_FRAGMENTS_MAX),
    U8(welcome, layout, 0, DL_LAYOUT_TENSOR),
    U64(welcome, layout_hash, 0, UINT64_MAX),
    U8(welcome, compression, 0, DL_CODEC_INT4),
    U8(welcome, broadcast_compression, 0, DL_CODEC_BF16),
    U8(welcome, apply, 0, DL_APPLY_REBASE),
    F32(welcome, apply_alpha, 1),
    U32(welcome, heartbeat_ms, 1, MILLISECONDS_MAX),
    U32(welcome, timeout_ms, 1, MILLISECONDS_MAX),
    COUNTER(welcome, step),
    COUNTER(welcome, tokens),
    COUNTER(welcome, token_budget),
    U32(welcome, learners, 0, DL_SPEC_LEARNERS_MAX),
    COUNTER(welcome, step_tokens),
    TEXT(welcome, data_before),
    U32(welcome, pull_within_steps, 0, DL_UNBOUNDED),
    U32(welcome, update_within_steps, 0, DL_UNBOUNDED),
    U32(welcome, wait_ms, 0, UINT32_MAX),
    COUNTER(welcome, tape_acked),
    TEXT(welcome, serve_key),
    FRAGMENTS(welcome),
};

static const struct dl_wire_field welcome_options[] = {
    U32(welcome, features, 0, UINT32_MAX),
    TEXT(welcome, settings),
    U64(welcome, run, 0, UINT64_MAX),
    U32(welcome, term, 0, UINT32_MAX),
    U8(welcome, main, 0, DL_MAIN_YES),
    COUNTER(welcome, job_steps),
    U32(welcome, training, 0, DL_SPEC_LEARNERS_MAX),
    U64(welcome, session, 0, UINT64_MAX),
    TEXT(welcome, version),
    LEAD(welcome),
};

static const struct dl_wire_field refuse_fields[] = {
    U16(refuse, code, DL_REFUSE_VERSION, DL_REFUSE_DENIED),
    TEXT(refuse, text),
};

static const struct dl_wire_field refuse_options[] = {
    TEXT(refuse, fields),
};

static const struct dl_wire_field meta_fields[] = {
    COUNTER(meta, step),           COUNTER(meta, tokens),       F32(meta, loss, 0),
    COUNTER(meta, step_ns),        COUNTER(meta, busy_ns),      COUNTER(meta, waited_ns),
    COUNTER(meta, waited_pull_ns), U8(meta, awaits_pull, 0, 1), FRAGMENTS(meta),
};

static const struct dl_wire_field meta_options[] = {
    COUNTER(meta, lease),        COUNTER(meta, cursor),      COUNTER(meta, taken_lease),
    COUNTER(meta, taken_cursor), U8(meta, is_leaving, 0, 1),
};

static const struct dl_wire_field pull_fields[] = {
    COUNTER(pull, round),
    FRAGMENT(pull),
    COUNTER(pull, version),
    U32(pull, flags, 0,
        DL_PULL_SEED | DL_PULL_WARMUP | DL_PULL_FINAL | DL_PULL_MISSED | DL_PULL_ADAPTIVE | DL_PULL_ORTHOGONAL |
            DL_PULL_TAIL),
    U32(pull, pull_within_steps, 0, DL_UNBOUNDED),
    U32(pull, update_within_steps, 0, DL_UNBOUNDED),
    U32(pull, wait_ms, 0, UINT32_MAX),
    COUNTER(pull, tape_acked),
};

static const struct dl_wire_field pull_options[] = {
    U8(pull, codec, 0, DL_CODEC_INT2),
    COUNTER(pull, min_base),
    U8(pull, step_scale, 0, 100),
    U8(pull, is_faithful, 0, 1),
    U8(pull, stage, 0, 1 + DL_STAGE_FINE_TUNING),
    COUNTER(pull, job_steps),
    U32(pull, training, 0, DL_SPEC_LEARNERS_MAX),
};

static const struct dl_wire_field push_fields[] = {
    U64(push, transfer, 0, UINT64_MAX),
    COUNTER(push, round),
    FRAGMENT(push),
    FACT(base_version),
    FACT(step),
    {"steps", DL_WIRE_KIND_U32, AT(push, facts.steps), 0, 0, UINT32_MAX},
    FACT(tokens),
    U8(push, codec, 0, DL_CODEC_INT2),
    U64(push, bytes, 1, BYTES_MAX),
    COUNTER(push, tape),
    FACT(lease),
    FACT(cursor),
};

static const struct dl_wire_field push_options[] = {
    COUNTER(push, sent_ns),  U8(push, step_scale, 0, 100), U8(push, stage, 0, 1 + DL_STAGE_FINE_TUNING),
    U8(push, is_held, 0, 1), U8(push, has_tail, 0, 1),
};

static const struct dl_wire_field push_none_fields[] = {
    COUNTER(push_none, round),
    FRAGMENT(push_none),
    U8(push_none, reason, 0, DL_VERDICT_COUNT - 1),
};

static const struct dl_wire_field result_fields[] = {
    COUNTER(result, round),
    FRAGMENT(result),
    U8(result, verdict, 0, DL_VERDICT_COUNT - 1),
};

static const struct dl_wire_field result_options[] = {
    U8(result, carried, 0, 1),
};

static const struct dl_wire_field update_fields[] = {
    U64(update, transfer, 0, UINT64_MAX),         FRAGMENT(update),
    U64(update, version, 1, DL_WIRE_COUNTER_MAX), COUNTER(update, round),
    U8(update, codec, 0, DL_CODEC_INT2),          U64(update, bytes, 1, BYTES_MAX),
    U64(update, content_hash, 0, UINT64_MAX),     U32(update, participants, 0, DL_SPEC_LEARNERS_MAX),
};

static const struct dl_wire_field update_options[] = {
    U8(update, flags, 0, DL_UPDATE_REBASE | DL_UPDATE_RESET | DL_UPDATE_QUANTIZED | DL_UPDATE_EXACT),
    COUNTER(update, base_version),
    COUNTER(update, sent_ns),
    U8(update, relayed, 0, DL_RELAYED_SUPPLIED),
    U32(update, tail_blocks, 0, UINT32_MAX),
};

static const struct dl_wire_field evaluation_fields[] = {
    COUNTER(evaluation, round),
    COUNTER(evaluation, tokens),
    F64(evaluation, loss),
    U32(evaluation, sequences, 0, UINT32_MAX),
    U64(evaluation, parameter_hash, 0, UINT64_MAX),
};

static const struct dl_wire_field heartbeat_fields[] = {
    U64(heartbeat, sequence, 0, UINT64_MAX),
    COUNTER(heartbeat, step),
    COUNTER(heartbeat, tokens),
};

static const struct dl_wire_field heartbeat_options[] = {
    COUNTER(heartbeat, sent_ns),
    COUNTER(heartbeat, down_bytes_per_second),
    U64(heartbeat, down_offset_ns, 0, UINT64_MAX),
    COUNTER(heartbeat, exchange_ns),
    U8(heartbeat, main, 0, DL_MAIN_YES),
    U8(heartbeat, has_loss, 0, 1),
    F32(heartbeat, loss, 0),
    U8(heartbeat, has_validation_loss, 0, 1),
    F32(heartbeat, validation_loss, 0),
    U8(heartbeat, is_paused, 0, 1),
    COUNTER(heartbeat, relay_bytes_per_second),
    HANDOVER(heartbeat),
    U8(heartbeat, asks_peers, 0, 1),
    TEXT(heartbeat, warning),
    LEAD(heartbeat),
    COUNTER(heartbeat, lead.lag),
};

static const struct dl_wire_field goodbye_fields[] = {
    U8(goodbye, preempted, 0, 1),
    TEXT(goodbye, text),
};

static const struct dl_wire_field stop_fields[] = {
    U8(stop, result, 0, DL_STOP_FAILED),
    TEXT(stop, text),
};

static const struct dl_wire_field stop_options[] = {
    U8(stop, main, 0, DL_MAIN_YES),
};

/* clang-format off */
#define IN_ENTRY(f) ((uint32_t)offsetof(struct dl_tape_entry, f))
/* clang-format on */

const struct dl_wire_field dl_wire_tape_entry_fields[DL_WIRE_TAPE_FIELDS] = {
    {"seq", DL_WIRE_KIND_U64, IN_ENTRY(seq), 0, 1, DL_WIRE_COUNTER_MAX},
    {"step", DL_WIRE_KIND_U64, IN_ENTRY(step), 0, 0, DL_WIRE_COUNTER_MAX},
    {"fragment", DL_WIRE_KIND_U32, IN_ENTRY(fragment), 0, 0, UINT32_MAX},
    {"a", DL_WIRE_KIND_U64, IN_ENTRY(a), 0, 0, UINT64_MAX},
    {"b", DL_WIRE_KIND_U64, IN_ENTRY(b), 0, 0, UINT64_MAX},
    {"c", DL_WIRE_KIND_U64, IN_ENTRY(c), 0, 0, UINT64_MAX},
    {"kind", DL_WIRE_KIND_NAME, IN_ENTRY(kind), DL_TAPE_KIND_MAX, 0, 0},
    {"text", DL_WIRE_KIND_TEXT, IN_ENTRY(text), DL_TAPE_TEXT_MAX, 0, 0},
};

static const struct dl_wire_field tape_fields[] = {
    U64(tape, position, 1, DL_WIRE_COUNTER_MAX),
    U64(tape, nonce, 0, UINT64_MAX),
    NAME(tape, uid),
    TAPE(tape),
};

static const struct dl_wire_field lease_request_fields[] = {
    COUNTER(lease_request, last),
    U32(lease_request, batch, 1, DL_WIRE_BATCH_MAX),
    U8(lease_request, want, 0, 1),
};

static const struct dl_wire_field lease_request_options[] = {
    U32(lease_request, least, 0, UINT32_MAX), COUNTER(lease_request, pass),       COUNTER(lease_request, offered_lease),
    U32(lease_request, kept, 0, UINT32_MAX),  COUNTER(lease_request, rest_lease), COUNTER(lease_request, rest_cursor),
};

static const struct dl_wire_field lease_fields[] = {
    U64(lease, lease, 1, DL_WIRE_COUNTER_MAX),
    COUNTER(lease, first),
    U32(lease, count, 0, UINT32_MAX),
    U8(lease, revoked, 0, 1),
};

static const struct dl_wire_field lease_options[] = {
    COUNTER(lease, stop_lease),
    COUNTER(lease, stop_cursor),
    U32(lease, keep, 0, UINT32_MAX),
};

static const struct dl_wire_field marker_fields[] = {
    U64(marker, id, 1, UINT64_MAX),
    TEXT(marker, proof),
    COUNTER(marker, step),
    COUNTER(marker, tokens),
};

static const struct dl_wire_field marker_options[] = {
    COUNTER(marker, checkpoint_tokens),
};

/* A peer that is not there has empty texts. */
/* clang-format off */
#define PEER(i) \
    U32(peers, peers[i].learner, 0, DL_SPEC_LEARNERS_MAX - 1), U64(peers, peers[i].nonce, 0, UINT64_MAX), \
    TEXT(peers, peers[i].uid), TEXT(peers, peers[i].serve), TEXT(peers, peers[i].fingerprint), \
    TEXT(peers, peers[i].ticket), U32(peers, peers[i].step_ms, 0, UINT32_MAX)
/* clang-format on */
static const struct dl_wire_field peers_fields[] = {
    U8(peers, count, 0, DL_WIRE_PEERS_MAX), PEER(0), PEER(1), PEER(2), PEER(3),
};
static_assert(DL_WIRE_PEERS_MAX == 4, "one PEER a place");

static const struct dl_wire_field peers_options[] = {
    U8(peers, outlook, 0, DL_OUTLOOK_READY),
};

static const struct dl_wire_field held_fields[] = {
    FRAGMENT(held),
    COUNTER(held, version),
    U64(held, content_hash, 0, UINT64_MAX),
};

static const struct dl_wire_field held_options[] = {
    U8(held, relayed, 0, DL_RELAYED_DONE),
    U64(held, offset, 0, BYTES_MAX),
    U8(held, lacks_memory, 0, 1),
};

static const struct dl_wire_field recovered_fields[] = {
    U32(recovered, learner, 0, DL_SPEC_LEARNERS_MAX - 1),
    U64(recovered, nonce, 0, UINT64_MAX),
    NAME(recovered, uid),
    COUNTER(recovered, step),
    COUNTER(recovered, bytes),
    COUNTER(recovered, ns),
};

static const struct dl_wire_field recovered_options[] = {
    U8(recovered, has_skipped, 0, 1),
};

static const struct dl_wire_field record_fields[] = {
    U32(record, size, 0, DL_WIRE_RECORD_MAX),
    U32(record, offset, 0, DL_WIRE_RECORD_MAX),
    TEXT(record, text),
};

static const struct dl_wire_field resume_fields[] = {
    U64(resume, session, 1, UINT64_MAX),
    COUNTER(resume, received),
};

static const struct dl_wire_field bookmark_fields[] = {
    COUNTER(bookmark, key),
    COUNTER(bookmark, position),
    U32(bookmark, part.size, 0, DL_WIRE_RECORD_MAX),
    U32(bookmark, part.offset, 0, DL_WIRE_RECORD_MAX),
    TEXT(bookmark, part.text),
};

static const struct dl_wire_field hold_fields[] = {
    FRAGMENT(hold),    U64(hold, transfer, 0, UINT64_MAX), COUNTER(hold, ticket), U8(hold, state, 1, DL_HOLD_WITHDRAWN),
    F64(hold, weight),
};

static const struct dl_wire_field sum_fields[] = {
    FRAGMENT(sum),
    BYTES(sum, summands, DL_SUMMANDS_BYTES_MAX),
    TEXT(sum, spread),
};

static const struct dl_wire_format formats[] = {
    [DL_WIRE_HELLO] = {"hello", hello_fields, DL_COUNT_OF(hello_fields), DL_WIRE_HELLO_PAYLOAD_MAX, hello_options,
                       DL_COUNT_OF(hello_options)},
    [DL_WIRE_WELCOME] = EXTENDED("welcome", welcome_fields, welcome_options),
    [DL_WIRE_REFUSE] = EXTENDED("refuse", refuse_fields, refuse_options),
    [DL_WIRE_META] = EXTENDED("meta", meta_fields, meta_options),
    [DL_WIRE_PULL] = EXTENDED("pull", pull_fields, pull_options),
    [DL_WIRE_PUSH] = EXTENDED("push", push_fields, push_options),
    [DL_WIRE_PUSH_NONE] = CONTROL("push_none", push_none_fields),
    [DL_WIRE_CHUNK] = {"chunk", NULL, 0, DL_WIRE_CHUNK_PREFIX_BYTES + DL_WIRE_CHUNK_DATA_MAX, NULL, 0},
    [DL_WIRE_RESULT] = EXTENDED("result", result_fields, result_options),
    [DL_WIRE_UPDATE] = EXTENDED("update", update_fields, update_options),
    [DL_WIRE_EVALUATION] = CONTROL("evaluation", evaluation_fields),
    [DL_WIRE_HEARTBEAT] = EXTENDED("heartbeat", heartbeat_fields, heartbeat_options),
    [DL_WIRE_GOODBYE] = CONTROL("goodbye", goodbye_fields),
    [DL_WIRE_STOP] = EXTENDED("stop", stop_fields, stop_options),
    [DL_WIRE_TAPE] = CONTROL("tape", tape_fields),
    [DL_WIRE_LEASE_REQUEST] = EXTENDED("lease_request", lease_request_fields, lease_request_options),
    [DL_WIRE_LEASE] = EXTENDED("lease", lease_fields, lease_options),
    [DL_WIRE_MARKER] = EXTENDED("marker", marker_fields, marker_options),
    [DL_WIRE_PEERS] = EXTENDED("peers", peers_fields, peers_options),
    [DL_WIRE_HELD] = EXTENDED("held", held_fields, held_options),
    [DL_WIRE_RECOVERED] = EXTENDED("recovered", recovered_fields, recovered_options),
    [DL_WIRE_RECORD] = CONTROL("record", record_fields),
    [DL_WIRE_RESUME] = CONTROL("resume", resume_fields),
    [DL_WIRE_BOOKMARK] = CONTROL("bookmark", bookmark_fields),
    [DL_WIRE_HOLD] = CONTROL("hold", hold_fields),
    [DL_WIRE_SUM] = CONTROL("sum", sum_fields),
};

/* The longest message that is not HELLO must fit: a full list of fragments and a text. */
static_assert(DL_SPEC_FRAGMENTS_MAX * DL_WIRE_FRAGMENT_BYTES + DL_WIRE_HISTORY_MAX + DL_SETTINGS_BYTES +
                      DL_WIRE_TEXT_MAX + 256 <=
                  DL_WIRE_CONTROL_PAYLOAD_MAX,
              "a control payload holds every fragment");
static_assert(DL_WIRE_TAPE_MAX * (48 + DL_TAPE_KIND_MAX + DL_TAPE_TEXT_MAX) + DL_WIRE_UID_MAX + 256 <=
                  DL_WIRE_CONTROL_PAYLOAD_MAX,
              "a control payload holds a full tape");

const struct dl_wire_format *dl_wire_format_of(unsigned type)
{
    return type < DL_COUNT_OF(formats) && formats[type].name != NULL ? &formats[type] : NULL;
}
