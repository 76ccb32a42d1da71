/* Keeps what the syncers report about the job and about this learner's pushes. */
#include "worker/link/core/job.h"

#include <math.h>
#include <string.h>

#include "common/mem.h"
#include "worker/link/core/shard_counts.h"

void wk_job_on_marker(struct wk_link *link, const struct dl_wire_marker *marker)
{
    if (marker->id > link->job.marker.id) {
        link->job.marker = (struct dl_wire_marker){.id = marker->id,
                                                   .step = link->boundary.step,
                                                   .tokens = link->boundary.tokens,
                                                   .checkpoint_tokens = marker->checkpoint_tokens};
        memcpy(link->job.marker.proof, marker->proof, sizeof link->job.marker.proof);
    }
}

void wk_job_on_main(struct wk_link *link, uint32_t shard, uint8_t main)
{
    if (shard == 0) {
        link->job.main = main;
    }
}

void wk_job_on_heartbeat(struct wk_link *link, uint32_t shard, const struct dl_wire_heartbeat *heartbeat)
{
    wk_job_on_main(link, shard, heartbeat->main);
    link->job.step = DL_MAX(link->job.step, heartbeat->step);
    wk_counts_on_heartbeat(link, shard, heartbeat->tokens, heartbeat->lead);
    if (shard == 0) {
        link->job.loss = heartbeat->has_loss ? heartbeat->loss : NAN;
        link->job.validation_loss = heartbeat->has_validation_loss ? heartbeat->validation_loss : NAN;
    }
}

/* The syncer may have been rolled back, so the stage is forgotten until a pull names it again. */
void wk_job_on_welcome(struct wk_link *link, uint32_t shard, const struct dl_wire_welcome *welcome)
{
    link->job.step = DL_MAX(link->job.step, welcome->step);
    wk_counts_on_welcome(link, shard, welcome->tokens, welcome->lead);
    link->job.stage = 0;
    if (shard == 0) {
        link->job.job_steps = welcome->job_steps;
        link->job.training = welcome->training;
    }
}

/* Shards count and estimate by themselves, so only shard 0 is heeded. Just after a restart it has no step scale. */
void wk_job_on_pull(struct wk_link *link, const struct dl_wire_pull *pull)
{
    link->job.stage = pull->stage > 0 ? pull->stage : link->job.stage;
    if (wk_shard_of(link, pull->fragment) == 0) {
        link->job.job_steps = pull->job_steps;
        link->job.training = pull->training;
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
