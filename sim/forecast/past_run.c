/* Works out from the tape of shard 0 how long steps took, and who was away when (past_run.h). */
#include "sim/forecast/past_run.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/mem.h"
#include "common/os/file.h"
#include "common/tape_db.h"
#include "common/text/json.h"

#define PATH_MAX_BYTES 4096
#define STATUS_BYTES_MAX (4u << 20)
#define WINDOW_STEPS 20
#define WINDOWS_MAX 100000
#define SPREAD_MAX 0.5

struct tape {
    struct dl_tape_db db;
    const char *folder;
    struct sim_past_run *run;
    int64_t first_ns;               /* When the first learner joined. */
    double busy_seconds;            /* Time that all learners computed. */
    double alive[SIM_LEARNERS_MAX]; /* Seconds in which each learner could train, ... */
    double steps[SIM_LEARNERS_MAX]; /* ... and the steps that it made in them. */
};

/* --- the run as a whole ------------------------------------------------------------------------------------------- */

static enum dl_rc read_job(struct tape *tape, struct dl_err *err)
{
    struct dl_layout *layout = NULL;
    enum dl_rc rc = dl_tape_db_job(&tape->db, &tape->run->spec, err);
    tape->run->past.spec = tape->run->spec;
    rc = rc == DL_OK ? dl_tape_db_layout(&tape->db, &layout, err) : rc;
    tape->run->parameters = layout == NULL ? 0 : (double)layout->elements;
    dl_layout_free(layout);
    return rc;
}

static enum dl_rc read_totals(struct tape *tape, struct dl_err *err)
{
    struct sim_past *past = &tape->run->past;
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc = dl_tape_db_query(
        &tape->db,
        "SELECT (SELECT min(wall_ns) FROM events WHERE kind = 'join' AND text = 'learner'),"
        " (SELECT max(wall_ns) FROM commits WHERE round > 0), t.tokens, t.tokens_merged, t.rounds_merged,"
        " (SELECT value FROM counters WHERE name = 'busy_ns'), (SELECT value FROM counters WHERE name = 'possible_ns'),"
        " coalesce((SELECT value FROM counters WHERE name = 'warmup_steps'),"
        " (SELECT value FROM meta WHERE key = 'warmup_steps')), (SELECT max(seq) > count(*) FROM events),"
        " coalesce((SELECT value FROM counters WHERE name = 'tokens_trained'), t.tokens) FROM totals t",
        &row, err);
    if (rc != DL_OK) {
        return rc;
    }
    if (sqlite3_step(row) != SQLITE_ROW || sqlite3_column_type(row, 1) == SQLITE_NULL ||
        sqlite3_column_double(row, 2) <= 0) {
        return dl_err_set(err, DL_ENOTFOUND, "%s has merged nothing yet: there is nothing to compare with",
                          tape->folder);
    }
    if (sqlite3_column_int(row, 8) != 0) {
        return dl_err_set(err, DL_ENOTFOUND, "the tape of %s no longer has the run's first events: use a shorter run",
                          tape->folder);
    }
    tape->first_ns = sqlite3_column_int64(row, 0);
    double seconds = (double)(sqlite3_column_int64(row, 1) - tape->first_ns) / 1e9;
    tape->busy_seconds = sqlite3_column_double(row, 5) / 1e9;
    double tokens = sqlite3_column_double(row, 9);
    past->truth = (struct sim_outcome){.seconds = seconds,
                                       .tokens_per_second = tokens / seconds,
                                       .goodput = sqlite3_column_double(row, 5) / sqlite3_column_double(row, 6),
                                       .merged = sqlite3_column_double(row, 3) / tokens,
                                       .rounds = sqlite3_column_double(row, 4)};
    past->tokens = (uint64_t)sqlite3_column_double(row, 2);
    past->warmup_steps = (uint32_t)sqlite3_column_int64(row, 7);
    return DL_OK;
}

/* Each shard counts only the rounds of its own fragments, while the prediction is for all fragments. */
static enum dl_rc add_rounds(struct tape *tape, uint32_t shard, struct dl_err *err)
{
    char state[PATH_MAX_BYTES];
    struct dl_tape_db db = {0};
    sqlite3_stmt *row = NULL;
    snprintf(state, sizeof state, "%s/state/shard-%u", tape->folder, shard);
    enum dl_rc rc = dl_tape_db_open(&db, state, err);
    rc = rc == DL_OK ? dl_tape_db_query(&db, "SELECT total(rounds_merged) FROM totals", &row, err) : rc;
    if (rc == DL_OK && sqlite3_step(row) != SQLITE_ROW) {
        rc = dl_tape_db_fail(&db, "totals", err);
    }
    tape->run->past.truth.rounds += rc == DL_OK ? sqlite3_column_double(row, 0) : 0;
    sqlite3_finalize(row);
    dl_tape_db_close(&db);
    return rc;
}

/* --- who was there when ------------------------------------------------------------------------------------------- */

struct life { /* One process of a learner; seconds since the first join. */
    uint32_t learner;
    double joined, ready, ended; /* `ready`: it had taken over a neighbour's state. */
    double steps;
};

