/* Connects the election and the import of syncer/failover to the connections and the core (see takeover.h). */
#include "syncer/server/takeover.h"

#include <inttypes.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/wire/parts.h"
#include "syncer/failover/import.h"
#include "syncer/server/fragments.h"
#include "syncer/server/replicate.h"
#include "syncer/server/transmit.h"

#define SHOWN_NS (300 * DL_NS_PER_SECOND)

struct sy_takeover {
    const struct sy_server_options *options;
    struct sy_election election;
    struct sy_failover_record record; /* The newest one; `epoch` 0: none has come. */
    uint64_t first_version;           /* 0: nothing was imported. */
    int64_t hopeful_ns;               /* When a learner with weights was last connected. */
    int64_t seeded_ns;                /* 0: not yet. */
    char warning[DL_ERR_TEXT_MAX];
};

enum dl_rc sy_takeover_new(const struct sy_server_options *options, struct sy_takeover **out, struct dl_err *err)
{
    if (options->term == 0 || options->backup == NULL) {
        return DL_OK;
    }
    enum dl_rc rc = sy_import_discard(options->state_dir, err);
    if (rc != DL_OK || !sy_backup_is_lost(options->backup)) {
        return rc;
    }
    struct sy_takeover *takeover = calloc(1, sizeof *takeover);
    if (takeover == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting: no memory");
    }
    takeover->options = options;
    takeover->record.shard = options->shard;
    sy_election_init(&takeover->election, options->spec, dl_now_ns());
    dl_info("taking over: waiting for learners with weights term=%u seconds=%.0f", options->term,
            (double)sy_election_patience_ns(options->spec) / 1e9);
    *out = takeover;
    return DL_OK;
}

void sy_takeover_free(struct sy_takeover *takeover)
{
    if (takeover != NULL) {
        sy_failover_record_release(&takeover->record);
        free(takeover);
    }
}

/* --- the election ------------------------------------------------------------------------------------------------- */

void sy_takeover_on_hello(struct sy_conn *conn, const struct dl_wire_hello *hello)
{
    struct sy_server *server = conn->server;
    conn->state = SY_CONN_HELD;
    if (hello->role != DL_ROLE_LEARNER || conn->credential.holder == DL_HOLDER_EVALUATOR ||
        hello->shard != server->options->shard || strcmp(hello->job, server->spec->name) != 0) {
        return;
    }
    conn->failover.is_asked = true;
    sy_conn_send(conn, &(struct dl_wire_message){.type = DL_WIRE_RECORD});
}

static enum dl_rc take_record(struct sy_server *server, const char *text, struct dl_err *err)
{
    struct sy_takeover *takeover = server->takeover;
    struct sy_failover_record record = {0};
    enum dl_rc rc = sy_failover_record_decode(text, server->options->token, &record, err);
    if (rc == DL_OK && record.shard != server->options->shard) {
        rc = dl_err_set(err, DL_EPROTO, "the failover record belongs to shard %u", record.shard);
    } else if (rc == DL_OK && record.term > server->options->term) {
        rc = dl_err_set(&server->fatal, DL_ECONFLICT,
                        "this syncer has been replaced: its term is %u, and the job is at term %u",
                        server->options->term, record.term);
        *err = server->fatal;
    } else if (rc == DL_OK && sy_failover_record_is_newer(&record, &takeover->record)) {
        sy_failover_record_release(&takeover->record);
        takeover->record = record;
        takeover->election.expected = record.connected;
        return DL_OK;
    }
    sy_failover_record_release(&record);
    return rc;
}

enum dl_rc sy_takeover_on_record(struct sy_conn *conn, const struct dl_wire_record *part, struct dl_err *err)
{
    struct sy_conn_failover *failover = &conn->failover;
    enum dl_rc rc = dl_parts_join(&failover->arriving, part, err);
    if (rc != DL_OK) {
        return rc == DL_AGAIN ? DL_OK : rc;
    }
    rc = part->size > 0 ? take_record(conn->server, failover->arriving.data, err) : DL_OK;
    failover->is_asked = false;
    dl_buf_release(&failover->arriving);
    if (rc == DL_OK) {
        sy_election_add(&conn->server->takeover->election, conn->server->now_ns, &failover->offer);
    }
    return rc;
}

