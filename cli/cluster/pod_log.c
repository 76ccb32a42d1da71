/* Strips the timestamps from a pod's log, and drops the lines that a resumed request repeats (see pod_log.h). */
#include "cli/cluster/pod_log.h"

#include <string.h>

static bool write_lines(void *context, const char *bytes, size_t size)
{
    struct op_pod_log *log = context;
    for (const char *at = bytes; at < bytes + size; at++) {
        if (log->state == OP_POD_LOG_IN_NEW_LINE) {
            putc(*at, log->file);
        }
        if (*at == '\n') {
            log->state = OP_POD_LOG_IN_STAMP;
            log->stamp_size = 0;
        } else if (log->state == OP_POD_LOG_IN_STAMP && *at != ' ' && log->stamp_size + 1 < sizeof log->stamp) {
            log->stamp[log->stamp_size++] = *at;
        } else if (log->state == OP_POD_LOG_IN_STAMP) {
            log->stamp[log->stamp_size] = 0;
            bool is_stamp = log->stamp[0] >= '0' && log->stamp[0] <= '9'; /* The kubelet's errors have none. */
            bool is_new = is_stamp && strcmp(log->stamp, log->resumed) > 0;
            log->state = is_new ? OP_POD_LOG_IN_NEW_LINE : OP_POD_LOG_IN_OLD_LINE;
            if (is_new) {
                memcpy(log->written, log->stamp, sizeof log->written);
            }
        }
    }
    return fflush(log->file) == 0;
}

struct op_log_query op_pod_log_resume(struct op_pod_log *log, const char *pod)
{
    memcpy(log->resumed, log->written, sizeof log->resumed);
    log->state = OP_POD_LOG_IN_STAMP;
    log->stamp_size = 0;
    return (struct op_log_query){.pod = pod, .since = log->resumed, .write = write_lines, .context = log};
}

bool op_pod_has_log(const struct op_pod *pod)
{
    return (pod->kind == OP_LEARNER || pod->is_evaluator_script) &&
           (pod->is_up || (pod->has_ended && !pod->has_failed_init));
}
