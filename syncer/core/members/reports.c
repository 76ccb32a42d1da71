/* Takes in HELLO and META (reports.h). */
#include "syncer/core/members/reports.h"

#include <string.h>

#include "common/mem.h"

#define SPEED_STEPS 32u
#define FIRST_STEP_FACTOR 4     /* A first step that is longer than this many second ones included start-up work. */
#define RATE_WINDOW_SECONDS 5.0 /* The token rate is measured over at least this time */
#define RATE_WINDOW_STEPS 8u    /* and these steps, and over at most twice that. */
#define RATE_SETTLED_STEPS 2    /* A process's first steps say little: caches fill, and others join and load data. */
#define RATE_STILL_STEPS 4      /* A step may take this many times as long as others before the rate falls. */

void sy_reports_assign(struct sy_reports *reports, uint32_t m, uint64_t step)
{
    struct sy_report *report = &reports->members[m];
    struct sy_copy *copies = report->copies;
    memset(copies, 0, reports->shard->fragment_count * sizeof *copies);
    *report = (struct sy_report){.step = step,
                                 .loss = NAN,
                                 .step_seconds = -1,
                                 .busy_known = step == 0,
                                 .reported_ns = -1,
                                 .joined_ns = reports->shard->now_ns,
                                 .copies = copies};
}

void sy_reports_restore(struct sy_reports *reports, uint32_t m, const struct sy_core_incarnation *from)
{
    struct sy_report *report = &reports->members[m];
    *report = (struct sy_report){
        .step = from->step, .tokens = from->tokens, .loss = NAN, .step_seconds = -1, .copies = report->copies};
}

void sy_reports_connect(struct sy_reports *reports, uint32_t m)
{
    struct sy_report *report = &reports->members[m];
    report->boundary_ns = report->moved_ns = reports->shard->now_ns;
    report->rate_from.at_ns = -1;
    if (report->joined_ns == 0) { /* It was restored, and has trained on since. */
        report->joined_ns = reports->shard->now_ns - reports->away_ns;
    }
}

/* --- base copies --- */

bool sy_reports_hello_copies(struct sy_reports *reports, uint32_t m, const struct dl_wire_hello *hello)
{
    struct sy_copy *copies = reports->members[m].copies;
    for (uint32_t i = 0; i < reports->shard->fragment_count; i++) {
        copies[i].version = copies[i].steps = 0;
    }
    for (uint32_t k = 0; k < hello->fragment_count; k++) {
        uint32_t i = sy_fragment_local(reports->shard, hello->fragments[k].fragment);
        if (i != UINT32_MAX) {
            copies[i].version = hello->fragments[k].version;
            copies[i].steps = hello->fragments[k].steps;
        }
    }
    return sy_reports_holds_all(reports, m);
}

bool sy_reports_copy(struct sy_reports *reports, uint32_t m, uint32_t local, const struct dl_wire_fragment *copy)
{
    struct sy_copy *own = &reports->members[m].copies[local];
    uint64_t version = DL_MIN(copy->version, reports->shard->fragments[local].version);
    bool is_newer = version > own->newest;
    *own = (struct sy_copy){.version = copy->version, .steps = copy->steps, .newest = DL_MAX(own->newest, version)};
    return is_newer;
}

void sy_reports_age_copies(struct sy_reports *reports, uint32_t m, uint64_t step)
{
    struct sy_report *report = &reports->members[m];
    for (uint32_t i = 0; i < reports->shard->fragment_count && step > report->step; i++) {
        report->copies[i].steps = (uint32_t)DL_MIN(report->copies[i].steps + step - report->step, UINT32_MAX);
    }
}

bool sy_reports_holds_all(const struct sy_reports *reports, uint32_t m)
{
    for (uint32_t i = 0; i < reports->shard->fragment_count; i++) {
        if (reports->members[m].copies[i].version == 0) {
            return false;
        }
    }
    return true;
}

/* --- progress and speed --- */

void sy_reports_boundary(struct sy_reports *reports, uint32_t m)
{
    reports->members[m].boundary_ns = reports->shard->now_ns;
}

void sy_reports_moved(struct sy_reports *reports, uint32_t m)
{
    reports->members[m].moved_ns = reports->shard->now_ns;
}

