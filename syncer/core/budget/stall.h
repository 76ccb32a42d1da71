/* sy_stall: notices that learners train while a fragment is no longer merged, for example because every push is
 * rejected, the quorum is never reached, or the disk is full. The job warns while this lasts. It fails if the stall
 * outlasts the rest of the budget, since training again would not help either. */
#ifndef DL_SYNCER_CORE_STALL_H
#define DL_SYNCER_CORE_STALL_H

#include "syncer/core/budget/count.h"

struct sy_stall {
    const struct sy_shard *shard;
    const struct sy_count *count;
    struct sy_guard *guard; /* Stores the trained tokens at each fragment's last merge. */
    int64_t since_ns;       /* When a fragment became overdue; 0: none is. */
    bool is_reported;       /* It has been overdue for long enough to warn. */
    int64_t run_ns;         /* When sy_stall_run last ran. */
    int64_t outlasted_ns;   /* For how long learners have offered their work since the stall outlasted the budget. */
    uint64_t target;        /* Once the job is ending, the tokens that every fragment must hold; 0 before. */
    uint64_t tolerance;     /* sy_count_tolerance at that time, since later work must not widen it. */
};

void sy_stall_start(struct sy_stall *stall);                  /* At the first event. */
void sy_stall_run(struct sy_stall *stall);                    /* After every event. */
void sy_stall_merged(struct sy_stall *stall, uint32_t local); /* A round has closed. */
void sy_stall_set_target(struct sy_stall *stall, uint64_t tokens);

/* What was trained since the fragment's last merge or, once the job is ending, what it lacks of the target. */
uint64_t sy_stall_unmerged_tokens(const struct sy_stall *stall, uint32_t local);
uint64_t sy_stall_tolerance(const struct sy_stall *stall);
bool sy_stall_is_overdue(const struct sy_stall *stall, uint32_t local); /* It lacks more than that. */
/* Whether the fragment is overdue, and that work would have completed the budget. */
bool sy_stall_outlasts_budget(const struct sy_stall *stall, uint32_t local);
bool sy_stall_is_hopeless(const struct sy_stall *stall); /* That has lasted for as long as the last rounds may take. */
/* Call before STOP is sent. Returns whether the model lacks so much training that the job must fail. */
bool sy_stall_spoils_result(struct sy_stall *stall, uint64_t rounds_merged);
void sy_stall_text(const struct sy_stall *stall, char *text, size_t size);

#endif
