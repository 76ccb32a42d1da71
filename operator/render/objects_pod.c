/* Renders pods: takes the pool's template as it is and adds what it lacks (image, arguments, variables, volumes,
 * probes, security). */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/auth/invitation.h"
#include "common/bucket/url.h"
#include "common/env.h"
#include "common/mem.h"
#include "common/spec/model_config.h"
#include "common/text/json.h"
#include "operator/reconcile/admission.h"
#include "operator/reconcile/guest.h"
#include "operator/render/architecture.h"
#include "operator/render/objects_internal.h"
#include "operator/render/resources.h"

#define GRACE_SECONDS 15 /* The shortest notice that GKE gives. */
#define GONE_SECONDS 30  /* How long a pod stays bound to a node that is not ready or unreachable. */
#define TORCHRUN_SHUTDOWN_SECONDS 30
#define TERMINATION_LOG "/dev/termination-log"
#define DNS_NAME_MAX 253
#define ENDPOINTS_MAX (DL_SPEC_SHARDS_MAX * 200)
#define VALUE_OF(variable) ("$(" variable ")") /* As the kubelet replaces it in arguments. */

/* Parses the template; a job without one gets an empty object. */
static enum dl_rc parse_template(const char *text, const char *where, cJSON **out, struct dl_err *err)
{
    cJSON *tree = text != NULL ? cJSON_Parse(text) : cJSON_CreateObject();
    if (!cJSON_IsObject(tree)) {
        cJSON_Delete(tree);
        return dl_err_set(err, DL_EINVAL, "%s: not a PodTemplateSpec (an object with metadata and spec)", where);
    }
    static const char *const objects[] = {"metadata", "spec"};
    for (size_t i = 0; i < DL_COUNT_OF(objects); i++) {
        const cJSON *item = dl_json_member(tree, objects[i]);
        if (item != NULL && !cJSON_IsObject(item)) {
            enum dl_rc rc = dl_err_set(err, DL_EINVAL, "%s.%s: must be an object", where, objects[i]);
            cJSON_Delete(tree);
            return rc;
        }
    }
    const cJSON *containers = dl_json_member(dl_json_member(tree, "spec"), "containers");
    if (containers != NULL && !cJSON_IsArray(containers)) {
        cJSON_Delete(tree);
        return dl_err_set(err, DL_EINVAL, "%s.spec.containers: must be a list", where);
    }
    *out = tree;
    return DL_OK;
}

/* Only the container named `own` gets an image from us. Any other without one is a mistake, maybe ours
 * under a wrong name. */
static enum dl_rc check_images(const cJSON *tree, const char *own, const char *where, struct dl_err *err)
{
    const cJSON *item;
    cJSON_ArrayForEach(item, dl_json_member(dl_json_member(tree, "spec"), "containers"))
    {
        const cJSON *name = dl_json_member(item, "name");
        bool is_named = cJSON_IsString(name);
        if (dl_json_member(item, "image") == NULL && (!is_named || strcmp(name->valuestring, own) != 0)) {
            return dl_err_set(err, DL_EINVAL,
                              "%s: container '%.63s' has no image; the job's own container is called '%s', any other "
                              "needs one",
                              where, is_named ? name->valuestring : "", own);
        }
    }
    return DL_OK;
}

bool op_template_has_command(const cJSON *template)
{
    const cJSON *container = op_tree_named(dl_json_member(dl_json_member(template, "spec"), "containers"), "learner");
    return dl_json_member(container, "command") != NULL || dl_json_member(container, "args") != NULL;
}

bool op_template_is_custom(const char *template_json)
{
    DL_AUTO_JSON cJSON *tree = template_json != NULL ? cJSON_Parse(template_json) : NULL;
    return op_template_has_command(tree);
}

bool op_spec_is_built_in(const struct dl_spec *spec)
{
    for (uint32_t i = 0; i < spec->learners.pool_count; i++) {
        if (op_template_is_custom(spec->learners.pools[i].template_json)) {
            return false;
        }
    }
    return spec->invitation[0] == 0;
}

