/* wk_link, the job's data: what the trainer takes, what is asked of shard 0, and what a push says of it. */
#include "worker/link/core/lease.h"

#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "worker/link/core/conn.h"
#include "worker/link/core/fragment.h"
#include "worker/link/core/notes.h"

#define LATENCIES_PER_LEASE 4 /* The next lease is asked for at half of this one, and may take twice as long to come. */

static uint64_t left(const struct wk_data *data)
{
    uint64_t sum = 0;
    for (uint32_t i = 0; i < data->held_count; i++) {
        sum += data->held[i].count - data->held[i].offered;
    }
    return sum - data->taken;
}

/* Leases are used in order, since a push counts all before its own. So an open offer also holds back later leases. */
static uint64_t available(const struct wk_data *data)
{
    return data->held_count == 0 ? 0 : data->held[0].count - data->held[0].offered - data->taken;
}

static const struct wk_lease *first_offer(const struct wk_data *data)
{
    for (uint32_t i = 0; i < data->held_count; i++) {
        if (data->held[i].offered > 0) {
            return &data->held[i];
        }
    }
    return NULL;
}

static bool awaits_answer(const struct wk_data *data)
{
    return data->asked || first_offer(data) != NULL;
}

/* A lease that lasts is asked for when half of the newest one is used. */
static bool wants_more(const struct wk_data *data)
{
    const struct wk_lease *last = data->held_count == 0 ? NULL : &data->held[data->held_count - 1];
    return !data->rests && (last == NULL || 2 * left(data) <= last->count - last->offered);
}

static void ask_when_half_used(struct wk_data *data)
{
    if (!data->asked && wants_more(data)) {
        data->asks = true;
    }
}

/* --- the trainer's side ------------------------------------------------------------------------------------------ */

static void set_rest(struct wk_data *data, bool rests)
{
    data->asks = data->asks || rests != data->rests;
    data->rests = rests;
}

void wk_link_rest(struct wk_link *link)
{
    set_rest(&link->data, link->data.is_paced);
}

/* Finalizer of splitmix64: incarnations begin far from one another. */
static uint64_t unleased_first(uint64_t nonce)
{
    uint64_t x = nonce + UINT64_C(0x9E3779B97F4A7C15);
    x = (x ^ (x >> 30)) * UINT64_C(0xBF58476D1CE4E5B9);
    x = (x ^ (x >> 27)) * UINT64_C(0x94D049BB133111EB);
    return WK_UNLEASED_FIRST + ((x ^ (x >> 31)) >> 5);
}

/* What was trained on leased data while a fragment is taken anew would be lost with the fragment. */
static bool takes_anew(const struct wk_link *link)
{
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        if (link->fragments[p].version == 0) {
            return true;
        }
    }
    return false;
}

static void take_unleased(struct wk_link *link, uint64_t count, struct wk_range *range)
{
    struct wk_data *data = &link->data;
    if (data->unleased == 0) {
        data->unleased_first = unleased_first(link->identity.nonce);
    }
    *range = (struct wk_range){.first = data->unleased_first + data->unleased, .count = count};
    data->unleased += count;
}

static void drop_first(struct wk_data *data)
{
    memmove(data->held, data->held + 1, --data->held_count * sizeof *data->held);
    data->taken = 0;
}

static void take_leased(struct wk_data *data, uint64_t count, struct wk_range *range)
{
    struct wk_lease *head = &data->held[0];
    *range = (struct wk_range){
        .lease = head->lease, .first = head->first + data->taken, .count = DL_MIN(count, available(data))};
    data->taken += range->count;
    data->at_lease = head->lease;
    data->at_cursor = data->taken;
    if (data->taken == head->count) {
        drop_first(data);
    }
}

/* For the tape: from which sequence of this incarnation on they come from where. */
static void note_source(struct wk_link *link, const struct wk_range *range, uint64_t left_of_lease)
{
    struct wk_data *data = &link->data;
    if (data->begun && data->source == range->lease) {
        return;
    }
    data->begun = true;
    data->source = range->lease;
    char text[DL_TAPE_TEXT_MAX];
    snprintf(text, sizeof text, "taken=%llu", (unsigned long long)data->sequences);
    wk_link_tape(link, "data", DL_TAPE_NO_FRAGMENT, range->lease, range->first, left_of_lease, text);
    if (range->lease == 0) {
        wk_note(link, 1, "training without a lease of data step=%llu %s", (unsigned long long)link->boundary.step,
                text);
    }
}

