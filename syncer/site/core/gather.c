/* Decides which held pushes make a sum, when, and on whose connection it goes (gather.h). */
#include "syncer/site/core/gather.h"

#include <inttypes.h>
#include <math.h>
#include <string.h>

#include "common/mem.h"
#include "common/tensor/packing.h"
#include "syncer/merge/sum.h"

#define SIMILAR 1.5       /* A learner whose steps take longer than this many times the first one's is not awaited. */
#define WAIT_STEPS 2.25   /* Each takes its snapshot at its next step boundary, and may encode it during a step. */
#define WARMUP_STEPS 0.25 /* There they are at their boundaries already, and everybody waits for the merge. */
#define SLACK_NS 50e6     /* For the scheduler. */
#define STEP_NS_MAX 3.6e12
#define STEPS_IN_MEAN 4
#define SHORTAGE_NS INT64_C(600000000000) /* Several intervals, even with long steps. */

struct group { /* Pushes whose data go as one. The connection of `carrier` sends them. */
    struct sy_hold *carrier;
    uint32_t count;
    struct sy_hold *holds[DL_SUMMANDS_MAX]; /* In the order of learner ids, like `pushes`. */
    struct sy_push pushes[DL_SUMMANDS_MAX];
    uint8_t summands[DL_SUMMANDS_BYTES_MAX];
    bool has_begun;
    uint64_t sent;
    uint8_t chunk[];
};

struct sy_hold {
    TAILQ_ENTRY(sy_hold) others;
    struct sy_sender *sender;
    enum {
        GATHERING,
        GROUPED,
        WITHDRAWN, /* The syncer has yet to be told. */
        UNWANTED,  /* The rest of its chunks are thrown away. */
    } state;
    struct dl_wire_push head;
    struct dl_wire_hold answer; /* Ticket 0: none has come. */
    bool is_alone;
    uint8_t *data;
    uint64_t filled;
    uint32_t chunk_bytes; /* The learner's, who knows how soon control messages must pass on its link. */
    double squares;
    int64_t announced_ns, answered_ns, filled_ns;
    struct group *group;
};

/* --- holds --- */

static struct sy_hold *hold_of(const struct sy_sender *sender, uint32_t fragment)
{
    struct sy_hold *hold = TAILQ_FIRST(&sender->holds);
    while (hold != NULL && hold->head.fragment != fragment) {
        hold = TAILQ_NEXT(hold, others);
    }
    return hold;
}

static struct sy_hold *hold_of_transfer(const struct sy_sender *sender, uint64_t transfer)
{
    struct sy_hold *hold = TAILQ_FIRST(&sender->holds);
    while (hold != NULL && hold->head.transfer != transfer) {
        hold = TAILQ_NEXT(hold, others);
    }
    return hold;
}

static struct dl_packing packing_of(const struct sy_gather *gather, const struct dl_wire_push *push)
{
    return dl_packing_of_push(&gather->layout->fragments[push->fragment], (enum dl_codec)push->codec,
                              push->has_tail != 0);
}

static bool is_full(const struct sy_hold *hold)
{
    return hold->filled == hold->head.bytes;
}

static bool is_ready(const struct sy_hold *hold)
{
    return hold->state == GATHERING && is_full(hold) && hold->answer.ticket != 0;
}

static bool goes_alone(const struct sy_hold *hold)
{
    return hold->is_alone || hold->sender->is_leaving || !isfinite(hold->squares);
}

static void release_data(struct sy_hold *hold)
{
    if (hold->data != NULL) {
        free(dl_take(hold->data));
        hold->sender->gather->cache->reserved -= hold->head.bytes;
    }
}

static void free_hold(struct sy_hold *hold)
{
    release_data(hold);
    hold->sender->gather->cache->changes++;
    TAILQ_REMOVE(&hold->sender->holds, hold, others);
    free(hold);
}

static void end_group(struct group *group, bool is_received)
{
    group->carrier->sender->backlog_bytes -= group->carrier->head.bytes - group->sent;
    for (uint32_t i = 0; i < group->count; i++) {
        struct sy_hold *hold = group->holds[i];
        hold->group = NULL;
        hold->state = WITHDRAWN;
        release_data(hold);
        if (is_received) {
            free_hold(hold);
        }
    }
    free(group);
}

static void lose(struct sy_hold *hold)
{
    if (hold->group != NULL) {
        end_group(hold->group, false);
    }
    free_hold(hold);
}

/* --- senders --- */

