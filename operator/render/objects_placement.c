/* Renders where a job's pods may run: tolerations, node affinity, spreading and priority. */
#include <stdio.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/text/json.h"
#include "operator/reconcile/pod.h"
#include "operator/render/objects_internal.h"

#define PREFERRED "preferredDuringSchedulingIgnoredDuringExecution"
#define SHARE_STEPS 10 /* As in the chart's priorityclass.yaml. */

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

/* Pods of one role prefer different nodes, so that a lost node takes few of them along. Karpenter treats the preference
 * as a rule and buys a node for every `maxSkew` pods, so that covers all of them. The scheduler still scores emptier
 * nodes higher. */
static void spread(const struct op_render *render, enum op_kind kind, cJSON *spec)
{
    if (cJSON_GetObjectItemCaseSensitive(spec, "topologySpreadConstraints") != NULL) {
        return;
    }
    cJSON *rule = op_tree_append(op_tree_array(spec, "topologySpreadConstraints"));
    op_tree_number(rule, "maxSkew", kind == OP_SYNCER ? DL_SPEC_SHARDS_MAX : DL_MAX(render->spec->learners.max, 1u));
    op_tree_text(rule, "topologyKey", "kubernetes.io/hostname");
    op_tree_text(rule, "whenUnsatisfiable", "ScheduleAnyway");
    cJSON *labels = op_tree_object(op_tree_object(rule, "labelSelector"), "matchLabels");
    op_tree_text(labels, OP_LABEL_JOB, render->spec->name);
    op_tree_text(labels, OP_LABEL_ROLE, op_kind_name(kind));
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

static void add_rule(cJSON *rules, const char *key, const char *relation, const char *value)
{
    cJSON *rule = op_tree_append(rules);
    op_tree_text(rule, "key", key);
    op_tree_text(rule, "operator", relation);
    op_tree_set(rule, "values", cJSON_CreateStringArray(&value, 1));
}

static void exclude(cJSON *rules, const char *key, const char *value)
{
    add_rule(rules, key, "NotIn", value);
}

static cJSON *add_preference(cJSON *spec, const char *kind, double weight)
{
    cJSON *wish = op_tree_append(op_tree_array(op_tree_object(op_tree_object(spec, "affinity"), kind), PREFERRED));
    op_tree_number(wish, "weight", weight);
    return wish;
}

/* Karpenter reads several required terms as an order of preference, which it would give up before the zone. */
static bool has_own_placement(const cJSON *spec)
{
    const cJSON *affinity = dl_json_member(spec, "affinity"), *nodes = dl_json_member(affinity, "nodeAffinity");
    const cJSON *required = dl_json_member(nodes, "requiredDuringSchedulingIgnoredDuringExecution");
    return dl_json_member(spec, "topologySpreadConstraints") != NULL || dl_json_member(nodes, PREFERRED) != NULL ||
           dl_json_member(affinity, "podAffinity") != NULL || dl_json_member(affinity, "podAntiAffinity") != NULL ||
           cJSON_GetArraySize(dl_json_member(required, "nodeSelectorTerms")) > 1;
}

static bool prefers_zone(const struct dl_spec *job, const cJSON *spec)
{
    return job->zone.is_preferred && !has_own_placement(spec);
}

static bool shares_a_domain(const struct dl_pool_spec *pool)
{
    return pool->pods_per_learner > 1 && pool->gang.topology_key[0] != 0;
}

bool op_pool_is_tied_to_zone(const struct dl_pool_spec *pool)
{
    DL_AUTO_JSON cJSON *template = shares_a_domain(pool) ? cJSON_Parse(pool->template_json) : NULL;
    return shares_a_domain(pool) && !has_own_placement(dl_json_member(template, "spec"));
}

/* Kubernetes normalizes scores, so any weight counts in full unless the pod has another preference. Volcano takes the
 * weight of a node affinity as it is. */
static void prefer_zone(const struct op_render *render, double weight, cJSON *spec)
{
    const struct dl_zone *zone = &render->spec->zone;
    if (!prefers_zone(render->spec, spec)) {
        return;
    }
    if (zone->name[0] != 0) {
        cJSON *preference = op_tree_object(add_preference(spec, "nodeAffinity", weight), "preference");
        add_rule(op_tree_array(preference, "matchExpressions"), OP_LABEL_ZONE, "In", zone->name);
    } else {
        cJSON *term = op_tree_object(add_preference(spec, "podAffinity", 1), "podAffinityTerm");
        op_tree_text(term, "topologyKey", OP_LABEL_ZONE);
        op_tree_text(op_tree_object(op_tree_object(term, "labelSelector"), "matchLabels"), OP_LABEL_JOB_UID,
                     render->job_uid);
    }
}

void op_render_zone(const struct op_render *render, cJSON *spec)
{
    prefer_zone(render, render->kept_node != NULL ? 1 : 100, spec); /* A kept node comes first. */
}

/* A pod on each node would keep every whole-node pod away that may not preempt it. Another job's pods count only where
 * they cannot draw this one out of its zone. Karpenter drops this preference before the zone's. */
static void fill_nodes(const struct op_render *render, double weight, cJSON *root)
{
    op_tree_text(op_tree_object(op_tree_object(root, "metadata"), "labels"), OP_LABEL_FILLS, "true");
    cJSON *term =
        op_tree_object(add_preference(op_tree_object(root, "spec"), "podAffinity", weight), "podAffinityTerm");
    cJSON *labels = op_tree_object(op_tree_object(term, "labelSelector"), "matchLabels");
    op_tree_text(term, "topologyKey", "kubernetes.io/hostname");
    op_tree_text(labels, OP_LABEL_FILLS, "true");
    if (!render->has_one_zone) {
        op_tree_text(labels, OP_LABEL_JOB_UID, render->job_uid);
    }
}

static bool selects(const cJSON *spec, const struct op_spot_label *label)
{
    const cJSON *affinity = dl_json_member(dl_json_member(spec, "affinity"), "nodeAffinity"), *term, *rule, *value;
    const cJSON *required = dl_json_member(affinity, "requiredDuringSchedulingIgnoredDuringExecution");
    bool does = strcmp(dl_json_text(dl_json_member(spec, "nodeSelector"), label->key, ""), label->value) == 0;
    cJSON_ArrayForEach(term, dl_json_member(required, "nodeSelectorTerms"))
    {
        cJSON_ArrayForEach(rule, dl_json_member(term, "matchExpressions"))
        {
            bool is_about_label = strcmp(dl_json_text(rule, "key", ""), label->key) == 0 &&
                                  strcmp(dl_json_text(rule, "operator", ""), "In") == 0;
            cJSON_ArrayForEach(value, dl_json_member(rule, "values"))
            {
                does =
                    does || (is_about_label && cJSON_IsString(value) && strcmp(value->valuestring, label->value) == 0);
            }
        }
    }
    return does;
}

static bool selects_spot(const cJSON *spec)
{
    bool does = false;
    for (uint32_t i = 0; i < op_spot_label_count; i++) {
        does = does || selects(spec, &op_spot_labels[i]);
    }
    return does;
}

void op_render_spot_tolerations(cJSON *spec, bool is_scavenging)
{
    bool wants_spot = is_scavenging || selects_spot(spec);
    /* Other taints are an administrator's choice, which only a scavenging pool is meant to override. */
    for (uint32_t i = 0; wants_spot && i < op_spot_label_count; i++) {
        if (is_scavenging || op_spot_labels[i].is_always_tainted) {
            op_render_toleration(spec, op_spot_labels[i].key, "NoSchedule", 0);
        }
    }
}

/* Managed builds of Karpenter reject a pod that names a label of their provider's domain which they do not set. */
static bool needs_exclusion(const struct op_render *render, const struct op_spot_label *label)
{
    bool is_rejected =
        render->options->platform == OP_PLATFORM_EKS_AUTO && strstr(label->key, "eks.amazonaws.com/") != NULL;
    return !label->is_always_tainted && !is_rejected;
}

/* On Autopilot a pod only gets a spot node by asking for it. */
static void keep_off_spot(const struct op_render *render, cJSON *spec)
{
    if (render->options->platform == OP_PLATFORM_AUTOPILOT) {
        return;
    }
    cJSON *terms = required_terms(spec), *term;
    cJSON_ArrayForEach(term, terms)
    {
        for (uint32_t i = 0; i < op_spot_label_count; i++) {
            if (needs_exclusion(render, &op_spot_labels[i])) {
                exclude(op_tree_array(term, "matchExpressions"), op_spot_labels[i].key, op_spot_labels[i].value);
            }
        }
    }
}

void op_render_syncer_placement(const struct op_render *render, cJSON *spec)
{
    if (selects_spot(spec)) {
        op_render_spot_tolerations(spec, false);
    } else {
        keep_off_spot(render, spec);
    }
    if (prefers_zone(render->spec, spec)) {
        prefer_zone(render, 1, spec); /* Another weight would restart the syncers of running jobs. */
        /* The scheduler spreads a StatefulSet over the zones, unless its pods have a constraint of their own. */
        spread(render, OP_SYNCER, spec);
    }
}

/* Excludes a node that lacks OP_LABEL_NODE, such as one that was launched for other pods, without matchFields.
 *
 * The scheduler requires the label, which rules out all such nodes. Karpenter merges that rule into the NotIn about the
 * same label, so it would take the empty bad node for a fit. It skips that node because of the preference, in which it
 * accepts a host name. It follows only the first of the heaviest preferences. */
static void require_labeled_node(const struct op_render *render, cJSON *spec)
{
    cJSON *term, *wish = cJSON_CreateObject();
    cJSON_ArrayForEach(term, required_terms(spec))
    {
        cJSON *rule = op_tree_append(op_tree_array(term, "matchExpressions"));
        op_tree_text(rule, "key", OP_LABEL_NODE);
        op_tree_text(rule, "operator", "Exists");
    }
    op_tree_number(wish, "weight", 100);
    for (uint32_t i = 0; i < render->avoided_count; i++) {
        exclude(op_tree_array(op_tree_object(wish, "preference"), "matchExpressions"), "kubernetes.io/hostname",
                render->avoided_hosts[i]);
    }
    cJSON *affinity = op_tree_object(op_tree_object(spec, "affinity"), "nodeAffinity");
    if (!cJSON_InsertItemInArray(op_tree_array(affinity, PREFERRED), 0, wish)) {
        cJSON_Delete(wish);
    }
}

/* The exclusion is required, not preferred: a broken node is empty and has the image, so it scores highest.
 *
 * Karpenter provisions nothing for a pod that excludes a node by its name or host name. But when a pod says NotIn
 * about a label that no node pool defines, Karpenter gives the new node that label with a random value. So every
 * learner names OP_LABEL_NODE, and the nodes that are launched for learners can be told apart by it. */
static void avoid_nodes(const struct op_render *render, cJSON *root)
{
    char count[16];
    cJSON *terms = required_terms(op_tree_object(root, "spec")), *term;
    cJSON_ArrayForEach(term, terms)
    {
        exclude(op_tree_array(term, "matchExpressions"), OP_LABEL_NODE, "none");
        for (uint32_t i = 0; i < render->avoided_count; i++) { /* A field selector takes exactly one value. */
            if (render->avoided_marks[i] != NULL) {
                exclude(op_tree_array(term, "matchExpressions"), OP_LABEL_NODE, render->avoided_marks[i]);
            } else if (!render->needs_new_node) {
                exclude(op_tree_array(term, "matchFields"), "metadata.name", render->avoided_nodes[i]);
            }
        }
    }
    if (render->avoided_count > 0 && render->needs_new_node) {
        require_labeled_node(render, op_tree_object(root, "spec"));
    }
    if (render->avoided_count > 0) {
        snprintf(count, sizeof count, "%u", render->avoided_count);
        op_tree_text(op_tree_object(op_tree_object(root, "metadata"), "annotations"), OP_ANNOTATION_AVOIDS, count);
    }
}

/* This is a preference, because another pod may have taken the node since the learner's last pod left it. */
static void prefer_node(const char *node, cJSON *spec)
{
    cJSON *preference = op_tree_object(add_preference(spec, "nodeAffinity", 100), "preference");
    add_rule(op_tree_array(preference, "matchFields"), "metadata.name", "In", node);
}

/* With fair shares, a class falls by one step whenever a learner's number doubles. A job gives out its lowest free
 * numbers, so the scheduler evicts from the job that has the most. The last step is the class itself. */
static uint32_t share_step(uint32_t learner)
{
    uint32_t step = 1;
    for (; learner > 0 && step < SHARE_STEPS; learner /= 2) {
        step++;
    }
    return step;
}

static void set_priority(const struct op_render *render, uint32_t step, bool may_preempt, cJSON *spec)
{
    const char *low = render->options->scavenge_priority_class;
    if (low == NULL || low[0] == 0 || strcmp(dl_json_text(spec, "priorityClassName", low), low) != 0) {
        return;
    }
    char name[OP_CHILD_NAME_MAX];
    snprintf(name, sizeof name, "%.63s-%u%s", low, step, may_preempt ? "" : "-waits");
    op_tree_text(spec, "priorityClassName", render->options->has_fair_shares && step < SHARE_STEPS ? name : low);
}

bool op_pod_predates_shares(const struct op_object_options *options, const struct op_pod *pod)
{
    const char *low = options->scavenge_priority_class;
    return options->has_fair_shares && low != NULL && low[0] != 0 && share_step(pod->id) < SHARE_STEPS &&
           pod->priority_class == dl_hash64(low, strlen(low), 0);
}

void op_render_low_priority(const struct op_render *render, cJSON *spec)
{
    set_priority(render, SHARE_STEPS, false, spec);
}

/* It preempts nothing, since it could hit one of its own job's replicas. The planner makes room for it. */
void op_render_evaluator_placement(const struct op_render *render, cJSON *root)
{
    cJSON *spec = op_tree_object(root, "spec");
    bool fills = !has_own_placement(spec);
    op_render_zone(render, spec);
    if (fills) {
        fill_nodes(render, 100, root);
    }
    set_priority(render, share_step(1), false, spec);
}

/* Unless a scheduler places all pods of a learner or none, the first could evict others while the rest find no room.
 * Kueue only admits them together. */
static bool can_use_any_room(const struct dl_pool_spec *pool)
{
    return pool->pods_per_learner <= 1 ||
           (pool->gang.scheduler != DL_GANG_NONE && pool->gang.scheduler != DL_GANG_KUEUE);
}

void op_render_learner_placement(const struct op_render *render, const struct op_pod_id *pod,
                                 const struct dl_pool_spec *pool, cJSON *root)
{
    cJSON *spec = op_tree_object(root, "spec");
    bool fills = pool->scavenge.enabled && !pod->is_spare && !shares_a_domain(pool) && !has_own_placement(spec);
    if (!shares_a_domain(pool) || (!render->leaves_zone && !pod->is_spare)) {
        op_render_zone(render, spec);
    }
    if (render->kept_node != NULL) {
        prefer_node(render->kept_node, spec);
    } else if (fills) {
        fill_nodes(render, pod->pods <= 1 ? 100 : 10, root); /* The learner's other pods have the weight 100. */
    } else if (pod->pods <= 1 && !pod->is_spare) {
        spread(render, OP_LEARNER, spec);
    }
    if (render->options->platform != OP_PLATFORM_AUTOPILOT) {
        avoid_nodes(render, root);
    }
    op_render_spot_tolerations(spec, pool->scavenge.enabled);
    if (pool->scavenge.enabled) {
        set_priority(render, pod->is_spare ? SHARE_STEPS : share_step(DL_MAX(pod->id, render->least_share)),
                     can_use_any_room(pool) && !render->may_not_preempt, spec);
    }
}
