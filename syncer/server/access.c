/* Decides who may do what: checks the credentials that connections and requests show (common/auth/credential.h), holds
 * every HELLO against its credential, and remembers which credentials were banned. */
#include "syncer/server/access.h"

#include <errno.h>
#include <inttypes.h>
#include <openssl/crypto.h>
#include <stdio.h>
#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "syncer/core/members/admission.h"
#include "syncer/failover/import.h"
#include "syncer/server/conn.h"
#include "syncer/server/files.h"
#include "syncer/server/site_code.h"
#include "syncer/server/sites.h"

#define SCHEME "Bearer "
#define ROW_MAX 96
/* Connections that one credential may have open: the old one and the new one of a process that connects again, and as
 * many of the process that takes its place. */
#define CONNECTIONS_MAX 4

static const char *const roles[SY_ROLES] = {[DL_ROLE_LEARNER] = "learner", [DL_ROLE_EVALUATOR] = "evaluator"};

bool sy_access_is_banned(const struct sy_server *server, enum dl_role role, uint32_t id)
{
    const struct sy_generations *known = &server->access->generations[role][id];
    return known->first > known->newest;
}

enum dl_rc sy_access_check(const struct sy_server *server, struct lws *wsi, struct dl_credential *out,
                           struct dl_err *err)
{
    char given[DL_SECRET_BYTES_MAX + sizeof SCHEME] = "";
    bool is_given = lws_hdr_copy(wsi, given, sizeof given, WSI_TOKEN_HTTP_AUTHORIZATION) > 0 &&
                    strncmp(given, SCHEME, strlen(SCHEME)) == 0;
    enum dl_rc rc = dl_credential_check(server->options->token, is_given ? given + strlen(SCHEME) : "",
                                        dl_credential_now(), out, err);
    explicit_bzero(given, sizeof given);
    return rc;
}

static bool is_member(const struct dl_credential *credential)
{
    return credential->holder == DL_HOLDER_LEARNER || credential->holder == DL_HOLDER_EVALUATOR;
}

static const struct dl_grant *grant_of(const struct sy_server *server, const struct dl_credential *credential)
{
    return dl_grants_find(sy_sites_grants(server), credential->generation);
}

const char *sy_access_withdrawn(const struct sy_server *server, const struct dl_credential *credential)
{
    if (server->is_electing) { /* Bans and invitations are not known yet, and nobody is admitted. */
        return NULL;
    }
    if (credential->holder == DL_HOLDER_SITE) {
        const struct dl_grant *grant = grant_of(server, credential);
        return grant == NULL       ? "the job has no record of the invitation: ask its owner for a new one"
               : grant->is_revoked ? "the invitation was revoked: ask the job's owner for a new one"
               : !dl_grant_is_active(grant, dl_credential_now()) ? DL_INVITATION_EXPIRED
                                                                 : NULL;
    }
    enum dl_role role = credential->holder == DL_HOLDER_LEARNER ? DL_ROLE_LEARNER : DL_ROLE_EVALUATOR;
    bool is_banned = is_member(credential) && credential->id < DL_SPEC_LEARNERS_MAX &&
                     credential->generation < server->access->generations[role][credential->id].first;
    return is_banned ? "this token was banned\n" : NULL;
}

const char *sy_access_upgrade(const struct sy_server *server, const struct dl_credential *credential)
{
    const struct dl_grant *grant = credential->holder == DL_HOLDER_SITE ? grant_of(server, credential) : NULL;
    uint32_t open = 0, most = CONNECTIONS_MAX + (grant != NULL ? 2 * grant->learners : 0);
    if (credential->holder == DL_HOLDER_OWNER) {
        return NULL;
    }
    if (grant == NULL && !is_member(credential) && !(server->is_electing && credential->holder == DL_HOLDER_SITE)) {
        return "this token is for commands and for reading, not for joining";
    }
    for (const struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        open += conn->credential.holder == credential->holder && conn->credential.id == credential->id ? 1 : 0;
    }
    return open < most ? NULL : "too many connections with this token";
}

/* --- HELLO -------------------------------------------------------------------------------------------------------- */

static bool refuse(struct dl_wire_refuse *refuse_with, const char *fmt, ...) DL_PRINTF(2, 3);
static bool refuse(struct dl_wire_refuse *refuse_with, const char *fmt, ...)
{
    va_list args;
    va_start(args, fmt);
    vsnprintf(refuse_with->text, sizeof refuse_with->text, fmt, args);
    va_end(args);
    refuse_with->code = DL_REFUSE_DENIED;
    return false;
}

