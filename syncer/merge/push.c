/* What a push's steps and tokens mean for the merge: its weight, which is known before its round is merged, and the
 * stretch of the round's mean. */
#include <math.h>

#include "syncer/merge/merge.h"

/* A push with this share of the heaviest one's steps or weight counts as equally long. The guard lets an untrusted push
 * weigh 1.5 medians, so that cannot make the others look short. */
#define ALIKE 0.6
#define STRETCH_MAX 2.0

/* Returns exp(-x) for x >= 0, computed with additions and products alone. libm's exp has variants for different
 * processors that differ in the last bit, and weights must not differ. The series is evaluated for x / 2^n <= 1/16, and
 * its result squared n times. */
static double exp_of_minus(double x)
{
    if (!(x < 700)) {
        return 0;
    }
    int halvings = 0;
    for (; x > 0.0625; x *= 0.5) {
        halvings++;
    }
    double sum = 1;
    double term = 1;
    for (int i = 1; i <= 12; i++) {
        term *= -x / i;
        sum += term;
    }
    for (; halvings > 0; halvings--) {
        sum *= sum;
    }
    return sum;
}

double sy_merge_weight(const struct dl_sync_spec *sync, uint32_t c_steps, uint64_t c_tokens, uint64_t staleness)
{
    if (c_steps == 0 || c_tokens == 0) {
        return 0;
    }
    double tokens = (double)c_tokens;
    double weight = sync->merge.weighting == DL_WEIGHT_TOKENS ? tokens * (tokens / c_steps) : 1.0;
    return weight * exp_of_minus(sync->merge.staleness_decay * (double)staleness);
}

/* Tapes depend on this function, so a change to it is a new merge rule. A late push has more steps than its equals, but
 * not more weight, so both must be lower for a push to count as short. */
double sy_merge_stretch(const struct sy_push *pushes, uint32_t count)
{
    const struct sy_push *heaviest = pushes;
    for (uint32_t m = 1; m < count; m++) {
        heaviest = pushes[m].weight > heaviest->weight ? &pushes[m] : heaviest;
    }
    double weights = 0, covered = 0;
    for (uint32_t m = 0; m < count; m++) {
        double steps = heaviest->steps > 0 ? (double)pushes[m].steps / heaviest->steps : 1;
        double share = fmax(steps, pushes[m].weight / heaviest->weight);
        weights += pushes[m].weight;
        covered += pushes[m].weight * (share < ALIKE ? share : 1);
    }
    return fmin(sqrt(weights / covered), STRETCH_MAX);
}
