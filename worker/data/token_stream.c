/* Many files as one array of tokens: each is mapped and closed, so that their number costs neither descriptors nor
 * memory. Mappings are limited too, so the files after the first `mapped_max` are opened for each read. */
#include "worker/data/token_stream.h"

#include <assert.h>
#include <stdlib.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "worker/data/content.h"

/* Samples of a file's content: enough to notice another file, and a few pages of each to read. Their number depends on
 * the file alone, so that the hash of the first files stays the same when others are appended. */
#define TOKENS_PER_SAMPLE 4096u
#define SAMPLES_PER_FILE_MIN 2u
#define SAMPLES_PER_FILE_MAX 16u
#define SAMPLE_TOKENS 256u

/* Tokens as numbers, so that the same ones give the same hash however a file holds them. */
static enum dl_rc sample(struct wk_token_stream *stream, const struct wk_token_file *file, uint32_t vocab_size,
                         struct dl_err *err)
{
    uint32_t tokens[SAMPLE_TOKENS];
    uint64_t wanted = DL_MAX(file->tokens / TOKENS_PER_SAMPLE, (uint64_t)SAMPLES_PER_FILE_MIN);
    uint32_t count = (uint32_t)DL_MIN(wanted, (uint64_t)SAMPLES_PER_FILE_MAX);
    uint64_t room = file->tokens > SAMPLE_TOKENS ? file->tokens - SAMPLE_TOKENS : 0;
    stream->content = dl_hash64(&file->tokens, sizeof file->tokens, stream->content);
    for (uint32_t i = 0; i < count && (i == 0 || room > 0); i++) {
        uint64_t length = DL_MIN(file->tokens, (uint64_t)SAMPLE_TOKENS);
        uint64_t first = (uint64_t)((double)room * i / (count - 1));
        enum dl_rc rc = wk_token_file_read(file, DL_MIN(first, room), length, vocab_size, tokens, err);
        if (rc != DL_OK) {
            return rc;
        }
        stream->content = dl_hash64(tokens, length * sizeof *tokens, stream->content);
    }
    return DL_OK;
}

enum dl_rc wk_token_stream_same_kind(const struct wk_token_file *first, const struct wk_token_file *file,
                                     struct dl_err *err)
{
    if ((first->token_bytes == 1) != (file->token_bytes == 1)) {
        return dl_err_set(
            err, DL_EINVAL,
            "data file %s is %s, but %s is %s: a job has one kind of data; name the right files, or a pattern "
            "such as *.bin",
            first->path, first->kind, file->path, file->kind);
    }
    return DL_OK;
}

static enum dl_rc check(const struct wk_token_stream *stream, const struct wk_token_file *file, uint32_t vocab_size,
                        uint64_t *check_bytes, struct dl_err *err)
{
    enum dl_rc rc = wk_token_stream_same_kind(&stream->file[0], file, err);
    if (rc != DL_OK) {
        return rc;
    }
    uint64_t tokens = DL_MIN(file->tokens, *check_bytes / file->token_bytes);
    *check_bytes -= tokens * file->token_bytes;
    return wk_token_file_check(file, 0, tokens, vocab_size, err);
}

enum dl_rc wk_token_stream_open(struct wk_token_stream *stream, const struct wk_token_options *options,
                                uint32_t vocab_size, uint64_t *check_bytes, struct dl_err *err)
{
    stream->spool.fd = -1;
    stream->file = calloc((size_t)stream->names.count + 1, sizeof *stream->file);
    stream->starts = calloc((size_t)stream->names.count + 1, sizeof *stream->starts);
    stream->contents = calloc((size_t)stream->names.count + 1, sizeof *stream->contents);
    if (stream->file == NULL || stream->starts == NULL || stream->contents == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the data's table of files");
    }
    for (uint32_t i = 0; i < stream->names.count; i++) {
        struct wk_token_file *file = &stream->file[i];
        struct wk_token_options left = *options;
        left.unpacked_bytes_max -= DL_MIN(left.unpacked_bytes_max, stream->unpacked_bytes);
        enum dl_rc rc = wk_token_file_open(stream->names.paths[i], &left, file, err);
        if (rc != DL_OK) {
            return rc;
        }
        stream->files++;
        stream->tokens += file->tokens;
        stream->starts[i + 1] = stream->tokens;
        rc = check(stream, file, vocab_size, check_bytes, err);
        rc = rc == DL_OK ? sample(stream, file, vocab_size, err) : rc;
        rc = rc == DL_OK && i >= options->mapped_max ? wk_content_unmap(file, &left, &stream->spool, err) : rc;
        if (rc != DL_OK) {
            return rc;
        }
        stream->unpacked_bytes += file->is_in_memory ? file->size : 0;
        stream->contents[i + 1] = stream->content;
    }
    return DL_OK;
}

void wk_token_stream_close(struct wk_token_stream *stream)
{
    for (uint32_t i = 0; i < stream->files; i++) {
        wk_token_file_close(&stream->file[i]);
    }
    if (stream->file != NULL) {
        wk_spool_release(&stream->spool);
    }
    free(stream->file);
    free(stream->starts);
    free(stream->contents);
    wk_file_list_release(&stream->names);
}

static uint32_t file_of(const struct wk_token_stream *stream, uint64_t token)
{
    uint32_t low = 0, high = stream->files;
    while (high - low > 1) {
        uint32_t middle = (low + high) / 2;
        if (stream->starts[middle] <= token) {
            low = middle;
        } else {
            high = middle;
        }
    }
    return low;
}

enum dl_rc wk_token_stream_read(const struct wk_token_stream *stream, uint64_t start, uint64_t count,
                                uint32_t vocab_size, uint32_t *out, struct dl_err *err)
{
    for (uint32_t i = file_of(stream, start); count > 0; i++) {
        assert(i < stream->files);
        uint64_t first = start - stream->starts[i];
        uint64_t here = DL_MIN(count, stream->file[i].tokens - first);
        enum dl_rc rc = wk_token_file_read(&stream->file[i], first, here, vocab_size, out, err);
        if (rc != DL_OK) {
            return rc;
        }
        start += here;
        out += here;
        count -= here;
    }
    return DL_OK;
}
