/* Tests that the store keeps the ledger of the data beside the commits that count it, also on a failing disk. */
#include <inttypes.h>

#include "common/hash/hash.h"
#include "common/tape_schema.h"
#include "syncer/store/bookmarks.h"
#include "tests/unit/store_rig.h"

static struct sy_lease lease_to(const char *uid, uint64_t nonce, uint64_t number, uint64_t first, uint64_t count)
{
    struct sy_lease lease = {
        .lease = number, .first = first, .count = count, .learner = 3, .admission = 7, .nonce = nonce};
    snprintf(lease.uid, sizeof lease.uid, "%s", uid);
    return lease;
}

static enum dl_rc grant(struct sy_store *store, const struct sy_lease *leases, uint32_t count, struct dl_err *err)
{
    struct sy_ledger_changes changes = {.serial = 1, .leases = leases, .lease_count = count};
    return sy_store_write_ledger(store, &changes, err);
}

/* As `commit`, and participant "a" has seen its leases up to this cursor. */
static enum dl_rc commit_seen(struct sy_store *store, uint64_t version, uint64_t lease, uint64_t cursor,
                              struct dl_err *err)
{
    struct sy_store_participant who[2];
    struct sy_store_commit what = describe(0, version);
    memcpy(who, what.participants, sizeof who);
    who[0].facts.lease = lease;
    who[0].facts.cursor = cursor;
    what.participants = who;
    return commit_and_tidy(store, &what, 1, err);
}

static struct sy_ledger_state read_ledger(struct sy_store *store)
{
    struct sy_ledger_state ledger;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(sy_store_read_ledger(store, 8, &ledger, &err), DL_OK);
    return ledger;
}

static void free_ledger(struct sy_ledger_state *ledger)
{
    free(ledger->leases);
    free(ledger->ranges);
}

/* Counted with the commit that says so, returned and leased again, read back by the next process. */
static void test_ledger(void)
{
    struct dl_err err;
    new_dir();
    struct sy_store *store = reopen(NULL);
    struct sy_ledger_state ledger = read_ledger(store);
    CU_ASSERT(ledger.lease_count == 0 && ledger.range_count == 0 && ledger.next_lease == 1 && ledger.positions == 0);
    free_ledger(&ledger);
    struct sy_lease leases[3] = {lease_to("a", UINT64_MAX, 1, 0, 100), lease_to("a", UINT64_MAX, 2, 100, 100),
                                 lease_to("c", 5, 3, 200, 40)};
    CU_ASSERT_EQUAL(grant(store, leases, 3, &err), DL_OK);
    CU_ASSERT_EQUAL(commit_seen(store, 1, 1, 60, &err), DL_OK);
    CU_ASSERT_EQUAL(count_rows("SELECT sum(counted) FROM leases"), 60);
    CU_ASSERT_EQUAL(commit_seen(store, 2, 1, 50, &err), DL_OK); /* Older news. */
    CU_ASSERT_EQUAL(count_rows("SELECT sum(counted) FROM leases"), 60);
    CU_ASSERT_EQUAL(commit_seen(store, 3, 2, 10, &err), DL_OK);
    CU_ASSERT_EQUAL(count_rows("SELECT sum(counted) FROM leases"), 110);
    CU_ASSERT_EQUAL(count_rows("SELECT count(*) FROM leases WHERE state = 'counted' AND lease = 1"), 1);
    CU_ASSERT_EQUAL(count_rows("SELECT cursor FROM participants WHERE version = 3 AND uid = 'a' AND lease = 2"), 10);
    /* Another's lease is not counted by a push of "a". */
    CU_ASSERT_EQUAL(commit_seen(store, 4, 3, 40, &err), DL_OK);
    CU_ASSERT_EQUAL(count_rows("SELECT counted FROM leases WHERE lease = 3"), 0);
    CU_ASSERT_EQUAL(count_rows("SELECT count(*) FROM coverage_faults"), 0);
    /* "c" is gone: what it had goes back, and some of it out again. */
    leases[2].state = SY_LEASE_RETURNED;
    struct sy_range queue = {.first = 200, .count = 40};
    struct sy_ledger_changes changes = {.serial = 2,
                                        .leases = &leases[2],
                                        .lease_count = 1,
                                        .ranges_changed = true,
                                        .ranges = &queue,
                                        .range_count = 1};
    CU_ASSERT_EQUAL(sy_store_write_ledger(store, &changes, &err), DL_OK);
    CU_ASSERT_EQUAL(count_rows("SELECT count(*) FROM coverage_faults"), 0);
    struct sy_lease again = lease_to("d", 6, 4, 200, 30);
    queue = (struct sy_range){.first = 230, .count = 10};
    changes.leases = &again;
    CU_ASSERT_EQUAL(sy_store_write_ledger(store, &changes, &err), DL_OK);
    CU_ASSERT_EQUAL(count_rows("SELECT count(*) FROM coverage_faults"), 0);
    CU_ASSERT_EQUAL(count_rows("SELECT sum(count) FROM coverage"), 240);
    CU_ASSERT_EQUAL(count_rows("SELECT sum(count) FROM coverage WHERE what = 'queued'"), 10);
    store = reopen(reopen(store)); /* Two restarts in a row. */
    ledger = read_ledger(store);
    CU_ASSERT_EQUAL_FATAL(ledger.lease_count, 2); /* Lease 4; and 2, counted in full, by which "a" is known. */
    CU_ASSERT(ledger.leases[0].lease == 2 && ledger.leases[0].state == SY_LEASE_COUNTED);
    CU_ASSERT(ledger.leases[1].lease == 4 && ledger.leases[1].state == SY_LEASE_HELD && ledger.leases[1].nonce == 6);
    CU_ASSERT_STRING_EQUAL(ledger.leases[1].uid, "d");
    CU_ASSERT(ledger.range_count == 1 && ledger.ranges[0].first == 230 && ledger.ranges[0].count == 10);
    CU_ASSERT(ledger.next_lease == 5 && ledger.positions == 240 && ledger.counted == 200);
    free_ledger(&ledger);
    sy_store_close(store);
    remove_dir();
}

