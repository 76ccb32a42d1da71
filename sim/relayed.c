/* sim_world, a syncer's side of a connection through a relay: announced updates, and held pushes with their sums. */
#include "common/mem.h"
#include "common/tensor/codec.h"
#include "sim/syncer.h"
#include "syncer/merge/sum.h"

/* --- updates --- */

bool sim_relayed_announce(struct sim_world *world, struct sim_conn *conn, struct dl_wire_update *update)
{
    if (!conn->announces || dl_wire_update_is_lossy(update) ||
        world->layout->fragments[update->fragment].padded_elements < DL_RELAY_ELEMENTS_MIN) {
        return false;
    }
    update->relayed = DL_RELAYED_ANNOUNCED;
    update->content_hash = conn->sending_content;
    conn->announced[conn->sending] = (struct sim_announced){.is_open = true, .update = *update};
    conn->sending = SIM_NONE;
    return true;
}

bool sim_relayed_is_settled(const struct sim_conn *conn)
{
    bool is_settled = true;
    for (uint32_t i = 0; i < SIM_FRAGMENTS_MAX; i++) {
        is_settled &= !conn->announced[i].is_open;
    }
    return is_settled;
}

/* The delta that the relay has asked for, if it is kept. Otherwise the announced data. */
static struct dl_wire_update choose_supply(struct sim_world *world, struct sim_conn *conn, uint32_t local)
{
    const struct sim_syncer *syncer = &world->syncers[conn->shard];
    struct dl_wire_update supply = conn->announced[local].update;
    uint64_t base = conn->announced[local].request.version;
    const struct sim_durable *delta = &syncer->deltas[local][(base + 1) % SY_STREAM_KEPT_MAX];
    bool can_follow = (world->config.lacks & DL_FEATURE_TAILS) == 0 ||
                      !dl_fragment_has_buffers(&world->layout->fragments[supply.fragment]);
    if (can_follow && base != 0 && delta->version == base + 1 && delta->codec != DL_CODEC_NONE &&
        delta->version + sy_core_deltas_kept(syncer->core, supply.fragment) > syncer->current[local].version) {
        supply.transfer = ++conn->transfers;
        supply.version = delta->version;
        supply.base_version = base;
        supply.codec = (uint8_t)delta->codec;
        const struct dl_packing packing = dl_packing_of_delta(&world->layout->fragments[supply.fragment], delta->codec);
        supply.bytes = dl_packing_bytes(packing);
        supply.tail_blocks = (uint32_t)(packing.tail / DL_BLOCK);
        supply.content_hash = delta->content;
        supply.flags = DL_UPDATE_QUANTIZED | DL_UPDATE_EXACT;
    }
    supply.relayed = DL_RELAYED_SUPPLIED;
    supply.sent_ns = (uint64_t)world->now_ns;
    return supply;
}

bool sim_relayed_begin_supply(struct sim_world *world, uint32_t c)
{
    struct sim_conn *conn = world->conns[c];
    struct sim_announced *next = NULL;
    for (struct sim_announced *at = conn->announced; conn->announces && at < conn->announced + SIM_FRAGMENTS_MAX;
         at++) {
        next = at->is_asked && (next == NULL || at->update.transfer < next->update.transfer) ? at : next;
    }
    if (next == NULL) {
        return false;
    }
    next->is_asked = false;
    next->was_supplied = true;
    conn->sending = (uint32_t)(next - conn->announced);
    const struct dl_wire_update supply = choose_supply(world, conn, conn->sending);
    conn->sending_transfer = supply.transfer;
    conn->sending_codec = (enum dl_codec)supply.codec;
    conn->sending_content = supply.content_hash;
    conn->sending_offset = next->request.offset;
    conn->sending_bytes = supply.bytes;
    conn->sending_copy = conn->sending_base_copy = 0;
    sy_core_on_download(world->syncers[conn->shard].core, conn->member, SY_DOWNLOAD_SUPPLIED);
    world->scratch.type = DL_WIRE_UPDATE;
    world->scratch.as.update = supply;
    sim_conn_down(world, c, sim_packet_encode(world, &world->scratch));
    return true;
}

static void on_answer(struct sim_world *world, uint32_t c, const struct dl_wire_held *answer)
{
    struct sim_conn *conn = world->conns[c];
    struct sy_core *core = world->syncers[conn->shard].core;
    uint32_t local = sim_local_of(world, answer->fragment);
    struct sim_announced *announced = &conn->announced[local];
    if (!announced->is_open || announced->is_asked || conn->sending == local) {
        sim_fail(world, "a relay answers out of turn about fragment %u", answer->fragment);
    }
    announced->request = *answer;
    announced->is_open = announced->is_asked = answer->relayed == DL_RELAYED_WANTS;
    if (answer->relayed == DL_RELAYED_DONE) {
        world->counts.cache_hits += !announced->was_supplied;
        sy_core_on_progress(core, world->now_ns, conn->member, answer->fragment);
        sy_core_on_download(core, conn->member,
                            answer->lacks_memory != 0 ? SY_DOWNLOAD_RELAYED_SHORT_OF_MEMORY : SY_DOWNLOAD_RELAYED);
    }
    sim_transmit_soon(world, c);
}

/* --- pushes --- */

static uint64_t ticket_of(uint32_t c, const struct sim_incoming *incoming)
{
    return (uint64_t)c << 32 | incoming->push.transfer;
}

static uint32_t conn_of_ticket(uint64_t ticket)
{
    return (uint32_t)(ticket >> 32);
}

