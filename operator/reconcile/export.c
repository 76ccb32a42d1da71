/* Names and reads the pods of an export, and chooses their next step (see export.h). */
#include "operator/reconcile/export.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

void op_export_pod_name(const char *job, uint32_t index, uint32_t shards, char out[OP_CHILD_NAME_MAX])
{
    if (index < shards) {
        snprintf(out, OP_CHILD_NAME_MAX, "%s-reader-%u", job, index);
    } else {
        snprintf(out, OP_CHILD_NAME_MAX, "%s-" OP_COMPONENT_EXPORT, job);
    }
}

bool op_export_pod_read(const cJSON *object, struct op_pod *out)
{
    const cJSON *metadata = cJSON_GetObjectItemCaseSensitive(object, "metadata");
    const cJSON *labels = cJSON_GetObjectItemCaseSensitive(metadata, "labels");
    if (strcmp(dl_json_text(labels, OP_LABEL_COMPONENT, ""), OP_COMPONENT_EXPORT) != 0) {
        return false;
    }
    *out = (struct op_pod){.kind = OP_SYNCER, /* Like a syncer, it has a fixed name and holds a volume. */
                           .incarnation = strtoull(dl_json_text(labels, OP_LABEL_INCARNATION, "0"), NULL, 10)};
    snprintf(out->uid, sizeof out->uid, "%s", dl_json_text(metadata, "uid", ""));
    snprintf(out->job_uid, sizeof out->job_uid, "%s", dl_json_text(labels, OP_LABEL_JOB_UID, ""));
    op_pod_read_state(object, out);
    if (out->has_ended && out->phase == OP_POD_RUNNING) { /* An injected sidecar keeps the pod running. */
        out->phase = out->code == 0 ? OP_POD_SUCCEEDED : OP_POD_FAILED;
    }
    return true;
}

enum op_export_step op_export_step(const struct op_pod *const *pods, uint32_t shards, uint32_t index,
                                   uint64_t generation, int64_t now_ns)
{
    const struct op_pod *pod = pods[index];
    if (pod != NULL) {
        bool has_ended = pod->phase == OP_POD_FAILED || pod->phase == OP_POD_SUCCEEDED;
        /* An edit of the job may be the fix for a pod that failed or cannot start. */
        bool is_outdated = pod->incarnation != generation && pod->phase != OP_POD_RUNNING;
        return is_outdated || (has_ended && now_ns - pod->since_ns >= OP_EXPORT_RETRY_NS) ? OP_EXPORT_DELETE
                                                                                          : OP_EXPORT_KEEP;
    }
    for (uint32_t s = 0; index == shards && s < shards; s++) {
        if (pods[s] == NULL || !pods[s]->is_up || pods[s]->is_leaving || pods[s]->address[0] == 0) {
            return OP_EXPORT_KEEP;
        }
    }
    return OP_EXPORT_CREATE;
}
