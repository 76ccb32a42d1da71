/* Loads and renews the syncer's certificate, and limits TLS handshakes. */
#ifndef SY_SERVER_TLS_H
#define SY_SERVER_TLS_H

#include "syncer/server/process.h"

struct sy_tls {
    struct ssl_ctx_st *context; /* Belongs to libwebsockets; NULL: no TLS. */
    uint64_t files;             /* Changes with the files of the certificate and of the authority. */
    int64_t look_ns;            /* When to look at them again. */
    struct sy_handshakes {
        int64_t begun_ns; /* When OpenSSL began with the one that it is busy with; 0: none. */
        bool is_of_crowd;
        int64_t paid_ns, crowd_paid_ns; /* Until when the time that they have taken is made up for. */
    } handshakes;
};

/* Gives `tls`, which stays libwebsockets', its certificate. */
DL_MUST_CHECK enum dl_rc sy_tls_load(struct sy_server *server, struct ssl_ctx_st *tls, struct dl_err *err);
void sy_tls_tick(struct sy_server *server); /* Takes up files that were renewed. */

#endif
