/* sy_export_files: puts a model's configuration and tokenizer files beside its exported weights.
 *
 * The folder may hold an earlier export of the same run, whose files may be outdated, or edited by the user. To tell
 * these apart, an export lists its files' checksums in SY_EXPORT_FILES_LIST, and the next one merges three ways:
 *
 *     the file in the folder is       and the model's file       then
 *     as it was exported              has changed or is gone     it is replaced or removed
 *     different                       is as it was exported      it stays
 *     different                       has changed or is gone     it is renamed to NAME.edited, with a warning
 *
 * Does I/O. */
#ifndef DL_SYNCER_EXPORT_FILES_H
#define DL_SYNCER_EXPORT_FILES_H

#include "common/buf.h"
#include "common/export_folder.h"
#include "common/tensor/description.h"

#define SY_ADAPTER_CONFIG "adapter_config.json"
#define SY_ADAPTER_WEIGHTS "adapter_model.safetensors"

/* Without `had_export`, a file that is in the folder and not on its list stays: the training script has saved it. The
 * exception is SY_ADAPTER_CONFIG, since another adapter's would silently scale the weights. */
DL_MUST_CHECK enum dl_rc sy_export_files(const struct dl_described_files *files, const char *folder, bool had_export,
                                         struct dl_err *err);

/* Call after exporting other weights than the folder's label describes, and before replacing the label. Renames the
 * files of DL_EXPORT_SAVED_WEIGHTS_LIST that are older than the label to NAME.outdated, with a warning. */
DL_MUST_CHECK enum dl_rc sy_export_retire_saved_weights(const char *folder, struct dl_err *err);

/* Call before writing weights other than the export's own, such as SY_ADAPTER_WEIGHTS. Makes the file's subfolder, and
 * renames a file of that name to NAME.edited, with a warning, unless the run's learners or an earlier export into this
 * folder have written it. */
DL_MUST_CHECK enum dl_rc sy_export_spare_foreign_weights(const char *folder, const char *name, struct dl_err *err);
/* The same, and adds the name to DL_EXPORT_SAVED_WEIGHTS_LIST. */
DL_MUST_CHECK enum dl_rc sy_export_claim_saved_weights(const char *folder, const char *name, struct dl_err *err);

/* Whether this file of an export is one of the model's configuration and tokenizer files. */
bool sy_export_is_model_file(const char *name);
/* As sy_export_files, with those files of an export in the folder `from`. Each of its `names` ends with a zero. */
DL_MUST_CHECK enum dl_rc sy_export_files_copy(const char *from, const struct dl_buf *names, const char *folder,
                                              bool had_export, struct dl_err *err);

#endif
