/* Judges the length and the direction of pushes (guard.h). */
#include "syncer/core/trust/guard.h"

#include <float.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "syncer/core/trust/guard_vote.h"
#include "syncer/merge/median.h"

/* Medians here are the lower one of the middle two, which can do less harm. */

/* Merged pushes of honest learners are within 1.2 of the median, 99 of 100 times; while a job is young their length
 * changes from one to the next. */
#define LENGTH_LIMIT 1.5
#define LENGTH_LIMIT_YOUNG 4.0
#define LENGTH_LIMIT_LATE 3.0
#define LENGTH_LIMIT_MISSED (4 * LENGTH_LIMIT) /* Missing a round doubles both the weight and the length. */
#define PUSHES_EACH 4
#define SHARED_CHANGE 1.25 /* The vote overrides a history that differs by this factor; less is noise. */
#define DORMANT 0.05       /* A fragment is dormant below this share of the most active fragment's norm. */
/* A first push is expected to be this share of its fragment's first values: in small models it was 0.002 to 0.15. */
#define FIRST_SHARE 0.05
#define FIRST_SHARE_MIN 0.0005
#define FIRST_RMS 0.02
/* How many times as many steps as the others a learner is believed to have made: at once, and after it has agreed with
 * them for long. Liars may pretend to become ever faster, and push the last update again and again: with 8 times, and
 * pushes that weigh at most 1.5 times what the others' do, two of eight cost 4 % of the loss. With 64 and half as many
 * times the weight one of them doubled it. */
#define SPEED_AT_ONCE 4.0
#define SPEED_MAX 8.0
#define SPEED_MAX_FULL 64.0 /* For trusted learners. */
#define WEIGHT_MAX 1.5      /* As heavy as so many other pushes one may be, unless sync.trust is full. */
#define TRIMMED_FAULTY 0.5  /* A push that loses more of its length is not explained by a larger batch. */
/* From one push to the next, a learner's pushes may become so many times as long, and its speed as high. A push of n
 * times the steps is at least about sqrt(n) times as long, so the speed is at most about the square of the length. */
#define GROWTH 2.0
#define REACH_NOISE 1.25
#define REACH_KEPT 4096.0 /* Merged pushes. Once a loss has settled, more steps lead no further. */
/* Agreement: of healthy learners the running mean over 8 pushes stays above 0.06, in every model that was measured. */
#define MEAN_OVER 8.0
#define SAMPLES_MIN 3
#define SAMPLES_MAX 16      /* More do not make a running mean more certain. */
#define VARIANCE_MIN 0.01   /* Three samples may be alike by chance. */
#define CERTAINTY 2.0       /* Standard errors. */
#define AGREEMENT_SHARE 0.1 /* A learner that agrees less than this share of what the others do pulls nowhere. */
#define AGREEMENT_SHARE_OPEN 0.33
#define VOTERS_MAX 64   /* With sync.trust open: more do not make a majority more certain. */
#define OPPOSED (-0.25) /* A cosine that neither noise nor overshoot explains. */
/* Where nobody agrees with anybody, pushes are noise around a loss that has settled: each takes back a little of what
 * the last ones did, at a mean cosine of -0.04 to -0.08. Only what is clearly below that pulls the other way. */
#define SETTLED (-0.1)
/* Learners that push in the same rounds still agree up to this much then, because they take back the same noise. The
 * threshold rises only beyond it, and without a jump, or an honest learner that is out of step would be rejected. */
#define PLATEAU 0.1
#define HARDLY_ANY 0.05
/* Over so many pushes, the mean cosine of noise with its round has a standard error of 0.003. */
#define IN_ROUND_OVER 128.0
#define IN_ROUND_PROOF 0.015
#define IN_ROUND_UNIT 0x1p-18
#define AGREES_WELL 0.15
#define SUPPORT_MIN 32 /* With fewer nonzero elements to compare with, a cosine is mostly chance. */

enum dl_rc sy_guard_init(struct sy_guard *guard, uint32_t fragments, uint64_t seed, struct dl_err *err)
{
    memset(guard, 0, sizeof *guard);
    guard->seed = seed;
    guard->fragment_count = fragments;
    guard->fragments = calloc(fragments, sizeof *guard->fragments);
    return guard->fragments != NULL
               ? DL_OK
               : dl_err_set(err, DL_ENOMEM, "no memory for what pushes of %u fragments were like", fragments);
}

void sy_guard_release(struct sy_guard *guard)
{
    free(dl_take(guard->fragments));
}

/* --- length ------------------------------------------------------------------------------------------------------- */

