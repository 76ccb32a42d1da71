/* sy_request: decides what the gateway does with the head of an HTTP request. Pure; any thread. */
#ifndef SY_GATEWAY_REQUEST_H
#define SY_GATEWAY_REQUEST_H

#include "common/auth/credential.h"
#include "common/transport/upgrade.h"
#include "syncer/gateway/bond.h"

#define SY_REQUEST_HEAD_MAX 16384
#define SY_REQUEST_FORWARD_MAX 2048

struct sy_request {
    uint32_t shard;
    /* The head for the shard. It is rebuilt from known headers, so that a shard cannot read it differently. */
    char forward[SY_REQUEST_FORWARD_MAX];
    /* The head that asks the gateway of the shard's own process how far it has loaded its state. */
    char ask_loading[SY_REQUEST_FORWARD_MAX];
    bool is_about_loading; /* The request is such a question. */
    /* The request asks for a bond with this id, or joins it (bond.h). Empty: neither. */
    char bond[SY_BOND_ID_BYTES];
    bool joins;
    char key[DL_WS_KEY_BYTES];
    char to_peer[SY_REQUEST_FORWARD_MAX]; /* The head for the gateway of the shard's own process. */
};

/* Returns 0 if the request is to be forwarded. Otherwise returns the HTTP status to answer, with the body in
 * `answer->text`. `now`: seconds since 1970. */
unsigned sy_request_route(const char *text, const char *secret, uint64_t now, struct sy_request *out,
                          struct dl_err *answer);

#endif
