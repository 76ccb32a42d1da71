/* Compares each learner's loss with its own past, and decides on doubt and blame (cross_check.h). */
#include "syncer/core/loss/cross_check.h"

#include <math.h>
#include <stdlib.h>

#include "common/loss_levels.h"
#include "common/mem.h"

#define MEAN_SYNCS 4.0
#define LEVEL_SYNCS 16.0f
#define VARIANCE_STEPS 128u
#define VARIANCE_SYNCS 32
#define SETTLE_SYNCS 6   /* Before that, a loss falls quickly and its noise is unknown. */
#define NOISE_MIN 0.005  /* A share of the loss. */
#define LAG_DEVIATIONS 4 /* A mean further above the last loss lags behind a fall. */
#define ALIKE_SHARE 0.1
#define JUMP_STEPS 6      /* Fewer losses in a row are a spike. */
#define JUMP_DEVIATIONS 5 /* Standard deviations. */
#define FALLEN_SHARE 0.25 /* A loss below this share of its level is next to nothing, */
#define FALLEN_FACTOR 8   /* if another learner's is so many times as high. */
/* Page's cumulative sum test. Each sync adds at most EXCESS_STEP, so that no single outlier decides. */
#define EXCESS_ALLOWANCE 0.5
#define EXCESS_STEP 2.0
#define EXCESS_WORSE 5.0
#define EXCESS_AT_END 3.0 /* No more losses will come, and this test runs only once. */
#define HEAVY_SHARE (1.0 / 3)
/* Losses that move by FOLLOWED_SHARE of a jump within FOLLOWED_SYNCS have shared it. */
#define FOLLOWED_SHARE (1.0 / 3)
#define FOLLOWED_SYNCS 2
#define FOLLOWED_DEVIATIONS 3
#define PLANNED_SYNCS 16 /* Slow learners show a shared jump so much later. */
#define LIGHT_SUSPECT_SYNCS 16
#define SUSPECT_SYNCS 128
#define QUESTIONED_SYNCS 32 /* After a jump, no newer checkpoint counts as good for so long. */
#define RISEN_SYNCS 32
#define BLAME_SYNCS 4     /* A doubt that ends sooner names nobody. */
#define PATIENCE_SYNCS 64 /* Then trust returns on trial. */
#define TRIAL_SYNCS 16    /* The blame outlasts the doubt by so long. */

#define FOR_LEARNERS(check, who)                                                                                       \
    for (struct sy_learner_loss *who = (check)->learners; who < (check)->learners + (check)->ids; who++)

/* --- one learner's loss ------------------------------------------------------------------------------------------- */

/* The standard deviation of a mean over so many steps. */
static double noise_of(const struct sy_learner_loss *who, double steps)
{
    double variance = fmax((double)who->step_variance / fmax(steps, 1), (double)who->sync_variance);
    return fmax(sqrt(variance), NOISE_MIN * fabs((double)who->mean));
}

/* A loss that can be negative, as a policy's, has no scale, and does not say how good the model is. */
static bool is_settled(const struct sy_learner_loss *who)
{
    return who->syncs >= SETTLE_SYNCS && who->best > 0;
}

static int side_of(double loss, double than)
{
    return dl_loss_is_bad(loss, than) ? 1 : dl_loss_is_bad(than, loss) ? -1 : 0;
}

static void follow_run(struct sy_learner_loss *who, double loss)
{
    int side = is_settled(who) ? side_of(loss, who->mean) : 0;
    bool is_young = who->recent.steps < VARIANCE_STEPS && who->syncs < VARIANCE_SYNCS; /* Its loss may fall steeply. */
    side = side < 0 && is_young && !who->recent.was_away ? 0 : side;
    bool continues = side * who->recent.run > 0 && abs(who->recent.run) < JUMP_STEPS;
    who->recent.run = side + (continues ? who->recent.run : 0);
    who->recent.run_sum = (float)loss + (continues ? who->recent.run_sum : 0);
    who->recent.has_run = who->recent.has_run || abs(who->recent.run) == JUMP_STEPS;
    double jump = (double)who->recent.run_sum / JUMP_STEPS - (double)who->mean;
    if (abs(who->recent.run) == JUMP_STEPS && who->recent.jump == 0 &&
        fabs(jump) > JUMP_DEVIATIONS * noise_of(who, JUMP_STEPS)) {
        who->recent.jump = (float)jump;
    }
}

