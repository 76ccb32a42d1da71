/* What all modules of the supervisor share, and a pointer to each module's state. Only the module of the same name
 * writes that state, and a module includes only those below it (ORDER in tests/lint/layers.py).
 *
 * Everything in this folder runs on the loop's thread. */
#ifndef OP_LOCAL_CONTEXT_H
#define OP_LOCAL_CONTEXT_H

#include "cli/run_folder/events.h"
#include "cli/run_folder/rundir.h"
#include "cli/supervisor/options.h"
#include "operator/poller/poller.h"
#include "operator/reconcile/plan.h"

/* The files in the folder of `diloco join` that its learners use. */
#define OP_SITE_TOKEN_FILE "tokens/site"
#define OP_SITE_CA_FILE "ca.pem"
#define OP_SITE_RESULT_FILE "learner-result"

struct op_supervisor {
    const struct op_run_options *options;
    const struct dl_spec *spec;
    struct op_events events; /* Any module may add one. */

    /* Set at the start by supervisor.c, or under `diloco join` by guest.c. */
    struct op_rundir dir;
    int lock_fd;
    int failures_fd; /* See failures.h; -1: not open. */
    struct op_poller *poller;
    uint32_t life;     /* How often the run was begun: 1, and one more with every resume or new lease of ids. */
    uint32_t first_id; /* The job's id of the planner's learner 0. Only `diloco join` sets it. */

    /* Written by the loop (supervisor.c). */
    int64_t start_ns, now_ns;
    struct op_planner *planner;
    struct op_plan plan;

    struct op_local_demand *demand;
    struct op_local_outcome *outcome;
    struct op_local_endpoints *endpoints;
    struct op_local_listen *listen;
    struct op_local_relay *relay;
    struct op_local_launch *launch;
    struct op_local_children *children;
    struct op_local_faults *faults;
    struct op_local_watch *watch;
    struct op_local_disturb *disturb;
    struct op_local_guest *guest;
    struct op_local_signals *signals;
    struct op_local_display *display;
};

/* Writes the spec and the description of its data to the run folder. */
DL_MUST_CHECK enum dl_rc op_supervisor_write_job(struct op_supervisor *s, struct dl_err *err);

#endif
