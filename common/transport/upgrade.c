/* Writes the request that makes a connection a WebSocket, and reads the answer. */
#include "common/transport/upgrade.h"

#include <ctype.h>
#include <openssl/evp.h>
#include <openssl/sha.h>
#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "common/net/http.h"
#include "common/transport/fork_guard.h"

/* --- upgrade ----------------------------------------------------------------------------------------------------- */

void dl_ws_key(const uint8_t nonce[16], char key[DL_WS_KEY_BYTES])
{
    EVP_EncodeBlock((unsigned char *)key, nonce, 16);
}

static bool breaks_a_header(const char *text)
{
    for (; *text != 0; text++) {
        if ((unsigned char)*text <= 0x20 || *text == 0x7f) {
            return true;
        }
    }
    return false;
}

enum dl_rc dl_ws_request(const char *host, const char *port, const char *path, const char *token, const char *key,
                         char *out, size_t out_bytes, struct dl_err *err)
{
    if (breaks_a_header(host) || breaks_a_header(port) || (token != NULL && breaks_a_header(token))) {
        return dl_err_set(err, DL_EINVAL, "upgrade request: host, port or token holds white space");
    }
    bool is_v6 = strchr(host, ':') != NULL;
    int length = snprintf(out, out_bytes,
                          "GET %s" DL_WS_PATH " HTTP/1.1\r\n"
                          "Host: %s%s%s:%s\r\n"
                          "Upgrade: websocket\r\n"
                          "Connection: Upgrade\r\n"
                          "Sec-WebSocket-Key: %s\r\n"
                          "Sec-WebSocket-Version: 13\r\n"
                          "Sec-WebSocket-Protocol: " DL_WIRE_SUBPROTOCOL "\r\n"
                          "%s%s%s"
                          "\r\n",
                          path, is_v6 ? "[" : "", host, is_v6 ? "]" : "", port, key,
                          token == NULL ? "" : "Authorization: Bearer ", token == NULL ? "" : token,
                          token == NULL ? "" : "\r\n");
    if (length < 0 || (size_t)length >= out_bytes) {
        return dl_err_set(err, DL_EINVAL, "upgrade request: host or token is too long");
    }
    return DL_OK;
}

void dl_ws_accept(const char *key, char accept[DL_WS_ACCEPT_BYTES])
{
    char joined[128];
    snprintf(joined, sizeof joined, "%s258EAFA5-E914-47DA-95CA-C5AB0DC85B11", key);
    unsigned char digest[SHA_DIGEST_LENGTH];
    DL_DELAY_FORKS();
    SHA1((const unsigned char *)joined, strlen(joined), digest);
    EVP_EncodeBlock((unsigned char *)accept, digest, sizeof digest);
}

static enum dl_rc check_accepted(const struct dl_http_head *head, const char *key, struct dl_err *err)
{
    char expected[DL_WS_ACCEPT_BYTES], value[32];
    dl_ws_accept(key, expected);
    if (!dl_http_header(head, "Sec-WebSocket-Accept", value, sizeof value) || strcmp(value, expected) != 0) {
        return dl_err_set(err, DL_EPROTO, "upgrade: the answer does not belong to this request (Sec-WebSocket-Accept)");
    }
    if (!dl_http_header_is(head, "Upgrade", "websocket") || !head->upgrades) {
        return dl_err_set(err, DL_EPROTO, "upgrade: status 101 without Upgrade: websocket");
    }
    if (!dl_http_header_is(head, "Sec-WebSocket-Protocol", DL_WIRE_SUBPROTOCOL)) {
        return dl_err_set(err, DL_EPROTO, "upgrade: the server does not speak %s", DL_WIRE_SUBPROTOCOL);
    }
    if (dl_http_header(head, "Sec-WebSocket-Extensions", value, sizeof value)) {
        return dl_err_set(err, DL_EPROTO, "upgrade: the server chose an extension that was not offered");
    }
    return DL_OK;
}

/* Printable start of the body's first line; empty where that is a page for browsers. */
static void first_line(const char *body, size_t size, char *out, size_t out_bytes)
{
    size_t length = 0;
    while (length < size && length + 1 < out_bytes && body[length] != '\n' && body[length] != '\r') {
        out[length] = isprint((unsigned char)body[length]) ? body[length] : '?';
        length++;
    }
    out[length > 0 && out[0] == '<' ? 0 : length] = 0;
}

/* What an answer other than 101 means, and what to do about it. */
static const char *meaning(unsigned status)
{
    switch (status) {
    case 400: return "the server does not take this connection: programs of the same version on both sides?";
    case 401: return "the syncer refused the token: use the one that it was started with (--token-file; RUN/token)";
    case 403: return "the connection was refused: check the token, the client certificate, and proxies on the way";
    case 404: return "no syncer takes connections there: check host and port (not that of --health-listen)";
    case 426: return "a proxy on the way does not forward WebSocket upgrades: see docs/network-reference.md#the-port";
    case 503: return "no room for another connection, or a proxy that does not reach the syncer; it is tried again";
    default: return "the server did not take the connection: is it a syncer, and no proxy on the way?";
    }
}

static enum dl_rc refused(const struct dl_http_head *head, size_t size, bool closed, struct dl_err *err)
{
    unsigned status = head->status;
    const char *body = head->text + head->bytes;
    size_t body_size = size - head->bytes, announced = head->has_length ? head->length : SIZE_MAX;
    bool line_is_there = memchr(body, '\n', body_size) != NULL || body_size >= 200 || body_size >= announced;
    if (!line_is_there && !closed) {
        return DL_AGAIN;
    }
    char line[200];
    first_line(body, body_size, line, sizeof line);
    if (status == 401 && strstr(line, "invitation") != NULL) { /* The advice about token files would mislead. */
        return dl_err_set(err, DL_EDENIED, "%s", line);
    }
    return dl_err_set(err, status == 401 || status == 403 ? DL_EDENIED : DL_ENET, "status %u: %s%s%s", status,
                      meaning(status), line[0] == 0 ? "" : "; it says: ", line);
}

enum dl_rc dl_ws_response(const char *bytes, size_t size, bool closed, const char *key, size_t *used,
                          struct dl_err *err)
{
    struct dl_http_head head;
    enum dl_rc rc = dl_http_parse(DL_HTTP_RESPONSE, bytes, DL_MIN(size, (size_t)DL_WS_RESPONSE_MAX), &head);
    if (rc == DL_AGAIN && size >= DL_WS_RESPONSE_MAX) {
        return dl_err_set(err, DL_EPROTO, "upgrade: the answer's header is longer than %d bytes", DL_WS_RESPONSE_MAX);
    }
    if (rc == DL_EPROTO || (size >= 5 && memcmp(bytes, "HTTP/", 5) != 0)) {
        return dl_err_set(err, DL_EPROTO, "upgrade: the answer is not HTTP");
    }
    if (rc == DL_AGAIN) {
        return closed ? dl_err_set(err, DL_ENET, "the server closed the connection before it answered") : DL_AGAIN;
    }
    rc = head.status == DL_HTTP_SWITCHING ? check_accepted(&head, key, err) : refused(&head, size, closed, err);
    if (rc == DL_OK) {
        *used = head.bytes;
    }
    return rc;
}
