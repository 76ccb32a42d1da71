/* op_render: the objects of a job, as JSON text, from its spec and nothing else: the same spec gives the same bytes.
 *
 * Every object carries the labels of labels.h and, the volume of the results aside (it outlives the job), an owner
 * reference to the job. Pods satisfy the Pod Security level "restricted". A pool's PodTemplateSpec is the ground on
 * which its pods are built: what is set there stays, other containers are kept, and the container named "learner"
 * ("syncer" in the syncers' template) gets what is missing. A pool whose container "learner" brings its own `command`
 * or `args` trains by itself: it gets no arguments and no built-in evaluator; all learners get the variables below.
 *
 *   DILOCO_JOB, DILOCO_NAMESPACE      names
 *   DILOCO_ENDPOINTS                  wss://...,wss://...: one a syncer shard
 *   DILOCO_TOKEN_FILE, DILOCO_JOB_FILE  paths
 *   DILOCO_LEARNER, DILOCO_UID        the learner's id, the pod's uid
 *   DILOCO_POOL, DILOCO_SITE          its pool; where it runs: the pool's `site`, or the zone of its node
 *   DILOCO_INCARNATION                which start of the learner it is; libdiloco reads it by itself
 *
 * A custom trainer also gets what torchrun reads, so that `torchrun train.py` is all that a template has to say:
 * PET_NPROC_PER_NODE with its number of accelerators and, where a learner has several pods, PET_NNODES, PET_NODE_RANK,
 * PET_MASTER_ADDR, PET_MASTER_PORT, PET_RDZV_ID and PET_RDZV_ENDPOINT. Our variables precede the template's.
 * diloco.jax.initialize reads the same ones. Pods of a TPU slice also get TPU_WORKER_ID and TPU_WORKER_HOSTNAMES.
 *
 * The token in DILOCO_TOKEN_FILE is the pod's own (common/auth/credential.h); the job's secret is
 * for its syncers alone.
 *
 * Pure; any thread. */
#ifndef OP_RENDER_OBJECTS_H
#define OP_RENDER_OBJECTS_H

#include "common/err.h"
#include "common/spec/spec.h"
#include "operator/reconcile/labels.h"
#include "operator/reconcile/pod.h"
#include "operator/reconcile/syncer_set.h"
#include "operator/render/autosize.h"
#include "operator/render/gpus.h"

#define OP_SYNCER_PORT 7000 /* The protocol, and all that the health port has. */
#define OP_HEALTH_PORT 7001 /* /healthz /readyz /metrics /status, plain HTTP. */
#define OP_EXPORT_PORT 7002 /* Weights, for holders of the job's secret. */
#define OP_EXPORT_LISTEN "*:7002"
#define OP_GATEWAY_PORT 7003 /* Invited learners, with spec.syncer.expose. */
#define OP_GATEWAY_LISTEN "*:7003"
#define OP_OUTPUT_PATH "/output"
/* An init container of this name in a pool's template copies the Python package and start.py to OP_PACKAGE_PATH. */
#define OP_START_SCRIPT OP_PACKAGE_PATH "/start.py" /* Unpacks submitted code, and runs the command after "--". */
#define OP_PACKAGE_CONTAINER "diloco-package"
#define OP_PACKAGE_PATH "/opt/diloco"

enum op_platform {
    OP_PLATFORM_KUBERNETES,
    OP_PLATFORM_OPENSHIFT, /* Assigns user and group IDs itself, and rejects pods that set them. */
    OP_PLATFORM_AUTOPILOT, /* GKE Autopilot rejects node affinity on keys outside its allowlist. */
    OP_PLATFORM_EKS_AUTO,  /* EKS Auto Mode starts no node for a pod that names a label of managed node groups. */
};
DL_MUST_CHECK enum dl_rc op_platform_parse(const char *name, enum op_platform *out, struct dl_err *err);

