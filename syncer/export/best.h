/* sy_best: presents the model that a script has chosen, such as the Trainer's best checkpoint, as the job's export.
 *
 * The script names a folder of its results in the result SY_BEST_MARKER. Does I/O. */
#ifndef SY_EXPORT_BEST_H
#define SY_EXPORT_BEST_H

#include <limits.h>
#include <stdbool.h>

#include "common/err.h"

#define SY_BEST_MARKER "exported-model"
#define SY_BEST_LAST_FOLDER "last" /* The subfolder of the export that then gets the job's last weights. */

/* Finds the chosen folder among the artifacts below `from`. Returns false if the script has chosen none, and also warns
 * if the results lack its weights. */
bool sy_best_find(const char *from, char folder[PATH_MAX]);
/* Copies the folder's weights, configuration and tokenizer to `out`, in place of the weights that are there. */
DL_MUST_CHECK enum dl_rc sy_best_export(const char *folder, const char *out, struct dl_err *err);

#endif
