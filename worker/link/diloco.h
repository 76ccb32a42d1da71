/* libdiloco: joins any trainer to a Decoupled DiLoCo ensemble.
 *
 *     struct diloco *d;
 *     diloco_open(&options, &d, &err);
 *     diloco_register(d, "embed.weight", data, 2, shape, DILOCO_EMBEDDING, 0, &err);      once a tensor
 *     diloco_register_state(d, "adamw.m/embed.weight", m, bytes, &err);  optional: what joiners take over from a peer
 *     diloco_join(d, &info, &err);      connects; returns with the ensemble's current parameters
 *     while (training) {
 *         ... one inner step on the tensors ...
 *         if (diloco_step(d, tokens, loss, &info, &err) != DILOCO_CONTINUE) break;
 *     }
 *     diloco_close(d);
 *
 * The caller's tensors are read and written only inside diloco_join, _step and _leave, by the caller. The network
 * runs in a thread of the library's own; a step never blocks on a socket. Without a connection a learner trains on and
 * the library keeps reconnecting, for as long as it takes.
 *
 * Tensors on accelerators, or spread over processes, are not registered as memory: diloco_use_memory takes two
 * functions that copy the few values that are due. With diloco_use_shards they stay where they are.
 *
 * Memory beside the tensors, for N parameters, F of them in the largest fragment, b bytes a parameter in an update
 * and c in a push (none 4, bf16 2, int8 1, int4 1/2; by default both are int4): 4 N for the base copy, or 2 N with bf16
 * updates, and (2 b + 2 c) F for each fragment in flight.
 * The first learner of a job takes 8 F more until it has joined, and diloco_use_memory 8 F. Work on a fragment of
 * 2^20 parameters or more may go to the background, which takes 4 F each time. Orthogonalizing a push takes
 * up to 12 F for a moment, and 2 F until its update.
 *
 * A learner that is hung, and whose `incarnation` says that somebody restarts it, prints its stack to standard error
 * and exits with code 4 (struct diloco_watchdog). Otherwise the library installs no signal handler and never prints
 * (pass `log` to see what it has to say).
 *
 * Thread rule: all calls on one handle from one thread at a time. Each handle starts threads for the network, one for
 * that background work, one that detects hangs, and one at low priority that serves its state to joiners. */
#ifndef DILOCO_H
#define DILOCO_H

#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define DILOCO_API __attribute__((visibility("default")))
#define DILOCO_ERROR_TEXT_MAX 512
#define DILOCO_VERSION "0.9.0"

struct diloco; /* Opaque. */

struct diloco_error {
    int code;                         /* A DILOCO_E* value below. */
    char text[DILOCO_ERROR_TEXT_MAX]; /* What was attempted, on what, what to do. */
};

enum diloco_result {
    DILOCO_CONTINUE = 0, /* Go on training. */
    /* The job has finished: leave the loop. The tensors hold its final parameters, to the bit as they were last
     * broadcast (sync.broadcastCompression: none makes that the exported ones): what was trained since is undone. */
    DILOCO_DONE = 1,
    DILOCO_STOPPED = 2, /* Someone asked the job to stop: as DILOCO_DONE. Or this learner: tensors stay as they are. */
    /* The job ended while this learner was away, or before it came, and the final parameters could not be had any more:
     * the tensors hold the last ones that it got. diloco-export writes the final ones from the syncers' state. */
    DILOCO_MISSED = 3,
    DILOCO_EINVAL = -1, /* Bad argument, or called in the wrong order. */
    DILOCO_ENOMEM = -2,
    DILOCO_EREFUSED = -3, /* The syncer refused this learner (other job, other tensors, wrong token): do not retry. */
    DILOCO_ETIMEOUT = -4, /* join_timeout passed without a first state. */
    DILOCO_EABSENT = -6,  /* No syncer has ever answered: the job is over, or has not begun. */
    DILOCO_EFAILED = -5,  /* The job has failed; the text says why. */
    DILOCO_ECOPY = -7,    /* A function of the caller's (diloco_use_memory, diloco_begin_with) failed: begin anew. */
};

enum diloco_tensor_role {
    DILOCO_WEIGHT = 0,
    DILOCO_EMBEDDING = 1,
    DILOCO_BUFFER = 2,   /* A statistic that no optimizer updates: averaged, without the outer optimizer. */
    DILOCO_DISCRETE = 3, /* A buffer of counters, indices or flags: a merge takes one learner's values. */
};
enum diloco_role { DILOCO_LEARNER = 0, DILOCO_EVALUATOR = 1 }; /* An evaluator only receives. */

