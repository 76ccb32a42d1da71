/* sy_core, what learners say they have trained. Their tokens and steps decide for everybody: when the job is over, how
 * far the learning rate has decayed, when a round is due, when warm-up ends. So a claim counts only as far as it can be
 * true: for the time that a learner has been training, at the usual speed of the others, or so many times that speed as
 * its merged pushes have earned it. Those have to weigh as much as that speed says: a push of next to no tokens moves
 * no model, however long it is, so it proves nothing. What is true but comes early counts a little later.
 *
 * A peer that stalls or slows down takes nothing back from the others: it keeps the speed that it has shown. A single
 * peer is no majority, so beside one, merged pushes earn tokens as well, however slow that peer is or says it is.
 *
 * The account belongs to the learner id. A process that joins under it goes on with what is left of it, so nobody gains
 * anything by leaving and joining again. */
#include <math.h>

#include "common/mem.h"
#include "syncer/core/state.h"

#define ABSURD 1000 /* A claim of so many times what is believed is logged. */
/* So much needs no explanation, in steps: the first reports come before any time has passed. Steps open rounds, and who
 * has made none can push nothing: so those are fewer. */
static const double at_once_steps[SY_CLAIM_KINDS] = {[SY_CLAIM_TOKENS] = 64, [SY_CLAIM_STEPS] = 8};
/* The speed of a learner beside others, while nobody has reported a step yet. */
#define FIRST_STEPS_PER_SECOND 64.0
#define SPEED_OPEN 2.0 /* sync.trust open: as fast as that beside the others, whatever its pushes were like. */

/* A learner that trains alone can only be believed. */
static const double alone_per_second[SY_CLAIM_KINDS] = {[SY_CLAIM_TOKENS] = 1e9, [SY_CLAIM_STEPS] = 1e6};

/* What one inner step counts, by the job's spec. */
static double of_a_step(const struct sy_core *core, enum sy_claim_kind kind)
{
    const struct dl_training_spec *training = &core->spec->training;
    return kind == SY_CLAIM_STEPS ? 1 : (double)training->batch_sequences * training->model.sequence_length;
}

/* --- what merged pushes have weighed ------------------------------------------------------------------------------ */

#define WEIGHED_MAX 16 /* Pushes over which it is averaged. */

/* Weight of a push by its training, as with sync.merge.weighting: tokens. */
static double weight_of(const struct dl_push_facts *facts)
{
    return (double)facts->tokens * ((double)facts->tokens / DL_MAX(facts->steps, 1u));
}

/* The harmonic mean: many light pushes are not made up for by a heavy one. 0: none was merged yet. */
static double usual_weight(const struct sy_account *account)
{
    return account->weighed > 0 ? 1 / account->lightness : 0;
}

uint32_t sy_claims_sort_weights(const struct sy_core *core)
{
    uint32_t count = 0;
    for (uint32_t m = 0; m < core->slots; m++) {
        const struct sy_member *member = &core->members[m];
        if (sy_is_learner(member) && core->accounts[member->learner].weighed > 0) {
            core->scratch[count++] = usual_weight(&core->accounts[member->learner]);
        }
    }
    (void)sy_median(core->scratch, count, true); /* Sorts them. */
    return count;
}

/* `weight` beside the median of the others' (the upper one of the middle two). INFINITY: there are no others. */
static double beside_others(const struct sy_core *core, uint32_t count, uint32_t learner, double weight)
{
    double own = usual_weight(&core->accounts[learner]);
    bool is_among_them = false;
    for (uint32_t i = 0; i < count; i++) {
        is_among_them = is_among_them || core->scratch[i] == own;
    }
    uint32_t others = count - (is_among_them ? 1 : 0), middle = others / 2;
    if (others == 0) {
        return INFINITY;
    }
    return weight / core->scratch[middle + (is_among_them && own <= core->scratch[middle] ? 1 : 0)];
}

