/* Merges a submission into the job's document, and splits its code into ConfigMaps (see manifests.h). */
#include "cli/submit/manifests.h"

#include <inttypes.h>
#include <openssl/evp.h>
#include <string.h>
#include <strings.h>

#include "cli/submit/yaml_tree.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "operator/render/architecture.h"
#include "operator/render/objects_internal.h"

/* `kubectl apply` copies an object into an annotation of at most 256 KiB, and base64 adds a third. */
#define PART_BYTES ((size_t)180 * 1024)
#define CODE_PATH "/etc/diloco/code"
#define WORK_PATH "/workdir"
#define STORAGE "ephemeral-storage"

cJSON *op_manifests_pools(const cJSON *job)
{
    return cJSON_GetObjectItemCaseSensitive(dl_json_member(dl_json_member(job, "spec"), "learners"), "pools");
}

const cJSON *op_manifests_pod(const cJSON *pool)
{
    return dl_json_member(dl_json_member(pool, "template"), "spec");
}

cJSON *op_manifests_learner(const cJSON *pool)
{
    return op_tree_named(dl_json_member(op_manifests_pod(pool), "containers"), "learner");
}

cJSON *op_manifests_secret_source(const cJSON *container, const char *secret)
{
    cJSON *source;
    cJSON_ArrayForEach(source, dl_json_member(container, "envFrom"))
    {
        if (strcmp(dl_json_text(dl_json_member(source, "secretRef"), "name", ""), secret) == 0 &&
            dl_json_member(source, "prefix") == NULL) {
            return source;
        }
    }
    return NULL;
}

uint32_t op_manifests_part_count(const struct op_submission *submission)
{
    return (uint32_t)((submission->code.size + PART_BYTES - 1) / PART_BYTES);
}

static void part_name(const struct op_submission *submission, uint32_t index, char out[OP_CHILD_NAME_MAX])
{
    snprintf(out, OP_CHILD_NAME_MAX, "%s-code-%016" PRIx64 "-%u", submission->name,
             dl_hash64(submission->code.data, submission->code.size, 0), index);
}

static cJSON *name_object(const struct op_submission *submission, cJSON *root, const char *name)
{
    cJSON *metadata = op_tree_object(root, "metadata");
    op_tree_text(metadata, "name", name);
    if (submission->namespace != NULL) {
        op_tree_text(metadata, "namespace", submission->namespace);
    }
    return metadata;
}

static void set_owner(const struct op_submission *submission, cJSON *metadata, const char *job_uid)
{
    if (job_uid != NULL) {
        cJSON *owner = op_tree_append(op_tree_array(metadata, "ownerReferences"));
        op_tree_text(owner, "apiVersion", DL_SPEC_API_VERSION);
        op_tree_text(owner, "kind", DL_SPEC_KIND);
        op_tree_text(owner, "name", submission->name);
        op_tree_text(owner, "uid", job_uid);
    }
}

static const char *invitation_name(const struct op_submission *submission, char out[OP_CHILD_NAME_MAX])
{
    snprintf(out, OP_CHILD_NAME_MAX, "%s-invitation", submission->name);
    return out;
}

cJSON *op_manifests_invitation(const struct op_submission *submission, const char *job_uid)
{
    char name[OP_CHILD_NAME_MAX];
    cJSON *root = cJSON_Parse(submission->invitation);
    if (root != NULL) {
        set_owner(submission, name_object(submission, root, invitation_name(submission, name)), job_uid);
    }
    return root;
}

cJSON *op_manifests_part(const struct op_submission *submission, uint32_t index, const char *job_uid)
{
    char name[OP_CHILD_NAME_MAX];
    size_t offset = index * PART_BYTES;
    DL_AUTO_FREE char *encoded = malloc(PART_BYTES / 3 * 4 + 1);
    if (encoded == NULL) {
        return NULL;
    }
    EVP_EncodeBlock((unsigned char *)encoded, submission->code.data + offset,
                    (int)DL_MIN(PART_BYTES, submission->code.size - offset));
    cJSON *root = cJSON_CreateObject();
    op_tree_text(root, "apiVersion", "v1");
    op_tree_text(root, "kind", "ConfigMap");
    part_name(submission, index, name);
    cJSON *metadata = name_object(submission, root, name);
    op_tree_text(op_tree_object(metadata, "labels"), OP_LABEL_INSTANCE, submission->name);
    op_tree_text(op_tree_object(metadata, "labels"), OP_LABEL_COMPONENT, "code");
    set_owner(submission, metadata, job_uid);
    if (job_uid == NULL) { /* A proven template needs its code after that has left the manifests. */
        cJSON *annotations = op_tree_object(metadata, "annotations");
        op_tree_text(annotations, "argocd.argoproj.io/sync-options", "Prune=false");
        op_tree_text(annotations, "argocd.argoproj.io/compare-options", "IgnoreExtraneous");
        op_tree_text(annotations, "kustomize.toolkit.fluxcd.io/prune", "disabled");
        op_tree_text(annotations, "helm.sh/resource-policy", "keep");
    }
    op_tree_bool(root, "immutable", true);
    snprintf(name, sizeof name, "part-%03u", index);
    op_tree_text(op_tree_object(root, "binaryData"), name, encoded);
    return root;
}