double sy_guard_first_norm(uint64_t elements)
{
    return FIRST_RMS * sqrt((double)elements);
}

double sy_guard_limit_speed(const struct sy_guard_learner *who, enum dl_trust trust, double speed)
{
    double most = trust == DL_TRUST_FULL ? SPEED_MAX_FULL : SPEED_MAX;
    return fmin(fmin(SPEED_AT_ONCE + (double)who->merged / 4, most), speed);
}

double sy_guard_speed(const struct sy_guard_learner *who, enum dl_trust trust)
{
    double reach = (double)who->reach;
    return sy_guard_limit_speed(who, trust, fmax(REACH_NOISE * reach * reach, SY_SPEED_LEAST));
}

double sy_guard_trusted_speed(const struct sy_guard_learner *who, enum dl_trust trust)
{
    return who->distrusted && trust != DL_TRUST_FULL ? SPEED_MAX : SPEED_MAX_FULL;
}

/* Whether the push counts by the work that it reports. Call it again once `trimmed` is set. */
static bool counts_in_full(const struct sy_guard *guard, const struct sy_candidate *push)
{
    return push->is_trusted && !guard->learners[push->learner].distrusted && push->trimmed <= TRIMMED_FAULTY;
}

/* The speed by which its next push is judged. */
static double speed_of(const struct sy_guard *guard, enum dl_trust trust, const struct sy_candidate *push)
{
    const struct sy_guard_learner *who = &guard->learners[push->learner];
    double reach = (double)who->reach;
    return sy_guard_limit_speed(who, trust, fmax(GROWTH * reach * reach, SPEED_AT_ONCE));
}

static double believed_steps(const struct sy_guard *guard, enum dl_trust trust, const struct sy_candidate *push)
{
    double speed = counts_in_full(guard, push) ? SPEED_MAX_FULL : speed_of(guard, trust, push);
    double most = push->peer_steps > 0 ? speed * push->peer_steps : push->steps;
    return fmax(fmin(push->steps, most), 1);
}

struct usual {         /* Medians, of the last merged pushes or of this round. */
    double norm, pace; /* pace: norm a step. */
};

static struct usual usual_before(const struct sy_guard_fragment *before)
{
    double norms[SY_GUARD_PUSHES] = {0}, paces[SY_GUARD_PUSHES] = {0};
    uint32_t known = 0;
    for (uint32_t i = 0; i < SY_GUARD_PUSHES; i++) {
        if (before->length[i].number > 0) {
            norms[known] = before->length[i].norm;
            paces[known++] = before->length[i].pace;
        }
    }
    return (struct usual){sy_median(norms, known), sy_median(paces, known)};
}

/* The first lengths are all that later ones are held against, so what was cut off does not count. */
static double remembered_norm(const struct sy_guard_fragment *after, const struct sy_candidate *push)
{
    return push->norm * (after->lengths < SY_GUARD_PUSHES || push->is_outlier ? 1 - push->trimmed : 1);
}

/* However often a learner pushes, no more than PUSHES_EACH of its pushes say what is usual: the newest takes the place
 * of its oldest, or of the oldest of all. */
static void remember_length(struct sy_guard_fragment *after, const struct sy_candidate *push)
{
    struct sy_guard_length *own = NULL, *oldest = &after->length[0];
    uint32_t count = 0;
    for (uint32_t i = 0; i < SY_GUARD_PUSHES; i++) {
        struct sy_guard_length *one = &after->length[i];
        oldest = one->number < oldest->number ? one : oldest;
        if (one->number > 0 && one->learner == push->learner) {
            own = own == NULL || one->number < own->number ? one : own;
            count++;
        }
    }
    double norm = remembered_norm(after, push);
    *(count >= PUSHES_EACH ? own : oldest) = (struct sy_guard_length){
        .number = ++after->lengths, .learner = push->learner, .norm = norm, .pace = norm / push->believed};
}

void sy_guard_forget_lengths(struct sy_guard *guard, uint32_t fragment, uint32_t learner)
{
    struct sy_guard_length *lengths = guard->fragments[fragment].length;
    for (uint32_t i = 0; i < SY_GUARD_PUSHES; i++) {
        if (lengths[i].learner == learner) {
            lengths[i] = (struct sy_guard_length){0};
        }
    }
}

/* In a large round every so many-th push will do. */
static struct usual usual_now(const struct sy_candidate *pushes, uint32_t count)
{
    double norms[SY_GUARD_PUSHES] = {0}, paces[SY_GUARD_PUSHES] = {0};
    uint32_t taken = DL_MIN(count, (uint32_t)SY_GUARD_PUSHES);
    for (uint32_t i = 0; i < taken; i++) {
        const struct sy_candidate *push = &pushes[(uint64_t)i * count / taken];
        norms[i] = push->norm;
        paces[i] = push->norm / push->believed;
    }
    return (struct usual){sy_median(norms, taken), sy_median(paces, taken)};
}

