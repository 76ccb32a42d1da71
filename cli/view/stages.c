/* Measures the speed of learners in each stage of the warm-up, for the report. */
#include "cli/view/stages.h"

#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"

static uint32_t stage_of(const struct dl_warmup *plan, uint64_t step)
{
    uint32_t stage = 0;
    while (stage < plan->count && step >= plan->stages[stage].end) {
        stage++;
    }
    return stage;
}

void op_stages_sample(struct op_stages *stages, const struct dl_job_status *status, int64_t now_ns)
{
    uint32_t stage = stage_of(&stages->plan, status->step), count = 0;
    if (stages->plan.count == 0 || stages->is_over) {
        return;
    }
    for (uint32_t i = 0; i < status->learner_count; i++) {
        const struct dl_learner_status *learner = &status->learners[i];
        if (learner->link != DL_LINK_CONNECTED || learner->learner >= OP_PACE_LEARNERS_MAX || learner->step == 0) {
            continue;
        }
        uint64_t who = dl_hash64(learner->uid, strlen(learner->uid), 0) | 1;
        struct op_stage_entry *entry = &stages->entries[stage][learner->learner];
        count++;
        if (entry->who == 0) {
            *entry = (struct op_stage_entry){.who = who, .step = learner->step, .first_ns = -1};
        }
        stages->is_over = stages->is_over || entry->who != who;
        if (entry->step == learner->step) {
            continue;
        }
        entry->step = entry->last_step = learner->step;
        entry->last_ns = now_ns;
        if (entry->first_ns < 0) {
            entry->first_step = learner->step;
            entry->first_ns = now_ns;
        }
    }
    stages->is_over = stages->is_over || count < stages->learners || (count > stages->learners && stage > 0);
    stages->learners = count;
}

/* Steps a second of a learner, on average; 0: too little was seen. */
static double rate_of(const struct op_stage_entry *entries)
{
    double steps = 0, seconds = 0;
    for (uint32_t i = 0; i < OP_PACE_LEARNERS_MAX; i++) {
        const struct op_stage_entry *entry = &entries[i];
        if (entry->who != 0 && entry->first_ns >= 0 && entry->last_step >= entry->first_step + OP_STAGE_STEPS_MIN) {
            steps += (double)(entry->last_step - entry->first_step);
            seconds += (double)(entry->last_ns - entry->first_ns) * 1e-9;
        }
    }
    return seconds > 0 ? steps / seconds : 0;
}

bool op_stages_least(const struct op_stages *stages, double *ratio)
{
    double steady = stages->plan.count > 0 ? rate_of(stages->entries[stages->plan.count]) : 0;
    bool any = false;
    for (uint32_t i = 0; i < stages->plan.count && steady > 0; i++) {
        double rate = rate_of(stages->entries[i]);
        if (rate > 0) {
            *ratio = any ? DL_MIN(*ratio, rate / steady) : rate / steady;
            any = true;
        }
    }
    return any;
}
