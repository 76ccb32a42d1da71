/* The stages of interval warm-up, the cost of its syncs, and who is waited for (warmup.h). */
#include "syncer/core/rounds/warmup.h"

#include <string.h>

#include "common/mem.h"
#include "common/spec/rule.h"
#include "common/spec/warmup.h"
#include "syncer/core/gap.h"
#include "syncer/merge/median.h"

#define FITS_WITHIN 0.1 /* Steps fit if they end this near the others', as a share of the time between two syncs. */
#define STALL_STEPS 4.0 /* The stall bound in typical steps, each of which ends with a report. */
#define STALL_MIN_SECONDS 0.05
#define STALL_UNKNOWN_SECONDS 2.0 /* Until somebody has reported a step. */
#define COSTS_MIN 3               /* Syncs that are measured before the tuner may end the waiting. */

static const struct dl_sync_spec *sync_of(const struct sy_warmup *warmup)
{
    return &warmup->shard->spec->sync;
}

/* --- length and stages --- */

void sy_warm_plan(struct sy_warmup *warmup, uint32_t steps)
{
    dl_warmup_plan(sync_of(warmup), steps, &warmup->plan);
    warmup->is_over = warmup->plan.count == 0;
}

/* The result is saved with the totals. A job that has trained without one keeps the length that it began with. */
void sy_warm_begin_measuring(struct sy_warmup *warmup)
{
    warmup->is_provisional =
        dl_warmup_is_measured(warmup->shard->spec) && warmup->claims->step == 0 && warmup->measured_steps == 0;
    if (warmup->is_provisional) {
        sy_warm_plan(warmup, DL_WARMUP_STEPS_MAX);
    }
}

void sy_warm_measure(struct sy_warmup *warmup)
{
    const struct dl_spec *spec = warmup->shard->spec;
    double tokens = warmup->is_provisional ? sy_typical_step_tokens(warmup->reports) : 0;
    if (!(tokens >= 1)) {
        return;
    }
    double steps = (double)spec->training.token_budget / (tokens * DL_MAX(spec->learners.replicas, 1u));
    warmup->is_provisional = false;
    warmup->measured_steps = DL_MAX(dl_warmup_share((uint64_t)fmin(steps, UINT32_MAX)), 1u);
    dl_warmup_plan(&spec->sync, warmup->measured_steps, &warmup->plan);
    sy_queue_note(warmup->shard->queue, false, "warm-up length measured steps=%u tokens_per_step=%.0f",
                  warmup->measured_steps, tokens);
}

/* With a budget of rounds, a shorter interval would shorten the run. */
void sy_warm_estimate_run(struct sy_warmup *warmup)
{
    const struct dl_training_spec *training = &warmup->shard->spec->training;
    double tokens = sy_typical_step_tokens(warmup->reports) * sy_roster_capacity(warmup->roster);
    double steps = tokens >= 1 && training->round_budget == 0 ? ceil((double)training->token_budget / tokens) : 0;
    warmup->run_steps = (uint32_t)fmin(steps, UINT32_MAX);
}

void sy_warm_assign(struct sy_warmup *warmup, uint32_t m)
{
    warmup->members[m] = (struct sy_warm_member){0};
}

void sy_warm_connect(struct sy_warmup *warmup, uint32_t m)
{
    warmup->members[m].wait_seconds = -1;
}

/* A restarted learner counts from step 0 again, so the syncs may have covered more steps than any learner.
 *
 * The default length is a share of the run that learners.replicas would have. Where sites shorten the run, each step
 * counts for more, or the warm-up could last through all of it. */
uint64_t sy_warm_step(const struct sy_warmup *warmup)
{
    uint64_t step = DL_MAX(sy_claims_job_step(warmup->claims), warmup->synced_steps),
             due = dl_warmup_share(warmup->run_steps);
    bool is_shortened = sync_of(warmup)->warmup.steps == DL_WARMUP_BY_LENGTH && warmup->plan.count > 0 && due > 0 &&
                        due < warmup->plan.stages[0].end && sy_links_span_sites(warmup->links);
    return is_shortened ? (uint64_t)((double)step * (double)warmup->plan.stages[0].end / (double)due) : step;
}

