/* Tests what rendered pods offer to GPU trainers, queues, meshes and managed platforms, and how syncers are sized. */
#include "common/mem.h"
#include "tests/unit/objects_rig.h"

#define POOL(fields, spec) "  learners: {pools: [{name: p, replicas: 1, " fields "template: {spec: {" spec "}}}]}\n"
#define TRAINER(more)                                                                                                  \
    "containers: [{name: learner, image: t, command: [torchrun], resources: {limits: {nvidia.com/gpu: '8', cpu: "      \
    "1.5}}" more "}]"
#define TERMS "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms"

/* Renders the first learner's pod, or its PodGroup, with two nodes to avoid. */
static cJSON *learner_of(const char *manifest, bool is_group)
{
    struct dl_spec *spec = parse(manifest);
    struct op_render render = {.spec = spec,
                               .job_uid = "uid-1",
                               .options = &options,
                               .avoided_nodes = (const char *const[]){"n1", "n2"},
                               .avoided_count = 2};
    struct op_pod_id pod = {.kind = OP_LEARNER, .incarnation = 1, .pods = spec->learners.pools[0].pods_per_learner};
    struct dl_err err;
    DL_AUTO_FREE char *text = NULL;
    CU_ASSERT_EQUAL_FATAL(is_group ? op_render_group(&render, &pod, 0, "v1beta1", &text, &err)
                                   : op_render_pod(&render, &pod, 0, &text, &err),
                          DL_OK);
    dl_spec_free(spec);
    return cJSON_Parse(text);
}

static const cJSON *variable(const cJSON *pod, const char *name)
{
    return with(at(pod, "spec.containers.0.env"), "name", name);
}

static bool precedes(const cJSON *pod, const char *first, const char *second)
{
    const cJSON *item = variable(pod, first);
    while (item != NULL && item != variable(pod, second)) {
        item = item->next;
    }
    return item != NULL;
}

static void test_one_pod_with_eight_gpus(void)
{
    cJSON *pod = learner_of(POOL("gang: {scheduler: kueue, queue: team}, ", TRAINER("")), false);
    CU_ASSERT(is_text(pod, "metadata.labels.[kueue.x-k8s.io/queue-name]", "team"));
    CU_ASSERT_PTR_NULL(at(pod, "metadata.labels.[kueue.x-k8s.io/pod-group-name]"));
    CU_ASSERT(is_text(variable(pod, "PET_NPROC_PER_NODE"), "value", "8"));
    CU_ASSERT(is_text(with(at(pod, "spec.containers.0.volumeMounts"), "mountPath", "/dev/shm"), "name", "diloco-shm"));
    CU_ASSERT(is_text(with(at(pod, "spec.volumes"), "name", "diloco-shm"), "emptyDir.medium", "Memory"));
    CU_ASSERT_PTR_NULL(variable(pod, "HOME")); /* The image's own home stays. */
    CU_ASSERT(is_text(pod, "metadata.annotations.[cluster-autoscaler.kubernetes.io/safe-to-evict]", "true"));
    CU_ASSERT(is_text(pod, "metadata.labels.[sidecar.istio.io/inject]", "false"));
    cJSON_Delete(pod);
    pod = learner_of(POOL("gang: {scheduler: volcano, queue: team}, ",
                          TRAINER(", volumeMounts: [{name: own, mountPath: /dev/shm}]")),
                     false);
    CU_ASSERT(is_text(pod, "spec.schedulerName", "volcano"));
    CU_ASSERT(is_text(pod, "metadata.annotations.[scheduling.volcano.sh/queue-name]", "team"));
    CU_ASSERT_PTR_NULL(with(at(pod, "spec.volumes"), "name", "diloco-shm"));
    cJSON_Delete(pod);
}

