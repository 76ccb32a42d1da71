/* Saves checkpoints of the whole job while it goes on.
 *
 * All shards must save versions that belong together: none may depend on a later version of another shard. Stopping
 * everybody would do, but learners never wait. So each shard takes its part when a marker reaches it, and the markers
 * travel on the same connections as pushes and updates (docs/protocol.md, "Checkpoints"). The core decides when; this
 * source does the rest in two steps:
 *
 *   the core says "cut"      The shard's current versions are pinned in the store. This takes its turn among the
 *                            pipeline's tasks, so that it is durable before any later version is.
 *   all markers have come    The store gets where each learner was, and which pushes were on their way.
 *
 * People ask for checkpoints, and shard 0 also begins some by itself ("automatic"), so that there is always one to go
 * back to. syncer/store/retention.h says when, and which of these stay.
 *
 * A job at rest has no learners that could carry a marker. So each shard makes that checkpoint as it exits,
 * under an id that follows from the last one. A shard that has missed it gets the marker when training
 * resumes, before any merge. */
#include "syncer/server/checkpoint.h"

#include <inttypes.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <sys/statvfs.h>

#include "common/array.h"
#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/merged_share.h"
#include "common/tape_db.h"
#include "syncer/server/checkpoint_state.h"
#include "syncer/server/conn_state.h"
#include "syncer/server/events.h"
#include "syncer/server/files.h"
#include "syncer/server/fragments.h"
#include "syncer/server/incoming.h"
#include "syncer/server/lifetime.h"
#include "syncer/server/orders.h"
#include "syncer/server/totals.h"

#define UNSCHEDULED_GAP_NS (3600 * DL_NS_PER_SECOND) /* Without automatic checkpoints, the bucket lags after this. */

static enum dl_rc begin(struct sy_server *server, const char *name, enum sy_checkpoint_kind kind, uint64_t *id,
                        struct dl_err *err);

/* Leaves `retention` as it is unless the whole list is valid. */
static bool parse_kept(const char *ids, struct sy_retention *retention)
{
    char text[DL_KEPT_CHECKPOINTS_TEXT_MAX], *rest = ids[0] != 0 ? text : NULL;
    uint64_t kept[SY_RETENTION_KEPT_MAX] = {0};
    bool is_valid = snprintf(text, sizeof text, "%s", ids) < (int)sizeof text;
    for (uint32_t i = 0; is_valid && rest != NULL; i++) {
        is_valid = i < SY_RETENTION_KEPT_MAX && sy_checkpoint_id_parse(strsep(&rest, ","), &kept[i]);
    }
    if (is_valid) {
        memcpy(retention->kept, kept, sizeof kept);
    }
    return is_valid;
}

/* --- start and end ------------------------------------------------------------------------------------------------ */

static enum dl_rc read_list(struct sy_server *server, struct dl_err *err)
{
    struct sy_checkpoints *all = server->checkpoints;
    DL_AUTO_FREE struct sy_store_checkpoint *newest_first = calloc(SY_CHECKPOINTS_MAX, sizeof *newest_first);
    if (newest_first == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting: no memory for checkpoints");
    }
    enum dl_rc rc = sy_store_known(server->store, &all->known, err);
    rc = rc == DL_OK ? sy_store_checkpoints(server->store, newest_first, SY_CHECKPOINTS_MAX, &all->count, err) : rc;
    for (uint32_t i = 0; rc == DL_OK && i < all->count; i++) {
        all->list[i] = (struct sy_local_checkpoint){.pinned = newest_first[all->count - 1 - i], .is_durable = true};
        all->last_id = all->list[i].pinned.id;
    }
    all->requested_bytes = sy_store_requested_bytes(server->store);
    return rc;
}

/* Whether this start has another spec than the one before. */
static enum dl_rc read_is_edited(const struct sy_server *server, bool *out, struct dl_err *err)
{
    struct dl_tape_db tape;
    sqlite3_stmt *row = NULL;
    enum dl_rc rc = dl_tape_db_open(&tape, server->options->state_dir, err);
    rc = rc == DL_OK ? dl_tape_db_query(&tape, "SELECT count(*) > 1 AND max(epoch) = ? FROM specs", &row, err) : rc;
    SQL_BIND(row, SQL_INT(server->epoch));
    *out = rc == DL_OK && sqlite3_step(row) == SQLITE_ROW && sqlite3_column_int(row, 0) != 0;
    sqlite3_finalize(row);
    dl_tape_db_close(&tape);
    return rc;
}

