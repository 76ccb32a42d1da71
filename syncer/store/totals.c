/* Counters of the job and of its learner processes in tape.db. They are written with every commit, and read when
 * the folder is opened. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "syncer/store/internal.h"
#include "syncer/store/sql.h"

#define COUNTERS_MAX (DL_VERDICT_COUNT + SY_STORE_LEAVES + SY_EVIDENCE_WORDS + 45)
#define FRAGMENT_TOKENS "fragment_tokens." /* Followed by the fragment's position among the shard's. */

/* --- counters that have a name ------------------------------------------------------------------------------------ */

struct counter {
    char name[40];
    void *value; /* A uint64_t, or a double whose bits are stored. */
};

static const char *const leave_names[SY_STORE_LEAVES] = {"goodbye", "preempted", "lost", "superseded", "protocol"};

static void add(struct counter *counters, uint32_t *count, const char *group, const char *name, void *value)
{
    snprintf(counters[*count].name, sizeof counters[*count].name, "%s%s", group, name);
    counters[(*count)++].value = value;
}

/* Lists the counters that are not columns of table `totals`. */
static uint32_t list(struct sy_store_totals *totals, struct counter counters[COUNTERS_MAX])
{
    uint32_t count = 0;
    add(counters, &count, "", "tokens_merged_sum", &totals->tokens_merged_sum);
    add(counters, &count, "", "tokens_surplus", &totals->tokens_surplus);
    add(counters, &count, "", "tokens_trained", &totals->tokens_trained);
    add(counters, &count, "", "has_fragment_tokens", &totals->has_fragment_tokens);
    add(counters, &count, "", "step", &totals->step);
    add(counters, &count, "", "joins", &totals->joins);
    add(counters, &count, "", "refusals", &totals->refusals);
    add(counters, &count, "", "warmup_steps", &totals->warmup_steps);
    add(counters, &count, "", "warmup_over", &totals->warmup_over);
    add(counters, &count, "", "learners_wanted", &totals->learners_wanted);
    add(counters, &count, "", "learners_written", &totals->learners_written);
    add(counters, &count, "", "busy_ns", &totals->busy_ns);
    add(counters, &count, "", "possible_ns", &totals->possible_ns);
    add(counters, &count, "", "job_steps", &totals->job_steps);
    add(counters, &count, "", "stage", &totals->stage);
    add(counters, &count, "divergence.", "syncs", &totals->divergence.syncs);
    add(counters, &count, "divergence.", "loss", &totals->divergence.loss);
    add(counters, &count, "divergence.", "first_loss", &totals->divergence.first_loss);
    add(counters, &count, "divergence.", "reference", &totals->divergence.reference);
    add(counters, &count, "divergence.", "good_norm", &totals->divergence.good_norm);
    add(counters, &count, "divergence.", "good_tokens", &totals->divergence.good_tokens);
    add(counters, &count, "divergence.", "high_syncs", &totals->divergence.high_syncs);
    add(counters, &count, "divergence.", "growth", &totals->divergence.growth);
    add(counters, &count, "divergence.", "restraint", &totals->divergence.restraint);
    add(counters, &count, "divergence.", "best", &totals->divergence.best);
    add(counters, &count, "divergence.", "usual", &totals->divergence.usual);
    add(counters, &count, "divergence.", "risen_syncs", &totals->divergence.risen_syncs);
    add(counters, &count, "divergence.", "proven_tokens", &totals->divergence.proven_tokens);
    add(counters, &count, "divergence.", "revision", &totals->divergence.revision);
    add(counters, &count, "divergence.", "rebase_syncs", &totals->divergence.rebase_syncs);
    add(counters, &count, "divergence.", "plain_syncs", &totals->divergence.plain_syncs);
    add(counters, &count, "", "last_checkpoint", &totals->last_checkpoint);
    for (uint32_t i = 0; i < SY_EVIDENCE_WORDS; i++) {
        add(counters, &count, "evidence.", sy_evidence_names[i], (char *)&totals->evidence + i * sizeof(uint64_t));
    }
    for (uint32_t i = 0; i < SY_STORE_LEAVES; i++) {
        add(counters, &count, "leaves.", leave_names[i], &totals->leaves[i]);
    }
    for (uint32_t v = 0; v < DL_VERDICT_COUNT; v++) {
        add(counters, &count, "verdicts.", dl_verdict_name((enum dl_verdict)v), &totals->verdicts[v]);
    }
    return count;
}