struct diloco_options {
    uint32_t struct_size;  /* sizeof(struct diloco_options): lets the struct grow without breaking callers. */
    const char *job;       /* Job name. */
    const char *endpoints; /* ws://host:port or wss://host:port of shard 0, 1, ..., separated by commas. */
    /* What this learner proves itself with: a token of its own (`diloco token`), which says its id, or the job's
     * secret. With wss:// it also tells the job's syncers from others. NULL: none. */
    const char *token;
    const char *ca_file; /* For syncers with a certificate from outside: PEM file of authorities; NULL: the system's. */
    const char *cert_file, *key_file; /* Client certificate; NULL: none. */
    int32_t learner;                  /* Wanted learner id; -1: any free one. */
    const char *uid; /* Name of this process, no other's: a pod's UID, say. NULL: one is made of host and process id. */
    enum diloco_role role;
    double
        /* 0: the job's sync.joinTimeoutSeconds. Where no syncer answers at all diloco_join ends after 120 s, unless
         * `incarnation` says that somebody starts and ends this process. */
        join_timeout_seconds;
    const char *trainer; /* What computes, e.g. "mine 1.2 torch 2.1 cuda": in the tape, for replay. NULL: not said. */
    void (*log)(void *context, int level, const char *line); /* level 0 debug .. 3 error; from the library's threads. */
    void *log_context;
    /* Where this learner lets joiners fetch its state (parameters, and what diloco_register_state declared):
     * "address:port", "*:port"; NULL: the address by which it reaches the syncer, on a free port; "off": nowhere. It
     * serves only with a token, and over TLS when the endpoints are wss://.
     * `serve_address`: the host, or host:port, that others are told; NULL: where it listens. */
    const char *serve_listen, *serve_address;
    /* Which start of this learner it is, counted by whoever starts its processes: a later one takes the place of an
     * earlier one at once. Without a count a newcomer waits until nothing is heard of the other, and is refused when
     * that one is well. 0: the environment's DILOCO_INCARNATION, which the operator sets, or none. */
    uint64_t incarnation;
    uint32_t info_size; /* sizeof(struct diloco_info): lets that struct grow, too. 0: as it was in version 0.1.0. */
    uint32_t reserved;  /* 0 */
    /* Stands in for the job's sync.joinTimeoutSeconds until a syncer has told it. 0: 1800. */
    double assumed_join_timeout_seconds;
};

struct diloco_info {        /* After a step or a join. */
    uint32_t learner;       /* This learner's id. */
    uint64_t step;          /* t_m: inner steps of this incarnation. */
    uint64_t ensemble_step; /* The furthest learner's, as last heard. */
    uint64_t tokens_all;    /* The job's count, as last heard. It falls when work is lost. */
    uint64_t token_budget;
    uint32_t learners; /* Wanted number of learners. */
    uint32_t connected_shards, shards;
    uint32_t updates_applied; /* In this call. */
    uint64_t updates_total, pushes_total;
    uint64_t last_round; /* Highest round among applied updates. */
    uint64_t bytes_sent, bytes_received;
    double waited_seconds;   /* In this call: only synchronous forms and interval warm-up ever wait. */
    int32_t recovered_from;  /* Learner whose registered state was taken over in diloco_join; -1: nobody's. */
    uint64_t recovered_step; /* That learner's inner step. */
    /* Tokens of one step of all learners, as the job began: the same for each of them, so that schedules which count in
     * tokens_all / step_tokens give all the same rate. */
    uint64_t step_tokens;
    /* Pushes in a row that the syncer refused for what was in them: longer than any of the others', against them, or
     * not finite. After some 16, what this learner has is of no use: begin anew, by diloco_close and a new handle. */
    uint32_t refused;
    uint32_t settings_changes; /* Grows when the job's owner has changed its settings: call diloco_setting again. */
    /* Tells this run from others of the same job name, and changes with a restore from a bucket. 0: unknown. */
    uint64_t run;
    /* Always 1. */
    double step_scale;
    /* 1 on one learner at a time, for logging and saving: the one that has been connected for longest. Its successor
     * learns of it with the next heartbeat. With a syncer too old to choose, it is learner 0. */
    uint32_t is_main, reserved;
    /* The steps that the job has merged, as the mean over the learners that trained at the time. Unlike any learner's
     * own count, it goes on steadily when learners come and go. 0 with an older syncer, as is the next field. */
    uint64_t job_steps;
    uint32_t learners_training; /* Those that train now, at all sites, as last heard. */
    uint32_t reserved_too;
    /* The mean of the learners' last losses, and the evaluator's last result, as of the last heartbeat. NaN: there is
     * none yet, or the syncer is too old to tell. */
    float loss, validation_loss;
};

