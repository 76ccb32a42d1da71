/* Tests the syncer's side of a site's relay (syncer/server/relayed.h): how deltas are named, and its deadline. */
#include "common/clock.h"
#include "common/wire/relay.h"
#include "syncer/server/fragments.h"
#include "syncer/server/relayed.h"
#include "tests/unit/unit.h"

#define ELEMENTS (3 * DL_WIRE_QUANTIZED_BLOCKS * DL_BLOCK)
#define TIMEOUT_NS (100 * DL_NS_PER_SECOND)

static struct dl_spec spec = {.syncer.shards = 1, .sync.join_timeout_seconds = 1800};
static struct sy_held_fragment held;
static struct sy_fragments fragments = {.count = 1, .capacity = 1, .held = &held};
static struct sy_server server = {.spec = &spec, .fragments = &fragments};
static struct sy_announced announced;
static struct sy_conn conn;
static struct dl_err err;

/* Announces the delta of version 2, which is zero except for its last element. */
static struct dl_wire_update announce(float last)
{
    static float values[ELEMENTS];
    struct sy_frames *frames = NULL;
    server.buffers = sy_buffers_new();
    CU_ASSERT_EQUAL_FATAL(sy_frames_new(&(struct sy_frames_options){.version = 2, .codec = DL_CODEC_INT4}, ELEMENTS,
                                        server.buffers, &frames, &err),
                          DL_OK);
    values[ELEMENTS - 1] = last;
    sy_frames_put(frames, 0, values, ELEMENTS / DL_BLOCK);
    sy_frames_seal(frames, ELEMENTS);
    conn = (struct sy_conn){.server = &server, .features = DL_FEATURE_RELAY, .announced = &announced};
    struct dl_wire_update update = {.version = 2, .base_version = 1, .flags = DL_UPDATE_QUANTIZED | DL_UPDATE_EXACT};
    CU_ASSERT_FATAL(sy_relayed_announce(&conn, frames, &update));
    sy_frames_drop(frames);
    return update;
}

static void ask(void)
{
    CU_ASSERT_EQUAL(sy_relayed_on_answer(&conn, &(struct dl_wire_held){.relayed = DL_RELAYED_WANTS}, &err), DL_OK);
}

static void end(void)
{
    sy_frames_drop(conn.sending);
    sy_frames_drop(announced.frames);
    sy_buffers_free(server.buffers);
}

static void test_a_delta_is_named_by_its_data(void)
{
    uint64_t hashes[3];
    for (size_t i = 0; i < 3; i++) {
        struct dl_wire_update supply;
        hashes[i] = announce(i < 2 ? 1 : 2).content_hash;
        ask();
        CU_ASSERT(sy_relayed_begin_supply(&conn, &supply) && supply.content_hash == hashes[i]);
        end();
    }
    CU_ASSERT(hashes[0] != 0 && hashes[0] == hashes[1] && hashes[0] != hashes[2]);
}

static bool is_overdue_after(int64_t ns)
{
    server.now_ns += ns;
    return sy_relayed_is_overdue(&conn, server.now_ns, TIMEOUT_NS);
}

static void test_a_relay_that_does_not_answer_is_overdue(void)
{
    struct dl_wire_update supply;
    server.now_ns = 5 * TIMEOUT_NS;
    (void)announce(1);
    CU_ASSERT_FALSE(is_overdue_after(TIMEOUT_NS + DL_NS_PER_SECOND / 2)); /* The data take 0.8 s on a slow link. */
    CU_ASSERT_TRUE(is_overdue_after(DL_NS_PER_SECOND / 2));
    ask();
    CU_ASSERT_FALSE(is_overdue_after(9 * TIMEOUT_NS));
    CU_ASSERT_TRUE(sy_relayed_begin_supply(&conn, &supply));
    CU_ASSERT_FALSE(is_overdue_after(9 * TIMEOUT_NS));
    sy_frames_drop(conn.sending);
    conn.sending = NULL;
    CU_ASSERT_FALSE(is_overdue_after(TIMEOUT_NS));
    CU_ASSERT_TRUE(is_overdue_after(DL_NS_PER_SECOND));
    end();
    conn.announced_count = 0;
    CU_ASSERT_FALSE(is_overdue_after(9 * TIMEOUT_NS));
}

UNIT_MAIN("relayed", {"a delta is named by its data", test_a_delta_is_named_by_its_data},
          {"a relay that does not answer is overdue", test_a_relay_that_does_not_answer_is_overdue})