/* A sync that ends amid what may be a jump goes on, or the mean and the noise would take in a part of that jump. */
static bool has_new_loss(const struct sy_learner_loss *who)
{
    bool is_amid_run = who->recent.run != 0 && !who->recent.has_run;
    return who->recent.count > 0 && !is_amid_run;
}

void sy_cross_check_on_loss(struct sy_cross_check *check, uint32_t learner, double loss)
{
    struct sy_learner_loss *who = &check->learners[learner];
    check->ids = DL_MAX(check->ids, learner + 1);
    loss = fmin(fmax(loss, -1e15), 1e15); /* Squares must fit a float. */
    int32_t run = who->recent.run;
    follow_run(who, loss);
    /* Differences of successive losses measure the noise whatever the trend. The edge of a run may be a jump. */
    if (who->recent.steps > 0 && (run != 0 || who->recent.run == 0)) {
        double change = loss - (double)who->recent.step_loss;
        double steps = is_settled(who) ? DL_MAX(who->recent.steps, VARIANCE_STEPS / 4) : who->recent.steps;
        who->step_variance += (float)((change * change / 2 - (double)who->step_variance) / steps);
    }
    who->recent.steps = DL_MIN(who->recent.steps + 1, VARIANCE_STEPS);
    who->recent.step_loss = (float)loss;
    who->recent.sum += loss;
    who->recent.count++;
}

static void forget_best(struct sy_learner_loss *who)
{
    who->best = INFINITY;
    who->was_alike = false;
    who->excess = 0;
    who->risen_syncs = RISEN_SYNCS;
}

void sy_cross_check_on_surge(struct sy_cross_check *check, uint32_t learner)
{
    if (!check->has_heavy_suspects && check->doubt_syncs == 0) { /* Otherwise a damaged model may be the cause. */
        forget_best(&check->learners[learner]);
    }
}

void sy_cross_check_on_outage(struct sy_cross_check *check)
{
    check->planned_syncs = PLANNED_SYNCS;
}

static double reference_of(const struct sy_cross_check *check, const struct sy_learner_loss *who)
{
    return (double)(check->has_heavy_suspects ? who->before : who->best);
}

static void weigh_excess(const struct sy_cross_check *check, struct sy_learner_loss *who, double loss, double noise)
{
    double from = reference_of(check, who);
    double most = from + dl_loss_margin(from, check->has_heavy_suspects ? DL_LOSS_UNCHANGED : DL_LOSS_RECOVERED);
    bool is_witness = is_settled(who) && who->suspect_syncs == 0 && (check->has_heavy_suspects || who->was_alike);
    double more = fmin(fmax((loss - most) / noise - EXCESS_ALLOWANCE, -EXCESS_STEP), EXCESS_STEP);
    who->excess = is_witness ? (float)fmin(fmax((double)who->excess + more, 0), EXCESS_WORSE + EXCESS_STEP) : 0;
}

/* A suspect's losses, or a newcomer's first ones, say nothing about the other learners. */
static bool is_alike(const struct sy_learner_loss *who, const struct sy_learner_loss *heaviest, double noise)
{
    if (heaviest == NULL) {
        return true;
    }
    double theirs = (double)fminf(heaviest->mean, heaviest->best);
    return heaviest->suspect_syncs > 0 || heaviest->recent.jump != 0 || heaviest->recent.run != 0 ||
                   (who->syncs == VARIANCE_SYNCS && heaviest->syncs < VARIANCE_SYNCS - 1)
               ? who->was_alike
               : fabs((double)who->mean - theirs) <= ALIKE_SHARE * fabs(theirs) + noise;
}

