/* The learners' part of the event tape. Entries come from the network thread at any time and wait in memory. The
 * next commit writes all that wait in its own transaction: so when a merge is durable, everything on which its
 * pushes depend is durable, too. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "common/array.h"
#include "common/mem.h"
#include "syncer/store/internal.h"
#include "syncer/store/sql.h"

#define OPEN_ROWS_MAX (SY_STORE_INCARNATIONS_MAX / 4) /* Learner processes that are remembered over a restart. */

/* --- learner processes -------------------------------------------------------------------------------------------- */

/* Whether another process may take this place in the table. */
static bool gives_way(const struct sy_store_incarnation *who)
{
    return who->connections == 0 && !who->new && who->blocks == 0 && who->received == who->recorded;
}

/* Finds a place for one more process. Call with the lock held. */
static uint32_t free_place(struct sy_store_tapes *tapes)
{
    if (tapes->count < SY_STORE_INCARNATIONS_MAX) {
        if (!dl_array_reserve(tapes->incarnations, tapes->capacity, tapes->count + 1)) {
            return SY_STORE_NO_INCARNATION;
        }
        return tapes->count++;
    }
    for (uint32_t i = 0; i < tapes->count; i++) {
        if (gives_way(&tapes->incarnations[i])) {
            return i;
        }
    }
    return SY_STORE_NO_INCARNATION;
}

static uint32_t find_or_add(struct sy_store_tapes *tapes, const char *uid, uint64_t nonce)
{
    for (uint32_t i = tapes->count; i-- > 0;) {
        const struct sy_store_incarnation *who = &tapes->incarnations[i];
        if (who->nonce == nonce && strcmp(who->uid, uid) == 0) {
            return i;
        }
    }
    uint32_t place = free_place(tapes);
    if (place != SY_STORE_NO_INCARNATION) {
        struct sy_store_incarnation *who = &tapes->incarnations[place];
        *who = (struct sy_store_incarnation){.new = true, .learner = UINT32_MAX, .nonce = nonce};
        snprintf(who->uid, sizeof who->uid, "%s", uid);
    }
    return place;
}

uint32_t sy_store_incarnation(struct sy_store *store, const char *uid, uint64_t nonce, uint32_t learner,
                              const char *trainer, uint64_t *recorded)
{
    *recorded = 0;
    pthread_mutex_lock(&store->events_lock);
    uint32_t place = find_or_add(&store->tapes, uid, nonce);
    if (place != SY_STORE_NO_INCARNATION) {
        struct sy_store_incarnation *who = &store->tapes.incarnations[place];
        who->connections++;
        who->new = who->new || who->learner != learner;
        who->learner = learner;
        snprintf(who->trainer, sizeof who->trainer, "%s", trainer);
        *recorded = who->recorded;
    }
    pthread_mutex_unlock(&store->events_lock);
    return place;
}

void sy_store_release(struct sy_store *store, uint32_t incarnation)
{
    if (incarnation == SY_STORE_NO_INCARNATION) {
        return;
    }
    pthread_mutex_lock(&store->events_lock);
    store->tapes.incarnations[incarnation].connections--;
    pthread_mutex_unlock(&store->events_lock);
}

uint64_t sy_store_recorded(struct sy_store *store, uint32_t incarnation)
{
    if (incarnation == SY_STORE_NO_INCARNATION) {
        return 0;
    }
    pthread_mutex_lock(&store->events_lock);
    uint64_t recorded = store->tapes.incarnations[incarnation].recorded;
    pthread_mutex_unlock(&store->events_lock);
    return recorded;
}

/* --- entries that come -------------------------------------------------------------------------------------------- */

bool sy_store_tape(struct sy_store *store, uint32_t incarnation, const struct dl_wire_tape *tape)
{
    struct sy_store_tapes *tapes = &store->tapes;
    bool taken = false;
    struct sy_store_block *block = malloc(sizeof *block + tape->count * sizeof block->entries[0]);
    pthread_mutex_lock(&store->events_lock);
    uint32_t owner = block == NULL || incarnation == SY_STORE_NO_INCARNATION
                         ? SY_STORE_NO_INCARNATION
                         : find_or_add(tapes, tape->uid, tape->nonce);
    if (owner != SY_STORE_NO_INCARNATION && tapes->entries + tape->count <= SY_STORE_TAPE_MAX) {
        struct sy_store_incarnation *who = &tapes->incarnations[incarnation];
        uint64_t end = tape->position + tape->count - 1;
        taken = true;
        if (end > who->received) { /* Otherwise all of these entries are here already. */
            block->next = NULL;
            block->owner = owner;
            block->is_own = owner == incarnation;
            block->count = tape->count;
            memcpy(block->entries, tape->entries, tape->count * sizeof block->entries[0]);
            *(tapes->first == NULL ? &tapes->first : &tapes->last->next) = block;
            tapes->last = block;
            tapes->entries += block->count;
            tapes->incarnations[owner].blocks++;
            who->received = end;
            block = NULL;
        }
    }
    pthread_mutex_unlock(&store->events_lock);
    free(block);
    return taken;
}

