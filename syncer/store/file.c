/* Reads the files of versions and verifies them (draft.c writes them, store.h describes their format), and
 * makes their names. */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <string.h>
#include <sys/stat.h>

#include "common/hash/content.h"
#include "common/hash/hash.h"
#include "common/le.h"
#include "common/mem.h"
#include "common/os/disk.h"
#include "syncer/store/internal.h"

#define READ_BYTES_MAX (8u << 20)

const char sy_store_magic[8] = {'D', 'L', 'C', 'S', 'T', 'A', 'T', 'E'};

static int real_open(const char *path, int flags, mode_t mode)
{
    return open(path, flags, mode);
}

static int real_write_back(int fd, off_t offset, off_t size)
{
    return sync_file_range(fd, offset, size, SYNC_FILE_RANGE_WRITE);
}

const struct sy_store_ops sy_store_ops_real = {.open = real_open,
                                               .write = write,
                                               .pwrite = pwrite,
                                               .write_back = real_write_back,
                                               .read = read,
                                               .fsync = fsync,
                                               .fdatasync = fdatasync,
                                               .unlink = unlink};

enum dl_rc sy_store_rc_of_errno(int error)
{
    return dl_disk_is_full(error) ? DL_EFULL : DL_EIO;
}

void sy_store_file_name(struct sy_store *store, char out[SY_STORE_FILE_MAX])
{
    snprintf(out, SY_STORE_FILE_MAX, "fragment-e%" PRIu64 "-%" PRIu64 ".bin", store->epoch, store->serial++);
}

void sy_store_file_path(const struct sy_store *store, const char *name, char out[SY_STORE_PATH_MAX])
{
    snprintf(out, SY_STORE_PATH_MAX, "%s/%.*s", store->dir, SY_STORE_FILE_MAX - 1, name);
}

/* Reads `size` bytes. A file that is too short counts as damaged, and an older version can replace it; an error of
 * the disk does not. */
static enum dl_rc read_all(const struct sy_store_folder *folder, int fd, void *bytes, uint64_t size, const char *path,
                           struct dl_err *err)
{
    uint8_t *at = bytes;
    while (size > 0) {
        ssize_t got = folder->ops->read(fd, at, (size_t)DL_MIN(size, READ_BYTES_MAX));
        if (got < 0 && errno == EINTR) {
            continue;
        }
        if (got < 0) {
            return dl_err_errno(err, DL_EIO, errno, "reading %s", path);
        }
        if (got == 0) {
            return dl_err_set(err, DL_ECORRUPT, "%s is cut short, %" PRIu64 " bytes are missing", path, size);
        }
        at += got;
        size -= (uint64_t)got;
    }
    return DL_OK;
}

/* Moves to the next whole block, where the next part of the file begins. */
static enum dl_rc skip_to_block(int fd, const char *path, struct dl_err *err)
{
    off_t at = lseek(fd, 0, SEEK_CUR);
    if (at >= 0) {
        at = lseek(fd, (off_t)sy_store_whole_blocks((uint64_t)at), SEEK_SET);
    }
    return at >= 0 ? DL_OK : dl_err_errno(err, DL_EIO, errno, "reading %s", path);
}

struct opened {
    char path[SY_STORE_PATH_MAX];
    int fd; /* Stands after the header. */
    uint8_t header[SY_STORE_HEADER_BYTES];
};

static void close_opened(struct opened *file)
{
    if (file->fd >= 0) {
        close(file->fd);
    }
}
#define AUTO_OPENED __attribute__((cleanup(close_opened))) struct opened

