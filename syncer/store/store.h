/* sy_store: durable versions of one shard's fragments, and the record of how each of them came about.
 *
 * The state folder (`dir`) holds one file per committed version, with a fragment's parameters and the optimiser's
 * state, and the SQLite database tape.db (WAL, synchronous=FULL), which names these files.
 *
 * A crash may come at any moment, and must never leave half a version. So a commit first writes new files and syncs
 * them and the folder, and then commits one transaction that names them. What the database names is complete. What it
 * does not name never happened, and is removed at the next opening. A file is written again, under the same name, only
 * once a durable transaction has given it up. Several fragments can be committed at once, all or none, since syncing is
 * most of the cost. Each fragment keeps its last SY_STORE_KEEP whole files and all deltas since the older one, and
 * what checkpoints need (chain.h).
 *
 * A paused syncer must not commit over its successor. So each opening durably raises a number, the epoch, and each
 * commit checks that it is still the newest (if not: DL_ECONFLICT, the process must end).
 *
 * Tables of tape.db. common/tape_schema.c defines and migrates them. Hashes and nonces are texts of 16 hex digits,
 * 64-bit counters are SQLite integers.
 *
 *   layout.c        layout, earlier_layouts     how the model is cut into fragments, and its description
 *   db.c            meta                   the job and the shard
 *                   epochs                 each opening of the folder
 *                   commits, participants  each version, and whose pushes were merged into it
 *                   guard                  what merged pushes were like, to judge the next ones
 *                   events                 joins, leaves and the like
 *   learner_tape.c  specs                  the job as JSON; one row per change
 *                   incarnations, entries  learner processes, and what their parameters depend on (docs/tape.md)
 *   ledger.c        leases                 each range of the data that was leased, until it retires
 *                   returned               ranges that were given back uncounted, and wait for another learner
 *                   data, dropped          which data the positions belong to; ranges left over when they were changed
 *                   coverage               a view: where each position is
 *                   coverage_faults        a view: positions that are nowhere or in two places; it must be empty
 *   totals.c        totals, counters, evaluations, members      the job's counters, and the learner processes in them
 *   checkpoint.c    checkpoints, checkpoint_fragments           checkpoints, and the versions that they pin
 *                   checkpoint_losses                           their validation losses, as far as they are known
 *                   checkpoint_learners, checkpoint_channels    where learners were, and pushes that were on their way
 *                   good_checkpoints, rollbacks                 verdicts (good.h), and what rollbacks have undone
 *   retire.c        retired, checkpoint_unseen                  what is left of old leases
 *   bookmarks.c     bookmarks, held_bookmarks                   states of data iterators, and what keeps old ones
 *   prune.c         pruned, pruned_leases  sums of the participants that have left the window
 *
 * Old members are pruned, and a checkpoint's rows go with it.
 *
 * A version's file has three parts: header, parameters, state. Each is padded with zeros to whole blocks of
 * SY_STORE_BLOCK_BYTES, so that it can go to the disk directly, past the page cache. The header is written last, since
 * a file may be begun while its content is still being computed (sy_store_begin). It has 128 bytes, little-endian:
 * magic "DLCSTATE", format u32, fragment u32, version u64, round u64, epoch u64, bytes of parameters u64, bytes of
 * state u64, dl_content_hash of parameters u64 and of state u64, zeros, XXH3 of all header bytes before it u64.
 *
 * A delta's file has format 5: that header and the encoded delta, without padding. The delta takes the place of the
 * state, the parameters have 0 bytes but their hash, and after the hashes come codec u32, the number of parts u32 and
 * their XXH3 u64. The parts follow the delta, each as blocks u64 and the three float32 of sy_stream_step. Only the
 * momentum needs them, so exports leave them out. Format 4 has one step for all blocks, right after the codec.
 * Format 6 is for deltas with a tail (common/tensor/packing.h), whose blocks u64 follow the parts' XXH3.
 *
 * Any thread may call these functions; calls are serialised inside. Does I/O. */
