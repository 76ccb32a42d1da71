/* The room that each learner has for ranks on this machine, and the command that changes it. The planner decides what
 * follows: the learner shrinks, grows, or waits. */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "operator/local/supervisor_internal.h"

void op_capacity_init(struct op_supervisor *s)
{
    for (size_t i = 0; i < DL_COUNT_OF(s->rooms); i++) {
        s->rooms[i] = OP_RANKS_MAX;
    }
}

void op_capacity_describe(struct op_supervisor *s)
{
    const struct op_trainer *trainer = s->options->trainer;
    bool has_ranks = trainer != NULL && trainer->ranks.max > 0;
    for (uint32_t i = 0; i < s->wanted.pool_count; i++) {
        s->wanted.pools[i].sizes = has_ranks ? trainer->ranks : (struct op_sizes){.min = 1, .max = 1, .step = 1};
    }
    s->wanted.rooms = s->rooms;
}

static bool read_number(const char *text, uint32_t most, uint32_t *out)
{
    char *end = NULL;
    unsigned long number = strtoul(text, &end, 10);
    *out = (uint32_t)number;
    return end != text && *end == 0 && number <= most;
}

char *op_capacity_answer(struct op_supervisor *s, const char *id_text, const char *room_text)
{
    char text[256];
    const struct op_trainer *trainer = s->options->trainer;
    uint32_t id = 0, room = 0;
    if (trainer == NULL || trainer->ranks.max == 0) {
        return strdup("error: the run's learners have no ranks: start it with --nproc\n");
    }
    if (!read_number(id_text, DL_SPEC_LEARNERS_MAX - 1, &id) || id < s->first_id ||
        !op_planner_wants(s->planner, OP_LEARNER, id - s->first_id)) {
        snprintf(text, sizeof text, "error: the run has no learner '%s'\n", id_text);
        return strdup(text);
    }
    if (!read_number(room_text, trainer->ranks.max, &room)) {
        snprintf(text, sizeof text, "error: give a learner 0 to %u ranks (the run's --nproc), not '%s'\n",
                 trainer->ranks.max, room_text);
        return strdup(text);
    }
    s->rooms[id - s->first_id] = room;
    const struct op_child *child = op_children_find(s, OP_LEARNER, id);
    for (uint32_t rank = room; child != NULL && rank < child->rank_count; rank++) {
        if (child->ranks[rank].pid != 0) {
            kill(child->ranks[rank].pid, SIGKILL); /* The other ranks end as after any loss (ranks.c). */
        }
    }
    snprintf(text, sizeof text, "learner-%u", id);
    op_events_add(&s->events, s->now_ns, "capacity", text, "has room for %u of %u ranks%s", room, trainer->ranks.max,
                  room < trainer->ranks.min ? ", and waits for more" : "");
    snprintf(text, sizeof text, "ok: learner %u has room for %u of %u ranks\n", id, room, trainer->ranks.max);
    return strdup(text);
}

void op_capacity_tell_excluded(struct op_supervisor *s)
{
    for (uint32_t i = 0; i < s->wanted.pool_count; i++) {
        const struct op_plan_pool *pool = &s->plan.pools[i];
        if (pool->excluded > 0) {
            op_events_add(&s->events, s->now_ns, "warning", "",
                          "learners fail with %u ranks, so they wait for more for the next %.0f minutes; if the model "
                          "does not fit, raise the minimum of --nproc",
                          pool->excluded, (double)pool->excluded_ns / 60e9);
        }
    }
}
