/* Reads ranges of a pack from the artifacts' own files, and extracts a downloaded one (see pack.h). */
#include "syncer/artifacts/pack.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/sendfile.h>

#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/folder.h"

#define LINE_MAX_BYTES (SY_ARTIFACT_NAME_MAX + 24)
#define SEND_BYTES (UINT64_C(1) << 30)

unsigned sy_pack_areas(const char *name)
{
    return strcmp(name, SY_PACK_ALL) == 0 ? SY_AREAS_EXPORTED : strcmp(name, SY_PACK_LOGS) == 0 ? SY_AREAS_OF_LOGS : 0;
}

enum dl_rc sy_pack_read(const char *folder, unsigned areas, uint64_t offset, char *out, size_t *size,
                        struct dl_err *err)
{
    SY_AUTO_ARTIFACTS list = {0};
    size_t used = 0;
    enum dl_rc rc = sy_artifacts_list(folder, areas, &list, err);
    for (uint32_t i = 0; rc == DL_OK && i < list.count && used < *size; i++) {
        const struct sy_artifact *item = &list.items[i];
        char line[LINE_MAX_BYTES], path[PATH_MAX];
        uint64_t length = (uint64_t)snprintf(line, sizeof line, "%" PRIu64 " %s\n", item->size, item->name);
        uint64_t skipped = DL_MIN(offset, length), count = DL_MIN(length - skipped, *size - used);
        memcpy(out + used, line + skipped, count);
        used += count;
        offset -= skipped;
        skipped = DL_MIN(offset, item->size);
        count = DL_MIN(item->size - skipped, *size - used);
        DL_AUTO_FD int fd = count > 0 ? open(dl_path_join(folder, item->name, path), O_RDONLY | O_CLOEXEC) : -1;
        if (count > 0 && (fd < 0 || dl_read_all(fd, out + used, count, (off_t)skipped) != (ssize_t)count)) {
            rc = dl_err_set(err, DL_EGONE, "%s has changed or cannot be read", item->name);
        }
        used += count;
        offset -= skipped;
    }
    *size = used;
    return rc;
}

/* DL_AGAIN: the pack ends at `*offset`. */
static enum dl_rc extract_next(int pack, off_t *offset, const char *folder, struct dl_err *err)
{
    char line[LINE_MAX_BYTES + 1] = "", path[PATH_MAX], *name = NULL;
    enum sy_area area;
    if (dl_read_all(pack, line, LINE_MAX_BYTES, *offset) == 0) {
        return DL_AGAIN;
    }
    size_t length = strcspn(line, "\n");
    bool is_line = line[length] == '\n';
    line[length] = 0;
    uint64_t left = strtoull(line, &name, 10);
    if (!is_line || *name != ' ' || sy_artifact_area(name + 1, &area, err) != DL_OK) {
        return dl_err_set(err, DL_ECORRUPT, "the downloaded artifacts have an invalid name");
    }
    *offset += (off_t)length + 1;
    enum dl_rc rc = sy_artifact_make_path(folder, name + 1, path, err);
    if (rc != DL_OK) {
        return rc;
    }
    DL_AUTO_FD int fd = open(path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0666);
    ssize_t sent = 0;
    while (fd >= 0 && left > 0 && (sent = sendfile(fd, pack, offset, DL_MIN(left, SEND_BYTES))) > 0) {
        left -= (uint64_t)sent;
    }
    if (fd < 0 || sent < 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "writing %s", path);
    }
    return left == 0 ? DL_OK : dl_err_set(err, DL_ECORRUPT, "the downloaded artifacts end within %s", name + 1);
}

enum dl_rc sy_pack_extract(const char *pack, const char *folder, struct dl_err *err)
{
    DL_AUTO_FD int fd = open(pack, O_RDONLY | O_CLOEXEC);
    enum dl_rc rc = fd >= 0 ? dl_folder_reset(folder, err) : dl_err_errno(err, DL_EIO, errno, "reading %s", pack);
    for (off_t offset = 0; rc == DL_OK;) {
        rc = extract_next(fd, &offset, folder, err);
    }
    return rc == DL_AGAIN ? DL_OK : rc;
}