/* The learner may have trained beyond the new end, and that merge may be written before or after the shortening. */
static void test_a_shortened_lease_counts_no_further_than_its_end(void)
{
    for (int is_merge_first = 0; is_merge_first < 2; is_merge_first++) {
        struct dl_err err;
        new_dir();
        struct sy_store *store = reopen(NULL);
        struct sy_lease leases[2] = {lease_to("a", UINT64_MAX, 1, 0, 100), lease_to("c", 5, 2, 100, 40)};
        CU_ASSERT_EQUAL(grant(store, leases, 2, &err), DL_OK);
        CU_ASSERT_EQUAL(commit_seen(store, 1, 1, is_merge_first ? 60 : 10, &err), DL_OK);
        leases[0].count = leases[0].counted = 50;
        struct sy_range queue = {.first = 50, .count = 50};
        struct sy_ledger_changes changes = {
            .leases = leases, .lease_count = 1, .ranges_changed = true, .ranges = &queue, .range_count = 1};
        CU_ASSERT_EQUAL(sy_store_write_ledger(store, &changes, &err), DL_OK);
        CU_ASSERT_EQUAL(count_rows("SELECT sum(counted) FROM leases"), is_merge_first ? 50 : 10);
        CU_ASSERT_EQUAL(commit_seen(store, 2, 1, 60, &err), DL_OK);
        CU_ASSERT_EQUAL(count_rows("SELECT sum(counted) FROM leases WHERE state = 'counted'"), 50);
        CU_ASSERT_EQUAL(count_rows("SELECT count(*) FROM coverage_faults"), 0);
        sy_store_close(store);
        remove_dir();
    }
}

/* The job's data are changed on purpose: what was left of those before is dropped, not lost, and nobody
 * is leased it again. */
