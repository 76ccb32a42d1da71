/* Changes the checkpoints in state folders that no syncer has open (see at_rest.h). */
#include "syncer/export/at_rest.h"

#include <math.h>
#include <string.h>

#include "common/checkpoint_space.h"
#include "common/mem.h"
#include "syncer/export/stored.h"
#include "syncer/store/checkpoint.h"

static enum dl_rc open_store(const struct sy_export_options *options, uint32_t s, struct sy_store **out,
                             struct dl_err *err)
{
    char job[DL_SPEC_NAME_MAX];
    struct dl_layout *layout = NULL;
    enum dl_rc rc = sy_export_job(options, job, &layout, err);
    dl_layout_free(layout);
    const struct sy_store_options open = {.dir = options->dirs[s], .job = job, .shard = options->first_shard + s};
    return rc == DL_OK ? sy_store_open(&open, out, err) : rc;
}

static enum dl_rc check_new(const struct sy_known *known, const char *name, struct dl_err *err)
{
    uint32_t requested = 0;
    for (uint32_t i = 0; i < known->count; i++) {
        requested += known->items[i].is_local && !sy_checkpoint_is_automatic(known->items[i].id) ? 1 : 0;
    }
    return requested < DL_CHECKPOINTS_REQUESTED_MAX
               ? sy_known_check_name(known, name, err)
               : dl_err_set(err, DL_EINVAL, "there are %d checkpoints besides the automatic ones: remove some",
                            DL_CHECKPOINTS_REQUESTED_MAX);
}

static bool has_newest_weights(const struct sy_known *known, const struct sy_known_checkpoint *one,
                               const struct sy_store_totals *totals)
{
    return one->tokens == totals->tokens && one->rounds == totals->rounds_merged &&
           !sy_retention_is_abandoned(&known->retention, one->id);
}

/* A command that was killed has left its checkpoint in the first shards only. Returns the id of such a checkpoint if
 * the job has not trained since, and otherwise 0. */
static uint64_t find_interrupted(const struct sy_export_options *options, const struct sy_known *known,
                                 const char *name)
{
    struct sy_export_options named = *options;
    struct sy_export_checkpoint found;
    struct sy_store *store = NULL;
    struct sy_store_totals totals;
    struct dl_err ignored;
    named.checkpoint = name;
    if (sy_export_find(&named, false, &found, &ignored) != DL_OK || strcmp(found.name, name) != 0 ||
        strcmp(sy_export_state(&found, options->dir_count), "partial") != 0 ||
        open_store(options, 0, &store, &ignored) != DL_OK) {
        return 0;
    }
    sy_store_get_totals(store, &totals);
    sy_store_close(store);
    const struct sy_known_checkpoint *one = sy_known_find(known, found.id);
    return one != NULL && has_newest_weights(known, one, &totals) ? found.id : 0;
}

/* A checkpoint of the same weights passes on its loss and its verdict. `*id` 0 gets the next one. */
static enum dl_rc pin(struct sy_store *store, struct sy_known *known, const char *name, uint64_t *id,
                      struct dl_err *err)
{
    struct sy_store_totals totals;
    enum dl_rc rc = sy_store_known(store, known, err);
    if (rc != DL_OK || sy_known_find(known, *id) != NULL) {
        return rc;
    }
    sy_store_get_totals(store, &totals);
    struct sy_store_verdict verdict = {.loss = NAN};
    for (const struct sy_known_checkpoint *one = known->items; one < known->items + known->count; one++) {
        totals.last_checkpoint = DL_MAX(totals.last_checkpoint, one->id);
        if (has_newest_weights(known, one, &totals)) {
            verdict = (struct sy_store_verdict){.loss = one->loss, .is_sound = one->is_sound};
        }
    }
    const struct sy_checkpoint_order order = {
        .kind = SY_CHECKPOINT_REQUESTED, .epoch = sy_store_epoch(store), .last = totals.last_checkpoint};
    verdict.id = *id = *id != 0 ? *id : sy_retention_next_id(&order);
    totals.last_checkpoint = DL_MAX(totals.last_checkpoint, *id);
    rc = sy_store_pin_newest(store, *id, name, err);
    rc = rc == DL_OK ? sy_store_judge(store, &verdict, err) : rc;
    return rc == DL_OK ? sy_store_save(store, &totals, NULL, 0, err) : rc;
}

enum dl_rc sy_at_rest_make(const struct sy_export_options *options, const char *name, char id[SY_EXPORT_TEXT_MAX],
                           struct dl_err *err)
{
    uint64_t number = 0;
    bool has_id = options->checkpoint != NULL && sy_checkpoint_id_parse(options->checkpoint, &number);
    if (options->first_shard > 0 ? !has_id : options->checkpoint != NULL) {
        return dl_err_set(err, DL_EINVAL, "shard 0 chooses the id, and the others need it as --checkpoint");
    }
    DL_AUTO_FREE struct sy_known *known = malloc(sizeof *known);
    if (known == NULL) {
        return dl_err_set(err, DL_ENOMEM, "making a checkpoint: no memory");
    }
    enum dl_rc rc = sy_known_read_folder(options->dirs[0], known, err);
    number = rc == DL_OK && !has_id ? find_interrupted(options, known, name) : number;
    rc = rc == DL_OK && number == 0 ? check_new(known, name, err) : rc;
    for (uint32_t s = 0; rc == DL_OK && s < options->dir_count; s++) {
        struct sy_store *store = NULL;
        rc = open_store(options, s, &store, err);
        rc = rc == DL_OK ? pin(store, known, options->first_shard + s == 0 ? name : "", &number, err) : rc;
        sy_store_close(store);
    }
    sy_checkpoint_id_text(number, id);
    return rc;
}

/* The bucket's newest checkpoint is the one that a restore takes. The syncer deletes it once it has uploaded
 * another. */
static enum dl_rc delete_from_bucket(const struct sy_export_options *options, uint64_t id, struct dl_err *err)
{
    struct sy_export_checkpoint *all = NULL;
    uint32_t count = 0;
    bool has_newer = false;
    enum dl_rc rc = sy_export_list(options, &all, &count, err);
    if (rc != DL_OK) {
        return rc;
    }
    for (uint32_t i = 0; i < count; i++) {
        has_newer = has_newer || (all[i].is_in_bucket && all[i].id > id);
    }
    sy_export_free(all, count);
    return has_newer ? sy_stored_delete(&(struct sy_stored){.state_dir = options->dirs[0], .id = id}, err) : DL_OK;
}

enum dl_rc sy_at_rest_remove(const struct sy_export_options *options, char id[SY_EXPORT_TEXT_MAX], struct dl_err *err)
{
    struct sy_export_checkpoint found = {0};
    enum dl_rc rc = sy_export_find(options, false, &found, err);
    rc = rc == DL_OK && found.is_in_bucket && options->first_shard == 0 ? delete_from_bucket(options, found.id, err)
                                                                        : rc;
    /* Shard 0 goes last, so that a name still finds what an interruption has left. */
    for (uint32_t s = options->dir_count; rc == DL_OK && s-- > 0;) {
        struct sy_store *store = NULL;
        rc = open_store(options, s, &store, err);
        rc = rc == DL_OK ? sy_store_remove(store, found.id, err) : rc;
        sy_store_close(store);
    }
    memcpy(id, found.id_text, SY_EXPORT_TEXT_MAX);
    return rc;
}
