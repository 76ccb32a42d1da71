/* Builds each part of a history with one query on the tape (tape_history.h). The column names become the JSON keys.
 * The limits keep the result within what a syncer can restore (syncer/history/history.h). */
#include "common/tape_history.h"

#include "common/mem.h"
#include "common/tape_db.h"
#include "common/text/json.h"

/* merges: one row per round. visits: one row per connection of a learner; if a crash hid its end, it ends with the
 * last round of that syncer process. buckets: the rounds in about 300 intervals. */
static const char work_tables[] =
    "BEGIN;"
    "CREATE TEMP TABLE merges AS SELECT round, fragment, version, epoch, wall_ns / 1e9 AS time, count(*) AS have,"
    " max(step) AS step, avg(version - 1 - base_version) AS behind, row_number() OVER (ORDER BY round) AS rounds,"
    " round((before + sum(sum(tokens)) OVER (ORDER BY round)) / (before + sum(sum(tokens)) OVER ())"
    " * (SELECT tokens FROM totals)) AS tokens FROM commits JOIN participants USING(fragment, version),"
    " (SELECT total(tokens) AS before FROM pruned) WHERE round > 0 GROUP BY fragment, version;"
    "CREATE INDEX temp.merges_round ON merges(round);"
    "CREATE TEMP TABLE visits AS SELECT j.learner, j.uid, j.wall_ns / 1e9 AS began,"
    " max(j.wall_ns / 1e9, coalesce(e.wall_ns / 1e9, last.time, 0)) AS ended,"
    " CASE WHEN e.kind IN ('goodbye', 'preempted', 'end') THEN 'left' ELSE 'lost' END AS state FROM events j"
    " LEFT JOIN (SELECT admission, kind, max(wall_ns) AS wall_ns FROM events"
    "  WHERE kind NOT IN ('join', 'recovered') GROUP BY admission) e USING(admission)"
    " LEFT JOIN (SELECT epoch, max(time) AS time FROM merges GROUP BY epoch) last USING(epoch)"
    " WHERE j.kind = 'join' AND j.text = 'learner';"
    "CREATE TEMP TABLE job AS SELECT spec, (SELECT min(opened_ns) / 1e9 FROM epochs) AS begun,"
    " (SELECT max(time) FROM merges) AS now FROM specs ORDER BY epoch DESC LIMIT 1;"
    "CREATE TEMP TABLE buckets AS SELECT max(time) AS time, max(tokens) AS tokens, max(step) AS step,"
    " max(rounds) AS rounds, count(*) AS closed, avg(have) AS merged, avg(behind) AS behind FROM merges, job"
    " WHERE time > begun GROUP BY CAST((now - time) / max(2, (now - begun) / 300) AS INTEGER);";

static const char head[] =
    "SELECT 1 AS format, json_extract(spec, '$.metadata.name') AS job,"
    " (SELECT value + 0 FROM meta WHERE key = 'shard') AS shard, json_extract(spec, '$.spec.syncer.shards') AS shards,"
    " 'Ended' AS phase, 'reconstructed from the event tape' AS message, now, begun, NULL AS \"from\","
    " coalesce(json_extract(spec, '$.spec.training.unit'), 'tokens') AS unit,"
    " json_extract(spec, '$.spec.training.tokenBudget') AS tokenBudget, NULL AS endsAt FROM job WHERE now > begun";

static const char intervals[] =
    "SELECT *, time - lag(time, 1, (SELECT begun FROM job)) OVER w AS seconds,"
    " (tokens - lag(tokens, 1, 0) OVER w) / (time - lag(time, 1, (SELECT begun FROM job)) OVER w) AS tokensPerSecond,"
    " (SELECT count(*) FROM visits WHERE time BETWEEN began AND ended) AS connected,"
    " NULL AS wanted, NULL AS quorum, NULL AS loss, NULL AS learnerSeconds, NULL AS absent, NULL AS training,"
    " NULL AS reportedSeconds, NULL AS goodput, NULL AS waitMerges, NULL AS waitOthers, NULL AS graceSeconds,"
    " NULL AS roundSeconds, NULL AS late, NULL AS refused, NULL AS bytesIn, NULL AS bytesOut"
    " FROM buckets WINDOW w AS (ORDER BY time) ORDER BY time";

