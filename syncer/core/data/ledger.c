/* The ledger of the job's training data: grants leases, counts what merged pushes have seen, and takes back what lost
 * learners held. */
#include "syncer/core/data/ledger.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"

const char *sy_lease_state_name(enum sy_lease_state state)
{
    switch (state) {
    case SY_LEASE_HELD: return "held";
    case SY_LEASE_COUNTED: return "counted";
    case SY_LEASE_RETURNED: return "returned";
    }
    return "unknown";
}

/* --- life -------------------------------------------------------------------------------------------------------- */

static enum dl_rc allocate(struct sy_ledger *ledger, uint32_t holders_max, uint32_t ranges, struct dl_err *err)
{
    uint32_t open_max = holders_max * SY_LEASES_PER_HOLDER;
    ledger->holders_max = holders_max;
    ledger->holders_end = 0;
    ledger->queue_max = open_max * SY_LEDGER_RANGES_PER_LEASE + ranges;
    ledger->holders = calloc(holders_max, sizeof *ledger->holders);
    ledger->queue = calloc(ledger->queue_max, sizeof *ledger->queue);
    ledger->rows = calloc(open_max, sizeof *ledger->rows);
    if (ledger->holders == NULL || ledger->queue == NULL || ledger->rows == NULL) {
        sy_ledger_release(ledger);
        return dl_err_set(err, DL_ENOMEM, "no memory for the leases of %u learners", holders_max);
    }
    return DL_OK;
}

enum dl_rc sy_ledger_init(struct sy_ledger *ledger, uint32_t holders_max, struct dl_err *err)
{
    *ledger = (struct sy_ledger){.next_lease = 1};
    return allocate(ledger, holders_max, 0, err);
}

void sy_ledger_release(struct sy_ledger *ledger)
{
    free(dl_take(ledger->holders));
    free(dl_take(ledger->queue));
    free(dl_take(ledger->rows));
}

/* --- holders ----------------------------------------------------------------------------------------------------- */

uint32_t sy_ledger_find(const struct sy_ledger *ledger, const char *uid, uint64_t nonce)
{
    for (uint32_t h = 0; h < ledger->holders_end; h++) {
        const struct sy_holder *holder = &ledger->holders[h];
        if (holder->used && !holder->given_back && holder->nonce == nonce && strcmp(holder->uid, uid) == 0) {
            return h;
        }
    }
    return SY_NO_HOLDER;
}

static uint32_t free_place(const struct sy_ledger *ledger)
{
    uint32_t best = SY_NO_HOLDER;
    for (uint32_t h = 0; h < ledger->holders_max; h++) {
        const struct sy_holder *holder = &ledger->holders[h];
        if (!holder->used) {
            return h;
        }
        bool idle = !holder->connected && holder->open_count == 0;
        if (idle && (best == SY_NO_HOLDER || holder->gone_ns < ledger->holders[best].gone_ns)) {
            best = h;
        }
    }
    return best;
}

uint32_t sy_ledger_add(struct sy_ledger *ledger, const char *uid, uint64_t nonce, uint32_t learner)
{
    uint32_t h = free_place(ledger);
    if (h != SY_NO_HOLDER) {
        struct sy_holder *holder = &ledger->holders[h];
        *holder = (struct sy_holder){.used = true, .nonce = nonce, .learner = learner, .member = SY_NO_MEMBER};
        strncpy(holder->uid, uid, sizeof holder->uid - 1);
        ledger->holders_end = DL_MAX(ledger->holders_end, h + 1);
    }
    return h;
}

uint32_t sy_ledger_leaving(const struct sy_ledger *ledger, uint32_t learner)
{
    uint32_t count = 0;
    for (uint32_t h = 0; h < ledger->holders_end; h++) {
        const struct sy_holder *holder = &ledger->holders[h];
        count += holder->used && holder->given_back && holder->learner == learner ? 1 : 0;
    }
    return count;
}

static void forget_unused(struct sy_ledger *ledger)
{
    while (ledger->holders_end > 0 && !ledger->holders[ledger->holders_end - 1].used) {
        ledger->holders_end--;
    }
}

/* --- restoring --------------------------------------------------------------------------------------------------- */