bool op_spec_has_gangs(const struct dl_spec *spec)
{
    bool has = false;
    for (uint32_t i = 0; i < spec->learners.pool_count; i++) {
        has = has || spec->learners.pools[i].pods_per_learner > 1;
    }
    return has;
}

/* --- containers --- */

cJSON *op_render_container(cJSON *spec, const char *name)
{
    cJSON *containers = op_tree_array(spec, "containers");
    cJSON *own = op_tree_named(containers, name);
    if (own == NULL) {
        own = cJSON_CreateObject();
        op_tree_text(own, "name", name);
        if (own != NULL && !cJSON_InsertItemInArray(containers, 0, own)) {
            cJSON_Delete(own);
            own = NULL;
        }
    }
    return own;
}

void op_render_variable(cJSON *container, const char *name, const char *value, const char *field)
{
    cJSON *variables = op_tree_array(container, "env");
    if (op_tree_named(variables, name) != NULL) {
        return; /* What the template sets stays. */
    }
    cJSON *variable = op_tree_append(variables);
    op_tree_text(variable, "name", name);
    if (field != NULL) {
        op_tree_text(op_tree_object(op_tree_object(variable, "valueFrom"), "fieldRef"), "fieldPath", field);
    } else {
        op_tree_text(variable, "value", value);
    }
}

cJSON *op_render_mount(cJSON *container, const char *volume, const char *path, bool read_only)
{
    cJSON *mounts = op_tree_array(container, "volumeMounts"), *item;
    cJSON_ArrayForEach(item, mounts)
    {
        const cJSON *own = dl_json_member(item, "mountPath");
        if (cJSON_IsString(own) && strcmp(own->valuestring, path) == 0) {
            return NULL;
        }
    }
    cJSON *mount = op_tree_append(mounts);
    op_tree_text(mount, "name", volume);
    op_tree_text(mount, "mountPath", path);
    if (read_only) {
        op_tree_bool(mount, "readOnly", true);
    }
    return mount;
}

static void complete_container(const struct op_render *render, cJSON *container, const char *image, bool is_own_image)
{
    op_render_image(render, container, image);
    /* The last lines of a failed container's log are then in the pod's status, and from there in
     * events and conditions. */
    op_tree_text_if_missing(container, "terminationMessagePolicy", "FallbackToLogsOnError");
    op_render_secure_container(container, is_own_image);
    cJSON *requests = op_tree_object(op_tree_object(container, "resources"), "requests");
    bool has_limits = dl_json_member(dl_json_member(container, "resources"), "limits") != NULL;
    if (!has_limits && (render->range_violations & OP_RANGE_CPU_TOO_SMALL) == 0) {
        op_tree_text_if_missing(requests, "cpu", "100m");
    }
    if (!has_limits && (render->range_violations & OP_RANGE_MEMORY_TOO_SMALL) == 0) {
        op_tree_text_if_missing(requests, "memory", "64Mi");
    }
    op_render_mount(container, "diloco-job", JOB_FOLDER, true);
    op_render_mount(container, "diloco-token", TOKEN_FOLDER, true);
    op_render_mount(container, "diloco-tmp", "/tmp", false);
}

static void set_arguments(cJSON *container, const char *const *arguments, int count)
{
    op_tree_set(container, "args", cJSON_CreateStringArray(arguments, count));
}

/* --- pods --- */

cJSON *op_render_volume(cJSON *spec, const char *name)
{
    cJSON *volumes = op_tree_array(spec, "volumes"), *volume = op_tree_named(volumes, name);
    if (volume == NULL) {
        volume = op_tree_append(volumes);
        op_tree_text(volume, "name", name);
    }
    return volume;
}

