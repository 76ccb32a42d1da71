/* Tests when the gateway opens and closes its window towards a shard (syncer/gateway/window.h). */
#include "common/clock.h"
#include "common/mem.h"
#include "syncer/gateway/window.h"
#include "tests/unit/unit.h"

static void test_the_window_is_large_only_where_it_would_be_the_limit(void)
{
    static const struct {
        double mbit;
        int64_t rtt_ms, behind_ms;
        bool was_large, is_large;
    } rows[] = {
        {250, 2, 0, false, true},   /* 64 KiB per round trip to another zone. */
        {5, 100, 0, false, true},   /* The same to another region. */
        {5, 2, 1000, false, false}, /* A slow client. */
        {5, 2, 1000, true, false},  /* A client that has become slow. */
        {900, 2, 1000, true, true}, /* A fast client is the limit, and needs more than the small window. */
        {0.01, 2, 0, true, true},   /* Between two transfers. */
        {0.01, 2, 0, false, false},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        const struct sy_window window = {.is_large = rows[i].was_large,
                                         .bytes = (uint64_t)(rows[i].mbit * 125000),
                                         .behind_ns = rows[i].behind_ms * DL_NS_PER_MS};
        CU_ASSERT_EQUAL(sy_window_needs_more(&window, DL_NS_PER_SECOND, rows[i].rtt_ms * DL_NS_PER_MS),
                        rows[i].is_large);
    }
}

UNIT_MAIN("gateway_window",
          {"large only where it would be the limit", test_the_window_is_large_only_where_it_would_be_the_limit})