enum dl_rc sy_checkpoints_open(struct sy_server *server, struct dl_err *err)
{
    server->checkpoints = calloc(1, sizeof *server->checkpoints);
    struct sy_checkpoints *all = server->checkpoints;
    if (all != NULL) {
        all->learners = calloc(server->members_max, sizeof *all->learners);
    }
    if (all == NULL || all->learners == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting: no memory for checkpoints");
    }
    if (server->store == NULL) {
        return DL_OK;
    }
    all->lacks_listing = server->options->term > 0 && server->spec->bucket.url[0] != 0 &&
                         !sy_known_is_listed(server->options->state_dir);
    struct sy_store_totals totals;
    enum dl_rc rc = read_list(server, err);
    rc = rc == DL_OK ? read_is_edited(server, &all->precedes_edit, err) : rc;
    sy_store_get_totals(server->store, &totals);
    /* Otherwise a new volume would take the marker of an old checkpoint for a new one, and save later weights in it. */
    all->last_id = DL_MAX(all->last_id, totals.last_checkpoint);
    sy_core_restore_cut(server->core, all->last_id);
    sy_totals_on_checkpoints(server, &all->known.evidence, all->last_id);
    all->evaluation = (struct dl_wire_evaluation){.loss = totals.last_evaluation.loss,
                                                  .tokens = totals.last_evaluation.tokens,
                                                  .round = totals.last_evaluation.round};
    sy_orders_read_kept(server, all->kept, sizeof all->kept);
    if (!parse_kept(all->kept, &all->known.retention)) {
        all->kept[0] = 0;
    }
    return rc;
}

void sy_checkpoints_close(struct sy_server *server)
{
    if (server->checkpoints != NULL) {
        free(server->checkpoints->learners);
        free(server->checkpoints->pushes);
        free(dl_take(server->checkpoints));
    }
}

/* --- small writes that take their turn in the pipeline ------------------------------------------------------------ */

bool sy_checkpoint_write(struct sy_server *server, struct sy_record record, const void *data, size_t size)
{
    record.data = malloc(size);
    if (record.data != NULL) {
        memcpy(record.data, data, size);
    }
    if (!server->checkpoints->is_closing || record.data == NULL) {
        return sy_server_submit_write(server, &record);
    }
    struct dl_err error = {.text = ""};
    error.rc = record.run(server->store, record.data, &error);
    record.done(server, record.data, &error);
    free(record.data);
    return true;
}

struct change { /* A checkpoint comes or goes. */
    struct sy_store_checkpoint checkpoint;
    bool is_by_user;          /* The bucket's copy is to go too. */
    uint64_t requested_bytes; /* The commit thread measures them afterwards. */
};

static enum dl_rc measure(struct sy_store *store, const struct change *change, enum dl_rc rc)
{
    ((struct change *)change)->requested_bytes = sy_store_requested_bytes(store);
    return rc;
}

static enum dl_rc pin(struct sy_store *store, const void *data, struct dl_err *err)
{
    const struct change *change = data;
    return measure(store, change, sy_store_pin(store, &change->checkpoint, err));
}

static enum dl_rc pin_newest(struct sy_store *store, const void *data, struct dl_err *err)
{
    const struct change *change = data;
    return measure(store, change, sy_store_pin_newest(store, change->checkpoint.id, "", err));
}

static enum dl_rc unpin(struct sy_store *store, const void *data, struct dl_err *err)
{
    const struct change *change = data;
    return measure(store, change,
                   (change->is_by_user ? sy_store_remove : sy_store_unpin)(store, change->checkpoint.id, err));
}

struct closed { /* What completes a checkpoint, with its arrays in the same allocation. */
    struct sy_store_cut cut;
    struct sy_store_cut_learner learners[];
};

static enum dl_rc complete(struct sy_store *store, const void *data, struct dl_err *err)
{
    return sy_store_complete(store, data, err);
}

struct sy_local_checkpoint *sy_checkpoint_find(const struct sy_checkpoints *all, uint64_t id)
{
    for (uint32_t i = 0; i < all->count; i++) {
        if (all->list[i].pinned.id == id) {
            return (struct sy_local_checkpoint *)&all->list[i];
        }
    }
    return NULL;
}

/* The volume no longer has the checkpoint. */
static void forget(struct sy_checkpoints *all, uint64_t id)
{
    struct sy_local_checkpoint *local = sy_checkpoint_find(all, id);
    struct sy_known_checkpoint *one = sy_known_find(&all->known, id);
    if (local != NULL) {
        all->count--;
        memmove(local, local + 1, (size_t)(all->list + all->count - local) * sizeof *local);
    }
    if (one != NULL && one->is_in_bucket) {
        one->is_local = false;
    } else {
        sy_known_drop(&all->known, id);
    }
}

