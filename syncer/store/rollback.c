/* Takes a shard back to a checkpoint. The checkpoint's versions are committed again under new numbers, and everything
 * that was counted after them no longer counts. */
#include <inttypes.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "syncer/store/ancestry.h"
#include "syncer/store/checkpoint.h"
#include "syncer/store/internal.h"
#include "syncer/store/retire.h"
#include "syncer/store/sql.h"

struct pinned { /* A version that belongs to the checkpoint, read into memory. */
    uint64_t round;
    struct sy_chain_target content;
};

static void release(struct pinned *pinned)
{
    free(dl_take(pinned->content.parameters));
    free(dl_take(pinned->content.state));
}
#define AUTO_PINNED __attribute__((cleanup(release))) struct pinned

/* --- versions ----------------------------------------------------------------------------------------------------- */

static enum dl_rc look_up(struct sy_store *store, uint64_t id, uint32_t fragment, struct pinned *out,
                          struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store,
                            "SELECT c.version, c.round FROM checkpoint_fragments p JOIN commits c"
                            " ON c.fragment = p.fragment AND c.version = p.version AND c.kept = 1"
                            " WHERE p.id = ? AND p.fragment = ?",
                            &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(statement, SQL_INT(id), SQL_INT(fragment));
    if (sqlite3_step(statement) != SQLITE_ROW) {
        return dl_err_set(err, DL_ENOTFOUND, "%s: the checkpoint has no version of fragment %" PRIu32, store->dir,
                          fragment);
    }
    *out = (struct pinned){.round = column_u64(statement, 1),
                           .content = {.fragment = fragment, .version = column_u64(statement, 0)}};
    return DL_OK;
}