static enum dl_rc open_link(const struct sy_store_folder *folder, uint32_t fragment, const struct sy_chain_link *link,
                            struct opened *file, struct dl_err *err)
{
    const char *path = file->path;
    const uint8_t *header = file->header;
    snprintf(file->path, sizeof file->path, "%.*s/%s", SY_STORE_DIR_MAX - 1, folder->dir, link->file);
    file->fd = folder->ops->open(path, O_RDONLY | O_CLOEXEC, 0);
    if (file->fd < 0) {
        return dl_err_errno(err, errno == ENOENT ? DL_ECORRUPT : DL_EIO, errno, "opening %s", path);
    }
    enum dl_rc rc = read_all(folder, file->fd, file->header, SY_STORE_HEADER_BYTES, path, err);
    if (rc != DL_OK) {
        return rc;
    }
    if (memcmp(header, sy_store_magic, sizeof sy_store_magic) != 0 ||
        dl_le_get(header + SY_STORE_HASH_AT, 8) != dl_hash64(header, SY_STORE_HASH_AT, 0)) {
        return dl_err_set(err, DL_ECORRUPT, "%s: the header is damaged", path);
    }
    uint32_t format = dl_le_u32(header + 8);
    if (format < SY_STORE_FORMAT || format > SY_STORE_TAILED_DELTA_FORMAT) {
        return dl_err_set(err, DL_EUNSUPPORTED, "%s has format %" PRIu32 ", this program reads %d to %d", path, format,
                          SY_STORE_FORMAT, SY_STORE_TAILED_DELTA_FORMAT);
    }
    if (dl_le_u32(header + 12) != fragment || dl_le_get(header + 16, 8) != link->version ||
        dl_le_u32(header + SY_STORE_STEP_AT) != link->codec) {
        return dl_err_set(err, DL_ECORRUPT, "%s holds fragment %" PRIu32 " version %" PRIu64 ", not what its name says",
                          path, dl_le_u32(header + 12), dl_le_get(header + 16, 8));
    }
    return DL_OK;
}

/* The header is intact, so if the sizes differ it is the job that has changed. */
static enum dl_rc check_sizes(const struct opened *file, uint64_t parameters_bytes, uint64_t state_bytes,
                              struct dl_err *err)
{
    uint64_t parameters = dl_le_get(file->header + 40, 8), state = dl_le_get(file->header + 48, 8);
    if (parameters == parameters_bytes && (state == state_bytes || state_bytes == 0)) {
        return DL_OK;
    }
    return dl_err_set(err, DL_EINVAL,
                      "%s holds %" PRIu64 "+%" PRIu64 " bytes, the job asks for %" PRIu64 "+%" PRIu64
                      " (was sync.outerOptimizer changed?)",
                      file->path, parameters, state, parameters_bytes, state_bytes);
}

enum dl_rc sy_store_file_state_bytes(const struct sy_store_folder *folder, const struct sy_chain_link *link,
                                     struct sy_chain_target *target, struct dl_err *err)
{
    AUTO_OPENED file = {.fd = -1};
    enum dl_rc rc = open_link(folder, target->fragment, link, &file, err);
    rc = rc == DL_OK ? check_sizes(&file, target->parameters_bytes, 0, err) : rc;
    target->state_bytes = rc == DL_OK ? dl_le_get(file.header + 48, 8) : 0;
    return rc;
}

enum dl_rc sy_store_file_read(const struct sy_store_folder *folder, const struct sy_chain_link *link,
                              struct sy_chain_target *target, struct dl_err *err)
{
    AUTO_OPENED file = {.fd = -1};
    const char *path = file.path;
    enum dl_rc rc = open_link(folder, target->fragment, link, &file, err);
    rc = rc == DL_OK ? check_sizes(&file, target->parameters_bytes, target->state_bytes, err) : rc;
    rc = rc == DL_OK ? skip_to_block(file.fd, path, err) : rc;
    rc = rc == DL_OK ? read_all(folder, file.fd, target->parameters, target->parameters_bytes, path, err) : rc;
    if (rc == DL_OK && target->state != NULL) {
        rc = skip_to_block(file.fd, path, err);
        rc = rc == DL_OK ? read_all(folder, file.fd, target->state, target->state_bytes, path, err) : rc;
    }
    if (rc != DL_OK) {
        return rc;
    }
    if (dl_content_hash(target->parameters, target->parameters_bytes) != dl_le_get(file.header + 56, 8)) {
        return dl_err_set(err, DL_ECORRUPT, "%s: the parameters do not match their checksum", path);
    }
    if (target->state != NULL &&
        dl_content_hash(target->state, target->state_bytes) != dl_le_get(file.header + 64, 8)) {
        return dl_err_set(err, DL_ECORRUPT, "%s: the optimiser state does not match its checksum", path);
    }
    return DL_OK;
}

