/* Takes arguments from the headers that libwebsockets has parsed. */
#include "syncer/server/arguments.h"

#include <stdio.h>
#include <stdlib.h>

#include "common/text/quantity.h"

void sy_take_argument(struct lws *wsi, const char *name, char *out, int size)
{
    char value[4096] = ""; /* Room for a whole request: libwebsockets treats what does not fit as absent. */
    const char *text = lws_get_urlarg_by_name(wsi, name, value, (int)sizeof value);
    snprintf(out, (size_t)size, "%s", text == NULL ? "" : text);
}

uint64_t sy_number_argument(struct lws *wsi, const char *name, uint64_t most)
{
    char text[24];
    uint64_t number = 0;
    sy_take_argument(wsi, name, text, sizeof text);
    return dl_whole_parse(text, most, &number) ? number : 0;
}

uint64_t sy_content_length(struct lws *wsi)
{
    char length[24] = "0";
    lws_hdr_copy(wsi, length, sizeof length, WSI_TOKEN_HTTP_CONTENT_LENGTH);
    return strtoull(length, NULL, 10);
}
