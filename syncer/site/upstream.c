/* Probes the site's other relay, and says where connections go (upstream.h). */
#include "syncer/site/upstream.h"

#include <stdatomic.h>
#include <string.h>

#include "common/auth/credential.h"
#include "common/mem.h"
#include "common/os/thread.h"
#include "syncer/site/core/probe.h"

struct sy_upstream {
    int cancel_fd;
    pthread_t prober;
    atomic_uint_least64_t choice; /* A copy of the probe's, which connections read without the lock. */
    pthread_mutex_t lock;         /* Guards the rest. */
    pthread_cond_t changed;
    struct sy_route route;
    struct sy_probe probe;
    bool is_stopping;
};

/* Call with the lock, after changing the probe. */
static void publish(struct sy_upstream *upstream)
{
    atomic_store(&upstream->choice, upstream->probe.choice);
    pthread_cond_broadcast(&upstream->changed);
}

static bool is_reachable(const struct sy_route *route, int cancel_fd)
{
    DL_AUTO_FREE struct sy_websocket *ws = malloc(sizeof *ws);
    if (ws == NULL) {
        return false;
    }
    sy_websocket_init(ws, SY_TOWARD_SYNCER, cancel_fd);
    ws->deadline_ns = dl_now_ns() + SY_UPSTREAM_OPEN_NS;
    bool is_near = sy_websocket_is_near(ws, route);
    sy_websocket_close(ws);
    return is_near;
}

/* Call with the lock, which it gives up meanwhile. */
static void probe(struct sy_upstream *upstream)
{
    const struct sy_route route = upstream->route;
    uint64_t number = upstream->probe.number;
    pthread_mutex_unlock(&upstream->lock);
    bool has_passed = is_reachable(&route, upstream->cancel_fd);
    pthread_mutex_lock(&upstream->lock);
    sy_probe_on_result(&upstream->probe, dl_now_ns(), number, has_passed);
    publish(upstream);
}

static void *keep_probing(void *argument)
{
    struct sy_upstream *upstream = argument;
    pthread_mutex_lock(&upstream->lock);
    while (!upstream->is_stopping) {
        if (atomic_load(&upstream->choice) != SY_PROBE_UNDECIDED) {
            pthread_cond_wait(&upstream->changed, &upstream->lock);
        } else if (dl_now_ns() < upstream->probe.due_ns) {
            const struct timespec until = {upstream->probe.due_ns / DL_NS_PER_SECOND,
                                           upstream->probe.due_ns % DL_NS_PER_SECOND};
            (void)pthread_cond_timedwait(&upstream->changed, &upstream->lock, &until);
        } else {
            probe(upstream);
        }
    }
    pthread_mutex_unlock(&upstream->lock);
    return NULL;
}

static void release(struct sy_upstream *upstream)
{
    pthread_cond_destroy(&upstream->changed);
    pthread_mutex_destroy(&upstream->lock);
    free(upstream);
}

enum dl_rc sy_upstream_new(const char *token, SSL_CTX *tls, int cancel_fd, struct sy_upstream **out, struct dl_err *err)
{
    uint8_t seed[DL_SERVER_SEED_BYTES];
    pthread_condattr_t monotonic;
    struct sy_upstream *upstream = calloc(1, sizeof *upstream);
    if (upstream == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory");
    }
    upstream->cancel_fd = cancel_fd;
    upstream->route = (struct sy_route){.tls = tls, .token = token, .server.is_only = true};
    pthread_mutex_init(&upstream->lock, NULL);
    pthread_condattr_init(&monotonic);
    pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
    pthread_cond_init(&upstream->changed, &monotonic);
    pthread_condattr_destroy(&monotonic);
    dl_secret_server_seed(token, seed);
    enum dl_rc rc = dl_server_key_fingerprint(seed, upstream->route.server.fingerprint, err);
    explicit_bzero(seed, sizeof seed);
    int error = rc == DL_OK ? dl_thread_start(&upstream->prober, NULL, keep_probing, upstream) : 0;
    if (rc != DL_OK || error != 0) {
        release(upstream);
        return rc != DL_OK ? rc : dl_err_errno(err, DL_ENOMEM, error, "start a thread");
    }
    *out = upstream;
    return DL_OK;
}

void sy_upstream_free(struct sy_upstream *upstream)
{
    if (upstream == NULL) {
        return;
    }
    pthread_mutex_lock(&upstream->lock);
    upstream->is_stopping = true;
    pthread_cond_broadcast(&upstream->changed);
    pthread_mutex_unlock(&upstream->lock);
    pthread_join(upstream->prober, NULL);
    release(upstream);
}

void sy_upstream_set(struct sy_upstream *upstream, const struct dl_endpoint *relay)
{
    pthread_mutex_lock(&upstream->lock);
    upstream->route.endpoint = relay != NULL ? *relay : (struct dl_endpoint){0};
    upstream->route.endpoint.tls = true;
    sy_probe_on_address(&upstream->probe, relay != NULL);
    publish(upstream);
    pthread_mutex_unlock(&upstream->lock);
}

uint64_t sy_upstream_choose(struct sy_upstream *upstream, struct sy_route *route)
{
    pthread_mutex_lock(&upstream->lock);
    while (upstream->probe.is_new) {
        pthread_cond_wait(&upstream->changed, &upstream->lock);
    }
    uint64_t choice = atomic_load(&upstream->choice);
    *route = upstream->route;
    pthread_mutex_unlock(&upstream->lock);
    return choice != SY_PROBE_UNDECIDED ? choice : 0;
}

void sy_upstream_on_failure(struct sy_upstream *upstream, uint64_t choice)
{
    pthread_mutex_lock(&upstream->lock);
    sy_probe_on_failure(&upstream->probe, dl_now_ns(), choice);
    publish(upstream);
    pthread_mutex_unlock(&upstream->lock);
}

bool sy_upstream_is_failing(struct sy_upstream *upstream)
{
    pthread_mutex_lock(&upstream->lock);
    bool is_failing = sy_probe_is_failing(&upstream->probe);
    pthread_mutex_unlock(&upstream->lock);
    return is_failing;
}

bool sy_upstream_has_moved(const struct sy_upstream *upstream, uint64_t choice)
{
    uint64_t now = atomic_load(&upstream->choice);
    return now != SY_PROBE_UNDECIDED && now != choice;
}