DILOCO_API int diloco_open(const struct diloco_options *options, struct diloco **out, struct diloco_error *error);

struct diloco_piece {      /* A run of elements of one registered tensor, row-major. */
    uint32_t tensor;       /* Its number in the order of registration. */
    uint32_t reserved;     /* 0 */
    uint64_t first, count; /* Elements first .. first + count - 1 of the whole tensor. */
    float *values;         /* `count` float32 in staging memory, aligned to 64 bytes. */
};

/* What `read` and `write` return; negative: failed. */
enum diloco_copy {
    DILOCO_COPIED = 0,  /* All values are in place. */
    DILOCO_COPYING = 1, /* Copies have begun, and are complete when `finish` returns. Only with a `finish`. */
};

/* How libdiloco gets at parameters that are not in host memory as whole tensors.
 *
 * `read` copies elements of the tensors into `values`, `write` copies `values` into the tensors. One call is one
 * fragment, and a fragment always has the same pieces, but for `values`: plan its copies once. Most steps call neither.
 *
 * With DILOCO_COPYING the trainer computes while values travel. `finish` completes all copies that are under way. It is
 * called at the latest in the next diloco_step, diloco_poll or diloco_leave; earlier only where the memory or the
 * values are needed at once. Values that `read` copies are those of the moment when it was called: an optimiser that
 * changes tensors in place has to wait for the copy, or the copy is made of a copy on the device. `values` that `write`
 * copies stay untouched until `finish`; what computes with the tensors meanwhile has to wait for the copy, as a stream
 * does, or is lost.
 *
 * All are called on the caller's thread, inside diloco_join, diloco_step, diloco_poll, diloco_leave and
 * diloco_close. They must not call the library. A negative result makes that call return DILOCO_ECOPY, with an
 * error that names the fragment.
 *
 * Staging memory is two arrays of float32, each as long as the largest fragment. They are taken when first used, and
 * stay where they are until diloco_close. `allocate` may provide them, e.g. as pinned memory, aligned to 64 bytes. */
struct diloco_memory {
    uint32_t struct_size, reserved; /* sizeof(struct diloco_memory); 0 */
    void *context;
    int (*read)(void *context, uint32_t fragment, const struct diloco_piece *pieces, uint32_t count);
    int (*write)(void *context, uint32_t fragment, const struct diloco_piece *pieces, uint32_t count);
    int (*finish)(void *context);                     /* 0 or negative. NULL: nothing answers DILOCO_COPYING. */
    void *(*allocate)(void *context, uint64_t bytes); /* NULL, both: ordinary memory of the library's. */
    void (*release)(void *context, void *memory);
    /* NULL, both, or for state that diloco_register_state got without `data`. `state`: its number in the order of
     * registration. `read_state` copies it, as it is now, to `bytes`, for a joiner that takes it over; `write_state` is
     * the joiner's side, part by part, inside diloco_join. With `bytes` NULL the state is nobody's: begin with a fresh
     * one. Both are complete when they return 0; negative: failed. */
    int (*read_state)(void *context, uint32_t state, void *bytes);
    int (*write_state)(void *context, uint32_t state, const void *bytes);
};

/* Says, before the first diloco_register, that tensors are read and written by the functions of `memory` (copied). */
DILOCO_API int diloco_use_memory(struct diloco *d, const struct diloco_memory *memory, struct diloco_error *error);

/* The formats of encoded values, in independent blocks of DILOCO_BLOCK elements. common/tensor/codec.h defines them. */
enum diloco_codec { DILOCO_FLOAT32 = 0, DILOCO_BF16 = 1, DILOCO_INT8 = 2, DILOCO_INT4 = 3, DILOCO_INT2 = 4 };
#define DILOCO_BLOCK 256

/* Encodes blocks in host memory, to 1024, 512, 260, 132 or 68 bytes each. Needs no handle; any thread. */
DILOCO_API int diloco_encode(enum diloco_codec codec, const float *values, uint64_t blocks, void *bytes,
                             struct diloco_error *error);
/* The reverse of diloco_encode. */
DILOCO_API int diloco_decode(enum diloco_codec codec, const void *bytes, uint64_t blocks, float *values,
                             struct diloco_error *error);

