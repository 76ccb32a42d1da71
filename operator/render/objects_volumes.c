/* Keeps the kubelet from changing the volumes that a pod only reads, such as a user's dataset.
 *
 * With `fsGroup`, the kubelet gives every file of a volume to that group and makes it group-writable, permanently. It
 * spares a volume only if its source says `readOnly`: a read-only mount is not enough. */
#include <string.h>

#include "common/mem.h"
#include "common/text/json.h"
#include "operator/render/objects_internal.h"

static const char *const lists[] = {"containers", "initContainers"};

enum access { UNMOUNTED, READ_ONLY, WRITABLE };

static enum access access_to(const cJSON *spec, const char *volume)
{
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

static const char *claim_of(const cJSON *volume)
{
    return dl_json_text(dl_json_member(volume, "persistentVolumeClaim"), "claimName", "");
}

/* Points the mounts of `volume` to the volume `name`. They stay read-only if `volume` was. */
static void redirect_mounts(cJSON *spec, const cJSON *volume, const char *name)
{
    cJSON *container, *mount;
    for (size_t i = 0; i < DL_COUNT_OF(lists); i++) {
        cJSON_ArrayForEach(container, dl_json_member(spec, lists[i]))
        {
            cJSON_ArrayForEach(mount, dl_json_member(container, "volumeMounts"))
            {
                if (strcmp(dl_json_text(mount, "name", ""), dl_json_text(volume, "name", "")) != 0) {
                    continue;
                }
                op_tree_text(mount, "name", name);
                if (dl_json_bool(dl_json_member(volume, "persistentVolumeClaim"), "readOnly", false)) {
                    op_tree_bool(mount, "readOnly", true);
                }
            }
        }
    }
}

/* The kubelet mounts a claim once, so a pod with two volumes for one claim waits forever for the second. Returns
 * whether there were such volumes. */
static bool merge_claims(cJSON *spec)
{
    bool has_merged = false;
    cJSON *volumes = cJSON_GetObjectItemCaseSensitive(spec, "volumes"), *first;
    cJSON_ArrayForEach(first, volumes)
    {
        for (cJSON *other = first->next, *next; other != NULL; other = next) {
            next = other->next;
            if (claim_of(first)[0] != 0 && strcmp(claim_of(first), claim_of(other)) == 0 &&
                access_to(spec, dl_json_text(other, "name", "")) != UNMOUNTED) {
                redirect_mounts(spec, first, dl_json_text(first, "name", ""));
                redirect_mounts(spec, other, dl_json_text(first, "name", ""));
                cJSON_DeleteItemFromObjectCaseSensitive(op_tree_object(first, "persistentVolumeClaim"), "readOnly");
                cJSON_Delete(cJSON_DetachItemViaPointer(volumes, other));
                has_merged = true;
            }
        }
    }
    return has_merged;
}

/* Returns a writable mount of a claim that the container also mounts read-only: results beside a dataset. */
static cJSON *find_shared_mount(const cJSON *spec, const cJSON *container)
{
    cJSON *writable, *other;
    cJSON_ArrayForEach(writable, dl_json_member(container, "volumeMounts"))
    {
        const char *name = dl_json_text(writable, "name", "");
        cJSON_ArrayForEach(other, dl_json_member(container, "volumeMounts"))
        {
            if (!dl_json_bool(writable, "readOnly", false) && dl_json_bool(other, "readOnly", false) &&
                strcmp(dl_json_text(other, "name", ""), name) == 0 &&
                claim_of(op_tree_named(dl_json_member(spec, "volumes"), name))[0] != 0) {
                return writable;
            }
        }
    }
    return NULL;
}

/* The evaluator inherits a learner's mounts. It needs `fsGroup` for the output claim, and writes nowhere else. */
static void restrict_evaluator(cJSON *spec)
{
    const cJSON *evaluator = op_tree_named(dl_json_member(spec, "containers"), op_kind_name(OP_EVALUATOR));
    for (int left = cJSON_GetArraySize(dl_json_member(evaluator, "volumeMounts")); left > 0; left--) {
        op_tree_bool(find_shared_mount(spec, evaluator), "readOnly", true);
    }
}

static bool has_shared_claim(const cJSON *spec)
{
    return find_shared_mount(spec, op_tree_named(dl_json_member(spec, "containers"), op_kind_name(OP_LEARNER))) != NULL;
}

/* Without `fsGroup`, the files of Secrets belong to root. Only this pod sees them, so its user may read what the group
 * could. It stays a member of the group, which earlier pods may have given its files to. */
static void replace_fs_group(cJSON *spec)
{
    static const char *const sources[] = {"secret", "projected", "configMap"};
    cJSON *volume, *group = cJSON_CreateNumber(USER_ID);
    if (!cJSON_AddItemToArray(op_tree_array(op_tree_object(spec, "securityContext"), "supplementalGroups"), group)) {
        cJSON_Delete(group);
    }
    cJSON_ArrayForEach(volume, dl_json_member(spec, "volumes"))
    {
        for (size_t i = 0; i < DL_COUNT_OF(sources); i++) {
            cJSON *source = cJSON_GetObjectItemCaseSensitive(volume, sources[i]);
            const cJSON *mode = dl_json_member(source, "defaultMode");
            if (mode != NULL && cJSON_IsNumber(mode)) {
                op_tree_number(source, "defaultMode", mode->valueint | 0444 | (mode->valueint & 0010) >> 3);
            }
        }
    }
}

void op_render_volume_group(const struct op_render *render, cJSON *spec)
{
    bool has_merged = merge_claims(spec);
    restrict_evaluator(spec);
    mark_read_only(spec);
    if (render->options->platform == OP_PLATFORM_OPENSHIFT ||
        dl_json_member(dl_json_member(spec, "securityContext"), "fsGroup") != NULL) {
        return;
    }
    /* A template that names each claim once may rely on the group to write, as released manifests do. So only a second
     * volume, as `diloco submit --data` adds it, gives up the group to protect the dataset. */
    if (has_merged && has_shared_claim(spec)) {
        replace_fs_group(spec);
    } else { /* A new claim belongs to root, so a pod that mounts it for writing needs the group. */
        op_tree_number(op_tree_object(spec, "securityContext"), "fsGroup", USER_ID);
    }
}
