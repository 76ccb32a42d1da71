/* Tests port forwarding, and requests to a job's pods where the API server's proxy cannot reach them. */
#include <string.h>

#include "cli/cluster/cluster.h"
#include "operator/kube/forward.h"
#include "tests/unit/fake_api.h"
#include "tests/unit/fake_tls.h"
#include "tests/unit/unit.h"

#define JOB "/apis/diloco.dev/v1alpha1/namespaces/a/decoupleddilocojobs/demo"
#define SWITCHED "HTTP/1.1 101 Switching Protocols\r\nSec-WebSocket-Protocol: v4.channel.k8s.io\r\n\r\n"
#define LARGE_BYTES (1u << 20)
#define MESSAGE_BYTES 32768

static void add_message(struct dl_buf *out, uint8_t channel, const char *bytes, size_t size)
{
    uint8_t head[DL_WS_HEAD_MAX];
    dl_buf_append(out, head, dl_ws_head(DL_WS_BINARY, size + 1, NULL, head));
    dl_buf_append(out, &channel, 1);
    dl_buf_append(out, bytes, size);
}

static void add_opening(struct dl_buf *out)
{
    dl_buf_init(out, 2 * LARGE_BYTES);
    dl_buf_puts(out, SWITCHED);
    add_message(out, 0, "\x59\x1b", 2);
    add_message(out, 1, "\x59\x1b", 2);
}

/* --- the protocol --- */

static enum dl_rc feed(struct op_forward *forward, const struct dl_buf *bytes, size_t step, struct dl_err *err)
{
    const struct op_forward_options options = {.host = "h", .target = "/t", .headers = "", .page = "/p"};
    op_forward_init(forward, &options);
    enum dl_rc rc = DL_AGAIN;
    for (size_t at = 0; rc == DL_AGAIN && at < bytes->size; at += step) {
        rc = op_forward_take(forward, (uint8_t *)bytes->data + at, DL_MIN(step, bytes->size - at), err);
    }
    return rc == DL_AGAIN ? op_forward_take(forward, NULL, 0, err) : rc;
}

static void test_a_response_arrives_in_any_pieces(void)
{
    static const char head[] = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab";
    struct op_forward forward;
    struct dl_err err;
    struct dl_buf bytes;
    add_opening(&bytes);
    add_message(&bytes, 0, head, strlen(head));
    dl_buf_append(&bytes, "\x89\x00", 2); /* A ping. */
    add_message(&bytes, 0, "c\0e", 3);
    for (size_t step = 1; step <= bytes.size; step++) {
        CU_ASSERT_EQUAL_FATAL(feed(&forward, &bytes, step, &err), DL_OK);
        CU_ASSERT(forward.status == 200 && forward.body_bytes == 5 && memcmp(forward.body, "abc\0e", 6) == 0);
        CU_ASSERT_PTR_NOT_NULL(memmem(forward.out.data, forward.out.size, "\0GET /p HTTP/1.1\r\n", 18));
        CU_ASSERT(memcmp(forward.out.data + forward.out.size - 6, "\x8a\x80", 2) == 0);
        op_forward_release(&forward);
    }
    while (--bytes.size > 0) { /* No part of it passes for the whole. */
        CU_ASSERT_EQUAL(feed(&forward, &bytes, bytes.size, &err), DL_ENET);
        op_forward_release(&forward);
    }
    dl_buf_release(&bytes);
}

static void test_failures_name_their_cause(void)
{
    static const struct {
        uint8_t channel;
        const char *text;
        enum dl_rc rc;
        const char *cause;
    } rows[] = {{1, "error forwarding port 7001: dial tcp4 127.0.0.1:7001: connection refused", DL_ENET, "refused"},
                {0, "HTTP/1.1 200 OK\r\n\r\n", DL_EPROTO, "length"},
                {2, "", DL_EPROTO, "channel 2"}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct op_forward forward;
        struct dl_err err;
        struct dl_buf bytes;
        add_opening(&bytes);
        add_message(&bytes, rows[i].channel, rows[i].text, strlen(rows[i].text));
        CU_ASSERT_EQUAL(feed(&forward, &bytes, bytes.size, &err), rows[i].rc);
        CU_ASSERT_PTR_NOT_NULL(strstr(err.text, rows[i].cause));
        op_forward_release(&forward);
        dl_buf_release(&bytes);
    }
}

/* --- commands --- */

struct world {
    struct fake_api *api;
    struct op_cluster *cluster;
    _Atomic int proxy_status;   /* 200: the pod answers. */
    _Atomic int forward_status; /* 101: the pod answers. */
    _Atomic int unready;        /* So many more forwarded requests find the port closed. */
    _Atomic int commands;
    struct dl_err err;
};

static bool read_exactly(struct fake_conn *conn, char *bytes, size_t size)
{
    for (ssize_t got = 0; size > 0; bytes += got, size -= (size_t)got) {
        if ((got = fake_conn_read(conn, bytes, size)) <= 0) {
            return false;
        }
    }
    return true;
}