/* What a trainer with diloco_use_shards does with a fragment. `base` is its float32 copy of the last update. */
enum diloco_task_kind {
    DILOCO_TASK_PUSH = 0,  /* bytes = push = encode(base - parameters), of the parameters as they are in `begin`. */
    DILOCO_TASK_STAGE = 1, /* anchor = base, then base = decode(bytes). The parameters do not change. */
    DILOCO_TASK_APPLY = 2, /* parameters = base, unless the flags say more. It has the flags of the STAGE before it. */
    DILOCO_TASK_READ = 3,  /* bytes = encode(base); of the parameters before the first STAGE. */
    DILOCO_TASK_RESTORE = 4, /* parameters = base */
};

enum diloco_task_flag {
    DILOCO_TASK_OVERLAPS = 1,   /* PUSH, STAGE: `begin` may return DILOCO_COPYING. */
    DILOCO_TASK_DIFFERENCE = 2, /* base += decode(bytes) */
    DILOCO_TASK_MERGED = 4,     /* anchor = base - decode(push) */
    /* parameters += base - anchor. A DILOCO_DISCRETE tensor takes `base`. A DILOCO_BUFFER takes base + (parameters -
     * anchor), clamped between parameters and base, or `base` where that sum is not finite. */
    DILOCO_TASK_REBASE = 8,
    /* parameters = alpha * parameters + (1 - alpha) * (base, plus parameters - anchor if DILOCO_TASK_MERGED) */
    DILOCO_TASK_MIX = 16,
    DILOCO_TASK_FAITHFUL = 32, /* PUSH: `side` asks for diloco_orthogonalize_faithfully. */
};

struct diloco_task {
    uint32_t kind, flags; /* enum diloco_task_kind; a set of enum diloco_task_flag */
    uint32_t fragment;
    uint32_t codec; /* The enum diloco_codec of `bytes`. */
    float alpha;
    uint32_t piece_count;
    const struct diloco_piece *pieces; /* Without `values`; valid during `begin`. */
    /* The encoded fragment, valid until the task is complete: the pieces in order, each padded with zeros to whole
     * blocks. NULL for APPLY and RESTORE. */
    void *bytes;
    uint64_t size;
    /* PUSH, with DILOCO_ORTHOGONALIZES. If it is not 0, the matrices of base - parameters are orthogonalized before
     * they are encoded (diloco_orthogonalize). In these tensors, DILOCO_TASK_MERGED then subtracts the difference as it
     * was before that, in place of decode(push). */
    uint32_t side;
};

/* Orthogonalizes `count` row-major matrices in host memory in place, and keeps their L2 norms. Several are the experts
 * of one layer. `side` is a task's. A matrix is a DILOCO_WEIGHT with several rows and columns, or the block of it that
 * a process holds; a convolution counts as [outputs, the rest]. Needs no handle; any thread. */
DILOCO_API int diloco_orthogonalize(float *values, uint64_t count, uint64_t rows, uint64_t columns, uint32_t side,
                                    struct diloco_error *error);

/* The same for an outer gradient whose base copy is `base`, in the same shape. The part that shrinks the base, which is
 * what weight decay does, stays as it is, so that the syncer can apply it once. */
DILOCO_API int diloco_orthogonalize_faithfully(float *values, const float *base, uint64_t count, uint64_t rows,
                                               uint64_t columns, uint32_t side, struct diloco_error *error);

enum diloco_shards_ability {
    DILOCO_ORTHOGONALIZES = 1, /* `begin` follows a task's `side`. Without it, this learner's pushes get no momentum. */
    /* The buffers of a fragment come in tasks of their own, with a `fragment` above the job's. Without it, a fragment
     * with any buffer is pushed in 8 bits and updated in float32. */
    DILOCO_SEPARATES_BUFFERS = 2,
};

/* For a model that is too large for one process. The trainer keeps the base copy and does the arithmetic wherever its
 * parameters are, and libdiloco holds only the encoded fragments in flight.
 *
 * `begin` is called like the functions of struct diloco_memory, and returns enum diloco_copy. After DILOCO_COPYING, a
 * thread of the library calls `wait`, in the order of the tasks. It returns 0 once the task is complete on all
 * processes. A fragment has one task at a time. A negative result of either function leads to DILOCO_ECOPY. */
struct diloco_shards {
    uint32_t struct_size, reserved; /* sizeof(struct diloco_shards); 0 */
    void *context;
    int (*begin)(void *context, const struct diloco_task *task);
    int (*wait)(void *context, uint32_t fragment);
    uint64_t abilities; /* A set of enum diloco_shards_ability. */
};

