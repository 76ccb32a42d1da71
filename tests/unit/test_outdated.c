/* Tests the rules for learners with earlier data (syncer/core/data/revisions.h) or abandoned code (abandoned.h). */
#include "common/mem.h"
#include "syncer/core/members/abandoned.h"
#include "syncer/core/members/admission.h"
#include "tests/unit/core_rig.h"

#define LAYOUT 70
#define OLD "items=100 seed=1"
#define NEW "items=200 seed=1"
#define OTHER "items=300 seed=1"
#define OLD_POSITIONS 5000

/* --- data --- */

/* The job asks for revision 3, and had revision 2 before. */
static struct rig *start(bool has_begun, const char *kept, const char *old)
{
    struct rig *rig = rig_spec();
    struct sy_revisions revisions = {.current = has_begun ? 3 : 2, .count = has_begun};
    revisions.earlier[0] = (struct sy_revision){.number = has_begun ? 2 : 0, .positions = OLD_POSITIONS};
    snprintf(revisions.earlier[0].identity, sizeof revisions.earlier[0].identity, "%s", has_begun ? old : "");
    rig->spec->training.data.revision = 3;
    rig_start(rig);
    sy_core_restore_totals(rig->core, &(struct sy_core_totals){.rounds_merged = 9});
    sy_core_restore_revisions(rig->core, &revisions);
    sy_core_restore_admission(rig->core, LAYOUT, kept);
    return rig;
}

struct applicant {
    uint32_t stated;
    const char *data;
    uint64_t step;
    enum dl_role role;
    bool is_site, has_other_tensors;
};

enum outcome { CURRENT, OUTDATED, BEGINS, WAITS, REFUSED };

static enum outcome apply(struct rig *rig, struct applicant who, uint32_t *member)
{
    struct dl_wire_hello hello = rig_hello_of(rig, who.role == DL_ROLE_LEARNER ? 0 : -1, 100);
    hello.role = (uint8_t)who.role;
    hello.data_revision = who.stated;
    hello.step = who.step;
    snprintf(hello.data, sizeof hello.data, "%s", who.data);
    const struct sy_application application = {
        .hello = &hello, .layout_hash = LAYOUT + who.has_other_tensors, .is_site = who.is_site};
    struct sy_ruling ruling;
    if (sy_core_on_application(rig->core, &application, &ruling, &rig->refuse) != DL_OK) {
        return sy_core_awaits_revision(rig->core)                           ? BEGINS
               : dl_refusal_is_temporary((enum dl_refusal)rig->refuse.code) ? WAITS
                                                                            : REFUSED;
    }
    CU_ASSERT_EQUAL_FATAL(rig_hello(rig, &hello, member), DL_OK);
    return sy_core_has_outdated_data(rig->core, *member) ? OUTDATED : CURRENT;
}