/* Writes the counters that have changed. */
static enum dl_rc write_counters(struct sy_store *store, const struct sy_store_totals *totals, struct dl_err *err)
{
    struct sy_store_totals now = *totals, before = store->totals;
    struct counter to[COUNTERS_MAX], from[COUNTERS_MAX];
    uint32_t count = list(&now, to);
    (void)list(&before, from);
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store, "INSERT OR REPLACE INTO counters VALUES(?, ?)", &statement, err);
    for (uint32_t i = 0; rc == DL_OK && i < count; i++) {
        uint64_t value;
        memcpy(&value, to[i].value, sizeof value);
        if (memcmp(&value, from[i].value, sizeof value) != 0) {
            SQL_BIND(statement, SQL_TEXT(to[i].name), SQL_INT(value));
            rc = run(store, statement, "writing counters", err);
        }
    }
    for (uint32_t i = 0; rc == DL_OK && i < DL_SPEC_FRAGMENTS_MAX; i++) {
        if (now.fragment_tokens[i] != before.fragment_tokens[i]) {
            char name[sizeof to->name];
            snprintf(name, sizeof name, FRAGMENT_TOKENS "%u", i);
            SQL_BIND(statement, SQL_TEXT(name), SQL_INT(now.fragment_tokens[i]));
            rc = run(store, statement, "writing counters", err);
        }
    }
    return rc;
}

void sy_store_totals_set(struct sy_store_totals *totals, const char *name, uint64_t value)
{
    if (strncmp(name, FRAGMENT_TOKENS, strlen(FRAGMENT_TOKENS)) == 0) {
        unsigned long local = strtoul(name + strlen(FRAGMENT_TOKENS), NULL, 10);
        if (local < DL_SPEC_FRAGMENTS_MAX) {
            totals->fragment_tokens[local] = value;
        }
        return;
    }
    struct counter counters[COUNTERS_MAX];
    for (uint32_t i = list(totals, counters); i-- > 0;) {
        if (strcmp(counters[i].name, name) == 0) {
            memcpy(counters[i].value, &value, sizeof value);
        }
    }
}

static enum dl_rc read_counters(struct sy_store *store, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store, "SELECT name, value FROM counters", &statement, err);
    int code = rc == DL_OK ? sqlite3_step(statement) : SQLITE_DONE;
    for (; code == SQLITE_ROW; code = sqlite3_step(statement)) {
        sy_store_totals_set(&store->totals, (const char *)sqlite3_column_text(statement, 0), column_u64(statement, 1));
    }
    return rc != DL_OK || code == SQLITE_DONE ? rc : db_fail(store, "reading counters", err);
}

static enum dl_rc read_time(struct sy_store *store, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store, "SELECT coalesce(max(wall_ns), 0) FROM commits", &statement, err);
    if (rc == DL_OK && sqlite3_step(statement) != SQLITE_ROW) {
        return db_fail(store, "reading when the last version was committed", err);
    }
    store->totals.wall_ns = rc == DL_OK ? sqlite3_column_int64(statement, 0) : 0;
    return rc;
}

/* --- evaluations -------------------------------------------------------------------------------------------------- */

static enum dl_rc write_evaluation(struct sy_store *store, const char *which, const struct sy_store_evaluation *now,
                                   const struct sy_store_evaluation *before, struct dl_err *err)
{
    if (!now->known || (before->known && before->tokens == now->tokens && before->hash == now->hash)) {
        return DL_OK;
    }
    return run_each(
        store, "INSERT OR REPLACE INTO evaluations VALUES(?, ?, ?, ?, ?)",
        SQL_VALUES(SQL_TEXT(which), SQL_REAL(now->loss), SQL_INT(now->tokens), SQL_INT(now->round), SQL_HEX(now->hash)),
        "writing an evaluation", err);
}

static enum dl_rc read_evaluations(struct sy_store *store, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc =
        prepare(store, "SELECT which = 'first', loss, tokens, round, hash FROM evaluations", &statement, err);
    int code = rc == DL_OK ? sqlite3_step(statement) : SQLITE_DONE;
    for (; code == SQLITE_ROW; code = sqlite3_step(statement)) {
        struct sy_store_evaluation *to =
            sqlite3_column_int(statement, 0) != 0 ? &store->totals.first_evaluation : &store->totals.last_evaluation;
        *to = (struct sy_store_evaluation){.known = true,
                                           .loss = sqlite3_column_double(statement, 1),
                                           .tokens = column_u64(statement, 2),
                                           .round = column_u64(statement, 3),
                                           .hash = column_hex(statement, 4)};
    }
    return rc != DL_OK || code == SQLITE_DONE ? rc : db_fail(store, "reading evaluations", err);
}

/* --- totals ------------------------------------------------------------------------------------------------------- */

