/* Tests the core of a site's relay (syncer/site/core/forwarder.h, cache.h) between a model of the syncer and of its
 * learners. A seed decides the order in which their messages travel. */
#include "common/hash/rng.h"
#include "common/mem.h"
#include "common/tensor/codec.h"
#include "common/wire/relay.h"
#include "syncer/site/core/forwarder.h"
#include "tests/unit/unit.h"

#define FRAGMENTS 2
#define LEARNERS 4
#define VERSIONS 14
#define KEPT 6 /* Deltas that the syncer keeps. */
#define CHUNK_HEAD (DL_WIRE_HEADER_BYTES + DL_WIRE_CHUNK_PREFIX_BYTES)

struct packet {
    STAILQ_ENTRY(packet) others;
    size_t size;
    uint8_t bytes[];
};
STAILQ_HEAD(pipe, packet);

struct learner {
    struct sy_forwarder *forwarder;
    struct pipe up, down;                       /* Between the relay and the syncer. */
    struct dl_wire_update announced[FRAGMENTS]; /* The syncer's side; version 0: none. */
    struct dl_wire_update receiving[FRAGMENTS]; /* The learner's side. */
    uint64_t received[FRAGMENTS], held[FRAGMENTS];
    struct dl_wire_welcome welcome;
    uint64_t last_sent_ns;
};

static struct world {
    size_t blocks;
    uint64_t epoch, version[FRAGMENTS];
    float *values[FRAGMENTS][VERSIONS + 1];
    uint8_t *deltas[FRAGMENTS][VERSIONS + 1];
    struct sy_cache cache;
    struct learner learners[LEARNERS];
    struct dl_rng rng;
    uint64_t whole_bytes, delta_bytes, peak_bytes; /* That crossed the link; that the cache held. */
    enum dl_rc failure;
    uint32_t features_asked;
} world;

static struct sy_gather gather = {.cache = &world.cache};
static struct dl_wire_message message;
static struct dl_err err;

static uint64_t whole_size(void)
{
    return dl_codec_bytes(DL_CODEC_NONE, world.blocks * DL_BLOCK);
}

static uint64_t delta_size(void)
{
    return dl_codec_bytes(DL_CODEC_INT4, world.blocks * DL_BLOCK);
}

static const uint8_t *data_of(const struct dl_wire_update *update)
{
    return update->base_version != 0 ? world.deltas[update->fragment][update->version]
                                     : (const uint8_t *)world.values[update->fragment][update->version];
}

static void put(struct pipe *pipe, struct sy_message_parts parts)
{
    struct packet *packet = malloc(sizeof *packet + parts.head_bytes + parts.rest_bytes);
    CU_ASSERT_PTR_NOT_NULL_FATAL(packet);
    packet->size = parts.head_bytes + parts.rest_bytes;
    memcpy(packet->bytes, parts.head, parts.head_bytes);
    if (parts.rest_bytes > 0) {
        memcpy(packet->bytes + parts.head_bytes, parts.rest, parts.rest_bytes);
    }
    STAILQ_INSERT_TAIL(pipe, packet, others);
}

static struct packet *take(struct pipe *pipe)
{
    struct packet *packet = STAILQ_FIRST(pipe);
    if (packet != NULL) {
        STAILQ_REMOVE_HEAD(pipe, others);
    }
    return packet;
}

static struct sy_message_parts encoded(void)
{
    static uint8_t bytes[DL_WIRE_CONTROL_PAYLOAD_MAX];
    size_t size = 0;
    CU_ASSERT_EQUAL_FATAL(dl_wire_encode(&message, bytes, sizeof bytes, &size, &err), DL_OK);
    return (struct sy_message_parts){.head = bytes, .head_bytes = size};
}