static void test_variables_follow_what_they_refer_to(void)
{
    cJSON *pod =
        learner_of(POOL("podsPerLearner: 2, ",
                        TRAINER(", env: [{name: MASTER_ADDR, value: $(PET_MASTER_ADDR)}, "
                                "{name: PET_MASTER_PORT, value: '1'}, {name: LAST, value: $(PET_RDZV_ENDPOINT)}]")),
                   false);
    CU_ASSERT(precedes(pod, "PET_MASTER_ADDR", "MASTER_ADDR") && precedes(pod, "MASTER_ADDR", "PET_MASTER_PORT"));
    CU_ASSERT(precedes(pod, "PET_MASTER_PORT", "PET_RDZV_ENDPOINT") && precedes(pod, "PET_RDZV_ENDPOINT", "LAST"));
    cJSON_Delete(pod);
}

static void test_volcano_group(void)
{
    options.scavenge_priority_class = "low";
    cJSON *group = learner_of(POOL("podsPerLearner: 2, gang: {scheduler: volcano}, scavenge: {max: 1}, ",
                                   TRAINER("") ", initContainers: [{name: side, restartPolicy: Always, resources: "
                                               "{requests: {cpu: 250m, memory: 1Gi}}}, "
                                               "{name: once, resources: {requests: {cpu: 1, memory: 2Gi}}}]"),
                              true);
    options.scavenge_priority_class = NULL;
    CU_ASSERT(is_text(group, "spec.priorityClassName", "low"));
    CU_ASSERT(is_text(group, "spec.minResources.[nvidia.com/gpu]", "16"));
    CU_ASSERT(is_text(group, "spec.minResources.cpu", "3500m"));
    CU_ASSERT(is_text(group, "spec.minResources.memory", "36507222016")); /* With the default for 8 GPUs. */
    cJSON_Delete(group);
}

static void test_avoided_nodes_restrict_every_term(void)
{
    cJSON *pod = learner_of(
        POOL("",
             "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: ["
             "{matchExpressions: [{key: a, operator: Exists}]}, {matchExpressions: [{key: b, operator: Exists}]}]}}}"),
        false);
    CU_ASSERT(is_text(pod, "spec." TERMS ".0.matchFields.0.values.0", "n1"));
    CU_ASSERT(is_text(pod, "spec." TERMS ".1.matchFields.1.values.0", "n2"));
    CU_ASSERT(is_text(pod, "spec." TERMS ".1.matchExpressions.0.key", "b"));
    cJSON_Delete(pod);
}

#define CLAIMED(mount, more)                                                                                           \
    POOL("", "containers: [{name: learner, volumeMounts: [{name: d, mountPath: /data" mount "}]}], "                   \
             "volumes: [{name: d, persistentVolumeClaim: {claimName: corpus}}]" more)

static void test_no_pod_changes_a_read_only_claim(void)
{
    static const struct {
        const char *manifest;
        enum op_kind kind;
        bool is_read_only;
        double group;
    } rows[] = {
        {CLAIMED(", readOnly: true", ""), OP_LEARNER, true, 65532},
        {CLAIMED("", ""), OP_LEARNER, false, 65532},
        {CLAIMED(", readOnly: true", ""), OP_EVALUATOR, true, 65532},
        {CLAIMED(", readOnly: true", ", initContainers: [{name: i, volumeMounts: [{name: d, mountPath: /d}]}]"),
         OP_LEARNER, false, 65532},
        {CLAIMED("", ", securityContext: {fsGroup: 7}"), OP_LEARNER, false, 7},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct dl_spec *spec = parse(rows[i].manifest);
        cJSON *pod = pod_of(spec, rows[i].kind, 0);
        const cJSON *volumes = at(pod, "spec.volumes");
        CU_ASSERT_EQUAL(cJSON_IsTrue(at(with(volumes, "name", "d"), "persistentVolumeClaim.readOnly")),
                        rows[i].is_read_only);
        CU_ASSERT_PTR_NULL(at(with(volumes, "name", "diloco-output"), "persistentVolumeClaim.readOnly"));
        CU_ASSERT(is_number(pod, "spec.securityContext.fsGroup", rows[i].group));
        cJSON_Delete(pod);
        dl_spec_free(spec);
    }
}

