/* The store's calls: opens a state folder, commits new versions, loads the newest ones, and goes on from an older one
 * when a file is damaged. */
#include "syncer/store/store.h"

#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <inttypes.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statvfs.h>

#include "common/clock.h"
#include "common/hash/hash.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/os/disk.h"
#include "common/tape_db.h"
#include "syncer/store/internal.h"

static enum dl_rc make_dir(const char *dir, struct dl_err *err)
{
    if (mkdir(dir, 0750) != 0 && errno != EEXIST) {
        return dl_err_errno(err, sy_store_rc_of_errno(errno), errno, "making state folder %s", dir);
    }
    return DL_OK;
}

/* Removes files that no commit names: they are left over from an interrupted write or removal. */
static void sweep(struct sy_store *store)
{
    DIR *dir = opendir(store->dir);
    if (dir == NULL) {
        return;
    }
    for (const struct dirent *entry = readdir(dir); entry != NULL; entry = readdir(dir)) {
        if (strncmp(entry->d_name, "fragment-", 9) != 0 || strlen(entry->d_name) >= SY_STORE_FILE_MAX) {
            continue;
        }
        if (sy_store_db_names(store, entry->d_name)) {
            store->bytes += sy_store_file_bytes(store, entry->d_name);
        } else {
            sy_store_file_remove(store, entry->d_name);
        }
    }
    closedir(dir);
}

static enum dl_rc open_for_reading(struct sy_store *store, struct dl_err *err)
{
    struct dl_tape_db tape;
    enum dl_rc rc = dl_tape_db_open(&tape, store->dir, err);
    store->db = tape.db;
    return rc;
}

static enum dl_rc open_for_writing(struct sy_store *store, const char *vfs, struct dl_err *err)
{
    enum dl_rc rc = sy_store_db_open(store, vfs, err);
    rc = rc == DL_OK ? sy_store_db_begin_epoch(store, err) : rc;
    rc = rc == DL_OK ? sy_store_sync_dir(store, err) : rc;
    if (rc == DL_OK) {
        sweep(store);
    }
    return rc;
}

