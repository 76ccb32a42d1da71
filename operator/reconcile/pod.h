/* op_pod: what the operator keeps of a Pod and of a Node, and what that means to the planner.
 *
 * Only these projections stay in memory, a few hundred bytes each. Times are of the wall clock, as in the objects.
 *
 * Pure; any thread. */
#ifndef OP_RECONCILE_POD_H
#define OP_RECONCILE_POD_H

#include <cjson/cJSON.h>
#include <stdbool.h>
#include <stdint.h>

#include "common/status/status.h"
#include "operator/reconcile/image.h"
#include "operator/reconcile/labels.h"
#include "operator/reconcile/plan.h"

#define OP_POD_UID_MAX 40
#define OP_POD_REASON_MAX 48
#define OP_POD_MESSAGE_MAX 240
#define OP_IN_PLACE_RESTARTS_MAX 3 /* After so many restarts another pod is made, maybe on another node. */

enum op_pod_phase { OP_POD_PENDING, OP_POD_RUNNING, OP_POD_SUCCEEDED, OP_POD_FAILED, OP_POD_UNKNOWN };

struct op_pod {
    enum op_kind kind;
    uint32_t id;              /* A learner's id, a syncer's shard. */
    uint64_t incarnation;     /* 1 for a syncer. */
    uint64_t template_digest; /* What it was rendered from: op_pool_digest, or a syncer's revision. 0: unknown. */
    uint64_t revision;        /* Its op_pod_revision. 0: an older operator created it. */
    uint32_t rank, pods;      /* As in struct op_pod_id. */
    bool is_gang;             /* Its learner has several pods, or has shrunk to one. */
    bool is_spare;
    bool is_evaluator_script;    /* A user's evaluator, whose container is called "learner". */
    bool has_agent, is_released; /* Its agent was told to stop the trainer, and the pod may be used again. */
    /* Its incarnation, or that of the oldest pod that it works with: the syncers refuse a token once they have seen a
     * later one, and any pod may come to talk to them. */
    uint64_t token_generation;
    struct op_image image;      /* What our container runs, or ran last. */
    uint64_t unpinned_template; /* Its op_template_revision, if it names its image by a tag; otherwise 0. */
    bool lacks_image_note;      /* It has yet to be told that image's digest. */
    bool names_digest;
    int32_t priority;
    uint64_t priority_class;     /* A digest of its name. */
    bool has_devices;            /* Our container requests some. */
    bool awaits_claim;           /* One of its ResourceClaims has yet to be created from its template. */
    enum op_gpu_fault gpu_fault; /* As its kubelet reports it. */
    uint32_t grace_seconds;
    char hostname[48];
    char uid[OP_POD_UID_MAX], job_uid[OP_POD_UID_MAX];
    char pool[DL_SPEC_NAME_MAX];
    char node[OP_NODE_NAME_MAX]; /* Empty: not placed. */
    char address[48];            /* Empty: none yet. */
    enum op_pod_phase phase;
    bool is_leaving; /* deletionTimestamp is set. */
    bool is_ready;
    bool is_unschedulable;
    bool is_far_from_volume;  /* It is unschedulable, and some nodes are ruled out by where its volume is. */
    bool has_unmet_affinity;  /* It is unschedulable for its affinity to other pods, and no node lacks only room. */
    bool has_term;            /* A syncer that prepares for a failover, */
    uint32_t term;            /* and its term. */
    uint32_t claim;           /* The number of the claim that a syncer mounts (claim.h). */
    bool is_direct;           /* A syncer that the job owns, and not its StatefulSet. */
    bool is_gated;            /* A scheduling gate, named in `message`, holds it back. */
    bool may_have_been_gated; /* Kueue manages it, or its spec has changed. */
    bool is_nominated;        /* The scheduler has evicted other pods for it, and waits for them to leave. */
    bool avoids_nodes;        /* Its affinity excludes nodes on which learners have crashed. */
    bool is_done;             /* Our container has ended for good, although sidecars may keep the pod Running. */
    bool has_failed_init;     /* `code`, `restarts` and `message` describe an init container that failed. */
    bool is_retrying_init;    /* That init container is running again. */
    bool runs_init;           /* An init container, named in `message`, is running. */
    bool was_refused;         /* The kubelet did not admit it. */
    bool is_disrupted;        /* Condition DisruptionTarget. */
    bool is_up;               /* Our container runs. */
    bool has_ended;           /* Our container has ended and `code` is valid, now or in its last life. */
    bool is_out_of_memory;    /* Lack of memory was the cause of that end. */
    int code;
    uint32_t restarts;
    uint32_t join_seconds; /* How long a learner may run without joining; 0: no limit. */
    int64_t created_ns, started_ns, since_ns;
    int64_t placed_ns;                   /* When it was bound to its node; 0: unknown. */
    int64_t leave_due_ns;                /* When its grace period ends; 0: it is not leaving. */
    char reason[OP_POD_REASON_MAX];      /* Why the pod is in its state: Evicted, PreemptionByScheduler, ... */
    char exit_reason[OP_POD_REASON_MAX]; /* Why our container last ended: Error, OOMKilled, ... */
    char waiting[OP_POD_REASON_MAX];     /* Why our container does not run: ImagePullBackOff, CrashLoopBackOff, ... */
    char message[OP_POD_MESSAGE_MAX];    /* What keeps it from running, or its last error. */
    char last_word[OP_POD_REASON_MAX];   /* The job's result, as a syncer or a guest's learner left it. */
};

