/* dl_wire: the messages of subprotocol `diloco.v1`, between learner (or evaluator) and syncer shard.
 *
 * One binary WebSocket message carries one protocol message: a 24-byte header, then the payload; all little-endian,
 * field by field. The fields of each message stand in one table (wire.c) from which both encoder and decoder work.
 *
 *     0 magic "DLC1"   4 version u8   5 type u8   6 zero u16   8 payload bytes u32   12 zero u32   16 checksum u64
 *
 * The checksum is XXH3-64 of the payload, seeded with the header's first 16 bytes hashed to 64 bits, so that it covers
 * both. A CHUNK's payload is 16 bytes (transfer u64, offset u64) and then data; its size keeps control messages flowing
 * between chunks. A CHUNK's checksum is made of the leaves of its data (content.h), with the hash of its prefix (seeded
 * with that of the header) as seed, so that the two may lie apart. Chunks of an UPDATE begin at multiples of
 * DL_LEAF_BYTES: their leaves are those of the content. In every list of fragments the indices strictly ascend.
 *
 * Optional fields follow the fixed ones, each as tag u8, length u16 and value, in ascending order of tags. A field that
 * is zero or empty is left out, and unknown tags are skipped. Learners of 0.8.0 send optional fields only if the
 * syncer's answer to the upgrade has DL_WIRE_OPTIONS_HEADER.
 *
 * How a connection goes:
 *     learner                            syncer
 *     HELLO (identity, tensors)   ->
 *                                 <-     WELCOME (id, settings, versions)  or  REFUSE, then close
 *                                 <-     PEERS, when HELLO asked for them (`recover`)
 *     HELD per fragment           ->     (what a peer could give it; only when PEERS named some)
 *                                 <-     HELD per fragment (what the syncer holds: where the two differ ..)
 *                                 <-     UPDATE + CHUNKs for every fragment that is newer than the learner's
 *     LEASE_REQUEST               ->     (learners that take their data from the job's ledger; shard 0 only)
 *                                 <-     LEASE (once it is durable)
 *     RECOVERED                   ->     (the state of which peer it took over)
 *     META at every step boundary ->
 *                                 <-     PULL (round, fragment)
 *     TAPE (before a PUSH)       ->     (what this learner's parameters depend on, see docs/tape.md)
 *     PUSH + CHUNKs, or PUSH_NONE ->     (answered at a step boundary)
 *                                 <-     RESULT (what became of the push)
 *                                 <-     UPDATE + CHUNKs, to all
 *     EVALUATION (evaluators)     ->
 *     MARKER                      <->    MARKER (a checkpoint's cut, before anything that depends on what follows it)
 *                                 <-     RECORD (kept for a replacement syncer, which asks for it before any WELCOME)
 *     BOOKMARK                    <->    BOOKMARK (a data iterator's state, to be stored or as asked for; shard 0 only)
 *     RESUME                      <->    RESUME (instead of HELLO and WELCOME: a session goes on after a cut)
 *     HEARTBEAT                   <->    HEARTBEAT
 *     GOODBYE                     ->  or <-  STOP
 * Nothing has to be sent again after a reconnect: counters of a fragment grow until an update of it is applied, so the
 * next pull covers what a lost push held. The syncer merges a given (incarnation, fragment, base version) at most once.
 *
 * Pure; any thread; no allocation. */
#ifndef DL_COMMON_WIRE_WIRE_H
#define DL_COMMON_WIRE_WIRE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/auth/server_key.h"
#include "common/auth/ticket.h"
#include "common/err.h"
#include "common/hash/content.h"
#include "common/spec/settings.h"
#include "common/spec/spec.h"
#include "common/tensor/packing.h"
#include "common/wire/handover.h"

#define DL_WIRE_SUBPROTOCOL "diloco.v1"
#define DL_WIRE_VERSION 6
#define DL_WIRE_HEADER_BYTES 24
#define DL_WIRE_CHUNK_PREFIX_BYTES 16
#define DL_WIRE_CHUNK_DATA_MAX (1u << 20)             /* Data bytes in one CHUNK. */
#define DL_WIRE_CONTROL_PAYLOAD_MAX (64u * 1024)      /* Payload of every message but CHUNK and HELLO. */
#define DL_WIRE_HELLO_PAYLOAD_MAX (32u * 1024 * 1024) /* Holds the tensor table. */
#define DL_WIRE_QUANTIZED_BLOCKS 256u /* Blocks in a chunk on a slow link, so that control messages pass soon. */
#define DL_WIRE_UID_MAX 64
#define DL_WIRE_RELEASE_MAX 32
#define DL_WIRE_TEXT_MAX 256
#define DL_WIRE_WARNING_MAX 640
#define DL_WIRE_TRAINER_MAX 96
#define DL_WIRE_HISTORY_MAX 4096 /* What was trained on before the data were changed. */
#define DL_WIRE_DATA_MAX 192     /* The identity of the data that a learner trains on: data_identity.h. */
#define DL_WIRE_TAPE_MAX 64      /* Entries in one TAPE. */
#define DL_TAPE_KIND_MAX 16
#define DL_TAPE_TEXT_MAX 128
#define DL_TAPE_NO_FRAGMENT UINT32_MAX
#define DL_WIRE_BATCH_MAX (1u << 24)    /* Sequences in one inner step. */
#define DL_WIRE_ADDRESS_MAX 128         /* host:port, [address]:port */
#define DL_WIRE_PEERS_MAX 4             /* Named in one PEERS. */
#define DL_WIRE_RECORD_PART_MAX 8192    /* Characters in one RECORD, with the terminating zero. */
#define DL_WIRE_RECORD_MAX (768u << 10) /* Characters in a whole failover record. */
#define DL_WIRE_SPREAD_MAX 8192         /* A character for each slice of a fragment, and the terminating zero. */

