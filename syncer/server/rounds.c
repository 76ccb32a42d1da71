/* Carries out what the core decides about rounds. For one fragment:
 *
 *   core: PULL      the learners are asked for their pushes, which are kept as they come (incoming.c)
 *   core: MERGE     the pushes go to the pipeline as a task; their memory stays until it is done
 *   pipeline: done  the new version replaces the old one, the pushes are freed, and the core is told
 *   core: BROADCAST every connection is to send the new version */
#include "syncer/server/rounds.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/tensor/codec.h"
#include "syncer/core/rounds/momentum.h"
#include "syncer/merge/buffers.h"
#include "syncer/server/access.h"
#include "syncer/server/artifacts.h"
#include "syncer/server/checkpoint.h"
#include "syncer/server/conn.h"
#include "syncer/server/cpu.h"
#include "syncer/server/files.h"
#include "syncer/server/fragments.h"
#include "syncer/server/history.h"
#include "syncer/server/incoming.h"
#include "syncer/server/quantize.h"
#include "syncer/server/replicate.h"
#include "syncer/server/sums.h"
#include "syncer/server/takeover.h"
#include "syncer/server/tape.h"
#include "syncer/server/timer.h"
#include "syncer/server/times.h"
#include "syncer/server/totals.h"
#include "syncer/server/transmit.h"
#include "syncer/server/watchdog.h"

/* `admission` 0: any. */
static struct sy_incoming *find_push(const struct sy_server *server, uint32_t fragment, uint64_t round, uint32_t member,
                                     uint64_t admission)
{
    struct sy_incoming *push = server->fragments->held[sy_local_index(server, fragment)].pushes;
    while (push != NULL &&
           !(push->round == round && push->member == member && (admission == 0 || push->admission == admission))) {
        push = push->next;
    }
    return push;
}

/* --- tasks for the pipeline --------------------------------------------------------------------------------------- */

/* Describes a push to the pipeline, which reads its memory from now on. */
static void describe_input(struct sy_task_push *input, struct sy_incoming *push)
{
    push->in_task = true;
    input->member = push->member;
    input->codec = push->codec;
    input->has_tail = push->has_tail;
    input->encoded = push->encoded;
    input->slice_squares = push->slice_squares;
    input->who.admission = push->admission;
    input->who.nonce = push->nonce;
    input->who.facts.base_version = push->facts.base_version;
    snprintf(input->who.uid, sizeof input->who.uid, "%s", push->uid);
}

static struct sy_task *begin_task(struct sy_server *server, const struct sy_action *action, uint32_t inputs)
{
    struct sy_task *task = sy_task_new(inputs);
    if (task == NULL) {
        dl_err_set(&server->fatal, DL_ENOMEM, "merging fragment %u: no memory", action->fragment);
        return NULL;
    }
    task->local = sy_local_index(server, action->fragment);
    task->fragment = action->fragment;
    task->round = action->round;
    task->version = action->version;
    return task;
}

/* Adds what the core has learnt about pushes and learners (syncer/core/trust/guard.h), so that it becomes durable
 * together with the version. */
static void keep_guard(const struct sy_server *server, struct sy_task *task)
{
    task->guard = malloc(SY_GUARD_FRAGMENT_BYTES + SY_GUARD_BYTES_MAX);
    if (task->guard != NULL) { /* Without memory it is left to the next version. */
        task->guard_bytes = sy_core_guard_save(server->core, task->fragment, task->guard);
        task->guard_learners_bytes =
            sy_core_guard_save(server->core, SY_GUARD_LEARNERS, task->guard + task->guard_bytes);
    }
}

/* Submits a round. The totals that are committed with it include it, and all rounds that were submitted before. */
static void submit(struct sy_server *server, struct sy_task *task)
{
    sy_totals_on_submit(server, task);
    keep_guard(server, task);
    sy_server_totals(server, &task->totals);
    task->member_count = sy_server_changed_members(server, &task->members);
    server->fragments->held[task->local].busy = true;
    server->fragments->held[task->local].closed_ns = server->now_ns;
    sy_pipeline_submit(server->pipeline, task);
}

