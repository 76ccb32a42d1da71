/* The state of wk_link, split by the module that owns it. Any module may read all of it, but changes another's part
 * only through that module's functions; tests/lint/layers.py checks this. Pure; private to this folder. */
#ifndef DL_WORKER_LINK_CORE_STATE_H
#define DL_WORKER_LINK_CORE_STATE_H

#include "common/buf.h"
#include "common/hash/rng.h"
#include "common/wire/meter.h"
#include "worker/link/core/link.h"
#include "worker/link/core/offer.h"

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
    bool meta_due;
    bool report_due; /* A HEARTBEAT with new measurements is to be sent. */
    bool stopped;    /* STOP, or a refusal that says the job is over: */
    bool missed_end; /* then this learner has not got the shard's last versions. */
    enum dl_stop_result stop_result;
    uint32_t attempts; /* Since the last WELCOME. */
    int64_t retry_ns;  /* IDLE */
    int64_t since_ns;  /* CONNECTING: when it began, for the greeting's bound. */
    int64_t lost_ns;   /* When it was last READY; at first, when the link began to try. */
    int64_t heard_ns;
    uint32_t heartbeat_ms, timeout_ms;
    uint64_t epoch;
    uint64_t cut_epoch; /* As in HELLO. */
    uint32_t features;  /* From the last WELCOME. */
};

struct wk_contact {    /* What the connections share. */
    bool answered;     /* Some shard was connected once. */
    struct dl_rng rng; /* Jitters the pause before a reconnect. */
    uint64_t reconnects;
    char trouble[DL_WIRE_TEXT_MAX + 32];
};

struct wk_outgoing {
    bool hello_sent, goodbye_sent, meta_was_last;
    bool is_push_due; /* A part of a bookmark has gone out since a push last had its turn. */
    int64_t sent_ns;
    uint64_t heartbeats, transfers, evaluations_sent;
    uint64_t warnings_sent;        /* On this connection. */
    uint64_t marker_sent;          /* On this connection; 0: none. */
    struct dl_wire_lead lead_sent; /* On this connection. */
    bool chunk_busy;               /* A chunk's bytes are being read by the shell. */
    uint32_t chunk_fragment, chunk_bytes;
};

struct wk_incoming {
    bool placed; /* A chunk's data is being received to this place. */
    uint32_t placed_fragment, placed_slot, placed_bytes;
    struct dl_meter down;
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
    bool dropped;     /* Nobody needs it any more, but a thread still works on its bytes. */
    bool kept;        /* Sent in full: its bytes stay, and say what the snapshot was. */
    bool missed;      /* SNAPSHOT: its round is over already. */
    bool adaptive;    /* It answers a pull with DL_PULL_ADAPTIVE. */
    bool pending;     /* It is adaptive, and neither its rejection nor the loss of the connection has ended it. */
    uint32_t side;    /* As in struct wk_step, */
    bool is_faithful; /* and this too. */
    uint64_t offset;  /* Bytes sent. */
    uint64_t order;   /* First come, first sent. */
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
    bool adopted;    /* An update was applied. */
    bool seeded;     /* None was; but there is a base copy, made of this learner's own values. */
    bool rebases;    /* The update that is being applied keeps what was trained since the snapshot. */
    bool keeps;      /* As in struct wk_step, for the update that is being applied. */
    bool quantized;  /* The base copy only approximates `version`. */
    bool reported;   /* A META on this connection has carried `version`. */
    bool is_final;   /* The last round has pulled it: further steps would not be merged. */
    bool is_flushed; /* A snapshot was taken after the learner began to leave. */
    struct wk_slot slots[WK_SLOTS];
    bool is_deferred; /* The slot that is APPLYING stays so over boundaries, until the trainer is given `deferred`. */
    struct wk_step deferred;
    struct wk_push push;
    bool pulled; /* `pull` waits for its answer. */
    struct dl_wire_pull pull;
    bool none_due;
    struct dl_wire_push_none none;
};

struct wk_offered {        /* What the peer that a joiner takes its state from has of one fragment. */
    struct wk_offer offer; /* Version 0: nothing. */
    bool is_confirmed;     /* The syncer said that it holds the same. */
    bool held_due;         /* HELD is to be sent. */
};

enum wk_recover_state {
    WK_RECOVER_OFF,
    WK_RECOVER_ASKING,   /* HELLO asked for peers; not every shard has answered. */
    WK_RECOVER_FETCHING, /* The shell is at it. */
    WK_RECOVER_OVER
};

