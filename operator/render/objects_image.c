/* Pins the image of a custom trainer's pod, and tells its container which image and program it runs. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "common/agent.h"
#include "common/env.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "operator/render/objects_internal.h"

#define IMAGE_VOLUME "diloco-image"

void op_render_image(const struct op_render *render, cJSON *container, const char *image)
{
    const char *policy = render->options->pull_policy;
    op_tree_text_if_missing(container, "image", image);
    if (policy != NULL && policy[0] != 0 && strcmp(dl_json_text(container, "image", ""), image) == 0) {
        op_tree_text_if_missing(container, "imagePullPolicy", policy);
    }
}

/* Other containers of the same image hold the same code. */
static void pin(cJSON *spec, const char *name, const struct op_image *image)
{
    static const char *const lists[] = {"containers", "initContainers"};
    for (size_t i = 0; i < DL_COUNT_OF(lists); i++) {
        cJSON *container;
        cJSON_ArrayForEach(container, dl_json_member(spec, lists[i]))
        {
            DL_AUTO_FREE char *pinned = NULL;
            if (strcmp(dl_json_text(container, "image", ""), name) != 0) {
                continue;
            }
            if (image->origin == OP_IMAGE_ON_NODE) { /* Kubernetes would pull the tag `latest` every time. */
                op_tree_text_if_missing(container, "imagePullPolicy", "IfNotPresent");
            } else if (asprintf(&pinned, "%s@%s", name, image->digest) >= 0) {
                op_tree_text(container, "image", pinned);
            }
        }
    }
}

static void await_digest(uint64_t template, cJSON *root, cJSON *container)
{
    char digest[24];
    snprintf(digest, sizeof digest, "%016" PRIx64, template);
    op_tree_text(op_tree_object(op_tree_object(root, "metadata"), "annotations"), OP_ANNOTATION_UNPINNED, digest);
    cJSON *volume = op_tree_object(op_render_volume(op_tree_object(root, "spec"), IMAGE_VOLUME), "downwardAPI");
    cJSON *item = op_tree_append(op_tree_array(volume, "items"));
    op_tree_text(item, "path", DL_AGENT_IMAGE_FILE);
    op_tree_text(op_tree_object(item, "fieldRef"), "fieldPath", "metadata.annotations['" OP_ANNOTATION_IMAGE "']");
    op_render_mount(container, IMAGE_VOLUME, DL_AGENT_IMAGE_FOLDER, true);
}

/* Submitted code is in a volume. */
static void name_program(const char *template_json, cJSON *container)
{
    DL_AUTO_JSON cJSON *tree = cJSON_Parse(template_json);
    DL_AUTO_FREE char *volumes = cJSON_PrintUnformatted(dl_json_member(dl_json_member(tree, "spec"), "volumes"));
    uint64_t program = op_program_digest(template_json);
    char digest[24];
    snprintf(digest, sizeof digest, "%016" PRIx64,
             volumes != NULL ? dl_hash64(volumes, strlen(volumes), program) : program);
    op_render_variable(container, DL_ENV_PROGRAM, digest, NULL);
}

void op_render_pinned_image(const struct op_render *render, enum op_kind kind, uint32_t pool, cJSON *root,
                            cJSON *container)
{
    DL_AUTO_FREE char *name = strdup(dl_json_text(container, "image", ""));
    if (name == NULL) {
        return;
    }
    if (strchr(name, '@') == NULL && render->image != NULL) {
        pin(op_tree_object(root, "spec"), name, render->image);
    }
    if (kind == OP_LEARNER && strchr(dl_json_text(container, "image", ""), '@') == NULL) {
        await_digest(op_template_revision(render->spec, pool), root, container);
    }
    op_render_variable(container, DL_ENV_IMAGE, dl_json_text(container, "image", ""), NULL);
    name_program(render->spec->learners.pools[pool].template_json, container);
}

/* With the UID, the API server refuses the patch for another pod of the same name. */
char *op_render_image_note(const struct op_pod *pod)
{
    DL_AUTO_JSON cJSON *root = cJSON_CreateObject();
    cJSON *metadata = op_tree_object(root, "metadata");
    op_tree_text(metadata, "uid", pod->uid);
    op_tree_text(op_tree_object(metadata, "annotations"), OP_ANNOTATION_IMAGE, pod->image.digest);
    return cJSON_PrintUnformatted(root);
}
