/* op_credentials: recognizes files that probably hold credentials, by their names and by their content.
 *
 * Pure; any thread. */
#ifndef OP_SUBMIT_CREDENTIALS_H
#define OP_SUBMIT_CREDENTIALS_H

#include <stdbool.h>
#include <stddef.h>

bool op_credentials_match_name(const char *path);

/* Says what the file appears to hold, as in "a private key", or returns NULL. `text` may be binary, and is followed by
 * a zero byte. */
const char *op_credentials_find(const char *path, const char *text, size_t size);

#endif