static void test_one_claim_holds_data_and_results(void)
{
#define TEAM(name, more) "{name: " name ", persistentVolumeClaim: {claimName: team" more "}}"
#define BOTH(data, out, volumes)                                                                                       \
    POOL("", "containers: [{name: learner, volumeMounts: [{mountPath: /data, name: " data                              \
             "}, {mountPath: /results, name: " out "}]}], volumes: [" volumes "]")
    static const char *const manifests[] = {
        BOTH("a", "b", TEAM("a", ", readOnly: true") ", " TEAM("b", "")),
        BOTH("b", "a", TEAM("a", "") ", " TEAM("b", ", readOnly: true")),
    };
    for (size_t i = 0; i < DL_COUNT_OF(manifests); i++) {
        struct dl_spec *spec = parse(manifests[i]);
        cJSON *pod = pod_of(spec, OP_LEARNER, 0), *evaluator = pod_of(spec, OP_EVALUATOR, 0);
        const cJSON *volumes = at(pod, "spec.volumes"), *mounts = at(pod, "spec.containers.0.volumeMounts");
        CU_ASSERT(with(volumes, "name", "b") == NULL && with(mounts, "name", "b") == NULL);
        CU_ASSERT(cJSON_IsTrue(at(mounts, "0.readOnly")) && at(mounts, "1.readOnly") == NULL);
        CU_ASSERT_PTR_NULL(at(with(volumes, "name", "a"), "persistentVolumeClaim.readOnly"));
        CU_ASSERT_PTR_NULL(at(pod, "spec.securityContext.fsGroup"));
        CU_ASSERT(is_number(with(volumes, "name", "diloco-token"), "secret.defaultMode", 0444));
        CU_ASSERT(cJSON_IsTrue(at(with(at(evaluator, "spec.volumes"), "name", "a"), "persistentVolumeClaim.readOnly")));
        CU_ASSERT(is_number(evaluator, "spec.securityContext.fsGroup", 65532));
        cJSON_Delete(pod);
        cJSON_Delete(evaluator);
        dl_spec_free(spec);
    }
}

/* Every way to mount one volume twice, with and without a further claim, for both trainers. */
static void test_a_pod_that_names_each_claim_once_can_write_to_them(void)
{
    static const char *const access[] = {"", ", readOnly: true"}, *const commands[] = {"", "command: [x], "};
    static const char *const others[][2] = {
        {"", ""},
        {", {name: o, mountPath: /o}", ", {name: o, persistentVolumeClaim: {claimName: other}}"},
        {", {name: o, mountPath: /o}", ", {name: o, ephemeral: {volumeClaimTemplate: {}}}"}};
    for (size_t i = 0; i < 8 * DL_COUNT_OF(others); i++) {
        char manifest[1024];
        snprintf(manifest, sizeof manifest,
                 POOL("", "containers: [{name: learner, %svolumeMounts: [{name: a, mountPath: /data%s}, {name: a, "
                          "mountPath: /results%s}%s]}], volumes: [" TEAM("a", "") "%s]"),
                 commands[i % 2], access[i / 2 % 2], access[i / 4 % 2], others[i / 8][0], others[i / 8][1]);
        cJSON *pod = learner_of(manifest, false);
        CU_ASSERT(is_number(pod, "spec.securityContext.fsGroup", 65532));
        cJSON_Delete(pod);
    }
}

static void test_requests_follow_claimed_gpus(void)
{
    cJSON *pod = learner_of(POOL("", "containers: [{name: learner, command: [x], resources: {claims: [{name: g}]}, "
                                     "env: [{name: PET_NPROC_PER_NODE, value: '8'}]}], resourceClaims: [{name: g}]"),
                            false);
    CU_ASSERT(is_text(pod, "spec.containers.0.resources.requests.cpu", "4000m"));
    CU_ASSERT(is_text(pod, "spec.containers.0.resources.requests.memory", "16384Mi"));
    CU_ASSERT_PTR_NOT_NULL(with(at(pod, "spec.tolerations"), "key", "nvidia.com/gpu"));
    cJSON_Delete(pod);
}

