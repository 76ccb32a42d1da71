/* What a data file holds, token by token: decides how its bytes are read, and refuses what looks
 * like something else. */
#include "worker/data/token_file.h"

#include <assert.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/le.h"
#include "common/mem.h"
#include "worker/data/content.h"
#include "worker/data/look.h"
#include "worker/data/names.h"

#define TEXT_MIN 64 /* Bytes below which nothing is said to look like text. */

/* --- how a file is read --- */

static enum dl_rc as_bytes(struct wk_token_file *file, const char *kind)
{
    file->kind = kind;
    file->token_bytes = 1;
    file->tokens = file->size;
    return DL_OK;
}

static enum dl_rc as_headed(struct wk_token_file *file, uint32_t wanted_bytes, const struct wk_token_header *header,
                            struct dl_err *err)
{
    if (wanted_bytes != 0 && wanted_bytes != header->token_bytes) {
        return dl_err_set(
            err, DL_EINVAL,
            "data file %s: its %s header or index says tokens of %u bits, but spec.training.data.format says "
            "uint%u; set it to auto",
            file->path, header->kind, header->token_bytes * 8, wanted_bytes * 8);
    }
    file->kind = header->kind;
    file->token_bytes = header->token_bytes;
    file->first_token = header->first;
    file->tokens = header->tokens;
    return DL_OK;
}

static enum dl_rc as_numbers(struct wk_token_file *file, uint32_t token_bytes, struct dl_err *err)
{
    uint32_t width = wk_look_width(file->bytes, file->size);
    if (width == 8) {
        return dl_err_set(err, DL_EINVAL,
                          "data file %s looks like numbers of 64 bits; write them with 32, as numpy does with "
                          "astype('uint32')",
                          file->path);
    }
    if (file->size >= TEXT_MIN && wk_looks_like_text(file->bytes, file->size)) {
        return dl_err_set(
            err, DL_EINVAL,
            "data file %s looks like text, not like uint%u tokens; set spec.training.data.format to text or auto",
            file->path, token_bytes * 8);
    }
    if (width != 0 && width != token_bytes) {
        return dl_err_set(err, DL_EINVAL,
                          "data file %s looks like uint%u tokens, not uint%u; set spec.training.data.format to uint%u",
                          file->path, width * 8, token_bytes * 8, width * 8);
    }
    if (file->size % token_bytes != 0) {
        return dl_err_set(
            err, DL_EINVAL,
            "data file %s: %zu bytes are not a whole number of uint%u tokens; copy the file again, or check "
            "spec.training.data.format",
            file->path, file->size, token_bytes * 8);
    }
    file->kind = token_bytes == 2 ? "uint16" : "uint32";
    file->token_bytes = token_bytes;
    file->tokens = file->size / token_bytes;
    return DL_OK;
}

static enum dl_rc not_text(const struct wk_token_file *file, struct dl_err *err)
{
    if (wk_looks_like_utf16(file->bytes, file->size)) {
        return dl_err_set(err, DL_EINVAL,
                          "data file %s looks like text in UTF-16; write it in UTF-8 first: iconv -f UTF-16 -t UTF-8",
                          file->path);
    }
    uint32_t width = wk_look_width(file->bytes, file->size);
    return dl_err_set(
        err, DL_EINVAL,
        "data file %s is binary, not text%s; for tokens set spec.training.data.format to uint16 or uint32, to "
        "train on the bytes as they are to bytes",
        file->path, width == 4 ? ", and looks like uint32 tokens" : "");
}

static enum dl_rc by_look(struct wk_token_file *file, struct dl_err *err)
{
    if (wk_looks_like_text(file->bytes, file->size)) {
        return as_bytes(file, "text");
    }
    if (wk_named_as(file->path) != WK_NAMED_TOKENS) {
        return not_text(file, err);
    }
    uint32_t width = wk_look_width(file->bytes, file->size);
    if (width == 0) {
        return dl_err_set(err, DL_EINVAL,
                          "data file %s has no header that says what it holds, and does not show it; set "
                          "spec.training.data.format to uint16, uint32 or bytes",
                          file->path);
    }
    return as_numbers(file, width, err);
}

