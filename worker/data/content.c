/* Gets the bytes of a data file into memory: a plain file is mapped, a packed one or one of JSON lines is prepared
 * first, once for all processes of a run where they share a cache. */
#include "worker/data/content.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "worker/data/cache.h"
#include "worker/data/jsonl.h"
#include "worker/data/names.h"
#include "worker/data/unpack.h"

#define PLACES_MAX 3

/* --- mapping --- */

static enum dl_rc open_error(struct dl_err *err, const char *path)
{
    switch (errno) {
    case ENOENT:
    case ENOTDIR:
        return dl_err_set(err, DL_ENOTFOUND,
                          "data file %s is not there; check spec.training.data.paths (relative ones are seen from the "
                          "manifest's folder)",
                          path);
    case EACCES:
    case EPERM: return dl_err_errno(err, DL_EDENIED, errno, "data file %s cannot be read; check its permissions", path);
    default: return dl_err_errno(err, DL_EIO, errno, "data file %s cannot be opened", path);
    }
}

static enum dl_rc map(const char *path, struct wk_token_file *file, struct dl_err *err)
{
    DL_AUTO_FD int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK); /* A pipe would wait for its writer. */
    struct stat info;
    if (fd < 0 || fstat(fd, &info) != 0) {
        return open_error(err, path);
    }
    if (!S_ISREG(info.st_mode)) {
        return dl_err_set(err, DL_EINVAL, "data file %s is not a plain file; name files, folders or patterns", path);
    }
    if (info.st_size == 0) {
        return dl_err_set(err, DL_EINVAL, "data file %s is empty", path);
    }
    size_t size = (size_t)info.st_size;
    void *mapped = mmap(NULL, size, PROT_READ, MAP_PRIVATE, fd, 0);
    if (mapped == MAP_FAILED) {
        return dl_err_errno(err, DL_EIO, errno, "data file %s (%zu bytes) cannot be mapped into memory", path, size);
    }
    file->bytes = mapped;
    file->size = file->mapped = size;
    return DL_OK;
}

void wk_content_close(struct wk_token_file *file)
{
    if (file->mapped > 0) {
        munmap(file->bytes, file->mapped);
    }
    file->bytes = NULL;
    file->mapped = 0;
}

/* --- preparing --- */

static bool holds_lines(const struct wk_token_file *file, const struct wk_token_options *options)
{
    bool is_said = options->format == DL_DATA_JSONL ||
                   (options->format == DL_DATA_AUTO && wk_named_as(file->path) == WK_NAMED_LINES);
    bool is_seen = options->format == DL_DATA_AUTO && wk_looks_like_json(file->bytes, file->size, options->text_field);
    return (is_said || is_seen) && !wk_looks_like_utf16(file->bytes, file->size); /* Which is refused as that. */
}

/* A prepared file ends with its wk_jsonl_counts, so that a process that finds it in the cache can report them too. */
static void read_trailer(struct wk_token_file *file)
{
    file->size = file->mapped - sizeof file->jsonl;
    memcpy(&file->jsonl, file->bytes + file->size, sizeof file->jsonl);
}

/* Replaces the mapping of `file` with one of the spool. */
static enum dl_rc map_spool(struct wk_token_file *file, const struct wk_spool *spool, struct dl_err *err)
{
    enum dl_rc rc = wk_spool_write_at(spool, spool->size, &file->jsonl, sizeof file->jsonl, err);
    if (rc != DL_OK) {
        return rc;
    }
    size_t size = (size_t)spool->size + sizeof file->jsonl;
    void *mapped = mmap(NULL, size, PROT_READ, MAP_PRIVATE, spool->fd, 0);
    if (mapped == MAP_FAILED) {
        return dl_err_errno(err, DL_EFULL, errno, "data file %s: cannot map its expanded copy", file->path);
    }
    wk_content_close(file);
    file->bytes = mapped;
    file->mapped = size;
    file->is_in_memory = spool->is_in_memory;
    read_trailer(file);
    return DL_OK;
}

/* One pass over the file: decompresses it, or extracts the text of its JSON lines if it is not compressed. */
static enum dl_rc convert(struct wk_token_file *file, const struct wk_token_options *options, enum wk_packing packing,
                          struct wk_spool_place place, struct dl_err *err)
{
    struct wk_spool spool;
    enum dl_rc rc = wk_spool_init(&spool, file->path, place, options->unpacked_bytes_max, err);
    if (rc != DL_OK) {
        return rc;
    }
    spool.input = file->bytes;
    rc = packing != WK_PACKED_NOT
             ? wk_unpack(packing, file->bytes, file->size, &spool, err)
             : wk_jsonl_extract(file->bytes, file->size, options->text_field, &spool, &file->jsonl, err);
    if (rc == DL_OK && spool.size == 0) {
        rc = packing != WK_PACKED_NOT ? dl_err_set(err, DL_EINVAL, "data file %s unpacks to nothing", file->path)
                                      : dl_err_set(err, DL_EINVAL, "data file %s holds no text in field \"%s\"",
                                                   file->path, options->text_field);
    }
    rc = rc == DL_OK ? map_spool(file, &spool, err) : rc;
    wk_spool_release(&spool);
    return rc;
}

/* After DL_EFULL, a call with another place continues with the pass that failed. */
static enum dl_rc prepare(struct wk_token_file *file, const struct wk_token_options *options,
                          struct wk_spool_place place, struct dl_err *err)
{
    enum wk_packing packing = wk_look_packing(file->bytes, file->size);
    enum dl_rc rc = packing != WK_PACKED_NOT ? convert(file, options, packing, place, err) : DL_OK;
    return rc == DL_OK && holds_lines(file, options) ? convert(file, options, WK_PACKED_NOT, place, err) : rc;
}

