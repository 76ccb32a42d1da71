/* What adaptive learners do between the last merges and STOP (finish.c): they pause, and those with quantized copies
 * receive the exact model. On a slow link that takes minutes, so both have to outlast a lost connection. */
#include "syncer/core/state.h"

#define DELIVERY_MARGIN 2.0

/* A learner stays paused while it has a final pull for every fragment. It forgets a pull when it reconnects or has its
 * push returned, and has none for a round that it missed. Those get a final pull that asks for nothing. */
void sy_delivery_pause(struct sy_core *core, uint32_t local)
{
    for (uint32_t m = 0; m < core->slots; m++) {
        struct sy_member *member = &core->members[m];
        if (sy_is_training(member) && sy_is_adaptive(member) && !member->parts[local].has_final_pull) {
            member->parts[local].has_final_pull = true;
            sy_queue(core, &(struct sy_queued){.type = SY_ACT_PULL,
                                               .member = m,
                                               .fragment = sy_fragment_index(core, local),
                                               .round = core->rounds[local].number,
                                               .version = core->rounds[local].version,
                                               .flags = DL_PULL_ADAPTIVE | DL_PULL_FINAL,
                                               .pull_within_steps = DL_UNBOUNDED,
                                               .update_within_steps = DL_UNBOUNDED});
        }
    }
}

/* Only the learner's report completes a delivery: sent data may spend a long time in sockets and proxies. */
static bool lacks_result(const struct sy_core *core, const struct sy_member *member)
{
    for (uint32_t i = 0; i < core->fragments && sy_is_adaptive(member); i++) {
        const struct sy_part *part = &member->parts[i];
        if (part->is_quantized || (member->delivery != 0 && part->version != core->rounds[i].version)) {
            return true;
        }
    }
    return false;
}

bool sy_delivery_run(struct sy_core *core)
{
    bool is_complete = true;
    for (uint32_t m = 0; m < core->slots && sy_is_seeded(core); m++) {
        struct sy_member *member = &core->members[m];
        bool is_awaited = member->connected || (member->delivery != 0 && sy_member_may_return(core, m));
        if (!is_awaited || !lacks_result(core, member)) {
            continue;
        }
        is_complete = false;
        if (member->connected && member->delivery != member->admission) {
            member->delivery = member->admission;
            sy_updates_finish(core, m);
        }
    }
    return is_complete;
}

/* The learner reports its own bandwidth, so a link counts as no slower than one that can carry the job. */
double sy_delivery_seconds_max(const struct sy_core *core, const struct sy_member *member)
{
    double rate = member->link.down_bytes_per_second;
    if (rate <= 0) {
        return 0;
    }
    double least = sy_tune_needed_bandwidth(&core->spec->sync, &core->work) / SY_SLOWEST_INTERVALS;
    return DELIVERY_MARGIN * (double)(core->work.elements * sizeof(float)) / fmax(rate, least);
}
