/* op_autosize: chooses the syncers' memory, CPU and volume from the model, where the job omits them.
 *
 * The size of a custom model is unknown until a learner joins, and by then the syncers must be running. So they start
 * small, and are told the largest model that they may accept. A syncer asks the learner of a larger one to retry, and
 * reports its size. The operator then restarts the syncers with more resources, before any weights are uploaded.
 *
 * The result is written into the parsed spec, so everything that is rendered from the spec follows it.
 *
 * Pure; any thread. */
#ifndef OP_RENDER_AUTOSIZE_H
#define OP_RENDER_AUTOSIZE_H

#include "common/spec/spec.h"
#include "operator/reconcile/conditions.h"

struct op_autosize_caps { /* For one shard. A `memory_bytes` of 0 turns sizing off. */
    double memory_bytes, cores, volume_bytes;
};

struct op_autosize {
    bool is_enabled;      /* False for jobs that are older than sizing: they keep their resources. */
    bool omits_volume;    /* The manifest has no syncer.storage.size. */
    uint64_t initial_max; /* The largest model that needs no sizing. UINT64_MAX: the job sets all resources. */
    uint64_t parameters;  /* The model that the syncers are sized for; 0: they have their initial size. */
    uint64_t volume_gib;  /* Chosen with `parameters` and then kept, because claims cannot shrink. 0: the default. */
};

/* Call for every generation of the job, before op_autosize_apply changes that spec. */
void op_autosize_on_spec(struct op_autosize *sizing, const struct dl_spec *spec, bool omits_volume);

/* Whether the syncers are too small for a model of this size, and op_autosize_grow should be called. */
bool op_autosize_is_due(const struct op_autosize *sizing, uint64_t parameters);
void op_autosize_grow(struct op_autosize *sizing, const struct op_autosize_caps *caps, const struct dl_spec *spec,
                      uint64_t parameters);

/* Completes the syncers' template and volume size in `spec`. `range_violations` is as in admission.h. Returns false
 * for lack of memory. */
bool op_autosize_apply(const struct op_autosize *sizing, const struct op_autosize_caps *caps, uint32_t range_violations,
                       struct dl_spec *spec);

/* Sets `*out` to SyncerTooSmall, with the number of shards to set, if the caps are too low for the model. `spec` is
 * one that op_autosize_apply has not changed. */
void op_autosize_problem(const struct op_autosize *sizing, const struct op_autosize_caps *caps,
                         const struct dl_spec *spec, struct op_problem *out);

#endif
