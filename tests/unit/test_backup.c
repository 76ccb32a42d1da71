/* Tests the parts of backup and export that need no server: bucket URLs, the catalog's decisions, and the messages of a
 * transfer. */
#include "common/auth/command.h"
#include "common/bucket/url.h"
#include "common/hash/rng.h"
#include "common/mem.h"
#include "common/os/folder.h"
#include "syncer/backup/catalog.h"
#include "syncer/export/tensors.h"
#include "syncer/export/transfer.h"
#include "syncer/store/store.h"
#include "tests/unit/unit.h"

#define ID(epoch, number) ((uint64_t)(epoch) << SY_CHECKPOINT_COUNTER_BITS | (number))

static struct sy_catalog catalog;

enum { OUR_JOB = 0xa, OUR_OPENING = 7 };

/* Checkpoints that name no writer count as proven to be ours. */
static void parse(const char *listing, uint32_t shards)
{
    catalog.shard = 0;
    catalog.shards = shards;
    catalog.job = OUR_JOB;
    sy_catalog_parse(listing, &catalog);
    for (struct sy_catalog_entry *entry = catalog.entries; entry < catalog.entries + catalog.count; entry++) {
        entry->is_in_lineage = entry->opening == OUR_OPENING || entry->job == 0;
        entry->job = entry->job != 0 ? entry->job : OUR_JOB;
    }
}

static uint64_t expired(uint32_t keep)
{
    return sy_catalog_expired(&catalog, &(struct sy_retention){0}, keep, false);
}

static void test_urls(void)
{
    static const char *const valid[][2] = {{"s3://runs", ":s3:runs"},
                                           {"gs://runs/a b/c", ":gcs:runs/a b/c"},
                                           {"az://runs/x", ":azureblob:runs/x"},
                                           {"rclone://store/runs/x", "store:runs/x"},
                                           {"rclone://store", "store:"}};
    static const char *const invalid[] = {
        "", "runs/x", "s3://", "s3:///x", "https://runs/x", "s3://a/b\nc", "rclone://-v", "rclone://store,option=1/x"};
    char remote[32];
    for (size_t i = 0; i < DL_COUNT_OF(valid); i++) {
        CU_ASSERT(dl_bucket_url_to_remote(valid[i][0], remote, sizeof remote) && strcmp(remote, valid[i][1]) == 0);
    }
    for (size_t i = 0; i < DL_COUNT_OF(invalid); i++) {
        CU_ASSERT_FALSE(dl_is_bucket_url(invalid[i]));
    }
    CU_ASSERT_FALSE(dl_bucket_url_to_remote("s3://runs", remote, strlen(":s3:runs")));
}

static void test_complete_and_expired(void)
{
    parse("1.11/shard-0-of-2.done\n1.11/shard-1-of-2.done\n1.9/shard-0-of-2.done\n1.9/shard-1-of-2.done\n"
          "2.1/shard-0-of-2.done\n2.1/shard-1-of-2.started\n2.1/shard-1-of-2.done.partial\n"
          "02.1/shard-1-of-2.done\n2.1/shard-2-of-2.done\nnotes.txt\n\n1.3/shard-0-of-2.started",
          2);
    CU_ASSERT(catalog.count == 4 && catalog.foreign_shards == 0);
    CU_ASSERT_EQUAL(sy_catalog_complete(&catalog), ID(1, 11));
    CU_ASSERT_EQUAL(expired(1), ID(1, 9));
    CU_ASSERT_EQUAL(expired(5), ID(1, 3));
    parse("1.1/shard-0-of-2.done\n1.3/shard-1-of-2.done\n", 2);
    CU_ASSERT(sy_catalog_complete(&catalog) == 0 && expired(1) == 0);
    parse("1.1/shard-0-of-2.done\n", 1);
    CU_ASSERT(catalog.foreign_shards != 0 && sy_catalog_complete(&catalog) == 0);
}

