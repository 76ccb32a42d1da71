/* Renders where a job's pods may run: tolerations, node affinity, spreading and priority. */
#include <stdio.h>
#include <string.h>

#include "operator/reconcile/pod.h"
#include "operator/render/objects_internal.h"

void op_render_toleration(cJSON *spec, const char *key, const char *effect, double seconds)
{
    cJSON *tolerations = op_tree_array(spec, "tolerations"), *item;
    cJSON_ArrayForEach(item, tolerations)
    {
        const cJSON *own = cJSON_GetObjectItemCaseSensitive(item, "key");
        if (cJSON_IsString(own) && strcmp(own->valuestring, key) == 0) {
            return;
        }
    }
    cJSON *toleration = op_tree_append(tolerations);
    op_tree_text(toleration, "key", key);
    op_tree_text(toleration, "operator", "Exists");
    op_tree_text(toleration, "effect", effect);
    if (seconds > 0) {
        op_tree_number(toleration, "tolerationSeconds", seconds);
    }
}

/* Learners of one job prefer different nodes, so that a lost node takes few of them along. */
static void spread(const struct op_render *render, cJSON *spec)
{
    if (cJSON_GetObjectItemCaseSensitive(spec, "topologySpreadConstraints") != NULL) {
        return;
    }
    cJSON *rule = op_tree_append(op_tree_array(spec, "topologySpreadConstraints"));
    op_tree_number(rule, "maxSkew", 1);
    op_tree_text(rule, "topologyKey", "kubernetes.io/hostname");
    op_tree_text(rule, "whenUnsatisfiable", "ScheduleAnyway");
    cJSON *labels = op_tree_object(op_tree_object(rule, "labelSelector"), "matchLabels");
    op_tree_text(labels, OP_LABEL_JOB, render->spec->name);
    op_tree_text(labels, OP_LABEL_ROLE, op_kind_name(OP_LEARNER));
}

/* Returns the terms of the required node affinity, at least one. A node has to match any one of them. */
static cJSON *required_terms(cJSON *spec)
{
    cJSON *affinity = op_tree_object(op_tree_object(spec, "affinity"), "nodeAffinity");
    cJSON *required = op_tree_object(affinity, "requiredDuringSchedulingIgnoredDuringExecution");
    cJSON *terms = op_tree_array(required, "nodeSelectorTerms");
    if (cJSON_GetArraySize(terms) == 0) {
        op_tree_append(terms);
    }
    return terms;
}

static void exclude(cJSON *rules, const char *key, const char *value)
{
    cJSON *rule = op_tree_append(rules);
    op_tree_text(rule, "key", key);
    op_tree_text(rule, "operator", "NotIn");
    op_tree_set(rule, "values", cJSON_CreateStringArray(&value, 1));
}

/* Keeps syncers off spot nodes. On Autopilot a pod only gets one by asking for it. */
void op_render_syncer_placement(const struct op_render *render, cJSON *spec)
{
    if (render->options->platform == OP_PLATFORM_AUTOPILOT ||
        cJSON_GetObjectItemCaseSensitive(op_tree_object(spec, "affinity"), "nodeAffinity") != NULL) {
        return;
    }
    cJSON *rules = op_tree_array(cJSON_GetArrayItem(required_terms(spec), 0), "matchExpressions");
    for (uint32_t i = 0; i < op_spot_label_count; i++) {
        exclude(rules, op_spot_labels[i].key, op_spot_labels[i].value);
    }
}

/* The exclusion is required, not preferred: a broken node is empty and has the image, so it scores highest. */
static void avoid_nodes(const struct op_render *render, cJSON *root)
{
    char count[16];
    cJSON *terms = required_terms(op_tree_object(root, "spec")), *term;
    cJSON_ArrayForEach(term, terms)
    {
        for (uint32_t i = 0; i < render->avoided_count; i++) { /* A field selector takes exactly one value. */
            exclude(op_tree_array(term, "matchFields"), "metadata.name", render->avoided_nodes[i]);
        }
    }
    snprintf(count, sizeof count, "%u", render->avoided_count);
    op_tree_text(op_tree_object(op_tree_object(root, "metadata"), "annotations"), OP_ANNOTATION_AVOIDS, count);
}

/* This is a preference, because another pod may have taken the node since the learner's last pod left it. */
static void prefer_node(const char *node, cJSON *spec)
{
    cJSON *affinity = op_tree_object(op_tree_object(spec, "affinity"), "nodeAffinity");
    cJSON *wish = op_tree_append(op_tree_array(affinity, "preferredDuringSchedulingIgnoredDuringExecution"));
    op_tree_number(wish, "weight", 100);
    cJSON *rule = op_tree_append(op_tree_array(op_tree_object(wish, "preference"), "matchFields"));
    op_tree_text(rule, "key", "metadata.name");
    op_tree_text(rule, "operator", "In");
    op_tree_set(rule, "values", cJSON_CreateStringArray(&node, 1));
}

void op_render_low_priority(const struct op_render *render, cJSON *spec)
{
    const char *class_name = render->options->scavenge_priority_class;
    if (class_name != NULL && class_name[0] != 0) {
        op_tree_text_if_missing(spec, "priorityClassName", class_name);
    }
}

void op_render_learner_placement(const struct op_render *render, const struct op_pod_id *pod,
                                 const struct dl_pool_spec *pool, cJSON *root)
{
    cJSON *spec = op_tree_object(root, "spec");
    if (render->kept_node != NULL) {
        prefer_node(render->kept_node, spec);
    } else if (pod->pods <= 1 && !pod->is_spare) {
        spread(render, spec);
    }
    if (render->avoided_count > 0) {
        avoid_nodes(render, root);
    }
    if (!pool->scavenge.enabled) {
        return;
    }
    for (uint32_t i = 0; i < op_spot_label_count; i++) {
        op_render_toleration(spec, op_spot_labels[i].key, "NoSchedule", 0);
    }
    op_render_low_priority(render, spec);
}
