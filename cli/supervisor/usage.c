/* Turns a run's children into holders of GPUs (see usage.h). */
#include "cli/supervisor/usage.h"

#include <string.h>

#include "cli/supervisor/children.h"
#include "cli/supervisor/launch.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/os/file.h"

void op_local_usage_resume(const struct op_supervisor *s, struct op_usage *usage)
{
    char path[OP_PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err ignored;
    op_rundir_path(&s->dir, "status.json", path);
    if (dl_file_read(path, DL_JSON_BYTES_MAX, &text, &size, &ignored) == DL_OK) {
        DL_AUTO_JSON cJSON *status = cJSON_Parse(text);
        op_usage_parse(dl_json_member(dl_json_member(status, "outcome"), "gpuHours"), usage);
    }
}

void op_local_usage_count(const struct op_supervisor *s, const struct dl_job_status *status, struct op_usage *usage)
{
    const struct dl_job_status *view = status->phase != DL_STATUS_UNREACHABLE ? status : NULL;
    int64_t wall_ns = dl_wall_ns(), now_ns = dl_now_ns();
    op_usage_begin(usage, wall_ns);
    for (const struct op_child *it = s->children->items; it < s->children->items + s->children->capacity; it++) {
        if (it->is_used && it->state != OP_ENDED) {
            const struct dl_learner_status *seen = dl_status_learner(status, it->id);
            bool is_learner = it->kind == OP_LEARNER;
            const struct op_gpu_holder holder = {.pool = is_learner ? s->spec->learners.pools[it->pool].name
                                                                    : OP_USAGE_EVALUATOR,
                                                 .gpus = op_launch_gpus(s, it),
                                                 .since_ns = wall_ns - (now_ns - it->started_ns),
                                                 .is_learner = is_learner,
                                                 .is_running = it->has_joined,
                                                 .seen = seen != NULL && strcmp(seen->uid, it->uid) == 0 ? seen : NULL};
            op_usage_add(usage, &holder, view);
        }
    }
    op_usage_end(usage, view);
}
