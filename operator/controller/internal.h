/* What the controller holds, and which source does what. Only the controller's own sources include this.
 *
 *   controller.c  watches, the queue, metrics      store.c   jobs, pods and nodes as they are held
 *   turn.c        one look at one job              act.c     requests, and what their answers mean
 *   pods.c        the plan carried out             syncers.c their StatefulSet, claims and nodes
 *   saved.c       what survives a restart          export.c  the final export
 *   progress.c    the syncers' status and orders   token.c   the key of the jobs' tokens
 *   expose.c      the public address               admission.c syncers that cannot be created
 *   failover.c    syncers whose node is lost   spares.c  spare pods and kept nodes of elastic learners */
#ifndef OP_CONTROLLER_INTERNAL_H
#define OP_CONTROLLER_INTERNAL_H

#include <sys/queue.h>

#include "common/auth/credential.h"
#include "operator/controller/controller.h"
#include "operator/kube/api.h"
#include "operator/kube/events.h"
#include "operator/kube/map.h"
#include "operator/kube/queue.h"
#include "operator/kube/reconcile_metrics.h"
#include "operator/kube/reflector.h"
#include "operator/reconcile/conditions.h"
#include "operator/reconcile/failover.h"
#include "operator/reconcile/guest.h"
#include "operator/reconcile/pod.h"

#define OP_KEY_MAX 340 /* "namespace/name" with the terminating zero. */
#define OP_KEY_ID_MAX 17
#define OP_SETTLE_NS INT64_C(3000000)        /* Changes that come within this time are looked at together. */
#define OP_ASK_AGAIN_NS INT64_C(10000000000) /* A deletion that shows no effect for so long is sent again. */
#define OP_RESYNC_NS INT64_C(1800000000000)  /* All objects that a job owns are applied again after this time. */
#define OP_HEARD_NS INT64_C(30000000000)     /* What the syncers said is believed for so long. */
#define OP_OWNED_UNKNOWN 1                   /* As a digest: the object exists, but its content is not known. */
#define OP_OWNED_STALE 2                     /* As a digest: an answer is on its way that no longer means anything. */
#define OP_OWNED_HELD 4    /* As a digest: the StatefulSet was switched to OnDelete, and nothing else. */
#define OP_OWNED_DELETED 6 /* As a digest: the request deletes the object. */
#define OP_SECOND INT64_C(1000000000)

struct op_bucket;

