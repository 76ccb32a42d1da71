/* The job's counters in the store. */
#ifndef SY_SERVER_TOTALS_H
#define SY_SERVER_TOTALS_H

#include "syncer/server/process.h"

struct sy_saved_member { /* Which counters of a member were last given to the store. */
    uint64_t born, admission, tokens, step, merged;
    uint64_t pending; /* Pushes in rounds that the pipeline has. */
    bool has_left;
};

struct sy_totals {
    struct sy_saved_member *saved; /* By member. */
    uint64_t pending_rounds;       /* Rounds that the pipeline has and that are not committed. */
    /* Tokens of all pushes that the pipeline ever got: tokensMerged times the shard's fragments. */
    uint64_t token_sum;
    uint64_t pending_tokens[DL_SPEC_FRAGMENTS_MAX]; /* What the pipeline's round adds to each fragment's count. */
    struct sy_evidence evidence;
    uint64_t last_checkpoint;
};

bool sy_totals_open(struct sy_server *server); /* False: no memory. */
void sy_totals_close(struct sy_server *server);
/* A task goes to the pipeline; and it is committed. */
void sy_totals_on_submit(struct sy_server *server, const struct sy_task *task);
void sy_totals_on_commit(struct sy_server *server, const struct sy_task *task);
void sy_totals_on_checkpoints(struct sy_server *server, const struct sy_evidence *evidence, uint64_t last_id);

/* The totals as they will be when everything is committed that the pipeline has. */
void sy_server_totals(const struct sy_server *server, struct sy_store_totals *out);
/* The learner processes whose counters have changed since the last call. The caller frees the array. */
uint32_t sy_server_changed_members(struct sy_server *server, struct sy_store_member **out);
/* The same for all learner processes that have not said goodbye. */
uint32_t sy_server_present_members(const struct sy_server *server, struct sy_store_member **out);
DL_MUST_CHECK enum dl_rc sy_server_restore_totals(struct sy_server *server, struct dl_err *err);
/* Saves the counters that changed since the last commit. Call before the process ends, where it can. */
void sy_server_save(struct sy_server *server);

#endif
