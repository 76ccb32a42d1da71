/* The inside of wk_link, shared by its parts: link.c (life, views), link_net.c (connections), link_step.c (boundaries),
 * link_lease.c (the job's data), link_missed.c (pushes that come too late). Pure; included by nothing else. */
#ifndef DL_WORKER_LINK_CORE_STATE_H
#define DL_WORKER_LINK_CORE_STATE_H

#include "common/buf.h"
#include "common/hash/rng.h"
#include "common/wire/meter.h"
#include "worker/link/core/link.h"
#include "worker/link/core/recover.h"

enum wk_conn_state {
    WK_CONN_IDLE,       /* Not connected; tries again at `retry_ns`. */
    WK_CONN_CONNECTING, /* The shell is at it. */
    WK_CONN_GREETING,   /* Connected; HELLO goes out, WELCOME is awaited. */
    WK_CONN_READY,
    WK_CONN_OVER, /* Never again. */
    WK_CONN_STATES
};

struct wk_failover {                /* See failover.c. */
    uint32_t term;                  /* The highest that a WELCOME of this shard has named. */
    uint32_t warned_term;           /* `term` when a replaced syncer was last reported. */
    struct dl_buf record, arriving; /* The last complete record, and the parts of the next one. */
    bool is_asked;                  /* A replacement syncer waits for `record`, from `sent` on. */
    size_t sent;
};

struct wk_conn {
    enum wk_conn_state state;
    bool close_wanted; /* The next act is CLOSE. */
    char close_text[DL_WIRE_TEXT_MAX];
    bool hello_sent, goodbye_sent;
    bool meta_due, meta_was_last;
    bool stopped;    /* STOP, or a refusal that says the job is over: */
    bool missed_end; /* then this learner has not got the shard's last versions. */
    enum dl_stop_result stop_result;
    uint32_t attempts; /* Since the last WELCOME. */
    int64_t retry_ns;  /* IDLE */
    int64_t since_ns;  /* CONNECTING: when it began, for the greeting's bound. */
    int64_t lost_ns;   /* When it was last READY; at first, when the link began to try. */
    int64_t heard_ns, sent_ns;
    uint32_t heartbeat_ms, timeout_ms;
    uint64_t epoch;
    uint32_t features; /* From the last WELCOME. */
    bool awaits_pull;  /* Once the link's `step` reaches `pull_by`. */
    uint64_t pull_by;
    uint32_t pull_wait_ms;
    uint64_t heartbeats, transfers;
    uint64_t evaluations_sent;      /* How many of them were sent. */
    uint64_t tape_sent, tape_acked; /* Positions. */
    uint64_t marker_sent;           /* On this connection; 0: none. */
    bool placed;                    /* A chunk's data is being received to this place. */
    uint32_t placed_fragment, placed_slot, placed_bytes;
    bool chunk_busy; /* A chunk's bytes are being read by the shell. */
    uint32_t chunk_fragment, chunk_bytes;
    bool peers_heard;   /* PEERS came on this connection. */
    bool recovered_due; /* RECOVERED is to be sent. */
    struct dl_meter down;
    bool report_due; /* A HEARTBEAT with new measurements is to be sent. */
    struct wk_failover failover;
};

enum wk_slot_state { WK_SLOT_FREE, WK_SLOT_RECEIVING, WK_SLOT_COMPLETE, WK_SLOT_APPLYING };

struct wk_slot { /* An update that comes in, or waits for its boundary. */
    enum wk_slot_state state;
    struct dl_wire_update update;
    uint64_t received; /* Bytes. */
    bool forgotten;    /* Its version is one the syncer no longer knows. */
};

enum wk_push_state {
    WK_PUSH_NONE,
    WK_PUSH_SNAPSHOT, /* The trainer's thread or the background thread encodes it. */
    WK_PUSH_COPYING,  /* The trainer's own copy of the parameters is under way, over a boundary. */
    WK_PUSH_READY,
    WK_PUSH_SENDING,
    WK_PUSH_MISSED, /* Encoded, but its round is over: it waits for the next one's PULL. */
};

struct wk_push {
    enum wk_push_state state;
    struct dl_wire_push head;
    bool seed;
    bool dropped;    /* Nobody needs it any more, but a thread still works on its bytes. */
    bool kept;       /* Sent in full: its bytes stay, and say what the snapshot was. */
    bool missed;     /* SNAPSHOT: its round is over already. */
    bool adaptive;   /* It answers a pull with DL_PULL_ADAPTIVE. */
    bool pending;    /* It is adaptive, and neither its rejection nor the loss of the connection has ended it. */
    uint32_t side;   /* As in struct wk_step. */
    uint64_t offset; /* Bytes sent. */
    uint64_t order;  /* First come, first sent. */
    /* The round that the snapshot was taken for, as the tape names it. `head.round` is a later one when the push missed
     * that round and is offered again. */
    uint64_t snapshot_round;
};