#define STARTED(id, writer) id "/shard-0-of-1." writer ".started\n"
#define DONE(id, writer) STARTED(id, writer) id "/shard-0-of-1.done\n"

static enum sy_catalog_step next(uint64_t local)
{
    uint64_t id = 0;
    return sy_catalog_next(&catalog, &local, 1, &id);
}

static void test_a_requested_checkpoint_outlives_the_next_upload(void)
{
    parse(DONE("1.1", "a-7") DONE("1.33", "a-7") DONE("1.49", "a-7") DONE("1.65", "a-7") DONE("1.66", "a-7")
              DONE("1.81", "a-7"),
          1);
    CU_ASSERT(catalog.count == 6 && expired(5) == 0);
    /* Below the default, `keep` is a limit on all checkpoints. Removing the oldest leaves the smallest gap. */
    CU_ASSERT_EQUAL(expired(4), ID(1, 1));
}

static void test_a_named_checkpoint_stays_until_it_is_removed(void)
{
    static struct sy_known known;
    for (uint32_t keep = 1; keep <= 6; keep++) {
        known = (struct sy_known){0};
        parse(DONE("1.2", "a-7") DONE("1.17", "a-7"), 1);
        CU_ASSERT_EQUAL(sy_catalog_mark(&catalog, &known), ID(1, 17));
        snprintf(sy_known_add(&known, ID(1, 2))->name, SY_STORE_NAME_MAX, "milestone");
        (void)sy_known_add(&known, ID(1, 17));
        CU_ASSERT(sy_catalog_mark(&catalog, &known) == 0 && known.items[0].is_in_bucket);
        CU_ASSERT_EQUAL(sy_catalog_expired(&catalog, &known.retention, keep, false), 0);
        sy_retention_note_removed(&known.retention, ID(1, 17)); /* A restore needs the newest. */
        CU_ASSERT_EQUAL(sy_catalog_expired(&catalog, &known.retention, keep, false), 0);
        sy_retention_note_removed(&known.retention, ID(1, 2));
        CU_ASSERT_EQUAL(sy_catalog_expired(&catalog, &known.retention, keep, false), ID(1, 2));
    }
}

static void test_uploads_skip_no_requested_checkpoint(void)
{
    const uint64_t local[] = {ID(1, 49), ID(1, 34), ID(1, 33), ID(1, 18), ID(1, 17), ID(1, 2)};
    static const struct {
        const char *listing;
        uint64_t next;
    } rows[] = {{DONE("1.17", "a-7"), ID(1, 18)},
                {DONE("1.18", "a-7"), ID(1, 34)},
                {DONE("1.17", "a-7") STARTED("1.18", "b-9"), ID(1, 34)},
                {DONE("1.18", "a-7") "1.34/shard-0-of-1.skipped\n", ID(1, 49)},
                {DONE("1.34", "a-7"), ID(1, 49)}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        uint64_t id = 0;
        parse(rows[i].listing, 1);
        CU_ASSERT(sy_catalog_next(&catalog, local, DL_COUNT_OF(local), &id) == SY_CATALOG_UPLOAD && id == rows[i].next);
    }
}

static void test_a_named_checkpoint_that_the_bucket_lacks_is_uploaded(void)
{
#define NEWEST "1.33/shard-0-of-2.done\n1.33/shard-1-of-2.done\n"
    static struct sy_known known = {
        .count = 2, .items = {{.id = ID(1, 2), .is_local = true}, {.id = ID(1, 4), .is_local = true, .name = "kept"}}};
    static const struct {
        const char *listing;
        uint64_t missing[2];
    } rows[] = {{NEWEST, {ID(1, 4), 0}},
                {NEWEST "1.4/shard-0-of-2.started\n", {ID(1, 4), 0}},
                {NEWEST "1.4/shard-0-of-2.done\n", {0, ID(1, 4)}},
                {NEWEST "1.4/shard-0-of-2.done\n1.4/shard-1-of-2.done\n", {0, 0}}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        parse(rows[i].listing, 2);
        for (catalog.shard = 0; catalog.shard < 2; catalog.shard++) {
            CU_ASSERT_EQUAL(sy_catalog_missing(&catalog, &known), rows[i].missing[catalog.shard]);
        }
        catalog.shard = 0;
        (void)sy_catalog_mark(&catalog, &known);
        CU_ASSERT_EQUAL(expired(1), 0);
    }
}

