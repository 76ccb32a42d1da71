/* sim_world, what a syncer sends: control messages, and the newest version of each fragment that a connection lacks. */
#include <stdlib.h>
#include <string.h>

#include "common/array.h"
#include "common/mem.h"
#include "common/tensor/codec.h"
#include "sim/state.h"

#define SHARED_LINK_BLOCKS 64

void sim_transmit_soon(struct sim_world *world, uint32_t c)
{
    struct sim_conn *conn = world->conns[c];
    if (!conn->pumping && conn->syncer_open) {
        conn->pumping = true;
        sim_at(world, world->now_ns, SIM_SYNCER_PUMP, c, 0, conn->epoch, NULL);
    }
}

void sim_transmit(struct sim_world *world, uint32_t c, const struct dl_wire_message *message)
{
    struct sim_conn *conn = world->conns[c];
    struct sim_packet *packet = conn->syncer_open ? sim_packet_encode(world, message) : NULL;
    if (packet == NULL) {
        return;
    }
    if (!dl_array_reserve(conn->queue, conn->queue_capacity, conn->queue_count + 1)) {
        free(packet);
        sim_fail(world, "no memory for a queue");
        return;
    }
    conn->queue[conn->queue_count++] = packet;
    sim_transmit_soon(world, c);
}

static void take_delta(struct sim_world *world, struct sim_conn *conn, uint32_t local, struct dl_wire_update *update)
{
    const struct sim_syncer *syncer = &world->syncers[conn->shard];
    const struct sim_durable *delta = &syncer->deltas[local][update->version % SY_STREAM_KEPT_MAX];
    if (delta->version != update->version || delta->codec == DL_CODEC_NONE ||
        delta->version + sy_core_deltas_kept(syncer->core, update->fragment) <= syncer->current[local].version) {
        sim_fail(world, "fragment %u: the delta of version %llu is not kept", update->fragment,
                 (unsigned long long)update->version);
    }
    update->round = delta->round;
    update->codec = (uint8_t)delta->codec;
    conn->sending_version = delta->version;
    conn->sending_content = delta->content;
}

static void begin_update(struct sim_world *world, uint32_t c, uint32_t local)
{
    struct sim_conn *conn = world->conns[c];
    const struct sim_durable *version = &world->syncers[conn->shard].current[local];
    uint32_t fragment = conn->shard + local * world->config.spec->syncer.shards;
    enum dl_codec codec = dl_sync_version_codec(&world->config.spec->sync);
    conn->wanted[local] = false;
    conn->sending = conn->last_sent = local;
    conn->sending_version = version->version;
    conn->sending_content = version->content;
    conn->sending_offset = 0;
    struct dl_wire_message *message = &world->scratch;
    message->type = DL_WIRE_UPDATE;
    message->as.update = (struct dl_wire_update){.transfer = ++conn->transfers,
                                                 .fragment = fragment,
                                                 .version = version->version,
                                                 .round = version->round,
                                                 .codec = (uint8_t)codec,
                                                 .content_hash = version->content};
    struct dl_wire_update *update = &message->as.update;
    struct sim_mirror *mirror = &world->learners[conn->learner].mirrors[fragment];
    uint64_t mirrored = mirror->epoch == conn->epoch ? mirror->version : 0;
    if (!sy_core_plan_update(world->syncers[conn->shard].core, world->now_ns, conn->member, mirrored, update)) {
        conn->sending = SIM_NONE;
        return;
    }
    if ((update->flags & DL_UPDATE_EXACT) != 0) {
        take_delta(world, conn, local, update);
    }
    conn->sending_codec = (enum dl_codec)update->codec;
    conn->sending_bytes = update->bytes =
        dl_packing_bytes(dl_wire_update_packing(update, world->layout->fragments[fragment].padded_elements));
    conn->sending_base_copy = update->base_version != 0 && dl_wire_update_is_lossy(update) ? mirror->copy : 0;
    conn->sending_copy = dl_wire_update_is_lossy(update) ? (uint64_t)c << 32 | conn->transfers : 0;
    *mirror = (struct sim_mirror){conn->epoch, conn->sending_copy != 0 ? update->version : 0, conn->sending_copy};
    conn->sending_transfer = update->transfer;
    if (!sim_relayed_announce(world, conn, update)) {
        sy_core_on_download(world->syncers[conn->shard].core, conn->member, SY_DOWNLOAD_SENT);
    }
    sim_conn_down(world, c, sim_packet_encode(world, message));
}

