/* wk_net: the network threads, which serve the connections while the trainer computes.
 *
 * TLS limits a thread to about 4 Gbit/s, so a large model's connections are divided among several. Each connection
 * belongs to one thread for its whole life. */
#ifndef DL_WORKER_LINK_NET_THREAD_H
#define DL_WORKER_LINK_NET_THREAD_H

#include "worker/link/net/hub.h"

struct wk_net; /* Opaque. */

/* Starts the threads; `hub` is borrowed until wk_net_stop. */
DL_MUST_CHECK enum dl_rc wk_net_start(struct wk_hub *hub, struct wk_net **out, struct dl_err *err);
/* Ends the threads, closes all connections. NULL is fine. */
void wk_net_stop(struct wk_net *net);
/* Makes them all look at the link again. Any thread. */
void wk_net_wake(struct wk_hub *hub);

#endif
