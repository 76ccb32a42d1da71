/* Remembers each pool's proven template, from which learners start while an edited one is on trial
 * (reconcile/plan_trial.h).
 *
 * The templates are saved in status.controllerState. Only the operator may write that, so whoever can edit ConfigMaps
 * cannot make it create pods. They are forgotten when the job ends, and when it resumes from a rollback with other
 * templates, because the owner may be replacing them for the damage that they did. One stays if its pool's current
 * template has failed its trial, and so does that verdict.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_PROVEN_H
#define OP_CONTROLLER_PROVEN_H

#include "operator/controller/job.h"
#include "operator/controller/turn.h"
#include "operator/reconcile/pool_edit.h"

struct op_proven_template {
    struct dl_pool_spec pool; /* Owns its template_json. Its `replicas` follow the spec. */
    uint32_t data_revision;
    bool is_untried;          /* The pool has never trained, but another one has with the same program. */
    struct op_pool_edit edit; /* The pool's current template, if that is another one. */
};

struct op_job_proven {
    struct op_proven_template *templates; /* A pool may have none. */
    uint32_t count;
    /* As their namesakes in op_job, for pools whose proven template is not the current one. */
    uint64_t pool_digests[OP_POOL_NONE + 1], revisions[OP_POOL_NONE + 1], evaluator_revision;
    uint64_t template_digests[DL_SPEC_POOLS_MAX]; /* As op_wanted_pool.template. */
    enum dl_gang_scheduler schedulers[OP_POOL_NONE + 1];
    uint64_t programs[DL_SPEC_POOLS_MAX]; /* Digests of the current templates' image, command and arguments. */
    uint64_t acceptance;                  /* A digest of the job's annotation; 0: it has none. */
};

/* Call for a new job, before its spec is read. */
void op_proven_init(struct op_job *job, const cJSON *saved);
void op_proven_release(struct op_job *job);
/* Completes `job->wanted`. Call once that and the revisions have been set from the spec. */
void op_proven_on_spec(const struct op_controller *c, struct op_job *job, const struct dl_spec *spec);
/* Call for every change of the job, after its spec was read. Returns whether the job needs a new plan. */
bool op_proven_on_annotations(struct op_job *job, const cJSON *annotations);
/* Takes in the plan's verdicts. */
void op_proven_follow(struct turn *t);
/* Writes `first`, which may be empty, and the checkpoints from before the edits whose work was merged,
 * separated by commas. */
void op_proven_list_checkpoints(const struct op_job *job, const char *first, char out[DL_KEPT_CHECKPOINTS_TEXT_MAX]);
void op_proven_save(const struct op_job *job, struct dl_json_out *out);

/* Whether a learner's or the evaluator's pod was created from a proven template that is not the current one. */
bool op_proven_matches(const struct op_job *job, const struct op_pod *pod);
/* The evaluator gets an edit at once, and goes back only if its trial fails. */
bool op_proven_has_evaluator(const struct op_job *job);
/* Returns the spec from which a start is rendered, which may be written to `room`. Call after op_sizing_parse. */
const struct dl_spec *op_proven_spec(const struct turn *t, const struct op_change *start, struct dl_spec *room);
enum dl_gang_scheduler op_proven_scheduler(const struct op_job *job, const struct op_change *start);

#endif
