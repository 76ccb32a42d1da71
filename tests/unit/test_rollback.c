/* Tests `diloco rollback` against a fake API server: the test plays the operator, which suspends the job, and the
 * kubelet, which runs the pod. The pod is right, the job ends up as it was found, and whatever fails leaves it so that
 * the same command goes on. */
#include <stdlib.h>
#include <string.h>

#include "cli/cluster/rollback.h"
#include "common/clock.h"
#include "tests/unit/fake_api.h"
#include "tests/unit/unit.h"

#define JOB "/apis/diloco.dev/v1alpha1/namespaces/a/decoupleddilocojobs/demo"
#define SET "/apis/apps/v1/namespaces/a/statefulsets/demo-syncer"
#define PODS "/api/v1/namespaces/a/pods/"
#define POD PODS "demo-rollback-0"
#define DONE                                                                                                           \
    "{\"status\":{\"containerStatuses\":[{\"name\":\"rollback\",\"state\":{\"terminated\":{\"exitCode\":0}}}]}}"

struct world {
    struct fake_api *api;
    struct op_config config;
    struct op_cluster *cluster;
    struct dl_err err;
    const char *second_shard; /* What shard 1 answers instead, unless it is NULL. */
    const char *checkpoints;  /* What a syncer answers; NULL: none does. */
    _Atomic bool has_numbers; /* Numbers of the template are still some in our pod. */
    _Atomic bool revokes;     /* Our pod revokes site lab. */
    const char *pod_status;   /* A patch of our pods: how they fare. */
    const char *check_status; /* The same of those that only look; NULL: they find the checkpoint. */
};

static bool is_check(const cJSON *pod)
{
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(pod);
    return text != NULL && strstr(text, "--check") != NULL;
}

/* Does what the operator and the kubelet would have done by the time of this request. */
static bool play_cluster(void *context, struct fake_conn *conn, const struct fake_request *request)
{
    struct world *w = context;
    if (strstr(request->path, "/proxy/checkpoints") != NULL) {
        if (w->second_shard != NULL && strstr(request->path, "syncer-1") != NULL) {
            return fake_answer(conn, 200, w->second_shard, 0);
        }
        return w->checkpoints != NULL ? fake_answer(conn, 200, w->checkpoints, 0)
                                      : fake_answer_status(conn, 503, "ServiceUnavailable", "no endpoints", 0);
    }
    const char *log = strstr(request->path, "/log");
    if (log != NULL) {
        char path[160];
        snprintf(path, sizeof path, "%.*s", (int)(log - request->path), request->path);
        cJSON *pod = fake_api_get(w->api, path);
        bool looks = is_check(pod);
        cJSON_Delete(pod);
        return fake_answer(conn, 200, looks ? "1.7\n" : "rolled back to checkpoint 1.7\n", 0);
    }
    if (strcmp(request->method, "GET") == 0 && strcmp(request->path, JOB) == 0) {
        cJSON *job = fake_api_get(w->api, JOB);
        if (cJSON_IsTrue(cJSON_GetObjectItem(cJSON_GetObjectItem(job, "spec"), "suspend"))) {
            (void)!fake_api_patch(w->api, JOB, "{\"status\":{\"phase\":\"Suspended\",\"observedGeneration\":9}}");
        }
        cJSON_Delete(job);
    } else if (strcmp(request->method, "GET") == 0 && strncmp(request->path, PODS, strlen(PODS)) == 0) {
        cJSON *pod = fake_api_get(w->api, request->path);
        const cJSON *grace = cJSON_GetObjectItem(cJSON_GetObjectItem(pod, "spec"), "terminationGracePeriodSeconds");
        w->has_numbers = cJSON_IsNumber(grace);
        DL_AUTO_FREE char *text = cJSON_PrintUnformatted(pod);
        w->revokes = text != NULL && strstr(text, "\"/state\",\"--revoke\",\"lab\",\"--shard\"") != NULL;
        const char *status = !is_check(pod) ? w->pod_status : w->check_status != NULL ? w->check_status : DONE;
        cJSON_Delete(pod);
        (void)!fake_api_patch(w->api, request->path, status);
    }
    return false;
}

