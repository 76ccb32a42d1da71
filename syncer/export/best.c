/* Copies the model that a script has chosen from its results into an export (see best.h). */
#include "syncer/export/best.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/sendfile.h>

#include "common/artifacts.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "common/text/json.h"
#include "syncer/export/files.h"

#define RESULTS DL_ARTIFACTS_FOLDER "/" DL_ARTIFACTS_RESULTS
#define INDEX "model.safetensors.index.json"
#define NAMES_BYTES_MAX (1u << 20)
#define COPY_BYTES ((size_t)1 << 30)

static bool has_file(const char *folder, const char *name)
{
    char path[PATH_MAX];
    return access(dl_path_join(folder, name, path), R_OK) == 0;
}

/* A pod's results may lack a large file that the job had no room for. */
static bool has_all_parts(const char *folder)
{
    char path[PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err ignored;
    if (dl_file_read(dl_path_join(folder, INDEX, path), DL_JSON_BYTES_MAX, &text, &size, &ignored) != DL_OK) {
        return false;
    }
    DL_AUTO_JSON cJSON *index = cJSON_Parse(text);
    const cJSON *parts = dl_json_member(index, "weight_map"), *part;
    cJSON_ArrayForEach(part, parts)
    {
        if (!cJSON_IsString(part) || !has_file(folder, part->valuestring)) {
            return false;
        }
    }
    return cJSON_GetArraySize(parts) > 0;
}

bool sy_best_find(const char *from, char folder[PATH_MAX])
{
    char results[PATH_MAX], marker[PATH_MAX], name[NAME_MAX + 1];
    dl_path_join(dl_path_join(from, RESULTS, results), SY_BEST_MARKER, marker);
    dl_file_peek(AT_FDCWD, marker, name, sizeof name);
    name[strcspn(name, "\n")] = 0;
    if (name[0] == 0) {
        return false;
    }
    dl_path_join(results, name, folder);
    if (strstr(name, "..") == NULL &&
        (has_file(folder, "model.safetensors") || has_file(folder, SY_ADAPTER_WEIGHTS) || has_all_parts(folder))) {
        return true;
    }
    dl_warn("the results lack the weights of the model that the script has chosen in its result " SY_BEST_MARKER
            ", so the export has the job's last weights");
    return false;
}

static enum dl_rc copy_file(const char *folder, const char *name, const char *out, struct dl_err *err)
{
    char from[PATH_MAX], to[PATH_MAX];
    struct dl_atomic_file file;
    DL_AUTO_FD int source = open(dl_path_join(folder, name, from), O_RDONLY | O_CLOEXEC);
    if (source < 0) {
        return dl_err_errno(err, DL_EIO, errno, "reading %s", from);
    }
    enum dl_rc rc = dl_atomic_file_open(&file, dl_path_join(out, name, to), err);
    if (rc != DL_OK) {
        return rc;
    }
    ssize_t sent;
    while ((sent = sendfile(file.fd, source, NULL, COPY_BYTES)) > 0) {
    }
    if (sent == 0) {
        return dl_atomic_file_commit(&file, err);
    }
    rc = dl_err_errno(err, dl_file_rc(errno), errno, "copying %s to %s", from, out);
    dl_atomic_file_abandon(&file);
    return rc;
}

static bool describes_model(const char *name)
{
    return sy_export_is_model_file(name) && strcmp(name, "trainer_state.json") != 0 && strcmp(name, "scores.json") != 0;
}

/* Copies the weights, and lists the files that describe them in `names`. */
static enum dl_rc copy_weights(const char *folder, const char *out, struct dl_buf *names, struct dl_err *err)
{
    DL_AUTO_DIR DIR *listing = opendir(folder);
    if (listing == NULL) {
        return dl_err_errno(err, DL_EIO, errno, "reading the folder %s", folder);
    }
    enum dl_rc rc = DL_OK;
    for (const struct dirent *entry; rc == DL_OK && (entry = readdir(listing)) != NULL;) {
        const char *name = entry->d_name;
        if (dl_export_is_saved_weights(name)) {
            rc = sy_export_claim_saved_weights(out, name, err);
            rc = rc == DL_OK ? copy_file(folder, name, out, err) : rc;
        } else if (dl_export_is_weights(name)) {
            rc = copy_file(folder, name, out, err);
        } else if (describes_model(name)) {
            dl_buf_append(names, name, strlen(name) + 1);
        }
    }
    return rc == DL_OK && has_file(folder, INDEX) ? copy_file(folder, INDEX, out, err) : rc;
}

/* A library would open the weights of an earlier export in place of the new ones. */
static void remove_other_weights(const char *folder, const char *out)
{
    DL_AUTO_DIR DIR *listing = opendir(out);
    for (const struct dirent *entry; listing != NULL && (entry = readdir(listing)) != NULL;) {
        const char *name = entry->d_name;
        if ((dl_export_is_weights(name) || strcmp(name, INDEX) == 0) && !has_file(folder, name)) {
            unlinkat(dirfd(listing), name, 0);
        }
    }
}

enum dl_rc sy_best_export(const char *folder, const char *out, struct dl_err *err)
{
    struct dl_buf names;
    dl_buf_init(&names, NAMES_BYTES_MAX);
    enum dl_rc rc = copy_weights(folder, out, &names, err);
    rc = rc == DL_OK && names.failed ? dl_err_set(err, DL_ENOMEM, "%s has too many files", folder) : rc;
    if (rc == DL_OK) {
        remove_other_weights(folder, out);
        struct dl_export_label earlier;
        rc = sy_export_files_copy(folder, &names, out, dl_export_label_read(out, &earlier) && earlier.tokens > 0, err);
    }
    dl_buf_release(&names);
    return rc;
}
