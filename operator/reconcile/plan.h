/* op_plan: decides which instances of a job (processes on this machine, or pods) should exist, from what is wanted
 * and what is observed. `diloco run` and the operator on a cluster both ask it.
 *
 * It is level-triggered: it gets the whole of both at any time, as often as one likes, and asking twice changes
 * nothing twice. What has to be remembered between two calls (incarnations, crash counts, backoff, starts that cannot
 * be seen yet) is in the planner. A new planner takes over from the observed instances and from what its
 * predecessor saved (op_planner_save). It stops no healthy instance even if that record is stale or missing.
 *
 * Rules:
 *
 *   Identity     Pools are known by name. A learner keeps its id while it is wanted. Every start of it is a new
 *                incarnation. A new learner gets the lowest id that nobody has. An id has one instance at a time,
 *                except that a lost one may still exist.
 *   Ends         A disruption is replaced at once and costs nothing: SIGKILL, SIGTERM, eviction, preemption, a node
 *                that was lost or shut down, a deletion, a syncer that saved its state and left (exit code 5), an
 *                exit with 0 that nobody asked for. A crash is any other exit, SIGSEGV and its like, and lack of
 *                memory: it is replaced after an exponential backoff and counts towards the restart budget of its
 *                kind. An instance that ran for `healthy_ns` starts again from zero; a learner must have taken steps
 *                for that long. Exit codes 2 (bad input) and 3 (refused) are tried again only after an edit. Repeated
 *                lives of less than 10 s back off, whatever ended them.
 *   Failure      When a syncer is given up, or all learners are, the job fails with that reason.
 *   Retry        While another learner is healthy, one that used up its budget gets another attempt every `retry_ns`.
 *   Nodes        New learners avoid a node on which learners keep crashing or cannot start, for a limited time
 *                (plan_nodes.c). Failed starts back off, but use up no budget.
 *   Shards       A job succeeds only when every shard has. When one succeeds, the others are told to finish, and one
 *                that is down is waited for, though not by all learners (plan_waiting.h). When one is stopped, all are.
 *   Scale-down   Those learners go first that do not run, then those that are not ready, then the disrupted, those
 *                without merged work, the outdated, the smallest, the most stale, the slowest, and last the highest
 *                id. A learner is asked to stop before it is stopped.
 *   Maximum      Instances that start, run or terminate are never more than `learners_max`, so a replacement waits
 *                for the place. Lost ones do not count: they are replaced without waiting for them to vanish.
 *   Gangs        A learner of several pods is one instance: it runs when all its pods run. When one of them fails, is
 *                taken away or is lost, the others are stopped, too, and a new incarnation starts. When some find room
 *                and others do not for `gang_pending_ns`, all are withdrawn, and the learner tries again later.
 *   Sizes        A learner of an elastic pool starts with the size that it has room for, and is restarted when it has
 *                room for more (size.h). It grows only while no other learner is starting. Its pods may stay for
 *                its next incarnation if that starts soon. Under Kueue a learner is never stopped for a resize, which
 *                would cost its quota or its place in the queue.
 *   Autoscalers  No timer withdraws a pod while an autoscaler says that its node is on its way.
 *   Scavenging   A pool asks for more learners in growing steps while each of them has a node or is promised one.
 *                Those that get none are withdrawn, and the pool backs off for two cooldowns at most. A start error
 *                stops the growth, and of the learners that fail to start only one stays (plan_scavenge.c).
 *   Yielding     There is one order for room (enum op_tier). Where the scheduler does not preempt, the last pods in it
 *                are withdrawn for one that finds no node or no quota. Other jobs give quota too (plan_yield.c).
 *   Evaluator    An evaluator script exists only while a learner has a node or the promise of one (plan_evaluator.c).
 *   Fallback     Another pool runs substitutes for replicas that get no node, until those train (plan_fallback.c).
 *   Joining      A learner that ends with 0 without having joined is given up. One that runs without joining is
 *                reported, and later restarted (plan_join.c).
 *   Templates    An instance that has never run is replaced when its template changes. In a job that rolls, one learner
 *                tries the new template while all other starts use the pool's proven one (plan_trial.h). If it passes,
 *                the others follow a few at a time (plan_rollout.c). An instance with another image is replaced.
 *   State        The last learner with the job's training state is not stopped on purpose before a successor or the
 *                syncers have confirmed that they have it (plan_keeping.h).
 *   Quota        While a syncer lacks quota nothing else starts, and the other pods are withdrawn one at a time, in the
 *                order for room (plan_quota.c).
 *   Hold         While learners have the only current copy of some weights, none that runs is stopped or resized, and
 *                a suspension or the end of the job waits. While they have work that a syncer has yet to merge
 *                (outage.h), resizes, scale-downs and a suspension wait for those that have joined.
 *   End          The syncers report that the job has ended. Then nothing is started any more; everything is given
 *                `finish_ns` to end by itself, then asked, then killed.
 *   Script       After training, scripts get `linger_ns`. The job succeeds only if the main learner's exits with 0, and
 *                that learner alone is started again after a disruption (plan_script.h).
 *
 * Pure: no I/O, no clock. Owned by one thread. */
