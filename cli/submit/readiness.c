/* Compares a job's rendered pods and claims with the cluster's classes, quotas and nodes (see readiness.h). */
#include "cli/submit/readiness.h"

#include <string.h>

#include "cli/submit/shared_claims.h"
#include "common/mem.h"
#include "common/sizing.h"
#include "common/spec/model_config.h"
#include "operator/render/node_match.h"
#include "operator/render/objects.h"
#include "operator/render/resources.h"

#define CLASS_SCOPE ".storageclass.storage.k8s.io/"
#define EBS_DRIVER "ebs.csi.aws.com"

static const struct op_resource classes = {"storage.k8s.io", "v1", "storageclasses", "StorageClass", false};
static const struct op_resource drivers = {"storage.k8s.io", "v1", "csidrivers", "CSIDriver", false};
static const struct op_resource volumes = {"", "v1", "persistentvolumes", "PersistentVolume", false};
static const struct op_resource quotas = {"", "v1", "resourcequotas", "ResourceQuota", true};
static const struct op_resource policies = {"admissionregistration.k8s.io", "v1", "validatingadmissionpolicies",
                                            "ValidatingAdmissionPolicy", false};

/* Pods of one kind, each with a claim of `volume` bytes unless that is 0. */
struct group {
    cJSON *pod;
    uint32_t count;
    double volume;
};

struct survey {
    struct op_cluster *cluster;
    struct dl_spec *spec;
    char class[254];    /* That of the claims; empty: none, or unknown. */
    struct group first; /* The syncers at the start, */
    struct group sized; /* and for the model, within the chart's default limits. */
    struct group learners[DL_SPEC_POOLS_MAX], evaluator;
    struct group output; /* That claim, with the pod that writes the final export. */
    uint32_t code_parts;
};

static const char *name_of(const cJSON *object)
{
    return dl_json_text(dl_json_member(object, "metadata"), "name", "");
}

/* `*out` stays NULL if the list cannot be read. Only a failure to get any answer is returned. */
static enum dl_rc read_list(const struct survey *s, const struct op_resource *resource, cJSON **out, struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    enum dl_rc rc = op_cluster_list(s->cluster, resource, &text, err);
    rc = rc == DL_OK ? dl_json_parse(text, strlen(text), out, err) : rc;
    return rc == DL_ENET || rc == DL_ETIMEOUT ? rc : DL_OK;
}

static cJSON *list_if_possible(const struct survey *s, const struct op_resource *resource)
{
    cJSON *list = NULL;
    struct dl_err ignored;
    (void)!read_list(s, resource, &list, &ignored);
    return list;
}

static enum dl_rc look_up(const struct survey *s, const struct op_resource *resource, const char *name)
{
    DL_AUTO_JSON cJSON *object = NULL;
    struct dl_err ignored;
    return op_cluster_get(s->cluster, resource, name, &object, &ignored);
}

/* --- what the job needs --- */

static const struct op_object_options any_images = {.syncer_image = "syncer", .worker_image = "worker"};

static struct group render_syncers(const struct dl_spec *spec)
{
    DL_AUTO_FREE char *text = NULL;
    struct dl_err ignored;
    const struct op_render render = {.spec = spec, .job_uid = "uid", .options = &any_images};
    return (struct group){.pod = op_render_syncer_pod(&render, &text, &ignored) == DL_OK ? cJSON_Parse(text) : NULL,
                          .count = spec->syncer.shards,
                          .volume = spec->invitation[0] == 0 ? op_quantity(spec->syncer.storage_size) : 0};
}

static struct group render_workers(const struct dl_spec *spec, enum op_kind kind, uint32_t pool)
{
    DL_AUTO_FREE char *text = NULL;
    struct dl_err ignored;
    const struct op_render render = {.spec = spec, .job_uid = "uid", .options = &any_images};
    const struct op_pod_id id = {
        .kind = kind, .incarnation = 1, .pods = kind == OP_LEARNER ? spec->learners.pools[pool].pods_per_learner : 1};
    return (struct group){.pod = op_render_pod(&render, &id, pool, &text, &ignored) == DL_OK ? cJSON_Parse(text) : NULL,
                          .count = kind == OP_LEARNER ? spec->learners.pools[pool].replicas * id.pods : 1};
}

/* Sets the shards and sizes that the operator would choose within the chart's default limits, and returns the
 * bytes of the output claim. */
