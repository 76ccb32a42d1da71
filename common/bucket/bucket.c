/* Maps each operation on a bucket to an rclone command (see bucket.h). */
#include "common/bucket/bucket.h"

#include <errno.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/artifacts.h"
#include "common/bucket/rclone.h"
#include "common/bucket/url.h"
#include "common/clock.h"
#include "common/export_folder.h"
#include "common/os/atomic_file.h"
#include "common/os/folder.h"

#define REQUEST_NS (300 * DL_NS_PER_SECOND)
#define TRANSFER_NS (24 * 3600 * DL_NS_PER_SECOND) /* rclone itself gives up much sooner on a stalled connection. */
#define FINAL "final"
#define FINAL_PATH_MAX (sizeof FINAL + 2 * (size_t)DL_EXPORT_SUBFOLDER_MAX)
#define FINAL_LISTING_BYTES_MAX (4u << 20)
#define RULES_BYTES_MAX ((size_t)256 << 20)
#define RULES_FILE ".rules"
#define REPLACED ".replaced-%" PRId64
#define MODEL_FILE "/model.safetensors"
#define MODEL_INDEX "/model.safetensors.index.json"

struct location {
    char text[DL_BUCKET_PATH_MAX + PATH_MAX + 32];
};

static const char *remote(const struct dl_bucket *bucket, const char *path, struct location *out)
{
    snprintf(out->text, sizeof out->text, "%s/%s", bucket->remote, path);
    return out->text;
}

/* The leading "./" keeps rclone from reading a relative path as an option or as a remote. */
static const char *local(const char *folder, const char *suffix, struct location *out)
{
    snprintf(out->text, sizeof out->text, "%s%s%s", folder[0] == '/' ? "" : "./", folder, suffix);
    return out->text;
}

enum dl_rc dl_bucket_init(struct dl_bucket *bucket, const char *url, const char *endpoint, struct dl_err *err)
{
    *bucket = (struct dl_bucket){.endpoint = endpoint};
    snprintf(bucket->url, sizeof bucket->url, "%s", url);
    if (!dl_bucket_url_to_remote(url, bucket->remote, sizeof bucket->remote)) {
        return dl_err_set(err, DL_EINVAL, "'%.100s' is not a bucket URL: use " DL_BUCKET_URL_FORMS, url);
    }
    const char *path = strchr(bucket->remote + 1, ':') + 1;
    path += strspn(path, "/");
    bucket->root_size = (size_t)(path - bucket->remote) + strcspn(path, "/");
    return DL_OK;
}

enum dl_rc dl_bucket_init_job(struct dl_bucket *bucket, const struct dl_spec *spec, struct dl_err *err)
{
    char url[DL_BUCKET_PATH_MAX];
    int length = (int)strlen(spec->bucket.url);
    if (length == 0) {
        return dl_err_set(err, DL_EINVAL, "job %s has no spec.bucket.url", spec->name);
    }
    while (length > 0 && spec->bucket.url[length - 1] == '/') {
        length--;
    }
    snprintf(url, sizeof url, "%.*s/%s", length, spec->bucket.url, spec->name);
    enum dl_rc rc = dl_bucket_init(bucket, url, spec->bucket.endpoint, err);
    if (rc == DL_OK && bucket->remote[bucket->root_size] == 0) { /* rclone://REMOTE: the job's folder is made there. */
        bucket->root_size -= strlen(spec->name);
    }
    return rc;
}

enum dl_rc dl_bucket_check_exists(const struct dl_bucket *bucket, struct dl_err *err)
{
    /* Object stores list a missing folder as empty. Only if they do not is the root listed, which credentials that are
     * limited to a prefix may not do. */
    struct location root;
    snprintf(root.text, sizeof root.text, "%.*s", (int)bucket->root_size, bucket->remote);
    enum dl_rc rc = dl_rclone_run(bucket, (const char *const[]){"lsf", bucket->remote, NULL}, REQUEST_NS, NULL, err);
    if (rc == DL_ENOTFOUND) {
        rc = dl_rclone_run(bucket, (const char *const[]){"lsf", root.text, NULL}, REQUEST_NS, NULL, err);
    }
    return rc != DL_ENOTFOUND
               ? rc
               : dl_err_set(err, rc, "the bucket of %s does not exist: correct bucket.url, or create it", bucket->url);
}

