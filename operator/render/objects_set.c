/* Renders the parts of the syncers' StatefulSet that depend on the existing one (reconcile/syncer_set.h). */
#include <inttypes.h>
#include <stdio.h>

#include "common/env.h"
#include "operator/reconcile/quantity.h"
#include "operator/render/objects_internal.h"

/* Adds what is not part of the template's digest. */
static void complete_template(const struct op_syncer_set *set, const cJSON *claim, cJSON *template)
{
    cJSON *container = op_tree_named(op_tree_array(op_tree_object(template, "spec"), "containers"), "syncer");
    if (set->terms[0] != 0) {
        op_tree_text(op_tree_object(op_tree_object(template, "metadata"), "annotations"), OP_ANNOTATION_TERMS,
                     set->terms);
        op_render_variable(container, DL_ENV_TERMS, set->terms, NULL);
    }
    double bytes =
        op_quantity(dl_json_text(dl_json_member(dl_json_member(claim, "resources"), "requests"), "storage", "0"));
    if (claim != NULL && set->observed != NULL && bytes > op_quantity(set->observed->size)) {
        char number[32];
        snprintf(number, sizeof number, "%.0f", bytes);
        op_render_variable(container, DL_ENV_VOLUME_BYTES, number, NULL);
    }
}

void op_render_set_update(const struct op_syncer_set *set, cJSON *root, cJSON *claim)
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