/* ?1 is evaluations.jsonl. Quoting turns it into an array of lines, so a torn line spoils only itself. */
static const char validation[] =
    "WITH losses AS (SELECT round, loss FROM evaluations UNION ALL"
    "  SELECT json_extract(value, '$.round'), json_extract(value, '$.loss')"
    "  FROM json_each('[' || replace(json_quote(?1), '\\n', '\",\"') || ']') WHERE json_valid(value))"
    " SELECT max(coalesce(time, begun)) AS time, coalesce(tokens, 0) AS tokens, loss FROM job, losses"
    " LEFT JOIN merges ON merges.round = (SELECT max(round) FROM merges WHERE round <= losses.round)"
    " GROUP BY (coalesce(rounds, 0) * 400 + (SELECT count(*) - 1 FROM merges)) / (SELECT count(*) FROM merges)"
    " ORDER BY 1";

static const char learners[] =
    "SELECT learner, uid, NULL AS pool, NULL AS site, state, max(ended) AS seen, NULL AS tokensPerSecond,"
    " NULL AS loss, step, tokens, merged, NULL AS refused FROM visits LEFT JOIN (SELECT learner, max(step) AS step,"
    "  sum(tokens) AS tokens, sum(merged) AS merged FROM members GROUP BY learner) USING(learner) GROUP BY learner";

static const char spans[] =
    "WITH last AS (SELECT * FROM visits WHERE learner = ?1 ORDER BY began DESC LIMIT 32)"
    " SELECT time AS \"from\", lead(time) OVER (ORDER BY time) AS \"to\", state"
    " FROM (SELECT began AS time, 'training' AS state FROM last UNION ALL SELECT ended, state FROM last) ORDER BY time";

static const char rounds[] = "SELECT round, fragment, time, NULL AS need, have, NULL AS graceSeconds"
                             " FROM (SELECT * FROM merges ORDER BY round DESC LIMIT 200) ORDER BY round";
static const char round_learners[] =
    "SELECT learner FROM merges JOIN participants USING(fragment, version) WHERE round = ?1";

static const char events[] =
    "SELECT * FROM (SELECT began AS time, 'join' AS kind, learner, 'learner ' || learner || ' joined' AS text"
    "  FROM visits UNION ALL SELECT ended, replace(state, 'left', 'leave'), learner,"
    "  'learner ' || learner || ' ' || replace(state, 'lost', 'was lost') FROM visits"
    "  ORDER BY time DESC LIMIT 500) ORDER BY time";

static const char checkpoints[] =
    "SELECT (id >> 20) || '.' || (id & 0xfffff) AS id, name, wall_ns / 1e9 AS time, tokens, loss"
    " FROM checkpoints LEFT JOIN checkpoint_losses USING(id) ORDER BY wall_ns";

struct writer {
    struct dl_tape_db tape;
    struct dl_json_out json;
    enum dl_rc rc; /* The first error; queries return no rows after it. */
    struct dl_err *err;
};

static sqlite3_stmt *prepare(struct writer *w, const char *sql)
{
    sqlite3_stmt *query = NULL;
    w->rc = w->rc == DL_OK ? dl_tape_db_query(&w->tape, sql, &query, w->err) : w->rc;
    return query;
}

/* After the last row, the query is ready to run again. */
static bool next_row(struct writer *w, sqlite3_stmt *query)
{
    if (w->rc == DL_OK && sqlite3_step(query) == SQLITE_ROW) {
        return true;
    }
    if (sqlite3_reset(query) != SQLITE_OK) {
        w->rc = dl_tape_db_fail(&w->tape, "the history", w->err);
    }
    return false;
}

/* Timestamps need more digits than other numbers get. */
static void put_real(struct writer *w, const char *key, double value)
{
    if (value > 1e9) {
        dl_json_put_time(&w->json, key, value);
    } else {
        dl_json_put_rounded(&w->json, key, value);
    }
}

static void put_value(struct writer *w, const char *key, sqlite3_stmt *row, int column)
{
    switch (sqlite3_column_type(row, column)) {
    case SQLITE_INTEGER: dl_json_put_i64(&w->json, key, sqlite3_column_int64(row, column)); break;
    case SQLITE_FLOAT: put_real(w, key, sqlite3_column_double(row, column)); break;
    default: dl_json_put_text(&w->json, key, (const char *)sqlite3_column_text(row, column)); break;
    }
}

static void put_members(struct writer *w, sqlite3_stmt *row)
{
    for (int column = 0; column < sqlite3_column_count(row); column++) {
        put_value(w, sqlite3_column_name(row, column), row, column);
    }
}

