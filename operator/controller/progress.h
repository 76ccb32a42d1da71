/* Asks a job's syncers for their status, and sends them orders.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_PROGRESS_H
#define OP_CONTROLLER_PROGRESS_H

#include "common/zones.h"
#include "operator/controller/cache.h"
#include "operator/controller/context.h"
#include "operator/controller/job.h"
#include "operator/controller/request.h"
#include "operator/controller/turn.h"
#include "operator/kube/api.h"
#include "operator/reconcile/poll.h"

#define OP_HEARD_NS INT64_C(30000000000) /* What the syncers said is believed for so long. */
#define OP_SILENT_POLLS 4 /* So many polls of ready syncers fail, in some 30 s, before that is a problem. */

struct op_shard { /* One syncer, as it was last heard. */
    int result;   /* enum dl_stop_result; once known it stays. */
    bool is_finishing;
    uint32_t silent_polls;                    /* Polls in a row that it has not answered. */
    uint64_t tokens;                          /* Its count. */
    uint32_t zones_digest;                    /* As in its status; 0: it is not to be told now. */
    uint64_t kept_digest;                     /* The same for the checkpoints that it keeps. */
    char lost_checkpoint[DL_STATUS_WORD_MAX]; /* One of those that it no longer has; empty: none. */
    uint64_t final_round;                     /* From its termination message; 0: unknown. */
    struct op_final_main main;
    enum dl_final_upload upload; /* For a job with a bucket; DL_FINAL_UPLOAD_NONE: not heard yet. */
};

/* Gets each answer to a poll. `view` NULL: the pod of this uid gave no status. */
typedef void op_shard_fn(struct op_controller *c, struct op_job *job, const char *uid, const struct dl_job_status *view,
                         const struct op_result *result);

struct op_job_progress {
    struct op_shard shards[DL_SPEC_SHARDS_MAX];
    struct op_poll *poll; /* NULL: no request is under way. */
    uint32_t poll_shards; /* Number of shards that `poll` asks. */
    uint32_t pending;     /* Those that have not answered yet. */
    bool is_late;         /* Some shard had ended before it was asked. */
    uint64_t poll_number;
    op_shard_fn *on_shard;
    int64_t poll_due_ns, heard_ns;
    uint32_t poll_failures; /* Polls in a row that no shard answered. */
    char poll_error[200];   /* Why the last of them failed. */
    struct dl_job_status view;
    struct dl_keeping keeping; /* Shard 0's. */
    uint32_t fragments;        /* Their number, since `view` drops them. */
    uint64_t announced_edit;   /* The last edit before which the syncers were asked for a checkpoint. */
    int64_t order_due_ns;      /* When the syncers are next told to end the job. */
    bool has_trained;          /* A round has been merged, so the volumes hold something worth keeping. */
    bool has_volumes;          /* A syncer was scheduled, so its storage class can provide volumes. */
    bool has_started_syncers;  /* So rounds may have been merged without the operator seeing them. */
};

struct op_pod_page {
    uint16_t port;
    const char *path;
    int64_t timeout_ms;
    size_t bytes_max;
};

/* Gets a page from a pod, directly or through the API server. The answer goes to `action`. */
DL_MUST_CHECK enum dl_rc op_progress_fetch(struct op_controller *c, const struct op_job *job,
                                           const struct op_held_pod *held, const struct op_pod_page *page,
                                           struct op_pending *action, struct dl_err *err);
void op_progress_forget(struct op_job *job);
void op_progress_poll(struct op_controller *c, struct op_job *job, int64_t now_ns, op_shard_fn *on_shard);
/* Reads the result of the job: from the termination message of syncers that have ended, from the
 * status of the others. */
void op_progress_read(struct op_job *job, const struct op_bucket *bucket, int64_t now_ns, struct op_progress *out);
/* The most tokens that any shard has counted. */
uint64_t op_progress_tokens(const struct op_job *job);
/* Whether what the syncers last said is still believed. */
bool op_progress_is_heard(const struct turn *t);
/* Notes what the syncers' pods and their last status prove. */
void op_progress_observe(const struct turn *t);
/* Polls by then at the latest, whatever the backoff. */
void op_progress_hurry(struct op_job *job, int64_t due_ns);
/* Frees the last status of a job that is over. */
void op_progress_drop_view(struct op_job *job);
/* Forgets the syncers' results, for a job that goes on. */
void op_progress_reset(struct op_job *job);
/* Forgets syncers that have been deleted before they held anything. */
void op_progress_start_over(struct op_job *job);
/* Call for a new job, after op_life_read. */
void op_progress_init(struct op_job *job, const cJSON *status);
/* Tells all syncers to end the job: "stop" or "finish". */
void op_progress_order(struct op_controller *c, struct op_job *job, const char *name, int64_t now_ns);
/* Sends the table to the shards that have another, at most once for each poll. */
void op_progress_tell_zones(const struct turn *t, const struct dl_zones *zones);
/* The same for the checkpoints that they are to keep. */
void op_progress_tell_kept(const struct turn *t, const char *ids);
/* Asks for a checkpoint of the weights that the job's current templates have not trained yet, once for each edit. */
void op_progress_announce_edit(const struct turn *t);
/* Whether a shard has said that it lacks this kept checkpoint, as after a failover without a bucket. */
bool op_progress_has_lost(const struct op_job *job, const char *checkpoint);
void op_progress_tell_state_loss(struct op_controller *c, struct op_job *job, const char *cause);
void op_progress_release(struct op_controller *c);

#endif
