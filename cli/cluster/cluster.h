/* op_cluster: where a job in a cluster stands, as `kubectl` would ask. It reads the job's object, and its syncers'
 * pages through the API server: by pods/proxy, or by pods/portforward where that fails.
 *
 * One thread; every wait is bounded. */
#ifndef OP_CLIENT_CLUSTER_H
#define OP_CLIENT_CLUSTER_H

#include <stdio.h>

#include "cli/cluster/job_object.h"
#include "cli/view/view.h"
#include "common/auth/command.h"
#include "common/auth/credential.h"
#include "common/buf.h"
#include "operator/kube/config.h"
#include "operator/kube/path.h"
#include "operator/reconcile/pod.h"

struct op_cluster; /* Opaque. */

/* Returns the NAME in "ddj/NAME", or NULL when `text` is not of that form. Borrowed. */
const char *op_cluster_job_name(const char *text);

/* Prepares to ask; no request is made yet. `namespace` NULL: that of the configuration, which is copied. */
DL_MUST_CHECK enum dl_rc op_cluster_open(const struct op_config *config, const char *namespace, const char *job,
                                         struct op_cluster **out, struct dl_err *err);
/* Where to look for a job, as kubectl's options say it; NULL: what kubectl would use. */
struct op_cluster_place {
    const char *namespace, *context, *kubeconfig;
    bool is_implied; /* This is kubectl's plugin, so a name without "ddj/" is a job's too. */
};
/* Prints the options that lead another command to the same place, each with a space before it. */
void op_cluster_place_print(const struct op_cluster_place *place, FILE *out);
/* Reads the configuration, and then does as op_cluster_open. */
DL_MUST_CHECK enum dl_rc op_cluster_open_at(const struct op_cluster_place *place, const char *job,
                                            struct op_cluster **out, struct dl_err *err);
void op_cluster_close(struct op_cluster *cluster);                   /* NULL is fine. */
void op_cluster_select(struct op_cluster *cluster, const char *job); /* Turns to another job of the namespace. */
const char *op_cluster_namespace(const struct op_cluster *cluster);

/* Reads what the syncers say. When none answers, as with a job that is over or suspended, it reads the job's object.
 * DL_ENOTFOUND: there is no such job. */
DL_MUST_CHECK enum dl_rc op_cluster_read(struct op_cluster *cluster, struct op_view *view, struct dl_err *err);

/* Reads a page of a syncer, such as "history". The caller frees the text. When the syncer does not answer, the error
 * says why. */
DL_MUST_CHECK enum dl_rc op_cluster_ask(struct op_cluster *cluster, uint32_t shard, const char *page, char **text,
                                        struct dl_err *err);

/* The same, but it waits some minutes for a syncer that is starting, and says so on standard error. */
DL_MUST_CHECK enum dl_rc op_cluster_await_shard(struct op_cluster *cluster, uint32_t shard, const char *page,
                                                char **text, struct dl_err *err);

/* Gets up to DL_SPEC_SHARDS_MAX pages at once from the export port of any pod, and appends each response to its body.
 * Fails if any request does. */
DL_MUST_CHECK enum dl_rc op_cluster_download(struct op_cluster *cluster, const char *pod, const char *const *pages,
                                             struct dl_buf *bodies, uint32_t count, struct dl_err *err);
/* Checks that the first syncer's export port can be reached. */
DL_MUST_CHECK enum dl_rc op_cluster_try_download(struct op_cluster *cluster, struct dl_err *err);

/* Reads the job's object. Release `out` after a failure too, when it is an empty Pending job. */
DL_MUST_CHECK enum dl_rc op_cluster_job(struct op_cluster *cluster, struct op_job_object *out, struct dl_err *err);
/* Reads another object of its namespace; the caller frees. */
DL_MUST_CHECK enum dl_rc op_cluster_get(struct op_cluster *cluster, const struct op_resource *resource,
                                        const char *name, cJSON **out, struct dl_err *err);
/* The same as text: a tree of dl_json_parse cannot be written again. */
DL_MUST_CHECK enum dl_rc op_cluster_get_text(struct op_cluster *cluster, const struct op_resource *resource,
                                             const char *name, char **out, struct dl_err *err);
/* Lists the namespace's objects of a kind, but of its pods only the job's. The caller frees the JSON. */
DL_MUST_CHECK enum dl_rc op_cluster_list(struct op_cluster *cluster, const struct op_resource *resource, char **text,
                                         struct dl_err *err);
