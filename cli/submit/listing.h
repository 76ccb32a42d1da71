/* op_listing: the files of the working folder that `diloco submit` ships.
 *
 * Git decides what .gitignore means, also outside a repository. Run folders, exports, virtual environments, likely
 * credentials and links to files that are not shipped are left out as well. So are a repository's untracked files,
 * unless they are code or a command names them. Does I/O; one thread. */
#ifndef OP_SUBMIT_LISTING_H
#define OP_SUBMIT_LISTING_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include "common/err.h"

/* The code is stored in the API server, which is not made for more than this once packed. */
#define OP_CODE_MIB_MAX 8
#define OP_CODE_UNPACKED_MIB_MAX 256 /* It is packed in memory. */
#define OP_CODE_FILES_MAX 10000

struct op_file {
    char *path; /* Relative to the working folder. */
    uint64_t bytes;
    char *target; /* For a path through a symbolic link, the file's real path in the working folder; else NULL. */
    bool is_executable, is_tracked;
};

struct op_listing {
    struct op_file *files; /* Sorted by path. */
    size_t count, capacity;
    uint64_t bytes;
};

/* `commands` is a list of word lists, and all of them end with NULL.
 * Writes a line to `notices` for each file that is left out although Git does not ignore it, and for Python code that
 * Git ignores. DL_EINVAL: a limit is exceeded, and `notices` names the largest files. Release `*out` after a failure
 * too. */
DL_MUST_CHECK enum dl_rc op_listing_make(char *const *const *commands, FILE *notices, struct op_listing *out,
                                         struct dl_err *err);
void op_listing_release(struct op_listing *listing);

/* Names the largest files, which changes their order, and returns DL_EINVAL. `packed_bytes` 0: not packed yet. */
enum dl_rc op_listing_refuse(struct op_listing *listing, size_t packed_bytes, FILE *notices, struct dl_err *err);

bool op_listing_has(const struct op_listing *listing, const char *path);
/* Whether the path is left out because it is in a virtual environment, or because one of our commands wrote it. */
bool op_listing_is_generated(const char *path);

#endif
