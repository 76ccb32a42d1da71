/* Measures what honest learners lose to the guard (syncer/core/trust/guard.h) under changes that they share.
 *
 * Learners run SGD on a noisy quadratic, for which the result of any number of steps has a closed form. The merged
 * pushes move the model, so norms and directions develop as in training: aligned at first, noise after convergence. */
#include <math.h>
#include <string.h>

#include "common/hash/rng.h"
#include "common/mem.h"
#include "syncer/core/trust/guard.h"
#include "tests/unit/unit.h"

enum { LEARNERS_MAX = 8, FRAGMENTS = 3, STEPS = 24, ROUNDS = 240, CURVATURES = 8, NOISES = 1 << 16, LATE_ROUNDS = 12 };
enum { RESTART_ROUND = 20 }; /* On the plateau, learner 2 is out of step from then on. */

enum change {
    COSINE,
    WSD,
    CYCLIC,
    STEP,
    RESTARTS,
    BATCH_SIZE,
    DATA_MIX,
    UNFREEZE,
    EXPERTS,
    TWO_BITS,
    LATE,
    CONVERGED,
    TINY,
    OVERSHOOT,
    OWN_DATA,
    CHANGES,
    PLATEAU = CHANGES
};
static const char *const names[CHANGES] = {"cosine",     "WSD",       "cyclic",     "step",      "restarts",
                                           "batch size", "data mix",  "unfreezing", "experts",   "2 bits",
                                           "late",       "converged", "tiny model", "overshoot", "own data"};

struct tally {
    double pushes, rejected, norm, clipped;
};

static float noises[NOISES + SY_DIRECTION];
static struct job {
    enum change change;
    uint32_t learners, round;
    double plateau_rate;
    struct dl_sync_spec sync;
    struct dl_rng rng;
    struct sy_guard guard;
    bool is_present[DL_SPEC_LEARNERS_MAX];
    double model[FRAGMENTS][SY_DIRECTION];     /* Distance from the optimum. */
    double late_base[FRAGMENTS][SY_DIRECTION]; /* The version that the late learner trains on. */
    double residual[FRAGMENTS][LEARNERS_MAX][SY_DIRECTION];
    double delta[LEARNERS_MAX][SY_DIRECTION];
    struct sy_direction sketch[LEARNERS_MAX];
} job;

static const float *draw_noise(void)
{
    return &noises[dl_rng_below(&job.rng, NOISES)];
}

static bool happens(double probability)
{
    return (double)dl_rng_uniform(&job.rng) < probability;
}

/* The learning rate, relative to its peak. */
static double rate_of(uint32_t fragment)
{
    if (job.change == PLATEAU) {
        return job.plateau_rate;
    }
    double t = (job.round + 0.5) / ROUNDS, warm_up = fmin(t / 0.05, 1), cycle = fmod(4 * t, 1);
    const double rates[CHANGES] = {
        [COSINE] = warm_up * (1 + cos(M_PI * t)) / 2,
        [WSD] = warm_up * fmin((1 - t) / 0.2, 1),
        [CYCLIC] = 1 - fabs(2 * cycle - 1),
        [STEP] = pow(0.1, floor(4 * fmod(2 * t, 1))), /* Three drops, then back to the peak. */
        [RESTARTS] = (1 + cos(M_PI * cycle)) / 2,
        [UNFREEZE] = t < 0.3 * fragment ? 1e-5 : 1,
        [EXPERTS] = fragment > 0 && !happens(0.1) ? 1e-4 : 1,
        [CONVERGED] = 100,
        [OVERSHOOT] = 100,
    };
    return rates[job.change] > 0 ? rates[job.change] : 1;
}

static double rms_of(const double *values)
{
    double squares = 0;
    for (uint32_t k = 0; k < SY_DIRECTION; k++) {
        squares += values[k] * values[k];
    }
    return sqrt(squares / SY_DIRECTION);
}

/* Four levels without zero, with error feedback. */
static void quantize(double *delta, double *residual)
{
    for (uint32_t k = 0; k < SY_DIRECTION; k++) {
        residual[k] += delta[k];
    }
    double rms = rms_of(residual);
    for (uint32_t k = 0; k < SY_DIRECTION; k++) {
        delta[k] = copysign(fabs(residual[k]) > rms ? 1.5 : 0.5, residual[k]) * rms;
        residual[k] -= delta[k];
    }
}

