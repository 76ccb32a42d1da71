/* Handles the messages that connections bring: a learner's HELLO, the pushes with their chunks, and everything that
 * only has to be passed on to the core. */
#include "syncer/server/inbound.h"

#include <inttypes.h>
#include <math.h>
#include <netinet/tcp.h>
#include <string.h>

#include "common/clock.h"
#include "common/data_identity.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/net/socket.h"
#include "common/tensor/codec.h"
#include "common/version.h"
#include "common/wire/peer.h"
#include "syncer/core/members/admission.h"
#include "syncer/server/access.h"
#include "syncer/server/admission.h"
#include "syncer/server/audit.h"
#include "syncer/server/bookmarks.h"
#include "syncer/server/checkpoint.h"
#include "syncer/server/conn.h"
#include "syncer/server/fragments.h"
#include "syncer/server/history.h"
#include "syncer/server/incoming.h"
#include "syncer/server/layout.h"
#include "syncer/server/relayed.h"
#include "syncer/server/resume.h"
#include "syncer/server/sites.h"
#include "syncer/server/sums.h"
#include "syncer/server/takeover.h"
#include "syncer/server/tape.h"
#include "syncer/server/times.h"
#include "syncer/server/transmit.h"

#define EVALUATION_NS (5 * DL_NS_PER_MS)
#define GATEWAY_UNSENT_BYTES (32 * 1024)
#define HELLO_PART 20
#define HELLO_AT_ONCE_NS (100 * DL_NS_PER_MS)

/* --- HELLO -------------------------------------------------------------------------------------------------------- */

static void note_join(struct sy_conn *conn, const struct dl_wire_hello *hello, const struct dl_wire_welcome *welcome)
{
    const char *role = conn->role == DL_ROLE_LEARNER ? "learner" : "evaluator";
    if (sy_tape_note(conn, "join", hello->step, role)) {
        dl_info("joined learner=%u role=%s uid=%s admission=%" PRIu64 " peer=%s step=%" PRIu64, welcome->learner, role,
                hello->uid, welcome->admission, conn->peer, hello->step);
    }
}

/* A learner that was refused may come back with the job's data order. */
static void drop_refusal(struct sy_conns *conns, const char *uid)
{
    size_t length = strlen(uid);
    if (strncmp(conns->refusal, uid, length) == 0 && conns->refusal[length] == ' ') {
        conns->refusal[0] = 0;
    }
}

static void welcome(struct sy_conn *conn, uint32_t member, const struct dl_wire_hello *hello,
                    struct dl_wire_message *message)
{
    struct sy_server *server = conn->server;
    struct dl_wire_welcome *welcome = &message->as.welcome;
    struct sy_conn *before = sy_conn_of_member(server, member);
    if (before != NULL) {
        before->member = SY_NO_MEMBER; /* The core's slot is used by the new connection now. */
        sy_conn_end(before, -1, LWS_CLOSE_STATUS_NORMAL, "the same process has connected again");
    }
    welcome->fragments_total = server->fragments->layout->fragment_count;
    welcome->layout = (uint8_t)server->fragments->layout->kind;
    welcome->layout_hash = server->fragments->layout->hash;
    memcpy(welcome->version, DL_VERSION, sizeof DL_VERSION);
    welcome->run = server->options->shard == 0 ? server->run : 0;
    memcpy(welcome->data_before, sy_server_data_before(server, member), sizeof welcome->data_before);
    if (welcome->shard == 0) {
        dl_settings_write(server->spec, welcome->settings);
    }
    dl_ticket_key(server->options->token, hello->uid, hello->nonce, welcome->serve_key);
    conn->state = SY_CONN_JOINED;
    sy_conn_bind(conn, member);
    conn->learner = welcome->learner;
    conn->admission = welcome->admission;
    conn->features = welcome->features;
    conn->nonce = hello->nonce;
    conn->role = (enum dl_role)hello->role;
    snprintf(conn->uid, sizeof conn->uid, "%s", hello->uid);
    sy_access_joined(conn, hello);
    if (conn->credential.holder == DL_HOLDER_SITE) { /* The gateway is near, but the link behind it may be slow. */
        dl_socket_wish(conn->fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, GATEWAY_UNSENT_BYTES);
    }
    sy_tape_join(conn, hello, welcome);
    note_join(conn, hello, welcome);
    sy_server_compare_description(conn, hello);
    drop_refusal(server->conns, hello->uid);
    sy_past_joined(conn);
    sy_resume_grant(conn, hello, welcome);
    sy_conn_send(conn, message);
}