static void test_only_a_learner_of_the_new_revision_begins_or_defines_it(void)
{
    /* The outcomes before the revision has begun, while it has no identity, and once NEW is its identity. */
    static const struct {
        struct applicant who;
        enum outcome outcomes[3];
    } rows[] = {
        {{.stated = 2, .data = OLD}, {CURRENT, OUTDATED, OUTDATED}},
        {{.stated = 2, .data = OLD, .step = 9}, {CURRENT, OUTDATED, OUTDATED}},
        {{.stated = 2, .data = NEW}, {OUTDATED, OUTDATED, OUTDATED}}, /* Its files were changed in place. */
        {{.stated = 2, .data = ""}, {CURRENT, CURRENT, CURRENT}},
        {{.stated = 2, .data = OLD, .is_site = true}, {CURRENT, WAITS, WAITS}},
        {{.stated = 2, .data = OLD, .role = DL_ROLE_EVALUATOR}, {CURRENT, WAITS, WAITS}},
        {{.stated = 3, .data = NEW}, {BEGINS, CURRENT, CURRENT}},
        {{.stated = 3, .data = OLD}, {BEGINS, CURRENT, REFUSED}},
        {{.stated = 3, .data = NEW, .has_other_tensors = true}, {REFUSED, REFUSED, REFUSED}},
        {{.stated = 3, .data = NEW, .role = DL_ROLE_EVALUATOR}, {CURRENT, CURRENT, CURRENT}},
        {{.stated = 4, .data = OTHER}, {WAITS, WAITS, WAITS}}, /* The syncer is yet to be restarted. */
        {{.stated = 1, .data = OTHER}, {WAITS, WAITS, WAITS}},
        {{.data = OLD}, {CURRENT, OUTDATED, OUTDATED}}, /* Learners of 0.4.0 state nothing. */
        {{.data = OLD, .step = 9}, {CURRENT, OUTDATED, OUTDATED}},
        {{.data = OLD, .is_site = true}, {CURRENT, WAITS, WAITS}},
        {{.data = NEW}, {BEGINS, CURRENT, CURRENT}},
        {{.data = OTHER}, {BEGINS, CURRENT, REFUSED}},
    };
    for (size_t i = 0; i < 3 * DL_COUNT_OF(rows); i++) {
        const char *const kept[] = {OLD, "", NEW};
        const struct applicant who = rows[i / 3].who;
        struct rig *rig = start(i % 3 > 0, kept[i % 3], OLD);
        uint32_t member;
        enum outcome outcome = apply(rig, who, &member);
        if (outcome != rows[i / 3].outcomes[i % 3]) {
            printf("\nrow %zu, column %zu: %d\n", i / 3, i % 3, outcome);
        }
        CU_ASSERT_EQUAL(outcome, rows[i / 3].outcomes[i % 3]);
        bool defines = i % 3 == 1 && outcome == CURRENT && who.role == DL_ROLE_LEARNER;
        CU_ASSERT_STRING_EQUAL(sy_core_data_identity(rig->core), defines ? who.data : kept[i % 3]);
        rig_free(rig);
    }
}

static void test_the_built_in_trainer_has_the_revision_of_its_manifest(void)
{
    struct rig *rig = start(false, "revision=2 files=1", "");
    uint32_t member;
    CU_ASSERT_EQUAL(apply(rig, (struct applicant){.stated = 3, .data = "revision=2 files=1"}, &member), CURRENT);
    CU_ASSERT_EQUAL(apply(rig, (struct applicant){.stated = 2, .data = "revision=3 files=2"}, &member), BEGINS);
    rig_free(rig);
}

static void test_an_outdated_learner_goes_on_where_its_revision_ended(void)
{
    static const struct {
        const char *data;
        uint64_t first, count;
    } rows[] = {{OLD, OLD_POSITIONS, 4 * SY_LEASE_STEPS}, {"layout=8x4x2 span=4096", 2 * 4096, 4096}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct rig *rig = start(true, NEW, rows[i].data);
        uint32_t member = SY_NO_MEMBER;
        CU_ASSERT_EQUAL_FATAL(apply(rig, (struct applicant){.data = rows[i].data, .step = 9}, &member), OUTDATED);
        for (uint64_t k = 0; k < 2; k++) {
            const struct dl_wire_lease_request request = {.last = 7 + k, .batch = 4, .want = 1};
            sy_core_on_lease_request(rig->core, rig->now_ns, member, &request);
            rig_event(rig);
            CU_ASSERT_FATAL(rig_count(rig, SY_ACT_LEASE) == 1 && rig_count(rig, SY_ACT_LEDGER) == 0);
            const struct dl_wire_lease *lease = &rig_action(rig, SY_ACT_LEASE, 0)->as.lease;
            CU_ASSERT(lease->revoked == 0 && lease->lease == 8 + k);
            CU_ASSERT(lease->first == rows[i].first + k * rows[i].count && lease->count == rows[i].count);
        }
        rig_free(rig);
    }
}

/* --- code --- */

enum { BUGGY = 0xa1, FIXED = 0xb2, SITES_OWN = 0xc3, LAB = 7, CLOUD = 8, DISCARDED = 1000 };

static struct sy_abandoned list;

/* As after a restart of the syncer. */
static enum sy_code_state state_of(uint64_t digest, uint64_t invitation)
{
    static char text[SY_ABANDONED_TEXT_BYTES];
    sy_abandoned_write(&list, text);
    sy_abandoned_read(text, &list);
    return sy_abandoned_state(&list, digest, invitation);
}