static void decode(const uint8_t *bytes, size_t size)
{
    const uint8_t *payload = bytes + DL_WIRE_HEADER_BYTES;
    size -= DL_WIRE_HEADER_BYTES;
    CU_ASSERT_EQUAL_FATAL(dl_wire_verify(bytes, payload, size, &err), DL_OK);
    CU_ASSERT_EQUAL_FATAL(dl_wire_decode((enum dl_wire_type)bytes[5], payload, size, &message, &err), DL_OK);
}

/* --- the learners: they check every byte against the syncer's --- */

static void on_chunk(struct learner *learner, struct sy_message_parts parts)
{
    uint64_t transfer, offset;
    const uint8_t *prefix = parts.head + DL_WIRE_HEADER_BYTES;
    dl_wire_chunk_prefix(prefix, &transfer, &offset);
    uint32_t p = (uint32_t)(transfer % FRAGMENTS);
    const struct dl_wire_update *update = &learner->receiving[p];
    CU_ASSERT_EQUAL(dl_wire_chunk_verify(parts.head, prefix, parts.rest, (uint32_t)parts.rest_bytes, &err), DL_OK);
    CU_ASSERT_FATAL(transfer == update->transfer && offset == learner->received[p]);
    CU_ASSERT(update->base_version != 0 || offset % DL_LEAF_BYTES == 0);
    learner->received[p] += parts.rest_bytes;
    if (learner->received[p] == update->bytes) {
        CU_ASSERT(memcmp(parts.rest, data_of(update) + offset, parts.rest_bytes) == 0);
        learner->held[p] = update->version;
    } else if (world.epoch == 1) { /* After a rollback only the last chunk, which completes the hash, is held back. */
        CU_ASSERT(memcmp(parts.rest, data_of(update) + offset, parts.rest_bytes) == 0);
    }
}

static void on_send(void *context, enum sy_toward toward, struct sy_message_parts parts)
{
    struct learner *learner = context;
    if (toward == SY_TOWARD_SYNCER) {
        put(&learner->up, parts);
        return;
    }
    if (parts.head[5] == DL_WIRE_CHUNK) {
        on_chunk(learner, parts);
        return;
    }
    decode(parts.head, parts.head_bytes);
    if (message.type == DL_WIRE_WELCOME) {
        learner->welcome = message.as.welcome;
        return;
    }
    const struct dl_wire_update *update = &message.as.update;
    CU_ASSERT_FATAL(message.type == DL_WIRE_UPDATE && update->relayed == 0);
    CU_ASSERT(update->base_version == 0 || update->base_version == learner->held[update->fragment]);
    CU_ASSERT((update->content_hash == 0) == (update->base_version != 0));
    CU_ASSERT((update->flags & DL_UPDATE_REBASE) != 0); /* The announcement's flags, not those of the supply. */
    learner->receiving[update->fragment] = *update;
    learner->received[update->fragment] = 0;
    learner->last_sent_ns = update->sent_ns;
}

/* --- the syncer --- */

static void commit(uint32_t p)
{
    uint64_t version = ++world.version[p];
    CU_ASSERT_FATAL(version <= VERSIONS);
    float *values = world.values[p][version];
    for (size_t i = 0; i < world.blocks * DL_BLOCK; i++) {
        values[i] = i % 3 == 0 ? 0 : (float)dl_rng_below(&world.rng, 2001) / 1000 - 1;
    }
    if (version > 1) {
        dl_codec_encode(DL_CODEC_INT4, values, world.blocks, world.deltas[p][version]);
        memcpy(values, world.values[p][version - 1], whole_size());
        dl_codec_decode_add(DL_CODEC_INT4, world.deltas[p][version], world.blocks, values);
    }
}

static struct dl_wire_update update_of(uint32_t p, uint64_t version, bool is_delta)
{
    return (struct dl_wire_update){.transfer = version * FRAGMENTS + p,
                                   .fragment = p,
                                   .version = version,
                                   .codec = is_delta ? DL_CODEC_INT4 : DL_CODEC_NONE,
                                   .bytes = is_delta ? delta_size() : whole_size(),
                                   .content_hash = is_delta ? dl_content_hash(world.deltas[p][version], delta_size())
                                                            : dl_content_hash(world.values[p][version], whole_size()),
                                   .flags = is_delta ? DL_UPDATE_QUANTIZED | DL_UPDATE_EXACT : 0,
                                   .base_version = is_delta ? version - 1 : 0};
}

