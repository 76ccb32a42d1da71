/* Writes the files of new versions, piece by piece while a version is still being made. store.h describes their format;
 * file.c reads them. */
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <string.h>

#include "common/hash/content.h"
#include "common/hash/hash.h"
#include "common/le.h"
#include "common/mem.h"
#include "syncer/store/internal.h"

/* Size of one write: small enough for the hash to find the bytes in the cache, and to notice a full disk early. */
#define WRITE_BYTES_MAX (4u << 20)
/* After writes of at least this size the disk is set to work at once, before the sync. */
#define WRITE_EARLY_BYTES (1u << 20)
/* Files of at least this size go past the page cache. Smaller ones are written to the disk at once, by the sync. */
#define DIRECT_BYTES_MIN (4u << 20)
#define STAGE_BYTES (256u << 10) /* Size of `stage`. */

/* The file of a version that is being written. */
struct sy_store_draft {
    struct dl_content parameters_hash, state_hash;
    struct sy_store *store;
    struct sy_store_content content;
    bool has_hash; /* Whether `given_hash` is set. */
    uint64_t given_hash;
    char file[SY_STORE_FILE_MAX], path[SY_STORE_PATH_MAX];
    int fd;
    bool is_new;       /* It was created, and not a spare one. */
    bool is_direct;    /* Writes go past the page cache; then only whole blocks can be written, from aligned memory. */
    uint64_t appended; /* Bytes of parameters and state so far, without padding. */
    uint64_t offset;   /* Where in the file the next write goes. */
    uint8_t *stage;    /* Collects bytes until they fill whole blocks, or because their address is not aligned. */
    size_t staged;
};

static bool is_delta(const struct sy_store_draft *draft)
{
    return draft->content.codec != DL_CODEC_NONE;
}

static uint32_t format_of(const struct sy_store_draft *draft)
{
    return draft->content.tail > 0 ? SY_STORE_TAILED_DELTA_FORMAT
           : is_delta(draft)       ? SY_STORE_DELTA_FORMAT
                                   : SY_STORE_FORMAT;
}

/* Small deltas would be mostly padding. */
static uint64_t padded(const struct sy_store_draft *draft, uint64_t bytes)
{
    return is_delta(draft) ? bytes : sy_store_whole_blocks(bytes);
}

/* Not every file system can write past its cache: some refuse it here, others at the first write. */
static int open_file(struct sy_store_draft *draft)
{
    const int flags = O_WRONLY | O_CLOEXEC | (draft->is_new ? O_CREAT | O_EXCL : 0);
    const struct sy_store_ops *ops = draft->store->ops;
    sy_store_file_path(draft->store, draft->file, draft->path);
    draft->is_direct =
        !is_delta(draft) && draft->content.parameters_bytes + draft->content.state_bytes >= DIRECT_BYTES_MIN;
    int fd = ops->open(draft->path, draft->is_direct ? flags | O_DIRECT : flags, 0640);
    if (fd < 0 && errno == EINVAL && draft->is_direct) {
        draft->is_direct = false;
        (void)ops->unlink(draft->path); /* Some file systems have created the file although they refused. */
        fd = ops->open(draft->path, flags, 0640);
    }
    return fd;
}

/* Takes a spare file or creates one. */
static int find_file(struct sy_store_draft *draft)
{
    const struct sy_store_content *content = &draft->content;
    uint64_t bytes = draft->offset + padded(draft, content->parameters_bytes) + padded(draft, content->state_bytes) +
                     (uint64_t)content->part_count * SY_STORE_PART_BYTES;
    draft->is_new = !sy_store_spares_take(draft->store, bytes, draft->file);
    int fd = draft->is_new ? -1 : open_file(draft);
    if (fd < 0) {
        draft->is_new = true;
        sy_store_file_name(draft->store, draft->file);
        fd = open_file(draft);
    }
    return fd;
}

enum dl_rc sy_store_begin(struct sy_store *store, const struct sy_store_content *content, struct sy_store_draft **out,
                          struct dl_err *err)
{
    struct sy_store_draft *draft = dl_alloc_aligned(sizeof *draft);
    uint8_t *stage = aligned_alloc(SY_STORE_BLOCK_BYTES, STAGE_BYTES);
    if (draft == NULL || stage == NULL) {
        free(draft);
        free(stage);
        /* Treated as an I/O error, so that the caller tries again later. */
        return dl_err_set(err, DL_EIO, "writing a version: no memory");
    }
    draft->store = store;
    draft->has_hash = false;
    draft->content = *content;
    draft->stage = stage;
    draft->offset = padded(draft, SY_STORE_HEADER_BYTES);
    dl_content_begin(&draft->parameters_hash);
    dl_content_begin(&draft->state_hash);
    draft->fd = find_file(draft);
    if (draft->fd < 0) {
        enum dl_rc rc = dl_err_errno(err, sy_store_rc_of_errno(errno), errno, "creating %s", draft->path);
        free(draft->stage);
        free(draft);
        return rc;
    }
    *out = draft;
    return DL_OK;
}

