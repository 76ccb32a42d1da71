/* The settings that a syncer sends to its learners: every number, boolean and enum under `training` and `sync`, as
 * words separated by spaces.
 *
 *     training.batchSequences=8 training.innerOptimizer.learningRate=0.0001 sync.trust=open required=training.unit
 *
 * Paths and training.threads belong to a machine and are left out. A reader skips settings that it does not know,
 * unless a word `required=` names them: that marks a field of a newer version which is not at its default.
 *
 * Pure; any thread. */
#ifndef DL_COMMON_SPEC_SETTINGS_H
#define DL_COMMON_SPEC_SETTINGS_H

#include "common/spec/spec.h"

#define DL_SETTINGS_BYTES 8192

enum dl_settings_group {
    DL_SETTINGS_OPTIMIZER = 1, /* What the built-in trainer can change between two steps. */
    DL_SETTINGS_SHAPE = 2,     /* What it allocates for: model, batch size and type of optimizer. */
    DL_SETTINGS_OTHER = 4,
    DL_SETTINGS_TRAINER = DL_SETTINGS_OPTIMIZER | DL_SETTINGS_SHAPE,
    DL_SETTINGS_ALL = DL_SETTINGS_TRAINER | DL_SETTINGS_OTHER,
};

void dl_settings_write(const struct dl_spec *spec, char out[DL_SETTINGS_BYTES]);

/* Copies the settings of `groups` from `text` into `spec`. DL_EUNSUPPORTED: this version cannot follow one of them; the
 * others are copied. */
DL_MUST_CHECK enum dl_rc dl_settings_apply(const char *text, unsigned groups, struct dl_spec *spec, struct dl_err *err);

/* Equal for jobs with the same settings in `groups`, also in later versions. */
uint64_t dl_settings_digest(const struct dl_spec *spec, unsigned groups);

#endif