/* A site chooses among the ids of its grant and counts its learners' starts, but cannot choose its name. */
static bool admit_site(const struct sy_conn *conn, struct dl_wire_hello *hello, struct dl_wire_refuse *refuse_with)
{
    const struct dl_grant *grant = grant_of(conn->server, &conn->credential);
    const char *lapsed = sy_access_lapsed(conn);
    if (lapsed != NULL) {
        return refuse(refuse_with, "%s", lapsed);
    }
    if (hello->role != DL_ROLE_LEARNER || hello->learner < 0 || !dl_grant_covers(grant, (uint32_t)hello->learner)) {
        return refuse(refuse_with, "the invitation of site %s is for learners %u to %u, not for %s %d", grant->site,
                      grant->first, grant->first + grant->learners - 1, roles[hello->role], hello->learner);
    }
    if (grant->serial < conn->server->access->generations[DL_ROLE_LEARNER][hello->learner].first) {
        return refuse(refuse_with, "learner %d was banned: ask for a new invitation", hello->learner);
    }
    snprintf(hello->site, sizeof hello->site, "%s", grant->site);
    return sy_site_code_admits(conn->server, grant, hello->trainer, refuse_with);
}

bool sy_access_hello(const struct sy_conn *conn, struct dl_wire_hello *hello, struct dl_wire_refuse *refuse_with)
{
    const struct dl_credential *own = &conn->credential;
    /* The job's own processes are exempt, since its program may be a wrapper around the built-in trainer. */
    if (conn->server->options->has_custom_trainer && !is_member(own) &&
        sy_core_check_custom_job(conn->server->core, hello, refuse_with) != DL_OK) {
        return false;
    }
    if (own->holder == DL_HOLDER_SITE) {
        return admit_site(conn, hello, refuse_with);
    }
    if (own->holder != DL_HOLDER_OWNER) {
        enum dl_role role = own->holder == DL_HOLDER_LEARNER ? DL_ROLE_LEARNER : DL_ROLE_EVALUATOR;
        if (hello->role != (uint8_t)role) {
            return refuse(refuse_with, "this token is for %s %u, not for one that joins as %s", roles[role], own->id,
                          roles[hello->role]);
        }
        if (role == DL_ROLE_LEARNER && hello->learner >= 0 && (uint32_t)hello->learner != own->id) {
            return refuse(refuse_with, "this token is learner %u's, not learner %d's: each needs its own", own->id,
                          hello->learner);
        }
        hello->learner = (int32_t)own->id;
        hello->incarnation = own->generation;
    } else if (hello->role == DL_ROLE_EVALUATOR) {
        hello->learner = -1; /* Only a credential numbers evaluators. */
    }
    if (hello->learner < 0) {
        return true;
    }
    const struct sy_generations *known = &conn->server->access->generations[hello->role][hello->learner];
    if (hello->incarnation < known->first) {
        return refuse(refuse_with, "the token of %s %d was banned: ask for a new one", roles[hello->role],
                      hello->learner);
    }
    if (own->holder != DL_HOLDER_OWNER && hello->incarnation < known->newest) {
        return refuse(refuse_with, "%s %d has joined with a later token: this one is of no use any more",
                      roles[hello->role], hello->learner);
    }
    return true;
}

/* --- checkpoints -------------------------------------------------------------------------------------------------- */

void sy_access_prove(const struct sy_server *server, struct dl_wire_marker *marker)
{
    char subject[64];
    snprintf(subject, sizeof subject, "diloco checkpoint\n%016" PRIx64, marker->id);
    dl_mac(server->options->token, subject, marker->proof);
}

bool sy_access_is_proved(const struct sy_server *server, const struct dl_wire_marker *marker)
{
    struct dl_wire_marker own = {.id = marker->id};
    sy_access_prove(server, &own);
    return CRYPTO_memcmp(own.proof, marker->proof, sizeof own.proof) == 0;
}

/* --- banning ------------------------------------------------------------------------------------------------------ */

