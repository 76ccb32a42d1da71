/* sy_guard: what one vote can do to the model. Every push is held against what its fragment's merged pushes were like.
 *
 * Length: a push is as long as its steps explain, by the median of the last SY_GUARD_PUSHES merged ones. What is
 * somewhat longer is shortened, what is absurd is refused. Learners that say that they are many times as fast as the
 * others are believed as far as their merged pushes have been longer and heavier, too: so nobody can be one of many for
 * long, and then decide everything with one push. When most learners' norms rise together, the baseline follows at
 * once (guard_vote.h).
 *
 * Those limits would also hold a strong learner to its weak peers. So a trusted one counts by the work that it reports,
 * as long as its pushes look healthy: they neither oppose the others' nor are far longer than their steps explain. The
 * others' losses must confirm that (cross_check.h).
 *
 * Direction: learners that train the same model on like data agree, a little in each push and surely over many. A
 * push's direction is sketched by SY_DIRECTION of its elements, and the running mean of its cosine with those of the
 * others says whether a learner pulls with them. One that pulls the other way, or nowhere, is refused until it agrees
 * again. On a plateau, learners with fresh optimizers agree on moves that an older optimizer no longer makes, and
 * beside them the older learner seems to pull nowhere. But unlike noise, its pushes still agree with those of the same
 * round, because all react to the same model. So that is measured too, and clears it.
 *
 * A minority with different data must oppose the rest near their joint optimum, so the caller can exempt a learner. It
 * is still measured, and has no say about others while it is distrusted, but its direction refuses nothing.
 *
 * With sync.trust open, many learners may lie and know of each other. Then the sum of what they push says nothing:
 * equal lies add up, and honest noise does not. So each push is compared with every other one, each learner has one
 * vote, and the median of the cosines counts: liars are heard only once they are the majority. A push weighs no more
 * than the median of its round, and the merge cuts its slices to their usual length (merge.h).
 *
 * The pushes of a site's sum are judged as typical ones, which follow from the sum and its spread. A site that claims
 * another spread looks as it would if its learners sent other pushes.
 *
 * Where those present contradict each other without a majority, the one with the most merged pushes is believed.
 *
 * Pure, allocates when made only; saved with every version, so that a restart judges as if there had been none. */
#ifndef DL_SYNCER_CORE_GUARD_H
#define DL_SYNCER_CORE_GUARD_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/err.h"
#include "common/spec/spec.h"
#include "syncer/core/loss/cross_check.h"
#include "syncer/merge/direction.h"

/* A learner that is like the others may look so much faster than them, by chance. */
#define SY_SPEED_LEAST 2.0
/* One that is n times as fast as the others has pushes that weigh n times as much. What is believed of its speed is at
 * most so many times their weight. */
#define SY_SPEED_PER_WEIGHT 2.0

#define SY_GUARD_PUSHES 16
/* Directions of so many merged pushes are kept. Older ones say little, since the model has moved on. */
#define SY_GUARD_DIRECTIONS 4

/* How long a merged push was. */
struct sy_guard_length {
    uint64_t number; /* Counted over the fragment's; 0: no push. */
    uint32_t learner;
    double norm, pace; /* pace: norm a step. */
};

/* A learner's latest push of a fragment, merged or not; see guard_vote.h. */
struct sy_guard_vote {
    uint64_t number;        /* Position among the fragment's votes; 0: none yet. */
    uint64_t suspect_since; /* `number` of the last push that `outliers` counts. */
    double norm, pace;
    double burst;     /* Decaying maximum of its isolated large norms, as rarely used experts cause them. */
    float usual;      /* Running mean of its merged norms, which others cannot displace; 0: unknown. */
    uint8_t outliers; /* Consecutive outliers; saturates. */
    bool is_large;
};

struct sy_guard_fragment {
    uint64_t lengths;    /* Ever remembered. */
    uint32_t directions; /* Ever remembered; the newest replaces the oldest. */
    struct sy_guard_length length[SY_GUARD_PUSHES];
    uint32_t learner[SY_GUARD_DIRECTIONS];
    struct sy_direction direction[SY_GUARD_DIRECTIONS];
    double peak;               /* The highest baseline norm so far. */
    uint64_t merged_at_tokens; /* The trained tokens at the last merge, which stall.c stores with the guard. */
    uint64_t votes_cast;
    struct sy_guard_vote votes[DL_SPEC_LEARNERS_MAX]; /* By learner id. */
};

struct sy_guard_learner { /* By learner id, whichever process has it. */
    uint64_t merged;
    uint32_t samples;           /* Samples in the running mean of its agreement with the others. */
    uint32_t refused;           /* Pushes in a row that this guard refused. */
    double agreement, variance; /* Running mean of the cosine, and how it varies. */
    float reach;                /* How long its merged pushes have been, in what is usual; 0: none yet. */
    int16_t in_round;           /* A slower running mean of the cosine with its own round only, in units of 2^-18. */
    bool distrusted;
};

struct sy_guard {
    uint64_t seed;       /* Seed of directions; see sy_direction_take. */
    uint64_t frozen;     /* Digest of the job's frozen weights, which admission stores with the guard; 0: none. */
    uint32_t voter_ids;  /* Every learner id with a vote is below this. */
    uint32_t electorate; /* Learners that a majority is counted against, if more than are present. Not stored. */
    int64_t shrinks_ns;  /* When missing learners leave the electorate; 0: nobody is missing. */
    uint32_t fragment_count;
    struct sy_guard_fragment *fragments;
    struct sy_guard_learner learners[DL_SPEC_LEARNERS_MAX];
    struct sy_cross_check cross_check;
};

DL_MUST_CHECK enum dl_rc sy_guard_init(struct sy_guard *guard, uint32_t fragments, uint64_t seed, struct dl_err *err);
void sy_guard_release(struct sy_guard *guard);

