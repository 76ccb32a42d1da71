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
 * back to. syncer/store/retention.h says when, and which of these stay. */
#include "syncer/server/checkpoint.h"

#include <cjson/cJSON.h>
#include <ctype.h>
#include <inttypes.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <sys/statvfs.h>

#include "common/array.h"
#include "common/checkpoint_space.h"
#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "syncer/server/events.h"
#include "syncer/server/files.h"
#include "syncer/server/fragments.h"
#include "syncer/server/incoming.h"
#include "syncer/server/lifetime.h"
#include "syncer/server/orders.h"
#include "syncer/store/checkpoint.h"

/* A new automatic checkpoint is added before an old one goes. */
#define SY_CHECKPOINTS_MAX (DL_CHECKPOINTS_REQUESTED_MAX + DL_CHECKPOINTS_KEPT + 1)
#define UNSCHEDULED_GAP_NS (3600 * DL_NS_PER_SECOND) /* Without automatic checkpoints, the bucket lags after this. */

static enum dl_rc begin(struct sy_server *server, const char *name, enum sy_checkpoint_kind kind, uint64_t *id,
                        struct dl_err *err);

struct sy_checkpoints {
    uint32_t count;
    struct sy_store_checkpoint list[SY_CHECKPOINTS_MAX]; /* In ascending order of their ids. */
    bool durable[SY_CHECKPOINTS_MAX];                    /* The entry of the same index in `list` is durable. */
    /* An evaluation that was made after the checkpoint is in its loss. */
    bool judged[SY_CHECKPOINTS_MAX];
    uint64_t last_id; /* The newest that was used. */
    struct sy_retention retention;
    char kept[DL_KEPT_CHECKPOINTS_TEXT_MAX]; /* The list from which `retention` has its kept ones. */
    int64_t due_ns;                          /* When the next automatic checkpoint is due; 0: not computed yet. */
    bool is_thinned;              /* The log has said that the volume holds fewer checkpoints than it should. */
    uint64_t uploaded;            /* The bucket's newest complete checkpoint. */
    int64_t unsaved_ns;           /* Since when there is merged work that the bucket lacks; 0: there is none. */
    char name[SY_STORE_NAME_MAX]; /* Name of the checkpoint that is being begun. */
    /* Collected for the newest checkpoint until all markers have come. */
    uint32_t learner_count, push_count, push_capacity;
    struct sy_store_cut_learner *learners; /* Room for `members_max`. */
    struct sy_store_cut_push *pushes;
};

void sy_checkpoint_id_text(uint64_t id, char out[SY_CHECKPOINT_ID_MAX])
{
    snprintf(out, SY_CHECKPOINT_ID_MAX, "%" PRIu64 ".%" PRIu64, id >> SY_CHECKPOINT_COUNTER_BITS,
             id & ((UINT64_C(1) << SY_CHECKPOINT_COUNTER_BITS) - 1));
}

bool sy_checkpoint_id_parse(const char *text, uint64_t *out)
{
    char *end = NULL;
    unsigned long long epoch = strtoull(text, &end, 10);
    if (!isdigit((unsigned char)text[0]) || *end != '.' || !isdigit((unsigned char)end[1])) {
        return false;
    }
    unsigned long long number = strtoull(end + 1, &end, 10);
    *out = (uint64_t)epoch << SY_CHECKPOINT_COUNTER_BITS | number;
    return *end == 0 && epoch > 0 && epoch < (UINT64_C(1) << 40) && number > 0 &&
           number < (UINT64_C(1) << SY_CHECKPOINT_COUNTER_BITS);
}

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

static bool is_name(const char *text)
{
    bool fine = strlen(text) < SY_STORE_NAME_MAX;
    for (const char *at = text; *at != 0; at++) {
        fine = fine && (isalnum((unsigned char)*at) || strchr("._-", *at) != NULL);
    }
    return fine;
}