struct op_object_options {
    enum op_platform platform;
    const char *syncer_image, *worker_image;
    const char *architectures; /* Those that both images have, separated by commas; NULL or empty: unknown. */
    const char *pull_policy;   /* For those two. NULL or empty: the cluster decides. */
    const char *pull_secrets;  /* Names for all pods, separated by commas; may be NULL. */
    struct op_autosize_caps caps;
    const char *scavenge_priority_class; /* Given to pods of pools that scavenge; NULL or empty: none. */
    bool has_fair_shares;                /* They get the steps above that class instead. */
};

struct op_guest; /* guest.h */

/* What `diloco submit` requests for a learner. Several of them still fit on a node with a disk of 20 GiB. */
#define OP_STORAGE_REQUEST "4Gi"

struct op_render {
    const struct dl_spec *spec;
    const char *job_uid;
    const struct op_object_options *options;
    const struct op_syncer_set *set;                 /* For OP_OWNED_SET; NULL: a new StatefulSet. */
    const char *const *avoided_nodes;                /* For a learner's pod: names of nodes that it must not run on. */
    const char *avoided_marks[OP_SUSPECT_NODES_MAX]; /* Their values of OP_LABEL_NODE; NULL: the node has none. */
    const char *avoided_hosts[OP_SUSPECT_NODES_MAX]; /* Their host names. Needed only with `needs_new_node`. */
    uint32_t avoided_count;
    bool needs_new_node, leaves_zone; /* As in op_change. */
    bool may_not_preempt;             /* For a learner's pod under fair shares. */
    uint32_t least_share;             /* Likewise: a learner with a lower number gets the class of this one. */
    bool has_one_zone;                /* The cluster's nodes are known, and do not differ in their zones. */
    const char *kept_node;            /* For a learner's pod: the node that it prefers; NULL: none. */
    const struct op_pod *first_kept;  /* For a learner's pod: its rank 0, if that stays from an earlier incarnation. */
    const struct op_guest *guest;     /* For OP_OWNED_SPEC and learners of a job with an invitation; otherwise NULL. */
    const struct op_image *image;     /* For a worker's pod: its template's pin; NULL: none. */
    uint32_t claim;                   /* For the reader of an export: the number of its shard's claim. */
    bool has_succeeded;               /* For the writer of an export: the weights are finished. */
    bool has_trained;                 /* For OP_OWNED_SPEC: a round has been merged. */
    bool is_provisional;              /* For OP_OWNED_SPEC: the syncers may still be replaced. */
    uint32_t range_violations;        /* What a LimitRange has objected to in such pods (admission.h). */
    struct op_device_catalog catalog;
};

/* Renders an owned object as JSON. Only OP_OWNED_TOKEN reads `token`, only OP_OWNED_SET reads `syncers`, its replicas.
 * The caller frees `*out`. DL_EINVAL: a pod template cannot be used; `err` says where. */
DL_MUST_CHECK enum dl_rc op_render_owned(const struct op_render *render, enum op_owned owned, const char *token,
                                         uint32_t syncers, char **out, struct dl_err *err);

/* Renders a pod of a learner, or the evaluator's. `pool` is an index into spec->learners.pools. */
DL_MUST_CHECK enum dl_rc op_render_pod(const struct op_render *render, const struct op_pod_id *pod, uint32_t pool,
                                       char **out, struct dl_err *err);

/* Render merge patches with an order for a pod's agent. The caller frees them; NULL: no memory. */
char *op_render_stop_order(const struct op_pod *pod, uint32_t grace_seconds);
char *op_render_run_order(const struct op_render *render, const struct op_pod *pod, const struct op_pod_id *as,
                          int64_t wall_ns);

/* Renders the ResourceClaimTemplate that the evaluator script's pod names, and writes its name. The caller frees it.
 * NULL: that pod needs none of its own. */
char *op_render_evaluator_claim(const struct op_render *render, char name[OP_CHILD_NAME_MAX]);
/* Whether a scavenged learner's pod lacks the class that fair shares would give it. */
bool op_pod_predates_shares(const struct op_object_options *options, const struct op_pod *pod);

