/* sy_claims: how many of the tokens and steps that learners report are believed.
 *
 * The tokens bound the job's count (budget/count.h), and the steps decide when rounds are due. So a claim
 * counts only as far as it can be true: for the time that the learner has trained, at the usual speed of the others,
 * times the factor that its merged pushes have earned. A true claim that comes early counts a little later.
 *
 * A learner with more ranks than the others takes larger steps, and its pushes are hardly longer for that. So the size
 * of the steps in its merged pushes earns speed too.
 *
 * A trusted learner counts by the work that its merged pushes report, however far that is beyond the others'.
 *
 * A peer that stalls or slows down takes nothing back from the others: it keeps the speed that it has shown. A single
 * peer is no majority, so beside one, merged pushes can vouch for tokens instead, however slow that peer seems.
 *
 * An account belongs to a learner id and passes to its next process, so leaving and joining again gains nothing. */
#ifndef DL_SYNCER_CORE_CLAIMS_H
#define DL_SYNCER_CORE_CLAIMS_H

#include "syncer/core/exchange/links.h"

enum sy_claim_kind { SY_CLAIM_TOKENS, SY_CLAIM_STEPS, SY_CLAIM_KINDS };

struct sy_account { /* What was believed of a learner id: `counted` since `since_ns`. */
    bool is_open;
    int64_t since_ns;
    uint64_t counted[SY_CLAIM_KINDS];
    int64_t counted_ns;            /* When `counted` last grew. */
    double earned[SY_CLAIM_KINDS]; /* What merged pushes have vouched for. */
    uint32_t weighed;
    double lightness;   /* The mean of 1 / weight over its last `weighed` merged pushes. */
    double step_tokens; /* Tokens per step in its last merged push. */
};

struct sy_counted { /* What counts of one incarnation. */
    uint64_t step, tokens;
    bool is_disbelieved; /* The log has said that it claims far more than can be true. */
};

struct sy_claims {
    const struct sy_shard *shard;
    const struct sy_roster *roster;
    const struct sy_reports *reports;
    const struct sy_links *links;
    const double *merged_steps; /* The job's (steps.h). */
    struct sy_counted *members;
    struct sy_account accounts[DL_SPEC_LEARNERS_MAX];
    double usual_rate[SY_CLAIM_KINDS]; /* One learner's last known rate per second; 0: unknown. */
    uint64_t step;                     /* The furthest learner's. */
    uint64_t tokens;                   /* Summed over all incarnations. */
};

/* How far the job has come, for thresholds. Its own count waits for merges, and a learner's restarts at 0. */
static inline uint64_t sy_claims_job_step(const struct sy_claims *claims)
{
    return (double)claims->step > *claims->merged_steps ? claims->step : (uint64_t)*claims->merged_steps;
}

/* A slot gets another incarnation. Its first `tokens` are counted already, or must never be. */
void sy_claims_assign(struct sy_claims *claims, uint32_t m, uint64_t step, uint64_t tokens);
void sy_claims_start(struct sy_claims *claims);             /* At the first event. */
void sy_claims_join(struct sy_claims *claims, uint32_t m);  /* An unknown learner process joins. */
void sy_claims_train(struct sy_claims *claims, uint32_t m); /* It has every fragment for the first time. */
/* Both return how much counts that did not before. */
uint64_t sy_claims_count_tokens(struct sy_claims *claims, uint32_t m, uint64_t tokens);
uint64_t sy_claims_count_steps(struct sy_claims *claims, uint32_t m, uint64_t step);
/* Passes over the tokens up to `tokens`, which then never count for the job. Returns how many those are. */
uint64_t sy_claims_forgo_tokens(struct sy_claims *claims, uint32_t m, uint64_t tokens);
uint64_t sy_claims_believable_tokens(const struct sy_claims *claims, uint32_t m);
/* `peer_steps` is as in sy_candidate. */
void sy_claims_merged(struct sy_claims *claims, uint32_t m, const struct dl_push_facts *facts, uint32_t peer_steps);
/* A push's weight relative to the others' usual ones. `count` comes from sy_claims_sort_weights, whose result lies in
 * the scratch array. */
uint32_t sy_claims_sort_weights(const struct sy_claims *claims);
double sy_claims_share(const struct sy_claims *claims, uint32_t count, uint32_t learner,
                       const struct dl_push_facts *facts);

#endif
