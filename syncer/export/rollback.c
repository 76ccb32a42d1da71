/* Takes the state folders of all shards back to a checkpoint (see rollback.h). */
#include "syncer/export/rollback.h"

#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/os/folder.h"
#include "common/storage_notices.h"
#include "syncer/artifacts/copies.h"
#include "syncer/export/stored.h"
#include "syncer/store/store.h"

struct rollback {
    const struct sy_export_options *options;
    struct sy_export_checkpoint to;
    struct dl_layout *layout;
    char job[DL_SPEC_NAME_MAX];
    uint32_t shards;
};

/* The results and the learners' optimizer state belong to the later weights. */
static enum dl_rc roll_back_artifacts(const struct rollback *rollback, uint32_t s, struct dl_err *err)
{
    char folder[PATH_MAX], path[PATH_MAX];
    const struct sy_results_rollback results = {.checkpoint_ns = rollback->to.wall_ns,
                                                .now_ns = dl_wall_ns(),
                                                .checkpoint = rollback->to.id_text,
                                                .warnings = stderr};
    dl_path_join(rollback->options->dirs[s], DL_ARTIFACTS_FOLDER, folder);
    dl_folder_remove(dl_path_join(folder, sy_area_names[SY_AREA_TRAINING], path));
    return rollback->options->first_shard + s == 0 ? sy_artifacts_roll_back(folder, &results, err) : DL_OK;
}

static bool is_local(const struct rollback *rollback, uint32_t s)
{
    return (rollback->to.volumes >> s & 1) != 0;
}

/* Returns the folder that gets the bucket's copy. It stays after a check, so that the rollback need not download it. */
static const char *copy_of(const struct rollback *rollback, uint32_t s, char out[PATH_MAX])
{
    char scratch[PATH_MAX];
    return dl_path_join(dl_path_join(rollback->options->dirs[s], SY_STORED_SCRATCH, scratch), rollback->to.id_text,
                        out);
}

static void remove_copies(const struct rollback *rollback, uint32_t s)
{
    char scratch[PATH_MAX];
    dl_folder_remove(dl_path_join(rollback->options->dirs[s], SY_STORED_SCRATCH, scratch));
}

static enum dl_rc open_store(const struct rollback *rollback, uint32_t s, const char *dir, bool is_read_only,
                             struct sy_store **out, struct dl_err *err)
{
    const struct sy_store_options options = {
        .dir = dir, .job = rollback->job, .shard = rollback->options->first_shard + s, .is_read_only = is_read_only};
    return sy_store_open(&options, out, err);
}

static enum dl_rc check(const struct rollback *rollback, uint32_t s, struct dl_err *err)
{
    char copy[PATH_MAX];
    struct sy_store *store = NULL;
    const struct sy_stored stored = {
        .state_dir = rollback->options->dirs[s], .shard = rollback->options->first_shard + s, .id = rollback->to.id};
    if (access(copy_of(rollback, s, copy), F_OK) != 0) {
        remove_copies(rollback, s);
    }
    enum dl_rc rc = is_local(rollback, s) ? DL_OK : sy_stored_download(&stored, copy, err);
    rc = rc == DL_OK ? open_store(rollback, s, is_local(rollback, s) ? stored.state_dir : copy, true, &store, err) : rc;
    rc = rc == DL_OK ? sy_store_check_checkpoint(store, stored.id, rollback->layout, rollback->shards, err) : rc;
    sy_store_close(store);
    if (rc == DL_ECORRUPT) {
        remove_copies(rollback, s);
    }
    return rc;
}

static enum dl_rc change(const struct rollback *rollback, uint32_t s, struct sy_store *store, struct dl_err *err)
{
    char copy[PATH_MAX];
    struct sy_store *source = NULL;
    enum dl_rc rc = DL_OK;
    unlink(dl_path_join(rollback->options->dirs[s], DL_SUCCEEDED_FILE, copy));
    if (!is_local(rollback, s)) {
        rc = open_store(rollback, s, copy_of(rollback, s, copy), false, &source, err);
        rc = rc == DL_OK ? sy_store_adopt(store, source, rollback->to.id, rollback->layout, rollback->shards, err) : rc;
        sy_store_close(source);
        remove_copies(rollback, s);
    }
    rc = rc == DL_OK ? sy_store_roll_back(store, rollback->to.id, rollback->layout, rollback->shards, err) : rc;
    return rc == DL_OK ? roll_back_artifacts(rollback, s, err) : rc;
}

enum dl_rc sy_rollback(const struct sy_export_options *options, bool is_check, char id[SY_EXPORT_TEXT_MAX],
                       struct dl_err *err)
{
    struct sy_store *stores[DL_SPEC_SHARDS_MAX] = {NULL};
    struct rollback rollback = {.options = options, .shards = DL_MAX(options->shards, options->dir_count)};
    enum dl_rc rc = sy_export_find(options, true, &rollback.to, err);
    rc = rc == DL_OK ? sy_export_job(options, rollback.job, &rollback.layout, err) : rc;
    memcpy(id, rollback.to.id_text, SY_EXPORT_TEXT_MAX);
    for (uint32_t s = 0; rc == DL_OK && s < options->dir_count; s++) {
        rc = check(&rollback, s, err);
    }
    for (uint32_t s = 0; rc == DL_OK && !is_check && s < options->dir_count; s++) {
        rc = open_store(&rollback, s, options->dirs[s], false, &stores[s], err);
    }
    for (uint32_t s = 0; rc == DL_OK && !is_check && s < options->dir_count; s++) {
        rc = change(&rollback, s, stores[s], err);
    }
    for (uint32_t s = 0; s < options->dir_count; s++) {
        sy_store_close(stores[s]);
    }
    dl_layout_free(rollback.layout);
    return rc;
}