#ifndef SY_STORE_STORE_H
#define SY_STORE_STORE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#include "common/err.h"
#include "common/tensor/layout.h"
#include "common/wire/wire.h"
#include "syncer/core/data/ledger.h"
#include "syncer/core/data/revisions.h"
#include "syncer/core/loss/divergence.h"
#include "syncer/core/members/abandoned.h"
#include "syncer/core/rounds/momentum.h"
#include "syncer/merge/stream.h"
#include "syncer/store/good.h"

#define SY_STORE_BLOCK_BYTES 4096
#define SY_STORE_COMMITS_MAX 64 /* Fragments in one commit. */
#define SY_STORE_KEEP 2         /* Whole files of a fragment that are kept, with the deltas since. */
#define SY_STORE_WINDOW_BYTES (64u << 20)
#define SY_STORE_LEAVES 5         /* Ways to leave, as in enum sy_leave. */
#define SY_STORE_FILE_MAX 96      /* Bytes of a file's name. */
#define SY_STORE_MEMBERS_MAX 4096 /* Rows in `members`; older ones are deleted. */
/* Events that can be noted between two commits; further ones are only counted. */
#define SY_STORE_EVENTS_MAX 1024
/* Learner processes that are known at once. When there are more, one that is not connected and has nothing
 * unwritten gives way. */
#define SY_STORE_INCARNATIONS_MAX 16384
#define SY_STORE_TAPE_MAX 65536 /* Entries of the event tape that can wait for a commit. */
/* Checkpoint ids must never repeat, and a lost volume may have seen restarts that nobody knows of. So its successor
 * skips this many epochs. The gap also marks the start of a new run (common/lineage.h). */
#define SY_STORE_EPOCH_GAP 100
#define SY_STORE_NO_INCARNATION UINT32_MAX
/* Admission numbers must grow over restarts without a write for each of them. So each epoch has a range of its own,
 * which begins at (epoch - 1) times this, plus 1. */
#define SY_STORE_ADMISSIONS_PER_EPOCH UINT64_C(1000000)

struct sy_store;       /* Opaque. */
struct sy_store_draft; /* Opaque: the file of a version that is not committed yet. */

/* The store's file operations, which a test can replace to make each of them fail. */
struct sy_store_ops {
    int (*open)(const char *path, int flags, mode_t mode);
    ssize_t (*write)(int fd, const void *bytes, size_t size);
    ssize_t (*pwrite)(int fd, const void *bytes, size_t size, off_t offset);
    /* Begins to write this part of a file to the disk; whether that works does not matter. */
    int (*write_back)(int fd, off_t offset, off_t size);
    ssize_t (*read)(int fd, void *bytes, size_t size);
    int (*fsync)(int fd);     /* For the folder. */
    int (*fdatasync)(int fd); /* For a version's file. */
    int (*unlink)(const char *path);
};
extern const struct sy_store_ops sy_store_ops_real;

struct sy_store_options {
    const char *dir; /* Created when it is missing; its parent must exist. */
    const char *job;
    uint32_t shard;
    /* The job as JSON, recorded on the event tape. NULL: neither it nor the next two are recorded. */
    const char *spec;
    /* Inner steps of interval warm-up. The value of the first opening stays valid for good. */
    uint32_t warmup_steps;
    /* As dl_step_tokens gives it. The value of the first opening stays valid for good. */
    uint64_t step_tokens;
    /* How large tape.db may grow before its oldest history is pruned; at most an eighth of the volume is used. 0, and
     * in a folder that was created with a schema below 7: it is never pruned. */
    uint64_t window_bytes;
    /* Only for sy_store_check_checkpoint: the folder is not migrated and no epoch begins. */
    bool is_read_only;
    const struct sy_store_ops *ops; /* NULL: the real ones. */
    const char *vfs;                /* Name of an SQLite VFS; NULL: the default one. */
};

struct sy_store_evaluation {
    bool known;
    double loss;
    uint64_t tokens, round, hash;
};