/* Renders a merge patch that tells a pod its image's digest. The caller frees it; NULL: no memory. */
char *op_render_image_note(const struct op_pod *pod);

/* Renders the job's pods and discards them, to report a mistake in a template before the job is created. */
DL_MUST_CHECK enum dl_rc op_render_check(const struct dl_spec *spec, struct dl_err *err);

/* A digest of what a user may have to correct if the pods of this pool cannot start. */
uint64_t op_pool_digest(const struct op_render *render, uint32_t pool);

/* A digest of the fields that a learner or evaluator gets only at its start. Unlike op_pool_digest, it does not depend
 * on the operator's version or options. `pool` is 0 for the evaluator. */
uint64_t op_pod_revision(const struct dl_spec *spec, enum op_kind kind, uint32_t pool);
uint64_t op_template_revision(const struct dl_spec *spec, uint32_t pool); /* A learner's, without the pool's name. */
uint64_t op_program_digest(const char *template_json); /* The learner container's image, command and arguments. */

/* Renders a pod like those of the syncers' StatefulSet, for a dry run. */
DL_MUST_CHECK enum dl_rc op_render_syncer_pod(const struct op_render *render, char **out, struct dl_err *err);

/* Render a shard's claim of this number, and the pod that mounts it (reconcile/failover.h). The pod needs `set`. */
DL_MUST_CHECK enum dl_rc op_render_state_claim(const struct op_render *render, uint32_t shard, uint32_t number,
                                               char **out, struct dl_err *err);
DL_MUST_CHECK enum dl_rc op_render_direct_syncer(const struct op_render *render, uint32_t shard, uint32_t number,
                                                 char **out, struct dl_err *err);

/* Renders the Secret with the token of a learner's pod or the evaluator's. It has the name of the pod, which mounts it,
 * and is deleted with it. */
DL_MUST_CHECK enum dl_rc op_render_credential(const struct op_render *render, const char *pod, const char *pod_uid,
                                              const char *token, char **out, struct dl_err *err);

#define OP_GROUP_VERSIONS_MAX 2

/* The object by which a scheduler knows that pods belong together; a NULL `group`: it needs none. */
struct op_group_kind {
    const char *group;                           /* Its API; the resource is "podgroups", the kind "PodGroup". */
    const char *versions[OP_GROUP_VERSIONS_MAX]; /* Newest first; clusters have one of them. NULL: no more. */
};
extern const struct op_group_kind op_group_kinds[DL_GANG_SCHEDULER_COUNT];
/* Whether a learner of this pool needs a PodGroup even if it has only one pod. */
bool op_pool_groups_single_pods(const struct dl_pool_spec *pool);

/* Renders the PodGroup of a learner's incarnation, for schedulers that need one. `version` is one of op_group_kind's.
 * The caller frees `*out`. */
DL_MUST_CHECK enum dl_rc op_render_group(const struct op_render *render, const struct op_pod_id *pod, uint32_t pool,
                                         const char *version, char **out, struct dl_err *err);

/* Whether this type of spec.syncer.expose consists of that object. */
bool op_expose_needs(enum dl_expose_type type, enum op_owned owned);

/* Whether a preference for the job's zone decides where all pods of this pool's learners have to go. */
bool op_pool_is_tied_to_zone(const struct dl_pool_spec *pool);

/* Whether learners of some pool have several pods. */
bool op_spec_has_gangs(const struct dl_spec *spec);

/* Whether the job has its own model and all pools run the built-in trainer, and with it the built-in evaluator. */
bool op_spec_is_built_in(const struct dl_spec *spec);
bool op_template_has_command(const cJSON *template); /* Or arguments, in its container "learner". */

/* A digest of all that syncers read at their start, so that a change restarts them. The number of learners is not part
 * of it, but their maximum is. 0: no memory. */
uint64_t op_spec_digest(const struct dl_spec *spec);

/* A digest of the syncers' rendered pod template. 0: the template is invalid, or there is no memory. */
uint64_t op_syncer_template_digest(const struct op_render *render);

#endif