static bool keeps_delta_on(uint32_t p, uint64_t base)
{
    return base > 0 && base < world.version[p] && base + KEPT >= world.version[p];
}

static bool announce(struct learner *learner, uint32_t p)
{
    uint64_t held = learner->held[p];
    if (learner->announced[p].version != 0 || held == world.version[p]) {
        return false;
    }
    bool is_delta = keeps_delta_on(p, held);
    message.type = DL_WIRE_UPDATE;
    message.as.update = learner->announced[p] = update_of(p, is_delta ? held + 1 : world.version[p], is_delta);
    message.as.update.flags |= DL_UPDATE_REBASE;
    message.as.update.relayed = DL_RELAYED_ANNOUNCED;
    message.as.update.sent_ns = 1;
    put(&learner->down, encoded());
    return true;
}

static void supply(struct learner *learner, struct dl_wire_held request)
{
    struct dl_wire_update update = learner->announced[request.fragment];
    CU_ASSERT_FATAL(update.version != 0);
    if (keeps_delta_on(request.fragment, request.version) && request.version < update.version) {
        update = update_of(request.fragment, request.version + 1, true);
    }
    message.type = DL_WIRE_UPDATE;
    message.as.update = update;
    message.as.update.relayed = DL_RELAYED_SUPPLIED;
    message.as.update.sent_ns = 2;
    put(&learner->down, encoded());
    uint64_t step = update.base_version != 0 ? 16 * dl_codec_block_bytes(DL_CODEC_INT4) : DL_LEAF_BYTES;
    CU_ASSERT(request.offset % step == 0);
    for (uint64_t offset = request.offset; offset < update.bytes; offset += step) {
        uint8_t head[CHUNK_HEAD];
        uint32_t bytes = (uint32_t)DL_MIN(step, update.bytes - offset);
        dl_wire_chunk_head(update.transfer, offset, data_of(&update) + offset, bytes, head);
        put(&learner->down, (struct sy_message_parts){head, data_of(&update) + offset, sizeof head, bytes});
    }
}

static void on_answer(struct learner *learner, const struct packet *packet)
{
    decode(packet->bytes, packet->size);
    if (message.type == DL_WIRE_HELLO) {
        world.features_asked = message.as.hello.features;
    } else if (message.as.held.relayed == DL_RELAYED_WANTS) {
        supply(learner, message.as.held);
    } else {
        uint32_t p = message.as.held.fragment;
        CU_ASSERT(message.as.held.relayed == DL_RELAYED_DONE && learner->held[p] == learner->announced[p].version);
        learner->announced[p].version = 0;
    }
}

/* --- the connections --- */

static void cut(struct learner *learner)
{
    sy_forwarder_free(dl_take(learner->forwarder));
    for (struct packet *packet; (packet = take(&learner->up)) != NULL || (packet = take(&learner->down)) != NULL;) {
        free(packet);
    }
    memset(learner->announced, 0, sizeof learner->announced);
}

static enum dl_rc from_syncer(struct learner *learner)
{
    struct sy_message_parts parts = encoded();
    return sy_forwarder_receive(learner->forwarder, SY_TOWARD_LEARNER, parts.head, parts.head_bytes, &err);
}

static void connect_with(struct learner *learner, uint32_t features)
{
    cut(learner);
    learner->forwarder = sy_forwarder_new(&gather, on_send, learner);
    message = (struct dl_wire_message){.type = DL_WIRE_WELCOME};
    struct dl_wire_welcome *welcome = &message.as.welcome;
    *welcome = (struct dl_wire_welcome){.epoch = world.epoch,
                                        .shards = 1,
                                        .fragments_total = FRAGMENTS,
                                        .heartbeat_ms = 1,
                                        .timeout_ms = 9,
                                        .fragment_count = FRAGMENTS,
                                        .features = features,
                                        .session = 7};
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        welcome->fragments[p] = (struct dl_wire_fragment){.fragment = p, .version = world.version[p]};
    }
    CU_ASSERT_EQUAL_FATAL(from_syncer(learner), DL_OK);
}