/* Only rises count for the noise between syncs, since a falling loss is no noise. */
static void end_sync(const struct sy_cross_check *check, struct sy_learner_loss *who, bool has_suspects,
                     const struct sy_learner_loss *heaviest)
{
    double loss = who->recent.sum / who->recent.count;
    if (who->syncs == 0) {
        who->mean = who->level = (float)loss;
        who->best = INFINITY;
    }
    double noise = fmax(noise_of(who, who->recent.count), 1e-30);
    if (!has_suspects || !is_settled(who)) {
        float latest = who->recent.has_synced ? who->recent.sync_loss + LAG_DEVIATIONS * (float)noise : INFINITY;
        who->before = fminf(who->mean, latest);
    } else if (check->doubt_syncs == 0 && who->risen_syncs == 0) {
        who->before = fminf(who->before, who->mean + (float)noise);
    }
    who->level += who->suspect_syncs > 0 ? 0 : (who->mean - who->level) / (who->syncs < LEVEL_SYNCS ? 1 : LEVEL_SYNCS);
    weigh_excess(check, who, loss, noise);
    who->syncs = (uint8_t)DL_MIN(who->syncs + 1, VARIANCE_SYNCS);
    if (who->recent.has_synced) {
        double rise = fmax(loss - (double)who->recent.sync_loss, 0);
        who->sync_variance += (float)((rise * rise - (double)who->sync_variance) / DL_MAX(who->syncs, SETTLE_SYNCS));
    }
    who->recent.has_synced = true;
    who->recent.sync_loss = (float)loss;
    if (who->recent.jump != 0) {
        who->mean += who->recent.jump;
        who->risen_syncs = who->recent.jump > 0 ? RISEN_SYNCS : who->risen_syncs;
        return;
    }
    who->mean += (float)((loss - (double)who->mean) / (who->syncs < SETTLE_SYNCS ? 2 : MEAN_SYNCS));
    if (who->syncs >= SETTLE_SYNCS && (double)who->mean + noise < (double)who->best) {
        who->best = who->mean + (float)noise;
        bool is_unsteady = who->jump != 0 && who->risen_syncs > 0; /* It may pass the others' loss by chance. */
        who->was_alike = !is_unsteady && is_alike(who, heaviest, noise);
    }
    who->risen_syncs =
        !dl_loss_is(who->mean, DL_LOSS_UNCHANGED, who->best) ? RISEN_SYNCS : (uint8_t)DL_MAX(who->risen_syncs - 1, 0);
}

/* --- suspects ----------------------------------------------------------------------------------------------------- */

struct census { /* Counts the learners that train and have a loss. */
    uint32_t witnesses, worse, back;
    uint32_t suspects, suspects_back;
    double suspects_share;
    double from, to; /* Means over the witnesses that are worse. */
};

static bool trains(const struct sy_cross_check *check, const struct sy_learner_loss *who, const double *shares)
{
    return shares[who - check->learners] >= 0 && who->syncs > 0;
}

static struct census census_of(struct sy_cross_check *check, const double *shares, double worse_excess)
{
    struct census all = {0};
    FOR_LEARNERS(check, who)
    {
        if (!trains(check, who, shares)) {
            continue;
        }
        if (who->suspect_syncs > 0) {
            all.suspects++;
            all.suspects_back += who->jump < 0 ? side_of(who->mean, who->level) >= 0
                                               : dl_loss_is(who->mean, DL_LOSS_UNCHANGED, who->level);
            all.suspects_share += shares[who - check->learners];
        }
        if (!sy_cross_check_suspects(check, (uint32_t)(who - check->learners))) {
            double from = reference_of(check, who);
            bool is_worse = (double)who->excess >= worse_excess;
            all.witnesses++;
            all.back += who->excess == 0 && dl_loss_is(who->mean, DL_LOSS_UNCHANGED, from);
            all.worse += is_worse;
            all.from += is_worse ? (from - all.from) / all.worse : 0;
            all.to += is_worse ? ((double)who->recent.sync_loss - all.to) / all.worse : 0;
        }
    }
    return all;
}

