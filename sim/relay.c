/* sim_world, a site's relay: the shell of its sy_forwarders. The site's own network takes no time.
 *
 * Simulated chunks have no data, but the relay computes with them. So they get data here that decode to zeros. A delta
 * has its version's content in its first block, under a scale of zero, which shows a learner that got the wrong one. */
#include <string.h>

#include "common/mem.h"
#include "sim/state.h"
#include "syncer/site/core/forwarder.h"

#define HEAD_BYTES (DL_WIRE_HEADER_BYTES + DL_WIRE_CHUNK_PREFIX_BYTES)
#define CONTENT_AT 8 /* Behind the scale of any codec. */
#define TICK_NS (SIM_SECOND / 4)

struct sim_relayed {
    LIST_ENTRY(sim_relayed) others;
    struct sim_world *world;
    uint32_t conn;
    struct sy_gather *gather;
    struct sy_forwarder *forwarder;
    bool is_closing;
    int64_t reads_ns, room_ns;        /* When the last chunk that passed has left, and the last of any kind. */
    const struct sim_packet *passing; /* The one that the forwarder is being given. */
    struct dl_wire_update supply, announced[SIM_FRAGMENTS_MAX]; /* As the syncer has sent them. */
};

struct sim_relay {
    LIST_HEAD(sim_relayed_list, sim_relayed) conns;
    struct sy_cache caches[SIM_SHARDS_MAX];
    struct sy_gather gathers[SIM_SHARDS_MAX];
};

static uint8_t chunk[HEAD_BYTES + DL_WIRE_CHUNK_DATA_MAX]; /* Zeros, but for its head and a content. */

static struct sim_site *site_of(const struct sim_relayed *relayed)
{
    return relayed->world->learners[relayed->world->conns[relayed->conn]->learner].site;
}

static void turn_at(struct sim_world *world, struct sim_site *site, int64_t at_ns)
{
    if (at_ns < site->turn_ns) {
        site->turn_ns = at_ns;
        sim_at(world, at_ns, SIM_RELAY_TURN, (uint32_t)(site - world->sites), 0, 0, NULL);
    }
}

static enum dl_wire_type type_of(const uint8_t *message)
{
    struct dl_wire_header header = {0};
    struct dl_err ignored;
    (void)!dl_wire_header_decode(message, &header, &ignored);
    return header.type;
}

/* --- from messages to packets --- */

static void describe_chunk(struct sim_relayed *relayed, enum sy_toward toward, struct sy_message_parts message,
                           struct sim_packet *packet)
{
    *packet = message.head == chunk ? *relayed->passing : (struct sim_packet){.chunk = true, .intact = true};
    packet->chunk_bytes = (uint32_t)(message.head_bytes + message.rest_bytes - HEAD_BYTES);
    dl_wire_chunk_prefix(message.head + DL_WIRE_HEADER_BYTES, &packet->transfer, &packet->offset);
    for (uint32_t p = 0; toward == SY_TOWARD_LEARNER && message.rest != NULL && p < SIM_FRAGMENTS_MAX; p++) {
        const struct dl_wire_update *update = &relayed->announced[p];
        if (update->transfer != packet->transfer) {
            continue;
        }
        packet->content = update->content_hash;
        if (update->base_version != 0 && packet->offset == 0 &&
            dl_le_get(message.rest + CONTENT_AT, 8) != packet->content) {
            sim_fail(relayed->world, "fragment %u: a relay serves another delta than was announced", p);
        }
    }
}

static struct sim_packet *packet_of(struct sim_relayed *relayed, enum sy_toward toward, struct sy_message_parts message)
{
    struct sim_world *world = relayed->world;
    enum dl_wire_type type = type_of(message.head);
    size_t size = type == DL_WIRE_CHUNK ? 0 : message.head_bytes;
    struct sim_packet *packet = calloc(1, sizeof *packet + size);
    if (packet == NULL) {
        sim_fail(world, "no memory for a packet");
        return NULL;
    }
    packet->size = size;
    memcpy(packet->bytes, message.head, size);
    if (type == DL_WIRE_CHUNK) {
        describe_chunk(relayed, toward, message, packet);
    } else if (type == DL_WIRE_UPDATE && sim_packet_decode(world, packet) != NULL) {
        struct dl_wire_update *update = &world->scratch.as.update;
        if (update->base_version == 0 && update->transfer == relayed->announced[update->fragment].transfer) {
            update->content_hash = relayed->announced[update->fragment].content_hash;
            free(packet);
            return sim_packet_encode(world, &world->scratch);
        }
    }
    return packet;
}