static void reconnect(struct learner *learner)
{
    connect_with(learner, DL_FEATURES_REQUIRED | DL_FEATURE_RELAY);
}

static void replace(struct learner *learner)
{
    memset(learner->held, 0, sizeof learner->held);
    reconnect(learner);
}

static enum dl_rc cross(struct learner *learner, const struct packet *packet)
{
    if (packet->bytes[5] == DL_WIRE_CHUNK) {
        size_t bytes = packet->size - CHUNK_HEAD;
        *(bytes % dl_codec_block_bytes(DL_CODEC_NONE) == 0 ? &world.whole_bytes : &world.delta_bytes) += bytes;
    }
    return sy_forwarder_receive(learner->forwarder, SY_TOWARD_LEARNER, packet->bytes, packet->size, &err);
}

enum move { ANNOUNCE, DOWN = ANNOUNCE + FRAGMENTS, UP, TURN, MOVES };

/* Returns whether anything happened. A forwarder that fails is replaced, as its learner reconnects. */
static bool step(struct learner *learner, uint32_t move)
{
    if (learner->forwarder == NULL) {
        return false;
    }
    if (move < DOWN) {
        return announce(learner, move);
    }
    DL_AUTO_FREE struct packet *packet = move == TURN ? NULL : take(move == UP ? &learner->up : &learner->down);
    enum dl_rc rc = packet != NULL ? DL_OK : DL_AGAIN;
    if (move == TURN) {
        rc = sy_forwarder_turn(learner->forwarder, true, &err);
    } else if (packet != NULL && move == UP) {
        on_answer(learner, packet);
    } else if (packet != NULL) {
        rc = cross(learner, packet);
    }
    world.peak_bytes = DL_MAX(world.peak_bytes, world.cache.bytes);
    if (rc != DL_OK && rc != DL_AGAIN) {
        world.failure = rc;
        reconnect(learner);
    }
    return rc != DL_AGAIN;
}

static void stir(uint32_t steps)
{
    while (steps-- > 0) {
        (void)step(&world.learners[dl_rng_below(&world.rng, LEARNERS)], (uint32_t)dl_rng_below(&world.rng, MOVES));
    }
}

/* Runs until nothing moves. By then every connected learner must hold the current model. */
static void settle(void)
{
    bool has_moved = true;
    for (uint32_t turns = 0; has_moved; turns++) {
        CU_ASSERT_FATAL(turns < 10000);
        stir(20);
        has_moved = false;
        for (uint32_t i = 0; i < 2 * LEARNERS * MOVES; i++) {
            has_moved |= step(&world.learners[i / MOVES % LEARNERS], i % MOVES);
        }
    }
    for (const struct learner *learner = world.learners; learner < world.learners + LEARNERS; learner++) {
        CU_ASSERT(learner->forwarder == NULL || memcmp(learner->held, world.version, sizeof world.version) == 0);
    }
}

static void commit_all(void)
{
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        commit(p);
    }
}

static void begin(uint64_t seed, size_t blocks)
{
    world = (struct world){.blocks = blocks, .epoch = 1, .cache.bytes_max = UINT64_MAX};
    dl_rng_init(&world.rng, seed, 0);
    for (uint32_t i = 0; i < FRAGMENTS * (VERSIONS + 1); i++) {
        world.values[i % FRAGMENTS][i / FRAGMENTS] = malloc(whole_size());
        world.deltas[i % FRAGMENTS][i / FRAGMENTS] = malloc(delta_size());
    }
    commit_all();
    for (struct learner *learner = world.learners; learner < world.learners + LEARNERS; learner++) {
        STAILQ_INIT(&learner->up);
        STAILQ_INIT(&learner->down);
        reconnect(learner);
    }
}

