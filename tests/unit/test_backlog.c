/* Tests the copies of sent messages with which a session is resumed (common/wire/backlog.h). */
#include <string.h>

#include "common/hash/rng.h"
#include "common/wire/backlog.h"
#include "tests/unit/unit.h"

static uint8_t data[1 << 20];

static void add(struct dl_backlog *backlog, size_t data_bytes)
{
    uint64_t number = backlog->sent;
    dl_backlog_add(backlog, (const uint8_t *)&number, sizeof number, data, data_bytes);
}

static void test_every_message_arrives_once_and_in_order(void)
{
    struct dl_backlog backlog = {.keeps = true};
    struct dl_rng rng;
    uint64_t received = 0;
    dl_rng_init(&rng, 1, 0);
    for (uint32_t cut = 0; cut < 500; cut++) {
        CU_ASSERT_TRUE_FATAL(dl_backlog_rewind(&backlog, received));
        bool is_cut_again = dl_rng_below(&rng, 3) == 0;
        size_t size = 0;
        for (const uint8_t *again; (again = dl_backlog_next(&backlog, &size)) != NULL; received++) {
            CU_ASSERT(size == sizeof received + received % 100 && memcmp(again, &received, sizeof received) == 0);
            if (is_cut_again && dl_rng_below(&rng, 4) == 0) {
                break;
            }
        }
        for (uint64_t i = dl_rng_below(&rng, 20); !is_cut_again && i > 0; i--) {
            add(&backlog, backlog.sent % 100);
        }
        received += is_cut_again ? 0 : dl_rng_below(&rng, backlog.sent - received + 1);
    }
    CU_ASSERT(received > 1000);
    dl_backlog_release(&backlog);
}

static void test_only_what_is_kept_can_be_sent_again(void)
{
    struct dl_backlog backlog = {0};
    add(&backlog, 1);
    CU_ASSERT_FALSE(dl_backlog_rewind(&backlog, 0));
    CU_ASSERT_FALSE(dl_backlog_rewind(&backlog, 2));
    CU_ASSERT_TRUE(dl_backlog_rewind(&backlog, 1));
    backlog.keeps = true;
    while (backlog.sent < 40) {
        add(&backlog, sizeof data);
        CU_ASSERT(backlog.bytes <= DL_BACKLOG_BYTES);
    }
    CU_ASSERT_FALSE(dl_backlog_rewind(&backlog, 24));
    CU_ASSERT_TRUE(dl_backlog_rewind(&backlog, 25));
    dl_backlog_release(&backlog);
}

UNIT_MAIN("backlog", {"every message arrives once and in order", test_every_message_arrives_once_and_in_order},
          {"only what is kept can be sent again", test_only_what_is_kept_can_be_sent_again})