static void pinned(struct sy_server *server, const void *data, const struct dl_err *error)
{
    struct sy_checkpoints *all = server->checkpoints;
    const struct change *change = data;
    const struct sy_store_checkpoint *from = &change->checkpoint;
    char text[SY_CHECKPOINT_ID_MAX];
    sy_checkpoint_id_text(from->id, text);
    struct sy_local_checkpoint *local = sy_checkpoint_find(all, from->id);
    struct sy_known_checkpoint *one = sy_known_find(&all->known, from->id);
    all->requested_bytes = change->requested_bytes;
    if (error->rc != DL_OK) {
        dl_warn("checkpoint failed id=%s error=\"%s\"", text, error->text);
        forget(all, from->id);
    } else if (local != NULL && one != NULL) {
        local->is_durable = one->is_local = true;
        dl_info("checkpoint id=%s name=%s rounds=%" PRIu64 " tokens=%" PRIu64, text, from->name, from->rounds_merged,
                from->tokens);
    }
}

static void unpinned(struct sy_server *server, const void *data, const struct dl_err *error)
{
    const struct change *change = data;
    char text[SY_CHECKPOINT_ID_MAX];
    sy_checkpoint_id_text(change->checkpoint.id, text);
    server->checkpoints->requested_bytes = change->requested_bytes;
    if (error->rc != DL_OK) {
        dl_warn("checkpoint not removed id=%s error=\"%s\"", text, error->text);
    } else {
        dl_info("checkpoint removed id=%s", text);
    }
}

static bool drop(struct sy_server *server, uint64_t id, bool is_by_user)
{
    const struct change change = {.checkpoint.id = id, .is_by_user = is_by_user};
    bool is_dropped =
        sy_checkpoint_write(server, (struct sy_record){.run = unpin, .done = unpinned}, &change, sizeof change);
    if (is_dropped) {
        forget(server->checkpoints, id);
    }
    return is_dropped;
}

static void completed(struct sy_server *server, const void *data, const struct dl_err *error)
{
    const struct closed *closed = data;
    struct sy_local_checkpoint *local = sy_checkpoint_find(server->checkpoints, closed->cut.id);
    if (local != NULL) {
        char id[SY_CHECKPOINT_ID_MAX];
        sy_checkpoint_id_text(local->pinned.id, id);
        local->pinned.is_complete = error->rc == DL_OK;
        sy_past_event(server, "checkpoint", "checkpoint %s %s", id, local->pinned.name);
    }
    if (error->rc != DL_OK) {
        dl_warn("checkpoint's learners are not kept error=\"%s\"", error->text);
    }
}

struct mark {
    const char *key;
    uint64_t id;
};

static enum dl_rc write_mark(struct sy_store *store, const void *data, struct dl_err *err)
{
    const struct mark *mark = data;
    return sy_store_mark(store, mark->key, mark->id, err);
}

static void was_marked(struct sy_server *server, const void *data, const struct dl_err *error)
{
    (void)server;
    if (error->rc != DL_OK) {
        dl_warn("%s is not recorded error=\"%s\"", ((const struct mark *)data)->key, error->text);
    }
}

static void mark(struct sy_server *server, const char *key, uint64_t id)
{
    (void)sy_checkpoint_write(server, (struct sy_record){.run = write_mark, .done = was_marked},
                              &(struct mark){key, id}, sizeof(struct mark));
}

/* --- those that nobody asked for ---------------------------------------------------------------------------------- */

/* Lists the automatic checkpoints in ascending order, and returns their count. */
static uint32_t list_automatic(const struct sy_checkpoints *all, uint64_t ids[SY_CHECKPOINTS_MAX])
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < all->count; i++) {
        if (all->list[i].pinned.is_automatic) {
            ids[count++] = all->list[i].pinned.id;
        }
    }
    return count;
}

static uint32_t count_automatic(const struct sy_checkpoints *all)
{
    uint64_t ids[SY_CHECKPOINTS_MAX];
    return list_automatic(all, ids);
}

/* The newest automatic checkpoint that no rollback has undone; NULL: none. */
static const struct sy_store_checkpoint *last_automatic(const struct sy_checkpoints *all)
{
    for (uint32_t i = all->count; i-- > 0;) {
        const struct sy_store_checkpoint *one = &all->list[i].pinned;
        if (one->is_automatic && !sy_retention_is_abandoned(&all->known.retention, one->id)) {
            return one;
        }
    }
    return NULL;
}