static void send_message(void *context, enum sy_toward toward, struct sy_message_parts message)
{
    struct sim_relayed *relayed = context;
    struct sim_world *world = relayed->world;
    struct sim_packet *packet = packet_of(relayed, toward, message);
    if (packet != NULL && toward == SY_TOWARD_LEARNER) {
        packet->number = ++world->conns[relayed->conn]->down_sent;
        sim_at(world, world->now_ns, SIM_DOWN, relayed->conn, 0, 0, packet);
    } else if (packet != NULL) {
        bool is_chunk = packet->chunk;
        int64_t out_ns = sim_conn_cross(world, relayed->conn, packet);
        relayed->room_ns = is_chunk ? out_ns : relayed->room_ns;
        relayed->reads_ns = message.head == chunk ? out_ns : relayed->reads_ns;
    }
}

/* --- from packets to messages --- */

static uint64_t hash_of_zeros(uint64_t bytes)
{
    static const uint8_t zeros[DL_LEAF_BYTES];
    struct dl_content content;
    dl_content_begin(&content);
    while (content.bytes < bytes) {
        dl_content_add(&content, zeros, DL_MIN(sizeof zeros, bytes - content.bytes));
    }
    return dl_content_result(&content);
}

static enum dl_rc take_update(struct sim_relayed *relayed, struct dl_err *err)
{
    struct dl_wire_update *update = &relayed->world->scratch.as.update;
    *(update->relayed == DL_RELAYED_ANNOUNCED ? &relayed->announced[update->fragment] : &relayed->supply) = *update;
    if (update->relayed != 0 && update->base_version == 0) {
        update->content_hash = hash_of_zeros(update->bytes);
    }
    DL_AUTO_FREE struct sim_packet *packet = sim_packet_encode(relayed->world, &relayed->world->scratch);
    return packet != NULL
               ? sy_forwarder_receive(relayed->forwarder, SY_TOWARD_LEARNER, packet->bytes, packet->size, err)
               : DL_OK;
}

static enum dl_rc take(struct sim_relayed *relayed, enum sy_toward toward, const struct sim_packet *packet,
                       struct dl_err *err)
{
    if (!packet->chunk) {
        return type_of(packet->bytes) == DL_WIRE_UPDATE && sim_packet_decode(relayed->world, packet) != NULL
                   ? take_update(relayed, err)
                   : sy_forwarder_receive(relayed->forwarder, toward, packet->bytes, packet->size, err);
    }
    bool begins_delta = toward == SY_TOWARD_LEARNER && relayed->supply.base_version != 0 && packet->offset == 0;
    dl_le_put(chunk + HEAD_BYTES + CONTENT_AT, begins_delta ? packet->content : 0, 8);
    chunk[HEAD_BYTES] = 0;
    dl_wire_chunk_head(packet->transfer, packet->offset, chunk + HEAD_BYTES, packet->chunk_bytes, chunk);
    chunk[HEAD_BYTES] = !packet->intact;
    relayed->passing = packet;
    return sy_forwarder_receive(relayed->forwarder, toward, chunk, HEAD_BYTES + packet->chunk_bytes, err);
}

/* --- events --- */

static void fail(struct sim_relayed *relayed, const struct dl_err *err, bool is_damaged)
{
    if (err->rc != DL_EGONE && !is_damaged) {
        sim_fail(relayed->world, "relay: %s", err->text);
    }
    sim_conn_reset(relayed->world, relayed->conn);
}

/* Returns whether anything has happened. */
static bool turn(struct sim_relayed *relayed)
{
    struct sim_world *world = relayed->world;
    struct dl_err err;
    bool has_room = world->now_ns >= relayed->room_ns;
    relayed->gather->now_ns = world->now_ns;
    enum dl_rc rc = sy_forwarder_turn(relayed->forwarder, true, &err);
    rc = rc == DL_AGAIN ? sy_forwarder_turn_up(relayed->forwarder, has_room, &err) : rc;
    if (rc != DL_OK && rc != DL_AGAIN) {
        fail(relayed, &err, false);
    } else if (relayed->is_closing &&
               (!sy_forwarder_is_parting(relayed->forwarder) || !world->conns[relayed->conn]->syncer_open)) {
        sim_conn_reset(world, relayed->conn);
    } else if (!has_room) {
        turn_at(world, site_of(relayed), relayed->room_ns);
    }
    return rc != DL_AGAIN;
}

static void turn_all(struct sim_relay *relay)
{
    /* A turn that sends nothing may still make a sum for an earlier connection, so two idle passes end this. */
    for (int idle = 0; relay != NULL && idle < 2; idle++) {
        for (struct sim_relayed *at = LIST_FIRST(&relay->conns), *next; at != NULL; at = next) {
            next = LIST_NEXT(at, others);
            idle = turn(at) ? -1 : idle;
        }
    }
}

