/* What all modules of a controller share: its client, its jobs, and the queue of those that want a reconcile pass.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_CONTEXT_H
#define OP_CONTROLLER_CONTEXT_H

#include <sys/queue.h>

#include "operator/controller/options.h"
#include "operator/kube/events.h"
#include "operator/kube/map.h"
#include "operator/kube/queue.h"

#define OP_KEY_MAX 340                       /* "namespace/name" with the terminating zero. */
#define OP_SETTLE_NS INT64_C(3000000)        /* Changes that come within this time are looked at together. */
#define OP_ASK_AGAIN_NS INT64_C(10000000000) /* A deletion that shows no effect for so long is sent again. */
#define OP_SECOND INT64_C(1000000000)

/* While so many requests wait to be sent, no job is looked at, so that the next look sees the newest state. */
#define OP_BACKLOG_MAX 32

/* Paces one kind of request: it is sent once, again after a wait, and its refusal is remembered (request.h). */
struct op_retry {
    uint32_t pending;  /* Requests under way. */
    uint32_t attempts; /* The wait doubles with each. */
    int64_t due_ns;    /* Monotonic; nothing is sent earlier. */
    struct op_problem problem;
};

struct op_controller {
    struct op_client *client;
    struct op_loop *loop;
    struct op_controller_options options;
    struct op_recorder *recorder;
    struct op_queue *queue;
    struct op_timer pump;
    bool is_synced;     /* Jobs, pods and StatefulSets have been listed. Nothing is planned before that. */
    bool knows_claims;  /* So have the syncers' claims. */
    struct op_map jobs; /* Keys are "namespace/name". */
    const char *group_versions[DL_GANG_SCHEDULER_COUNT]; /* The cluster's; NULL: not known yet. */
    LIST_HEAD(op_pending_list, op_pending) actions;      /* request.c */
    LIST_HEAD(op_order_list, op_order) orders;           /* progress.c */
    int64_t contested_until_ns;                          /* Until then at most, some job frees quota (neighbors.c). */
    struct op_cache *cache;
    struct op_devices *devices;
    struct op_reclaim *reclaim;
    struct op_key *key;         /* token.h */
    struct op_watches *watches; /* controller.c */
};

void op_controller_schedule(struct op_controller *c);
/* `due_ns` is monotonic; 0: soon. */
void op_controller_wake(struct op_controller *c, const char *job_key, int64_t due_ns);
bool op_key_write(char out[OP_KEY_MAX], const char *namespace, const char *name);
/* Writes the key of the job that owns such an object of this name. False: it is no such object. */
bool op_owner_key_write(char out[OP_KEY_MAX], enum op_owned owned, const char *namespace, const char *name);

#endif
