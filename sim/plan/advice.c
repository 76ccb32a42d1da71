/* Tries settings of the exchange from the gentlest on, until one fits the slowest link (advice.h). */
#include "sim/plan/advice.h"

#include <math.h>
#include <stdio.h>

#include "common/mem.h"
#include "common/spec/rule.h"
#include "common/spec/table.h"
#include "common/tensor/layout.h"
#include "common/text/quantity.h"
#include "syncer/core/exchange/tuner.h"

#define LINK_SHARE_MAX 0.8 /* A link that is fuller than this has no room for a joiner, or a bad minute. */
#define HARDLY_A_STEP 0.01 /* A link over which a fragment needs less is not worth a word. */
#define INTERVAL_MAX 768u
#define OVERLAP_MAX 8u

/* The slowest exchange of a fragment, in steps of the learner that has it. */
struct load {
    double steps, seconds, share;
};

static struct load load_of(const struct sim_plan *plan, const uint32_t of_pool[SIM_POOLS_MAX],
                           const struct dl_sync_spec *sync)
{
    struct dl_spec spec = *plan->spec;
    struct sim_plan changed = *plan;
    struct load worst = {0};
    spec.sync = *sync;
    changed.spec = &spec;
    for (uint32_t i = 0; i < plan->pool_count; i++) {
        double step = plan->pools[i].chips.step_seconds;
        double seconds = sim_exchange_seconds(&changed, &plan->pools[i], of_pool[i]);
        double busy = seconds - 3 * plan->pools[i].latency_seconds;
        if (seconds / step > worst.steps) {
            worst = (struct load){seconds / step, seconds, busy * sync->fragments / (sync->interval * step)};
        }
    }
    return worst;
}

static bool fits(const struct load *load, const struct dl_sync_spec *sync)
{
    return load->steps <= sync->overlap && load->share <= LINK_SHARE_MAX;
}

/* Looks for the first setting that fits. The order says what costs least: packing more tightly hardly changes what is
 * learnt, a longer overlap a little, a longer interval more. A longer interval has more fragments, so that each stays
 * short. */
static bool search(const struct sim_plan *plan, const uint32_t of_pool[SIM_POOLS_MAX], struct dl_sync_spec *sync)
{
    const struct dl_sync_spec wished = *sync;
    for (uint32_t interval = wished.interval; interval <= DL_MAX(INTERVAL_MAX, wished.interval); interval *= 2) {
        uint32_t longest = DL_MAX(DL_MIN(interval / 3, OVERLAP_MAX), wished.overlap);
        for (uint32_t overlap = wished.overlap; overlap <= longest; overlap++) {
            for (int packing = 0; packing < 4; packing++) { /* As wished; half the update; int8; int4. */
                *sync = wished;
                sync->interval = interval;
                sync->overlap = overlap;
                sync->fragments = DL_MIN(wished.fragments * (interval / wished.interval), DL_SPEC_FRAGMENTS_MAX);
                if (packing > 0) {
                    sync->broadcast_compression = DL_CODEC_BF16;
                    sync->compression = packing == 2   ? DL_MAX(wished.compression, DL_CODEC_INT8)
                                        : packing == 3 ? DL_CODEC_INT4
                                                       : wished.compression;
                }
                struct load load = load_of(plan, of_pool, sync);
                if (fits(&load, sync)) {
                    return true;
                }
            }
        }
    }
    return false;
}

static void explain(struct sim_advice *out, const struct load *wished, const struct dl_sync_spec *from)
{
    char a[DL_QUANTITY_MAX], b[DL_QUANTITY_MAX];
    if (wished->steps < HARDLY_A_STEP) {
        snprintf(out->reason, sizeof out->reason, "no link is slow, so the job's own settings hold");
    } else if (!out->is_possible) {
        snprintf(
            out->reason, sizeof out->reason,
            "no setting fits: even packed as int4 a fragment needs %s on its way, and the link would be %.0f %% full; "
            "it takes faster links or a smaller model",
            dl_seconds_text(out->exchange_seconds, a), 100 * out->link_share);
    } else if (!out->is_changed) {
        snprintf(
            out->reason, sizeof out->reason,
            "a fragment is back merged after %s, within the overlap of %u steps, and the slowest link is %.0f %% full",
            dl_seconds_text(out->exchange_seconds, a), out->overlap, 100 * out->link_share);
    } else {
        snprintf(
            out->reason, sizeof out->reason,
            "with the job's settings (interval %u, overlap %u, %s) a fragment needs %s and the slowest link would be "
            "%.0f %% full; so it is back after %s, and the link %.0f %% full",
            from->interval, from->overlap, dl_spec_enum_name("sync.compression", (int)from->compression),
            dl_seconds_text(wished->seconds, a), 100 * wished->share, dl_seconds_text(out->exchange_seconds, b),
            100 * out->link_share);
    }
}

