/* Names the codes of warnings, and infers them for a status that has none (warning_code.h). */
#include "common/status/warning_code.h"

#include <string.h>

#include "common/mem.h"

const char *const dl_warning_code_names[] = {"none",    "other",   "upload",  "restored", "failover",
                                             "storage", "stopped", "dissent", "heldBack", NULL};

enum dl_warning_code dl_warning_code_infer(const char *warning)
{
    static const char *const starts[] = {
        /* The words of 0.8.0. Today's may change without these. */
        [DL_CODE_UPLOAD] = "checkpoint upload failed: ",
        [DL_CODE_RESTORED] = "restored from the bucket: ",
        [DL_CODE_FAILOVER] = "failed over: ",
        [DL_CODE_STORAGE] = "job storage: ",
        [DL_CODE_STOPPED] = "no learner's optimizer changes the weights",
        [DL_CODE_DISSENT] = "merging pushes that disagree with the others'",
        [DL_CODE_HELD_BACK] = "the guard limits learner",
    };
    for (size_t code = DL_CODE_UPLOAD; code < DL_COUNT_OF(starts); code++) {
        if (strncmp(warning, starts[code], strlen(starts[code])) == 0) {
            return (enum dl_warning_code)code;
        }
    }
    return warning[0] != 0 ? DL_CODE_OTHER : DL_CODE_NONE;
}
