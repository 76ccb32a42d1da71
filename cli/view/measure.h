/* op_measure: a figure as benchmarks and `--results` files hold it (tests/bench/collect.py reads them). Pure. */
#ifndef OP_LOCAL_MEASURE_H
#define OP_LOCAL_MEASURE_H

#include "common/text/json.h"

/* `ratio_to` says what `ratio` compares the value with; NULL: with nothing. */
void op_measure_put(struct dl_json_out *out, const char *name, double value, const char *unit, const char *ratio_to,
                    double ratio);

#endif
