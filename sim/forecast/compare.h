/* diloco sim RUN: a finished run as it was, beside what the simulation makes of the same circumstances. */
#ifndef DL_FORECAST_COMPARE_H
#define DL_FORECAST_COMPARE_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"

/* Prints both, as a table or as JSON. */
DL_MUST_CHECK enum dl_rc sim_compare_run(const char *folder, uint64_t seed, bool as_json, struct dl_err *err);

#endif