static bool has_suspects(const struct sy_cross_check *check)
{
    for (uint32_t id = 0; id < check->ids; id++) {
        if (check->learners[id].suspect_syncs > 0) {
            return true;
        }
    }
    return false;
}

static bool has_fallen(const struct sy_learner_loss *who)
{
    return who->suspect_syncs > FOLLOWED_SYNCS && who->recent.sync_loss < FALLEN_SHARE * who->level;
}

static void suspect(struct sy_learner_loss *who, double level, double jump)
{
    who->suspect_syncs = 1;
    who->level = (float)level;
    who->jump = (float)jump;
}

static void acquit_all(struct sy_cross_check *check)
{
    FOR_LEARNERS(check, who)
    {
        who->jump = who->suspect_syncs > 0 ? 0 : who->jump;
        who->suspect_syncs = 0;
        who->is_blamed = false;
        who->excess = check->has_heavy_suspects ? 0 : who->excess;
    }
    check->has_heavy_suspects = false;
}

/* Light suspects whose losses went the other way are needed as witnesses. */
static void acquit_opposite(struct sy_cross_check *check, float jump)
{
    FOR_LEARNERS(check, who)
    {
        if (!check->has_heavy_suspects && who->suspect_syncs > 0 && who->jump * jump < 0) {
            who->suspect_syncs = 0;
            who->before = who->level = who->mean;
        }
    }
}

/* Whether a learner whose loss has moved so must stay a witness. What heavy suspects do to the model can make the
 * others' losses jump up too, but by less than their own. A fall is suspicious only beside other falls. */
static bool stays_witness(const struct sy_cross_check *check, float jump)
{
    for (uint32_t id = 0; id < check->ids; id++) {
        float theirs = check->learners[id].jump;
        if (sy_cross_check_suspects(check, id) &&
            (jump * theirs <= 0 || (jump > 0 && jump < 2 * FOLLOWED_SHARE * theirs))) {
            return true;
        }
    }
    if (jump > 0) { /* The losses of a model that is ruined already jump by themselves. */
        return check->doubt_syncs > 0 && !check->has_heavy_suspects && dl_loss_is_bad(check->to, check->from);
    }
    return check->doubt_syncs > 0 || sy_cross_check_blames(check); /* The limits repair the model. */
}

/* How far its newest losses are from those before the suspects' `jump`. A rise that noise could hide counts, since it
 * would later look like damage. A fall that noise could explain does not. */
static double sudden_move(const struct sy_learner_loss *who, float jump)
{
    int run = abs(who->recent.run);
    double loss = who->recent.count > 0 ? who->recent.sum / who->recent.count : (double)who->recent.sync_loss;
    double move = (run > 1 ? (double)who->recent.run_sum / run : loss) - (double)who->before;
    double noise = noise_of(who, run > 1 ? run : JUMP_STEPS);
    return jump > 0 ? move + noise : -move > FOLLOWED_DEVIATIONS * noise ? move : 0;
}

/* Whether the losses of half of the learners that have not jumped alike have moved by a good share of `jump`: just now,
 * or from their levels if `is_slow`. Only learners with like data say something about a slow move. */
static bool is_followed(struct sy_cross_check *check, float jump, bool is_slow, const double *shares)
{
    uint32_t others = 0, followers = 0;
    FOR_LEARNERS(check, who)
    {
        double share = (is_slow ? (double)(who->mean - who->level) : sudden_move(who, jump)) / jump;
        /* Falls take some syncs, so one of several learners is noticed first. */
        bool has_jumped = (jump < 0 && share >= 2 * FOLLOWED_SHARE) || (who->suspect_syncs > 0 && who->jump * jump > 0);
        if (trains(check, who, shares) && !has_jumped && (who->was_alike || !is_slow)) {
            others++;
            followers += share >= FOLLOWED_SHARE;
        }
    }
    return 2 * followers >= others;
}

/* A steep fall that all share reaches each learner's means at another time. So a fall is suspicious only if it ends far
 * below the loss of a learner that is not suspicious itself. */
