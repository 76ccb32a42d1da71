/* What the sources of sy_store share, for them alone: store.c (opening, commits, loading), draft.c and file.c (files of
 * versions, written and read), db.c (the database), learner_tape.c, ledger.c, totals.c, data.c, checkpoint.c and
 * rollback.c (one subject each, most with tables of their own). */
#ifndef SY_STORE_INTERNAL_H
#define SY_STORE_INTERNAL_H

#include <pthread.h>
#include <sqlite3.h>

#include "syncer/store/chain.h"
#include "syncer/store/store.h"

#define SY_STORE_DIR_MAX 1024 /* Bytes of the folder's path. */
#define SY_STORE_PATH_MAX (SY_STORE_DIR_MAX + SY_STORE_FILE_MAX + 8)
#define SY_STORE_SPARES 32                   /* A snapshot frees some dozen deltas at once. */
#define SY_STORE_SPARE_BYTES_MAX (64u << 20) /* Writing a larger one takes so long that it is not worth the room. */

struct sy_store_event {
    int64_t wall_ns;
    char kind[24];
    uint32_t learner;
    uint64_t admission, step;
    char uid[DL_WIRE_UID_MAX];
    char text[DL_WIRE_TEXT_MAX];
};

/* A learner process whose entries of the event tape are recorded. */
struct sy_store_incarnation {
    bool new;             /* Its row has still to be written, or to be changed. */
    uint32_t connections; /* Connections on which it has said hello. */
    uint32_t blocks;      /* Blocks of its entries that wait or are being written. */
    /* UINT32_MAX: it never connected to this shard, and is only known from the entries that another
     * process delivered. */
    uint32_t learner;
    char uid[DL_WIRE_UID_MAX], trainer[DL_WIRE_TRAINER_MAX];
    uint64_t nonce;
    uint64_t row; /* Its id in the database; 0: not known yet. */
    /* Entries are here, in the transaction under way, durable: each up to this position. */
    uint64_t received, committing, recorded;
};

struct sy_store_block { /* The entries of one TAPE message. */
    struct sy_store_block *next;
    uint32_t owner, count; /* `owner` is an index into sy_store_tapes.incarnations. */
    bool is_own;           /* The owner itself has delivered it, and not a learner that took over its state. */
    struct dl_tape_entry entries[];
};

struct sy_store_tapes {
    uint32_t count, capacity;
    struct sy_store_incarnation *incarnations;
    struct sy_store_block *first, *last; /* Blocks that wait for a commit. */
    uint32_t entries;                    /* Number of entries in all blocks. */
    struct sy_store_block *writing;      /* Blocks that are in the transaction under way. */
};

struct sy_store_bookmarks { /* Those that wait for a commit, newest first. */
    struct sy_store_bookmark *waiting;
    size_t bytes;
};

struct sy_store_spare { /* A file that no version needs any more. */
    char file[SY_STORE_FILE_MAX];
    uint64_t bytes;
};

struct sy_store {
    pthread_mutex_t lock;        /* Held during a whole commit. */
    pthread_mutex_t events_lock; /* Guards events and tapes alone, so that noting something never waits for the disk. */
    char dir[SY_STORE_DIR_MAX];
    char job[DL_SPEC_NAME_MAX];
    uint32_t shard;
    const struct sy_store_ops *ops;
    sqlite3 *db;
    uint64_t epoch;
    _Atomic uint64_t serial; /* Number of files that were written in this epoch; part of their names. */
    struct sy_store_totals totals;
    bool has_layout, layout_is_durable;
    struct sy_store_layout layout;
    uint8_t *tensors; /* Memory of layout.tensors. */
    _Atomic uint64_t bytes;
    pthread_mutex_t spares_lock; /* Guards the next two; never held while the disk works. */
    uint32_t spare_count;
    struct sy_store_spare spares[SY_STORE_SPARES];
    /* Files that no version needs any more, to be removed. Those that find no memory here go at the next opening. */
    char (*dropped)[SY_STORE_FILE_MAX];
    uint32_t dropped_count, dropped_capacity;
    /* After an I/O error nobody knows whether the transaction has reached the disk. The files that it names are kept
     * until a later transaction has. */
    char doubtful[SY_STORE_COMMITS_MAX][SY_STORE_FILE_MAX];
    uint32_t doubtful_count;
    struct sy_store_tapes tapes; /* Under events_lock, except for `writing` and its blocks. */
    const char *spec;            /* The job as JSON; only set while the folder is being opened. */
    uint64_t window_bytes;       /* 0: the tape is not pruned. */
    uint64_t prune_above_bytes;
    struct sy_store_bookmarks bookmarks; /* Under events_lock. */
    uint32_t warmup_steps;
    uint64_t step_tokens;
    uint32_t event_count;
    uint32_t events_writing; /* The first so many events are in the transaction under way. */
    uint64_t events_dropped;
    struct sy_store_event events[SY_STORE_EVENTS_MAX];
};

