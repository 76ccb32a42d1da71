/* Parses the syncers' addresses, for learners and for the gateway. */
#include "common/net/endpoint.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/net/listen.h"

#define PATH_CHARACTERS "abcdefghijklmnopqrstuvwxyz0123456789/-_"

static enum dl_rc wrong(struct dl_err *err, const char *text, size_t length, const char *what)
{
    return dl_err_set(err, DL_EINVAL, "endpoint \"%.*s\": %s (expected ws://host:port or wss://host:port)",
                      (int)(length > 200 ? 200 : length), text, what);
}

static enum dl_rc parse_one(const char *text, size_t length, struct dl_endpoint *out, struct dl_err *err)
{
    const char *at = text, *end = text + length;
    if (length > 5 && memcmp(at, "ws://", 5) == 0) {
        out->tls = false;
        at += 5;
    } else if (length > 6 && memcmp(at, "wss://", 6) == 0) {
        out->tls = true;
        at += 6;
    } else {
        return wrong(err, text, length, "unknown scheme");
    }
    if (end[-1] == '/') {
        end--;
    }
    const char *slash = memchr(at, '/', (size_t)(end - at));
    size_t path_length = slash != NULL ? (size_t)(end - slash) : 0;
    end -= path_length;
    if (path_length >= sizeof out->path || strspn(end, PATH_CHARACTERS) < path_length) {
        return wrong(err, text, length, "the path is too long or has an invalid character");
    }
    memcpy(out->path, end, path_length);
    out->path[path_length] = 0;
    struct dl_address address;
    char authority[sizeof address + 4];
    bool fits = snprintf(authority, sizeof authority, "%.*s", (int)(end - at), at) < (int)sizeof authority;
    if (!fits || !dl_address_split(authority, &address) || address.host[0] == 0 ||
        strtoul(address.port, NULL, 10) == 0) {
        return wrong(err, text, length, "the host is missing or invalid, or the port is not a number from 1 to 65535");
    }
    memcpy(out->host, address.host, sizeof out->host);
    memcpy(out->port, address.port, sizeof out->port);
    return DL_OK;
}

enum dl_rc dl_endpoints_parse(const char *text, uint32_t most, struct dl_endpoint *out, uint32_t *count,
                              struct dl_err *err)
{
    uint32_t found = 0;
    for (const char *at = text;; at++) {
        const char *end = strchr(at, ',');
        size_t length = end == NULL ? strlen(at) : (size_t)(end - at);
        if (found == most) {
            return dl_err_set(err, DL_EINVAL, "endpoints: more than %u", most);
        }
        enum dl_rc rc = parse_one(at, length, &out[found], err);
        if (rc != DL_OK) {
            return rc;
        }
        found++;
        if (end == NULL) {
            break;
        }
        at = end;
    }
    *count = found;
    return DL_OK;
}