/* Whether training has gone well since the last automatic checkpoint. */
static bool confirms_last(const struct sy_server *server)
{
    struct sy_core_view view;
    sy_core_view(server->core, server->now_ns, &view);
    const struct sy_store_checkpoint *last = last_automatic(server->checkpoints);
    return last == NULL || (!view.is_spoiled && last->tokens <= view.proven_tokens);
}

/* How many more checkpoints the volume has room for. */
static double free_copies(const struct sy_server *server)
{
    struct statvfs disk;
    double one = (double)sy_store_bytes(server->store) / (SY_STORE_KEEP + server->checkpoints->count);
    bool is_known = one > 0 && statvfs(server->options->state_dir, &disk) == 0;
    return is_known ? (double)disk.f_bavail * (double)disk.f_frsize / one : (double)INFINITY;
}

/* How many automatic checkpoints may stay once there is a new one; `needed` 0: there is no room for it. */
static struct sy_retention_room room_for_next(struct sy_server *server, bool confirms)
{
    struct sy_checkpoints *all = server->checkpoints;
    uint32_t count = count_automatic(all);
    struct sy_retention_room room = sy_retention_volume_room(count, free_copies(server), confirms);
    bool is_thinned = room.needed < DL_MIN(count + 1, (uint32_t)DL_CHECKPOINTS_KEPT);
    if (is_thinned && (!all->is_thinned || room.needed == 0)) {
        dl_warn("the volume has room for %u of %d automatic checkpoints: raise syncer.storage.size folder=%s",
                room.needed, DL_CHECKPOINTS_KEPT, server->options->state_dir);
    }
    all->is_thinned = is_thinned;
    sy_backup_set_disk_short(server->options->backup, room.needed == 0);
    return room;
}

static void thin_out(struct sy_server *server, struct sy_retention_room room)
{
    struct sy_checkpoints *all = server->checkpoints;
    struct sy_retention *retention = &all->known.retention;
    uint64_t ids[SY_CHECKPOINTS_MAX], id;
    retention->good = sy_good_newest(&all->known, SY_AMONG_AUTOMATIC_LOCAL);
    do {
        id = sy_retention_victim(retention, ids, list_automatic(all, ids), room);
    } while (id != 0 && drop(server, id, false));
}

/* Call before the new automatic checkpoint `id` is added. Returns how many may stay with it. */
static struct sy_retention_room prepare_automatic(struct sy_server *server, uint64_t id)
{
    struct sy_retention *retention = &server->checkpoints->known.retention;
    const struct sy_store_checkpoint *last = last_automatic(server->checkpoints);
    bool confirms = sy_retention_confirms(id);
    if (confirms && last != NULL && last->id > retention->confirmed) {
        retention->confirmed = last->id;
        mark(server, SY_META_CONFIRMED, last->id);
    }
    struct sy_retention_room room = room_for_next(server, confirms);
    /* Other shards follow shard 0 even without room, as do last checkpoints. */
    uint32_t least = confirms ? 1 : 2;
    return room.needed > 0 ? room : (struct sy_retention_room){least, least, 0};
}

int64_t sy_checkpoint_gap_ns(const struct sy_server *server, uint64_t id)
{
    int64_t most_ns = (int64_t)(server->spec->syncer.checkpoint_seconds * 1e9);
    return most_ns > 0 ? sy_retention_gap_ns(id, most_ns) : UNSCHEDULED_GAP_NS;
}

/* Converts a checkpoint's time to the loop's clock. */
static int64_t made_ns(const struct sy_server *server, const struct sy_local_checkpoint *one)
{
    return server->now_ns - DL_MAX(dl_wall_ns() - one->pinned.wall_ns, INT64_C(0));
}

/* Tells the backup since when merged work has been overdue in the bucket, whatever keeps it from getting there. */
static void watch_bucket(struct sy_server *server, const struct sy_core_view *view)
{
    struct sy_checkpoints *all = server->checkpoints;
    uint64_t before = all->uploaded;
    if (sy_backup_progress(server->options->backup, &all->uploaded) == NULL) {
        return;
    }
    all->last_id = DL_MAX(all->last_id, all->uploaded); /* A new volume continues the ticks of the lost one. */
    const struct sy_local_checkpoint *saved = sy_checkpoint_find(all, all->uploaded);
    if (view->rounds_merged == (saved != NULL ? saved->pinned.rounds_merged : 0)) {
        all->unsaved_ns = 0;
    } else if (all->unsaved_ns == 0) {
        all->unsaved_ns = server->now_ns;
    } else if (all->uploaded != before) {
        all->unsaved_ns = DL_MAX(all->unsaved_ns, saved != NULL ? made_ns(server, saved) : server->now_ns);
    }
    sy_backup_set_due(server->options->backup,
                      all->unsaved_ns != 0 ? all->unsaved_ns + sy_checkpoint_gap_ns(server, all->last_id) : 0);
}