/* --- draft.c: files that are being written; see store.h for begin, append and abandon ----------------------------- */

struct sy_store_written { /* What is known of a version's file that is complete and durable. */
    char file[SY_STORE_FILE_MAX];
    uint64_t hash;       /* Hash of the parameters. */
    enum dl_codec codec; /* A delta's; DL_CODEC_NONE for a whole file. */
};

/* Everything has been appended: writes the header. Afterwards the file has to be synced. */
DL_MUST_CHECK enum dl_rc sy_store_draft_seal(struct sy_store_draft *draft, struct dl_err *err);
DL_MUST_CHECK enum dl_rc sy_store_draft_sync(struct sy_store_draft *draft, struct dl_err *err);
/* Whether the folder has to be synced for it, too. */
bool sy_store_draft_is_new(const struct sy_store_draft *draft);
/* Frees the draft and keeps the file. */
void sy_store_draft_release(struct sy_store_draft *draft, struct sy_store_written *written);
const struct sy_store_content *sy_store_draft_content(const struct sy_store_draft *draft);
DL_MUST_CHECK enum dl_rc sy_store_sync_dir(struct sy_store *store, struct dl_err *err);

/* --- file.c ------------------------------------------------------------------------------------------------------- */

#define SY_STORE_FORMAT 3
#define SY_STORE_TAILED_DELTA_FORMAT 6
#define SY_STORE_DELTA_FORMAT 5
#define SY_STORE_UNIFORM_DELTA_FORMAT 4 /* Only read. */
#define SY_STORE_STEP_AT 72
#define SY_STORE_TAIL_AT 88
#define SY_STORE_PART_BYTES 20
#define SY_STORE_HEADER_BYTES 128
#define SY_STORE_HASH_AT (SY_STORE_HEADER_BYTES - 8)
extern const char sy_store_magic[8];

/* Each part of a file is padded to this size. */
static inline uint64_t sy_store_whole_blocks(uint64_t bytes)
{
    return (bytes + SY_STORE_BLOCK_BYTES - 1) / SY_STORE_BLOCK_BYTES * SY_STORE_BLOCK_BYTES;
}

/* Makes a name that no file has had. The epoch in it differs from a stale process's, the serial from an
 * earlier attempt's. */
void sy_store_file_name(struct sy_store *store, char out[SY_STORE_FILE_MAX]);
void sy_store_file_path(const struct sy_store *store, const char *name, char out[SY_STORE_PATH_MAX]);
/* A full disk is DL_EFULL, any other error DL_EIO. */
enum dl_rc sy_store_rc_of_errno(int error);
struct sy_store_folder {
    const char *dir;
    const struct sy_store_ops *ops;
};
/* Reads and checks a whole file. DL_ECORRUPT: it is missing, too short, or a checksum or field is wrong; the text names
 * it. DL_EINVAL: the file is good, but its sizes are not those that the job needs. */
DL_MUST_CHECK enum dl_rc sy_store_file_read(const struct sy_store_folder *folder, const struct sy_chain_link *link,
                                            struct sy_chain_target *target, struct dl_err *err);
/* Advances `target` by a delta's file, and returns the hash that the parameters should then have. Errors as above. */
DL_MUST_CHECK enum dl_rc sy_store_file_apply(const struct sy_store_folder *folder, const struct sy_chain_link *link,
                                             struct sy_chain_target *target, uint64_t *hash, struct dl_err *err);
/* Sets `target->state_bytes` from a whole file's header. Errors as above. */
DL_MUST_CHECK enum dl_rc sy_store_file_state_bytes(const struct sy_store_folder *folder,
                                                   const struct sy_chain_link *link, struct sy_chain_target *target,
                                                   struct dl_err *err);
