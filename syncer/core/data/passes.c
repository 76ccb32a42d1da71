/* Compares what is left of the passes over the data with what is left of the token budget (passes.h). */
#include "syncer/core/data/passes.h"

#include "common/mem.h"

#define LAST_PASSES 16.0   /* While the budget pays for more, a late range only changes the order of the items. */
#define UNMEASURED_SHARE 4 /* A learner whose speed is unknown may be this many times slower than the others. */
#define ABSENT_SECONDS 3.0 /* Enough to reconnect after a broken connection. */
#define ROUNDING 0.002     /* The tokens per position are an average. */
#define SPARE_STEPS 2.0    /* A learner finds the end of a stream's part only in the step after it. */

/* --- what is left --- */

/* Positions that hold data, of `count` from `first` on. Most of a part's span is empty. */
static double used(const struct sy_passes *passes, uint64_t first, uint64_t count)
{
    uint64_t span = passes->ledger->span;
    if (span == 0 || count == 0) {
        return (double)count;
    }
    uint64_t offset = (first - passes->ledger->data_first) % span, parts = (offset + count + span - 1) / span;
    return (double)parts * (double)(passes->part_used + 1) - (double)DL_MIN(offset, passes->part_used);
}

/* An absent learner's unmerged steps may be lost. */
static uint64_t reached(const struct sy_holder *holder, const struct sy_open *open)
{
    return holder->connected ? DL_MAX(open->counted, open->trained) : open->counted;
}

/* Older learners do not report their progress, so nobody waits for them. */
static bool is_awaited(const struct sy_holder *holder)
{
    return holder->used && !holder->given_back && (holder->is_paced || !holder->connected);
}

static double used_below(const struct sy_passes *passes, uint64_t first, uint64_t end, uint64_t limit)
{
    return first < DL_MIN(end, limit) ? used(passes, first, DL_MIN(end, limit) - first) : 0;
}

static double untrained_below(const struct sy_passes *passes, uint64_t limit)
{
    const struct sy_ledger *ledger = passes->ledger;
    double sum = used_below(passes, ledger->positions, limit, limit);
    for (const struct sy_range *range = ledger->queue; range < ledger->queue + ledger->queue_count; range++) {
        sum += used_below(passes, range->first, range->first + range->count, limit);
    }
    for (const struct sy_holder *holder = ledger->holders; holder < ledger->holders + ledger->holders_end; holder++) {
        for (uint32_t i = 0; is_awaited(holder) && i < holder->open_count; i++) {
            const struct sy_open *open = &holder->open[i];
            sum += used_below(passes, open->first + reached(holder, open), open->first + open->count, limit);
        }
    }
    return sum;
}

/* The positions that the rest of the budget pays for: negative once it is overspent, INFINITY if unknown. */
static double affordable(const struct sy_passes *passes)
{
    double budget = (double)passes->claims->shard->spec->training.token_budget;
    return budget > 0 && passes->tokens > 0
               ? (budget - (double)sy_count_job(passes->count)) * passes->positions / passes->tokens
               : INFINITY;
}

static uint64_t end_of_pass(const struct sy_passes *passes, uint64_t count)
{
    return passes->ledger->data_first + count * passes->length;
}

static uint64_t passes_before(const struct sy_passes *passes, uint64_t position)
{
    return passes->length == 0 ? 0 : (position - DL_MIN(position, passes->ledger->data_first)) / passes->length;
}

uint64_t sy_passes_handed_out(const struct sy_passes *passes)
{
    return end_of_pass(passes, passes_before(passes, passes->ledger->positions));
}

static bool is_in_last_passes(const struct sy_passes *passes)
{
    return passes->tokens == 0 ||
           affordable(passes) <= LAST_PASSES * used(passes, passes->ledger->data_first, passes->length);
}

/* --- the length of leases --- */

/* Positions per second; 0: unknown. */
static double speed_of(const struct sy_passes *passes, const struct sy_holder *holder)
{
    double seconds = passes->claims->reports->members[holder->member].step_seconds;
    return seconds > 0 ? holder->batch / seconds : 0;
}

/* Learners that have not joined or stepped yet count as average ones. */
static double share_of(const struct sy_passes *passes, const struct sy_holder *holder)
{
    const struct sy_ledger *ledger = passes->ledger;
    double sum = 0, known = 0, learners = sy_roster_capacity(passes->claims->roster), own = speed_of(passes, holder);
    for (const struct sy_holder *other = ledger->holders; other < ledger->holders + ledger->holders_end; other++) {
        double speed = other->used && other->connected ? speed_of(passes, other) : 0;
        sum += speed;
        known += speed > 0;
    }
    return own > 0 ? own * known / (sum * fmax(learners, known)) : 1 / (UNMEASURED_SHARE * learners);
}