enum dl_rc sy_store_open(const struct sy_store_options *options, struct sy_store **out, struct dl_err *err)
{
    if (strlen(options->dir) >= SY_STORE_DIR_MAX) {
        return dl_err_set(err, DL_EINVAL, "state folder: the path is longer than %d bytes", SY_STORE_DIR_MAX - 1);
    }
    enum dl_rc rc = make_dir(options->dir, err);
    rc = rc == DL_OK ? dl_disk_check_locks(options->dir, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    struct sy_store *store = calloc(1, sizeof *store);
    if (store == NULL) {
        return dl_err_set(err, DL_ENOMEM, "opening the store: no memory");
    }
    pthread_mutex_init(&store->lock, NULL);
    pthread_mutex_init(&store->events_lock, NULL);
    pthread_mutex_init(&store->spares_lock, NULL);
    snprintf(store->dir, sizeof store->dir, "%s", options->dir);
    snprintf(store->job, sizeof store->job, "%s", options->job);
    store->shard = options->shard;
    store->spec = options->spec;
    store->warmup_steps = options->warmup_steps;
    store->step_tokens = options->step_tokens;
    struct statvfs volume;
    bool has_size = statvfs(options->dir, &volume) == 0 && volume.f_blocks > 0;
    store->window_bytes = DL_MIN(options->window_bytes, has_size ? volume.f_blocks * volume.f_frsize / 8 : UINT64_MAX);
    store->ops = options->ops != NULL ? options->ops : &sy_store_ops_real;
    rc = options->is_read_only ? open_for_reading(store, err) : open_for_writing(store, options->vfs, err);
    if (rc != DL_OK) {
        store->event_count = 0;
        sy_store_close(store);
        return rc;
    }
    store->spec = NULL;
    *out = store;
    return DL_OK;
}

void sy_store_close(struct sy_store *store)
{
    if (store == NULL) {
        return;
    }
    if (store->event_count > 0 || store->tapes.first != NULL) {
        /* The last events are worth an attempt, but nothing depends on them. */
        struct dl_err err;
        enum dl_rc rc = sy_store_db_save(store, NULL, NULL, 0, &err);
        (void)rc;
    }
    sy_store_remove_dropped(store);
    sy_store_spares_remove(store);
    sqlite3_close(store->db);
    sy_store_tape_close(store);
    sy_store_bookmarks_close(store);
    pthread_mutex_destroy(&store->lock);
    pthread_mutex_destroy(&store->events_lock);
    pthread_mutex_destroy(&store->spares_lock);
    free(store->tensors);
    free(store->dropped);
    free(store);
}

uint64_t sy_store_epoch(const struct sy_store *store)
{
    return store->epoch;
}

uint64_t sy_store_step_tokens(const struct sy_store *store)
{
    return store->step_tokens;
}

uint32_t sy_store_warmup_steps(const struct sy_store *store)
{
    return store->warmup_steps;
}

void sy_store_get_totals(const struct sy_store *store, struct sy_store_totals *totals)
{
    *totals = store->totals;
}

enum dl_rc sy_store_get_layout(const struct sy_store *store, struct sy_store_layout *out)
{
    if (!store->has_layout) {
        return DL_ENOTFOUND;
    }
    *out = store->layout;
    return DL_OK;
}

enum dl_rc sy_store_set_layout(struct sy_store *store, const struct sy_store_layout *layout, struct dl_err *err)
{
    uint8_t *copy = malloc(layout->tensors_bytes == 0 ? 1 : layout->tensors_bytes);
    if (copy == NULL) {
        return dl_err_set(err, DL_ENOMEM, "keeping the layout: no memory");
    }
    memcpy(copy, layout->tensors, layout->tensors_bytes);
    pthread_mutex_lock(&store->lock);
    free(store->tensors);
    store->tensors = copy;
    store->layout = *layout;
    store->layout.tensors = copy;
    store->has_layout = true;
    store->layout_is_durable = false;
    pthread_mutex_unlock(&store->lock);
    return DL_OK;
}

enum dl_rc sy_store_newest(struct sy_store *store, uint32_t fragment, struct sy_store_version *out, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = sy_store_db_version(store, fragment, 0, out, err);
    pthread_mutex_unlock(&store->lock);
    return rc;
}

/* A version's number must not be lower than the newest one's. */
static enum dl_rc check_versions(struct sy_store *store, const struct sy_store_commit *commits, uint32_t count,
                                 struct dl_err *err)
{
    for (uint32_t i = 0; i < count; i++) {
        struct sy_store_version newest = {0};
        enum dl_rc rc = sy_store_db_version(store, commits[i].fragment, 0, &newest, err);
        if (rc != DL_OK && rc != DL_ENOTFOUND) {
            return rc;
        }
        if (commits[i].version < newest.version) {
            rc = sy_store_db_check_epoch(store, err); /* If that is because of a successor, the caller learns it. */
            return rc != DL_OK ? rc
                               : dl_err_set(err, DL_EINVAL, "it is older than the newest, %" PRIu64, newest.version);
        }
    }
    return DL_OK;
}

/* Writes the whole file of a version that the caller has in memory. */
static enum dl_rc write_file(struct sy_store *store, const struct sy_store_commit *commit, struct sy_store_draft **out,
                             struct dl_err *err)
{
    const struct sy_store_content content = {.fragment = commit->fragment,
                                             .version = commit->version,
                                             .round = commit->round,
                                             .parameters_bytes = commit->parameters_bytes,
                                             .state_bytes = commit->state_bytes};
    enum dl_rc rc = sy_store_begin(store, &content, out, err);
    if (rc == DL_OK) {
        rc = sy_store_append(*out, commit->parameters, commit->parameters_bytes, err);
    }
    if (rc == DL_OK) {
        rc = sy_store_append(*out, commit->state, commit->state_bytes, err);
    }
    return rc;
}

/* Completes the files of a commit. All are written before the first one is synced, so that the file system does its own
 * bookkeeping once and not for each file. */
static enum dl_rc write_files(struct sy_store *store, const struct sy_store_commit *commits, uint32_t count,
                              struct sy_store_draft **drafts, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    bool any_new = false;
    for (uint32_t i = 0; rc == DL_OK && i < count; i++) {
        if (drafts[i] == NULL) {
            rc = write_file(store, &commits[i], &drafts[i], err);
        }
        if (rc == DL_OK) {
            assert(sy_store_draft_content(drafts[i])->fragment == commits[i].fragment &&
                   sy_store_draft_content(drafts[i])->version == commits[i].version);
            rc = sy_store_draft_seal(drafts[i], err);
        }
    }
    for (uint32_t i = 0; rc == DL_OK && i < count; i++) {
        rc = sy_store_draft_sync(drafts[i], err);
        any_new = any_new || sy_store_draft_is_new(drafts[i]);
    }
    return rc == DL_OK && any_new ? sy_store_sync_dir(store, err) : rc;
}

/* A later transaction is durable: files that no commit names can go. */
static void forget_doubtful(struct sy_store *store)
{
    for (uint32_t i = 0; i < store->doubtful_count; i++) {
        if (!sy_store_db_names(store, store->doubtful[i])) {
            sy_store_file_remove(store, store->doubtful[i]);
        }
    }
    store->doubtful_count = 0;
}

/* An I/O error does not say whether the transaction reached the disk. If it turns up after a crash, it names these
 * files, so they are kept. Those of an earlier attempt can go: this transaction has overwritten that one. */
static void keep_doubtful(struct sy_store *store, const struct sy_store_written *written, uint32_t count)
{
    forget_doubtful(store);
    for (uint32_t i = 0; i < count; i++) {
        memcpy(store->doubtful[i], written[i].file, SY_STORE_FILE_MAX);
    }
    store->doubtful_count = count;
}

void sy_store_remove_dropped(struct sy_store *store)
{
    for (uint32_t i = 0; i < store->dropped_count; i++) {
        store->bytes -= DL_MIN(store->bytes, sy_store_file_bytes(store, store->dropped[i]));
        sy_store_spares_keep(store, store->dropped[i]);
    }
    store->dropped_count = 0;
}

static void settle_files(struct sy_store *store, const struct sy_store_written *written, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        store->bytes += sy_store_file_bytes(store, written[i].file);
    }
    forget_doubtful(store);
}