static enum dl_rc read_pinned(struct sy_store *store, uint64_t id, const struct dl_layout *layout, uint32_t fragment,
                              struct pinned *out, struct dl_err *err)
{
    SY_AUTO_CHAIN chain = {0};
    struct sy_chain_target *content = &out->content;
    enum dl_rc rc = look_up(store, id, fragment, out, err);
    rc = rc == DL_OK ? sy_chain_find(store->db, fragment, content->version, 0, &chain, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    content->parameters_bytes = layout->fragments[fragment].padded_elements * sizeof(float);
    rc = sy_store_file_state_bytes(&(struct sy_store_folder){store->dir, store->ops}, chain.links, content, err);
    if (rc != DL_OK) {
        return rc;
    }
    content->parameters = dl_alloc_aligned(content->parameters_bytes);
    content->state = dl_alloc_aligned(DL_MAX(content->state_bytes, UINT64_C(1)));
    if (content->parameters == NULL || content->state == NULL) {
        return dl_err_set(err, DL_ENOMEM, "rolling back: no memory for fragment %" PRIu32, fragment);
    }
    return sy_store_read(store, content, err);
}

enum dl_rc sy_store_check_checkpoint(struct sy_store *store, uint64_t id, const struct dl_layout *layout,
                                     uint32_t shards, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    pthread_mutex_lock(&store->lock);
    for (uint32_t p = store->shard; rc == DL_OK && p < layout->fragment_count; p += shards) {
        AUTO_PINNED pinned = {0};
        rc = read_pinned(store, id, layout, p, &pinned, err);
    }
    pthread_mutex_unlock(&store->lock);
    return rc;
}

enum dl_rc sy_store_revive(struct sy_store *store, struct sy_store *source, uint64_t id, const struct dl_layout *layout,
                           uint32_t fragment, struct dl_err *err)
{
    AUTO_PINNED pinned = {0};
    struct sy_store_version newest = {0};
    pthread_mutex_lock(&source->lock);
    enum dl_rc rc = read_pinned(source, id, layout, fragment, &pinned, err);
    pthread_mutex_unlock(&source->lock);
    rc = rc == DL_OK ? sy_store_newest(store, fragment, &newest, err) : rc;
    if (rc != DL_OK || (source == store && newest.version == pinned.content.version)) {
        return rc; /* The checkpoint's version is still the newest one. */
    }
    const struct sy_store_commit again = {.fragment = fragment,
                                          .version = DL_MAX(newest.version, pinned.content.version) + 1,
                                          .round = pinned.round,
                                          .parameters = pinned.content.parameters,
                                          .parameters_bytes = pinned.content.parameters_bytes,
                                          .state = pinned.content.state,
                                          .state_bytes = pinned.content.state_bytes,
                                          .totals = store->totals,
                                          .recovered = true};
    rc = sy_store_commit(store, &again, 1, err);
    sy_store_tidy(store);
    return rc;
}

/* --- counters and the ledger -------------------------------------------------------------------------------------- */

/* Finds out how much of each lease still counts (`kept`). Everything else goes back to the queue, unless it had gone
 * back before: nobody holds a lease any more. */
static const char ledger_sql[] = SY_NOTE_SEEN(
    "participants") "CREATE TEMP TABLE IF NOT EXISTS kept(lease INTEGER PRIMARY KEY, counted INTEGER);"
                    "DELETE FROM temp.kept;"
                    "INSERT INTO temp.kept SELECT lease, " SY_SEEN_POSITIONS " FROM leases l;"
                    "INSERT INTO returned SELECT l.first + k.counted,"
                    " CASE l.state WHEN 'returned' THEN l.counted ELSE l.count END - k.counted FROM leases l JOIN "
                    "temp.kept k "
                    "USING(lease)"
                    " WHERE CASE l.state WHEN 'returned' THEN l.counted ELSE l.count END > k.counted;"
                    "UPDATE leases SET counted = (SELECT k.counted FROM temp.kept k WHERE k.lease = leases.lease);"
                    "UPDATE leases SET state = CASE WHEN counted = count THEN 'counted' ELSE 'returned' END;";

enum dl_rc sy_store_read_sums(struct sy_store *store, struct sy_store_totals *totals, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    static const char sql[] =
        "SELECT coalesce(sum(tokens), 0) + coalesce((SELECT value FROM meta WHERE key = 'merged_before'), 0),"
        " coalesce(max(step), 0) FROM (SELECT " SY_STORE_COUNTED_TOKENS
        " AS tokens, step" SY_SURVIVING("participants") " UNION ALL SELECT tokens, step" SY_SURVIVING("pruned") ")";
    enum dl_rc rc = prepare(store, sql, &statement, err);
    if (rc == DL_OK && sqlite3_step(statement) != SQLITE_ROW) {
        rc = db_fail(store, "summing what survives", err);
    }
    if (rc == DL_OK) {
        totals->tokens_merged_sum = column_u64(statement, 0);
        totals->step = column_u64(statement, 1);
    }
    return rc;
}

/* A checkpoint from before schema 10 has no record. The stage then stays, and the steps are estimated at the start. */
static enum dl_rc read_stage(struct sy_store *store, uint64_t id, struct sy_store_totals *totals, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store, "SELECT stage, job_steps FROM checkpoint_stages WHERE id = ?", &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(statement, SQL_INT(id));
    int code = sqlite3_step(statement);
    totals->stage = code == SQLITE_ROW ? column_u64(statement, 0) : totals->stage;
    totals->job_steps = code == SQLITE_ROW ? sqlite3_column_double(statement, 1) : 0;
    return code == SQLITE_ROW || code == SQLITE_DONE ? DL_OK : db_fail(store, "reading the checkpoint's stage", err);
}

/* Forgets later evaluations and all learner processes, and notes the roll-back as an event. */
static enum dl_rc write_rest(struct sy_store *store, const struct sy_store_checkpoint *to, struct dl_err *err)
{
    enum dl_rc rc = run_each(store, "DELETE FROM evaluations WHERE tokens > ?", SQL_VALUES(SQL_INT(to->tokens)),
                             "forgetting evaluations", err);
    if (rc == DL_OK) {
        rc = exec(store,
                  "INSERT OR IGNORE INTO evaluations SELECT 'last', loss, tokens, round, hash FROM evaluations"
                  " WHERE which = 'first'; DELETE FROM members;",
                  "forgetting members", err);
    }
    AUTO_STATEMENT *event = NULL;
    if (rc == DL_OK) {
        rc = prepare(store,
                     "INSERT INTO events(epoch, wall_ns, kind, learner, admission, uid, step, text)"
                     " VALUES(?, ?, 'rolled_back', 0, 0, '', 0, ?)",
                     &event, err);
    }
    if (rc == DL_OK) {
        char text[128];
        snprintf(text, sizeof text, "to checkpoint %" PRIu64 ".%" PRIu64 " of %" PRIu64 " rounds, name %s",
                 to->id >> SY_CHECKPOINT_COUNTER_BITS, to->id & ((UINT64_C(1) << SY_CHECKPOINT_COUNTER_BITS) - 1),
                 to->rounds_merged, to->name[0] == 0 ? "-" : to->name);
        SQL_BIND(event, SQL_INT(store->epoch), SQL_INT(dl_wall_ns()), SQL_TEXT(text));
        rc = run(store, event, "noting the roll-back", err);
    }
    return rc;
}

/* The rollback also undoes the checkpoints that only the bucket has, up to ?2. */
static const char rollback_sql[] = "INSERT INTO rollbacks(target, newest) SELECT ?1, max(max(id), ?2) FROM checkpoints";
/* Whoever goes back to a checkpoint has found it good. */
static const char choice_sql[] = "INSERT OR IGNORE INTO good_checkpoints VALUES(?1);"
                                 "INSERT OR REPLACE INTO meta VALUES('" SY_META_CONFIRMED "', ?1)";

/* The restored weights may be damaged, and only the earlier losses can show that. But a rise that began after a sound
 * checkpoint is undone with it. */
static void restore_health(const struct sy_known_checkpoint *to, struct sy_store_totals *totals)
{
    struct sy_divergence *state = &totals->divergence;
    state->good_tokens = fmin(state->good_tokens, (double)to->tokens);
    state->proven_tokens = fmin(state->proven_tokens, (double)to->tokens);
    if (to->is_sound && state->risen_syncs > 0) {
        *state = (struct sy_divergence){0};
    }
    totals->evidence = sy_evidence_after_restore(totals->evidence, to->tokens);
}

/* Sets the counters and the ledger to what the checkpoint's history says. */
static enum dl_rc settle(struct sy_store *store, const struct sy_store_checkpoint *to, const struct sy_known *known,
                         bool is_chosen, struct dl_err *err)
{
    const struct sy_known_checkpoint *judged = sy_known_find(known, to->id);
    if (judged == NULL) {
        return dl_err_set(err, DL_EFULL, "%s has too many checkpoints: remove some", store->dir);
    }
    struct sy_store_totals totals = store->totals;
    totals.rounds_merged = to->rounds_merged;
    totals.tokens = totals.tokens_trained = to->tokens;
    totals.tokens_surplus = totals.has_fragment_tokens = 0;
    totals.last_checkpoint = DL_MAX(totals.last_checkpoint, known->items[known->count - 1].id);
    if (is_chosen) {
        totals.divergence = (struct sy_divergence){0};
        totals.evidence = sy_evidence_after_rollback(to->tokens, judged->loss, (uint32_t)totals.evidence.best_revision);
    } else {
        restore_health(judged, &totals);
    }
    /* Evaluations stay as they are here; write_rest sees to them. */
    totals.first_evaluation.known = totals.last_evaluation.known = false;
    enum dl_rc rc = sy_store_db_check_epoch(store, err);
    rc = rc == DL_OK ? sy_store_note_ancestors(store, to->id, err) : rc;
    rc = rc == DL_OK ? sy_store_abandon_code(store, to->id, err) : rc;
    rc = rc == DL_OK ? sy_store_read_sums(store, &totals, err) : rc;
    rc = rc == DL_OK ? read_stage(store, to->id, &totals, err) : rc;
    if (rc == DL_OK) {
        totals.tokens_merged = totals.tokens_merged_sum / DL_MAX(to->fragment_count, 1u);
        rc = sy_store_totals_write(store, &totals, err);
    }
    if (rc == DL_OK && store->shard == 0) {
        rc = exec(store, ledger_sql, "taking data back", err);
        rc = rc == DL_OK ? sy_store_return_retired(store, to->id, err) : rc;
    }
    const struct dl_sql_value *ids = SQL_VALUES(SQL_INT(to->id), SQL_INT(totals.last_checkpoint));
    rc = rc == DL_OK ? run_each(store, rollback_sql, ids, "noting the roll-back", err) : rc;
    rc = rc == DL_OK && is_chosen ? run_each(store, choice_sql, ids, "noting the roll-back", err) : rc;
    rc = rc == DL_OK ? sy_store_layout_roll_back(store, to->id, err) : rc;
    rc = rc == DL_OK ? write_rest(store, to, err) : rc;
    if (rc == DL_OK) {
        store->totals = totals;
    }
    return rc;
}

enum dl_rc sy_store_settle(struct sy_store *store, const struct sy_store_checkpoint *to, bool is_chosen,
                           struct dl_err *err)
{
    DL_AUTO_FREE struct sy_known *known = malloc(sizeof *known);
    if (known == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory");
    }
    enum dl_rc rc = sy_store_known(store, known, err);
    pthread_mutex_lock(&store->lock);
    rc = rc == DL_OK ? exec(store, "BEGIN IMMEDIATE", "starting a transaction", err) : rc;
    rc = rc == DL_OK ? sy_store_db_end(store, settle(store, to, known, is_chosen, err), err) : rc;
    pthread_mutex_unlock(&store->lock);
    return rc;
}

enum dl_rc sy_store_find_checkpoint(struct sy_store *store, uint64_t id, struct sy_store_checkpoint *out,
                                    struct dl_err *err)
{
    enum { MOST = 1024 };
    DL_AUTO_FREE struct sy_store_checkpoint *all = calloc(MOST, sizeof *all);
    uint32_t count = 0;
    enum dl_rc rc = all == NULL ? dl_err_set(err, DL_ENOMEM, "rolling back: no memory")
                                : sy_store_checkpoints(store, all, MOST, &count, err);
    for (uint32_t i = 0; rc == DL_OK && i < count; i++) {
        if (all[i].id == id) {
            *out = all[i];
            return DL_OK;
        }
    }
    return rc == DL_OK ? dl_err_set(err, DL_ENOTFOUND, "%s has no part of the checkpoint", store->dir) : rc;
}

static enum dl_rc go_back(struct sy_store *store, uint64_t id, const struct dl_layout *layout, uint32_t shards,
                          bool is_chosen, struct dl_err *err)
{
    struct sy_store_checkpoint to = {0};
    enum dl_rc rc = sy_store_find_checkpoint(store, id, &to, err);
    for (uint32_t p = store->shard; rc == DL_OK && p < layout->fragment_count; p += shards) {
        rc = sy_store_revive(store, store, id, layout, p, err);
    }
    rc = rc == DL_OK ? sy_store_settle(store, &to, is_chosen, err) : rc;
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "rolling back to a checkpoint");
}

enum dl_rc sy_store_roll_back(struct sy_store *store, uint64_t id, const struct dl_layout *layout, uint32_t shards,
                              struct dl_err *err)
{
    return go_back(store, id, layout, shards, true, err);
}

enum dl_rc sy_store_restore(struct sy_store *store, uint64_t id, const struct dl_layout *layout, uint32_t shards,
                            struct dl_err *err)
{
    return go_back(store, id, layout, shards, false, err);
}
