/* Plans the exchange for measured links (see tuner.h). Precision is given up before frequency, because 2 bits with
 * error feedback cost less loss than a longer interval. */
#include "syncer/core/exchange/tuner.h"

#include <assert.h>
#include <math.h>

#include "common/mem.h"
#include "common/sizing.h"
#include "common/spec/rule.h"
#include "common/tensor/packing.h"
#include "common/wire/meter.h"
#include "common/wire/relay.h"
#include "syncer/merge/median.h"

#define LOAD_MAX 0.9       /* Share of a link that the exchange may fill. The rest absorbs variation. */
#define LOAD_FINE 0.25     /* A finer codec is used while it fills no more than this. */
#define NOISE_SECONDS 0.5  /* If the whole shard crosses a link faster, the measurement is mostly scheduling noise. */
#define CYCLE_STEPS 3      /* Pull, push and update each wait for a step boundary. */
#define LOAD_STREAM 0.6    /* Without a mirror, a learner needs the rest to catch up on deltas that it has missed. */
#define LOAD_STAY 0.4      /* Leaving the stream costs a whole model and a mirror, so it has hysteresis. */
#define LOAD_THREADS 0.8   /* Sizing fills up to DL_SIZING_LOAD_MAX, and a measurement may be 15 % off. */
#define LOAD_DISK 0.75     /* Snapshots get the rest. */
#define LOAD_BUDGET 0.95   /* The rest of the traffic budget is for control messages and headers. */
#define SHARING_SPREAD 2.0 /* Threads are shared unevenly, so a transfer may get this much less than its part. */
#define SIMILAR 1.5
#define INTERVAL_MAX 4096
#define BUDGET_INTERVAL_MAX (1 << 20) /* As for sync.interval. */
#define RAISES_MAX 8

static double transfer_bytes(const struct sy_workload *work, enum dl_codec codec)
{
    return (double)(dl_codec_bytes(codec, work->elements - work->buffer_elements) +
                    dl_codec_bytes(dl_buffer_codec(codec), work->buffer_elements) +
                    (uint64_t)work->fragments * DL_METER_OVERHEAD_BYTES);
}

/* Steps that pass while the whole shard crosses a link. A rate of 0 is unlimited. */
static double transfer_steps(const struct sy_workload *work, enum dl_codec codec, double rate)
{
    return rate > 0 ? transfer_bytes(work, codec) / rate / work->step_seconds : 0;
}

static double limiting_rate(const struct sy_workload *work, double rate, double opposite)
{
    rate = rate > 0 ? rate : opposite;
    return transfer_bytes(work, DL_CODEC_NONE) > NOISE_SECONDS * rate ? rate : 0;
}

/* Whether a transfer of `steps` at `rate` takes no more than `load` of the interval. Learners share the
 * syncer's threads, so a rate that this explains says nothing against the link. The threads may then be as
 * busy as LOAD_THREADS. */
static bool is_carried(const struct sy_workload *work, double steps, double rate, double interval, double load)
{
    double shared = work->shared_bytes_per_second;
    bool is_shared = shared > 0 && rate >= shared / SHARING_SPREAD && steps * rate / shared <= LOAD_THREADS * interval;
    return steps <= (is_shared ? LOAD_STREAM : load) * interval;
}

double sy_tune_cpu_interval(const struct sy_workload *work)
{
    double threads = transfer_steps(work, DL_CODEC_INT4, work->shared_bytes_per_second);
    return fmax(work->cpu_interval, threads / DL_SIZING_LOAD_MAX);
}

double sy_tune_free_interval(const struct sy_workload *work)
{
    return transfer_steps(work, DL_CODEC_INT4, work->shared_bytes_per_second) / LOAD_FINE;
}

/* Whether a link that needs an interval of `steps` only looks that slow because the syncer is busy. */
static bool is_slowed_by_syncer(const struct sy_workload *work, double steps)
{
    return steps <= SHARING_SPREAD * sy_tune_cpu_interval(work);
}

static bool carries_codec(const struct sy_workload *work, enum dl_codec codec, double rate, double interval)
{
    return is_carried(work, transfer_steps(work, codec, rate), rate, interval, LOAD_FINE);
}