#ifndef OP_RECONCILE_PLAN_H
#define OP_RECONCILE_PLAN_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"
#include "common/spec/spec.h"
#include "common/storage_notices.h"
#include "common/text/json.h"
#include "operator/reconcile/evidence.h"
#include "operator/reconcile/size.h"

#define OP_PLAN_CHANGES_MAX 128 /* A plan with more to do gives the rest at the next call, which is then due at once. */
#define OP_PLAN_TEXT_MAX 256
#define OP_POOL_NONE DL_SPEC_POOLS_MAX /* As a pool's index: the spec has no such pool. */
#define OP_NODE_NAME_MAX 254
#define OP_SUSPECT_NODES_MAX 16 /* Per job. One more replaces the entry that would expire first. */

enum op_kind { OP_SYNCER, OP_LEARNER, OP_EVALUATOR };
const char *op_kind_name(enum op_kind kind); /* "syncer", "learner", "evaluator" */

enum op_instance_state {
    OP_PENDING,  /* Accepted, not placed yet. */
    OP_STARTING, /* Placed; not running yet. */
    OP_RUNNING,
    OP_TERMINATING, /* Asked to stop, or about to be stopped; not gone. */
    OP_LOST,        /* Its node does not answer, or nobody can say how it is. */
    OP_ENDED,
};

/* How an instance ended. */
enum op_end {
    OP_END_EXIT,   /* `code` is the exit code; 128 + n, as shells and container runtimes say, counts as signal n. */
    OP_END_SIGNAL, /* `code` is the signal's number. */
    OP_END_OUT_OF_MEMORY,
    OP_END_OVER_LIMIT, /* The kubelet evicted it for exceeding its own storage limit. */
    OP_END_EVICTED,
    OP_END_PREEMPTED,
    OP_END_NODE_LOST,
    OP_END_NODE_SHUTDOWN,
    OP_END_STUCK, /* It stayed on its node for too long without running (pod_start.h). */
    OP_END_DELETED,
};

enum op_gpu_fault {
    OP_GPU_SOUND,
    OP_GPU_RETIRED, /* It is broken, and its device plugin no longer offers it. */
    OP_GPU_BROKEN,  /* A later pod on its node may get it again. */
};

