/* Answers a relay about the pushes that it holds, and gives them the data of their sum (sums.h). */
#include "syncer/server/sums.h"

#include <string.h>

#include "common/mem.h"
#include "syncer/merge/sum.h"
#include "syncer/server/checkpoint.h"
#include "syncer/server/fragments.h"
#include "syncer/server/transmit.h"

static void tell(struct sy_conn *conn, const struct sy_transfer *transfer, uint8_t state)
{
    const struct sy_incoming *push = transfer->push;
    struct dl_wire_message message = {.type = DL_WIRE_HOLD};
    message.as.hold =
        (struct dl_wire_hold){.fragment = transfer->fragment,
                              .transfer = transfer->id,
                              .ticket = push != NULL ? push->ticket : 0,
                              .state = state,
                              .weight = push != NULL ? sy_sum_weight(&conn->server->spec->sync, &push->facts) : 0};
    sy_conn_send(conn, &message);
}

void sy_sums_on_push(struct sy_conn *conn, const struct sy_transfer *transfer)
{
    bool may_sum = transfer->push != NULL && sy_core_may_sum(conn->server->core, conn->member);
    tell(conn, transfer, transfer->push == NULL ? DL_HOLD_DROPPED : may_sum ? DL_HOLD_AWAITED : DL_HOLD_ALONE);
}

/* NULL: the push with that ticket is not, or no longer, under way on this connection. */
static const struct sy_transfer *transfer_of(const struct sy_conn *conn, uint64_t ticket)
{
    for (uint32_t i = 0; ticket != 0 && i < conn->transfer_count; i++) {
        if (conn->transfers[i].push != NULL && conn->transfers[i].push->ticket == ticket) {
            return &conn->transfers[i];
        }
    }
    return NULL;
}

void sy_sums_drop(struct sy_server *server, struct sy_conn *conn, struct sy_incoming *push)
{
    const struct sy_transfer *transfer = conn != NULL ? transfer_of(conn, push->ticket) : NULL;
    sy_incoming_drop(server, push);
    if (transfer != NULL) {
        tell(conn, transfer, DL_HOLD_DROPPED);
    }
}

static void on_withdrawn(struct sy_conn *conn, uint64_t ticket)
{
    const struct sy_transfer *transfer = transfer_of(conn, ticket);
    if (transfer != NULL) {
        const struct sy_sum lost = {transfer->fragment, 1, {{.member = conn->member, .round = transfer->push->round}}};
        sy_core_on_sum_lost(conn->server->core, conn->server->now_ns, &lost);
    }
}

/* A SUM may cross the news that its push was dropped, and then means nothing. */
static enum dl_rc on_sum(struct sy_conn *conn, const struct dl_wire_sum *sum, struct dl_err *err)
{
    uint32_t count = sum->summands_bytes / DL_SUMMAND_BYTES;
    const struct sy_transfer *own = NULL;
    for (uint32_t i = 0; i < count && own == NULL; i++) {
        own = transfer_of(conn, dl_summand_get(sum->summands, i).ticket);
    }
    if (own == NULL) {
        return DL_OK;
    }
    const struct dl_fragment *fragment = &conn->server->fragments->layout->fragments[own->fragment];
    if (!sy_incoming_is_held(own->push) || own->fragment != sum->fragment ||
        !sy_sum_suits(fragment, own->push->has_tail) || sum->summands_bytes % DL_SUMMAND_BYTES != 0 ||
        !sy_sum_is_possible(sum->spread, fragment->slice_count, count)) {
        return dl_err_set(err, DL_EPROTO, "sum: it does not fit fragment %u, or its spread is not that of %u pushes",
                          own->fragment, count);
    }
    size_t spread_bytes = strlen(sum->spread) + 1;
    struct sy_summed *summed = malloc(sizeof *summed + spread_bytes);
    if (summed == NULL) {
        return dl_err_set(err, DL_EFULL, "no memory for a sum");
    }
    *summed = (struct sy_summed){.references = 1, .count = count};
    for (uint32_t i = 0; i < count; i++) {
        summed->summands[i] = dl_summand_get(sum->summands, i);
    }
    memcpy(summed->spread, sum->spread, spread_bytes);
    own->push->summed = summed;
    conn->transfer_ns = conn->server->now_ns;
    return DL_OK;
}

