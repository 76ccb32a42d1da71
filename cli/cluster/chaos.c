/* Deletes pods of a job in a cluster, as its plan says. What lasts or needs a process's own machine is left to `diloco
 * run`: there is no way to reach into a pod that every cluster allows. Nodes are not cordoned, since other people's
 * pods may want to go there. */
#include "cli/cluster/chaos.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cli/chaos/chaos_report.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/os/stop_signals.h"

#define POLL_MS 250
#define RECOVERY_NS (300 * DL_NS_PER_SECOND) /* Pods may wait for a place. */
#define AWAY_NS (60 * DL_NS_PER_SECOND)      /* An API server that is being updated is away for less. */

struct disturber {
    struct op_cluster *cluster;
    struct op_chaos plan;
    struct op_chaos_record record;
    struct op_view *view;
    int64_t heard_ns; /* When the cluster answered last; 0: never. */
};

static double seconds_of(const struct disturber *d)
{
    return (double)(dl_now_ns() - d->record.begin_ns) * 1e-9;
}

/* Says it to the user, and to whoever looks at the job's events. */
static void say(struct disturber *d, const char *text)
{
    printf("%6.1f s  %s\n", seconds_of(d), text);
    fflush(stdout);
    op_cluster_note(d->cluster, text);
}

static void delete_pod(struct disturber *d, const struct op_chaos_action *action, const struct op_cluster_pod *pod,
                       bool is_new)
{
    char text[OP_CHILD_NAME_MAX + 256];
    struct dl_err err = {.text = ""};
    enum dl_rc rc = op_cluster_delete_pod(d->cluster, pod, &err);
    if (rc != DL_OK) {
        snprintf(text, sizeof text, "%s: pod %s is not deleted: %.150s", op_chaos_name(action->type), pod->name,
                 err.text);
        snprintf(d->record.kinds[action->type].left_out, sizeof d->record.kinds[0].left_out, "%.199s", err.text);
    } else {
        snprintf(text, sizeof text, "%s: pod %s is deleted on purpose", op_chaos_name(action->type), pod->name);
        if (is_new) {
            op_chaos_record_add(&d->record, action, pod->pod.kind == OP_SYNCER, pod->pod.id, &d->view->status,
                                dl_now_ns());
        }
    }
    say(d, text);
}

/* Whether this pod was struck as part of the same learner already: one of several pods that are on the same node. */
static bool is_counted(const struct op_cluster_pod *pods, uint32_t index)
{
    for (uint32_t i = 0; i < index; i++) {
        const struct op_pod *before = &pods[i].pod, *pod = &pods[index].pod;
        if (before->kind == pod->kind && before->id == pod->id && strcmp(before->node, pod->node) == 0) {
            return true;
        }
    }
    return false;
}

static bool is_target(const struct op_pod *pod, enum op_chaos_type type)
{
    bool runs = pod->phase == OP_POD_RUNNING && !pod->is_leaving;
    switch (type) {
    case OP_CHAOS_KILL_SYNCER: return runs && pod->kind == OP_SYNCER;
    case OP_CHAOS_NODE: return runs && pod->kind != OP_EVALUATOR;
    case OP_CHAOS_KILL:
    case OP_CHAOS_PAUSE:
    case OP_CHAOS_SLOW:
    case OP_CHAOS_CUT:
    case OP_CHAOS_THROTTLE:
    case OP_CHAOS_FULL_DISK:
    case OP_CHAOS_JOIN:
    case OP_CHAOS_LEAVE:
    case OP_CHAOS_TYPE_COUNT: break;
    }
    return runs && pod->kind == OP_LEARNER && pod->rank == 0; /* The learner's other pods follow. */
}

/* A pod is drawn, and with it the node that it is on. */
static enum dl_rc disturb(struct disturber *d, const struct op_chaos_action *action, struct dl_err *err)
{
    DL_AUTO_FREE struct op_cluster_pod *pods = NULL;
    uint32_t count = 0, running = 0;
    enum dl_rc rc = op_cluster_pods(d->cluster, &pods, &count, err);
    for (uint32_t i = 0; rc == DL_OK && i < count; i++) {
        if (is_target(&pods[i].pod, action->type)) {
            pods[running++] = pods[i];
        }
    }
    if (rc != DL_OK || running == 0) {
        return rc;
    }
    const struct op_cluster_pod *drawn = &pods[action->choice % running];
    for (uint32_t i = 0; i < running; i++) {
        bool is_meant =
            action->type == OP_CHAOS_NODE ? strcmp(pods[i].pod.node, drawn->pod.node) == 0 : &pods[i] == drawn;
        if (is_meant) {
            delete_pod(d, action, &pods[i], !is_counted(pods, i));
        }
    }
    return DL_OK;
}