static enum dl_rc restore_lease(struct sy_ledger *ledger, const struct sy_lease *row, struct dl_err *err)
{
    uint32_t h = sy_ledger_find(ledger, row->uid, row->nonce);
    if (h == SY_NO_HOLDER) {
        h = sy_ledger_add(ledger, row->uid, row->nonce, row->learner);
    }
    assert(h != SY_NO_HOLDER); /* There is a place for each row. */
    struct sy_holder *holder = &ledger->holders[h];
    holder->newest = DL_MAX(holder->newest, row->lease);
    if (row->state == SY_LEASE_COUNTED) {
        holder->done = DL_MAX(holder->done, row->lease);
        return DL_OK;
    }
    if (holder->open_count == SY_LEASES_PER_HOLDER) {
        return dl_err_set(err, DL_ECORRUPT, "lease %llu: learner %u holds more than %d leases",
                          (unsigned long long)row->lease, row->learner, SY_LEASES_PER_HOLDER);
    }
    holder->open[holder->open_count++] =
        (struct sy_open){.lease = row->lease,
                         .first = row->first,
                         .count = row->count,
                         .granted = SY_LEASE_COUNT_MAX, /* It may have been shortened. */
                         .counted = row->counted,
                         .admission = row->admission,
                         .told = true};
    return DL_OK;
}

enum dl_rc sy_ledger_restore(struct sy_ledger *ledger, const struct sy_ledger_state *state, struct dl_err *err)
{
    uint32_t holders_max = ledger->holders_max;
    sy_ledger_release(ledger);
    enum dl_rc rc = allocate(ledger, holders_max + state->lease_count, state->range_count, err);
    for (uint32_t i = 0; rc == DL_OK && i < state->lease_count; i++) {
        if (state->leases[i].state != SY_LEASE_RETURNED) {
            rc = restore_lease(ledger, &state->leases[i], err);
        }
    }
    if (rc != DL_OK) {
        return rc;
    }
    if (state->range_count > 0) {
        memcpy(ledger->queue, state->ranges, state->range_count * sizeof *ledger->queue);
    }
    ledger->queue_count = state->range_count;
    ledger->next_lease = DL_MAX(state->next_lease, 1);
    ledger->data_first = state->data_first;
    ledger->dropped = state->dropped;
    ledger->positions = state->positions;
    ledger->counted = state->counted;
    const char *fault = sy_ledger_check(ledger);
    return fault == NULL ? DL_OK : dl_err_set(err, DL_ECORRUPT, "the ledger of the data: %s", fault);
}

/* --- granting ---------------------------------------------------------------------------------------------------- */

/* `is_last`: the holder has no room for another lease. Then it gets all that it needs: crumbs would leave it without
 * data, and somebody who joins and leaves often can make many of them. */
static struct sy_range take_range(struct sy_ledger *ledger, uint64_t length, bool is_last)
{
    if (ledger->queue_count == 0 || (is_last && ledger->queue[0].count < length)) {
        struct sy_range range = {.first = ledger->positions, .count = length};
        ledger->positions += length;
        return range;
    }
    struct sy_range *head = &ledger->queue[0];
    struct sy_range range = {.first = head->first, .count = DL_MIN(head->count, length)};
    head->first += range.count;
    head->count -= range.count;
    ledger->queue_changed = true;
    if (head->count == 0) {
        memmove(head, head + 1, --ledger->queue_count * sizeof *head);
    }
    return range;
}

const struct sy_open *sy_ledger_grant(struct sy_ledger *ledger, uint32_t h, uint64_t length, uint64_t admission)
{
    struct sy_holder *holder = &ledger->holders[h];
    assert(length >= 1 && length <= SY_LEASE_COUNT_MAX);
    if (holder->open_count == SY_LEASES_PER_HOLDER) {
        return NULL;
    }
    struct sy_range range = take_range(ledger, length, holder->open_count + 1 == SY_LEASES_PER_HOLDER);
    struct sy_open *open = &holder->open[holder->open_count++];
    *open = (struct sy_open){.lease = ledger->next_lease++,
                             .first = range.first,
                             .count = range.count,
                             .granted = range.count,
                             .admission = admission,
                             .dirty = true};
    holder->newest = open->lease;
    ledger->dirty_count++;
    return open;
}

