/* Maps the words of common/storage_notices.h to kinds of problems (see storage_problem.h). */
#include "operator/reconcile/storage_problem.h"

#include <stdio.h>
#include <string.h>

#include "common/storage_notices.h"

enum op_problem_kind op_missing_state(const struct op_pod *pod)
{
    if (strcmp(pod->last_word, DL_RESULT_STATE_LOST) == 0) {
        return OP_PROBLEM_STATE_LOST;
    }
    return strcmp(pod->last_word, DL_RESULT_RESTORE_FAILED) == 0 ? OP_PROBLEM_RESTORE_FAILED : OP_PROBLEM_NONE;
}

bool op_stored_shape_read(const struct op_pod *pod, struct op_stored_shape *out)
{
    unsigned shards = 0, fragments = 0;
    unsigned long long parameters = 0;
    if (pod->kind != OP_SYNCER || strcmp(pod->last_word, DL_RESULT_NEEDS_SIZING) != 0 ||
        sscanf(pod->message, DL_STORED_SHAPE_FORMAT, &shards, &fragments, &parameters) != 3) {
        return false;
    }
    *out = (struct op_stored_shape){.shards = shards, .fragments = fragments, .parameters = parameters};
    return shards >= 1 && shards <= DL_SPEC_SHARDS_MAX && fragments <= DL_SPEC_FRAGMENTS_MAX && parameters > 0;
}

enum op_problem_kind op_warning_kind(enum dl_warning_code code)
{
    switch (code) {
    case DL_CODE_NONE:
    case DL_CODE_DISSENT: return OP_PROBLEM_NONE;
    case DL_CODE_UPLOAD: return OP_PROBLEM_BUCKET_UNAVAILABLE;
    case DL_CODE_STORAGE: return OP_PROBLEM_NOT_STORED;
    case DL_CODE_FAILOVER: return OP_PROBLEM_FAILED_OVER;
    case DL_CODE_RESTORED: return OP_PROBLEM_STATE_RESTORED;
    case DL_CODE_OTHER:
    case DL_CODE_STOPPED:
    case DL_CODE_HELD_BACK: break;
    }
    return OP_PROBLEM_TRAINING_TROUBLE;
}
