/* dl_file: reading small files whole, making folders. Does I/O; any thread. */
#ifndef DL_COMMON_FILE_H
#define DL_COMMON_FILE_H

#include <fcntl.h>
#include <stddef.h>
#include <sys/types.h>

#include "common/err.h"

/* Reads a whole file of at most `most` bytes; zero-terminated, the caller's to free. */
DL_MUST_CHECK enum dl_rc dl_file_read(const char *path, size_t most, char **out, size_t *size, struct dl_err *err);

/* Reads the start of a file whose size says nothing, as in /proc, and returns `out`. It is zero-terminated, and empty
 * if the file cannot be read. A relative path starts at the open `folder`, which may be AT_FDCWD. */
const char *dl_file_peek(int folder, const char *path, char *out, size_t size);

/* Write or read all bytes, unless an error or the file's end comes first. They return the count, or -1 with errno.
 * DL_FILE_HERE as `offset` is the descriptor's own position. */
#define DL_FILE_HERE ((off_t)-1)
DL_MUST_CHECK ssize_t dl_write_all(int fd, const void *bytes, size_t size, off_t offset);
DL_MUST_CHECK ssize_t dl_read_all(int fd, void *bytes, size_t size, off_t offset);

/* Call first thing in main. Where standard input, output or errors are closed, as some schedulers start programs, the
 * next file to be opened would take their place, and what is printed would go into it. */
void dl_open_standard_files(void);

/* Makes a folder and those above it that are missing; one that is there already is fine. Returns 0, or -1 with
 * errno. */
DL_MUST_CHECK int dl_make_folders(const char *path, mode_t mode);

/* What an errno of a file operation means to a caller: DL_ENOTFOUND, DL_EDENIED, DL_EEXISTS, DL_EFULL, else DL_EIO. */
enum dl_rc dl_file_rc(int number);

#endif
