/* Takes the state folders of all shards back to a checkpoint (see rollback.h). */
#include "syncer/export/rollback.h"

#include "common/clock.h"
#include "common/mem.h"
#include "common/os/folder.h"
#include "syncer/artifacts/copies.h"
#include "syncer/store/store.h"

/* The results and the learners' optimizer state belong to the later weights. */
static enum dl_rc roll_back_artifacts(const struct sy_export_options *options, uint32_t s, uint64_t number,
                                      const char *id, struct dl_err *err)
{
    char folder[PATH_MAX], path[PATH_MAX];
    struct sy_export_checkpoint *all = NULL;
    uint32_t count = 0;
    dl_path_join(options->dirs[s], DL_ARTIFACTS_FOLDER, folder);
    dl_folder_remove(dl_path_join(folder, sy_area_names[SY_AREA_TRAINING], path));
    enum dl_rc rc = options->first_shard + s == 0 ? sy_export_list(options, &all, &count, err) : DL_OK;
    for (uint32_t i = 0; rc == DL_OK && i < count; i++) {
        const struct sy_results_rollback rollback = {
            .checkpoint_ns = all[i].wall_ns, .now_ns = dl_wall_ns(), .checkpoint = id, .warnings = stderr};
        rc = all[i].id == number ? sy_artifacts_roll_back(folder, &rollback, err) : DL_OK;
    }
    sy_export_free(all, count);
    return rc;
}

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
        rc = sy_store_roll_back(stores[s], number, layout, shards, err);
        rc = rc == DL_OK ? roll_back_artifacts(options, s, number, id, err) : rc;
    }
    for (uint32_t s = 0; s < options->dir_count; s++) {
        sy_store_close(stores[s]);
    }
    dl_layout_free(layout);
    return rc;
}
