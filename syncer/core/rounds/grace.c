/* Computes the grace window (grace.h). */
#include "syncer/core/rounds/grace.h"

#include "common/tensor/codec.h"

#define FIXED_SECONDS 5.0 /* The window of mode fixed, and of a last round, where the job says nothing. */

/* How long an update takes to reach learners: at most until one has applied it, which includes its wait for a step
 * boundary; by their links about as long as a push, for each byte. */
static double spread_seconds(const struct sy_warmup *warmup)
{
    const struct dl_sync_spec *sync = &warmup->shard->spec->sync;
    double bytes =
        (double)dl_codec_block_bytes(sync->broadcast_compression) / (double)dl_codec_block_bytes(sync->compression);
    return fmin(fmax(warmup->rounds->means.spread, 0), fmax(warmup->rounds->means.transfer, 0) * bytes);
}

/* slack = tau * step_time - (time since the first push + sync_time): what is left of the overlap once the merge and its
 * way back are paid for. The overlap begins with a learner's snapshot, not with the PULL, which finds it in the middle
 * of a step. A learner that comes within the slack costs the others nothing. */
static double adaptive(const struct sy_warmup *warmup, const struct sy_round *round)
{
    double used = round->pushed_ns == INT64_MAX ? 0 : sy_seconds(warmup->shard->now_ns - round->pushed_ns);
    if (warmup->shard->spec->sync.tuned.overlap &&
        sy_roster_adaptive(warmup->roster) == sy_roster_training(warmup->roster)) {
        /* Everybody keeps the steps taken meanwhile, so a slow disk is no reason to leave a learner out. */
        return warmup->shard->spec->sync.grace.margin * warmup->links->tuning.overlap *
               sy_typical_step_seconds(warmup->reports);
    }
    double slack = warmup->links->tuning.overlap * sy_typical_step_seconds(warmup->reports) - used -
                   fmax(warmup->rounds->means.store, 0) - spread_seconds(warmup);
    return warmup->shard->spec->sync.grace.margin * slack;
}

double sy_grace_window(const struct sy_warmup *warmup, const struct sy_round *round)
{
    const struct dl_sync_spec *sync = &warmup->shard->spec->sync;
    /* Where nobody waits, what is adaptive is bounded by itself. A bound of some seconds would be shorter than a large
     * model's step, and leave out whoever is in the middle of one. */
    bool is_bounded = sync->grace.max_seconds >= 0 || round->warmup;
    double most = sync->grace.max_seconds >= 0 ? sync->grace.max_seconds : FIXED_SECONDS, window = 0;
    switch (sync->grace.mode) {
    case DL_GRACE_ADAPTIVE:
        /* In warm-up learners wait for the update, so the window is a share of the interval instead of the overlap. */
        window = round->warmup
                     ? sync->grace.margin * sy_warm_interval(warmup) * sy_typical_step_seconds(warmup->reports)
                     : adaptive(warmup, round);
        break;
    case DL_GRACE_FIXED: window = most; break;
    case DL_GRACE_NONE: break;
    }
    if (round->warmup && sync->grace.mode == DL_GRACE_FIXED) {
        window = fmin(window, sy_warm_interval(warmup) * sy_typical_step_seconds(warmup->reports));
    }
    if (round->final) {
        /* The last one: whoever still has something to give may bring it. */
        window = fmax(window, fmin(most, sync->finish_seconds / 4));
    }
    return is_bounded ? fmin(fmax(window, 0), most) : fmax(window, 0);
}
