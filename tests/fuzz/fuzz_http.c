/* The HTTP head parser and its users. Every input goes to the parser itself, to the gateway and to the proxy client.
 * Its first byte also makes it a syncer's answer to an upgrade, a joiner's request for state, or a peer's answer. */
#include "common/auth/ticket.h"
#include "common/transport/proxy.h"
#include "common/transport/upgrade.h"
#include "syncer/gateway/request.h"
#include "tests/fuzz/fuzz.h"
#include "worker/link/peers/serve_http.h"

#define KEY "a key"
#define SECRET "fuzz-secret"
#define NOW 1000

static void read_head(enum dl_http_kind kind, const char *text, size_t size)
{
    struct dl_http_head head;
    char value[32];
    if (dl_http_parse(kind, text, size, &head) == DL_OK) {
        FUZZ_CHECK(head.bytes <= size && dl_http_head_bytes(text, head.bytes - 1) == 0);
        FUZZ_CHECK(head.target_bytes == 0 || (head.target > text && head.target + head.target_bytes < text + size));
        FUZZ_CHECK(dl_http_header(&head, "Upgrade", value, sizeof value) || value[0] == 0);
        FUZZ_CHECK(strpbrk(value, "\r\n") == NULL);
    }
}

/* Puts a header after the first line. Returns the new size, or 0 if it does not fit. */
static size_t authorize(const char *text, size_t size, const char *token, char *out, size_t room)
{
    const char *end = memmem(text, size, "\r\n", 2);
    size_t line = end == NULL ? 0 : (size_t)(end - text);
    int used = snprintf(out, room, "%.*s\r\nAuthorization: Bearer %s%.*s", (int)line, text, token, (int)(size - line),
                        text + line);
    return used > 0 && (size_t)used < room ? (size_t)used : 0;
}

/* Whatever a client with a token sends, the shard gets exactly one well-formed GET without a body. */
static void read_at_gateway(const char *text, size_t size)
{
    char authorized[SY_REQUEST_HEAD_MAX];
    struct sy_request request;
    struct dl_http_head head;
    struct dl_err err;
    if (authorize(text, size, SECRET, authorized, sizeof authorized) > 0 &&
        sy_request_route(authorized, SECRET, NOW, &request, &err) == 0) {
        FUZZ_CHECK(dl_http_parse(DL_HTTP_REQUEST, request.forward, strlen(request.forward), &head) == DL_OK);
        FUZZ_CHECK(head.bytes == strlen(request.forward) && strcmp(head.method, "GET") == 0);
        FUZZ_CHECK(!head.has_length && !head.has_encoding);
    }
}

static void read_upgrade(const char *text, size_t size)
{
    struct dl_err err;
    size_t used = 0;
    enum dl_rc whole = dl_ws_response(text, size, false, "dGhlIHNhbXBsZSBub25jZQ==", &used, &err);
    if (whole == DL_OK) {
        FUZZ_CHECK(used <= size);
        /* The answer alone, without the frames behind it, says the same; one byte less does not. */
        size_t again = 0;
        FUZZ_CHECK(dl_ws_response(text, used, false, "dGhlIHNhbXBsZSBub25jZQ==", &again, &err) == DL_OK);
        FUZZ_CHECK(again == used);
        FUZZ_CHECK(dl_ws_response(text, used - 1, false, "dGhlIHNhbXBsZSBub25jZQ==", &again, &err) != DL_OK);
    }
    (void)!dl_ws_response(text, size, true, "dGhlIHNhbXBsZSBub25jZQ==", &used, &err);
}

/* A joiner that may have the state. What else it says is the input. */
static void read_request(const char *text, size_t size)
{
    char head[2 * WK_HTTP_HEAD_MAX], ticket[DL_TICKET_BYTES];
    struct wk_http_request request = {0};
    dl_ticket_make(KEY, 7, NOW, ticket);
    size_t used = authorize(text, size, ticket, head, sizeof head);
    if (wk_http_request_parse(text, size, KEY, NOW, &request) != 200 &&
        wk_http_request_parse(head, used, KEY, NOW, &request) == 200) {
        FUZZ_CHECK(!request.ranged || request.first <= request.last);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size == 0) {
        return 0;
    }
    const char *text = (const char *)data + 1;
    size--;
    read_head(DL_HTTP_REQUEST, text, size);
    read_head(DL_HTTP_RESPONSE, text, size);
    read_at_gateway(text, size);
    (void)!dl_proxy_answer(&(struct dl_proxy){0}, text, size, &(struct dl_err){0});
    if (data[0] % 3 == 0) {
        read_upgrade(text, size);
        return 0;
    }
    size_t head = dl_http_head_bytes(text, size);
    FUZZ_CHECK(head <= size);
    if (head == 0 || head > WK_HTTP_HEAD_MAX) {
        return 0;
    }
    if (data[0] % 3 == 1) {
        read_request(text, head);
    } else {
        struct wk_http_answer answer = {0};
        (void)wk_http_answer_parse(text, head, &answer);
    }
    return 0;
}
