/* op_view: what is shown of a run, by `run`, `status` and `top` alike, and its JSON form (status.json).
 *
 * The JSON has the members of a syncer's /status, combined over the shards, and beside them `run`: what the supervisor
 * knows.
 *
 * Pure. One thread. Layer cli. */
#ifndef OP_LOCAL_VIEW_H
#define OP_LOCAL_VIEW_H

#include <stdbool.h>
#include <stdint.h>

#include "cli/run_folder/events.h"
#include "common/err.h"
#include "common/status/status.h"
#include "operator/reconcile/outcome.h"

#define OP_VIEW_LEARNERS_MAX DL_SPEC_LEARNERS_MAX
#define OP_VIEW_POINTS_MAX 512 /* Validation losses; beyond, every second one is dropped. */
#define OP_VIEW_EVENTS_MAX 12

struct op_view_learner {
    uint32_t learner;
    uint64_t incarnation;
    uint32_t restarts;
    int32_t pid;    /* 0: no process. */
    char state[16]; /* Such as training, joining, cut off or given up. */
    uint64_t step, tokens, behind, merged;
    double tokens_per_second, loss;
};

struct op_view_point {
    double seconds;
    uint64_t tokens, round;
    double loss;
};

struct op_view {
    char job[DL_SPEC_NAME_MAX];
    char dir[OP_PATH_MAX];
    char phase[24]; /* The syncers' word while the job runs, else the planner's. */
    char message[DL_WIRE_TEXT_MAX];
    bool is_over;
    double seconds;           /* Since the run began. */
    double progress;          /* Share of the budget, 0 to 1; NaN without one. */
    double tokens_per_second; /* All learners together. */
    struct dl_job_status status;
    struct op_outcome outcome;
    char footer[256]; /* A last line for the live view, if it fits. It is not stored. */
    uint32_t learner_count, point_count, event_count;
    struct op_view_learner learners[OP_VIEW_LEARNERS_MAX];
    struct op_view_point points[OP_VIEW_POINTS_MAX];
    struct op_event events[OP_VIEW_EVENTS_MAX]; /* Oldest first. */
};

DL_MUST_CHECK enum dl_rc op_view_new(struct op_view **out, struct dl_err *err);
void op_view_free(struct op_view *view); /* NULL is fine. */

/* Adds a validation loss unless it is the last one again. True when it is new. */
bool op_view_add_point(struct op_view *view, const struct dl_validation *validation, double seconds);

/* Appends a row for a learner that only the syncers know, such as one started by hand. */
void op_view_add_learner(struct op_view *view, const struct dl_learner_status *from);

/* "joining" while a connected learner gets the weights, "first step" until it has taken one, and then NULL. */
const char *op_view_joining_state(const struct dl_learner_status *learner);
/* Gives a learner that has not joined a row with only this state, in place of its predecessor's. */
void op_view_set_starting(struct op_view *view, uint32_t learner, const char *state);

/* What was read is the last that a supervisor wrote which is gone: nothing of the run works any more. */
void op_view_interrupt(struct op_view *view);

/* As JSON text; the caller frees. NULL: no memory. */
char *op_view_to_json(const struct op_view *view);

/* Reads status.json, or a syncer's /status (which has no `run`: learners are then those that the syncer lists). */
DL_MUST_CHECK enum dl_rc op_view_from_json(struct op_view *view, const char *text, size_t size, struct dl_err *err);

/* Makes a view from what the syncers say alone. */
DL_MUST_CHECK enum dl_rc op_view_from_status(struct op_view *view, const struct dl_job_status *status,
                                             struct dl_err *err);

#endif
