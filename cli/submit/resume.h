/* op_resume: what `diloco submit --resume` makes of a stored job.
 *
 * The job is the only source, so this works from any machine. Its templates hold the command and name the code.
 * The annotation OP_ANNOTATION_SUBMISSION records the rest as JSON:
 *
 *   image, gpus, data, envFrom   the options, for the pools of a later manifest
 *   fields                       the keys of the last manifest's spec: a later one removes those that it omits
 *   earlierCode                  ConfigMaps of earlier versions that have not been deleted yet
 *
 * Trees are those of yaml_tree.h. Pure; any thread. */
#ifndef OP_SUBMIT_RESUME_H
#define OP_SUBMIT_RESUME_H

#include "cli/submit/manifests.h"

/* Returns the annotation for a new job, which the caller frees. NULL: no memory. */
char *op_resume_first_record(const struct op_submission *submission);

struct op_resume {
    cJSON *stored; /* The job without what the server adds. */
    cJSON *record;
    cJSON *parts;   /* The names of the ConfigMaps with its code, in order. */
    char **command; /* NULL: `diloco submit` did not make this job. */
    const char *requirements;
    cJSON *words; /* Holds the text of those two. */
    bool has_new_pools;
};

/* `text` is the API server's JSON. Release `*out` after a failure too. */
DL_MUST_CHECK enum dl_rc op_resume_read(const char *text, struct op_resume *out, struct dl_err *err);
void op_resume_release(struct op_resume *resume);

/* Applies the spec of `manifest` (JSON, or NULL) and a `budget` other than 0. Records the options in
 * `given`, and adds those that new pools must get again, which are borrowed from `resume`. The caller frees
 * `*document`, the edited job. */
DL_MUST_CHECK enum dl_rc op_resume_edit(struct op_resume *resume, const char *manifest, uint64_t budget,
                                        struct op_submission *given, char **document, struct dl_err *err);

struct op_resume_change {
    bool is_any;
    bool raises_budget;
    uint64_t tokens_before, tokens_after;
};
/* Compares two jobs with all defaults filled in. */
DL_MUST_CHECK enum dl_rc op_resume_compare(const cJSON *before, const cJSON *after, struct op_resume_change *out,
                                           struct dl_err *err);

/* Has the operator replace the learners of `job`, unless its owner chose OnDelete. */
void op_resume_enable_rollout(cJSON *job);

/* Returns the JSON merge patch from one object to another, which the caller frees. */
cJSON *op_resume_patch(const cJSON *before, const cJSON *after);

#endif