static void world_start(struct world *w, const char *job)
{
    *w = (struct world){.err = {.text = ""}, .pod_status = DONE};
    w->checkpoints =
        "{\"checkpoints\":[{\"id\":\"1.9\",\"name\":\"\"},{\"id\":\"1.7\",\"name\":\"early\",\"good\":true}]}";
    w->api = fake_api_start(NULL);
    w->api->hook = play_cluster;
    w->api->hook_context = w;
    w->config = fake_api_config(w->api);
    CU_ASSERT_EQUAL_FATAL(op_cluster_open(&w->config, "a", "demo", &w->cluster, &w->err), DL_OK);
    fake_api_put(w->api, JOB, job);
    fake_api_put(
        w->api, SET,
        "{\"metadata\":{\"ownerReferences\":[{\"kind\":\"DecoupledDiLoCoJob\",\"name\":\"demo\",\"uid\":\"u\"}]},"
        "\"spec\":{\"template\":{\"metadata\":{\"labels\":{\"diloco.dev/job\":\"demo\",\"diloco.dev/"
        "role\":\"syncer\"}},"
        "\"spec\":{\"securityContext\":{\"runAsNonRoot\":true},\"terminationGracePeriodSeconds\":15,\"initContainers\":"
        "[{\"name\":\"x\",\"image\":\"x\"}],"
        "\"volumes\":[{\"name\":\"diloco-token\",\"secret\":{\"secretName\":\"s\"}}],"
        "\"containers\":[{\"name\":\"helper\",\"image\":\"h\"},{\"name\":\"syncer\",\"image\":\"registry/syncer:1\","
        "\"args\":[\"--tls\"],\"readinessProbe\":{},\"securityContext\":{\"allowPrivilegeEscalation\":false},"
        "\"volumeMounts\":[{\"name\":\"diloco-token\",\"mountPath\":\"/t\"},"
        "{\"name\":\"state\",\"mountPath\":\"/var/lib/diloco\",\"subPath\":\"here\"}]}]}}}}");
}

static void world_stop(struct world *w)
{
    op_cluster_close(w->cluster);
    fake_api_stop(w->api);
}

static struct op_rollback wanted(const char *checkpoint)
{
    return (struct op_rollback){.checkpoint = checkpoint, .wait_ns = DL_NS_PER_SECOND};
}

static void check_job(struct world *w, bool is_suspended)
{
    cJSON *job = fake_api_get(w->api, JOB);
    const cJSON *notes = cJSON_GetObjectItem(cJSON_GetObjectItem(job, "metadata"), "annotations");
    CU_ASSERT_EQUAL(cJSON_IsTrue(cJSON_GetObjectItem(cJSON_GetObjectItem(job, "spec"), "suspend")), is_suspended);
    CU_ASSERT_PTR_NULL(cJSON_GetObjectItem(notes, OP_ANNOTATION_ROLLBACK));
    CU_ASSERT_EQUAL(fake_api_count(w->api, "/api/v1/namespaces/a/pods", NULL), 0);
    cJSON_Delete(job);
}

static void test_a_job_goes_back_and_on(void)
{
    struct world w;
    world_start(&w, "{\"spec\":{\"syncer\":{\"shards\":2}},\"status\":{\"phase\":\"Running\"}}");
    struct op_rollback early = wanted("early"), good = wanted("good");
    CU_ASSERT_EQUAL(op_rollback_run(w.cluster, &early, &w.err), DL_OK);
    check_job(&w, false);
    CU_ASSERT(w.has_numbers);
    CU_ASSERT_EQUAL(op_rollback_run(w.cluster, &good, &w.err), DL_OK);
    check_job(&w, false);
    CU_ASSERT_EQUAL(fake_api_requests(w.api, "POST", "/pods"), 8); /* One looks and one changes, for each shard. */
    world_stop(&w);
}

static void test_a_suspended_job_stays_so(void)
{
    struct world w;
    world_start(&w, "{\"spec\":{\"suspend\":true}}");
    w.checkpoints = NULL;
    struct op_rollback good = wanted("good");
    CU_ASSERT_EQUAL(op_rollback_run(w.cluster, &good, &w.err), DL_OK);
    check_job(&w, true);
    world_stop(&w);
}

