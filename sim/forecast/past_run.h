/* Reads from a run's folder what the run was like: its event tape has who trained when, and its last status how long
 * merges took (docs/tape.md). Reads files; one thread. */
#ifndef DL_FORECAST_PAST_RUN_H
#define DL_FORECAST_PAST_RUN_H

#include <stdbool.h>

#include "sim/plan/past.h"

struct sim_past_run {
    struct sim_past past;
    struct dl_spec *spec;
    double parameters;    /* The model has so many. */
    double push_seconds;  /* How long a push of a fragment was on its way, on average; 0: unknown. */
    double alive_seconds; /* Time that its learners were there, all together. */
};

/* Whether the folder holds a run. */
bool sim_past_run_is_there(const char *folder);
/* DL_ENOTFOUND: no run, or one that has merged nothing; DL_EINVAL: more learners than can be simulated; DL_EIO. */
DL_MUST_CHECK enum dl_rc sim_past_run_read(const char *folder, struct sim_past_run *out, struct dl_err *err);
void sim_past_run_release(struct sim_past_run *run);

#endif