/* Says, before the first diloco_register, that the functions of `shards` (copied) handle the tensors, which are
 * registered without `data`. diloco_use_memory may follow for the optimizer state, without `read` and `write`. */
DILOCO_API int diloco_use_shards(struct diloco *d, const struct diloco_shards *shards, struct diloco_error *error);

/* Declares one float32, contiguous, row-major tensor of at most 4 dimensions. `data` stays the caller's and
 * must stay valid until diloco_close; after diloco_use_memory it is NULL, and `shape` that of the whole tensor, whoever
 * holds its parts. `layer`: depth, 0 when unknown. Every learner registers the same tensors in the same order. */
DILOCO_API int diloco_register(struct diloco *d, const char *name, float *data, int rank, const uint64_t *shape,
                               enum diloco_tensor_role role, uint32_t layer, struct diloco_error *error);

/* Says, before diloco_join, that a registered weight fuses the matrices of so many experts along its first dimension.
 * Each is then orthogonalized by itself. Optional; experts with tensors of their own need no declaration. */
DILOCO_API int diloco_declare_experts(struct diloco *d, const char *name, uint32_t experts, struct diloco_error *error);

/* Says, before diloco_join, how an export turns the registered tensors into the trainer's model: tied names, dtypes,
 * configuration files. common/tensor/description.h has the format. At most 16 MiB, which are sent with every connection
 * attempt. `bytes` must stay valid until diloco_join returns. Optional. */
DILOCO_API int diloco_describe_model(struct diloco *d, const void *bytes, uint64_t size, struct diloco_error *error);

/* Says, before diloco_join, that this trainer takes its data by leases of the job's ledger, `sequences` in a step.
 * Optional: without it nothing is known of what a learner trains on. */
DILOCO_API int diloco_lease_data(struct diloco *d, uint32_t sequences, struct diloco_error *error);

/* After diloco_lease_data, and best before diloco_join: asks the job to complete every pass over the data that its
 * budget pays for. `pass` is the number of positions in one pass; give 0 if that is unknown, and call again once it is
 * known. Leases then shrink toward the end of a pass, diloco_data waits up to 5 s for one while the syncer is
 * connected, and diloco_step may pause while other learners finish the last pass. Optional. */
DILOCO_API int diloco_pace_data(struct diloco *d, uint64_t pass, struct diloco_error *error);

/* Says, before diloco_join, what the data are that this trainer takes positions of: words of the form key=value,
 * the same for every learner of the job, at most 191 characters, such as "files=12 content=5f1c9a sequence=1024
 * seed=1". The first learner's words are kept with the job; one that comes with others later is refused, and told
 * which differ. Optional. */
DILOCO_API int diloco_describe_data(struct diloco *d, const char *words, struct diloco_error *error);

/* After diloco_join, for a trainer that takes its data by leases: what was trained on before the job's data
 * were changed on purpose, as text; empty when they never were. Per change the words of the learners of then,
 * with `taken=N` (positions that were handed out) and `left=FIRST+COUNT,..` (which of them count for nothing),
 * ended by a semicolon. */
DILOCO_API int diloco_data_before(struct diloco *d, char *out, uint32_t size, struct diloco_error *error);

#define DILOCO_SETTINGS_MAX 8192

/* After diloco_join: the current value of a number, boolean or enum under `training` or `sync` in the job's manifest,
 * such as "0.0001" for "training.innerOptimizer.learningRate". Prefer it to the file DILOCO_JOB_FILE, which may be from
 * before an edit. A `path` of NULL gives all of them as PATH=VALUE, separated by spaces, in at most DILOCO_SETTINGS_MAX
 * bytes. `out` is empty if there is no such setting, or the syncer is too old to tell. */
DILOCO_API int diloco_setting(struct diloco *d, const char *path, char *out, uint32_t size, struct diloco_error *error);

/* Declares optimiser state that a learner which joins later should take over, such as AdamW's moments and its step
 * count: any bytes. Optional, before diloco_join; every learner declares the same parts in the same order. `data` stays
 * the caller's until diloco_close; it is read inside diloco_step only, and written inside diloco_join and _seek_state
 * only, when a peer's is taken over (info.recovered_from >= 0). When that fails on the way it is filled with zeros.
 * `data` is NULL for state that read_state and write_state of diloco_use_memory copy. A last part whose name begins
 * with "optional/" is left untouched when the peer has all parts but that one. */
DILOCO_API int diloco_register_state(struct diloco *d, const char *name, void *data, uint64_t bytes,
                                     struct diloco_error *error);

