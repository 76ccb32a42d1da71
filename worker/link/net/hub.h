/* wk_hub: what the trainer's thread and the network threads share. They meet here at step
 * boundaries, and nowhere else. */
#ifndef DL_WORKER_LINK_NET_HUB_H
#define DL_WORKER_LINK_NET_HUB_H

#include <openssl/ssl.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>

#include "common/auth/server_key.h"
#include "common/net/endpoint.h"
#include "common/transport/proxy.h"
#include "worker/link/core/link.h"
#include "worker/link/core/store.h"

struct wk_serve;

struct wk_hub {
    pthread_mutex_t lock;   /* Held only for calls on the link and the fields marked (lock). */
    pthread_cond_t changed; /* (lock) Something the trainer may be waiting for has happened. CLOCK_MONOTONIC. */
    struct wk_link *link;   /* (lock) */
    struct wk_store *store; /* See its thread rule. */
    bool stop;              /* (lock) The network thread is to end. */
    uint32_t unsent;        /* (lock) Connections with bytes that have yet to be written. */
    int wake_fd;            /* eventfd: each write wakes all network threads. Nobody reads it. */
    uint64_t bytes_sent, bytes_received; /* Relaxed atomics. */
    uint64_t
        socket_inodes[DL_SPEC_SHARDS_MAX]; /* (lock) Updates reach a hung trainer too, so the watchdog ignores these. */

    /* Fixed while the network thread runs. */
    uint32_t shards;
    struct dl_endpoint endpoints[DL_SPEC_SHARDS_MAX];
    struct dl_proxy proxies[DL_SPEC_SHARDS_MAX]; /* What each connection goes through, if anything. */
    char *token;                                 /* NULL: none. */
    SSL_CTX *tls;                                /* NULL: no endpoint needs it. */
    /* What it was made from, which others may renew; NULL: no such file. Owned. */
    char *ca_file, *cert_file, *key_file;
    struct dl_expected_server syncer; /* The key that the job's syncers show, by the token. */
    struct dl_endpoint relay;         /* The site's relay; without a host, there is none. */
    struct dl_expected_server relay_key;
    struct wk_serve *serve; /* NULL: this learner's state is not served. */
    /* The network thread calls it when a connection to a syncer stands, with its socket. NULL: nobody wants to know. */
    void (*connected)(struct wk_hub *hub, int fd);
    size_t out_bytes; /* Size of a connection's send buffer: the largest control message with its frame. */
    void (*log)(void *context, int level, const char *line);
    void *log_context;
};

#endif