/* Refuses a learner whose credential, tensors or data are the wrong ones. The status shows who that was,
 * and why, for a while, unless the learner only has to adopt the layout of the job's stream, or to wait until
 * the syncer is sized for its model or has begun its data revision. */
static void refuse_other(struct sy_conn *conn, const struct dl_wire_hello *hello, const struct dl_wire_refuse *refuse)
{
    struct sy_server *server = conn->server;
    bool adopts_layout = refuse->code == DL_REFUSE_DATA &&
                         dl_data_identity_differs_in_layout(sy_core_data_identity(server->core), hello->data);
    bool awaits_sizing = refuse->code == DL_REFUSE_BUSY && server->admission->parameters_waiting != 0;
    bool awaits_revision = refuse->code == DL_REFUSE_BUSY && sy_core_awaits_revision(server->core);
    if (!adopts_layout && !awaits_sizing && !awaits_revision) {
        sy_conns_note_refusal(server, hello->uid, refuse->text);
    }
    sy_conn_refuse(conn, refuse);
}

/* Admits a learner or evaluator whose credential is good, or refuses it. */
static void take_hello(struct sy_conn *conn, const struct dl_wire_hello *hello)
{
    struct sy_server *server = conn->server;
    struct dl_wire_refuse refuse = {0};
    /* The core decides whether job and shard are the right ones. Only if they are do the tensors matter. */
    bool of_this_job = strcmp(hello->job, server->spec->name) == 0 && hello->shard == server->options->shard;
    if (of_this_job && !sy_server_admits(conn, hello, &refuse)) {
        refuse_other(conn, hello, &refuse);
        return;
    }
    static struct dl_wire_message answer; /* Static because it is large. Only the network thread uses it. */
    memset(&answer, 0, sizeof answer);
    answer.type = DL_WIRE_WELCOME;
    uint32_t member = SY_NO_MEMBER;
    if (hello->role == DL_ROLE_LEARNER && hello->learner >= 0) {
        sy_core_set_remote(server->core, (uint32_t)hello->learner, conn->credential.holder == DL_HOLDER_SITE);
        sy_core_set_vouched(server->core, (uint32_t)hello->learner, sy_sites_is_vouched(server, &conn->credential));
    }
    enum dl_rc rc = sy_core_on_hello(server->core, server->now_ns, hello, &member, &answer.as.welcome, &refuse);
    if (rc == DL_OK) {
        welcome(conn, member, hello, &answer);
    } else {
        sy_conn_refuse(conn, &refuse);
    }
}

/* To compare a hundred thousand tensors takes a fifth of a second, in which nobody else is heard. So a credential has
 * one HELLO_PART-th of the network thread's time for that, and some of it at once. */
static void on_hello(struct sy_conn *conn, const struct dl_wire_hello *received)
{
    struct sy_server *server = conn->server;
    struct dl_wire_refuse refuse = {0};
    static struct dl_wire_hello hello; /* Static because it is large. Only the network thread uses it. */
    hello = *received;
    const char *peer = hello.role == DL_ROLE_LEARNER ? "learner (or its relay)" : "evaluator";
    if (!dl_peer_is_supported(hello.features, hello.version, peer, "syncer", refuse.text)) {
        refuse.code = DL_REFUSE_VERSION;
        refuse_other(conn, &hello, &refuse);
        return;
    }
    conn->failover.offer = sy_offer_of(server->spec, &hello, conn->credential.holder == DL_HOLDER_SITE);
    if (server->is_electing) {
        sy_takeover_on_hello(conn, &hello);
        return;
    }
    if (!sy_access_hello(conn, &hello, &refuse)) {
        refuse_other(conn, &hello, &refuse);
        return;
    }
    bool is_own = conn->credential.holder != DL_HOLDER_OWNER;
    int64_t begun_ns = dl_now_ns(),
            *paid_ns = is_own ? &server->inbound->hello_paid_ns[hello.role][hello.learner] : NULL;
    bool is_calm = !is_own || (*paid_ns - begun_ns <= HELLO_PART * HELLO_AT_ONCE_NS &&
                               sy_tape_may_join(server, (enum dl_role)hello.role, (uint32_t)hello.learner));
    if (!is_calm) {
        refuse.code = DL_REFUSE_BUSY;
        snprintf(refuse.text, sizeof refuse.text, "it says hello again and again: try again in some seconds");
        sy_conn_refuse(conn, &refuse);
        return;
    }
    take_hello(conn, &hello);
    if (is_own) {
        *paid_ns = DL_MAX(*paid_ns, begun_ns) + HELLO_PART * (dl_now_ns() - begun_ns);
    }
}

