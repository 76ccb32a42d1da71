/* Disturbs a run as its plan says (op_chaos), and keeps a record of how it takes that. `diloco run --chaos` brings a
 * plan with it; `diloco chaos` gives one to a run that is there. */
#include "cli/supervisor/disturb.h"

#include <math.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cli/chaos/chaos_report.h"
#include "cli/supervisor/children.h"
#include "cli/supervisor/demand.h"
#include "cli/supervisor/faults.h"
#include "cli/supervisor/outcome.h"
#include "cli/supervisor/ranks.h"
#include "cli/supervisor/watch.h"
#include "cli/view/evaluations.h"
#include "common/clock.h"
#include "common/mem.h"

#define DRILL_WINDOW_NS (8 * DL_NS_PER_SECOND)
#define RECOVERY_NS (60 * DL_NS_PER_SECOND) /* After the last disturbance; later ones are not waited for. */

/* --- what a kill does to the others --- */

static void measure_drill(struct op_supervisor *s, struct op_drill *drill)
{
    drill->is_measured = true;
    drill->until_ns = DL_MIN(drill->until_ns, s->now_ns);
    op_pace_compare(&s->watch->pace, drill->victim, drill->from_ns, drill->event_ns, drill->until_ns, &drill->change);
    if (drill->change.learners > 0) {
        op_events_add(&s->events, s->now_ns, "note", "",
                      "the other learners (%u) train on at %.0f %% of their pace before the kill (slowest: %.0f %%)",
                      drill->change.learners, 100 * drill->change.ratio, 100 * drill->change.worst);
    }
}

static void close_drills(struct op_supervisor *s, bool at_once)
{
    for (uint32_t i = 0; i < s->disturb->drill_count; i++) {
        if (!s->disturb->drills[i].is_measured && (at_once || s->now_ns >= s->disturb->drills[i].until_ns)) {
            measure_drill(s, &s->disturb->drills[i]);
        }
    }
}

static void open_drill(struct op_supervisor *s, uint32_t victim)
{
    if (s->disturb->drill_count == OP_DRILLS_MAX) {
        return;
    }
    int64_t steady_ns = op_pace_steady_since(&s->watch->pace, s->now_ns);
    s->disturb->drills[s->disturb->drill_count++] = (struct op_drill){
        .victim = victim,
        .at_seconds = (double)(s->now_ns - s->start_ns) * 1e-9,
        .event_ns = s->now_ns,
        .from_ns = DL_MAX(steady_ns, s->now_ns - DRILL_WINDOW_NS),
        .until_ns = s->now_ns + DRILL_WINDOW_NS,
    };
}

static void note_replacements(struct op_supervisor *s)
{
    for (uint32_t i = 0; i < s->disturb->drill_count; i++) {
        struct op_drill *drill = &s->disturb->drills[i];
        const struct op_child *child = op_children_find(s, OP_LEARNER, drill->victim);
        if (drill->back_seconds <= 0 && child != NULL && child->connected_ns > drill->event_ns) {
            drill->back_seconds = (double)(child->connected_ns - drill->event_ns) * 1e-9;
        }
    }
}

/* --- whom --- */

/* Finds whom the plan names, or draws one of those that run. What lasts strikes nobody twice at a time. */
static const struct op_child *choose(struct op_supervisor *s, const struct op_chaos_action *action)
{
    enum op_kind kind = op_chaos_is(action->type, OP_CHAOS_OF_SYNCERS) ? OP_SYNCER : OP_LEARNER;
    uint32_t count = kind == OP_SYNCER ? s->spec->syncer.shards : s->spec->learners.max;
    if (action->has_argument) {
        return op_children_find(s, kind, action->argument);
    }
    const struct op_child *found[DL_SPEC_LEARNERS_MAX];
    uint32_t running = 0;
    for (uint32_t id = 0; id < count && id < DL_SPEC_LEARNERS_MAX; id++) {
        const struct op_child *child = op_children_find(s, kind, id);
        if (child != NULL && (!s->disturb->chaos.is_random || !op_faults_has(s, child))) {
            found[running++] = child;
        }
    }
    if (running == 0) {
        return NULL;
    }
    if (s->disturb->chaos.is_random) {
        return found[action->choice % running];
    }
    return found[kind == OP_SYNCER ? 0 : running - 1];
}

/* --- how --- */

