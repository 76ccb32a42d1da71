/* Tests the failover record, its import into a new state folder, and the election. */
#include <string.h>

#include "common/auth/credential.h"
#include "common/lineage.h"
#include "common/mem.h"
#include "common/os/folder.h"
#include "common/terms.h"
#include "common/wire/parts.h"
#include "syncer/failover/election.h"
#include "syncer/failover/import.h"
#include "tests/unit/unit.h"

#define SECOND INT64_C(1000000000)
#define SECRET "the secret of the job"

static struct dl_err err;

static struct dl_spec *new_spec(void)
{
    static const char manifest[] = "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: job}\n"
                                   "spec: {training: {tokenBudget: 1000, data: {paths: [x]}}}\n";
    struct dl_spec *spec = NULL;
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(manifest, sizeof manifest - 1, "job", &spec, NULL, &err), DL_OK);
    return spec;
}

/* --- the record --- */

/* Positions 100 to 149 were dropped, 300 to 399 are queued, and 520 to 599 are leased. */
static struct sy_failover_record example(const struct dl_spec *spec)
{
    static struct sy_store_member member = {.uid = "pod 100% \xc3\xa4", .nonce = UINT64_MAX, .learner = 3, .tokens = 9};
    static struct sy_lease leases[] = {{.lease = 4, .state = SY_LEASE_COUNTED, .uid = "a", .nonce = 1},
                                       {.lease = 6, .first = 500, .count = 100, .counted = 20, .uid = "a", .nonce = 1}};
    static struct sy_range queued = {300, 100};
    static char origin[] =
        "{\"meta\":{\"step_tokens\":\"64\",\"abandoned_code\":\"abandoned=a1\"},\"epochs\":[[7,1800000000000000001]],"
        "\"data\":[[1,0,1,\"old\"],[2,200,7,\"\"]],\"dropped\":[[100,50]]}";
    static char generations[] = "learner 3 1 2\n";
    return (struct sy_failover_record){.term = 1,
                                       .epoch = 7,
                                       .serial = 5,
                                       .run = 42,
                                       .sync = spec->sync,
                                       .totals = {.tokens = 900,
                                                  .tokens_merged_sum = 1600,
                                                  .stage = DL_STAGE_PRETRAINING,
                                                  .job_steps = 12.5,
                                                  .divergence = {.restraint = 0.5},
                                                  .last_evaluation = {.known = true, .loss = 1.0 / 3}},
                                       .members = &member,
                                       .member_count = 1,
                                       .data = "new",
                                       .ledger = {.leases = leases,
                                                  .lease_count = 2,
                                                  .ranges = &queued,
                                                  .range_count = 1,
                                                  .next_lease = 9,
                                                  .positions = 1000},
                                       .origin = origin,
                                       .generations = generations};
}

static void test_record_survives_the_wire_and_cannot_be_changed(void)
{
    static struct dl_wire_record part;
    static char invitations[3 * DL_WIRE_RECORD_PART_MAX];
    struct dl_spec *spec = new_spec();
    struct sy_failover_record sent = example(spec), got = {0};
    struct dl_buf text = {0}, joined = {0}, again = {0};
    sent.sync.outer.learning_rate = 0.7;
    sent.sync.tuned.outer_rate = false;
    sent.invitations = memset(invitations, 'x', sizeof invitations - 1);
    CU_ASSERT_EQUAL_FATAL(sy_failover_record_encode(&sent, SECRET, &text, &err), DL_OK);
    for (size_t at = 0; at < text.size;) {
        at = dl_parts_split(text.data, text.size, at, &part);
        CU_ASSERT_EQUAL(dl_parts_join(&joined, &part, &err), at < text.size ? DL_AGAIN : DL_OK);
    }
    CU_ASSERT_EQUAL(dl_parts_join(&joined, &part, &err), DL_EPROTO);
    CU_ASSERT_EQUAL_FATAL(sy_failover_record_decode(joined.data, SECRET, &got, &err), DL_OK);
    CU_ASSERT_STRING_EQUAL(got.members[0].uid, sent.members[0].uid);
    CU_ASSERT(got.sync.outer.learning_rate == 0.7 && !got.sync.tuned.outer_rate);
    CU_ASSERT(got.members[0].nonce == UINT64_MAX && got.totals.last_evaluation.loss == 1.0 / 3);
    CU_ASSERT_EQUAL(sy_failover_record_encode(&got, SECRET, &again, &err), DL_OK);
    CU_ASSERT_STRING_EQUAL(again.data, text.data);
    sy_failover_record_release(&got);

    CU_ASSERT_EQUAL(sy_failover_record_decode(text.data, "another job's", &got, &err), DL_ECORRUPT);
    for (size_t at = 0; at < 600; at++) {
        char kept = text.data[at];
        text.data[at] = at % 2 == 0 ? '!' : 0;
        CU_ASSERT_EQUAL(sy_failover_record_decode(text.data, SECRET, &got, &err), DL_ECORRUPT);
        text.data[at] = kept;
    }
    dl_buf_release(&text);
    dl_buf_release(&joined);
    dl_buf_release(&again);
    dl_spec_free(spec);
}

