/* Takes the median of the learners' reports on the other shards (other_shards.h). */
#include "syncer/core/budget/other_shards.h"

#include "syncer/merge/median.h"

static bool has_reported(const struct sy_other_shards *others, uint32_t m)
{
    return sy_is_learner(&others->roster->members[m]) && others->reports[m].state != DL_LEAD_UNKNOWN;
}

void sy_other_shards_report(struct sy_other_shards *others, uint32_t m, struct dl_wire_lead report, uint64_t noise)
{
    const struct sy_roster *roster = others->roster;
    const struct sy_shard *shard = roster->shard;
    others->reports[m] = report;
    if (report.state == DL_LEAD_UNKNOWN || shard->finishing || shard->spec->syncer.shards == 1) {
        return;
    }
    uint32_t count = 0, awaiting = 0;
    for (uint32_t k = 0; k < roster->end; k++) {
        if (has_reported(others, k)) {
            shard->scratch[count++] = (double)others->reports[k].surplus;
        }
    }
    uint64_t surplus = (uint64_t)sy_median(shard->scratch, count);
    if (surplus > noise && others->surplus == 0) {
        sy_queue_note(shard->queue, false, "another shard has missed work, which the job trains again tokens=%llu",
                      (unsigned long long)surplus);
    }
    others->surplus = surplus > noise ? surplus : 0;
    /* While a shard returns, some learners still await it, and the others already know what it lacks. */
    for (uint32_t k = 0; k < roster->end; k++) {
        awaiting += has_reported(others, k) && (others->reports[k].state == DL_LEAD_UNCONFIRMED ||
                                                others->reports[k].surplus > others->surplus + noise);
    }
    others->is_awaited = 2 * awaiting > count;
}