/* Gives a closed round with its participants' pushes to the pipeline. */
static void merge(struct sy_server *server, const struct sy_action *action)
{
    const struct sy_participant *participants = NULL;
    uint32_t count = sy_core_participants(server->core, action->fragment, &participants);
    struct sy_task *task = begin_task(server, action, count);
    if (task == NULL) {
        return;
    }
    task->momentum = sy_core_momentum(server->core, action->fragment);
    task->delta_codec = sy_core_delta_codec(server->core, action->fragment);
    struct sy_held_fragment *state = &server->fragments->held[task->local];
    for (uint32_t i = 0; i < count; i++) {
        const struct sy_participant *from = &participants[i];
        struct sy_incoming *push = find_push(server, action->fragment, from->round, from->member, from->admission);
        if (push == NULL || !push->complete) {
            dl_err_set(&server->fatal, DL_EINVAL,
                       "merging fragment %u, round %" PRIu64 ": the push of learner %u is missing", action->fragment,
                       action->round, from->learner);
            sy_task_free(task);
            return;
        }
        describe_input(&task->inputs[i], push);
        struct sy_store_participant *who = &task->inputs[i].who;
        who->learner = from->learner;
        who->facts = from->facts;
        who->weight = from->weight;
        who->norm = from->norm;
        who->trimmed = from->trimmed;
        who->sum = from->sum;
        who->spread = from->sum != 0 ? push->summed->spread : NULL;
        who->skips_buffers =
            from->weight <= 0 || !sy_buffers_accept(&state->buffers, task->version, from->facts.base_version);
    }
    state->arrival_ns = server->now_ns;
    for (const struct sy_incoming *push = state->pushes; push != NULL; push = push->next) {
        state->arrival_ns = push->in_task ? DL_MIN(state->arrival_ns, push->begun_ns) : state->arrival_ns;
    }
    state->arrival_ns = DL_MAX(state->arrival_ns, state->pull_ns); /* A late push came before the pull. */
    struct sy_fragment_view view = {0};
    (void)sy_core_fragment(server->core, action->fragment, &view);
    dl_debug("merging round=%" PRIu64 " fragment=%u version=%" PRIu64 " have=%u need=%u asked=%u", action->round,
             action->fragment, action->version, count, view.need, view.asked);
    sy_times_closed(server, task);
    submit(server, task);
}

/* Gives a learner's first state of a fragment to the pipeline, to become its first version. */
static void store_seed(struct sy_server *server, const struct sy_action *action)
{
    struct sy_incoming *push = find_push(server, action->fragment, action->round, action->member, 0);
    struct sy_task *task = push == NULL ? NULL : begin_task(server, action, 1);
    if (task == NULL) {
        dl_err_set(&server->fatal, DL_EINVAL, "storing fragment %u: the first state is missing", action->fragment);
        return;
    }
    task->seed = true;
    task->version = DL_MAX(action->version, 1);
    describe_input(&task->inputs[0], push);
    submit(server, task);
}

/* Frees all pushes of a fragment up to this round: they are merged, or were refused. Late ones stay. */
static void drop_round(struct sy_server *server, uint32_t local, uint64_t round)
{
    struct sy_incoming *push = server->fragments->held[local].pushes;
    while (push != NULL) {
        struct sy_incoming *next = push->next;
        if (push->round <= round && !sy_core_carries_push(server->core, push->member, push->fragment, push->round)) {
            push->in_task = false;
            sy_incoming_drop(server, push);
        }
        push = next;
    }
}

