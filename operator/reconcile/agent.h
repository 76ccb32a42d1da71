/* op_agent: what the operator has heard from the agent in a pod of an elastic learner (common/agent.h), and what
 * follows from it.
 *
 * The operator's own network may be at fault when a pod does not answer. So a pod is silent only if it has answered
 * before, another pod of its learner still answers, and the learner takes no steps.
 *
 * A trainer also ends when another pod is lost. Its agent therefore stays, and is dismissed only once all of the
 * learner's pods have answered since. The pod then ends as it would without an agent.
 *
 * Pure: no I/O, no clock. Times are monotonic. */
#ifndef OP_RECONCILE_AGENT_H
#define OP_RECONCILE_AGENT_H

#include <stdbool.h>
#include <stdint.h>

enum op_agent_state { OP_AGENT_RUNNING, OP_AGENT_ENDED, OP_AGENT_IDLE };

struct op_agent { /* All zero at first. */
    enum op_agent_state state;
    uint64_t incarnation; /* The one that `state` is about. */
    int64_t heard_ns;     /* 0: never. */
    int64_t ended_ns;     /* When OP_AGENT_ENDED was first heard. */
    uint32_t misses;      /* Unanswered requests in a row. */
    uint64_t step;        /* Its learner's, if this pod talks to the syncers. */
    int64_t stepped_ns;   /* When that was last seen to change. */
};

struct op_agent_peers { /* The pods of one learner, combined. All zero at first. */
    uint32_t count;
    int64_t first_heard_ns, last_heard_ns; /* The oldest and the newest of their last answers. */
    int64_t stepped_ns;
};

/* Takes the answer to a request. NULL, or an answer from another pod than `uid`, is a miss. */
void op_agent_hear(struct op_agent *agent, const char *uid, const char *answer, int64_t now_ns);
void op_agent_see_step(struct op_agent *agent, uint64_t step, int64_t now_ns);
void op_agent_peers_add(struct op_agent_peers *peers, const struct op_agent *agent);

bool op_agent_answers(const struct op_agent *agent);
bool op_agent_is_in(const struct op_agent *agent, uint64_t incarnation, enum op_agent_state state);
/* `peers` includes the pod itself. */
bool op_agent_is_silent(const struct op_agent *agent, const struct op_agent_peers *peers);
bool op_agent_is_dismissed(const struct op_agent *agent, const struct op_agent_peers *peers);

#endif
