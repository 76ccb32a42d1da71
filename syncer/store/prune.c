/* Keeps tape.db within its window, by deleting the oldest rows of `commits`, `participants`, `entries` and
 * `events`. retire.c then does the same for leases.
 *
 * A rollback still has to know what the history of a checkpoint has merged (rollback.c). So deleted participants are
 * summed up in `pruned` and `pruned_leases`, under the next bound: a version at which such a history can end. */
#include "common/mem.h"
#include "syncer/store/internal.h"
#include "syncer/store/retire.h"
#include "syncer/store/sql.h"

/* A pass takes 1/32 of each fragment's versions, but none that can still be pinned or recovered. After a
 * failover the versions do not begin at 1. */
static const char choose_cuts[] =
    "CREATE TEMP TABLE cuts AS SELECT fragment, low, min(low + (high - low) / 32 + 1, in_use - 1) AS cut FROM ("
    " SELECT fragment, max(version) AS high,"
    "  coalesce((SELECT max(version) FROM pruned WHERE fragment = c.fragment),"
    "   (SELECT min(version) - 1 FROM commits WHERE fragment = c.fragment)) AS low,"
    "  coalesce((SELECT version FROM commits INDEXED BY commits_kept_versions WHERE fragment = c.fragment AND kept = 1"
    "   AND file <> '' ORDER BY version DESC LIMIT 1 OFFSET 1), 0) AS in_use"
    " FROM commits c INDEXED BY commits_kept_versions WHERE kept = 1 GROUP BY fragment) WHERE cut > low;";
_Static_assert(SY_STORE_KEEP == 2, "`in_use` is the oldest of the whole files that are kept");

static const char find_bounds[] =
    "CREATE TEMP TABLE repeated AS SELECT r.* FROM cuts CROSS JOIN commits r USING(fragment) WHERE recovered = 1;"
    "CREATE TEMP TABLE bounds(fragment, version, PRIMARY KEY(fragment, version)) WITHOUT ROWID;"
    "INSERT OR IGNORE INTO bounds SELECT fragment, cut FROM cuts"
    " UNION ALL SELECT fragment, version FROM checkpoint_fragments"
    " UNION ALL SELECT fragment, version FROM repeated UNION ALL SELECT fragment, version - 1 FROM repeated"
    " UNION ALL SELECT o.fragment, o.version FROM repeated r CROSS JOIN commits o USING(fragment, hash, round);";

#define BOUND "(SELECT min(b.version) FROM bounds b WHERE b.fragment = p.fragment AND b.version >= p.version)"
#define CUT_PARTICIPANTS " FROM cuts CROSS JOIN participants p USING(fragment) WHERE version <= cut"
#define OF_CUT_FRAGMENTS " WHERE fragment IN (SELECT fragment FROM cuts)"

/* Earlier sums are folded again, since the checkpoints that separated them may be gone. The row of the cut exists even
 * without participants: it says where the tape's full history begins. */
static const char sum_work[] =
    "CREATE TEMP TABLE sums AS SELECT fragment, " BOUND " AS bound, sum(tokens), max(step) FROM ("
    " SELECT fragment, version, " SY_STORE_COUNTED_TOKENS " AS tokens, step" CUT_PARTICIPANTS
    " UNION ALL SELECT fragment, cut, 0, 0 FROM cuts UNION ALL SELECT * FROM pruned" OF_CUT_FRAGMENTS
    ") p GROUP BY 1, 2;"
    "DELETE FROM pruned" OF_CUT_FRAGMENTS "; INSERT INTO pruned SELECT * FROM sums;";

/* A lease that was counted in full is implied by a later one of its process. Only shard 0 has leases, or needs this. */
static const char sum_leases[] =
    "CREATE TEMP TABLE cursors AS SELECT fragment, " BOUND " AS bound, uid, nonce, lease, max(cursor) AS cursor FROM ("
    " SELECT fragment, version, uid, nonce, lease, cursor" CUT_PARTICIPANTS
    " AND lease > 0 UNION ALL SELECT * FROM pruned_leases" OF_CUT_FRAGMENTS ") p GROUP BY 1, 2, 3, 4, 5;"
    "DELETE FROM pruned_leases" OF_CUT_FRAGMENTS ";"
    "INSERT INTO pruned_leases SELECT fragment, bound, uid, nonce, lease, cursor FROM"
    " (SELECT *, max(lease) OVER (PARTITION BY fragment, bound, uid, nonce) AS last FROM cursors)"
    " JOIN leases l USING(lease, uid, nonce) WHERE lease = last OR l.counted < l.count;";

