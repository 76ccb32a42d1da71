/* sy_core, what learners report at their step boundaries: how fast they are, and how far they have come. All counters
 * of an incarnation only grow, and only their growth is added up, so that a repeat or a reconnect counts nothing twice.
 */
#include <assert.h>
#include <math.h>

#include "common/mem.h"
#include "syncer/core/state.h"

#define RATE_WINDOW_SECONDS 5.0 /* Tokens a second are measured over at least so long, */
#define RATE_WINDOW_STEPS 8     /* or so many steps, or from one sync of warm-up to the next, and at most twice that. */
#define RATE_SETTLED_STEPS 2    /* A process's first steps say little: caches fill, and others join and load data. */
#define RATE_STILL_STEPS 4      /* A step may take so many times as long as others before the rate falls. */

static uint32_t gather_step_seconds(struct sy_core *core)
{
    uint32_t count = 0;
    for (uint32_t m = 0; m < core->slots; m++) {
        const struct sy_member *member = &core->members[m];
        if (sy_is_training(member) && member->step_seconds > 0) {
            core->scratch[count++] = member->step_seconds;
        }
    }
    return count;
}

double sy_step_seconds(struct sy_core *core, bool lower)
{
    return sy_median(core->scratch, gather_step_seconds(core), lower);
}

double sy_speed_seconds(struct sy_core *core)
{
    uint32_t count = 0;
    for (uint32_t m = 0; m < core->slots; m++) {
        const struct sy_member *member = &core->members[m];
        if (sy_is_training(member) && member->speed_steps >= SY_SPEED_STEPS_MIN) {
            core->scratch[count++] = member->speed_seconds;
        }
    }
    return sy_median(core->scratch, count, true);
}

double sy_usual_loss(const struct sy_core *core)
{
    uint32_t count = 0;
    for (uint32_t m = 0; m < core->slots; m++) {
        const struct sy_member *member = &core->members[m];
        if (sy_is_training(member) && isfinite(member->loss)) {
            core->scratch[count++] = (double)member->loss;
        }
    }
    return count == 0 ? NAN : sy_median(core->scratch, count, true);
}

double sy_pace_step_seconds(struct sy_core *core)
{
    double usual = sy_step_seconds(core, true);
    uint32_t count = 0;
    for (uint32_t m = 0; m < core->slots; m++) {
        const struct sy_member *member = &core->members[m];
        if (sy_is_training(member) && member->step_seconds > 0) {
            /* Whoever says that its steps take less must not make most others slow. */
            core->scratch[count++] = fmax(member->step_seconds, usual);
        }
    }
    (void)sy_median(core->scratch, count, true); /* Sorts them. */
    return count == 0 ? 0 : core->scratch[DL_MIN(core->quorum, count) - 1];
}

/* What a learner says that it computed and waited, it did since its last report. That time is counted beside it, so
 * that both are of the same time whenever reports come. One report may be late and the next in time: together they
 * cover no less than what they say, and no more than the time that has passed. */
static uint64_t take_reported(const struct sy_core *core, struct sy_member *member, uint64_t said_ns)
{
    int64_t before_ns = member->reported_ns;
    if (before_ns < 0) {
        member->reported_ns = core->now_ns;
        return said_ns;
    }
    int64_t said = (int64_t)DL_MIN(said_ns, (uint64_t)(INT64_MAX - before_ns)); /* It may say anything. */
    member->reported_ns = DL_MAX(core->now_ns, before_ns + said);
    return (uint64_t)(member->reported_ns - before_ns);
}

uint64_t sy_possible_ns(const struct sy_core *core, const struct sy_member *member)
{
    return (uint64_t)(core->now_ns - member->joined_ns + sy_ns(core->spec->sync.timeout_seconds));
}

/* The share of what a learner says of its time that can be true. */
static double possible_share(const struct sy_core *core, struct sy_member *member, uint64_t said_ns)
{
    uint64_t most = sy_possible_ns(core, member);
    uint64_t taken = DL_MIN(said_ns, most - DL_MIN(most, member->said_ns));
    member->said_ns += taken;
    return said_ns == taken ? 1 : (double)taken / (double)said_ns;
}