/* What a push of so many steps may be as long as. With more steps than usual its length grows with them at most, with
 * fewer it shrinks with their root at least: a learner goes straight ahead, or strays. */
static double explained(struct usual usual, double steps)
{
    double share = usual.norm > 0 ? steps * usual.pace / usual.norm : 0;
    return usual.norm * (share >= 1 ? share : sqrt(share));
}

/* While a job is young pushes grow, and several together may say so; one alone may not. They may not say by how much,
 * either: liars are soon the majority of a small round. */
static struct usual grown(struct usual before, struct usual now, double first_norm)
{
    double most = LENGTH_LIMIT * (before.norm > 0 ? before.norm : FIRST_SHARE * first_norm);
    double share = most > 0 && now.norm > most ? most / now.norm : 1;
    return now.pace * share > before.pace ? (struct usual){now.norm * share, now.pace * share} : before;
}

/* How long a push was, in what is usual, as far as its weight explains that: a long one that weighs next to nothing
 * costs its learner nothing, and must not make it look fast. */
static double reach_of(const struct sy_candidate *push, double clip_norm, double usual_norm)
{
    double reach = fmin(push->norm, clip_norm) / usual_norm;
    return push->share > 0 ? fmin(reach, sqrt(SY_SPEED_PER_WEIGHT * push->share)) : reach;
}

/* The most that a push may weigh, in the median of its round. */
static double most_weight(const struct sy_guard *guard, enum dl_trust trust, const struct sy_candidate *push)
{
    return trust == DL_TRUST_OPEN ? 1 : trust == DL_TRUST_FULL ? speed_of(guard, trust, push) / 2 : WEIGHT_MAX;
}

/* What the pushes of one round are compared with. */
struct baseline {
    struct usual usual;
    double burst;    /* A norm that most learners reach now and then. */
    bool is_alone;   /* Only one learner is present. */
    bool is_young;   /* The history is short, so the clipping threshold is wider. */
    bool is_unknown; /* There is no usable history. */
};

/* A minority that pushes most often fills the history, and could raise it a little every round. */
static struct usual cap_by_vote(struct usual usual, const struct sy_vote_result *vote)
{
    if (usual.pace <= 0 || vote->half_pace <= 0) {
        return usual;
    }
    double voted = explained((struct usual){vote->half_norm, vote->half_pace}, usual.norm / usual.pace);
    double share = fmin(SHARED_CHANGE * fmax(voted, vote->half_norm) / usual.norm, 1);
    return (struct usual){share * usual.norm, share * usual.pace};
}

static struct baseline baseline_of(const struct sy_guard *guard, uint32_t fragment, const struct sy_candidate *pushes,
                                   uint32_t count, const bool *is_present)
{
    struct sy_vote_result vote = sy_vote_count(guard, fragment, is_present);
    struct baseline base = {.usual = usual_before(&guard->fragments[fragment]),
                            .burst = vote.burst,
                            .is_alone = sy_guard_count_present(is_present) < 2};
    base.is_young = guard->fragments[fragment].lengths < SY_GUARD_PUSHES || base.is_alone;
    if (base.is_young && base.usual.norm < FIRST_SHARE_MIN * pushes[0].first_norm) {
        base.usual = (struct usual){0}; /* Where a gradient begins at zero, the first pushes are next to nothing. */
    }
    base.is_unknown = base.usual.norm <= 0;
    if (count > 1) {
        base.usual = grown(base.usual, usual_now(pushes, count), pushes[0].first_norm);
    }
    base.usual = cap_by_vote(base.usual, &vote);
    if (vote.pace > 0) {
        double expected = base.usual.norm > 0 ? fmin(base.usual.norm, explained(base.usual, vote.norm / vote.pace))
                                              : FIRST_SHARE * pushes[0].first_norm;
        base.usual = vote.norm > SHARED_CHANGE * expected ? (struct usual){vote.norm, vote.pace} : base.usual;
    }
    return base;
}

/* A fragment of unused experts or frozen layers moves by weight decay alone, so its history says nothing about a push
 * that trains it. Such a push may be as large as those of the most active fragment. Returns 0 for other fragments. */
