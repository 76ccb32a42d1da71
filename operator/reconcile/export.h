/* op_export: decides when the pods of an export (render/export_pod.h) are created and deleted. Pure; any thread. */
#ifndef OP_RECONCILE_EXPORT_H
#define OP_RECONCILE_EXPORT_H

#include "operator/reconcile/pod.h"

/* Pods 0 to shards - 1 are the readers, and pod `shards` is the writer. */
void op_export_pod_name(const char *job, uint32_t index, uint32_t shards, char out[OP_CHILD_NAME_MAX]);

/* Reads a Pod, or returns false if it is not an export pod. `incarnation` is the job generation
 * that it was made for. */
bool op_export_pod_read(const cJSON *object, struct op_pod *out);

enum op_export_step { OP_EXPORT_KEEP, OP_EXPORT_CREATE, OP_EXPORT_DELETE };
#define OP_EXPORT_RETRY_NS INT64_C(20000000000) /* A failed pod stays this long before it is replaced. */

/* Decides what to do about pod `index`, from the pods alone. `pods` has shards + 1 entries, NULL
 * where one is missing. */
enum op_export_step op_export_step(const struct op_pod *const *pods, uint32_t shards, uint32_t index,
                                   uint64_t generation, int64_t now_ns);

#endif
