/* wk_schedule: a learner's place in the learning-rate schedule, and from it the rate.
 *
 * The schedule belongs to the ensemble, not to the process: learners that started at different times, or when
 * another number of learners was wanted, train at the same rate, and the decay ends with the token budget. So a
 * place is a number of tokens: those that all have trained. Where the job speaks of steps (warmupSteps, decaySteps)
 * it means steps of all its learners, of as many tokens as the syncer says (`step_tokens`): that number is kept
 * from the job's beginning.
 *
 * A learner starts at the ensemble's place and goes on by itself, by as many tokens a step as the ensemble trains while
 * it makes one: this needs nobody, and makes the rate a function of what the tape holds. What the syncer says of tokens
 * later moves the place, and corrects that pace, when the two have drifted apart by more than a fiftieth, or by a
 * two-hundredth of the schedule.
 *
 * A late joiner's AdamW moments are zero, and its first updates would be as long as the rate in every coordinate. So
 * its first WK_SCHEDULE_RAMP_STEPS have a reduced rate, unless it took over a peer's moments. The stages are those of
 * worker/python/diloco/_core/ramp.py, which derives them.
 *
 * Pure; one thread. Layer: worker/train. */
#ifndef WK_TRAIN_SCHEDULE_H
#define WK_TRAIN_SCHEDULE_H

#include <stdbool.h>
#include <stdint.h>

#include "common/spec/spec.h"

#define WK_SCHEDULE_RAMP_STEPS 20
#define WK_SCHEDULE_DRIFT_STEPS 2 /* Steps of drift that are always put up with. */

struct wk_progress {      /* How far the ensemble is, as the syncer says it. */
    uint64_t tokens_all;  /* Trained by all. */
    uint64_t budget;      /* The job's tokens; 0: as in the learner's own manifest. */
    uint64_t step_tokens; /* Tokens of one step of all learners, as the job began; 0: likewise. */
    /* Only for replays of older learners, whose ramp rose to the peak rate and so did little late in the decay. */
    bool ramps_to_peak;
    bool is_from_tape; /* A replay sets this, since a recorded count moves the place even if it repeats the last. */
};

struct wk_schedule {
    struct dl_inner_spec inner; /* As in the manifest. */
    uint64_t budget, step_tokens;
    uint64_t place;                     /* Tokens. */
    uint64_t pace;                      /* Tokens of all during one step of this learner. */
    uint64_t moved_tokens, moved_steps; /* tokens_all and own_steps when the place was set last. */
    uint64_t heard_tokens;
    uint64_t own_steps;
    uint32_t ramp_steps; /* 0: none. */
    bool ramps_to_peak;
};

/* At place 0 of the job that the manifest describes. */
void wk_schedule_init(struct wk_schedule *schedule, const struct dl_training_spec *training, uint32_t replicas);

/* Joined an ensemble that is so far. */
void wk_schedule_join(struct wk_schedule *schedule, const struct wk_progress *progress);

/* After wk_schedule_join, with the moments of a peer: no ramp is needed. */
void wk_schedule_skip_ramp(struct wk_schedule *schedule);

/* The syncer said how far all are, or another budget. True: the place, or the budget, was moved. */
bool wk_schedule_hear(struct wk_schedule *schedule, const struct wk_progress *progress);

/* Goes on by a step and returns its rate. */
double wk_schedule_next(struct wk_schedule *schedule);

#endif