bool sy_reports_step_time(struct sy_reports *reports, uint32_t m, uint64_t step_ns)
{
    struct sy_report *report = &reports->members[m];
    if (step_ns == 0) {
        return false;
    }
    double seconds = sy_seconds((int64_t)DL_MIN(step_ns, (uint64_t)INT64_MAX));
    if (report->speed_steps == 1 && report->step_seconds > FIRST_STEP_FACTOR * seconds) {
        report->step_seconds = -1; /* Minutes of compiling would stay in the averages for a hundred steps. */
        report->speed_steps = 0;
    }
    bool is_first = !(report->step_seconds > 0);
    sy_mean_add(&report->step_seconds, seconds);
    report->speed_steps = DL_MIN(report->speed_steps + 1, SPEED_STEPS);
    report->speed_seconds += (seconds - report->speed_seconds) / report->speed_steps;
    return is_first;
}

static uint64_t new_tokens(const struct sy_report *report, const struct dl_wire_meta *meta)
{
    return meta->tokens - DL_MIN(meta->tokens, report->tokens);
}

static double seconds_between(const struct sy_rate_mark *from, const struct sy_rate_mark *to,
                              struct sy_wait_share share)
{
    double seconds = sy_seconds(to->at_ns - from->at_ns);
    if (!share.applies || to->waited_ns < from->waited_ns) {
        return seconds;
    }
    double waited = fmin((double)(to->waited_ns - from->waited_ns) / SY_NS, seconds);
    return seconds - waited + (double)(to->step - from->step) * share.step_seconds;
}

/* Measured from the end of one step to the end of another, so that long steps and the waits between them count in full.
 * The window begins at the older of two marks, and the newer one takes its place when it is old enough. */
void sy_reports_token_rate(struct sy_reports *reports, uint32_t m, const struct dl_wire_meta *meta,
                           struct sy_wait_share share)
{
    struct sy_report *report = &reports->members[m];
    const struct sy_rate_mark mark = {
        .tokens = meta->tokens, .step = meta->step, .waited_ns = meta->waited_ns, .at_ns = reports->shard->now_ns};
    double seconds = seconds_between(&report->rate_from, &mark, share);
    if (report->rate_from.at_ns < 0 || meta->tokens < report->rate_from.tokens) {
        double each = (double)new_tokens(report, meta) / (double)(meta->step - report->step);
        report->tokens_per_second = report->step_seconds > 0 ? each / report->step_seconds : 0;
        report->rate_from = report->rate_next = mark;
        report->rate_settled = false;
    } else if (seconds > 0) {
        report->tokens_per_second = (double)(meta->tokens - report->rate_from.tokens) / seconds;
        bool is_old = sy_seconds(mark.at_ns - report->rate_next.at_ns) >= RATE_WINDOW_SECONDS &&
                      meta->step - report->rate_next.step >= DL_MAX(RATE_WINDOW_STEPS, share.interval);
        if (!report->rate_settled && meta->step - report->rate_from.step >= RATE_SETTLED_STEPS) {
            report->rate_settled = true;
            report->rate_from = report->rate_next = mark;
        } else if (is_old) {
            report->rate_from = report->rate_next;
            report->rate_next = mark;
        }
    }
}

double sy_reports_tokens_per_second(const struct sy_reports *reports, uint32_t m)
{
    const struct sy_report *report = &reports->members[m];
    double seconds = sy_seconds(reports->shard->now_ns - report->rate_from.at_ns);
    double most = (double)(report->tokens - report->rate_from.tokens + RATE_STILL_STEPS * report->step_tokens);
    bool is_measured = report->rate_from.at_ns >= 0 && report->tokens >= report->rate_from.tokens;
    return is_measured && seconds > 0 ? fmin(report->tokens_per_second, most / seconds) : report->tokens_per_second;
}

void sy_reports_step(struct sy_reports *reports, uint32_t m, const struct dl_wire_meta *meta)
{
    const struct sy_shard *shard = reports->shard;
    struct sy_report *report = &reports->members[m];
    report->step_tokens = new_tokens(report, meta) / (meta->step - report->step);
    report->step = meta->step;
    if (!reports->stepped) { /* Goodput counts from the beginning of the first step. */
        reports->stepped = true;
        int64_t computed_ns = report->busy_known ? (int64_t)DL_MIN(meta->busy_ns, (uint64_t)shard->now_ns) : 0;
        int64_t first_ns = DL_MAX(shard->now_ns - computed_ns, shard->started_ns);
        reports->possible_ns += (uint64_t)(shard->now_ns - first_ns) * DL_MAX(reports->roster->wanted, 1u);
    }
}

