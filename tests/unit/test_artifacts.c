/* Tests the choice of the keeper, the index and its lease, packs, and the limits of artifacts. */
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "syncer/artifacts/keeper.h"
#include "syncer/artifacts/lead.h"
#include "syncer/artifacts/pack.h"
#include "syncer/artifacts/store.h"
#include "tests/unit/unit.h"

#define S INT64_C(1000000000)

static const struct sy_applicant first = {.process = 10, .bytes = 500}, restarted = {.process = 12, .bytes = 500},
                                 second = {.learner = 1, .process = 11, .bytes = 500};

static void test_the_keeper_stays_while_it_offers(void)
{
    struct sy_keeper keeper = {0};
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, first, false, S), SY_KEEPER_KEEP);
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, second, true, 2 * S), SY_KEEPER_WAIT);
    CU_ASSERT_EQUAL(sy_keeper_view(&keeper, 500, 2 * S).phase, DL_KEEPING_READY);
    CU_ASSERT_EQUAL(sy_keeper_view(&keeper, 499, 2 * S).phase, DL_KEEPING_NO_ROOM);
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, restarted, true, 3 * S), SY_KEEPER_KEEP);
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, second, false, 4 * S), SY_KEEPER_KEEP);
    CU_ASSERT_EQUAL(sy_keeper_view(&keeper, 500, 100 * S).phase, DL_KEEPING_NONE);
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, first, true, 100 * S), SY_KEEPER_KEEP);
    CU_ASSERT_FALSE(sy_keeper_on_claim(&keeper, first, false, 101 * S));
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, second, true, 101 * S), SY_KEEPER_KEEP);
}

static void test_one_learner_stores(void)
{
    struct sy_keeper keeper = {0};
    sy_keeper_on_offer(&keeper, first, false, S);
    sy_keeper_on_ask(&keeper, second.learner, S);
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, first, true, S), SY_KEEPER_KEEP);
    sy_keeper_on_ask(&keeper, first.learner, S);
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, first, true, S), SY_KEEPER_LEAVE);
    CU_ASSERT_FALSE(sy_keeper_on_claim(&keeper, second, true, S)); /* Its pod has only a grace period. */
    CU_ASSERT(sy_keeper_on_claim(&keeper, first, false, S));
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, first, true, S), SY_KEEPER_WAIT);
    keeper = (struct sy_keeper){0}; /* The syncer restarts. */
    sy_keeper_on_progress(&keeper, first, 100, 50 * S);
    CU_ASSERT_FALSE(sy_keeper_on_claim(&keeper, second, true, 50 * S));
    CU_ASSERT_EQUAL(sy_keeper_view(&keeper, 0, 50 * S).stored, 100);
    CU_ASSERT_EQUAL(sy_keeper_view(&keeper, 0, 150 * S).phase, DL_KEEPING_FAILED);
    sy_keeper_on_release(&keeper, first.process, true);
    sy_keeper_on_ask(&keeper, first.learner, 150 * S);
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, restarted, true, 151 * S), SY_KEEPER_WAIT);
    CU_ASSERT_FALSE(sy_keeper_on_claim(&keeper, second, true, 200 * S));
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, restarted, true, 200 * S), SY_KEEPER_KEEP);
}

static enum dl_rc extract(const char *parent, const char *text, char out[PATH_MAX])
{
    char pack[PATH_MAX];
    struct dl_err err;
    CU_ASSERT_EQUAL(dl_atomic_file_put(dl_path_join(parent, "pack", pack), text, strlen(text), &err), DL_OK);
    return sy_pack_extract(pack, dl_path_join(parent, "out", out), &err);
}

static void test_every_range_of_a_pack(void)
{
    static const char text[] = "3 logs/a\nx\ny0 results/b c\n2 results/d/e\nzz";
    static const char *const malformed[] = {
        "1 ../x\nx", "1 results/../../x\nx", "1 /x\nx", "2 logs/x\nx", "-1 logs/x\n", "0 logs/x", "logs/x\n"};
    char parent[PATH_MAX], folder[PATH_MAX], got[sizeof text];
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_folder_temporary("/tmp", parent, &err), DL_OK);
    CU_ASSERT_EQUAL(extract(parent, text, folder), DL_OK);
    for (size_t offset = 0; offset < sizeof text; offset++) {
        for (size_t wanted = 0; wanted <= sizeof text; wanted++) {
            size_t size = wanted;
            CU_ASSERT_EQUAL(sy_pack_read(folder, SY_AREAS_EXPORTED, offset, got, &size, &err), DL_OK);
            CU_ASSERT(size == DL_MIN(wanted, strlen(text) - offset) && memcmp(got, text + offset, size) == 0);
        }
    }
    for (size_t i = 0; i < DL_COUNT_OF(malformed); i++) {
        CU_ASSERT_EQUAL(extract(parent, malformed[i], folder), DL_ECORRUPT);
    }
    dl_folder_remove(parent);
}