static void test_data_of_a_new_revision_begin_at_the_high_water_mark(void)
{
    struct dl_err err;
    struct sy_store_data data;
    new_dir();
    struct sy_store *store = reopen(NULL);
    CU_ASSERT_EQUAL_FATAL(sy_store_open_data(store, 2, &data, &err), DL_OK);
    CU_ASSERT(data.revision == 2 && data.first == 0 && data.identity[0] == 0);
    snprintf(data.identity, sizeof data.identity, "files=1");
    CU_ASSERT_EQUAL(sy_store_keep_data(store, &data, &err), DL_OK);
    struct sy_lease leases[2] = {lease_to("a", UINT64_MAX, 1, 0, 100), lease_to("c", 5, 2, 100, 50)};
    struct sy_range queue = {.first = 150, .count = 10};
    struct sy_lease third = lease_to("d", 6, 3, 150, 10);
    CU_ASSERT_EQUAL(grant(store, leases, 2, &err), DL_OK);
    third.state = SY_LEASE_RETURNED;
    struct sy_ledger_changes changes = {
        .serial = 2, .leases = &third, .lease_count = 1, .ranges_changed = true, .ranges = &queue, .range_count = 1};
    CU_ASSERT_EQUAL(sy_store_write_ledger(store, &changes, &err), DL_OK);
    CU_ASSERT_EQUAL(commit_seen(store, 1, 1, 60, &err), DL_OK);
    store = reopen(store);
    CU_ASSERT_EQUAL(sy_store_open_data(store, 1, &data, &err), DL_EINVAL);
    CU_ASSERT_PTR_NOT_NULL(strstr(err.text, "revision"));
    CU_ASSERT_EQUAL_FATAL(sy_store_open_data(store, 2, &data, &err), DL_OK);
    CU_ASSERT(data.first == 0 && strcmp(data.identity, "files=1") == 0);
    CU_ASSERT_EQUAL_FATAL(sy_store_open_data(store, 3, &data, &err), DL_OK);
    CU_ASSERT(data.revision == 3 && data.first == 160 && data.identity[0] == 0);
    struct sy_ledger_state ledger = read_ledger(store);
    CU_ASSERT(ledger.range_count == 0 && ledger.positions == 160 && ledger.counted == 60 && ledger.dropped == 100);
    free_ledger(&ledger);
    CU_ASSERT_EQUAL(count_rows("SELECT sum(count) FROM coverage WHERE what = 'dropped'"), 100);
    CU_ASSERT_EQUAL(count_rows("SELECT sum(count) FROM coverage"), 160);
    CU_ASSERT_EQUAL(count_rows("SELECT count(*) FROM coverage_faults"), 0);
    /* Going back to a checkpoint puts ranges from before into the queue: they go the same way, and only they. */
    CU_ASSERT_EQUAL_FATAL(sy_store_open_data(store, 3, &data, &err), DL_OK);
    CU_ASSERT_EQUAL(count_rows("SELECT sum(count) FROM coverage"), 160);
    sy_store_close(store);
    remove_dir();
}

/* What the view says of a ledger that is wrong. */
static void test_coverage_faults(void)
{
    struct dl_err err;
    new_dir();
    struct sy_store *store = reopen(NULL);
    struct sy_lease leases[3] = {lease_to("a", 1, 1, 0, 100), lease_to("b", 2, 2, 90, 100),
                                 lease_to("c", 3, 3, 200, 10)};
    CU_ASSERT_EQUAL(grant(store, leases, 3, &err), DL_OK);
    CU_ASSERT_EQUAL(count_rows("SELECT count(*) FROM coverage_faults"), 2);
    CU_ASSERT_EQUAL(count_rows("SELECT count FROM coverage_faults WHERE fault = 'twice' AND first = 90"), 10);
    CU_ASSERT_EQUAL(count_rows("SELECT count FROM coverage_faults WHERE fault = 'lost' AND first = 190"), 10);
    leases[2].state = SY_LEASE_RETURNED; /* And never queued: lost up to the high-water mark. */
    CU_ASSERT_EQUAL(grant(store, &leases[2], 1, &err), DL_OK);
    CU_ASSERT_EQUAL(count_rows("SELECT max(first + count) FROM coverage_faults WHERE fault = 'lost'"), 210);
    sy_store_close(store);
    remove_dir();
}