static bool is_below_a_witness(struct sy_cross_check *check, const struct sy_learner_loss *fallen, const double *shares)
{
    bool is_below = false;
    FOR_LEARNERS(check, who)
    {
        bool is_steady = who->suspect_syncs == 0 && who->recent.jump == 0 && who->recent.run == 0 &&
                         !sy_learner_loss_has_strayed(who);
        double loss = (double)fminf(who->mean, who->recent.sync_loss);
        is_below = is_below || (trains(check, who, shares) && is_steady && dl_loss_is_bad(loss, fallen->mean));
    }
    return is_below;
}

/* The loss of a learner that repeats its data does not jump, but falls within some syncs. */
static bool sinks_alone(struct sy_cross_check *check, const struct sy_learner_loss *who, const double *shares)
{
    float fall = who->mean - who->level;
    return is_settled(who) && who->syncs >= 2 * LEVEL_SYNCS && side_of(who->mean, who->level) < 0 &&
           -fall > JUMP_DEVIATIONS * noise_of(who, MEAN_SYNCS * who->recent.count) && !stays_witness(check, fall) &&
           is_below_a_witness(check, who, shares) && !is_followed(check, fall, true, shares);
}

static void examine(struct sy_cross_check *check, struct sy_learner_loss *who, const double *shares)
{
    float jump = who->recent.jump;
    /* A loss that is not below its level has only returned from a rise. */
    bool is_ordinary = jump < 0 && (side_of(who->mean, who->level) >= 0 || !is_below_a_witness(check, who, shares));
    if (who->suspect_syncs > 0) {
        if (jump > 0 && who->jump < 0 && side_of(who->mean, who->level) > 0) {
            suspect(who, who->level, jump);
        }
    } else if (who->recent.was_away && jump <= 0 && who->mean < who->level) { /* The model has improved meanwhile. */
        who->level = who->mean;
    } else if (jump != 0 && jump * (float)check->planned_syncs <= 0 && !is_ordinary && !stays_witness(check, jump)) {
        acquit_opposite(check, jump);
        suspect(who, who->before, jump);
    } else if (sinks_alone(check, who, shares)) {
        suspect(who, who->level, who->mean - who->level);
    }
}

static void find_suspects(struct sy_cross_check *check, const double *shares)
{
    int planned = 0;
    FOR_LEARNERS(check, who)
    {
        if (has_new_loss(who)) {
            examine(check, who, shares);
        }
    }
    FOR_LEARNERS(check, who)
    {
        bool is_new = who->suspect_syncs > 0 && who->suspect_syncs <= FOLLOWED_SYNCS && who->jump != 0;
        planned = is_new && is_followed(check, who->jump, false, shares) ? (who->jump > 0 ? 1 : -1) : planned;
    }
    if (planned != 0) {
        acquit_all(check);
        check->planned_syncs = (int16_t)(planned * PLANNED_SYNCS);
    }
}

/* Without a jump, the model follows the heavy learners whose loss has kept falling while the others' rose. */
static void suspect_the_unharmed(struct sy_cross_check *check, const double *shares, uint32_t count)
{
    FOR_LEARNERS(check, who)
    {
        if (trains(check, who, shares) && shares[who - check->learners] * count > 1 && is_settled(who) &&
            who->risen_syncs == 0) {
            suspect(who, who->mean, 0);
            check->has_heavy_suspects = true;
        }
    }
    FOR_LEARNERS(check, who)
    {
        who->before = check->has_heavy_suspects ? fminf(who->best, who->before) : who->before;
    }
}