#define DL_WIRE_OPTIONS_HEADER "Diloco-Options" /* With the value "1". */

/* HELLO lists the features that a learner supports, and WELCOME those that the connection uses. */
#define DL_FEATURE_ADAPTIVE 2u   /* The adaptive exchange of docs/protocol.md. */
#define DL_FEATURE_ORTHOGONAL 8u /* The learner follows DL_PULL_ORTHOGONAL. */
#define DL_FEATURE_TAILS 512u    /* Buffers may travel in a codec of their own (common/tensor/packing.h). */
/* Every supported peer has these bits (peer.h). They are sent because 0.8.0 tests each of them. */
#define DL_FEATURES_REQUIRED (1u | 4u | 16u | 32u | 64u | 128u | 256u | 1024u)
#define DL_FEATURES (DL_FEATURES_REQUIRED | DL_FEATURE_ADAPTIVE | DL_FEATURE_ORTHOGONAL | DL_FEATURE_TAILS)

enum dl_wire_type { /* Wire values: never renumber. */
                    DL_WIRE_HELLO = 1,
                    DL_WIRE_WELCOME = 2,
                    DL_WIRE_REFUSE = 3,
                    DL_WIRE_META = 4,
                    DL_WIRE_PULL = 5,
                    DL_WIRE_PUSH = 6,
                    DL_WIRE_PUSH_NONE = 7,
                    DL_WIRE_CHUNK = 8,
                    DL_WIRE_RESULT = 9,
                    DL_WIRE_UPDATE = 10,
                    DL_WIRE_EVALUATION = 11,
                    DL_WIRE_HEARTBEAT = 12,
                    DL_WIRE_GOODBYE = 13,
                    DL_WIRE_STOP = 14,
                    DL_WIRE_TAPE = 15,
                    DL_WIRE_LEASE_REQUEST = 16,
                    DL_WIRE_LEASE = 17,
                    DL_WIRE_MARKER = 18,
                    DL_WIRE_PEERS = 19,
                    DL_WIRE_HELD = 20,
                    DL_WIRE_RECOVERED = 21,
                    DL_WIRE_RECORD = 22,
                    DL_WIRE_RESUME = 23,
                    DL_WIRE_BOOKMARK = 24,
                    DL_WIRE_HOLD = 25,
                    DL_WIRE_SUM = 26,
};

enum dl_role { DL_ROLE_LEARNER = 0, DL_ROLE_EVALUATOR = 1 }; /* Evaluators observe: never pulled, never in a quorum. */

/* What became of a push, or why one was not made: the machine-readable reasons of logs and metrics. */
enum dl_verdict {
    DL_VERDICT_ACCEPTED = 0,   /* In the round; will be merged. */
    DL_VERDICT_LATE = 1,       /* The round was already merging or merged. */
    DL_VERDICT_DUPLICATE = 2,  /* This incarnation already pushed in this round, or this base was merged before. */
    DL_VERDICT_STALE_BASE = 3, /* Base version too old, or from the future. */
    DL_VERDICT_NOT_FINITE = 4, /* NaN or Inf. */
    DL_VERDICT_NORM = 5,       /* Delta norm absurd against the others'. */
    DL_VERDICT_CHECKSUM = 6,
    DL_VERDICT_MALFORMED = 7, /* Size, codec, fragment or counters make no sense. */
    DL_VERDICT_UNKNOWN_ROUND = 8,
    DL_VERDICT_LAYOUT_MISMATCH = 9,
    DL_VERDICT_BELOW_QUORUM = 10, /* The round ended without its quorum (at shutdown). */
    DL_VERDICT_ABORTED = 11,      /* The connection was lost in the middle of the transfer. */
    DL_VERDICT_NOTHING = 12,      /* No steps since the last update of this fragment. */
    DL_VERDICT_LEASE_LOST = 13,   /* It holds data that was leased out again: this learner was gone too long. */
    DL_VERDICT_DIRECTION = 14,    /* This learner's pushes pull against the others', or nowhere. */
    DL_VERDICT_COUNT
};
extern const char *const dl_verdict_names[DL_VERDICT_COUNT + 1]; /* Ends with NULL. */
const char *dl_verdict_name(enum dl_verdict verdict);            /* "accepted", "late", "stale_base", ... */