/* The kubelet expands $(NAME) in a command, and turns $$ into $. */
static bool append_word(cJSON *words, const char *word)
{
    DL_AUTO_FREE char *escaped = malloc(2 * strlen(word) + 1);
    if (escaped == NULL) {
        return false;
    }
    char *to = escaped;
    for (; *word != 0; word++) {
        if (*word == '$') {
            *to++ = '$';
        }
        *to++ = *word;
    }
    *to = 0;
    return cJSON_AddItemToArray(words, cJSON_CreateString(escaped));
}

static bool set_command(const struct op_submission *submission, cJSON *container)
{
    static const char start[] = OP_START_SCRIPT;
    op_tree_set(container, "command",
                cJSON_CreateStringArray((const char *const[]){"python3", start, "--code", CODE_PATH}, 4));
    cJSON_DeleteItemFromObjectCaseSensitive(container, "args");
    cJSON *words = op_tree_array(container, "command");
    bool is_set = submission->requirements == NULL ||
                  (append_word(words, "--requirements") && append_word(words, submission->requirements));
    is_set = is_set && append_word(words, "--");
    for (char *const *word = submission->command; *word != NULL; word++) {
        is_set = is_set && append_word(words, *word);
    }
    op_tree_text(container, "workingDir", WORK_PATH);
    return is_set;
}

static enum dl_rc set_evaluator(char *const *command, cJSON *job, struct dl_err *err)
{
    cJSON *evaluator = op_tree_object(op_tree_object(job, "spec"), "evaluator");
    cJSON_DeleteItemFromObjectCaseSensitive(evaluator, "command");
    for (char *const *word = command; *word != NULL; word++) {
        if (!append_word(op_tree_array(evaluator, "command"), *word)) {
            return dl_err_set(err, DL_ENOMEM, "no memory for the evaluator's command");
        }
    }
    return DL_OK;
}

/* The pod's own volumes are replaced, since the manifest may be the output of an earlier --dry-run. */
static void add_code(const struct op_submission *submission, cJSON *pod, cJSON *container)
{
    cJSON *projected = op_tree_object(op_render_volume(pod, OP_CODE_VOLUME), "projected");
    op_tree_set(projected, "sources", cJSON_CreateArray());
    for (uint32_t i = 0; i < op_manifests_part_count(submission); i++) {
        char name[OP_CHILD_NAME_MAX];
        part_name(submission, i, name);
        op_tree_text(op_tree_object(op_tree_append(op_tree_array(projected, "sources")), "configMap"), "name", name);
    }
    op_render_mount(container, OP_CODE_VOLUME, CODE_PATH, true);
    if (op_render_mount(container, "diloco-work", WORK_PATH, false) != NULL) {
        op_tree_object(op_render_volume(pod, "diloco-work"), "emptyDir");
    }
    if (op_render_package_container(pod) == NULL) {
        op_tree_text(op_tree_append(op_tree_array(pod, "initContainers")), "name", OP_PACKAGE_CONTAINER);
    }
}

/* Requirements and caches go to the node's disk, and under disk pressure the kubelet first evicts pods that use more
 * than they request. Kueue admits no pod that requests a resource for which its queue has no quota. */