struct sy_store_totals { /* Counters of the whole job, as of one commit. */
    uint64_t next_round, rounds_merged, tokens, tokens_merged, next_admission;
    /* tokens_merged times the shard's fragments: exact, while the division loses a remainder. */
    uint64_t tokens_merged_sum;
    uint64_t tokens_surplus, tokens_trained, has_fragment_tokens; /* These four are as in sy_core_totals. */
    uint64_t fragment_tokens[DL_SPEC_FRAGMENTS_MAX];
    uint64_t step, joins, refusals;
    uint64_t warmup_steps; /* The measured length of interval warm-up; 0: sy_store_warmup_steps holds. */
    uint64_t warmup_over;  /* 1: interval warm-up has ended, by its steps or because it cost too much. */
    uint64_t learners_wanted,
        learners_written;             /* As the job was scaled; learners.replicas then: another one since wins. */
    uint64_t busy_ns, possible_ns;    /* Goodput is their ratio. */
    int64_t wall_ns;                  /* Only read: when the newest version was committed; 0: there is none. */
    uint64_t leaves[SY_STORE_LEAVES]; /* goodbye, preempted, lost, superseded, protocol */
    uint64_t verdicts[DL_VERDICT_COUNT];
    double job_steps; /* See syncer/core/rounds/steps.h. */
    uint64_t stage;   /* The enum dl_stage that was decided. */
    struct sy_divergence divergence;
    struct sy_evidence evidence;
    uint64_t last_checkpoint; /* The newest id that was used, on this volume or a lost one. */
    struct sy_store_evaluation first_evaluation, last_evaluation;
};

struct sy_store_member { /* A learner process, and how much of it is in the totals. */
    char uid[DL_WIRE_UID_MAX];
    uint64_t nonce;
    uint32_t learner;
    uint64_t born, admission, step, tokens, pushes_merged;
    bool has_left;
};

/* A learner whose push was merged into a version: who it is, where it was, what its push weighed. */
struct sy_store_participant {
    uint32_t learner;
    uint64_t admission;
    char uid[DL_WIRE_UID_MAX];
    uint64_t nonce;
    struct dl_push_facts facts;
    double weight, norm;
    double trimmed; /* Share of the push's length that was not merged. */
    bool skips_buffers;
    uint64_t sum;       /* Equal for the pushes that a site's relay has added up; 0: it came by itself. */
    const char *spread; /* That sum's (syncer/merge/sum.h), or NULL. Borrowed. */
};

struct sy_store_content { /* What a file that is begun will hold. */
    uint32_t fragment;
    uint64_t version, round;
    uint64_t parameters_bytes, state_bytes;
    enum dl_codec codec;                /* With a codec, the file holds no parameters, and a delta as its state. */
    uint64_t tail;                      /* The elements in the delta's tail. */
    const struct sy_stream_part *parts; /* The delta's steps; borrowed until the commit. */
    uint32_t part_count;
    bool hash_is_given; /* The parameters' hash is not computed from what is appended; sy_store_give_hash tells it. */
};

/* A new version of a fragment, with everything that becomes durable together with it. */
struct sy_store_commit {
    uint32_t fragment;
    uint64_t version, round;
    /* The version's file when it was written already (sy_store_begin). The commit takes it, whether it succeeds or not.
     * NULL: the commit writes the file. */
    struct sy_store_draft *draft;
    const void *parameters; /* Borrowed for the call, like `state`. Not used with a draft. */
    uint64_t parameters_bytes;
    const void *state; /* The outer optimiser's state; may be NULL with 0 bytes. */
    uint64_t state_bytes;
    const struct sy_store_participant *participants;
    uint32_t participant_count;
    struct sy_momentum momentum;
    /* What the core has learnt about pushes of this fragment, and behind it what it has learnt about learners
     * (sy_core_guard_save). NULL: what was committed before stays. */
    const uint8_t *guard;
    size_t guard_bytes, guard_learners_bytes;
    struct sy_store_totals totals;
    const struct sy_store_member *members; /* Learner processes whose counters changed since the last commit. */
    uint32_t member_count;
    /* The content is an older version's, under a new number: after damage, a rollback or a conversion. */
    bool recovered;
};

/* A version that a checkpoint keeps. */
struct sy_store_pinned {
    uint32_t fragment;
    uint64_t version;
};