/* One observed process or pod. */
struct op_instance {
    enum op_kind kind;
    uint32_t pool;        /* Learners: index into op_wanted.pools, or OP_POOL_NONE. */
    uint32_t id;          /* A syncer's shard, a learner's id, 0 for the evaluator. */
    uint64_t incarnation; /* >= 1 */
    enum op_instance_state state;
    int64_t since_ns;          /* When it entered the state. */
    int64_t started_ns;        /* When it began to run (OP_RUNNING and later), else when it was made. */
    bool ready;                /* Syncers: reachable. Learners: ready as Kubernetes has it; locally: running. */
    bool connected;            /* Learners: every syncer counts it as connected. */
    bool has_joined;           /* Learners: the syncers list it, even as one that has left. */
    bool is_absent;            /* Learners: the syncers are heard, and do not list it. */
    int64_t join_ns;           /* How long it may run without joining; 0: no limit. */
    bool disrupted;            /* Will be taken away soon: DisruptionTarget, a spot taint. */
    bool has_notice;           /* Its node is certain to end within minutes. */
    bool unschedulable;        /* With OP_PENDING. */
    bool must_yield;           /* A pod of higher priority needs its devices. */
    bool awaits_claim;         /* With OP_PENDING: a ResourceClaim of it has not been created yet, */
    const char *claim_refusal; /* because a quota has refused it with this message. Borrowed; NULL: none has. */
    enum op_gpu_fault gpu_fault;
    const char *faulty_node; /* With `gpu_fault`. Borrowed. */
    /* What autoscalers and the kubelet report (pod_events.h). */
    int64_t node_due_ns; /* With OP_PENDING: a node is on its way, until then at most; 0: none is. */
    bool is_refused;     /* With OP_PENDING: an autoscaler has said that it adds no node. */
    bool is_unsupported; /* With `is_refused`: the reason is that the pod names nodes. */
    bool is_pulling;     /* With OP_STARTING: an image is being pulled. */
    bool is_failing;     /* A pod of it is on a node, and an error keeps it from running (pod_start.h). */
    bool awaits_spares;  /* One of its spare pods is getting its node or its image. */
    uint64_t behind;     /* Versions of a fragment that a learner has yet to apply, the most over fragments. */
    double tokens_per_second;
    bool is_watched; /* Learners: the syncers are heard, so `step` shows whether it trains. */
    uint64_t step;
    bool has_merged; /* Learners: a push of its current process has been merged. */
    struct op_delivery delivery;
    bool lacks_state; /* Learners: it has yet to confirm that it has the job's training state. */
    bool is_main;     /* Learners: its script writes the job's results. */
    bool is_witness;  /* Learners: a replacement syncer could start from its weights. */
    bool is_paused;   /* Learners: its script is between steps for long, as in an evaluation. */
    enum op_end end;  /* How it ended (OP_ENDED), or how its last life ended before it was restarted in place. */
    int code;
    uint32_t restarts;        /* Times that it was started again in its place, under the same incarnation. */
    bool may_return;          /* With OP_ENDED: it can be started again in its place until it is removed. */
    uint32_t pods;            /* A learner's pods; 0 and 1 mean the same. */
    const char *node;         /* Borrowed; NULL: none. For an ended gang, the node of the pod that failed first. */
    bool avoids_nodes;        /* It was started with some nodes excluded. */
    bool is_outdated;         /* It has never run, and its template has changed since it was created. */
    bool has_other_image;     /* Its tag has given it another image than the one that its template has trained with. */
    bool is_edited;           /* An edit of the job has changed what it would be created from. */
    bool has_proven_template; /* With `is_edited`: it was created from its pool's proven template. */
    bool has_start_error;     /* With OP_END_STUCK: the kubelet reported an error, so it was not merely slow. */
    bool is_rejected; /* With OP_ENDED: its node ended it, and may do so to every replacement (end_reasons.h). */
    uint32_t size;    /* A learner's pods, or its ranks on one machine. */
    uint32_t room;    /* On a cluster: its pods and spare pods that have a node and can keep it. */
    /* op_instances_join sets these, for learners of several pods. */
    uint32_t pods_seen, pods_up, pods_placed; /* Those observed; those not ended; those that have a node. */
    uint32_t pods_lost;
    int64_t first_left_ns; /* When the first pod ended with 0 while others go on; 0: none did. */
};

/* Joins instances that are pods of one learner's incarnation into one, as the planner expects them. Works in place,
 * changes the order, and returns the new number. */
uint32_t op_instances_join(struct op_instance *instances, uint32_t count, int64_t now_ns);

struct op_limits {
    uint32_t learner_crashes_max, syncer_crashes_max, evaluator_crashes_max; /* In a row; one more gives up. */
    int64_t backoff_first_ns, backoff_max_ns;                                /* Doubles from one to the other. */
    int64_t healthy_ns;    /* A life of at least this resets crash count and backoff. */
    int64_t clean_exit_ns; /* Least wait after an exit with 0: the end of the job may not have been seen yet. */
    int64_t expect_ns;     /* A start that cannot be observed for so long is made again under the same incarnation. */
    int64_t finish_ns;     /* From the job's end (or the wish to stop it) until instances are asked one by one. */
    /* After a job that has succeeded a trainer of the user's own may go on for so long, to save or to evaluate, before
     * it is asked. 0: it is the built-in one, which has nothing left to do. */
    int64_t linger_ns;
    int64_t grace_ns;  /* From there until they are killed. 0: never (a kubelet does it). */
    int64_t retry_ns;  /* Wait before a learner that was given up for crashes is tried again. 0: never. */
    int64_t settle_ns; /* How long room, or the lack of it, has to last before a learner is resized for it. */
};
extern const struct op_limits op_limits_default;
#define OP_CLUSTER_RETRY_NS INT64_C(600000000000) /* For limits.retry_ns. */

enum op_halt_cause { OP_HALT_NONE, OP_HALT_INVALID, OP_HALT_FAILS, OP_HALT_ABSENT, OP_HALT_REFUSED, OP_HALT_LOSS };
extern const char *const op_halt_names[];

struct op_halt { /* Why a trial has failed. */
    enum op_halt_cause cause;
    uint32_t learner;
    double loss, others_loss; /* With OP_HALT_LOSS. */
};