/* A version is durable: it replaces the older one, and the core is told, which will broadcast it. */
static void take_done(struct sy_server *server, struct sy_task *task)
{
    struct sy_held_fragment *state = &server->fragments->held[task->local];
    state->busy = false;
    sy_totals_on_commit(server, task);
    sy_frames_drop(state->frames);
    state->frames = task->frames != NULL ? dl_take(task->frames) : dl_take(state->held);
    state->frames->is_held = false;
    if (task->seed) {
        sy_takeover_on_seed(server, task->inputs[0].who.uid);
    }
    drop_round(server, task->local, task->round);
    server->counters.commits++;
    sy_times_merged(server, task);
    if (!task->seed) {
        sy_past_merged(server, task);
        sy_cpu_on_merge(server, task->merge_ns);
    }
    dl_debug("merged round=%" PRIu64 " fragment=%u version=%" PRIu64 " have=%u merge_ms=%.1f commit_ms=%.1f",
             task->round, task->fragment, task->version, task->input_count, (double)task->merge_ns / 1e6,
             (double)task->commit_ns / 1e6);
    if (task->error.rc != DL_OK) {
        dl_warn("round changed nothing round=%" PRIu64 " fragment=%u error=\"%s\"", task->round, task->fragment,
                task->error.text);
    }
    if (task->written_bytes > 0) {
        sy_core_on_write(server->core, task->written_bytes, task->write_ns);
    }
    sy_deltas_keep(state, SY_STREAM_KEPT_MAX);
    if (task->delta != NULL) {
        sy_core_on_delta(server->core, task->fragment, task->delta->codec);
        state->deltas[task->version % SY_STREAM_KEPT_MAX] = dl_take(task->delta);
    }
    if (!task->seed && task->error.rc == DL_OK) {
        sy_core_on_squares(server->core, task->fragment, task->stats.squares);
    }
    sy_core_on_committed(server->core, server->now_ns, task->fragment, task->merge_ns, task->commit_ns);
    for (uint32_t i = 0; i < server->fragments->count; i++) {
        struct sy_held_fragment *held = &server->fragments->held[i];
        sy_deltas_keep(held, sy_core_deltas_kept(server->core, held->fragment));
    }
}

/* A version is encoded but not durable: connections may send all but its last chunk. The core is not told yet. */
static void take_encoded(struct sy_server *server, struct sy_task *task)
{
    struct sy_held_fragment *state = &server->fragments->held[task->local];
    state->held = dl_take(task->frames);
    state->held->is_held = true;
    sy_times_offered(server, task->local);
    for (struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        if (sy_core_may_send_early(server->core, conn->member, task->fragment)) {
            sy_conn_offer(conn, task->local);
        }
    }
}

/* A change of the ledger is durable, has to wait, or has failed. */
static void take_ledger(struct sy_server *server, struct sy_task *task)
{
    switch (task->report) {
    case SY_TASK_ENCODED: break;
    case SY_TASK_DONE: sy_core_on_ledger_durable(server->core, server->now_ns, task->ledger.serial); break;
    case SY_TASK_DELAYED:
        server->counters.commit_failures++;
        dl_warn("learners wait for data: leases cannot be written now error=\"%s\"", task->error.text);
        break;
    case SY_TASK_FAILED: server->fatal = task->error; break;
    }
    sy_task_free(task);
}

void sy_server_take_results(struct sy_server *server)
{
    for (struct sy_task *task = sy_pipeline_result(server->pipeline); task != NULL;
         task = sy_pipeline_result(server->pipeline)) {
        if (task->is_ledger) {
            take_ledger(server, task);
            continue;
        }
        if (task->record.run != NULL) {
            sy_server_write_done(server, task);
            sy_task_free(task);
            continue;
        }
        switch (task->report) {
        case SY_TASK_ENCODED: take_encoded(server, task); break;
        case SY_TASK_DONE: take_done(server, task); break;
        case SY_TASK_DELAYED:
            server->counters.commit_failures++;
            dl_debug("commit failed fragment=%u version=%" PRIu64 " error=\"%s\"", task->fragment, task->version,
                     task->error.text); /* The core warns, once for a series of failures. */
            sy_core_on_commit_delayed(server->core, server->now_ns, task->fragment, task->error.text);
            break;
        case SY_TASK_FAILED: server->fatal = task->error; break;
        }
        sy_task_free(task);
    }
}

