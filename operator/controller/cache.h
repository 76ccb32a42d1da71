/* What the watches show of pods, nodes, StatefulSets, claims and public addresses, as projections. A change wakes the
 * job that it concerns.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_CACHE_H
#define OP_CONTROLLER_CACHE_H

#include "operator/controller/context.h"
#include "operator/kube/map.h"
#include "operator/kube/reflector.h"
#include "operator/reconcile/agent.h"
#include "operator/reconcile/pod_events.h"
#include "operator/reconcile/pod_start.h"
#include "operator/reconcile/pod_wait.h"

struct op_bucket;

struct op_agent_orders { /* What was asked of a pod's agent; the watch shows it later. */
    int64_t polled_ns;
    uint64_t released;    /* The incarnation that it was last told to stop. */
    uint64_t incarnation; /* The one that it was last told to run, */
    uint32_t rank;        /* and its place in that. */
    bool is_polling, is_assigning;
    bool has_failed; /* An order may not have arrived, so the pod is not used again. */
};

struct op_held_pod {
    char *key; /* "namespace/name"; `name` points into it. */
    const char *name;
    struct op_bucket *bucket;
    uint32_t index; /* Its place in the bucket. */
    struct op_pod pod;
    uint32_t gpus;
    char *output; /* What it printed before its last failure, or NULL. */
    struct op_pod_events events;
    struct op_pod_start start;
    struct op_pod_wait wait;
    int64_t deleted_ns;      /* When its deletion was asked for; 0: it was not. */
    int64_t token_ns;        /* When its token is next sent to the server; INT64_MAX: it is there, or on its way. */
    int64_t image_note_ns;   /* When it may next be told its image's digest; INT64_MAX: that is on its way. */
    int64_t yields_until_ns; /* Until then, its job is to withdraw it for another pod (reclaim.h). */
    bool is_forced;          /* That deletion does not wait for the kubelet. */
    bool is_resized;         /* A syncer: its claim was checked against the spec's size. */
    uint32_t restarts_told;  /* Restarts in place that were there when it was last looked at. */
    bool is_told;            /* An event has said that somebody else takes it away. */
    struct op_agent agent;
    struct op_agent_orders orders;
};

/* The pods of one job. They are found by the job's uid, since they may be seen before the job is. Its spare pods
 * are in a bucket of their own. */
struct op_bucket {
    bool has_spares;
    char job_uid[OP_POD_UID_MAX];
    char job_key[OP_KEY_MAX];
    uint32_t count, capacity;
    struct op_held_pod **pods;
};

struct op_job_claims { /* The state claims of a job's name. */
    uint32_t count, capacity;
    struct op_claim *items;
};

struct op_cache {
    struct op_map pods;              /* By "namespace/name". */
    struct op_map export_pods;       /* Likewise. They are in no bucket, and free() releases them. */
    struct op_map buckets, spares;   /* By job uid. */
    struct op_map nodes;             /* By name. */
    struct op_map sets;              /* By "namespace/name". */
    struct op_map claims, addresses; /* By job key. An address is empty while it is pending. */
    struct op_map early_events;      /* By pod uid: events that came before their pod. free() releases them. */
    int64_t early_events_ns;         /* When the first of those came. */
    uint64_t capacity_changes;
};

struct op_bucket *op_cache_bucket(const struct op_controller *c, const char *job_uid);
struct op_held_pod *op_cache_pod(const struct op_controller *c, const char *namespace, const char *name); /* Or NULL. */
/* Writes how a pod ended, with its exit code and its last words. */
void op_cache_write_end(const struct op_held_pod *held, char *out, size_t size);
void op_cache_on_pod(struct op_controller *c, const struct op_object *object);
void op_cache_on_pod_gone(struct op_controller *c, const char *namespace, const char *name);
void op_cache_on_event(struct op_controller *c, const struct op_object *object);
void op_cache_on_set(struct op_controller *c, const struct op_object *object);
void op_cache_on_set_gone(struct op_controller *c, const char *namespace, const char *name);
/* `service` NULL: it is gone. */
void op_cache_on_service(struct op_controller *c, const char *namespace, const char *name, const cJSON *service);
void op_cache_on_node(struct op_controller *c, const struct op_object *object);
void op_cache_on_node_gone(struct op_controller *c, const char *name);
void op_cache_on_claim(struct op_controller *c, const struct op_object *object);
void op_cache_on_claim_gone(struct op_controller *c, const char *namespace, const char *name);
void op_cache_release(struct op_controller *c);

#endif