double sy_claims_share(const struct sy_core *core, uint32_t count, uint32_t learner, const struct dl_push_facts *facts)
{
    return beside_others(core, count, learner, weight_of(facts));
}

double sy_claims_speed(const struct sy_core *core, uint32_t learner)
{
    const struct sy_guard_learner *who = &core->guard.learners[learner];
    double speed = who->merged > 0 ? sy_guard_speed(who, core->spec->sync.trust) : 1;
    if (speed > SY_SPEED_LEAST) {
        uint32_t count = sy_claims_sort_weights(core);
        double share = beside_others(core, count, learner, usual_weight(&core->accounts[learner]));
        speed = fmin(speed, fmax(SY_SPEED_PER_WEIGHT * share, SY_SPEED_LEAST));
    }
    return core->spec->sync.trust == DL_TRUST_OPEN ? fmin(speed, SPEED_OPEN) : speed;
}

/* --- what counts -------------------------------------------------------------------------------------------------- */

/* A learner's speed of the moment counts for all the time since somebody else has joined. So it is no more than so many
 * times what it has made on average: two reports that are read at once look like a very fast step. */
#define PEAK 2.0
#define SPARE_STEPS 32.0    /* One that stops soon after it has begun does not stop those that go on. */
#define AVERAGE_SECONDS 5.0 /* An average over less says as little as the speed of the moment. */

static double per_second(const struct sy_core *core, const struct sy_member *member, enum sy_claim_kind kind)
{
    const struct sy_account *account = &core->accounts[member->learner];
    double steps = member->step_seconds > 0 ? 1 / member->step_seconds : 0, now = member->tokens_per_second;
    double seconds = sy_seconds(account->counted_ns - account->since_ns);
    double speed = kind == SY_CLAIM_STEPS ? steps : now;
    if (seconds >= AVERAGE_SECONDS || (core->finishing && seconds > 0)) { /* Learners pause at the end. */
        speed = fmax(speed, (double)account->counted[kind] / seconds);
    }
    double spare = SPARE_STEPS / fmax((double)account->counted[SY_CLAIM_STEPS], 1);
    double made = (double)account->counted[kind] * (1 + spare);
    return seconds > 0 ? fmin(speed, PEAK * made / seconds) : speed;
}

/* How fast the others are, a second; 0: most of them have yet to report. Of the middle two, `more` is the faster one
 * and `less` the other. With either no minority can vouch for one another. */
struct others {
    uint32_t count;
    double more, less;
};

/* Whoever has just joined says nothing about the others' speed. */
static struct others look_at_others(const struct sy_core *core, const struct sy_member *member, enum sy_claim_kind kind)
{
    struct others others = {0};
    uint32_t known = 0;
    for (uint32_t m = 0; m < core->slots; m++) {
        const struct sy_member *other = &core->members[m];
        if (other != member && sy_is_learner(other) && core->guard.learners[other->learner].refused == 0) {
            double rate = per_second(core, other, kind);
            others.count++;
            core->scratch[known] = rate;
            known += rate > 0 ? 1 : 0;
        }
    }
    if (known > 0 && 2 * known >= others.count) {
        others.less = sy_median(core->scratch, known, true);
        others.more = core->scratch[known / 2];
    }
    return others;
}

static double usual_per_second(const struct sy_core *core, const struct others *others, enum sy_claim_kind kind)
{
    if (others->count == 1 && kind == SY_CLAIM_STEPS) {
        return alone_per_second[kind]; /* The other one may be much slower, and must not hold up this one's rounds. */
    }
    return others->more > 0             ? others->more
           : core->usual_rate[kind] > 0 ? core->usual_rate[kind]
           : others->count > 0          ? FIRST_STEPS_PER_SECOND * of_a_step(core, kind)
                                        : alone_per_second[kind];
}

static uint64_t at_once(const struct sy_core *core, enum sy_claim_kind kind)
{
    return (uint64_t)(at_once_steps[kind] * of_a_step(core, kind));
}