static void test_a_trainer_gets_the_whole_grace_period(void)
{
    cJSON *pod = learner_of(POOL("", TRAINER(", args: [a.py]") ", terminationGracePeriodSeconds: 120"), false);
    CU_ASSERT(is_text(pod, "spec.containers.0.command.1", "supervise"));
    CU_ASSERT(is_text(pod, "spec.containers.0.command.2", "torchrun") &&
              is_text(pod, "spec.containers.0.args.0", "a.py"));
    CU_ASSERT(is_text(variable(pod, "TORCH_ELASTIC_SHUTDOWN_TIMEOUT"), "value", "120"));
    cJSON_Delete(pod);
}

#if defined(__aarch64__)
#define OURS "arm64"
#else
#define OURS "amd64"
#endif
#define ON(placement) POOL("", TRAINER("") ", " placement)
#define ARCH(rule) "{matchExpressions: [{key: kubernetes.io/arch, operator: " rule "}]}"
#define REQUIRING(terms)                                                                                               \
    "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [" terms "]}}}"

static void test_a_trainer_that_asks_for_another_architecture_gets_no_agent(void)
{
    static const struct {
        const char *manifest;
        bool has_agent;
    } rows[] = {
        {ON("nodeSelector: {kubernetes.io/arch: s390x}"), false},
        {ON("nodeSelector: {beta.kubernetes.io/arch: s390x}"), false},
        {ON(REQUIRING(ARCH("In, values: [s390x]"))), false},
        {ON(REQUIRING(ARCH("In, values: [" OURS "]"))), true},
        {ON(REQUIRING(ARCH("In, values: [" OURS "]") ", " ARCH("In, values: [s390x]"))), false},
        {ON(REQUIRING(ARCH("NotIn, values: [s390x]"))), true},
        {ON(REQUIRING(ARCH("NotIn, values: [" OURS "]"))), false},
        {ON(REQUIRING(ARCH("Exists"))), true},
        {ON(REQUIRING(ARCH("In, values: [s390x, " OURS "]")) ", nodeSelector: {kubernetes.io/arch: " OURS "}"), true},
        {ON("affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: " ARCH(
             "In, values: [s390x]") "}]}}"),
         false},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        cJSON *pod = learner_of(rows[i].manifest, false);
        CU_ASSERT_EQUAL(is_text(pod, "spec.containers.0.command.0", "torchrun"), !rows[i].has_agent);
        CU_ASSERT_EQUAL(at(pod, "spec.initContainers") != NULL, rows[i].has_agent);
        cJSON_Delete(pod);
    }
}

/* Karpenter ignores a pod with required matchFields or a host name, and buys a node for every maxSkew pods. */
static void test_karpenter_can_provision_for_learners(void)
{
    struct dl_spec *spec = parse("  learners: {replicas: 3, max: 5}\n");
    struct op_render render = {.spec = spec,
                               .job_uid = "uid-1",
                               .options = &options,
                               .avoided_nodes = (const char *const[]){"n1"},
                               .avoided_marks = {"4711"}};
    for (; render.avoided_count <= 1; render.avoided_count++) {
        DL_AUTO_FREE char *text = NULL;
        const struct op_pod_id id = {.kind = OP_LEARNER, .incarnation = 1, .pods = 1};
        CU_ASSERT_EQUAL_FATAL(op_render_pod(&render, &id, 0, &text, NULL), DL_OK);
        cJSON *pod = cJSON_Parse(text);
        const cJSON *rules = at(pod, "spec." TERMS ".0.matchExpressions");
        CU_ASSERT_PTR_NULL(strstr(text, "matchFields"));
        CU_ASSERT_EQUAL(cJSON_GetArraySize(rules), (int)render.avoided_count + 1);
        CU_ASSERT(is_text(rules, "0.key", OP_LABEL_NODE) && is_text(rules, "0.operator", "NotIn"));
        CU_ASSERT_EQUAL(is_text(rules, "1.values.0", "4711"), render.avoided_count == 1);
        CU_ASSERT_EQUAL(strstr(text, OP_ANNOTATION_AVOIDS) != NULL, render.avoided_count == 1);
        CU_ASSERT(is_number(pod, "spec.topologySpreadConstraints.0.maxSkew", 5));
        cJSON_Delete(pod);
    }
    dl_spec_free(spec);
}

