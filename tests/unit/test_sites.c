/* Remote sites: grants and their orders, leases of learner ids, invitation files, and the core's choice of donors. */
#include "common/auth/invitation.h"
#include "common/buf.h"
#include "common/mem.h"
#include "common/spec/shared.h"
#include "common/status/sites.h"
#include "common/wire/relay.h"
#include "syncer/core/members/id_leases.h"
#include "tests/unit/core_rig.h"
#include "tests/unit/unit.h"

#define NOW 1000

static struct dl_err error;
static const struct dl_grant lab = {.site = "lab", .first = 500, .learners = 3, .serial = 1, .expires = 2 * NOW};

static void test_grants(void)
{
    static struct dl_grants grants, restored;
    struct dl_grant revoked = lab, next = {.site = "b", .first = 502, .learners = 1, .serial = 2, .expires = 2000};
    CU_ASSERT_EQUAL(dl_grants_put(&grants, &lab, NOW, &error), DL_OK);
    CU_ASSERT_EQUAL(dl_grants_put(&grants, &next, NOW, &error), DL_ECONFLICT);
    CU_ASSERT(dl_grants_place(&grants, 700, NOW, &next, &error) == DL_OK && next.first == 700);
    next.learners = 524;
    CU_ASSERT_EQUAL(dl_grants_place(&grants, 16, NOW, &next, &error), DL_EFULL);
    revoked.is_revoked = true;
    CU_ASSERT_EQUAL(dl_grants_put(&grants, &revoked, NOW, &error), DL_OK);
    CU_ASSERT(dl_grants_put(&grants, &lab, NOW, &error) == DL_OK && grants.items[0].is_revoked); /* A replay. */
    CU_ASSERT(dl_grants_place(&grants, 16, NOW, &next, &error) == DL_OK && next.first == 500);
    next.learners = 1;
    CU_ASSERT(dl_grants_place(&grants, 16, NOW, &next, &error) == DL_OK && next.first == 503);
    for (int i = 0; i <= DL_GRANTS_MAX; i++, next.serial++, next.first++) {
        CU_ASSERT_EQUAL(dl_grants_put(&grants, &next, NOW, &error), i < DL_GRANTS_MAX ? DL_OK : DL_EFULL);
    }
    CU_ASSERT_PTR_NULL(dl_grants_find(&grants, lab.serial));
    DL_AUTO_FREE char *text = dl_grants_text(&grants);
    CU_ASSERT(dl_grants_parse(text, &restored, &error) == DL_OK && restored.count == DL_GRANTS_MAX);
    CU_ASSERT_EQUAL(dl_grants_parse("lab.1023.2.1.5.a\n", &restored, &error), DL_ECORRUPT);
}

static void test_renewal(void)
{
    static struct dl_grants grants;
    struct dl_grant longer = lab, other = lab;
    longer.expires = 4 * NOW;
    longer.is_vouched = true;
    CU_ASSERT(dl_grants_put(&grants, &lab, NOW, &error) == DL_OK &&
              dl_grants_put(&grants, &longer, NOW, &error) == DL_OK);
    CU_ASSERT(dl_grants_put(&grants, &lab, NOW, &error) == DL_OK && grants.items[0].expires == 4 * NOW); /* A replay. */
    CU_ASSERT_TRUE(grants.items[0].is_vouched);
    other.serial++;
    other.expires = longer.expires = 8 * NOW;
    CU_ASSERT_EQUAL(dl_grants_put(&grants, &other, 5 * NOW, &error), DL_OK);
    CU_ASSERT_EQUAL(dl_grants_put(&grants, &longer, 5 * NOW, &error), DL_ECONFLICT);
    CU_ASSERT(grants.count == 2 && !dl_grant_is_active(&grants.items[0], 5 * NOW));
}

static void test_expiry_warning(void)
{
    const uint64_t day = 86400;
    struct dl_grant month = {.serial = NOW * UINT64_C(1000000), .expires = NOW + 30 * day}, brief = month;
    brief.expires = NOW + 2 * day;
    CU_ASSERT(!dl_grant_expires_soon(&month, NOW + 26 * day - 1) && dl_grant_expires_soon(&month, NOW + 26 * day));
    CU_ASSERT(!dl_grant_expires_soon(&brief, NOW + day - 1) && dl_grant_expires_soon(&brief, NOW + day));
    CU_ASSERT(!dl_grant_expires_soon(&month, NOW + 30 * day));
    month.is_revoked = true;
    CU_ASSERT(!dl_grant_expires_soon(&month, NOW + 29 * day));
}