/* Reads a Pod. False: it does not belong to a job, or its labels make no sense. */
bool op_pod_read(const cJSON *object, struct op_pod *out);
/* The same for a spare pod, which op_pod_read does not take. */
bool op_spare_read(const cJSON *object, struct op_pod *out);
/* Whether a pod that has never run was rendered from another template than this one. */
bool op_pod_is_outdated(const struct op_pod *pod, uint64_t template_digest);
/* The `template_digest` of a StatefulSet's pods of this revision; 0 for "". */
uint64_t op_revision_digest(const char *revision);
/* The whole termination message of which `pod->message` is one line, or "". Borrowed from `object`. */
const char *op_pod_output(const cJSON *object, const struct op_pod *pod);
/* Reads all but the identity, from any Pod, into fields that the caller has zeroed. */
void op_pod_read_state(const cJSON *object, struct op_pod *out);

struct op_node {
    char name[OP_NODE_NAME_MAX];
    char mark[64]; /* Its value of OP_LABEL_NODE, or "". */
    char host[64]; /* Its label kubernetes.io/hostname, or "". */
    char zone[64]; /* Its value of OP_LABEL_ZONE, or "". */
    char architecture[OP_ARCHITECTURE_MAX];
    bool is_ready;       /* Its kubelet reports, and says so. */
    bool is_usable;      /* Ready, and pods may be placed there. */
    bool is_spot;        /* Labels of GKE, EKS, Karpenter or AKS say so. */
    bool is_vanishing;   /* A taint or condition says that it is about to be taken away. */
    bool is_terminating; /* The provider has given its final notice. */
    int64_t notice_ns;   /* When the operator first saw that, by the wall clock. Not set by op_node_read. */
    bool has_broken_gpu; /* A condition says so. */
    bool is_shut_down;   /* It is not ready, and the cloud provider or an administrator confirms that it is off. */
    int64_t since_ns;    /* When `is_ready` last changed. */
    uint64_t capacity;   /* A digest of what can be allocated. */
};

bool op_node_read(const cJSON *object, struct op_node *out);

/* Whether there may be more or less room after this change. NULL: the node was not there, or is not any more. */
bool op_node_changes_capacity(const struct op_node *before, const struct op_node *after);

/* Whether this is a syncer on a node that has stopped responding. `node` NULL: unknown. A StatefulSet does not replace
 * such a pod, since the process may still be writing to its volume. */
bool op_syncer_is_stranded(const struct op_pod *pod, const struct op_node *node);

/* What the kubelet or the node says of the pod's GPUs. `node` NULL: unknown. */
enum op_gpu_fault op_pod_gpu_fault(const struct op_pod *pod, const struct op_node *node);
int32_t op_pod_priority(const cJSON *pod_spec);

/* Whether the pod has a node on which a successor could run. `node` NULL: unknown. */
bool op_pod_keeps_node(const struct op_pod *pod, const struct op_node *node);

struct op_spot_label { /* A label by which a provider marks nodes that may be taken away. */
    const char *key, *value;
    bool is_always_tainted; /* The provider also sets a taint of that key on all of them. */
};
extern const struct op_spot_label op_spot_labels[];
extern const uint32_t op_spot_label_count;

/* What is known around a pod when the planner is told about it. `node` is NULL when it is not known, which
 * says nothing. `learner` is what the syncers say of it, NULL when none knows it. `syncers_heard`: whether
 * they were heard recently. */
struct op_pod_context {
    const struct op_node *node;
    const struct dl_learner_status *learner;
    bool syncers_heard;
    bool is_silent, is_idle;  /* Its agent no longer answers; it has stopped the trainer. */
    uint32_t pool;            /* Index into op_wanted.pools. */
    uint64_t template_digest; /* That pool's, for a learner or the evaluator. */
};
void op_pod_instance(const struct op_pod *pod, const struct op_pod_context *context, struct op_instance *out);

#endif
