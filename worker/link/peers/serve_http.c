/* Interprets the heads of the state server's requests and answers. */
#include "worker/link/peers/serve_http.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/auth/ticket.h"
#include "common/transport/fork_guard.h"

#define DIGITS_MAX 18
#define ID_DIGITS 16
#define BEARER "Bearer "
#define VALUE_MAX 80

/* Each take_ function advances `*at` over what it names, or returns false. */
static bool take_text(const char **at, const char *text)
{
    bool matches = strncmp(*at, text, strlen(text)) == 0;
    *at += matches ? strlen(text) : 0;
    return matches;
}

static bool take_number(const char **at, uint64_t *value)
{
    size_t digits = strspn(*at, "0123456789");
    *value = strtoull(*at, NULL, 10);
    *at += digits;
    return digits > 0 && digits <= DIGITS_MAX;
}

static bool take_id(const char **at, uint64_t *id)
{
    size_t digits = strspn(*at, "0123456789abcdef");
    *id = strtoull(*at, NULL, 16);
    *at += digits;
    return digits == ID_DIGITS;
}

static bool parse_target(const struct dl_http_head *head, struct wk_http_request *out)
{
    char target[VALUE_MAX]; /* One that is cut here is too long to be valid. */
    const char *at = target;
    snprintf(target, sizeof target, "%.*s", (int)head->target_bytes, head->target);
    if (!take_text(&at, "/v1/state")) {
        return false;
    }
    out->manifest = !take_text(&at, "/");
    if (!out->manifest && !take_id(&at, &out->id)) {
        return false;
    }
    out->is_window = !out->manifest && take_text(&at, "/");
    return (!out->is_window || take_number(&at, &out->window)) && *at == 0;
}

static bool parse_range(const char *at, struct wk_http_request *out)
{
    out->last = UINT64_MAX;
    if (!take_text(&at, "bytes=") || !take_number(&at, &out->first) || !take_text(&at, "-")) {
        return false;
    }
    out->open = *at == 0;
    return out->open || (take_number(&at, &out->last) && *at == 0 && out->last >= out->first);
}

int wk_http_request_parse(const char *text, size_t size, const char *key, uint64_t now, struct wk_http_request *out)
{
    struct dl_http_head head;
    char authorization[sizeof BEARER - 1 + DL_TICKET_BYTES], range[VALUE_MAX];
    const char *ticket = authorization;
    uint64_t until = 0; /* When the ticket ceases to begin a transfer. */
    *out = (struct wk_http_request){0};
    if (dl_http_parse(DL_HTTP_REQUEST, text, size, &head) != DL_OK || head.length > 0 || head.has_encoding) {
        return 400; /* A body has no place here. */
    }
    out->close = head.closes;
    DL_DELAY_FORKS();
    if (!dl_http_header(&head, "Authorization", authorization, sizeof authorization) || !take_text(&ticket, BEARER) ||
        !dl_ticket_check(key, ticket, &until)) {
        return 401; /* Before anything that would say what is there. */
    }
    out->joiner = dl_ticket_joiner(ticket);
    out->takes_windows = dl_http_header_is(&head, WK_HTTP_WINDOWS, "1");
    out->ranged = dl_http_header(&head, "Range", range, sizeof range);
    int status = strcmp(head.method, "GET") != 0 ? 405 : !parse_target(&head, out) ? 404 : !head.is_1_1 ? 400 : 200;
    if (status == 200 && out->manifest && now > until) {
        return 401; /* A transfer begins with the manifest. One that has begun may take as long as it needs. */
    }
    if (status == 200 && out->is_window && now > until + WK_HTTP_STREAM_SECONDS) {
        return 401; /* Unlike a snapshot, windows are always current. */
    }
    return status == 200 && out->ranged && !parse_range(range, out) ? 416 : status;
}

bool wk_http_answer_parse(const char *text, size_t size, struct wk_http_answer *out)
{
    struct dl_http_head head;
    char range[VALUE_MAX];
    const char *at = range;
    uint64_t last = 0;
    if (dl_http_parse(DL_HTTP_RESPONSE, text, size, &head) != DL_OK || !head.is_1_1 || !head.has_length ||
        head.has_encoding) {
        return false;
    }
    *out = (struct wk_http_answer){.status = (int)head.status, .length = head.length, .close = head.closes};
    return head.status != 206 ||
           (dl_http_header(&head, "Content-Range", range, sizeof range) && take_text(&at, "bytes ") &&
            take_number(&at, &out->first) && take_text(&at, "-") && take_number(&at, &last) && take_text(&at, "/") &&
            take_number(&at, &out->total) && *at == 0 && last >= out->first && last < out->total &&
            last - out->first + 1 == out->length);
}