/* NULL: the push is no longer awaited. */
static struct sim_incoming *find(struct sim_world *world, uint64_t ticket)
{
    struct sim_conn *conn = world->conns[conn_of_ticket(ticket)];
    for (struct sim_incoming *at = conn->incoming; at < conn->incoming + DL_COUNT_OF(conn->incoming); at++) {
        if (at->used && at->kept && ticket_of(conn_of_ticket(ticket), at) == ticket) {
            return at;
        }
    }
    return NULL;
}

static void tell(struct sim_world *world, uint32_t c, const struct sim_incoming *incoming, uint8_t state)
{
    world->scratch.type = DL_WIRE_HOLD;
    world->scratch.as.hold = (struct dl_wire_hold){
        .fragment = incoming->push.fragment,
        .transfer = incoming->push.transfer,
        .ticket = ticket_of(c, incoming),
        .state = state,
        .weight = incoming->kept ? sy_sum_weight(&world->config.spec->sync, &incoming->push.facts) : 0};
    sim_transmit(world, c, &world->scratch);
}

void sim_relayed_answer_push(struct sim_world *world, uint32_t c, struct sim_incoming *incoming)
{
    const struct sim_conn *conn = world->conns[c];
    if (incoming->push.is_held != 0) {
        bool may_sum = incoming->kept && sy_core_may_sum(world->syncers[conn->shard].core, conn->member);
        tell(world, c, incoming, !incoming->kept ? DL_HOLD_DROPPED : may_sum ? DL_HOLD_AWAITED : DL_HOLD_ALONE);
    }
}

static void on_withdrawn(struct sim_world *world, const struct sim_conn *conn, uint64_t ticket)
{
    const struct sim_incoming *incoming = find(world, ticket);
    if (incoming != NULL) {
        const struct sy_sum lost = {
            incoming->push.fragment, 1, {{.member = conn->member, .round = incoming->push.round}}};
        sy_core_on_sum_lost(world->syncers[conn->shard].core, world->now_ns, &lost);
    }
}

static void begin_sum(struct sim_world *world, uint32_t c, const struct dl_wire_sum *sum)
{
    uint32_t count = sum->summands_bytes / DL_SUMMAND_BYTES;
    struct sim_incoming *carrier = NULL;
    for (uint32_t i = 0; i < count && carrier == NULL; i++) {
        uint64_t ticket = dl_summand_get(sum->summands, i).ticket;
        carrier = conn_of_ticket(ticket) == c ? find(world, ticket) : NULL;
    }
    if (carrier == NULL) {
        return;
    }
    free(carrier->summands);
    carrier->summands = calloc(count, sizeof *carrier->summands);
    if (carrier->summands == NULL ||
        !sy_sum_is_possible(sum->spread, world->layout->fragments[sum->fragment].slice_count, count)) {
        sim_fail(world, "fragment %u: a sum has an impossible spread, or there is no memory", sum->fragment);
        return;
    }
    carrier->summand_count = count;
    for (uint32_t i = 0; i < count; i++) {
        carrier->summands[i] = dl_summand_get(sum->summands, i);
    }
}

void sim_relayed_on_sum(struct sim_world *world, uint32_t c, struct sim_incoming *carrier, double norm)
{
    struct sim_syncer *syncer = &world->syncers[world->conns[c]->shard];
    struct sim_incoming *pushes[DL_SUMMANDS_MAX];
    struct sy_sum sum = {.fragment = carrier->push.fragment};
    for (const struct dl_summand *at = carrier->summands; at < carrier->summands + carrier->summand_count; at++) {
        struct sim_incoming *one = at->ticket == ticket_of(c, carrier) ? carrier : find(world, at->ticket);
        if (one == NULL) {
            continue;
        }
        if (one->push.fragment != sum.fragment || one->push.codec != carrier->push.codec ||
            one->push.facts.base_version != carrier->push.facts.base_version) {
            sim_fail(world, "fragment %u: a relay has added up pushes that do not match", sum.fragment);
            return;
        }
        pushes[sum.count] = one;
        sum.summands[sum.count++] = (struct sy_summand){world->conns[conn_of_ticket(at->ticket)]->member,
                                                        one->push.round, (int64_t)at->held_ns};
    }
    if (sum.count < carrier->summand_count) {
        sy_core_on_sum_lost(syncer->core, world->now_ns, &sum);
        tell(world, c, carrier, DL_HOLD_DROPPED);
        return;
    }
    for (uint32_t i = 0; i < sum.count; i++) {
        struct sim_held *held =
            *sim_held_find(syncer, sim_local_of(world, sum.fragment), sum.summands[i].round, sum.summands[i].member);
        pushes[i]->used = false;
        if (held != NULL) {
            held->complete = true;
        }
    }
    world->counts.sums += sum.count > 1;
    sy_core_on_sum_received(syncer->core, world->now_ns, &sum, carrier->intact,
                            (struct sy_measured){.norm = norm, .spread = 1});
    tell(world, c, carrier, DL_HOLD_RECEIVED);
}

bool sim_relayed_on_message(struct sim_world *world, uint32_t c, const struct dl_wire_message *message)
{
    if (message->type == DL_WIRE_HELD && message->as.held.relayed != 0) {
        on_answer(world, c, &message->as.held);
    } else if (message->type == DL_WIRE_HOLD) {
        on_withdrawn(world, world->conns[c], message->as.hold.ticket);
    } else if (message->type == DL_WIRE_SUM) {
        begin_sum(world, c, &message->as.sum);
    } else {
        return false;
    }
    return true;
}