/* Keeps or removes new files, by the result of the transaction that was to name them. */
static void settle_transaction(struct sy_store *store, enum dl_rc rc, const struct sy_store_written *written,
                               uint32_t count)
{
    /* Without the transaction these files are still needed. */
    store->dropped_count = rc == DL_OK ? store->dropped_count : 0;
    if (rc == DL_OK) {
        settle_files(store, written, count);
    } else if (rc == DL_EFULL || rc == DL_ECONFLICT) {
        for (uint32_t i = 0; i < count; i++) {
            sy_store_file_remove(store, written[i].file);
        }
    } else {
        keep_doubtful(store, written, count);
    }
}

/* Commits versions, and takes their drafts. The files that are not needed any more stay in store->dropped, since the
 * disk takes a while to remove large ones. */
static enum dl_rc commit_locked(struct sy_store *store, const struct sy_store_commit *commits, uint32_t count,
                                struct dl_err *err)
{
    struct sy_store_written written[SY_STORE_COMMITS_MAX];
    struct sy_store_draft *drafts[SY_STORE_COMMITS_MAX];
    sy_store_remove_dropped(store); /* Files that the last commit left. */
    for (uint32_t i = 0; i < count; i++) {
        drafts[i] = commits[i].draft;
    }
    enum dl_rc rc = check_versions(store, commits, count, err);
    if (rc == DL_OK) {
        rc = write_files(store, commits, count, drafts, err);
    }
    for (uint32_t i = 0; i < count; i++) {
        if (rc == DL_OK) {
            sy_store_draft_release(drafts[i], &written[i]);
        } else {
            sy_store_abandon(drafts[i]);
        }
    }
    if (rc != DL_OK) {
        return rc;
    }
    rc = sy_store_db_commit(store, commits, written, count, err);
    settle_transaction(store, rc, written, count);
    return rc;
}

enum dl_rc sy_store_commit(struct sy_store *store, const struct sy_store_commit *commits, uint32_t count,
                           struct dl_err *err)
{
    assert(count >= 1 && count <= SY_STORE_COMMITS_MAX);
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = commit_locked(store, commits, count, err);
    pthread_mutex_unlock(&store->lock);
    if (rc == DL_OK) {
        return DL_OK;
    }
    if (rc == DL_EFULL) {
        sy_store_spares_remove(store); /* What is left of them is too small. */
    }
    return count == 1 ? dl_err_wrap(err, "committing fragment %" PRIu32 " version %" PRIu64, commits[0].fragment,
                                    commits[0].version)
                      : dl_err_wrap(err, "committing fragments %" PRIu32 " to %" PRIu32, commits[0].fragment,
                                    commits[count - 1].fragment);
}

enum dl_rc sy_store_commit_snapshot(struct sy_store *store, struct sy_store_draft *draft, struct dl_err *err)
{
    const struct sy_store_content content = *sy_store_draft_content(draft);
    enum dl_rc rc = write_files(
        store, &(struct sy_store_commit){.fragment = content.fragment, .version = content.version}, 1, &draft, err);
    if (rc != DL_OK) {
        sy_store_abandon(draft);
        return rc;
    }
    struct sy_store_written written;
    sy_store_draft_release(draft, &written);
    pthread_mutex_lock(&store->lock);
    sy_store_remove_dropped(store);
    rc = sy_store_db_snapshot(store, &content, written.file, err);
    settle_transaction(store, rc, &written, 1);
    sy_store_remove_dropped(store);
    pthread_mutex_unlock(&store->lock);
    return rc;
}

void sy_store_tidy(struct sy_store *store)
{
    pthread_mutex_lock(&store->lock);
    sy_store_remove_dropped(store);
    struct dl_err err;
    if (sy_store_prune(store, &err) != DL_OK) {
        dl_warn("the tape was not pruned: %s", err.text);
    }
    pthread_mutex_unlock(&store->lock);
}

