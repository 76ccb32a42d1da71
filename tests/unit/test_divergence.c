/* Tests which courses of the loss restrain the outer step, and which fail a job. */
#include "syncer/core/loss/divergence.h"

#include <math.h>

#include "common/mem.h"
#include "tests/unit/unit.h"

#define FRAGMENTS 4

struct stage { /* Loss and norm move linearly to these values. */
    uint32_t syncs;
    double loss, norm;
};

static uint32_t revision = 1;
static bool was_hopeless; /* At any time in the last course. */

/* Begins at a loss of `first` and a norm of 1. Returns the largest restraint. */
static double follow(struct sy_divergence *state, double first, const struct stage *stages, size_t count)
{
    struct stage from = {0, first, 1};
    double restraint = 0;
    uint64_t tokens = 0;
    struct sy_divergence_trial trial = {0};
    was_hopeless = false;
    for (size_t s = 0; s < count; from = stages[s++]) {
        for (uint32_t i = 1; i <= stages[s].syncs * FRAGMENTS; i++) {
            double share = (double)i / (stages[s].syncs * FRAGMENTS);
            tokens++;
            sy_divergence_observe(
                state, &(struct sy_divergence_merge){.loss = from.loss + share * (stages[s].loss - from.loss),
                                                     .norm = from.norm + share * (stages[s].norm - from.norm),
                                                     .tokens = tokens,
                                                     .tried_tokens = tokens - 1,
                                                     .fragments = FRAGMENTS,
                                                     .revision = revision});
            was_hopeless = was_hopeless || sy_divergence_is_hopeless(state, FRAGMENTS, &trial);
            restraint = fmax(restraint, state->restraint);
        }
    }
    return restraint;
}

static void test_only_an_explosion_counts_as_diverged(void)
{
    static const struct {
        double first;
        struct stage stages[3];
        bool is_restrained, has_diverged;
    } rows[] = {
        {5, {{20, 2, 8}, {500, 1.5, 20}}, false, false},                /* Pretraining grows the weights. */
        {-1, {{300, -3, 2}}, false, false},                             /* The loss is negative. */
        {5, {{100, 1.5, 4}, {1, 1.9, 4}, {100, 1.4, 5}}, false, false}, /* The rate restarts. */
        {2, {{50, 1, 2}, {1, 6, 2}, {500, 4, 12}}, true, false},        /* Harder data. */
        {0.7, {{3000, 30, 12}}, true, false},                           /* A GAN, or values that grow. */
        {5, {{50, 2, 4}, {10, 90, 40}, {400, 2, 40}}, true, false},     /* It has recovered. */
        {5, {{50, 2, 4}, {10, 90, 40}, {500, 60, 30}}, true, true},
        {5, {{12, 1e10, 1e6}}, true, true}, /* From the first rounds on. */
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct sy_divergence state = {0};
        CU_ASSERT_EQUAL(follow(&state, rows[i].first, rows[i].stages, 3) == 1, rows[i].is_restrained);
        CU_ASSERT_EQUAL(sy_divergence_is_plain(&state), rows[i].has_diverged);
        bool has_exploded = rows[i].stages[1].norm == 40 || rows[i].has_diverged;
        CU_ASSERT(has_exploded || !was_hopeless);
    }
}

static void test_the_full_step_returns_if_it_was_not_the_cause(void)
{
    struct sy_divergence state = {0};
    CU_ASSERT_EQUAL(follow(&state, 2, (const struct stage[]){{50, 1, 2}, {1, 6, 2}, {80, 6, 2}}, 3), 1);
    CU_ASSERT_EQUAL(state.restraint, 0);
}

static void test_a_policy_loss_may_return_to_zero(void)
{
    for (int scale = 1; scale <= 1000; scale *= 10) {
        for (int end = -1; end <= 2; end++) {
            struct sy_divergence state = {0};
            double last = scale * (end == 2 ? 5 : 0.1 * end);
            (void)follow(&state, -0.5 * scale, (const struct stage[]){{10, -scale, 2}, {50, last, 2}, {50, last, 2}},
                         3);
            CU_ASSERT_EQUAL(sy_divergence_has_collapsed(&state), end == 2);
        }
    }
    struct sy_divergence state = {0}; /* The weights grow as the policy becomes sure. */
    (void)follow(&state, -1, (const struct stage[]){{5, -1, 1}, {20, -0.01, 9}, {100, 0, 10}}, 3);
    CU_ASSERT(!sy_divergence_is_plain(&state) && !was_hopeless);
}

