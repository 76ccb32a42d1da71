/* What the planner remembers between two calls. Only the planner's own sources (plan*.c) include this. */
#ifndef OP_RECONCILE_PLAN_INTERNAL_H
#define OP_RECONCILE_PLAN_INTERNAL_H

#include "operator/reconcile/plan.h"

/* A slot has room for one instance at a time: one shard's syncer, one learner id, or the evaluator. */
struct op_slot {
    enum op_kind kind;
    uint32_t id, pool;
    bool exists;  /* Somebody wants the instance, or it is still leaving. */
    bool leaving; /* It was chosen to go, and is asked to stop until it is gone. */
    bool given_up;
    bool is_finished;      /* The syncer ended with exit code 0: its work is done. */
    enum op_reason reason; /* Why it was given up, or why the next start is made. */
    uint64_t incarnation;  /* The newest one that was started; 0: none yet. */
    uint64_t counted;      /* Ends up to this incarnation have been dealt with. */
    bool expected;         /* It was started and has not been observed yet. */
    int64_t expected_since_ns;
    bool seen;   /* `incarnation` has been observed. */
    bool is_new; /* Learners: this planner has started `incarnation`, which has never been connected. */
    /* All pods of `incarnation` have been observed, or some are gone already: one that is missing will not appear. */
    bool is_whole;
    int64_t half_since_ns; /* Since when some of its pods have room and others find none; 0: they do not. */
    uint32_t withdrawals;  /* Times in a row that it was taken back for that. */
    bool takes_any_node;   /* It found no room outside the avoided nodes, so its next start excludes none. */
    bool needs_new_node;   /* As in op_change, for its next start. */
    bool needed_new_node;  /* The same for `incarnation`. */
    int64_t seen_started_ns;
    int64_t next_start_ns;
    uint32_t crashes, short_lives; /* In a row. */
    uint32_t failed_starts;        /* As in op_planner_failed_starts. */
    bool is_watched; /* Its health is judged by its steps, since a learner that hangs or loads also runs. */
    uint64_t step;
    int64_t stepping_since_ns;                /* When `step` first rose after the last end; 0: it has not. */
    uint32_t restarts;                        /* Restarts in place of this incarnation that have been dealt with. */
    int last_code;                            /* Exit code of the last end that was no disruption; 0: none. */
    bool has_joined;                          /* The syncers have listed `incarnation`. */
    int64_t absent_since_ns, exited_since_ns; /* Since when it has run, or been over, without that; 0: it has not. */
    uint32_t absent_exits, absent_restarts;   /* Incarnations in a row that ended, or were stopped, without it. */
    struct op_sizing sizing;
    bool was_started_here;   /* This planner has started `incarnation`. */
    uint32_t room;           /* The room for its next start on a cluster; 0: unknown. */
    uint32_t spares;         /* Spare pods that it should have. */
    int64_t moving_until_ns; /* Until then at most, it is on its way back to its nodes. */
    int64_t kept_until_ns;   /* Until then at most, the pods of `incarnation` wait for the next one. */
    bool keeps_pods;
    /* These are valid during one call of the planner. */
    const struct op_instance *current; /* The instance of the newest incarnation, if it is alive. */
    uint32_t alive; /* Observed instances of any incarnation that are pending, starting, running or terminating. */
};

struct op_scavenging {
    uint32_t extra; /* Learners beyond the pool's replicas. */
    int64_t grown_ns, backoff_until_ns;
    uint32_t step;     /* Learners that the last growth added; 0: it has failed, or there was none. */
    uint32_t failures; /* In a row. */
    bool has_grown;
    bool last_failed;
    bool is_autoscaled; /* An autoscaler has answered one of its pods. */
    bool has_adopted;   /* A learner that an earlier planner started has appeared, and `extra` may not cover it. */
};

struct op_fallback {
    uint32_t lent;    /* Replicas that have a substitute in the fallback pool. */
    uint32_t doubled; /* So many of those are also asked for in their own pool. */
};

struct op_suspect_node {
    char name[OP_NODE_NAME_MAX];
    uint32_t crashes;
    int64_t last_crash_ns;
};