/* Every byte is set, so that a counter which the record forgets shows. */
static void test_record_has_all_totals(void)
{
    static struct sy_failover_record sent, got;
    struct dl_buf text = {0};
    memset(&sent.totals, 0x5a, sizeof sent.totals);
    sent.totals.has_fragment_tokens = 0; /* A takeover has other weights, and derives these from its learners. */
    memset(sent.totals.fragment_tokens, 0, sizeof sent.totals.fragment_tokens);
    memset(&sent.totals.first_evaluation, 0, sizeof sent.totals.first_evaluation); /* These have padding. */
    memset(&sent.totals.last_evaluation, 0, sizeof sent.totals.last_evaluation);
    CU_ASSERT_EQUAL_FATAL(sy_failover_record_encode(&sent, SECRET, &text, &err), DL_OK);
    CU_ASSERT_EQUAL_FATAL(sy_failover_record_decode(text.data, SECRET, &got, &err), DL_OK);
    const unsigned char *from = (const unsigned char *)&sent.totals, *to = (const unsigned char *)&got.totals;
    for (size_t i = 0; i < sizeof sent.totals; i++) {
        CU_ASSERT(from[i] == 0 || from[i] == to[i]);
    }
    sy_failover_record_release(&got);
    dl_buf_release(&text);
}

static void test_record_of_the_first_version_is_read(void)
{
    static const char fields[] = "diloco-failover-1 0 1 7 5 0 2a 0 0 0 0 0 4 0 0 0 0 0 384 0 640 0 0 0 0 0 0 0 0 0 0 0 "
                                 "0 0 0 0 0 0 0 0 0 0 0 0 0 =new 9 3e8 0 0 = = =last";
    char mac[DL_MAC_BYTES], text[DL_MAC_BYTES + sizeof fields];
    struct sy_failover_record got = {0};
    dl_mac(SECRET, fields, mac);
    snprintf(text, sizeof text, "%s %s", mac, fields);
    CU_ASSERT_EQUAL_FATAL(sy_failover_record_decode(text, SECRET, &got, &err), DL_OK);
    CU_ASSERT(got.totals.tokens == 900 && got.totals.stage == DL_STAGE_AUTO && got.totals.divergence.syncs == 0);
    CU_ASSERT_STRING_EQUAL(got.invitations, "last");
    sy_failover_record_release(&got);
}

/* The syncers of state schemas 9 and 11 encoded these. Each ends where a later version has appended fields. */
static void test_records_of_released_versions_are_read(void)
{
    static const char *const texts[] = {
        "44c3bba1b4ca51dd1ba5614c8a73aedb3ef0fcb7207ee87e3e1a3b02df0cfaf2 "
        "diloco-failover-1 0 1 7 5 0 2a 0 0 0 0 0 0 0 0 0 0 0 384 0 0 0 0 0 0 0 0 0 0 0 0 0 5 0 0 0 0 0 f 0 0 0 0"
        " 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 = 0 0 0 0 = = =last 1 0 0 0 0 0 0 0 0 3fe0000000000000",
        "4dcce5e10f8ada83448c22c8e32bf512f74d29e329affb264adcbf10fac9094f "
        "diloco-failover-1 0 1 7 5 0 2a 0 0 0 0 0 0 0 0 0 0 0 384 0 0 0 0 0 0 0 0 0 0 0 0 0 5 0 0 0 0 0 f 0 0 0 0"
        " 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 = 0 0 0 0 = = =last 1 0 0 0 0 0 0 0 0 3fe0000000000000 0 0 "
        "0 0 0 0 4029000000000000 0 0"};
    for (size_t i = 0; i < DL_COUNT_OF(texts); i++) {
        struct sy_failover_record got = {0};
        CU_ASSERT_EQUAL_FATAL(sy_failover_record_decode(texts[i], SECRET, &got, &err), DL_OK);
        CU_ASSERT(got.totals.tokens == 900 && got.totals.stage == DL_STAGE_PRETRAINING);
        CU_ASSERT(got.totals.divergence.restraint == 0.5 && got.totals.divergence.plain_syncs == 0);
        CU_ASSERT(got.totals.job_steps == (i == 0 ? 0 : 12.5));
        CU_ASSERT_STRING_EQUAL(got.invitations, "last");
        sy_failover_record_release(&got);
    }
}

