/* Finds how much of a job's traffic crosses zones, and what its owner can do (see crossing.h). */
#include "operator/reconcile/crossing.h"

#include <stdio.h>
#include <string.h>

#include "common/mem.h"

#define LIST_MAX 64

struct tally {
    uint32_t in[DL_ZONES_MAX + 1], all; /* By a zone's number. Unknown ones are not counted. */
};

static struct tally count(const uint8_t *zones, size_t size)
{
    struct tally tally = {0};
    for (size_t i = 0; i < size; i++) {
        tally.in[zones[i]] += zones[i] != DL_ZONE_UNKNOWN;
        tally.all += zones[i] != DL_ZONE_UNKNOWN;
    }
    return tally;
}

static uint8_t fullest(const struct tally *tally)
{
    uint8_t best = DL_ZONE_UNKNOWN;
    for (uint8_t zone = 1; zone <= DL_ZONES_MAX; zone++) {
        best = tally->in[zone] > tally->in[best] ? zone : best;
    }
    return best;
}

/* Writes "12 in west, 1 in east", and sums up the zones that do not fit. */
static const char *list(const struct dl_zones *zones, struct tally left, char out[2 * LIST_MAX])
{
    int used = 0;
    while (left.all > 0) {
        uint8_t zone = fullest(&left);
        const char *name = dl_zones_name(zones, zone), *comma = used > 0 ? ", " : "";
        if (used > 0 && used + (int)strlen(name) > LIST_MAX - 24) {
            snprintf(out + used, (size_t)(2 * LIST_MAX - used), ", %u elsewhere", left.all);
            break;
        }
        used += snprintf(out + used, (size_t)(2 * LIST_MAX - used), "%s%u in %s", comma, left.in[zone],
                         name[0] != 0 ? name : "no zone");
        left.all -= left.in[zone];
        left.in[zone] = 0;
    }
    return out;
}

/* Moving only the syncers helps if most learners share another zone. Their volumes stay, so it takes a new job. */
static void write_remedy(const struct op_crossing *crossing, const struct tally *shards, const struct tally *learners,
                         char *out, size_t size)
{
    uint8_t zone = fullest(learners);
    const char *name = dl_zones_name(crossing->zones, zone);
    bool do_syncers_suffice = 2 * learners->in[zone] > learners->all && shards->in[zone] < shards->all;
    const char *what = do_syncers_suffice ? "the syncers" : "the syncers and pools";
    if (!crossing->has_trained && name[0] != 0) {
        snprintf(out, size, "Nothing is trained yet: create the job again with %s in %s%s", what, name,
                 crossing->takes_budget ? ", or set sync.trafficBudget" : "");
    } else {
        snprintf(out, size, "%s %s to one zone",
                 crossing->takes_budget ? "Set sync.trafficBudget to the GB an hour that you accept, or move" : "Move",
                 what);
    }
}

void op_crossing_judge(const struct op_crossing *crossing, struct op_problem *out)
{
    const struct dl_zones *zones = crossing->zones;
    const struct tally shards = count(zones->shards, DL_SPEC_SHARDS_MAX);
    const struct tally learners = count(zones->learners, DL_SPEC_LEARNERS_MAX);
    uint32_t pairs = shards.all * learners.all, apart = pairs;
    for (uint32_t zone = 1; zone <= zones->count; zone++) {
        apart -= shards.in[zone] * learners.in[zone];
    }
    double bytes = crossing->billed_bytes_per_hour > 0
                       ? crossing->billed_bytes_per_hour
                       : crossing->learner_bytes_per_hour * apart / DL_MAX(shards.all, 1u);
    out->kind = OP_PROBLEM_NONE;
    if (3 * apart <= pairs || bytes < OP_CROSSING_BYTES_MIN || crossing->has_budget) {
        return;
    }
    char of_shards[2 * LIST_MAX], of_learners[2 * LIST_MAX], remedy[192];
    write_remedy(crossing, &shards, &learners, remedy, sizeof remedy);
    op_problem_set(out, OP_PROBLEM_CROSS_ZONE_TRAFFIC,
                   "%.0f %% of the traffic crosses zones, about %.0f GB an hour (syncers: %s; learners: %s). %s "
                   "(docs/kubernetes-reference.md#zones)",
                   100.0 * apart / pairs, bytes / 1e9, list(zones, shards, of_shards),
                   list(zones, learners, of_learners), remedy);
}
