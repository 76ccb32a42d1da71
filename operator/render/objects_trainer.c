/* Renders the environment that a custom trainer needs in its container: resources for its accelerators,
 * torchrun's process count, shared memory, a user name and writable caches. Whatever the template sets wins. */
#include <stdio.h>
#include <string.h>

#include "common/env.h"
#include "common/mem.h"
#include "common/text/json.h"
#include "operator/reconcile/admission.h"
#include "operator/reconcile/devices.h"
#include "operator/render/objects_internal.h"
#include "operator/render/resources.h"

/* Requests per accelerator. They are low, so that a learner fits on the smallest GPU nodes, and limit nothing. */
#define MILLICORES_EACH 500
#define MIB_EACH 2048

/* Nodes with devices are usually tainted with the resource's name, and the admission plugin that tolerates this is
 * optional. A class or a claim does not say whose GPUs it means. */
static void tolerate_devices(cJSON *spec, const cJSON *container)
{
    const cJSON *resources = dl_json_member(container, "resources"), *limit;
    bool has_any_vendor = cJSON_GetArraySize(dl_json_member(resources, "claims")) > 0;
    cJSON_ArrayForEach(limit, dl_json_member(resources, "limits"))
    {
        const char *name = limit->string;
        if (name == NULL || strchr(name, '/') == NULL || op_container_request(container, name) <= 0) {
            continue;
        }
        if (strncmp(name, OP_CLASS_RESOURCE, strlen(OP_CLASS_RESOURCE)) == 0) {
            has_any_vendor = true;
        } else {
            op_render_toleration(spec, name, "NoSchedule", 0);
        }
        if (strncmp(name, "nvidia.com/", strlen("nvidia.com/")) == 0) { /* Also for a part of a GPU. */
            op_render_toleration(spec, "nvidia.com/gpu", "NoSchedule", 0);
        }
    }
    if (has_any_vendor) {
        op_render_toleration(spec, "nvidia.com/gpu", "NoSchedule", 0);
        op_render_toleration(spec, "amd.com/gpu", "NoSchedule", 0);
    }
}

/* A limit implies an equal request. */
static void request(cJSON *container, const char *resource, double amount, const char *unit)
{
    char text[32];
    cJSON *resources = op_tree_object(container, "resources");
    snprintf(text, sizeof text, "%.0f%s", amount, unit);
    if (dl_json_member(dl_json_member(resources, "limits"), resource) == NULL) {
        op_tree_text_if_missing(op_tree_object(resources, "requests"), resource, text);
    }
}

void op_render_trainer_resources(const struct op_render *render, cJSON *spec, cJSON *container)
{
    struct op_gpus gpus = op_gpus_of(&render->catalog, spec, container);
    bool has_devices = gpus.has_devices;
    tolerate_devices(spec, container);
    /* Without requests the pod is evicted first, and a quota refuses it. A LimitRange that objects has defaults. */
    if (has_devices && render->range_violations == 0 && dl_json_member(spec, "resources") == NULL) {
        double count = DL_MAX(gpus.count, 1u);
        request(container, "cpu", count * MILLICORES_EACH, "m");
        request(container, "memory", count * MIB_EACH, "Mi");
    }
    /* CUDA images set this to "all", which exposes every GPU of a node whose default runtime is NVIDIA's. */
    if (!has_devices && dl_json_member(spec, "resourceClaims") == NULL &&
        dl_json_member(spec, "runtimeClassName") == NULL) {
        op_render_variable(container, "NVIDIA_VISIBLE_DEVICES", "void", NULL);
    }
}

/* With "auto", torchrun counts the GPUs that the container has got. */
static void add_process_count(const struct op_render *render, const cJSON *spec, cJSON *container)
{
    char number[16];
    struct op_gpus gpus = op_gpus_of(&render->catalog, spec, container);
    snprintf(number, sizeof number, "%u", gpus.count);
    if (gpus.count > 0 || gpus.is_open) {
        op_render_variable(container, OP_ENV_PROCESSES, gpus.is_open ? "auto" : number, NULL);
    }
}

