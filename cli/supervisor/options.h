/* What `diloco run` and `diloco join` ask of the supervisor. */
#ifndef OP_LOCAL_OPTIONS_H
#define OP_LOCAL_OPTIONS_H

#include <stdbool.h>

#include "cli/chaos/chaos.h"
#include "cli/run_folder/preflight.h"
#include "cli/run_folder/trainer.h"
#include "common/auth/invitation.h"
#include "common/spec/spec.h"

#define OP_LEARNER_ARGUMENTS_MAX 16

struct op_join { /* For `diloco join`: the job's syncers are elsewhere. */
    struct dl_invitation invitation;
    struct dl_spec *spec; /* That of the run's options, which gets the job's current settings. */
    uint32_t learners;
    double wait_seconds;       /* How long the job may be unreachable or stopped. */
    double first_wait_seconds; /* The same until it has first answered. */
    double grace_seconds;      /* From a learner's SIGTERM to its SIGKILL; 0: as under `diloco run`. */
    bool needs_model; /* The learners cannot provide the initial weights, so they start once the job has them. */
};

struct op_run_options {
    const struct op_join *join; /* NULL: the whole job runs here. */
    const char *listen;         /* HOST:PORT for remote learners, or NULL. */
    const struct dl_spec *spec;
    const struct dl_spec_warnings *warnings; /* Repeated in the report. */
    const struct op_programs *programs;
    const struct op_trainer *trainer; /* The program that learners run; NULL: the built-in trainer. */
    const char
        *data;       /* What the job is trained on (data_check.h), kept for when the run is resumed; NULL: not known. */
    const char *dir; /* NULL: the next free runs/<job>-<n>. */
    const char *resume;     /* Goes on in this run folder, with its token and its state; NULL: a new run. */
    const char *checkpoint; /* With `resume`: back to this one first (id, name or vector clock); NULL: no. */
    const char *log_level;  /* Given to the processes. */
    const char *results;    /* JSON file of measures, or NULL. */
    const char *sample;     /* Prompt of a sample at the end, or NULL. */
    bool plain;             /* Lines even on a terminal. */
    bool tls;               /* Over TLS, with an authority of its own. A run that was begun so stays so. */
    struct op_chaos chaos;
    const char *learner_arguments[OP_LEARNER_ARGUMENTS_MAX]; /* Appended to each learner's command line. */
    uint32_t learner_argument_count;
};

#endif
