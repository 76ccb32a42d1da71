/* Renders the readers and the writer of an export (see export_pod.h). */
#include "operator/render/export_pod.h"

#include <inttypes.h>
#include <string.h>

#include "common/env.h"
#include "common/mem.h"
#include "operator/reconcile/admission.h"
#include "operator/render/architecture.h"
#include "operator/render/objects_internal.h"

static void append(cJSON *array, cJSON *item)
{
    if (!cJSON_AddItemToArray(array, item)) {
        cJSON_Delete(item);
    }
}

static void add_option(cJSON *container, const char *name, const char *value)
{
    append(op_tree_array(container, "args"), cJSON_CreateString(name));
    append(op_tree_array(container, "args"), cJSON_CreateString(value));
}

static void add_claim(cJSON *spec, const char *volume, const char *claim)
{
    op_tree_text(op_tree_object(op_render_volume(spec, volume), "persistentVolumeClaim"), "claimName", claim);
}

/* A template may pin a syncer image that predates export servers, and the operator's image reads all older state. But a
 * syncer that accepts spec.bucket is new enough, and its image may have the rclone or certificates for that bucket. */
const char *op_export_image(const struct op_render *render)
{
    return render->spec->bucket.url[0] == 0 ? render->options->syncer_image : NULL;
}

/* Turns the syncers' pod template into a pod that runs diloco-export once, and returns its container. */
static cJSON *convert_template(cJSON *pod, const char *name, const char *image)
{
    static const char *const unwanted[] = {"args",           "ports",        "livenessProbe",
                                           "readinessProbe", "startupProbe", "lifecycle"};
    cJSON *metadata = op_tree_object(pod, "metadata"), *spec = op_tree_object(pod, "spec");
    op_tree_text(pod, "apiVersion", "v1");
    op_tree_text(pod, "kind", "Pod");
    op_tree_text(metadata, "name", name);
    cJSON_DeleteItemFromObjectCaseSensitive(op_tree_object(metadata, "labels"), OP_LABEL_ROLE);
    op_tree_text(op_tree_object(metadata, "labels"), OP_LABEL_COMPONENT, OP_COMPONENT_EXPORT);
    op_tree_text(spec, "restartPolicy", "Never");
    cJSON_DeleteItemFromObjectCaseSensitive(spec, "initContainers");
    cJSON *containers = cJSON_CreateArray();
    append(containers, cJSON_Duplicate(op_tree_named(op_tree_array(spec, "containers"), "syncer"), true));
    op_tree_set(spec, "containers", containers);
    cJSON *container = op_tree_named(op_tree_array(spec, "containers"), "syncer");
    for (size_t i = 0; i < DL_COUNT_OF(unwanted); i++) {
        cJSON_DeleteItemFromObjectCaseSensitive(container, unwanted[i]);
    }
    if (image != NULL && strcmp(image, dl_json_text(container, "image", "")) != 0) {
        op_tree_text(container, "image", image);
        op_tree_text(container, "imagePullPolicy", "IfNotPresent"); /* The template's policy was for its own image. */
    }
    op_tree_text(container, "name", OP_COMPONENT_EXPORT);
    op_tree_set(container, "command", cJSON_CreateStringArray((const char *const[]){"/usr/bin/diloco-export"}, 1));
    add_option(container, "--token-file", TOKEN_FILE);
    return container;
}

static void remove_mounts(cJSON *container, const char *volume)
{
    cJSON *mounts = op_tree_array(container, "volumeMounts");
    for (cJSON *mount; (mount = op_tree_named(mounts, volume)) != NULL;) {
        cJSON_Delete(cJSON_DetachItemViaPointer(mounts, mount));
    }
}

/* A reader streams files and must fit beside the writer or a syncer. Quotas may require the limits. */
static void shrink_reader(cJSON *container)
{
    op_tree_set(container, "resources",
                cJSON_Parse("{\"requests\":{\"cpu\":\"50m\",\"memory\":\"64Mi\"},"
                            "\"limits\":{\"cpu\":\"500m\",\"memory\":\"512Mi\"}}"));
}