struct op_planner {
    uint32_t suspect_count;
    struct op_suspect_node *suspects;     /* Room for OP_SUSPECT_NODES_MAX, allocated at the first crash. */
    uint32_t syncer_count, learner_count; /* Numbers of slots; they grow with what is wanted and seen. */
    struct op_slot *syncers, *learners;
    struct op_slot evaluator;
    struct op_scavenging scavenging[DL_SPEC_POOLS_MAX];
    struct op_fallback fallbacks[DL_SPEC_POOLS_MAX];
    struct op_size_record size_records[DL_SPEC_POOLS_MAX];
    bool is_started;
    bool had_syncers; /* All were ready once: learners that run train on without them. */
    bool had_remote;  /* Invited learners have joined. They may be cut off now and return later. */
    int64_t started_ns;
    uint64_t generation, capacity_changes;
    int64_t withdrawn_ns;    /* When the last instance that gave its quota to a syncer was gone. */
    bool is_withdrawing;     /* Some instance was still leaving at the previous call. */
    bool is_suspended;       /* The job is suspended, so every end is wanted. */
    int64_t upload_since_ns; /* Since when the syncers are kept for their last upload; 0: they are not. */
    bool is_upload_over;     /* The syncers of a suspended job were let go. */
    bool is_upload_missed;   /* The bucket then lacked their last checkpoint. */
    bool is_ending;
    bool ask_syncers; /* The planner has to tell the syncers that the job ends. */
    bool at_once;     /* There is nothing to wait for: everyone is asked to stop now. */
    int64_t ending_since_ns;
    int64_t succeeded_since_ns; /* When a shard was first seen to have succeeded; 0: not yet. */
    enum op_job_phase outcome;
    enum op_reason outcome_reason;
    bool is_over;
    /* These are valid during one call of the planner. */
    const struct op_wanted *wanted;
    const struct op_progress *progress;
    int64_t now_ns;
    struct op_plan *plan;
};

/* plan.c */
/* Allocates slots for what is wanted and for these instances. */
void op_planner_make_slots(struct op_planner *planner, const struct op_wanted *wanted,
                           const struct op_instance *instances, uint32_t count);
struct op_slot *op_planner_slot(struct op_planner *planner, enum op_kind kind,
                                uint32_t id); /* NULL: there is no such slot. */
bool op_planner_add(struct op_planner *planner, enum op_change_type type, const struct op_slot *slot,
                    uint64_t incarnation, enum op_reason reason); /* False: the plan is full, or the learner is held. */
/* Stops the slot's newest incarnation, whose end then costs no backoff. False: the plan is full. */
bool op_planner_withdraw(struct op_planner *planner, struct op_slot *slot, enum op_reason reason);
void op_planner_wake(struct op_planner *planner, int64_t at_ns);
/* Whether the time has come. If not, the planner is woken then. */
bool op_planner_is_due(struct op_planner *planner, int64_t at_ns);
/* Whether a node is on its way for this pending instance. If so, the planner is woken when it is overdue. */
bool op_planner_awaits_node(struct op_planner *planner, const struct op_instance *instance);
void op_planner_end(struct op_planner *planner, enum op_job_phase outcome, enum op_reason reason);

/* plan_end.c */
/* Whether the job is over by now, and with what result. */
void op_planner_decide_end(struct op_planner *planner);
/* Takes down a job that ends: learners and evaluator first, then the syncers. Sets is_over once nobody is left. */
void op_planner_tear_down(struct op_planner *planner);
/* Takes down a job that is to be suspended, in the same order. */
void op_planner_suspend(struct op_planner *planner);
/* Asks an instance to stop, and kills it after the grace period where no kubelet does. */
void op_planner_ask_or_kill(struct op_planner *planner, const struct op_slot *slot, enum op_reason reason);
/* Whether the token budget is reached: running instances finish, no others are started. */
bool op_planner_is_last(const struct op_planner *planner);
bool op_slot_is_up(const struct op_slot *slot); /* Whether it is observed alive, or was started and is expected. */
uint32_t op_slots_up(const struct op_slot *slots, uint32_t count);

