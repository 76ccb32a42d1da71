/* Keeps the invitations of remote sites, and sums up the learners by site. */
#include "syncer/server/sites.h"

#include <string.h>

#include "common/clock.h"
#include "common/grants_file.h"
#include "common/mem.h"
#include "common/spec/shared.h"
#include "syncer/core/exchange/sharing.h"
#include "syncer/core/members/id_leases.h"
#include "syncer/server/access_state.h"
#include "syncer/server/files.h"
#include "syncer/server/http_state.h"
#include "syncer/server/lifetime.h"
#include "syncer/server/process.h"
#include "syncer/server/site_code.h"

#define HOME "home"                     /* The site of learners that name none. */
#define POLL_NS (20 * DL_NS_PER_SECOND) /* A running site asks for the status at least this often. */
#define FLUSH_NS DL_NS_PER_SECOND       /* Lets the last response pass the gateway. */

_Static_assert(DL_GRANT_IDS_MAX == DL_SPEC_LEARNERS_MAX, "grants cover learner ids");

#define SAMPLE_NS (600 * DL_NS_PER_SECOND) /* Several intervals, even with long steps. */

struct sy_sites {
    struct dl_grants grants;
    struct dl_err last_order;
    uint64_t orders;
    struct sy_id_lease seats[DL_GRANT_IDS_MAX];
    int64_t next_poll_ns[DL_GRANT_IDS_MAX]; /* By a machine's first learner id: when its next request is overdue. */
    struct traffic_sample {
        int64_t at_ns;                    /* 0: the start of the process. */
        uint64_t bytes[DL_GRANT_IDS_MAX]; /* By learner id. */
    } older, newer;
};

enum dl_rc sy_sites_open(struct sy_server *server, struct dl_err *err)
{
    server->sites = calloc(1, sizeof *server->sites);
    if (server->sites == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting: no memory for the invitations");
    }
    if (server->store == NULL) {
        return DL_OK;
    }
    enum dl_rc rc = sy_site_code_open(server, err);
    return rc == DL_OK ? dl_grants_load(server->options->state_dir, &server->sites->grants, err) : rc;
}

void sy_sites_close(struct sy_server *server)
{
    free(dl_take(server->sites));
}

const struct dl_grants *sy_sites_grants(const struct sy_server *server)
{
    return &server->sites->grants;
}

bool sy_sites_is_vouched(const struct sy_server *server, const struct dl_credential *credential)
{
    const struct dl_grant *grant = dl_grants_find(&server->sites->grants, credential->generation);
    return credential->holder == DL_HOLDER_SITE && grant != NULL && grant->is_vouched;
}

/* --- warnings ----------------------------------------------------------------------------------------------------- */

const char *sy_sites_warning(const struct sy_server *server, char out[DL_WIRE_TEXT_MAX])
{
    uint64_t now = dl_credential_now();
    out[0] = 0;
    for (const struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        bool is_site = conn->state == SY_CONN_JOINED && conn->credential.holder == DL_HOLDER_SITE;
        const struct dl_grant *grant =
            is_site ? dl_grants_find(&server->sites->grants, conn->credential.generation) : NULL;
        if (grant != NULL && dl_grant_expires_soon(grant, now)) {
            snprintf(out, DL_WIRE_TEXT_MAX,
                     "the invitation of site %s expires soon (see `diloco invitations`): run `diloco invite` with "
                     "--site %s --renew",
                     grant->site, grant->site);
            break;
        }
        if (grant != NULL && sy_core_takes_vouches(server->core) &&
            sy_core_dissent(server->core, conn->member) == SY_DISSENT_REFUSED) {
            snprintf(out, DL_WIRE_TEXT_MAX,
                     "pushes of site %s disagree with the others' and are refused: if you trust it and its data "
                     "differs, run `diloco vouch RUN|ddj/JOB %s`",
                     grant->site, grant->site);
        }
        if (grant != NULL && out[0] == 0 && sy_site_code_is_foreign(conn)) {
            snprintf(out, DL_WIRE_TEXT_MAX,
                     "site %s runs other code than the job's owner: compare the script and "
                     "the modules that it imports from its folder",
                     grant->site);
        }
    }
    return out;
}