enum op_edit_work { OP_WORK_NONE, OP_WORK_MERGED, OP_WORK_ROLLED_BACK }; /* What an edit has done to the model. */
extern const char *const op_edit_work_names[];

/* What has become of a pool's current template, while an earlier one is the proven one. All zero for a new template.
 * Each plan returns it, and the caller keeps it for as long as the template stays the same. */
struct op_pool_trial {
    uint32_t edit;       /* Numbers the job's edits that are not proven yet, from 1. */
    uint64_t acceptance; /* As in op_wanted, at the last plan. */
    bool came_at_rest;   /* The job was suspended then, and has not trained with another template since. */
    bool has_passed;     /* A learner has passed with it. */
    bool is_accepted;    /* The owner has waived the evidence. */
    struct op_halt halt;
    uint64_t held_by; /* Another pool's template of the same edit, which has failed; 0: none. */
    enum op_edit_work work;
};

static inline bool op_pool_trial_is_halted(const struct op_pool_trial *trial)
{
    return trial->halt.cause != OP_HALT_NONE || trial->held_by != 0;
}

struct op_wanted_pool {
    char name[DL_SPEC_NAME_MAX];
    uint32_t replicas;
    bool scavenges;
    uint32_t scavenge_max; /* Learners of this pool, the steady ones included. */
    int64_t pending_ns, cooldown_ns;
    uint32_t fallback_pool, fallback_max; /* Where substitutes for its replicas run, and how many at most; 0: none. */
    int64_t gang_pending_ns; /* Bound of the time for which a learner holds room for only some of its pods. */
    struct op_sizes sizes;
    bool is_queued;       /* Kueue admits each incarnation anew, at one size. */
    bool is_all_or_none;  /* A gang scheduler places its pods. */
    bool is_tied_to_zone; /* A learner's first pod prefers the job's zone, and the others have to follow it. */
    uint32_t displaces;   /* A bit for each pool whose scavenged learners, or evaluator, are withdrawn for this one. */
    /* The caller remembers each pool's proven template. With neither of these two, it knows none. */
    bool is_proven;    /* That is the current template. */
    bool has_proven;   /* That is an earlier template. */
    bool has_new_data; /* With `has_proven`: the data revision has changed since, so losses are not comparable. */
    uint64_t template; /* A digest of the current template, whatever the pool's name. */
    struct op_pool_trial trial;
};

/* The longest time for which a scavenging pool does not ask for capacity. Nothing else shows that capacity is back: an
 * autoscaler adds no node unless a pod asks, and the operator does not see other workloads' pods end. */
static inline int64_t op_pool_longest_wait_ns(const struct op_wanted_pool *pool)
{
    return 2 * pool->cooldown_ns;
}

/* The order for room, from the last to the first. */
enum op_tier {
    OP_TIER_NONE,
    OP_TIER_FURTHER, /* A scavenged learner of a job that has another learner. */
    OP_TIER_EVALUATOR,
    OP_TIER_FIRST,   /* A job's only learner, if that is a scavenged one. */
    OP_TIER_REGULAR, /* One of a pool's replicas. It never gives way to another job. */
    OP_TIER_SYNCER,
};

struct op_room {        /* What a plan tells the other jobs of its namespace. */
    enum op_tier gives; /* The last pod in the order that the job could withdraw. */
    enum op_tier takes; /* Quota is being freed for a pod of this tier. */
    uint32_t regular;   /* The regular learners that it wants now. */
    bool has_leaver;    /* A pod that has given way still exists. */
    bool asks;          /* Another job should now withdraw one pod, of the tier that op_neighbors gives. */
    uint64_t standing;  /* With `asks`: a digest that changes when a pod frees some of that quota. */
};

struct op_neighbors {   /* What those jobs have told. */
    enum op_tier gives; /* The last in the order that one of them could withdraw. */
    enum op_tier takes; /* The first in the order for which one of them frees quota. */
    enum op_tier asks;  /* This plan should withdraw one pod that ranks lower. */
    uint32_t regular;   /* The regular learners that they want, if a quota refuses this job. */
    bool has_leaver;    /* The pod that this job has asked for still exists. */
};

/* Whether another job's pod makes way for one of the tier `above`, instead of the job's own `victim`. */
static inline bool op_neighbors_go_first(const struct op_neighbors *neighbors, enum op_tier victim, enum op_tier above)
{
    return neighbors->gives != OP_TIER_NONE && neighbors->gives < (victim != OP_TIER_NONE ? victim : above);
}

enum op_stop_wish { OP_WISH_NONE, OP_WISH_STOP, OP_WISH_KILL };