/* --- pushes ------------------------------------------------------------------------------------------------------- */

static struct sy_transfer *find_transfer(struct sy_conn *conn, uint64_t id)
{
    for (uint32_t i = 0; i < conn->transfer_count; i++) {
        if (conn->transfers[i].id == id) {
            return &conn->transfers[i];
        }
    }
    return NULL;
}

/* There is no memory for a push. The learner keeps its progress for the next pull, as after any push that is lost. */
static void turn_away(struct sy_conn *conn, const struct dl_wire_push *push)
{
    struct sy_server *server = conn->server;
    server->counters.push_memory_refused++;
    dl_warn_some("no memory for a push learner=%u round=%" PRIu64 " fragment=%u bytes=%" PRIu64 " held=%" PRIu64
                 " limit=%" PRIu64,
                 conn->learner, push->round, push->fragment, push->bytes, server->incoming->bytes,
                 server->incoming->bytes_max);
    sy_core_on_push_dropped(server->core, server->now_ns, conn->member, push->round, push->fragment);
}

/* Returns the size that a push of this fragment must have, or UINT64_MAX, which no push has, when its fragment
 * or codec is wrong. */
static uint64_t expected_bytes(const struct sy_conn *conn, const struct dl_wire_push *push)
{
    const struct sy_server *server = conn->server;
    if (!sy_is_ours(server, push->fragment)) {
        return UINT64_MAX;
    }
    const struct sy_held_fragment *state = &server->fragments->held[sy_local_index(server, push->fragment)];
    bool seed = state->pull_seed && state->pull_round == push->round;
    enum dl_codec codec = (enum dl_codec)push->codec;
    bool is_accepted = seed ? codec == DL_CODEC_NONE : sy_core_accepts_codec(server->core, conn->member, codec);
    if (!is_accepted || (push->has_tail != 0 && (conn->features & DL_FEATURE_TAILS) == 0)) {
        return UINT64_MAX;
    }
    const struct dl_fragment *fragment = &server->fragments->layout->fragments[push->fragment];
    return push->has_tail != 0 ? dl_packing_bytes(dl_packing_of_push(fragment, codec, true))
                               : dl_codec_bytes(codec, fragment->padded_elements);
}

/* Forgets transfers that the learner has given up. It may stop sending a push when that is refused or the fragment is
 * pulled again; a new PUSH of the fragment tells that it has. */
static void drop_given_up(struct sy_conn *conn, uint32_t fragment)
{
    for (uint32_t i = conn->transfer_count; i-- > 0;) {
        if (conn->transfers[i].fragment == fragment && conn->transfers[i].push == NULL) {
            conn->transfers[i] = conn->transfers[--conn->transfer_count];
        }
    }
}