static double waking_norm(const struct sy_guard *guard, const struct baseline *base, double first_norm)
{
    double most_active = 0;
    for (uint32_t i = 0; i < guard->fragment_count; i++) {
        most_active = fmax(most_active, usual_before(&guard->fragments[i]).norm);
    }
    return base->usual.norm < DORMANT * most_active ? fmin(most_active, first_norm) : 0;
}

/* Sets how much of a push is clipped, and returns how it compares with the baseline. */
static enum sy_norm_class clip(const struct sy_guard *guard, const struct baseline *base, double norm_limit,
                               struct sy_candidate *push)
{
    bool is_first = base->usual.norm <= 0;
    push->usual = is_first ? FIRST_SHARE * push->first_norm : explained(base->usual, push->believed);
    double furthest = base->usual.norm * fmax(SPEED_AT_ONCE, GROWTH * (double)guard->learners[push->learner].reach);
    double expected = is_first || base->is_alone ? push->usual : fmin(push->usual, furthest);
    double most = is_first && base->is_alone ? 0 : expected * (base->is_young ? LENGTH_LIMIT_YOUNG : LENGTH_LIMIT);
    push->reach = is_first || base->is_young ? 0 : reach_of(push, most, base->usual.norm);

    bool is_large = most > 0 && push->norm > most;
    double sporadic = is_large ? fmax(base->burst, waking_norm(guard, base, push->first_norm)) : 0;
    push->trimmed = is_large ? fmax(1 - fmax(most, LENGTH_LIMIT * sporadic) / push->norm, 0) : 0;

    /* A first push may well be longer than the values that a fragment began with. */
    double scale = fmax(fmax(push->usual, base->usual.norm), fmax(sporadic, base->is_unknown ? push->first_norm : 0));
    return scale > 0 && push->norm > norm_limit * scale ? SY_NORM_OUTLIER : is_large ? SY_NORM_LARGE : SY_NORM_NORMAL;
}

/* Outer momentum amplifies a push that repeats the last merge, and a learner can raise both its weight and its allowed
 * L2 norm by claiming more steps. So their product is limited to a multiple of the median learner's norm. A late push
 * gets a larger multiple, and the largest only if its learner missed a round, which a learner cannot merely claim. */
static void clip_for_momentum(const struct sy_guard *guard, const struct baseline *base, struct sy_candidate *push)
{
    if (base->usual.norm <= 0 || base->is_alone) {
        return;
    }
    double typical = fmax(base->usual.norm, explained(base->usual, push->peer_steps));
    double limit = !push->is_late ? LENGTH_LIMIT : push->has_missed ? LENGTH_LIMIT_MISSED : LENGTH_LIMIT_LATE;
    double most = typical * (base->is_young ? fmax(LENGTH_LIMIT_YOUNG, limit) : limit);
    most /= fmin(fmax(push->share, 1), WEIGHT_MAX);
    if (push->norm > most) {
        most = fmax(most, LENGTH_LIMIT * fmax(base->burst, waking_norm(guard, base, push->first_norm)));
        push->trimmed = fmax(push->trimmed, 1 - most / push->norm);
    }
}

/* While a learner is away, the others can converge on their own data, and the baseline falls with their norms. */
static bool is_like_its_own(const struct sy_guard_fragment *before, const struct sy_candidate *push, double norm_limit)
{
    return push->norm <= norm_limit * fmin((double)before->votes[push->learner].usual, before->peak);
}

/* Somebody has to be the first to push after a shared change. So an outlier of a size that training can produce is only
 * clipped until the others outvote it. That gives an attacker nothing: it could send the clipped push itself.
 * A learner whose last push was rejected gets no such allowance, since each merge would postpone its restart. */
static void judge_length(struct sy_guard *guard, uint32_t fragment, struct sy_candidate *pushes, uint32_t count,
                         const bool *is_present, const struct dl_sync_spec *sync)
{
    for (uint32_t i = 0; i < count; i++) {
        pushes[i].believed = believed_steps(guard, sync->trust, &pushes[i]);
        if (!pushes[i].is_known) {
            sy_vote_cast(guard, fragment, &pushes[i]);
        }
    }
    struct baseline base = baseline_of(guard, fragment, pushes, count, is_present);
    struct sy_guard_fragment *state = &guard->fragments[fragment];
    state->peak = fmax(state->peak, base.usual.norm);
    for (uint32_t i = 0; i < count; i++) {
        enum sy_norm_class norm_class = clip(guard, &base, sync->merge.norm_limit, &pushes[i]);
        if (sync->rule >= DL_RULE_ORTHOGONAL && sync->trust != DL_TRUST_FULL && !counts_in_full(guard, &pushes[i])) {
            clip_for_momentum(guard, &base, &pushes[i]);
        }
        pushes[i].is_outlier = norm_class == SY_NORM_OUTLIER;
        if (!pushes[i].is_known) {
            sy_vote_classify(guard, fragment, pushes[i].learner, norm_class);
        }
    }
    double plausible = sync->merge.norm_limit * fmax(state->peak, FIRST_SHARE * pushes[0].first_norm);
    for (uint32_t i = 0; i < count; i++) {
        struct sy_candidate *push = &pushes[i];
        bool is_rejected = push->is_outlier && (push->norm > plausible || guard->learners[push->learner].refused > 0 ||
                                                sy_vote_is_outvoted(guard, fragment, push->learner, is_present));
        push->is_excused = push->is_outlier && push->is_exempt && is_like_its_own(state, push, sync->merge.norm_limit);
        push->finding = is_rejected && !push->is_excused ? SY_GUARD_TOO_LONG : SY_GUARD_FINE;
    }
}

