/* sim_world, a rollback: the job continues from earlier versions, whose successors relays may still hold. */
#include <string.h>

#include "sim/state.h"

void sim_world_mark(struct sim_world *world)
{
    for (uint32_t s = 0; s < world->config.spec->syncer.shards; s++) {
        memcpy(world->marked[s], world->syncers[s].durable, sizeof world->marked[s]);
    }
}

void sim_world_roll_back(struct sim_world *world)
{
    uint32_t shards = world->config.spec->syncer.shards;
    world->has_failed_over = true;
    world->rollbacks++;
    for (uint32_t n = 0; n < world->config.spec->learners.replicas; n++) {
        sim_world_kill(world, n, 1);
    }
    for (uint32_t s = 0; s < shards; s++) {
        struct sim_syncer *syncer = &world->syncers[s];
        sim_syncer_crash(world, s);
        memcpy(syncer->durable, world->marked[s], sizeof syncer->durable);
        memset(syncer->deltas, 0, sizeof syncer->deltas);
        for (uint32_t i = 0; i < syncer->fragments; i++) {
            sim_ledger_take_over(world, s + i * shards, syncer->durable[i].version + 1);
            world->contents[s + i * shards][syncer->durable[i].version] = syncer->durable[i].content;
        }
    }
}