struct op_wanted {
    uint64_t generation;      /* A change means an edit, which gives all that were given up another chance. */
    uint64_t learner_retries; /* A change gives that chance only to the learners. */
    uint32_t shards;
    bool syncers_by_set; /* A StatefulSet keeps `syncers_wanted` syncers, so no change ever names one. */
    bool evaluator;
    bool holds_evaluator;         /* It cannot be started yet. */
    bool evaluator_yields;        /* It takes devices like those of the first pool. */
    bool evaluator_is_optional;   /* It does not write the weights: a job may succeed without it. */
    uint32_t evaluator_displaces; /* A bit for each pool that can use the same nodes as the evaluator. */
    uint32_t learners_max;
    uint32_t remote_learners; /* Connected by invitation. They count towards `learners_max`. */
    uint32_t learner_ids;     /* Learners' ids stay below this; 0: no limit. */
    /* The learners belong to a job elsewhere. A refusal may be lifted there, so it is retried and fails nothing. */
    bool is_guest;
    bool keeps_syncers; /* With `suspend`: only learners stop. */
    uint32_t pool_count;
    struct op_wanted_pool pools[DL_SPEC_POOLS_MAX];
    struct op_wanted_pool proven_pools[DL_SPEC_POOLS_MAX]; /* With `has_proven`: the shape that it gives. */
    bool rolls;                                            /* Edits replace running learners. */
    uint64_t edit;                                         /* A digest of the pools' templates. */
    uint64_t acceptance; /* The owner changes this to accept the current edit; 0: never done. */
    uint32_t quorum;     /* Learners that a round needs. */
    bool is_quota_full;  /* A quota has refused the last pod. */
    bool suspend;
    bool rolls_back;      /* With `suspend`: a rollback follows, which removes the stored optimizer state. */
    int64_t started_ns;   /* Start of the job; 0: the planner's first call. */
    int64_t deadline_ns;  /* Bound of the job's life from its start; 0: none. */
    bool endpoints_known; /* Learners have somewhere to connect to. */
    bool needs_quota;     /* A syncer cannot be created until other pods leave. */
    uint64_t quota_usage; /* With `needs_quota`: as from op_quota_usage. */
    struct op_neighbors neighbors;
    bool withdraws_all;     /* The job has not trained, and its syncers cannot serve learners or the evaluator. */
    bool stops_syncers;     /* With `withdraws_all`. */
    const char *setup_wait; /* Why a new job is still Pending, whatever runs; NULL: it is not. */
    bool holds_learners;    /* They have the only current copy of some weights. */
    bool holds_work;        /* They have trained without a syncer, and that is not merged yet. */
    bool is_budget_spent;   /* No syncer is heard, and the learners must have used the budget by now. */
    bool is_status_stale;   /* What the syncers said of the learners may no longer be true. */
    /* The script has finished before this planner's time. The caller clears this if the job has more to train. */
    bool has_script_finished;
    enum op_stop_wish wish;
    uint64_t incarnation_base; /* First incarnations are above it: an earlier planner may have given the lower ones. */
    /* Nodes added, freed or removed so far. A change ends the backoff of scavenging pools. */
    uint64_t capacity_changes;
    const uint32_t *rooms; /* On one machine: each learner id's room for ranks. Borrowed. NULL on a cluster. */
    struct op_limits limits;
};

static inline bool op_wanted_is_local(const struct op_wanted *wanted)
{
    return wanted->rooms != NULL;
}

/* Whether learners and the evaluator are the user's own programs, and not the built-in ones. */
static inline bool op_wanted_runs_scripts(const struct op_wanted *wanted)
{
    return wanted->limits.linger_ns > 0;
}

/* Sets what the pool's spec says about the pods of one learner. */
void op_wanted_shape_pool(const struct dl_pool_spec *from, struct op_wanted_pool *pool);

/* Wanted instances of a spec. Pools get their own replicas in order, as far as learners.replicas goes; what is left
 * goes to the last pool. So `learners.replicas` (the scale subresource) is always the sum, and the last pool is the one
 * that moves. */
void op_wanted_from_spec(const struct dl_spec *spec, uint32_t replicas, struct op_wanted *wanted);

/* Finds a pool by name. An unknown name gives OP_POOL_NONE. */
uint32_t op_wanted_pool_index(const struct op_wanted *wanted, const char *name);

/* Whether a start in this pool can use a proven template instead of the current one. */
static inline bool op_wanted_has_proven(const struct op_wanted *wanted, uint32_t pool)
{
    return wanted->rolls && pool < wanted->pool_count && wanted->pools[pool].has_proven;
}