static enum dl_codec choose_codec(const struct sy_workload *work, double rate, double interval)
{
    return carries_codec(work, DL_CODEC_INT8, rate, interval)   ? DL_CODEC_INT8
           : carries_codec(work, DL_CODEC_INT4, rate, interval) ? DL_CODEC_INT4
                                                                : DL_CODEC_INT2;
}

static uint32_t codec_interval(const struct sy_workload *work, uint32_t interval)
{
    return dl_codec_interval(interval, work->may_be_fine_tuning);
}

static enum dl_codec metered_codec(const struct sy_workload *work, uint32_t interval)
{
    return dl_metered_codec(codec_interval(work, interval));
}

/* --- the update stream and the disk --- */

/* Buffers are not quantized. */
static double stream_bytes(const struct sy_workload *work, enum dl_codec codec)
{
    return transfer_bytes(work, codec) + (double)(dl_codec_bytes(DL_CODEC_NONE, work->buffer_elements) -
                                                  dl_codec_bytes(dl_buffer_codec(codec), work->buffer_elements));
}

/* Written for one round of every fragment, over the share of the disk that it may fill. */
static double disk_bytes(const struct dl_sync_spec *sync, const struct sy_workload *work, enum dl_codec codec)
{
    uint64_t delta = dl_codec_bytes(codec, work->elements - work->buffer_elements) +
                     dl_codec_bytes(DL_CODEC_NONE, work->buffer_elements);
    uint64_t whole = (1 + dl_outer_arrays(sync)) * work->elements * sizeof(float);
    return (double)(dl_sync_streams(sync) ? delta : whole) / LOAD_DISK;
}

static double disk_steps(const struct dl_sync_spec *sync, const struct sy_workload *work, enum dl_codec codec)
{
    double rate = work->disk_bytes_per_second;
    return rate > 0 ? fmin(disk_bytes(sync, work, codec) / rate / work->step_seconds, INTERVAL_MAX) : 0;
}

static enum dl_codec stream_codec(const struct dl_sync_spec *sync, const struct sy_workload *work, enum dl_codec wanted,
                                  uint32_t interval)
{
    return !sync->tuned.broadcast_compression          ? sync->broadcast_compression
           : disk_steps(sync, work, wanted) > interval ? DL_CODEC_INT2
                                                       : wanted;
}

/* --- one link --- */

static double down_steps_of(const struct sy_workload *work, const struct sy_link_plan *plan, double rate)
{
    return plan->on_stream && rate > 0 ? stream_bytes(work, plan->down) / rate / work->step_seconds
                                       : transfer_steps(work, plan->down, rate);
}

/* The form of updates that a link gets if it easily carries them after warm-up. It then keeps that form throughout. */
static struct sy_link_plan plain_plan(const struct dl_sync_spec *sync, const struct sy_workload *work,
                                      const struct sy_link *link, uint32_t interval, double down)
{
    struct sy_link_plan plan = {.up = sync->compression, .down = sync->broadcast_compression, .stride = 1};
    struct sy_link_plan stream = {.down = stream_codec(sync, work, DL_CODEC_INT4, UINT32_MAX), .on_stream = true};
    double load_max = link->is_streaming ? LOAD_STAY : LOAD_FINE;
    if (dl_sync_streams(sync) &&
        is_carried(work, down_steps_of(work, &stream, down), down, DL_MAX(sync->interval, interval), load_max)) {
        plan.on_stream = true;
        plan.down = stream_codec(sync, work, dl_fast_update_codec(sync, codec_interval(work, interval)), interval);
        plan.up = dl_fast_push_codec(sync, codec_interval(work, interval), plan.down);
    }
    return plan;
}

/* A mirror lets one update make up for any number of rounds, which suits a full link best. But there are few. */
static void plan_slow_updates(const struct dl_sync_spec *sync, const struct sy_workload *work,
                              const struct sy_link *link, uint32_t interval, double down, struct sy_link_plan *plan)
{
    if (sync->tuned.broadcast_compression && !carries_codec(work, plan->down, down, DL_MAX(sync->interval, interval))) {
        plan->down = choose_codec(work, down, interval);
        plan->is_slow = true;
    }
    if (plan->down > DL_CODEC_BF16 && !link->may_mirror) {
        plan->on_stream = dl_sync_streams(sync);
        plan->down = plan->on_stream ? stream_codec(sync, work, DL_CODEC_INT2, interval) : DL_CODEC_BF16;
        plan->is_slow = true;
    }
}