enum dl_refusal { /* Why a HELLO was refused. */
                  DL_REFUSE_VERSION = 1,
                  DL_REFUSE_JOB = 2,
                  DL_REFUSE_LAYOUT = 3,
                  DL_REFUSE_FULL = 4,       /* learners.max is reached. */
                  DL_REFUSE_SHARD = 5,      /* This is another shard than the learner thinks. */
                  DL_REFUSE_SUPERSEDED = 6, /* A newer incarnation of this learner id has joined. */
                  DL_REFUSE_FINISHED = 7,   /* The job is over: exit. */
                  DL_REFUSE_MALFORMED = 8,
                  DL_REFUSE_DATA = 9,   /* It has other data than the job. */
                  DL_REFUSE_TAKEN = 10, /* Another process has this learner id or uid, and is well. */
                  DL_REFUSE_BUSY = 11,  /* Another process has it; whether it still lives will show. */
                  /* Its data are of another revision: one of the two is about to be started anew. */
                  DL_REFUSE_REVISION = 12,
                  DL_REFUSE_DENIED = 13, /* Its credential is another's, or is banned. */
};
/* REFUSE's `fields` for a wait that lasts until a person acts, and so does not count against the join timeout. */
#define DL_REFUSED_CODE "reason=abandoned_code"
/* Whether trying again later can help (FULL, BUSY, REVISION), or not (the others). */
bool dl_refusal_is_temporary(enum dl_refusal code);

enum dl_stop_result { DL_STOP_SUCCEEDED = 0, DL_STOP_REQUESTED = 1, DL_STOP_TIMEOUT = 2, DL_STOP_FAILED = 3 };
extern const char *const dl_stop_result_names[]; /* Ends with NULL. */

#define DL_PULL_SEED 1u        /* Push the values themselves (codec none), not a delta: the first state of the job. */
#define DL_PULL_WARMUP 2u      /* A round of interval warm-up. */
#define DL_PULL_FINAL 4u       /* The last round of this fragment. */
#define DL_PULL_MISSED 8u      /* A push that missed an earlier round will do, and is better than to come late again. */
#define DL_PULL_ADAPTIVE 16u   /* The rules of the adaptive exchange apply, with `codec` and `min_base`. */
#define DL_PULL_ORTHOGONAL 32u /* With DL_PULL_ADAPTIVE: orthogonalize the matrices of the push. */
#define DL_PULL_TAIL 64u       /* With DL_PULL_ADAPTIVE: send the buffers as a tail. */

#define DL_UPDATE_REBASE 1u /* Keep the local progress, except for the push that was sent: it has been merged. */
#define DL_UPDATE_RESET 2u  /* Discard the local progress. May repeat the version that the learner holds. */
/* The bytes approximate the version and are encoded while they are sent, so there is no content hash. */
#define DL_UPDATE_QUANTIZED 4u
#define DL_UPDATE_EXACT 8u /* With DL_UPDATE_QUANTIZED: a delta that turns the exact base into the exact version. */

#define DL_UNBOUNDED UINT32_MAX

/* Whether the receiver is the job's main learner, which logs and saves. Learners heed only shard 0. */
enum dl_main { DL_MAIN_UNKNOWN = 0, DL_MAIN_NO = 1, DL_MAIN_YES = 2 };

/* How a shard's count of tokens relates to the job's, which is the lowest of all shards'. A syncer reports on itself,
 * and a learner tells each shard what it has heard from the others. */
enum dl_lead_state { DL_LEAD_UNKNOWN = 0, DL_LEAD_CONFIRMED = 1, DL_LEAD_UNCONFIRMED = 2 };
struct dl_wire_lead {
    uint64_t surplus; /* The shard's count exceeds the job's by so many tokens. */
    uint8_t state;    /* enum dl_lead_state: whether the job may end on the counts of those shards. */
    uint64_t lag;     /* From a learner: the highest count exceeds this shard's by so many tokens. */
};

/* In units of the timeout. A learner pauses for at most the first share between two attempts to connect. A shard that
 * returns waits for the second, which is longer, and too short for a warning. */
#define DL_BACKOFF_SHARE (2.0 / 3)
#define DL_RETURN_WAIT_SHARE 0.75

struct dl_wire_fragment {  /* One fragment as seen by a learner, or as held by the syncer. */
    uint32_t fragment;     /* Index in the job's layout. */
    uint64_t version;      /* Applied (learner) or current (syncer); 0: none yet. */
    uint64_t applied_step; /* t_m at which it was applied. */
    uint32_t steps;        /* c_steps */
    uint64_t tokens;       /* c_tokens */
};

/* One thing that asynchrony decided for a learner, and on which its parameters depend from then on. `kind` says which:
 * docs/tape.md lists them. */
