/* wk_token_file: one file of training data as an array of tokens.
 *
 * Text (a byte is a token), also that of documents in JSON lines, or token numbers of 16 or 32 bits, little-endian,
 * bare or with what other tools write around them (token_header.h); each also packed (unpack.h). Files that can be used
 * as they are are mapped into memory: they may be larger than it, keep no file open, and must not shrink while a worker
 * reads them. Others are unpacked once: by one process for all of a run into its cache (cache.h), from where they are
 * mapped; without a cache into a scratch file (spool.h).
 *
 * What a file looks like is held against what it is said to be, so that nobody trains on packed bytes,
 * or on halves of tokens.
 *
 * Read-only once open; any thread. Layer: worker/data, above common. */
#ifndef WK_DATA_TOKEN_FILE_H
#define WK_DATA_TOKEN_FILE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/err.h"
#include "common/spec/spec.h"
#include "worker/data/jsonl.h"
#include "worker/data/spool.h"
#include "worker/data/token_header.h"

struct wk_token_file {
    const char *path; /* Borrowed. */
    const char *kind; /* For people: "text", "jsonl", "uint16", "llm.c", ... */
    uint8_t *bytes;   /* Mapped content, with a header if it has one. NULL once it is unmapped. */
    size_t size;
    size_t mapped;                /* Bytes of the mapping. */
    bool is_in_memory;            /* The mapped file is not on a disk. */
    bool is_prepared;             /* The content is a copy: unpacked, or extracted. */
    char *cached;                 /* The path of that copy, if the cache has it. Owned. */
    const struct wk_spool *spool; /* Otherwise this holds the copy once it is unmapped, */
    uint64_t spool_offset;        /* from here on. */
    struct wk_jsonl_counts jsonl; /* All 0 unless the text was taken out of JSON lines. */
    uint32_t token_bytes;         /* 1, 2 or 4 */
    size_t first_token;           /* Byte at which tokens start. */
    uint64_t tokens;
};

struct wk_token_options {
    enum dl_data_format format;
    const char *text_field;      /* The field of JSON lines that holds the text. */
    uint64_t unpacked_bytes_max; /* What may be held in memory when no disk takes it. */
    uint32_t mapped_max;         /* Files of a stream that stay mapped. Others are opened for each read. */
};

/* Opens a file as the options say; auto: by its content, then by its name. Errors name the file and what to write in
 * the manifest: DL_ENOTFOUND, DL_EDENIED, DL_EIO; DL_EINVAL for what is not of the format, or looks like something else
 * (empty, odd size, a header that promises more than is there, binary data as text); DL_ECORRUPT for a damaged or cut
 * packed file; DL_EFULL when no place has room for its content. */
DL_MUST_CHECK enum dl_rc wk_token_file_open(const char *path, const struct wk_token_options *options,
                                            struct wk_token_file *file, struct dl_err *err);
void wk_token_file_close(struct wk_token_file *file);

/* Tokens `first` .. first+count-1, which must be in the file, into `out`. DL_EINVAL: one is not below `vocab_size`; the
 * text names it, the file and its byte offset. */
DL_MUST_CHECK enum dl_rc wk_token_file_read(const struct wk_token_file *file, uint64_t first, uint64_t count,
                                            uint32_t vocab_size, uint32_t *out, struct dl_err *err);

/* Looks at tokens `first` .. first+count-1, of a mapped file, as wk_token_file_read does, without copying any. */
DL_MUST_CHECK enum dl_rc wk_token_file_check(const struct wk_token_file *file, uint64_t first, uint64_t count,
                                             uint32_t vocab_size, struct dl_err *err);

#endif