static double size_for_model(struct dl_spec *spec, const struct op_readiness *wanted)
{
    const cJSON *written = dl_json_member(dl_json_member(wanted->job, "spec"), "syncer");
    uint64_t parameters = wanted->parameters == 0 && op_spec_is_built_in(spec)
                              ? dl_model_parameters(&spec->training.model)
                              : wanted->parameters;
    struct op_autosize sizing;
    op_autosize_predict(&sizing, dl_json_member(written, "shards") == NULL,
                        dl_json_member(dl_json_member(written, "storage"), "size") == NULL, parameters, spec);
    char output[sizeof spec->syncer.storage_size];
    op_autosize_output(&sizing, spec, parameters, output);
    return op_quantity(output);
}

/* --- storage --- */

static bool is_default(const cJSON *class)
{
    const cJSON *annotations = dl_json_member(dl_json_member(class, "metadata"), "annotations");
    return dl_json_is(annotations, "storageclass.kubernetes.io/is-default-class", "true") ||
           dl_json_is(annotations, "storageclass.beta.kubernetes.io/is-default-class", "true");
}

static const char *created_at(const cJSON *object)
{
    return dl_json_text(dl_json_member(object, "metadata"), "creationTimestamp", "");
}

/* Among several default classes, the API server takes the newest. */
static const cJSON *find_class(const cJSON *list, const char *name)
{
    const cJSON *found = NULL, *class;
    cJSON_ArrayForEach(class, dl_json_member(list, "items"))
    {
        bool matches = name[0] != 0 ? strcmp(name_of(class), name) == 0 : is_default(class);
        found = matches && strcmp(created_at(class), created_at(found)) >= 0 ? class : found;
    }
    return found;
}

/* Counts the existing volumes to which a syncer's claim could bind. -1: they cannot be read. */
static int count_free_volumes(const struct survey *s)
{
    DL_AUTO_JSON cJSON *list = list_if_possible(s, &volumes);
    const cJSON *volume;
    int count = 0;
    cJSON_ArrayForEach(volume, dl_json_member(list, "items"))
    {
        const cJSON *spec = dl_json_member(volume, "spec");
        double bytes = op_quantity(dl_json_text(dl_json_member(spec, "capacity"), "storage", "0"));
        count += dl_json_is(dl_json_member(volume, "status"), "phase", "Available") &&
                 dl_json_is(spec, "storageClassName", s->class) && bytes >= s->first.volume;
    }
    return list != NULL ? count : -1;
}

static enum dl_rc explain_missing_class(const struct survey *s, const cJSON *list, struct dl_err *err)
{
    char names[160] = "";
    const cJSON *items = dl_json_member(list, "items"), *class;
    cJSON_ArrayForEach(class, items)
    {
        size_t used = strlen(names);
        if (used + strlen(name_of(class)) + 3 <= sizeof names) {
            snprintf(names + used, sizeof names - used, "%s%s", used != 0 ? ", " : "", name_of(class));
        }
    }
    if (s->class[0] != 0) {
        return dl_err_set(err, DL_EINVAL,
                          "the cluster has no storage class %s, so the syncers would get no volumes: create it, or "
                          "correct spec.syncer.storage.storageClassName (it has: %s)",
                          s->class, names[0] != 0 ? names : "none");
    }
    return dl_err_set(err, DL_EINVAL,
                      "the cluster has no default storage class, so the syncers would get no volumes: set "
                      "spec.syncer.storage.storageClassName (it has: %s), or run `kubectl annotate storageclass NAME "
                      "storageclass.kubernetes.io/is-default-class=true`",
                      names[0] != 0 ? names : "none, so create one first");
}

static void check_provisioner(const struct survey *s, const cJSON *class)
{
    int count = dl_json_is(class, "provisioner", "kubernetes.io/no-provisioner") ? count_free_volumes(s) : -1;
    if (count >= 0 && (uint32_t)count < s->first.count) {
        fprintf(stderr,
                "warning: storage class %s creates no volumes, and has %d free ones of %.3g GiB or more. The job waits "
                "until it has %u\n",
                s->class, count, s->first.volume / 0x1p30, s->first.count);
    }
    /* EKS creates the class gp2, but installs no driver for it. */
    if ((dl_json_is(class, "provisioner", "kubernetes.io/aws-ebs") || dl_json_is(class, "provisioner", EBS_DRIVER)) &&
        look_up(s, &drivers, EBS_DRIVER) == DL_ENOTFOUND) {
        fprintf(stderr,
                "warning: storage class %s creates no volumes until the Amazon EBS CSI driver is installed. "
                "EKS Auto Mode instead needs a class with the provisioner ebs.csi.eks.amazonaws.com\n",
                s->class);
    }
}

