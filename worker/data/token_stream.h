/* wk_token_stream: the tokens of many files, one after another.
 *
 * Read-only once open; any thread. Layer: worker/data, for dataset.c. */
#ifndef WK_DATA_TOKEN_STREAM_H
#define WK_DATA_TOKEN_STREAM_H

#include <stdint.h>

#include "common/err.h"
#include "worker/data/file_list.h"
#include "worker/data/token_file.h"

struct wk_token_stream {
    struct wk_file_list names;
    uint32_t files; /* Opened so far. */
    struct wk_token_file *file;
    uint64_t *starts; /* First token of each file; the last: all tokens. */
    uint64_t tokens;
    uint64_t unpacked_bytes;
    uint64_t content;      /* Hash of samples of its tokens. */
    uint64_t *contents;    /* The same after none, one, two, ... of the files. */
    struct wk_spool spool; /* For the unpacked copies of files that are not mapped. */
};

/* Opens the files of `stream->names`, which is filled, and looks at as many tokens as `*check_bytes` allows, which is
 * lowered by that, and at samples of the rest. DL_EINVAL: one is not below `vocab_size`, or text lies beside token
 * numbers. After an error, too, it has to be closed. */
DL_MUST_CHECK enum dl_rc wk_token_stream_open(struct wk_token_stream *stream, const struct wk_token_options *options,
                                              uint32_t vocab_size, uint64_t *check_bytes, struct dl_err *err);
/* DL_EINVAL: one holds text and the other token numbers. */
DL_MUST_CHECK enum dl_rc wk_token_stream_same_kind(const struct wk_token_file *first, const struct wk_token_file *file,
                                                   struct dl_err *err);
void wk_token_stream_close(struct wk_token_stream *stream);

/* Tokens `start` .. start+count-1, which must be there. Errors as wk_token_file_read's. */
DL_MUST_CHECK enum dl_rc wk_token_stream_read(const struct wk_token_stream *stream, uint64_t start, uint64_t count,
                                              uint32_t vocab_size, uint32_t *out, struct dl_err *err);

#endif