static void bound_weights(const struct sy_guard *guard, struct sy_candidate *pushes, uint32_t count,
                          const struct dl_sync_spec *sync)
{
    double weights[SY_GUARD_PUSHES] = {0};
    uint32_t taken = DL_MIN(count, (uint32_t)SY_GUARD_PUSHES);
    for (uint32_t i = 0; i < taken; i++) {
        weights[i] = pushes[(uint64_t)i * count / taken].weight;
    }
    double weight = sy_median(weights, taken);
    for (uint32_t i = 0; i < count && count > 1 && weight > 0; i++) {
        struct sy_candidate *push = &pushes[i];
        push->is_limited = !counts_in_full(guard, push);
        if (!push->is_limited) {
            continue;
        }
        /* Liars can be most of a small round, but not of all learners. */
        bool is_known = sync->merge.weighting == DL_WEIGHT_TOKENS && push->share > 0 && isfinite(push->share);
        double usual_weight = is_known ? fmin(weight, push->weight / push->share) : weight;
        push->weight = fmin(push->weight, usual_weight * most_weight(guard, sync->trust, push));
    }
}

/* --- direction ---------------------------------------------------------------------------------------------------- */

static void add(int32_t sum[SY_DIRECTION], const struct sy_direction *direction, int32_t times)
{
    for (uint32_t k = 0; k < SY_DIRECTION; k++) {
        sum[k] += times * direction->values[k];
    }
}

/* Sums in integers, so that it has equal bits everywhere. 0 when it cannot be known.
 *
 * A push of a site's sum differs from that sum's direction by a part that nobody has seen. It is taken to be unrelated
 * to all else, except that it cancels among the site's pushes, if `has_site` says that the others are in `sum`. */
static double cosine(const struct sy_candidate *push, const int32_t sum[SY_DIRECTION], bool has_site, bool *is_known)
{
    const struct sy_direction *direction = push->direction;
    int64_t dot = 0, own = 0, all = 0, support = 0;
    for (uint32_t k = 0; k < SY_DIRECTION; k++) {
        dot += (int64_t)direction->values[k] * sum[k];
        own += (int64_t)direction->values[k] * direction->values[k];
        all += (int64_t)sum[k] * sum[k];
        support += sum[k] != 0 ? 1 : 0;
    }
    *is_known = own > 0 && support >= SUPPORT_MIN;
    double unseen = fmax(push->spread * push->spread - 1, 0) * (double)own, cancelled = has_site ? unseen : 0;
    return *is_known ? ((double)dot - cancelled) / (sqrt((double)own + unseen) * sqrt((double)all + cancelled)) : 0;
}

static bool speaks(const struct sy_guard *guard, const struct sy_candidate *push)
{
    return push->direction != NULL && push->finding == SY_GUARD_FINE && !guard->learners[push->learner].distrusted;
}

/* With more fragments than steps between syncs, several pushes come from the same batches and share their noise. They
 * count as one sample together. The learners' median step count decides that, which a minority cannot lower. */
static double sample_weight(const struct sy_guard *guard, const struct sy_candidate *push)
{
    return push->peer_steps > 0 ? fmin((double)push->peer_steps / guard->fragment_count, 1) : 1;
}

/* Whether the learner has shown that it reacts to the model, although it hardly agrees with the others. */
static bool is_proven(const struct sy_guard_learner *who)
{
    return who->in_round * IN_ROUND_UNIT >= IN_ROUND_PROOF;
}

/* The proof is kept, because the others take the model ever further from where its own optimizer would. It ends when
 * the learner agrees well, so that one which then turns into noise is noticed. */
