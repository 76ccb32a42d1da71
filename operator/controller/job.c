/* Finds a job by its key, and writes its events (see job.h). */
#include "operator/controller/job.h"

#include <stdarg.h>
#include <stdio.h>

#include "common/log.h"
#include "operator/kube/events.h"

struct op_job *op_job_find(const struct op_controller *c, const char *key)
{
    return op_map_get(&c->jobs, key);
}

void op_job_event(struct op_controller *c, const struct op_job *job, bool is_warning, const char *reason,
                  const char *action, const char *fmt, ...)
{
    char note[OP_CONDITION_MESSAGE_MAX * 2];
    va_list args;
    va_start(args, fmt);
    vsnprintf(note, sizeof note, fmt, args);
    va_end(args);
    struct op_subject about = {.api_version = DL_SPEC_API_VERSION,
                               .kind = DL_SPEC_KIND,
                               .namespace = job->namespace,
                               .name = job->name,
                               .uid = job->uid};
    op_record(c->recorder, &about, is_warning ? "Warning" : "Normal", reason, action, "%s", note);
    dl_log(is_warning ? DL_LOG_WARN : DL_LOG_INFO, "event job=%s reason=%s note=\"%s\"", job->key, reason, note);
}