struct sy_candidate { /* A push of a round that is about to close. */
    uint32_t member;  /* The caller's. */
    uint32_t learner;
    uint32_t steps;
    uint32_t peer_steps; /* That the others have made meanwhile; 0: there are none. */
    double norm, weight;
    double share;                         /* What it weighs beside others' usual pushes; 0: unknown. */
    double first_norm;                    /* Length of the fragment's first values; 0: unknown. */
    const struct sy_direction *direction; /* NULL: not measured. */
    double spread;                        /* That of its sum, by which `direction` is shortened; 0: it is in none. */
    uint64_t sum;                         /* The caller's. */
    bool is_known;                        /* It was judged before, and waits for others since. */
    bool is_late;    /* Its base is several versions old, so it need not agree with fresh pushes. */
    bool has_missed; /* The fragment's previous round merged nothing of this learner. */
    bool is_exempt;  /* Its direction alone does not refuse it. */
    bool is_trusted; /* It counts by the work that it reports. */
    /* The judgement. */
    enum sy_guard_finding { SY_GUARD_FINE, SY_GUARD_TOO_LONG, SY_GUARD_AGAINST } finding;
    double believed;  /* Steps that it is believed to have made. */
    double usual;     /* The norm that was to be expected of it; 0: nothing to go by. */
    double reach;     /* What is merged of its length, in what is usual; 0: nothing to go by. */
    double trimmed;   /* Share of its length that is not merged; 0: all of it is. */
    double agreement; /* Cosine with what the others push, where it could be compared. */
    bool is_compared;
    bool is_limited; /* It does not count by the work that it reports, and `weight` is its limit. */
    bool is_outlier; /* Its norm exceeds sync.merge.normLimit times the baseline. */
    bool is_excused; /* It is exempt, and no outlier among its own learner's merged pushes. */
    float in_round;  /* Cosine with the other pushes of this round; 0: there are none, or sync.trust is open. */
};

/* The least `first_norm` of a fragment: that of most models' initial weights. Adapters and output layers often begin at
 * zero, and then their initial values do not say how long an honest first push may be. */
double sy_guard_first_norm(uint64_t elements);
uint32_t sy_guard_count_present(const bool is_present[DL_SPEC_LEARNERS_MAX]);
/* Call before judging. Missing learners stay in the electorate for `patience_ns`, so that whoever connects first after
 * a restart or an outage is not a majority. */
void sy_guard_update_electorate(struct sy_guard *guard, uint32_t present, int64_t now_ns, int64_t patience_ns);

/* Judges the pushes of one round of a fragment, in ascending order of learner ids, at least one. `is_present[id]`:
 * learners that count for a majority. Bounds `weight`, too. */
void sy_guard_judge(struct sy_guard *guard, uint32_t fragment, struct sy_candidate *pushes, uint32_t count,
                    const bool is_present[DL_SPEC_LEARNERS_MAX], const struct dl_sync_spec *sync);
/* How many times as many steps as the others a learner is believed to make, by its merged pushes. */
double sy_guard_speed(const struct sy_guard_learner *who, enum dl_trust trust);
/* The most that is believed of a trusted learner's speed. */
double sy_guard_trusted_speed(const struct sy_guard_learner *who, enum dl_trust trust);
/* `speed`, as far as any learner with so many merged pushes is believed. */
double sy_guard_limit_speed(const struct sy_guard_learner *who, enum dl_trust trust, double speed);
/* Whether its next push may be in a site's sum. A refused learner can only be cleared by pushes of its own. */
static inline bool sy_guard_may_sum(const struct sy_guard_learner *who, bool is_exempt)
{
    return (is_exempt || !who->distrusted) && who->refused == 0;
}
/* The learner's recent pushes of the fragment no longer say what is usual. */
void sy_guard_forget_lengths(struct sy_guard *guard, uint32_t fragment, uint32_t learner);
/* They are merged. */
void sy_guard_remember(struct sy_guard *guard, uint32_t fragment, const struct sy_candidate *pushes, uint32_t count);

/* A fragment's part, or (SY_GUARD_LEARNERS) that of the learners and the seed, as bytes to store, SY_GUARD_BYTES_MAX at
 * most. Returns how many. */
#define SY_GUARD_LEARNERS UINT32_MAX
#define SY_GUARD_HISTORY_BYTES (12 + 28 * SY_GUARD_PUSHES + (4 + SY_DIRECTION) * SY_GUARD_DIRECTIONS)
#define SY_GUARD_VOTES_HEAD_BYTES 24
#define SY_GUARD_VOTE_BYTES 44
#define SY_GUARD_USUALS_PER_RECORD 7
#define SY_GUARD_RECORDS_MAX (DL_SPEC_LEARNERS_MAX + DL_SPEC_LEARNERS_MAX / SY_GUARD_USUALS_PER_RECORD + 1)
#define SY_GUARD_LEARNER_BYTES 40
#define SY_GUARD_FRAGMENT_BYTES                                                                                        \
    (SY_GUARD_HISTORY_BYTES + SY_GUARD_VOTES_HEAD_BYTES + SY_GUARD_VOTE_BYTES * SY_GUARD_RECORDS_MAX)
/* The learners' part is larger: the seed, two records for each learner, and two for the job. */
#define SY_GUARD_BYTES_MAX (8 + SY_GUARD_LEARNER_BYTES * (2 * DL_SPEC_LEARNERS_MAX + 2))
size_t sy_guard_save(const struct sy_guard *guard, uint32_t fragment, uint8_t *out);
/* False: the bytes are none of ours, and nothing is changed. */
bool sy_guard_restore(struct sy_guard *guard, uint32_t fragment, const uint8_t *bytes, size_t size);

#endif