static void test_record_of_the_largest_job_fits(void)
{
    enum { LEASES = 3 * DL_SPEC_LEARNERS_MAX };
    static struct sy_store_member members[DL_SPEC_LEARNERS_MAX];
    static struct sy_lease leases[4 * LEASES];
    const uint64_t large = UINT64_C(1) << 40;
    for (size_t i = 0; i < DL_COUNT_OF(leases); i++) {
        leases[i] = (struct sy_lease){.uid = "01234567-0123-0123-0123-0123456789ab",
                                      .nonce = UINT64_MAX,
                                      .learner = 1000,
                                      .admission = large,
                                      .lease = large,
                                      .first = large,
                                      .count = 65536,
                                      .counted = 65536};
        members[i % DL_SPEC_LEARNERS_MAX] = (struct sy_store_member){.uid = "01234567-0123-0123-0123-0123456789ab",
                                                                     .nonce = UINT64_MAX,
                                                                     .born = large,
                                                                     .admission = large,
                                                                     .tokens = large};
    }
    struct sy_failover_record record = {
        .members = members, .member_count = DL_SPEC_LEARNERS_MAX, .ledger = {.leases = leases, .lease_count = LEASES}};
    struct dl_buf text = {0};
    CU_ASSERT_EQUAL(sy_failover_record_encode(&record, SECRET, &text, &err), DL_OK);
    record.ledger.lease_count = DL_COUNT_OF(leases);
    CU_ASSERT_EQUAL(sy_failover_record_encode(&record, SECRET, &text, &err), DL_EFULL);
}

static void test_later_term_beats_later_serial(void)
{
    const struct sy_failover_record old = {.term = 1, .epoch = 900, .serial = 900}, new = {.term = 2, .epoch = 1};
    CU_ASSERT(sy_failover_record_is_newer(&new, &old) && !sy_failover_record_is_newer(&old, &new));
    uint32_t term = 0;
    CU_ASSERT(dl_terms_read("0,12", 1, &term) && term == 12);
    CU_ASSERT_FALSE(dl_terms_read("0,12", 2, &term) || dl_terms_read("-1", 0, &term) || dl_terms_read("1x", 0, &term));
}

/* --- the import --- */

static void check_imported(const char *folder)
{
    struct sy_store *store = NULL;
    struct sy_store_data data;
    struct sy_store_totals totals;
    struct sy_ledger_state state;
    struct sy_ledger ledger;
    const struct sy_store_options options = {.dir = folder, .job = "job"};
    CU_ASSERT_EQUAL_FATAL(sy_store_open(&options, &store, &err), DL_OK);
    sy_store_get_totals(store, &totals);
    CU_ASSERT(totals.tokens == 900 && sy_store_step_tokens(store) == 64);
    CU_ASSERT(totals.stage == DL_STAGE_PRETRAINING && totals.job_steps == 12.5 && totals.divergence.restraint == 0.5);
    struct sy_abandoned code;
    DL_AUTO_FREE char *origin = NULL; /* What the next failover would get. */
    CU_ASSERT(sy_store_read_abandoned(store, &code, &err) == DL_OK &&
              sy_abandoned_state(&code, 0xa1, 1) == SY_CODE_ABANDONED);
    CU_ASSERT(sy_store_export_origin(store, &origin, &err) == DL_OK && strstr(origin, "abandoned=a1") != NULL);
    CU_ASSERT_EQUAL(sy_store_epoch(store), 7 + 2 * SY_STORE_EPOCH_GAP + 1);
    CU_ASSERT(sy_store_open_data(store, 2, &data, &err) == DL_OK && data.first == 200 &&
              strcmp(data.identity, "new") == 0);
    CU_ASSERT_EQUAL_FATAL(sy_store_read_ledger(store, 8, &state, &err), DL_OK);
    CU_ASSERT(state.positions == 1000 && state.counted == 1000 - 50 - 100 - 80 && state.next_lease > 9);
    CU_ASSERT(sy_ledger_init(&ledger, 8, &err) == DL_OK && sy_ledger_restore(&ledger, &state, &err) == DL_OK);
    uint32_t holder = sy_ledger_find(&ledger, "a", 1);
    CU_ASSERT_EQUAL(sy_ledger_judge(&ledger, holder, 4, 1), DL_VERDICT_ACCEPTED);
    CU_ASSERT_EQUAL(sy_ledger_judge(&ledger, holder, 6, 100), DL_VERDICT_ACCEPTED);
    CU_ASSERT_EQUAL(sy_ledger_judge(&ledger, holder, 7, 1), DL_VERDICT_LEASE_LOST);
    sy_ledger_release(&ledger);
    free(state.leases);
    free(state.ranges);
    sy_store_close(store);
}