static void make_reader(cJSON *spec, cJSON *container, const char *job, uint32_t shard, uint32_t shards, uint32_t claim)
{
    char text[OP_CHILD_NAME_MAX];
    op_state_claim_name(job, shard, claim, text);
    add_claim(spec, "state", text);
    snprintf(text, sizeof text, "%u/%u", shard, shards);
    add_option(container, "--shard", text);
    add_option(container, "--state-dir", STATE_FOLDER);
    add_option(container, "--serve", OP_EXPORT_LISTEN);
}

/* Only a user's download may name a checkpoint that is in the bucket. */
static void remove_bucket_credentials(cJSON *spec, cJSON *container)
{
    cJSON_DeleteItemFromObjectCaseSensitive(container, "envFrom");
    remove_mounts(container, BUCKET_VOLUME);
    cJSON *volumes = op_tree_array(spec, "volumes");
    cJSON_Delete(cJSON_DetachItemViaPointer(volumes, op_tree_named(volumes, BUCKET_VOLUME)));
}

/* The evaluator was the first to use the output volume, which may tie the volume to a learner's node or zone. */
static void follow_evaluator(const struct dl_spec *job, cJSON *spec)
{
    cJSON *learner = cJSON_Parse(job->learners.pools[0].template_json);
    const cJSON *tolerations = op_tree_array(op_tree_object(learner, "spec"), "tolerations"), *toleration;
    cJSON_ArrayForEach(toleration, tolerations)
    {
        append(op_tree_array(spec, "tolerations"), cJSON_Duplicate(toleration, true));
    }
    cJSON_Delete(learner);
    cJSON_DeleteItemFromObjectCaseSensitive(spec, "nodeSelector");
    cJSON_DeleteItemFromObjectCaseSensitive(spec, "affinity");
}

static void make_writer(const struct op_render *render, const struct op_pod *const *readers, cJSON *spec,
                        cJSON *container)
{
    char text[OP_CHILD_NAME_MAX];
    remove_mounts(container, "state");
    op_render_output(render->spec->name, spec, container, false);
    add_option(container, "--out", OP_OUTPUT_PATH);
    if (render->has_succeeded) {
        op_render_variable(container, DL_ENV_EXPORT_FINISHED, "1", NULL);
    }
    for (uint32_t s = 0; s < render->spec->syncer.shards; s++) {
        const char *address = readers[s]->address;
        snprintf(text, sizeof text, strchr(address, ':') != NULL ? "[%s]:%d" : "%s:%d", address, OP_EXPORT_PORT);
        add_option(container, "--from", text);
    }
    if (render->spec->bucket.url[0] != 0) {
        add_option(container, "--upload", JOB_FILE);
    }
    if (op_spec_is_built_in(render->spec)) {
        follow_evaluator(render->spec, spec);
    }
}

static enum dl_rc print(const cJSON *pod, char **out, struct dl_err *err)
{
    *out = cJSON_PrintUnformatted(pod);
    return *out != NULL ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for an export pod");
}

enum dl_rc op_render_export_pod(const struct op_render *render, uint32_t index, uint64_t generation,
                                const struct op_pod *const *readers, char **out, struct dl_err *err)
{
    char name[OP_CHILD_NAME_MAX], number[24];
    uint32_t shards = render->spec->syncer.shards;
    cJSON *pod = cJSON_CreateObject();
    enum dl_rc rc = op_render_syncer_template(render, pod, err);
    if (rc == DL_OK) {
        op_export_pod_name(render->spec->name, index, shards, name);
        snprintf(number, sizeof number, "%" PRIu64, generation);
        cJSON *container = convert_template(pod, name, op_export_image(render));
        cJSON *metadata = op_tree_object(pod, "metadata");
        op_render_owner(render, metadata);
        op_tree_text(op_tree_object(metadata, "labels"), OP_LABEL_INCARNATION, number);
        if (index < shards) {
            make_reader(op_tree_object(pod, "spec"), container, render->spec->name, index, shards, render->claim);
            remove_bucket_credentials(op_tree_object(pod, "spec"), container);
            if ((render->range_violations & OP_RANGE_ANY) == 0) {
                shrink_reader(container);
            }
        } else {
            make_writer(render, readers, op_tree_object(pod, "spec"), container);
        }
        rc = op_architecture_constrain(render->options, op_tree_object(pod, "spec"), "spec.syncer.template", err);
        rc = rc == DL_OK ? print(pod, out, err) : rc;
    }
    cJSON_Delete(pod);
    return rc;
}

