/* Follows the code of the connected learners, and stores what that means for the abandoned code (site_code.h). */
#include "syncer/server/site_code.h"

#include <stdio.h>

#include "common/log.h"

static bool is_learner(const struct sy_conn *conn)
{
    return conn->state == SY_CONN_JOINED && conn->role == DL_ROLE_LEARNER;
}

static uint64_t digest_of(const struct sy_conn *conn)
{
    return is_learner(conn) ? conn->server->site_code->digests[conn->learner] : 0;
}

static uint32_t list_own(const struct sy_server *server, uint64_t digests[DL_SPEC_LEARNERS_MAX])
{
    uint32_t count = 0;
    for (const struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        if (is_learner(conn) && conn->credential.holder != DL_HOLDER_SITE && count < DL_SPEC_LEARNERS_MAX) {
            digests[count++] = digest_of(conn);
        }
    }
    return count;
}

static enum dl_rc save(struct sy_server *server, struct dl_err *err)
{
    struct sy_site_code *code = server->site_code;
    enum dl_rc rc = server->store != NULL ? sy_store_keep_abandoned(server->store, &code->abandoned, err) : DL_OK;
    code->is_unsaved = rc != DL_OK;
    code->changes += rc == DL_OK;
    return rc;
}

enum dl_rc sy_site_code_open(struct sy_server *server, struct dl_err *err)
{
    return server->store != NULL ? sy_store_read_abandoned(server->store, &server->site_code->abandoned, err) : DL_OK;
}

void sy_site_code_joined(struct sy_server *server, uint32_t learner, const char *trainer)
{
    server->site_code->digests[learner] = sy_code_digest(trainer);
}

void sy_site_code_tick(struct sy_server *server, uint64_t tokens)
{
    struct sy_site_code *code = server->site_code;
    uint64_t own[DL_SPEC_LEARNERS_MAX];
    struct dl_err err;
    uint32_t count = code->abandoned.count > 0 ? list_own(server, own) : 0;
    bool has_changed = count > 0 && sy_abandoned_review(&code->abandoned, own, count, tokens);
    if ((has_changed || code->is_unsaved) && save(server, &err) != DL_OK) {
        dl_warn_some("the abandoned code is not saved; it is tried again error=\"%s\"", err.text);
    }
}

enum dl_rc sy_site_code_accept(struct sy_server *server, uint64_t invitation, struct dl_err *err)
{
    sy_abandoned_accept(&server->site_code->abandoned, invitation);
    return save(server, err);
}

bool sy_site_code_admits(const struct sy_server *server, const struct dl_grant *grant, const char *trainer,
                         struct dl_wire_refuse *refuse)
{
    enum sy_code_state state =
        sy_abandoned_state(&server->site_code->abandoned, sy_code_digest(trainer), grant->serial);
    if (state == SY_CODE_ALLOWED || (state == SY_CODE_IN_DOUBT && server->spec->learners.replicas == 0)) {
        return true;
    }
    refuse->code = DL_REFUSE_BUSY;
    snprintf(refuse->fields, sizeof refuse->fields, DL_REFUSED_CODE);
    snprintf(refuse->text, sizeof refuse->text,
             state == SY_CODE_ABANDONED
                 ? "site %s has code that the owner abandoned in a rollback: update it and restart its learners, or "
                   "the owner runs `diloco vouch RUN|ddj/JOB %s --code`"
                 : "site %s has code from before a rollback, and waits until a learner of the owner has joined, or "
                   "the owner runs `diloco vouch RUN|ddj/JOB %s --code`",
             grant->site, grant->site);
    return false;
}

bool sy_site_code_is_abandoned(const struct sy_conn *conn)
{
    return conn->credential.holder == DL_HOLDER_SITE &&
           sy_abandoned_state(&conn->server->site_code->abandoned, digest_of(conn), conn->credential.generation) ==
               SY_CODE_ABANDONED;
}

bool sy_site_code_is_foreign(const struct sy_conn *conn)
{
    uint64_t own[DL_SPEC_LEARNERS_MAX], digest = digest_of(conn);
    bool has_other = false;
    for (uint32_t i = digest != 0 ? list_own(conn->server, own) : 0; i-- > 0;) {
        if (own[i] == digest) {
            return false;
        }
        has_other = has_other || own[i] != 0;
    }
    return has_other;
}