static void put_column(struct writer *w, const char *key, sqlite3_stmt *query, int column)
{
    dl_json_array_begin(&w->json, key);
    while (next_row(w, query)) {
        put_value(w, NULL, query, column);
    }
    dl_json_array_end(&w->json);
}

/* Opens an object with one array per column; the caller ends it. */
static void begin_columns(struct writer *w, const char *key, sqlite3_stmt *query)
{
    dl_json_object_begin(&w->json, key);
    for (int column = 0; column < sqlite3_column_count(query); column++) {
        put_column(w, sqlite3_column_name(query, column), query, column);
    }
}

static void put_series(struct writer *w, const char *evaluations)
{
    DL_AUTO_QUERY *series = prepare(w, intervals);
    DL_AUTO_QUERY *losses = prepare(w, validation);
    if (w->rc != DL_OK) {
        return;
    }
    begin_columns(w, "intervals", series);
    dl_json_object_end(&w->json);
    SQL_BIND(losses, SQL_TEXT(evaluations != NULL ? evaluations : ""));
    begin_columns(w, "validation", losses);
    dl_json_object_end(&w->json);
}

static void put_learners(struct writer *w)
{
    DL_AUTO_QUERY *learner = prepare(w, learners);
    DL_AUTO_QUERY *its_spans = prepare(w, spans);
    dl_json_array_begin(&w->json, "learners");
    while (next_row(w, learner)) {
        dl_json_object_begin(&w->json, NULL);
        put_members(w, learner);
        SQL_BIND(its_spans, SQL_INT(sqlite3_column_int64(learner, 0)));
        begin_columns(w, "spans", its_spans);
        dl_json_object_end(&w->json);
        dl_json_object_end(&w->json);
    }
    dl_json_array_end(&w->json);
}

static void put_rounds(struct writer *w)
{
    DL_AUTO_QUERY *recent = prepare(w, rounds);
    DL_AUTO_QUERY *its_learners = prepare(w, round_learners);
    begin_columns(w, "recentRounds", recent);
    dl_json_array_begin(&w->json, "learners");
    while (next_row(w, recent)) {
        SQL_BIND(its_learners, SQL_INT(sqlite3_column_int64(recent, 0)));
        put_column(w, NULL, its_learners, 0);
    }
    dl_json_array_end(&w->json);
    dl_json_object_end(&w->json);
}

static void put_rows(struct writer *w, const char *key, const char *sql)
{
    DL_AUTO_QUERY *row = prepare(w, sql);
    dl_json_array_begin(&w->json, key);
    while (next_row(w, row)) {
        dl_json_object_begin(&w->json, NULL);
        put_members(w, row);
        dl_json_object_end(&w->json);
    }
    dl_json_array_end(&w->json);
}

static void put_head(struct writer *w)
{
    DL_AUTO_QUERY *row = prepare(w, head);
    if (next_row(w, row)) {
        put_members(w, row);
        dl_json_put_bool(&w->json, "ended", true);
    } else if (w->rc == DL_OK) {
        w->rc = dl_err_set(w->err, DL_ENOTFOUND, "%s has no merged round yet", w->tape.folder);
    }
}

enum dl_rc dl_tape_history(const char *folder, const char *evaluations, char **out, struct dl_err *err)
{
    struct writer w = {.err = err};
    w.rc = dl_tape_db_open(&w.tape, folder, err);
    if (w.rc == DL_OK && sqlite3_exec(w.tape.db, work_tables, NULL, NULL, NULL) != SQLITE_OK) {
        w.rc = dl_tape_db_fail(&w.tape, "the history", err);
    }
    dl_json_out_init(&w.json);
    dl_json_object_begin(&w.json, NULL);
    put_head(&w);
    put_series(&w, evaluations);
    put_learners(&w);
    put_rounds(&w);
    put_rows(&w, "events", events);
    put_rows(&w, "checkpoints", checkpoints);
    dl_json_object_end(&w.json);
    dl_tape_db_close(&w.tape);
    DL_AUTO_FREE char *text = dl_json_finish(&w.json);
    if (w.rc != DL_OK) {
        return w.rc;
    }
    if (text == NULL) {
        return dl_err_set(err, DL_ENOMEM, "reconstructing the history of %s: no memory", folder);
    }
    *out = dl_take(text);
    return DL_OK;
}
