/* Puts diloco-agent in front of a custom trainer's command, and renders the orders by which the pods of an elastic
 * learner outlive a resize (common/agent.h). */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "common/agent.h"
#include "common/env.h"
#include "common/mem.h"
#include "common/text/json.h"
#include "common/text/time_text.h"
#include "operator/render/architecture.h"
#include "operator/render/objects_internal.h"

#define AGENT "diloco-agent"
#define AGENT_FOLDER "/opt/diloco-agent"
#define ORDER_VOLUME "diloco-order"
#define ORDER_FOLDER "/etc/diloco/agent"
#define ORDER_FILE "order"

/* The kubelet resolves $(NAME) and field references once, and a variable that the template sets must stay as it is. */
static bool depends_on_size(const char *template_json)
{
    static const char *const names[] = {"PET_NNODES", "PET_NODE_RANK", "PET_MASTER_", "PET_RDZV_", DL_ENV_INCARNATION};
    for (size_t i = 0; i < DL_COUNT_OF(names); i++) {
        for (const char *at = strstr(template_json, names[i]); at != NULL; at = strstr(at + 1, names[i])) {
            if (at[-1] == '(' || at[-1] == '"') {
                return true;
            }
        }
    }
    return strstr(template_json, "['diloco.dev/") != NULL || strstr(template_json, "google.com/tpu") != NULL;
}

/* A gang scheduler's group is for one incarnation. */
static bool resizes_in_place(const struct op_pod_id *pod, const struct dl_pool_spec *pool)
{
    return pod->kind == OP_LEARNER && pool->min_pods != 0 && pool->min_pods < pool->pods_per_learner &&
           pool->gang.scheduler == DL_GANG_NONE && !depends_on_size(pool->template_json);
}

/* A trainer in its own image must also run on an architecture that our images lack. */
bool op_render_needs_agent(const struct op_render *render, const struct op_pod_id *pod, const struct dl_pool_spec *pool,
                           const cJSON *spec, const cJSON *container)
{
    bool has_command = cJSON_GetArraySize(dl_json_member(container, "command")) > 0; /* An entrypoint is unknown. */
    return has_command && (resizes_in_place(pod, pool) || op_render_package_container(spec) != NULL ||
                           !op_architecture_may_lack_images(render->options, spec));
}

static void add_installer(const struct op_render *render, cJSON *spec, cJSON *learner)
{
    static const char *const install[] = {"/usr/bin/" AGENT, "install", AGENT_FOLDER "/" AGENT};
    cJSON *init = op_tree_append(op_tree_array(spec, "initContainers"));
    op_tree_text(init, "name", AGENT);
    op_render_image(render, init, render->options->syncer_image); /* The one image of ours that every job pulls. */
    op_tree_set(init, "command", cJSON_CreateStringArray(install, (int)DL_COUNT_OF(install)));
    op_tree_text(init, "terminationMessagePolicy", "FallbackToLogsOnError");
    op_render_secure_container(init, true);
    op_render_init_resources(learner, init);
    op_tree_object(op_render_volume(spec, AGENT), "emptyDir");
    op_render_mount(init, AGENT, AGENT_FOLDER, false);
    op_render_mount(learner, AGENT, AGENT_FOLDER, true);
}

static void add_order_file(cJSON *spec, cJSON *learner)
{
    cJSON *volume = op_tree_object(op_render_volume(spec, ORDER_VOLUME), "downwardAPI");
    cJSON *item = op_tree_append(op_tree_array(volume, "items"));
    op_tree_text(item, "path", ORDER_FILE);
    op_tree_text(op_tree_object(item, "fieldRef"), "fieldPath", "metadata.annotations['" OP_ANNOTATION_ORDER "']");
    op_render_mount(learner, ORDER_VOLUME, ORDER_FOLDER, true);
}

static void wrap_command(cJSON *learner, const char *const *words, int count)
{
    cJSON *command = cJSON_CreateStringArray(words, count), *own = op_tree_array(learner, "command");
    while (command != NULL && own->child != NULL) { /* Debian 12's cJSON_InsertItemInArray fails except at index 0. */
        cJSON_AddItemToArray(command, cJSON_DetachItemFromArray(own, 0));
    }
    op_tree_set(learner, "command", command);
}