static enum dl_rc on_push(struct sy_conn *conn, const struct dl_wire_push *announced, struct dl_err *err)
{
    struct sy_server *server = conn->server;
    drop_given_up(conn, announced->fragment);
    if (conn->transfer_count == conn->transfers_max || find_transfer(conn, announced->transfer) != NULL) {
        return dl_err_set(err, DL_EPROTO, "push: transfer %" PRIu64 " is %s", announced->transfer,
                          conn->transfer_count == conn->transfers_max ? "one too many" : "under way already");
    }
    if (announced->bytes == 0) {
        return dl_err_set(err, DL_EPROTO, "push: no bytes");
    }
    if (announced->tape > conn->tape_received) {
        return dl_err_set(err, DL_EPROTO, "push: depends on entry %" PRIu64 " of the tape, %" PRIu64 " have come",
                          announced->tape, conn->tape_received);
    }
    if (announced->is_held != 0 && (conn->features & DL_FEATURE_SUMS) == 0) {
        return dl_err_set(err, DL_EPROTO, "push: this job takes no sums");
    }
    struct sy_incoming *push = NULL;
    enum dl_verdict verdict =
        sy_core_on_push(server->core, server->now_ns, conn->member, announced, expected_bytes(conn, announced));
    if (verdict == DL_VERDICT_ACCEPTED) {
        push = sy_incoming_new(server, conn, announced);
        if (push == NULL) {
            turn_away(conn, announced);
        }
    }
    conn->transfers[conn->transfer_count++] = (struct sy_transfer){
        .id = announced->transfer, .bytes = announced->bytes, .fragment = announced->fragment, .push = push};
    conn->transfer_ns = server->now_ns;
    if (announced->is_held != 0) {
        sy_sums_on_push(conn, &conn->transfers[conn->transfer_count - 1]);
    }
    return DL_OK;
}

/* A chunk's header has come: checks that the chunk is the next one of its transfer and consists of whole codec blocks,
 * and says where its data go. */
static enum dl_rc chunk_begin(void *context, uint64_t id, uint64_t offset, uint32_t bytes, uint8_t **into,
                              struct dl_err *err)
{
    struct sy_conn *conn = context;
    const struct sy_transfer *transfer = find_transfer(conn, id);
    if (transfer == NULL || (transfer->push != NULL && sy_incoming_is_held(transfer->push))) {
        return dl_err_set(err, DL_EPROTO, "chunk of transfer %" PRIu64 ", which is not under way", id);
    }
    uint64_t left = transfer->bytes - transfer->received;
    if (offset != transfer->received || bytes > left) {
        return dl_err_set(err, DL_EPROTO,
                          "chunk of transfer %" PRIu64 " at %" PRIu64 " with %u bytes: expected the next of %" PRIu64
                          " bytes at %" PRIu64,
                          id, offset, bytes, transfer->bytes, transfer->received);
    }
    if (transfer->push != NULL && bytes % dl_codec_block_bytes(transfer->push->codec) != 0) {
        return dl_err_set(err, DL_EPROTO, "chunk of transfer %" PRIu64 " has %u data bytes, not whole blocks of %zu",
                          id, bytes, dl_codec_block_bytes(transfer->push->codec));
    }
    *into = transfer->push == NULL ? NULL : transfer->push->encoded + offset;
    conn->transfer_ns = conn->server->now_ns;
    return DL_OK;
}

/* All bytes of a push are there: tells the core its norm. */
static void push_is_complete(struct sy_conn *conn, struct sy_transfer transfer)
{
    struct sy_server *server = conn->server;
    struct sy_incoming *push = transfer.push;
    push->complete = true;
    sy_times_pushed(server, push->begun_ns);
    struct sy_measured measured = {.norm = sy_incoming_norm(server, push),
                                   .elements = server->fragments->layout->fragments[push->fragment].elements};
    const struct sy_held_fragment *state = &server->fragments->held[sy_local_index(server, push->fragment)];
    bool is_seed = state->pull_seed && state->pull_round == push->round;
    measured.is_no_start =
        is_seed && push->intact && isfinite(measured.norm) && !sy_server_may_begin_with(server, push);
    if (!is_seed && isfinite(measured.norm)) {
        sy_direction_take(push->codec, push->encoded, server->fragments->layout, push->fragment,
                          sy_core_seed(server->core), &push->direction);
        measured.direction = &push->direction;
    }
    if (push->summed != NULL) {
        sy_sums_on_complete(conn, &transfer, measured);
        return;
    }
    if (push->intact) {
        sy_checkpoint_in_flight(server, push);
    }
    sy_core_on_push_received(server->core, server->now_ns, conn->member, push->round, push->fragment, push->intact,
                             measured);
}

