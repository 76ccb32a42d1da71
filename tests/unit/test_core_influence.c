/* Tests how much an unequal learner counts in merges and for the budget, for every kind of job and learner, and what
 * the owner is told of that (syncer/core/trust/influence.h). */
#include "common/mem.h"
#include "common/merged_share.h"
#include "common/spec/rule.h"
#include "tests/unit/core_rig.h"

enum { LEARNERS = 4, STRONG = 3, TURNS = 240 };
enum standing { OWN, INVITED, VOUCHED };

struct strength { /* The last learner's, in multiples of the others'. */
    uint32_t speed, batch;
    double norm;
};

struct outcome {
    double weight_share, counted_share; /* The latter is of the strong learner's tokens. */
    double kept_length;                 /* In its last push. */
    uint32_t logged;
    char warning[DL_WIRE_TEXT_MAX];
};

static struct rig *start(enum dl_merge_rule rule, enum dl_trust trust, enum standing standing)
{
    struct dl_err err;
    struct rig *rig = rig_spec();
    rig->features = DL_FEATURES;
    rig->spec->training.batch_sequences = 1;
    rig->spec->training.model.sequence_length = RIG_STEP_TOKENS;
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = LEARNERS};
    rig->spec->sync.fragments = 1;
    rig->spec->sync.interval = 2;
    rig->spec->sync.rule = rule;
    rig->spec->sync.trust = trust;
    const struct sy_core_config config = {.spec = rig->spec, .epoch = 7};
    CU_ASSERT_EQUAL_FATAL(sy_core_new(&config, &rig->core, &err), DL_OK);
    sy_core_set_remote(rig->core, STRONG, standing != OWN);
    sy_core_set_vouched(rig->core, STRONG, standing == VOUCHED);
    rig_seed(rig, LEARNERS);
    return rig;
}

static void merge(struct rig *rig, uint64_t round, double norm, struct outcome *outcome)
{
    for (uint32_t m = 0; m < LEARNERS; m++) {
        CU_ASSERT_EQUAL_FATAL(rig_push(rig, m, 0, round, m == STRONG ? norm : 1), DL_VERDICT_ACCEPTED);
        outcome->logged += rig_warns(rig, DL_WARNING_HELD_BACK);
    }
    const struct sy_participant *who;
    CU_ASSERT_EQUAL_FATAL(sy_core_participants(rig->core, 0, &who), LEARNERS);
    outcome->kept_length = 1 - who[STRONG].trimmed;
    rig_commit(rig, 0);
    for (uint32_t m = 0; m < LEARNERS; m++) {
        rig_apply(rig, m, 0);
    }
}

static struct outcome train_for(struct rig *rig, struct strength strong, uint32_t turns)
{
    struct outcome outcome = {0};
    const int64_t step_ns = rig->step_ns;
    for (uint32_t turn = 0; turn < turns; turn++) {
        rig->now_ns += step_ns;
        for (uint32_t m = LEARNERS; m-- > 0;) {
            uint32_t steps = m == STRONG ? strong.speed : 1, batch = m == STRONG ? strong.batch : 1;
            rig->members[m].step += steps;
            rig->members[m].tokens += (uint64_t)steps * batch * RIG_STEP_TOKENS;
            rig->step_ns = step_ns / steps;
            rig_meta(rig, m);
        }
        struct sy_fragment_view fragment;
        if (sy_core_fragment(rig->core, 0, &fragment) && fragment.round_open) {
            merge(rig, fragment.open_round, strong.norm, &outcome);
        }
    }
    struct sy_member_view view;
    double sum = 0;
    for (uint32_t m = 0; m < LEARNERS; m++) {
        CU_ASSERT_FATAL(sy_core_member(rig->core, m, &view));
        sum += view.weight_share;
    }
    CU_ASSERT_DOUBLE_EQUAL(sum, 1, 1e-9);
    outcome.weight_share = view.weight_share;
    outcome.counted_share = (double)view.tokens / (double)rig->members[STRONG].tokens;
    sy_core_limit_warning(rig->core, outcome.warning, sizeof outcome.warning);
    return outcome;
}

static struct outcome train(struct rig *rig, struct strength strong)
{
    return train_for(rig, strong, TURNS);
}