static void answer_as_pod(struct world *w, const char *request, struct dl_buf *out)
{
    static const char zeros[MESSAGE_BYTES];
    bool is_large = strstr(request, "GET /export") == request, is_known = strstr(request, "GET /unknown") != request;
    bool is_command = strstr(request, "GET /" DL_COMMAND_PAGE "?order=") == request;
    const char *body = is_large ? "" : is_command ? "200 done" : "{\"job\":\"demo\",\"shards\":1,\"step\":7}";
    char text[256];
    snprintf(text, sizeof text, "HTTP/1.1 %d OK\r\nContent-Length: %zu\r\n\r\n%s", is_known ? 200 : 404,
             is_large ? LARGE_BYTES : strlen(body), body);
    add_message(out, 0, text, strlen(text));
    for (size_t sent = 0; is_large && sent < LARGE_BYTES; sent += sizeof zeros) {
        add_message(out, 0, zeros, sizeof zeros);
    }
    w->commands += is_command;
}

static bool forward_port(struct world *w, struct fake_conn *conn)
{
    uint8_t head[8];
    char message[1024] = "";
    struct dl_buf out;
    add_opening(&out);
    bool is_open = fake_conn_write(conn, out.data, out.size) && read_exactly(conn, (char *)head, 6);
    bool is_long = is_open && (head[1] & 0x7f) == 126;
    if (is_open && (!is_long || read_exactly(conn, (char *)head + 6, 2))) {
        size_t size = is_long ? (size_t)(head[2] << 8 | head[3]) : head[1] & 0x7fu;
        is_open = size < sizeof message && read_exactly(conn, message, size);
        dl_ws_mask((uint8_t *)message, (uint8_t *)message, is_open ? size : 0, head + (is_long ? 4 : 2), 0);
    }
    dl_buf_clear(&out);
    if (w->unready > 0) {
        w->unready--;
    } else if (message[0] == 0) {
        answer_as_pod(w, message + 1, &out);
    }
    dl_buf_append(&out, "\x88\x00", 2);
    fake_conn_write(conn, out.data, out.size);
    dl_buf_release(&out);
    return true;
}

static bool answer(void *context, struct fake_conn *conn, const struct fake_request *request)
{
    struct world *w = context;
    if (strstr(request->path, "/proxy/") != NULL) {
        return w->proxy_status == 200 ? fake_answer(conn, 200, "200 proxied", 0)
                                      : fake_answer_status(conn, w->proxy_status, "Failure", "i/o timeout", 0);
    }
    if (strstr(request->path, "/pods/demo-syncer-0/portforward") == NULL ||
        strstr(request->query, "ports=700") == NULL) {
        return false;
    }
    if (w->forward_status == 406) {
        return fake_answer(conn, 406, "the kubelet refuses in plain text", 0);
    }
    return w->forward_status == 101 ? forward_port(w, conn)
                                    : fake_answer_status(conn, w->forward_status, "Failure", "not for you", 0);
}

static void world_start(struct world *w, int proxy_status, SSL_CTX *tls, const char *ca)
{
    char path[128];
    *w = (struct world){.api = fake_api_start(tls), .proxy_status = proxy_status, .forward_status = 101};
    w->api->hook = answer;
    w->api->hook_context = w;
    fake_api_set_token(w->api, "right");
    fake_api_put(w->api, JOB, "{\"status\":{\"phase\":\"Pending\"}}");
    cJSON *job = fake_api_get(w->api, JOB);
    snprintf(path, sizeof path, "/api/v1/namespaces/a/secrets/demo-token-%.8s",
             cJSON_GetStringValue(cJSON_GetObjectItem(cJSON_GetObjectItem(job, "metadata"), "uid")));
    cJSON_Delete(job);
    fake_api_put(w->api, path, "{\"data\":{\"token\":\"b3BlbiBzZXNhbWU=\"}}");
    struct op_config config = fake_api_config(w->api);
    config.token = (char *)(uintptr_t) "right";
    config.ca_file = (char *)(uintptr_t)ca;
    CU_ASSERT_EQUAL_FATAL(op_cluster_open(&config, "a", "demo", &w->cluster, &w->err), DL_OK);
}

static void world_stop(struct world *w)
{
    op_cluster_close(w->cluster);
    fake_api_stop(w->api);
}

static enum dl_rc ask(struct world *w, const char *page)
{
    DL_AUTO_FREE char *text = NULL;
    return op_cluster_ask(w->cluster, 0, page, &text, &w->err);
}