static void follow_orders(const struct op_render *render, const struct op_pod_id *pod, cJSON *root, cJSON *container)
{
    char order[DL_AGENT_ORDER_MAX], port[16], linger[16];
    cJSON *spec = op_tree_object(root, "spec");
    cJSON *annotations = op_tree_object(op_tree_object(root, "metadata"), "annotations");
    snprintf(order, sizeof order, DL_AGENT_RUN " %" PRIu64, pod->incarnation);
    op_tree_text(annotations, OP_ANNOTATION_ORDER, order);
    op_tree_digits(annotations, OP_ANNOTATION_TOKEN,
                   render->first_kept != NULL ? render->first_kept->token_generation : pod->incarnation);
    add_order_file(spec, container);
    snprintf(port, sizeof port, "%d", DL_AGENT_PORT);
    snprintf(linger, sizeof linger, "%d", DL_AGENT_LINGER_SECONDS);
    const char *const words[] = {AGENT_FOLDER "/" AGENT, "run", ORDER_FOLDER "/" ORDER_FILE, port, linger};
    wrap_command(container, words, (int)DL_COUNT_OF(words));
}

void op_render_agent(const struct op_render *render, const struct op_pod_id *pod, const struct dl_pool_spec *pool,
                     cJSON *root, cJSON *container)
{
    cJSON *spec = op_tree_object(root, "spec");
    if (!op_render_needs_agent(render, pod, pool, spec, container)) {
        return;
    }
    add_installer(render, spec, container);
    if (resizes_in_place(pod, pool)) {
        follow_orders(render, pod, root, container);
    } else {
        wrap_command(container, (const char *const[]){AGENT_FOLDER "/" AGENT, "supervise"}, 2);
    }
}

/* With the UID, the API server refuses the patch for another pod of the same name. */
static cJSON *begin_patch(cJSON *root, const struct op_pod *pod, const char *order)
{
    cJSON *metadata = op_tree_object(root, "metadata");
    op_tree_text(metadata, "uid", pod->uid);
    op_tree_text(op_tree_object(metadata, "annotations"), OP_ANNOTATION_ORDER, order);
    return metadata;
}

static char *finish_patch(cJSON *root)
{
    char *text = root != NULL ? cJSON_PrintUnformatted(root) : NULL;
    cJSON_Delete(root);
    return text;
}

char *op_render_stop_order(const struct op_pod *pod, uint32_t grace_seconds)
{
    char order[DL_AGENT_ORDER_MAX];
    snprintf(order, sizeof order, DL_AGENT_STOP " %" PRIu64 " %u", pod->incarnation, grace_seconds);
    cJSON *root = cJSON_CreateObject();
    begin_patch(root, pod, order);
    return finish_patch(root);
}

char *op_render_run_order(const struct op_render *render, const struct op_pod *pod, const struct op_pod_id *as,
                          int64_t wall_ns)
{
    char order[DL_AGENT_ORDER_MAX], time[DL_TIME_TEXT_MAX];
    int used = snprintf(order, sizeof order, DL_AGENT_RUN " %" PRIu64 " " DL_ENV_INCARNATION "=%" PRIu64 " ",
                        as->incarnation, as->incarnation);
    op_render_rendezvous(render, as, order + used, sizeof order - (size_t)used);
    cJSON *root = cJSON_CreateObject(), *metadata = begin_patch(root, pod, order);
    op_tree_text(op_tree_object(metadata, "annotations"), OP_ANNOTATION_ASSIGNED, dl_time_text(wall_ns, 0, time));
    cJSON *labels = op_tree_object(metadata, "labels");
    op_tree_digits(labels, OP_LABEL_INCARNATION, as->incarnation);
    op_tree_digits(labels, OP_LABEL_RANK, as->rank);
    op_tree_digits(labels, OP_LABEL_PODS, as->pods);
    return finish_patch(root);
}
