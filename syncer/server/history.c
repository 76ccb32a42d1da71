/* Records the job's history (syncer/history) as the network thread sees it, answers /history with it, and keeps it in
 * the state folder, from which a restarted process goes on.
 *
 * The file history.json is written by the commit thread, and seldom: a crash may cost the last minute of the history,
 * never a round. */
#include "syncer/server/history.h"

#include <inttypes.h>
#include <math.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/merged_share.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "common/outcome_file.h"
#include "common/spec/unit.h"
#include "common/tape_history.h"
#include "syncer/history/history.h"
#include "syncer/server/access_state.h"
#include "syncer/server/audit.h"
#include "syncer/server/checkpoint.h"
#include "syncer/server/events.h"
#include "syncer/server/files.h"
#include "syncer/server/fragments.h"
#include "syncer/server/lifetime.h"
#include "syncer/server/sites.h"

#define MOMENT_NS DL_NS_PER_SECOND
#define TEXT_NS DL_NS_PER_SECOND /* Texts are made at most so often, however many people watch. */
#define RECENT_SECONDS 60.0      /* What /history-recent reaches back. */
/* The file is written again after this share of the job's age. */
#define SAVE_SHARE (1.0 / 16)
#define SAVE_NS_MIN (2 * DL_NS_PER_SECOND)
#define SAVE_NS_MAX (60 * DL_NS_PER_SECOND)
/* After a restart, learners have so long to come back before they are shown as lost. */
#define RETURN_NS (15 * DL_NS_PER_SECOND)
#define SILENCE_SECONDS 2.0
/* An open page asks at least so often. */
#define WATCH_NS (3 * DL_NS_PER_SECOND)

struct sy_past {
    int64_t moment_due_ns, save_due_ns;
    enum sy_phase phase; /* What was last seen of the status; what has changed becomes an event. */
    char warning[DL_WIRE_TEXT_MAX];
    int64_t refusal_ns;
    int64_t asked_ns; /* When somebody last asked for a text; 0: never. */
    bool has_outcome; /* A text has had the outcome of a local run. */
    char *texts[2];   /* Whole, recent. */
    int64_t made_ns[2];
};

static double seconds_now(void)
{
    return (double)dl_wall_ns() / 1e9;
}

/* --- what happens ------------------------------------------------------------------------------------------------- */

static void look_at(struct sy_server *server, uint32_t member, enum sy_span_state state)
{
    struct sy_member_view view;
    struct sy_core_incarnation process;
    if (!sy_core_member(server->core, member, &view) || !sy_core_incarnation(server->core, member, &process)) {
        return;
    }
    struct sy_history_learner now = {.learner = view.learner,
                                     .born = process.born,
                                     .step = view.step,
                                     .tokens = view.tokens,
                                     .merged = view.pushes_merged,
                                     .refused = view.refused_total,
                                     .tokens_per_second = view.tokens_per_second,
                                     .step_seconds = view.step_seconds,
                                     .loss = (double)view.loss,
                                     .merged_share =
                                         dl_merged_share((double)view.tokens_merged, (double)view.tokens_lost),
                                     .weight_share = view.weight_share,
                                     .state = state};
    memcpy(now.uid, view.uid, sizeof now.uid);
    snprintf(now.pool, sizeof now.pool, "%s", view.pool);
    snprintf(now.site, sizeof now.site, "%s", view.site);
    sy_history_on_learner(server->history, seconds_now(), &now);
}

void sy_past_joined(struct sy_conn *conn)
{
    if (conn->role == DL_ROLE_LEARNER) {
        look_at(conn->server, conn->member, SY_SPAN_JOINING);
        sy_history_on_event(conn->server->history, seconds_now(), "join", (int32_t)conn->learner, "learner %u joined",
                            conn->learner);
    }
}

/* Whether another connection speaks for this learner now. */
static bool has_successor(const struct sy_conn *conn)
{
    for (const struct sy_conn *other = conn->server->conns->first; other != NULL; other = other->next) {
        if (other != conn && other->member != SY_NO_MEMBER && other->role == conn->role &&
            other->learner == conn->learner) {
            return true;
        }
    }
    return false;
}

void sy_past_left(struct sy_conn *conn, uint32_t member, int why, const char *text)
{
    struct sy_server *server = conn->server;
    if (conn->role != DL_ROLE_LEARNER || has_successor(conn)) {
        return;
    }
    bool is_banned = conn->generation < server->access->generations[conn->role][conn->learner].first;
    bool is_goodbye = why == SY_LEAVE_GOODBYE || why == SY_LEAVE_PREEMPTED;
    look_at(server, member, is_banned ? SY_SPAN_BANNED : is_goodbye ? SY_SPAN_LEFT : SY_SPAN_LOST);
    sy_history_on_event(server->history, seconds_now(),
                        is_banned    ? "banned"
                        : is_goodbye ? "leave"
                                     : "lost",
                        (int32_t)conn->learner, "learner %u %s: %s", conn->learner,
                        is_banned    ? "was banned"
                        : is_goodbye ? "left"
                                     : "was lost",
                        text);
}