static void test_commands_fall_back_and_run_once(void)
{
    static const int blocked[] = {503, 504, 403};
    for (size_t i = 0; i < DL_COUNT_OF(blocked); i++) {
        struct world w;
        DL_AUTO_FREE char *response = NULL;
        world_start(&w, blocked[i], NULL, NULL);
        CU_ASSERT_EQUAL_FATAL(op_cluster_command(w.cluster, 0, (struct dl_command){.verb = "stop"}, &response, &w.err),
                              DL_OK);
        CU_ASSERT_STRING_EQUAL(response, "done");
        CU_ASSERT_EQUAL(ask(&w, "status"), DL_OK);
        CU_ASSERT_EQUAL(ask(&w, "unknown"), DL_EUNSUPPORTED);
        CU_ASSERT_EQUAL(w.commands, 1);
        CU_ASSERT_EQUAL(fake_api_requests(w.api, "GET", "/proxy/"), 1);
        CU_ASSERT_EQUAL(fake_api_requests(w.api, "GET", "/proxy/healthz"), 1);
        world_stop(&w);
    }
}

static void test_a_proxy_that_has_worked_stays_the_first_choice(void)
{
    struct world w;
    world_start(&w, 200, NULL, NULL);
    static const int statuses[] = {200, 503, 200};
    for (size_t i = 0; i < DL_COUNT_OF(statuses); i++) {
        w.proxy_status = statuses[i];
        CU_ASSERT_EQUAL(ask(&w, "status"), DL_OK);
    }
    CU_ASSERT_EQUAL(fake_api_requests(w.api, "GET", "/portforward"), 1);
    world_stop(&w);
}

static void test_a_download_is_forwarded_over_tls(void)
{
    struct world w;
    struct dl_buf bodies[2];
    const char *const pages[] = {"export?request=x", "status"}, *const broken[] = {"status", "unknown"};
    char folder[] = "/tmp/forward-tls-XXXXXX", ca[64];
    CU_ASSERT_PTR_NOT_NULL_FATAL(mkdtemp(folder));
    fake_certificate(folder, "server", "IP:127.0.0.1");
    snprintf(ca, sizeof ca, "%s/server.pem", folder);
    SSL_CTX *tls = fake_server_tls(folder, "server", false);
    world_start(&w, 503, tls, ca);
    dl_buf_init(&bodies[0], 3 * LARGE_BYTES);
    dl_buf_init(&bodies[1], LARGE_BYTES);
    for (size_t i = 1; i <= 2; i++) {
        CU_ASSERT_EQUAL(op_cluster_download(w.cluster, "demo-syncer-0", pages, bodies, 2, &w.err), DL_OK);
        CU_ASSERT_EQUAL(bodies[0].size, i * LARGE_BYTES);
        CU_ASSERT(bodies[1].size > 0 && bodies[1].data[0] == '{');
    }
    CU_ASSERT_EQUAL(op_cluster_download(w.cluster, "demo-syncer-0", broken, bodies, 2, &w.err), DL_ENOTFOUND);
    dl_buf_release(&bodies[0]);
    dl_buf_release(&bodies[1]);
    world_stop(&w);
    SSL_CTX_free(tls);
    fake_certificate_remove(folder, "server");
    rmdir(folder);
}

static void test_a_closed_path_names_both_remedies(void)
{
    struct world w;
    world_start(&w, 503, NULL, NULL);
    w.forward_status = 403;
    CU_ASSERT_EQUAL(op_cluster_try_download(w.cluster, &w.err), DL_ENET);
    CU_ASSERT(strstr(w.err.text, "open port 7002") != NULL && strstr(w.err.text, "pods/portforward") != NULL);
    w.forward_status = 406;
    CU_ASSERT_EQUAL(op_cluster_try_download(w.cluster, &w.err), DL_ENET);
    w.forward_status = 101;
    CU_ASSERT_EQUAL(op_cluster_try_download(w.cluster, &w.err), DL_OK);
    world_stop(&w);
}

static void test_a_starting_syncer_is_awaited(void)
{
    struct world w;
    DL_AUTO_FREE char *text = NULL, *none = NULL;
    world_start(&w, 503, NULL, NULL);
    w.unready = 1;
    CU_ASSERT_EQUAL(op_cluster_await_shard(w.cluster, 0, "invitations", &text, &w.err), DL_OK);
    w.unready = 1;
    fake_api_patch(w.api, JOB, "{\"status\":{\"phase\":\"Suspended\"}}");
    CU_ASSERT_EQUAL(op_cluster_await_shard(w.cluster, 0, "invitations", &none, &w.err), DL_EINVAL);
    CU_ASSERT_PTR_NOT_NULL(strstr(w.err.text, "is Suspended"));
    world_stop(&w);
}

UNIT_MAIN("forward", {"a response arrives in any pieces", test_a_response_arrives_in_any_pieces},
          {"failures name their cause", test_failures_name_their_cause},
          {"commands fall back and run once", test_commands_fall_back_and_run_once},
          {"a proxy that has worked stays the first choice", test_a_proxy_that_has_worked_stays_the_first_choice},
          {"a download is forwarded over TLS", test_a_download_is_forwarded_over_tls},
          {"a closed path names both remedies", test_a_closed_path_names_both_remedies},
          {"a starting syncer is awaited", test_a_starting_syncer_is_awaited})
