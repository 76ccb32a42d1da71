/* The view of syncers that are known only by their addresses. One thread; waits a few seconds at most. */
#ifndef OP_VIEW_URL_H
#define OP_VIEW_URL_H

#include "cli/view/view.h"

/* `urls` has one URL for each shard, separated by commas. `ca` NULL: the system's. `token_file` may be NULL. */
DL_MUST_CHECK enum dl_rc op_view_from_url(const char *urls, const char *ca, const char *token_file,
                                          struct op_view *view, struct dl_err *err);

#endif
