/* sy_work: accounts for trained tokens. Each is merged, still pending at its learner, or lost. A token is lost when an
 * update overwrites it, its push is rejected or damped, or its process ends. It also counts as lost while its push is
 * overdue. Counts are means over the fragments. */
#ifndef DL_SYNCER_CORE_COUNT_H
#define DL_SYNCER_CORE_COUNT_H

#include "syncer/core/budget/stall.h"
#include "syncer/core/exchange/exchange.h"

struct sy_fragment_work {
    uint64_t merged, last_merged; /* Tokens of all merged pushes, and of the last one. */
    uint64_t retired;             /* Tokens that the learner no longer holds as pending: merged or lost. */
};

struct sy_member_work {
    uint64_t pushes_merged;
    uint64_t offline_tokens; /* Trained without a connection. */
    uint64_t undone_tokens;  /* Trained before a rollback, unrecorded, or while the learner was idle. */
    uint64_t idle_tokens;    /* The last of these, if it still is. */
    struct sy_fragment_work *fragments;
};

struct sy_work {
    const struct sy_shard *shard;
    const struct sy_claims *claims;
    const struct sy_exchange *exchange;
    const struct sy_stall *stall;
    struct sy_member_work *members;
    uint64_t tokens_merged; /* Summed over the fragments. */
    uint64_t unrecorded_tokens;
};

void sy_work_assign(struct sy_work *work, uint32_t m, uint64_t undone_tokens);
void sy_work_restore(struct sy_work *work, uint32_t m, uint64_t pushes_merged);
/* The learner trained so many tokens under a lost syncer that left no record of it. They do not count as lost. */
void sy_work_unrecorded(struct sy_work *work, uint32_t m, uint64_t tokens);
/* The learner has reported so many new tokens while it was idle (idleness.h). */
void sy_work_idle(struct sy_work *work, uint32_t m, bool is_idle, uint64_t tokens);
void sy_work_offline(struct sy_work *work, uint32_t m, uint64_t tokens);
/* A learner that has trained `tokens` in all reports what is pending in `count` fragments. */
void sy_work_reported(struct sy_work *work, uint32_t m, uint64_t tokens, const struct dl_wire_fragment *fragments,
                      uint32_t count);
uint64_t sy_work_reaching_model(const struct sy_participant *who, uint64_t current_version);
void sy_work_merged(struct sy_work *work, uint32_t local, const struct sy_participant *who);
/* Whether the learner has trained the fragment for many intervals, and many of its rounds have passed it by. */
bool sy_work_is_overdue(const struct sy_work *work, uint32_t local, uint32_t m);
void sy_work_of_member(const struct sy_work *work, uint32_t m, struct sy_member_view *view);
uint64_t sy_work_lost(const struct sy_work *work);

#endif
