/* Reads small files whole, and says what went wrong with a file. */
#include "common/os/file.h"

#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/mem.h"

enum dl_rc dl_file_rc(int number)
{
    switch (number) {
    case EACCES:
    case EPERM:
    case EROFS: return DL_EDENIED;
    case ENOENT:
    case ENOTDIR: return DL_ENOTFOUND;
    case EEXIST: return DL_EEXISTS;
    case ENOSPC:
    case EFBIG:
    case EDQUOT: return DL_EFULL;
    default: return DL_EIO;
    }
}

void dl_open_standard_files(void)
{
    for (int fd = STDIN_FILENO; fd <= STDERR_FILENO; fd++) {
        if (fcntl(fd, F_GETFD) < 0) {
            (void)!open("/dev/null", O_RDWR); /* Takes the lowest number that is free: this one. */
        }
    }
}

static int make_folder(const char *path, mode_t mode)
{
    struct stat info;
    if (mkdir(path, mode) == 0) {
        return 0;
    }
    int number = errno; /* EEXIST; EROFS or EACCES, too, where the folder is there. */
    bool is_there = stat(path, &info) == 0;
    errno = is_there ? ENOTDIR : number;
    return is_there && S_ISDIR(info.st_mode) ? 0 : -1;
}

int dl_make_folders(const char *path, mode_t mode)
{
    DL_AUTO_FREE char *upper = strdup(path);
    if (upper == NULL) {
        errno = ENOMEM;
        return -1;
    }
    for (char *slash = upper; *slash != 0 && (slash = strchr(slash + 1, '/')) != NULL;) {
        *slash = 0;
        if (make_folder(upper, mode) != 0) {
            return -1;
        }
        *slash = '/';
    }
    return make_folder(path, mode);
}

ssize_t dl_write_all(int fd, const void *bytes, size_t size, off_t offset)
{
    for (size_t done = 0; done < size;) {
        const char *at = (const char *)bytes + done;
        ssize_t put =
            offset == DL_FILE_HERE ? write(fd, at, size - done) : pwrite(fd, at, size - done, offset + (off_t)done);
        if (put < 0 && errno != EINTR) {
            return -1;
        }
        done += put > 0 ? (size_t)put : 0;
    }
    return (ssize_t)size;
}

ssize_t dl_read_all(int fd, void *bytes, size_t size, off_t offset)
{
    size_t done = 0;
    for (ssize_t got = 1; done < size && got != 0; done += got > 0 ? (size_t)got : 0) {
        char *at = (char *)bytes + done;
        got = offset == DL_FILE_HERE ? read(fd, at, size - done) : pread(fd, at, size - done, offset + (off_t)done);
        if (got < 0 && errno != EINTR) {
            return -1;
        }
    }
    return (ssize_t)done;
}

const char *dl_file_peek(int folder, const char *path, char *out, size_t size)
{
    DL_AUTO_FD int fd = openat(folder, path, O_RDONLY | O_CLOEXEC);
    ssize_t got = fd >= 0 ? dl_read_all(fd, out, size - 1, DL_FILE_HERE) : 0;
    out[DL_MAX(got, 0)] = 0;
    return out;
}

enum dl_rc dl_file_read(const char *path, size_t most, char **out, size_t *size, struct dl_err *err)
{
    DL_AUTO_FD int fd = open(path, O_RDONLY | O_CLOEXEC);
    struct stat info;
    if (fd < 0 || fstat(fd, &info) != 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "read %s", path);
    }
    if ((uint64_t)info.st_size > most) {
        return dl_err_set(err, DL_EINVAL, "read %s: %lld bytes, at most %zu are read", path, (long long)info.st_size,
                          most);
    }
    size_t capacity = (size_t)info.st_size;
    DL_AUTO_FREE char *text = malloc(capacity + 1);
    if (text == NULL) {
        return dl_err_set(err, DL_ENOMEM, "read %s: no memory for %zu bytes", path, capacity);
    }
    ssize_t used = dl_read_all(fd, text, capacity, DL_FILE_HERE);
    if (used < 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "read %s", path);
    }
    text[used] = 0;
    *size = (size_t)used;
    *out = dl_take(text);
    return DL_OK;
}
