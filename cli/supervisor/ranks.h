/* A child of the supervisor, and the processes that it consists of. */
#ifndef OP_LOCAL_RANKS_H
#define OP_LOCAL_RANKS_H

#include <sys/types.h>

#include "cli/run_folder/trainer.h"
#include "common/wire/wire.h"
#include "operator/reconcile/plan.h"

struct op_rank {      /* One process of a child. */
    pid_t pid;        /* 0: it has ended. */
    int64_t log_from; /* Size of its log when it was started: what is behind is its own. */
};

struct op_child { /* A syncer, learner or evaluator, from its start until the planner says forget. */
    bool is_used;
    enum op_kind kind;
    uint32_t pool, id;
    uint64_t incarnation;
    pid_t pid; /* The first process; the number stays when it has ended. */
    uint32_t rank_count;
    struct op_rank ranks[OP_RANKS_MAX];
    bool has_failed;      /* A process has ended otherwise than with 0. */
    uint32_t failed_rank; /* Which one explains the end, */
    int status;           /* and how that one ended, as waitpid says it. */
    char name[32];        /* "learner-2" */
    char uid[DL_WIRE_UID_MAX];
    enum op_instance_state state;
    int64_t since_ns, started_ns;
    int64_t reaped_ns;        /* When its last process was found to have ended; 0: one still runs. */
    int64_t connected_ns;     /* Learners: when the status last began to show it connected. */
    bool is_ready;            /* Syncers: their port is known. */
    bool is_connected;        /* Learners: as last seen in the status. */
    bool is_absent_exit;      /* Learners: it ended with 0 without joining, which `code` counts as a crash. */
    bool has_joined;          /* Learners: it was connected once. */
    bool has_state;           /* Learners: it is known that they took over a peer's state. */
    bool was_told;            /* Syncers: to end the job. */
    uint32_t download_tenths; /* Learners: the progress that was last reported. */
    enum op_end end;
    int code;
};

void op_ranks_signal(const struct op_child *child, int number);
void op_ranks_kill(const struct op_child *child); /* With all that they have started. */
/* Takes note of processes that have ended. When one has failed, it ends the others. `flags`: WNOHANG, or 0 to wait.
 * True once none is left; child->status then says how it went. */
bool op_ranks_reap(struct op_child *child, int flags);

#endif
