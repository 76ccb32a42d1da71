/* Connects members to the holders of the ledger, and grants and takes back their leases (leases.h). */
#include "syncer/core/data/leases.h"

#include <assert.h>

#include "common/data_identity.h"
#include "common/mem.h"
#include "common/wire/table.h"

static struct sy_holder *holder_of(struct sy_leases *leases, uint32_t m)
{
    uint32_t h = leases->members[m].holder;
    return h == SY_NO_HOLDER ? NULL : &leases->ledger.holders[h];
}

/* One change is written at a time, and the next one has all that came meanwhile: rounds are committed behind these
 * changes, and learners that join, ask for data and leave may cause any number of them. */
static void queue_ledger(struct sy_leases *leases)
{
    if (!leases->is_queued && leases->awaited == 0 && sy_ledger_is_dirty(&leases->ledger)) {
        leases->is_queued = true;
        sy_queue_add(leases->shard->queue, &(struct sy_queued){.type = SY_ACT_LEDGER, .member = SY_NO_MEMBER});
    }
}

static void queue_lease(struct sy_leases *leases, uint32_t m, uint64_t lease, uint64_t first, uint64_t count,
                        bool revoked)
{
    sy_queue_add(leases->shard->queue, &(struct sy_queued){.type = SY_ACT_LEASE,
                                                           .member = m,
                                                           .round = lease,
                                                           .version = first,
                                                           .pull_within_steps = (uint32_t)count,
                                                           .flags = revoked ? 1 : 0});
}

static void queue_keep(struct sy_leases *leases, uint32_t m, uint64_t lease, uint64_t keep)
{
    sy_queue_add(leases->shard->queue,
                 &(struct sy_queued){.type = SY_ACT_LEASE, .member = m, .round = lease, .tokens = keep});
}

static bool has_reached(const struct sy_holder *holder, struct sy_lease_stop stop)
{
    for (const struct sy_open *open = holder->open; open < holder->open + holder->open_count; open++) {
        if (open->trained < (open->lease < stop.lease ? open->count : open->lease == stop.lease ? stop.cursor : 0)) {
            return false;
        }
    }
    return stop.lease != 0;
}

/* --- who is there ------------------------------------------------------------------------------------------------ */

static void bind(struct sy_leases *leases, uint32_t m, uint32_t h)
{
    struct sy_holder *holder = &leases->ledger.holders[h];
    if (holder->member != SY_NO_MEMBER && holder->member != m) {
        leases->members[holder->member].holder = SY_NO_HOLDER;
    }
    leases->members[m].holder = h;
    holder->member = m;
    holder->connected = true;
    holder->for_good = holder->has_reported = false;
    holder->rest_lease = 0;
    for (uint32_t i = 0; i < holder->open_count; i++) {
        holder->open[i].is_recalled = false;
    }
    leases->members[m].stop = (struct sy_lease_stop){0}; /* A learner forgets it with the connection. */
    leases->members[m].has_asked = false;
}

/* The slot is about to be another incarnation's. */
void sy_lease_assign(struct sy_leases *leases, uint32_t m)
{
    struct sy_holder *holder = holder_of(leases, m);
    if (holder != NULL) {
        holder->member = SY_NO_MEMBER;
    }
    leases->members[m] = (struct sy_lessee){.holder = SY_NO_HOLDER};
}

void sy_lease_set_outdated(struct sy_leases *leases, uint32_t m, struct sy_revision *outdated, const char *identity)
{
    if (outdated != NULL) {
        sy_lease_assign(leases, m);
    }
    leases->members[m].outdated = outdated;
    leases->members[m].outdated_span = DL_MIN(dl_data_identity_number(identity, "span", 10), (uint64_t)UINT32_MAX);
}