static enum dl_rc chunk_end(void *context, uint64_t id, const uint8_t *data, uint32_t bytes, bool intact,
                            struct dl_err *err)
{
    struct sy_conn *conn = context;
    struct sy_server *server = conn->server;
    struct sy_transfer *transfer = find_transfer(conn, id);
    (void)err;
    if (transfer == NULL) {
        return DL_OK;
    }
    struct sy_incoming *push = transfer->push;
    if (push != NULL) {
        sy_server_progress(conn, push->fragment);
        if (intact && data != NULL) {
            sy_incoming_measure(server, push, transfer->received, bytes);
        } else {
            push->intact = false;
        }
    }
    transfer->received += bytes;
    if (transfer->received == transfer->bytes) {
        const struct sy_transfer ended = *transfer;
        *transfer = conn->transfers[--conn->transfer_count];
        if (push != NULL) {
            push_is_complete(conn, ended);
        }
    }
    return DL_OK;
}

/* --- messages ----------------------------------------------------------------------------------------------------- */

/* Refuses messages that make no sense now, before any memory is allocated for them. */
static enum dl_rc admit(void *context, enum dl_wire_type type, struct dl_err *err)
{
    const struct sy_conn *conn = context;
    switch (type) {
    case DL_WIRE_HELLO: return conn->state == SY_CONN_OPEN ? DL_OK : dl_err_set(err, DL_EPROTO, "a second hello");
    case DL_WIRE_RESUME: return conn->state == SY_CONN_OPEN ? DL_OK : dl_err_set(err, DL_EPROTO, "resume after hello");
    case DL_WIRE_RECORD:
        return conn->failover.is_asked ? DL_OK : dl_err_set(err, DL_EPROTO, "a record that nobody asked for");
    case DL_WIRE_META:
    case DL_WIRE_PUSH:
    case DL_WIRE_PUSH_NONE:
    case DL_WIRE_CHUNK:
    case DL_WIRE_EVALUATION:
    case DL_WIRE_HEARTBEAT:
    case DL_WIRE_GOODBYE:
    case DL_WIRE_TAPE:
    case DL_WIRE_LEASE_REQUEST:
    case DL_WIRE_MARKER:
    case DL_WIRE_BOOKMARK:
    case DL_WIRE_HOLD:
    case DL_WIRE_SUM:
    case DL_WIRE_HELD:
    case DL_WIRE_RECOVERED:
        return conn->state == SY_CONN_JOINED ? DL_OK
                                             : dl_err_set(err, DL_EPROTO, "%s before hello", dl_wire_type_name(type));
    case DL_WIRE_WELCOME:
    case DL_WIRE_REFUSE:
    case DL_WIRE_PULL:
    case DL_WIRE_RESULT:
    case DL_WIRE_UPDATE:
    case DL_WIRE_LEASE:
    case DL_WIRE_STOP:
    case DL_WIRE_PEERS: break;
    }
    return dl_err_set(err, DL_EPROTO, "%s comes from a syncer, not from a learner", dl_wire_type_name(type));
}

/* A joiner asks whether a peer's copy of a fragment is the current version. The answer is what this syncer has. */
static enum dl_rc on_held(struct sy_conn *conn, const struct dl_wire_held *held, struct dl_err *err)
{
    struct sy_server *server = conn->server;
    if (!sy_is_ours(server, held->fragment)) {
        return dl_err_set(err, DL_EPROTO, "held: fragment %u is not of this shard", held->fragment);
    }
    if (held->relayed != 0) {
        return sy_relayed_on_answer(conn, held, err);
    }
    const struct sy_frames *frames = server->fragments->held[sy_local_index(server, held->fragment)].frames;
    bool same = frames != NULL && frames->version == held->version && frames->content_hash == held->content_hash;
    sy_core_on_held(server->core, server->now_ns, conn->member, held->fragment, same);
    struct dl_wire_message message = {.type = DL_WIRE_HELD};
    message.as.held = (struct dl_wire_held){.fragment = held->fragment,
                                            .version = frames == NULL ? 0 : frames->version,
                                            .content_hash = frames == NULL ? 0 : frames->content_hash};
    sy_conn_send(conn, &message);
    return DL_OK;
}