struct dl_tape_entry {
    uint64_t seq;  /* 1, 2, 3, ... of the incarnation. */
    uint64_t step; /* t_m: inner steps taken before it. */
    uint64_t a, b, c;
    uint32_t fragment; /* DL_TAPE_NO_FRAGMENT: not about one. */
    char kind[DL_TAPE_KIND_MAX];
    char text[DL_TAPE_TEXT_MAX];
};

struct dl_wire_hello {
    uint8_t role;              /* enum dl_role */
    int32_t learner;           /* The wanted learner id; -1: any free one. */
    uint64_t nonce;            /* Random, drawn once a process: with uid and admission number, the identity. */
    uint64_t incarnation;      /* Which start of this learner it is, by the count of who starts it; 0: nobody counts. */
    char uid[DL_WIRE_UID_MAX]; /* Pod UID, or host:pid:random. */
    char job[DL_SPEC_NAME_MAX];
    char trainer[DL_WIRE_TRAINER_MAX]; /* What computes, for replay; may be empty. */
    char data[DL_WIRE_DATA_MAX];       /* What it trains on; empty: not said. */
    char pool[DL_SPEC_NAME_MAX];       /* The pool of the job that it is of, and where it runs: for people. */
    char site[DL_SPEC_NAME_MAX];       /* Empty: not said. */
    uint32_t shard;                    /* Which shard the learner believes this is. */
    uint64_t step;                     /* t_m so far */
    uint64_t tokens;                   /* Trained by this incarnation so far. */
    uint8_t recover;                   /* 1: asks for PEERS, and says with HELD what they could give it. */
    char serve[DL_WIRE_ADDRESS_MAX];   /* Where this learner serves its state to others; empty: it does not. */
    char serve_fingerprint[DL_FINGERPRINT_BYTES]; /* The key that it shows there; empty: it serves without TLS. */
    uint32_t fragment_count;                      /* Versions held; empty at first. */
    struct dl_wire_fragment fragments[DL_SPEC_FRAGMENTS_MAX];
    const uint8_t *tensors; /* dl_tensors_encode; borrowed: on decoding points into the message. */
    uint32_t tensors_bytes;
    /* Optional fields. */
    uint32_t features;  /* DL_FEATURE_* */
    uint8_t quantized;  /* 1: some version that it holds came with DL_UPDATE_QUANTIZED. */
    uint64_t cut_epoch; /* The epoch of the last connection that was lost in the middle of a transfer; 0: none was. */
    uint64_t relay;     /* The random id of the site's relay that the connection passes; 0: none. */
    struct dl_handover handover;
    uint32_t data_revision;            /* The training.data.revision that the process was started for; 0: not said. */
    char version[DL_WIRE_RELEASE_MAX]; /* The sender's DL_VERSION. */
};

struct dl_wire_welcome {
    uint32_t learner;   /* The id given. */
    uint64_t admission; /* Grows with every admission on this shard. */
    uint64_t epoch;     /* Incarnation of the syncer: changes when it restarts. */
    uint32_t shard, shards;
    uint32_t
        fragments_total; /* P of the job; with `layout`, the learner builds the layout and compares `layout_hash`. */
    uint8_t layout;      /* enum dl_layout_kind */
    uint64_t layout_hash;
    uint8_t compression, broadcast_compression; /* enum dl_codec */
    uint8_t apply;                              /* enum dl_apply_mode */
    float apply_alpha;
    uint32_t heartbeat_ms, timeout_ms;
    uint64_t step;   /* The ensemble's step: the furthest learner's. */
    uint64_t tokens; /* Trained by all so far, and the budget (0: none): for schedules. */
    uint64_t token_budget;
    uint32_t learners; /* learners.replicas */
    /* Tokens of one step of all learners as the job began: the unit in which schedules count, the same for every
     * learner whenever it started. */
    uint64_t step_tokens;
    /* Shard 0, when the data were changed: what was trained on before (worker/data/history.h reads it). */
    char data_before[DL_WIRE_HISTORY_MAX];
    /* How far the learner may run before this shard's first pull, as in PULL. */
    uint32_t pull_within_steps, update_within_steps, wait_ms;
    uint64_t tape_acked; /* The entries in this incarnation's TAPEs are durable here up to this position. */
    char serve_key[DL_TICKET_KEY_BYTES]; /* Checks the tickets of those who fetch this learner's state. */
    uint32_t fragment_count;             /* This shard's fragments with their current versions. */
    struct dl_wire_fragment fragments[DL_SPEC_FRAGMENTS_MAX];
    /* Optional fields. */
    uint32_t features;                /* DL_FEATURE_* */
    char settings[DL_SETTINGS_BYTES]; /* Shard 0: the job's, as in common/spec/settings.h. */
    uint64_t run;                     /* Shard 0: the run's id, as in common/lineage.h. */
    uint32_t term;                    /* The fencing token: it grows with every failover of this shard. */
    uint8_t main;                     /* enum dl_main */
    uint64_t job_steps;               /* As in PULL. */
    uint32_t training;
    uint64_t session;                  /* A random id with which this connection can be resumed; 0: it cannot. */
    char version[DL_WIRE_RELEASE_MAX]; /* The syncer's DL_VERSION. */
    struct dl_wire_lead lead;
};