struct op_held_pod {
    char *key; /* "namespace/name"; `name` points into it. */
    const char *name;
    struct op_bucket *bucket;
    uint32_t index; /* Its place in the bucket. */
    struct op_pod pod;
    int64_t deleted_ns;     /* When its deletion was asked for; 0: it was not. */
    int64_t token_ns;       /* When its token is next sent to the server; INT64_MAX: it is there, or on its way. */
    bool is_forced;         /* That deletion does not wait for the kubelet. */
    bool is_resized;        /* A syncer: its claim was checked against the spec's size. */
    uint32_t restarts_told; /* Restarts in place that were there when it was last looked at. */
    bool is_told;           /* An event has said that somebody else takes it away. */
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

/* One syncer, as it was last heard. */
#define OP_SILENT_POLLS 4 /* So many polls of ready syncers fail, in some 30 s, before that is a problem. */

struct op_shard {
    int result; /* enum dl_stop_result; once known it stays. */
    bool is_finishing;
    uint64_t final_round;        /* From its termination message; 0: unknown. */
    enum dl_final_upload upload; /* For a job with a bucket; DL_FINAL_UPLOAD_NONE: not heard yet. */
};

struct op_budget { /* 0: no limit. */
    uint64_t tokens, rounds;
};

/* One request for the status of all shards. */
struct op_poll {
    uint32_t pending;
    bool is_late;                /* Some shard had ended before it was asked. */
    struct dl_job_status *views; /* One for each shard. */
    bool *is_heard;
};

/* Expansion of a job's claims to spec.syncer.storage.size. */
struct op_resize {
    int64_t generation; /* The generation for which requests were last sent. */
    int64_t retry_ns;   /* Monotonic; 0: none of them has failed. */
    uint32_t pending, refused;
    bool is_needed; /* The spec's storage differs from the StatefulSet's claim template. */
    struct op_problem problem;
};

/* Dry runs of a syncer's pod while the StatefulSet has too few. All zero while it has enough. */
struct op_admission {
    int64_t due_ns;     /* Monotonic; INT64_MAX: an answer is awaited. */
    int64_t generation; /* The job's, at the last one. */
    uint32_t attempts;
    bool holds_starts; /* One exceeded a quota, so other pods must not take what becomes free. */
    bool needs_quota;  /* The last one would fit if other pods left. */
    struct op_problem problem;
};

struct op_failover_state {
    enum dl_failover_mode mode;
    bool is_default; /* The job was created under an operator that knows failover, so Auto turns it on. */
    int64_t learner_patience_ns;
    uint64_t reported_rounds; /* In the status that an earlier process wrote. */
    struct op_failover *core;
    uint32_t pending;          /* Requests under way. */
    int64_t due_ns;            /* Monotonic; the same requests are not sent again earlier. */
    uint64_t sent;             /* A digest of the last ones. */
    struct op_problem refusal; /* Of one of them. */
};

struct op_job_claims { /* The state claims of a job's name. */
    uint32_t count, capacity;
    struct op_claim *items;
};

struct op_job {
    char key[OP_KEY_MAX];
    char namespace[DL_SPEC_NAME_MAX], name[DL_SPEC_NAME_MAX], uid[OP_POD_UID_MAX];
    char *manifest; /* The spec as it was written, with name and namespace. */
    size_t manifest_size;
    int64_t generation, created_ns;
    bool is_leaving;    /* The job is being deleted; the cluster deletes what it owns. */
    bool is_settled;    /* Its end is in the status; only its ttl has to pass. */
    bool has_evaluator; /* The spec asks for one. */
    bool has_gangs;     /* Some learners have several pods. */
    struct {
        enum dl_gang_scheduler scheduler;
    } gangs[DL_SPEC_POOLS_MAX];       /* By pool. */
    struct op_kept_nodes *kept_nodes; /* A list with at most one entry for each learner id. */
    int64_t spares_due_ns;            /* Monotonic; no spare pod is created earlier. */
    bool has_replicas;                /* The spec has learners.replicas. */
    bool is_filling;                  /* learners.replicas is being written into the spec. */
    uint32_t replicas, learners_min;
    int64_t ttl_seconds;
    uint64_t manifest_hash, incarnation_base;
    struct op_problem spec_problem; /* Empty: the spec is fine. */
    struct op_wanted wanted;
    struct op_planner *planner;
    char *saved_state; /* status.controllerState of an earlier process, until the planner has loaded it. */
    struct op_syncer_set set;
    struct op_resize resize;
    struct op_admission admission;
    struct op_failover_state failover;
    /* What a LimitRange has objected to in each kind of pod (reconcile/admission.h). */
    uint32_t worker_violations, syncer_violations, export_violations;
    uint64_t pool_digests[DL_SPEC_POOLS_MAX];
    char key_id[OP_KEY_ID_MAX];   /* Identifies the signing key that the job's secret was derived from; "": unknown. */
    int64_t key_generation;       /* The generation in which a secret of another key was last looked for. */
    uint64_t parameters;          /* The model's size as the syncers reported it; 0: unknown. */
    uint64_t built_in_parameters; /* 0 for a custom model. */
    uint64_t parameters_checked;  /* The size that `size_problem` is about. UINT64_MAX: the spec has changed since. */
    struct op_autosize sizing;
    struct op_problem size_problem;
    struct op_guest *guest; /* NULL: the job has no invitation. */
    struct {
        enum dl_expose_type type;
        char host[DL_SPEC_TEXT_MAX];
        uint32_t existing;    /* A bit for each of its owned objects that was created and not deleted. */
        int64_t route_due_ns; /* Monotonic; when the HTTPRoute's status is next read. INT64_MAX: it is being read. */
        uint32_t route_reads; /* Since the spec changed. */
        struct op_problem route_problem;
    } expose;

    /* What the owned objects were last rendered from; 0: render them again. */
    uint64_t objects_hash;
    uint64_t owned_done[OP_OWNED_COUNT];          /* Digest of the object that the server has. */
    uint64_t owned_sent[OP_OWNED_COUNT];          /* Digest of the object that is being sent; 0: none. */
    int64_t objects_due_ns, objects_applied_ns;   /* Monotonic. */
    uint32_t owned_failures, owned_refused;       /* Failures in a row; a bit for each object that was refused. */
    struct op_problem owned_problem, pod_problem; /* What the server refused. */
    int64_t advised_generation;                   /* The generation whose advice has been given. */
    int64_t told_generation; /* The generation that an earlier process has reported as running; 0: none. */
    bool has_set;            /* The StatefulSet was created, by this process or an earlier one. */