/* `secret` has the pod's token. In a job with an invitation, all pods use the token of that instead. */
static void add_volumes(const struct op_render *render, cJSON *spec, const char *secret)
{
    char name[OP_CHILD_NAME_MAX];
    op_owned_name(OP_OWNED_SPEC, render->spec->name, render->job_uid, name);
    op_tree_text(op_tree_object(op_render_volume(spec, "diloco-job"), "configMap"), "name", name);
    cJSON *token = op_tree_object(op_render_volume(spec, "diloco-token"), "secret");
    op_tree_text(token, "secretName", render->spec->invitation[0] != 0 ? render->spec->invitation : secret);
    op_tree_number(token, "defaultMode", 0440);
    op_tree_object(op_render_volume(spec, "diloco-tmp"), "emptyDir");
}

/* The cluster autoscaler keeps a node whose pods have emptyDir volumes. This annotation says that nothing
 * of worth is in them. */
static void allow_scale_down(cJSON *metadata)
{
    op_tree_text_if_missing(op_tree_object(metadata, "annotations"),
                            "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes", "diloco-tmp");
}

/* Moving a syncer pauses all merging until its volume is attached elsewhere, which no saved node is worth. Unlike a
 * disruption budget, these annotations do not hold up `kubectl drain`. */
static void forbid_consolidation(cJSON *metadata)
{
    cJSON *annotations = op_tree_object(metadata, "annotations");
    op_tree_text_if_missing(annotations, "cluster-autoscaler.kubernetes.io/safe-to-evict", "false");
    op_tree_text_if_missing(annotations, "karpenter.sh/do-not-disrupt", "true");
}

/* A mesh injects an init container that needs NET_ADMIN, which the admission policy rejects, and a proxy that would
 * encrypt all traffic a second time. A template can opt back in. */
static void opt_out_of_meshes(cJSON *metadata)
{
    cJSON *annotations = op_tree_object(metadata, "annotations");
    if (dl_json_member(annotations, "sidecar.istio.io/inject") ==
        NULL) { /* Our label would override this older form. */
        op_tree_text_if_missing(op_tree_object(metadata, "labels"), "sidecar.istio.io/inject", "false");
    }
    op_tree_text_if_missing(annotations, "linkerd.io/inject", "disabled");
}

void op_render_pull_secrets(cJSON *spec, const char *names)
{
    for (const char *at = names != NULL ? names : ""; *at != 0; at += strspn(at, ",")) {
        char name[DNS_NAME_MAX + 1];
        size_t length = strcspn(at, ",");
        snprintf(name, sizeof name, "%.*s", (int)length, at);
        if (length > 0 && op_tree_named(dl_json_member(spec, "imagePullSecrets"), name) == NULL) {
            op_tree_text(op_tree_append(op_tree_array(spec, "imagePullSecrets")), "name", name);
        }
        at += length;
    }
}

static void complete_pod(const struct op_render *render, cJSON *spec, const char *secret, bool is_own_image)
{
    op_render_secure_pod(render, spec, is_own_image);
    add_volumes(render, spec, secret);
    op_render_pull_secrets(spec, render->options->pull_secrets);
    op_tree_number_if_missing(spec, "terminationGracePeriodSeconds", GRACE_SECONDS);
    op_render_toleration(spec, "node.kubernetes.io/not-ready", "NoExecute", GONE_SECONDS);
    op_render_toleration(spec, "node.kubernetes.io/unreachable", "NoExecute", GONE_SECONDS);
    cJSON *init;
    cJSON_ArrayForEach(init, dl_json_member(spec, "initContainers"))
    {
        if (cJSON_IsObject(init)) { /* Lets the job's status quote the error of an init container. */
            op_tree_text_if_missing(init, "terminationMessagePolicy", "FallbackToLogsOnError");
        }
    }
}

/* --- syncers --- */

/* Sets `variable` to the addresses of the first `count` syncers. A resolver first appends the pod's own namespace
 * domain, and glibc gives up if the result is too long. The name then leaves out what that domain supplies. */
