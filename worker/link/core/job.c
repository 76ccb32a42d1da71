/* Keeps what the syncers report about the job and about this learner's pushes. */
#include "worker/link/core/job.h"

#include <string.h>

#include "common/mem.h"

void wk_job_on_count(struct wk_link *link, uint64_t step, uint64_t tokens)
{
    link->job.step = DL_MAX(link->job.step, step);
    link->job.tokens = DL_MAX(link->job.tokens, tokens);
    link->job.heard_tokens = link->boundary.tokens;
}

void wk_job_on_marker(struct wk_link *link, const struct dl_wire_marker *marker)
{
    if (marker->id > link->job.marker.id) {
        link->job.marker =
            (struct dl_wire_marker){.id = marker->id, .step = link->boundary.step, .tokens = link->boundary.tokens};
        memcpy(link->job.marker.proof, marker->proof, sizeof link->job.marker.proof);
    }
}

bool wk_budget_is_spent(const struct wk_link *link)
{
    uint64_t since = (link->boundary.tokens - link->job.heard_tokens) * DL_MAX(link->terms.learners, 1u);
    return link->boundary.joined && link->terms.token_budget > 0 &&
           link->job.tokens + since >= link->terms.token_budget;
}

void wk_job_on_main(struct wk_link *link, uint32_t shard, uint8_t main)
{
    if (shard == 0) {
        link->job.main = main;
    }
}

/* Shards may estimate the run's length differently, and one that has just restarted has no estimate. */
void wk_job_on_step_scale(struct wk_link *link, uint32_t shard, uint8_t percent)
{
    if (shard == 0 && percent > 0) {
        link->job.scale_asked = percent;
    }
}

void wk_job_on_verdict(struct wk_link *link, enum dl_verdict verdict)
{
    link->job.verdicts[verdict]++;
    if (verdict == DL_VERDICT_ACCEPTED) {
        link->job.refused = 0;
    } else if (verdict == DL_VERDICT_NORM || verdict == DL_VERDICT_DIRECTION || verdict == DL_VERDICT_NOT_FINITE) {
        link->job.refused++;
    }
}

void wk_job_on_progress(struct wk_link *link, int64_t now_ns)
{
    link->job.progress_ns = now_ns;
}
