/* op_job_object: a job as the API server stores it, read once into a struct, and what its phase allows.
 *
 * Pure; any thread. */
#ifndef OP_CLIENT_JOB_OBJECT_H
#define OP_CLIENT_JOB_OBJECT_H

#include "common/text/json.h"
#include "operator/reconcile/plan.h"

struct op_job_object {
    char *text;  /* The server's JSON. */
    cJSON *tree; /* Holds all that follows. */
    const cJSON *metadata, *spec, *status;
    const char *name, *uid, *phase_name, *completion_time;
    const char *invitation; /* Empty unless this is a site's job, which has no weights or syncers of its own. */
    const char *rollback;   /* Empty unless a rollback has suspended the job. */
    enum op_job_phase phase;
    uint32_t shards;
    uint64_t generation;
    bool is_current;   /* The status describes the current spec. */
    bool is_suspended; /* The spec asks for it, whatever the phase. */
    bool is_deleted, is_site, is_over;
    bool is_at_rest;  /* It is over or suspended, so only its volumes are left to read. */
    bool has_scripts; /* Its own syncers serve learners that run a command of the user's. */
};

/* Takes over `text`. Without it, or after a failure, `out` is an empty Pending job. Release it in any case. */
DL_MUST_CHECK enum dl_rc op_job_object_parse(char *text, struct op_job_object *out, struct dl_err *err);
void op_job_object_release(struct op_job_object *job);
#define OP_AUTO_JOB __attribute__((cleanup(op_job_object_release))) struct op_job_object

/* DL_EINVAL: this is a site's job. */
DL_MUST_CHECK enum dl_rc op_job_require_home(const struct op_job_object *job, struct dl_err *err);
/* DL_EINVAL: the same, or the job is at rest. The error says how to continue it. */
DL_MUST_CHECK enum dl_rc op_job_require_syncers(const struct op_job_object *job, struct dl_err *err);
/* Returns the options with which `diloco submit --resume` continues a job at rest as it is. */
const char *op_job_resume_options(const struct op_job_object *job);

#endif
