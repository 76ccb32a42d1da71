/* Tests what `kubectl diloco status` shows of a job in a cluster: what its syncers say, what its object says when none
 * answers, or that there is no such job; and how `diloco chaos` and `diloco ban` reach it. */
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/signalfd.h>

#include "cli/cluster/chaos.h"
#include "cli/cluster/cluster.h"
#include "common/clock.h"
#include "tests/unit/fake_api.h"
#include "tests/unit/unit.h"

#define JOB "/apis/diloco.dev/v1alpha1/namespaces/a/decoupleddilocojobs/demo"

struct world {
    struct fake_api *api;
    struct op_config config;
    struct op_cluster *cluster;
    struct op_view *view;
    struct dl_err err;
    _Atomic bool is_silent;
    _Atomic int reads, away_from, away_until; /* The job cannot be read from one read of it to another. */
    _Atomic uint32_t banned;                  /* A bit for each syncer that was asked to ban learner 3. */
};

/* The syncers' side of `diloco ban`. */
static bool answer_order(struct world *w, struct fake_conn *conn, const struct fake_request *request)
{
    char order[DL_BAN_BYTES];
    struct dl_ban ban;
    uint32_t shard = strstr(request->path, "/pods/demo-syncer-1%3A7001/") != NULL ? 1 : 0;
    if (strstr(request->path, "/proxy/ban") == NULL) {
        return false;
    }
    fake_query(request->query, "order", order, sizeof order);
    uint64_t now = (uint64_t)(dl_wall_ns() / DL_NS_PER_SECOND);
    if (w->is_silent || !dl_ban_check("open sesame", order, now, &ban) || ban.is_evaluator || ban.id != 3) {
        return fake_answer_status(conn, 503, "ServiceUnavailable", "not now", 0);
    }
    w->banned |= 1u << shard;
    return fake_answer(conn, 200, "banned\n", 0);
}

static bool answer_for_syncers(void *context, struct fake_conn *conn, const struct fake_request *request)
{
    struct world *w = context;
    if (strstr(request->path, "decoupleddilocojobs/demo") != NULL) {
        int read = ++w->reads;
        return read > w->away_from && read <= w->away_until &&
               fake_answer_status(conn, 503, "ServiceUnavailable", "being updated", 0);
    }
    if (answer_order(w, conn, request)) {
        return true;
    }
    bool is_first = strstr(request->path, "/pods/demo-syncer-0%3A7001/proxy/status") != NULL;
    if (!is_first && strstr(request->path, "/pods/demo-syncer-1%3A7001/proxy/status") == NULL) {
        return false;
    }
    if (w->is_silent) {
        return fake_answer_status(conn, 503, "ServiceUnavailable", "no endpoints", 0);
    }
    return fake_answer(
        conn, 200,
        is_first ? "{\"job\":\"demo\",\"shard\":0,\"shards\":2,\"phase\":\"Training\",\"round\":3,\"step\":50,"
                   "\"tokens\":900,\"quorum\":{\"have\":2,\"need\":1},\"connected\":2}"
                 : "{\"job\":\"demo\",\"shard\":1,\"shards\":2,\"phase\":\"Training\",\"round\":4,\"step\":51,"
                   "\"tokens\":900,\"quorum\":{\"have\":2,\"need\":1},\"connected\":2}",
        0);
}

static void world_start(struct world *w, const char *namespace, const char *job)
{
    *w = (struct world){.err = {.text = ""}};
    w->api = fake_api_start(NULL);
    w->api->hook = answer_for_syncers;
    w->api->hook_context = w;
    w->config = fake_api_config(w->api);
    CU_ASSERT_EQUAL_FATAL(op_cluster_open(&w->config, namespace, job, &w->cluster, &w->err), DL_OK);
    CU_ASSERT_EQUAL_FATAL(op_view_new(&w->view, &w->err), DL_OK);
}

static void world_stop(struct world *w)
{
    op_view_free(w->view);
    op_cluster_close(w->cluster);
    fake_api_stop(w->api);
}

static void put_job(struct world *w, const char *phase)
{
    char text[512];
    snprintf(
        text, sizeof text,
        "{\"apiVersion\":\"diloco.dev/v1alpha1\",\"kind\":\"DecoupledDiLoCoJob\",\"spec\":{\"syncer\":{\"shards\":2}},"
        "\"status\":{\"phase\":\"%s\",\"message\":\"as told\",\"syncer\":{\"step\":40,\"tokens\":700,\"loss\":"
        "\"2.5000\"},\"learners\":{\"desired\":3}}}",
        phase);
    fake_api_put(w->api, JOB, text);
}

