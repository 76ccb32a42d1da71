/* sy_warmup: interval warm-up. All fragments sync together every warmup.interval steps, then every 2, 4 and 8 times as
 * many, until the steps of warm-up are done (dl_warmup_plan).
 *
 * Learners wait at their boundaries for the next pull and for the update. That cost is kept small:
 *   - A learner says when it waits for a pull, so nobody waits for it to come further.
 *   - Each learner takes as many steps between two syncs as fit into the interval at the median speed. One whose steps
 *     do not fit runs on its own, and its pushes are merged when they come.
 *   - Where a sync costs much beside a step, there are fewer of them.
 *   - If a slow link sets the pace, or waiting affords few syncs (tuner.h), the stages only shorten the interval.
 * A learner that has not reported for the stall bound is not waited for, and a round that is open for longer than that
 * closes on the plain quorum. */
#ifndef DL_SYNCER_CORE_WARMUP_H
#define DL_SYNCER_CORE_WARMUP_H

#include "syncer/core/rounds/pace.h"
#include "syncer/core/rounds/rounds.h"
#include "syncer/core/trust/claims.h"

#define SY_WARM_COSTS 5 /* The syncs by which their cost is judged. */

struct sy_limits { /* How far a learner may run, as a PULL or WELCOME tells it. */
    uint32_t pull_within_steps, update_within_steps, wait_ms;
};
#define SY_NO_LIMITS ((struct sy_limits){DL_UNBOUNDED, DL_UNBOUNDED, 0})

struct sy_warm_member {
    uint32_t steps;      /* That the last sync let it take until the next; 0: it runs on its own. */
    bool missed;         /* It neither reported nor pushed between the last two syncs. */
    bool waited_known;   /* It trained at the last sync, */
    uint64_t waited_ns;  /* and had waited this long by then. */
    double wait_seconds; /* From one sync to the next; negative: unknown. */
};

struct sy_warmup {
    const struct sy_shard *shard;
    const struct sy_roster *roster;
    const struct sy_reports *reports;
    const struct sy_claims *claims;
    const struct sy_rounds *rounds;
    struct sy_links *links;
    struct sy_pace *pace;
    struct sy_warm_member *members;
    struct dl_warmup plan;
    bool is_provisional;     /* The length is still to be measured. */
    uint32_t measured_steps; /* 0: it was not measured. */
    uint32_t run_steps;      /* That the budget gives each learner; 0: unknown. */
    bool is_over;
    bool binds; /* Some learner was told to wait for the next pull. */
    bool costs_too_much;
    uint32_t interval;              /* As of the last sync; 0: there was none. */
    uint64_t synced_steps;          /* The sum of the intervals between this process's syncs. */
    int64_t opened_ns, released_ns; /* When the last sync's rounds were opened and committed. */
    double costs[SY_WARM_COSTS];    /* Seconds for which the last syncs held everybody up. */
    uint64_t cost_count;
};

void sy_warm_plan(struct sy_warmup *warmup, uint32_t steps);
/* A custom trainer's tokens per step are unknown, so a new job measures the length at its first sync. */
void sy_warm_begin_measuring(struct sy_warmup *warmup);
void sy_warm_measure(struct sy_warmup *warmup);
void sy_warm_estimate_run(struct sy_warmup *warmup); /* Call now and then. Short runs get a shorter interval. */
void sy_warm_assign(struct sy_warmup *warmup, uint32_t m);
void sy_warm_connect(struct sy_warmup *warmup, uint32_t m);
uint64_t sy_warm_step(const struct sy_warmup *warmup); /* How far the warm-up has come. */
void sy_warm_check_end(struct sy_warmup *warmup);

bool sy_warm_blocks(const struct sy_warmup *warmup);         /* Warm-up is on, and learners wait for its rounds. */
uint32_t sy_warm_interval(const struct sy_warmup *warmup);   /* The one in force while it blocks. */
uint32_t sy_warm_target(const struct sy_warmup *warmup);     /* The interval to ask of the tuner, also afterwards. */
double sy_warm_sync_seconds(const struct sy_warmup *warmup); /* For sy_workload. */
struct sy_wait_share sy_warm_wait_share(const struct sy_warmup *warmup, uint32_t m);
int64_t sy_warm_stall_ns(const struct sy_warmup *warmup);
int64_t sy_warm_deadline(const struct sy_warmup *warmup);

/* Returns the pushes that a sync would need now, or 0 if it is not due. */
uint32_t sy_warm_due(const struct sy_warmup *warmup);
/* Call before and after a sync's rounds are opened, and when one of them is committed. */
void sy_warm_prepare(struct sy_warmup *warmup);
void sy_warm_opened(struct sy_warmup *warmup);
void sy_warm_released(struct sy_warmup *warmup);
bool sy_warm_awaits(const struct sy_warmup *warmup, uint32_t local, uint32_t m); /* The open round waits for it. */
/* SY_NO_MEMBER stands for a joiner. */
struct sy_limits sy_warm_limits(struct sy_warmup *warmup, uint32_t m);

#endif