static void add_endpoints(const struct op_render *render, cJSON *container, const char *variable, uint32_t count)
{
    DL_AUTO_FREE char *endpoints = calloc(1, ENDPOINTS_MAX);
    char service[OP_CHILD_NAME_MAX];
    op_owned_name(OP_OWNED_SERVICE, render->spec->name, render->job_uid, service);
    const char *namespace = render->spec->namespace_name;
    size_t used = 0;
    for (uint32_t i = 0; endpoints != NULL && i < count; i++) {
        char host[3 * OP_CHILD_NAME_MAX];
        int relative = snprintf(host, sizeof host, "%s-%u.%s", service, i, service);
        if (snprintf(NULL, 0, "%s.%s.svc.%s.svc.cluster.local", host, namespace, namespace) <= DNS_NAME_MAX) {
            snprintf(host + relative, sizeof host - (size_t)relative, ".%s.svc", namespace);
        }
        used += (size_t)snprintf(endpoints + used, ENDPOINTS_MAX - used, "%swss://%s:%d", i > 0 ? "," : "", host,
                                 OP_SYNCER_PORT);
    }
    op_render_variable(container, variable, endpoints, NULL);
}

static void add_probe(cJSON *container, const char *probe, const char *path, double period, double failures)
{
    if (dl_json_member(container, probe) != NULL) {
        return;
    }
    cJSON *object = op_tree_object(container, probe), *get = op_tree_object(object, "httpGet");
    op_tree_text(get, "path", path);
    op_tree_number(get, "port", OP_HEALTH_PORT);
    op_tree_number(object, "periodSeconds", period);
    op_tree_number(object, "timeoutSeconds", 5);
    op_tree_number(object, "failureThreshold", failures);
}

/* Requests the memory that the built-in model needs, unless the template sets an amount. The size of a custom model is
 * unknown until a learner joins. */
static void request_syncer_memory(const struct dl_spec *spec, cJSON *container)
{
    if (op_container_request(container, "memory") > 0) {
        return;
    }
    char amount[32];
    uint64_t parameters = op_spec_is_built_in(spec) ? dl_model_parameters(&spec->training.model) : 0;
    snprintf(amount, sizeof amount, "%" PRIu64 "Mi", op_syncer_default_request_bytes(spec, parameters) >> 20);
    op_tree_text(op_tree_object(op_tree_object(container, "resources"), "requests"), "memory", amount);
}

static void run_syncer(const struct op_render *render, cJSON *spec, cJSON *container)
{
    static const char *const arguments[] = {
        "--job",       JOB_FILE,          "--shard",       VALUE_OF(DL_ENV_SHARD), "--listen",
        "*:7000",      "--health-listen", "*:7001",        "--token-file",         TOKEN_FILE,
        "--state-dir", STATE_FOLDER,      "--result-file", TERMINATION_LOG,        "--tls",
    };
    _Static_assert(OP_SYNCER_PORT == 7000 && OP_HEALTH_PORT == 7001, "the arguments name the ports");
    op_render_variable(container, DL_ENV_SHARD, NULL, "metadata.labels['apps.kubernetes.io/pod-index']");
    set_arguments(container, arguments, (int)DL_COUNT_OF(arguments));
    op_render_mount(container, "state", STATE_FOLDER, false);
    op_render_syncer_storage(render, spec, container);
    op_render_variable(container, DL_ENV_RESULT_TOTALS, "1", NULL);
    op_render_variable(container, DL_ENV_SITE, NULL, "metadata.labels['" OP_LABEL_ZONE "']");
    if (render->spec->syncer.expose.type != DL_EXPOSE_NONE) {
        op_render_variable(container, DL_ENV_GATEWAY_LISTEN, OP_GATEWAY_LISTEN, NULL);
        add_endpoints(render, container, DL_ENV_GATEWAY_SHARDS, render->spec->syncer.shards);
        if (!op_spec_is_built_in(render->spec)) {
            op_render_variable(container, DL_ENV_CUSTOM_TRAINER, "1", NULL);
        }
    }
}