/* How much more of it is believed now. */
static uint64_t left(const struct sy_core *core, const struct sy_member *member, enum sy_claim_kind kind,
                     const struct others *others)
{
    const struct sy_account *account = &core->accounts[member->learner];
    double rate = sy_claims_speed(core, member->learner) * usual_per_second(core, others, kind);
    double most = (double)at_once(core, kind) + rate * sy_seconds(core->now_ns - account->since_ns);
    double counted = (double)account->counted[kind];
    most += kind == SY_CLAIM_TOKENS ? account->earned : 0;
    return most > counted ? (uint64_t)fmin(most - counted, 1e18) : 0;
}

uint64_t sy_tokens_believable(const struct sy_core *core, const struct sy_member *member)
{
    struct others others = look_at_others(core, member, SY_CLAIM_TOKENS);
    return member->tokens + left(core, member, SY_CLAIM_TOKENS, &others);
}

/* Adds to `counted` what is believed of a claim. Returns how much that is. */
static uint64_t count(struct sy_core *core, struct sy_member *member, enum sy_claim_kind kind, uint64_t claimed,
                      uint64_t *counted)
{
    if (claimed <= *counted) {
        return 0;
    }
    struct others others = look_at_others(core, member, kind);
    core->usual_rate[kind] = others.less > 0 ? others.less : core->usual_rate[kind];
    uint64_t more = claimed - *counted, most = left(core, member, kind, &others), believed = *counted + most;
    if (more / ABSURD > most && !member->disbelieved) {
        member->disbelieved = true;
        sy_queue_note(core, true, "claim not counted learner=%u uid=%.40s %s=%llu believed=%llu", member->learner,
                      member->uid, kind == SY_CLAIM_TOKENS ? "tokens" : "steps", (unsigned long long)claimed,
                      (unsigned long long)believed);
    }
    more = DL_MIN(more, most);
    *counted += more;
    struct sy_account *account = &core->accounts[member->learner];
    account->counted[kind] += more;
    account->counted_ns = more > 0 ? core->now_ns : account->counted_ns;
    return more;
}

/* What a learner trains while its pushes are refused is in no model: it does not count until they are merged again. */
void sy_count_tokens(struct sy_core *core, struct sy_member *member, uint64_t tokens)
{
    member->claimed_tokens = DL_MAX(member->claimed_tokens, tokens);
    if (core->guard.learners[member->learner].refused == 0 || !sy_judge_any_fine(core)) {
        core->tokens += count(core, member, SY_CLAIM_TOKENS, tokens, &member->tokens);
    }
}

uint64_t sy_count_steps(struct sy_core *core, struct sy_member *member, uint64_t step)
{
    uint64_t more = count(core, member, SY_CLAIM_STEPS, step, &member->counted_step);
    core->step = DL_MAX(core->step, member->counted_step);
    return more;
}

/* --- what a merged push earns ------------------------------------------------------------------------------------- */

#define CLEARLY_MORE 1.5 /* So many times the speed that counts is worth a line in the log. */
/* A push vouches for at most so many sync intervals of steps like its peer's. A liar with one peer therefore has to
 * get an eighth of the job's pushes past the guard to spend the budget. */
#define EARNED_INTERVALS 8.0
#define EARNED_INTERVALS_FULL 64.0 /* With sync.trust full. */

static void earn(struct sy_core *core, const struct sy_member *member, const struct dl_push_facts *facts)
{
    double step_tokens = 0;
    for (uint32_t m = 0; m < core->slots; m++) {
        const struct sy_member *other = &core->members[m];
        if (other != member && sy_is_learner(other)) {
            step_tokens = fmax(step_tokens, (double)other->step_tokens);
        }
    }
    step_tokens = fmax(step_tokens > 0 ? step_tokens : (double)member->step_tokens, of_a_step(core, SY_CLAIM_TOKENS));
    double intervals = core->spec->sync.trust == DL_TRUST_FULL ? EARNED_INTERVALS_FULL : EARNED_INTERVALS;
    double tokens = fmin((double)facts->tokens, intervals * sy_steady_interval(core) * step_tokens);
    core->accounts[member->learner].earned +=
        tokens / core->fragments; /* Each fragment's push covers the same steps. */
}

