/* Resolves the name of a local run, for every command that takes one. */
#ifndef DL_COMMON_OS_RUN_NAME_H
#define DL_COMMON_OS_RUN_NAME_H

#include <limits.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

/* A bare name that is no file here may be a folder in ./runs. Returns `path` in that case, and `name` otherwise. */
static inline const char *dl_run_folder(const char *name, char path[PATH_MAX])
{
    char inside[PATH_MAX];
    snprintf(inside, sizeof inside, "runs/%s", name);
    bool is_bare = name[0] != 0 && strchr(name, '/') == NULL && access(name, F_OK) != 0;
    return is_bare && access(inside, F_OK) == 0 ? memcpy(path, inside, strlen(inside) + 1) : name;
}

#endif
