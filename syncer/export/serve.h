/* sy_export_server: serves snapshots of one shard's weights to holders of the job's secret (transfer.h).
 *
 * It has its own thread and shares nothing with the syncer but the state folder, so the same code runs inside a syncer
 * and, as `diloco-export --serve`, on the volume of a job that is not running. */
#ifndef SY_EXPORT_SERVE_H
#define SY_EXPORT_SERVE_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"

struct sy_export_server; /* Opaque. */

struct sy_export_server_options { /* The strings must outlive the server. */
    const char *listen;           /* HOST:PORT */
    const char *state_dir, *secret;
    const char *name;    /* Keeps its snapshots apart from those of another server on the same folder. */
    const char *exports; /* If set, it serves the exports in this folder and has no state folder. */
    uint32_t shard;
    /* Called before the list of checkpoints is used; DL_AGAIN makes the client wait. NULL: the list is complete. */
    enum dl_rc (*complete_list)(void *context, struct dl_err *err);
    void *context;
};

/* The thread inherits the caller's signal mask. */
DL_MUST_CHECK enum dl_rc sy_export_server_start(const struct sy_export_server_options *options,
                                                struct sy_export_server **out, struct dl_err *err);
/* Whether no valid request has arrived for so long that all snapshots have expired. */
bool sy_export_server_is_idle(const struct sy_export_server *server);
void sy_export_server_stop(struct sy_export_server *server); /* NULL is fine. */

#endif
