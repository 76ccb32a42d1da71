/* sy_gateway: the one port through which remote sites reach all shards of a job.
 *
 * It is a reverse proxy that forwards GET /shards/N/PATH, including the WebSocket upgrade, to shard N if the request
 * has a token of the job. The shard decides what that token may do. The port accepts both TLS, with the key that tokens
 * pin, and plain HTTP from a proxy that has terminated TLS.
 *
 * It has no state beyond its connections, so every syncer of a cluster runs one; on one machine `diloco run` does.
 * Each connection has its own thread, with all signals blocked.
 *
 * A shard that loads its state answers nothing for minutes. The gateway in its process then responds with the progress,
 * and the other syncers' gateways ask that one, with GET /shards/N/loading. */
#ifndef SY_GATEWAY_GATEWAY_H
#define SY_GATEWAY_GATEWAY_H

#include <stddef.h>
#include <stdint.h>

#include "common/err.h"

#define SY_GATEWAY_CONNECTIONS_MAX 2048 /* Each takes two file descriptors, or four with a bond (bond.h). */
#define SY_GATEWAY_MEMBERS_MAX 1024     /* That have joined those bonds. */
#define SY_GATEWAY_FILES_MAX (4 * SY_GATEWAY_CONNECTIONS_MAX + SY_GATEWAY_MEMBERS_MAX)

struct sy_gateway; /* Opaque. */

/* Listens on HOST:PORT, as sy_listen does. Requests get 503 until the shards are set. */
DL_MUST_CHECK enum dl_rc sy_gateway_start(const char *listen, const char *secret, struct sy_gateway **out,
                                          struct dl_err *err);
/* `endpoints`: ws://HOST:PORT or wss://HOST:PORT of each shard, separated by commas. Call once. */
DL_MUST_CHECK enum dl_rc sy_gateway_set_shards(struct sy_gateway *gateway, const char *endpoints, struct dl_err *err);
/* Writes how far a shard has loaded its state. Called on the gateway's threads. */
typedef void sy_gateway_progress_fn(void *context, char *out, size_t size);
/* For a gateway within a syncer: `shard` is that syncer, and is loading until `progress` is set to NULL. The other
 * shards' gateways must listen on the same port number. */
void sy_gateway_set_loading(struct sy_gateway *gateway, uint32_t shard, sy_gateway_progress_fn *progress,
                            void *context);
const char *sy_gateway_address(const struct sy_gateway *gateway); /* HOST:PORT, with the real port. */

/* Gives forwarded connections `drain_ns` to end, and cuts the rest. NULL is fine. */
void sy_gateway_stop(struct sy_gateway *gateway, int64_t drain_ns);

#endif
