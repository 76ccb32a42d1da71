/* Decides when and how the link ends: the job stops, the syncers are gone, or this learner leaves. */
#include "worker/link/core/ending.h"

#include <stdarg.h>
#include <stdio.h>

#include "common/mem.h"
#include "worker/link/core/conn.h"
#include "worker/link/core/notes.h"
#include "worker/link/core/shard_counts.h"

void wk_end(struct wk_link *link, enum wk_end end, const char *fmt, ...)
{
    if (link->ending.outcome.end != WK_END_NONE) {
        return;
    }
    va_list args;
    va_start(args, fmt);
    vsnprintf(link->ending.outcome.text, sizeof link->ending.outcome.text, fmt, args);
    va_end(args);
    link->ending.outcome.end = end;
    wk_note(link, 0, "over: %s", link->ending.outcome.text); /* The caller gets this text, and says it. */
    /* After an orderly end connections stay, for an evaluator's last report; the shell closes them. */
    for (uint32_t i = 0; i < link->shards && (end == WK_END_FAILED || end == WK_END_REFUSED); i++) {
        wk_close(link, i, "%s", "this learner is done");
    }
}

/* Call before wk_end. */
static void keep_result(struct wk_link *link, enum dl_stop_result result)
{
    if (link->ending.outcome.end == WK_END_NONE) {
        link->ending.outcome.has_result = true;
        link->ending.outcome.result = result;
    }
}

void wk_end_failed(struct wk_link *link, const char *text)
{
    keep_result(link, DL_STOP_FAILED);
    wk_end(link, WK_END_FAILED, "the job has failed: %s", text);
}

void wk_end_refused(struct wk_link *link, uint32_t shard, const struct dl_wire_refuse *refuse)
{
    if (link->ending.outcome.end == WK_END_NONE) {
        snprintf(link->ending.outcome.refusal, sizeof link->ending.outcome.refusal, "code=%u %s", refuse->code,
                 refuse->fields);
    }
    wk_end(link, WK_END_REFUSED, "shard %u refused this learner: %s", shard, refuse->text);
}

void wk_link_leave(struct wk_link *link, int64_t now_ns, bool preempted, const char *text)
{
    (void)now_ns;
    link->ending.leaving = true;
    link->ending.preempted = preempted;
    snprintf(link->ending.leave_text, sizeof link->ending.leave_text, "%s", text);
}

bool wk_link_has_left(const struct wk_link *link)
{
    for (uint32_t i = 0; i < link->shards; i++) {
        if (link->conns[i].state == WK_CONN_READY && !link->out[i].goodbye_sent) {
            return false;
        }
    }
    return true;
}

void wk_ending_set_flushes(struct wk_link *link, bool flushes)
{
    link->ending.flushes = flushes;
}

/* The job may have ended without this learner, or a silent syncer may be down and still need the learner's work. Only
 * a supervisor can tell, so a learner that has one waits until it is stopped. */
static bool gives_up_on_shards(const struct wk_link *link)
{
    return link->identity.incarnation == 0;
}

bool wk_outlasts_shard(const struct wk_link *link)
{
    for (uint32_t i = 0; i < link->shards && !gives_up_on_shards(link); i++) {
        if (link->conns[i].stopped) {
            return true;
        }
    }
    return false;
}

/* No shard ends the job while another is away, so only the learner can end that wait. */
static bool has_waited_enough(const struct wk_link *link, int64_t now_ns)
{
    bool is_any_gone = false;
    for (uint32_t i = 0; i < link->shards; i++) {
        const struct wk_conn *conn = &link->conns[i];
        is_any_gone |=
            conn->state != WK_CONN_READY && !conn->stopped && now_ns - conn->lost_ns >= WK_AWAY_MS * WK_NS_PER_MS;
    }
    return is_any_gone && gives_up_on_shards(link) && wk_budget_is_spent(link);
}

static enum dl_stop_result stop_result(const struct wk_link *link)
{
    enum dl_stop_result result = link->conns[0].stop_result;
    for (uint32_t i = 1; i < link->shards; i++) {
        /* A shard that was reached only after the end just says "over"; one that knows more is believed. */
        if (link->conns[i].stopped && link->conns[i].stop_result == DL_STOP_SUCCEEDED) {
            result = DL_STOP_SUCCEEDED;
        }
    }
    return result;
}

