/* Speaks the WebSocket protocol of pods/portforward, and HTTP within it (see forward.h). */
#include "operator/kube/forward.h"

#include <openssl/evp.h>
#include <string.h>

#include "common/mem.h"
#include "common/net/http.h"

#define KEY_BYTES 16
#define PORT_BYTES 2
#define TEXT_BYTES_MAX ((size_t)256 * 1024) /* Bounds a request, a head and an error text. */

enum channel { DATA, ERROR };

void op_forward_init(struct op_forward *forward, const struct op_forward_options *options)
{
    unsigned char key[2 * KEY_BYTES];
    *forward = (struct op_forward){.page = options->page, .parser.message_max = UINT32_MAX, .channel = -1};
    memcpy(forward->mask, options->random + KEY_BYTES, sizeof forward->mask);
    dl_buf_init(&forward->out, TEXT_BYTES_MAX);
    dl_buf_init(&forward->handshake, TEXT_BYTES_MAX);
    dl_buf_init(&forward->channels[DATA], options->body_bytes_max + TEXT_BYTES_MAX);
    dl_buf_init(&forward->channels[ERROR], TEXT_BYTES_MAX);
    EVP_EncodeBlock(key, options->random, KEY_BYTES);
    dl_buf_printf(&forward->out,
                  "GET %s HTTP/1.1\r\nHost: %s\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
                  "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: %s\r\n"
                  "Sec-WebSocket-Protocol: " OP_FORWARD_PROTOCOL "\r\n%s\r\n",
                  options->target, options->host, key, options->headers);
}

void op_forward_release(struct op_forward *forward)
{
    if (forward->out.data != NULL) {
        explicit_bzero(forward->out.data, forward->out.capacity); /* It held the credentials. */
    }
    dl_buf_release(&forward->out);
    dl_buf_release(&forward->handshake);
    dl_buf_release(&forward->channels[DATA]);
    dl_buf_release(&forward->channels[ERROR]);
}

static void send_frame(struct op_forward *forward, enum dl_ws_opcode opcode, uint8_t *payload, size_t size)
{
    uint8_t head[DL_WS_HEAD_MAX];
    dl_ws_mask(payload, payload, size, forward->mask, 0);
    dl_buf_append(&forward->out, head, dl_ws_head(opcode, size, forward->mask, head));
    dl_buf_append(&forward->out, payload, size);
}

static enum dl_rc send_request(struct op_forward *forward, struct dl_err *err)
{
    struct dl_buf message;
    dl_buf_init(&message, TEXT_BYTES_MAX);
    dl_buf_append(&message, &(uint8_t){DATA}, 1);
    dl_buf_printf(&message, "GET %s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n", forward->page);
    enum dl_rc rc = message.failed ? dl_err_set(err, DL_ENOMEM, "no memory for a request") : DL_OK;
    if (rc == DL_OK) {
        send_frame(forward, DL_WS_BINARY, (uint8_t *)message.data, message.size);
    }
    dl_buf_release(&message);
    return rc;
}

/* The pod's servers always state a length, and only that tells a whole response from one that was cut. */
static enum dl_rc read_response(struct op_forward *forward, struct dl_err *err)
{
    const struct dl_buf *data = &forward->channels[DATA];
    struct dl_http_head head;
    if (data->size <= PORT_BYTES) {
        return DL_AGAIN;
    }
    enum dl_rc rc = dl_http_parse(DL_HTTP_RESPONSE, data->data + PORT_BYTES, data->size - PORT_BYTES, &head);
    if (rc == DL_EPROTO || (rc == DL_OK && !head.has_length)) {
        return dl_err_set(err, DL_EPROTO, "the pod's response is not HTTP with a length");
    }
    if (rc != DL_OK || data->size - PORT_BYTES - head.bytes < head.length) {
        return DL_AGAIN;
    }
    forward->status = head.status;
    forward->body = data->data + PORT_BYTES + head.bytes;
    forward->body_bytes = (size_t)head.length;
    data->data[PORT_BYTES + head.bytes + head.length] = 0;
    return DL_OK;
}