void sy_gather_leave(struct sy_sender *sender)
{
    if (sender->gather == NULL) {
        return;
    }
    for (struct sy_hold *hold = TAILQ_FIRST(&sender->holds), *next; hold != NULL; hold = next) {
        next = TAILQ_NEXT(hold, others);
        lose(hold);
    }
    LIST_REMOVE(sender, others);
    sender->gather->cache->changes++;
    sender->gather = NULL;
}

void sy_gather_release(struct sy_gather *gather)
{
    while (!LIST_EMPTY(&gather->senders)) {
        sy_gather_leave(LIST_FIRST(&gather->senders));
    }
    sy_filter_release(&gather->filter);
    dl_layout_free(dl_take(gather->layout));
}

static enum dl_rc begin_epoch(struct sy_gather *gather, const struct dl_wire_welcome *welcome,
                              struct dl_bytes_view table, struct dl_err *err)
{
    DL_AUTO_FREE struct dl_tensor *tensors = NULL;
    struct dl_layout *layout = NULL;
    uint32_t count = 0;
    sy_gather_release(gather);
    enum dl_rc rc = dl_tensors_decode(table.bytes, table.size, &tensors, &count, err);
    if (rc == DL_OK) {
        rc =
            dl_layout_new(tensors, count, welcome->fragments_total, (enum dl_layout_kind)welcome->layout, &layout, err);
    }
    if (rc != DL_OK) {
        return rc;
    }
    rc = layout->hash == welcome->layout_hash ? sy_filter_init(&gather->filter, layout, welcome, err)
                                              : dl_err_set(err, DL_EINVAL, "the job has another layout");
    if (rc != DL_OK) {
        dl_layout_free(layout);
        return rc;
    }
    gather->layout = layout;
    gather->epoch = welcome->epoch;
    return DL_OK;
}

enum dl_rc sy_gather_join(struct sy_gather *gather, struct sy_sender *sender, const struct dl_wire_welcome *welcome,
                          struct dl_bytes_view tensors, struct dl_err *err)
{
    sy_gather_leave(sender);
    bool is_known =
        gather->layout != NULL && gather->epoch == welcome->epoch && gather->layout->hash == welcome->layout_hash;
    enum dl_rc rc = is_known ? DL_OK : begin_epoch(gather, welcome, tensors, err);
    if (rc != DL_OK) {
        return rc;
    }
    /* The syncer has closed an earlier connection with this id, although its end may not have shown here. */
    for (struct sy_sender *at = LIST_FIRST(&gather->senders), *next; at != NULL; at = next) {
        next = LIST_NEXT(at, others);
        if (at->learner == welcome->learner) {
            sy_gather_leave(at);
        }
    }
    *sender = (struct sy_sender){.gather = gather, .learner = welcome->learner};
    TAILQ_INIT(&sender->holds);
    LIST_INSERT_HEAD(&gather->senders, sender, others);
    return DL_OK;
}

/* --- messages that arrive --- */

void sy_gather_observe(struct sy_sender *sender, const struct dl_wire_message *message)
{
    bool was_leaving = sender->is_leaving;
    if (message->type == DL_WIRE_META) {
        int64_t step_ns = (int64_t)fmin((double)message->as.meta.step_ns, STEP_NS_MAX);
        sender->step_ns += (step_ns - sender->step_ns) / (sender->step_ns == 0 ? 1 : STEPS_IN_MEAN);
        sender->is_leaving |= message->as.meta.is_leaving != 0;
        sender->is_absent = false;
    } else if (message->type == DL_WIRE_PULL) {
        sender->is_pulled[message->as.pull.fragment] |= message->as.pull.min_base != 0;
        sender->is_in_warmup = (message->as.pull.flags & DL_PULL_WARMUP) != 0;
    } else if (message->type == DL_WIRE_PUSH_NONE) {
        sender->is_pulled[message->as.push_none.fragment] = false;
    } else {
        sender->is_leaving = true;
    }
    sender->gather->cache->changes += message->type == DL_WIRE_PUSH_NONE || sender->is_leaving != was_leaving;
}

static bool has_company(const struct sy_sender *sender)
{
    return LIST_FIRST(&sender->gather->senders) != sender || LIST_NEXT(sender, others) != NULL;
}

/* Updates keep the rest, since one that finds no room crosses the link once per learner. */
static bool has_room_for(const struct sy_cache *cache, uint64_t bytes)
{
    return cache->reserved + bytes <= cache->bytes_max / 2 && sy_cache_has_room(cache, bytes);
}

void sy_gather_on_shortage(struct sy_gather *gather)
{
    gather->shortage_ns = gather->now_ns + SHORTAGE_NS;
}

