/* sy_core, interval warm-up: all fragments together every warmup.interval steps, then every 2, 4 and 8 times as many,
 * until the steps of warm-up are done (dl_warmup_plan).
 *
 * Learners stand at their boundaries meanwhile, for the next pull and for the update, so that they have something in
 * common. What that costs is kept small in three ways:
 *   - Nobody waits for somebody who waits: a learner says when it stands until a PULL comes, and has then come as far
 *     as it will, whatever the syncer makes of its steps.
 *   - Nobody waits for a slow learner. Each takes as many steps between two syncs as fit into the time that the
 *     interval takes at the median's speed. One whose steps do not fit runs on its own, as after the warm-up: what it
 *     has is merged when it comes.
 *   - Where a sync costs much beside a step, there are fewer of them: see sy_warm_interval.
 *   - Nobody waits on a slow link. If such a link sets the pace, or if waiting affords few syncs (tuner.h), the stages
 *     only shorten the interval of ordinary rounds.
 * A learner that has not reported for the stall bound is not waited for either, and a round that is open for longer
 * than that closes on the plain quorum. */
#include <math.h>

#include "common/mem.h"
#include "syncer/core/state.h"

#define FITS_WITHIN 0.1 /* Steps fit when they end so near to the others', as a share of the time between two syncs. */
#define STALL_STEPS 4.0 /* The stall bound in the median's steps: each ends with a report ... */
#define STALL_MIN_SECONDS 0.05    /* ... and its least. */
#define STALL_UNKNOWN_SECONDS 2.0 /* Until somebody has reported a step. */
#define COSTS_MIN 3               /* Syncs that are measured before the tuner may end the waiting. */

/* Over when the furthest learner has done these steps, or when there have been as many rounds as that takes. The
 * rounds are what a restart leaves: then learners start at step 0, and do not warm up again. */
bool sy_is_warming(const struct sy_core *core)
{
    return !core->warm_done;
}

static uint32_t stage_interval(const struct sy_core *core)
{
    const struct dl_warmup *plan = &core->warmup;
    uint32_t stage = 0;
    while (stage + 1 < plan->count && core->step >= plan->stages[stage].end) {
        stage++;
    }
    return plan->stages[stage].interval;
}

bool sy_warm_blocks(const struct sy_core *core)
{
    return sy_is_warming(core) && !core->tuning.overlaps_warmup;
}

uint32_t sy_warm_target(const struct sy_core *core)
{
    return sy_warm_blocks(core) ? sy_warm_interval(core) : stage_interval(core);
}

/* Why warm-up has nothing more to do, or NULL. */
static const char *is_over(const struct sy_core *core)
{
    uint64_t least = UINT64_MAX;
    for (uint32_t i = 0; i < core->fragments; i++) {
        least = DL_MIN(least, core->rounds[i].version);
    }
    if (least == 0) {
        return NULL;
    }
    return core->step >= dl_warmup_end(&core->warmup) ? "its steps are done"
           : least > dl_warmup_syncs(&core->warmup)   ? "its rounds are done"
           : core->warm_costs_too_much                ? "syncs of all fragments cost too much time here"
                                                      : NULL;
}

/* Ends it, unless learners have been told to stand until the next PULL: then there is one more opening,
 * which lets them go. */
void sy_warm_look(struct sy_core *core)
{
    const char *why = core->warm_done || (core->warm_binds && sy_warm_blocks(core)) ? NULL : is_over(core);
    if (why != NULL) {
        core->warm_done = true;
        core->pace_index = 0;
        sy_queue_note(core, false, "warm-up is over step=%llu why=\"%s\"", (unsigned long long)core->step, why);
    }
}

/* --- what a sync costs -------------------------------------------------------------------------------------------- */

/* Steps between two syncs of `cost` seconds each, of which waiting is no larger a share than the job allows. */
static double steps_for(struct sy_core *core, double cost)
{
    double share = core->spec->sync.warmup.wait_share, step = sy_step_seconds(core, true);
    return step > 0 && cost > 0 ? cost * (1 - share) / (share * step) : 0;
}