/* --- writing, as a part of a commit ------------------------------------------------------------------------------- */

static enum dl_rc write_incarnation(struct sy_store *store, sqlite3_stmt *statement, sqlite3_stmt *find,
                                    const struct sy_store_incarnation *who, uint64_t *row, struct dl_err *err)
{
    SQL_BIND(statement, SQL_TEXT(who->uid), SQL_HEX(who->nonce),
             who->learner == UINT32_MAX ? SQL_NULL : SQL_INT(who->learner), SQL_TEXT(who->trainer),
             SQL_INT(who->committing));
    enum dl_rc rc = run(store, statement, "writing an incarnation", err);
    SQL_BIND(find, SQL_TEXT(who->uid), SQL_HEX(who->nonce));
    if (rc == DL_OK && sqlite3_step(find) != SQLITE_ROW) {
        rc = db_fail(store, "finding an incarnation", err);
    }
    *row = rc == DL_OK ? column_u64(find, 0) : *row;
    sqlite3_reset(find);
    return rc;
}

/* Copies out the next process, from index `i` on, whose row has to be written, since the table may move meanwhile.
 * Returns its index; `count`: there is none. */
static uint32_t next_changed(struct sy_store *store, uint32_t i, uint32_t count, struct sy_store_incarnation *out)
{
    pthread_mutex_lock(&store->events_lock);
    for (; i < count; i++) {
        const struct sy_store_incarnation *who = &store->tapes.incarnations[i];
        if (who->new || who->row == 0 || who->committing != who->recorded) {
            *out = *who;
            break;
        }
    }
    pthread_mutex_unlock(&store->events_lock);
    return i;
}

static enum dl_rc write_incarnations(struct sy_store *store, uint32_t count, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store,
                            "INSERT INTO incarnations(uid, nonce, learner, trainer, recorded)"
                            " VALUES(?, ?, ?, ?, ?) ON CONFLICT(uid, nonce) DO UPDATE SET"
                            " learner = coalesce(excluded.learner, learner),"
                            " trainer = CASE excluded.trainer WHEN '' THEN trainer ELSE excluded.trainer END,"
                            " recorded = max(recorded, excluded.recorded)",
                            &statement, err);
    AUTO_STATEMENT *find = NULL;
    rc = rc == DL_OK ? prepare(store, "SELECT id FROM incarnations WHERE uid = ? AND nonce = ?", &find, err) : rc;
    struct sy_store_incarnation who;
    for (uint32_t i = next_changed(store, 0, count, &who); rc == DL_OK && i < count;
         i = next_changed(store, i + 1, count, &who)) {
        uint64_t row = who.row;
        rc = write_incarnation(store, statement, find, &who, &row, err);
        pthread_mutex_lock(&store->events_lock);
        store->tapes.incarnations[i].row = row;
        pthread_mutex_unlock(&store->events_lock);
    }
    return rc;
}

static enum dl_rc write_block(struct sy_store *store, sqlite3_stmt *statement, const struct sy_store_block *block,
                              struct dl_err *err)
{
    pthread_mutex_lock(&store->events_lock);
    uint64_t row = store->tapes.incarnations[block->owner].row;
    pthread_mutex_unlock(&store->events_lock);
    enum dl_rc rc = DL_OK;
    for (uint32_t i = 0; rc == DL_OK && i < block->count; i++) {
        const struct dl_tape_entry *entry = &block->entries[i];
        SQL_BIND(statement, SQL_INT(row), SQL_INT(entry->seq), SQL_INT(entry->step), SQL_TEXT(entry->kind),
                 entry->fragment == DL_TAPE_NO_FRAGMENT ? SQL_NULL : SQL_INT(entry->fragment), SQL_INT(entry->a),
                 SQL_INT(entry->b), SQL_INT(entry->c), SQL_TEXT(entry->text));
        if (sqlite3_step(statement) != SQLITE_DONE) {
            rc = db_fail(store, "writing the tape", err);
        }
        sqlite3_reset(statement);
    }
    return rc;
}

/* Takes all entries that wait; later ones wait for the next commit. Returns how many processes are known. */
static uint32_t begin(struct sy_store *store)
{
    struct sy_store_tapes *tapes = &store->tapes;
    pthread_mutex_lock(&store->events_lock);
    tapes->writing = dl_take(tapes->first);
    tapes->last = NULL;
    for (uint32_t i = 0; i < tapes->count; i++) {
        tapes->incarnations[i].committing = tapes->incarnations[i].received;
    }
    uint32_t count = tapes->count;
    pthread_mutex_unlock(&store->events_lock);
    return count;
}