bool sy_takeover_is_decided(const struct sy_takeover *takeover, int64_t now_ns)
{
    return sy_election_is_over(&takeover->election, now_ns);
}

enum dl_rc sy_takeover_import(struct sy_takeover *takeover, struct dl_err *err)
{
    const struct sy_server_options *options = takeover->options;
    const struct sy_failover_record *record = &takeover->record;
    const struct sy_offer *winner = &takeover->election.winner;
    if (winner->version_sum == 0) {
        dl_warn("no learner has brought weights learners=%u", takeover->election.count);
        return DL_OK;
    }
    if (record->epoch == 0) { /* A checkpoint is older than the learners' weights, but has counters that fit it. */
        enum dl_rc rc = sy_backup_restore(options->backup, err);
        if (rc != DL_OK || !sy_backup_is_lost(options->backup)) {
            return rc;
        }
    }
    uint32_t terms = options->term - record->term;
    takeover->first_version = sy_election_first_version(&takeover->election, record->version, terms);
    takeover->hopeful_ns = dl_now_ns();
    dl_info("elected learner=%u of=%u version=%" PRIu64 " recorded_version=%" PRIu64 " tokens=%" PRIu64,
            winner->learner, takeover->election.count, winner->version_max, record->version, record->totals.tokens);
    return sy_import(options->state_dir, options->spec, record, terms, err);
}

/* --- seeding ------------------------------------------------------------------------------------------------------ */

static bool is_seeding(const struct sy_takeover *takeover)
{
    return takeover != NULL && takeover->first_version != 0 && takeover->seeded_ns == 0;
}

void sy_takeover_configure(const struct sy_server *server, struct sy_core_config *config)
{
    const struct sy_takeover *takeover = server->takeover;
    if (is_seeding(takeover)) {
        int64_t recorded_ns = takeover->record.totals.wall_ns;
        config->takeover = (struct sy_core_takeover){.first_version = takeover->first_version,
                                                     .seeder_nonce = takeover->election.winner.nonce,
                                                     .away_ns = recorded_ns > 0 ? dl_wall_ns() - recorded_ns : 0};
    }
}

void sy_takeover_on_seed(struct sy_server *server, const char *uid)
{
    struct sy_takeover *takeover = server->takeover;
    if (!is_seeding(takeover) || !sy_has_weights(server) ||
        sy_import_confirm(server->options->state_dir, &server->fatal) != DL_OK) {
        return;
    }
    takeover->seeded_ns = server->now_ns;
    sy_replicate_read_source(server);
    snprintf(takeover->warning, sizeof takeover->warning,
             DL_WARNING_FAILOVER "shard %u continues from a learner's weights. It has lost its outer momentum, guard "
                                 "statistics, event tape and local checkpoints%s%s",
             server->options->shard,
             takeover->record.epoch != 0 ? "" : ", and also its counters, data position, bans and invitations",
             server->options->keeps_artifacts && server->options->shard == 0
                 ? ". Logs and results come back only from the bucket and from running pods"
                 : "");
    sy_store_note(server->store, "failover", takeover->election.winner.learner, 0, uid, 0, takeover->warning);
    dl_warn("%s term=%u uid=%s", takeover->warning, server->options->term, uid);
}

bool sy_takeover_is_stuck(struct sy_server *server)
{
    struct sy_takeover *takeover = server->takeover;
    if (!is_seeding(takeover)) {
        return false;
    }
    for (const struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        bool has_weights = conn->state == SY_CONN_JOINED && conn->failover.offer.version_sum > 0;
        takeover->hopeful_ns = has_weights ? server->now_ns : takeover->hopeful_ns;
    }
    return server->now_ns - takeover->hopeful_ns > sy_election_patience_ns(server->spec);
}

const char *sy_takeover_warning(const struct sy_server *server)
{
    const struct sy_takeover *takeover = server->takeover;
    return takeover != NULL && server->now_ns - takeover->seeded_ns < SHOWN_NS ? takeover->warning : "";
}