/* The median of the last few: on a busy machine some syncs are slow by chance, and merges that are cheap are not to
 * become rare for that. It is 0 before the first sync. */
static double median_cost(const struct sy_core *core)
{
    uint32_t count = (uint32_t)DL_MIN(core->warm_costs_made, (uint64_t)SY_WARM_COSTS);
    if (count == 0) {
        return 0;
    }
    double sorted[SY_WARM_COSTS];
    for (uint32_t i = 0; i < count; i++) {
        sorted[i] = core->warm_costs[i];
    }
    (void)sy_median(sorted, count, true); /* Sorts them. */
    return sorted[(count - 1) / 2];
}

/* The least interval at which syncs take no more than their share. */
static uint32_t interval_that_pays(struct sy_core *core)
{
    return (uint32_t)fmin(fmax(ceil(steps_for(core, median_cost(core))), 1), core->spec->sync.interval);
}

/* Older learners lose the steps that overlap an exchange, so with one of them the cost is no reason to overlap. */
double sy_warm_sync_seconds(const struct sy_core *core)
{
    bool is_known = sy_is_warming(core) && core->warm_costs_made >= (sy_warm_blocks(core) ? COSTS_MIN : 1);
    return is_known && sy_members_adaptive(core) >= sy_members_training(core) ? median_cost(core) : 0;
}

/* The first costs say less, so the interval at most doubles with each. */
static uint32_t interval_by_cost(struct sy_core *core)
{
    uint64_t made = DL_MIN(core->warm_costs_made, UINT64_C(30));
    return DL_MIN(interval_that_pays(core), 1u << made);
}

double sy_warm_wait(struct sy_core *core, const struct sy_member *member)
{
    if (!sy_warm_blocks(core)) {
        return 0;
    }
    /* The wait is that of the last sync. If syncs stay that costly, the interval will follow. */
    double last = core->warm_costs[(core->warm_costs_made + SY_WARM_COSTS - 1) % SY_WARM_COSTS];
    double foreseen = fmin(steps_for(core, last), core->spec->sync.interval);
    return member->warm_wait / fmax(DL_MAX(member->warm_steps, interval_that_pays(core)), foreseen);
}

/* Takes what the last sync has cost: what the learner that came last has waited all the same. The others waited for it,
 * too, and that does not depend on how often they are merged. */
static void take_cost(struct sy_core *core)
{
    uint64_t least_ns = UINT64_MAX;
    bool in_vain = false; /* Somebody was waited for that did not come: that says nothing of merges. */
    for (uint32_t m = 0; m < core->slots; m++) {
        struct sy_member *member = &core->members[m];
        bool took_part = member->warm_steps > 0 && !member->missed_warmup;
        if (sy_is_training(member) && took_part && member->warm_waited_known) {
            uint64_t waited_ns = member->waited_ns - member->warm_waited_ns;
            least_ns = DL_MIN(least_ns, waited_ns);
            member->warm_wait = (double)waited_ns / SY_NS;
        }
        in_vain = in_vain || (took_part && member->meta_ns < core->warm_opened_ns);
        member->warm_waited_ns = member->waited_ns;
        member->warm_waited_known = sy_is_training(member);
    }
    if (least_ns != UINT64_MAX && !in_vain) {
        core->warm_costs[core->warm_costs_made++ % SY_WARM_COSTS] = sy_seconds((int64_t)least_ns);
        core->retune_ns = 0;
    }
}

/* Whether each of the last syncs has cost more than its share of even sync.interval steps: then every fragment is
 * better merged by itself, while the learners train on. */
static bool costs_too_much(struct sy_core *core)
{
    bool all = core->warm_costs_made >= SY_WARM_COSTS;
    for (uint32_t i = 0; i < SY_WARM_COSTS && all; i++) {
        all = steps_for(core, core->warm_costs[i]) > core->spec->sync.interval;
    }
    return all;
}

/* --- who is waited for -------------------------------------------------------------------------------------------- */