/* The places to try for a scratch file. /var/tmp comes before /tmp, which is often in memory. Memory is the last
 * resort, for read-only containers. */
static size_t scratch_places(struct wk_spool_place out[PLACES_MAX])
{
    const char *chosen = getenv("TMPDIR");
    bool is_chosen = chosen != NULL && chosen[0] != 0;
    size_t count = 0;
    out[count++] = (struct wk_spool_place){.folder = is_chosen ? chosen : "/var/tmp"};
    if (!is_chosen) {
        out[count++] = (struct wk_spool_place){.folder = "/tmp"};
    }
    out[count++] = (struct wk_spool_place){0};
    return count;
}

static enum dl_rc prepare_alone(struct wk_token_file *file, const struct wk_token_options *options, struct dl_err *err)
{
    struct wk_spool_place places[PLACES_MAX];
    enum dl_rc rc = DL_EFULL;
    for (size_t i = 0, count = scratch_places(places); rc == DL_EFULL && i < count; i++) {
        rc = prepare(file, options, places[i], err);
    }
    return rc;
}

/* --- the copy that the processes of a run share --- */

/* The entry of a file as it is now, and of how it is read: other content is another entry. */
static bool open_entry(const struct wk_token_file *file, const struct wk_token_options *options,
                       struct wk_cache_entry *entry)
{
    struct stat info;
    char name[64];
    if (stat(file->path, &info) != 0) {
        return false;
    }
    const uint64_t facts[] = {(uint64_t)info.st_dev,
                              (uint64_t)info.st_ino,
                              (uint64_t)info.st_size,
                              (uint64_t)info.st_mtim.tv_sec,
                              (uint64_t)info.st_mtim.tv_nsec,
                              (uint64_t)options->format,
                              dl_hash64(options->text_field, strlen(options->text_field), 0)};
    snprintf(name, sizeof name, "content-%016" PRIx64, dl_hash64(facts, sizeof facts, 0));
    return wk_cache_open(name, entry);
}

/* Replaces what is there by a mapping of the entry; false: as it was. */
static bool adopt(struct wk_token_file *file, const char *entry)
{
    struct dl_err err;
    struct wk_token_file shared = *file;
    if (map(entry, &shared, &err) != DL_OK) {
        return false;
    }
    if (shared.size <= sizeof shared.jsonl) {
        wk_content_close(&shared);
        return false;
    }
    wk_content_close(file);
    read_trailer(&shared);
    *file = shared;
    return true;
}

static enum dl_rc prepare_shared(struct wk_token_file *file, const struct wk_token_options *options, struct dl_err *err)
{
    struct wk_cache_entry entry;
    if (!open_entry(file, options, &entry)) {
        return prepare_alone(file, options, err);
    }
    enum dl_rc rc = DL_OK;
    bool is_cached = adopt(file, entry.path);
    if (!is_cached) {
        rc = prepare(file, options, (struct wk_spool_place){.file = entry.draft}, err);
        is_cached = wk_cache_finish(&entry, rc == DL_OK);
    }
    file->cached = is_cached ? strdup(entry.path) : NULL;
    wk_cache_close(&entry);
    return rc == DL_EFULL ? prepare_alone(file, options, err) : rc;
}

enum dl_rc wk_content_open(struct wk_token_file *file, const struct wk_token_options *options, struct dl_err *err)
{
    enum dl_rc rc = map(file->path, file, err);
    if (rc != DL_OK || options->format == DL_DATA_BYTES) {
        return rc;
    }
    file->is_prepared = wk_look_packing(file->bytes, file->size) != WK_PACKED_NOT || holds_lines(file, options);
    return file->is_prepared ? prepare_shared(file, options, err) : DL_OK;
}

/* --- without a mapping --- */

static enum dl_rc move_to_spool(struct wk_token_file *file, const struct wk_token_options *options,
                                struct wk_spool *spool, struct dl_err *err)
{
    struct wk_spool_place places[PLACES_MAX];
    enum dl_rc rc = DL_OK;
    for (size_t i = 0, count = scratch_places(places); spool->fd < 0 && i < count; i++) {
        rc = wk_spool_init(spool, file->path, places[i], options->unpacked_bytes_max, err);
    }
    if (rc != DL_OK) {
        return rc;
    }
    spool->source = file->path;
    file->spool = spool;
    file->spool_offset = spool->size;
    file->is_in_memory = spool->is_in_memory;
    return wk_spool_append(spool, file->bytes, file->size, err);
}

enum dl_rc wk_content_unmap(struct wk_token_file *file, const struct wk_token_options *options, struct wk_spool *spool,
                            struct dl_err *err)
{
    enum dl_rc rc = file->is_prepared && file->cached == NULL ? move_to_spool(file, options, spool, err) : DL_OK;
    wk_content_close(file);
    return rc;
}

enum dl_rc wk_content_read(const struct wk_token_file *file, uint64_t offset, size_t size, void *out,
                           struct dl_err *err)
{
    const char *path = file->cached != NULL ? file->cached : file->path;
    DL_AUTO_FD int fd = file->spool == NULL ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file->spool == NULL && fd < 0) {
        return open_error(err, path);
    }
    ssize_t got = dl_read_all(fd >= 0 ? fd : file->spool->fd, out, size, (off_t)(file->spool_offset + offset));
    if (got < 0) {
        return dl_err_errno(err, DL_EIO, errno, "data file %s cannot be read", path);
    }
    return (size_t)got == size ? DL_OK : dl_err_set(err, DL_EIO, "data file %s has shrunk during the run", path);
}