void sy_past_merged(struct sy_server *server, const struct sy_task *task)
{
    const struct sy_held_fragment *fragment = &server->fragments->held[task->local];
    struct sy_fragment_view view = {0};
    uint32_t learners[DL_SPEC_LEARNERS_MAX], count = DL_MIN(task->input_count, (uint32_t)DL_SPEC_LEARNERS_MAX);
    double behind = 0;
    (void)sy_core_fragment(server->core, task->fragment, &view);
    for (uint32_t i = 0; i < count; i++) {
        const struct sy_store_participant *who = &task->inputs[i].who;
        learners[i] = who->learner;
        behind += (double)(task->version - DL_MIN(who->facts.base_version + 1, task->version)) / count;
    }
    const struct sy_history_round round = {.round = task->round,
                                           .fragment = task->fragment,
                                           .need = view.need,
                                           .time = seconds_now(),
                                           .grace_seconds = view.grace_seconds,
                                           .seconds = (double)(server->now_ns - fragment->pull_ns) / 1e9,
                                           .behind = behind,
                                           .learner_count = count,
                                           .learners = learners};
    sy_history_on_round(server->history, &round);
}

/* --- once a second ------------------------------------------------------------------------------------------------ */

/* Verdicts that say that something was wrong with a push, or that it came too late for any use. */
static uint64_t refused_pushes(const struct sy_core_view *view)
{
    static const enum dl_verdict verdicts[] = {
        DL_VERDICT_STALE_BASE, DL_VERDICT_NOT_FINITE,      DL_VERDICT_NORM,       DL_VERDICT_CHECKSUM,
        DL_VERDICT_MALFORMED,  DL_VERDICT_LAYOUT_MISMATCH, DL_VERDICT_LEASE_LOST, DL_VERDICT_DIRECTION,
    };
    uint64_t sum = 0;
    for (size_t i = 0; i < DL_COUNT_OF(verdicts); i++) {
        sum += view->verdicts[verdicts[i]];
    }
    return sum;
}

/* A warning's figures change every second, which is no new event. */
static bool has_same_words(const char *a, const char *b)
{
    static const char figures[] = "0123456789.";
    for (;; a++, b++) {
        a += strspn(a, figures);
        b += strspn(b, figures);
        if (*a != *b || *a == 0) {
            return *a == *b;
        }
    }
}

static void note_changes(struct sy_server *server, const struct sy_core_view *view)
{
    struct sy_past *past = server->past;
    if (view->phase != past->phase) {
        past->phase = view->phase;
        sy_past_event(server, "phase", "%s: %s", sy_phase_name(view->phase), view->message);
    }
    if (!has_same_words(view->warning, past->warning)) {
        memcpy(past->warning, view->warning, sizeof past->warning);
        if (view->warning[0] != 0) {
            sy_past_event(server, "warning", "%s", view->warning);
        }
    }
    if (server->conns->refusal_ns != past->refusal_ns && server->conns->refusal[0] != 0) {
        past->refusal_ns = server->conns->refusal_ns;
        sy_past_event(server, "refused", "%s", server->conns->refusal);
    }
    if (view->evaluated) {
        sy_history_on_loss(server->history, seconds_now(), view->last_evaluation.tokens, view->last_evaluation.loss);
    }
}

static void take_moment(struct sy_server *server, const struct sy_core_view *view)
{
    struct sy_history_moment now = {.time = seconds_now(),
                                    .tokens = (double)view->tokens,
                                    .step = (double)view->step,
                                    .rounds = (double)view->rounds_merged,
                                    /* Who has left a job that is over is not missed. */
                                    .wanted = view->phase < SY_FINISHING ? view->wanted + sy_sites_connected(server)
                                                                         : view->connected,
                                    .quorum = view->quorum_need,
                                    .connected = view->connected,
                                    .loss = (double)view->loss,
                                    .learning_rate = sy_auditor_rate(server, view),
                                    .busy = view->computed_seconds,
                                    .waited_merges = view->waited_merges_seconds,
                                    .waited_others = view->waited_others_seconds,
                                    .reported = view->reported_seconds,
                                    .late = (double)view->verdicts[DL_VERDICT_LATE],
                                    .refused = (double)refused_pushes(view),
                                    .bytes_in = (double)server->counters.bytes_in,
                                    .bytes_out = (double)server->counters.bytes_out};
    for (uint32_t i = 0; i < server->members_max; i++) {
        struct sy_member_view member;
        if (sy_core_member(server->core, i, &member) && member.connected && member.role == DL_ROLE_LEARNER) {
            now.tokens_per_second += member.tokens_per_second;
            now.step_seconds = fmax(now.step_seconds, member.step_seconds);
            look_at(server, i, member.trains ? SY_SPAN_TRAINING : SY_SPAN_JOINING);
        }
    }
    if (server->now_ns - server->started_ns >= RETURN_NS) {
        sy_history_on_silence(server->history, now.time - SILENCE_SECONDS);
    }
    sy_history_on_moment(server->history, &now);
}

