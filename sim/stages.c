/* sim_world: cuts connections at the stages of a join, a relay's move and a failover.
 *
 * A cut at a random time seldom hits an exchange that lasts one round trip. So each kind of message that reaches either
 * end during such a transition is a stage, and its first arrival may cut the connection. */
#include "sim/state.h"

#define TRANSITION_NS (10 * SIM_SECOND) /* How long a transition lasts beyond its last sign. */
/* A further reconnect would repair most of what a cut has broken, and so hide it. */
#define LAST_CUT_SHARE 0.7

static bool is_under_way(const struct sim_world *world, const struct sim_conn *conn, enum sim_transition transition)
{
    const struct sim_learner *learner = &world->learners[conn->learner];
    return transition == SIM_JOIN ? !wk_link_is_joined(learner->link) || learner->fetch.under_way
                                  : transition == SIM_FAILOVER && world->failovers[conn->shard].is_provisional;
}

void sim_stages_begin(struct sim_world *world, uint32_t n, enum sim_transition transition)
{
    world->learners[n].transitions[transition] = (struct sim_stages){.until_ns = world->now_ns + TRANSITION_NS};
}

void sim_stages_reach(struct sim_world *world, uint32_t c, uint32_t stage)
{
    const struct sim_conn *conn = world->conns[c];
    struct sim_learner *learner = &world->learners[conn->learner];
    if (world->faults.stage_cut_share == 0 || !learner->alive || learner->conns[conn->shard] != c ||
        conn->blocked_until_ns == INT64_MAX / 2) {
        return;
    }
    for (enum sim_transition transition = SIM_JOIN; transition < SIM_TRANSITIONS; transition++) {
        struct sim_stages *stages = &learner->transitions[transition];
        if (is_under_way(world, conn, transition)) {
            stages->until_ns = world->now_ns + TRANSITION_NS;
        }
        if (world->now_ns >= stages->until_ns || (stages->reached[conn->shard] >> stage & 1) != 0) {
            continue;
        }
        stages->reached[conn->shard] |= UINT64_C(1) << stage;
        if (sim_chance(world, world->faults.stage_cut_share)) {
            world->counts.stage_cuts[transition][stage]++;
            stages->reached[conn->shard] |= sim_chance(world, LAST_CUT_SHARE) ? UINT64_MAX : 0;
            sim_conn_cut(world, c);
            return;
        }
    }
}