static void request_storage(const cJSON *pool, cJSON *container)
{
    const cJSON *labels = dl_json_member(dl_json_member(dl_json_member(pool, "template"), "metadata"), "labels");
    bool is_queued = strcmp(dl_json_text(dl_json_member(pool, "gang"), "scheduler", ""), "kueue") == 0 ||
                     dl_json_member(labels, "kueue.x-k8s.io/queue-name") != NULL;
    if (!is_queued &&
        dl_json_member(dl_json_member(dl_json_member(container, "resources"), "limits"), STORAGE) == NULL) {
        op_tree_text_if_missing(op_tree_object(op_tree_object(container, "resources"), "requests"), STORAGE,
                                OP_STORAGE_REQUEST);
    }
}

/* GKE mounts the plugin for FasTrak from the node, and it needs no verbs library. */
static bool falls_back_to_sockets(const cJSON *pool)
{
    const cJSON *learner = op_manifests_learner(pool), *pods = dl_json_member(pool, "podsPerLearner");
    const char *net = dl_json_text(op_tree_named(dl_json_member(learner, "env"), "NCCL_NET"), "value", "");
    bool has_several = pods != NULL && (cJSON_IsRaw(pods) ? strtod(pods->valuestring, NULL) : pods->valuedouble) > 1;
    return has_several && strcmp(dl_json_text(learner, "image", ""), OP_DEFAULT_IMAGE) == 0 &&
           strcasecmp(net, "Socket") != 0 && strcasecmp(net, "FasTrak") != 0;
}

void op_manifests_warn(const cJSON *job, FILE *file)
{
    const cJSON *pool;
    cJSON_ArrayForEach(pool, op_manifests_pools(job))
    {
        if (falls_back_to_sockets(pool)) {
            fprintf(file,
                    "warning: learners of pool %s span several pods, but the default image has no RDMA libraries, so "
                    "NCCL can use only TCP sockets between them. Name an image for your network "
                    "(docs/network-reference.md), or "
                    "accept that with NCCL_NET=Socket in the template\n",
                    dl_json_text(pool, "name", ""));
        }
    }
}

static bool has_code(const cJSON *pool)
{
    return op_tree_named(dl_json_member(op_manifests_pod(pool), "volumes"), OP_CODE_VOLUME) != NULL;
}

static enum dl_rc complete_pool(const struct op_submission *submission, cJSON *pool, struct dl_err *err)
{
    cJSON *pod = op_tree_object(op_tree_object(pool, "template"), "spec");
    cJSON *container = op_render_container(pod, "learner");
    if (submission->image != NULL) {
        op_tree_text(container, "image", submission->image);
    }
    if (submission->command != NULL) {
        op_tree_text_if_missing(container, "image", OP_DEFAULT_IMAGE);
        if (!set_command(submission, container)) {
            return dl_err_set(err, DL_ENOMEM, "no memory for the command");
        }
    }
    if (submission->image == NULL && strcmp(dl_json_text(container, "image", ""), OP_DEFAULT_IMAGE) == 0 &&
        !op_architecture_is_allowed(pod, "amd64")) {
        return dl_err_set(err, DL_EINVAL,
                          "pool %s selects another CPU architecture, but the default image " OP_DEFAULT_IMAGE
                          " is for amd64: name an image for those nodes in the pool's template, or with --image",
                          dl_json_text(pool, "name", ""));
    }
    if (submission->command != NULL || (has_code(pool) && submission->code.size > 0)) {
        add_code(submission, pod, container);
    }
    if (!submission->omits_storage) {
        request_storage(pool, container);
    }
    if (submission->gpus > 0) {
        cJSON *resources = op_tree_object(container, "resources");
        cJSON_DeleteItemFromObjectCaseSensitive(cJSON_GetObjectItemCaseSensitive(resources, "requests"), OP_SUBMIT_GPU);
        op_tree_number(op_tree_object(resources, "limits"), OP_SUBMIT_GPU, submission->gpus);
    }
    if (submission->secret != NULL && op_manifests_secret_source(container, submission->secret) == NULL) {
        op_tree_text(op_tree_object(op_tree_append(op_tree_array(container, "envFrom")), "secretRef"), "name",
                     submission->secret);
    }
    if (submission->data_claim == NULL) {
        return DL_OK;
    }
    if (op_tree_named(dl_json_member(container, "volumeMounts"), OP_DATA_VOLUME) == NULL &&
        op_render_mount(container, OP_DATA_VOLUME, OP_DATA_PATH, true) == NULL) {
        return dl_err_set(err, DL_EINVAL,
                          "--data: the template of pool %s already mounts " OP_DATA_PATH "; use one of them",
                          dl_json_text(pool, "name", ""));
    }
    cJSON *claim = op_tree_object(op_render_volume(pod, OP_DATA_VOLUME), "persistentVolumeClaim");
    op_tree_text(claim, "claimName", submission->data_claim);
    op_tree_bool(claim, "readOnly", true); /* Without this, the kubelet applies fsGroup to every file. */
    return DL_OK;
}