static void test_orders(void)
{
    char order[DL_GRANT_ORDER_BYTES];
    struct dl_grant got;
    dl_grant_order_make("secret", &lab, NOW, order);
    CU_ASSERT(dl_grant_order_check("secret", order, NOW, &got) && got.first == 500 && got.learners == 3);
    CU_ASSERT_FALSE(dl_grant_order_check("other", order, NOW, &got));
    CU_ASSERT_FALSE(dl_grant_order_check("secret", order, NOW + 600, &got));
    for (char *at = order; *at != 0; at++) {
        *at ^= 1;
        CU_ASSERT_FALSE(dl_grant_order_check("secret", order, NOW, &got));
        *at ^= 1;
    }
}

static struct sy_id_lease seats[DL_GRANT_IDS_MAX];

/* Returns the first id, or 0. */
static uint32_t claim(int64_t now_ns, uint32_t room, struct sy_id_claim wanted)
{
    return sy_id_leases_claim(seats, &lab, room, now_ns, &wanted, &error) == DL_OK ? wanted.first : 0;
}

static void test_seats(void)
{
    const struct sy_id_claim renewal = {.holder = 1, .learners = 2, .first = 500}, two = {.holder = 2, .learners = 2};
    CU_ASSERT_EQUAL(claim(0, 9, (struct sy_id_claim){.holder = 1, .learners = 2}), 500);
    CU_ASSERT(claim(0, 9, two) == 0 && strstr(error.text, "invitation is full") != NULL);
    CU_ASSERT_EQUAL(claim(0, 2, (struct sy_id_claim){.holder = 2, .learners = 1}), 0);
    CU_ASSERT_PTR_NOT_NULL(strstr(error.text, "learners.max"));
    CU_ASSERT_EQUAL(claim(0, 9, (struct sy_id_claim){.holder = 2, .learners = 1, .first = 503}), 0);

    memset(seats, 0, sizeof seats); /* The syncer restarts, and the learners are back before the renewal. */
    seats[500].is_connected = seats[501].is_connected = true;
    CU_ASSERT_EQUAL(claim(0, 9, two), 0);
    CU_ASSERT_EQUAL(claim(0, 9, renewal), 500);

    seats[500].is_connected = seats[501].is_connected = false;
    seats[500].is_banned = true;
    CU_ASSERT_EQUAL(claim(SY_ID_LEASE_NS - 1, 9, two), 0);
    CU_ASSERT_EQUAL(claim(SY_ID_LEASE_NS, 9, two), 501);
    CU_ASSERT_EQUAL(claim(SY_ID_LEASE_NS, 9, renewal), 0);
    (void)claim(SY_ID_LEASE_NS, 9, (struct sy_id_claim){.holder = 2});
    CU_ASSERT_EQUAL(claim(SY_ID_LEASE_NS, 9, renewal), 500);
}

static const char *offer(int64_t seconds, uint32_t machine, const char *address)
{
    struct sy_id_claim wanted = {.holder = 1 + machine, .learners = 1, .first = 500 + machine};
    snprintf(wanted.relay, sizeof wanted.relay, "%s", address);
    dl_relay_offer_encode(wanted.relay);
    CU_ASSERT_EQUAL(claim(seconds * RIG_SECOND, 9, wanted), 500 + machine);
    return sy_id_leases_relay(seats, &lab, 500 + machine, seconds * RIG_SECOND);
}

static void test_the_oldest_offer_is_the_sites_relay(void)
{
    memset(seats, 0, sizeof seats);
    CU_ASSERT_STRING_EQUAL(offer(1, 0, "1\",\"a"), "");
    CU_ASSERT_STRING_EQUAL(offer(2, 2, "[fd00::2]:7"), "[fd00::2]:7");
    CU_ASSERT_STRING_EQUAL(offer(10, 1, "10.0.0.1:7"), "[fd00::2]:7");
    CU_ASSERT_STRING_EQUAL(offer(48, 0, "10.0.0.9:7"), "10.0.0.1:7");  /* The first lease has run out, */
    CU_ASSERT_STRING_EQUAL(offer(49, 2, "[fd00::2]:7"), "10.0.0.1:7"); /* and its machine is now the newest. */
    CU_ASSERT_STRING_EQUAL(offer(50, 1, "10.0.0.1:8"), "10.0.0.9:7");  /* So is one that has restarted. */
    CU_ASSERT_STRING_EQUAL(sy_id_leases_relay(seats, &(struct dl_grant){.first = 503, .learners = 2}, 0, 0), "");
}