struct op_final_main { /* The main learner of a job that has ended. */
    uint32_t learner;  /* Its id plus 1; 0: there is none, or the job has not ended. */
    bool is_remote;
    bool passes_on; /* The syncers give the role to its successor, or to the first learner if there is none. */
};
struct dl_job_status;
struct op_final_main op_final_main_of(const struct dl_job_status *first_shard);

/* What the syncers say of the job as a whole. */
struct op_progress {
    bool finishing;              /* The budget is reached: learners are not replaced any more. */
    bool is_spent;               /* The tokens are trained, but the job may still wait for a shard. */
    int result;                  /* enum dl_stop_result once the job has ended, else -1. */
    bool succeeded;              /* Some shard has ended with success: so will the others, once they are told. */
    enum dl_final_upload upload; /* The shards' states combined. */
    struct op_final_main main;
    struct dl_keeping keeping;
    bool is_keeping_unknown; /* The syncers may keep artifacts, and their first answer is still to come. */
    bool stopped;            /* Some shard has ended on request. */
    uint64_t ended, silent;  /* A bit for each shard that has a result, and for each that does not answer. */
    uint32_t fragments;      /* 0: unknown. */
    int64_t heard_ns;        /* When a syncer last answered, on any clock. The planner only looks for changes. */
};

enum op_reason {
    OP_REASON_NONE,
    OP_REASON_WANTED,      /* First start. */
    OP_REASON_REPLACEMENT, /* Start after an end. */
    OP_REASON_SCALE_DOWN,
    OP_REASON_UNSCHEDULABLE,
    OP_REASON_NODE_LOST,
    OP_REASON_SUSPENDED,
    OP_REASON_COMPLETED,
    OP_REASON_STOP_REQUESTED,
    OP_REASON_DEADLINE_EXCEEDED,
    OP_REASON_TIMED_OUT,        /* The syncers reported a timeout. */
    OP_REASON_SYNCER_FAILED,    /* The syncers reported a failure. */
    OP_REASON_BAD_INPUT,        /* Exit code 2. */
    OP_REASON_REFUSED,          /* Exit code 3. */
    OP_REASON_CRASH_LOOP,       /* Restart budget used up. */
    OP_REASON_EVALUATOR_FAILED, /* As the result of a job: its weights were not exported. */
    OP_REASON_GANG_BROKEN,      /* Another pod of the same learner is gone. */
    OP_REASON_WAITING,          /* For learners, syncers, a backoff. */
    OP_REASON_TEMPLATE_CHANGED,
    OP_REASON_SYNCER_NEEDS_QUOTA,
    OP_REASON_RESIZE,
    OP_REASON_NOT_JOINED,
    OP_REASON_NODE_TERMINATING,
    OP_REASON_LEARNER_NEEDS_ROOM,
    OP_REASON_SYNCER_AWAY,
    OP_REASON_EVALUATOR_NEEDS_ROOM,
    OP_REASON_OTHER_JOB_NEEDS_QUOTA,
    OP_REASON_NOTHING_TO_EVALUATE,
    OP_REASON_SCRIPT_FAILED, /* Training is complete, but the main learner's script did not finish. */
    OP_REASON_EXPORT_FAILED, /* Only `diloco run` ends so. The operator keeps trying. */
    OP_REASON_IMAGE_DIFFERS,
    OP_REASON_OTHER_POD_NEEDS_DEVICES,
    OP_REASON_GPU_BROKEN,
    OP_REASON_CLAIM_OVER_QUOTA,
    OP_REASON_COUNT
};
const char *op_reason_name(enum op_reason reason); /* "ScaleDown", ...: for conditions and events. */

enum op_job_phase {
    OP_JOB_PENDING, /* No syncer is up yet. */
    OP_JOB_RUNNING,
    OP_JOB_SUSPENDING, /* Something still runs. */
    OP_JOB_SUSPENDED,
    OP_JOB_FINISHING,
    OP_JOB_SUCCEEDED, /* This and the following are terminal: every instance is gone. */
    OP_JOB_STOPPED,
    OP_JOB_FAILED,
};
const char *op_job_phase_name(enum op_job_phase phase);
static inline bool op_job_is_over(enum op_job_phase phase)
{
    return phase == OP_JOB_SUCCEEDED || phase == OP_JOB_STOPPED || phase == OP_JOB_FAILED;
}