static void test_a_bad_checkpoint_never_replaces_the_only_other_one(void)
{
    struct sy_retention retention = {.confirmed = ID(1, 1)}; /* With `keep` 1, that one has left the bucket. */
    parse(DONE("1.17", "a-7") DONE("1.35", "a-7"), 1);
    CU_ASSERT_EQUAL(sy_catalog_expired(&catalog, &retention, 1, true), 0);
    CU_ASSERT_EQUAL(sy_catalog_expired(&catalog, &retention, 1, false), ID(1, 17));
    parse(DONE("1.17", "a-7") DONE("1.35", "a-7") DONE("1.1027", "a-7"), 1);
    CU_ASSERT_EQUAL(sy_catalog_expired(&catalog, &retention, 1, true), ID(1, 35));

    retention.rollbacks[retention.rollback_count++] = (struct sy_rollback){ID(1, 17), ID(1, 35)};
    parse(DONE("1.17", "a-7") DONE("1.35", "a-7"), 1);
    CU_ASSERT_EQUAL(sy_catalog_expired(&catalog, &retention, 1, false), 0);
    parse(DONE("1.17", "a-7") DONE("2.49", "a-7"), 1);
    CU_ASSERT_EQUAL(sy_catalog_expired(&catalog, &retention, 1, false), ID(1, 17));
}

static void test_other_runs(void)
{
    parse(DONE("1.1", "b-9") DONE("1.3", "b-9"), 1);
    CU_ASSERT(sy_catalog_is_taken(&catalog) && expired(1) == 0);
    parse(DONE("1.1", "a-9"), 1); /* The same secret, but another state folder. */
    CU_ASSERT(sy_catalog_is_taken(&catalog));
    parse(DONE("1.1", "b-9") STARTED("1.3", "b-9") DONE("2.5", "a-7") DONE("2.7", "a-7"), 1);
    CU_ASSERT(!sy_catalog_is_taken(&catalog) && expired(2) == 0);
    CU_ASSERT_EQUAL(expired(1), ID(2, 5));

    parse(DONE("1.1", "b-7") DONE("1.3", "b-7") DONE("102.5", "a-7"), 1); /* We were restored from 1.3. */
    CU_ASSERT_EQUAL(expired(1), ID(1, 1));
    parse(DONE("1.3", "b-7") DONE("102.5", "a-7"), 1);
    CU_ASSERT_EQUAL(expired(1), 0);

    parse(STARTED("5.1", "b-9"), 1);
    CU_ASSERT(!sy_catalog_is_taken(&catalog) && next(ID(1, 1)) == SY_CATALOG_UPLOAD);
    CU_ASSERT_EQUAL(next(ID(5, 1)), SY_CATALOG_IDLE);
    parse("1.1/shard-0-of-2.a-7.started\n1.1/shard-0-of-2.done\n1.1/shard-1-of-2.b-9.started\n1.1/shard-1-of-2.done",
          2);
    CU_ASSERT_EQUAL(sy_catalog_complete(&catalog), 0);
}

static void test_commands(void)
{
    char text[DL_COMMAND_BYTES];
    struct dl_command got = {0}, sent = {.verb = "checkpoint", .name = "before-1.0", .expires = 100};
    CU_ASSERT_FATAL(dl_command_sign("secret", &sent, text) && dl_command_verify("secret", text, 99, &got));
    CU_ASSERT(strcmp(got.verb, sent.verb) == 0 && got.id[0] == 0 && strcmp(got.name, sent.name) == 0);
    CU_ASSERT(!dl_command_verify("secret", text, 100, &got) && !dl_command_verify("other", text, 99, &got));
    for (size_t i = 0; text[i] != 0; i++) {
        text[i] ^= 1;
        CU_ASSERT_FALSE(dl_command_verify("secret", text, 99, &got));
        text[i] ^= 1;
    }
    CU_ASSERT_FALSE(dl_command_sign("secret", &(struct dl_command){.verb = "checkpoint", .name = "a&b"}, text));
}