enum dl_rc sy_store_save(struct sy_store *store, const struct sy_store_totals *totals,
                         const struct sy_store_member *members, uint32_t count, struct dl_err *err)
{
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = sy_store_db_save(store, totals, members, count, err);
    pthread_mutex_unlock(&store->lock);
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "saving counters");
}

enum dl_rc sy_store_read(struct sy_store *store, struct sy_chain_target *target, struct dl_err *err)
{
    return sy_chain_read(&(struct sy_chain_source){.db = store->db, .dir = store->dir, .ops = store->ops}, target, err);
}

/* Commits `target`, the content of the version `source`, as the successor of `newest`, which it then describes. */
static enum dl_rc commit_again(struct sy_store *store, const struct sy_chain_target *target,
                               struct sy_store_version source, struct sy_store_version *newest, struct dl_err *err)
{
    struct sy_store_commit again = {.fragment = target->fragment,
                                    .version = newest->version + 1,
                                    .round = source.round,
                                    .parameters = target->parameters,
                                    .parameters_bytes = target->parameters_bytes,
                                    .state = target->state,
                                    .state_bytes = target->state_bytes,
                                    .totals = store->totals,
                                    .recovered = true};
    enum dl_rc rc = commit_locked(store, &again, 1, err);
    sy_store_remove_dropped(store);
    *newest = (struct sy_store_version){.version = again.version, .round = source.round, .hash = source.hash};
    return rc;
}

/* Loads the last intact version before a damaged one, and commits it again under a new number. Older ones than the
 * first gap are only kept for checkpoints, and going back that far is the user's decision. */
static enum dl_rc load_older(struct sy_store *store, struct sy_chain_target *target, struct sy_store_version *newest,
                             struct dl_err *err)
{
    struct sy_store_version older;
    struct dl_err fault;
    for (uint32_t skip = 1; sy_store_db_version(store, target->fragment, skip, &older, &fault) == DL_OK &&
                            older.version + skip == newest->version;
         skip++) {
        target->version = older.version;
        if (sy_store_read(store, target, &fault) != DL_OK) {
            continue;
        }
        return commit_again(store, target, older, newest, err);
    }
    return dl_err_wrap(err,
                       "no good copy of fragment %" PRIu32 " is left (restore %s from a copy, or start anew with an "
                       "empty one)",
                       target->fragment, store->dir);
}

static enum dl_rc load_locked(struct sy_store *store, struct sy_chain_target *target, struct sy_store_version *out,
                              char *damage, struct dl_err *err)
{
    struct sy_store_version newest = {0};
    enum dl_rc rc = sy_store_db_version(store, target->fragment, 0, &newest, err);
    target->version = newest.version;
    rc = rc == DL_OK ? sy_store_read(store, target, err) : rc;
    newest.delta_bytes = target->delta_bytes;
    if (rc == DL_ECORRUPT) {
        snprintf(damage, DL_ERR_TEXT_MAX, "%s", err->text);
        rc = load_older(store, target, &newest, err);
    } else if (rc == DL_OK && target->was_compacted) { /* The next deltas need a whole file with that momentum. */
        rc = commit_again(store, target, newest, &newest, err);
    }
    if (rc == DL_OK) {
        *out = newest;
    }
    return rc;
}

enum dl_rc sy_store_load(struct sy_store *store, uint32_t fragment, void *parameters, uint64_t parameters_bytes,
                         void *state, uint64_t state_bytes, struct sy_store_version *out, char *damage,
                         struct dl_err *err)
{
    struct sy_chain_target target = {.fragment = fragment,
                                     .parameters = parameters,
                                     .parameters_bytes = parameters_bytes,
                                     .state = state,
                                     .state_bytes = state_bytes};
    damage[0] = '\0';
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = load_locked(store, &target, out, damage, err);
    pthread_mutex_unlock(&store->lock);
    return rc;
}

void sy_store_note(struct sy_store *store, const char *kind, uint32_t learner, uint64_t admission, const char *uid,
                   uint64_t step, const char *text)
{
    pthread_mutex_lock(&store->events_lock);
    if (store->event_count == SY_STORE_EVENTS_MAX) {
        store->events_dropped++;
    } else {
        struct sy_store_event *event = &store->events[store->event_count++];
        event->wall_ns = dl_wall_ns();
        event->learner = learner;
        event->admission = admission;
        event->step = step;
        snprintf(event->kind, sizeof event->kind, "%s", kind);
        snprintf(event->uid, sizeof event->uid, "%s", uid);
        snprintf(event->text, sizeof event->text, "%s", text);
    }
    pthread_mutex_unlock(&store->events_lock);
}

uint64_t sy_store_bytes(const struct sy_store *store)
{
    return store->bytes;
}