/* The schedule continues over a restart, or frequent restarts would prevent all checkpoints. */
static int64_t first_due_ns(const struct sy_server *server)
{
    const struct sy_checkpoints *all = server->checkpoints;
    /* A restore would bring back the newest checkpoint, which a rollback has undone. */
    if (sy_retention_is_abandoned(&all->known.retention, all->last_id)) {
        return server->now_ns;
    }
    int64_t due_ns = server->now_ns + sy_checkpoint_gap_ns(server, 0);
    for (uint32_t i = 0; i < all->count; i++) {
        if (sy_retention_is_same_tick(all->list[i].pinned.id, all->last_id)) {
            return DL_MAX(due_ns, made_ns(server, &all->list[i]) + sy_checkpoint_gap_ns(server, all->last_id));
        }
    }
    return due_ns;
}

/* Returns the newest checkpoint of the present weights, or 0. */
static uint64_t find_current(const struct sy_checkpoints *all, const struct sy_core_view *view)
{
    for (uint32_t i = all->count; i-- > 0;) {
        const struct sy_store_checkpoint *one = &all->list[i].pinned;
        if (one->tokens == view->tokens_held && one->rounds_merged == view->rounds_merged &&
            !sy_retention_is_abandoned(&all->known.retention, one->id)) {
            return one->id;
        }
    }
    return 0;
}

/* The other shards may have all of it, and would then take the checkpoint for a good one. */
static bool lacks_training(const struct sy_core_view *view)
{
    return sy_core_is_degraded(view, DL_DEGRADED_STALLED);
}

/* Whether the job should get a checkpoint of the present weights, at rest or before an edit. A restore must not bring
 * back a spoiled model, and the volume of a job without automatic checkpoints has no room for them. */
static bool wants_extra(struct sy_server *server, const struct sy_core_view *view)
{
    return server->spec->syncer.checkpoint_seconds > 0 && sy_has_weights(server) && view->rounds_merged > 0 &&
           !view->is_spoiled && !lacks_training(view) && find_current(server->checkpoints, view) == 0 &&
           room_for_next(server, false).needed > 0;
}

void sy_checkpoint_before_edit(struct sy_server *server)
{
    server->checkpoints->precedes_edit = true;
}

static void begin_automatic(struct sy_server *server, enum sy_checkpoint_kind kind, uint64_t *id)
{
    struct dl_err err;
    if (begin(server, "", kind, id, &err) != DL_OK) {
        dl_warn("no checkpoint was made error=\"%s\"", err.text);
    }
}

static void follow_schedule(struct sy_server *server, const struct sy_core_view *view)
{
    struct sy_checkpoints *all = server->checkpoints;
    all->due_ns = all->due_ns != 0 ? all->due_ns : first_due_ns(server);
    bool has_news = all->count == 0 || view->rounds_merged != all->list[all->count - 1].pinned.rounds_merged;
    /* A restore must not bring back a model that has diverged. */
    if (server->now_ns < all->due_ns || !has_news || view->has_diverged) {
        return;
    }
    uint64_t id = 0;
    if (room_for_next(server, confirms_last(server)).needed > 0) {
        begin_automatic(server, SY_CHECKPOINT_SCHEDULED, &id);
    }
    all->due_ns = server->now_ns + sy_checkpoint_gap_ns(server, id); /* A failure is soon tried again. */
}

void sy_checkpoints_tick(struct sy_server *server, const struct sy_core_view *view)
{
    struct sy_checkpoints *all = server->checkpoints;
    if (server->store == NULL) {
        return;
    }
    watch_bucket(server, view);
    sy_backup_set_retention(server->options->backup, view->is_spoiled || sy_core_is_degraded(view, DL_DEGRADED_WORSE),
                            all->known.retention.kept);
    if (!all->has_ticked) {
        all->has_ticked = true;
        sy_checkpoint_await_evaluation(server, view, find_current(all, view));
    }
    sy_checkpoints_judge(server, view);
    if (server->lifetime->leaving) {
        return;
    }
    sy_checkpoints_save_verdicts(server, false);
    if (server->lifetime->ended || server->options->shard != 0) {
        return;
    }
    uint64_t id = 0;
    if (all->precedes_edit && wants_extra(server, view)) {
        begin_automatic(server, SY_CHECKPOINT_FINAL, &id);
    }
    all->precedes_edit = false;
    if (server->spec->syncer.checkpoint_seconds > 0 && (view->phase == SY_WARMUP || view->phase == SY_TRAINING)) {
        follow_schedule(server, view);
    }
}