struct sy_store_checkpoint { /* One checkpoint, as far as this shard's fragments go. */
    uint64_t id;
    double loss;       /* The validation loss (good.h); NaN: unknown. */
    bool is_automatic; /* The syncer made the checkpoint by itself, and will remove it (retention.h). */
    char name[SY_STORE_NAME_MAX];
    int64_t wall_ns;
    uint64_t rounds_merged, tokens;
    bool is_complete;
    uint32_t fragment_count;
    struct sy_store_pinned fragments[DL_SPEC_FRAGMENTS_MAX];
};

struct sy_store_cut_learner { /* Where a learner was when it heard of a checkpoint. */
    char uid[DL_WIRE_UID_MAX];
    uint64_t nonce;
    uint32_t learner;
    uint64_t step, tokens;
};

struct sy_store_cut_push { /* A push that was on its way when a checkpoint was made. */
    char uid[DL_WIRE_UID_MAX];
    uint64_t nonce;
    uint32_t fragment;
    uint64_t round;
    struct dl_push_facts facts;
};

struct sy_store_cut { /* What completes a checkpoint. The arrays are borrowed. */
    uint64_t id;
    uint32_t learner_count, push_count;
    const struct sy_store_cut_learner *learners;
    const struct sy_store_cut_push *pushes;
};

struct sy_store_version { /* What the database says of a fragment's newest version. */
    uint64_t version, round;
    uint64_t hash;
    uint32_t participants;
    uint64_t delta_bytes; /* sy_store_load: read on top of a whole file. */
};

struct sy_store_layout { /* How the model is cut into fragments. `tensors` is valid until the layout changes. */
    enum dl_layout_kind kind;
    uint32_t fragments;
    uint64_t hash;
    const uint8_t *tensors;
    size_t tensors_bytes;
};

/* Opens or creates the folder, and raises the epoch. DL_EINVAL: the folder belongs to another job or shard, or has
 * another schema. DL_EIO, DL_EFULL, DL_ECORRUPT (the database): the text names the path. */
DL_MUST_CHECK enum dl_rc sy_store_open(const struct sy_store_options *options, struct sy_store **out,
                                       struct dl_err *err);
/* Writes events that still wait, if that is possible. NULL is fine. */
void sy_store_close(struct sy_store *store);

uint64_t sy_store_epoch(const struct sy_store *store);
/* Inner steps of interval warm-up with which the job began. */
uint32_t sy_store_warmup_steps(const struct sy_store *store);
/* Tokens of one inner step of all learners when the job began. */
uint64_t sy_store_step_tokens(const struct sy_store *store);
/* The totals of the last commit. When there was none they are zero, except for next_admission. */
void sy_store_get_totals(const struct sy_store *store, struct sy_store_totals *totals);

/* DL_ENOTFOUND: there was no commit yet. */
DL_MUST_CHECK enum dl_rc sy_store_get_layout(const struct sy_store *store, struct sy_store_layout *out);
/* Keeps a copy of the layout. It becomes durable with the next commit; existing checkpoints keep theirs. */
DL_MUST_CHECK enum dl_rc sy_store_set_layout(struct sy_store *store, const struct sy_store_layout *layout,
                                             struct dl_err *err);

/* Reads what the core had learnt about pushes of a fragment, or about learners (`fragment` UINT32_MAX). `*size` is the
 * room at `out`, and then the number of bytes read. DL_ENOTFOUND: there is nothing. */
DL_MUST_CHECK enum dl_rc sy_store_get_guard(struct sy_store *store, uint32_t fragment, uint8_t *out, size_t *size,
                                            struct dl_err *err);

/* Returns the newest committed version of a fragment. DL_ENOTFOUND: there is none. */
DL_MUST_CHECK enum dl_rc sy_store_newest(struct sy_store *store, uint32_t fragment, struct sy_store_version *out,
                                         struct dl_err *err);
/* Reads a fragment's newest version into the caller's arrays, whose sizes must be those that were committed.
 *
 * When the newest version is damaged, the last intact one is read and committed again under the newest number + 1, so
 * that one number never has two contents. `*out` is the version that was read, and `damage` (DL_ERR_TEXT_MAX bytes,
 * otherwise empty) says which file is damaged, and how.
 *
 * DL_ENOTFOUND: no version was ever committed. DL_ECORRUPT: all kept files are damaged; the text names them. DL_EINVAL:
 * the sizes differ, because the job has another outer optimiser now. */