static void send_chunk(struct sim_world *world, uint32_t c)
{
    struct sim_conn *conn = world->conns[c];
    struct sim_packet *packet = calloc(1, sizeof *packet);
    if (packet == NULL) {
        sim_fail(world, "no memory for a packet");
        return;
    }
    /* TCP interleaves the connections of a shared link, for which small chunks stand. */
    uint64_t small = conn->sending_codec <= DL_CODEC_BF16
                         ? DL_LEAF_BYTES
                         : SHARED_LINK_BLOCKS * dl_codec_block_bytes(conn->sending_codec);
    uint64_t most = world->learners[conn->learner].site != NULL ? small : dl_wire_chunk_data_bytes(conn->sending_codec);
    sy_core_on_progress(world->syncers[conn->shard].core, world->now_ns, conn->member,
                        conn->shard + conn->sending * world->config.spec->syncer.shards);
    packet->copy = conn->sending_copy;
    packet->base_copy = conn->sending_base_copy;
    packet->chunk = true;
    packet->transfer = conn->sending_transfer;
    packet->offset = conn->sending_offset;
    packet->chunk_bytes = (uint32_t)DL_MIN(most, conn->sending_bytes - conn->sending_offset);
    packet->content = conn->sending_content;
    packet->intact = !sim_chance(world, world->faults.damage_share / 4);
    world->counts.damaged += packet->intact ? 0 : 1;
    conn->sending_offset += packet->chunk_bytes;
    if (conn->sending_offset == conn->sending_bytes) {
        conn->sending = SIM_NONE;
    }
    sim_conn_down(world, c, packet);
}

/* One message: control messages pass between chunks, STOP comes after everything else. */
void sim_syncer_pump(struct sim_world *world, uint32_t c)
{
    struct sim_conn *conn = world->conns[c];
    conn->pumping = false;
    if (!conn->syncer_open) {
        return;
    }
    int64_t next_ns = world->now_ns + 1;
    uint32_t wanted = SIM_NONE;
    uint32_t fragments = world->syncers[conn->shard].fragments;
    for (uint32_t k = 1; k <= fragments && wanted == SIM_NONE; k++) { /* In turn: on a slow link none is starved. */
        uint32_t i = (conn->last_sent + k) % fragments;
        wanted = conn->wanted[i] && !conn->announced[i].is_open ? i : SIM_NONE;
    }
    if (conn->queue_count > 0) {
        sim_conn_down(world, c, conn->queue[0]);
        conn->queue_count--;
        memmove(conn->queue, conn->queue + 1, conn->queue_count * sizeof(struct sim_packet *));
    } else if (conn->sending != SIM_NONE) {
        send_chunk(world, c);
        next_ns = world->now_ns + sim_chunk_ns(world, conn, false);
    } else if (wanted != SIM_NONE) {
        begin_update(world, c, wanted);
    } else if (sim_relayed_begin_supply(world, c)) {
        /* Its chunks follow. */
    } else if (conn->has_farewell && sim_relayed_is_settled(conn)) {
        conn->has_farewell = false;
        world->scratch.type = DL_WIRE_STOP;
        world->scratch.as.stop = conn->farewell;
        sim_conn_down(world, c, sim_packet_encode(world, &world->scratch));
    } else {
        return;
    }
    conn->pumping = true;
    sim_at(world, next_ns, SIM_SYNCER_PUMP, c, 0, conn->epoch, NULL);
}