enum { SHARDS = 4, CHECKPOINT_TICKS = 10, UPLOAD_TICKS_MAX = 80, TICKS = 1500 };

static void put_marker(struct dl_buf *listing, uint64_t id, uint32_t shard, const char *mark)
{
    char path[SY_CATALOG_PATH_MAX];
    dl_buf_printf(listing, "%s\n", sy_catalog_path(&catalog, id, shard, mark, path) + sizeof SY_CATALOG_FOLDER);
    parse(listing->data, SHARDS);
}

/* Uploads take up to eight checkpoint intervals, shards keep two checkpoints, and some uploads fail in the first half.
 * Returns the newest complete checkpoint. */
static uint64_t simulate(uint64_t seed)
{
    struct dl_rng rng;
    struct dl_buf listing;
    uint64_t uploading[SHARDS] = {0}, busy_until[SHARDS] = {0};
    dl_rng_init(&rng, seed, 0);
    dl_buf_init(&listing, 1 << 20);
    parse("", SHARDS);
    for (uint64_t now = 2 * (uint64_t)CHECKPOINT_TICKS; now < TICKS; now++) {
        for (uint32_t s = 0; s < SHARDS; s++) {
            if (now < busy_until[s]) {
                continue;
            }
            if (uploading[s] != 0 && (now > TICKS / 2 || dl_rng_below(&rng, 4) != 0)) {
                put_marker(&listing, uploading[s], s, SY_MARK_DONE);
            }
            uint64_t newest = ID(1, (now - s) / CHECKPOINT_TICKS * 16 + 1), id = 0;
            catalog.shard = s;
            enum sy_catalog_step step = sy_catalog_next(&catalog, (const uint64_t[]){newest, newest - 16}, 2, &id);
            uploading[s] = step == SY_CATALOG_UPLOAD ? id : 0;
            busy_until[s] = now + 1 + dl_rng_below(&rng, uploading[s] != 0 ? UPLOAD_TICKS_MAX : CHECKPOINT_TICKS / 2);
            if (step == SY_CATALOG_UPLOAD || step == SY_CATALOG_SKIP) {
                put_marker(&listing, id, s, step == SY_CATALOG_SKIP ? SY_MARK_SKIPPED : SY_MARK_STARTED);
            }
        }
    }
    dl_buf_release(&listing);
    return sy_catalog_complete(&catalog);
}

static void test_slow_shards_agree(void)
{
    for (uint64_t seed = 1; seed <= 8; seed++) {
        CU_ASSERT(simulate(seed) >= ID(1, (TICKS - 3 * UPLOAD_TICKS_MAX) / CHECKPOINT_TICKS * 16 + 1));
    }
}

static void test_requests(void)
{
    char query[SY_TRANSFER_QUERY_MAX];
    struct sy_transfer_request got, sent = {.verb = SY_TRANSFER_READ,
                                            .session = UINT64_MAX,
                                            .expires = 100,
                                            .offset = UINT64_C(1) << 40,
                                            .size = 7,
                                            .name = "tape.db"};
    sy_transfer_sign("secret", &sent, query);
    CU_ASSERT_FATAL(sy_transfer_verify("secret", query, 100, &got));
    CU_ASSERT(got.verb == sent.verb && got.session == sent.session && got.offset == sent.offset && got.size == 7);
    CU_ASSERT_STRING_EQUAL(got.name, "tape.db");
    CU_ASSERT_FALSE(sy_transfer_verify("secret", query, 101, &got));
    CU_ASSERT_FALSE(sy_transfer_verify("other", query, 100, &got));
    for (size_t i = 0; query[i] != 0; i++) {
        query[i] ^= 1;
        CU_ASSERT_FALSE(sy_transfer_verify("secret", query, 100, &got));
        query[i] ^= 1;
    }
    snprintf(sent.name, sizeof sent.name, "../tape.db");
    sy_transfer_sign("secret", &sent, query);
    CU_ASSERT_FALSE(sy_transfer_verify("secret", query, 100, &got));
}