enum dl_rc dl_bucket_list(const struct dl_bucket *bucket, const char *path, struct dl_buf *out, struct dl_err *err)
{
    struct location at;
    const char *const words[] = {"lsf", "--recursive", "--max-depth=2", "--files-only", remote(bucket, path, &at),
                                 NULL};
    enum dl_rc rc = dl_rclone_run(bucket, words, REQUEST_NS, out, err);
    return rc == DL_ENOTFOUND && out->size == 0 ? DL_OK : rc;
}

enum dl_rc dl_bucket_upload(const struct dl_bucket *bucket, const char *folder, const char *path, struct dl_err *err)
{
    struct location from, to;
    const char *const words[] = {"copy", local(folder, "", &from), remote(bucket, path, &to), NULL};
    return dl_rclone_run(bucket, words, TRANSFER_NS, NULL, err);
}

enum dl_rc dl_bucket_download(const struct dl_bucket *bucket, const char *path, const char *folder, struct dl_err *err)
{
    struct location from, to;
    const char *const words[] = {"copy", remote(bucket, path, &from), local(folder, "", &to), NULL};
    return dl_rclone_run(bucket, words, TRANSFER_NS, NULL, err);
}

enum dl_rc dl_bucket_download_sparse(const struct dl_bucket *bucket, const char *path, const char *folder,
                                     struct dl_err *err)
{
    struct location from, to;
    const char *const words[] = {"copy", "--local-no-preallocate", remote(bucket, path, &from), local(folder, "", &to),
                                 NULL};
    return dl_rclone_run(bucket, words, TRANSFER_NS, NULL, err);
}

enum dl_rc dl_bucket_measure(const struct dl_bucket *bucket, const char *path, uint64_t *bytes, struct dl_err *err)
{
    struct location at;
    struct dl_buf sizes;
    dl_buf_init(&sizes, FINAL_LISTING_BYTES_MAX);
    const char *const words[] = {"lsf", "--files-only", "--format=s", remote(bucket, path, &at), NULL};
    enum dl_rc rc = dl_rclone_run(bucket, words, REQUEST_NS, &sizes, err);
    *bytes = 0;
    char *rest = rc == DL_OK && sizes.size > 0 ? sizes.data : NULL;
    for (const char *line; (line = strsep(&rest, "\n")) != NULL;) {
        *bytes += strtoull(line, NULL, 10);
    }
    dl_buf_release(&sizes);
    return rc;
}

/* Appends a filter rule that matches only this file. */
static void add_rule(struct dl_buf *rules, char sign, const char *name, size_t length)
{
    dl_buf_printf(rules, "%c /", sign);
    for (size_t i = 0; i < length; i++) { /* rclone trims its lines, so a space must not be the last character. */
        dl_buf_printf(rules, name[i] == ' ' ? "[%c]" : strchr("\\*?[]{}", name[i]) != NULL ? "\\%c" : "%c", name[i]);
    }
    dl_buf_puts(rules, "\n");
}

/* Runs `verb` with filter rules, which pass through a file in `folder`. `more` has up to two arguments, or NULL. */
static enum dl_rc run_filtered(const struct dl_bucket *bucket, const char *verb, const char *first,
                               const char *const more[2], const char *folder, const struct dl_buf *rules,
                               struct dl_err *err)
{
    struct location file;
    local(folder, "/" RULES_FILE, &file);
    const char *const words[] = {verb, "--filter-from", file.text, first, more[0], more[1], NULL};
    enum dl_rc rc = rules->failed ? dl_err_set(err, DL_ENOMEM, "no memory")
                                  : dl_atomic_file_put(file.text, rules->data, rules->size, err);
    rc = rc == DL_OK ? dl_rclone_run(bucket, words, TRANSFER_NS, NULL, err) : rc;
    unlink(file.text);
    return rc;
}

/* Deletes the files in the index at `path` that the local folder of artifacts no longer has. With `only_obstacles`, it
 * takes only those whose name has become a folder or lies below a file, since some remotes cannot hold both. With
 * `aside`, it moves them there, and also those that an interrupted update has not deleted yet. */
