/* Renders the parts of the syncers' StatefulSet that depend on the existing one (reconcile/syncer_set.h), and the pods
 * and claims that the operator creates in its place after a failover. */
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
    if (set->attempt[0] != 0) {
        op_render_variable(container, DL_ENV_ATTEMPT, set->attempt, NULL);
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

    if (set->claims[0] != 0) {
        op_tree_text(annotations, OP_ANNOTATION_CLAIMS, set->claims);
        op_tree_text(annotations, OP_ANNOTATION_FALLBACKS, set->fallbacks);
    }
    if (set->is_idle) {
        op_tree_number(op_tree_object(root, "spec"), "replicas", 0);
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

static enum dl_rc print(cJSON *root, enum dl_rc rc, char **out, struct dl_err *err)
{
    *out = rc == DL_OK ? cJSON_PrintUnformatted(root) : NULL;
    cJSON_Delete(root);
    return rc == DL_OK && *out == NULL ? dl_err_set(err, DL_ENOMEM, "no memory for an object of a syncer") : rc;
}

static cJSON *name_object(const struct op_render *render, cJSON *root, const char *kind, const char *name)
{
    cJSON *metadata = op_tree_object(root, "metadata");
    op_tree_text(root, "apiVersion", "v1");
    op_tree_text(root, "kind", kind);
    op_tree_text(metadata, "name", name);
    op_render_owner(render, metadata);
    return op_tree_object(metadata, "labels");
}

enum dl_rc op_render_state_claim(const struct op_render *render, uint32_t shard, uint32_t number, char **out,
                                 struct dl_err *err)
{
    char name[OP_CHILD_NAME_MAX];
    cJSON *root = cJSON_CreateObject();
    op_state_claim_name(render->spec->name, shard, number, name);
    cJSON *labels = name_object(render, root, "PersistentVolumeClaim", name);
    op_render_labels(render, labels, "syncer");
    op_tree_text(labels, OP_LABEL_ROLE, "syncer");
    op_render_claim(render, op_tree_object(root, "spec"));
    return print(root, DL_OK, out, err);
}

enum dl_rc op_render_direct_syncer(const struct op_render *render, uint32_t shard, uint32_t number, char **out,
                                   struct dl_err *err)
{
    char name[OP_CHILD_NAME_MAX], text[OP_CHILD_NAME_MAX];
    cJSON *root = cJSON_CreateObject(), *claim = cJSON_CreateObject();
    enum dl_rc rc = op_render_syncer_template(render, root, err);
    op_render_claim(render, claim);
    complete_template(render->set, claim, root);
    cJSON_Delete(claim);
    op_pod_name(render->spec->name, &(struct op_pod_id){.kind = OP_SYNCER, .id = shard}, name);
    cJSON *labels = name_object(render, root, "Pod", name), *spec = op_tree_object(root, "spec");
    op_tree_text(labels, OP_LABEL_REVISION, render->set->observed->revision_name);
    op_tree_text(labels, "statefulset.kubernetes.io/pod-name", name);
    snprintf(text, sizeof text, "%u", shard);
    op_tree_text(labels, "apps.kubernetes.io/pod-index", text);
    op_tree_text(spec, "hostname", name);
    op_owned_name(OP_OWNED_SERVICE, render->spec->name, render->job_uid, text);
    op_tree_text(spec, "subdomain", text);
    cJSON *volumes = op_tree_array(spec, "volumes"); /* A claim template overrides the pod template's volume, too. */
    cJSON_Delete(cJSON_DetachItemViaPointer(volumes, op_tree_named(volumes, OP_STATE_VOLUME)));
    op_state_claim_name(render->spec->name, shard, number, text);
    op_tree_text(op_tree_object(op_render_volume(spec, OP_STATE_VOLUME), "persistentVolumeClaim"), "claimName", text);
    return print(root, rc, out, err);
}
