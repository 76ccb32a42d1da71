/* Keeps the kubelet from changing the volumes that a pod only reads, such as a user's dataset.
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

static void mark_read_only(cJSON *spec)
{
    static const char *const sources[] = {"persistentVolumeClaim", "csi", "fc", "iscsi"};
    cJSON *volume;
    cJSON_ArrayForEach(volume, dl_json_member(spec, "volumes"))
    {
        enum access access = access_to(spec, dl_json_text(volume, "name", ""));
        for (size_t i = 0; access == READ_ONLY && i < DL_COUNT_OF(sources); i++) {
            if (dl_json_member(volume, sources[i]) != NULL) {
                op_tree_bool(op_tree_object(volume, sources[i]), "readOnly", true);
            }
        }
    }
}

void op_render_volume_group(const struct op_render *render, cJSON *spec)
{
    mark_read_only(spec);
    /* A new claim belongs to root, so a pod that mounts it for writing needs the group. */
    if (render->options->platform != OP_PLATFORM_OPENSHIFT) {
        op_tree_number_if_missing(op_tree_object(spec, "securityContext"), "fsGroup", USER_ID);
    }
}
