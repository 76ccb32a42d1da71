/* op_target: what a command acts on, which is a run folder (run.c) or a job in a cluster (job.c). Only those two files
 * know the backend; commands and the rest of this folder use the table of operations.
 *
 * One thread; every wait is bounded. */
#ifndef OP_TARGET_TARGET_H
#define OP_TARGET_TARGET_H

#include "cli/cluster/download.h"
#include "cli/cluster/starting.h"
#include "cli/cluster/stored_logs.h"
#include "cli/run_folder/rundir.h"
#include "common/auth/invitation.h"

struct op_target {
    const struct op_target_ops *ops;
    char name[NAME_MAX + 1];    /* As people know it. */
    struct op_rundir dir;       /* run.c's */
    struct op_cluster *cluster; /* job.c's */
    struct op_starting starting;
    /* A history that is expensive to get: from a run's tape, or from the volume of a job at this generation. */
    char *history;
    struct dl_err history_err;
    uint64_t history_generation;
};

/* The caller frees every text and tree that it gets. `code` gets the exit status of a helper program, if one ran. */
struct op_target_ops {
    bool is_local;
    enum dl_rc (*shards)(struct op_target *, uint32_t *count, struct dl_err *);
    enum dl_rc (*secret)(struct op_target *, char out[DL_SECRET_BYTES_MAX], struct dl_err *);
    enum dl_rc (*view)(struct op_target *, struct op_view *view, struct dl_err *);
    /* The view's outcome alone, which needs no syncer. Replaces `outcome`. */
    enum dl_rc (*outcome)(struct op_target *, struct op_outcome *outcome, struct dl_err *);
    /* Reads a page of a syncer, such as "checkpoints". `waits`: for one that is still starting. */
    enum dl_rc (*ask)(struct op_target *, uint32_t shard, const char *page, bool waits, char **text, struct dl_err *);
    enum dl_rc (*command)(struct op_target *, uint32_t shard, const char *verb, const char *id, const char *name,
                          char **response, struct dl_err *);
    /* The history that the first syncer has left behind. DL_AGAIN, with `err` untouched: it should be running. */
    enum dl_rc (*stored_history)(struct op_target *, char **text, struct dl_err *);
    /* The address for invited sites. `given` may be NULL. */
    enum dl_rc (*public_url)(struct op_target *, const char *given, char out[DL_INVITATION_URL_MAX], struct dl_err *);
    enum dl_rc (*ban)(struct op_target *, bool is_evaluator, uint32_t id, struct dl_err *);
    enum dl_rc (*disturb)(struct op_target *, const char *plan, int signals, cJSON **record, struct dl_err *);

    /* These print their result. */
    enum dl_rc (*stop)(struct op_target *, struct dl_err *);
    /* `learner` NULL: `count` is the number of learners. Otherwise it is that one's number of ranks. */
    enum dl_rc (*scale)(struct op_target *, const char *learner, const char *count, struct dl_err *);
    enum dl_rc (*print_logs)(struct op_target *, const struct op_logs_query *query, struct dl_err *);
    enum dl_rc (*print_checkpoints)(struct op_target *, int *code, struct dl_err *);
    enum dl_rc (*export_weights)(struct op_target *, struct op_download_options options, int *code, struct dl_err *);
    /* Makes the checkpoint `name` or removes `removed` in the stored state. DL_AGAIN: the syncers run, so ask them. */
    enum dl_rc (*edit_checkpoints_at_rest)(struct op_target *, const char *name, const char *removed, int *code,
                                           struct dl_err *);
    /* Revokes the invitations that `name` selects in the stored state. DL_AGAIN: the syncers run, so ask them. */
    enum dl_rc (*revoke_at_rest)(struct op_target *, const char *name, struct dl_err *);
};
extern const struct op_target_ops op_target_run, op_target_job;

/* Returns the name of the job in a cluster that `text` means, or NULL for something on this machine. Borrowed. */
const char *op_target_job_name(const char *text, const struct op_cluster_place *place);
/* DL_EINVAL: kubectl's options were given, although no job in a cluster is meant. */
DL_MUST_CHECK enum dl_rc op_target_refuse_place(const struct op_cluster_place *place, struct dl_err *err);

/* `text` NULL: the newest run. No request is made yet. Close `out` after a failure too. */
DL_MUST_CHECK enum dl_rc op_target_open(const char *text, const struct op_cluster_place *place, struct op_target *out,
                                        struct dl_err *err);
void op_target_close(struct op_target *target);
#define OP_AUTO_TARGET __attribute__((cleanup(op_target_close))) struct op_target

#endif
