/* Authenticates and routes the requests that arrive at the gateway. */
#include "syncer/gateway/request.h"

#include <string.h>

#include "common/mem.h"
#include "common/net/http.h"

#define LOADING "/loading"
#define ROUTE "/shards/"
#define BEARER "Bearer "
#define TARGET_MAX 512
#define TARGET_CHARACTERS "abcdefghijklmnopqrstuvwxyz0123456789/?&=.-_"
#define VALUE_MAX 64

static bool starts_with(const char *text, const char *prefix)
{
    return strncmp(text, prefix, strlen(prefix)) == 0;
}

static unsigned answer_with(struct dl_err *answer, unsigned status, const char *text)
{
    dl_err_set(answer, DL_EDENIED, "%s", text);
    return status;
}

static void rebuild(const struct dl_http_head *head, const char *target, const char *authorization,
                    char out[SY_REQUEST_FORWARD_MAX])
{
    static const char *const kept[] = {
        "Upgrade",      "Sec-WebSocket-Key", "Sec-WebSocket-Version", "Sec-WebSocket-Protocol",
        SY_BOND_HEADER, SY_BOND_JOIN_HEADER};
    _Static_assert(TARGET_MAX + DL_SECRET_BYTES_MAX + DL_COUNT_OF(kept) * 2 * VALUE_MAX + 128 < SY_REQUEST_FORWARD_MAX,
                   "the head always fits");
    char value[VALUE_MAX];
    bool is_upgrade = dl_http_header(head, "Upgrade", value, sizeof value) && value[0] != 0;
    size_t used = (size_t)snprintf(out, SY_REQUEST_FORWARD_MAX,
                                   "GET %s HTTP/1.1\r\nHost: syncer\r\nConnection: %s\r\nAuthorization: %s\r\n", target,
                                   is_upgrade ? "Upgrade" : "close", authorization);
    for (size_t i = 0; i < DL_COUNT_OF(kept); i++) {
        if (dl_http_header(head, kept[i], value, sizeof value) && value[0] != 0) {
            used += (size_t)snprintf(out + used, SY_REQUEST_FORWARD_MAX - used, "%s: %s\r\n", kept[i], value);
        }
    }
    snprintf(out + used, SY_REQUEST_FORWARD_MAX - used, "\r\n");
}

static bool read_random(const struct dl_http_head *head, const char *name, char out[SY_BOND_ID_BYTES])
{
    return dl_http_header(head, name, out, SY_BOND_ID_BYTES) && strlen(out) == SY_BOND_ID_BYTES - 1;
}

static void read_bond(const struct dl_http_head *head, struct sy_request *out)
{
    out->joins = read_random(head, SY_BOND_JOIN_HEADER, out->bond);
    if (!(out->joins || read_random(head, SY_BOND_HEADER, out->bond)) ||
        !read_random(head, "Sec-WebSocket-Key", out->key)) {
        out->joins = false;
        out->bond[0] = 0;
    }
}

unsigned sy_request_route(const char *text, const char *secret, uint64_t now, struct sy_request *out,
                          struct dl_err *answer)
{
    struct dl_credential credential;
    struct dl_http_head head;
    char authorization[sizeof BEARER + DL_SECRET_BYTES_MAX], path[sizeof ROUTE + 2 + TARGET_MAX];
    if (dl_http_parse(DL_HTTP_REQUEST, text, strlen(text), &head) != DL_OK) {
        return answer_with(answer, 400, "this is no valid HTTP request");
    }
    snprintf(path, sizeof path, "%.*s", head.target_bytes < sizeof path ? (int)head.target_bytes : 0, head.target);
    bool is_get = strcmp(head.method, "GET") == 0;
    if (is_get && (strcmp(path, "/") == 0 || strcmp(path, "/healthz") == 0)) {
        return answer_with(answer, 200, "ok"); /* For the health checks of load balancers. */
    }
    if (!dl_http_header(&head, "Authorization", authorization, sizeof authorization) ||
        !starts_with(authorization, BEARER)) {
        return answer_with(answer, 401, "the bearer token is missing");
    }
    if (dl_credential_check(secret, authorization + strlen(BEARER), now, &credential, answer) != DL_OK) {
        return 401;
    }
    if (!is_get) {
        return answer_with(answer, 403, "this port accepts no commands");
    }
    const char *number = starts_with(path, ROUTE) ? path + strlen(ROUTE) : "";
    size_t digits = strspn(number, "0123456789");
    const char *target = number + digits;
    size_t length = strspn(target, TARGET_CHARACTERS);
    if (digits == 0 || digits > 2 || target[0] != '/' || length > TARGET_MAX || target[length] != 0) {
        return answer_with(answer, 404, "paths start with /shards/N/");
    }
    out->shard = (uint32_t)strtoul(number, NULL, 10);
    rebuild(&head, target, authorization, out->forward);
    rebuild(&head, path, authorization, out->to_peer);
    read_bond(&head, out);
    out->is_about_loading = strcmp(target, LOADING) == 0;
    snprintf(path, sizeof path, ROUTE "%u" LOADING, out->shard);
    rebuild(&head, path, authorization, out->ask_loading);
    return 0;
}