static void sample_in_round(struct sy_guard_learner *who, const struct sy_candidate *push, double weight)
{
    double mean = who->in_round * IN_ROUND_UNIT;
    mean += is_proven(who) ? 0 : weight / IN_ROUND_OVER * ((double)push->in_round - mean);
    who->in_round = (int16_t)(who->agreement > AGREES_WELL ? 0 : lrint(fmax(mean, -IN_ROUND_PROOF) / IN_ROUND_UNIT));
}

static void take_sample(struct sy_guard *guard, const struct sy_candidate *push)
{
    struct sy_guard_learner *who = &guard->learners[push->learner];
    double weight = who->samples < SAMPLES_MAX ? 1 : sample_weight(guard, push);
    who->samples = DL_MIN(who->samples + 1, (uint32_t)SAMPLES_MAX);
    double rate = weight * fmax(1.0 / who->samples, 1 / MEAN_OVER);
    double off = push->agreement - who->agreement;
    who->agreement += rate * off;
    who->variance = (1 - rate) * (who->variance + rate * off * off);
    sample_in_round(who, push, weight);
}

/* Whoever contradicts its own last push has lost what standing it had. */
static void look_back(struct sy_guard *guard, const struct sy_guard_fragment *before, const struct sy_candidate *push)
{
    uint32_t known = DL_MIN(before->directions, (uint32_t)SY_GUARD_DIRECTIONS);
    for (uint32_t i = 1; i <= known; i++) {
        uint32_t at = (before->directions - i) % SY_GUARD_DIRECTIONS;
        if (before->learner[at] == push->learner) {
            int32_t last[SY_DIRECTION] = {0};
            bool is_known;
            add(last, &before->direction[at], 1);
            if (cosine(push, last, false, &is_known) < OPPOSED) {
                guard->learners[push->learner].merged = 0;
            }
            return;
        }
    }
}

/* Each push against the sum of what the others, as far as they are trusted, push now and pushed last. */
static void compare(const struct sy_guard *guard, uint32_t fragment, struct sy_candidate *pushes, uint32_t count)
{
    const struct sy_guard_fragment *before = &guard->fragments[fragment];
    uint32_t known = DL_MIN(before->directions, (uint32_t)SY_GUARD_DIRECTIONS);
    int32_t sum[SY_DIRECTION] = {0}, others[SY_DIRECTION];
    for (uint32_t i = 0; i < count; i++) {
        if (speaks(guard, &pushes[i])) {
            add(sum, pushes[i].direction, 1);
        }
    }
    for (uint32_t i = 0; i < count; i++) {
        struct sy_candidate *push = &pushes[i];
        if (push->direction == NULL) {
            continue;
        }
        bool is_known;
        memcpy(others, sum, sizeof others);
        add(others, push->direction, speaks(guard, push) ? -1 : 0);
        push->in_round = (float)cosine(push, others, speaks(guard, push), &is_known);
        for (uint32_t k = 0; k < known; k++) {
            if (before->learner[k] != push->learner && !guard->learners[before->learner[k]].distrusted) {
                add(others, &before->direction[k], 1);
            }
        }
        push->agreement = cosine(push, others, speaks(guard, push), &is_known);
        push->is_compared = is_known;
    }
}

/* One vote a learner: the cosine of `push` with each of the others that are trusted, in this round or else in the last
 * ones. Their median counts, so that a minority decides nothing, however it is agreed. */
static void ask_each(const struct sy_guard *guard, const struct sy_guard_fragment *before, struct sy_candidate *pushes,
                     uint32_t count, struct sy_candidate *push)
{
    double votes[VOTERS_MAX + SY_GUARD_DIRECTIONS];
    uint32_t voted = 0, asked = DL_MIN(count, (uint32_t)VOTERS_MAX);
    bool has_voted[DL_SPEC_LEARNERS_MAX] = {false};
    const struct sy_direction *others[VOTERS_MAX + SY_GUARD_DIRECTIONS];
    has_voted[push->learner] = true;
    for (uint32_t i = 0; i < asked; i++) {
        const struct sy_candidate *other = &pushes[(uint64_t)i * count / asked];
        if (!has_voted[other->learner] && speaks(guard, other)) {
            has_voted[other->learner] = true;
            others[voted++] = other->direction;
        }
    }
    for (uint32_t i = 0; i < DL_MIN(before->directions, (uint32_t)SY_GUARD_DIRECTIONS); i++) {
        if (!has_voted[before->learner[i]] && !guard->learners[before->learner[i]].distrusted) {
            has_voted[before->learner[i]] = true;
            others[voted++] = &before->direction[i];
        }
    }
    uint32_t known = 0;
    for (uint32_t i = 0; i < voted; i++) {
        int32_t other[SY_DIRECTION] = {0};
        bool is_known;
        add(other, others[i], 1);
        votes[known] = cosine(push, other, false, &is_known);
        known += is_known ? 1 : 0;
    }
    push->agreement = sy_median(votes, known);
    push->is_compared = known > 0;
}

