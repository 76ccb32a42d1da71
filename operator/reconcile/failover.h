/* op_failover: decides when a syncer is given up together with its volume.
 *
 * A StatefulSet does not replace a pod whose node has stopped responding, and a local or zonal volume cannot follow it
 * anyway. The operator then starts a syncer with an empty volume, which continues from the learners
 * (syncer/failover/election.h). The steps are safe to repeat, and a new operator process resumes them:
 *
 *   1. Raise the shard's term in the StatefulSet's pod template. From now on the old syncer can be fenced off.
 *   2. Delete the claim. Kubernetes keeps it until no scheduled pod uses it.
 *   3. Force-delete the pod. The StatefulSet creates a new pod and a new claim.
 *
 * Two independent signals must agree that the syncer is gone: its node's heartbeat, and the operator's own polls.
 * Slowness alone never counts. Pure; any thread. */
#ifndef OP_RECONCILE_FAILOVER_H
#define OP_RECONCILE_FAILOVER_H

#include "operator/reconcile/pod.h"

#define OP_WITNESSES_MAX 4

struct op_failover_shard { /* What survives a restart of the operator. */
    uint32_t term;
    uint32_t recent; /* Failovers in a row with less than an hour between them, */
    int64_t last_ns; /* and the wall time of the last one. */
    /* From the syncer's last status: where else its weights are. */
    bool has_checkpoint, has_remote_standby;
    uint32_t witnesses[OP_WITNESSES_MAX]; /* op_witness_of learners that are standbys; 0: unused. */
};

/* Identifies the process in a learner's pod, since a restarted one has no weights. Never 0. */
uint32_t op_witness_of(const struct op_pod *pod);

struct op_failover_facts {
    const struct op_pod *pod;   /* The shard's syncer. */
    const struct op_node *node; /* NULL: unknown. */
    bool is_enabled;            /* The job allows it, and still needs this shard. */
    bool is_finishing;
    bool has_witness;     /* A witness still runs, and the nodes of all its pods are ready. */
    bool has_other_node;  /* Some node could take the replacement. */
    bool is_term_applied; /* A new pod would get the shard's current term. */
    bool is_claim_deleted;
    uint32_t unanswered;         /* Polls in a row. */
    int64_t silent_ns;           /* Since the syncer last answered. */
    int64_t learner_patience_ns; /* sync.joinTimeoutSeconds, after which learners exit and lose their weights. */
    int64_t now_ns;              /* Wall clock. */
};

enum op_failover_step {
    OP_FAILOVER_NONE,
    OP_FAILOVER_WATCH,     /* The syncer may be lost: ask again soon. */
    OP_FAILOVER_NO_SOURCE, /* It is lost, but its volume may hold the only copy of the weights. */
    OP_FAILOVER_RAISE_TERM,
    OP_FAILOVER_AWAIT_TERM,
    OP_FAILOVER_DELETE_CLAIM,
    OP_FAILOVER_DELETE_POD,
    OP_FAILOVER_RESTART, /* It came back after step 1, so it keeps its volume and only needs the new term. */
};
enum op_failover_step op_failover_next(const struct op_failover_shard *shard, const struct op_failover_facts *facts);
void op_failover_raise_term(struct op_failover_shard *shard, int64_t now_ns);

/* Writes a shard as an element of the array that `out` has open, and reads it again. */
void op_failover_save(const struct op_failover_shard *shard, struct dl_json_out *out);
void op_failover_restore(struct op_failover_shard *shard, const cJSON *saved);

#endif