enum op_change_type {
    OP_START,      /* Start the instance named by kind, id and incarnation, in `pool`. */
    OP_STOP,       /* Ask it to stop: SIGTERM, delete with its grace period. */
    OP_KILL,       /* End it now. */
    OP_FORGET,     /* The planner has taken note of its end: remove what is left of it. */
    OP_STOP_JOB,   /* Ask the syncers to end the job (they tell the learners). Names no instance. */
    OP_FINISH_JOB, /* One shard has succeeded: tell the other syncers to finish as well. */
    OP_UPLOAD,     /* Ask the syncers for a last checkpoint in the bucket. */
    OP_KEEP_STATE, /* Have the syncers ask this learner to store its optimizer state and leave. */
};

struct op_change {
    enum op_change_type type;
    enum op_kind kind;
    uint32_t pool, id;
    uint64_t incarnation;
    enum op_reason reason;
    bool avoids_nodes;   /* With OP_START: exclude op_planner_avoided_nodes. */
    bool needs_new_node; /* With `avoids_nodes`: no other node has room, and the autoscaler accepts no node names. */
    bool leaves_zone;    /* With OP_START of a learner that is tied to a zone: it prefers none. */
    bool uses_proven;    /* With OP_START of a learner: from its pool's proven template. */
    uint32_t size;       /* With OP_START of a learner: its pods, or its ranks on one machine. */
};

struct op_plan_pool {
    uint32_t desired, running, connected;
    uint32_t surplus;           /* Its learners with a node, beyond the regular ones. */
    uint32_t scavenged;         /* So many of `desired` are beyond the pool's replicas. */
    uint32_t lent, lent_before; /* Its replicas that have a substitute in its fallback pool; and before this call. */
    bool is_covered;            /* All that lack a node have one. */
    uint32_t size, shrunk;      /* The running learners' sizes added up; how many of them are below the full size. */
    uint32_t excluded;          /* Not 0: this call has excluded the sizes up to this one, */
    int64_t excluded_ns;        /* for so long. */
    bool may_lack_room;         /* It scavenges, and backs off or has a learner without a node. */
    bool is_over_quota;         /* A quota refuses one of its learners. */
    bool is_newly_proven;       /* Remember its current template as the proven one. */
    bool is_idle;               /* None of its learners has a node, or has failed. */
    struct op_pool_trial trial;
};

enum op_absence { OP_ABSENCE_NONE, OP_ABSENCE_RUNS, OP_ABSENCE_EXITS }; /* What a learner does instead of joining. */

/* What keeps a rollout from replacing more learners. */
enum op_rollout_wait {
    OP_ROLLOUT_FREE,
    OP_ROLLOUT_STARTING, /* A learner is on its way. The values below mean that the rollout has halted. */
    OP_ROLLOUT_NO_ROOM,
    OP_ROLLOUT_NOT_TRAINING,
    OP_ROLLOUT_FAILING,
    OP_ROLLOUT_NO_STORAGE, /* The next learner to go has the only copy of the state, and the syncers have no room. */
};

struct op_plan_rollout {
    uint32_t outdated;
    enum op_rollout_wait wait;
    uint32_t awaited_id;  /* The learner that it waits for; UINT32_MAX: none in particular. */
    uint32_t failed_pool; /* The most recently edited pool whose template has failed; OP_POOL_NONE: none. */
};

struct op_plan {
    enum op_job_phase phase;
    enum op_reason reason;
    char message[OP_PLAN_TEXT_MAX];
    char
        unfinished[OP_PLAN_TEXT_MAX + 64]; /* Names the scripts whose work after training was cut short, or is empty. */
    /* A bit for each shard that should run and does not answer. Once the job ends: as it was at that moment. */
    uint64_t absent_shards;
    bool is_waiting; /* The budget is used, and the job waits for those shards. */
    bool is_evaluator_given_up;
    bool spares_evaluator; /* The job has nothing to evaluate. */
    struct op_room room;
    bool is_drained;        /* No learner or evaluator is up. */
    const char *state_loss; /* Why this plan loses the optimizer state; NULL: it does not. */
    bool is_keeping;        /* A learner stays to store it. */
    bool is_uploading;      /* The syncers stay for their last upload. */
    bool is_resizing;       /* A learner is between two incarnations, and pending spare pods would take its nodes. */
    uint32_t desired, running, connected, starting, terminating, waiting, given_up; /* Numbers of learners. */
    uint32_t crash_looping; /* Learners that are down after repeated crashes and will be tried again. */
    uint32_t given_up_id;   /* One of those given up, and why. */
    enum op_reason given_up_reason;
    uint32_t restarts;             /* Restarts of learners after failures and disruptions, since the last plan. */
    uint32_t failures, failing_id; /* The most recent failures that one learner has had, and that learner. */
    struct op_plan_rollout rollout;
    enum op_absence absence;
    uint32_t absent_id; /* One learner of which that is true. */
    struct op_plan_pool pools[DL_SPEC_POOLS_MAX];
    uint32_t syncers_ready, syncers_wanted;
    uint32_t change_count;
    struct op_change changes[OP_PLAN_CHANGES_MAX];
    int64_t next_ns; /* Plan again by then at the latest; INT64_MAX: only when something changes. */
};