/* Keeps what was taken ahead of the step that trains on it. `count` more are; at_lease and at_cursor say how far. */
static void queue(struct wk_data *data, uint64_t lease, uint64_t count)
{
    struct wk_taken *last = data->ahead_count == 0 ? NULL : &data->ahead[data->ahead_count - 1];
    if (last != NULL && last->lease == lease) {
        last->count += count;
        last->cursor = lease == 0 ? 0 : data->at_cursor;
        return;
    }
    if (data->ahead_count == WK_TAKEN_MAX) {
        /* The two oldest become one, which counts when all of it was trained on: late, but never too early. */
        data->ahead[1].before += data->ahead[0].before + data->ahead[0].count;
        data->ahead_count--;
        memmove(data->ahead, data->ahead + 1, data->ahead_count * sizeof *data->ahead);
    }
    data->ahead[data->ahead_count++] =
        (struct wk_taken){.lease = lease, .count = count, .cursor = lease == 0 ? 0 : data->at_cursor};
}

/* The cursor goes on past the oldest `sequences` of those. */
static void train_on(struct wk_data *data, uint64_t sequences)
{
    while (sequences > 0 && data->ahead_count > 0) {
        struct wk_taken *first = &data->ahead[0];
        uint64_t before = DL_MIN(sequences, first->before), count = DL_MIN(sequences - before, first->count);
        first->before -= before;
        first->count -= count;
        sequences -= before + count;
        if (count > 0 && first->lease != 0) {
            data->lease = first->lease;
            data->cursor = first->cursor - first->count;
        }
        if (first->count == 0) {
            data->ahead_count--;
            memmove(first, first + 1, data->ahead_count * sizeof *first);
        }
    }
}

void wk_link_data(struct wk_link *link, uint64_t count, struct wk_range *range)
{
    struct wk_data *data = &link->data;
    assert(data->batch > 0 && count > 0);
    uint64_t left_of_lease = 0;
    set_rest(data, false);
    if (available(data) == 0 || takes_anew(link)) {
        take_unleased(link, count, range);
    } else {
        left_of_lease = data->held[0].count - data->taken;
        take_leased(data, count, range);
    }
    note_source(link, range, left_of_lease);
    queue(data, range->lease, range->count);
    data->sequences += range->count;
    ask_when_half_used(data);
}

uint64_t wk_link_trained(struct wk_link *link, uint64_t sequences)
{
    struct wk_data *data = &link->data;
    uint64_t ahead = 0;
    for (uint32_t i = 0; i < data->ahead_count; i++) {
        ahead += data->ahead[i].before + data->ahead[i].count;
    }
    ahead -= data->trained;
    if (sequences <= ahead) {
        set_rest(data, data->rests && sequences == 0);
        data->counts = true;
        data->trained += sequences;
    }
    return ahead;
}

void wk_lease_boundary(struct wk_link *link)
{
    struct wk_data *data = &link->data;
    if (data->counts) {
        train_on(data, data->trained);
        data->trained = 0;
        return;
    }
    data->ahead_count = 0;
    data->lease = data->at_lease;
    data->cursor = data->at_cursor;
}

bool wk_lease_awaited(struct wk_link *link, int64_t now_ns, int64_t *until_ns)
{
    struct wk_data *data = &link->data;
    if (data->batch == 0 || data->wait_until_ns == INT64_MAX) {
        return false;
    }
    if (data->wait_until_ns < 0) {
        data->wait_until_ns = now_ns + WK_LEASE_WAIT_MS * WK_NS_PER_MS;
    }
    if (data->held_count > 0 || link->ending.leaving || now_ns >= data->wait_until_ns) {
        data->wait_until_ns = INT64_MAX;
        return false;
    }
    *until_ns = data->wait_until_ns;
    return true;
}

static bool can_be_answered(const struct wk_link *link)
{
    bool is_ending = link->ending.leaving || link->conns[0].stopped || link->ending.outcome.end != WK_END_NONE;
    return !is_ending && link->conns[0].state == WK_CONN_READY;
}

bool wk_lease_is_stopped(const struct wk_link *link)
{
    const struct wk_data *data = &link->data;
    uint64_t lease = data->held_count > 0 ? data->held[0].lease : 0, cursor = data->taken;
    if (data->ahead_count > 0) {
        lease = data->ahead[0].before > 0 ? 0 : data->ahead[0].lease;
        cursor = data->ahead[0].cursor - data->ahead[0].count;
    }
    bool is_beyond = lease > data->stop_lease || (lease == data->stop_lease && cursor >= data->stop_cursor);
    return data->stop_lease != 0 && is_beyond && link->boundary.step > 0 && can_be_answered(link);
}

