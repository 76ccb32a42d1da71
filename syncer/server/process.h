/* The state of a syncer process, which the modules of this folder share; syncer/README.md gives their order. The
 * network thread runs all of them. The pipeline's threads only read the pushes that they are given. */
#ifndef SY_SERVER_PROCESS_H
#define SY_SERVER_PROCESS_H

#include <sys/queue.h>

#include "common/log.h"
#include "common/net/conn_limit.h"
#include "common/page/page.h"
#include "common/tensor/layout.h"
#include "common/text/json.h"
#include "common/text/metrics.h"
#include "syncer/merge/buffers.h"
#include "syncer/merge/merge.h"
#include "syncer/net/listen.h"
#include "syncer/net/turn.h"
#include "syncer/server/conn_state.h"
#include "syncer/server/server.h"
#include "syncer/store/store.h"
#include "syncer/versions/pipeline.h"

#define SY_ELECTING_TEXT "taking over from a lost syncer: try again\n"
#define SY_NOTE_KINDS_MAX 48 /* The core has some 30. */
#define SY_ROLES 2           /* Learners and evaluators: enum dl_role. */

struct sy_generations { /* Which credentials of a learner or evaluator are good: see access.c. */
    uint64_t newest;    /* The highest generation that has joined. Earlier ones are refused. */
    uint64_t first;     /* Generations below this one are banned. */
};

struct sy_tape_allowance { /* How much a learner may still add to the event tape: see tape.c. */
    double left;
    int64_t at_ns;  /* When `left` was last brought up to date; 0: never. */
    uint64_t round; /* The last round that had been closed by then. */
};

/* The stages of a round. They follow one another, but most of the broadcast happens during the commit. */
enum sy_stage {
    SY_STAGE_WAIT,     /* From the pull until the first push is announced. */
    SY_STAGE_TRANSFER, /* Until the round is closed: pushes arrive, and the grace window passes. */
    SY_STAGE_MERGE,    /* The merge, with the encoding for the broadcast. */
    SY_STAGE_COMMIT,   /* From the end of the merge until the version is durable. */
    /* The part of the commit during which some receiver had all but the last chunk, and waited. */
    SY_STAGE_HELD,
    /* From when sending could begin until the last receiver's socket has taken the last byte. */
    SY_STAGE_BROADCAST,
    SY_STAGE_COUNT
};
#define SY_RECENT_ROUNDS 64

struct sy_recent {
    uint64_t count; /* So many were ever added; the last SY_RECENT_ROUNDS are kept. */
    double seconds[SY_RECENT_ROUNDS];
};

/* A fragment of this shard, as the network thread sees it. */
struct sy_held_fragment {
    uint32_t fragment;        /* Index in the layout. */
    struct sy_frames *frames; /* Newest committed version; NULL: none yet. */
    struct sy_frames *held;   /* The version after `frames`, which is being committed; NULL: none. */
    struct sy_frames *deltas[SY_STREAM_KEPT_MAX]; /* By version, modulo the length. */
    struct sy_incoming *pushes;                   /* Pushes of all rounds that are not merged yet. */
    bool busy;                                    /* The pipeline has a round of the fragment. */
    uint64_t pull_round;                          /* The round that was last pulled. */
    /* When the round was pulled, its first push was announced, and it was closed. */
    int64_t pull_ns, arrival_ns, closed_ns;
    /* When the sending of `frames` could begin, and when its last byte so far was sent; 0: not yet. */
    int64_t begun_ns, sent_ns;
    /* When `held` could be sent, and when the first connection had all but its last chunk; 0: not yet. */
    int64_t offered_ns, parked_ns;
    double stage_seconds[SY_STAGE_COUNT]; /* The last round's times. */
    bool pull_seed;                       /* That pull asks for a first state: parameters, not differences. */
    struct sy_buffer_history buffers;
};

struct sy_counters {
    uint64_t connections, upgrades_denied, protocol_errors, slow_closed;
    uint64_t visitors_closed; /* Connections that were no WebSockets, closed because there were too many. */
    uint64_t bytes_in, bytes_out, messages_in, messages_out;
    uint64_t versions_skipped;    /* Versions that a slow reader never got, because a newer one came before its turn. */
    uint64_t push_memory_refused; /* Pushes that were refused because push_bytes_max was reached. */
    uint64_t refusals;            /* Connections that were refused before the core heard of them. */
    uint64_t commits, commit_failures;
};

