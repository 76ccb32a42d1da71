/* sy_cross_check: lets the learners' losses confirm the trust in the heavy ones.
 *
 * A learner with most of the weight moves the model to where its own pushes look right, so the guard cannot check it by
 * them. But every other learner measures the merged model on its own data. While the model gets worse for half of them,
 * the job is in doubt, and nobody counts in full.
 *
 * A learner's own data can raise its loss too. Data acts from one step to the next, and the model only over merges:
 *
 *   - A learner whose loss jumps, up or down, while the others' does not, is a suspect, and no witness. If the suspects
 *     hold a third of the weight, a rise of the others' loss by 2 % is enough for doubt, and the suspects are blamed.
 *   - Without such suspects it takes 20 %, in learners whose loss was like that of the heaviest one: with different
 *     data, a light learner's loss may rise in a healthy job. Heavy learners whose loss has not risen are blamed.
 *   - A rise that all learners share was planned, and blames nobody. Nor is anybody blamed for a jump after the damage.
 *
 * Each of these must also exceed the noise that the learner's loss has shown. Trust returns with the losses, or on
 * trial after a long time, and each relapse doubles that time.
 *
 * Pure; no allocation. Times are counted in syncs: one merge of every fragment. It is stored with the guard. */
#ifndef DL_SYNCER_CORE_CROSS_CHECK_H
#define DL_SYNCER_CORE_CROSS_CHECK_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/spec/spec.h"

#define SY_CROSS_CHECK_RELAPSES_MAX 3
#define SY_CROSS_CHECK_NOTICE_SYNCS 8 /* A fault may have begun so long before a loss shows it. */

struct sy_learner_loss { /* One learner's loss. */
    float mean;          /* A running mean over syncs. */
    float best;          /* The lowest mean, less what luck explains. */
    float before;        /* The same since the present suspects' losses jumped. */
    float step_variance, sync_variance;
    float excess;          /* A cumulative sum of how far its loss is too high, in standard deviations. */
    float level;           /* A slower mean. A suspect's stands at its loss before the jump. */
    float jump;            /* How far that went. */
    uint8_t syncs;         /* With a loss; saturates. */
    uint8_t suspect_syncs; /* 0: it is no suspect. */
    uint8_t risen_syncs;   /* Counts down from when its loss was last above its best. */
    bool was_alike;        /* At its best, its loss was like that of the heaviest other learner. */
    bool is_blamed;
    struct { /* Not stored. */
        double sum;
        uint32_t count, steps; /* Losses in this sync, and in `step_variance`. */
        float step_loss, sync_loss;
        float run_sum; /* The last `run` losses were all far above the mean, or below it if that is negative. */
        int32_t run;
        float jump;   /* 0: there was none in this sync. */
        bool has_run; /* A run was long enough for a jump in this sync. */
        bool has_synced, was_away;
    } recent;
};

struct sy_cross_check {     /* All zero at first. */
    uint32_t ids;           /* Every learner id with a loss is below this. */
    uint16_t doubt_syncs;   /* 0: learners are trusted. */
    uint16_t trusted_syncs; /* Since the last doubt; saturates. */
    int16_t planned_syncs;  /* Counts towards 0 from a jump that all have shared, and has its sign. */
    uint8_t relapses;       /* Doubts that followed closely on another. */
    bool has_heavy_suspects;
    bool is_model_ruined; /* The caller sets it before each sync. Such a model makes no new suspects. Not stored. */
    uint64_t good_tokens; /* The job's tokens before the present suspects or doubt. */
    uint64_t sync_tokens[SY_CROSS_CHECK_NOTICE_SYNCS]; /* A ring of those at the last `syncs`. Neither is stored. */
    uint32_t syncs;
    float from, to; /* The witnesses' loss before the last doubt, and at its highest. */
    struct sy_learner_loss learners[DL_SPEC_LEARNERS_MAX];
};

void sy_cross_check_on_loss(struct sy_cross_check *check, uint32_t learner,
                            double loss); /* The loss of a step; finite. */
/* The learner's own steps explain why its loss may rise now, as when its learning rate has risen. */
void sy_cross_check_on_surge(struct sy_cross_check *check, uint32_t learner);
/* A shard is away. Its fragments will go back to older weights, so the losses may soon jump, and not all at once. */
void sy_cross_check_on_outage(struct sy_cross_check *check);
/* `shares[id]` is a learner's share of the weight in recent merges, or negative if it does not train. */
void sy_cross_check_on_sync(struct sy_cross_check *check, const double shares[DL_SPEC_LEARNERS_MAX], uint64_t tokens);
/* Training is over, so a shorter rise of the others' losses is enough for doubt, which blames its suspects at once. */
void sy_cross_check_conclude(struct sy_cross_check *check);

/* Whether its loss has once jumped up alone, and has not been like the others' since. */
static inline bool sy_learner_loss_has_strayed(const struct sy_learner_loss *who)
{
    return who->jump > 0 && !who->was_alike;
}

static inline bool sy_cross_check_limits_all(const struct sy_cross_check *check)
{
    return check->doubt_syncs > 0;
}

/* Whether the learner is the likely cause of a conflict with the others. */
static inline bool sy_cross_check_suspects(const struct sy_cross_check *check, uint32_t learner)
{
    return check->has_heavy_suspects && check->learners[learner].suspect_syncs > 0;
}

/* Whether the cause lies with others, so that no warning should name this learner. */
static inline bool sy_cross_check_excuses(const struct sy_cross_check *check, uint32_t learner)
{
    return (check->has_heavy_suspects || sy_cross_check_limits_all(check)) && !sy_cross_check_suspects(check, learner);
}

bool sy_cross_check_blames(const struct sy_cross_check *check);          /* Some learner `is_blamed`. */
bool sy_cross_check_questions_model(const struct sy_cross_check *check); /* The newest weights may be damaged. */
/* If the learner's loss alone has fallen to next to nothing, returns what it was before. Otherwise 0. */
double sy_cross_check_fallen_from(const struct sy_cross_check *check, uint32_t learner);

#endif