static struct sy_link_plan plan_link(const struct dl_sync_spec *sync, const struct sy_workload *work,
                                     const struct sy_link *link, uint32_t interval)
{
    double up = limiting_rate(work, link->up_bytes_per_second, link->down_bytes_per_second);
    double down = limiting_rate(work, link->down_bytes_per_second, link->up_bytes_per_second);
    struct sy_link_plan plan = plain_plan(sync, work, link, interval, down);
    plan.has_long_copies = transfer_steps(work, DL_CODEC_NONE, down) > 1;
    double share = sync->warmup.wait_share;
    double wait = transfer_steps(work, plan.up, up) + down_steps_of(work, &plan, down);
    double disk = disk_steps(sync, work, stream_codec(sync, work, metered_codec(work, interval), interval));
    /* Waiting gives the lower loss only while it affords about as many syncs as overlapping does. */
    double measured = work->sync_seconds / work->step_seconds;
    plan.overlaps_warmup =
        work->is_over_budget || wait * (1 - share) > share * sync->interval ||
        fmax(measured, LOAD_DISK * disk) * (1 - share) > share * DL_MAX(sync->warmup.interval, CYCLE_STEPS + 1u);
    if (!plan.on_stream) {
        plan_slow_updates(sync, work, link, interval, down, &plan);
    }
    double down_steps = down_steps_of(work, &plan, down);
    if (sync->tuned.compression) {
        double steps = plan.overlaps_warmup ? fmax(interval, CYCLE_STEPS + down_steps) : sync->interval;
        plan.up = DL_MAX(plan.up, choose_codec(work, up, steps));
    }
    double up_steps = transfer_steps(work, plan.up, up);
    double round_trips = link->shared > 0 ? 2 : 1; /* A relay asks before it adds a push up. */
    plan.delay_steps = round_trips * link->rtt_seconds / work->step_seconds + (up_steps + down_steps) / work->fragments;
    plan.down_steps = down_steps * (plan.on_stream ? LOAD_MAX / LOAD_STREAM : 1);
    plan.busy_steps = fmin(fmax(up_steps, plan.down_steps), INTERVAL_MAX);
    plan.steps = plan.busy_steps / LOAD_MAX;
    plan.is_too_slow = plan.steps > (sync->tuned.interval ? SY_SLOWEST_INTERVALS : 1 / LOAD_MAX) * sync->interval &&
                       !is_slowed_by_syncer(work, plan.steps);
    bool is_shortened = sync->rule >= DL_RULE_ORTHOGONAL && work->sync_seconds == 0 && work->interval < sync->interval;
    if (plan.overlaps_warmup || is_shortened) {
        /* Snapshots and updates stall the trainer, too, so waitShare also limits how far the interval is shortened.
         * So does the measured cost of a sync, unless a slow link or disk explains it. */
        double stall = sy_link_stall_seconds(link, work->fragments) / work->step_seconds;
        double load = plan.is_slow ? 0 : fmax(measured - 2 * disk, 0);
        double affordable = fmin(fmax(stall / share, load / LOAD_FINE), sync->interval);
        plan.steps = fmax(fmax(plan.steps, CYCLE_STEPS + plan.delay_steps), affordable);
    }
    plan.steps = fmin(plan.steps, INTERVAL_MAX);
    return plan;
}

/* --- the job --- */

/* Plans every link for `interval`, and returns the plan that sets the pace: the median link's, or a slower one's if the
 * quorum needs it. Among similar links the slowest is taken, which is better than having it skip every other round. */
static struct sy_link_plan plan_links(const struct dl_sync_spec *sync, const struct sy_workload *work,
                                      uint32_t interval, const struct sy_link *links, uint32_t count,
                                      struct sy_link_plan *plans)
{
    double needs[DL_SPEC_LEARNERS_MAX];
    for (uint32_t i = 0; i < count; i++) {
        plans[i] = plan_link(sync, work, &links[i], interval);
        needs[i] = plans[i].steps;
    }
    double steps = sy_select(needs, count, DL_MAX((count - 1) / 2, DL_MIN(DL_MAX(work->quorum, 1u), count) - 1));
    uint32_t index = 0;
    while (plans[index].steps != steps) {
        index++;
    }
    for (uint32_t i = 0; i < count; i++) {
        index = plans[i].steps > plans[index].steps && plans[i].busy_steps > plans[index].busy_steps &&
                        plans[i].steps <= SIMILAR * steps
                    ? i
                    : index;
    }
    return plans[index];
}

