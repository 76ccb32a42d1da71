/* The core of a site's relay between learners and a syncer that may both send anything. The input is a schedule of
 * messages with valid checksums and nearly plausible fields, some of which are then garbled. Whatever comes, the relay
 * keeps to its memory, comes to rest, and frees everything. */
#include "common/tensor/codec.h"
#include "syncer/site/core/forwarder.h"
#include "tests/fuzz/fuzz.h"

#define LEARNERS 3
#define FRAGMENTS 2
#define ELEMENTS DL_SUM_ELEMENTS_MIN
#define HEAD_BYTES (DL_WIRE_HEADER_BYTES + DL_WIRE_CHUNK_PREFIX_BYTES)
#define TURNS_MAX 1000

static const struct dl_tensor tensors[FRAGMENTS] = {{.name = "a", .rank = 2, .shape = {ELEMENTS / DL_BLOCK, DL_BLOCK}},
                                                    {.name = "b", .rank = 1, .shape = {ELEMENTS}}};
static struct sy_cache cache;
static struct sy_gather gather;
static struct sy_forwarder *forwarders[LEARNERS];
static struct dl_wire_message message;
static struct dl_err err;
static uint8_t bytes[HEAD_BYTES + 4 * ELEMENTS];

/* Reads all of it, for the sanitizer. */
static void on_send(void *context, enum sy_toward toward, struct sy_message_parts parts)
{
    (void)context;
    (void)toward;
    static uint8_t copy[2 * sizeof bytes];
    FUZZ_CHECK(parts.head_bytes + parts.rest_bytes <= sizeof copy);
    memcpy(copy, parts.head, parts.head_bytes);
    if (parts.rest_bytes > 0) {
        memcpy(copy + parts.head_bytes, parts.rest, parts.rest_bytes);
    }
    FUZZ_CHECK(memcmp(copy, parts.head, parts.head_bytes) == 0);
}

static void deliver(uint32_t n, enum sy_toward toward, size_t size)
{
    if (forwarders[n] != NULL && sy_forwarder_receive(forwarders[n], toward, bytes, size, &err) != DL_OK) {
        sy_forwarder_free(dl_take(forwarders[n]));
    }
}

static void send_message(uint32_t n, enum sy_toward toward, enum dl_wire_type type)
{
    size_t size = 0;
    message.type = type;
    if (dl_wire_encode(&message, bytes, sizeof bytes, &size, &err) == DL_OK) {
        deliver(n, toward, size);
    }
}

static void greet(uint32_t n, struct fuzz_bytes *in)
{
    DL_AUTO_FREE uint8_t *table = NULL;
    struct dl_layout *layout = NULL;
    size_t size = 0;
    FUZZ_CHECK(dl_tensors_encode(tensors, FRAGMENTS, &table, &size, &err) == DL_OK);
    FUZZ_CHECK(dl_layout_new(tensors, FRAGMENTS, FRAGMENTS, DL_LAYOUT_TENSOR, &layout, &err) == DL_OK);
    forwarders[n] = forwarders[n] != NULL ? forwarders[n] : sy_forwarder_new(&gather, on_send, NULL);
    message.as.hello = (struct dl_wire_hello){
        .uid = "u", .job = "j", .tensors = table, .tensors_bytes = (uint32_t)size, .features = DL_FEATURES};
    send_message(n, SY_TOWARD_SYNCER, DL_WIRE_HELLO);
    message.as.welcome = (struct dl_wire_welcome){.shards = 1,
                                                  .fragments_total = FRAGMENTS,
                                                  .layout = DL_LAYOUT_TENSOR,
                                                  .layout_hash = layout->hash,
                                                  .heartbeat_ms = 1,
                                                  .timeout_ms = 1,
                                                  .learners = 1,
                                                  .features = DL_FEATURES | DL_FEATURES_OF_RELAY,
                                                  .fragment_count = FRAGMENTS,
                                                  .fragments = {{.version = 1}, {.fragment = 1, .version = 1}}};
    message.as.welcome.learner = (uint32_t)fuzz_near(in, n);
    message.as.welcome.epoch = fuzz_near(in, 1);
    send_message(n, SY_TOWARD_LEARNER, DL_WIRE_WELCOME);
    dl_layout_free(layout);
}

struct transfer { /* Its id follows from the fragment, so that messages often concern the same one. */
    uint32_t fragment;
    uint8_t codec;
    uint64_t bytes, number;
};

static void send_chunk(uint32_t n, enum sy_toward toward, struct transfer of, struct fuzz_bytes *in)
{
    uint32_t size = (uint32_t)DL_MAX(DL_MIN(of.bytes, (uint64_t)4 * ELEMENTS) / (1 + fuzz_below(in, 2)), UINT64_C(1));
    memset(bytes + HEAD_BYTES, (int)fuzz_below(in, 256), size);
    dl_wire_chunk_head(of.fragment + 1, (of.number - 1) * size, bytes + HEAD_BYTES, size, bytes);
    deliver(n, toward, HEAD_BYTES + size);
}