const char *sy_sites_traffic_warning(const struct sy_server *server, char out[DL_WIRE_TEXT_MAX])
{
    const struct dl_grants *grants = &server->sites->grants;
    out[0] = 0;
    for (uint32_t i = 0; i < grants->count && out[0] == 0; i++) {
        enum sy_unshared cause = sy_core_sharing(server->core, grants->items[i].site).cause;
        if (cause != SY_UNSHARED_NONE) {
            snprintf(out, DL_WIRE_TEXT_MAX, "site %s causes more than one learner's traffic: %s", grants->items[i].site,
                     sy_unshared_text(cause));
        }
    }
    return out;
}

/* --- orders ------------------------------------------------------------------------------------------------------- */

static enum dl_rc save(const struct sy_server *server, struct dl_err *err)
{
    DL_AUTO_FREE char *text = dl_grants_text(&server->sites->grants);
    if (text == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory to save the invitations");
    }
    return server->store != NULL ? sy_server_write_file(server->options->state_dir, DL_GRANTS_FILE, text, err) : DL_OK;
}

uint64_t sy_sites_orders(const struct sy_server *server)
{
    return server->sites->orders;
}

void sy_sites_order(struct sy_server *server, const struct dl_grant *grant)
{
    struct sy_sites *sites = server->sites;
    if (grant->learners == 0) {
        return;
    }
    sites->last_order = (struct dl_err){0};
    sites->orders++;
    if (grant->accepts_code) {
        if (sy_site_code_accept(server, grant->serial, &sites->last_order) == DL_OK) {
            dl_info("abandoned code accepted site=%s", grant->site);
        }
        return;
    }
    if (dl_grants_put(&sites->grants, grant, dl_credential_now(), &sites->last_order) != DL_OK ||
        save(server, &sites->last_order) != DL_OK) {
        dl_error("invitation not stored site=%s error=\"%s\"", grant->site, sites->last_order.text);
        return;
    }
    dl_info("invitation %s site=%s first=%u learners=%u%s", grant->is_revoked ? "revoked" : "added", grant->site,
            grant->first, grant->learners, grant->is_vouched ? " vouched=true" : "");
    /* The ids of an invitation that has ended may belong to another site by now. */
    const struct dl_grant *stored = dl_grants_find(&sites->grants, grant->serial);
    bool is_vouched = stored->is_vouched && dl_grant_is_active(stored, dl_credential_now());
    for (uint32_t id = stored->first; is_vouched && dl_grant_covers(stored, id); id++) {
        sy_core_set_vouched(server->core, id, true);
    }
    for (uint32_t id = grant->first; grant->is_revoked && dl_grant_covers(grant, id); id++) {
        sites->seats[id].until_ns = sites->next_poll_ns[id] = 0;
    }
}

char *sy_sites_invitations_json(const struct sy_server *server)
{
    struct dl_err err;
    struct dl_json_out out;
    DL_AUTO_FREE char *manifest = NULL;
    DL_AUTO_FREE char *grants = dl_grants_text(&server->sites->grants);
    if (grants == NULL || dl_spec_shared_json(server->spec, &manifest, &err) != DL_OK) {
        return NULL;
    }
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_json_put_text(&out, "grants", grants);
    if (sy_core_takes_vouches(server->core)) {
        dl_json_put_text(&out, "grantsWithVouches", grants);
    }
    dl_json_put_text(&out, "manifest", manifest);
    dl_json_put_text(&out, "error", server->sites->last_order.text);
    dl_json_object_end(&out);
    return dl_json_finish(&out);
}

