/* The part of `diloco check --parameters` that prints what a model of that size needs. */
#ifndef OP_CLI_CHECK_SIZES_H
#define OP_CLI_CHECK_SIZES_H

#include "common/spec/spec.h"

/* `step_seconds` 0: unknown. */
void op_check_print_sizes(const struct dl_spec *spec, uint64_t parameters, double step_seconds, bool omits_shards);

#endif