/* A suspect stays one during the doubt, and while its loss is next to nothing. */
static void age_suspects(struct sy_cross_check *check)
{
    uint32_t most = check->has_heavy_suspects ? SUSPECT_SYNCS : LIGHT_SUSPECT_SYNCS;
    bool is_in_doubt = check->doubt_syncs > 0 && check->has_heavy_suspects;
    FOR_LEARNERS(check, who)
    {
        uint32_t syncs = who->suspect_syncs == 0 ? 0 : who->suspect_syncs + 1u;
        if (who->suspect_syncs == FOLLOWED_SYNCS && who->jump > 0) { /* Nobody has followed, so its data is another. */
            forget_best(who);
        }
        syncs = is_in_doubt ? DL_MIN(syncs, FOLLOWED_SYNCS + 1u) : has_fallen(who) ? DL_MIN(syncs, most) : syncs;
        who->level = syncs > most ? who->mean : who->level;
        who->suspect_syncs = (uint8_t)(syncs > most ? 0 : syncs);
        who->is_blamed = who->suspect_syncs > 0 &&
                         (is_in_doubt ? who->is_blamed || check->doubt_syncs >= BLAME_SYNCS
                                      : who->is_blamed && check->trusted_syncs < TRIAL_SYNCS << check->relapses);
    }
    if (!has_suspects(check)) {
        acquit_all(check);
    }
}

/* --- doubt -------------------------------------------------------------------------------------------------------- */

static void begin_doubt(struct sy_cross_check *check, const struct census *all)
{
    bool is_relapse = check->to != 0 && check->trusted_syncs < SUSPECT_SYNCS;
    check->relapses = (uint8_t)(is_relapse ? DL_MIN(check->relapses + 1, SY_CROSS_CHECK_RELAPSES_MAX) : 0);
    check->from = sy_cross_check_blames(check) ? check->from : (float)all->from;
    check->to = (float)all->to;
    check->doubt_syncs = 1;
}

/* The present losses are what trust on trial must not make worse. */
static void accept_losses(struct sy_cross_check *check)
{
    FOR_LEARNERS(check, who)
    {
        who->best = fmaxf(who->best, who->mean);
        who->before = who->mean;
        who->excess = 0;
    }
    check->relapses = (uint8_t)DL_MAX(check->relapses, 1);
}

static void follow_doubt(struct sy_cross_check *check, const struct census *all)
{
    uint32_t patience = (uint32_t)PATIENCE_SYNCS << check->relapses;
    bool are_back =
        2 * all->back > all->witnesses && (!check->has_heavy_suspects || all->suspects_back == all->suspects);
    /* Once the suspects have left, a trial would prove nothing, and would hide the damage. */
    bool is_due = check->doubt_syncs >= patience && (!check->has_heavy_suspects || all->suspects > 0);
    check->doubt_syncs = (uint16_t)DL_MIN(check->doubt_syncs + 1u, patience);
    check->to = fmaxf(check->to, (float)all->to);
    if (are_back && (check->relapses == 0 || 2 * check->doubt_syncs > patience)) {
        check->doubt_syncs = check->trusted_syncs = 0;
    } else if (is_due) {
        accept_losses(check);
        check->doubt_syncs = check->trusted_syncs = 0;
    }
}

/* Returns NULL if nobody trains but `except`. */
static const struct sy_learner_loss *heaviest_of(struct sy_cross_check *check, const double *shares,
                                                 const struct sy_learner_loss *except)
{
    const struct sy_learner_loss *heaviest = NULL;
    FOR_LEARNERS(check, who)
    {
        if (trains(check, who, shares) && (except == NULL || who != except) &&
            (heaviest == NULL || shares[who - check->learners] > shares[heaviest - check->learners])) {
            heaviest = who;
        }
    }
    return heaviest;
}

static void follow_tokens(struct sy_cross_check *check, uint64_t tokens)
{
    bool is_calm = check->doubt_syncs == 0 && !has_suspects(check);
    FOR_LEARNERS(check, who)
    {
        is_calm = is_calm && (who->excess == 0 || who->recent.count == 0);
    }
    uint64_t *oldest = &check->sync_tokens[check->syncs++ % SY_CROSS_CHECK_NOTICE_SYNCS];
    check->good_tokens = is_calm ? DL_MAX(check->good_tokens, *oldest) : check->good_tokens;
    *oldest = tokens;
}