/* Every operation fails in turn: a change is there in full or not at all, and can be made again. */
static void test_ledger_on_a_failing_disk(void)
{
    struct dl_err err;
    uint32_t failures = 0;
    bool undisturbed = false;
    for (long n = 1; n < 100 && !undisturbed; n++) {
        new_dir();
        struct sy_store *store = reopen(NULL);
        CU_ASSERT_EQUAL_FATAL(commit(store, 0, 1, &err), DL_OK);
        struct sy_lease leases[2] = {lease_to("a", 1, 1, 0, 100), lease_to("a", 1, 2, 120, 80)};
        struct sy_range queue = {.first = 100, .count = 20};
        struct sy_ledger_changes changes = {.serial = 1,
                                            .leases = leases,
                                            .lease_count = 2,
                                            .ranges_changed = true,
                                            .ranges = &queue,
                                            .range_count = 1};
        fail_from(n, n % 2 == 0 ? ENOSPC : EIO);
        enum dl_rc rc = sy_store_write_ledger(store, &changes, &err);
        undisturbed = !fail_no_more();
        failures += rc != DL_OK ? 1 : 0;
        CU_ASSERT(rc == DL_OK || rc == DL_EIO || rc == DL_EFULL);
        store = n % 3 == 0 ? reopen(store) : store;
        struct sy_ledger_state ledger = read_ledger(store);
        bool there = ledger.lease_count == 2 && ledger.range_count == 1 && ledger.positions == 200;
        bool nothing = ledger.lease_count == 0 && ledger.range_count == 0 && ledger.positions == 0;
        CU_ASSERT(there || (nothing && rc != DL_OK));
        free_ledger(&ledger);
        CU_ASSERT_EQUAL(sy_store_write_ledger(store, &changes, &err), DL_OK);
        store = reopen(store);
        CU_ASSERT_EQUAL(count_rows("SELECT count(*) FROM coverage_faults"), 0);
        CU_ASSERT_EQUAL(count_rows("SELECT sum(count) FROM coverage"), 200);
        sy_store_close(store);
        remove_dir();
    }
    CU_ASSERT(undisturbed && failures > 2);
}

/* A process that was paused changes nothing of its successor's ledger. */
static void test_ledger_is_fenced(void)
{
    struct dl_err err;
    new_dir();
    struct sy_store *stale = reopen(NULL), *next = reopen(NULL);
    struct sy_lease lease = lease_to("a", 1, 1, 0, 100);
    CU_ASSERT_EQUAL(grant(stale, &lease, 1, &err), DL_ECONFLICT);
    CU_ASSERT_EQUAL(grant(next, &lease, 1, &err), DL_OK);
    sy_store_close(next);
    sy_store_close(stale);
    remove_dir();
}

/* A folder of an unsupported schema, older or newer, is refused and left as it is. */
static void test_other_schemas(void)
{
    struct dl_err err;
    new_dir();
    struct sy_store *store = reopen(NULL);
    CU_ASSERT_EQUAL(commit(store, 0, 1, &err), DL_OK);
    sy_store_close(store);
    char path[128];
    snprintf(path, sizeof path, "%s/tape.db", dir);
    static const int schemas[] = {DL_TAPE_SCHEMA_OLDEST - 1, DL_TAPE_SCHEMA, DL_TAPE_SCHEMA + 1};
    for (size_t i = 0; i < DL_COUNT_OF(schemas); i++) {
        int schema = schemas[i];
        sqlite3 *db = NULL;
        char text[100];
        snprintf(text, sizeof text, "UPDATE meta SET value = '%d' WHERE key = 'schema'", schema);
        CU_ASSERT_EQUAL_FATAL(sqlite3_open(path, &db), SQLITE_OK);
        CU_ASSERT_EQUAL(sqlite3_exec(db, text, NULL, NULL, NULL), SQLITE_OK);
        sqlite3_close(db);
        enum dl_rc rc = open_as(&store, "demo", 0, &err);
        if (schema == DL_TAPE_SCHEMA) {
            CU_ASSERT_EQUAL_FATAL(rc, DL_OK);
            sy_store_close(store);
        } else {
            snprintf(text, sizeof text, "has schema %d", schema);
            CU_ASSERT_EQUAL(rc, DL_EINVAL);
            CU_ASSERT_PTR_NOT_NULL(strstr(err.text, text));
        }
    }
    remove_dir();
}

