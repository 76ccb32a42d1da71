/* Tests whose pushes the direction check refuses, for every kind of job and learner (syncer/core/trust/standing.h). */
#include "syncer/merge/direction.h"
#include "tests/unit/core_rig.h"

enum { LEARNERS = 5, MINORITY = 4, ROUNDS = 40 };
enum standing { OWN, INVITED, VOUCHED };

static struct rig *start(enum dl_trust trust, enum standing standing)
{
    struct dl_err err;
    struct rig *rig = rig_spec();
    rig->features = DL_FEATURES;
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = LEARNERS - 1};
    rig->spec->learners.replicas = rig->spec->learners.max = LEARNERS;
    rig->spec->sync.fragments = 1;
    rig->spec->sync.trust = trust;
    const struct sy_core_config config = {.spec = rig->spec, .epoch = 7};
    CU_ASSERT_EQUAL_FATAL(sy_core_new(&config, &rig->core, &err), DL_OK);
    sy_core_set_remote(rig->core, MINORITY, standing != OWN);
    sy_core_set_vouched(rig->core, MINORITY, standing == VOUCHED);
    rig_seed(rig, LEARNERS);
    return rig;
}

/* The minority pushes `times` what the others do. Returns how many of its pushes were merged. */
static uint32_t train(struct rig *rig, uint32_t rounds, double times)
{
    static struct sy_direction along, against;
    memset(along.values, 20, sizeof along.values);
    memset(against.values, (uint8_t)-20, sizeof against.values);
    uint32_t merged = 0;
    for (uint32_t i = 0; i < rounds; i++) {
        uint64_t round = rig_open_round(rig, LEARNERS).round;
        for (uint32_t m = LEARNERS; m-- > 0 && rig_count(rig, SY_ACT_MERGE) == 0;) {
            const struct dl_wire_push push = rig_push_of(rig, m, 0, round);
            CU_ASSERT_EQUAL_FATAL(rig_announce(rig, m, &push), DL_VERDICT_ACCEPTED);
            double own = m == MINORITY ? times : 1;
            const struct sy_sum alone = {.count = 1, .summands = {{.member = m, .round = round}}};
            sy_core_on_sum_received(rig->core, rig->now_ns, &alone, true,
                                    (struct sy_measured){.norm = fabs(own), .direction = own < 0 ? &against : &along});
            rig_event(rig);
        }
        const struct sy_participant *who;
        uint32_t count = sy_core_participants(rig->core, 0, &who);
        merged += count > 0 && who[count - 1].learner == MINORITY;
        rig_commit(rig, 0);
        for (uint32_t m = 0; m < LEARNERS; m++) {
            rig_apply(rig, m, 0);
        }
    }
    return merged;
}

static void test_direction_refuses_only_those_who_are_checked(void)
{
    static const bool exempt[][3] = {[DL_TRUST_KNOWN] = {true, false, true},
                                     [DL_TRUST_OPEN] = {false, false, false},
                                     [DL_TRUST_FULL] = {true, true, true}};
    for (unsigned i = 0; i < 3 * 3; i++) {
        unsigned trust = i / 3 % 3, standing = i % 3;
        bool is_exempt = exempt[trust][standing];
        struct rig *rig = start(trust, standing);
        CU_ASSERT_EQUAL(train(rig, ROUNDS, -1) == ROUNDS, is_exempt);
        CU_ASSERT_EQUAL(train(rig, ROUNDS, -1), is_exempt ? ROUNDS : 0);
        CU_ASSERT_EQUAL(sy_core_dissent(rig->core, MINORITY), is_exempt ? SY_DISSENT_MERGED : SY_DISSENT_REFUSED);
        CU_ASSERT_EQUAL(sy_core_dissent(rig->core, 0), SY_DISSENT_NONE);
        CU_ASSERT_EQUAL(sy_core_may_sum(rig->core, MINORITY), is_exempt);
        CU_ASSERT_EQUAL(train(rig, 4, -1e6) + train(rig, 4, NAN), 0);
        CU_ASSERT(rig_view(rig).verdicts[DL_VERDICT_NORM] > 0 && rig_view(rig).verdicts[DL_VERDICT_NOT_FINITE] > 0);
        rig_free(rig);
    }
}

static void test_a_vouch_acts_at_once_and_the_warning_ends_with_the_dissent(void)
{
    struct rig *rig = start(DL_TRUST_KNOWN, INVITED);
    CU_ASSERT(train(rig, ROUNDS, -1) < 4);
    sy_core_set_vouched(rig->core, MINORITY, true);
    uint64_t refused = rig_view(rig).verdicts[DL_VERDICT_DIRECTION];
    CU_ASSERT(train(rig, ROUNDS, -1) + train(rig, ROUNDS, 1) == 2 * ROUNDS);
    CU_ASSERT_EQUAL(rig_view(rig).verdicts[DL_VERDICT_DIRECTION], refused);
    CU_ASSERT_EQUAL(sy_core_dissent(rig->core, MINORITY), SY_DISSENT_MERGED);
    train(rig, 3 * ROUNDS, 1);
    CU_ASSERT_EQUAL(sy_core_dissent(rig->core, MINORITY), SY_DISSENT_NONE);
    rig_free(rig);
}

/* Learner 0 takes 20 steps for each of the others', and its pushes have this cosine with theirs. */
static enum sy_dissent dissent_of_fast_learner(double cosine)
{
    static struct sy_direction slow, fast;
    for (uint32_t k = 0; k < SY_DIRECTION; k++) {
        slow.values[k] = 20;
        fast.values[k] = (int8_t)lround(80 * cosine + (k % 2 == 0 ? 80 : -80) * sqrt(1 - cosine * cosine));
    }
    struct rig *rig = start(DL_TRUST_KNOWN, OWN);
    for (uint32_t i = 0; i < ROUNDS; i++) {
        uint64_t round = rig_open_round(rig, LEARNERS).round;
        for (uint64_t steps = 19 * (rig->members[0].step - rig->members[0].applied_step[0]); steps > 0; steps--) {
            rig_step(rig, 0);
        }
        for (uint32_t m = 0; m < LEARNERS && rig_count(rig, SY_ACT_MERGE) == 0; m++) {
            const struct dl_wire_push push = rig_push_of(rig, m, 0, round);
            CU_ASSERT_EQUAL_FATAL(rig_announce(rig, m, &push), DL_VERDICT_ACCEPTED);
            sy_core_on_push_received(rig->core, rig->now_ns, m, round, 0, true,
                                     (struct sy_measured){.norm = m == 0 ? 4 : 1, .direction = m == 0 ? &fast : &slow});
            rig_event(rig);
        }
        rig_commit(rig, 0);
        for (uint32_t m = 0; m < LEARNERS; m++) {
            rig_apply(rig, m, 0);
        }
    }
    enum sy_dissent dissent = sy_core_dissent(rig->core, 0);
    rig_free(rig);
    return dissent;
}

static void test_a_much_faster_learner_is_named_only_for_clear_opposition(void)
{
    CU_ASSERT_EQUAL(dissent_of_fast_learner(-0.15), SY_DISSENT_NONE);
    CU_ASSERT_EQUAL(dissent_of_fast_learner(-0.4), SY_DISSENT_MERGED);
}

UNIT_MAIN("core_dissent",
          {"a much faster learner is named only for clear opposition",
           test_a_much_faster_learner_is_named_only_for_clear_opposition},
          {"direction refuses only those who are checked", test_direction_refuses_only_those_who_are_checked},
          {"a vouch acts at once, and the warning ends with the dissent",
           test_a_vouch_acts_at_once_and_the_warning_ends_with_the_dissent})