static enum dl_rc delete_indexed(const struct dl_bucket *bucket, const char *folder, const char *path,
                                 bool only_obstacles, const char *aside, struct dl_err *err)
{
    char own[PATH_MAX];
    struct location at;
    struct dl_buf index, rules;
    dl_buf_init(&index, RULES_BYTES_MAX);
    dl_buf_init(&rules, RULES_BYTES_MAX);
    enum dl_rc rc = dl_bucket_read(bucket, dl_path_join(path, DL_ARTIFACTS_INDEX_FILE, own), &index, err);
    char *rest = rc == DL_OK && index.size > 0 ? index.data : NULL;
    for (const char *line; (line = strsep(&rest, "\n")) != NULL;) {
        struct stat file;
        bool is_listed = strncmp(line, "F\t", 2) == 0 || (aside != NULL && strncmp(line, "f\t", 2) == 0);
        const char *name = is_listed ? strrchr(line, '\t') + 1 : NULL;
        if (name != NULL && (lstat(dl_path_join(folder, name, own), &file) == 0
                                 ? S_ISDIR(file.st_mode)
                                 : errno == ENOTDIR || (errno == ENOENT && !only_obstacles))) {
            add_rule(&rules, '+', name, strlen(name));
        }
    }
    if (rules.size > 0) {
        dl_buf_puts(&rules, "- **\n");
        rc = run_filtered(bucket, aside != NULL ? "move" : "delete", remote(bucket, path, &at),
                          (const char *const[]){aside, NULL}, folder, &rules, err);
        const char *const words[] = {"rmdirs", "--leave-root", at.text, NULL};
        rc = rc == DL_OK ? dl_rclone_run(bucket, words, REQUEST_NS, NULL, err) : rc;
    }
    dl_buf_release(&index);
    dl_buf_release(&rules);
    return rc;
}

enum dl_rc dl_bucket_copy_subfolders(const struct dl_bucket *bucket, const char *folder, const char *path,
                                     const char *aside, struct dl_err *err)
{
    struct location from, to, backup;
    const char *const words[] = {"copy",
                                 "--include=/*/**",
                                 "--backup-dir",
                                 remote(bucket, aside, &backup),
                                 local(folder, "", &from),
                                 remote(bucket, path, &to),
                                 NULL};
    enum dl_rc rc = delete_indexed(bucket, folder, path, true, backup.text, err);
    return rc == DL_OK ? dl_rclone_run(bucket, words, TRANSFER_NS, NULL, err) : rc;
}

enum dl_rc dl_bucket_prune_subfolders(const struct dl_bucket *bucket, const char *folder, const char *path,
                                      const char *kept, struct dl_err *err)
{
    struct location from, to;
    struct dl_buf rules;
    dl_buf_init(&rules, RULES_BYTES_MAX);
    for (size_t length; kept != NULL && (length = strcspn(kept, "\n")) > 0; kept += length + (kept[length] != 0)) {
        add_rule(&rules, '-', kept, length);
    }
    dl_buf_puts(&rules, "+ /*/**\n- **\n");
    enum dl_rc rc =
        run_filtered(bucket, "sync", local(folder, "", &from),
                     (const char *const[]){remote(bucket, path, &to), "--ignore-existing"}, folder, &rules, err);
    dl_buf_release(&rules);
    return rc;
}

enum dl_rc dl_bucket_clear(const struct dl_bucket *bucket, const char *path, struct dl_err *err)
{
    struct location at;
    const char *const words[] = {"delete", "--rmdirs", remote(bucket, path, &at), NULL};
    enum dl_rc rc = dl_rclone_run(bucket, words, REQUEST_NS, NULL, err);
    return rc == DL_ENOTFOUND ? DL_OK : rc;
}

enum dl_rc dl_bucket_put(const struct dl_bucket *bucket, const char *file, const char *path, struct dl_err *err)
{
    struct location from, to;
    const char *const words[] = {"copyto", "--ignore-times", local(file, "", &from), remote(bucket, path, &to), NULL};
    return dl_rclone_run(bucket, words, REQUEST_NS, NULL, err);
}

enum dl_rc dl_bucket_get(const struct dl_bucket *bucket, const char *path, const char *file, struct dl_err *err)
{
    struct location from, to;
    const char *const words[] = {"copyto", "--ignore-times", remote(bucket, path, &from), local(file, "", &to), NULL};
    return dl_rclone_run(bucket, words, TRANSFER_NS, NULL, err);
}

