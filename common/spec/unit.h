/* Names what a job's budget and progress count. Fields and metrics are called "tokens" in either case. */
#ifndef DL_COMMON_SPEC_UNIT_H
#define DL_COMMON_SPEC_UNIT_H

#include "common/spec/table.h"

static inline const char *dl_unit_name(enum dl_budget_unit unit)
{
    return dl_unit_names[unit];
}

#endif