/* A holder can have only so many leases until its next push is merged, so the later ones double in length. */
static uint64_t shortest_lease(const struct sy_holder *holder)
{
    uint32_t doublings = holder->open_count - DL_MIN(holder->open_count, SY_LEASES_PER_HOLDER / 2u);
    return DL_MAX((uint64_t)holder->least, (uint64_t)holder->batch << doublings);
}

uint64_t sy_passes_lease_length(const struct sy_passes *passes, const struct sy_holder *holder, uint64_t usual)
{
    if (!holder->is_paced || sy_roster_capacity(passes->claims->roster) <= 1) {
        return usual;
    }
    const struct sy_ledger *ledger = passes->ledger;
    double left = affordable(passes) - untrained_below(passes, ledger->positions) + (double)sy_ledger_queued(ledger);
    left = passes->tokens > 0 ? left : 0;
    if (passes->length > 0 && is_in_last_passes(passes)) {
        uint64_t next = ledger->queue_count > 0 ? ledger->queue[0].first : ledger->positions;
        uint64_t end = end_of_pass(passes, passes_before(passes, next) + 1);
        double of_pass = (double)(sy_ledger_queued(ledger) + end - DL_MIN(end, ledger->positions));
        left = passes->tokens > 0 ? fmin(left, of_pass) : of_pass;
    }
    /* Half of its share, so that the next lease can make up for a wrong estimate. */
    uint64_t length = (uint64_t)fmin(fmax(left * share_of(passes, holder) / 2, 0), (double)usual);
    length = DL_MAX(length, shortest_lease(holder));
    return DL_MIN((length + holder->batch - 1) / holder->batch * holder->batch, usual);
}

/* Only one learner can read a part of a stream. */
uint64_t sy_passes_kept(const struct sy_passes *passes, const struct sy_holder *holder)
{
    bool yields = holder->is_paced && passes->claims->roster->connected > 1 && passes->ledger->span == 0 &&
                  is_in_last_passes(passes) && holder->open_count <= SY_LEASES_PER_HOLDER / 2;
    return yields ? shortest_lease(holder) : UINT32_MAX;
}

int64_t sy_passes_recall_ns(const struct sy_passes *passes, const struct sy_holder *holder)
{
    bool is_needed = false;
    for (uint32_t i = 0; i < holder->open_count; i++) {
        is_needed = is_needed || holder->open[i].first + holder->open[i].counted < sy_passes_handed_out(passes);
    }
    if (!is_needed || passes->tokens == 0 || !is_in_last_passes(passes) || passes->claims->roster->connected == 0) {
        return INT64_MAX;
    }
    /* One that this process has never heard from may still be waiting for the syncer's restart. */
    double timeout = passes->claims->shard->spec->sync.timeout_seconds;
    return holder->gone_ns + sy_ns(holder->is_paced ? fmin(ABSENT_SECONDS, timeout) : timeout);
}

/* --- progress --- */

void sy_passes_progress(struct sy_passes *passes, struct sy_holder *holder, const struct dl_wire_meta *meta,
                        uint64_t tokens)
{
    uint64_t span = passes->ledger->span, positions = 0;
    bool is_sample = holder->has_reported;
    for (struct sy_open *open = holder->open; open < holder->open + holder->open_count; open++) {
        uint64_t before = DL_MAX(open->trained, open->counted);
        open->trained = DL_MAX(before, sy_open_reached(open, meta->lease, meta->cursor));
        open->taken = DL_MAX(open->trained, sy_open_reached(open, meta->taken_lease, meta->taken_cursor));
        positions += open->trained - before;
        is_sample = is_sample && before == open->reported; /* A push may have told of some of these steps first. */
        open->reported = open->trained;
        if (open->count < open->granted && open->trained == open->count) {
            is_sample = false; /* It may have trained past the new end before it heard of the shortening. */
        }
        if (span > 0 && open->trained < open->count) {
            passes->part_used = DL_MAX(passes->part_used, span - (open->count - open->trained));
        } else if (span > 0 && open->trained > before) {
            is_sample = false; /* It has skipped the empty rest of a part. */
        }
    }
    holder->has_reported = true;
    tokens += holder->loose_tokens;
    holder->loose_tokens =
        positions == 0 && (meta->taken_lease != meta->lease || meta->taken_cursor != meta->cursor) ? tokens : 0;
    if (is_sample && positions > 0) {
        passes->positions += (double)positions;
        passes->tokens += (double)tokens;
    }
}