const struct sy_open *sy_ledger_grant_part(struct sy_ledger *ledger, uint32_t h, uint64_t admission)
{
    assert(ledger->span > 0);
    struct sy_range next = {.first = ledger->positions, .count = ledger->span};
    if (ledger->queue_count > 0) {
        next = ledger->queue[0];
    }
    uint64_t rest = ledger->span - (next.first - ledger->data_first) % ledger->span;
    return sy_ledger_grant(ledger, h, DL_MIN(rest, next.count), admission);
}

/* --- counting ---------------------------------------------------------------------------------------------------- */

enum dl_verdict sy_ledger_judge(const struct sy_ledger *ledger, uint32_t h, uint64_t lease, uint64_t cursor)
{
    if (lease == 0) {
        return DL_VERDICT_ACCEPTED;
    }
    if (h == SY_NO_HOLDER) {
        return DL_VERDICT_LEASE_LOST;
    }
    const struct sy_holder *holder = &ledger->holders[h];
    for (uint32_t i = 0; i < holder->open_count; i++) {
        const struct sy_open *open = &holder->open[i];
        if (open->lease == lease && open->told && open->state == SY_LEASE_HELD) {
            return cursor <= open->granted ? DL_VERDICT_ACCEPTED : DL_VERDICT_MALFORMED;
        }
    }
    return lease <= holder->done ? DL_VERDICT_ACCEPTED : DL_VERDICT_LEASE_LOST;
}

uint64_t sy_open_reached(const struct sy_open *open, uint64_t lease, uint64_t cursor)
{
    return open->lease < lease ? open->count : open->lease == lease ? DL_MIN(cursor, open->count) : 0;
}

void sy_ledger_count(struct sy_ledger *ledger, uint32_t h, uint64_t lease, uint64_t cursor)
{
    if (h == SY_NO_HOLDER) {
        return;
    }
    struct sy_holder *holder = &ledger->holders[h];
    uint32_t kept = 0;
    for (uint32_t i = 0; i < holder->open_count; i++) {
        struct sy_open *open = &holder->open[i];
        uint64_t upto = sy_open_reached(open, lease, cursor);
        if (open->told && open->state == SY_LEASE_HELD && upto > open->counted) {
            ledger->counted += upto - open->counted;
            open->counted = upto;
        }
        if (open->counted == open->count && !open->dirty && !open->is_shortened) {
            holder->done = DL_MAX(holder->done, open->lease);
        } else {
            holder->open[kept++] = *open;
        }
    }
    holder->open_count = kept;
}

/* --- giving back ------------------------------------------------------------------------------------------------- */

static void enqueue(struct sy_ledger *ledger, struct sy_range range)
{
    uint32_t at = 0;
    while (at < ledger->queue_count && ledger->queue[at].first < range.first) {
        at++;
    }
    ledger->queue_changed = true;
    struct sy_range *before = at > 0 ? &ledger->queue[at - 1] : NULL;
    struct sy_range *after = at < ledger->queue_count ? &ledger->queue[at] : NULL;
    bool joins_before = before != NULL && before->first + before->count == range.first;
    bool joins_after = after != NULL && range.first + range.count == after->first;
    if (joins_before && joins_after) {
        before->count += range.count + after->count;
        memmove(after, after + 1, (--ledger->queue_count - at) * sizeof *after);
    } else if (joins_before) {
        before->count += range.count;
    } else if (joins_after) {
        after->first = range.first;
        after->count += range.count;
    } else {
        memmove(&ledger->queue[at + 1], &ledger->queue[at], (ledger->queue_count - at) * sizeof range);
        ledger->queue[at] = range;
        ledger->queue_count++;
    }
}

bool sy_ledger_shorten(struct sy_ledger *ledger, struct sy_open *open, uint64_t count)
{
    assert(open->counted <= count && count < open->count && open->first + open->count < ledger->positions);
    if (ledger->queue_count >= ledger->queue_max / 2) {
        return false;
    }
    enqueue(ledger, (struct sy_range){.first = open->first + count, .count = open->count - count});
    open->count = count;
    ledger->dirty_count += open->dirty ? 0 : 1;
    open->dirty = open->is_shortened = true;
    return true;
}

