/* op_facts: what there is to say about a job, its conditions, and its .status as JSON.
 *
 * A condition's lastTransitionTime moves only when its status changes, so that a reader sees since when something is
 * the case. Problems that only the operator can see (quota, permissions, images, placing, volumes) are found here,
 * among pods and answers of the API server.
 *
 * Pure; any thread. */
#ifndef OP_RECONCILE_CONDITIONS_H
#define OP_RECONCILE_CONDITIONS_H

#include <cjson/cJSON.h>

#include "common/spec/job_names.h"
#include "common/status/status.h"
#include "operator/reconcile/flaws.h"
#include "operator/reconcile/outcome.h"
#include "operator/reconcile/plan.h"
#include "operator/reconcile/pod.h"
#include "operator/reconcile/problem_kind.h"

#define OP_STATUS_INTERVAL_NS INT64_C(5000000000) /* Least time between two writes of one job's status. */

/* The reason of a false Degraded: the job does not train, and that is normal. */
#define OP_REASON_WAITS_FOR_ROOM "WaitingForCapacity"

struct op_problem {
    enum op_problem_kind kind;
    char message[OP_CONDITION_MESSAGE_MAX];
};

void op_problem_set(struct op_problem *problem, enum op_problem_kind kind, const char *fmt, ...) DL_PRINTF(3, 4);

/* An answer of the API server that refuses what was asked for. `what` names the object ("Pod demo-learner-0-1"). */
enum op_refusal { OP_REFUSED_QUOTA, OP_REFUSED_FORBIDDEN, OP_REFUSED_CONFLICT, OP_REFUSED_INVALID, OP_REFUSED_OTHER };
void op_problem_of_refusal(enum op_refusal refusal, const char *what, const char *text, struct op_problem *out);

struct op_pod_events; /* pod_events.h */

/* Call it for every pod of a job: `*problem` then holds the worst that any of them shows. `name` is the pod's.
 * `is_extra`: the pod belongs to a pool that scavenges and may wait for room, which is no problem. */
void op_problem_of_pod(const struct op_pod *pod, const struct op_pod_events *events, const char *name, bool is_extra,
                       int64_t now_ns, struct op_problem *worst);

/* Whether the scheduler blames a volume for leaving the pod without a node. */
bool op_pod_waits_for_volume(const struct op_pod *pod);

#define OP_PROBLEM_ALSO "; also "
#define OP_PROBLEM_ASIDE_MAX 160
/* Adds a second problem to the message of the first, which may be empty, unless that has it already. If both do not
 * fit, the second keeps OP_PROBLEM_ASIDE_MAX bytes. Returns whether it became an addition. */
bool op_problem_append(struct op_problem *problem, const struct op_problem *other);

/* Sets `out` if the plan's rollout cannot go on for now. `cause` is the awaited learner's own
 * problem, and may be empty. */
void op_problem_of_rollout(const struct op_plan *plan, const struct op_problem *cause, const char *last_failure,
                           struct op_problem *out);

/* Sets `out` if the syncers' warning, which may be empty, means trouble. Learners with different data disagree for a
 * whole run, which must not keep the job Degraded and its alert firing. */
void op_problem_of_warning(enum dl_warning_code code, const char *warning, struct op_problem *out);

/* A pod with a syncer's volume depends on a node that does not respond. `more` continues that sentence. */
void op_problem_of_lost_node(const char *pod, const char *node, const char *more, struct op_problem *out);
/* Says before `problem`, which may be empty, that only learners hold the current weights. */
void op_problem_add_risk(struct op_problem *problem);

enum op_truth { OP_UNKNOWN, OP_FALSE, OP_TRUE };

struct op_condition {
    enum op_truth status;
    int64_t since_ns; /* lastTransitionTime; 0: never written. */
    char reason[OP_CONDITION_REASON_MAX];
    char message[OP_CONDITION_MESSAGE_MAX];
};

struct op_conditions {
    struct op_condition items[DL_CONDITION_COUNT]; /* By enum dl_condition. */
};