void sy_lease_admit(struct sy_leases *leases, uint32_t m)
{
    const struct sy_member *member = &leases->roster->members[m];
    if (leases->shard->index != 0 || member->role != DL_ROLE_LEARNER) {
        return;
    }
    uint32_t h = sy_ledger_find(&leases->ledger, member->uid, member->nonce);
    if (h != SY_NO_HOLDER && leases->members[m].outdated == NULL) {
        bind(leases, m, h);
    }
    for (uint32_t k = 0; k < leases->ledger.holders_end; k++) {
        struct sy_holder *other = &leases->ledger.holders[k];
        if (k != h && other->used && other->learner == member->learner && !other->connected) {
            other->for_good = true; /* Superseded: it is refused from now on. */
        }
    }
}

void sy_lease_leave(struct sy_leases *leases, uint32_t m, enum sy_leave why)
{
    struct sy_holder *holder = holder_of(leases, m);
    if (holder != NULL) {
        holder->connected = false;
        holder->gone_ns = leases->shard->now_ns;
        holder->for_good = why == SY_LEAVE_GOODBYE || why == SY_LEAVE_PREEMPTED || why == SY_LEAVE_SUPERSEDED;
    }
}

/* --- giving back ------------------------------------------------------------------------------------------------- */

static int64_t gone_for_good_ns(const struct sy_leases *leases, const struct sy_holder *holder)
{
    return DL_MIN(holder->gone_ns + sy_links_outage_ns(leases->claims->links, holder->member),
                  sy_passes_recall_ns(&leases->passes, holder));
}

static bool waits_in_round(const struct sy_leases *leases, const struct sy_holder *holder)
{
    for (uint32_t i = 0; holder->member != SY_NO_MEMBER && i < leases->shard->fragment_count; i++) {
        const struct sy_round *round = &leases->rounds->at[i];
        const struct sy_answer *answer = &round->answers[holder->member];
        if (sy_answer_is_late(answer) || (answer->state == SY_ANSWER_RECEIVED && sy_round_is_open(round))) {
            return true;
        }
    }
    return false;
}

static void give_back(struct sy_leases *leases, uint32_t h)
{
    struct sy_holder *holder = &leases->ledger.holders[h];
    uint32_t member = holder->member, learner = holder->learner, count = holder->open_count;
    uint64_t before = sy_ledger_queued(&leases->ledger);
    const char *why = holder->for_good ? "left" : "gone_too_long";
    if (!sy_ledger_give_back(&leases->ledger, h)) {
        return;
    }
    if (member != SY_NO_MEMBER) {
        leases->members[member].holder = SY_NO_HOLDER;
    }
    uint64_t positions = sy_ledger_queued(&leases->ledger) - before;
    if (count > 0) {
        sy_queue_note(leases->shard->queue, false, "data returned learner=%u leases=%u positions=%llu why=%s", learner,
                      count, (unsigned long long)positions, why);
    }
}

/* A learner discards its weights together with a lost lease, so it is not told while a takeover needs them. */
static void tell_lost(struct sy_leases *leases, uint32_t m)
{
    const struct sy_member *member = &leases->roster->members[m];
    uint64_t *lost = &leases->members[m].lost_lease;
    if (*lost == 0 || sy_shard_is_taking_over(leases->shard)) {
        return;
    }
    if (member->connected) {
        sy_queue_note(leases->shard->queue, true,
                      "data lost learner=%u uid=%.40s lease=%llu: it takes the global state anew", member->learner,
                      member->uid, (unsigned long long)*lost);
        queue_lease(leases, m, *lost, 0, 0, true);
    }
    *lost = 0;
}

/* The store derives the high-water mark from the leases, so the one that ends there keeps its length. */
static bool is_below_high_water(const struct sy_leases *leases, const struct sy_open *open)
{
    return open->first + open->count < leases->ledger.positions;
}

static bool may_shorten(const struct sy_leases *leases, const struct sy_open *open)
{
    return open->told && !open->is_declined && is_below_high_water(leases, open);
}