static void test_urls(void)
{
    static const char *const wrong[] = {"",    "http://a", "a:0",  "a:65536", "a:", "a/b",
                                        "a b", "u@a",      "[::1", "[]",      "a,b"};
    char url[DL_INVITATION_URL_MAX];
    CU_ASSERT(dl_invitation_url("https://a.org/", url, &error) == DL_OK && strcmp(url, "https://a.org:443") == 0);
    CU_ASSERT(dl_invitation_url("[::1]:80", url, &error) == DL_OK && strcmp(url, "https://[::1]:80") == 0);
    for (size_t i = 0; i < DL_COUNT_OF(wrong); i++) {
        CU_ASSERT_EQUAL(dl_invitation_url(wrong[i], url, &error), DL_EINVAL);
    }
}

/* Imitates a mail program: lines are cut anywhere or at spaces, and get a prefix; tabs become no-break spaces. */
static char *mailed(const char *text, size_t width, bool at_spaces, const char *line_break)
{
    struct dl_buf mail;
    dl_buf_init(&mail, DL_INVITATION_BYTES_MAX);
    dl_buf_printf(&mail, "\xef\xbb\xbfHere it is:%s", line_break);
    for (size_t column = 0; *text != 0; text++, column++) {
        bool is_cut = *text == '\n' || (column >= width && (!at_spaces || *text == ' '));
        dl_buf_puts(&mail, is_cut ? line_break : "");
        column = is_cut ? 0 : column;
        if (*text == '\t') {
            dl_buf_puts(&mail, "\xc2\xa0");
        } else if (*text != '\n' && !(is_cut && at_spaces)) {
            dl_buf_append(&mail, text, 1);
        }
    }
    dl_buf_printf(&mail, "%sRegards", line_break);
    return dl_buf_take(&mail);
}

/* Earlier versions wrote spaces as they are. */
static void unescape_spaces(char *text)
{
    for (char *at; (at = strstr(text, "\\u0020")) != NULL;) {
        *at = ' ';
        memmove(at + 1, at + 6, strlen(at + 6) + 1);
    }
}

static void test_mailed_invitations(void)
{
    static const char *const line_breaks[] = {"\n", "\r\n", "\r\n> ", "\n>> ", " \r\n  "};
    char manifest[] = "{\"paths\": [\"/my data/\xc3\xa4 text\", \"b\"],\n \"more\": \"than one word\"}";
    char ca[] = "-----BEGIN CERTIFICATE-----\nAAAA\n";
    const struct dl_invitation sent = {.job = "a",
                                       .site = "lab",
                                       .url = "https://a:1",
                                       .token = "t.site.500",
                                       .shards = 1,
                                       .first_learner = 500,
                                       .learners = 1,
                                       .expires = NOW,
                                       .manifest = manifest,
                                       .ca = ca};
    DL_AUTO_FREE char *text = dl_invitation_text(&sent);
    for (size_t is_older = 0; is_older < 2; is_older++, unescape_spaces(text)) {
        for (size_t i = 0; i < 2 * (DL_COUNT_OF(line_breaks) - is_older); i++) {
            for (size_t width = 30; width < 100; width++) {
                struct dl_invitation got = {0};
                DL_AUTO_FREE char *mail = mailed(text, width, i % 2 == 1, line_breaks[i / 2]);
                CU_ASSERT_EQUAL_FATAL(dl_invitation_parse(mail, strlen(mail), &got, &error), DL_OK);
                CU_ASSERT(strcmp(got.manifest, manifest) == 0 && strcmp(got.ca, ca) == 0);
                CU_ASSERT_STRING_EQUAL(got.url, sent.url);
                dl_invitation_release(&got);
            }
        }
    }
    struct dl_invitation got;
    *strstr(text, "data/") = 'x';
    CU_ASSERT_EQUAL(dl_invitation_parse(text, strlen(text), &got, &error), DL_EINVAL);
}

static void test_shared_job(void)
{
    static const char job[] = "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: a}\nspec:\n"
                              "  training: {tokenBudget: 4711}\n  bucket: {url: 's3://private/a'}\n  learners:\n"
                              "    pools: [{name: private, replicas: 2, template: {spec: {containers: "
                              "[{name: learner, command: [private]}]}}}]\n";
    struct dl_spec *spec = NULL;
    DL_AUTO_FREE char *shared = NULL;
    CU_ASSERT_FATAL(dl_spec_parse(job, strlen(job), "job", &spec, NULL, &error) == DL_OK);
    CU_ASSERT(dl_spec_shared_json(spec, &shared, &error) == DL_OK && strstr(shared, "4711") != NULL &&
              strstr(shared, "private") == NULL);
    dl_spec_free(spec);
}