static struct sy_stream_step step_at(const uint8_t *bytes, enum dl_codec codec)
{
    float factors[3];
    memcpy(factors, bytes, sizeof factors);
    return (struct sy_stream_step){codec, factors[0], factors[1], factors[2]};
}

/* The state of a job with deltas is its momentum, followed by the count of its steps. Its size tells the momentum's
 * type. */
static bool has_compact_momentum(const struct sy_chain_target *target)
{
    return target->state_bytes == target->parameters_bytes / 2 + SY_OUTER_TRAILER_BYTES;
}

static uint8_t *steps_of(const struct sy_chain_target *target)
{
    return (uint8_t *)target->state + target->parameters_bytes / (has_compact_momentum(target) ? 2 : 1);
}

/* `at` is an element of the fragment. */
static void apply_step(const struct sy_stream_step *step, const uint8_t *delta, uint64_t at, uint64_t blocks,
                       struct sy_chain_target *target)
{
    const uint8_t *own = delta + dl_codec_bytes(step->codec, at);
    float *theta = (float *)target->parameters + at;
    if (has_compact_momentum(target)) {
        sy_stream_apply_compact(step, own, blocks, theta, (uint16_t *)target->state + at,
                                dl_le_get(steps_of(target), 8));
    } else {
        sy_stream_apply(step, own, blocks, theta, (float *)target->state + at);
    }
}

/* Applies a delta part by part, with the steps that follow it in the file. */
static enum dl_rc apply_parts(const struct sy_store_folder *folder, const struct opened *file, struct dl_packed delta,
                              struct sy_chain_target *target, struct dl_err *err)
{
    uint64_t blocks = delta.packing.head / DL_BLOCK, done = 0;
    uint64_t count =
        DL_MIN((uint64_t)dl_le_u32(file->header + SY_STORE_STEP_AT + 4), blocks + delta.packing.tail / DL_BLOCK);
    DL_AUTO_FREE uint8_t *table = malloc(count * SY_STORE_PART_BYTES + 1);
    if (table == NULL) {
        return dl_err_set(err, DL_ENOMEM, "reading %s: no memory", file->path);
    }
    enum dl_rc rc = read_all(folder, file->fd, table, count * SY_STORE_PART_BYTES, file->path, err);
    if (rc != DL_OK) {
        return rc;
    }
    bool is_intact =
        dl_hash64(table, count * SY_STORE_PART_BYTES, 0) == dl_le_get(file->header + SY_STORE_STEP_AT + 8, 8);
    for (uint64_t i = 0; is_intact && i < count; i++) {
        const struct sy_stream_step step = step_at(table + i * SY_STORE_PART_BYTES + 8, delta.packing.codec);
        uint64_t more = DL_MIN(dl_le_get(table + i * SY_STORE_PART_BYTES, 8), blocks - done);
        apply_step(&step, delta.bytes, done * DL_BLOCK, more, target);
        done += more;
    }
    dl_packed_advance(delta, true, delta.packing.head, delta.packing.tail, target->parameters);
    return is_intact && done == blocks
               ? DL_OK
               : dl_err_set(err, DL_ECORRUPT, "%s: the delta's steps do not match their checksum", file->path);
}

