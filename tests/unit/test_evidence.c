/* Tests the verdicts on a trial: its thresholds, and its errors under the kinds of noise that losses have. */
#include <math.h>

#include "common/hash/rng.h"
#include "common/mem.h"
#include "common/status/status.h"
#include "operator/reconcile/evidence.h"
#include "tests/unit/unit.h"

#define FRAGMENTS 24
#define RUNS 300

static struct dl_rng rng;

static double uniform(void)
{
    return ((double)dl_rng_below(&rng, 1 << 20) + 0.5) / (1 << 20);
}

static double normal(void)
{
    return sqrt(-2 * log(uniform())) * cos(2 * M_PI * uniform());
}

enum task { LARGE_BATCH, SMALL_BATCH, FALLING, CLASSIFIER, NEGATIVE, POLICY, TWO_SOURCES, TASKS };

static double draw_loss(enum task task, int step)
{
    switch (task) {
    case LARGE_BATCH: return 2.5 + 0.02 * normal();
    case SMALL_BATCH: return 2.5 + 0.4 * normal();
    case FALLING: return 3 + 8 * exp(-step / 30.0) + 0.05 * normal();
    case CLASSIFIER: return 0.1 * exp(1.5 * normal()); /* Most batches are easy, and a few are not. */
    case NEGATIVE: return -40 + 2 * normal();
    case POLICY: return -exp(-step / 100.0) + 0.1 * normal();
    case TWO_SOURCES: return (uniform() < 0.5 ? 0.4 : 3) + 0.05 * normal();
    case TASKS: break;
    }
    return NAN;
}

/* A trial replaces a learner that has reported 20 losses. Its own are higher by `excess` of their magnitude. */
static enum op_verdict try_learner(enum task task, int period, double excess)
{
    struct op_evidence learners[2] = {0};
    struct op_delivery deliveries[2] = {0};
    struct op_baseline baseline = {0};
    enum op_verdict verdict = OP_VERDICT_OPEN;
    double scale = pow(10, 2 * uniform()), rejected = 0.1 * uniform();
    for (int step = 1; step < 300 * period && verdict == OP_VERDICT_OPEN; step++) {
        bool is_trial = step > 20 * period;
        struct op_delivery *delivery = &deliveries[is_trial];
        ++*(uniform() < rejected ? &delivery->refused : &delivery->merged);
        if (step % period == 0) {
            delivery->has_loss = true;
            delivery->loss = scale * draw_loss(task, step);
            delivery->loss += is_trial ? excess * fabs(delivery->loss) : 0;
        }
        op_evidence_observe(&learners[is_trial], (uint64_t)step, delivery);
        if (is_trial) {
            op_baseline_add(&baseline, &learners[0]);
            verdict = op_evidence_judge(&learners[1], &baseline, FRAGMENTS);
        }
    }
    return verdict;
}

static int count_verdicts(enum task task, double excess, enum op_verdict verdict)
{
    int count = 0;
    dl_rng_init(&rng, 1, task);
    for (int i = 0; i < RUNS; i++) {
        count += try_learner(task, i % 2 == 0 ? 1 : 10, excess) == verdict;
    }
    return count;
}

static void test_noise_fails_no_good_learner(void)
{
    for (enum task task = 0; task < TASKS; task++) {
        CU_ASSERT_EQUAL(count_verdicts(task, 0, OP_VERDICT_GOOD), RUNS);
        CU_ASSERT(100 * count_verdicts(task, 0.2, OP_VERDICT_GOOD) >= 99 * RUNS);
        CU_ASSERT_EQUAL(count_verdicts(task, 0.5, OP_VERDICT_OPEN), 0);
        CU_ASSERT_EQUAL(count_verdicts(task, -0.9, OP_VERDICT_GOOD), RUNS);
    }
}

static void test_a_far_higher_loss_fails(void)
{
    static const double excess[TASKS] = {0.7, 2, 2, 2000, 2, 30, 20};
    for (enum task task = 0; task < TASKS; task++) {
        CU_ASSERT_EQUAL(count_verdicts(task, excess[task], OP_VERDICT_HIGH_LOSS), RUNS);
        CU_ASSERT_EQUAL(count_verdicts(task, INFINITY, OP_VERDICT_HIGH_LOSS), RUNS);
    }
}

static void test_pushes_and_steps_are_both_needed(void)
{
    static const struct {
        uint64_t steps, merged, refused;
        bool is_waived;
        enum op_verdict verdict;
    } rows[] = {
        {24, 72, 0, false, OP_VERDICT_GOOD},     {23, 72, 0, false, OP_VERDICT_OPEN},
        {1000, 71, 0, false, OP_VERDICT_OPEN},   {24, 72, 24, false, OP_VERDICT_GOOD},
        {24, 72, 25, false, OP_VERDICT_REFUSED}, {24, 1, 23, false, OP_VERDICT_OPEN},
        {1, 1, 24, false, OP_VERDICT_REFUSED},   {24, 0, 100, true, OP_VERDICT_GOOD},
        {0, 0, 0, true, OP_VERDICT_OPEN},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct op_evidence evidence = {0};
        struct op_delivery delivery = {.merged = rows[i].merged, .refused = rows[i].refused};
        const struct op_baseline baseline = {.has_loss = true, .loss_limit = 2};
        op_evidence_observe(&evidence, 0, &delivery); /* A joiner jumps to the job's step. */
        op_evidence_observe(&evidence, 5000, &delivery);
        op_evidence_observe(&evidence, 5000 + rows[i].steps, &delivery);
        CU_ASSERT_EQUAL(op_evidence_judge(&evidence, rows[i].is_waived ? NULL : &baseline, FRAGMENTS), rows[i].verdict);
    }
}

static void test_a_relay_passes_on_the_evidence(void)
{
    static const char home[] =
        "{\"phase\":\"Training\",\"fragments\":[{\"fragment\":0}],\"learners\":[{\"learner\":1,\"uid\":\"u\","
        "\"state\":\"connected\",\"step\":2,\"pushesMerged\":3,\"pushesRefused\":4,\"loss\":5,\"behind\":6,"
        "\"tokensPerSecond\":7,\"lossNotFinite\":true,\"lacksState\":true,\"paused\":true}]}";
    struct dl_job_status relay = {0}, site = {0};
    struct dl_json_out out;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_status_parse(home, strlen(home), &relay, &err), DL_OK);
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_status_put(&relay, &out);
    dl_json_object_end(&out);
    DL_AUTO_FREE char *text = dl_json_finish(&out);
    CU_ASSERT_FATAL(dl_status_parse(text, strlen(text), &site, &err) == DL_OK && site.learner_count == 1);
    const struct dl_learner_status *it = site.learners;
    CU_ASSERT(site.fragment_count == 1 && it->learner == 1 && it->uid[0] == 'u' && it->link == DL_LINK_CONNECTED);
    CU_ASSERT(it->step == 2 && it->pushes_merged == 3 && it->pushes_refused == 4 && it->loss == 5 && it->behind == 6);
    CU_ASSERT(it->tokens_per_second == 7 && it->is_loss_infinite && it->lacks_state && it->is_paused);
    dl_status_release(&relay);
    dl_status_release(&site);
}

UNIT_MAIN("evidence", {"a relay passes on the evidence", test_a_relay_passes_on_the_evidence},
          {"noise fails no good learner", test_noise_fails_no_good_learner},
          {"a far higher loss fails", test_a_far_higher_loss_fails},
          {"pushes and steps are both needed", test_pushes_and_steps_are_both_needed})
