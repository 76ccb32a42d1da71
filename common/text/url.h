/* dl_url: percent-encoding, for all text that becomes a path segment or a query value of a URL. Pure; any thread. */
#ifndef DL_COMMON_URL_H
#define DL_COMMON_URL_H

#include "common/buf.h"

/* Appends `text`, encoding everything but the unreserved characters of RFC 3986. */
void dl_url_encode(struct dl_buf *buf, const char *text);
/* Decodes `text` in place. A percent sign that starts no escape, or that of a zero byte, stays as it is. */
void dl_url_decode(char *text);

#endif