struct diloco_state_range { /* Bytes offset .. offset + size - 1 of one registered part of the state. */
    uint32_t state;         /* Its number in the order of registration. */
    uint32_t reserved;      /* 0 */
    uint64_t offset, size;  /* `offset` is a multiple of 4096. An optional last part is never divided. */
    void *bytes;            /* Aligned to 64 bytes. */
};

/* Hands the registered state to joiners in windows, so that neither side holds a copy of all of it. Each window is read
 * at another step. Parts that must be of the same step, such as the moments of one parameter, form a group: a window
 * has all of a group, or the same share of each of its parts. With a peer that does not stream, the state is copied
 * whole, as diloco_register_state describes.
 *
 * The functions return 0, or a negative number, which ends the transfer. They must not call the library. */
struct diloco_state_stream {
    uint32_t struct_size, reserved; /* sizeof(struct diloco_state_stream); 0 */
    void *context;
    const uint32_t *groups; /* A number for each registered part. Neighbors with equal numbers are a group. */
    uint64_t window_bytes;  /* The same on all learners. 0: a 32nd of the state, between 32 MiB and 4 GiB. */
    /* Copies the ranges, as they are now, to their `bytes`. Called inside diloco_step, _leave and _close. */
    int (*read)(void *context, const struct diloco_state_range *ranges, uint32_t count);
    /* NULL, or `read` may leave its copy under way, and this waits for it. Called on any thread, while training goes
     * on. */
    int (*finish)(void *context);
    /* Copies the ranges from their `bytes` into the state. Called inside diloco_join and _seek_state. */
    int (*write)(void *context, const struct diloco_state_range *ranges, uint32_t count);
    /* The first so many parts soon recover from a fresh start, as AdamW's moments do. A joiner leaves all of them
     * untouched if they would hold it up for more than three of the peer's steps, unless DILOCO_WAIT_FOR_STATE is 1.
     * It still takes the other parts, of which there must be one, and info.recovered_from names the peer. */
    uint64_t expendable_parts;
};

/* Optional, between the last diloco_register_state and diloco_join. `stream` and its groups are copied. */
DILOCO_API int diloco_stream_state(struct diloco *d, const struct diloco_state_stream *stream,
                                   struct diloco_error *error);

/* Says, before diloco_join, how the tensors get their first values, e.g. from a file. `fill` is called inside
 * diloco_join and only if the ensemble begins with this learner's contents: joiners then need no file. It returns 0, or
 * a negative number, which makes diloco_join return DILOCO_ECOPY. It must not call the library. Optional. */
DILOCO_API int diloco_begin_with(struct diloco *d, int (*fill)(void *context), void *context,
                                 struct diloco_error *error);

/* Connects to every shard and waits for the ensemble's current parameters, which replace the tensors' contents. The
 * very first learner's own contents become the ensemble's first state. */
DILOCO_API int diloco_join(struct diloco *d, struct diloco_info *info, struct diloco_error *error);

/* Essential state is all registered state that does not recover from a fresh start, such as a schedule or a moving
 * average. The job does not stop its last holder on purpose until a successor has confirmed it. */
enum diloco_holding {
    DILOCO_STATE_UNTOLD = 0,  /* The trainer has no essential state. */
    DILOCO_STATE_LOADING = 1, /* It is still joining, and misses nothing essential. Joiners are not sent to it. */
    DILOCO_STATE_SEEKING = 2, /* The same, but it misses essential state. */
    DILOCO_STATE_LACKING = 3, /* It trains without essential state that another learner has. */
    DILOCO_STATE_HELD = 4,    /* It has the job's essential state, or there is none to be had. */
};
enum diloco_origin {
    DILOCO_NOTHING = 0, /* There was nothing to take over. */
    DILOCO_FROM_PEER = 1,
    DILOCO_FROM_STORE = 2,
    DILOCO_FRESH = 3,
    DILOCO_SKIPPED = 4, /* The moments are fresh, because they are expendable parts that were too large. */
};

/* Tells the job what this learner holds, and where its optimizer moments and its essential state came from. Call it
 * before diloco_join, and whenever that changes. `error->text` gets a sentence about the origins for the trainer's log,
 * which may be empty. Optional: without it the library reports whether a peer's state was copied. */
DILOCO_API int diloco_confirm_state(struct diloco *d, enum diloco_holding holding, enum diloco_origin moments,
                                    enum diloco_origin essential, struct diloco_error *error);

