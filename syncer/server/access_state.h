/* Which credentials are still good. access.c owns this; the modules before it only read. */
#ifndef SY_SERVER_ACCESS_STATE_H
#define SY_SERVER_ACCESS_STATE_H

#include "syncer/server/process.h"

struct sy_generations { /* Which credentials of a learner or evaluator are good. */
    uint64_t newest;    /* The highest generation that has joined. Earlier ones are refused. */
    uint64_t first;     /* Generations below this one are banned. */
};

struct sy_access {
    struct sy_generations generations[SY_ROLES][DL_SPEC_LEARNERS_MAX]; /* By enum dl_role and id. */
    bool is_unsaved;
    uint64_t bans; /* Since this process started. */
};

#endif