static enum dl_rc strike(struct op_supervisor *s, const struct op_chaos_action *action, const struct op_child *child,
                         struct dl_err *err)
{
    static const char *const what[OP_CHAOS_TYPE_COUNT] = {[OP_CHAOS_PAUSE] = "stands still",
                                                          [OP_CHAOS_SLOW] = "works half of the time",
                                                          [OP_CHAOS_THROTTLE] = "has slow connections",
                                                          [OP_CHAOS_FULL_DISK] = "cannot write to its disk"};
    uint32_t found = 0;
    enum dl_rc rc = DL_OK;
    if (action->type == OP_CHAOS_KILL || action->type == OP_CHAOS_KILL_SYNCER) {
        op_events_add(&s->events, s->now_ns, "chaos", child->name, "killed on purpose (SIGKILL, pid %d)",
                      (int)child->pid);
        op_ranks_signal(child, SIGKILL);
    } else if (action->type == OP_CHAOS_CUT) {
        rc = op_faults_cut(s, child, &found, err);
        if (rc == DL_OK) {
            op_events_add(&s->events, s->now_ns, "chaos", child->name, "cut off on purpose (%u connection%s)", found,
                          found == 1 ? "" : "s");
        }
    } else {
        rc = op_faults_begin(s, action->type, child, action->lasts_seconds, err);
        if (rc == DL_OK) {
            op_events_add(&s->events, s->now_ns, "chaos", child->name, "%s on purpose, for %.1f s", what[action->type],
                          action->lasts_seconds);
        }
    }
    return rc;
}

static void disturb(struct op_supervisor *s, const struct op_chaos_action *action)
{
    const char *name = op_chaos_name(action->type);
    uint32_t count = action->has_argument ? action->argument : 1, max = s->spec->learners.max;
    if (action->type == OP_CHAOS_JOIN && s->demand->replicas == max) {
        op_events_add(&s->events, s->now_ns, "chaos", "", "join: learners.max (%u) is reached, nothing done", max);
        return;
    }
    if (action->type == OP_CHAOS_JOIN || action->type == OP_CHAOS_LEAVE) {
        uint32_t more = DL_MIN(max, s->demand->replicas + count),
                 fewer = s->demand->replicas - DL_MIN(count, s->demand->replicas);
        op_demand_scale(s, action->type == OP_CHAOS_JOIN ? more : fewer, "chaos");
        return;
    }
    const struct op_child *child = choose(s, action);
    if (child == NULL) {
        op_events_add(&s->events, s->now_ns, "chaos", "", "%s: nobody runs whom it could strike, nothing done", name);
        return;
    }
    struct dl_err err = {.text = ""};
    bool is_learner = child->kind == OP_LEARNER;
    uint32_t id = child->id;
    if (strike(s, action, child, &err) != DL_OK) {
        op_events_add(&s->events, s->now_ns, "chaos", child->name, "%s cannot be done: %s", name, err.text);
        snprintf(s->disturb->record.kinds[action->type].left_out, sizeof s->disturb->record.kinds[0].left_out, "%.199s",
                 err.text);
        return;
    }
    op_chaos_record_add(&s->disturb->record, action, !is_learner, id, &s->watch->view->status, s->now_ns);
    if (action->type == OP_CHAOS_KILL) {
        open_drill(s, id);
    }
}

/* --- the record --- */

void op_disturb_status(struct op_supervisor *s)
{
    note_replacements(s);
    const struct op_disturbance *back;
    while (s->disturb->is_disturbed &&
           (back = op_chaos_record_status(&s->disturb->record, &s->watch->view->status, s->now_ns)) != NULL) {
        char who[32];
        op_events_add(&s->events, s->now_ns, "recovered", op_disturbance_who(back, who), "works again, %.1f s after %s",
                      back->back_seconds, op_chaos_name(back->type));
    }
}

static void write_record(struct op_supervisor *s)
{
    struct dl_err err = {.text = ""};
    enum dl_rc rc = DL_OK;
    if (s->disturb->chaos.beside[0] != 0) {
        rc = op_chaos_compare(&s->disturb->record, s->disturb->chaos.beside, &err);
    }
    DL_AUTO_FREE char *json = op_chaos_report_json(&s->disturb->record, &s->disturb->chaos, true);
    struct dl_err unwritten;
    if (json != NULL && op_rundir_write(&s->dir, OP_CHAOS_FILE, json, 0666, &unwritten) != DL_OK) {
        op_events_add(&s->events, s->now_ns, "note", "", "%s", unwritten.text);
    }
    op_events_add(&s->events, s->now_ns, "chaos", "", "faults have ended; fault report: " OP_CHAOS_FILE "%s%s",
                  rc != DL_OK ? "; not compared: " : "", err.text);
}

