/* Parses and carries out the pods' requests, other than uploads (see store.h). */
#include "syncer/artifacts/store.h"

#include <errno.h>
#include <inttypes.h>
#include <openssl/crypto.h>
#include <openssl/err.h>
#include <string.h>

#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "common/text/quantity.h"

#define BLOCK_BYTES 16384
#define ANY_LINK "it is a link or a special file: copy its content instead" /* 0.5.0 said so of harmless ones too. */
#define ENTRIES_MAX (16 * DL_ARTIFACTS_FILES_MAX) /* Beyond these, pods cannot add entries without a file. */

enum dl_rc sy_artifact_request_parse(const char *verb, sy_artifact_argument *get, void *context,
                                     struct sy_artifact_request *out, struct dl_err *err)
{
    static const char *const verbs[] = {"list", "read", "write", "remove", "index", "recall", "report", "commit"};
    const struct {
        const char *key;
        uint64_t *value, most;
    } numbers[] = {{"version=", &out->version, UINT64_MAX},     {"upload=", &out->upload, UINT64_MAX},
                   {"offset=", &out->offset, INT64_MAX},        {"size=", &out->size, INT64_MAX},
                   {"session=", &out->session, UINT64_MAX},     {"keep=", &out->keep, INT64_MAX},
                   {"held=", &out->held_ns, INT64_MAX / 4 * 3}, {"age=", &out->age_ns, INT64_MAX},
                   {"freed=", &out->freed_bytes, INT64_MAX},    {"files=", &out->freed_files, INT64_MAX},
                   {"batch=", &out->batch, UINT64_MAX},         {"added=", &out->added_bytes, INT64_MAX},
                   {"more=", &out->added_files, INT64_MAX},     {"clears=", &out->clears, 1}};
    char text[2 * SY_ARTIFACT_NAME_MAX - 1];
    size_t length = 0, known = 0;
    while (known < DL_COUNT_OF(verbs) && strcmp(verb, verbs[known]) != 0) {
        known++;
    }
    if (known == DL_COUNT_OF(verbs)) {
        return dl_err_set(err, DL_ENOTFOUND, "unknown request");
    }
    *out = (struct sy_artifact_request){.verb = (enum sy_artifact_verb)known};
    for (size_t i = 0; i < DL_COUNT_OF(numbers); i++) {
        get(context, numbers[i].key, text, sizeof text);
        *numbers[i].value = dl_whole_parse(text, numbers[i].most, numbers[i].value) ? *numbers[i].value : 0;
    }
    get(context, "hash=", text, sizeof text);
    sy_artifact_printable(text, out->hash, sizeof out->hash);
    get(context, "writer=", text, sizeof text);
    sy_artifact_printable(text, out->writer, sizeof out->writer);
    get(context, "name=", text, sizeof text);
    if (OPENSSL_hexstr2buf_ex((unsigned char *)out->name, sizeof out->name - 1, &length, text, 0) != 1 ||
        strlen(out->name) != length) {
        ERR_clear_error();
        return dl_err_set(err, DL_EINVAL, "the name must be text in hexadecimal");
    }
    return DL_OK;
}

void sy_artifacts_start(struct sy_folder *folder, const char *path, int64_t now_ns)
{
    struct dl_err ignored;
    sy_folder_init(folder, path);
    if (dl_make_folders(path, 0755) == 0 && sy_folder_lock(folder, now_ns, &ignored) == DL_OK) {
        sy_folder_scan(folder);
        (void)!sy_artifacts_finish_commit(folder, &ignored);
        (void)!sy_folder_save(folder, &ignored);
    }
    sy_folder_unlock(folder);
}

static enum dl_rc read_chunk(const char *path, const struct sy_artifact_request *request, struct dl_buf *response,
                             struct dl_err *err)
{
    DL_AUTO_FD int fd = open(path, O_RDONLY | O_CLOEXEC);
    for (ssize_t got = BLOCK_BYTES;
         got == BLOCK_BYTES && response->size < SY_ARTIFACT_CHUNK_MAX && !response->failed;) {
        char bytes[BLOCK_BYTES];
        got = fd >= 0 ? dl_read_all(fd, bytes, sizeof bytes, (off_t)(request->offset + response->size)) : -1;
        if (got < 0) {
            return dl_err_errno(err, DL_EIO, errno, "reading %s", request->name);
        }
        dl_buf_append(response, bytes, (size_t)got);
    }
    return DL_OK;
}

static enum dl_rc list(const struct sy_folder *folder, enum sy_area area, struct dl_buf *response, struct dl_err *err)
{
    SY_AUTO_ARTIFACTS files = {0};
    enum dl_rc rc = sy_area_is_indexed(area) ? DL_OK : sy_artifacts_list(folder->path, 1u << area, &files, err);
    for (uint32_t i = 0; i < files.count; i++) {
        const struct sy_artifact *item = &files.items[i];
        dl_buf_printf(response, "%" PRIu64 " %" PRIu64 " %s\n", item->version, item->size, item->name);
    }
    for (uint32_t i = 0; sy_area_is_indexed(area) && i < folder->index.count; i++) {
        const struct sy_entry *entry = &folder->index.entries[i];
        if (sy_entry_is_file(entry) && sy_area_of(entry->name) == area) {
            dl_buf_printf(response, "%" PRIu64 " %" PRIu64 " %s\n", entry->version, entry->size, entry->name);
        }
    }
    return rc;
}

