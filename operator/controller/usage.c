/* Turns a job's pods into holders of GPUs (see usage.h). */
#include "operator/controller/usage.h"

#include <string.h>

#include "common/mem.h"
#include "operator/controller/ends.h"
#include "operator/controller/progress.h"

/* Only one of a learner's pods talks to the syncers. */
static const struct dl_learner_status *learner_of(const struct op_job *job, const struct op_pod *pod)
{
    uint32_t id = pod->id + (job->guest != NULL ? job->guest->first_learner : 0);
    const struct dl_learner_status *seen = dl_status_learner(&job->progress->view, id);
    bool is_its =
        seen != NULL && (strcmp(seen->uid, pod->uid) == 0 || (pod->pods > 1 && seen->link == DL_LINK_CONNECTED));
    return is_its ? seen : NULL;
}

static void add_pods(const struct turn *t, const struct op_bucket *bucket, const struct dl_job_status *view,
                     struct op_usage *usage)
{
    for (uint32_t i = 0; bucket != NULL && i < bucket->count; i++) {
        const struct op_held_pod *held = bucket->pods[i];
        const struct op_pod *pod = &held->pod;
        if (pod->node[0] == 0 || pod->phase == OP_POD_SUCCEEDED || pod->phase == OP_POD_FAILED) {
            continue;
        }
        bool is_learner = pod->kind == OP_LEARNER, works = pod->is_up && !pod->is_spare && !pod->is_released;
        const struct op_gpu_holder holder = {.pool = is_learner ? pod->pool : OP_USAGE_EVALUATOR,
                                             .gpus = held->gpus,
                                             .since_ns = DL_MAX(pod->placed_ns, pod->created_ns),
                                             .is_learner = is_learner && (works || !pod->is_leaving),
                                             .is_running = works,
                                             .seen = works ? learner_of(t->job, pod) : NULL};
        op_usage_add(usage, &holder, view);
    }
}

void op_usage_count_pods(const struct turn *t)
{
    struct op_usage *usage = op_ends_usage(t->job);
    const struct dl_job_status *view = op_progress_is_heard(t) ? &t->job->progress->view : NULL;
    op_usage_begin(usage, t->wall_ns);
    add_pods(t, t->bucket, view, usage);
    add_pods(t, t->spares, view, usage);
    op_usage_end(usage, view);
}

void op_usage_write_metrics(const struct op_controller *c, struct dl_metrics *metrics)
{
    static const char *const uses[] = {"training", "starting", "lost", "other"};
    const char *key;
    void *value;
    dl_metrics_family(metrics, "diloco_job_gpu_hours", "gauge", "GPU hours that each job has held, by pool and use.");
    for (size_t place = 0; op_map_next(&c->jobs, &place, &key, &value);) {
        const struct op_job *job = value;
        const struct op_usage *usage = op_ends_usage(job);
        for (const struct op_pool_usage *it = usage->pools; it < usage->pools + usage->count; it++) {
            const double hours[] = {it->training, it->starting, it->lost,
                                    DL_MAX(it->held - it->training - it->starting - it->lost, 0.0)};
            for (size_t i = 0; i < DL_COUNT_OF(uses); i++) {
                dl_metrics_value(metrics, hours[i], "job_namespace", job->namespace, "diloco_job", job->name, "pool",
                                 it->pool, "use", uses[i], (char *)NULL);
            }
        }
    }
}