/* The last loss is told when nobody trains any more. */
static void take_final_loss(struct op_supervisor *s)
{
    DL_AUTO_FREE struct op_view_point *points = NULL;
    uint32_t count = 0;
    if (op_evaluations_read(s->dir.path, &points, &count)) {
        const struct op_view_point *last = &points[count - 1];
        s->disturb->record.validation =
            (struct dl_validation){.known = true, .loss = last->loss, .tokens = last->tokens, .round = last->round};
    }
}

void op_disturb_init(struct op_supervisor *s)
{
    s->disturb->chaos = s->options->chaos;
    s->disturb->is_planned = s->disturb->chaos.is_random || s->disturb->chaos.count > 0;
}

static void begin(struct op_supervisor *s)
{
    s->disturb->is_disturbed = true;
    op_chaos_record_begin(&s->disturb->record, s->now_ns);
}

void op_disturb_turn(struct op_supervisor *s)
{
    bool is_ending = s->plan.phase != OP_JOB_RUNNING || s->outcome->progress.finishing;
    close_drills(s, s->plan.phase != OP_JOB_RUNNING);
    op_faults_turn(s, is_ending);
    if (!s->disturb->is_disturbed && s->watch->first_step_ns != 0 && s->disturb->is_planned) {
        begin(s); /* From the first step on there is something to disturb. */
        s->disturb->is_planned = false;
    }
    if (!s->disturb->is_disturbed) {
        return;
    }
    double seconds = (double)(s->now_ns - s->disturb->record.begin_ns) * 1e-9;
    for (const struct op_chaos_action *action;
         !is_ending && (action = op_chaos_take(&s->disturb->chaos, s->watch->view->progress, seconds)) != NULL;) {
        close_drills(s, true); /* What comes now would blur it. */
        disturb(s, action);
    }
    /* A list goes with the whole run, and so does its record. */
    bool is_over = s->disturb->chaos.is_random && op_chaos_is_over(&s->disturb->chaos, seconds);
    if (is_over && s->disturb->record.end_ns == 0) {
        s->disturb->record.end_ns = s->now_ns;
    }
    bool is_quiet = s->faults->count == 0 && op_chaos_record_is_quiet(&s->disturb->record);
    if (is_over && (is_quiet || s->now_ns - s->disturb->record.end_ns > RECOVERY_NS)) {
        s->disturb->is_disturbed = false;
        write_record(s);
    }
}

void op_disturb_final(struct op_supervisor *s)
{
    close_drills(s, true);
    if (s->disturb->chaos.done < s->disturb->chaos.count) {
        op_events_add(&s->events, s->now_ns, "chaos", "", "%u planned disturbances were not reached",
                      s->disturb->chaos.count - s->disturb->chaos.done);
    }
    if (s->disturb->is_disturbed) {
        s->disturb->is_disturbed = false;
        if (s->disturb->record.end_ns == 0) {
            s->disturb->record.end_ns = s->now_ns;
            take_final_loss(s);
        }
        write_record(s);
    }
}

/* --- commands --- */

char *op_disturb_answer(struct op_supervisor *s, const char *text)
{
    struct dl_err err = {.text = ""};
    char *answer = NULL;
    bool is_busy = s->disturb->is_disturbed || s->disturb->is_planned;
    if (text[0] == 0) {
        return op_chaos_report_json(&s->disturb->record, &s->disturb->chaos, !is_busy);
    }
    if (strcmp(text, "end") == 0) {
        s->disturb->chaos.for_seconds = 0;
        s->disturb->chaos.done = s->disturb->chaos.count;
        op_faults_turn(s, true);
        return strdup("ok: no more faults\n");
    }
    if (is_busy) {
        return strdup("error: the run is being disturbed already: wait for its end\n");
    }
    if (s->plan.phase != OP_JOB_RUNNING || s->outcome->progress.finishing) {
        return strdup("error: the run is not training\n");
    }
    struct op_chaos *plan = malloc(sizeof *plan);
    if (plan != NULL && op_chaos_parse(text, NULL, OP_CHAOS_ON_PROCESSES, plan, &err) != DL_OK) {
        free(plan);
        return asprintf(&answer, "error: %s\n", err.text) < 0 ? NULL : answer;
    }
    if (plan != NULL) {
        s->disturb->chaos = *plan;
        s->disturb->is_planned = true;
        op_events_add(&s->events, s->now_ns, "chaos", "", "disturbed on purpose from now on: %.200s", text);
    }
    free(plan);
    return strdup("ok: the run is disturbed from now on\n");
}