enum dl_rc dl_bucket_read(const struct dl_bucket *bucket, const char *path, struct dl_buf *out, struct dl_err *err)
{
    struct location at;
    const char *const words[] = {"cat", remote(bucket, path, &at), NULL};
    enum dl_rc rc = dl_rclone_run(bucket, words, REQUEST_NS, out, err);
    /* rclone retries its copies, but not this command, which also fails if the object is written meanwhile. */
    if (rc == DL_ENET) {
        dl_buf_clear(out);
        rc = dl_rclone_run(bucket, words, REQUEST_NS, out, err);
    }
    return rc == DL_ENOTFOUND && out->size == 0 ? DL_OK : rc;
}

enum dl_rc dl_bucket_move(const struct dl_bucket *bucket, const char *from, const char *to, struct dl_err *err)
{
    struct location source, target;
    const char *const words[] = {"moveto", remote(bucket, from, &source), remote(bucket, to, &target), NULL};
    return dl_rclone_run(bucket, words, TRANSFER_NS, NULL, err);
}

enum dl_rc dl_bucket_touch(const struct dl_bucket *bucket, const char *path, struct dl_err *err)
{
    struct location at;
    return dl_rclone_run(bucket, (const char *const[]){"touch", remote(bucket, path, &at), NULL}, REQUEST_NS, NULL,
                         err);
}

enum dl_rc dl_bucket_delete(const struct dl_bucket *bucket, const char *path, const char *pattern, struct dl_err *err)
{
    struct location at;
    const char *const words[] = {"delete", "--include", pattern, remote(bucket, path, &at), NULL};
    enum dl_rc rc = dl_rclone_run(bucket, words, REQUEST_NS, NULL, err);
    return rc == DL_ENOTFOUND ? DL_OK : rc;
}

/* --- final weights --- */

/* Copies the listing's next name that is not in a subfolder, and returns the rest. NULL: there is none. */
static const char *next_file(const char *listing, char name[NAME_MAX + 1])
{
    while (listing != NULL && *listing != 0) {
        size_t length = strcspn(listing, "\n");
        snprintf(name, NAME_MAX + 1, "%.*s", (int)length, listing);
        listing += length + strspn(listing + length, "\n");
        if (strchr(name, '/') == NULL || dl_export_is_nested(name)) {
            return listing;
        }
    }
    return NULL;
}

/* Leaves `out` as it is if the folder has no valid label. */
static enum dl_rc read_label(const struct dl_bucket *bucket, const char *folder, struct dl_export_label *out,
                             struct dl_err *err)
{
    char path[PATH_MAX];
    struct dl_export_label found;
    struct dl_buf text;
    dl_buf_init(&text, DL_EXPORT_LABEL_BYTES_MAX);
    enum dl_rc rc = dl_bucket_read(bucket, dl_path_join(folder, DL_EXPORT_LABEL, path), &text, err);
    if (text.size > 0 && dl_export_label_parse(text.data, &found)) {
        *out = found;
    }
    dl_buf_release(&text);
    return rc;
}

enum dl_rc dl_bucket_find_finished(const struct dl_bucket *bucket, const struct dl_spec *spec, char folder[PATH_MAX],
                                   struct dl_err *err)
{
    struct dl_buf listing;
    dl_buf_init(&listing, FINAL_LISTING_BYTES_MAX);
    enum dl_rc rc = dl_bucket_list(bucket, FINAL, &listing, err);
    bool is_found = false;
    char *rest = listing.size > 0 ? listing.data : NULL;
    for (const char *name; rc == DL_OK && !is_found && (name = strsep(&rest, "\n")) != NULL;) {
        bool is_nested = fnmatch(DL_EXPORT_SUBFOLDER "[0-9]*/" DL_EXPORT_LABEL, name, FNM_PATHNAME) == 0;
        if (is_nested || strcmp(name, DL_EXPORT_LABEL) == 0) {
            struct dl_export_label label = {0};
            snprintf(folder, PATH_MAX, FINAL "%s%.*s", is_nested ? "/" : "", is_nested ? (int)strcspn(name, "/") : 0,
                     name);
            rc = read_label(bucket, folder, &label, err);
            is_found = label.is_finished && !dl_spec_raises_budget(spec, label.token_budget, label.round_budget);
        }
    }
    dl_buf_release(&listing);
    return rc == DL_OK && !is_found ? DL_AGAIN : rc;
}

