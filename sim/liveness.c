/* sim_world: checks that every connected learner that trains keeps pushing every fragment.
 *
 * A fragment is stuck at a learner if no push of it has reached the syncer although their connection stayed up, the
 * others made many versions, and the learner took many intervals' steps. The time limit leaves room for the timeouts
 * that end a dead connection. None of this relies on what the cores believe.
 *
 * A learner whose link is saturated cannot deliver. Two rules also drop late work by design (docs/protocol.md), and a
 * learner of any speed can be late for many rounds in a row. In synchronous mode it is therefore enough that it answers
 * its pulls. In the basic exchange it is enough that it applies a version which is already too stale to push on. */
#include "common/mem.h"
#include "sim/state.h"

#define VERSIONS_MAX 16
#define INTERVALS_MAX 16
#define TIMEOUTS_MAX 3

static struct sim_pushed mark_of(const struct sim_world *world, const struct sim_learner *learner, uint32_t p)
{
    uint32_t shards = world->config.spec->syncer.shards;
    return (struct sim_pushed){.conn = learner->conns[p % shards],
                               .version = world->syncers[p % shards].current[p / shards].version,
                               .tokens = world->incarnations[learner->incarnation].tokens,
                               .at_ns = world->now_ns};
}

static bool is_saturated(const struct sim_world *world, const struct sim_learner *learner)
{
    const struct sim_pipe *up = learner->site != NULL ? &learner->site->up : &learner->up;
    const struct sim_pipe *down = learner->site != NULL ? &learner->site->down : &learner->down;
    return DL_MAX(up->free_ns, down->free_ns) > world->now_ns + SIM_SECOND;
}

static void mark_moving(struct sim_world *world, uint32_t n, uint32_t fragment)
{
    struct sim_learner *learner = &world->learners[n];
    learner->pushed[fragment] = mark_of(world, learner, fragment);
}

void sim_liveness_on_push(struct sim_world *world, uint32_t n, uint32_t fragment)
{
    mark_moving(world, n, fragment);
}

void sim_liveness_on_push_none(struct sim_world *world, uint32_t n, uint32_t fragment)
{
    if (world->config.spec->sync.mode == DL_SYNC_SYNCHRONOUS) {
        mark_moving(world, n, fragment);
    }
}

void sim_liveness_on_apply(struct sim_world *world, uint32_t n, uint32_t fragment, uint64_t version)
{
    const struct dl_sync_spec *sync = &world->config.spec->sync;
    uint32_t shards = world->config.spec->syncer.shards;
    uint64_t newest = world->syncers[fragment % shards].making[fragment / shards].version;
    /* A synchronous learner keeps no late push, so any outdated version is too stale. */
    uint64_t staleness = sync->mode == DL_SYNC_SYNCHRONOUS ? 0 : sync->merge.staleness_max;
    if (!dl_sync_is_adaptive(sync) && version + staleness < newest) {
        mark_moving(world, n, fragment);
    }
}

void sim_liveness_on_step(struct sim_world *world, uint32_t n)
{
    const struct dl_spec *spec = world->config.spec;
    struct sim_learner *learner = &world->learners[n];
    for (uint32_t p = 0; p < world->layout->fragment_count && !world->config.is_prediction; p++) {
        const struct sim_syncer *syncer = &world->syncers[p % spec->syncer.shards];
        const struct sim_pushed now = mark_of(world, learner, p);
        struct sim_pushed *last = &learner->pushed[p];
        if (now.conn == SIM_NONE || now.conn != last->conn || last->version == 0 || !syncer->alive ||
            is_saturated(world, learner) || world->conns[now.conn]->epoch != syncer->epoch ||
            world->conns[now.conn]->member == SY_NO_MEMBER) {
            *last = now;
            continue;
        }
        uint64_t steps = (now.tokens - last->tokens) / world->config.step_tokens;
        if (now.version > last->version + VERSIONS_MAX && steps > (uint64_t)INTERVALS_MAX * spec->sync.interval &&
            now.at_ns - last->at_ns > sim_ns(TIMEOUTS_MAX * spec->sync.timeout_seconds)) {
            sim_fail(world, "learner %u has not pushed fragment %u for %llu steps and %llu versions", n, p,
                     (unsigned long long)steps, (unsigned long long)(now.version - last->version));
        }
    }
}
