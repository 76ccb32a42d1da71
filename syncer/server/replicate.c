/* Builds failover records, and decides which learners get them when (see replicate.h).
 *
 * A record grows with the number of learners, so only a few get each one, in turn. The election takes the newest. */
#include "syncer/server/replicate.h"

#include "common/clock.h"
#include "common/mem.h"
#include "common/wire/parts.h"
#include "syncer/failover/import.h"
#include "syncer/server/access.h"
#include "syncer/server/admission.h"
#include "syncer/server/fragments.h"
#include "syncer/server/site_code.h"
#include "syncer/server/sites.h"
#include "syncer/server/totals.h"
#include "syncer/server/transmit.h"

#define COPIES 4
#define INTERVAL_MIN_NS DL_NS_PER_SECOND
#define BYTES_PER_SECOND 2048           /* What records may cost one learner's link. */
#define PER_LEASE_BYTES_MAX (16u << 10) /* Larger records are not sent with every lease. */
#define QUEUED_BYTES_MAX (64u << 10)    /* A connection with a longer queue is skipped. */

_Static_assert(DL_WIRE_RECORD_MAX + 2 * QUEUED_BYTES_MAX < SY_CONTROL_QUEUE_BYTES_MAX, "a record fits the queue");

struct sy_replication {
    char *origin;
    struct dl_buf text; /* The newest record; empty if it could not be built. */
    uint64_t serial;
    uint64_t required;     /* Every learner is to have at least this record, which has the last ban or invitation. */
    uint64_t code_changes; /* As of `origin`. */
    uint64_t access_changes, rounds; /* As of the newest record. */
    int64_t due_ns;
    bool is_from_learners;
};

enum dl_rc sy_replicate_open(struct sy_server *server, struct dl_err *err)
{
    if (!server->options->has_term || server->store == NULL) {
        return DL_OK;
    }
    server->replication = calloc(1, sizeof *server->replication);
    if (server->replication == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting: no memory");
    }
    sy_replicate_read_source(server);
    return sy_store_export_origin(server->store, &server->replication->origin, err);
}

void sy_replicate_close(struct sy_server *server)
{
    if (server->replication != NULL) {
        dl_buf_release(&server->replication->text);
        free(server->replication->origin);
        free(dl_take(server->replication));
    }
}

static bool gather(const struct sy_server *server, struct sy_failover_record *record)
{
    for (uint32_t i = 0; i < server->fragments->count; i++) {
        record->version = DL_MAX(record->version, server->fragments->held[i].frames->version);
    }
    for (const struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        record->connected += conn->state == SY_CONN_JOINED && conn->role == DL_ROLE_LEARNER;
    }
    sy_server_totals(server, &record->totals);
    record->totals.wall_ns = dl_wall_ns();
    memcpy(record->data, server->admission->data.identity, sizeof record->data);
    record->member_count = sy_server_present_members(server, &record->members);
    record->origin = strdup(server->replication->origin);
    record->generations = sy_access_text(server);
    record->invitations = dl_grants_text(sy_sites_grants(server));
    return record->members != NULL && record->origin != NULL && record->generations != NULL &&
           record->invitations != NULL && sy_core_export_ledger(server->core, &record->ledger);
}

static void build(struct sy_server *server)
{
    struct sy_replication *replication = server->replication;
    struct dl_err err = {.text = "no memory"};
    struct sy_failover_record record = {.shard = server->options->shard,
                                        .term = server->options->term,
                                        .epoch = server->epoch,
                                        .serial = ++replication->serial,
                                        .run = server->run,
                                        .sync = server->spec->sync};
    if (!gather(server, &record) ||
        sy_failover_record_encode(&record, server->options->token, &replication->text, &err) != DL_OK) {
        dl_buf_release(&replication->text);
        dl_warn_some("a failover would continue from older counters error=\"%s\"", err.text);
    }
    sy_failover_record_release(&record);
}

static bool takes_record(const struct sy_conn *conn)
{
    return conn->state == SY_CONN_JOINED && conn->role == DL_ROLE_LEARNER && conn->control_bytes <= QUEUED_BYTES_MAX;
}

static void send_record(struct sy_conn *conn)
{
    const struct sy_replication *replication = conn->server->replication;
    static struct dl_wire_message message; /* Static because it is large. Only the network thread uses it. */
    message.type = DL_WIRE_RECORD;
    for (size_t sent = 0; sent < replication->text.size;) {
        sent = dl_parts_split(replication->text.data, replication->text.size, sent, &message.as.record);
        sy_conn_send(conn, &message);
        conn->failover.serial = replication->serial;
    }
}

/* Returns the learner with the oldest record, if that is older than `serial`. */
static struct sy_conn *most_outdated(const struct sy_server *server, uint64_t serial)
{
    struct sy_conn *oldest = NULL;
    for (struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        if (takes_record(conn) && conn->failover.serial < (oldest != NULL ? oldest->failover.serial : serial)) {
            oldest = conn;
        }
    }
    return oldest;
}

/* The abandoned code is the one part of the origin that changes while the syncer runs. */
static void refresh_origin(struct sy_server *server)
{
    struct sy_replication *replication = server->replication;
    struct dl_err err;
    char *origin = NULL;
    if (replication->code_changes != server->site_code->changes &&
        sy_store_export_origin(server->store, &origin, &err) == DL_OK) {
        free(replication->origin);
        replication->origin = origin;
        replication->code_changes = server->site_code->changes;
    }
}

void sy_replicate_tick(struct sy_server *server, const struct sy_core_view *view)
{
    struct sy_replication *replication = server->replication;
    if (replication == NULL || !sy_has_weights(server)) {
        return;
    }
    refresh_origin(server);
    uint64_t access_changes = server->access->bans + sy_sites_orders(server) + replication->code_changes;
    bool is_urgent = replication->required == 0 || replication->access_changes != access_changes;
    bool is_due = server->now_ns >= replication->due_ns && view->rounds_merged != replication->rounds;
    if (is_urgent || is_due) {
        build(server);
        replication->access_changes = access_changes;
        replication->rounds = view->rounds_merged;
        replication->required = is_urgent ? replication->serial : replication->required;
        int64_t paid_ns = (int64_t)replication->text.size * DL_NS_PER_SECOND / BYTES_PER_SECOND;
        replication->due_ns = server->now_ns + DL_MAX(INTERVAL_MIN_NS, paid_ns);
    }
    for (int i = 0; i < COPIES; i++) {
        struct sy_conn *conn = most_outdated(server, is_due ? replication->serial : replication->required);
        if (conn != NULL) {
            send_record(conn);
        }
    }
}

void sy_replicate_lease(struct sy_conn *conn)
{
    struct sy_server *server = conn->server;
    if (server->replication != NULL && sy_has_weights(server) && takes_record(conn) &&
        server->replication->text.size <= PER_LEASE_BYTES_MAX) {
        build(server);
        send_record(conn);
    }
}

void sy_replicate_read_source(struct sy_server *server)
{
    if (server->replication != NULL) {
        server->replication->is_from_learners = sy_import_is_confirmed(server->options->state_dir);
    }
}

bool sy_replicate_is_from_learners(const struct sy_server *server)
{
    return server->replication != NULL && server->replication->is_from_learners;
}

bool sy_replicate_is_standby(const struct sy_conn *conn)
{
    bool is_trusted = conn->credential.holder != DL_HOLDER_SITE || conn->server->spec->sync.trust != DL_TRUST_OPEN;
    return conn->failover.serial > 0 && is_trusted;
}