/* A folder whose tables are not those that the program expects makes a syncer crash again and again. So whoever changes
 * or adds a table raises DL_TAPE_SCHEMA, and writes down here what belongs to it. */
static void test_tables_belong_to_a_schema(void)
{
    static const int schema = 13;
    static const char tables[] = "9f5534dc0103b283";
    static const char query[] = "SELECT group_concat(sql, ';') FROM (SELECT sql FROM sqlite_master ORDER BY name)";
    struct dl_err err;
    new_dir();
    struct sy_store *store = reopen(NULL);
    CU_ASSERT_EQUAL(commit(store, 0, 1, &err), DL_OK);
    sy_store_close(store);
    char path[128], found[17] = "";
    snprintf(path, sizeof path, "%s/tape.db", dir);
    sqlite3 *db = NULL;
    sqlite3_stmt *statement = NULL;
    CU_ASSERT_EQUAL_FATAL(sqlite3_open(path, &db), SQLITE_OK);
    CU_ASSERT_EQUAL_FATAL(sqlite3_prepare_v2(db, query, -1, &statement, NULL), SQLITE_OK);
    CU_ASSERT_EQUAL_FATAL(sqlite3_step(statement), SQLITE_ROW);
    size_t size = (size_t)sqlite3_column_bytes(statement, 0);
    CU_ASSERT(size > 1000);
    snprintf(found, sizeof found, "%016" PRIx64, dl_hash64(sqlite3_column_text(statement, 0), size, 0));
    sqlite3_finalize(statement);
    sqlite3_close(db);
    if (schema != DL_TAPE_SCHEMA || strcmp(tables, found) != 0) {
        printf("tape.db has other tables than schema %d had: raise DL_TAPE_SCHEMA, and write it and \"%s\" here\n",
               schema, found);
    }
    CU_ASSERT_EQUAL(schema, DL_TAPE_SCHEMA);
    CU_ASSERT_STRING_EQUAL(tables, found);
    remove_dir();
}

/* --- bookmarks --------------------------------------------------------------------------------------------------- */

/* The state is the position in decimal, padded to `size`. */
static enum dl_rc keep_bookmark(struct sy_store *store, uint64_t key, uint64_t position, int size)
{
    struct dl_err err;
    struct dl_buf text;
    dl_buf_init(&text, DL_WIRE_RECORD_MAX + 1);
    dl_buf_printf(&text, "%-*" PRIu64, size, position);
    enum dl_rc rc = sy_store_keep_bookmark(store, key, position, &text, &err);
    dl_buf_release(&text);
    return rc;
}

/* Returns the position of the bookmark that is found, or -1. */
static long found_bookmark(struct sy_store *store, uint64_t key, uint64_t position)
{
    struct dl_err err;
    struct dl_buf text;
    dl_buf_init(&text, DL_WIRE_RECORD_MAX + 1);
    CU_ASSERT_EQUAL(sy_store_find_bookmark(store, key, position, &text, &err), DL_OK);
    long found = text.size == 0 ? -1 : strtol(text.data, NULL, 10);
    dl_buf_release(&text);
    return found;
}