/* --- actions of the core ------------------------------------------------------------------------------------------ */

static bool is_full(const struct sy_checkpoints *all, bool is_automatic)
{
    return all->count == SY_CHECKPOINTS_MAX ||
           (!is_automatic && all->count - count_automatic(all) >= DL_CHECKPOINTS_REQUESTED_MAX);
}

/* Lists a checkpoint of the present weights, and has `run` store it. */
static void add(struct sy_server *server, const struct sy_core_view *view, struct change *change,
                enum dl_rc (*run)(struct sy_store *store, const void *data, struct dl_err *err))
{
    struct sy_checkpoints *all = server->checkpoints;
    struct sy_store_checkpoint *made = &change->checkpoint;
    made->wall_ns = dl_wall_ns();
    made->rounds_merged = view->rounds_merged;
    made->tokens = view->tokens_held;
    made->loss = NAN;
    made->is_automatic = sy_checkpoint_is_automatic(made->id);
    struct sy_known_checkpoint *one = is_full(all, made->is_automatic) ? NULL : sy_known_add(&all->known, made->id);
    if (one == NULL) {
        dl_warn("checkpoint not kept: there are %d already, remove some", DL_CHECKPOINTS_REQUESTED_MAX);
        return;
    }
    memcpy(one->name, made->name, sizeof one->name);
    one->wall_ns = made->wall_ns;
    one->rounds = made->rounds_merged;
    one->tokens = made->tokens;
    sy_checkpoint_await_evaluation(server, view, made->id);
    struct sy_retention_room room =
        made->is_automatic ? prepare_automatic(server, made->id) : (struct sy_retention_room){0};
    all->list[all->count++] = (struct sy_local_checkpoint){.pinned = *made};
    if (!sy_checkpoint_write(server, (struct sy_record){.run = run, .done = pinned}, change, sizeof *change)) {
        forget(all, made->id);
    }
    if (made->is_automatic && sy_checkpoint_find(all, made->id) != NULL) {
        thin_out(server, room);
    }
}

static void use_id(struct sy_server *server, uint64_t id)
{
    struct sy_checkpoints *all = server->checkpoints;
    all->last_id = DL_MAX(all->last_id, id);
    sy_totals_on_checkpoints(server, &all->known.evidence, all->last_id);
}

void sy_checkpoint_cut(struct sy_server *server, uint64_t id)
{
    struct sy_checkpoints *all = server->checkpoints;
    struct sy_core_view view;
    sy_core_view(server->core, server->now_ns, &view);
    all->learner_count = all->push_count = 0;
    use_id(server, id);
    /* A new volume may hear of a checkpoint that its predecessor has uploaded, and a restarted
     * shard of a removed one. */
    if (sy_known_find(&all->known, id) != NULL || sy_retention_is_removed(&all->known.retention, id)) {
        return;
    }
    struct change change = {.checkpoint = {.id = id, .fragment_count = server->fragments->count}};
    struct sy_store_pinned *versions = change.checkpoint.fragments;
    snprintf(change.checkpoint.name, sizeof change.checkpoint.name, "%s", all->name);
    bool has_state = server->store != NULL;
    for (uint32_t i = 0; i < server->fragments->count; i++) {
        uint32_t fragment = server->fragments->held[i].fragment;
        versions[i] = (struct sy_store_pinned){fragment, sy_core_cut_version(server->core, fragment)};
        has_state = has_state && versions[i].version > 0;
    }
    if (has_state && sy_checkpoint_is_automatic(id) && !sy_core_joins_checkpoint(server->core)) {
        dl_info("checkpoint not kept: this shard has yet to merge the work that it missed");
    } else if (has_state) {
        add(server, &view, &change, pin);
    } else {
        dl_warn("checkpoint not kept: this shard has nothing durable yet");
    }
}

uint64_t sy_checkpoint_tokens(const struct sy_server *server, uint64_t id)
{
    const struct sy_known_checkpoint *one = sy_known_find(&server->checkpoints->known, id);
    return one != NULL && !sy_retention_is_abandoned(&server->checkpoints->known.retention, id) ? one->tokens : 0;
}

