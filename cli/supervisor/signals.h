/* Ctrl-C and other signals: the first ends the job, and the second kills everything. */
#ifndef OP_LOCAL_SIGNALS_H
#define OP_LOCAL_SIGNALS_H

#include "cli/supervisor/context.h"

struct op_local_signals {
    int fd; /* Readable when a signal has come or a child has ended; -1: not open. */
    uint32_t interrupts;
    int64_t interrupted_ns; /* When the last of them came. */
};

DL_MUST_CHECK enum dl_rc op_signals_open(struct op_supervisor *s, struct dl_err *err);
bool op_signals_read(struct op_supervisor *s); /* Returns whether the terminal was resized. */
void op_signals_interrupt(struct op_supervisor *s, int number);

#endif