int64_t sy_warm_stall_ns(struct sy_core *core)
{
    double step = sy_step_seconds(core, true);
    return sy_ns(step <= 0 ? STALL_UNKNOWN_SECONDS : fmax(STALL_STEPS * step, STALL_MIN_SECONDS));
}

/* Since when a learner that has not come far enough has been running: its last step, or the last update that let it. */
static int64_t running_since(const struct sy_core *core, const struct sy_member *member)
{
    return DL_MAX(member->moved_ns, core->warm_released_ns);
}

/* The steps that a learner takes while one of the median's speed takes `interval`; 0: none that end at
 * about the same time. */
static uint32_t steps_of(const struct sy_member *member, uint32_t interval, double median_seconds)
{
    if (member->plan.overlaps_warmup) {
        return 0;
    }
    if (median_seconds <= 0 || member->speed_steps < SY_SPEED_STEPS_MIN) {
        return interval;
    }
    double own = interval * median_seconds / member->speed_seconds;
    if (fabs(own - interval) <= FITS_WITHIN * interval) {
        return interval; /* Estimates vary; who is as fast as the others does as they do. */
    }
    double steps = nearbyint(own);
    return fabs(steps - own) <= FITS_WITHIN * own ? (uint32_t)steps : 0;
}

/* The first interval from `least` on at which the steps of a quorum fit, or of the most learners. */
static uint32_t interval_that_fits(const struct sy_core *core, uint32_t least, double median_seconds)
{
    uint32_t most = DL_MIN(core->spec->sync.interval, 8 * least), best = least, best_count = 0;
    uint32_t enough = dl_count_resolve(core->spec->sync.warmup.quorum, sy_members_training(core));
    for (uint32_t interval = least; interval <= most && best_count < enough; interval++) {
        uint32_t count = 0;
        for (uint32_t m = 0; m < core->slots; m++) {
            const struct sy_member *member = &core->members[m];
            count += sy_is_training(member) && steps_of(member, interval, median_seconds) > 0 ? 1 : 0;
        }
        best = count > best_count ? interval : best;
        best_count = DL_MAX(count, best_count);
    }
    return best;
}

uint32_t sy_warm_interval(const struct sy_core *core)
{
    return core->warm_interval > 0 ? core->warm_interval : stage_interval(core);
}

struct pace {
    uint32_t awaited; /* Learners whose steps fit, and that are not lost for the moment; */
    uint32_t arrived; /* those of them that have done their steps; */
    uint32_t able;    /* and all that have something to give, of whatever speed. */
};

static struct pace look_at_pace(struct sy_core *core)
{
    struct pace pace = {0};
    int64_t stall_ns = sy_warm_stall_ns(core);
    /* Before the first opening everybody has been told the interval by WELCOME. Who joins later runs on its
     * own until the next. */
    uint32_t first = core->warm_opened_ns == 0 ? sy_warm_interval(core) : 0;
    for (uint32_t m = 0; m < core->slots; m++) {
        const struct sy_member *member = &core->members[m];
        if (!sy_is_training(member)) {
            continue;
        }
        uint32_t steps = DL_MAX(member->warm_steps, first);
        /* One that has done twice its steps has waited long enough, and runs on. Before the first opening the one that
         * gave the first state may run on, too: older learners do. */
        int64_t enough = core->warm_opened_ns == 0 ? steps : 2 * (int64_t)steps;
        bool here = member->awaits_pull || member->credit >= DL_MAX(enough, 1);
        bool lost = core->now_ns - running_since(core, member) >= stall_ns || member->meta_ns < core->warm_opened_ns;
        pace.able += here ? 1 : 0;
        pace.arrived += here && steps > 0 ? 1 : 0;
        pace.awaited += steps > 0 && (here || !lost) ? 1 : 0;
    }
    return pace;
}

/* Whether a round still waits for somebody that its window is for. */
bool sy_warm_awaits(struct sy_core *core, uint32_t local)
{
    for (uint32_t m = 0; m < core->slots; m++) {
        const struct sy_member *member = &core->members[m];
        enum sy_part_state state = member->parts[local].state;
        /* A push on its way will be here soon, unless its link is slow. */
        if ((state == SY_PART_ANNOUNCED && !member->plan.overlaps_warmup) ||
            (state == SY_PART_ASKED && member->warm_steps > 0 && !member->missed_warmup)) {
            return true;
        }
    }
    return false;
}