void sy_checkpoint_learner(struct sy_server *server, uint32_t member, const struct dl_wire_marker *marker)
{
    struct sy_checkpoints *all = server->checkpoints;
    struct sy_core_incarnation who;
    if (all->learner_count < server->members_max && sy_core_incarnation(server->core, member, &who)) {
        struct sy_store_cut_learner *to = &all->learners[all->learner_count++];
        *to = (struct sy_store_cut_learner){
            .nonce = who.nonce, .learner = who.learner, .step = marker->step, .tokens = marker->tokens};
        memcpy(to->uid, who.uid, sizeof to->uid);
    }
}

void sy_checkpoint_in_flight(struct sy_server *server, const struct sy_incoming *push)
{
    struct sy_checkpoints *all = server->checkpoints;
    if (!sy_core_is_channel_open(server->core, push->member) || all->push_count == SY_CUT_PUSHES_MAX) {
        return;
    }
    if (!dl_array_reserve(all->pushes, all->push_capacity, all->push_count + 1)) {
        return;
    }
    struct sy_store_cut_push *to = &all->pushes[all->push_count++];
    *to = (struct sy_store_cut_push){
        .nonce = push->nonce, .fragment = push->fragment, .round = push->round, .facts = push->facts};
    memcpy(to->uid, push->uid, sizeof to->uid);
}

void sy_checkpoint_closed(struct sy_server *server, uint64_t id)
{
    struct sy_checkpoints *all = server->checkpoints;
    if (sy_checkpoint_find(all, id) == NULL) {
        return;
    }
    size_t learner_bytes = all->learner_count * sizeof *all->learners;
    size_t push_bytes = all->push_count * sizeof *all->pushes;
    struct closed *closed = malloc(sizeof *closed + learner_bytes + push_bytes);
    if (closed != NULL) {
        struct sy_store_cut_push *pushes = (struct sy_store_cut_push *)(void *)(closed->learners + all->learner_count);
        memcpy(closed->learners, all->learners, learner_bytes);
        if (push_bytes > 0) {
            memcpy(pushes, all->pushes, push_bytes);
        }
        closed->cut = (struct sy_store_cut){.id = id,
                                            .learner_count = all->learner_count,
                                            .push_count = all->push_count,
                                            .learners = closed->learners,
                                            .pushes = pushes};
    }
    const struct sy_record record = {.run = complete, .done = completed, .data = closed};
    (void)sy_server_submit_write(server, &record);
}

/* --- a job at rest ------------------------------------------------------------------------------------------------ */

/* Learners at other sites stay connected to a job that is being suspended. */
static bool is_at_rest(const struct sy_server *server)
{
    bool has_learners = false;
    for (const struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        has_learners = has_learners || (conn->state == SY_CONN_JOINED && conn->role == DL_ROLE_LEARNER &&
                                        conn->credential.holder != DL_HOLDER_SITE);
    }
    return server->lifetime->ended || !has_learners;
}

void sy_checkpoints_leave(struct sy_server *server)
{
    struct sy_checkpoints *all = server->checkpoints;
    struct sy_core_view view;
    if (server->store == NULL || server->fatal.rc != DL_OK) {
        return;
    }
    all->is_closing = true;
    sy_core_view(server->core, server->now_ns, &view);
    sy_checkpoints_judge(server, &view);
    if (is_at_rest(server) && wants_extra(server, &view)) {
        sy_server_save(server); /* The checkpoint gets the stored counters. */
        const struct sy_checkpoint_order order = {.kind = SY_CHECKPOINT_FINAL, .last = all->last_id};
        struct change change = {.checkpoint = {.id = sy_retention_next_id(&order), .is_complete = true}};
        use_id(server, change.checkpoint.id);
        add(server, &view, &change, pin_newest);
        sy_checkpoints_judge(server, &view);
    }
    sy_checkpoints_save_verdicts(server, server->files->writes_pending > 0);
    uint64_t current = find_current(all, &view);
    if (server->lifetime->ended && view.stop_result == DL_STOP_SUCCEEDED && current != 0) {
        mark(server, SY_META_FINISHED, current);
    }
}

/* --- requests of people ------------------------------------------------------------------------------------------- */

static enum dl_rc check_begin(struct sy_server *server, const char *name, uint64_t id, struct dl_err *err)
{
    if (server->store == NULL) {
        return dl_err_set(err, DL_EINVAL, "versions are kept in memory only: start the syncer with --state-dir");
    }
    if (id == 0 && server->options->shard != 0) {
        return dl_err_set(err, DL_EINVAL, "shard 0 names checkpoints: ask it, or say which (?id=)");
    }
    if (sy_known_check_name(id == 0 ? &server->checkpoints->known : NULL, name, err) != DL_OK) {
        return err->rc;
    }
    for (uint32_t i = 0; i < server->fragments->count; i++) {
        if (server->fragments->held[i].frames == NULL) {
            return dl_err_set(err, DL_EINVAL, "this shard has no state yet: wait for the first round");
        }
    }
    return DL_OK;
}