static bool selects_mps(const cJSON *spec)
{
    const cJSON *selector = dl_json_member(spec, "nodeSelector");
    return dl_json_is(selector, "nvidia.com/gpu.sharing-strategy", "mps") ||
           dl_json_is(selector, "nvidia.com/mps.capable", "true");
}

/* NCCL and DataLoader workers need far more than the runtime's 64 MB. The pod's memory limit bounds this volume. With
 * MPS, the device plugin mounts its own there. */
static void add_shared_memory(cJSON *spec, cJSON *container)
{
    if (!dl_json_bool(spec, "hostIPC", false) && !selects_mps(spec) &&
        op_render_mount(container, "diloco-shm", "/dev/shm", false) != NULL) {
        op_tree_text(op_tree_object(op_render_volume(spec, "diloco-shm"), "emptyDir"), "medium", "Memory");
    }
}

/* A user ID without an entry in the image's /etc/passwd gets HOME=/, which it cannot write to. Setting HOME would
 * break images that do have a home, by hiding their `pip install --user` packages and cached models, and we cannot see
 * into the image. So the directories that libraries create below HOME are mounted at the root instead. On OpenShift
 * the user ID is random and never owns the image's home. */
static void add_home(const struct op_render *render, cJSON *spec, cJSON *container)
{
    static const char *const folders[] = {"/.cache", "/.config", "/.local", "/.triton", "/.nv"};
    if (render->options->platform == OP_PLATFORM_OPENSHIFT) {
        op_render_variable(container, "HOME", "/tmp", NULL);
    }
    if (op_tree_named(op_tree_array(container, "env"), "HOME") != NULL) {
        return;
    }
    op_tree_object(op_render_volume(spec, "diloco-home"), "emptyDir");
    for (size_t i = 0; i < DL_COUNT_OF(folders); i++) {
        op_tree_text(op_render_mount(container, "diloco-home", folders[i], false), "subPath", folders[i] + 1);
    }
}

void op_render_trainer(const struct op_render *render, cJSON *spec, cJSON *container)
{
    op_render_variable(container, "PYTHONUNBUFFERED", "1", NULL); /* `kubectl logs` shows output at once. */
    /* torch.compile calls getpass.getuser(), which raises an error for a user ID without a name. */
    op_render_variable(container, "USER", "diloco", NULL);
    if (render->spec->invitation[0] == 0 && !op_spec_is_built_in(render->spec)) {
        op_render_variable(container, DL_ENV_ARTIFACTS, "1", NULL);
    }
    add_process_count(render, spec, container);
    add_shared_memory(spec, container);
    add_home(render, spec, container);
}

static void move_to_end(cJSON *array, cJSON *item)
{
    cJSON_AddItemToArray(array, cJSON_DetachItemViaPointer(array, item));
}

/* The kubelet expands $(NAME) only from variables earlier in the list. Ours therefore come first, except that one
 * which refers to a variable of the template follows it: PET_RDZV_ENDPOINT after a custom PET_MASTER_PORT. */
void op_render_order_variables(cJSON *container, int template_count)
{
    cJSON *variables = op_tree_array(container, "env"), *dependent = NULL;
    for (cJSON *ours = cJSON_GetArrayItem(variables, template_count); ours != NULL; ours = ours->next) {
        dependent = strcmp(dl_json_text(ours, "name", ""), "PET_RDZV_ENDPOINT") == 0 ? ours : dependent;
    }
    for (int i = 0; i < template_count; i++) {
        cJSON *theirs = cJSON_GetArrayItem(variables, 0);
        move_to_end(variables, theirs);
        if (dependent != NULL && strncmp(dl_json_text(theirs, "name", ""), "PET_MASTER_", strlen("PET_MASTER_")) == 0) {
            move_to_end(variables, dependent);
        }
    }
}
