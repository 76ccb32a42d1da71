/* The table of reasons for which pods and containers end (see end_reasons.h). */
#include "operator/reconcile/end_reasons.h"

#include <string.h>

#include "common/mem.h"

const struct op_end_reason op_end_reasons[] = {
    /* The pod exceeded a limit of its own, as it would on any node. */
    {"OOMKilled", "", OP_END_OUT_OF_MEMORY, OP_BLAME_NEVER},
    {"Evicted", "exceeds the total limit of containers", OP_END_OVER_LIMIT, OP_BLAME_NEVER},
    {"Evicted", "exceeded its local ephemeral storage limit", OP_END_OVER_LIMIT, OP_BLAME_NEVER},
    {"Evicted", "Usage of EmptyDir volume", OP_END_OVER_LIMIT, OP_BLAME_NEVER},
    /* The node is short of memory, disk or process ids. */
    {"Evicted", "", OP_END_EVICTED, OP_BLAME_ALWAYS},
    {"TerminationByKubelet", "The node was low on resource", OP_END_EVICTED, OP_BLAME_ALWAYS},
    /* The node refused the pod. Other reasons for that are recognized by their message (op_pod.was_refused). */
    {"NodeAffinity", "", OP_END_EVICTED, OP_BLAME_ALWAYS},
    {"UnexpectedAdmissionError", "", OP_END_EVICTED, OP_BLAME_ALWAYS},
    {"OutOfcpu", "", OP_END_EVICTED, OP_BLAME_ALWAYS},
    {"OutOfmemory", "", OP_END_EVICTED, OP_BLAME_ALWAYS},
    {"OutOfpods", "", OP_END_EVICTED, OP_BLAME_ALWAYS},
    {"OutOfephemeral-storage", "", OP_END_EVICTED, OP_BLAME_ALWAYS},
    /* The template's activeDeadlineSeconds have passed, or the runtime has lost the container. */
    {"DeadlineExceeded", "", OP_END_EVICTED, OP_BLAME_BEFORE_FIRST_STEP},
    {"ContainerStatusUnknown", "", OP_END_EVICTED, OP_BLAME_BEFORE_FIRST_STEP},
    /* The cluster wanted the pod's place, or its node went away. */
    {"EvictionByEvictionAPI", "", OP_END_EVICTED, OP_BLAME_NEVER},
    {"DeletionByTaintManager", "", OP_END_EVICTED, OP_BLAME_NEVER},
    {"DeletionByDeviceTaintManager", "", OP_END_EVICTED, OP_BLAME_NEVER},
    {"TerminationByKubelet", "", OP_END_EVICTED, OP_BLAME_NEVER},
    {"Preempting", "", OP_END_PREEMPTED, OP_BLAME_NEVER},
    {"Preempted", "", OP_END_PREEMPTED, OP_BLAME_NEVER},
    {"PreemptionByScheduler", "", OP_END_PREEMPTED, OP_BLAME_NEVER},
    {"PreemptionByKubeScheduler", "", OP_END_PREEMPTED, OP_BLAME_NEVER},
    {"NodeLost", "", OP_END_NODE_LOST, OP_BLAME_NEVER},
    {"DeletionByPodGC", "", OP_END_NODE_LOST, OP_BLAME_NEVER},
    {"NodeShutdown", "", OP_END_NODE_SHUTDOWN, OP_BLAME_NEVER},
    {"Shutdown", "", OP_END_NODE_SHUTDOWN, OP_BLAME_NEVER},
    {"Terminated", "", OP_END_NODE_SHUTDOWN, OP_BLAME_NEVER},
};
const size_t op_end_reason_count = DL_COUNT_OF(op_end_reasons);

const struct op_end_reason *op_end_reason_find(const char *reason, const char *message)
{
    for (size_t i = 0; i < op_end_reason_count && reason[0] != 0; i++) {
        if (strcmp(reason, op_end_reasons[i].reason) == 0 && strstr(message, op_end_reasons[i].message) != NULL) {
            return &op_end_reasons[i];
        }
    }
    return NULL;
}
