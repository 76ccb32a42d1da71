/* Where a round's time goes: the times of the last rounds, stage by stage (enum sy_stage), for /status and
 * /metrics. Network thread. */
#include "syncer/server/times.h"

#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "syncer/server/fragments.h"

static void add(struct sy_server *server, struct sy_held_fragment *fragment, enum sy_stage stage, int64_t ns)
{
    struct sy_recent *recent = &server->times->recent[stage];
    double seconds = (double)DL_MAX(ns, 0) / 1e9;
    fragment->stage_seconds[stage] = seconds;
    recent->seconds[recent->count++ % SY_RECENT_ROUNDS] = seconds;
}

void sy_times_pushed(struct sy_server *server, int64_t begun_ns)
{
    dl_histogram_add(&server->times->seconds.push, (double)(server->now_ns - begun_ns) / 1e9);
}

void sy_times_closed(struct sy_server *server, const struct sy_task *task)
{
    server->times->last_round = task->round;
    server->times->last_fragment = task->fragment;
    server->times->last_have = task->input_count;
}

void sy_times_offered(struct sy_server *server, uint32_t local)
{
    server->fragments->held[local].offered_ns = server->now_ns;
}

void sy_times_parked(struct sy_server *server, uint32_t local)
{
    struct sy_held_fragment *fragment = &server->fragments->held[local];
    fragment->parked_ns = fragment->parked_ns == 0 ? server->now_ns : fragment->parked_ns;
}

/* For how long the commit alone kept a receiver from having the version. A version of a single
 * chunk waits as a whole. */
static int64_t held_up(const struct sy_server *server, const struct sy_held_fragment *fragment,
                       const struct sy_task *task)
{
    if (fragment->offered_ns == 0) {
        return task->commit_ns;
    }
    return fragment->parked_ns == 0 ? 0 : server->now_ns - fragment->parked_ns;
}

void sy_times_merged(struct sy_server *server, const struct sy_task *task)
{
    struct sy_held_fragment *fragment = &server->fragments->held[task->local];
    if (fragment->sent_ns > 0) { /* Whatever will ever be sent of the version before has been sent. */
        add(server, fragment, SY_STAGE_BROADCAST, fragment->sent_ns - fragment->begun_ns);
    }
    int64_t held_ns = held_up(server, fragment, task);
    fragment->begun_ns = fragment->offered_ns > 0 ? fragment->offered_ns : server->now_ns;
    fragment->sent_ns = fragment->offered_ns = fragment->parked_ns = 0;
    if (!task->seed) {
        add(server, fragment, SY_STAGE_WAIT, fragment->arrival_ns - fragment->pull_ns);
        add(server, fragment, SY_STAGE_TRANSFER, fragment->closed_ns - fragment->arrival_ns);
        add(server, fragment, SY_STAGE_MERGE, task->merge_ns);
        add(server, fragment, SY_STAGE_COMMIT, task->commit_ns);
        add(server, fragment, SY_STAGE_HELD, held_ns);
        dl_histogram_add(&server->times->seconds.collect, (double)(fragment->closed_ns - fragment->pull_ns) / 1e9);
        dl_histogram_add(&server->times->seconds.merge, (double)task->merge_ns / 1e9);
        dl_histogram_add(&server->times->seconds.commit, (double)task->commit_ns / 1e9);
        dl_histogram_add(&server->times->seconds.total, (double)(server->now_ns - fragment->pull_ns) / 1e9);
        server->times->agreement = task->stats.agreement;
    }
}

void sy_times_sent(struct sy_server *server, const struct sy_frames *frames)
{
    struct sy_held_fragment *fragment = &server->fragments->held[sy_local_index(server, frames->fragment)];
    if (fragment->frames == frames && fragment->begun_ns > 0) {
        fragment->sent_ns = server->now_ns;
    }
}

static int compare(const void *a, const void *b)
{
    const double *left = a, *right = b;
    return (*left > *right) - (*left < *right);
}

bool sy_times_recent(const struct sy_server *server, enum sy_stage stage, struct dl_spread *out)
{
    const struct sy_recent *recent = &server->times->recent[stage];
    size_t count = DL_MIN(recent->count, SY_RECENT_ROUNDS);
    double sorted[SY_RECENT_ROUNDS];
    if (count == 0) {
        return false;
    }
    memcpy(sorted, recent->seconds, count * sizeof sorted[0]);
    qsort(sorted, count, sizeof sorted[0], compare);
    *out = (struct dl_spread){.min = sorted[0], .median = sorted[count / 2], .max = sorted[count - 1]};
    return true;
}