/* The runtime puts the cause, such as "connection refused", at the end of a long text. */
static enum dl_rc explain_end(const struct op_forward *forward, struct dl_err *err)
{
    const struct dl_buf *error = &forward->channels[ERROR];
    if (error->size <= PORT_BYTES) {
        return dl_err_set(err, DL_ENET, "the connection ended before the response");
    }
    const char *text = error->data + PORT_BYTES, *cause = strrchr(text, ':');
    return dl_err_set(err, DL_ENET, "the port cannot be reached within the pod: %.200s",
                      cause != NULL ? cause + 1 + strspn(cause + 1, " ") : text);
}

static enum dl_rc take_frames(struct op_forward *forward, uint8_t *bytes, size_t size, struct dl_err *err)
{
    struct dl_ws_parser *parser = &forward->parser;
    bool is_closed = false;
    for (enum dl_ws_event event = DL_WS_EVENT_END; event != DL_WS_EVENT_MORE && !is_closed;) {
        uint8_t *data = NULL;
        size_t used = 0, data_bytes = 0;
        event = dl_ws_parse(parser, bytes, size, &used, &data, &data_bytes, err);
        bytes += used;
        size -= used;
        if (event == DL_WS_EVENT_BROKEN) {
            return DL_EPROTO;
        }
        if (event == DL_WS_EVENT_DATA) {
            size_t skipped = forward->channel < 0 ? 1u : 0u;
            forward->channel = forward->channel < 0 ? data[0] : forward->channel;
            if (forward->channel > ERROR) {
                return dl_err_set(err, DL_EPROTO, "a message on the unknown channel %d", forward->channel);
            }
            dl_buf_append(&forward->channels[forward->channel], data + skipped, data_bytes - skipped);
        } else if (event == DL_WS_EVENT_END) {
            forward->channel = -1;
        } else if (event == DL_WS_EVENT_CONTROL && parser->opcode == DL_WS_PING) {
            send_frame(forward, DL_WS_PONG, parser->control, parser->control_bytes);
        } else if (event == DL_WS_EVENT_CONTROL) {
            is_closed = parser->opcode == DL_WS_CLOSE;
        }
    }
    if (forward->channels[DATA].failed) {
        return dl_err_set(err, DL_EPROTO, "the response is too large");
    }
    enum dl_rc rc = read_response(forward, err);
    return rc == DL_AGAIN && is_closed ? explain_end(forward, err) : rc;
}

/* A refusal without a length is not awaited, since its status says enough. */
static enum dl_rc take_handshake(struct op_forward *forward, const uint8_t *bytes, size_t size, struct dl_err *err)
{
    struct dl_buf *text = &forward->handshake;
    struct dl_http_head head;
    dl_buf_append(text, bytes, size);
    enum dl_rc rc = text->failed ? DL_EPROTO : dl_http_parse(DL_HTTP_RESPONSE, text->data, text->size, &head);
    if (rc != DL_OK) {
        return rc == DL_AGAIN ? rc : dl_err_set(err, rc, "the response is not HTTP, or too large");
    }
    if (head.status != DL_HTTP_SWITCHING) {
        if (head.status < 400) {
            return dl_err_set(err, DL_EPROTO, "status %u: a proxy on the way does not pass WebSockets", head.status);
        }
        forward->status = head.status;
        forward->body = text->data + head.bytes;
        forward->body_bytes = text->size - head.bytes;
        return forward->body_bytes >= head.length ? DL_OK : DL_AGAIN;
    }
    if (!dl_http_header_is(&head, "Sec-WebSocket-Protocol", OP_FORWARD_PROTOCOL)) {
        return dl_err_set(err, DL_EPROTO, "the server does not speak " OP_FORWARD_PROTOCOL);
    }
    forward->is_upgraded = true;
    rc = send_request(forward, err);
    return rc == DL_OK ? take_frames(forward, (uint8_t *)text->data + head.bytes, text->size - head.bytes, err) : rc;
}

enum dl_rc op_forward_take(struct op_forward *forward, uint8_t *bytes, size_t size, struct dl_err *err)
{
    if (size == 0) {
        return explain_end(forward, err);
    }
    return forward->is_upgraded ? take_frames(forward, bytes, size, err) : take_handshake(forward, bytes, size, err);
}