static void test_site_rows(void)
{
    struct dl_sites shard = {0}, all = {0};
    struct dl_site learner = {.name = "a", .is_remote = true, .connected = 1, .bytes_in = 5, .tokens_merged = 8};
    CU_ASSERT(dl_sites_add(&shard, &learner) && dl_sites_combine(&all, &shard));
    learner.up_bytes_per_second = 7;
    CU_ASSERT(dl_sites_add(&shard, &learner) && dl_sites_add(&shard, &(struct dl_site){.name = "home"}));
    CU_ASSERT_FATAL(dl_sites_combine(&all, &shard) && all.count == 2);
    const struct dl_site *row = &all.items[1];
    CU_ASSERT(row->connected == 1 && row->bytes_in == 15 && row->tokens_merged == 12 && row->up_bytes_per_second == 7);
    free(shard.items);
    free(all.items);
}

/* `site` NULL: one of the job's own learners, in a zone that is called like a site. A donor already trains. */
static uint32_t arrive(struct rig *rig, int32_t learner, const char *site, bool is_donor)
{
    uint32_t member = 0;
    struct dl_wire_hello hello = rig_hello_of(rig, learner, 7000 + (uint64_t)learner);
    snprintf(hello.site, sizeof hello.site, "%s", site != NULL ? site : "lab");
    snprintf(hello.serve, sizeof hello.serve, "127.0.0.1:1");
    hello.recover = !is_donor;
    hello.fragment_count = is_donor ? rig->spec->sync.fragments : 0;
    for (uint32_t i = 0; i < hello.fragment_count; i++) {
        hello.fragments[i] = (struct dl_wire_fragment){.fragment = i, .version = rig_version(rig, i)};
    }
    sy_core_set_remote(rig->core, (uint32_t)learner, site != NULL);
    CU_ASSERT_EQUAL(rig_hello(rig, &hello, &member), DL_OK);
    return member;
}

static bool has_only_donor(const struct rig *rig, uint32_t learner)
{
    const struct sy_action *action = rig_action(rig, SY_ACT_PEERS, 0);
    return action != NULL && action->as.peers.count == 1 && action->as.peers.peers[0].learner == learner;
}

static void test_donors_and_quorum(void)
{
    struct rig *rig = rig_spec();
    rig->spec->learners.replicas = 1;
    rig->spec->learners.max = 8;
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = 100, .is_percent = true};
    rig_seed(rig_start(rig), 1);
    (void)arrive(rig, 1, NULL, true);
    uint32_t remote = arrive(rig, 500, "lab", true);
    (void)arrive(rig, 501, "lab", false);
    CU_ASSERT(has_only_donor(rig, 500));
    (void)arrive(rig, 2, NULL, false);
    CU_ASSERT(has_only_donor(rig, 1));
    (void)arrive(rig, 600, "cloud", false);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_SEND), rig->spec->sync.fragments);
    CU_ASSERT_EQUAL(rig_view(rig).quorum_need, 2); /* Rounds do not wait for downloads. */
    sy_core_on_leave(rig->core, rig->now_ns, remote, SY_LEAVE_LOST);
    rig_event(rig);
    CU_ASSERT_EQUAL(rig_view(rig).quorum_need, 1);
    rig_free(rig);
}

/* The budget is 1,600 steps of one learner. Returns how far the warm-up has come after ten steps of four. */
static unsigned long warmup_after_ten_steps(bool are_remote)
{
    struct rig *rig = rig_spec();
    rig->features = DL_FEATURES;
    rig->spec->learners.replicas = 1;
    rig->spec->training.token_budget = 1600 * RIG_STEP_TOKENS;
    rig->spec->sync.warmup.steps = DL_WARMUP_BY_LENGTH;
    rig_start(rig);
    sy_core_restore_warmup(rig->core, 600);
    for (uint32_t learner = 1; learner < 4; learner++) {
        sy_core_set_remote(rig->core, learner, are_remote);
    }
    rig_seed(rig, 4);
    for (uint32_t i = 0; i < 40; i++) {
        rig->now_ns += rig->step_ns;
        rig_step(rig, i % 4);
    }
    const struct sy_core_view view = rig_view(rig);
    const char *step = strstr(view.message, "warm-up step ");
    CU_ASSERT_PTR_NOT_NULL_FATAL(step);
    rig_free(rig);
    return strtoul(step + strlen("warm-up step "), NULL, 10);
}