static void ask_tuner(const struct sim_plan *plan, const uint32_t of_pool[SIM_POOLS_MAX], struct sim_advice *out)
{
    const struct dl_sync_spec *sync = &plan->spec->sync;
    struct sy_link links[SIM_PLAN_LEARNERS_MAX] = {0};
    struct sy_link_plan plans[SIM_PLAN_LEARNERS_MAX];
    uint32_t count = 0;
    for (uint32_t i = 0; i < plan->pool_count; i++) {
        for (uint32_t n = 0; n < of_pool[i]; n++) {
            links[count++] = (struct sy_link){.up_bytes_per_second = sim_pool_rate(&plan->pools[i], of_pool[i]) / 8,
                                              .rtt_seconds = 2 * plan->pools[i].latency_seconds,
                                              .may_mirror = true};
        }
    }
    const struct sy_workload work = {.fragments = sync->fragments,
                                     .elements = (uint64_t)ceil(fmin(plan->parameters, 1e17) / DL_BLOCK) * DL_BLOCK,
                                     .step_seconds = plan->pools[0].chips.step_seconds,
                                     .interval = dl_sync_interval_for(sync, count),
                                     .quorum = dl_count_resolve(sync->quorum, count)};
    struct sy_tuning tuning = sy_tune(sync, &work, links, count, plans);
    *out = (struct sim_advice){.interval = tuning.interval,
                               .fragments = sync->fragments,
                               .overlap = tuning.overlap,
                               .compression = tuning.compression,
                               .broadcast = tuning.broadcast_compression,
                               .is_tuned = true,
                               .is_possible = true};
    for (uint32_t i = 0; i < count; i++) {
        out->is_possible = out->is_possible && !plans[i].is_too_slow;
        out->exchange_seconds = fmax(out->exchange_seconds, plans[i].delay_steps * work.step_seconds);
    }
    if (out->is_possible) {
        snprintf(out->reason, sizeof out->reason, "the syncer tunes this itself, so leave it out of the manifest");
    } else {
        double megabits = 8e-6 * sy_tune_needed_bandwidth(sync, &work);
        snprintf(out->reason, sizeof out->reason,
                 "the slowest link cannot carry the job; it needs %.4g %cbit/s, or more tokens per step",
                 megabits < 1000 ? megabits : megabits / 1000, megabits < 1000 ? 'M' : 'G');
    }
}

void sim_advise_exchange(const struct sim_plan *plan, uint32_t learners, struct sim_advice *out)
{
    const struct dl_sync_spec *from = &plan->spec->sync;
    struct dl_sync_spec sync = *from;
    uint32_t of_pool[SIM_POOLS_MAX];
    (void)sim_plan_share(plan, learners, of_pool);
    if (dl_sync_is_adaptive(from) && from->tuned.interval) {
        ask_tuner(plan, of_pool, out);
        return;
    }
    struct load wished = load_of(plan, of_pool, &sync);
    bool is_possible = fits(&wished, &sync) || search(plan, of_pool, &sync);
    struct load load = load_of(plan, of_pool, &sync);
    *out = (struct sim_advice){.interval = sync.interval,
                               .fragments = sync.fragments,
                               .overlap = sync.overlap,
                               .compression = sync.compression,
                               .broadcast = sync.broadcast_compression,
                               .exchange_seconds = load.seconds,
                               .link_share = load.share,
                               .is_changed = sync.interval != from->interval || sync.overlap != from->overlap ||
                                             sync.compression != from->compression ||
                                             sync.broadcast_compression != from->broadcast_compression,
                               .is_possible = is_possible};
    explain(out, &wished, from);
}