/* The interval after the warm-up. The tuner lengthens it again where links, syncers or snapshots cannot keep up.
 * Many learners gain a little loss from a shorter one, so it is taken only where it is free. */
static uint32_t full_interval(const struct sy_warmup *warmup)
{
    uint32_t usual = dl_sync_interval_in_run(sync_of(warmup), 1, warmup->run_steps);
    uint32_t best =
        dl_sync_interval_in_run(sync_of(warmup), sy_links_learners_at_pace(warmup->links), warmup->run_steps);
    return warmup->links->is_billed
               ? usual
               : DL_MAX(best, (uint32_t)fmin(ceil(sy_tune_free_interval(&warmup->links->work)), usual));
}

static uint32_t stage_interval(const struct sy_warmup *warmup)
{
    const struct dl_warmup *plan = &warmup->plan;
    uint32_t stage = 0;
    while (stage + 1 < plan->count && sy_warm_step(warmup) >= plan->stages[stage].end) {
        stage++;
    }
    return DL_MIN(plan->stages[stage].interval, full_interval(warmup));
}

bool sy_warm_blocks(const struct sy_warmup *warmup)
{
    return !warmup->is_over && !warmup->links->tuning.overlaps_warmup;
}

uint32_t sy_warm_interval(const struct sy_warmup *warmup)
{
    return warmup->interval > 0 ? warmup->interval : stage_interval(warmup);
}

uint32_t sy_warm_target(const struct sy_warmup *warmup)
{
    return warmup->is_over          ? full_interval(warmup)
           : sy_warm_blocks(warmup) ? sy_warm_interval(warmup)
                                    : stage_interval(warmup);
}

/* NULL: warm-up goes on. Rounds count as well as steps, because new learners start at step 0 after a restart. */
static const char *reason_to_end(const struct sy_warmup *warmup)
{
    uint64_t least = UINT64_MAX;
    for (uint32_t i = 0; i < warmup->shard->fragment_count; i++) {
        least = DL_MIN(least, warmup->shard->fragments[i].version);
    }
    if (least == 0) {
        return NULL;
    }
    least = sy_version_without_gaps(least, warmup->rounds->merged / DL_MAX(warmup->shard->fragment_count, 1u));
    return sy_warm_step(warmup) >= dl_warmup_end(&warmup->plan) ? "its steps are done"
           : least > dl_warmup_syncs(&warmup->plan)             ? "its rounds are done"
           : warmup->costs_too_much                             ? "syncs of all fragments cost too much time here"
                                                                : NULL;
}

/* If learners wait for the next pull, there is one more sync, which lets them go. */
void sy_warm_check_end(struct sy_warmup *warmup)
{
    const char *why = warmup->is_over || (warmup->binds && sy_warm_blocks(warmup)) ? NULL : reason_to_end(warmup);
    if (why != NULL) {
        warmup->is_over = true;
        sy_pace_restart(warmup->pace);
        sy_queue_note(warmup->shard->queue, false, "warm-up is over step=%llu why=\"%s\"",
                      (unsigned long long)sy_warm_step(warmup), why);
    }
}

/* --- what a sync costs --- */

/* The steps between two syncs of `cost` seconds at which waiting takes the share that the job allows. */
static double steps_for(const struct sy_warmup *warmup, double cost)
{
    double share = sync_of(warmup)->warmup.wait_share, step = sy_typical_step_seconds(warmup->reports);
    return step > 0 && cost > 0 ? cost * (1 - share) / (share * step) : 0;
}

/* A median, because on a busy machine some syncs are slow by chance. The first ones also pay for compilation and
 * allocation, so the cheapest stands for them. 0 before the first sync. */