enum diloco_search {
    DILOCO_STATE_FOUND = 0,     /* A peer's state was taken over: see info.recovered_from. */
    DILOCO_STATE_AWAITED = 1,   /* Its holder is paused, away or storing it. Look for a stored copy, and call again. */
    DILOCO_STATE_NOWHERE = 2,   /* No learner has state that fits, or there is no reason to wait for it. */
    DILOCO_STATE_ELSEWHERE = 3, /* Its holders cannot be reached, the join timeout has passed, or the job ends. */
};

/* Between diloco_join and the first diloco_step: asks for peers again, and copies the registered state as the join
 * does. It asks only if the learner is DILOCO_STATE_SEEKING, or DILOCO_WAIT_FOR_STATE is 1. Returns enum diloco_search,
 * or an error. Optional. */
DILOCO_API int diloco_seek_state(struct diloco *d, struct diloco_info *info, struct diloco_error *error);

struct
    diloco_range { /* Positions first .. first + count - 1 of the job's data, to be trained on by this learner alone. */
    uint64_t lease; /* 0: not leased; trained on all the same, and does not count as covered. */
    uint64_t first, count;
};

/* What to train on in the coming step: at most `count` positions, fewer where a lease ends (ask again for the rest).
 * The data of a job is one stream of positions 0, 1, 2, ...; all its learners have to take the same position for the
 * same sequence, e.g. of N sequences number g mod N of a shuffle of epoch g / N. What was taken since the last
 * diloco_step counts as trained on with the next one, whatever the step made of it; who takes it ahead of that step
 * says so by diloco_trained. Waits only after diloco_pace_data. */
DILOCO_API int diloco_data(struct diloco *d, uint64_t count, struct diloco_range *range, struct diloco_error *error);

/* For loaders that take positions ahead of the step that trains on them. Call it before diloco_step: the step has
 * trained on the next `sequences` of those taken, in the order in which they were taken. From the first call on,
 * positions count only when they are named so; what a killed learner had taken ahead is handed out again.
 * DILOCO_EINVAL: so many were not taken. */
DILOCO_API int diloco_trained(struct diloco *d, uint64_t sequences, struct diloco_error *error);

#define DILOCO_BOOKMARK_MAX (768u << 10)

/* Stores with the job what one of the trainer's readers needs to open its data at a leased `position`, so that another
 * learner can continue there. `key` names the reader, alike on all learners, and is below 2^62. `state` is 1 to
 * DILOCO_BOOKMARK_MAX printable ASCII characters. It is copied, and durable no later than the next push of this learner
 * that shard 0 merges. An older syncer stores nothing. */
DILOCO_API int diloco_keep_bookmark(struct diloco *d, uint64_t key, uint64_t position, const char *state,
                                    struct diloco_error *error);

/* Fetches the state of `key` that is nearest at or before a leased `position`. `out` is empty if the job has none.
 * DILOCO_ETIMEOUT: the syncer did not answer within 30 s; the handle stays usable. */
DILOCO_API int diloco_find_bookmark(struct diloco *d, uint64_t key, uint64_t position, char *out, uint32_t size,
                                    struct diloco_error *error);

/* Which of `items` things lie at positions first .. first + count - 1 of a job's data, as the built-in trainer orders
 * them: each pass over all of them is a shuffle of its own, and depends on `seed` and `items` alone. Fills `out`
 * [count] with numbers below `items`. Needs no handle; any thread. */
DILOCO_API int diloco_shuffled(uint64_t seed, uint64_t items, uint64_t first, uint64_t count, uint64_t *out,
                               struct diloco_error *error);

/* Call at every inner-step boundary, after the optimiser's update. `tokens`: trained in this step. `loss`: its loss,
 * NaN when unknown. Applies updates that have arrived, answers pulls with a snapshot. Returns enum diloco_result, or
 * DILOCO_EINVAL once `tokens` is plainly a running total. */
DILOCO_API int diloco_step(struct diloco *d, uint64_t tokens, float loss, struct diloco_info *info,
                           struct diloco_error *error);

/* Fills `info` with what is known now, and changes nothing. */
DILOCO_API int diloco_look(struct diloco *d, struct diloco_info *info, struct diloco_error *error);

/* Call often in place of diloco_step while a learner waits for the others without training. Serves the state to
 * joiners. After diloco_pace_data, other learners get the positions that no step has trained on. */
DILOCO_API int diloco_rest(struct diloco *d, struct diloco_error *error);

/* Returns 1 if a diloco_step that is called now would wait for a merge or for the step's parameters, and otherwise 0. A
 * trainer whose device runs behind the host lets it catch up first, so that its work counts as part of the step. */
