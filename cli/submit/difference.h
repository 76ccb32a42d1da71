/* op_difference: how the working folder differs from the code that a job has.
 *
 * A folder is shipped only if its code differs, since that replaces all learners. Logs and editors' files turn up by
 * themselves, so they do not count. Another project may have a script of the same name, so the two must also be
 * related. Looks at the working folder; one thread. */
#ifndef OP_SUBMIT_DIFFERENCE_H
#define OP_SUBMIT_DIFFERENCE_H

#include "cli/submit/archive.h"
#include "common/buf.h"

struct op_difference {
    size_t code_count, stray_count; /* The files that differ, of each kind. */
    bool is_related;
    struct dl_buf
        list; /* A line for each of the first files that differ. The caller releases it, after a failure too. */
};

/* `job` is the job's name. */
DL_MUST_CHECK enum dl_rc op_difference_find(const struct op_archive *stored, const struct op_archive *here,
                                            const char *job, struct op_difference *out, struct dl_err *err);

#endif