static void test_trusted_learners_count_by_their_work(void)
{
    static const struct strength strengths[] = {{1, 1, 1}, {4, 1, 3}, {1, 8, 1.2}, {1, 64, 1.2}, {8, 32, 4}};
    static const enum dl_merge_rule jobs[] = {DL_RULE_DEFAULT, DL_RULE_IDLE_EXPERTS};
    for (size_t i = 0; i < DL_COUNT_OF(strengths) * DL_COUNT_OF(jobs) * 3 * 3; i++) {
        const struct strength strong = strengths[i / 9 / DL_COUNT_OF(jobs)];
        size_t job = i / 9 % DL_COUNT_OF(jobs);
        enum dl_trust trust = (enum dl_trust)(i / 3 % 3);
        enum standing standing = (enum standing)(i % 3);
        bool is_trusted = trust == DL_TRUST_FULL || (trust == DL_TRUST_KNOWN && standing != INVITED);
        struct rig *rig = start(jobs[job], trust, standing);
        const struct outcome outcome = train(rig, strong);
        double weight = (double)strong.speed * strong.batch * strong.batch;
        if (is_trusted) {
            CU_ASSERT_DOUBLE_EQUAL(outcome.weight_share, weight / (weight + 3), 0.01);
            CU_ASSERT(outcome.kept_length == 1 && outcome.logged == 0 && outcome.warning[0] == 0);
        } else {
            weight = fmin(weight, trust == DL_TRUST_OPEN ? 1 : 1.5);
            CU_ASSERT_DOUBLE_EQUAL(outcome.weight_share, weight / (weight + 3), 0.01);
            CU_ASSERT_EQUAL(outcome.logged, strong.speed * strong.batch > 1);
            CU_ASSERT_EQUAL(strstr(outcome.warning, "learner 3's pushes") != NULL, outcome.logged == 1);
        }
        CU_ASSERT(is_trusted ? outcome.counted_share == 1 : outcome.counted_share * strong.speed * strong.batch < 9);
        rig_free(rig);
    }
}

/* A rate that is ten times too high gives pushes that are too short to be rejected. */
static void test_a_faulty_strong_learner_gets_the_usual_limits(void)
{
    struct rig *rig = start(DL_RULE_DEFAULT, DL_TRUST_KNOWN, OWN);
    const struct outcome outcome = train(rig, (struct strength){1, 8, 10});
    CU_ASSERT(outcome.weight_share < 0.34 && 10 * outcome.kept_length <= 1.5);
    rig_free(rig);
}

static void test_the_first_pushes_of_a_fresh_optimizer_are_not_reported(void)
{
    for (enum dl_origin origin = DL_ORIGIN_PEER; origin <= DL_ORIGIN_SKIPPED; origin++) {
        struct rig *rig = start(DL_RULE_DEFAULT, DL_TRUST_KNOWN, OWN);
        const struct dl_wire_heartbeat heartbeat = {.handover = {.moments = (uint8_t)origin}};
        sy_core_on_heartbeat(rig->core, rig->now_ns, STRONG, &heartbeat);
        rig_event(rig);
        uint32_t is_fresh = origin >= DL_ORIGIN_FRESH;
        CU_ASSERT_EQUAL(train_for(rig, (struct strength){1, 8, 10}, TURNS / 3).logged, !is_fresh);
        CU_ASSERT_EQUAL(train(rig, (struct strength){1, 8, 10}).logged, is_fresh); /* Lasting ones are. */
        rig_free(rig);
    }
}

static void test_each_remedy_helps(void)
{
    static const struct {
        enum dl_merge_rule rule;
        enum dl_trust trust;
        enum standing standing;
        struct strength before, after;
        const char *remedy;
    } rows[] = {{DL_RULE_DEFAULT, DL_TRUST_KNOWN, INVITED, {4, 2, 3}, {4, 2, 3}, "diloco vouch"},
                {DL_RULE_DEFAULT, DL_TRUST_OPEN, OWN, {1, 8, 1}, {1, 1, 1}, "more alike"},
                {DL_RULE_DEFAULT, DL_TRUST_KNOWN, OWN, {1, 8, 10}, {1, 8, 1}, "learning rate"},
                {DL_RULE_DEFAULT, DL_TRUST_KNOWN, INVITED, {1, 1, 10}, {1, 1, 1}, "learning rate"}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct rig *rig = start(rows[i].rule, rows[i].trust, rows[i].standing);
        const struct outcome before = train(rig, rows[i].before);
        CU_ASSERT(before.logged == 1 && strstr(before.warning, rows[i].remedy) != NULL);
        sy_core_set_vouched(rig->core, STRONG, strstr(before.warning, "vouch") != NULL);
        const struct outcome after = train(rig, rows[i].after);
        CU_ASSERT(after.logged == 0 && after.warning[0] == 0 && after.kept_length == 1);
        rig_free(rig);
    }
}

UNIT_MAIN("core_influence", {"trusted learners count by their work", test_trusted_learners_count_by_their_work},
          {"a faulty strong learner gets the usual limits", test_a_faulty_strong_learner_gets_the_usual_limits},
          {"the first pushes of a fresh optimizer are not reported",
           test_the_first_pushes_of_a_fresh_optimizer_are_not_reported},
          {"each remedy helps", test_each_remedy_helps})
