/* Tests the requests, tolerations and visible devices of learners with and without GPUs. */
#include "common/mem.h"
#include "operator/reconcile/conditions.h"
#include "tests/unit/objects_rig.h"

#define CLAIM "resources: {claims: [{name: gpus}]}"
#define FROM(template) "resourceClaims: [{name: gpus, resourceClaimTemplateName: " template "}]"

static struct dl_spec *job_with(const char *evaluator, const char *container, const char *pod)
{
    char text[1024];
    snprintf(text, sizeof text,
             "  evaluator: {command: [evaluate], %s}\n  learners: {pools: [{name: p, replicas: 1, template: {spec: "
             "{initContainers: [{name: diloco-package}], "
             "containers: [{name: learner, image: own, command: [torchrun], %s}], %s}}}]}\n",
             evaluator, container, pod);
    return parse(text);
}

static cJSON *learner_with(const char *container, const char *pod)
{
    struct dl_spec *spec = job_with("", container, pod);
    cJSON *rendered = pod_of(spec, OP_LEARNER, 0);
    dl_spec_free(spec);
    return rendered;
}

static const cJSON *visible_devices(const cJSON *pod)
{
    return with(at(pod, "spec.containers.0.env"), "name", "NVIDIA_VISIBLE_DEVICES");
}

static void test_gpu_learners_get_requests_and_tolerations(void)
{
    cJSON *pod = learner_with("resources: {limits: {nvidia.com/gpu: 8}}", "");
    CU_ASSERT(is_text(pod, "spec.containers.0.resources.requests.cpu", "4000m"));
    CU_ASSERT(is_text(pod, "spec.containers.0.resources.requests.memory", "16384Mi"));
    CU_ASSERT(is_text(pod, "spec.initContainers.0.resources.requests.cpu", "4000m")); /* A quota asks for both. */
    CU_ASSERT(is_text(with(at(pod, "spec.tolerations"), "key", "nvidia.com/gpu"), "effect", "NoSchedule"));
    CU_ASSERT_PTR_NULL(visible_devices(pod));
    cJSON_Delete(pod);
    pod = learner_with("resources: {limits: {nvidia.com/mig-1g.10gb: 1, memory: 1Gi}, requests: {cpu: \"3\"}}", "");
    CU_ASSERT(is_text(pod, "spec.containers.0.resources.requests.cpu", "3"));
    CU_ASSERT_PTR_NULL(at(pod, "spec.containers.0.resources.requests.memory"));
    CU_ASSERT(with(at(pod, "spec.tolerations"), "key", "nvidia.com/gpu") != NULL && visible_devices(pod) == NULL);
    cJSON_Delete(pod);
}

static void fill_catalog(void)
{
    static cJSON *templates, *classes;
    templates = templates != NULL
                    ? templates
                    : cJSON_Parse("{\"eight\":{\"devices\":{\"requests\":[{\"name\":\"a\",\"exactly\":{"
                                  "\"deviceClassName\":\"gpu.nvidia.com\",\"count\":8}},"
                                  "{\"name\":\"b\",\"exactly\":{\"deviceClassName\":\"nic\",\"count\":4}}]}},"
                                  "\"either\":{\"devices\":{\"requests\":[{\"name\":\"a\",\"firstAvailable\":[{"
                                  "\"deviceClassName\":\"big\",\"count\":4},"
                                  "{\"deviceClassName\":\"gpu.nvidia.com\",\"count\":8}]}]}}}");
    classes =
        classes != NULL
            ? classes
            : cJSON_Parse(
                  "{\"big\":{\"extendedResourceName\":\"example.com/big\",\"selectors\":[{\"cel\":{\"expression\":"
                  "\"device.driver == 'gpu.nvidia.com'\"}}]}}");
    catalog = (struct op_device_catalog){.templates = templates, .classes = classes};
}

static const cJSON *processes(const cJSON *pod)
{
    return with(at(pod, "spec.containers.0.env"), "name", OP_ENV_PROCESSES);
}

