/* Tests the table of a job's zones, whom the syncers bill by it, and the warning about traffic between zones. */
#include <math.h>

#include "common/mem.h"
#include "operator/reconcile/crossing.h"
#include "syncer/core/exchange/billing.h"
#include "tests/unit/unit.h"

static uint32_t draw(uint64_t *state, uint32_t below)
{
    *state = *state * UINT64_C(6364136223846793005) + 1;
    return (uint32_t)(*state >> 33) % below;
}

static struct dl_zones table(const char *text)
{
    struct dl_zones zones = {0};
    struct dl_err err;
    CU_ASSERT(text[0] == 0 || dl_zones_parse(text, &zones, &err) == DL_OK);
    return zones;
}

/* Names are as long as a label allows if `count` is even. */
static struct dl_zones drawn_table(uint64_t *state, uint32_t count, uint32_t shards, uint32_t learners)
{
    struct dl_zones zones = {0};
    for (uint32_t i = 0; i < count; i++) {
        char name[DL_SPEC_NAME_MAX];
        snprintf(name, sizeof name, "z%0*u", count % 2 == 0 ? DL_SPEC_NAME_MAX - 2 : 9, i);
        CU_ASSERT_EQUAL(dl_zones_add(&zones, name), i + 1);
    }
    for (uint32_t i = 0; i < shards + learners; i++) {
        *(i < shards ? &zones.shards[i] : &zones.learners[i - shards]) = (uint8_t)(1 + draw(state, count));
    }
    return zones;
}

static void test_a_table_survives_its_text(void)
{
    char text[DL_ZONES_TEXT_MAX];
    uint64_t state = 1;
    for (uint32_t count = 1; count <= DL_ZONES_MAX; count++) {
        struct dl_zones zones = drawn_table(&state, count, DL_SPEC_SHARDS_MAX, DL_SPEC_LEARNERS_MAX);
        zones.learners[draw(&state, DL_SPEC_LEARNERS_MAX)] = DL_ZONE_UNKNOWN;
        dl_zones_write(&zones, text);
        const struct dl_zones again = table(text);
        CU_ASSERT(memcmp(&zones, &again, sizeof zones) == 0 && dl_zones_digest(text) > DL_ZONES_UNTOLD);
        CU_ASSERT_EQUAL(dl_zones_add(&zones, "one-more"), count < DL_ZONES_MAX ? count + 1 : DL_ZONE_UNKNOWN);
    }
    static const char *const wrong[] = {"", "a", "a:a", "a:a:b", "a,a:a:a", "a b:a:a", "a&b:a:a", "a:a:a:", "a:A:a"};
    for (size_t i = 0; i < DL_COUNT_OF(wrong); i++) {
        struct dl_zones zones;
        CU_ASSERT_EQUAL(dl_zones_parse(wrong[i], &zones, &(struct dl_err){0}), DL_EINVAL);
    }
}

/* --- the bill --- */

#define LEARNERS 12

static struct {
    struct dl_spec spec;
    struct sy_shard shard;
    struct sy_member members[LEARNERS];
    struct sy_roster roster;
    struct sy_billing billing;
} job;

/* `sites` has a letter for the site that each learner reports, or _ for none. Shard i has i + 1 elements. */
static void look_from(uint32_t shard, uint32_t shards, const char *own, const char *sites, struct dl_zones zones)
{
    memset(&job, 0, sizeof job);
    job.spec.syncer.shards = shards;
    job.shard = (struct sy_shard){.spec = &job.spec, .index = shard};
    job.roster = (struct sy_roster){.shard = &job.shard, .members = job.members, .end = (uint32_t)strlen(sites)};
    job.billing.site = own;
    for (uint32_t i = 0; i < shards; i++) {
        job.billing.shard_elements[i] = i + 1;
    }
    for (uint32_t m = 0; m < job.roster.end; m++) {
        job.members[m] =
            (struct sy_member){.connected = true, .role = DL_ROLE_LEARNER, .learner = m, .lacks_site = sites[m] == '_'};
        job.members[m].site[0] = sites[m] != '_' ? sites[m] : (char)0;
    }
    sy_roster_set_zones(&job.roster, &zones);
    sy_billing_update(&job.billing, &job.roster);
}

static void test_an_unknown_zone_is_never_free(void)
{
    static const struct {
        const char *own, *sites, *zones, *billed;
    } rows[] = {
        {NULL, "___", "", "---"},        /* One machine, */
        {NULL, "xx_", "", "---"},        /* with one site, */
        {NULL, "xy_", "", "$$-"},        /* and with two. */
        {"a", "ab_", "", "-$$"},         /* The pods have zone labels. */
        {"", "ab_", "", "$$$"},          /* They have none, and the operator has not spoken. */
        {"", "___", "a,b:a:ab_", "-$$"}, /* It has. */
        {"", "_a_", "a,b:b:a", "$$$"},
        {"", "xyx", "a,b:a:aab", "--$"}, /* A node's zone counts, not a pool's name for it. */
        {"", "___", ":a:aa", "---"},     /* No node has a zone, */
        {"", "xy_", ":a:aaa", "$$-"},    /* so the pools' sites count. */
        {"", "___", "a,:a:ab", "-$$"},   /* Only some nodes have one. */
        {"", "__", ",a:a:ab", "-$"},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        char billed[LEARNERS + 1] = "";
        look_from(0, 1, rows[i].own, rows[i].sites, table(rows[i].zones));
        for (uint32_t m = 0; m < job.roster.end; m++) {
            billed[m] = sy_billing_covers(&job.billing, &job.roster, m) ? '$' : '-';
        }
        if (strcmp(billed, rows[i].billed) != 0) {
            printf("row %zu: %s\n", i, billed);
            CU_FAIL("the wrong learners are billed");
        }
    }
    look_from(0, 1, "", "_x", table("east:a:aa"));
    CU_ASSERT(strcmp(job.members[0].site, "east") == 0 && strcmp(job.members[1].site, "x") == 0);
    job.roster.is_remote[0] = true;
    CU_ASSERT(sy_billing_covers(&job.billing, &job.roster, 0));
}