DL_MUST_CHECK enum dl_rc sy_store_load(struct sy_store *store, uint32_t fragment, void *parameters,
                                       uint64_t parameters_bytes, void *state, uint64_t state_bytes,
                                       struct sy_store_version *out, char *damage, struct dl_err *err);

/* Begins the file of a version that may still be being computed. The caller appends the parameters and then the state,
 * piece by piece in order. Each piece is written at once, and its memory may then be used again. It goes past the page
 * cache if the file system can do that and the piece's address is a multiple of SY_STORE_BLOCK_BYTES.
 *
 * The draft counts for nothing until it is given to a commit. It must be committed or abandoned before the store is
 * closed. One thread at a time may use a draft; it does not hold up other calls. */
DL_MUST_CHECK enum dl_rc sy_store_begin(struct sy_store *store, const struct sy_store_content *content,
                                        struct sy_store_draft **out, struct dl_err *err);
/* Appends a piece, which must not contain both parameters and state. DL_EFULL, DL_EIO: the draft is useless now, and
 * can only be abandoned. */
DL_MUST_CHECK enum dl_rc sy_store_append(struct sy_store_draft *draft, const void *bytes, uint64_t size,
                                         struct dl_err *err);
/* Tells the dl_content_hash of the parameters (for `hash_is_given`), before the commit. It saves time where the caller
 * has the hash anyway. */
void sy_store_give_hash(struct sy_store_draft *draft, uint64_t hash);
/* Returns the dl_content_hash of the parameters. All of them must have been appended, or the hash
 * must have been given. */
uint64_t sy_store_parameters_hash(const struct sy_store_draft *draft);
void sy_store_abandon(struct sy_store_draft *draft); /* Removes the file. NULL is fine. */

/* Makes new versions of `count` (1 to SY_STORE_COMMITS_MAX) different fragments durable, all or none. The
 * totals of the last one count.
 *
 * DL_EFULL (no room) and DL_EIO: nothing has happened, and the same call may be made again. DL_ECONFLICT: a later
 * process has opened the folder. Committing a fragment's newest version once more succeeds. Files that are not kept any
 * more are removed by sy_store_tidy, or by the next commit. */
DL_MUST_CHECK enum dl_rc sy_store_commit(struct sy_store *store, const struct sy_store_commit *commits, uint32_t count,
                                         struct dl_err *err);

/* Adds a whole file to a version that was committed as a delta, so that older ones can go. Takes the draft. */
DL_MUST_CHECK enum dl_rc sy_store_commit_snapshot(struct sy_store *store, struct sy_store_draft *draft,
                                                  struct dl_err *err);

/* Removes files that are not kept any more. For large files this takes the disk a while, so call it
 * when nobody waits. */
void sy_store_tidy(struct sy_store *store);

/* Makes totals, changed members and noted events durable without a new version. A process calls it at its end. */
DL_MUST_CHECK enum dl_rc sy_store_save(struct sy_store *store, const struct sy_store_totals *totals,
                                       const struct sy_store_member *members, uint32_t count, struct dl_err *err);
/* Returns the newest members first, `most` at most. */
DL_MUST_CHECK enum dl_rc sy_store_members(struct sy_store *store, struct sy_store_member *members, uint32_t most,
                                          uint32_t *count, struct dl_err *err);
/* Makes changes of the ledger durable. Errors are as for sy_store_commit. */
DL_MUST_CHECK enum dl_rc sy_store_write_ledger(struct sy_store *store, const struct sy_ledger_changes *changes,
                                               struct dl_err *err);
/* Which data the job is trained on, from position `first` of the ledger on. */
struct sy_store_data {
    uint32_t revision; /* spec.training.data.revision */
    uint64_t first;
    char identity[DL_WIRE_DATA_MAX]; /* Empty until a learner has described its data. */
};
/* Returns the job's data at `revision`. If that is higher than the last one it begins now, and what was not counted of
 * the older data is given up. DL_EINVAL: it is lower than the last one. For shard 0, before sy_store_read_ledger. */