static void test_a_gpu_is_a_gpu_however_it_is_requested(void)
{
    static const struct {
        const char *container, *pod, *processes, *cpu;
    } rows[] = {
        {"resources: {limits: {nvidia.com/gpu: 8}}", "", "8", "4000m"},
        {"resources: {limits: {deviceclass.resource.kubernetes.io/gpu.nvidia.com: 8}}", "", "8", "4000m"},
        {"resources: {limits: {deviceclass.resource.kubernetes.io/big: 2}}", "", "2", "1000m"},
        {CLAIM, FROM("eight"), "8", "4000m"},
        {CLAIM, FROM("either"), "auto", "2000m"},
        {CLAIM, FROM("unknown"), "auto", "500m"},
    };
    fill_catalog();
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct dl_spec *spec = job_with("", rows[i].container, rows[i].pod);
        DL_AUTO_JSON cJSON *learner = pod_of(spec, OP_LEARNER, 0);
        DL_AUTO_JSON cJSON *evaluator = pod_of(spec, OP_EVALUATOR, 0);
        CU_ASSERT(is_text(processes(learner), "value", rows[i].processes));
        CU_ASSERT(is_text(learner, "spec.containers.0.resources.requests.cpu", rows[i].cpu));
        CU_ASSERT(with(at(learner, "spec.tolerations"), "key", "nvidia.com/gpu") != NULL);
        CU_ASSERT(is_text(evaluator, "spec.containers.0.resources.requests.cpu", "500m"));
        CU_ASSERT(i == DL_COUNT_OF(rows) - 1 || is_text(processes(evaluator), "value", "1"));
        dl_spec_free(spec);
    }
}

static void test_the_evaluator_claims_one_gpu(void)
{
    char name[OP_CHILD_NAME_MAX];
    fill_catalog();
    struct dl_spec *spec = job_with("", CLAIM, FROM("eight"));
    const struct op_render render = {.spec = spec, .job_uid = "uid-1", .options = &options, .catalog = catalog};
    DL_AUTO_FREE char *text = op_render_evaluator_claim(&render, name);
    DL_AUTO_JSON cJSON *template = cJSON_Parse(text);
    DL_AUTO_JSON cJSON *pod = pod_of(spec, OP_EVALUATOR, 0);
    CU_ASSERT(is_text(pod, "spec.resourceClaims.0.resourceClaimTemplateName", name));
    CU_ASSERT(is_number(template, "spec.spec.devices.requests.0.exactly.count", 1));
    CU_ASSERT(at(template, "spec.spec.devices.requests.1") == NULL && at(template, "metadata.ownerReferences") != NULL);
    dl_spec_free(spec);
}

static void test_an_evaluator_without_gpus_sees_none(void)
{
    struct dl_spec *spec =
        job_with("resources: {requests: {cpu: 1}}",
                 "resources: {limits: {nvidia.com/gpu: 8}}, env: [{name: NVIDIA_VISIBLE_DEVICES, value: all}]",
                 "runtimeClassName: nvidia");
    DL_AUTO_JSON cJSON *pod = pod_of(spec, OP_EVALUATOR, 0);
    CU_ASSERT(is_text(visible_devices(pod), "value", "void"));
    dl_spec_free(spec);
}

static void test_mps_keeps_its_shared_memory(void)
{
    DL_AUTO_JSON cJSON *plain = learner_with("", "");
    DL_AUTO_JSON cJSON *mps = learner_with("", "nodeSelector: {nvidia.com/gpu.sharing-strategy: mps}");
    CU_ASSERT(with(at(plain, "spec.containers.0.volumeMounts"), "mountPath", "/dev/shm") != NULL);
    CU_ASSERT(with(at(mps, "spec.containers.0.volumeMounts"), "mountPath", "/dev/shm") == NULL);
}

static void test_a_learner_without_gpus_sees_none(void)
{
    cJSON *pod = learner_with("", "");
    CU_ASSERT(is_text(visible_devices(pod), "value", "void"));
    CU_ASSERT_PTR_NULL(with(at(pod, "spec.tolerations"), "key", "nvidia.com/gpu"));
    cJSON_Delete(pod);
    pod = learner_with("", "resourceClaims: [{name: gpu, resourceClaimTemplateName: gpu}]");
    CU_ASSERT_PTR_NULL(visible_devices(pod));
    cJSON_Delete(pod);
}

static void test_a_quota_that_needs_amounts_says_to_set_them(void)
{
    struct op_problem problem;
    op_problem_of_refusal(OP_REFUSED_FORBIDDEN, "Pod a",
                          "pods \"a\" is forbidden: failed quota: team: must specify limits.cpu for: learner",
                          &problem);
    CU_ASSERT_STRING_EQUAL(op_problem_reason(problem.kind), "QuotaExceeded");
    CU_ASSERT(strstr(problem.message, "limits.cpu") != NULL && strstr(problem.message, "under resources") != NULL);
}

UNIT_MAIN("objects_gpus", {"GPU learners get requests and tolerations", test_gpu_learners_get_requests_and_tolerations},
          {"a GPU is a GPU, however it is requested", test_a_gpu_is_a_gpu_however_it_is_requested},
          {"the evaluator claims one GPU", test_the_evaluator_claims_one_gpu},
          {"an evaluator without GPUs sees none", test_an_evaluator_without_gpus_sees_none},
          {"MPS keeps its shared memory", test_mps_keeps_its_shared_memory},
          {"a learner without GPUs sees none", test_a_learner_without_gpus_sees_none},
          {"a quota that needs amounts says to set them", test_a_quota_that_needs_amounts_says_to_set_them})
