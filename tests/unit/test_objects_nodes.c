/* Tests which nodes a pod may use, which pools displace each other, and that security defaults give way. */
#include "common/mem.h"
#include "operator/reconcile/conditions.h"
#include "operator/reconcile/pod_events.h"
#include "operator/render/export_pod.h"
#include "operator/render/node_match.h"
#include "tests/unit/objects_rig.h"

/* Parses JSON that is written with single quotes. */
static cJSON *json(const char *text)
{
    DL_AUTO_FREE char *copy = strdup(text);
    for (char *at = copy; at != NULL && *at != 0; at++) {
        *at = *at == '\'' ? (char)'"' : *at;
    }
    cJSON *tree = cJSON_Parse(copy);
    CU_ASSERT_PTR_NOT_NULL_FATAL(tree);
    return tree;
}

#define REQUIRES(terms)                                                                                                \
    "{'affinity':{'nodeAffinity':{'requiredDuringSchedulingIgnoredDuringExecution':{'nodeSelectorTerms':[" terms "]}}" \
    "}}"
#define RULE(key, operator, values)                                                                                    \
    "{'matchExpressions':[{'key':'" key "','operator':'" operator"','values':[" values "]}]}"
#define TAINTED(effect) "{'spec':{'taints':[{'key':'k','value':'v','effect':'" effect "'}]}}"
#define LABELED "{'metadata':{'name':'n','labels':{'a':'1'}}}"

static void test_a_node_admits_what_the_scheduler_would_place(void)
{
    static const struct {
        const char *node, *pod;
        bool admits;
    } rows[] = {
        {LABELED, "{}", true},
        {LABELED, "{'nodeSelector':{'a':'1'}}", true},
        {LABELED, "{'nodeSelector':{'a':'1','b':'2'}}", false},
        {LABELED, REQUIRES(RULE("a", "In", "'2'")), false},
        {LABELED, REQUIRES(RULE("a", "In", "'2'") "," RULE("a", "Exists", "")), true},
        {LABELED, REQUIRES(RULE("b", "NotIn", "'1'")), true},
        {LABELED, REQUIRES(RULE("a", "NotIn", "'1'")), false},
        {LABELED, REQUIRES(RULE("a", "DoesNotExist", "")), false},
        {LABELED, REQUIRES(RULE("a", "Gt", "'0'")), true},
        {LABELED, REQUIRES(RULE("a", "Lt", "'1'")), false},
        {LABELED, REQUIRES("{'matchFields':[{'key':'metadata.name','operator':'NotIn','values':['n']}]}"), false},
        {"{'spec':{'unschedulable':true}}", "{}", false},
        {TAINTED("PreferNoSchedule"), "{}", true},
        {TAINTED("NoSchedule"), "{}", false},
        {TAINTED("NoSchedule"), "{'tolerations':[{'operator':'Exists'}]}", true},
        {TAINTED("NoSchedule"), "{'tolerations':[{'key':'k','value':'v'}]}", true},
        {TAINTED("NoSchedule"), "{'tolerations':[{'key':'k','value':'w'}]}", false},
        {TAINTED("NoExecute"), "{'tolerations':[{'key':'k','operator':'Exists','effect':'NoSchedule'}]}", false},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        DL_AUTO_JSON cJSON *node = json(rows[i].node);
        DL_AUTO_JSON cJSON *pod = json(rows[i].pod);
        CU_ASSERT_EQUAL(op_node_admits(node, pod), rows[i].admits);
    }
}

static void test_the_operator_displaces_only_where_the_scheduler_does_not(void)
{
    struct dl_spec *spec = parse("  learners:\n    pools:\n"
                                 "    - {name: plain, replicas: 1, template: {spec: {nodeSelector: {gpu: a}}}}\n"
                                 "    - {name: claims, replicas: 1, template: {spec: {nodeSelector: {gpu: a},\n"
                                 "        resourceClaims: [{name: g, resourceClaimTemplateName: t}]}}}\n"
                                 "    - {name: elsewhere, replicas: 1, scavenge: {max: 2},\n"
                                 "        template: {spec: {nodeSelector: {gpu: b}}}}\n");
    CU_ASSERT_EQUAL(op_pools_displaced_by(spec, 0, true), 0);
    CU_ASSERT_EQUAL(op_pools_displaced_by(spec, 0, false), 3);
    CU_ASSERT_EQUAL(op_pools_displaced_by(spec, 1, true), 3);
    CU_ASSERT_EQUAL(op_pools_displaced_by(spec, 2, true), 4);
    dl_spec_free(spec);
}

static void test_a_booting_node_holds_no_learner_back(void)
{
    const int64_t now_ns = INT64_C(1800000000000000000);
    struct op_pod pod = {.kind = OP_SYNCER, .is_unschedulable = true, .created_ns = now_ns, .message = "0/1 nodes"};
    const struct op_pod_events none = {0};
    CU_ASSERT_EQUAL(op_syncer_expected_from_ns(&pod, &none, false, now_ns), INT64_MAX);
    CU_ASSERT_EQUAL(op_syncer_expected_from_ns(&pod, &none, true, now_ns), now_ns);
    snprintf(pod.message, sizeof pod.message, "pod has unbound immediate PersistentVolumeClaims");
    CU_ASSERT_EQUAL(op_syncer_expected_from_ns(&pod, &none, true, now_ns), INT64_MAX);
}

