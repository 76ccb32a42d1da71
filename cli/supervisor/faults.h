/* Disturbances of one process that last for a while. */
#ifndef OP_LOCAL_FAULTS_H
#define OP_LOCAL_FAULTS_H

#include "cli/supervisor/context.h"
#include "cli/supervisor/ranks.h"

#define OP_FAULTS_MAX 64 /* At a time. */

struct op_fault { /* A disturbance of one process that lasts for a while. */
    enum op_chaos_type type;
    enum op_kind kind;
    uint32_t id;
    char uid[DL_WIRE_UID_MAX];
    int64_t until_ns, due_ns; /* When it ends; when something is to be done next. */
    bool is_still;            /* A slow one stands still now. */
    uint64_t limit_before;    /* The limit for files that one had which cannot write now. */
};

struct op_local_faults {
    uint32_t count;
    struct op_fault items[OP_FAULTS_MAX];
};

DL_MUST_CHECK enum dl_rc op_faults_begin(struct op_supervisor *s, enum op_chaos_type type, const struct op_child *child,
                                         double seconds, struct dl_err *err);
/* Ends the learner's connections to syncers. */
DL_MUST_CHECK enum dl_rc op_faults_cut(const struct op_supervisor *s, const struct op_child *child, uint32_t *found,
                                       struct dl_err *err);
bool op_faults_has(const struct op_supervisor *s, const struct op_child *child);
void op_faults_turn(struct op_supervisor *s, bool ends_all); /* Ends those whose time is over. */
int64_t op_faults_next_ns(const struct op_supervisor *s);    /* When the next turn is due. */

#endif