static void test_karpenter_can_replace_a_node_without_our_label(void)
{
    struct dl_spec *spec = parse(ON("affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: "
                                    "[{weight: 100, preference: " ARCH("Exists") "}]}}"));
    const struct op_render render = {.spec = spec,
                                     .job_uid = "uid-1",
                                     .options = &options,
                                     .avoided_nodes = (const char *const[]){"n1"},
                                     .avoided_hosts = {"host-1"},
                                     .avoided_count = 1,
                                     .needs_new_node = true};
    const struct op_pod_id id = {.kind = OP_LEARNER, .incarnation = 1, .pods = 1};
    DL_AUTO_FREE char *text = NULL;
    CU_ASSERT_EQUAL_FATAL(op_render_pod(&render, &id, 0, &text, NULL), DL_OK);
    cJSON *pod = cJSON_Parse(text);
    const cJSON *rules = at(pod, "spec." TERMS ".0.matchExpressions");
    const cJSON *wishes = at(pod, "spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution");
    CU_ASSERT(strstr(text, "matchFields") == NULL && cJSON_GetArraySize(rules) == 2);
    CU_ASSERT(is_text(rules, "0.operator", "NotIn") && is_text(rules, "1.operator", "Exists") &&
              is_text(rules, "1.key", OP_LABEL_NODE));
    CU_ASSERT(cJSON_GetArraySize(wishes) == 2 && is_number(wishes, "0.weight", 100) &&
              is_text(wishes, "0.preference.matchExpressions.0.values.0", "host-1"));
    cJSON_Delete(pod);
    dl_spec_free(spec);
}

static void test_a_fixed_pool_tolerates_the_spot_nodes_that_it_selects(void)
{
    static const char *const manifests[] = {
        POOL("", "nodeSelector: {kubernetes.azure.com/scalesetpriority: regular}"),
        POOL("", "nodeSelector: {kubernetes.azure.com/scalesetpriority: spot}"),
        POOL("", "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: "
                 "[{matchExpressions: [{key: karpenter.sh/capacity-type, operator: In, values: [spot]}]}]}}}")};
    for (size_t i = 0; i < 2 * DL_COUNT_OF(manifests); i++) {
        struct dl_spec *spec = parse(manifests[i / 2]);
        cJSON *pod = pod_of(spec, i % 2 == 0 ? OP_LEARNER : OP_EVALUATOR, 0);
        CU_ASSERT_EQUAL(with(at(pod, "spec.tolerations"), "key", "kubernetes.azure.com/scalesetpriority") != NULL,
                        i >= 2);
        cJSON_Delete(pod);
        dl_spec_free(spec);
    }
}

static void test_evaluator_claims_no_gpu(void)
{
    struct dl_spec *spec = parse(
        POOL("", "containers: [{name: learner, resources: {claims: [{name: gpu}]}}], resourceClaims: [{name: gpu}], "
                 "initContainers: [{name: i, resources: {claims: [{name: gpu}], limits: {nvidia.com/gpu: 1}}}]"));
    cJSON *evaluator = pod_of(spec, OP_EVALUATOR, 0), *learner = pod_of(spec, OP_LEARNER, 0);
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(evaluator);
    CU_ASSERT_PTR_NULL(strstr(text, "gpu"));
    CU_ASSERT(is_text(learner, "spec.resourceClaims.0.name", "gpu"));
    cJSON_Delete(evaluator);
    cJSON_Delete(learner);
    dl_spec_free(spec);
}