/* --- the text ----------------------------------------------------------------------------------------------------- */

/* When the token budget will be reached if all goes on like this; NaN: unknown. */
static double end_of(const struct sy_server *server, const struct sy_core_view *view)
{
    double rate = 0, budget = (double)server->spec->training.token_budget;
    for (uint32_t i = 0; i < server->members_max; i++) {
        struct sy_member_view member;
        rate += sy_core_member(server->core, i, &member) && member.connected ? member.tokens_per_second : 0;
    }
    return budget > 0 && rate > 0 ? seconds_now() + fmax(budget - (double)view->tokens, 0) / rate : (double)NAN;
}

static char *make_text(struct sy_server *server, double since)
{
    struct dl_json_out out;
    struct sy_core_view view;
    double begun = sy_history_begun(server->history);
    sy_core_view(server->core, server->now_ns, &view);
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_json_put_u64(&out, "format", SY_HISTORY_FORMAT);
    dl_json_put_text(&out, "job", server->spec->name);
    dl_json_put_u64(&out, "shard", server->options->shard);
    dl_json_put_u64(&out, "shards", server->spec->syncer.shards);
    dl_json_put_text(&out, "phase", sy_phase_name(view.phase));
    dl_json_put_text(&out, "message", view.message);
    dl_json_put_text(&out, "warning", view.warning[0] != 0 ? view.warning : NULL);
    dl_json_put_rounded(&out, "mergedShare", dl_merged_share((double)view.tokens_merged, (double)view.tokens_lost));
    dl_json_put_bool(&out, "ended", view.phase == SY_ENDED);
    dl_json_put_text(&out, "result", view.phase == SY_ENDED ? dl_stop_result_names[view.stop_result] : NULL);
    dl_json_put_time(&out, "now", seconds_now());
    dl_json_put_time(&out, "begun", begun > 0 ? begun : (double)NAN);
    dl_json_put_time(&out, "from", since > 0 ? since : (double)NAN);
    dl_json_put_text(&out, "unit", dl_unit_name(server->spec->training.unit));
    dl_json_put_u64(&out, "tokenBudget", server->spec->training.token_budget);
    dl_json_put_time(&out, "endsAt", view.phase == SY_ENDED ? (double)NAN : end_of(server, &view));
    sy_history_write(server->history, since, &out);
    sy_checkpoints_write(server, &out);
    struct dl_sites sites = sy_sites_rows(server);
    dl_record_put_array(&dl_site_record, "sites", sites.items, sites.count, DL_FORM_SHARD, &out);
    free(sites.items);
    dl_warnings_put(sy_auditor_warnings(server), DL_WARNINGS_KEY, &out); /* A site gets nothing from here on. */
    dl_json_object_end(&out);
    return dl_json_finish(&out);
}

/* Only `diloco run` knows why processes have ended, so it leaves that here for the page whose address it prints. */
static void add_outcome(struct sy_server *server, char **text)
{
    char path[PATH_MAX];
    DL_AUTO_FREE char *outcome = NULL;
    DL_AUTO_JSON cJSON *tree = NULL;
    size_t size = 0;
    struct dl_err ignored;
    if (server->store != NULL && *text != NULL &&
        dl_file_read(dl_path_join(server->options->state_dir, DL_OUTCOME_FILE, path), DL_JSON_BYTES_MAX, &outcome,
                     &size, &ignored) == DL_OK &&
        dl_json_parse(outcome, size, &tree, &ignored) == DL_OK) {
        dl_outcome_attach(text, outcome);
        server->past->has_outcome = true;
    }
}