struct wk_fragment {
    uint64_t version, round, applied_step;
    /* The base of the last snapshot: what was trained on this version has been given to a push. */
    uint64_t pushed_base;
    uint32_t steps;
    uint64_t tokens;
    uint64_t exchange_ns[3]; /* The trainer's time for the exchange that is under way, and for the last two. */
    bool adopted;            /* An update was applied. */
    bool seeded;             /* None was; but there is a base copy, made of this learner's own values. */
    bool rebases;            /* The update that is being applied keeps what was trained since the snapshot. */
    bool keeps;              /* As in struct wk_step, for the update that is being applied. */
    bool quantized;          /* The base copy only approximates `version`. */
    bool reported;           /* A META on this connection has carried `version`. */
    bool is_final;           /* The last round has pulled it: further steps would not be merged. */
    bool is_flushed;         /* A snapshot was taken after the learner began to leave. */
    struct wk_slot slots[WK_SLOTS];
    bool is_deferred; /* The slot that is APPLYING stays so over boundaries, until the trainer is given `deferred`. */
    struct wk_step deferred;
    struct wk_push push;
    bool pulled; /* `pull` waits for its answer. */
    struct dl_wire_pull pull;
    bool none_due;
    struct dl_wire_push_none none;
    bool awaits_update; /* The trainer has to wait for the update of `update_round` once `step` reaches `update_by`. */
    uint64_t update_by, update_round;
    uint32_t update_wait_ms;
    /* While a joiner takes its state from a peer: what that peer has of the fragment; version 0: nothing. */
    struct wk_offer offer;
    bool offer_confirmed; /* The syncer said that it holds the same. */
    bool held_due;        /* HELD is to be sent. */
};

enum wk_recover_state {
    WK_RECOVER_OFF,
    WK_RECOVER_ASKING,   /* HELLO asked for peers; not every shard has answered. */
    WK_RECOVER_FETCHING, /* The shell is at it. */
    WK_RECOVER_OVER
};

struct wk_recover {
    enum wk_recover_state state;
    int64_t since_ns;    /* The first PEERS; INT64_MAX: none yet. */
    int64_t welcomed_ns; /* The first WELCOME; the same. */
    bool asked;          /* The shell has taken a candidate. */
    uint32_t count;
    struct wk_candidate {
        struct dl_wire_peer peer;
        uint32_t named; /* By so many shards. */
        bool tried;
    } candidates[WK_CANDIDATES_MAX];
    bool told; /* The shards are told what is offered. */
    struct dl_wire_recovered report;
};

struct wk_record { /* An entry of the tape on its way. */
    uint32_t owner;
    struct dl_tape_entry entry;
};

struct wk_owner { /* An incarnation whose entries this one delivers. */
    char uid[DL_WIRE_UID_MAX];
    uint64_t nonce;
};

/* Entries that some shard does not have durable yet; record of position k is records[k % WK_TAPE_MAX]. */
struct wk_tape {
    struct wk_record *records;
    uint64_t first, made; /* Positions: the oldest that is kept, the newest. made < first: empty. */
    uint64_t seq;         /* Number of this incarnation's newest own entry. */
    uint64_t lost;        /* Given up before every shard had them. */
    uint32_t owner_count; /* [0]: this incarnation. */
    struct wk_owner owners[WK_TAPE_OWNERS_MAX];
};

struct wk_lease {
    uint64_t lease, first, count;
};

struct wk_taken {   /* Sequences that the trainer has taken, one after the other, and no step has trained on. */
    uint64_t lease; /* 0: unleased. */
    uint64_t count; /* Those of this lease; they end at its position `cursor`. */
    uint64_t cursor;
    uint64_t before; /* Others that come first, for want of room in the queue. */
};