DL_MUST_CHECK enum dl_rc sy_store_open_data(struct sy_store *store, uint32_t revision, struct sy_store_data *out,
                                            struct dl_err *err);
/* Reads the revisions that have begun. `current` is 0 if none has, or if nothing is known of its data. */
DL_MUST_CHECK enum dl_rc sy_store_read_revisions(struct sy_store *store, struct sy_revisions *out, struct dl_err *err);
/* Writes the identity that the first learner gave. */
DL_MUST_CHECK enum dl_rc sy_store_keep_data(struct sy_store *store, const struct sy_store_data *data,
                                            struct dl_err *err);
/* What learners trained on before `revision`, as WELCOME tells it: for each older revision the identity of its data,
 * how many positions were handed out, and which of them were never counted. Empty: there is nothing to tell, or more
 * than fits, and learners begin anew. */
DL_MUST_CHECK enum dl_rc sy_store_read_history(struct sy_store *store, uint32_t revision, char *out, size_t size,
                                               struct dl_err *err);
/* Reads what the core needs to go on: leases that are held, for the last `holders` learner processes without any the
 * lease that they completed last, the queue, and the sums. The caller frees the arrays of `*state`. */
DL_MUST_CHECK enum dl_rc sy_store_read_ledger(struct sy_store *store, uint32_t holders, struct sy_ledger_state *state,
                                              struct dl_err *err);

DL_MUST_CHECK enum dl_rc sy_store_read_abandoned(struct sy_store *store, struct sy_abandoned *out, struct dl_err *err);
DL_MUST_CHECK enum dl_rc sy_store_keep_abandoned(struct sy_store *store, const struct sy_abandoned *list,
                                                 struct dl_err *err);

struct sy_store_origin { /* What a replacement syncer's folder inherits besides totals, members and open leases. */
    const char *json;    /* From sy_store_export_origin; NULL: unknown. */
    const char *data;    /* The identity of the current data. */
    uint64_t run;        /* 0: a new run begins. */
    uint64_t epoch;      /* The next opening comes after this one. */
    uint64_t next_lease, positions;
};
/* Returns a JSON text, which the caller frees. It stays valid until the folder is opened again. */
DL_MUST_CHECK enum dl_rc sy_store_export_origin(struct sy_store *store, char **out, struct dl_err *err);
/* For a new folder, after its totals and ledger were written. The store must be closed afterwards. */
DL_MUST_CHECK enum dl_rc sy_store_import_origin(struct sy_store *store, const struct sy_store_origin *origin,
                                                struct dl_err *err);

/* Notes an event for the tape, e.g. ("join", 3, 17, uid, step, ""). It waits in memory for the next commit or close. */
void sy_store_note(struct sy_store *store, const char *kind, uint32_t learner, uint64_t admission, const char *uid,
                   uint64_t step, const char *text);

/* Tells that a learner process has connected. Returns the store's number for it, which is valid until it is released,
 * and in `*recorded` up to which position its entries are durable. SY_STORE_NO_INCARNATION: there is no room, and the
 * process is not recorded. Neither this function nor the next three ever wait for the disk. */
uint32_t sy_store_incarnation(struct sy_store *store, const char *uid, uint64_t nonce, uint32_t learner,
                              const char *trainer, uint64_t *recorded);
/* The process has disconnected. */
void sy_store_release(struct sy_store *store, uint32_t incarnation);
/* Returns up to which position its entries are durable. */
uint64_t sy_store_recorded(struct sy_store *store, uint32_t incarnation);
/* Takes entries of the event tape for the next commit, which writes all of them or none. Entries that were
 * delivered before are skipped. Returns false, and takes nothing, when SY_STORE_TAPE_MAX entries wait already or
 * there is no memory. */
bool sy_store_tape(struct sy_store *store, uint32_t incarnation, const struct dl_wire_tape *tape);