enum dl_rc sy_store_totals_write(struct sy_store *store, const struct sy_store_totals *totals, struct dl_err *err)
{
    enum dl_rc rc =
        run_each(store, "INSERT OR REPLACE INTO totals VALUES(1, ?, ?, ?, ?, ?)",
                 SQL_VALUES(SQL_INT(totals->next_round), SQL_INT(totals->rounds_merged), SQL_INT(totals->tokens),
                            SQL_INT(totals->tokens_merged), SQL_INT(totals->next_admission)),
                 "writing totals", err);
    if (rc == DL_OK) {
        rc = write_counters(store, totals, err);
    }
    if (rc == DL_OK) {
        rc = write_evaluation(store, "first", &totals->first_evaluation, &store->totals.first_evaluation, err);
    }
    if (rc == DL_OK) {
        rc = write_evaluation(store, "last", &totals->last_evaluation, &store->totals.last_evaluation, err);
    }
    return rc;
}

enum dl_rc sy_store_totals_read(struct sy_store *store, struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(
        store, "SELECT next_round, rounds_merged, tokens, tokens_merged, next_admission FROM totals", &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    int code = sqlite3_step(statement);
    if (code == SQLITE_ROW) {
        store->totals = (struct sy_store_totals){.next_round = column_u64(statement, 0),
                                                 .rounds_merged = column_u64(statement, 1),
                                                 .tokens = column_u64(statement, 2),
                                                 .tokens_merged = column_u64(statement, 3),
                                                 .next_admission = column_u64(statement, 4)};
    } else if (code != SQLITE_DONE) {
        return db_fail(store, "reading totals", err);
    }
    uint64_t first = (store->epoch - 1) * SY_STORE_ADMISSIONS_PER_EPOCH + 1;
    store->totals.next_admission = DL_MAX(store->totals.next_admission, first);
    rc = read_counters(store, err);
    rc = rc == DL_OK ? read_time(store, err) : rc;
    return rc == DL_OK ? read_evaluations(store, err) : rc;
}

/* --- members ------------------------------------------------------------------------------------------------------ */

/* Deletes the rows of old learner processes. Nobody needs their counters; that they existed stays in
 * `participants` and `events`. */
static enum dl_rc prune(struct sy_store *store, struct dl_err *err)
{
    return run_each(store,
                    "DELETE FROM members WHERE born <="
                    " (SELECT born FROM members ORDER BY born DESC LIMIT 1 OFFSET ?)",
                    SQL_VALUES(SQL_INT(SY_STORE_MEMBERS_MAX)), "forgetting old members", err);
}

enum dl_rc sy_store_members_write(struct sy_store *store, const struct sy_store_member *members, uint32_t count,
                                  struct dl_err *err)
{
    if (count == 0) {
        return DL_OK;
    }
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store, "INSERT OR REPLACE INTO members VALUES(?, ?, ?, ?, ?, ?, ?, ?, ?)", &statement, err);
    for (uint32_t i = 0; rc == DL_OK && i < count; i++) {
        const struct sy_store_member *member = &members[i];
        SQL_BIND(statement, SQL_TEXT(member->uid), SQL_HEX(member->nonce), SQL_INT(member->learner),
                 SQL_INT(member->born), SQL_INT(member->admission), SQL_INT(member->step), SQL_INT(member->tokens),
                 SQL_INT(member->pushes_merged), SQL_INT(member->has_left));
        rc = run(store, statement, "writing members", err);
    }
    return rc == DL_OK ? prune(store, err) : rc;
}

static enum dl_rc read_members(struct sy_store *store, struct sy_store_member *members, uint32_t most, uint32_t *count,
                               struct dl_err *err)
{
    AUTO_STATEMENT *statement = NULL;
    enum dl_rc rc = prepare(store,
                            "SELECT uid, nonce, learner, born, admission, step, tokens, merged, has_left FROM members"
                            " ORDER BY born DESC LIMIT ?",
                            &statement, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(statement, SQL_INT(most));
    int code = sqlite3_step(statement);
    for (; code == SQLITE_ROW && *count < most; code = sqlite3_step(statement)) {
        struct sy_store_member *member = &members[(*count)++];
        *member = (struct sy_store_member){.nonce = column_hex(statement, 1),
                                           .learner = (uint32_t)column_u64(statement, 2),
                                           .born = column_u64(statement, 3),
                                           .admission = column_u64(statement, 4),
                                           .step = column_u64(statement, 5),
                                           .tokens = column_u64(statement, 6),
                                           .pushes_merged = column_u64(statement, 7),
                                           .has_left = sqlite3_column_int(statement, 8) != 0};
        snprintf(member->uid, sizeof member->uid, "%s", (const char *)sqlite3_column_text(statement, 0));
    }
    return code == SQLITE_DONE || code == SQLITE_ROW ? DL_OK : db_fail(store, "reading members", err);
}

enum dl_rc sy_store_members(struct sy_store *store, struct sy_store_member *members, uint32_t most, uint32_t *count,
                            struct dl_err *err)
{
    *count = 0;
    pthread_mutex_lock(&store->lock);
    enum dl_rc rc = read_members(store, members, most, count, err);
    pthread_mutex_unlock(&store->lock);
    return rc;
}