static void test_the_pod(void)
{
    struct world w;
    char *text = NULL;
    world_start(&w, "{}");
    cJSON *tree = fake_api_get(w.api, SET);
    DL_AUTO_FREE char *set = cJSON_PrintUnformatted(tree);
    const struct op_rollback_pod pod = {.job = "demo", .shard = 1, .shards = 2, .checkpoint = "1.7", .mark = "m"};
    CU_ASSERT_EQUAL_FATAL(op_render_rollback(&pod, set, &text, &w.err), DL_OK);
    /* It has the syncers' image and confinement, and nothing that would make it one of them. */
    static const char *const there[] = {"\"name\":\"demo-rollback-1\"",
                                        "\"namespace\":\"a\"",
                                        "\"uid\":\"u\"",
                                        "\"runAsNonRoot\":true",
                                        "\"allowPrivilegeEscalation\":false",
                                        "\"image\":\"registry/syncer:1\"",
                                        "\"diloco.dev/job\":\"demo\"",
                                        "\"restartPolicy\":\"Never\"",
                                        "\"claimName\":\"state-demo-syncer-1\"",
                                        "\"mountPath\":\"/state\"",
                                        "\"subPath\":\"here\"",
                                        "[\"/usr/bin/diloco-export\",\"--state-dir\",\"/state\",",
                                        "\"--roll-back\",\"1.7\",\"--shard\",\"1/2\"]"};
    static const char *const gone[] = {"diloco.dev/role", "diloco-token", "helper",   "initContainers",
                                       "--tls",           "Probe",        "syncer-0", "--check"};
    for (size_t i = 0; i < DL_COUNT_OF(there); i++) {
        CU_ASSERT_PTR_NOT_NULL(strstr(text, there[i]));
    }
    for (size_t i = 0; i < DL_COUNT_OF(gone); i++) {
        CU_ASSERT_PTR_NULL(strstr(text, gone[i]));
    }
    free(text);
    cJSON_Delete(tree);
    world_stop(&w);
}

static void test_the_pod_of_a_job_with_a_bucket_has_its_credentials(void)
{
    static const char set[] =
        "{\"spec\":{\"template\":{\"spec\":{\"volumes\":[{\"name\":\"diloco-token\"},{\"name\":\"diloco-bucket\"},"
        "{\"name\":\"tmp\"}],\"containers\":[{\"name\":\"syncer\",\"env\":[{\"name\":\"AWS_REGION\"}],"
        "\"envFrom\":[{\"secretRef\":{\"name\":\"keys\"}}],\"volumeMounts\":[{\"name\":\"diloco-token\"},"
        "{\"name\":\"diloco-bucket\"},{\"name\":\"tmp\",\"mountPath\":\"/tmp\"},"
        "{\"name\":\"state\",\"mountPath\":\"/var/lib/diloco\"}]}]}}}}";
    static const char *const credentials[] = {"\"keys\"", "AWS_REGION", "diloco-bucket"};
    for (int has_bucket = 0; has_bucket < 2; has_bucket++) {
        struct dl_err err;
        DL_AUTO_FREE char *text = NULL;
        const struct op_rollback_pod pod = {
            .job = "demo", .shards = 1, .checkpoint = "1.7", .has_bucket = has_bucket, .mark = "m"};
        CU_ASSERT_EQUAL_FATAL(op_render_rollback(&pod, set, &text, &err), DL_OK);
        for (size_t i = 0; i < DL_COUNT_OF(credentials); i++) {
            CU_ASSERT_EQUAL(strstr(text, credentials[i]) != NULL, has_bucket);
        }
        CU_ASSERT_EQUAL(strstr(text, "diloco-tmp") == NULL, has_bucket); /* One mount per path. */
        CU_ASSERT(strstr(text, "diloco-token") == NULL && strstr(text, "/var/lib/diloco") == NULL);
    }
}

static void test_what_cannot_work_changes_nothing(void)
{
    static const struct {
        const char *job, *checkpoint, *checkpoints, *text;
        bool has_run;
    } rows[] = {
        {"{\"status\":{\"phase\":\"Running\"}}", "late", "{\"checkpoints\":[{\"id\":\"1.7\"}]}", "no checkpoint 'late'",
         true},
        {"{\"status\":{\"phase\":\"Running\"}}", "good", "{\"checkpoints\":[]}", "no checkpoint 'good'", true},
        {"{\"status\":{\"phase\":\"Succeeded\"}}", "good", NULL, "is over", true},
        {"{\"metadata\":{\"deletionTimestamp\":\"2026-01-01T00:00:00Z\"}}", "good", NULL, "being deleted", true},
        {"{\"spec\":{\"suspend\":true}}", "good", NULL, "has never run", false},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct world w;
        struct op_rollback rollback = wanted(rows[i].checkpoint);
        world_start(&w, rows[i].job);
        w.checkpoints = rows[i].checkpoints;
        CU_ASSERT(rows[i].has_run || fake_api_remove(w.api, SET));
        CU_ASSERT_NOT_EQUAL(op_rollback_run(w.cluster, &rollback, &w.err), DL_OK);
        CU_ASSERT_PTR_NOT_NULL(strstr(w.err.text, rows[i].text));
        CU_ASSERT_EQUAL(fake_api_requests(w.api, "PATCH", NULL) + fake_api_requests(w.api, "POST", NULL), 0);
        CU_ASSERT_FALSE(rollback.is_begun || rollback.is_suspended);
        world_stop(&w);
    }
}

