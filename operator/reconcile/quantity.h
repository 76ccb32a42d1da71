/* op_quantity: the amounts in Kubernetes objects. Pure; any thread. */
#ifndef OP_RECONCILE_QUANTITY_H
#define OP_RECONCILE_QUANTITY_H

/* Parses a Kubernetes quantity such as "500m", "1.5Gi" or "1e3". Returns 0 if it is invalid. */
double op_quantity(const char *text);

#endif
