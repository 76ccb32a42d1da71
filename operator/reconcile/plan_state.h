/* What the planner remembers between two calls. Any of its modules may read all of it, but only the module named
 * beside a member writes that member; tests/lint/layers.py checks this. plan_saved.c may restore any of them. */
#ifndef OP_RECONCILE_PLAN_STATE_H
#define OP_RECONCILE_PLAN_STATE_H

#include "operator/reconcile/plan.h"

/* What is to become of a slot. plan_slot.c has the allowed transitions. */
enum op_slot_state {
    OP_SLOT_FREE,
    OP_SLOT_WANTED,   /* Its instance runs, or is started after a backoff. */
    OP_SLOT_GIVEN_UP, /* It keeps its place, but is not started again. */
    OP_SLOT_FINISHED, /* Its instance has done its work. */
    OP_SLOT_LEAVING,  /* It was chosen to go, and is asked to stop until it is gone. */
    OP_SLOT_STATE_COUNT
};

enum op_visibility {
    OP_UNSEEN,
    OP_EXPECTED, /* The instance was started and has not been observed yet. */
    OP_SEEN,
};

struct op_slot_life {
    enum op_slot_state state;
    enum op_reason reason; /* Why it was given up, or why the next start is made. */
    uint32_t pool;         /* The pool that it counts towards. A rollout may have yet to move its instance there. */
    uint64_t incarnation;  /* The newest one that was started; 0: none yet. The members below describe it. */
    uint64_t counted;      /* Ends up to this incarnation have been dealt with. */
    enum op_visibility visibility;
    int64_t expected_since_ns, started_ns;
    bool was_started_here; /* This planner has started it. */
    bool is_new;           /* Learners: it has also never been connected. */
};

struct op_slot_seen {
    /* These two are valid during one call of the planner. */
    const struct op_instance *current; /* The instance of the newest incarnation, if it is alive. */
    uint32_t alive;    /* Observed instances of any incarnation that are pending, starting, running or terminating. */
    uint32_t restarts; /* Restarts in place of the newest incarnation that have been dealt with. */
    int last_code;     /* Exit code of the last end; -1 for a disruption. */
    bool has_crashed;  /* The last end, also one in place, was the program's own fault. */
    int64_t ended_ns;  /* When that end was observed; 0: this planner has seen none. */
    int64_t heard_ns;  /* As in op_progress, at that time. */
};

struct op_slot_backoff {
    int64_t next_start_ns;
    uint32_t crashes, short_lives; /* In a row. */
    uint32_t failed_starts;        /* As in op_planner_failed_starts. */
    bool was_slow, was_pulling;    /* The last of those showed no error, and was pulling an image. */
    uint32_t failures; /* Crashes and ends by its node, each within an hour of the last, however well it ran between. */
    int64_t failed_ns;
    bool is_interrupted; /* Its next start follows a failure or a disruption. */
    bool is_watched;     /* Its health is judged by its steps, since a learner that hangs or loads also runs. */
    uint64_t step;
    int64_t stepping_since_ns; /* When `step` first rose after the last end; 0: it has not. */
};

struct op_slot_join {
    bool has_joined;                          /* The syncers have listed the newest incarnation. */
    bool has_stepped;                         /* They have seen it take a step. */
    int64_t absent_since_ns, exited_since_ns; /* Since when it has run, or been over, without that; 0: it has not. */
    uint32_t absent_exits, absent_restarts;   /* Incarnations in a row that ended, or were stopped, without it. */
};

struct op_slot_placement {
    bool takes_any_node;  /* It found no room outside the avoided nodes, so its next start excludes none. */
    bool needs_new_node;  /* As in op_change, for its next start. */
    bool needed_new_node; /* The same for the newest incarnation. */
};

struct op_slot_refusal {          /* Zero: no quota has refused its last start. */
    int64_t since_ns, refused_ns; /* The first and the last of its refusals in a row. */
    uint64_t incarnation;         /* The one that was refused last. */
    uint32_t rank;                /* The first of its pods that was refused. */
    uint64_t usage, limits;       /* As from op_quota_usage and op_quota_limits. */
    bool can_fit;                 /* The quota would admit it if other pods left. */
    bool is_of_claim;             /* The quota admits the pod, and then refuses its ResourceClaim. */
};

struct op_slot_gang {
    /* All of the newest pods have been observed, or some are gone already: one that is missing will not appear. */
    bool is_whole;
    int64_t half_since_ns; /* Since when some of its pods have room and others find none; 0: they do not. */
    uint32_t withdrawals;  /* Times in a row that it was taken back for that. */
    bool leaves_zone;      /* The job's zone had no room for all its pods, and it has not run since. */
};

struct op_slot_size {
    struct op_sizing sizing;
    uint32_t room;           /* The room for its next start on a cluster; 0: unknown. */
    uint32_t spares;         /* Spare pods that it should have. */
    int64_t moving_until_ns; /* Until then at most, it is on its way back to its nodes. */
    int64_t kept_until_ns;   /* Until then at most, the pods of the newest incarnation wait for the next one. */
    bool keeps_pods;
};

