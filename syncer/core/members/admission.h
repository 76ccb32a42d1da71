/* Admission: decides whether a process has the job's tensors, frozen weights and data.
 *
 * The manifest decides what it can: the data revision and, for the built-in trainer, tensors, seed and sequence length.
 * In a custom trainer's job, built-in learners wait until its initial weights are stored. Otherwise the first
 * learner's value is provisional. Until it is settled, another value replaces it when
 *
 *   - nobody who supports it is connected, and no work was merged with it;
 *   - more learner ids bring the other value, or the job is split in half and learner 0 brings it; or
 *   - with sync.trust open, where numbers prove nothing, learner 0 brings it.
 *
 * Tensors are settled once a version is stored. Frozen weights and data are settled once work was merged with them and
 * two learners, or half of the job, agree. Only shard 0 checks these two, since learners join it first.
 * Learners with the data of an earlier revision have no say about the data (revisions.h).
 *
 * Part of sy_core: pure, and owned by its thread. */
#ifndef DL_SYNCER_CORE_ADMISSION_H
#define DL_SYNCER_CORE_ADMISSION_H

#include <stdbool.h>
#include <stdint.h>

#include "syncer/core/data/revisions.h"

struct sy_core;

struct sy_application {
    const struct dl_wire_hello *hello;
    uint64_t layout_hash;
    const char *layout_difference;   /* How its tensors differ from the job's, for the refusal; may be NULL. */
    const char *manifest_difference; /* Built-in trainer: how they differ from the manifest's; NULL if they do not. */
    bool is_site;                    /* It has come with an invitation. */
};

/* What the shell must do before it passes an accepted HELLO to sy_core_on_hello. */
struct sy_ruling {
    const char *dismissal;     /* Not NULL: disconnect all learners for this reason. They apply again. */
    bool dismisses_evaluators; /* Disconnect the evaluators too. */
    bool describes_job;        /* Store this applicant's tensor table, even if the layout stays the same. */
};

bool sy_hello_is_built_in(const struct dl_wire_hello *hello);
/* Call first for a process that joins a custom trainer's job from outside. DL_EDENIED: it has to wait. */
DL_MUST_CHECK enum dl_rc sy_core_check_custom_job(const struct sy_core *core, const struct dl_wire_hello *hello,
                                                  struct dl_wire_refuse *refuse);
/* DL_OK: the applicant's values are the job's, possibly as of now. DL_EDENIED: `refuse` says why not. */
DL_MUST_CHECK enum dl_rc sy_core_on_application(struct sy_core *core, const struct sy_application *application,
                                                struct sy_ruling *ruling, struct dl_wire_refuse *refuse);
/* Call after totals and guard are restored. `layout_hash` is 0 and `data` empty if they were not stored. */
void sy_core_restore_admission(struct sy_core *core, uint64_t layout_hash, const char *data);
void sy_core_restore_revisions(struct sy_core *core, const struct sy_revisions *revisions);
/* Whether a learner waits for the job's data revision to begin. The shell then restarts the core with that revision. */
bool sy_core_awaits_revision(const struct sy_core *core);
bool sy_core_has_outdated_data(const struct sy_core *core, uint32_t member);
const char *sy_core_data_identity(const struct sy_core *core); /* Empty: unknown. */
/* Whether the initial weights that `member` sends must be those drawn from the manifest's seed. */
bool sy_core_expects_drawn_weights(const struct sy_core *core, uint32_t member);

/* For the rest of the core: a learner has joined, or a push of it is merged. */
void sy_admission_joined(struct sy_core *core, uint32_t member, const struct dl_wire_hello *hello);
void sy_admission_merged(struct sy_core *core, uint32_t learner);

#endif