static void test_a_checkpoint_that_a_shard_has_lost_needs_the_bucket(void)
{
    static const char *const names[] = {"good", "early"}, *const refusals[] = {"no good checkpoint is left",
                                                                               "not in every"};
    for (size_t i = 0; i < 2 * DL_COUNT_OF(names); i++) {
        struct world w;
        char first[160];
        bool is_in_bucket = i >= DL_COUNT_OF(names);
        struct op_rollback rollback = wanted(names[i % 2]);
        world_start(&w, "{\"spec\":{\"syncer\":{\"shards\":2}},\"status\":{\"phase\":\"Running\"}}");
        snprintf(first, sizeof first,
                 "{\"checkpoints\":[{\"id\":\"1.7\",\"name\":\"early\",\"good\":true,\"inBucket\":%s},"
                 "{\"id\":\"1.9\",\"good\":false}]}",
                 is_in_bucket ? "true" : "false");
        w.checkpoints = first;
        w.second_shard = "{\"checkpoints\":[{\"id\":\"1.9\",\"good\":false}]}";
        CU_ASSERT_EQUAL(op_rollback_run(w.cluster, &rollback, &w.err), is_in_bucket ? DL_OK : DL_ENOTFOUND);
        CU_ASSERT(is_in_bucket || strstr(w.err.text, refusals[i % 2]) != NULL);
        CU_ASSERT_EQUAL(fake_api_requests(w.api, "PATCH", NULL) > 0, is_in_bucket);
        world_stop(&w);
    }
}

/* A call that fails leaves the job suspended. The next one completes it, and knows that the job ran before. */
static void test_a_failure_and_the_same_again(void)
{
    static const struct {
        const char *status, *text;
        bool is_begun;
    } rows[] = {
        {"{\"status\":{\"conditions\":[{\"type\":\"PodScheduled\",\"status\":\"False\",\"message\":\"2 node(s) had "
         "volume "
         "node affinity conflict\"}]}}",
         "affinity conflict", false},
        {"{\"status\":{\"containerStatuses\":[{\"name\":\"rollback\",\"state\":{\"terminated\":{\"exitCode\":2,"
         "\"message\":\"diloco-export: nothing found\\n\"}}}]}}",
         "ended with 2: diloco-export: nothing found", false},
        {"{\"status\":{\"containerStatuses\":[{\"name\":\"rollback\",\"state\":{\"terminated\":{\"exitCode\":1,"
         "\"message\":\"diloco-export: disk\"}}}]}}",
         "ended with 1: diloco-export: disk", true},
        {"{\"status\":{\"phase\":\"Failed\",\"reason\":\"Evicted\"}}", "Evicted", true},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct world w;
        struct op_rollback rollback = wanted("good"), again = wanted("good");
        world_start(&w, "{\"status\":{\"phase\":\"Running\"}}");
        w.pod_status = rows[i].status;
        CU_ASSERT_NOT_EQUAL(op_rollback_run(w.cluster, &rollback, &w.err), DL_OK);
        CU_ASSERT_PTR_NOT_NULL(strstr(w.err.text, rows[i].text));
        CU_ASSERT(rollback.is_suspended);
        CU_ASSERT_EQUAL(rollback.is_begun, rows[i].is_begun);
        w.pod_status = DONE;
        CU_ASSERT_EQUAL(op_rollback_run(w.cluster, &again, &w.err), DL_OK);
        check_job(&w, false);
        world_stop(&w);
    }
}

/* With several shards nothing is changed until all of them can go back. Once one may be changed, all have to be. */
static void test_all_shards_or_none(void)
{
    static const char lacks[] = "{\"status\":{\"containerStatuses\":[{\"name\":\"rollback\",\"state\":{\"terminated\":{"
                                "\"exitCode\":2,\"message\":\"diloco-export: no such checkpoint\"}}}]}}";
    for (int changes = 0; changes < 2; changes++) {
        struct world w;
        struct op_rollback good = wanted("good");
        world_start(&w, "{\"spec\":{\"syncer\":{\"shards\":3}},\"status\":{\"phase\":\"Running\"}}");
        w.check_status = changes ? NULL : lacks;
        w.pod_status = lacks;
        CU_ASSERT_EQUAL(op_rollback_run(w.cluster, &good, &w.err), DL_EINVAL);
        CU_ASSERT_PTR_NOT_NULL(strstr(w.err.text, "no such checkpoint"));
        CU_ASSERT_EQUAL(fake_api_requests(w.api, "POST", "/pods"), changes ? 6 : 1);
        CU_ASSERT_EQUAL(fake_api_count(w.api, "/api/v1/namespaces/a/pods", NULL), 0);
        CU_ASSERT(good.is_suspended);
        CU_ASSERT_EQUAL(good.is_begun, changes == 1);
        world_stop(&w);
    }
}

