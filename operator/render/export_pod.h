/* op_export_pod: the pods that export the weights of a job whose syncers are not running.
 *
 * The shards' volumes and the output volume may be in different zones, so no pod can mount them all. One reader per
 * shard serves that shard's volume, and the writer downloads from all readers into the output volume:
 *
 *   state-JOB-syncer-0 -- JOB-reader-0 --+
 *                                        +--> JOB-export --> JOB-output, bucket
 *   state-JOB-syncer-1 -- JOB-reader-1 --+
 *
 * They are made from the syncers' pod template and have no role label, so the planner does not see them. Pure. */
#ifndef OP_RENDER_EXPORT_POD_H
#define OP_RENDER_EXPORT_POD_H

#include "operator/reconcile/export.h"
#include "operator/render/objects.h"

/* On the syncers' StatefulSet: the image of export pods, where it is not to be taken from the pod template. On the
 * output claim: an image that can read it after the job is gone. */
#define OP_ANNOTATION_EXPORT_IMAGE "diloco.dev/export-image"

/* Returns the image of a job's export pods, or NULL if they keep the syncers' image. */
const char *op_export_image(const struct op_render *render);

/* Renders the operator's pod `index` as JSON, which the caller frees. Only the writer needs `readers`. */
DL_MUST_CHECK enum dl_rc op_render_export_pod(const struct op_render *render, uint32_t index, uint64_t generation,
                                              const struct op_pod *const *readers, char **out, struct dl_err *err);

struct op_download_pod { /* A reader that `diloco export` starts, and that the operator ignores. */
    const char *job, *name;
    const char *node; /* The node that the volume is attached to; "": none. */
    uint32_t shard, shards;
    const char *pull_secrets; /* For the reader of an output claim; may be NULL. */
    const char *architecture; /* The only one of that reader's image, or NULL. */
    bool keeps_resources;     /* A LimitRange has rejected a reader's own, so it takes the syncer's. */
};
/* `set` is the syncers' StatefulSet as JSON. The caller frees `*out`. */
DL_MUST_CHECK enum dl_rc op_render_download_pod(const struct op_download_pod *pod, const char *set, char **out,
                                                struct dl_err *err);

/* The reader of a deleted job's output claim. Its token is in a Secret of the pod's name. */
DL_MUST_CHECK enum dl_rc op_render_output_reader(const struct op_download_pod *pod, const char *image, char **out,
                                                 struct dl_err *err);

#endif
