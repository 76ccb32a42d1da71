/* Runs requests for artifacts on a thread of their own, so that neither rounds nor the network wait for the disk.
 *
 * Requests run in the order of their arrival. A read takes the memory for its response only when its turn comes, so
 * many can wait. All functions are for the network thread. */
#ifndef SY_ARTIFACTS_QUEUE_H
#define SY_ARTIFACTS_QUEUE_H

#include <stdatomic.h>
#include <sys/queue.h>

#include "syncer/artifacts/store.h"

struct sy_artifact_queue; /* Opaque. */

struct sy_artifact_task {
    STAILQ_ENTRY(sy_artifact_task) others;
    struct sy_artifact_request request;
    struct dl_buf response;
    struct dl_err result;
    bool has_news; /* The lost and refused results have changed, and `problem` describes them. */
    char problem[DL_ERR_TEXT_MAX];
    size_t cost;              /* 0 for a read without a body, since those are limited by their number. */
    atomic_bool is_abandoned; /* Such a read is then skipped. */
    /* The submitter's notes. */
    void *owner; /* NULL: nobody waits for it any more. */
    uint32_t learner;
};

/* Brings the folder's index up to date before it returns. `wake` is called on the queue's thread after each task, and
 * every few seconds while finished ones are not taken. Once a few of those wait, no further task begins. */
DL_MUST_CHECK enum dl_rc sy_artifact_queue_start(const char *folder, void (*wake)(void *), void *context,
                                                 struct sy_artifact_queue **out, struct dl_err *err);
/* Ends the thread. Submitted tasks stay valid until the queue is freed. */
void sy_artifact_queue_stop(struct sy_artifact_queue *queue);
void sy_artifact_queue_free(struct sy_artifact_queue *queue);

/* Copies the request, and allocates its body for the caller to fill. NULL: too much is pending. */
struct sy_artifact_task *sy_artifact_task_new(struct sy_artifact_queue *queue,
                                              const struct sy_artifact_request *request);
/* For a task that was never submitted, or has been taken back. */
void sy_artifact_task_free(struct sy_artifact_queue *queue, struct sy_artifact_task *task);
void sy_artifact_queue_submit(struct sy_artifact_queue *queue, struct sy_artifact_task *task);
/* Returns a finished task, or NULL. */
struct sy_artifact_task *sy_artifact_queue_take(struct sy_artifact_queue *queue);

#endif
