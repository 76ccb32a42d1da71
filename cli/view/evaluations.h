/* op_evaluations: the validation losses that an evaluator has written down, final/evaluations.jsonl in a run's folder.
 *
 * Reads files; any thread. Layer cli. */
#ifndef OP_LOCAL_EVALUATIONS_H
#define OP_LOCAL_EVALUATIONS_H

#include "cli/view/view.h"

/* Every loss on record, in order of time; the caller frees `*points`. False: there is none. */
bool op_evaluations_read(const char *folder, struct op_view_point **points, uint32_t *count);

/* The loss after so many tokens, by a straight line between the two nearest. NaN: they do not go so far. */
double op_evaluations_at(const struct op_view_point *points, uint32_t count, uint64_t tokens);

#endif