/* --- start and end ------------------------------------------------------------------------------------------------ */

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
    enum dl_rc rc = sy_store_checkpoints(server->store, all->list, SY_CHECKPOINTS_MAX, &all->count, err);
    for (uint32_t i = 0; i < all->count / 2; i++) { /* The store returns the newest first; turns their order round. */
        struct sy_store_checkpoint swap = all->list[i];
        all->list[i] = all->list[all->count - 1 - i];
        all->list[all->count - 1 - i] = swap;
    }
    for (uint32_t i = 0; i < all->count; i++) {
        all->durable[i] = all->judged[i] = true;
    }
    if (all->count > 0) {
        all->last_id = all->list[all->count - 1].id;
        sy_core_restore_cut(server->core, all->last_id);
    }
    rc = rc == DL_OK ? sy_store_retention(server->store, &all->retention, err) : rc;
    sy_orders_read_kept(server, all->kept, sizeof all->kept);
    if (!parse_kept(all->kept, &all->retention)) {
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

static enum dl_rc pin(struct sy_store *store, const void *data, struct dl_err *err)
{
    return sy_store_pin(store, data, err);
}

static enum dl_rc unpin(struct sy_store *store, const void *data, struct dl_err *err)
{
    return sy_store_unpin(store, *(const uint64_t *)data, err);
}

struct closed { /* What completes a checkpoint, with its arrays in the same allocation. */
    struct sy_store_cut cut;
    struct sy_store_cut_learner learners[];
};

static enum dl_rc complete(struct sy_store *store, const void *data, struct dl_err *err)
{
    return sy_store_complete(store, data, err);
}

static struct sy_store_checkpoint *find(struct sy_checkpoints *all, uint64_t id)
{
    for (uint32_t i = 0; i < all->count; i++) {
        if (all->list[i].id == id) {
            return &all->list[i];
        }
    }
    return NULL;
}

static void forget(struct sy_checkpoints *all, uint64_t id)
{
    struct sy_store_checkpoint *found = find(all, id);
    if (found != NULL) {
        size_t at = (size_t)(found - all->list), behind = all->count - at - 1;
        memmove(&all->list[at], &all->list[at + 1], behind * sizeof all->list[0]);
        memmove(&all->durable[at], &all->durable[at + 1], behind * sizeof all->durable[0]);
        memmove(&all->judged[at], &all->judged[at + 1], behind * sizeof all->judged[0]);
        all->count--;
    }
}

static void pinned(struct sy_server *server, const void *data, const struct dl_err *error)
{
    const struct sy_store_checkpoint *from = data;
    char text[SY_CHECKPOINT_ID_MAX];
    sy_checkpoint_id_text(from->id, text);
    struct sy_store_checkpoint *found = find(server->checkpoints, from->id);
    if (error->rc != DL_OK) {
        dl_warn("checkpoint failed id=%s error=\"%s\"", text, error->text);
        forget(server->checkpoints, from->id);
    } else if (found != NULL) {
        server->checkpoints->durable[found - server->checkpoints->list] = true;
        dl_info("checkpoint id=%s name=%s rounds=%" PRIu64 " tokens=%" PRIu64, text, from->name, from->rounds_merged,
                from->tokens);
    }
}

static void unpinned(struct sy_server *server, const void *data, const struct dl_err *error)
{
    (void)server;
    char text[SY_CHECKPOINT_ID_MAX];
    sy_checkpoint_id_text(*(const uint64_t *)data, text);
    if (error->rc != DL_OK) {
        dl_warn("checkpoint not removed id=%s error=\"%s\"", text, error->text);
    } else {
        dl_info("checkpoint removed id=%s", text);
    }
}

static void completed(struct sy_server *server, const void *data, const struct dl_err *error)
{
    const struct closed *closed = data;
    struct sy_store_checkpoint *found = find(server->checkpoints, closed->cut.id);
    if (found != NULL) {
        char id[SY_CHECKPOINT_ID_MAX];
        sy_checkpoint_id_text(found->id, id);
        found->is_complete = error->rc == DL_OK;
        sy_past_event(server, "checkpoint", "checkpoint %s %s", id, found->name);
    }
    if (error->rc != DL_OK) {
        dl_warn("checkpoint's learners are not kept error=\"%s\"", error->text);
    }
}

static void *copy_of(const void *from, size_t size)
{
    void *copy = malloc(size);
    if (copy != NULL) {
        memcpy(copy, from, size);
    }
    return copy;
}

/* --- those that nobody asked for ---------------------------------------------------------------------------------- */

/* Lists the automatic checkpoints in ascending order, and returns their count. */
static uint32_t list_automatic(const struct sy_checkpoints *all, uint64_t ids[SY_CHECKPOINTS_MAX])
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < all->count; i++) {
        if (all->list[i].is_automatic) {
            ids[count++] = all->list[i].id;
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
        if (all->list[i].is_automatic && !sy_retention_is_abandoned(&all->retention, all->list[i].id)) {
            return &all->list[i];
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

/* How many automatic checkpoints may stay once there is a new one; 0: there is no room for it. */
static uint32_t room_for_next(struct sy_server *server, bool confirms)
{
    struct sy_checkpoints *all = server->checkpoints;
    uint32_t count = count_automatic(all), limit = sy_retention_limit(count, free_copies(server), confirms);
    bool is_thinned = limit < DL_MIN(count + 1, (uint32_t)DL_CHECKPOINTS_KEPT);
    if (is_thinned && (!all->is_thinned || limit == 0)) {
        dl_warn("the volume has room for %u of %d automatic checkpoints: raise syncer.storage.size folder=%s", limit,
                DL_CHECKPOINTS_KEPT, server->options->state_dir);
    }
    all->is_thinned = is_thinned;
    sy_backup_set_disk_short(server->options->backup, limit == 0);
    return limit;
}

static void thin_out(struct sy_server *server, uint32_t limit)
{
    struct sy_checkpoints *all = server->checkpoints;
    uint64_t ids[SY_CHECKPOINTS_MAX];
    struct dl_err err;
    const struct sy_retention_room room = {limit, limit};
    for (uint64_t id; (id = sy_retention_victim(&all->retention, ids, list_automatic(all, ids), room)) != 0;) {
        if (sy_checkpoint_remove(server, id, &err) != DL_OK) {
            dl_warn("checkpoint not removed error=\"%s\"", err.text);
            return;
        }
    }
}

static enum dl_rc confirm(struct sy_store *store, const void *data, struct dl_err *err)
{
    return sy_store_confirm(store, *(const uint64_t *)data, err);
}

static void confirmed(struct sy_server *server, const void *data, const struct dl_err *error)
{
    (void)server;
    (void)data;
    if (error->rc != DL_OK) {
        dl_warn("the last good checkpoint is not recorded error=\"%s\"", error->text);
    }
}

/* Call before the new automatic checkpoint `id` is added. Returns how many may stay with it. */
static uint32_t prepare_automatic(struct sy_server *server, uint64_t id)
{
    struct sy_checkpoints *all = server->checkpoints;
    const struct sy_store_checkpoint *last = last_automatic(all);
    bool confirms = sy_retention_confirms(id);
    if (confirms && last != NULL && last->id > all->retention.good) {
        all->retention.good = last->id;
        const struct sy_record record = {.run = confirm, .done = confirmed, .data = copy_of(&last->id, sizeof id)};
        (void)sy_server_submit_write(server, &record);
    }
    uint32_t limit = room_for_next(server, confirms);
    /* Other shards follow shard 0 even without room, as do last checkpoints. */
    return limit > 0 ? limit : confirms ? 1 : 2;
}

static enum dl_rc judge(struct sy_store *store, const void *data, struct dl_err *err)
{
    const struct sy_store_checkpoint *judged = data;
    return sy_store_judge(store, judged->id, judged->loss, err);
}

static void was_judged(struct sy_server *server, const void *data, const struct dl_err *error)
{
    (void)server;
    (void)data;
    if (error->rc != DL_OK) {
        dl_warn("checkpoint's loss is not kept error=\"%s\"", error->text);
    }
}

/* Adds an evaluation to the checkpoints that were made before it. A checkpoint counts as only as good as the worse of
 * the evaluations before and after it: the one before may have been made when nothing had gone wrong yet. */
static void judge_all(struct sy_server *server, const struct dl_wire_evaluation *evaluation)
{
    struct sy_checkpoints *all = server->checkpoints;
    for (uint32_t i = 0; i < all->count; i++) {
        struct sy_store_checkpoint *one = &all->list[i];
        if (all->judged[i] || !all->durable[i] || evaluation->tokens <= one->tokens) {
            continue;
        }
        all->judged[i] = true;
        one->loss = isnan(one->loss) ? evaluation->loss : DL_MAX(one->loss, (double)evaluation->loss);
        (void)sy_server_submit_write(
            server, &(struct sy_record){.run = judge, .done = was_judged, .data = copy_of(one, sizeof *one)});
    }
}

/* Tells the core which checkpoint to name if the model goes bad. */
static void name_good(struct sy_server *server, uint64_t good_tokens)
{
    const struct sy_checkpoints *all = server->checkpoints;
    char id[SY_CHECKPOINT_ID_MAX] = "";
    double best = INFINITY;
    for (uint32_t i = 0; i < all->count; i++) {
        const struct sy_store_checkpoint *one = &all->list[i];
        if (!all->durable[i] || one->tokens > good_tokens || sy_retention_is_abandoned(&all->retention, one->id)) {
            continue;
        }
        best = fmin(best, one->loss);
        if (isnan(one->loss) || !sy_loss_is_far_above(one->loss, best)) {
            sy_checkpoint_id_text(one->id, id);
        }
    }
    sy_core_set_good_checkpoint(server->core, id);
}

static int64_t gap_ns(const struct sy_server *server, uint64_t id)
{
    int64_t most_ns = (int64_t)(server->spec->syncer.checkpoint_seconds * 1e9);
    return most_ns > 0 ? sy_retention_gap_ns(id, most_ns) : UNSCHEDULED_GAP_NS;
}

/* Converts a checkpoint's time to the loop's clock. */
static int64_t made_ns(const struct sy_server *server, const struct sy_store_checkpoint *one)
{
    return server->now_ns - DL_MAX(dl_wall_ns() - one->wall_ns, INT64_C(0));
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
    const struct sy_store_checkpoint *saved = find(all, all->uploaded);
    if (view->rounds_merged == (saved != NULL ? saved->rounds_merged : 0)) {
        all->unsaved_ns = 0;
    } else if (all->unsaved_ns == 0) {
        all->unsaved_ns = server->now_ns;
    } else if (all->uploaded != before) {
        all->unsaved_ns = DL_MAX(all->unsaved_ns, saved != NULL ? made_ns(server, saved) : server->now_ns);
    }
    sy_backup_set_due(server->options->backup,
                      all->unsaved_ns != 0 ? all->unsaved_ns + gap_ns(server, all->last_id) : 0);
}

/* The schedule continues over a restart, or frequent restarts would prevent all checkpoints. */
static int64_t first_due_ns(const struct sy_server *server, const struct sy_core_view *view)
{
    const struct sy_checkpoints *all = server->checkpoints;
    /* After a rollback there are fewer rounds than in the newest checkpoint, which a restore would bring back. */
    if (all->count > 0 && view->rounds_merged < all->list[all->count - 1].rounds_merged) {
        return server->now_ns;
    }
    int64_t due_ns = server->now_ns + gap_ns(server, 0);
    for (uint32_t i = 0; i < all->count; i++) {
        if (sy_retention_is_same_tick(all->list[i].id, all->last_id)) {
            return DL_MAX(due_ns, made_ns(server, &all->list[i]) + gap_ns(server, all->last_id));
        }
    }
    return due_ns;
}

void sy_checkpoints_tick(struct sy_server *server, const struct sy_core_view *view)
{
    struct sy_checkpoints *all = server->checkpoints;
    if (server->store == NULL) {
        return;
    }
    watch_bucket(server, view);
    sy_backup_set_model_bad(server->options->backup, view->is_spoiled || view->roll_back_to[0] != 0);
    if (server->lifetime->leaving || server->lifetime->ended) {
        return;
    }
    if (view->evaluated) {
        judge_all(server, &view->last_evaluation);
    }
    name_good(server, view->good_tokens);
    bool is_training = view->phase == SY_WARMUP || view->phase == SY_TRAINING;
    if (server->options->shard != 0 || server->spec->syncer.checkpoint_seconds <= 0 || !is_training) {
        return;
    }
    all->due_ns = all->due_ns != 0 ? all->due_ns : first_due_ns(server, view);
    bool has_news = all->count == 0 || view->rounds_merged != all->list[all->count - 1].rounds_merged;
    /* A restore must not bring back a model that has diverged. */
    if (server->now_ns < all->due_ns || !has_news || view->has_diverged) {
        return;
    }
    struct dl_err err;
    uint64_t id = 0;
    if (room_for_next(server, confirms_last(server)) > 0 &&
        begin(server, "", SY_CHECKPOINT_SCHEDULED, &id, &err) != DL_OK) {
        dl_warn("no checkpoint was made error=\"%s\"", err.text);
    }
    all->due_ns = server->now_ns + gap_ns(server, id); /* A failure is soon tried again. */
}

/* --- actions of the core ------------------------------------------------------------------------------------------ */

static bool is_full(const struct sy_checkpoints *all, bool is_automatic)
{
    return all->count == SY_CHECKPOINTS_MAX ||
           (!is_automatic && all->count - count_automatic(all) >= DL_CHECKPOINTS_REQUESTED_MAX);
}

void sy_checkpoint_cut(struct sy_server *server, uint64_t id)
{
    struct sy_checkpoints *all = server->checkpoints;
    struct sy_core_view view;
    sy_core_view(server->core, server->now_ns, &view);
    all->learner_count = all->push_count = 0;
    bool has_state = server->store != NULL;
    struct sy_store_checkpoint *made = &all->list[all->count];
    all->last_id = DL_MAX(all->last_id, id);
    if (is_full(all, sy_checkpoint_is_automatic(id))) {
        dl_warn("checkpoint not kept: there are %d already, remove some", DL_CHECKPOINTS_REQUESTED_MAX);
        return;
    }
    *made = (struct sy_store_checkpoint){.id = id,
                                         .wall_ns = dl_wall_ns(),
                                         .rounds_merged = view.rounds_merged,
                                         .tokens = view.tokens,
                                         .loss = view.evaluated && !view.is_spoiled ? view.last_evaluation.loss : NAN,
                                         .is_automatic = sy_checkpoint_is_automatic(id),
                                         .fragment_count = server->fragments->count};
    snprintf(made->name, sizeof made->name, "%s", all->name);
    for (uint32_t i = 0; i < server->fragments->count; i++) {
        uint32_t fragment = server->fragments->held[i].fragment;
        made->fragments[i] = (struct sy_store_pinned){fragment, sy_core_cut_version(server->core, fragment)};
        has_state = has_state && made->fragments[i].version > 0;
    }
    if (!has_state) {
        dl_warn("checkpoint not kept: this shard has nothing durable yet");
        return;
    }
    uint32_t limit = made->is_automatic ? prepare_automatic(server, id) : SY_CHECKPOINTS_MAX;
    const struct sy_record record = {.run = pin, .done = pinned, .data = copy_of(made, sizeof *made)};
    if (sy_server_submit_write(server, &record)) {
        all->durable[all->count] = all->judged[all->count] = false;
        all->count++;
        thin_out(server, limit);
    }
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
    if (find(all, id) == NULL) {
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

/* --- requests of people ------------------------------------------------------------------------------------------- */

static enum dl_rc check_begin(struct sy_server *server, const char *name, uint64_t id, struct dl_err *err)
{
    if (server->store == NULL) {
        return dl_err_set(err, DL_EINVAL, "versions are kept in memory only: start the syncer with --state-dir");
    }
    if (id == 0 && server->options->shard != 0) {
        return dl_err_set(err, DL_EINVAL, "shard 0 names checkpoints: ask it, or say which (?id=)");
    }
    if (!is_name(name)) {
        return dl_err_set(err, DL_EINVAL, "a name has at most %d of A-Z a-z 0-9 . _ -", SY_STORE_NAME_MAX - 1);
    }
    uint64_t as_id;
    if (sy_checkpoint_id_parse(name, &as_id)) {
        return dl_err_set(err, DL_EINVAL, "'%s' looks like a checkpoint's id; choose another name", name);
    }
    for (uint32_t i = 0; i < server->checkpoints->count && name[0] != 0 && id == 0; i++) {
        if (strcmp(server->checkpoints->list[i].name, name) == 0) {
            return dl_err_set(err, DL_EINVAL, "there is a checkpoint of this name; choose another, or remove it first");
        }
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
        *id = sy_retention_next_id(&(struct sy_checkpoint_order){.kind = kind,
                                                                 .confirms = confirms_last(server),
                                                                 .epoch = server->epoch,
                                                                 .last = server->checkpoints->last_id});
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
    const struct sy_store_checkpoint *newest = all->count > 0 ? &all->list[all->count - 1] : NULL;
    /* Equal tokens mean that the other shards have nothing new either. */
    bool is_current = newest != NULL && newest->tokens == view->tokens;
    for (uint32_t i = 0; is_current && i < server->fragments->count; i++) {
        is_current = newest->fragments[i].version == server->fragments->held[i].frames->version;
    }
    if (*id == 0 && is_current) {
        *id = newest->id;
    }
    return find(server->checkpoints, *id) != NULL ? DL_OK : begin(server, "", SY_CHECKPOINT_FINAL, id, err);
}

enum dl_rc sy_checkpoint_await(const struct sy_server *server, uint64_t id)
{
    const struct sy_store_checkpoint *found = find(server->checkpoints, id);
    if (found == NULL) {
        return DL_ENOTFOUND;
    }
    return server->checkpoints->durable[found - server->checkpoints->list] ? DL_OK : DL_AGAIN;
}

enum dl_rc sy_checkpoint_remove(struct sy_server *server, uint64_t id, struct dl_err *err)
{
    if (find(server->checkpoints, id) == NULL) {
        return dl_err_set(err, DL_ENOTFOUND, "there is no such checkpoint");
    }
    if (!sy_server_submit_write(server,
                                &(struct sy_record){.run = unpin, .done = unpinned, .data = copy_of(&id, sizeof id)})) {
        return dl_err_set(err, DL_ENOMEM, "no memory");
    }
    forget(server->checkpoints, id);
    return DL_OK;
}

enum dl_rc sy_checkpoints_keep(struct sy_server *server, const char *ids, struct dl_err *err)
{
    struct sy_checkpoints *all = server->checkpoints;
    if (!parse_kept(ids, &all->retention)) {
        return dl_err_set(err, DL_EINVAL, "say which checkpoints, at most %d: POST /keep-checkpoints?ids=3.1,3.17",
                          SY_RETENTION_KEPT_MAX);
    }
    snprintf(all->kept, sizeof all->kept, "%s", ids);
    return sy_orders_save_kept(server, ids, err);
}

void sy_checkpoints_status(const struct sy_server *server, struct dl_job_status *status)
{
    const struct sy_checkpoints *all = server->checkpoints;
    char id[SY_CHECKPOINT_ID_MAX] = "";
    for (uint32_t i = 0; i < all->count; i++) {
        if (all->durable[i] && !sy_retention_is_abandoned(&all->retention, all->list[i].id)) {
            sy_checkpoint_id_text(all->list[i].id, id);
        }
    }
    snprintf(status->last_checkpoint, sizeof status->last_checkpoint, "%.*s", DL_STATUS_WORD_MAX - 1, id);
    status->keeps_checkpoints = true;
    memcpy(status->kept_checkpoints, all->kept, sizeof all->kept);
}

static void add_u64(cJSON *object, const char *name, uint64_t value)
{
    char text[24];
    snprintf(text, sizeof text, "%" PRIu64, value);
    cJSON_AddRawToObject(object, name, text);
}

void sy_checkpoints_write(const struct sy_server *server, struct dl_json_out *out)
{
    const struct sy_checkpoints *all = server->checkpoints;
    dl_json_array_begin(out, "checkpoints");
    for (uint32_t i = 0; i < all->count; i++) {
        const struct sy_store_checkpoint *one = &all->list[i];
        char id[SY_CHECKPOINT_ID_MAX];
        sy_checkpoint_id_text(one->id, id);
        dl_json_object_begin(out, NULL);
        dl_json_put_text(out, "id", id);
        dl_json_put_text(out, "name", one->name);
        dl_json_put_time(out, "time", (double)one->wall_ns / 1e9);
        dl_json_put_u64(out, "tokens", one->tokens);
        dl_json_put_rounded(out, "loss", one->loss);
        dl_json_object_end(out);
    }
    dl_json_array_end(out);
}

char *sy_checkpoints_json(struct sy_server *server)
{
    const struct sy_checkpoints *all = server->checkpoints;
    cJSON *root = cJSON_CreateObject();
    cJSON *array = root == NULL ? NULL : cJSON_AddArrayToObject(root, "checkpoints");
    uint64_t uploaded = 0;
    const char *upload_error = sy_backup_progress(server->options->backup, &uploaded);
    if (array != NULL && upload_error != NULL) {
        char newest[SY_CHECKPOINT_ID_MAX];
        sy_checkpoint_id_text(uploaded, newest);
        cJSON_AddStringToObject(root, "uploadError", upload_error);
        cJSON_AddStringToObject(root, "newestUploaded", uploaded != 0 ? newest : "");
    }
    for (uint32_t i = 0; array != NULL && i < all->count; i++) {
        const struct sy_store_checkpoint *one = &all->list[i];
        cJSON *object = cJSON_CreateObject();
        char id[SY_CHECKPOINT_ID_MAX];
        sy_checkpoint_id_text(one->id, id);
        cJSON_AddItemToArray(array, object);
        cJSON_AddStringToObject(object, "id", id);
        cJSON_AddStringToObject(object, "name", one->name);
        cJSON_AddStringToObject(object, "state", !all->durable[i] ? "saving" : one->is_complete ? "complete" : "saved");
        add_u64(object, "seconds", (uint64_t)(one->wall_ns / DL_NS_PER_SECOND));
        add_u64(object, "round", one->rounds_merged);
        add_u64(object, "tokens", one->tokens);
        cJSON_AddBoolToObject(object, "automatic", one->is_automatic);
        if (upload_error != NULL) { /* True also if the uploads skipped it for a later one. */
            cJSON_AddBoolToObject(object, "uploaded", one->id <= uploaded);
        }
        if (!isnan(one->loss)) {
            cJSON_AddNumberToObject(object, "loss", one->loss);
        }
        cJSON *versions = cJSON_AddArrayToObject(object, "fragments");
        for (uint32_t p = 0; p < one->fragment_count; p++) {
            cJSON *fragment = cJSON_CreateObject();
            cJSON_AddItemToArray(versions, fragment);
            add_u64(fragment, "fragment", one->fragments[p].fragment);
            add_u64(fragment, "version", one->fragments[p].version);
        }
    }
    char *text = root == NULL ? NULL : cJSON_PrintUnformatted(root);
    cJSON_Delete(root);
    return text;
}