bool sy_ledger_give_back(struct sy_ledger *ledger, uint32_t h)
{
    struct sy_holder *holder = &ledger->holders[h];
    for (uint32_t i = 0; i < holder->open_count; i++) {
        holder->open[i].is_shortened = false; /* Nobody is left to hear of it. */
    }
    sy_ledger_count(ledger, h, 0, 0); /* Closes the leases that were counted before their shortening was written. */
    if (holder->open_count > ledger->queue_max - ledger->queue_count) {
        return false;
    }
    for (uint32_t i = 0; i < holder->open_count; i++) {
        struct sy_open *open = &holder->open[i];
        if (open->counted < open->count) {
            enqueue(ledger,
                    (struct sy_range){.first = open->first + open->counted, .count = open->count - open->counted});
        }
        open->state = SY_LEASE_RETURNED;
        ledger->dirty_count += open->dirty ? 0 : 1;
        open->dirty = true;
    }
    holder->connected = holder->for_good = false;
    holder->given_back = holder->used = holder->open_count > 0;
    forget_unused(ledger);
    return true;
}

/* --- what has to become durable ---------------------------------------------------------------------------------- */

bool sy_ledger_is_dirty(const struct sy_ledger *ledger)
{
    return ledger->dirty_count > 0 || ledger->queue_changed;
}

static void describe(const struct sy_holder *holder, const struct sy_open *open, struct sy_lease *row)
{
    *row = (struct sy_lease){.lease = open->lease,
                             .first = open->first,
                             .count = open->count,
                             .counted = open->counted,
                             .state = open->state,
                             .learner = holder->learner,
                             .admission = open->admission,
                             .nonce = holder->nonce};
    memcpy(row->uid, holder->uid, sizeof row->uid);
}

/* Puts a row where it belongs among `count` others, which ascend: so leases are written in the
 * order of their numbers. */
static void add_row(struct sy_ledger *ledger, uint32_t count, const struct sy_holder *holder,
                    const struct sy_open *open)
{
    uint32_t at = count;
    for (; at > 0 && ledger->rows[at - 1].lease > open->lease; at--) {
        ledger->rows[at] = ledger->rows[at - 1];
    }
    describe(holder, open, &ledger->rows[at]);
}

void sy_ledger_changes(struct sy_ledger *ledger, struct sy_ledger_changes *changes)
{
    uint32_t rows = 0;
    ledger->serial++;
    for (uint32_t h = 0; ledger->dirty_count > 0 && h < ledger->holders_end; h++) {
        struct sy_holder *holder = &ledger->holders[h];
        uint32_t kept = 0;
        for (uint32_t i = 0; holder->used && i < holder->open_count; i++) {
            struct sy_open *open = &holder->open[i];
            if (open->dirty) {
                add_row(ledger, rows++, holder, open);
                open->dirty = false;
                open->serial = ledger->serial;
                ledger->dirty_count--;
            }
            if (open->state != SY_LEASE_RETURNED) {
                holder->open[kept++] = *open;
            }
        }
        holder->open_count = kept;
        holder->used = holder->used && !holder->given_back;
    }
    forget_unused(ledger);
    *changes = (struct sy_ledger_changes){.serial = ledger->serial,
                                          .leases = ledger->rows,
                                          .lease_count = rows,
                                          .ranges_changed = ledger->queue_changed,
                                          .ranges = ledger->queue,
                                          .range_count = ledger->queue_count};
    ledger->queue_changed = false;
}