static void send_update(uint32_t n, struct transfer of, struct fuzz_bytes *in)
{
    bool is_delta = of.codec > DL_CODEC_BF16;
    message.as.update = (struct dl_wire_update){.transfer = of.fragment + 1,
                                                .fragment = of.fragment,
                                                .version = of.number,
                                                .codec = of.codec,
                                                .bytes = of.bytes,
                                                .flags = is_delta ? DL_UPDATE_QUANTIZED | DL_UPDATE_EXACT : 0,
                                                .relayed = (uint8_t)fuzz_below(in, 3)};
    message.as.update.base_version = fuzz_near(in, is_delta ? of.number - 1 : 0);
    message.as.update.sent_ns = fuzz_near(in, (uint64_t)gather.now_ns);
    send_message(n, SY_TOWARD_LEARNER, DL_WIRE_UPDATE);
}

static void act(uint32_t n, uint32_t kind, struct transfer of, struct fuzz_bytes *in)
{
    memset(&message, 0, sizeof message);
    if (kind == 0) {
        send_update(n, of, in);
    } else if (kind <= 2) {
        send_chunk(n, kind == 1 ? SY_TOWARD_LEARNER : SY_TOWARD_SYNCER, of, in);
    } else if (kind == 3) {
        message.as.push =
            (struct dl_wire_push){.transfer = of.fragment + 1,
                                  .round = 1,
                                  .fragment = of.fragment,
                                  .codec = of.codec,
                                  .bytes = of.bytes,
                                  .facts = {.base_version = of.number, .steps = (uint32_t)fuzz_near(in, 1)}};
        send_message(n, SY_TOWARD_SYNCER, DL_WIRE_PUSH);
    } else if (kind == 4) {
        message.as.hold = (struct dl_wire_hold){.transfer = of.fragment + 1,
                                                .ticket = n + 1,
                                                .weight = (double)of.number,
                                                .state = (uint8_t)(1 + fuzz_below(in, DL_HOLD_WITHDRAWN))};
        send_message(n, SY_TOWARD_LEARNER, DL_WIRE_HOLD);
    } else if (kind == 5) {
        send_message(n, (enum sy_toward)(of.codec % 2), (enum dl_wire_type)(1 + fuzz_below(in, DL_WIRE_SUM)));
    } else if (kind == 6) { /* The last message again, garbled. */
        bytes[of.number % HEAD_BYTES] ^= (uint8_t)of.fragment;
        deliver(n, (enum sy_toward)(of.codec % 2), fuzz_below(in, 256));
    } else if (kind == 7) {
        gather.now_ns += INT64_C(1) << of.number % 40;
    } else if (kind == 8) {
        sy_forwarder_free(dl_take(forwarders[n]));
    } else {
        greet(n, in);
    }
}

static void turn(uint32_t n, bool has_room)
{
    enum dl_rc rc = forwarders[n] != NULL ? DL_OK : DL_AGAIN;
    for (int turns = 0; rc == DL_OK; turns++) {
        FUZZ_CHECK(turns < TURNS_MAX);
        rc = sy_forwarder_turn(forwarders[n], has_room, &err);
        rc = rc == DL_AGAIN ? sy_forwarder_turn_up(forwarders[n], has_room, &err) : rc;
    }
    if (rc != DL_AGAIN) {
        sy_forwarder_free(dl_take(forwarders[n]));
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct fuzz_bytes in = {data, size};
    cache = (struct sy_cache){.bytes_max = UINT64_C(512) * fuzz_below(&in, 256)};
    gather = (struct sy_gather){.cache = &cache};
    memset(bytes, 0, sizeof bytes);
    for (uint32_t n = 0; n < LEARNERS; n++) {
        greet(n, &(struct fuzz_bytes){data, 0});
    }
    FUZZ_CHECK(!LIST_EMPTY(&gather.senders));
    while (in.left > 0) {
        uint32_t who = fuzz_below(&in, 256), kind = fuzz_below(&in, 10);
        struct transfer of = {.fragment = (uint32_t)fuzz_near(&in, 0)};
        of.codec = (uint8_t)fuzz_below(&in, DL_CODEC_INT2 + 1);
        of.bytes = fuzz_near(&in, dl_codec_bytes((enum dl_codec)of.codec, ELEMENTS));
        of.number = fuzz_near(&in, 1);
        act(who % LEARNERS, kind, of, &in);
        for (uint32_t n = 0; n < LEARNERS; n++) {
            turn(n, who < 128);
        }
        FUZZ_CHECK((cache.bytes + cache.reserved) / 2 <= cache.bytes_max);
    }
    for (uint32_t n = 0; n < LEARNERS; n++) {
        sy_forwarder_free(dl_take(forwarders[n]));
    }
    FUZZ_CHECK(cache.reserved == 0);
    sy_gather_release(&gather);
    sy_cache_release(&cache);
    return 0;
}