static void vote(const struct sy_guard *guard, uint32_t fragment, struct sy_candidate *pushes, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        if (pushes[i].direction != NULL) {
            ask_each(guard, &guard->fragments[fragment], pushes, count, &pushes[i]);
        }
    }
}

static double usual_agreement(const struct sy_guard *guard, const bool *is_present)
{
    double values[SY_GUARD_PUSHES * 4];
    uint32_t count = 0;
    for (uint32_t id = 0; id < DL_SPEC_LEARNERS_MAX && count < DL_COUNT_OF(values); id++) {
        const struct sy_guard_learner *who = &guard->learners[id];
        if (is_present[id] && who->samples >= SAMPLES_MIN && !who->distrusted) {
            values[count++] = who->agreement;
        }
    }
    return sy_median(values, count);
}

/* A plateau excuses no learner that was distrusted before it, or one that pushes noise would only have to wait. Nor
 * does it with sync.trust open, where several liars can lower the usual agreement until it looks like one. */
static double agreement_needed(double usual, bool is_open, bool is_distrusted)
{
    double share = is_open ? AGREEMENT_SHARE_OPEN : AGREEMENT_SHARE;
    if (is_open || is_distrusted) {
        return usual > HARDLY_ANY ? share * usual : SETTLED;
    }
    return fmin(share * usual, SETTLED + fmax(usual - PLATEAU, 0));
}

/* Learners with data of their own each pull towards their own optimum, so near the common one every push opposes the
 * sum of the others. Disagreement that a majority shares is normal: returns the threshold that it implies. Two learners
 * have no majority, since they always disagree with each other equally. */
static double shared_disagreement(const struct sy_guard *guard, const bool *is_present)
{
    double values[VOTERS_MAX];
    uint32_t count = 0;
    for (uint32_t id = 0; id < DL_SPEC_LEARNERS_MAX && count < DL_COUNT_OF(values); id++) {
        if (is_present[id]) {
            values[count++] = -guard->learners[id].agreement;
        }
    }
    double disagreement = count > 2 ? sy_median(values, count) : 0;
    return disagreement > 0 ? SETTLED - 2 * disagreement : INFINITY;
}

/* Without a majority that agrees, the one whose pushes have been merged for longest is believed, and so are those who
 * agree with it from now on. A learner whose data has changed is the last to be believed. */
static void settle_contradiction(struct sy_guard *guard, const bool *is_present)
{
    uint32_t known = 0, distrusted = 0;
    struct sy_guard_learner *senior = NULL;
    uint64_t most = 0;
    for (uint32_t id = 0; id < DL_SPEC_LEARNERS_MAX; id++) {
        struct sy_guard_learner *who = &guard->learners[id];
        if (!is_present[id]) {
            continue;
        }
        known++;
        distrusted += who->distrusted ? 1 : 0;
        bool has_changed = sy_cross_check_suspects(&guard->cross_check, id) ||
                           sy_learner_loss_has_strayed(&guard->cross_check.learners[id]);
        uint64_t standing = has_changed ? 0 : who->merged + 1;
        senior = senior == NULL || standing > most ? who : senior;
        most = DL_MAX(most, standing);
    }
    if (distrusted > 0 && 2 * distrusted >= known) {
        senior->distrusted = false;
    }
}

/* The pushes of a learner that makes few steps while the others make many are mostly noise to them, however honest it
 * is: late in a run their mean cosine was 0.0 where the others had 0.6, and -0.05 once the loss had settled. So it is
 * refused only when it clearly pulls the other way. Whoever claims few steps to be judged like that may not push far,
 * either (explained). */
static bool is_much_slower(const struct sy_candidate *push)
{
    return 2 * (uint64_t)push->steps < push->peer_steps;
}

/* The few steps of much slower learners mostly take back the overshoot of the last merge, which a fast learner has
 * made. So they agree with each other, and had a mean cosine of -0.1 with its healthy pushes. The others' losses check
 * such a learner instead (cross_check.h), and only a trusted one gets this allowance. */
static bool is_much_faster(const struct sy_candidate *push)
{
    return push->is_trusted && push->peer_steps > 0 && push->steps > SPEED_AT_ONCE * push->peer_steps;
}