/* Learner "a" trains through a long lease, while "c" stalls in an earlier one. */
static void test_bookmarks_are_kept_for_uncounted_data_and_checkpoints(void)
{
    struct dl_err err;
    new_dir();
    struct sy_store *store = reopen(NULL);
    const struct sy_lease leases[] = {lease_to("c", 5, 1, 0, 100), lease_to("a", UINT64_MAX, 2, 100, 1000)};
    CU_ASSERT_EQUAL(grant(store, leases, 2, &err), DL_OK);
    CU_ASSERT(keep_bookmark(store, 1, 50, 0) == DL_OK && keep_bookmark(store, 1, 100, 0) == DL_OK);
    CU_ASSERT_EQUAL(found_bookmark(store, 1, 60), -1);
    const struct sy_store_checkpoint pin = {.id = 9, .fragment_count = 1, .fragments = {{0, 10}}};
    for (uint64_t version = 1; version <= 40; version++) {
        CU_ASSERT_EQUAL(keep_bookmark(store, 1, 100 + 10 * version, 0), DL_OK);
        CU_ASSERT_EQUAL(commit_seen(store, version, 2, 10 * version + 5, &err), DL_OK);
        CU_ASSERT(version != 11 || sy_store_pin(store, &pin, &err) == DL_OK); /* One commit after its cut. */
    }
    store = reopen(store);
    CU_ASSERT(found_bookmark(store, 1, 49) == -1 && found_bookmark(store, 1, 99) == 50);
    CU_ASSERT(found_bookmark(store, 1, 505) == 500 && found_bookmark(store, 2, 505) == -1);
    CU_ASSERT_EQUAL(found_bookmark(store, 1, 205), 200);
    CU_ASSERT_EQUAL(count_rows("SELECT count(*) FROM bookmarks"), 1 + 4 + 4);
    CU_ASSERT(sy_store_unpin(store, 9, &err) == DL_OK && keep_bookmark(store, 1, 510, 0) == DL_OK);
    CU_ASSERT_EQUAL(commit_seen(store, 41, 2, 405, &err), DL_OK);
    CU_ASSERT(found_bookmark(store, 1, 205) == 50 && found_bookmark(store, 1, 505) == 500);
    struct sy_store_data data;
    CU_ASSERT(sy_store_open_data(store, 1, &data, &err) == DL_OK && sy_store_open_data(store, 2, &data, &err) == DL_OK);
    CU_ASSERT_EQUAL(found_bookmark(store, 1, data.first + 5), -1);
    sy_store_close(store);
    remove_dir();
}

static void test_bookmarks_have_limits(void)
{
    struct dl_err err;
    new_dir();
    struct sy_store *store = reopen(NULL);
    store->window_bytes = 4 * (uint64_t)DL_WIRE_RECORD_MAX;
    uint64_t count = 0;
    while (count < 100 && keep_bookmark(store, 1, count, DL_WIRE_RECORD_MAX) == DL_OK) {
        count++;
    }
    CU_ASSERT_EQUAL(count, SY_BOOKMARKS_WAITING_BYTES / DL_WIRE_RECORD_MAX);
    CU_ASSERT_EQUAL(commit(store, 0, 1, &err), DL_OK);
    CU_ASSERT_EQUAL(count_rows("SELECT count(*) FROM bookmarks"), 3);
    CU_ASSERT_EQUAL(found_bookmark(store, 1, 0), 0); /* The one that resumes the data goes last. */
    CU_ASSERT_EQUAL(keep_bookmark(store, 1, count, DL_WIRE_RECORD_MAX), DL_OK);
    sy_store_close(store);
    remove_dir();
}

UNIT_MAIN("store_ledger", {"ledger", test_ledger},
          {"a shortened lease", test_a_shortened_lease_counts_no_further_than_its_end},
          {"coverage faults", test_coverage_faults},
          {"new revision of the data", test_data_of_a_new_revision_begin_at_the_high_water_mark},
          {"ledger on a failing disk", test_ledger_on_a_failing_disk}, {"ledger is fenced", test_ledger_is_fenced},
          {"other schemas", test_other_schemas}, {"tables belong to a schema", test_tables_belong_to_a_schema},
          {"which bookmarks are kept", test_bookmarks_are_kept_for_uncounted_data_and_checkpoints},
          {"limits of bookmarks", test_bookmarks_have_limits})