/* --- the last pass --- */

/* The end of the pass in which the budget would run out if the data were trained on in order. */
static uint64_t find_limit(const struct sy_passes *passes)
{
    double left = fmax(affordable(passes) - 0.5, 0.5);
    uint64_t low = 0, high = passes_before(passes, passes->ledger->positions);
    if (high == 0 || isinf(left) || untrained_below(passes, end_of_pass(passes, high)) < left) {
        return SY_NO_LIMIT;
    }
    while (low + 1 < high) {
        uint64_t middle = low + (high - low) / 2;
        *(untrained_below(passes, end_of_pass(passes, middle)) < left ? &low : &high) = middle;
    }
    return end_of_pass(passes, high);
}

/* The job waits as long as a connection may be silent or a usual lease lasts. While the owed positions keep falling,
 * it also waits as long as it had run before, since one part of a stream can take hours. */
int64_t sy_passes_deadline(const struct sy_passes *passes)
{
    if (passes->waits_ns == 0) {
        return INT64_MAX;
    }
    const struct sy_shard *shard = passes->claims->shard;
    double lease_seconds = SY_LEASE_STEPS * sy_typical_step_seconds(passes->claims->reports);
    int64_t patience_ns = sy_ns(fmax(shard->spec->sync.timeout_seconds, lease_seconds));
    return DL_MIN(passes->moved_ns, passes->waits_ns + (passes->waits_ns - shard->started_ns)) + patience_ns;
}

void sy_passes_run(struct sy_passes *passes, bool is_paused)
{
    const struct sy_shard *shard = passes->claims->shard;
    if (shard->now_ns >= sy_passes_deadline(passes)) {
        passes->is_waived = true;
        sy_queue_note(shard->queue, true, "the job no longer waits for learners to finish a pass over the data");
    }
    passes->limit = passes->is_waived || shard->finishing ? SY_NO_LIMIT : find_limit(passes);
    uint64_t owed = passes->limit == SY_NO_LIMIT ? 0 : (uint64_t)untrained_below(passes, passes->limit);
    bool is_overdue = affordable(passes) <= 0 && !passes->is_waived && !shard->finishing;
    bool waits = is_overdue || (owed > 0 && (is_paused || passes->waits_ns != 0));
    passes->moved_ns = passes->waits_ns == 0 || owed != passes->owed ? shard->now_ns : passes->moved_ns;
    passes->waits_ns = !waits ? 0 : passes->waits_ns != 0 ? passes->waits_ns : shard->now_ns;
    passes->owed = owed;
}

/* The positions in one step of every learner. */
static double one_step(const struct sy_ledger *ledger)
{
    double sum = 0;
    for (const struct sy_holder *holder = ledger->holders; holder < ledger->holders + ledger->holders_end; holder++) {
        sum += holder->used && holder->connected && holder->is_paced ? holder->batch : 0;
    }
    return sum;
}

/* Whether the whole budget pays for a pass of which a little is left, whatever has used up the difference. */
static bool lacks_paid_positions(const struct sy_passes *passes)
{
    double budget = (double)passes->claims->shard->spec->training.token_budget;
    double paid = fmin(budget * passes->positions / passes->tokens * (1 + ROUNDING), 0x1p62);
    double lacking = untrained_below(passes, end_of_pass(passes, (uint64_t)paid / passes->length));
    return lacking > 0 && lacking <= SY_LEASE_STEPS * one_step(passes->ledger);
}

/* A stream of parts has no known size, so there only the steps beyond the limit are made up for. */
static bool has_spent_beyond_limit(const struct sy_passes *passes)
{
    const struct sy_ledger *ledger = passes->ledger;
    double beyond = used(passes, passes->limit, ledger->positions - passes->limit) -
                    (untrained_below(passes, ledger->positions) - (double)passes->owed);
    return beyond > 0 && affordable(passes) + beyond + SPARE_STEPS * one_step(ledger) > 0;
}

bool sy_passes_delay_end(const struct sy_passes *passes)
{
    if (passes->is_waived || passes->length == 0 || passes->tokens == 0) {
        return false;
    }
    return (passes->ledger->span == 0 && lacks_paid_positions(passes)) ||
           (passes->limit != SY_NO_LIMIT && has_spent_beyond_limit(passes));
}