/* A large machine among small ones looks like a liar who pretends to be one. Only the job's owner can know. Large norms
 * alone do not show speed: pushes from a slow link or after an outage have them too. */
static void tell_of_speed(struct sy_core *core, const struct sy_member *member, const struct others *others)
{
    uint32_t learner = member->learner;
    const struct sy_guard_learner *who = &core->guard.learners[learner];
    enum dl_trust trust = core->spec->sync.trust;
    double counts = sy_guard_speed(who, trust);
    bool outpaces = others->more > 0 && member->tokens_per_second > counts * others->more;
    if (trust == DL_TRUST_KNOWN && !core->accounts[learner].is_told_of && outpaces &&
        sy_guard_speed(who, DL_TRUST_FULL) > CLEARLY_MORE * counts) {
        core->accounts[learner].is_told_of = true;
        sy_queue_note(core, true,
                      "learner=%u seems more than %.0f times as fast as the others, and counts as that at most: if you "
                      "know the machine set sync.trust to full",
                      learner, counts);
    }
}

void sy_claims_merged(struct sy_core *core, const struct sy_member *member, const struct dl_push_facts *facts)
{
    struct others others = look_at_others(core, member, SY_CLAIM_TOKENS);
    tell_of_speed(core, member, &others);
    if (others.count <= 1 && core->spec->sync.trust != DL_TRUST_OPEN) {
        earn(core, member, facts);
    }
    struct sy_account *account = &core->accounts[member->learner];
    account->weighed = DL_MIN(account->weighed + 1, (uint32_t)WEIGHED_MAX);
    account->lightness += (1 / weight_of(facts) - account->lightness) / account->weighed;
}

/* --- accounts ----------------------------------------------------------------------------------------------------- */

void sy_claims_join(struct sy_core *core, const struct sy_member *member)
{
    struct sy_account *account = &core->accounts[member->learner];
    struct sy_account now = {.is_open = true,
                             .since_ns = core->now_ns,
                             .weighed = account->weighed,
                             .lightness = account->lightness,
                             .is_told_of = account->is_told_of};
    for (int kind = 0; kind < SY_CLAIM_KINDS && account->is_open; kind++) {
        struct others others = look_at_others(core, member, (enum sy_claim_kind)kind);
        uint64_t most = at_once(core, (enum sy_claim_kind)kind);
        now.counted[kind] = most - DL_MIN(most, left(core, member, (enum sy_claim_kind)kind, &others));
    }
    *account = now;
}

void sy_claims_train(struct sy_core *core, const struct sy_member *member)
{
    struct sy_account *account = &core->accounts[member->learner];
    if (account->counted[SY_CLAIM_TOKENS] == 0 && account->counted[SY_CLAIM_STEPS] == 0) {
        account->since_ns = core->now_ns;
    }
}

/* Whoever was there before a restart has trained on since, at about the speed that the job had until then. */
void sy_claims_start(struct sy_core *core)
{
    double possible = sy_seconds((int64_t)DL_MIN(core->possible_ns, (uint64_t)INT64_MAX));
    /* The only learner of a job is believed, as before the restart: nobody else would ever correct this estimate. */
    if (possible > 0 && sy_could_compute(core) > 1) {
        core->usual_rate[SY_CLAIM_TOKENS] = (double)core->tokens / possible;
        core->usual_rate[SY_CLAIM_STEPS] = (double)core->step * sy_could_compute(core) / possible;
    }
    for (uint32_t m = 0; m < core->slots; m++) {
        const struct sy_member *member = &core->members[m];
        if (member->used) {
            core->accounts[member->learner] =
                (struct sy_account){.is_open = true, .since_ns = core->now_ns - core->away_ns};
        }
    }
}