static void test_platforms(void)
{
    static const char *const names[] = {"openshift", "autopilot", "eks-auto", "kubernetes"};
    struct dl_err err;
    struct dl_spec *spec =
        parse("  syncer: {template: {metadata: {annotations: {sidecar.istio.io/inject: 'true'}}}}\n");
    for (size_t i = 0; i < DL_COUNT_OF(names); i++) {
        CU_ASSERT_EQUAL(op_platform_parse(names[i], &options.platform, &err), DL_OK);
        cJSON *set = part_of(spec, OP_OWNED_SET, 1), *pod = pod_of(spec, OP_LEARNER, 0);
        DL_AUTO_FREE char *syncer = cJSON_PrintUnformatted(set);
        DL_AUTO_FREE char *learner = cJSON_PrintUnformatted(pod);
        CU_ASSERT_EQUAL(strstr(syncer, ":65532") == NULL, i == 0);
        CU_ASSERT_EQUAL(strstr(learner, ":65532") == NULL, i == 0);
        CU_ASSERT_EQUAL(strstr(syncer, "nodeAffinity") == NULL, i == 1);
        CU_ASSERT_EQUAL(strstr(learner, "nodeAffinity") == NULL, i == 1);
        CU_ASSERT_EQUAL(strstr(syncer, "eks.amazonaws.com") == NULL, i == 1 || i == 2);
        CU_ASSERT(is_text(set, "spec.template.metadata.annotations.[karpenter.sh/do-not-disrupt]", "true"));
        CU_ASSERT(is_text(set, "spec.template.metadata.annotations.[cluster-autoscaler.kubernetes.io/safe-to-evict]",
                          "false"));
        CU_ASSERT_PTR_NULL(at(set, "spec.template.metadata.labels.[sidecar.istio.io/inject]"));
        cJSON_Delete(set);
        cJSON_Delete(pod);
    }
    CU_ASSERT_EQUAL(op_platform_parse("nomad", &options.platform, &err), DL_EINVAL);
    dl_spec_free(spec);
}

static void test_a_stock_image_gets_the_package_and_a_user(void)
{
    struct dl_spec *spec =
        parse("  learners: {pools: [{name: p, replicas: 1, template: {spec: {imagePullSecrets: [{name: b}], "
              "initContainers: [{name: diloco-package}], containers: [{name: learner, image: t, "
              "command: [x], resources: {limits: {memory: 1Gi, nvidia.com/gpu: 1}}}]}}}]}\n");
    options.pull_secrets = "a,b";
    for (int is_openshift = 0; is_openshift < 2; is_openshift++) {
        options.platform = is_openshift ? OP_PLATFORM_OPENSHIFT : OP_PLATFORM_KUBERNETES;
        cJSON *pod = pod_of(spec, OP_LEARNER, 0);
        CU_ASSERT(is_text(pod, "spec.initContainers.0.image", "worker:1"));
        CU_ASSERT(is_text(pod, "spec.initContainers.0.resources.limits.memory", "1Gi"));
        CU_ASSERT_PTR_NULL(at(pod, "spec.initContainers.0.resources.limits.[nvidia.com/gpu]"));
        CU_ASSERT_EQUAL(at(pod, "spec.securityContext.runAsUser") == NULL, is_openshift);
        CU_ASSERT(is_text(pod, "spec.imagePullSecrets.1.name", "a") && at(pod, "spec.imagePullSecrets.2") == NULL);
        cJSON_Delete(pod);
    }
    cJSON *set = part_of(spec, OP_OWNED_SET, 1);
    CU_ASSERT(is_text(set, "spec.template.spec.imagePullSecrets.1.name", "b"));
    cJSON_Delete(set);
    options.pull_secrets = NULL;
    options.platform = OP_PLATFORM_KUBERNETES;
    dl_spec_free(spec);
}