    struct op_shard shards[DL_SPEC_SHARDS_MAX];
    struct op_poll *poll; /* NULL: no request is under way. */
    uint32_t poll_shards; /* Number of shards that `poll` asks. */
    uint64_t poll_number;
    int64_t poll_due_ns, heard_ns;
    uint32_t poll_failures; /* Polls in a row that no shard answered. */
    char poll_error[200];   /* Why the last of them failed. */
    struct dl_job_status view;
    int64_t order_due_ns; /* When the syncers are next told to end the job. */

    /* The last words of a failed pod: of one that no restart can help, else of the one that failed last. */
    char last_words[OP_CONDITION_MESSAGE_MAX];
    bool is_last_word_final;

    bool has_trained;         /* A round has been merged, so the volumes hold something worth keeping. */
    bool has_volumes;         /* A syncer was scheduled, so its storage class can provide volumes. */
    bool has_started_syncers; /* So rounds may have been merged without the operator seeing them. */
    int64_t export_due_ns;    /* Monotonic; no export pod is created earlier. */
    struct op_problem export_problem;
    struct op_budget budget;
    struct op_budget trained_budget; /* The last one that it trained toward. A higher one continues a finished job. */
    bool has_bucket;
    char export_note[OP_POD_MESSAGE_MAX]; /* Where the weights went, if not to their usual place. */
    int64_t ended_generation;             /* The generation in which the job ended. A later one resumes a Failed job. */

    struct op_conditions conditions;
    int64_t started_ns, completed_ns; /* Wall clock, as in the status. */
    enum op_job_phase phase;          /* As last written. */
    bool has_phase;
    char problem[OP_CONDITION_REASON_MAX]; /* As last written. */
    uint64_t status_hash;
    uint32_t truths;   /* One bit for each condition, as last written. */
    int64_t status_ns; /* Monotonic; when it was written. */
    bool is_writing;
    bool is_deleting; /* Its deletion after the ttl is on its way. */
};

enum op_action_type {
    OP_ACTION_OWNED,
    OP_ACTION_RESIZE,
    OP_ACTION_DRY_RUN,
    OP_ACTION_WAKE_SET,
    OP_ACTION_ROUTE,       /* Reads the HTTPRoute. */
    OP_ACTION_GROUP,       /* Creates a learner's PodGroup; its pods follow. */
    OP_ACTION_GROUP_OWNER, /* Hands a PodGroup over to the learner's first pod. */
    OP_ACTION_POD,
    OP_ACTION_SPARE,
    OP_ACTION_EXPORT_POD,
    OP_ACTION_TOKEN,
    OP_ACTION_DELETE,
    OP_ACTION_FAILOVER,
    OP_ACTION_STATUS,
    OP_ACTION_FILL,
    OP_ACTION_END, /* Deletes the job after its ttl. */
    OP_ACTION_POLL,
    OP_ACTION_KEY,
    OP_ACTION_MAKE_KEY,
};

/* A request to the API server that is under way. */
struct op_action {
    LIST_ENTRY(op_action) all;
    struct op_controller *controller;
    uint64_t id;
    enum op_action_type type;
    char job_key[OP_KEY_MAX], job_uid[OP_POD_UID_MAX];
    char name[OP_CHILD_NAME_MAX]; /* Name of the object that it is about. */
    enum op_owned owned;
    uint64_t digest;
    struct op_change change;
    const char *version;       /* Tried for a PodGroup. */
    uint32_t rank;             /* The created pod's place among those of its learner. */
    uint32_t known_violations; /* Those of a LimitRange that the pod was rendered with. */
    uint32_t shard;
    enum op_job_phase phase; /* The phase in the status that is being written. */
    char problem[OP_CONDITION_REASON_MAX];
};

struct op_order; /* An order to a syncer; progress.c. */

enum op_token_state { OP_KEY_UNKNOWN, OP_KEY_ASKED, OP_KEY_KNOWN };
#define OP_TOKEN_KEY_BYTES 32
#define OP_TOKEN_TEXT_MAX 72

struct op_controller {
    struct op_client *client;
    struct op_loop *loop;
    struct op_controller_options options;
    struct op_recorder *recorder;
    struct op_queue *queue;
    struct op_timer pump;
    struct op_reflector *reflectors[OP_SPACES_MAX * 6 + 1];
    uint32_t reflector_count;
    uint32_t first_of_claims; /* The index of the first reflector of claims. */
    uint32_t needed_synced;   /* Reflectors without which nothing is planned: jobs, pods and StatefulSets. */
    struct op_map jobs;       /* Keys are "namespace/name". */
    struct op_map pods;       /* By key. */
    struct op_map buckets;    /* Keys are jobs' uids. */
    struct op_map spares;     /* Buckets of spare pods, likewise. */
    struct op_map nodes;      /* Keys are names. */
    struct op_map sets;       /* The syncers' StatefulSets, by "namespace/name". */