/* The whole state of the process. */
struct sy_server {
    const struct sy_server_options *options;
    const struct dl_spec *spec;
    struct sy_core *core;
    /* sy_server_actions, the only call from a lower module to a higher one. Ending a connection and beginning a
     * checkpoint are events of the core, whose actions must be carried out before its next event. */
    void (*run_actions)(struct sy_server *server);
    struct sy_store *store;
    struct sy_pipeline *pipeline;
    struct sy_store_data data;             /* Shard 0: identity of the data that the job is trained on. */
    char data_before[DL_WIRE_HISTORY_MAX]; /* What it was trained on before these. */
    struct sy_buffers *buffers;            /* Lends memory for pushes and frames. */
    /* The model's tensors and fragments; NULL until the first HELLO, unless it was restored. */
    struct dl_layout *layout;
    char layout_from[DL_WIRE_UID_MAX];        /* The learner that brought the tensors; "": the job began with them. */
    char refusal[64 + 32 + DL_WIRE_TEXT_MAX]; /* Who was refused last for other tensors or data, and why. */
    int64_t refusal_ns;
    uint64_t parameters_waiting; /* The largest model that exceeded options->parameters_max. */
    uint32_t fragment_count;     /* Fragments of this shard; local index i is fragment shard + i x shards. */
    uint32_t fragments_max;      /* What tables have room for. The layout of a small model has fewer. */
    struct sy_held_fragment *fragments;
    uint64_t epoch;
    uint64_t run;                       /* The run's id (common/lineage.h); 0 without a state folder. */
    bool is_electing;                   /* It only holds the election of a takeover. */
    struct sy_takeover *takeover;       /* NULL: this process does not replace a lost syncer. */
    struct sy_replication *replication; /* NULL: the shard has no term. */
    uint64_t access_changes;            /* Bans and changes of invitations since this process started. */
    struct sy_final_upload {
        bool is_requested, has_begun;
        bool was_ended;               /* The job had ended when it was requested. */
        uint64_t joins;               /* The job's count at that time. */
        uint64_t checkpoint;          /* 0: not taken yet. */
        enum dl_final_upload outcome; /* Set if the uploader is not needed to tell. */
    } final_upload;
    int64_t started_ns;
    int64_t now_ns;          /* Read once per callback. */
    struct sy_saved_member { /* Which counters of a member were last given to the store; one entry per member. */
        uint64_t born, admission, tokens, step, merged;
        uint64_t pending; /* Pushes in rounds that the pipeline has. */
        bool has_left;
    } * saved;
    struct sy_checkpoints *checkpoints;
    uint32_t tasks_pending;  /* Small writes that the pipeline has, beside rounds. */
    uint64_t pending_rounds; /* Rounds that the pipeline has and that are not committed. */
    /* Tokens of all pushes that the pipeline ever got: tokensMerged times the shard's fragments. */
    uint64_t token_sum;
    /* Memory for pushes: in use, the most ever used, the bound. */
    uint64_t push_bytes, push_bytes_peak, push_bytes_max;
    struct sy_sockets *sockets;
    struct sy_conn *conns;
    uint32_t conn_count, conns_max;
    struct dl_log_few refusals; /* Lines of connections and commands that were refused or ended. */
    struct sy_note_kind {       /* What the core has for the log, by its kind; the last place is for all others. */
        const char *kind;
        struct dl_log_few lines;
    } notes[SY_NOTE_KINDS_MAX];
    struct sy_conn **member_conns; /* Indexed by member; NULL: not connected. */
    uint32_t members_max;
    struct sy_mirror *mirrors;      /* By member and local fragment; NULL until one is needed. */
    bool *left_by_goodbye;          /* Indexed by member: whether its last connection ended with a goodbye. */
    struct dl_wire_message scratch; /* Control messages are decoded to this. */
    uint8_t *encode_buffer;         /* Control messages are encoded in this. */
    struct sy_generations generations[SY_ROLES][DL_SPEC_LEARNERS_MAX]; /* By enum dl_role and id. */
    /* Until when the time that the HELLOs of each have taken is made up for: see on_hello. */
    int64_t hello_paid_ns[SY_ROLES][DL_SPEC_LEARNERS_MAX];
    struct sy_tape_allowance tape_allowances[DL_SPEC_LEARNERS_MAX]; /* By learner id: entries that it delivers. */
    /* By enum dl_role and id: notes of its joins and leaves. */
    struct sy_tape_allowance note_allowances[SY_ROLES][DL_SPEC_LEARNERS_MAX];
    bool generations_changed; /* Since they were last saved. */
    struct ssl_ctx_st *tls;   /* Belongs to libwebsockets; NULL: no TLS. */
    uint64_t tls_files;       /* Changes with the files of the certificate and of the authority. */
    int64_t tls_look_ns;      /* When to look at them again. */
    struct sy_handshakes {    /* See tls.c. */
        int64_t begun_ns;     /* When OpenSSL began with the one that it is busy with; 0: none. */
        bool is_of_crowd;
        int64_t paid_ns, crowd_paid_ns; /* Until when the time that they have taken is made up for. */
    } handshakes;
    struct lws_context *context;
    struct lws_vhost *vhost;
    struct dl_conn_limit visitors; /* Connections that are no WebSockets. */
    struct sy_gateway *gateway;
    struct sy_health *health; /* NULL: there is no health port. */
    int listen_fd, signal_fd;
    char address[SY_ADDRESS_MAX], health_address[SY_ADDRESS_MAX];
    lws_sorted_usec_list_t tick_timer;
    sul_cb_t on_tick;
    struct sy_turn turn;
    bool ended;
    bool is_destroyed; /* libwebsockets is being closed down: what connections still say comes too late. */
    bool leaving;      /* The process was asked to end: it saves what is under way first. */
    int64_t leave_deadline_ns;
    int64_t saved_ns;                                      /* When everything was saved; 0: not yet. */
    uint32_t answers_pending;                              /* HTTP answers that are not sent yet, */
    size_t answer_bytes;                                   /* how long the longer ones are together, */
    TAILQ_HEAD(sy_http_sessions, sy_http_session) answers; /* and those, the oldest first. */
    bool draining_actions;                                 /* sy_server_actions is running. */
    /* Some connection has a leave of which the core is to be told, once its actions are carried out. */
    bool leaves_waiting;
    int64_t tick_due_ns;
    int64_t ended_ns, end_deadline_ns;
    struct sy_server_end end;
    struct dl_err fatal;       /* rc != DL_OK: the process must end, and this says why. */
    uint64_t heartbeat_tokens; /* The token count that the last heartbeat carried. */
    int64_t heartbeat_due_ns, summary_due_ns, conns_due_ns;
    uint64_t summary_rounds;
    struct sy_cpu_sample { /* See cpu.c. */
        int64_t at_ns, network_ns, process_ns;
        int64_t merge_ns; /* Spent merging since then. */
    } cpu;
    struct sy_counters counters;
    struct sy_traffic {
        uint64_t bytes_in, bytes_out;
    } traffic[DL_SPEC_LEARNERS_MAX]; /* By learner id, since this process started. */
    struct sy_sites *sites;
    uint64_t last_round; /* The last round that was closed. */
    uint32_t last_fragment, last_have;
    double agreement; /* How much the last merge's pushes agreed: see sy_merge_stats. */
    struct {          /* Durations per round; `push` per push, from its announcement to its last byte. */
        struct dl_histogram collect, merge, commit, total, push;
    } seconds;
    struct sy_recent recent[SY_STAGE_COUNT];
    struct sy_history *history;
    struct sy_past *past; /* See history.c. */
    char page_policy[DL_PAGE_POLICY_MAX];
    char *status_text, *metrics_text, *checkpoints_text; /* The last answers, kept for SY_STATUS_CACHE_NS. */
    int64_t status_ns, metrics_ns, checkpoints_ns;
};

/* Index of a fragment among those of this shard. */
static inline uint32_t sy_local_index(const struct sy_server *server, uint32_t fragment)
{
    return fragment / server->spec->syncer.shards;
}
static inline bool sy_is_ours(const struct sy_server *server, uint32_t fragment)
{
    return fragment % server->spec->syncer.shards == server->options->shard &&
           fragment / server->spec->syncer.shards < server->fragment_count;
}

/* Whether every fragment has a durable version. */
bool sy_has_weights(const struct sy_server *server);
/* NULL: the member is not connected. */
struct sy_conn *sy_conn_of_member(struct sy_server *server, uint32_t member);
/* Threads for a merge, and for receiving; at least 1. */
uint32_t sy_server_threads(const struct sy_server_options *options);
void sy_count_traffic(struct sy_conn *conn, struct sy_traffic more);

#endif