DILOCO_API int diloco_will_wait(struct diloco *d, struct diloco_error *error);

/* Has no effect, since info.step_scale is always 1. */
DILOCO_API int diloco_scale_steps(struct diloco *d, double scale, struct diloco_error *error);

/* After DILOCO_DONE or DILOCO_STOPPED: writes the job's final parameters into the tensors again. */
DILOCO_API int diloco_restore(struct diloco *d, struct diloco_error *error);

/* Notes in the event tape what else the parameters depend on from now on and asynchrony has decided (a learning rate
 * that follows the ensemble, say), so that the run can be replayed. `kind`: 1 to 15 characters, an ensemble-wide word
 * of the trainer's own; `text` may be NULL, at most 127 characters count. Learners only, after diloco_join. */
DILOCO_API int diloco_note(struct diloco *d, const char *kind, uint64_t a, uint64_t b, uint64_t c, const char *text,
                           struct diloco_error *error);

/* Sends a warning to the job's owner, who sees it in the terminal, the status and the dashboard. At most 639 bytes of
 * UTF-8 count. Texts that differ only in their digits are shown once. From any thread, after diloco_join. */
DILOCO_API int diloco_warn(struct diloco *d, const char *text, struct diloco_error *error);

/* Evaluators: applies what has arrived; waits at most `timeout_seconds` for something new. */
DILOCO_API int diloco_poll(struct diloco *d, double timeout_seconds, struct diloco_info *info,
                           struct diloco_error *error);
/* Evaluators: reports the validation loss of the parameters as they are now. */
DILOCO_API int diloco_report(struct diloco *d, double loss, uint32_t sequences, struct diloco_error *error);

#define DILOCO_REFUSAL_MAX 320

/* After DILOCO_EREFUSED: the syncer's answer as KEY=VALUE words, for programs; empty if no syncer has answered. `code`
 * is the protocol's. If the learner differs from the job, `reason` is "tensors", "frozen" or "data", and "data" is
 * followed by the job's value of each word of diloco_describe_data that differs:
 * "code=9 reason=data items=60 seed=none". Older syncers give only the code. */
DILOCO_API int diloco_refusal(struct diloco *d, char *out, uint32_t size, struct diloco_error *error);

/* 1 once every syncer has announced the end of the job, or this learner's: the next diloco_step or diloco_poll says
 * which. For long computations whose result nobody wants any more then. Cheap; from any thread, after diloco_join. */
DILOCO_API int diloco_is_ending(struct diloco *d);

/* A learner is hung when it takes no step, computes nothing and does no I/O for DILOCO_HANG_SECONDS (default 90; 0: no
 * limit), and for four times as long as it ever did before. */
struct diloco_watchdog {
    uint32_t struct_size; /* sizeof(struct diloco_watchdog) */
    int32_t stack_signal; /* A signal whose handler prints the stacks, on any thread. 0: print the native one. */
    double min_seconds;   /* No exit before this, such as the time for which this process may wait for other ranks. */
};
/* Optional, before diloco_join. */
DILOCO_API int diloco_configure_watchdog(struct diloco *d, const struct diloco_watchdog *watchdog,
                                         struct diloco_error *error);

/* Declares that the next diloco_step may come up to `seconds` later than usual, without this being a hang. 0 ends the
 * pause. For learners, after diloco_join. */
DILOCO_API int diloco_pause(struct diloco *d, double seconds, struct diloco_error *error);

/* Says whether the trainer is blocked on its accelerator, whose driver spins: CPU time is then no sign of progress.
 * Optional; from any thread. Returns 0. */
DILOCO_API int diloco_waits_for_device(struct diloco *d, int waits);

/* Leaves the job within `timeout_seconds`. Call it after a diloco_step. With `preempted`, every fragment's unmerged
 * work is pushed first, which reads and writes the tensors as diloco_step does. Otherwise, in the basic exchange and
 * with an older syncer, only what a pull has asked for is sent. DILOCO_ETIMEOUT: some of it was not. Optional. */
DILOCO_API int diloco_leave(struct diloco *d, int preempted, double timeout_seconds, const char *why,
                            struct diloco_error *error);

/* The bytes of host memory that this process may still take, within the limits of its cgroup. Needs no handle. */
DILOCO_API int diloco_available_memory(uint64_t *bytes, struct diloco_error *error);

/* Stops the thread and frees everything. NULL is fine. */
DILOCO_API void diloco_close(struct diloco *d);

#ifdef __cplusplus
}
#endif
#endif
