/* Bounds the learners' claims by the others' speed and by what their pushes have shown (claims.h). */
#include "syncer/core/trust/claims.h"

#include "common/mem.h"
#include "syncer/merge/median.h"

#define ABSURD 1000 /* A claim of so many times what is believed is logged. */
/* So much needs no explanation, in steps: the first reports come before any time has passed. Steps open rounds, and who
 * has made none can push nothing: so those are fewer. */
static const double at_once_steps[SY_CLAIM_KINDS] = {[SY_CLAIM_TOKENS] = 64, [SY_CLAIM_STEPS] = 8};
/* The speed of a learner beside others, while nobody has reported a step yet. */
#define FIRST_STEPS_PER_SECOND 64.0
#define SPEED_OPEN 2.0 /* sync.trust open: as fast as that beside the others, whatever its pushes were like. */

/* A learner that trains alone can only be believed. */
static const double alone_per_second[SY_CLAIM_KINDS] = {[SY_CLAIM_TOKENS] = 1e9, [SY_CLAIM_STEPS] = 1e6};

static uint32_t learner_of(const struct sy_claims *claims, uint32_t m)
{
    return claims->roster->members[m].learner;
}

/* What one inner step counts, by the job's spec. */
static double of_a_step(const struct sy_claims *claims, enum sy_claim_kind kind)
{
    const struct dl_training_spec *training = &claims->shard->spec->training;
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

uint32_t sy_claims_sort_weights(const struct sy_claims *claims)
{
    uint32_t count = 0;
    for (uint32_t m = 0; m < claims->roster->end; m++) {
        if (sy_is_learner(&claims->roster->members[m]) && claims->accounts[learner_of(claims, m)].weighed > 0) {
            claims->shard->scratch[count++] = usual_weight(&claims->accounts[learner_of(claims, m)]);
        }
    }
    sy_sort(claims->shard->scratch, count);
    return count;
}

/* `weight` beside the median of the others' (the upper one of the middle two). INFINITY: there are no others. */
static double beside_others(const struct sy_claims *claims, uint32_t count, uint32_t learner, double weight)
{
    double own = usual_weight(&claims->accounts[learner]);
    bool is_among_them = false;
    for (uint32_t i = 0; i < count; i++) {
        is_among_them = is_among_them || claims->shard->scratch[i] == own;
    }
    uint32_t others = count - (is_among_them ? 1 : 0), middle = others / 2;
    if (others == 0) {
        return INFINITY;
    }
    return weight / claims->shard->scratch[middle + (is_among_them && own <= claims->shard->scratch[middle] ? 1 : 0)];
}

double sy_claims_share(const struct sy_claims *claims, uint32_t count, uint32_t learner,
                       const struct dl_push_facts *facts)
{
    return beside_others(claims, count, learner, weight_of(facts));
}

/* The size of a learner's merged steps, relative to the upper median of the others'; 0: unknown. */
static double relative_step_size(const struct sy_claims *claims, uint32_t learner)
{
    uint32_t count = 0;
    for (uint32_t m = 0; m < claims->roster->end; m++) {
        uint64_t tokens = claims->reports->members[m].step_tokens;
        if (sy_is_learner(&claims->roster->members[m]) && learner_of(claims, m) != learner && tokens > 0) {
            claims->shard->scratch[count++] = (double)tokens;
        }
    }
    return count > 0 ? claims->accounts[learner].step_tokens / sy_select(claims->shard->scratch, count, count / 2) : 0;
}

/* How many times as fast as the others a learner is believed to be. */
static double believed_speed(const struct sy_claims *claims, uint32_t learner)
{
    const struct sy_guard_learner *who = &claims->roster->guard->learners[learner];
    enum dl_trust trust = claims->shard->spec->sync.trust;
    double speed = 1;
    if (who->merged > 0) {
        double by_size = sy_guard_limit_speed(who, trust, SY_SPEED_LEAST * relative_step_size(claims, learner));
        speed = fmax(sy_guard_speed(who, trust), by_size);
    }
    if (speed > SY_SPEED_LEAST) {
        uint32_t count = sy_claims_sort_weights(claims);
        double share = beside_others(claims, count, learner, usual_weight(&claims->accounts[learner]));
        speed = fmin(speed, fmax(SY_SPEED_PER_WEIGHT * share, SY_SPEED_LEAST));
    }
    return trust == DL_TRUST_OPEN ? fmin(speed, SPEED_OPEN) : speed;
}

/* --- what counts -------------------------------------------------------------------------------------------------- */

/* A learner's speed of the moment counts for all the time since somebody else has joined. So it is no more than so many
 * times what it has made on average: two reports that are read at once look like a very fast step. */
#define PEAK 2.0
#define SPARE_STEPS 32.0    /* One that stops soon after it has begun does not stop those that go on. */
#define AVERAGE_SECONDS 5.0 /* An average over less says as little as the speed of the moment. */

static double per_second(const struct sy_claims *claims, uint32_t m, enum sy_claim_kind kind)
{
    const struct sy_account *account = &claims->accounts[learner_of(claims, m)];
    double steps = claims->reports->members[m].step_seconds > 0 ? 1 / claims->reports->members[m].step_seconds : 0,
           now = claims->reports->members[m].tokens_per_second;
    double seconds = sy_seconds(account->counted_ns - account->since_ns);
    double speed = kind == SY_CLAIM_STEPS ? steps : now;
    if (seconds >= AVERAGE_SECONDS || (claims->shard->finishing && seconds > 0)) { /* Learners pause at the end. */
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
static struct others look_at_others(const struct sy_claims *claims, uint32_t m, enum sy_claim_kind kind)
{
    struct others others = {0};
    uint32_t known = 0;
    for (uint32_t k = 0; k < claims->roster->end; k++) {
        const struct sy_member *other = &claims->roster->members[k];
        if (k != m && sy_is_learner(other) && !sy_is_rejected(claims->roster, other)) {
            double rate = per_second(claims, k, kind);
            others.count++;
            claims->shard->scratch[known] = rate;
            known += rate > 0 ? 1 : 0;
        }
    }
    if (known > 0 && 2 * known >= others.count) {
        others.less = sy_select(claims->shard->scratch, known, (known - 1) / 2);
        others.more = sy_select(claims->shard->scratch, known, known / 2);
    }
    return others;
}

static double usual_per_second(const struct sy_claims *claims, const struct others *others, enum sy_claim_kind kind)
{
    if (others->count == 1 && kind == SY_CLAIM_STEPS) {
        return alone_per_second[kind]; /* The other one may be much slower, and must not hold up this one's rounds. */
    }
    return others->more > 0               ? others->more
           : claims->usual_rate[kind] > 0 ? claims->usual_rate[kind]
           : others->count > 0            ? FIRST_STEPS_PER_SECOND * of_a_step(claims, kind)
                                          : alone_per_second[kind];
}

static uint64_t at_once(const struct sy_claims *claims, enum sy_claim_kind kind)
{
    return (uint64_t)(at_once_steps[kind] * of_a_step(claims, kind));
}

/* How much more of it is believed now. */
static uint64_t left(const struct sy_claims *claims, uint32_t m, enum sy_claim_kind kind, const struct others *others)
{
    const struct sy_account *account = &claims->accounts[learner_of(claims, m)];
    double rate = believed_speed(claims, learner_of(claims, m)) * usual_per_second(claims, others, kind);
    double by_time = rate * sy_seconds(claims->shard->now_ns - account->since_ns);
    double most = (double)at_once(claims, kind) + fmax(by_time, account->earned[kind]);
    double counted = (double)account->counted[kind];
    return most > counted ? (uint64_t)fmin(most - counted, 1e18) : 0;
}

uint64_t sy_claims_believable_tokens(const struct sy_claims *claims, uint32_t m)
{
    struct others others = look_at_others(claims, m, SY_CLAIM_TOKENS);
    return claims->members[m].tokens + left(claims, m, SY_CLAIM_TOKENS, &others);
}

/* Adds to `counted` what is believed of a claim. Returns how much that is. */
static uint64_t count(struct sy_claims *claims, uint32_t m, enum sy_claim_kind kind, uint64_t claimed,
                      uint64_t *counted)
{
    if (claimed <= *counted) {
        return 0;
    }
    struct others others = look_at_others(claims, m, kind);
    claims->usual_rate[kind] = others.less > 0 ? others.less : claims->usual_rate[kind];
    uint64_t more = claimed - *counted, most = left(claims, m, kind, &others), believed = *counted + most;
    if (claimed / ABSURD > believed && !claims->members[m].is_disbelieved) {
        claims->members[m].is_disbelieved = true;
        sy_queue_note(claims->shard->queue, true, "claim not counted learner=%u uid=%.40s %s=%llu believed=%llu",
                      learner_of(claims, m), claims->roster->members[m].uid,
                      kind == SY_CLAIM_TOKENS ? "tokens" : "steps", (unsigned long long)claimed,
                      (unsigned long long)believed);
    }
    more = DL_MIN(more, most);
    *counted += more;
    struct sy_account *account = &claims->accounts[learner_of(claims, m)];
    account->counted[kind] += more;
    account->counted_ns = more > 0 ? claims->shard->now_ns : account->counted_ns;
    return more;
}

/* What a learner trains while its pushes are refused is in no model: it does not count until they are merged again. */
uint64_t sy_claims_count_tokens(struct sy_claims *claims, uint32_t m, uint64_t tokens)
{
    if (sy_is_rejected(claims->roster, &claims->roster->members[m]) && sy_roster_any_accepted(claims->roster)) {
        return 0;
    }
    uint64_t more = count(claims, m, SY_CLAIM_TOKENS, tokens, &claims->members[m].tokens);
    claims->tokens += more;
    return more;
}

uint64_t sy_claims_forgo_tokens(struct sy_claims *claims, uint32_t m, uint64_t tokens)
{
    uint64_t more = tokens - DL_MIN(tokens, claims->members[m].tokens);
    claims->members[m].tokens += more;
    return more;
}

uint64_t sy_claims_count_steps(struct sy_claims *claims, uint32_t m, uint64_t step)
{
    uint64_t more = count(claims, m, SY_CLAIM_STEPS, step, &claims->members[m].step);
    claims->step = DL_MAX(claims->step, claims->members[m].step);
    return more;
}

/* --- what a merged push earns ------------------------------------------------------------------------------------- */

/* An untrusted push vouches for at most so many sync intervals of steps like its peer's. A liar with one peer therefore
 * has to get half of the job's pushes past the guard to spend the budget. */
#define EARNED_INTERVALS 2.0
/* A trusted push vouches for so many times its work, which leaves room for work that is pending or was lost. */
#define EARNED_TRUSTED 2.0

static void earn(struct sy_claims *claims, uint32_t m, enum sy_claim_kind kind, double amount)
{
    /* It starts from what counts already, so a learner gets the larger of the two allowances and not their sum. */
    struct sy_account *account = &claims->accounts[learner_of(claims, m)];
    double counted = (double)account->counted[kind] - (double)at_once(claims, kind);
    account->earned[kind] =
        fmax(account->earned[kind], counted) + amount / claims->shard->fragment_count; /* Fragments share steps. */
}

static double tokens_beside_one_peer(const struct sy_claims *claims, uint32_t m, const struct dl_push_facts *facts)
{
    double step_tokens = 0;
    for (uint32_t k = 0; k < claims->roster->end; k++) {
        if (k != m && sy_is_learner(&claims->roster->members[k])) {
            step_tokens = fmax(step_tokens, (double)claims->reports->members[k].step_tokens);
        }
    }
    step_tokens = fmax(step_tokens > 0 ? step_tokens : (double)claims->reports->members[m].step_tokens,
                       of_a_step(claims, SY_CLAIM_TOKENS));
    return fmin((double)facts->tokens, EARNED_INTERVALS * sy_steady_interval(claims->links) * step_tokens);
}

void sy_claims_merged(struct sy_claims *claims, uint32_t m, const struct dl_push_facts *facts, uint32_t peer_steps)
{
    uint32_t learner = learner_of(claims, m);
    enum dl_trust trust = claims->shard->spec->sync.trust;
    if (sy_is_trusted(claims->roster, learner)) {
        double most = peer_steps * sy_guard_trusted_speed(&claims->roster->guard->learners[learner], trust);
        double times = EARNED_TRUSTED * (peer_steps > 0 ? fmin(most / DL_MAX(facts->steps, 1u), 1) : 1);
        earn(claims, m, SY_CLAIM_TOKENS, times * (double)facts->tokens);
        earn(claims, m, SY_CLAIM_STEPS, times * facts->steps);
    } else if (trust != DL_TRUST_OPEN && look_at_others(claims, m, SY_CLAIM_TOKENS).count <= 1) {
        earn(claims, m, SY_CLAIM_TOKENS, tokens_beside_one_peer(claims, m, facts));
    }
    struct sy_account *account = &claims->accounts[learner];
    account->step_tokens = (double)facts->tokens / DL_MAX(facts->steps, 1u);
    account->weighed = DL_MIN(account->weighed + 1, (uint32_t)WEIGHED_MAX);
    account->lightness += (1 / weight_of(facts) - account->lightness) / account->weighed;
}

/* --- accounts ----------------------------------------------------------------------------------------------------- */

void sy_claims_assign(struct sy_claims *claims, uint32_t m, uint64_t step, uint64_t tokens)
{
    claims->members[m] = (struct sy_counted){.step = DL_MIN(step, claims->step), .tokens = tokens};
}

void sy_claims_join(struct sy_claims *claims, uint32_t m)
{
    struct sy_account *account = &claims->accounts[learner_of(claims, m)];
    struct sy_account now = {.is_open = true,
                             .since_ns = claims->shard->now_ns,
                             .weighed = account->weighed,
                             .lightness = account->lightness,
                             .step_tokens = account->step_tokens};
    for (int kind = 0; kind < SY_CLAIM_KINDS && account->is_open; kind++) {
        struct others others = look_at_others(claims, m, (enum sy_claim_kind)kind);
        uint64_t most = at_once(claims, (enum sy_claim_kind)kind);
        now.counted[kind] = most - DL_MIN(most, left(claims, m, (enum sy_claim_kind)kind, &others));
    }
    *account = now;
}

void sy_claims_train(struct sy_claims *claims, uint32_t m)
{
    struct sy_account *account = &claims->accounts[learner_of(claims, m)];
    if (account->counted[SY_CLAIM_TOKENS] == 0 && account->counted[SY_CLAIM_STEPS] == 0) {
        account->since_ns = claims->shard->now_ns;
    }
}

/* Whoever was there before a restart has trained on since, at about the speed that the job had until then. */
void sy_claims_start(struct sy_claims *claims)
{
    double possible = sy_seconds((int64_t)DL_MIN(claims->reports->possible_ns, (uint64_t)INT64_MAX));
    /* The only learner of a job is believed, as before the restart: nobody else would ever correct this estimate. */
    if (possible > 0 && sy_roster_capacity(claims->roster) > 1) {
        claims->usual_rate[SY_CLAIM_TOKENS] = (double)claims->tokens / possible;
        claims->usual_rate[SY_CLAIM_STEPS] =
            (double)sy_claims_job_step(claims) * sy_roster_capacity(claims->roster) / possible;
    }
    for (uint32_t m = 0; m < claims->roster->end; m++) {
        claims->accounts[learner_of(claims, m)] =
            (struct sy_account){.is_open = true, .since_ns = claims->shard->now_ns - claims->reports->away_ns};
    }
}
