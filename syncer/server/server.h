/* sy_server: one shard of the syncer as a process. It connects the core (syncer/core), which decides, with everything
 * that does I/O: connections, HTTP, the pipeline that merges and commits, the store.
 *
 * The network thread runs libwebsockets, the core and all connections. The pipeline's threads make new versions and
 * commit them; nothing else touches parameters.
 *
 * Run one server per process, since it takes over the signals. SIGTERM and SIGINT end the process and not the job:
 * rounds that have their quorum are merged, commits are finished, and then the process ends, after sync.finishSeconds
 * at the latest. A second signal ends it at once. SIGPIPE is ignored.
 *
 * On its port it serves WebSocket connections at /v1/connect (subprotocol diloco.v1, with the bearer token) and HTTP:
 *
 *   GET /healthz /readyz /metrics /status /checkpoints
 *   POST /stop         ends the job
 *   POST /finish       ends it as a success, because another shard has finished after ?tokens=N
 *   POST /drain        saves and ends the process, like SIGTERM
 *   POST /checkpoint   makes a checkpoint; /unpin removes one
 *   POST /ban          makes a learner's credential useless
 *
 * POST needs an administrator's credential (common/auth/credential.h). `health_listen` answers the same
 * GETs, and without TLS. */
#ifndef SY_SERVER_SERVER_H
#define SY_SERVER_SERVER_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"
#include "common/spec/spec.h"
#include "common/wire/wire.h"
#include "syncer/backup/backup.h"

struct sy_server_options {
    /* These options, the texts included, must live until sy_server_run returns. A takeover sets the merge rule. */
    struct dl_spec *spec;
    uint32_t shard;
    bool has_term;             /* The shard may be failed over, */
    uint32_t term;             /* and this counts how often it has been (syncer/failover/election.h). */
    struct sy_backup *backup;  /* NULL: no bucket and no export server. */
    const char *listen;        /* HOST:PORT or [IPv6]:PORT. HOST `*` is all interfaces, PORT 0 any free port. */
    const char *health_listen; /* The same for a second port with plain HTTP only; NULL: none. */
    /* Where the gateway for remote sites listens (NULL: nowhere), and where it finds the shards. */
    const char *gateway_listen, *gateway_shards;
    const char *token;       /* The job's secret. */
    const char *attempt;     /* DL_ENV_ATTEMPT; NULL: every start resumes the job. */
    uint64_t parameters_max; /* DL_ENV_PARAMETERS_MAX; 0: no limit. */
    bool has_custom_trainer; /* The job's own learners run a program of the user's. */
    /* A new data revision begins at once, without waiting for its first learner (syncer/core/data/revisions.h). `diloco
     * run` asks for that with DL_ENV_DATA_REVISION, since it starts all learners together with the syncers. */
    bool begins_revision;
    bool keeps_artifacts; /* It then stays after the job's end, until it is asked to leave. */
    /* Reading status, metrics and checkpoints takes a credential, too, and the health port has probes only. */
    bool is_private;
    const char *state_dir;          /* NULL or "": versions are kept in memory only. */
    const char *port_file;          /* File that gets "HOST:PORT\n" once the server listens; NULL: none. */
    bool is_secure;                 /* Speak TLS, with a key made from the secret unless there are files: */
    const char *tls_cert, *tls_key; /* PEM files; NULL: none. */
    const char *tls_ca;             /* Clients must show a certificate of this authority; NULL: they need none. */
    uint32_t threads;               /* Threads for a merge, and for receiving; 0: as many as there are processors. */
    uint64_t push_bytes_max; /* Most memory for all pushes together; 0: learners.max times the shard's encoded size. */
};

struct sy_server_end {
    bool is_saved;              /* The process was asked to end and has saved everything; the job is not over. */
    enum dl_stop_result result; /* How the job ended, when it is over. */
    uint64_t tokens, step, rounds, tokens_merged, tokens_lost; /* At that moment. */
    double loss;
    double validation_loss;         /* The last one before the process ends; NaN: there was none. */
    char message[DL_WIRE_TEXT_MAX]; /* Why the job ended. */
};

/* Runs until the job ends or the process is asked to end. DL_EINVAL: the arguments, the address (in use, or not of this
 * machine) or the state folder cannot work. Other codes: see the text. */
DL_MUST_CHECK enum dl_rc sy_server_run(const struct sy_server_options *options, struct sy_server_end *end,
                                       struct dl_err *err);

#endif