DL_MUST_CHECK enum dl_rc op_cluster_delete(struct op_cluster *cluster, const struct op_resource *resource,
                                           const char *name, struct dl_err *err);
/* Changes the job by a JSON merge patch. */
DL_MUST_CHECK enum dl_rc op_cluster_patch_job(struct op_cluster *cluster, const char *patch, struct dl_err *err);
DL_MUST_CHECK enum dl_rc op_cluster_delete_job(struct op_cluster *cluster, const char *uid, struct dl_err *err);

struct op_cluster_pod {
    char name[OP_CHILD_NAME_MAX];
    struct op_pod pod;
};
/* Lists the job's pods; the caller frees. `*out` NULL: there is none. */
DL_MUST_CHECK enum dl_rc op_cluster_pods(struct op_cluster *cluster, struct op_cluster_pod **out, uint32_t *count,
                                         struct dl_err *err);
/* Deletes the pod of this name, without waiting for its kubelet. */
DL_MUST_CHECK enum dl_rc op_cluster_delete_at_once(struct op_cluster *cluster, const char *pod, struct dl_err *err);
/* Deletes this very pod, without time to end in order. */
DL_MUST_CHECK enum dl_rc op_cluster_delete_pod(struct op_cluster *cluster, const struct op_cluster_pod *pod,
                                               struct dl_err *err);
/* Reads what a container has written; the caller frees. */
DL_MUST_CHECK enum dl_rc op_cluster_log(struct op_cluster *cluster, const char *pod, const char *container, char **text,
                                        struct dl_err *err);
struct op_log_query {
    const char *pod;
    const char *since; /* Not NULL: lines begin with a timestamp, and start at this one unless it is empty. */
    uint32_t lines;    /* Only the last ones; 0: all. */
    bool is_previous;  /* From before the container's last restart. */
    bool follows;      /* Until the container ends, or for some minutes. */
    bool (*write)(void *context, const char *bytes, size_t size); /* False ends the request. */
    void *context;
};
/* Streams the log of a pod's container "learner". */
DL_MUST_CHECK enum dl_rc op_cluster_learner_log(struct op_cluster *cluster, const struct op_log_query *query,
                                                struct dl_err *err);
struct op_log_request {
    struct op_log_query query;
    uint64_t id;
    bool is_open;
    enum dl_rc rc; /* How it ended, once it is no longer open. */
    struct dl_err err;
};
/* The same without waiting. The request advances during all other calls, and must stay in place while it is open. */
DL_MUST_CHECK enum dl_rc op_cluster_start_log(struct op_cluster *cluster, const struct op_log_query *query,
                                              struct op_log_request *log, struct dl_err *err);
void op_cluster_cancel_log(struct op_cluster *cluster, struct op_log_request *request);
/* Lets open requests advance, and waits at most this long for something to arrive. */
void op_cluster_turn(struct op_cluster *cluster, int wait_ms);
/* Creates an object from JSON text. `uid` gets the new object's, and may be NULL. DL_EEXISTS: there is one. */
DL_MUST_CHECK enum dl_rc op_cluster_create(struct op_cluster *cluster, const struct op_resource *resource,
                                           const char *name, const char *text, char uid[OP_POD_UID_MAX],
                                           struct dl_err *err);
/* Writes an event of the job. Without the right to do so nothing happens. */
void op_cluster_note(struct op_cluster *cluster, const char *text);

/* Reads the job's secret, from which all its tokens are made. That takes the right to get the Secret. */
DL_MUST_CHECK enum dl_rc op_cluster_secret(struct op_cluster *cluster, char out[DL_SECRET_BYTES_MAX],
                                           struct dl_err *err);

/* Signs a command and has one shard run it. The caller frees the response. Takes the right to get the Secret, too.
 * DL_EINVAL: the syncer refused it. */
DL_MUST_CHECK enum dl_rc op_cluster_command(struct op_cluster *cluster, uint32_t shard, struct dl_command command,
                                            char **response, struct dl_err *err);

/* Has all syncers of the job cut off a learner, or the evaluator, and refuse its token from now on. Takes the right to
 * get the Secret, too. On failure some may have done it: ask again. */
DL_MUST_CHECK enum dl_rc op_cluster_ban(struct op_cluster *cluster, bool is_evaluator, uint32_t id, struct dl_err *err);

#endif