static void send_index(const struct sy_folder *folder, const struct sy_artifact_request *request,
                       struct dl_buf *response)
{
    const struct sy_index *index = &folder->index;
    uint64_t since = request->session == folder->session && request->offset >= index->trimmed ? request->offset : 0;
    dl_buf_printf(response, "%" PRIu64 " %" PRIu64 " %d\n", folder->session, index->serial, since == 0);
    for (uint32_t i = 0; since < index->serial && i < index->count; i++) {
        const struct sy_entry *entry = &index->entries[i];
        if (entry->serial > since && (entry->kind != SY_ENTRY_FILE || sy_area_of(entry->name) == SY_AREA_RESULTS)) {
            sy_entry_format(entry, response);
        }
    }
}

static enum dl_rc take_entries(struct sy_folder *folder, const struct sy_artifact_request *request, struct dl_err *err)
{
    DL_AUTO_FREE char *text = strndup(request->body_size > 0 ? request->body : "", request->body_size);
    enum dl_rc rc = text != NULL ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory");
    char *rest = text;
    for (struct sy_entry entry; rc == DL_OK && sy_entry_parse_next(&rest, &entry);) {
        if (folder->index.count >= ENTRIES_MAX && sy_index_slot(&folder->index, entry.kind, entry.name) == NULL) {
            continue; /* The owner already gets thousands of warnings. */
        }
        if (request->verb == SY_ARTIFACT_REPORT) {
            sy_index_refuse(&folder->index, &entry, request->now_ns);
        } else if (entry.kind == SY_ENTRY_REFUSED || sy_area_of(entry.name) == SY_AREA_RESULTS) {
            rc = sy_folder_recall(folder, &entry, err);
        }
    }
    return rc;
}

static enum dl_rc carry_out(struct sy_folder *folder, enum sy_area area, const struct sy_artifact_request *request,
                            struct dl_buf *response, struct dl_err *err)
{
    char path[PATH_MAX];
    sy_folder_path(folder, request->name, path);
    bool is_current = request->version != 0 && sy_artifact_version_at(path) == request->version;
    switch (request->verb) {
    case SY_ARTIFACT_LIST: return list(folder, area, response, err);
    case SY_ARTIFACT_READ:
        return is_current ? read_chunk(path, request, response, err)
                          : dl_err_set(err, DL_EGONE, "the file was replaced or removed");
    case SY_ARTIFACT_WRITE: return sy_artifacts_write(folder, area, request, response, err);
    case SY_ARTIFACT_REMOVE:
        return sy_area_is_indexed(area) ? sy_artifacts_remove(folder, request, "", err)
               : is_current             ? sy_artifact_remove(folder->path, path, err)
                                        : DL_OK;
    case SY_ARTIFACT_INDEX: send_index(folder, request, response); break;
    case SY_ARTIFACT_COMMIT: return sy_artifacts_commit(folder, request, err);
    case SY_ARTIFACT_RECALL:
    case SY_ARTIFACT_REPORT: return take_entries(folder, request, err);
    }
    return DL_OK;
}

static enum dl_rc find_area(const struct sy_artifact_request *request, enum sy_area *out, struct dl_err *err)
{
    *out = SY_AREA_RESULTS;
    if (request->verb != SY_ARTIFACT_LIST) {
        return request->verb < SY_ARTIFACT_INDEX ? sy_artifact_area(request->name, out, err) : DL_OK;
    }
    while (*out < SY_AREA_COUNT && strcmp(request->name, sy_area_names[*out]) != 0) {
        ++*out;
    }
    return *out < SY_AREA_COUNT ? DL_OK : dl_err_set(err, DL_EINVAL, "there is no such folder of artifacts");
}

enum dl_rc sy_artifacts_execute(struct sy_folder *folder, const struct sy_artifact_request *request,
                                struct dl_buf *response, struct dl_err *err)
{
    enum sy_area area;
    struct dl_err unsaved;
    enum dl_rc rc = find_area(request, &area, err);
    if (rc != DL_OK || !sy_area_is_indexed(area)) {
        return rc == DL_OK ? carry_out(folder, area, request, response, err) : rc;
    }
    uint64_t session = folder->session;
    rc = sy_folder_lock(folder, request->now_ns, err);
    if (rc == DL_OK && folder->session != session) {
        sy_folder_scan(folder);
    }
    if (rc == DL_OK && request->verb != SY_ARTIFACT_INDEX && request->session != 0 &&
        request->session != folder->session) {
        rc = dl_err_set(err, DL_EGONE, "the syncer has restarted or restored its results");
    }
    rc = rc == DL_OK ? carry_out(folder, area, request, response, err) : rc;
    /* A full volume must not keep pods from reading. */
    bool only_reads =
        request->verb == SY_ARTIFACT_LIST || request->verb == SY_ARTIFACT_READ || request->verb == SY_ARTIFACT_INDEX;
    if (folder->session != 0 && sy_folder_save(folder, &unsaved) != DL_OK && rc == DL_OK && !only_reads) {
        rc = dl_err_set(err, unsaved.rc, "%s", unsaved.text);
    }
    sy_folder_unlock(folder);
    return rc;
}

void sy_artifacts_problem(const struct sy_index *index, char *out, size_t size)
{
    char text[SY_ARTIFACT_NAME_MAX + 2 * SY_REASON_MAX] = "";
    const struct sy_entry *newest = NULL;
    uint32_t count = 0;
    for (uint32_t i = 0; i < index->count; i++) {
        const struct sy_entry *entry = &index->entries[i];
        if (!entry->is_gone && strcmp(entry->reason, ANY_LINK) != 0 &&
            (entry->kind == SY_ENTRY_LOST || (entry->kind == SY_ENTRY_REFUSED && entry->size == 0))) {
            newest = newest == NULL || entry->serial > newest->serial ? entry : newest;
            count++;
        }
    }
    if (newest != NULL && sy_entry_describe(index, newest, text, sizeof text) && count > 1) {
        snprintf(out, size, "%u results are lacking, which an export names. %s", count, text);
    } else {
        snprintf(out, size, "%s", text);
    }
}