/* --- rounds ------------------------------------------------------------------------------------------------------- */

/* Settles what the pulls of the next rounds say to each learner: the interval is the stage's, or a longer one where
 * syncs cost much, or where learners' speeds do not go together at a shorter one. */
static void promise(struct sy_core *core)
{
    double median = sy_speed_seconds(core);
    uint32_t interval = interval_that_fits(core, DL_MAX(stage_interval(core), interval_by_cost(core)), median);
    core->warm_interval = interval;
    for (uint32_t m = 0; m < core->slots; m++) {
        struct sy_member *member = &core->members[m];
        member->credit = 0;
        member->missed_warmup = member->meta_ns < core->warm_opened_ns;
        member->warm_steps = sy_is_training(member) ? steps_of(member, interval, median) : 0;
        member->awaits_pull = false;
    }
}

void sy_warm_run(struct sy_core *core)
{
    sy_warm_look(core);
    if (!sy_warm_blocks(core)) {
        sy_warm_measure(core);
        return;
    }
    struct pace pace = look_at_pace(core);
    uint32_t need = dl_count_resolve(core->spec->sync.warmup.quorum, pace.awaited);
    /* Never below K: that is the least the user wants merged. */
    if (pace.arrived < DL_MIN(need, pace.awaited) || pace.able < core->quorum) {
        return;
    }
    bool any = false;
    for (uint32_t i = 0; i < core->fragments && !any; i++) {
        any = sy_round_is_ready(core, i, core->quorum);
    }
    if (!any) {
        return;
    }
    sy_warm_measure(core);
    take_cost(core);
    core->warm_costs_too_much = core->warm_costs_too_much || costs_too_much(core);
    core->warm_binds = false;
    promise(core);
    for (uint32_t i = 0; i < core->fragments; i++) {
        if (sy_round_is_ready(core, i, core->quorum)) {
            sy_round_open(core, i, DL_MAX(need, core->quorum));
        }
    }
    core->warm_opened_ns = core->now_ns;
}

/* The last rounds of warm-up let learners go. A wait lasts as long as an ordinary round may take, all in. */
struct sy_limits sy_warm_limits(struct sy_core *core, const struct sy_member *member)
{
    const struct dl_sync_spec *sync = &core->spec->sync;
    uint32_t interval = sy_warm_interval(core);
    if (member != NULL && member->warm_steps == 0) {
        return (struct sy_limits){DL_UNBOUNDED, DL_UNBOUNDED, 0};
    }
    bool last = core->step + interval >= dl_warmup_end(&core->warmup) || is_over(core) != NULL;
    core->warm_binds = core->warm_binds || !last;
    double sync_seconds = fmax(core->store_mean, 0) + fmax(core->spread_mean, 0) + fmax(core->transfer_mean, 0);
    double wait = 2 * sy_seconds(sy_warm_stall_ns(core)) + 2 * sync_seconds;
    wait = fmin(wait, sync->timeout_seconds);
    return (struct sy_limits){last             ? DL_UNBOUNDED
                              : member != NULL ? member->warm_steps
                                               : interval,
                              0, (uint32_t)ceil(wait * 1000)};
}

int64_t sy_warm_deadline(const struct sy_core *core)
{
    int64_t deadline_ns = INT64_MAX;
    if (!sy_warm_blocks(core) || core->phase != SY_WARMUP) {
        return deadline_ns;
    }
    /* Reads only; the estimate needs the scratch array. */
    int64_t stall_ns = sy_warm_stall_ns((struct sy_core *)core);
    for (uint32_t m = 0; m < core->slots; m++) {
        const struct sy_member *member = &core->members[m];
        if (sy_is_training(member)) {
            sy_consider(core, &deadline_ns, running_since(core, member) + stall_ns);
        }
    }
    return deadline_ns;
}
