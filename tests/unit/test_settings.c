/* Tests that a job's settings reach another spec and a learner's link unchanged (common/spec/settings.h). */
#include "common/hash/rng.h"
#include "common/spec/settings.h"
#include "tests/unit/link_rig.h"

static char words[DL_SETTINGS_BYTES];
static struct dl_err error;

static struct dl_spec *job(const char *training)
{
    char text[512];
    struct dl_spec *spec = NULL;
    snprintf(
        text, sizeof text,
        "{apiVersion: " DL_SPEC_API_VERSION ", kind: " DL_SPEC_KIND
        ", metadata: {name: a}, spec: {training: {tokenBudget: 9000000000000000001, %s}, sync: {quorum: \"75%%\"}}}",
        training);
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(text, strlen(text), "job", &spec, NULL, &error), DL_OK);
    return spec;
}

static void test_every_bit_of_a_number_arrives(void)
{
    struct dl_spec *home = job("threads: 3, innerOptimizer: {type: muon}, data: {paths: [secret]}"),
                   *site = job("threads: 5");
    struct dl_rng rng;
    dl_rng_init(&rng, 1, 0);
    site->training.token_budget = 1;
    for (int i = 0; i < 200; i++) {
        home->training.inner.learning_rate = 1.0 / (double)(1 + dl_rng_below(&rng, 100000000));
        dl_settings_write(home, words);
        CU_ASSERT_EQUAL(dl_settings_apply(words, DL_SETTINGS_ALL, site, &error), DL_OK);
        CU_ASSERT(site->training.inner.learning_rate == home->training.inner.learning_rate);
        CU_ASSERT_EQUAL(dl_settings_digest(site, DL_SETTINGS_ALL), dl_settings_digest(home, DL_SETTINGS_ALL));
    }
    CU_ASSERT_EQUAL(site->training.token_budget, UINT64_C(9000000000000000001));
    CU_ASSERT_EQUAL(site->training.threads, 5);
    CU_ASSERT_PTR_NULL(strstr(words, "secret"));
    CU_ASSERT_PTR_NOT_NULL(strstr(words, "type=muon required=training.innerOptimizer.type "));
    dl_spec_free(home);
    dl_spec_free(site);
}

static void test_only_the_chosen_groups_change(void)
{
    struct dl_spec *home = job("batchSequences: 2, innerOptimizer: {learningRate: 0.5}"), *site = job("seed: 7");
    dl_settings_write(home, words);
    CU_ASSERT_EQUAL(dl_settings_apply(words, DL_SETTINGS_OPTIMIZER, site, &error), DL_OK);
    CU_ASSERT(site->training.inner.learning_rate == 0.5 && site->training.batch_sequences == 8);
    CU_ASSERT_EQUAL(site->training.seed, 7);
    CU_ASSERT_EQUAL(dl_settings_digest(site, DL_SETTINGS_OPTIMIZER), dl_settings_digest(home, DL_SETTINGS_OPTIMIZER));
    CU_ASSERT_NOT_EQUAL(dl_settings_digest(site, DL_SETTINGS_SHAPE), dl_settings_digest(home, DL_SETTINGS_SHAPE));
    dl_spec_free(home);
    dl_spec_free(site);
}

static void test_a_newer_setting_is_skipped_unless_it_is_in_use(void)
{
    static const struct {
        const char *text;
        enum dl_rc rc;
    } rows[] = {
        {"training.innerOptimizer.newer=0  junk =", DL_OK},
        {"sync.newer=1 required=sync.newer bucket.keep=0 training.data.textField=x", DL_OK},
        {"training.innerOptimizer.newer=8 required=training.innerOptimizer.newer", DL_EUNSUPPORTED},
        {"training.innerOptimizer.type=newer", DL_EUNSUPPORTED},
        {"training.batchSequences=0", DL_EUNSUPPORTED},
    };
    struct dl_spec *spec = job("seed: 1");
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        CU_ASSERT_EQUAL(dl_settings_apply(rows[i].text, DL_SETTINGS_TRAINER, spec, &error), rows[i].rc);
        CU_ASSERT(rows[i].rc == DL_OK || strstr(error.text, "ask its owner") != NULL);
    }
    dl_spec_free(spec);
}

static uint32_t changes_after_welcome(const char *settings)
{
    struct wk_link_view view;
    connect(0);
    welcome(0, 1, 1);
    snprintf(in.as.welcome.settings, sizeof in.as.welcome.settings, "%s", settings);
    say(0);
    wk_link_view(link_, &view);
    CU_ASSERT_EQUAL(view.connected, 1);
    wk_link_on_disconnected(link_, now, 0, "restarted");
    now += 60000 * WK_NS_PER_MS;
    return view.settings_changes;
}

static void test_a_link_counts_changes(void)
{
    size_t length = 0;
    begin(1);
    CU_ASSERT_EQUAL(changes_after_welcome(""), 0);
    CU_ASSERT_PTR_NULL(wk_link_setting(link_, NULL, &length));
    CU_ASSERT_EQUAL(changes_after_welcome("sync.trusted=no sync.trust=known"), 0);
    CU_ASSERT_EQUAL(changes_after_welcome("sync.trusted=no sync.trust=known"), 0);
    CU_ASSERT_EQUAL(changes_after_welcome("sync.trusted=no sync.trust=open a=b"), 1);
    const char *value = wk_link_setting(link_, "sync.trust", &length);
    CU_ASSERT(value != NULL && length == 4 && strncmp(value, "open", length) == 0);
    CU_ASSERT_PTR_NULL(wk_link_setting(link_, "trust", &length));
    end();
}

UNIT_MAIN("settings", {"every bit of a number arrives", test_every_bit_of_a_number_arrives},
          {"only the chosen groups change", test_only_the_chosen_groups_change},
          {"a newer setting is skipped unless it is in use", test_a_newer_setting_is_skipped_unless_it_is_in_use},
          {"a link counts changes", test_a_link_counts_changes})
