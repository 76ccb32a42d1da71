/* HTTP requests and upgrades on the main port. */
#ifndef SY_SERVER_HTTP_H
#define SY_SERVER_HTTP_H

#include "common/auth/command.h"
#include "common/status/status.h"
#include "common/zones.h"
#include "syncer/server/artifacts.h"
#include "syncer/server/http_state.h"
#include "syncer/server/process.h"

struct sy_http_session { /* The state of an HTTP request. libwebsockets keeps one per connection, zeroed at first. */
    struct lws *wsi;
    TAILQ_ENTRY(sy_http_session) others; /* While it has a long answer. */
    char *body;
    size_t size, sent;
    const struct sy_http_command *command; /* The command of a POST whose body is still coming. */
    struct sy_artifact_call artifact;
    uint64_t tokens;
    char id[64], name[72], learners[16]; /* Arguments of the command. */
    char learner[16], evaluator[16], generation[24];
    char zones[DL_ZONES_TEXT_MAX], ids[DL_KEPT_CHECKPOINTS_TEXT_MAX + 1]; /* One more shows that it was cut. */
};

DL_MUST_CHECK enum dl_rc sy_http_open(struct sy_server *server, uint32_t visitors_max, struct dl_err *err);
/* A connection was accepted. When too many are open that are no WebSockets, one of them is closed. */
void sy_visitor_came(struct sy_server *server, struct lws *wsi);
/* The connection has become a WebSocket, or is closed. */
void sy_visitor_gone(struct sy_server *server, struct lws *wsi);
/* Runs a command that came signed. Returns its status, a space and its response, which the caller frees; or NULL. */
char *sy_http_run_signed(struct sy_server *server, const struct dl_command *command);
int sy_http_callback(struct lws *wsi, enum lws_callback_reasons reason, void *user, void *in, size_t size);

#endif