static enum dl_rc check_storage(struct survey *s, const cJSON *list, bool keeps_name, struct dl_err *err)
{
    char claim[OP_CHILD_NAME_MAX];
    const cJSON *class = find_class(list, s->spec->syncer.storage_class);
    snprintf(s->class, sizeof s->class, "%s", class != NULL ? name_of(class) : s->spec->syncer.storage_class);
    op_state_claim_name(s->spec->name, 0, 0, claim);
    if (list == NULL || s->first.volume <= 0 || (keeps_name && look_up(s, &op_res_claims, claim) == DL_OK)) {
        return DL_OK;
    }
    if (class != NULL) {
        check_provisioner(s, class);
        return DL_OK;
    }
    int count = count_free_volumes(s);
    enum dl_rc rc = count <= 0 ? explain_missing_class(s, list, err) : DL_OK;
    if (count < 0) {
        fprintf(stderr, "warning: unless an administrator has provided volumes: %s\n", err->text);
        return DL_OK;
    }
    return rc;
}

/* --- quota --- */

static double request_of(const struct group *group, const char *resource)
{
    DL_AUTO_JSON cJSON *requests = cJSON_CreateObject();
    op_pod_requests(dl_json_member(group->pod, "spec"), 1, requests);
    return op_quantity(dl_json_text(requests, resource, "0"));
}

/* What the group counts toward one key of a quota. Limits count as nothing, since a LimitRange may supply them. */
static double demand_of(const struct survey *s, const struct group *group, const char *key)
{
    size_t length = strlen(s->class);
    if (strncmp(key, s->class, length) == 0 && strncmp(key + length, CLASS_SCOPE, strlen(CLASS_SCOPE)) == 0) {
        key += length + strlen(CLASS_SCOPE);
    }
    key += strncmp(key, "count/", 6) == 0 ? 6 : strncmp(key, "requests.", 9) == 0 ? 9 : 0;
    double each = strcmp(key, "pods") == 0                     ? 1
                  : strcmp(key, "persistentvolumeclaims") == 0 ? group->volume > 0
                  : strcmp(key, "storage") == 0                ? group->volume
                                                               : request_of(group, key);
    return each * group->count;
}

static double workers_demand(const struct survey *s, const char *key)
{
    double all = demand_of(s, &s->evaluator, key);
    for (uint32_t i = 0; i < s->spec->learners.pool_count; i++) {
        all += demand_of(s, &s->learners[i], key);
    }
    return all;
}

/* The export begins when the workers have left, and its readers take the syncers' place. */
static double peak_demand(const struct survey *s, const char *key)
{
    return demand_of(s, &s->sized, key) + DL_MAX(workers_demand(s, key), demand_of(s, &s->output, key));
}

/* Counts what is neither a pod nor a claim. A key is "RESOURCE", "count/RESOURCE" or "count/RESOURCE.GROUP". */
static double count_objects(const struct survey *s, const char *key)
{
    char name[64];
    bool is_count = strncmp(key, "count/", 6) == 0, is_site = s->spec->invitation[0] != 0;
    key += is_count ? 6 : 0;
    snprintf(name, sizeof name, "%.*s", (int)strcspn(key, is_count ? "." : ""), key);
    double count = strcmp(name, "secrets") == 0 && !is_site ? workers_demand(s, "pods")
                   : strcmp(name, "configmaps") == 0        ? s->code_parts
                                                            : strcmp(name, "services.loadbalancers") == 0 &&
                                                           s->spec->syncer.expose.type == DL_EXPOSE_LOAD_BALANCER;
    for (enum op_owned owned = 0; owned < OP_OWNED_COUNT; owned++) {
        bool exists = owned >= OP_OWNED_PUBLIC ? op_expose_needs(s->spec->syncer.expose.type, owned)
                      : owned == OP_OWNED_PEERS
                          ? op_spec_has_gangs(s->spec)
                          : owned != OP_OWNED_OUTPUT && !(is_site && owned == OP_OWNED_EXPORT_POLICY);
        count += exists && strcmp(name, op_owned_kinds[owned].resource) == 0;
    }
    return count;
}