/* A learner's processes come in their order. `previous` NULL: this is its first one. */
static enum dl_rc take_life(struct tape *tape, const struct life *life, bool is_first, struct dl_err *err)
{
    struct sim_past *past = &tape->run->past;
    if (is_first) {
        past->learner[life->learner].joined_seconds = life->joined;
    } else if (past->loss_count > 0 && past->losses[past->loss_count - 1].learner == life->learner) {
        struct sim_past_loss *loss = &past->losses[past->loss_count - 1];
        loss->away_seconds = DL_MAX(life->joined - loss->at_seconds, 0);
    }
    past->learners = DL_MAX(past->learners, life->learner + 1);
    tape->alive[life->learner] += DL_MAX(DL_MIN(life->ended, past->truth.seconds) - life->ready, 0);
    tape->steps[life->learner] += life->steps;
    if (life->ended < past->truth.seconds) {
        struct sim_past_loss *losses = realloc(past->losses, (past->loss_count + 1) * sizeof *losses);
        if (losses == NULL) {
            return dl_err_set(err, DL_ENOMEM, "no memory for the losses of a run");
        }
        past->losses = losses;
        losses[past->loss_count++] =
            (struct sim_past_loss){.at_seconds = life->ended, .away_seconds = -1, .learner = life->learner};
    }
    return DL_OK;
}

static int by_time(const void *a, const void *b)
{
    const struct sim_past_loss *one = a, *other = b;
    return (one->at_seconds > other->at_seconds) - (one->at_seconds < other->at_seconds);
}

static double seconds_of(const struct tape *tape, sqlite3_stmt *row, int column, double otherwise)
{
    bool is_there = sqlite3_column_type(row, column) != SQLITE_NULL;
    return is_there ? (double)(sqlite3_column_int64(row, column) - tape->first_ns) / 1e9 : otherwise;
}

static enum dl_rc read_lives(struct tape *tape, struct dl_err *err)
{
    struct sim_past *past = &tape->run->past;
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc = dl_tape_db_query(
        &tape->db,
        "SELECT j.learner, min(j.wall_ns), (SELECT min(r.wall_ns) FROM events r WHERE r.kind = 'recovered'"
        " AND r.admission = j.admission), (SELECT max(e.wall_ns) FROM events e WHERE e.uid = j.uid AND e.seq > j.seq"
        " AND e.kind NOT IN ('join', 'recovered')), (SELECT sum(m.step) FROM members m WHERE m.uid = j.uid)"
        " FROM events j WHERE j.kind = 'join' AND j.text = 'learner' GROUP BY j.uid ORDER BY j.learner, 2",
        &row, err);
    int64_t last = -1;
    double takeovers = 0;
    int code = rc == DL_OK ? sqlite3_step(row) : SQLITE_DONE;
    for (; rc == DL_OK && code == SQLITE_ROW; code = sqlite3_step(row)) {
        int64_t learner = sqlite3_column_int64(row, 0);
        if (learner < 0 || learner >= SIM_LEARNERS_MAX) {
            return dl_err_set(err, DL_EINVAL, "%s had a learner %lld: ids below %d can be simulated", tape->folder,
                              (long long)learner, SIM_LEARNERS_MAX);
        }
        struct life life = {.learner = (uint32_t)learner, .joined = seconds_of(tape, row, 1, 0)};
        life.ready = seconds_of(tape, row, 2, life.joined);
        life.ended = seconds_of(tape, row, 3, past->truth.seconds);
        life.steps = sqlite3_column_double(row, 4);
        takeovers += life.ready > life.joined ? 1 : 0;
        past->takeover_seconds += life.ready - life.joined;
        rc = take_life(tape, &life, learner != last, err);
        last = learner;
    }
    past->takeover_seconds /= DL_MAX(takeovers, 1);
    if (past->loss_count > 0) {
        qsort(past->losses, past->loss_count, sizeof *past->losses, by_time);
    }
    return rc == DL_OK && code != SQLITE_DONE ? dl_tape_db_fail(&tape->db, "events", err) : rc;
}

/* --- how long steps took ------------------------------------------------------------------------------------------ */

/* Learners measure for how long they compute, and the tape has the sum. It is shared out by how many steps each of them
 * made in its time. */
static void take_steps(struct tape *tape)
{
    struct sim_past *past = &tape->run->past;
    double alive = 0, steps = 0;
    for (uint32_t n = 0; n < past->learners; n++) {
        alive += tape->steps[n] > 0 ? tape->alive[n] : 0;
        steps += tape->steps[n];
    }
    tape->run->alive_seconds = alive;
    for (uint32_t n = 0; n < past->learners && alive > 0; n++) {
        past->learner[n].step_seconds =
            tape->steps[n] > 0 ? tape->alive[n] / tape->steps[n] * tape->busy_seconds / alive : 0;
    }
    past->step_tokens =
        (uint64_t)DL_MAX(past->truth.tokens_per_second * past->truth.seconds / DL_MAX(steps, 1) + 0.5, 1);
}