void sy_store_file_remove(struct sy_store *store, const char *name);
/* Keeps a file of this process, which a durable transaction has given up, for the next draft; or removes it. To create
 * and to remove a file takes the file system as long as to write a few megabytes, and learners may wait for it. */
void sy_store_spares_keep(struct sy_store *store, const char *name);
/* Takes a spare file of at least this size, if there is one. */
bool sy_store_spares_take(struct sy_store *store, uint64_t bytes, char out[SY_STORE_FILE_MAX]);
void sy_store_spares_remove(struct sy_store *store);
uint64_t sy_store_file_bytes(const struct sy_store *store, const char *name);

/* --- learner_tape.c ----------------------------------------------------------------------------------------------- */

/* Records the job if it differs from that of the last opening; part of the opening's transaction. */
DL_MUST_CHECK enum dl_rc sy_store_tape_spec(struct sy_store *store, struct dl_err *err);
/* Reads the learner processes that connected last. */
DL_MUST_CHECK enum dl_rc sy_store_tape_open(struct sy_store *store, struct dl_err *err);
/* Writes all waiting entries, as a part of the transaction under way. When that has ended, sy_store_tape_end is told
 * whether it is durable; if not the entries wait again. */
DL_MUST_CHECK enum dl_rc sy_store_tape_write(struct sy_store *store, struct dl_err *err);
void sy_store_tape_end(struct sy_store *store, bool durable);
void sy_store_tape_close(struct sy_store *store);

/* --- bookmarks.c -------------------------------------------------------------------------------------------------- */

/* Writes the waiting bookmarks, after the transaction under way has counted its data. If that fails, they are lost. */
DL_MUST_CHECK enum dl_rc sy_store_bookmarks_write(struct sy_store *store, struct dl_err *err);
/* Part of a transaction. Keeps what a rollback to the checkpoint needs, for as long as the checkpoint exists. */
DL_MUST_CHECK enum dl_rc sy_store_bookmarks_hold(struct sy_store *store, uint64_t checkpoint, struct dl_err *err);
void sy_store_bookmarks_close(struct sy_store *store);

/* --- totals.c: each function is a part of a transaction ----------------------------------------------------------- */

DL_MUST_CHECK enum dl_rc sy_store_totals_read(struct sy_store *store, struct dl_err *err);
DL_MUST_CHECK enum dl_rc sy_store_totals_write(struct sy_store *store, const struct sy_store_totals *totals,
                                               struct dl_err *err);
DL_MUST_CHECK enum dl_rc sy_store_members_write(struct sy_store *store, const struct sy_store_member *members,
                                                uint32_t count, struct dl_err *err);

/* Sets the field that a row of the table `counters` names, if there is one. This needs no transaction. */
void sy_store_totals_set(struct sy_store_totals *totals, const char *name, uint64_t value);

/* --- checkpoint.c: each function is a part of a transaction ------------------------------------------------------- */

DL_MUST_CHECK enum dl_rc sy_store_checkpoint_write(struct sy_store *store, const struct sy_store_checkpoint *checkpoint,
                                                   struct dl_err *err);

/* --- rollback.c --------------------------------------------------------------------------------------------------- */

/* DL_ENOTFOUND: the store has no part of the checkpoint. */
DL_MUST_CHECK enum dl_rc sy_store_find_checkpoint(struct sy_store *store, uint64_t id, struct sy_store_checkpoint *out,
                                                  struct dl_err *err);
/* Commits the version of a fragment that `source` has in a checkpoint as the newest one of `store`. */
DL_MUST_CHECK enum dl_rc sy_store_revive(struct sy_store *store, struct sy_store *source, uint64_t id,
                                         const struct dl_layout *layout, uint32_t fragment, struct dl_err *err);
/* Takes the counters and the ledger back to a checkpoint, in a transaction of its own. */
DL_MUST_CHECK enum dl_rc sy_store_settle(struct sy_store *store, const struct sy_store_checkpoint *to, bool is_chosen,
                                         struct dl_err *err);
/* Part of a transaction. Sums the work of the versions that sy_store_note_ancestors has noted. */
DL_MUST_CHECK enum dl_rc sy_store_read_sums(struct sy_store *store, struct sy_store_totals *totals, struct dl_err *err);