enum dl_rc sy_sums_on_message(struct sy_conn *conn, const struct dl_wire_message *message, struct dl_err *err)
{
    if ((conn->features & DL_FEATURE_SUMS) == 0 ||
        (message->type == DL_WIRE_HOLD && message->as.hold.state != DL_HOLD_WITHDRAWN)) {
        return dl_err_set(err, DL_EPROTO, "%s out of turn", dl_wire_type_name(message->type));
    }
    if (message->type == DL_WIRE_SUM) {
        return on_sum(conn, &message->as.sum, err);
    }
    on_withdrawn(conn, message->as.hold.ticket);
    return DL_OK;
}

static bool have_one_credential(const struct sy_conn *a, const struct sy_conn *b)
{
    return a->credential.holder == b->credential.holder && a->credential.id == b->credential.id &&
           a->credential.generation == b->credential.generation;
}

/* Returns the held push with that ticket, if the carrier's data can stand for it. */
static struct sy_incoming *find_summand(const struct sy_conn *conn, const struct sy_incoming *carrier, uint64_t ticket)
{
    struct sy_server *server = conn->server;
    struct sy_incoming *push = server->fragments->held[sy_local_index(server, carrier->fragment)].pushes;
    while (push != NULL && !(sy_incoming_is_held(push) && push->ticket == ticket)) {
        push = push->next;
    }
    const struct sy_conn *other = push != NULL ? sy_conn_of_member(server, push->member) : NULL;
    return other != NULL && other != conn && other->admission == push->admission && have_one_credential(conn, other) &&
                   push->codec == carrier->codec && push->has_tail == carrier->has_tail &&
                   push->facts.base_version == carrier->facts.base_version
               ? push
               : NULL;
}

static bool has_member(const struct sy_sum *sum, uint32_t member)
{
    uint32_t i = 0;
    while (i < sum->count && sum->summands[i].member != member) {
        i++;
    }
    return i < sum->count;
}

void sy_sums_on_complete(struct sy_conn *conn, const struct sy_transfer *transfer, struct sy_measured measured)
{
    struct sy_server *server = conn->server;
    struct sy_incoming *carrier = transfer->push, *pushes[DL_SUMMANDS_MAX];
    struct sy_sum sum = {.fragment = carrier->fragment};
    for (uint32_t i = 0; i < carrier->summed->count; i++) {
        const struct dl_summand *named = &carrier->summed->summands[i];
        struct sy_incoming *push =
            named->ticket == carrier->ticket ? carrier : find_summand(conn, carrier, named->ticket);
        if (push != NULL && !has_member(&sum, push->member)) {
            uint64_t held_ns = DL_MIN(named->held_ns, (uint64_t)(server->now_ns - push->begun_ns));
            pushes[sum.count] = push;
            sum.summands[sum.count++] = (struct sy_summand){push->member, push->round, (int64_t)held_ns};
        }
    }
    if (sum.count < carrier->summed->count) {
        sy_core_on_sum_lost(server->core, server->now_ns, &sum);
        tell(conn, transfer, DL_HOLD_DROPPED);
        return;
    }
    double own_norm = measured.norm;
    sy_sum_scale_squares(carrier->summed->spread, carrier->slice_squares);
    measured.norm = sy_incoming_norm(server, carrier);
    measured.spread = own_norm > 0 ? measured.norm / own_norm : 1;
    sy_direction_shorten(&carrier->direction, measured.spread);
    for (uint32_t i = 0; i < sum.count; i++) {
        if (pushes[i] != carrier) {
            sy_incoming_share(server, pushes[i], carrier);
        }
        if (carrier->intact) {
            sy_checkpoint_in_flight(server, pushes[i]);
        }
    }
    sy_core_on_sum_received(server->core, server->now_ns, &sum, carrier->intact, measured);
    tell(conn, transfer, DL_HOLD_RECEIVED);
}

bool sy_sums_are_overdue(const struct sy_conn *conn, int64_t now_ns)
{
    for (uint32_t i = 0; i < conn->transfer_count; i++) {
        const struct sy_incoming *push = conn->transfers[i].push;
        if (push != NULL && sy_incoming_is_held(push) &&
            now_ns - push->begun_ns > sy_core_outage_ns(conn->server->core, push->member)) {
            return true;
        }
    }
    return false;
}