struct wk_handover {
    struct dl_handover confirmed;
    bool is_due[DL_SPEC_SHARDS_MAX];
    bool is_asking; /* Shard 0 has yet to answer. */
    uint64_t rounds;
    int64_t first_asked_ns, asked_ns;
    int64_t failing_ns; /* Spent on peers that took steps and gave nothing. */
    struct dl_wire_peers answer;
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
    struct wk_offered offered[DL_SPEC_FRAGMENTS_MAX];
    bool peers_heard[DL_SPEC_SHARDS_MAX];   /* PEERS came on this connection. */
    bool recovered_due[DL_SPEC_SHARDS_MAX]; /* RECOVERED is to be sent. */
    char serve[DL_WIRE_ADDRESS_MAX];        /* Where this learner serves its state; empty: it does not. */
    char serve_fingerprint[DL_FINGERPRINT_BYTES];
    struct wk_handover handover;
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
    uint64_t sent[DL_SPEC_SHARDS_MAX], acked[DL_SPEC_SHARDS_MAX]; /* Positions. */
};

struct wk_lease {
    uint64_t lease, first, count;
    /* So many of its last positions are offered to the syncer. They are not taken until the syncer answers. */
    uint64_t offered;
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
    bool rests;    /* See wk_link_rest. */
    uint64_t pass;
    uint64_t lacks;                   /* Positions that the trainer waits for, */
    int64_t dry_ns;                   /* since when; 0: it does not. */
    uint64_t latency_ns;              /* The mean time from a request to its lease. */
    uint64_t stop_lease, stop_cursor; /* As in the last LEASE. */
    uint64_t unleased_first, leases, sequences, unleased, revoked;
};

enum wk_request { WK_REQUEST_NONE, WK_REQUEST_DUE, WK_REQUEST_SENT };

struct wk_bookmarks {
    struct wk_bookmark *first, *last; /* Unsent, except for the first `sent` characters of the first one. */
    size_t bytes, sent;
    enum wk_request request; /* The trainer's request for the bookmark of `key` at `position`. */
    uint64_t key, position;
    struct dl_buf answer;
};

struct wk_note {
    int level;
    char text[DL_ERR_TEXT_MAX];
};

struct wk_notes {
    struct wk_note lines[WK_NOTES_MAX];
    uint64_t made, taken;
};

struct wk_identity { /* From struct wk_link_config. */
    enum dl_role role;
    uint64_t nonce, incarnation;
    char uid[DL_WIRE_UID_MAX];
    char job[DL_SPEC_NAME_MAX], pool[DL_SPEC_NAME_MAX], site[DL_SPEC_NAME_MAX];
    char trainer[DL_WIRE_TRAINER_MAX];
    char data[DL_WIRE_DATA_MAX];
    uint32_t data_revision;
    struct dl_tensor *tensors;
    uint32_t tensor_count;
    uint8_t *tensors_wire;
    uint32_t tensors_bytes;
    uint32_t absent_ms;
    bool keep_missed, is_sharded;
    uint32_t lacks;
};

struct wk_terms { /* From WELCOME. */
    bool welcomed;
    int32_t learner; /* The id asked for; after the first WELCOME the one given. */
    struct dl_layout *layout;
    enum dl_codec compression, broadcast;
    enum dl_apply_mode apply;
    float alpha;
    uint64_t token_budget, step_tokens, run;
    uint32_t learners;
    char serve_key[DL_TICKET_KEY_BYTES]; /* Checks joiners' tickets. */
    char data_before[DL_WIRE_HISTORY_MAX];
    char settings[DL_SETTINGS_BYTES]; /* From shard 0's last WELCOME. */
    uint32_t settings_changes;
};

struct wk_shard_count {
    uint64_t job, own; /* The job's tokens and the shard's, as it last reported them. */
    uint64_t lag;      /* How far it was at least behind the highest count then. */
    bool is_unconfirmed;
};

struct wk_counts {
    uint64_t tokens;       /* The job's. */
    uint64_t heard_tokens; /* This learner's own tokens when a syncer last reported those. */
    struct wk_shard_count shards[DL_SPEC_SHARDS_MAX];
};

struct wk_job {
    uint64_t step;                /* The furthest learner's. */
    struct dl_wire_marker marker; /* The newest heard of, and where this learner was then; id 0: none. */
    uint64_t verdicts[DL_VERDICT_COUNT];
    uint32_t refused;    /* Pushes in a row, for what was in them. */
    uint8_t main;        /* enum dl_main */
    uint8_t stage;       /* As on the wire. */
    uint64_t job_steps;  /* The job's count of steps, */
    uint32_t training;   /* and the learners that train. */
    int64_t progress_ns; /* As in struct wk_link_view. */
    float loss, validation_loss;
};