static void take_busy(struct sy_core *core, struct sy_member *member, const struct dl_wire_meta *meta)
{
    uint64_t busy_ns = DL_MAX(member->busy_ns, meta->busy_ns), waited_ns = DL_MAX(member->waited_ns, meta->waited_ns);
    /* A wait is in `waited_ns` when it has ended, and in `waited_pull_ns` while it lasts. */
    uint64_t waited_pull_ns =
        waited_ns > member->waited_ns ? DL_MAX(member->waited_pull_ns, meta->waited_pull_ns) : member->waited_pull_ns;
    if (member->busy_known) {
        uint64_t busy = busy_ns - member->busy_ns, waited = waited_ns - member->waited_ns;
        double share = possible_share(core, member, busy + waited);
        busy = share < 1 ? (uint64_t)(share * (double)busy) : busy;
        waited = share < 1 ? (uint64_t)(share * (double)waited) : waited;
        core->busy_ns += busy;
        core->waited_ns += waited;
        core->waited_pull_ns += DL_MIN(waited_pull_ns - member->waited_pull_ns, waited);
        core->reported_ns += take_reported(core, member, busy + waited);
    } else {
        member->reported_ns = core->now_ns;
    }
    member->busy_known = true;
    member->busy_ns = busy_ns;
    member->waited_ns = waited_ns;
    member->waited_pull_ns = waited_pull_ns;
}

static struct sy_rate_mark mark_rate(const struct sy_core *core, const struct dl_wire_meta *meta)
{
    return (struct sy_rate_mark){
        .tokens = meta->tokens, .step = meta->step, .waited_ns = meta->waited_ns, .at_ns = core->now_ns};
}

/* The time that its steps since `from` take. In warm-up a learner waits once for several steps: a few steps with such
 * a wait among them, or none, say little of the rest. So each step bears its share of such a wait instead. */
static double steps_seconds(struct sy_core *core, const struct sy_member *member, const struct sy_rate_mark *from,
                            const struct dl_wire_meta *meta)
{
    double seconds = sy_seconds(core->now_ns - from->at_ns);
    if (!sy_is_warming(core) || member->warm_steps == 0 || member->warm_wait < 0 || meta->waited_ns < from->waited_ns) {
        return seconds;
    }
    double waited = fmin((double)(meta->waited_ns - from->waited_ns) / SY_NS, seconds);
    return seconds - waited + (double)(meta->step - from->step) * sy_warm_wait(core, member);
}

/* Measured from one end of a step to another, so that steps of any length and the waits between them count as they are.
 * The window begins at the older of two marks; the newer one takes its place when it is old enough. */
static void take_token_rate(struct sy_core *core, struct sy_member *member, const struct dl_wire_meta *meta)
{
    double seconds = steps_seconds(core, member, &member->rate_from, meta);
    if (member->rate_from.at_ns < 0 || meta->tokens < member->rate_from.tokens) {
        uint64_t before = member->claimed_tokens, trained = meta->tokens > before ? meta->tokens - before : 0;
        double each = (double)trained / (double)(meta->step - member->step);
        member->tokens_per_second = member->step_seconds > 0 ? each / member->step_seconds : 0;
        member->rate_from = member->rate_next = mark_rate(core, meta);
        member->rate_settled = false;
    } else if (seconds > 0) {
        member->tokens_per_second = (double)(meta->tokens - member->rate_from.tokens) / seconds;
        uint32_t steps = DL_MAX((uint32_t)RATE_WINDOW_STEPS, sy_warm_blocks(core) ? sy_warm_interval(core) : 0);
        bool is_old = sy_seconds(core->now_ns - member->rate_next.at_ns) >= RATE_WINDOW_SECONDS &&
                      meta->step - member->rate_next.step >= steps;
        if (!member->rate_settled && meta->step - member->rate_from.step >= RATE_SETTLED_STEPS) {
            member->rate_settled = true;
            member->rate_from = member->rate_next = mark_rate(core, meta);
        } else if (is_old) {
            member->rate_from = member->rate_next;
            member->rate_next = mark_rate(core, meta);
        }
    }
}

/* A learner that stands still shows before its step ends: as if it had made some steps by now, and no more. */
double sy_token_rate(const struct sy_core *core, const struct sy_member *member)
{
    double seconds = sy_seconds(core->now_ns - member->rate_from.at_ns);
    double most = (double)(member->claimed_tokens - member->rate_from.tokens + RATE_STILL_STEPS * member->step_tokens);
    bool is_measured = member->rate_from.at_ns >= 0 && member->claimed_tokens >= member->rate_from.tokens;
    return is_measured && seconds > 0 ? fmin(member->tokens_per_second, most / seconds) : member->tokens_per_second;
}