static const char *amount_text(const char *key, double amount, char out[32])
{
    bool is_bytes = strstr(key, "memory") != NULL || strstr(key, "hugepages") != NULL ||
                    strstr(key, "requests.storage") != NULL || strstr(key, "ephemeral-storage") != NULL;
    snprintf(out, 32, is_bytes ? "%.4gGi" : "%.6g", is_bytes ? amount / 0x1p30 : amount);
    return out;
}

static enum dl_rc check_limit(const struct survey *s, const cJSON *quota, const cJSON *limit, struct dl_err *err)
{
    char one[32], other[32];
    const char *key = limit->string;
    const cJSON *used = dl_json_member(dl_json_member(quota, "status"), "used");
    double hard = op_quantity(limit->valuestring), left = hard - op_quantity(dl_json_text(used, key, "0"));
    double least = demand_of(s, &s->first, key), all = peak_demand(s, key) + count_objects(s, key);
    if (least > hard * (1 + 1e-9)) {
        return dl_err_set(err, DL_EINVAL,
                          "ResourceQuota %s allows %s of %s, but the syncers alone need %s: raise it, or lower what "
                          "spec.syncer asks for",
                          name_of(quota), amount_text(key, hard, one), key, amount_text(key, least, other));
    }
    if (all > 0 && all > left + hard * 1e-9) {
        fprintf(stderr,
                "warning: ResourceQuota %s has %s of %s left, and the job needs %s, so a part of it will wait\n",
                name_of(quota), amount_text(key, DL_MAX(left, 0), one), key, amount_text(key, all, other));
    }
    return DL_OK;
}

static enum dl_rc check_quotas(const struct survey *s, struct dl_err *err)
{
    DL_AUTO_JSON cJSON *list = list_if_possible(s, &quotas);
    const cJSON *quota, *limit;
    cJSON_ArrayForEach(quota, dl_json_member(list, "items"))
    {
        const cJSON *spec = dl_json_member(quota, "spec");
        if (dl_json_member(spec, "scopes") != NULL || dl_json_member(spec, "scopeSelector") != NULL) {
            continue; /* Only admission decides a pod's priority and its quality of service. */
        }
        cJSON_ArrayForEach(limit, dl_json_member(spec, "hard"))
        {
            if (limit->string != NULL && cJSON_IsString(limit) && check_limit(s, quota, limit, err) != DL_OK) {
                return err->rc;
            }
        }
    }
    return DL_OK;
}

/* --- placement --- */

/* An autoscaler may add other nodes, so these are only warnings. */
static void check_nodes(const struct survey *s)
{
    static const char *const resources[] = {"memory", "cpu"};
    DL_AUTO_JSON cJSON *list = list_if_possible(s, &op_res_nodes);
    const cJSON *nodes = dl_json_member(list, "items"), *node;
    double needs[DL_COUNT_OF(resources)];
    for (size_t i = 0; i < DL_COUNT_OF(resources); i++) {
        needs[i] = request_of(&s->sized, resources[i]);
    }
    bool is_admitted = false, has_room = false;
    cJSON_ArrayForEach(node, nodes)
    {
        const cJSON *allocatable = dl_json_member(dl_json_member(node, "status"), "allocatable");
        bool fits = op_node_admits(node, dl_json_member(s->sized.pod, "spec"));
        is_admitted = is_admitted || fits;
        for (size_t i = 0; i < DL_COUNT_OF(resources); i++) {
            fits = fits && op_quantity(dl_json_text(allocatable, resources[i], "0")) >= needs[i];
        }
        has_room = has_room || fits;
    }
    if (cJSON_GetArraySize(nodes) > 0 && !is_admitted) {
        fputs("warning: no present node may run the syncers. Unless an autoscaler adds one, the job waits: check the "
              "nodeSelector, affinity and tolerations in spec.syncer.template\n",
              stderr);
    } else if (is_admitted && !has_room) {
        fprintf(stderr,
                "warning: no present node that may run a syncer has its %.3g GiB of memory and %.3g CPUs. Unless an "
                "autoscaler adds one, the job waits: add larger nodes, or set more syncer.shards\n",
                needs[0] / 0x1p30, needs[1]);
    }
}