static struct sy_candidate train(uint32_t fragment, uint32_t learner, const double *base, uint32_t steps)
{
    double *delta = job.delta[learner], rate = 0.01 * rate_of(fragment);
    double gradient_noise = job.change == BATCH_SIZE && job.round / 60 % 2 == 0 ? 0.03 : 1;
    /* Each learner has its own optimum. With only two, that looks the same as one of them negating its pushes. */
    double skew = job.change == OWN_DATA && job.learners > 2 ? 0.5 : 0;
    const float *noise = draw_noise();
    for (uint32_t c = 0; c < CURVATURES; c++) {
        double curvature = pow(0.4, c), kept = exp(-rate * curvature * steps);
        double spread = gradient_noise * sqrt(rate * (1 - kept * kept) / (2 * curvature));
        for (uint32_t k = c; k < (job.change == TINY ? 2 : SY_DIRECTION); k += CURVATURES) {
            delta[k] =
                (1 - kept) * (base[k] + skew * (double)noises[learner * SY_DIRECTION + k]) + spread * (double)noise[k];
        }
    }
    if (job.change == TWO_BITS) {
        quantize(delta, job.residual[fragment][learner]);
    }
    double rms = rms_of(delta);
    for (uint32_t k = 0; k < SY_DIRECTION; k++) {
        job.sketch[learner].values[k] = (int8_t)DL_MIN(DL_MAX(32 * delta[k] / rms, -127.0), 127.0);
    }
    return (struct sy_candidate){.learner = learner,
                                 .steps = steps,
                                 .peer_steps = job.learners > 1 ? STEPS : 0,
                                 .norm = rms * sqrt(SY_DIRECTION),
                                 .weight = steps,
                                 .first_norm = sqrt(SY_DIRECTION),
                                 .direction = &job.sketch[learner]};
}

/* One learner always pushes in time, each of the others with probability `attendance`. */
static uint32_t collect(uint32_t fragment, double attendance, struct sy_candidate *pushes)
{
    uint32_t punctual = job.learners - (job.change == LATE && job.learners > 1 ? 1 : 0), count = 0;
    uint32_t first = (uint32_t)dl_rng_below(&job.rng, punctual);
    for (uint32_t id = 0; id < punctual; id++) {
        bool is_its_turn = job.round < RESTART_ROUND || (id == 2) == (job.round % 2 == 1);
        if (job.change == PLATEAU ? is_its_turn : id == first || happens(attendance)) {
            pushes[count++] = train(fragment, id, job.model[fragment], STEPS);
        }
    }
    if (job.round % LATE_ROUNDS == 0) {
        memcpy(job.late_base[fragment], job.model[fragment], sizeof job.model[fragment]);
    } else if (punctual < job.learners && job.round % LATE_ROUNDS == LATE_ROUNDS - 1) {
        pushes[count++] = train(fragment, punctual, job.late_base[fragment], LATE_ROUNDS * STEPS);
    }
    return count;
}

static void run_round(uint32_t fragment, double attendance, struct tally *tally)
{
    struct sy_candidate pushes[LEARNERS_MAX];
    uint32_t count = collect(fragment, attendance, pushes), merged = 0;
    sy_guard_judge(&job.guard, fragment, pushes, count, job.is_present, &job.sync);
    for (uint32_t i = 0; i < count; i++) {
        tally->norm += pushes[i].norm;
        tally->clipped += pushes[i].norm * pushes[i].trimmed;
        if (pushes[i].finding == SY_GUARD_FINE) {
            pushes[merged++] = pushes[i];
        }
    }
    tally->pushes += count;
    tally->rejected += count - merged;
    double outer_rate = job.change == OVERSHOOT ? 1.8 : 1;
    sy_guard_remember(&job.guard, fragment, pushes, merged);
    for (uint32_t i = 0; i < merged; i++) {
        for (uint32_t k = 0; k < SY_DIRECTION; k++) {
            job.model[fragment][k] -= outer_rate * job.delta[pushes[i].learner][k] * (1 - pushes[i].trimmed) / merged;
        }
    }
}

static void move_optimum(uint32_t fragment, double distance)
{
    const float *noise = draw_noise();
    for (uint32_t k = 0; k < SY_DIRECTION; k++) {
        job.model[fragment][k] += distance * (double)noise[k];
    }
}