static void run_relay(const struct op_render *render, cJSON *spec, cJSON *container)
{
    op_tree_set(container, "command", cJSON_CreateStringArray((const char *const[]){"/usr/bin/diloco-relay"}, 1));
    set_arguments(container, (const char *const[]){TOKEN_FOLDER, ":7001"}, 2);
    op_render_variable(container, DL_ENV_RELAY_LISTEN, "*:7000", NULL);
    if (render->spec->syncer.shards > 1) {
        op_render_variable(container, DL_ENV_SHARD, NULL, "metadata.labels['apps.kubernetes.io/pod-index']");
        add_endpoints(render, container, DL_ENV_RELAY_PARTS, render->spec->syncer.shards);
    }
    /* The ConfigMap is written from what the relay reports. */
    op_tree_bool(op_tree_object(op_render_volume(spec, "diloco-job"), "configMap"), "optional", true);
}

static void add_syncer_container(const struct op_render *render, cJSON *spec)
{
    cJSON *container = op_render_container(spec, "syncer");
    int template_variables = cJSON_GetArraySize(dl_json_member(container, "env"));
    if ((render->range_violations & OP_RANGE_MEMORY_TOO_SMALL) == 0) {
        request_syncer_memory(render->spec, container);
    }
    complete_container(render, container, render->options->syncer_image, true);
    if (render->spec->invitation[0] != 0) {
        run_relay(render, spec, container);
    } else {
        run_syncer(render, spec, container);
    }
    cJSON *ports = op_tree_array(container, "ports");
    static const struct {
        const char *name;
        double number;
    } own_ports[] = {{"diloco", OP_SYNCER_PORT}, {"health", OP_HEALTH_PORT}};
    for (size_t i = 0; i < DL_COUNT_OF(own_ports); i++) {
        cJSON *port = op_tree_append(ports);
        op_tree_text(port, "name", own_ports[i].name);
        op_tree_number(port, "containerPort", own_ports[i].number);
        op_tree_text(port, "protocol", "TCP");
    }
    op_render_order_variables(container, template_variables);
    add_probe(container, "readinessProbe", "/readyz", 5, 3);
    add_probe(container, "livenessProbe", "/healthz", 10, 12);
}

enum dl_rc op_render_syncer_template(const struct op_render *render, cJSON *into, struct dl_err *err)
{
    cJSON *tree = NULL;
    const char *where = "spec.syncer.template";
    enum dl_rc rc = parse_template(render->spec->syncer.template_json, where, &tree, err);
    if (rc == DL_OK && (rc = check_images(tree, "syncer", where, err)) != DL_OK) {
        cJSON_Delete(tree);
    }
    if (rc != DL_OK) {
        return rc;
    }
    cJSON *metadata = op_tree_object(tree, "metadata"), *labels = op_tree_object(metadata, "labels");
    char digest[24];
    snprintf(digest, sizeof digest, "%016" PRIx64, op_spec_digest(render->spec));
    op_render_labels(render, labels, "syncer");
    op_tree_text(labels, OP_LABEL_ROLE, "syncer");
    op_tree_text(op_tree_object(metadata, "annotations"), OP_ANNOTATION_SPEC,
                 digest); /* A change of the spec changes the template, so the set restarts its pods. */
    allow_scale_down(metadata);
    if (render->spec->invitation[0] == 0) { /* A relay has no state. */
        forbid_consolidation(metadata);
    }
    opt_out_of_meshes(metadata);
    cJSON *spec = op_tree_object(tree, "spec");
    char secret[OP_CHILD_NAME_MAX];
    op_owned_name(OP_OWNED_TOKEN, render->spec->name, render->job_uid, secret);
    complete_pod(render, spec, secret, true);
    op_render_syncer_placement(render, spec);
    add_syncer_container(render, spec);
    op_render_volume_group(render, spec);
    rc = op_architecture_constrain(render->options, spec, where, err);
    static const char *const owned[] = {"metadata", "spec"};
    for (size_t i = 0; i < DL_COUNT_OF(owned); i++) {
        op_tree_set(into, owned[i], cJSON_DetachItemFromObjectCaseSensitive(tree, owned[i]));
    }
    cJSON_Delete(tree);
    return rc;
}

/* --- learners and the evaluator --- */

/* Who the learner is for people. Kubernetes copies the zone of a node to its pods' labels from 1.35 on; where it does
 * not, the variable is empty. */