bool sy_gather_on_push(struct sy_sender *sender, const struct dl_wire_push *push)
{
    struct sy_gather *gather = sender->gather;
    struct sy_hold *earlier = hold_of(sender, push->fragment);
    sender->is_pulled[push->fragment] = false;
    gather->cache->changes++;
    if (earlier != NULL && earlier->state == UNWANTED) {
        free_hold(dl_take(earlier));
    }
    const struct dl_fragment *fragment =
        push->fragment < gather->layout->fragment_count ? &gather->layout->fragments[push->fragment] : NULL;
    if (earlier != NULL || sender->is_leaving || !has_company(sender) || push->facts.base_version == 0 ||
        fragment == NULL || !sy_sum_suits(fragment, push->has_tail != 0) ||
        push->bytes != dl_packing_bytes(packing_of(gather, push))) {
        return false;
    }
    if (!has_room_for(gather->cache, push->bytes)) {
        sy_gather_on_shortage(gather);
        return false;
    }
    struct sy_hold *hold = malloc(sizeof *hold);
    uint8_t *data = malloc(push->bytes);
    if (hold == NULL || data == NULL) {
        free(hold);
        free(data);
        return false;
    }
    *hold = (struct sy_hold){.sender = sender, .head = *push, .data = data, .announced_ns = gather->now_ns};
    gather->cache->reserved += push->bytes;
    TAILQ_INSERT_TAIL(&sender->holds, hold, others);
    return true;
}

bool sy_gather_holds(const struct sy_sender *sender, uint64_t transfer)
{
    return hold_of_transfer(sender, transfer) != NULL;
}

/* As for the syncer's guard, the norm is that of the weights, and buffers only have to be finite. */
static void measure(struct sy_hold *hold, struct sy_chunk chunk)
{
    const struct dl_packed push = {packing_of(hold->sender->gather, &hold->head), hold->data};
    uint64_t first = dl_packing_blocks_in(push.packing, chunk.offset),
             end = dl_packing_blocks_in(push.packing, hold->filled);
    uint64_t middle = dl_packing_split(push.packing, first * DL_BLOCK, end * DL_BLOCK) / DL_BLOCK;
    const struct dl_encoded tail = dl_packed_at(push, middle * DL_BLOCK);
    hold->squares = isfinite(dl_codec_sum_squares(tail.codec, tail.bytes, end - middle, 0))
                        ? dl_codec_sum_squares(push.packing.codec, chunk.data, middle - first, hold->squares)
                        : (double)NAN;
}

enum dl_rc sy_gather_on_chunk(struct sy_sender *sender, struct sy_chunk chunk, struct dl_err *err)
{
    struct sy_hold *hold = hold_of_transfer(sender, chunk.transfer);
    size_t block_bytes = dl_codec_block_bytes((enum dl_codec)hold->head.codec);
    if (chunk.offset != hold->filled || chunk.bytes == 0 || chunk.bytes > hold->head.bytes - hold->filled ||
        chunk.bytes % block_bytes != 0) {
        return dl_err_set(err, DL_EPROTO, "a chunk of learner %u does not continue its push of fragment %u",
                          sender->learner, hold->head.fragment);
    }
    hold->filled += chunk.bytes;
    if (hold->state == UNWANTED) {
        if (is_full(hold)) {
            free_hold(hold);
        }
        return DL_OK;
    }
    memcpy(hold->data + chunk.offset, chunk.data, chunk.bytes);
    measure(hold, chunk);
    hold->chunk_bytes = DL_MAX(hold->chunk_bytes, chunk.bytes);
    hold->filled_ns = sender->gather->now_ns;
    return DL_OK;
}

void sy_gather_on_hold(struct sy_sender *sender, const struct dl_wire_hold *answer)
{
    struct sy_hold *hold = hold_of_transfer(sender, answer->transfer);
    if (hold == NULL) {
        return;
    }
    if (answer->state == DL_HOLD_AWAITED || answer->state == DL_HOLD_ALONE) {
        hold->answer = *answer;
        hold->answered_ns = sender->gather->now_ns;
        hold->is_alone = answer->state == DL_HOLD_ALONE || !(answer->weight > 0 && isfinite(answer->weight));
    } else if (answer->state == DL_HOLD_RECEIVED && hold->group != NULL) {
        end_group(hold->group, true);
    } else if (is_full(hold)) {
        lose(hold);
    } else {
        hold->state = UNWANTED;
        release_data(hold);
    }
    sender->gather->cache->changes++;
}