static void test_the_billed_shards_share_the_whole_budget(void)
{
    uint64_t state = 2;
    for (int seed = 0; seed < 200; seed++) {
        uint32_t shards = 1 + draw(&state, 8);
        const struct dl_zones zones = drawn_table(&state, 1 + draw(&state, 3), shards, LEARNERS);
        double shares = 0, per_byte = 0;
        for (uint32_t shard = 0; shard < shards; shard++) {
            double bytes = 0;
            look_from(shard, shards, "", "____________", zones);
            for (uint32_t m = 0; m < LEARNERS; m++) {
                bytes += zones.learners[m] != zones.shards[shard] ? shard + 1 : 0;
            }
            per_byte = per_byte == 0 && bytes > 0 ? job.billing.budget_share / bytes : per_byte;
            CU_ASSERT_DOUBLE_EQUAL(job.billing.budget_share, per_byte * bytes, 1e-12);
            shares += job.billing.budget_share;
        }
        CU_ASSERT_DOUBLE_EQUAL(shares, per_byte > 0, 1e-12);
        CU_ASSERT_EQUAL(job.billing.is_any_billed, per_byte > 0);
    }
    look_from(2, 3, "a", "b", table("")); /* Without a table, each shard has the share of its size. */
    CU_ASSERT_DOUBLE_EQUAL(job.billing.budget_share, 0.5, 1e-12);
}

/* --- the warning --- */

static const char *warning(const char *text, struct op_crossing crossing)
{
    static struct op_problem problem;
    const struct dl_zones zones = table(text);
    crossing.zones = &zones;
    crossing.learner_bytes_per_hour = crossing.learner_bytes_per_hour != 0 ? crossing.learner_bytes_per_hour : 5e11;
    op_crossing_judge(&crossing, &problem);
    return problem.kind != OP_PROBLEM_NONE ? problem.message : "";
}

static void test_a_job_warns_while_much_traffic_crosses(void)
{
    const struct op_crossing running = {.has_trained = true, .takes_budget = true};
    struct op_crossing other = running;
    CU_ASSERT_STRING_EQUAL(warning("east,west:aa:abbb", running),
                           "75 % of the traffic crosses zones, about 1500 GB an hour (syncers: 2 in east; learners: 3 "
                           "in west, 1 in east). Set sync.trafficBudget to the GB an hour that you accept, or move the "
                           "syncers to one zone (docs/kubernetes-reference.md#zones)");
    static const char *const quiet[] = {"",       "a:aa:aaa", "a,b:aa:aab", "a,b:aba:aa",
                                        ":a:aaa", "a:a:",     "a::aa",      "a,b:a:aa__b"};
    for (size_t i = 0; i < DL_COUNT_OF(quiet); i++) {
        CU_ASSERT_STRING_EQUAL(warning(quiet[i], running), "");
    }
    CU_ASSERT_PTR_NOT_NULL(strstr(warning("a,b:a:aaabb", running), "40 % of the traffic"));
    other.learner_bytes_per_hour = 1e8;
    CU_ASSERT_STRING_EQUAL(warning("a,b:a:bb", other), "");
    other.billed_bytes_per_hour = 42e9;
    CU_ASSERT_PTR_NOT_NULL(strstr(warning("a,b:a:bb", other), "about 42 GB"));
    other.has_budget = true;
    CU_ASSERT_STRING_EQUAL(warning("a,b:a:bb", other), "");
    CU_ASSERT_PTR_NULL(strstr(warning("a,b:a:bb", (struct op_crossing){.has_trained = true}), "trafficBudget"));
    CU_ASSERT_PTR_NOT_NULL(strstr(warning("a,b:a:bb", (struct op_crossing){0}), "again with the syncers in b "));
    CU_ASSERT_PTR_NOT_NULL(strstr(warning("a,b,c:a:abc", running), "the syncers and pools"));
    CU_ASSERT_PTR_NOT_NULL(strstr(warning("a,b:aa:aaaabbb", running), "the syncers and pools"));
}

static void test_no_list_of_zones_displaces_the_remedy(void)
{
    char text[DL_ZONES_TEXT_MAX];
    uint64_t state = 3;
    for (uint32_t i = 6; i <= 2 * DL_ZONES_MAX + 1; i++) {
        const struct dl_zones zones = drawn_table(&state, i / 2, DL_SPEC_SHARDS_MAX, DL_SPEC_LEARNERS_MAX);
        dl_zones_write(&zones, text);
        const char *said = warning(text, (struct op_crossing){.has_trained = i % 2 == 1, .takes_budget = true});
        CU_ASSERT_PTR_NOT_NULL(strstr(said, i % 2 == 1 ? "to one zone" : "create the job again"));
    }
}

UNIT_MAIN("zones", {"a table survives its text", test_a_table_survives_its_text},
          {"an unknown zone is never free", test_an_unknown_zone_is_never_free},
          {"the billed shards share the whole budget", test_the_billed_shards_share_the_whole_budget},
          {"a job warns while much traffic crosses", test_a_job_warns_while_much_traffic_crosses},
          {"no list of zones displaces the remedy", test_no_list_of_zones_displaces_the_remedy})
