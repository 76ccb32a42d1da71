/* Creates and fills scratch files within the limits of the disk or the memory that holds them. */
#include "worker/data/spool.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <linux/magic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/vfs.h>
#include <unistd.h>

#include "common/mem.h"
#include "common/os/file.h"

#define DISK_RESERVE_BYTES (UINT64_C(1) << 30) /* The run's state may be on the same disk. */
#define RELEASE_BYTES ((size_t)4 << 20)        /* A multiple of every page size. */
#define ADVICE "set TMPDIR to a folder with room for it"

static int create(struct wk_spool_place place)
{
    if (place.file != NULL) {
        unlink(place.file); /* Not truncated, because it may be mapped. */
        return open(place.file, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    }
    if (place.folder == NULL) {
        return memfd_create("diloco-data", MFD_CLOEXEC);
    }
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/diloco-data-XXXXXX", place.folder);
    int fd = mkostemp(path, O_CLOEXEC); /* NFS has no O_TMPFILE. */
    if (fd >= 0) {
        unlink(path);
    }
    return fd;
}

static enum dl_rc write_error(const struct wk_spool *spool, struct dl_err *err)
{
    return dl_err_errno(err, DL_EFULL, errno, "data file %s: cannot write its expanded copy (" ADVICE ")",
                        spool->source);
}

enum dl_rc wk_spool_init(struct wk_spool *spool, const char *source, struct wk_spool_place place, uint64_t memory_max,
                         struct dl_err *err)
{
    *spool = (struct wk_spool){.source = source, .fd = create(place), .size_max = UINT64_MAX};
    struct statfs disk;
    if (spool->fd < 0 || fstatfs(spool->fd, &disk) != 0) {
        enum dl_rc rc = write_error(spool, err);
        wk_spool_release(spool);
        return rc;
    }
    if (disk.f_blocks > 0) {
        uint64_t available = (uint64_t)disk.f_bavail * (uint64_t)disk.f_bsize;
        spool->size_max = available - DL_MIN(available / 2, DISK_RESERVE_BYTES);
    }
    spool->is_in_memory = disk.f_type == TMPFS_MAGIC || (place.file == NULL && place.folder == NULL);
    if (spool->is_in_memory) {
        spool->size_max = DL_MIN(spool->size_max, memory_max);
    }
    return DL_OK;
}

void wk_spool_release(struct wk_spool *spool)
{
    if (spool->fd >= 0) {
        close(spool->fd);
    }
    spool->fd = -1;
}

enum dl_rc wk_spool_write_at(const struct wk_spool *spool, uint64_t offset, const void *bytes, size_t size,
                             struct dl_err *err)
{
    return dl_write_all(spool->fd, bytes, size, (off_t)offset) >= 0 ? DL_OK : write_error(spool, err);
}

enum dl_rc wk_spool_append(struct wk_spool *spool, const void *bytes, size_t size, struct dl_err *err)
{
    if (size > spool->size_max - spool->size) {
        return dl_err_set(err, DL_EFULL,
                          "data file %s expands to more than the %" PRIu64 " MiB of scratch space; " ADVICE,
                          spool->source, spool->size_max >> 20);
    }
    enum dl_rc rc = wk_spool_write_at(spool, spool->size, bytes, size, err);
    spool->size += rc == DL_OK ? size : 0;
    return rc;
}

void wk_spool_consumed(struct wk_spool *spool, size_t offset)
{
    size_t end = offset - offset % RELEASE_BYTES;
    if (spool->input != NULL && end > spool->input_released) {
        (void)madvise(spool->input + spool->input_released, end - spool->input_released, MADV_DONTNEED);
        spool->input_released = end;
    }
}