static enum dl_rc interpret(struct wk_token_file *file, enum dl_data_format format, struct dl_err *err)
{
    char name[PATH_MAX];
    wk_name_unpacked(file->path, name);
    if (format == DL_DATA_BYTES || file->jsonl.records > 0) {
        return as_bytes(file, format == DL_DATA_BYTES ? "bytes" : "jsonl");
    }
    const struct wk_foreign *foreign = wk_look_foreign(file->bytes, file->size);
    if (foreign != NULL) {
        return dl_err_set(err, DL_EINVAL, "data file %s is %s, which is not read: %s", file->path, foreign->name,
                          foreign->advice);
    }
    uint32_t wanted = format == DL_DATA_BIN_U16 ? 2 : format == DL_DATA_BIN_U32 ? 4 : 0;
    struct wk_token_header header;
    enum dl_rc rc =
        format == DL_DATA_TEXT ? DL_AGAIN : wk_token_header_read(name, file->bytes, file->size, &header, err);
    if (rc != DL_AGAIN) {
        return rc == DL_OK ? as_headed(file, wanted, &header, err) : rc;
    }
    if (wanted != 0) {
        return as_numbers(file, wanted, err);
    }
    if (format == DL_DATA_TEXT) {
        return wk_looks_like_text(file->bytes, file->size) ? as_bytes(file, "text") : not_text(file, err);
    }
    return by_look(file, err);
}

enum dl_rc wk_token_file_open(const char *path, const struct wk_token_options *options, struct wk_token_file *file,
                              struct dl_err *err)
{
    struct wk_token_file opened = {.path = path};
    enum dl_rc rc = wk_content_open(&opened, options, err);
    if (rc == DL_OK) {
        assert(opened.bytes != NULL);
        rc = interpret(&opened, options->format, err);
    }
    if (rc != DL_OK) {
        wk_token_file_close(&opened);
        return rc;
    }
    *file = opened;
    return DL_OK;
}

void wk_token_file_close(struct wk_token_file *file)
{
    wk_content_close(file);
    free(dl_take(file->cached));
}

/* --- tokens --- */

static uint64_t offset_of(const struct wk_token_file *file, uint64_t index)
{
    return file->first_token + index * file->token_bytes;
}

static uint32_t token_at(const struct wk_token_file *file, const uint8_t *at)
{
    switch (file->token_bytes) {
    case 1: return at[0];
    case 2: return (uint32_t)at[0] | (uint32_t)at[1] << 8;
    default: return dl_le_u32(at);
    }
}

static enum dl_rc outside(const struct wk_token_file *file, uint32_t token, uint64_t index, uint32_t vocab_size,
                          struct dl_err *err)
{
    return dl_err_set(err, DL_EINVAL,
                      "data file %s (%s): token %u at byte %" PRIu64
                      " is not below spec.training.model.vocabSize %u; set it "
                      "to the size of the vocabulary that the data were tokenized with",
                      file->path, file->kind, token, offset_of(file, index), vocab_size);
}

enum dl_rc wk_token_file_read(const struct wk_token_file *file, uint64_t first, uint64_t count, uint32_t vocab_size,
                              uint32_t *out, struct dl_err *err)
{
    assert(first <= file->tokens && count <= file->tokens - first);
    /* An unmapped file is read into the end of `out`. Widening then never overwrites a token that is still needed. */
    size_t size = count * file->token_bytes;
    uint8_t *bytes = file->bytes != NULL ? file->bytes + offset_of(file, first) : (uint8_t *)(out + count) - size;
    if (file->bytes == NULL && wk_content_read(file, offset_of(file, first), size, bytes, err) != DL_OK) {
        return err->rc;
    }
    for (uint64_t i = 0; i < count; i++) {
        uint32_t token = token_at(file, bytes + i * file->token_bytes);
        if (token >= vocab_size) {
            return outside(file, token, first + i, vocab_size, err);
        }
        out[i] = token;
    }
    return DL_OK;
}

enum dl_rc wk_token_file_check(const struct wk_token_file *file, uint64_t first, uint64_t count, uint32_t vocab_size,
                               struct dl_err *err)
{
    assert(first <= file->tokens && count <= file->tokens - first);
    if (file->token_bytes == 1 && vocab_size >= 256) {
        return DL_OK;
    }
    for (uint64_t i = 0; i < count; i++) {
        uint32_t token = token_at(file, file->bytes + offset_of(file, first + i));
        if (token >= vocab_size) {
            return outside(file, token, first + i, vocab_size, err);
        }
    }
    return DL_OK;
}
