/* The migrations that define tape.db (tape_schema.h).
 *
 * To change what is stored, raise DL_TAPE_SCHEMA, append to `migrations` and add a fixture (docs/compatibility.md).
 * Never edit a migration that has been released. Users query these tables, so a renamed one keeps its old name too. */
#include "common/tape_schema.h"

#include <stdbool.h>
#include <stdio.h>

#include "common/mem.h"

static const char version_tables[] =
    "CREATE TABLE meta(key TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID;"
    "CREATE TABLE epochs(epoch INTEGER PRIMARY KEY, opened_ns INTEGER NOT NULL, process INTEGER NOT NULL);"
    "CREATE TABLE layout(id INTEGER PRIMARY KEY CHECK(id = 1), kind INTEGER NOT NULL, fragments INTEGER NOT NULL,"
    " hash TEXT NOT NULL, tensors BLOB NOT NULL);"
    "CREATE TABLE commits(fragment INTEGER NOT NULL, version INTEGER NOT NULL, round INTEGER NOT NULL,"
    " epoch INTEGER NOT NULL, wall_ns INTEGER NOT NULL, hash TEXT NOT NULL, file TEXT NOT NULL,"
    " kept INTEGER NOT NULL, recovered INTEGER NOT NULL, PRIMARY KEY(fragment, version)) WITHOUT ROWID;"
    "CREATE INDEX commits_kept ON commits(file) WHERE kept = 1;"
    "CREATE INDEX commits_kept_versions ON commits(fragment, version) WHERE kept = 1;"
    "CREATE TABLE participants(fragment INTEGER NOT NULL, version INTEGER NOT NULL, learner INTEGER NOT NULL,"
    " admission INTEGER NOT NULL, uid TEXT NOT NULL, nonce TEXT NOT NULL, step INTEGER NOT NULL,"
    " base_version INTEGER NOT NULL, steps INTEGER NOT NULL, tokens INTEGER NOT NULL, weight REAL NOT NULL,"
    " norm REAL NOT NULL, lease INTEGER NOT NULL DEFAULT 0, cursor INTEGER NOT NULL DEFAULT 0, PRIMARY KEY(fragment,"
    " version, learner, admission)) WITHOUT ROWID;"
    "CREATE TABLE events(seq INTEGER PRIMARY KEY, epoch INTEGER NOT NULL, wall_ns INTEGER NOT NULL,"
    " kind TEXT NOT NULL, learner INTEGER NOT NULL, admission INTEGER NOT NULL, uid TEXT NOT NULL,"
    " step INTEGER NOT NULL, text TEXT NOT NULL);";

static const char learner_tables[] =
    "CREATE TABLE specs(epoch INTEGER PRIMARY KEY, spec TEXT NOT NULL);"
    "CREATE TABLE incarnations(id INTEGER PRIMARY KEY, uid TEXT NOT NULL, nonce TEXT NOT NULL, learner INTEGER,"
    " trainer TEXT NOT NULL, traced INTEGER NOT NULL, UNIQUE(uid, nonce));"
    "CREATE TABLE trace(incarnation INTEGER NOT NULL, seq INTEGER NOT NULL, step INTEGER NOT NULL,"
    " kind TEXT NOT NULL, fragment INTEGER, a INTEGER NOT NULL, b INTEGER NOT NULL, c INTEGER NOT NULL,"
    " text TEXT NOT NULL, PRIMARY KEY(incarnation, seq)) WITHOUT ROWID;";

static const char counter_tables[] =
    "CREATE TABLE totals(id INTEGER PRIMARY KEY CHECK(id = 1), next_round INTEGER NOT NULL,"
    " rounds_merged INTEGER NOT NULL, tokens INTEGER NOT NULL, tokens_merged INTEGER NOT NULL,"
    " next_admission INTEGER NOT NULL);"
    "CREATE TABLE counters(name TEXT PRIMARY KEY, value INTEGER NOT NULL) WITHOUT ROWID;"
    "CREATE TABLE evaluations(which TEXT PRIMARY KEY, loss REAL NOT NULL, tokens INTEGER NOT NULL,"
    " round INTEGER NOT NULL, hash TEXT NOT NULL) WITHOUT ROWID;"
    "CREATE TABLE members(uid TEXT NOT NULL, nonce TEXT NOT NULL, learner INTEGER NOT NULL, born INTEGER NOT NULL,"
    " admission INTEGER NOT NULL, step INTEGER NOT NULL, tokens INTEGER NOT NULL, merged INTEGER NOT NULL,"
    " has_left INTEGER NOT NULL, PRIMARY KEY(uid, nonce)) WITHOUT ROWID;"
    "CREATE INDEX members_born ON members(born);";