static void test_the_old_file_stays_when_the_volume_fills(void)
{
    static const char text[] = "3 results/a\nold";
    char parent[PATH_MAX], folder[PATH_MAX], got[32] = "", chunk[] = "x";
    size_t size = sizeof got - 1;
    struct dl_err err;
    struct dl_buf response;
    dl_buf_init(&response, 64);
    CU_ASSERT_EQUAL_FATAL(dl_folder_temporary("/tmp", parent, &err), DL_OK);
    CU_ASSERT_EQUAL(extract(parent, text, folder), DL_OK);
    SY_AUTO_FOLDER store;
    sy_artifacts_start(&store, folder, S);
    struct sy_artifact_request request = {
        .verb = SY_ARTIFACT_WRITE, .name = "results/a", .size = 2, .body = chunk, .body_size = 1, .now_ns = S};
    CU_ASSERT_EQUAL(sy_artifacts_execute(&store, &request, &response, &err), DL_OK);
    request.offset = 1;
    request.reserve = UINT64_MAX;
    CU_ASSERT_EQUAL(sy_artifacts_execute(&store, &request, &response, &err), DL_EFULL);
    request.reserve = 0;
    CU_ASSERT_EQUAL(sy_artifacts_execute(&store, &request, &response, &err), DL_EGONE); /* Its room was given back. */
    CU_ASSERT_EQUAL(sy_pack_read(folder, SY_AREAS_EXPORTED, 0, got, &size, &err), DL_OK);
    CU_ASSERT_STRING_EQUAL(got, text);
    dl_buf_release(&response);
    dl_folder_remove(parent);
}

static void test_the_lease_passes_on_release_silence_or_idleness(void)
{
    struct sy_lead lead = {0};
    CU_ASSERT(sy_lead_on_ask(&lead, 1, false, S));
    CU_ASSERT_FALSE(sy_lead_on_ask(&lead, 2, true, 2 * S));
    sy_lead_on_release(&lead, 2);
    CU_ASSERT_FALSE(sy_lead_on_ask(&lead, 2, false, 15 * S));
    CU_ASSERT(sy_lead_on_ask(&lead, 2, false, 16 * S));
    sy_lead_on_release(&lead, 2);
    CU_ASSERT(sy_lead_on_ask(&lead, 3, false, 16 * S));
    for (int64_t at = 17; at < 400; at++) { /* It stores for a while, and then hangs. */
        if (at <= 200) {
            sy_lead_on_write(&lead, 3, at * S);
        }
        CU_ASSERT_EQUAL(sy_lead_on_ask(&lead, 3, true, at * S), at <= 320);
        CU_ASSERT_EQUAL(sy_lead_on_ask(&lead, 4, false, at * S), at >= 320);
    }
    lead = sy_lead_inherited(S);
    CU_ASSERT_FALSE(sy_lead_on_ask(&lead, 2, false, 2 * S));
    CU_ASSERT(sy_lead_on_ask(&lead, 1, true, 3 * S));
    lead = sy_lead_inherited(S);
    CU_ASSERT(sy_lead_on_ask(&lead, 2, false, 16 * S));
}

static enum dl_rc put(struct sy_folder *store, struct sy_artifact_request request, const char *name)
{
    char byte[] = "x";
    struct dl_err err;
    struct dl_buf response;
    dl_buf_init(&response, 1024);
    snprintf(request.name, sizeof request.name, "%s", name);
    request.verb = SY_ARTIFACT_WRITE;
    request.body = byte;
    request.body_size = 1;
    request.now_ns = S;
    enum dl_rc rc = sy_artifacts_execute(store, &request, &response, &err);
    dl_buf_release(&response);
    return rc;
}

