/* The state of one WebSocket connection. conn.c creates and frees it. */
#ifndef SY_SERVER_CONN_STATE_H
#define SY_SERVER_CONN_STATE_H

#include <libwebsockets.h>

#include "common/auth/credential.h"
#include "common/buf.h"
#include "common/wire/backlog.h"
#include "common/wire/ws.h"
#include "syncer/core/core.h"
#include "syncer/failover/election.h"
#include "syncer/net/intake.h"
#include "syncer/net/receive.h"
#include "syncer/versions/frames.h"

struct sy_server;

enum sy_conn_state {
    SY_CONN_OPEN, /* The peer has not sent its HELLO yet. */
    SY_CONN_HELD, /* Its HELLO has come during an election, and gets no answer (takeover.h). */
    SY_CONN_JOINED,
    SY_CONN_CLOSING, /* Nothing is read any more, and the connection is closed once what is queued is out. */
};

struct sy_transfer { /* A push as one connection sees it: chunks name its transfer. */
    uint64_t id;
    uint64_t bytes, received;
    uint32_t fragment;
    struct sy_incoming *push; /* NULL: the push is not wanted any more, and its chunks are dropped. */
};

/* An encoded control message in a connection's queue. `bytes` begins with LWS_PRE bytes of room for
 * the WebSocket header. */
struct sy_control {
    struct sy_control *next;
    size_t size;
    uint8_t bytes[];
};

/* The rest of a frame of which the socket took only the beginning. It is sent before anything else. */
struct sy_left {
    const uint8_t *at;
    size_t bytes;             /* 0: nothing is left. */
    struct sy_frames *frames; /* Owner of the bytes; NULL when `copy` is. */
    uint8_t *copy;            /* The bytes themselves, when no frames own them. */
};

struct sy_announced {         /* An update that a site's relay is not done with: see relayed.h. */
    struct sy_frames *frames; /* NULL: there is none. */
    struct sy_frames *supply; /* What the relay has asked for, until its sending begins at `first_chunk`. */
    uint32_t first_chunk, requests;
    int64_t announced_ns;
    bool is_supplied; /* `frames` were asked for. */
};

struct sy_conn_failover {
    struct sy_offer offer;  /* What its HELLO said. */
    uint64_t serial;        /* The newest record that it was sent; 0: none. */
    bool is_asked;          /* It is to hand in its record, */
    struct dl_buf arriving; /* of which so much has come. */
};

struct sy_session {    /* See resume.h. */
    uint64_t id;       /* 0: the connection cannot be resumed. */
    uint64_t received; /* Messages. */
    struct dl_backlog backlog;
    int64_t expires_ns;            /* While there is no socket. */
    bool is_answer_due;            /* RESUME goes out before anything else. */
    struct dl_wire_resume request; /* What a new connection has asked for. */
};