static char *shared_text(struct sy_server *server, int which)
{
    struct sy_past *past = server->past;
    past->asked_ns = server->now_ns;
    if (past->texts[which] == NULL || server->now_ns - past->made_ns[which] >= TEXT_NS || server->lifetime->ended) {
        free(past->texts[which]);
        past->texts[which] = make_text(server, which == 0 ? 0 : seconds_now() - RECENT_SECONDS);
        add_outcome(server, &past->texts[which]);
        past->made_ns[which] = server->now_ns;
    }
    return past->texts[which] == NULL ? NULL : strdup(past->texts[which]);
}

char *sy_past_whole(struct sy_server *server)
{
    return shared_text(server, 0);
}

char *sy_past_recent(struct sy_server *server)
{
    return shared_text(server, 1);
}

bool sy_past_is_recent(const char *after)
{
    char *end = NULL;
    double time = strtod(after, &end);
    /* A text may be as old as TEXT_NS, and its reader some seconds late. */
    return after[0] != 0 && *end == 0 && time > seconds_now() - RECENT_SECONDS / 2;
}

bool sy_past_is_watched(const struct sy_server *server, int64_t ended_ns, int64_t now_ns)
{
    return server->past->asked_ns > ended_ns - WATCH_NS && now_ns < ended_ns + WATCH_NS;
}

bool sy_past_awaits_outcome(const struct sy_server *server, int64_t saved_ns, int64_t now_ns)
{
    return server->past->has_outcome && sy_past_is_watched(server, saved_ns, now_ns);
}

/* --- the file ----------------------------------------------------------------------------------------------------- */

#define FILE_NAME "history.json"

static void save(struct sy_server *server)
{
    DL_AUTO_FREE char *text = make_text(server, 0);
    (void)sy_server_submit_file(server, FILE_NAME, text);
}

void sy_past_tick(struct sy_server *server, const struct sy_core_view *view)
{
    struct sy_past *past = server->past;
    note_changes(server, view);
    if (server->now_ns < past->moment_due_ns) {
        return;
    }
    past->moment_due_ns = server->now_ns + MOMENT_NS;
    take_moment(server, view);
    if (server->store != NULL && server->now_ns >= past->save_due_ns && !server->lifetime->leaving &&
        !server->lifetime->ended) {
        double age = seconds_now() - sy_history_begun(server->history);
        int64_t wait_ns = (int64_t)(fmin(age, 1e6) * SAVE_SHARE * 1e9);
        past->save_due_ns = server->now_ns + DL_MIN(DL_MAX(wait_ns, SAVE_NS_MIN), SAVE_NS_MAX);
        save(server);
    }
}

/* --- start and end ------------------------------------------------------------------------------------------------ */

static void restore(struct sy_server *server)
{
    char path[PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err err;
    snprintf(path, sizeof path, "%s/" FILE_NAME, server->options->state_dir);
    enum dl_rc rc = dl_file_read(path, DL_JSON_BYTES_MAX, &text, &size, &err);
    if (rc == DL_ENOTFOUND && server->epoch > 1) {
        rc = dl_tape_history(server->options->state_dir, NULL, &text, &err);
        size = rc == DL_OK ? strlen(text) : 0;
    }
    if (rc == DL_ENOTFOUND) {
        return;
    }
    rc = rc == DL_OK ? sy_history_read(server->history, text, size, &err) : rc;
    if (rc != DL_OK) {
        dl_warn("the history begins anew file=%s error=\"%s\"", path, err.text);
        return;
    }
    struct sy_core_view view;
    sy_core_view(server->core, dl_now_ns(), &view);
    sy_past_event(server, "restart", "the syncer was started again, at %" PRIu64 " tokens", view.tokens);
}

enum dl_rc sy_past_open(struct sy_server *server, struct dl_err *err)
{
    server->past = calloc(1, sizeof *server->past);
    if (server->past == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting: no memory for the history");
    }
    enum dl_rc rc = sy_history_new(DL_MAX(server->spec->learners.max, 1u), &server->history, err);
    if (rc == DL_OK && server->store != NULL) {
        restore(server);
    }
    return rc;
}

void sy_past_close(struct sy_server *server)
{
    struct sy_past *past = dl_take(server->past);
    if (past != NULL) {
        sy_history_free(server->history);
        free(past->texts[0]);
        free(past->texts[1]);
        free(past);
    }
}

void sy_past_leave(struct sy_server *server)
{
    struct dl_err err;
    struct sy_core_view view;
    sy_core_view(server->core, server->now_ns, &view);
    note_changes(server, &view);
    take_moment(server, &view);
    DL_AUTO_FREE char *text = server->store == NULL ? NULL : make_text(server, 0);
    if (text != NULL && sy_server_write_file(server->options->state_dir, FILE_NAME, text, &err) != DL_OK) {
        dl_warn("the end of the history is not saved error=\"%s\"", err.text);
    }
}
