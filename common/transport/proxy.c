/* Reads the environment for a proxy, decides whether an address goes through it, and speaks CONNECT. */
#include "common/transport/proxy.h"

#include <arpa/inet.h>
#include <netinet/in.h>
#include <openssl/evp.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "common/mem.h"
#include "common/net/http.h"
#include "common/text/url.h"

/* --- who is reached directly --- */

/* Whether `host` is `name` or below it: "a.example.org" of "example.org" or ".example.org". */
static bool is_below(const char *host, const char *name, size_t length)
{
    while (length > 0 && *name == '.') {
        name++;
        length--;
    }
    size_t size = strlen(host);
    return length > 0 && size >= length && strncasecmp(host + size - length, name, length) == 0 &&
           (size == length || host[size - length - 1] == '.');
}

/* `range` is an address of either version, perhaps in brackets, and perhaps with the length of a prefix. */
static bool is_in_range(const char *host, const char *range, size_t length)
{
    char text[64];
    uint8_t address[sizeof(struct in6_addr)], network[sizeof address];
    snprintf(text, sizeof text, "%.*s", (int)DL_MIN(length, sizeof text - 1), range);
    int family = strchr(host, ':') != NULL ? AF_INET6 : AF_INET;
    const char *slash = strchr(text, '/');
    unsigned long most = family == AF_INET6 ? 128 : 32, bits = slash != NULL ? strtoul(slash + 1, NULL, 10) : most;
    text[strcspn(text, "]/")] = 0;
    if (bits > most || inet_pton(family, host, address) != 1 ||
        inet_pton(family, text + (text[0] == '['), network) != 1) {
        return false;
    }
    return memcmp(address, network, bits / 8) == 0 &&
           (bits % 8 == 0 || (address[bits / 8] ^ network[bits / 8]) >> (8 - bits % 8) == 0);
}

static const char *variable(const char *small, const char *capital)
{
    const char *value = getenv(small);
    value = value != NULL && value[0] != 0 ? value : getenv(capital);
    return value != NULL && value[0] != 0 ? value : NULL;
}

static bool is_direct(const char *host)
{
    static const char *const always[] = {"localhost", "svc", "cluster.local"};
    if (strncmp(host, "127.", 4) == 0 || strcmp(host, "::1") == 0) {
        return true;
    }
    for (size_t i = 0; i < DL_COUNT_OF(always); i++) {
        if (is_below(host, always[i], strlen(always[i]))) {
            return true;
        }
    }
    const char *list = variable("no_proxy", "NO_PROXY");
    while (list != NULL && *list != 0) {
        size_t length = strcspn(list, ", ");
        if ((length == 1 && *list == '*') || is_below(host, list, length) || is_in_range(host, list, length)) {
            return true;
        }
        list += length + strspn(list + length, ", ");
    }
    return false;
}

/* --- finding it --- */

enum dl_rc dl_proxy_find(const char *host, bool tls, struct dl_proxy *out, struct dl_err *err)
{
    *out = (struct dl_proxy){.host = ""};
    const char *text = tls ? variable("https_proxy", "HTTPS_PROXY") : variable("http_proxy", "HTTP_PROXY");
    text = text != NULL ? text : variable("all_proxy", "ALL_PROXY");
    if (text == NULL || is_direct(host)) {
        return DL_OK;
    }
    const char *scheme = strstr(text, "://");
    bool is_http = scheme == NULL || strncasecmp(text, "http://", 7) == 0;
    const char *at = scheme != NULL ? scheme + 3 : text;
    const char *end = at + strcspn(at, "/");
    const char *login_end = memrchr(at, '@', (size_t)(end - at));
    size_t login = login_end != NULL ? (size_t)(login_end - at) : 0;
    at = login_end != NULL ? login_end + 1 : at;
    const char *bracket = *at == '[' ? memchr(at, ']', (size_t)(end - at)) : NULL; /* It ends an IPv6 address. */
    const char *rest = bracket != NULL ? bracket + 1 : at;
    const char *colon = memchr(rest, ':', (size_t)(end - rest));
    const char *host_end = colon != NULL ? colon : end;
    bool is_malformed = *at == '[' && host_end != rest;
    at += bracket != NULL;
    size_t length = (size_t)((bracket != NULL ? bracket : host_end) - at);
    size_t port = colon != NULL ? (size_t)(end - colon - 1) : 0;
    if (!is_http || is_malformed || length == 0 || length >= sizeof out->host || login >= sizeof out->login ||
        port >= sizeof out->port) {
        return dl_err_set(
            err, DL_EINVAL,
            "the way to %s: the environment names the proxy %.*s, and only http://HOST:PORT is known here; "
            "no_proxy=%s goes without",
            host, (int)DL_MIN(scheme != NULL ? (size_t)(scheme - text) : 0, (size_t)16), text, host);
    }
    snprintf(out->login, sizeof out->login, "%.*s", (int)login, login_end != NULL ? login_end - login : "");
    dl_url_decode(out->login);
    snprintf(out->host, sizeof out->host, "%.*s", (int)length, at);
    dl_url_decode(out->host); /* A zone is written as %25eth0. */
    snprintf(out->port, sizeof out->port, "%.*s", (int)port, port > 0 ? colon + 1 : "");
    if (port == 0) {
        snprintf(out->port, sizeof out->port, "80");
    }
    return DL_OK;
}

/* --- talking to it --- */

enum dl_rc dl_proxy_request(const struct dl_proxy *proxy, const char *host, const char *port, char *out, size_t size,
                            struct dl_err *err)
{
    char login[DL_PROXY_LOGIN_MAX * 4 / 3 + 8] = "";
    if (proxy->login[0] != 0) {
        EVP_EncodeBlock((unsigned char *)login, (const unsigned char *)proxy->login, (int)strlen(proxy->login));
    }
    bool is_numbers = strchr(host, ':') != NULL; /* An address of version 6. */
    const char *open = is_numbers ? "[" : "", *close = is_numbers ? "]" : "";
    int length = snprintf(out, size, "CONNECT %s%s%s:%s HTTP/1.1\r\nHost: %s%s%s:%s\r\n%s%s%s\r\n", open, host, close,
                          port, open, host, close, port, login[0] != 0 ? "Proxy-Authorization: Basic " : "", login,
                          login[0] != 0 ? "\r\n" : "");
    return length > 0 && (size_t)length < size
               ? DL_OK
               : dl_err_set(err, DL_EINVAL, "connect to %s through proxy %s: no room for the request", host,
                            proxy->host);
}

enum dl_rc dl_proxy_answer(const struct dl_proxy *proxy, const char *bytes, size_t size, struct dl_err *err)
{
    struct dl_http_head head;
    if (dl_http_parse(DL_HTTP_RESPONSE, bytes, size, &head) == DL_AGAIN) {
        return DL_AGAIN;
    }
    if (head.status / 100 == 2) { /* The headers of an accepted tunnel do not matter, even if they are malformed. */
        return DL_OK;
    }
    char line[101];
    snprintf(line, sizeof line, "%.*s", (int)DL_MIN(head.bytes, sizeof line - 1), bytes);
    return dl_err_set(err, DL_ENET, "proxy %s:%s refuses: %.*s", proxy->host, proxy->port, (int)strcspn(line, "\r\n"),
                      line);
}