/* The job's data. The trainer takes from held[0], whose first `taken` positions it has. */
struct wk_data {
    uint32_t batch; /* 0: not used. */
    struct wk_lease held[WK_LEASES_MAX];
    uint32_t held_count;
    uint64_t taken;
    uint64_t newest;              /* The highest lease received since the start, or since they were revoked. */
    uint64_t at_lease, at_cursor; /* What the trainer has taken, as a cursor ... */
    uint64_t lease, cursor;       /* ... and what the steps up to the last boundary have trained on. */
    bool counts;                  /* wk_link_trained says that; else it is all that was taken. */
    uint64_t trained;             /* In the coming step. */
    struct wk_taken ahead[WK_TAKEN_MAX];
    uint32_t ahead_count;
    bool asks, asked;      /* A request is due; is under way, */
    int64_t asked_ns;      /* since when. */
    int64_t wait_until_ns; /* For the first lease; -1: not begun, INT64_MAX: over. */
    bool begun;            /* Sequences were taken; the last ones of this lease: */
    uint64_t source;
    bool is_paced; /* See wk_link_pace_data. */
    uint64_t pass;
    uint64_t lacks;                   /* Positions that the trainer waits for, */
    int64_t dry_ns;                   /* since when; 0: it does not. */
    uint64_t latency_ns;              /* The mean time from a request to its lease. */
    uint64_t stop_lease, stop_cursor; /* As in the last LEASE. */
    uint64_t unleased_first, leases, sequences, unleased, revoked;
};

struct wk_note {
    int level;
    char text[DL_ERR_TEXT_MAX];
};

struct wk_link {
    enum dl_role role;
    int32_t wanted; /* Learner id asked for; after the first WELCOME the one given. */
    bool welcomed;
    bool answered; /* Some shard was connected once. */
    uint32_t absent_ms;
    int64_t begun_ns; /* The first boundary; -1: not yet. */
    uint64_t nonce, incarnation;
    char uid[DL_WIRE_UID_MAX];
    char job[DL_SPEC_NAME_MAX];
    struct dl_tensor *tensors;
    uint32_t tensor_count;
    uint8_t *tensors_wire;
    uint32_t tensors_bytes;
    struct dl_rng rng;

    uint32_t shards;
    struct wk_conn conns[DL_SPEC_SHARDS_MAX];

    struct dl_layout *layout;
    bool prepared; /* The shell holds the base copy. */
    bool keep_missed, is_sharded, is_plain;
    bool joined;
    enum dl_codec compression;
    enum dl_apply_mode apply;
    float alpha;
    struct wk_fragment fragments[DL_SPEC_FRAGMENTS_MAX];

    char serve[DL_WIRE_ADDRESS_MAX]; /* Where this learner serves its state; empty: it does not. */
    char serve_fingerprint[DL_FINGERPRINT_BYTES];
    char serve_key[DL_TICKET_KEY_BYTES]; /* From WELCOME: checks joiners' tickets. */
    struct wk_recover recover;
    enum dl_codec broadcast;

    uint64_t step, tokens;
    float loss;
    uint64_t step_ns, busy_ns, waited_ns, waited_pull_ns;
    enum wk_step_type work; /* What the trainer was last asked to do, */
    uint32_t work_fragment; /* with which fragment, */
    int64_t work_ns;        /* and when. */
    uint64_t exchange_ns;   /* Running mean of the trainer's time for a snapshot and its update. */
    int64_t progress_ns;    /* As in struct wk_link_view. */
    int64_t left_ns;        /* When the trainer was last told to go; -1: never. */
    int64_t waiting_ns;     /* Since when this boundary waits; -1: it does not. */
    int64_t counted_ns;     /* Until when that wait is in waited_pull_ns, if it is one for a PULL ... */
    bool stood_for_pull;    /* ... as it was when the boundary was last looked at. */
    bool copy_due;          /* A boundary has come since the copy of a WK_PUSH_COPYING began. */
    bool boundary_due;      /* META of this boundary has yet to be marked as due. */

    struct wk_tape tape;
    char trainer[DL_WIRE_TRAINER_MAX];
    char data_identity[DL_WIRE_DATA_MAX];
    char pool[DL_SPEC_NAME_MAX], site[DL_SPEC_NAME_MAX];
    char data_before[DL_WIRE_HISTORY_MAX];
    char settings[DL_SETTINGS_BYTES]; /* From shard 0's last WELCOME. */
    uint32_t settings_changes;
    struct wk_data data;

    struct dl_wire_marker marker; /* The newest heard of, and where this learner was then; id 0: none. */

    uint64_t ensemble_step, tokens_all, token_budget, step_tokens, run;
    uint64_t heard_tokens; /* `tokens` when a syncer last reported `tokens_all`. */
    bool is_paused;        /* By wk_budget_is_spent, during an outage. */
    uint32_t learners;
    uint64_t updates_applied, pushes_sent, push_order, last_round, reconnects;
    uint64_t verdicts[DL_VERDICT_COUNT];
    uint8_t main;                       /* enum dl_main */
    uint8_t scale_asked, scale_applied; /* The step scale in percent, as on the wire. */
    uint32_t refused;                   /* In a row, for what was in them. */