/* Describes what final/ holds. An empty folder counts as `run`'s, and weights without a label as finished. */
static enum dl_rc inspect_final(const struct dl_bucket *bucket, const char *listing, uint64_t run,
                                struct dl_export_label *found, struct dl_err *err)
{
    char name[NAME_MAX + 1];
    bool has_weights = false;
    while ((listing = next_file(listing, name)) != NULL) {
        has_weights = has_weights || dl_export_is_weights(name);
    }
    *found = (struct dl_export_label){.run = has_weights ? UINT64_MAX : run, .is_finished = true};
    enum dl_rc rc = read_label(bucket, FINAL, found, err);
    found->is_finished = found->is_finished && has_weights;
    return rc;
}

static enum dl_rc move_to_subfolder(const struct dl_bucket *bucket, const char *name, uint64_t run, struct dl_err *err)
{
    char from[PATH_MAX], to[PATH_MAX], subfolder[DL_EXPORT_SUBFOLDER_MAX];
    snprintf(from, sizeof from, FINAL "/%s", name);
    snprintf(to, sizeof to, FINAL "/%s/%s", dl_export_subfolder(run, subfolder), name);
    return dl_bucket_move(bucket, from, to, err);
}

/* The label moves last, so that the next upload completes an interrupted move. */
static enum dl_rc move_aside(const struct dl_bucket *bucket, const char *listing, uint64_t run, struct dl_err *err)
{
    char name[NAME_MAX + 1];
    bool has_artifacts = listing != NULL && strstr(listing, DL_ARTIFACTS_FOLDER "/" DL_ARTIFACTS_RUN_FILE "\n") != NULL;
    enum dl_rc rc = has_artifacts ? move_to_subfolder(bucket, DL_ARTIFACTS_FOLDER, run, err) : DL_OK;
    while (rc == DL_OK && (listing = next_file(listing, name)) != NULL) {
        rc = strcmp(name, DL_EXPORT_LABEL) != 0 ? move_to_subfolder(bucket, name, run, err) : DL_OK;
    }
    return rc == DL_OK ? move_to_subfolder(bucket, DL_EXPORT_LABEL, run, err) : rc;
}

/* Appends the subfolder to `path` if the bucket has finished weights there. */
static enum dl_rc spare_finished(const struct dl_bucket *bucket, char path[FINAL_PATH_MAX], bool *is_subfolder,
                                 struct dl_err *err)
{
    struct dl_export_label found = {0};
    enum dl_rc rc = read_label(bucket, path, &found, err);
    if (rc == DL_OK && found.is_finished) {
        size_t used = strlen(path);
        snprintf(path + used, FINAL_PATH_MAX - used, "/" DL_EXPORT_UNFINISHED);
        *is_subfolder = true;
    }
    return rc;
}

static enum dl_rc make_room(const struct dl_bucket *bucket, uint64_t run, bool *is_subfolder, struct dl_err *err)
{
    struct dl_export_label found = {0};
    struct dl_buf listing;
    dl_buf_init(&listing, FINAL_LISTING_BYTES_MAX);
    enum dl_rc rc = dl_bucket_check_exists(bucket, err);
    rc = rc == DL_OK ? dl_bucket_list(bucket, FINAL, &listing, err) : rc;
    rc = rc == DL_OK ? inspect_final(bucket, listing.data, run, &found, err) : rc;
    enum dl_export_step step = dl_export_decide(&found, run, DL_EXPORT_SHARED);
    *is_subfolder = step == DL_EXPORT_USE_SUBFOLDER;
    rc = rc == DL_OK && step == DL_EXPORT_MOVE_THEIRS ? move_aside(bucket, listing.data, found.run, err) : rc;
    dl_buf_release(&listing);
    return rc;
}