struct dl_wire_refuse {
    uint16_t code; /* enum dl_refusal */
    char text[DL_WIRE_TEXT_MAX];
    /* Optional fields. */
    char fields[DL_WIRE_TEXT_MAX]; /* For programs: KEY=VALUE words, as diloco_refusal in diloco.h describes them. */
};

struct dl_wire_meta { /* State at a step boundary. */
    uint64_t step;
    uint64_t tokens;    /* By this incarnation. */
    float loss;         /* The last step's; NaN: unknown. */
    uint64_t step_ns;   /* Duration of the last step's compute. */
    uint64_t busy_ns;   /* Compute time of this incarnation so far. */
    uint64_t waited_ns; /* Time that steps were held up by synchronisation so far; */
    uint64_t
        /* of that, until a PULL came, which is until others had come as far. The rest was for updates. */
        waited_pull_ns;
    uint8_t awaits_pull; /* 1: the learner stands at this boundary, and takes no step, until a PULL comes. */
    uint32_t fragment_count;
    struct dl_wire_fragment fragments
        [DL_SPEC_FRAGMENTS_MAX]; /* This shard's; in the adaptive exchange only those updated since the last META. */
    /* Optional fields: how far its steps and its data loader have come in its leases, as in dl_push_facts. */
    uint64_t lease, cursor, taken_lease, taken_cursor;
    uint8_t is_leaving; /* Optional. 1: this was its last step, and it waits to push all unmerged work. */
};

struct dl_wire_pull {
    uint64_t round;
    uint32_t fragment;
    uint64_t version; /* Current version: what the push is expected to be based on. */
    uint32_t flags;   /* DL_PULL_* */
    /* Steps that the learner may take from the push that answers this pull until it must have seen the shard's next
     * pull (of whichever fragment), and until it must have applied this round's update, before it waits at a boundary;
     * DL_UNBOUNDED: never waits (decoupled). A wait ends after wait_ms, or after as long as the last step took, if that
     * is longer. A PUSH_NONE asks for no wait. */
    uint32_t pull_within_steps, update_within_steps, wait_ms;
    uint64_t tape_acked; /* As in WELCOME. */
    /* Optional fields. */
    uint8_t codec;       /* enum dl_codec of the push. */
    uint64_t min_base;   /* Take the snapshot once this version is applied. 0: the pull only ends a wait. */
    uint8_t step_scale;  /* Unused. It keeps the tags of the next fields. */
    uint8_t is_faithful; /* 1: the push is for DL_RULE_FAITHFUL. */
    uint8_t stage;       /* From the shard that decides it: 1 + enum dl_stage. */
    uint64_t job_steps;  /* The job's count of steps. */
    uint32_t training;   /* The learners that train now, at all sites. */
};

/* What a learner says of a push. The same facts go with it from the message through core and merge
 * into store and tape. */
struct dl_push_facts {
    uint64_t base_version; /* The push is the difference to this version of the fragment. */
    uint64_t step;         /* Inner steps that the learner had made when it took the snapshot. */
    uint32_t steps;        /* Inner steps that the push carries. */
    uint64_t tokens;       /* Tokens trained in them. */
    /* Data that the snapshot has seen: all of the learner's leases before `lease`, and the first `cursor`
     * positions of it. 0: none. */
    uint64_t lease, cursor;
};

struct dl_wire_push {
    uint64_t transfer; /* Names the CHUNKs that follow; unique in a connection and direction. */
    uint64_t round;
    uint32_t fragment;
    struct dl_push_facts facts;
    uint8_t codec;  /* enum dl_codec */
    uint64_t bytes; /* Encoded size, all chunks together. */
    uint64_t tape;  /* What the snapshot depends on was sent in TAPEs up to this position. */
    /* Optional fields. */
    uint64_t sent_ns;   /* The sender's clock, for dl_meter. */
    uint8_t step_scale; /* Unused. It keeps the tags of the next fields. */
    uint8_t stage;      /* That of the last PULL that had one, for the other shards. */
    uint8_t is_held;    /* 1: a relay keeps the data back, to add them to those of others (relay.h). */
    uint8_t has_tail;   /* 1: as DL_PULL_TAIL asks. */
};

struct dl_wire_push_none {
    uint64_t round;
    uint32_t fragment;
    uint8_t reason; /* enum dl_verdict */
};

struct dl_wire_result {
    uint64_t round;
    uint32_t fragment;
    uint8_t verdict; /* enum dl_verdict */
    /* Optional fields. */
    uint8_t carried; /* 1: the push is late, and the syncer keeps it for the next round. */
};