/* plan_observe.c */
void op_planner_observe(struct op_planner *planner, const struct op_instance *instances, uint32_t count);
void op_planner_back_off(struct op_planner *planner, const struct op_limits *limits, struct op_slot *slot,
                         bool is_crash);

/* plan_gang.c */
/* Looks at the newest incarnation of a learner of several pods. Turns its state into OP_ENDED when it has to be
 * replaced for what is missing. Withdraws it when it holds room for some of its pods in vain. */
void op_planner_judge_gang(struct op_planner *planner, struct op_slot *slot, struct op_instance *gang);
/* There may be more room now: learners that were withdrawn try again at once. */
void op_planner_retry_gangs(struct op_planner *planner);

/* plan_join.c */
/* Takes in the slot's newest incarnation. True: it has ended, but whether it had joined is not known yet. */
bool op_planner_observe_join(struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance);
/* Counts an end without joining. True: the learner should be given up. */
bool op_planner_counts_out(struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance);
/* Reports learners that run without joining, and restarts them at their limit. */
void op_planner_restart_absent(struct op_planner *planner);
void op_planner_report_exits(const struct op_planner *planner, struct op_plan *plan);

/* plan_size.c */
/* The size of the slot's next start. False: it has to wait for room. */
bool op_planner_choose_size(const struct op_planner *planner, const struct op_slot *slot, uint32_t *size);
/* These two take in the slot's newest incarnation. */
void op_planner_size_on_alive(struct op_slot *slot, const struct op_instance *instance);
void op_planner_size_on_end(struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance);
void op_planner_size_on_refusal(struct op_planner *planner, const struct op_wanted *wanted, struct op_slot *slot);
/* A learner is withdrawn because some of its pods found no node. True: it can start at once with the others. */
bool op_planner_size_on_withdrawal(struct op_planner *planner, struct op_slot *slot, const struct op_instance *gang);
/* Whether this end is blamed on the learner's size, which is then excluded. */
bool op_planner_excludes_size(struct op_planner *planner, struct op_slot *slot, enum op_end end, int code);
/* Withdraws the learners that should have another size. */
void op_planner_resize(struct op_planner *planner, bool may_start);
bool op_slot_is_shrunk(const struct op_wanted *wanted, const struct op_slot *slot);

/* plan_nodes.c */
/* Counts crashes of learners against a node. NULL is fine. */
void op_planner_blame_node(struct op_planner *planner, const char *node, uint32_t crashes, int64_t at_ns);
/* Has new learners avoid a node at once. */
void op_planner_avoid_node(struct op_planner *planner, const char *node);
/* Forgives nodes, withdraws learners whose node ends or that find no other, and retries those that were given up. */
void op_planner_heal(struct op_planner *planner);

/* plan_supply.c */
enum op_supply {
    OP_SUPPLY_PLACED, /* The learner has all its nodes. */
    OP_SUPPLY_COMING,
    OP_SUPPLY_NONE,
    OP_SUPPLY_OPEN, /* It is too early to tell, or the learner has another problem. */
    OP_SUPPLY_COUNT
};
struct op_census { /* Counts a pool's learners by state. */
    uint32_t members, training;
    uint32_t with[OP_SUPPLY_COUNT];
};
bool op_slot_is_member(const struct op_slot *slot, uint32_t pool);
/* Call these two only for a pool that is wanted. */
enum op_supply op_planner_supply(struct op_planner *planner, const struct op_slot *slot);
struct op_census op_planner_census(struct op_planner *planner, uint32_t pool);

/* plan_fallback.c */
/* Call before op_planner_scavenge. */
void op_planner_fall_back(struct op_planner *planner);
uint32_t op_planner_substitutes_in(const struct op_planner *planner, uint32_t pool);

/* plan_pools.c */
void op_planner_scavenge(struct op_planner *planner);
void op_planner_scale(struct op_planner *planner);
/* Withdraws one more instance if a syncer needs its quota. */
void op_planner_free_quota(struct op_planner *planner);

#endif