/* The view `coverage` has every range once. Sorted by position, each range must begin where those before it end.
 * `coverage_faults` shows where that is not so: a range that begins earlier has positions twice, one that begins later
 * leaves a gap. An empty range at the first position that was never leased makes a gap at the end visible. */
static const char ledger_tables[] =
    "CREATE TABLE leases(lease INTEGER PRIMARY KEY, first INTEGER NOT NULL, count INTEGER NOT NULL,"
    " counted INTEGER NOT NULL, state TEXT NOT NULL, learner INTEGER NOT NULL, admission INTEGER NOT NULL,"
    " uid TEXT NOT NULL, nonce TEXT NOT NULL);"
    "CREATE INDEX leases_held ON leases(uid, nonce) WHERE state = 'held';"
    "CREATE TABLE returned(first INTEGER PRIMARY KEY, count INTEGER NOT NULL);"
    "CREATE VIEW coverage AS SELECT first, counted AS count, 'counted' AS what, lease, learner FROM leases"
    " WHERE counted > 0 UNION ALL SELECT first + counted, count - counted, 'leased', lease, learner FROM leases"
    " WHERE state = 'held' AND count > counted UNION ALL SELECT first, count, 'queued', 0, -1 FROM returned;"
    "CREATE VIEW coverage_faults AS SELECT min(first, until) AS first, abs(first - until) AS count,"
    " CASE WHEN first < until THEN 'twice' ELSE 'lost' END AS fault FROM (SELECT first,"
    " coalesce(max(first + count) OVER (ORDER BY first, count ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING),"
    " 0) AS until FROM (SELECT first, count FROM coverage UNION ALL SELECT coalesce(max(first + count), 0), 0"
    " FROM leases)) WHERE first <> until;";

static const char checkpoint_tables[] =
    "CREATE TABLE checkpoints(id INTEGER PRIMARY KEY, name TEXT NOT NULL, wall_ns INTEGER NOT NULL,"
    " epoch INTEGER NOT NULL, rounds_merged INTEGER NOT NULL, tokens INTEGER NOT NULL, complete INTEGER NOT NULL);"
    "CREATE TABLE checkpoint_fragments(id INTEGER NOT NULL, fragment INTEGER NOT NULL, version INTEGER NOT NULL,"
    " PRIMARY KEY(fragment, version, id)) WITHOUT ROWID;"
    "CREATE TABLE checkpoint_learners(id INTEGER NOT NULL, uid TEXT NOT NULL, nonce TEXT NOT NULL,"
    " learner INTEGER NOT NULL, step INTEGER NOT NULL, tokens INTEGER NOT NULL, PRIMARY KEY(id, uid,"
    " nonce)) WITHOUT ROWID;"
    "CREATE TABLE checkpoint_channels(id INTEGER NOT NULL, uid TEXT NOT NULL, nonce TEXT NOT NULL,"
    " fragment INTEGER NOT NULL, round INTEGER NOT NULL, base_version INTEGER NOT NULL, tokens INTEGER NOT NULL,"
    " PRIMARY KEY(id, uid, nonce, fragment, round)) WITHOUT ROWID;";

static const char rename_trace[] = "ALTER TABLE trace RENAME TO entries;"
                                   "ALTER TABLE incarnations RENAME COLUMN traced TO recorded;";

/* Earlier programs added these tables and the column `trimmed` without raising the schema, so they may exist. */
static const char unversioned_tables[] =
    "CREATE TABLE IF NOT EXISTS checkpoint_losses(id INTEGER PRIMARY KEY, loss REAL NOT NULL);"
    "CREATE TABLE IF NOT EXISTS guard(part INTEGER PRIMARY KEY, state BLOB NOT NULL);"
    "CREATE TABLE IF NOT EXISTS data(revision INTEGER PRIMARY KEY, first INTEGER NOT NULL, epoch INTEGER NOT NULL,"
    " identity TEXT NOT NULL);"
    "CREATE TABLE IF NOT EXISTS dropped(first INTEGER NOT NULL, count INTEGER NOT NULL);"
    "DROP VIEW IF EXISTS coverage;"
    "CREATE VIEW coverage AS SELECT first, counted AS count, 'counted' AS what, lease, learner FROM leases"
    " WHERE counted > 0 UNION ALL SELECT first + counted, count - counted, 'leased', lease, learner FROM leases"
    " WHERE state = 'held' AND count > counted UNION ALL SELECT first, count, 'queued', 0, -1 FROM returned"
    " UNION ALL SELECT first, count, 'dropped', 0, -1 FROM dropped;";