static void test_syncer_names_leave_room_for_the_search_domain(void)
{
    struct dl_spec *spec = parse(POOL("", TRAINER("")));
    snprintf(spec->name, sizeof spec->name, "%045d", 0);
    for (int length = 61; length <= 63; length++) {
        snprintf(spec->namespace_name, sizeof spec->namespace_name, "%0*d", length, 0);
        cJSON *pod = pod_of(spec, OP_LEARNER, 0);
        const char *url = dl_json_text(with(at(pod, "spec.containers.0.env"), "name", "DILOCO_ENDPOINTS"), "value", "");
        size_t host = strlen(url) - strlen("wss://:7000");
        CU_ASSERT(host + (size_t)length + strlen("..svc.cluster.local") <= 253);
        CU_ASSERT_PTR_NOT_NULL(strstr(url, length == 61 ? "0.svc:7000" : "0-syncer:7000"));
        cJSON_Delete(pod);
    }
    dl_spec_free(spec);
}

static void test_bucket_secret_is_mounted(void)
{
    struct dl_spec *spec = parse(POOL(
        "", TRAINER("")) "  bucket: {url: 's3://runs', secretName: keys}\n"
                         "  syncer: {template: {spec: {containers: [{name: syncer, env: [{name: AWS_REGION}]}]}}}\n");
    cJSON *set = part_of(spec, OP_OWNED_SET, 1);
    const cJSON *pod = at(set, "spec.template.spec"), *variables = at(pod, "containers.0.env");
    CU_ASSERT(is_text(with(at(pod, "volumes"), "name", "diloco-bucket"), "secret.secretName", "keys"));
    CU_ASSERT(is_text(with(at(pod, "containers.0.volumeMounts"), "name", "diloco-bucket"), "mountPath",
                      dl_json_text(with(variables, "name", "DILOCO_BUCKET_SECRET_DIR"), "value", "")));
    CU_ASSERT(is_text(with(variables, "name", "DILOCO_BUCKET_OVERRIDES"), "value", "AWS_REGION,DILOCO_SHARD"));
    cJSON_Delete(set);
    dl_spec_free(spec);
}

UNIT_MAIN("objects_platforms",
          {"a stock image gets the package and a user", test_a_stock_image_gets_the_package_and_a_user},
          {"syncer names leave room for the search domain", test_syncer_names_leave_room_for_the_search_domain},
          {"a trainer that asks for another architecture gets no agent",
           test_a_trainer_that_asks_for_another_architecture_gets_no_agent},
          {"Karpenter can replace a node without our label", test_karpenter_can_replace_a_node_without_our_label},
          {"the bucket's Secret is mounted", test_bucket_secret_is_mounted},
          {"one pod with eight GPUs", test_one_pod_with_eight_gpus},
          {"variables follow what they refer to", test_variables_follow_what_they_refer_to},
          {"a Volcano group has priority and resources", test_volcano_group},
          {"avoided nodes restrict every term", test_avoided_nodes_restrict_every_term},
          {"no pod changes a read-only claim", test_no_pod_changes_a_read_only_claim},
          {"one claim holds data and results", test_one_claim_holds_data_and_results},
          {"a pod that names each claim once can write to them",
           test_a_pod_that_names_each_claim_once_can_write_to_them},
          {"requests follow claimed GPUs", test_requests_follow_claimed_gpus},
          {"a trainer gets the whole grace period", test_a_trainer_gets_the_whole_grace_period},
          {"Karpenter can provision for learners", test_karpenter_can_provision_for_learners},
          {"a fixed pool tolerates the spot nodes that it selects",
           test_a_fixed_pool_tolerates_the_spot_nodes_that_it_selects},
          {"the evaluator claims no GPU", test_evaluator_claims_no_gpu}, {"managed platforms", test_platforms})
