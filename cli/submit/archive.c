/* Writes and reads regular files in GNU tar's format, compressed with zlib (see archive.h). */
#include "cli/submit/archive.h"

#include <string.h>
#include <zlib.h>

#include "common/array.h"
#include "common/buf.h"
#include "common/mem.h"
#include "common/os/file.h"

#define BLOCK_BYTES 512
#define TAR_BYTES_MAX ((OP_CODE_UNPACKED_MIB_MAX + 64u) << 20)
#define FILE_TIME 946684800u /* The year 2000. Building a wheel fails for files from before 1980. */
#define GZIP_WINDOW_BITS (15 + 16)

struct header {
    char name[100], mode[8], uid[8], gid[8], size[12], time[12], checksum[8], type, link[100], magic[8], unused[247];
};
_Static_assert(sizeof(struct header) == BLOCK_BYTES, "a header is one block");

static const char zeros[2 * BLOCK_BYTES];

static void put_entry(struct dl_buf *tar, struct header header, const char *name, const char *content, size_t size)
{
    memcpy(header.name, name, DL_MIN(strlen(name), sizeof header.name));
    memcpy(header.magic, "ustar  ", sizeof header.magic);
    snprintf(header.size, sizeof header.size, "%011o", (unsigned)size);
    snprintf(header.time, sizeof header.time, "%011o", FILE_TIME);
    memset(header.checksum, ' ', sizeof header.checksum);
    unsigned sum = 0;
    for (size_t i = 0; i < sizeof header; i++) {
        sum += ((const unsigned char *)&header)[i];
    }
    snprintf(header.checksum, sizeof header.checksum, "%06o", sum & 0777777);
    dl_buf_append(tar, &header, sizeof header);
    dl_buf_append(tar, content, size);
    dl_buf_append(tar, zeros, (BLOCK_BYTES - size % BLOCK_BYTES) % BLOCK_BYTES);
}

static enum dl_rc put_file(struct dl_buf *tar, const struct op_file *file, struct dl_err *err)
{
    DL_AUTO_FREE char *content = NULL;
    size_t size = 0;
    enum dl_rc rc = dl_file_read(file->path, (size_t)OP_CODE_UNPACKED_MIB_MAX << 20, &content, &size, err);
    if (rc != DL_OK) {
        return rc;
    }
    struct header header = {.type = '0'};
    memcpy(header.mode, file->is_executable ? "0000755" : "0000644", sizeof header.mode);
    if (strlen(file->path) >= sizeof header.name) { /* A long name is the content of an entry before the file's. */
        put_entry(tar, (struct header){.type = 'L'}, "././@LongLink", file->path, strlen(file->path) + 1);
    }
    put_entry(tar, header, file->path, content, size);
    return DL_OK;
}

static bool compress_all(const struct dl_buf *tar, struct op_archive *out)
{
    z_stream stream = {.next_in = (Bytef *)tar->data, .avail_in = (uInt)tar->size};
    if (deflateInit2(&stream, Z_DEFAULT_COMPRESSION, Z_DEFLATED, GZIP_WINDOW_BITS, 8, Z_DEFAULT_STRATEGY) != Z_OK) {
        return false;
    }
    stream.avail_out = (uInt)deflateBound(&stream, tar->size);
    DL_AUTO_FREE uint8_t *data = malloc(stream.avail_out);
    stream.next_out = data;
    bool is_done = data != NULL && deflate(&stream, Z_FINISH) == Z_STREAM_END;
    if (is_done) {
        *out = (struct op_archive){.data = dl_take(data), .size = stream.total_out};
    }
    deflateEnd(&stream);
    return is_done;
}

