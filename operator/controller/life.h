/* Where a job is in its life: when it started and ended, what its status last said, and whether it goes on.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_LIFE_H
#define OP_CONTROLLER_LIFE_H

#include "operator/controller/context.h"
#include "operator/controller/job.h"
#include "operator/reconcile/replicas.h"

struct op_job_life {
    int64_t created_ns, started_ns, completed_ns; /* Wall clock, as in the object. */
    enum op_job_phase phase;                      /* As last written. */
    bool has_phase;
    bool is_settled;          /* Its end is in the status; only its ttl has to pass. */
    int64_t ended_generation; /* The generation in which the job ended. A later one resumes a Failed job. */
    uint64_t incarnation_base;
    struct op_replicas replicas; /* What is still to be written. */
    bool is_deleting;            /* Its ttl has passed. */
    /* From the status of an earlier process. */
    int64_t told_generation; /* The generation that it reported as running; 0: none. */
    uint64_t reported_rounds;
};

/* Call for a new job, and when it turns out to have an invitation or an earlier job's claims. */
void op_life_choose_incarnations(struct op_job *job);
/* Reads the status that an earlier process wrote: this one goes on from there. */
void op_life_read(struct op_job *job, const cJSON *object);
void op_life_on_spec(struct op_job *job, const cJSON *object);
/* Counts the next generation of a job that is over as the one in which it ended, if its spec means the same. After a
 * gap in the generations, an edit and its reversal may have asked the job to resume. */
void op_life_skip_unchanged(struct op_job *job);
/* Whether edits replace the running learners of this job. */
bool op_life_rolls(const struct op_job *job);
/* Starts the clock of a job that is not suspended. */
void op_life_start(struct op_job *job, int64_t wall_ns);
/* Takes in the phase that is about to be reported. */
void op_life_on_phase(struct op_job *job, enum op_job_phase phase, int64_t wall_ns);
void op_life_on_written(struct op_job *job, enum op_job_phase phase);
/* A Failed job keeps its start time, so an edit does not get it past its activeDeadlineSeconds. */
void op_life_reopen(struct op_job *job);
bool op_life_is_continued(const struct op_job *job);
/* Keeps a derived learners.replicas current (reconcile/replicas.h). */
void op_life_fill_replicas(struct op_controller *c, struct op_job *job);
void op_life_delete_job(struct op_controller *c, struct op_job *job);

#endif
