/* What the sources of the module `checkpoint` share. */
#ifndef SY_SERVER_CHECKPOINT_STATE_H
#define SY_SERVER_CHECKPOINT_STATE_H

#include "common/checkpoint_space.h"
#include "syncer/server/checkpoint.h"
#include "syncer/store/checkpoint.h"

/* A new automatic checkpoint is added before an old one goes. */
#define SY_CHECKPOINTS_MAX (DL_CHECKPOINTS_REQUESTED_MAX + DL_CHECKPOINTS_KEPT + SY_RETENTION_EXTRA_MAX + 1)

struct sy_local_checkpoint {
    struct sy_store_checkpoint pinned; /* Its loss is the one that the store was last given. */
    bool is_sound;                     /* The verdict that the store was last given. */
    bool is_durable;
};

struct sy_checkpoints {
    uint32_t count;
    struct sy_local_checkpoint list[SY_CHECKPOINTS_MAX]; /* In ascending order of their ids. */
    struct sy_known known;                               /* These, and those in the bucket. */
    uint64_t last_id;                                    /* The newest that was used. */
    uint64_t listings;                       /* The uploader's count when `known` got the bucket's checkpoints. */
    bool lacks_listing;                      /* After a failover, the bucket has checkpoints that `known` lacks. */
    uint64_t requested_bytes;                /* What the requested ones take on the volume. */
    struct dl_wire_evaluation evaluation;    /* The last one that was seen, */
    uint64_t evaluated_rounds;               /* and the rounds when this process got it; 0: an earlier one did. */
    char kept[DL_KEPT_CHECKPOINTS_TEXT_MAX]; /* The list from which `known.retention` has its kept ones. */
    int64_t due_ns;                          /* When the next automatic checkpoint is due; 0: not computed yet. */
    bool has_ticked, precedes_edit;
    bool is_closing;              /* The event loop has ended, so writes go to the store at once. */
    bool is_thinned;              /* The log has said that the volume holds fewer checkpoints than it should. */
    uint64_t uploaded;            /* The bucket's newest complete checkpoint. */
    int64_t unsaved_ns;           /* Since when there is merged work that the bucket lacks; 0: there is none. */
    char name[SY_STORE_NAME_MAX]; /* Name of the checkpoint that is being begun. */
    /* Collected for the newest checkpoint until all markers have come. */
    uint32_t learner_count, push_count, push_capacity;
    struct sy_store_cut_learner *learners; /* Room for `members_max`. */
    struct sy_store_cut_push *pushes;
};

/* --- checkpoint.c --- */

struct sy_local_checkpoint *sy_checkpoint_find(const struct sy_checkpoints *all, uint64_t id);
/* Gives the store a small write with a copy of `data`, which `record` does not have yet. False: no memory. */
bool sy_checkpoint_write(struct sy_server *server, struct sy_record record, const void *data, size_t size);
int64_t sy_checkpoint_gap_ns(const struct sy_server *server, uint64_t id);

/* --- checkpoint_good.c --- */

/* Lets a checkpoint of the present weights take the next evaluation. */
void sy_checkpoint_await_evaluation(struct sy_server *server, const struct sy_core_view *view, uint64_t id);
/* Updates the verdicts, and tells the core which checkpoint to advise. */
void sy_checkpoints_judge(struct sy_server *server, const struct sy_core_view *view);
/* Gives the store the verdicts that have changed, or with `is_forced` all. */
void sy_checkpoints_save_verdicts(struct sy_server *server, bool is_forced);

#endif