#define SY_STORE_KEPT_RESIDUAL 255 /* As a codec: no push, but the residual that a quantized step left. */
/* A merged push as it was received. `encoded` is borrowed. */
struct sy_store_kept_push {
    uint64_t nonce; /* Tells which learner process it is from. */
    uint32_t codec; /* enum dl_codec */
    uint64_t bytes;
    const uint8_t *encoded;
};
/* Writes the pushes that were merged into a version to a file of their own, pushes-FFF-vNNN.bin. Call it before the
 * version's commit; a second call replaces the file. The file is not synced: after a crash of the machine it may be
 * missing or cut short, which its checksums show. Only a replay with --verify-only needs it. */
DL_MUST_CHECK enum dl_rc sy_store_keep_pushes(struct sy_store *store, uint32_t fragment, uint64_t version,
                                              const struct sy_store_kept_push *pushes, uint32_t count,
                                              struct dl_err *err);
/* Reads these pushes in the order in which they were merged. They are one allocation, which the caller frees.
 * DL_ENOTFOUND, DL_ECORRUPT. */
DL_MUST_CHECK enum dl_rc sy_store_read_pushes(const char *dir, uint32_t fragment, uint64_t version,
                                              struct sy_store_kept_push **out, uint32_t *count, struct dl_err *err);

/* Makes a checkpoint of these versions, which keeps them until it is unpinned. DL_ENOTFOUND: one of them is not kept
 * any more. Repeating the call succeeds. */
DL_MUST_CHECK enum dl_rc sy_store_pin(struct sy_store *store, const struct sy_store_checkpoint *checkpoint,
                                      struct dl_err *err);
/* Completes a checkpoint: adds where the learners were, and the pushes that were on their way. */
DL_MUST_CHECK enum dl_rc sy_store_complete(struct sy_store *store, const struct sy_store_cut *cut, struct dl_err *err);
/* Checks that this shard's part of a checkpoint is there, and that every file of it is intact.
 * DL_ENOTFOUND, DL_ECORRUPT. */
DL_MUST_CHECK enum dl_rc sy_store_check_checkpoint(struct sy_store *store, uint64_t id, const struct dl_layout *layout,
                                                   uint32_t shards, struct dl_err *err);
/* Takes the job back to a checkpoint. Each of the shard's fragments gets a new version with the checkpoint's parameters
 * and optimiser state, and progress is counted from the checkpoint on. In the ledger only those data count that the
 * checkpoint's versions have seen; the rest goes back to the queue, whoever holds it. Learner processes are forgotten,
 * and the tape keeps everything.
 *
 * When the call fails, repeating it finishes or undoes what was written. DL_ENOTFOUND, DL_ECORRUPT; others as
 * for sy_store_commit. */
DL_MUST_CHECK enum dl_rc sy_store_roll_back(struct sy_store *store, uint64_t id, const struct dl_layout *layout,
                                            uint32_t shards, struct dl_err *err);
/* The same for a folder that was downloaded in place of a lost one. Nobody has chosen its checkpoint, so what is known
 * about the model's health stays. */
DL_MUST_CHECK enum dl_rc sy_store_restore(struct sy_store *store, uint64_t id, const struct dl_layout *layout,
                                          uint32_t shards, struct dl_err *err);
/* Brings a checkpoint that the store lacks from `source`, a disposable copy of the same shard that has it. Its versions
 * become the newest ones, so sy_store_roll_back must follow. Errors are as for that function. */
DL_MUST_CHECK enum dl_rc sy_store_adopt(struct sy_store *store, struct sy_store *source, uint64_t id,
                                        const struct dl_layout *layout, uint32_t shards, struct dl_err *err);
/* Deletes a checkpoint. DL_ENOTFOUND: there is no such one. */
DL_MUST_CHECK enum dl_rc sy_store_unpin(struct sy_store *store, uint64_t id, struct dl_err *err);
/* Returns the newest checkpoints first, `most` at most. */
DL_MUST_CHECK enum dl_rc sy_store_checkpoints(struct sy_store *store, struct sy_store_checkpoint *out, uint32_t most,
                                              uint32_t *count, struct dl_err *err);

/* Bytes of all files that are kept. */
uint64_t sy_store_bytes(const struct sy_store *store);

#endif