enum dl_rc sy_store_file_apply(const struct sy_store_folder *folder, const struct sy_chain_link *link,
                               struct sy_chain_target *target, uint64_t *hash, struct dl_err *err)
{
    AUTO_OPENED file = {.fd = -1};
    enum dl_rc rc = open_link(folder, target->fragment, link, &file, err);
    if (rc != DL_OK) {
        return rc;
    }
    uint64_t elements = target->parameters_bytes / sizeof(float);
    uint64_t tail = DL_MIN(dl_le_get(file.header + SY_STORE_TAIL_AT, 8), elements / DL_BLOCK) * DL_BLOCK;
    const struct dl_packing packing = {link->codec, DL_CODEC_NONE, elements - tail, tail};
    uint64_t bytes = dl_packing_bytes(packing);
    DL_AUTO_FREE uint8_t *delta = malloc(bytes);
    if (delta == NULL) {
        return dl_err_set(err, DL_ENOMEM, "reading %s/%s: no memory", folder->dir, link->file);
    }
    rc = check_sizes(&file, 0, bytes, err);
    rc = rc == DL_OK ? read_all(folder, file.fd, delta, bytes, file.path, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    bool has_momentum =
        has_compact_momentum(target) || target->state_bytes >= target->parameters_bytes + sizeof(uint64_t);
    if (dl_content_hash(delta, bytes) != dl_le_get(file.header + 64, 8) || (target->state != NULL && !has_momentum)) {
        return dl_err_set(err, DL_ECORRUPT, "%s: the delta does not match its checksum", file.path);
    }
    if (target->state == NULL) {
        dl_packed_advance((struct dl_packed){packing, delta}, true, 0, elements, target->parameters);
    } else if (dl_le_u32(file.header + 8) == SY_STORE_UNIFORM_DELTA_FORMAT) {
        const struct sy_stream_step step = step_at(file.header + SY_STORE_STEP_AT + 4, link->codec);
        apply_step(&step, delta, 0, elements / DL_BLOCK, target);
    } else {
        rc = apply_parts(folder, &file, (struct dl_packed){packing, delta}, target, err);
    }
    if (target->state != NULL) {
        dl_le_put(steps_of(target), dl_le_get(steps_of(target), 8) + 1, 8);
    }
    target->delta_bytes += bytes;
    *hash = dl_le_get(file.header + 56, 8);
    return rc;
}

void sy_store_file_remove(struct sy_store *store, const char *name)
{
    char path[SY_STORE_PATH_MAX];
    sy_store_file_path(store, name, path);
    /* A file that stays only takes up room. The next opening tries again. */
    (void)store->ops->unlink(path);
}

void sy_store_spares_keep(struct sy_store *store, const char *name)
{
    char path[SY_STORE_PATH_MAX];
    struct stat info;
    struct sy_store_spare pushed_out = {0};
    sy_store_file_path(store, name, path);
    /* Another process, paused and overtaken, may still know of files of its epoch; somebody's copy of the folder may
     * consist of hard links. */
    uint64_t epoch = 0;
    bool is_own = sscanf(name, "fragment-e%" SCNu64, &epoch) == 1 && epoch == store->epoch;
    if (!is_own || stat(path, &info) != 0 || info.st_nlink != 1 || info.st_size > SY_STORE_SPARE_BYTES_MAX) {
        sy_store_file_remove(store, name);
        return;
    }
    pthread_mutex_lock(&store->spares_lock);
    if (store->spare_count == SY_STORE_SPARES) { /* The oldest one: nothing as small as that may be written any more. */
        pushed_out = store->spares[0];
        memmove(store->spares, store->spares + 1, --store->spare_count * sizeof *store->spares);
    }
    struct sy_store_spare *spare = &store->spares[store->spare_count++];
    spare->bytes = (uint64_t)info.st_size;
    snprintf(spare->file, sizeof spare->file, "%s", name);
    pthread_mutex_unlock(&store->spares_lock);
    if (pushed_out.file[0] != '\0') {
        sy_store_file_remove(store, pushed_out.file);
    }
}

bool sy_store_spares_take(struct sy_store *store, uint64_t bytes, char out[SY_STORE_FILE_MAX])
{
    uint32_t best = UINT32_MAX;
    pthread_mutex_lock(&store->spares_lock);
    for (uint32_t i = 0; i < store->spare_count; i++) {
        uint64_t has = store->spares[i].bytes;
        bool fits =
            has >= bytes && (bytes == 0 || has <= 2 * bytes); /* A delta must not hold on to a whole file's room. */
        best = fits && (best == UINT32_MAX || has < store->spares[best].bytes) ? i : best;
    }
    if (best != UINT32_MAX) {
        memcpy(out, store->spares[best].file, SY_STORE_FILE_MAX);
        store->spares[best] = store->spares[--store->spare_count];
    }
    pthread_mutex_unlock(&store->spares_lock);
    return best != UINT32_MAX;
}

void sy_store_spares_remove(struct sy_store *store)
{
    char file[SY_STORE_FILE_MAX];
    while (sy_store_spares_take(store, 0, file)) {
        sy_store_file_remove(store, file);
    }
}

uint64_t sy_store_file_bytes(const struct sy_store *store, const char *name)
{
    char path[SY_STORE_PATH_MAX];
    sy_store_file_path(store, name, path);
    struct stat info;
    return stat(path, &info) == 0 ? (uint64_t)info.st_size : 0;
}