static void owner_runs(uint64_t first, uint64_t second, uint64_t tokens)
{
    (void)sy_abandoned_review(&list, (const uint64_t[]){first, second}, 2, tokens);
}

static void test_code_is_abandoned_by_a_rollback_and_a_change_together(void)
{
    list = (struct sy_abandoned){0};
    owner_runs(FIXED, FIXED, 0);
    CU_ASSERT_EQUAL(state_of(BUGGY, LAB), SY_CODE_ALLOWED);
    sy_abandoned_add(&list, BUGGY, DISCARDED);
    CU_ASSERT_FALSE(sy_abandoned_review(&list, NULL, 0, 0));
    CU_ASSERT_EQUAL(state_of(BUGGY, LAB), SY_CODE_IN_DOUBT);
    owner_runs(BUGGY, BUGGY, DISCARDED); /* The owner edits the job only after it has resumed. */
    CU_ASSERT_EQUAL(state_of(BUGGY, LAB), SY_CODE_ALLOWED);
    owner_runs(BUGGY, FIXED, 2 * DISCARDED);
    owner_runs(FIXED, FIXED, 3 * DISCARDED);
    CU_ASSERT_EQUAL(state_of(BUGGY, LAB), SY_CODE_ABANDONED);
    CU_ASSERT(state_of(FIXED, LAB) == SY_CODE_ALLOWED && state_of(SITES_OWN, LAB) == SY_CODE_ALLOWED &&
              state_of(0, LAB) == SY_CODE_ALLOWED);

    sy_abandoned_accept(&list, LAB);
    CU_ASSERT(state_of(BUGGY, LAB) == SY_CODE_ALLOWED && state_of(BUGGY, CLOUD) == SY_CODE_ABANDONED);
    sy_abandoned_add(&list, FIXED, 4 * DISCARDED);
    CU_ASSERT_EQUAL(state_of(BUGGY, LAB), SY_CODE_ABANDONED);
}

static void test_code_that_the_owner_has_kept_may_change_later(void)
{
    list = (struct sy_abandoned){0};
    sy_abandoned_add(&list, BUGGY, DISCARDED);
    owner_runs(BUGGY, BUGGY, DISCARDED + 1);
    owner_runs(FIXED, FIXED, DISCARDED + 2);
    CU_ASSERT_EQUAL(state_of(BUGGY, LAB), SY_CODE_ALLOWED);
}

static void test_a_full_list_forgets_the_oldest(void)
{
    list = (struct sy_abandoned){0};
    for (uint64_t i = 0; i <= SY_ABANDONED_MAX; i++) {
        sy_abandoned_add(&list, UINT64_MAX - i, UINT64_MAX);
    }
    for (uint64_t i = 0; i <= DL_GRANTS_MAX; i++) {
        sy_abandoned_accept(&list, UINT64_MAX - i);
    }
    CU_ASSERT(state_of(UINT64_MAX, LAB) == SY_CODE_ALLOWED && state_of(UINT64_MAX - 1, LAB) == SY_CODE_IN_DOUBT);
    CU_ASSERT_EQUAL(state_of(UINT64_MAX - 1, UINT64_MAX), SY_CODE_IN_DOUBT);
    CU_ASSERT_EQUAL(state_of(UINT64_MAX - 1, UINT64_MAX - DL_GRANTS_MAX), SY_CODE_ALLOWED);
}

UNIT_MAIN("outdated", {"who begins a revision", test_only_a_learner_of_the_new_revision_begins_or_defines_it},
          {"the built-in trainer's revision", test_the_built_in_trainer_has_the_revision_of_its_manifest},
          {"outdated leases", test_an_outdated_learner_goes_on_where_its_revision_ended},
          {"abandoned code", test_code_is_abandoned_by_a_rollback_and_a_change_together},
          {"code that was kept", test_code_that_the_owner_has_kept_may_change_later},
          {"a full list", test_a_full_list_forgets_the_oldest})