static void on_recovered(struct sy_conn *conn, const struct dl_wire_recovered *recovered)
{
    struct sy_server *server = conn->server;
    sy_core_on_recovered(server->core, server->now_ns, conn->member, recovered);
    char text[DL_WIRE_UID_MAX + 16];
    snprintf(text, sizeof text, "state of %s", recovered->uid);
    (void)sy_tape_note(conn, "recovered", recovered->step, text);
}

/* A learner answers a pull with a push or with "nothing to push", never with both. */
static enum dl_rc on_push_none(struct sy_conn *conn, const struct dl_wire_push_none *none, struct dl_err *err)
{
    for (uint32_t i = 0; i < conn->transfer_count; i++) {
        const struct sy_incoming *push = conn->transfers[i].push;
        if (push != NULL && push->fragment == none->fragment && push->round == none->round) {
            return dl_err_set(err, DL_EPROTO, "nothing to push for round %" PRIu64 " of fragment %u, while pushing it",
                              none->round, none->fragment);
        }
    }
    sy_core_on_push_none(conn->server->core, conn->server->now_ns, conn->member, none);
    return DL_OK;
}

static enum dl_rc on_learner_message(struct sy_conn *conn, const struct dl_wire_message *message, struct dl_err *err)
{
    struct sy_server *server = conn->server;
    if (conn->role != DL_ROLE_LEARNER) {
        return dl_err_set(err, DL_EPROTO, "%s from an observer", dl_wire_type_name(message->type));
    }
    if (message->type == DL_WIRE_HELD) {
        return on_held(conn, &message->as.held, err);
    }
    if (message->type == DL_WIRE_BOOKMARK) {
        return sy_bookmarks_on_message(conn, &message->as.bookmark, err);
    }
    if (message->type == DL_WIRE_HOLD || message->type == DL_WIRE_SUM) {
        return sy_sums_on_message(conn, message, err);
    }
    if (message->type == DL_WIRE_RECOVERED) {
        on_recovered(conn, &message->as.recovered);
    } else if (message->type == DL_WIRE_META) {
        sy_core_on_meta(server->core, server->now_ns, conn->member, &message->as.meta);
    } else if (message->type == DL_WIRE_PUSH) {
        sy_server_review_description(conn);
        return on_push(conn, &message->as.push, err);
    } else if (message->type == DL_WIRE_TAPE) {
        return sy_tape_take(conn, &message->as.tape, err);
    } else if (message->type == DL_WIRE_LEASE_REQUEST) {
        sy_core_on_lease_request(server->core, server->now_ns, conn->member, &message->as.lease_request);
    } else if (message->type == DL_WIRE_MARKER) {
        if (!sy_access_is_proved(server, &message->as.marker)) {
            return dl_err_set(err, DL_EPROTO, "marker: no syncer has begun this checkpoint");
        }
        sy_core_on_marker(server->core, server->now_ns, conn->member, &message->as.marker);
    } else {
        return on_push_none(conn, &message->as.push_none, err);
    }
    return DL_OK;
}

static void on_heartbeat(struct sy_conn *conn, const struct dl_wire_heartbeat *heartbeat)
{
    struct sy_server *server = conn->server;
    sy_core_on_heartbeat(server->core, server->now_ns, conn->member, heartbeat);
    sy_auditor_confirmed(conn, heartbeat->handover);
    if (heartbeat->warning[0] != 0) { /* The invitation says whose text it is, not the learner's HELLO. */
        const struct dl_grant *grant = dl_grants_of_learner(sy_sites_grants(server), conn->learner);
        sy_auditor_warned(conn, grant != NULL && conn->role == DL_ROLE_LEARNER ? grant->site : "", heartbeat->warning);
    }
}