static void describe_learner(cJSON *container, const struct dl_pool_spec *pool, uint32_t id)
{
    char number[16];
    snprintf(number, sizeof number, "%u", id);
    op_render_variable(container, DL_ENV_LEARNER, number, NULL);
    op_render_variable(container, DL_ENV_POOL, pool->name, NULL);
    op_render_variable(container, DL_ENV_SITE, pool->site,
                       pool->site[0] != 0 ? NULL : "metadata.labels['" OP_LABEL_ZONE "']");
}

static void add_worker_variables(const struct op_render *render, cJSON *container)
{
    const struct op_guest *guest = render->guest;
    char revision[16];
    snprintf(revision, sizeof revision, "%u", render->spec->training.data.revision);
    /* Variables from pod fields come first, so that others can refer to them. */
    op_render_variable(container, DL_ENV_UID, NULL, "metadata.uid");
    op_render_variable(container, DL_ENV_INCARNATION, NULL, "metadata.labels['" OP_LABEL_INCARNATION "']");
    op_render_variable(container, DL_ENV_JOB, guest != NULL ? guest->job : render->spec->name, NULL);
    op_render_variable(container, DL_ENV_NAMESPACE, render->spec->namespace_name, NULL);
    if (guest != NULL) {
        op_render_variable(container, DL_ENV_ENDPOINTS, guest->endpoints, NULL);
        op_render_variable(container, DL_ENV_RESULT_FILE, TERMINATION_LOG, NULL);
    } else {
        add_endpoints(render, container, DL_ENV_ENDPOINTS, render->spec->syncer.shards);
        op_render_variable(container, DL_ENV_DATA_REVISION, revision, NULL);
    }
    if (guest != NULL && guest->learners > 1) { /* The relay has the place of syncer 0. */
        add_endpoints(render, container, DL_ENV_RELAY, 1);
    }
    if (guest != NULL && guest->has_ca) {
        op_render_variable(container, DL_ENV_CA_FILE, TOKEN_FOLDER "/" DL_INVITATION_KEY_CA, NULL);
    }
    op_render_variable(container, DL_ENV_TOKEN_FILE, TOKEN_FILE, NULL);
    op_render_variable(container, DL_ENV_JOB_FILE, JOB_FILE, NULL);
}

#define WORKER_ARGUMENTS                                                                                               \
    "--job", JOB_FILE, "--endpoints", VALUE_OF(DL_ENV_ENDPOINTS), "--token-file", TOKEN_FILE, "--uid",                 \
        VALUE_OF(DL_ENV_UID)

static int grace_seconds(const cJSON *spec)
{
    const cJSON *period = dl_json_member(spec, "terminationGracePeriodSeconds");
    return cJSON_IsNumber(period) ? period->valueint : GRACE_SECONDS;
}

static void add_worker_arguments(cJSON *container, enum op_kind kind, const cJSON *spec)
{
    char grace[16];
    snprintf(grace, sizeof grace, "%d", DL_MIN(DL_MAX(grace_seconds(spec) * 2 / 3, 1), 3600));
    const char *const learn[] = {"learn", WORKER_ARGUMENTS, "--learner", VALUE_OF(DL_ENV_LEARNER), "--grace-seconds",
                                 grace};
    const char *const evaluate[] = {"evaluate", WORKER_ARGUMENTS, "--export", OP_OUTPUT_PATH, "--grace-seconds", grace};
    if (kind == OP_LEARNER) {
        set_arguments(container, learn, (int)DL_COUNT_OF(learn));
    } else {
        set_arguments(container, evaluate, (int)DL_COUNT_OF(evaluate));
    }
}

void op_render_drop_hooks(cJSON *container)
{
    static const char *const hooks[] = {"livenessProbe", "readinessProbe", "startupProbe", "lifecycle"};
    for (size_t i = 0; i < DL_COUNT_OF(hooks); i++) {
        cJSON_DeleteItemFromObjectCaseSensitive(container, hooks[i]);
    }
}