void sy_access_joined(struct sy_conn *conn, const struct dl_wire_hello *hello)
{
    struct sy_server *server = conn->server;
    struct sy_generations *known = &server->access->generations[conn->role][conn->learner];
    conn->generation = conn->credential.holder == DL_HOLDER_SITE ? conn->credential.generation : hello->incarnation;
    if (conn->generation > known->newest) {
        known->newest = conn->generation;
        server->access->is_unsaved = true;
    }
    if (conn->role == DL_ROLE_LEARNER) {
        sy_site_code_joined(server, conn->learner, hello->trainer);
    }
}

char *sy_access_text(const struct sy_server *server)
{
    struct dl_buf text;
    dl_buf_init(&text, (size_t)SY_ROLES * DL_SPEC_LEARNERS_MAX * ROW_MAX);
    dl_buf_puts(&text, "");
    for (uint32_t i = 0; i < SY_ROLES * DL_SPEC_LEARNERS_MAX; i++) {
        uint32_t role = i / DL_SPEC_LEARNERS_MAX, id = i % DL_SPEC_LEARNERS_MAX;
        const struct sy_generations *known = &server->access->generations[role][id];
        if (known->newest > 0 || known->first > 0) {
            dl_buf_printf(&text, "%s %" PRIu32 " %" PRIu64 " %" PRIu64 "\n", roles[role], id, known->newest,
                          known->first);
        }
    }
    return dl_buf_take(&text);
}

enum dl_rc sy_access_save(struct sy_server *server, struct dl_err *err)
{
    if (!server->access->is_unsaved || server->store == NULL) {
        return DL_OK;
    }
    DL_AUTO_FREE char *text = sy_access_text(server);
    enum dl_rc rc = text != NULL ? sy_server_write_file(server->options->state_dir, SY_GENERATIONS_FILE, text, err)
                                 : dl_err_set(err, DL_ENOMEM, "no memory to save the bans");
    server->access->is_unsaved = rc != DL_OK;
    return rc;
}

enum dl_rc sy_access_restore(struct sy_server *server, struct dl_err *err)
{
    char path[PATH_MAX], line[ROW_MAX], role[64];
    snprintf(path, sizeof path, "%s/" SY_GENERATIONS_FILE, server->options->state_dir);
    DL_AUTO_FILE FILE *file = fopen(path, "re");
    if (file == NULL) {
        return errno == ENOENT ? DL_OK : dl_err_errno(err, DL_EIO, errno, "reading %s", path);
    }
    while (fgets(line, sizeof line, file) != NULL) {
        uint32_t id = 0;
        struct sy_generations known = {0};
        int count = sscanf(line, "%63s %" SCNu32 " %" SCNu64 " %" SCNu64, role, &id, &known.newest, &known.first);
        bool is_learner = strcmp(role, roles[DL_ROLE_LEARNER]) == 0;
        if (count != 4 || id >= DL_SPEC_LEARNERS_MAX || (!is_learner && strcmp(role, roles[DL_ROLE_EVALUATOR]) != 0)) {
            return dl_err_set(err, DL_ECORRUPT, "%s: '%.*s' is not what was written there", path,
                              (int)strcspn(line, "\n"), line);
        }
        server->access->generations[is_learner ? DL_ROLE_LEARNER : DL_ROLE_EVALUATOR][id] = known;
    }
    return DL_OK;
}

enum dl_rc sy_access_ban(struct sy_server *server, enum dl_role role, uint32_t id, uint64_t generation,
                         struct dl_err *err)
{
    struct sy_generations *known = &server->access->generations[role][id];
    uint64_t last = generation == SY_GENERATION_NOW ? DL_MAX(known->newest, dl_generation_now()) : generation;
    known->first = DL_MAX(known->first, last + 1);
    server->access->is_unsaved = true;
    server->access->bans++;
    dl_warn("token banned %s=%u generation=%" PRIu64, roles[role], id, last);
    for (struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        if (conn->state == SY_CONN_JOINED && conn->role == role && conn->learner == id &&
            conn->generation < known->first) {
            sy_conn_end(conn, SY_LEAVE_SUPERSEDED, LWS_CLOSE_STATUS_POLICY_VIOLATION, "its token was banned");
        }
    }
    return sy_access_save(server, err);
}

const char *sy_access_lapsed(const struct sy_conn *conn)
{
    if (conn->credential.holder == DL_HOLDER_SITE) {
        return sy_access_withdrawn(conn->server, &conn->credential);
    }
    bool has_expired = conn->credential.expires != 0 && dl_credential_now() >= conn->credential.expires;
    return has_expired ? "its token has expired" : NULL;
}