struct dl_wire_update {
    uint64_t transfer;
    uint32_t fragment;
    uint64_t version;
    uint64_t round;        /* That made it; 0: the first state. */
    uint8_t codec;         /* none or bf16, unless the update is quantized. */
    uint64_t bytes;        /* Encoded size of the whole fragment. */
    uint64_t content_hash; /* dl_content_hash of the encoded bytes. */
    uint32_t participants; /* Learners merged. */
    /* Optional fields. */
    uint8_t flags;         /* DL_UPDATE_* */
    uint64_t base_version; /* The bytes are a difference, to be added to the learner's copy of this version. */
    uint64_t sent_ns;      /* The sender's clock, for dl_meter. */
    uint8_t relayed;       /* See relay.h. */
    uint32_t tail_blocks;  /* With DL_UPDATE_QUANTIZED: so many blocks of buffers come as a tail. */
};

/* Whether the receiver is left with a copy that only approximates the version. */
static inline bool dl_wire_update_is_lossy(const struct dl_wire_update *update)
{
    return (update->flags & (DL_UPDATE_QUANTIZED | DL_UPDATE_EXACT)) == DL_UPDATE_QUANTIZED;
}

/* The packing of an update of a fragment with `padded_elements`, which must cover its tail. */
static inline struct dl_packing dl_wire_update_packing(const struct dl_wire_update *update, uint64_t padded_elements)
{
    enum dl_codec codec = (enum dl_codec)update->codec;
    bool follows_mirror = dl_wire_update_is_lossy(update) && update->base_version != 0;
    uint64_t tail = (uint64_t)update->tail_blocks * DL_BLOCK;
    return (struct dl_packing){codec, follows_mirror ? dl_buffer_codec(codec) : DL_CODEC_NONE, padded_elements - tail,
                               tail};
}

struct dl_wire_evaluation {
    uint64_t round;  /* Highest round among the versions evaluated. */
    uint64_t tokens; /* Trained by all, as last heard. */
    double loss;     /* Validation loss of the global model, nats a token. */
    uint32_t sequences;
    uint64_t parameter_hash; /* XOR over fragments of dl_hash64(fragment values, fragment index). */
};

/* The last of several chunks of an exact version may have waited for the syncer's disk, so it measures no link. */
static inline bool dl_wire_chunk_may_have_waited(const struct dl_wire_update *update, uint64_t offset, uint32_t bytes)
{
    return offset > 0 && offset + bytes == update->bytes && (update->flags & DL_UPDATE_QUANTIZED) == 0;
}

struct dl_wire_heartbeat {
    uint64_t sequence;
    uint64_t step;   /* Syncer to learner: the ensemble's step. */
    uint64_t tokens; /* Syncer to learner: the job's count. */
    /* Optional fields. Those between `sent_ns` and `main` are a learner's measurements. */
    uint64_t sent_ns; /* The sender's clock, for dl_meter. */
    uint64_t down_bytes_per_second;
    int64_t down_offset_ns; /* dl_meter_offset_ns of the down-link. */
    uint64_t exchange_ns;   /* Training-thread time for one snapshot and one update. */
    uint8_t main;           /* Syncer to learner: enum dl_main */
    uint8_t has_loss, has_validation_loss;
    float loss, validation_loss;     /* From shard 0: the mean over the learners, and the evaluator's last result. */
    uint8_t is_paused;               /* 1: the trainer is in a declared pause, so it cannot serve its state. */
    uint64_t relay_bytes_per_second; /* Added by a relay: the down-link of all its learners together. */
    struct dl_handover handover;
    uint8_t asks_peers;                /* 1: the learner has joined without a peer's state, and wants PEERS again. */
    char warning[DL_WIRE_WARNING_MAX]; /* To shard 0: what the trainer wants the job's owner to know. */
    struct dl_wire_lead lead;
};

struct dl_wire_goodbye {
    uint8_t preempted; /* 1: leaving against its will. */
    char text[DL_WIRE_TEXT_MAX];
};

struct dl_wire_stop {
    uint8_t result; /* enum dl_stop_result */
    char text[DL_WIRE_TEXT_MAX];
    /* Optional fields. */
    uint8_t main; /* enum dl_main */
};

/* Entries for the tape. A learner numbers what it delivers, 1, 2, 3, ..., over all connections: its own entries, and
 * those that it took over from a peer together with the peer's state. */
struct dl_wire_tape {
    uint64_t position;         /* Position of the first entry; the others follow it. */
    uint64_t nonce;            /* The incarnation whose entries these are: */
    char uid[DL_WIRE_UID_MAX]; /* the sender's own, or a peer's. */
    uint32_t count;
    struct dl_tape_entry entries[DL_WIRE_TAPE_MAX];
};

/* What a learner has of the job's data: after every WELCOME of shard 0, and when it wants more. A
 * repeat is harmless. */