bool sy_gather_is_settled(const struct sy_sender *sender)
{
    const struct sy_hold *hold = TAILQ_FIRST(&sender->holds);
    while (hold != NULL && !is_full(hold)) {
        hold = TAILQ_NEXT(hold, others);
    }
    return hold == NULL;
}

/* --- making sums --- */

static bool fits(const struct sy_hold *hold, const struct sy_hold *first)
{
    return hold->state == GATHERING && !goes_alone(hold) && hold->head.codec == first->head.codec &&
           hold->head.facts.base_version == first->head.facts.base_version;
}

/* Whether the sender's push may yet join `first`. */
static bool is_awaited(const struct sy_sender *sender, const struct sy_hold *first)
{
    const struct sy_hold *hold = hold_of(sender, first->head.fragment);
    if (sender->is_leaving || sender->is_absent) {
        return false;
    }
    return hold != NULL && hold->state == GATHERING
               ? fits(hold, first) && !is_ready(hold)
               : sender->is_pulled[first->head.fragment] &&
                     (double)sender->step_ns <= SIMILAR * (double)first->sender->step_ns + SLACK_NS;
}

/* The others' answers from the syncer may queue behind updates, so they get twice as long as this one's took. */
static bool is_due(const struct sy_hold *first)
{
    const struct sy_gather *gather = first->sender->gather;
    double steps = first->sender->is_in_warmup ? WARMUP_STEPS : WAIT_STEPS;
    double waited_ns = (double)(gather->now_ns - DL_MAX(first->filled_ns, first->answered_ns)) -
                       2 * (double)(first->answered_ns - first->announced_ns) - SLACK_NS;
    for (const struct sy_sender *at = LIST_FIRST(&gather->senders); at != NULL; at = LIST_NEXT(at, others)) {
        if (is_awaited(at, first) && waited_ns < steps * (double)DL_MAX(at->step_ns, first->sender->step_ns)) {
            return false;
        }
    }
    return true;
}

/* Lists `first` and the ready pushes that fit it, in the order of learner ids. Gives up on the other learners. */
static uint32_t collect(struct sy_hold *first, struct sy_hold *holds[DL_SUMMANDS_MAX])
{
    uint32_t count = 1;
    holds[0] = first;
    for (struct sy_sender *at = LIST_FIRST(&first->sender->gather->senders); at != NULL; at = LIST_NEXT(at, others)) {
        struct sy_hold *hold = hold_of(at, first->head.fragment);
        if (is_awaited(at, first)) {
            at->is_absent = true;
            at->is_pulled[first->head.fragment] = false;
        }
        if (hold != NULL && hold != first && is_ready(hold) && fits(hold, first) && count < DL_SUMMANDS_MAX) {
            uint32_t place = count++;
            for (; place > 0 && holds[place - 1]->sender->learner > at->learner; place--) {
                holds[place] = holds[place - 1];
            }
            holds[place] = hold;
        }
    }
    return count;
}

static struct sy_push push_of(const struct sy_hold *hold)
{
    return (struct sy_push){.learner = hold->sender->learner,
                            .codec = (enum dl_codec)hold->head.codec,
                            .encoded = hold->data,
                            .weight = hold->answer.weight,
                            .has_tail = hold->head.has_tail != 0};
}

/* Leaves the pushes that pass in `holds`, and returns their number. The others go alone. */
static uint32_t filter(struct sy_gather *gather, struct sy_hold **holds, uint32_t count)
{
    bool is_present[DL_SPEC_LEARNERS_MAX] = {false};
    struct sy_filtered pushes[DL_SUMMANDS_MAX];
    for (const struct sy_sender *at = LIST_FIRST(&gather->senders); at != NULL; at = LIST_NEXT(at, others)) {
        is_present[at->learner] = true;
    }
    for (uint32_t i = 0; i < count; i++) {
        pushes[i] = (struct sy_filtered){push_of(holds[i]), holds[i]->head.facts.steps, sqrt(holds[i]->squares), false};
    }
    sy_filter_judge(&gather->filter, holds[0]->head.fragment, pushes, count, is_present);
    uint32_t passed = 0;
    for (uint32_t i = 0; i < count; i++) {
        holds[i]->is_alone = !pushes[i].passes;
        holds[passed] = holds[i];
        passed += pushes[i].passes;
    }
    return passed;
}

/* The connections take turns, so that their TCP windows add up. */
static struct sy_hold *choose_carrier(struct sy_hold *const *holds, uint32_t count)
{
    struct sy_hold *best = holds[holds[0]->head.round % count];
    for (uint32_t i = 0; i < count; i++) {
        best = holds[i]->sender->backlog_bytes < best->sender->backlog_bytes ? holds[i] : best;
    }
    return best;
}