static void seal(enum dl_rc status, struct dl_buf *body)
{
    dl_buf_clear(body);
    sy_transfer_seal("secret", "query", status, "weights", 7, body);
}

static void test_responses(void)
{
    struct dl_buf body;
    struct dl_err err;
    dl_buf_init(&body, SY_TRANSFER_BODY_MAX);
    seal(DL_OK, &body);
    size_t size = body.size;
    CU_ASSERT_PTR_NULL(memmem(body.data, size, "weights", 7));
    CU_ASSERT(sy_transfer_unseal("secret", "query", &body, &err) == DL_OK && strcmp(body.data, "weights") == 0);
    seal(DL_EGONE, &body);
    CU_ASSERT(sy_transfer_unseal("secret", "query", &body, &err) == DL_EGONE && strcmp(err.text, "weights") == 0);
    seal(DL_OK, &body);
    CU_ASSERT_EQUAL(sy_transfer_unseal("secret", "another query", &body, &err), DL_EPROTO);
    for (size_t i = 0; i < size; i++) {
        seal(DL_OK, &body);
        body.data[i] ^= 1;
        CU_ASSERT_EQUAL(sy_transfer_unseal("secret", "query", &body, &err), DL_EPROTO);
        seal(DL_OK, &body);
        body.size = i;
        CU_ASSERT_EQUAL(sy_transfer_unseal("secret", "query", &body, &err), DL_EPROTO);
    }
    dl_buf_release(&body);
}

static void test_scratch_file(void)
{
    struct dl_tensor shapes[] = {{.rank = 1, .shape = {3000}}, {.rank = 1, .shape = {5}}};
    const struct dl_layout layout = {.tensor_count = 2, .tensors = shapes, .elements = 3005};
    char folder[PATH_MAX];
    struct sy_tensors tensors;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_folder_temporary("/tmp", folder, &err), DL_OK);
    CU_ASSERT_EQUAL_FATAL(sy_tensors_init(&layout, 100, folder, &tensors, &err), DL_OK);
    tensors.values[1][4] = 2;
    CU_ASSERT_EQUAL(madvise(tensors.mapping, tensors.bytes, MADV_DONTNEED), 0); /* Anonymous memory would be zeroed. */
    CU_ASSERT(tensors.values[1] == tensors.values[0] + 3000 && tensors.values[1][4] == 2);
    sy_tensors_release(&tensors);
    CU_ASSERT_EQUAL(rmdir(folder), 0);
}

UNIT_MAIN("backup",
          {"a named checkpoint that the bucket lacks is uploaded",
           test_a_named_checkpoint_that_the_bucket_lacks_is_uploaded},
          {"bucket URLs become rclone paths", test_urls},
          {"only checkpoints that every shard finished count", test_complete_and_expired},
          {"a named checkpoint stays until it is removed", test_a_named_checkpoint_stays_until_it_is_removed},
          {"uploads skip no requested checkpoint", test_uploads_skip_no_requested_checkpoint},
          {"a requested checkpoint outlives the next upload", test_a_requested_checkpoint_outlives_the_next_upload},
          {"a bad checkpoint never replaces the only other one",
           test_a_bad_checkpoint_never_replaces_the_only_other_one},
          {"a run prunes only its own lineage", test_other_runs}, {"commands need the job's secret", test_commands},
          {"shards with slow uploads complete the same checkpoints", test_slow_shards_agree},
          {"requests need the job's secret", test_requests}, {"responses are encrypted and verified", test_responses},
          {"a model larger than memory uses a scratch file", test_scratch_file})