static void take_rates(struct sy_core *core, struct sy_member *member, const struct dl_wire_meta *meta)
{
    if (meta->step <= member->step) {
        return; /* An update was applied, or the learner waits: nothing was trained since the last step. */
    }
    if (meta->step_ns > 0) {
        double seconds = sy_seconds((int64_t)DL_MIN(meta->step_ns, (uint64_t)INT64_MAX));
        core->retune_ns = member->step_seconds > 0 ? core->retune_ns : 0;
        sy_mean_add(&member->step_seconds, seconds);
        member->speed_steps = DL_MIN(member->speed_steps + 1, SY_SPEED_STEPS);
        member->speed_seconds += (seconds - member->speed_seconds) / member->speed_steps;
    }
    take_token_rate(core, member, meta);
}

static void take_step(struct sy_core *core, struct sy_member *member, const struct dl_wire_meta *meta)
{
    if (meta->step <= member->step || meta->step > SY_STEPS_MAX) {
        return;
    }
    uint64_t before = member->claimed_tokens, trained = meta->tokens > before ? meta->tokens - before : 0;
    member->step_tokens = trained / (meta->step - member->step);
    uint64_t counted = sy_count_steps(core, member, meta->step);
    sy_pace_advance(member, counted);
    member->moved_ns = counted > 0 ? core->now_ns : member->moved_ns;
    member->step = meta->step;
    if (!core->stepped) {
        core->stepped = true;
        int64_t computed_ns = member->busy_known ? (int64_t)DL_MIN(meta->busy_ns, (uint64_t)core->now_ns) : 0;
        int64_t first_ns = DL_MAX(core->now_ns - computed_ns, core->started_ns);
        core->possible_ns += (uint64_t)(core->now_ns - first_ns) * DL_MAX(core->wanted, 1u);
    }
}

/* The first report that shows the newest version ends the time that an update takes to spread. Returns whether the
 * learner has a newer version than before. */
static bool take_fragments(struct sy_core *core, struct sy_member *member, const struct dl_wire_meta *meta)
{
    bool is_newer = false;
    /* Fragments that an adaptive learner leaves out have only advanced by its steps. */
    for (uint32_t i = 0; i < core->fragments && sy_is_adaptive(member) && meta->step > member->step; i++) {
        member->parts[i].steps = (uint32_t)DL_MIN(member->parts[i].steps + meta->step - member->step, UINT32_MAX);
    }
    for (uint32_t k = 0; k < meta->fragment_count; k++) {
        uint32_t i = sy_fragment_local(core, meta->fragments[k].fragment);
        if (i == UINT32_MAX) {
            continue;
        }
        struct sy_round *round = &core->rounds[i];
        member->parts[i].version = meta->fragments[k].version;
        member->parts[i].steps = meta->fragments[k].steps;
        sy_work_reported(&member->parts[i], meta->tokens, &meta->fragments[k]);
        uint64_t version = DL_MIN(meta->fragments[k].version, round->version);
        if (version > member->parts[i].newest) {
            is_newer = true;
            sy_core_on_progress(core, core->now_ns, (uint32_t)(member - core->members), meta->fragments[k].fragment);
        }
        member->parts[i].newest = DL_MAX(member->parts[i].newest, version);
        if (round->awaits_apply && meta->fragments[k].version == round->version) {
            round->awaits_apply = false;
            sy_mean_add(&core->spread_mean, sy_seconds(core->now_ns - round->committed_ns));
        }
    }
    return is_newer;
}

static bool holds_all(const struct sy_core *core, const struct sy_member *member)
{
    for (uint32_t i = 0; i < core->fragments; i++) {
        if (member->parts[i].version == 0) {
            return false;
        }
    }
    return true;
}

void sy_core_on_meta(struct sy_core *core, int64_t now_ns, uint32_t m, const struct dl_wire_meta *meta)
{
    sy_event(core, now_ns);
    assert(m < core->slots);
    struct sy_member *member = &core->members[m];
    if (!sy_is_learner(member)) {
        return;
    }
    member->heard_ns = member->meta_ns = core->now_ns;
    member->awaits_pull = meta->awaits_pull == 1;
    /* A report is no progress by itself: nobody waits for a learner that only talks. */
    if (take_fragments(core, member, meta) || member->awaits_pull) {
        member->moved_ns = core->now_ns;
    }
    bool has_trained = member->trained;
    member->trained = holds_all(core, member);
    if (member->trained && !has_trained) {
        sy_claims_train(core, member);
    }
    if (member->trained) {
        take_rates(core, member, meta);
        take_step(core, member, meta);
        take_busy(core, member, meta);
        sy_count_tokens(core, member, meta->tokens);
        if (isfinite(meta->loss)) {
            member->loss = meta->loss;
        }
        sy_rounds_ask(core, m);
    }
    sy_settle(core);
}