static void judge_direction(struct sy_guard *guard, uint32_t fragment, struct sy_candidate *pushes, uint32_t count,
                            const bool *is_present, bool is_open)
{
    (is_open ? vote : compare)(guard, fragment, pushes, count);
    for (uint32_t i = 0; i < count; i++) {
        if (pushes[i].is_compared && !pushes[i].is_known) {
            take_sample(guard, &pushes[i]);
            look_back(guard, &guard->fragments[fragment], &pushes[i]);
        }
    }
    double usual = usual_agreement(guard, is_present), shared = shared_disagreement(guard, is_present);
    for (uint32_t i = 0; i < count; i++) {
        struct sy_guard_learner *who = &guard->learners[pushes[i].learner];
        double error = sqrt(fmax(who->variance, VARIANCE_MIN) / DL_MAX(who->samples, 1u));
        bool is_slow = is_much_slower(&pushes[i]) || (pushes[i].is_late && !is_open);
        double margin = CERTAINTY * error * (!who->distrusted ? 1 : is_slow ? 0.5 : 0);
        double needed = fmin(agreement_needed(usual, is_open, who->distrusted), shared);
        double least = is_slow || is_proven(who) ? fmin(needed, SETTLED) : needed;
        least = is_much_faster(&pushes[i]) ? fmin(least, OPPOSED) : least;
        who->distrusted = who->samples >= SAMPLES_MIN && who->agreement + margin < least;
        who->in_round = who->distrusted && is_proven(who) ? 0 : who->in_round;
    }
    settle_contradiction(guard, is_present);
    for (uint32_t i = 0; i < count; i++) {
        if (pushes[i].finding == SY_GUARD_FINE && !pushes[i].is_exempt &&
            guard->learners[pushes[i].learner].distrusted) {
            pushes[i].finding = SY_GUARD_AGAINST;
        }
    }
}

void sy_guard_judge(struct sy_guard *guard, uint32_t fragment, struct sy_candidate *pushes, uint32_t count,
                    const bool is_present[DL_SPEC_LEARNERS_MAX], const struct dl_sync_spec *sync)
{
    bool is_open = sync->trust == DL_TRUST_OPEN;
    judge_length(guard, fragment, pushes, count, is_present, sync);
    bound_weights(guard, pushes, count, sync);
    judge_direction(guard, fragment, pushes, count, is_present, is_open);
    for (uint32_t i = 0; i < count; i++) {
        struct sy_guard_learner *who = &guard->learners[pushes[i].learner];
        bool is_fine = pushes[i].finding == SY_GUARD_FINE;
        who->refused = is_fine ? 0 : who->refused + 1;
        who->merged = is_fine ? who->merged : 0;
    }
}

void sy_guard_remember(struct sy_guard *guard, uint32_t fragment, const struct sy_candidate *pushes, uint32_t count)
{
    struct sy_guard_fragment *after = &guard->fragments[fragment];
    /* A large round fills the places there are with pushes from all over it. */
    uint32_t lengths = DL_MIN(count, (uint32_t)SY_GUARD_PUSHES),
             directions = DL_MIN(count, (uint32_t)SY_GUARD_DIRECTIONS);
    for (uint32_t i = 0; i < count; i++) {
        float *usual = &after->votes[pushes[i].learner].usual;
        float norm = (float)fmin(remembered_norm(after, &pushes[i]), FLT_MAX);
        *usual += pushes[i].is_excused ? 0 : (norm - *usual) / (*usual > 0 ? PUSHES_EACH : 1);
    }
    for (uint32_t i = 0; i < lengths; i++) {
        const struct sy_candidate *push = &pushes[(uint64_t)i * count / lengths];
        if (!push->is_excused) { /* Its clipped norm would replace those that excuse it. */
            remember_length(after, push);
        }
    }
    for (uint32_t i = 0; i < directions; i++) {
        const struct sy_candidate *push = &pushes[(uint64_t)i * count / directions];
        if (push->direction != NULL && !(push->is_compared && push->agreement < 0)) {
            uint32_t at = after->directions++ % SY_GUARD_DIRECTIONS;
            after->learner[at] = push->learner;
            after->direction[at] = *push->direction;
        }
    }
    for (uint32_t i = 0; i < count; i++) {
        struct sy_guard_learner *who = &guard->learners[pushes[i].learner];
        double more = pushes[i].reach > 0 ? pushes[i].reach - (double)who->reach : 0;
        who->reach += (float)(who->reach <= 0 ? more : more > 0 ? more / MEAN_OVER : more / REACH_KEPT);
        who->merged++;
    }
}