/* --- the core's actions ------------------------------------------------------------------------------------------- */

static void broadcast(struct sy_server *server, uint32_t fragment)
{
    for (struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        if (!sy_core_holds_back(server->core, conn->member, fragment)) {
            sy_conn_want(conn, sy_local_index(server, fragment));
        }
    }
}

static void tell_result(struct sy_server *server, const struct sy_action *action, struct sy_conn *conn)
{
    const struct dl_wire_result *result = &action->as.result;
    struct sy_incoming *push = sy_is_ours(server, result->fragment)
                                   ? find_push(server, result->fragment, result->round, action->member, 0)
                                   : NULL;
    if (result->verdict != DL_VERDICT_ACCEPTED && result->carried == 0) {
        dl_debug("push not merged learner=%d round=%" PRIu64 " fragment=%u verdict=%s",
                 conn == NULL ? -1 : (int)conn->learner, result->round, result->fragment,
                 dl_verdict_name((enum dl_verdict)result->verdict));
        /* The verdict "duplicate" is about another push than the one that is kept. */
        if (push != NULL && result->verdict != DL_VERDICT_DUPLICATE && !push->in_task) {
            sy_sums_drop(server, conn, push);
        }
    }
    if (conn != NULL) {
        struct dl_wire_message message = {.type = DL_WIRE_RESULT};
        message.as.result = *result;
        sy_conn_send(conn, &message);
    }
}

static void send_pull(struct sy_server *server, const struct sy_action *action, struct sy_conn *conn)
{
    struct sy_held_fragment *state = &server->fragments->held[sy_local_index(server, action->as.pull.fragment)];
    if (state->pull_round != action->as.pull.round) {
        state->pull_round = action->as.pull.round;
        state->pull_ns = server->now_ns;
    }
    state->pull_seed = (action->as.pull.flags & DL_PULL_SEED) != 0;
    if (conn != NULL) {
        struct dl_wire_message message = {.type = DL_WIRE_PULL};
        message.as.pull = action->as.pull;
        message.as.pull.tape_acked = sy_tape_acked(conn);
        sy_conn_send(conn, &message);
    }
}

/* Has the ledger's latest changes made durable. */
static void write_ledger(struct sy_server *server)
{
    struct sy_ledger_changes changes;
    sy_core_ledger_changes(server->core, &changes);
    struct sy_task *task = sy_task_new_ledger(&changes);
    if (task == NULL) {
        dl_err_set(&server->fatal, DL_ENOMEM, "writing the ledger of the data: no memory");
        return;
    }
    sy_pipeline_submit(server->pipeline, task);
}

static void send_lease(const struct sy_action *action, struct sy_conn *conn)
{
    if (conn != NULL) {
        struct dl_wire_message message = {.type = DL_WIRE_LEASE};
        message.as.lease = action->as.lease;
        sy_replicate_lease(conn);
        sy_conn_send(conn, &message);
    }
}

static void send_marker(const struct sy_action *action, struct sy_conn *conn)
{
    if (conn != NULL) {
        struct dl_wire_message message = {.type = DL_WIRE_MARKER};
        message.as.marker = (struct dl_wire_marker){
            .id = action->as.marker.id, .checkpoint_tokens = sy_checkpoint_tokens(conn->server, action->as.marker.id)};
        sy_access_prove(conn->server, &message.as.marker);
        sy_conn_send(conn, &message);
    }
}

static void send_stop(const struct sy_action *action, struct sy_conn *conn)
{
    if (conn != NULL) {
        struct dl_wire_message message = {.type = DL_WIRE_STOP};
        message.as.stop = action->as.stop;
        sy_conn_report_spent_budget(conn);
        sy_conn_send_last(conn, &message);
    }
}

