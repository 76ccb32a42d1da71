/* One reconcile pass over one job (see turn.h). */
#include "operator/controller/turn.h"

uint32_t op_turn_count_syncers(const struct turn *t)
{
    uint32_t count = 0;
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        count += t->bucket->pods[i]->pod.kind == OP_SYNCER ? 1 : 0;
    }
    return count;
}