/* Asks a slow learner for what it has not begun of the passes that are handed out, for the others to finish. */
static void recall(struct sy_leases *leases, struct sy_holder *holder)
{
    uint64_t end = sy_passes_handed_out(&leases->passes), least = sy_passes_kept(&leases->passes, holder);
    uint64_t kept = least;
    for (struct sy_open *open = holder->open; open < holder->open + holder->open_count; open++) {
        uint64_t taken = DL_MAX(open->taken, open->counted), count = taken + DL_MAX(kept, (uint64_t)holder->batch);
        if (may_shorten(leases, open) && !open->is_recalled && !open->is_shortened && open->first + count < end &&
            count + 2 * least <= open->count) {
            open->is_recalled = true;
            queue_keep(leases, holder->member, open->lease, count);
        }
        kept -= DL_MIN(kept, open->count - DL_MIN(taken, open->count));
    }
}

/* A learner that rests makes no offer, since its loader may have taken the positions already. If it trains again after
 * all, it may repeat some of them. */
static void take_rest(struct sy_leases *leases, struct sy_holder *holder)
{
    for (struct sy_open *open = holder->open; open < holder->open + holder->open_count; open++) {
        uint64_t trained = DL_MAX(sy_open_reached(open, holder->rest_lease, holder->rest_cursor), open->counted);
        if (trained < open->count && open->told && is_below_high_water(leases, open)) {
            (void)sy_ledger_shorten(&leases->ledger, open, trained);
        }
    }
}

/* A learner repeats its offer until it has an answer. tell_again answers one that was accepted earlier. */
static void take_offer(struct sy_leases *leases, uint32_t m, uint64_t lease, uint64_t kept)
{
    struct sy_holder *holder = holder_of(leases, m);
    struct sy_open *open = holder->open, *end = holder->open + holder->open_count;
    while (open < end && open->lease != lease) {
        open++;
    }
    if (open == end && lease <= holder->done) { /* It was shortened, and has been counted since. */
        queue_lease(leases, m, lease, 0, kept, false);
    }
    if (open == end || kept >= open->count) {
        return;
    }
    open->is_recalled = false;
    if (!may_shorten(leases, open) || kept <= open->counted || !sy_ledger_shorten(&leases->ledger, open, kept)) {
        open->is_declined = true;
        queue_keep(leases, m, lease, UINT32_MAX);
    }
}

void sy_lease_plan(struct sy_leases *leases)
{
    for (uint32_t m = 0; leases->shard->first_version != 0 && m < leases->roster->end; m++) {
        tell_lost(leases, m);
    }
    for (uint32_t h = 0; h < leases->ledger.holders_end; h++) {
        const struct sy_holder *holder = &leases->ledger.holders[h];
        bool there = !holder->used || holder->given_back || holder->connected;
        if (!there && (holder->for_good || leases->shard->now_ns >= gone_for_good_ns(leases, holder)) &&
            !waits_in_round(leases, holder)) {
            give_back(leases, h);
        }
    }
    bool is_paused = false;
    for (uint32_t h = 0; h < leases->ledger.holders_end; h++) {
        struct sy_holder *holder = &leases->ledger.holders[h];
        if (holder->used && holder->connected && holder->rest_lease != 0) {
            take_rest(leases, holder);
        } else if (holder->used && holder->connected && holder->is_paced) {
            recall(leases, holder);
            is_paused = is_paused || has_reached(holder, leases->members[holder->member].stop);
        }
    }
    sy_passes_run(&leases->passes, is_paused);
    queue_ledger(leases);
}

int64_t sy_lease_deadline(const struct sy_leases *leases)
{
    int64_t deadline_ns = INT64_MAX;
    sy_consider(leases->shard, &deadline_ns, sy_passes_deadline(&leases->passes));
    for (uint32_t h = 0; h < leases->ledger.holders_end; h++) {
        const struct sy_holder *holder = &leases->ledger.holders[h];
        if (holder->used && !holder->given_back && !holder->connected) {
            sy_consider(leases->shard, &deadline_ns, gone_for_good_ns(leases, holder));
        }
    }
    return deadline_ns;
}

/* --- asking and granting ----------------------------------------------------------------------------------------- */