static double typical_cost(const struct sy_warmup *warmup)
{
    double costs[SY_WARM_COSTS];
    memcpy(costs, warmup->costs, sizeof costs);
    return warmup->cost_count >= SY_WARM_COSTS ? sy_median(costs, SY_WARM_COSTS)
           : warmup->cost_count > 0            ? sy_select(costs, (uint32_t)warmup->cost_count, 0)
                                               : 0;
}

static uint32_t affordable_interval(const struct sy_warmup *warmup)
{
    return (uint32_t)fmin(fmax(ceil(steps_for(warmup, typical_cost(warmup))), 1), sync_of(warmup)->interval);
}

/* Older learners lose the steps that overlap an exchange, so with one of them the cost is no reason to overlap. */
double sy_warm_sync_seconds(const struct sy_warmup *warmup)
{
    bool is_known = !warmup->is_over && warmup->cost_count >= (sy_warm_blocks(warmup) ? COSTS_MIN : 1);
    bool all_adaptive = sy_roster_adaptive(warmup->roster) >= sy_roster_training(warmup->roster);
    return is_known && all_adaptive ? typical_cost(warmup) : 0;
}

struct sy_wait_share sy_warm_wait_share(const struct sy_warmup *warmup, uint32_t m)
{
    const struct sy_warm_member *member = &warmup->members[m];
    struct sy_wait_share share = {.applies = !warmup->is_over && member->steps > 0 && member->wait_seconds >= 0,
                                  .interval = sy_warm_blocks(warmup) ? sy_warm_interval(warmup) : 0};
    if (share.applies && sy_warm_blocks(warmup)) {
        /* The wait is that of the last sync. If syncs stay that costly, the interval will follow. */
        double last = warmup->costs[(warmup->cost_count + SY_WARM_COSTS - 1) % SY_WARM_COSTS];
        double foreseen = fmin(steps_for(warmup, last), sync_of(warmup)->interval);
        share.step_seconds = member->wait_seconds / fmax(DL_MAX(member->steps, affordable_interval(warmup)), foreseen);
    }
    return share;
}

/* The last sync's cost is what the learner that came last still had to wait. The others also waited for that learner,
 * which does not depend on how often they sync. Its snapshots come before its wait, but cost it time all the same. */
static void take_cost(struct sy_warmup *warmup)
{
    uint64_t least_ns = UINT64_MAX;
    bool in_vain = false; /* Somebody was waited for and did not come, which says nothing about merges. */
    for (uint32_t m = 0; m < warmup->roster->end; m++) {
        struct sy_warm_member *member = &warmup->members[m];
        const struct sy_report *report = &warmup->reports->members[m];
        bool trains = sy_is_training(&warmup->roster->members[m]), took_part = member->steps > 0 && !member->missed;
        if (trains && took_part && member->waited_known) {
            uint64_t waited_ns = report->waited_ns - member->waited_ns;
            double stall = sy_link_stall_seconds(&warmup->links->members[m].measured, warmup->shard->fragment_count);
            least_ns = DL_MIN(least_ns, DL_MAX(waited_ns, (uint64_t)sy_ns(stall)));
            member->wait_seconds = (double)waited_ns / SY_NS;
        }
        in_vain = in_vain || (took_part && report->boundary_ns < warmup->opened_ns);
        member->waited_ns = report->waited_ns;
        member->waited_known = trains;
    }
    if (least_ns != UINT64_MAX && !in_vain) {
        warmup->costs[warmup->cost_count++ % SY_WARM_COSTS] = sy_seconds((int64_t)least_ns);
        sy_links_invalidate(warmup->links);
    }
}

/* Whether each of the last syncs cost more than its share of even sync.interval steps. */
static bool costs_too_much(const struct sy_warmup *warmup)
{
    bool all = warmup->cost_count >= SY_WARM_COSTS;
    for (uint32_t i = 0; i < SY_WARM_COSTS && all; i++) {
        all = steps_for(warmup, warmup->costs[i]) > sync_of(warmup)->interval;
    }
    return all;
}