static void send_peers(const struct sy_action *action, struct sy_conn *conn)
{
    if (conn != NULL) {
        struct dl_wire_message message = {.type = DL_WIRE_PEERS};
        message.as.peers = action->as.peers;
        bool is_storing = sy_artifacts_keeping_phase(conn->server) == DL_KEEPING_STORING;
        if (message.as.peers.outlook == DL_OUTLOOK_NOBODY && is_storing && conn->credential.holder != DL_HOLDER_SITE) {
            message.as.peers.outlook = DL_OUTLOOK_WAIT;
        }
        for (uint32_t i = 0; i < action->as.peers.count; i++) {
            struct dl_wire_peer *peer = &message.as.peers.peers[i];
            char key[DL_TICKET_KEY_BYTES];
            dl_ticket_key(conn->server->options->token, peer->uid, peer->nonce, key);
            dl_ticket_make(key, conn->learner, (uint64_t)(dl_wall_ns() / DL_NS_PER_SECOND), peer->ticket);
        }
        sy_conn_send(conn, &message);
    }
}

/* Whoever takes part can cause some of these lines as often as it likes. So there are few of each kind at a time. */
static void write_note(struct sy_server *server, const struct sy_action *action)
{
    uint32_t at = 0;
    while (at + 1 < SY_NOTE_KINDS_MAX && server->rounds->notes[at].kind != NULL &&
           server->rounds->notes[at].kind != action->kind) {
        at++;
    }
    server->rounds->notes[at].kind = action->kind;
    if (dl_log_has_room(&server->rounds->notes[at].lines, server->now_ns)) {
        dl_log(action->warn ? DL_LOG_WARN : DL_LOG_INFO, "%s", action->text);
    }
}

static void carry_out(struct sy_server *server, const struct sy_action *action)
{
    struct sy_conn *conn = sy_conn_of_member(server, action->member);
    switch (action->type) {
    case SY_ACT_PULL: send_pull(server, action, conn); break;
    case SY_ACT_RESULT: tell_result(server, action, conn); break;
    case SY_ACT_MERGE: merge(server, action); break;
    case SY_ACT_SEED_STORE: store_seed(server, action); break;
    case SY_ACT_BROADCAST: broadcast(server, action->fragment); break;
    case SY_ACT_SEND:
        if (conn != NULL) {
            sy_conn_lacks(conn, sy_local_index(server, action->fragment));
        }
        break;
    case SY_ACT_STOP: send_stop(action, conn); break;
    case SY_ACT_PEERS: send_peers(action, conn); break;
    case SY_ACT_DISCONNECT:
        if (conn != NULL) {
            sy_conn_end(conn, -1, LWS_CLOSE_STATUS_POLICY_VIOLATION, action->text);
        }
        break;
    case SY_ACT_LEDGER: write_ledger(server); break;
    case SY_ACT_LEASE: send_lease(action, conn); break;
    case SY_ACT_MARKER: send_marker(action, conn); break;
    case SY_ACT_CUT: sy_checkpoint_cut(server, action->version); break;
    case SY_ACT_CUT_LEARNER: sy_checkpoint_learner(server, action->member, &action->as.marker); break;
    case SY_ACT_CUT_CLOSED: sy_checkpoint_closed(server, action->version); break;
    case SY_ACT_NOTE: write_note(server, action); break;
    }
}

void sy_server_actions(struct sy_server *server)
{
    /* Used by the network thread only. Static because it is large, and need not be cleared each time. */
    static struct sy_action action;
    if (server->rounds->is_draining) {
        return;
    }
    server->rounds->is_draining = true;
    bool more = true;
    while (more) {
        while (sy_core_next_action(server->core, &action)) {
            carry_out(server, &action);
        }
        more = server->conns->leaves_waiting;
        sy_conn_tell_leaves(server);
    }
    server->rounds->is_draining = false;
    sy_server_reschedule(server);
}