static void test_good_tokens_end_where_the_rise_began(void)
{
    struct sy_divergence state = {0};
    (void)follow(&state, 5, (const struct stage[]){{50, 2, 4}, {10, 90, 40}, {100, 60, 30}}, 3);
    CU_ASSERT_EQUAL(state.good_tokens, 50 * FRAGMENTS);
}

static void test_a_divergence_is_hopeless_unless_it_improves(void)
{
    struct sy_divergence lasting = {0}, improving = {0};
    (void)follow(&lasting, 5, (const struct stage[]){{50, 2, 4}, {10, 90, 40}, {32, 90, 40}}, 3);
    CU_ASSERT_TRUE(was_hopeless);
    (void)follow(&improving, 5, (const struct stage[]){{50, 2, 4}, {1, 90, 4}, {12, 80, 12}, {60, 10, 40}}, 4);
    CU_ASSERT(sy_divergence_is_plain(&improving) && !was_hopeless);
}

/* The dip comes during the trial, or after the rise could have been accepted. */
static void test_a_dip_below_the_first_loss_ends_no_divergence(void)
{
    for (uint32_t before = 6; before <= 48; before += 6) {
        struct sy_divergence state = {0};
        const struct stage course[] = {{50, 1, 4},   {1, 7, 16},   {before, 7, 16}, {1, 3.5, 16},
                                       {8, 3.5, 16}, {1, 4.5, 16}, {24, 4.5, 16}};
        (void)follow(&state, 5, course, DL_COUNT_OF(course));
        CU_ASSERT(was_hopeless && sy_divergence_is_plain(&state));
        (void)follow(&state, 2.5, (const struct stage[]){{20, 2.5, 16}}, 1);
        CU_ASSERT_FALSE(sy_divergence_is_plain(&state));
    }
}

static void test_a_collapse_is_remembered_until_the_loss_returns(void)
{
    struct sy_divergence state = {0};
    (void)follow(&state, 7, (const struct stage[]){{50, 1.1, 4}, {1, 3, 4}, {5000, 3, 4}}, 3);
    CU_ASSERT(sy_divergence_has_collapsed(&state) && !sy_divergence_is_plain(&state));
    CU_ASSERT(state.proven_tokens >= 49 * FRAGMENTS && state.proven_tokens <= 51 * FRAGMENTS);
    (void)follow(&state, 3, (const struct stage[]){{10, 1.2, 4}, {20, 1.2, 4}}, 2);
    CU_ASSERT_FALSE(sy_divergence_has_collapsed(&state));
}

static void test_intended_rises_are_no_collapse(void)
{
    struct sy_divergence mix = {0}, spike = {0}, data = {0};
    (void)follow(&mix, 5, (const struct stage[]){{50, 2, 4}, {1, 2.6, 4}, {200, 2.6, 4}}, 3);
    CU_ASSERT(!sy_divergence_has_collapsed(&mix) && mix.proven_tokens > 250 * FRAGMENTS);
    (void)follow(&spike, 5, (const struct stage[]){{50, 2, 4}, {1, 8, 4}, {1, 2, 4}}, 3);
    CU_ASSERT_FALSE(sy_divergence_has_collapsed(&spike));
    (void)follow(&data, 5, (const struct stage[]){{50, 1, 4}}, 1);
    revision++;
    (void)follow(&data, 4, (const struct stage[]){{100, 4, 4}}, 1);
    CU_ASSERT_FALSE(sy_divergence_has_collapsed(&data));
    (void)follow(&data, 9, (const struct stage[]){{20, 9, 4}}, 1);
    CU_ASSERT_TRUE(sy_divergence_has_collapsed(&data));
}

UNIT_MAIN("divergence",
          {"a divergence is hopeless unless it improves", test_a_divergence_is_hopeless_unless_it_improves},
          {"a dip below the first loss ends no divergence", test_a_dip_below_the_first_loss_ends_no_divergence},
          {"a collapse is remembered until the loss returns", test_a_collapse_is_remembered_until_the_loss_returns},
          {"intended rises are no collapse", test_intended_rises_are_no_collapse},
          {"only an explosion counts as diverged", test_only_an_explosion_counts_as_diverged},
          {"the full step returns if it was not the cause", test_the_full_step_returns_if_it_was_not_the_cause},
          {"good tokens end where the rise began", test_good_tokens_end_where_the_rise_began},
          {"a policy loss may return to zero", test_a_policy_loss_may_return_to_zero})