struct op_planner; /* Opaque. */
DL_MUST_CHECK enum dl_rc op_planner_new(struct op_planner **out, struct dl_err *err);
void op_planner_free(struct op_planner *planner); /* NULL is fine. */

/* Counts the instances as a plan does, for a job whose spec allows no plan. Sets nothing else. */
void op_plan_count(const struct op_wanted *wanted, const struct op_instance *instances, uint32_t count,
                   struct op_plan *plan);

/* Makes the plan. `instances` may be in any order. Once a phase is terminal it stays. */
void op_plan_make(struct op_planner *planner, const struct op_wanted *wanted, const struct op_progress *progress,
                  const struct op_instance *instances, uint32_t count, int64_t now_ns, struct op_plan *plan);

/* Renumbers all that is remembered of pools to match `wanted`, by their names. Every plan does so first. Call it after
 * an edit if the planner may be used before the next plan. */
void op_planner_follow_pools(struct op_planner *planner, const struct op_wanted *wanted);

/* A planned start could not be made (no process, quota, 403): it is tried again after a backoff. */
void op_plan_on_start_failed(struct op_planner *planner, const struct op_wanted *wanted, const struct op_change *start,
                             int64_t now_ns);

/* The same for a start whose pod is invalid or forbidden. Call this in addition. */
void op_plan_on_start_rejected(struct op_planner *planner, const struct op_change *start);

/* The same for each pod that a ResourceQuota has refused, with the API server's message. Call this in addition. */
void op_plan_on_quota_refusal(struct op_planner *planner, const struct op_change *start, uint32_t rank,
                              const char *message, int64_t now_ns);
/* Whether a quota has refused the last start of some wanted learner or of the evaluator. */
bool op_planner_is_over_quota(const struct op_planner *planner);
/* Whether a quota has refused the claim of this learner's or evaluator's last pod, and may do so again. */
bool op_planner_awaits_claim_quota(struct op_planner *planner, const struct op_change *start);

/* An instance was seen and is gone again, maybe both between two calls. */
void op_plan_on_gone(struct op_planner *planner, enum op_kind kind, uint32_t id, uint64_t incarnation, int64_t now_ns);

/* Whether the planner wants this instance to exist, now or after a backoff (or it was given up, but
 * its place is kept). */
bool op_planner_wants(const struct op_planner *planner, enum op_kind kind, uint32_t id);

/* Why an instance will not be started again (BadInput, Refused, CrashLoop), or OP_REASON_NONE. */
enum op_reason op_planner_given_up(const struct op_planner *planner, enum op_kind kind, uint32_t id);

/* How many incarnations of a learner in a row were stuck or rejected. Its next step resets that. */
uint32_t op_planner_failed_starts(const struct op_planner *planner, uint32_t id);
/* Whether a wanted learner has failed to start repeatedly. */
bool op_planner_has_failing_starts(const struct op_planner *planner);

/* Lists the nodes that new learners should avoid and returns their number. Names are borrowed until the next plan. */
uint32_t op_planner_avoided_nodes(const struct op_planner *planner, const char *names[OP_SUSPECT_NODES_MAX]);

struct op_spares { /* The spare pods that a learner should have, as of the last plan. */
    uint32_t count, pool;
    uint64_t incarnation;
};
struct op_spares op_planner_spares(const struct op_planner *planner, uint32_t id);
/* Whether the pods of an incarnation that is over are of use to the next one, as of the last plan. */
bool op_planner_keeps_pods(const struct op_planner *planner, uint32_t id, uint64_t incarnation);

/* Writes what cannot be observed again into the object that `out` has open. It changes only when something happens. */
void op_planner_save(const struct op_planner *planner, const struct op_wanted *wanted, struct dl_json_out *out);
/* Loads such an object, parsed by dl_json_parse, before the first plan. Invalid entries are ignored. */
void op_planner_restore(struct op_planner *planner, const struct op_wanted *wanted, const cJSON *saved);

/* Whether this end counts towards a restart budget. */
bool op_end_is_crash(enum op_end end, int code);

#endif
