/* Statistics over the learners' reports that a minority cannot distort (reports.h). */
#include "common/mem.h"
#include "syncer/core/members/reports.h"
#include "syncer/merge/median.h"

/* A learner whose loss or step size is this many times the median has diverged or lies. */
#define OUTLIER 4.0
#define LOSS_NOISE 0.1                     /* Near a loss of zero, a ratio says little. */
#define LOSS_COUNTS_NS INT64_C(5000000000) /* A learner last heard this long before the others has been lost. */

static double lower_median(const struct sy_reports *reports, uint32_t count)
{
    return sy_median(reports->shard->scratch, count);
}

static uint32_t gather_step_seconds(const struct sy_reports *reports, double least)
{
    uint32_t count = 0;
    for (uint32_t m = 0; m < reports->roster->end; m++) {
        if (sy_is_training(&reports->roster->members[m]) && reports->members[m].step_seconds > 0) {
            reports->shard->scratch[count++] = fmax(reports->members[m].step_seconds, least);
        }
    }
    return count;
}

double sy_typical_step_seconds(const struct sy_reports *reports)
{
    return lower_median(reports, gather_step_seconds(reports, 0));
}

/* A learner that claims very short steps must not make most others count as slow. */
double sy_pace_step_seconds(const struct sy_reports *reports)
{
    uint32_t count = gather_step_seconds(reports, sy_typical_step_seconds(reports));
    return sy_select(reports->shard->scratch, count, DL_MIN(reports->roster->quorum, count) - 1);
}

double sy_typical_speed_seconds(const struct sy_reports *reports)
{
    uint32_t count = 0;
    for (uint32_t m = 0; m < reports->roster->end; m++) {
        if (sy_is_training(&reports->roster->members[m]) && reports->members[m].speed_steps >= SY_SPEED_STEPS_MIN) {
            reports->shard->scratch[count++] = reports->members[m].speed_seconds;
        }
    }
    return lower_median(reports, count);
}

double sy_typical_step_tokens(const struct sy_reports *reports)
{
    uint32_t count = 0;
    for (uint32_t m = 0; m < reports->roster->end; m++) {
        if (reports->members[m].step_tokens > 0) {
            reports->shard->scratch[count++] = (double)reports->members[m].step_tokens;
        }
    }
    return lower_median(reports, count);
}

static uint32_t gather_losses(const struct sy_reports *reports, bool with_suspects)
{
    const struct sy_roster *roster = reports->roster;
    uint32_t count = 0;
    for (uint32_t m = 0; m < roster->end; m++) {
        if (sy_is_training(&roster->members[m]) && isfinite(reports->members[m].loss) &&
            (with_suspects || roster->guard->cross_check.learners[roster->members[m].learner].suspect_syncs == 0)) {
            reports->shard->scratch[count++] = (double)reports->members[m].loss;
        }
    }
    return count;
}

/* A suspect's loss tells of its own data rather than of the model, and one of two would decide the lower median. */
double sy_typical_loss(const struct sy_reports *reports)
{
    uint32_t count = gather_losses(reports, false);
    count = count > 0 ? count : gather_losses(reports, true);
    return count == 0 ? NAN : lower_median(reports, count);
}

static bool is_typical_loss(double loss, double typical)
{
    if (typical < 0) {
        return fabs(loss) <= OUTLIER * -typical + LOSS_NOISE;
    }
    return !isfinite(typical) || (loss <= OUTLIER * typical + LOSS_NOISE && loss >= typical / OUTLIER - LOSS_NOISE);
}

/* Averages over the connected learners and those that have just said goodbye, or `with_lost` just left in any way. */
static float mean_loss(const struct sy_reports *reports, bool with_lost)
{
    const struct sy_roster *roster = reports->roster;
    double typical = sy_typical_loss(reports), most = fmax(OUTLIER * sy_typical_step_tokens(reports), 1);
    int64_t newest_ns = 0;
    for (uint32_t m = 0; m < roster->end; m++) {
        newest_ns = isfinite(reports->members[m].loss) ? DL_MAX(newest_ns, roster->members[m].heard_ns) : newest_ns;
    }
    double sum = 0, weights = 0;
    for (uint32_t m = 0; m < roster->end; m++) {
        const struct sy_member *member = &roster->members[m];
        double loss = (double)reports->members[m].loss;
        bool is_recent =
            newest_ns - member->heard_ns < LOSS_COUNTS_NS && (with_lost || member->left_why == SY_LEAVE_GOODBYE);
        if (isfinite(loss) && (member->connected || is_recent) && is_typical_loss(loss, typical)) {
            double weight = fmin((double)DL_MAX(reports->members[m].step_tokens, UINT64_C(1)), most);
            sum += weight * loss;
            weights += weight;
        }
    }
    return weights > 0 ? (float)(sum / weights) : NAN;
}

/* A lost learner's last loss is out of date. It would show as a spike when the others leave at the end of a job. */
float sy_mean_loss(const struct sy_reports *reports)
{
    float loss = mean_loss(reports, false);
    return isnan(loss) ? mean_loss(reports, true) : loss;
}
