/* Lists the files of a folder that processes have open for writing. A script's signal handler may exit in
 * the middle of a save, so whoever sends it a signal notes these first. Reads /proc; it is inline because
 * the agent is linked alone. */
#ifndef DL_COMMON_OPEN_FILES_H
#define DL_COMMON_OPEN_FILES_H

#include <dirent.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

static inline void dl_open_files_of(pid_t pid, const char *root, int out)
{
    char path[PATH_MAX];
    size_t length = strlen(root);
    snprintf(path, sizeof path, "/proc/%d/fd", (int)pid);
    DIR *descriptors = opendir(path);
    for (const struct dirent *entry; descriptors != NULL && (entry = readdir(descriptors)) != NULL;) {
        struct stat link; /* Its permissions are the descriptor's access mode. */
        ssize_t size = readlinkat(dirfd(descriptors), entry->d_name, path, sizeof path - 1);
        if (size > (ssize_t)length && strncmp(path, root, length) == 0 && path[length] == '/' &&
            fstatat(dirfd(descriptors), entry->d_name, &link, AT_SYMLINK_NOFOLLOW) == 0 &&
            (link.st_mode & S_IWUSR) != 0) {
            path[size] = 0;
            (void)!write(out, path + length + 1, (size_t)size - length);
        }
    }
    if (descriptors != NULL) {
        closedir(descriptors);
    }
}

/* Writes their paths within `folder` to `out`, each followed by a zero byte. `group`: only that
 * process group's; 0: all. */
static inline void dl_open_files_list(const char *folder, pid_t group, int out)
{
    char root[PATH_MAX];
    DIR *processes = realpath(folder, root) != NULL ? opendir("/proc") : NULL;
    for (const struct dirent *entry; processes != NULL && (entry = readdir(processes)) != NULL;) {
        pid_t pid = (pid_t)strtol(entry->d_name, NULL, 10);
        if (pid > 0 && (group == 0 || getpgid(pid) == group)) {
            dl_open_files_of(pid, root, out);
        }
    }
    if (processes != NULL) {
        closedir(processes);
    }
}

#endif
