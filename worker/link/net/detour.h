/* wk_detour: whether a connection to a shard goes through the site's relay, or directly to the job.
 *
 * Every attempt tries the relay first, and the job at once if that fails. While connected directly, the learner probes
 * the relay, and returns once that has answered an upgrade. Owned by the network thread. */
#ifndef DL_WORKER_LINK_NET_DETOUR_H
#define DL_WORKER_LINK_NET_DETOUR_H

#include "common/net/endpoint.h"
#include "common/transport/dial.h"
#include "common/transport/stream.h"
#include "common/transport/upgrade.h"

struct wk_relay_target { /* All borrowed. */
    const struct dl_endpoint *endpoint;
    uint32_t shard;
    SSL_CTX *tls;
    const struct dl_expected_server *key;
    const char *token;
};

enum wk_probe_state {
    WK_PROBE_NONE,
    WK_PROBE_DIALING,
    WK_PROBE_UPGRADING,
    WK_PROBE_PASSED,
};

struct wk_probe {
    enum wk_probe_state state;
    int64_t end_ns; /* When it is given up, or its result is too old. */
    struct dl_dial dial;
    struct dl_stream stream;
    char key[DL_WS_KEY_BYTES];
    size_t size;
    char answer[DL_WS_RESPONSE_MAX];
};

struct wk_detour {
    bool is_taken;               /* The current connection or attempt is to the relay. */
    bool is_dismissed;           /* The syncer has refused or stopped the learner on it. */
    int64_t avoid_ns;            /* The relay is neither tried nor probed before this time. */
    int64_t opened_ns, heard_ns; /* When the current connection was upgraded, and brought its last message. */
    uint32_t breaks;             /* Connections through the relay that ended early, in a row. */
    uint32_t returns;            /* Direct connections that were given up since the relay last worked for long. */
    int64_t probe_ns;            /* When the probe takes its next step; INT64_MAX: there is none. */
    struct wk_probe probe;
};

void wk_detour_init(struct wk_detour *detour);
void wk_detour_on_open(struct wk_detour *detour, int64_t now_ns); /* Call only if there is a relay. */
void wk_detour_on_message(struct wk_detour *detour, int64_t now_ns, enum dl_wire_type type);
void wk_detour_on_close(struct wk_detour *detour);
/* A relay that hangs, or whose connections keep ending early, is avoided for a while. These report that an attempt had
 * no answer in time, and that either side has ended an open connection. */
void wk_detour_on_hang(struct wk_detour *detour, int64_t now_ns);
void wk_detour_on_break(struct wk_detour *detour, int64_t now_ns);
/* Call at `probe_ns`. Returns whether to give up the direct connection now, which needs `may_reconnect`. */
bool wk_detour_probe(struct wk_detour *detour, const struct wk_relay_target *relay, int64_t now_ns, bool may_reconnect);

/* Returns a socket that is bound to the address from which a relay on this machine reaches the job, as its answer to
 * the upgrade names it. -1: the relay is on another machine, or names none. */
int wk_detour_source(int fd, const char *answer, size_t size);

#endif