/* A container's setting overrides its pod's. */
static const cJSON *setting(const cJSON *pod, const cJSON *container, const char *name)
{
    const cJSON *own = at(at(container, "securityContext"), name);
    return own != NULL ? own : at(at(pod, "spec.securityContext"), name);
}

static void test_security_defaults_give_way(void)
{
    enum { IMAGE = -1 }; /* The user is the image's. */
    static const struct {
        const char *pod, *container;
        int user;
        bool may_escalate;
    } rows[] = {
        {"{}", "{}", 65532, false},
        {"{}", "{capabilities: {add: [NET_BIND_SERVICE]}}", 65532, false},
        {"{}", "{capabilities: {add: [IPC_LOCK]}}", 65532, false},
        {"{}", "{runAsUser: 0, capabilities: {add: [IPC_LOCK]}}", 0, false},
        {"{}", "{capabilities: {add: [CAP_SYS_ADMIN]}}", 65532, true},
        {"{}", "{privileged: true}", 0, true},
        {"{}", "{runAsUser: 0}", 0, false},
        {"{}", "{runAsUser: 7, capabilities: {add: [IPC_LOCK]}}", 7, false},
        {"{runAsUser: 7}", "{privileged: true}", 7, true},
        {"{runAsNonRoot: true}", "{capabilities: {add: [IPC_LOCK]}}", 65532, false},
        {"{runAsUser: 0}", "{}", 0, false},
        {"{runAsNonRoot: false}", "{}", IMAGE, false},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        char text[1024];
        snprintf(text, sizeof text,
                 "  learners: {pools: [{name: p, replicas: 1, template: {spec: {securityContext: %s,\n"
                 "    initContainers: [{name: diloco-package}, {name: side, image: s, securityContext: %s}],\n"
                 "    containers: [{name: learner, image: t, command: [c], securityContext: %s}]}}}]}\n",
                 rows[i].pod, rows[i].container, rows[i].container);
        struct dl_spec *spec = parse(text);
        DL_AUTO_JSON cJSON *pod = pod_of(spec, OP_LEARNER, 0);
        const cJSON *learner = at(pod, "spec.containers.0");
        const cJSON *containers[] = {learner, with(at(pod, "spec.initContainers"), "name", "side")};
        for (size_t j = 0; j < DL_COUNT_OF(containers); j++) {
            const cJSON *user = setting(pod, containers[j], "runAsUser");
            CU_ASSERT_EQUAL(user != NULL ? user->valueint : IMAGE, rows[i].user);
            CU_ASSERT_EQUAL(cJSON_IsTrue(setting(pod, containers[j], "runAsNonRoot")), rows[i].user > 0);
        }
        CU_ASSERT_EQUAL(!cJSON_IsFalse(setting(pod, learner, "allowPrivilegeEscalation")), rows[i].may_escalate);
        dl_spec_free(spec);
    }
}

/* Without a toleration of its own for a dead node's taint, the API server would add one that matches. */
static void test_the_download_pod_avoids_dead_nodes(void)
{
    static const char *const keys[] = {"nvidia.com/gpu", "node.kubernetes.io/unreachable",
                                       "node.kubernetes.io/not-ready"};
    DL_AUTO_FREE char *text = NULL;
    const struct op_download_pod download = {.job = "demo", .name = "reader"};
    CU_ASSERT_EQUAL_FATAL(op_render_output_reader(&download, "syncer:1", &text, NULL), DL_OK);
    DL_AUTO_JSON cJSON *pod = cJSON_Parse(text);
    for (size_t i = 0; i < DL_COUNT_OF(keys); i++) {
        char json[256];
        snprintf(json, sizeof json,
                 "{\"metadata\":{\"labels\":{\"kubernetes.io/os\":\"linux\"}},"
                 "\"spec\":{\"taints\":[{\"key\":\"%s\",\"effect\":\"%s\"}]}}",
                 keys[i], i == 0 ? "NoSchedule" : "NoExecute");
        DL_AUTO_JSON cJSON *node = cJSON_Parse(json);
        CU_ASSERT_EQUAL(op_node_admits(node, dl_json_member(pod, "spec")), i == 0);
        CU_ASSERT(i == 0 || strstr(text, keys[i]) != NULL);
    }
}

UNIT_MAIN("objects_nodes", {"the download pod avoids dead nodes", test_the_download_pod_avoids_dead_nodes},
          {"a node admits what the scheduler would place", test_a_node_admits_what_the_scheduler_would_place},
          {"the operator displaces only where the scheduler does not",
           test_the_operator_displaces_only_where_the_scheduler_does_not},
          {"a booting node holds no learner back", test_a_booting_node_holds_no_learner_back},
          {"security defaults give way", test_security_defaults_give_way})