static void test_by_its_syncers(void)
{
    struct world w;
    world_start(&w, "a", "demo");
    put_job(&w, "Running");
    for (int i = 0; i < 2; i++) { /* Again and again, as `top` does. */
        CU_ASSERT_EQUAL(op_cluster_read(w.cluster, w.view, &w.err), DL_OK);
        CU_ASSERT_STRING_EQUAL(w.view->job, "demo");
        CU_ASSERT_STRING_EQUAL(w.view->phase, "Training");
        CU_ASSERT_EQUAL(w.view->status.shards_heard, 2);
        CU_ASSERT_EQUAL(w.view->status.step, 51);
        CU_ASSERT_FALSE(w.view->is_over);
    }
    char *text = NULL; /* The dashboard wants an answer of the first syncer as it is. */
    CU_ASSERT_EQUAL_FATAL(op_cluster_ask(w.cluster, 0, "status", &text, &w.err), DL_OK);
    CU_ASSERT_PTR_NOT_NULL(strstr(text, "\"shard\":0"));
    free(text);
    w.is_silent = true;
    CU_ASSERT(op_cluster_ask(w.cluster, 0, "status", &text, &w.err) != DL_OK);
    CU_ASSERT_PTR_NOT_NULL(strstr(w.err.text, "job demo"));
    world_stop(&w);
}

static void test_by_its_object(void)
{
    static const struct {
        const char *phase, *message;
        bool is_over;
    } rows[] = {{"Running", "as told; no syncer answers: ", false},
                {"Suspended", "as told", false},
                {"Succeeded", "as told", true},
                {"Failed", "as told", true}};
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        struct world w;
        world_start(&w, "a", "demo");
        w.is_silent = true;
        put_job(&w, rows[i].phase);
        CU_ASSERT_EQUAL(op_cluster_read(w.cluster, w.view, &w.err), DL_OK);
        CU_ASSERT_STRING_EQUAL(w.view->phase, rows[i].phase);
        CU_ASSERT_EQUAL(w.view->is_over, rows[i].is_over);
        CU_ASSERT_EQUAL(w.view->status.tokens, 700);
        CU_ASSERT_EQUAL(w.view->status.learners_wanted, 3);
        bool is_said = strncmp(w.view->message, rows[i].message, strlen(rows[i].message)) == 0;
        CU_ASSERT(is_said);
        CU_ASSERT_EQUAL(strstr(w.view->message, "no endpoints") != NULL, i == 0);
        world_stop(&w);
    }
}

static void test_no_such_job(void)
{
    struct world w;
    world_start(&w, NULL, "demo"); /* The namespace of the configuration. */
    CU_ASSERT_EQUAL(op_cluster_read(w.cluster, w.view, &w.err), DL_ENOTFOUND);
    CU_ASSERT_PTR_NOT_NULL(strstr(w.err.text, "no job demo in namespace"));
    world_stop(&w);
}

static void put_secret(struct world *w)
{
    char path[256];
    cJSON *job = fake_api_get(w->api, JOB);
    snprintf(path, sizeof path, "/api/v1/namespaces/a/secrets/demo-token-%.8s",
             cJSON_GetStringValue(cJSON_GetObjectItem(cJSON_GetObjectItem(job, "metadata"), "uid")));
    cJSON_Delete(job);
    fake_api_put(w->api, path, "{\"data\":{\"token\":\"b3BlbiBzZXNhbWU=\"}}");
}

static void test_a_ban_reaches_every_syncer(void)
{
    struct world w;
    world_start(&w, "a", "demo");
    CU_ASSERT_EQUAL(op_cluster_ban(w.cluster, false, 3, &w.err), DL_ENOTFOUND);
    fake_api_put(w.api, JOB, "{\"metadata\":{\"uid\":\"0123456789abcdef\"},\"spec\":{\"syncer\":{\"shards\":2}}}");
    put_secret(&w);
    CU_ASSERT_EQUAL(op_cluster_ban(w.cluster, false, 3, &w.err), DL_OK);
    CU_ASSERT_EQUAL(w.banned, 3);
    w.is_silent = true;
    CU_ASSERT_NOT_EQUAL(op_cluster_ban(w.cluster, false, 3, &w.err), DL_OK);
    CU_ASSERT_PTR_NOT_NULL(strstr(w.err.text, "syncer 0 of job demo"));
    world_stop(&w);
}