/* Keeps what a user writes, and drops what a server adds. */
static cJSON *copy_job(const struct op_submission *submission, cJSON *written)
{
    static const char *const kept[] = {"labels", "annotations"};
    cJSON *root = cJSON_CreateObject();
    op_tree_text(root, "apiVersion", DL_SPEC_API_VERSION);
    op_tree_text(root, "kind", DL_SPEC_KIND);
    cJSON *metadata = name_object(submission, root, submission->name);
    for (size_t i = 0; i < DL_COUNT_OF(kept); i++) {
        op_tree_set(metadata, kept[i],
                    cJSON_DetachItemFromObjectCaseSensitive(op_tree_object(written, "metadata"), kept[i]));
    }
    if (submission->record != NULL) {
        op_tree_text(op_tree_object(metadata, "annotations"), OP_ANNOTATION_SUBMISSION, submission->record);
    }
    op_tree_set(root, "spec", cJSON_DetachItemFromObjectCaseSensitive(written, "spec"));
    return root;
}

static enum dl_rc validate(const cJSON *job, bool is_stored, struct dl_err *err)
{
    struct dl_spec *spec = NULL;
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(job);
    enum dl_rc rc = text == NULL ? dl_err_set(err, DL_ENOMEM, "no memory for the job")
                    : is_stored  ? dl_spec_parse_stored(text, strlen(text), "the changed job", &spec, err)
                                 : dl_spec_parse(text, strlen(text), "the submitted job", &spec, NULL, err);
    rc = rc == DL_OK ? op_render_check(spec, err) : rc;
    dl_spec_free(spec);
    return rc;
}

enum dl_rc op_manifests_job(const struct op_submission *submission, cJSON **out, struct dl_err *err)
{
    cJSON *written = NULL, *pool;
    enum dl_rc rc = op_yaml_tree_parse(submission->document, &written, err);
    if (rc != DL_OK) {
        return rc;
    }
    cJSON *job = copy_job(submission, written);
    cJSON_Delete(written);
    if (submission->bucket_url != NULL) {
        op_tree_text(op_tree_object(op_tree_object(job, "spec"), "bucket"), "url", submission->bucket_url);
    }
    if (submission->invitation != NULL) {
        op_tree_text(op_tree_object(job, "spec"), "invitation",
                     invitation_name(submission, (char[OP_CHILD_NAME_MAX]){0}));
    }
    bool changes_all = submission->command != NULL || submission->image != NULL || submission->gpus > 0 ||
                       submission->secret != NULL || submission->data_claim != NULL;
    if (changes_all && cJSON_GetArraySize(op_manifests_pools(job)) == 0) {
        pool = op_tree_append(op_tree_array(op_tree_object(op_tree_object(job, "spec"), "learners"), "pools"));
        op_tree_text(pool, "name", submission->spec->learners.pools[0].name);
        op_tree_number(pool, "replicas", submission->spec->learners.pools[0].replicas);
    }
    cJSON_ArrayForEach(pool, op_manifests_pools(job))
    {
        rc = rc == DL_OK && (changes_all || (has_code(pool) && submission->code.size > 0))
                 ? complete_pool(submission, pool, err)
                 : rc;
    }
    rc = rc == DL_OK && submission->evaluator != NULL ? set_evaluator(submission->evaluator, job, err) : rc;
    rc = rc == DL_OK ? validate(job, submission->is_stored, err) : rc;
    if (rc != DL_OK) {
        cJSON_Delete(job);
        return rc;
    }
    *out = job;
    return DL_OK;
}

enum dl_rc op_manifests_print(const struct op_submission *submission, const cJSON *job, FILE *file, struct dl_err *err)
{
    enum dl_rc rc = op_yaml_tree_print(job, file, err);
    for (uint32_t i = 0; rc == DL_OK && i < op_manifests_part_count(submission); i++) {
        DL_AUTO_JSON cJSON *part = op_manifests_part(submission, i, NULL);
        rc = op_yaml_tree_print(part, file, err);
    }
    return rc;
}