struct sy_conn {
    struct sy_conn *prev, *next;
    struct sy_server *server;
    struct lws *wsi; /* NULL: the socket is gone. A session may wait for another one. */
    struct sy_session session;
    enum sy_conn_state state;
    char peer[64];
    int64_t opened_ns, heard_ns;
    /* The connection's slot in the core; SY_NO_MEMBER before HELLO and after the member has left. */
    uint32_t member;
    /* A member of whose leave the core is still to be told, for the reason `leaving_why`; else SY_NO_MEMBER. */
    uint32_t leaving_member;
    enum sy_leave leaving_why;
    struct dl_credential credential; /* What it has shown with the upgrade. */
    uint32_t learner;
    uint64_t generation; /* Which start of the learner it is, as far as anybody counts; see access.c. */
    uint64_t admission, nonce;
    uint32_t features;      /* DL_FEATURE_* in use; none before WELCOME. */
    bool asks_to_finish;    /* Its training script wants to stop early: see tape.c. */
    uint32_t incarnation;   /* The store's number for this learner process. */
    uint64_t tape_received; /* Entries of the event tape have arrived up to this position. */
    enum dl_role role;
    char uid[DL_WIRE_UID_MAX];
    struct sy_receive receive;     /* Assembles messages from what the peer sends. */
    struct sy_transfer *transfers; /* Pushes that have been announced on this connection. */
    uint32_t transfer_count, transfers_max;
    struct dl_ws_parser parser;
    int fd;              /* Descriptor of the socket; it belongs to libwebsockets. */
    struct ssl_st *ssl;  /* TLS state, which belongs to libwebsockets; NULL: a plain connection. */
    struct sy_loan loan; /* The receiving end, which other threads can borrow. */
    uint64_t loan_seen;  /* So much of `loan.bytes` has been counted. */
    bool is_read;        /* socket.c reads the connection: from the answer to the upgrade until the end. */
    bool is_watched;     /* The network thread waits for its bytes. */
    bool is_lent;        /* Another thread has the receiving end. */
    bool is_deaf;        /* What the peer still sends is thrown away. */
    bool is_over;        /* Nothing is read any more. */
    bool close_received; /* The peer's close frame has come. */
    bool close_sent;     /* Ours has been sent. */
    bool pong_due;       /* A ping has come, and is to be answered with `pong`. */
    uint32_t pong_bytes;
    uint8_t pong[DL_WS_CONTROL_MAX];
    /* When the last bytes of a push came, or when a push was announced while none was on its way. */
    int64_t transfer_ns;
    /* Sending. The arrays have one entry per fragment of the shard. */
    struct sy_left left;
    struct sy_control *first, *last;
    uint32_t control_count;
    size_t control_bytes;
    bool *wanted;  /* The newest durable version is to be sent. */
    bool *offered; /* A version that is not durable yet may be sent, and sending has not begun. */
    /* Is `wanted`, and the learner has nothing of the fragment, or only a version from before this connection. Such
     * fragments go first. */
    bool *lacked;
    uint32_t wanted_count, offered_count, lacked_count, next_local; /* `next_local` is the fragment whose turn it is. */
    struct sy_frames *sending; /* The version that is being sent, from chunk `sending_chunk` on. */
    uint32_t sending_chunk;
    bool is_sending_lacked;       /* The newest update that was begun is of a lacked fragment. */
    struct dl_wire_update update; /* How `sending` was announced. */
    struct sy_mirror *mirror;     /* The mirror that it advances, or NULL. */
    struct sy_frames **parked; /* All but the last chunk were sent; the last one waits until the version is durable. */
    uint32_t parked_count;
    struct sy_announced *announced;
    uint32_t announced_count, supply_count;
    uint64_t more_ahead_bytes;   /* That may be announced, because the link has proved fast. */
    int64_t relay_ns;            /* Since when the relay has owed an answer. */
    struct sy_control *farewell; /* Sent after everything else: STOP. */
    int64_t blocked_ns;          /* Since when data have waited for the socket to take more; 0: nothing waits. */
    uint64_t acked_bytes;        /* How much the peer's TCP had acknowledged when we last looked. */
    uint64_t turn_sent;          /* When it last sent a chunk: see sy_turn_may_send. */
    bool is_in_batch;            /* Its socket takes more, and its chunks go out at the end of this turn of the loop. */
    uint64_t batch_sent;         /* The number of the last batch that it was in. */
    uint64_t bytes_out;
    uint64_t heartbeats;
    int64_t heartbeat_ns;      /* When the last one was due. */
    uint64_t heartbeat_tokens; /* The job's tokens in the last one that was sent. */
    char tuned[96];            /* The settings that the tape last recorded for it. */
    int64_t evaluated_ns;      /* When its last evaluation came. */
    struct sy_conn_failover failover;
    struct dl_buf bookmark; /* The parts that have come of the one that it is sending. */
    uint16_t close_code;
    char close_text[120];
};

/* All connections. conn.c owns this; the modules before it only read. */
struct sy_conns {
    struct sy_conn *first;
    uint32_t count, max;
    struct sy_conn **by_member; /* NULL: not connected. */
    bool *left_by_goodbye;      /* By member: whether its last connection ended with a goodbye. */
    /* Some connection has a leave of which the core is to be told, once its actions are carried out. */
    bool leaves_waiting;
    char refusal[64 + 32 + DL_WIRE_TEXT_MAX]; /* Who was refused last for other tensors or data, and why. */
    int64_t refusal_ns;
};

#endif
