/* Judges the agents of elastic learners by their answers; agent.h has the rules. */
#include "operator/reconcile/agent.h"

#include <stdlib.h>
#include <string.h>

#include "common/agent.h"
#include "common/mem.h"

#define SILENT_NS INT64_C(10000000000)
#define MISSES_TO_DOUBT 2              /* After a pause of the operator, one pod's answer comes before another's. */
#define DISMISS_NS INT64_C(2000000000) /* Time for the API server to show a deletion that ended the trainer. */

static bool parse(const char *uid, const char *answer, uint64_t *incarnation, enum op_agent_state *state)
{
    static const char *const names[] = {[OP_AGENT_RUNNING] = " " DL_AGENT_RUNNING,
                                        [OP_AGENT_ENDED] = " " DL_AGENT_ENDED,
                                        [OP_AGENT_IDLE] = " " DL_AGENT_IDLE};
    size_t length = strlen(uid);
    if (answer == NULL || strncmp(answer, uid, length) != 0 || answer[length] != ' ') {
        return false;
    }
    char *rest = NULL;
    *incarnation = strtoull(answer + length, &rest, 10);
    for (size_t i = 0; i < DL_COUNT_OF(names); i++) {
        if (strcmp(rest, names[i]) == 0) {
            *state = (enum op_agent_state)i;
            return true;
        }
    }
    return false;
}

void op_agent_hear(struct op_agent *agent, const char *uid, const char *answer, int64_t now_ns)
{
    uint64_t incarnation = 0;
    enum op_agent_state state = OP_AGENT_RUNNING;
    if (!parse(uid, answer, &incarnation, &state)) {
        agent->misses++;
        return;
    }
    agent->ended_ns = op_agent_is_in(agent, incarnation, OP_AGENT_ENDED) ? agent->ended_ns : now_ns;
    agent->state = state;
    agent->incarnation = incarnation;
    agent->heard_ns = now_ns;
    agent->misses = 0;
}

void op_agent_see_step(struct op_agent *agent, uint64_t step, int64_t now_ns)
{
    agent->stepped_ns = step != agent->step ? now_ns : agent->stepped_ns;
    agent->step = step;
}

void op_agent_peers_add(struct op_agent_peers *peers, const struct op_agent *agent)
{
    peers->first_heard_ns = peers->count++ > 0 ? DL_MIN(peers->first_heard_ns, agent->heard_ns) : agent->heard_ns;
    peers->last_heard_ns = DL_MAX(peers->last_heard_ns, agent->heard_ns);
    peers->stepped_ns = DL_MAX(peers->stepped_ns, agent->stepped_ns);
}

bool op_agent_answers(const struct op_agent *agent)
{
    return agent->heard_ns != 0 && agent->misses < MISSES_TO_DOUBT;
}

bool op_agent_is_in(const struct op_agent *agent, uint64_t incarnation, enum op_agent_state state)
{
    return agent->heard_ns != 0 && agent->incarnation == incarnation && agent->state == state;
}

bool op_agent_is_silent(const struct op_agent *agent, const struct op_agent_peers *peers)
{
    return agent->heard_ns != 0 && agent->misses >= MISSES_TO_DOUBT &&
           peers->last_heard_ns - DL_MAX(agent->heard_ns, peers->stepped_ns) >= SILENT_NS;
}

bool op_agent_is_dismissed(const struct op_agent *agent, const struct op_agent_peers *peers)
{
    return agent->state == OP_AGENT_ENDED && peers->first_heard_ns - agent->ended_ns >= DISMISS_NS;
}