static void test_the_secret_of_a_job(void)
{
    struct world w;
    char secret[DL_SECRET_BYTES_MAX];
    world_start(&w, "a", "demo");
    fake_api_put(w.api, JOB, "{\"metadata\":{\"uid\":\"0123456789abcdef\"}}");
    CU_ASSERT_EQUAL(op_cluster_secret(w.cluster, secret, &w.err), DL_ENOTFOUND);
    CU_ASSERT_PTR_NOT_NULL(strstr(w.err.text, "no secret yet"));
    put_secret(&w);
    CU_ASSERT_EQUAL(op_cluster_secret(w.cluster, secret, &w.err), DL_OK);
    CU_ASSERT_STRING_EQUAL(secret, "open sesame");
    world_stop(&w);
}

static void put_pod(struct world *w, const char *name, const char *job_uid)
{
    char path[128], text[640];
    snprintf(path, sizeof path, "/api/v1/namespaces/a/pods/%s", name);
    snprintf(text, sizeof text,
             "{\"apiVersion\":\"v1\",\"kind\":\"Pod\",\"metadata\":{\"labels\":{\"diloco.dev/job\":\"demo\","
             "\"diloco.dev/job-uid\":\"%s\",\"diloco.dev/role\":\"learner\",\"diloco.dev/learner-id\":\"0\","
             "\"diloco.dev/incarnation\":\"1\"}},\"status\":{\"phase\":\"Running\"}}",
             job_uid);
    fake_api_put(w->api, path, text);
}

/* An alarm ends `diloco chaos ddj/demo` as Ctrl-C would. A pod of an earlier job of that name is not touched, and an
 * API server that is away for a moment is waited for. */
static void test_chaos_deletes_pods_of_this_job_alone(void)
{
    struct world w;
    struct dl_err err = {.text = ""};
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGALRM);
    CU_ASSERT_EQUAL(pthread_sigmask(SIG_BLOCK, &set, NULL), 0); /* The server's threads inherit it. */
    DL_AUTO_FD int signals = signalfd(-1, &set, SFD_CLOEXEC | SFD_NONBLOCK);
    world_start(&w, "a", "demo");
    w.is_silent = true;
    put_job(&w, "Running");
    cJSON *job = fake_api_get(w.api, JOB);
    put_pod(&w, "demo-learner-0-1",
            cJSON_GetStringValue(cJSON_GetObjectItem(cJSON_GetObjectItem(job, "metadata"), "uid")));
    put_pod(&w, "demo-learner-0-9", "another");
    cJSON_Delete(job);
    cJSON *record = NULL;
    w.away_from = w.reads + 2; /* After it has begun. */
    w.away_until = w.reads + 4;
    alarm(2);
    CU_ASSERT_EQUAL_FATAL(op_chaos_cluster(w.cluster, "mtbi=100ms,kinds=kill", signals, &record, &err), DL_OK);
    CU_ASSERT(w.reads > w.away_until);
    CU_ASSERT_EQUAL(fake_api_requests(w.api, "DELETE", "/pods/demo-learner-0-1"), 1);
    CU_ASSERT_EQUAL(fake_api_requests(w.api, "DELETE", "/pods/demo-learner-0-9"), 0);
    CU_ASSERT_EQUAL(cJSON_GetArraySize(cJSON_GetObjectItem(record, "disturbances")), 1);
    cJSON_Delete(record);
    world_stop(&w);
}

static void test_names(void)
{
    CU_ASSERT_STRING_EQUAL(op_cluster_job_name("ddj/demo"), "demo");
    CU_ASSERT_STRING_EQUAL(op_cluster_job_name("decoupleddilocojob.diloco.dev/demo"), "demo");
    CU_ASSERT_PTR_NULL(op_cluster_job_name("runs/demo"));
    CU_ASSERT_PTR_NULL(op_cluster_job_name("ddj/"));
    CU_ASSERT_PTR_NULL(op_cluster_job_name(NULL));
}

UNIT_MAIN("cluster", {"by its syncers", test_by_its_syncers}, {"by its object", test_by_its_object},
          {"no such job", test_no_such_job}, {"chaos", test_chaos_deletes_pods_of_this_job_alone},
          {"names", test_names}, {"the secret of a job", test_the_secret_of_a_job},
          {"a ban reaches every syncer", test_a_ban_reaches_every_syncer})