/* An elastic learner that has shrunk to one pod stays a gang: its command may use the rendezvous variables. */
static bool is_gang(const struct op_pod_id *pod, const struct dl_pool_spec *pool)
{
    return pod->pods > 1 || (pod->kind == OP_LEARNER && pool->min_pods != 0 && pool->pods_per_learner > 1);
}

static void complete_worker(const struct op_render *render, cJSON *root, const struct op_pod_id *pod, uint32_t pool)
{
    cJSON *spec = op_tree_object(root, "spec");
    enum op_kind kind = pod->kind;
    const struct dl_pool_spec *from = &render->spec->learners.pools[pool];
    bool is_own_image =
        kind == OP_EVALUATOR ? render->spec->evaluator.command.count == 0 : !op_template_is_custom(from->template_json);
    char name[OP_CHILD_NAME_MAX];
    op_pod_name(render->spec->name, pod, name);
    complete_pod(render, spec, name, is_own_image);
    op_tree_text(spec, "restartPolicy", "OnFailure"); /* A crashed container is first restarted in its place. */
    if (kind == OP_EVALUATOR && is_own_image) {
        op_render_built_in_evaluator(render, spec);
        op_render_spot_tolerations(spec, false);
        op_render_zone(render, spec);
    } else if (kind == OP_EVALUATOR) {
        op_render_script_evaluator(render, root);
    } else {
        op_render_learner_placement(render, pod, from, root);
    }
    cJSON *container = op_render_container(spec, op_kind_name(is_own_image ? kind : OP_LEARNER));
    int template_variables = cJSON_GetArraySize(dl_json_member(container, "env"));
    if (!is_own_image) {
        op_render_trainer_resources(render, spec, container);
    }
    complete_container(render, container, render->options->worker_image, is_own_image);
    if (strcmp(dl_json_text(container, "image", ""), render->options->worker_image) != 0) {
        op_render_pinned_image(render, kind, pool, root, container);
    }
    op_render_package(render, spec, container);
    add_worker_variables(render, container);
    if (kind == OP_LEARNER) {
        describe_learner(container, from, pod->id + (render->guest != NULL ? render->guest->first_learner : 0));
        op_render_queue(from, root);
    }
    if (pod->is_spare) {
        op_render_spare(render, pod, from, root, container);
    } else if (is_gang(pod, from)) {
        op_render_gang(render, pod, from, root, container);
    }
    if (kind == OP_LEARNER && !pod->is_spare && (pod->pods > 1 || pod->has_group)) {
        op_render_membership(render, pod, from, root);
    }
    if (!pod->is_spare && !is_own_image) {
        op_render_agent(render, pod, from, root, container);
    }
    if (is_own_image && dl_is_bucket_url(render->spec->training.initial_weights)) {
        op_render_bucket_secret(render, container);
    }
    if (is_own_image) {
        add_worker_arguments(container, kind, spec);
    } else {
        char grace[16];
        snprintf(grace, sizeof grace, "%d", grace_seconds(spec));
        op_render_variable(container, DL_ENV_GRACE_SECONDS, grace, NULL);
        /* torchrun kills its workers 30 s after a SIGTERM of its own, which it gets where there is no agent. */
        if (grace_seconds(spec) > TORCHRUN_SHUTDOWN_SECONDS) {
            op_render_variable(container, "TORCH_ELASTIC_SHUTDOWN_TIMEOUT", grace, NULL);
        }
        op_render_trainer(render, spec, container);
    }
    op_render_volume_group(render, spec);
    op_render_order_variables(container, template_variables);
}