static void end(enum dl_rc failure)
{
    CU_ASSERT_EQUAL(world.failure, failure);
    for (uint32_t i = 0; i < LEARNERS; i++) {
        cut(&world.learners[i]);
    }
    sy_cache_release(&world.cache);
    for (uint32_t i = 0; i < FRAGMENTS * (VERSIONS + 1); i++) {
        free(world.values[i % FRAGMENTS][i / FRAGMENTS]);
        free(world.deltas[i % FRAGMENTS][i / FRAGMENTS]);
    }
}

/* --- cases --- */

static void test_each_update_crosses_once(void)
{
    for (uint64_t seed = 0; seed < 10; seed++) {
        begin(seed, 50);
        settle();
        while (world.version[0] < VERSIONS) {
            commit_all();
            settle();
        }
        CU_ASSERT_EQUAL(world.whole_bytes, FRAGMENTS * whole_size());
        CU_ASSERT_EQUAL(world.delta_bytes, (uint64_t)FRAGMENTS * (VERSIONS - 1) * delta_size());
        CU_ASSERT(world.peak_bytes <= 7 * FRAGMENTS * world.blocks * DL_BLOCK);
        end(DL_OK);
    }
}

static void test_a_replacement_joins_from_the_cache(void)
{
    begin(1, 1100); /* A version takes two chunks, and two steps to compute. */
    settle();
    commit_all();
    settle();
    CU_ASSERT(world.learners[0].last_sent_ns == 2 || world.learners[1].last_sent_ns == 2); /* The time of the supply. */
    uint64_t crossed = world.whole_bytes + world.delta_bytes;
    replace(&world.learners[0]);
    settle();
    CU_ASSERT_EQUAL(world.whole_bytes + world.delta_bytes, crossed);
    CU_ASSERT_EQUAL(world.learners[0].last_sent_ns, 0); /* It must not take the site's network for the long link. */
    end(DL_OK);
}

static void test_an_empty_site_catches_up_by_deltas_while_they_are_kept(void)
{
    for (uint32_t missed = KEPT; missed <= KEPT + 1; missed++) {
        begin(2, 50);
        settle();
        for (uint32_t i = 0; i < LEARNERS; i++) {
            cut(&world.learners[i]);
        }
        for (uint32_t i = 0; i < missed; i++) {
            commit_all();
        }
        replace(&world.learners[0]);
        replace(&world.learners[1]);
        settle();
        CU_ASSERT_EQUAL(world.whole_bytes, (missed == KEPT ? 1u : 2u) * FRAGMENTS * whole_size());
        CU_ASSERT_EQUAL(world.delta_bytes, (missed == KEPT ? missed : 0) * FRAGMENTS * delta_size());
        end(DL_OK);
    }
}

static void test_a_fetch_goes_on_where_a_lost_learner_left_it(void)
{
    begin(3, 200);
    struct learner *first = &world.learners[0];
    while (world.whole_bytes < whole_size() / 2) {
        for (uint32_t move = 0; move < MOVES; move++) {
            (void)step(first, move);
        }
    }
    for (uint32_t move = 0; move < 2 * MOVES; move++) {
        (void)step(&world.learners[1], move % MOVES);
    }
    cut(first);
    settle();
    CU_ASSERT_EQUAL(world.whole_bytes, FRAGMENTS * whole_size());
    end(DL_OK);
}

static void test_any_schedule_with_cuts_delivers_exact_versions(void)
{
    for (uint64_t seed = 0; seed < UNIT_SEEDS(60, 15); seed++) {
        begin(seed, 35);
        world.cache.bytes_max = seed % 2 == 0 ? dl_rng_below(&world.rng, 2 * whole_size()) : UINT64_MAX;
        while (world.version[0] < VERSIONS && world.version[1] < VERSIONS) {
            struct learner *learner = &world.learners[dl_rng_below(&world.rng, LEARNERS)];
            switch (dl_rng_below(&world.rng, 8)) {
            case 0: cut(learner); break;
            case 1: reconnect(learner); break;
            case 2: replace(learner); break;
            default: commit((uint32_t)dl_rng_below(&world.rng, FRAGMENTS)); break;
            }
            stir((uint32_t)dl_rng_below(&world.rng, 300));
        }
        settle();
        end(DL_OK);
    }
}

