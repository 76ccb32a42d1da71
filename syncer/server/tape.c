/* Takes the entries that learners deliver to the event tape and passes them to the store, which makes them durable with
 * its next commit. Without a store there is no tape: entries are acknowledged and dropped. */
#include "syncer/server/tape.h"

#include <inttypes.h>
#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "common/spec/table.h"
#include "syncer/server/audit.h"
#include "syncer/server/times.h"

/* An honest learner delivers some two entries for each round of any shard, and now and then one of its trainer's own.
 * What it may deliver grows with the rounds and with time, whatever it says of itself, and not with its connections. */
struct rule {
    double at_once, a_round, a_second;
};
/* At once: twice what a learner keeps for a shard that is away, and a quarter of what can wait for a commit
 * (SY_STORE_TAPE_MAX), so that one that lies leaves room for the others. */
static const struct rule entries_rule = {.at_once = 16384, .a_round = 16, .a_second = 50};
static const struct rule notes_rule = {.at_once = 256, .a_second = 1};

static bool is_allowed(const struct sy_server *server, const struct rule *rule, struct sy_tape_allowance *own,
                       uint32_t count)
{
    uint64_t round = DL_MAX(server->times->last_round, own->round); /* Rounds that overlap are closed in any order. */
    double more = own->at_ns == 0 ? rule->at_once
                                  : rule->a_second * (double)(server->now_ns - own->at_ns) / 1e9 +
                                        rule->a_round * (double)(round - own->round) * server->spec->syncer.shards;
    own->left = DL_MIN(own->left + more, rule->at_once);
    own->at_ns = server->now_ns;
    own->round = round;
    if (own->left < count) {
        return false;
    }
    own->left -= count;
    return true;
}

bool sy_tape_may_join(struct sy_server *server, enum dl_role role, uint32_t learner)
{
    struct sy_tape_allowance *own = &server->tape->notes[role][learner];
    return is_allowed(server, &notes_rule, own, 0) && own->left >= 1;
}

bool sy_tape_note(struct sy_conn *conn, const char *kind, uint64_t step, const char *text)
{
    struct sy_server *server = conn->server;
    bool has_room = is_allowed(server, &notes_rule, &server->tape->notes[conn->role][conn->learner], 1);
    if (has_room && server->store != NULL) {
        sy_store_note(server->store, kind, conn->learner, conn->admission, conn->uid, step, text);
    }
    return has_room;
}

void sy_tape_tuning(struct sy_conn *conn, const struct sy_tuning *tuning)
{
    struct sy_server *server = conn->server;
    struct sy_member_view view;
    if ((conn->features & DL_FEATURE_ADAPTIVE) == 0 || !sy_core_member(server->core, conn->member, &view) ||
        !view.trains) {
        return;
    }
    char text[sizeof conn->tuned];
    snprintf(text, sizeof text, "interval=%u overlap=%u up=%s down=%s", view.interval, tuning->overlap,
             dl_spec_enum_name("sync.compression", (int)view.codec),
             dl_spec_enum_name("sync.compression", (int)view.down_codec));
    if (strcmp(text, conn->tuned) == 0) {
        return;
    }
    memcpy(conn->tuned, text, sizeof text);
    dl_info("tuned learner=%u %s up_mbit=%.3g down_mbit=%.3g rtt_ms=%.1f", conn->learner, text,
            view.up_bytes_per_second * 8e-6, view.down_bytes_per_second * 8e-6, view.rtt_seconds * 1e3);
    if (server->store != NULL) {
        sy_store_note(server->store, "tuned", conn->learner, conn->admission, conn->uid, view.step, text);
    }
}

void sy_tape_join(struct sy_conn *conn, const struct dl_wire_hello *hello, struct dl_wire_welcome *welcome)
{
    struct sy_server *server = conn->server;
    sy_auditor_joined(conn);
    sy_auditor_confirmed(conn, hello->handover);
    conn->incarnation = SY_STORE_NO_INCARNATION;
    if (conn->role != DL_ROLE_LEARNER || server->store == NULL) {
        return;
    }
    uint64_t recorded = 0;
    conn->incarnation =
        sy_store_incarnation(server->store, hello->uid, hello->nonce, welcome->learner, hello->trainer, &recorded);
    if (conn->incarnation == SY_STORE_NO_INCARNATION) {
        dl_warn_some("no room in the tape for another process: this run cannot be replayed learner=%u uid=%s",
                     welcome->learner, hello->uid);
    }
    conn->tape_received = welcome->tape_acked = recorded;
}

void sy_tape_leave(struct sy_conn *conn)
{
    if (conn->server->store != NULL) {
        sy_store_release(conn->server->store, conn->incarnation);
    }
    conn->incarnation = SY_STORE_NO_INCARNATION;
}

/* A script that stops early asks the job to finish. One learner must not end the work of many, so most have to ask. */
static void count_vote(struct sy_conn *voter)
{
    struct sy_server *server = voter->server;
    uint32_t learners = 0, votes = 0;
    voter->asks_to_finish = true;
    for (const struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        if (conn->member != SY_NO_MEMBER && conn->role == DL_ROLE_LEARNER) {
            learners++;
            votes += conn->asks_to_finish ? 1 : 0;
        }
    }
    if (2 * votes > learners) {
        sy_core_on_stop_request(server->core, server->now_ns, DL_STOP_SUCCEEDED, "the learners have stopped early");
    }
}

enum dl_rc sy_tape_take(struct sy_conn *conn, const struct dl_wire_tape *tape, struct dl_err *err)
{
    struct sy_server *server = conn->server;
    if (tape->count == 0) {
        return dl_err_set(err, DL_EPROTO, "a tape without entries");
    }
    if (!is_allowed(server, &entries_rule, &server->tape->entries[conn->learner], tape->count)) {
        return dl_err_set(err, DL_EPROTO, "more entries of the tape than the rounds explain");
    }
    if (tape->position > conn->tape_received + 1) {
        dl_warn_some(
            "entries of the tape are missing: the run cannot be replayed from here learner=%u uid=%s from=%" PRIu64
            " to=%" PRIu64,
            conn->learner, conn->uid, conn->tape_received + 1, tape->position - 1);
    }
    if (conn->incarnation != SY_STORE_NO_INCARNATION && !sy_store_tape(server->store, conn->incarnation, tape)) {
        return dl_err_set(err, DL_EFULL, "too many entries of the tape wait for a commit");
    }
    bool is_own = strcmp(tape->uid, conn->uid) == 0; /* A joiner also delivers the entries of its peer. */
    for (uint32_t i = 0; is_own && i < tape->count; i++) {
        if (strcmp(tape->entries[i].kind, "batches") == 0) {
            sy_core_on_batches(server->core, conn->member, tape->entries[i].a);
        } else if (strcmp(tape->entries[i].kind, "finish") == 0) {
            count_vote(conn);
        } else {
            sy_auditor_take(conn, &tape->entries[i]);
        }
    }
    conn->tape_received = DL_MAX(conn->tape_received, tape->position + tape->count - 1);
    return DL_OK;
}

uint64_t sy_tape_acked(const struct sy_conn *conn)
{
    return conn->incarnation == SY_STORE_NO_INCARNATION ? conn->tape_received
                                                        : sy_store_recorded(conn->server->store, conn->incarnation);
}
