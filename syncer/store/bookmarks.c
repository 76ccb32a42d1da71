/* Writes bookmarks with the commits, finds them, and deletes those that nobody can need (bookmarks.h). */
#include "syncer/store/bookmarks.h"

#include "common/log.h"
#include "common/mem.h"
#include "common/tape_db.h"
#include "syncer/store/sql.h"

#define WHAT "keeping bookmarks"

struct sy_store_bookmark {
    struct sy_store_bookmark *next;
    uint64_t key, position;
    size_t size;
    char state[];
};

#define PRESENT "position >= (SELECT coalesce(max(first), 0) FROM data)"

#if SQLITE_VERSION_NUMBER >= 3035000
#define MATERIALIZED "MATERIALIZED"
#else
#define MATERIALIZED "" /* It is only a hint to the query planner. */
#endif

/* A bookmark serves the positions up to its reader's next one. It is `needed` while one of those is not counted, and
 * `resumes` if a run of such positions begins there. */
#define WITH_USES                                                                                                      \
    "WITH gaps(first, until) AS " MATERIALIZED " (SELECT first + counted, first + count FROM leases"                   \
    " WHERE state = 'held' AND count > counted UNION ALL SELECT first, first + count FROM returned"                    \
    " UNION ALL SELECT coalesce(max(first + count), 0), ~(1 << 63) FROM leases),"                                      \
    " spans AS (SELECT id, position, lead(position, 1, ~(1 << 63)) OVER (PARTITION BY key ORDER BY position) AS until" \
    " FROM bookmarks WHERE " PRESENT "),"                                                                              \
    " needed AS (SELECT id, max(position <= first) AS resumes FROM spans JOIN gaps"                                    \
    " ON first < spans.until AND position < gaps.until GROUP BY id) "

/* A checkpoint is pinned behind the commits that were under way at its cut. So the bookmarks that resumed the data
 * after each of the last four writes are held too, by the holders 0 to -3. */
static const char hold_recent[] =
    "UPDATE held_bookmarks SET holder = holder - 1 WHERE holder <= 0;"
    "DELETE FROM held_bookmarks WHERE holder < -3 OR (holder > 0 AND holder NOT IN (SELECT id FROM checkpoints));"
    "CREATE TEMP TABLE uses AS " WITH_USES "SELECT * FROM needed;"
    "INSERT INTO held_bookmarks SELECT 0, id FROM uses WHERE resumes;"
    "DELETE FROM bookmarks WHERE id NOT IN (SELECT id FROM uses UNION SELECT bookmark FROM held_bookmarks);";

static const char hold_for_checkpoint[] = WITH_USES "INSERT INTO held_bookmarks SELECT ?1, id FROM needed WHERE resumes"
                                                    " UNION SELECT ?1, bookmark FROM held_bookmarks WHERE holder <= 0";

/* Beyond ?1 bytes, those of the oldest checkpoints go first. The 4096 bytes for each row bound their number. */
static const char evict[] = "DELETE FROM bookmarks WHERE id IN (SELECT id FROM (SELECT id, sum(length(state) + 4096)"
                            " OVER (ORDER BY resumes DESC, id DESC) AS bytes FROM bookmarks LEFT JOIN uses USING(id))"
                            " WHERE bytes > ?1)";

enum dl_rc sy_store_keep_bookmark(struct sy_store *store, uint64_t key, uint64_t position, const struct dl_buf *state,
                                  struct dl_err *err)
{
    size_t bytes = sizeof(struct sy_store_bookmark) + state->size;
    struct sy_store_bookmark *bookmark = malloc(bytes);
    if (bookmark == NULL) {
        return dl_err_set(err, DL_ENOMEM, WHAT ": no memory for %zu bytes", bytes);
    }
    *bookmark = (struct sy_store_bookmark){.key = key, .position = position, .size = state->size};
    memcpy(bookmark->state, state->data, state->size);
    pthread_mutex_lock(&store->events_lock);
    bool has_room = store->bookmarks.bytes + bytes <= SY_BOOKMARKS_WAITING_BYTES;
    if (has_room) {
        bookmark->next = store->bookmarks.waiting;
        store->bookmarks.waiting = bookmark;
        store->bookmarks.bytes += bytes;
    } else {
        free(bookmark);
    }
    pthread_mutex_unlock(&store->events_lock);
    return has_room ? DL_OK : dl_err_set(err, DL_EFULL, WHAT ": too many wait for a commit");
}

