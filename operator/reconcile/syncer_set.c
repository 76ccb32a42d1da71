/* Reads the syncers' StatefulSet and chooses its update strategy (see syncer_set.h). */
#include "operator/reconcile/syncer_set.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/env.h"
#include "common/text/json.h"
#include "operator/reconcile/objects_internal.h"
#include "operator/reconcile/pod.h"
#include "operator/reconcile/resources.h"

static const cJSON *nested(const cJSON *object, const char *outer, const char *inner)
{
    return cJSON_GetObjectItemCaseSensitive(cJSON_GetObjectItemCaseSensitive(object, outer), inner);
}

void op_observed_set_read(const cJSON *object, struct op_observed_set *out)
{
    const cJSON *annotations = nested(object, "metadata", "annotations");
    const cJSON *status = cJSON_GetObjectItemCaseSensitive(object, "status");
    const cJSON *template = cJSON_GetArrayItem(nested(object, "spec", "volumeClaimTemplates"), 0);
    const cJSON *claim = cJSON_GetObjectItemCaseSensitive(template, "spec");
    out->template_digest = strtoull(dl_json_text(annotations, OP_ANNOTATION_TEMPLATE, "0"), NULL, 16);
    out->generation = strtoll(dl_json_text(annotations, OP_ANNOTATION_GENERATION, "0"), NULL, 10);
    out->sized_for = strtoull(dl_json_text(annotations, OP_ANNOTATION_SIZED_FOR, "0"), NULL, 10);
    out->revision = op_revision_digest(dl_json_text(status, "updateRevision", ""));
    out->rolls = strcmp(dl_json_text(nested(object, "spec", "updateStrategy"), "type", ""), "OnDelete") != 0;
    out->is_rolling = out->rolls && strcmp(dl_json_text(status, "currentRevision", ""),
                                           dl_json_text(status, "updateRevision", "")) != 0;
    out->is_observed = dl_json_u64(status, "observedGeneration", 0) >=
                       dl_json_u64(cJSON_GetObjectItemCaseSensitive(object, "metadata"), "generation", 0);
    snprintf(
        out->terms, sizeof out->terms, "%s",
        dl_json_text(nested(nested(object, "spec", "template"), "metadata", "annotations"), OP_ANNOTATION_TERMS, ""));
    snprintf(out->job_uid, sizeof out->job_uid, "%s",
             dl_json_text(nested(object, "metadata", "labels"), OP_LABEL_JOB_UID, ""));
    snprintf(out->size, sizeof out->size, "%s", dl_json_text(nested(claim, "resources", "requests"), "storage", ""));
    snprintf(out->storage_class, sizeof out->storage_class, "%s", dl_json_text(claim, "storageClassName", ""));
}

void op_syncer_set_on_spec(struct op_syncer_set *set, int64_t generation, uint64_t template_digest)
{
    if (set->first_generation == 0) {
        set->first_generation = generation;
    } else if (template_digest != set->template_digest) {
        set->is_edited = true;
    }
    set->generation = generation;
    set->template_digest = template_digest;
}

bool op_syncer_set_rolls(const struct op_syncer_set *set)
{
    const struct op_observed_set *observed = set->observed;
    if (observed == NULL || observed->is_rolling || observed->sized_for < set->sized_for) {
        return true;
    }
    if (observed->template_digest == set->template_digest) {
        return observed->rolls && strcmp(observed->terms, set->terms) == 0;
    }
    /* The job may also have been edited while no operator was running. */
    return set->is_edited ||
           set->first_generation != (observed->generation != 0 ? observed->generation : set->reported_generation);
}

/* Adds what is not part of the template's digest. */
static void complete_template(const struct op_syncer_set *set, const cJSON *claim, cJSON *template)
{
    cJSON *container = op_tree_named(op_tree_array(op_tree_object(template, "spec"), "containers"), "syncer");
    if (set->terms[0] != 0) {
        op_tree_text(op_tree_object(op_tree_object(template, "metadata"), "annotations"), OP_ANNOTATION_TERMS,
                     set->terms);
        op_render_variable(container, DL_ENV_TERMS, set->terms, NULL);
    }
    double bytes = op_quantity(dl_json_text(nested(claim, "resources", "requests"), "storage", "0"));
    if (claim != NULL && set->observed != NULL && bytes > op_quantity(set->observed->size)) {
        char number[32];
        snprintf(number, sizeof number, "%.0f", bytes);
        op_render_variable(container, DL_ENV_VOLUME_BYTES, number, NULL);
    }
}

void op_syncer_set_render(const struct op_syncer_set *set, cJSON *root, cJSON *claim)
{
    char number[24];
    cJSON *annotations = op_tree_object(op_tree_object(root, "metadata"), "annotations");
    snprintf(number, sizeof number, "%016" PRIx64, set->template_digest);
    op_tree_text(annotations, OP_ANNOTATION_TEMPLATE, number);
    snprintf(number, sizeof number, "%" PRId64, set->generation);
    op_tree_text(annotations, OP_ANNOTATION_GENERATION, number);
    if (set->sized_for != 0) {
        snprintf(number, sizeof number, "%" PRIu64, set->sized_for);
        op_tree_text(annotations, OP_ANNOTATION_SIZED_FOR, number);
    }

    complete_template(set, claim, op_tree_object(op_tree_object(root, "spec"), "template"));
    bool rolls = op_syncer_set_rolls(set);
    cJSON *strategy = op_tree_object(op_tree_object(root, "spec"), "updateStrategy");
    op_tree_text(strategy, "type", rolls ? "RollingUpdate" : "OnDelete");
    if (rolls) {
        op_tree_number(op_tree_object(strategy, "rollingUpdate"), "partition", 0);
    }
    if (set->observed != NULL) {
        op_tree_text(op_tree_object(op_tree_object(claim, "resources"), "requests"), "storage", set->observed->size);
        cJSON_DeleteItemFromObjectCaseSensitive(claim, "storageClassName");
        if (set->observed->storage_class[0] != 0) {
            op_tree_text(claim, "storageClassName", set->observed->storage_class);
        }
    }
}