struct op_slot_trial {
    bool is_updated; /* Its newest incarnation has the current template. */
    bool is_exempt;  /* Its next start may have the current template, even if another learner is the trial. */
    bool is_banned; /* The syncers refused it with an earlier template too, so a refusal is not the template's fault. */
    bool is_rejected;      /* The API server has rejected its pod. */
    uint32_t start_errors; /* Incarnations in a row that the kubelet could not start. */
    uint64_t process;      /* Identifies the process that the members below are about. */
    struct op_evidence evidence;
    enum op_verdict verdict;
};

enum op_unfinished { /* What has cut a script's work after training short. */
                     OP_UNFINISHED_NOT,
                     OP_UNFINISHED_FAILED, /* It failed, or lost its machine. */
                     OP_UNFINISHED_LATE,   /* It exceeded limits.linger_ns. */
};

/* A slot has room for one instance at a time: one shard's syncer, one learner id, or the evaluator. */
struct op_slot {
    enum op_kind kind;
    uint32_t id;
    struct op_slot_life life;           /* plan_slot */
    struct op_slot_seen seen;           /* plan_observe */
    struct op_slot_backoff backoff;     /* plan_backoff */
    struct op_slot_join join;           /* plan_join */
    struct op_slot_placement placement; /* plan_nodes */
    struct op_slot_refusal refusal;     /* plan_refusal */
    struct op_slot_gang gang;           /* plan_gang */
    struct op_slot_size size;           /* plan_size */
    struct op_slot_trial trial;         /* plan_trial */
    enum op_unfinished unfinished;      /* plan_ending */
    /* Since when its pushes have been merged without interruption; 0: they are not. */
    int64_t training_since_ns; /* plan_rollout */
};

