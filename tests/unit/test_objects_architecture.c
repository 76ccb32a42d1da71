/* Pods that run our images select the CPU architecture that those were built for. */
#include "common/mem.h"
#include "operator/render/architecture.h"
#include "operator/render/export_pod.h"
#include "tests/unit/objects_rig.h"

#define SELECTOR "spec.nodeSelector.[kubernetes.io/arch]"
#define RULE(rule) "{matchExpressions: [{key: kubernetes.io/arch, operator: " rule "}]}"
#define REQUIRING(terms)                                                                                               \
    "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [" terms "]}}}"
#define TRAINER "containers: [{name: learner, image: mine, command: [train]}], "
#define ANYWHERE "nodeSelector: {disk: fast}"

static const struct {
    const char *text;
    bool allows_amd64;
} placements[] = {
    {ANYWHERE, true},
    {"nodeSelector: {kubernetes.io/arch: amd64}", true},
    {"nodeSelector: {kubernetes.io/arch: arm64}", false},
    {"nodeSelector: {beta.kubernetes.io/arch: arm64}", false},
    {REQUIRING(RULE("In, values: [arm64]")), false},
    {REQUIRING(RULE("In, values: [arm64, amd64]")), true},
    {REQUIRING(RULE("In, values: [arm64]") ", " RULE("Exists")), true},
    {REQUIRING(RULE("NotIn, values: [amd64]")), false},
    {REQUIRING(RULE("NotIn, values: [arm64]")), true},
};

struct pod_kind {
    enum op_kind kind;
    const char *pool, *containers;
    bool is_spare;
};

/* Returns NULL if the pod is refused. */
static cJSON *pod_with(const struct pod_kind *kind, const char *placement, const char *architectures)
{
    char manifest[1024];
    bool is_syncer = kind->kind == OP_SYNCER;
    snprintf(manifest, sizeof manifest,
             "  syncer: {template: {spec: {%s}}}\n  learners: {pools: [{name: p, replicas: 1, %s template: {spec: "
             "{%s%s}}}]}\n",
             is_syncer ? placement : "", kind->pool, kind->containers, is_syncer ? "" : placement);
    struct dl_spec *spec = parse(manifest);
    options.architectures = architectures;
    const struct op_render render = {.spec = spec, .job_uid = "uid", .options = &options};
    const struct op_pod_id id = {.kind = kind->kind, .incarnation = 1, .pods = 1, .is_spare = kind->is_spare};
    DL_AUTO_FREE char *text = NULL;
    struct dl_err err = {.text = ""};
    enum dl_rc rc =
        is_syncer ? op_render_syncer_pod(&render, &text, &err) : op_render_pod(&render, &id, 0, &text, &err);
    dl_spec_free(spec);
    if (rc != DL_OK) {
        CU_ASSERT_PTR_NOT_NULL(strstr(err.text, is_syncer ? "spec.syncer.template" : "pools[p].template"));
        CU_ASSERT_PTR_NOT_NULL(strstr(err.text, "built only for amd64"));
        return NULL;
    }
    return cJSON_Parse(text);
}

static void test_one_architecture_is_selected_and_the_other_refused(void)
{
    static const struct pod_kind kinds[] = {
        {OP_SYNCER, "", "", false},
        {OP_LEARNER, "", "", false},
        {OP_EVALUATOR, "", "", false},
        {OP_LEARNER, "", TRAINER "initContainers: [{name: " OP_PACKAGE_CONTAINER "}], ", false},
        {OP_LEARNER, "podsPerLearner: 2, minPodsPerLearner: 1,", TRAINER, false},
    };
    for (size_t k = 0; k < DL_COUNT_OF(kinds); k++) {
        for (size_t p = 0; p < DL_COUNT_OF(placements); p++) {
            cJSON *one = pod_with(&kinds[k], placements[p].text, "amd64");
            cJSON *both = pod_with(&kinds[k], placements[p].text, "amd64,arm64");
            cJSON *unknown = pod_with(&kinds[k], placements[p].text, NULL);
            CU_ASSERT(placements[p].allows_amd64 ? is_text(one, SELECTOR, "amd64") : one == NULL);
            CU_ASSERT(both != NULL && cJSON_Compare(both, unknown, true));
            cJSON_Delete(one);
            cJSON_Delete(both);
            cJSON_Delete(unknown);
        }
    }
}

static void test_a_trainer_in_its_own_image_runs_anywhere(void)
{
    const struct pod_kind trainer = {OP_LEARNER, "", TRAINER, false};
    for (size_t p = 0; p < DL_COUNT_OF(placements); p++) {
        cJSON *one = pod_with(&trainer, placements[p].text, "amd64");
        cJSON *both = pod_with(&trainer, placements[p].text, "amd64,arm64");
        CU_ASSERT(one != NULL && op_architecture_is_allowed(at(one, "spec"), "amd64") == placements[p].allows_amd64);
        CU_ASSERT_EQUAL(at(one, "spec.initContainers") == NULL, op_architecture_is_allowed(at(one, "spec"), "arm64"));
        CU_ASSERT(is_text(both, "spec.initContainers.0.name", "diloco-agent"));
        cJSON_Delete(one);
        cJSON_Delete(both);
    }
}

static void check_selects_arm64(char *text)
{
    cJSON *pod = cJSON_Parse(text);
    CU_ASSERT(is_text(pod, SELECTOR, "arm64"));
    cJSON_Delete(pod);
    free(text);
}

static void test_spares_and_export_pods_select_it_too(void)
{
    const struct pod_kind kind = {OP_LEARNER, "podsPerLearner: 2, minPodsPerLearner: 1,", TRAINER, true};
    cJSON *spare = pod_with(&kind, ANYWHERE, "arm64");
    CU_ASSERT(is_text(spare, SELECTOR, "arm64") && is_text(spare, "spec.nodeSelector.disk", "fast"));
    cJSON_Delete(spare);

    struct dl_spec *spec = parse("  syncer: {shards: 1}\n");
    const struct op_render render = {.spec = spec, .job_uid = "uid", .options = &options};
    const struct op_pod reader = {.address = "10.0.0.1"}, *readers[] = {&reader};
    char *text = NULL;
    for (uint32_t index = 0; index < 2; index++) { /* The reader, then the writer. */
        CU_ASSERT_EQUAL_FATAL(op_render_export_pod(&render, index, 1, readers, &text, NULL), DL_OK);
        check_selects_arm64(text);
    }
    CU_ASSERT_EQUAL_FATAL(op_render_owned(&render, OP_OWNED_OUTPUT, "", 1, &text, NULL), DL_OK);
    cJSON *claim = cJSON_Parse(text);
    CU_ASSERT(is_text(claim, "metadata.annotations.[" OP_ANNOTATION_ARCHITECTURE "]", "arm64"));
    cJSON_Delete(claim);
    free(text);
    const struct op_download_pod download = {.job = "demo", .name = "reader", .architecture = "arm64"};
    CU_ASSERT_EQUAL_FATAL(op_render_output_reader(&download, "syncer:1", &text, NULL), DL_OK);
    check_selects_arm64(text);
    dl_spec_free(spec);
}

UNIT_MAIN("objects_architecture",
          {"one architecture is selected and the other refused",
           test_one_architecture_is_selected_and_the_other_refused},
          {"a trainer in its own image runs anywhere", test_a_trainer_in_its_own_image_runs_anywhere},
          {"spares and export pods select it too", test_spares_and_export_pods_select_it_too})