static cJSON *render_pod(const struct op_render *render, const struct op_pod_id *pod, uint32_t pool, cJSON *from)
{
    char name[OP_CHILD_NAME_MAX];
    const char *kind = pod->is_spare ? OP_ROLE_SPARE : op_kind_name(pod->kind);
    op_pod_name(render->spec->name, pod, name);
    cJSON *root = cJSON_CreateObject();
    op_tree_text(root, "apiVersion", "v1");
    op_tree_text(root, "kind", "Pod");
    op_tree_set(root, "metadata", cJSON_DetachItemFromObjectCaseSensitive(from, "metadata"));
    op_tree_set(root, "spec", cJSON_DetachItemFromObjectCaseSensitive(from, "spec"));
    cJSON *metadata = op_tree_object(root, "metadata"), *labels = op_tree_object(metadata, "labels");
    cJSON_DeleteItemFromObjectCaseSensitive(metadata, "generateName");
    allow_scale_down(metadata);
    opt_out_of_meshes(metadata);
    /* Without this, the autoscaler never evicts a pod whose owner is a custom resource. */
    op_tree_text_if_missing(op_tree_object(metadata, "annotations"), "cluster-autoscaler.kubernetes.io/safe-to-evict",
                            "true");
    char digest[24];
    snprintf(digest, sizeof digest, "%016" PRIx64, op_pool_digest(render, pool));
    op_tree_text(op_tree_object(metadata, "annotations"), OP_ANNOTATION_TEMPLATE, digest);
    snprintf(digest, sizeof digest, "%016" PRIx64, op_pod_revision(render->spec, pod->kind, pool));
    op_tree_text(op_tree_object(metadata, "annotations"), OP_ANNOTATION_REVISION, digest);
    op_tree_text(metadata, "name", name);
    op_tree_text(metadata, "namespace", render->spec->namespace_name);
    op_render_owner(render, metadata);
    op_render_labels(render, labels, kind);
    op_tree_text(labels, OP_LABEL_ROLE, kind);
    op_tree_text(labels, OP_LABEL_POOL, render->spec->learners.pools[pool].name);
    op_tree_digits(labels, OP_LABEL_INCARNATION, pod->incarnation);
    if (pod->kind == OP_LEARNER) {
        op_tree_digits(labels, OP_LABEL_LEARNER, pod->id);
        op_tree_digits(labels, OP_LABEL_RANK, pod->rank);
    }
    if (is_gang(pod, &render->spec->learners.pools[pool]) && !pod->is_spare) {
        op_tree_digits(labels, OP_LABEL_PODS, pod->pods);
    }
    complete_worker(render, root, pod, pool);
    return root;
}

enum dl_rc op_render_pod(const struct op_render *render, const struct op_pod_id *pod, uint32_t pool, char **out,
                         struct dl_err *err)
{
    char where[96];
    const struct dl_learners_spec *learners = &render->spec->learners;
    if (pod->kind == OP_SYNCER || pool >= learners->pool_count) {
        return dl_err_set(err, DL_EINVAL, "no pod of kind %s in pool %u", op_kind_name(pod->kind), pool);
    }
    if (pod->kind == OP_EVALUATOR && op_render_check_evaluator(render->spec, err) != DL_OK) {
        return err->rc;
    }
    if (is_gang(pod, &learners->pools[pool]) && !op_template_is_custom(learners->pools[pool].template_json)) {
        return dl_err_set(
            err, DL_EINVAL,
            "spec.learners.pools[%s].podsPerLearner: the built-in trainer runs in one pod; set 1, or give "
            "the container 'learner' a command, such as torchrun",
            learners->pools[pool].name);
    }
    snprintf(where, sizeof where, "spec.learners.pools[%s].template", learners->pools[pool].name);
    cJSON *from = NULL;
    enum dl_rc rc = parse_template(learners->pools[pool].template_json, where, &from, err);
    if (rc == DL_OK && (rc = check_images(from, "learner", where, err)) != DL_OK) {
        cJSON_Delete(from);
    }
    if (rc != DL_OK) {
        return rc;
    }
    cJSON *root = render_pod(render, pod, pool, from);
    rc = op_architecture_constrain(render->options, op_tree_object(root, "spec"), where, err);
    char *text = rc == DL_OK && root != NULL ? cJSON_PrintUnformatted(root) : NULL;
    cJSON_Delete(root);
    cJSON_Delete(from);
    if (text == NULL) {
        return rc != DL_OK ? rc : dl_err_set(err, DL_ENOMEM, "no memory for a pod of job %s", render->spec->name);
    }
    *out = text;
    return DL_OK;
}