    struct dl_wire_evaluation evaluations[WK_EVALUATIONS_MAX];
    uint64_t evaluations_made;

    bool leaving, preempted;
    bool flushes; /* It pushes all unmerged work before GOODBYE. */
    char leave_text[DL_WIRE_TEXT_MAX];
    struct wk_outcome outcome;

    char trouble[DL_WIRE_TEXT_MAX + 32];
    struct wk_note notes[WK_NOTES_MAX];
    uint64_t notes_made, notes_taken;
    struct dl_wire_message message; /* The message of the last act. */
};

static inline uint32_t wk_shard_of(const struct wk_link *link, uint32_t fragment)
{
    return fragment % link->shards;
}

static inline uint32_t wk_fragment_count(const struct wk_link *link)
{
    return link->layout == NULL ? 0 : link->layout->fragment_count;
}

/* Whether the network side can read the fragment's base copy, which is what a seed sends. */
static inline bool wk_has_base(const struct wk_link *link, const struct wk_fragment *fragment)
{
    return fragment->seeded || (fragment->adopted && !link->is_sharded);
}

/* The fragments of one shard: shard, shard + shards, ... */
#define WK_FOR_SHARD(link, shard, p) for (uint32_t p = (shard); p < wk_fragment_count(link); p += (link)->shards)

void wk_note(struct wk_link *link, int level, const char *fmt, ...) DL_PRINTF(3, 4);
void wk_conn_move(struct wk_link *link, uint32_t shard, enum wk_conn_state to);
/* Ends the link for good; the first end stays. */
void wk_end(struct wk_link *link, enum wk_end end, const char *fmt, ...) DL_PRINTF(3, 4);
/* Makes the next act of the connection a CLOSE. */
void wk_close(struct wk_link *link, uint32_t shard, const char *fmt, ...) DL_PRINTF(3, 4);
/* Drops a push that has not been sent in full. */
void wk_push_drop(struct wk_push *push, const struct wk_conn *conn, uint32_t fragment);
/* What a push that is taken now says of itself, as the difference to `base_version`. */
struct dl_push_facts wk_push_facts(const struct wk_link *link, uint32_t fragment, uint64_t base_version);
/* Whoever worked on a dropped push's bytes is done with them. */
void wk_push_dropped(struct wk_link *link, uint32_t fragment);
/* Ends a connection's state; it will be tried again, unless it is over. */
void wk_conn_lose(struct wk_link *link, int64_t now_ns, uint32_t shard, const char *why);
/* Answers a pull of the values, if there is one. Its bytes are the base copy's: no snapshot is needed, but it
 * must be there and not change; else this is called again when it is (WK_STEP_SEED), when the update is applied, when
 * the push's memory is free. */
void wk_push_seed(struct wk_link *link, uint32_t fragment);
/* Version held: applied, or complete and waiting for its boundary. */
uint64_t wk_version_held(const struct wk_fragment *fragment);
void wk_fragment_wire(const struct wk_link *link, uint32_t fragment, struct dl_wire_fragment *out);
/* adaptive.c */
static inline bool wk_is_adaptive(const struct wk_conn *conn)
{
    return (conn->features & DL_FEATURE_ADAPTIVE) != 0;
}
void wk_adaptive_on_pull(struct wk_link *link, const struct dl_wire_pull *pull);
/* Handles a RESULT other than "accepted" for an adaptive push. */
void wk_adaptive_on_result(struct wk_link *link, const struct dl_wire_result *result);
/* Decides what an update with flags does to the local progress. */
void wk_adaptive_plan_apply(struct wk_link *link, const struct dl_wire_update *update, struct wk_step *step);
/* Describes that decision for the tape. */
void wk_adaptive_describe(const struct wk_fragment *fragment, const struct dl_wire_update *update,
                          char text[DL_TAPE_TEXT_MAX]);