/* --- service accounts --- */

/* The chart's policy applies only to the operator's requests, so a dry run of the user's would not show it. With
 * several operators, any of them may be the job's. */
static bool is_forbidden(const cJSON *list, const char *account)
{
    bool has_policy = false, is_allowed = false;
    const cJSON *policy, *allowed;
    cJSON_ArrayForEach(policy, dl_json_member(list, "items"))
    {
        const cJSON *annotations = dl_json_member(dl_json_member(policy, "metadata"), "annotations");
        DL_AUTO_JSON cJSON *accounts = cJSON_Parse(dl_json_text(annotations, "diloco.dev/service-accounts", ""));
        has_policy = has_policy || accounts != NULL;
        cJSON_ArrayForEach(allowed, accounts)
        {
            is_allowed = is_allowed || (cJSON_IsString(allowed) && strcmp(allowed->valuestring, account) == 0);
        }
    }
    return has_policy && !is_allowed;
}

static void check_accounts(const struct survey *s)
{
    DL_AUTO_JSON cJSON *list = NULL;
    for (uint32_t i = 0; i < s->spec->learners.pool_count + 2; i++) {
        const struct group *group = i == 0 ? &s->first : i == 1 ? &s->evaluator : &s->learners[i - 2];
        const char *account = dl_json_text(dl_json_member(group->pod, "spec"), "serviceAccountName", "default");
        if (strcmp(account, "default") == 0) {
            continue;
        }
        list = list != NULL ? list : list_if_possible(s, &policies);
        if (is_forbidden(list, account)) {
            fprintf(stderr,
                    "warning: the job waits until the operator's chart allows the service account %s: add it to "
                    "podPolicy.serviceAccounts\n",
                    account);
            return;
        }
    }
}

static enum dl_rc check_all(struct survey *s, bool keeps_name, struct dl_err *err)
{
    DL_AUTO_JSON cJSON *class_list = NULL;
    enum dl_rc rc = read_list(s, &classes, &class_list, err);
    rc = rc == DL_OK ? check_storage(s, class_list, keeps_name, err) : rc;
    rc = rc == DL_OK ? check_quotas(s, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    check_nodes(s);
    check_accounts(s);
    const char *secret = s->spec->bucket.secret_name;
    if (secret[0] != 0 && look_up(s, &op_res_secrets, secret) == DL_ENOTFOUND) {
        fprintf(stderr, "warning: the job waits until namespace %s has the Secret %s of spec.bucket.secretName\n",
                op_cluster_namespace(s->cluster), secret);
    }
    return DL_OK;
}

enum dl_rc op_readiness_check(struct op_cluster *cluster, const struct op_readiness *wanted, struct dl_err *err)
{
    struct survey s = {.cluster = cluster, .code_parts = wanted->code_parts};
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(wanted->job);
    enum dl_rc rc = text != NULL ? dl_spec_parse_stored(text, strlen(text), "the job", &s.spec, err)
                                 : dl_err_set(err, DL_ENOMEM, "no memory for the job");
    if (rc != DL_OK) {
        return rc;
    }
    s.first = render_syncers(s.spec);
    double output_bytes = size_for_model(s.spec, wanted);
    s.sized = render_syncers(s.spec);
    if (s.spec->invitation[0] == 0) {
        s.output = (struct group){.pod = s.sized.pod, .count = 1, .volume = output_bytes};
        if (op_spec_is_built_in(s.spec) || s.spec->evaluator.command.count > 0) {
            s.evaluator = render_workers(s.spec, OP_EVALUATOR, 0);
        }
    }
    for (uint32_t i = 0; i < s.spec->learners.pool_count; i++) {
        s.learners[i] = render_workers(s.spec, OP_LEARNER, i);
    }
    rc = check_all(&s, wanted->keeps_name, err);
    if (rc == DL_OK) {
        op_shared_claims_warn(cluster, wanted->job);
    }
    for (uint32_t i = 0; i < s.spec->learners.pool_count; i++) {
        cJSON_Delete(s.learners[i].pod);
    }
    cJSON_Delete(s.evaluator.pod);
    cJSON_Delete(s.sized.pod);
    cJSON_Delete(s.first.pod);
    dl_spec_free(s.spec);
    return rc;
}