/* The coarsest codec that a link on the stream needs. Mirrors quantize once more, so for them it stays fine. */
static enum dl_codec choose_stream(const struct dl_sync_spec *sync, const struct sy_workload *work,
                                   const struct sy_link_plan *pace, const struct sy_link_plan *plans, uint32_t count,
                                   uint32_t interval)
{
    enum dl_codec wanted = pace->on_stream ? metered_codec(work, interval) : DL_CODEC_INT8;
    for (uint32_t i = 0; i < count; i++) {
        wanted = plans[i].on_stream ? DL_MAX(wanted, plans[i].is_slow ? DL_CODEC_INT2 : DL_CODEC_INT4) : wanted;
    }
    return stream_codec(sync, work, wanted, interval);
}

static bool spans_sites(const struct sy_link *links, uint32_t count)
{
    bool any = false;
    for (uint32_t i = 0; i < count; i++) {
        any |= links[i].is_billed;
    }
    return any;
}

static struct sy_tuning plan_job(const struct dl_sync_spec *sync, const struct sy_workload *work,
                                 const struct sy_link *links, uint32_t count, struct sy_link_plan *plans)
{
    assert(count <= DL_SPEC_LEARNERS_MAX && (count == 0 || work->step_seconds > 0));
    struct sy_tuning tuning = {.interval = sync->interval,
                               .overlap = sync->overlap,
                               .compression = sync->compression,
                               .broadcast_compression = sync->broadcast_compression,
                               .stream = DL_MAX(sync->broadcast_compression, DL_CODEC_INT8)};
    if (count == 0) {
        return tuning;
    }
    uint32_t wanted = work->interval, half = (sync->interval + 1) / 2;
    struct sy_link_plan pace = plan_links(sync, work, wanted, links, count, plans);
    bool is_disk_slow =
        pace.on_stream && LOAD_DISK * disk_steps(sync, work, DL_CODEC_INT4) > LOAD_FINE * sync->interval;
    if (sync->tuned.interval && (pace.is_slow || is_disk_slow) && wanted > half && !work->is_over_budget &&
        !spans_sites(links, count)) {
        /* Bytes that quantization saves go into a shorter interval, which makes up for the sparser warm-up. */
        wanted = half;
        pace = plan_links(sync, work, wanted, links, count, plans);
    }
    /* On fast links, stalls or the CPU can stretch a short interval so far that it needs a finer codec. */
    double stretched = pace.on_stream && !pace.is_slow ? fmin(fmax(pace.steps, work->cpu_interval), sync->interval) : 0;
    uint32_t expected = DL_MAX(wanted, (uint32_t)ceil(stretched));
    if (metered_codec(work, expected) != metered_codec(work, wanted)) {
        pace = plan_links(sync, work, expected, links, count, plans);
    }
    tuning.stream = choose_stream(sync, work, &pace, plans, count, expected);
    double disk = disk_steps(sync, work, tuning.stream), link = fmax(pace.busy_steps / LOAD_MAX, work->stream_interval);
    double own = fmax(disk, work->cpu_interval);
    uint32_t carried = DL_MAX(wanted, (uint32_t)ceil(fmax(fmax(pace.steps, work->stream_interval), own)));
    tuning.limit = fmax(link, own) <= wanted ? SY_LIMIT_NONE
                   : link > own              ? (is_slowed_by_syncer(work, link) ? SY_LIMIT_CPU : SY_LIMIT_LINK)
                   : own == disk             ? SY_LIMIT_DISK
                                             : SY_LIMIT_CPU;
    tuning.is_overloaded = tuning.limit > SY_LIMIT_LINK &&
                           (tuning.limit == SY_LIMIT_DISK ? disk : sy_tune_cpu_interval(work)) > sync->interval;
    tuning.interval = sync->tuned.interval ? carried : DL_MIN(carried, DL_MAX(sync->interval, wanted));
    tuning.compression = pace.up;
    tuning.broadcast_compression = pace.on_stream ? tuning.stream : pace.down;
    tuning.overlaps_warmup = pace.overlaps_warmup;
    double delay = pace.delay_steps;
    for (uint32_t i = 0; i < count; i++) {
        if (plans[i].steps < pace.steps) {
            plans[i] = plan_link(sync, work, &links[i], carried);
        } else if (plans[i].busy_steps > carried) { /* A slightly slower link uses its reserve instead. */
            plans[i].stride = (uint32_t)ceil(plans[i].busy_steps / LOAD_MAX / carried);
        }
        plans[i].down = plans[i].on_stream ? tuning.stream : plans[i].down;
        /* Rounds wait for slower links, too, as long as that delays the others' updates only a little. */
        if (plans[i].delay_steps <= tuning.interval / 4.0) {
            delay = fmax(delay, plans[i].delay_steps);
        }
    }
    if (sync->tuned.overlap) {
        tuning.overlap += (uint32_t)fmin(round(delay), tuning.interval / 2.0);
    }
    return tuning;
}