static void test_a_version_from_before_a_rollback_is_never_completed(void)
{
    begin(4, 50);
    commit_all();
    settle();
    world.epoch++;
    world.version[0] = world.version[1] = 1;
    commit_all(); /* The same version numbers, with other data. */
    commit_all();
    replace(&world.learners[0]);
    CU_ASSERT_EQUAL(sy_forwarder_turn(world.learners[1].forwarder, true, &err), DL_EGONE);
    for (uint32_t i = 1; i < LEARNERS; i++) {
        cut(&world.learners[i]);
    }
    settle();
    end(DL_ECORRUPT);
}

static void test_the_model_outlasts_a_restart_of_the_syncer(void)
{
    begin(5, 50);
    settle();
    world.epoch++;
    commit_all();
    for (uint32_t i = 0; i < LEARNERS; i++) {
        replace(&world.learners[i]);
    }
    settle();
    CU_ASSERT_EQUAL(world.whole_bytes, FRAGMENTS * whole_size());
    end(DL_OK);
}

static void test_a_small_cache_keeps_deltas_before_versions(void)
{
    begin(6, 50);
    world.cache.bytes_max = whole_size() + FRAGMENTS * delta_size();
    settle();
    for (uint32_t i = 0; i < 5; i++) {
        commit_all();
        settle();
        CU_ASSERT(world.cache.bytes <= world.cache.bytes_max);
    }
    CU_ASSERT_EQUAL(world.delta_bytes, 5 * FRAGMENTS * delta_size());
    end(DL_OK);
}

static void test_what_does_not_fit_passes_uncached(void)
{
    for (uint64_t deltas = 0; deltas <= FRAGMENTS; deltas += FRAGMENTS) {
        begin(6, 50);
        world.cache.bytes_max = deltas * delta_size(); /* Twice this is less than a version. */
        settle();
        commit_all();
        settle();
        CU_ASSERT_EQUAL(world.whole_bytes, (uint64_t)LEARNERS * FRAGMENTS * whole_size());
        CU_ASSERT_EQUAL(world.delta_bytes, (deltas > 0 ? 1u : LEARNERS) * FRAGMENTS * delta_size());
        CU_ASSERT(world.peak_bytes <= 2 * world.cache.bytes_max + 1);
        end(DL_OK);
    }
}

static void test_a_version_is_fetched_whole_if_its_deltas_do_not_fit(void)
{
    begin(9, 50);
    settle();
    for (uint32_t i = 0; i < LEARNERS; i++) {
        cut(&world.learners[i]);
    }
    world.cache.bytes_max = 0;
    commit_all();
    replace(&world.learners[0]);
    settle();
    CU_ASSERT(world.delta_bytes > 0 && world.whole_bytes == 2 * FRAGMENTS * whole_size());
    end(DL_OK);
}

/* Two restores from one checkpoint have the same epoch. */
static void test_a_delta_of_an_earlier_life_is_not_served(void)
{
    begin(10, 50);
    settle();
    commit_all();
    settle();
    world.version[0] = world.version[1] = 1;
    commit_all();
    for (struct learner *learner = world.learners; learner < world.learners + LEARNERS; learner++) {
        learner->held[0] = learner->held[1] = 1;
        reconnect(learner);
    }
    settle();
    CU_ASSERT_EQUAL(world.delta_bytes, 2 * FRAGMENTS * delta_size());
    end(DL_OK);
}

