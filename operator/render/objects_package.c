/* Completes the init container that copies the Python package from the worker image into a learner's pod, so that the
 * learner's own image needs nothing of ours. */
#include "common/mem.h"
#include "operator/render/objects_internal.h"

#define PACKAGE_SOURCE "/usr/share/diloco"
#define PACKAGE_VOLUME "diloco-package"

cJSON *op_render_package_container(const cJSON *spec)
{
    return op_tree_named(cJSON_GetObjectItemCaseSensitive(spec, "initContainers"), OP_PACKAGE_CONTAINER);
}

/* A quota may require amounts of every container. These add nothing to the pod's, since the two never run together. */
void op_render_init_resources(const cJSON *learner, cJSON *init)
{
    static const char *const kinds[] = {"requests", "limits"}, *const names[] = {"cpu", "memory"};
    const cJSON *resources = cJSON_GetObjectItemCaseSensitive(learner, "resources");
    for (size_t k = 0; k < DL_COUNT_OF(kinds); k++) {
        for (size_t n = 0; n < DL_COUNT_OF(names); n++) {
            const cJSON *amount =
                cJSON_GetObjectItemCaseSensitive(cJSON_GetObjectItemCaseSensitive(resources, kinds[k]), names[n]);
            if (amount != NULL) {
                op_tree_set(op_tree_object(op_tree_object(init, "resources"), kinds[k]), names[n],
                            cJSON_Duplicate(amount, true));
            }
        }
    }
}

void op_render_package(const struct op_render *render, cJSON *spec, cJSON *learner)
{
    /* The image has no shell. */
    static const char *const copy[] = {"/usr/bin/rclone", "copy", "--config=", PACKAGE_SOURCE, OP_PACKAGE_PATH};
    cJSON *init = op_render_package_container(spec);
    if (init == NULL) {
        return;
    }
    op_render_image(render, init, render->options->worker_image);
    op_render_secure_container(init, true);
    op_tree_set(init, "command", cJSON_CreateStringArray(copy, (int)DL_COUNT_OF(copy)));
    if (cJSON_GetObjectItemCaseSensitive(init, "resources") == NULL) {
        op_render_init_resources(learner, init);
    }
    op_tree_object(op_render_volume(spec, PACKAGE_VOLUME), "emptyDir");
    op_render_mount(init, PACKAGE_VOLUME, OP_PACKAGE_PATH, false);
    op_render_mount(learner, PACKAGE_VOLUME, OP_PACKAGE_PATH, false);
}
