/* What the sources of op_failover share:
 *
 *   failover_facts.c   what is known of a shard        failover.c         its moves, and what the status says
 *   failover_claims.c  which claims exist              failover_pods.c    which pods exist
 *   failover_saved.c   what survives a restart */
#ifndef OP_RECONCILE_FAILOVER_INTERNAL_H
#define OP_RECONCILE_FAILOVER_INTERNAL_H

#include "operator/reconcile/failover.h"

#define SECOND INT64_C(1000000000)
#define OP_WITNESSES_MAX 4

struct op_failover_shard {
    struct op_term at;
    uint32_t recent; /* Failovers in a row with less than an hour between them, */
    int64_t last_ns; /* and the wall time of the last one. */
    /* Where else the weights were when a syncer last said so. These only tell whether a trial is worth starting. */
    bool has_checkpoint, has_remote_standby;
    uint32_t witnesses[OP_WITNESSES_MAX]; /* Digests of learner processes that are standbys; 0: unused. */
    /* The fallback claim. */
    uint32_t stored;             /* Digest of its uid when it was seen to hold weights; 0: never. */
    uint64_t round;              /* It holds at least this many rounds, */
    int64_t heard_ns;            /* as of this wall time, */
    double rounds_per_second;    /* and was gaining them at this rate. */
    char node[OP_NODE_NAME_MAX]; /* Where it was last mounted. During a trial, empty unless that node was at fault. */
    /* The trial. */
    uint64_t round_at_loss; /* An estimate of the fallback's rounds when its syncer was lost. */
    bool has_weights, is_from_learners;
    uint64_t trial_round;
    /* Claims that are left behind. */
    uint64_t floor; /* None is deleted before the shard has this many rounds. */
    uint32_t empty; /* This one never held weights; 0: none. */
    /* The rest is not saved. It is about the shard's current pod. */
    uint32_t pod; /* Digest of its uid. */
    uint32_t unanswered;
    bool is_electing, is_serving; /* At the last poll it was waiting for weights, or had them. */
    char loading[64];             /* What it said if it was reading its state; otherwise empty. */
    int64_t answered_ns;          /* Monotonic; initially when the pod was first seen, or found missing. */
    uint64_t pod_round, sample_round;
    int64_t sample_ns;
};

struct op_failover {
    uint32_t count;
    struct op_failover_shard *shards;
    bool is_direct; /* The operator runs the syncers' pods itself (failover_pods.c). */
};

struct op_failover_facts { /* One shard, during one call. */
    const struct op_failover_sight *sight;
    uint32_t index;
    struct op_failover_shard *shard;
    const struct op_pod *pod;                /* NULL: there is none. */
    const struct op_node *node;              /* The pod's; NULL: unknown. */
    const struct op_claim *claim, *fallback; /* NULL: it does not exist. */
    uint32_t claim_count;
    bool is_suspect; /* The pod cannot reach its volume, or we cannot reach its node. */
    bool is_doomed;  /* The fallback claim is being deleted, and the shard still depends on it. */
    int64_t silent_ns;
};

/* failover_saved.c */
DL_MUST_CHECK bool op_failover_reserve(struct op_failover *failover, uint32_t shards); /* False: no memory. */

/* failover_facts.c */
struct op_failover_facts op_failover_facts_of(struct op_failover *failover, const struct op_failover_sight *sight,
                                              uint32_t index);
/* Whether a learner that was a standby still runs, and the nodes of all its pods are ready. */
bool op_failover_has_witness(const struct op_failover_facts *facts);
/* Whether a learner from before the trial still runs. Any of them may yet bring it weights, not only a witness. */
bool op_failover_may_be_seeded(const struct op_failover_facts *facts);
/* The rounds that the fallback would hold if its syncer had gone on until this wall time. */
uint64_t op_failover_round_at(const struct op_failover_shard *shard, int64_t wall_ns);
/* Whether the StatefulSet's controller has seen the shard's current term. */
bool op_failover_is_recorded(const struct op_failover_facts *facts);
void op_failover_add(struct op_failover_plan *plan, struct op_failover_step step);

/* failover_claims.c and failover_pods.c. Call these only for a shard whose term is recorded. */
void op_failover_plan_claims(const struct op_failover_facts *facts, bool is_direct, struct op_failover_plan *plan);
void op_failover_plan_pod(const struct op_failover_facts *facts, bool is_direct, struct op_failover_plan *plan);

#endif
