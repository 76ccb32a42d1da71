/* Renders the pod of a user's evaluator from each kind of pool. */
#include "common/mem.h"
#include "tests/unit/objects_rig.h"

#define POOL(fields, pod, container)                                                                                   \
    "  learners: {pools: [{name: p, replicas: 1, " fields "template: {spec: {" pod "containers: [{name: learner, "     \
    "image: mine, args: [x], env: [{name: PET_NPROC_PER_NODE, value: '8'}], " container "}]}}}]}\n"
#define GPUS "resources: {requests: {nvidia.com/gpu: 8}, limits: {nvidia.com/gpu: 8}}"
#define CLAIMED POOL("", "resourceClaims: [{name: g}], ", "resources: {claims: [{name: g}]}")
#define EVALUATOR(more) "  evaluator: {command: [eval]" more "}\n"

static void test_pools(void)
{
    static const struct {
        const char *job, *processes, *present, *absent;
    } rows[] = {
        {POOL("", "", GPUS) EVALUATOR(""), "1", "\"supervise\",\"eval\"]", "diloco-output"},
        {POOL("", "", GPUS) EVALUATOR(", resources: {limits: {nvidia.com/gpu: 2}}"), "2", "gpu\":2", "gpu\":8"},
        {POOL("", "", GPUS) EVALUATOR(", resources: {}"), "", "\"void\"", "nvidia.com"},
        {POOL("", "initContainers: [{name: i, image: i, " GPUS "}], ", GPUS) EVALUATOR(""), "1", "gpu\":1", "gpu\":8"},
        {CLAIMED EVALUATOR(""), "8", "resourceClaims", "\"void\""},
        {CLAIMED EVALUATOR(", resources: {}"), "", "\"void\"", "resourceClaims"},
        {POOL("podsPerLearner: 4, minPodsPerLearner: 1, ", "", GPUS) EVALUATOR(""), "1", "supervise", "PET_NNODES"},
        {POOL("gang: {scheduler: kueue, queue: q}, ", "", GPUS) EVALUATOR(""), "1", "queue-name\":\"q", "pod-group"},
        {POOL("", "", "command: [python3, " OP_START_SCRIPT ", --requirements, r, '--', train.py, '--']") EVALUATOR(""),
         "", "\"r\",\"--\",\"eval\"]", "train.py"},
    };
    options.scavenge_priority_class = "low";
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct dl_spec *spec = parse(rows[i].job);
        DL_AUTO_JSON cJSON *pod = pod_of(spec, OP_EVALUATOR, 0);
        DL_AUTO_FREE char *text = cJSON_PrintUnformatted(pod);
        const cJSON *own = at(pod, "spec.containers.0"), *variables = at(own, "env");
        CU_ASSERT(strstr(text, rows[i].present) != NULL && strstr(text, rows[i].absent) == NULL);
        CU_ASSERT_STRING_EQUAL(dl_json_text(with(variables, "name", "PET_NPROC_PER_NODE"), "value", ""),
                               rows[i].processes);
        CU_ASSERT(is_text(own, "image", "mine") && is_text(pod, "spec.priorityClassName", "low"));
        CU_ASSERT(at(own, "args") == NULL && with(variables, "name", "DILOCO_LEARNER") == NULL);
        dl_spec_free(spec);
    }
}

/* Older images reject unknown fields, and a changed digest would restart syncers or learners. */
static void test_other_pods_see_nothing(void)
{
    struct dl_spec *plain = parse(CLAIMED), *spec = parse(CLAIMED EVALUATOR(", resources: {}"));
    spec->learners.after_training_seconds = 7200;
    DL_AUTO_JSON cJSON *file = part_of(spec, OP_OWNED_SPEC, 1);
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(file);
    CU_ASSERT(strstr(text, "evaluator") == NULL && strstr(text, "afterTraining") == NULL);
    CU_ASSERT_EQUAL(op_spec_digest(plain), op_spec_digest(spec));
    CU_ASSERT_EQUAL(op_pod_revision(plain, OP_LEARNER, 0), op_pod_revision(spec, OP_LEARNER, 0));
    dl_spec_free(plain);
    dl_spec_free(spec);
}

static void test_refusals(void)
{
    static const char *const rows[][2] = {{EVALUATOR(""), "built-in trainer"},
                                          {CLAIMED EVALUATOR("") "  invitation: lab\n", "inviting job"}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct dl_err err;
        struct dl_spec *spec = parse(rows[i][0]);
        CU_ASSERT(op_render_check(spec, &err) == DL_EINVAL && strstr(err.text, rows[i][1]) != NULL);
        dl_spec_free(spec);
    }
}

UNIT_MAIN("objects_evaluator", {"it gets the learner's environment and its own resources", test_pools},
          {"syncers and learners are not affected", test_other_pods_see_nothing},
          {"jobs that cannot have one are refused", test_refusals})