/* Uploads configuration and tokenizer files. The bucket's may have been edited, so those that differ are renamed. */
static enum dl_rc upload_small_files(const struct dl_bucket *bucket, const char *from, const char *to,
                                     struct dl_err *err)
{
    char suffix[48];
    snprintf(suffix, sizeof suffix, "--suffix=" REPLACED, dl_wall_ns() / DL_NS_PER_SECOND);
    const char *const words[] = {"copy",
                                 "--checksum",
                                 suffix,
                                 ("--filter=- /" DL_EXPORT_LABEL),
                                 ("--filter=- " MODEL_INDEX),
                                 ("--filter=+ /*.{" DL_EXPORT_DATA_SUFFIXES "}"),
                                 "--filter=- **",
                                 from,
                                 to,
                                 NULL};
    return dl_rclone_run(bucket, words, TRANSFER_NS, NULL, err);
}

static const char *next_exported(char **text)
{
    uint32_t checksum;
    return dl_export_next_file(text, &checksum);
}

/* Renames the files on one of the earlier upload's lists that `folder` no longer has, since they belong to older
 * weights. */
static enum dl_rc retire_listed(const struct dl_bucket *bucket, const char *folder, const char *path, const char *list,
                                const char *(*next)(char **), struct dl_err *err)
{
    char own[PATH_MAX], from[PATH_MAX], to[PATH_MAX + 32];
    struct dl_buf text;
    dl_buf_init(&text, FINAL_LISTING_BYTES_MAX);
    enum dl_rc rc = dl_bucket_read(bucket, dl_path_join(path, list, from), &text, err);
    char *rest = text.size > 0 ? text.data : NULL;
    for (const char *name; rc == DL_OK && (name = next(&rest)) != NULL;) {
        if (access(dl_path_join(folder, name, own), F_OK) == 0) {
            continue;
        }
        snprintf(to, sizeof to, "%s" REPLACED, dl_path_join(path, name, from), dl_wall_ns() / DL_NS_PER_SECOND);
        rc = dl_bucket_move(bucket, from, to, err);
        rc = rc == DL_ENOTFOUND ? DL_OK : rc;
    }
    dl_buf_release(&text);
    return rc;
}

/* Names the run of the files that follow. A label that is there stays until they are complete. */
static enum dl_rc upload_draft_label(const struct dl_bucket *bucket, const char *folder, const char *to,
                                     struct dl_err *err)
{
    char draft[PATH_MAX];
    struct location from;
    struct dl_export_label label;
    if (!dl_export_label_read(folder, &label)) {
        return DL_OK;
    }
    label.tokens = 0;
    label.is_finished = false;
    enum dl_rc rc = dl_folder_reset(dl_path_join(folder, ".diloco-label", draft), err);
    rc = rc == DL_OK ? dl_export_label_write(draft, &label, err) : rc;
    const char *const words[] = {"copy", "--ignore-existing", local(draft, "", &from), to, NULL};
    rc = rc == DL_OK ? dl_rclone_run(bucket, words, REQUEST_NS, NULL, err) : rc;
    dl_folder_remove(draft);
    return rc;
}

static enum dl_rc upload_model(const struct dl_bucket *bucket, const char *folder, const char *path, struct dl_err *err)
{
    struct location source, target;
    const char *from = local(folder, "", &source), *to = remote(bucket, path, &target);
    const char *const label[] = {"copy", "--ignore-times", ("--include=/" DL_EXPORT_LABEL), from, to, NULL};
    const char *const parts[] = {"copy",
                                 "--exclude=" MODEL_FILE,
                                 "--exclude=" MODEL_INDEX,
                                 "--exclude=/" DL_EXPORT_LABEL,
                                 "--exclude=/lost+found/**",
                                 "--exclude=/" DL_ARTIFACTS_FOLDER "/**",
                                 "--exclude=/" DL_EXPORT_SUBFOLDER "*/**",
                                 from,
                                 to,
                                 NULL};
    const char *const entry[] = {"copy", "--include", MODEL_FILE, "--include", MODEL_INDEX, from, to, NULL};
    /* The index of an earlier upload would name a mix of old and new files. */
    enum dl_rc rc = dl_bucket_delete(bucket, path, MODEL_INDEX, err);
    rc = rc == DL_OK ? upload_draft_label(bucket, folder, to, err) : rc;
    rc = rc == DL_OK ? retire_listed(bucket, folder, path, DL_EXPORT_FILES_LIST, next_exported, err) : rc;
    rc = rc == DL_OK
             ? retire_listed(bucket, folder, path, DL_EXPORT_SAVED_WEIGHTS_LIST, dl_export_next_saved_weights, err)
             : rc;
    rc = rc == DL_OK ? upload_small_files(bucket, from, to, err) : rc;
    rc = rc == DL_OK ? dl_rclone_run(bucket, parts, TRANSFER_NS, NULL, err) : rc;
    rc = rc == DL_OK ? dl_rclone_run(bucket, entry, TRANSFER_NS, NULL, err) : rc;
    return rc == DL_OK ? dl_rclone_run(bucket, label, REQUEST_NS, NULL, err) : rc;
}