struct dl_wire_lease_request {
    uint64_t last;  /* The highest lease that it holds, or has held; 0: none. */
    uint32_t batch; /* Sequences in one of its steps. */
    uint8_t want;   /* 1: another one, please. */
    /* Optional fields. */
    uint32_t least; /* The shortest lease that keeps it busy; 0: it takes only leases of the usual length. */
    uint64_t pass;  /* Positions in one pass over the data; 0: unknown. */
    /* The answer to `keep`: the learner takes no more than `kept` positions of this lease until it hears whether the
     * lease is shortened. Lease 0: it offers nothing. */
    uint64_t offered_lease;
    uint32_t kept;
    /* The learner leaves what its leases have beyond this cursor to others. Lease 0: it trains on. */
    uint64_t rest_lease, rest_cursor;
};

/* Positions `first` .. first + count - 1 of the job's data are the learner's to train on. Or `revoked`: all leases up
 * to `lease` are others' by now, and what was trained on them and not merged must not be pushed: the learner takes the
 * global state anew. A repeat with a lower count shortens the lease, and count 0 carries only the optional fields. */
struct dl_wire_lease {
    uint64_t lease, first;
    uint32_t count;
    uint8_t revoked;
    uint64_t stop_lease, stop_cursor; /* Optional: the learner pauses before this position. Lease 0: it does not. */
    /* Optional: asks the learner to offer all but so many positions of the lease. UINT32_MAX declines an offer. */
    uint32_t keep;
};

/* A checkpoint's cut (Chandy and Lamport): whoever hears of a new one says it on all its other connections before it
 * sends anything that depends on what it hears after it. */
struct dl_wire_marker {
    uint64_t id;              /* Grows with every checkpoint of the job. */
    char proof[DL_MAC_BYTES]; /* Shows that a syncer has begun it. Learners pass it on as it is. */
    uint64_t step, tokens;    /* Where a learner was when it first heard of the checkpoint. */
    /* Optional fields. */
    uint64_t checkpoint_tokens; /* Those of the sending syncer's part. Learners pass it on. */
};

/* Learners that hold the ensemble's current state and serve it, the best first. */
struct dl_wire_peer {
    uint32_t learner;
    uint64_t nonce;
    char uid[DL_WIRE_UID_MAX];
    char serve[DL_WIRE_ADDRESS_MAX];
    char fingerprint[DL_FINGERPRINT_BYTES]; /* The key that it shows; empty: it serves without TLS. */
    char ticket[DL_TICKET_BYTES];           /* Opens its state to the receiver of this message. */
    uint32_t step_ms;                       /* Length of an inner step: a peer answers at a boundary. */
};
struct dl_wire_peers {
    uint8_t count; /* 0: fragments come from the syncer. */
    struct dl_wire_peer peers[DL_WIRE_PEERS_MAX];
    uint8_t outlook; /* Optional: enum dl_outlook */
};

/* Learner: a peer could give it this version, with this content hash of the fragment's UPDATE; version 0: nobody can.
 * Syncer, in answer: its own version and hash; when they are other ones, an UPDATE comes. */
struct dl_wire_held {
    uint32_t fragment;
    uint64_t version;
    uint64_t content_hash;
    /* Optional fields, for a relay's answer to an UPDATE (relay.h). */
    uint8_t relayed;
    uint64_t offset;
    uint8_t lacks_memory; /* 1: the relay has recently passed data on for which it had no room. */
};

/* A joiner tells from whom it has taken over optimiser state. */
struct dl_wire_recovered {
    uint32_t learner;
    uint64_t nonce;
    char uid[DL_WIRE_UID_MAX];
    uint64_t step;  /* The peer's t_m. */
    uint64_t bytes; /* Fetched from peers, fragments included. */
    uint64_t ns;    /* How long that took. */
    /* Optional fields. */
    uint8_t has_skipped; /* 1: it has left out the optimizer moments. */
};

/* A part of a shard's failover record (syncer/failover/record.h), which is opaque to learners. Parts come in order.
 * With `size` 0, a replacement syncer asks for the record, or a learner answers that it has none. */
struct dl_wire_record {
    uint32_t size, offset; /* Characters in the whole record, and before this part. */
    char text[DL_WIRE_RECORD_PART_MAX];
};

struct dl_wire_resume {
    uint64_t session;  /* As in WELCOME. */
    uint64_t received; /* Whole messages that the sender has received in the session, except for RESUME. */
};

/* A part of what the reader `key` needs to open the job's data at `position`, which is opaque to syncers. With a
 * `part.size` of 0 a learner asks for the nearest one at or before `position`. The answer repeats the request's key and
 * position, and has that size if there is none. */
struct dl_wire_bookmark {
    uint64_t key, position;
    struct dl_wire_record part;
};

/* What has become of a push that a relay holds (relay.h). */
struct dl_wire_hold {
    uint32_t fragment;
    uint64_t transfer; /* As in its PUSH. */
    uint64_t ticket;   /* Names the push on all of the syncer's connections. */
    uint8_t state;     /* DL_HOLD_* */
    double weight;     /* Its weight in a sum. */
};

