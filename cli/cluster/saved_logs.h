/* op_saved_logs: copies the output of a cluster job's learners into a run folder, under the names that `diloco run`
 * uses. A pod's log is deleted with the pod, so each one is streamed while it runs. One thread. */
#ifndef OP_CLIENT_SAVED_LOGS_H
#define OP_CLIENT_SAVED_LOGS_H

#include "cli/cluster/cluster.h"
#include "cli/run_folder/rundir.h"

struct op_saved_logs; /* Opaque. */

/* Borrows `cluster`. The run folder must exist. */
DL_MUST_CHECK enum dl_rc op_saved_logs_new(struct op_cluster *cluster, const char *folder, struct op_saved_logs **out,
                                           struct dl_err *err);
void op_saved_logs_free(struct op_saved_logs *logs); /* NULL is fine. */

/* Starts streams for the job's current pods. They advance whenever the cluster's loop runs. An error means that some
 * output is not saved; the rest still is. */
DL_MUST_CHECK enum dl_rc op_saved_logs_update(struct op_saved_logs *logs, const struct op_cluster_pod *pods,
                                              uint32_t count, struct dl_err *err);
/* Waits a few seconds for the last lines of pods that have ended, and records that the copy reaches the job's end,
 * which is named by its `status.completionTime`. */
void op_saved_logs_finish(struct op_saved_logs *logs, const char *completion_time);
bool op_saved_logs_reach(const char *folder, const char *completion_time);

/* Writes the last lines that a learner's first pod has printed; "" if there are none. */
void op_saved_logs_tail(const struct op_saved_logs *logs, uint32_t learner, char *out, size_t size);

/* Marks a run folder as the job's although no learner's output was saved, so that the next attach finds it. */
void op_saved_logs_mark(struct op_cluster *cluster, const char *folder);
/* Whether this run folder holds the output of the job with this UID. */
bool op_saved_logs_are_of(const char *folder, const char *job_uid);

#endif