bool sy_ledger_export(const struct sy_ledger *ledger, struct sy_ledger_state *out)
{
    *out = (struct sy_ledger_state){
        .leases = calloc((size_t)ledger->holders_end * (SY_LEASES_PER_HOLDER + 1) + 1, sizeof *out->leases),
        .ranges = calloc(ledger->queue_count + 1, sizeof *out->ranges),
        .range_count = ledger->queue_count,
        .dropped = ledger->dropped,
        .data_first = ledger->data_first,
        .next_lease = ledger->next_lease,
        .positions = ledger->positions,
        .counted = ledger->counted};
    if (out->leases == NULL || out->ranges == NULL) {
        return false;
    }
    memcpy(out->ranges, ledger->queue, ledger->queue_count * sizeof *out->ranges);
    for (const struct sy_holder *holder = ledger->holders; holder < ledger->holders + ledger->holders_end; holder++) {
        bool is_held = holder->used && !holder->given_back;
        if (is_held && holder->done > 0 && holder->uid[0] != 0) {
            const struct sy_open done = {.lease = holder->done, .state = SY_LEASE_COUNTED};
            describe(holder, &done, &out->leases[out->lease_count++]);
        }
        for (uint32_t i = 0; is_held && i < holder->open_count; i++) {
            describe(holder, &holder->open[i], &out->leases[out->lease_count++]);
        }
    }
    return true;
}

/* --- views ------------------------------------------------------------------------------------------------------- */

uint64_t sy_ledger_leased(const struct sy_ledger *ledger)
{
    uint64_t sum = 0;
    for (uint32_t h = 0; h < ledger->holders_end; h++) {
        const struct sy_holder *holder = &ledger->holders[h];
        for (uint32_t i = 0; holder->used && i < holder->open_count; i++) {
            sum += holder->open[i].state == SY_LEASE_HELD ? holder->open[i].count - holder->open[i].counted : 0;
        }
    }
    return sum;
}

uint64_t sy_ledger_queued(const struct sy_ledger *ledger)
{
    uint64_t sum = 0;
    for (uint32_t i = 0; i < ledger->queue_count; i++) {
        sum += ledger->queue[i].count;
    }
    return sum;
}

static bool overlaps(const struct sy_ledger *ledger, uint64_t first, uint64_t end, const struct sy_open *self)
{
    for (uint32_t i = 0; i < ledger->queue_count; i++) {
        if (first < ledger->queue[i].first + ledger->queue[i].count && ledger->queue[i].first < end) {
            return true;
        }
    }
    for (uint32_t h = 0; h < ledger->holders_end; h++) {
        const struct sy_holder *holder = &ledger->holders[h];
        for (uint32_t i = 0; holder->used && i < holder->open_count; i++) {
            const struct sy_open *open = &holder->open[i];
            if (open != self && open->state == SY_LEASE_HELD && first < open->first + open->count &&
                open->first + open->counted < end) {
                return true;
            }
        }
    }
    return false;
}

static const char *check_holder(const struct sy_ledger *ledger, const struct sy_holder *holder)
{
    for (uint32_t i = 0; i < holder->open_count; i++) {
        const struct sy_open *open = &holder->open[i];
        if (open->counted > open->count || open->granted == 0 || (i > 0 && open->lease <= holder->open[i - 1].lease)) {
            return "a lease counts more than it has, or leases do not ascend";
        }
        if (open->first + open->count > ledger->positions || open->lease >= ledger->next_lease) {
            return "a lease lies beyond the high-water mark";
        }
        if (open->state == SY_LEASE_HELD && open->counted < open->count &&
            overlaps(ledger, open->first + open->counted, open->first + open->count, open)) {
            return "a position is leased twice, or leased and queued";
        }
    }
    return NULL;
}

const char *sy_ledger_check(const struct sy_ledger *ledger)
{
    uint64_t end = 0;
    for (uint32_t i = 0; i < ledger->queue_count; i++) {
        const struct sy_range *range = &ledger->queue[i];
        if (range->count == 0 || (i > 0 && range->first < end)) {
            return "the queue does not ascend";
        }
        end = range->first + range->count;
    }
    if (end > ledger->positions) {
        return "the queue reaches beyond the high-water mark";
    }
    for (uint32_t h = 0; h < ledger->holders_end; h++) {
        const char *fault = ledger->holders[h].used ? check_holder(ledger, &ledger->holders[h]) : NULL;
        if (fault != NULL) {
            return fault;
        }
    }
    return ledger->counted + sy_ledger_leased(ledger) + sy_ledger_queued(ledger) + ledger->dropped == ledger->positions
               ? NULL
               : "counted, leased and queued positions do not add up to the high-water mark";
}