static void test_import_balances_and_only_a_provisional_folder_is_discarded(void)
{
    char folder[] = "/tmp/diloco-failover-XXXXXX";
    struct dl_spec *spec = new_spec();
    struct sy_failover_record record = example(spec);
    struct dl_tape_db tape;
    uint64_t run = 0;
    bool is_ours = false;
    CU_ASSERT_PTR_NOT_NULL_FATAL(mkdtemp(folder));
    CU_ASSERT_EQUAL(sy_import(folder, spec, &record, 1, &err), DL_OK);
    CU_ASSERT_EQUAL(sy_import_discard(folder, &err), DL_OK);
    CU_ASSERT_EQUAL(sy_import(folder, spec, &record, 2, &err), DL_OK);
    CU_ASSERT_FALSE(sy_import_is_confirmed(folder));
    CU_ASSERT(sy_import_confirm(folder, &err) == DL_OK && sy_import_discard(folder, &err) == DL_OK);
    CU_ASSERT(sy_import_is_confirmed(folder));
    check_imported(folder);
    CU_ASSERT_EQUAL_FATAL(dl_tape_db_open(&tape, folder, &err), DL_OK);
    CU_ASSERT(dl_lineage_run(&tape, &run, &err) == DL_OK && run == 42);
    CU_ASSERT(dl_lineage_includes(&tape, 1800000000000000001, &is_ours, &err) == DL_OK && is_ours);
    dl_tape_db_close(&tape);
    dl_folder_remove(folder);
    dl_spec_free(spec);
}

/* --- the election --- */

static void offer(struct sy_election *election, int64_t seconds, uint32_t learner, uint64_t version, bool is_remote)
{
    static struct dl_wire_hello hello;
    hello = (struct dl_wire_hello){.learner = (int32_t)learner, .nonce = learner, .fragment_count = 2};
    hello.fragments[0].version = version;
    hello.fragments[1].version = 50;
    const struct sy_offer made = sy_offer_of(election->spec, &hello, is_remote);
    sy_election_add(election, seconds * SECOND, &made);
}

static void test_newest_of_the_jobs_own_learners_is_elected(void)
{
    struct dl_spec *spec = new_spec();
    struct sy_election election;
    sy_election_init(&election, spec, 0);
    election.expected = 3;
    offer(&election, 1, 500, 9000, true);
    offer(&election, 1, 501, 9000, true);
    offer(&election, 1, 2, 0, false); /* It lacks a fragment. */
    CU_ASSERT(election.winner.learner == 500 && !sy_election_is_over(&election, sy_election_patience_ns(spec) - 1));
    CU_ASSERT(sy_election_is_over(&election, sy_election_patience_ns(spec)));
    election.expected = 6;
    offer(&election, 20, 0, 60, false);
    offer(&election, 21, 1, 61, false);
    offer(&election, 22, 1, 61, false);
    CU_ASSERT(!sy_election_is_over(&election, 29 * SECOND) && sy_election_is_over(&election, 30 * SECOND));
    offer(&election, 23, 3, UINT64_MAX, false);
    CU_ASSERT(election.winner.learner == 1 && sy_election_is_over(&election, 23 * SECOND));
    CU_ASSERT_EQUAL(sy_election_first_version(&election, 70, 2), 70 + 2 * SY_FAILOVER_VERSION_GAP);

    spec->sync.trust = DL_TRUST_OPEN;
    sy_election_init(&election, spec, 0);
    offer(&election, 1, 500, 9000, true);
    CU_ASSERT_EQUAL(election.winner.version_sum, 0);
    offer(&election, 1, 1, 61, false);
    offer(&election, 1, 0, 60, false);
    CU_ASSERT_EQUAL(election.winner.learner, 0);
    dl_spec_free(spec);
}

UNIT_MAIN("failover",
          {"a record survives the wire and cannot be changed", test_record_survives_the_wire_and_cannot_be_changed},
          {"a record has all totals", test_record_has_all_totals},
          {"a record of the first version is read", test_record_of_the_first_version_is_read},
          {"records of released versions are read", test_records_of_released_versions_are_read},
          {"the record of the largest job fits", test_record_of_the_largest_job_fits},
          {"a later term beats a later serial", test_later_term_beats_later_serial},
          {"an import balances, and only a provisional folder is discarded",
           test_import_balances_and_only_a_provisional_folder_is_discarded},
          {"the newest of the job's own learners is elected", test_newest_of_the_jobs_own_learners_is_elected})
