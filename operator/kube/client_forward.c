/* Carries a request through pods/portforward. libcurl makes the connection, with TLS and any proxy, and this file moves
 * the bytes of forward.c over it. */
#include <poll.h>
#include <string.h>
#include <sys/random.h>

#include "common/mem.h"
#include "operator/kube/client_internal.h"
#include "operator/kube/forward.h"

#define READ_BYTES 65536

struct op_tunnel {
    struct op_forward forward;
    size_t sent; /* So many bytes of forward.out have left. */
    struct op_fd fd;
};

static CURLcode send_pending(struct op_call *call)
{
    struct op_tunnel *tunnel = call->tunnel;
    struct dl_buf *out = &tunnel->forward.out;
    CURLcode code = out->failed ? CURLE_OUT_OF_MEMORY : CURLE_OK;
    while (code == CURLE_OK && tunnel->sent < out->size) {
        size_t sent = 0;
        code = curl_easy_send(call->transfer.easy, out->data + tunnel->sent, out->size - tunnel->sent, &sent);
        tunnel->sent += sent;
    }
    if (code == CURLE_OK) {
        dl_buf_clear(out);
        tunnel->sent = 0;
    }
    tunnel->fd.events = code == CURLE_AGAIN ? POLLIN | POLLOUT : POLLIN;
    return code == CURLE_AGAIN ? CURLE_OK : code;
}

/* Reads until nothing is left, because TLS may hold bytes that poll does not see. CURLE_AGAIN: not finished. */
static CURLcode exchange(struct op_call *call)
{
    struct op_forward *forward = &call->tunnel->forward;
    struct dl_err err;
    enum dl_rc rc = DL_AGAIN;
    while (rc == DL_AGAIN) {
        uint8_t bytes[READ_BYTES];
        size_t size = 0;
        CURLcode code = send_pending(call);
        code = code == CURLE_OK ? curl_easy_recv(call->transfer.easy, bytes, sizeof bytes, &size) : code;
        if (code != CURLE_OK) {
            return code;
        }
        rc = op_forward_take(forward, bytes, size, &err);
    }
    if (rc != DL_OK) {
        snprintf(call->curl_error, sizeof call->curl_error, "%.250s", err.text);
        return rc == DL_ENET ? CURLE_RECV_ERROR : rc == DL_ENOMEM ? CURLE_OUT_OF_MEMORY : CURLE_WEIRD_SERVER_REPLY;
    }
    call->forwarded_status = forward->status;
    call->is_forward_refused = !forward->is_upgraded;
    dl_buf_append(&call->answer, forward->body, forward->body_bytes);
    call->is_too_large = call->answer.failed;
    return call->answer.failed ? CURLE_WRITE_ERROR : CURLE_OK;
}

static void on_ready(void *context, short revents, int64_t now_ns)
{
    struct op_call *call = context;
    (void)revents;
    CURLcode code = exchange(call);
    if (code != CURLE_AGAIN) {
        op_call_end(call, code, now_ns);
    }
}

static bool begin(struct op_call *call)
{
    const char *base = call->client->base_url, *scheme = strstr(base, "://"),
               *host = scheme != NULL ? scheme + 3 : base;
    size_t host_bytes = strcspn(host, "/");
    struct dl_buf headers, target;
    dl_buf_init(&headers, OP_CLIENT_BODY_BYTES_MAX);
    dl_buf_init(&target, OP_CLIENT_BODY_BYTES_MAX);
    dl_buf_printf(&target, "%s%s", host + host_bytes, call->path);
    dl_buf_printf(&headers, "User-Agent: %s\r\n", call->client->user_agent);
    for (const struct curl_slist *line = call->headers; line != NULL; line = line->next) {
        if (strncmp(line->data, "Authorization:", 14) == 0) { /* The kubelet would refuse our Accept with 406. */
            dl_buf_printf(&headers, "%s\r\n", line->data);
        }
    }
    DL_AUTO_FREE char *host_name = strndup(host, host_bytes);
    struct op_forward_options options = {.host = host_name,
                                         .target = target.data,
                                         .headers = headers.data,
                                         .page = call->request.forwarded_page,
                                         .body_bytes_max = call->answer_max};
    bool is_ready = host_name != NULL && !headers.failed && !target.failed &&
                    getrandom(options.random, sizeof options.random, 0) == (ssize_t)sizeof options.random;
    if (is_ready) {
        op_forward_init(&call->tunnel->forward, &options);
    }
    if (headers.data != NULL) {
        explicit_bzero(headers.data, headers.size);
    }
    dl_buf_release(&headers);
    dl_buf_release(&target);
    return is_ready;
}

void op_call_on_connected(void *context, CURLcode code, int64_t now_ns)
{
    struct op_call *call = context;
    struct dl_err err;
    curl_socket_t socket = CURL_SOCKET_BAD;
    code = code == CURLE_OK ? curl_easy_getinfo(call->transfer.easy, CURLINFO_ACTIVESOCKET, &socket) : code;
    if (code == CURLE_OK && socket == CURL_SOCKET_BAD) {
        code = CURLE_COULDNT_CONNECT;
    }
    if (code == CURLE_OK && ((call->tunnel = calloc(1, sizeof *call->tunnel)) == NULL || !begin(call))) {
        code = CURLE_OUT_OF_MEMORY;
    }
    if (code == CURLE_OK) {
        call->tunnel->fd = (struct op_fd){.fd = socket, .events = POLLOUT, .ready = on_ready, .context = call};
        code = op_fd_add(call->client->loop, &call->tunnel->fd, &err) == DL_OK ? CURLE_OK : CURLE_OUT_OF_MEMORY;
    }
    if (code != CURLE_OK) {
        op_call_end(call, code, now_ns);
    }
}

void op_call_close_tunnel(struct op_call *call)
{
    if (call->tunnel != NULL) {
        op_fd_remove(call->client->loop, &call->tunnel->fd);
        op_forward_release(&call->tunnel->forward);
        free(dl_take(call->tunnel));
    }
}
