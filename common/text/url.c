/* Percent-encodes and decodes text for URLs. */
#include "common/text/url.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>

void dl_url_encode(struct dl_buf *buf, const char *text)
{
    for (const unsigned char *c = (const unsigned char *)text; *c != 0; c++) {
        bool is_plain = (*c >= 'a' && *c <= 'z') || (*c >= 'A' && *c <= 'Z') || (*c >= '0' && *c <= '9') ||
                        strchr("-._~", *c) != NULL;
        if (is_plain) {
            dl_buf_append(buf, c, 1);
        } else {
            dl_buf_printf(buf, "%%%02X", *c);
        }
    }
}

void dl_url_decode(char *text)
{
    char *out = text;
    while (*text != 0) {
        bool is_escape = text[0] == '%' && isxdigit((unsigned char)text[1]) && isxdigit((unsigned char)text[2]);
        long byte = is_escape ? strtol((const char[]){text[1], text[2], 0}, NULL, 16) : 0;
        *out++ = (char)(byte != 0 ? byte : *text);
        text += byte != 0 ? 3 : 1;
    }
    *out = 0;
}
