/* Checks a run before it is resumed, and restores its files if the resume fails to start (resume.h). */
#include "cli/run_folder/resume.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cli/run_folder/data_check.h"
#include "cli/run_folder/trainer.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/tape_db.h"
#include "common/text/json.h"
#include "operator/reconcile/plan.h"

static const struct {
    const char *name;
    enum op_resume_scope scope;
} files[] = {
    {"job.json", OP_RESUME_JOB},    {OP_DATA_FILE, OP_RESUME_ALL},  {OP_TRAINER_FILE, OP_RESUME_ALL},
    {"status.json", OP_RESUME_ALL}, {"report.json", OP_RESUME_ALL}, {"report.md", OP_RESUME_ALL},
};

struct op_resume_backup {
    char *texts[DL_COUNT_OF(files)]; /* NULL: the file did not exist. */
};

enum dl_rc op_resume_check(const struct op_rundir *dir, const struct dl_spec *spec, struct dl_err *err)
{
    for (uint32_t shard = 0; shard < spec->syncer.shards; shard++) {
        char name[32], folder[OP_PATH_MAX];
        struct dl_tape_db tape;
        snprintf(name, sizeof name, "state/shard-%u", shard);
        op_rundir_path(dir, name, folder);
        enum dl_rc rc = dl_tape_db_open(&tape, folder, err);
        rc = rc == DL_OK ? dl_tape_db_check_job(&tape, spec, shard, err) : rc;
        dl_tape_db_close(&tape);
        if (rc != DL_OK && rc != DL_ENOTFOUND) { /* A syncer that never started has no tape. */
            return rc;
        }
    }
    return DL_OK;
}

bool op_resume_is_complete(const struct op_rundir *dir)
{
    char path[OP_PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err ignored;
    op_rundir_path(dir, "status.json", path);
    DL_AUTO_JSON cJSON *status =
        dl_file_read(path, DL_JSON_BYTES_MAX, &text, &size, &ignored) == DL_OK ? cJSON_Parse(text) : NULL;
    const cJSON *outcome = dl_json_member(status, "outcome");
    const char *reason = dl_json_text(outcome, "reason", "");
    return strcmp(dl_json_text(outcome, "phase", ""), op_job_phase_name(OP_JOB_SUCCEEDED)) == 0 ||
           strcmp(reason, op_reason_name(OP_REASON_EXPORT_FAILED)) == 0;
}

enum dl_rc op_resume_backup_new(const struct op_rundir *dir, struct op_resume_backup **out, struct dl_err *err)
{
    struct op_resume_backup *backup = calloc(1, sizeof *backup);
    if (backup == NULL) {
        return dl_err_set(err, DL_ENOMEM, "resume %s: no memory", dir->path);
    }
    for (size_t i = 0; i < DL_COUNT_OF(files); i++) {
        char path[OP_PATH_MAX];
        size_t size = 0;
        op_rundir_path(dir, files[i].name, path);
        enum dl_rc rc = dl_file_read(path, DL_JSON_BYTES_MAX, &backup->texts[i], &size, err);
        if (rc != DL_OK && rc != DL_ENOTFOUND) {
            op_resume_backup_free(backup);
            return rc;
        }
    }
    *out = backup;
    return DL_OK;
}

void op_resume_backup_free(struct op_resume_backup *backup)
{
    for (size_t i = 0; backup != NULL && i < DL_COUNT_OF(files); i++) {
        free(backup->texts[i]);
    }
    free(backup);
}

enum dl_rc op_resume_restore(const struct op_resume_backup *backup, const struct op_rundir *dir,
                             enum op_resume_scope scope, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    for (size_t i = 0; rc == DL_OK && i < DL_COUNT_OF(files); i++) {
        if (files[i].scope > scope) {
            continue;
        }
        if (backup->texts[i] != NULL) {
            rc = op_rundir_write(dir, files[i].name, backup->texts[i], 0666, err);
        } else {
            char path[OP_PATH_MAX];
            op_rundir_path(dir, files[i].name, path);
            (void)unlink(path); /* It may not exist now either. */
        }
    }
    return rc;
}
