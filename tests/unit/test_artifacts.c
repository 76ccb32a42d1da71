/* Tests the choice of the keeper, packs of artifacts, and the room that artifacts leave for the weights. */
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/folder.h"
#include "syncer/artifacts/keeper.h"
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
    struct sy_artifact_request request = {
        .verb = SY_ARTIFACT_WRITE, .name = "results/a", .size = 2, .body = chunk, .body_size = 1};
    CU_ASSERT_EQUAL(sy_artifacts_execute(folder, &request, &response, &err), DL_OK);
    request.offset = 1;
    request.reserve = UINT64_MAX;
    CU_ASSERT_EQUAL(sy_artifacts_execute(folder, &request, &response, &err), DL_EFULL);
    request.reserve = 0;
    CU_ASSERT_EQUAL(sy_artifacts_execute(folder, &request, &response, &err), DL_EGONE); /* Its room was given back. */
    CU_ASSERT_EQUAL(sy_pack_read(folder, SY_AREAS_EXPORTED, 0, got, &size, &err), DL_OK);
    CU_ASSERT_STRING_EQUAL(got, text);
    dl_buf_release(&response);
    dl_folder_remove(parent);
}

UNIT_MAIN("artifacts", {"the keeper stays while it offers", test_the_keeper_stays_while_it_offers},
          {"one learner stores", test_one_learner_stores}, {"every range of a pack", test_every_range_of_a_pack},
          {"the old file stays when the volume fills", test_the_old_file_stays_when_the_volume_fills})