/* --- requests of sites -------------------------------------------------------------------------------------------- */

static enum dl_rc claim_seats(struct sy_server *server, const struct dl_grant *grant, struct sy_id_claim *claim,
                              struct dl_err *err)
{
    struct sy_id_lease *seats = server->sites->seats;
    struct sy_core_view view;
    uint32_t local = 0;
    for (uint32_t id = 0; id < DL_GRANT_IDS_MAX; id++) {
        seats[id].is_connected = false;
        seats[id].is_banned = grant->serial < server->access->generations[DL_ROLE_LEARNER][id].first;
    }
    for (const struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        if (conn->state == SY_CONN_JOINED && conn->role == DL_ROLE_LEARNER) {
            seats[conn->learner].is_connected = conn->credential.holder == DL_HOLDER_SITE;
            local += conn->credential.holder != DL_HOLDER_SITE;
        }
    }
    sy_core_view(server->core, server->now_ns, &view);
    uint32_t most = server->spec->learners.max, reserved = DL_MAX(local, view.wanted);
    return sy_id_leases_claim(seats, grant, most - DL_MIN(reserved, most), server->now_ns, claim, err);
}

enum dl_rc sy_sites_poll(struct sy_server *server, const struct dl_grant *grant, struct sy_id_claim *claim,
                         struct dl_err *err)
{
    bool is_operator = claim->holder == 0;
    if (is_operator || dl_grant_covers(grant, claim->first)) {
        bool is_last = server->lifetime->ended || (!is_operator && claim->learners == 0);
        server->sites->next_poll_ns[is_operator ? grant->first : claim->first] =
            server->now_ns + (is_last ? FLUSH_NS : POLL_NS);
    }
    return !is_operator && server->options->shard == 0 ? claim_seats(server, grant, claim, err) : DL_OK;
}

char *sy_sites_name_relay(const struct sy_server *server, const struct dl_grant *grant, uint32_t asker, char *status)
{
    char *named = NULL;
    const char *relay = sy_id_leases_relay(server->sites->seats, grant, asker, server->now_ns);
    if (status == NULL || relay[0] == 0 || asprintf(&named, DL_RELAY_OFFER_ANSWER "%s\",%s", relay, status + 1) < 0) {
        return status;
    }
    free(status);
    return named;
}

uint32_t sy_sites_connected(const struct sy_server *server)
{
    uint32_t remote = 0;
    for (const struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        remote += conn->state == SY_CONN_JOINED && conn->credential.holder == DL_HOLDER_SITE;
    }
    return remote;
}

bool sy_sites_await_end(const struct sy_server *server)
{
    bool awaits =
        sy_sites_connected(server) > 0 || (server->sites->grants.count > 0 && server->http->answers_pending > 0);
    for (uint32_t id = 0; id < DL_GRANT_IDS_MAX; id++) {
        awaits = awaits || server->now_ns < server->sites->next_poll_ns[id];
    }
    return awaits;
}

/* --- figures ------------------------------------------------------------------------------------------------------ */

static uint64_t bytes_of(const struct sy_server *server, uint32_t learner)
{
    return server->counters.traffic[learner].bytes_in + server->counters.traffic[learner].bytes_out;
}

void sy_sites_tick(struct sy_server *server)
{
    struct sy_sites *sites = server->sites;
    if (server->now_ns - DL_MAX(sites->newer.at_ns, server->started_ns) < SAMPLE_NS) {
        return;
    }
    sites->older = sites->newer;
    sites->newer.at_ns = server->now_ns;
    for (uint32_t id = 0; id < DL_GRANT_IDS_MAX; id++) {
        sites->newer.bytes[id] = bytes_of(server, id);
    }
}

static double bytes_per_hour(const struct sy_server *server, uint32_t learner)
{
    const struct traffic_sample *since = &server->sites->older;
    int64_t ns = DL_MAX(server->now_ns - DL_MAX(since->at_ns, server->started_ns), DL_NS_PER_SECOND);
    return (double)(bytes_of(server, learner) - since->bytes[learner]) * 3600 * DL_NS_PER_SECOND / (double)ns;
}

