/* Answers the commands that arrive on the control socket of a run. */
#include "cli/supervisor/commands.h"

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cli/run_folder/control.h"
#include "cli/supervisor/children.h"
#include "cli/supervisor/demand.h"
#include "cli/supervisor/disturb.h"
#include "cli/supervisor/ranks.h"
#include "cli/supervisor/watch.h"
#include "common/os/compat.h"

static bool read_number(const char *text, uint32_t most, uint32_t *out)
{
    char *end = NULL;
    unsigned long number = strtoul(text, &end, 10);
    *out = (uint32_t)number;
    return end != text && *end == 0 && number <= most;
}

/* Sets the room that a learner has for ranks. The planner decides whether it shrinks, grows or waits. */
static char *answer_nproc(struct op_supervisor *s, const char *id_text, const char *room_text)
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
    op_demand_set_room(s, id, room);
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

static char *answer_kill(struct op_supervisor *s, const char *kind_text, const char *id_text, const char *signal_text)
{
    char *end = NULL, *answer = NULL;
    bool is_learner = strcmp(kind_text, "learner") == 0;
    bool is_kind = is_learner || strcmp(kind_text, "syncer") == 0;
    unsigned long id = strtoul(id_text, &end, 10);
    int number = op_signal_parse(signal_text);
    if (!is_kind || end == id_text || *end != 0 || id > UINT32_MAX || number == 0) {
        return strdup("error: use kill learner ID [SIGNAL] or kill syncer SHARD [SIGNAL]\n");
    }
    const struct op_child *child = op_children_find(s, is_learner ? OP_LEARNER : OP_SYNCER, (uint32_t)id);
    if (child == NULL) {
        return asprintf(&answer, "error: no %s %lu runs\n", kind_text, id) < 0 ? NULL : answer;
    }
    op_events_add(&s->events, s->now_ns, "chaos", child->name, "SIG%s on request", dl_signal_name(number));
    op_children_signal(s, child, number);
    return asprintf(&answer, "ok: SIG%s sent to %s (pid %d)\n", dl_signal_name(number), child->name, (int)child->pid) <
                   0
               ? NULL
               : answer;
}

static char *answer_scale(struct op_supervisor *s, const char *text)
{
    char *end = NULL, *answer = NULL;
    unsigned long replicas = strtoul(text, &end, 10);
    if (end == text || *end != 0 || replicas > s->spec->learners.max) {
        return asprintf(&answer, "error: scale to 0 to %u learners (learners.max), not '%s'\n", s->spec->learners.max,
                        text) < 0
                   ? NULL
                   : answer;
    }
    op_demand_scale(s, (uint32_t)replicas, "on request");
    return asprintf(&answer, "ok: %lu learners wanted\n", replicas) < 0 ? NULL : answer;
}

char *op_commands_answer(void *context, const char *line)
{
    struct op_supervisor *s = context;
    if (s->options->join != NULL && (strncmp(line, "chaos", 5) == 0 || strncmp(line, "scale", 5) == 0)) {
        return strdup("error: not available under `diloco join`; for more learners, run it a second time\n");
    }
    if (strncmp(line, "chaos", 5) == 0 && (line[5] == 0 || line[5] == ' ')) {
        return op_disturb_answer(s, line[5] == 0 ? "" : line + 6);
    }
    char words[4][64] = {"", "", "", ""};
    int count = sscanf(line, "%63s %63s %63s %63s", words[0], words[1], words[2], words[3]);
    if (count == 1 && strcmp(words[0], "status") == 0) {
        op_watch_view(s);
        return op_view_to_json(s->watch->view);
    }
    if (count == 1 && strcmp(words[0], "stop") == 0) {
        if (s->plan.reason == OP_REASON_COMPLETED && !s->watch->is_lingering) {
            return strdup("ok: the job has used its budget and is finishing, so there is nothing to stop\n");
        }
        op_demand_set_wish(s, s->demand->wanted.wish == OP_WISH_NONE ? OP_WISH_STOP : s->demand->wanted.wish);
        return strdup("ok: ending the job\n");
    }
    if (count == 2 && strcmp(words[0], "scale") == 0) {
        return answer_scale(s, words[1]);
    }
    if (count == 3 && strcmp(words[0], "nproc") == 0) {
        return answer_nproc(s, words[1], words[2]);
    }
    if (count >= 3 && strcmp(words[0], "kill") == 0) {
        return answer_kill(s, words[1], words[2], count == 4 ? words[3] : "KILL");
    }
    return strdup("error: use status, scale N, nproc ID N, kill learner ID [SIGNAL], kill syncer SHARD [SIGNAL], "
                  "chaos [PLAN], or stop\n");
}