static struct sy_store_bookmark *take_waiting(struct sy_store *store)
{
    pthread_mutex_lock(&store->events_lock);
    struct sy_store_bookmark *waiting = dl_take(store->bookmarks.waiting);
    store->bookmarks.bytes = 0;
    pthread_mutex_unlock(&store->events_lock);
    return waiting;
}

static void free_all(struct sy_store_bookmark *bookmark)
{
    while (bookmark != NULL) {
        struct sy_store_bookmark *next = bookmark->next;
        free(bookmark);
        bookmark = next;
    }
}

static enum dl_rc insert(struct sy_store *store, const struct sy_store_bookmark *bookmark, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store,
                            "INSERT INTO bookmarks(key, position, state) VALUES(?, ?, ?)"
                            " ON CONFLICT(key, position) DO UPDATE SET state = excluded.state",
                            &statement, err);
    for (; rc == DL_OK && bookmark != NULL; bookmark = bookmark->next) {
        SQL_BIND(statement, SQL_INT(bookmark->key), SQL_INT(bookmark->position),
                 SQL_BLOB(bookmark->state, bookmark->size));
        rc = run(store, statement, WHAT, err);
    }
    return rc;
}

enum dl_rc sy_store_bookmarks_write(struct sy_store *store, struct dl_err *err)
{
    struct sy_store_bookmark *waiting = take_waiting(store);
    if (waiting == NULL) {
        return DL_OK;
    }
    enum dl_rc rc = insert(store, waiting, err);
    free_all(waiting);
    uint64_t bytes_max = store->window_bytes > 0 ? store->window_bytes : SY_STORE_WINDOW_BYTES;
    rc = rc == DL_OK ? exec(store, hold_recent, WHAT, err) : rc;
    rc = rc == DL_OK ? run_each(store, evict, SQL_VALUES(SQL_INT(bytes_max)), WHAT, err) : rc;
    if (rc == DL_OK && sqlite3_changes(store->db) > 0) {
        dl_warn_some("the states of the data iterators do not all fit, so a rollback or a replacement may reread data: "
                     "make them smaller bytes_max=%" PRIu64,
                     bytes_max);
    }
    return rc == DL_OK ? exec(store, "DROP TABLE uses", WHAT, err) : rc;
}

enum dl_rc sy_store_bookmarks_hold(struct sy_store *store, uint64_t checkpoint, struct dl_err *err)
{
    return run_each(store, hold_for_checkpoint, SQL_VALUES(SQL_INT(checkpoint)), WHAT, err);
}

void sy_store_bookmarks_close(struct sy_store *store)
{
    free_all(take_waiting(store));
}

/* Reads through a connection of its own, since the store's is locked during a whole commit. */
enum dl_rc sy_store_find_bookmark(struct sy_store *store, uint64_t key, uint64_t position, struct dl_buf *state,
                                  struct dl_err *err)
{
    struct dl_tape_db tape = {0};
    sqlite3_stmt *row = NULL;
    enum dl_rc rc = dl_tape_db_open(&tape, store->dir, err);
    if (rc == DL_OK) {
        rc = dl_tape_db_query(&tape,
                              "SELECT state FROM bookmarks WHERE key = ? AND position <= ? AND " PRESENT
                              " ORDER BY position DESC LIMIT 1",
                              &row, err);
    }
    if (rc == DL_OK) {
        SQL_BIND(row, SQL_INT(key), SQL_INT(position));
        int code = sqlite3_step(row);
        if (code == SQLITE_ROW) {
            const void *bytes = sqlite3_column_blob(row, 0);
            dl_buf_append(state, bytes, (size_t)sqlite3_column_bytes(row, 0));
        } else if (code != SQLITE_DONE) {
            rc = dl_err_set(err, DL_EIO, "reading a bookmark in %s/tape.db: %s", store->dir, sqlite3_errmsg(tape.db));
        }
    }
    sqlite3_finalize(row);
    dl_tape_db_close(&tape);
    return rc;
}
