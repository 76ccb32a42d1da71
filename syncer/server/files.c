/* Writes small files into the state folder, at once or through the commit thread. */
#include "syncer/server/files.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/folder.h"

enum dl_rc sy_server_write_file(const char *folder, const char *name, const char *text, struct dl_err *err)
{
    char path[PATH_MAX];
    return dl_path_join(folder, name, path)[0] != 0
               ? dl_atomic_file_put(path, text, strlen(text), err)
               : dl_err_set(err, DL_EINVAL, "write %s: the path of the state folder is too long", name);
}

bool sy_server_submit_write(struct sy_server *server, const struct sy_record *record)
{
    struct sy_task *task = record->data == NULL ? NULL : sy_task_new(0);
    if (task == NULL) {
        free(record->data);
        dl_warn("a small write to the state folder is left out: no memory");
        return false;
    }
    task->record = *record;
    server->files->writes_pending++;
    sy_pipeline_submit(server->pipeline, task);
    return true;
}

void sy_server_write_done(struct sy_server *server, struct sy_task *task)
{
    server->files->writes_pending--;
    task->record.done(server, task->record.data, &task->error);
}

struct file {
    const char *folder, *name;
    char text[];
};

static enum dl_rc write_file(struct sy_store *store, const void *data, struct dl_err *err)
{
    const struct file *file = data;
    (void)store;
    if (sy_server_write_file(file->folder, file->name, file->text, err) != DL_OK) {
        dl_warn("%s is not saved; it is tried again error=\"%s\"", file->name, err->text);
    }
    return DL_OK; /* Rounds wait behind this write, so it is not repeated here. */
}

static void was_written(struct sy_server *server, const void *data, const struct dl_err *error)
{
    (void)server;
    (void)data;
    (void)error;
}

bool sy_server_submit_file(struct sy_server *server, const char *name, const char *text)
{
    size_t size = text == NULL ? 0 : strlen(text) + 1;
    struct file *file = text == NULL ? NULL : malloc(sizeof *file + size);
    if (file == NULL) {
        return false;
    }
    file->folder = server->options->state_dir;
    file->name = name;
    memcpy(file->text, text, size);
    return sy_server_submit_write(server, &(struct sy_record){.run = write_file, .done = was_written, .data = file});
}
