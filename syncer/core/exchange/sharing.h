/* sy_sharing: how often each push and update crosses the link of a remote site, and why if more than once. Pure. */
#ifndef DL_SYNCER_CORE_SHARING_H
#define DL_SYNCER_CORE_SHARING_H

#include "syncer/core/core.h"

enum sy_unshared { /* If several causes apply, the last one is given. */
                   SY_UNSHARED_NONE,
                   SY_UNSHARED_UNEVEN,
                   SY_UNSHARED_BUFFERS,
                   SY_UNSHARED_MIRRORS,
                   SY_UNSHARED_RELAYS,
                   SY_UNSHARED_DIRECT,
                   SY_UNSHARED_MEMORY,
};

struct sy_sharing {
    double copies;          /* In the worse direction, over the last few intervals; 0: not measured yet. */
    enum sy_unshared cause; /* None also if the job's settings or its small model rule sharing out. */
};

struct sy_sharing sy_core_sharing(const struct sy_core *core, const char *site);
const char *sy_unshared_text(enum sy_unshared cause); /* The cause and its remedy, for a warning about the site. */

#endif