/* `traced` is a plain column because tools that list columns do not see generated ones. */
#define COPY_TO_TRACED " ON incarnations BEGIN UPDATE incarnations SET traced = new.recorded WHERE id = new.id; END;"
static const char trace_aliases[] =
    "CREATE VIEW trace AS SELECT incarnation, seq, step, kind, fragment, a, b, c, text FROM entries;"
    "ALTER TABLE incarnations ADD COLUMN traced INTEGER NOT NULL DEFAULT 0;"
    "UPDATE incarnations SET traced = recorded;"
    "CREATE TRIGGER traced_insert AFTER INSERT" COPY_TO_TRACED
    "CREATE TRIGGER traced_update AFTER UPDATE OF recorded" COPY_TO_TRACED;

static const char momentum_columns[] = "ALTER TABLE commits ADD COLUMN boost REAL NOT NULL DEFAULT 0;"
                                       "ALTER TABLE commits ADD COLUMN gain REAL NOT NULL DEFAULT 0;"
                                       "ALTER TABLE commits ADD COLUMN decay REAL NOT NULL DEFAULT 0;";

static const char delta_columns[] = "ALTER TABLE commits ADD COLUMN codec INTEGER NOT NULL DEFAULT 0;"
                                    "ALTER TABLE commits ADD COLUMN delta TEXT NOT NULL DEFAULT '';"
                                    "ALTER TABLE commits ADD COLUMN drops_residual INTEGER NOT NULL DEFAULT 0;"
                                    "CREATE INDEX commits_kept_deltas ON commits(delta) WHERE kept = 1;";

/* Only a folder that is being created has no epoch yet. */
static const char pruned_tables[] =
    "CREATE TABLE pruned(fragment INTEGER NOT NULL, version INTEGER NOT NULL, tokens INTEGER NOT NULL,"
    " step INTEGER NOT NULL, PRIMARY KEY(fragment, version)) WITHOUT ROWID;"
    "CREATE TABLE pruned_leases(fragment INTEGER NOT NULL, version INTEGER NOT NULL, uid TEXT NOT NULL,"
    " nonce TEXT NOT NULL, lease INTEGER NOT NULL, cursor INTEGER NOT NULL);"
    "INSERT INTO meta SELECT 'keeps_history', EXISTS(SELECT 1 FROM epochs);";

static const char retention_tables[] =
    "CREATE TABLE good_checkpoints(id INTEGER PRIMARY KEY);"
    "CREATE TABLE rollbacks(seq INTEGER PRIMARY KEY, target INTEGER NOT NULL, newest INTEGER NOT NULL);";

/* `retired` holds the counted positions of leases that were pruned, and `checkpoint_unseen` those of them that a
 * rollback to the checkpoint hands out again. */
static const char retired_tables[] =
    "CREATE TABLE retired(first INTEGER PRIMARY KEY, count INTEGER NOT NULL);"
    "CREATE TABLE checkpoint_unseen(id INTEGER NOT NULL, first INTEGER NOT NULL, count INTEGER NOT NULL,"
    " PRIMARY KEY(id, first)) WITHOUT ROWID;"
    "DROP VIEW coverage;"
    "CREATE VIEW coverage AS SELECT first, counted AS count, 'counted' AS what, lease, learner FROM leases"
    " WHERE counted > 0 UNION ALL SELECT first + counted, count - counted, 'leased', lease, learner FROM leases"
    " WHERE state = 'held' AND count > counted UNION ALL SELECT first, count, 'queued', 0, -1 FROM returned"
    " UNION ALL SELECT first, count, 'dropped', 0, -1 FROM dropped"
    " UNION ALL SELECT first, count, 'counted', 0, -1 FROM retired;";

static const char earlier_layouts[] =
    "CREATE TABLE earlier_layouts(last_checkpoint INTEGER PRIMARY KEY, tensors BLOB NOT NULL);";

/* The counter `orthogonalizes` was 1 for what is now DL_STAGE_PRETRAINING. */
static const char stage_tables[] =
    "CREATE TABLE checkpoint_stages(id INTEGER PRIMARY KEY, stage INTEGER NOT NULL, job_steps REAL NOT NULL);"
    "UPDATE counters SET name = 'stage' WHERE name = 'orthogonalizes';";

/* syncer/store/bookmarks.c explains the holders. */
static const char bookmark_tables[] =
    "CREATE TABLE bookmarks(id INTEGER PRIMARY KEY, key INTEGER NOT NULL, position INTEGER NOT NULL,"
    " state BLOB NOT NULL, UNIQUE(key, position));"
    "CREATE TABLE held_bookmarks(holder INTEGER NOT NULL, bookmark INTEGER NOT NULL);";