/* Whether the last rounds have begun and need no further step from this learner. */
bool wk_adaptive_is_finished(const struct wk_link *link);
/* flush.c */
bool wk_flush_is_on(const struct wk_link *link, uint32_t shard);      /* The shard's pulls are still answered. */
bool wk_flush_is_pending(const struct wk_link *link, uint32_t shard); /* GOODBYE has to wait. */
/* The pull to answer first. In a flush that is the fragment with the most steps, in case time runs out. */
uint32_t wk_flush_first(const struct wk_link *link);
/* failover.c */
/* Returns false, and closes the connection, if the syncer that sent this WELCOME has been replaced. */
bool wk_failover_admits(struct wk_link *link, uint32_t shard, const struct dl_wire_welcome *welcome);
void wk_failover_on_record(struct wk_link *link, uint32_t shard, const struct dl_wire_record *part);
/* Puts the next part of a record that was asked for into link->message; false: there is none. */
bool wk_failover_send(struct wk_link *link, struct wk_failover *failover);
/* deferred.c */
/* Whether the work on this fragment's push, or on its update, may go on while the trainer takes further steps. */
bool wk_may_defer_push(const struct wk_link *link, uint32_t fragment);
bool wk_may_defer_update(const struct wk_link *link, uint32_t fragment);
/* Looks at the deferred updates: true when `step` says to apply one, or to wait for it. */
bool wk_deferred_next(struct wk_link *link, struct wk_step *step);
/* link_missed.c */
/* Whether no learner waits for the round of this pull, nor for its update. */
bool wk_nobody_waits(const struct dl_wire_pull *pull);
/* Whether an update would replace work on the fragment that no push has carried, and there is a place to keep it. */
bool wk_is_unheard(const struct wk_link *link, uint32_t fragment);
/* A PULL came: true when a push that is here goes out for its round, instead of a new one. */
bool wk_missed_offer(struct wk_link *link, uint32_t fragment, const struct dl_wire_pull *pull);
/* The push of this round was late: true when it is kept for the next one. */
bool wk_missed_late(struct wk_link *link, uint32_t fragment, uint64_t round);
/* What was trained so far is nobody's any more. */
void wk_missed_forget(struct wk_link *link, uint32_t fragment);
/* link_recover.c */
void wk_recover_on_peers(struct wk_link *link, int64_t now_ns, uint32_t shard, const struct dl_wire_peers *peers);
void wk_recover_on_held(struct wk_link *link, const struct dl_wire_held *held);
void wk_recover_on_welcome(struct wk_link *link, int64_t now_ns, uint32_t shard);
void wk_recover_forget(struct wk_link *link, uint32_t shard);
bool wk_recover_asks(const struct wk_link *link); /* HELLO's `recover`. */
/* The next message about recovery on this connection; false: none. */
bool wk_recover_send(struct wk_link *link, uint32_t shard);
/* Looks whether the next thing to do is to fetch. False: recovery is over, or was never on; or it waits, until
 * `*until_ns`. */
bool wk_recover_step(struct wk_link *link, int64_t now_ns, int64_t *until_ns);
bool wk_recover_is_over(const struct wk_link *link);
/* Before the base copy is made: a peer is asked first, since it takes as long for its snapshot. False:
 * nobody is to be asked. */
bool wk_recover_goes_first(struct wk_link *link, int64_t now_ns, struct wk_step *step);
/* Whether the job's budget is spent by now, if every learner has gone on like this one since the last report. */
bool wk_budget_is_spent(const struct wk_link *link);
bool wk_stop_reached(struct wk_link *link, int64_t now_ns);
int64_t wk_stop_deadline(const struct wk_link *link, int64_t now_ns);
/* Whether the trainer stands at a boundary until some shard's next PULL. */
bool wk_stands_for_pull(const struct wk_link *link);
/* The next TAPE of a connection up to `position`, into link->message; false: all that is sent. */
bool wk_tape_send(struct wk_link *link, struct wk_conn *conn, uint64_t position);
/* A shard says what it has durable: after a (re)connect, when what it lacks is sent again, and later on. */
void wk_tape_welcomed(struct wk_link *link, struct wk_conn *conn, uint64_t acked);
void wk_tape_acked(struct wk_link *link, struct wk_conn *conn, uint64_t acked);
/* link_lease.c */
void wk_lease_welcomed(struct wk_link *link);
void wk_lease_boundary(struct wk_link *link);
bool wk_lease_send(struct wk_link *link, int64_t now_ns, uint32_t shard);
void wk_lease_report(const struct wk_link *link, uint32_t shard, struct dl_wire_meta *meta);
bool wk_lease_is_stopped(const struct wk_link *link); /* Its next data must wait until others have finished a pass. */
void wk_lease_received(struct wk_link *link, int64_t now_ns, const struct dl_wire_lease *lease);
/* Others have this learner's data by now. */
void wk_lease_lost(struct wk_link *link);
/* Whether a joined learner waits for its first lease, and until when at most. */
bool wk_lease_awaited(struct wk_link *link, int64_t now_ns, int64_t *until_ns);
int64_t wk_lease_deadline(const struct wk_link *link);
const char *wk_lease_check(const struct wk_link *link);
void wk_on_welcome(struct wk_link *link, int64_t now_ns, uint32_t shard, const struct dl_wire_welcome *welcome);

#endif
