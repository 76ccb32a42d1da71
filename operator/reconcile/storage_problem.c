/* Maps the words of common/storage_notices.h to condition reasons (see storage_problem.h). */
#include "operator/reconcile/storage_problem.h"

#include <string.h>

#include "common/storage_notices.h"

const char *op_missing_state_reason(const struct op_pod *pod)
{
    if (strcmp(pod->last_word, DL_RESULT_STATE_LOST) == 0) {
        return "StateLost";
    }
    return strcmp(pod->last_word, DL_RESULT_RESTORE_FAILED) == 0 ? "RestoreFailed" : NULL;
}

const char *op_warning_reason(const char *warning)
{
    if (strncmp(warning, DL_WARNING_UPLOAD, strlen(DL_WARNING_UPLOAD)) == 0) {
        return "BucketUnavailable";
    }
    if (strncmp(warning, DL_WARNING_STORAGE, strlen(DL_WARNING_STORAGE)) == 0) {
        return "NotStored";
    }
    if (strncmp(warning, DL_WARNING_FAILOVER, strlen(DL_WARNING_FAILOVER)) == 0) {
        return "FailedOver";
    }
    return strncmp(warning, DL_WARNING_RESTORED, strlen(DL_WARNING_RESTORED)) == 0 ? "StateRestored"
                                                                                   : "TrainingTrouble";
}
