/* op_trainer: learners that run a program of the user's own: `diloco run job.yaml -- python train.py`.
 *
 * Here are the command lines: found before the run begins, and kept in its folder (trainer.json), so that a run can be
 * resumed without saying them again. File I/O; one thread. Layer cli. */
#ifndef OP_LOCAL_TRAINER_H
#define OP_LOCAL_TRAINER_H

#include <stdint.h>

#include "cli/run_folder/rundir.h"
#include "common/err.h"
#include "common/spec/spec.h"
#include "operator/reconcile/size.h"

#define OP_TRAINER_FILE "trainer.json" /* In the run's folder. */
#define OP_TRAINER_ARGUMENTS_MAX 4096
#define OP_UNHEEDED_MAX 128
#define OP_RANKS_MAX 64 /* Processes of a learner. */

struct op_trainer {
    char **learner;   /* Its command line, NULL at the end; learner[0] is a path. NULL: the built-in trainer. */
    char **evaluator; /* The same for the evaluator. NULL: the run has none. */
    char *folder;     /* Where both are started. */
    /* Processes of each learner, told of each other as torchrun does it. All 0: one that is told nothing. */
    struct op_sizes ranks;
};

/* `learner`: the words behind `--`. `evaluator`: one text, split into words as a shell does; NULL: none. Both programs
 * are looked for in PATH, and their scripts (*.py) in the working folder. DL_ENOTFOUND, DL_EDENIED: the text says which
 * one, and what may have been meant. DL_EINVAL: `evaluator` is no simple command. */
DL_MUST_CHECK enum dl_rc op_trainer_make(char *const *learner, const char *evaluator, struct op_trainer *out,
                                         struct dl_err *err);
void op_trainer_release(struct op_trainer *trainer);

/* Splits the value of --evaluator, for the member of that name. */
DL_MUST_CHECK enum dl_rc op_trainer_split(const char *text, char ***out, struct dl_err *err);

/* Parses the value of --nproc: N, MIN:MAX or MIN:MAX:STEP. DL_EINVAL: the text says what is allowed. */
DL_MUST_CHECK enum dl_rc op_trainer_parse_ranks(const char *text, struct op_sizes *out, struct dl_err *err);

/* The fields of a job that only the built-in trainer heeds, as far as somebody has set them: "training.data.paths,
 * training.initialWeights"; empty when there are none. */
void op_trainer_unheeded(const struct dl_spec *spec, char out[OP_UNHEEDED_MAX]);

DL_MUST_CHECK enum dl_rc op_trainer_save(const struct op_trainer *trainer, const struct op_rundir *dir,
                                         struct dl_err *err);

/* What the run in folder `run` was begun with; `out->learner` is NULL when that was the built-in trainer. DL_EINVAL:
 * the file is damaged. */
DL_MUST_CHECK enum dl_rc op_trainer_load(const char *run, struct op_trainer *out, struct dl_err *err);

#endif