void wk_link_pace_data(struct wk_link *link, uint64_t pass)
{
    struct wk_data *data = &link->data;
    data->asks = data->asks || (link->terms.welcomed && (!data->is_paced || pass != data->pass));
    data->is_paced = true;
    data->pass = pass;
}

bool wk_link_awaits_data(struct wk_link *link, int64_t now_ns, uint64_t count, int64_t *until_ns)
{
    struct wk_data *data = &link->data;
    set_rest(data, false);
    if (!data->is_paced || available(data) > 0 || !can_be_answered(link) || takes_anew(link)) {
        return false;
    }
    data->lacks = count;
    data->dry_ns = data->dry_ns == 0 ? now_ns : data->dry_ns;
    ask_when_half_used(data);
    *until_ns = data->dry_ns + WK_LEASE_WAIT_MS * WK_NS_PER_MS;
    return now_ns < *until_ns;
}

/* --- the network side -------------------------------------------------------------------------------------------- */

void wk_lease_welcomed(struct wk_link *link)
{
    struct wk_data *data = &link->data;
    data->asks = data->batch > 0; /* Also to hear whether what it holds is still its. */
    data->asked = false;
    data->stop_lease = 0;
}

void wk_lease_report(const struct wk_link *link, uint32_t shard, struct dl_wire_meta *meta)
{
    const struct wk_data *data = &link->data;
    bool reports = data->is_paced && shard == 0;
    meta->lease = reports ? data->lease : 0;
    meta->cursor = reports ? data->cursor : 0;
    meta->taken_lease = reports ? data->at_lease : 0;
    meta->taken_cursor = reports ? data->at_cursor : 0;
}

/* The shortest lease with which the trainer need not wait for the next one. */
static uint32_t least_lease(const struct wk_link *link)
{
    const struct wk_data *data = &link->data;
    uint64_t steps = link->boundary.step_ns == 0 ? 0 : LATENCIES_PER_LEASE * data->latency_ns / link->boundary.step_ns;
    return (uint32_t)DL_MIN(data->lacks + (DL_MIN(steps, (uint64_t)UINT16_MAX) + 1) * data->batch,
                            (uint64_t)UINT32_MAX);
}

bool wk_lease_send(struct wk_link *link, int64_t now_ns, uint32_t shard, struct dl_wire_message *out)
{
    struct wk_data *data = &link->data;
    bool again = awaits_answer(data) && now_ns - data->asked_ns >= WK_LEASE_RETRY_MS * WK_NS_PER_MS;
    if (shard != 0 || (!data->asks && !again) || link->ending.leaving) {
        return false;
    }
    const struct wk_lease *offer = first_offer(data);
    bool want = wants_more(data);
    data->asks = false;
    data->asked = want;
    data->asked_ns = now_ns;
    out->type = DL_WIRE_LEASE_REQUEST;
    out->as.lease_request = (struct dl_wire_lease_request){.last = data->newest,
                                                           .batch = data->batch,
                                                           .want = want,
                                                           .least = data->is_paced ? least_lease(link) : 0,
                                                           .pass = data->pass,
                                                           .rest_lease = data->rests ? data->lease : 0,
                                                           .rest_cursor = data->rests ? data->cursor : 0};
    if (offer != NULL) {
        out->as.lease_request.offered_lease = offer->lease;
        out->as.lease_request.kept = (uint32_t)(offer->count - offer->offered);
    }
    return true;
}

int64_t wk_lease_deadline(const struct wk_link *link)
{
    const struct wk_data *data = &link->data;
    return awaits_answer(data) && !link->ending.leaving && link->conns[0].state == WK_CONN_READY
               ? data->asked_ns + WK_LEASE_RETRY_MS * WK_NS_PER_MS
               : INT64_MAX;
}

void wk_lease_lost(struct wk_link *link)
{
    struct wk_data *data = &link->data;
    if (data->newest == 0) {
        return; /* Heard before. */
    }
    wk_note(link, 2, "leases of data were given to others while this learner was away: taking the global state anew");
    data->held_count = 0;
    data->taken = data->newest = data->at_lease = data->at_cursor = data->lease = data->cursor = 0;
    for (uint32_t i = 0; i < data->ahead_count; i++) {
        data->ahead[i].lease = 0; /* Trained on all the same, if it is. */
    }
    data->revoked++;
    wk_fragments_forget_all(link);
    for (uint32_t i = 0; i < link->shards; i++) {
        wk_close(link, i, "%s", "its leases of data are lost");
    }
}