/* Billed bytes in one interval. A learner on the stream also needs the deltas of skipped rounds.
 * Learners whose pushes a relay adds up share those deltas too. */
static double site_bytes(const struct sy_workload *work, const struct sy_link *links, const struct sy_link_plan *plans,
                         uint32_t count)
{
    double bytes = 0;
    bool are_announced = work->elements >= (uint64_t)DL_RELAY_ELEMENTS_MIN * work->fragments;
    for (uint32_t i = 0; i < count; i++) {
        const struct sy_link_plan *plan = &plans[i];
        double own = 1 - links[i].shared;
        double down = plan->on_stream ? (are_announced ? own : 1) * stream_bytes(work, plan->down)
                                      : transfer_bytes(work, plan->down) / plan->stride;
        bytes += links[i].is_billed ? own * transfer_bytes(work, plan->up) / plan->stride + down : 0;
    }
    return bytes;
}

/* A longer interval can bring finer codecs and fewer skipped rounds, so the budget is checked after each raise. */
struct sy_tuning sy_tune(const struct dl_sync_spec *sync, const struct sy_workload *work, const struct sy_link *links,
                         uint32_t count, struct sy_link_plan *plans)
{
    struct sy_tuning tuning = plan_job(sync, work, links, count, plans);
    struct sy_workload raised = *work;
    for (uint32_t i = 0; i < RAISES_MAX && work->budget_bytes_per_second > 0; i++) {
        double steps =
            site_bytes(work, links, plans, count) / (LOAD_BUDGET * work->budget_bytes_per_second) / work->pace_seconds;
        /* While learners wait for warm-up syncs, these have the wanted interval. */
        bool is_wanted = !raised.is_over_budget && !tuning.overlaps_warmup && work->interval < sync->interval;
        if (steps <= (is_wanted ? work->interval : tuning.interval)) {
            break;
        }
        raised.interval = (uint32_t)fmin(ceil(steps), BUDGET_INTERVAL_MAX);
        raised.is_over_budget = true;
        tuning = plan_job(sync, &raised, links, count, plans);
        tuning.limit = tuning.limit == SY_LIMIT_NONE ? SY_LIMIT_BUDGET : tuning.limit;
    }
    return tuning;
}

double sy_tune_needed_bandwidth(const struct dl_sync_spec *sync, const struct sy_workload *work)
{
    double up = transfer_bytes(work, sync->tuned.compression ? DL_CODEC_INT2 : sync->compression);
    double down = transfer_bytes(work, sync->tuned.broadcast_compression ? DL_CODEC_INT2 : sync->broadcast_compression);
    return fmax(up, down) / (LOAD_MAX * sync->interval * work->step_seconds);
}

double sy_tune_needed_disk(const struct dl_sync_spec *sync, const struct sy_workload *work)
{
    enum dl_codec codec = sync->tuned.broadcast_compression ? DL_CODEC_INT2 : sync->broadcast_compression;
    return disk_bytes(sync, work, codec) / (sync->interval * work->step_seconds);
}