static uint64_t lease_length(const struct sy_leases *leases, uint64_t batch)
{
    uint64_t length = leases->shard->spec->training.data.lease_sequences;
    length = length == 0 ? SY_LEASE_STEPS * batch : length;
    return DL_MIN((length + batch - 1) / batch * batch, (uint64_t)UINT32_MAX / batch * batch);
}

/* Former processes of one learner that may have data to give back. Their places are free once that is written, and
 * until then the learner takes no more of them. */
#define LEAVING_MAX 4

/* What the learner does not know of: a grant or a shortening that was lost on its way. */
static bool tell_again(struct sy_leases *leases, uint32_t m, const struct sy_holder *holder, uint64_t last)
{
    bool any = false;
    for (uint32_t i = 0; i < holder->open_count; i++) {
        const struct sy_open *open = &holder->open[i];
        bool may_be_shorter = holder->is_paced && open->count != open->granted && !open->is_shortened;
        any = any || open->lease > last;
        if (open->told && (open->lease > last || may_be_shorter)) {
            queue_lease(leases, m, open->lease, open->first - leases->ledger.data_first, open->count, false);
        }
    }
    return any;
}

/* How many more positions the learner may have at a time: as many as it could have trained on until now, by what is
 * believed of it. A position has a token at least. So nobody can take the data away from the others, whatever size its
 * steps are said to have. */
static uint64_t room_for(struct sy_leases *leases, uint32_t m, uint32_t h)
{
    const struct sy_holder *holder = &leases->ledger.holders[h];
    uint64_t most = sy_claims_believable_tokens(leases->claims, m), has = 0;
    for (uint32_t i = 0; i < holder->open_count; i++) {
        has += holder->open[i].count - holder->open[i].counted;
    }
    return most > has ? most - has : 0;
}

/* A stream in parts says so in the data identity. It is leased a part at a time. 0: other data. */
static uint64_t part_span(const struct sy_leases *leases)
{
    return dl_data_identity_number(leases->identity, "span", 10);
}

/* Ranges from the queue may be short: enough of them for half a lease. */
static void grant(struct sy_leases *leases, uint32_t m, uint32_t h, uint64_t batch)
{
    if (leases->ledger.span > 0) {
        (void)sy_ledger_grant_part(&leases->ledger, h, leases->roster->members[m].admission);
        queue_ledger(leases);
        return;
    }
    uint64_t wanted = sy_passes_lease_length(&leases->passes, &leases->ledger.holders[h], lease_length(leases, batch));
    uint64_t length = DL_MIN(wanted, room_for(leases, m, h)), got = 0;
    const struct sy_member *member = &leases->roster->members[m];
    if (length < wanted && !leases->members[m].was_stinted) {
        leases->members[m].was_stinted = true;
        sy_queue_note(leases->shard->queue, true,
                      "less data than asked for learner=%u uid=%.40s wanted=%llu leased=%llu", member->learner,
                      member->uid, (unsigned long long)wanted, (unsigned long long)length);
    }
    while (2 * got < length) {
        const struct sy_open *open =
            sy_ledger_grant(&leases->ledger, h, length - got, leases->roster->members[m].admission);
        if (open == NULL) {
            break;
        }
        got += open->count;
    }
    queue_ledger(leases);
}

/* The learner keeps what it holds, and goes on with positions that nobody had before the revision ended. They are not
 * recorded, so a restarted syncer hands them out again. */
static void grant_outdated(struct sy_leases *leases, uint32_t m, const struct dl_wire_lease_request *request)
{
    struct sy_lessee *lessee = &leases->members[m];
    uint64_t span = DL_MAX(lessee->outdated_span, UINT64_C(1));
    uint64_t first = (lessee->outdated->positions + span - 1) / span * span;
    uint64_t count = lessee->outdated_span > 0 ? span : lease_length(leases, request->batch);
    if (request->want > 0 && request->last < DL_WIRE_COUNTER_MAX && first + count <= DL_WIRE_COUNTER_MAX) {
        lessee->outdated->positions = first + count;
        queue_lease(leases, m, request->last + 1, first, count, false);
    }
}