/* Without memory the pushes stay as they are, and are tried again. */
static void make_group(struct sy_hold *first)
{
    struct sy_hold *holds[DL_SUMMANDS_MAX] = {first};
    struct sy_gather *gather = first->sender->gather;
    uint32_t count = goes_alone(first) ? 1 : collect(first, holds);
    count = count > 1 ? filter(gather, holds, count) : count;
    gather->cache->changes++;
    struct sy_hold *carrier = count > 0 ? choose_carrier(holds, count) : NULL;
    struct group *group = count > 0 ? malloc(sizeof *group + (count > 1 ? carrier->chunk_bytes : 0)) : NULL;
    if (group == NULL) {
        return;
    }
    *group = (struct group){.carrier = carrier, .count = count};
    carrier->sender->backlog_bytes += carrier->head.bytes;
    for (uint32_t i = 0; i < count; i++) {
        group->holds[i] = holds[i];
        group->pushes[i] = push_of(holds[i]);
        holds[i]->group = group;
        holds[i]->state = GROUPED;
    }
}

/* --- sending --- */

static void begin_sum(const struct sy_gather *gather, struct group *group, struct dl_wire_message *message)
{
    struct dl_wire_sum *sum = &message->as.sum;
    message->type = DL_WIRE_SUM;
    sum->fragment = group->carrier->head.fragment;
    sum->summands = group->summands;
    sum->summands_bytes = group->count * DL_SUMMAND_BYTES;
    sum->spread[0] = 0;
    for (uint32_t i = 0; i < group->count; i++) {
        const struct sy_hold *hold = group->holds[i];
        dl_summand_put(group->summands, i,
                       (struct dl_summand){hold->answer.ticket, (uint64_t)(gather->now_ns - hold->announced_ns)});
    }
    if (group->count > 1) {
        sy_sum_spread(gather->layout, sum->fragment, group->pushes, group->count, sum->spread);
        sy_sum_buffers(gather->layout, sum->fragment, group->pushes, group->count, group->carrier->data);
    }
    group->has_begun = true;
}

/* The weights are added up as they are sent. The merged buffers are in the carrier's data already. */
static struct sy_chunk next_chunk(struct group *group)
{
    struct sy_hold *carrier = group->carrier;
    const struct dl_packing packing = packing_of(carrier->sender->gather, &carrier->head);
    size_t block_bytes = dl_codec_block_bytes(packing.codec);
    uint64_t head_bytes = dl_packing_offset(packing, packing.head);
    bool adds = group->count > 1 && group->sent < head_bytes;
    uint64_t left = (adds ? head_bytes : carrier->head.bytes) - group->sent;
    const struct sy_chunk chunk = {.transfer = carrier->head.transfer,
                                   .offset = group->sent,
                                   .data = adds ? group->chunk : carrier->data + group->sent,
                                   .bytes = (uint32_t)DL_MIN(left, carrier->chunk_bytes)};
    if (adds) {
        const struct sy_blocks blocks = {chunk.offset / block_bytes, chunk.bytes / block_bytes};
        sy_sum_encode(group->pushes, group->count, blocks, group->chunk);
    }
    group->sent += chunk.bytes;
    carrier->sender->backlog_bytes -= chunk.bytes;
    return chunk;
}

enum sy_outgoing sy_gather_next(struct sy_sender *sender, bool has_room, struct dl_wire_message *message,
                                struct sy_chunk *chunk)
{
    struct group *next = NULL;
    for (struct sy_hold *hold = TAILQ_FIRST(&sender->holds); hold != NULL; hold = TAILQ_NEXT(hold, others)) {
        if (hold->state == WITHDRAWN) {
            message->type = DL_WIRE_HOLD;
            message->as.hold = hold->answer;
            message->as.hold.state = DL_HOLD_WITHDRAWN;
            free_hold(hold);
            return SY_OUT_MESSAGE;
        }
        if (is_ready(hold) && (goes_alone(hold) || is_due(hold))) {
            make_group(hold);
        }
        struct group *group = hold->group;
        if (group != NULL && group->carrier == hold && group->sent < hold->head.bytes &&
            (next == NULL || group->has_begun)) {
            next = group;
        }
    }
    if (next == NULL || !has_room) {
        return SY_OUT_NOTHING;
    }
    if (!next->has_begun) {
        begin_sum(sender->gather, next, message);
        return SY_OUT_MESSAGE;
    }
    *chunk = next_chunk(next);
    return SY_OUT_CHUNK;
}
