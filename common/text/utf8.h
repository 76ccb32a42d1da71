/* dl_utf8: text that others have sent. JSON has to be UTF-8, and so does what Kubernetes keeps. Pure, any thread. */
#ifndef DL_COMMON_UTF8_H
#define DL_COMMON_UTF8_H

#include <stddef.h>
#include <stdint.h>

#define DL_UTF8_REPLACEMENT "\xef\xbf\xbd" /* U+FFFD */

/* Bytes of the first character of UTF-8 text (RFC 3629: shortest form, no surrogates, up to U+10FFFF); 0: it is none.
 * `size` >= 1. */
size_t dl_utf8_bytes(const uint8_t *at, size_t size);

/* Puts a question mark for every byte that is part of no character: text may have been cut in the middle of one. */
void dl_utf8_mend(char *text, size_t size);

#endif