static const struct migration {
    int schema; /* The migration runs on databases below this schema. */
    const char *sql;
    const char *unless; /* Optional query; a result other than 0 skips the migration. */
} migrations[] = {
    {3, version_tables, NULL},
    {3, learner_tables, NULL},
    {3, counter_tables, NULL},
    {3, ledger_tables, NULL},
    {3, checkpoint_tables, NULL},
    {4, rename_trace, "SELECT count(*) = 0 FROM sqlite_master WHERE name = 'trace'"},
    {5, unversioned_tables, NULL},
    {5, "ALTER TABLE participants ADD COLUMN trimmed REAL NOT NULL DEFAULT 0",
     "SELECT count(*) FROM pragma_table_info('participants') WHERE name = 'trimmed'"},
    {5, trace_aliases, NULL},
    {5, "ALTER TABLE participants ADD COLUMN skips_buffers INTEGER NOT NULL DEFAULT 0", NULL},
    {6, momentum_columns, NULL},
    {7, delta_columns, NULL},
    {7, pruned_tables, NULL},
    {8, "ALTER TABLE commits ADD COLUMN raw REAL NOT NULL DEFAULT 0", NULL},
    {9, "ALTER TABLE commits ADD COLUMN slow_decay REAL NOT NULL DEFAULT 0", NULL},
    {10, retention_tables, NULL},
    {10, retired_tables, NULL},
    {10, earlier_layouts, NULL},
    {10, "INSERT INTO meta SELECT 'last_epoch_before_10', coalesce(max(epoch), 0) FROM epochs", NULL},
    {10, stage_tables, NULL},
    {10, bookmark_tables, NULL},
    {11, "ALTER TABLE participants ADD COLUMN sum INTEGER NOT NULL DEFAULT 0", NULL},
    {11, "ALTER TABLE participants ADD COLUMN spread TEXT NOT NULL DEFAULT ''", NULL},
    /* From 12 on, the file of invitations marks the vouched ones. From 13 on, every job trusts its learners alike and
     * continues under today's merge rule. Its momentum is converted when a version is loaded (syncer/store/chain.h). */
    {13, "DELETE FROM meta WHERE key IN ('allows_different_data', 'trusted_weights')", NULL},
};

/* Leaves `out` unchanged if the query returns no row. */
static int query_int(sqlite3 *db, const char *sql, int *out)
{
    sqlite3_stmt *row = NULL;
    int code = sqlite3_prepare_v2(db, sql, -1, &row, NULL);
    if (code != SQLITE_OK) {
        return code;
    }
    if (sqlite3_step(row) == SQLITE_ROW) {
        *out = sqlite3_column_int(row, 0);
    }
    return sqlite3_finalize(row); /* Reports a failed step. */
}

int dl_tape_schema_read(sqlite3 *db, int *schema)
{
    int tables = 0;
    int code = query_int(db, "SELECT count(*) FROM sqlite_master", &tables);
    *schema = tables == 0 ? DL_TAPE_SCHEMA_NONE : -1;
    if (code != SQLITE_OK || tables == 0) {
        return code;
    }
    return query_int(db, "SELECT value FROM meta WHERE key = 'schema' AND CAST(value AS INTEGER) > 0", schema);
}

enum dl_rc dl_tape_schema_check(int schema, const char *folder, struct dl_err *err)
{
    if (schema == DL_TAPE_SCHEMA_NONE || (schema >= DL_TAPE_SCHEMA_OLDEST && schema <= DL_TAPE_SCHEMA)) {
        return DL_OK;
    }
    if (schema < 0) {
        return dl_err_set(err, DL_EINVAL, "%s/tape.db has no valid schema number: restore it from a backup", folder);
    }
    return dl_err_set(err, DL_EINVAL, "state folder %s has schema %d, this program knows %d to %d: %s", folder, schema,
                      DL_TAPE_SCHEMA_OLDEST, DL_TAPE_SCHEMA,
                      schema > DL_TAPE_SCHEMA ? "open it with a newer version"
                                              : "export its weights with the version that wrote it");
}

static int apply(sqlite3 *db, const struct migration *migration)
{
    int skip = 0;
    int code = migration->unless != NULL ? query_int(db, migration->unless, &skip) : SQLITE_OK;
    return code == SQLITE_OK && skip == 0 ? sqlite3_exec(db, migration->sql, NULL, NULL, NULL) : code;
}

int dl_tape_schema_migrate_to(sqlite3 *db, int schema, int target)
{
    if (schema == target) {
        return SQLITE_OK;
    }
    for (size_t i = 0; i < DL_COUNT_OF(migrations); i++) {
        bool is_due = migrations[i].schema > schema && migrations[i].schema <= target;
        int code = is_due ? apply(db, &migrations[i]) : SQLITE_OK;
        if (code != SQLITE_OK) {
            return code;
        }
    }
    char sql[64];
    snprintf(sql, sizeof sql, "INSERT OR REPLACE INTO meta VALUES('schema', %d)", target);
    return sqlite3_exec(db, sql, NULL, NULL, NULL);
}

int dl_tape_schema_migrate(sqlite3 *db, int schema)
{
    return dl_tape_schema_migrate_to(db, schema, DL_TAPE_SCHEMA);
}