/* --- who is waited for --- */

int64_t sy_warm_stall_ns(const struct sy_warmup *warmup)
{
    double step = sy_typical_step_seconds(warmup->reports);
    return sy_ns(step <= 0 ? STALL_UNKNOWN_SECONDS : fmax(STALL_STEPS * step, STALL_MIN_SECONDS));
}

static int64_t running_since(const struct sy_warmup *warmup, uint32_t m)
{
    return DL_MAX(warmup->reports->members[m].moved_ns, warmup->released_ns);
}

int64_t sy_warm_deadline(const struct sy_warmup *warmup)
{
    int64_t deadline_ns = INT64_MAX;
    if (!sy_warm_blocks(warmup) || warmup->shard->phase != SY_WARMUP) {
        return deadline_ns;
    }
    int64_t stall_ns = sy_warm_stall_ns(warmup);
    for (uint32_t m = 0; m < warmup->roster->end; m++) {
        if (sy_is_training(&warmup->roster->members[m])) {
            sy_consider(warmup->shard, &deadline_ns, running_since(warmup, m) + stall_ns);
        }
    }
    return deadline_ns;
}

/* The steps that a learner takes while one of median speed takes `interval`; 0: none end at about the same time. */
static uint32_t steps_of(const struct sy_warmup *warmup, uint32_t m, uint32_t interval, double median_seconds)
{
    const struct sy_report *report = &warmup->reports->members[m];
    if (!sy_is_training(&warmup->roster->members[m]) || warmup->links->members[m].plan.overlaps_warmup) {
        return 0;
    }
    if (median_seconds <= 0 || report->speed_steps < SY_SPEED_STEPS_MIN) {
        return interval;
    }
    double own = interval * median_seconds / report->speed_seconds;
    if (fabs(own - interval) <= FITS_WITHIN * interval) {
        return interval; /* Estimates vary, so a learner about as fast as the others does as they do. */
    }
    double steps = nearbyint(own);
    return fabs(steps - own) <= FITS_WITHIN * own ? (uint32_t)steps : 0;
}

/* The first interval from `least` on at which the steps of a quorum fit, or else those of the most learners. */
static uint32_t interval_that_fits(const struct sy_warmup *warmup, uint32_t least, double median_seconds)
{
    uint32_t most = DL_MIN(sync_of(warmup)->interval, 8 * least), best = least, best_count = 0;
    uint32_t enough = dl_count_resolve(sync_of(warmup)->warmup.quorum, sy_roster_training(warmup->roster));
    for (uint32_t interval = least; interval <= most && best_count < enough; interval++) {
        uint32_t count = 0;
        for (uint32_t m = 0; m < warmup->roster->end; m++) {
            count += steps_of(warmup, m, interval, median_seconds) > 0;
        }
        best = count > best_count ? interval : best;
        best_count = DL_MAX(count, best_count);
    }
    return best;
}