void sy_lease_request(struct sy_leases *leases, uint32_t m, const struct dl_wire_lease_request *request)
{
    const struct sy_member *member = &leases->roster->members[m];
    /* The next part of a stream is requested only when the previous one has ended, so the last rounds need it too. So
     * does a learner with short leases. */
    bool is_over =
        leases->shard->phase == SY_ENDED || (leases->shard->finishing && part_span(leases) == 0 && request->least == 0);
    if (!sy_is_learner(member) || leases->shard->index != 0 || is_over || leases->shard->draining) {
        return;
    }
    if (leases->members[m].outdated != NULL) {
        grant_outdated(leases, m, request);
        return;
    }
    struct sy_holder *holder = holder_of(leases, m);
    if (request->last > 0 && (holder == NULL || request->last > holder->newest)) {
        leases->members[m].lost_lease = request->last;
        tell_lost(leases, m);
        return;
    }
    if (holder == NULL && request->want > 0 && sy_ledger_leaving(&leases->ledger, member->learner) < LEAVING_MAX) {
        uint32_t h = sy_ledger_add(&leases->ledger, member->uid, member->nonce, member->learner);
        for (uint32_t k = 0; h != SY_NO_HOLDER && k < leases->roster->end;
             k++) { /* The place may have been another's. */
            leases->members[k].holder = leases->members[k].holder == h ? SY_NO_HOLDER : leases->members[k].holder;
        }
        if (h != SY_NO_HOLDER) {
            bind(leases, m, h);
            holder = &leases->ledger.holders[h];
        }
    }
    if (holder == NULL) {
        return;
    }
    leases->members[m].has_asked = true;
    holder->is_paced = request->least > 0;
    holder->batch = request->batch;
    holder->least = request->least;
    holder->rest_lease = part_span(leases) == 0 ? request->rest_lease : 0; /* A part cannot change its reader. */
    holder->rest_cursor = request->rest_cursor;
    leases->ledger.span = DL_MIN(part_span(leases), (uint64_t)UINT32_MAX);
    leases->passes.length = request->pass > 0 ? request->pass : leases->passes.length;
    if (request->offered_lease > 0 && request->kept > 0 && holder->is_paced) {
        take_offer(leases, m, request->offered_lease, request->kept);
    }
    if (!tell_again(leases, m, holder, request->last) && request->want > 0) {
        grant(leases, m, leases->members[m].holder, request->batch);
    }
}

void sy_lease_progress(struct sy_leases *leases, uint32_t m, const struct dl_wire_meta *meta)
{
    struct sy_holder *holder = holder_of(leases, m);
    uint64_t before = leases->claims->reports->members[m].tokens;
    if (holder != NULL && holder->is_paced) {
        sy_passes_progress(&leases->passes, holder, meta, meta->tokens - DL_MIN(meta->tokens, before));
    }
}

/* Leases are used in order, so a learner pauses only after its last position below the limit. Synchronous learners
 * would wait for one that pauses. */
static struct sy_lease_stop find_stop(const struct sy_leases *leases, const struct sy_holder *holder)
{
    struct sy_lease_stop stop = {0};
    bool pauses = !leases->shard->finishing && leases->shard->spec->sync.mode != DL_SYNC_SYNCHRONOUS;
    uint64_t limit = pauses ? leases->passes.limit : SY_NO_LIMIT;
    for (const struct sy_open *open = holder->open; open < holder->open + holder->open_count; open++) {
        if (open->first + open->count <= limit) {
            stop = (struct sy_lease_stop){0};
        } else if (stop.lease == 0 || open->first < limit) {
            stop = (struct sy_lease_stop){.lease = open->lease, .cursor = limit - DL_MIN(limit, open->first)};
        }
    }
    return stop;
}