/* Takes over what a job's status says, so that a new operator does not move times. */
void op_conditions_read(const cJSON *status, struct op_conditions *out);

struct op_facts {
    const char *job, *namespace; /* Without a namespace it is a local run. */
    const struct op_wanted *wanted;
    const struct op_plan *plan;
    const struct dl_job_status *view;  /* What the syncers say; NULL: they were not heard. */
    const struct op_problem *problem;  /* NULL or empty: none. */
    const struct op_problem *crossing; /* Likewise. It costs money, but does not hinder training (crossing.h). */
    const struct op_flaws *flaws;      /* May be NULL. */
    const char *halt;                  /* The message of a halted rollout; NULL or empty: there is none. */
    bool lacks_syncer;                 /* `problem` says why a syncer is away. */
    const char *saved_state;           /* For status.controllerState; NULL keeps it. */
    const char *url;                   /* Where invited learners connect; NULL: nowhere. */
    bool has_started_syncers;
    bool is_sizing;                           /* The syncers may still be replaced. */
    uint32_t chosen_shards, chosen_fragments; /* By the operator; 0: none. */
    bool lacks_weights;                       /* A syncer is loading them, or waiting for them. */
    double lost_seconds, lost_tokens;         /* Training that no syncer has heard of (outage.h). */
    const char *shortages[OP_POOL_NONE + 1];  /* Why a pool that falls back gets no nodes; NULL: unknown. */
    const char *waits[DL_SPEC_POOLS_MAX];     /* What a pool that scavenges waits for; NULL: nothing. */
    const char *evaluator_wait;               /* The same for an evaluator script. */
    uint64_t restarts;
    const char *last_end, *last_failure; /* They describe learners; NULL or empty: there was none. */
    const char *evaluator_failure;       /* May be NULL. */
    const char *crash, *crash_output;    /* The crash that would explain a failure; may be NULL. */
    const char *syncer_error;            /* Why the syncers have ended the job; may be NULL. */
    const struct op_outcome *outcome;    /* For status.outcome; may be NULL. */
    uint32_t learners_min;
    uint32_t active; /* Pods that exist, in any state. */
    int64_t generation;
    int64_t started_ns, completed_ns; /* 0: not yet. */
    int64_t now_ns;                   /* Wall clock. */
};

/* The phase to report. A job is Suspended only once every pod is gone, since a queue hands its room on then. */
enum op_job_phase op_facts_phase(const struct op_facts *facts);

void op_conditions_update(struct op_conditions *conditions, const struct op_facts *facts);

/* Lists what is known to be wrong with the model of a job that is over, besides the cause of a failure. */
#define OP_FACTS_FLAWS_MAX 4
uint32_t op_facts_list_flaws(const struct op_facts *facts, char out[OP_FACTS_FLAWS_MAX][OP_CONDITION_MESSAGE_MAX]);

/* Brings the record up to date with conditions that are. It keeps its lost learners and its learners' warnings. */
void op_facts_update_outcome(const struct op_facts *facts, const struct op_conditions *conditions,
                             struct op_outcome *outcome);

/* {"metadata":{"uid":...},"status":{...}}: a merge patch of the status subresource. The caller frees `*out`. */
DL_MUST_CHECK enum dl_rc op_status_patch(const struct op_facts *facts, const struct op_conditions *conditions,
                                         const char *job_uid, char **out, struct dl_err *err);
/* A patch that only says for which generation the status holds. The caller frees it; NULL: no memory. */
char *op_status_patch_generation(const struct op_conditions *conditions, int64_t generation,
                                 const char *resource_version);

/* From when a new job's learners may count on this syncer: INT64_MAX while it is blocked, or nothing is known of it.
 * `is_booting`: some node is about to become ready. */
int64_t op_syncer_expected_from_ns(const struct op_pod *pod, const struct op_pod_events *events, bool is_booting,
                                   int64_t now_ns);

#endif