enum dl_rc op_archive_make(const struct op_listing *listing, struct op_archive *out, struct dl_err *err)
{
    struct dl_buf tar;
    dl_buf_init(&tar, TAR_BYTES_MAX);
    enum dl_rc rc = DL_OK;
    for (size_t i = 0; rc == DL_OK && i < listing->count; i++) {
        rc = put_file(&tar, &listing->files[i], err);
    }
    dl_buf_append(&tar, zeros, sizeof zeros);
    if (rc == DL_OK && (tar.failed || !compress_all(&tar, out))) {
        rc = dl_err_set(err, DL_ENOMEM, "no memory to pack the working folder");
    }
    dl_buf_release(&tar);
    return rc;
}

/* --- reading --- */

static bool inflate_all(const struct op_archive *archive, struct dl_buf *tar)
{
    z_stream stream = {.next_in = archive->data, .avail_in = (uInt)archive->size};
    int result = inflateInit2(&stream, GZIP_WINDOW_BITS);
    while (result == Z_OK && !tar->failed) {
        Bytef block[1 << 16];
        stream.next_out = block;
        stream.avail_out = sizeof block;
        result = inflate(&stream, Z_NO_FLUSH);
        dl_buf_append(tar, block, sizeof block - stream.avail_out);
    }
    inflateEnd(&stream);
    return result == Z_STREAM_END && !tar->failed;
}

static size_t octal(const char *field, size_t size)
{
    size_t value = 0;
    for (size_t i = 0; i < size && field[i] >= '0' && field[i] <= '7'; i++) {
        value = value * 8 + (size_t)(field[i] - '0');
    }
    return value;
}

static int by_path(const void *a, const void *b)
{
    return strcmp(((const struct op_entry *)a)->path, ((const struct op_entry *)b)->path);
}

static bool list_entries(struct op_entries *entries, size_t tar_size)
{
    const char *long_name = NULL;
    size_t long_size = 0;
    for (size_t at = 0; at + BLOCK_BYTES <= tar_size && entries->tar[at] != 0;) {
        struct header header;
        memcpy(&header, entries->tar + at, sizeof header);
        const char *content = entries->tar + at + BLOCK_BYTES;
        size_t size = octal(header.size, sizeof header.size);
        if (size > tar_size - at - BLOCK_BYTES || entries->count > OP_CODE_FILES_MAX ||
            !dl_array_reserve(entries->items, entries->capacity, entries->count + 1)) {
            return false;
        }
        if (header.type == '0') {
            char *path = long_name != NULL ? strndup(long_name, long_size) : strndup(header.name, sizeof header.name);
            if (path == NULL) {
                return false;
            }
            entries->items[entries->count++] =
                (struct op_entry){path, content, size, (octal(header.mode, sizeof header.mode) & 0100) != 0};
        }
        long_name = header.type == 'L' ? content : NULL;
        long_size = size;
        at += BLOCK_BYTES + (size + BLOCK_BYTES - 1) / BLOCK_BYTES * BLOCK_BYTES;
    }
    return true;
}

enum dl_rc op_archive_read(const struct op_archive *archive, struct op_entries *out, struct dl_err *err)
{
    struct dl_buf tar;
    dl_buf_init(&tar, TAR_BYTES_MAX);
    bool is_whole = inflate_all(archive, &tar);
    size_t size = tar.size;
    *out = (struct op_entries){.tar = dl_buf_take(&tar)};
    if (!is_whole || out->tar == NULL || !list_entries(out, size)) {
        return dl_err_set(err, DL_EINVAL, "the archive is damaged or too large");
    }
    if (out->count > 0) {
        qsort(out->items, out->count, sizeof *out->items, by_path);
    }
    return DL_OK;
}

const struct op_entry *op_entries_find(const struct op_entries *entries, const char *path)
{
    const struct op_entry wanted = {.path = (char *)path};
    return entries->count > 0 ? bsearch(&wanted, entries->items, entries->count, sizeof wanted, by_path) : NULL;
}

void op_entries_release(struct op_entries *entries)
{
    for (size_t i = 0; i < entries->count; i++) {
        free(entries->items[i].path);
    }
    free(entries->items);
    free(entries->tar);
}
