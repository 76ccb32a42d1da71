/* Reads a model description from the event tape, and completes it from the file beside the state folders. */
#include "syncer/export/described.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/log.h"
#include "common/mem.h"

static struct dl_bytes_view map_file(const char *state_dir, struct sy_described *out)
{
    char path[PATH_MAX];
    struct stat status;
    snprintf(path, sizeof path, "%s/../model.description", state_dir);
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (fd >= 0 && fstat(fd, &status) == 0) {
        void *mapped = mmap(NULL, (size_t)status.st_size, PROT_READ, MAP_PRIVATE, fd, 0);
        out->mapped = mapped == MAP_FAILED ? NULL : mapped;
        out->mapped_bytes = mapped == MAP_FAILED ? 0 : (size_t)status.st_size;
    }
    if (out->mapped == NULL && errno != ENOENT) {
        dl_warn("cannot read %s: %s", path, strerror(errno));
    }
    if (fd >= 0) {
        close(fd);
    }
    return (struct dl_bytes_view){out->mapped, out->mapped_bytes};
}

static void choose_files(struct dl_bytes_view sent, struct dl_bytes_view complete, struct dl_described_files *out)
{
    struct dl_described_files local;
    dl_description_files(sent, out);
    dl_description_files(complete, &local);
    bool is_same_stage = true;
    for (uint32_t i = 0; i < out->count; i++) {
        const struct dl_described_file *file = dl_described_files_find(&local, out->items[i].name);
        bool is_same = file != NULL && dl_described_file_equals(file, &out->items[i]);
        out->items[i] = is_same ? *file : out->items[i];
        is_same_stage = is_same_stage && is_same;
    }
    if (is_same_stage) {
        *out = local;
    }
}

/* Leaves config.json out when tensors are missing, since from_pretrained would fill those with random values. */
static void note_missing(const struct dl_description *model, struct dl_described_files *files)
{
    const char *first = model->first_missing;
    uint32_t missing = 0, kept = 0;
    for (uint32_t i = 0; i < files->count; i++) {
        const struct dl_described_file file = files->items[i];
        missing += file.compressed.size == 0;
        first = first == NULL && file.compressed.size == 0 ? file.name : first;
        if (model->missing_tensors == 0 || strcmp(file.name, "config.json") != 0) {
            files->items[kept++] = file;
        }
    }
    files->count = kept;
    if (first != NULL) {
        dl_warn("the export lacks %u frozen tensors and %u files that the syncers never had, such as %.128s: take them "
                "from the base model, or save the model in the training script",
                model->missing_tensors, missing, first);
    }
}

enum dl_rc sy_described_init(const struct dl_tape_db *tape, uint64_t checkpoint, const struct dl_layout *layout,
                             const float *const *values, struct sy_described *out, struct dl_err *err)
{
    *out = (struct sy_described){0};
    enum dl_rc rc = dl_tape_db_query(tape, "SELECT " DL_TAPE_CHECKPOINT_TENSORS " FROM layout", &out->row, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(out->row, SQL_INT(checkpoint != 0 ? (sqlite3_int64)checkpoint : INT64_MAX));
    if (sqlite3_step(out->row) != SQLITE_ROW) {
        return dl_tape_db_fail(tape, "the layout", err);
    }
    const uint8_t *table = sqlite3_column_blob(out->row, 0);
    const struct dl_bytes_view sent = dl_tensors_description(table, (size_t)sqlite3_column_bytes(out->row, 0));
    struct dl_bytes_view found[] = {map_file(tape->folder, out), sent};
    struct dl_description *model = &out->model;
    for (size_t i = 0; i < DL_COUNT_OF(found) && rc == DL_OK && model->tensors == NULL; i++) {
        if (found[i].size > 0) {
            rc = dl_description_apply(found[i], layout->tensors, values, layout->tensor_count, model, err);
        }
        if (rc == DL_EPROTO) {
            dl_warn("%s; the export ignores this description and may not load as the trainer's model", err->text);
            found[i].size = 0;
            rc = DL_OK;
        }
    }
    if (rc == DL_OK) {
        choose_files(found[1], found[0], &out->files);
        note_missing(model, &out->files);
        rc = dl_description_clamp(found[found[1].size > 0 ? 1 : 0], values, layout->tensor_count, model, err);
    }
    return rc == DL_OK ? sy_adapter_init(model, &out->files, &out->adapter, err) : rc;
}

void sy_described_release(struct sy_described *described)
{
    sy_adapter_release(&described->adapter);
    dl_description_release(&described->model);
    dl_tape_db_finalize(&described->row);
    if (described->mapped != NULL) {
        munmap(described->mapped, described->mapped_bytes);
    }
    *described = (struct sy_described){0};
}
