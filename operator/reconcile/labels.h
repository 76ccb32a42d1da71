/* The names that the operator gives to the objects of a job, and the labels by which it finds them again.
 *
 * Pure; any thread. */
#ifndef OP_RECONCILE_LABELS_H
#define OP_RECONCILE_LABELS_H

#include <stddef.h>
#include <stdint.h>

#include "operator/reconcile/plan.h"

#define OP_LABEL_APP "app.kubernetes.io/name"
#define OP_LABEL_INSTANCE "app.kubernetes.io/instance"
#define OP_LABEL_COMPONENT "app.kubernetes.io/component"
#define OP_LABEL_PART_OF "app.kubernetes.io/part-of"
#define OP_LABEL_MANAGED_BY "app.kubernetes.io/managed-by"
#define OP_LABEL_ZONE "topology.kubernetes.io/zone"
#define OP_LABEL_JOB "diloco.dev/job"
#define OP_LABEL_JOB_UID "diloco.dev/job-uid"
#define OP_LABEL_ROLE "diloco.dev/role"
#define OP_LABEL_LEARNER "diloco.dev/learner-id"
#define OP_LABEL_INCARNATION "diloco.dev/incarnation"
#define OP_LABEL_POOL "diloco.dev/pool"
#define OP_LABEL_FILLS "diloco.dev/fills-nodes" /* On pods that prefer each other's nodes. */
#define OP_LABEL_KUEUE_MANAGED "kueue.x-k8s.io/managed"
#define OP_LABEL_RANK                                                                                                  \
    "diloco.dev/rank" /* A learner's pod: its place among those of its learner; 0 where it is alone. */
#define OP_LABEL_PODS "diloco.dev/pods" /* The number of its learner's pods, where there are several. */
#define OP_ANNOTATION_SPEC "diloco.dev/spec-hash"
#define OP_ANNOTATION_TEMPLATE "diloco.dev/template-hash"     /* On the StatefulSet (syncer_set.h), and on pods. */
#define OP_ANNOTATION_REVISION "diloco.dev/revision"          /* On pods: see op_pod_revision. */
#define OP_ANNOTATION_POOL_SUM "diloco.dev/pool-replicas"     /* On the job: see replicas.h. */
#define OP_ANNOTATION_ACCEPT "diloco.dev/accept-edit"         /* On the job: each new value accepts its current edit. */
#define OP_ANNOTATION_ROLLED_BACK "diloco.dev/rolled-back-at" /* On the job: when its last rollback began. */
#define OP_ANNOTATION_TERMS "diloco.dev/terms"                /* On syncers' pods: see common/terms.h. */
#define OP_ANNOTATION_CLAIMS "diloco.dev/claims"              /* On the StatefulSet, by shard: see claim.h. */
#define OP_ANNOTATION_FALLBACKS "diloco.dev/fallback-claims"
#define OP_ANNOTATION_KEEP_UNTIL "diloco.dev/keep-until" /* On a claim that a failover has left behind. */
#define OP_LABEL_REVISION "controller-revision-hash"     /* On syncers' pods; the StatefulSet's own label. */
#define OP_STATE_VOLUME "state"                          /* The syncers' volume, and its claim template. */
#define OP_CLAIM_TERM "-term-"
#define OP_ANNOTATION_SIZED_FOR "diloco.dev/sized-for"       /* On the StatefulSet: see autosize.h. */
#define OP_ANNOTATION_PULL_SECRETS "diloco.dev/pull-secrets" /* On the output claim, for the pod that reads it. */
#define OP_ANNOTATION_GENERATION "diloco.dev/job-generation"
#define OP_ANNOTATION_ADMITTED "diloco.dev/admitted-at" /* On the StatefulSet: when a rejected pod became admissible. */
#define OP_LABEL_NODE "diloco.dev/node" /* On a node: a random value that Karpenter assigns (objects_placement.c). */
#define OP_ANNOTATION_AVOIDS "diloco.dev/avoided-nodes" /* On a learner's pod: how many nodes its affinity excludes. */
#define OP_ANNOTATION_ORDER "diloco.dev/order"          /* On a pod with an agent: see common/agent.h. */
#define OP_ANNOTATION_ASSIGNED "diloco.dev/assigned-at" /* When such a pod moved to its incarnation. */
#define OP_ANNOTATION_TOKEN "diloco.dev/token-generation"
#define OP_ANNOTATION_UNPINNED "diloco.dev/unpinned-template" /* On a pod that names its image by a tag: image.h. */
#define OP_ANNOTATION_IMAGE "diloco.dev/image-digest"         /* What that tag has meant on its node. */
#define OP_COMPONENT_EXPORT "export"                          /* See export_pod.h. */
#define OP_ROLE_SPARE "spare"                                 /* See controller/spares.c. */
#define OP_DATA_PATH "/data" /* Relative paths of training.data.paths are seen from here. */
#define OP_APP_NAME "diloco"
#define OP_MANAGER "diloco-operator"