/* After an interruption the pod goes on alone. The next call waits for this one, and for any other to end. */
static void test_a_pod_that_is_there(void)
{
    static const struct {
        const char *mark;
        size_t created;
    } rows[] = {{"1 good", 0}, {"1 early", 1}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct world w;
        char text[160];
        struct op_rollback good = wanted("good");
        world_start(&w, "{\"metadata\":{\"annotations\":{\"" OP_ANNOTATION_ROLLBACK "\":\"then-resume\"}},"
                        "\"spec\":{\"suspend\":true}}");
        snprintf(text, sizeof text, "{\"metadata\":{\"annotations\":{\"" OP_ANNOTATION_ROLLBACK "\":\"%s\"}}}",
                 rows[i].mark);
        fake_api_put(w.api, POD, text);
        CU_ASSERT_EQUAL(op_rollback_run(w.cluster, &good, &w.err), DL_OK);
        check_job(&w, false);
        CU_ASSERT_EQUAL(fake_api_requests(w.api, "DELETE", POD), 1 + rows[i].created);
        world_stop(&w);
    }
}

static void test_checkpoints_are_named_only_at_rest(void)
{
    static const struct {
        const char *job;
        enum dl_rc rc;
    } rows[] = {
        {"{\"spec\":{\"syncer\":{\"shards\":2}},\"status\":{\"phase\":\"Succeeded\"}}", DL_OK},
        {"{\"status\":{\"phase\":\"Running\"}}", DL_AGAIN},
        {"{\"metadata\":{\"annotations\":{\"" OP_ANNOTATION_ROLLBACK "\":\"then-resume\"}},\"spec\":{\"suspend\":true},"
         "\"status\":{\"phase\":\"Suspended\"}}",
         DL_EINVAL},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct world w;
        world_start(&w, rows[i].job);
        CU_ASSERT_EQUAL(op_rollback_edit_checkpoints(w.cluster, "late", NULL, DL_NS_PER_SECOND, &w.err), rows[i].rc);
        CU_ASSERT_EQUAL(fake_api_requests(w.api, "POST", "/pods"), rows[i].rc == DL_OK ? 2 : 0);
        CU_ASSERT_EQUAL(fake_api_requests(w.api, "PATCH", JOB), 0);
        world_stop(&w);
    }
}

static void test_a_site_is_revoked_in_a_job_at_rest(void)
{
    static const char *const phases[] = {"Suspended", "Stopped", "Failed", "Succeeded", "Running", "Pending"};
    for (size_t i = 0; i < DL_COUNT_OF(phases); i++) {
        struct world w;
        char job[160];
        bool is_at_rest = i < 4;
        snprintf(job, sizeof job, "{\"spec\":{\"suspend\":%s,\"syncer\":{\"shards\":2}},\"status\":{\"phase\":\"%s\"}}",
                 i == 0 ? "true" : "false", phases[i]);
        world_start(&w, job);
        CU_ASSERT_EQUAL(op_rollback_revoke(w.cluster, "lab", DL_NS_PER_SECOND, &w.err), is_at_rest ? DL_OK : DL_AGAIN);
        CU_ASSERT_EQUAL(fake_api_requests(w.api, "POST", "/pods"), is_at_rest ? 2 : 0);
        CU_ASSERT_EQUAL(w.revokes, is_at_rest);
        CU_ASSERT_EQUAL(fake_api_requests(w.api, "PATCH", JOB), 0);
        check_job(&w, i == 0);
        world_stop(&w);
    }
}

UNIT_MAIN("rollback", {"a job goes back and on", test_a_job_goes_back_and_on},
          {"a suspended job stays so", test_a_suspended_job_stays_so}, {"the pod", test_the_pod},
          {"what cannot work changes nothing", test_what_cannot_work_changes_nothing},
          {"the pod of a job with a bucket has its credentials",
           test_the_pod_of_a_job_with_a_bucket_has_its_credentials},
          {"a checkpoint that a shard has lost needs the bucket",
           test_a_checkpoint_that_a_shard_has_lost_needs_the_bucket},
          {"checkpoints are named only at rest", test_checkpoints_are_named_only_at_rest},
          {"a failure, and the same again", test_a_failure_and_the_same_again},
          {"a site is revoked at rest", test_a_site_is_revoked_in_a_job_at_rest},
          {"all shards or none", test_all_shards_or_none}, {"a pod that is there", test_a_pod_that_is_there})
