/* wk_content: the bytes of a data file as they are trained on: mapped, or unpacked, or the text of its JSON lines.
 *
 * File I/O; any thread. Layer: worker/data, for token_file.c. */
#ifndef WK_DATA_CONTENT_H
#define WK_DATA_CONTENT_H

#include "worker/data/token_file.h"

/* Fills `bytes`, `size`, `mapped`, `is_in_memory` and `jsonl` of a file whose path is set.
 * Errors as wk_token_file_open's. */
DL_MUST_CHECK enum dl_rc wk_content_open(struct wk_token_file *file, const struct wk_token_options *options,
                                         struct dl_err *err);
void wk_content_close(struct wk_token_file *file);

/* Gives up the mapping. A copy that has no path is appended to `spool`, which must outlive the file. The spool is made
 * when it is first needed; until then its descriptor is -1. DL_EFULL: there is no room for the copy. */
DL_MUST_CHECK enum dl_rc wk_content_unmap(struct wk_token_file *file, const struct wk_token_options *options,
                                          struct wk_spool *spool, struct dl_err *err);
/* Reads bytes of the content of an unmapped file. */
DL_MUST_CHECK enum dl_rc wk_content_read(const struct wk_token_file *file, uint64_t offset, size_t size, void *out,
                                         struct dl_err *err);

#endif