void sy_lease_run(struct sy_leases *leases)
{
    struct sy_ledger *ledger = &leases->ledger;
    for (uint32_t h = 0; h < ledger->holders_end; h++) {
        const struct sy_holder *holder = &ledger->holders[h];
        if (!holder->used || !holder->connected || !holder->is_paced || holder->rest_lease != 0) {
            continue;
        }
        struct sy_lease_stop *told = &leases->members[holder->member].stop;
        /* A paused learner asks for nothing, so it is given what has come back. */
        if (has_reached(holder, *told) && ledger->queue_count > 0 && ledger->queue[0].first < leases->passes.limit &&
            leases->passes.limit != SY_NO_LIMIT && holder->open_count + 1 < SY_LEASES_PER_HOLDER) {
            grant(leases, holder->member, h, holder->batch);
        }
        struct sy_lease_stop stop = find_stop(leases, holder);
        if (stop.lease != told->lease || stop.cursor != told->cursor) {
            *told = stop;
            queue_lease(leases, holder->member, holder->newest, 0, 0, false);
        }
    }
}

void sy_lease_changes(struct sy_leases *leases, struct sy_ledger_changes *changes)
{
    leases->is_queued = false;
    sy_ledger_changes(&leases->ledger, changes);
    leases->awaited = changes->serial;
}

void sy_lease_durable(struct sy_leases *leases, uint64_t serial)
{
    for (uint32_t h = 0; h < leases->ledger.holders_end; h++) {
        struct sy_holder *holder = &leases->ledger.holders[h];
        for (uint32_t i = 0; holder->used && i < holder->open_count; i++) {
            struct sy_open *open = &holder->open[i];
            if ((open->told && !open->is_shortened) || open->dirty || open->serial > serial) {
                continue;
            }
            open->told = true;
            open->is_shortened = false;
            /* A learner ignores a lease that follows a newer one, and its next push would count it as trained. */
            if (holder->connected && leases->members[holder->member].has_asked) {
                queue_lease(leases, holder->member, open->lease, open->first - leases->ledger.data_first, open->count,
                            false);
            }
        }
        sy_ledger_count(&leases->ledger, h, 0, 0); /* Closes the leases of which nothing is left. */
    }
    leases->awaited = serial >= leases->awaited ? 0 : leases->awaited;
    queue_ledger(leases);
}

/* --- pushes ------------------------------------------------------------------------------------------------------ */

enum dl_verdict sy_lease_judge(const struct sy_leases *leases, uint32_t m, const struct dl_wire_push *push)
{
    return leases->shard->index != 0 || leases->members[m].outdated != NULL
               ? DL_VERDICT_ACCEPTED
               : sy_ledger_judge(&leases->ledger, leases->members[m].holder, push->facts.lease, push->facts.cursor);
}

void sy_lease_count(struct sy_leases *leases, const struct sy_participant *who)
{
    if (leases->shard->index == 0) {
        sy_ledger_count(&leases->ledger, leases->members[who->member].holder, who->facts.lease, who->facts.cursor);
    }
}

enum dl_rc sy_lease_restore(struct sy_leases *leases, const struct sy_ledger_state *state, struct dl_err *err)
{
    assert(!leases->shard->started && leases->shard->index == 0);
    enum dl_rc rc = sy_ledger_restore(&leases->ledger, state, err);
    for (uint32_t m = 0; rc == DL_OK && m < leases->roster->end; m++) {
        const struct sy_member *member = &leases->roster->members[m];
        uint32_t h = sy_ledger_find(&leases->ledger, member->uid, member->nonce);
        if (h != SY_NO_HOLDER) {
            leases->members[m].holder = h;
            leases->ledger.holders[h].member = m;
            leases->ledger.holders[h].for_good =
                member->left_why == SY_LEAVE_GOODBYE || sy_roster_is_superseded(leases->roster, m);
        }
    }
    return rc;
}

/* The core's clock begins: whoever had leases before a restart is gone since now. */
void sy_lease_start(struct sy_leases *leases)
{
    for (uint32_t h = 0; h < leases->ledger.holders_end; h++) {
        leases->ledger.holders[h].gone_ns = leases->shard->now_ns;
    }
}
