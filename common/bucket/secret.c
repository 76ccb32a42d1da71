/* Turns the files of a mounted Secret into environment entries (see secret.h). */
#include "common/bucket/secret.h"

#include <dirent.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/folder.h"

#define VALUE_BYTES_MAX 65536 /* Linux limits a variable to 128 KiB. */

static bool is_overridden(const char *name)
{
    for (const char *list = getenv(DL_ENV_BUCKET_OVERRIDES); list != NULL && *list != 0;) {
        size_t size = strcspn(list, ",");
        if (size == strlen(name) && memcmp(list, name, size) == 0) {
            return true;
        }
        list += size + (list[size] == ',' ? 1 : 0);
    }
    return false;
}

size_t dl_bucket_secret_read(struct dl_buf *out)
{
    const char *folder = getenv(DL_ENV_BUCKET_SECRET);
    char path[PATH_MAX], version[PATH_MAX];
    /* The kubelet swaps the link ..data. Resolving it once keeps a key's ID and its secret from the same version. */
    if (folder != NULL && realpath(dl_path_join(folder, "..data", path), version) != NULL) {
        folder = version;
    }
    DIR *entries = folder != NULL ? opendir(folder) : NULL;
    if (entries == NULL) {
        return 0;
    }
    size_t count = 0;
    for (const struct dirent *entry; (entry = readdir(entries)) != NULL;) {
        DL_AUTO_FREE char *value = NULL;
        size_t size = 0;
        struct dl_err err;
        if (entry->d_name[0] != '.' && !is_overridden(entry->d_name) &&
            dl_file_read(dl_path_join(folder, entry->d_name, path), VALUE_BYTES_MAX, &value, &size, &err) == DL_OK) {
            dl_buf_printf(out, "%s=%s", entry->d_name, value);
            dl_buf_append(out, "", 1);
            count++;
        }
    }
    closedir(entries);
    return count;
}