void sy_cross_check_on_sync(struct sy_cross_check *check, const double shares[DL_SPEC_LEARNERS_MAX], uint64_t tokens)
{
    const struct sy_learner_loss *first = heaviest_of(check, shares, NULL), *second = heaviest_of(check, shares, first);
    bool had_suspects = has_suspects(check);
    follow_tokens(check, tokens);
    FOR_LEARNERS(check, who)
    {
        if (has_new_loss(who)) {
            end_sync(check, who, had_suspects, who != first ? first : second);
        }
    }
    check->planned_syncs = (int16_t)(check->planned_syncs - (check->planned_syncs > 0) + (check->planned_syncs < 0));
    if (!check->is_model_ruined || check->has_heavy_suspects) {
        find_suspects(check, shares);
    }
    check->has_heavy_suspects =
        check->has_heavy_suspects || census_of(check, shares, EXCESS_WORSE).suspects_share >= HEAVY_SHARE;

    const struct census all = census_of(check, shares, EXCESS_WORSE);
    if (check->doubt_syncs > 0) {
        follow_doubt(check, &all);
    } else if (all.worse > 0 && 2 * all.worse >= all.witnesses && all.witnesses + all.suspects > 1) {
        begin_doubt(check, &all);
    } else {
        check->trusted_syncs = (uint16_t)DL_MIN(check->trusted_syncs + 1, UINT16_MAX);
    }
    if (check->doubt_syncs >= BLAME_SYNCS && check->doubt_syncs < RISEN_SYNCS / 2 && !check->has_heavy_suspects &&
        !check->is_model_ruined) {
        suspect_the_unharmed(check, shares, all.witnesses);
    }
    age_suspects(check);
    FOR_LEARNERS(check, who)
    {
        if (has_new_loss(who)) {
            who->recent.sum = who->recent.jump = 0;
            who->recent.count = 0;
            who->recent.was_away = who->recent.has_run = false;
        }
        who->recent.was_away = who->recent.was_away || !trains(check, who, shares);
    }
}

void sy_cross_check_conclude(struct sy_cross_check *check)
{
    double shares[DL_SPEC_LEARNERS_MAX] = {0};
    FOR_LEARNERS(check, who)
    {
        shares[who - check->learners] = who->recent.was_away ? -1 : 0;
    }
    const struct census all = census_of(check, shares, EXCESS_AT_END);
    bool has_cause = check->has_heavy_suspects && all.suspects_back < all.suspects;
    if (check->doubt_syncs == 0 && has_cause && all.worse > 0 && 2 * all.worse >= all.witnesses) {
        begin_doubt(check, &all);
    }
    FOR_LEARNERS(check, who)
    {
        who->is_blamed |=
            sy_cross_check_limits_all(check) && sy_cross_check_suspects(check, (uint32_t)(who - check->learners));
    }
}

bool sy_cross_check_blames(const struct sy_cross_check *check)
{
    for (uint32_t id = 0; id < check->ids && check->has_heavy_suspects; id++) {
        if (check->learners[id].is_blamed) {
            return true;
        }
    }
    return false;
}

bool sy_cross_check_questions_model(const struct sy_cross_check *check)
{
    for (uint32_t id = 0; id < check->ids && check->has_heavy_suspects; id++) {
        const struct sy_learner_loss *who = &check->learners[id];
        if (who->is_blamed || (who->suspect_syncs > 0 && who->suspect_syncs <= QUESTIONED_SYNCS)) {
            return true;
        }
    }
    return check->doubt_syncs > 0;
}

double sy_cross_check_fallen_from(const struct sy_cross_check *check, uint32_t learner)
{
    const struct sy_learner_loss *who = &check->learners[learner];
    for (uint32_t id = 0; id < check->ids && has_fallen(who); id++) { /* The others may have converged too by now. */
        const struct sy_learner_loss *other = &check->learners[id];
        if (other->syncs > 0 && !other->recent.was_away && other->suspect_syncs == 0 &&
            other->recent.sync_loss > FALLEN_FACTOR * who->recent.sync_loss + DL_LOSS_NOISE) {
            return (double)who->level;
        }
    }
    return 0;
}