void sim_relay_turn(struct sim_world *world, uint32_t index)
{
    struct sim_site *site = &world->sites[index];
    if (world->now_ns >= site->turn_ns) {
        site->turn_ns = INT64_MAX;
        turn_all(site->relay);
        turn_at(world, site, world->now_ns + TICK_NS);
    }
}

void sim_relay_packet(struct sim_world *world, uint32_t c, bool up, const struct sim_packet *packet)
{
    struct sim_relayed *relayed = world->conns[c]->relayed;
    struct dl_err err;
    if (relayed == NULL || (up && sy_forwarder_is_parting(relayed->forwarder))) {
        return;
    }
    struct sim_relay *relay = site_of(relayed)->relay;
    relayed->gather->now_ns = world->now_ns;
    if (take(relayed, up ? SY_TOWARD_SYNCER : SY_TOWARD_LEARNER, packet, &err) != DL_OK) {
        fail(relayed, &err, packet->chunk && !packet->intact);
    }
    turn_all(relay);
}

int64_t sim_relay_reads_ns(const struct sim_conn *conn)
{
    return conn->relayed->reads_ns;
}

/* --- life --- */

void sim_relay_open(struct sim_world *world, uint32_t c)
{
    struct sim_conn *conn = world->conns[c];
    const struct sim_site *site = world->learners[conn->learner].site;
    if (site == NULL || site->relay == NULL) {
        return;
    }
    struct sy_gather *gather = &site->relay->gathers[conn->shard];
    struct sim_relayed *relayed = malloc(sizeof *relayed);
    struct sy_forwarder *forwarder = relayed != NULL ? sy_forwarder_new(gather, send_message, relayed) : NULL;
    if (forwarder == NULL) {
        free(relayed);
        sim_fail(world, "no memory for a relay's connection");
        return;
    }
    *relayed = (struct sim_relayed){.world = world, .conn = c, .gather = gather, .forwarder = forwarder};
    LIST_INSERT_HEAD(&site->relay->conns, relayed, others);
    conn->relayed = relayed;
    conn->has_relay = true;
}

void sim_relay_close(struct sim_conn *conn)
{
    if (conn->relayed != NULL) {
        LIST_REMOVE(conn->relayed, others);
        sy_forwarder_free(conn->relayed->forwarder);
        free(dl_take(conn->relayed));
    }
}

bool sim_relay_lingers(struct sim_conn *conn)
{
    if (conn->relayed != NULL && sy_forwarder_is_parting(conn->relayed->forwarder)) {
        conn->relayed->is_closing = true;
        return true;
    }
    sim_relay_close(conn);
    return false;
}

void sim_relay_free(struct sim_relay *relay)
{
    for (uint32_t s = 0; relay != NULL && s < SIM_SHARDS_MAX; s++) {
        sy_gather_release(&relay->gathers[s]);
        sy_cache_release(&relay->caches[s]);
    }
    free(relay);
}

void sim_world_set_relay(struct sim_world *world, uint32_t index, bool is_up)
{
    struct sim_site *site = &world->sites[index];
    if (is_up == (site->relay != NULL)) {
        return;
    }
    for (uint32_t c = 0; c < world->conn_count; c++) {
        const struct sim_conn *conn = world->conns[c];
        if (world->learners[conn->learner].site == site && (conn->link_open || conn->relayed != NULL)) {
            sim_conn_reset(world, c);
            sim_stages_begin(world, conn->learner, SIM_MOVE);
        }
    }
    sim_relay_free(site->relay);
    site->relay = is_up ? calloc(1, sizeof *site->relay) : NULL;
    for (uint32_t s = 0; site->relay != NULL && s < SIM_SHARDS_MAX; s++) {
        site->relay->gathers[s].cache = &site->relay->caches[s];
        site->relay->gathers[s].relay = ++world->nonces;
    }
    sim_world_set_relay_memory(world, index, site->memory);
}

void sim_world_set_relay_memory(struct sim_world *world, uint32_t index, uint64_t bytes)
{
    struct sim_site *site = &world->sites[index];
    site->memory = bytes;
    for (uint32_t s = 0; site->relay != NULL && s < SIM_SHARDS_MAX; s++) {
        site->relay->caches[s].bytes_max = bytes;
    }
}

void sim_world_set_site_link(struct sim_world *world, uint32_t site, double bytes_per_second)
{
    world->sites[site].up.bytes_per_second = world->sites[site].down.bytes_per_second = bytes_per_second;
}

const char *sim_site_name(uint32_t site)
{
    return site == 0 ? "east" : "west";
}
