/* sy_count: the job's one count of tokens. The budget, the learners' schedules and the status all follow it.
 *
 * A token counts for a fragment once a merge has brought it there, and before that while a connected learner holds it.
 * So work that is rejected, damped, or gone with its process drops out of the count, and the job trains that much more.
 *
 *     a fragment's count = merged + pending
 *     this shard's count = the lowest of its fragments' counts, and at most what learners are believed to have trained
 *     the job's count    = the lowest of the shards' counts (other_shards.h)
 *
 * Only `merged` is stored. Learners report what is pending, so a restart counts nothing twice. */
#ifndef DL_SYNCER_CORE_COUNT_H
#define DL_SYNCER_CORE_COUNT_H

#include "syncer/core/budget/other_shards.h"
#include "syncer/core/exchange/exchange.h"
#include "syncer/core/trust/claims.h"
#include "syncer/core/trust/idleness.h"

struct sy_fragment_work { /* One learner process's tokens in one fragment. */
    uint64_t merged;
    uint64_t settled; /* Its first so many tokens are merged or lost. */
    uint64_t pending; /* Its part of sy_count.pending. */
};

struct sy_member_work {
    uint64_t pushes_merged;
    uint64_t offline_tokens; /* Trained without a connection. */
    uint64_t undone_tokens;  /* Trained before a rollback, unrecorded, or while the learner was idle. */
    uint64_t idle_tokens;    /* The last of these, if it still is. */
    bool has_pending;
    struct sy_fragment_work *fragments;
};

struct sy_count {
    const struct sy_shard *shard;
    const struct sy_claims *claims;
    const struct sy_exchange *exchange;
    const struct sy_idleness *idleness;
    const struct sy_other_shards *others;
    struct sy_member_work *members;
    uint64_t merged[DL_SPEC_FRAGMENTS_MAX], pending[DL_SPEC_FRAGMENTS_MAX]; /* By local fragment. */
    uint64_t own;                                                           /* This shard's count. */
    uint64_t floor;         /* A job that is ending with success makes up for nothing more, so `own` stays so high. */
    uint64_t tokens_merged; /* Carried by merged pushes, summed over the fragments. */
    uint64_t unrecorded_tokens; /* Trained under a lost syncer that left no record of them. */
};

static inline uint64_t sy_count_job(const struct sy_count *count)
{
    return sy_minus(count->own, count->others->surplus);
}

uint64_t sy_count_interval_tokens(const struct sy_count *count); /* What all learners train in one sync interval. */
/* The most that a fragment lacks in the ordinary course of rounds. */
uint64_t sy_count_tolerance(const struct sy_count *count);
/* This shard's count for a checkpoint of the present weights, which leaves out the pending work of a stall. */
uint64_t sy_count_held(const struct sy_count *count);

void sy_count_restore(struct sy_count *count, const struct sy_core_totals *totals);
/* The stored state had no count by fragment, and this fragment has missed so many of the job's tokens. */
void sy_count_deduct(struct sy_count *count, uint32_t local, uint64_t tokens);
void sy_count_restore_member(struct sy_count *count, uint32_t m, uint64_t pushes_merged);
void sy_count_assign(struct sy_count *count, uint32_t m, uint64_t undone_tokens); /* A slot gets another process. */
void sy_count_unrecorded(struct sy_count *count, uint32_t m, uint64_t tokens);
/* The learner has reported so many new tokens while it was idle. */
void sy_count_idle(struct sy_count *count, uint32_t m, bool is_idle, uint64_t tokens);
void sy_count_offline(struct sy_count *count, uint32_t m, uint64_t tokens);
/* A learner reports what it holds. Call sy_count_hello before its new total is in the reports. */
void sy_count_hello(struct sy_count *count, uint32_t m, const struct dl_wire_hello *hello);
void sy_count_meta(struct sy_count *count, uint32_t m, const struct dl_wire_meta *meta);
void sy_count_merged(struct sy_count *count, uint32_t local, const struct sy_participant *who); /* At the commit. */

void sy_count_end(struct sy_count *count, bool has_succeeded);

/* Brings the count up to date with one member, with all, or with the pushes that absent ones have left behind. */
void sy_count_update(struct sy_count *count, uint32_t m);
void sy_count_update_all(struct sy_count *count);
void sy_count_update_absent(struct sy_count *count);
/* Whether the learner has trained the fragment for many intervals, and many of its rounds have passed it by. */
bool sy_count_is_overdue(const struct sy_count *count, uint32_t local, uint32_t m);

#endif
