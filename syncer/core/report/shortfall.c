/* Finds learners with a low merged share and words the warning (shortfall.h). */
#include "syncer/core/report/shortfall.h"

#include <stdio.h>

#include "common/mem.h"
#include "common/merged_share.h"
#include "syncer/core/report/lost_work.h"

#define INTERVALS_MIN 4.0 /* The first rounds after a start cover few steps, so their share says little. */
#define MBIT_PER_BYTE 8e-6

static double share_of(const struct sy_member_view *view)
{
    return dl_merged_share((double)view->tokens_merged, (double)view->tokens_lost);
}

const char *sy_shortfall_remedy(const struct sy_core *core, uint32_t m)
{
    const struct sy_member *member = &core->roster.members[m];
    struct sy_member_view view;
    if (core->shard.finishing || !sy_is_training(member) || !sy_core_member(core, m, &view)) {
        return NULL;
    }
    double enough = INTERVALS_MIN * sy_steady_interval(&core->links) * (double)core->reports.members[m].step_tokens;
    if ((double)(view.tokens_merged + view.tokens_lost) < enough || !(share_of(&view) < DL_MERGED_SHARE_LOW)) {
        return NULL;
    }
    if ((double)view.refused_total > (1 - DL_MERGED_SHARE_LOW) / 2 * (double)view.pushes_merged) {
        bool is_for_lateness = core->shard.spec->sync.trust == DL_TRUST_OPEN &&
                               core->links.members[m].plan.stride > 1 && view.refused_as == DL_VERDICT_DIRECTION;
        return is_for_lateness ? "sync.trust open rejects its late pushes, so give it a faster link, or check its data"
                               : "its pushes are rejected, so check its loss, data and learning rate";
    }
    if (core->count.members[m].offline_tokens > view.tokens_lost / 2) {
        return "it trained for too long without a connection, so check the network and the syncer for outages";
    }
    if (core->links.tuning.limit == SY_LIMIT_DISK) {
        return "give the syncer a faster volume";
    }
    if (core->links.tuning.limit == SY_LIMIT_CPU) {
        return "the syncer is too busy, so train more tokens per step, or use fewer learners";
    }
    return sy_is_adaptive(member) ? "give it a faster link, or raise sync.interval"
                                  : "raise sync.interval, or leave the sync settings out so that they are tuned";
}

static void describe_link(const struct sy_core *core, uint32_t m, const struct sy_member_view *view, char *text,
                          size_t size)
{
    if (view->up_bytes_per_second > 0 && view->down_bytes_per_second > 0) {
        snprintf(text, size, "link %.3g Mbit/s up, %.3g down, round trip %.0f ms",
                 MBIT_PER_BYTE * view->up_bytes_per_second, MBIT_PER_BYTE * view->down_bytes_per_second,
                 1000 * view->rtt_seconds);
    } else {
        snprintf(text, size, "link %.2g s per push, %.2g s per step",
                 fmax(core->exchange.members[m].transfer_seconds, 0), view->step_seconds);
    }
}

static bool describe_job(const struct sy_core *core, char *text, size_t size)
{
    double share =
        dl_merged_share((double)core->count.tokens_merged / core->shard.fragment_count, (double)sy_lost_work(core));
    bool has_lost_learners = core->roster.leaves[SY_LEAVE_LOST] + core->roster.leaves[SY_LEAVE_PREEMPTED] +
                                 core->roster.leaves[SY_LEAVE_GOODBYE] >
                             0;
    if (core->shard.finishing || !has_lost_learners ||
        (double)sy_claims_job_step(&core->claims) < INTERVALS_MIN * sy_steady_interval(&core->links) ||
        !(share < DL_MERGED_SHARE_LOW)) {
        return false;
    }
    snprintf(text, size,
             "only %.0f %% of the job's training reached the model, because learners left with unmerged work. The "
             "rest is trained again: lower sync.interval if they leave often",
             floor(100 * share));
    return true;
}

/* A learner that returns from an outage holds old work too, which it is about to push. */
static bool withholds(const struct sy_core *core, uint32_t local, uint32_t m)
{
    const struct sy_member_work *work = &core->count.members[m];
    return sy_count_is_overdue(&core->count, local, m) && !sy_answer_has_push(&core->rounds.at[local].answers[m]) &&
           sy_minus(core->reports.members[m].tokens, work->fragments[local].settled) > 2 * work->offline_tokens;
}