static enum dl_rc watch(struct disturber *d, struct dl_err *err)
{
    enum dl_rc rc = op_cluster_read(d->cluster, d->view, err);
    const struct op_disturbance *back;
    while (rc == DL_OK && (back = op_chaos_record_status(&d->record, &d->view->status, dl_now_ns())) != NULL) {
        char text[96], who[32];
        snprintf(text, sizeof text, "%s works again, %.1f s after %s", op_disturbance_who(back, who),
                 back->back_seconds, op_chaos_name(back->type));
        say(d, text);
    }
    return rc;
}

/* Goes on for a while when the cluster does not answer any more: a minute without it is no reason
 * to lose the report. */
static enum dl_rc bear_with(struct disturber *d, enum dl_rc rc)
{
    int64_t now_ns = dl_now_ns();
    if (rc == DL_OK) {
        d->heard_ns = now_ns;
        return DL_OK;
    }
    d->record.stepped_ns = 0; /* Nobody knows what learners do meanwhile. */
    bool may_come_back = d->heard_ns != 0 && now_ns - d->heard_ns < AWAY_NS && rc != DL_ENOTFOUND;
    return may_come_back ? DL_OK : rc;
}

static enum dl_rc follow(struct disturber *d, int signals, struct dl_err *err)
{
    enum dl_rc rc = bear_with(d, watch(d, err));
    if (rc == DL_OK && d->view->is_over) {
        return dl_err_set(err, DL_EINVAL, "job %s is %s, so it has no pods to disturb: see `diloco status`",
                          d->view->job, d->view->phase);
    }
    while (rc == DL_OK && !d->view->is_over) {
        const struct op_chaos_action *action = op_chaos_take(&d->plan, NAN, seconds_of(d));
        rc = action != NULL ? bear_with(d, disturb(d, action, err)) : DL_OK;
        rc = rc == DL_OK ? bear_with(d, watch(d, err)) : rc;
        if (d->record.end_ns == 0 && op_chaos_is_over(&d->plan, seconds_of(d))) {
            d->record.end_ns = dl_now_ns();
        }
        bool is_done = d->record.end_ns != 0 &&
                       (op_chaos_record_is_quiet(&d->record) || dl_now_ns() - d->record.end_ns > RECOVERY_NS);
        if (is_done || dl_stop_signal_take(signals, POLL_MS)) {
            break;
        }
    }
    d->record.end_ns = d->record.end_ns != 0 ? d->record.end_ns : dl_now_ns();
    return rc;
}

static enum dl_rc report(struct disturber *d, cJSON **record, struct dl_err *err)
{
    enum dl_rc rc = d->plan.beside[0] != 0 ? op_chaos_compare(&d->record, d->plan.beside, err) : DL_OK;
    DL_AUTO_FREE char *text = rc == DL_OK ? op_chaos_report_json(&d->record, &d->plan, true) : NULL;
    if (rc != DL_OK) {
        return rc;
    }
    return text != NULL ? dl_json_parse(text, strlen(text), record, err) : dl_err_set(err, DL_ENOMEM, "no memory");
}

enum dl_rc op_chaos_cluster(struct op_cluster *cluster, const char *plan, int signals, cJSON **record,
                            struct dl_err *err)
{
    DL_AUTO_FREE struct disturber *d = calloc(1, sizeof *d);
    if (d == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory");
    }
    d->cluster = cluster;
    enum dl_rc rc = op_chaos_parse(plan, NULL, OP_CHAOS_ON_PODS, &d->plan, err);
    rc = rc == DL_OK ? op_view_new(&d->view, err) : rc;
    op_chaos_record_begin(&d->record, dl_now_ns());
    rc = rc == DL_OK ? follow(d, signals, err) : rc;
    rc = rc == DL_OK ? report(d, record, err) : rc;
    op_view_free(d->view);
    return rc;
}