uint32_t sy_warm_due(const struct sy_warmup *warmup)
{
    uint32_t awaited = 0; /* Learners whose steps fit, and that are not stalled. */
    uint32_t arrived = 0; /* Those of them that have done their steps. */
    uint32_t able = 0;    /* All that have something to push, of whatever speed. */
    int64_t stall_ns = sy_warm_stall_ns(warmup);
    /* WELCOME gives the interval before the first sync. A later joiner runs on its own until the next sync. */
    uint32_t first = warmup->opened_ns == 0 ? sy_warm_interval(warmup) : 0;
    for (uint32_t m = 0; m < warmup->roster->end; m++) {
        if (!sy_is_training(&warmup->roster->members[m])) {
            continue;
        }
        const struct sy_credit *credit = &warmup->pace->members[m];
        uint32_t steps = DL_MAX(warmup->members[m].steps, first);
        /* A learner that has done twice its steps has given up waiting. Before the first sync, older learners that gave
         * the initial weights do not wait at all. */
        int64_t enough = warmup->opened_ns == 0 ? steps : 2 * (int64_t)steps;
        bool is_here = credit->awaits_pull || credit->steps >= DL_MAX(enough, 1);
        bool is_stalled = warmup->shard->now_ns - running_since(warmup, m) >= stall_ns ||
                          warmup->reports->members[m].boundary_ns < warmup->opened_ns;
        able += is_here;
        arrived += is_here && steps > 0;
        awaited += steps > 0 && (is_here || !is_stalled);
    }
    uint32_t need = dl_count_resolve(sync_of(warmup)->warmup.quorum, awaited), quorum = warmup->roster->quorum;
    return arrived < DL_MIN(need, awaited) || able < quorum ? 0 : DL_MAX(need, quorum);
}

/* A push on its way will be here soon, unless its link is slow. */
bool sy_warm_awaits(const struct sy_warmup *warmup, uint32_t local, uint32_t m)
{
    const struct sy_warm_member *member = &warmup->members[m];
    return warmup->rounds->at[local].answers[m].state == SY_ANSWER_ANNOUNCED
               ? !warmup->links->members[m].plan.overlaps_warmup
               : member->steps > 0 && !member->missed;
}

/* --- syncs --- */

/* The interval is the stage's, or a longer one where syncs cost much or the learners' speeds do not fit a shorter one.
 * The first costs say little, so the interval at most doubles with each. */
void sy_warm_prepare(struct sy_warmup *warmup)
{
    warmup->synced_steps += warmup->interval;
    sy_warm_measure(warmup);
    take_cost(warmup);
    warmup->costs_too_much = warmup->costs_too_much || costs_too_much(warmup);
    warmup->binds = false;
    double median = sy_typical_speed_seconds(warmup->reports);
    uint32_t by_cost = DL_MIN(affordable_interval(warmup), 1u << DL_MIN(warmup->cost_count, UINT64_C(30)));
    warmup->interval = interval_that_fits(warmup, DL_MAX(stage_interval(warmup), by_cost), median);
    for (uint32_t m = 0; m < warmup->roster->end; m++) {
        warmup->members[m].missed = warmup->reports->members[m].boundary_ns < warmup->opened_ns;
        warmup->members[m].steps = steps_of(warmup, m, warmup->interval, median);
        sy_pace_clear(warmup->pace, m);
    }
}

void sy_warm_opened(struct sy_warmup *warmup)
{
    warmup->opened_ns = warmup->shard->now_ns;
}

void sy_warm_released(struct sy_warmup *warmup)
{
    warmup->released_ns = warmup->shard->now_ns;
}

/* The last sync lets the learners go. A wait lasts as long as a whole ordinary round may take. */
struct sy_limits sy_warm_limits(struct sy_warmup *warmup, uint32_t m)
{
    const struct sy_round_means *means = &warmup->rounds->means;
    uint32_t interval = sy_warm_interval(warmup), steps = m == SY_NO_MEMBER ? interval : warmup->members[m].steps;
    if (m != SY_NO_MEMBER && steps == 0) {
        return SY_NO_LIMITS;
    }
    bool is_last = sy_warm_step(warmup) + interval >= dl_warmup_end(&warmup->plan) || reason_to_end(warmup) != NULL;
    warmup->binds = warmup->binds || !is_last;
    double sync_seconds = fmax(means->store, 0) + fmax(means->spread, 0) + fmax(means->transfer, 0);
    double wait = fmin(2 * sy_seconds(sy_warm_stall_ns(warmup)) + 2 * sync_seconds, sync_of(warmup)->timeout_seconds);
    return (struct sy_limits){is_last ? DL_UNBOUNDED : steps, 0, (uint32_t)ceil(wait * 1000)};
}