static int by_size(const void *a, const void *b)
{
    double one = *(const double *)a, other = *(const double *)b;
    return (one > other) - (one < other);
}

/* Median distance from the median, as a standard deviation. */
static double deviation(double *values, size_t count)
{
    qsort(values, count, sizeof *values, by_size);
    double median = values[count / 2];
    for (size_t i = 0; i < count; i++) {
        values[i] = fabs(values[i] - median);
    }
    qsort(values, count, sizeof *values, by_size);
    return 1.4826 * values[count / 2];
}

/* Merges tell at what time a learner had come how far. How much the time of some steps together varies is taken for the
 * spread of each: machines are slow for a while rather than for a step. */
static enum dl_rc read_spread(struct tape *tape, struct dl_err *err)
{
    struct sim_past *past = &tape->run->past;
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc =
        dl_tape_db_query(&tape->db,
                         "SELECT p.admission, p.learner, p.step, min(c.wall_ns) FROM participants p"
                         " JOIN commits c USING(fragment, version) WHERE c.round > 0 GROUP BY 1, 2, 3 ORDER BY 1, 3",
                         &row, err);
    DL_AUTO_FREE double *values = malloc(WINDOWS_MAX * sizeof *values);
    size_t count = 0;
    int64_t who = -1, from_step = 0, from_ns = 0;
    while (rc == DL_OK && values != NULL && count < WINDOWS_MAX && sqlite3_step(row) == SQLITE_ROW) {
        int64_t step = sqlite3_column_int64(row, 2), at_ns = sqlite3_column_int64(row, 3);
        double usual = past->learner[sqlite3_column_int64(row, 1) % SIM_LEARNERS_MAX].step_seconds;
        bool is_same = sqlite3_column_int64(row, 0) == who;
        if (is_same && step - from_step < WINDOW_STEPS) {
            continue;
        }
        if (is_same && usual > 0) {
            double steps = (double)(step - from_step);
            values[count++] = (double)(at_ns - from_ns) / 1e9 / steps / usual;
        }
        who = sqlite3_column_int64(row, 0);
        from_step = step;
        from_ns = at_ns;
    }
    past->step_spread = count > 2 ? fmin(deviation(values, count), SPREAD_MAX) : 0;
    return rc;
}

/* How long pushes, merges and commits took lately, in the syncer's last status. Without one the simulation's own times
 * hold. */
static void read_status(struct tape *tape)
{
    struct sim_past *past = &tape->run->past;
    char path[PATH_MAX_BYTES];
    snprintf(path, sizeof path, "%s/status.json", tape->db.folder);
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    cJSON *tree = NULL;
    struct dl_err err;
    if (dl_file_read(path, STATUS_BYTES_MAX, &text, &size, &err) == DL_OK &&
        dl_json_parse(text, size, &tree, &err) == DL_OK) {
        const cJSON *recent = cJSON_GetObjectItemCaseSensitive(tree, "recent");
        past->merge_seconds = dl_json_double(cJSON_GetObjectItemCaseSensitive(recent, "merge"), "median", 0);
        past->commit_seconds = dl_json_double(cJSON_GetObjectItemCaseSensitive(recent, "commit"), "median", 0);
        tape->run->push_seconds = dl_json_double(cJSON_GetObjectItemCaseSensitive(tree, "times"), "transfer", 0);
        cJSON_Delete(tree);
    }
}

/* --- all of it ---------------------------------------------------------------------------------------------------- */

static void state_path(const char *folder, const char *file, char out[PATH_MAX_BYTES])
{
    snprintf(out, PATH_MAX_BYTES, "%s/state/shard-0%s", folder, file);
}

bool sim_past_run_is_there(const char *folder)
{
    char path[PATH_MAX_BYTES];
    state_path(folder, "/tape.db", path);
    return access(path, F_OK) == 0;
}

enum dl_rc sim_past_run_read(const char *folder, struct sim_past_run *out, struct dl_err *err)
{
    *out = (struct sim_past_run){0};
    struct tape tape = {.folder = folder, .run = out};
    char state[PATH_MAX_BYTES];
    state_path(folder, "", state);
    enum dl_rc rc = dl_tape_db_open(&tape.db, state, err);
    rc = rc == DL_OK ? read_job(&tape, err) : rc;
    rc = rc == DL_OK ? read_totals(&tape, err) : rc;
    for (uint32_t shard = 1; rc == DL_OK && shard < out->spec->syncer.shards; shard++) {
        rc = add_rounds(&tape, shard, err);
    }
    rc = rc == DL_OK ? read_lives(&tape, err) : rc;
    if (rc == DL_OK) {
        take_steps(&tape);
        rc = read_spread(&tape, err);
        read_status(&tape);
    }
    if (rc != DL_OK) {
        sim_past_run_release(out);
    }
    dl_tape_db_close(&tape.db);
    return rc;
}

void sim_past_run_release(struct sim_past_run *run)
{
    free(dl_take(run->past.losses));
    dl_spec_free(dl_take(run->spec));
}
