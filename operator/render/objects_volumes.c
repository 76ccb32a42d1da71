/* Keeps the kubelet from changing the users' data.
 *
 * With `fsGroup`, the kubelet gives every file of a volume to that group and makes it group-writable, permanently. It
 * spares a volume only if its source says `readOnly`: a read-only mount is not enough. */
#include <string.h>

#include "common/mem.h"
#include "common/text/json.h"
#include "operator/render/objects_internal.h"

enum access { UNMOUNTED, READ_ONLY, WRITABLE };

static enum access access_to(const cJSON *spec, const char *volume)
{
    static const char *const lists[] = {"containers", "initContainers"};
    enum access access = UNMOUNTED;
    const cJSON *container, *mount;
    for (size_t i = 0; i < DL_COUNT_OF(lists); i++) {
        cJSON_ArrayForEach(container, dl_json_member(spec, lists[i]))
        {
            cJSON_ArrayForEach(mount, dl_json_member(container, "volumeMounts"))
            {
                if (strcmp(dl_json_text(mount, "name", ""), volume) == 0) {
                    access = access == WRITABLE || !dl_json_bool(mount, "readOnly", false) ? WRITABLE : READ_ONLY;
                }
            }
        }
    }
    return access;
}

/* Marks the volumes that nobody writes to. Returns whether the kubelet would still change a claim. */
static bool mark_read_only(cJSON *spec)
{
    static const char *const sources[] = {"persistentVolumeClaim", "csi", "fc", "iscsi"};
    bool has_writable_claim = false;
    cJSON *volume;
    cJSON_ArrayForEach(volume, dl_json_member(spec, "volumes"))
    {
        enum access access = access_to(spec, dl_json_text(volume, "name", ""));
        for (size_t i = 0; access == READ_ONLY && i < DL_COUNT_OF(sources); i++) {
            if (dl_json_member(volume, sources[i]) != NULL) {
                op_tree_bool(op_tree_object(volume, sources[i]), "readOnly", true);
            }
        }
        const cJSON *claim = dl_json_member(volume, "persistentVolumeClaim");
        has_writable_claim |= access == WRITABLE && claim != NULL && !dl_json_bool(claim, "readOnly", false);
    }
    return has_writable_claim;
}

void op_render_claims_read_only(const cJSON *spec, cJSON *container)
{
    cJSON *mount;
    cJSON_ArrayForEach(mount, dl_json_member(container, "volumeMounts"))
    {
        const cJSON *volume = op_tree_named(dl_json_member(spec, "volumes"), dl_json_text(mount, "name", ""));
        if (dl_json_member(volume, "persistentVolumeClaim") != NULL &&
            strcmp(dl_json_text(mount, "mountPath", ""), OP_OUTPUT_PATH) != 0) {
            op_tree_bool(mount, "readOnly", true);
        }
    }
}

void op_render_volume_group(const struct op_render *render, cJSON *spec, enum op_kind kind)
{
    bool has_writable_claim = mark_read_only(spec);
    cJSON *context = op_tree_object(spec, "securityContext");
    if (render->options->platform == OP_PLATFORM_OPENSHIFT || dl_json_member(context, "fsGroup") != NULL) {
        return;
    }
    /* Syncers and the evaluator write to new claims of ours, which belong to root. */
    if (kind != OP_LEARNER || !has_writable_claim) {
        op_tree_number(context, "fsGroup", USER_ID);
        return;
    }
    /* Files that already belong to the group stay accessible. The token is root's, and only this pod mounts it. */
    cJSON *group = cJSON_CreateNumber(USER_ID);
    if (!cJSON_AddItemToArray(op_tree_array(context, "supplementalGroups"), group)) {
        cJSON_Delete(group);
    }
    op_tree_number(cJSON_GetObjectItemCaseSensitive(op_render_volume(spec, "diloco-token"), "secret"), "defaultMode",
                   0444);
}