static void test_sites_shorten_the_warmup_with_the_run(void)
{
    CU_ASSERT_EQUAL(warmup_after_ten_steps(false), 10);
    CU_ASSERT_EQUAL(warmup_after_ten_steps(true), 40);
}

static void test_remote_joiner_gets_one_copy(void)
{
    struct rig *rig = rig_start(rig_spec());
    uint32_t joiners[2];
    rig_seed(rig, 2);
    struct dl_wire_pull pull = rig_open_round(rig, 2);
    for (int32_t i = 0; i < 2; i++) {
        struct dl_wire_hello hello = rig_hello_of(rig, 500 + i, 7000);
        struct dl_wire_update update = {.fragment = pull.fragment, .version = rig_version(rig, pull.fragment)};
        hello.features = DL_FEATURES;
        sy_core_set_remote(rig->core, (uint32_t)hello.learner, i == 1);
        CU_ASSERT_EQUAL_FATAL(rig_hello(rig, &hello, &joiners[i]), DL_OK);
        CU_ASSERT(sy_core_plan_update(rig->core, rig->now_ns, joiners[i], 0, &update));
    }
    rig_merge_all(rig, 2, &pull);
    CU_ASSERT_FALSE(sy_core_holds_back(rig->core, joiners[0], pull.fragment));
    CU_ASSERT(sy_core_holds_back(rig->core, joiners[1], pull.fragment));
    rig_free(rig);
}

/* The stream would fill 40 % of two learners' links, and `relayed` of them are behind a relay. */
static uint32_t count_mirrors(uint32_t relayed)
{
    struct rig *rig = rig_start(rig_spec());
    struct dl_fragment fragments[4];
    for (size_t p = 0; p < DL_COUNT_OF(fragments); p++) {
        fragments[p] = (struct dl_fragment){.elements = 1 << 20, .padded_elements = 1 << 20, .padded_weights = 1 << 20};
    }
    sy_core_set_layout(rig->core, &(struct dl_layout){.fragment_count = 4, .fragments = fragments}, UINT64_MAX);
    rig_seed(rig, 1);
    (void)rig_open_round(rig, 1);
    uint32_t members[2];
    for (uint32_t i = 0; i < 2; i++) {
        rig->features = DL_FEATURES | (i < relayed ? DL_FEATURE_RELAY : 0);
        members[i] = rig_join(rig, (int32_t)(500 + i));
        CU_ASSERT_EQUAL((rig->welcome.features & DL_FEATURE_RELAY) != 0, i < relayed);
    }
    for (uint32_t i = 0; i < 2; i++) {
        sy_core_on_heartbeat(rig->core, rig->now_ns, members[i],
                             &(struct dl_wire_heartbeat){.down_bytes_per_second = 6800000});
        rig_event(rig);
    }
    rig->now_ns += 2 * RIG_SECOND;
    sy_core_tick(rig->core, rig->now_ns);
    rig_event(rig);
    uint32_t count =
        (uint32_t)sy_core_has_mirror(rig->core, members[0]) + (uint32_t)sy_core_has_mirror(rig->core, members[1]);
    rig_free(rig);
    return count;
}

static void test_relayed_learners_stay_on_the_stream(void)
{
    CU_ASSERT_EQUAL(count_mirrors(0), 2);
    CU_ASSERT_EQUAL(count_mirrors(1), 2);
    CU_ASSERT_EQUAL(count_mirrors(2), 0);
}

UNIT_MAIN("sites", {"grants never overlap, and a revocation is final", test_grants},
          {"an invitation is renewed", test_renewal}, {"its expiry is announced", test_expiry_warning},
          {"a changed or old order is refused", test_orders}, {"machines share an invitation's ids", test_seats},
          {"the oldest offer is the site's relay", test_the_oldest_offer_is_the_sites_relay},
          {"URLs are completed or refused", test_urls}, {"an invitation survives a mail", test_mailed_invitations},
          {"sites see no templates or buckets", test_shared_job},
          {"learners and shards add up to sites", test_site_rows},
          {"donors are of the same site, and the quorum counts remote learners", test_donors_and_quorum},
          {"sites shorten the warm-up with the run", test_sites_shorten_the_warmup_with_the_run},
          {"a remote joiner is sent each fragment once", test_remote_joiner_gets_one_copy},
          {"learners that share a relay stay on the update stream", test_relayed_learners_stay_on_the_stream})
