/* The report files of a finished run. */
#ifndef OP_LOCAL_REPORT_H
#define OP_LOCAL_REPORT_H

#include "cli/supervisor/context.h"

DL_MUST_CHECK enum dl_rc op_report_write(struct op_supervisor *s, const char *sample, struct dl_err *err);

#endif