/* A few fragments, or a learner with a long past, would hardly move the merged share. */
static bool describe_overdue(const struct sy_core *core, char *text, size_t size)
{
    for (uint32_t m = 0; m < core->roster.end && !core->shard.finishing; m++) {
        const struct sy_member *member = &core->roster.members[m];
        const struct sy_link_plan *plan = &core->links.members[m].plan;
        bool is_expected = sy_is_training(member) && !plan->is_slow && !plan->is_too_slow;
        uint32_t count = 0;
        for (uint32_t i = 0; is_expected && i < core->shard.fragment_count; i++) {
            count += withholds(core, i, m);
        }
        if (count > 0) {
            snprintf(text, size,
                     "learner %u trains, but has stopped pushing %u of this shard's %u fragments: restart it if this "
                     "lasts",
                     member->learner, count, core->shard.fragment_count);
            return true;
        }
    }
    return false;
}

bool sy_shortfall_text(const struct sy_core *core, char *text, size_t size)
{
    struct sy_member_view worst = {0}, view;
    uint32_t count = 0, worst_member = 0;
    if (describe_overdue(core, text, size)) {
        return true;
    }
    for (uint32_t m = 0; m < core->roster.end; m++) {
        if (sy_shortfall_remedy(core, m) == NULL || !sy_core_member(core, m, &view)) {
            continue;
        }
        if (count++ == 0 || share_of(&view) < share_of(&worst)) {
            worst = view;
            worst_member = m;
        }
    }
    if (count == 0) {
        return describe_job(core, text, size);
    }
    char link[80], others[40] = "";
    describe_link(core, worst_member, &worst, link, sizeof link);
    if (count > 1) {
        snprintf(others, sizeof others, "; %u learners are affected", count);
    }
    snprintf(text, size, "only %.0f %% of learner %u's training reaches the model (%s): %s%s",
             floor(100 * share_of(&worst)), worst.learner, link, sy_shortfall_remedy(core, worst_member), others);
    return true;
}

bool sy_shortfall_link_text(const struct sy_core *core, char *text, size_t size)
{
    for (uint32_t m = 0; m < core->roster.end; m++) {
        struct sy_member_view view;
        if (sy_is_training(&core->roster.members[m]) && sy_core_member(core, m, &view) && view.link_too_slow) {
            char link[80];
            describe_link(core, m, &view, link, sizeof link);
            snprintf(text, size,
                     "the link of learner %u cannot carry the job (%s): it needs %.3g Mbit/s, or more tokens per step",
                     view.learner, link, MBIT_PER_BYTE * view.needed_bytes_per_second);
            return true;
        }
    }
    return false;
}

const char *sy_shortfall_syncer_text(const struct sy_core *core, char *text, size_t size)
{
    const struct sy_links *links = &core->links;
    const struct dl_sync_spec *sync = &core->shard.spec->sync;
    if (!links->tuning.is_overloaded || core->shard.finishing) {
        return NULL;
    }
    if (links->tuning.limit == SY_LIMIT_DISK) {
        snprintf(text, size,
                 "the syncer's disk cannot carry the job: it writes %.3g MB/s and needs %.3g for sync.interval %u; "
                 "use a faster volume, or more syncer.shards",
                 links->work.disk_bytes_per_second / 1e6, sy_tune_needed_disk(sync, &links->work) / 1e6,
                 sync->interval);
        return DL_DEGRADED_DISK;
    }
    double excess = sy_tune_cpu_interval(&links->work) / sync->interval;
    char cores[80] = "";
    if (links->work.cpu_interval > sync->interval && !links->load.has_enough_cores) {
        snprintf(cores, sizeof cores, "give it %.2g cores instead of %.2g, ", links->load.cores * excess,
                 links->load.cores);
    }
    snprintf(text, size,
             "the syncer's CPU cannot carry the job at sync.interval %u: %strain %.1f times the tokens per step, use "
             "fewer learners, or start a job with %.0f times the syncer.shards",
             sync->interval, cores, ceil(10 * excess) / 10, ceil(excess));
    return DL_DEGRADED_CPU;
}