void sy_reports_progress(struct sy_reports *reports, uint32_t m, uint64_t step, uint64_t tokens)
{
    struct sy_report *report = &reports->members[m];
    report->step = DL_MAX(report->step, step);
    report->tokens = DL_MAX(report->tokens, tokens);
}

/* --- time use --- */

uint64_t sy_reports_possible_ns(const struct sy_reports *reports, int64_t now_ns)
{
    const struct sy_shard *shard = reports->shard;
    bool counts = reports->stepped && shard->phase != SY_ENDED && now_ns > shard->now_ns;
    return reports->possible_ns +
           (counts ? (uint64_t)(now_ns - shard->now_ns) * sy_roster_capacity(reports->roster) : 0);
}

void sy_reports_advance(struct sy_reports *reports, int64_t now_ns)
{
    reports->possible_ns = sy_reports_possible_ns(reports, now_ns);
}

uint64_t sy_reports_lifetime_ns(const struct sy_reports *reports, uint32_t m)
{
    const struct sy_shard *shard = reports->shard;
    return (uint64_t)(shard->now_ns - reports->members[m].joined_ns + sy_ns(shard->spec->sync.timeout_seconds));
}

/* Returns the time that a report covers. One report may be late and the next on time, so together they cover at least
 * what they claim, and at most the time that has passed. */
static uint64_t cover(struct sy_report *report, int64_t now_ns, uint64_t claimed_ns)
{
    int64_t before_ns = report->reported_ns;
    if (before_ns < 0) {
        report->reported_ns = now_ns;
        return claimed_ns;
    }
    int64_t claimed = (int64_t)DL_MIN(claimed_ns, (uint64_t)(INT64_MAX - before_ns));
    report->reported_ns = DL_MAX(now_ns, before_ns + claimed);
    return (uint64_t)(report->reported_ns - before_ns);
}

/* Returns the share of a claimed time that can be true. */
static double explain(struct sy_reports *reports, uint32_t m, uint64_t claimed_ns)
{
    struct sy_report *report = &reports->members[m];
    uint64_t most = sy_reports_lifetime_ns(reports, m);
    uint64_t taken = DL_MIN(claimed_ns, most - DL_MIN(most, report->explained_ns));
    report->explained_ns += taken;
    return claimed_ns == taken ? 1 : (double)taken / (double)claimed_ns;
}

void sy_reports_time_use(struct sy_reports *reports, uint32_t m, const struct dl_wire_meta *meta)
{
    struct sy_report *report = &reports->members[m];
    uint64_t busy_ns = DL_MAX(report->busy_ns, meta->busy_ns), waited_ns = DL_MAX(report->waited_ns, meta->waited_ns);
    /* A wait is in `waited_ns` once it has ended, but in `waited_pull_ns` while it lasts. */
    uint64_t waited_pull_ns =
        waited_ns > report->waited_ns ? DL_MAX(report->waited_pull_ns, meta->waited_pull_ns) : report->waited_pull_ns;
    if (report->busy_known) {
        uint64_t busy = busy_ns - report->busy_ns, waited = waited_ns - report->waited_ns;
        double share = explain(reports, m, busy + waited);
        busy = share < 1 ? (uint64_t)(share * (double)busy) : busy;
        waited = share < 1 ? (uint64_t)(share * (double)waited) : waited;
        reports->busy_ns += busy;
        reports->waited_ns += waited;
        reports->waited_pull_ns += DL_MIN(waited_pull_ns - report->waited_pull_ns, waited);
        reports->reported_ns += cover(report, reports->shard->now_ns, busy + waited);
    } else {
        report->reported_ns = reports->shard->now_ns;
    }
    report->busy_known = true;
    report->busy_ns = busy_ns;
    report->waited_ns = waited_ns;
    report->waited_pull_ns = waited_pull_ns;
    report->loss = isfinite(meta->loss) ? meta->loss : report->loss;
    report->is_loss_infinite = isnan(meta->loss) ? report->is_loss_infinite : isinf(meta->loss) != 0;
}