static void test_the_learner_sees_neither_the_feature_nor_the_session(void)
{
    begin(7, 50);
    struct learner *learner = &world.learners[0];
    CU_ASSERT(learner->welcome.features == DL_FEATURES_REQUIRED && learner->welcome.session == 0);
    CU_ASSERT(sy_forwarder_terms(learner->forwarder).session == 7 &&
              sy_forwarder_terms(learner->forwarder).timeout_ms == 9);
    static const uint32_t offered[][2] = {{0, DL_FEATURES_OF_RELAY},
                                          {DL_FEATURES | 1u << 30, DL_FEATURES | DL_FEATURES_OF_RELAY}};
    for (size_t i = 0; i < DL_COUNT_OF(offered); i++) {
        message.type = DL_WIRE_HELLO;
        message.as.hello = (struct dl_wire_hello){.uid = "u",
                                                  .job = "j",
                                                  .tensors = (const uint8_t *)"tensors",
                                                  .tensors_bytes = 7,
                                                  .features = offered[i][0]};
        struct sy_message_parts hello = encoded();
        CU_ASSERT_EQUAL(sy_forwarder_receive(learner->forwarder, SY_TOWARD_SYNCER, hello.head, hello.head_bytes, &err),
                        DL_OK);
        CU_ASSERT(step(learner, UP) && world.features_asked == offered[i][1]);
    }
    connect_with(learner, DL_FEATURES_REQUIRED); /* Behind another relay, updates arrive whole. */
    message.type = DL_WIRE_UPDATE;
    message.as.update = update_of(1, 1, false);
    message.as.update.flags = DL_UPDATE_REBASE;
    CU_ASSERT(from_syncer(learner) == DL_OK && learner->receiving[1].bytes == whole_size());
    end(DL_OK);
}

static void test_data_that_were_not_asked_for_or_damaged_end_the_forwarder(void)
{
    begin(8, 50);
    struct learner *learner = &world.learners[0];
    message.type = DL_WIRE_UPDATE;
    message.as.update = update_of(0, 1, false);
    message.as.update.relayed = DL_RELAYED_SUPPLIED;
    CU_ASSERT_EQUAL(from_syncer(learner), DL_EPROTO);
    reconnect(learner);
    static const uint32_t moves[] = {ANNOUNCE, DOWN, TURN, UP, DOWN};
    for (size_t i = 0; i < DL_COUNT_OF(moves); i++) {
        CU_ASSERT(step(learner, moves[i]));
    }
    STAILQ_FIRST(&learner->down)->bytes[CHUNK_HEAD] ^= 1;
    settle();
    end(DL_ECORRUPT);
}

UNIT_MAIN(
    "site_relay", {"each update crosses once", test_each_update_crosses_once},
    {"a replacement joins from the cache", test_a_replacement_joins_from_the_cache},
    {"an empty site catches up by deltas while they are kept",
     test_an_empty_site_catches_up_by_deltas_while_they_are_kept},
    {"a fetch goes on where a lost learner left it", test_a_fetch_goes_on_where_a_lost_learner_left_it},
    {"any schedule with cuts delivers exact versions", test_any_schedule_with_cuts_delivers_exact_versions},
    {"a version from before a rollback is never completed", test_a_version_from_before_a_rollback_is_never_completed},
    {"the model outlasts a restart of the syncer", test_the_model_outlasts_a_restart_of_the_syncer},
    {"a small cache keeps deltas before versions", test_a_small_cache_keeps_deltas_before_versions},
    {"what does not fit passes uncached", test_what_does_not_fit_passes_uncached},
    {"a version is fetched whole if its deltas do not fit", test_a_version_is_fetched_whole_if_its_deltas_do_not_fit},
    {"a delta of an earlier life is not served", test_a_delta_of_an_earlier_life_is_not_served},
    {"the learner sees neither the feature nor the session", test_the_learner_sees_neither_the_feature_nor_the_session},
    {"data that were not asked for or damaged end the forwarder",
     test_data_that_were_not_asked_for_or_damaged_end_the_forwarder})