/* The CHUNKs of this connection's held push follow, and stand for all of these pushes (relay.h). */
struct dl_wire_sum {
    uint32_t fragment;
    const uint8_t *summands; /* Borrowed: on decoding it points into the message. */
    uint32_t summands_bytes;
    char spread[DL_WIRE_SPREAD_MAX]; /* As in syncer/merge/sum.h; empty for a single push. */
};

struct dl_wire_header {
    enum dl_wire_type type;
    uint32_t payload_bytes;
    uint64_t checksum;
};

/* A decoded control message (all but CHUNK). Large (some 20 KB): keep one a connection. */
struct dl_wire_message {
    enum dl_wire_type type;
    union {
        struct dl_wire_hello hello;
        struct dl_wire_welcome welcome;
        struct dl_wire_refuse refuse;
        struct dl_wire_meta meta;
        struct dl_wire_pull pull;
        struct dl_wire_push push;
        struct dl_wire_push_none push_none;
        struct dl_wire_result result;
        struct dl_wire_update update;
        struct dl_wire_evaluation evaluation;
        struct dl_wire_heartbeat heartbeat;
        struct dl_wire_goodbye goodbye;
        struct dl_wire_stop stop;
        struct dl_wire_tape tape;
        struct dl_wire_lease_request lease_request;
        struct dl_wire_lease lease;
        struct dl_wire_marker marker;
        struct dl_wire_peers peers;
        struct dl_wire_held held;
        struct dl_wire_recovered recovered;
        struct dl_wire_record record;
        struct dl_wire_resume resume;
        struct dl_wire_bookmark bookmark;
        struct dl_wire_hold hold;
        struct dl_wire_sum sum;
    } as;
};

/* Reads and checks the 24 header bytes: magic, version, type, size within the type's limit, zero fields. DL_EPROTO. */
DL_MUST_CHECK enum dl_rc dl_wire_header_decode(const uint8_t bytes[DL_WIRE_HEADER_BYTES], struct dl_wire_header *out,
                                               struct dl_err *err);

/* DL_OK when `payload` matches the header that came with it (`header_bytes` as received), else DL_ECORRUPT. */
DL_MUST_CHECK enum dl_rc dl_wire_verify(const uint8_t header_bytes[DL_WIRE_HEADER_BYTES], const uint8_t *payload,
                                        size_t payload_bytes, struct dl_err *err);

/* Decodes a verified control payload; every field is range-checked. Only `hello.tensors` and `sum.summands` point into
 * `payload`. DL_EPROTO: text names message and field. */
DL_MUST_CHECK enum dl_rc dl_wire_decode(enum dl_wire_type type, const uint8_t *payload, size_t payload_bytes,
                                        struct dl_wire_message *out, struct dl_err *err);

/* Header and payload of a control message into `out` (capacity `out_bytes`); `*used` gets the size. DL_ENOMEM when it
 * does not fit: `*used` then holds what is needed. */
DL_MUST_CHECK enum dl_rc dl_wire_encode(const struct dl_wire_message *message, uint8_t *out, size_t out_bytes,
                                        size_t *used, struct dl_err *err);

/* Header and 16-byte prefix of a CHUNK whose data is sent from where it lies: writes DL_WIRE_HEADER_BYTES +
 * DL_WIRE_CHUNK_PREFIX_BYTES bytes to `out`. The checksum reads `data` once. */
void dl_wire_chunk_head(uint64_t transfer, uint64_t offset, const uint8_t *data, uint32_t data_bytes, uint8_t *out);

/* The same in two parts, for a sender that hashes the data on its way, or has its leaves: writes the head but for its
 * checksum; then puts that in. */
void dl_wire_chunk_begin(uint64_t transfer, uint64_t offset, uint32_t data_bytes, uint8_t *out);
void dl_wire_chunk_end(struct dl_leaves *leaves, uint8_t *out);

/* As dl_wire_verify for a chunk received apart: its prefix and data lie in different places. */
DL_MUST_CHECK enum dl_rc dl_wire_chunk_verify(const uint8_t header_bytes[DL_WIRE_HEADER_BYTES],
                                              const uint8_t prefix[DL_WIRE_CHUNK_PREFIX_BYTES], const uint8_t *data,
                                              uint32_t data_bytes, struct dl_err *err);
/* The same for a receiver that hashes the data on its way. */
DL_MUST_CHECK enum dl_rc dl_wire_chunk_check(const uint8_t header_bytes[DL_WIRE_HEADER_BYTES],
                                             const uint8_t prefix[DL_WIRE_CHUNK_PREFIX_BYTES], struct dl_leaves *leaves,
                                             struct dl_err *err);
void dl_wire_chunk_prefix(const uint8_t prefix[DL_WIRE_CHUNK_PREFIX_BYTES], uint64_t *transfer, uint64_t *offset);

/* Data bytes a chunk of `codec` carries: the largest number of whole blocks within DL_WIRE_CHUNK_DATA_MAX. */
uint32_t dl_wire_chunk_data_bytes(enum dl_codec codec);

const char *dl_wire_type_name(enum dl_wire_type type);

#endif
