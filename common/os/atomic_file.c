/* Replaces a file as a whole: writes beside it, syncs, renames. */
#include "common/os/atomic_file.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/mem.h"
#include "common/os/file.h"

enum dl_rc dl_atomic_file_open(struct dl_atomic_file *file, const char *path, struct dl_err *err)
{
    file->fd = -1;
    int length = snprintf(file->path, sizeof file->path, "%s", path);
    int temporary_length = snprintf(file->temporary, sizeof file->temporary, "%s.%ld.tmp", path, (long)getpid());
    if (length <= 0 || (size_t)length >= sizeof file->path || (size_t)temporary_length >= sizeof file->temporary) {
        return dl_err_set(err, DL_EINVAL, "write a file: its path is empty or too long");
    }
    file->fd = open(file->temporary, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0644);
    if (file->fd < 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "create %s", file->temporary);
    }
    return DL_OK;
}

enum dl_rc dl_atomic_file_write(struct dl_atomic_file *file, const void *bytes, size_t size, struct dl_err *err)
{
    if (dl_write_all(file->fd, bytes, size, DL_FILE_HERE) < 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "write %s", file->temporary);
    }
    return DL_OK;
}

/* A rename is durable only once its folder is. */
static enum dl_rc sync_folder(const char *path, struct dl_err *err)
{
    char folder[PATH_MAX];
    const char *slash = strrchr(path, '/');
    size_t length = slash == NULL ? 1 : (slash == path ? 1 : (size_t)(slash - path));
    memcpy(folder, slash == NULL ? "." : path, length);
    folder[length] = 0;
    DL_AUTO_FD int fd = open(folder, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0 || fsync(fd) != 0) {
        return dl_err_errno(err, DL_EIO, errno, "sync folder %s", folder);
    }
    return DL_OK;
}

enum dl_rc dl_atomic_file_commit(struct dl_atomic_file *file, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    if (fsync(file->fd) != 0) {
        rc = dl_err_errno(err, dl_file_rc(errno), errno, "sync %s", file->temporary);
    } else if (rename(file->temporary, file->path) != 0) {
        rc = dl_err_errno(err, dl_file_rc(errno), errno, "rename %s to %s", file->temporary, file->path);
    }
    if (rc != DL_OK) {
        dl_atomic_file_abandon(file);
        return rc;
    }
    close(file->fd);
    file->fd = -1;
    return sync_folder(file->path, err);
}

void dl_atomic_file_abandon(struct dl_atomic_file *file)
{
    if (file->fd >= 0) {
        close(file->fd);
        file->fd = -1;
        unlink(file->temporary);
    }
}

enum dl_rc dl_atomic_file_put(const char *path, const void *bytes, size_t size, struct dl_err *err)
{
    struct dl_atomic_file file;
    enum dl_rc rc = dl_atomic_file_open(&file, path, err);
    if (rc != DL_OK) {
        return rc;
    }
    rc = dl_atomic_file_write(&file, bytes, size, err);
    if (rc == DL_OK) {
        return dl_atomic_file_commit(&file, err);
    }
    dl_atomic_file_abandon(&file);
    return rc;
}
