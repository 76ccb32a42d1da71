/* The rules of the adaptive exchange (exchange.h, cycle.h). */
#include "common/mem.h"
#include "syncer/core/exchange/exchange.h"

static const struct sy_link_plan *plan_of(const struct sy_exchange *exchange, uint32_t m)
{
    return &exchange->links->members[m].plan;
}

static const struct sy_answer *answer_of(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    return &exchange->rounds->at[local].answers[m];
}

static enum dl_codec codec_for(const struct sy_exchange *exchange, uint32_t local, uint32_t m, enum dl_codec codec)
{
    return sy_exchange_as_buffers(exchange, local, m) ? dl_buffer_codec(codec) : codec;
}

static uint32_t tail_blocks(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    uint64_t tail = dl_fragment_tail(&exchange->shard->fragments[local].shape);
    return sy_knows_tails(&exchange->roster->members[m]) ? (uint32_t)(tail / DL_BLOCK) : 0;
}

/* A learner on a slow link takes part in every stride-th round, staggered over the fragments. If the others stop making
 * rounds, its own steps make it due. */
static bool has_turn(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    uint64_t stride = plan_of(exchange, m)->stride;
    return exchange->shard->finishing || (exchange->shard->fragments[local].version + local) % stride == 0 ||
           exchange->reports->members[m].copies[local].steps >= 2 * stride * exchange->links->tuning.interval;
}

static bool can_push(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    const struct sy_copy *copy = &exchange->reports->members[m].copies[local];
    return sy_answer_has_push(answer_of(exchange, local, m)) ||
           (copy->version >= sy_cycle_of(exchange, local, m)->min_base && copy->steps >= 1 &&
            has_turn(exchange, local, m));
}

static bool is_worth_asking(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    const struct sy_cycle *cycle = sy_cycle_of(exchange, local, m);
    return !sy_answer_has_push(answer_of(exchange, local, m)) && cycle->state != SY_CYCLE_PULLED &&
           !cycle->is_catching_up && has_turn(exchange, local, m);
}

static bool awaits_pull(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    const struct sy_round *round = &exchange->rounds->at[local];
    bool waits = round->warmup || exchange->shard->spec->sync.mode == DL_SYNC_SYNCHRONOUS;
    return round->final || (waits && !plan_of(exchange, m)->overlaps_warmup);
}

static bool may_arrive(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    bool is_near =
        exchange->rounds->at[local].final || plan_of(exchange, m)->delay_steps <= exchange->links->tuning.overlap + 1;
    return is_near && (answer_of(exchange, local, m)->state == SY_ANSWER_ANNOUNCED ||
                       sy_exchange_boundary_is_near(exchange, local, m));
}

static bool is_fresh(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    return !answer_of(exchange, local, m)->push.was_carried;
}

/* Other versions pass the learner by, so nothing obsolete queues up on a slow link. */
static bool wants_version(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    return sy_cycle_of(exchange, local, m)->min_base == exchange->shard->fragments[local].version;
}

static bool may_send_early(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    return answer_of(exchange, local, m)->state == SY_ANSWER_RECEIVED && !sy_exchange_gets_quantized(exchange, m) &&
           (!plan_of(exchange, m)->on_stream || sy_stream_codec(exchange, local) == DL_CODEC_NONE ||
            sy_exchange_as_buffers(exchange, local, m));
}

static bool is_up_to_date(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    uint64_t behind = exchange->shard->fragments[local].version - exchange->reports->members[m].copies[local].version;
    return behind <= plan_of(exchange, m)->stride + 1;
}

/* A learner whose push is already here gets the pull only to be released, which a `min_base` of 0 says. */
static void pull(struct sy_exchange *exchange, uint32_t local, struct sy_queued *action)
{
    struct sy_cycle *cycle = sy_cycle_of(exchange, local, action->member);
    action->flags |= DL_PULL_ADAPTIVE | (tail_blocks(exchange, local, action->member) > 0 ? DL_PULL_TAIL : 0);
    action->codec = (uint8_t)codec_for(exchange, local, action->member, plan_of(exchange, action->member)->up);
    if (!sy_answer_has_push(answer_of(exchange, local, action->member))) {
        action->tokens = DL_MAX(cycle->min_base, UINT64_C(1));
        sy_cycle_step(cycle, SY_CYCLE_ON_PULL, 0);
    }
}

static bool plan_update(struct sy_exchange *exchange, uint32_t m, uint64_t mirrored, struct dl_wire_update *update)
{
    const struct sy_shard *shard = exchange->shard;
    uint32_t local = sy_fragment_local(shard, update->fragment);
    const struct sy_fragment *fragment = &shard->fragments[local];
    struct sy_cycle *cycle = sy_cycle_of(exchange, local, m);
    enum dl_codec down = plan_of(exchange, m)->down;
    bool is_durable = update->version <= fragment->version, is_last = fragment->is_final || shard->phase == SY_ENDED;
    if (cycle->is_withdrawn && is_durable) {
        return false;
    }
    /* The learner's push proves that it holds what the mirror holds, unless a peer has given it that version. */
    bool has_base = cycle->is_quantized && mirrored != 0 && mirrored == cycle->mirrored &&
                    mirrored == cycle->pushed_base && mirrored == cycle->sent_version && mirrored != cycle->from_peer;
    bool is_lossy = sy_exchange_gets_quantized(exchange, m) && is_durable && !is_last;
    update->flags = cycle->must_reset || is_last ? DL_UPDATE_RESET : DL_UPDATE_REBASE;
    uint64_t base = is_durable ? sy_stream_base(exchange, local, m) : 0;
    update->tail_blocks = base != 0 || is_lossy ? tail_blocks(exchange, local, m) : 0;
    if (base != 0) {
        update->flags |= DL_UPDATE_QUANTIZED | DL_UPDATE_EXACT;
        update->base_version = base;
        update->version = base + 1;
        sy_cycle_step(cycle, update->version < fragment->version ? SY_CYCLE_ON_SEND_STEP : SY_CYCLE_ON_SEND,
                      update->version);
        return true;
    }
    sy_cycle_step(cycle, is_lossy ? SY_CYCLE_ON_SEND_LOSSY : SY_CYCLE_ON_SEND, update->version);
    if (!is_lossy) {
        return true;
    }
    update->flags |= DL_UPDATE_QUANTIZED;
    update->content_hash = 0;
    if (has_base && down > DL_CODEC_BF16) {
        update->base_version = mirrored;
        update->codec = (uint8_t)codec_for(exchange, local, m, down);
    } else {
        update->codec =
            (uint8_t)(sy_exchange_as_buffers(exchange, local, m) ? DL_CODEC_NONE : DL_MIN(down, DL_CODEC_INT8));
    }
    return true;
}

const struct sy_exchange_rules sy_adaptive_exchange = {
    .keeps_work = true,
    .late_versions = 1, /* A learner that missed one round has trained on its base for two. */
    .can_push = can_push,
    .is_worth_asking = is_worth_asking,
    .awaits_pull = awaits_pull,
    .may_arrive = may_arrive,
    .is_fresh = is_fresh,
    .wants_version = wants_version,
    .may_send_early = may_send_early,
    .is_up_to_date = is_up_to_date,
    .pull = pull,
    .plan_update = plan_update,
};
