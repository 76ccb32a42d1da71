/* The reasons that Kubernetes gives for the end of a pod or a container, and what each means to the planner. An end
 * whose reason is not listed is judged by its exit code (op_end_is_crash). Pure; any thread. */
#ifndef OP_RECONCILE_END_REASONS_H
#define OP_RECONCILE_END_REASONS_H

#include "operator/reconcile/plan.h"

enum op_node_blame { /* Whether the node is suspected, and the replacement backs off. */
                     OP_BLAME_NEVER,
                     OP_BLAME_BEFORE_FIRST_STEP,
                     OP_BLAME_ALWAYS,
};

struct op_end_reason {
    const char *reason;  /* It comes from the pod's status, its condition DisruptionTarget, or the container. */
    const char *message; /* A part of the message; empty: any message. */
    enum op_end end;
    enum op_node_blame blame;
};
extern const struct op_end_reason op_end_reasons[];
extern const size_t op_end_reason_count;

/* Returns the first row that matches, or NULL. */
const struct op_end_reason *op_end_reason_find(const char *reason, const char *message);

#endif
