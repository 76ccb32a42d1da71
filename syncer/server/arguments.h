/* Reads the query of an HTTP request. */
#ifndef SY_SERVER_ARGUMENTS_H
#define SY_SERVER_ARGUMENTS_H

#include <libwebsockets.h>
#include <stdint.h>

/* `name` ends with "=". An argument that is too long is cut, and refused later because it is not valid. */
void sy_take_argument(struct lws *wsi, const char *name, char *out, int size);
/* 0: it is missing, or no number up to `most`. */
uint64_t sy_number_argument(struct lws *wsi, const char *name, uint64_t most);
uint64_t sy_content_length(struct lws *wsi);

#endif
