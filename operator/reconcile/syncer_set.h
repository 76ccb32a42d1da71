/* op_syncer_set: decides how to update the syncers' StatefulSet, given the one that exists.
 *
 * Editing a job must restart its syncers, and upgrading the operator must not, yet both change the pod template. The
 * StatefulSet therefore records the job generation and the template that it was last applied for. A template that
 * changes without an edit is applied with the strategy OnDelete: running pods stay, and replacements get the new one.
 *
 * A failover changes the terms in the template, and must not restart the other shards either.
 *
 * Claim templates are immutable, so they are applied as they exist. The controller resizes the claims themselves.
 *
 * Pure; owned by one thread. */
#ifndef OP_RECONCILE_SYNCER_SET_H
#define OP_RECONCILE_SYNCER_SET_H

#include <cjson/cJSON.h>
#include <stdbool.h>
#include <stdint.h>

#include "common/terms.h"
#include "operator/reconcile/claim.h"

/* What the operator keeps of an existing StatefulSet. */
struct op_observed_set {
    uint64_t template_digest; /* This and `generation` are 0 if an older operator wrote it. */
    int64_t generation;
    uint64_t sized_for;  /* Parameters, as in autosize.h. */
    uint64_t memory_mib; /* What its template requests for the syncer. */
    uint64_t revision;   /* op_revision_digest of the template that new pods get. */
    bool rolls;          /* Its strategy is RollingUpdate. */
    bool is_rolling;     /* A rolling update is unfinished. */
    bool is_observed;    /* Its controller has seen this version of it. */
    char terms[DL_TERMS_TEXT_MAX];
    struct op_term shards[DL_SPEC_SHARDS_MAX];
    bool is_direct; /* It records the shards' claims, so the operator runs the pods itself (failover_pods.c). */
    uint32_t replicas;
    char revision_name[OP_CHILD_NAME_MAX];
    char uid[40], job_uid[40], size[32], storage_class[254];
};
void op_observed_set_read(const cJSON *object, struct op_observed_set *out);

struct op_syncer_set {
    const struct op_observed_set *observed; /* Borrowed; NULL: there is no StatefulSet. */
    uint64_t template_digest;               /* For the current spec. */
    int64_t generation;
    int64_t first_generation;      /* The job's generation when this process first saw it, */
    int64_t reported_generation;   /* and its status.observedGeneration at that time. */
    bool is_edited;                /* This process has seen an edit change the template. */
    uint64_t sized_for;            /* It is not part of `template_digest`, and syncers restart when it grows. */
    char terms[DL_TERMS_TEXT_MAX]; /* Empty: the syncers have none. They are not part of `template_digest`. */
    char claims[DL_TERMS_TEXT_MAX], fallbacks[DL_TERMS_TEXT_MAX]; /* As in claim.h. Empty until the first failover. */
    char attempt[96]; /* Changes when a job that has ended goes on. It is not part of `template_digest`. */
    bool is_idle;     /* It has no replicas, because the operator runs the pods. */
};

/* Call for every generation of the job, with its op_syncer_template_digest. */
void op_syncer_set_on_spec(struct op_syncer_set *set, int64_t generation, uint64_t template_digest);

/* Whether pods with an outdated template should restart. */
bool op_syncer_set_rolls(const struct op_syncer_set *set);

#endif