/* When a learner that nobody has ever answered gives up; INT64_MAX: never. */
static int64_t absent_at_ns(const struct wk_link *link)
{
    bool waits = link->identity.absent_ms > 0 && !link->contact.answered && link->ending.begun_ns >= 0;
    return waits ? link->ending.begun_ns + (int64_t)link->identity.absent_ms * WK_NS_PER_MS : INT64_MAX;
}

static bool nobody_is_there(struct wk_link *link, int64_t now_ns)
{
    link->ending.begun_ns = link->ending.begun_ns < 0 ? now_ns : link->ending.begun_ns;
    if (now_ns < absent_at_ns(link)) {
        return false;
    }
    wk_end(link, WK_END_ABSENT,
           "no syncer of job %s answered within %u s: the job is over (diloco-export writes its weights), or has not "
           "begun, or the endpoints are wrong (%s)",
           link->identity.job, link->identity.absent_ms / 1000, link->contact.trouble);
    return true;
}

/* Every shard has said so; or shard 0 has, and the learner has given up on the others. */
bool wk_stop_reached(struct wk_link *link, int64_t now_ns)
{
    uint32_t stopped = 0, gone = 0, missed = 0;
    if (nobody_is_there(link, now_ns)) {
        return true;
    }
    for (uint32_t i = 0; i < link->shards; i++) {
        const struct wk_conn *conn = &link->conns[i];
        int64_t timeout_ns = (int64_t)conn->timeout_ms * WK_NS_PER_MS;
        wk_conn_start_clock(link, now_ns, i);
        stopped += conn->stopped;
        missed += conn->missed_end;
        gone += gives_up_on_shards(link) && !conn->stopped && conn->state != WK_CONN_READY &&
                now_ns - conn->lost_ns >= timeout_ns;
    }
    if (has_waited_enough(link, now_ns)) {
        wk_end(
            link, WK_END_MISSED,
            "a syncer could not be reached for %d s, in which the job's %llu tokens must have been trained: it is over "
            "without this learner",
            WK_AWAY_MS / 1000, (unsigned long long)link->terms.token_budget);
        return true;
    }
    bool is_late = link->conns[0].missed_end && !link->terms.welcomed; /* The others wait for shard 0's WELCOME. */
    if (!is_late &&
        (stopped == 0 || (stopped < link->shards && !(link->conns[0].stopped && stopped + gone == link->shards)))) {
        return false;
    }
    static const char *const texts[] = {
        [DL_STOP_SUCCEEDED] = "the job has succeeded",
        [DL_STOP_REQUESTED] = "the job was asked to stop",
        [DL_STOP_TIMEOUT] = "the job reached its deadline",
        [DL_STOP_FAILED] = "the job has failed",
    };
    enum dl_stop_result result = stop_result(link);
    if (missed > 0 || gone > 0) {
        wk_end(link, WK_END_MISSED, "the job ended without this learner, which has not got its last parameters: %s",
               missed > 0 ? link->contact.trouble : "a shard is gone");
    } else {
        keep_result(link, result);
        wk_end(link, result == DL_STOP_SUCCEEDED ? WK_END_SUCCEEDED : WK_END_STOPPED, "%s", texts[result]);
    }
    return true;
}

/* When a learner that waits has to look again whether the job is over; INT64_MAX: it need not. */
int64_t wk_stop_deadline(const struct wk_link *link, int64_t now_ns)
{
    int64_t at_ns = absent_at_ns(link);
    for (uint32_t i = 1; gives_up_on_shards(link) && link->conns[0].stopped && i < link->shards; i++) {
        const struct wk_conn *conn = &link->conns[i];
        if (!conn->stopped && conn->state != WK_CONN_READY) {
            at_ns =
                DL_MIN(at_ns, DL_MAX(conn->lost_ns + (int64_t)conn->timeout_ms * WK_NS_PER_MS, now_ns + WK_NS_PER_MS));
        }
    }
    return at_ns;
}