static void test_the_limits_follow_the_model(void)
{
    char folder[PATH_MAX];
    struct dl_err err;
    SY_AUTO_FOLDER store;
    CU_ASSERT_EQUAL_FATAL(dl_folder_temporary("/tmp", folder, &err), DL_OK);
    sy_artifacts_start(&store, folder, S);
    const uint64_t parameters = 8000000000, limit = DL_ARTIFACTS_RESULTS_BYTES + 4 * parameters;
    sy_index_put(&store.index, &(struct sy_entry){.name = "results/models", .size = limit - 10});
    struct sy_artifact_request request = {.parameters = parameters, .size = 11};
    CU_ASSERT_EQUAL(put(&store, request, "results/a"), DL_EFULL);
    request.size = 10;
    CU_ASSERT_EQUAL(put(&store, request, "results/a"), DL_OK);
    request.size = 20;
    request.freed_bytes = 10;
    CU_ASSERT_EQUAL(put(&store, request, "results/a"), DL_OK);
    for (int i = 2; i < DL_ARTIFACTS_FILES_MAX; i++) {
        struct sy_entry entry = {0};
        snprintf(entry.name, sizeof entry.name, "results/%d", i);
        sy_index_put(&store.index, &entry);
    }
    request.size = 1;
    CU_ASSERT_EQUAL(put(&store, request, "results/a"), DL_OK);
    CU_ASSERT_EQUAL(put(&store, request, "results/b"), DL_EFULL);
    CU_ASSERT_EQUAL(put(&store, request, "results/a"), DL_OK);
    request.freed_files = 1;
    CU_ASSERT_EQUAL(put(&store, request, "results/b"), DL_OK);
    dl_folder_remove(folder);
}

static void test_a_journal_that_is_cut_anywhere_recovers(void)
{
    char folder[PATH_MAX], path[PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err err;
    SY_AUTO_FOLDER store;
    CU_ASSERT_EQUAL_FATAL(dl_folder_temporary("/tmp", folder, &err), DL_OK);
    sy_artifacts_start(&store, folder, S);
    const struct sy_artifact_request request = {.size = 1, .round = 7, .writer = "learner-3"};
    CU_ASSERT(put(&store, request, "results/a") == DL_OK && put(&store, request, "results/b") == DL_OK);
    CU_ASSERT_EQUAL_FATAL(dl_file_read(dl_path_join(folder, DL_ARTIFACTS_INDEX_FILE, path), 4096, &text, &size, &err),
                          DL_OK);
    for (size_t kept = size % 20; kept <= size; kept += 20) {
        CU_ASSERT_EQUAL(dl_atomic_file_put(path, text, kept, &err), DL_OK);
        for (int start = 0; start < 2; start++) {
            sy_folder_release(&store);
            sy_artifacts_start(&store, folder, 2 * S);
            const struct sy_entry *last = sy_index_find(&store.index, SY_ENTRY_FILE, "results/b");
            CU_ASSERT_FATAL(store.index.count == 2 && last != NULL);
            CU_ASSERT_STRING_EQUAL(last->hash, "2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881");
            CU_ASSERT_EQUAL(last->round == 7 && strcmp(last->writer, "learner-3") == 0, kept == size);
        }
    }
    dl_folder_remove(folder);
}

static void test_a_month_of_deletions_stays_bounded(void)
{
    struct sy_index index = {0};
    struct sy_entry entry = {.name = "results/first"};
    sy_index_record(&index, &entry);
    for (int i = 1; i <= 50000; i++) {
        entry = (struct sy_entry){.stored_ns = i, .size = 5};
        snprintf(entry.name, sizeof entry.name, "results/checkpoint-%d", i);
        sy_index_record(&index, &entry);
        entry.is_gone = true;
        sy_index_record(&index, &entry);
        sy_index_trim(&index);
    }
    CU_ASSERT(index.count <= 2 * DL_ARTIFACTS_FILES_MAX + 1 && index.trimmed > 0);
    CU_ASSERT(index.files[SY_AREA_RESULTS] == 1 && index.bytes[SY_AREA_RESULTS] == 0);
    CU_ASSERT_PTR_NOT_NULL(sy_index_find(&index, SY_ENTRY_FILE, "results/first"));
    CU_ASSERT_PTR_NOT_NULL(sy_index_slot(&index, SY_ENTRY_FILE, entry.name));
    sy_index_release(&index);
}

UNIT_MAIN("artifacts", {"the keeper stays while it offers", test_the_keeper_stays_while_it_offers},
          {"one learner stores", test_one_learner_stores}, {"every range of a pack", test_every_range_of_a_pack},
          {"the old file stays when the volume fills", test_the_old_file_stays_when_the_volume_fills},
          {"the lease passes on release, silence or idleness", test_the_lease_passes_on_release_silence_or_idleness},
          {"the limits follow the model", test_the_limits_follow_the_model},
          {"a journal that is cut anywhere recovers", test_a_journal_that_is_cut_anywhere_recovers},
          {"a month of deletions stays bounded", test_a_month_of_deletions_stays_bounded})