struct op_scavenging {
    uint32_t extra; /* Learners beyond the pool's replicas. */
    int64_t grown_ns, backoff_until_ns;
    uint32_t step;     /* Learners that the last growth added; 0: it has failed, or there was none. */
    uint32_t failures; /* In a row. */
    /* After a failed start, one learner tries at a time until so many train; 0: the pool grows freely. */
    uint32_t probe_goal;
    bool has_grown;
    bool last_failed;
    bool has_trained; /* As far as is known, its template works. */
    bool has_adopted; /* A learner that an earlier planner started has appeared, and `extra` may not cover it. */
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

struct op_leaver { /* The learner that a rollout is stopping, and the goal that a pool gets for that. */
    uint32_t id, pool, goal, job_goal;
    uint64_t incarnation; /* 0: there is none. */
};

struct op_rollout {
    struct op_leaver leaver;
    uint32_t goals[DL_SPEC_POOLS_MAX]; /* So many up-to-date learners must train in each pool before the next wave. */
    uint32_t job_goal;                 /* Or so many in the whole job; 0: that does not count. */
    int64_t calm_since_ns;             /* Since when the spec is unchanged and all syncers are heard; 0: not so. */
};

/* How far a pool is with the current edit. plan_trial.c has the moves. */
enum op_pool_stage {
    OP_POOL_STABLE, /* It has no other template to go back to. */
    OP_POOL_TRIAL,  /* One learner tries the new template, and other starts use the proven one. */
    OP_POOL_WAVES,  /* The trial has passed, so every start uses the new template. */
    OP_POOL_HALTED, /* The template has failed, or waits for one that has, so every start uses the proven one. */
    OP_POOL_STAGE_COUNT
};

struct op_trials {
    uint64_t edit, acceptance; /* As in op_wanted, at the last plan. The next edit resets all of this. */
    struct op_pool_trial pools[OP_POOL_NONE + 1]; /* Each plan takes them from op_wanted. */
    enum op_pool_stage stages[OP_POOL_NONE + 1];  /* These follow from `pools`, */
    uint32_t failed_pool;                         /* and so does this, as in op_plan_rollout, */
    struct op_halt halt;                          /* and that pool's halt. */
    bool is_accepted;                             /* The owner has accepted the job's last edit. */
    bool starts_all;           /* An edit came while the job was suspended, so every start in its pools is a trial. */
    bool recalls;              /* None of those got anywhere, so all but one per pool are being withdrawn. */
    int64_t reserved_until_ns; /* Until then at most, a node is being freed for a trial. */
};

struct op_quota {
    int64_t withdrawn_ns; /* When the last instance that gave its quota to a syncer was gone. */
    bool is_withdrawing;  /* Some instance was still leaving at the previous call. */
};

struct op_claim_on_room {              /* The attempts to make room for one tier. */
    int64_t next_ns;                   /* No pod is withdrawn earlier. */
    uint32_t hopeless;                 /* So many found no room even when all the others had gone, */
    uint32_t failures;                 /* so many times in a row. */
    uint64_t prospects;                /* A digest of what made the last attempt under a quota hopeless; 0: unknown. */
    bool is_for_quota, has_freed_node; /* What the current attempt has done. */
    /* Under a quota: a digest of its refusals before the last withdrawal, and a bit for the pool that lost a pod. */
    uint64_t standing;
    uint32_t tried;
    uint32_t spared; /* A bit for each pool whose pods do not count towards that quota. */
};

struct op_yield {
    enum op_tier underway; /* Pods have been withdrawn for one of this tier, which still has no room. */
    struct op_claim_on_room claims[OP_TIER_REGULAR + 1];
};

struct op_evaluation {
    bool has_work;
    int64_t idle_since_ns; /* Since when the job is known to have had nothing to evaluate; 0: it has something. */
};

struct op_ending {
    bool is_ending, is_over;
    enum op_job_phase outcome;
    enum op_reason reason;
    int64_t since_ns;
    bool ask_syncers;   /* The planner has to tell the syncers that the job ends. */
    bool at_once;       /* There is nothing to wait for: everyone is asked to stop now. */
    uint64_t missed_by; /* A bit for each shard that was away when the job began to end. */
    bool had_remote;    /* Invited learners have joined. They may be cut off now and return later. */
};

enum op_script_state { OP_SCRIPT_OPEN, OP_SCRIPT_FINISHED, OP_SCRIPT_FAILED, OP_SCRIPT_STOPPED /* On request. */ };

struct op_script { /* The main learner's script after training. */
    enum op_script_state state;
    uint32_t main;   /* The learner's id plus 1; 0: unknown. */
    bool can_rejoin; /* As `passes_on` in op_final_main. */
    uint32_t restarts;
    int64_t restarted_ns;
};

struct op_waiting {
    int64_t since_ns; /* Since when the job has used its budget and lacks a syncer; 0: that is not so. */
    uint32_t main;    /* The id of the last known main learner, plus 1. The syncer that named it may be gone. */
};

struct op_upload {
    int64_t since_ns; /* Since when the syncers are kept for their last upload; 0: they are not. */
    bool is_over;     /* The syncers of a suspended job were let go. */
    bool is_missed;   /* The bucket then lacked their last checkpoint. */
};

struct op_keeping { /* The learner that is being waited for, and the furthest that it has come. */
    uint32_t id;
    uint64_t incarnation, stored;
    enum dl_keeping_phase phase;
    int64_t since_ns, progress_ns, seen_ns;
};

struct op_naming {   /* The wait for the syncers to name a keeper. */
    bool had_keeper; /* They have named one before, so the job has a state to keep. */
    int64_t since_ns, hopeful_ns, seen_ns;
};

struct op_planner {
    /* The slots grow with what is wanted and seen. */
    uint32_t syncer_count, learner_count; /* plan_slot */
    struct op_slot *syncers, *learners;   /* plan_slot */
    struct op_slot evaluator;             /* plan_slot */
    /* There is room for OP_SUSPECT_NODES_MAX suspects, allocated at the first crash. */
    uint32_t suspect_count;                                /* plan_nodes */
    struct op_suspect_node *suspects;                      /* plan_nodes */
    struct op_scavenging scavenging[DL_SPEC_POOLS_MAX];    /* plan_scavenge */
    struct op_fallback fallbacks[DL_SPEC_POOLS_MAX];       /* plan_fallback */
    struct op_size_record size_records[DL_SPEC_POOLS_MAX]; /* plan_size */
    struct op_rollout rollout;                             /* plan_rollout */
    struct op_trials trials;                               /* plan_trial */
    /* What each pool's learners showed before a trial. The last is the whole job's, for a pool that had none. */
    struct op_baseline baselines[OP_POOL_NONE + 1]; /* plan_trial */
    /* The pools that all indexes here refer to. */
    char pool_names[DL_SPEC_POOLS_MAX][DL_SPEC_NAME_MAX]; /* plan_saved */
    struct op_quota quota;                                /* plan_quota */
    struct op_yield yield;                                /* plan_yield */
    struct op_evaluation evaluation;                      /* plan_evaluator */
    struct op_ending ending;                              /* plan_ending */
    struct op_script script;                              /* plan_script */
    struct op_keeping keeping;                            /* plan_keeping */
    struct op_naming naming;                              /* plan_keeping */
    struct op_upload upload;                              /* plan_shutdown */
    struct op_waiting waiting;                            /* plan_waiting */
    /* All syncers were ready once: learners that run train on without them. */
    bool had_syncers; /* plan_report */

    /* planner.c writes the rest. */
    bool is_started;
    bool is_suspended; /* The job is suspended, so every end is wanted. */
    int64_t started_ns;
    uint64_t generation, learner_retries, capacity_changes;
    /* These are valid during one call of the planner. */
    const struct op_wanted *wanted;
    const struct op_progress *progress;
    int64_t now_ns;
    struct op_plan *plan;
};

#endif