/* --- layout.c: each function is a part of a transaction ----------------------------------------------------------- */

DL_MUST_CHECK enum dl_rc sy_store_layout_read(struct sy_store *store, struct dl_err *err);
DL_MUST_CHECK enum dl_rc sy_store_layout_write(struct sy_store *store, struct dl_err *err);
/* Makes a checkpoint's tensor table the current one. */
DL_MUST_CHECK enum dl_rc sy_store_layout_roll_back(struct sy_store *store, uint64_t checkpoint, struct dl_err *err);

/* --- db.c --------------------------------------------------------------------------------------------------------- */

DL_MUST_CHECK enum dl_rc sy_store_db_open(struct sy_store *store, const char *vfs, struct dl_err *err);
/* Checks that the folder belongs to this job and shard, raises the epoch, and reads layout and totals. */
DL_MUST_CHECK enum dl_rc sy_store_db_begin_epoch(struct sy_store *store, struct dl_err *err);
/* Commits versions in one transaction. Afterwards store->dropped names the files that can be removed. */
DL_MUST_CHECK enum dl_rc sy_store_db_commit(struct sy_store *store, const struct sy_store_commit *commits,
                                            const struct sy_store_written *written, uint32_t count, struct dl_err *err);
/* Commits totals (if they are given), members and noted events without a version. */
DL_MUST_CHECK enum dl_rc sy_store_db_save(struct sy_store *store, const struct sy_store_totals *totals,
                                          const struct sy_store_member *members, uint32_t count, struct dl_err *err);
/* Ends a transaction: commits it if `rc` is DL_OK, else rolls it back. Returns what became of it. */
DL_MUST_CHECK enum dl_rc sy_store_db_end(struct sy_store *store, enum dl_rc rc, struct dl_err *err);
/* Part of a transaction. DL_ECONFLICT: a later process has opened the store. */
DL_MUST_CHECK enum dl_rc sy_store_db_check_epoch(struct sy_store *store, struct dl_err *err);
/* Finds the newest kept version of a fragment, or with `skip` an older one. DL_ENOTFOUND. */
DL_MUST_CHECK enum dl_rc sy_store_db_version(struct sy_store *store, uint32_t fragment, uint32_t skip,
                                             struct sy_store_version *out, struct dl_err *err);
/* Names a version's whole file in one transaction. Afterwards store->dropped names the files that can be removed. */
DL_MUST_CHECK enum dl_rc sy_store_db_snapshot(struct sy_store *store, const struct sy_store_content *content,
                                              const char *file, struct dl_err *err);
/* Part of a transaction. Gives up versions that are too old to be kept; store->dropped then names their files. */
#define SY_STORE_EVERY_FRAGMENT UINT32_MAX
DL_MUST_CHECK enum dl_rc sy_store_db_drop_old(struct sy_store *store, uint32_t fragment, struct dl_err *err);
/* Reads a version, with the lock held. In store.c. */
DL_MUST_CHECK enum dl_rc sy_store_read(struct sy_store *store, struct sy_chain_target *target, struct dl_err *err);
/* Removes these files, once the transaction is durable. In store.c. */
void sy_store_remove_dropped(struct sy_store *store);
/* Whether the database names `file` as one that is kept. */
bool sy_store_db_names(struct sy_store *store, const char *file);

/* --- prune.c ------------------------------------------------------------------------------------------------------ */

/* The tokens of a row of `participants`. Damped pushes count in part, as in syncer/core/budget/count.c. */
#define SY_STORE_COUNTED_TOKENS "tokens - CAST(tokens * trimmed AS INTEGER) * (version - base_version > 4)"
/* One short transaction, if the tape has outgrown its window. */
DL_MUST_CHECK enum dl_rc sy_store_prune(struct sy_store *store, struct dl_err *err);

/* --- ledger.c: each function is a part of a transaction ----------------------------------------------------------- */

/* Marks as counted what a commit's participants have seen of their leases. */
DL_MUST_CHECK enum dl_rc sy_store_ledger_count(struct sy_store *store, const struct sy_store_commit *commit,
                                               struct dl_err *err);

/* abandoned.c: lists the owner's code whose work is newer than the checkpoint. Call with the lock held. */
DL_MUST_CHECK enum dl_rc sy_store_abandon_code(struct sy_store *store, uint64_t checkpoint, struct dl_err *err);

#endif
