/* op_autosize: chooses the syncers' memory, CPU and volume from the model, where the job omits them.
 *
 * The size of a custom model is unknown until a learner joins, and by then the syncers must be running. So they start
 * small, and are told the largest model that they may accept. A syncer asks the learner of a larger one to retry, and
 * reports its size. The operator then restarts the syncers with more resources, before any weights are uploaded,
 * or replaces them if the model needs more shards or larger volumes (controller/setup.h).
 *
 * The amounts come from common/sizing.h. They are written into the parsed spec, so everything that is rendered from the
 * spec follows them.
 *
 * Pure; any thread. */
#ifndef OP_RENDER_AUTOSIZE_H
#define OP_RENDER_AUTOSIZE_H

#include "common/sizing.h"
#include "operator/reconcile/conditions.h"

struct op_autosize_caps { /* For one shard. A `memory_bytes` of 0 turns sizing off. */
    double memory_bytes, cores, volume_bytes;
};

struct op_autosize {
    bool is_enabled;      /* False if the job began without sizing: it keeps its resources. */
    bool chooses_shards;  /* The job began without syncer.shards. */
    bool omits_volume;    /* The manifest has no syncer.storage.size, */
    bool omits_memory;    /* or no memory for the syncers. */
    double written_bytes; /* The manifest's syncer.storage.size, or its default. */
    uint64_t initial_max; /* The largest model that needs no sizing. UINT64_MAX: the job sets all resources. */
    uint64_t parameters;  /* The model that the syncers are sized for; 0: they have their initial size. */
    uint32_t learners;    /* The fleet that they are sized for; 0: not recorded. */
    struct dl_zone zone;
    /* What the job has been given, by this or an earlier version. It never gets less. 0: the default. */
    uint64_t memory_mib, volume_gib, output_gib;
    uint32_t relay_pods; /* For a job with an invitation. */
};

/* Call for every generation of the job, before op_autosize_apply changes that spec. */
void op_autosize_on_spec(struct op_autosize *sizing, const struct dl_spec *spec, bool omits_volume);

/* Whether the syncers are too small for a model of this size, and op_autosize_grow should be called. */
bool op_autosize_is_due(const struct op_autosize *sizing, uint64_t parameters);
void op_autosize_grow(struct op_autosize *sizing, const struct op_autosize_caps *caps, const struct dl_spec *spec,
                      uint64_t parameters);

/* The volume that op_autosize_grow gives each shard. */
double op_autosize_volume_bytes(const struct op_autosize_caps *caps, const struct dl_spec *spec, uint64_t parameters);

/* With `may_split`, sets the shards of a new job's `spec`, and its fragments if they are open, as `diloco
 * check` recommends. Returns false, and says in `obstacle` what to set, if the caps keep its syncers from
 * holding the model. */
bool op_autosize_choose(const struct op_autosize *sizing, const struct op_autosize_caps *caps, uint64_t parameters,
                        bool may_split, struct dl_spec *spec, struct op_problem *obstacle);

/* Both for the relay of a job with an invitation, which is split by shard if one pod may not hold it. Returns
 * whether it has grown. */
bool op_autosize_grow_relay(struct op_autosize *sizing, const struct op_autosize_caps *caps, const struct dl_spec *spec,
                            struct dl_relay_load load);

/* Completes the syncers' template, volume and zone in `spec`. `range_violations` is as in admission.h. Returns
 * false for lack of memory. A relay's pods become the spec's shards. */
bool op_autosize_apply(const struct op_autosize *sizing, const struct op_autosize_caps *caps, uint32_t range_violations,
                       struct dl_spec *spec);

/* Does to a new job's `spec` what an operator with the chart's default limits would. */
void op_autosize_predict(struct op_autosize *sizing, bool omits_shards, bool omits_volume, uint64_t parameters,
                         struct dl_spec *spec);

#define OP_TOTALS_TEXT_MAX 96
/* Writes what all syncers of a completed spec request together. */
const char *op_autosize_totals(const struct dl_spec *spec, char out[OP_TOTALS_TEXT_MAX]);
/* The cores that the job's template requests for one syncer; 0: none. */
double op_autosize_requested_cores(const struct dl_spec *spec);

/* Lists the resources of which op_autosize_predict has given less than is needed, as in "cores, disk". `written` is the
 * spec before that call. Empty: none. */
const char *op_autosize_capped(const struct op_autosize *sizing, const struct dl_spec *written,
                               const struct dl_spec *sized, char out[OP_TOTALS_TEXT_MAX]);

/* Says what to do for `waiting` syncers of a completed spec, of which the scheduler has said `refusal`. */
void op_autosize_no_room(const struct dl_spec *spec, uint32_t waiting, const char *refusal, struct op_problem *out);

/* Writes the size of the output claim: room for the export of the whole model, and at least the manifest's
 * syncer.storage.size. `parameters` 0: unknown. */
void op_autosize_output(const struct op_autosize *sizing, const struct dl_spec *spec, uint64_t parameters,
                        char out[sizeof spec->syncer.storage_size]);

/* Sets `*out` to SyncerTooSmall, with what to set, if the syncers' memory or volumes cannot hold the model, and clears
 * it otherwise. `spec` is one that op_autosize_apply has completed. */
void op_autosize_problem(const struct op_autosize *sizing, const struct op_autosize_caps *caps,
                         const struct dl_spec *spec, uint64_t parameters, struct op_problem *out);

#endif
