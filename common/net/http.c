/* Runs llhttp over a complete head. Each header lookup parses it again, so a head needs no list of its headers. */
#include "common/net/http.h"

#include <llhttp.h>
#include <string.h>
#include <strings.h>

struct scan {
    struct dl_http_head head;
    bool is_complete;
    const char *name; /* The header to find, or NULL. */
    bool is_found, is_in_value;
    const char *value, *value_end;
};

static int on_url(llhttp_t *parser, const char *at, size_t size)
{
    struct scan *scan = parser->data;
    scan->head.target = at;
    scan->head.target_bytes = size;
    return 0;
}

static int on_header_field(llhttp_t *parser, const char *at, size_t size)
{
    struct scan *scan = parser->data;
    scan->is_in_value =
        !scan->is_found && scan->name != NULL && size == strlen(scan->name) && strncasecmp(at, scan->name, size) == 0;
    scan->is_found = scan->is_found || scan->is_in_value;
    return 0;
}

/* A value that is folded over lines comes in parts. It then includes the line break, and counts as unprintable. */
static int on_header_value(llhttp_t *parser, const char *at, size_t size)
{
    struct scan *scan = parser->data;
    if (scan->is_in_value) {
        scan->value = scan->value != NULL ? scan->value : at;
        scan->value_end = at + size;
    }
    return 0;
}

static int on_headers_complete(llhttp_t *parser)
{
    struct scan *scan = parser->data;
    struct dl_http_head *head = &scan->head;
    head->method = head->kind == DL_HTTP_REQUEST ? llhttp_method_name((llhttp_method_t)parser->method) : "";
    head->is_1_1 = parser->http_major == 1 && parser->http_minor == 1;
    head->has_length = (parser->flags & F_CONTENT_LENGTH) != 0;
    head->has_encoding = (parser->flags & F_TRANSFER_ENCODING) != 0;
    head->length = parser->content_length;
    head->closes = (parser->flags & F_CONNECTION_CLOSE) != 0;
    head->upgrades = (parser->flags & F_CONNECTION_UPGRADE) != 0;
    scan->is_complete = true;
    return -1; /* Stops before the body. */
}

static void run(struct scan *scan)
{
    static const llhttp_settings_t settings = {.on_url = on_url,
                                               .on_header_field = on_header_field,
                                               .on_header_value = on_header_value,
                                               .on_headers_complete = on_headers_complete};
    llhttp_t parser;
    llhttp_init(&parser, scan->head.kind == DL_HTTP_REQUEST ? HTTP_REQUEST : HTTP_RESPONSE, &settings);
    if (memchr(scan->head.text, '\r', scan->head.bytes) == NULL) { /* Typed by hand: all lines end with a bare LF. */
#if LLHTTP_VERSION_MAJOR * 100 + LLHTTP_VERSION_MINOR >= 901
        llhttp_set_lenient_optional_cr_before_lf(&parser, 1);
        llhttp_set_lenient_optional_lf_after_cr(&parser, 1); /* The request line needs this, too. */
#else
        llhttp_set_lenient_headers(&parser, 1);
#endif
    }
    parser.data = scan;
    (void)llhttp_execute(&parser, scan->head.text, scan->head.bytes);
    scan->head.status = parser.status_code;
}

size_t dl_http_head_bytes(const char *text, size_t size)
{
    const char *crlf = memmem(text, size, "\r\n\r\n", 4);
    size_t bytes = crlf != NULL ? (size_t)(crlf - text) + 4 : 0;
    const char *lf = memmem(text, crlf != NULL ? bytes : size, "\n\n", 2);
    return lf != NULL ? (size_t)(lf - text) + 2 : bytes;
}

enum dl_rc dl_http_parse(enum dl_http_kind kind, const char *text, size_t size, struct dl_http_head *out)
{
    struct scan scan = {.head = {.kind = kind, .text = text, .bytes = dl_http_head_bytes(text, size), .target = ""}};
    if (scan.head.bytes == 0) {
        return DL_AGAIN;
    }
    run(&scan);
    *out = scan.head;
    return scan.is_complete ? DL_OK : DL_EPROTO;
}

bool dl_http_header(const struct dl_http_head *head, const char *name, char *out, size_t size)
{
    struct scan scan = {.head = *head, .name = name};
    run(&scan);
    size_t length = scan.value != NULL ? (size_t)(scan.value_end - scan.value) : 0;
    while (length > 0 && (scan.value[length - 1] == ' ' || scan.value[length - 1] == '\t')) {
        length--;
    }
    size_t copied = 0;
    for (; length < size && copied < length && scan.value[copied] >= ' ' && scan.value[copied] <= '~'; copied++) {
        out[copied] = scan.value[copied];
    }
    out[copied == length ? length : 0] = 0;
    return scan.is_found;
}

bool dl_http_header_is(const struct dl_http_head *head, const char *name, const char *expected)
{
    char value[64];
    return dl_http_header(head, name, value, sizeof value) && strcasecmp(value, expected) == 0;
}