/* Continues through the page cache, for file systems that refuse direct writes only at the first one. */
static bool leave_direct(struct sy_store_draft *draft)
{
    int flags = fcntl(draft->fd, F_GETFL);
    draft->is_direct = false;
    return flags >= 0 && fcntl(draft->fd, F_SETFL, flags & ~O_DIRECT) == 0;
}

static enum dl_rc write_at(struct sy_store_draft *draft, const uint8_t *bytes, uint64_t size, uint64_t offset,
                           struct dl_err *err)
{
    const struct sy_store_ops *ops = draft->store->ops;
    while (size > 0) {
        ssize_t written = ops->pwrite(draft->fd, bytes, (size_t)size, (off_t)offset);
        if (written < 0 && (errno == EINTR || (errno == EINVAL && draft->is_direct && leave_direct(draft)))) {
            continue;
        }
        if (written <= 0) {
            int error = written == 0 ? ENOSPC : errno;
            return dl_err_errno(err, sy_store_rc_of_errno(error), error, "writing %s", draft->path);
        }
        if (!draft->is_direct && written >= (ssize_t)WRITE_EARLY_BYTES) {
            /* Only starts the disk early; the sync that counts comes later. */
            (void)ops->write_back(draft->fd, (off_t)offset, (off_t)written);
        }
        bytes += written;
        size -= (uint64_t)written;
        offset += (uint64_t)written;
    }
    return DL_OK;
}

static enum dl_rc write_next(struct sy_store_draft *draft, const uint8_t *bytes, uint64_t size, struct dl_err *err)
{
    /* A new file reads as zeros where nothing was written, which saves writing an optimizer's initial state. The last
     * block gives the file its length. */
    bool is_zero =
        draft->is_new && size > SY_STORE_BLOCK_BYTES && bytes[0] == 0 && memcmp(bytes, bytes + 1, size - 1) == 0;
    uint64_t hole = is_zero ? size - SY_STORE_BLOCK_BYTES : 0;
    enum dl_rc rc = write_at(draft, bytes + hole, size - hole, draft->offset + hole, err);
    draft->offset += size;
    return rc;
}

/* Fills the staged bytes up to whole blocks with zeros, and writes them. */
static enum dl_rc flush(struct sy_store_draft *draft, struct dl_err *err)
{
    size_t whole = padded(draft, draft->staged);
    memset(draft->stage + draft->staged, 0, whole - draft->staged);
    draft->staged = 0;
    return write_next(draft, draft->stage, whole, err);
}

/* Writes whole blocks from where they lie if possible, and stages the rest. */
static enum dl_rc put(struct sy_store_draft *draft, const uint8_t *bytes, uint64_t size, struct dl_err *err)
{
    bool in_place = !draft->is_direct || (uintptr_t)bytes % SY_STORE_BLOCK_BYTES == 0;
    uint64_t whole = draft->staged == 0 && in_place ? size / SY_STORE_BLOCK_BYTES * SY_STORE_BLOCK_BYTES : 0;
    enum dl_rc rc = write_next(draft, bytes, whole, err);
    for (uint64_t done = whole; rc == DL_OK && done < size;) {
        size_t more = (size_t)DL_MIN(size - done, STAGE_BYTES - draft->staged);
        memcpy(draft->stage + draft->staged, bytes + done, more);
        draft->staged += more;
        done += more;
        rc = draft->staged == STAGE_BYTES ? flush(draft, err) : DL_OK;
    }
    return rc;
}

enum dl_rc sy_store_append(struct sy_store_draft *draft, const void *bytes, uint64_t size, struct dl_err *err)
{
    const struct sy_store_content *content = &draft->content;
    const uint8_t *at = bytes;
    bool is_state = draft->appended >= content->parameters_bytes;
    uint64_t end = content->parameters_bytes + (is_state ? content->state_bytes : 0);
    assert(size <= end - draft->appended);
    enum dl_rc rc = DL_OK;
    for (uint64_t left = size; rc == DL_OK && left > 0;) {
        size_t piece = (size_t)DL_MIN(left, WRITE_BYTES_MAX);
        if (is_state || !content->hash_is_given) {
            dl_content_add(is_state ? &draft->state_hash : &draft->parameters_hash, at, piece);
        }
        rc = put(draft, at, piece, err);
        at += piece;
        left -= piece;
    }
    draft->appended += size;
    return rc == DL_OK && draft->appended == end && draft->staged > 0 ? flush(draft, err) : rc;
}

void sy_store_give_hash(struct sy_store_draft *draft, uint64_t hash)
{
    assert(draft->content.hash_is_given);
    draft->has_hash = true;
    draft->given_hash = hash;
}