static enum dl_rc begin(struct sy_server *server, const char *name, enum sy_checkpoint_kind kind, uint64_t *id,
                        struct dl_err *err)
{
    enum dl_rc rc = check_begin(server, name, *id, err);
    if (rc != DL_OK) {
        return rc;
    }
    if (is_full(server->checkpoints, kind != SY_CHECKPOINT_REQUESTED)) {
        return dl_err_set(err, DL_EINVAL, "there are %d checkpoints besides the automatic ones: remove some",
                          DL_CHECKPOINTS_REQUESTED_MAX);
    }
    if (*id == 0) {
        uint64_t last = server->checkpoints->last_id;
        /* Another shard may have come to rest alone, and have taken the next id of this kind. */
        uint64_t least_epoch = kind == SY_CHECKPOINT_FINAL ? (last >> SY_CHECKPOINT_COUNTER_BITS) + 2 : 0;
        *id = sy_retention_next_id(&(struct sy_checkpoint_order){.kind = kind,
                                                                 .confirms = confirms_last(server),
                                                                 .epoch = DL_MAX(server->epoch, least_epoch),
                                                                 .last = last});
    }
    snprintf(server->checkpoints->name, sizeof server->checkpoints->name, "%s", name);
    (void)sy_core_on_cut(server->core, server->now_ns, *id);
    server->run_actions(server);
    server->checkpoints->name[0] = 0;
    return DL_OK;
}

enum dl_rc sy_checkpoint_begin(struct sy_server *server, const char *name, uint64_t *id, struct dl_err *err)
{
    return server->lifetime->leaving || server->lifetime->ended
               ? dl_err_set(err, DL_EINVAL, "the syncer is about to leave")
               : begin(server, name, SY_CHECKPOINT_REQUESTED, id, err);
}

enum dl_rc sy_checkpoint_begin_final(struct sy_server *server, const struct sy_core_view *view, uint64_t *id,
                                     struct dl_err *err)
{
    const struct sy_checkpoints *all = server->checkpoints;
    const struct sy_store_checkpoint *newest = all->count > 0 ? &all->list[all->count - 1].pinned : NULL;
    /* Equal tokens mean that the other shards have nothing new either. */
    bool is_current = newest != NULL && newest->tokens == view->tokens_held && newest->id >= all->uploaded;
    for (uint32_t i = 0; is_current && i < server->fragments->count; i++) {
        is_current = newest->fragments[i].version == server->fragments->held[i].frames->version;
    }
    if (*id == 0 && is_current) {
        *id = newest->id;
    }
    return sy_known_find(&all->known, *id) != NULL ? DL_OK : begin(server, "", SY_CHECKPOINT_FINAL, id, err);
}

enum dl_rc sy_checkpoint_await(const struct sy_server *server, uint64_t id)
{
    const struct sy_local_checkpoint *local = sy_checkpoint_find(server->checkpoints, id);
    if (sy_known_find(&server->checkpoints->known, id) == NULL) {
        return DL_ENOTFOUND;
    }
    return local == NULL || local->is_durable ? DL_OK : DL_AGAIN;
}

enum dl_rc sy_checkpoint_remove(struct sy_server *server, uint64_t id, struct dl_err *err)
{
    struct sy_known *known = &server->checkpoints->known;
    if (sy_known_find(known, id) == NULL) {
        return dl_err_set(err, DL_ENOTFOUND, "there is no such checkpoint");
    }
    if (!drop(server, id, true)) {
        return dl_err_set(err, DL_ENOMEM, "no memory");
    }
    sy_known_drop(known, id);
    sy_retention_note_removed(&known->retention, id);
    return DL_OK;
}

enum dl_rc sy_checkpoints_keep(struct sy_server *server, const char *ids, struct dl_err *err)
{
    struct sy_checkpoints *all = server->checkpoints;
    if (!parse_kept(ids, &all->known.retention)) {
        return dl_err_set(err, DL_EINVAL, "say which checkpoints, at most %d: POST /keep-checkpoints?ids=3.1,3.17",
                          SY_RETENTION_KEPT_MAX);
    }
    snprintf(all->kept, sizeof all->kept, "%s", ids);
    return sy_orders_save_kept(server, ids, err);
}
