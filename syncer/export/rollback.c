/* Takes the state folders of all shards back to a checkpoint (see rollback.h). */
#include "syncer/export/rollback.h"

#include "common/mem.h"
#include "common/os/folder.h"
#include "syncer/artifacts/files.h"
#include "syncer/store/store.h"

enum dl_rc sy_rollback(const struct sy_export_options *options, bool is_check, char id[SY_EXPORT_TEXT_MAX],
                       struct dl_err *err)
{
    struct sy_store *stores[DL_SPEC_SHARDS_MAX] = {NULL};
    struct dl_layout *layout = NULL;
    char job[DL_SPEC_NAME_MAX];
    uint64_t number = 0;
    uint32_t shards = DL_MAX(options->shards, options->dir_count);
    enum dl_rc rc = sy_export_find(options, true, &number, id, err);
    if (rc == DL_OK) {
        rc = sy_export_job(options, job, &layout, err);
    }
    for (uint32_t s = 0; rc == DL_OK && s < options->dir_count; s++) {
        const struct sy_store_options open = {
            .dir = options->dirs[s], .job = job, .shard = options->first_shard + s, .is_read_only = true};
        rc = sy_store_open(&open, &stores[s], err);
        rc = rc == DL_OK ? sy_store_check_checkpoint(stores[s], number, layout, shards, err) : rc;
        sy_store_close(dl_take(stores[s]));
    }
    for (uint32_t s = 0; rc == DL_OK && !is_check && s < options->dir_count; s++) {
        const struct sy_store_options open = {.dir = options->dirs[s], .job = job, .shard = options->first_shard + s};
        rc = sy_store_open(&open, &stores[s], err);
    }
    for (uint32_t s = 0; rc == DL_OK && !is_check && s < options->dir_count; s++) {
        char artifacts[PATH_MAX], path[PATH_MAX]; /* The learners' optimizer state belongs to the later weights. */
        dl_path_join(options->dirs[s], DL_ARTIFACTS_FOLDER, artifacts);
        rc = sy_store_roll_back(stores[s], number, layout, shards, err);
        if (rc == DL_OK) {
            dl_folder_remove(dl_path_join(artifacts, sy_area_names[SY_AREA_TRAINING], path));
        }
    }
    for (uint32_t s = 0; s < options->dir_count; s++) {
        sy_store_close(stores[s]);
    }
    dl_layout_free(layout);
    return rc;
}