static enum dl_rc control(void *context, const struct dl_wire_message *message, struct dl_err *err)
{
    struct sy_conn *conn = context;
    struct sy_server *server = conn->server;
    switch (message->type) {
    case DL_WIRE_HELLO: on_hello(conn, &message->as.hello); return DL_OK;
    case DL_WIRE_RESUME: sy_resume_on_request(conn, &message->as.resume); return DL_OK;
    case DL_WIRE_RECORD: return sy_takeover_on_record(conn, &message->as.record, err);
    case DL_WIRE_META:
    case DL_WIRE_PUSH:
    case DL_WIRE_PUSH_NONE:
    case DL_WIRE_LEASE_REQUEST:
    case DL_WIRE_MARKER:
    case DL_WIRE_TAPE:
    case DL_WIRE_BOOKMARK:
    case DL_WIRE_HOLD:
    case DL_WIRE_SUM:
    case DL_WIRE_HELD:
    case DL_WIRE_RECOVERED: return on_learner_message(conn, message, err);
    case DL_WIRE_EVALUATION:
        if (conn->role != DL_ROLE_EVALUATOR) {
            return dl_err_set(err, DL_EPROTO, "an evaluation from a learner");
        }
        if (server->now_ns - conn->evaluated_ns < EVALUATION_NS) {
            return DL_OK; /* Nobody measures so fast, and each one is a line of the log. */
        }
        conn->evaluated_ns = server->now_ns;
        sy_core_on_evaluation(server->core, server->now_ns, conn->member, &message->as.evaluation);
        sy_checkpoints_on_evaluation(server);
        return DL_OK;
    case DL_WIRE_GOODBYE:
        sy_conn_end(conn, message->as.goodbye.preempted != 0 ? SY_LEAVE_PREEMPTED : SY_LEAVE_GOODBYE,
                    LWS_CLOSE_STATUS_NORMAL, message->as.goodbye.text);
        return DL_OK;
    case DL_WIRE_HEARTBEAT: on_heartbeat(conn, &message->as.heartbeat); return DL_OK;
    case DL_WIRE_CHUNK:
    case DL_WIRE_WELCOME:
    case DL_WIRE_REFUSE:
    case DL_WIRE_PULL:
    case DL_WIRE_RESULT:
    case DL_WIRE_UPDATE:
    case DL_WIRE_LEASE:
    case DL_WIRE_PEERS:
    /* `admit` has refused these. */
    case DL_WIRE_STOP: return DL_OK;
    }
    return DL_OK;
}

/* Tells a peer that speaks another version of the protocol which one this syncer speaks. */
static bool refuse_version(struct sy_conn *conn)
{
    const struct sy_receive *receive = &conn->receive;
    if (conn->state != SY_CONN_OPEN || receive->header_have < DL_WIRE_HEADER_BYTES ||
        memcmp(receive->header, "DLC1", 4) != 0 || receive->header[4] == DL_WIRE_VERSION) {
        return false;
    }
    struct dl_wire_refuse refuse = {.code = DL_REFUSE_VERSION};
    snprintf(refuse.text, sizeof refuse.text, "protocol version %u: this syncer speaks %d", receive->header[4],
             DL_WIRE_VERSION);
    conn->server->counters.refusals++;
    sy_conn_refuse(conn, &refuse);
    return true;
}

void sy_conn_receive(struct sy_conn *conn, const uint8_t *bytes, size_t size, bool last)
{
    struct sy_server *server = conn->server;
    const struct sy_receive_sink sink = {
        .context = conn, .chunk_begin = chunk_begin, .chunk_end = chunk_end, .control = control, .admit = admit};
    struct dl_err err;
    if (conn->state == SY_CONN_CLOSING) {
        return;
    }
    server->counters.messages_in += last ? 1 : 0;
    conn->session.received += last ? 1 : 0;
    enum dl_rc rc = sy_receive_feed(&conn->receive, &sink, &server->inbound->scratch, bytes, size, last, &err);
    if (rc != DL_OK && !refuse_version(conn)) {
        bool faultless = rc == DL_EFULL;
        sy_conn_end(conn, faultless ? SY_LEAVE_LOST : SY_LEAVE_PROTOCOL,
                    faultless ? LWS_CLOSE_STATUS_POLICY_VIOLATION : LWS_CLOSE_STATUS_PROTOCOL_ERR, err.text);
    }
}