struct wk_boundary {
    bool prepared; /* The shell holds the base copy. */
    bool joined;
    uint64_t step, tokens;
    float loss;
    uint64_t step_ns, busy_ns;
    uint64_t updates_applied, last_round;
    enum wk_step_type work;                     /* What the trainer was last asked to do, */
    uint32_t work_fragment;                     /* with which fragment, */
    int64_t work_ns;                            /* and when. */
    uint64_t took_ns[DL_SPEC_FRAGMENTS_MAX][3]; /* The trainer's time for the current exchange and the last two. */
    uint64_t exchange_ns;                       /* Running mean of the trainer's time for a snapshot and its update. */
    int64_t left_ns;                            /* When the trainer was last told to go; -1: never. */
    bool copy_due;                              /* A boundary has come since the copy of a WK_PUSH_COPYING began. */
    bool meta_due;                              /* META of this boundary has yet to be marked as due. */
    bool is_paused;                             /* By wk_budget_is_spent, during an outage. */
    int64_t idle_from_ns, idle_until_ns;        /* The part of a declared pause in which no state is served. */
};

struct wk_wait { /* The trainer waits for at most `wait_ms` once its step reaches `by_step`. */
    bool is_set;
    uint64_t by_step;
    uint32_t wait_ms;
    uint64_t round; /* The round whose update is awaited. */
};

struct wk_waits {
    struct wk_wait pulls[DL_SPEC_SHARDS_MAX], updates[DL_SPEC_FRAGMENTS_MAX];
    uint64_t waited_ns, waited_pull_ns;
    int64_t waiting_ns;  /* Since when this boundary waits; -1: it does not. */
    int64_t counted_ns;  /* Until when that wait is in waited_pull_ns, if it is one for a PULL ... */
    bool stood_for_pull; /* ... as it was when the boundary was last looked at. */
};

struct wk_ending {
    int64_t begun_ns; /* The first boundary; -1: not yet. */
    bool leaving, preempted;
    bool flushes; /* The learner pushes all unmerged work before GOODBYE. */
    char leave_text[DL_WIRE_TEXT_MAX];
    struct wk_outcome outcome;
};

struct wk_pushes {
    uint64_t queued, sent;
};

#define WK_WARNINGS_MAX 32

struct wk_warnings { /* For the job's owner. Each new connection gets them again, since a syncer does not store them. */
    char newest[WK_WARNINGS_MAX][DL_WIRE_WARNING_MAX];
    uint64_t made;
};

struct wk_evaluations {
    struct dl_wire_evaluation newest[WK_EVALUATIONS_MAX];
    uint64_t made;
};

/* life.c sets the initial values. After that, a member is changed by the module of the same name, or the one named. */
struct wk_link {
    struct wk_identity identity; /* Constant. */
    uint32_t shards;             /* Constant. */
    struct wk_terms terms;       /* welcome.c */
    struct wk_job job;
    struct wk_counts counts;     /* shard_counts.c */
    struct wk_boundary boundary; /* step.c */
    struct wk_waits waits;
    struct wk_ending ending;
    struct wk_tape tape;
    struct wk_data data; /* lease.c */
    struct wk_bookmarks bookmarks;
    struct wk_recover recover;
    struct wk_notes notes;
    struct wk_evaluations evaluations; /* send.c */
    struct wk_warnings warnings;       /* send.c */

    struct wk_contact contact;                  /* conn.c */
    struct wk_conn conns[DL_SPEC_SHARDS_MAX];   /* conn.c */
    struct wk_outgoing out[DL_SPEC_SHARDS_MAX]; /* send.c */
    struct wk_incoming in[DL_SPEC_SHARDS_MAX];  /* inbound.c */
    struct wk_failover failover[DL_SPEC_SHARDS_MAX];
    struct dl_wire_message message; /* connect.c: the message of the last act. */

    struct wk_fragment fragments[DL_SPEC_FRAGMENTS_MAX]; /* See fragment.h. */
    struct wk_pushes pushes;                             /* The same. */
};

static inline uint32_t wk_shard_of(const struct wk_link *link, uint32_t fragment)
{
    return fragment % link->shards;
}

static inline uint32_t wk_fragment_count(const struct wk_link *link)
{
    return link->terms.layout == NULL ? 0 : link->terms.layout->fragment_count;
}

/* Whether the network side can read the fragment's base copy, which is what a seed sends. */
static inline bool wk_has_base(const struct wk_link *link, const struct wk_fragment *fragment)
{
    return fragment->seeded || (fragment->adopted && !link->identity.is_sharded);
}

static inline bool wk_push_is_being_read(const struct wk_link *link, uint32_t fragment)
{
    const struct wk_outgoing *sender = &link->out[wk_shard_of(link, fragment)];
    return sender->chunk_busy && sender->chunk_fragment == fragment;
}

static inline bool wk_is_adaptive(const struct wk_conn *conn)
{
    return (conn->features & DL_FEATURE_ADAPTIVE) != 0;
}

/* The fragments of one shard: shard, shard + shards, ... */
#define WK_FOR_SHARD(link, shard, p) for (uint32_t p = (shard); p < wk_fragment_count(link); p += (link)->shards)

#endif