uint64_t sy_store_parameters_hash(const struct sy_store_draft *draft)
{
    if (draft->content.hash_is_given) {
        assert(draft->has_hash);
        return draft->given_hash;
    }
    assert(draft->appended >= draft->content.parameters_bytes);
    return dl_content_result(&draft->parameters_hash);
}

/* Writes the steps behind a delta, and their count and checksum into `header`. */
static enum dl_rc write_parts(struct sy_store_draft *draft, uint8_t *header, struct dl_err *err)
{
    const struct sy_store_content *content = &draft->content;
    assert(content->part_count > 0);
    size_t size = (size_t)content->part_count * SY_STORE_PART_BYTES;
    DL_AUTO_FREE uint8_t *table = malloc(size);
    if (table == NULL) { /* Treated as an I/O error, so that the caller tries again later. */
        return dl_err_set(err, DL_EIO, "writing a delta: no memory");
    }
    for (size_t i = 0; i < content->part_count; i++) {
        const struct sy_stream_step *step = &content->parts[i].step;
        const float factors[] = {step->scale, step->release, step->decay};
        dl_le_put(table + i * SY_STORE_PART_BYTES, content->parts[i].blocks, 8);
        memcpy(table + i * SY_STORE_PART_BYTES + 8, factors, sizeof factors);
    }
    dl_le_put(header + SY_STORE_STEP_AT + 4, content->part_count, 4);
    dl_le_put(header + SY_STORE_STEP_AT + 8, dl_hash64(table, size, 0), 8);
    return write_at(draft, table, size, draft->offset, err);
}

enum dl_rc sy_store_draft_seal(struct sy_store_draft *draft, struct dl_err *err)
{
    const struct sy_store_content *content = &draft->content;
    assert(draft->appended == content->parameters_bytes + content->state_bytes && draft->staged == 0);
    uint8_t *header = draft->stage;
    memset(header, 0, SY_STORE_BLOCK_BYTES);
    memcpy(header, sy_store_magic, sizeof sy_store_magic);
    dl_le_put(header + 8, format_of(draft), 4);
    dl_le_put(header + 12, content->fragment, 4);
    dl_le_put(header + 16, content->version, 8);
    dl_le_put(header + 24, content->round, 8);
    dl_le_put(header + 32, draft->store->epoch, 8);
    dl_le_put(header + 40, content->parameters_bytes, 8);
    dl_le_put(header + 48, content->state_bytes, 8);
    dl_le_put(header + 56, sy_store_parameters_hash(draft), 8);
    dl_le_put(header + 64, dl_content_result(&draft->state_hash), 8);
    dl_le_put(header + SY_STORE_STEP_AT, content->codec, 4);
    dl_le_put(header + SY_STORE_TAIL_AT, content->tail / DL_BLOCK, 8);
    enum dl_rc rc = is_delta(draft) ? write_parts(draft, header, err) : DL_OK;
    if (rc != DL_OK) {
        return rc;
    }
    dl_le_put(header + SY_STORE_HASH_AT, dl_hash64(header, SY_STORE_HASH_AT, 0), 8);
    return write_at(draft, header, padded(draft, SY_STORE_HEADER_BYTES), 0, err);
}

/* When a sync has failed nobody knows what the page cache holds. A new attempt must write a new file from memory. */
enum dl_rc sy_store_draft_sync(struct sy_store_draft *draft, struct dl_err *err)
{
    return draft->store->ops->fdatasync(draft->fd) == 0
               ? DL_OK
               : dl_err_errno(err, sy_store_rc_of_errno(errno), errno, "syncing %s", draft->path);
}

bool sy_store_draft_is_new(const struct sy_store_draft *draft)
{
    return draft->is_new;
}

const struct sy_store_content *sy_store_draft_content(const struct sy_store_draft *draft)
{
    return &draft->content;
}

void sy_store_draft_release(struct sy_store_draft *draft, struct sy_store_written *written)
{
    memcpy(written->file, draft->file, sizeof written->file);
    written->hash = sy_store_parameters_hash(draft);
    written->codec = draft->content.codec;
    close(draft->fd);
    free(draft->stage);
    free(draft);
}

void sy_store_abandon(struct sy_store_draft *draft)
{
    if (draft != NULL) {
        close(draft->fd);
        sy_store_file_remove(draft->store, draft->file);
        free(draft->stage);
        free(draft);
    }
}

enum dl_rc sy_store_sync_dir(struct sy_store *store, struct dl_err *err)
{
    DL_AUTO_FD int fd = store->ops->open(store->dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0);
    if (fd < 0) {
        return dl_err_errno(err, sy_store_rc_of_errno(errno), errno, "opening folder %s", store->dir);
    }
    if (store->ops->fsync(fd) != 0) {
        return dl_err_errno(err, sy_store_rc_of_errno(errno), errno, "syncing folder %s", store->dir);
    }
    return DL_OK;
}
