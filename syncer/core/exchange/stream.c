/* The update stream (exchange.h): which codec a round's delta has, which deltas the shell keeps, and who gets them.
 *
 * All learners on the stream hold exact versions, so they share each delta's frames. One that has missed rounds gets
 * the kept deltas one after the other, each once it has reported the one before. */
#include "common/mem.h"
#include "common/spec/rule.h"
#include "common/tensor/packing.h"
#include "syncer/core/exchange/exchange.h"

/* A chain takes a step per delta. A whole version is better than one of more than this share of the interval, if the
 * link carries it in fewer steps. A learner that is behind in one fragment usually is in all. */
#define CHAIN_SHARE 3

static bool has_only_buffers(const struct dl_fragment *shape)
{
    return dl_fragment_has_buffers(shape) && dl_fragment_tail(shape) == 0;
}

bool sy_exchange_as_buffers(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    const struct dl_fragment *shape = &exchange->shard->fragments[local].shape;
    return sy_knows_tails(&exchange->roster->members[m]) ? has_only_buffers(shape) : dl_fragment_has_buffers(shape);
}

/* The last step is finer, since nothing corrects it. */
enum dl_codec sy_stream_codec(const struct sy_exchange *exchange, uint32_t local)
{
    if (!dl_sync_streams(&exchange->shard->spec->sync) || has_only_buffers(&exchange->shard->fragments[local].shape)) {
        return DL_CODEC_NONE;
    }
    return exchange->rounds->at[local].final ? DL_CODEC_INT8 : exchange->links->tuning.stream;
}

/* The version that a member on the stream holds exactly, or will once its update has arrived; 0: none. */
static uint64_t exact_version(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    const struct sy_cycle *cycle = sy_cycle_of(exchange, local, m);
    uint64_t version = cycle->sent_version; /* There is none if it came from a peer. */
    version = version > 0 ? version : exchange->reports->members[m].copies[local].version;
    bool is_known = !cycle->is_quantized && !cycle->must_reset && version >= cycle->floor;
    return is_known && exchange->links->members[m].plan.on_stream && !sy_exchange_as_buffers(exchange, local, m)
               ? version
               : 0;
}

/* Whether every learner that is here or may return has reported the newest version. */
static bool is_delivered(const struct sy_exchange *exchange, uint32_t local)
{
    const struct sy_roster *roster = exchange->roster;
    for (uint32_t m = 0; m < roster->end; m++) {
        if (roster->members[m].role == DL_ROLE_LEARNER &&
            exchange->reports->members[m].copies[local].version != exchange->shard->fragments[local].version &&
            (roster->members[m].connected || sy_roster_may_return(roster, m))) {
            return false;
        }
    }
    return true;
}

static void drop_delivered(struct sy_exchange *exchange)
{
    for (uint32_t i = 0; i < exchange->shard->fragment_count; i++) {
        if (exchange->streams[i].count > 0 && is_delivered(exchange, i)) {
            exchange->streams[i].count = 0;
        }
    }
}

static uint16_t mean_block_bytes(const struct dl_fragment *shape, enum dl_codec codec)
{
    const struct dl_packing delta = dl_packing_of_delta(shape, codec);
    return (uint16_t)(delta.tail == 0 ? dl_codec_block_bytes(codec)
                                      : dl_packing_bytes(delta) / (shape->padded_elements / DL_BLOCK));
}

void sy_stream_committed(struct sy_exchange *exchange, uint32_t local, enum dl_codec codec)
{
    struct sy_stream *stream = &exchange->streams[local];
    uint64_t version = exchange->shard->fragments[local].version, oldest = version - 1;
    drop_delivered(exchange);
    if (codec == DL_CODEC_NONE) {
        stream->count = 0;
        return;
    }
    for (uint32_t m = 0; m < exchange->roster->end; m++) {
        uint64_t held = exact_version(exchange, local, m);
        bool can_follow = held > 0 && held + stream->count + 1 >= version;
        if (can_follow && held < oldest &&
            (exchange->roster->members[m].connected || sy_roster_may_return(exchange->roster, m))) {
            oldest = held;
        }
    }
    /* Beyond the size of a whole version, that is cheaper to send. */
    stream->block_bytes[version % SY_STREAM_KEPT_MAX] =
        mean_block_bytes(&exchange->shard->fragments[local].shape, codec);
    size_t bytes = 0;
    for (stream->count = 0; stream->count < DL_MIN(version - oldest, (uint64_t)SY_STREAM_KEPT_MAX); stream->count++) {
        bytes += stream->block_bytes[(version - stream->count) % SY_STREAM_KEPT_MAX];
        if (bytes > dl_codec_block_bytes(DL_CODEC_NONE)) {
            break;
        }
    }
}

/* 0 until the link is measured. */
static double whole_shard_steps(const struct sy_links *links, uint32_t m)
{
    double bytes_per_step = links->members[m].measured.down_bytes_per_second * links->work.step_seconds;
    return bytes_per_step > 0 ? (double)(links->work.elements * sizeof(float)) / bytes_per_step : 0;
}

uint64_t sy_stream_base(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    const struct sy_fragment *fragment = &exchange->shard->fragments[local];
    uint64_t held = exact_version(exchange, local, m), missing = fragment->version - held;
    const struct sy_cycle *cycle = sy_cycle_of(exchange, local, m);
    bool is_applied = held == cycle->pushed_base ||
                      (held == exchange->reports->members[m].copies[local].version && !cycle->is_announced);
    if (held == 0 || held >= fragment->version || missing > exchange->streams[local].count || !is_applied) {
        return 0;
    }
    bool is_worth_it = exchange->links->members[m].plan.is_slow ||
                       missing * CHAIN_SHARE <= exchange->links->work.interval ||
                       whole_shard_steps(exchange->links, m) > (double)missing;
    /* After STOP nobody would send the rest of a chain. */
    return missing == 1 || (is_worth_it && exchange->shard->phase != SY_ENDED) ? held : 0;
}

void sy_stream_reported(struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    const struct sy_cycle *cycle = sy_cycle_of(exchange, local, m);
    if (cycle->is_catching_up && exchange->reports->members[m].copies[local].version == cycle->sent_version) {
        sy_update_send(exchange, local, m);
    }
}