/* Names each learner id's site after its newest process. Processes from before a restart have no site of their own. */
static void name_sites(const struct sy_server *server, const char *names[DL_GRANT_IDS_MAX],
                       bool is_billed[DL_GRANT_IDS_MAX])
{
    uint64_t newest[DL_GRANT_IDS_MAX] = {0};
    for (uint32_t member = 0; member < server->members_max; member++) {
        struct sy_member_view view;
        if (sy_core_member(server->core, member, &view) && view.role == DL_ROLE_LEARNER &&
            server->counters.traffic[view.learner].bytes_out > 0 && view.admission >= newest[view.learner]) {
            newest[view.learner] = view.admission;
            names[view.learner] = view.site[0] != 0 ? view.site : HOME;
            is_billed[view.learner] = view.is_billed;
        }
    }
}

static bool add_learners(const struct sy_server *server, struct dl_sites *sites)
{
    bool is_counted[DL_GRANT_IDS_MAX] = {false}, is_billed[DL_GRANT_IDS_MAX] = {false}, is_whole = true;
    const char *names[DL_GRANT_IDS_MAX] = {NULL};
    name_sites(server, names, is_billed);
    for (uint32_t member = 0; is_whole && member < server->members_max; member++) {
        struct sy_member_view view;
        if (!sy_core_member(server->core, member, &view) || view.role != DL_ROLE_LEARNER) {
            continue;
        }
        const struct dl_grant *grant = dl_grants_of_learner(&server->sites->grants, view.learner);
        const char *name = grant != NULL ? grant->site : names[view.learner];
        if (name == NULL) {
            continue;
        }
        struct dl_site part = {.is_remote = grant != NULL,
                               .connected = view.connected,
                               .tokens_merged = (double)view.tokens_merged,
                               .tokens_lost = (double)view.tokens_lost};
        snprintf(part.name, sizeof part.name, "%s", name);
        if (view.connected || server->lifetime->ended) {
            part.up_bytes_per_second = view.up_bytes_per_second;
            part.down_bytes_per_second = view.down_bytes_per_second;
            part.rtt_seconds = view.rtt_seconds;
        }
        if (!is_counted[view.learner]) { /* An id has one member for each of its recent processes. */
            is_counted[view.learner] = true;
            part.bytes_in = server->counters.traffic[view.learner].bytes_in;
            part.bytes_out = server->counters.traffic[view.learner].bytes_out;
            part.bytes_per_hour = bytes_per_hour(server, view.learner);
            part.billed_bytes_per_hour = is_billed[view.learner] ? part.bytes_per_hour : 0;
        }
        is_whole = dl_sites_add(sites, &part);
    }
    return is_whole;
}

struct dl_sites sy_sites_rows(const struct sy_server *server)
{
    const struct dl_grants *grants = &server->sites->grants;
    struct dl_sites sites = {0};
    bool is_whole = add_learners(server, &sites);
    for (uint32_t i = 0; is_whole && i < grants->count; i++) {
        struct dl_site part = {.is_remote = true, .invited = grants->items[i].learners};
        memcpy(part.name, grants->items[i].site, DL_SITE_NAME_MAX);
        part.copies = sy_core_sharing(server->core, part.name).copies;
        is_whole = !dl_grant_is_active(&grants->items[i], dl_credential_now()) || dl_sites_add(&sites, &part);
    }
    /* The job's figures are sums over the shards, so all of them list a site that one of them is billed for. */
    bool is_billed = sy_core_is_job_billed(server->core) || dl_sites_billed(&sites, true) > 0;
    if (!is_whole || (sites.count == 1 && !sites.items[0].is_remote && !is_billed)) {
        sites.count = 0;
    }
    return sites;
}