#define OP_CHILD_NAME_MAX 96 /* Bytes of an object's name: a job's has at most 45 characters. */

enum op_owned { /* The objects that a job owns, other than the pods of its learners and its evaluator. */
                OP_OWNED_TOKEN,
                OP_OWNED_SPEC,
                OP_OWNED_SERVICE,
                OP_OWNED_SET,
                OP_OWNED_BUDGET,
                OP_OWNED_POLICY,
                OP_OWNED_OUTPUT,
                OP_OWNED_PEERS, /* The Service that names the pods of learners which have several. */
                OP_OWNED_EXPORT_POLICY,
                OP_OWNED_PUBLIC, /* The Service of spec.syncer.expose. It and the rest are deleted when not needed. */
                OP_OWNED_INGRESS,
                OP_OWNED_ROUTE,
                OP_OWNED_COUNT
};

struct op_owned_kind {
    const char *api;      /* "v1", "apps/v1": apiVersion. */
    const char *resource; /* "secrets": as it stands in the path. */
    const char *kind;     /* "Secret" */
    const char
        *suffix; /* The name is `<job><suffix>`; the token's Secret adds the first 8 characters of the job's uid. */
};
extern const struct op_owned_kind op_owned_kinds[OP_OWNED_COUNT];

/* Writes the object's name. The token is only ever created, never changed, so its name holds the uid: a job that is
 * created again under its old name has another token. */
void op_owned_name(enum op_owned owned, const char *job, const char *job_uid, char out[OP_CHILD_NAME_MAX]);

/* "state-<job>-syncer-<shard>" for the StatefulSet's claim, whose number is 0; others end in "-term-<number>". */
void op_state_claim_name(const char *job, uint32_t shard, uint32_t number, char out[OP_CHILD_NAME_MAX]);

struct op_pod_id { /* What tells the pods of a job apart. */
    enum op_kind kind;
    uint32_t id; /* A learner's id, a syncer's shard. */
    uint64_t incarnation;
    uint32_t rank, pods; /* The pod's place among those of its learner, and their number; 0 and 1 mean the same. */
    bool is_spare;       /* A placeholder for a pod that the learner lacks; `rank` tells its spares apart. */
    bool has_group;      /* A PodGroup was created for its learner. */
};

/* "<job>-learner-<id>-<incarnation>", with "-<rank>" where a learner has several pods; "<job>-evaluator-<incarnation>",
 * "<job>-syncer-<shard>", "<job>-spare-<id>-<incarnation>-<rank>". */
void op_pod_name(const char *job, const struct op_pod_id *pod, char out[OP_CHILD_NAME_MAX]);
/* The host name of a learner's pod of that rank, "learner-<id>-<incarnation>-<rank>": a DNS label below the Service
 * OP_OWNED_PEERS. */
void op_pod_hostname(const struct op_pod_id *pod, uint32_t rank, char out[OP_CHILD_NAME_MAX]);

/* The name of a learner's PodGroup, "<job>-<id>-<incarnation>". Short enough for a label. */
void op_group_name(const char *job, uint32_t learner, uint64_t incarnation, char out[OP_CHILD_NAME_MAX]);

/* Selector of a job's learners as text, for the scale subresource: one pod of each, so that both numbers agree. */
void op_learner_selector(const char *job, char *out, size_t size);

#endif