enum dl_rc sy_store_tape_write(struct sy_store *store, struct dl_err *err)
{
    uint32_t count = begin(store);
    enum dl_rc rc = write_incarnations(store, count, err);
    if (rc != DL_OK || store->tapes.writing == NULL) {
        return rc;
    }
    /* What a learner says of itself holds. What others deliver in its name only fills gaps, so that
     * nobody can forge it. */
    AUTO_STATEMENT *own = NULL, *other = NULL;
    rc = prepare(store, "INSERT OR REPLACE INTO entries VALUES(?, ?, ?, ?, ?, ?, ?, ?, ?)", &own, err);
    if (rc == DL_OK) {
        rc = prepare(store, "INSERT OR IGNORE INTO entries VALUES(?, ?, ?, ?, ?, ?, ?, ?, ?)", &other, err);
    }
    for (const struct sy_store_block *block = store->tapes.writing; rc == DL_OK && block != NULL; block = block->next) {
        rc = write_block(store, block->is_own ? own : other, block, err);
    }
    return rc;
}

static void drop_blocks(struct sy_store_tapes *tapes, struct sy_store_block *block)
{
    while (block != NULL) {
        struct sy_store_block *next = block->next;
        tapes->incarnations[block->owner].blocks--;
        tapes->entries -= block->count;
        free(block);
        block = next;
    }
}

/* The transaction has failed: its entries wait again, before those that came meanwhile. */
static void put_back(struct sy_store_tapes *tapes, struct sy_store_block *blocks)
{
    struct sy_store_block *end = blocks;
    while (end->next != NULL) {
        end = end->next;
    }
    end->next = tapes->first;
    tapes->first = blocks;
    tapes->last = tapes->last == NULL ? end : tapes->last;
}

void sy_store_tape_end(struct sy_store *store, bool durable)
{
    struct sy_store_tapes *tapes = &store->tapes;
    pthread_mutex_lock(&store->events_lock);
    struct sy_store_block *blocks = dl_take(tapes->writing);
    for (uint32_t i = 0; i < tapes->count; i++) {
        struct sy_store_incarnation *who = &tapes->incarnations[i];
        if (durable) {
            who->recorded = DL_MAX(who->recorded, who->committing);
            who->new = who->new && who->row == 0;
        } else if (who->new) {
            who->row = 0; /* The row was rolled back with the transaction. */
        }
    }
    if (durable) {
        drop_blocks(tapes, blocks);
    } else if (blocks != NULL) {
        put_back(tapes, blocks);
    }
    pthread_mutex_unlock(&store->events_lock);
}

/* --- opening and closing ------------------------------------------------------------------------------------------ */

enum dl_rc sy_store_tape_spec(struct sy_store *store, struct dl_err *err)
{
    if (store->spec == NULL) {
        return DL_OK;
    }
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store,
                            "INSERT INTO specs SELECT ?1, ?2 WHERE ?2 IS NOT"
                            " (SELECT spec FROM specs ORDER BY epoch DESC LIMIT 1)",
                            &statement, err);
    if (rc == DL_OK) {
        SQL_BIND(statement, SQL_INT(store->epoch), SQL_TEXT(store->spec));
        rc = sqlite3_step(statement) == SQLITE_DONE ? DL_OK : db_fail(store, "keeping the job", err);
    }
    return rc;
}

enum dl_rc sy_store_tape_open(struct sy_store *store, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store,
                            "SELECT id, uid, nonce, coalesce(learner, 4294967295), trainer, recorded"
                            " FROM incarnations ORDER BY id DESC LIMIT ?",
                            &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(statement, SQL_INT(OPEN_ROWS_MAX));
    int code = sqlite3_step(statement);
    for (; code == SQLITE_ROW; code = sqlite3_step(statement)) {
        uint64_t nonce = strtoull((const char *)sqlite3_column_text(statement, 2), NULL, 16);
        uint32_t place = find_or_add(&store->tapes, (const char *)sqlite3_column_text(statement, 1), nonce);
        if (place == SY_STORE_NO_INCARNATION) {
            return dl_err_set(err, DL_ENOMEM, "reading the incarnations: no memory");
        }
        struct sy_store_incarnation *who = &store->tapes.incarnations[place];
        who->new = false;
        who->row = (uint64_t)sqlite3_column_int64(statement, 0);
        who->learner = (uint32_t)sqlite3_column_int64(statement, 3);
        snprintf(who->trainer, sizeof who->trainer, "%s", (const char *)sqlite3_column_text(statement, 4));
        who->received = who->committing = who->recorded = (uint64_t)sqlite3_column_int64(statement, 5);
    }
    return code == SQLITE_DONE ? DL_OK : db_fail(store, "reading the incarnations", err);
}

void sy_store_tape_close(struct sy_store *store)
{
    struct sy_store_tapes *tapes = &store->tapes;
    drop_blocks(tapes, dl_take(tapes->first));
    drop_blocks(tapes, dl_take(tapes->writing));
    free(tapes->incarnations);
}