/* The syncer has given the rest of a lease to others. Older syncers do that without an offer, and what was taken of the
 * rest is then trained on twice. */
static void shorten(struct wk_data *data, struct wk_lease *held, uint64_t count)
{
    held->offered -= DL_MIN(held->offered, held->count - count);
    held->count = count;
    if (held == data->held && data->taken >= count) {
        drop_first(data);
    }
    ask_when_half_used(data);
}

/* An offer stands until the syncer answers. It leaves the trainer a step, so that it rarely waits for that. */
static void offer_rest(struct wk_data *data, struct wk_lease *held, uint32_t keep)
{
    uint64_t kept = DL_MAX((uint64_t)keep, (held == data->held ? data->taken : 0) + data->batch);
    if (keep == UINT32_MAX) {
        held->offered = 0;
    } else if (held->offered == 0 && kept < held->count) {
        held->offered = held->count - kept;
    }
}

static void change_held(struct wk_data *data, const struct dl_wire_lease *lease)
{
    const struct wk_lease *offer = first_offer(data);
    uint64_t offered_before = offer == NULL ? 0 : offer->lease;
    bool was_dry = available(data) == 0;
    for (struct wk_lease *held = data->held; held < data->held + data->held_count; held++) {
        if (held->lease == lease->lease && lease->keep > 0) {
            offer_rest(data, held, lease->keep);
        } else if (held->lease == lease->lease && lease->count > 0 && lease->count < held->count) {
            shorten(data, held, lease->count);
        }
    }
    offer = first_offer(data);
    data->asks = data->asks || (offer != NULL && offer->lease != offered_before);
    if (was_dry && available(data) > 0) {
        data->lacks = 0;
        data->dry_ns = 0;
    }
}

void wk_lease_received(struct wk_link *link, int64_t now_ns, const struct dl_wire_lease *lease)
{
    struct wk_data *data = &link->data;
    if (lease->revoked != 0) {
        if (lease->lease >= data->newest) {
            wk_lease_lost(link);
        }
        return;
    }
    data->stop_lease = lease->stop_lease;
    data->stop_cursor = lease->stop_cursor;
    change_held(data, lease);
    if (lease->lease <= data->newest || lease->count == 0 || data->held_count == WK_LEASES_MAX) {
        return; /* A repeat. Or no room: it is told again once there is. */
    }
    data->held[data->held_count++] =
        (struct wk_lease){.lease = lease->lease, .first = lease->first, .count = lease->count};
    data->newest = lease->lease;
    if (data->asked) {
        uint64_t latency_ns = (uint64_t)(now_ns - data->asked_ns);
        data->latency_ns = data->latency_ns == 0 ? latency_ns : (3 * data->latency_ns + latency_ns) / 4;
    }
    data->asked = false;
    data->lacks = 0;
    data->dry_ns = 0;
    data->leases++;
}

/* --- views ------------------------------------------------------------------------------------------------------- */

bool wk_link_asks_for_data(const struct wk_link *link)
{
    return link->data.asks;
}

void wk_link_data_view(const struct wk_link *link, struct wk_data_view *view)
{
    *view = (struct wk_data_view){.leases = link->data.leases,
                                  .sequences = link->data.sequences,
                                  .unleased = link->data.unleased,
                                  .revoked = link->data.revoked};
}

const char *wk_lease_check(const struct wk_link *link)
{
    const struct wk_data *data = &link->data;
    for (uint32_t i = 0; i < data->held_count; i++) {
        if (data->held[i].count == 0 || (i > 0 && data->held[i].lease <= data->held[i - 1].lease)) {
            return "leases do not ascend, or one is empty";
        }
        if (data->held[i].offered + (i == 0 ? data->taken : 0) > data->held[i].count) {
            return "positions are both taken and offered";
        }
        if (data->held[i].lease > data->newest) {
            return "a lease is held that was not received";
        }
    }
    if (data->taken > 0 && (data->held_count == 0 || data->taken >= data->held[0].count)) {
        return "more is taken of a lease than it has";
    }
    if (data->lease > data->at_lease || (data->lease == data->at_lease && data->cursor > data->at_cursor)) {
        return "a boundary has seen more data than was taken";
    }
    return data->batch == 0 && data->held_count > 0 ? "data is leased that nobody uses" : NULL;
}
