/* Defines the merged share, the part of the trained tokens that reached the model, for everything that reports it. */
#ifndef DL_COMMON_MERGED_SHARE_H
#define DL_COMMON_MERGED_SHARE_H

#include <math.h>

#define DL_MERGED_SHARE_LOW 0.8 /* Below this a job is degraded. */

/* Values of "degraded" in /status, which become reasons of the condition Degraded. */
#define DL_DEGRADED_STALLED "MergingStopped"
#define DL_DEGRADED_WORSE "ModelGetsWorse"
#define DL_DEGRADED_LOW_SHARE "LowMergedShare"
#define DL_DEGRADED_DISK "SyncerDiskTooSlow"
#define DL_DEGRADED_CPU "SyncerCPUTooSlow"

/* How the warning about merged pushes that disagree begins. */
#define DL_WARNING_DISSENT "merging pushes that disagree with the others'"
#define DL_WARNING_HELD_BACK "the guard limits learner"
#define DL_WARNING_REFUSED " was refused: " /* Between a learner's name and the reason. */
/* What follows the ids in the warnings about broken learners. */
#define DL_WARNING_PULLED "pulled the model away"
#define DL_WARNING_IDLE "moves nothing"
/* How a shard begins to say that no learner moves its fragments. */
#define DL_WARNING_STOPPED "no learner's optimizer changes the weights"
/* How the warning about an overdue fragment begins, and one of its causes. */
#define DL_WARNING_STALLED "merging has stopped"
#define DL_WARNING_SHARD_WAS_DOWN "this shard was down while the others trained"

/* Tokens that still wait for their round are neither merged nor lost. NaN: unknown. */
static inline double dl_merged_share(double tokens_merged, double tokens_lost)
{
    return tokens_merged + tokens_lost > 0 ? tokens_merged / (tokens_merged + tokens_lost) : (double)NAN;
}

#endif