/* A process's entries go up to the first update that it applied from the versions that stay. */
static const char delete_rows[] =
    "DELETE FROM participants WHERE (fragment, version) IN (SELECT fragment, version" CUT_PARTICIPANTS ");"
    "DELETE FROM commits WHERE (fragment, version) IN (SELECT fragment, version FROM cuts CROSS JOIN commits"
    " USING(fragment) WHERE version <= cut AND kept = 0 EXCEPT SELECT * FROM bounds);"
    "CREATE TEMP TABLE firsts AS SELECT id, coalesce((SELECT seq FROM entries e WHERE incarnation = id"
    " AND kind = 'apply' AND a > (SELECT max(version) FROM pruned WHERE fragment = e.fragment) ORDER BY seq LIMIT 1),"
    " recorded + 1) AS first FROM incarnations;"
    "DELETE FROM entries WHERE (incarnation, seq) IN (SELECT id, seq FROM firsts CROSS JOIN entries"
    " ON incarnation = id AND seq < first);";

/* One event stays for each KiB of the window (?1), and all rollbacks. Processes go once nothing refers to them. */
static const char delete_events[] =
    "DELETE FROM events WHERE seq <= (SELECT max(seq) FROM events) - ?1 / 1024 AND kind <> 'rolled_back';"
    "DELETE FROM incarnations WHERE id < (SELECT max(id) FROM incarnations) - (SELECT count(*) FROM members)"
    " AND (uid, nonce) NOT IN (SELECT uid, nonce FROM members)"
    " AND NOT EXISTS(SELECT 1 FROM entries WHERE incarnation = id);";

static const char drop_tables[] =
    "DROP TABLE repeated; DROP TABLE bounds; DROP TABLE sums; DROP TABLE cursors; DROP TABLE firsts;";

static enum dl_rc prune(struct sy_store *store, struct dl_err *err)
{
    static const char *const steps[] = {find_bounds, sum_work, sum_leases, delete_rows, drop_tables};
    uint64_t cuts = 0;
    enum dl_rc rc = sy_store_db_check_epoch(store, err);
    rc = rc == DL_OK ? exec(store, choose_cuts, "pruning", err) : rc;
    rc = rc == DL_OK ? read_number(store, "SELECT count(*) FROM cuts", &cuts, err) : rc;
    for (size_t i = 0; rc == DL_OK && cuts > 0 && i < DL_COUNT_OF(steps); i++) {
        rc = exec(store, steps[i], "pruning", err);
    }
    rc = rc == DL_OK ? run_each(store, delete_events, SQL_VALUES(SQL_INT(store->window_bytes)), "pruning", err) : rc;
    rc = rc == DL_OK && cuts > 0 && store->shard == 0 ? sy_store_retire_leases(store, err) : rc;
    return rc == DL_OK ? exec(store, "DROP TABLE cuts", "pruning", err) : rc;
}

/* Bookmarks have a limit of their own, and must not displace the history. */
static enum dl_rc read_used_bytes(struct sy_store *store, uint64_t *bytes, struct dl_err *err)
{
    return read_number(store,
                       "SELECT (page_count - freelist_count) * page_size - (SELECT total(length(state)) FROM bookmarks)"
                       " FROM pragma_page_count, pragma_freelist_count, pragma_page_size",
                       bytes, err);
}

enum dl_rc sy_store_prune(struct sy_store *store, struct dl_err *err)
{
    uint64_t used = 0;
    enum dl_rc rc = store->window_bytes > 0 ? read_used_bytes(store, &used, err) : DL_OK;
    if (rc != DL_OK || used <= DL_MAX(store->window_bytes, store->prune_above_bytes)) {
        return rc;
    }
    rc = exec(store, "BEGIN IMMEDIATE", "starting a transaction", err);
    rc = rc == DL_OK ? sy_store_db_end(store, prune(store, err), err) : rc;
    uint64_t left = used;
    rc = rc == DL_OK ? read_used_bytes(store, &left, err) : rc;
    store->prune_above_bytes = left + left / 128; /* What must stay can exceed the window. */
    return rc;
}