    struct op_map claims;      /* By job key. */
    struct op_map addresses;   /* Public addresses by job key; empty while pending. */
    struct op_map export_pods; /* By key. They are in no bucket, and free() releases them. */
    uint64_t capacity_changes;
    const char *group_versions[DL_GANG_SCHEDULER_COUNT]; /* The version of its PodGroups that the cluster has; NULL:
                                                            not known yet. */
    LIST_HEAD(op_action_list, op_action) actions;
    LIST_HEAD(op_order_list, op_order) orders;
    enum op_token_state key_state;
    unsigned char key[OP_TOKEN_KEY_BYTES];
    int64_t key_due_ns;
    struct op_problem key_problem;
    struct op_reconcile_metrics counts;
};

/* store.c */
struct op_job *op_store_job(const struct op_controller *c, const char *key); /* NULL: it is not held. */
struct op_bucket *op_store_bucket(const struct op_controller *c, const char *job_uid);
void op_store_on_job(struct op_controller *c, const struct op_object *object);
void op_store_on_job_gone(struct op_controller *c, const char *namespace, const char *name);
void op_store_on_pod(struct op_controller *c, const struct op_object *object);
void op_store_on_pod_gone(struct op_controller *c, const char *namespace, const char *name);
void op_store_on_node(struct op_controller *c, const struct op_object *object);
void op_store_on_node_gone(struct op_controller *c, const char *name);
void op_store_on_owned_gone(struct op_controller *c, enum op_owned owned, const char *namespace, const char *name);
/* Makes a Failed job run again from its volumes. */
void op_store_reopen(struct op_job *job);
void op_store_release(struct op_controller *c);
bool op_key_write(char out[OP_KEY_MAX], const char *namespace, const char *name);
/* Writes the key of the job that owns such an object of this name. False: it is no such object. */
bool op_owner_key_write(char out[OP_KEY_MAX], enum op_owned owned, const char *namespace, const char *name);

/* controller.c */
/* `due_ns` is monotonic; 0: soon. */
void op_controller_wake(struct op_controller *c, const char *job_key, int64_t due_ns);

/* turn.c: one look at one job. */
void op_turn(struct op_controller *c, const char *job_key);

/* pods.c */
/* Goes on with the start of a learner: creates its PodGroup in this version, or its pods where `version` is NULL. */
void op_pods_start(struct op_controller *c, struct op_job *job, const struct op_change *change, const char *version);

/* spares.c */
void op_kept_nodes_release(struct op_job *job);

/* syncers.c */
void op_syncers_on_set(struct op_controller *c, const struct op_object *object);
void op_syncers_on_set_gone(struct op_controller *c, const char *namespace, const char *name);
void op_syncers_on_resized(struct op_controller *c, struct op_job *job, const char *claim,
                           const struct op_result *result);

/* failover.c */
/* `view` NULL: the pod of this uid gave no status. */
void op_syncer_on_poll(struct op_controller *c, struct op_job *job, const char *uid, const struct dl_job_status *view,
                       const struct op_result *result);
void op_failover_on_answer(struct op_controller *c, struct op_job *job, const char *what,
                           const struct op_result *result);
void op_store_on_claim(struct op_controller *c, const struct op_object *object);
void op_store_on_claim_gone(struct op_controller *c, const char *namespace, const char *name);
bool op_controller_knows_claims(const struct op_controller *c);

/* admission.c. `result` NULL: the pod will be rendered differently from now on, so the answer is void. */
void op_admission_on_answer(struct op_controller *c, struct op_job *job, const struct op_result *result);

/* expose.c */
void op_expose_on_route(struct op_controller *c, struct op_job *job, const struct op_result *result);
/* `service` NULL: it is gone. */
void op_expose_on_service(struct op_controller *c, const char *namespace, const char *name, const cJSON *service);

/* export.c */
/* Returns false if the pod is not an export pod. */
bool op_export_on_pod(struct op_controller *c, const char *key, const struct op_object *object);

/* saved.c */
/* Returns the text for status.controllerState, which the caller frees; NULL: there is none. */
char *op_saved_write(const struct op_job *job);
/* Loads `job->saved_state`, if there is one, into the job and its new planner. */
void op_saved_load(struct op_job *job);
char *op_saved_write_end(const struct op_job *job); /* What a job that is over still needs. */
/* Loads what op_saved_write_end writes. Call once a new job's spec is read. Without a record, the current budget
 * counts. */
void op_saved_load_lasting(struct op_job *job);

/* act.c. A request that cannot be sent is treated like one that was answered with an error. */
/* Applies an owned object, or deletes it if `digest` is OP_OWNED_DELETED. */
void op_act_owned(struct op_controller *c, struct op_job *job, enum op_owned owned, const char *text, uint64_t digest);
void op_act_forget_refusal(struct op_job *job, enum op_owned owned);
/* Switches the StatefulSet to the strategy OnDelete. */
void op_act_hold_set(struct op_controller *c, struct op_job *job);
/* Touches the StatefulSet, so that its controller does not wait out the backoff of its failed attempts. */
void op_act_wake_set(struct op_controller *c, struct op_job *job);
/* These two return false if they could not send or report anything, for lack of memory. */
bool op_act_dry_run(struct op_controller *c, struct op_job *job, const char *pod);
bool op_act_read_route(struct op_controller *c, struct op_job *job);
/* Words the answer that rejects the object `what`. */
void op_act_problem(const struct op_result *result, const char *what, struct op_problem *out);
void op_act_resize(struct op_controller *c, struct op_job *job, const char *claim, const char *size);
void op_act_start(struct op_controller *c, struct op_job *job, const struct op_change *change,
                  const struct op_pod_id *pod, const char *text);
/* The version of a scheduler's PodGroups that the cluster has, or the first one to try. */
const char *op_group_version(const struct op_controller *c, enum dl_gang_scheduler scheduler);
/* Creates the PodGroup of a learner, and then its pods. `version` is one of op_group_kinds. */
void op_act_start_group(struct op_controller *c, struct op_job *job, const struct op_change *change,
                        const char *version, const char *text);
void op_act_spare(struct op_controller *c, struct op_job *job, const struct op_pod_id *pod, const char *text);
void op_act_export_pod(struct op_controller *c, struct op_job *job, const char *name, const char *text);
/* Sends the Secret with the pod's token. */
void op_act_token(struct op_controller *c, struct op_job *job, struct op_held_pod *pod, const char *text);
/* `is_stuck`: it would not heed a signal, so it gets no time to end in order. */
void op_act_delete_pod(struct op_controller *c, struct op_job *job, struct op_held_pod *pod, bool is_stuck);
void op_act_status(struct op_controller *c, struct op_job *job, const char *text, enum op_job_phase phase,
                   const char *problem, uint64_t digest);
void op_act_fill_replicas(struct op_controller *c, struct op_job *job);
void op_act_delete_job(struct op_controller *c, struct op_job *job);
struct op_action *op_action_new(struct op_controller *c, const struct op_job *job, enum op_action_type type);
void op_action_free(struct op_action *action);
op_result_fn op_action_done;
void op_act_release(struct op_controller *c);
void op_act_event(struct op_controller *c, const struct op_job *job, bool is_warning, const char *reason,
                  const char *action, const char *fmt, ...) DL_PRINTF(6, 7);

/* progress.c */
void op_progress_poll(struct op_controller *c, struct op_job *job, int64_t now_ns);
void op_progress_on_answer(struct op_controller *c, struct op_job *job, const struct op_action *action,
                           const struct op_result *result);
void op_progress_read(struct op_job *job, const struct op_bucket *bucket, int64_t now_ns, struct op_progress *out);
/* Tells all syncers to end the job: "stop" or "finish". */
void op_progress_order(struct op_controller *c, struct op_job *job, const char *order, int64_t now_ns);
void op_progress_forget(struct op_job *job); /* Cancels the requests under way. */
void op_progress_release(struct op_controller *c);

/* token.c */
/* Requests the key unless it is known, already requested, or `key_due_ns` lies ahead. */
void op_token_fetch_key(struct op_controller *c);
/* Writes the secret of a job. False: the key is not known yet; it has been asked for. */
bool op_token_of_job(struct op_controller *c, const char *job_uid, char out[OP_TOKEN_TEXT_MAX]);
/* Writes a credential of the job. False: there is no key yet, or no memory. */
bool op_token_credential(struct op_controller *c, const char *job_uid, const struct dl_credential *credential,
                         char out[DL_SECRET_BYTES_MAX]);
/* The job's Secret was missing and has been created. */
void op_token_on_created(struct op_job *job);
/* Whether the job's Secret was derived from another key than the operator's. */
bool op_token_check_key(struct op_controller *c, struct op_job *job);
void op_token_on_answer(struct op_controller *c, enum op_action_type type, const struct op_result *result);

#endif