static void run_job(enum change change, uint32_t learners, enum dl_trust trust, double attendance, struct tally *tally)
{
    struct dl_err err;
    job = (struct job){.change = change, .learners = learners, .sync = {.trust = trust, .merge.norm_limit = 20}};
    memset(job.is_present, true, learners);
    dl_rng_init(&job.rng, learners, change);
    CU_ASSERT_EQUAL_FATAL(sy_guard_init(&job.guard, FRAGMENTS, 1, &err), DL_OK);
    for (job.round = 0; job.round < ROUNDS; job.round++) {
        for (uint32_t fragment = 0; fragment < FRAGMENTS; fragment++) {
            if (job.round == 0 || (change == DATA_MIX && job.round % 80 == 0)) {
                move_optimum(fragment, job.round == 0 ? 1 : 15);
            }
            run_round(fragment, attendance, tally);
        }
    }
    sy_guard_release(&job.guard);
}

static void draw_noises(void)
{
    dl_rng_init(&job.rng, 1, 0);
    for (size_t i = 0; i < DL_COUNT_OF(noises); i++) {
        noises[i] = dl_rng_normal(&job.rng);
    }
}

static void test_honest_learners_keep_their_pushes(void)
{
    static const uint32_t sizes[] = {2, 3, 4, 8};
    draw_noises();
    for (enum change change = COSINE; change < CHANGES; change++) {
        struct tally alone = {0}, all = {0};
        run_job(change, 1, DL_TRUST_KNOWN, 1, &alone);
        CU_ASSERT_TRUE(alone.rejected == 0 && alone.clipped == 0);
        for (size_t i = 0; i < DL_COUNT_OF(sizes); i++) {
            run_job(change, sizes[i], DL_TRUST_KNOWN, 1, &all);
            run_job(change, sizes[i], DL_TRUST_KNOWN, 0.3, &all);
        }
        run_job(change, LEARNERS_MAX, DL_TRUST_OPEN, 0.8, &all);
        printf("%-10s %4.0f of %5.0f pushes rejected, %4.1f %% of the norm clipped\n", names[change], all.rejected,
               all.pushes, 100 * all.clipped / all.norm);
        CU_ASSERT_TRUE(all.rejected < 0.001 * all.pushes);
        CU_ASSERT_TRUE(all.clipped < 0.05 * all.norm);
    }
}

/* On a plateau, pushes from the same base agree a little, because they undo the same noise. A learner that is
 * restarted may fall out of step with the others. Its pushes then undo a little of theirs. Returns the longest
 * series of rejections. */
static uint32_t run_plateau(double rate, uint64_t seed, struct tally *tally)
{
    struct dl_err err;
    uint32_t longest = 0;
    job = (struct job){.change = PLATEAU, .learners = 3, .sync = {.trust = DL_TRUST_KNOWN, .merge.norm_limit = 20}};
    job.plateau_rate = rate;
    memset(job.is_present, true, job.learners);
    dl_rng_init(&job.rng, seed, PLATEAU);
    CU_ASSERT_EQUAL_FATAL(sy_guard_init(&job.guard, FRAGMENTS, 1, &err), DL_OK);
    for (job.round = 0; job.round < ROUNDS; job.round++) {
        for (uint32_t fragment = 0; fragment < FRAGMENTS; fragment++) {
            run_round(fragment, 1, tally);
            longest = DL_MAX(longest, job.guard.learners[2].refused);
        }
    }
    sy_guard_release(&job.guard);
    return longest;
}

#define PLATEAU_SEEDS 20

static void test_learner_out_of_step_survives_a_plateau(void)
{
    struct tally tally = {0};
    uint32_t longest = 0;
    const char *many = getenv("SIM_SEEDS");
    uint64_t seeds = many != NULL ? DL_MIN(strtoull(many, NULL, 10), (unsigned long long)PLATEAU_SEEDS)
                                  : UNIT_SEEDS(PLATEAU_SEEDS, 4);
    draw_noises();
    /* Its mean cosine is down to -0.08, as in real runs. */
    for (uint64_t seed = 1; seed <= seeds; seed++) {
        uint32_t series = run_plateau(10 * (double)seed, seed, &tally);
        longest = DL_MAX(longest, series);
    }
    printf("plateau    %4.0f of %5.0f pushes rejected, at most %u in a row\n", tally.rejected, tally.pushes, longest);
    CU_ASSERT_EQUAL(tally.rejected, 0);
}

UNIT_MAIN("guard_honest", {"honest learners keep their pushes", test_honest_learners_keep_their_pushes},
          {"a learner that is out of step survives a plateau", test_learner_out_of_step_survives_a_plateau})
