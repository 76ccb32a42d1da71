/* Planned disturbances of a run, and the record of how it takes them. */
#ifndef OP_LOCAL_DISTURB_H
#define OP_LOCAL_DISTURB_H

#include "cli/chaos/chaos_record.h"
#include "cli/supervisor/context.h"
#include "cli/view/pace.h"

#define OP_DRILLS_MAX 8

struct op_drill { /* A learner killed on purpose, and what that did to the others. */
    uint32_t victim;
    double at_seconds;
    int64_t event_ns, from_ns, until_ns;
    bool is_measured;
    struct op_pace_change change;
    double back_seconds; /* Until its replacement was connected; 0: not yet. */
};

struct op_local_disturb {
    struct op_chaos chaos;
    bool is_planned, is_disturbed; /* `chaos` is to begin with the first step; it has begun. */
    struct op_chaos_record record;
    uint32_t drill_count;
    struct op_drill drills[OP_DRILLS_MAX];
};

void op_disturb_init(struct op_supervisor *s);
void op_disturb_turn(struct op_supervisor *s);
void op_disturb_status(struct op_supervisor *s);                    /* There is a new status. */
void op_disturb_final(struct op_supervisor *s);                     /* All processes are gone. */
char *op_disturb_answer(struct op_supervisor *s, const char *text); /* To the command `chaos TEXT`; malloc'ed. */

#endif
