/* Adds what buckets and exports need to a job's pods and network policies. */
#include "common/bucket/secret.h"
#include "common/env.h"
#include "operator/render/objects_internal.h"

void op_render_bucket_secret(const struct op_render *render, cJSON *container)
{
    if (render->spec->bucket.secret_name[0] != 0) {
        cJSON *source = op_tree_append(op_tree_array(container, "envFrom"));
        op_tree_text(op_tree_object(source, "secretRef"), "name", render->spec->bucket.secret_name);
    }
}

/* The environment is fixed when a container starts, but the kubelet keeps a mounted Secret current. The template's
 * variables override the Secret's, so they are named. Older images know only the environment. */
static void mount_bucket_secret(const struct op_render *render, cJSON *spec, cJSON *container)
{
    cJSON *secret = op_tree_object(op_render_volume(spec, BUCKET_VOLUME), "secret");
    op_tree_text(secret, "secretName", render->spec->bucket.secret_name);
    op_tree_number(secret, "defaultMode", 0440);
    op_render_mount(container, BUCKET_VOLUME, BUCKET_FOLDER, true);
    struct dl_buf names;
    dl_buf_init(&names, DL_SPEC_BYTES_MAX);
    const cJSON *variable;
    cJSON_ArrayForEach(variable, op_tree_array(container, "env"))
    {
        dl_buf_printf(&names, ",%s", dl_json_text(variable, "name", ""));
    }
    op_render_variable(container, DL_ENV_BUCKET_SECRET, BUCKET_FOLDER, NULL);
    op_render_variable(container, DL_ENV_BUCKET_OVERRIDES, names.size > 0 ? names.data + 1 : "", NULL);
    dl_buf_release(&names);
}

void op_render_syncer_storage(const struct op_render *render, cJSON *spec, cJSON *container)
{
    if (render->spec->bucket.url[0] != 0 && render->spec->bucket.secret_name[0] != 0) {
        op_render_bucket_secret(render, container);
        mount_bucket_secret(render, spec, container);
    }
    op_render_variable(container, DL_ENV_EXPORT_LISTEN, OP_EXPORT_LISTEN, NULL);
    op_render_variable(container, DL_ENV_STATE_MARKER, JOB_FOLDER "/" OP_TRAINED_KEY, NULL);
    if (!op_spec_is_built_in(render->spec)) {
        op_render_variable(container, DL_ENV_ARTIFACTS, "1", NULL);
    }
}

void op_render_output(const char *job, cJSON *spec, cJSON *container, bool is_read_only)
{
    char name[OP_CHILD_NAME_MAX];
    op_owned_name(OP_OWNED_OUTPUT, job, "", name);
    op_tree_text(op_tree_object(op_render_volume(spec, "diloco-output"), "persistentVolumeClaim"), "claimName", name);
    op_render_mount(container, "diloco-output", OP_OUTPUT_PATH, is_read_only);
    op_render_variable(container, DL_ENV_EXPORT_FOLDER, "shared", NULL);
}

static cJSON *add_export_rule(cJSON *rules)
{
    cJSON *rule = op_tree_append(rules), *port = op_tree_append(op_tree_array(rule, "ports"));
    op_tree_text(port, "protocol", "TCP");
    op_tree_number(port, "port", OP_EXPORT_PORT);
    return rule;
}

void op_render_ingress_only(cJSON *policy)
{
    op_tree_set(policy, "policyTypes", cJSON_CreateStringArray((const char *const[]){"Ingress"}, 1));
    cJSON_DeleteItemFromObjectCaseSensitive(policy, "egress");
}

/* A policy cannot name the API server, through which `diloco export` connects, so the export port is open to all and
 * checks each request itself. Nor can it name a bucket, so with one it leaves egress to the namespace's own policies.
 * Allowing all egress instead would let whoever may create a job out of a default-deny namespace. */
void op_render_storage_rules(const struct op_render *render, cJSON *policy)
{
    add_export_rule(op_tree_array(policy, "ingress"));
    if (render->spec->bucket.url[0] != 0) {
        op_render_ingress_only(policy);
    }
}

static void select_export_pods(const struct op_render *render, cJSON *parent)
{
    cJSON *labels = op_tree_object(op_tree_object(parent, "podSelector"), "matchLabels");
    op_tree_text(labels, OP_LABEL_JOB, render->spec->name);
    op_tree_text(labels, OP_LABEL_COMPONENT, OP_COMPONENT_EXPORT);
}

void op_render_export_policy(const struct op_render *render, cJSON *policy)
{
    select_export_pods(render, policy);
    op_tree_set(policy, "policyTypes", cJSON_CreateStringArray((const char *const[]){"Ingress", "Egress"}, 2));
    select_export_pods(render, op_tree_append(op_tree_array(add_export_rule(op_tree_array(policy, "egress")), "to")));
    op_render_storage_rules(render, policy);
}