enum dl_rc op_render_download_pod(const struct op_download_pod *pod, const char *set, char **out, struct dl_err *err)
{
    cJSON *tree = cJSON_Parse(set), *root = op_tree_object(op_tree_object(tree, "spec"), "template");
    const cJSON *annotations = op_tree_object(op_tree_object(tree, "metadata"), "annotations");
    cJSON *container = convert_template(root, pod->name, dl_json_text(annotations, OP_ANNOTATION_EXPORT_IMAGE, NULL));
    cJSON *metadata = op_tree_object(root, "metadata");
    op_tree_set(metadata, "ownerReferences",
                cJSON_DetachItemFromObjectCaseSensitive(op_tree_object(tree, "metadata"), "ownerReferences"));
    op_tree_text(op_tree_object(metadata, "labels"), OP_LABEL_MANAGED_BY, "kubectl-diloco");
    make_reader(op_tree_object(root, "spec"), container, pod->job, pod->shard, pod->shards,
                op_term_of_set(tree, pod->shard).fallback);
    if (!pod->keeps_resources) {
        shrink_reader(container);
    }
    if (pod->node[0] != 0) {
        op_tree_text(op_tree_object(root, "spec"), "nodeName", pod->node);
    }
    enum dl_rc rc = print(root, out, err);
    cJSON_Delete(tree);
    return rc;
}

/* Nothing else of the job is left to copy from. The image names its own unprivileged user. */
static const char output_reader[] =
    "{\"apiVersion\":\"v1\",\"kind\":\"Pod\","
    "\"metadata\":{\"labels\":{\"" OP_LABEL_MANAGED_BY "\":\"kubectl-diloco\",\"sidecar.istio.io/inject\":\"false\"},"
    "\"annotations\":{\"linkerd.io/inject\":\"disabled\"}},"
    "\"spec\":{\"restartPolicy\":\"Never\",\"automountServiceAccountToken\":false,"
    /* The last two match no taint. They keep Kubernetes from adding tolerations that would admit a dead node. */
    "\"tolerations\":[{\"operator\":\"Exists\",\"effect\":\"NoSchedule\"},"
    "{\"key\":\"node.kubernetes.io/not-ready\",\"value\":\"none\",\"effect\":\"NoExecute\"},"
    "{\"key\":\"node.kubernetes.io/unreachable\",\"value\":\"none\",\"effect\":\"NoExecute\"}],"
    "\"securityContext\":{\"runAsNonRoot\":true,\"seccompProfile\":{\"type\":\"RuntimeDefault\"}},"
    "\"containers\":[{\"name\":\"" OP_COMPONENT_EXPORT "\",\"command\":[\"/usr/bin/diloco-export\"],"
    "\"imagePullPolicy\":\"IfNotPresent\",\"terminationMessagePolicy\":\"FallbackToLogsOnError\","
    "\"securityContext\":{\"allowPrivilegeEscalation\":false,\"readOnlyRootFilesystem\":true,"
    "\"capabilities\":{\"drop\":[\"ALL\"]}}}]}}";

enum dl_rc op_render_output_reader(const struct op_download_pod *pod, const char *image, char **out, struct dl_err *err)
{
    cJSON *root = cJSON_Parse(output_reader), *spec = op_tree_object(root, "spec");
    cJSON *container = op_tree_named(op_tree_array(spec, "containers"), OP_COMPONENT_EXPORT);
    op_tree_text(op_tree_object(root, "metadata"), "name", pod->name);
    op_tree_text(container, "image", image);
    op_render_pull_secrets(spec, pod->pull_secrets);
    op_architecture_select(spec, pod->architecture);
    op_render_output(pod->job, spec, container, true);
    op_tree_text(op_tree_object(op_render_volume(spec, "diloco-token"), "secret"), "secretName", pod->name);
    op_render_mount(container, "diloco-token", TOKEN_FOLDER, true);
    add_option(container, "--exports", OP_OUTPUT_PATH);
    add_option(container, "--token-file", TOKEN_FILE);
    add_option(container, "--serve", OP_EXPORT_LISTEN);
    if (!pod->keeps_resources) {
        shrink_reader(container);
    }
    enum dl_rc rc = print(root, out, err);
    cJSON_Delete(root);
    return rc;
}