/* The index goes last, so that an interrupted upload still knows which files an earlier one put there. */
static enum dl_rc upload_artifacts(const struct dl_bucket *bucket, const char *export, const char *final,
                                   struct dl_err *err)
{
    char folder[PATH_MAX], path[PATH_MAX], index[PATH_MAX], target[PATH_MAX];
    struct location from, to;
    if (access(dl_path_join(export, DL_ARTIFACTS_FOLDER, folder), F_OK) != 0) {
        return DL_OK;
    }
    dl_path_join(final, DL_ARTIFACTS_FOLDER, path);
    const char *const words[] = {"copy", ("--exclude=/" DL_ARTIFACTS_INDEX_FILE), local(folder, "", &from),
                                 remote(bucket, path, &to), NULL};
    enum dl_rc rc = delete_indexed(bucket, folder, path, true, NULL, err);
    rc = rc == DL_OK ? dl_rclone_run(bucket, words, TRANSFER_NS, NULL, err) : rc;
    if (rc != DL_OK || access(dl_path_join(folder, DL_ARTIFACTS_INDEX_FILE, index), F_OK) != 0) {
        return rc;
    }
    rc = delete_indexed(bucket, folder, path, false, NULL, err);
    return rc == DL_OK ? dl_bucket_put(bucket, index, dl_path_join(path, DL_ARTIFACTS_INDEX_FILE, target), err) : rc;
}

enum dl_rc dl_bucket_upload_final(const struct dl_spec *spec, const char *folder, struct dl_bucket_final *out,
                                  struct dl_err *err)
{
    char subfolder[DL_EXPORT_SUBFOLDER_MAX], path[FINAL_PATH_MAX] = FINAL;
    struct dl_bucket bucket;
    struct dl_export_label label = {0};
    uint64_t run = dl_export_label_read(folder, &label) ? label.run : 0;
    enum dl_rc rc = dl_bucket_init_job(&bucket, spec, err);
    if (rc != DL_OK) {
        return rc;
    }
    rc = make_room(&bucket, run, &out->is_subfolder, err);
    if (rc == DL_OK && out->is_subfolder) {
        snprintf(path, sizeof path, FINAL "/%s", dl_export_subfolder(run, subfolder));
    }
    rc = rc == DL_OK && !label.is_finished ? spare_finished(&bucket, path, &out->is_subfolder, err) : rc;
    snprintf(out->url, sizeof out->url, "%s/%s", bucket.url, path);
    rc = rc == DL_OK ? upload_model(&bucket, folder, path, err) : rc;
    /* They come second, so that a file which the bucket refuses does not keep the weights out. */
    if (rc == DL_OK && (rc = upload_artifacts(&bucket, folder, path, err)) != DL_OK) {
        return dl_err_wrap(err, "the weights are in %s, but not all results", out->url);
    }
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "uploading to %s", out->url);
}

enum dl_rc dl_bucket_download_model(const struct dl_bucket *bucket, const char *folder, struct dl_err *err)
{
    struct location target;
    const char *ending = strrchr(bucket->remote, '.');
    bool is_file = ending != NULL && strcmp(ending, ".safetensors") == 0;
    const char *to = local(folder, is_file ? MODEL_FILE : "", &target);
    const char *const file[] = {"copyto", bucket->remote, to, NULL};
    const char *const files[] = {"copy", "--include", "/*.safetensors", "--include", "/*.json", bucket->remote,
                                 to,     NULL};
    return dl_rclone_run(bucket, is_file ? file : files, TRANSFER_NS, NULL, err);
}
